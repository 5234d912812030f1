//! YAML files that expand without bound, or are nested very deeply, are refused with their line.
//! The process keeps what it has read before, and stays within its memory.

use std::process::Command;

use serde_json::json;
use tempfile::TempDir;

use crate::support::harness::{PATIENCE, Server, binary, until};

/// Returns lists that are too large or too deep, each with a part of its error.
fn excessive() -> [(String, &'static str); 2] {
    let aliases = format!("[&big {},\n{}]", "x".repeat(100_000), " *big,".repeat(8_000));
    [(aliases, "limit of 32 MiB at line"), ("[".repeat(50_000), "limit of 128 levels at line")]
}

#[test]
fn a_configuration_is_refused() {
    let dir = TempDir::new().unwrap();
    let file = dir.path().join("skein.yaml");
    for (list, error) in excessive() {
        std::fs::write(&file, format!("memberlist:\n  join_members: {list}")).unwrap();
        let flag = format!("-config.file={}", file.display());
        let output = Command::new(binary()).args([&flag, "-config.verify"]).output().unwrap();
        let printed = String::from_utf8_lossy(&output.stderr);
        assert!(!output.status.success() && printed.contains(error), "{printed:.500}");
    }
}

#[test]
fn a_running_process_refuses_overrides_and_rule_files() {
    let dir = TempDir::new().unwrap();
    let (overrides, rules) = (dir.path().join("overrides.yaml"), dir.path().join("rules"));
    std::fs::create_dir_all(rules.join("shop")).unwrap();
    std::fs::write(&overrides, "overrides: {}").unwrap();
    let server = Server::start(json!({
        "memory": { "limit_bytes": 512 << 20 },
        "overrides": { "per_tenant_override_config": overrides, "per_tenant_override_period": "1s" },
        "ruler": { "directory": rules, "poll_interval": "200ms" },
    }));
    for (list, error) in excessive() {
        let text = format!("overrides:\n  shop:\n    metrics_generator:\n      processors: {list}");
        std::fs::write(&overrides, text).unwrap();
        until(error, PATIENCE, || server.log().contains(error));
    }
    let rule = |number| format!("  - {{alert: A{number}, expr: '{{ }}', annotations: *big}}\n");
    let first = format!(
        "  - {{alert: A, expr: '{{ }}', annotations: &big {{a: {}}}}}\n",
        "x".repeat(100_000)
    );
    let aliases = format!(
        "groups:\n- name: a\n  rules:\n{first}{}",
        (0..8_000).map(rule).collect::<String>()
    );
    for (name, text) in [("aliases", aliases), ("nested", "[".repeat(50_000))] {
        std::fs::write(rules.join(format!("shop/{name}.yaml")), text).unwrap();
    }
    until("two broken files", PATIENCE, || {
        server.client().metric("skein_rule_files_broken") == Some(2.0)
    });
    let peak = server.peak_bytes();
    println!("peak of {} MiB", peak >> 20);
    assert!(peak < 256 << 20, "{} MiB", peak >> 20);
}
