//! Keeps the scope in a log's owner record: its tenants, and how old their spans can be.
//!
//! A query need not wait for a log outside its scope. So the scope grows before a span is acknowledged
//! (rule W6), and shrinks only when all catalogs have found the span's block.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use parking_lot::Mutex;
use skein_base::{clock::Stopwatch, error::Result, tenant::TenantId};
use skein_wire::peers::LogScope;

use crate::log::objects::ObjectLog;

/// Times are rounded down to hours, so that the record seldom changes.
const HOUR_SECONDS: u64 = 3600;

/// An older span widens the scope to all times, because a backfill would widen it again and again.
const AGE_SECONDS_MAX: u64 = 6 * HOUR_SECONDS;

/// With more tenants, a log has no scope. Its record is read after each write.
const TENANTS_MAX: usize = 2048;

/// The spans of one tenant and hour.
#[derive(Debug, Default)]
struct Hour {
    /// Each push in progress has a clone.
    pushes: Arc<()>,
    /// No later segment has such spans. None if there was a push since the last check.
    last_segment: Option<u64>,
    flushed: Option<Stopwatch>,
}

#[derive(Debug, Default)]
struct State {
    hours: BTreeMap<(TenantId, u64), Hour>,
    /// The record covers at least this, whichever write in progress takes effect.
    covered: LogScope,
}

#[derive(Debug, Default)]
pub(super) struct ScopeKeeper {
    state: Mutex<State>,
    /// The scope of the last successful write. Locked during a write, which has a deadline.
    written: tokio::sync::Mutex<LogScope>,
}

impl ScopeKeeper {
    /// Runs `push`, and meanwhile widens the scope for its spans. Errors: those of `push`, `Unavailable`.
    pub(super) async fn covering<T>(
        &self,
        log: &ObjectLog,
        tenant: &TenantId,
        [start_unix_nano, now_unix_nano]: [u64; 2],
        push: impl Future<Output = Result<T>>,
    ) -> Result<T> {
        let [start, now] =
            [start_unix_nano.min(now_unix_nano), now_unix_nano].map(|it| it / 1_000_000_000);
        let first = if now - start > AGE_SECONDS_MAX { 0 } else { start - start % HOUR_SECONDS };
        let _in_progress = {
            let mut state = self.state.lock();
            let hour = state.hours.entry((tenant.clone(), first)).or_default();
            (hour.last_segment, hour.flushed) = (None, None);
            hour.pushes.clone()
        };
        let is_covered =
            || self.state.lock().covered.get(tenant.as_str()).is_some_and(|&it| it <= first);
        let widening = async {
            if is_covered() {
                return Ok(());
            }
            let mut written = self.written.lock().await;
            if is_covered() { Ok(()) } else { self.write(log, &mut written).await }
        };
        let (pushed, widened) = futures::join!(push, widening);
        pushed.and_then(|pushed| widened.map(|()| pushed))
    }

    /// Drops the hours that were flushed `age` ago. `is_needed_up_to` tells whether a segment up to a
    /// number has unflushed spans. Errors: `Unavailable`.
    pub(super) async fn shrink(
        &self,
        log: &ObjectLog,
        is_needed_up_to: impl Fn(u64) -> bool,
        age: Duration,
    ) -> Result<()> {
        let Ok(mut written) = self.written.try_lock() else { return Ok(()) };
        self.state.lock().hours.retain(|_, hour| {
            Arc::strong_count(&hour.pushes) > 1
                || is_needed_up_to(*hour.last_segment.get_or_insert_with(|| log.last_segment()))
                || hour.flushed.get_or_insert_with(Stopwatch::start).elapsed() < age
        });
        let is_same = self.state.lock().wanted() == *written;
        if is_same { Ok(()) } else { self.write(log, &mut written).await }
    }

    async fn write(&self, log: &ObjectLog, written: &mut LogScope) -> Result<()> {
        let wanted = {
            let mut state = self.state.lock();
            let wanted = state.wanted();
            state.covered.retain(|tenant, first| {
                wanted.get(tenant).inspect(|it| *first = (*first).max(**it)).is_some()
            });
            wanted
        };
        log.set_scope((wanted.len() <= TENANTS_MAX).then(|| wanted.clone())).await?;
        self.state.lock().covered.clone_from(&wanted);
        *written = wanted;
        Ok(())
    }
}

impl State {
    fn wanted(&self) -> LogScope {
        let mut scope = LogScope::new();
        for (tenant, first) in self.hours.keys() {
            scope.entry(tenant.to_string()).or_insert(*first);
        }
        scope
    }
}
