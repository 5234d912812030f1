//! Seeds, repeatable random numbers, and the rounds of a fuzz test.

use crate::effort::scaled;

/// Returns the number in an environment variable, or None if it is empty or not set.
pub fn number_in(variable: &str) -> Option<u64> {
    let text = std::env::var(variable).ok().filter(|text| !text.is_empty())?;
    Some(text.parse().unwrap_or_else(|_| panic!("{variable} must be a whole number, not {text:?}")))
}

/// Returns the seed of a test: the number in `SKEIN_TEST_SEED`, a fresh one if that variable is
/// `random`, and otherwise a fixed one. The seed is printed, and the test runner shows it if the test
/// fails.
pub fn seed(test: &str) -> u64 {
    // FNV-1a, which unlike the hashers of `std` is the same in every version.
    let of_name = |hash: u64, byte: u8| (hash ^ u64::from(byte)).wrapping_mul(0x100_0000_01b3);
    let seed = match std::env::var("SKEIN_TEST_SEED").as_deref() {
        Ok("random") => rand::random(),
        _ => number_in("SKEIN_TEST_SEED")
            .unwrap_or_else(|| test.bytes().fold(0xcbf2_9ce4_8422_2325, of_name)),
    };
    println!("{test}: SKEIN_TEST_SEED={seed}");
    seed
}

/// Counts the rounds of a fuzz test from 0: `rounds`, times the multiplier.
pub fn fuzz_rounds(rounds: u64) -> impl Iterator<Item = u64> {
    0..scaled(rounds)
}

/// A generator of random numbers (xorshift64*). Unlike those of `rand`, it gives the same numbers
/// for a seed in every version. Tests with a constant seed rely on that.
#[derive(Debug)]
pub struct Random(u64);

impl Random {
    /// Returns the generator for `seed`.
    pub fn new(seed: u64) -> Self {
        // A state of zero would stay zero for ever.
        Self(if seed == 0 { u64::MAX } else { seed })
    }

    /// Returns 64 random bits.
    pub fn bits(&mut self) -> u64 {
        self.0 ^= self.0 >> 12;
        self.0 ^= self.0 << 25;
        self.0 ^= self.0 >> 27;
        self.0.wrapping_mul(0x2545_f491_4f6c_dd1d)
    }

    /// Returns a number below `bound`, or 0 if `bound` is 0.
    pub fn below(&mut self, bound: u64) -> u64 {
        (self.bits() >> 11) % bound.max(1)
    }

    /// Returns a position among `length` items, or 0 if there are none.
    pub fn index(&mut self, length: usize) -> usize {
        self.below(length as u64) as usize
    }

    /// Returns true in one of `bound` calls, on average.
    pub fn one_in(&mut self, bound: u64) -> bool {
        self.below(bound) == 0
    }

    /// Returns one of `items`.
    pub fn pick<T: Copy>(&mut self, items: &[T]) -> T {
        items[self.index(items.len())]
    }

    /// Returns up to `most` items.
    pub fn list<T>(&mut self, most: u64, mut item: impl FnMut(&mut Self) -> T) -> Vec<T> {
        (0..self.below(most + 1)).map(|_| item(self)).collect()
    }
}
