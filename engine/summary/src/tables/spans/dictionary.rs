//! Codes the values of one column of a service, and gives up those of a high-cardinality column.

use skein_spans::pool::Pool;

use super::{
    fields::{
        EVENT_COLUMNS, FIRST_ATTRIBUTE_COLUMN, LONG_TEXT, MESSAGE_COLUMN, RESOURCE_COLUMN,
        SCOPE_COLUMN,
    },
    page::INLINE,
};
use crate::{
    bytes::{write_bytes, write_varint},
    stored_value::{NIL, TEXT, is_number, write_text},
    tables::precision::{PLACEHOLDER, is_plain},
};

/// The most distinct values of a column, other than numbers.
const VALUES_MAX: usize = 1_024;
/// The most distinct resources or scopes.
const SHARED_MAX: usize = 4_096;
/// A column with this many values is dropped if nine in ten of its rows have a new one, as ids do.
const UNIQUE_VALUES_MAX: usize = 128;
/// Further numbers are stored inline. The codes up to this one take a single byte.
const CODED_NUMBERS_MAX: usize = 127;
/// The most further values of a column that has given up its ids.
const PLAIN_VALUES_MAX: usize = 256;

/// The values that the codes of a column distinguish.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) enum Kept {
    #[default]
    All,
    /// From now on, texts that are not plain get this code.
    Plain(u32),
    /// From now on, all values get the code 1.
    Nothing,
}

#[derive(Debug, Default)]
pub(super) struct Dictionary {
    /// The code of a value is its number here plus one.
    codes: Pool,
    rows: usize,
    pub(super) kept: Kept,
    /// True if a row has a value that TraceQL does not see.
    pub(super) has_nil: bool,
}

impl Dictionary {
    /// Counts a row whose value has got a code before. Returns false if that code no longer holds.
    #[inline]
    pub(super) fn repeat(&mut self) -> bool {
        self.rows += 1;
        self.kept != Kept::Nothing
    }

    /// Returns the code of a value or [`INLINE`], and whether the code is new.
    pub(super) fn code_of(&mut self, value: &[u8], column: u32) -> (u32, bool) {
        self.rows += 1;
        self.look_up(value, column)
    }

    fn look_up(&mut self, value: &[u8], column: u32) -> (u32, bool) {
        self.has_nil |= matches!(value, [NIL]);
        match self.kept {
            Kept::Nothing => return (1, false),
            Kept::Plain(code) if may_be_id(value) => return (code, false),
            _ => {}
        }
        if let Some(number) = self.codes.find(value) {
            return (number + 1, false);
        }
        if !is_shared(column) && self.codes.len() >= CODED_NUMBERS_MAX && is_number(value) {
            return (INLINE, false);
        }
        if self.has_room(value, column) {
            return (self.insert(value), true);
        }
        if self.kept == Kept::All && (column == MESSAGE_COLUMN || column >= FIRST_ATTRIBUTE_COLUMN)
        {
            self.kept = Kept::Plain(self.insert(LONG_TEXT));
        } else {
            (self.kept, self.codes) = (Kept::Nothing, Pool::default());
        }
        self.look_up(value, column)
    }

    fn has_room(&self, value: &[u8], column: u32) -> bool {
        let count = self.codes.len();
        // Exceptions are rare, so even unique messages take little room.
        let is_unique = count >= UNIQUE_VALUES_MAX
            && 10 * count > 9 * self.rows
            && !EVENT_COLUMNS.contains(&column);
        match self.kept {
            _ if is_shared(column) => count < SHARED_MAX,
            _ if value.is_empty() || value == LONG_TEXT => false,
            Kept::Plain(code) => count < code as usize + PLAIN_VALUES_MAX,
            _ => !is_unique && count < VALUES_MAX,
        }
    }

    fn insert(&mut self, value: &[u8]) -> u32 {
        self.codes.intern(value) + 1
    }

    /// Returns the values in the order of their codes.
    pub(super) fn values(&self) -> Vec<&[u8]> {
        (0..self.codes.len() as u32).map(|number| self.codes.get(number)).collect()
    }

    /// Returns the stored dictionary of the plain column, and its code for each own code.
    pub(super) fn begin_plain_column(&self) -> (Vec<u8>, Vec<u32>) {
        let mut placeholder = Vec::new();
        write_text(&mut placeholder, PLACEHOLDER);
        let (mut values, mut codes) = (vec![&placeholder[..]], vec![INLINE]);
        for value in self.values() {
            if may_be_id(value) {
                codes.push(1);
            } else {
                values.push(value);
                codes.push(values.len() as u32);
            }
        }
        (encode_values(&values), codes)
    }
}

/// Returns the stored form of a dictionary.
pub(super) fn encode_values(values: &[&[u8]]) -> Vec<u8> {
    let mut bytes = Vec::new();
    write_varint(&mut bytes, values.len() as u64);
    values.iter().for_each(|value| write_bytes(&mut bytes, value));
    bytes
}

pub(super) fn is_shared(column: u32) -> bool {
    matches!(column, RESOURCE_COLUMN | SCOPE_COLUMN)
}

/// Returns true if a stored value is a text that is not plain.
fn may_be_id(value: &[u8]) -> bool {
    match value {
        // If the length takes more than one byte, the text is too long anyway.
        [TEXT, _, text @ ..] => !is_plain(text),
        _ => value == LONG_TEXT,
    }
}
