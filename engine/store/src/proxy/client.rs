//! An HTTP client that sends each request directly or through its proxy, and names the proxy in errors.

use std::fmt;

use async_trait::async_trait;
use object_store::{
    ClientOptions,
    client::{
        HttpClient, HttpConnector, HttpError, HttpRequest, HttpResponse, HttpService,
        ReqwestConnector,
    },
};

use super::{Proxies, Proxy};

/// The library ignores the environment only if it is given a proxy. This one applies to no host.
const UNUSED_PROXY: &str = "http://unused.invalid";
const ALL_HOSTS: &str = "*,0.0.0.0/0,::/0";
/// A response with one of these headers comes from the store, and not from the proxy.
const STORE_HEADERS: [&str; 3] = ["x-amz-request-id", "x-ms-request-id", "x-guploader-uploadid"];

/// Creates the clients of all requests of this crate.
#[derive(Debug)]
pub(crate) struct ProxyConnector;

impl HttpConnector for ProxyConnector {
    fn connect(&self, options: &ClientOptions) -> object_store::Result<HttpClient> {
        let connect = |options: ClientOptions| ReqwestConnector::default().connect(&options);
        let direct = options.clone().with_proxy_url(UNUSED_PROXY).with_proxy_excludes(ALL_HOSTS);
        let (direct, proxies) = (connect(direct)?, Proxies::of_process());
        let mut proxied = Vec::new();
        for proxy in proxies.http.iter().chain(&proxies.https) {
            proxied.push((proxy, connect(options.clone().with_proxy_url(proxy.url.as_str()))?));
        }
        Ok(if proxied.is_empty() { direct } else { HttpClient::new(Client { direct, proxied }) })
    }
}

#[derive(Debug)]
struct Client {
    direct: HttpClient,
    proxied: Vec<(&'static Proxy, HttpClient)>,
}

impl Client {
    fn route(&self, request: &HttpRequest) -> Option<&(&'static Proxy, HttpClient)> {
        let chosen = Proxies::of_process().of_url(&request.uri().to_string().parse().ok()?)?;
        self.proxied.iter().find(|(proxy, _)| proxy.variable == chosen.variable)
    }
}

#[async_trait]
impl HttpService for Client {
    async fn call(&self, request: HttpRequest) -> Result<HttpResponse, HttpError> {
        let Some((proxy, client)) = self.route(&request) else {
            return self.direct.execute(request).await;
        };
        let failed = |cause: HttpError| HttpError::new(cause.kind(), Failure { proxy, cause });
        let is_tunnel = request.uri().scheme_str() == Some("https");
        let response = client.execute(request).await.map_err(failed)?;
        if is_tunnel
            || response.status().as_u16() < 400
            || STORE_HEADERS.iter().any(|name| response.headers().contains_key(*name))
        {
            return Ok(response);
        }
        // The status must stay, since callers decide by it. Their errors quote the body.
        let (mut head, body) = response.into_parts();
        let body = body.bytes().await.map_err(failed)?;
        head.headers.remove("content-length");
        let body = format!("({proxy}) {}", String::from_utf8_lossy(&body));
        Ok(HttpResponse::from_parts(head, body.into()))
    }
}

#[derive(Debug)]
struct Failure {
    proxy: &'static Proxy,
    cause: HttpError,
}

impl fmt::Display for Failure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} ({})", self.cause, self.proxy)
    }
}

impl std::error::Error for Failure {
    fn source(&self) -> Option<&(dyn std::error::Error + 'static)> {
        Some(&self.cause)
    }
}
