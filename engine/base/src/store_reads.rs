//! Attributes object store reads to the query that causes them.
//!
//! The store calls [`record`], and the innermost enclosing [`StoreReads::count`] gets the read. So the
//! readers of blocks and indexes need no counters of their own. A new task does not inherit the scope,
//! unless it is started with [`spawned`](crate::stop::spawned).

use std::sync::{
    Arc,
    atomic::{AtomicU64, Ordering::Relaxed},
};

use futures::{
    Stream, StreamExt,
    stream::{self, BoxStream},
};
use tokio::task::futures::TaskLocalFuture;

tokio::task_local! {
    static CURRENT: StoreReads;
}

/// The `GET` and `HEAD` requests of some work. Clones share the counters.
#[derive(Debug, Clone, Default)]
pub struct StoreReads(Arc<Counters>);

#[derive(Debug, Default)]
struct Counters {
    requests: AtomicU64,
    bytes: AtomicU64,
}

impl StoreReads {
    /// Returns the counters of the current scope, or unused ones outside of any scope.
    pub(crate) fn current() -> Self {
        CURRENT.try_with(Self::clone).unwrap_or_default()
    }

    /// Counts the reads of `work`.
    pub fn count<F: Future>(&self, work: F) -> TaskLocalFuture<Self, F> {
        CURRENT.scope(self.clone(), work)
    }

    /// Counts the reads of `items`, whichever task polls them.
    pub fn count_stream<T: 'static>(
        &self,
        items: impl Stream<Item = T> + Send + 'static,
    ) -> BoxStream<'static, T> {
        let (own, mut items) = (self.clone(), items.boxed());
        stream::poll_fn(move |context| {
            CURRENT.sync_scope(own.clone(), || items.poll_next_unpin(context))
        })
        .boxed()
    }

    /// Adds reads that were counted elsewhere.
    pub fn add(&self, requests: u64, bytes: u64) {
        self.0.requests.fetch_add(requests, Relaxed);
        self.0.bytes.fetch_add(bytes, Relaxed);
    }

    /// Returns the number of requests so far.
    pub fn requests(&self) -> u64 {
        self.0.requests.load(Relaxed)
    }

    /// Returns the size of their responses.
    pub fn bytes(&self) -> u64 {
        self.0.bytes.load(Relaxed)
    }
}

/// Counts one request that returned `bytes`. Does nothing outside of a scope.
pub fn record(bytes: u64) {
    let _ = CURRENT.try_with(|reads| reads.add(1, bytes));
}
