//! Duration classes: the powers of two of TraceQL's histograms, split at round thresholds. A duration
//! that equals a threshold has a class of its own, so that both `>` and `>=` are exact. The classes are
//! part of the stored format.

use std::sync::LazyLock;

use skein_series::cells::bucket_of;
use skein_traceql::CompareOp;

/// The class of spans without a duration.
pub(super) const NO_DURATION: u8 = u8::MAX;

const THRESHOLDS_MILLIS: [i64; 22] = [
    1, 5, 10, 20, 50, 100, 200, 250, 300, 400, 500, 750, 1_000, 1_500, 2_000, 2_500, 3_000, 5_000,
    10_000, 20_000, 30_000, 60_000,
];

/// The longest duration of each class, ascending.
static LONGEST_NANOS: LazyLock<Vec<i64>> = LazyLock::new(|| {
    let thresholds = THRESHOLDS_MILLIS.iter().flat_map(|it| [it * 1_000_000 - 1, it * 1_000_000]);
    let powers = (0..63).map(|power| 1_i64 << power);
    let mut all: Vec<i64> = powers.chain(thresholds).chain([0, i64::MAX]).collect();
    all.sort_unstable();
    all
});

/// Returns the class of a duration. A negative one stands for none.
#[inline]
pub(super) fn class_of(nanos: i64) -> u8 {
    /// By the number of bits of a duration, the first class that it can have.
    static FIRST: LazyLock<[u8; 64]> = LazyLock::new(|| {
        std::array::from_fn(|bits| {
            LONGEST_NANOS.partition_point(|&it| it < (1_i64 << bits.min(62)) / 2) as u8
        })
    });
    if nanos < 0 {
        return NO_DURATION;
    }
    let first = FIRST[(i64::BITS - nanos.leading_zeros()) as usize];
    // At most three thresholds lie between two powers of two. Counting needs no branch.
    first
        + LONGEST_NANOS[usize::from(first)..].iter().take(8).filter(|&&it| it < nanos).count() as u8
}

/// Returns the longest duration of a class, and None for [`NO_DURATION`].
pub(super) fn longest_of(class: u8) -> Option<i64> {
    LONGEST_NANOS.get(usize::from(class)).copied()
}

/// Returns the shortest duration of a class, and 0 for [`NO_DURATION`].
pub(super) fn shortest_of(class: u8) -> i64 {
    class.checked_sub(1).and_then(longest_of).map_or(0, |it| it.saturating_add(1))
}

/// Returns a number below 64 that durations within a factor of four share. A chunk has one exemplar
/// per key and band.
#[inline]
pub(super) fn band_of(nanos: i64) -> u8 {
    bucket_of(nanos).map_or(0, |bucket| 1 + bucket as u8 / 2)
}

/// Returns true if `duration op nanos` has the same result for all durations of a class.
pub fn is_threshold(op: CompareOp, nanos: i64) -> bool {
    let ends_class = |nanos: i64| nanos < 0 || LONGEST_NANOS.binary_search(&nanos).is_ok();
    let (ends, begins) = (ends_class(nanos), ends_class(nanos.saturating_sub(1)));
    match op {
        CompareOp::Gt | CompareOp::Le => ends,
        CompareOp::Ge | CompareOp::Lt => begins,
        CompareOp::Eq | CompareOp::Ne => ends && begins,
    }
}
