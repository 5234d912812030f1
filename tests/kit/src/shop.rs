//! A running server, as one tenant uses it: over OTLP, HTTP and the command line.

use std::process::{Command, Output, Stdio};

use serde_json::Value;
use skein_proto::otlp::collector::trace::v1::ExportTraceServiceRequest;

use crate::harness::{
    Client, Compression, Reply, Server, Transport, binary, merge, nothing_is_cut, wait,
};

/// The tenant of a shop, unless multi-tenancy is disabled.
pub const TENANT: &str = "shop";

/// A server, and the tenant that all requests name.
pub struct Shop {
    pub server: Server,
    tenant: &'static str,
}

impl Shop {
    /// Starts a server that flushes only on request, with the further settings `overlay`.
    pub fn start(overlay: Value) -> Self {
        let tenant = if overlay["multitenancy_enabled"] == false { "" } else { TENANT };
        let mut settings = nothing_is_cut();
        merge(&mut settings, overlay);
        Self { server: Server::start(settings), tenant }
    }

    /// Uses a running server with multi-tenancy.
    pub fn on(server: Server) -> Self {
        Self { server, tenant: TENANT }
    }

    pub fn client(&self) -> &Client {
        self.server.client()
    }

    /// Sends spans, which must be accepted.
    #[track_caller]
    pub fn send(&self, request: &ExportTraceServiceRequest) {
        wait(self.client().send(Transport::Grpc, Compression::None, self.tenant, request)).unwrap();
    }

    pub fn get(&self, path: &str, params: &[(&str, &str)]) -> Reply {
        wait(self.client().get(self.tenant, path, params))
    }

    /// Returns the body of a response that must have status 200.
    #[track_caller]
    pub fn json(&self, path: &str, params: &[(&str, &str)]) -> Value {
        let reply = self.get(path, params);
        assert_eq!(reply.status, 200, "{path} {params:?}: {}", reply.text());
        reply.json()
    }

    /// Fails unless the response has this status and contains `part`.
    #[track_caller]
    pub fn check(&self, path: &str, params: &[(&str, &str)], status: u16, part: &str) {
        let reply = self.get(path, params);
        let text = reply.text();
        assert_eq!(reply.status, status, "{path} {params:?}: {text}");
        assert!(text.contains(part), "{path} {params:?}: `{part}` is not in `{text}`");
    }

    /// Returns a `skein` command whose environment names the server and the tenant.
    pub fn command(&self, arguments: &[&str]) -> Command {
        let mut command = Command::new(binary());
        command
            .args(arguments)
            .env("SKEIN_URL", format!("http://{}", self.client().addresses.http))
            .envs((!self.tenant.is_empty()).then_some(("SKEIN_TENANT", self.tenant)))
            .stdin(Stdio::null());
        command
    }

    pub fn run(&self, arguments: &[&str]) -> Output {
        self.command(arguments).output().unwrap()
    }

    /// Returns the standard output of a command that must succeed.
    #[track_caller]
    pub fn succeed(&self, arguments: &[&str]) -> String {
        let output = self.run(arguments);
        let errors = String::from_utf8_lossy(&output.stderr);
        assert!(output.status.success(), "{arguments:?}: {errors}");
        String::from_utf8_lossy(&output.stdout).into_owned()
    }
}
