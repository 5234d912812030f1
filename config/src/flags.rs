//! Reads flags in Tempo's form: `-name=value`, `-name value`, `--name`, and `-name` alone for flags
//! that are true or false.
//!
//! Every key of the configuration has a flag, except for lists and for keys with a form of their
//! own. The name of the flag is the path of the key, with `-` or `_` (`-server.http-listen-port`,
//! `-storage.trace.s3.access_key`). Some of Tempo's flags have other names. They are in
//! [`SECTIONS`] and [`RENAMED`].

use serde_yaml_ng::Value;

use super::{
    schema::{Kind, Node, ROOT},
    walk::{self, Findings},
};

/// The flags of a command line.
#[derive(Debug, Default, PartialEq)]
pub struct Flags {
    /// `-config.file`.
    pub config_file: Option<String>,
    /// `-config.expand-env`.
    pub expand_env: bool,
    /// `-config.verify`.
    pub verify: bool,
    /// `-config.verify-errors-only`: warnings do not fail `-config.verify`.
    pub verify_errors_only: bool,
    /// `-version`.
    pub version: bool,
    /// `-help`.
    pub help: bool,
    /// `-health`: checks whether a running process is ready.
    pub health: bool,
    /// `-health.url`.
    pub health_url: Option<String>,
    /// The path and value of each key that a flag sets, in the order of the flags.
    pub keys: Vec<(String, Value)>,
    /// Warnings about Tempo's flags that have no effect in Skein.
    pub findings: Findings,
}

/// Beginnings of flags whose section has another name in the configuration.
const SECTIONS: &[(&str, &str)] = &[
    // Tempo 3 has two places for compaction. Some versions repeat `compaction`.
    ("backend-scheduler.provider.work.compaction.", "compactor.compaction."),
    ("backend-scheduler.provider.compaction.compaction.", "compactor.compaction."),
    ("backend-scheduler.compaction.", "compactor.compaction."),
    ("backend-worker.compaction.", "compactor.compaction."),
    ("compactor.compaction.compaction.", "compactor.compaction."),
    ("frontend.", "query-frontend."),
    ("generator.", "metrics-generator."),
    ("reporting.", "usage-report."),
];

/// Other flags whose name is not the path of their key.
const RENAMED: &[(&str, &str)] = &[
    ("multitenancy.enabled", "multitenancy_enabled"),
    ("auth.enabled", "auth_enabled"),
    ("search.enabled", "search_enabled"),
    ("server.http-tls-cert-path", "server.http_tls_config.cert_file"),
    ("server.http-tls-key-path", "server.http_tls_config.key_file"),
    ("server.http-tls-client-auth", "server.http_tls_config.client_auth_type"),
    ("server.http-tls-ca-path", "server.http_tls_config.client_ca_file"),
    ("server.grpc-tls-cert-path", "server.grpc_tls_config.cert_file"),
    ("server.grpc-tls-key-path", "server.grpc_tls_config.key_file"),
    ("server.grpc-tls-client-auth", "server.grpc_tls_config.client_auth_type"),
    ("server.grpc-tls-ca-path", "server.grpc_tls_config.client_ca_file"),
    ("log.level", "server.log_level"),
    ("log.format", "server.log_format"),
    (
        "distributor.log-received-spans.include-attributes",
        "distributor.log_received_spans.include_all_attributes",
    ),
    (
        "distributor.log-discarded-spans.include-attributes",
        "distributor.log_discarded_spans.include_all_attributes",
    ),
    ("mcp-server.enabled", "query_frontend.mcp_server.enabled"),
    ("config.per-user-override-config", "overrides.per_tenant_override_config"),
    ("config.per-user-override-period", "overrides.per_tenant_override_period"),
    ("config.enable-legacy-overrides", "overrides.enable_legacy_overrides"),
    ("distributor.rate-limit-strategy", "overrides.defaults.ingestion.rate_strategy"),
    ("distributor.ingestion-rate-limit-bytes", "overrides.defaults.ingestion.rate_limit_bytes"),
    ("distributor.ingestion-burst-size-bytes", "overrides.defaults.ingestion.burst_size_bytes"),
    ("ingester.max-traces-per-user", "overrides.defaults.ingestion.max_traces_per_user"),
    (
        "ingester.max-global-traces-per-user",
        "overrides.defaults.ingestion.max_global_traces_per_user",
    ),
    ("ingester.max-bytes-per-trace", "overrides.defaults.global.max_bytes_per_trace"),
    (
        "querier.max-bytes-per-tag-values-query",
        "overrides.defaults.read.max_bytes_per_tag_values_query",
    ),
    (
        "querier.max-blocks-per-tag-values-query",
        "overrides.defaults.read.max_blocks_per_tag_values_query",
    ),
    (
        "querier.max-condition-groups-per-tag-query",
        "overrides.defaults.read.max_condition_groups_per_tag_query",
    ),
    (
        "metrics-generator.native-histogram-bucket-factor",
        "overrides.defaults.metrics_generator.native_histogram_bucket_factor",
    ),
    (
        "metrics-generator.native-histogram-max-bucket-number",
        "overrides.defaults.metrics_generator.native_histogram_max_bucket_number",
    ),
    (
        "metrics-generator.native-histogram-min-reset-duration",
        "overrides.defaults.metrics_generator.native_histogram_min_reset_duration",
    ),
    ("compactor.compaction.max-objects-per-block", "compactor.compaction.max_compaction_objects"),
    (
        "backend-scheduler.provider.compaction.min-input-blocks",
        "compactor.compaction.min_input_blocks",
    ),
    (
        "backend-scheduler.provider.compaction.max-input-blocks",
        "compactor.compaction.max_input_blocks",
    ),
    (
        "backend-scheduler.provider.compaction.max-compaction-level",
        "compactor.compaction.max_compaction_level",
    ),
    ("storage.trace.gcs.bucket", "storage.trace.gcs.bucket_name"),
    ("storage.trace.azure.endpoint", "storage.trace.azure.endpoint_suffix"),
];

/// Tempo's flags that have no key. An entry that ends with a dot or a dash stands for all flags that
/// begin with it.
const WITHOUT_KEY: &[&str] = &[
    "mem-ballast-size-mbs",
    "mutex-profile-fraction",
    "block-profile-threshold",
    "ingester.availability-zone",
    "distributor.cost-attribution.",
    "backend-scheduler.",
    "backend-worker.",
    "memberlist.",
    // The generator's Kafka client.
    "metrics-generator.address",
    "metrics-generator.api-versions-max-version",
    "metrics-generator.auto-create-topic-",
    "metrics-generator.client-",
    "metrics-generator.consumer-group",
    "metrics-generator.consumer-group-",
    "metrics-generator.dial-timeout",
    "metrics-generator.disable-kafka-telemetry",
    "metrics-generator.instance-availability-zone",
    "metrics-generator.last-produced-offset-retry-timeout",
    "metrics-generator.max-consumer-lag-at-startup",
    "metrics-generator.max-decompress-batch-bytes",
    "metrics-generator.producer-",
    "metrics-generator.sasl-",
    "metrics-generator.target-consumer-lag-at-startup",
    "metrics-generator.tls-",
    "metrics-generator.topic",
    "metrics-generator.write-timeout",
    // Tempo registers these without a dot after the component.
    "backend-schedulerbackend-scheduler.",
    "generatorconsul.",
    "generatoretcd.",
    "generatormulti.",
    "generatorprefix",
    "generatorstore",
    "live-storeconsul.",
    "live-storeetcd.",
    "live-storemulti.",
    "live-storeprefix",
    "live-storestore",
];

/// The effect of the flags in [`WITHOUT_KEY`].
const NOTHING_TO_SET: Node = Node::Unneeded("not needed, as Skein has no corresponding setting");

/// Reads the arguments after the program's name. Errors: the first wrong argument, with the flag
/// that was probably meant.
pub fn parse(args: &[String]) -> Result<Flags, String> {
    let mut flags = Flags::default();
    let mut rest = args.iter().peekable();
    while let Some(arg) = rest.next() {
        // Templates can leave empty arguments.
        if arg.is_empty() {
            continue;
        }
        let Some(flag) = arg
            .strip_prefix("--")
            .or_else(|| arg.strip_prefix('-'))
            .filter(|flag| !flag.is_empty())
        else {
            return Err(format!(
                "unexpected argument '{arg}'; flags begin with -, and `skein help` lists the subcommands"
            ));
        };
        let (name, inline) =
            flag.split_once('=').map_or((flag, None), |(name, value)| (name, Some(value)));
        let target = target(name).ok_or_else(|| {
            if name.starts_with("distributor.receivers") {
                return format!(
                    "there is no flag -{name}: set distributor.receivers in the configuration \
                     file (-config.file)"
                );
            }
            // Names of other programs for the same flag.
            if ["c", "conf", "config", "f", "file"].contains(&name) {
                return format!("unknown flag -{name}, did you mean -config.file?");
            }
            match walk::closest(name, all_names().iter().map(String::as_str)) {
                Some(near) => format!("unknown flag -{name}, did you mean -{near}?"),
                None => format!("unknown flag -{name}"),
            }
        })?;
        let value = match (inline, &target) {
            (Some(value), _) => value,
            // A flag for true or false needs no value. If a truth value follows, it belongs to the
            // flag.
            (None, Target::Switch(_) | Target::Key(_, Kind::Bool)) => {
                rest.next_if(|next| truth(next).is_some()).map_or("true", String::as_str)
            }
            // It is not known whether this flag needs a value. The next argument is its value
            // unless it is another flag.
            (None, Target::WithoutEffect(_)) => {
                rest.next_if(|next| !next.starts_with('-')).map_or("true", String::as_str)
            }
            (None, Target::Value(_) | Target::Key(..) | Target::Member(_)) => {
                rest.next().ok_or_else(|| format!("flag -{name} needs a value"))?
            }
        };
        let wrong = |expected: &str| format!("flag -{name}: expected {expected}, found '{value}'");
        match target {
            Target::Value(place) => *place(&mut flags) = Some(value.to_owned()),
            Target::Switch(switch) => {
                *switch(&mut flags) = truth(value).ok_or_else(|| wrong("true or false"))?
            }
            Target::Key(path, kind) => {
                let value = match kind {
                    Kind::Bool => Value::Bool(truth(value).ok_or_else(|| wrong("true or false"))?),
                    _ => walk::typed(kind, &Value::from(value))
                        .map_err(|expected| wrong(&expected))?,
                };
                flags.keys.push((path, value));
            }
            Target::Member(key) => {
                let path = format!("memberlist.{key}");
                if REPEATED.contains(&key) {
                    let known = flags.keys.iter().position(|(known, _)| *known == path);
                    let known = known.map(|at| flags.keys.remove(at).1);
                    let mut all =
                        known.and_then(|all| all.as_sequence().cloned()).unwrap_or_default();
                    all.push(value.into());
                    flags.keys.push((path, Value::Sequence(all)));
                } else if key.ends_with("port") {
                    let port: u16 =
                        value.parse().map_err(|_| wrong("a port number up to 65535"))?;
                    flags.keys.push((path, port.into()));
                } else {
                    flags.keys.push((path, value.into()));
                }
            }
            Target::WithoutEffect(node) => {
                if let Some(instead) = walk::note(
                    node,
                    format!("flag -{name}"),
                    &Value::from(value),
                    &mut flags.findings,
                ) {
                    return Err(format!("flag -{name}: {instead}"));
                }
            }
        }
    }
    Ok(flags)
}

/// The flags of Tempo for `memberlist`, with the keys that Skein reads.
const MEMBERLIST: &[(&str, &str)] = &[
    ("memberlist.join", "join_members"),
    ("memberlist.nodename", "node_name"),
    ("memberlist.cluster-label", "cluster_label"),
    ("memberlist.bind-addr", "bind_addr"),
    ("memberlist.bind-port", "bind_port"),
    ("memberlist.advertise-addr", "advertise_addr"),
    ("memberlist.advertise-port", "advertise_port"),
];
/// The keys of `memberlist` that can be given several times.
const REPEATED: [&str; 2] = ["join_members", "bind_addr"];

enum Target {
    /// A key of `memberlist`.
    Member(&'static str),
    Value(fn(&mut Flags) -> &mut Option<String>),
    Switch(fn(&mut Flags) -> &mut bool),
    Key(String, Kind),
    WithoutEffect(&'static Node),
}

/// The flags of the program itself.
const OWN: &[(&str, Target)] = &[
    ("config.file", Target::Value(|flags| &mut flags.config_file)),
    ("config.expand-env", Target::Switch(|flags| &mut flags.expand_env)),
    ("config.verify", Target::Switch(|flags| &mut flags.verify)),
    ("config.verify-errors-only", Target::Switch(|flags| &mut flags.verify_errors_only)),
    ("health", Target::Switch(|flags| &mut flags.health)),
    ("health.url", Target::Value(|flags| &mut flags.health_url)),
    ("version", Target::Switch(|flags| &mut flags.version)),
    ("v", Target::Switch(|flags| &mut flags.version)),
    ("help", Target::Switch(|flags| &mut flags.help)),
    ("h", Target::Switch(|flags| &mut flags.help)),
];

fn target(name: &str) -> Option<Target> {
    match OWN.iter().find(|(own, _)| *own == name) {
        Some((_, Target::Value(place))) => return Some(Target::Value(*place)),
        Some((_, Target::Switch(switch))) => return Some(Target::Switch(*switch)),
        _ => {}
    }
    let mut name = name.replace('_', "-");
    while let Some((beginning, section)) =
        SECTIONS.iter().find(|(beginning, _)| name.starts_with(beginning))
    {
        name = name.replacen(beginning, section, 1);
    }
    if let Some((_, key)) = MEMBERLIST.iter().find(|(member, _)| *member == name) {
        return Some(Target::Member(key));
    }
    if let Some((_, path)) = RENAMED.iter().find(|(renamed, _)| *renamed == name) {
        name = path.replace('_', "-");
    }
    key(&name).or_else(|| {
        let is_known = WITHOUT_KEY.iter().any(|known| {
            if known.ends_with(['.', '-']) { name.starts_with(known) } else { name == *known }
        });
        is_known.then_some(Target::WithoutEffect(&NOTHING_TO_SET))
    })
}

/// Returns the key whose path is `name`, with `-` for `_`. Keys below a key without effect have no
/// effect either.
fn key(name: &str) -> Option<Target> {
    let mut node = &ROOT;
    let mut path = Vec::new();
    for part in name.split('.') {
        match node {
            Node::Section(keys) => {
                let (key, child) = walk::child(keys, |key| key.replace('_', "-") == part)?;
                path.push(key);
                node = child;
            }
            Node::Key(_) => return None,
            _ => break,
        }
    }
    match node {
        Node::Key(Kind::Free | Kind::Texts) | Node::Section(_) => None,
        Node::Key(kind) => Some(Target::Key(path.join("."), *kind)),
        without_effect => Some(Target::WithoutEffect(without_effect)),
    }
}

/// Returns the flag and kind of every key that a flag can set.
fn keys() -> Vec<(String, Kind)> {
    let mut keys = Vec::new();
    walk::paths(&ROOT, &mut Vec::new(), &mut |path, node| {
        if let Node::Key(kind) = node
            && !matches!(kind, Kind::Free | Kind::Texts)
            && !path[0].starts_with("backend_")
        {
            let path = path.join(".");
            let renamed = RENAMED
                .iter()
                .find(|(_, renamed)| *renamed == path)
                .map(|(flag, _)| (*flag).to_owned());
            keys.push((renamed.unwrap_or_else(|| path.replace('_', "-")), *kind));
        }
    });
    keys
}

fn all_names() -> Vec<String> {
    OWN.iter()
        .map(|(name, _)| (*name).to_owned())
        .chain(keys().into_iter().map(|(flag, _)| flag))
        .chain(MEMBERLIST.iter().map(|(flag, _)| (*flag).to_owned()))
        .collect()
}

/// Returns the text of `-help`: every flag, sorted.
pub fn help() -> String {
    let mut lines: Vec<String> = keys()
        .into_iter()
        .map(|(flag, kind)| match kind {
            Kind::Bool => format!("  -{flag}"),
            Kind::Integer | Kind::Port => format!("  -{flag} <number>"),
            Kind::Duration | Kind::Retention => format!("  -{flag} <duration>"),
            Kind::OneOf(words) => format!("  -{flag} <{}>", words.join("|")),
            Kind::Text | Kind::Texts | Kind::Free => format!("  -{flag} <string>"),
        })
        .collect();
    let own = [
        "  -config.file <path>",
        "  -config.expand-env",
        "  -config.verify",
        "  -config.verify-errors-only",
        "  -health",
        "  -health.url <url>",
        "  -version",
    ];
    lines.extend(own.map(str::to_owned));
    lines.extend(MEMBERLIST.iter().map(|(flag, _)| format!("  -{flag} <string>")));
    lines.sort();
    lines.join("\n")
}

fn truth(value: &str) -> Option<bool> {
    match value {
        "1" | "t" | "T" | "true" | "TRUE" | "True" => Some(true),
        "0" | "f" | "F" | "false" | "FALSE" | "False" => Some(false),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    fn parsed(line: &str) -> Result<Flags, String> {
        parse(&line.split_whitespace().map(str::to_owned).collect::<Vec<_>>())
    }

    fn set(flags: &Flags, path: &str) -> Option<Value> {
        flags.keys.iter().find(|(key, _)| key == path).map(|(_, value)| value.clone())
    }

    #[test]
    fn every_form_of_a_flag_means_the_same() {
        let expected = vec![("server.http_listen_port".to_owned(), Value::from(3300))];
        for line in [
            "-server.http-listen-port=3300",
            "-server.http-listen-port 3300",
            "--server.http-listen-port=3300",
            "-server.http_listen_port=3_300",
            "-server.http-listen-port=0xCE4",
        ] {
            assert_eq!(parsed(line).unwrap().keys, expected, "{line}");
        }
        for (line, on) in [
            ("-multitenancy.enabled", true),
            ("-multitenancy.enabled true", true),
            ("-multitenancy.enabled=f", false),
        ] {
            let flags = parsed(&format!("{line} -config.file a.yaml")).unwrap();
            assert_eq!(
                (set(&flags, "multitenancy_enabled"), flags.config_file.as_deref()),
                (Some(Value::from(on)), Some("a.yaml")),
                "{line}"
            );
        }
        assert_eq!(
            parse(&[String::new(), "-health".to_owned()]).unwrap(),
            Flags { health: true, ..Flags::default() }
        );
    }

    #[test]
    fn flags_set_the_keys_that_tempo_means_by_them() {
        for (flag, path, value) in [
            ("-storage.trace.s3.access_key=1e3", "storage.trace.s3.access_key", Value::from("1e3")),
            (
                "-storage.trace.azure.storage_account_name=a",
                "storage.trace.azure.storage_account_name",
                Value::from("a"),
            ),
            (
                "-storage.trace.azure.storage-account-name=a",
                "storage.trace.azure.storage_account_name",
                Value::from("a"),
            ),
            ("-storage.trace.gcs.bucket=a", "storage.trace.gcs.bucket_name", Value::from("a")),
            ("-server.http-tls-cert-path=a", "server.http_tls_config.cert_file", Value::from("a")),
            (
                "-config.per-user-override-config=a",
                "overrides.per_tenant_override_config",
                Value::from("a"),
            ),
            (
                "-distributor.ingestion-rate-limit-bytes=5",
                "overrides.defaults.ingestion.rate_limit_bytes",
                Value::from(5),
            ),
            (
                "-backend-worker.compaction.block-retention=48h",
                "compactor.compaction.block_retention",
                Value::from("48h"),
            ),
            (
                "-backend-worker.compaction.compaction.block-retention=48h",
                "compactor.compaction.block_retention",
                Value::from("48h"),
            ),
            (
                "-backend-scheduler.provider.work.compaction.block-retention=48h",
                "compactor.compaction.block_retention",
                Value::from("48h"),
            ),
            (
                "-compactor.compaction.max-objects-per-block=7",
                "compactor.compaction.max_compaction_objects",
                Value::from(7),
            ),
            (
                "-frontend.mcp-server.enabled",
                "query_frontend.mcp_server.enabled",
                Value::from(true),
            ),
            ("-compactor.disabled", "compactor.disabled", Value::from(true)),
        ] {
            assert_eq!(parsed(flag).unwrap().keys, [(path.to_owned(), value)], "{flag}");
        }
    }

    #[test]
    fn members_are_named_one_by_one() {
        let flags =
            parsed("-memberlist.join=a:7946 -memberlist.bind-port=1 -memberlist.join b").unwrap();
        let joined = Value::Sequence(vec!["a:7946".into(), "b".into()]);
        assert_eq!(set(&flags, "memberlist.join_members"), Some(joined));
        assert_eq!(set(&flags, "memberlist.bind_port"), Some(1.into()));
        assert!(parsed("-memberlist.bind-port=x").is_err());
    }

    #[test]
    fn flags_without_effect_take_their_value_and_say_so() {
        let flags = parsed(
            "-mem-ballast-size-mbs 1024 -memberlist.host-port a:7946 -distributor.metric-received-spans.enabled -target=all -reporting.enabled=false",
        );
        let flags = flags.unwrap();
        assert_eq!(flags.keys, [("target".to_owned(), Value::from("all"))]);
        let warnings: Vec<String> =
            flags.findings.into_warnings().iter().map(ToString::to_string).collect();
        assert_eq!(warnings.len(), 2, "{warnings:?}");
        assert!(
            warnings[0].starts_with("flag -distributor.metric-received-spans.enabled: "),
            "{warnings:?}"
        );
    }

    #[test]
    fn wrong_flags_are_explained() {
        let check =
            |line: &str, expected: &str| assert_eq!(parsed(line).unwrap_err(), expected, "{line}");
        check(
            "-server.http-listen-prt=1",
            "unknown flag -server.http-listen-prt, did you mean -server.http-listen-port?",
        );
        check(
            "-server.http-listen-port=x",
            "flag -server.http-listen-port: expected a port number up to 65535, found 'x'",
        );
        check(
            "-log.level=loud",
            "flag -log.level: expected one of debug, info, warn, error, found 'loud'",
        );
        check("-target", "flag -target needs a value");
        check("-config.verify=maybe", "flag -config.verify: expected true or false, found 'maybe'");
        assert!(parsed("server").unwrap_err().starts_with("unexpected argument 'server'"));
    }

    #[test]
    fn the_help_names_flags_that_exist() {
        for line in help().lines() {
            let name = line.trim_start_matches([' ', '-']).split(' ').next().unwrap();
            assert!(target(name).is_some(), "{line}");
        }
    }
}
