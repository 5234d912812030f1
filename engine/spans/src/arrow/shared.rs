//! Finds the distinct resources and scopes of a table and encodes each once.
//!
//! A table has their attributes as columns, with one value per span. Spans of one resource mostly
//! come one after another. So runs of equal rows are found first, column by column, and only the
//! first row of each run is grouped.

use std::{hash::BuildHasher, sync::Arc};

use arrow::{
    array::{Array, ArrayRef, BinaryArray, DictionaryArray, Int32Array, StringArray},
    buffer::{NullBuffer, OffsetBuffer, ScalarBuffer},
    datatypes::Int32Type,
};
use foldhash::fast::FixedState;
use hashbrown::HashTable;
use skein_base::error::Result;

use super::{
    changes::Changes,
    columns::Budget,
    values::{Attribute, Codes, Encoder, Values},
};
use crate::{
    otlp::wire::write_bytes_field,
    read::{Texts, Typed},
};

/// Distinct messages, and the number of the message for each row.
#[derive(Debug, Clone)]
pub(super) struct Coded {
    pub(super) codes: ScalarBuffer<i32>,
    /// `Resource` or `InstrumentationScope` messages. Null if a row has no resource or scope.
    pub(super) messages: BinaryArray,
    /// The schema URL of each message, or an empty text. None if no message has one, as in the
    /// tables of Flight clients.
    pub(super) schema_urls: Option<StringArray>,
}

impl Coded {
    /// Returns the message of every row as a dictionary array.
    pub(super) fn array(&self) -> Result<ArrayRef> {
        self.of_rows(Arc::new(self.messages.clone()))
    }

    /// Returns the schema URL of every row as a dictionary array.
    pub(super) fn schema_url_array(&self) -> Result<Option<ArrayRef>> {
        self.schema_urls.clone().map(|urls| self.of_rows(Arc::new(urls))).transpose()
    }

    fn of_rows(&self, values: ArrayRef) -> Result<ArrayRef> {
        let keys = Int32Array::new(self.codes.clone(), None);
        Ok(Arc::new(DictionaryArray::<Int32Type>::try_new(keys, values)?))
    }

    /// Calls `intern` with each message and its schema URL. Returns the results of `intern`, in the
    /// same order.
    pub(super) fn interned(&self, mut intern: impl FnMut(Option<&[u8]>, &[u8]) -> u32) -> Vec<u32> {
        let url = |code: usize| self.schema_urls.as_ref().map_or("", |urls| urls.value(code));
        let messages = self.messages.iter().enumerate();
        messages.map(|(code, message)| intern(message, url(code).as_bytes())).collect()
    }
}

/// The columns that describe a scope.
pub(super) struct Scope {
    pub(super) name: Option<Texts>,
    pub(super) version: Option<Texts>,
    pub(super) attributes: Vec<Attribute>,
}

/// Returns the resource of every row: a `Resource` message with the attributes in field 1. Rows
/// without any attribute have no resource.
pub(super) fn resources(
    attributes: &[Attribute],
    rows: usize,
    budget: &mut Budget,
) -> Result<Coded> {
    let groups =
        Groups::of(rows, &attributes.iter().map(|attribute| &attribute.values).collect::<Vec<_>>());
    let (mut encoder, mut pairs) = (Encoder::default(), Pairs::of(attributes, 1, rows));
    groups.messages(budget, |row, out| {
        pairs.iter_mut().for_each(|pairs| pairs.append(out, &mut encoder, row))
    })
}

/// Returns the scope of every row: an `InstrumentationScope` message with name, version and
/// attributes in fields 1 to 3.
pub(super) fn scopes(scope: &Scope, rows: usize, budget: &mut Budget) -> Result<Coded> {
    let texts = [(1, &scope.name), (2, &scope.version)];
    let named: Vec<Values> = texts
        .iter()
        .filter_map(|(_, texts)| texts.as_ref())
        .map(|texts| Values::Each(Typed::Text(texts.clone())))
        .collect();
    let groups = Groups::of(
        rows,
        &named
            .iter()
            .chain(scope.attributes.iter().map(|attribute| &attribute.values))
            .collect::<Vec<_>>(),
    );
    let (mut encoder, mut pairs) = (Encoder::default(), Pairs::of(&scope.attributes, 3, rows));
    groups.messages(budget, |row, out| {
        for (number, texts) in &texts {
            let text = texts.as_ref().and_then(|texts| texts.get(row)).unwrap_or_default();
            if !text.is_empty() {
                write_bytes_field(out, *number, text.as_bytes());
            }
        }
        pairs.iter_mut().for_each(|pairs| pairs.append(out, &mut encoder, row));
    })
}

/// Encodes an attribute as a field of messages. Each text of a dictionary is encoded once and then
/// copied into every message that has it.
struct Pairs<'a> {
    attribute: &'a Attribute,
    number: u32,
    written: Vec<u8>,
    /// The place in `written` of each dictionary value. A place from 0 to 0 means that the value
    /// was not encoded yet. Empty if the column is not a dictionary, or if the dictionary has more
    /// values than there are rows because it was sent for many batches.
    of_keys: Vec<(u32, u32)>,
}

impl<'a> Pairs<'a> {
    /// Prepares each of `attributes` for messages of `rows` rows.
    fn of(attributes: &'a [Attribute], number: u32, rows: usize) -> Vec<Self> {
        let values = |attribute: &Attribute| match &attribute.values {
            Values::Each(Typed::Text(Texts::Dictionary(_, values))) if values.len() <= rows => {
                values.len()
            }
            _ => 0,
        };
        let pairs = |attribute| Self {
            attribute,
            number,
            written: Vec::new(),
            of_keys: vec![(0, 0); values(attribute)],
        };
        attributes.iter().map(pairs).collect()
    }

    /// Appends the field of `row`, if the row has a value.
    fn append(&mut self, out: &mut Vec<u8>, encoder: &mut Encoder, row: usize) {
        let Self { attribute, number, written, of_keys } = self;
        if !attribute.is_valid(row) {
            return;
        }
        match &attribute.values {
            Values::Each(Typed::Text(Texts::Dictionary(dictionary, _))) if !of_keys.is_empty() => {
                let known = &mut of_keys[dictionary.keys().value(row) as usize];
                if known.1 == 0 {
                    let from = written.len() as u32;
                    encoder.pair(written, *number, attribute, row);
                    *known = (from, written.len() as u32);
                }
                out.extend_from_slice(&written[known.0 as usize..known.1 as usize]);
            }
            _ => encoder.pair(out, *number, attribute, row),
        }
    }
}

/// The most memory that is reserved for messages in advance.
const MESSAGES_BYTES: usize = 1 << 20;

/// Groups of rows that have equal values in some columns.
struct Groups {
    rows: usize,
    /// The first row of each run. All rows of a run belong to one group.
    runs: Vec<usize>,
    /// The group of each run. Groups are numbered in order of their first row.
    group_of_run: Vec<u32>,
    groups: usize,
}

impl Groups {
    fn of(rows: usize, columns: &[&Values]) -> Self {
        let mut changes = Changes::new(rows);
        // A constant column cannot split groups.
        let changing: Vec<&Values> =
            columns.iter().copied().filter(|values| changes.add(values)).collect();
        let runs = changes.runs();
        let mut columns: Vec<Codes<'_>> =
            changing.into_iter().map(|values| Codes::of(values, &runs)).collect();
        // Start with the column that has the most values. After it, the others rarely split a group
        // again, and a column that splits no group needs only a quick check.
        columns.sort_by_key(|codes| std::cmp::Reverse(codes.count()));
        let (mut group_of_run, mut groups) = (vec![0; runs.len()], usize::from(rows > 0));
        for codes in &columns {
            groups = split_by(codes, &runs, &mut group_of_run, groups);
        }
        Self { rows, runs, group_of_run, groups }
    }

    /// Encodes one message per group. `write` appends the message of a given row.
    fn messages(
        &self,
        budget: &mut Budget,
        mut write: impl FnMut(usize, &mut Vec<u8>),
    ) -> Result<Coded> {
        let (mut messages, mut ends, mut valid) =
            (Vec::new(), vec![0_i32], Vec::with_capacity(self.groups));
        let mut codes = Vec::with_capacity(self.rows);
        for (run, (&row, &group)) in self.runs.iter().zip(&self.group_of_run).enumerate() {
            if group as usize == valid.len() {
                let before = messages.len();
                write(row, &mut messages);
                if group == 0 {
                    // The messages have similar lengths, so the first one tells how much room all
                    // of them need.
                    messages
                        .reserve(messages.len().saturating_mul(self.groups).min(MESSAGES_BYTES));
                }
                budget.take(messages.len() - before)?;
                valid.push(messages.len() > before);
                // This cannot overflow: the budget is far below 2 GiB.
                ends.push(messages.len() as i32);
            }
            let end = self.runs.get(run + 1).copied().unwrap_or(self.rows);
            codes.resize(end, group as i32);
        }
        debug_assert_eq!(valid.len(), self.groups);
        let nulls = NullBuffer::from(valid);
        let messages = BinaryArray::new(
            OffsetBuffer::new(ends.into()),
            messages.into(),
            Some(nulls).filter(|nulls| nulls.null_count() > 0),
        );
        Ok(Coded { codes: codes.into(), messages, schema_urls: None })
    }
}

const NONE: u32 = u32::MAX;

/// Splits groups by the values of one more column. `numbers` has the group of each run, and `runs`
/// its first row. Returns the new number of groups.
fn split_by(codes: &Codes<'_>, runs: &[usize], numbers: &mut [u32], count: usize) -> usize {
    let size = codes.count();
    match codes {
        Codes::Keys(keys, _) if keys.null_count() == 0 => {
            split(numbers, count, size, |run| keys.value(runs[run]) as u32 + 1)
        }
        Codes::Keys(keys, _) => split(numbers, count, size, |run| {
            if keys.is_valid(runs[run]) { keys.value(runs[run]) as u32 + 1 } else { 0 }
        }),
        Codes::Bools(values) => split(numbers, count, size, |run| {
            if values.is_valid(runs[run]) { 1 + u32::from(values.value(runs[run])) } else { 0 }
        }),
        Codes::Numbers(known, _) => split(numbers, count, size, |run| known[run]),
    }
}

/// Splits groups by one more code per run, which is below `size`. Runs of one group with different
/// codes get different groups, numbered in order of their first run. Returns the new number of
/// groups.
fn split(numbers: &mut [u32], count: usize, size: usize, code_of: impl Fn(usize) -> u32) -> usize {
    if is_one_each(numbers, count, &code_of) { count } else { fold(numbers, count, size, code_of) }
}

/// Returns true if all runs of each group have the same code.
fn is_one_each(numbers: &[u32], count: usize, code_of: impl Fn(usize) -> u32) -> bool {
    let mut known = vec![NONE; count];
    numbers.iter().enumerate().all(|(run, &number)| {
        let (known, code) = (&mut known[number as usize], code_of(run));
        if *known == NONE {
            *known = code;
        }
        *known == code
    })
}

/// Does the work of [`split`] if a group has several codes. Cost: one look-up per run, in a table
/// of all possible pairs if this is small, else in a hash table.
fn fold(numbers: &mut [u32], count: usize, size: usize, code_of: impl Fn(usize) -> u32) -> usize {
    let mut next = 0;
    let fresh = |next: &mut u32| {
        *next += 1;
        *next - 1
    };
    let places = count.saturating_mul(size);
    if places <= 4 * numbers.len() + 1024 {
        let mut known = vec![NONE; places];
        for (run, number) in numbers.iter_mut().enumerate() {
            let place = &mut known[*number as usize * size + code_of(run) as usize];
            if *place == NONE {
                *place = fresh(&mut next);
            }
            *number = *place;
        }
    } else {
        let hasher = FixedState::default();
        let mut known: HashTable<(u64, u32)> = HashTable::new();
        for (run, number) in numbers.iter_mut().enumerate() {
            let pair = u64::from(*number) << 32 | u64::from(code_of(run));
            let entry = known.entry(
                hasher.hash_one(pair),
                |(known, _)| *known == pair,
                |(known, _)| hasher.hash_one(known),
            );
            *number = entry.or_insert_with(|| (pair, fresh(&mut next))).get().1;
        }
    }
    next as usize
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use arrow::array::StringArray;

    use super::*;

    /// Returns a column with these codes. Code 0 means null.
    fn column(codes: &[u32], pad: usize) -> Values {
        let keys: Int32Array =
            codes.iter().map(|&code| code.checked_sub(1).map(|key| key as i32)).collect();
        let values = Arc::new(StringArray::from_iter_values(
            (0..codes.iter().max().map_or(0, |&most| most as usize) + pad).map(|_| ""),
        ));
        Values::Each(Typed::Text(Texts::Dictionary(
            DictionaryArray::try_new(keys, values.clone()).unwrap(),
            values,
        )))
    }

    /// Compares the group of every row with a naive grouping, for both kinds of tables that
    /// [`fold`] uses.
    fn check(columns: &[&[u32]]) {
        let rows = columns[0].len();
        let of = |pad: usize| {
            let values: Vec<Values> = columns.iter().map(|codes| column(codes, pad)).collect();
            let groups = Groups::of(rows, &values.iter().collect::<Vec<_>>());
            let run_of = |row: usize| groups.runs.partition_point(|&first| first <= row) - 1;
            (0..rows).map(|row| groups.group_of_run[run_of(row)]).collect::<Vec<_>>()
        };
        let mut seen: Vec<Vec<u32>> = Vec::new();
        let mut expected = Vec::new();
        for row in 0..rows {
            let values: Vec<u32> = columns.iter().map(|codes| codes[row]).collect();
            let at = seen.iter().position(|known| *known == values).unwrap_or_else(|| {
                seen.push(values);
                seen.len() - 1
            });
            expected.push(at as u32);
        }
        assert_eq!(of(0), expected, "with a table");
        assert_eq!(of(1 << 20), expected, "with hashes");
    }

    #[test]
    fn rows_with_equal_values_are_one_group() {
        check(&[&[0, 0, 1, 1, 0], &[2, 2, 2, 0, 2]]);
        check(&[&[5; 7], &[0; 7]]);
        check(&[&[1, 0, 1, 0], &[0, 1, 0, 1], &[3, 3, 3, 2]]);
    }
}
