//! `skein trace` with queues, status codes and calls of models.

use serde_json::json;
use skein_proto::otlp::trace::v1::{
    Span,
    span::{Link, SpanKind},
};

use super::{MILLI, SECOND, START, Shop, empty_shop, failed, run, trace_id};
use crate::{clients::cli::stdout, support::otlp};

fn trace(shop: &Shop, id: &str) -> String {
    stdout(&run(shop, &["trace", id]))
}

fn id(number: u64) -> String {
    otlp::hex(&trace_id(number))
}

/// Returns a span that takes the messages of `senders`, 37 s after they were sent.
fn consumer(number: u64, senders: impl IntoIterator<Item = u64>) -> Span {
    let link = |sender: u64| Link {
        trace_id: trace_id(sender).to_vec(),
        span_id: 2u64.to_be_bytes().to_vec(),
        ..Link::default()
    };
    Span {
        kind: SpanKind::Consumer as i32,
        links: senders.into_iter().map(link).collect(),
        ..otlp::span(trace_id(number), 1, 0, "process", START + 38 * SECOND, 109 * MILLI)
    }
}

#[test]
fn both_sides_of_a_queue_name_each_other() {
    let shop = empty_shop(json!({}));
    let order = |number: u64| {
        let span =
            |id: u64, name: &str| otlp::span(trace_id(number), id, id - 1, name, START, SECOND);
        [span(1, "POST /orders"), Span { kind: SpanKind::Producer as i32, ..span(2, "publish") }]
    };
    shop.send(&otlp::request("orders", (0..10).flat_map(order).collect()));
    let mut consumers =
        vec![failed(consumer(100, [0]), 503), consumer(101, 1..9), consumer(102, [99])];
    consumers.extend((200..207).map(|number| consumer(number, [9])));
    shop.send(&otlp::request("mailer", consumers));
    for _ in ["live", "in blocks"] {
        let received = trace(&shop, &id(100));
        let lines: Vec<&str> = received.lines().map(str::trim).collect();
        assert_eq!(lines[2], format!("← sent by orders, 37.0 s earlier: trace {}", id(0)));
        assert!(lines[5].ends_with("✗ ← mailer · process") && lines[6] == "HTTP 503", "{received}");

        let sent = trace(&shop, &id(0));
        let line = format!("→ received by mailer, 37.0 s later: trace {}", id(100));
        assert_eq!(sent.lines().nth(2), Some(line.as_str()), "{sent}");
        assert!(sent.contains("→ orders · publish") && !sent.contains("→ orders · POST"), "{sent}");

        let batch = trace(&shop, &id(101));
        assert_eq!(batch.matches("← sent by orders").count(), 5, "{batch}");
        assert!(batch.contains("← and 3 more links"), "{batch}");
        assert!(trace(&shop, &id(9)).contains("→ and by 2 more"));
        let lost = format!("← linked to a span that is not stored: trace {}", id(99));
        assert!(trace(&shop, &id(102)).contains(&lost));
        shop.client().flush();
    }
}

#[test]
fn tokens_that_two_spans_repeat_count_once() {
    let prices = json!([{ "model": ".*", "input": 1000, "output": 0 }]);
    let shop = empty_shop(json!({ "llm": { "prices": prices } }));
    otlp::requests("genai").for_each(|request| shop.send(&request));
    let text = trace(&shop, "25f4bdeebaab60e6e1bee7e8469554bc");
    let total = text.lines().nth(2).unwrap();
    assert!(total.starts_with("1 call of a model: 31 tokens in"), "{text}");
    assert!(total.ends_with("cost 0.031"), "{text}");
    assert_eq!(text.matches(": 31 tokens in").count(), 2, "the total, and one span: {text}");
}
