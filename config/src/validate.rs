//! Checks the settings as a whole, after each value has been read: rules between keys, and values
//! that cannot work.

use std::time::Duration;

use skein_store::Backend;

use super::{
    Settings,
    cluster::{LOGS_AGE_MAX, Memberlist, Mode, TIMER_SPEEDUP_MAX},
    schema::ONE_PROCESS,
    settings::IngesterSection,
    walk::{self, Findings},
};

/// A smaller `memory.limit_bytes` is likely to be in another unit.
const MEMORY_BYTES_MIN: u64 = 128 << 20;
/// A `compacted_block_retention` above this was probably meant as the retention of traces.
const DELETION_DELAY_USUAL_MAX: Duration = Duration::from_secs(24 * 3_600);

/// Replaces settings that are zero or empty by their defaults, and warns about them. They could not
/// work, but Tempo starts with such values, so they are not an error.
macro_rules! replace_zeros {
    ($settings:ident, $findings:ident, [$($section:ident $(. $key:ident)+),+ $(,)?]) => {
        let defaults = Settings::default();
        $(if is_default(&$settings.$section $(. $key)+) {
            $settings.$section $(. $key)+ = defaults.$section $(. $key)+;
            let key = concat!(stringify!($section) $(, ".", stringify!($key))+);
            let warning = format!("{key}: cannot be zero or empty; the default is used");
            $findings.warnings.push(warning);
        })+
    };
}

fn is_default<T: Default + PartialEq>(value: &T) -> bool {
    *value == T::default()
}

/// Checks rules between keys, and combinations that Tempo also warns about. Replaces values that
/// could not work.
pub(super) fn validate(settings: &mut Settings, findings: &mut Findings) {
    check_cluster(settings, findings);
    join_path_prefixes(settings, findings);
    replace_zeros!(
        settings,
        findings,
        [
            distributor.usage.cost_attribution.max_cardinality,
            distributor.usage.cost_attribution.stale_duration,
            ingester.max_block_duration,
            ingester.max_block_bytes,
            ingester.flush_check_period,
            storage.trace.wal.path,
            overrides.per_tenant_override_period,
            compactor.compaction.compaction_cycle,
            compactor.compaction.retention_concurrency,
            server.grpc_server_max_recv_msg_size,
            server.grpc_server_max_send_msg_size,
        ]
    );
    check_trace_periods(&settings.ingester, findings);
    check_sections(settings, findings);
    check_combinations(settings, findings);
}

/// Checks the settings of a cluster. Also notes settings that a single process does not need.
fn check_cluster(settings: &Settings, findings: &mut Findings) {
    if matches!(settings.mode(), Ok(Mode::Cluster(_)))
        && let Err(reason) = settings.cluster_tls()
    {
        findings.errors.push(reason);
    }
    if matches!(settings.mode(), Ok(Mode::Cluster(_))) {
        findings
            .errors
            .extend(Memberlist::read(&settings.memberlist).err().map(|it| it.to_string()));
    }
    if settings.cluster.join_wait <= LOGS_AGE_MAX {
        findings.errors.push(format!(
            "cluster.join_wait: must be longer than {LOGS_AGE_MAX:?}, or queries could miss the first spans of a new ingester"
        ));
    }
    let speedup = settings.cluster.timer_speedup;
    if !(1..=TIMER_SPEEDUP_MAX).contains(&speedup) {
        findings
            .errors
            .push(format!("cluster.timer_speedup: must be from 1 to {TIMER_SPEEDUP_MAX}"));
    } else if speedup > 1
        && matches!(settings.mode(), Ok(Mode::Cluster(_)))
        && !settings.cluster.is_on_this_machine()
    {
        findings.errors.push(
            "cluster.timer_speedup: is only for test clusters on one machine; remove it, or set cluster.listen_address to a loopback address".to_owned(),
        );
    }
    match settings.mode() {
        Ok(Mode::Single) if !walk::is_blank(&settings.memberlist["join_members"]) => {
            findings.warn(format!(
                "memberlist.join_members: with target {}, replicas form no cluster and do not see each other's live spans; use target scalable-single-binary, or remove the key for a single process",
                settings.target
            ));
        }
        Ok(Mode::Single) if !walk::is_blank(&settings.memberlist) => {
            findings.harmless("memberlist".to_owned(), ONE_PROCESS);
        }
        Ok(Mode::Cluster(_))
            if settings.storage.trace.store.backend == Backend::Local
                && !settings.cluster.is_on_this_machine() =>
        {
            findings.warnings.push("storage.trace.backend: a cluster needs shared storage, so a local directory works only if all processes run on this machine".to_owned());
        }
        Ok(_) => {}
        Err(error) => findings.errors.push(error.message().to_owned()),
    }
}

/// Puts `server.http_path_prefix` in front of `http_api_prefix`.
fn join_path_prefixes(settings: &mut Settings, findings: &mut Findings) {
    if !settings.server.http_path_prefix.is_empty() {
        findings.warnings.push(
            "server.http_path_prefix: applies only to API paths, not to /ready and /metrics"
                .to_owned(),
        );
    }
    let prefixes = [&settings.server.http_path_prefix, &settings.http_api_prefix]
        .map(|prefix| prefix.trim_matches('/'));
    settings.http_api_prefix = prefixes
        .iter()
        .filter(|prefix| !prefix.is_empty())
        .map(|prefix| format!("/{prefix}"))
        .collect();
}

/// Warns about the periods after which Tempo's ingester cuts a trace. Skein does not need them.
fn check_trace_periods(ingester: &IngesterSection, findings: &mut Findings) {
    let usual = IngesterSection::default();
    for (key, is_usual) in [
        ("ingester.trace_idle_period", ingester.trace_idle_period == usual.trace_idle_period),
        ("ingester.trace_live_period", ingester.trace_live_period == usual.trace_live_period),
        (
            "ingester.complete_block_timeout",
            ingester.complete_block_timeout == usual.complete_block_timeout,
        ),
    ] {
        if !is_usual {
            findings.harmless(
                key.to_owned(),
                "not needed, as spans are queryable as soon as they are acknowledged",
            );
        }
    }
}

/// Checks each section on its own.
fn check_sections(settings: &Settings, findings: &mut Findings) {
    findings.warnings.extend(settings.llm.warnings());
    let parts = [
        settings.server.http_tls().map(drop),
        settings.server.grpc_tls().map(drop),
        settings.access.validate(),
        settings.storage.trace.store.validate(),
        settings.query_frontend.validate(),
        settings.llm.validate(),
        settings.compactor.compaction.validate(),
        settings.metrics_generator.validate(),
        settings.ruler.validate(),
    ];
    findings.errors.extend(
        parts.into_iter().filter_map(|part| part.err()).map(|error| error.message().to_owned()),
    );
    let retention = settings.compactor.compaction.block_retention;
    let defaults = &settings.overrides.defaults;
    for checked in [defaults.metrics_generator.validate(), defaults.compaction.validate(retention)]
    {
        findings.errors.extend(checked.err().map(|error| format!("overrides.defaults.{error}")));
    }
    findings
        .warnings
        .extend(defaults.compaction.warning().map(|it| format!("overrides.defaults.{it}")));
    if (1..MEMORY_BYTES_MIN).contains(&settings.memory.limit_bytes) {
        findings.errors.push(format!(
            "memory.limit_bytes: must be at least {MEMORY_BYTES_MIN} (128 MiB), or 0 to use the \
             container's memory limit"
        ));
    }
    findings.errors.extend(settings.ui.validate().err());
    findings.warnings.extend(settings.overrides.defaults.generator_warnings());
    findings.warnings.extend(settings.metrics_generator.warnings());
    findings.warnings.extend(settings.ruler.warnings());
}

/// Warns about values that contradict each other or promise too much.
fn check_combinations(settings: &Settings, findings: &mut Findings) {
    let usual = Settings::default().compactor.compaction.max_input_blocks;
    if settings.compactor.compaction.max_input_blocks != usual {
        findings.harmless(
            "compactor.compaction.max_input_blocks".to_owned(),
            "has no effect, as compaction merges as many small blocks as fit",
        );
    }
    let poll = settings.storage.trace.store.poll_interval();
    let retention = settings.compactor.compaction.block_retention;
    if !retention.is_zero() && retention < poll {
        findings.warnings.push(
            "compactor.compaction.block_retention: shorter than storage.trace.blocklist_poll"
                .to_owned(),
        );
    }
    if settings.compactor.compaction.compacted_block_retention > DELETION_DELAY_USUAL_MAX
        && retention == Settings::default().compactor.compaction.block_retention
        && settings.overrides.defaults.compaction.block_retention.is_zero()
    {
        findings.warnings.push(
            "compactor.compaction.compacted_block_retention: only delays the deletion of replaced \
             and expired files; block_retention sets how long traces are kept"
                .to_owned(),
        );
    }
    if settings.auth_enabled {
        findings.harmless("auth_enabled".to_owned(), "the legacy name of multitenancy_enabled");
    }
    if settings.query_frontend.mcp_server.enabled && !settings.access.is_on() {
        findings.warnings.push("query_frontend.mcp_server.enabled: anyone with access to the port can pass trace data to a language model".to_owned());
    }
    if matches!(settings.server.tls_min_version.as_str(), "VersionTLS10" | "VersionTLS11") {
        findings.warnings.push("server.tls_min_version: clients need TLS 1.2 or 1.3".to_owned());
    }
}
