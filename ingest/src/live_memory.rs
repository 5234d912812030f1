//! The memory for the live spans of all tenants and all logs of a process.
//!
//! | part of the limit | when it is reached |
//! |---|---|
//! | a quarter in one head block | this head block is cut |
//! | half in all head blocks that receive spans | the largest of them is cut |
//! | half in head blocks of one tenant that wait for their blocks | pushes of this tenant wait |
//! | three quarters in all head blocks of one tenant | pushes of this tenant wait |
//! | all | all pushes wait, and after a second the largest head blocks are cut; a replay writes early blocks |
//!
//! Log records that wait for their spans may take another third.
//!
//! [`bounds`](crate::bounds) and [`replay`](crate::replay) apply these rules.

use prometheus::Registry;
use skein_base::{error::Result, metrics::Register};

use crate::budget::Budget;

/// The memory of a span besides its texts: the fixed columns, and its place in the order of spans.
const SPAN_BYTES: u64 = 128;

/// Returns the memory that a request counts for. This is too much if texts repeat, since
/// dictionaries keep them once. But it is known before the request is logged. A head block also
/// counts the overhead of its columns, and its heap in place of the large values.
pub fn memory_bytes(request_bytes: usize, spans: u64) -> u64 {
    request_bytes as u64 + spans * SPAN_BYTES
}

/// The limits of live spans, in the measure of [`memory_bytes`]. Clones share their counts.
#[derive(Debug, Clone)]
pub struct LiveMemory {
    /// All head blocks, and the pushes that are being logged.
    pub(crate) all: Budget,
    /// The open and closing head blocks.
    pub(crate) growing: Budget,
    /// The requests of pushes that wait for room.
    pub(crate) delayed: Budget,
    /// The head blocks that are being encoded. Encoding takes up to three times their memory.
    pub(crate) encoding: Budget,
    /// The log records that wait for their spans.
    pub(crate) log_records: Budget,
}

impl LiveMemory {
    /// Makes the limits for `bytes_max` of live spans.
    pub fn new(bytes_max: u64) -> Self {
        Self {
            all: Budget::new(bytes_max),
            growing: Budget::new(bytes_max / 2),
            delayed: Budget::new(bytes_max / 4),
            encoding: Budget::new(bytes_max / 4),
            log_records: Budget::new(bytes_max / 3),
        }
    }

    /// Returns the size at which a head block is cut.
    pub(crate) fn head_block_bytes_max(&self) -> u64 {
        self.all.limit() / 4
    }

    /// Returns the most memory of one tenant's head blocks that may wait for their blocks.
    pub(crate) fn tenant_waiting_bytes_max(&self) -> u64 {
        self.all.limit() / 2
    }

    /// Returns the most memory of all head blocks of one tenant.
    pub(crate) fn tenant_bytes_max(&self) -> u64 {
        self.all.limit() - self.all.limit() / 4
    }

    /// Registers the metrics. Errors: `Internal` if they are registered already.
    pub fn register(&self, registry: &Registry) -> Result<()> {
        let all = self.all.clone();
        registry.computed(move |scrape| {
            scrape
                .gauge("skein_ingester_memory_bytes", "Memory accounted to live spans")?
                .set(all.used() as i64);
            scrape
                .gauge("skein_ingester_memory_limit_bytes", "Memory budget for live spans")?
                .set(all.limit() as i64);
            Ok(())
        })
    }
}
