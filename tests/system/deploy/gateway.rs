//! The chart's `examples/secured.yaml` as it runs: a gateway in front of a cluster, TLS between all
//! of them, and keys for two tenants.

use std::{collections::BTreeMap, net::IpAddr};

use serde_json::{Value, json};

use super::{
    chart,
    pods::{Pods, Secrets},
    rewrite,
};
use crate::{
    operations::{
        access::{Ask, FOREIGN, Keys, Needs, OWN, PATHS, clients, methods},
        tls::Authority,
    },
    support::{
        harness::{self, PATIENCE, TIMER_SPEEDUP, until, wait},
        tools,
    },
};

/// The paths for senders.
const SENDERS: &[&str] = &[
    "/opentelemetry.proto.collector.trace.v1.TraceService/Export",
    "/opentelemetry.proto.experimental.arrow.v1.ArrowTracesService/ArrowTraces",
    "/opentelemetry.proto.collector.logs.v1.LogsService/Export",
    "/v1/logs",
    "/otlp/v1/logs",
    "/v1/traces",
    "/otlp/v1/traces",
    "/jaeger/api/traces",
    "/zipkin/spans",
];

/// Returns the objects of the chart for the example, with the paths for operators and all receivers
/// of the gateway.
fn objects(helm: &std::path::Path) -> Vec<Value> {
    let example = std::fs::read(chart::folder().join("examples/secured.yaml")).unwrap();
    let mut values: Value = serde_yaml_ng::from_slice(&example).unwrap();
    let enabled = json!({ "enabled": true });
    let rules = values["ruler"]["rules"]["shop"].take();
    harness::merge(
        &mut values,
        json!({
            // No Alertmanager runs here.
            "ruler": { "alertmanagerUrl": null, "rules": { "shop": null, OWN: rules } },
            "traces": { "jaeger": { "thriftHttp": enabled }, "zipkin": enabled },
            // All addresses are numeric here, so the name server is never asked.
            "gateway": { "operations": true, "nginxConfig": { "resolver": "127.0.0.1" } },
        }),
    );
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(file.path(), values.to_string()).unwrap();
    chart::render(helm, file.path())
}

/// Returns each location of nginx with whether it is a whole path.
fn locations(objects: &[Value]) -> BTreeMap<String, bool> {
    let config = chart::of_kind(objects, "ConfigMap").find(|it| chart::name(it) == "skein-gateway");
    let files = config.unwrap()["data"].as_object().unwrap().values();
    let lines = files.flat_map(|text| text.as_str().unwrap().lines());
    let mut found = BTreeMap::new();
    for line in lines.filter_map(|line| line.trim().strip_prefix("location ")) {
        let words: Vec<&str> = line.split_whitespace().collect();
        let (path, is_whole) = match words[0] {
            "=" => (words[1], true),
            "^~" => (words[1], false),
            path => (path, false),
        };
        found.insert(path.to_owned(), is_whole);
    }
    // The gateway answers these paths itself.
    found.remove("/healthz").unwrap();
    found.remove("/").unwrap();
    found.insert("/".to_owned(), true);
    found
}

/// Requests each path with each kind of key. Returns the answers that were wrong.
fn refusals(ask: &Ask<'_>, keys: &Keys, locations: &BTreeMap<String, bool>) -> Vec<String> {
    let (mut wrong, mut unused) = (Vec::new(), locations.clone());
    let paths = PATHS.iter().map(|(_, path, needs)| ((*path).to_owned(), *needs));
    let senders = SENDERS.iter().map(|path| ((*path).to_owned(), Needs::Permission("write")));
    for (path, needs) in paths.chain(methods()).chain(senders) {
        let plain = path.split('?').next().unwrap();
        let fits = |(location, is_whole): (&String, &bool)| {
            if *is_whole { plain == location } else { plain.starts_with(location.as_str()) }
        };
        if locations.iter().any(fits) {
            wrong.extend(ask.check(keys, &path, needs));
            unused.retain(|location, is_whole| !fits((location, &*is_whole)));
        } else if ask.status(&path, keys.of("*", "read,admin"), "", Vec::new()) != 0 {
            wrong.push(format!("{path} passes the gateway"));
        }
    }
    wrong.extend(unused.into_keys().map(|location| format!("{location} was not tried")));
    wrong
}

#[test]
fn two_tenants_share_a_cluster_behind_a_gateway() {
    let (helm, python) = (tools::program("helm"), tools::python());
    let nginx = tools::required(rewrite::nginx_version());

    let (network, authority) = (rewrite::network(), Authority::new());
    let addresses = (1..10).map(|number| format!("{network}.{number}"));
    let names: Vec<String> = addresses.chain(["skein".to_owned()]).collect();
    let certificate = || {
        let (certificate, key) = authority.sign_for(&names);
        let authority = authority.certificate();
        BTreeMap::from([("tls.crt", certificate), ("tls.key", key), ("ca.crt", authority)])
    };
    let mut keys = Keys::new();
    keys.add(FOREIGN, "read,write", &[]);
    let key_file = std::fs::read_to_string(keys.file()).unwrap();
    let secrets = Secrets::from([
        ("skein-tls", certificate()),
        ("skein-gateway-tls", certificate()),
        ("skein-keys", BTreeMap::from([("keys.yaml", key_file)])),
    ]);
    let folder = tempfile::tempdir().unwrap();
    let settings = json!({
        "storage": { "trace": { "backend": "local", "s3": null, "local": { "path": folder.path() } } },
        "cluster": { "timer_speedup": TIMER_SPEEDUP },
        "access": { "trusted_gateways": ["127.0.0.0/8"] },
    });
    let objects = objects(&helm);
    let mut pods = Pods::start(&objects, &network, &secrets, &settings, nginx);

    let (http, grpc) = clients(Some(&authority.certificate()));
    let gateway = pods.addresses["skein-gateway"].clone();
    let ready: Vec<String> = pods
        .addresses
        .values()
        .map(|address| {
            if *address == gateway {
                format!("https://{address}:8080/healthz")
            } else {
                format!("https://{address}:3200/ready")
            }
        })
        .collect();
    until("all processes to be ready", PATIENCE, || {
        pods.check();
        let is_ready = |url: &String| wait(async { http.get(url).send().await });
        ready.iter().all(|url| is_ready(url).is_ok_and(|answer| answer.status() == 200))
    });

    // Requests with a key get through, and see only the tenant of the key.
    let (queries, spans) = (format!("https://{gateway}:8080"), format!("https://{gateway}:4317"));
    let file = folder.path().join("ca.crt");
    std::fs::write(&file, authority.certificate()).unwrap();
    let own = format!("{OWN}:{}", keys.of(OWN, "read,write"));
    let foreign = keys.of(FOREIGN, "read,write");
    let refused = [format!("{OWN}:{foreign}"), format!("{OWN}:wrong")];
    let arguments: [&str; 8] = [
        &queries,
        &spans,
        file.to_str().unwrap(),
        &own,
        "grpc",
        &format!("{FOREIGN}:{foreign}"),
        &refused[0],
        &refused[1],
    ];
    let told = tools::run_python(&python, include_str!("gateway.py"), &arguments);
    assert!(told.ends_with("all right\n"), "{told}");

    // The log names the client, not the gateway.
    let root = reqwest::Certificate::from_pem(authority.certificate().as_bytes()).unwrap();
    let client = reqwest::Client::builder().no_proxy().timeout(PATIENCE).add_root_certificate(root);
    let client = client.local_address(IpAddr::from([127, 0, 0, 77])).build().unwrap();
    let search = client.get(format!("{queries}/api/search"));
    let streamed = client.post(format!("{queries}/tempopb.StreamingQuerier/Search"));
    for request in [search, streamed.header("Content-Type", "application/grpc")] {
        wait(async { request.send().await }).unwrap();
    }
    let log = pods.log("skein-query-frontend");
    for method in ["GET", "POST"] {
        let lines = log.lines().filter(|line| line.contains(&format!("method=\"{method}\"")));
        let named = lines.filter(|line| line.contains("client=127.0.0.77 gateway=")).count();
        assert_eq!(named, 1, "{method}: {log}");
    }

    // The query-frontend has Jaeger's own port. The port for senders has no search of Jaeger.
    let (key, frontend) = (keys.of(OWN, "read"), &pods.addresses["skein-query-frontend"]);
    let status =
        |to: String, path| Ask { http: &http, grpc: &grpc, to }.status(path, key, OWN, vec![]);
    assert_eq!(status(format!("https://{frontend}:16686"), "/api/services"), 200);
    assert_eq!(status(spans, "/jaeger/api/traces?service=a"), 0);

    // Requests without a valid key are refused on every path.
    let ask = Ask { http: &http, grpc: &grpc, to: queries };
    let wrong = refusals(&ask, &keys, &locations(&objects));
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
}
