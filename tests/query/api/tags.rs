//! Names and values of attributes.

use skein_proto::otlp::trace::v1::span::{Event, Link};

use super::*;
use crate::query::truth::path_segment;

#[test]
fn names_and_values_need_no_time() {
    let server = Server::start(crate::support::harness::nothing_is_cut());
    let client = server.client();
    load(client, TENANT);
    let check = |phase: &str| {
        let names = wait(client.get(
            TENANT,
            "/api/v2/search/tags",
            &[("scope", "resource"), ("limit", "5000")],
        ));
        assert_eq!(
            names.json()["scopes"],
            json!([{ "name": "resource", "tags": ["service.name"] }]),
            "{phase}"
        );
        for (tag, expected) in [
            ("resource.service.name", vec!["frontend", "stock"]),
            ("span.http.status_code", vec!["500"]),
        ] {
            let values = wait(client.get(
                TENANT,
                &format!("/api/v2/search/tag/{tag}/values"),
                &[("limit", "5000")],
            ))
            .json();
            let values: Vec<&str> = values["tagValues"]
                .as_array()
                .unwrap()
                .iter()
                .map(|value| value["value"].as_str().unwrap())
                .collect();
            assert_eq!(values, expected, "{phase}");
        }
    };
    // These spans are years old. Requests without times find them while they are live, and if there
    // are no newer blocks.
    check("live");
    client.flush();
    check("flushed");
}

#[test]
fn tag_names_are_listed_by_scope() {
    let shop = shared_shop();
    let v2 = shop.get("/api/v2/search/tags", &WINDOW).json();
    let scope = |answer: &Value, name: &str| -> Vec<String> {
        let scopes = answer["scopes"].as_array().unwrap();
        let tags = scopes
            .iter()
            .find(|scope| scope["name"] == name)
            .and_then(|scope| scope["tags"].as_array());
        tags.into_iter().flatten().map(|tag| tag.as_str().unwrap().to_owned()).collect()
    };
    assert_eq!(scope(&v2, "resource"), ["service.name"]);
    let mut names: Vec<&str> =
        STRANGE_NAMES.iter().copied().chain(["http.status_code", "http.url"]).collect();
    names.sort_unstable();
    assert_eq!(scope(&v2, "span"), names);
    assert!(scope(&v2, "intrinsic").contains(&"span:duration".to_owned()));
    assert!(scope(&v2, "event").is_empty());

    let v1 = shop.get("/api/search/tags", &WINDOW).json();
    let mut flat: Vec<&str> = names.iter().copied().chain(["service.name"]).collect();
    flat.sort_unstable();
    assert_eq!(v1["tagNames"], json!(flat));

    let only = shop.get("/api/v2/search/tags", &with_window(&[("scope", "resource")])).json();
    assert_eq!(only["scopes"], json!([{ "name": "resource", "tags": ["service.name"] }]));
    shop.check(
        "/api/v2/search/tags",
        &with_window(&[("scope", "sideways")]),
        400,
        "invalid scope: sideways",
    );
    let limited =
        shop.get("/api/v2/search/tags", &with_window(&[("scope", "span"), ("limit", "2")])).json();
    assert_eq!(scope(&limited, "span").len(), 2);
    shop.check("/api/v2/search/tags", &with_window(&[("limit", "many")]), 200, "service.name");
    shop.check("/api/v2/search/tags", &[("start", "10")], 200, "service.name");
}

#[test]
fn the_filter_of_tag_names_is_lenient() {
    let shop = shared_shop();
    let spans = |q: &str| -> usize {
        let answer =
            shop.get("/api/v2/search/tags", &with_window(&[("scope", "span"), ("q", q)])).json();
        answer["scopes"]
            .as_array()
            .into_iter()
            .flatten()
            .map(|scope| scope["tags"].as_array().unwrap().len())
            .sum()
    };
    let all = STRANGE_NAMES.len() + 2;
    assert_eq!(spans("{}"), all);
    assert_eq!(spans("{"), all, "what does not parse is ignored");
    assert_eq!(
        spans("{ .http.status_code = 500 }"),
        2,
        "an attribute without a scope is one of the span or its resource"
    );
    assert_eq!(spans("{ .http.url = 5 }"), 0);
    assert_eq!(spans(r#"{ resource.service.name = "frontend" }"#), 2);
    assert_eq!(
        spans(r#"{ span.x = && resource.service.name = "frontend" }"#),
        2,
        "the complete part is applied"
    );
    assert_eq!(
        spans(r#"{ resource.service.name = "stock" || resource.service.name = "frontend" }"#),
        all
    );
    let restrictive = shop
        .get(
            "/api/v2/search/tags",
            &with_window(&[("q", r#"{ resource.service.name = "nobody" }"#)]),
        )
        .json();
    let scopes: Vec<&Value> = restrictive["scopes"]
        .as_array()
        .unwrap()
        .iter()
        .filter(|scope| scope["name"] != "intrinsic")
        .collect();
    assert_eq!(scopes, [&json!({ "name": "resource", "tags": ["service.name"] })]);
}

#[test]
fn a_filter_applies_to_the_names_of_events_and_links_too() {
    let server = Server::start(crate::support::harness::nothing_is_cut());
    let client = server.client();
    let span = |id: u64, name: &str| {
        let own = |scope: &str| vec![attribute(&format!("{name}.{scope}"), text("x"))];
        let mut span = otlp::span(SHORT, id, 0, name, START, 1000);
        span.events =
            vec![Event { time_unix_nano: START, attributes: own("event"), ..Event::default() }];
        span.links = vec![Link {
            trace_id: SHORT.to_vec(),
            span_id: vec![9; 8],
            attributes: own("link"),
            ..Link::default()
        }];
        span
    };
    let request = otlp::request("shop", vec![span(1, "one"), span(2, "other")]);
    wait(client.send(Transport::HttpProtobuf, Compression::None, TENANT, &request)).unwrap();
    let check = |phase: &str| {
        for scope in ["event", "link"] {
            let params = with_window(&[("scope", scope), ("q", "{ name = `one` }")]);
            let found = wait(client.get(TENANT, "/api/v2/search/tags", &params)).json();
            let expected = json!([{ "name": scope, "tags": [format!("one.{scope}")] }]);
            assert_eq!(found["scopes"], expected, "{phase}");
        }
    };
    check("live");
    client.flush();
    check("flushed");
}

#[test]
fn tag_values_have_types() {
    let shop = shared_shop();
    let values = |tag: &str, params: &[(&str, &str)]| -> Vec<(String, String)> {
        let reply = shop
            .get(&format!("/api/v2/search/tag/{}/values", path_segment(tag)), &with_window(params));
        assert_eq!(reply.status, 200, "{tag}: {}", reply.text());
        let text = |value: &Value, key: &str| value[key].as_str().unwrap_or_default().to_owned();
        let mut values: Vec<_> = reply.json()["tagValues"]
            .as_array()
            .unwrap()
            .iter()
            .map(|value| (text(value, "type"), text(value, "value")))
            .collect();
        values.sort();
        values
    };
    let one = |of_type: &str, value: &str| vec![(of_type.to_owned(), value.to_owned())];
    let services = vec![
        ("string".to_owned(), "frontend".to_owned()),
        ("string".to_owned(), "stock".to_owned()),
    ];
    assert_eq!(values("resource.service.name", &[]), services);
    assert_eq!(values(".service.name", &[]), services);
    assert_eq!(values("span.http.status_code", &[]), one("int", "500"));
    assert_eq!(
        values("statusMessage", &[]).iter().filter(|(_, value)| !value.is_empty()).count(),
        1
    );
    assert_eq!(
        values("resource.service.name", &[("q", "{ status = error }")]),
        one("string", "stock")
    );
    assert_eq!(
        values("name", &[("q", r#"{ resource.service.name = "stock" }"#)]),
        one("string", "work")
    );
    assert_eq!(values("name", &[("q", r#"{ resource.service.name = "nobody" }"#)]), []);
    assert_eq!(values("resource.service.name", &[("limit", "1")]).len(), 1);
    for tag in ["duration", "span:duration", "traceDuration", "trace:duration", "span.unknown"] {
        assert_eq!(values(tag, &[]), [], "{tag}");
    }
    let bad = "please provide a valid tagName: failed to parse identifier app.user.id: parse error at line 1, col 2: unknown identifier: app";
    shop.check("/api/v2/search/tag/app.user.id/values", &WINDOW, 400, bad);
    shop.check(
        "/api/v2/search/tag/name/values",
        &with_window(&[("limit", "many")]),
        400,
        "invalid limit",
    );
    let v1 = shop.get("/api/search/tag/service.name/values", &WINDOW).json();
    assert_eq!(v1["tagValues"], json!(["frontend", "stock"]));
    assert_eq!(
        shop.get("/api/search/tag/status.code/values", &WINDOW).json()["tagValues"]
            .as_array()
            .unwrap()
            .len(),
        3
    );
}

#[test]
fn attributes_of_any_name_have_values_live_and_flushed() {
    let server = Server::start(json!({}));
    load(server.client(), TENANT);
    for phase in ["live", "flushed"] {
        for name in STRANGE_NAMES {
            let quoted = format!("span.\"{}\"", name.replace('\\', "\\\\").replace('"', "\\\""));
            let path = format!("/api/v2/search/tag/{}/values", path_segment(&quoted));
            let reply = wait(server.client().get(TENANT, &path, &WINDOW));
            assert_eq!(reply.status, 200, "{phase}, {quoted}: {}", reply.text());
            assert_eq!(
                reply.json()["tagValues"],
                json!([{ "type": "string", "value": "strange" }]),
                "{phase}, {quoted}"
            );
            let found = wait(server.client().search(
                TENANT,
                &format!("{{ {quoted} = \"strange\" }}"),
                (START_SECONDS - 10, START_SECONDS + 10),
                1,
            ));
            assert_eq!(
                found.json()["traces"].as_array().map(Vec::len),
                Some(1),
                "{phase}, {quoted}: {}",
                found.text()
            );
        }
        server.client().flush();
    }
}

#[test]
fn a_slash_in_a_tag_needs_no_escape() {
    let shop = shared_shop();
    let reply = shop.get("/api/v2/search/tag/span.%22sl/ash%22/values", &WINDOW);
    assert_eq!(
        (reply.status, &reply.json()["tagValues"]),
        (200, &json!([{ "type": "string", "value": "strange" }]))
    );
}
