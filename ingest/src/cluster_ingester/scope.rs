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

/// Pushes wait while the scope grows, and GCS and R2 allow one write a second to an object. So after
/// this many writes for growth within [`GROWTH_WINDOW`], the log has no scope for [`UNSCOPED_FOR`].
const GROWTHS_MAX: usize = 3;
const GROWTH_WINDOW: Duration = Duration::from_secs(10);
const UNSCOPED_FOR: Duration = Duration::from_secs(60);

/// The spans of one tenant and hour.
#[derive(Debug, Default)]
struct Hour {
    /// Each push in progress has a clone.
    pushes: Arc<()>,
    /// No later segment has such spans. None if there was a push since the last check.
    last_segment: Option<u64>,
    flushed: Option<Stopwatch>,
}

#[derive(Debug)]
struct State {
    hours: BTreeMap<(TenantId, u64), Hour>,
    /// The record covers at least this, whichever write in progress takes effect. None is everything.
    covered: Option<LogScope>,
    /// The recent writes that widened the scope.
    growths: Vec<Stopwatch>,
    unscoped: Option<Stopwatch>,
}

#[derive(Debug)]
pub(super) struct ScopeKeeper {
    state: Mutex<State>,
    /// The scope of the last successful write. Locked during a write, which has a deadline.
    written: tokio::sync::Mutex<Option<LogScope>>,
}

impl Default for ScopeKeeper {
    /// Returns the keeper of a new log, whose scope is empty.
    fn default() -> Self {
        let (hours, empty) = (BTreeMap::new(), Some(LogScope::new()));
        let state = State { hours, covered: empty.clone(), growths: Vec::new(), unscoped: None };
        Self { state: Mutex::new(state), written: tokio::sync::Mutex::new(empty) }
    }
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
        let covers = |scope: &LogScope| scope.get(tenant.as_str()).is_some_and(|&it| it <= first);
        let is_covered = || self.state.lock().covered.as_ref().is_none_or(covers);
        let widening = async {
            if is_covered() {
                return Ok(());
            }
            let mut written = self.written.lock().await;
            if is_covered() {
                return Ok(());
            }
            self.state.lock().note_growth();
            self.write(log, &mut written).await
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

    async fn write(&self, log: &ObjectLog, written: &mut Option<LogScope>) -> Result<()> {
        let wanted = {
            let mut state = self.state.lock();
            let wanted = state.wanted();
            if let Some(wanted) = &wanted {
                state.covered.get_or_insert_with(|| wanted.clone()).retain(|tenant, first| {
                    wanted.get(tenant).inspect(|it| *first = (*first).max(**it)).is_some()
                });
            }
            wanted
        };
        log.set_scope(wanted.clone()).await?;
        self.state.lock().covered.clone_from(&wanted);
        *written = wanted;
        Ok(())
    }
}

impl State {
    fn note_growth(&mut self) {
        self.growths.retain(|it| it.elapsed() < GROWTH_WINDOW);
        if self.growths.len() < GROWTHS_MAX {
            self.growths.push(Stopwatch::start());
        } else {
            self.unscoped = Some(Stopwatch::start());
        }
    }

    fn wanted(&self) -> Option<LogScope> {
        if self.unscoped.is_some_and(|it| it.elapsed() < UNSCOPED_FOR) {
            return None;
        }
        let mut scope = LogScope::new();
        for (tenant, first) in self.hours.keys() {
            scope.entry(tenant.to_string()).or_insert(*first);
        }
        (scope.len() <= TENANTS_MAX).then_some(scope)
    }
}
