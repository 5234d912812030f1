//! Partial answers over random traces. Everything in a partial answer must also be in the whole
//! answer, and nothing may be sent twice. The whole answer must be the same as without partial
//! answers.

use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex},
    time::Duration,
};

use futures::FutureExt;
use prost::Message;
use rand::{SeedableRng, rngs::StdRng};
use skein_base::{tenant::TenantId, time::intervals::Intervals};
use skein_proto::tempo::{TimeSeries, TraceSearchMetadata};
use skein_query::{
    MetricsRequest, MetricsResult, QueryService, SearchResult, TagNames, TagNamesRequest,
    TagValues, TagValuesRequest,
    progress::{Pace, PartialAnswer, Progress},
};
use skein_testkit::effort::sample_or_all;

use super::{
    Case,
    engines::{engines, slow_engine},
    stride,
    traces::{BASE_SECONDS, Dataset, PLACES, SECONDS_OF_A_TURN},
};
use crate::support::harness::{self, wait};

const WORLDS: u64 = 40;
const SEARCHES_PER_WORLD: usize = 10;
/// The engines that must send a minimum of partial answers. They get every world in a short run too.
const LOCAL: &str = "two blocks and live";
const CLUSTER: &str = "three workers and a block";

/// The partial answers that a listener has received.
type Heard<T> = Arc<Mutex<Vec<PartialAnswer<T>>>>;

/// Returns a listener that keeps all partial answers. They are sent as often as possible.
fn listener<T: Send + 'static>() -> (Progress<T>, Heard<T>) {
    let heard = Arc::new(Mutex::new(Vec::new()));
    let kept = heard.clone();
    let parts = Progress::new(Pace::start(Duration::ZERO, Duration::ZERO), move |part| {
        kept.lock().unwrap().push(part);
        futures::future::ready(()).boxed()
    });
    (parts, heard)
}

fn taken<T>(heard: &Mutex<Vec<PartialAnswer<T>>>) -> Vec<PartialAnswer<T>> {
    std::mem::take(&mut *heard.lock().unwrap())
}

/// The numbers of partial answers that were not empty.
#[derive(Debug, Default)]
struct PartCounts {
    searches: usize,
    metrics: usize,
    names: usize,
    values: usize,
}

#[test]
fn partial_answers_repeat_nothing_and_agree_with_the_whole() {
    let seed = harness::seed("parts");
    let mut all = BTreeMap::<&str, PartCounts>::new();
    let mut slow_metrics = 0;
    // Some seeds need more worlds to get enough partial answers.
    for number in 0..3 * WORLDS {
        let mut random = StdRng::seed_from_u64(seed.wrapping_add(number));
        let world = Dataset::random(&mut random);
        for (at, (name, engine)) in wait(engines(&world)).into_iter().enumerate() {
            let cases = [(); SEARCHES_PER_WORLD].map(|()| Case::random(&mut random, &world));
            let has_turn = (number as usize + at).is_multiple_of(stride());
            if !has_turn && ![LOCAL, CLUSTER].contains(&name) {
                continue;
            }
            let context = format!("SKEIN_TEST_SEED={} {name}", seed.wrapping_add(number));
            let counts = all.entry(name).or_default();
            for case in &cases {
                counts.searches += search(&context, &*engine, case);
            }
            counts.metrics +=
                METRICS.iter().map(|query| metrics(&context, &*engine, query, 25)).sum::<usize>();
            counts.names += names(&context, &*engine);
            counts.values += values(&context, &*engine);
        }
        // Use a world in which the places have their spans one after another in time. An interval
        // is sent early only if no unread source can have spans in it.
        let engine = wait(slow_engine(&world.in_turn()));
        let context = format!("SKEIN_TEST_SEED={} slowly", seed.wrapping_add(number));
        let seconds = SECONDS_OF_A_TURN * PLACES as u64;
        slow_metrics +=
            METRICS.iter().map(|query| metrics(&context, &*engine, query, seconds)).sum::<usize>();
        if number + 1 >= sample_or_all(2, WORLDS) && has_enough_parts(&all, slow_metrics) {
            break;
        }
    }
    println!("parts: {all:#?}, of metrics slowly {slow_metrics}");
    assert!(has_enough_parts(&all, slow_metrics), "too few partial answers");
}

fn has_enough_parts(all: &BTreeMap<&str, PartCounts>, slow_metrics: usize) -> bool {
    let (local, cluster) = (&all[LOCAL], &all[CLUSTER]);
    [local.searches, local.names, local.values, cluster.searches, slow_metrics]
        .iter()
        .all(|&parts| parts > sample_or_all(1, 10))
}

fn search(context: &str, engine: &dyn QueryService, case: &Case) -> usize {
    let (parts, heard) = listener::<SearchResult>();
    let tenant = TenantId::single();
    let whole = wait(engine.search(&tenant, case.request(), Some(&parts)));
    let without = wait(engine.search(&tenant, case.request(), None));
    let context = format!("{context}: {}", case.text());
    let (Ok(whole), Ok(without)) = (&whole, &without) else {
        assert_eq!(whole.is_ok(), without.is_ok(), "{context}");
        return 0;
    };
    // Compare the encoded bytes, because a NaN does not equal itself.
    let encoded = |traces: &[TraceSearchMetadata]| {
        traces.iter().map(Message::encode_to_vec).collect::<Vec<_>>()
    };
    assert_eq!(
        encoded(&whole.traces),
        encoded(&without.traces),
        "{context}: {whole:?}\n{without:?}"
    );
    let parts = taken(&heard);
    let filled = parts.iter().filter(|part| !part.found.traces.is_empty()).count();
    let looked = |stats: &skein_query::ScanStats| stats.row_groups + stats.row_groups_skipped;
    assert!(
        parts.iter().all(|part| looked(&part.found.stats) <= looked(&whole.stats)),
        "{context}"
    );
    let said: Vec<_> = parts.into_iter().flat_map(|part| part.found.traces).collect();
    assert!(
        said.len() <= whole.traces.len() && encoded(&said) == encoded(&whole.traces[..said.len()]),
        "{context}: {said:?} is not the beginning of {:?}",
        whole.traces
    );
    filled
}

const METRICS: [&str; 8] = [
    "{ } | rate()",
    "{ } | count_over_time() by (resource.service.name)",
    "{ } | max_over_time(duration) by (name)",
    "{ } | quantile_over_time(duration, .5, .9)",
    "{ status = error } | count_over_time() by (name) > 1",
    "({ status = error } | rate() by (name)) / ({ } | rate() by (name))",
    "{ } | count_over_time() by (name) | bottomk(2)",
    "{ } | compare({ status = error })",
];

/// Asks for 60 intervals from 5 seconds before the first span to `seconds` after it.
fn metrics(context: &str, engine: &dyn QueryService, query: &str, seconds: u64) -> usize {
    let base = BASE_SECONDS * 1_000_000_000;
    let step = (seconds + 5) * 1_000_000_000 / 60;
    let intervals =
        Intervals::of_range(base - 5_000_000_000, base + seconds * 1_000_000_000, step).unwrap();
    let request = MetricsRequest::new(query, intervals);
    let (parts, heard) = listener::<MetricsResult>();
    let whole = wait(engine.metrics(&TenantId::single(), request.clone(), Some(&parts))).unwrap();
    let without = wait(engine.metrics(&TenantId::single(), request, None)).unwrap();
    let context = format!("{context}: {query}");
    assert_eq!(samples(&whole.series), samples(&without.series), "{context}");
    let parts = taken(&heard);
    let filled = parts.iter().filter(|part| !part.found.series.is_empty()).count();
    // Compare how often each series occurs: a service may be called "nil", like the series of spans
    // without a service.
    let mut left = BTreeMap::<_, usize>::new();
    samples(&whole.series).into_iter().for_each(|point| *left.entry(point).or_default() += 1);
    for point in parts.iter().flat_map(|part| samples(&part.found.series)) {
        let count =
            left.get_mut(&point).unwrap_or_else(|| panic!("{context}: the whole has no {point:?}"));
        assert!(*count > 0, "{context}: {point:?} is said again");
        *count -= 1;
    }
    filled
}

/// Series as labels, time, and value as text.
fn samples(series: &[TimeSeries]) -> Vec<(String, i64, String)> {
    let of = |series: &TimeSeries| {
        let labels = format!("{:?}", series.labels);
        series
            .samples
            .iter()
            .map(move |sample| {
                (labels.clone(), sample.timestamp_ms, format!("{:.9e}", sample.value))
            })
            .collect::<Vec<_>>()
    };
    series.iter().flat_map(of).collect()
}

fn names(context: &str, engine: &dyn QueryService) -> usize {
    let request =
        TagNamesRequest { filter: Some("{ duration >= 0s }".into()), ..TagNamesRequest::default() };
    let (parts, heard) = listener::<TagNames>();
    let whole = wait(engine.tag_names(&TenantId::single(), request.clone(), Some(&parts))).unwrap();
    assert_eq!(
        whole.scopes,
        wait(engine.tag_names(&TenantId::single(), request, None)).unwrap().scopes,
        "{context}"
    );
    let parts = taken(&heard);
    let filled = parts.iter().filter(|part| !part.found.scopes.is_empty()).count();
    let flat = |names: &TagNames| -> Vec<_> {
        names
            .scopes
            .iter()
            .flat_map(|(scope, names)| names.iter().map(move |name| (*scope, name.clone())))
            .collect()
    };
    check_once(context, parts.iter().flat_map(|part| flat(&part.found)), &flat(&whole));
    filled
}

fn values(context: &str, engine: &dyn QueryService) -> usize {
    let request =
        TagValuesRequest { tag: "name".into(), filter: None, window: None, ..Default::default() };
    let (parts, heard) = listener::<TagValues>();
    let whole =
        wait(engine.tag_values(&TenantId::single(), request.clone(), Some(&parts))).unwrap();
    assert_eq!(
        whole.values,
        wait(engine.tag_values(&TenantId::single(), request, None)).unwrap().values,
        "{context}"
    );
    let parts = taken(&heard);
    let filled = parts.iter().filter(|part| !part.found.values.is_empty()).count();
    check_once(context, parts.into_iter().flat_map(|part| part.found.values), &whole.values);
    filled
}

fn check_once<T: PartialEq + std::fmt::Debug>(
    context: &str,
    said: impl Iterator<Item = T>,
    whole: &[T],
) {
    let said: Vec<T> = said.collect();
    for (at, item) in said.iter().enumerate() {
        assert!(whole.contains(item), "{context}: {item:?} is not in the whole");
        assert!(!said[..at].contains(item), "{context}: {item:?} is said again");
    }
}
