//! Splits the rows of a service by one more dimension. A value that is constant in a shape costs nothing
//! per row, and rows that an earlier dimension has ruled out are skipped.

use std::ops::Range;

use skein_base::error::Result;
use skein_spans::value::Value;

use super::{
    SHAPE, column_of,
    columns::ServiceColumns,
    cursors::{skip_codes, take_value},
    durations::Durations,
    keys::{KeyTree, NO_VALUE},
    page::{INLINE, StoredShape, VARYING},
    plain_column_of,
    selection::{ChosenService, Substitute},
};
use crate::{
    bytes::{Reader, corrupt},
    tables::{
        classes::{NO_DURATION, longest_of, shortest_of},
        layout::SERVICE,
        precision::PLACEHOLDER,
    },
};

/// Consecutive rows of one shape that have the same node of a [`KeyTree`].
#[derive(Clone, Copy)]
pub(super) struct Run {
    first: u32,
    end: u32,
    shape: u32,
    pub(super) node: u32,
}

impl Run {
    /// Returns all rows, before the first dimension.
    pub(super) fn of_shapes(shapes: &[StoredShape]) -> Vec<Self> {
        let (mut runs, mut first) = (Vec::with_capacity(shapes.len()), 0);
        for ((rows, _), shape) in shapes.iter().zip(0..) {
            let end = first + *rows as u32;
            runs.push(Self { first, end, shape, node: 0 });
            first = end;
        }
        runs
    }

    pub(super) fn rows(&self) -> Range<usize> {
        self.first as usize..self.end as usize
    }
}

/// The value of a code, which is decoded only if a row needs it.
#[derive(Default)]
struct Entry<'a> {
    stored: &'a [u8],
    value: Option<u32>,
    /// The parent of its last use, and the child.
    last: Option<(u32, Option<u32>)>,
}

/// Moves ascending runs down to a level of the tree. Errors: `Data`, `Invalid`.
pub(super) struct Grouping<'a, 't> {
    pub(super) tree: &'t mut KeyTree<'a>,
    pub(super) level: usize,
    pub(super) service: &'a ServiceColumns,
    pub(super) runs: &'t [Run],
    /// The rows that may still match.
    pub(super) out: Vec<Run>,
}

impl<'a> Grouping<'a, '_> {
    /// Takes any dimension but the duration.
    pub(super) fn by(&mut self, dimension: &str, chosen: &ChosenService) -> Result<()> {
        let (service, name) = (self.service, column_of(dimension));
        match (dimension, service.position_of(name), chosen.substitute_for(dimension)) {
            (SERVICE, ..) => {
                let value = self.tree.add_value(self.level, chosen.name.clone());
                self.by_shape(|_| value)
            }
            (SHAPE, ..) => self.by_column_names(),
            (_, None, _) => self.by_shape(|_| NO_VALUE),
            (_, Some(column), Some(Substitute::Presence)) => {
                let value = self.tree.add_value(self.level, Value::from(PLACEHOLDER));
                self.by_shape(|at| code_in(&service.shapes[at], column).map_or(NO_VALUE, |_| value))
            }
            (_, Some(column), Some(Substitute::Plain)) => {
                let from = service.reader(&plain_column_of(name))?;
                self.by_codes(dimension, from, &|shape| code_in(shape, column).map(|_| VARYING))
            }
            (_, Some(column), None) => {
                self.by_codes(dimension, service.reader(name)?, &|shape| code_in(shape, column))
            }
        }
    }

    fn by_shape(&mut self, value_of: impl Fn(usize) -> u32) -> Result<()> {
        for run in self.runs {
            let node = self.tree.child(self.level, run.node, value_of(run.shape as usize))?;
            self.keep(run, run.rows(), node);
        }
        Ok(())
    }

    fn by_column_names(&mut self) -> Result<()> {
        let (service, mut values) = (self.service, Vec::new());
        let names: Vec<Value> = service.columns.iter().map(|it| Value::from(&*it.0)).collect();
        for (_, columns) in &service.shapes {
            let own: Vec<Value> = columns.iter().map(|it| names[it.0].clone()).collect();
            values.push(self.tree.add_value(self.level, Value::Array(own.into())));
        }
        self.by_shape(|at| values[at])
    }

    /// `code_of` returns None for a shape without the column.
    fn by_codes(
        &mut self,
        dimension: &str,
        mut from: Reader<'a>,
        code_of: &dyn Fn(&StoredShape) -> Option<u32>,
    ) -> Result<()> {
        let is_shared = column_of(dimension) != dimension;
        // Codes begin at 1, so the first entry can stand for a missing value.
        let mut entries = vec![Entry { value: Some(NO_VALUE), ..Entry::default() }];
        for _ in 0..from.number::<usize>()? {
            let stored = from.bytes()?;
            let stored = if is_shared { shared_value(stored, dimension)? } else { stored };
            entries.push(Entry { stored, ..Entry::default() });
        }
        // The instances of a service mostly share a value, such as their namespace.
        if is_shared
            && let [_, first, others @ ..] = &entries[..]
            && others.iter().all(|it| it.stored == first.stored)
        {
            let value = self.tree.number_of(self.level, first.stored)?;
            return self.by_shape(|_| value);
        }
        // For each shape, its code and the number of earlier rows without a code of their own.
        let (mut shapes, mut uncoded) = (Vec::with_capacity(self.service.shapes.len()), 0);
        for shape in &self.service.shapes {
            let code = code_of(shape);
            shapes.push((code, uncoded));
            uncoded += if code == Some(VARYING) { 0 } else { shape.0 };
        }
        let mut codes_read = 0;
        for run in self.runs {
            let (code, uncoded) = shapes[run.shape as usize];
            if code == Some(VARYING) {
                skip_codes(&mut from, run.rows().start - uncoded - codes_read)?;
                self.split(run, &mut from, &mut entries)?;
                codes_read = run.rows().end - uncoded;
            } else {
                let node = self.child(run, &mut entries, code.unwrap_or(0) as usize)?;
                self.keep(run, run.rows(), node);
            }
        }
        Ok(())
    }

    /// Reads a code for each row of `run`.
    fn split(&mut self, run: &Run, from: &mut Reader<'a>, entries: &mut [Entry<'a>]) -> Result<()> {
        let Range { start: mut row, end } = run.rows();
        while row < end {
            let (code, mut repeats) = (from.number::<u32>()?, 0);
            let node = if code == INLINE {
                let value = self.tree.number_of(self.level, take_value(from)?)?;
                self.tree.child(self.level, run.node, value)?
            } else {
                if code < 0x80 {
                    let next = &from.0[..from.0.len().min(end - row - 1)];
                    repeats = next.iter().position(|&it| it != code as u8).unwrap_or(next.len());
                    from.0 = &from.0[repeats..];
                }
                self.child(run, entries, code as usize)?
            };
            self.keep(run, row..row + 1 + repeats, node);
            row += 1 + repeats;
        }
        Ok(())
    }

    pub(super) fn by_duration(&mut self, mut durations: Durations<'_>) -> Result<()> {
        let classes = self.service.classes()?;
        for run in self.runs {
            for (row, &class) in run.rows().zip(&classes[run.rows()]) {
                let value = match class {
                    NO_DURATION => NO_VALUE,
                    _ => {
                        self.tree.add_value(self.level, Value::Duration(durations.at(row)? as i64))
                    }
                };
                let node = self.tree.new_child(self.level, run.node, value)?;
                self.keep(run, row..row + 1, node);
            }
        }
        Ok(())
    }

    /// Gives one value to all durations that compare alike with the ascending `thresholds`. Exact
    /// durations are read only for the classes that a threshold cuts.
    pub(super) fn by_thresholds(
        &mut self,
        thresholds: &[i64],
        mut durations: Durations<'_>,
    ) -> Result<()> {
        let mut entries = vec![Entry { value: Some(NO_VALUE), ..Entry::default() }];
        let examples = thresholds.iter().flat_map(|&it| [it.saturating_sub(1), it]);
        for nanos in examples.chain([i64::MAX]) {
            let value = Some(self.tree.add_value(self.level, Value::Duration(nanos)));
            entries.push(Entry { value, ..Entry::default() });
        }
        let code_of = |nanos: i64| match thresholds.binary_search(&nanos) {
            Ok(at) => 2 * at + 2,
            Err(at) => 2 * at + 1,
        };
        let of_class = |class: u8| match longest_of(class).map(code_of) {
            Some(code) => (code == code_of(shortest_of(class))).then_some(code),
            None => Some(0),
        };
        let (classes, mut known) = (self.service.classes()?, [None; 256]);
        for run in self.runs {
            for (row, &class) in run.rows().zip(&classes[run.rows()]) {
                let code = match *known[usize::from(class)].get_or_insert_with(|| of_class(class)) {
                    Some(code) => code,
                    None => code_of(durations.at(row)? as i64),
                };
                let node = self.child(run, &mut entries, code)?;
                self.keep(run, row..row + 1, node);
            }
        }
        Ok(())
    }

    #[inline]
    fn child(&mut self, run: &Run, entries: &mut [Entry<'a>], code: usize) -> Result<Option<u32>> {
        let entry = entries.get_mut(code).ok_or_else(corrupt)?;
        if let Some((_, node)) = entry.last.filter(|it| it.0 == run.node) {
            return Ok(node);
        }
        let value =
            entry.value.map_or_else(|| self.tree.number_of(self.level, entry.stored), Ok)?;
        let node = self.tree.child(self.level, run.node, value)?;
        (entry.value, entry.last) = (Some(value), Some((run.node, node)));
        Ok(node)
    }

    #[inline]
    fn keep(&mut self, run: &Run, rows: Range<usize>, node: Option<u32>) {
        let Some(node) = node else { return };
        let (first, end, shape) = (rows.start as u32, rows.end as u32, run.shape);
        match self.out.last_mut() {
            Some(last) if (last.node, last.end, last.shape) == (node, first, shape) => {
                last.end = end
            }
            _ => self.out.push(Run { first, end, shape, node }),
        }
    }
}

fn code_in((_, columns): &StoredShape, column: usize) -> Option<u32> {
    columns.binary_search_by_key(&column, |it| it.0).ok().map(|at| columns[at].1)
}

/// Returns the value of `dimension` in a stored resource or scope, which is empty if it has none.
fn shared_value<'a>(stored: &'a [u8], dimension: &str) -> Result<&'a [u8]> {
    let mut from = Reader(stored);
    while !from.0.is_empty() {
        let (own, value) = (from.bytes()?, from.bytes()?);
        if own == dimension.as_bytes() {
            return Ok(value);
        }
    }
    Ok(&[])
}
