//! [`IdFilter`]: compares one list of trace ids with many others.

use super::visit_common;

/// At most one in this many other ids passes the filter.
const BITS_PER_ID: usize = 32;
/// Searching a list for each own id is faster than filtering it, if it is this many times as long.
const SEARCHED_FACTOR: usize = 32;
const HASH_FACTOR: u64 = 0x9e37_79b9_7f4a_7c15;

/// Ascending trace ids with a bitmap of their hashes. Merging two lists of random ids mispredicts a branch
/// for most of them, while the bitmap rejects nearly all in a predictable loop.
#[derive(Debug)]
pub struct IdFilter<'a> {
    ids: &'a [u128],
    words: Vec<u64>,
    shift: u32,
}

impl<'a> IdFilter<'a> {
    /// Takes distinct, ascending ids. Cost: up to 8 bytes for each.
    pub fn new(ids: &'a [u128]) -> Self {
        let bits = (ids.len() * BITS_PER_ID).next_power_of_two().max(64);
        let mut filter = Self { ids, words: vec![0; bits / 64], shift: u64::BITS - bits.ilog2() };
        for &id in ids {
            let bit = filter.bit_of(id);
            filter.words[bit / 64] |= 1 << (bit % 64);
        }
        filter
    }

    #[inline]
    fn bit_of(&self, id: u128) -> usize {
        let folded = ((id >> 64) as u64).wrapping_mul(HASH_FACTOR) ^ id as u64;
        (folded.wrapping_mul(HASH_FACTOR) >> self.shift) as usize
    }

    /// Visits the own and the other position of each id that the ascending `others` have too.
    pub fn visit_common(&self, others: &[u128], mut visit: impl FnMut(usize, usize)) {
        if others.len() > self.ids.len() * SEARCHED_FACTOR {
            return visit_common(self.ids, others, visit);
        }
        for (at, id) in others.iter().enumerate() {
            let bit = self.bit_of(*id);
            if (self.words[bit / 64] >> (bit % 64)) & 1 == 1
                && let Ok(own) = self.ids.binary_search(id)
            {
                visit(own, at);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_filter_finds_the_same_positions_as_a_merge() {
        let list = |step: u128, count: u128| Vec::from_iter((0..count).map(|it| (it * step) << 60));
        let lists = [list(2, 0), list(6, 3), list(3, 500), list(2, 1_000)];
        for ids in &lists {
            for others in &lists {
                let (mut found, mut expected) = (Vec::new(), Vec::new());
                IdFilter::new(ids).visit_common(others, |own, other| found.push((own, other)));
                visit_common(ids, others, |own, other| expected.push((own, other)));
                assert_eq!(found, expected);
            }
        }
    }
}
