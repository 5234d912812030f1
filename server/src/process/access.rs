//! The key or right that each path of the API needs, and the keys of the identity provider.
//!
//! `skein-net` makes all decisions, see [`Access`]. The receivers always need the permission to write.

use std::{net::SocketAddr, sync::Arc, time::Duration};

use axum::http::{Method, request::Parts};
use prometheus::Registry;
use skein_base::{
    error::{Error, Result},
    secret_url::SecretUrl,
};
use skein_config::{Settings, access::LoginSection};
use skein_net::{
    Gate,
    access::{
        Access, AccessSettings, KeylessGate, Need, Permission,
        provider::{Exchange, Provider},
        sites::{PagePolicy, Pages, SiteGate},
        tokens::Tokens,
    },
};
use skein_store::proxy::Proxies;

use super::{ProcessContext, Task};

/// How long the provider may take to return its keys.
const FETCH_TIMEOUT: Duration = Duration::from_secs(10);

/// The shortest pause between two requests for the keys, whether the first one succeeded or not. A
/// token with an unknown key makes this server request the keys early, but never before this pause
/// is over.
const FETCH_PAUSE: Duration = Duration::from_secs(10);

/// How much of the provider's reason for a refusal is logged, in characters.
const REASON_MAX: usize = 300;

/// The largest answer of the provider that is read.
const ANSWER_BYTES_MAX: usize = 1 << 20;

const READ: Need = Need::Tenant(Permission::Read);

/// The needs of all paths. `*` stands for one part of the path, and `**` for all that follow.
const NEEDS: &[(&str, Need)] = &[
    ("/", Need::Open),
    ("/ready", Need::Open),
    ("/grpc.health.v1.Health/*", Need::Open),
    ("/login", Need::Open),
    ("/logout", Need::Open),
    // The scripts and styles of the page. The page itself needs a key, so that people log in.
    ("/ui/assets/*", Need::Open),
    ("/ui", Need::Key),
    ("/ui/**", Need::Key),
    ("/trace/*", Need::Key),
    ("/metrics", Need::Process(Permission::Read)),
    ("/usage_metrics", Need::Process(Permission::Read)),
    ("/metrics-generator/metrics", READ),
    ("/flush", Need::Operate),
    ("/shutdown", Need::Operate),
    ("/ingester/shutdown", Need::Operate),
    ("/tempopb.StreamingQuerier/*", READ),
    // The first message of `DoPut` decides: it writes spans, or binds the parameters of a query.
    ("/arrow.flight.protocol.FlightService/DoPut", Need::Key),
    ("/arrow.flight.protocol.FlightService/Handshake", Need::Key),
    // Each action declares a further permission.
    ("/arrow.flight.protocol.FlightService/*", READ),
];

/// The needs of paths below `http_api_prefix`, in the same form.
const API_NEEDS: &[(&str, Need)] = &[
    ("/", Need::Open),
    // Grafana asks for these to find out whether a data source works.
    ("/api/echo", Need::Key),
    ("/api/status/buildinfo", Need::Key),
    ("/api/receivers", Need::Key),
    ("/api/identity", Need::Key),
    ("/api/traces/*", READ),
    ("/api/v2/traces/*", READ),
    ("/api/kept", READ),
    ("/api/erasures", READ),
    ("/api/erasures/*", READ),
    // An open deletion shows its query, which names a secret.
    ("/api/deletions", Need::Tenant(Permission::Admin)),
    ("/api/deletions/**", Need::Tenant(Permission::Admin)),
    // A pattern may name a secret.
    ("/api/intake/rules", Need::Tenant(Permission::Admin)),
    ("/api/intake/hash", READ),
    ("/api/overrides", READ),
    ("/api/traces/*/keep", READ),
    ("/api/search", READ),
    ("/api/search/tags", READ),
    ("/api/v2/search/tags", READ),
    ("/api/search/tag/**", READ),
    ("/api/v2/search/tag/**", READ),
    ("/api/metrics/query", READ),
    ("/api/metrics/query_range", READ),
    ("/api/changes", READ),
    ("/api/differences", READ),
    ("/api/conversations", READ),
    ("/api/conversation", READ),
    ("/api/requests", READ),
    ("/api/traceql", READ),
    ("/api/traceql/rewrite", READ),
    ("/api/traceql/typed", READ),
    ("/api/sql", READ),
    ("/api/queries/*", READ),
    ("/api/tail", READ),
    ("/api/mcp", READ),
    ("/prometheus/api/v1/rules", READ),
    ("/prometheus/api/v1/alerts", READ),
    ("/prometheus/api/v1/status/buildinfo", Need::Key),
    // Archiving keeps a trace longer.
    ("/jaeger/api/archive/*", Need::WriteOrAdmin),
    ("/jaeger/api/services/**", READ),
    ("/jaeger/api/services", READ),
    ("/jaeger/api/operations", READ),
    ("/jaeger/api/traces", READ),
    ("/jaeger/api/traces/*", READ),
    ("/jaeger/api/dependencies", READ),
    ("/jaeger/api/metrics/*", READ),
    ("/jaeger/api/v3/**", READ),
    ("/api/advice", READ),
];

/// The needs of methods other than GET and HEAD, for paths below `http_api_prefix` on which they
/// change something. The first entry that fits counts, and one without a method fits all.
const CHANGE_NEEDS: [(Option<Method>, &str, Need); 5] = [
    (None, "/api/overrides", Need::Tenant(Permission::Admin)),
    (Some(Method::PUT), "/api/traces/*/keep", Need::WriteOrAdmin),
    // A released trace that is past its retention is deleted.
    (None, "/api/traces/*/keep", Need::Erase),
    (None, "/api/deletions", Need::Erase),
    (None, "/api/deletions/**", Need::Erase),
];

/// Returns the key or right that a request to the API needs. Unknown paths need the most, so that a
/// new page is closed until it has a line above.
fn need(request: &Parts, api_prefix: &str) -> Need {
    let path = request.uri.path();
    let find = |needs: &[(&str, Need)], path: &str| {
        needs.iter().find(|(pattern, _)| fits(pattern, path)).map(|(_, need)| *need)
    };
    if let Some(need) = find(NEEDS, path) {
        return need;
    }
    // Requests may have more slashes than needed, see `fits`.
    let is_below = |path: &str| fits(&format!("{api_prefix}/**"), path) || fits(api_prefix, path);
    let api_path = if is_below(path) {
        after(path, api_prefix)
    } else {
        return Need::Process(Permission::Admin);
    };
    if !matches!(request.method, Method::GET | Method::HEAD) {
        let change = CHANGE_NEEDS.into_iter().find(|(method, pattern, _)| {
            method.as_ref().is_none_or(|method| *method == request.method)
                && fits(pattern, &api_path)
        });
        if let Some((_, _, need)) = change {
            return need;
        }
    }
    find(API_NEEDS, &api_path).unwrap_or(Need::Process(Permission::Admin))
}

fn words(path: &str) -> impl Iterator<Item = &str> {
    path.split('/').filter(|word| !word.is_empty())
}

/// Returns the part of `path` after `prefix`.
fn after(path: &str, prefix: &str) -> String {
    words(path).skip(words(prefix).count()).fold(String::new(), |path, word| path + "/" + word)
}

/// Returns true if a path has this pattern. Like the API, it ignores repeated slashes.
fn fits(pattern: &str, path: &str) -> bool {
    let mut words_of_path = words(path);
    for part in words(pattern) {
        match (part, words_of_path.next()) {
            ("**", Some(_)) => return true,
            ("*", Some(_)) => {}
            (part, Some(word)) if part == word => {}
            _ => return false,
        }
    }
    words_of_path.next().is_none()
}

/// Prepares the checks of keys and tokens, and reads the file with API keys. Returns None if the
/// settings have neither keys nor tokens. Errors: `Invalid`, with the file.
pub fn open(settings: &Settings, registry: &Registry) -> Result<Option<Arc<Access>>> {
    let section = &settings.access;
    if !section.is_on() {
        return Ok(None);
    }
    let accepted = AccessSettings {
        key_file: section.key_file(),
        tokens: section.token_settings().map(Tokens::new),
        provider: provider(&section.tokens.login),
        gateways: section.gateways()?,
        multitenancy_enabled: settings.multitenancy_enabled,
    };
    Access::open(accepted, registry).map(Some)
}

/// Returns the identity provider at which people log in, if there is one.
fn provider(login: &LoginSection) -> Option<Provider> {
    let LoginSection { authorize_url, token_url, client_id, client_secret, scopes } = login.clone();
    let exchange: Exchange = Arc::new(move |form| {
        let url = token_url.clone();
        Box::pin(async move {
            let form_type = "application/x-www-form-urlencoded";
            ask("requesting a token", &url, |client| {
                client.post(url.expose()).header("Content-Type", form_type).body(form)
            })
            .await
        })
    });
    (!authorize_url.is_empty()).then(|| Provider {
        authorize_url: authorize_url.without_credentials(),
        client_id,
        client_secret: client_secret.expose().to_owned(),
        scopes,
        exchange,
    })
}

/// The kinds of ports that serve the API.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ApiPort {
    /// The HTTP port or the gRPC port.
    Main,
    /// The port of Jaeger's API, whose paths lack the prefix `/jaeger`.
    Jaeger,
}

/// What the requests to a port of the API need.
#[derive(Debug, Clone)]
struct Policy {
    port: ApiPort,
    api_prefix: String,
    mcp_origins: Vec<String>,
}

impl Policy {
    fn need(&self, request: &Parts) -> Need {
        if self.port == ApiPort::Main {
            return need(request, &self.api_prefix);
        }
        let path = format!("/jaeger{}", request.uri.path());
        let known = API_NEEDS.iter().find(|(pattern, _)| fits(pattern, &path));
        known.map_or(Need::Process(Permission::Admin), |(_, need)| *need)
    }
}

impl PagePolicy for Policy {
    fn pages(&self, request: &Parts) -> Pages<'_> {
        let path = request.uri.path();
        // MCP only reads, but its specification demands the check.
        if fits(&format!("{}/api/mcp", self.api_prefix), path) {
            let setting = "query_frontend.mcp_server.allowed_origins";
            return Pages::Listed { origins: &self.mcp_origins, setting };
        }
        let is_change = match self.need(request) {
            // Queries may use POST.
            Need::Tenant(Permission::Read) | Need::Process(Permission::Read) => false,
            Need::Operate | Need::WriteOrAdmin | Need::Erase => true,
            Need::Open | Need::Key | Need::Tenant(_) | Need::Process(_) => {
                !request.method.is_safe() || fits("/logout", path)
            }
        };
        if is_change { Pages::Own } else { Pages::Any }
    }
}

/// Returns the checks in front of a port of the API that listens on `address`.
pub fn gate(
    port: ApiPort,
    address: SocketAddr,
    access: Option<&Arc<Access>>,
    settings: &Settings,
) -> Arc<dyn Gate> {
    let policy = Policy {
        port,
        api_prefix: settings.http_api_prefix.clone(),
        mcp_origins: settings.query_frontend.mcp_server.allowed_origins.clone(),
    };
    let need = {
        let policy = policy.clone();
        move |request: &Parts| policy.need(request)
    };
    let next: Arc<dyn Gate> = match access {
        Some(access) if port == ApiPort::Main => Arc::new(access.guard(need).with_login()),
        Some(access) => Arc::new(access.guard(need)),
        None => {
            let allows_erasure = settings.access.allow_deletions_without_key;
            Arc::new(KeylessGate::new(
                Arc::new(need),
                allows_erasure,
                settings.multitenancy_enabled,
            ))
        }
    };
    Arc::new(SiteGate {
        address,
        allowed_hosts: settings.server.allowed_hosts.clone(),
        requires_keys: access.is_some(),
        policy,
        next: Some(next),
    })
}

/// Reads the keys of the identity provider, and keeps reading them in the background. If they
/// cannot be read, the process starts all the same, and accepts no tokens until they are.
pub async fn spawn(shared: &Arc<ProcessContext>) -> Task {
    let url = shared.settings.access.tokens.jwks_url.clone();
    let period = shared.settings.access.tokens.refresh_interval.max(FETCH_PAUSE);
    let tokens = shared.access.as_ref().and_then(|access| access.tokens().cloned());
    let mut complaint = None;
    if let Some(tokens) = &tokens {
        refresh(tokens, &url, &mut complaint).await;
    }
    Task::spawn("JWKS refresh", |stopped| async move {
        let Some(tokens) = tokens else { return Ok(()) };
        let refreshing = async {
            loop {
                tokio::time::sleep(FETCH_PAUSE).await;
                if complaint.is_none() {
                    tokens.wait(period - FETCH_PAUSE).await;
                }
                refresh(&tokens, &url, &mut complaint).await;
            }
        };
        tokio::select! {
            () = refreshing => {}
            () = stopped => {}
        }
        Ok(())
    })
}

/// Reads the keys once. Logs a problem only if it is a new one.
async fn refresh(tokens: &Tokens, url: &SecretUrl, complaint: &mut Option<String>) {
    let read = match ask("fetching signing keys", url, |client| client.get(url.expose())).await {
        Ok(jwks) => tokens.set_keys(&jwks),
        Err(error) => Err(error),
    };
    match read {
        Ok(keys) => {
            tracing::debug!(%url, keys, "fetched the identity provider's signing keys");
            *complaint = None;
        }
        Err(error) => {
            let error = error.to_string();
            if complaint.as_ref() != Some(&error) {
                let effect = if tokens.has_keys() {
                    "the previous keys remain valid"
                } else {
                    "no token is accepted until a fetch succeeds"
                };
                tracing::warn!(
                    %url,
                    error,
                    "failed to fetch the identity provider's signing keys; {effect}"
                );
            }
            *complaint = Some(error);
        }
    }
}

/// Sends a request to the identity provider, and returns the body of its answer. `what` says in
/// errors what was being done. Errors: `Unavailable` without an answer or for one that is no
/// success; `Invalid` if it is too large.
async fn ask(
    what: &'static str,
    url: &SecretUrl,
    request: impl FnOnce(&reqwest::Client) -> reqwest::RequestBuilder,
) -> Result<Vec<u8>> {
    let proxy = url.expose().parse().ok().and_then(|url| Proxies::of_process().of_url(&url));
    let what = proxy.map_or_else(|| what.to_owned(), |proxy| format!("{what} ({proxy})"));
    let failed =
        |error: reqwest::Error| Error::unavailable(what.as_str()).with_source(error.without_url());
    // A redirect could lead to an address without TLS.
    let client = reqwest::Client::builder().redirect(reqwest::redirect::Policy::none());
    let client = match proxy {
        Some(proxy) => client.proxy(reqwest::Proxy::all(proxy.url().as_str()).map_err(failed)?),
        None => client.no_proxy(),
    };
    let client = client.timeout(FETCH_TIMEOUT).build().map_err(failed)?;
    let mut answer = request(&client).send().await.map_err(failed)?;
    let status = answer.status();
    let mut body = Vec::new();
    while let Some(piece) = answer.chunk().await.map_err(failed)? {
        body.extend_from_slice(&piece);
        if body.len() > ANSWER_BYTES_MAX {
            return Err(Error::invalid(format!("{what}: more than {ANSWER_BYTES_MAX} bytes")));
        }
    }
    if !status.is_success() {
        // Providers say here what is wrong with the name, the password or the address of this
        // server.
        let reason: String = String::from_utf8_lossy(&body).chars().take(REASON_MAX).collect();
        return Err(Error::unavailable(format!("{what}: status {status}: {reason}")));
    }
    Ok(body)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use axum::http::Request;

    use super::*;

    const CLOSED: Need = Need::Process(Permission::Admin);

    fn of(method: Method, path: &str, prefix: &str) -> Need {
        let request = Request::builder().method(method).uri(path).body(()).unwrap();
        need(&request.into_parts().0, prefix)
    }

    #[test]
    fn a_path_needs_the_same_with_more_slashes() {
        let check =
            |path: &str, expected| assert_eq!(of(Method::GET, path, ""), expected, "{path}");
        check("/", Need::Open);
        check("/ready", Need::Open);
        check("/ready/now", CLOSED);
        check("/api/search", READ);
        check("//api//search/", READ);
        check("/api/search?q=/ready", READ);
        check("/api/search/tag/a/b/values", READ);
        check("/api/searches", CLOSED);
        check("//flush", Need::Operate);
        check("/api/../flush", CLOSED);
        check("/%66lush", CLOSED);
        check("/ui/assets/a.js", Need::Open);
        check("/ui/assets/../../flush", Need::Key);
        check("/status", CLOSED);
        check("/debug/pprof", CLOSED);
    }

    #[test]
    fn the_prefix_of_the_api_counts() {
        let check = |path: &str, expected| {
            assert_eq!(of(Method::GET, path, "/tempo/a"), expected, "{path}")
        };
        check("/tempo/a", Need::Open);
        check("/tempo/a/api/search", READ);
        check("//tempo/a//api/search", READ);
        check("/tempo/api/search", CLOSED);
        check("/api/search", CLOSED);
        check("/tempo/a/flush", CLOSED);
        check("/flush", Need::Operate);
    }

    #[test]
    fn erasing_is_recognised_however_the_path_is_written() {
        for path in ["/t/api/deletions", "//t//api/deletions/", "/t/api/deletions/1/cancel"] {
            assert_eq!(of(Method::POST, path, "/t"), Need::Erase, "{path}");
            assert_eq!(of(Method::GET, path, "/t"), Need::Tenant(Permission::Admin), "{path}");
        }
        assert_eq!(of(Method::GET, "/api/traces/1/keep", ""), READ);
        assert_eq!(of(Method::PUT, "/api/traces/1/keep", ""), Need::WriteOrAdmin);
        assert_eq!(of(Method::DELETE, "/api/traces/1/keep", ""), Need::Erase);
    }

    #[test]
    fn tenants_change_their_limits_with_another_permission() {
        assert_eq!(of(Method::GET, "/api/overrides", ""), READ);
        for method in [Method::POST, Method::PATCH, Method::DELETE, Method::OPTIONS] {
            assert_eq!(of(method, "/api/overrides", ""), Need::Tenant(Permission::Admin));
        }
    }
}
