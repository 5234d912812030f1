//! Proves that a setting of Tempo either works or is named in a warning.

use super::*;

/// Verifies a configuration. Returns whether it passes, and its warnings and notes.
fn verified(text: &str, flags: &[&str]) -> (bool, Vec<String>) {
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("tempo.yaml");
    std::fs::write(&file, text).unwrap();
    let output = verify(&file, flags);
    (output.status.success(), warnings(&output, text))
}

#[test]
fn a_value_that_asks_for_a_missing_function_is_a_warning() {
    for (key, asking, harmless) in [
        ("ingester.lifecycler.ring.kvstore.store", "consul", "memberlist"),
        ("compactor.ring.kvstore.store", "etcd", "inmemory"),
        ("memberlist.tls_enabled", "true", "false"),
        ("querier.trace_by_id.external.endpoint", "'http://other'", "''"),
        ("query_frontend.trace_by_id.external_enabled", "yes", "no"),
        ("query_frontend.query_tracker.enabled", "true", "false"),
        ("overrides.defaults.read.query_budget.mode", "dry_run", "''"),
        ("backend_scheduler.provider.redaction", "{poll_interval: 2s}", "{}"),
        ("querier.search.query_timeout", "5s", "0m30s"),
        ("distributor.ring.instance_interface_names", "[eth0, ens5]", "[eth0, en0]"),
        ("distributor.max_attribute_bytes", "100", "2048"),
        ("overrides.defaults.metrics_generator.ring_size", "3", "0"),
        ("storage.trace.s3.tls_min_version", "VersionTLS13", "VersionTLS12"),
        ("server.register_instrumentation", "false", "true"),
    ] {
        let with = |value: &str| {
            let nest = |inner: String, name: &str| format!("{{{name}: {inner}}}");
            verified(&key.rsplit('.').fold(value.to_owned(), nest), &[])
        };
        let (passes, lines) = with(asking);
        assert!(!passes && lines[0].starts_with(&format!("warning: {key}: ")), "{key}: {lines:?}");
        let (passes, lines) = with(harmless);
        assert!(passes, "{key}: {lines:?}");
    }
    let (passes, lines) = verified("", &["-memberlist.tls-enabled"]);
    assert!(!passes && lines[0].contains("gossip is not encrypted"), "{lines:?}");
    let (_, lines) = verified("querier: {max_concurrent_queries: 5}", &["-target=querier"]);
    let note = lines.iter().find(|line| line.starts_with("note: querier: ")).unwrap();
    assert!(!note.contains("one process"), "{note}");
}

#[test]
fn settings_that_cannot_do_what_they_say_are_warnings() {
    let check = |text: &str, flags: &[&str], expected: &str| {
        let (passes, lines) = verified(text, flags);
        assert_eq!(passes, expected.is_empty(), "{text}: {lines:?}");
        assert!(passes || lines[0].contains(expected), "{text}: {lines:?}");
    };
    let members = "memberlist: {join_members: [tempo]}\ncluster: {listen_address: localhost}";
    check(members, &[], "do not see each other's live spans");
    check("", &["-memberlist.join=tempo"], "do not see each other's live spans");
    check(members, &["-target=scalable-single-binary"], "");
    check("distributor: {search_tags_deny_list: [a]}", &[], "all attributes are searchable");
    check("distributor: {search_tags_deny_list: []}", &[], "");

    let kinds = "matches no span; valid values are SPAN_KIND_UNSPECIFIED, SPAN_KIND_INTERNAL";
    let dir = tempfile::tempdir().unwrap();
    let tenants = dir.path().join("overrides.yaml");
    for (processor, rule, match_type, key, value, expected) in [
        ("span_metrics", "include", "strict", "kind", "SERVERS", kinds),
        ("service_graphs", "exclude", "regex", "span:kind", "server|client", kinds),
        ("span_metrics", "include_any", "strict", "status", "error", "STATUS_CODE_ERROR"),
        ("span_metrics", "include", "regex", "kind", "SPAN_KIND_(SERVER|CONSUMER)", ""),
        ("span_metrics", "include", "strict", "span.kind", "SERVERS", ""),
    ] {
        let attributes = json!([{ "key": key, "value": value }]);
        let policy = json!({ rule: { "match_type": match_type, "attributes": attributes } });
        let processors = json!({ processor: { "filter_policies": [policy] } });
        let limits = json!({ "metrics_generator": { "processor": processors } });
        check(&limits.to_string(), &[], expected);
        check(&json!({ "overrides": { "defaults": limits } }).to_string(), &[], expected);
        std::fs::write(&tenants, json!({ "overrides": { "shop": limits } }).to_string()).unwrap();
        check("", &[&format!("-config.per-user-override-config={}", tenants.display())], expected);
    }
}

#[test]
fn flat_limits_and_long_unquoted_numbers_start() {
    let dir = tempfile::tempdir().unwrap();
    let digits = "1234567890".repeat(3);
    let text = "
distributor: {receivers: {otlp: {protocols: {http: {endpoint: '127.0.0.1:0'}}}}}
storage: {trace: {s3: {access_key: DIGITS}}}
memberlist: {cluster_label: 2024}
metrics_generator: {registry: {external_labels: {version: 1.10}}}
overrides: {left_pad_trace_ids: true, max_condition_groups_per_tag_query: 7, metrics_spanonly_fetch: true}";
    let file = dir.path().join("tempo.yaml");
    std::fs::write(&file, text.replace("DIGITS", &digits)).unwrap();
    let mut arguments = in_folder(dir.path());
    arguments.push(format!("-config.file={}", file.display()));
    let server = Started::new(&arguments);
    assert_eq!(server.setting("storage.trace.s3.access_key"), Value::from(digits));
    let labels = server.setting("metrics_generator.registry.external_labels");
    assert_eq!(labels["version"], Value::from("1.10"));
    let limits = server.setting("overrides.defaults.read");
    assert_eq!(limits["left_pad_trace_ids"], Value::from(true));
    assert_eq!(limits["max_condition_groups_per_tag_query"], Value::from(7));
}

#[test]
fn each_line_of_the_log_is_json_if_log_format_says_so() {
    assert_eq!(verified("server: {log_format: json}", &[]), (true, Vec::new()));
    let name = "a \"quoted\"\nname";
    let server = Server::start(json!({
        "server": {"log_format": "json"},
        "overrides": {"defaults": {"metrics_generator": {"processors": [name]}}},
    }));
    let log = server.log();
    // The process may be writing the last line just now.
    let (whole, _) = log.rsplit_once('\n').unwrap();
    let mut levels_with_name = Vec::new();
    for line in whole.lines() {
        let line: serde_json::Value = serde_json::from_str(line).expect(line);
        assert!(skein_base::clock::parse_rfc3339(line["ts"].as_str().unwrap()).is_some(), "{line}");
        if line["msg"].as_str().unwrap().contains(name) {
            levels_with_name.push(line["level"].clone());
        }
    }
    assert_eq!(levels_with_name, ["warn"], "{log}");

    let parsed = |line: &str| serde_json::from_str::<serde_json::Value>(line).expect(line);
    let announced: Vec<_> = server.stdout().iter().map(|line| parsed(line)).collect();
    assert_eq!(announced.last().unwrap()["msg"], "skein: ready");

    // A second process fails, because the first has locked the WAL.
    let flag = format!("-config.file={}", server.wal().with_file_name("skein.yaml").display());
    let second = crate::clients::cli::run(&[&flag]);
    let lines: Vec<_> = crate::clients::cli::stderr(&second).lines().map(parsed).collect();
    assert!(!second.status.success());
    assert!(
        lines.last().unwrap()["msg"].as_str().unwrap().contains("another process"),
        "{lines:?}"
    );
}

#[test]
fn the_newest_overrides_load_in_both_formats_and_in_both_files() {
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("tenants.yaml");
    let flag = format!("-config.per-user-override-config={}", file.display());
    for key in ["span_pruning_awareness", "engine_bytes_tracking"] {
        let (flat, scoped) = (format!("{{{key}: true}}"), format!("{{read: {{{key}: true}}}}"));
        for (main, entry) in [
            (format!("overrides: {flat}"), "{}"),
            (format!("overrides: {{defaults: {scoped}}}"), "{}"),
            (String::new(), flat.as_str()),
            (String::new(), scoped.as_str()),
        ] {
            std::fs::write(&file, format!("overrides: {{shop: {entry}}}")).unwrap();
            let (_, lines) = verified(&main, &[&flag]);
            let is_named = |line: &String| line.starts_with("warning: ") && line.contains(key);
            assert!(lines.iter().any(is_named), "{main} {entry}: {lines:?}");
        }
    }
    let server = "{transport: tcp, dialer: {timeout: 5s}}";
    let protocols = format!("{{grpc: {server}, http: {server}}}");
    let (_, lines) =
        verified(&format!("distributor: {{receivers: {{otlp: {{protocols: {protocols}}}}}}}"), &[]);
    assert_eq!(lines.iter().filter(|line| line.contains(".dialer: ")).count(), 2, "{lines:?}");
}

#[test]
fn join_members_may_be_a_text_with_commas() {
    for members in ["''", "'a:7946,b:7946'"] {
        let (_, lines) =
            verified(&format!("memberlist: {{join_members: {members}}}"), &["-target=querier"]);
        assert!(lines.iter().all(|line| !line.contains("join_members")), "{lines:?}");
    }
}
