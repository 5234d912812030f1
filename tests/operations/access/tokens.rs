//! Tokens of an identity provider, and the login of people at that provider.

use std::{
    collections::BTreeMap,
    io::{BufRead, BufReader, Read, Write},
    net::{SocketAddr, TcpListener},
    sync::{Arc, Mutex},
};

use base64::{Engine, prelude::BASE64_URL_SAFE_NO_PAD};
use rcgen::{KeyPair, PKCS_ED25519, PublicKeyData, SigningKey};
use serde_json::{Value, json};
use tempfile::TempDir;

use super::{Keys, OWN, clients, start, url};
use crate::support::{
    harness::{PATIENCE, until, wait},
    sha256,
};

/// An identity provider on this machine.
struct Provider {
    address: SocketAddr,
    key: Arc<Mutex<(KeyPair, u32)>>,
    /// The last form that was posted, and the answer to it.
    posted: Arc<Mutex<(String, Value)>>,
}

impl Provider {
    fn start() -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let address = listener.local_addr().unwrap();
        let key = Arc::new(Mutex::new((Self::new_key(), 1)));
        let posted = Arc::new(Mutex::new((String::new(), Value::Null)));
        let served = key.clone();
        let forms = posted.clone();
        // The thread ends with the tests.
        std::thread::spawn(move || {
            for stream in listener.incoming() {
                let mut stream = stream.unwrap();
                let mut reader = BufReader::new(stream.try_clone().unwrap());
                let head = reader.by_ref().lines().map_while(Result::ok);
                let head: Vec<_> = head.take_while(|line| !line.is_empty()).collect();
                let length = head.iter().find_map(|line| {
                    line.to_lowercase().strip_prefix("content-length:")?.trim().parse().ok()
                });
                let body = if head.first().is_some_and(|line| line.starts_with("POST")) {
                    let mut form = vec![0; length.unwrap_or(0)];
                    reader.read_exact(&mut form).unwrap();
                    let (last, answer) = &mut *forms.lock().unwrap();
                    *last = String::from_utf8(form).unwrap();
                    answer.to_string()
                } else if head.first().is_some_and(|line| line.starts_with("GET /no-keys")) {
                    json!({ "keys": [] }).to_string()
                } else {
                    let (key, id) = &*served.lock().unwrap();
                    let x = BASE64_URL_SAFE_NO_PAD.encode(key.der_bytes());
                    let id = id.to_string();
                    json!({ "keys": [{ "kty": "OKP", "crv": "Ed25519", "kid": id, "x": x }] })
                        .to_string()
                };
                let length = body.len();
                write!(
                    stream,
                    "HTTP/1.1 200 OK\r\nConnection: close\r\nContent-Length: {length}\r\n\r\n{body}"
                )
                .unwrap();
            }
        });
        Self { address, key, posted }
    }

    fn new_key() -> KeyPair {
        KeyPair::generate_for(&PKCS_ED25519).unwrap()
    }

    fn rotate(&self) {
        let (key, id) = &mut *self.key.lock().unwrap();
        (*key, *id) = (Self::new_key(), *id + 1);
    }

    fn token(&self, tenants: &[&str]) -> String {
        self.token_until(tenants, 4_102_444_800)
    }

    fn token_until(&self, tenants: &[&str], unix_seconds: u64) -> String {
        let (key, id) = &*self.key.lock().unwrap();
        let header = json!({ "alg": "EdDSA", "kid": id.to_string() });
        let claims = json!({
            "iss": "https://login.example", "aud": "skein", "exp": unix_seconds, "sub": "ann",
            "tenants": tenants, "scope": "openid skein:read",
        });
        let part = |value: &Value| BASE64_URL_SAFE_NO_PAD.encode(value.to_string());
        let message = format!("{}.{}", part(&header), part(&claims));
        let signature = key.sign(message.as_bytes()).unwrap();
        format!("{message}.{}", BASE64_URL_SAFE_NO_PAD.encode(signature))
    }
}

/// Returns the fields of a form, or of the query of an address.
fn fields(text: &str) -> BTreeMap<String, String> {
    let url = reqwest::Url::parse(&format!("http://a/?{text}")).unwrap();
    url.query_pairs().map(|(name, value)| (name.into_owned(), value.into_owned())).collect()
}

#[test]
fn people_log_in_at_the_identity_provider() {
    let provider = Provider::start();
    let to = |path: &str| format!("http://{}{path}", provider.address);
    let tokens = json!({
        "jwks_url": to("/keys"),
        "issuer": "https://login.example",
        "rights_claim": "scope",
        "login": {
            "authorize_url": to("/authorize"), "token_url": to("/token"), "client_secret": "s&cret",
        },
    });
    let keys = Keys { folder: TempDir::new().unwrap(), keys: BTreeMap::new() };
    let server = start(&keys.file(), json!({ "access": { "key_file": null, "tokens": tokens } }));
    let own = url(server.client().addresses.http);
    let (browser, _) = clients(None);
    // Returns the status, the address to which the answer redirects, and the first cookie that it
    // sets.
    let open = |path: &str, cookie: &str| {
        let request = browser.get(format!("{own}{path}")).header("Accept", "text/html");
        let answer = wait(async { request.header("Cookie", cookie).send().await }).unwrap();
        let header = |name| answer.headers().get(name).map(|value| value.to_str().unwrap());
        let cookie = header("set-cookie").unwrap_or_default().split(';').next().unwrap();
        (answer.status(), header("location").unwrap_or_default().to_owned(), cookie.to_owned())
    };

    // The page leads to the form, and the form to the provider.
    let (_, form, _) = open("/ui/search?q=%7B%7D", "");
    let text = wait(async { browser.get(format!("{own}{form}")).send().await?.text().await });
    let text = text.unwrap();
    let (_, link) = text.split_once("href=\"").unwrap();
    let link = link.split('"').next().unwrap().replace("&amp;", "&");
    let (status, there, begun) = open(&link, "");
    assert_eq!(status, 303);
    let (page, query) = there.split_once('?').unwrap();
    let asked = fields(query);
    assert_eq!((page, asked["client_id"].as_str()), (to("/authorize").as_str(), "skein"));
    assert_eq!(asked["redirect_uri"], format!("{own}/login"));

    // The provider sends the browser back with a code. Only this browser can use it.
    let token = provider.token(&[OWN]);
    *provider.posted.lock().unwrap() =
        (String::new(), json!({ "access_token": "opaque", "id_token": token }));
    let back = format!("/login?code=a%2Fb&state={}", asked["state"]);
    assert_eq!(open(&back, "").0, 400, "another browser");
    assert_eq!(open("/login?code=a%2Fb&state=other", &begun).0, 400, "another login");
    let (status, page, cookie) = open(&back, &begun);
    assert_eq!((status.as_u16(), page.as_str()), (303, "/ui/search?q=%7B%7D"));
    let sent = fields(&provider.posted.lock().unwrap().0);
    assert_eq!((sent["code"].as_str(), sent["client_secret"].as_str()), ("a/b", "s&cret"));
    // The challenge in the first request must be the SHA-256 digest of the verifier that is sent
    // now (RFC 7636, section 4.6).
    let digest = sha256::hex_digest(sent["code_verifier"].as_bytes());
    let challenge = BASE64_URL_SAFE_NO_PAD.encode(hex::decode(digest).unwrap());
    assert_eq!(challenge, asked["code_challenge"]);

    // The cookie opens pages of the tenant.
    assert_eq!(open("/ui/", &cookie).0, 200);
    assert_eq!(open("/api/search", &cookie).0, 200);
    assert_eq!(open("/status", &cookie).0, 403);

    // Two logins must fail: one for which the provider returns no readable token, and one that the
    // provider itself refuses.
    provider.posted.lock().unwrap().1 = json!({ "access_token": "opaque" });
    assert_eq!(open(&back, &begun).0, 401);
    assert_eq!(open("/login?error=access_denied&state=a", &begun).0, 401);
    let log = server.log();
    assert!(log.contains("the identity provider rejected the login: access_denied"), "{log}");
    assert!(!log.contains("s&cret") && !log.contains(&token), "the log has a secret");

    // Keycloak names a group by its path, which cannot be a tenant.
    provider.posted.lock().unwrap().1 = json!({ "id_token": provider.token(&["/shop"]) });
    assert_eq!(open(&back, &begun).0, 401);
    let cause = "the claim 'tenants' has only invalid tenant names, such as '/shop'";
    until("the cause in the log", PATIENCE, || server.log().contains(cause));
}

#[test]
fn the_log_says_that_no_token_is_accepted_without_signing_keys() {
    let provider = Provider::start();
    let tokens = json!({
        "jwks_url": format!("http://{}/no-keys", provider.address),
        "issuer": "https://login.example",
    });
    let keys = Keys { folder: TempDir::new().unwrap(), keys: BTreeMap::new() };
    let server = start(&keys.file(), json!({ "access": { "key_file": null, "tokens": tokens } }));
    until("the warning", PATIENCE, || server.log().contains("no token is accepted"));
    assert!(!server.log().contains("the previous keys"));
}

#[cfg(feature = "system")]
mod system {
    use super::*;
    use crate::operations::access::{FOREIGN, get};

    #[test]
    fn tokens_of_an_identity_provider_are_accepted() {
        let provider = Provider::start();
        let tokens = json!({
            "jwks_url": format!("http://{}/keys", provider.address),
            "issuer": "https://login.example",
            "rights_claim": "scope",
        });
        let keys = Keys { folder: TempDir::new().unwrap(), keys: BTreeMap::new() };
        let server =
            start(&keys.file(), json!({ "access": { "key_file": null, "tokens": tokens } }));
        let status = |token: &str, path: &str, tenant: &str| {
            let token = format!("Bearer {token}");
            let headers = [("Authorization", token.as_str()), ("X-Scope-OrgID", tenant)];
            get(server.client(), path, &headers).status
        };
        let token = provider.token(&["Domain Users", OWN, "third"]);
        assert_eq!(status(&token, "/api/search", OWN), 200);
        assert_eq!(status(&token, "/api/search", "third"), 200);
        assert_eq!(status(&token, "/api/search", FOREIGN), 403);
        assert_eq!(status(&token, "/status", OWN), 403);
        assert_eq!(status(&Provider::start().token(&[OWN]), "/api/search", OWN), 401);
        // A token counts for one minute after its end, since clocks differ.
        let now = std::time::UNIX_EPOCH.elapsed().unwrap().as_secs();
        let tail = clients(None).0.get(url(server.client().addresses.http) + "/api/tail");
        let tail = tail.bearer_auth(provider.token_until(&[OWN], now - 50));
        let tail = wait(async { tail.send().await }).unwrap();
        assert_eq!(tail.status(), 200);
        assert!(!wait(tail.bytes()).unwrap_err().is_timeout());
        assert!(server.log().contains("the token has expired"));
        // The provider now signs with a new key. A token with an unknown signature makes the server
        // fetch the provider's keys again.
        provider.rotate();
        let new = provider.token(&[OWN]);
        until("the new key", PATIENCE, || {
            let status = status(&new, "/api/search", OWN);
            assert!(matches!(status, 200 | 503), "senders do not try again after {status}");
            status == 200
        });
        assert_eq!(status(&token, "/api/search", OWN), 401, "the provider took its old key back");
    }
}
