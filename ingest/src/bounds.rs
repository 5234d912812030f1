//! Keeps the live spans within their [memory](crate::live_memory), and the log within its length.
//! The ingester first cuts head blocks before their time. If this is not enough, pushes wait.

use std::{cmp::Reverse, sync::Arc, time::Duration};

use skein_base::{
    error::{Error, Result},
    tenant::TenantId,
};
use tokio::time::timeout;

use crate::{budget::Claim, ingester::Ingester, live::TenantLive, live_memory::memory_bytes};

/// If a push has waited this long for memory, the blocks that hold it may be stuck.
const STUCK_AFTER: Duration = Duration::from_secs(1);

/// A log may exceed its limit by this many times that limit, if the excess is repeated text. Such text takes
/// no memory, and is replayed several times as fast as other spans.
const REPEATED_PER_LOG_BYTES: u64 = 3;
/// The excess is also at most one part in this many of the free disk, which may be sized for the limit alone.
const FREE_DISK_DIVISOR: u64 = 10;

impl Ingester {
    /// Waits until there is room for a request, and claims its memory. Errors: `Unavailable` after
    /// `room_wait`, or at once if too many requests wait.
    pub(crate) async fn room_for(
        self: &Arc<Self>,
        live: &TenantLive,
        request_bytes: usize,
        spans: u64,
    ) -> Result<Claim> {
        let memory = &self.settings.memory;
        // Growing head blocks may keep their part for long, so a request that waited for more than
        // the rest would never pass.
        let rest = memory.all.limit() - memory.growing.limit();
        let bytes = memory_bytes(request_bytes, spans).min(rest);
        if self.has_room(&live.size())
            && let Some(claim) = memory.all.try_claim(bytes)
        {
            return Ok(claim);
        }
        self.metrics.delayed_push();
        self.cut_largest();
        let _delayed = memory.delayed.try_claim(request_bytes as u64).ok_or_else(no_room)?;
        let room = async {
            self.wait_until(|| self.has_room(&live.size())).await;
            loop {
                if let Ok(claim) = timeout(STUCK_AFTER, memory.all.wait_for(bytes)).await {
                    return claim;
                }
                // If the store refuses the blocks of one tenant, the head blocks of the others never
                // reach their limit. So make room in the part that this tenant cannot take.
                let spare = memory.all.limit() - memory.tenant_bytes_max();
                self.cut_down_to(spare.saturating_sub(bytes).min(spare / 2));
            }
        };
        timeout(self.settings.room_wait, room).await.map_err(|_| no_room())
    }

    /// Claims the memory for log records. They never wait, and are refused before spans would have to.
    /// Errors: `Exhausted`.
    pub(crate) fn room_for_logs(&self, live: &TenantLive, bytes: usize) -> Result<Claim> {
        let all = &self.settings.memory.all;
        if all.used() > all.limit() / 4 * 3 || !self.has_room(&live.size()) {
            return Err(Error::exhausted(
                "log records are refused while spans wait to be flushed; retry later",
            ));
        }
        live.room_for_log_records(bytes as u64, self.clock.now_unix_nano()).ok_or_else(|| {
            Error::exhausted(
                "too many log records wait for their spans; retry later. Send fewer records of spans that \
                 are sampled away, or give the ingester more memory (memory.limit_bytes)",
            )
        })
    }

    /// Cuts the largest head blocks until those that receive spans are within their limit. Cost:
    /// nothing if they are, otherwise one look at each tenant.
    pub(crate) fn cut_largest(self: &Arc<Self>) {
        self.cut_down_to(self.settings.memory.growing.limit());
    }

    fn cut_down_to(self: &Arc<Self>, growing_bytes: u64) {
        let is_full = || self.settings.memory.growing.used() > growing_bytes;
        if !is_full() {
            return;
        }
        let mut head_blocks = self.head_blocks();
        head_blocks.sort_unstable_by_key(|head_block| Reverse(head_block.memory_bytes));
        for head_block in head_blocks.into_iter().take_while(|_| is_full()) {
            self.cut_early(head_block.tenant, head_block.number, "memory");
        }
    }

    /// If the log is too long, cuts the head blocks that need its oldest segments. Otherwise one
    /// quiet tenant would keep the segments of all others, and a replay would read them all.
    pub(crate) async fn cut_oldest(self: &Arc<Self>) {
        let longest = self.settings.log_max;
        let spare_bytes = self.log.free_bytes().await / FREE_DISK_DIVISOR;
        let exempt_bytes = longest.bytes.saturating_mul(REPEATED_PER_LOG_BYTES).min(spare_bytes);
        for (tenant, number) in self.segments.head_blocks_beyond(longest, exempt_bytes) {
            self.cut_early(tenant, number, "log");
        }
    }

    /// Writes a head block as a block without a closing time. Does nothing if it is closed already.
    fn cut_early(self: &Arc<Self>, tenant: TenantId, number: u64, reason: &str) {
        let live = self.tenant(&tenant);
        let Some(closed) = live.close(number) else { return };
        self.metrics.cut_early(reason);
        let this = self.clone();
        tokio::spawn(async move { this.seal_and_flush(&tenant, &live, closed).await });
    }
}

fn no_room() -> Error {
    Error::unavailable(
        "blocks cannot be flushed as fast as spans arrive; retry later. If the object store is \
         healthy, give the ingester more memory (memory.limit_bytes)",
    )
}
