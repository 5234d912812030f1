//! Metrics queries: the engine against an evaluator that is written for reading, over the same
//! random traces as searches, and what must hold whatever is asked.
//!
//! | module | part |
//! |---|---|
//! | `times`, `queries`, `text` | random windows and steps, and the intervals they mean; random queries; a query as text |
//! | `series`, `functions`, `compared`, `stages` | the evaluator: series; functions from spans to series; `compare()`; whole queries |
//! | `answer` | what is right, and what an engine said |
//! | `shrink` | making a disagreement smaller |
//! | `invariants` | windows and their parts, spans that move while they are counted |
//! | `rollups` | queries that the counts per minute of indexed blocks can answer |
//! | `downsampled` | spans with weights, and their 95 % intervals |
//! | `found` | cases that were answered wrong once |

mod answer;
mod compared;
mod downsampled;
mod found;
mod functions;
mod invariants;
mod queries;
mod rollups;
mod series;
mod shrink;
mod stages;
mod text;
mod times;

use std::{marker::PhantomData, panic::AssertUnwindSafe, sync::Arc};

use answer::{Expected, Outcome};
use futures::FutureExt;
use queries::MetricsQueries;
use rand::{RngExt, SeedableRng, rngs::StdRng};
pub use rollups::RollupCase;
use skein_base::tenant::TenantId;
use skein_query::{MetricsRequest, QueryService};
use skein_traceql::{MetricsExpr, parse};
use times::Times;

use super::{
    Question, Seen, check_forgetful,
    engines::Engines,
    misread, run_scaled, structure,
    traces::{Dataset, once_in},
};
use crate::support::harness::wait;

const QUERIES: usize = 40;

/// One metrics question.
#[derive(Clone)]
pub struct MetricsCase {
    pub world: Dataset,
    pub query: MetricsExpr,
    /// Whether the language refuses the query.
    pub refused: bool,
    /// Selects one of several texts with the same meaning.
    spelling: u64,
    pub times: Times,
    copies: Copies,
}

/// Returns how often the spans of the trace with an id count.
type Copies = fn(u128) -> usize;

fn once(_: u128) -> usize {
    1
}

impl MetricsCase {
    fn text(&self) -> String {
        text::text(&self.query, self.spelling)
    }

    fn request(&self) -> MetricsRequest {
        MetricsRequest::new(self.text(), self.times.intervals())
    }

    fn expected(&self) -> Expected {
        if self.refused {
            Expected::Refusal
        } else {
            let traces = structure::traces(self.world.all());
            Expected::new(&self.query, &traces, self.copies, &self.times.grid())
        }
    }
}

impl Question for MetricsCase {
    fn random(random: &mut StdRng, world: &Dataset) -> Self {
        let refused = once_in(random, 20);
        let mut queries = MetricsQueries { random, world };
        let query = if refused { queries.refused() } else { queries.query() };
        let times = Times::random(random, world);
        Self {
            world: world.clone(),
            query,
            refused,
            spelling: random.random(),
            times,
            copies: once,
        }
    }

    fn world(&self) -> &Dataset {
        &self.world
    }

    fn misread(&self) -> Option<String> {
        if self.refused {
            parse(&self.text()).is_ok().then(|| format!("not refused: {}", self.text()))
        } else {
            misread(&self.text(), &self.query.to_string())
        }
    }

    /// Ask every engine twice, because the second answer may come from a cache.
    fn disagrees(&self, engines: &Engines) -> bool {
        let expected = self.expected();
        let mut first: Option<Outcome> = None;
        engines.iter().flat_map(|(_, engine)| [engine, engine]).any(|engine| {
            let outcome = ask(engine, self.request());
            let is_right = expected.allows(&outcome) && outcome.is_in_order();
            let is_as_before = first.as_ref().is_none_or(|first| first.is_like(&outcome));
            first.get_or_insert(outcome);
            !(is_right && is_as_before)
        })
    }

    fn smaller(&self) -> Vec<Self> {
        let mut cases = shrink::smaller_cases(self);
        cases.retain(|case| case.misread().is_none());
        cases
    }

    fn report(&self, engines: &Engines) -> String {
        let answers: String = engines
            .iter()
            .map(|(name, engine)| format!("{name}:\n{}", ask(engine, self.request())))
            .collect();
        format!(
            "query: {}\n{}\n{}expected:\n{}{answers}",
            self.text(),
            self.times,
            self.world,
            self.expected()
        )
    }

    fn count(&self, seen: &mut Seen) {
        match self.expected() {
            Expected::Refusal => seen.refused += 1,
            Expected::Open(_) => seen.open += 1,
            expected => seen.selective += usize::from(expected.is_selective()),
        }
    }
}

/// Another way to choose metrics questions.
pub trait Variant: Clone {
    fn case(random: &mut StdRng, world: &Dataset) -> MetricsCase;
}

/// A question that `V` has chosen.
#[derive(Clone)]
pub struct VariantCase<V>(MetricsCase, PhantomData<V>);

impl<V: Variant> Question for VariantCase<V> {
    fn random(random: &mut StdRng, world: &Dataset) -> Self {
        Self(V::case(random, world), PhantomData)
    }

    fn world(&self) -> &Dataset {
        self.0.world()
    }

    fn misread(&self) -> Option<String> {
        self.0.misread()
    }

    fn disagrees(&self, engines: &Engines) -> bool {
        self.0.disagrees(engines)
    }

    fn smaller(&self) -> Vec<Self> {
        self.0.smaller().into_iter().map(|case| Self(case, PhantomData)).collect()
    }

    fn report(&self, engines: &Engines) -> String {
        self.0.report(engines)
    }

    fn count(&self, seen: &mut Seen) {
        self.0.count(seen);
    }
}

fn ask(engine: &Arc<dyn QueryService>, request: MetricsRequest) -> Outcome {
    let asked =
        AssertUnwindSafe(async { engine.metrics(&TenantId::single(), request, None).await });
    match wait(asked.catch_unwind()) {
        Ok(result) => Outcome::new(result),
        Err(_) => Outcome::Broken("it panicked".to_owned()),
    }
}

#[test]
fn the_engine_agrees_with_the_naive_evaluator() {
    let seen = run_scaled::<MetricsCase>("naive metrics", QUERIES);
    assert!(
        seen.selective * 4 > seen.queries,
        "too few queries have series that are not all zeros: {seen:?}"
    );
    assert!(seen.open * 8 < seen.queries, "too many queries without a certain answer: {seen:?}");
}

#[test]
fn a_wrong_engine_is_found_and_the_case_shrinks() {
    check_forgetful::<MetricsCase>(QUERIES, 120);
}

/// The canonical text of every construct of the language.
const CONSTRUCTS: &str = "rate() count_over_time() min_over_time( max_over_time( sum_over_time( avg_over_time( histogram_over_time( \
    quantile_over_time( compare({ topk( bottomk( by( by (duration by (name by (status by (kind by (rootName by (resource.service.name by (.a by (parent. \
    > >= < <= != = ) +  -  *  /  && || >> !~ &> count() coalesce() select( event: link: instrumentation: span:childCount traceDuration";

#[test]
fn every_construct_is_asked_for() {
    let mut random = StdRng::seed_from_u64(1);
    let queries: Vec<String> = (0..2000)
        .map(|_| {
            let world = Dataset::random(&mut random);
            MetricsCase::random(&mut random, &world).query.to_string()
        })
        .collect();
    for construct in CONSTRUCTS.split_whitespace() {
        let asked = queries.iter().filter(|query| query.contains(construct)).count();
        assert!(asked >= 10, "{construct} is in {asked} of {} queries", queries.len());
    }
}

/// Invalid queries, in addition to the random ones.
const REFUSED: [&str; 24] = [
    "{ } | rate() | { .a }",
    "{ } | rate() | rate()",
    "{ } | topk(2)",
    "{ } | RATE()",
    "{ } | rate(duration)",
    "{ } | min_over_time()",
    "{ } | quantile_over_time(duration)",
    "{ } | quantile_over_time(duration, -0.1)",
    "{ } | rate() by ()",
    "{ } | rate() by (duration + 1)",
    "{ } | rate() by (parent)",
    "{ } | rate() | topk(1) by (name)",
    "{ } | rate() | > 5",
    "{ } | rate() =~ 5",
    "({ } | rate()) % 2",
    "({ } | rate()) ^ 2",
    "({ } | rate()) > ({ } | rate())",
    "-({ } | rate())",
    "({ } | rate()) + 1s",
    "(({ } | rate()) > 5) * 2",
    "({ } | rate() with (a=1)) * 2",
    "({ .a } | count() > 1) | rate()",
    "{ duration = `2s` } | rate()",
    "{ } | max(name) > 1 | rate()",
];

#[test]
fn invalid_metrics_queries_are_refused() {
    let world = Dataset::random(&mut StdRng::seed_from_u64(1));
    let times = Times::random(&mut StdRng::seed_from_u64(1), &world);
    let engines = wait(super::engines::engines(&world));
    for query in REFUSED.into_iter().chain(["{ }", "", "rate()"]) {
        for (name, engine) in &engines {
            let outcome = ask(engine, MetricsRequest::new(query, times.intervals()));
            assert!(matches!(outcome, Outcome::Refused(_)), "{name}: {query}\n{outcome}");
        }
    }
}
