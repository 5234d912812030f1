//! Span metrics: calls, latency and size by the labels of spans.

use std::{collections::BTreeMap, sync::Arc};

use skein_base::error::Result;

use super::{Batch, Common, Processor, span_names::Sanitizer};
use crate::{
    dictionary::{Dictionary, EMPTY},
    filters::Filters,
    labels::{Label, LabelNames, label_name},
    series::{
        histogram::Observation,
        table::{Counter, HistogramMetric, Kind, Metrics, Place, Table},
    },
    settings::{SpanMetricsParts, SpanMetricsSettings},
    spans::{
        columns::{SpanColumns, Wanted, Weights},
        kinds::{KIND_LABELS, STATUS_LABELS},
        resources::Resources,
    },
};

/// Counter: spans by label set.
pub const CALLS_TOTAL: &str = "traces_spanmetrics_calls_total";
/// Histogram: span durations in seconds.
pub const LATENCY: &str = "traces_spanmetrics_latency";
/// Counter: protobuf bytes of the spans.
pub const SIZE_TOTAL: &str = "traces_spanmetrics_size_total";
/// Gauge that is always 1. Its labels are the attributes of a resource.
pub const TARGET_INFO: &str = "traces_target_info";

/// Labels that a configured dimension must not overwrite.
const INTRINSIC_LABELS: [&str; 5] =
    ["service", "span_name", "span_kind", "status_code", "status_message"];

/// Returns the label of an attribute. A name that a built-in label has gets `__` in front.
pub fn label_of_dimension(attribute: &str) -> String {
    let mut label = label_name(attribute);
    if INTRINSIC_LABELS.contains(&label.as_str()) {
        label.insert_str(0, "__");
    }
    label
}

/// The origin of a label's value.
#[derive(Debug)]
enum Source {
    Service,
    Name,
    Kind,
    Status,
    StatusMessage,
    Job,
    Instance,
    /// A wanted attribute of the resource, else of the span.
    Attribute(usize),
    /// Several such attributes, and the text between their values.
    Joined(Vec<usize>, String),
}

/// The labels that all spans of a resource share. They are computed once per resource.
#[derive(Debug, Clone, Copy, Default)]
struct Target {
    job: u32,
    instance: u32,
    /// The number of a text that holds all labels of `traces_target_info`; [`EMPTY`] is none.
    info: u32,
}

/// The processor.
#[derive(Debug)]
pub struct SpanMetrics {
    settings: SpanMetricsSettings,
    parts: SpanMetricsParts,
    names: LabelNames,
    sources: Vec<Source>,
    filters: Filters,
    weights: Weights,
    table: Table,
    target_info: Table,
    common: Common,
    /// The shared labels of each resource, by its place in [`Resources`].
    targets: Vec<Target>,
    /// The rows of a batch that passed the filters, with the places of their series. This is a
    /// field only to reuse its memory.
    counted: Vec<(usize, Place)>,
    /// Spans that a policy refused.
    pub filtered: u64,
    /// None without `span_name_sanitization`.
    pub sanitizer: Option<Sanitizer>,
}

/// The separator of names and values in a text that holds several labels ([`Target::info`]). If a
/// value contains this character, it becomes a space.
const BETWEEN: &str = "\u{1f}";

impl SpanMetrics {
    /// Makes a processor without series. Errors: `Invalid` for a wrong policy.
    pub fn new(
        settings: &SpanMetricsSettings,
        parts: SpanMetricsParts,
        common: &Common,
        wanted: &mut Wanted,
    ) -> Result<Self> {
        let intrinsic = &settings.intrinsic_dimensions;
        let has_instance = settings.enable_target_info && settings.enable_instance_label;
        let built_in = [
            (intrinsic.service, "service", Source::Service),
            (intrinsic.span_name, "span_name", Source::Name),
            (intrinsic.span_kind, "span_kind", Source::Kind),
            (intrinsic.status_code, "status_code", Source::Status),
            (intrinsic.status_message, "status_message", Source::StatusMessage),
            (settings.enable_target_info, "job", Source::Job),
            (has_instance, "instance", Source::Instance),
        ];
        let mut labels: Vec<(String, Source)> = built_in
            .into_iter()
            .filter(|(is_on, ..)| *is_on)
            .map(|(_, name, source)| (name.to_owned(), source))
            .collect();
        let dimensions = settings
            .dimensions
            .iter()
            .map(|name| (label_of_dimension(name), Source::Attribute(wanted.attribute(name))));
        labels.extend(dimensions.collect::<Vec<_>>());
        let mappings = settings.dimension_mappings.iter().map(|mapping| {
            let sources = mapping.source_labels.iter().map(|name| wanted.attribute(name));
            let source = Source::Joined(sources.collect(), mapping.join.clone());
            (label_of_dimension(&mapping.name), source)
        });
        labels.extend(mappings.collect::<Vec<_>>());
        let (names, sources): (Vec<_>, Vec<_>) =
            labels.into_iter().map(|(name, source)| (common.name(&name, &[]), source)).unzip();

        let counter = |name: &str, kind| Counter { name: name.into(), kind };
        let metrics = |counters, histograms| Metrics {
            counters,
            histograms,
            shape: common.shape,
            common: common.labels.clone(),
        };
        let latency = HistogramMetric::new(LATENCY, &settings.histogram_buckets);
        let calls = parts.calls.then(|| counter(CALLS_TOTAL, Kind::Counter));
        let size = parts.size.then(|| counter(SIZE_TOTAL, Kind::Counter));
        let spans = metrics(
            calls.into_iter().chain(size).collect(),
            if parts.latency { vec![latency] } else { Vec::new() },
        );
        let target_info = metrics(vec![counter(TARGET_INFO, Kind::Gauge)], Vec::new());
        let name_at = sources.iter().position(|source| matches!(source, Source::Name));
        Ok(Self {
            sanitizer: name_at.and_then(|at| Sanitizer::new(common.sanitization, at)),
            parts,
            filters: Filters::new(&settings.filter_policies, wanted)?,
            weights: Weights::new(
                &settings.span_multiplier_key,
                settings.enable_tracestate_span_multiplier,
                wanted,
            ),
            table: Table::new(spans, names.len()),
            target_info: Table::new(target_info, 1).without_label_limit(),
            common: common.clone(),
            names: LabelNames::new(names),
            sources,
            targets: Vec::new(),
            counted: Vec::new(),
            filtered: 0,
            settings: settings.clone(),
        })
    }

    /// Returns about how many series the tenant would have with sanitized span names and no limit
    /// on span metrics, if it has `active_series` now.
    pub fn sanitized_demand(&self, active_series: usize) -> Option<usize> {
        let (entries, series_per_entry) = self.table.size();
        let others = active_series.saturating_sub(entries * series_per_entry);
        Some(others + self.sanitizer.as_ref()?.distinct_keys() * series_per_entry)
    }

    fn read_targets(&mut self, resources: &Resources, texts: &mut Dictionary) {
        for place in self.targets.len()..resources.len() {
            let target = self.target(place as u32, resources, texts);
            self.targets.push(target);
        }
    }

    /// Returns the labels that all spans of a resource share. Reads all attributes of the resource.
    fn target(&self, place: u32, resources: &Resources, texts: &mut Dictionary) -> Target {
        let (mut name, mut namespace, mut instance) = (String::new(), String::new(), String::new());
        let mut labels: Vec<(String, String)> = Vec::new();
        resources.each_attribute(place, |key, value| {
            let known = match key {
                "service.name" => &mut name,
                "service.namespace" => &mut namespace,
                "service.instance.id" => &mut instance,
                _ => {
                    let is_label = !key.is_empty()
                        && !key.starts_with(|c: char| c.is_ascii_digit())
                        && !value.is_empty()
                        && !self
                            .settings
                            .target_info_excluded_dimensions
                            .iter()
                            .any(|it| it == key);
                    if is_label {
                        labels.push((label_name(key), texts.cut(value).to_owned()));
                    }
                    return;
                }
            };
            value.clone_into(known);
        });
        let job = match (namespace.is_empty(), name.is_empty()) {
            (_, true) => String::new(),
            (true, _) => name,
            _ => format!("{namespace}/{name}"),
        };
        if !self.settings.enable_instance_label {
            instance.clear();
        }
        let has_info = !(labels.is_empty() || job.is_empty() && instance.is_empty());
        let mut target = Target {
            job: texts.number(job.as_bytes()),
            instance: texts.number(instance.as_bytes()),
            info: EMPTY,
        };
        if has_info {
            let own = [("job", job), ("instance", instance)];
            let own = own.iter().filter(|(_, value)| !value.is_empty());
            let taken: Vec<&str> = own.clone().map(|(name, _)| *name).collect();
            // If two attributes have the same label, the last one counts.
            let distinct: BTreeMap<Arc<str>, &str> = labels
                .iter()
                .map(|(name, value)| (self.common.name(name, &taken), value.as_str()))
                .chain(own.map(|(name, value)| (self.common.name(name, &[]), texts.cut(value))))
                .collect();
            let all: Vec<String> = distinct
                .into_iter()
                .filter(|(_, value)| !value.is_empty())
                .flat_map(|(name, value)| [name.to_string(), value.replace(BETWEEN, " ")])
                .collect();
            target.info = texts.whole(&all.join(BETWEEN));
        }
        target
    }

    /// Keeps `traces_target_info` of the resources of a batch alive.
    fn touch_target_info(&mut self, batch: &mut Batch<'_>) {
        let mut last = None;
        for &place in &batch.spans.resource {
            let info = self.targets[place as usize].info;
            if last.replace(place) == Some(place) || info == EMPTY {
                continue;
            }
            let texts = &*batch.texts;
            let labels = || -> Vec<Label> {
                let parts: Vec<&str> = texts.text(info).split(BETWEEN).collect();
                parts
                    .as_chunks::<2>()
                    .0
                    .iter()
                    .map(|pair| (pair[0].into(), pair[1].into()))
                    .collect()
            };
            let now = batch.now_unix_milli;
            self.target_info.touch(&[info], now, batch.budget, labels).set(0, 1.0);
        }
    }
}

/// Returns the value of an attribute as a label: the resource's, else the span's.
#[inline]
pub(super) fn attribute(spans: &SpanColumns, row: usize, resources: &Resources, at: usize) -> u32 {
    match resources.get(spans.resource[row]).attributes[at] {
        EMPTY => spans.attribute(row, at),
        of_resource => of_resource,
    }
}

impl Processor for SpanMetrics {
    fn process(&mut self, batch: &mut Batch<'_>) {
        if self.settings.enable_target_info {
            self.read_targets(batch.resources, batch.texts);
            self.touch_target_info(batch);
        }
        let Batch { spans, resources, texts, budget, now_unix_milli } = batch;
        let kinds = KIND_LABELS.map(|label| texts.number(label.as_bytes()));
        let statuses = STATUS_LABELS.map(|label| texts.number(label.as_bytes()));
        let mut key = vec![EMPTY; self.names.width()];
        let mut joined = String::new();
        self.counted.clear();
        if let Some(sanitizer) = &mut self.sanitizer {
            sanitizer.begin_batch(*now_unix_milli);
        }
        for row in 0..spans.len() {
            let resource = resources.get(spans.resource[row]);
            if !self.filters.is_empty() && !self.filters.pass(spans, row, resource, texts) {
                self.filtered += 1;
                continue;
            }
            if self.weights.is_zero(spans, row) {
                continue;
            }
            for (value, source) in key.iter_mut().zip(&self.sources) {
                *value = match source {
                    Source::Service => resource.service,
                    Source::Name => spans.name[row],
                    Source::Kind => kinds[usize::from(spans.kind[row])],
                    Source::Status => statuses[usize::from(spans.status[row])],
                    Source::StatusMessage => spans.status_message[row],
                    Source::Job => self.targets[spans.resource[row] as usize].job,
                    Source::Instance => self.targets[spans.resource[row] as usize].instance,
                    Source::Attribute(at) => attribute(spans, row, resources, *at),
                    Source::Joined(sources, join) => {
                        joined.clear();
                        let values = sources.iter().map(|at| attribute(spans, row, resources, *at));
                        for value in values.filter(|value| *value != EMPTY) {
                            if !joined.is_empty() {
                                joined.push_str(join);
                            }
                            joined.push_str(texts.text(value));
                        }
                        texts.number(joined.as_bytes())
                    }
                };
            }
            if let Some(sanitizer) = &mut self.sanitizer {
                sanitizer.apply(&mut key, resource.service, texts);
            }
            self.names.unify(&mut key);
            self.names.limit(&mut key, &self.table, texts, budget);
            let labels = || self.names.labels(&key, texts);
            self.counted.push((row, self.table.place(&key, budget, labels)));
        }
        // Many series are not in the CPU's caches. A loop that does nothing but count waits for
        // several of them at the same time.
        for &(row, place) in &self.counted {
            let weight = self.weights.of(spans, row, resources);
            let mut touched = self.table.touch_at(place, *now_unix_milli);
            if self.parts.calls {
                touched.add(0, weight);
            }
            if self.parts.size {
                touched.add(usize::from(self.parts.calls), f64::from(spans.wire_bytes[row]));
            }
            if self.parts.latency {
                let observation = Observation {
                    value: spans.seconds(row),
                    weight,
                    trace_id: spans.trace_id[row],
                    time_unix_milli: *now_unix_milli,
                };
                touched.observe(0, &observation);
            }
        }
    }

    fn tables(&mut self) -> Vec<&mut Table> {
        vec![&mut self.table, &mut self.target_info]
    }

    fn renumber(&mut self, old: &Dictionary, new: &mut Dictionary) {
        self.targets.clear();
        self.filters.forget_numbers();
        let mut translate = |number| new.whole(old.text(number));
        self.table.renumber(&mut translate);
        self.target_info.renumber(translate);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn dimensions_do_not_replace_built_in_labels() {
        for (attribute, label) in [
            ("http.method", "http_method"),
            ("span.kind", "__span_kind"),
            ("status_code", "__status_code"),
            ("job", "job"),
        ] {
            assert_eq!(label_of_dimension(attribute), label);
        }
    }
}
