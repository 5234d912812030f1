//! Settings of the C library's allocator.

/// Makes the allocator keep freed memory instead of returning it to the system.
///
/// A query allocates some hundred kilobytes per column, and a message with a table of spans some
/// megabytes. Both live for milliseconds. With its default settings, glibc returns such memory at
/// once, and the next allocation costs page faults. This was a quarter of the cost of a query of a
/// small tenant, and a tenth of the cost of writing a table or of a statement with many groups.
/// Does nothing with another C library.
pub(crate) fn keep_freed_memory() {
    #[cfg(all(target_os = "linux", target_env = "gnu"))]
    {
        /// An arena returns free memory to the system only beyond this many bytes.
        const KEPT_BYTES: i32 = 64 << 20;
        /// Allocations from this size on get a mapping of their own, which is returned when they
        /// are freed. This is the largest value that glibc accepts.
        const OWN_MAPPING_BYTES: i32 = 32 << 20;
        /// An arena grows by this much more than is asked for. Each step is a system call that
        /// stops the page faults of all threads. Pages that are not used take no memory.
        const GROWTH_BYTES: i32 = 8 << 20;
        // SAFETY: mallopt takes two numbers, and no other thread is running yet. If it refuses a
        // value, the default stays.
        #[allow(unsafe_code)]
        unsafe {
            libc::mallopt(libc::M_TRIM_THRESHOLD, KEPT_BYTES);
            libc::mallopt(libc::M_MMAP_THRESHOLD, OWN_MAPPING_BYTES);
            libc::mallopt(libc::M_TOP_PAD, GROWTH_BYTES);
        }
    }
}
