//! Splits a message in the JSON of any provider or library into parts: texts, tool calls and results.
//!
//! Senders choose these values, so no shape is taken for granted. An unknown shape is kept as JSON.

use std::{borrow::Cow, collections::BTreeMap};

use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};

pub(super) const SYSTEM: &str = "system";
pub(super) const USER: &str = "user";
pub(super) const ASSISTANT: &str = "assistant";
const TOOL: &str = "tool";

/// A longer string in an image or a file is data, and is replaced by its length.
const MEDIA_STRING_BYTES_MAX: usize = 300;

/// The keys under which responses and frameworks keep their messages.
const WRAPPERS: [&str; 6] =
    ["message", "kwargs", "choices", "candidates", "generations", "messages"];

/// What a part of a message is.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub(super) enum Kind {
    Text,
    Reasoning,
    ToolCall,
    ToolResult,
    /// Content that is no text, such as an image.
    Media,
    /// JSON that cannot be read, mostly because an SDK has cut it.
    Raw,
}

impl Kind {
    /// Returns the value of the column `kind`.
    pub(super) fn name(self) -> &'static str {
        match self {
            Self::Text => "text",
            Self::Reasoning => "reasoning",
            Self::ToolCall => "tool_call",
            Self::ToolResult => "tool_result",
            Self::Media => "media",
            Self::Raw => "raw",
        }
    }
}

/// One row of `llm_messages`, without the call in which it has appeared.
#[derive(Debug, Clone, Hash, Serialize, Deserialize)]
pub(super) struct Part {
    pub(super) role: String,
    pub(super) kind: Kind,
    /// The text, the arguments of a tool call, or the result.
    pub(super) text: String,
    pub(super) tool: Option<String>,
    /// The id that joins a tool call with its result.
    pub(super) id: Option<String>,
}

impl Part {
    pub(super) fn new(role: &str, kind: Kind, text: String) -> Self {
        Self { role: role.to_owned(), kind, text, tool: None, id: None }
    }

    /// Estimates the memory of the part in a map.
    pub(super) fn bytes(&self) -> usize {
        let names = self.tool.iter().chain(&self.id).map(String::len);
        2 * size_of::<Self>() + self.role.len() + self.text.len() + names.sum::<usize>()
    }
}

type Object = Map<String, Value>;

/// Returns true if `text` begins like a JSON object, or like a list of messages.
pub(super) fn looks_like_json(text: &str) -> bool {
    let mut signs = text.chars().filter(|sign| !sign.is_whitespace());
    matches!(
        (signs.next(), signs.next()),
        (Some('{'), Some('"' | '}')) | (Some('['), Some('{' | '[' | '"' | ']'))
    )
}

/// Returns the parts of a message, or of a list of messages. `role` is for those that name none.
pub(super) fn parts_of(message: &Value, role: &str) -> Vec<Part> {
    let mut parts = Vec::new();
    add_message(message, role, &mut parts);
    parts
}

fn add_message(message: &Value, usual_role: &str, parts: &mut Vec<Part>) {
    let message = unquoted(message);
    let fields = match &*message {
        Value::Object(fields) => fields,
        Value::Array(items) => {
            return items.iter().for_each(|item| add_message(item, usual_role, parts));
        }
        other => return add_text(usual_role, Kind::Text, text_of(other), parts),
    };
    let role = role_of(fields).unwrap_or(usual_role);
    // The Responses API has tool calls and their results in place of messages.
    if let Some(part) = typed_part(fields, role).filter(|_| !fields.contains_key("role")) {
        return add_part(part, parts);
    }
    let is_response = !fields.contains_key("role") && !fields.contains_key("content");
    let inner = first(fields, &WRAPPERS)
        .or_else(|| first(fields, &["output", "data"]).filter(|_| is_response))
        .or_else(|| fields.get("content").filter(|content| content.get("parts").is_some()));
    if let Some(inner) = inner {
        return add_message(inner, role, parts);
    }
    let own = parts_of_fields(fields, role);
    let is_message = ["role", "content", "parts"].iter().any(|key| fields.contains_key(*key));
    let is_empty = fields.is_empty() || fields.contains_key("finish_reason");
    if own.is_empty() && !is_message && !is_empty {
        add_text(role, Kind::Text, text_of(&message), parts);
    }
    parts.extend(own);
}

fn parts_of_fields(fields: &Object, role: &str) -> Vec<Part> {
    let mut parts = Vec::new();
    add_text(role, Kind::Reasoning, text_in(fields, &["reasoning_content"]), &mut parts);
    let content = first(fields, &["parts", "contents", "content", "text"]);
    if let Some(content) = content {
        add_content(content, role, &mut parts);
    }
    if role == TOOL {
        let id = name_in(fields, &["tool_call_id", "toolCallId", "id"]);
        // An empty result is a result too.
        if parts.is_empty() && id.is_some() {
            parts.push(Part::new(TOOL, Kind::Text, String::new()));
        }
        for part in parts.iter_mut().filter(|part| part.kind == Kind::Text) {
            part.kind = Kind::ToolResult;
            part.tool = name_in(fields, &["name"]);
            part.id.clone_from(&id);
        }
    }
    add_text(role, Kind::Text, text_in(fields, &["refusal"]), &mut parts);
    if let Some(calls) = first(fields, &["tool_calls", "function_call"]) {
        for call in items_of(&unquoted(calls)) {
            match &*unquoted(call) {
                Value::Object(call) => add_part(tool_call(call), &mut parts),
                other => add_text(role, Kind::Raw, text_of(other), &mut parts),
            }
        }
    }
    if let Some(name) = name_in(fields, &["function_call_name"]) {
        let arguments = text_in(fields, &["function_call_arguments_json"]);
        parts.push(Part { tool: Some(name), ..Part::new(ASSISTANT, Kind::ToolCall, arguments) });
    }
    parts
}

fn add_content(content: &Value, role: &str, parts: &mut Vec<Part>) {
    // A text may be JSON of any kind, such as the result of a tool. Only a list of parts is split.
    let parsed = match content.as_str() {
        Some(text) if text.starts_with('[') && text.contains("\"type\"") => unquoted(content),
        _ => Cow::Borrowed(content),
    };
    let typed = |item: &Value| {
        let fields = item.get("message_content").unwrap_or(item).as_object()?;
        // OpenInference has the type of a tool call in one field, and the call in another.
        typed_part(
            item.as_object().filter(|it| it.contains_key("tool_call")).unwrap_or(fields),
            role,
        )
    };
    let items = items_of(&parsed);
    let found: Vec<Option<Part>> = items.iter().map(|&item| typed(item)).collect();
    let is_data = content.is_string() || role == TOOL;
    if is_data && (found.is_empty() || found.iter().any(Option::is_none)) {
        return add_text(role, Kind::Text, text_of(content), parts);
    }
    for (item, part) in items.into_iter().zip(found) {
        add_part(part.unwrap_or_else(|| Part::new(role, Kind::Text, text_of(item))), parts);
    }
}

/// Reads a part that says what it is, by its `type` or by its only key.
fn typed_part(fields: &Object, role: &str) -> Option<Part> {
    let nested = |keys: &[&str]| first(fields, keys).and_then(Value::as_object);
    let kind = fields.get("type").and_then(Value::as_str).unwrap_or_default();
    let is_bare = kind.is_empty() && first(fields, &["content", "message"]).is_none();
    if is_bare {
        if let Some(call) = nested(&["tool_call", "function_call", "functionCall", "toolUse"]) {
            return Some(tool_call(call));
        }
        if let Some(result) = nested(&["function_response", "functionResponse", "toolResult"]) {
            return Some(tool_result(result));
        }
    }
    let media = || Part::new(role, Kind::Media, text_of(&without_data(fields)));
    let said = |kind| {
        let text = text_in(fields, &["content", "text", "thinking", "summary", "refusal"]);
        Part::new(role, kind, text)
    };
    Some(match kind {
        "text" | "input_text" | "output_text" | "summary_text" | "refusal" => said(Kind::Text),
        "reasoning" | "thinking" | "redacted_thinking" => said(Kind::Reasoning),
        "tool_call" | "tool-call" | "tool_use" | "function_call" | "custom_tool_call"
        | "server_tool_use" | "server_tool_call" => tool_call(fields),
        "tool_call_response"
        | "tool_result"
        | "tool-result"
        | "function_call_output"
        | "custom_tool_call_output"
        | "server_tool_call_response" => tool_result(fields),
        "image" | "image_url" | "image-url" | "input_image" | "audio" | "input_audio" | "file"
        | "input_file" | "document" | "blob" | "binary" | "uri" => media(),
        _ if !is_bare => return None,
        _ if fields.get("thought") == Some(&Value::Bool(true)) => said(Kind::Reasoning),
        _ if fields.get("text").is_some_and(Value::is_string) => {
            // The result of a tool may have a field of this name among others.
            let has_others = fields.values().filter(|value| !value.is_null()).count() > 1;
            (role != TOOL || !has_others).then(|| said(Kind::Text))?
        }
        _ => nested(&["image", "inline_data", "inlineData", "file_data"]).map(|_| media())?,
    })
}

fn tool_call(outer: &Object) -> Part {
    let call = outer.get("tool_call").and_then(Value::as_object).unwrap_or(outer);
    let called = call.get("function").and_then(Value::as_object).unwrap_or(call);
    let arguments = first(called, &["arguments", "input", "args"]).map(text_of);
    Part {
        tool: name_in(called, &["name", "toolName"]),
        id: name_in(call, &["call_id", "toolCallId", "toolUseId", "id"]),
        ..Part::new(ASSISTANT, Kind::ToolCall, arguments.unwrap_or_default())
    }
}

fn tool_result(fields: &Object) -> Part {
    Part {
        tool: name_in(fields, &["name", "toolName"]),
        id: name_in(fields, &["call_id", "toolCallId", "toolUseId", "tool_use_id", "id"]),
        ..Part::new(
            TOOL,
            Kind::ToolResult,
            text_in(fields, &["response", "result", "output", "content"]),
        )
    }
}

/// Adds `part`. Neighbouring texts are joined, since a reply often returns as one string.
fn add_part(part: Part, parts: &mut Vec<Part>) {
    // Some libraries list a tool call twice: among the contents, and among the calls.
    let is_same = |known: &Part| {
        (known.kind, &known.id, &known.tool, &known.text)
            == (Kind::ToolCall, &part.id, &part.tool, &part.text)
    };
    let is_superfluous = match part.kind {
        Kind::ToolCall => part.id.is_some() && parts.iter().any(is_same),
        Kind::ToolResult => false,
        // The Responses API sends an empty list in place of hidden reasoning.
        Kind::Reasoning if part.text == "[]" => true,
        _ => part.text.trim().is_empty(),
    };
    if is_superfluous {
        return;
    }
    match parts.last_mut() {
        Some(last)
            if (last.kind, part.kind) == (Kind::Text, Kind::Text) && last.role == part.role =>
        {
            last.text.push('\n');
            last.text.push_str(&part.text);
        }
        _ => parts.push(part),
    }
}

fn add_text(role: &str, kind: Kind, text: String, parts: &mut Vec<Part>) {
    if !text.trim().is_empty() {
        parts.push(Part::new(role, kind, text));
    }
}

/// Returns the role of a message under its usual name. LangChain has it in `type`, or in `id`.
fn role_of(fields: &Object) -> Option<&str> {
    let named = fields.get("role").and_then(Value::as_str).filter(|role| !role.is_empty());
    let class = || fields.get("id")?.as_array()?.last()?.as_str();
    match named.or_else(class).or_else(|| fields.get("type")?.as_str())? {
        "system" | "developer" | "SystemMessage" => Some(SYSTEM),
        "user" | "human" | "HumanMessage" => Some(USER),
        "assistant" | "model" | "ai" | "AIMessage" | "AIMessageChunk" => Some(ASSISTANT),
        "tool" | "function" | "ToolMessage" => Some(TOOL),
        _ => named,
    }
}

/// Returns the first of `keys` that has a value.
fn first<'a>(fields: &'a Object, keys: &[&str]) -> Option<&'a Value> {
    keys.iter().find_map(|key| fields.get(*key).filter(|value| !value.is_null()))
}

fn name_in(fields: &Object, keys: &[&str]) -> Option<String> {
    first(fields, keys).map(text_of).filter(|name| !name.is_empty())
}

/// Returns the text of the first of `keys`, without the wrapping that only says that it is text.
fn text_in(fields: &Object, keys: &[&str]) -> String {
    let Some(value) = first(fields, keys) else { return String::new() };
    let unwrapped = |item: &Value| {
        let kind = item.get("type")?.as_str()?;
        let inner = first(item.as_object()?, &["text", "value", "content"])?;
        (kind.ends_with("text") || kind.ends_with("json")).then(|| text_of(inner))
    };
    let texts: Option<Vec<String>> = items_of(value).into_iter().map(unwrapped).collect();
    texts.filter(|texts| !texts.is_empty()).map_or_else(|| text_of(value), |texts| texts.join("\n"))
}

fn text_of(value: &Value) -> String {
    match value {
        Value::Null => String::new(),
        Value::String(text) => text.clone(),
        other => other.to_string(),
    }
}

/// Returns the items of a list, which numbered attributes give as an object with numbers as keys.
/// Any other value is the only item.
fn items_of(value: &Value) -> Vec<&Value> {
    match value {
        Value::Array(items) => items.iter().collect(),
        Value::Object(fields) if !fields.is_empty() => {
            let numbered = fields.iter().map(|(key, item)| Some((key.parse::<u32>().ok()?, item)));
            match numbered.collect::<Option<BTreeMap<u32, &Value>>>() {
                Some(items) => items.into_values().collect(),
                None => vec![value],
            }
        }
        _ => vec![value],
    }
}

/// Returns the value that a string of JSON spells. Other values stay as they are.
fn unquoted(value: &Value) -> Cow<'_, Value> {
    let json = value.as_str().filter(|text| looks_like_json(text));
    json.and_then(|json| serde_json::from_str(json).ok()).map_or(Cow::Borrowed(value), Cow::Owned)
}

fn without_data(fields: &Object) -> Value {
    let short = |value: &Value| match value {
        Value::String(text) if text.len() > MEDIA_STRING_BYTES_MAX => {
            Value::String(format!("({} characters)", text.len()))
        }
        Value::Object(inner) => without_data(inner),
        other => other.clone(),
    };
    Value::Object(fields.iter().map(|(key, value)| (key.clone(), short(value))).collect())
}
