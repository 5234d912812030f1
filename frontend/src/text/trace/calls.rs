//! Says which statements or URLs are behind an operation whose name is only `SELECT` or `GET`.

use std::{
    cmp::Reverse,
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use skein_base::conventions::{PORT, STATEMENT, TARGET, URL, split_port};
use skein_proto::otlp::{common::v1::any_value::Value, trace::v1::span::SpanKind};

use super::tree::Node;
use crate::text::table::{duration, grouped};

/// The attributes that say which call a span is.
const CALL_KEYS: [&str; 4] = [STATEMENT[0], STATEMENT[1], URL[0], URL[1]];

/// Calls with the same statement, or with URLs that differ only in their ids.
#[derive(Default)]
struct Calls<'a> {
    texts: BTreeSet<&'a str>,
    count: u64,
    critical_nanos: u64,
}

/// Returns the statement or URL that took most of the time of an operation, and how often it was
/// called. If other calls of the operation took time too, it begins with its own time. Returns None
/// if the spans have no statement or URL, or if their name says the same.
pub(super) fn slowest_call(nodes: &[Node<'_>], service: &str, name: &str) -> Option<String> {
    let (mut all, mut nanos): (BTreeMap<String, Calls<'_>>, u64) = (BTreeMap::new(), 0);
    for node in nodes.iter().filter(|node| node.service == service && node.span.name == name) {
        nanos += node.critical_nanos;
        if let Some(text) = text_of(node) {
            let calls = all.entry(without_ids(text)).or_default();
            calls.texts.insert(text);
            calls.count += 1;
            calls.critical_nanos += node.critical_nanos;
        }
    }
    let (pattern, calls) = all.iter().min_by_key(|(_, calls)| Reverse(calls.critical_nanos))?;
    let text = if calls.texts.len() == 1 { calls.texts.first()? } else { pattern.as_str() };
    let text = text.split_whitespace().collect::<Vec<_>>().join(" ");
    let part = match calls.critical_nanos {
        own if own < nanos => format!("{} in ", duration(Duration::from_nanos(own))),
        _ => String::new(),
    };
    match calls.count {
        _ if text == name => None,
        1 => Some(format!("{part}{text}")),
        count => Some(format!("{part}{} × {text}", grouped(count))),
    }
}

/// Returns the host and the port that a client span calls.
pub(super) fn peer<'a>(node: &Node<'a>) -> Option<(&'a str, Option<u16>)> {
    if node.span.kind != SpanKind::Client as i32 {
        return None;
    }
    let address = TARGET.iter().find_map(|(key, form)| form.name(text(node, key)?))?;
    let (host, port) = split_port(address);
    let number = |key: &&str| match value(node, key)? {
        Value::IntValue(port) => u16::try_from(*port).ok(),
        _ => None,
    };
    Some((host, port.or_else(|| PORT.iter().find_map(number))))
}

fn text_of<'a>(node: &Node<'a>) -> Option<&'a str> {
    CALL_KEYS.iter().find_map(|key| text(node, key))
}

fn text<'a>(node: &Node<'a>, key: &str) -> Option<&'a str> {
    match value(node, key)? {
        Value::StringValue(text) => Some(text.trim()).filter(|text| !text.is_empty()),
        _ => None,
    }
}

fn value<'a>(node: &Node<'a>, key: &str) -> Option<&'a Value> {
    let found = node.span.attributes.iter().find(|attribute| attribute.key == key)?;
    found.value.as_ref()?.value.as_ref()
}

/// Returns a URL with `*` for its query and for each part of its path that looks like an id. Returns
/// other texts as they are.
fn without_ids(text: &str) -> String {
    if !text.starts_with("http://") && !text.starts_with("https://") {
        return text.to_owned();
    }
    let (path, query) = text.split_once('?').map_or((text, ""), |(path, _)| (path, "?*"));
    let is_id = |part: &str| {
        part.contains(|c: char| c.is_ascii_digit())
            && part.chars().all(|c| c.is_ascii_hexdigit() || c == '-')
    };
    let parts: Vec<&str> =
        path.split('/').map(|part| if is_id(part) { "*" } else { part }).collect();
    parts.join("/") + query
}
