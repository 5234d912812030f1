//! The number of cases that generated and exhaustive tests run. `SKEIN_TEST_SCALE` multiplies it.

use proptest::test_runner::{Config, RngSeed};

use crate::random::{number_in, seed};

/// Returns the multiplier, which is 1 unless it is set.
pub fn scale() -> u16 {
    let scale = u16::try_from(number_in("SKEIN_TEST_SCALE").unwrap_or(1));
    scale.ok().filter(|&it| it > 0).expect("SKEIN_TEST_SCALE must be from 1 to 65535")
}

/// Returns `cases` times the multiplier.
pub fn scaled<T: From<u16> + std::ops::Mul<Output = T>>(cases: T) -> T {
    cases * scale().into()
}

/// For a test with a finite set of cases: returns `all` if the multiplier is above 1.
pub fn sample_or_all<T>(sample: T, all: T) -> T {
    if scale() > 1 { all } else { sample }
}

/// For a test of all combinations, such as each query on each engine. Unless the multiplier is above 1,
/// it returns one in `stride` of the `cases`, so that `stride` consecutive turns have all of them.
pub fn in_turns<I: IntoIterator>(
    cases: I,
    turn: usize,
    stride: usize,
) -> impl Iterator<Item = I::Item> {
    let stride = sample_or_all(stride, 1);
    cases.into_iter().skip(turn % stride).step_by(stride)
}

/// Returns a turn for [`in_turns`], for a phase of a test that has a name but no number.
pub fn turn_of(phase: &str) -> usize {
    phase.bytes().map(usize::from).sum()
}

/// Counts the points at which a test injects a fault, such as the writes of a job. Unless the multiplier
/// is above 1, it returns the first point and then one in `stride`, with an offset from the test's seed.
pub fn crash_points(stride: u16) -> impl Iterator<Item = u16> {
    let stride = sample_or_all(stride, 1);
    let offset = seed(std::thread::current().name().unwrap_or_default()) % u64::from(stride);
    std::iter::once(0).chain((1 + offset as u16..).step_by(stride.into()))
}

/// Returns the settings of a property test, with [`scaled`] cases and the usual [`seed`].
pub fn proptest_cases(cases: u32) -> Config {
    let rng_seed = RngSeed::Fixed(seed("proptest"));
    Config { cases: scaled(cases), rng_seed, failure_persistence: None, ..Config::default() }
}
