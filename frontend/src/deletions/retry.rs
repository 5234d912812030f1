//! Retries a search of replaced blocks. When earlier requests become final, the scheduler deletes these
//! blocks in several rounds, and each round can break one attempt.

use std::time::Duration;

use skein_base::error::{ErrorKind, Result};
use tokio::time::{Instant, sleep};

const RETRIES_MAX: u32 = 6;
/// Doubles with each retry. A block is still listed for a moment after its data is deleted.
const FIRST_PAUSE: Duration = Duration::from_millis(100);

/// Repeats `search` while it fails with `NotFound`. Only the first retry may start after `deadline`.
/// Errors: that of the last attempt.
pub(super) async fn retry_on_deleted_blocks<T, F: Future<Output = Result<T>>>(
    deadline: Instant,
    search: impl Fn() -> F,
) -> Result<T> {
    let mut retries = 0;
    loop {
        let error = match search().await {
            Err(error) if error.kind() == ErrorKind::NotFound => error,
            result => return result,
        };
        let pause = FIRST_PAUSE * 2_u32.pow(retries);
        if retries == RETRIES_MAX || retries > 0 && Instant::now() + pause > deadline {
            return Err(error);
        }
        sleep(pause).await;
        retries += 1;
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use skein_base::error::Error;

    use super::*;

    /// Returns whether a search succeeds that first has this many `failures`, and its attempts.
    async fn outcome(failures: u32, error: fn() -> Error, seconds: u64) -> (bool, u32) {
        let attempts = Cell::new(0);
        let search = || async {
            attempts.set(attempts.get() + 1);
            if attempts.get() > failures { Ok(()) } else { Err(error()) }
        };
        let deadline = Instant::now() + Duration::from_secs(seconds);
        (retry_on_deleted_blocks(deadline, search).await.is_ok(), attempts.get())
    }

    #[tokio::test(start_paused = true)]
    async fn a_search_outlasts_several_rounds_of_deletion_but_reports_a_lost_block() {
        let deleted = || Error::not_found("a block");
        for rounds in 0..=6 {
            assert_eq!(outcome(rounds, deleted, 30).await, (true, rounds + 1));
        }
        assert_eq!(outcome(u32::MAX, deleted, 30).await, (false, 7));
        assert_eq!(outcome(u32::MAX, deleted, 0).await, (false, 2));
        assert_eq!(outcome(1, || Error::data("a block"), 30).await, (false, 1));
    }
}
