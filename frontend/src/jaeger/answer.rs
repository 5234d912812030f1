//! The text of an answer, within the memory of queries, and errors in Jaeger's two forms.

use axum::{
    body::{Body, to_bytes},
    http::{HeaderValue, header},
    response::{IntoResponse, Response},
};
use serde::Serialize;
use serde_json::{Value, json};
use skein_base::{
    error::{Error, Result},
    memory::Reservation,
};
use skein_engine::sql::WARNING_KEY;

use crate::Frontend;

const JSON: HeaderValue = HeaderValue::from_static("application/json");

/// The JSON of an answer. It is written whole before it is sent, so that each failure gets its
/// status code.
pub(super) struct Answer {
    text: Vec<u8>,
    memory: Reservation,
    /// The text of one value, before its size is known.
    value: Vec<u8>,
}

impl Answer {
    pub(super) fn new(frontend: &Frontend) -> Self {
        Self { text: Vec::new(), memory: frontend.answer_memory(), value: Vec::new() }
    }

    /// Appends text. Errors: `Exhausted`.
    pub(super) fn push(&mut self, text: impl AsRef<[u8]>) -> Result<()> {
        let text = text.as_ref();
        let needed = self.text.len() + text.len();
        if needed > self.text.capacity() {
            // Doubling would refuse answers that take little more than half of the memory.
            let capacity = needed + needed / 4;
            self.memory.settle(capacity)?;
            self.text.reserve_exact(capacity - self.text.len());
        }
        self.text.extend_from_slice(text);
        Ok(())
    }

    /// Appends a value as JSON. Errors: `Exhausted`.
    pub(super) fn json(&mut self, value: &impl Serialize) -> Result<()> {
        let mut text = std::mem::take(&mut self.value);
        text.clear();
        serde_json::to_writer(&mut text, value)
            .map_err(|error| Error::internal("writing an answer").with_source(error))?;
        self.push(&text)?;
        self.value = text;
        Ok(())
    }

    /// Appends a comma, unless a list or an object has just begun. Errors: `Exhausted`.
    pub(super) fn next_item(&mut self) -> Result<()> {
        if matches!(self.text.last(), Some(b'[' | b'{')) { Ok(()) } else { self.push(",") }
    }

    /// Returns the answer with status 200. From here on, `answer_memory::until_sent` counts it.
    pub(super) fn finish(mut self, warning: Option<&str>) -> Response {
        self.text.shrink_to_fit();
        let mut response = ([(header::CONTENT_TYPE, JSON)], self.text).into_response();
        if let Some(warning) = warning.and_then(|text| HeaderValue::try_from(text).ok()) {
            response.headers_mut().append(WARNING_KEY, warning);
        }
        response
    }
}

/// Puts the text of an error into the envelope of the old paths.
pub(crate) async fn old_errors(response: Response) -> Response {
    let envelope = |code, message| {
        let errors = json!([{ "code": code, "msg": message }]);
        json!({ "data": null, "total": 0, "limit": 0, "offset": 0, "errors": errors })
    };
    wrapped(response, envelope).await
}

/// Puts the text of an error into the envelope of version 3.
pub(crate) async fn v3_errors(response: Response) -> Response {
    wrapped(response, |code, message| json!({ "error": { "httpCode": code, "message": message } }))
        .await
}

async fn wrapped(response: Response, envelope: fn(u16, String) -> Value) -> Response {
    if response.status().is_success() {
        return response;
    }
    let (mut parts, body) = response.into_parts();
    let text = to_bytes(body, usize::MAX).await.unwrap_or_default();
    let message = match String::from_utf8_lossy(&text).trim_end() {
        "" => parts.status.to_string(),
        text => text.to_owned(),
    };
    parts.headers.remove(header::CONTENT_LENGTH);
    parts.headers.insert(header::CONTENT_TYPE, JSON);
    let body = envelope(parts.status.as_u16(), message).to_string();
    Response::from_parts(parts, Body::from(body))
}
