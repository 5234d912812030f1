//! Keys, permissions and tenants: every path, gRPC method and receiver is called with a wrong key, with
//! a missing right, and for a foreign tenant. The lists of paths, methods and receivers come from
//! the server and its sources. So a new path, method or receiver fails a test until it has a line
//! here.

mod tokens;

use std::{
    collections::{BTreeMap, BTreeSet},
    net::SocketAddr,
    path::{Path, PathBuf},
    sync::Arc,
};

use arrow::{
    array::{ArrayRef, FixedSizeBinaryArray, RecordBatch},
    ipc::writer::StreamWriter,
};
use base64::Engine;
use prost::Message;
use serde_json::{Value, json};
use skein_ingest::otel_arrow::table_kind::TableKind;
use skein_proto::otel_arrow::{ArrowPayload, BatchArrowRecords, BatchStatus};
use tempfile::TempDir;

use crate::{
    clients::cli::{run, stdout},
    support::{
        harness::{self, Client, PATIENCE, Reply, Server, until, wait},
        tools::{python, run_python},
    },
};

/// The tenant for which the keys are valid, and another one.
pub const OWN: &str = "own";
pub const FOREIGN: &str = "foreign";

/// The key or right that a request needs.
#[derive(Debug, Clone, Copy)]
pub enum Needs {
    /// No key.
    Nothing,
    /// Any key for its tenant.
    AnyKey,
    /// A key with this permission for its tenant.
    Permission(&'static str),
    /// A key with `write` or `admin` for its tenant.
    WriteOrAdmin,
    /// A key with this permission for all tenants.
    ForAll(&'static str),
}
use Needs::{AnyKey, ForAll, Nothing, Permission, WriteOrAdmin};

/// Each path of the HTTP port as `/status/endpoints` shows it, an example, and what it needs.
pub const PATHS: &[(&str, &str, Needs)] = &[
    ("/", "/", Nothing),
    ("/ready", "/ready", Nothing),
    ("/login", "/login", Nothing),
    ("/logout", "/logout", Nothing),
    ("/ui/assets/{name}", "/ui/assets/a.js", Nothing),
    ("/grpc.health.v1.Health/{*method}", "/grpc.health.v1.Health/Check", Nothing),
    ("/ui", "/ui", AnyKey),
    ("/ui/", "/ui/", AnyKey),
    ("/ui/search", "/ui/search", AnyKey),
    ("/ui/trace/{id}", "/ui/trace/1", AnyKey),
    ("/ui/{*path}", "/ui/sql", AnyKey),
    ("/trace/{id}", "/trace/1", AnyKey),
    ("/api/echo", "/api/echo", AnyKey),
    ("/api/status/buildinfo", "/api/status/buildinfo", AnyKey),
    ("/api/receivers", "/api/receivers", AnyKey),
    ("/api/identity", "/api/identity", AnyKey),
    ("/api/traces/{traceID}", "/api/traces/1", Permission("read")),
    ("/api/v2/traces/{traceID}", "/api/v2/traces/1", Permission("read")),
    ("/api/traces/{traceID}/keep", "/api/traces/1/keep", Permission("read")),
    ("/api/kept", "/api/kept", Permission("read")),
    ("/api/intake/rules", "/api/intake/rules", Permission("admin")),
    ("/api/intake/hash", "/api/intake/hash", Permission("read")),
    ("/api/erasures", "/api/erasures", Permission("read")),
    ("/api/erasures/{id}", "/api/erasures/1", Permission("read")),
    ("/api/deletions", "/api/deletions", Permission("admin")),
    ("/api/deletions/{id}", "/api/deletions/1", Permission("admin")),
    ("/api/deletions/{id}/cancel", "/api/deletions/1/cancel", Permission("admin")),
    ("/api/v2/traces/diff", "/api/v2/traces/diff?a=1&b=2", Permission("read")),
    ("/api/search", "/api/search", Permission("read")),
    ("/api/search/tags", "/api/search/tags", Permission("read")),
    ("/api/v2/search/tags", "/api/v2/search/tags", Permission("read")),
    ("/api/search/tag/{tagName}/values", "/api/search/tag/name/values", Permission("read")),
    ("/api/v2/search/tag/{tagName}/values", "/api/v2/search/tag/name/values", Permission("read")),
    ("/api/metrics/query", "/api/metrics/query?q={}|rate()", Permission("read")),
    ("/api/metrics/query_range", "/api/metrics/query_range?q={}|rate()", Permission("read")),
    ("/api/changes", "/api/changes", Permission("read")),
    ("/api/conversations", "/api/conversations", Permission("read")),
    ("/api/conversation", "/api/conversation?id=a", Permission("read")),
    ("/api/differences", "/api/differences?q={}", Permission("read")),
    ("/api/sql", "/api/sql?q=SELECT%201", Permission("read")),
    ("/api/queries/{name}", "/api/queries/a", Permission("read")),
    ("/api/tail", "/api/tail?q=", Permission("read")),
    ("/api/requests", "/api/requests?start=1700000000&end=1700000060", Permission("read")),
    ("/api/traceql", "/api/traceql?q={}", Permission("read")),
    ("/api/traceql/rewrite", "/api/traceql/rewrite?q={}", Permission("read")),
    ("/api/traceql/typed", "/api/traceql/typed?q=a", Permission("read")),
    ("/api/mcp", "/api/mcp", Permission("read")),
    ("/prometheus/api/v1/rules", "/prometheus/api/v1/rules", Permission("read")),
    ("/prometheus/api/v1/alerts", "/prometheus/api/v1/alerts", Permission("read")),
    ("/prometheus/api/v1/status/buildinfo", "/prometheus/api/v1/status/buildinfo", AnyKey),
    ("/api/advice", "/api/advice", Permission("read")),
    ("/jaeger/api/services", "/jaeger/api/services", Permission("read")),
    (
        "/jaeger/api/services/{service}/operations",
        "/jaeger/api/services/a/operations",
        Permission("read"),
    ),
    ("/jaeger/api/operations", "/jaeger/api/operations?service=a", Permission("read")),
    ("/jaeger/api/traces", "/jaeger/api/traces?service=a", Permission("read")),
    ("/jaeger/api/traces/{traceID}", "/jaeger/api/traces/1", Permission("read")),
    ("/jaeger/api/dependencies", "/jaeger/api/dependencies", Permission("read")),
    ("/jaeger/api/archive/{traceID}", "/jaeger/api/archive/1", WriteOrAdmin),
    ("/jaeger/api/metrics/{name}", "/jaeger/api/metrics/calls", Permission("read")),
    ("/jaeger/api/v3/capabilities", "/jaeger/api/v3/capabilities", Permission("read")),
    ("/jaeger/api/v3/spans", "/jaeger/api/v3/spans", Permission("read")),
    ("/jaeger/api/v3/services", "/jaeger/api/v3/services", Permission("read")),
    ("/jaeger/api/v3/operations", "/jaeger/api/v3/operations?service=a", Permission("read")),
    ("/jaeger/api/v3/traces", "/jaeger/api/v3/traces", Permission("read")),
    ("/jaeger/api/v3/traces/{traceID}", "/jaeger/api/v3/traces/1", Permission("read")),
    ("/jaeger/api/v3/trace-summaries", "/jaeger/api/v3/trace-summaries", Permission("read")),
    ("/jaeger/api/v3/dependencies", "/jaeger/api/v3/dependencies", Permission("read")),
    ("/api/overrides", "/api/overrides", Permission("read")),
    ("/metrics-generator/metrics", "/metrics-generator/metrics", Permission("read")),
    ("/tempopb.StreamingQuerier/{*method}", "/tempopb.StreamingQuerier/Search", Permission("read")),
    (
        "/arrow.flight.protocol.FlightService/{*method}",
        "/arrow.flight.protocol.FlightService/DoGet",
        Permission("read"),
    ),
    ("/metrics", "/metrics", ForAll("read")),
    ("/status", "/status", ForAll("admin")),
    ("/status/{section}", "/status/config", ForAll("admin")),
    ("/status/overrides", "/status/overrides", ForAll("admin")),
    ("/status/overrides/{tenant}", "/status/overrides/own", ForAll("admin")),
    ("/status/backendscheduler", "/status/backendscheduler", ForAll("admin")),
    ("/status/usage-stats", "/status/usage-stats", ForAll("admin")),
    ("/distributor/ring", "/distributor/ring", ForAll("admin")),
    ("/ingester/ring", "/ingester/ring", ForAll("admin")),
    ("/metrics-generator/ring", "/metrics-generator/ring", ForAll("admin")),
    ("/compactor/ring", "/compactor/ring", ForAll("admin")),
    ("/live-store/ring", "/live-store/ring", ForAll("admin")),
    ("/backend-worker/ring", "/backend-worker/ring", ForAll("admin")),
    ("/partition-ring", "/partition-ring", ForAll("admin")),
    ("/partition/ring", "/partition/ring", ForAll("admin")),
    ("/memberlist", "/memberlist", ForAll("admin")),
    ("/flush", "/flush", ForAll("admin")),
    ("/shutdown", "/shutdown", ForAll("admin")),
    ("/ingester/shutdown", "/ingester/shutdown", ForAll("admin")),
];

/// The gRPC methods that need something else than the permission to read.
const METHODS: &[(&str, Needs)] = &[("Handshake", AnyKey), ("DoPut", AnyKey)];

/// Each receiver by its name in the output of the server, with an example of its paths.
const RECEIVERS: &[(&str, &str)] = &[
    ("otlp grpc", "/opentelemetry.proto.collector.trace.v1.TraceService/Export"),
    ("otlp grpc", "/opentelemetry.proto.experimental.arrow.v1.ArrowTracesService/ArrowTraces"),
    ("otlp http", "/v1/traces"),
    ("jaeger grpc", "/jaeger.api_v2.CollectorService/PostSpans"),
    ("jaeger thrift_http", "/api/traces"),
    ("zipkin", "/api/v2/spans"),
    ("opencensus", "/opencensus.proto.agent.trace.v1.TraceService/Export"),
];

/// Keys that `skein key new` has made.
pub struct Keys {
    folder: TempDir,
    keys: BTreeMap<String, String>,
}

impl Keys {
    /// Makes a key for each permission, and one for each pair of permissions, for one tenant and for all.
    pub fn new() -> Self {
        let mut keys = Self { folder: TempDir::new().unwrap(), keys: BTreeMap::new() };
        for tenant in [OWN, "*"] {
            for permissions in ["read", "write", "admin", "write,admin", "read,admin", "read,write"]
            {
                keys.add(tenant, permissions, &[]);
            }
        }
        keys
    }

    pub fn file(&self) -> PathBuf {
        self.folder.path().join("keys.yaml")
    }

    pub fn add(&mut self, tenant: &str, permissions: &str, more: &[&str]) {
        let file = self.file();
        let name = format!("{tenant}:{permissions}");
        let new = ["key", "new", &name, "--tenant", tenant, "--right", permissions, "--file"];
        let made = run(&[&new[..], &[file.to_str().unwrap()], more].concat());
        assert!(made.status.success(), "{made:?}");
        self.keys.insert(name, stdout(&made).trim().to_owned());
    }

    pub fn of(&self, tenant: &str, permissions: &str) -> &str {
        &self.keys[&format!("{tenant}:{permissions}")]
    }

    /// Returns a key that has all other permissions.
    fn without(&self, tenant: &str, permission: &str) -> &str {
        let others = match permission {
            "read" => "write,admin",
            "write" => "read,admin",
            _ => "read,write",
        };
        self.of(tenant, others)
    }
}

pub fn start(keys: &Path, overlay: Value) -> Server {
    let endpoint = json!({ "endpoint": "127.0.0.1:0" });
    let folder = keys.parent().unwrap();
    let mut settings = json!({
        "access": { "key_file": keys },
        "query_frontend": { "mcp_server": { "enabled": true } },
        "distributor": { "receivers": {
            "jaeger": { "protocols": { "grpc": endpoint, "thrift_http": endpoint } },
            "zipkin": endpoint,
            "opencensus": endpoint,
        } },
        "overrides": { "user_configurable_overrides": {
            "enabled": true,
            "client": { "backend": "local", "local": { "path": folder.join("overrides") } },
        } },
    });
    harness::merge(&mut settings, overlay);
    Server::start(settings)
}

/// The clients for HTTP and gRPC, and the address that they ask.
pub struct Ask<'a> {
    pub http: &'a reqwest::Client,
    pub grpc: &'a reqwest::Client,
    /// The address, with `http://` or `https://`.
    pub to: String,
}

impl Ask<'_> {
    /// Returns the HTTP status, with a key and a tenant unless they are empty. For gRPC, returns
    /// the status that means the same. If a gateway answers instead of Skein, returns 0.
    pub fn status(&self, path: &str, key: &str, tenant: &str, body: Vec<u8>) -> u16 {
        let is_grpc = path.trim_start_matches('/').split('/').next().unwrap().contains('.');
        let client = if is_grpc { self.grpc } else { self.http };
        let url = format!("{}{path}", self.to);
        let is_receiver = ["/v1/traces", "/v1/logs", "/spans", "/api/traces"]
            .iter()
            .any(|end| path.ends_with(end));
        let mut request = if is_grpc || is_receiver { client.post(url) } else { client.get(url) };
        if is_grpc {
            let mut framed = vec![0];
            framed.extend((body.len() as u32).to_be_bytes());
            framed.extend(body);
            request = request.header("Content-Type", "application/grpc").body(framed);
        }
        if !key.is_empty() {
            request = request.bearer_auth(key);
        }
        if !tenant.is_empty() {
            request = request.header("X-Scope-OrgID", tenant);
        }
        let answer = wait(async { request.send().await }).unwrap();
        let status = match answer.headers().get("grpc-status").and_then(|code| code.to_str().ok()) {
            Some("16") => 401,
            Some("7") => 403,
            _ => answer.status().as_u16(),
        };
        if status < 400 {
            return status;
        }
        let text = wait(answer.text()).unwrap_or_default();
        if text.contains("<center>nginx") { 0 } else { status }
    }

    /// Sends a request with each kind of key. Returns the answers that were wrong.
    pub fn check(&self, keys: &Keys, path: &str, needs: Needs) -> Vec<String> {
        let mut wrong = Vec::new();
        let mut expect = |what: &str, key: &str, tenant: &str, expected: Option<u16>| {
            let status = self.status(path, key, tenant, Vec::new());
            let is_right = match expected {
                Some(expected) => status == expected,
                None => !matches!(status, 0 | 401 | 403),
            };
            if !is_right {
                wrong.push(format!("{path} {needs:?} {what}: {status}"));
            }
        };
        if let Nothing = needs {
            expect("without a key", "", "", None);
            return wrong;
        }
        expect("without a key", "", OWN, Some(401));
        expect("with an unknown key", "skein_unknown", OWN, Some(401));
        match needs {
            Nothing => {}
            AnyKey => {
                expect("for a foreign tenant", keys.of(OWN, "read"), FOREIGN, Some(403));
                expect("with a key", keys.of(OWN, "admin"), OWN, None);
            }
            Permission(permission) => {
                expect("without the right", keys.without(OWN, permission), OWN, Some(403));
                expect("for a foreign tenant", keys.of(OWN, permission), FOREIGN, Some(403));
                expect("for two tenants", keys.of(OWN, permission), "own|foreign", Some(403));
                expect("with the right", keys.of(OWN, permission), OWN, None);
            }
            WriteOrAdmin => {
                expect("without the right", keys.of(OWN, "read"), OWN, Some(403));
                for permission in ["write", "admin"] {
                    expect("for a foreign tenant", keys.of(OWN, permission), FOREIGN, Some(403));
                    expect("for two tenants", keys.of(OWN, permission), "own|foreign", Some(403));
                    expect("with the right", keys.of(OWN, permission), OWN, None);
                }
            }
            ForAll(permission) => {
                expect("without the right", keys.without("*", permission), "", Some(403));
                expect("for one tenant", keys.of(OWN, permission), OWN, Some(403));
                // Do not stop the server here, because later checks need it.
                if !path.ends_with("shutdown") {
                    expect("with the right", keys.of("*", permission), "", None);
                }
            }
        }
        wrong
    }
}

/// Returns a client for HTTP and one for gRPC, which trust this certificate of an authority.
pub fn clients(authority: Option<&str>) -> (reqwest::Client, reqwest::Client) {
    let root = authority.map(|pem| reqwest::Certificate::from_pem(pem.as_bytes()).unwrap());
    let builder = || {
        let builder = reqwest::Client::builder().no_proxy().timeout(PATIENCE);
        root.iter().cloned().fold(builder, reqwest::ClientBuilder::add_root_certificate)
    };
    let http = builder().redirect(reqwest::redirect::Policy::none());
    (http.build().unwrap(), builder().http2_prior_knowledge().build().unwrap())
}

fn url(address: SocketAddr) -> String {
    format!("http://{address}")
}

fn get(client: &Client, path: &str, headers: &[(&str, &str)]) -> Reply {
    wait(client.request("GET", path, &[], headers, Vec::new()))
}

/// Returns the methods of both gRPC services, from the definition of the first and from the
/// implementation of the second, which Rust requires to be complete.
pub fn methods() -> Vec<(String, Needs)> {
    let proto = include_str!("../../proto/proto/tempo.proto");
    let querier = proto.lines().filter_map(|line| line.trim().strip_prefix("rpc "));
    let querier = querier
        .map(|rest| format!("/tempopb.StreamingQuerier/{}", rest.split('(').next().unwrap()));
    let service = include_str!("../../flight/src/sql/service.rs");
    let (_, service) = service.split_once("impl FlightService for FlightSql {").unwrap();
    let (service, _) = service.split_once("\n}\n").unwrap();
    let flight = service.lines().filter_map(|line| line.strip_prefix("    async fn "));
    let flight = flight.map(|rest| {
        let name = rest.split('(').next().unwrap();
        let words = name.split('_').map(|word| word[..1].to_uppercase() + &word[1..]);
        format!("/arrow.flight.protocol.FlightService/{}", words.collect::<String>())
    });
    let methods: Vec<_> = querier.chain(flight).collect();
    assert_eq!(methods.len(), 7 + 10, "{methods:?}");
    let needs = |method: &str| {
        METHODS
            .iter()
            .find(|(name, _)| method.ends_with(name))
            .map_or(Permission("read"), |it| it.1)
    };
    methods.into_iter().map(|method| (method.clone(), needs(&method))).collect()
}

#[test]
fn nobody_gets_further_than_their_key() {
    let keys = Keys::new();
    let server = start(&keys.file(), json!({}));
    let client = server.client();
    let (http, grpc) = clients(None);
    let mut wrong = Vec::new();

    let key = format!("Bearer {}", keys.of("*", "admin"));
    let endpoints = get(client, "/status/endpoints", &[("Authorization", &key)]);
    let text = endpoints.text();
    let served: BTreeSet<&str> = text.lines().filter(|line| line.starts_with('/')).collect();
    let known: BTreeSet<&str> = PATHS.iter().map(|(path, ..)| *path).collect();
    assert_eq!(served, known, "each path needs a line in PATHS");

    let api = Ask { http: &http, grpc: &grpc, to: url(client.addresses.http) };
    for (_, path, needs) in PATHS {
        wrong.extend(api.check(&keys, path, *needs));
    }
    // The gRPC port serves the same.
    let other = Ask { http: &http, grpc: &grpc, to: url(client.addresses.grpc) };
    for (method, needs) in methods() {
        wrong.extend(api.check(&keys, &method, needs));
        wrong.extend(other.check(&keys, &method, needs));
    }
    for path in ["/api/search", "//api//search", "/flush", "//flush", "/unknown", "/debug/pprof"] {
        if other.status(path, "", OWN, Vec::new()) != 401 {
            wrong.push(format!("{path} on the gRPC port"));
        }
    }

    let stdout = server.stdout();
    let listening = stdout.iter().filter_map(|line| {
        let (name, address) = line.strip_prefix("skein: ")?.split_once(" listening on ")?;
        Some((name, address.trim().parse::<SocketAddr>().unwrap()))
    });
    let receivers: BTreeMap<&str, SocketAddr> =
        listening.filter(|(name, _)| !matches!(*name, "http" | "grpc")).collect();
    let known: BTreeSet<&str> = RECEIVERS.iter().map(|(name, _)| *name).collect();
    assert_eq!(receivers.keys().copied().collect::<BTreeSet<_>>(), known, "see RECEIVERS");
    for (name, path) in RECEIVERS {
        let receiver = Ask { http: &http, grpc: &grpc, to: url(receivers[name]) };
        wrong.extend(receiver.check(&keys, path, Permission("write")));
    }
    // Browsers ask without a key whether a page may send a request (CORS). On a port for gRPC, the
    // method OPTIONS must not let the request itself through.
    let to = receivers["otlp grpc"];
    let export = format!("http://{to}{}", RECEIVERS[0].1);
    let question = grpc.request(reqwest::Method::OPTIONS, export);
    let question = question.header("Access-Control-Request-Method", "POST");
    let question = question.header("Content-Type", "application/grpc");
    let answer = wait(async { question.send().await }).unwrap();
    assert_eq!(answer.headers().get("grpc-status").unwrap(), "16");

    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
    let log = server.log();
    assert!(log.contains("rejected a request") && log.contains("own:read"), "{log}");
    for key in keys.keys.values() {
        assert!(!log.contains(key), "the log has a key");
    }
    assert!(!log.contains("skein_unknown"), "the log has what somebody sent as a key");
}

/// `Action` of Flight.proto.
#[derive(Clone, PartialEq, Message)]
struct Action {
    #[prost(string, tag = "1")]
    r#type: String,
}

/// `FlightData` of Flight.proto, with only a descriptor.
#[derive(Clone, PartialEq, Message)]
struct FlightData {
    #[prost(message, optional, tag = "1")]
    descriptor: Option<FlightDescriptor>,
}

/// `FlightDescriptor` of Flight.proto. The type 1 is a path.
#[derive(Clone, PartialEq, Message)]
struct FlightDescriptor {
    #[prost(int32, tag = "1")]
    r#type: i32,
    #[prost(string, repeated, tag = "3")]
    path: Vec<String>,
}

#[test]
fn the_body_of_a_flight_call_can_need_another_permission() {
    let keys = Keys::new();
    let server = start(&keys.file(), json!({}));
    let (http, grpc) = clients(None);
    let api = Ask { http: &http, grpc: &grpc, to: url(server.client().addresses.grpc) };
    let flush = Action { r#type: "flush".into() }.encode_to_vec();
    let sessions = Action { r#type: "CloseSession".into() }.encode_to_vec();
    let descriptor = FlightDescriptor { r#type: 1, path: vec!["spans".into()] };
    let spans = FlightData { descriptor: Some(descriptor) }.encode_to_vec();
    for (method, body, permissions, is_allowed) in [
        ("DoAction", &sessions, "read", true),
        ("DoAction", &flush, "read,write", false),
        ("DoAction", &flush, "read,admin", true),
        ("DoPut", &spans, "read,admin", false),
        ("DoPut", &spans, "write", true),
    ] {
        let path = format!("/arrow.flight.protocol.FlightService/{method}");
        let status = api.status(&path, keys.of(OWN, permissions), OWN, body.clone());
        assert_eq!(status != 403, is_allowed, "{method} {permissions}: {status}");
    }
}

#[test]
fn a_flush_over_flight_is_logged_with_its_client_key_and_tenant() {
    let keys = Keys::new();
    let server = start(&keys.file(), json!({}));
    let (http, grpc) = clients(None);
    let api = Ask { http: &http, grpc: &grpc, to: url(server.client().addresses.grpc) };
    let path = "/arrow.flight.protocol.FlightService/DoAction";
    let flush = Action { r#type: "flush".into() }.encode_to_vec();
    for (permissions, expected) in [("read,write", 403), ("read,admin", 200)] {
        assert_eq!(api.status(path, keys.of(OWN, permissions), OWN, flush.clone()), expected);
    }
    let log = server.log();
    let is_flush = |line: &&str| line.contains("admitted an administrative request to flush");
    let lines: Vec<&str> = log.lines().filter(is_flush).collect();
    assert_eq!(lines.len(), 1, "{log}");
    for part in ["client=127.0.0.1", "own:read,admin", r#"tenant="own""#] {
        assert!(lines[0].contains(part), "{part}: {log}");
    }
}

/// The Flight actions, with the permission that each needs beside `read`.
const ACTIONS: [(&str, Option<&str>); 10] = [
    ("CreatePreparedStatement", None),
    ("ClosePreparedStatement", None),
    ("CancelQuery", None),
    ("CancelFlightInfo", None),
    ("SetSessionOptions", None),
    ("GetSessionOptions", None),
    ("CloseSession", None),
    ("flush", Some("admin")),
    ("explain", None),
    ("advice", None),
];

#[test]
fn every_flight_action_and_mcp_tool_has_a_declared_permission() {
    let keys = Keys::new();
    let server = start(&keys.file(), json!({}));
    let (http, grpc) = clients(None);
    let api = Ask { http: &http, grpc: &grpc, to: url(server.client().addresses.grpc) };
    let method = |name: &str| format!("/arrow.flight.protocol.FlightService/{name}");

    let list = grpc.post(format!("{}{}", api.to, method("ListActions")));
    let list = list.header("Content-Type", "application/grpc").bearer_auth(keys.of(OWN, "read"));
    let frames = wait(async { list.body(vec![0; 5]).send().await.unwrap().bytes().await }).unwrap();
    let mut listed = Vec::new();
    let mut rest = &frames[..];
    while let Some(([_, length @ ..], after)) = rest.split_first_chunk::<5>() {
        let message;
        (message, rest) = after.split_at(u32::from_be_bytes(*length) as usize);
        // `ActionType` has its name in the same field as `Action`.
        listed.push(Action::decode(message).unwrap().r#type);
    }
    assert_eq!(listed, ACTIONS.map(|(name, _)| name), "each action needs a line in ACTIONS");
    for (name, permission) in ACTIONS {
        let action = Action { r#type: name.into() }.encode_to_vec();
        let status =
            |rights| api.status(&method("DoAction"), keys.of(OWN, rights), OWN, action.clone());
        assert_eq!(status("write,admin"), 403, "{name}");
        assert_eq!(status("read,write") == 403, permission.is_some(), "{name}");
        assert_ne!(status("read,admin"), 403, "{name}");
    }

    // `/api/mcp` needs only `read`, so a tool that changes something needs a check of its own.
    let key = format!("Bearer {}", keys.of(OWN, "read"));
    let headers = [("Authorization", key.as_str()), ("Content-Type", "application/json")];
    let list = json!({ "jsonrpc": "2.0", "id": 1, "method": "tools/list" }).to_string();
    let tools =
        wait(server.client().request("POST", "/api/mcp", &[], &headers, list.into())).json();
    let tools = tools["result"]["tools"].as_array().unwrap();
    let names: Vec<&str> = tools.iter().map(|tool| tool["name"].as_str().unwrap()).collect();
    let read_only = "get-changes rank-differences explain-trace read-conversation sql-query traceql-search \
        traceql-metrics-instant traceql-metrics-range get-trace traces-diff get-attribute-names \
        get-attribute-values docs-traceql docs-config";
    assert_eq!(names.join(" "), read_only, "each tool must be declared to only read");
}

#[test]
fn a_client_learns_who_it_is_and_its_browser_keeps_nothing() {
    let keys = Keys::new();
    let server = start(&keys.file(), json!({}));
    let ask = |tenant, path| {
        let cookie = format!("skein_key={}", keys.of(tenant, "read,admin"));
        get(server.client(), path, &[("Cookie", &cookie), ("X-Scope-OrgID", OWN)])
    };
    let own = ask(OWN, "/api/identity").json();
    let expected = json!({
        "name": "own:read,admin", "id": own["id"], "tenants": [OWN], "rights": ["read", "admin"],
    });
    assert_eq!(own, expected);
    let all = ask("*", "/api/identity").json();
    assert_eq!(all["tenants"], json!(["*"]));
    assert!(own["id"].is_string() && own["id"] != all["id"], "{own} {all}");
    for path in ["/ui/", "/api/search"] {
        assert_eq!(ask(OWN, path).header("cache-control"), "no-store", "{path}");
    }

    let (http, _) = clients(None);
    let log_out = |site| {
        let request = http.get(url(server.client().addresses.http) + "/logout");
        wait(async { request.header("Sec-Fetch-Site", site).send().await }).unwrap()
    };
    assert_eq!(log_out("same-origin").headers()["clear-site-data"], r#""cache", "storage""#);
    assert_eq!(log_out("cross-site").status(), 403);
}

/// Returns a batch of OTel-Arrow with one span. Only the batch itself names the tenant.
pub fn arrow_batch(tenant: &str) -> Vec<u8> {
    let id = |length: usize| {
        let ids = FixedSizeBinaryArray::try_from_iter([vec![1; length]].into_iter());
        Arc::new(ids.unwrap()) as ArrayRef
    };
    let spans = RecordBatch::try_from_iter([("trace_id", id(16)), ("span_id", id(8))]).unwrap();
    let mut writer = StreamWriter::try_new(Vec::new(), spans.schema_ref()).unwrap();
    writer.write(&spans).unwrap();
    let record = writer.into_inner().unwrap().into();
    // HPACK encodes the header as 0 (the receiver need not remember it), the length of the name
    // (13), the name, the length of the value, and the value.
    let headers =
        [&[0, 13], &b"x-scope-orgid"[..], &[tenant.len() as u8], tenant.as_bytes()].concat();
    let payload = ArrowPayload { schema_id: "1".into(), kind: TableKind::Spans as i32, record };
    let arrow_payloads = vec![payload];
    BatchArrowRecords { batch_id: 7, arrow_payloads, headers: headers.into() }.encode_to_vec()
}

#[test]
fn a_batch_cannot_name_a_foreign_tenant() {
    let keys = Keys::new();
    let server = start(&keys.file(), json!({}));
    let (_, grpc) = clients(None);
    let stdout = server.stdout();
    let to = stdout.iter().find_map(|line| line.strip_prefix("skein: otlp grpc listening on "));
    let url = format!("http://{}{}", to.unwrap().trim(), RECEIVERS[1].1);
    for (tenant, expected) in [(OWN, 0), (FOREIGN, 16)] {
        let batch = arrow_batch(tenant);
        let frame = [&[0][..], &(batch.len() as u32).to_be_bytes(), &batch].concat();
        let request = grpc.post(&url).header("Content-Type", "application/grpc").body(frame);
        let request = request.bearer_auth(keys.of(OWN, "write"));
        let answer = wait(async { request.send().await.unwrap().bytes().await }).unwrap();
        let status = BatchStatus::decode(&answer[5..]).unwrap();
        assert_eq!((status.batch_id, status.status_code), (7, expected), "{status:?}");
    }
}

/// Returns an OTLP request with one span, as JSON.
pub fn span(trace: char) -> Vec<u8> {
    let span = json!({
        "traceId": trace.to_string().repeat(32), "spanId": "1".repeat(16), "name": "n",
        "startTimeUnixNano": "1700000000000000000", "endTimeUnixNano": "1700000001000000000",
    });
    let scopes = json!([{ "spans": [span] }]);
    json!({ "resourceSpans": [{ "scopeSpans": scopes }] }).to_string().into_bytes()
}

#[test]
fn a_refused_request_is_logged_with_the_client_behind_a_gateway() {
    let keys = Keys::new();
    // The connections of the test come from 127.0.0.1. The other addresses are for documentation.
    let logged = |gateways: &[&str]| {
        let server = start(&keys.file(), json!({ "access": { "trusted_gateways": gateways } }));
        let header = ("X-Forwarded-For", "203.0.113.9, 198.51.100.7");
        assert_eq!(get(server.client(), "/api/search", &[header]).status, 401);
        let login = wait(server.client().request("POST", "/login", &[], &[header], "key=a".into()));
        assert_eq!(login.status, 401);
        let log = server.log();
        let refusals = ["rejected a request ", "rejected a login "].map(|start| {
            let (_, rest) = log.split_once(start).unwrap();
            rest.lines().next().unwrap().to_owned()
        });
        refusals.join("\n")
    };
    let trusting = logged(&["127.0.0.0/8"]);
    for line in trusting.lines() {
        assert!(line.contains("198.51.100.7") && line.contains("gateway=\"127.0.0.1:"), "{line}");
        assert!(!line.contains("203.0.113.9"), "the client wrote this itself: {line}");
    }
    let others = logged(&["192.0.2.1"]);
    assert!(others.contains("127.0.0.1:") && !others.contains("198.51.100.7"), "{others}");
}

#[test]
fn requests_are_counted_by_the_name_of_their_key() {
    let keys = Keys::new();
    let server = start(&keys.file(), json!({}));
    let ask = |permissions: &str, path: &str| {
        let key = format!("Bearer {}", keys.of("*", permissions));
        get(server.client(), path, &[("Authorization", &key), ("X-Scope-OrgID", OWN)])
    };
    (0..3).for_each(|_| assert_eq!(ask("read", "/api/search").status, 200));
    assert_eq!(ask("write", "/api/search").status, 403);
    let metrics = ask("read,write", "/metrics").text();
    for (name, requests) in [("*:read", 3), ("*:write", 0), ("*:read,write", 1)] {
        let line = format!("skein_requests_admitted_total{{key=\"{name}\"}} {requests}\n");
        assert!(metrics.contains(&line), "{line}");
    }
}

/// Returns the header for a user and a password.
fn basic(user: &str, password: &str) -> String {
    let text = base64::prelude::BASE64_STANDARD.encode(format!("{user}:{password}"));
    format!("Basic {text}")
}

#[test]
fn senders_and_grafana_need_no_header_for_their_tenant() {
    let mut keys = Keys::new();
    let server = start(&keys.file(), json!({}));
    let client = server.client();
    let write = format!("Bearer {}", keys.of(OWN, "write"));
    let headers = [("Content-Type", "application/json"), ("Authorization", write.as_str())];
    assert_eq!(wait(client.post(&headers, span('a'))).unwrap().status, 200);
    let trace = format!("/api/traces/{}", "a".repeat(32));
    let status =
        |authorization: &str| get(client, &trace, &[("Authorization", authorization)]).status;
    // Clients send a key as a bearer token. Data sources of Grafana can also send it as the
    // password of a user who is called like the tenant.
    assert_eq!(status(&format!("Bearer {}", keys.of(OWN, "read"))), 200);
    assert_eq!(status(&basic(OWN, keys.of(OWN, "read"))), 200);
    assert_eq!(status(&basic(OWN, keys.of("*", "read"))), 200);
    assert_eq!(status(&basic(FOREIGN, keys.of("*", "read"))), 404);
    assert_eq!(status(&basic(FOREIGN, keys.of(OWN, "read"))), 403);
    // The server reads a new key while it runs. Each key has a limit of its own.
    keys.add(OWN, "read,write,admin", &["--requests-per-second", "1"]);
    let limited = format!("Bearer {}", keys.of(OWN, "read,write,admin"));
    until("a limit", PATIENCE, || status(&limited) == 429);
    assert_eq!(status(&format!("Bearer {}", keys.of(OWN, "read"))), 200);
    // The command line takes the key from the environment.
    let url = format!("http://{}", client.addresses.http);
    let query = |key: Option<&str>| {
        let mut command = std::process::Command::new(harness::binary());
        command.args([
            "query",
            "{ }",
            "--start",
            "2023-11-14",
            "--end",
            "2023-11-15",
            "--url",
            &url,
        ]);
        command.env_remove("SKEIN_KEY").envs(key.map(|key| ("SKEIN_KEY", key)));
        command.output().unwrap()
    };
    let found = query(Some(keys.of(OWN, "read")));
    assert!(found.status.success(), "{found:?}");
    let refused = query(None);
    let message = String::from_utf8_lossy(&refused.stderr);
    assert!(!refused.status.success() && message.contains("SKEIN_KEY"), "{message}");
}

#[cfg(feature = "system")]
mod system {
    use super::*;

    #[test]
    fn clients_of_other_projects_send_keys() {
        let python = python();
        let mut keys = Keys::new();
        keys.add(FOREIGN, "read", &[]);
        let server = start(&keys.file(), json!({}));
        let to = server.client().addresses;
        let addresses = [to.grpc, to.otlp_grpc, to.otlp_http].map(|address| address.to_string());
        let mut arguments: Vec<&str> = addresses.iter().map(String::as_str).collect();
        arguments.extend([OWN, keys.of(OWN, "read,write"), keys.of(FOREIGN, "read")]);
        assert_eq!(run_python(&python, include_str!("access.py"), &arguments).trim(), "done");
    }
}
