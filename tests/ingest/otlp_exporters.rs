//! Proves that exporters reach the receivers whatever compression, address and path they use.

use std::{
    net::{IpAddr, Ipv6Addr, SocketAddr, TcpListener, TcpStream},
    process::Command,
};

use prost::Message;
use serde_json::{Value, json};
use skein_proto::otlp::common::v1::any_value;
use tonic::{
    codegen::{Service, http},
    transport::Channel,
};

use crate::support::{
    harness::{self, Server, wait},
    otlp::{self, assert_same},
    tools,
};

const TENANT: &str = "senders";
const PROTOBUF: (&str, &str) = ("Content-Type", "application/x-protobuf");
const OF_TENANT: (&str, &str) = ("X-Scope-OrgID", TENANT);

/// Sends one trace with each compression that the exporters of OpenTelemetry's Python SDK offer,
/// over gRPC and HTTP, and prints what it sent.
const PYTHON_EXPORTERS: &str = r#"
import json, sys
import grpc
from opentelemetry.exporter.otlp.proto.grpc.trace_exporter import OTLPSpanExporter as GrpcExporter
from opentelemetry.exporter.otlp.proto.http import Compression
from opentelemetry.exporter.otlp.proto.http.trace_exporter import OTLPSpanExporter as HttpExporter
from opentelemetry.sdk.resources import Resource
from opentelemetry.sdk.trace import TracerProvider
from opentelemetry.sdk.trace.export import SimpleSpanProcessor
from opentelemetry.sdk.trace.export.in_memory_span_exporter import InMemorySpanExporter

grpc_address, http_address, tenant = sys.argv[1:]
headers = {"x-scope-orgid": tenant}
exporters = {f"grpc {c.name}": GrpcExporter(f"http://{grpc_address}", insecure=True, headers=headers, compression=c) for c in grpc.Compression}
# Addresses that were put together have slashes too many.
for compression, path in zip(Compression, ["/v1/traces", "//v1/traces", "/v1/traces/"], strict=True):
    exporters[f"http {compression.name}"] = HttpExporter(f"http://{http_address}{path}", headers=headers, compression=compression)
for name, exporter in exporters.items():
    memory = InMemorySpanExporter()
    provider = TracerProvider(resource=Resource({"service.name": name}))
    provider.add_span_processor(SimpleSpanProcessor(memory))
    tracer = provider.get_tracer("senders")
    with tracer.start_as_current_span("root"):
        for n in range(200):
            with tracer.start_as_current_span(f"child {n}", attributes={"n": n}):
                pass
    spans = memory.get_finished_spans()
    print(json.dumps({
        "exporter": name,
        "result": exporter.export(spans).name,
        "trace": f"{spans[0].context.trace_id:032x}",
        "spans": [[f"{s.context.span_id:016x}", s.name, s.start_time, s.end_time, s.attributes.get("n")] for s in spans],
    }))
"#;

/// Framed snappy (google/snappy, "framing_format.txt") of at most 64 KiB, as chunks that are not
/// compressed.
fn framed_snappy(plain: &[u8]) -> Vec<u8> {
    let crc = !plain.iter().fold(u32::MAX, |crc, byte| {
        (0..8).fold(crc ^ u32::from(*byte), |crc, _| {
            if crc & 1 == 1 { crc >> 1 ^ 0x82F6_3B78 } else { crc >> 1 }
        })
    });
    let masked = crc.rotate_right(15).wrapping_add(0xA282_EAD8);
    let length = (plain.len() as u32 + 4).to_le_bytes();
    [b"\xFF\x06\x00\x00sNaPpY\x01", &length[..3], &masked.to_le_bytes(), plain].concat()
}

/// The collector's exporter with `compression: snappy` over gRPC.
#[test]
fn snappy_over_grpc_arrives() {
    let server = Server::start(json!({}));
    let request = otlp::request(
        "collector",
        vec![otlp::span([3; 16], 1, 0, "work", 1_700_000_000_000_000_000, 10)],
    );
    let message = framed_snappy(&request.encode_to_vec());
    let frame = [&[1][..], &(message.len() as u32).to_be_bytes(), &message].concat();
    let address = server.client().addresses.otlp_grpc;
    let status = wait(async {
        let mut channel =
            Channel::from_shared(format!("http://{address}")).unwrap().connect().await.unwrap();
        std::future::poll_fn(|context| channel.poll_ready(context)).await.unwrap();
        let call = http::Request::post(format!(
            "http://{address}/opentelemetry.proto.collector.trace.v1.TraceService/Export"
        ))
        .header("content-type", "application/grpc")
        .header("te", "trailers")
        .header("grpc-encoding", "snappy")
        .header(OF_TENANT.0, OF_TENANT.1)
        .body(tonic::body::Body::new(axum::body::Body::from(frame)))
        .unwrap();
        let response = channel.call(call).await.unwrap();
        // A refused call has its status in the first headers. If the call succeeds, the status
        // comes after the message, and the first headers have none.
        response.headers().get("grpc-status").map(|status| status.to_str().unwrap().to_owned())
    });
    assert_eq!(status, None);
    assert_same(
        "snappy",
        &request.resource_spans,
        &wait(server.client().trace(TENANT, [3; 16])).unwrap(),
    );
}

#[test]
fn a_taken_port_is_named_at_the_start() {
    let held = TcpListener::bind("127.0.0.1:0").unwrap();
    let endpoint = held.local_addr().unwrap().to_string();
    let dir = tempfile::tempdir().unwrap();
    let mut settings = harness::standard_settings(dir.path());
    harness::merge(
        &mut settings,
        json!({"distributor": {"receivers": {"otlp": {"protocols": {"grpc": {"endpoint": endpoint}}}}}}),
    );
    let config = dir.path().join("skein.yaml");
    std::fs::write(&config, serde_yaml_ng::to_string(&settings).unwrap()).unwrap();
    let output = Command::new(harness::binary())
        .arg(format!("-config.file={}", config.display()))
        .output()
        .unwrap();
    let stderr = String::from_utf8_lossy(&output.stderr);
    assert!(!output.status.success());
    let expected = format!(
        "cannot listen on {endpoint}: address already in use: is another Skein, Tempo or collector running?"
    );
    assert!(stderr.contains(&expected), "{stderr}");
}

#[test]
fn pages_in_browsers_send_to_a_path_of_their_own() {
    let server = Server::start(
        json!({"distributor": {"receivers": {"otlp": {"protocols": {"http": {
            "traces_url_path": "frontend/v1/traces",
            "cors": {"allowed_origins": ["http://*"], "allowed_headers": ["x-scope-orgid"], "max_age": 600},
        }}}}}}),
    );
    let client = server.client();
    let page = ("Origin", "http://shop.example:3000");
    let ask = |method: &str, path: &str, headers: &[(&str, &str)], body: Vec<u8>| {
        wait(client.try_request(client.addresses.otlp_http, method, path, &[], headers, body))
            .unwrap()
    };
    let asked = [
        page,
        ("Access-Control-Request-Method", "POST"),
        ("Access-Control-Request-Headers", "content-type,x-scope-orgid"),
    ];
    let preflight = ask("OPTIONS", "/frontend/v1/traces", &asked, Vec::new());
    assert!((200..300).contains(&preflight.status), "{preflight:?}");
    assert_eq!(
        (
            preflight.header("access-control-allow-origin"),
            preflight.header("access-control-max-age")
        ),
        (page.1, "600")
    );
    assert!(
        preflight.header("access-control-allow-headers").contains("x-scope-orgid"),
        "{preflight:?}"
    );
    let request = otlp::request(
        "browser",
        vec![otlp::span([4; 16], 1, 0, "click", 1_700_000_000_000_000_000, 10)],
    );
    let sent =
        ask("POST", "/frontend/v1/traces", &[page, OF_TENANT, PROTOBUF], request.encode_to_vec());
    assert_eq!((sent.status, sent.header("access-control-allow-origin")), (200, page.1));
    assert_same("browser", &request.resource_spans, &wait(client.trace(TENANT, [4; 16])).unwrap());
    let elsewhere = ask("POST", "/v1/traces", &[OF_TENANT, PROTOBUF], request.encode_to_vec());
    assert_eq!(elsewhere.status, 404);
    assert!(
        elsewhere.text().starts_with("404 traces go to POST /frontend/v1/traces"),
        "{}",
        elsewhere.text()
    );
}

#[cfg(feature = "system")]
mod system {
    use super::*;

    #[test]
    fn the_python_exporters_arrive_with_every_compression() {
        let python = tools::python();
        let server = Server::start(json!({}));
        let client = server.client();
        let addresses = [client.addresses.otlp_grpc, client.addresses.otlp_http]
            .map(|address| address.to_string());
        let output =
            tools::run_python(&python, PYTHON_EXPORTERS, &[&addresses[0], &addresses[1], TENANT]);
        let sent: Vec<Value> =
            output.lines().map(|line| serde_json::from_str(line).unwrap()).collect();
        assert_eq!(sent.len(), 6, "three compressions over each protocol: {output}");
        for trace in sent {
            let exporter = trace["exporter"].as_str().unwrap();
            assert_eq!(trace["result"], "SUCCESS", "{exporter}");
            let id = u128::from_str_radix(trace["trace"].as_str().unwrap(), 16).unwrap();
            let returned = wait(client.trace(TENANT, id.to_be_bytes()))
                .unwrap_or_else(|| panic!("{exporter}: the trace is not there"));
            let mut spans = Vec::new();
            for resource_spans in &returned {
                let service = &resource_spans.resource.as_ref().unwrap().attributes[0];
                assert_eq!(
                    service.value.as_ref().unwrap().value,
                    Some(any_value::Value::StringValue(exporter.to_owned()))
                );
                for span in resource_spans.scope_spans.iter().flat_map(|scope| &scope.spans) {
                    let n = span
                        .attributes
                        .iter()
                        .find(|attribute| attribute.key == "n")
                        .and_then(|attribute| attribute.value.clone()?.value);
                    let n = match n {
                        Some(any_value::Value::IntValue(n)) => json!(n),
                        _ => Value::Null,
                    };
                    spans.push(json!([
                        otlp::hex(&span.span_id),
                        span.name,
                        span.start_time_unix_nano,
                        span.end_time_unix_nano,
                        n
                    ]));
                }
            }
            let mut expected = trace["spans"].as_array().unwrap().clone();
            [&mut spans, &mut expected]
                .into_iter()
                .for_each(|spans| spans.sort_by_key(Value::to_string));
            assert_eq!(spans, expected, "{exporter}");
        }
    }

    #[test]
    fn localhost_is_reached_over_ipv4_and_ipv6() {
        TcpListener::bind((Ipv6Addr::LOCALHOST, 0)).expect("this test needs IPv6");
        let server = Server::start(json!({
            "server": {"http_listen_address": "localhost", "grpc_listen_address": "localhost"},
            "distributor": {"receivers": {"otlp": {"protocols": {"grpc": {"endpoint": "localhost:0"}, "http": {"endpoint": ":0"}}}}},
        }));
        let addresses = server.client().addresses;
        for address in [addresses.http, addresses.grpc, addresses.otlp_grpc, addresses.otlp_http] {
            for ip in ["127.0.0.1", "::1"] {
                let address = SocketAddr::new(ip.parse::<IpAddr>().unwrap(), address.port());
                assert!(TcpStream::connect(address).is_ok(), "{address}");
            }
        }
        let to = SocketAddr::from((Ipv6Addr::LOCALHOST, addresses.otlp_http.port()));
        let request = otlp::request(
            "six",
            vec![otlp::span([6; 16], 1, 0, "work", 1_700_000_000_000_000_000, 10)],
        );
        let sent = server.client().try_request(
            to,
            "POST",
            "/v1/traces",
            &[],
            &[OF_TENANT, PROTOBUF],
            request.encode_to_vec(),
        );
        assert_eq!(wait(sent).unwrap().status, 200);
        let from = SocketAddr::from((Ipv6Addr::LOCALHOST, addresses.http.port()));
        let path = format!("/api/traces/{}", otlp::hex(&[6; 16]));
        let read = server.client().try_request(from, "GET", &path, &[], &[OF_TENANT], Vec::new());
        assert_eq!(wait(read).unwrap().status, 200);
    }
}
