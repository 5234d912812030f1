//! `docs/openapi.yaml` has the paths, methods and query parameters of the router.

use std::collections::BTreeSet;

use serde_json::{Value, json};

use crate::support::harness::{Findings, Server, tests_dir, wait};

/// Routes that the file leaves out, as their beginning or end.
const LEFT_OUT: &[&str] = &[
    // Pages for people.
    "/ui",
    "/trace/",
    "/ring",
    "/partition-ring",
    "/status/backendscheduler",
    // Other protocols: MCP and gRPC.
    "/api/mcp",
    "{*method}",
    // An alias, and stubs for clients of Tempo and Jaeger.
    "/ingester/shutdown",
    "/status/usage-stats",
    "/jaeger/api/metrics/",
    "/jaeger/api/v3/spans",
];

const METHODS: [&str; 5] = ["get", "post", "put", "patch", "delete"];

/// Returns the names of the query parameters of all operations of a path.
fn parameters<'a>(file: &'a Value, item: &'a Value) -> BTreeSet<&'a str> {
    let all = METHODS.iter().filter_map(|method| item[method]["parameters"].as_array()).flatten();
    let resolved = all.map(|parameter| match parameter["$ref"].as_str() {
        Some(reference) => file.pointer(&reference[1..]).unwrap(),
        None => parameter,
    });
    resolved.filter(|it| it["in"] == "query").map(|it| it["name"].as_str().unwrap()).collect()
}

#[test]
fn the_openapi_file_describes_the_router() {
    let file = std::fs::read(tests_dir().with_file_name("docs/openapi.yaml")).unwrap();
    let file: Value = serde_yaml_ng::from_slice(&file).unwrap();
    let dir = tempfile::tempdir().unwrap();
    let store = json!({ "backend": "local", "local": { "path": dir.path() } });
    let server = Server::start(json!({
        "query_frontend": { "mcp_server": { "enabled": true } },
        "distributor": { "usage": { "cost_attribution": { "enabled": true } } },
        "overrides": { "user_configurable_overrides": { "enabled": true, "client": store } },
    }));
    let request = |method: &str, path: &str| {
        let (unknown, tenant) = ([("no_such_parameter", "1")], [("X-Scope-OrgID", "shop")]);
        wait(server.client().request(&method.to_uppercase(), path, &unknown, &tenant, Vec::new()))
    };

    let endpoints = request("get", "/status/endpoints").text();
    let is_left_out =
        |path: &str| LEFT_OUT.iter().any(|part| path.starts_with(part) || path.ends_with(part));
    let routed = endpoints.lines().filter(|line| line.starts_with('/') && *line != "/");
    let routed: BTreeSet<&str> = routed.filter(|path| !is_left_out(path)).collect();
    let paths = file["paths"].as_object().unwrap();
    let described: BTreeSet<&str> = paths.keys().map(String::as_str).collect();
    let differing: Vec<_> = routed.symmetric_difference(&described).collect();
    assert!(differing.is_empty(), "only in the router or only in docs/openapi.yaml: {differing:?}");

    let (mut findings, mut compared) = (Findings::new(), 0);
    for (path, item) in paths.iter().filter(|(path, _)| *path != "/shutdown") {
        findings.within(path);
        let segments = path.split('/').map(|it| if it.starts_with('{') { "1" } else { it });
        let url = segments.collect::<Vec<_>>().join("/");
        let methods: Vec<&str> = METHODS.into_iter().filter(|it| item[it].is_object()).collect();
        // Many of Tempo's routes accept every method.
        if request("trace", &url).status == 405 {
            let allowed = METHODS.into_iter().filter(|method| request(method, &url).status != 405);
            findings.equal("methods", methods.clone(), allowed.collect());
        }
        // An endpoint that refuses unknown parameters lists those that it knows.
        let refusal = request(methods[0], &url).text();
        if let Some((_, known)) = refusal.split_once(&format!("{url} takes ")) {
            let known = known.split(';').next().unwrap().split(", ").filter(|it| *it != "none");
            findings.equal("parameters", parameters(&file, item), known.collect());
            compared += 1;
        }
    }
    findings.finish();
    assert!(compared >= 20, "the parameters of only {compared} paths were compared");
}
