//! The order of the traces in the answer to a search.

use serde::{Deserialize, Serialize};
use skein_base::error::{Error, Result};
use skein_traceql::{Query, Static};

/// Decides which of the matching traces a search returns. Ties go by trace id.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Hash, PartialOrd, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum TraceOrder {
    /// The trace with the latest start comes first.
    #[default]
    Newest,
    /// The longest trace comes first: `with (order="duration")`.
    Longest,
}

impl TraceOrder {
    /// Reads the hint `order` of a query. Errors: `Invalid` for an unknown order, because the newest
    /// traces would look like a right answer.
    pub fn of(query: &Query) -> Result<Self> {
        match query.hints.iter().find(|hint| hint.name == "order").map(|hint| &hint.value) {
            None => Ok(Self::Newest),
            Some(Static::String(name)) if &**name == "start" => Ok(Self::Newest),
            Some(Static::String(name)) if &**name == "duration" => Ok(Self::Longest),
            Some(other) => Err(Error::invalid(format!(
                "invalid TraceQL query: unknown order {other}: write order=\"duration\" for the \
                 longest traces, or order=\"start\" for the newest"
            ))),
        }
    }

    /// Returns true for the order of a search without the hint.
    pub fn is_newest(&self) -> bool {
        *self == Self::Newest
    }

    /// Returns the sort key of a trace. The trace with the largest key comes first.
    pub fn key(self, start_unix_nano: u64, duration_nanos: i64) -> u64 {
        match self {
            Self::Newest => start_unix_nano,
            Self::Longest => duration_nanos.max(0) as u64,
        }
    }

    /// Returns the words that `explain` adds to a plan node with this order.
    pub fn remark(self) -> &'static str {
        match self {
            Self::Newest => "",
            Self::Longest => ", order=duration",
        }
    }
}
