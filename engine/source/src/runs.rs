//! Cuts a list of blocks into runs whose results can be cached.
//!
//! Blocks come and go at both ends of a list. If every n-th block ended a run, each new block would
//! change all runs. So each block decides by its own id whether a run ends with it.

use std::hash::BuildHasher;

use foldhash::quality::FixedState;
use skein_spans::BlockId;

/// Returns true if a run ends with `block`, which has `rows` rows. On average, runs have about
/// `run_rows` rows. This number must not be 0.
#[inline]
pub fn ends_run(block: BlockId, rows: u64, run_rows: u64) -> bool {
    FixedState::default().hash_one(block) % run_rows < rows
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn runs_have_the_wanted_size_even_if_ids_are_consecutive() {
        let blocks = || (0..16_000).map(|number| BlockId(uuid::Uuid::from_u128(number)));
        let runs = |rows| blocks().filter(|&block| ends_run(block, rows, 1 << 15)).count();
        assert!((850..1150).contains(&runs(1 << 11)), "{}", runs(1 << 11));
        assert_eq!((runs(0), runs(1 << 15)), (0, 16_000));
    }
}
