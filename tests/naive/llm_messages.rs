//! `llm_messages` returns what was said in generated conversations, in whichever form a library has
//! recorded them and however the agent has shortened its history.

use rand::{RngExt, SeedableRng, rngs::StdRng};
use serde_json::{Value as Json, json};

use super::{
    examples::{check_everywhere, span},
    model::{Attributes, Event, Span, Value},
    traces::{BASE_SECONDS, Dataset},
};

const INSTRUCTIONS: &str = "Answer briefly.";

/// A message as the agent knows it.
#[derive(Debug, Clone)]
enum Message {
    User(String),
    /// A text, and the ids of parallel calls of the tool `look`.
    Assistant(String, Vec<String>),
    Tool(String, String),
}

impl Message {
    /// Returns its rows: role, kind, text and tool.
    fn rows(&self) -> Vec<String> {
        match self {
            Self::User(text) => vec![format!("user|text|{text}|")],
            Self::Assistant(text, calls) => {
                let calls = calls.iter().map(|id| format!("assistant|tool_call|{}|look", at(id)));
                [format!("assistant|text|{text}|")].into_iter().chain(calls).collect()
            }
            Self::Tool(_, result) => vec![format!("tool|tool_result|{result}|look")],
        }
    }

    /// `spacing` lets the arguments of a reply return in another spelling.
    fn openai(&self, spacing: &str) -> Json {
        match self {
            Self::User(text) => json!({ "role": "user", "content": text }),
            Self::Assistant(text, calls) => {
                let call = |id: &String| {
                    let arguments = at(id).to_string().replace(':', spacing);
                    json!({ "id": id, "function": { "name": "look", "arguments": arguments } })
                };
                let calls: Vec<Json> = calls.iter().map(call).collect();
                json!({ "role": "assistant", "content": text, "tool_calls": calls })
            }
            Self::Tool(id, result) => {
                json!({ "role": "tool", "tool_call_id": id, "content": result })
            }
        }
    }

    fn in_parts(&self, form: Form) -> Json {
        let [list, text, call, arguments, result, result_id, content] = match form {
            Form::Anthropic => {
                ["content", "text", "tool_use", "input", "tool_result", "tool_use_id", "content"]
            }
            Form::Vercel => {
                ["content", "text", "tool-call", "input", "tool-result", "toolCallId", "output"]
            }
            _ => [
                "parts",
                "content",
                "tool_call",
                "arguments",
                "tool_call_response",
                "id",
                "response",
            ],
        };
        let (role, parts) = match self {
            Self::User(said) => ("user", vec![json!({ "type": "text", text: said })]),
            Self::Assistant(said, calls) => {
                let mut parts = vec![json!({ "type": "text", text: said })];
                let of_call = |id: &String| json!({ "type": call, "id": id, "name": "look", arguments: at(id) });
                parts.extend(calls.iter().map(of_call));
                ("assistant", parts)
            }
            Self::Tool(id, said) => {
                ("user", vec![json!({ "type": result, result_id: id, content: said })])
            }
        };
        json!({ "role": role, list: parts })
    }
}

fn at(id: &str) -> Json {
    json!({ "at": id })
}

#[derive(Debug, Clone, Copy)]
enum Form {
    Lists,
    Numbered,
    Events,
    OpenAi,
    Anthropic,
    Vercel,
}

const FORMS: [Form; 6] =
    [Form::Lists, Form::Numbered, Form::Events, Form::OpenAi, Form::Anthropic, Form::Vercel];

fn text(key: &str, value: impl ToString) -> (String, Value) {
    (key.to_owned(), Value::Text(value.to_string()))
}

fn flatten(key: &str, value: &Json, attributes: &mut Attributes) {
    match value {
        Json::Object(fields) => {
            fields.iter().for_each(|(name, it)| flatten(&format!("{key}.{name}"), it, attributes));
        }
        Json::Array(items) => {
            items
                .iter()
                .zip(0_u32..)
                .for_each(|(it, n)| flatten(&format!("{key}.{n}"), it, attributes));
        }
        other => attributes.push(text(key, other.as_str().unwrap())),
    }
}

/// Writes the messages of a call on its span.
fn record(call: &mut Span, form: Form, input: &[Message], reply: Option<&Message>) {
    let system = json!({ "role": "system", "content": INSTRUCTIONS });
    let openai: Vec<Json> =
        [system.clone()].into_iter().chain(input.iter().map(|it| it.openai(": "))).collect();
    let in_parts: Vec<Json> = input.iter().map(|it| it.in_parts(form)).collect();
    let attributes = &mut call.attributes;
    match form {
        Form::Lists => {
            let instructions = json!([{ "type": "text", "content": INSTRUCTIONS }]);
            attributes.push(text("gen_ai.system_instructions", instructions));
            attributes.push(text("gen_ai.input.messages", json!(in_parts)));
            let output = reply.map(|it| json!([it.in_parts(form)]));
            attributes.extend(output.map(|it| text("gen_ai.output.messages", it)));
        }
        Form::Numbered => {
            flatten("gen_ai.prompt", &json!(openai), attributes);
            if let Some(reply) = reply {
                flatten("llm.output_messages.0.message", &reply.openai(":"), attributes);
            }
        }
        Form::Events => {
            let name = |it: &Json| format!("gen_ai.{}.message", it["role"].as_str().unwrap());
            let choice =
                reply.map(|it| ("gen_ai.choice".to_owned(), json!({ "message": it.openai(":") })));
            for (name, body) in openai.iter().map(|it| (name(it), it.clone())).chain(choice) {
                let attributes = vec![text("log.body", body)];
                call.events.push(Event { time: call.start, name, attributes });
            }
        }
        Form::OpenAi => {
            attributes.push(text("input.value", json!({ "messages": openai, "tools": [] })));
            let output = reply.map(|it| json!({ "choices": [{ "message": it.openai(":") }] }));
            attributes.extend(output.map(|it| text("output.value", it)));
        }
        Form::Anthropic => {
            let request = json!({ "messages": in_parts, "system": INSTRUCTIONS });
            attributes.push(text("langfuse.observation.input", format!("{request:#}")));
            attributes
                .extend(reply.map(|it| text("langfuse.observation.output", it.in_parts(form))));
        }
        Form::Vercel => {
            let messages: Vec<Json> = [system].into_iter().chain(in_parts).collect();
            attributes.push(text("ai.prompt.messages", json!(messages)));
            if let Some(Message::Assistant(said, calls)) = reply {
                let call =
                    |id: &String| json!({ "toolCallId": id, "toolName": "look", "input": at(id) });
                attributes.push(text("ai.response.text", said));
                attributes
                    .push(text("ai.response.toolCalls", Json::from_iter(calls.iter().map(call))));
            }
        }
    }
}

/// Plays one conversation, and notes each message when it is first said.
struct Agent<'a> {
    random: &'a mut StdRng,
    id: String,
    form: Form,
    spans: Vec<Span>,
    /// The rows, each with the second of its call.
    said: Vec<(u64, String)>,
    second: u64,
}

impl Agent<'_> {
    /// Makes a call whose input ends with `new` messages. The first attempt may fail.
    fn call(&mut self, trace: u128, input: &[Message], new: &[Message], reply: &Message) {
        let mut rows: Vec<String> = new.iter().flat_map(Message::rows).collect();
        if self.said.is_empty() {
            rows.insert(0, format!("system|text|{INSTRUCTIONS}|"));
        }
        let attempts = if self.random.random_bool(0.2) { 2 } else { 1 };
        for attempt in 1..=attempts {
            self.second += 2;
            let reply = (attempt == attempts).then_some(reply);
            let mut call = span("agent", trace, self.second, 1, self.second);
            call.status = reply.is_none().then(|| (2, "overloaded".to_owned()));
            call.attributes.push(text("gen_ai.request.model", "m"));
            record(&mut call, self.form, input, reply);
            if self.random.random_bool(0.2) {
                // The client's own span lies below that of the framework, and has no messages.
                let mut inner = span("agent", trace, self.second + 1, self.second, self.second);
                inner.status.clone_from(&call.status);
                inner.attributes.push(text("gen_ai.request.model", "m"));
                self.spans.push(inner);
            }
            self.spans.push(call);
            rows.extend(reply.into_iter().flat_map(Message::rows));
            let second = self.second;
            self.said.extend(rows.drain(..).map(|row| (second, row)));
        }
    }

    fn turn(&mut self, trace: u128, history: &mut Vec<Message>) {
        let mut root = span("agent", trace, 1, 0, self.second);
        root.attributes.push(text("session.id", &self.id));
        self.spans.push(root);
        let mut new = Vec::new();
        let last_turn = history.iter().rposition(|it| matches!(it, Message::User(_)));
        match (self.random.random_range(0..4_u32), last_turn) {
            (0, Some(last)) => drop(history.drain(..last)),
            (1, Some(_)) => {
                history.clear();
                new.push(Message::User(format!("Summary at {}", self.second)));
            }
            (2, Some(last)) => {
                for message in &mut history[..last] {
                    if let Message::Tool(_, result) = message {
                        *result = "(cleared)".to_owned();
                    }
                }
            }
            _ => {}
        }
        let question = format!("What is \"{}\"?\nTell me, ü.", self.second);
        new.push(Message::User(if self.random.random_bool(0.6) {
            "yes".to_owned()
        } else {
            question
        }));
        for steps_left in (0..self.random.random_range(1..4_u32)).rev() {
            let calls = if steps_left > 0 { self.random.random_range(1..3_u32) } else { 0 };
            let ids: Vec<String> = (0..calls).map(|n| format!("c{}-{n}", self.second)).collect();
            let reply = Message::Assistant("Done.".to_owned(), ids.clone());
            history.extend(new.iter().cloned());
            self.call(trace, history, &new, &reply);
            history.push(reply);
            if calls > 0 && self.random.random_bool(0.3) {
                let task = [Message::User(format!("Task {}", self.second))];
                self.call(trace, &task, &task, &Message::Assistant("Done.".to_owned(), Vec::new()));
            }
            new = ids.into_iter().map(|id| Message::Tool(id, "rain".to_owned())).collect();
        }
    }
}

fn scattered(spans: Vec<Span>) -> Dataset {
    Dataset { spans: spans.into_iter().zip([1, 2, 4].into_iter().cycle()).collect() }
}

#[test]
fn each_message_is_there_once_in_the_call_that_first_had_it() {
    let mut random = StdRng::seed_from_u64(skein_testkit::random::seed("llm_messages"));
    let mut spans = Vec::new();
    // The conversation, the second of the call, and the row.
    let mut rows: Vec<(usize, u64, String)> = Vec::new();
    for (number, form) in FORMS.into_iter().enumerate() {
        let id = format!("talk-{number}");
        let mut agent =
            Agent { random: &mut random, id, form, spans: Vec::new(), said: Vec::new(), second: 0 };
        let mut history = Vec::new();
        for turn in 1..=5_u128 {
            agent.turn(100 * number as u128 + turn, &mut history);
        }
        for ((second, row), position) in agent.said.into_iter().zip(1_u32..) {
            let start = BASE_SECONDS + second;
            rows.push((number, second, format!("talk-{number}|{position}|{start}|{row}")));
        }
        spans.extend(agent.spans);
    }
    let of = |condition: &str| {
        format!(
            "SELECT conversation_id, position, to_unixtime(start_time), role, kind, text, tool_name \
             FROM llm_messages WHERE {condition}"
        )
    };
    let among = |is_kept: &dyn Fn(usize, u64) -> bool| -> Vec<&str> {
        rows.iter().filter(|it| is_kept(it.0, it.1)).map(|it| it.2.as_str()).collect()
    };
    let third_turn = |second: u64| {
        let is_its_call = |it: &Span| it.trace == 103 && it.id == second;
        spans.iter().any(is_its_call)
    };
    let late = format!("start_time >= to_timestamp({})", BASE_SECONDS + 11);
    let cases = [
        (of("true"), among(&|_, _| true)),
        (of("conversation_id = 'talk-2'"), among(&|number, _| number == 2)),
        (of(&late), among(&|_, second| second >= 11)),
        (of("trace_id = '67'"), among(&|number, second| number == 1 && third_turn(second))),
        (of("trace_id = 'ffff'"), Vec::new()),
    ];
    let cases = cases.each_ref().map(|(statement, rows)| (statement.as_str(), rows.as_slice()));
    check_everywhere(&scattered(spans.clone()), &cases);
}

fn chat(trace: u128, id: u64, attributes: Attributes) -> Span {
    let mut call = span("agent", trace, id, 0, 2 * id);
    call.attributes = [vec![text("gen_ai.request.model", "m")], attributes].concat();
    call
}

#[test]
fn replies_in_other_forms_missing_ids_and_cut_json() {
    let exchange = |input: &[(&str, &str)], reply: &str| {
        let input = input.iter().map(|(role, it)| json!({ "role": role, "content": it }));
        vec![
            text("gen_ai.input.messages", Json::from_iter(input)),
            text("gen_ai.completion", reply),
        ]
    };
    let of_42 = |attributes: Attributes| {
        [attributes, vec![("session.id".to_owned(), Value::Int(42))]].concat()
    };
    let cut = r#"[{"role": "user", "content": "whole"}, {"role": "user", "cont"#;
    let world = scattered(vec![
        // The agent removes the reasoning from the reply. The calls have no conversation id.
        chat(1, 1, exchange(&[("user", "2 + 2?")], "<think>easy</think> Four.")),
        chat(
            1,
            2,
            exchange(&[("user", "2 + 2?"), ("assistant", "Four."), ("user", "Sure?")], "Yes"),
        ),
        chat(2, 3, exchange(&[("user", "2 + 2?")], "4")),
        // The provider keeps the history.
        chat(3, 4, of_42(exchange(&[("user", "yes")], "ok"))),
        chat(4, 5, of_42(exchange(&[("user", "yes")], "ok"))),
        chat(5, 6, vec![text("gen_ai.input.messages", cut)]),
        chat(5, 7, vec![text("gen_ai.input.messages", cut)]),
        chat(
            6,
            8,
            vec![text("gen_ai.operation.name", "embeddings"), text("input.value", "no message")],
        ),
    ]);
    let of = |condition: &str| {
        format!("SELECT position, kind, text FROM llm_messages WHERE {condition}")
    };
    let first = ["1|text|2 + 2?", "2|text|<think>easy</think> Four.", "3|text|Sure?", "4|text|Yes"];
    check_everywhere(
        &world,
        &[
            (&of("trace_id = '1'"), &first),
            (&of("trace_id = '2'"), &["1|text|2 + 2?", "2|text|4"]),
            (
                &of("conversation_id = '42'"),
                &["1|text|yes", "2|text|ok", "3|text|yes", "4|text|ok"],
            ),
            (&of("trace_id = '5'"), &["1|text|whole", r#"2|raw|{"role": "user", "cont"#]),
            ("SELECT count(*) FROM llm_messages", &["12"]),
            (
                "SELECT count(*) FROM llm_messages m JOIN llm_calls c USING (trace_id, span_id)",
                &["12"],
            ),
        ],
    );
}

#[test]
fn a_failed_call_has_the_history_of_the_agent_that_has_failed_with_it() {
    let failed = |span| Span { status: Some((2, String::new())), ..span };
    let history =
        json!([{ "role": "user", "parts": [{ "type": "text", "content": "Too long?" }] }]);
    let agent = |trace| {
        let mut agent = span("agent", trace, 1, 0, 1);
        agent.attributes = vec![
            text("gen_ai.operation.name", "invoke_agent"),
            text("pydantic_ai.all_messages", &history),
        ];
        agent
    };
    let call = |trace| {
        let attributes = vec![text("gen_ai.request.model", "m")];
        failed(Span { attributes, ..span("agent", trace, 2, 1, 2) })
    };
    // The second agent has gone on, so its history may be longer than the input of the call.
    let world = scattered(vec![failed(agent(1)), call(1), agent(2), call(2)]);
    let statement = "SELECT role, text, is_output FROM llm_messages";
    check_everywhere(&world, &[(statement, &["user|Too long?|false"])]);
}
