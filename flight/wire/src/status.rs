//! Converts errors of the engine to gRPC statuses and back.
//!
//! The kind of an error is sent in the details of the status, as a `google.rpc.ErrorInfo`, which
//! all gRPC libraries can read. So the kind survives the way to another process.

use std::time::Duration;

use prost::Message;
use skein_base::error::{Error, ErrorKind};
use skein_net::status::kind_of_code;
pub use skein_net::status::{kind_of_name, name_of_kind};
use skein_proto::rpc::{Any, ERROR_INFO_URL, ErrorInfo, RetryInfo, RpcStatus};
use tonic::Status;

const ERROR_DOMAIN: &str = "skein";

/// Converts `error` to a status for another process of ours. The message has the text of the error
/// and its causes. For clients, use [`client_status`], which hides `Internal` errors.
pub fn to_status(error: &Error) -> Status {
    status_of(error, error.to_string(), None)
}

/// Returns the status for a refused request of a client, with the time after which it may try
/// again. `message_of` makes the message from the error's text. The text of an `Internal` error is
/// not shown.
pub fn refusal_status(
    error: &Error,
    retry_after: Option<Duration>,
    message_of: impl FnOnce(&str) -> String,
) -> Status {
    let text = match error.kind() {
        ErrorKind::Internal => {
            tracing::error!(%error, "gRPC request failed");
            "internal error".to_owned()
        }
        _ => error.to_string(),
    };
    status_of(error, message_of(&text), retry_after)
}

fn status_of(error: &Error, message: String, retry_after: Option<Duration>) -> Status {
    let code = skein_net::status::grpc(error);
    let info = ErrorInfo { reason: name_of_kind(error.kind()).into(), domain: ERROR_DOMAIN.into() };
    let mut details = vec![Any { type_url: ERROR_INFO_URL.into(), value: info.encode_to_vec() }];
    details.extend(retry_after.map(RetryInfo::detail));
    let details =
        RpcStatus { code: code as i32, message: message.clone(), details }.encode_to_vec();
    Status::with_details(code, message, details.into())
}

/// Returns the status for a client: like [`to_status`], but the text of an `Internal` error is
/// logged and not sent.
pub fn client_status(error: &Error) -> Status {
    match error.kind() {
        ErrorKind::Internal => {
            tracing::error!(%error, "gRPC request failed");
            Status::internal("internal error")
        }
        _ => to_status(error),
    }
}

/// Converts a status to an error. The kind comes from the details if one of our processes sent it,
/// otherwise from the code.
pub fn from_status(status: &Status) -> Error {
    let kind = kind_in_details(status.details()).unwrap_or_else(|| kind_of_code(status.code()));
    Error::new(kind, status.message())
}

fn kind_in_details(details: &[u8]) -> Option<ErrorKind> {
    let details = RpcStatus::decode(details).ok()?.details;
    let info = details.iter().find(|any| any.type_url == ERROR_INFO_URL)?;
    let info =
        ErrorInfo::decode(info.value.as_slice()).ok().filter(|info| info.domain == ERROR_DOMAIN)?;
    kind_of_name(&info.reason)
}

#[cfg(test)]
mod tests {
    use tonic::Code;

    use super::*;

    #[test]
    fn every_kind_survives_a_hop() {
        for kind in [
            ErrorKind::Invalid,
            ErrorKind::NotFound,
            ErrorKind::Denied,
            ErrorKind::Exhausted,
            ErrorKind::Unavailable,
            ErrorKind::Data,
            ErrorKind::Internal,
            ErrorKind::Cancelled,
        ] {
            let back = from_status(&to_status(&Error::new(kind, "reading footer of block b")));
            assert_eq!((back.kind(), back.message()), (kind, "reading footer of block b"));
        }
    }

    #[test]
    fn the_details_decide_over_the_code() {
        let sent = to_status(&Error::data("block b"));
        let relayed =
            Status::with_details(Code::Unknown, sent.message(), sent.details().to_vec().into());
        assert_eq!(from_status(&relayed).kind(), ErrorKind::Data);
    }

    #[test]
    fn a_foreign_status_gets_the_nearest_kind() {
        let check = |code, expected| {
            assert_eq!(from_status(&Status::new(code, "x")).kind(), expected, "{code:?}")
        };
        check(Code::InvalidArgument, ErrorKind::Invalid);
        check(Code::OutOfRange, ErrorKind::Invalid);
        check(Code::Unauthenticated, ErrorKind::Denied);
        check(Code::DeadlineExceeded, ErrorKind::Unavailable);
        check(Code::Unknown, ErrorKind::Internal);
        let garbage = Status::with_details(Code::NotFound, "x", vec![0xff, 0xff, 0xff].into());
        assert_eq!(from_status(&garbage).kind(), ErrorKind::NotFound);
    }

    #[test]
    fn the_causes_are_part_of_the_message() {
        let error = Error::unavailable("object store").with_source(std::io::Error::other("reset"));
        assert_eq!(to_status(&error).message(), "object store: reset");
    }
}
