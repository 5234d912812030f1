//! Looks up the attributes that say where a span ran, what it asked for and why it failed.

use std::cmp::Ordering;

use hashbrown::HashMap;
use skein_base::conventions;

use crate::{
    spans::{AttributeId, Key, Row, Spans, Value},
    wording,
};

/// gRPC's statuses in the order of their numbers, each with the equivalent HTTP status code.
const RPC_STATUSES: [(&str, i64); 17] = [
    ("OK", 200),
    ("CANCELLED", 499),
    ("UNKNOWN", 500),
    ("INVALID_ARGUMENT", 400),
    ("DEADLINE_EXCEEDED", 504),
    ("NOT_FOUND", 404),
    ("ALREADY_EXISTS", 409),
    ("PERMISSION_DENIED", 403),
    ("RESOURCE_EXHAUSTED", 429),
    ("FAILED_PRECONDITION", 400),
    ("ABORTED", 409),
    ("OUT_OF_RANGE", 400),
    ("UNIMPLEMENTED", 501),
    ("INTERNAL", 500),
    ("UNAVAILABLE", 503),
    ("DATA_LOSS", 500),
    ("UNAUTHENTICATED", 401),
];

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Label {
    Version,
    Pod,
    Node,
    Zone,
    Port,
    SocketPort,
    Url,
    Path,
    Method,
    UserAgent,
    Statement,
    HttpStatus,
    RpcStatus,
    DatabaseSystem,
    DatabaseName,
    DatabaseOperation,
    Collection,
    MessagingSystem,
    Queue,
    Partition,
    /// The message or type of an error.
    Reason,
}

impl Label {
    fn bit(self) -> u32 {
        1 << (self as u32)
    }
}

/// If a span has several keys of a label, the first one counts.
pub(crate) fn keys() -> Vec<(Label, Key<'static>)> {
    let of_resources: [(Label, &[&'static str]); 4] = [
        (Label::Version, &conventions::VERSION),
        (Label::Pod, &conventions::POD),
        (Label::Node, &conventions::NODE),
        (Label::Zone, &conventions::ZONE),
    ];
    let of_spans: [(Label, &[&'static str]); 17] = [
        (Label::Port, &conventions::PORT),
        (Label::Url, &conventions::URL),
        (Label::Path, &conventions::PATH),
        (Label::Method, &conventions::HTTP_METHOD),
        (Label::UserAgent, &conventions::USER_AGENT),
        (Label::Statement, &conventions::STATEMENT),
        (Label::HttpStatus, &conventions::HTTP_STATUS),
        (Label::DatabaseSystem, &conventions::DATABASE_SYSTEM),
        (Label::Queue, &conventions::QUEUE),
        (Label::Queue, &conventions::ROUTING_KEY),
        (Label::Partition, &conventions::PARTITION),
        (Label::SocketPort, &[conventions::SOCKET_PORT]),
        (Label::RpcStatus, &conventions::RPC_STATUS),
        (Label::DatabaseName, &conventions::DATABASE_NAME),
        (Label::DatabaseOperation, &conventions::DATABASE_OPERATION),
        (Label::Collection, &conventions::COLLECTION),
        (Label::MessagingSystem, &conventions::MESSAGING_SYSTEM),
    ];
    let mut keys = vec![
        (Label::Reason, Key::StatusMessage),
        (Label::Reason, Key::Event("exception.message")),
        (Label::Reason, Key::Span("error.type")),
        (Label::Reason, Key::Event("exception.type")),
    ];
    for (label, names) in of_resources {
        keys.extend(names.iter().map(|&name| (label, Key::Resource(name))));
    }
    for (label, names) in of_spans {
        keys.extend(names.iter().map(|&name| (label, Key::Span(name))));
    }
    keys
}

/// Looks up the labels of spans.
pub(crate) struct Labels<'a> {
    spans: &'a Spans,
    /// Per attribute: its label, and its index in [`keys`]. A placeholder comes last.
    keys: Vec<Option<(Label, u8)>>,
    /// One bit for each label that any span has. A search for another label need not read the span.
    present: u32,
}

impl<'a> Labels<'a> {
    pub(crate) fn new(spans: &'a Spans) -> Self {
        let (keys, mut known) = (keys(), HashMap::new());
        let index = |id: AttributeId| {
            let found: Option<(Label, u8)> =
                *known.entry(spans.stored_key(id)).or_insert_with(|| {
                    let at = keys.iter().position(|it| it.1 == spans.key(id))?;
                    Some((keys[at].0, at as u8))
                });
            let (label, at) = found?;
            let is_vague =
                matches!(spans.value(id), Value::Text(it) if wording::is_placeholder(it));
            Some((label, if is_vague { u8::MAX } else { at }))
        };
        let keys: Vec<Option<(Label, u8)>> =
            (0..spans.attribute_count()).map(AttributeId).map(index).collect();
        let present = keys.iter().flatten().fold(0_u32, |bits, it| bits | it.0.bit());
        Self { spans, keys, present }
    }

    fn all(&self, row: &Row, label: Label) -> impl Iterator<Item = (u8, AttributeId)> {
        let is_present = self.present & label.bit() != 0;
        let ids: &[AttributeId] = if is_present { self.spans.attributes_of(row) } else { &[] };
        ids.iter().filter_map(move |&id| match self.keys[id.0 as usize] {
            Some((own, at)) if own == label => Some((at, id)),
            _ => None,
        })
    }

    pub(crate) fn attribute(&self, row: &Row, label: Label) -> Option<AttributeId> {
        self.all(row, label).min_by(|&a, &b| self.precedence(a, b)).map(|(_, id)| id)
    }

    /// Orders attributes by their keys. Only a tie reads their texts, which usually misses the CPU cache.
    fn precedence(&self, one: (u8, AttributeId), other: (u8, AttributeId)) -> Ordering {
        let value = |id: AttributeId| (self.text_of(id), id);
        one.0.cmp(&other.0).then_with(|| value(one.1).cmp(&value(other.1)))
    }

    /// Returns the attribute that best says why a span has failed.
    pub(crate) fn reason(&self, row: &Row) -> Option<AttributeId> {
        let labels = [Label::Reason, Label::RpcStatus, Label::HttpStatus];
        labels.into_iter().find_map(|it| self.attribute(row, it))
    }

    /// If an attribute is a gRPC status, returns its name and the equivalent HTTP status code.
    pub(crate) fn rpc_status(&self, id: AttributeId) -> Option<(&'static str, i64)> {
        self.keys[id.0 as usize].filter(|it| it.0 == Label::RpcStatus)?;
        let number = match self.spans.value(id) {
            Value::Int(number) => usize::try_from(number).ok(),
            Value::Text(text) => RPC_STATUSES
                .iter()
                .position(|it| it.0.eq_ignore_ascii_case(text))
                .or(text.parse().ok()),
            _ => None,
        };
        RPC_STATUSES.get(number?).copied()
    }

    /// Returns the HTTP status code of a span, or the equivalent of its gRPC status.
    pub(crate) fn status(&self, row: &Row) -> Option<i64> {
        let of_rpc = self.attribute(row, Label::RpcStatus).and_then(|it| self.rpc_status(it));
        of_rpc.map(|it| it.1).or_else(|| self.number(row, Label::HttpStatus))
    }

    /// Returns the route template of a server span. Unlike a path, it has no personal data.
    pub(crate) fn route(&self, row: &Row) -> Option<&'a str> {
        let id = self.attribute(row, Label::Path)?;
        self.text_of(id).filter(|_| self.spans.key(id) == Key::Span(conventions::PATH[0]))
    }

    /// Returns the texts of all keys of a label, in the order of the keys.
    pub(crate) fn texts(&self, row: &Row, label: Label) -> Vec<&'a str> {
        let mut all: Vec<_> = self.all(row, label).collect();
        all.sort_unstable_by(|&a, &b| self.precedence(a, b));
        all.into_iter().filter_map(|it| self.text_of(it.1)).collect()
    }

    /// Zipkin and some proxies send numbers as text.
    pub(crate) fn number(&self, row: &Row, label: Label) -> Option<i64> {
        match self.spans.value(self.attribute(row, label)?) {
            Value::Int(number) => Some(number),
            Value::Text(text) => text.parse().ok(),
            _ => None,
        }
    }

    pub(crate) fn text(&self, row: &Row, label: Label) -> Option<&'a str> {
        self.text_of(self.attribute(row, label)?)
    }

    fn text_of(&self, id: AttributeId) -> Option<&'a str> {
        match self.spans.value(id) {
            Value::Text(text) if !text.is_empty() => Some(text),
            _ => None,
        }
    }
}

/// Clears the error status of the calls whose driver reports an ordinary result as an error.
pub(crate) fn clear_false_errors(spans: &mut Spans) {
    let labels = Labels::new(spans);
    let is_false = |row: &Row| {
        row.failed
            && row.kind == crate::Kind::Client
            && labels.status(row).is_none()
            && labels.text(row, Label::Reason).and_then(wording::ordinary_result).is_some()
    };
    let found: Vec<usize> = (0..spans.len()).filter(|&at| is_false(&spans.rows[at])).collect();
    found.into_iter().for_each(|at| spans.rows[at].failed = false);
}
