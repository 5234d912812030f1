//! Spans of Jaeger, mapped as the collector's Jaeger receiver maps them.
//!
//! | module | reads |
//! |---|---|
//! | [`json`] | answers of Jaeger's API, which its UI saves too, and single spans |
//! | [`protobuf`] | `jaeger.api_v2.PostSpansRequest` |
//! | [`thrift`] | `jaeger.thrift`'s `Batch`, and the messages that agents receive |
//!
//! | Jaeger | OTLP |
//! |---|---|
//! | process | resource; `hostname` is `host.name`, `jaeger.version` is `opencensus.exporterversion` |
//! | parent id, else first reference `CHILD_OF`, else `FOLLOWS_FROM`, of the same trace | parent |
//! | references, except a `CHILD_OF` to the parent | links |
//! | tags `span.kind`, `otel.scope.name`, `otel.scope.version`, `w3c.tracestate` | kind, scope, trace state |
//! | tags `error`, `otel.status_code`, `http.status_code`, in this order | status |
//! | logs | events, named by their field `event` |
//! | flags | nothing: they only say that the span is to be sent |
//! | warnings | attribute `@jaeger@warnings`, a list, as Jaeger 2 has it |

pub mod json;
pub mod protobuf;
pub mod thrift;

use std::borrow::Cow;

use skein_proto::otlp::trace::v1::{span::SpanKind, status::StatusCode};

use super::{
    NO_SERVICE_NAME,
    attributes::{Attributes, Value},
    request::MappedSpan,
    spelling,
};

/// The attribute with a span's warnings.
const WARNINGS: &str = "@jaeger@warnings";

/// A span of Jaeger without its logs, which readers map one by one with [`log`]. It borrows from
/// the bytes that were received, and is used again for the next span.
#[derive(Debug, Default)]
struct Span<'a> {
    trace_id: u128,
    id: u64,
    /// 0 for none.
    parent_id: u64,
    name: Cow<'a, str>,
    references: Vec<Reference>,
    start_unix_nano: u64,
    duration_nanos: u64,
    tags: Attributes<'a>,
    warnings: Vec<Cow<'a, str>>,
    /// The fields of a log while it is read.
    log_fields: Attributes<'a>,
}

#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
struct Reference {
    trace_id: u128,
    span_id: u64,
    /// True for `FOLLOWS_FROM`, false for `CHILD_OF`.
    follows: bool,
}

impl<'a> Span<'a> {
    /// Resets all fields for the next span, and keeps the memory of the lists.
    fn clear(&mut self) {
        self.references.clear();
        self.tags.clear();
        self.warnings.clear();
        *self = Self {
            references: std::mem::take(&mut self.references),
            tags: std::mem::take(&mut self.tags),
            warnings: std::mem::take(&mut self.warnings),
            log_fields: std::mem::take(&mut self.log_fields),
            ..Self::default()
        };
    }

    /// Writes all fields except the logs into `mapped`. Errors: a text that says which id is zero.
    fn map(&mut self, mapped: &mut MappedSpan) -> Result<(), &'static str> {
        match (self.trace_id, self.id) {
            (0, _) => return Err("the trace id is zero"),
            (_, 0) => return Err("the span id is zero"),
            _ => {}
        }
        let tags = &mut self.tags;
        let scope = tags.take("otel.scope.name");
        let version = scope.as_ref().and_then(|_| tags.take("otel.scope.version"));
        mapped.set_scope(&scope.unwrap_or_default(), &version.unwrap_or_default());
        let parent = self.parent();
        mapped.ids(self.trace_id, self.id, parent);
        self.links(parent, mapped);
        mapped.name(&self.name);
        mapped
            .times(self.start_unix_nano, self.start_unix_nano.saturating_add(self.duration_nanos));
        let tags = &mut self.tags;
        let kind = kind(tags);
        mapped.kind(kind);
        status(tags, kind, mapped);
        mapped.trace_state(&tags.take("w3c.tracestate").unwrap_or_default());
        tags.iter().for_each(|(key, value)| mapped.attribute(key, value));
        if !self.warnings.is_empty() {
            mapped.attribute_of_texts(WARNINGS, self.warnings.iter().map(|warning| &**warning));
        }
        Ok(())
    }

    fn parent(&self) -> u64 {
        let in_trace = |follows: bool| {
            self.references
                .iter()
                .find(|reference| {
                    reference.follows == follows && reference.trace_id == self.trace_id
                })
                .map(|reference| reference.span_id)
        };
        match self.parent_id {
            0 => in_trace(false).or_else(|| in_trace(true)).unwrap_or_default(),
            id => id,
        }
    }

    /// Adds all references as links, except a `CHILD_OF` to the parent.
    fn links(&self, parent: u64, mapped: &mut MappedSpan) {
        for Reference { trace_id, span_id, follows } in self.references.iter().copied() {
            if follows || span_id != parent || trace_id != self.trace_id {
                let mut attributes = Attributes::default();
                let kind = if follows { "follows_from" } else { "child_of" };
                attributes.push("opentracing.ref_type", Value::text(kind));
                mapped.link(trace_id, span_id, "", &attributes, 0);
            }
        }
    }
}

/// Makes a process the resource of the spans that follow. Changes `tags` on the way.
fn process(service: &str, tags: &mut Attributes<'_>, mapped: &mut MappedSpan) {
    mapped.begin_resource();
    if !service.is_empty() && service != NO_SERVICE_NAME && tags.get("service.name").is_none() {
        mapped.resource_attribute("service.name", &Value::text(service));
    }
    if tags.get("host.name").is_none() {
        tags.rename("hostname", "host.name");
    }
    if tags.get("opencensus.exporterversion").is_none()
        && let Some(version) = tags.take("jaeger.version")
    {
        tags.push("opencensus.exporterversion", Value::text(format!("Jaeger-{version}")));
    }
    tags.iter().for_each(|(key, value)| mapped.resource_attribute(key, value));
}

/// Adds a log as an event. The text of its field `event` becomes the name of the event.
fn log(time_unix_nano: u64, fields: &mut Attributes<'_>, mapped: &mut MappedSpan) {
    let name = match fields.get("event") {
        Some(Value::Text(_)) => fields.take("event").unwrap_or_default(),
        _ => Cow::Borrowed(""),
    };
    mapped.event(time_unix_nano, &name, fields, 0);
}

fn kind(tags: &mut Attributes<'_>) -> SpanKind {
    let kind =
        tags.text("span.kind").and_then(|text| spelling::span_kind(&text)).unwrap_or_default();
    if kind != SpanKind::Unspecified {
        tags.remove("span.kind");
    }
    kind
}

fn status(tags: &mut Attributes<'_>, kind: SpanKind, mapped: &mut MappedSpan) {
    let (code, message) = if tags.get("error") == Some(&Value::Bool(true)) {
        tags.remove("error");
        tags.remove("otel.status_code");
        let message = tags.take("otel.status_description");
        (StatusCode::Error, message.or_else(|| tags.text("http.status_message")))
    } else if let Some(code) = tags.take("otel.status_code") {
        let code = spelling::status_code(&code).unwrap_or_default();
        (code, tags.take("otel.status_description"))
    } else {
        // The collector's Jaeger receiver counts 399 as an error, too.
        match tags.text("http.status_code").and_then(|code| code.parse::<i64>().ok()) {
            None | Some(100..=398) => (StatusCode::Unset, None),
            Some(400..=499) if kind == SpanKind::Server => (StatusCode::Unset, None),
            Some(_) => (StatusCode::Error, tags.text("http.status_message")),
        }
    };
    mapped.status(code, &message.unwrap_or_default());
}

#[cfg(test)]
mod tests;
