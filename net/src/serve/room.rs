//! Counts connections, so that idle ones are closed before they use up the open files of the
//! process or the places of a port.

use std::sync::{
    Arc, LazyLock,
    atomic::{AtomicBool, AtomicUsize, Ordering::Relaxed},
};

use tokio::sync::Notify;

use super::{ACCEPT_PAUSE, timeouts::after};

/// The files that an idle process has open, for its runtimes, listeners and WAL.
const OWN_FILES: usize = 32;

/// The connections of all ports. From three quarters of the open files on, idle ones are closed.
pub(super) static PROCESS: LazyLock<Arc<Room>> = LazyLock::new(|| {
    let files = raise_open_files_limit().saturating_sub(OWN_FILES).max(OWN_FILES);
    Room::new(files / 4 * 3, "raise the hard limit of open files (ulimit -Hn)")
});

/// Waits while connections take seven eighths of the open files. Closing idle ones takes seconds,
/// in which new ones would leave no files for the write-ahead log, the blocks and the store.
pub(super) async fn until_files_are_free() {
    while PROCESS.open.load(Relaxed) >= (PROCESS.full_at / 6).saturating_add(PROCESS.full_at) {
        after(ACCEPT_PAUSE).await;
    }
}

/// Raises the soft limit of open files to the hard limit, as Go programs do. Containers and shells
/// often start a process with 1,024. Returns the limit that holds afterwards.
#[allow(unsafe_code)]
pub fn raise_open_files_limit() -> usize {
    let mut limit = libc::rlimit { rlim_cur: libc::RLIM_INFINITY, rlim_max: libc::RLIM_INFINITY };
    // SAFETY: both calls get a pointer to a valid `rlimit`, and do not keep it.
    let is_raised = unsafe {
        libc::getrlimit(libc::RLIMIT_NOFILE, &mut limit) == 0 && {
            let raised = libc::rlimit { rlim_cur: limit.rlim_max, ..limit };
            libc::setrlimit(libc::RLIMIT_NOFILE, &raised) == 0
        }
    };
    usize::try_from(if is_raised { limit.rlim_max } else { limit.rlim_cur }).unwrap_or(usize::MAX)
}

/// A number of open connections, with the number at which idle ones must go.
#[derive(Debug)]
pub(super) struct Room {
    open: AtomicUsize,
    full_at: usize,
    filled: Notify,
    /// The advice in the warning that the room is full.
    remedy: &'static str,
    /// True from this warning until the room is half empty.
    has_warned: AtomicBool,
}

impl Room {
    pub(super) fn new(full_at: usize, remedy: &'static str) -> Arc<Self> {
        let (open, has_warned) = (AtomicUsize::new(0), AtomicBool::new(false));
        Arc::new(Self { open, full_at, filled: Notify::new(), remedy, has_warned })
    }

    /// Counts a connection until the result is dropped.
    pub(super) fn enter(self: &Arc<Self>) -> Seat {
        let open = self.open.fetch_add(1, Relaxed) + 1;
        if open >= self.full_at {
            self.filled.notify_one();
            if !self.has_warned.swap(true, Relaxed) {
                tracing::warn!(open, "too many connections; closing idle ones: {}", self.remedy);
            }
        } else if open <= self.full_at / 2 {
            self.has_warned.store(false, Relaxed);
        }
        Seat(self.clone())
    }
}

/// One connection in a [`Room`].
#[derive(Debug)]
pub(super) struct Seat(Arc<Room>);

impl Seat {
    /// Resolves if the room is full. Each new connection wakes the one that has waited longest.
    pub(super) async fn is_needed(&self) {
        while self.0.open.load(Relaxed) < self.0.full_at {
            self.0.filled.notified().await;
        }
    }
}

impl Drop for Seat {
    fn drop(&mut self) {
        self.0.open.fetch_sub(1, Relaxed);
    }
}
