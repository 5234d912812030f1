//! `metrics_generator.processor`: the labels, buckets and filters of each processor.

use std::time::Duration;

use serde::{Deserialize, Serialize};
use skein_base::{
    clock::go_duration,
    conventions::{CALLED_SERVICE, CALLING_SERVICE},
    error::{Error, Result},
};

use crate::{filters::Filters, scalars};

/// Bucket bounds of span durations in seconds: 2 ms to 16.384 s, doubling.
pub const SPAN_METRICS_BUCKETS: [f64; 14] = [
    0.002, 0.004, 0.008, 0.016, 0.032, 0.064, 0.128, 0.256, 0.512, 1.024, 2.048, 4.096, 8.192,
    16.384,
];

/// Bucket bounds of call durations in seconds: 0.1 to 12.8 s, doubling.
pub const SERVICE_GRAPHS_BUCKETS: [f64; 8] = [0.1, 0.2, 0.4, 0.8, 1.6, 3.2, 6.4, 12.8];

pub(super) fn texts(values: &[&str]) -> Vec<String> {
    values.iter().map(|value| (*value).to_owned()).collect()
}

/// `metrics_generator.processor`.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
#[allow(missing_docs)]
pub struct ProcessorSettings {
    pub span_metrics: SpanMetricsSettings,
    pub service_graphs: ServiceGraphsSettings,
    pub host_info: HostInfoSettings,
}

impl ProcessorSettings {
    pub(super) fn policy_warnings(&self) -> Vec<String> {
        let of = |processor: &'static str, policies: &[FilterPolicy]| {
            Filters::never_matching(policies).into_iter().map(move |problem| {
                format!("metrics_generator.processor.{processor}.filter_policies: {problem}")
            })
        };
        of("span_metrics", &self.span_metrics.filter_policies)
            .chain(of("service_graphs", &self.service_graphs.filter_policies))
            .collect()
    }
}

/// Which built-in labels a span gets.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
#[allow(missing_docs)]
pub struct IntrinsicDimensions {
    pub service: bool,
    pub span_name: bool,
    pub span_kind: bool,
    pub status_code: bool,
    pub status_message: bool,
}

impl Default for IntrinsicDimensions {
    fn default() -> Self {
        Self {
            service: true,
            span_name: true,
            span_kind: true,
            status_code: true,
            status_message: false,
        }
    }
}

/// A label joined from several attributes.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct DimensionMapping {
    /// The label.
    pub name: String,
    /// The attributes, in order; empty values are left out.
    pub source_labels: Vec<String>,
    /// The text between two values.
    pub join: String,
}

/// Rules that say which spans are counted. A rule holds if all its attributes match. The rules of
/// all policies apply together.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct FilterPolicy {
    /// A span counts if every such rule holds.
    pub include: Option<PolicyMatch>,
    /// A span counts if one such rule holds, whatever `include` says.
    pub include_any: Option<PolicyMatch>,
    /// A span is left out if one such rule holds, whatever the others say.
    pub exclude: Option<PolicyMatch>,
}

/// Attributes that a [`FilterPolicy`] compares.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct PolicyMatch {
    /// How values are compared.
    pub match_type: MatchType,
    /// The attributes with the values that they should have.
    pub attributes: Vec<PolicyAttribute>,
}

/// How a [`PolicyMatch`] compares values.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum MatchType {
    /// The value is equal.
    Strict,
    /// The value matches a regular expression.
    Regex,
}

/// An attribute of a [`PolicyMatch`].
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct PolicyAttribute {
    /// `kind`, `name`, `status`, `span.X` or `resource.X`.
    pub key: String,
    /// The value as text, also of numbers and booleans.
    #[serde(deserialize_with = "scalars::text")]
    pub value: String,
}

/// `metrics_generator.processor.span_metrics`.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct SpanMetricsSettings {
    /// Upper bounds in seconds, ascending.
    pub histogram_buckets: Vec<f64>,
    /// Built-in labels.
    pub intrinsic_dimensions: IntrinsicDimensions,
    /// Attributes that become labels. If both the resource and the span have one, the resource's
    /// value counts.
    pub dimensions: Vec<String>,
    /// Labels joined from several attributes.
    pub dimension_mappings: Vec<DimensionMapping>,
    /// Also write the series `traces_target_info`, and add the labels `job` and `instance` to all
    /// span metrics.
    pub enable_target_info: bool,
    /// Resource attributes that `traces_target_info` leaves out.
    pub target_info_excluded_dimensions: Vec<String>,
    /// Whether `instance` is written with `enable_target_info`.
    pub enable_instance_label: bool,
    /// The span or resource attribute that has the sampling ratio. A span with the ratio 0.1 counts
    /// as 10 spans.
    pub span_multiplier_key: String,
    /// Take the sampling ratio from the threshold in the span's `tracestate`.
    pub enable_tracestate_span_multiplier: bool,
    /// Which spans are counted.
    pub filter_policies: Vec<FilterPolicy>,
}

impl Default for SpanMetricsSettings {
    fn default() -> Self {
        Self {
            histogram_buckets: SPAN_METRICS_BUCKETS.to_vec(),
            intrinsic_dimensions: IntrinsicDimensions::default(),
            dimensions: Vec::new(),
            dimension_mappings: Vec::new(),
            enable_target_info: false,
            target_info_excluded_dimensions: Vec::new(),
            enable_instance_label: true,
            span_multiplier_key: String::new(),
            enable_tracestate_span_multiplier: false,
            filter_policies: Vec::new(),
        }
    }
}

impl SpanMetricsSettings {
    pub(super) fn validate(&self) -> Result<()> {
        check_buckets(&self.histogram_buckets)?;
        Filters::check(&self.filter_policies)
    }
}

/// `metrics_generator.processor.service_graphs`.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct ServiceGraphsSettings {
    /// How long one half of a call waits for the other. The halves are the span of the caller and
    /// the span of the called service.
    #[serde(with = "go_duration")]
    pub wait: Duration,
    /// Most halves that wait at a time. Further ones are dropped, and a metric counts them.
    pub max_items: usize,
    /// Upper bounds in seconds, ascending.
    pub histogram_buckets: Vec<f64>,
    /// Attributes that become labels.
    pub dimensions: Vec<String>,
    /// Write a dimension twice, as `client_X` and `server_X`.
    pub enable_client_server_prefix: bool,
    /// Also write the time that a message spent on its way.
    pub enable_messaging_system_latency_histogram: bool,
    /// Add the label `virtual_node` to calls of which only one side was traced. It says which side
    /// is missing: `client` or `server`.
    pub enable_virtual_node_label: bool,
    /// Span attributes that name a peer that was not traced, most trusted first.
    pub peer_attributes: Vec<String>,
    /// Attributes that name a database, most trusted first.
    pub database_name_attributes: Vec<String>,
    /// See [`SpanMetricsSettings::span_multiplier_key`].
    pub span_multiplier_key: String,
    /// See [`SpanMetricsSettings::enable_tracestate_span_multiplier`].
    pub enable_tracestate_span_multiplier: bool,
    /// Which spans are looked at.
    pub filter_policies: Vec<FilterPolicy>,
}

impl Default for ServiceGraphsSettings {
    fn default() -> Self {
        Self {
            wait: Duration::from_secs(10),
            max_items: 10_000,
            histogram_buckets: SERVICE_GRAPHS_BUCKETS.to_vec(),
            dimensions: Vec::new(),
            enable_client_server_prefix: false,
            enable_messaging_system_latency_histogram: false,
            enable_virtual_node_label: false,
            peer_attributes: texts(
                &[
                    &CALLING_SERVICE[..1],
                    &CALLED_SERVICE,
                    &["db.name", "db.system", "db.system.name"],
                ]
                .concat(),
            ),
            database_name_attributes: texts(&[
                "db.namespace",
                "db.name",
                "db.system",
                "db.system.name",
            ]),
            span_multiplier_key: String::new(),
            enable_tracestate_span_multiplier: false,
            filter_policies: Vec::new(),
        }
    }
}

impl ServiceGraphsSettings {
    pub(super) fn validate(&self) -> Result<()> {
        check_buckets(&self.histogram_buckets)?;
        Filters::check(&self.filter_policies)
    }
}

/// Most buckets of a classic histogram.
const BUCKETS_MAX: usize = 100;

fn check_buckets(bounds: &[f64]) -> Result<()> {
    let ascend = bounds.windows(2).all(|pair| pair[0] < pair[1]);
    if !ascend || bounds.iter().any(|bound| !bound.is_finite()) || bounds.len() > BUCKETS_MAX {
        return Err(Error::invalid(format!(
            "histogram_buckets: expected at most {BUCKETS_MAX} ascending numbers"
        )));
    }
    Ok(())
}

/// `metrics_generator.processor.host_info`.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct HostInfoSettings {
    /// Resource attributes that name a host, most trusted first.
    pub host_identifiers: Vec<String>,
    /// The name of the series.
    pub metric_name: String,
}

impl Default for HostInfoSettings {
    fn default() -> Self {
        Self {
            host_identifiers: texts(&["k8s.node.name", "host.id"]),
            metric_name: "traces_host_info".into(),
        }
    }
}
