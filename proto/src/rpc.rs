//! The messages of `google.rpc` with which a server explains an error.

use std::time::Duration;

use prost::Message;
pub use prost_types::Any;

pub use crate::generated::rpc::{ErrorInfo, RetryInfo, Status as RpcStatus};

/// The type URL of [`ErrorInfo`] in [`RpcStatus::details`].
pub const ERROR_INFO_URL: &str = "type.googleapis.com/google.rpc.ErrorInfo";
/// The type URL of [`RetryInfo`] in [`RpcStatus::details`].
pub const RETRY_INFO_URL: &str = "type.googleapis.com/google.rpc.RetryInfo";

impl RetryInfo {
    /// Returns the entry of [`RpcStatus::details`] that asks a client to wait for `time`.
    pub fn detail(time: Duration) -> Any {
        let retry_delay = prost_types::Duration {
            seconds: time.as_secs() as i64,
            nanos: time.subsec_nanos() as i32,
        };
        let value = Self { retry_delay: Some(retry_delay) }.encode_to_vec();
        Any { type_url: RETRY_INFO_URL.into(), value }
    }
}
