//! The engine against an evaluator that is written for reading: random queries over random small
//! traces, asked of both.
//!
//! | module | part |
//! |---|---|
//! | `model` | spans as plain structs, and as OTLP |
//! | `traces`, `queries`, `text` | random traces; random queries; a query as text |
//! | `structure`, `fields`, `pipeline`, `shown`, `answer` | the evaluator: a trace as a tree; expressions over one span; pipelines; which attributes an answer shows; the answer |
//! | `engines` | the engines, with the spans in various places |
//! | `shrink` | making a disagreement smaller |
//! | `metrics` | the same for metrics queries |
//! | `tables` | what SQL says of whole traces, against its definitions |
//! | `examples`, `queues`, `llm_calls` | a few spans with their expected rows: links in the service graph; calls of language models |
//! | `llm_messages` | generated conversations in the forms of all libraries, against what was said |
//! | `pushdown` | random statements with and without the conditions and orders that scans take over |
//! | `weights` | SQL over downsampled blocks |
//! | `large_traces` | a job with too many spans to merge all its columns |
//! | `distant_parts` | traces whose parts lie hours apart |
//! | `found` | cases that were answered wrong once |
//! | `processes` | the same questions to a cluster of processes |
//! | `parts` | answers in parts against whole ones |
//! | `moving` | queries while spans arrive, and blocks are written, indexed, patched, joined and expired |
//! | `listings` | names, values and traces by id are the same after indexing |
//!
//! The evaluator follows the rules of TraceQL and `docs/reference/differences.md`. It evaluates the
//! tree that was generated, not the one that was parsed, so that parsing and folding are tested
//! too.

mod answer;
mod distant_parts;
mod engines;
mod examples;
mod fields;
mod fleet;
mod found;
mod large_tenants;
mod large_traces;
mod listings;
mod llm_calls;
mod llm_messages;
mod metrics;
mod model;
mod moving;
mod nested_keys;
mod parts;
mod pipeline;
mod processes;
mod pushdown;
mod queries;
mod queues;
mod rewrites;
mod shown;
mod shrink;
mod structure;
mod tables;
mod text;
mod traces;
mod weights;

use std::{convert::identity, panic::AssertUnwindSafe, sync::Arc};

use answer::{Expected, Outcome};
use async_trait::async_trait;
use engines::{Engines, engines};
use futures::FutureExt;
use metrics::{MetricsCase, RollupCase};
use queries::Queries;
use rand::{RngExt, SeedableRng, rngs::StdRng};
use skein_base::{error::Result, tenant::TenantId, time::Window};
use skein_query::{
    MetricsRequest, MetricsResult, QueryService, SearchRequest, SearchResult, TagNames,
    TagNamesRequest, TagValues, TagValuesRequest, TraceRequest, TraceResult, progress::Progress,
};
use skein_testkit::effort::{in_turns, sample_or_all, scaled};
use skein_traceql::{Pipeline, parse};
use traces::{BASE_SECONDS, Dataset, once_in};

use crate::support::harness::{self, wait};

const QUERIES: usize = 100;
/// Queries asked about the same traces.
const QUERIES_PER_WORLD: usize = 20;

/// One question.
#[derive(Clone)]
pub struct Case {
    pub world: Dataset,
    pub query: Pipeline,
    /// Selects one of several texts with the same meaning.
    spelling: u64,
    /// True if the query asks for the longest traces instead of the newest.
    longest_first: bool,
    pub limit: usize,
    pub spans_per_spanset: usize,
    pub window: Option<Window>,
}

impl Case {
    fn random(random: &mut StdRng, world: &Dataset) -> Self {
        let query = Queries { random, world }.query();
        let window = once_in(random, 3).then(|| {
            let start = BASE_SECONDS as u32 + random.random_range(0..=12) - 2;
            Window { start_seconds: start, end_seconds: start + random.random_range(0..=10) }
        });
        Self {
            world: world.clone(),
            query,
            spelling: random.random(),
            limit: if random.random() { 100 } else { random.random_range(1..=3) },
            spans_per_spanset: if random.random() { 100 } else { random.random_range(1..=4) },
            window,
            longest_first: once_in(random, 5),
        }
    }

    fn text(&self) -> String {
        let hint = if self.longest_first { " with (order=`duration`)" } else { "" };
        text::text(&self.query, self.spelling) + hint
    }

    fn request(&self) -> SearchRequest {
        SearchRequest {
            query: self.text(),
            limit: self.limit,
            spans_per_spanset: self.spans_per_spanset,
            window: self.window,
        }
    }

    fn expected(&self) -> Expected {
        let mut traces = structure::traces(self.world.all());
        if self.longest_first {
            traces.sort_by_key(|trace| (std::cmp::Reverse(trace.duration()), trace.id));
        }
        Expected::new(&self.query, &self.request(), &traces)
    }
}

/// A query about a world, with the means to check the answers of engines.
pub trait Question: Clone {
    fn random(random: &mut StdRng, world: &Dataset) -> Self;
    fn world(&self) -> &Dataset;
    /// Returns an error text if the parser reads the query as another one.
    fn misread(&self) -> Option<String>;
    /// Returns true if an engine answers wrong.
    fn disagrees(&self, engines: &Engines) -> bool;
    /// Returns simpler questions that the parser reads right, each with one part removed. Those
    /// with the largest part removed come first.
    fn smaller(&self) -> Vec<Self>;
    /// Returns a report for people: the question, the expected answer, and the answers of the
    /// engines.
    fn report(&self, engines: &Engines) -> String;
    /// Counts a question that was answered right.
    fn count(&self, seen: &mut Seen);
}

impl Question for Case {
    fn random(random: &mut StdRng, world: &Dataset) -> Self {
        Self::random(random, world)
    }

    fn world(&self) -> &Dataset {
        &self.world
    }

    fn misread(&self) -> Option<String> {
        misread(&self.text(), &self.query.to_string())
    }

    fn disagrees(&self, engines: &Engines) -> bool {
        let expected = self.expected();
        engines.iter().any(|(_, engine)| !expected.allows(&ask(engine, self.request())))
    }

    fn smaller(&self) -> Vec<Self> {
        let mut cases = shrink::smaller_cases(self);
        cases.retain(|case| case.misread().is_none());
        cases
    }

    fn report(&self, engines: &Engines) -> String {
        let asked = format!(
            "query: {}\nlimit {}, {} spans a spanset, window {:?}",
            self.text(),
            self.limit,
            self.spans_per_spanset,
            self.window
        );
        let answers: String = engines
            .iter()
            .map(|(name, engine)| format!("{name}:\n{}", ask(engine, self.request())))
            .collect();
        format!("{asked}\n{}expected:\n{}{answers}", self.world, self.expected())
    }

    fn count(&self, seen: &mut Seen) {
        let expected = self.expected();
        seen.selective += usize::from(expected.is_selective(self.world.spans.len()));
    }
}

/// Returns an error text if the parser does not read `text` as the same query as `tree`, the
/// canonical text of the tree. Long chains of `&&` and `||` may become another tree with the same
/// meaning. They are counted in `tree`, since reading it leaves out terms such as a second `true`.
fn misread(text: &str, tree: &str) -> Option<String> {
    let canonical = |text: &str| parse(text).map(|query| query.body_text());
    match (canonical(text), canonical(tree)) {
        (Ok(spelt), Ok(plain))
            if spelt == plain || tree.matches("&&").count() + tree.matches("||").count() >= 16 =>
        {
            None
        }
        (spelt, _) => Some(format!("refused, or read as another query: {text}\n{tree}\n{spelt:?}")),
    }
}

trait BodyText {
    fn body_text(&self) -> String;
}

impl BodyText for skein_traceql::Query {
    fn body_text(&self) -> String {
        Self { body: self.body.clone(), hints: Vec::new() }.to_string()
    }
}

fn ask(engine: &Arc<dyn QueryService>, request: SearchRequest) -> Outcome {
    let asked = AssertUnwindSafe(async { engine.search(&TenantId::single(), request, None).await });
    match wait(asked.catch_unwind()) {
        Ok(result) => Outcome::new(result),
        Err(_) => Outcome::Broken("it panicked".to_owned()),
    }
}

/// Counts of the questions that all engines have answered right.
#[derive(Debug, Default)]
pub struct Seen {
    queries: usize,
    /// Queries that some spans match, but not all.
    selective: usize,
    /// Queries that the language refuses.
    refused: usize,
    /// Metrics queries whose answer the specification does not define.
    open: usize,
}

/// Asks random questions until `count` were answered right or one was answered wrong.
/// Simplifies that one as far as possible and reports it. `change` adapts each world to the
/// engines of the test.
fn run<Q: Question>(
    seed: u64,
    count: usize,
    change: impl Fn(Dataset) -> Dataset,
    engines_of: impl Fn(&Dataset) -> Engines,
) -> std::result::Result<Seen, String> {
    let mut seen = Seen::default();
    for number in 0.. {
        let own_seed = seed.wrapping_add(number);
        let mut random = StdRng::seed_from_u64(own_seed);
        let world = change(Dataset::random(&mut random));
        let engines = engines_of(&world);
        for turn in 0..QUERIES_PER_WORLD {
            let question = Q::random(&mut random, &world);
            if let Some(misread) = question.misread() {
                return Err(format!("SKEIN_TEST_SEED={own_seed}\n{misread}"));
            }
            // The other engines are also compared with the first one.
            let asked: Engines =
                engines[..1].iter().chain(in_turns(&engines[1..], turn, 2)).cloned().collect();
            if question.disagrees(&asked) {
                let smallest = shrink::shrink(question, |question| {
                    question.disagrees(&engines_of(question.world()))
                });
                return Err(format!(
                    "SKEIN_TEST_SEED={own_seed}\n{}",
                    smallest.report(&engines_of(smallest.world()))
                ));
            }
            seen.queries += 1;
            question.count(&mut seen);
        }
        if seen.queries >= count {
            return Ok(seen);
        }
    }
    unreachable!("there is always another seed")
}

/// Tests that count datasets instead of queries do one in so many of their checks.
fn stride() -> usize {
    sample_or_all(6, 1)
}

/// Asks the engines `count` questions, times the multiplier.
fn run_scaled<Q: Question>(test: &str, count: usize) -> Seen {
    let seen = run::<Q>(harness::seed(test), scaled(count), identity, |world| wait(engines(world)))
        .unwrap_or_else(|report| panic!("{report}"));
    println!("{test}: {seen:?}");
    seen
}

#[test]
fn the_engine_agrees_with_the_naive_evaluator() {
    let seen = run_scaled::<Case>("naive", QUERIES);
    assert!(
        seen.selective * 4 > seen.queries,
        "too few queries match some spans but not all: {seen:?}"
    );
}

/// The canonical text of every construct of the language.
const CONSTRUCTS: &str = "{ true } && || > >> < << ~ !> !>> !< !<< !~ &> &>> &< &<< &~ | ( count() min( max( avg( sum( by( coalesce() select( \
    = != <= >= =~ nil + - * / % ^ ! . span. resource. event. link. instrumentation. minInt true false error ok unset unspecified internal client \
    server producer consumer name duration status kind span:id span:parentID span:childCount statusMessage trace:id traceDuration rootName \
    rootServiceName event:name event:timeSinceStart link:traceID link:spanID instrumentation:name instrumentation:version nestedSetLeft \
    nestedSetRight nestedSetParent 0.5 1ms 5000000 1e+300 ` \" \"\"";

#[test]
fn every_construct_is_asked_for() {
    let mut random = StdRng::seed_from_u64(1);
    let queries: Vec<String> = (0..2000)
        .map(|_| {
            let world = Dataset::random(&mut random);
            Case::random(&mut random, &world).query.to_string()
        })
        .collect();
    for construct in CONSTRUCTS.split_whitespace() {
        let asked = queries.iter().filter(|query| query.contains(construct)).count();
        assert!(asked >= 10, "{construct} is in {asked} of {QUERIES} queries");
    }
}

/// An engine with a fault: if a query names events, its answer lacks the newest trace or the first
/// series.
struct Forgetful(Arc<dyn QueryService>);

#[async_trait]
impl QueryService for Forgetful {
    async fn trace_by_id(&self, tenant: &TenantId, request: TraceRequest) -> Result<TraceResult> {
        self.0.trace_by_id(tenant, request).await
    }

    async fn search(
        &self,
        tenant: &TenantId,
        request: SearchRequest,
        progress: Option<&Progress<SearchResult>>,
    ) -> Result<SearchResult> {
        let forgets = request.query.contains("event");
        let mut result = self.0.search(tenant, request, progress).await?;
        if forgets && !result.traces.is_empty() {
            result.traces.remove(0);
        }
        Ok(result)
    }

    async fn explain_search(
        &self,
        tenant: &TenantId,
        request: SearchRequest,
        analyze: bool,
    ) -> Result<String> {
        self.0.explain_search(tenant, request, analyze).await
    }

    async fn metrics_of_tenants(
        &self,
        tenants: &[TenantId],
        request: MetricsRequest,
        progress: Option<&Progress<MetricsResult>>,
    ) -> Result<MetricsResult> {
        let forgets = request.query.contains("event");
        let mut result = self.0.metrics_of_tenants(tenants, request, progress).await?;
        if forgets && !result.series.is_empty() {
            result.series.remove(0);
        }
        Ok(result)
    }

    async fn tag_names(
        &self,
        tenant: &TenantId,
        request: TagNamesRequest,
        progress: Option<&Progress<TagNames>>,
    ) -> Result<TagNames> {
        self.0.tag_names(tenant, request, progress).await
    }

    async fn tag_values(
        &self,
        tenant: &TenantId,
        request: TagValuesRequest,
        progress: Option<&Progress<TagValues>>,
    ) -> Result<TagValues> {
        self.0.tag_values(tenant, request, progress).await
    }
}

/// Checks that random questions find the fault of [`Forgetful`], and that the reported question is
/// small.
fn check_forgetful<Q: Question>(count: usize, text_max: usize) {
    let forgetful = |world: &Dataset| -> Engines {
        let engine = wait(engines::engine_of(&[engines::spans(world.all())], &[]));
        vec![("forgetful", Arc::new(Forgetful(engine)) as Arc<dyn QueryService>)]
    };
    let report =
        run::<Q>(1, count, identity, forgetful).expect_err("an engine that forgets is found");
    let spans = report.matches(" parent ").count();
    let unfolded = report.replace("\n\t", "");
    let query = unfolded.lines().find(|line| line.starts_with("query: ")).unwrap();
    assert!(query.contains("event"), "{report}");
    assert!(spans <= 1 && query.len() < text_max, "it does not shrink: {report}");
}

#[test]
fn a_wrong_engine_is_found_and_the_case_shrinks() {
    check_forgetful::<Case>(QUERIES, 60);
}
