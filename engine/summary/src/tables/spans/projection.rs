//! Turns the columns of a page into a chunk whose keys have only the dimensions of one query. From
//! there on, the span table is read like an aggregated one.
//!
//! For each service, the dimensions first choose runs of rows. Then each further column is decoded for
//! all these rows at once, into a buffer that has one entry per chosen row.

use skein_base::{error::Result, stop};
use skein_catalog::ranges::Ranges;

use super::{
    POSITIONS, SECONDS, SpanQuery,
    columns::ServiceColumns,
    cursors::{Positions, Seconds},
    grouping::{Grouping, Run},
    keys::KeyTree,
    selection::ChosenService,
    totals::{NOT_COUNTED, Totals},
    wanted::{RowTester, keep_starting_in},
};
use crate::tables::{
    StoredChunk,
    chunk::{Exemplar, ProjectedRows},
    layout::DURATION,
    precision::Precision,
};

/// The rows of a page that count.
pub(super) enum Counted<'a> {
    StartingIn(&'a Ranges),
    ByPosition(RowTester<'a>),
}

/// Collects the matching spans of a page.
pub(super) struct Projection<'a> {
    query: &'a SpanQuery,
    counted: Counted<'a>,
    duration_precision: Precision,
    tree: KeyTree<'a>,
    totals: Totals,
    exemplars: Vec<Exemplar>,
    /// For each chosen row of the current service, the entry of [`Seconds::read`] or [`NOT_COUNTED`].
    starts: Vec<u64>,
    /// These buffers stay empty if the query does not need their column.
    positions: Vec<u64>,
    durations: Vec<u64>,
}

impl<'a> Projection<'a> {
    /// Prepares for services that together have `rows` rows.
    pub(super) fn new(query: &'a SpanQuery, counted: Counted<'a>, rows: usize) -> Self {
        Self {
            query,
            counted,
            duration_precision: query.filter.precision_of(DURATION),
            tree: KeyTree::new(query),
            totals: Totals::new(query, rows),
            exemplars: Vec::new(),
            starts: Vec::new(),
            positions: Vec::new(),
            durations: Vec::new(),
        }
    }

    /// Adds a service. Errors: `Data`, `Cancelled`.
    pub(super) fn add_service(
        &mut self,
        chosen: &ChosenService,
        service: &'a ServiceColumns,
    ) -> Result<()> {
        stop::check()?;
        let mut runs = Run::of_shapes(&service.shapes);
        for (level, dimension) in self.query.dimensions.iter().enumerate() {
            let out = Vec::with_capacity(runs.len());
            let mut grouping = Grouping { tree: &mut self.tree, level, service, runs: &runs, out };
            if dimension != DURATION {
                grouping.by(dimension, chosen)?;
            } else if let Precision::Thresholds(nanos) = &self.duration_precision {
                grouping.by_thresholds(nanos, service.durations()?)?;
            } else {
                grouping.by_duration(service.durations()?)?;
            }
            runs = grouping.out;
            if runs.is_empty() {
                return Ok(());
            }
        }
        self.read_starts(service, &runs)?;
        self.add_rows(service, &runs)?;
        if self.query.parts.exemplars {
            self.add_exemplars(service, &runs)?;
        }
        Ok(())
    }

    fn read_starts(&mut self, service: &ServiceColumns, runs: &[Run]) -> Result<()> {
        let mut seconds = Seconds::new(service.reader(SECONDS)?);
        read_runs(runs, &mut self.starts, |first, out| seconds.read(first, out))?;
        match &self.counted {
            Counted::StartingIn(wanted) => keep_starting_in(wanted, &mut self.starts),
            Counted::ByPosition(tester) => {
                let mut positions = Positions::new(service.reader(POSITIONS)?, &service.shape_rows);
                read_runs(runs, &mut self.positions, |first, out| positions.read(first, out))?;
                tester.keep_wanted(&self.positions, &mut self.starts);
            }
        }
        Ok(())
    }

    fn add_rows(&mut self, service: &ServiceColumns, runs: &[Run]) -> Result<()> {
        let classes = self.query.has_classes.then(|| service.classes()).transpose()?;
        if self.query.parts.durations {
            let mut durations = service.durations()?;
            read_runs(runs, &mut self.durations, |first, out| durations.read(first, out))?;
        }
        let mut first = 0;
        for run in runs {
            let end = first + run.rows().len();
            let classes = classes.map(|it| &it[run.rows()]).unwrap_or_default();
            let durations = self.durations.get(first..end).unwrap_or_default();
            self.totals.add(run.node, &self.starts[first..end], classes, durations);
            first = end;
        }
        Ok(())
    }

    fn add_exemplars(&mut self, service: &ServiceColumns, runs: &[Run]) -> Result<()> {
        let mut later = runs.iter().peekable();
        let mut earlier_rows = 0;
        let exemplars = service.exemplars_where(|row| {
            while let Some(run) = later.next_if(|it| it.rows().end <= row) {
                earlier_rows += run.rows().len();
            }
            let Some(run) = later.peek().filter(|it| it.rows().contains(&row)) else {
                return Ok(None);
            };
            let start = self.starts[earlier_rows + row - run.rows().start];
            Ok((start != NOT_COUNTED).then_some((run.node, start)))
        })?;
        self.exemplars.extend(exemplars);
        Ok(())
    }

    pub(super) fn finish(self) -> StoredChunk {
        let (keys, columns) = self.tree.finish();
        let (rows, spreads) = self.totals.finish();
        let exemplars = self.exemplars;
        StoredChunk::projected(ProjectedRows { keys, columns, rows, spreads, exemplars })
    }
}

/// Gives `out` one entry for each row of `runs`. `read` gets the first of some consecutive rows, and fills
/// their entries.
fn read_runs(
    runs: &[Run],
    out: &mut Vec<u64>,
    mut read: impl FnMut(usize, &mut [u64]) -> Result<()>,
) -> Result<()> {
    out.resize(rows_of(runs), 0);
    let mut filled = 0;
    for adjacent in runs.chunk_by(|a, b| a.rows().end == b.rows().start) {
        let end = filled + rows_of(adjacent);
        read(adjacent[0].rows().start, &mut out[filled..end])?;
        filled = end;
    }
    Ok(())
}

fn rows_of(runs: &[Run]) -> usize {
    runs.iter().map(|run| run.rows().len()).sum()
}
