//! Bodies of HTTP requests. Reading has a size limit. Large bodies are decompressed and parsed on
//! other threads than those of the network.

use std::sync::LazyLock;

use axum::{
    body::{Body, HttpBody},
    http::{HeaderMap, header},
};
use bytes::Bytes;
use http_body_util::BodyExt;
use skein_base::error::{Error, Result};
use tokio::sync::Semaphore;

use super::{Receiver, encoding, endpoints::drain, size_limit::report_body};
use crate::{budget::Claim, distributor::no_memory};

/// One turn per processor to decode a large body. Its decompressed bytes are counted only
/// afterwards, so more turns would take memory and gain no time.
static DECODING: LazyLock<Semaphore> =
    LazyLock::new(|| Semaphore::new(std::thread::available_parallelism().map_or(1, usize::from)));

/// The most bytes that are reserved because a sender has announced them.
const RESERVED_BYTES_MAX: u64 = 4 << 20;

/// The smallest body that is handled on another thread.
const BLOCKING_BYTES_MIN: usize = 64 << 10;

/// The body of a request as the client sent it, perhaps compressed.
pub(super) struct Compressed {
    /// The bytes that arrived.
    pub(super) bytes: Bytes,
    /// The value of `Content-Encoding`. Empty if the body is not compressed.
    encoding: String,
    _claim: Claim,
}

impl Compressed {
    /// Reads a body of up to `bytes_max` bytes. Errors: `Invalid`; `Unavailable` if the memory for
    /// requests is full.
    pub(super) async fn read(
        receiver: &Receiver,
        headers: &HeaderMap,
        mut body: Body,
        bytes_max: usize,
    ) -> Result<Self> {
        // Count the bytes that have arrived, not those that were announced. Otherwise a few senders
        // that stall would take all memory from the others.
        let mut claim = receiver.distributor.arriving().claim(0);
        // Pages that are reserved but not written take no memory.
        let mut bytes =
            Vec::with_capacity(body.size_hint().lower().min(RESERVED_BYTES_MAX) as usize);
        while let Some(frame) = body.frame().await {
            let frame = frame
                .map_err(|error| Error::invalid("reading the request body").with_source(error))?;
            let Ok(piece) = frame.into_data() else { continue };
            if claim.bytes() + piece.len() as u64 > bytes_max as u64 {
                return Err(report_body(Error::invalid(encoding::TOO_LARGE), bytes_max));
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
        Ok(Self { bytes: bytes.into(), encoding: encoding.unwrap_or_default(), _claim: claim })
    }

    /// Returns true if the body is not compressed.
    pub(super) fn is_plain(&self) -> bool {
        self.encoding.is_empty()
    }

    /// Returns the decompressed bytes, at most `bytes_max`. Errors: `Invalid`.
    pub(super) fn inflate(self, bytes_max: usize) -> Result<Bytes> {
        encoding::inflate(&self.encoding, self.bytes, bytes_max)
            .map_err(|error| report_body(error, bytes_max))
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
            .map_err(|error| report_body(error, bytes_max))
    }

    /// Runs `work` on the body, on another thread if the body is large. Errors: those of `work`;
    /// `Internal` if it panics.
    pub(super) async fn work<T: Send + 'static>(
        self,
        work: impl FnOnce(Self) -> Result<T> + Send + 'static,
    ) -> Result<T> {
        if self.bytes.len() < BLOCKING_BYTES_MIN {
            return work(self);
        }
        let turn = DECODING.acquire().await;
        let (decoded, _turn) = tokio::task::spawn_blocking(move || (work(self), turn))
            .await
            .map_err(|error| Error::internal("decoding a request body").with_source(error))?;
        decoded
    }
}
