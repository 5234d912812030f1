//! The tasks of the thread that writes the cache, and the order in which it runs them.
//!
//! A first query may fetch a thousand small blocks, and needs all processors meanwhile. Writing these
//! blocks at once would take a tenth of its time, even at a low priority. The cache of open blocks
//! has them too, so they can be written a little later.

use std::{
    collections::VecDeque,
    fmt, io,
    sync::{
        atomic::{AtomicUsize, Ordering::Relaxed},
        mpsc::Receiver,
    },
    time::Duration,
};

use bytes::Bytes;
use skein_base::clock::Stopwatch;
use tokio::sync::oneshot;

/// How long a write is postponed.
pub(super) const POSTPONED_FOR: Duration = Duration::from_secs(1);
/// If postponed writes have more bytes than this, the oldest one runs at once.
const POSTPONED_BYTES_MAX: usize = 128 << 20;

/// A task for the writing thread.
#[derive(Debug)]
pub(super) enum Write {
    /// Adds a part of an object.
    Append(Append),
    /// Adds a part of an object a little later. Other appends may overtake it.
    Postponed(Append),
    Remove(String),
    /// Removes the objects of a folder of the store.
    RemoveFolder(String),
    /// Removes the files with some names, and answers whether all are gone.
    Erase(NameTest, oneshot::Sender<io::Result<()>>),
    /// Answers after all earlier tasks are done.
    Settle(oneshot::Sender<()>),
}

/// Returns true for the names of some files.
pub(super) struct NameTest(pub(super) Box<dyn Fn(&str) -> bool + Send>);

impl fmt::Debug for NameTest {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("NameTest")
    }
}

/// A part of an object, for the file `name`.
#[derive(Debug)]
pub(super) struct Append {
    pub(super) name: String,
    pub(super) start: u64,
    pub(super) bytes: Bytes,
    /// The size of the object, if it is known.
    pub(super) object_bytes: Option<u64>,
}

/// The tasks in the order in which they must run. The iterator ends when all senders are gone and no
/// task is left.
pub(super) struct Queue<'a> {
    receiver: Receiver<Write>,
    /// The bytes of the appends that were sent and are not done. Postponed appends do not count, so
    /// that they leave room for others.
    waiting_bytes: &'a AtomicUsize,
    postponed_for: Duration,
    /// The oldest is first. Each has the time since it was received.
    postponed: VecDeque<(Stopwatch, Append)>,
    postponed_bytes: usize,
    /// A task that must run after all postponed ones. Otherwise removed objects would come back.
    barrier: Option<Write>,
}

impl<'a> Queue<'a> {
    pub(super) fn new(
        receiver: Receiver<Write>,
        waiting_bytes: &'a AtomicUsize,
        postponed_for: Duration,
    ) -> Self {
        let postponed = VecDeque::new();
        Self {
            receiver,
            waiting_bytes,
            postponed_for,
            postponed,
            postponed_bytes: 0,
            barrier: None,
        }
    }

    fn oldest(&mut self) -> Option<Write> {
        let (_, append) = self.postponed.pop_front()?;
        self.postponed_bytes -= append.bytes.len();
        self.waiting_bytes.fetch_add(append.bytes.len(), Relaxed);
        Some(Write::Append(append))
    }
}

impl Iterator for Queue<'_> {
    type Item = Write;

    fn next(&mut self) -> Option<Write> {
        loop {
            if self.barrier.is_some() || self.postponed_bytes > POSTPONED_BYTES_MAX {
                return self.oldest().or_else(|| self.barrier.take());
            }
            let received = match self.postponed.front() {
                None => self.receiver.recv().ok(),
                Some((watch, _)) => (self.postponed_for.checked_sub(watch.elapsed()))
                    .and_then(|left| self.receiver.recv_timeout(left).ok()),
            };
            match received {
                None => return self.oldest(),
                Some(Write::Postponed(append)) => {
                    self.postponed_bytes += append.bytes.len();
                    self.waiting_bytes.fetch_sub(append.bytes.len(), Relaxed);
                    self.postponed.push_back((Stopwatch::start(), append));
                }
                Some(append @ Write::Append(_)) => return Some(append),
                other => self.barrier = other,
            }
        }
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use std::sync::mpsc::sync_channel;

    use super::*;

    fn append(name: &str, length: usize) -> Append {
        Append { name: name.into(), start: 0, bytes: vec![0; length].into(), object_bytes: None }
    }

    /// Returns the names of the first `count` tasks that run, while the sender is still there.
    fn order(writes: Vec<Write>, postponed_for: Duration, count: usize) -> Vec<String> {
        let (sender, receiver) = sync_channel(writes.len());
        writes.into_iter().for_each(|write| sender.send(write).unwrap());
        let name = |write| match write {
            Write::Append(Append { name, .. }) | Write::Remove(name) => name,
            other => panic!("{other:?}"),
        };
        let waiting_bytes = AtomicUsize::new(1 << 30);
        Queue::new(receiver, &waiting_bytes, postponed_for).take(count).map(name).collect()
    }

    #[test]
    fn appends_overtake_postponed_ones_and_removals_do_not() {
        let writes = vec![
            Write::Postponed(append("block", 1)),
            Write::Append(append("range", 1)),
            Write::Remove("removal".into()),
            Write::Append(append("last", 1)),
        ];
        let expected = ["range", "block", "removal", "last"];
        assert_eq!(order(writes, Duration::from_secs(60), 4), expected);
    }

    #[test]
    fn postponing_ends_after_its_time_or_with_too_many_bytes() {
        let writes = vec![Write::Postponed(append("block", 1))];
        assert_eq!(order(writes, Duration::from_millis(1), 1), ["block"]);
        let writes = vec![
            Write::Postponed(append("first", POSTPONED_BYTES_MAX)),
            Write::Postponed(append("second", 1)),
            Write::Append(append("range", 1)),
        ];
        assert_eq!(order(writes, Duration::from_secs(60), 2), ["first", "range"]);
    }

    #[test]
    fn postponed_writes_run_when_the_cache_is_dropped() {
        let ((sender, receiver), waiting_bytes) = (sync_channel(1), AtomicUsize::new(7));
        sender.send(Write::Postponed(append("block", 7))).unwrap();
        drop(sender);
        assert_eq!(Queue::new(receiver, &waiting_bytes, Duration::from_secs(60)).count(), 1);
        assert_eq!(waiting_bytes.into_inner(), 7, "the writer subtracts the bytes when it is done");
    }
}
