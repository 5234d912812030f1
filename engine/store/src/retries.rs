//! How often a failed request to a store on the network is repeated, and with which pauses.

use std::time::Duration;

use object_store::{BackoffConfig, RetryConfig};

/// The defaults. Their pauses add up to some eight seconds.
const ATTEMPTS_MAX: u32 = 10;
const PAUSE_FIRST: Duration = Duration::from_millis(100);
const PAUSE_MAX: Duration = Duration::from_secs(1);
/// The library draws each pause at random, below the last one times this factor. With the usual
/// factor of 2, pauses would hardly grow.
const GROWTH_MAX: f64 = 16.0;
/// No attempt begins later than this after the first one. All have the signature of the first,
/// which is valid for 15 minutes.
const TIME_MAX: Duration = Duration::from_secs(240);

/// The settings of retries. 0 means the default.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Retries {
    /// The most requests, including the first.
    pub(super) attempts_max: u32,
    pub(super) pause_first: Duration,
    pub(super) pause_max: Duration,
}

impl Retries {
    /// The retries for a service that may not exist, and must not delay the start for long.
    pub(super) const BRIEF: Self = Self {
        attempts_max: 6,
        pause_first: Duration::from_millis(50),
        pause_max: Duration::from_millis(150),
    };

    /// Returns the settings for the `object_store` library.
    pub(super) fn config(self) -> RetryConfig {
        let or = |set: Duration, default| if set.is_zero() { default } else { set };
        let first = or(self.pause_first, PAUSE_FIRST);
        let max_backoff = or(self.pause_max, PAUSE_MAX.max(first));
        let attempts = if self.attempts_max == 0 { ATTEMPTS_MAX } else { self.attempts_max };
        RetryConfig {
            // The library panics if the first pause is far above the longest.
            backoff: BackoffConfig {
                init_backoff: first.min(max_backoff),
                max_backoff,
                base: GROWTH_MAX,
            },
            max_retries: attempts as usize - 1,
            retry_timeout: TIME_MAX,
        }
    }

    /// Returns the pauses for a request that does not pass the library.
    pub(super) fn pauses(self) -> impl Iterator<Item = Duration> + Send {
        let RetryConfig { backoff, max_retries, .. } = self.config();
        (0..max_retries as u32).map(move |retry| {
            backoff
                .init_backoff
                .saturating_mul(2_u32.saturating_pow(retry))
                .min(backoff.max_backoff)
        })
    }
}
