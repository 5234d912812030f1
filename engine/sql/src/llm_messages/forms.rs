//! Finds the messages of a span in whichever form its library has recorded them: as a JSON list, as
//! numbered attributes, as events, or as the whole request and response.
//!
//! Each distinct message is parsed once. In a JSON list, the reader also remembers which message
//! followed which, so a repeated history is recognised by hashing its bytes, without reading its JSON.

use std::{
    collections::BTreeMap,
    hash::{Hash, Hasher},
};

use hashbrown::HashMap;
use serde::de::IgnoredAny;
use serde_json::{Value, json};
use twox_hash::XxHash64;

use super::parts::{ASSISTANT, Kind, Part, SYSTEM, USER, looks_like_json, parts_of};
use crate::{
    llm_spans::{SpanTexts, Wanted},
    llm_usage::reply_of_step,
};

/// The attributes of the messages that go into a call, or come out of it.
struct Side {
    /// The role of a message that names none.
    role: &'static str,
    lists: &'static [&'static str],
    /// The prefixes of numbered attributes.
    numbered: [&'static str; 2],
    /// The attributes with the whole request or response.
    bodies: &'static [&'static str],
}

const INPUT: Side = Side {
    role: USER,
    lists: &["gen_ai.input.messages", "ai.prompt.messages", AGENT_HISTORY],
    numbered: ["gen_ai.prompt.", "llm.input_messages."],
    bodies: &[
        "gen_ai.prompt",
        "llm.prompts",
        "ai.prompt",
        "langfuse.observation.input",
        "input.value",
    ],
};
const OUTPUT: Side = Side {
    role: ASSISTANT,
    lists: &["gen_ai.output.messages"],
    numbered: ["gen_ai.completion.", "llm.output_messages."],
    bodies: &["gen_ai.completion", "langfuse.observation.output", "output.value"],
};
/// The attribute in which Pydantic AI repeats the history on the span of an agent. The span of a failed call
/// has no messages.
pub const AGENT_HISTORY: &str = "pydantic_ai.all_messages";
const INSTRUCTIONS: &str = "gen_ai.system_instructions";
/// The reply in Vercel's attributes: reasoning, text, structured output and tool calls.
const VERCEL_REPLY: [&str; 4] =
    ["ai.response.reasoning", "ai.response.text", "ai.response.object", "ai.response.toolCalls"];
/// The attribute in which older versions of Pydantic AI list their events.
const LISTED_EVENTS: &str = "events";
/// The attributes in which an event has the body of its log record.
const EVENT_BODIES: [&str; 2] = ["log.body", "gen_ai.event.content"];

/// The fields of a request with its messages, and with its system prompt.
const REQUEST_MESSAGES: [&str; 4] = ["messages", "input", "contents", "prompt"];
const REQUEST_INSTRUCTIONS: [&str; 4] =
    ["system", "instructions", "system_instruction", "systemInstruction"];

/// The signs between the values of JSON lists and objects.
const SEPARATORS: [char; 6] = [',', ':', ' ', '\n', '\r', '\t'];
/// The key of an attribute is split into at most this many levels.
const KEY_LEVELS_MAX: usize = 12;
/// The memory for remembering one message, without its parts.
const MESSAGE_BYTES: usize = 128;

/// The parts of spans that may have messages.
pub(super) const MESSAGES: Wanted = Wanted { is_key: is_message_key, has_events: true };

/// Returns true if the span attribute `key` has messages, or a piece of one.
pub fn is_message_key(key: &str) -> bool {
    let is_of = |side: &Side| {
        side.lists.contains(&key)
            || side.bodies.contains(&key)
            || side.numbered.iter().any(|prefix| numbered(key, prefix).is_some())
    };
    [INSTRUCTIONS, LISTED_EVENTS].contains(&key)
        || VERCEL_REPLY.contains(&key)
        || is_of(&INPUT)
        || is_of(&OUTPUT)
}

/// Returns the role of the message in an event of this name, and true if the model has returned it.
pub fn message_event(name: &str) -> Option<(&str, bool)> {
    match name.strip_prefix("gen_ai.")? {
        "choice" => Some((ASSISTANT, true)),
        other => Some((other.strip_suffix(".message")?, false)),
    }
}

/// Splits `prefix.3.content` into 3 and `content`.
fn numbered<'a>(key: &'a str, prefix: &str) -> Option<(u32, &'a str)> {
    let (number, field) = key.strip_prefix(prefix)?.split_once('.')?;
    Some((number.parse().ok()?, field))
}

/// The messages of one call, as hashes of their parts.
#[derive(Debug, Default)]
pub(super) struct Exchange {
    pub(super) input: Vec<u64>,
    pub(super) output: Vec<u64>,
    /// True if the end of the input may be missing.
    pub(super) is_cut: bool,
}

impl Exchange {
    /// Estimates the memory.
    pub(super) fn bytes(&self) -> usize {
        size_of::<Self>() + 2 * (self.input.len() + self.output.len()) * size_of::<u64>()
    }
}

/// Reads the messages of many spans, and keeps each distinct part once.
#[derive(Debug, Default)]
pub(super) struct MessageReader {
    /// The parts by their hashes.
    pub(super) parts: HashMap<u64, Part>,
    /// The parts of each message, by the hash of its recorded form.
    messages: HashMap<u64, Vec<u64>>,
    /// For a message in a JSON list: the length and the hash of the one that last followed it.
    following: HashMap<u64, (usize, u64)>,
    /// The memory of all this.
    pub(super) bytes: usize,
}

impl MessageReader {
    /// Returns the messages of a span. `has_dropped` says that its SDK has dropped attributes.
    pub(super) fn exchange(&mut self, span: &SpanTexts<'_>, has_dropped: bool) -> Exchange {
        let mut input = Vec::new();
        if let Some(instructions) = span.get(INSTRUCTIONS) {
            self.attribute(instructions, SYSTEM, &mut input);
        }
        let (messages, is_cut) = self.side(span, &INPUT, has_dropped);
        input.extend(messages);
        let (output, _) = self.side(span, &OUTPUT, has_dropped);
        Exchange { input, output, is_cut }
    }

    /// Replaces the messages of a call that the SDK has cut by the history and the reply in the bodies
    /// of the framework's `step` above it. That history has no system prompt, so the call's own stays.
    pub(super) fn complete(&mut self, exchange: &mut Exchange, step: &SpanTexts<'_>) {
        let mut history = Vec::new();
        if let Some(state) = INPUT.bodies.iter().find_map(|key| step.get(key)) {
            self.request(state.trim_start(), &mut history);
        }
        if !history.is_empty() {
            exchange.input.retain(|hash| self.parts[hash].role == SYSTEM);
            exchange.input.extend(history);
            exchange.is_cut = false;
        }
        if let Some(reply) = OUTPUT.bodies.iter().find_map(|key| reply_of_step(step.get(key)?)) {
            exchange.output = self.keep(parts_of(&reply, ASSISTANT));
        }
    }

    /// Returns the parts of the first form that has any, and true if their end is missing.
    fn side(&mut self, span: &SpanTexts<'_>, side: &Side, has_dropped: bool) -> (Vec<u64>, bool) {
        let mut found = self.first_attribute(span, side.lists, side.role);
        let mut is_cut = false;
        for prefix in side.numbered {
            if found.is_empty() {
                is_cut = self.numbered(span, prefix, side.role, has_dropped, &mut found);
                // The body is a single attribute, so the SDK's limit has left it whole.
                if has_dropped && !found.is_empty() {
                    let whole = self.first_attribute(span, side.bodies, side.role);
                    if whole.len() >= found.len() {
                        return (whole, false);
                    }
                }
            }
        }
        if found.is_empty() {
            self.events(span, side.role == ASSISTANT, &mut found);
        }
        if found.is_empty() && side.role == ASSISTANT {
            let [reasoning, text, object, calls] = VERCEL_REPLY.map(|key| span.get(key));
            let content = text.or(object);
            let reply =
                json!({ "reasoning_content": reasoning, "content": content, "tool_calls": calls });
            found = self.keep(parts_of(&reply, ASSISTANT));
        }
        if found.is_empty() {
            return (self.first_attribute(span, side.bodies, side.role), false);
        }
        (found, is_cut)
    }

    fn first_attribute(&mut self, span: &SpanTexts<'_>, keys: &[&str], role: &str) -> Vec<u64> {
        let mut found = Vec::new();
        for text in keys.iter().filter_map(|key| span.get(key)) {
            if found.is_empty() {
                self.attribute(text, role, &mut found);
            }
        }
        found
    }

    /// Reads a list of messages, a request, a response or a plain text.
    fn attribute(&mut self, text: &str, role: &str, found: &mut Vec<u64>) {
        if !looks_like_json(text) {
            return self.message(hash_of(&(role, text)), found, || {
                vec![Part::new(role, Kind::Text, text.to_owned())]
            });
        }
        let json = text.trim_start();
        if json.starts_with('[') {
            self.list(json, role, found);
            return;
        }
        let before = found.len();
        if role == USER {
            self.request(json, found);
        }
        if found.len() == before {
            self.json(json, hash_of(&(role, json)), role, found);
        }
    }

    /// Reads the JSON list with which `json` begins. Returns the text after it, or None if it is cut.
    fn list<'a>(&mut self, json: &'a str, role: &str, found: &mut Vec<u64>) -> Option<&'a str> {
        let mut rest = json.strip_prefix('[')?;
        let mut previous = hash_of(role);
        loop {
            rest = rest.trim_start_matches(SEPARATORS);
            if let Some(after) = rest.strip_prefix(']') {
                return Some(after);
            }
            let hashed = |length: usize| Some((length, hash_of(&(role, rest.get(..length)?))));
            let expected = self.following.get(&previous).copied();
            let next = expected
                .filter(|&expected| hashed(expected.0) == Some(expected))
                .or_else(|| hashed(value_length(rest)?));
            let Some((length, hash)) = next else {
                self.json(rest, hash_of(&(role, rest)), role, found);
                return None;
            };
            self.following.insert(previous, (length, hash));
            self.json(&rest[..length], hash, role, found);
            previous = hash;
            rest = &rest[length..];
        }
    }

    /// Reads the body of a request, as far as it is JSON. Its system prompt comes first.
    fn request(&mut self, json: &str, found: &mut Vec<u64>) {
        let mut messages = Vec::new();
        let mut rest = json.strip_prefix('{');
        while let Some(fields) = rest {
            rest = self.request_field(fields, found, &mut messages);
        }
        found.extend(messages);
    }

    /// Reads the first of `fields`, and returns the others.
    fn request_field<'a>(
        &mut self,
        fields: &'a str,
        instructions: &mut Vec<u64>,
        messages: &mut Vec<u64>,
    ) -> Option<&'a str> {
        let (key, rest) = first_value(fields)?;
        let key = key.trim_matches('"');
        let rest = rest.trim_start_matches(SEPARATORS);
        if REQUEST_MESSAGES.contains(&key) && rest.starts_with('[') {
            return self.list(rest, USER, messages);
        }
        let (value, rest) = first_value(rest)?;
        if REQUEST_MESSAGES.contains(&key) {
            self.json(value, hash_of(&(USER, value)), USER, messages);
        } else if REQUEST_INSTRUCTIONS.contains(&key) {
            self.json(value, hash_of(&(SYSTEM, value)), SYSTEM, instructions);
        }
        Some(rest)
    }

    /// Reads the attributes `prefix.N.…`. Returns true if the SDK may have cut off the last messages.
    fn numbered(
        &mut self,
        span: &SpanTexts<'_>,
        prefix: &str,
        role: &str,
        has_dropped: bool,
        found: &mut Vec<u64>,
    ) -> bool {
        let mut messages = BTreeMap::<u32, Vec<(&str, &str)>>::new();
        for (key, text) in &span.attributes {
            if let Some((number, field)) = numbered(key, prefix) {
                messages.entry(number).or_default().push((field, &**text));
            }
        }
        // An SDK drops the oldest attributes, the newest, or both. Only a reply shows that the newest are
        // there. If the oldest are, the cut is certainly at the end, and the message there is partial.
        let is_reply = |key: &str| OUTPUT.numbered.iter().any(|prefix| key.starts_with(prefix));
        let is_cut = has_dropped
            && !messages.is_empty()
            && !span.attributes.iter().any(|(key, _)| is_reply(key));
        if is_cut && messages.contains_key(&0) && messages.len() > 1 {
            messages.pop_last();
        }
        if has_dropped && role == USER {
            messages.retain(|_, fields| fields.iter().any(|(key, _)| key.ends_with("role")));
        }
        for mut fields in messages.into_values() {
            fields.sort_unstable();
            self.message(hash_of(&(role, &fields)), found, || parts_of(&nested(&fields), role));
        }
        is_cut
    }

    /// Reads the events with the replies of the model, or those with its input.
    fn events(&mut self, span: &SpanTexts<'_>, wants_output: bool, found: &mut Vec<u64>) {
        let is_wanted = |(_, is_output): &(&str, bool)| *is_output == wants_output;
        for (name, attributes) in &span.events {
            let Some((role, _)) = message_event(name).filter(is_wanted) else { continue };
            let fields: Vec<(&str, &str)> =
                attributes.iter().map(|(key, text)| (&**key, &**text)).collect();
            match fields.iter().find(|(key, _)| EVENT_BODIES.contains(key)) {
                Some(&(_, body)) if looks_like_json(body) => {
                    self.json(body, hash_of(&(role, body)), role, found);
                }
                Some(&(_, body)) => self.attribute(body, role, found),
                None => {
                    // Without the capture of contents, an event has only other attributes.
                    let mut message = nested(&fields);
                    if let Value::Object(fields) = &mut message {
                        fields.entry("role").or_insert_with(|| role.into());
                    }
                    found.extend(self.keep(parts_of(&message, role)));
                }
            }
        }
        let listed =
            span.get(LISTED_EVENTS).and_then(|it| serde_json::from_str::<Vec<Value>>(it).ok());
        for event in listed.unwrap_or_default() {
            let name = event["event.name"].as_str().unwrap_or_default();
            if let Some((role, _)) = message_event(name).filter(is_wanted) {
                found.extend(self.keep(parts_of(&event, role)));
            }
        }
    }

    /// Reads one message in JSON.
    fn json(&mut self, json: &str, hash: u64, role: &str, found: &mut Vec<u64>) {
        self.message(hash, found, || match serde_json::from_str::<Value>(json) {
            Ok(message) => parts_of(&message, role),
            Err(_) if json.is_empty() => Vec::new(),
            Err(_) => vec![Part::new(role, Kind::Raw, json.to_owned())],
        });
    }

    /// Adds the parts of the message with this `hash` to `found`. Parses it if it is new.
    fn message(&mut self, hash: u64, found: &mut Vec<u64>, parse: impl FnOnce() -> Vec<Part>) {
        if let Some(known) = self.messages.get(&hash) {
            return found.extend(known);
        }
        let parts = self.keep(parse());
        found.extend(&parts);
        self.bytes += MESSAGE_BYTES;
        self.messages.insert(hash, parts);
    }

    /// Stores the new ones of `parts`, and returns the hashes of all.
    fn keep(&mut self, parts: Vec<Part>) -> Vec<u64> {
        let mut hashes = Vec::with_capacity(parts.len());
        for part in parts {
            let hash = hash_of(&part);
            if !self.parts.contains_key(&hash) {
                self.bytes += part.bytes();
                self.parts.insert(hash, part);
            }
            hashes.push(hash);
        }
        hashes
    }
}

/// Returns a hash that is the same in all processes of a cluster.
pub(crate) fn hash_of<T: Hash + ?Sized>(value: &T) -> u64 {
    let mut hasher = XxHash64::with_seed(0);
    value.hash(&mut hasher);
    hasher.finish()
}

/// Returns the length of the JSON value with which `json` begins.
fn value_length(json: &str) -> Option<usize> {
    let mut values = serde_json::Deserializer::from_str(json).into_iter::<IgnoredAny>();
    values.next()?.ok()?;
    Some(values.byte_offset())
}

/// Splits `json` after its first value. Separators before the value are skipped.
fn first_value(json: &str) -> Option<(&str, &str)> {
    let json = json.trim_start_matches(SEPARATORS);
    json.split_at_checked(value_length(json)?)
}

/// Turns keys with dots into nested objects: `a.0.b` becomes `{"a": {"0": {"b": …}}}`.
fn nested(fields: &[(&str, &str)]) -> Value {
    let mut root = json!({});
    for &(key, text) in fields {
        let mut place = &mut root;
        for level in key.splitn(KEY_LEVELS_MAX, '.') {
            if !place.is_object() {
                *place = json!({});
            }
            place = &mut place[level];
        }
        *place = text.into();
    }
    root
}
