//! Bodies of HTTP requests. Reading has a size limit. Large bodies are decompressed and parsed on
//! other threads than those of the network.

use axum::{
    body::{Body, to_bytes},
    http::{HeaderMap, header},
};
use bytes::Bytes;
use http_body_util::LengthLimitError;
use skein_base::error::{Error, Result};

use super::encoding;

/// The smallest body that is handled on another thread.
const BLOCKING_BYTES_MIN: usize = 64 << 10;

/// The body of a request as the client sent it, perhaps compressed.
pub(super) struct Compressed {
    /// The bytes that arrived.
    pub(super) bytes: Bytes,
    /// The value of `Content-Encoding`. Empty if the body is not compressed.
    encoding: String,
}

impl Compressed {
    /// Reads a body of up to `bytes_max` bytes. Errors: `Invalid`.
    pub(super) async fn read(headers: &HeaderMap, body: Body, bytes_max: usize) -> Result<Self> {
        let bytes = to_bytes(body, bytes_max).await.map_err(|error| {
            let mut cause = std::error::Error::source(&error);
            while let Some(inner) = cause {
                if inner.is::<LengthLimitError>() {
                    return Error::invalid(encoding::TOO_LARGE);
                }
                cause = inner.source();
            }
            Error::invalid("reading the request body").with_source(error)
        })?;
        let encoding = headers
            .get(header::CONTENT_ENCODING)
            .map(|value| String::from_utf8_lossy(value.as_bytes()).into_owned());
        Ok(Self { bytes, encoding: encoding.unwrap_or_default() })
    }

    /// Returns true if the body is not compressed.
    pub(super) fn is_plain(&self) -> bool {
        self.encoding.is_empty()
    }

    /// Returns the decompressed bytes, at most `bytes_max`. Errors: `Invalid`.
    pub(super) fn inflate(self, bytes_max: usize) -> Result<Bytes> {
        encoding::inflate(&self.encoding, self.bytes, bytes_max)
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
        tokio::task::spawn_blocking(move || work(self))
            .await
            .map_err(|error| Error::internal("decoding a request body").with_source(error))?
    }
}
