//! Writes Parquet's hybrid of repeated and bit-packed runs.

use arrow::buffer::BooleanBuffer;
use skein_spans::otlp::wire::write_varint;

/// The widest code. Eight codes are packed in one `u128`.
pub(super) const WIDTH_MAX: usize = 16;

/// The header of the longest bit-packed run, which has 63 groups of eight values.
const FULL_HEADER: u8 = 0x7f;

/// A word that is read at any bit has at least this many of the following bits.
const WORD_BITS: usize = 56;

/// Appends `codes` as one bit-packed run with one or two bytes for each.
pub(super) fn write_bytes(out: &mut Vec<u8>, codes: &[u16], is_wide: bool) {
    let groups = codes.len().div_ceil(8);
    write_varint(out, 2 * groups as u64 + 1);
    let end = out.len() + groups * if is_wide { 16 } else { 8 };
    if is_wide {
        out.extend(codes.iter().flat_map(|code| code.to_le_bytes()));
    } else {
        out.extend(codes.iter().map(|&code| code as u8));
    }
    out.resize(end, 0);
}

/// Appends `codes`, which must fit `width` bits, in the runs that the library chooses.
pub(super) fn write_codes(out: &mut Vec<u8>, codes: &[u16], width: usize) {
    let run =
        |at: usize| (codes[at], codes[at..].iter().take_while(|&&it| it == codes[at]).count());
    let eight = |at: usize| {
        let own = codes[at..codes.len().min(at + 8)].iter();
        own.rfold(0_u128, |packed, &code| (packed << width) | u128::from(code))
    };
    write_runs(out, codes.len(), width, run, eight);
}

/// Appends `bits` as values of one bit. Cost: follows the runs, not the bits.
pub(super) fn write_bits(out: &mut Vec<u8>, bits: &BooleanBuffer) {
    let words = bits.bit_chunks();
    let mut bytes: Vec<u8> = words.iter_padded().flat_map(u64::to_le_bytes).collect();
    bytes.extend([0_u8; 8]);
    let word = |at: usize| {
        bytes[at / 8..].first_chunk::<8>().map_or(0, |it| u64::from_le_bytes(*it) >> (at % 8))
    };
    let run = |at: usize| {
        let (bit, mut end, mut same) = (word(at) & 1, at, WORD_BITS);
        while same == WORD_BITS && end < bits.len() {
            same = WORD_BITS.min((word(end) ^ bit.wrapping_neg()).trailing_zeros() as usize);
            end += same;
        }
        (bit as u16, end.min(bits.len()) - at)
    };
    write_runs(out, bits.len(), 1, run, |at| word(at).into());
}

/// `run` returns the value at a position and how often it repeats. `eight` packs the values from there on.
#[inline]
fn write_runs(
    out: &mut Vec<u8>,
    count: usize,
    width: usize,
    run: impl Fn(usize) -> (u16, usize),
    eight: impl Fn(usize) -> u128,
) {
    // The position in `out` of the header of a bit-packed run that can still grow.
    let mut open: Option<usize> = None;
    let mut at = 0;
    while at < count {
        let (value, length) = run(at);
        if length >= 8 || open.is_none() && at + length == count {
            write_varint(out, 2 * length as u64);
            out.extend_from_slice(&value.to_le_bytes()[..width.div_ceil(8)]);
            (at, open) = (at + length, None);
        } else {
            let header = open.unwrap_or_else(|| {
                out.push(1);
                out.len() - 1
            });
            out[header] += 2;
            out.extend_from_slice(&eight(at).to_le_bytes()[..width]);
            (at, open) = (at + 8, (out[header] < FULL_HEADER).then_some(header));
        }
    }
}
