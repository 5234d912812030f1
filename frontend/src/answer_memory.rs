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

use crate::{Frontend, http::HttpError};

/// Smaller bodies are not counted, since they fit into the buffers of a connection. So the reason
/// for a refusal can be sent while the memory is full.
const COUNTED_BYTES_MIN: u64 = 16 << 10;

/// Messages take about this many times their size as protobuf.
pub(crate) const MESSAGES_FACTOR: usize = 2;

/// JSON takes about this many times the size of protobuf.
const JSON_FACTOR: usize = 3;

impl Frontend {
    /// Returns an empty reservation for an answer.
    pub(crate) fn answer_memory(&self) -> Reservation {
        Reservation::new("the answer", &self.memory.new_pool())
    }

    /// Reserves the memory for `answer` and its text. Errors: `Exhausted`.
    pub(crate) fn memory_to_write(&self, answer: &impl Message) -> Result<Reservation> {
        let memory = self.answer_memory();
        memory.grow(answer.encoded_len() * (MESSAGES_FACTOR + JSON_FACTOR))?;
        Ok(memory)
    }
}

/// Counts a piece of a streamed answer until the connection has sent it. The last pieces outlive
/// their statement and its turn. Errors: `Exhausted`.
pub(crate) fn counted_frame(frame: Frame<Bytes>, of_answer: &Reservation) -> Result<Frame<Bytes>> {
    let bytes = frame.data_ref().map_or(0, Bytes::len);
    if (bytes as u64) < COUNTED_BYTES_MIN {
        return Ok(frame);
    }
    let memory = of_answer.another();
    memory.grow(bytes)?;
    Ok(frame.map_data(|data| memory.attach_to_bytes(data)))
}

/// An extension of an answer with the size of its counted body. If the size differs, compression
/// has replaced that body.
#[derive(Clone, Copy, PartialEq)]
struct Counted(u64);

/// Counts a body that is in memory as a whole until it is sent. Answers 429 if it does not fit.
pub(crate) async fn until_sent(
    State(frontend): State<Arc<Frontend>>,
    request: Request,
    next: Next,
) -> Response {
    let mut answer = next.run(request).await;
    let bytes = answer.body().size_hint().exact().unwrap_or(0);
    if bytes < COUNTED_BYTES_MIN || answer.extensions().get::<Counted>() == Some(&Counted(bytes)) {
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
