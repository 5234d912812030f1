//! Tests of runs written by hand, and of corrupt ones. The tests of `row_group` compare whole
//! columns with the Parquet library.

#![allow(clippy::unwrap_used)]

use arrow::buffer::BooleanBuffer;
use proptest::prelude::*;

use super::{
    bits::Bits,
    runs::{Damage, Run, Runs, value_at},
};

#[test]
fn runs_are_taken_one_by_one() {
    // The value 5 four times, then eight packed values of three bits, 0 to 7. The last two are
    // beyond the end.
    let bytes = [4 << 1, 5, 1 << 1 | 1, 0b1000_1000, 0b1100_0110, 0b1111_1010];
    let runs: Vec<_> = Runs::new(&bytes, 3, 10).collect::<Result<_, _>>().unwrap();
    assert_eq!(
        runs,
        [Run::Repeated { value: 5, count: 4 }, Run::Packed { bytes: &bytes[3..6], count: 6 }]
    );
    let mut values = Vec::new();
    Runs::new(&bytes, 3, 10).unpack(&mut values).unwrap();
    assert_eq!(values, [5, 5, 5, 5, 0, 1, 2, 3, 4, 5]);
    let (passes, unknown) = ([false, true, false, false, false, true], Damage("no such value"));
    let mut passed = Bits::default();
    Runs::new(&bytes, 3, 10).test(&passes, unknown, &mut passed).unwrap();
    assert_eq!(passed.ones().collect::<Vec<_>>(), [0, 1, 2, 3, 5, 9]);
    assert_eq!(Runs::new(&bytes, 3, 11).test(&passes, unknown, &mut passed), Err(unknown));
}

#[test]
fn corrupt_runs_are_refused() {
    let error =
        |bytes: &[u8], width, left| Runs::new(bytes, width, left).find_map(Result::err).unwrap().0;
    assert!(error(&[], 3, 1).contains("fewer values than its header declares"));
    assert!(error(&[0], 3, 1).contains("a run without values"));
    assert!(error(&[2], 3, 1).contains("a run without its value"));
    assert!(error(&[3, 0, 0], 3, 8).contains("a truncated run"));
    assert!(error(&[0xff; 12], 3, 8).contains("a number that is too large"));
    assert_eq!(Runs::new(&[], 3, 0).count(), 0, "nothing is asked for");
}

proptest! {
    #![proptest_config(skein_testkit::effort::proptest_cases(256))]
    #[test]
    fn packed_numbers_are_unpacked_for_every_width(width in 0_u32..=32, values in proptest::collection::vec(any::<u32>(), 0..70)) {
        let values: Vec<u32> = values.into_iter().map(|value| (u64::from(value) & ((1 << width) - 1)) as u32).collect();
        let mut packed = vec![0_u8; (values.len() * width as usize).div_ceil(8)];
        for bit in 0..values.len() * width as usize {
            let (value, at) = (values[bit / width as usize], bit % width as usize);
            packed[bit / 8] |= ((value >> at & 1) as u8) << (bit % 8);
        }
        let mut found = vec![7];
        let run = [&[(values.len().div_ceil(8) << 1 | 1) as u8], &packed[..]].concat();
        Runs::new(&run, width as usize, values.len()).unpack(&mut found).unwrap();
        for (at, &value) in values.iter().enumerate() {
            prop_assert_eq!(value_at(&packed, width as usize, at), value);
        }
        prop_assert_eq!(found[1..].iter().map(|&value| value as u32).collect::<Vec<_>>(), values);
    }
}

proptest! {
    #![proptest_config(skein_testkit::effort::proptest_cases(256))]
    #[test]
    fn runs_of_single_bits_are_tested_like_their_values(
        runs in proptest::collection::vec((any::<bool>(), prop_oneof![8 => 1_usize..100, 1 => 100_usize..9_000, 1 => 8_190_usize..8_194], any::<[u8; 12]>()), 0..30),
        passes in any::<[bool; 2]>(),
        unread in 0_usize..80,
    ) {
        let (mut bytes, mut expected): (Vec<u8>, Vec<bool>) = Default::default();
        for (is_packed, number, content) in runs {
            if is_packed {
                let own = &content[..=number % 12];
                bytes.push(2 * own.len() as u8 + 1);
                bytes.extend_from_slice(own);
                expected.extend((0..8 * own.len()).map(|at| passes[usize::from((own[at / 8] >> (at % 8)) & 1)]));
            } else {
                // The header has two bytes from 64 values on, and three from 8,192 on.
                skein_spans::otlp::wire::write_varint(&mut bytes, 2 * number as u64);
                bytes.push(content[0] & 1);
                expected.resize(expected.len() + number, passes[usize::from(content[0] & 1)]);
            }
        }
        expected.truncate(expected.len().saturating_sub(unread));
        let mut found = Bits::default();
        Runs::new(&bytes, 1, expected.len()).test(&passes, Damage("no such value"), &mut found).unwrap();
        let expected = Bits::of(&BooleanBuffer::from(expected));
        prop_assert_eq!(found.words(), expected.words());
    }
}
