//! Chooses the linger: the time between two writes of a log in the object store.
//!
//! A bucket charges per write, so a tiny segment waits longer for more appends. But a sender that
//! waits for each acknowledgement sends nothing in this time, and only becomes slower. So after a
//! long linger has brought no further appends, the next segments have the short one.
//!
//! An exporter with a backlog has a fixed number of requests in flight, and replaces them right
//! after each acknowledgement. Waiting adds nothing to such a *group* of appends. So once a segment
//! consists mostly of one, the next segments are written as soon as they have as many appends.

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

/// An append is prompt if it comes this soon after an acknowledgement.
pub(super) const PROMPT: Duration = Duration::from_millis(50);
/// The smallest group. For fewer appends, an early write is not worth its price.
const GROUP_MIN: usize = 5;
/// A group has this many times the prompt appends that independent senders would have by chance. The
/// prompt time is a quarter of the short linger, so then five of eight appends must be prompt.
const GROUP_EXCESS: f64 = 2.5;
/// Groups are measured again after 4, 16, 64, and at most this many early segments.
const EARLY_SEGMENTS_MAX: u32 = 128;
const CONFIDENCE_MAX: u32 = 4;

/// The linger of one log.
#[derive(Debug)]
pub(super) struct Linger {
    /// The linger of the settings, which holds for all segments.
    fixed: Option<Duration>,
    backoff: Backoff,
    groups: Groups,
}

/// Suspends the long linger while it brings no further appends.
#[derive(Debug, Default)]
struct Backoff {
    /// The number of coming segments that have the short linger, whatever their size.
    short_segments: u32,
    /// The number of long lingers in a row that have brought no further appends.
    failures: u32,
}

impl Backoff {
    /// Pauses for 1, 4, 16, … segments. A single failure may be chance, so it must cost few writes.
    fn note_failure(&mut self) {
        self.short_segments = 4_u32.saturating_pow(self.failures).min(SHORT_SEGMENTS_MAX);
        self.failures = self.failures.saturating_add(1);
    }
}

/// Recognises the groups of an exporter with a backlog.
///
/// A segment that is written early cannot show whether the group has grown. So early segments alternate
/// with one that waits for its whole linger, and measures the group again.
#[derive(Debug, Default)]
struct Groups {
    /// The appends of the last measured group.
    size: usize,
    /// The number of segments that may be written early before the next measurement.
    early_segments: u32,
    /// Rises with each measurement that has found a group, and falls with each that has not.
    confidence: u32,
}

impl Groups {
    /// Records a segment that has waited for its whole linger. `prompt` of its `appends` came right after
    /// the previous acknowledgement, `interval` ago.
    fn measure(&mut self, appends: usize, prompt: usize, interval: Duration) {
        // Independent senders spread their appends evenly over the interval.
        let prompt_by_chance = appends as f64 * PROMPT.div_duration_f64(interval);
        if prompt >= GROUP_MIN && prompt as f64 >= GROUP_EXCESS * prompt_by_chance {
            self.size = prompt;
            self.confidence = (self.confidence + 1).min(CONFIDENCE_MAX);
            self.early_segments = 4_u32.pow(self.confidence).min(EARLY_SEGMENTS_MAX);
        } else {
            self.confidence = self.confidence.saturating_sub(1);
            self.early_segments = 0;
        }
    }
}

impl Linger {
    pub(super) fn new(fixed: Option<Duration>) -> Self {
        Self { fixed, backoff: Backoff::default(), groups: Groups::default() }
    }

    /// Returns the linger of the next segment, which has `bytes` so far.
    pub(super) fn of_segment(&self, bytes: usize) -> Duration {
        let is_worth_waiting = self.backoff.short_segments == 0 && self.groups.confidence == 0;
        self.fixed.unwrap_or(if bytes < TINY_BYTES && is_worth_waiting { LONG } else { SHORT })
    }

    /// Returns true if a segment with so many appends need not wait for the end of its linger.
    pub(super) fn is_complete(&self, appends: usize) -> bool {
        self.fixed.is_none() && self.groups.early_segments > 0 && appends >= self.groups.size
    }

    /// Records the appends of a segment that was complete `interval` after the previous one.
    pub(super) fn note_appends(&mut self, appends: usize, prompt: usize, interval: Duration) {
        if self.is_complete(appends) {
            self.groups.early_segments -= 1;
        } else {
            self.groups.measure(appends, prompt, interval);
        }
    }

    /// Records a segment. Both times count from its first append: `last_append` until the last one
    /// came, and `waited` until the segment was complete.
    pub(super) fn note_segment(&mut self, bytes: usize, last_append: Duration, waited: Duration) {
        if self.of_segment(bytes) != LONG {
            self.backoff.short_segments = self.backoff.short_segments.saturating_sub(1);
        } else if last_append >= SHORT {
            // The short linger would have missed this append.
            self.backoff.failures = 0;
        } else if waited > SHORT {
            self.backoff.note_failure();
        }
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use std::sync::Arc;

    use futures::future::join_all;
    use object_store::{
        memory::InMemory,
        throttle::{ThrottleConfig, ThrottledStore},
    };
    use skein_base::{
        clock::{Stopwatch, SystemClock},
        tenant::TenantId,
    };
    use skein_spans::payload::Payload;
    use tokio::time::sleep;

    use super::*;
    use crate::log::{
        self, Log,
        objects::{ObjectLog, ObjectLogSettings},
        owner::WalHolder,
    };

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

    /// Runs senders for a virtual minute against a bucket whose writes take 25 ms: an exporter with
    /// `in_flight` requests, and `per_second` independent requests. Returns the exporter's requests
    /// and the log's writes, both per second.
    async fn rates(in_flight: usize, per_second: u32) -> (u64, u64) {
        let wait_put_per_call = Duration::from_millis(25);
        let latency = ThrottleConfig { wait_put_per_call, ..ThrottleConfig::default() };
        let store = Arc::new(ThrottledStore::new(InMemory::new(), latency));
        let holder = WalHolder { instance: "a".into(), address: "http://a".into() };
        let settings = ObjectLogSettings::default();
        let log = ObjectLog::create(store, Arc::new(SystemClock), holder, settings, None).await;
        let (log, began) = (Arc::new(log.unwrap()), Stopwatch::start());
        let append = |log: Arc<ObjectLog>| async move {
            let record = log::record(1, &Payload::Otlp(vec![0x0A; 100].into()));
            log.append(&TenantId::single(), record).await.unwrap();
        };
        let consumer = async |number: usize| {
            let mut requests = 0;
            while began.seconds() < 60.0 {
                append(log.clone()).await;
                sleep(Duration::from_millis(number as u64)).await;
                requests += 1;
            }
            requests
        };
        let independent = async {
            let (mut pause, mut next) = (irregular(), Duration::ZERO);
            while per_second > 0 && began.seconds() < 60.0 {
                next += pause().unwrap() * 15 / per_second;
                sleep(next.saturating_sub(began.elapsed())).await;
                tokio::spawn(append(log.clone()));
            }
        };
        let (requests, ()) = tokio::join!(join_all((0..in_flight).map(&consumer)), independent);
        (requests.into_iter().sum::<u64>() / 60, log.last_segment() / 60)
    }

    #[tokio::test(start_paused = true)]
    async fn an_exporter_without_batching_is_not_held_back_by_the_linger() {
        for others in [0, 15] {
            let (requests, writes) = rates(10, others).await;
            assert!(requests >= 200 && writes <= requests / 7, "{others}: {requests}, {writes}");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn other_senders_cause_no_further_writes() {
        for (in_flight, per_second, writes) in [(0, 0, 0), (0, 15, 1), (0, 100, 1), (1, 0, 4)] {
            assert_eq!(rates(in_flight, per_second).await.1, writes, "{in_flight}, {per_second}");
        }
    }
}
