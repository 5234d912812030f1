//! `overrides`: the limits of tenants.

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use serde::{Deserialize, Serialize};
use skein_base::{
    clock::{format_duration, go_duration},
    error::{Error, Result},
};
use skein_compact::{TenantCompaction, keep::KeepRule};
use skein_engine::sql::SqlLimits;
use skein_frontend::settings::QueryLimits;
use skein_generator::{settings::GeneratorOverrides, usage::CostAttribution};
use skein_ingest::limits::{IngestionLimits, REQUEST_BYTES_DEFAULT};
use skein_intake::rules::Rules;

use super::{ingestion_rules, keep_rules, user_overrides::UserOverridesSection};

/// A smaller `compaction.max_bytes` holds hardly one block, so it is meant in another unit.
const TENANT_BYTES_MIN: u64 = 64 << 10;
/// A shorter retention of a tenant is only useful in tests.
const RETENTION_USUAL_MIN: Duration = Duration::from_secs(300);

/// `overrides`.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct OverridesSection {
    /// `defaults`: the limits of every tenant for which the file with limits per tenant has no
    /// entry.
    pub defaults: LimitsSection,
    /// The path of the file with limits per tenant. Empty means that there is none.
    pub per_tenant_override_config: String,
    /// How often the file is read again.
    #[serde(with = "go_duration")]
    pub per_tenant_override_period: Duration,
    /// `user_configurable_overrides`: limits that tenants set themselves.
    pub user_configurable_overrides: UserOverridesSection,
}

impl Default for OverridesSection {
    fn default() -> Self {
        Self {
            defaults: LimitsSection::default(),
            per_tenant_override_config: String::new(),
            per_tenant_override_period: Duration::from_secs(10),
            user_configurable_overrides: UserOverridesSection::default(),
        }
    }
}

/// The limits of a tenant: `overrides.defaults`, or an entry of the file with limits per tenant. An
/// entry replaces all defaults, not only the keys that it has.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
#[allow(missing_docs)]
pub struct LimitsSection {
    pub ingestion: IngestionSection,
    pub read: ReadSection,
    pub global: GlobalSection,
    pub compaction: TenantCompactionSection,
    #[serde(with = "shared")]
    pub cost_attribution: Arc<CostAttribution>,
    /// The limits of the metrics generator. They are in an `Arc`, because the limits of a tenant
    /// are copied for each request and these are large.
    #[serde(with = "shared")]
    pub metrics_generator: Arc<GeneratorOverrides>,
}

impl LimitsSection {
    /// Returns how blocks are merged and how long they are kept.
    pub fn compaction(&self) -> TenantCompaction {
        let own = &self.compaction;
        TenantCompaction {
            block_retention: own.block_retention,
            compaction_window: own.compaction_window,
            compaction_disabled: own.compaction_disabled,
            keep: own.keep.to_vec(),
            max_bytes: own.max_bytes,
            rollup_attributes: own.rollup_attributes.iter().cloned().collect(),
        }
    }

    /// Returns a warning for each processor that does not exist, and for each filter policy that
    /// cannot match.
    pub fn generator_warnings(&self) -> Vec<String> {
        self.metrics_generator
            .unknown_processors()
            .map(|name| format!("metrics_generator.processors: there is no processor '{name}'"))
            .chain(self.metrics_generator.policy_warnings())
            .collect()
    }

    /// Returns the limits for writing. 0 becomes unlimited.
    pub fn ingestion_limits(&self) -> IngestionLimits {
        let (rate, burst) = (self.ingestion.rate_limit_bytes, self.ingestion.burst_size_bytes);
        let logs = self.ingestion.log_events;
        let unlimited = |bytes| if bytes == 0 { u64::MAX } else { bytes };
        IngestionLimits {
            rate_limit_bytes: unlimited(rate),
            // If only the rate is set, limit the burst too. With an unlimited burst, the rate would
            // never limit anything.
            burst_size_bytes: match burst {
                0 if rate > 0 => rate.max(REQUEST_BYTES_DEFAULT),
                burst => unlimited(burst),
            },
            shared_rate_bytes: 0,
            retry_info_enabled: self.ingestion.retry_info_enabled,
            shard_size: u32::try_from(self.ingestion.tenant_shard_size).unwrap_or(u32::MAX),
            creation_grace_period: self.ingestion.creation_grace_period,
            log_severity_min: logs.enabled.then_some(logs.min_severity as i32),
        }
    }

    /// Returns the limits for SQL statements.
    pub fn sql_limits(&self) -> SqlLimits {
        SqlLimits {
            rows: self.read.max_sql_rows,
            bytes: self.read.max_sql_bytes,
            duration: self.read.max_sql_duration,
            memory_bytes: self.read.max_sql_memory_bytes,
        }
    }

    /// Returns the limits for queries.
    pub fn query_limits(&self) -> QueryLimits {
        QueryLimits {
            max_bytes_per_trace: self.global.max_bytes_per_trace,
            max_bytes_per_tag_values_query: self.read.max_bytes_per_tag_values_query,
            max_condition_groups_per_tag_query: self.read.max_condition_groups_per_tag_query,
            max_search_duration: self.read.max_search_duration,
            max_metrics_duration: self.read.max_metrics_duration,
            left_pad_trace_ids: self.read.left_pad_trace_ids,
            metrics_extrapolate: self.read.metrics_extrapolate,
            span_pruning_enabled: self.read.span_pruning_enabled,
        }
    }
}

/// Serialises the value in an `Arc` like a plain value.
mod shared {
    use std::sync::Arc;

    use serde::{Deserialize, Deserializer, Serialize, Serializer};

    pub(super) fn serialize<T: Serialize, S: Serializer>(
        value: &Arc<T>,
        serializer: S,
    ) -> Result<S::Ok, S::Error> {
        (**value).serialize(serializer)
    }

    pub(super) fn deserialize<'de, T: Deserialize<'de>, D: Deserializer<'de>>(
        deserializer: D,
    ) -> Result<Arc<T>, D::Error> {
        T::deserialize(deserializer).map(Arc::new)
    }
}

/// `overrides.defaults.ingestion`.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct IngestionSection {
    /// Uncompressed protobuf bytes per second. 0 means no limit and is the default in Skein.
    pub rate_limit_bytes: u64,
    /// Bytes that may arrive at once. 0 is the default in Skein. It means no limit, or at least
    /// the largest default request if the rate is limited.
    pub burst_size_bytes: u64,
    /// Whether the rate is that of each distributor or of all together. As in Tempo, the value for
    /// a single tenant has no effect.
    pub rate_strategy: RateStrategy,
    /// Whether a refusal says when the client should return.
    pub retry_info_enabled: bool,
    /// The number of ingesters that get the spans of the tenant. 0 means one per 5,000 spans a
    /// second. In Tempo, 0 means all.
    pub tenant_shard_size: u64,
    /// How far in the future a span may start or end. 0 means no limit, and is the default in Skein.
    #[serde(with = "go_duration")]
    pub creation_grace_period: Duration,
    /// Which log records become events of their spans.
    pub log_events: LogEventsSection,
    /// What is dropped, hashed or redacted. Unlike the other keys, the rules of an entry are added to
    /// those of the defaults.
    #[serde(with = "ingestion_rules")]
    pub rules: Rules,
}

/// `overrides.defaults.ingestion.log_events`.
#[derive(Debug, Clone, Copy, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct LogEventsSection {
    /// Whether the OTLP receivers accept logs.
    pub enabled: bool,
    /// The lowest severity of a record that is neither an exception nor a named event.
    pub min_severity: Severity,
}

/// The severity of a log record, with its lowest number in OTLP.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
#[allow(missing_docs)]
pub enum Severity {
    Trace = 1,
    Debug = 5,
    Info = 9,
    #[default]
    Warn = 13,
    Error = 17,
    Fatal = 21,
}

impl Default for IngestionSection {
    fn default() -> Self {
        Self {
            rate_limit_bytes: 0,
            burst_size_bytes: 0,
            rate_strategy: RateStrategy::Local,
            retry_info_enabled: true,
            tenant_shard_size: 0,
            creation_grace_period: Duration::ZERO,
            log_events: LogEventsSection::default(),
            rules: Rules::default(),
        }
    }
}

/// `overrides.defaults.ingestion.rate_strategy`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum RateStrategy {
    /// Each distributor accepts `rate_limit_bytes`.
    Local,
    /// All distributors together accept `rate_limit_bytes`.
    Global,
}

/// `overrides.defaults.read`. 0 means that there is no limit for the tenant.
#[derive(Debug, Clone, Copy, PartialEq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct ReadSection {
    /// The longest window of a search. 0 means `query_frontend.search.max_duration`.
    #[serde(with = "go_duration")]
    pub max_search_duration: Duration,
    /// The longest window of a metrics query. 0 means `query_frontend.metrics.max_duration`.
    #[serde(with = "go_duration")]
    pub max_metrics_duration: Duration,
    /// The most bytes of attribute names or values in an answer.
    pub max_bytes_per_tag_values_query: usize,
    /// The most groups of conditions, separated by `||`, in a filter for names or values.
    pub max_condition_groups_per_tag_query: usize,
    /// Whether trace ids in search answers always have 32 digits.
    pub left_pad_trace_ids: bool,
    /// Whether metrics queries without the hint `extrapolate` count sampled spans by their weights.
    pub metrics_extrapolate: bool,
    /// Replaces `query_frontend.trace_by_id.span_pruning_enabled_by_default`, if it is set.
    pub span_pruning_enabled: Option<bool>,
    /// The most rows in the answer to a SQL statement.
    pub max_sql_rows: u64,
    /// The most bytes in the values of that answer.
    pub max_sql_bytes: u64,
    /// The longest time of a SQL statement.
    #[serde(with = "go_duration")]
    pub max_sql_duration: Duration,
    /// The most memory of one SQL statement. It also counts against
    /// `query_frontend.max_memory_bytes`.
    pub max_sql_memory_bytes: usize,
}

impl Default for ReadSection {
    fn default() -> Self {
        let limits = QueryLimits::default();
        Self {
            max_search_duration: limits.max_search_duration,
            max_metrics_duration: limits.max_metrics_duration,
            max_bytes_per_tag_values_query: limits.max_bytes_per_tag_values_query,
            max_condition_groups_per_tag_query: limits.max_condition_groups_per_tag_query,
            left_pad_trace_ids: limits.left_pad_trace_ids,
            metrics_extrapolate: limits.metrics_extrapolate,
            span_pruning_enabled: limits.span_pruning_enabled,
            max_sql_rows: 100_000_000,
            max_sql_bytes: 32 << 30,
            max_sql_duration: Duration::from_secs(300),
            max_sql_memory_bytes: 1 << 30,
        }
    }
}

/// `overrides.defaults.global`.
#[derive(Debug, Clone, Copy, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct GlobalSection {
    /// The largest trace that is returned, in protobuf bytes. 0 means no limit and is the default
    /// in Skein. Writing is not limited by it.
    pub max_bytes_per_trace: usize,
}

/// `overrides.defaults.compaction`.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct TenantCompactionSection {
    /// How long blocks are kept. 0 means `compactor.compaction.block_retention`.
    #[serde(with = "go_duration")]
    pub block_retention: Duration,
    /// The time window of merged blocks. 0 means `compactor.compaction.compaction_window`.
    #[serde(with = "go_duration")]
    pub compaction_window: Duration,
    /// If true, blocks are not merged. Old ones are still downsampled and deleted.
    pub compaction_disabled: bool,
    /// The rules that keep traces beyond `block_retention`.
    #[serde(with = "keep_rules")]
    pub keep: Arc<[KeepRule]>,
    /// The most bytes of all blocks. 0 means no limit.
    pub max_bytes: u64,
    /// The attributes that get rollup tables besides the fixed ones.
    pub rollup_attributes: BTreeSet<String>,
}

impl TenantCompactionSection {
    fn validate_rollup_attributes(&self) -> Result<()> {
        const ATTRIBUTES_MAX: usize = 8;
        const KEY_BYTES_MAX: usize = 128;
        let keys = &self.rollup_attributes;
        let has_scope =
            |key: &&String| [".", "span.", "resource."].iter().any(|&it| key.starts_with(it));
        let problem = if keys.len() > ATTRIBUTES_MAX {
            format!("list at most {ATTRIBUTES_MAX} attributes, not {}", keys.len())
        } else if keys.iter().any(|key| key.is_empty() || key.len() > KEY_BYTES_MAX) {
            format!("an attribute name must have 1 to {KEY_BYTES_MAX} bytes")
        } else if let Some(key) = keys.iter().find(has_scope) {
            format!("write '{key}' without its scope; a name applies to spans and resources")
        } else {
            return Ok(());
        };
        Err(Error::invalid(format!("compaction.rollup_attributes: {problem}")))
    }

    /// Returns a warning if blocks expire almost at once.
    pub fn warning(&self) -> Option<String> {
        let retention = self.block_retention;
        (!retention.is_zero() && retention < RETENTION_USUAL_MIN).then(|| {
            let retention = format_duration(retention);
            format!("compaction.block_retention: traces expire after only {retention}")
        })
    }

    /// Checks the rollup attributes, `max_bytes`, and that each rule prolongs the retention. `common` is the
    /// `block_retention` of the compactor. Errors: `Invalid`, which names the key below the limits.
    pub fn validate(&self, common: Duration) -> Result<()> {
        self.validate_rollup_attributes()?;
        if (1..TENANT_BYTES_MIN).contains(&self.max_bytes) {
            return Err(Error::invalid(format!(
                "compaction.max_bytes: a limit of {0} bytes would delete all traces; write {0}000000000 for {0} GB, or 0 for no limit",
                self.max_bytes
            )));
        }
        let retention = if self.block_retention.is_zero() { common } else { self.block_retention };
        let is_within = |rule: &&KeepRule| retention.is_zero() || rule.kept_for <= retention;
        let Some(KeepRule { name, kept_for, .. }) = self.keep.iter().find(is_within) else {
            return Ok(());
        };
        let all = if retention.is_zero() { "ever".to_owned() } else { format_duration(retention) };
        Err(Error::invalid(format!(
            "compaction.keep: rule '{name}': `for` is {}, but block_retention keeps all traces \
             for {all}; rules can only extend retention, so set a shorter block_retention or a \
             longer `for`",
            format_duration(*kept_for)
        )))
    }
}
