//! Arrow Flight as BI tools use it, and behind a load balancer.

use std::process::Command;

use serde_json::json;

use crate::{
    clients::cli,
    support::{
        harness::{PATIENCE, Server, until, wait},
        processes::Processes,
        tools::{Helper, program, python, run_python},
    },
};

#[test]
fn supersets_driver_reads_the_tenant_in_database() {
    let python = python();
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("keys.yaml").display().to_string();
    let new = ["key", "new", "bi", "--right=read,write", "--tenant=shop,empty", "--file", &file];
    let key = cli::stdout(&cli::run(&new));
    for settings in [json!({}), json!({ "access": { "key_file": file } })] {
        let key = if settings.get("access").is_some() { key.trim() } else { "none" };
        let server = Server::start(settings);
        let grpc = server.client().addresses.grpc.to_string();
        let printed = run_python(&python, include_str!("flight_superset.py"), &[&grpc, key]);
        assert_eq!(printed.trim(), "all right");
    }
}

/// `listen … http2` is deprecated, but all versions accept it.
const NGINX: &str = "daemon off; master_process off; pid nginx.pid;
user nobody GROUP; events {}
http {
    log_format upstream $upstream_addr; access_log LOG upstream;
    client_body_temp_path tmp; proxy_temp_path tmp; fastcgi_temp_path tmp;
    uwsgi_temp_path tmp; scgi_temp_path tmp; client_max_body_size 0;
    upstream frontends { server FIRST; server SECOND; }
    server { listen 127.0.0.1:PORT http2; location / { grpc_pass grpc://frontends; } }
}";

#[test]
fn any_frontend_serves_statements_and_parts() {
    let python = python();
    let cluster = Processes::start(&[
        "--frontends=2",
        "--ingesters=1",
        "--queriers=1",
        "--distributors=1",
        "--config",
        "multitenancy_enabled: true",
    ]);
    // The script writes through a frontend, but the cluster waits only for its distributors' rings.
    let (client, accept) = (cluster.client(), [("Accept", "application/json")]);
    until("the ingester in the frontend's ring", PATIENCE, || {
        let ring = wait(client.request("GET", "/ingester/ring", &[], &accept, Vec::new())).json();
        ring["shards"][0]["state"] == "ACTIVE"
    });
    let [first, second] = ["query-frontend-0", "query-frontend-1"]
        .map(|name| cluster.ports(name)["grpc"].to_string());
    let log = tempfile::NamedTempFile::new().unwrap();
    // The default group of nginx does not exist on all systems.
    let group = cli::stdout(&Command::new("id").args(["-gn", "nobody"]).output().unwrap());
    let nginx = Helper::start(|port, dir| {
        let config = NGINX
            .replace("GROUP", group.trim())
            .replace("FIRST", &first)
            .replace("SECOND", &second)
            .replace("PORT", &port.to_string())
            .replace("LOG", log.path().to_str().unwrap());
        std::fs::write(dir.join("nginx.conf"), config).unwrap();
        let mut command = Command::new(program("nginx"));
        command.args(["-e", "stderr", "-c", "nginx.conf", "-p"]).arg(dir);
        command
    })
    .unwrap();
    let (balancer, ingester) =
        (nginx.address.to_string(), cluster.ports("ingester-0")["http"].to_string());
    let script = include_str!("flight_balanced.py");
    let printed = run_python(&python, script, &[&balancer, &first, &second, &ingester]);
    assert_eq!(printed.trim(), "all right");
    let calls = std::fs::read_to_string(log.path()).unwrap();
    for frontend in [first, second] {
        assert!(calls.matches(frontend.as_str()).count() >= 20, "{calls}");
    }
}
