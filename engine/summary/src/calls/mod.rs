//! Calls between services, and the **call table**, which counts them per row group.
//!
//! A service graph selects whole traces, and a row group holds whole traces. So the call table needs no
//! time slots: a query takes the counts of the row groups whose traces all overlap its window, and
//! scans the others. Like all rollup tables (RT-1) it is never corrected. A row group whose deletion
//! vector has changed is scanned until a segment merge counts it again.
//!
//! A link to another row group is stored by itself, with the location of its target. If that row is no
//! longer visible, only this link needs another look-up.
//!
//! | module | job |
//! |---|---|
//! | `services`, `links`, `peers` | the definition of a call, which scans use too |
//! | `urls` | tells a scan whether it must decode URLs |
//! | `counting` | counts the calls of a frame |
//! | `format` | the stored form |
//! | `totals` | the sum of each chunk, for long time ranges |

mod counting;
mod format;
mod links;
mod peers;
mod services;
mod totals;
mod urls;

use std::{ops::Range, sync::Arc};

use skein_base::time::Window;
use skein_catalog::{ranges::Ranges, segment::VisibleBlock};
use skein_spans::TraceId;

pub use self::{
    counting::{call_needs, target_needs, targets_in},
    format::{CallDirectory, decode_chunk, encode_chunk},
    links::{FrameLinks, SpanLink},
    peers::{Address, Peer, PeerSpan, PeerSpans, Role, peer_needs, peers_of},
    services::ServiceCodes,
    totals::{ChunkTotal, decode_totals, encode_totals},
    urls::{lacks_urls, peer_needs_without_urls},
};

const SECOND_NANOS: u64 = 1_000_000_000;

/// The ids of a trace and of one of its spans.
pub type SpanKey = (TraceId, i64);

/// How a caller is connected to its callee. The numbers are stored.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Connection {
    /// The callee's parent is the caller.
    Request = 0,
    /// The callee's parent is the caller, and one of them is a producer or a consumer.
    Message = 1,
    /// The callee links to the caller.
    Link = 2,
    /// A client span names a database system. The server is an [`Address`].
    Database = 3,
    /// Any other client span. The server is an [`Address`].
    Host = 4,
}

impl Connection {
    const ALL: [Self; 5] = [Self::Request, Self::Message, Self::Link, Self::Database, Self::Host];

    /// The [bits](Self::bit) of the calls to peers.
    pub const PEERS: u8 = Self::Database.bit() | Self::Host.bit();

    /// Returns the `connection_type`, as in Tempo's service graph metrics.
    pub fn name(self) -> &'static str {
        match self {
            Self::Request => "",
            Self::Message | Self::Link => "messaging_system",
            Self::Database => "database",
            Self::Host => "virtual_node",
        }
    }

    /// Returns its bit in a set of connections.
    pub const fn bit(self) -> u8 {
        1 << (self as u8)
    }
}

/// The dimensions of the call table.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[allow(missing_docs)]
pub struct Edge {
    pub connection: Connection,
    pub client: Arc<str>,
    pub server: Arc<str>,
    pub failed: bool,
}

/// The latest start and the earliest end of some traces, in Unix seconds.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct TraceTimes {
    /// Rounded up.
    pub start_seconds: u64,
    /// Rounded down.
    pub end_seconds: u64,
}

impl TraceTimes {
    const OF_NONE: Self = Self { start_seconds: 0, end_seconds: u64::MAX };

    /// Returns the times of both sets of traces.
    fn with(self, other: Self) -> Self {
        Self {
            start_seconds: self.start_seconds.max(other.start_seconds),
            end_seconds: self.end_seconds.min(other.end_seconds),
        }
    }

    /// Returns true if each of the traces overlaps `window`.
    pub fn all_overlap(self, window: Option<Window>) -> bool {
        window.is_none_or(|it| {
            self.start_seconds.saturating_mul(SECOND_NANOS) <= it.end_unix_nano()
                && self.end_seconds.saturating_mul(SECOND_NANOS) >= it.start_unix_nano()
        })
    }
}

/// A linked span in a block without weights.
#[derive(Debug, Clone, PartialEq, Eq)]
#[allow(missing_docs)]
pub struct LinkTarget {
    pub serial: u64,
    pub row: u64,
    pub service: Option<Arc<str>>,
    pub failed: bool,
    pub times: TraceTimes,
}

impl LinkTarget {
    /// Returns true if the span is visible in `blocks`, which must ascend by serial.
    pub fn is_in(&self, blocks: &[VisibleBlock]) -> bool {
        let found = blocks.binary_search_by_key(&self.serial, |it| it.block.serial);
        found.is_ok_and(|at| !blocks[at].hidden.contains(self.row))
    }
}

/// A link to a trace outside its row group.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct StoredLink {
    /// The linked span.
    pub key: SpanKey,
    /// The service of the span that has the link.
    pub server: Arc<str>,
    /// Whether the span that has the link has failed.
    pub failed: bool,
    /// None if the linked span was not found.
    pub target: Option<LinkTarget>,
}

impl StoredLink {
    /// Returns the edge of the link, if it has a target in another service.
    pub fn edge(&self) -> Option<Edge> {
        let target = self.target.as_ref()?;
        let client = target.service.clone().filter(|client| *client != self.server)?;
        let (server, failed) = (self.server.clone(), self.failed || target.failed);
        Some(Edge { connection: Connection::Link, client, server, failed })
    }
}

/// The calls of one row group.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct GroupCalls {
    /// The serial of the block.
    pub serial: u64,
    /// The number of the row group in the block.
    pub group: u32,
    /// Its rows in the block.
    pub rows: Range<u64>,
    /// The subset of `rows` that is not counted.
    pub hidden: Ranges,
    /// The times of the counted traces.
    pub times: TraceTimes,
    /// The [bits](Connection::bit) of the connections that were too many to store.
    pub missing: u8,
    /// The number of jobs that have looked for the targets of `links`.
    pub searches: u8,
    /// The number of calls of each edge, without `links`.
    pub edges: Vec<(Edge, u64)>,
    /// The links that leave the row group.
    pub links: Vec<StoredLink>,
}

impl GroupCalls {
    /// Returns true if `blocks`, which must ascend by serial, show exactly the counted rows.
    pub fn is_current(&self, blocks: &[VisibleBlock]) -> bool {
        let found = blocks.binary_search_by_key(&self.serial, |it| it.block.serial);
        found.is_ok_and(|at| within(&blocks[at].hidden, &self.rows) == self.hidden)
    }

    /// Returns true if it has all calls between services.
    pub fn has_service_graph(&self) -> bool {
        self.missing & !Connection::PEERS == 0
    }

    /// Estimates the memory, without the shared names.
    pub fn memory_bytes(&self) -> usize {
        size_of::<Self>()
            + size_of_val(&*self.edges)
            + size_of_val(&*self.links)
            + size_of_val(self.hidden.ranges())
    }
}

fn within(all: &Ranges, rows: &Range<u64>) -> Ranges {
    let clipped = all.ranges().iter().map(|it| it.start.max(rows.start)..it.end.min(rows.end));
    clipped.filter(|it| it.start < it.end).collect()
}
