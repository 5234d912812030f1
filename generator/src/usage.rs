//! Tempo's cost attribution: the received bytes by the values of some attributes, for `/usage_metrics`.
//!
//! A span counts with its own bytes, and with an equal part of the bytes of its resource and scopes.

use std::{collections::BTreeMap, fmt::Write, sync::Arc, time::Duration};

use async_trait::async_trait;
use hashbrown::HashMap;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use skein_base::{
    clock::{Clock, go_duration, nanos},
    error::{Error, Result},
    metrics::TENANT_LABELS_MAX,
    tenant::TenantId,
};
use skein_spans::{
    otlp::wire::{Fields, key_values},
    payload::Payload,
    sink::{PushSummary, SpanMetrics, TraceSink},
};

use crate::{
    exposition::escaped,
    labels::{label_name, write_value},
};

const METRIC: &str = "tempo_usage_tracker_bytes_received_total";
const MISSING: &[u8] = b"__missing__";
const OVERFLOW: &[u8] = b"__overflow__";
/// The labels that each series has besides its dimensions.
const OWN_LABELS: [&str; 2] = ["tenant", "tracker"];
/// Longer label values are cut, so that the limit on series also bounds the memory.
const VALUE_BYTES_MAX: usize = 256;
/// Stale series are removed at each scrape, and otherwise this often.
const PURGE_INTERVAL: Duration = Duration::from_secs(60);

/// `distributor.usage`.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct UsageSettings {
    /// `cost_attribution`.
    pub cost_attribution: TrackerSettings,
}

/// `distributor.usage.cost_attribution`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct TrackerSettings {
    /// Whether `/usage_metrics` is served.
    pub enabled: bool,
    /// The most series of a tenant.
    pub max_cardinality: usize,
    /// A series that receives no bytes for this long is removed.
    #[serde(with = "go_duration")]
    pub stale_duration: Duration,
}

impl Default for TrackerSettings {
    fn default() -> Self {
        Self {
            enabled: false,
            max_cardinality: 10_000,
            stale_duration: Duration::from_secs(15 * 60),
        }
    }
}

/// `cost_attribution` in the overrides of a tenant.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct CostAttribution {
    /// The most series. 0 means [`TrackerSettings::max_cardinality`].
    pub max_cardinality: usize,
    /// The label of each attribute. If it is empty, the name of the attribute makes it.
    pub dimensions: BTreeMap<String, Option<String>>,
}

/// Returns the current overrides of a tenant.
pub type OverridesOf = Box<dyn Fn(&TenantId) -> Arc<CostAttribution> + Send + Sync>;

/// Counts the bytes of all tenants.
pub struct UsageTracker {
    settings: TrackerSettings,
    overrides_of: OverridesOf,
    clock: Arc<dyn Clock>,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    /// The series of each tenant, by their labels as the page shows them.
    tenants: BTreeMap<TenantId, BTreeMap<String, Series>>,
    purged_unix_nano: u64,
}

#[derive(Default)]
struct Series {
    bytes: u64,
    updated_unix_nano: u64,
}

impl UsageTracker {
    /// Makes a tracker without series.
    pub fn new(
        settings: TrackerSettings,
        overrides_of: OverridesOf,
        clock: Arc<dyn Clock>,
    ) -> Self {
        Self { settings, overrides_of, clock, state: Mutex::default() }
    }

    /// Returns a sink that passes spans to `sink`, and counts those that it accepts.
    pub fn before(self: &Arc<Self>, sink: Arc<dyn TraceSink>) -> Arc<dyn TraceSink> {
        Arc::new(TrackingSink { tracker: self.clone(), sink })
    }

    /// Returns the series in the text format of Prometheus.
    pub fn page(&self) -> String {
        let mut state = self.state.lock();
        self.purge(&mut state);
        let mut text = format!(
            "# HELP {METRIC} Bytes received with these attributes\n# TYPE {METRIC} counter\n"
        );
        for (tenant, all) in &state.tenants {
            for (labels, Series { bytes, .. }) in all {
                // Writing into a string cannot fail.
                let _ = writeln!(
                    text,
                    r#"{METRIC}{{{labels}tenant="{tenant}",tracker="cost-attribution"}} {bytes}"#
                );
            }
        }
        text
    }

    fn purge(&self, state: &mut State) {
        let now_unix_nano = self.clock.now_unix_nano();
        let oldest = now_unix_nano.saturating_sub(nanos(self.settings.stale_duration));
        state.tenants.retain(|_, all| {
            all.retain(|_, series| series.updated_unix_nano >= oldest);
            !all.is_empty()
        });
        state.purged_unix_nano = now_unix_nano;
    }

    /// Counts a valid OTLP request.
    fn count(&self, tenant: &TenantId, overrides: &CostAttribution, request: &[u8]) {
        let dimensions = Dimensions::of(overrides);
        let counts = dimensions.bytes_by_values(request);
        let series_max = match overrides.max_cardinality {
            0 => self.settings.max_cardinality,
            own => own,
        };
        let now_unix_nano = self.clock.now_unix_nano();
        let mut state = self.state.lock();
        if now_unix_nano.saturating_sub(state.purged_unix_nano) > nanos(PURGE_INTERVAL) {
            self.purge(&mut state);
        }
        if state.tenants.len() >= TENANT_LABELS_MAX && !state.tenants.contains_key(tenant) {
            return;
        }
        let all = state.tenants.entry(tenant.clone()).or_default();
        for (values, bytes) in counts {
            let mut labels = dimensions.labels(|at| &values[at][..]);
            if all.len() >= series_max && !all.contains_key(&labels) {
                labels = dimensions.labels(|_| OVERFLOW);
            }
            let series = all.entry(labels).or_default();
            series.bytes += bytes;
            series.updated_unix_nano = now_unix_nano;
        }
    }
}

/// The value of each label.
type Values = Vec<Vec<u8>>;

/// The labels of a tenant, and the attributes that fill them. Several attributes may fill one label.
struct Dimensions<'a> {
    /// Sorted.
    names: Vec<String>,
    /// Keys, each with the position of its label.
    of_resources: Vec<(&'a str, usize)>,
    of_spans: Vec<(&'a str, usize)>,
}

impl<'a> Dimensions<'a> {
    fn of(overrides: &'a CostAttribution) -> Self {
        let mut written = Vec::new();
        for (attribute, label) in &overrides.dimensions {
            let of_resource = attribute.strip_prefix("resource.");
            let of_span = attribute.strip_prefix("span.");
            let key = of_resource.or(of_span).unwrap_or(attribute.as_str());
            let mut name = label_name(label.as_deref().filter(|it| !it.is_empty()).unwrap_or(key));
            if name.is_empty() || name.starts_with("__") || OWN_LABELS.contains(&name.as_str()) {
                name.insert_str(0, "exported_");
            }
            written.push((name, key, of_span.is_none(), of_resource.is_none()));
        }
        written.sort();
        let mut all = Self { names: Vec::new(), of_resources: Vec::new(), of_spans: Vec::new() };
        for (name, key, in_resources, in_spans) in written {
            if all.names.last() != Some(&name) {
                all.names.push(name);
            }
            let dimension = (key, all.names.len() - 1);
            all.of_resources.extend(in_resources.then_some(dimension));
            all.of_spans.extend(in_spans.then_some(dimension));
        }
        all
    }

    fn bytes_by_values(&self, request: &[u8]) -> HashMap<Values, u64> {
        let mut counts: HashMap<Values, u64> = HashMap::new();
        let mut values = Values::new();
        for resource_spans in messages(request, 1) {
            let mut of_resource: Values = vec![MISSING.to_vec(); self.names.len()];
            for resource in messages(resource_spans, 1) {
                fill(&mut of_resource, &self.of_resources, resource, 1);
            }
            let spans = || messages(resource_spans, 2).flat_map(|scope| messages(scope, 2));
            let count = spans().count();
            let shared = resource_spans.len() - spans().map(<[u8]>::len).sum::<usize>();
            for (at, span) in spans().enumerate() {
                values.clone_from(&of_resource);
                fill(&mut values, &self.of_spans, span, 9);
                let bytes = (span.len() + shared / count + usize::from(at < shared % count)) as u64;
                match counts.get_mut(&values) {
                    Some(sum) => *sum += bytes,
                    None => drop(counts.insert(values.clone(), bytes)),
                }
            }
        }
        counts
    }

    /// Returns the labels as the page shows them, each followed by a comma.
    fn labels<'v>(&self, value_at: impl Fn(usize) -> &'v [u8]) -> String {
        let mut text = String::new();
        for (at, name) in self.names.iter().enumerate() {
            let _ = write!(text, "{name}=\"{}\",", escaped(&String::from_utf8_lossy(value_at(at))));
        }
        text
    }
}

/// Sets the labels of those `dimensions` that are among the attributes in field `number` of `message`.
fn fill(values: &mut Values, dimensions: &[(&str, usize)], message: &[u8], number: u32) {
    if dimensions.is_empty() {
        return;
    }
    for pair in key_values(message, number) {
        for (_, at) in dimensions.iter().filter(|(key, _)| key.as_bytes() == pair.key) {
            let value = &mut values[*at];
            let before = value.len();
            write_value(value, pair.value.unwrap_or_default());
            // An empty value leaves the one that the label has.
            if value.len() > before {
                value.drain(..before);
                value.truncate(VALUE_BYTES_MAX);
            }
        }
    }
}

/// Returns the messages in field `number` of `message`.
fn messages(message: &[u8], number: u32) -> impl Iterator<Item = &[u8]> {
    let mut fields = Fields::new(message);
    let all = std::iter::from_fn(move || fields.next_field().ok()?);
    all.filter(move |(own, _)| *own == number).filter_map(|(_, field)| field.bytes().ok())
}

struct TrackingSink {
    tracker: Arc<UsageTracker>,
    sink: Arc<dyn TraceSink>,
}

#[async_trait]
impl TraceSink for TrackingSink {
    async fn push(
        &self,
        tenant: &TenantId,
        payload: Payload,
        metrics: SpanMetrics,
    ) -> Result<PushSummary> {
        let overrides = (self.tracker.overrides_of)(tenant);
        if overrides.dimensions.is_empty() || payload.is_logs() {
            return self.sink.push(tenant, payload, metrics).await;
        }
        let request = match payload.clone() {
            table @ Payload::Table { .. } => {
                tokio::task::spawn_blocking(|| table.into_request()).await.map_err(|error| {
                    Error::internal("failed to convert a table").with_source(error)
                })??
            }
            request => request,
        };
        let summary = self.sink.push(tenant, payload, metrics).await?;
        self.tracker.count(tenant, &overrides, request.record());
        Ok(summary)
    }
}

#[cfg(test)]
mod tests {
    use skein_base::clock::TestClock;
    use skein_spans::otlp::wire::write_bytes_field;

    use super::*;

    fn nested(numbers: &[u32], content: &[u8]) -> Vec<u8> {
        numbers.iter().rfold(content.to_vec(), |inner, &number| {
            let mut outer = Vec::new();
            write_bytes_field(&mut outer, number, &inner);
            outer
        })
    }

    #[test]
    fn a_stale_series_makes_room_for_a_new_one() {
        let clock = Arc::new(TestClock::new(1));
        let tracker = UsageTracker::new(
            TrackerSettings::default(),
            Box::new(|_| Arc::default()),
            clock.clone(),
        );
        let overrides =
            CostAttribution { max_cardinality: 1, dimensions: [("tenant".into(), None)].into() };
        let send = |value: &str| {
            let pair = [nested(&[1], b"tenant"), nested(&[2, 1], value.as_bytes())].concat();
            tracker.count(&TenantId::single(), &overrides, &nested(&[1, 2, 2, 9], &pair));
        };
        send("a\"");
        send("b");
        let page = tracker.page();
        assert!(page.contains(r#"{exported_tenant="a\"",tenant="#), "{page}");
        assert!(page.contains(r#"{exported_tenant="__overflow__",tenant="#), "{page}");
        clock.advance(Duration::from_secs(16 * 60));
        send("b");
        let page = tracker.page();
        assert_eq!(page.lines().count(), 3, "{page}");
        assert!(page.contains(r#"{exported_tenant="b",tenant="#), "{page}");
    }
}
