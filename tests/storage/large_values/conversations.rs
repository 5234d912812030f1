//! Generated traces of an agent. Each span repeats its conversation so far, in every place that a value can have.

use skein_proto::otlp::{
    collector::trace::v1::ExportTraceServiceRequest,
    common::v1::{ArrayValue, KeyValue, KeyValueList, any_value::Value},
    trace::v1::{
        Span, Status,
        span::{Event, Link},
    },
};
use skein_testkit::random::Random;

use crate::support::otlp::{self, attribute, of_value, text};

/// Runs 0 to 2 continue one conversation, and runs 3 to 5 another.
pub const RUNS: usize = 6;
const RUNS_PER_CONVERSATION: usize = 3;
const TURNS: u64 = 5;
/// The last runs of the two conversations, so no other run has their messages.
pub const DELETED_RUN: usize = 2;
pub const MASKED_RUN: usize = 5;
pub const DELETED_WORD: &str = "swordfish7731";
pub const MASKED_WORD: &str = "hunter20952";

/// The spans of one trace.
pub struct Run {
    pub trace_id: [u8; 16],
    pub spans: Vec<Span>,
    /// The attribute `history` of each span.
    pub histories: Vec<String>,
    /// The messages that this run adds to its conversation.
    pub messages: Vec<String>,
    system_prompt: String,
}

impl Run {
    pub fn request(&self, spans: &[Span]) -> ExportTraceServiceRequest {
        let mut request = otlp::request("agent", spans.to_vec());
        let resource = request.resource_spans[0].resource.get_or_insert_default();
        resource.attributes.push(attribute("instructions", text(&self.system_prompt)));
        request
    }
}

/// Returns all runs, with `masked_word` where the masked run has its secret. Runs with odd numbers fail.
pub fn runs(seed: u64, start_unix_nano: u64, masked_word: &str) -> Vec<Run> {
    let mut random = Random::new(seed);
    let system_prompt = message(&mut random, 150, "rules");
    let mut history: Vec<String> = Vec::new();
    let mut runs = Vec::new();
    for number in 0..RUNS {
        if number % RUNS_PER_CONVERSATION == 0 {
            history = vec![system_prompt.clone()];
        }
        let word = match number {
            DELETED_RUN => DELETED_WORD,
            MASKED_RUN => masked_word,
            _ => "plain",
        };
        let mut run = Run {
            trace_id: (0xa9e47 << 100 | number as u128).to_be_bytes(),
            spans: Vec::new(),
            histories: Vec::new(),
            messages: Vec::new(),
            system_prompt: system_prompt.clone(),
        };
        for turn in 1..=TURNS {
            let words = random.pick(&[2, 25, 60, 200]);
            run.messages.push(message(&mut random, words, word));
            history.extend(run.messages.last().cloned());
            if history.len() > 12 {
                history.drain(2..5);
            }
            let start = start_unix_nano + (number as u64 * TURNS + turn) * 1_000_000;
            let mut span = otlp::span(run.trace_id, turn, turn / 2, "chat", start, 1_000);
            span.attributes.push(attribute("run", Value::IntValue(number as i64)));
            add_values(&mut span, &history, &system_prompt, &mut random);
            let code = if number % 2 == 1 { 2 } else { 0 };
            span.status = Some(Status { code, message: history[history.len() / 2..].concat() });
            run.histories.push(history.join("\n"));
            run.spans.push(span);
        }
        runs.push(run);
    }
    runs
}

fn message(random: &mut Random, words: u64, word: &str) -> String {
    let mut words_of = |at: u64| match at % 20 {
        0 => format!("{word} \"größe\" "),
        _ => format!("{:x} ", random.bits()),
    };
    (0..words).map(&mut words_of).collect()
}

fn add_values(span: &mut Span, history: &[String], system_prompt: &str, random: &mut Random) {
    let whole = text(&history.join("\n"));
    let newest = text(&history[history.len() - 1]);
    let messages = history.iter().map(|message| of_value(text(message))).collect();
    let list = Value::ArrayValue(ArrayValue { values: messages });
    let map = Value::KvlistValue(KeyValueList { values: vec![attribute("inner", newest.clone())] });
    // These begin like the references that stand for large values.
    let look_alike = random.pick(&["\0ref", "\0ref\0\x08", "\0re"]);
    let pairs = |entries: &[(&str, &Value)]| -> Vec<KeyValue> {
        entries.iter().map(|&(key, value)| attribute(key, value.clone())).collect()
    };
    span.attributes.extend(pairs(&[
        ("history", &whole),
        ("messages", &list),
        ("map", &map),
        ("bytes", &Value::BytesValue(system_prompt.as_bytes().to_vec())),
        ("look_alike", &text(look_alike)),
        ("look_alike_bytes", &Value::BytesValue(look_alike.as_bytes().to_vec())),
        ("edge", &text(&"e".repeat(510 + random.index(4)))),
        ("twice", &text(system_prompt)),
        ("twice", &newest),
    ]));
    let by_key = history.iter().enumerate();
    span.attributes.extend(by_key.map(|(at, it)| attribute(&format!("prompt.{at}"), text(it))));
    span.events.push(Event {
        time_unix_nano: span.start_time_unix_nano,
        name: "request".to_owned(),
        attributes: pairs(&[("body", &whole), ("parts", &list)]),
        ..Event::default()
    });
    span.links.push(Link {
        trace_id: vec![7; 16],
        span_id: vec![7; 8],
        attributes: pairs(&[("context", &whole), ("look_alike", &text(look_alike))]),
        ..Link::default()
    });
}
