//! Chooses the linger: the time between two writes of a log in the object store.
//!
//! A bucket charges per write, so a tiny segment waits longer for more appends. But a sender that
//! waits for each acknowledgement sends nothing in this time, and only becomes slower. So after a
//! long linger has brought no further appends, the next segments have the short one.

use std::time::Duration;

/// The usual linger.
pub(super) const SHORT: Duration = Duration::from_millis(200);
/// The linger of tiny segments.
pub(super) const LONG: Duration = Duration::from_millis(900);
/// A segment is tiny below this size.
const TINY_BYTES: usize = 128 << 10;
/// The most segments between two trials of the long linger. So the trials take 3 % of the time of a
/// sender that waits for each acknowledgement.
const SHORT_SEGMENTS_MAX: u32 = 128;

/// The linger of one log.
#[derive(Debug)]
pub(super) struct Linger {
    /// The linger of the settings, which holds for all segments.
    fixed: Option<Duration>,
    /// The number of coming segments that have the short linger, whatever their size.
    short_segments: u32,
    /// The number of long lingers in a row that have brought no further appends.
    failures: u32,
}

impl Linger {
    pub(super) fn new(fixed: Option<Duration>) -> Self {
        Self { fixed, short_segments: 0, failures: 0 }
    }

    /// Returns the linger of the next segment, which has `bytes` so far.
    pub(super) fn of_segment(&self, bytes: usize) -> Duration {
        let is_long = bytes < TINY_BYTES && self.short_segments == 0;
        self.fixed.unwrap_or(if is_long { LONG } else { SHORT })
    }

    /// Records a segment. Both times count from its first append: `last_append` until the last one
    /// came, and `waited` until the segment was complete.
    pub(super) fn note_segment(&mut self, bytes: usize, last_append: Duration, waited: Duration) {
        if self.of_segment(bytes) != LONG {
            self.short_segments = self.short_segments.saturating_sub(1);
        } else if last_append >= SHORT {
            self.failures = 0;
        } else if waited > SHORT {
            // A single failure may be chance, so it must cost few writes.
            self.short_segments = 4_u32.saturating_pow(self.failures).min(SHORT_SEGMENTS_MAX);
            self.failures = self.failures.saturating_add(1);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const TEN_MINUTES: Duration = Duration::from_secs(600);

    /// Counts the segments of ten minutes. `pause` returns the time until the next append, or None
    /// if the sender waits for its acknowledgement, which takes 100 ms.
    fn segments(
        fixed: Option<Duration>,
        append_bytes: usize,
        mut pause: impl FnMut() -> Option<Duration>,
    ) -> usize {
        let (mut linger, mut segments) = (Linger::new(fixed), 0);
        let (mut put, mut first) = (Duration::ZERO, Duration::ZERO);
        while put < TEN_MINUTES {
            let (mut bytes, mut last) = (append_bytes, first);
            let next = loop {
                match pause().map(|pause| last + pause) {
                    Some(next) if next <= put + linger.of_segment(bytes) => {
                        (bytes, last) = (bytes + append_bytes, next);
                    }
                    next => break next,
                }
            };
            put = last.max(put + linger.of_segment(bytes));
            linger.note_segment(bytes, last - first, put - first);
            first = next.unwrap_or(put + Duration::from_millis(100));
            segments += 1;
        }
        segments
    }

    /// Returns the pauses between the requests of independent senders, 15 per second in all.
    fn irregular() -> impl FnMut() -> Option<Duration> {
        let mut random = 1_u64;
        move || {
            random = random.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
            let share = ((random >> 40) + 1) as f64 / f64::from(1 << 24);
            Some(Duration::from_secs_f64(share.ln().abs() / 15.0))
        }
    }

    #[test]
    fn a_small_load_needs_a_quarter_of_the_writes() {
        let [chosen, short] = [None, Some(SHORT)].map(|fixed| segments(fixed, 5000, irregular()));
        assert!(chosen * 4 <= short, "{chosen} of {short}");
    }

    #[test]
    fn large_requests_and_senders_that_wait_keep_their_speed() {
        assert_eq!(segments(None, TINY_BYTES, || None), 3000);
        let small = segments(None, 100, || None);
        assert!(small >= 2850, "{small} of 3000");
    }

    #[test]
    fn a_linger_that_is_set_holds_for_all_segments() {
        for bytes in [100, TINY_BYTES] {
            assert_eq!(segments(Some(SHORT), bytes, || None), 3000);
            assert_eq!(segments(Some(Duration::from_secs(2)), bytes, || None), 300);
        }
    }
}
