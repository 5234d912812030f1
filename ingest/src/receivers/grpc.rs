//! Handles gRPC calls without decoding their messages, for the receivers of every protocol. Clients
//! may use any compression that the OpenTelemetry collector accepts.

use std::{
    convert::Infallible,
    task::{Context, Poll},
};

use bytes::Bytes;
use futures::{FutureExt, future::BoxFuture, stream};
use http_body_util::{BodyExt, LengthLimitError, Limited, StreamBody};
use hyper::body::Frame;
use skein_base::error::Error;
use tonic::{
    Status,
    body::Body,
    codec::CompressionEncoding,
    codegen::{Service, http},
    server::{Grpc, UnaryService},
};

use super::{encoding, endpoints, raw_codec::RawCodec, size_limit, status};

/// The header that names the compression of a message.
pub(super) const ENCODING: http::HeaderName = http::HeaderName::from_static("grpc-encoding");

/// The header that names the accepted compressions, and its value.
const ACCEPT_ENCODING: http::HeaderName = http::HeaderName::from_static("grpc-accept-encoding");
const ACCEPTED_ENCODINGS: http::HeaderValue =
    http::HeaderValue::from_static("identity,gzip,zstd,snappy,deflate,lz4");

/// The bytes before a message: one says whether it is compressed, and four have its length.
pub(super) const FRAME_HEAD_BYTES: usize = 5;

/// Answers the calls of one port, whatever their method.
pub(super) trait Answer: Clone + Send + 'static {
    /// Answers one call.
    fn answer(self, request: http::Request<Body>) -> BoxFuture<'static, http::Response<Body>>;
}

/// An [`Answer`] as a tower service for a router.
#[derive(Clone)]
pub(super) struct GrpcService<A>(pub(super) A);

impl<A: Answer> Service<http::Request<axum::body::Body>> for GrpcService<A> {
    type Response = http::Response<Body>;
    type Error = Infallible;
    type Future = BoxFuture<'static, Result<Self::Response, Infallible>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: http::Request<axum::body::Body>) -> Self::Future {
        Box::pin(self.0.clone().answer(request.map(Body::new)).map(Ok))
    }
}

/// Returns a tonic server for one method. It refuses messages of more than `message_bytes_max`
/// bytes, uncompressed.
pub(super) fn server(message_bytes_max: usize) -> Grpc<RawCodec> {
    Grpc::new(RawCodec)
        .accept_compressed(CompressionEncoding::Gzip)
        .accept_compressed(CompressionEncoding::Zstd)
        .max_decoding_message_size(message_bytes_max)
}

/// Answers a unary call with `service`, which receives the message uncompressed.
pub(super) async fn unary<S: UnaryService<Bytes, Response = Bytes>>(
    service: S,
    request: http::Request<Body>,
    message_bytes_max: usize,
) -> http::Response<Body> {
    let mut grpc = server(message_bytes_max);
    let encoding = request.headers().get(ENCODING).cloned();
    let response = match encoding.as_ref().map(http::HeaderValue::as_bytes) {
        None | Some(b"identity" | b"gzip" | b"zstd") => grpc.unary(service, request).await,
        // Tonic is set up for gzip and zstd only, so decompress the message here.
        Some(encoding) => {
            match inflated(request, &String::from_utf8_lossy(encoding), message_bytes_max).await {
                Ok(request) => grpc.unary(service, request).await,
                Err(status) => status.into_http(),
            }
        }
    };
    let mut response = Status::from_header_map(response.headers())
        .and_then(|status| size_limit::replace_status(&status, message_bytes_max))
        .map_or(response, Status::into_http);
    response.headers_mut().insert(ACCEPT_ENCODING, ACCEPTED_ENCODINGS);
    response
}

/// Refuses a request for another method, or a request that is not gRPC. `sentence` tells the client
/// which calls this port accepts.
pub(super) async fn refuse_other_call(
    request: http::Request<Body>,
    sentence: &str,
    message_bytes_max: usize,
) -> http::Response<Body> {
    if skein_net::is_grpc(request.headers()) {
        let path = request.uri().path();
        return Status::unimplemented(format!("unknown method {path}; {sentence}")).into_http();
    }
    endpoints::drain(request.into_body(), message_bytes_max).await;
    endpoints::refusal(http::StatusCode::UNSUPPORTED_MEDIA_TYPE, sentence).map(Body::new)
}

/// Returns the same request with its message decompressed. Errors: `Unimplemented` for an unknown
/// encoding, `ResourceExhausted` for more than `message_bytes_max`, `InvalidArgument` for bytes
/// that cannot be decoded.
async fn inflated(
    request: http::Request<Body>,
    encoding: &str,
    message_bytes_max: usize,
) -> Result<http::Request<Body>, Status> {
    if !encoding::SUPPORTED.contains(&encoding) {
        let supported = encoding::SUPPORTED.join(", ");
        return Err(Status::unimplemented(format!(
            "unsupported grpc-encoding: {encoding}, supported: {supported}"
        )));
    }
    let (mut parts, body) = request.into_parts();
    parts.headers.remove(ENCODING);
    let body = Limited::new(body, message_bytes_max.saturating_add(FRAME_HEAD_BYTES))
        .collect()
        .await
        .map_err(|error| {
            if error.is::<LengthLimitError>() {
                size_limit::reject_message(None, message_bytes_max)
            } else {
                Status::from_error(error)
            }
        })?;
    let frame = body.to_bytes();
    let (head, message) = match frame.first_chunk::<FRAME_HEAD_BYTES>() {
        Some(&[1, length @ ..])
            if u32::from_be_bytes(length) as usize == frame.len() - FRAME_HEAD_BYTES =>
        {
            let message =
                encoding::inflate(encoding, frame.slice(FRAME_HEAD_BYTES..), message_bytes_max)
                    .map_err(|error: Error| {
                        if error.message() == encoding::TOO_LARGE {
                            size_limit::reject_message(None, message_bytes_max)
                        } else {
                            status::grpc(&error.into())
                        }
                    })?;
            let length = (message.len() as u32).to_be_bytes();
            ([&[0], &length[..]].concat().into(), message)
        }
        // The message is not compressed after all, or there is none. Tonic handles both cases.
        _ => (Bytes::new(), frame),
    };
    let frames = [head, message].map(|bytes| Ok::<_, Infallible>(Frame::data(bytes)));
    Ok(http::Request::from_parts(parts, Body::new(StreamBody::new(stream::iter(frames)))))
}
