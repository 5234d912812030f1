//! Rows that stand for whole traces, or for the services within traces, with totals over their
//! spans.
//!
//! The first row of a group in the frame stands for the group. A trace never lies in two row
//! groups, so a group does not either.

use std::{ops::Range, sync::Arc};

use arrow::{
    array::{ArrayRef, ListBuilder, StringBuilder, UInt32Array},
    datatypes::{DataType, Field},
};
use skein_base::error::{Error, Result};
use skein_blocks::native::index::RowTraces;
use skein_eval::Frame;
use skein_summary::calls::ServiceCodes;

/// The traces of a row group, in row order.
#[derive(Debug)]
pub struct Traces<'a> {
    traces: RowTraces<'a>,
    first_row: usize,
}

impl<'a> Traces<'a> {
    /// Finds the traces of row group `group` in the index, without reading a column. `frame` must
    /// begin with the row group, because positions in it are taken for positions in the row group.
    /// Errors: `Data` if the index has no trace for a row.
    pub fn of(frame: &'a Frame, group: usize) -> Result<Self> {
        let source = frame.source();
        let first_row = source.row_groups()[group].first_row as usize;
        let traces = source.traces().traces_in(first_row..first_row + frame.len());
        let traces = traces.ok_or_else(|| Error::data("the trace index has no entry for a row"))?;
        Ok(Self { traces, first_row })
    }

    /// Returns the rows of each trace.
    pub fn rows(&self) -> impl Iterator<Item = Range<usize>> + '_ {
        (0..self.traces.ends.len()).map(|at| self.rows_of(at))
    }

    fn rows_of(&self, at: usize) -> Range<usize> {
        let end = |at: usize| self.traces.ends[at] as usize - self.first_row;
        at.checked_sub(1).map_or(0, end)..end(at)
    }

    /// Returns the ids of the traces that `rows` belong to, and for each row the position of its
    /// id.
    pub fn ids_of(&self, rows: &[u32]) -> (Vec<u128>, Vec<i32>) {
        let (mut ids, mut places) = (Vec::new(), Vec::with_capacity(rows.len()));
        let (mut at, mut trace) = (0, 0..0);
        for &row in rows {
            let row = row as usize;
            if !trace.contains(&row) {
                let is_next = trace.end == row && !ids.is_empty();
                let found = || {
                    let ends = self.traces.ends;
                    ends.partition_point(|&end| end as usize - self.first_row <= row)
                };
                at = if is_next { at + 1 } else { found() };
                trace = self.rows_of(at);
                ids.push(self.traces.id(at));
            }
            places.push(ids.len() as i32 - 1);
        }
        (ids, places)
    }

    /// Works like [`ids_of`](Self::ids_of) for all rows.
    pub fn all_ids(&self) -> (Vec<u128>, Vec<i32>) {
        let mut places = Vec::new();
        self.rows().zip(0..).for_each(|(rows, at)| places.resize(rows.end, at));
        ((0..self.traces.ends.len()).map(|at| self.traces.id(at)).collect(), places)
    }
}

/// For each row, the first row of its group.
#[derive(Debug)]
pub struct Groups(Vec<u32>);

impl Groups {
    /// Makes one group per span.
    pub fn of_spans(frame: &Frame) -> Result<Self> {
        frame.hold(frame.len() * size_of::<u32>())?;
        Ok(Self((0..frame.len() as u32).collect()))
    }

    /// Makes one group per trace.
    pub fn of_traces(frame: &Frame, group: usize) -> Result<Self> {
        frame.hold(frame.len() * size_of::<u32>())?;
        let mut firsts = Vec::with_capacity(frame.len());
        Traces::of(frame, group)?
            .rows()
            .for_each(|rows| firsts.resize(rows.end, rows.start as u32));
        Ok(Self(firsts))
    }

    /// Makes one group per service of a trace, and one for its spans without a service.
    /// `Column::Service` must be loaded.
    pub fn of_services(frame: &Frame, group: usize) -> Result<Self> {
        frame.hold(frame.len() * size_of::<u32>())?;
        let services = ServiceCodes::of(frame)?;
        let mut first_of_code: Vec<Option<u32>> = vec![None; services.names.len() + 1];
        let mut firsts = Vec::with_capacity(frame.len());
        for rows in Traces::of(frame, group)?.rows() {
            for row in rows.clone() {
                let code = services.code(row).map_or(services.names.len(), |code| code as usize);
                let first = first_of_code[code]
                    .filter(|&first| first as usize >= rows.start)
                    .unwrap_or(row as u32);
                first_of_code[code] = Some(first);
                firsts.push(first);
            }
        }
        Ok(Self(firsts))
    }

    /// Returns the row that stands for the group of each row.
    pub fn firsts(&self) -> &[u32] {
        &self.0
    }

    /// Returns true if `row` stands for its group.
    pub fn is_first(&self, row: usize) -> bool {
        self.0[row] as usize == row
    }

    /// Combines the rows of each group with `add`, beginning with `start`. The result is in the row
    /// that stands for the group. Other rows have `start`.
    pub fn fold(&self, start: i64, add: impl Fn(i64, usize) -> i64) -> Vec<i64> {
        let mut totals = vec![start; self.0.len()];
        for (row, &first) in self.0.iter().enumerate() {
            totals[first as usize] = add(totals[first as usize], row);
        }
        totals
    }

    /// Returns the rows of the trace that begins with `first`.
    pub fn rows_from(&self, first: u32) -> impl Iterator<Item = usize> + '_ {
        (first as usize..self.0.len()).take_while(move |&row| self.0[row] == first)
    }

    /// Returns the distinct services of the traces that begin with `firsts`, sorted. The groups
    /// must be traces, and `Column::Service` must be loaded.
    pub fn service_lists(&self, frame: &Frame, firsts: &UInt32Array) -> Result<ArrayRef> {
        let services = ServiceCodes::of(frame)?;
        let item = Arc::new(Field::new("item", DataType::Utf8, false));
        let mut lists = ListBuilder::new(StringBuilder::new()).with_field(item);
        for &first in firsts.values() {
            let mut codes: Vec<u32> =
                self.rows_from(first).filter_map(|row| services.code(row)).collect();
            codes.sort_unstable();
            codes.dedup();
            codes
                .iter()
                .for_each(|&code| lists.values().append_value(&services.names[code as usize]));
            lists.append(true);
        }
        Ok(Arc::new(lists.finish()))
    }
}
