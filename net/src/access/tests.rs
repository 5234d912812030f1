//! Tests with a server on a free port, whose handlers return the tenants that they see.

#![allow(clippy::unwrap_used)]

use std::net::SocketAddr;

use axum::http::HeaderMap;
use tempfile::TempDir;
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::{TcpListener, TcpStream},
};

use super::{keys::KeyLine, tokens::tests::Provider, *};
use crate::{ServeOptions, serve, tenant::TENANT_HEADER};

/// Keys with the names of their tenants and permissions: `a:read` is the key for reading tenant `a`.
const KEYS: [&str; 6] =
    ["a:read", "a:write", "a:admin", "*:read", "*:admin", "single-tenant:admin"];

struct Server {
    address: SocketAddr,
    access: Arc<Access>,
    _folder: TempDir,
}

fn line(key: &str) -> KeyLine {
    let (tenant, permission) = key.split_once(':').unwrap();
    KeyLine {
        name: key.into(),
        sha256: keys::sha256(key),
        tenants: vec![tenant.into()],
        permissions: Permission::ALL
            .into_iter()
            .filter(|known| known.name() == permission)
            .collect(),
        requests_per_second: None,
    }
}

async fn start(multitenancy_enabled: bool, tokens: Option<Arc<Tokens>>) -> Server {
    let folder = tempfile::tempdir().unwrap();
    let path = folder.path().join("keys.yaml");
    let lines: Vec<String> = KEYS.iter().map(|key| line(key).to_string()).collect();
    std::fs::write(&path, lines.join("\n")).unwrap();
    let settings = AccessSettings {
        key_file: Some(path),
        tokens,
        multitenancy_enabled,
        ..AccessSettings::default()
    };
    let access = Access::open(settings, &Registry::new()).unwrap();
    let need = |request: &request::Parts| match request.uri.path() {
        "/ready" | "/login" | "/logout" => Need::Open,
        "/any" => Need::Key,
        "/read" => Need::Tenant(Permission::Read),
        "/write" => Need::Tenant(Permission::Write),
        "/metrics" => Need::Process(Permission::Read),
        _ => Need::Operate,
    };
    let seen = async |headers: HeaderMap| {
        let tenants: Vec<_> = headers.get_all(TENANT_HEADER).iter().collect();
        format!("{tenants:?}")
    };
    let router = access.login().fallback(seen);
    let gate: Arc<dyn crate::Gate> = Arc::new(access.guard(need).with_login());
    let options = ServeOptions { gate: Some(gate), ..ServeOptions::default() };
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    tokio::spawn(serve(listener, router, None, options, std::future::pending()));
    Server { address, access, _folder: folder }
}

impl Server {
    /// Returns the status and the whole answer.
    async fn ask(&self, method: &str, path: &str, headers: &[&str], body: &str) -> (u16, String) {
        let mut stream = TcpStream::connect(self.address).await.unwrap();
        let headers: String = headers.iter().map(|header| format!("{header}\r\n")).collect();
        let length = body.len();
        let request = format!(
            "{method} {path} HTTP/1.1\r\nHost: skein\r\nConnection: close\r\nContent-Length: {length}\r\n{headers}\r\n{body}"
        );
        stream.write_all(request.as_bytes()).await.unwrap();
        let mut answer = String::new();
        stream.read_to_string(&mut answer).await.unwrap();
        (answer.split(' ').nth(1).unwrap().parse().unwrap(), answer)
    }

    async fn get(&self, path: &str, headers: &[&str]) -> (u16, String) {
        self.ask("GET", path, headers, "").await
    }

    /// Sends a request with `key` for `tenant`, and returns the status of the answer.
    async fn status(&self, path: &str, key: &str, tenant: &str) -> u16 {
        let key = format!("Authorization: Bearer {key}");
        match tenant {
            "" => self.get(path, &[&key]).await.0,
            tenant => self.get(path, &[&key, &format!("X-Scope-OrgID: {tenant}")]).await.0,
        }
    }
}

#[tokio::test]
async fn a_path_needs_its_right_for_the_tenant() {
    let server = start(true, None).await;
    for (path, key, tenant, expected) in [
        ("/ready", "unknown", "", 200),
        ("/read", "unknown", "a", 401),
        ("/any", "a:admin", "a", 200),
        ("/any", "a:admin", "b", 403),
        ("/read", "a:read", "", 200),
        ("/read", "a:read", "a", 200),
        ("/read", "a:read", "a:region=eu", 200),
        ("/read", "a:read", "b", 403),
        ("/read", "a:read", "a|b", 403),
        ("/read", "a:read", "a/b", 400),
        ("/read", "a:write", "a", 403),
        ("/read", "*:read", "a|b", 200),
        ("/write", "a:write", "a", 200),
        ("/write", "a:read", "a", 403),
        ("/metrics", "a:read", "", 403),
        ("/metrics", "*:read", "", 200),
        ("/flush", "a:admin", "", 403),
        ("/flush", "*:read", "", 403),
        ("/flush", "*:admin", "", 200),
    ] {
        assert_eq!(server.status(path, key, tenant).await, expected, "{path} {key} {tenant}");
    }
    assert_eq!(server.get("/read", &["X-Scope-OrgID: a"]).await.0, 401, "without a key");
    let reasons = ["unknown_key", "right", "tenant", "rate"];
    let refused = reasons.map(|reason| server.access.refused.with_label_values(&[reason]).get());
    assert_eq!(refused, [2, 3, 6, 0]);
}

#[tokio::test]
async fn handlers_see_the_tenants_that_were_checked() {
    let server = start(true, None).await;
    let seen = async |headers: &[&str]| {
        let (status, answer) = server.get("/read", headers).await;
        if status == 200 {
            answer.rsplit("\r\n").next().unwrap().to_owned()
        } else {
            status.to_string()
        }
    };
    let (one, all) = ("Authorization: Bearer a:read", "Authorization: Bearer *:read");
    assert_eq!(seen(&[one]).await, r#"["a"]"#);
    assert_eq!(seen(&[all]).await, "[]");
    assert_eq!(seen(&[all, "X-Scope-OrgID: b"]).await, r#"["b"]"#);
    assert_eq!(seen(&[one, "X-Scope-OrgID: a", "X-Scope-OrgID: b"]).await, "400");
    // `echo -n 'b:*:read' | base64`: the user is the tenant, the rest the password.
    let basic = "Authorization: Basic YjoqOnJlYWQ=";
    assert_eq!(seen(&[basic]).await, r#"["b"]"#);
    assert_eq!(seen(&[basic, "X-Scope-OrgID: c"]).await, r#"["c"]"#);
}

#[tokio::test]
async fn without_tenants_a_key_must_be_for_the_only_one() {
    let server = start(false, None).await;
    for (path, key, expected) in [
        ("/read", "a:read", 403),
        ("/read", "*:read", 200),
        ("/flush", "single-tenant:admin", 200),
        ("/flush", "a:admin", 403),
    ] {
        assert_eq!(server.status(path, key, "whatever").await, expected, "{path} {key}");
    }
}

#[tokio::test]
async fn tokens_have_the_permissions_of_their_claims() {
    let (provider, tokens) = (Provider::new("1"), Tokens::new(tokens::tests::settings()));
    tokens.set_keys(&provider.jwks()).unwrap();
    let server = start(true, Some(tokens)).await;
    let token = provider.sign(&tokens::tests::claims(60));
    for (path, tenant, expected) in
        [("/read", "shop", 200), ("/read", "a", 403), ("/write", "shop", 403)]
    {
        assert_eq!(server.status(path, &token, tenant).await, expected, "{path} {tenant}");
    }
    let bearer = format!("Authorization: Bearer {token}");
    let (_, answer) = server.get("/read", &[bearer.as_str(), "X-Scope-OrgID: a"]).await;
    assert!(answer.contains("the token of 'ann' has no access to tenant 'a'"), "{answer}");
    let (status, answer) = server.get("/read", &["Authorization: Bearer a.b.c"]).await;
    assert_eq!((status, answer.contains("the token is not valid")), (401, true), "{answer}");
}

#[tokio::test]
async fn people_log_in_and_come_back() {
    let server = start(true, None).await;
    let person = "Accept: text/html";
    let (status, answer) = server.get("/read?q=%7B%7D", &[person]).await;
    assert_eq!(status, 303, "{answer}");
    let form = "/login?to=/read%3Fq%3D%257B%257D";
    assert!(answer.contains(&format!("location: {form}\r\n")), "{answer}");
    assert_eq!(server.get(form, &[]).await.0, 200);
    assert_eq!(server.ask("POST", form, &[], "key=unknown").await.0, 401);

    let log_in = async |headers: &[&str]| {
        let (status, answer) = server.ask("POST", form, headers, "key=*%3Aadmin").await;
        assert_eq!(status, 303, "{answer}");
        assert!(answer.contains("location: /read?q=%7B%7D\r\n"), "{answer}");
        answer.lines().find_map(|line| line.strip_prefix("set-cookie: ")).unwrap().to_owned()
    };
    let cookie = log_in(&[]).await;
    assert!(cookie.ends_with("HttpOnly; SameSite=Lax"), "{cookie}");
    let behind_proxy = log_in(&["X-Forwarded-Proto: https"]).await;
    assert!(behind_proxy.ends_with("; Secure"), "{behind_proxy}");

    let cookie = format!("Cookie: {}", cookie.split(';').next().unwrap());
    assert_eq!(server.get("/any", &[&cookie]).await.0, 200);
    // A link on another page may not operate the process.
    assert_eq!(server.get("/flush", &[&cookie]).await.0, 403);
    assert_eq!(server.ask("POST", "/flush", &[&cookie], "").await.0, 200);
    assert!(
        server.get("/logout", &[]).await.1.contains("set-cookie: skein_key=; Path=/; Max-Age=0")
    );
}

#[tokio::test]
async fn the_answer_comes_after_a_large_body() {
    let server = start(true, None).await;
    let body = "x".repeat(5 << 20);
    let (status, answer) = server.ask("POST", "/write", &[], &body).await;
    assert_eq!(status, 401);
    assert!(answer.starts_with("HTTP/1.1 401 this server requires an API key"), "{answer}");
}

#[test]
fn handlers_check_permissions_that_the_body_asks_for() {
    let grant = |permission| Arc::new(Grant::new("k".into(), grant::Scope::All, vec![permission]));
    let access = Access::open(AccessSettings::default(), &Registry::new()).unwrap();
    let check = |permission| {
        let mut extensions = axum::http::Extensions::new();
        assert!(require(&extensions, Permission::Write).is_ok(), "a port without a guard");
        guard::admitted(&mut extensions, access.clone(), grant(permission));
        require(&extensions, Permission::Write).is_ok()
    };
    assert_eq!((check(Permission::Read), check(Permission::Write)), (false, true));
}
