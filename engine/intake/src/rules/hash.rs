//! The keyed hash that replaces a value: `hmac:` and the first 96 bits of HMAC-SHA256 in hexadecimal.
//! Users store and search these texts, so the form must never change.

use ring::hmac;
use skein_base::error::{Error, Result};
use skein_store::Secret;

const PREFIX: &[u8] = b"hmac:";
const DIGEST_BYTES: usize = 12;
const KEY_BYTES_MIN: usize = 16;

/// The text of a hash.
pub(super) type Hash = [u8; PREFIX.len() + 2 * DIGEST_BYTES];

pub(super) struct HashKey(hmac::Key);

impl HashKey {
    /// Errors: `Invalid` for a key that is easy to guess. The message does not quote it.
    pub(super) fn new(secret: &Secret) -> Result<Self> {
        let key = secret.expose();
        if key.starts_with("${") {
            return Err(Error::invalid(
                "the key names an environment variable, which needs -config.expand-env=true",
            ));
        }
        if key.is_empty() {
            return Err(Error::invalid(
                "the key is empty; if it names an environment variable, set that variable",
            ));
        }
        if key.len() < KEY_BYTES_MIN {
            return Err(Error::invalid(format!(
                "the key must have at least {KEY_BYTES_MIN} characters; `openssl rand -base64 24` creates one"
            )));
        }
        Ok(Self(hmac::Key::new(hmac::HMAC_SHA256, key.as_bytes())))
    }

    pub(super) fn hash(&self, value: &[u8]) -> Hash {
        let digest = hmac::sign(&self.0, value);
        let mut hash: Hash = [0; _];
        let (prefix, digits) = hash.split_at_mut(PREFIX.len());
        prefix.copy_from_slice(PREFIX);
        hex::encode_to_slice(&digest.as_ref()[..DIGEST_BYTES], digits)
            .expect("there are two digits for each byte");
        hash
    }
}

/// Returns true if `text` has the form of a hash. Rules leave such a text alone, so that exported
/// spans can be loaded again.
pub(super) fn is_hash(text: &[u8]) -> bool {
    text.strip_prefix(PREFIX).is_some_and(|digits| {
        digits.len() == 2 * DIGEST_BYTES && digits.iter().all(u8::is_ascii_hexdigit)
    })
}
