//! Clients that send nothing, or stop in the middle of a request.

use std::{
    io::{BufRead, BufReader, ErrorKind, Read, Write},
    net::{SocketAddr, TcpStream},
    process::{Child, Command, Stdio},
};

use serde_json::{Value, json};
use tonic::Code;

use super::calls::{FLIGHT, begin, call, endless, status, tail_message};
use crate::support::{
    harness::{
        Addresses, Client, Compression, PATIENCE, Server, Transport, binary, merge,
        standard_settings, until, wait,
    },
    otlp,
};

/// The first bytes of HTTP/2, with empty settings.
pub(super) const PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\x04\0\0\0\0\0";
/// `GET /` as a frame of HTTP/2.
pub(super) const GET: &[u8] = b"\0\0\x06\x01\x05\0\0\0\x01\x82\x86\x84\x01\x01a";
const PING: u8 = 6;
pub(super) const GOAWAY: u8 = 7;

pub(super) fn connect(to: SocketAddr, sent: &[u8]) -> TcpStream {
    let mut stream = TcpStream::connect(to).unwrap();
    stream.set_read_timeout(Some(PATIENCE)).unwrap();
    stream.write_all(sent).unwrap();
    stream
}

/// Reads until the server closes the connection.
pub(super) fn until_closed(mut stream: TcpStream) -> String {
    let mut bytes = Vec::new();
    if let Err(error) = stream.read_to_end(&mut bytes) {
        assert_eq!(error.kind(), ErrorKind::ConnectionReset, "{stream:?} stays open");
    }
    String::from_utf8_lossy(&bytes).into_owned()
}

/// Returns the type of the first frame that is a ping or a `GOAWAY`.
pub(super) fn first_signal(stream: &mut TcpStream) -> u8 {
    loop {
        let mut head = [0; 9];
        stream.read_exact(&mut head).unwrap();
        let length = u32::from_be_bytes([0, head[0], head[1], head[2]]);
        stream.read_exact(&mut vec![0; length as usize]).unwrap();
        if matches!(head[3], PING | GOAWAY) {
            return head[3];
        }
    }
}

pub(super) fn address(lines: &[String], name: &str) -> SocketAddr {
    let start = format!("skein: {name} listening on ");
    lines.iter().find_map(|line| line.strip_prefix(&start)).expect(name).trim().parse().unwrap()
}

/// Starts a server with all receivers. Each has the keys `grpc` or `http`.
pub(super) fn with_receivers(server: Value, mut grpc: Value, mut http: Value) -> Server {
    grpc["endpoint"] = json!("127.0.0.1:0");
    http["endpoint"] = json!("127.0.0.1:0");
    Server::start(json!({ "server": server, "distributor": { "receivers": {
        "otlp": { "protocols": { "grpc": grpc, "http": http } },
        "jaeger": { "protocols": { "grpc": grpc, "thrift_http": http } },
        "zipkin": http,
        "opencensus": grpc,
    } } }))
}

#[test]
fn silent_and_stalled_connections_are_closed() {
    let server = with_receivers(
        json!({ "http_server_read_timeout": "3s", "http_server_idle_timeout": "1s" }),
        json!({}),
        json!({ "read_timeout": "3s", "read_header_timeout": "3s", "idle_timeout": "1s" }),
    );
    let grpc = server.client().addresses.grpc;
    let tail = endless(tail_message(r#"{"tail": "{ }"}"#));
    let _silent_tail = begin(call(grpc, &format!("{FLIGHT}/DoExchange"), tail), "a");
    let mut open = Vec::new();
    for (name, path, kind) in [
        ("http", "/api/sql", "sql"),
        ("grpc", "/api/sql", "sql"),
        ("otlp http", "/v1/traces", "x-protobuf"),
        ("jaeger thrift_http", "/api/traces", "x-thrift"),
        ("zipkin", "/api/v2/spans", "json"),
    ] {
        let half_a_body = format!(
            "POST {path} HTTP/1.1\r\nHost: a\r\nX-Scope-OrgID: a\r\nContent-Type: application/{kind}\r\nContent-Length: 9\r\n\r\n["
        );
        let cases: [(&[u8], &str); 6] = [
            (b"", ""),
            (PREFACE, ""),
            (b"GET / HTTP/1.1\r\nHo", ""),
            (b"GET /a HTTP/1.1\r\nHost: a\r\n\r\n", "HTTP/1.1 4"),
            (b"GET /a HTTP/1.1\r\nHost: a\r\n\r\nGET / HT", "HTTP/1.1 4"),
            (half_a_body.as_bytes(), "HTTP/1.1 503"),
        ];
        let to = address(&server.stdout(), name);
        open.extend(cases.map(|(sent, expected)| (name, connect(to, sent), expected)));
    }
    for sent in [vec![], vec![0, 0, 0, 0, 9, 1]] {
        let ended = status(begin(call(grpc, &format!("{FLIGHT}/DoPut"), endless(sent)), "a"));
        assert_eq!(ended.code(), Code::Unavailable, "{ended}");
    }
    for (name, stream, expected) in open {
        let answer = until_closed(stream);
        assert!(answer.starts_with(expected), "{name}: {answer}");
    }
    assert_eq!(server.client().metric("skein_frontend_tails_open"), Some(1.0));
}

#[test]
fn the_keepalive_keys_work_on_every_port_for_grpc() {
    for (of_server, of_receivers, signal) in [
        (
            json!({ "grpc_server_max_connection_age": "1s", "grpc_server_max_connection_age_grace": "1s" }),
            json!({ "max_connection_age": "1s", "max_connection_age_grace": "1s" }),
            GOAWAY,
        ),
        (
            json!({ "grpc_server_max_connection_idle": "200ms" }),
            json!({ "max_connection_idle": "200ms" }),
            GOAWAY,
        ),
        (
            json!({ "grpc_server_keepalive_time": "200ms", "grpc_server_keepalive_timeout": "1s" }),
            json!({ "time": "200ms", "timeout": "1s" }),
            PING,
        ),
    ] {
        let keepalive = json!({ "keepalive": { "server_parameters": of_receivers } });
        let server = with_receivers(of_server, keepalive, json!({}));
        let open = ["grpc", "otlp grpc", "jaeger grpc", "opencensus"]
            .map(|name| (name, connect(address(&server.stdout(), name), &[PREFACE, GET].concat())));
        for (name, mut stream) in open {
            // Without the keys, the first signal would come after a minute.
            stream.set_read_timeout(Some(PATIENCE / 3)).unwrap();
            assert_eq!(first_signal(&mut stream), signal, "{name}: {of_receivers}");
            if of_receivers.get("max_connection_idle").is_none() {
                until_closed(stream);
            }
        }
    }
}

#[test]
fn senders_change_an_old_connection_for_a_new_one() {
    let keepalive = json!({ "keepalive": { "server_parameters": { "max_connection_age": "1s" } } });
    let server = with_receivers(json!({ "log_level": "debug" }), keepalive, json!({}));
    let request = otlp::request("shop", vec![otlp::span([1; 16], 1, 0, "a", 1 << 60, 1)]);
    until("two old connections", PATIENCE, || {
        let sent = wait(server.client().export(Compression::None, "a", request.clone()));
        sent.is_ok() && server.log().matches("closed a connection").count() >= 2
    });
}

struct Killed(Child);

impl Drop for Killed {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

#[test]
fn idle_senders_do_not_use_up_the_open_files() {
    let folder = tempfile::tempdir().unwrap();
    let mut settings = standard_settings(folder.path());
    let http = json!({ "http": { "read_header_timeout": "1h" } });
    merge(
        &mut settings,
        json!({ "distributor": { "receivers": { "otlp": { "protocols": http } } } }),
    );
    std::fs::write(folder.path().join("skein.yaml"), settings.to_string()).unwrap();
    let script = "ulimit -Sn 64 && ulimit -Hn 256 && exec \"$0\" -config.file=skein.yaml";
    let mut command = Command::new("sh");
    command.args(["-c", script]).arg(binary()).current_dir(folder.path());
    let log = folder.path().join("log");
    command.stdout(Stdio::piped()).stderr(std::fs::File::create(&log).unwrap());
    let mut server = Killed(command.spawn().unwrap());
    let lines = BufReader::new(server.0.stdout.as_mut().unwrap()).lines().map_while(Result::ok);
    let lines: Vec<String> = lines.take_while(|line| line != "skein: ready").collect();
    let [http, grpc, otlp_grpc, otlp_http] =
        ["http", "grpc", "otlp grpc", "otlp http"].map(|name| address(&lines, name));
    let client = Client::new(Addresses { http, grpc, otlp_grpc, otlp_http });

    let _idle: Vec<TcpStream> = (0..300).map(|_| connect(otlp_http, b"")).collect();
    assert_eq!(wait(client.get("", "/ready", &[])).status, 200);
    let request = otlp::request("shop", vec![otlp::span([1; 16], 1, 0, "a", 1 << 60, 1)]);
    wait(client.send(Transport::HttpProtobuf, Compression::None, "a", &request)).unwrap();
    client.flush();
    let log = std::fs::read_to_string(log).unwrap();
    assert!(log.contains("ulimit -Hn") && !log.contains("Too many open files"), "{log}");

    let sockets = std::fs::read_to_string("/proc/net/tcp").unwrap();
    assert_eq!(client.metric("process_max_fds"), Some(256.0));
    // The sixth column names the timer that runs. 2 is the one of keep-alive.
    let has_timer = |line: &str| {
        let columns: Vec<&str> = line.split_whitespace().collect();
        columns[1].ends_with(&format!(":{:04X}", otlp_http.port())) && columns[5].starts_with("02:")
    };
    assert!(sockets.lines().any(has_timer));
}
