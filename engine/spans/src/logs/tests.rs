#![allow(clippy::unwrap_used)]
use prost::Message;
use skein_proto::otlp::{
    common::v1::{ArrayValue, any_value::Value},
    trace::v1::{Span, Status, span},
};
use skein_testkit::{
    otlp::{attribute, of_value, request, span, text},
    random::{Random, seed},
};

use super::*;
use crate::{TraceId, builder::SpanBuilder, content::SpanContent, otlp::decode::decode, tree};

const TRACE: [u8; 16] = [1; 16];

fn sent(time: u64, name: &str, texts: &[(&str, &str)]) -> span::Event {
    let attributes = texts.iter().map(|(key, value)| attribute(key, text(value))).collect();
    span::Event { time_unix_nano: time, name: name.into(), attributes, ..Default::default() }
}

fn logged(time: u64, severity: i64) -> span::Event {
    let mut event = sent(time, "log", &[]);
    event.attributes.push(attribute(MARK, Value::IntValue(0)));
    event.attributes.push(attribute(SEVERITY_NUMBER, Value::IntValue(severity)));
    event
}

fn parsed(event: &span::Event) -> Event {
    Event::parse(&event.encode_to_vec()).unwrap()
}

fn push(builder: &mut SpanBuilder, span: &Span) {
    decode(&request("shop", vec![span.clone()]).encode_to_vec(), builder).unwrap();
}

fn contents(builder: &mut SpanBuilder) -> Vec<SpanContent> {
    let set = builder.snapshot();
    tree::order_spans(&set).rows.into_iter().map(|row| set.content(row)).collect()
}

/// Returns a span with a value in each field.
fn full_span() -> Span {
    let list = Value::ArrayValue(ArrayValue { values: vec![of_value(text("a"))] });
    let twice = [attribute("key", Value::DoubleValue(0.5)), attribute("key", text("second"))];
    let attributes = [&twice[..], &[attribute("list", list)]].concat();
    let link =
        span::Link { trace_id: vec![3; 16], span_id: vec![4; 8], flags: 1, ..Default::default() };
    Span {
        trace_state: "a=b".into(),
        flags: 0x301,
        events: vec![span::Event {
            attributes: attributes.clone(),
            dropped_attributes_count: 4,
            ..sent(9, "own", &[])
        }],
        attributes,
        links: vec![link],
        status: Some(Status { code: 2, message: "failed".into() }),
        dropped_attributes_count: 1,
        dropped_events_count: 2,
        dropped_links_count: 3,
        ..span(TRACE, 5, 6, "GET", 100, 50)
    }
}

#[test]
fn each_order_of_records_copies_and_snapshots_gives_the_same_span() {
    let mut random = Random::new(seed("each_order_of_records_copies_and_snapshots"));
    for case in 0..60 {
        let count = if case % 10 == 0 { 200 } else { 1 + random.below(6) };
        let all: Vec<_> = (1..=count).map(|time| logged(time, random.pick(&[13, 17]))).collect();
        let (mut builder, mut records) = (SpanBuilder::default(), all.clone());
        let mut copies = 1 + random.below(3);
        let has_resends = case % 20 != 0;
        while copies > 0 || !records.is_empty() {
            let mut taken = Vec::new();
            for _ in 0..random.below(count / 2 + 2).min(records.len() as u64) {
                taken.push(records.swap_remove(random.index(records.len())));
            }
            taken.extend(
                random
                    .one_in(3)
                    .then(|| all[random.index(all.len())].clone())
                    .filter(|it| has_resends && !taken.contains(it)),
            );
            if copies > 0 && random.one_in(2) {
                // A stored copy has some of the events already.
                let mut copy = full_span();
                taken.sort_by_key(|event| event.time_unix_nano);
                copy.events.extend(taken);
                push(&mut builder, &copy);
                copies -= 1;
            } else {
                let events = Vec::from_iter(taken.iter().map(parsed));
                builder.add_span_records((TraceId(TRACE), 5), events.into());
            }
            if random.one_in(2) {
                builder.snapshot();
            }
        }
        let (mut kept, mut expected, mut oracle) = (all, full_span(), SpanBuilder::default());
        kept.sort_by_key(|event| Reverse((parsed(event).severity(), event.time_unix_nano)));
        kept.truncate(EVENTS_PER_SPAN_MAX);
        kept.sort_by_key(|event| event.time_unix_nano);
        expected.dropped_events_count += count as u32 - kept.len() as u32;
        if has_resends && count > EVENTS_PER_SPAN_MAX as u64 {
            // A dropped record that is resent by itself cannot be told from a new one.
            let set = builder.snapshot();
            let dropped = attach::dropped_events(&set, tree::order_spans(&set).rows[0]);
            assert!(dropped > full_span().dropped_events_count, "case {case}");
            expected.dropped_events_count = dropped;
        }
        expected.events.extend(kept);
        push(&mut oracle, &expected);
        assert_eq!(contents(&mut builder), contents(&mut oracle), "case {case}");
        assert!(builder.waiting_records().is_empty());
    }
}

#[test]
fn a_resent_request_adds_no_dropped_events() {
    let key = (TraceId(TRACE), 5);
    let request = || Vec::from_iter((0..200).map(|time| parsed(&logged(time, 13)))).into();
    let mut waiting = LogRecords::default();
    waiting.add(key, request(), 0);
    waiting.add(key, request(), 0);
    let mut builder = SpanBuilder::default();
    builder.add_log_records(&waiting.encode(&[key]), 0).unwrap();
    for _ in 0..2 {
        push(&mut builder, &full_span());
        let set = builder.snapshot();
        let [row] = tree::order_spans(&set).rows[..] else { panic!("the span counts twice") };
        assert_eq!(attach::dropped_events(&set, row), full_span().dropped_events_count + 72);
        builder.add_span_records(key, request());
    }
}

#[test]
fn a_recorded_exception_takes_only_the_nearest_of_its_records_in_any_order() {
    let mut random = Random::new(seed("a_recorded_exception_takes_only_the_nearest"));
    let failure = |time, body: Option<u64>, mark: Option<(&str, i64)>| {
        let mut event = sent(time, "exception", &[(EXCEPTION_TYPE, "Refused")]);
        event.attributes.extend(body.map(|it| attribute(BODY, text(&format!("attempt {it}")))));
        event.attributes.extend(body.map(|it| attribute("try", Value::IntValue(it as i64))));
        event.attributes.extend(mark.map(|(key, value)| attribute(key, Value::IntValue(value))));
        event
    };
    let attempt = |time| failure(time, Some(time), Some((MARK, 0)));
    let merged = |time| {
        let mut event = failure(4, Some(time), Some((RECORD_TIME, time as i64)));
        event.attributes.push(attribute(RECORD_KEYS, text("try")));
        event
    };
    let with = |events| Span { events, ..full_span() };
    let mut oracle = SpanBuilder::default();
    push(&mut oracle, &with(vec![merged(3), attempt(1), attempt(2)]));
    for case in 0..100 {
        let (mut builder, mut steps) = (SpanBuilder::default(), vec![0, 1, 2, 3]);
        steps.extend((0..random.below(5)).map(|_| random.below(7)));
        while !steps.is_empty() {
            match steps.swap_remove(random.index(steps.len())) {
                0 => push(&mut builder, &with(vec![failure(4, None, None)])),
                time @ 1..=3 => {
                    builder
                        .add_span_records((TraceId(TRACE), 5), vec![parsed(&attempt(time))].into());
                }
                // A stored copy that has met only one of the records.
                step => push(&mut builder, &with(vec![merged(step - 3)])),
            }
            if random.one_in(2) {
                builder.snapshot();
            }
        }
        assert_eq!(contents(&mut builder), contents(&mut oracle), "case {case}");
    }
}

#[test]
fn the_exceptions_of_a_fast_loop_take_their_records_in_order() {
    let failure = |time, more: &[(&str, &str)]| {
        parsed(&sent(time, "exception", &[&[(EXCEPTION_TYPE, "Refused")], more].concat()))
    };
    // Each record is nearer to the next or to the previous attempt than to its own.
    for times in [[1, 11, 21], [19, 29, 39]] {
        let mut events = merge::SpanEvents::of(&[10, 20, 30].map(|time| failure(time, &[])), 0);
        events.add(Vec::from(times.map(|time| failure(time, &[(MARK, "0")]))).into());
        let taken = events.merged().iter().map(Event::record_time).collect::<Vec<_>>();
        assert_eq!(taken, times.map(Some));
    }
}

#[test]
fn a_record_that_arrives_first_needs_no_copy_and_a_shared_id_gets_it_once() {
    let mut builder = SpanBuilder::default();
    builder.add_span_records((TraceId(TRACE), 5), vec![parsed(&logged(1, 13))].into());
    push(&mut builder, &full_span());
    assert_eq!((builder.snapshot().len(), builder.take_log_counts().attached), (1, 1));

    let mut builder = SpanBuilder::default();
    for kind in [2, 3] {
        push(&mut builder, &Span { kind, ..span(TRACE, 5, 0, "call", 100 + kind as u64, 50) });
    }
    builder.add_span_records((TraceId(TRACE), 5), vec![parsed(&logged(1, 13))].into());
    let events: Vec<usize> = contents(&mut builder).iter().map(|it| it.events.len()).collect();
    assert_eq!(events, [1, 0], "the server span has it");
}

#[test]
fn an_exception_is_recognised_as_loggers_and_tracers_describe_it() {
    let exception = |[class, message, stack]: [&str; 3]| {
        let keys = [EXCEPTION_TYPE, EXCEPTION_MESSAGE, EXCEPTION_STACKTRACE];
        parsed(&sent(
            1,
            "exception",
            &keys.into_iter().zip([class, message, stack]).collect::<Vec<_>>(),
        ))
    };
    for (record, own, is_same) in [
        (["OutOfStock", "none left", "a"], ["shop.OutOfStock", "none left", "b"], true),
        (["OSError", "2", "…\nOSError: [Errno 2] gone\n"], ["OSError", "[Errno 2] gone", ""], true),
        (["Error", "refused", "at connect"], ["ECONNREFUSED", "refused", "at connect"], true),
        (["Timeout", "after 50", "Timeout: after 50"], ["Timeout", "after 5", ""], false),
        (["KeyError", "sku", ""], ["ValueError", "sku", ""], false),
    ] {
        assert_eq!(exception(record).repeats(&exception(own)), is_same, "{record:?}");
    }
}

#[test]
fn eviction_takes_the_oldest_records_and_spares_young_ones() {
    let mut records = LogRecords::default();
    for (span_id, arrival) in [(1, 30), (2, 10), (3, 20), (4, 40)] {
        records.add((TraceId(TRACE), span_id), vec![parsed(&logged(1, 13))].into(), arrival);
    }
    assert_eq!((records.evict(1, 30), records.has((TraceId(TRACE), 2))), (1, false));
    assert_eq!(
        (records.evict(usize::MAX, 30), Vec::from_iter(records.keys())),
        (2, vec![(TraceId(TRACE), 4)])
    );
    assert_eq!((records.evict(usize::MAX, 40), records.memory_bytes()), (1, 0));
}
