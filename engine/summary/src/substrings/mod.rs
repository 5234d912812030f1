//! The hashes in the section `values` by which a query finds the row groups that may have a
//! substring in a message or statement, or a link to a trace.
//!
//! A text is indexed by its n-grams of four case-folded characters. Each field has two classes of
//! n-grams, without and with digits, so that ids in a message do not crowd out its words. Links are
//! one more class. A class that exceeds the budget of a row group is *saturated*: it is left out,
//! and [`skein_source::probes`] lets every probe of it pass.
//!
//! The fields and hashes are stored, and must never change. A further field needs coverage hashes of
//! its own. See "Substrings and links" in `engine/FORMAT.md`.
//!
//! | module | job |
//! |---|---|
//! | `builder` | the hashes of a row group |
//! | `query` | the probes of a condition |

mod builder;
mod query;
#[cfg(test)]
mod tests;

use skein_catalog::segment::VALUE_HASH_BITS;
use skein_source::probes::Probe;
use twox_hash::XxHash64;

pub use self::{
    builder::add_substring_hashes,
    query::{evenly_spaced, term_probes},
};

/// Field 0 is the status message, and these attributes follow.
const KEYS: [&str; 5] =
    ["exception.message", "exception.type", "error.message", "db.query.text", "db.statement"];
const STATUS_MESSAGE: u8 = 0;
const FIELDS: usize = KEYS.len() + 1;
/// Field `f` has the classes `2f` and, with digits, `2f + 1`.
const LINK_CLASS: u8 = 2 * FIELDS as u8;
/// An n-gram is reduced to a code of this many bits, so that a small bitmap finds the distinct ones.
const CODE_BITS: u32 = 17;

/// Returns the field of the attribute `key`, if its substrings are indexed.
pub(crate) fn field_of(key: &[u8]) -> Option<u8> {
    KEYS.iter().position(|known| known.as_bytes() == key).map(|at| at as u8 + 1)
}

/// Folds a character to a byte. It uses no Unicode table, since those change between versions. Most
/// Latin-1, Greek and Cyrillic letters are 32 apart from their capitals.
#[inline]
fn fold(character: char) -> u8 {
    match character {
        '\0'..='\x7f' => (character as u8).to_ascii_lowercase(),
        // The Kelvin sign and the long s match these letters if case is ignored.
        '\u{212a}' => b'k',
        '\u{17f}' => b's',
        _ => 0x80 | (character as u8 & 0x1f),
    }
}

#[inline]
fn code_of(gram: u32) -> u32 {
    gram.wrapping_mul(0x9e37_79b1) >> (u32::BITS - CODE_BITS)
}

fn probe_of(class: u8, bytes: &[u8]) -> Probe {
    let hash = XxHash64::oneshot(2 + u64::from(class), bytes) >> (u64::BITS - VALUE_HASH_BITS);
    Probe { hash, class }
}
