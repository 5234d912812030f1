//! The file with API keys. It has only their SHA-256 hashes, one line per key:
//!
//! ```yaml
//! - { name: "grafana", sha256: "9f86d0…", tenants: ["shop"], permissions: ["read"] }
//! ```
//!
//! Keys are 256 random bits, so nobody can find them by trying, and a fast hash is enough.
//!
//! The file is read again when it has changed, which is checked for every request. If the new file
//! cannot be used, the keys that were read before stay valid. They also stay valid while the file
//! has been empty for less than [`EMPTY_FILE_GRACE`].

use std::{
    collections::HashMap,
    fmt,
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use base64::{Engine, prelude::BASE64_URL_SAFE_NO_PAD};
use parking_lot::RwLock;
use prometheus::IntCounterVec;
use ring::{
    digest::{SHA256, SHA256_OUTPUT_LEN, digest},
    rand::{SecureRandom, SystemRandom},
};
use serde::{Deserialize, Serialize};
use serde_json::json;
use skein_base::{
    error::{Error, Result},
    tenant::TenantId,
    text, yaml,
};

use super::grant::{ALL_TENANTS, Grant, Permission, Scope};
use crate::tls::{Stamp, stamp};

/// The start of every key, by which people and scanners recognise one.
const PREFIX: &str = "skein_";

/// The random bytes in a key.
const KEY_BYTES: usize = 32;

/// The time that a script has to write the file after it has emptied it.
const EMPTY_FILE_GRACE: Duration = Duration::from_secs(10);

/// A line of the file.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct KeyLine {
    /// The name in logs. Several keys may have the same name, for example while one replaces
    /// another.
    pub name: String,
    /// The hash of the key as 64 hexadecimal digits.
    pub sha256: String,
    /// The tenants. `*` means all.
    pub tenants: Vec<String>,
    /// The permissions.
    #[serde(rename = "rights")]
    pub permissions: Vec<Permission>,
    /// The most requests per second. In a cluster, each process takes its part of them.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub requests_per_second: Option<f64>,
}

impl fmt::Display for KeyLine {
    /// Writes the line as it stands in the file.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { name, sha256, tenants, permissions, requests_per_second } = self;
        // A string in JSON form is also valid in YAML.
        let [name, sha256, tenants, permissions] =
            [json!(name), json!(sha256), json!(tenants), json!(permissions)];
        write!(
            f,
            "- {{ name: {name}, sha256: {sha256}, tenants: {tenants}, rights: {permissions}"
        )?;
        if let Some(rate) = requests_per_second {
            write!(f, ", requests_per_second: {rate}")?;
        }
        f.write_str(" }")
    }
}

/// Returns a new key. Errors: `Internal` if the system has no random numbers.
pub fn new_key() -> Result<String> {
    let mut bytes = [0; KEY_BYTES];
    SystemRandom::new()
        .fill(&mut bytes)
        .map_err(|_| Error::internal("the system's random number generator failed"))?;
    Ok(format!("{PREFIX}{}", BASE64_URL_SAFE_NO_PAD.encode(bytes)))
}

type Hash = [u8; SHA256_OUTPUT_LEN];

fn hash(key: &str) -> Hash {
    let mut hash = [0; SHA256_OUTPUT_LEN];
    hash.copy_from_slice(digest(&SHA256, key.as_bytes()).as_ref());
    hash
}

/// Returns the hash of a key as it stands in the file.
pub fn sha256(key: &str) -> String {
    hex::encode(hash(key))
}

type Keys = HashMap<Hash, Arc<Grant>>;

/// The keys in a file.
pub(super) struct KeyFile {
    path: PathBuf,
    /// The stamp that the file had when it was read, and its keys.
    loaded: RwLock<(Option<Stamp>, Arc<Keys>)>,
    /// The admitted requests by the name of their key.
    admitted: IntCounterVec,
}

impl KeyFile {
    /// Reads the file. Errors: `Invalid`, with the file and the reason.
    pub(super) fn open(path: &Path, admitted: IntCounterVec) -> Result<Self> {
        let loaded = (stamp(path), Arc::new(read(path, &admitted)?));
        Ok(Self { path: path.into(), loaded: RwLock::new(loaded), admitted })
    }

    /// Returns what `key` allows, or None if the file does not have it.
    pub(super) fn find(&self, key: &str) -> Option<Arc<Grant>> {
        self.keys().get(&hash(key)).cloned()
    }

    /// Returns the keys, after reading the file again if it has changed. The file is small and on
    /// this machine, so it is read here and not on another thread.
    fn keys(&self) -> Arc<Keys> {
        let now = stamp(&self.path);
        {
            let (then, keys) = &*self.loaded.read();
            // During `script > keys.yaml` senders would get 401, after which they drop their spans.
            if *then == now || now.is_some_and(was_just_emptied) {
                return keys.clone();
            }
        }
        let (then, keys) = &mut *self.loaded.write();
        if *then != now {
            *then = now;
            match read(&self.path, &self.admitted) {
                Ok(new) => {
                    tracing::info!(file = %self.path.display(), keys = new.len(), "reloaded API keys");
                    log_missing(keys, &new, "revoked an API key");
                    log_missing(&new, keys, "granted an API key");
                    *keys = Arc::new(new);
                }
                Err(error) => {
                    tracing::warn!(%error, "failed to reload API keys; the previous keys remain valid")
                }
            }
        }
        keys.clone()
    }
}

/// Logs each of `keys` that `others` does not have with the same permissions and tenants.
fn log_missing(keys: &Keys, others: &Keys, message: &str) {
    for (hash, grant) in keys {
        if others.get(hash).is_some_and(|other| other.covers(grant) && grant.covers(other)) {
            continue;
        }
        let held = Permission::ALL.into_iter().filter(|&permission| grant.has(permission));
        let permissions = held.map(Permission::name).collect::<Vec<_>>().join(",");
        let tenants = match grant.scope() {
            Scope::All => ALL_TENANTS.to_owned(),
            Scope::Some(ids) => ids.iter().map(TenantId::as_str).collect::<Vec<_>>().join(","),
        };
        tracing::info!(key = grant.name(), permissions, tenants, "{message}");
    }
}

impl fmt::Debug for KeyFile {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.path.display())
    }
}

fn was_just_emptied((modified, bytes): Stamp) -> bool {
    bytes == 0 && modified.elapsed().is_ok_and(|age| age < EMPTY_FILE_GRACE)
}

fn read(path: &Path, admitted: &IntCounterVec) -> Result<Keys> {
    let failed = |error: Error| error.context(path.display().to_string());
    let bytes = std::fs::read(path)
        .map_err(|error| failed(Error::invalid("reading the keys file").with_source(error)))?;
    text::decode(&bytes).and_then(|text| parse(&text, admitted)).map_err(failed)
}

/// Reads the text of a file. Errors: `Invalid`, with the name of the wrong key.
fn parse(text: &str, admitted: &IntCounterVec) -> Result<Keys> {
    // A file without lines is valid, so that the last key can be removed.
    let lines: Option<Vec<KeyLine>> = yaml::parse(text)
        .map_err(|error| Error::invalid("expected a list of keys").with_source(error))?;
    let mut keys = Keys::new();
    for line in lines.unwrap_or_default() {
        let name = format!("the key '{}'", line.name);
        let hash = from_hex(&line.sha256)
            .ok_or_else(|| Error::invalid(format!("{name}: sha256 must have 64 hex digits")))?;
        let scope = Scope::parse(line.tenants.iter().map(String::as_str))
            .map_err(|error| error.context(name.clone()))?;
        let counter = admitted.with_label_values(&[&line.name]);
        let grant = Grant::new(line.name, scope, line.permissions)
            .with_counter(counter)
            .with_limit(line.requests_per_second)
            .map_err(|error| error.context(name.clone()))?;
        if keys.insert(hash, Arc::new(grant)).is_some() {
            return Err(Error::invalid(format!("{name} has the same sha256 as another key")));
        }
    }
    Ok(keys)
}

fn from_hex(text: &str) -> Option<Hash> {
    let mut hash = [0; SHA256_OUTPUT_LEN];
    hex::decode_to_slice(text, &mut hash).ok()?;
    Some(hash)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    fn counters() -> IntCounterVec {
        IntCounterVec::new(prometheus::Opts::new("admitted", "of a test"), &["key"]).unwrap()
    }

    fn line(name: &str, key: &str) -> KeyLine {
        KeyLine {
            name: name.into(),
            sha256: sha256(key),
            tenants: vec!["shop".into()],
            permissions: vec![Permission::Read, Permission::Admin],
            requests_per_second: None,
        }
    }

    #[test]
    fn the_hash_is_the_one_of_sha256sum() {
        // From FIPS 180-2, appendix B.1.
        let abc = "ba7816bf8f01cfea414140de5dae2223b00361a396177a9cb410ff61f20015ad";
        assert_eq!(sha256("abc"), abc);
    }

    #[test]
    fn new_keys_are_long_and_differ() {
        let (one, two) = (new_key().unwrap(), new_key().unwrap());
        assert_ne!(one, two);
        assert!(one.starts_with("skein_") && one.len() == 6 + 43, "{one}");
    }

    #[test]
    fn a_line_is_read_as_it_was_written() {
        for rate in [None, Some(2.5)] {
            let line = KeyLine { requests_per_second: rate, ..line("it's \"mine\"", "k") };
            let read: Vec<KeyLine> = yaml::parse(&line.to_string()).unwrap();
            assert_eq!(read, [line]);
        }
    }

    #[test]
    fn a_changed_file_is_read_and_a_broken_one_is_not_used() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("keys.yaml");
        std::fs::write(&path, line("old", "1").to_string()).unwrap();
        let file = KeyFile::open(&path, counters()).unwrap();
        let names = || ["1", "2"].map(|key| file.find(key).map(|grant| grant.name().to_owned()));
        assert_eq!(names(), [Some("old".into()), None]);
        std::fs::write(&path, format!("{}\n{}\n", line("old", "1"), line("new", "2"))).unwrap();
        assert_eq!(names(), [Some("old".into()), Some("new".into())]);
        std::fs::write(&path, "- {").unwrap();
        assert_eq!(names(), [Some("old".into()), Some("new".into())]);
        std::fs::write(&path, "# no key any more\n").unwrap();
        assert_eq!(names(), [None, None]);
    }

    #[test]
    fn an_empty_file_removes_the_keys_only_if_it_stays_empty() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("keys.yaml");
        std::fs::write(&path, line("old", "1").to_string()).unwrap();
        let keys = KeyFile::open(&path, counters()).unwrap();
        let emptied = std::fs::File::create(&path).unwrap();
        assert!(keys.find("1").is_some());
        let (modified, _) = stamp(&path).unwrap();
        emptied.set_modified(modified - EMPTY_FILE_GRACE).unwrap();
        assert!(keys.find("1").is_none());
    }

    #[test]
    fn errors_name_the_key() {
        let check = |text: &str, expected: &str| {
            let error = parse(text, &counters()).unwrap_err().to_string();
            assert!(error.contains(expected), "{error}");
        };
        let wrong = |change: fn(&mut KeyLine)| {
            let mut line = line("a", "1");
            change(&mut line);
            line.to_string()
        };
        check(&wrong(|line| line.sha256.push('0')), "the key 'a': sha256 must have 64 hex digits");
        check(&wrong(|line| line.tenants = vec!["a/b".into()]), "the key 'a': tenant ID");
        check(&wrong(|line| line.requests_per_second = Some(0.0)), "the key 'a': requests_per");
        check(&format!("{}\n{}", line("a", "1"), line("b", "1")), "'b' has the same sha256");
        check("- { name: a, secret: b }", "expected a list of keys");
    }
}
