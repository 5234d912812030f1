//! Streams of frames as HTTP bodies.

use std::{
    pin::Pin,
    task::{Context, Poll, ready},
};

use axum::body::HttpBody;
use bytes::Bytes;
use futures::{StreamExt, stream::BoxStream};
use hyper::body::Frame;

/// A stream of frames as a body. Empty frames are left out, since an empty chunk means the end of
/// the body in HTTP/1.1.
pub(crate) struct Frames<E>(pub(crate) BoxStream<'static, Result<Frame<Bytes>, E>>);

impl<E> HttpBody for Frames<E> {
    type Data = Bytes;
    type Error = E;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, E>>> {
        loop {
            match ready!(self.0.poll_next_unpin(context)) {
                Some(Ok(frame)) if frame.data_ref().is_some_and(Bytes::is_empty) => {}
                next => return Poll::Ready(next),
            }
        }
    }
}
