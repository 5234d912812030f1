//! Ten times the input takes at most 15 times the CPU time, and new live spans cost little more than
//! their own share.

use serde_json::json;
use skein_proto::otlp::trace::v1::span::{Event, Link};
use skein_source::{MemorySource, SpanSource};
use skein_spans::builder::{SpanBuilder, SpanFields};
use skein_testkit::random::Random;

use super::*;
use crate::support::harness::{Reply, merge, nothing_is_cut, seed};

fn server() -> Server {
    let mut settings = nothing_is_cut();
    merge(
        &mut settings,
        json!({
            "query_frontend": { "metrics": { "partial_cache_bytes": 0 } },
            "overrides": { "defaults": { "global": { "max_bytes_per_trace": 0 } } },
        }),
    );
    Server::start(settings)
}

/// Returns the CPU time that the server takes for one call of `ask`, in hundredths of a second.
fn cost(server: &Server, ask: &dyn Fn() -> Reply) -> f64 {
    let (before, mut calls) = (server.processor_ticks(), 0);
    loop {
        let reply = ask();
        assert_eq!(reply.status, 200, "{}", reply.text());
        calls += 1;
        let ticks = server.processor_ticks() - before;
        if ticks >= 12 {
            return ticks as f64 / f64::from(calls);
        }
    }
}

/// Fails if `large` takes more than `most` times the CPU time of `small`. Other work on the machine
/// can spoil a measurement, so there are several.
fn assert_ratio(
    server: &Server,
    what: &str,
    most: f64,
    small: &dyn Fn() -> Reply,
    large: &dyn Fn() -> Reply,
) {
    let holds = (0..5).any(|_| {
        let (small, large) = (cost(server, small), cost(server, large));
        println!("{what}: {:.1} ms and {:.1} ms", 10.0 * small, 10.0 * large);
        large <= most * small
    });
    assert!(holds, "{what} takes more than {most} times the CPU time");
}

/// Sends the input of `size` to one tenant, and that of ten times the size to another. Compares the
/// cost of `ask` while the spans are live, and when they are in blocks.
fn assert_linear(
    what: &str,
    size: u64,
    input: impl Fn(u64) -> Vec<ResourceSpans>,
    ask: impl Fn(&Server, &str) -> Reply,
) {
    let server = server();
    send(&server, "small", input(size));
    send(&server, "large", input(10 * size));
    for place in ["live", "in a block"] {
        let what = format!("{what}, {place}");
        assert_ratio(&server, &what, 15.0, &|| ask(&server, "small"), &|| ask(&server, "large"));
        server.client().flush();
    }
}

fn key(number: u64) -> KeyValue {
    otlp::attribute(&format!("key.{number}"), otlp::text("value"))
}

fn first_row(server: &Server, tenant: &str) -> Reply {
    wait(server.client().get(tenant, "/api/sql", &[("query", "SELECT * FROM spans LIMIT 1")]))
}

fn compare(server: &Server, tenant: &str) -> Reply {
    let params = [
        ("q", "{ } | compare({ status = error })"),
        ("start", "1699999990"),
        ("end", "1700000010"),
    ];
    let reply = wait(server.client().get(tenant, "/api/metrics/query", &params));
    assert!(reply.text().contains(".key.1"), "{}", reply.text());
    reply
}

/// Returns one trace in which each span has an event with a key of its own.
fn event_keys(count: u64) -> Vec<ResourceSpans> {
    let events = |id| vec![Event { attributes: vec![key(id)], ..Event::default() }];
    vec![resource(
        Vec::new(),
        (1..=count).map(|id| Span { events: events(id), ..span(1, id, 0) }).collect(),
    )]
}

/// Spans arrive late, twice and before their parents, and move their traces to other places.
#[test]
fn an_extended_order_equals_a_new_one() {
    let mut random = Random::new(seed("an_extended_order_equals_a_new_one"));
    let mut builder = SpanBuilder::default();
    let (resource, scope) = (builder.resource(None, b""), builder.scope(None, b""));
    let mut source = MemorySource::new(builder.snapshot());
    for round in 1..200 {
        for _ in 0..random.below(8) {
            let fields = SpanFields {
                trace_id: u128::from(1 + random.below(round) * 7919 % 101).to_be_bytes(),
                span_id: (1 + random.below(4)).to_be_bytes(),
                parent_span_id: random.below(3).to_be_bytes(),
                start_unix_nano: random.below(4),
                end_unix_nano: 9,
                ..SpanFields::default()
            };
            builder.begin_span();
            builder.finish_span(resource, scope, &fields);
        }
        source = source.extended(builder.snapshot());
        let shown =
            |it: &MemorySource| format!("{:?}", (&it.spans().order, it.traces(), it.row_groups()));
        assert_eq!(shown(&source), shown(&MemorySource::new(builder.snapshot())), "round {round}");
    }
}

#[cfg(feature = "soak")]
mod soak {
    use super::*;

    #[test]
    fn the_first_row_over_many_resource_keys() {
        let input = |count: u64| {
            (1..=count).map(|id| resource(vec![key(id)], vec![span(id, 1, 0)])).collect()
        };
        assert_linear("SELECT * over resource keys", 400, input, first_row);
    }

    #[test]
    fn compare_over_many_event_keys() {
        assert_linear("compare() over event keys", 1000, event_keys, compare);
    }

    #[test]
    fn compare_over_many_keys_of_one_span_and_its_links() {
        let input = |count: u64| {
            let link = |id| Link { attributes: vec![key(id)], ..Link::default() };
            let (attributes, links) =
                ((0..count).map(key).collect(), (0..count).map(link).collect());
            vec![resource(Vec::new(), vec![Span { attributes, links, ..span(1, 1, 0) }])]
        };
        assert_linear("compare() over span and link keys", 500, input, compare);
    }

    #[test]
    fn a_trace_with_a_large_resource() {
        let input = |count: u64| {
            vec![resource(
                (0..count).map(key).collect(),
                (1..=count).map(|id| span(1, id, 0)).collect(),
            )]
        };
        assert_linear("a trace with a large resource", 1000, input, |server, tenant| {
            wait(server.client().get(tenant, "/api/v2/traces/1", &[]))
        });
    }

    #[test]
    fn the_diff_of_two_chains() {
        let input = |count: u64| {
            let chain = |trace| (1..=count).map(|id| span(trace, id, id - 1)).collect();
            vec![resource(Vec::new(), chain(1)), resource(Vec::new(), chain(2))]
        };
        assert_linear("the diff of two chains", 2000, input, |server, tenant| {
            let body = json!({ "base": { "traceId": "1" }, "compare": { "traceId": "2" } });
            let headers = [("X-Scope-OrgID", tenant)];
            wait(server.client().request(
                "POST",
                "/api/v2/traces/diff",
                &[],
                &headers,
                body.to_string().into(),
            ))
        });
    }

    /// Each tenant has 100,000 live spans and gets one more before each query. If they are all of one
    /// trace, all must be sorted again. Otherwise only a hundredth of them.
    #[test]
    fn a_new_span_sorts_only_its_own_trace() {
        let server = server();
        for (tenant, traces) in [("one", 1), ("many", 100)] {
            let spans = (1..=100_000).map(|id| span(1 + id % traces, id * 7919 % 100_003, 1));
            send(&server, tenant, vec![resource(Vec::new(), spans.collect())]);
        }
        let next = std::cell::Cell::new(200_000);
        let ask = |tenant: &str| {
            send(
                &server,
                tenant,
                vec![resource(Vec::new(), vec![span(1, next.replace(next.get() + 1), 1)])],
            );
            wait(server.client().get(tenant, "/api/v2/search/tags", &[]))
        };
        ask("many");
        assert_ratio(&server, "a query after a new span", 0.4, &|| ask("one"), &|| ask("many"));
    }
}
