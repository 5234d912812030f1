//! JSON Web Tokens of an identity provider, such as an OpenID Connect server.
//!
//! A token must be signed with a key that the provider publishes, be for this server (`aud`), come
//! from the provider (`iss`), and not be expired. Two of its claims name the tenants and the
//! permissions. This module does no requests: the binary reads the provider's keys and passes them to
//! [`Tokens::set_keys`].
//!
//! Providers may sign with a new key at once. Senders drop their spans after a 401, so a token with
//! an unknown key gets a 503 until the provider's keys have been read again.

use std::{collections::HashMap, sync::Arc, time::Duration};

use base64::{Engine, prelude::BASE64_URL_SAFE_NO_PAD};
use jsonwebtoken::{
    Algorithm, DecodingKey, DecodingKeyKind,
    jwk::{AlgorithmParameters, EllipticCurve, Jwk, KeyAlgorithm, PublicKeyUse},
};
use parking_lot::{Mutex, RwLock};
use ring::signature as ring_signature;
use serde::Deserialize;
use serde_json::{Map, Value};
use skein_base::{
    clock::{Clock, SystemClock},
    error::{Error, ErrorKind, Result},
    tenant::TenantId,
};
use tokio::{sync::Notify, time::timeout};

use super::{
    grant::{Grant, Permission, Scope},
    keys::sha256,
};

/// The prefix that a right may have in a claim, as in `skein:read`. It is useful if the claim also
/// has values for other programs.
const PERMISSION_PREFIX: &str = "skein:";

/// By how many seconds the clock of the provider may differ.
const LEEWAY_SECONDS: f64 = 60.0;

/// How often the provider's keys are read before a missing key counts as wrong. One read is not
/// enough, since it may have begun before the key was published.
const READS_FOR_CERTAINTY: u8 = 2;

/// The most missing keys that are remembered. Clients can invent any number of them.
const MISSING_MAX: usize = 1024;

/// The header of a token. Its other fields may have any type, which the library does not allow.
#[derive(Deserialize)]
struct Header {
    alg: Algorithm,
    kid: Option<String>,
    /// Extensions that a reader must understand. Skein knows none.
    crit: Option<Vec<String>>,
}

/// A token whose signature has not been checked.
struct Token<'a> {
    header: Header,
    claims: Map<String, Value>,
    signed: &'a str,
    signature: Vec<u8>,
}

impl<'a> Token<'a> {
    fn read(text: &'a str) -> Option<Self> {
        let (signed, signature) = text.rsplit_once('.')?;
        let (header, claims) = signed.split_once('.')?;
        let bytes = |part: &str| BASE64_URL_SAFE_NO_PAD.decode(part.trim_end_matches('=')).ok();
        Some(Self {
            header: serde_json::from_slice(&bytes(header)?).ok()?,
            claims: serde_json::from_slice(&bytes(claims)?).ok()?,
            signed,
            signature: bytes(signature)?,
        })
    }
}

fn denied(reason: &str) -> Error {
    Error::new(ErrorKind::Denied, format!("the token {reason}"))
}

/// The rules for valid tokens, and the names of the claims with tenants and permissions.
#[derive(Debug, Clone)]
pub struct TokenSettings {
    /// The value of `iss`.
    pub issuer: String,
    /// The value that `aud` must contain.
    pub audience: String,
    /// The claim with the tenants, such as `tenants` or `realm.tenants`. A dot selects a field of
    /// an object.
    pub tenants_claim: String,
    /// The claim with the permissions.
    pub rights_claim: String,
}

/// A key of the provider.
struct ProviderKey {
    id: Option<String>,
    algorithms: Vec<Algorithm>,
    key: DecodingKey,
}

/// Checks tokens.
pub struct Tokens {
    settings: TokenSettings,
    keys: RwLock<Arc<[ProviderKey]>>,
    /// Notified if a token is signed with an unknown key. Then [`Tokens::wait`] returns, and the
    /// binary reads the provider's keys again.
    unknown: Notify,
    /// The keys that were asked for in vain, by the hash of their id, each with the number of reads
    /// that may still bring it.
    missing: Mutex<HashMap<String, u8>>,
}

/// Returns true if `secret` has the form of a token.
pub(super) fn is_token(secret: &str) -> bool {
    secret.split('.').count() == 3
}

impl Tokens {
    /// Makes a checker that refuses every token until [`set_keys`](Self::set_keys) has been called.
    pub fn new(settings: TokenSettings) -> Arc<Self> {
        Arc::new(Self {
            settings,
            keys: RwLock::new(Arc::new([])),
            unknown: Notify::new(),
            missing: Mutex::default(),
        })
    }

    /// Replaces the provider's keys by those in a JSON Web Key Set. Keys that cannot sign tokens
    /// are left out. Returns the number of new keys. Errors: `Invalid` if there are none. Then the
    /// earlier keys stay.
    pub fn set_keys(&self, jwks: &[u8]) -> Result<usize> {
        let set: Value = serde_json::from_slice(jwks)
            .map_err(|error| Error::invalid("the response is not valid JSON").with_source(error))?;
        let keys = set.get("keys").and_then(Value::as_array).map_or(&[][..], Vec::as_slice);
        let keys: Arc<[ProviderKey]> = keys.iter().filter_map(ProviderKey::read).collect();
        if keys.is_empty() {
            return Err(Error::invalid("the response contains no signing key"));
        }
        let count = keys.len();
        let before = std::mem::replace(&mut *self.keys.write(), keys);
        let mut missing = self.missing.lock();
        missing.values_mut().for_each(|reads| *reads = reads.saturating_sub(1));
        // If one of the earlier keys is missing from now on, the provider has taken it back.
        missing.extend(before.iter().filter_map(|key| Some((sha256(key.id.as_ref()?), 0))));
        Ok(count)
    }

    /// Returns true once the provider's keys have been read.
    pub fn has_keys(&self) -> bool {
        !self.keys.read().is_empty()
    }

    /// Waits until the keys should be read again: for `period`, or until a token is signed with an
    /// unknown key.
    pub async fn wait(&self, period: Duration) {
        // Ignore whether the period or a token ended the wait: in both cases, the caller reads the
        // keys.
        let _ = timeout(period, self.unknown.notified()).await;
    }

    /// Returns what a token allows. Errors: `Denied`, with the reason; `Unavailable` if its key may
    /// be a new one.
    pub(super) fn grant(&self, text: &str) -> Result<Grant> {
        let Token { header, claims, signed, signature } =
            Token::read(text).ok_or_else(|| denied("is not valid"))?;
        if header.crit.is_some_and(|extensions| !extensions.is_empty()) {
            return Err(denied("needs an extension ('crit') that is not supported"));
        }
        let keys = self.keys.read().clone();
        let is_named = |key: &ProviderKey| header.kid.is_none() || key.id == header.kid;
        let has_signed = |key: &ProviderKey| {
            key.algorithms.contains(&header.alg)
                && verify(header.alg, &key.key, signed.as_bytes(), &signature)
        };
        if keys.iter().any(|key| is_named(key) && has_signed(key)) {
            return self.settings.check(&claims).and_then(|()| self.settings.grant(&claims));
        }
        // Read the keys again even if the id is known: some providers give a new key the id of the old one.
        self.unknown.notify_one();
        if header.kid.is_some() && keys.iter().any(is_named) {
            return Err(denied("is not valid"));
        }
        if self.settings.check(&claims).is_ok()
            && self.may_come(header.kid.as_deref().unwrap_or(text))
        {
            return Err(Error::unavailable(
                "the token's signing key has not been fetched from the identity provider yet: try again",
            ));
        }
        Err(denied("is signed with an unknown key"))
    }

    /// Returns true if one of the next reads may still bring the missing key `id`.
    fn may_come(&self, id: &str) -> bool {
        let mut missing = self.missing.lock();
        if missing.len() > MISSING_MAX {
            missing.clear();
        }
        *missing.entry(sha256(id)).or_insert(READS_FOR_CERTAINTY) > 0
    }
}

impl TokenSettings {
    /// Checks the times, the issuer and the audience of a token. Errors: `Denied`.
    fn check(&self, claims: &Map<String, Value>) -> Result<()> {
        let claim =
            |name: &str| claims.get(name).ok_or_else(|| denied(&format!("has no claim '{name}'")));
        let seconds =
            |time: &Value| time.as_f64().ok_or_else(|| denied("has a non-numeric time claim"));
        let names = |value: &Value, wanted: &str| match value {
            Value::Array(values) => values.iter().any(|value| value.as_str() == Some(wanted)),
            value => value.as_str() == Some(wanted),
        };
        let now = Duration::from_nanos(SystemClock.now_unix_nano()).as_secs_f64();
        let begins = claims.get("nbf").filter(|time| !time.is_null()).map_or(Ok(0.0), seconds)?;
        match () {
            () if seconds(claim("exp")?)? < now - LEEWAY_SECONDS => Err(denied("has expired")),
            () if begins > now + LEEWAY_SECONDS => Err(denied("is not valid yet")),
            () if !names(claim("iss")?, &self.issuer) => Err(denied("has the wrong issuer")),
            () if !names(claim("aud")?, &self.audience) => Err(denied("has the wrong audience")),
            () => Ok(()),
        }
    }

    /// Returns what the claims allow. Errors: `Denied` if they name no tenant.
    fn grant(&self, claims: &Map<String, Value>) -> Result<Grant> {
        let name = claims.get("sub").and_then(Value::as_str).unwrap_or("token").to_owned();
        let tenants = texts(claims, &self.tenants_claim);
        // A claim with groups also has names such as "Domain Users", which no tenant can have.
        let valid = tenants.iter().copied().filter(|name| TenantId::parse(name).is_ok());
        let scope = Scope::parse(valid)?;
        if scope == Scope::Some(Vec::new()) {
            let claim = &self.tenants_claim;
            let cause = match tenants.first() {
                Some(first) => format!("has only invalid tenant names, such as '{first}'"),
                None => "is missing or empty".to_owned(),
            };
            return Err(denied(&format!(
                "of '{name}' names no tenant: the claim '{claim}' {cause}"
            )));
        }
        let named = texts(claims, &self.rights_claim);
        let is_named = |permission: &Permission| {
            let is_it = |name: &&str| {
                name.strip_prefix(PERMISSION_PREFIX).unwrap_or(name) == permission.name()
            };
            named.iter().any(is_it)
        };
        let permissions = Permission::ALL.into_iter().filter(is_named).collect();
        Ok(Grant::new(name, scope, permissions).of_token())
    }
}

/// Returns the values of a claim: the entries of a list, or the words of a text, as in `scope`.
fn texts<'a>(claims: &'a Map<String, Value>, path: &str) -> Vec<&'a str> {
    // Some claims have a URL as their name. Its dots do not select fields, so try the whole path
    // first.
    let found = claims.get(path).or_else(|| {
        let mut names = path.split('.');
        let first = claims.get(names.next()?)?;
        names.try_fold(first, |value, name| value.get(name))
    });
    match found {
        Some(Value::String(text)) => text.split_whitespace().collect(),
        Some(Value::Array(texts)) => texts.iter().filter_map(Value::as_str).collect(),
        _ => Vec::new(),
    }
}

impl ProviderKey {
    /// Reads a key of a set. None if it has another purpose or a form that is not supported.
    fn read(value: &Value) -> Option<Self> {
        let mut value = value.clone();
        // Some providers write these numbers with padding, or in the other alphabet of base64.
        for name in ["n", "e", "x", "y"] {
            if let Some(Value::String(text)) = value.get_mut(name) {
                *text = text.trim_end_matches('=').replace('+', "-").replace('/', "_");
            }
        }
        let jwk: Jwk = serde_json::from_value(value).ok()?;
        if matches!(&jwk.common.public_key_use, Some(purpose) if *purpose != PublicKeyUse::Signature)
        {
            return None;
        }
        let algorithms = match (&jwk.algorithm, jwk.common.key_algorithm) {
            (AlgorithmParameters::RSA(_), None) => vec![
                Algorithm::RS256,
                Algorithm::RS384,
                Algorithm::RS512,
                Algorithm::PS256,
                Algorithm::PS384,
                Algorithm::PS512,
            ],
            (AlgorithmParameters::RSA(_), Some(algorithm)) => vec![match algorithm {
                KeyAlgorithm::RS256 => Algorithm::RS256,
                KeyAlgorithm::RS384 => Algorithm::RS384,
                KeyAlgorithm::RS512 => Algorithm::RS512,
                KeyAlgorithm::PS256 => Algorithm::PS256,
                KeyAlgorithm::PS384 => Algorithm::PS384,
                KeyAlgorithm::PS512 => Algorithm::PS512,
                _ => return None,
            }],
            (AlgorithmParameters::EllipticCurve(key), _) => vec![match key.curve {
                EllipticCurve::P256 => Algorithm::ES256,
                EllipticCurve::P384 => Algorithm::ES384,
                _ => return None,
            }],
            (AlgorithmParameters::OctetKeyPair(key), _) if key.curve == EllipticCurve::Ed25519 => {
                vec![Algorithm::EdDSA]
            }
            // Refuse symmetric keys: everybody who can read a public key set could sign tokens with
            // them.
            _ => return None,
        };
        let key = DecodingKey::from_jwk(&jwk).ok()?;
        Some(Self { id: jwk.common.key_id, algorithms, key })
    }
}

/// Returns a big-endian number without the zeros that some providers put before it.
fn without_leading_zeros(number: &[u8]) -> &[u8] {
    &number[number.iter().take_while(|byte| **byte == 0).count()..]
}

/// Verifies a signature with the library that TLS uses.
fn verify(algorithm: Algorithm, key: &DecodingKey, message: &[u8], signature: &[u8]) -> bool {
    let verified = match key.kind() {
        DecodingKeyKind::RsaModulusExponent { n, e } => {
            let parameters = match algorithm {
                Algorithm::RS256 => &ring_signature::RSA_PKCS1_2048_8192_SHA256,
                Algorithm::RS384 => &ring_signature::RSA_PKCS1_2048_8192_SHA384,
                Algorithm::RS512 => &ring_signature::RSA_PKCS1_2048_8192_SHA512,
                Algorithm::PS256 => &ring_signature::RSA_PSS_2048_8192_SHA256,
                Algorithm::PS384 => &ring_signature::RSA_PSS_2048_8192_SHA384,
                Algorithm::PS512 => &ring_signature::RSA_PSS_2048_8192_SHA512,
                _ => return false,
            };
            let (n, e) = (without_leading_zeros(n), without_leading_zeros(e));
            ring_signature::RsaPublicKeyComponents { n, e }.verify(parameters, message, signature)
        }
        DecodingKeyKind::SecretOrDer(public) => {
            let parameters: &dyn ring_signature::VerificationAlgorithm = match algorithm {
                Algorithm::ES256 => &ring_signature::ECDSA_P256_SHA256_FIXED,
                Algorithm::ES384 => &ring_signature::ECDSA_P384_SHA384_FIXED,
                Algorithm::EdDSA => &ring_signature::ED25519,
                _ => return false,
            };
            ring_signature::UnparsedPublicKey::new(parameters, public).verify(message, signature)
        }
    };
    verified.is_ok()
}

#[cfg(test)]
pub(super) mod tests {
    #![allow(clippy::unwrap_used)]
    use base64::prelude::{BASE64_STANDARD, BASE64_URL_SAFE_NO_PAD as BASE64};
    use ring::{
        rand::SystemRandom,
        signature::{ECDSA_P256_SHA256_FIXED_SIGNING, EcdsaKeyPair, KeyPair},
    };
    use serde_json::json;

    use super::*;

    /// A provider that signs with an elliptic curve.
    pub(crate) struct Provider {
        pair: EcdsaKeyPair,
        id: &'static str,
    }

    impl Provider {
        pub(crate) fn new(id: &'static str) -> Self {
            let (algorithm, random) = (&ECDSA_P256_SHA256_FIXED_SIGNING, SystemRandom::new());
            let document = EcdsaKeyPair::generate_pkcs8(algorithm, &random).unwrap();
            let pair = EcdsaKeyPair::from_pkcs8(algorithm, document.as_ref(), &random).unwrap();
            Self { pair, id }
        }

        pub(crate) fn jwks(&self) -> Vec<u8> {
            let (x, y) = self.pair.public_key().as_ref()[1..].split_at(32);
            let (x, y) = (BASE64.encode(x), BASE64.encode(y));
            let key =
                json!({"kty": "EC", "crv": "P-256", "kid": self.id, "use": "sig", "x": x, "y": y});
            let other = json!({"kty": "OKP", "crv": "X25519", "use": "enc", "x": "AA"});
            json!({ "keys": [other, key] }).to_string().into_bytes()
        }

        pub(crate) fn sign(&self, claims: &Value) -> String {
            self.sign_with(json!({ "alg": "ES256", "typ": "JWT", "kid": self.id }), claims)
        }

        fn sign_with(&self, header: Value, claims: &Value) -> String {
            let part = |value: &Value| BASE64.encode(value.to_string());
            let message = format!("{}.{}", part(&header), part(claims));
            let signature = self.pair.sign(&SystemRandom::new(), message.as_bytes()).unwrap();
            format!("{message}.{}", BASE64.encode(signature))
        }
    }

    pub(crate) fn settings() -> TokenSettings {
        TokenSettings {
            issuer: "https://login".into(),
            audience: "skein".into(),
            tenants_claim: "tenants".into(),
            rights_claim: "realm.roles".into(),
        }
    }

    /// Claims that are valid for `seconds`.
    pub(crate) fn claims(seconds: i64) -> Value {
        let now = (SystemClock.now_unix_nano() / 1_000_000_000) as i64;
        json!({
            "iss": "https://login", "aud": ["other", "skein"], "sub": "ann", "exp": now + seconds,
            "tenants": "shop bank", "realm": { "roles": ["skein:read", "admins"] },
        })
    }

    #[test]
    fn claims_become_tenants_and_permissions() {
        let (provider, tokens) = (Provider::new("1"), Tokens::new(settings()));
        assert!(tokens.grant(&provider.sign(&claims(60))).is_err(), "there are no keys yet");
        assert_eq!(tokens.set_keys(&provider.jwks()).unwrap(), 1);
        let grant = tokens.grant(&provider.sign(&claims(60))).unwrap();
        assert_eq!(
            (grant.name(), grant.scope()),
            ("ann", &Scope::parse(["shop", "bank"]).unwrap())
        );
        assert_eq!(Permission::ALL.map(|permission| grant.has(permission)), [true, false, false]);
    }

    #[test]
    fn tokens_that_are_not_for_this_server_are_refused() {
        let (provider, tokens) = (Provider::new("1"), Tokens::new(settings()));
        tokens.set_keys(&provider.jwks()).unwrap();
        let check = |token: &str, expected: &str| {
            assert_eq!(tokens.grant(token).unwrap_err().message(), expected);
        };
        let with = |claim: &str, value: Value| {
            let mut claims = claims(60);
            claims[claim] = value;
            provider.sign(&claims)
        };
        check(&provider.sign(&claims(-3600)), "the token has expired");
        check(&with("iss", json!("https://other")), "the token has the wrong issuer");
        check(&with("aud", json!("other")), "the token has the wrong audience");
        check(&with("nbf", json!(i32::MAX as i64 * 10)), "the token is not valid yet");
        check(&with("exp", json!("never")), "the token has a non-numeric time claim");
        check(&with("aud", json!([])), "the token has the wrong audience");
        check(&with("iss", Value::Null), "the token has the wrong issuer");
        for nothing in [json!([]), Value::Null] {
            check(
                &with("tenants", nothing),
                "the token of 'ann' names no tenant: the claim 'tenants' is missing or empty",
            );
        }
        let mut endless = claims(60);
        endless.as_object_mut().unwrap().remove("exp");
        check(&provider.sign(&endless), "the token has no claim 'exp'");
        check(&Provider::new("1").sign(&claims(60)), "the token is not valid");
        check(&Provider::new("2").sign(&claims(-3600)), "the token is signed with an unknown key");
        // A token without a signature, one that claims a symmetric algorithm, and one whose claims
        // were changed after it was signed.
        let token = provider.sign(&claims(60));
        let [_, payload, signature] = token.split('.').collect::<Vec<_>>().try_into().unwrap();
        let none = BASE64.encode(r#"{"alg":"none"}"#);
        check(&format!("{none}.{payload}."), "the token is not valid");
        let hmac = BASE64.encode(r#"{"alg":"HS256","kid":"1"}"#);
        check(&format!("{hmac}.{payload}.{signature}"), "the token is not valid");
        let (head, changed) =
            (token.split('.').next().unwrap(), BASE64.encode(claims(99).to_string()));
        check(&format!("{head}.{changed}.{signature}"), "the token is not valid");
    }

    #[test]
    fn headers_and_groups_may_have_values_for_other_programs() {
        let (provider, tokens) = (Provider::new("1"), Tokens::new(settings()));
        let key =
            |of: &Provider| serde_json::from_slice::<Value>(&of.jwks()).unwrap()["keys"][1].clone();
        let both = json!({ "keys": [key(&Provider::new("0")), key(&provider)] });
        tokens.set_keys(both.to_string().as_bytes()).unwrap();
        let mut claims = claims(60);
        claims["tenants"] = json!(["Domain Users", "/a/b", "", 7, "shop"]);
        let grant = |header: Value| tokens.grant(&provider.sign_with(header, &claims));
        for header in [
            json!({ "alg": "ES256", "kid": "1", "gty": ["password"], "oiat": 17 }),
            json!({ "alg": "ES256" }),
        ] {
            assert_eq!(grant(header).unwrap().scope(), &Scope::parse(["shop"]).unwrap());
        }
        assert!(grant(json!({ "alg": "ES256", "crit": ["b64"] })).is_err());
    }

    #[test]
    fn a_key_is_wrong_only_after_the_provider_was_asked_for_it() {
        let ([old, new, foreign], tokens) =
            (["1", "2", "3"].map(Provider::new), Tokens::new(settings()));
        let after_reading = |published: &Provider| {
            tokens.set_keys(&published.jwks()).unwrap();
            [&old, &new, &foreign]
                .map(|of| tokens.grant(&of.sign(&claims(60))).err().map(|error| error.kind()))
        };
        let (later, never) = (Some(ErrorKind::Unavailable), Some(ErrorKind::Denied));
        assert_eq!(after_reading(&old), [None, later, later]);
        assert_eq!(after_reading(&new), [never, None, later]);
        assert_eq!(after_reading(&new), [never, None, never]);
        assert!((10..3 * MISSING_MAX).all(|id| tokens.may_come(&id.to_string())));
        assert!(tokens.missing.lock().len() <= MISSING_MAX + 1);
    }

    #[tokio::test]
    async fn a_new_key_with_the_id_of_the_old_one_has_the_keys_read_again() {
        let tokens = Tokens::new(settings());
        tokens.set_keys(&Provider::new("1").jwks()).unwrap();
        assert!(tokens.grant(&Provider::new("1").sign(&claims(60))).is_err());
        assert!(timeout(Duration::ZERO, tokens.unknown.notified()).await.is_ok());
    }

    #[test]
    fn broken_sets_leave_the_keys_as_they_are() {
        let (provider, tokens) = (Provider::new("1"), Tokens::new(settings()));
        tokens.set_keys(&provider.jwks()).unwrap();
        for broken in ["", "{}", r#"{"keys": [{"kty": "oct", "k": "c2VjcmV0"}]}"#] {
            assert!(tokens.set_keys(broken.as_bytes()).is_err(), "{broken}");
        }
        assert!(tokens.grant(&provider.sign(&claims(60))).is_ok());
    }

    /// The example of RFC 7515, appendix A.2.
    #[test]
    fn the_signature_of_the_rfc_is_valid() {
        let n = "ofgWCuLjybRlzo0tZWJjNiuSfb4p4fAkd_wWJcyQoTbji9k0l8W26mPddxHmfHQp-Vaw-4qPCJrcS2mJPMEzP1Pt0Bm4d4QlL-yRT-SFd2lZS-pCgNMsD1W_YpRPEwOWvG6b32690r2jZ47soMZo9wGzjb_7OMg0LOL-bSf63kpaSHSXndS5z5rexMdbBYUsLA9e-KXBdQOS-UTo7WTBEMa2R2CapHg665xsmtdVMTBQY4uDZlxvb3qCo5ZwKh9kG4LT6_I5IhlJH7aGhyxXFvUK-DWNmoudF8NAco9_h9iaGNj8q2ethFkMLs91kzk2PAcDTW9gb54h4FRWyuXpoQ";
        let message = "eyJhbGciOiJSUzI1NiJ9.eyJpc3MiOiJqb2UiLA0KICJleHAiOjEzMDA4MTkzODAsDQogImh0dHA6Ly9leGFtcGxlLmNvbS9pc19yb290Ijp0cnVlfQ";
        let signature = "cC4hiUPoj9Eetdgtv3hF80EGrhuB__dzERat0XF9g2VtQgr9PJbu3XOiZj5RZmh7AAuHIm4Bh-0Qc_lF5YKt_O8W2Fp5jujGbds9uJdbF9CUAr7t1dnZcAcQjbKBYNX4BAynRFdiuB--f_nZLgrnbyTyWzO75vRK5h6xBArLIARNPvkSjtQBMHlb1L07Qe7K0GarZRmB_eSN9383LcOLn6_dO--xi12jzDwusC-eOkHWEsqtFZESc6BfI7noOPqvhJ1phCnvWh6IeYI2w9QOYEUipUTI8np6LbgGY9Fs98rqVt5AXLIhWkWywlVmtVrBp0igcN_IoypGlUPQGe77Rw";
        let signature = BASE64.decode(signature).unwrap();
        let with_zero_and_padding =
            BASE64_STANDARD.encode([vec![0], BASE64.decode(n).unwrap()].concat());
        for n in [n, &with_zero_and_padding] {
            let ProviderKey { key, algorithms, .. } =
                ProviderKey::read(&json!({ "kty": "RSA", "n": n, "e": "AQAB" })).unwrap();
            assert!(
                algorithms.contains(&Algorithm::RS512) && algorithms.contains(&Algorithm::PS256)
            );
            assert!(verify(Algorithm::RS256, &key, message.as_bytes(), &signature));
            assert!(!verify(Algorithm::RS256, &key, &message.as_bytes()[1..], &signature));
        }
    }
}
