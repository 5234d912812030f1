//! Reuses large buffers.

use std::sync::{Arc, Mutex, PoisonError};

use bytes::Bytes;

/// The most unused buffers that are kept.
const WAITING_MAX: usize = 2;
/// Larger buffers are not kept.
const BYTES_MAX: usize = 8 << 20;

/// Buffers of some megabytes that are needed again and again for a short time. The next user takes
/// over the memory of the last one.
///
/// Without this, the allocator gives freed memory to smaller objects and takes fresh pages for the
/// next buffer, which the kernel has to clear first. This took a twentieth of the time for storing
/// a table of spans. **Memory**: the buffers in use, and up to [`WAITING_MAX`] unused buffers of
/// [`BYTES_MAX`].
#[derive(Debug, Clone, Default)]
pub struct Buffers {
    waiting: Arc<Mutex<Vec<Vec<u8>>>>,
}

/// A buffer that returns to its pool when it is dropped.
struct Lent {
    buffer: Vec<u8>,
    home: Buffers,
}

impl Buffers {
    /// Returns an empty buffer with room for `bytes` bytes. A new buffer has room for a quarter
    /// more, but not beyond [`BYTES_MAX`], so that it can also serve a somewhat longer request
    /// later.
    pub fn take(&self, bytes: usize) -> Vec<u8> {
        let mut waiting = self.waiting.lock().unwrap_or_else(PoisonError::into_inner);
        match waiting.iter().position(|buffer| buffer.capacity() >= bytes) {
            Some(at) => waiting.swap_remove(at),
            None => Vec::with_capacity((bytes + bytes / 4).min(BYTES_MAX).max(bytes)),
        }
    }

    /// Returns the content of `buffer` as shared bytes. When the last reference is dropped, the
    /// buffer returns to this pool.
    pub fn lend(&self, buffer: Vec<u8>) -> Bytes {
        Bytes::from_owner(Lent { buffer, home: self.clone() })
    }
}

impl AsRef<[u8]> for Lent {
    fn as_ref(&self) -> &[u8] {
        &self.buffer
    }
}

impl Drop for Lent {
    fn drop(&mut self) {
        let mut buffer = std::mem::take(&mut self.buffer);
        buffer.clear();
        if buffer.capacity() > BYTES_MAX {
            return;
        }
        let mut waiting = self.home.waiting.lock().unwrap_or_else(PoisonError::into_inner);
        waiting.push(buffer);
        if waiting.len() > WAITING_MAX {
            // Drop the smallest buffer: a large one also serves small requests.
            waiting.sort_unstable_by_key(Vec::capacity);
            waiting.remove(0);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn waiting(buffers: &Buffers) -> Vec<usize> {
        buffers
            .waiting
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
            .iter()
            .map(Vec::capacity)
            .collect()
    }

    #[test]
    fn a_buffer_comes_back_when_the_last_has_let_go() {
        let buffers = Buffers::default();
        let mut buffer = buffers.take(20);
        buffer.extend_from_slice(b"spans");
        let (room, place) = (buffer.capacity(), buffer.as_ptr());
        let lent = buffers.lend(buffer);
        let part = lent.slice(1..3);
        assert_eq!((&lent[..], &part[..]), (&b"spans"[..], &b"pa"[..]));
        drop(lent);
        assert_eq!((&part[..], waiting(&buffers)), (&b"pa"[..], Vec::new()));
        drop(part);
        assert_eq!(waiting(&buffers), [room]);
        let again = buffers.take(25);
        assert_eq!((again.as_ptr(), again.len()), (place, 0));
        drop(buffers.lend(again));
        assert!(buffers.take(26).capacity() >= 26, "too short ones are of no use");
        assert_eq!(waiting(&buffers), [room], "and wait on");
    }

    #[test]
    fn few_wait_and_none_that_is_large() {
        let buffers = Buffers::default();
        let lent: Vec<Bytes> =
            [30, 10, 20].map(|bytes| buffers.lend(Vec::with_capacity(bytes))).into();
        drop(lent);
        assert_eq!(waiting(&buffers), [20, 30], "the longest {WAITING_MAX}");
        let buffers = Buffers::default();
        drop(buffers.lend(Vec::with_capacity(BYTES_MAX + 1)));
        assert_eq!(waiting(&buffers), Vec::<usize>::new());
    }
}
