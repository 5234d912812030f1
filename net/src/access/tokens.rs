//! JSON Web Tokens of an identity provider, such as an OpenID Connect server.
//!
//! A token must be signed with a key that the provider publishes, be for this server (`aud`), come
//! from the provider (`iss`), and not be expired. Two of its claims name the tenants and the
//! rights. This module does no requests: the binary reads the provider's keys and passes them to
//! [`Tokens::set_keys`].

use std::{sync::Arc, time::Duration};

use jsonwebtoken::{
    Algorithm, DecodingKey, DecodingKeyKind, Validation,
    crypto::{CryptoProvider, JwkUtils, JwtVerifier},
    decode, decode_header,
    errors::ErrorKind,
    jwk::{AlgorithmParameters, EllipticCurve, Jwk, KeyAlgorithm, PublicKeyUse},
    signature::{self, Verifier},
};
use parking_lot::RwLock;
use ring::signature as ring_signature;
use serde_json::{Map, Value};
use skein_base::error::{Error, Result};
use tokio::{sync::Notify, time::timeout};

use super::grant::{Grant, Right, Scope};

/// The prefix that a right may have in a claim, as in `skein:read`. It is useful if the claim also
/// has values for other programs.
const RIGHT_PREFIX: &str = "skein:";

/// The rules for valid tokens, and the names of the claims with tenants and rights.
#[derive(Debug, Clone)]
pub struct TokenSettings {
    /// The value of `iss`.
    pub issuer: String,
    /// The value that `aud` must contain.
    pub audience: String,
    /// The claim with the tenants, such as `tenants` or `realm.tenants`. A dot selects a field of
    /// an object.
    pub tenants_claim: String,
    /// The claim with the rights.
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
}

/// Returns true if `secret` has the form of a token.
pub(super) fn is_token(secret: &str) -> bool {
    secret.split('.').count() == 3
}

impl Tokens {
    /// Makes a checker that refuses every token until [`set_keys`](Self::set_keys) has been called.
    pub fn new(settings: TokenSettings) -> Arc<Self> {
        // An error means that an earlier call has installed `RING` already.
        let _ = RING.install_default();
        Arc::new(Self { settings, keys: RwLock::new(Arc::new([])), unknown: Notify::new() })
    }

    /// Replaces the provider's keys by those in a JSON Web Key Set. Keys that cannot sign tokens
    /// are left out. Returns the number of new keys. Errors: `Invalid` if there are none. Then the
    /// earlier keys stay.
    pub fn set_keys(&self, jwks: &[u8]) -> Result<usize> {
        let set: Value = serde_json::from_slice(jwks)
            .map_err(|error| Error::invalid("the answer is no JSON").with_source(error))?;
        let keys = set.get("keys").and_then(Value::as_array).map_or(&[][..], Vec::as_slice);
        let keys: Arc<[ProviderKey]> = keys.iter().filter_map(ProviderKey::read).collect();
        if keys.is_empty() {
            return Err(Error::invalid("the answer has no key for signatures"));
        }
        let count = keys.len();
        *self.keys.write() = keys;
        Ok(count)
    }

    /// Waits until the keys should be read again: for `period`, or until a token is signed with an
    /// unknown key.
    pub async fn wait(&self, period: Duration) {
        // Ignore whether the period or a token ended the wait: in both cases, the caller reads the
        // keys.
        let _ = timeout(period, self.unknown.notified()).await;
    }

    /// Returns what `token` allows. Errors: the reason why it is not accepted.
    pub(super) fn grant(&self, token: &str) -> std::result::Result<Grant, String> {
        let refused = |error: jsonwebtoken::errors::Error| match error.kind() {
            ErrorKind::ExpiredSignature => "the token has expired".to_owned(),
            ErrorKind::ImmatureSignature => "the token is not valid yet".to_owned(),
            ErrorKind::InvalidIssuer => "the token has another issuer".to_owned(),
            ErrorKind::InvalidAudience => "the token is for another audience".to_owned(),
            ErrorKind::MissingRequiredClaim(claim) => format!("the token has no claim '{claim}'"),
            _ => "the token is not valid".to_owned(),
        };
        let header = decode_header(token).map_err(refused)?;
        let keys = self.keys.read().clone();
        let fits = |key: &&ProviderKey| {
            key.algorithms.contains(&header.alg) && (header.kid.is_none() || key.id == header.kid)
        };
        let Some(key) = keys.iter().find(fits) else {
            self.unknown.notify_one();
            return Err("the token has an unknown key".to_owned());
        };
        let mut validation = Validation::new(header.alg);
        validation.set_issuer(&[&self.settings.issuer]);
        validation.set_audience(&[&self.settings.audience]);
        validation.set_required_spec_claims(&["exp", "iss", "aud"]);
        validation.validate_nbf = true;
        let claims: Map<String, Value> =
            decode(token, &key.key, &validation).map_err(refused)?.claims;
        self.settings.grant(&claims)
    }
}

impl TokenSettings {
    fn grant(&self, claims: &Map<String, Value>) -> std::result::Result<Grant, String> {
        let name = claims.get("sub").and_then(Value::as_str).unwrap_or("token").to_owned();
        let tenants = texts(claims, &self.tenants_claim);
        let scope = Scope::parse(tenants.iter().copied())
            .map_err(|error| format!("the claim '{}': {error}", self.tenants_claim))?;
        let named = texts(claims, &self.rights_claim);
        let is_named = |right: &Right| {
            let is_it =
                |name: &&str| name.strip_prefix(RIGHT_PREFIX).unwrap_or(name) == right.name();
            named.iter().any(is_it)
        };
        Ok(Grant::new(name, scope, Right::ALL.into_iter().filter(is_named).collect()))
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
        let jwk: Jwk = serde_json::from_value(value.clone()).ok()?;
        if matches!(&jwk.common.public_key_use, Some(purpose) if *purpose != PublicKeyUse::Signature)
        {
            return None;
        }
        let algorithms = match (&jwk.algorithm, jwk.common.key_algorithm) {
            (AlgorithmParameters::RSA(_), None) => vec![Algorithm::RS256],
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

/// Verifies signatures with the library that TLS uses.
static RING: CryptoProvider = CryptoProvider {
    signer_factory: |_, _| Err(ErrorKind::InvalidAlgorithm.into()),
    verifier_factory: |algorithm, key| Ok(Box::new(RingVerifier(*algorithm, key.clone()))),
    jwk_utils: JwkUtils::new_unimplemented(),
};

struct RingVerifier(Algorithm, DecodingKey);

impl Verifier<Vec<u8>> for RingVerifier {
    fn verify(
        &self,
        message: &[u8],
        signature: &Vec<u8>,
    ) -> std::result::Result<(), signature::Error> {
        let Self(algorithm, key) = self;
        let verified = match key.kind() {
            DecodingKeyKind::RsaModulusExponent { n, e } => {
                let parameters = match algorithm {
                    Algorithm::RS256 => &ring_signature::RSA_PKCS1_2048_8192_SHA256,
                    Algorithm::RS384 => &ring_signature::RSA_PKCS1_2048_8192_SHA384,
                    Algorithm::RS512 => &ring_signature::RSA_PKCS1_2048_8192_SHA512,
                    Algorithm::PS256 => &ring_signature::RSA_PSS_2048_8192_SHA256,
                    Algorithm::PS384 => &ring_signature::RSA_PSS_2048_8192_SHA384,
                    Algorithm::PS512 => &ring_signature::RSA_PSS_2048_8192_SHA512,
                    _ => return Err(signature::Error::new()),
                };
                ring_signature::RsaPublicKeyComponents { n, e }
                    .verify(parameters, message, signature)
            }
            DecodingKeyKind::SecretOrDer(public) => {
                let parameters: &dyn ring_signature::VerificationAlgorithm = match algorithm {
                    Algorithm::ES256 => &ring_signature::ECDSA_P256_SHA256_FIXED,
                    Algorithm::ES384 => &ring_signature::ECDSA_P384_SHA384_FIXED,
                    Algorithm::EdDSA => &ring_signature::ED25519,
                    _ => return Err(signature::Error::new()),
                };
                ring_signature::UnparsedPublicKey::new(parameters, public)
                    .verify(message, signature)
            }
        };
        verified.map_err(|_| signature::Error::new())
    }
}

impl JwtVerifier for RingVerifier {
    fn algorithm(&self) -> Algorithm {
        self.0
    }
}

#[cfg(test)]
pub(super) mod tests {
    #![allow(clippy::unwrap_used)]
    use base64::{Engine, prelude::BASE64_URL_SAFE_NO_PAD as BASE64};
    use ring::{
        rand::SystemRandom,
        signature::{ECDSA_P256_SHA256_FIXED_SIGNING, EcdsaKeyPair, KeyPair},
    };
    use serde_json::json;
    use skein_base::clock::{Clock, SystemClock};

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
            let header = json!({ "alg": "ES256", "typ": "JWT", "kid": self.id });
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
    fn claims_become_tenants_and_rights() {
        let (provider, tokens) = (Provider::new("1"), Tokens::new(settings()));
        assert!(tokens.grant(&provider.sign(&claims(60))).is_err(), "there are no keys yet");
        assert_eq!(tokens.set_keys(&provider.jwks()).unwrap(), 1);
        let grant = tokens.grant(&provider.sign(&claims(60))).unwrap();
        assert_eq!(
            (grant.name(), grant.scope()),
            ("ann", &Scope::parse(["shop", "bank"]).unwrap())
        );
        assert_eq!(Right::ALL.map(|right| grant.has(right)), [true, false, false]);
    }

    #[test]
    fn tokens_that_are_not_for_this_server_are_refused() {
        let (provider, tokens) = (Provider::new("1"), Tokens::new(settings()));
        tokens.set_keys(&provider.jwks()).unwrap();
        let check = |token: &str, expected: &str| {
            assert_eq!(tokens.grant(token).unwrap_err(), expected);
        };
        let with = |claim: &str, value: Value| {
            let mut claims = claims(60);
            claims[claim] = value;
            provider.sign(&claims)
        };
        check(&provider.sign(&claims(-3600)), "the token has expired");
        check(&with("iss", json!("https://other")), "the token has another issuer");
        check(&with("aud", json!("other")), "the token is for another audience");
        check(&with("nbf", json!(i32::MAX as i64 * 10)), "the token is not valid yet");
        let mut endless = claims(60);
        endless.as_object_mut().unwrap().remove("exp");
        check(&provider.sign(&endless), "the token has no claim 'exp'");
        check(&Provider::new("1").sign(&claims(60)), "the token is not valid");
        check(&Provider::new("2").sign(&claims(60)), "the token has an unknown key");
        // A token without a signature, one that claims a symmetric algorithm, and one whose claims
        // were changed after it was signed.
        let token = provider.sign(&claims(60));
        let [_, payload, signature] = token.split('.').collect::<Vec<_>>().try_into().unwrap();
        let none = BASE64.encode(r#"{"alg":"none"}"#);
        check(&format!("{none}.{payload}."), "the token is not valid");
        let hmac = BASE64.encode(r#"{"alg":"HS256","kid":"1"}"#);
        check(&format!("{hmac}.{payload}.{signature}"), "the token has an unknown key");
        let (head, changed) =
            (token.split('.').next().unwrap(), BASE64.encode(claims(99).to_string()));
        check(&format!("{head}.{changed}.{signature}"), "the token is not valid");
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
        let key = DecodingKey::from_rsa_components(n, "AQAB").unwrap();
        let verifier = RingVerifier(Algorithm::RS256, key);
        let signature = BASE64.decode(signature).unwrap();
        assert!(verifier.verify(message.as_bytes(), &signature).is_ok());
        assert!(verifier.verify(&message.as_bytes()[1..], &signature).is_err());
    }
}
