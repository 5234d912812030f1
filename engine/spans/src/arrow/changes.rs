//! Finds the rows at which columns change their value.
//!
//! Spans of one resource mostly come one after another. So resources and scopes are compared only
//! once per run of equal rows (see [`shared`](super::shared)).

use arrow::buffer::NullBuffer;

use super::values::{Values, is_same};
use crate::read::{Texts, Typed};

/// The rows at which at least one of several columns differs from the row before.
pub(super) struct Changes {
    /// True for rows whose value differs from that of the row before.
    values: Vec<bool>,
    /// One bit per row, set if a null follows a value or a value follows a null. Stored apart from
    /// `values`, so that one step handles 64 rows.
    nulls: Vec<u64>,
}

impl Changes {
    /// Starts without changes, for `rows` rows.
    pub(super) fn new(rows: usize) -> Self {
        Self { values: vec![false; rows], nulls: vec![0; rows.div_ceil(64)] }
    }

    /// Adds the changes of a column and returns true if there may be any. The values beneath nulls
    /// may count as changes; the only harm is a longer list of runs. Cost: one comparison per row.
    pub(super) fn add(&mut self, column: &Values) -> bool {
        let (rows, fresh) = (self.values.len(), self.values.get_mut(1..).unwrap_or_default());
        let changes = match column {
            Values::Each(Typed::Text(Texts::Dictionary(dictionary, _))) => {
                mark(fresh, differences(dictionary.keys().values()))
            }
            Values::Each(Typed::Int(values)) => mark(fresh, differences(values.values())),
            Values::Each(values) => {
                mark(fresh, (1..rows).map(|row| !is_same(values, row - 1, row)))
            }
            Values::Lists(lists) => mark(fresh, (1..rows).map(|row| !lists.is_same(row - 1, row))),
        };
        changes | column.nulls().is_some_and(|nulls| self.add_nulls(nulls))
    }

    fn add_nulls(&mut self, nulls: &NullBuffer) -> bool {
        let (mut changes, mut before) = (0, None);
        let rest = nulls.len() % 64;
        let last = if rest == 0 { u64::MAX } else { (1 << rest) - 1 };
        let words = self.nulls.len();
        for (at, (known, valid)) in
            self.nulls.iter_mut().zip(nulls.inner().bit_chunks().iter_padded()).enumerate()
        {
            let changed = (valid ^ (valid << 1 | before.unwrap_or(valid & 1)))
                & if at + 1 == words { last } else { u64::MAX };
            *known |= changed;
            changes |= changed;
            before = Some(valid >> 63);
        }
        changes != 0
    }

    /// Returns the first row of each run of equal rows.
    pub(super) fn runs(&self) -> Vec<usize> {
        let begins = |row: usize| self.values[row] || self.nulls[row / 64] >> (row % 64) & 1 == 1;
        (0..self.values.len()).filter(|&row| row == 0 || begins(row)).collect()
    }
}

/// Returns for each value but the first whether it differs from the one before.
fn differences<T: PartialEq>(values: &[T]) -> impl Iterator<Item = bool> {
    values.iter().zip(values.get(1..).unwrap_or_default()).map(|(before, value)| before != value)
}

/// Marks the rows that changed and returns true if there are any. Works without a branch per row,
/// so that the compiler can handle many rows at once.
fn mark(marks: &mut [bool], changed: impl Iterator<Item = bool>) -> bool {
    let mut any = false;
    for (mark, changed) in marks.iter_mut().zip(changed) {
        *mark |= changed;
        any |= changed;
    }
    any
}

#[cfg(test)]
mod tests {
    use arrow::array::{Array, BooleanArray, Int64Array};

    use super::*;

    /// Compares the runs of [`Changes`] with those found row by row.
    fn check(columns: &[Vec<Option<i64>>]) {
        let rows = columns[0].len();
        let mut changes = Changes::new(rows);
        for column in columns {
            let differs = column.windows(2).any(|pair| pair[0] != pair[1]);
            assert_eq!(
                changes.add(&Values::Each(Typed::Int(Int64Array::from(column.clone())))),
                differs,
                "{column:?}"
            );
        }
        let expected: Vec<usize> = (0..rows)
            .filter(|&row| row == 0 || columns.iter().any(|column| column[row] != column[row - 1]))
            .collect();
        assert_eq!(changes.runs(), expected, "{columns:?}");
    }

    #[test]
    fn runs_end_where_a_value_or_a_null_does() {
        for rows in [1, 2, 63, 64, 65, 127, 128, 129, 300] {
            let valid_but = |at: &[usize]| {
                (0..rows).map(|row| (!at.contains(&row)).then_some(0)).collect::<Vec<_>>()
            };
            check(&[vec![Some(0); rows]]);
            check(&[vec![None; rows]]);
            for at in [0, 1, 62, 63, 64, 65, rows - 1] {
                check(&[valid_but(&[at])]);
                check(&[
                    (0..rows as i64).map(|row| Some(row / 50)).collect(),
                    valid_but(&[at, at + 1]),
                ]);
            }
        }
    }

    #[test]
    fn columns_that_show_a_part_of_others_are_read_from_there() {
        let whole = BooleanArray::from(
            (0..200).map(|row| (row % 70 > 3).then_some(row % 50 > 9)).collect::<Vec<_>>(),
        );
        let part = whole.slice(37, 131);
        let mut changes = Changes::new(part.len());
        assert!(changes.add(&Values::Each(Typed::Bool(part.clone()))));
        let value = |row: usize| part.is_valid(row).then(|| part.value(row));
        let expected: Vec<usize> =
            (0..part.len()).filter(|&row| row == 0 || value(row) != value(row - 1)).collect();
        assert_eq!(changes.runs(), expected);
    }

    #[test]
    fn no_rows_have_no_runs() {
        let mut changes = Changes::new(0);
        assert!(!changes.add(&Values::Each(Typed::Int(Int64Array::from(vec![None::<i64>; 0])))));
        assert_eq!(changes.runs(), Vec::<usize>::new());
    }
}
