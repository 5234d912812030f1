//! The numbers that card networks issue: their prefixes, lengths and checksum.

use std::ops::RangeInclusive;

/// The first four digits and the lengths of the numbers of each network. `docs/reference/ingestion-rules.md` has
/// the same list.
const ISSUED: [(RangeInclusive<u32>, RangeInclusive<usize>); 20] = [
    (1001..=1999, 15..=15), // UATP: 1 and the code of an airline
    (1946..=1946, 16..=19), // GPN
    (2200..=2205, 16..=19), // Mir, BORICA
    (2206..=2720, 16..=16), // Mastercard
    (3000..=3099, 14..=19), // Diners Club
    (3100..=3199, 19..=19), // China T-Union
    (3400..=3499, 15..=15), // American Express
    (3500..=3599, 16..=19), // JCB, RuPay, LankaPay
    (3600..=3699, 14..=19), // Diners Club
    (3700..=3799, 15..=15), // American Express
    (3800..=3999, 14..=19), // Diners Club
    (4000..=4999, 13..=13), // Visa
    (4000..=5099, 16..=19), // Visa, Maestro, Dankort, Elo, Verve
    (5100..=5599, 16..=16), // Mastercard
    (5600..=6999, 16..=19), // Maestro, Discover, UnionPay, RuPay, Elo, Hipercard, Troy, Verve
    (8100..=8299, 16..=19), // RuPay, UnionPay
    (8600..=8600, 16..=16), // Uzcard
    (9704..=9704, 16..=19), // Napas
    (9792..=9792, 16..=16), // Troy
    (9860..=9860, 16..=16), // Humo
];

/// Returns true if a network issues numbers with the prefix and the length of `digits`.
pub(super) fn is_issued(digits: &[u8]) -> bool {
    let prefix = digits.iter().take(4).fold(0, |sum, digit| sum * 10 + u32::from(digit - b'0'));
    ISSUED
        .iter()
        .any(|(prefixes, lengths)| prefixes.contains(&prefix) && lengths.contains(&digits.len()))
}

/// Returns true if the last of `digits` is their Luhn checksum.
pub(super) fn has_checksum(digits: &[u8]) -> bool {
    let term = |(at, digit): (usize, &u8)| {
        let value = u32::from(digit - b'0') << (at % 2);
        value / 10 + value % 10
    };
    digits.iter().rev().enumerate().map(term).sum::<u32>().is_multiple_of(10)
}

/// Returns true if a network issues such numbers, and the checksum is right.
pub(super) fn is_valid(digits: &[u8]) -> bool {
    is_issued(digits) && has_checksum(digits)
}
