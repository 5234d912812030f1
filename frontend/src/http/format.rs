//! Chooses the format of an answer by the `Accept` header, and writes it.

use axum::{
    http::{HeaderMap, HeaderName, HeaderValue, header},
    response::{IntoResponse, Response},
};
use prost::Message;
use serde::Serialize;
use serde_json::{Value, json};
use skein_base::error::{Error, Result};
use skein_query::{ScanStats, warning::Warning};

use crate::{
    Frontend,
    answer_memory::{Measured, memory_of},
    jsonpb::{self, ToJson},
    service::answer::{Answer, warning_headers},
};

pub(crate) const JSON: &str = "application/json";
/// OTLP JSON, which receivers and `skein load` take. OTLP itself calls it `application/json`, which
/// means Tempo's JSON here.
pub(crate) const OTLP_JSON: &str = "application/otlp+json";
pub(crate) const TEXT: &str = "text/plain; charset=utf-8";
pub(crate) const PROTOBUF: &str = "application/protobuf";
pub(crate) const LLM: &str = "application/vnd.grafana.llm+json";
/// A request for the format [`LLM`] has this type in `Accept`.
pub(crate) const LLM_ASKED: &str = "application/vnd.grafana.llm";

/// The formats of an answer. `Llm` is compact JSON for language models.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Format {
    Json,
    Protobuf,
    Llm,
    /// Only traces have this form. All other answers are JSON.
    Otlp,
}

impl Format {
    /// Returns the format that `Accept` asks for. If the header names several, the first in this
    /// order is used: OTLP JSON, protobuf, JSON, LLM. This is Tempo's order, except for OTLP JSON,
    /// which Tempo does not know. The default is JSON.
    pub(crate) fn of(headers: &HeaderMap) -> Self {
        let accepts = |form: &str| {
            headers
                .get_all(header::ACCEPT)
                .iter()
                .any(|value| value.to_str().is_ok_and(|value| value.contains(form)))
        };
        match () {
            () if accepts(OTLP_JSON) => Self::Otlp,
            () if accepts(PROTOBUF) => Self::Protobuf,
            () if accepts(JSON) => Self::Json,
            () if accepts(LLM_ASKED) => Self::Llm,
            () => Self::Json,
        }
    }

    /// Writes an answer as protobuf or JSON, with its cost and warnings in headers.
    /// Errors: `Exhausted`.
    pub(crate) fn write(
        self,
        frontend: &Frontend,
        answer: &Answer<impl Measured + ToJson>,
    ) -> Result<Response> {
        let _memory = memory_of(&answer.message, &frontend.answer_memory())?;
        let response = match self {
            Self::Protobuf => protobuf(frontend, &answer.message)?,
            Self::Json | Self::Llm | Self::Otlp => message_json(frontend, &answer.message)?,
        };
        Ok(with_headers(response, &answer.cost, answer.warnings()))
    }
}

/// Returns an answer with a message as protobuf. Errors: `Exhausted`.
fn protobuf(frontend: &Frontend, message: &impl Message) -> Result<Response> {
    let mut body = frontend.response_body();
    let encoded = message.encode(body.room_for(message.encoded_len())?);
    encoded.map_err(|error| Error::internal("writing a response").with_source(error))?;
    Ok(body.finish(PROTOBUF))
}

/// Returns an answer with a message as Tempo's JSON. Errors: `Exhausted`.
fn message_json(frontend: &Frontend, message: &impl ToJson) -> Result<Response> {
    let mut body = frontend.response_body();
    jsonpb::write_to(&mut body, message)?;
    Ok(body.finish(JSON))
}

/// Returns an answer with a value of any size as JSON. Errors: `Exhausted`.
pub(crate) fn serialized(
    frontend: &Frontend,
    content_type: &'static str,
    value: &impl Serialize,
) -> Result<Response> {
    let mut body = frontend.response_body();
    body.json(value)?;
    Ok(body.finish(content_type))
}

/// The header with the cost of a query, as JSON. The cost is not part of the answer because
/// released versions of Tempo lack most of these fields, and Grafana refuses JSON with unknown
/// fields.
pub(crate) const COST: HeaderName = HeaderName::from_static("skein-query-cost");

/// Returns the cost of a query as JSON.
pub(crate) fn cost_figures(cost: &ScanStats) -> Value {
    json!({
        "inspectedSpans": cost.spans,
        "inspectedBytes": cost.inspected_bytes(),
        "requests": cost.store_requests,
        "totalBlocks": cost.blocks,
        "totalBlockBytes": cost.block_bytes,
        "rowGroups": cost.row_groups,
        "rowGroupsCached": cost.row_groups_cached,
        "rowGroupsSkipped": cost.row_groups_skipped,
    })
}

/// Returns the value of the header [`COST`].
pub(crate) fn cost_value(cost: &ScanStats) -> Option<HeaderValue> {
    HeaderValue::try_from(cost_figures(cost).to_string()).ok()
}

/// Adds the header [`COST`] and that with the warnings to `answer`.
pub(crate) fn with_headers(
    mut answer: Response,
    cost: &ScanStats,
    warnings: &[Warning],
) -> Response {
    answer.headers_mut().extend(cost_value(cost).map(|value| (COST, value)));
    answer.headers_mut().extend(warning_headers(warnings));
    answer
}

/// Returns an answer with status 200 and this content type. It reserves no memory, so it is for
/// small texts and for streams.
pub(crate) fn body(content_type: &'static str, body: impl IntoResponse) -> Response {
    ([(header::CONTENT_TYPE, content_type)], body).into_response()
}

/// Returns an answer with this small JSON document.
pub(crate) fn json(value: &Value) -> Response {
    body(JSON, value.to_string())
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn accept_is_matched_by_substring_in_tempos_order() {
        let check = |accept: &str, expected| {
            let mut headers = HeaderMap::new();
            headers.insert(header::ACCEPT, accept.parse().unwrap());
            assert_eq!(Format::of(&headers), expected, "{accept}");
        };
        check("application/json, application/protobuf;q=0.1", Format::Protobuf);
        check("application/vnd.grafana.llm, application/json", Format::Json);
        check("application/vnd.grafana.llm", Format::Llm);
        check("application/vnd.grafana.llm+json", Format::Llm);
        check("application/otlp+json, application/json", Format::Otlp);
        check("text/html, */*", Format::Json);
        assert_eq!(Format::of(&HeaderMap::new()), Format::Json);
    }
}
