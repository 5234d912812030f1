//! The columns of one service, cut out of its page. A small service is a small fraction of a shared page,
//! so the cache holds its columns instead of the page.

use std::{
    collections::BTreeMap,
    hash::{Hash, Hasher},
};

use skein_base::error::Result;
use skein_series::observe::ExampleSpan;
use skein_spans::TraceId;
use twox_hash::XxHash64;

use super::{
    CLASSES, EXEMPLARS, POSITIONS, SECONDS,
    builder::PAGE_ROWS_MAX,
    cursors::{Positions, Seconds, skip_numbers},
    durations::Durations,
    page::{ServiceHeader, StoredShape},
};
use crate::{
    bytes::{Reader, corrupt},
    tables::{SECOND_NANOS, layout::DURATION},
};

/// Returns the key under which the columns that `description` names are cached.
pub(super) fn cache_key(description: impl Hash) -> u64 {
    let mut hasher = XxHash64::with_seed(0);
    description.hash(&mut hasher);
    hasher.finish()
}

/// Some columns of one service. All errors are `Data`.
pub(super) struct ServiceColumns {
    /// The name and the bytes of each. A column that is dropped or was not fetched has no bytes.
    pub(super) columns: Vec<(Box<str>, Box<[u8]>)>,
    /// They refer to positions in `columns`.
    pub(super) shapes: Vec<StoredShape>,
    /// The rows of each shape as it is stored. Positions begin again with each.
    pub(super) shape_rows: Vec<u32>,
    pub(super) rows: usize,
}

impl ServiceColumns {
    /// Copies the columns that `is_wanted`. `parts` are the decompressed parts by number.
    pub(super) fn of(
        header: &ServiceHeader<'_>,
        parts: &BTreeMap<usize, Vec<u8>>,
        is_wanted: impl Fn(&str) -> bool,
    ) -> Result<Self> {
        let (mut columns, mut numbers) = (Vec::new(), vec![None; header.columns.len()]);
        for (place, number) in
            header.columns.iter().zip(&mut numbers).filter(|it| is_wanted(it.0.name))
        {
            let bytes =
                parts.get(&place.part).map(|it| it.get(place.bytes.clone()).ok_or_else(corrupt));
            *number = Some(columns.len());
            columns.push((
                Box::<str>::from(place.name),
                Box::<[u8]>::from(bytes.transpose()?.unwrap_or_default()),
            ));
        }
        let (shapes, shape_rows) = header.shapes(&numbers)?;
        let rows: usize = shapes.iter().map(|it| it.0).sum();
        if !(1..=PAGE_ROWS_MAX).contains(&(rows as u64)) {
            return Err(corrupt());
        }
        Ok(Self { columns, shapes, shape_rows, rows })
    }

    pub(super) fn memory_bytes(&self) -> usize {
        let columns = self.columns.iter().map(|it| size_of_val(it) + it.0.len() + it.1.len());
        let shapes = self.shapes.iter().map(|it| {
            let spilled = if it.1.spilled() { it.1.capacity() } else { 0 };
            size_of_val(it) + spilled * size_of::<(usize, u32)>()
        });
        size_of::<Self>() + size_of_val(&*self.shape_rows) + columns.chain(shapes).sum::<usize>()
    }

    pub(super) fn position_of(&self, column: &str) -> Option<usize> {
        self.columns.iter().position(|it| &*it.0 == column)
    }

    pub(super) fn reader(&self, column: &str) -> Result<Reader<'_>> {
        self.position_of(column).map(|at| Reader(&self.columns[at].1)).ok_or_else(corrupt)
    }

    /// Returns the exemplars, each with its row. Takes the result of [`seconds`](Self::seconds).
    pub(super) fn exemplars(&self, seconds: &[u64]) -> Result<Vec<(usize, ExampleSpan)>> {
        self.exemplars_where(|row| seconds.get(row).map(|&it| Some((row, it))).ok_or_else(corrupt))
    }

    /// `choose` gets ascending rows. For those that it wants, it returns a label and their entry in
    /// [`seconds`](Self::seconds).
    pub(super) fn exemplars_where<T>(
        &self,
        mut choose: impl FnMut(usize) -> Result<Option<(T, u64)>>,
    ) -> Result<Vec<(T, ExampleSpan)>> {
        let (mut from, mut row, mut all) = (self.reader(EXEMPLARS)?, 0_usize, Vec::new());
        while !from.0.is_empty() {
            row = row.saturating_add(from.number()?);
            let trace = TraceId(from.array()?);
            let Some((label, second)) = choose(row)? else {
                skip_numbers(&mut from, 3)?;
                continue;
            };
            let nanos: u64 = from.number()?;
            let since_trace_start = from.signed()?;
            let duration_nanos = from.signed()?;
            let start_unix_nano = (second >> 1).wrapping_mul(SECOND_NANOS).wrapping_add(nanos);
            let trace_start_unix_nano = (start_unix_nano as i64).wrapping_sub(since_trace_start);
            all.push((
                label,
                ExampleSpan { trace, trace_start_unix_nano, start_unix_nano, duration_nanos },
            ));
        }
        Ok(all)
    }

    pub(super) fn classes(&self) -> Result<&[u8]> {
        Some(self.reader(CLASSES)?.0).filter(|it| it.len() == self.rows).ok_or_else(corrupt)
    }

    pub(super) fn durations(&self) -> Result<Durations<'_>> {
        Durations::new(self.reader(DURATION)?, self.classes()?)
    }

    /// Returns twice the second of each row, plus 1 if the span starts exactly at its end.
    pub(super) fn seconds(&self) -> Result<Vec<u64>> {
        let mut seconds = vec![0; self.rows];
        Seconds::new(self.reader(SECONDS)?).read(0, &mut seconds)?;
        Ok(seconds)
    }

    pub(super) fn positions(&self) -> Result<Vec<u64>> {
        let mut positions = vec![0; self.rows];
        Positions::new(self.reader(POSITIONS)?, &self.shape_rows).read(0, &mut positions)?;
        Ok(positions)
    }
}
