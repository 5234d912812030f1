//! `metrics_generator` in the overrides: which processors run for a tenant, and their limits.

use std::{collections::BTreeMap, time::Duration};

use serde::{Deserialize, Serialize};
use skein_base::{
    clock::go_duration,
    error::{Error, Result},
};

use super::{
    DimensionMapping, FilterPolicy, HostInfoSettings, IntrinsicDimensions, ProcessorSettings,
    ServiceGraphsSettings, SpanMetricsSettings,
};
use crate::scalars;

/// `overrides.defaults.metrics_generator`, and the same per tenant. If a key is not set, the value
/// of [`GeneratorSettings`](super::GeneratorSettings) applies.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct GeneratorOverrides {
    /// The names of the processors that run; see [`Processor::parse`].
    pub processors: Vec<String>,
    /// Most series; 0 is no limit.
    pub max_active_series: usize,
    /// Most distinct sets of labels, with `limiter_type: entity`; 0 is no limit.
    pub max_active_entities: usize,
    /// Most distinct values of one label; 0 is no limit.
    pub max_cardinality_per_label: usize,
    /// Whether the variable parts of span names are replaced.
    pub span_name_sanitization: Sanitization,
    /// How often values are sent; 0 is `registry.collection_interval`.
    #[serde(with = "go_duration")]
    pub collection_interval: Duration,
    /// Send nothing; `/metrics-generator/metrics` still shows the series.
    pub disable_collection: bool,
    /// The form of histograms.
    pub generate_native_histograms: HistogramForm,
    /// How much wider each bucket of a native histogram may be than the one before: 1.1 allows 10 %
    /// more.
    #[serde(deserialize_with = "scalars::number")]
    pub native_histogram_bucket_factor: f64,
    /// Most buckets of a native histogram. If there are more, every two neighbours become one
    /// bucket.
    pub native_histogram_max_bucket_number: usize,
    /// The label of exemplars that names the trace; empty is `traceID`.
    pub trace_id_label_name: String,
    /// Replaces `metrics_ingestion_time_range_slack` unless it is 0.
    #[serde(with = "go_duration")]
    pub ingestion_time_range_slack: Duration,
    /// Headers of requests to the targets of samples. They may hold credentials.
    #[serde(deserialize_with = "scalars::secrets_by_name")]
    pub remote_write_headers: Option<BTreeMap<String, Credential>>,
    /// How the processors work.
    pub processor: ProcessorOverrides,
}

/// A secret, such as the value of a header. Where settings are shown, asterisks stand for it.
pub type Credential = skein_store::Secret;

impl Default for GeneratorOverrides {
    fn default() -> Self {
        Self {
            processors: Vec::new(),
            max_active_series: 0,
            max_active_entities: 0,
            max_cardinality_per_label: 0,
            span_name_sanitization: Sanitization::Disabled,
            collection_interval: Duration::ZERO,
            disable_collection: false,
            generate_native_histograms: HistogramForm::Classic,
            native_histogram_bucket_factor: 1.1,
            native_histogram_max_bucket_number: 100,
            trace_id_label_name: String::new(),
            ingestion_time_range_slack: Duration::ZERO,
            remote_write_headers: None,
            processor: ProcessorOverrides::default(),
        }
    }
}

/// `overrides.defaults.metrics_generator.processor`.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
#[allow(missing_docs)]
pub struct ProcessorOverrides {
    pub span_metrics: SpanMetricsOverrides,
    pub service_graphs: ServiceGraphsOverrides,
    pub host_info: HostInfoOverrides,
}

/// Defines a section of overrides. All its keys are optional. A key that is set replaces the
/// setting of the same name.
macro_rules! overrides {
    ($(#[$about:meta])* $name:ident over $settings:ident { $($field:ident: $type:ty,)* }) => {
        $(#[$about])*
        #[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
        #[serde(default, deny_unknown_fields)]
        #[allow(missing_docs)]
        pub struct $name { $(pub $field: Option<$type>,)* }

        impl $name {
            /// Replaces the values in `settings` for which there is an override.
            pub fn lay_over(&self, settings: &mut $settings) {
                $(if let Some(value) = &self.$field { settings.$field = value.clone(); })*
            }
        }
    };
}

overrides! {
    /// `overrides.defaults.metrics_generator.processor.span_metrics`.
    SpanMetricsOverrides over SpanMetricsSettings {
        histogram_buckets: Vec<f64>,
        intrinsic_dimensions: IntrinsicDimensions,
        dimensions: Vec<String>,
        dimension_mappings: Vec<DimensionMapping>,
        enable_target_info: bool,
        target_info_excluded_dimensions: Vec<String>,
        enable_instance_label: bool,
        span_multiplier_key: String,
        enable_tracestate_span_multiplier: bool,
        filter_policies: Vec<FilterPolicy>,
    }
}

overrides! {
    /// `overrides.defaults.metrics_generator.processor.service_graphs`.
    ServiceGraphsOverrides over ServiceGraphsSettings {
        max_items: usize,
        histogram_buckets: Vec<f64>,
        dimensions: Vec<String>,
        enable_client_server_prefix: bool,
        enable_messaging_system_latency_histogram: bool,
        enable_virtual_node_label: bool,
        peer_attributes: Vec<String>,
        database_name_attributes: Vec<String>,
        span_multiplier_key: String,
        enable_tracestate_span_multiplier: bool,
        filter_policies: Vec<FilterPolicy>,
    }
}

overrides! {
    /// `overrides.defaults.metrics_generator.processor.host_info`.
    HostInfoOverrides over HostInfoSettings {
        host_identifiers: Vec<String>,
        metric_name: String,
    }
}

impl GeneratorOverrides {
    /// Returns true if a processor runs that does something here, unlike `local-blocks`.
    pub fn is_active(&self) -> bool {
        self.processors.iter().any(|name| {
            Processor::parse(name).is_some_and(|processor| processor != Processor::LocalBlocks)
        })
    }

    /// Returns the names in `processors` that no processor has.
    pub fn unknown_processors(&self) -> impl Iterator<Item = &str> {
        self.processors.iter().map(String::as_str).filter(|name| Processor::parse(name).is_none())
    }

    /// Returns a warning for each filter policy that cannot match.
    pub fn policy_warnings(&self) -> Vec<String> {
        self.over_defaults().policy_warnings()
    }

    fn over_defaults(&self) -> ProcessorSettings {
        let mut both = ProcessorSettings::default();
        self.processor.span_metrics.lay_over(&mut both.span_metrics);
        self.processor.service_graphs.lay_over(&mut both.service_graphs);
        both
    }

    /// Checks values that no type can check. Errors: `Invalid`, naming the key.
    pub fn validate(&self) -> Result<()> {
        let both = self.over_defaults();
        both.span_metrics
            .validate()
            .map_err(|error| error.context("metrics_generator.processor.span_metrics"))?;
        both.service_graphs
            .validate()
            .map_err(|error| error.context("metrics_generator.processor.service_graphs"))?;
        if self.native_histogram_bucket_factor <= 1.0
            || self.native_histogram_bucket_factor.is_nan()
        {
            return Err(Error::invalid(
                "metrics_generator.native_histogram_bucket_factor: must be greater than 1",
            ));
        }
        Ok(())
    }
}

/// The processors that can be switched on for a tenant.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Processor {
    /// Calls, latency and size by span labels.
    SpanMetrics,
    /// Only the latency histogram of [`SpanMetrics`](Self::SpanMetrics).
    SpanMetricsLatency,
    /// Only the number of calls of [`SpanMetrics`](Self::SpanMetrics).
    SpanMetricsCount,
    /// Only the sizes of [`SpanMetrics`](Self::SpanMetrics).
    SpanMetricsSize,
    /// Calls between services.
    ServiceGraphs,
    /// Only the number of calls of [`ServiceGraphs`](Self::ServiceGraphs).
    ServiceGraphsRequest,
    /// Only the durations of [`ServiceGraphs`](Self::ServiceGraphs).
    ServiceGraphsLatency,
    /// One gauge per pair of services. [`ServiceGraphs`](Self::ServiceGraphs) does not include it.
    ServiceGraphsConnectionInfo,
    /// One gauge per host.
    HostInfo,
    /// Tempo's processor for queries over recent spans. It does nothing here, since queries read
    /// live spans directly.
    LocalBlocks,
}

impl Processor {
    /// Returns the processor of a name in `metrics_generator.processors`, or None for an unknown
    /// one, which is worth a warning, not an error.
    pub fn parse(name: &str) -> Option<Self> {
        Some(match name {
            "span-metrics" => Self::SpanMetrics,
            "span-metrics-latency" => Self::SpanMetricsLatency,
            "span-metrics-count" => Self::SpanMetricsCount,
            "span-metrics-size" => Self::SpanMetricsSize,
            "service-graphs" => Self::ServiceGraphs,
            "service-graphs-request" => Self::ServiceGraphsRequest,
            "service-graphs-latency" => Self::ServiceGraphsLatency,
            "service-graphs-connection-info" => Self::ServiceGraphsConnectionInfo,
            "host-info" => Self::HostInfo,
            "local-blocks" => Self::LocalBlocks,
            _ => return None,
        })
    }
}

/// `span_name_sanitization` in the overrides.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Sanitization {
    /// Span names are used as they are.
    #[serde(rename = "", alias = "disabled")]
    Disabled,
    /// Patterns are learned, but only a metric shows their effect.
    DryRun,
    /// Span names are replaced with their patterns.
    Enabled,
}

impl Sanitization {
    /// Returns the mode with this name. Errors: `Invalid`.
    pub fn parse(name: &str) -> Result<Self> {
        serde_json::from_value(name.into()).map_err(|_| {
            Error::invalid(format!("metrics_generator.span_name_sanitization: {name:?} is not valid: use enabled, dry_run or an empty string"))
        })
    }

    /// Returns the name of the mode.
    pub fn name(self) -> &'static str {
        ["", "dry_run", "enabled"][self as usize]
    }
}

/// The form of histograms.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum HistogramForm {
    /// A series per bucket.
    #[default]
    Classic,
    /// One series with exponential buckets.
    Native,
    /// A series per bucket and one series with exponential buckets.
    Both,
}

impl HistogramForm {
    /// Returns true if there is a series per bucket.
    pub fn is_classic(self) -> bool {
        self != Self::Native
    }

    /// Returns true if there is a series with exponential buckets.
    pub fn is_native(self) -> bool {
        self != Self::Classic
    }
}
