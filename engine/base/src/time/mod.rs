//! Time ranges: the window of a query, and the intervals of a metrics query.

pub mod intervals;

/// The time window of a query, in Unix seconds. A trace belongs to the window if the two overlap.
/// Both ends are included.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Window {
    /// The start.
    pub start_seconds: u32,
    /// The end. A trace that starts later is outside, even if it starts in the same second.
    pub end_seconds: u32,
}

impl Window {
    /// Returns a window without an end, for names and values. It selects all live spans, and whole
    /// blocks with spans since `start_seconds`, whatever the times of the single spans.
    #[inline]
    pub fn since(start_seconds: u32) -> Self {
        Self { start_seconds, end_seconds: u32::MAX }
    }

    /// Returns the first nanosecond.
    #[inline]
    pub fn start_unix_nano(&self) -> u64 {
        u64::from(self.start_seconds) * 1_000_000_000
    }

    /// Returns the last nanosecond at which a trace may start.
    #[inline]
    pub fn end_unix_nano(&self) -> u64 {
        u64::from(self.end_seconds) * 1_000_000_000
    }
}
