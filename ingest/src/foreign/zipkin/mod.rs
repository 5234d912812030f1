//! Spans of Zipkin, v2 and v1, mapped as the collector's Zipkin receiver maps them.
//!
//! | module | reads |
//! |---|---|
//! | [`json`] | JSON of both versions |
//! | [`protobuf`] | `zipkin.proto3.ListOfSpans`, which is v2 |
//! | [`thrift`] | a list of `zipkinCore.Span`, which is v1 |
//! | `sides` | the two sides of a call from one v1 span |
//!
//! | Zipkin | OTLP |
//! |---|---|
//! | name of `localEndpoint` | resource `service.name` |
//! | tags that describe a resource by OpenTelemetry's conventions, such as `host.name` | resource attributes |
//! | addresses of `localEndpoint` and `remoteEndpoint` | `net.host.*`; `peer.service` and `net.peer.*` |
//! | tags `otel.library.*`, `otel.status_*`, `w3c.tracestate`, `otlp.link.*` | scope, status, trace state, links |
//! | tag `error` | status `ERROR`; the tag stays if it says more than `true` |
//! | annotations | events |
//! | `shared` | attribute `zipkin.shared`, if true |
//! | `debug` | nothing: it only asks for the span to be sent |
//! | v1: annotations `cs`, `cr`, `sr`, `ss`, `ms`, `mr` | kind, times, and the endpoint that is the resource |
//! | v1: `binaryAnnotations` | attributes; `sa` and `ca`, the other side's address, as v2's `remoteEndpoint` |
//!
//! A client and a server span may share one id. Both are stored with it.

pub mod json;
pub mod protobuf;
mod sides;
pub mod thrift;

use std::{borrow::Cow, sync::Once};

use base64::{Engine, prelude::BASE64_STANDARD};
use serde_json::Value as Json;
use skein_proto::otlp::trace::v1::{span::SpanKind, status::StatusCode};

use super::{
    NO_SERVICE_NAME,
    attributes::{Attributes, Value},
    id,
    request::MappedSpan,
    spelling,
};

/// Attributes that OpenTelemetry's conventions 1.6.1 give to resources: a prefix, and the names
/// behind it.
const RESOURCE_ATTRIBUTES: [(&str, &[&str]); 19] = [
    ("cloud.", &["provider", "account.id", "region", "availability_zone", "platform"]),
    (
        "aws.ecs.",
        &["container.arn", "cluster.arn", "launchtype", "task.arn", "task.family", "task.revision"],
    ),
    ("aws.eks.", &["cluster.arn"]),
    ("aws.log.", &["group.names", "group.arns", "stream.names", "stream.arns"]),
    ("container.", &["name", "id", "runtime", "image.name", "image.tag"]),
    ("deployment.", &["environment"]),
    ("device.", &["id", "model.identifier", "model.name"]),
    ("faas.", &["name", "id", "version", "instance", "max_memory"]),
    ("host.", &["id", "name", "type", "arch", "image.name", "image.id", "image.version"]),
    (
        "k8s.",
        &[
            "cluster.name",
            "node.name",
            "node.uid",
            "namespace.name",
            "pod.uid",
            "pod.name",
            "container.name",
        ],
    ),
    (
        "k8s.",
        &[
            "replicaset.uid",
            "replicaset.name",
            "deployment.uid",
            "deployment.name",
            "statefulset.uid",
            "statefulset.name",
        ],
    ),
    (
        "k8s.",
        &["daemonset.uid", "daemonset.name", "job.uid", "job.name", "cronjob.uid", "cronjob.name"],
    ),
    ("os.", &["type", "description", "name", "version"]),
    (
        "process.",
        &[
            "pid",
            "executable.name",
            "executable.path",
            "command",
            "command_line",
            "command_args",
            "owner",
        ],
    ),
    ("process.runtime.", &["name", "version", "description"]),
    ("service.", &["name", "namespace", "instance.id", "version"]),
    ("telemetry.", &["sdk.name", "sdk.language", "sdk.version", "auto.version"]),
    ("webengine.", &["name", "version", "description"]),
    ("opencensus.", &["starttime", "exporterversion", "resourcetype"]),
];

/// The attribute that marks spans that came without a start time.
const START_TIME_ABSENT: &str = "otel.zipkin.absentField.startTime";

/// The most links of a span that are read from its tags.
const LINKS_MAX: usize = 128;

/// How spans are mapped.
#[derive(Debug, Clone, Copy, Default)]
pub struct Options {
    /// When the request was received. Spans of v1 without any time get this time as their start.
    pub received_unix_nano: u64,
    /// Whether text that reads as a number or a bool becomes one (`parse_string_tags`).
    pub parse_string_tags: bool,
}

impl Options {
    /// Returns the value of an attribute: the text, or the number or truth value that it contains.
    /// `parse_string_tags` knows whole numbers, numbers with a fraction, `true` and `false`.
    fn typed<'a>(&self, value: &'a Value<'_>) -> Cow<'a, Value<'a>> {
        let Value::Text(text) = value else { return Cow::Borrowed(value) };
        if !self.parse_string_tags {
            return Cow::Borrowed(value);
        }
        let is_number = |text: &str| !text.is_empty() && text.bytes().all(|b| b.is_ascii_digit());
        let digits = text.strip_prefix('-').unwrap_or(text);
        let typed = match (&**text, digits.split_once('.')) {
            ("true", _) => Some(Value::Bool(true)),
            ("false", _) => Some(Value::Bool(false)),
            (_, None) if is_number(digits) => text.parse().ok().map(Value::Int),
            (_, Some((whole, fraction))) if is_number(whole) && is_number(fraction) => {
                text.parse().ok().map(Value::Double)
            }
            _ => None,
        };
        typed.map_or(Cow::Borrowed(value), Cow::Owned)
    }
}

/// A span of Zipkin, of either version. It borrows from the bytes that were received, and is used
/// again for the next span.
#[derive(Debug, Default)]
struct Span<'a> {
    trace_id: u128,
    id: u64,
    /// 0 for none.
    parent_id: u64,
    name: Cow<'a, str>,
    kind: SpanKind,
    start_unix_nano: u64,
    duration_nanos: u64,
    local: Endpoint<'a>,
    remote: Endpoint<'a>,
    annotations: Vec<Annotation<'a>>,
    tags: Attributes<'a>,
    binary_annotations: Vec<BinaryAnnotation<'a>>,
    is_shared: bool,
    /// Whether it has a field that only v1 knows.
    is_v1: bool,
    /// Whether it has a field that only v2 knows.
    is_v2: bool,
}

#[derive(Debug, Default, Clone)]
struct Endpoint<'a> {
    service: Cow<'a, str>,
    ipv4: Cow<'a, str>,
    ipv6: Cow<'a, str>,
    /// 0 for none.
    port: u16,
}

#[derive(Debug, Default)]
struct Annotation<'a> {
    time_unix_nano: u64,
    value: Cow<'a, str>,
    /// Only in v1.
    endpoint: Endpoint<'a>,
}

#[derive(Debug)]
struct BinaryAnnotation<'a> {
    key: Cow<'a, str>,
    value: Value<'a>,
    endpoint: Endpoint<'a>,
}

impl<'a> Span<'a> {
    /// Keeps a kind that Zipkin does not define as a tag, and warns once per process. The warning does
    /// not quote it, because ingestion rules have not seen it yet.
    fn keep_unknown_kind(&mut self, kind: Cow<'a, str>) {
        static LOGGED: Once = Once::new();
        LOGGED.call_once(|| {
            tracing::warn!(
                "a Zipkin span has an unknown kind and is stored as unspecified; send CLIENT, \
                 SERVER, PRODUCER or CONSUMER. The query {{ span.zipkin.kind != nil }} finds such spans"
            );
        });
        self.tags.push("zipkin.kind", Value::Text(kind));
    }

    /// Resets all fields for the next span, and keeps the memory of the lists.
    fn clear(&mut self) {
        self.annotations.clear();
        self.tags.clear();
        self.binary_annotations.clear();
        *self = Self {
            annotations: std::mem::take(&mut self.annotations),
            tags: std::mem::take(&mut self.tags),
            binary_annotations: std::mem::take(&mut self.binary_annotations),
            ..Self::default()
        };
    }

    /// Writes the span into `mapped` and passes it to `emit`, once for each side that it describes.
    /// If no field shows the version of the span, `or_v1` says whether it is v1.
    fn map_sides(
        &mut self,
        or_v1: bool,
        options: &Options,
        mapped: &mut MappedSpan,
        mut emit: impl FnMut(&MappedSpan),
    ) {
        self.is_v1 |= or_v1 && !self.is_v2;
        let mut called = if self.is_v1 { self.take_called_side() } else { None };
        self.is_shared |= self.is_v1 && self.is_shared_by_convention();
        for side in [Some(self), called.as_mut()].into_iter().flatten() {
            side.map(options, mapped);
            emit(mapped);
        }
    }

    /// Writes the span into `mapped`. Changes the tags and the binary annotations on the way.
    fn map(&mut self, options: &Options, mapped: &mut MappedSpan) {
        mapped.begin_span();
        mapped.begin_resource();
        // Some tracers write the first span of a trace with its own id as its parent.
        let parent_id = if self.parent_id == self.id { 0 } else { self.parent_id };
        mapped.ids(self.trace_id, self.id, parent_id);
        mapped.name(&self.name);
        if self.is_v1 {
            self.map_v1(options, mapped);
        } else {
            self.map_v2(mapped);
        }
        if self.is_shared {
            mapped.attribute("zipkin.shared", &Value::Bool(true));
        }
        self.tags.iter().for_each(|(key, value)| mapped.attribute(key, &options.typed(value)));
    }

    fn map_v2(&mut self, mapped: &mut MappedSpan) {
        let tags = &mut self.tags;
        let (name, version) = (tags.take("otel.library.name"), tags.take("otel.library.version"));
        mapped.set_scope(&name.unwrap_or_default(), &version.unwrap_or_default());

        let service_key = tags.take("otlp.service.name.source").filter(|key| !key.is_empty());
        let service_key = service_key.unwrap_or("service.name".into());
        let service = &self.local.service;
        let is_in_tags = describes_resource(&service_key) && tags.get(&service_key).is_some();
        if !service.is_empty() && service != NO_SERVICE_NAME && !is_in_tags {
            mapped.resource_attribute(&service_key, &Value::text(&**service));
        }
        tags.remove_if(|key, value| {
            let is_of_resource = describes_resource(key);
            if is_of_resource {
                mapped.resource_attribute(key, value);
            }
            is_of_resource
        });

        mapped.trace_state(&tags.take("w3c.tracestate").unwrap_or_default());
        mapped.kind(match self.kind {
            SpanKind::Unspecified if tags.text("span.kind").as_deref() == Some("internal") => {
                tags.remove("span.kind");
                SpanKind::Internal
            }
            kind => kind,
        });
        status(tags, mapped);
        links(tags, mapped);
        address(&self.local, ["net.host.ip", "net.host.port"], tags);
        remote_endpoint(&self.remote, tags);
        if self.start_unix_nano == 0 {
            tags.set(START_TIME_ABSENT, Value::Bool(true));
        }
        mapped
            .times(self.start_unix_nano, self.start_unix_nano.saturating_add(self.duration_nanos));
        self.annotations.iter().for_each(|annotation| event(annotation, mapped));
    }

    fn map_v1(&mut self, options: &Options, mapped: &mut MappedSpan) {
        let (mut kind, mut local) = (SpanKind::Unspecified, None);
        let mut times: Option<(u64, u64)> = None;
        for annotation in &self.annotations {
            let time = annotation.time_unix_nano;
            times =
                Some(times.map_or((time, time), |(first, last)| (first.min(time), last.max(time))));
            let core_kind = match &*annotation.value {
                "cs" | "cr" => SpanKind::Client,
                "sr" | "ss" => SpanKind::Server,
                "ms" => SpanKind::Producer,
                "mr" => SpanKind::Consumer,
                _ => {
                    event(annotation, mapped);
                    continue;
                }
            };
            if kind == SpanKind::Unspecified {
                kind = core_kind;
            }
            local = local.or(Some(&annotation.endpoint).filter(|e| !e.service.is_empty()));
        }
        mapped.kind(kind);

        let tags = &mut self.tags;
        let (mut named_by_tags, mut component) = (None, None);
        for BinaryAnnotation { key, value, endpoint } in self.binary_annotations.drain(..) {
            let is_true = value == Value::Bool(true) || value == Value::text("true");
            match &*key {
                "sa" | "ca" | "ma" if is_true => {
                    remote_endpoint(&endpoint, tags);
                    continue;
                }
                "lc" => {
                    component = Some(&value).and_then(|value| match value {
                        Value::Text(text) if !text.is_empty() => Some(text.clone()),
                        _ => None,
                    });
                    tags.push("component", value);
                }
                _ => tags.push(key, value),
            }
            if !endpoint.service.is_empty() {
                named_by_tags = Some(endpoint.service);
            }
        }
        status_v1(tags, mapped);

        let (start, duration) = (self.start_unix_nano, self.duration_nanos);
        let (start, end) = match times {
            Some((_, last)) if start != 0 && duration == 0 => (start, last.max(start)),
            _ if start != 0 => (start, start.saturating_add(duration)),
            Some((first, last)) if first != 0 => (first, last),
            _ => {
                tags.set(START_TIME_ABSENT, Value::Bool(true));
                let received = options.received_unix_nano;
                (received, received.saturating_add(duration))
            }
        };
        mapped.times(start, end);

        let service =
            local.map(|endpoint| endpoint.service.clone()).or(named_by_tags).or(component);
        let service = service.unwrap_or("unknown-service".into());
        mapped.set_scope("", "");
        mapped.resource_attribute("service.name", &Value::Text(service));
        if let Some(Endpoint { ipv4, ipv6, port, .. }) = local {
            let port = if *port == 0 { String::new() } else { port.to_string() };
            for (key, text) in [("ipv4", &**ipv4), ("ipv6", &**ipv6), ("port", &*port)] {
                if !text.is_empty() {
                    mapped.resource_attribute(key, &Value::text(text));
                }
            }
        }
    }
}

fn describes_resource(key: &str) -> bool {
    RESOURCE_ATTRIBUTES
        .iter()
        .any(|(prefix, names)| key.strip_prefix(prefix).is_some_and(|name| names.contains(&name)))
}

fn status_code(text: &str) -> StatusCode {
    match text {
        "1" => StatusCode::Ok,
        "2" => StatusCode::Error,
        name => spelling::status_code(name).unwrap_or_default(),
    }
}

fn status(tags: &mut Attributes<'_>, mapped: &mut MappedSpan) {
    let (mut code, mut message) = (StatusCode::Unset, Cow::Borrowed(""));
    if let Some(text) = tags.take("otel.status_code") {
        code = status_code(&text);
        message = tags.take("otel.status_description").unwrap_or_default();
    }
    if let Some(error) = tags.text("error") {
        code = StatusCode::Error;
        if error == "true" {
            tags.remove("error");
        }
    }
    mapped.status(code, &message);
}

/// Links that OTLP exporters write as tags: `trace id|span id|trace state|attributes as
/// JSON|dropped attributes`. Other text stays a tag.
fn links(tags: &mut Attributes<'_>, mapped: &mut MappedSpan) {
    let mut link = |text: &str| {
        let mut parts = text.splitn(4, '|');
        let ids = (id::<16>(parts.next()?)?, id::<8>(parts.next()?)?);
        let trace_state = parts.next()?;
        let (attributes, dropped) = attributes_and_dropped(parts.next()?)?;
        let (trace_id, span_id) = (u128::from_be_bytes(ids.0), u64::from_be_bytes(ids.1));
        mapped.link(trace_id, span_id, trace_state, &attributes, dropped);
        Some(())
    };
    for index in 0..LINKS_MAX {
        let key = format!("otlp.link.{index}");
        let Some(text) = tags.text(&key) else { break };
        if link(&text).is_some() {
            tags.remove(&key);
        }
    }
}

/// Adds an annotation as an event. The text of the annotation is the name of the event, or has the
/// form in which OTLP exporters write events: `name|attributes as JSON|dropped attributes`.
fn event(Annotation { time_unix_nano, value, .. }: &Annotation<'_>, mapped: &mut MappedSpan) {
    let of_exporter =
        value.split_once('|').and_then(|(name, rest)| Some((name, attributes_and_dropped(rest)?)));
    let (name, (attributes, dropped)) = of_exporter.unwrap_or((&**value, Default::default()));
    mapped.event(*time_unix_nano, name, &attributes, dropped);
}

/// Reads `attributes as JSON|dropped attributes`.
fn attributes_and_dropped(text: &str) -> Option<(Attributes<'static>, u32)> {
    let (json, dropped) = text.rsplit_once('|')?;
    let Ok(Json::Object(fields)) = serde_json::from_str(json) else { return None };
    let mut attributes = Attributes::default();
    for (key, value) in fields {
        let value = match value {
            Json::Bool(value) => Value::Bool(value),
            Json::Number(number) => number
                .as_i64()
                .map_or_else(|| Value::Double(number.as_f64().unwrap_or_default()), Value::Int),
            Json::String(text) => Value::text(text),
            other => Value::text(other.to_string()),
        };
        attributes.push(key, value);
    }
    Some((attributes, dropped.parse().ok()?))
}

/// Adds the address and the port of an endpoint under the two keys. If there are an IPv6 and an
/// IPv4 address, adds only the first.
fn address<'a>(
    endpoint: &Endpoint<'a>,
    [ip_key, port_key]: [&'static str; 2],
    attributes: &mut Attributes<'a>,
) {
    if let Some(ip) = [&endpoint.ipv6, &endpoint.ipv4].into_iter().find(|ip| !ip.is_empty()) {
        attributes.set(ip_key, Value::Text(ip.clone()));
    }
    if endpoint.port != 0 {
        attributes.set(port_key, Value::Int(endpoint.port.into()));
    }
}

fn remote_endpoint<'a>(endpoint: &Endpoint<'a>, attributes: &mut Attributes<'a>) {
    if !endpoint.service.is_empty() {
        attributes.set("peer.service", Value::Text(endpoint.service.clone()));
    }
    address(endpoint, ["net.peer.ip", "net.peer.port"], attributes);
}

/// The status of a v1 span: from OpenCensus's tags, else from OpenTelemetry's, else from `error`,
/// else from the HTTP status code.
fn status_v1(tags: &mut Attributes<'_>, mapped: &mut MappedSpan) {
    let census_code = tags.take("census.status_code").and_then(|code| code.parse::<i32>().ok());
    let census_text = tags
        .take("census.status_description")
        .or_else(|| tags.take("opencensus.status_description"));
    let otel_code = tags.take("otel.status_code").map(|code| status_code(&code));
    let otel_text = tags.take("otel.status_description");
    let has_error = match tags.get("error") {
        None => false,
        Some(Value::Bool(is_error)) => *is_error,
        Some(_) => true,
    };
    // Drop values that only repeat the status.
    let is_plain = |value: &Value<'_>| {
        *value == Value::Bool(true) || *value == Value::text("true") || *value == Value::text("")
    };
    if tags.get("error").is_some_and(is_plain) {
        tags.remove("error");
    }
    let http_code = tags.text("http.status_code").and_then(|code| code.parse::<i32>().ok());
    let (code, message) = match (census_code, otel_code, has_error, http_code) {
        (Some(0), ..) => (StatusCode::Ok, census_text),
        (Some(_), ..) => (StatusCode::Error, census_text),
        (None, Some(code), ..) => (code, otel_text),
        (None, None, true, _) => (StatusCode::Error, census_text.or(otel_text)),
        (None, None, false, None | Some(100..=399)) => (StatusCode::Unset, None),
        (None, None, false, Some(_)) => (StatusCode::Error, tags.text("http.status_message")),
    };
    mapped.status(code, &message.unwrap_or_default());
}

/// Converts microseconds to nanoseconds.
fn nanos(micros: u64) -> u64 {
    micros.saturating_mul(1000)
}

/// Returns an IP address as text. Returns an empty text if all bytes are zero, or if they are no
/// address.
fn ip_text(bytes: &[u8]) -> Cow<'static, str> {
    if bytes.iter().all(|byte| *byte == 0) {
        return Cow::Borrowed("");
    }
    if let Ok(ip) = <[u8; 4]>::try_from(bytes) {
        return std::net::Ipv4Addr::from(ip).to_string().into();
    }
    <[u8; 16]>::try_from(bytes)
        .map(|ip| std::net::Ipv6Addr::from(ip).to_string().into())
        .unwrap_or_default()
}

/// Bytes in base64, as the collector keeps them.
fn base64_text(bytes: &[u8]) -> Value<'static> {
    Value::text(BASE64_STANDARD.encode(bytes))
}

#[cfg(test)]
mod tests;
