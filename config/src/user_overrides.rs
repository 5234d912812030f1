//! The section `overrides.user_configurable_overrides`: where the limits that tenants set
//! themselves are stored, and which limits they may set.

use std::{collections::BTreeMap, time::Duration};

use serde::{Deserialize, Serialize};
use skein_base::{clock::go_duration, error::Result};
use skein_generator::settings::{
    DimensionMapping, FilterPolicy, GeneratorOverrides, HistogramForm, IntrinsicDimensions,
    ProcessorOverrides, Sanitization,
};
use skein_store::{
    AzureSettings, Backend, GcsSettings, LocalSettings, S3Settings, StorageSettings,
};

/// `overrides.user_configurable_overrides`.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct UserOverridesSection {
    /// Whether `/api/overrides` is served.
    pub enabled: bool,
    /// How often the store is read to find changes by other processes.
    #[serde(with = "go_duration")]
    pub poll_interval: Duration,
    /// The store of the limits.
    pub client: ClientSection,
    /// `api`.
    pub api: ApiSection,
}

impl Default for UserOverridesSection {
    fn default() -> Self {
        let mut client = ClientSection::default();
        client.local.path = "skein-data/overrides".into();
        Self {
            enabled: false,
            poll_interval: Duration::from_secs(60),
            client,
            api: ApiSection::default(),
        }
    }
}

/// `client`: a store, with the keys of `storage.trace`.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
#[allow(missing_docs)]
pub struct ClientSection {
    pub backend: Backend,
    pub local: LocalSettings,
    pub s3: S3Settings,
    pub gcs: GcsSettings,
    pub azure: AzureSettings,
}

impl ClientSection {
    /// Returns the settings of the store.
    pub fn store(&self) -> StorageSettings {
        let Self { backend, local, s3, gcs, azure } = self.clone();
        StorageSettings { backend, local, s3, gcs, azure, ..StorageSettings::default() }
    }
}

/// `api`.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct ApiSection {
    /// Whether limits are refused for tenants that have an entry in the file with limits per
    /// tenant.
    pub check_for_conflicting_runtime_overrides: bool,
}

/// Defines a section of the limits that a tenant may set. Every key is optional and is not written
/// if it is not set.
macro_rules! section {
    ($(#[$about:meta])* $name:ident { $($(#[$attribute:meta])* $field:ident: $type:ty,)* }) => {
        $(#[$about])*
        #[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
        #[serde(default, deny_unknown_fields)]
        #[allow(missing_docs)]
        pub struct $name {
            $($(#[$attribute])* #[serde(skip_serializing_if = "Option::is_none")] pub $field: Option<$type>,)*
        }
    };
}

section! {
    /// The limits that a tenant has set itself, in the form of `/api/overrides`.
    UserLimits {
        forwarders: Vec<String>,
        cost_attribution: CostAttribution,
        metrics_generator: UserGeneratorLimits,
    }
}

section! {
    /// `cost_attribution`.
    CostAttribution {
        dimensions: BTreeMap<String, String>,
    }
}

section! {
    /// `metrics_generator`.
    UserGeneratorLimits {
        processors: Vec<String>,
        disable_collection: bool,
        collection_interval: Interval,
        trace_id_label_name: String,
        ingestion_time_range_slack: Interval,
        generate_native_histograms: HistogramForm,
        native_histogram_bucket_factor: f64,
        native_histogram_max_bucket_number: usize,
        native_histogram_min_reset_duration: Interval,
        span_name_sanitization: String,
        processor: UserProcessors,
    }
}

section! {
    /// `metrics_generator.processor`.
    UserProcessors {
        service_graphs: UserServiceGraphs,
        span_metrics: UserSpanMetrics,
        host_info: UserHostInfo,
    }
}

section! {
    /// `metrics_generator.processor.service_graphs`.
    UserServiceGraphs {
        histogram_buckets: Vec<f64>,
        dimensions: Vec<String>,
        peer_attributes: Vec<String>,
        enable_client_server_prefix: bool,
        enable_messaging_system_latency_histogram: bool,
        enable_virtual_node_label: bool,
        database_name_attributes: Vec<String>,
        filter_policies: Vec<FilterPolicy>,
        span_multiplier_key: String,
        enable_tracestate_span_multiplier: bool,
    }
}

section! {
    /// `metrics_generator.processor.span_metrics`.
    UserSpanMetrics {
        histogram_buckets: Vec<f64>,
        dimensions: Vec<String>,
        enable_target_info: bool,
        intrinsic_dimensions: IntrinsicDimensions,
        dimension_mappings: Vec<DimensionMapping>,
        target_info_excluded_dimensions: Vec<String>,
        enable_instance_label: bool,
        span_multiplier_key: String,
        enable_tracestate_span_multiplier: bool,
        filter_policies: Vec<FilterPolicy>,
    }
}

section! {
    /// `metrics_generator.processor.host_info`.
    UserHostInfo {
        host_identifiers: Vec<String>,
        metric_name: String,
    }
}

/// A duration in Go's notation.
#[derive(Debug, Clone, Copy, PartialEq, Serialize, Deserialize)]
#[serde(transparent)]
pub struct Interval(#[serde(with = "go_duration")] pub Duration);

impl UserLimits {
    /// Returns the limits in force: those that the tenant has set, and otherwise those of `base`,
    /// the configuration.
    pub fn over(&self, base: &GeneratorOverrides) -> GeneratorOverrides {
        let mut limits = base.clone();
        let Some(own) = &self.metrics_generator else { return limits };
        fn set<T: Clone>(to: &mut T, own: &Option<T>) {
            if let Some(own) = own {
                to.clone_from(own);
            }
        }
        set(&mut limits.processors, &own.processors);
        set(&mut limits.disable_collection, &own.disable_collection);
        set(&mut limits.collection_interval, &own.collection_interval.map(|it| it.0));
        set(&mut limits.trace_id_label_name, &own.trace_id_label_name);
        set(&mut limits.ingestion_time_range_slack, &own.ingestion_time_range_slack.map(|it| it.0));
        set(&mut limits.generate_native_histograms, &own.generate_native_histograms);
        set(&mut limits.native_histogram_bucket_factor, &own.native_histogram_bucket_factor);
        set(
            &mut limits.native_histogram_max_bucket_number,
            &own.native_histogram_max_bucket_number,
        );
        // Earlier versions stored any text here, so an unknown one must not be an error.
        set(&mut limits.span_name_sanitization, &self.sanitization().and_then(Result::ok));
        if let Some(own) = &own.processor {
            own.over(&mut limits.processor);
        }
        limits
    }

    fn sanitization(&self) -> Option<Result<Sanitization>> {
        self.metrics_generator.as_ref()?.span_name_sanitization.as_deref().map(Sanitization::parse)
    }

    /// Returns the limits in force in the form in which a tenant sets them. `limits` are the limits
    /// in force, and `self` those that the tenant has set.
    pub fn in_force(&self, limits: &GeneratorOverrides) -> Self {
        let GeneratorOverrides { processor, .. } = limits.clone();
        let (graphs, spans, hosts) =
            (processor.service_graphs, processor.span_metrics, processor.host_info);
        let own = self.metrics_generator.clone().unwrap_or_default();
        let processor = UserProcessors {
            service_graphs: Some(UserServiceGraphs {
                histogram_buckets: graphs.histogram_buckets,
                dimensions: graphs.dimensions,
                peer_attributes: graphs.peer_attributes,
                enable_client_server_prefix: graphs.enable_client_server_prefix,
                enable_messaging_system_latency_histogram: graphs
                    .enable_messaging_system_latency_histogram,
                enable_virtual_node_label: graphs.enable_virtual_node_label,
                database_name_attributes: graphs.database_name_attributes,
                filter_policies: graphs.filter_policies,
                span_multiplier_key: graphs.span_multiplier_key,
                enable_tracestate_span_multiplier: graphs.enable_tracestate_span_multiplier,
            }),
            span_metrics: Some(UserSpanMetrics {
                histogram_buckets: spans.histogram_buckets,
                dimensions: spans.dimensions,
                enable_target_info: spans.enable_target_info,
                intrinsic_dimensions: spans.intrinsic_dimensions,
                dimension_mappings: spans.dimension_mappings,
                target_info_excluded_dimensions: spans.target_info_excluded_dimensions,
                enable_instance_label: spans.enable_instance_label,
                span_multiplier_key: spans.span_multiplier_key,
                enable_tracestate_span_multiplier: spans.enable_tracestate_span_multiplier,
                filter_policies: spans.filter_policies,
            }),
            host_info: Some(UserHostInfo {
                host_identifiers: hosts.host_identifiers,
                metric_name: hosts.metric_name,
            }),
        };
        let generator = UserGeneratorLimits {
            processors: Some(limits.processors.clone()),
            disable_collection: Some(limits.disable_collection),
            collection_interval: Some(Interval(limits.collection_interval)),
            trace_id_label_name: Some(limits.trace_id_label_name.clone()),
            ingestion_time_range_slack: Some(Interval(limits.ingestion_time_range_slack)),
            generate_native_histograms: Some(limits.generate_native_histograms),
            native_histogram_bucket_factor: Some(limits.native_histogram_bucket_factor),
            native_histogram_max_bucket_number: Some(limits.native_histogram_max_bucket_number),
            span_name_sanitization: Some(limits.span_name_sanitization.name().to_owned()),
            processor: Some(processor),
            ..own
        };
        Self { metrics_generator: Some(generator), ..self.clone() }
    }

    /// Checks values beyond their type. Errors: `Invalid`, with the key.
    pub fn validate(&self) -> Result<()> {
        let limits = self.over(&GeneratorOverrides::default());
        if let Some(name) = limits.unknown_processors().next() {
            return Err(skein_base::error::Error::invalid(format!(
                "metrics_generator.processors: there is no processor '{name}'"
            )));
        }
        self.sanitization().transpose()?;
        limits.validate()?;
        match limits.policy_warnings().into_iter().next() {
            Some(problem) => Err(skein_base::error::Error::invalid(problem)),
            None => Ok(()),
        }
    }
}

impl UserProcessors {
    fn over(&self, limits: &mut ProcessorOverrides) {
        /// Copies the keys that are set. Both sides have the same names.
        macro_rules! take {
            ($from:expr, $to:expr, $($field:ident)*) => {
                if let Some(own) = &$from {
                    $(if own.$field.is_some() { $to.$field.clone_from(&own.$field); })*
                }
            };
        }
        take!(self.service_graphs, limits.service_graphs,
            histogram_buckets dimensions peer_attributes enable_client_server_prefix
            enable_messaging_system_latency_histogram enable_virtual_node_label
            database_name_attributes filter_policies span_multiplier_key
            enable_tracestate_span_multiplier);
        take!(self.span_metrics, limits.span_metrics,
            histogram_buckets dimensions enable_target_info filter_policies intrinsic_dimensions
            dimension_mappings target_info_excluded_dimensions enable_instance_label
            span_multiplier_key enable_tracestate_span_multiplier);
        take!(self.host_info, limits.host_info, host_identifiers metric_name);
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn only_keys_that_are_set_replace_the_configuration() {
        let mut base = GeneratorOverrides { max_active_series: 7, ..GeneratorOverrides::default() };
        base.processor.span_metrics.dimensions = Some(vec!["a".into()]);
        base.processor.span_metrics.enable_target_info = Some(true);
        let text = r#"{"metrics_generator":{"processors":["span-metrics"],"collection_interval":"30s","processor":{"span_metrics":{"dimensions":["b"]}}}}"#;
        let limits: UserLimits = serde_json::from_str(text).unwrap();
        let over = limits.over(&base);
        assert_eq!(
            (over.max_active_series, over.collection_interval),
            (7, Duration::from_secs(30))
        );
        assert_eq!(over.processor.span_metrics.dimensions.unwrap(), ["b"]);
        assert_eq!(over.processor.span_metrics.enable_target_info, Some(true));
        assert_eq!(serde_json::to_string(&limits).unwrap(), text);
    }

    #[test]
    fn wrong_limits_are_named() {
        let check = |text: &str, part: &str| {
            let read = serde_json::from_str::<UserLimits>(text).map_err(|error| error.to_string());
            let message = read
                .and_then(|limits| limits.validate().map_err(|error| error.to_string()))
                .unwrap_err();
            assert!(message.contains(part), "{message}");
        };
        check(r#"{"metrics_generator": {"processors": ["strange"]}}"#, "strange");
        check(r#"{"metrics_generator": {"span_name_sanitization": "on"}}"#, "not valid");
        check(r#"{"metrics_generator": {"max_active_series": 5}}"#, "max_active_series");
        check(
            r#"{"metrics_generator": {"processor": {"span_metrics": {"histogram_buckets": [2, 1]}}}}"#,
            "histogram_buckets",
        );
    }

    #[test]
    fn a_tenant_may_set_every_key_of_the_processors_but_the_limit_of_memory() {
        use serde_json::{from_value, json, to_value};
        let values = to_value(skein_generator::settings::ProcessorSettings::default()).unwrap();
        let mut all = to_value(ProcessorOverrides::default()).unwrap();
        for (processor, keys) in all.as_object_mut().unwrap() {
            for (key, value) in keys.as_object_mut().unwrap() {
                *value = values[processor][key].clone();
            }
        }
        let read = |keys: &serde_json::Value| {
            from_value::<UserLimits>(json!({ "metrics_generator": { "processor": keys } }))
        };
        assert!(read(&all).is_err_and(|error| error.to_string().contains("`max_items`")));
        all["service_graphs"].as_object_mut().unwrap().remove("max_items");
        let own = read(&all).unwrap();
        all["service_graphs"]["max_items"] = json!(null);
        assert_eq!(to_value(own.over(&GeneratorOverrides::default()).processor).unwrap(), all);
    }
}
