//! Time in whole seconds, as rules count it.

use std::time::Duration;

use skein_base::clock::{Clock, format_rfc3339};

const SECOND: u64 = 1_000_000_000;

/// The text with which Prometheus and Alertmanager say that there is no time.
const NO_TIME: &str = "0001-01-01T00:00:00Z";

/// Returns the present in Unix seconds.
pub(crate) fn now(clock: &dyn Clock) -> u32 {
    u32::try_from(clock.now_unix_nano() / SECOND).unwrap_or(u32::MAX)
}

/// Returns the whole seconds of a duration.
pub(crate) fn seconds(duration: Duration) -> u32 {
    u32::try_from(duration.as_secs()).unwrap_or(u32::MAX)
}

/// Writes a time as RFC 3339.
pub(crate) fn text(time: impl Into<Option<u32>>) -> String {
    time.into().map_or_else(|| NO_TIME.to_owned(), |time| format_rfc3339(u64::from(time) * SECOND))
}

/// Waits until the next second begins.
pub(crate) async fn next_second(clock: &dyn Clock) {
    tokio::time::sleep(Duration::from_nanos(SECOND - clock.now_unix_nano() % SECOND)).await;
}

/// The pauses between the attempts of an action that fails: 1 s, 2 s, 4 s and so on.
#[derive(Debug, Default)]
pub(crate) struct Backoff {
    pause: u32,
    retry_at: u32,
}

impl Backoff {
    /// Returns true if the last attempt has failed.
    pub(crate) fn is_failing(&self) -> bool {
        self.pause > 0
    }

    /// Returns the seconds between the last failure and the next attempt.
    pub(crate) fn pause(&self) -> u32 {
        self.pause
    }

    /// Returns true if the next attempt may begin.
    pub(crate) fn is_over(&self, now: u32) -> bool {
        // The second condition holds if the clock was set back.
        now >= self.retry_at || self.retry_at - now > self.pause
    }

    /// Notes a failure. Returns true for the first one in a row, which is worth a line in the log.
    pub(crate) fn fail(&mut self, now: u32, pause_max: u32) -> bool {
        let is_first = !self.is_failing();
        self.pause = (self.pause * 2).min(pause_max).max(1);
        self.retry_at = now + self.pause;
        is_first
    }
}
