//! What a server without keys refuses: erasing data, foreign web pages, and other machines.

use std::{
    io::{BufRead, BufReader},
    net::SocketAddr,
    process::{Command, Stdio},
};

use serde_json::{Value, json};

use crate::{
    clients::cli::{run, stderr},
    operations::access::{Keys, OWN, PATHS, span, start},
    support::harness::{Reply, Server, binary, merge, tests_dir, wait},
};

const TRACE: &str = "11111111111111111111111111111111";
const JSON: (&str, &str) = ("Content-Type", "application/json");

/// Starts a server without the `access` section of other tests, and stores one kept trace.
fn start_with_trace(overlay: Value) -> Server {
    let mut settings = json!({
        "access": null,
        "multitenancy_enabled": false,
        "query_frontend": { "mcp_server": { "enabled": true } },
    });
    merge(&mut settings, overlay);
    let server = Server::start(settings);
    assert_eq!(wait(server.client().post(&[JSON], span('1'))).unwrap().status, 200);
    assert_eq!(ask(&server, "PUT", &format!("/api/traces/{TRACE}/keep"), &[]).status, 200);
    server
}

/// Sends a request whose body asks to delete the trace.
fn ask(server: &Server, method: &str, path: &str, headers: &[(&str, &str)]) -> Reply {
    let body = json!({ "action": "delete", "trace_ids": [TRACE], "dry_run": false }).to_string();
    let body = if method == "GET" { Vec::new() } else { body.into_bytes() };
    wait(server.client().request(method, path, &[], &[headers, &[JSON]].concat(), body))
}

fn assert_trace_is_kept(server: &Server) {
    assert_eq!(ask(server, "GET", &format!("/api/traces/{TRACE}"), &[]).status, 200);
    assert_eq!(ask(server, "GET", "/api/deletions", &[]).json(), json!({ "deletions": [] }));
    assert_eq!(ask(server, "GET", "/api/kept", &[]).json()["traces"][0]["trace_id"], TRACE);
}

#[test]
fn no_request_erases_data_by_default() {
    let server = start_with_trace(json!({}));
    let keep = format!("/api/traces/{TRACE}/keep");
    let shorten = format!("{keep}?for=1s");
    let kept_until = || ask(&server, "GET", &keep, &[]).json()["until"].as_str().map(str::to_owned);
    let before = kept_until();

    for (method, path) in [
        ("POST", "/api/deletions"),
        ("POST", "//api//deletions/"),
        ("POST", "/api/deletions/1/cancel"),
        ("DELETE", &keep),
        ("PUT", &shorten),
    ] {
        let reply = ask(&server, method, path, &[]);
        let text = reply.text();
        assert_eq!(reply.status, 403, "{method} {path}: {text}");
        assert!(text.contains("'admin'") && text.contains("allow_deletions_without_key"), "{text}");
    }
    let url = format!("http://{}", server.client().addresses.http);
    let command = run(&["delete", "{ }", "--yes", "--url", &url]);
    assert!(!command.status.success(), "{command:?}");
    assert!(stderr(&command).contains("allow_deletions_without_key"), "{command:?}");
    assert!(!stderr(&command).contains("SKEIN_KEY"), "{command:?}");

    // `PATHS` has every route, or another test fails.
    for (_, example, _) in PATHS.iter().filter(|(path, ..)| !path.ends_with("shutdown")) {
        let path = example.replace("/1", &format!("/{TRACE}"));
        for method in ["POST", "PUT", "PATCH", "DELETE"] {
            ask(&server, method, &path, &[]);
        }
    }
    assert_trace_is_kept(&server);
    assert!(kept_until() >= before);
}

#[test]
fn a_key_that_writes_spans_cannot_release_a_kept_trace() {
    let keys = Keys::new();
    let server = start(&keys.file(), json!({}));
    let bearer = |permission| format!("Bearer {}", keys.of(OWN, permission));
    let sent = wait(server.client().post(&[JSON, ("Authorization", &bearer("write"))], span('1')));
    assert_eq!(sent.unwrap().status, 200);
    for (permission, method, time, expected) in [
        ("write", "PUT", "?for=2d", 200),
        ("write", "PUT", "?for=3d", 200),
        ("write", "PUT", "?for=1d", 403),
        ("write", "DELETE", "", 403),
        ("admin", "PUT", "?for=1d", 200),
        ("admin", "DELETE", "", 204),
    ] {
        let path = format!("/api/traces/{TRACE}/keep{time}");
        let reply = ask(&server, method, &path, &[("Authorization", &bearer(permission))]);
        assert_eq!(reply.status, expected, "{permission} {method} {time}: {}", reply.text());
    }

    let log = server.log();
    for (message, method, key) in [
        ("admitted an administrative request", "DELETE", "own:admin"),
        ("rejected a request", "PUT", "own:write"),
    ] {
        let parts = [message, method, key, TRACE, &format!("tenant=\"{OWN}\"")];
        assert!(log.lines().any(|line| parts.iter().all(|part| line.contains(part))), "{log}");
    }
}

#[test]
fn the_log_names_the_tenant_that_was_flushed() {
    let server = Server::start(json!({}));
    let sent = wait(server.client().post(&[JSON, ("X-Scope-OrgID", "billing")], span('1')));
    assert_eq!(sent.unwrap().status, 200);
    for path in ["/flush?tenant=billing", "/flush"] {
        assert_eq!(ask(&server, "POST", path, &[("X-Scope-OrgID", "shop")]).status, 204);
    }
    let log = server.log();
    let admitted = log.lines().filter(|line| line.contains("admitted an administrative request"));
    let tenants: Vec<_> = admitted.filter_map(|line| line.split("tenant=").nth(1)).collect();
    assert_eq!(tenants, [r#""billing""#, r#""*""#], "{log}");
}

#[test]
fn a_dry_run_shows_traces_only_to_a_key_that_may_read_them() {
    let keys = Keys::new();
    let server = start(&keys.file(), json!({}));
    let bearer = |permission| format!("Bearer {}", keys.of(OWN, permission));
    let sent = wait(server.client().post(&[JSON, ("Authorization", &bearer("write"))], span('1')));
    assert_eq!(sent.unwrap().status, 200);
    for (permissions, examples) in [("admin", 0), ("read,admin", 1)] {
        let body = json!({ "action": "delete", "query": "{ }" }).to_string();
        let key = bearer(permissions);
        let headers = [("Authorization", key.as_str())];
        let report =
            wait(server.client().request("POST", "/api/deletions", &[], &headers, body.into()))
                .json();
        assert_eq!(report["traces"], 1, "{report}");
        assert_eq!(report["examples"].as_array().unwrap().len(), examples, "{report}");
    }
}

#[test]
fn foreign_pages_read_and_change_nothing() {
    let server = start_with_trace(json!({ "access": { "allow_deletions_without_key": true } }));
    let addresses = server.client().addresses;
    let rebound = format!("other.example:{}", addresses.http.port());
    let rebound_origin = format!("http://{rebound}");
    let keep = format!("/api/traces/{TRACE}/keep");

    let rebinding = [("Host", rebound.as_str()), ("Origin", &rebound_origin)];
    for path in ["/api/sql?query=SELECT%201", "/api/search", "/status/config", "/ui/"] {
        for headers in [&rebinding[..1], &[rebinding[0], ("X-Forwarded-For", "192.0.2.1")]] {
            let reply = ask(&server, "GET", path, headers);
            assert_eq!(reply.status, 403, "{path} {headers:?}");
            assert!(reply.text().contains("server.allowed_hosts"), "{}", reply.text());
        }
    }
    let changes = [
        ("POST", "/api/deletions"),
        ("DELETE", &keep),
        ("POST", "/jaeger/api/archive/1"),
        ("POST", "/shutdown"),
        ("GET", "/ingester/shutdown"),
        ("GET", "/flush"),
    ];
    for page in [
        &rebinding[..],
        &[("Origin", "https://other.example")],
        &[("Origin", "http://localhost:1")],
        &[("Origin", "null")],
        &[("Sec-Fetch-Site", "cross-site")],
    ] {
        for (method, path) in changes {
            assert_eq!(ask(&server, method, path, page).status, 403, "{method} {path} {page:?}");
        }
        let sent = wait(server.client().post(&[page, &[JSON]].concat(), span('2')));
        assert_eq!(sent.unwrap().status, 403, "spans of {page:?}");
    }
    // An image on a page: over plain HTTP, the browser does not say which page.
    let image = [("User-Agent", "Mozilla/5.0 (X11; Linux x86_64)"), ("Accept", "image/*")];
    assert_eq!(ask(&server, "GET", "/shutdown", &image).status, 403);

    assert_trace_is_kept(&server);
    assert_eq!(ask(&server, "GET", &format!("/api/traces/{}", "2".repeat(32)), &[]).status, 404);
    assert_eq!(ask(&server, "GET", "/ready", &[]).status, 200);
}

#[test]
fn own_pages_proxies_and_tempos_hooks_keep_working() {
    let mut server = start_with_trace(json!({ "server": { "allowed_hosts": ["traces.test"] } }));
    let own = format!("http://{}", server.client().addresses.http);
    let keep = format!("/api/traces/{TRACE}/keep");
    for headers in [
        &[("Origin", own.as_str())][..],
        &[("Host", "traces.test:3200"), ("Origin", "http://traces.test:3200")],
        &[("Host", "host.docker.internal:3200")],
        // Caddy passes `Host` on, and nginx by default does not.
        &[("Host", "a.example"), ("Origin", "https://a.example"), ("X-Forwarded-For", "192.0.2.1")],
        &[("Origin", "https://a.example"), ("Sec-Fetch-Site", "same-origin")],
    ] {
        assert_eq!(ask(&server, "GET", "/api/echo", headers).status, 200, "{headers:?}");
        assert_eq!(ask(&server, "PUT", &keep, headers).status, 200, "{headers:?}");
    }
    let hook = [("User-Agent", "kube-lifecycle/1.34")];
    assert_eq!(ask(&server, "GET", "/flush", &hook).status, 204);
    assert_eq!(ask(&server, "GET", "/ingester/shutdown", &hook).status, 200);
    assert!(server.wait_for_exit().success());
}

#[test]
fn the_api_listens_on_localhost_without_a_file_and_in_the_debian_package() {
    let dir = tempfile::tempdir().unwrap();
    // A querier has no receivers, whose ports cannot be chosen by flags.
    let mut process = Command::new(binary())
        .args(["-target=querier", "-memberlist.bind-port=0"])
        .args([
            "-server.http-listen-port=0",
            "-server.grpc-listen-port=0",
            "-cluster.listen-port=0",
        ])
        .current_dir(dir.path())
        .stdout(Stdio::piped())
        .stderr(Stdio::null())
        .spawn()
        .unwrap();
    let lines = BufReader::new(process.stdout.take().unwrap()).lines().map(Result::unwrap);
    let lines: Vec<String> = lines.take_while(|line| line != "skein: ready").collect();
    process.kill().unwrap();
    process.wait().unwrap();
    let addresses = lines.iter().filter_map(|line| line.split_once(" listening on "));
    let addresses: Vec<SocketAddr> = addresses.map(|(_, text)| text.parse().unwrap()).collect();
    assert!(addresses.len() >= 3, "{lines:?}");
    assert!(addresses.iter().all(|address| address.ip().is_loopback()), "{lines:?}");

    let package = std::fs::read(tests_dir().with_file_name("deploy/packages/skein.yaml")).unwrap();
    let package: Value = serde_yaml_ng::from_slice(&package).unwrap();
    for key in ["http_listen_address", "grpc_listen_address"] {
        assert_eq!(package["server"][key], "localhost", "{key}");
    }
}
