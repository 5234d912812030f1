//! Counts answers in the memory of all queries, from before they are written until their client has
//! read them. Their queries have ended by then, so the queue does not limit how many there are.
//! With multi-tenancy, the unread answers of one tenant leave half of the memory to others.

use std::{
    collections::HashMap,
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
use parking_lot::Mutex;
use prost::Message;
use skein_base::{
    error::{Error, Result},
    memory::Reservation,
};
use skein_net::{
    response::{COUNTED_BYTES_MIN, Counted, ResponseBody},
    tenant::Tenants,
};
use skein_proto::{
    otlp::common::v1::{AnyValue, any_value::Value},
    tempo,
};

use crate::{Frontend, http::HttpError};

/// Messages take about this many times their size as protobuf.
const MESSAGES_FACTOR: usize = 2;

/// From this size on, a text takes hardly more memory than as protobuf.
const LONG_TEXT_BYTES: usize = 1 << 10;

/// The query memory divided by this number is the most that a tenant's unread answers hold.
const UNREAD_DIVISOR: usize = 2;
/// The query memory divided by this number is the largest answer that is sent regardless.
const SMALL_DIVISOR: usize = 64;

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
    answer.map(|body| Body::new(CountedBody { body, _memory: memory, share: None }))
}

/// Answers 429 if the tenant's unread answers would hold too much of the query memory.
pub(crate) async fn within_share(
    State(frontend): State<Arc<Frontend>>,
    request: Request,
    next: Next,
) -> Response {
    let tenants = request.extensions().get::<Tenants>();
    let tenant = tenants.filter(|_| frontend.multitenancy_enabled).map(Tenants::name);
    let answer = next.run(request).await;
    let counted = answer.extensions().get::<Counted>().map(|counted| counted.0);
    let bytes = answer.body().size_hint().exact().or(counted).unwrap_or(0) as usize;
    let Some(tenant) = tenant.filter(|_| bytes >= COUNTED_BYTES_MIN) else { return answer };
    let limit = frontend.memory.new_pool().limit().unwrap_or(usize::MAX);
    match frontend.unread_answers.add(tenant, bytes, limit) {
        Ok(share) => answer.map(|body| {
            let share = Some(Arc::new(share));
            Body::new(CountedBody { body, _memory: Reservation::default(), share })
        }),
        Err(error) => HttpError::from(error).into_response(),
    }
}

/// The bytes of unread answers, for each tenant that has any. Clones share them.
#[derive(Clone, Default)]
pub(crate) struct UnreadAnswers(Arc<Mutex<HashMap<String, usize>>>);

impl UnreadAnswers {
    /// Counts an answer until the result is dropped. `limit` is the query memory. A tenant's only
    /// answer and small answers always pass. Errors: `Exhausted`.
    fn add(&self, tenant: String, bytes: usize, limit: usize) -> Result<Share> {
        let mut by_tenant = self.0.lock();
        let held = by_tenant.get(&tenant).copied().unwrap_or(0);
        if held > 0 && bytes > limit / SMALL_DIVISOR && held + bytes > limit / UNREAD_DIVISOR {
            return Err(Error::exhausted(format!(
                "query memory limit exceeded: the response needs {bytes} bytes, and unread \
                 responses of tenant {tenant} hold {held}; together they may use half of \
                 query_frontend.max_memory_bytes: retry when they have been read, request fewer \
                 results, or raise the limit"
            )));
        }
        by_tenant.insert(tenant.clone(), held + bytes);
        Ok(Share { all: self.clone(), tenant, bytes })
    }
}

/// The bytes of one answer in [`UnreadAnswers`].
struct Share {
    all: UnreadAnswers,
    tenant: String,
    bytes: usize,
}

impl Drop for Share {
    fn drop(&mut self) {
        let mut by_tenant = self.all.0.lock();
        match by_tenant.get_mut(&self.tenant) {
            Some(held) if *held > self.bytes => *held -= self.bytes,
            _ => {
                by_tenant.remove(&self.tenant);
            }
        }
    }
}

/// A piece of an answer. The connection drops the body before it has sent the last piece.
struct Piece {
    data: Bytes,
    _share: Arc<Share>,
}

impl AsRef<[u8]> for Piece {
    fn as_ref(&self) -> &[u8] {
        &self.data
    }
}

struct CountedBody {
    body: Body,
    _memory: Reservation,
    share: Option<Arc<Share>>,
}

impl HttpBody for CountedBody {
    type Data = Bytes;
    type Error = axum::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, axum::Error>>> {
        let polled = Pin::new(&mut self.body).poll_frame(context);
        let Some(share) = &self.share else { return polled };
        polled.map_ok(|frame| {
            frame.map_data(|data| Bytes::from_owner(Piece { data, _share: share.clone() }))
        })
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[tokio::test]
    async fn unread_answers_of_a_tenant_leave_half_of_the_memory() {
        let unread = UnreadAnswers::default();
        let add = |tenant: &str, bytes: usize| unread.add(tenant.to_owned(), bytes, 6400);
        let held = |tenant: &str| unread.0.lock().get(tenant).copied();
        let answers: Vec<Share> = (0..14).filter_map(|_| add("a", 600).ok()).collect();
        assert_eq!((answers.len(), held("a")), (5, Some(3000)));

        let share = Some(Arc::new(add("b", 6000).unwrap()));
        assert_eq!([101, 100].map(|bytes| add("b", bytes).is_ok()), [false, true]);
        let body = CountedBody { body: Body::from("rows"), _memory: Reservation::default(), share };
        let mut pieces = Body::new(body).into_data_stream();
        let piece = futures::StreamExt::next(&mut pieces).await.unwrap().unwrap();
        drop(pieces);
        assert_eq!(held("b"), Some(6000), "the piece is not sent yet");

        drop((answers, piece));
        assert!(unread.0.lock().is_empty());
    }
}
