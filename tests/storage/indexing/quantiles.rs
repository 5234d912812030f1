//! Quantiles are close to the exact percentiles, and the same wherever the spans are stored.

use std::collections::BTreeMap;

use prost::Message;
use skein_base::time::intervals::Intervals;
use skein_compact::{TenantCompaction, jobs::TableLimits};
use skein_proto::otlp::{
    collector::trace::v1::ExportTraceServiceRequest,
    common::v1::any_value::Value::{DoubleValue, StringValue},
};
use skein_query::{MetricsRequest, QueryService, ScanStats};
use skein_spans::{
    builder::SpanBuilder,
    otlp::decode::decode,
    set::SpanSet,
    value::{Value, key_value},
};
use skein_testkit::random::{Random, seed};

use super::{
    compactors::{Compactors, SECOND, tenant},
    downsampling::keeping,
    indexer::{DAY, FIRST_SECOND},
};
use crate::{
    distributed::cluster::TestCluster,
    support::{harness::wait, otlp},
};

const MILLI: u64 = 1_000_000;
const HOUR: u64 = 3_600 * SECOND;
const START: u64 = FIRST_SECOND * SECOND;
/// The hour 2 has no spans.
const HOURS: [u64; 5] = [0, 1, 3, 4, 5];
const PERCENTS: [usize; 7] = [0, 10, 50, 90, 95, 99, 100];
const SHAPES: [&str; 4] = ["constant", "two peaks", "heavy tail", "tiny"];
const FIELDS: [&str; 2] = ["duration", "span.amount"];

/// The durations of each shape and hour, in nanoseconds.
type Samples = BTreeMap<(&'static str, u64), Vec<u64>>;
/// Values by shape, percent and hour.
type Quantiles = BTreeMap<(String, usize, u64), f64>;

fn sample(shape: &str, random: &mut Random) -> Vec<u64> {
    let usual = MILLI + random.below(400 * MILLI);
    let count = if shape == "tiny" { 1 + random.below(5) } else { 100 + random.below(200) };
    let duration = |_| match shape {
        "constant" => usual,
        "two peaks" if random.one_in(16) => 5 * SECOND,
        "two peaks" => MILLI + random.below(MILLI / 5),
        "heavy tail" => usual * 10_000 / (1 + random.below(10_000)),
        _ => random.below(4) * random.below(SECOND),
    };
    (0..count).map(duration).collect()
}

/// Returns the value of a field in a span with this duration. Amounts are fractions of both signs, or 0.
fn value_of(field: &str, nanos: u64) -> f64 {
    let seconds = nanos as f64 / 1e9;
    if field == "duration" { seconds } else { seconds * [-1.0, 0.0, 1.0, 1.0][nanos as usize % 4] }
}

/// Returns the spans in two parts, each of which has some of every sample.
fn requests_of(samples: &Samples, random: &mut Random) -> [Vec<ExportTraceServiceRequest>; 2] {
    let mut parts = [Vec::new(), Vec::new()];
    let mut trace = 0_u128;
    for (&(shape, hour), durations) in samples {
        for &nanos in durations {
            trace += 1;
            let start = START + hour * HOUR + 1 + random.below(600 * SECOND);
            let mut span = otlp::span(trace.to_be_bytes(), 1, 0, "work", start, nanos);
            span.attributes.push(key_value("amount", &Value::Float(value_of(FIELDS[1], nanos))));
            parts[trace as usize % 2].push(otlp::request(shape, vec![span]));
        }
    }
    parts
}

fn span_set(requests: &[ExportTraceServiceRequest]) -> SpanSet {
    let mut builder = SpanBuilder::default();
    for request in requests {
        decode(&request.encode_to_vec(), &mut builder).unwrap();
    }
    builder.snapshot()
}

async fn ask(queries: &dyn QueryService, field: &str) -> (Quantiles, ScanStats) {
    let fractions = PERCENTS.map(|percent| (percent as f64 / 100.0).to_string()).join(", ");
    let query =
        format!("{{ }} | quantile_over_time({field}, {fractions}) by (resource.service.name)");
    let intervals = Intervals::of_range(START, START + 6 * HOUR, HOUR).unwrap();
    let request = MetricsRequest::new(query, intervals);
    let answer = queries.metrics(&tenant(), request, None).await.unwrap();
    let mut found = Quantiles::new();
    for series in &answer.series {
        let labels = [0, 1].map(|at| series.labels[at].value.clone().and_then(|any| any.value));
        let [Some(StringValue(shape)), Some(DoubleValue(fraction))] = labels else {
            panic!("{:?}", series.labels)
        };
        let percent = (fraction * 100.0).round() as usize;
        for sample in &series.samples {
            let hour = (sample.timestamp_ms as u64 * MILLI - START) / HOUR - 1;
            found.insert((shape.clone(), percent, hour), sample.value);
        }
    }
    (found, answer.stats)
}

fn check_against_exact(found: &Quantiles, samples: &Samples, field: &str) {
    assert_eq!(found.len(), samples.len() * PERCENTS.len(), "only steps with spans have points");
    for (&(shape, hour), durations) in samples {
        let mut values: Vec<f64> = durations.iter().map(|&nanos| value_of(field, nanos)).collect();
        values.sort_by(f64::total_cmp);
        for percent in PERCENTS {
            let exact = values[(percent * values.len()).div_ceil(100).max(1) - 1];
            let value = found[&(shape.to_owned(), percent, hour)];
            assert!(
                (value - exact).abs() <= 0.015 * exact.abs()
                    && (values[0]..=values[values.len() - 1]).contains(&value),
                "p{percent} of {field}, {shape}, hour {hour}: {value}, not {exact}"
            );
        }
    }
}

#[test]
fn quantiles_match_exact_percentiles_in_every_storage_state() {
    wait(async {
        let mut random = Random::new(seed("quantiles"));
        let cells = SHAPES.into_iter().flat_map(|shape| HOURS.map(|hour| (shape, hour)));
        let samples: Samples = cells.map(|cell| (cell, sample(cell.0, &mut random))).collect();
        let parts = requests_of(&samples, &mut random);
        let [first, second] = parts.each_ref().map(|part| span_set(part));

        let live = TestCluster::start(vec![first.clone(), second.clone()], Vec::new()).await;
        let mut expected = Vec::new();
        for field in FIELDS {
            let found = ask(&*live, field).await.0;
            check_against_exact(&found, &samples, field);
            expected.push(found);
        }
        // Returns the number of row groups that were scanned.
        let compare = async |state: &str, queries: &dyn QueryService| {
            let mut row_groups = 0;
            for (field, expected) in FIELDS.into_iter().zip(&expected) {
                let (found, stats) = ask(queries, field).await;
                assert_eq!(&found, expected, "{field}, {state}");
                assert_eq!(stats.scans_estimated + stats.scans_with_gaps, 0, "{field}, {state}");
                row_groups += stats.row_groups;
            }
            row_groups
        };
        compare("live and flushed", &*TestCluster::start(vec![first], vec![second]).await).await;

        // Under the default limits this is a small tenant, which is scanned until its day has ended.
        for tables in [TableLimits::ALWAYS, TableLimits::DEFAULT] {
            let is_small = tables == TableLimits::DEFAULT;
            let rules = keeping(3 * DAY, &[("{ }", 7 * DAY, 0.5), ("{ }", 40 * DAY, 0.1)]);
            let own = TenantCompaction { rollup_attributes: vec!["amount".into()], ..rules };
            let world = Compactors { tables, ..Compactors::new(own) };
            let process = world.start();
            world.write(&parts[0]).await;
            process.run_indexing().await;
            world.write(&parts[1]).await;
            compare("partly indexed", &world.engine().await).await;
            process.run_indexing().await;
            assert_eq!(compare("indexed", &world.engine().await).await > 0, is_small);

            let mut traces: usize = samples.values().map(Vec::len).sum();
            assert_eq!(process.pass(2 * DAY).await, 0);
            let scanned = compare("merged", &world.engine().await).await;
            // A small tenant has no table of the listed attribute, but durations need no scan.
            assert_eq!(scanned > 0, is_small);
            assert_eq!(ask(&world.engine().await, "duration").await.1.row_groups, 0);
            for (state, time) in [("downsampled", 3 * DAY), ("downsampled again", 5 * DAY)] {
                assert_eq!(process.pass(time).await, 0);
                let stored = world.manifest().await.totals().spans as usize;
                assert!(stored < traces * 2 / 3, "{state}: {stored} of {traces} spans are left");
                traces = stored;
                compare(state, &world.engine().await).await;
            }
        }
    });
}
