//! Decides how much freed memory the C library's allocator keeps. Has an effect only with glibc.
//!
//! A query allocates some hundred kilobytes per column, and a message with a table of spans some
//! megabytes. Both live for milliseconds. With its default settings, glibc returns such memory at
//! once, and the next allocation costs page faults. This was a quarter of the cost of a query of a
//! small tenant, and a tenth of the cost of writing a table or of a statement with many groups.
//!
//! But each arena keeps its own freed memory, and the container's limit counts all of it. So there is one
//! arena per core instead of eight, the sizes follow the memory per arena, and near the limit all freed
//! memory is returned.

/// Makes the allocator keep freed memory, as long as the process stays well below `total_bytes`.
pub fn keep_within(total_bytes: u64) {
    #[cfg(all(target_os = "linux", target_env = "gnu"))]
    glibc::keep_within(total_bytes);
    #[cfg(not(all(target_os = "linux", target_env = "gnu")))]
    let _ = total_bytes;
}

/// Returns all freed memory to the system.
pub fn release() {
    #[cfg(all(target_os = "linux", target_env = "gnu"))]
    glibc::release();
}

#[cfg(all(target_os = "linux", target_env = "gnu"))]
#[allow(unsafe_code)]
mod glibc {
    use std::{fs, thread, time::Duration};

    use crate::clock::Stopwatch;

    /// The largest size from which glibc lets allocations have a mapping of their own. Such a
    /// mapping is returned when it is freed.
    const OWN_MAPPING_BYTES_MAX: u64 = 32 << 20;
    /// How often the memory of the process is checked.
    const CHECK_PERIOD: Duration = Duration::from_millis(200);
    /// Returning memory locks the arenas. So it may take only one part in this many of the time.
    const PAUSE_PER_TRIM: u32 = 50;

    pub(super) fn keep_within(total_bytes: u64) {
        let arenas = thread::available_parallelism().map_or(2, |cores| cores.get().max(2)) as u64;
        // The free ends of all arenas are at most a sixteenth of the memory.
        let own_mapping_bytes = (total_bytes / 32 / arenas).min(OWN_MAPPING_BYTES_MAX) as i32;
        // SAFETY: mallopt takes two numbers. If it refuses a value, the default stays.
        unsafe {
            libc::mallopt(libc::M_ARENA_MAX, arenas as i32);
            libc::mallopt(libc::M_MMAP_THRESHOLD, own_mapping_bytes);
            libc::mallopt(libc::M_TRIM_THRESHOLD, own_mapping_bytes * 2);
            // Each growth of an arena is a system call that stops the page faults of all threads.
            libc::mallopt(libc::M_TOP_PAD, own_mapping_bytes / 4);
        }
        let thread = thread::Builder::new().name("skein-trim".into());
        if let Err(error) = thread.spawn(move || trim_above(total_bytes / 2)) {
            tracing::warn!(%error, "freed memory is not returned to the system");
        }
    }

    /// Returns freed memory to the system whenever the process has more than `bytes`. Never ends.
    fn trim_above(bytes: u64) {
        loop {
            let since = Stopwatch::start();
            if resident_bytes().is_some_and(|resident| resident > bytes) {
                release();
            }
            let pause = since.elapsed() * PAUSE_PER_TRIM;
            thread::park_timeout(pause.clamp(CHECK_PERIOD, 10 * CHECK_PERIOD));
        }
    }

    pub(super) fn release() {
        // SAFETY: malloc_trim takes a number, and any thread may call it at any time.
        unsafe { libc::malloc_trim(0) };
    }

    fn resident_bytes() -> Option<u64> {
        let status = fs::read_to_string("/proc/self/status").ok()?;
        let line = status.lines().find_map(|line| line.strip_prefix("VmRSS:"))?;
        Some(line.trim().strip_suffix("kB")?.trim().parse::<u64>().ok()? << 10)
    }
}
