//! Reads the file and the flags, and lays them over the defaults.

use std::path::Path;

use serde_yaml_ng::Value;
use skein_base::{
    error::{Error, Result},
    text,
};
use skein_ingest::receivers::{all::ReceiverSettings, jaeger::JaegerSettings};

use super::{
    Settings,
    cluster::Mode,
    envsubst,
    flags::Flags,
    keyed, lines, receivers,
    schema::ONE_PROCESS,
    tenants::TenantFile,
    tls,
    validate::validate,
    walk::{self, Warning},
    without_file::{self, ALL_INTERFACES_VARIABLE},
    yaml,
};

/// Settings that were read and checked.
#[derive(Debug, Clone)]
pub struct Loaded {
    /// The settings.
    pub settings: Settings,
    /// The settings from `distributor.receivers`.
    pub receivers: ReceiverSettings,
    /// The file with limits per tenant, if there is one.
    pub tenant_file: Option<TenantFile>,
    /// Warnings for the user.
    pub warnings: Vec<Warning>,
}

/// The largest configuration file that is read. It is about a thousand times larger than a file
/// that a person writes.
const FILE_BYTES_MAX: u64 = 64 << 20;

/// Replaces the reason [`ONE_PROCESS`] in a cluster.
const OWN_CLUSTER: &str =
    "not needed, as clustering is configured in the memberlist and cluster sections";

/// Reads a configuration file in any encoding that editors write. If `expand_env` is true, `${…}`
/// is replaced. This blocks. Errors: `Invalid`.
pub(super) fn read_file(path: &Path, expand_env: bool) -> Result<String> {
    let failed = |error: std::io::Error| Error::invalid("reading the file").with_source(error);
    let bytes = std::fs::metadata(path).map_err(failed)?.len();
    if bytes > FILE_BYTES_MAX {
        return Err(Error::invalid(format!(
            "the file has {bytes} bytes, more than {FILE_BYTES_MAX}"
        )));
    }
    let text = text::decode(&std::fs::read(path).map_err(failed)?)?;
    if !expand_env {
        return Ok(text);
    }
    envsubst::expand(&text, |name| std::env::var(name).ok())
        .map_err(|error| Error::invalid(format!("expanding variables: {error}")))
}

/// Loads the settings for `flags`, and checks the file with limits per tenant. Errors: `Invalid`,
/// with one line per wrong key.
pub fn load(flags: &Flags) -> Result<Loaded> {
    let mut loaded = load_without_tenants(flags)?;
    if let Some(file) = &loaded.tenant_file {
        let overrides = file.read()?;
        let lost =
            overrides.lost_retention(&loaded.settings.overrides.defaults, file.block_retention);
        loaded.warnings.extend(overrides.warnings.into_iter().chain(lost));
    }
    Ok(loaded)
}

/// Loads the settings for `flags`, but does not read the file with limits per tenant. Errors: as
/// [`load`].
pub fn load_without_tenants(flags: &Flags) -> Result<Loaded> {
    match &flags.config_file {
        Some(path) => read_file(path.as_ref(), flags.expand_env)
            .and_then(|text| read(&text, flags))
            .map_err(|error| error.context(path)),
        None if std::env::var(ALL_INTERFACES_VARIABLE).is_ok_and(|value| value == "true") => {
            read("", flags)
        }
        None => read(&without_file::configuration(flags), flags),
    }
}

/// Reads settings from the text of a file and from flags. If the text has variables that nothing
/// replaces, the warnings or the error say so.
fn read(text: &str, flags: &Flags) -> Result<Loaded> {
    let variable = if flags.expand_env { None } else { envsubst::first_variable(text) };
    let Some((line, variable)) = variable else { return read_expanded(text, flags) };
    let advice = format!(
        "line {line}: {variable} is not expanded; pass -config.expand-env to expand environment variables"
    );
    match read_expanded(text, flags) {
        Ok(mut loaded) => {
            loaded.warnings.insert(0, Warning { text: advice, is_harmless: false });
            Ok(loaded)
        }
        Err(error) => Err(Error::new(error.kind(), format!("{error}\nconfiguration: {advice}"))),
    }
}

/// Reads settings from a text whose variables were replaced, and from flags.
fn read_expanded(text: &str, flags: &Flags) -> Result<Loaded> {
    let yaml::Document { content: mut config, next_at_line } = yaml::read(text)?;
    tls::gather_client_tls(&mut config);
    let mut findings = walk::check(&mut config);
    if let Some(line) = next_at_line {
        findings
            .warnings
            .push(format!("line {line}: another document begins; only the first is read"));
    }
    gather_compaction(&mut config);
    for (path, value) in &flags.keys {
        walk::set(&mut config, path, value.clone());
    }
    findings.append(flags.findings.clone());
    if !findings.errors.is_empty() {
        return Err(invalid(text, &findings.errors, &[]));
    }
    let wrong = |error: serde_yaml_ng::Error| Error::invalid("configuration").with_source(error);
    let mut layered = serde_yaml_ng::to_value(Settings::default()).map_err(wrong)?;
    lay_over(&mut layered, config);
    let overridden: Vec<&str> = flags.keys.iter().map(|(path, _)| path.as_str()).collect();
    let mut settings: Settings =
        keyed::from_value("", layered).map_err(|error| invalid(text, &[error], &overridden))?;
    settings.multitenancy_enabled |= settings.auth_enabled;
    settings.query_frontend.stream_over_http_enabled = settings.stream_over_http_enabled;
    let mut received = receivers::read(&settings.distributor.receivers, &mut findings);
    received.otlp.multitenancy_enabled = settings.multitenancy_enabled;
    let JaegerSettings { thrift_compact, thrift_binary, .. } = &received.jaeger;
    if settings.access.is_on() && (thrift_compact.is_some() || thrift_binary.is_some()) {
        findings.errors.push("distributor.receivers.jaeger: UDP packets cannot carry an API key; remove thrift_compact and thrift_binary, or the access section".to_owned());
    }
    validate(&mut settings, &mut findings);
    if !findings.errors.is_empty() {
        return Err(invalid(text, &findings.errors, &overridden));
    }
    if matches!(settings.mode(), Ok(Mode::Cluster(_)))
        && let Some(keys) = findings.harmless.remove(ONE_PROCESS)
    {
        findings.harmless.insert(OWN_CLUSTER, keys);
    }
    let path = &settings.overrides.per_tenant_override_config;
    let tenant_file = (!path.is_empty()).then(|| TenantFile {
        path: path.into(),
        expand_env: flags.expand_env,
        block_retention: settings.compactor.compaction.block_retention,
    });
    let warnings = findings.into_warnings();
    Ok(Loaded { settings, receivers: received, tenant_file, warnings })
}

/// Lays the keys of `upper` over those of `lower`, section by section.
fn lay_over(lower: &mut Value, upper: Value) {
    match (lower, upper) {
        (Value::Mapping(lower), Value::Mapping(upper)) => {
            for (key, value) in upper {
                lay_over(lower.entry(key).or_insert(Value::Null), value);
            }
        }
        (_, Value::Null) => {}
        (lower, upper) => *lower = upper,
    }
}

fn invalid(text: &str, errors: &[String], flags: &[&str]) -> Error {
    let errors = lines::locate(text, errors, flags);
    Error::invalid(format!("configuration: {}", errors.join("\nconfiguration: ")))
}

/// The places of the settings for compaction in the versions of Tempo. A later place in this list
/// overrides earlier ones. The reason is Tempo 3, in which the worker deletes old blocks whatever
/// the scheduler's settings are.
pub(super) const COMPACTION_PLACES: [&str; 5] = [
    "backend_scheduler.compaction",
    "backend_scheduler.provider.compaction.compaction",
    "backend_scheduler.provider.compaction",
    "compactor.compaction",
    "backend_worker.compaction",
];

/// Moves the settings for compaction from all places to one.
fn gather_compaction(config: &mut Value) {
    let mut compaction = Value::Null;
    for place in COMPACTION_PLACES {
        lay_over(&mut compaction, walk::take(config, place));
    }
    walk::take(config, "backend_scheduler");
    walk::take(config, "backend_worker");
    if !compaction.is_null() {
        walk::set(config, "compactor.compaction", compaction);
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use std::{collections::BTreeSet, time::Duration};

    use skein_ingest::wal::SyncMode;

    use super::*;
    use crate::{
        flags, schema,
        settings::{IngesterSection, WalSection},
    };

    fn loaded(text: &str, flags: &str) -> Result<Loaded> {
        let args: Vec<String> = flags.split_whitespace().map(str::to_owned).collect();
        read(text, &flags::parse(&args).unwrap())
    }

    #[test]
    fn without_a_file_every_port_listens_on_localhost_unless_a_flag_names_the_network() {
        let settings = |flags: &str| {
            let args: Vec<String> = flags.split_whitespace().map(str::to_owned).collect();
            let loaded = load(&flags::parse(&args).unwrap()).unwrap();
            let is_about_store = |warning: &Warning| warning.text.contains("shared storage");
            assert!(loaded.warnings.iter().all(is_about_store), "{flags}: {:?}", loaded.warnings);
            loaded.settings
        };
        let server = settings("").server;
        assert_eq!(server.http_endpoint(), "localhost:3200");
        assert_eq!(server.grpc_endpoint(), "localhost:9095");
        let server = settings("-server.http-listen-address=0.0.0.0").server;
        assert_eq!(server.http_endpoint(), "0.0.0.0:3200");
        assert_eq!(server.grpc_endpoint(), "localhost:9095");

        for (flags, address) in [
            ("-target=ingester -memberlist.join=localhost:7946", "127.0.0.1"),
            ("-target=ingester -memberlist.join=127.0.0.1:7946", "127.0.0.1"),
            ("-target=ingester -memberlist.join=gossip.example:7946", ""),
            (
                "-target=ingester -memberlist.join=localhost -memberlist.advertise-addr=192.0.2.1",
                "",
            ),
        ] {
            let settings = settings(flags);
            assert_eq!(settings.cluster.listen_address, address, "{flags}");
            assert_eq!(settings.members().unwrap().bind_addr.concat(), address, "{flags}");
        }
    }

    #[test]
    fn with_an_empty_file_everything_lies_below_the_working_folder() {
        let Loaded { settings, warnings, .. } = loaded("", "").unwrap();
        assert_eq!(
            serde_yaml_ng::to_value(&settings).unwrap(),
            serde_yaml_ng::to_value(Settings::default()).unwrap()
        );
        assert_eq!(settings.query_frontend.search.max_duration, Duration::ZERO);
        assert!(warnings.is_empty(), "{warnings:?}");
        assert_eq!(settings.storage.trace.store.local.path, "skein-data/blocks");
        assert_eq!(settings.storage.trace.wal.path.to_str(), Some("skein-data/wal"));
        assert_eq!(
            (settings.server.http_endpoint(), settings.server.grpc_endpoint()),
            ("0.0.0.0:3200".into(), "0.0.0.0:9095".into())
        );
    }

    #[test]
    fn flags_win_over_the_file_and_the_file_over_defaults() {
        let text = "server: {http_listen_port: 1, grpc_listen_port: 2}\nstorage: {trace: {wal: {path: /w, sync: batch}, backend: local}}";
        let settings = loaded(text, "-server.http-listen-port=3 -storage.trace.local.path=/b")
            .unwrap()
            .settings;
        assert_eq!((settings.server.http_listen_port, settings.server.grpc_listen_port), (3, 2));
        assert_eq!(
            settings.storage.trace.wal,
            WalSection { path: "/w".into(), sync: SyncMode::Batch }
        );
        assert_eq!(settings.storage.trace.store.local.path, "/b");
        assert_eq!(settings.ingester, IngesterSection::default());
    }

    #[test]
    fn a_tempo_configuration_is_read() {
        let Loaded { settings, receivers, warnings, .. } = loaded(
            "
stream_over_http_enabled: true
server:
  http_listen_port: 3200
  log_level: warn
distributor:
  receivers:
    otlp:
      protocols:
        grpc:
          endpoint: 'tempo:4317'
ingester:
  max_block_duration: 5m
compactor:
  compaction:
    block_retention: 720h
    compacted_block_retention: 10m
storage:
  trace:
    backend: s3
    blocklist_poll: 1m
    s3: {bucket: tempo, endpoint: minio:9000, access_key: tempo, secret_key: supersecret, insecure: true, tags: {a: b}}
    wal:
      path: /var/tempo/wal
metrics_generator:
  storage: {path: /var/tempo/generator/wal}
memberlist: {join_members: [tempo]}
overrides:
  defaults:
    ingestion: {rate_limit_bytes: 1000, burst_size_bytes: 2000}
    metrics_generator: {processors: [service-graphs]}
",
            "",
        )
        .unwrap();
        assert_eq!(settings.compactor.compaction.block_retention, Duration::from_secs(720 * 3_600));
        assert_eq!(settings.overrides.defaults.ingestion.burst_size_bytes, 2_000);
        assert_eq!(settings.storage.trace.store.s3.secret_key.expose(), "supersecret");
        let otlp = receivers.otlp;
        assert_eq!((otlp.grpc_endpoint.as_deref(), otlp.http_endpoint), (Some("tempo:4317"), None));
        let keys: Vec<&str> =
            warnings.iter().map(|warning| warning.text.split(": ").next().unwrap()).collect();
        assert_eq!(keys, ["storage.trace.s3.tags", "memberlist.join_members"]);
        let shown = serde_yaml_ng::to_string(&settings).unwrap();
        assert!(!shown.contains("supersecret") && shown.contains("bucket: tempo"), "{shown}");
    }

    #[test]
    fn a_cluster_takes_its_tls_from_the_keys_of_tempo() {
        let server = "target: ingester\nserver: {grpc_tls_config: {cert_file: a, key_file: b}}\n";
        let client = "ingester_client: {grpc_client_config: {tls_enabled: true, tls_ca_path: c}}\n";
        let settings = loaded(&format!("{server}{client}"), "").unwrap().settings;
        assert!(matches!(settings.cluster_tls(), Ok((Some(_), Some(_)))));
        for one_sided in [server, &format!("target: ingester\n{client}")] {
            assert!(loaded(one_sided, "").is_err(), "{one_sided}");
        }
    }

    #[test]
    fn the_mcp_server_is_off_until_asked_for() {
        assert!(!loaded("", "").unwrap().settings.query_frontend.mcp_server.enabled);
        for (text, flags) in
            [("", "-mcp-server.enabled"), ("query_frontend: {mcp_server: {enabled: true}}", "")]
        {
            let loaded = loaded(text, flags).unwrap();
            assert!(loaded.settings.query_frontend.mcp_server.enabled);
            assert!(
                loaded.warnings[0].text.starts_with("query_frontend.mcp_server.enabled: "),
                "{:?}",
                loaded.warnings
            );
        }
    }

    #[test]
    fn errors_name_the_key_that_cannot_work() {
        let check = |text: &str, flags: &str, expected: &str| {
            let message = loaded(text, flags).unwrap_err().to_string();
            assert!(message.contains(expected), "{message}");
        };
        check("", "-target=live-store", "'live-store' needs no process in Skein");
        check("", "-target=al", "unknown target 'al'");
        check("storage: {trace: {backend: s3}}", "", "storage.trace.s3.bucket");
        check("a: [", "", "reading YAML");
        let agent = "{access: {key_file: k}, distributor: {receivers: {jaeger: {protocols: {thrift_compact: }}}}}";
        check(agent, "", "UDP packets cannot carry an API key");
        check("server: {http_listen_port: 70000}", "", "70000");
    }

    #[test]
    fn a_variable_that_nothing_replaces_is_named() {
        let advice = "line 1: ${NAME} is not expanded; pass -config.expand-env";
        let works = loaded("http_api_prefix: ${NAME}", "").unwrap().warnings;
        assert!(!works[0].is_harmless && works[0].text.starts_with(advice), "{works:?}");
        assert!(
            loaded("http_api_prefix: ${NAME}", "-config.expand-env").unwrap().warnings.is_empty()
        );
        // The first text is no port, the second one no YAML.
        for text in ["server: {http_listen_port: '${NAME}'}", "server: {http_path_prefix: ${NAME}}"]
        {
            let error = loaded(text, "").unwrap_err().to_string();
            assert!(error.contains(advice), "{error}");
        }
    }

    #[test]
    fn a_deletion_delay_that_looks_like_a_retention_warns() {
        for (delay, more, warnings) in
            [("72h", "", 1), ("2h", "", 0), ("72h", ", block_retention: 720h", 0)]
        {
            let text =
                format!("compactor: {{compaction: {{compacted_block_retention: {delay}{more}}}}}");
            assert_eq!(loaded(&text, "").unwrap().warnings.len(), warnings, "{text}");
        }
    }

    #[test]
    fn tempo_3_keeps_compaction_elsewhere() {
        let text = "backend_worker: {compaction: {block_retention: 24h}}\ncompactor: {compaction: {compaction_window: 2h, block_retention: 1h}}";
        let compaction =
            |text: &str, flags: &str| loaded(text, flags).unwrap().settings.compactor.compaction;
        assert_eq!(compaction(text, "").block_retention, Duration::from_secs(86_400));
        assert_eq!(compaction(text, "").compaction_window, Duration::from_secs(7_200));
        assert_eq!(
            compaction(text, "-backend-worker.compaction.block-retention=3h").block_retention,
            Duration::from_secs(3 * 3_600)
        );
        let text = "backend_scheduler: {provider: {compaction: {max_input_blocks: 9, compaction: {block_retention: 48h}}}}";
        assert_eq!(
            (compaction(text, "").block_retention, compaction(text, "").max_input_blocks),
            (Duration::from_secs(48 * 3_600), 9)
        );
        assert_eq!(
            compaction("backend_scheduler: {compaction: {compaction_window: 5h}}", "")
                .compaction_window,
            Duration::from_secs(5 * 3_600)
        );
    }

    #[test]
    fn zeros_that_cannot_work_get_defaults_and_warnings() {
        let text = "ingester: {max_block_bytes: 0, max_block_duration: 0s, flush_check_period: 0}\nstorage: {trace: {wal: {path: ''}}}\n\
                    overrides: {per_tenant_override_period: 0s}\ncompactor: {compaction: {compaction_cycle: 0s, retention_concurrency: 0}}";
        let Loaded { settings, warnings, .. } = loaded(text, "").unwrap();
        assert_eq!(
            serde_yaml_ng::to_value(&settings).unwrap(),
            serde_yaml_ng::to_value(Settings::default()).unwrap()
        );
        assert_eq!(warnings.len(), 7, "{warnings:?}");
    }

    #[test]
    fn both_prefixes_are_in_front_of_the_api() {
        let prefix = |text: &str| loaded(text, "").unwrap().settings.http_api_prefix;
        assert_eq!(prefix("http_api_prefix: tempo/"), "/tempo");
        assert_eq!(prefix("server: {http_path_prefix: /a/}"), "/a");
        assert_eq!(
            prefix("{http_api_prefix: /tempo, server: {http_path_prefix: /a/b}}"),
            "/a/b/tempo"
        );
        assert_eq!(prefix("{http_api_prefix: /}"), "");
    }

    #[test]
    fn periods_of_live_traces_are_harmless() {
        let warnings = loaded(
            "ingester: {trace_idle_period: 10s, trace_live_period: 1m, complete_block_timeout: 1s}",
            "",
        )
        .unwrap()
        .warnings;
        assert_eq!((warnings.len(), warnings[0].is_harmless), (1, true), "{warnings:?}");
        assert!(warnings[0].text.starts_with("ingester.complete_block_timeout, ingester.trace_idle_period, ingester.trace_live_period: "));
    }

    #[test]
    fn max_input_blocks_has_no_effect() {
        let text = "compactor: {compaction: {min_input_blocks: 8, max_input_blocks: 3}}";
        let warnings = loaded(text, "").unwrap().warnings;
        assert_eq!((warnings.len(), warnings[0].is_harmless), (1, true), "{warnings:?}");
        assert!(warnings[0].text.contains("max_input_blocks: has no effect"), "{warnings:?}");
    }

    #[test]
    fn a_duration_without_a_unit_is_named() {
        let warnings =
            |text: &str| loaded(&format!("shutdown_delay: {text}"), "").unwrap().warnings;
        let expected =
            "shutdown_delay: a number without a unit is read as nanoseconds; write 48s, 48m or 48h";
        assert_eq!((warnings("48")[0].text.as_str(), warnings("1800000").len()), (expected, 1));
        for good in ["48h", "0", "172800000000000"] {
            assert_eq!(warnings(good), [], "{good}");
        }
    }

    #[test]
    fn a_second_document_is_named() {
        let warnings = loaded("target: all\n---\ntarget: none\n", "").unwrap().warnings;
        assert_eq!(warnings[0].text, "line 2: another document begins; only the first is read");
    }

    /// Tests invariant CF-1. `backend_worker` and `backend_scheduler` are moved before the settings
    /// are read, and `receivers` can have any shape.
    #[test]
    fn the_schema_and_the_settings_name_the_same_keys() {
        let mut in_schema = BTreeSet::new();
        walk::paths(&schema::ROOT, &mut Vec::new(), &mut |path, node| {
            if matches!(node, schema::Node::Key(_)) && !path[0].starts_with("backend_") {
                in_schema.insert(path.join("."));
            }
        });
        fn leaves(value: &Value, path: &str, found: &mut BTreeSet<String>) {
            match value {
                Value::Mapping(map) => {
                    for (key, value) in map {
                        leaves(value, &format!("{path}.{}", key.as_str().unwrap()), found);
                    }
                }
                _ => drop(found.insert(path[1..].to_owned())),
            }
        }
        let mut in_settings = BTreeSet::new();
        let settings = serde_yaml_ng::to_value(Settings::default()).unwrap();
        leaves(&settings, "", &mut in_settings);
        // The default of this key is an empty map, which has no leaves.
        assert!(settings["overrides"]["defaults"]["cost_attribution"]["dimensions"].is_mapping());
        in_settings.insert("overrides.defaults.cost_attribution.dimensions".to_owned());
        // This field is set from the key of the same name at the top level.
        assert!(in_settings.remove("query_frontend.stream_over_http_enabled"));
        assert_eq!(in_schema, in_settings);
    }
}
