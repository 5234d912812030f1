//! Proves that files are read as people and templates write them, or that the error names the cause.

use super::{main_branch::check, *};
use crate::operations::tls::Authority;

const NO_TENANTS: &str = "overrides: {}";

#[test]
fn numbers_may_be_quoted_in_every_file() {
    let configuration = "
metrics_generator:
  processor: {span_metrics: {histogram_buckets: ['0.5', '2']}}
  storage: {remote_write: [{url: 'http://a', follow_redirects: 'false', queue_config: {max_samples_per_send: '9'}}]}
";
    let keep = |share: &str| {
        format!(
            "overrides: {{a: {{compaction: {{keep: [{{name: '1', query: '{{ }}', for: 30d, share: {share}}}]}}}}}}"
        )
    };
    let (passes, messages) = check(configuration, &keep("'0.55'"), &[]);
    assert!(passes, "{messages}");
    let (passes, messages) = check("", &keep("half"), &[]);
    assert!(!passes && messages.contains("share: invalid type"), "{messages}");

    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("rules.yaml");
    let rules = "groups: [{name: a, limit: '2500', rules: [{alert: B, expr: '{ } | rate() > 1'}]}]";
    std::fs::write(&file, rules).unwrap();
    let output = run(&["rules".to_owned(), "check".to_owned(), file.display().to_string()]);
    assert!(output.status.success(), "{output:?}");
}

#[test]
fn an_invisible_character_is_named() {
    for (configuration, line, character) in [
        ("server:\n  http_listen_port:\u{a0}3200\n  log_level: info\n", 2, "no-break space"),
        (
            "server:\n  log_level: info\n  http_listen_port:\u{a0}3200\n\n# a\ntarget: all\n",
            3,
            "U+00A0",
        ),
        ("server:\n  http_listen_port:\u{a0}3200\n", 1, "no-break space"),
        ("server:\n\u{a0}\u{a0}log_level: info\n", 2, "no-break space"),
        ("\u{200b}target: all\n", 1, "U+200B"),
    ] {
        let (passes, messages) = check(configuration, NO_TENANTS, &[]);
        assert!(!passes && messages.contains(character), "{configuration:?}: {messages}");
        assert!(messages.contains(&format!("line {line}")), "{configuration:?}: {messages}");
    }
}

#[test]
fn a_key_must_match_its_certificate() {
    let dir = tempfile::tempdir().unwrap();
    let authority = Authority::new();
    authority.write(dir.path());
    std::fs::write(dir.path().join("other.key"), authority.sign().1).unwrap();
    let certificate = dir.path().join("server.crt");
    for (key, is_valid) in [("server.key", true), ("other.key", false), ("elsewhere.key", true)] {
        let key = dir.path().join(key);
        let tls = json!({ "cert_file": certificate, "key_file": key });
        let client = json!({
            "tls_enabled": true, "tls_insecure_skip_verify": true,
            "tls_cert_path": certificate, "tls_key_path": key,
        });
        for configuration in [
            json!({ "server": { "http_tls_config": tls } }),
            json!({ "distributor": { "receivers": { "zipkin": { "tls": tls } } } }),
            json!({ "cluster": { "client_tls": client } }),
        ] {
            let (passes, messages) = check(&configuration.to_string(), NO_TENANTS, &[]);
            assert_eq!(passes, is_valid, "{configuration}: {messages}");
        }
    }
}
