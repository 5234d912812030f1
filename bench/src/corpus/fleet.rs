//! Fleet traffic: many services with attribute keys of their own, whose traces arrive in parts.

mod exports;

use std::io::{self, Write};

use clap::{Args, value_parser};
use rand::{RngExt, SeedableRng, rngs::StdRng};
use serde::Serialize;
use skein_proto::otlp::trace::v1::{
    Span, Status,
    span::{Event, SpanKind},
    status::StatusCode,
};

use self::exports::Exports;
use super::{
    Arguments,
    traces::{NEEDLE, Sample, Truth},
    values::{Weighted, int, log_normal, text},
};
use crate::{SECOND, parse_share};

pub(super) const QUERIES: &str = include_str!("fleet/queries.txt");

const OPERATIONS: u32 = 20;
const DEPTH_MAX: u32 = 3;
const OWN_KEYS_PER_SPAN: u32 = 3;
const QUEUE_SECONDS_MAX: f64 = 600.0;
const SAMPLES: u64 = 20;

/// The size and the habits of a fleet.
#[derive(Args, Serialize)]
#[group(id = "fleet")]
pub(super) struct Options {
    /// Number of services. Few of them get most of the traffic.
    #[arg(long, default_value_t = 300, value_parser = value_parser!(u32).range(1..=100_000))]
    services: u32,
    /// Pods per service.
    #[arg(long, default_value_t = 5, value_parser = value_parser!(u32).range(1..))]
    pods: u32,
    /// Attribute keys that only one service uses, per service. A span has three of them.
    #[arg(long, default_value_t = 10)]
    keys: u16,
    /// Time between the exports of a pod.
    #[arg(long, value_name = "SECONDS", default_value_t = 5)]
    export_seconds: u16,
    /// Fraction of traces that a consumer continues up to ten minutes later.
    #[arg(long, value_name = "SHARE", default_value_t = 0.1, value_parser = parse_share)]
    queued: f64,
    /// Fraction of requests that continue one endless trace.
    #[arg(long, value_name = "SHARE", default_value_t = 0.001, value_parser = parse_share)]
    leaked: f64,
    /// Fraction of exports that arrive up to five minutes late.
    #[arg(long, value_name = "SHARE", default_value_t = 0.0, value_parser = parse_share)]
    stalled: f64,
    /// Fraction of exports that arrive a second time. The truth file counts their spans once.
    #[arg(long, value_name = "SHARE", default_value_t = 0.0, value_parser = parse_share)]
    resent: f64,
    /// Fraction of spans with a prompt.
    #[arg(long, value_name = "SHARE", default_value_t = 0.005, value_parser = parse_share)]
    prompts: f64,
    /// Size of a prompt.
    #[arg(long, value_name = "BYTES", default_value_t = 8192, value_parser = value_parser!(u32).range(1..=4 << 20))]
    prompt_bytes: u32,
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Pod {
    service: usize,
    number: u32,
}

fn service_name(service: usize) -> String {
    ["frontend", "checkoutservice"]
        .get(service)
        .map_or_else(|| format!("service-{service}"), ToString::to_string)
}

/// The place of a span in its trace.
#[derive(Clone, Copy)]
struct Slot {
    /// The position of the parent among the spans of the trace.
    parent: Option<usize>,
    depth: u32,
    start_unix_nano: u64,
    duration_nanos: u64,
}

struct Fleet<'a> {
    options: &'a Options,
    random: StdRng,
    services: Weighted,
    /// Draws operations, and the values of a service's own keys.
    choices: Weighted,
    words: Weighted,
    /// The spans of the current trace, without its id.
    spans: Vec<(Pod, Span)>,
}

/// Writes the requests of a fleet, and returns what they contain.
pub(super) fn write(arguments: &Arguments, out: &mut dyn Write) -> io::Result<Truth> {
    let options = &arguments.fleet;
    let [services, choices, words] =
        [options.services, OPERATIONS, 5000].map(|it| Weighted::zipf(it, 1.0));
    let mut fleet = Fleet {
        options,
        random: StdRng::seed_from_u64(arguments.seed),
        services,
        choices,
        words,
        spans: Vec::new(),
    };
    let (mut exports, mut truth) = (
        Exports::new(arguments, out),
        Truth { first_start_ns: arguments.start, ..Truth::default() },
    );
    // Once the leaked trace has begun: whether it has an error.
    let (leaked_id, mut leak): (u128, Option<bool>) = (fleet.random.random(), None);
    while truth.spans < arguments.spans {
        let progress = truth.spans as f64 / arguments.spans as f64;
        let now = arguments.start + (progress * (arguments.seconds * SECOND) as f64) as u64;
        let (fails, is_leaked) =
            (fleet.random.random_bool(arguments.errors), fleet.random.random_bool(options.leaked));
        let (id, mut spans) =
            (if is_leaked { leaked_id } else { fleet.random.random() }, fleet.trace(now, fails));
        let before = if is_leaked { leak.replace(fails || leak == Some(true)) } else { None };
        if before.is_some() {
            spans[0].1.parent_span_id = vec![1; 8];
        } else {
            (truth.traces, truth.last_start_ns) = (truth.traces + 1, now);
        }
        truth.traces_with_error += u64::from(fails && before != Some(true));
        if !is_leaked && truth.sample_traces.len() as f64 <= progress * SAMPLES as f64 {
            truth.sample_traces.push(Sample {
                trace_id: format!("{id:032x}"),
                spans: spans.len(),
                errors: fails.into(),
            });
        }
        if !is_leaked && truth.needles.is_empty() {
            spans[0].1.attributes.push(text("app.needle", NEEDLE));
            truth.needles.insert(NEEDLE.to_owned(), format!("{id:032x}"));
        }
        for (pod, span) in spans {
            truth.spans += 1;
            truth.error_spans += u64::from(span.status.is_some());
            truth.events += span.events.len() as u64;
            truth.last_end_ns = truth.last_end_ns.max(span.end_time_unix_nano);
            *truth.spans_per_service.entry(service_name(pod.service)).or_default() += 1;
            exports.add(pod, Span { trace_id: id.to_be_bytes().into(), ..span });
        }
        exports.pass_time(now, &mut fleet.random)?;
    }
    exports.pass_time(u64::MAX, &mut fleet.random)?;
    exports.write()?;
    Ok(Truth { requests: exports.requests, bytes: exports.bytes, ..truth })
}

impl Fleet<'_> {
    /// Returns the spans of a request and of its consumer, the root first.
    fn trace(&mut self, start_unix_nano: u64, fails: bool) -> Vec<(Pod, Span)> {
        let duration_nanos = (log_normal(-3.0, 1.0, &mut self.random) * SECOND as f64) as u64;
        let root = Slot { parent: None, depth: 0, start_unix_nano, duration_nanos };
        self.handle(root, SpanKind::Server);
        if self.random.random_bool(self.options.queued) {
            let wait = (QUEUE_SECONDS_MAX.powf(self.random.random()) * SECOND as f64) as u64;
            let later = Slot {
                parent: Some(0),
                depth: DEPTH_MAX - 1,
                start_unix_nano: start_unix_nano + wait,
                ..root
            };
            self.handle(later, SpanKind::Consumer);
        }
        let mut spans = std::mem::take(&mut self.spans);
        spans[0]
            .1
            .attributes
            .push(text("user.id", format!("u-{:07}", self.random.random_range(0..100_000))));
        if fails {
            let at = self.random.random_range(0..spans.len());
            fail(&mut spans[at].1);
        }
        spans
    }

    /// Adds an operation of any service, with its calls.
    fn handle(&mut self, slot: Slot, kind: SpanKind) {
        let pod = Pod {
            service: self.services.draw(&mut self.random),
            number: self.random.random_range(0..self.options.pods),
        };
        let operation = self.choices.draw(&mut self.random);
        let route = format!("/{}/operation-{operation}", service_name(pod.service));
        let parent = Some(self.spans.len());
        if kind == SpanKind::Consumer {
            self.add(pod, slot, kind, format!("process topic-{operation}"))
                .attributes
                .push(text("messaging.system", "kafka"));
        } else {
            let path = text("url.path", format!("{route}/{}", self.random.random::<u32>()));
            self.add(pod, slot, kind, format!("GET {route}")).attributes.extend([
                text("http.route", route),
                path,
                int("http.status_code", 200),
            ]);
        }
        let calls = 1 + operation as u64 % 4;
        for call in 0..calls {
            let (share, depth) = (slot.duration_nanos / calls, slot.depth + 1);
            let own = Slot {
                parent,
                depth,
                start_unix_nano: slot.start_unix_nano + call * share,
                duration_nanos: self.random.random_range(share / 2..=share),
            };
            if depth <= DEPTH_MAX && self.random.random_bool(0.5) {
                self.add(pod, own, SpanKind::Client, "GET".to_owned())
                    .attributes
                    .push(int("http.status_code", 200));
                let network = own.duration_nanos / 16;
                let (start_unix_nano, duration_nanos) =
                    (own.start_unix_nano + network, own.duration_nanos - 2 * network);
                self.handle(
                    Slot {
                        parent: Some(self.spans.len() - 1),
                        depth,
                        start_unix_nano,
                        duration_nanos,
                    },
                    SpanKind::Server,
                );
            } else {
                let table = format!("table_{}_{call}", pod.service);
                let statement = text(
                    "db.statement",
                    format!("SELECT * FROM {table} WHERE column_{operation} = $1"),
                );
                self.add(pod, own, SpanKind::Client, format!("SELECT {table}"))
                    .attributes
                    .extend([text("db.system", "postgresql"), statement]);
            }
        }
    }

    fn add(&mut self, pod: Pod, slot: Slot, kind: SpanKind, name: String) -> &mut Span {
        let (random, keys) = (&mut self.random, u32::from(self.options.keys));
        let (mut attributes, first) = (
            vec![int("thread.id", random.random_range(1..64))],
            random.random_range(0..keys.max(1)),
        );
        for key in (first..).take(OWN_KEYS_PER_SPAN.min(keys) as usize) {
            attributes.push(text(
                &format!("team{}.key{}", pod.service, key % keys),
                format!("value-{}", self.choices.draw(random)),
            ));
        }
        if random.random_bool(self.options.prompts) {
            let mut prompt = String::new();
            while prompt.len() < self.options.prompt_bytes as usize {
                prompt += &format!("w{} ", self.words.draw(random));
            }
            attributes.push(text("gen_ai.input.messages", prompt));
        }
        let span = Span {
            span_id: random.random_range(1..u64::MAX).to_be_bytes().into(),
            parent_span_id: slot
                .parent
                .map(|at| self.spans[at].1.span_id.clone())
                .unwrap_or_default(),
            name,
            kind: kind.into(),
            start_time_unix_nano: slot.start_unix_nano,
            end_time_unix_nano: slot.start_unix_nano + slot.duration_nanos,
            attributes,
            ..Span::default()
        };
        let at = self.spans.len();
        self.spans.push((pod, span));
        &mut self.spans[at].1
    }
}

fn fail(span: &mut Span) {
    span.status = Some(Status { code: StatusCode::Error.into(), ..Status::default() });
    for attribute in span.attributes.iter_mut().filter(|it| it.key == "http.status_code") {
        *attribute = int("http.status_code", 503);
    }
    let frames: Vec<String> = (0..40)
        .map(|line| format!("    at handler {} (layer{line}.js:{})", span.name, 13 * line))
        .collect();
    let attributes = vec![
        text("exception.type", "DeadlineExceeded"),
        text("exception.stacktrace", frames.join("\n")),
    ];
    span.events.push(Event {
        time_unix_nano: span.end_time_unix_nano,
        name: "exception".into(),
        attributes,
        ..Event::default()
    });
}
