//! A client of the query API, for the subcommands that query a server.

use std::{net::IpAddr, time::Duration};

use bytes::Bytes;
use skein_base::{
    error::{Error, ErrorKind, Result},
    secret_url::{SecretUrl, without_credentials},
};

use super::access::{self, Access, innermost};

/// How long a connection may take to open.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);

/// A part of the message with which a server refuses the time range of a metrics query.
const METRICS_RANGE_REFUSAL: &str = "exceeds the maximum allowed duration";

/// Returns an HTTP client without proxies for requests to `url`. It trusts the certificates that
/// the system trusts, and those of `access`. Errors: `Invalid` for files without certificates.
pub fn client(url: &str, access: &Access) -> Result<reqwest::Client> {
    let mut builder = reqwest::Client::builder().no_proxy().connect_timeout(CONNECT_TIMEOUT);
    if access.has_certificates() || url.starts_with("https://") {
        builder = builder.use_preconfigured_tls(access.tls()?);
    }
    builder
        .build()
        .map_err(|error| Error::internal("failed to create the HTTP client").with_source(error))
}

/// Returns `url` with a scheme. An address without one may lack the port too: `localhost` is
/// `http://localhost:3200`.
pub(crate) fn with_scheme(url: &str) -> String {
    if url.contains("://") {
        return url.to_owned();
    }
    let (host, path) = url.split_at(url.find('/').unwrap_or(url.len()));
    let port = if host.contains(':') { "" } else { ":3200" };
    format!("http://{host}{port}{path}")
}

/// The port to which applications send spans over HTTP by default.
const OTLP_PORT: u16 = 4318;

/// Returns the address to which applications send their spans. `url` is the query API of the
/// server, and `receivers` is its answer to `/api/receivers`. Errors: `Data` if this answer has a
/// wrong address.
fn receiver(mut url: reqwest::Url, receivers: &serde_json::Value) -> Result<String> {
    url.set_path("");
    let listed = |name: &str| receivers.get(name).and_then(serde_json::Value::as_str);
    let (http, grpc) = (listed("otlp_http"), listed("otlp_grpc"));
    // If the server lists no receivers, it is one process of a cluster. Then spans go to the
    // gateway in front of the cluster, which has the same address as the query API.
    let Some(address) = http.or(grpc) else { return Ok(without_slash(url.as_str())) };
    let mut found = reqwest::Url::parse(address).map_err(|error| {
        Error::data(format!("the server reports an invalid receiver address: {address}"))
            .with_source(error)
    })?;
    let ip = found.host_str().and_then(|host| host.trim_matches(['[', ']']).parse().ok());
    // An address such as `0.0.0.0` or `127.0.0.1` means the machine of the server, so take the host
    // of the query API instead.
    if ip.is_some_and(|ip: IpAddr| ip.is_unspecified() || ip.is_loopback()) {
        let _ = found.set_host(url.host_str());
    }
    let found = without_slash(found.as_str());
    Ok(if http.is_some() { found } else { found.replacen("http", "grpc", 1) })
}

fn without_slash(url: &str) -> String {
    url.trim_end_matches('/').to_owned()
}

/// One server's query API.
#[derive(Clone)]
pub struct Api {
    client: reqwest::Client,
    url: SecretUrl,
    access: Access,
}

impl Api {
    /// Returns the API at `url`, such as `http://127.0.0.1:3200`, with its path prefix if it has
    /// one. Errors: `Invalid` for what is no such address, and those of [`client`].
    pub fn new(url: &str, access: impl Into<Access>) -> Result<Self> {
        let access = access.into();
        let url = with_scheme(url);
        if !url.starts_with("http://") && !url.starts_with("https://") {
            return Err(Error::invalid(format!(
                "{}: this command requires HTTP; use http://HOST:3200, or https:// for TLS",
                without_credentials(&url)
            )));
        }
        Ok(Self { client: client(&url, &access)?, url: url.trim_end_matches('/').into(), access })
    }

    /// Sends a GET request. Errors: if the server refuses, its text with the kind that fits the
    /// status code; `Unavailable` if there is no answer.
    pub async fn get(
        &self,
        path: &str,
        parameters: &[(&str, String)],
        accept: &str,
    ) -> Result<Bytes> {
        self.answer(path, parameters, accept).await?.whole().await
    }

    /// Works like [`get`](Self::get), but also gives access to the server's warnings.
    pub async fn answer(
        &self,
        path: &str,
        parameters: &[(&str, String)],
        accept: &str,
    ) -> Result<Answer> {
        self.request(reqwest::Method::GET, path, parameters, accept).await
    }

    /// Sends a POST request without a body.
    pub async fn post(&self, path: &str) -> Result<Bytes> {
        self.request(reqwest::Method::POST, path, &[], "*/*").await?.whole().await
    }

    /// Posts JSON to a path. Errors: as [`get`](Self::get).
    pub async fn post_json(
        &self,
        path: &str,
        body: &serde_json::Value,
        accept: &str,
    ) -> Result<Answer> {
        let request = self
            .client
            .post(format!("{}{path}", self.url.expose()))
            .header("Accept", accept)
            .header("Content-Type", "application/json");
        self.send(request.body(body.to_string())).await
    }

    /// Returns the endpoint that takes spans for this server. Returns None if the server cannot
    /// tell, as Tempo. Errors: as [`get`](Self::get).
    pub async fn receiver(&self) -> Result<Option<String>> {
        let answer = match self.get("/api/receivers", &[], "application/json").await {
            Err(error) if error.kind() == ErrorKind::NotFound => return Ok(None),
            answer => answer?,
        };
        let receivers = serde_json::from_slice(&answer).map_err(|error| {
            Error::data("failed to read the server's receiver list").with_source(error)
        })?;
        receiver(self.parsed_url()?, &receivers).map(Some)
    }

    /// Returns the endpoint on the machine of this server that usually takes spans.
    pub fn usual_receiver(&self) -> Result<String> {
        let mut url = self.parsed_url()?;
        url.set_path("");
        // Only an address without a host refuses a port, and such an address is refused before.
        let _ = url.set_port(Some(OTLP_PORT));
        Ok(without_slash(url.as_str()))
    }

    fn parsed_url(&self) -> Result<reqwest::Url> {
        reqwest::Url::parse(self.url.expose()).map_err(|error| {
            Error::invalid(format!("{} is not a valid URL", self.shown_url())).with_source(error)
        })
    }

    /// Returns what to do next if the tenant has no spans at all; None if it has some, and for a
    /// server without SQL.
    pub async fn advice_without_spans(&self) -> Option<String> {
        let asked = serde_json::json!({ "query": "SELECT trace_id FROM spans LIMIT 1" });
        let answer = self.post_json("/api/sql", &asked, "application/json").await.ok()?;
        if answer.whole().await.ok()? != "[]" {
            return None;
        }
        let whose = match &self.access.tenant {
            Some(tenant) => format!("tenant {tenant} has no spans yet on"),
            None => "there are no spans yet on".to_owned(),
        };
        let receiver = self.receiver().await.ok().flatten().filter(|url| url.starts_with("http"));
        let receiver =
            receiver.as_deref().map_or_else(|| "http://HOST:4318".into(), without_credentials);
        Some(format!(
            "{whose} {}. Configure applications with OTEL_EXPORTER_OTLP_ENDPOINT={receiver} \
             OTEL_EXPORTER_OTLP_PROTOCOL=http/protobuf, send recorded traces with 'skein load \
             FILE', or run 'skein demo' for a server with sample data. If you expected existing \
             blocks, the server's startup log shows where it looked and why it found none.",
            self.shown_url()
        ))
    }

    async fn request(
        &self,
        method: reqwest::Method,
        path: &str,
        parameters: &[(&str, String)],
        accept: &str,
    ) -> Result<Answer> {
        let request = self
            .client
            .request(method, format!("{}{path}", self.url.expose()))
            .header("Accept", accept)
            .query(parameters);
        self.send(request).await
    }

    async fn send(&self, mut request: reqwest::RequestBuilder) -> Result<Answer> {
        for (name, value) in self.access.headers() {
            request = request.header(name, value);
        }
        let away = |error: reqwest::Error| self.unreachable(&error);
        let response = request.send().await.map_err(away)?;
        let status = response.status();
        self.access.warn_if_tenant_is_ignored(response.headers());
        if status.is_success() {
            return Ok(Answer { response, url: self.shown_url() });
        }
        let body = response.bytes().await.map_err(away)?;
        Err(self.refused(status, String::from_utf8_lossy(&body).trim()))
    }

    fn shown_url(&self) -> String {
        self.url.without_credentials()
    }

    /// Returns the error for a server that gave no answer, with its innermost cause.
    fn unreachable(&self, error: &reqwest::Error) -> Error {
        let cause = innermost(error);
        let hint = if cause.contains("refused") {
            ": is a server running there? Set the address with --url or SKEIN_URL".to_owned()
        } else if let Some(advice) = access::advice(&cause) {
            format!(": {advice}")
        } else if self.url.expose().starts_with("https://")
            && !self.access.has_identity()
            && ["not ready", "closed", "reset"].iter().any(|end| cause.contains(end))
        {
            // The server may have closed the connection while it received the request. Then its
            // reason is lost.
            ": the server may require a client certificate: specify one with --cert".to_owned()
        } else if cause.contains("HTTP") || error.is_request() && !error.is_connect() {
            ": is this the port of the query API, by default 3200?".to_owned()
        } else {
            String::new()
        };
        Error::unavailable(format!("no response from {}: {cause}{hint}", self.shown_url()))
    }

    /// Returns the error for an answer that is no success: the server's text, and what to do if
    /// that is known.
    fn refused(&self, status: reqwest::StatusCode, text: &str) -> Error {
        let kind = match status.as_u16() {
            401 | 403 => ErrorKind::Denied,
            404 => ErrorKind::NotFound,
            429 => ErrorKind::Exhausted,
            500.. => ErrorKind::Unavailable,
            _ => ErrorKind::Invalid,
        };
        Error::new(
            kind,
            match kind {
                ErrorKind::Denied if text.contains("no org id") => {
                    "multi-tenancy is enabled: specify a tenant with --tenant or SKEIN_TENANT"
                        .to_owned()
                }
                // A key does not help against a 403, such as that of a server without keys.
                ErrorKind::Denied
                    if status.as_u16() == 401 && self.access.authorization.is_none() =>
                {
                    let why = if text.is_empty() { status.to_string() } else { text.to_owned() };
                    format!("{why}; set SKEIN_KEY to your API key")
                }
                _ if ["traces go to POST", "this port takes OTLP"]
                    .iter()
                    .any(|part| text.contains(part)) =>
                {
                    format!(
                        "{} receives spans; queries go to another port, by default 3200",
                        self.shown_url()
                    )
                }
                // This text comes from a router that does not know the path. So this is another
                // program.
                ErrorKind::NotFound if text.contains("page not found") => {
                    format!(
                        "{} does not serve this endpoint: is it a Skein server?",
                        self.shown_url()
                    )
                }
                _ if text.is_empty() => {
                    format!("{} returned {status} with an empty body", self.shown_url())
                }
                _ if text.contains(METRICS_RANGE_REFUSAL) => {
                    format!("{text}; traceql_metrics() in skein sql accepts any time range")
                }
                _ => text.to_owned(),
            },
        )
    }
}

/// An answer that comes piece by piece.
pub struct Answer {
    response: reqwest::Response,
    url: String,
}

impl Answer {
    /// Returns the server's warnings about this answer.
    pub fn warnings(&self) -> impl Iterator<Item = &str> {
        let headers = self.response.headers().get_all(skein_engine::sql::WARNING_KEY).into_iter();
        let lines = headers.filter_map(|value| value.to_str().ok());
        lines.flat_map(|line| line.split(skein_engine::sql::WARNING_SEPARATOR))
    }

    /// Returns the next piece; None at the end. Errors: `Unavailable` when the answer breaks off.
    pub async fn next(&mut self) -> Result<Option<Bytes>> {
        self.response.chunk().await.map_err(|error| {
            Error::unavailable(format!("the response from {} was interrupted", self.url))
                .with_source(error)
        })
    }

    /// Returns the whole answer. Errors: as [`next`](Self::next).
    pub async fn whole(self) -> Result<Bytes> {
        self.response.bytes().await.map_err(|error| {
            Error::unavailable(format!("request to {} failed", self.url)).with_source(error)
        })
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use serde_json::json;

    use super::*;

    #[test]
    fn an_address_may_lack_scheme_and_port() {
        let check = |url: &str, expected: &str| assert_eq!(with_scheme(url), expected);
        check("localhost", "http://localhost:3200");
        check("tempo/tempo", "http://tempo:3200/tempo");
        check("localhost:80", "http://localhost:80");
        check("http://localhost", "http://localhost");
        check("https://tempo.example", "https://tempo.example");
    }

    #[test]
    fn the_server_says_where_its_spans_go() {
        let check = |url: &str, receivers: serde_json::Value, expected: &str| {
            let found = receiver(reqwest::Url::parse(url).unwrap(), &receivers).unwrap();
            assert_eq!(found, expected, "{url} {receivers}");
        };
        let both = |address: &str| {
            let url = format!("http://{address}:14318");
            json!({ "otlp_http": url, "otlp_grpc": "http://0.0.0.0:14317" })
        };
        check("http://localhost:3200", both("127.0.0.1"), "http://localhost:14318");
        check("http://traces.example/tempo", both("0.0.0.0"), "http://traces.example:14318");
        check("http://traces.example", both("[::]"), "http://traces.example:14318");
        check("http://traces.example", both("10.0.0.5"), "http://10.0.0.5:14318");
        let grpc = |scheme: &str| json!({ "otlp_grpc": format!("{scheme}://0.0.0.0:4317") });
        check("http://traces.example", grpc("http"), "grpc://traces.example:4317");
        check("http://traces.example", grpc("https"), "grpcs://traces.example:4317");
        // A query frontend behind a gateway.
        let none = json!({ "otlp_http": null, "otlp_grpc": null });
        check("http://gateway/tempo", none, "http://gateway");
        let tempo = Api::new("http://tempo:3200/tempo", None).unwrap();
        assert_eq!(tempo.usual_receiver().unwrap(), "http://tempo:4318");
    }
}
