//! The CPU time and page faults of the process and of the calling thread.

use std::{
    ops::{Add, Sub},
    time::Duration,
};

/// Counters of the operating system.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Usage {
    pub(crate) user: Duration,
    pub(crate) kernel: Duration,
    pub(crate) faults: u64,
}

impl Usage {
    pub(crate) fn of_process() -> Self {
        Self::of(libc::RUSAGE_SELF)
    }

    pub(crate) fn of_thread() -> Self {
        Self::of(libc::RUSAGE_THREAD)
    }

    fn of(who: libc::c_int) -> Self {
        let usage = rusage(who);
        let time = |it: libc::timeval| Duration::new(it.tv_sec as u64, it.tv_usec as u32 * 1_000);
        let faults = usage.ru_minflt as u64;
        Self { user: time(usage.ru_utime), kernel: time(usage.ru_stime), faults }
    }
}

impl Add for Usage {
    type Output = Self;

    fn add(self, other: Self) -> Self {
        Self {
            user: self.user + other.user,
            kernel: self.kernel + other.kernel,
            faults: self.faults + other.faults,
        }
    }
}

impl Sub for Usage {
    type Output = Self;

    fn sub(self, other: Self) -> Self {
        Self {
            user: self.user.saturating_sub(other.user),
            kernel: self.kernel.saturating_sub(other.kernel),
            faults: self.faults.saturating_sub(other.faults),
        }
    }
}

/// Returns the largest resident memory so far.
pub(crate) fn peak_bytes() -> u64 {
    rusage(libc::RUSAGE_SELF).ru_maxrss as u64 * 1024
}

#[allow(unsafe_code)]
fn rusage(who: libc::c_int) -> libc::rusage {
    // SAFETY: the structures have only numbers, so zeros are valid, and the calls write only to them.
    unsafe {
        // Reading this clock makes the kernel account the thread's time since its last tick.
        libc::clock_gettime(libc::CLOCK_THREAD_CPUTIME_ID, &mut std::mem::zeroed());
        let mut usage = std::mem::zeroed();
        libc::getrusage(who, &mut usage);
        usage
    }
}
