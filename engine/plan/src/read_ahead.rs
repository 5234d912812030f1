//! Reads many row groups at the same time and returns them in their order.
//!
//! An object store takes tens of milliseconds to answer any request. Requests one after another add
//! up to seconds, but the same requests at the same time take as long as one. So a scan has many
//! row groups in flight and still returns them newest first.
//!
//! Most searches end after the newest row groups, and everything that was read beyond them is
//! wasted. So such a scan begins with few row groups if they are large, and doubles their number
//! with each result. A scan that needs all row groups begins with as many as it may have in flight.

use std::{collections::BTreeMap, task::Poll};

use futures::{StreamExt, future::BoxFuture, stream::FuturesUnordered};
use skein_base::{
    error::{Error, ErrorKind, Result},
    memory::Pool,
};

/// The fewest row groups that a scan starts with, over all partitions, if the store is slow to
/// answer.
const FIRST: usize = 16;
/// The most row groups that a scan has in flight.
const MOST: usize = 128;

/// How many row groups one partition may have in flight.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Depth {
    now: usize,
    most: usize,
}

impl Depth {
    /// Reads one row group after the other. This is for memory and local disks, where reading ahead
    /// gains nothing.
    pub const ONE: Self = Self { now: 1, most: 1 };

    /// Returns the depth for each of `partitions` partitions that read from a slow store. Each
    /// begins with `first` row groups, but not with fewer than its part of [`FIRST`] or more than
    /// its part of [`MOST`].
    pub fn of_slow_store(partitions: usize, first: usize) -> Self {
        let share = |all: usize| all.div_ceil(partitions.max(1));
        Self { now: first.clamp(share(FIRST), share(MOST)), most: share(MOST) }
    }

    /// Lowers the depth until units that each grow to `unit_bytes` take at most half of `pool`. A unit
    /// reserves little before its first response, so the free memory at its start is misleading.
    pub(super) fn fitting(self, pool: &Pool, unit_bytes: usize) -> Self {
        let units = pool.limit().and_then(|limit| (limit / 2).checked_div(unit_bytes));
        let most = units.map_or(self.most, |it| it.clamp(1, self.most));
        Self { now: self.now.min(most), most }
    }
}

type Read<U, T> = Box<dyn Fn(U) -> BoxFuture<'static, Result<T>> + Send>;

/// Runs `read` for a list of units, such as row groups, and returns the
/// results in the order of the units.
///
/// A unit that is not the next one starts only while half of the memory pool is free. If memory
/// runs out all the same, the results that were read ahead are dropped, and the units are read one
/// after the other. So reading ahead never makes a query fail that would fit into memory without
/// it.
pub struct ReadAhead<U, T> {
    units: Vec<U>,
    read: Read<U, T>,
    running: FuturesUnordered<BoxFuture<'static, (usize, Result<T>)>>,
    /// Results that arrived out of order.
    ready: BTreeMap<usize, T>,
    next: usize,
    started: usize,
    depth: Depth,
    pool: Pool,
}

impl<U: Clone + Send + 'static, T: Send + 'static> ReadAhead<U, T> {
    /// Reads `units` with `read`, which reserves its memory in `pool`.
    pub fn new(
        units: Vec<U>,
        depth: Depth,
        pool: Pool,
        read: impl Fn(U) -> BoxFuture<'static, Result<T>> + Send + 'static,
    ) -> Self {
        Self {
            units,
            read: Box::new(read),
            running: FuturesUnordered::new(),
            ready: BTreeMap::new(),
            next: 0,
            started: 0,
            depth,
            pool,
        }
    }

    /// Returns the result of the next unit, or None after the last. Errors: those of `read`.
    pub async fn next(&mut self) -> Result<Option<T>> {
        loop {
            if let Some(result) = self.ready.remove(&self.next) {
                self.advance();
                return Ok(Some(result));
            }
            if self.next == self.units.len() {
                return Ok(None);
            }
            if self.may_start() {
                self.start();
                // Poll the new read at once, for two reasons. It reserves its memory before the
                // next check of the pool. And if its data is already in memory, its result is
                // returned before other units start.
                if let Poll::Ready(Some(done)) = futures::poll!(self.running.next()) {
                    self.take(done)?;
                }
            } else if let Some(done) = self.running.next().await {
                self.take(done)?;
            } else {
                return Err(Error::internal("a row group read returned neither data nor an error"));
            }
        }
    }

    /// Drops the units at the end of the list for which `is_needless` is true, unless they have
    /// started. Returns their number.
    pub fn drop_last(&mut self, is_needless: impl Fn(&U) -> bool) -> usize {
        let count =
            self.units[self.started..].iter().rev().take_while(|it| is_needless(it)).count();
        self.units.truncate(self.units.len() - count);
        count
    }

    /// Skips the next units while `is_needless` is true for them, at most `most`. Skips nothing if
    /// the next unit has started already.
    pub fn skip_next(&mut self, most: usize, mut is_needless: impl FnMut(&U) -> bool) {
        if self.started == self.next {
            let units = self.units[self.next..].iter().take(most);
            let count = units.take_while(|it| is_needless(it)).count();
            (0..count).for_each(|_| self.advance());
            self.started = self.next;
        }
    }

    /// Returns the number of units that were returned or skipped.
    pub fn done(&self) -> usize {
        self.next
    }

    fn advance(&mut self) {
        self.next += 1;
        self.depth.now = (self.depth.now * 2).min(self.depth.most);
    }

    fn may_start(&self) -> bool {
        let is_next = self.started == self.next;
        self.started < self.units.len()
            && self.started - self.next < self.depth.now
            && (is_next || has_room(&self.pool))
    }

    fn start(&mut self) {
        let (at, reading) = (self.started, (self.read)(self.units[self.started].clone()));
        self.running.push(Box::pin(async move { (at, reading.await) }));
        self.started += 1;
    }

    fn take(&mut self, (at, result): (usize, Result<T>)) -> Result<()> {
        match result {
            Ok(result) => {
                self.ready.insert(at, result);
                Ok(())
            }
            Err(error) if error.kind() == ErrorKind::Exhausted && self.depth != Depth::ONE => {
                self.one_by_one();
                Ok(())
            }
            Err(error) => Err(error),
        }
    }

    /// Drops everything that was read ahead, because memory has run out. From now on, one unit is
    /// read after the other.
    pub fn one_by_one(&mut self) {
        self.running = FuturesUnordered::new();
        self.ready.clear();
        (self.started, self.depth) = (self.next, Depth::ONE);
    }
}

/// Returns true if at least half of the pool is free.
fn has_room(pool: &Pool) -> bool {
    pool.limit().is_none_or(|limit| pool.reserved() <= limit / 2)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use std::sync::{
        Arc,
        atomic::{AtomicUsize, Ordering::SeqCst},
    };

    use futures::FutureExt;
    use skein_base::memory::Reservation;

    use super::*;
    use crate::memory::{QueryMemory, pool_over};

    /// Reads units so that the last one is ready first.
    fn reversed(
        units: usize,
        depth: Depth,
        pool: Pool,
        bytes: usize,
    ) -> (ReadAhead<usize, usize>, Arc<AtomicUsize>) {
        let (under_way, most) = (Arc::new(AtomicUsize::new(0)), Arc::new(AtomicUsize::new(0)));
        let seen = most.clone();
        let of = pool.clone();
        let read = move |unit: usize| {
            let (under_way, most, pool) = (under_way.clone(), most.clone(), of.clone());
            async move {
                let held = Reservation::new("a test", &pool);
                held.grow(bytes)?;
                most.fetch_max(under_way.fetch_add(1, SeqCst) + 1, SeqCst);
                for _ in unit..units {
                    tokio::task::yield_now().await;
                }
                under_way.fetch_sub(1, SeqCst);
                Ok(unit)
            }
            .boxed()
        };
        (ReadAhead::new((0..units).collect(), depth, pool, read), seen)
    }

    async fn all(mut units: ReadAhead<usize, usize>) -> Result<Vec<usize>> {
        let mut found = Vec::new();
        while let Some(unit) = units.next().await? {
            found.push(unit);
        }
        Ok(found)
    }

    fn pool(bytes: usize) -> Pool {
        pool_over(Arc::new(QueryMemory::new(bytes)))
    }

    #[tokio::test]
    async fn many_are_read_at_once_and_come_in_order() {
        let (units, most) = reversed(300, Depth::of_slow_store(1, 0), pool(1 << 20), 1);
        assert_eq!(all(units).await.unwrap(), (0..300).collect::<Vec<_>>());
        assert_eq!(most.load(SeqCst), 128);
        let (units, most) = reversed(5, Depth::ONE, pool(1 << 20), 1);
        assert_eq!((all(units).await.unwrap().len(), most.load(SeqCst)), (5, 1));
    }

    #[tokio::test]
    async fn memory_limits_how_many_row_groups_are_read_ahead() {
        let (units, most) = reversed(50, Depth::of_slow_store(1, 0), pool(100), 10);
        assert_eq!(all(units).await.unwrap().len(), 50);
        assert!(most.load(SeqCst) <= 6, "half of the pool stays free: {most:?}");
        let (units, _) = reversed(50, Depth::of_slow_store(1, 0), pool(100), 60);
        assert_eq!(all(units).await.unwrap().len(), 50, "each fits when it is alone");
        let (units, _) = reversed(50, Depth::of_slow_store(1, 0), pool(100), 101);
        assert_eq!(all(units).await.unwrap_err().kind(), ErrorKind::Exhausted);
    }

    #[tokio::test]
    async fn units_that_grow_after_their_start_are_read_once() {
        let (pool, reads) = (pool(100), Arc::new(AtomicUsize::new(0)));
        let (of, count) = (pool.clone(), reads.clone());
        let read = move |unit: usize| {
            count.fetch_add(1, SeqCst);
            let held = Reservation::new("a test", &of);
            async move {
                tokio::task::yield_now().await;
                held.grow(10)?;
                tokio::task::yield_now().await;
                Ok(unit)
            }
            .boxed()
        };
        let depth = Depth::of_slow_store(1, 0).fitting(&pool, 10);
        assert_eq!(depth, Depth { now: 5, most: 5 });
        all(ReadAhead::new((0..50).collect(), depth, pool, read)).await.unwrap();
        assert_eq!(reads.load(SeqCst), 50);
    }

    #[tokio::test]
    async fn only_units_that_have_not_started_are_dropped() {
        let (mut units, _) = reversed(300, Depth::of_slow_store(1, 0), pool(1 << 20), 1);
        assert_eq!(units.next().await.unwrap(), Some(0));
        assert_eq!(units.drop_last(|&unit| unit >= 200), 100);
        assert_eq!(units.drop_last(|&unit| unit == 100), 0, "later units are needed");
        assert_eq!(units.drop_last(|_| true), 200 - FIRST);
        assert_eq!(all(units).await.unwrap(), (1..FIRST).collect::<Vec<_>>());
    }

    #[tokio::test]
    async fn units_are_skipped_only_before_they_start() {
        let (mut units, _) = reversed(9, Depth::ONE, pool(100), 1);
        units.skip_next(2, |_| true);
        assert_eq!(units.next().await.unwrap(), Some(2));
        units.skip_next(9, |&unit| unit != 6);
        assert_eq!((units.done(), all(units).await.unwrap()), (6, vec![6, 7, 8]));
        let (mut units, _) = reversed(3, Depth::of_slow_store(1, 0), pool(100), 1);
        assert_eq!(units.next().await.unwrap(), Some(0));
        units.skip_next(9, |_| true);
        assert_eq!(all(units).await.unwrap(), [1, 2]);
    }

    #[tokio::test]
    async fn a_unit_that_is_ready_at_once_is_handed_on_before_others_begin() {
        let begun = Arc::new(AtomicUsize::new(0));
        let count = begun.clone();
        let read = move |unit: usize| {
            count.fetch_add(1, SeqCst);
            std::future::ready(Ok(unit)).boxed()
        };
        let depth = Depth::of_slow_store(1, 0);
        let mut units = ReadAhead::new((0..50).collect(), depth, pool(100), read);
        assert_eq!((units.next().await.unwrap(), begun.load(SeqCst)), (Some(0), 1));
    }
}
