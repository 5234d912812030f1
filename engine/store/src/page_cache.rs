//! Reads ranges of a local file on the calling thread, if the kernel has them in memory.
//!
//! A read that may wait for the disk must move to another thread and back. This takes longer than
//! copying and testing a small column. So Linux is first asked for the bytes on the condition that
//! it need not wait for them. Other systems always use the other thread.

use std::{cell::Cell, ops::Range, path::Path, time::Duration};

use bytes::Bytes;
use skein_base::clock::Stopwatch;

/// A larger read goes to another thread, since copying it would hold up the tasks of this one.
const BYTES_MAX: u64 = 4 << 20;

/// How long the tasks of a thread may read and compute before one of them lets others run.
const TURN: Duration = Duration::from_millis(1);

thread_local! {
    /// The time since a read on this thread last let other tasks run.
    static SINCE_YIELD: Cell<Option<Stopwatch>> = const { Cell::new(None) };
}

/// Returns `ranges` of the file `path`. Returns None if they cannot be read without waiting, and
/// for any error: the usual read then reports it.
pub(crate) async fn read_ranges(path: &Path, ranges: &[Range<u64>]) -> Option<Vec<Bytes>> {
    let length = |range: &Range<u64>| range.end.checked_sub(range.start).filter(|&it| it > 0);
    let bytes = ranges.iter().try_fold(0_u64, |sum, range| sum.checked_add(length(range)?))?;
    if bytes > BYTES_MAX {
        return None;
    }
    // Without this, a long scan would never wait, and small queries would have to wait for its end.
    if SINCE_YIELD.get().is_none_or(|since| since.elapsed() >= TURN) {
        tokio::task::yield_now().await;
        SINCE_YIELD.set(Some(Stopwatch::start()));
    }
    without_waiting(path, ranges)
}

#[cfg(target_os = "linux")]
fn without_waiting(path: &Path, ranges: &[Range<u64>]) -> Option<Vec<Bytes>> {
    use std::io::IoSliceMut;

    use rustix::{
        fs::{CWD, Mode, OFlags, ResolveFlags, openat2},
        io::{ReadWriteFlags, preadv2},
    };

    let flags = OFlags::RDONLY | OFlags::CLOEXEC | OFlags::NONBLOCK;
    let file = openat2(CWD, path, flags, Mode::empty(), ResolveFlags::CACHED).ok()?;
    let mut found = Vec::with_capacity(ranges.len());
    // Most columns of a wide row group are so small that a system call costs more than their copy.
    for adjacent in ranges.chunk_by(|one, next| one.end == next.start) {
        let start = adjacent.first()?.start;
        let place = |offset: u64| (offset - start) as usize;
        let mut bytes = vec![0; place(adjacent.last()?.end)];
        let into = &mut [IoSliceMut::new(&mut bytes)];
        if preadv2(&file, into, start, ReadWriteFlags::NOWAIT).ok()? != bytes.len() {
            return None;
        }
        let bytes = Bytes::from(bytes);
        found
            .extend(adjacent.iter().map(|range| bytes.slice(place(range.start)..place(range.end))));
    }
    Some(found)
}

#[cfg(not(target_os = "linux"))]
fn without_waiting(_: &Path, _: &[Range<u64>]) -> Option<Vec<Bytes>> {
    None
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use object_store::{ObjectStore, ObjectStoreExt};

    use super::*;
    use crate::DurableLocal;

    #[cfg(target_os = "linux")]
    #[tokio::test]
    async fn a_cached_file_is_read_on_the_calling_thread() {
        use rustix::{
            fs::{CWD, Mode, OFlags, ResolveFlags, openat2},
            io::{ReadWriteFlags, preadv2},
        };

        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(file.path(), "0123456789").unwrap();
        let opened = openat2(CWD, file.path(), OFlags::RDONLY, Mode::empty(), ResolveFlags::CACHED);
        let mut byte = [0];
        let into = &mut [std::io::IoSliceMut::new(&mut byte)];
        let probe = opened.and_then(|opened| preadv2(&opened, into, 0, ReadWriteFlags::NOWAIT));
        // Some file systems, such as tmpfs, never read without waiting.
        let parts = ["01", "789", "2", "345", "6", "56"].map(Bytes::from);
        let expected = probe.is_ok().then(|| parts.to_vec());
        let ranges = [0..2, 7..10, 2..3, 3..6, 6..7, 5..7];
        assert_eq!(read_ranges(file.path(), &ranges).await, expected);
    }

    #[tokio::test]
    async fn a_local_folder_returns_the_same_ranges_on_either_thread() {
        let folder = tempfile::tempdir().unwrap();
        let (store, name) = (DurableLocal::open(folder.path()).unwrap(), "data".into());
        let bytes: Bytes = (0..BYTES_MAX + 100).map(|at| (at % 251) as u8).collect();
        store.put(&name, bytes.clone().into()).await.unwrap();
        for ranges in [[0..10, 5000..70_000], [1..2, 7..BYTES_MAX + 100]] {
            let expected = ranges.clone().map(|it| bytes.slice(it.start as usize..it.end as usize));
            assert!(store.get_ranges(&name, &ranges).await.unwrap() == expected, "{ranges:?}");
        }
        let (path, end) = (folder.path().join("data"), bytes.len() as u64);
        assert!(read_ranges(&path, &[0..1, end - 1..end + 1]).await.is_none(), "beyond the end");
        store.delete(&name).await.unwrap();
        let error = store.get_ranges(&name, &[0..1, 2..3]).await.unwrap_err();
        assert!(matches!(error, object_store::Error::NotFound { .. }), "{error}");
    }
}
