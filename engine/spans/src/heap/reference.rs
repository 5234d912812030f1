//! The encoding of references. They are ASCII, so a column of strings can hold them.

use std::{ops::Range, sync::LazyLock};

use memchr::memmem::Finder;

/// The first bytes of a reference. A value that begins with them goes to the heap, however small it is.
const MARK: [u8; 4] = *b"\0ref";

/// A number has this many bits per byte, the lowest first.
const DIGIT_BITS: u32 = 6;
/// The bit of a byte that says that another one follows.
const CONTINUES: u8 = 1 << DIGIT_BITS;

/// Returns false if `bytes` certainly have no reference anywhere.
pub(super) fn may_have_reference(bytes: &[u8]) -> bool {
    static FINDER: LazyLock<Finder<'static>> = LazyLock::new(|| Finder::new(&MARK));
    FINDER.find(bytes).is_some()
}

/// Stands for a value: the concatenation of some ranges of a heap.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub struct Reference<'a>(&'a [u8]);

impl<'a> Reference<'a> {
    /// Returns the reference if the stored value is one. Only spans with a heap have references.
    #[inline]
    pub fn of(stored: &'a [u8]) -> Option<Self> {
        match stored.split_first_chunk() {
            Some((&MARK, numbers)) => Some(Self(numbers)),
            _ => None,
        }
    }

    /// Returns the ranges in the order of the value.
    pub fn ranges(self) -> impl Iterator<Item = Range<u64>> + use<'a> {
        let mut left = self.0;
        let mut end = 0_u64;
        std::iter::from_fn(move || {
            let zigzag = take_number(&mut left)?;
            let start = end.wrapping_add((zigzag >> 1) ^ (zigzag & 1).wrapping_neg());
            end = start.saturating_add(take_number(&mut left)?);
            Some(start..end)
        })
    }

    /// Returns the length of the value.
    pub fn value_bytes(self) -> usize {
        self.ranges().fold(0, |sum, range| sum.saturating_add((range.end - range.start) as usize))
    }
}

fn take_number(bytes: &mut &[u8]) -> Option<u64> {
    let mut number = 0;
    for shift in (0..u64::BITS).step_by(DIGIT_BITS as usize) {
        let byte = *bytes.split_off_first()?;
        number |= u64::from(byte & (CONTINUES - 1)) << shift;
        if byte < CONTINUES {
            return Some(number);
        }
    }
    None
}

fn write_number(out: &mut Vec<u8>, mut number: u64) {
    while number >= u64::from(CONTINUES) {
        out.push((number as u8 & (CONTINUES - 1)) | CONTINUES);
        number >>= DIGIT_BITS;
    }
    out.push(number as u8);
}

/// Encodes a reference. Adjacent ranges become one.
#[derive(Debug)]
pub struct ReferenceWriter<'a> {
    out: &'a mut Vec<u8>,
    /// The end of the last range that was written.
    end: u64,
    /// The range that may still grow.
    open: Range<u64>,
}

impl<'a> ReferenceWriter<'a> {
    /// Begins a reference at the end of `out`.
    pub fn new(out: &'a mut Vec<u8>) -> Self {
        out.extend_from_slice(&MARK);
        Self { out, end: 0, open: 0..0 }
    }

    /// Adds the next range of the value.
    pub fn push(&mut self, range: Range<u64>) {
        if range.start == self.open.end {
            self.open.end = range.end;
        } else {
            self.write_open();
            self.open = range;
        }
    }

    /// Ends the reference.
    pub fn finish(mut self) {
        self.write_open();
    }

    fn write_open(&mut self) {
        if self.open.is_empty() {
            return;
        }
        let distance = self.open.start.wrapping_sub(self.end) as i64;
        write_number(self.out, ((distance << 1) ^ (distance >> 63)) as u64);
        write_number(self.out, self.open.end - self.open.start);
        self.end = self.open.end;
    }
}

/// Returns the union of `ranges`, as ranges that ascend and do not touch.
pub fn merged(mut ranges: Vec<Range<u64>>) -> Vec<Range<u64>> {
    ranges.sort_unstable_by_key(|range| range.start);
    ranges.dedup_by(|next, kept| {
        let touches = next.start <= kept.end;
        if touches {
            kept.end = kept.end.max(next.end);
        }
        touches
    });
    ranges
}
