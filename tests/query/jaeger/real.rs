//! Skein beside a real Jaeger 1.31, which keeps its spans in memory.

use std::process::Command;

use serde_json::json;
use skein_testkit::effort::sample_or_all;

use super::{SECOND, now, own_port, send_order, start};
use crate::{
    ingest::client_libraries::addresses,
    support::{
        harness::{PATIENCE, seed, tests_dir, until},
        ports::free_port,
        tools::{self, Helper},
    },
};

/// A Jaeger whose ports are all on 127.0.0.1.
struct Jaeger {
    /// Its address is that of the query API.
    process: Helper,
    thrift: String,
    admin: String,
}

impl Jaeger {
    fn start() -> Result<Self, String> {
        let program = tools::program("jaeger-all-in-one");
        let address = || format!("127.0.0.1:{}", free_port());
        let (thrift, admin, grpc) = (address(), address(), address());
        let process = Helper::start(|port, _| {
            let mut command = Command::new(program);
            for (flag, address) in [
                ("query.http-server.host-port", format!("127.0.0.1:{port}")),
                ("query.grpc-server.host-port", address()),
                ("collector.http-server.host-port", thrift.clone()),
                ("collector.grpc-server.host-port", grpc.clone()),
                ("reporter.grpc.host-port", grpc),
                ("admin.http.host-port", admin.clone()),
                ("http-server.host-port", address()),
                ("processor.jaeger-binary.server-host-port", address()),
                ("processor.jaeger-compact.server-host-port", address()),
                ("processor.zipkin-compact.server-host-port", address()),
            ] {
                command.arg(format!("--{flag}={address}"));
            }
            // One worker keeps the order of spans, and the queue has room for all of them.
            command.args(["--collector.num-workers=1", "--collector.queue-size=1000000"]);
            // Otherwise Jaeger would trace its own queries.
            command.env("JAEGER_DISABLED", "true");
            command
        })?;
        for address in [&thrift, &admin] {
            until("the ports of Jaeger", PATIENCE, || {
                std::net::TcpStream::connect(address).is_ok()
            });
        }
        Ok(Self { process, thrift, admin })
    }
}

/// Runs `compare.py` with this many traces of each data set.
fn compare(traces: u32) {
    let (python, jaeger) = (tools::python(), tools::required(Jaeger::start()));
    let thrift = json!({ "protocols": { "thrift_http": { "endpoint": "127.0.0.1:0" } } });
    let server = start(json!({
        "multitenancy_enabled": false,
        "distributor": { "receivers": { "jaeger": thrift } },
    }));
    let skein = addresses(&server);
    let mut command = Command::new(python);
    command.arg("-B").arg(tests_dir().join("query/jaeger/compare.py")).args([
        format!("--jaeger={}", jaeger.process.address),
        format!("--jaeger-thrift={}", jaeger.thrift),
        format!("--jaeger-admin={}", jaeger.admin),
        format!("--skein={}", skein["http"]),
        format!("--skein-thrift={}", skein["jaeger thrift_http"]),
        format!("--skein-otlp={}", skein["otlp http"]),
        format!("--seed={}", seed("jaeger")),
        format!("--traces={traces}"),
    ]);
    let told = tools::run_with_input(&mut command, b"");
    assert!(told.ends_with("\n0 differences\n"), "{told}");
    println!("{told}");
}

#[cfg(feature = "system")]
mod system {
    use super::*;

    #[test]
    fn the_old_paths_answer_as_jaeger_does() {
        compare(sample_or_all(15, 100));
    }

    #[test]
    fn jaegers_page_finds_and_opens_a_trace() {
        let (packages, chromium) = (tools::node_packages(), tools::required(tools::chromium()));
        let jaeger = tools::required(Jaeger::start());
        // Jaeger itself gets no span, so the page can only show those of Skein.
        let server = start(json!({ "multitenancy_enabled": false }));
        for trace in 1..=3 {
            send_order(&server, "", trace, now() - 60 * SECOND, trace == 2);
        }
        let ports = [jaeger.process.address, own_port(&server)].map(|it| it.port().to_string());
        let mut command = Command::new("node");
        command.arg(tests_dir().join("query/jaeger/page.mjs")).args(ports).arg(chromium);
        assert_eq!(tools::run_with_input(command.current_dir(packages), b""), "all right\n");
    }
}

#[cfg(feature = "soak")]
mod soak {
    use super::*;

    #[test]
    fn all_recorded_traces_are_the_same_as_in_jaeger() {
        compare(u32::MAX);
    }
}
