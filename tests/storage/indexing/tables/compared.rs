//! `compare()` takes the attributes of small services from the span table, with the results of a scan.

use std::ops::Range;

use skein_proto::otlp::common::v1::{AnyValue, KeyValue, any_value};

use super::*;

const SMALL: &str = "{ resource.service.name = `small` } | compare({ span.tier = 1 }, 1000)";

/// Returns about 20 random digits per word.
fn text(seed: u64, words: usize) -> Value {
    let mut random = Random::new(seed);
    Value::from(&*String::from_iter((0..words).map(|_| random.bits().to_string())))
}

/// Returns an attribute that TraceQL does not see.
fn bytes(key: &str) -> KeyValue {
    let value = Some(AnyValue { value: Some(any_value::Value::BytesValue(vec![1])) });
    KeyValue { key: key.into(), value, ..KeyValue::default() }
}

/// Returns a store with the span `id` of the traces of each block. Every fourth trace belongs to the
/// service `small`.
async fn store_of(
    habits: Habits,
    blocks: &[(Range<u64>, u64)],
    attributes: fn(u64) -> Vec<KeyValue>,
) -> (Arc<InMemory>, Indexer) {
    let store = Arc::new(InMemory::new());
    let indexer = Indexer::new(store.clone(), habits);
    indexer.clock.advance(2 * HOUR);
    for (traces, id) in blocks.iter().cloned() {
        let span = |trace: u64| {
            let start = (FIRST_SECOND + trace) * SECOND + 1;
            let mut span =
                otlp::span(u128::from(trace).to_be_bytes(), id, id - 1, "get", start, MILLI);
            span.attributes.push(key_value("tier", &Value::Int(trace as i64 % 3)));
            span.attributes.extend(attributes(trace));
            (if trace.is_multiple_of(4) { "small" } else { "large" }, span)
        };
        write_spans(&indexer, traces.map(span).collect()).await;
    }
    indexer.run_indexing(&tenant()).await;
    (store, indexer)
}

/// Checks that [`SMALL`] uses the span table, and that it and the `further` queries equal a scan, on a
/// local disk and in a slow store. Returns the largest fraction of a scan's bytes that it has read.
async fn check(store: &Arc<InMemory>, indexer: &Indexer, further: &[&str]) -> f64 {
    let (scanned, mut fraction) = (without_tables(store, indexer).await, 0.0_f64);
    for bytes_per_wait in [0, 8 << 20] {
        let settings = || EngineSettings {
            partitions: 1,
            bytes_per_wait,
            small_block_bytes: 0,
            ..EngineSettings::default()
        };
        let (tables, scans) =
            (engine_with(store, settings()).await, engine_with(&scanned, settings()).await);
        let found = tables.metrics(&tenant(), request(SMALL, 900), None).await.unwrap();
        let expected = scans.metrics(&tenant(), request(SMALL, 900), None).await.unwrap();
        fraction = fraction.max(found.stats.bytes as f64 / expected.stats.bytes as f64);
        for query in further.iter().chain(&[SMALL]) {
            let expected = ask(&scans, query, 900).await.0;
            assert!(!expected.is_empty(), "{query}");
            assert_eq!(ask(&tables, query, 900).await.0, expected, "{query}");
        }
        let cold = engine_with(store, settings()).await;
        let plan = cold.explain_metrics(&tenant(), request(SMALL, 900), true).await.unwrap();
        assert!(plan.contains("row groups from span tables"), "{plan}");
    }
    fraction
}

#[test]
fn a_small_service_skips_the_attributes_of_others() {
    let attributes = |trace: u64| {
        let mut all = vec![
            key_value("constant", &Value::Bool(true)),
            key_value("tokens", &Value::Float(trace as f64)),
            key_value("list", &Value::Array(vec![Value::Int(trace as i64 % 5)].into())),
            key_value(&format!("rare{}", trace % 301), &Value::from("x")),
            match trace % 4 {
                0 => key_value("small.id", &text(trace, 1)),
                _ => key_value("large.id", &text(trace, 20)),
            },
        ];
        if trace.is_multiple_of(100) {
            all.extend([
                key_value("prompt", &text(trace, 40)),
                key_value(&format!("long{trace}"), &text(trace, 40)),
                key_value("tier", &Value::from("repeated")),
                bytes("unseen"),
            ]);
        }
        all
    };
    wait(async {
        let blocks = [(1..601, 1), (601..1_201, 1), (395..405, 2)];
        let (store, indexer) = store_of(HABITS, &blocks, attributes).await;
        let further = [
            "{ span.tier = 2 } | compare({ span.prompt != nil }, 1000)",
            "{ } < { } | compare({ span.tokens > 400 })",
            "{ } | compare({ span.tier = 1 })",
        ];
        let fraction = check(&store, &indexer, &further).await;
        assert!(fraction < 0.5, "{fraction}");
    });
}

#[test]
fn an_attribute_with_too_many_values_has_the_totals_of_a_scan() {
    // The newest block alone exceeds the 4 MiB of an attribute's values.
    let attributes = |trace: u64| match trace {
        4 => vec![bytes("prompt")],
        81.. if trace.is_multiple_of(4) => {
            vec![key_value("prompt", &Value::from(&*format!("{trace:03}").repeat(300_000)))]
        }
        _ if trace.is_multiple_of(3) => Vec::new(),
        _ => vec![key_value("prompt", &text(trace, 40))],
    };
    wait(async {
        let blocks = [1, 21, 41, 61, 81].map(|first| (first..first + 20, 1));
        let (store, indexer) = store_of(HABITS, &blocks, attributes).await;
        check(&store, &indexer, &[]).await;
        let series = ask(&engine(&store).await, SMALL, 900).await.0;
        assert_eq!(series.keys().filter(|it| it.contains("span.prompt")).count(), 2);
    });
}

#[test]
fn a_column_that_exceeds_the_budget_comes_from_the_block() {
    let habits = Habits {
        limits: |it| it.tables = TableLimits { span_table_fraction: 0.25, ..TableLimits::ALWAYS },
        ..HABITS
    };
    wait(async {
        let attributes = |trace: u64| vec![key_value("query", &text(trace % 100, 24))];
        let (store, indexer) = store_of(habits, &[(1..201, 1)], attributes).await;
        let by_query = "{ resource.service.name = `small` } | rate() by (span.query)";
        assert_eq!(ask(&engine(&store).await, by_query, 900).await.1, 1, "the column is dropped");
        check(&store, &indexer, &[]).await;
    });
}

#[test]
fn one_large_value_costs_only_its_page() {
    let attributes = |trace: u64| {
        let has_prompt = trace == 100 || !trace.is_multiple_of(4);
        Vec::from_iter(has_prompt.then(|| key_value("prompt", &text(trace, 500))))
    };
    wait(async {
        let (store, indexer) = store_of(HABITS, &[(1..201, 1)], attributes).await;
        check(&store, &indexer, &[]).await;
        // The prompts fill five and a half pages. A scan, too, must read only the one that it needs.
        let block_bytes = indexer.manifest(&tenant()).await.totals().bytes;
        let scanned = without_tables(&store, &indexer).await;
        for (store, bytes_per_wait) in [(&store, 0), (&store, 8 << 20), (&scanned, 0)] {
            let settings = EngineSettings {
                bytes_per_wait,
                small_block_bytes: 0,
                ..EngineSettings::default()
            };
            let engine = engine_with(store, settings).await;
            let found = engine.metrics(&tenant(), request(SMALL, 900), None).await.unwrap();
            assert!(found.stats.bytes < block_bytes / 4, "{} of {block_bytes}", found.stats.bytes);
        }
    });
}

#[test]
fn times_from_the_span_table_select_the_spans_of_a_scan() {
    wait(async {
        // The first trace is in the selection below, and the last ones are beyond the time range.
        let (store, indexer) = store_of(HABITS, &[(7_100..7_300, 1)], |_| Vec::new()).await;
        let (after, until) = ((FIRST_SECOND + 7_100) * SECOND, (FIRST_SECOND + 7_140) * SECOND);
        let queries = [0, 1].map(|it| {
            SMALL.replace("span.tier = 1 }, 1000", &format!("true }}, 10, {}, {until}", after + it))
        });
        check(&store, &indexer, &[&queries[0], &queries[1]]).await;

        let with_exemplars = MetricsRequest { exemplars: 100, ..request(SMALL, 1_000) };
        let found = engine(&store).await.metrics(&tenant(), with_exemplars, None).await.unwrap();
        assert!(found.series.iter().any(|it| !it.exemplars.is_empty()));
    });
}

#[test]
fn a_row_group_within_one_step_keeps_the_spans_of_its_first_second() {
    wait(async {
        let store = Arc::new(InMemory::new());
        let indexer = Indexer::new(store.clone(), HABITS);
        indexer.clock.advance(2 * HOUR);
        let span = |trace: u64| {
            let start = (FIRST_SECOND + 9) * SECOND + trace * 10 * MILLI;
            let span = otlp::span(u128::from(trace).to_be_bytes(), 1, 0, "get", start, MILLI);
            (if trace.is_multiple_of(4) { "small" } else { "large" }, span)
        };
        write_spans(&indexer, (30..130).map(span).collect()).await;
        indexer.run_indexing(&tenant()).await;
        check(&store, &indexer, &[]).await;
    });
}

#[test]
fn a_second_query_of_a_small_service_reads_nothing() {
    const QUERY: &str = "{ resource.service.name = `small` } | rate() by (span.tier)";
    wait(async {
        let engine = engine(&store_of(HABITS, &[(1..201, 1)], |_| Vec::new()).await.0).await;
        for (step, is_read) in [(60, true), (7, false)] {
            let found = engine.metrics(&tenant(), request(QUERY, step), None).await.unwrap();
            assert_eq!((found.series.len(), found.stats.bytes > 0), (3, is_read));
        }
    });
}
