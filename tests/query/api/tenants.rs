//! The tenants that a request names.

use super::*;

#[test]
fn tenants_are_checked_on_every_endpoint() {
    let shop = shared_shop();
    let (id, values) = (format!("/api/traces/{ODD}"), "/api/search/tag/service.name/values");
    let (id_v2, values_v2) =
        (format!("/api/v2/traces/{ODD}"), "/api/v2/search/tag/resource.service.name/values");
    for path in [
        id.as_str(),
        &id_v2,
        "/api/search",
        "/api/search/tags",
        "/api/v2/search/tags",
        values,
        values_v2,
    ] {
        let ask = |tenant: Option<&str>| {
            let headers: Vec<_> =
                tenant.map(|tenant| ("X-Scope-OrgID", tenant)).into_iter().collect();
            let reply = wait(shop.client().request("GET", path, &WINDOW, &headers, Vec::new()));
            (reply.status, reply.text())
        };
        assert_eq!(ask(None), (401, "no org id\n".to_owned()), "{path}");
        assert_eq!(ask(Some("")), (401, "no org id\n".to_owned()), "{path}");
        let refused = |tenant: &str, part: &str| {
            let (status, body) = ask(Some(tenant));
            assert!(
                status == 400 && body.contains(part),
                "{path}, tenant {tenant}: {status} {body}"
            );
        };
        refused("a/b", "unsupported character");
        refused("..", "tenant ID is '.' or '..'");
        refused(".", "tenant ID is '.' or '..'");
        refused(&"x".repeat(151), "tenant ID is too long");
        refused("a||b", "no org id");
        refused("|a", "no org id");
        let (status, _) = ask(Some("nobody"));
        assert_eq!(status, if path == id { 404 } else { 200 }, "{path} of a tenant without data");
        assert_eq!(ask(Some(&format!("nobody|{TENANT}"))).0, 200, "{path} of two tenants");
        assert_eq!(
            ask(Some(&format!("{TENANT}:key=value"))),
            ask(Some(TENANT)),
            "{path}: what follows a colon is left out"
        );
    }
}

#[test]
fn several_tenants_are_read_together() {
    let server = Server::start(json!({}));
    let client = server.client();
    for (n, tenant) in (1..).zip(["one", "two", "three", "*"]) {
        let span = otlp::span([n; 16], u64::from(n), 0, tenant, START, 10);
        wait(client.send(
            Transport::HttpProtobuf,
            Compression::None,
            tenant,
            &otlp::request(tenant, vec![span]),
        ))
        .unwrap();
    }
    let traces = |tenant: &str| {
        wait(client.search(tenant, "{}", (START_SECONDS - 10, START_SECONDS + 10), 1)).json()["traces"].as_array().unwrap().len()
    };
    assert_eq!(traces("one"), 1);
    assert_eq!(traces("one|two|three"), 3);
    assert_eq!(traces("two|two|one"), 2, "each tenant once");
    assert_eq!(traces("*"), 1, "an ordinary tenant");
    assert!(wait(client.trace("one|two|three", [2; 16])).is_some());
    assert!(wait(client.trace("one|three", [2; 16])).is_none());
    let tags = wait(client.get(
        "one|two|three",
        "/api/v2/search/tag/resource.service.name/values",
        &WINDOW,
    ))
    .json();
    assert_eq!(tags["tagValues"].as_array().unwrap().len(), 3);
}

#[test]
fn without_multitenancy_the_header_is_ignored() {
    let server = Server::start(json!({ "multitenancy_enabled": false }));
    load(server.client(), "anyone");
    let ask = |headers: &[(&str, &str)]| {
        let reply = wait(server.client().request(
            "GET",
            "/api/search",
            &with_window(&[("q", "{}")]),
            headers,
            Vec::new(),
        ));
        reply.json()["traces"].as_array().unwrap().len()
    };
    assert_eq!(ask(&[]), 2);
    assert_eq!(ask(&[("X-Scope-OrgID", "somebody/else")]), 2);
    server.client().flush();
    assert!(server.blocks().join("single-tenant").is_dir());
    assert_eq!(ask(&[]), 2);
}
