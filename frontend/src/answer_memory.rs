//! Counts answers in the memory of all queries, from before they are written until their client has
//! read them. Their queries have ended by then, so the queue does not limit how many there are.

use std::{
    pin::Pin,
    sync::Arc,
    task::{Context, Poll},
};

use axum::{
    body::{Body, HttpBody},
    extract::{Request, State},
    middleware::Next,
    response::{IntoResponse, Response},
};
use bytes::Bytes;
use hyper::body::{Frame, SizeHint};
use prost::Message;
use skein_base::{error::Result, memory::Reservation};
use skein_net::response::{COUNTED_BYTES_MIN, Counted, ResponseBody};
use skein_proto::{
    otlp::common::v1::{AnyValue, any_value::Value},
    tempo,
};

use crate::{Frontend, http::HttpError};

/// Messages take about this many times their size as protobuf.
const MESSAGES_FACTOR: usize = 2;

/// From this size on, a text takes hardly more memory than as protobuf.
const LONG_TEXT_BYTES: usize = 1 << 10;

/// A message whose size depends on data.
pub(crate) trait Measured: Message {
    /// Estimates the memory of the message.
    fn memory_bytes(&self) -> usize {
        self.encoded_len() * MESSAGES_FACTOR
    }
}

impl Measured for tempo::SearchResponse {
    fn memory_bytes(&self) -> usize {
        let sets = self.traces.iter().flat_map(|it| it.span_set.iter().chain(&it.span_sets));
        let attributes = sets.flat_map(|set| &set.spans).flat_map(|span| &span.attributes);
        let texts: usize = attributes.filter_map(|it| it.value.as_ref()).map(long_text_bytes).sum();
        (self.encoded_len() - texts) * MESSAGES_FACTOR + texts
    }
}

impl Measured for tempo::SearchTagsResponse {}
impl Measured for tempo::SearchTagsV2Response {}
impl Measured for tempo::SearchTagValuesResponse {}
impl Measured for tempo::SearchTagValuesV2Response {}
impl Measured for tempo::QueryRangeResponse {}
impl Measured for tempo::QueryInstantResponse {}

fn long_text_bytes(value: &AnyValue) -> usize {
    match &value.value {
        Some(Value::StringValue(text)) if text.len() >= LONG_TEXT_BYTES => text.len(),
        Some(Value::ArrayValue(list)) => list.values.iter().map(long_text_bytes).sum(),
        _ => 0,
    }
}

impl Frontend {
    /// Returns an empty reservation for an answer.
    pub(crate) fn answer_memory(&self) -> Reservation {
        Reservation::new("the response", &self.memory.new_pool())
    }

    /// Returns an empty body for an answer whose size depends on data.
    pub(crate) fn response_body(&self) -> ResponseBody {
        ResponseBody::new(self.answer_memory())
    }
}

/// Reserves the memory of `message` in a new reservation like `of_answer`. Errors: `Exhausted`.
pub(crate) fn memory_of(message: &impl Measured, of_answer: &Reservation) -> Result<Reservation> {
    let (memory, bytes) = (of_answer.another(), message.memory_bytes());
    if bytes >= COUNTED_BYTES_MIN * MESSAGES_FACTOR {
        memory.grow(bytes)?;
    }
    Ok(memory)
}

/// Counts a piece of a streamed answer until the connection has sent it. The last pieces outlive
/// their statement and its slot. Errors: `Exhausted`.
pub(crate) fn counted_frame(frame: Frame<Bytes>, of_answer: &Reservation) -> Result<Frame<Bytes>> {
    let bytes = frame.data_ref().map_or(0, Bytes::len);
    if bytes < COUNTED_BYTES_MIN {
        return Ok(frame);
    }
    let memory = of_answer.another();
    memory.grow(bytes)?;
    Ok(frame.map_data(|data| memory.attach_to_bytes(data)))
}

/// Counts a body that is in memory as a whole until it is sent. Answers 429 if it does not fit.
pub(crate) async fn until_sent(
    State(frontend): State<Arc<Frontend>>,
    request: Request,
    next: Next,
) -> Response {
    let mut answer = next.run(request).await;
    let bytes = answer.body().size_hint().exact().unwrap_or(0);
    let is_counted = answer.extensions().get::<Counted>() == Some(&Counted(bytes));
    if bytes < COUNTED_BYTES_MIN as u64 || is_counted {
        return answer;
    }
    let memory = frontend.answer_memory();
    if let Err(error) = memory.grow(bytes as usize) {
        return HttpError::from(error).into_response();
    }
    answer.extensions_mut().insert(Counted(bytes));
    answer.map(|body| Body::new(CountedBody { body, _memory: memory }))
}

struct CountedBody {
    body: Body,
    _memory: Reservation,
}

impl HttpBody for CountedBody {
    type Data = Bytes;
    type Error = axum::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, axum::Error>>> {
        Pin::new(&mut self.body).poll_frame(context)
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}
