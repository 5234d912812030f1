//! Bodies of HTTP requests and messages of unary gRPC calls. Reading has a size limit. Large bodies are
//! decompressed and parsed on other threads than those of the network.

use std::{sync::LazyLock, time::Duration};

use axum::{
    body::{Body, HttpBody},
    http::{HeaderMap, header},
};
use bytes::Bytes;
use http_body_util::BodyExt;
use skein_base::error::{Error, Result};
use tokio::{sync::Semaphore, time::timeout};

use super::{
    Receiver, encoding,
    endpoints::drain,
    grpc::FRAME_HEAD_BYTES,
    refusals::Protocol,
    reporter::Reporter,
    size_limit::{is_large_body, reject_message, report_body},
};
use crate::{budget::Claim, distributor::no_memory};

/// One turn per processor to decode a large body. Its decompressed bytes are counted only
/// afterwards, so more turns would take memory and gain no time.
static DECODING: LazyLock<Semaphore> =
    LazyLock::new(|| Semaphore::new(std::thread::available_parallelism().map_or(1, usize::from)));

/// The most bytes that are reserved because a sender has announced them.
const RESERVED_BYTES_MAX: u64 = 4 << 20;

/// The smallest body that is handled on another thread.
const BLOCKING_BYTES_MIN: usize = 64 << 10;

/// How long a unary call may stay open after its message, before the message is stored anyway.
const CALL_END_WAIT: Duration = Duration::from_secs(1);

/// The body of a request as the client sent it, perhaps compressed.
pub(super) struct Compressed {
    /// The bytes that arrived.
    bytes: Bytes,
    /// The value of `Content-Encoding` or `grpc-encoding`. Empty if the body is not compressed.
    encoding: String,
    reporter: Reporter,
    _claim: Claim,
}

impl Compressed {
    /// Reads a body of up to `bytes_max` bytes. Errors: `Invalid`; `Unavailable` if the memory for
    /// requests is full or the connection breaks.
    pub(super) async fn read(
        receiver: &Receiver,
        headers: &HeaderMap,
        mut body: Body,
        bytes_max: usize,
    ) -> Result<Self> {
        let reporter = receiver.reporter(headers, Protocol::Http);
        // Count the bytes that have arrived, not those that were announced. Otherwise a few senders
        // that stall would take all memory from the others.
        let mut claim = receiver.arriving(headers);
        // Pages that are reserved but not written take no memory.
        let mut bytes =
            Vec::with_capacity(body.size_hint().lower().min(RESERVED_BYTES_MAX) as usize);
        while let Some(frame) = body.frame().await {
            let Ok(piece) = frame.map_err(interrupted)?.into_data() else { continue };
            if claim.bytes() + piece.len() as u64 > bytes_max as u64 {
                return Err(report_body(&reporter, Error::invalid(encoding::TOO_LARGE), bytes_max));
            }
            if !claim.try_grow(piece.len() as u64) {
                drop((claim, bytes, piece));
                drain(body, bytes_max).await;
                return Err(no_memory());
            }
            bytes.extend_from_slice(&piece);
        }
        let encoding = headers
            .get(header::CONTENT_ENCODING)
            .map(|value| String::from_utf8_lossy(value.as_bytes()).into_owned());
        Ok(Self {
            bytes: bytes.into(),
            encoding: encoding.unwrap_or_default(),
            reporter,
            _claim: claim,
        })
    }

    /// Reads the message of a unary gRPC call, of up to `bytes_max` bytes. `encoding` applies if
    /// the message is marked as compressed. Errors: like [`Self::read`], but `Exhausted` above the
    /// limit.
    pub(super) async fn read_message(
        receiver: &Receiver,
        headers: &HeaderMap,
        encoding: &str,
        mut body: tonic::body::Body,
        bytes_max: usize,
    ) -> Result<Self> {
        let malformed =
            || Error::invalid("the call must have exactly one well-formed gRPC message");
        let reporter = receiver.reporter(headers, Protocol::Grpc);
        let (mut claim, mut bytes) = (receiver.arriving(headers), Vec::<u8>::new());
        let (flag, call_bytes) = loop {
            let frame = body.frame().await.ok_or_else(malformed)?;
            let Ok(piece) = frame.map_err(interrupted)?.into_data() else { continue };
            if !claim.try_grow(piece.len() as u64) {
                return Err(no_memory());
            }
            bytes.extend_from_slice(&piece);
            let Some(&[flag, length @ ..]) = bytes.first_chunk::<FRAME_HEAD_BYTES>() else {
                continue;
            };
            let size = u32::from_be_bytes(length) as usize;
            if size > bytes_max {
                return Err(reject_message(&reporter, Some(size), bytes_max));
            }
            let Some(missing @ 1..) = (FRAME_HEAD_BYTES + size).checked_sub(bytes.len()) else {
                break (flag, FRAME_HEAD_BYTES + size);
            };
            if bytes.len() == piece.len() {
                bytes.reserve_exact(missing.min(RESERVED_BYTES_MAX as usize));
            }
        };
        let has_more = match timeout(CALL_END_WAIT, body.frame()).await {
            Ok(Some(Ok(frame))) => frame.data_ref().is_some_and(|data| !data.is_empty()),
            _ => false,
        };
        let encoding = match (flag, encoding) {
            _ if has_more || bytes.len() > call_bytes => return Err(malformed()),
            (0, _) => String::new(),
            (1, name) if name != "identity" => name.to_owned(),
            _ => return Err(malformed()),
        };
        Ok(Self {
            bytes: Bytes::from(bytes).slice(FRAME_HEAD_BYTES..),
            encoding,
            reporter,
            _claim: claim,
        })
    }

    /// Returns the decompressed bytes of a gRPC message. Errors: `Invalid`; `Exhausted` above
    /// `bytes_max`.
    pub(super) fn inflate_message(self, bytes_max: usize) -> Result<Bytes> {
        encoding::inflate(&self.encoding, self.bytes, bytes_max).map_err(|error| {
            if is_large_body(&error) {
                reject_message(&self.reporter, None, bytes_max)
            } else {
                error
            }
        })
    }

    /// Returns true if the body is not compressed.
    pub(super) fn is_plain(&self) -> bool {
        self.encoding.is_empty()
    }

    /// Returns the bytes that arrived, which the distributor counts from now on.
    pub(super) fn into_bytes(self) -> Bytes {
        self.bytes
    }

    /// Returns the decompressed bytes, at most `bytes_max`. Errors: `Invalid`.
    pub(super) fn inflate(self, bytes_max: usize) -> Result<Bytes> {
        encoding::inflate(&self.encoding, self.bytes, bytes_max)
            .map_err(|error| report_body(&self.reporter, error, bytes_max))
    }

    /// Works like [`Self::inflate`], but the first bytes decide whether the body is gzip. Some
    /// senders of Zipkin spans name an encoding and send plain text.
    pub(super) fn inflate_if_compressed(self, bytes_max: usize) -> Result<Bytes> {
        let is_gzip = self.bytes.starts_with(&[0x1F, 0x8B]);
        let encoding = match self.encoding.trim() {
            "" if is_gzip => "gzip",
            "gzip" if !is_gzip => "",
            encoding => encoding,
        };
        encoding::inflate(encoding, self.bytes, bytes_max)
            .map_err(|error| report_body(&self.reporter, error, bytes_max))
    }

    /// Runs `work` on the body, on another thread if the body is large. Errors: those of `work`;
    /// `Internal` if it panics.
    pub(super) async fn work<T: Send + 'static>(
        self,
        work: impl FnOnce(Self) -> Result<T> + Send + 'static,
    ) -> Result<T> {
        decode(self.bytes.len(), move || work(self)).await
    }
}

/// Runs `work` on a request of this size, on another thread if it is large. Errors: those of `work`;
/// `Internal` if it panics.
pub(crate) async fn decode<T: Send + 'static>(
    bytes: usize,
    work: impl FnOnce() -> Result<T> + Send + 'static,
) -> Result<T> {
    if bytes < BLOCKING_BYTES_MIN {
        return work();
    }
    let turn = DECODING.acquire().await;
    let (decoded, _turn) = tokio::task::spawn_blocking(move || (work(), turn))
        .await
        .map_err(|error| Error::internal("decoding a request body").with_source(error))?;
    decoded
}

/// Returns the error for a body that did not arrive whole. The request itself may be valid.
fn interrupted(error: impl std::error::Error + Send + Sync + 'static) -> Error {
    Error::unavailable("reading the request body").with_source(error)
}
