//! Reports requests above a receiver's size limit. Exporters drop such a batch, and its spans are
//! never decoded, so no span counter shows the loss.

use std::time::Duration;

use parking_lot::Mutex;
use skein_base::{clock::Stopwatch, error::Error};
use tonic::{Code, Status};

use super::{Receiver, encoding, refusals::Reason, status};

/// The minimum time between two warnings for the same transport.
const WARNING_INTERVAL: Duration = Duration::from_secs(60);

/// Logs the rejection of a gRPC message, and returns its error. The size is unknown if
/// decompression stopped at the limit.
pub(super) fn reject_message(size_bytes: Option<usize>, limit_bytes: usize) -> Error {
    static LAST_WARNING: Mutex<Option<Stopwatch>> = Mutex::new(None);
    warn(&LAST_WARNING, "grpc", size_bytes, limit_bytes);
    let size = size_bytes.map(|bytes| format!(": it has {bytes} bytes")).unwrap_or_default();
    Error::exhausted(format!(
        "grpc: received message larger than max ({limit_bytes} bytes){size}; send smaller \
         batches, or raise the receiver's max_recv_msg_size_mib"
    ))
}

/// Counts the error with which tonic has ended a stream, and returns the status for the client.
/// For a message above the limit, tonic returns `OutOfRange`, which OTLP clients would retry for
/// ever. It reports the size, and an overflow during decompression, only as text.
pub(super) fn stream_failure(receiver: &Receiver, status: Status, limit_bytes: usize) -> Status {
    let size_bytes = match (status.code(), status.message().starts_with("Error decompressing")) {
        (Code::OutOfRange, _) => status.message().split(' ').find_map(|word| word.parse().ok()),
        (Code::ResourceExhausted, true) => None,
        (_, is_malformed) => {
            receiver.count(if is_malformed { Reason::Invalid } else { Reason::Unavailable });
            return status;
        }
    };
    receiver.count(Reason::TooLarge);
    status::grpc(&reject_message(size_bytes, limit_bytes).into())
}

/// Logs `error` if it rejects an HTTP body for its size. Returns it unchanged, since its text is
/// Tempo's.
pub(super) fn report_body(error: Error, limit_bytes: usize) -> Error {
    static LAST_WARNING: Mutex<Option<Stopwatch>> = Mutex::new(None);
    if is_large_body(&error) {
        warn(&LAST_WARNING, "http", None, limit_bytes);
    }
    error
}

/// Returns true if `error` rejects an HTTP body for its size.
pub(super) fn is_large_body(error: &Error) -> bool {
    error.message() == encoding::TOO_LARGE
}

fn warn(
    last_warning: &Mutex<Option<Stopwatch>>,
    transport: &str,
    size_bytes: Option<usize>,
    limit_bytes: usize,
) {
    let mut last = last_warning.lock();
    if last.as_ref().is_none_or(|last| last.elapsed() >= WARNING_INTERVAL) {
        *last = Some(Stopwatch::start());
        tracing::warn!(
            transport,
            size_bytes,
            limit_bytes,
            "rejected a batch above the receiver's size limit; send smaller batches, or raise \
             max_recv_msg_size_mib (gRPC, OpenCensus) or max_request_body_size (HTTP)"
        );
    }
}
