//! Combines the global settings with a tenant's overrides.

use std::time::Duration;

use super::{
    GeneratorOverrides, GeneratorSettings, HistogramForm, HostInfoSettings, LimiterType, Processor,
    RegistrySettings, Sanitization, ServiceGraphsSettings, SpanMetricsSettings,
};

/// The parts of `span-metrics` that run.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
#[allow(missing_docs)]
pub struct SpanMetricsParts {
    pub calls: bool,
    pub latency: bool,
    pub size: bool,
}

/// The parts of `service-graphs` that run.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
#[allow(missing_docs)]
pub struct ServiceGraphsParts {
    pub requests: bool,
    pub latency: bool,
    pub connections: bool,
}

/// The settings of one tenant: which processors run, and how.
#[derive(Debug, Clone, PartialEq)]
pub struct TenantSettings {
    /// `span-metrics`, if a part of it runs.
    pub span_metrics: Option<(SpanMetricsSettings, SpanMetricsParts)>,
    /// `service-graphs`, if a part of it runs.
    pub service_graphs: Option<(ServiceGraphsSettings, ServiceGraphsParts)>,
    /// `host-info`, if it runs.
    pub host_info: Option<HostInfoSettings>,
    /// The settings that all series share.
    pub registry: RegistrySettings,
    /// Most series; 0 is no limit.
    pub max_active_series: usize,
    /// See [`GeneratorOverrides::max_active_entities`].
    pub max_active_entities: usize,
    /// Which of these two limits applies.
    pub limiter_type: LimiterType,
    /// Most distinct values of one label; 0 is no limit.
    pub max_cardinality_per_label: usize,
    /// Whether the variable parts of span names are replaced.
    pub span_name_sanitization: Sanitization,
    /// Whether series are only shown and not sent.
    pub disable_collection: bool,
    /// The form of histograms.
    pub histograms: HistogramForm,
    /// See [`GeneratorOverrides::native_histogram_bucket_factor`].
    pub native_bucket_factor: f64,
    /// See [`GeneratorOverrides::native_histogram_max_bucket_number`].
    pub native_buckets_max: usize,
    /// The label of exemplars that names the trace.
    pub trace_id_label: String,
    /// Spans that end more than this before or after now are not counted.
    pub slack: Duration,
}

impl TenantSettings {
    /// Returns the limits of series and of entities that are in force.
    pub fn active_limits(&self) -> (usize, usize) {
        match (self.limiter_type, self.max_active_entities) {
            (LimiterType::Entity, entities @ 1..) => (0, entities),
            _ => (self.max_active_series, 0),
        }
    }

    /// Lays the overrides of a tenant over the settings for all tenants.
    pub fn new(settings: &GeneratorSettings, overrides: &GeneratorOverrides) -> Self {
        let runs = |wanted: &[Processor]| {
            overrides
                .processors
                .iter()
                .filter_map(|name| Processor::parse(name))
                .any(|processor| wanted.contains(&processor))
        };
        use Processor::{
            ServiceGraphs, ServiceGraphsConnectionInfo, ServiceGraphsLatency, ServiceGraphsRequest,
            SpanMetrics, SpanMetricsCount, SpanMetricsLatency, SpanMetricsSize,
        };
        let spans = SpanMetricsParts {
            calls: runs(&[SpanMetrics, SpanMetricsCount]),
            latency: runs(&[SpanMetrics, SpanMetricsLatency]),
            size: runs(&[SpanMetrics, SpanMetricsSize]),
        };
        let graphs = ServiceGraphsParts {
            requests: runs(&[ServiceGraphs, ServiceGraphsRequest]),
            latency: runs(&[ServiceGraphs, ServiceGraphsLatency]),
            connections: runs(&[ServiceGraphsConnectionInfo]),
        };
        let mut processor = settings.processor.clone();
        overrides.processor.span_metrics.lay_over(&mut processor.span_metrics);
        overrides.processor.service_graphs.lay_over(&mut processor.service_graphs);
        overrides.processor.host_info.lay_over(&mut processor.host_info);
        let or = |own: Duration, usual: Duration| if own.is_zero() { usual } else { own };
        let label = &overrides.trace_id_label_name;
        Self {
            span_metrics: (spans != SpanMetricsParts::default())
                .then_some((processor.span_metrics, spans)),
            service_graphs: (graphs != ServiceGraphsParts::default())
                .then_some((processor.service_graphs, graphs)),
            host_info: runs(&[Processor::HostInfo]).then_some(processor.host_info),
            registry: RegistrySettings {
                collection_interval: or(
                    overrides.collection_interval,
                    settings.registry.collection_interval,
                ),
                ..settings.registry.clone()
            },
            max_active_series: overrides.max_active_series,
            max_active_entities: overrides.max_active_entities,
            limiter_type: settings.limiter_type,
            max_cardinality_per_label: overrides.max_cardinality_per_label,
            span_name_sanitization: overrides.span_name_sanitization,
            disable_collection: overrides.disable_collection,
            histograms: overrides.generate_native_histograms,
            native_bucket_factor: overrides.native_histogram_bucket_factor,
            native_buckets_max: overrides.native_histogram_max_bucket_number,
            trace_id_label: if label.is_empty() { "traceID".to_owned() } else { label.clone() },
            slack: or(
                overrides.ingestion_time_range_slack,
                settings.metrics_ingestion_time_range_slack,
            ),
        }
    }
}
