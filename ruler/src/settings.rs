//! The section `ruler` of the configuration.

use std::{path::PathBuf, time::Duration};

use serde::{Deserialize, Deserializer, Serialize, de};
use skein_base::{
    clock::go_duration,
    error::{Error, Result},
};
use skein_store::Secret;
use url::Url;

/// The default of `query_offset`, in seconds.
pub const QUERY_OFFSET: u32 = 30;

/// Leases are counted in seconds and renewed after two thirds of their time.
const LEASE_MIN: Duration = Duration::from_secs(3);
/// An Alertmanager ends an alert four minutes after it was last sent. The next holder of the lease
/// must send it before then.
const LEASE_MAX: Duration = Duration::from_secs(150);

/// `ruler`.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct RulerSettings {
    /// The folder with `TENANT/*.yaml`. Empty means that there are no rules.
    pub directory: PathBuf,
    /// The Alertmanagers. Each gets all alerts. Their addresses may have passwords.
    #[serde(deserialize_with = "one_or_many")]
    pub alertmanager_url: Vec<Secret>,
    /// Gets a request when an alert fires, and one when it ends.
    pub webhook_url: Secret,
    /// The address at which people reach this server, for the links in alerts.
    pub external_url: String,
    /// How long before its evaluation a window ends. Senders have this time to deliver spans.
    #[serde(with = "go_duration")]
    pub query_offset: Duration,
    /// How often the files are read.
    #[serde(with = "go_duration")]
    pub poll_interval: Duration,
    /// The time after which another process takes over the tenants of a dead one.
    #[serde(with = "go_duration")]
    pub lease_duration: Duration,
    /// The most rules that a process evaluates at the same time.
    pub max_concurrent_queries: usize,
}

impl Default for RulerSettings {
    fn default() -> Self {
        Self {
            directory: PathBuf::new(),
            alertmanager_url: Vec::new(),
            webhook_url: Secret::default(),
            external_url: String::new(),
            query_offset: Duration::from_secs(QUERY_OFFSET.into()),
            poll_interval: Duration::from_secs(10),
            lease_duration: Duration::from_secs(120),
            max_concurrent_queries: 4,
        }
    }
}

impl RulerSettings {
    /// Returns true if rules are evaluated.
    pub fn is_on(&self) -> bool {
        !self.directory.as_os_str().is_empty()
    }

    /// Checks all values. Errors: `Invalid`, with the key.
    pub fn validate(&self) -> Result<()> {
        self.alertmanagers()?;
        self.webhook()?;
        if !self.external_url.is_empty() {
            address("external_url", &self.external_url)?;
        }
        let reason = if self.query_offset.subsec_nanos() > 0 {
            "query_offset: must be whole seconds"
        } else if self.poll_interval.is_zero() {
            "poll_interval: must be more than 0"
        } else if !(LEASE_MIN..=LEASE_MAX).contains(&self.lease_duration) {
            "lease_duration: must be from 3s to 2m30s; with a longer one, Alertmanager would end the alerts of a dead process"
        } else if !(1..=1024).contains(&self.max_concurrent_queries) {
            "max_concurrent_queries: must be from 1 to 1024"
        } else {
            return Ok(());
        };
        Err(Error::invalid(format!("ruler.{reason}")))
    }

    /// Returns the addresses to which alerts are posted. Errors: `Invalid`.
    pub(crate) fn alertmanagers(&self) -> Result<Vec<Url>> {
        const PATH: &str = "/api/v2/alerts";
        let with_path = |text: &Secret| {
            let mut url = address("alertmanager_url", text.expose())?;
            let prefix = url.path().trim_end_matches('/').trim_end_matches(PATH).to_owned();
            url.set_path(&(prefix + PATH));
            Ok(url)
        };
        self.alertmanager_url.iter().map(with_path).collect()
    }

    /// Returns the address of the webhook. Errors: `Invalid`.
    pub(crate) fn webhook(&self) -> Result<Option<Url>> {
        let text = Some(self.webhook_url.expose()).filter(|text| !text.is_empty());
        text.map(|text| address("webhook_url", text)).transpose()
    }
}

/// Parses an address. The error does not quote it, since it may have a password.
fn address(key: &str, text: &str) -> Result<Url> {
    let url = Url::parse(text).ok().filter(|url| ["http", "https"].contains(&url.scheme()));
    url.ok_or_else(|| Error::invalid(format!("ruler.{key}: must begin with http:// or https://")))
}

fn one_or_many<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Vec<Secret>, D::Error> {
    #[derive(Deserialize)]
    #[serde(untagged)]
    enum Texts {
        One(Option<String>),
        Many(Vec<String>),
    }
    let wrong = |_| de::Error::custom("ruler.alertmanager_url: must be a URL or a list of URLs");
    let texts = match Texts::deserialize(deserializer).map_err(wrong)? {
        Texts::One(text) => Vec::from_iter(text),
        Texts::Many(texts) => texts,
    };
    Ok(texts.into_iter().filter(|text| !text.is_empty()).map(Secret::new).collect())
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    fn read(text: &str) -> RulerSettings {
        serde_yaml_ng::from_str(text).unwrap()
    }

    #[test]
    fn alertmanagers_are_one_address_or_a_list() {
        let posted = |text| -> Vec<String> {
            read(text).alertmanagers().unwrap().into_iter().map(String::from).collect()
        };
        assert_eq!(posted("alertmanager_url: http://a:9093"), ["http://a:9093/api/v2/alerts"]);
        assert_eq!(
            posted("alertmanager_url: ['http://a/am/', 'https://b/api/v2/alerts']"),
            ["http://a/am/api/v2/alerts", "https://b/api/v2/alerts"]
        );
        assert!(posted("alertmanager_url: ''").is_empty());
    }

    #[test]
    fn wrong_values_are_named_and_passwords_are_never_shown() {
        for (text, key) in [
            ("alertmanager_url: 'me:hunter2@a:9093'", "alertmanager_url"),
            ("webhook_url: a/hunter2", "webhook_url"),
            ("external_url: skein.example", "external_url"),
            ("query_offset: 1500ms", "query_offset"),
            ("poll_interval: 0s", "poll_interval"),
            ("lease_duration: 10m", "lease_duration"),
            ("max_concurrent_queries: 0", "max_concurrent_queries"),
        ] {
            let settings = read(text);
            let error = settings.validate().unwrap_err().to_string();
            assert!(error.starts_with(&format!("ruler.{key}: ")), "{error}");
            let shown = error + &serde_yaml_ng::to_string(&settings).unwrap();
            assert!(!shown.contains("hunter2"), "{shown}");
        }
        RulerSettings::default().validate().unwrap();
    }
}
