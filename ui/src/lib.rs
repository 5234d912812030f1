//! The web UI: files that are part of the binary, and the paths that lead to them. Begin with
//! [`router`].
//!
//! | path | answer |
//! |---|---|
//! | `/ui/assets/NAME` | a script or style sheet; its name has a hash, so browsers keep it for ever |
//! | `/ui/…` | `index.html`, whatever comes after `/ui/`: the page reads the path itself |
//! | `/trace/ID` | goes to `/ui/trace/ID`; logs written for Jaeger have such links |
//! | `/` | goes to `/ui/` for browsers; others get the answer of the API |
//!
//! The page asks the query API like any other client. This crate knows no other crate: the binary
//! puts [`router`] around the routes of the API. `README.md` tells how the page itself is built.

use std::io::Read;

use axum::{
    Router,
    body::Bytes,
    extract::{Path, Request},
    http::{HeaderMap, HeaderName, StatusCode, header},
    response::{IntoResponse, Redirect, Response},
    routing::{any, get},
};
use flate2::{
    Compression,
    read::{GzDecoder, GzEncoder},
};
use serde::{Deserialize, Serialize};
use tower::ServiceExt;

/// The page may load only files of this server, and cannot turn text into markup.
const POLICY: &str = "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self' data: blob:; \
    connect-src 'self'; base-uri 'none'; form-action 'none'; frame-ancestors 'none'; require-trusted-types-for 'script'";

/// Where `index.html` has the settings.
const SETTINGS_MARK: &str = "{\"settings\":\"here\"}";

/// A file of the page.
struct File {
    name: &'static str,
    gzip: &'static [u8],
}

/// All files but `index.html`, packed by `build.rs`.
static FILES: &[File] = include!(concat!(env!("OUT_DIR"), "/files.rs"));

/// The section `ui` of the configuration.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct UiSettings {
    /// Without it there is nothing below `/ui`.
    pub enabled: bool,
    /// Links from a span to other programs, such as one for logs.
    pub links: Vec<Link>,
    /// Queries that the first page offers.
    pub questions: Vec<Question>,
}

impl Default for UiSettings {
    fn default() -> Self {
        Self { enabled: true, links: Vec::new(), questions: Vec::new() }
    }
}

impl UiSettings {
    /// Errors: the key and what is wrong with it.
    pub fn validate(&self) -> Result<(), String> {
        let is_web = |link: &Link| ["http://", "https://"].iter().any(|s| link.url.starts_with(s));
        match self.links.iter().find(|link| !is_web(link)) {
            Some(link) => Err(format!(
                "ui.links: the url of '{}' must begin with http:// or https://",
                link.name
            )),
            None => Ok(()),
        }
    }
}

/// A link from a span to another program.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Link {
    /// The text of the link.
    pub name: String,
    /// The address, with attributes and `trace_id`, `span_id`, `name`, `start_ms`, `end_ms` in
    /// braces.
    pub url: String,
}

/// A query with its meaning in words.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Question {
    /// The question as a person would ask it.
    pub text: String,
    /// The question in TraceQL.
    pub query: String,
}

/// Facts about the server that the page needs.
#[derive(Debug, Clone, Serialize)]
pub struct About {
    /// The version of Skein.
    pub version: String,
    /// Stands in front of `/api`.
    pub api_prefix: String,
    /// Whether requests name their tenant.
    pub multitenancy: bool,
    /// Links from a span to other programs.
    pub links: Vec<Link>,
    /// Queries that the first page offers.
    pub questions: Vec<Question>,
    /// The URL at which OTLP over gRPC is taken.
    pub otlp_grpc: Option<String>,
    /// The URL at which OTLP over HTTP is taken.
    pub otlp_http: Option<String>,
}

/// Returns the page, and `api` for all other paths.
pub fn router(about: &About, api: Router) -> Router {
    let first = index(about);
    let others = with_other_views(&first);
    let answer = |index: String| {
        let gzip = packed(&index);
        get(move |headers: HeaderMap| async move { page(gzip, &headers) })
    };
    let root = api.clone();
    Router::new()
        .route("/ui", get(|| async { Redirect::permanent("/ui/") }))
        .route("/ui/", answer(first.clone()))
        .route("/ui/search", answer(first))
        .route("/ui/trace/{id}", answer(with_early_question(&others)))
        .route("/ui/{*path}", answer(others))
        .route("/ui/assets/{name}", get(asset))
        .route("/trace/{id}", get(trace))
        .route("/", any(move |request| front_door(request, root)))
        .fallback_service(api)
}

/// `index.html` with the settings in it, which saves the page a request.
fn index(about: &About) -> String {
    // In a script element only `<` could end the text early.
    let settings = serde_json::to_string(about).unwrap_or_default().replace('<', "\\u003c");
    include_str!("../dist/index.html").replace(SETTINGS_MARK, &settings)
}

/// Returns `index` with a link to the script that has all views but the home page and the search.
/// Browsers then load it beside the first script, and not after they have run that.
fn with_other_views(index: &str) -> String {
    let Some(path) = asset_path("more-") else { return index.to_owned() };
    index.replace("</head>", &format!("<link rel=\"modulepreload\" href=\"{path}\">\n</head>"))
}

/// Returns `index` with the small script that asks for the spans of a trace. It stands before the
/// style sheet, because a later script would wait for that.
fn with_early_question(index: &str) -> String {
    const STYLE: &str = "<link rel=\"stylesheet\"";
    let Some(path) = asset_path("early-") else { return index.to_owned() };
    index.replace(STYLE, &format!("<script src=\"{path}\"></script>\n{STYLE}"))
}

/// Returns the path of the file whose name begins with `start` and ends with a hash.
fn asset_path(start: &str) -> Option<String> {
    let file = FILES.iter().find(|file| file.name.starts_with(start))?;
    Some(format!("/ui/assets/{}", file.name))
}

fn packed(text: &str) -> Bytes {
    let mut gzip = Vec::new();
    let mut encoder = GzEncoder::new(text.as_bytes(), Compression::best());
    encoder.read_to_end(&mut gzip).expect("reading from memory does not fail");
    gzip.into()
}

/// Answers with a file, which is unpacked if the request does not accept gzip.
fn file_answer(gzip: Bytes, request: &HeaderMap) -> Result<Response, StatusCode> {
    let common = [(header::VARY, "accept-encoding"), (header::X_CONTENT_TYPE_OPTIONS, "nosniff")];
    let accepted = request.get(header::ACCEPT_ENCODING).and_then(|value| value.to_str().ok());
    if accepted.is_some_and(|codings| codings.contains("gzip")) {
        return Ok((common, [(header::CONTENT_ENCODING, "gzip")], gzip).into_response());
    }
    let mut plain = Vec::new();
    let read = GzDecoder::new(&*gzip).read_to_end(&mut plain);
    read.map(|_| (common, plain).into_response()).map_err(|_| StatusCode::INTERNAL_SERVER_ERROR)
}

fn page(index_gzip: Bytes, request: &HeaderMap) -> Response {
    let headers = [
        (header::CONTENT_TYPE, "text/html; charset=utf-8"),
        (header::CACHE_CONTROL, "no-cache"),
        (header::CONTENT_SECURITY_POLICY, POLICY),
        // Addresses of the page have queries in them.
        (header::REFERRER_POLICY, "no-referrer"),
        (HeaderName::from_static("cross-origin-opener-policy"), "same-origin"),
    ];
    file_answer(index_gzip, request).map(|file| (headers, file)).into_response()
}

async fn asset(Path(name): Path<String>, headers: HeaderMap) -> Response {
    let Some(file) = FILES.iter().find(|file| file.name == name) else {
        return (StatusCode::NOT_FOUND, "404 page not found\n").into_response();
    };
    let content_type = match name.rsplit_once('.') {
        Some((_, "js")) => "text/javascript; charset=utf-8",
        Some((_, "css")) => "text/css; charset=utf-8",
        Some((_, "txt")) => "text/plain; charset=utf-8",
        _ => "application/octet-stream",
    };
    let fixed = [
        (header::CONTENT_TYPE, content_type),
        (header::CACHE_CONTROL, "public, max-age=31536000, immutable"),
    ];
    file_answer(Bytes::from_static(file.gzip), &headers).map(|file| (fixed, file)).into_response()
}

async fn trace(Path(id): Path<String>) -> Response {
    if !id.is_empty() && id.len() <= 32 && id.bytes().all(|byte| byte.is_ascii_hexdigit()) {
        Redirect::temporary(&format!("/ui/trace/{id}")).into_response()
    } else {
        let text = "a trace id has up to 32 hexadecimal digits\n";
        (StatusCode::BAD_REQUEST, text).into_response()
    }
}

/// Sends browsers to the page. Other clients, such as `curl` and monitoring, get the text that the
/// API has at this path.
async fn front_door(request: Request, api: Router) -> Response {
    let accepted = request.headers().get(header::ACCEPT).and_then(|value| value.to_str().ok());
    if accepted.is_some_and(|types| types.contains("text/html")) {
        let vary = [(header::VARY, "accept"), (header::CACHE_CONTROL, "no-cache")];
        return (vary, Redirect::temporary("/ui/")).into_response();
    }
    match api.oneshot(request).await {
        Ok(response) => response,
        Err(never) => match never {},
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use axum::body::Body;
    use http_body_util::BodyExt;

    use super::*;

    struct Answer {
        status: u16,
        headers: HeaderMap,
        body: String,
    }

    async fn ask(path: &str, headers: &[(&str, &str)]) -> Answer {
        let about = About {
            version: "</script>".into(),
            api_prefix: "/tempo".into(),
            multitenancy: true,
            links: Vec::new(),
            questions: Vec::new(),
            otlp_grpc: None,
            otlp_http: Some("http://127.0.0.1:4318".into()),
        };
        let api = Router::new()
            .route("/", any(|| async { "text of the API" }))
            .fallback(|| async { (StatusCode::NOT_FOUND, "not in the API") });
        let mut request = Request::get(path);
        for (name, value) in headers {
            request = request.header(*name, *value);
        }
        let request = request.body(Body::empty()).unwrap();
        let (parts, body) = router(&about, api).oneshot(request).await.unwrap().into_parts();
        let bytes = body.collect().await.unwrap().to_bytes();
        let body = String::from_utf8_lossy(&bytes).into_owned();
        Answer { status: parts.status.as_u16(), headers: parts.headers, body }
    }

    #[tokio::test]
    async fn browsers_get_the_page_and_others_the_text_of_the_api() {
        let browser = ask("/", &[("accept", "text/html,application/xhtml+xml,*/*;q=0.8")]).await;
        assert_eq!((browser.status, &browser.headers["location"]), (307, &"/ui/".parse().unwrap()));
        for accept in ["*/*", "text/plain", "application/json"] {
            let other = ask("/", &[("accept", accept)]).await;
            assert_eq!((other.status, other.body.as_str()), (200, "text of the API"));
        }
        assert_eq!(ask("/", &[]).await.body, "text of the API");
        assert_eq!(ask("/api/none", &[]).await.body, "not in the API");
    }

    #[tokio::test]
    async fn each_path_of_the_page_has_the_settings_and_the_guards() {
        for path in ["/ui/", "/ui/search?q=x", "/ui/trace/0af7651916cd43dd8448eb211c80319c"] {
            let page = ask(path, &[]).await;
            assert_eq!(page.status, 200, "{path}");
            assert_eq!(page.headers[header::CONTENT_SECURITY_POLICY], POLICY);
            assert!(page.body.contains(r#""api_prefix":"/tempo""#), "{}", page.body);
            assert!(page.body.contains(r"\u003c/script>"), "markup in settings stays text");
            assert!(!page.body.contains(SETTINGS_MARK));
        }
    }

    #[tokio::test]
    async fn views_that_are_not_in_the_first_script_are_loaded_beside_it() {
        for (path, is_wanted) in [("/ui/", false), ("/ui/search", false), ("/ui/trace/1", true)] {
            let page = ask(path, &[]).await.body;
            assert_eq!(page.contains("/ui/assets/more-"), is_wanted, "{path}");
        }
    }

    #[tokio::test]
    async fn only_the_page_of_a_trace_asks_before_its_style_is_loaded() {
        let page = ask("/ui/trace/1", &[]).await.body;
        let places = ["id=\"settings\"", "/ui/assets/early-", "stylesheet"].map(|it| page.find(it));
        assert!(places[0].is_some() && places.is_sorted(), "{page}");
        for path in ["/ui/", "/ui/sql", "/ui/trace/"] {
            assert!(!ask(path, &[]).await.body.contains("/ui/assets/early-"), "{path}");
        }
    }

    #[tokio::test]
    async fn the_files_that_the_page_names_are_there() {
        let page = ask("/ui/trace/1", &[]).await.body;
        let names: Vec<_> =
            page.split('"').filter(|text| text.starts_with("/ui/assets/")).collect();
        assert!(names.len() >= 2, "a script and a style sheet: {names:?}");
        for name in names {
            let plain = ask(name, &[]).await;
            assert_eq!(plain.status, 200, "{name}");
            assert!(!plain.headers.contains_key(header::CONTENT_ENCODING));
            // Browsers run a script only if it says that it is one.
            let types: Vec<_> = plain.headers.get_all(header::CONTENT_TYPE).iter().collect();
            let wanted = if name.ends_with(".js") { "text/javascript" } else { "text/css" };
            assert_eq!(types, [&format!("{wanted}; charset=utf-8")], "{name}");
            assert!(plain.headers[header::CACHE_CONTROL].to_str().unwrap().contains("immutable"));
            let packed = ask(name, &[("accept-encoding", "gzip, br")]).await;
            assert_eq!(packed.headers[header::CONTENT_ENCODING], "gzip");
            // The body was read as text, in which each byte that is no UTF-8 became one character.
            assert!(packed.body.chars().count() < plain.body.len(), "{name}");
        }
        assert_eq!(ask("/ui/assets/gone.js", &[]).await.status, 404);
    }

    #[tokio::test]
    async fn links_of_logs_lead_to_the_trace() {
        let answer = ask("/trace/0af7651916cd43dd", &[]).await;
        assert_eq!(answer.headers["location"], "/ui/trace/0af7651916cd43dd");
        assert_eq!(ask("/trace/0af7%0d%0ax", &[]).await.status, 400);
    }

    #[test]
    fn links_lead_to_web_addresses_only() {
        let with = |url: &str| UiSettings {
            links: vec![Link { name: "Logs".into(), url: url.into() }],
            ..UiSettings::default()
        };
        assert_eq!(with("https://logs/{trace_id}").validate(), Ok(()));
        assert!(with("javascript:alert(1)").validate().unwrap_err().contains("'Logs'"));
    }

    #[test]
    fn the_binary_grows_by_less_than_its_budget() {
        let bytes: usize = FILES.iter().map(|file| file.gzip.len()).sum();
        assert!(bytes <= 260_000, "{bytes} bytes after gzip");
    }
}
