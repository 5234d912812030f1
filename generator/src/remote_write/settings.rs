//! A target of samples, by the keys of Prometheus's `remote_write`.

use std::{collections::BTreeMap, time::Duration};

use serde::{Deserialize, Serialize, de::IgnoredAny};
use serde_json::Value;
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
    client::Connection,
    endpoint::ClientSettings,
    headers::HeaderSettings,
    relabel::{RelabelSettings, Relabelling},
};
use crate::{scalars, settings::Credential};

/// The version of remote write. Prometheus names it by the type of its messages.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Protocol {
    /// Remote write 1.0.
    #[default]
    #[serde(rename = "prometheus.WriteRequest")]
    V1,
    /// Remote write 2.0.
    #[serde(rename = "io.prometheus.write.v2.Request")]
    V2,
}

/// An entry of `metrics_generator.storage.remote_write`.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct RemoteWriteSettings {
    /// Where requests go.
    pub url: SecretUrl,
    /// The target's name in metrics. If it is empty, its address is the name.
    pub name: String,
    /// How long a request may take.
    #[serde(with = "go_duration")]
    pub remote_timeout: Duration,
    /// Headers of every request.
    #[serde(deserialize_with = "scalars::secrets_by_name")]
    pub headers: Option<BTreeMap<String, Credential>>,
    /// Further headers, whose values may be in files.
    pub http_headers: Option<BTreeMap<String, HeaderSettings>>,
    /// The version of remote write.
    pub protobuf_message: Protocol,
    /// User and password.
    pub basic_auth: Option<BasicAuth>,
    /// Credentials of another scheme, such as a token.
    pub authorization: Option<Authorization>,
    /// The older form of `authorization`.
    #[serde(deserialize_with = "scalars::secret")]
    pub bearer_token: Credential,
    /// The older form of `authorization.credentials_file`.
    pub bearer_token_file: String,
    /// Certificates.
    pub tls_config: TlsSettings,
    /// How many samples a request has, and how long to wait after a failed one.
    pub queue_config: QueueSettings,
    /// Whether redirects are followed.
    pub follow_redirects: bool,
    /// The proxy through which requests are sent; empty is none.
    pub proxy_url: SecretUrl,
    /// Hosts, domains and networks that are reached without `proxy_url`, separated by commas.
    pub no_proxy: String,
    /// Whether `HTTP_PROXY`, `HTTPS_PROXY` and `NO_PROXY` name the proxy.
    pub proxy_from_environment: bool,
    /// Has no effect: exemplars are always sent.
    #[serde(skip_serializing)]
    pub send_exemplars: IgnoredAny,
    /// Has no effect: the tenant's `generate_native_histograms` decides.
    #[serde(skip_serializing)]
    pub send_native_histograms: IgnoredAny,
    /// Has no effect: HTTP/2 is used where the target offers it.
    #[serde(skip_serializing)]
    pub enable_http2: IgnoredAny,
    /// Has no effect: 2.0 sends the type of each metric with its samples, and 1.0 sends no types.
    #[serde(skip_serializing)]
    pub metadata_config: IgnoredAny,
    /// Rules that change or drop series before they are sent.
    pub write_relabel_configs: Option<Vec<RelabelSettings>>,
    /// Signatures for Amazon's services.
    pub sigv4: Option<Sigv4Settings>,
    /// The issuer of tokens.
    pub oauth2: Option<OAuth2>,
    /// Tokens of Microsoft Entra ID.
    pub azuread: Option<AzureAdSettings>,
    /// Tokens of Google Cloud.
    pub google_iam: Option<GoogleIamSettings>,
    /// Has no effect but a warning.
    #[serde(skip_serializing)]
    pub proxy_connect_header: Option<IgnoredAny>,
    /// Has no effect but a warning.
    #[serde(skip_serializing)]
    pub round_robin_dns: Option<Value>,
    /// Has no effect but a warning: remote write 2.0 is sent in its basic mode.
    #[serde(skip_serializing)]
    pub mode: String,
    /// Has no effect but a warning: the reason of a failed request is logged, but not its samples.
    #[serde(skip_serializing)]
    pub failed_request_logging: bool,
    /// Has no effect: the generator makes no native histograms with custom buckets.
    #[serde(skip_serializing)]
    pub convert_nhcb_to_classic: IgnoredAny,
}

impl Default for RemoteWriteSettings {
    fn default() -> Self {
        Self {
            url: SecretUrl::default(),
            name: String::new(),
            remote_timeout: Duration::from_secs(30),
            headers: None,
            protobuf_message: Protocol::V1,
            basic_auth: None,
            authorization: None,
            bearer_token: Credential::default(),
            bearer_token_file: String::new(),
            tls_config: TlsSettings::default(),
            queue_config: QueueSettings::default(),
            follow_redirects: true,
            proxy_url: SecretUrl::default(),
            send_exemplars: IgnoredAny,
            send_native_histograms: IgnoredAny,
            enable_http2: IgnoredAny,
            metadata_config: IgnoredAny,
            no_proxy: String::new(),
            proxy_from_environment: false,
            write_relabel_configs: None,
            sigv4: None,
            oauth2: None,
            azuread: None,
            google_iam: None,
            http_headers: None,
            proxy_connect_header: None,
            round_robin_dns: None,
            mode: String::new(),
            failed_request_logging: false,
            convert_nhcb_to_classic: IgnoredAny,
        }
    }
}

/// `basic_auth`.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct BasicAuth {
    /// The user.
    #[serde(deserialize_with = "scalars::text")]
    pub username: String,
    /// A file with the user's name.
    pub username_file: String,
    /// The password.
    #[serde(deserialize_with = "scalars::secret")]
    pub password: Credential,
    /// A file with the password, read for each request.
    pub password_file: String,
}

/// `authorization`.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Authorization {
    /// The scheme.
    pub r#type: String,
    /// The credentials after the scheme.
    #[serde(deserialize_with = "scalars::secret")]
    pub credentials: Credential,
    /// A file with the credentials, read for each request.
    pub credentials_file: String,
}

impl Default for Authorization {
    fn default() -> Self {
        Self {
            r#type: "Bearer".into(),
            credentials: Credential::default(),
            credentials_file: String::new(),
        }
    }
}

/// `oauth2`.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct OAuth2 {
    /// The name of this client at the issuer.
    #[serde(deserialize_with = "scalars::text")]
    pub client_id: String,
    /// Its secret.
    #[serde(deserialize_with = "scalars::secret")]
    pub client_secret: Credential,
    /// A file with the secret, read for each token.
    pub client_secret_file: String,
    /// The scopes of the token.
    pub scopes: Vec<String>,
    /// Where tokens are fetched.
    pub token_url: SecretUrl,
    /// Further fields of the request for a token. They may hold credentials.
    #[serde(deserialize_with = "scalars::secrets_by_name")]
    pub endpoint_params: Option<BTreeMap<String, Credential>>,
    /// Certificates for the issuer.
    pub tls_config: TlsSettings,
    /// The proxy for the issuer; empty is none.
    pub proxy_url: SecretUrl,
    /// Hosts, domains and networks that are reached without `proxy_url`, separated by commas.
    pub no_proxy: String,
    /// Whether `HTTP_PROXY`, `HTTPS_PROXY` and `NO_PROXY` name the proxy.
    pub proxy_from_environment: bool,
    /// All other keys, such as those of the grant `jwt-bearer`. They have no effect but a warning.
    #[serde(flatten, skip_serializing)]
    pub others: BTreeMap<String, IgnoredAny>,
}

impl OAuth2 {
    pub(super) fn connection(&self, timeout: Duration) -> Connection {
        Connection {
            url: self.token_url.clone(),
            tls: self.tls_config.clone(),
            proxy_url: self.proxy_url.clone(),
            no_proxy: self.no_proxy.clone(),
            proxy_from_environment: self.proxy_from_environment,
            follow_redirects: true,
            timeout,
            address: None,
        }
    }
}

/// `tls_config`.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct TlsSettings {
    /// Certificates that are trusted besides those of the system, as PEM.
    pub ca: String,
    /// A file with trusted certificates.
    pub ca_file: String,
    /// The certificate that is shown to the target, as PEM.
    pub cert: String,
    /// A file with the certificate.
    pub cert_file: String,
    /// The key of the certificate, as PEM.
    #[serde(deserialize_with = "scalars::secret")]
    pub key: Credential,
    /// A file with the key.
    pub key_file: String,
    /// The name in the certificate of the target. Empty means the host of its address.
    pub server_name: String,
    /// Accept any certificate.
    pub insecure_skip_verify: bool,
    /// Has no effect: TLS 1.2 is the oldest version that is used. `TLS13` gets a warning.
    #[serde(skip_serializing)]
    pub min_version: Option<Value>,
    /// Has no effect but a warning.
    #[serde(skip_serializing)]
    pub max_version: Option<IgnoredAny>,
}

/// `queue_config`, as far as it means something here.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct QueueSettings {
    /// The most samples per request.
    pub max_samples_per_send: usize,
    /// The first pause after a failed request.
    #[serde(with = "go_duration")]
    pub min_backoff: Duration,
    /// The longest pause.
    #[serde(with = "go_duration")]
    pub max_backoff: Duration,
    /// Has no effect: `storage.remote_write_queue_bytes` bounds the queue.
    #[serde(skip_serializing)]
    pub capacity: IgnoredAny,
    /// Has no effect: a queue sends one request at a time.
    #[serde(skip_serializing)]
    pub max_shards: IgnoredAny,
    /// See `max_shards`.
    #[serde(skip_serializing)]
    pub min_shards: IgnoredAny,
    /// See `max_shards`.
    #[serde(skip_serializing)]
    pub shard_by_labels: IgnoredAny,
    /// Has no effect: requests are sent at once.
    #[serde(skip_serializing)]
    pub batch_send_deadline: IgnoredAny,
    /// Has no effect: requests that were refused for their rate are always repeated. Their samples
    /// stay in the queue until then.
    #[serde(skip_serializing)]
    pub retry_on_http_429: IgnoredAny,
    /// Has no effect but a warning: samples wait until the queue is full.
    #[serde(skip_serializing)]
    pub sample_age_limit: Option<Value>,
}

impl Default for QueueSettings {
    fn default() -> Self {
        Self {
            max_samples_per_send: 2000,
            min_backoff: Duration::from_millis(30),
            max_backoff: Duration::from_secs(5),
            capacity: IgnoredAny,
            max_shards: IgnoredAny,
            min_shards: IgnoredAny,
            shard_by_labels: IgnoredAny,
            batch_send_deadline: IgnoredAny,
            retry_on_http_429: IgnoredAny,
            sample_age_limit: None,
        }
    }
}

impl RemoteWriteSettings {
    /// Checks what can be checked without sending. Errors: `Invalid`, naming the key.
    pub fn validate(&self) -> Result<()> {
        let address = reqwest::Url::parse(self.url.expose())
            .map_err(|error| Error::invalid(format!("url: '{}'", self.url)).with_source(error))?;
        if !matches!(address.scheme(), "http" | "https") {
            return Err(Error::invalid("url: expected an http or https URL"));
        }
        self.client().validate()?;
        if self.queue_config.max_samples_per_send == 0 {
            return Err(Error::invalid("queue_config.max_samples_per_send: cannot be zero"));
        }
        self.relabelling().map(drop)
    }

    pub(super) fn relabelling(&self) -> Result<Relabelling> {
        Relabelling::new(
            "write_relabel_configs",
            self.write_relabel_configs.as_deref().unwrap_or_default(),
        )
    }

    pub(super) fn client(&self) -> ClientSettings {
        ClientSettings {
            timeout: self.remote_timeout,
            headers: self.headers.clone(),
            http_headers: self.http_headers.clone(),
            basic_auth: self.basic_auth.clone(),
            authorization: self.authorization.clone(),
            bearer_token: self.bearer_token.clone(),
            bearer_token_file: self.bearer_token_file.clone(),
            oauth2: self.oauth2.clone(),
            sigv4: self.sigv4.clone(),
            azuread: self.azuread.clone(),
            google_iam: self.google_iam.clone(),
            tls_config: self.tls_config.clone(),
            proxy_url: self.proxy_url.clone(),
            no_proxy: self.no_proxy.clone(),
            proxy_from_environment: self.proxy_from_environment,
            follow_redirects: self.follow_redirects,
        }
    }

    /// Returns the keys of Prometheus that ask for something that Skein does not do.
    pub(crate) fn keys_without_effect(&self) -> Vec<String> {
        let age_limit = self.queue_config.sample_age_limit.as_ref();
        let keys = [
            ("proxy_connect_header", self.proxy_connect_header.is_some()),
            ("round_robin_dns", self.round_robin_dns.as_ref().is_some_and(|on| *on != false)),
            ("mode", !matches!(self.mode.as_str(), "" | "none")),
            ("failed_request_logging", self.failed_request_logging),
            ("queue_config.sample_age_limit", age_limit.is_some_and(|it| *it != "0s" && *it != 0)),
        ];
        let own = set_keys(keys).map(str::to_owned);
        own.chain(self.client().keys_without_effect(self.url.expose())).collect()
    }

    /// Returns the target's name in metrics and logs, without credentials.
    pub fn shown_name(&self) -> String {
        if !self.name.is_empty() {
            return self.name.clone();
        }
        let Ok(mut address) = reqwest::Url::parse(self.url.expose()) else {
            return self.url.to_string();
        };
        // The next two calls fail only for addresses without a host, which have no credentials.
        let _ = address.set_username("");
        let _ = address.set_password(None);
        address.set_query(None);
        address.into()
    }
}

/// Returns the keys whose flag is true.
pub(super) fn set_keys<const N: usize>(
    keys: [(&'static str, bool); N],
) -> impl Iterator<Item = &'static str> {
    keys.into_iter().filter_map(|(key, is_set)| is_set.then_some(key))
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn keys_without_effect_are_named_unless_they_ask_for_nothing() {
        let named = |keys: &str| {
            read(&format!(r#"{{"url": "https://a", {keys}}}"#)).unwrap().keys_without_effect()
        };
        let harmless = r#""round_robin_dns": false, "queue_config": {"sample_age_limit": "0s"},
            "tls_config": {"min_version": "TLS12", "server_name": "b"}"#;
        assert_eq!(named(harmless), [""; 0]);
        let keys = r#""queue_config": {"sample_age_limit": "5m"},
            "tls_config": {"min_version": "TLS13", "server_name": "10.0.0.1"},
            "oauth2": {"client_id": 1, "token_url": "http://a", "audience": "b"}"#;
        let expected = [
            "queue_config.sample_age_limit",
            "tls_config.min_version",
            "tls_config.server_name with a proxy or as an IP address",
            "oauth2.audience",
        ];
        assert_eq!(named(keys), expected);
        assert_eq!(named(r#""google_iam": {}"#), [""; 0]);
        assert_eq!(
            named(r#""google_iam": {}, "bearer_token": "a""#),
            ["google_iam with other credentials"]
        );
        assert_eq!(named(r#""azuread": {"certificate": {}}"#)[1], "azuread.certificate");
    }

    fn read(text: &str) -> Result<RemoteWriteSettings, String> {
        let settings: RemoteWriteSettings =
            serde_json::from_str(text).map_err(|error| error.to_string())?;
        settings.validate().map(|()| settings).map_err(|error| error.to_string())
    }

    #[test]
    fn keys_of_prometheus_are_read() {
        let settings = read(
            r#"{"url": "http://a:9090/api/v1/write", "send_exemplars": true, "remote_timeout": "5s", "headers": {"X-A": 5},
                "basic_auth": {"username": "u", "password": "p"}, "queue_config": {"capacity": 5, "max_samples_per_send": 7}}"#,
        )
        .unwrap();
        assert_eq!(settings.remote_timeout, Duration::from_secs(5));
        assert_eq!(settings.queue_config.max_samples_per_send, 7);
        assert_eq!(settings.protobuf_message, Protocol::V1);
        let shown = serde_json::to_string(&settings).unwrap();
        assert!(shown.contains(r#""password":"********""#) && !shown.contains(r#""5""#), "{shown}");
    }

    #[test]
    fn settings_that_cannot_work_are_refused() {
        for (text, part) in [
            (r#"{"url": ""}"#, "url"),
            (r#"{"url": "http://a", "azuread": {"cloud": "Mars"}}"#, "AzurePublic"),
            (r#"{"url": "http://a", "azuread": {"oauth": {"client_id": "a"}}}"#, "client_secret"),
            (r#"{"url": "http://a", "azuread": {"sdk": {}, "oauth": {}}}"#, "mutually exclusive"),
            (r#"{"url": "ftp://a"}"#, "http or https"),
            (r#"{"url": "http://a", "oauth2": {}}"#, "client_id"),
            (r#"{"url": "http://a", "write_relabel_configs": [{}]}"#, "needs a target_label"),
            (r#"{"url": "http://a", "bearer_token": "x", "basic_auth": {}}"#, "mutually exclusive"),
        ] {
            let message = read(text).unwrap_err();
            assert!(message.contains(part), "{message}");
        }
    }

    #[test]
    fn names_hold_no_credentials() {
        let of = |url: &str| RemoteWriteSettings { url: url.into(), ..Default::default() };
        assert_eq!(of("http://u:p@a:1/w?token=x").shown_name(), "http://a:1/w");
    }
}
