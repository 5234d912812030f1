//! Spans that have survived downsampling. Each must count as often as its weight says, in every function
//! and wherever it lies, and the 95 % intervals must hold the true counts.

use std::{collections::BTreeMap, sync::Arc};

use rand::{RngExt, SeedableRng, rngs::StdRng};
use skein_base::{tenant::TenantId, time::intervals::Intervals};
use skein_proto::tempo::TimeSeries;
use skein_query::{MetricsRequest, QueryService};
use skein_spans::{
    builder::{SpanBuilder, SpanFields},
    otlp::decode::decode,
    sample_rate::SampleRate,
    schema::ColumnPolicy,
    set::SpanSet,
};
use skein_testkit::effort::scaled;

use super::{MetricsCase, Variant, VariantCase};
use crate::{
    distributed::cluster::TestCluster,
    naive::{
        Question,
        engines::{Engines, engine_of},
        model::{Span, request},
        run,
        traces::Dataset,
    },
    support::{
        harness::{self, wait},
        otlp,
    },
};

const QUERIES: usize = 40;
const SECOND: u64 = 1_000_000_000;

/// Returns the number of spans that each span of a trace stands for. Some row groups then have no
/// weights at all.
fn copies(trace: u128) -> usize {
    [1, 1, 2, 4, 20][(trace % 5) as usize]
}

/// Makes any metrics question one about downsampled spans.
#[derive(Clone)]
struct Downsampled;

impl Variant for Downsampled {
    fn case(random: &mut StdRng, world: &Dataset) -> MetricsCase {
        MetricsCase { copies, ..MetricsCase::random(random, world) }
    }
}

fn with_sample_rates<'a>(spans: impl Iterator<Item = &'a Span>) -> SpanSet {
    let mut builder = SpanBuilder::default();
    for span in spans {
        builder.set_sample_rate(SampleRate::of_number(1.0 / copies(span.trace) as f64).unwrap());
        decode(&request([span]), &mut builder).unwrap();
    }
    builder.snapshot()
}

#[test]
fn weights_agree_with_the_naive_evaluator() {
    let engines = |world: &Dataset| -> Engines {
        let block = |set: SpanSet| (set, ColumnPolicy::BLOCK);
        let at = |place: usize| with_sample_rates(world.at(place));
        let by_weight = |is_one: bool| {
            block(with_sample_rates(world.all().filter(|span| (copies(span.trace) == 1) == is_one)))
        };
        let stored = [at(2)].into_iter().filter(|set| !set.is_empty()).collect();
        let engines: [(_, Arc<dyn QueryService>); 4] = [
            ("one block", wait(engine_of(&[], &[block(with_sample_rates(world.all()))]))),
            ("a block without weights", wait(engine_of(&[], &[true, false].map(by_weight)))),
            ("two blocks and live", wait(engine_of(&[at(0)], &[block(at(1)), block(at(2))]))),
            ("two workers and a block", wait(TestCluster::start(vec![at(0), at(1)], stored))),
        ];
        engines.into()
    };
    let (seed, count) = (harness::seed("weights"), scaled(QUERIES));
    let seen = run::<VariantCase<Downsampled>>(seed, count, |world| world, engines)
        .unwrap_or_else(|report| panic!("{report}"));
    println!("weights: {seen:?}");
    assert!(seen.selective * 4 > seen.queries, "too few queries have values: {seen:?}");
}

/// A recorded trace.
#[derive(Default)]
struct Recorded {
    /// The start and the end of each span.
    spans: Vec<(u64, u64)>,
    has_error: bool,
}

impl Recorded {
    fn all(dataset: &str) -> Vec<Self> {
        let mut traces: BTreeMap<Vec<u8>, Self> = BTreeMap::new();
        let resources = otlp::requests(dataset).flat_map(|request| request.resource_spans);
        for span in resources.flat_map(|it| it.scope_spans).flat_map(|it| it.spans) {
            let trace = traces.entry(span.trace_id).or_default();
            trace.spans.push((span.start_time_unix_nano, span.end_time_unix_nano));
            trace.has_error |= span.status.is_some_and(|status| status.code == 2);
        }
        traces.into_values().collect()
    }

    /// Applies the rules of the manual: errors and slow traces whole, and 5 % of the rest.
    fn share(&self) -> SampleRate {
        let start = self.spans.iter().map(|(start, _)| *start).min().unwrap();
        let is_slow = self.spans.iter().any(|(_, end)| *end > start + 2 * SECOND);
        if self.has_error || is_slow {
            SampleRate::ALL
        } else {
            SampleRate::of_number(0.05).unwrap()
        }
    }
}

/// Returns the traces that a head sampler and then downsampling with `seed` leave. The sampler keeps one
/// in `one_in`, by the low 56 bits of the id. It would choose the same traces each time, so each seed
/// gives the traces other ids.
fn left(traces: &[(Recorded, SampleRate)], one_in: u64, seed: u64) -> SpanSet {
    let (mut builder, mut random) = (SpanBuilder::default(), StdRng::seed_from_u64(seed));
    let (resource, scope) = (builder.resource(None, b""), builder.scope(None, b""));
    let threshold = (1 << 56) - (1 << 56) / one_in;
    let state = if one_in > 1 { format!("ot=th:{threshold:014x}") } else { String::new() };
    for (trace, share) in traces {
        let id: u128 = random.random();
        if id as u64 % (1 << 56) < threshold || !share.keeps_with_seed(id, seed) {
            continue;
        }
        builder.set_sample_rate(*share);
        for (number, &(start_unix_nano, end_unix_nano)) in (1_u64..).zip(&trace.spans) {
            let fields = SpanFields {
                trace_id: id.to_be_bytes(),
                span_id: number.to_be_bytes(),
                start_unix_nano,
                end_unix_nano,
                trace_state: state.as_bytes(),
                ..SpanFields::default()
            };
            builder.begin_span();
            builder.finish_span(resource, scope, &fields);
        }
    }
    builder.snapshot()
}

/// Returns in how many of 1,000 seeds the interval holds the number of all spans.
fn covered(traces: &[(Recorded, SampleRate)], one_in: u64) -> usize {
    let truth = traces.iter().map(|(trace, _)| trace.spans.len()).sum::<usize>() as f64;
    let hints = if one_in > 1 { "confidence=true, extrapolate=true" } else { "confidence=true" };
    let query = format!("{{ }} | count_over_time() with ({hints})");
    let holds = |seed: &u64| {
        let engine = wait(engine_of(&[left(traces, one_in, *seed)], &[]));
        let request =
            MetricsRequest::new(&*query, Intervals::of_instant(1, 4_000_000_000 * SECOND).unwrap());
        let series = wait(engine.metrics(&TenantId::single(), request, None)).unwrap().series;
        let [_, lower, upper]: [TimeSeries; 3] = series.try_into().unwrap();
        (lower.samples[0].value..=upper.samples[0].value).contains(&truth)
    };
    (1..=1000).filter(holds).count()
}

fn check_intervals(datasets: &[&str]) {
    let mut found = Vec::new();
    for dataset in datasets {
        let with_share = |trace: Recorded| {
            let share = trace.share();
            (trace, share)
        };
        let traces: Vec<_> = Recorded::all(dataset).into_iter().map(with_share).collect();
        found.extend([1, 10].map(|one_in| (dataset, one_in, covered(&traces, one_in))));
    }
    println!("data set, one in so many sampled, seeds of 1,000 that hold the truth: {found:?}");
    assert!(found.iter().all(|(.., covered)| (930..=970).contains(covered)), "{found:?}");
}

#[cfg(feature = "soak")]
mod soak {
    use super::*;

    #[test]
    fn intervals_hold_the_true_count_of_downsampled_traces() {
        check_intervals(&["shellci", "deathstar"]);
    }

    #[test]
    fn intervals_hold_the_true_count_of_large_downsampled_traces() {
        check_intervals(&["trainticket", "onlineboutique"]);
    }
}
