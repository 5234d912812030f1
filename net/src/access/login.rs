//! The page on which people log in. They write their key there, or go to the [identity
//! provider](super::provider) and come back with a token. A cookie keeps the key or token. Scripts
//! cannot read it, and other sites cannot use it to change anything.

use std::sync::Arc;

use axum::{
    Extension, Router,
    extract::{Query, State},
    http::{HeaderMap, HeaderValue, Method, StatusCode, Uri, header, request::Parts},
    response::{Html, IntoResponse, Redirect, Response},
    routing::get,
};
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use serde::Deserialize;
use skein_base::error::{Error, ErrorKind, Result};

use super::{
    Access, Permission,
    credentials::{COOKIE, cookie},
    gateways::Sender,
    provider::{self, Provider},
};
use crate::{serve::Client, status};

/// The path of the form.
const LOGIN: &str = "/login";

/// The path that logs a person out: it deletes the cookie with the key.
const LOGOUT: &str = "/logout";

/// How long a browser keeps the key.
const COOKIE_SECONDS: u32 = 30 * 24 * 3600;

/// The longest token that browsers keep. They take 4096 bytes for the whole cookie.
const TOKEN_BYTES_MAX: usize = 3900;

/// The `Content-Security-Policy` of the form. It allows only the style sheet within the page, and
/// the browser can send the form only to this server.
const POLICY: &str = "default-src 'none'; style-src 'unsafe-inline'; form-action 'self'; base-uri 'none'; frame-ancestors 'none'";

const FORM: &str = r#"<!DOCTYPE html>
<html lang="en">
<meta charset="utf-8">
<meta name="viewport" content="width=device-width">
<title>Skein: log in</title>
<style>
:root { color-scheme: light dark; font: 14px/1.4 Inter, system-ui, sans-serif; color: light-dark(#15171c, #eceef2); background: light-dark(#f6f6f4, #0f1114); --line: light-dark(#a3a8b3, #6d7380); --accent: light-dark(#2c53c4, #93abff) }
form { max-width: 22rem; margin: 15vh auto; padding: 1.75rem; display: grid; gap: .75rem; background: light-dark(#fff, #15181d); border: 1px solid light-dark(#e4e4df, #272b33); border-radius: 10px }
h1, p { margin: 0 }
h1 { font-size: 1.3rem }
input, button, .account { font: inherit; color: inherit; padding: .6rem; background: none; border: 1px solid var(--line); border-radius: 7px }
button { color: light-dark(#fff, #0f1114); background: var(--accent); border-color: var(--accent); font-weight: 560; cursor: pointer }
.account { text-align: center; text-decoration: none }
[role=alert] { color: light-dark(#b4380f, #ff946f) }
:focus-visible { outline: 2px solid var(--accent); outline-offset: 1px }
</style>
<form method="post">
<h1>Skein</h1>
PROBLEMACCOUNT<label for="key">This server needs a key or a token.</label>
<input id="key" name="key" type="password" autocomplete="current-password" required autofocus>
<button>Log in</button>
</form>
</html>
"#;

/// The fields of the form.
#[derive(Deserialize)]
struct LoginForm {
    key: String,
}

/// The query of the page's address.
#[derive(Default, Deserialize)]
#[serde(default)]
struct LoginQuery {
    /// The path to return to after the login.
    to: String,
    /// Set if the person wants to log in at the identity provider.
    account: Option<String>,
    /// The parameters `code`, `state` and `error` come from the identity provider, which sends the
    /// browser back to this page.
    code: String,
    state: String,
    error: String,
}

impl Access {
    /// Returns the pages to log in and out. They must be open to everybody.
    pub fn login(self: &Arc<Self>) -> Router {
        Router::new()
            .route(LOGIN, get(open).post(log_in))
            .route(LOGOUT, get(log_out).post(log_out))
            .with_state(self.clone())
    }
}

/// Returns true if a browser requests a page, so that a person will see the answer.
pub(super) fn is_for_person(request: &Parts) -> bool {
    let accepted = request.headers.get(header::ACCEPT).and_then(|value| value.to_str().ok());
    request.method == Method::GET && accepted.is_some_and(|types| types.contains("text/html"))
}

/// Returns the address of the form, which leads back to `uri`.
pub(super) fn path_back_to(uri: &Uri) -> String {
    let path = uri.path_and_query().map_or("/", |path| path.as_str());
    format!("{LOGIN}?to={}", escaped(path))
}

/// Writes a text so that it can stand in the query of an address, and in HTML.
pub(super) fn escaped(text: &str) -> String {
    const ESCAPED: &AsciiSet =
        &NON_ALPHANUMERIC.remove(b'/').remove(b'-').remove(b'_').remove(b'.');
    utf8_percent_encode(text, ESCAPED).to_string()
}

/// A request to this page.
struct Visit {
    access: Arc<Access>,
    asked: LoginQuery,
    sender: Option<Sender>,
    /// Whether the browser speaks TLS, with this server or with a gateway.
    is_secure: bool,
    /// The address of this page, as the browser knows it.
    own_url: String,
}

impl Visit {
    fn new(
        access: Arc<Access>,
        uri: &Uri,
        client: Option<Extension<Client>>,
        headers: &HeaderMap,
    ) -> Self {
        let Query(asked) = Query::<LoginQuery>::try_from_uri(uri).unwrap_or_default();
        let is_secure = client.as_ref().is_some_and(|client| client.speaks_tls)
            || headers.get("x-forwarded-proto").is_some_and(|value| value == "https");
        let host = headers.get(header::HOST).and_then(|host| host.to_str().ok());
        let host = host.or(uri.authority().map(|host| host.as_str())).unwrap_or("localhost");
        let scheme = if is_secure { "https" } else { "http" };
        Self {
            sender: client.map(|client| Sender::new(client.address, headers, &access.gateways)),
            own_url: format!("{scheme}://{host}{LOGIN}"),
            access,
            asked,
            is_secure,
        }
    }

    /// Returns the form. If the last login has failed, `problem` is shown above the fields.
    fn form(&self, problem: Option<&'static str>) -> Response {
        let problem = problem.map(|problem| format!("<p role=\"alert\">{problem}</p>\n"));
        let account = self.access.provider.as_ref().map(|_| {
            let to = escaped(&self.asked.to);
            format!("<a class=\"account\" href=\"{LOGIN}?account=&amp;to={to}\">Log in with your account</a>\n")
        });
        let page = FORM
            .replace("PROBLEM", &problem.unwrap_or_default())
            .replace("ACCOUNT", &account.unwrap_or_default());
        let headers = [
            (header::CONTENT_SECURITY_POLICY, POLICY),
            (header::CACHE_CONTROL, "no-store"),
            // With `no-referrer`, browsers post the form with `Origin: null`, like a foreign page.
            (header::REFERRER_POLICY, "same-origin"),
        ];
        (headers, Html(page)).into_response()
    }

    /// Logs the reason, and returns the form again.
    fn refuse(&self, code: StatusCode, reason: &str, problem: &'static str) -> Response {
        self.access.refused.with_label_values(&["unknown_key"]).inc();
        let client = self.sender.as_ref().map(Sender::client);
        let gateway = self.sender.as_ref().and_then(Sender::gateway);
        tracing::warn!(client, gateway, reason, "rejected a login");
        (code, self.form(Some(problem))).into_response()
    }

    /// Returns an answer that makes the browser store `key` in a cookie and open `page`.
    fn admit(&self, key: &str, page: &str) -> Response {
        let to = if is_own_path(page) { page } else { "/" };
        (with_cookie(key, COOKIE_SECONDS, self.is_secure), Redirect::to(to)).into_response()
    }

    /// Returns a token of the person whom the provider has sent back, and the page to open. Errors:
    /// `Denied` if no token is accepted, and those of the provider.
    async fn come_back(
        &self,
        provider: &Provider,
        headers: &HeaderMap,
    ) -> Result<(String, String)> {
        let LoginQuery { code, state, error, .. } = &self.asked;
        if !error.is_empty() {
            let message = format!("the identity provider rejected the login: {error}");
            return Err(Error::new(ErrorKind::Denied, message));
        }
        let begun = cookie(headers, provider::COOKIE).unwrap_or_default();
        let (tokens, page) = provider.finish(&self.own_url, code, state, begun).await?;
        let mut reason = "the identity provider returned no token".to_owned();
        // Providers differ in which of their tokens names tenants and permissions.
        for token in tokens {
            match self.access.grant(&token) {
                Ok(_) if token.len() > TOKEN_BYTES_MAX => {
                    reason = format!("a token of {} bytes is too long for a cookie", token.len());
                }
                Ok(grant)
                    if Permission::ALL.into_iter().any(|permission| grant.has(permission)) =>
                {
                    return Ok((token, page));
                }
                Ok(grant) => {
                    reason = format!("{} grants no permissions", grant.description());
                }
                Err(refused) => reason = refused.to_string(),
            }
        }
        Err(Error::new(ErrorKind::Denied, reason))
    }
}

async fn open(
    State(access): State<Arc<Access>>,
    uri: Uri,
    client: Option<Extension<Client>>,
    headers: HeaderMap,
) -> Response {
    let visit = Visit::new(access.clone(), &uri, client, &headers);
    let Some(provider) = &access.provider else { return visit.form(None) };
    let LoginQuery { to, account, code, error, .. } = &visit.asked;
    let result = if !code.is_empty() || !error.is_empty() {
        let came_back = visit.come_back(provider, &headers).await;
        came_back.map(|(token, page)| visit.admit(&token, &page))
    } else if account.is_some() {
        provider.begin(&visit.own_url, to)
    } else {
        return visit.form(None);
    };
    result.unwrap_or_else(|error| {
        let code = match error.kind() {
            ErrorKind::Denied => StatusCode::UNAUTHORIZED,
            _ => status::http(&error),
        };
        visit.refuse(code, &error.to_string(), "Login failed. See the server log for details.")
    })
}

async fn log_in(
    State(access): State<Arc<Access>>,
    uri: Uri,
    client: Option<Extension<Client>>,
    headers: HeaderMap,
    body: String,
) -> Response {
    let visit = Visit::new(access, &uri, client, &headers);
    // The body of a form is written like the query of a URL, so it can be parsed as one.
    let sent = format!("/?{}", body.trim()).parse().ok();
    let sent = sent.and_then(|uri: Uri| Query::<LoginForm>::try_from_uri(&uri).ok());
    let key = sent.map(|Query(sent)| sent.key.trim().to_owned()).unwrap_or_default();
    match visit.access.grant(&key) {
        Ok(_) => visit.admit(&key, &visit.asked.to),
        Err(reason) => {
            visit.refuse(StatusCode::UNAUTHORIZED, reason.message(), "Invalid key or token.")
        }
    }
}

async fn log_out() -> Response {
    // The web UI keeps its history and saved views in the browser's storage.
    let clear = [("clear-site-data", r#""cache", "storage""#)];
    (with_cookie("", 0, false), clear, Redirect::to(LOGIN)).into_response()
}

/// Returns the header that makes a browser keep `key`. `SameSite=Lax` means: if a person follows a
/// link from another site, the browser sends the cookie. It does not send the cookie with any other
/// request that another site causes.
fn with_cookie(key: &str, seconds: u32, is_secure: bool) -> HeaderMap {
    let secure = if is_secure { "; Secure" } else { "" };
    let cookie =
        format!("{COOKIE}={key}; Path=/; Max-Age={seconds}; HttpOnly; SameSite=Lax{secure}");
    HeaderValue::from_str(&cookie)
        .map(|value| HeaderMap::from_iter([(header::SET_COOKIE, value)]))
        .unwrap_or_default()
}

/// Returns true for a path of this server. Browsers read `//host` and `/\host` as other servers.
fn is_own_path(path: &str) -> bool {
    let mut characters = path.chars();
    characters.next() == Some('/')
        && !matches!(characters.next(), Some('/' | '\\'))
        && !path.contains(char::is_control)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_own_paths_are_returned_to() {
        for path in ["/", "/ui/search?q={ }", "/a//b"] {
            assert!(is_own_path(path), "{path}");
        }
        for path in ["", "ui", "//other", "/\\other", "https://other", "/\t/other", "/\n"] {
            assert!(!is_own_path(path), "{path:?}");
        }
    }

    #[test]
    fn the_way_back_survives_the_address() {
        let uri = Uri::from_static("/ui/search?q=%7B%20%7D&a=b");
        let login: Result<Uri, _> = path_back_to(&uri).parse();
        let back = login.ok().and_then(|uri| Query::<LoginQuery>::try_from_uri(&uri).ok());
        assert_eq!(
            back.map(|Query(asked)| asked.to),
            uri.path_and_query().map(ToString::to_string)
        );
    }
}
