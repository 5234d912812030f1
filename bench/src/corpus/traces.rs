//! Makes the traces of a corpus from templates, in the order of their starts.
//!
//! Traces arrive at random, at a rate that rises and falls once. A failure begins in a leaf and
//! mostly reaches its ancestors. In four incidents, one service is slow and fails more often.

use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    f64::consts::TAU,
    rc::Rc,
};

use rand::{RngExt, SeedableRng, rngs::StdRng, seq::IteratorRandom};
use serde::Serialize;
use skein_base::error::Result;
use skein_proto::otlp::trace::v1::{
    Span, Status,
    span::{Event, Link},
    status::StatusCode,
};

use super::{
    Arguments,
    requests::PodSpan,
    services::{Pod, Service, scope_of},
    templates::{self, Template},
    values::{Values, Weighted, log_normal, one_of, text},
};
use crate::SECOND;

/// The recordings, each with its share of the spans and its number of templates.
const MIX: [(&str, f64, usize); 4] = [
    ("onlineboutique", 0.40, 600),
    ("trainticket", 0.25, 500),
    ("deathstar", 0.30, 900),
    ("shellci", 0.05, 200),
];
/// The value of `app.needle` in exactly one span, in the middle of the corpus.
pub(super) const NEEDLE: &str = "found";
/// A sixth of the services is deployed anew so often.
const DEPLOYMENTS: u64 = 12;
/// Links lead to one of so many recent traces.
const LINKED_TRACES: usize = 200;

/// The figures of a corpus, for its truth file. Times are Unix nanoseconds.
#[derive(Default, Serialize)]
pub(super) struct Truth {
    pub(super) spans: u64,
    pub(super) traces: u64,
    pub(super) requests: u64,
    /// The size of the file without compression.
    pub(super) bytes: u64,
    pub(super) first_start_ns: u64,
    /// The start of the last trace.
    pub(super) last_start_ns: u64,
    pub(super) last_end_ns: u64,
    pub(super) error_spans: u64,
    pub(super) traces_with_error: u64,
    pub(super) events: u64,
    pub(super) links: u64,
    pub(super) spans_per_service: BTreeMap<String, u64>,
    /// The trace id for each value of `app.needle`.
    pub(super) needles: BTreeMap<String, String>,
    /// About twenty traces from all times.
    pub(super) sample_traces: Vec<Sample>,
    pub(super) incidents: Vec<Incident>,
}

#[derive(Serialize)]
pub(super) struct Sample {
    #[serde(rename = "traceID")]
    pub(super) trace_id: String,
    pub(super) spans: usize,
    pub(super) errors: usize,
}

#[derive(Serialize)]
pub(super) struct Incident {
    start_ns: u64,
    end_ns: u64,
    service: String,
}

pub(super) struct Traces<'a> {
    arguments: &'a Arguments,
    random: StdRng,
    /// The templates of each recording.
    pools: Rc<[Vec<Template>]>,
    pool_weights: Weighted,
    services: BTreeMap<String, Service>,
    values: Values,
    /// The mean time between two traces.
    gap_nanos: f64,
    /// The start of the next trace, counted from that of the first.
    elapsed_nanos: f64,
    deployments: u64,
    linkable: VecDeque<Link>,
    truth: Truth,
}

impl<'a> Traces<'a> {
    /// Reads the recordings. Errors: `Invalid` if one is missing or corrupt.
    pub(super) fn new(arguments: &'a Arguments) -> Result<Self> {
        let mut random = StdRng::seed_from_u64(arguments.seed);
        let (mut pools, mut traces_per_span) = (Vec::new(), Vec::new());
        for (name, share, limit) in MIX {
            let pool = templates::sample(arguments.recordings(), name, limit, &mut random)?;
            traces_per_span.push(share * pool.len() as f64 / pool.iter().flatten().count() as f64);
            pools.push(pool);
        }
        let names: BTreeSet<&String> =
            pools.iter().flatten().flatten().map(|step| &step.service).collect();
        let names = Vec::from_iter(names);
        let services =
            names.iter().map(|&name| (name.clone(), Service::new(name, &mut random))).collect();
        let nanos = arguments.seconds * SECOND;
        let mut incident = || {
            let start_ns = arguments.start + random.random_range(0..nanos);
            let end_ns = start_ns + random.random_range(nanos / 100..nanos / 25);
            Incident { start_ns, end_ns, service: one_of(&names, &mut random).to_string() }
        };
        let mut incidents: Vec<Incident> = (0..4).map(|_| incident()).collect();
        incidents.sort_by_key(|incident| incident.start_ns);
        Ok(Self {
            arguments,
            values: Values::new(&mut random),
            random,
            pools: pools.into(),
            gap_nanos: nanos as f64
                / (arguments.spans as f64 * traces_per_span.iter().sum::<f64>()),
            pool_weights: Weighted::new(traces_per_span.into_iter()),
            services,
            elapsed_nanos: 0.0,
            deployments: 0,
            linkable: VecDeque::new(),
            truth: Truth { first_start_ns: u64::MAX, incidents, ..Truth::default() },
        })
    }

    pub(super) fn into_truth(self) -> Truth {
        self.truth
    }

    /// Returns the start and the spans of the next trace, or None if there are enough spans.
    pub(super) fn next_trace(&mut self) -> Option<(u64, Vec<PodSpan>)> {
        if self.truth.spans >= self.arguments.spans {
            return None;
        }
        let start = self.advance();
        let pools = self.pools.clone();
        let template = one_of(&pools[self.pool_weights.draw(&mut self.random)], &mut self.random);
        let mut spans = self.spans(template, start);
        if self.arguments.small {
            for PodSpan { span, scope, .. } in &mut spans {
                span.attributes.retain(|attribute| attribute.key == "app.order.id");
                span.events.retain(|event| event.name != "log");
                *scope = 0;
            }
        }
        self.mark(&mut spans[0].span, template.len() as u64);
        self.count(template, &spans, start);
        Some((start, spans))
    }

    /// Returns the start of the next trace, and makes the deployments that are due by then.
    fn advance(&mut self) -> u64 {
        let start = self.arguments.start.saturating_add(self.elapsed_nanos as u64);
        let progress = self.elapsed_nanos / (self.arguments.seconds * SECOND) as f64;
        let rate = 1.0 + 0.4 * (progress * TAU).sin();
        self.elapsed_nanos -= (1.0 - self.random.random::<f64>()).ln() * self.gap_nanos / rate;
        if (progress * DEPLOYMENTS as f64) as u64 > self.deployments {
            self.deployments += 1;
            let count = (self.services.len() / 6).max(1);
            for service in self.services.values_mut().sample(&mut self.random, count) {
                service.deploy(&mut self.random);
            }
        }
        start
    }

    fn spans(&mut self, template: &Template, start: u64) -> Vec<PodSpan> {
        let random = &mut self.random;
        let sick = self.truth.incidents.iter().find_map(|incident| {
            let is_hit = (incident.start_ns..incident.end_ns).contains(&start)
                && template.iter().any(|step| step.service == incident.service);
            is_hit.then_some(incident.service.as_str())
        });
        let (failing_share, slowdown) = match sick {
            Some(_) => (0.25, random.random_range(1.0..4.0)),
            None => (self.arguments.errors, 1.0),
        };
        let stretch = slowdown * log_normal(0.0, 0.3, random);
        let stretched = |nanos: i64| (nanos as f64 * stretch) as i64;
        let failed = if random.random_bool(failing_share) {
            failure(template, sick, random)
        } else {
            Vec::new()
        };
        let (trace_id, subject) = (random.random::<[u8; 16]>(), self.values.subject(random));
        let ids: Vec<[u8; 8]> = template.iter().map(|_| random.random()).collect();
        let mut pods: BTreeMap<&str, Rc<Pod>> = BTreeMap::new();

        let mut spans = Vec::with_capacity(template.len());
        for (at, step) in template.iter().enumerate() {
            let begin = start.saturating_add_signed(stretched(step.start_nanos));
            // Leaves only get shorter, so that parents still cover their children.
            let own = if step.is_leaf { random.random_range(0.6..1.0) } else { 1.0 };
            let duration = (step.duration_nanos as f64 * stretch * own) as u64;
            let end = begin.saturating_add(duration);
            let logs = step.logs.iter().map(|(nanos, line)| Event {
                time_unix_nano: begin.saturating_add_signed(stretched(*nanos)),
                name: "log".to_owned(),
                attributes: vec![text("log.message", line)],
                ..Event::default()
            });
            let mut span = Span {
                trace_id: trace_id.to_vec(),
                span_id: ids[at].to_vec(),
                parent_span_id: step.parent.map(|parent| ids[parent].to_vec()).unwrap_or_default(),
                name: step.name.clone(),
                kind: step.kind.into(),
                start_time_unix_nano: begin,
                end_time_unix_nano: end,
                attributes: self.values.attributes(step, &subject, failed.contains(&at), random),
                events: logs.collect(),
                ..Span::default()
            };
            if failed.first() == Some(&at) {
                span.events.push(self.values.exception(end - duration / 50, random));
                span.status = Some(status(StatusCode::Error, "operation failed"));
            } else if failed.contains(&at) {
                span.status = Some(status(StatusCode::Error, ""));
            } else if random.random_bool(0.02) {
                span.status = Some(status(StatusCode::Ok, ""));
            }
            if random.random_bool(0.004) {
                let count = 1 + usize::from(random.random_bool(0.2));
                span.links = self.linkable.iter().cloned().sample(random, count);
            }
            let pod = pods
                .entry(&step.service)
                .or_insert_with(|| one_of(&self.services[&step.service].pods, random).clone());
            spans.push(PodSpan { pod: pod.clone(), scope: scope_of(&step.role), span });
        }
        spans
    }

    /// Gives the first span of a few traces a needle, and lets later traces link to some.
    fn mark(&mut self, first: &mut Span, spans: u64) {
        let truth = &mut self.truth;
        let needle = if (truth.spans..truth.spans + spans).contains(&(self.arguments.spans / 2)) {
            Some(NEEDLE.to_owned())
        } else {
            (truth.traces % 50_000 == 7000)
                .then(|| format!("needle-{}-{:08x}", truth.traces, self.random.random::<u32>()))
        };
        if let Some(needle) = needle {
            first.attributes.push(text("app.needle", &needle));
            truth.needles.insert(needle, hex::encode(&first.trace_id));
        }
        if self.random.random_bool(0.05) {
            let (trace_id, span_id) = (first.trace_id.clone(), first.span_id.clone());
            self.linkable.push_front(Link { trace_id, span_id, ..Link::default() });
            self.linkable.truncate(LINKED_TRACES);
        }
    }

    fn count(&mut self, template: &Template, spans: &[PodSpan], start: u64) {
        let (truth, mut errors) = (&mut self.truth, 0);
        for (step, PodSpan { span, .. }) in template.iter().zip(spans) {
            *truth.spans_per_service.entry(step.service.clone()).or_default() += 1;
            truth.first_start_ns = truth.first_start_ns.min(span.start_time_unix_nano);
            truth.last_end_ns = truth.last_end_ns.max(span.end_time_unix_nano);
            truth.events += span.events.len() as u64;
            truth.links += span.links.len() as u64;
            errors += usize::from(
                span.status.as_ref().is_some_and(|status| status.code() == StatusCode::Error),
            );
        }
        if truth.spans >= self.arguments.spans / 20 * truth.sample_traces.len() as u64 {
            let trace_id = hex::encode(&spans[0].span.trace_id);
            truth.sample_traces.push(Sample { trace_id, spans: spans.len(), errors });
        }
        truth.spans += spans.len() as u64;
        truth.traces += 1;
        truth.error_spans += errors as u64;
        truth.traces_with_error += u64::from(errors > 0);
        truth.last_start_ns = start;
    }
}

/// Returns the positions of the spans that fail: a leaf, of the `sick` service if it has one, and
/// then some of its ancestors.
fn failure(template: &Template, sick: Option<&str>, random: &mut StdRng) -> Vec<usize> {
    let leaves = || (0..template.len()).filter(|&at| template[at].is_leaf);
    let of_sick = leaves().filter(|&at| Some(template[at].service.as_str()) == sick).choose(random);
    let leaf = of_sick.or_else(|| leaves().choose(random));
    std::iter::successors(leaf, |&at| template[at].parent.filter(|_| random.random_bool(0.85)))
        .collect()
}

fn status(code: StatusCode, message: &str) -> Status {
    Status { code: code.into(), message: message.to_owned() }
}
