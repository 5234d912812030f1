//! POST requests with the settings of Prometheus' HTTP client: credentials, headers, TLS and proxy.

use std::{collections::BTreeMap, net::IpAddr, sync::Arc, time::Duration};

use bytes::Bytes;
use reqwest::{
    Response, StatusCode,
    header::{HeaderMap, HeaderValue},
};
use serde::{Deserialize, Serialize};
use skein_base::{
    clock::go_duration,
    error::{Error, Result},
    secret_url::SecretUrl,
};
use skein_store::{
    sigv4::Sigv4Settings,
    tokens::{AzureAdSettings, GoogleIamSettings},
};

use super::{
    client::{Connection, HttpClient},
    credentials::Credentials,
    headers::{self, HeaderSettings},
    settings::{Authorization, BasicAuth, OAuth2, TlsSettings, set_keys},
    target::header_map,
};
use crate::{scalars, settings::Credential};

/// The settings of a client. The keys are those of
/// [`RemoteWriteSettings`](super::settings::RemoteWriteSettings), which describes them.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct ClientSettings {
    #[serde(with = "go_duration", alias = "remote_timeout")]
    pub(super) timeout: Duration,
    #[serde(deserialize_with = "scalars::secrets_by_name")]
    pub(super) headers: Option<BTreeMap<String, Credential>>,
    pub(super) http_headers: Option<BTreeMap<String, HeaderSettings>>,
    pub(super) basic_auth: Option<BasicAuth>,
    pub(super) authorization: Option<Authorization>,
    #[serde(deserialize_with = "scalars::secret")]
    pub(super) bearer_token: Credential,
    pub(super) bearer_token_file: String,
    pub(super) oauth2: Option<OAuth2>,
    pub(super) sigv4: Option<Sigv4Settings>,
    pub(super) azuread: Option<AzureAdSettings>,
    pub(super) google_iam: Option<GoogleIamSettings>,
    pub(super) tls_config: TlsSettings,
    pub(super) proxy_url: SecretUrl,
    pub(super) no_proxy: String,
    pub(super) proxy_from_environment: bool,
    /// Off by default: most redirects turn a POST into a GET, whose success would hide the loss.
    pub(super) follow_redirects: bool,
}

impl Default for ClientSettings {
    fn default() -> Self {
        Self {
            timeout: Duration::from_secs(10),
            headers: None,
            http_headers: None,
            basic_auth: None,
            authorization: None,
            bearer_token: Credential::default(),
            bearer_token_file: String::new(),
            oauth2: None,
            sigv4: None,
            azuread: None,
            google_iam: None,
            tls_config: TlsSettings::default(),
            proxy_url: SecretUrl::default(),
            no_proxy: String::new(),
            proxy_from_environment: false,
            follow_redirects: false,
        }
    }
}

impl ClientSettings {
    /// Returns how many kinds of credentials are set, besides `azuread` and `google_iam`. These two
    /// yield to any other kind, since released versions accept such a combination.
    fn exclusive_credentials(&self) -> usize {
        let kinds = [
            self.basic_auth.is_some(),
            self.authorization.is_some(),
            self.oauth2.is_some(),
            self.sigv4.is_some(),
            !self.bearer_token.is_empty() || !self.bearer_token_file.is_empty(),
        ];
        kinds.iter().filter(|is_set| **is_set).count()
    }

    /// Checks what can be checked without sending. Errors: `Invalid`, naming the key.
    pub fn validate(&self) -> Result<()> {
        if self.exclusive_credentials() == 0 {
            self.azuread.iter().try_for_each(AzureAdSettings::validate)?;
        }
        if self.exclusive_credentials() > 1 {
            return Err(Error::invalid(
                "basic_auth, authorization, bearer_token, oauth2 and sigv4 are mutually exclusive",
            ));
        }
        if let Some(oauth2) = &self.oauth2
            && (oauth2.client_id.is_empty()
                || reqwest::Url::parse(oauth2.token_url.expose()).is_err())
        {
            return Err(Error::invalid("oauth2: expected a client_id, and a URL as token_url"));
        }
        let is_socks = |url: &SecretUrl| {
            reqwest::Url::parse(url.expose())
                .is_ok_and(|url| url.has_host() && url.scheme().starts_with("socks"))
        };
        if is_socks(&self.proxy_url) || self.oauth2.iter().any(|it| is_socks(&it.proxy_url)) {
            return Err(Error::invalid("proxy_url: SOCKS is not supported; use an HTTP proxy"));
        }
        self.http_headers.iter().try_for_each(headers::validate)
    }

    /// Returns true if requests may go through a proxy, which resolves names itself.
    pub fn has_proxy(&self) -> bool {
        self.proxy_from_environment || !self.proxy_url.is_empty()
    }

    /// Returns the keys that are set and have no effect on requests to `url`.
    pub fn keys_without_effect(&self, url: &str) -> Vec<String> {
        let own = self.connection(url, None).keys_without_effect();
        let mut keys: Vec<String> = own.into_iter().map(str::to_owned).collect();
        if let Some(oauth2) = &self.oauth2 {
            let of_oauth2 = |key: &str| format!("oauth2.{key}");
            let of_issuer = oauth2.connection(self.timeout).keys_without_effect();
            keys.extend(of_issuer.into_iter().map(of_oauth2));
            keys.extend(oauth2.others.keys().map(|key| of_oauth2(key)));
        }
        let has_others = self.exclusive_credentials() > 0;
        let has_azure = self.azuread.as_ref().is_some_and(AzureAdSettings::has_method);
        let unused = set_keys([
            (
                "azuread without managed_identity, workload_identity, oauth or sdk",
                self.azuread.is_some() && !has_azure,
            ),
            ("azuread with other credentials", has_azure && has_others),
            (
                "google_iam with other credentials",
                self.google_iam.is_some() && (has_azure || has_others),
            ),
        ]);
        keys.extend(unused.map(str::to_owned));
        let unknown = self.azuread.iter().flat_map(|azure| azure.others.keys());
        keys.extend(unknown.map(|key| format!("azuread.{key}")));
        keys
    }

    fn connection(&self, url: &str, address: Option<IpAddr>) -> Connection {
        Connection {
            url: url.into(),
            tls: self.tls_config.clone(),
            proxy_url: self.proxy_url.clone(),
            no_proxy: self.no_proxy.clone(),
            proxy_from_environment: self.proxy_from_environment,
            follow_redirects: self.follow_redirects,
            timeout: self.timeout,
            address,
        }
    }
}

/// The credentials and headers of a client. All its endpoints share one OAuth token.
pub struct Identity {
    settings: ClientSettings,
    credentials: Credentials,
    headers: HeaderMap,
}

/// One URL to which requests are posted.
pub struct Endpoint {
    identity: Arc<Identity>,
    url: SecretUrl,
    client: HttpClient,
}

impl Identity {
    /// Sends nothing yet. This blocks. Errors: `Invalid`.
    pub fn new(settings: ClientSettings) -> Result<Arc<Self>> {
        let credentials = Credentials::new(&settings)?;
        let headers = header_map(settings.headers.iter().flatten())?;
        Ok(Arc::new(Self { settings, credentials, headers }))
    }

    /// Returns the settings.
    pub fn settings(&self) -> &ClientSettings {
        &self.settings
    }

    /// Makes a client for `url`. With an `address`, it connects there and uses the host of `url`
    /// only for TLS and the `Host` header. This blocks while certificates are read. Errors:
    /// `Invalid`.
    pub fn endpoint(self: &Arc<Self>, url: &str, address: Option<IpAddr>) -> Result<Endpoint> {
        let client = HttpClient::new(self.settings.connection(url, address))?;
        Ok(Endpoint { identity: self.clone(), url: url.into(), client })
    }
}

impl Endpoint {
    /// Posts `body`. Configured headers replace those in `defaults`, and `of_protocol`, whose names
    /// are in lower case, replaces both. A revoked OAuth token is renewed once. Errors: the outer
    /// one if credentials or header files cannot be read, the inner one, which names no URL, if there
    /// is no response.
    pub async fn post(
        &self,
        body: Bytes,
        defaults: HeaderMap,
        of_protocol: &[(&'static str, &'static str)],
    ) -> Result<reqwest::Result<Response>> {
        let Identity { settings, credentials, headers: configured } = &*self.identity;
        let mut all = defaults;
        all.extend(configured.clone());
        if let Some(further) = &settings.http_headers {
            all.extend(headers::read(further).await?);
        }
        for &(name, value) in of_protocol {
            all.insert(name, HeaderValue::from_static(value));
        }
        let mut may_renew = true;
        loop {
            let proof = credentials.proof(self.url.expose(), &body).await?;
            let post = self.client.post().await.headers(all.clone()).headers(proof.headers);
            let response = post.body(body.clone()).send().await;
            let is_refused =
                response.as_ref().is_ok_and(|it| it.status() == StatusCode::UNAUTHORIZED);
            if !(is_refused && proof.is_old_token && std::mem::take(&mut may_renew)) {
                return Ok(response.map_err(reqwest::Error::without_url));
            }
            credentials.forget_token().await;
        }
    }
}
