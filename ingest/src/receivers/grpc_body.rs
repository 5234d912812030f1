//! Counts the message that is arriving on a gRPC stream against the memory for requests.
//!
//! A message without room is refused at once. If it waited instead, its unread bytes would use up
//! the window of its HTTP/2 connection, and messages that have room could not arrive either.

use futures::StreamExt;
use http_body_util::{BodyStream, StreamBody};
use tonic::{Status, body::Body, codegen::http};

use super::{Receiver, grpc::FRAME_HEAD_BYTES, status};
use crate::{budget::Claim, distributor::no_memory};

/// Returns the request with a body that ends with `Unavailable` if a message has no room.
pub(super) fn counted(receiver: &Receiver, request: http::Request<Body>) -> http::Request<Body> {
    let mut message = ArrivingMessage::new(receiver.arriving(request.headers()));
    request.map(|body| {
        let frames = BodyStream::new(body).map(move |frame| -> Result<_, Status> {
            let frame = frame?;
            if frame.data_ref().is_some_and(|data| !message.add(data)) {
                return Err(status::grpc(&no_memory().into()));
            }
            Ok(frame)
        });
        Body::new(StreamBody::new(frames))
    })
}

/// The message of a call that has not arrived whole yet.
struct ArrivingMessage {
    claim: Claim,
    head: Vec<u8>,
    missing_bytes: usize,
}

impl ArrivingMessage {
    fn new(claim: Claim) -> Self {
        Self { claim, head: Vec::new(), missing_bytes: 0 }
    }

    /// Counts the next bytes of the call. Returns false if there is no room for them.
    fn add(&mut self, mut data: &[u8]) -> bool {
        while !data.is_empty() {
            if self.missing_bytes == 0 {
                let (head, rest) =
                    data.split_at(data.len().min(FRAME_HEAD_BYTES - self.head.len()));
                self.head.extend_from_slice(head);
                data = rest;
                if let Ok([_, length @ ..]) = <[u8; FRAME_HEAD_BYTES]>::try_from(&self.head[..]) {
                    self.missing_bytes = u32::from_be_bytes(length) as usize;
                    self.head.clear();
                }
            } else if data.len() < self.missing_bytes {
                self.missing_bytes -= data.len();
                return self.claim.try_grow(data.len() as u64);
            } else {
                // The message is whole, so the distributor counts it from now on.
                data = &data[std::mem::take(&mut self.missing_bytes)..];
                drop(self.claim.take());
            }
        }
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::budget::Budget;

    #[test]
    fn only_the_unfinished_message_counts_however_the_bytes_are_cut() {
        let call = b"\0\0\0\0\x04four\0\0\0\0\0\x01\0\0\0\x09two";
        for piece in 1..=call.len() {
            let budget = Budget::new(5);
            let _other = budget.claim(1);
            let mut message = ArrivingMessage::new(budget.claim(0));
            assert!(call.chunks(piece).all(|data| message.add(data)));
            assert_eq!(budget.used(), 1 + 3, "pieces of {piece}");
            assert!(!message.add(b"no"));
        }
    }
}
