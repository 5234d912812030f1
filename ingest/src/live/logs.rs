//! The log records that wait in head blocks, and their share of memory.
//!
//! They have a budget of their own, so they never make spans wait. A tenant may use three times as much of it as
//! stays free, so there is always room for another one. Behind a tail sampler that keeps a tenth, a tenant's
//! records take about half as much memory as its spans.

use std::time::Duration;

use skein_base::{clock::nanos, tenant::TenantId};
use skein_catalog::log_records::{Dropped, LogRecordMetrics, WaitingShare};
use skein_spans::builder::SpanBuilder;

use super::{HeadBlock, State, TenantLive};
use crate::budget::{Budget, Claim};

/// A record that has waited this long may have to make room for a new one. Until then, new ones are
/// refused. This also limits how fast a flood fills the WAL.
const WAIT_MIN: Duration = Duration::from_secs(60);
/// The least time between two attempts to make room. Each one looks at all waiting records.
const EVICTION_PAUSE: Duration = Duration::from_secs(1);

/// Accounts for the records of one head block.
#[derive(Debug)]
pub(super) struct LogAccount {
    tenant: TenantId,
    metrics: LogRecordMetrics,
    waiting: WaitingShare,
    budget: Budget,
    pub(super) memory: Claim,
}

impl LogAccount {
    pub(super) fn new(live: &TenantLive) -> Self {
        let (tenant, metrics) = (live.tenant.clone(), live.log_metrics.clone());
        let budget = live.memory.log_records.clone();
        Self { waiting: metrics.waiting(&tenant), memory: budget.claim(0), tenant, metrics, budget }
    }

    /// Updates the metrics and the memory claim from `builder`. Returns the bytes that its spans have gained.
    pub(super) fn update(&mut self, builder: &mut SpanBuilder) -> u64 {
        let (counts, records) = (builder.take_log_counts(), builder.waiting_records());
        self.metrics.add_counts(&self.tenant, counts);
        self.waiting.set(records.len() as u64);
        if records.memory_bytes() as u64 != self.memory.bytes() {
            self.memory = self.budget.claim(records.memory_bytes() as u64);
        }
        counts.added_bytes
    }
}

impl HeadBlock {
    /// Attaches the records whose spans have arrived.
    pub(super) fn attach_log_records(&mut self) {
        if self.logs.is_some() {
            self.builder.attach_log_records();
            self.count_memory(0, 0);
        }
    }

    /// Drops the oldest records that arrived by `until_unix_nano`, until `bytes` are freed. Returns the bytes
    /// that are still missing.
    fn evict_log_records(&mut self, bytes: u64, until_unix_nano: u64) -> u64 {
        self.attach_log_records();
        let Some(logs) = &mut self.logs else { return bytes };
        let before = logs.memory.bytes();
        let evicted = self.builder.waiting_records().evict(bytes as usize, until_unix_nano);
        logs.metrics.add_dropped(&logs.tenant, Dropped::MemoryLimit, evicted as u64);
        logs.update(&mut self.builder);
        bytes.saturating_sub(before.saturating_sub(logs.memory.bytes()))
    }

    /// Keeps the records within their budget during a replay, which cannot refuse any.
    pub(super) fn limit_replayed_log_records(&mut self) {
        let Some(LogAccount { budget, memory, .. }) = &self.logs else { return };
        // Pushes leave as much free as their tenant uses, so this drops only what they had dropped too.
        if budget.used() > budget.limit() {
            self.evict_log_records(memory.bytes() / 4, u64::MAX);
        }
    }
}

impl State {
    fn log_memory_bytes(&mut self) -> u64 {
        let sealed = self.sealed.iter().filter_map(|it| it.logs.as_ref());
        let sealed: u64 = sealed.map(|logs| logs.memory.bytes()).sum();
        sealed + self.growing().filter_map(|it| Some(it.logs.as_ref()?.memory.bytes())).sum::<u64>()
    }
}

impl TenantLive {
    /// Claims the memory for `bytes` of log records, if need be by dropping old ones. Returns None if there is
    /// no room.
    pub fn room_for_log_records(&self, bytes: u64, now_unix_nano: u64) -> Option<Claim> {
        let (budget, mut state) = (&self.memory.log_records, self.state.lock());
        let has_room = |state: &mut State| {
            let free = budget.limit().saturating_sub(budget.used());
            // Otherwise a request above a tenant's share could never pass.
            match state.log_memory_bytes() {
                0 => free > 0,
                own => own + bytes <= 3 * free.saturating_sub(bytes),
            }
        };
        if !has_room(&mut state)
            && now_unix_nano.abs_diff(state.evicted_unix_nano) >= nanos(EVICTION_PAUSE)
        {
            state.evicted_unix_nano = now_unix_nano;
            state.growing().for_each(HeadBlock::attach_log_records);
            if !has_room(&mut state) {
                let until = now_unix_nano.saturating_sub(nanos(WAIT_MIN));
                let mut missing = bytes.max(state.log_memory_bytes() / 4);
                for head_block in state.growing() {
                    missing = head_block.evict_log_records(missing, until);
                }
            }
        }
        has_room(&mut state).then(|| budget.claim(bytes))
    }

    /// Attaches the log records whose spans have arrived. A query or a flush does so too, but all at once
    /// it would hold up pushes.
    pub fn attach_log_records(&self) {
        self.state.lock().growing().for_each(HeadBlock::attach_log_records);
    }
}
