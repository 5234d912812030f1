//! Stops work whose result nobody needs any more, for example because the client has left.
//!
//! Dropping a future stops it at its next `await`. Code that computes for long between two awaits
//! would go on. So it calls [`check`] every few thousand rows.
//!
//! The code that starts the work makes a [`Stop`], runs the work in its [`scope`](Stop::scope), and
//! keeps its [`StopOnDrop`]. A new task does not inherit the scope. So start it with [`spawned`],
//! or wrap the stream that it polls in [`inherited`]. Work outside of any scope is never stopped.

use std::sync::{
    Arc,
    atomic::{AtomicBool, Ordering::Relaxed},
};

use futures::{Stream, StreamExt, stream};
use tokio::task::JoinSet;

use crate::{
    error::{Error, ErrorKind, Result},
    store_reads::StoreReads,
};

/// The number of rows that a loop may handle between two checks. Handling them takes some tens of
/// microseconds to a millisecond.
pub const ROWS_BETWEEN_CHECKS: usize = 4096;

tokio::task_local! {
    static CURRENT: Stop;
}

/// Tells whether a piece of work must stop. Clones belong to the same work.
#[derive(Debug, Clone, Default)]
pub struct Stop(Arc<AtomicBool>);

impl Stop {
    /// Returns the stop signal of the scope in which this code runs, or None outside of any scope.
    #[inline]
    pub fn current() -> Option<Self> {
        CURRENT.try_with(Self::clone).ok()
    }

    /// Runs `work` in the scope of this signal, so that [`check`] reads it.
    pub fn scope<F: Future>(self, work: F) -> impl Future<Output = F::Output> {
        CURRENT.scope(self, work)
    }

    /// Runs `work` in the scope of this signal, for work that is not a future.
    pub fn sync_scope<T>(self, work: impl FnOnce() -> T) -> T {
        CURRENT.sync_scope(self, work)
    }

    /// Returns a guard that stops the work when it is dropped.
    #[inline]
    pub fn on_drop(&self) -> StopOnDrop {
        StopOnDrop(self.clone())
    }
}

/// Stops the work when it is dropped. Kept by the code that waits for the result.
#[derive(Debug)]
#[must_use = "dropping this stops the work"]
pub struct StopOnDrop(Stop);

impl Drop for StopOnDrop {
    fn drop(&mut self) {
        self.0.0.store(true, Relaxed);
    }
}

/// Returns true if the work in this scope must stop. Cost: a few nanoseconds.
#[inline]
pub fn is_stopped() -> bool {
    CURRENT.try_with(|stop| stop.0.load(Relaxed)).unwrap_or(false)
}

/// Returns an error if the work in this scope must stop. Errors: `Cancelled`.
pub fn check() -> Result<()> {
    if is_stopped() {
        Err(Error::new(ErrorKind::Cancelled, "the request was cancelled"))
    } else {
        Ok(())
    }
}

/// Runs `work` in a task of its own, in the current scope. Dropping the returned future ends the
/// task. Errors: those of `work`, and `Internal` if it panicked.
pub async fn spawned<T: Send + 'static>(
    work: impl Future<Output = Result<T>> + Send + 'static,
) -> Result<T> {
    let work = StoreReads::current().count(Box::pin(work));
    // A new task does not inherit the stop signal, so pass it on. Otherwise the work would go on
    // after the client has left.
    let mut task = JoinSet::new();
    match Stop::current() {
        Some(stop) => task.spawn(stop.scope(work)),
        None => task.spawn(work),
    };
    let ended = task.join_next().await.expect("the set has a task");
    ended.map_err(|e| Error::internal("running a query task").with_source(e))?
}

/// Keeps `stream` in the current scope, even if another task polls it.
pub fn inherited<S: Stream + Unpin>(mut stream: S) -> impl Stream<Item = S::Item> {
    let stop = Stop::current();
    stream::poll_fn(move |context| match &stop {
        Some(stop) => stop.clone().sync_scope(|| stream.poll_next_unpin(context)),
        None => stream.poll_next_unpin(context),
    })
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use futures::FutureExt;

    use super::*;

    #[test]
    fn work_stops_when_who_waits_has_gone() {
        assert!(check().is_ok() && Stop::current().is_none());
        let stop = Stop::default();
        let waits = stop.on_drop();
        let mut steps = 0;
        let work = stop.clone().scope(async {
            while check().is_ok() {
                steps += 1;
                futures::pending!();
            }
        });
        let mut work = Box::pin(work);
        assert!(work.as_mut().now_or_never().is_none());
        assert!(work.as_mut().now_or_never().is_none());
        drop(waits);
        assert!(work.as_mut().now_or_never().is_some());
        drop(work);
        assert_eq!(steps, 2);
        assert!(!is_stopped(), "other work goes on");
        assert_eq!(stop.sync_scope(|| check().unwrap_err().kind()), ErrorKind::Cancelled);
    }

    #[test]
    fn a_stream_carries_its_stop_to_another_task() {
        let stop = Stop::default();
        let waits = stop.on_drop();
        let mut stream = stop.sync_scope(|| inherited(stream::repeat_with(check)));
        assert!(stream.next().now_or_never().unwrap().unwrap().is_ok());
        drop(waits);
        assert!(stream.next().now_or_never().unwrap().unwrap().is_err());
    }
}
