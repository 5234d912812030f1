//! Merges the rollups and corrections of several periods, minute by minute.

use std::sync::Arc;

use skein_base::{
    error::{Error, Result},
    tenant::TenantId,
};
use skein_catalog::{
    period::{PeriodWriter, Periods, Section},
    ranges::Ranges,
    root::Period,
};

use super::{
    RollupSections,
    builder::EXEMPLAR_MINUTES,
    chunk::{Chunk, Row},
    directory::{Directory, SectionWriter},
    key::Key,
};

const HOUR_NANOS: u64 = 3_600_000_000_000;

/// Writes the sections of the period that replaces `inputs`. The rollups of cut inputs are left out.
///
/// `folded` has the serials of the inputs' blocks that stay in the rollup, also of dropped ones.
/// Their corrections are subtracted. Corrections for other blocks of the inputs are dropped, and
/// those for blocks of other periods are kept. Memory: two chunks per input, and one minute.
/// Errors: `Data`, and those of the store.
pub async fn join_rollups(
    periods: &Periods,
    tenant: &TenantId,
    inputs: &[Arc<Period>],
    folded: &Ranges,
    out: &mut PeriodWriter,
) -> Result<RollupSections> {
    let (mut rollups, mut corrections) = (Vec::new(), Vec::new());
    for period in inputs {
        if let Some(section) = period.rollup.filter(|_| !period.is_cut) {
            rollups.push(Cursor::open(periods, tenant, period, section).await?);
        }
        if let Some(section) = period.corrections {
            corrections.push(Cursor::open(periods, tenant, period, section).await?);
        }
    }
    let owner = |serial: u64| inputs.iter().find(|period| period.serials.contains(serial));
    let mut rollup = SectionWriter::new(exemplar_minutes(inputs));
    let mut kept: Option<SectionWriter> = None;
    while let Some(minute) = rollups.iter().chain(&corrections).filter_map(Cursor::minute).min() {
        let mut counted = take_minute(&mut rollups, minute).await?;
        for (key, row) in take_minute(&mut corrections, minute).await? {
            match owner(row.serial) {
                Some(period) if folded.contains(row.serial) && !period.is_cut => {
                    subtract(&mut counted, &key, &row)?;
                }
                Some(_) => {}
                None => {
                    let kept = kept.get_or_insert_with(|| SectionWriter::new(EXEMPLAR_MINUTES));
                    kept.push(&key, row, out)?;
                }
            }
        }
        for (key, row) in counted.into_iter().filter(|(_, row)| row.count > 0) {
            rollup.push(&key, row, out)?;
        }
        out.drain().await?;
    }
    Ok(RollupSections {
        rollup: (!rollups.is_empty()).then(|| rollup.finish(out)).transpose()?,
        corrections: kept.map(|kept| kept.finish(out)).transpose()?,
    })
}

/// Returns in how many minutes the joined rollup keeps one exemplar per key and class.
fn exemplar_minutes(inputs: &[Arc<Period>]) -> u32 {
    let first = inputs.iter().map(|period| period.first_arrival_unix_nano).min().unwrap_or(0);
    let last = inputs.iter().map(|period| period.last_arrival_unix_nano).max().unwrap_or(0);
    if last.saturating_sub(first) > HOUR_NANOS { 60 } else { EXEMPLAR_MINUTES }
}

/// Takes the rows of `minute` from all cursors, and adds them up by serial, key and class.
async fn take_minute(cursors: &mut [Cursor<'_>], minute: u32) -> Result<Vec<(Key, Row)>> {
    let mut rows = Vec::new();
    for cursor in cursors {
        while cursor.minute() == Some(minute) {
            let row = cursor.chunk.rows[cursor.next_row];
            rows.push((cursor.chunk.keys[row.key as usize].clone(), row));
            cursor.next_row += 1;
            cursor.fill().await?;
        }
    }
    // The rows of each cursor are in this order already. The stable sort makes use of that.
    rows.sort_by(|(a, x), (b, y)| (x.serial, a, x.class).cmp(&(y.serial, b, y.class)));
    rows.dedup_by(|(key, row), (sum_key, sum)| {
        let is_same = (row.serial, row.class) == (sum.serial, sum.class) && key == sum_key;
        if is_same {
            sum.count += row.count;
            sum.sum_nanos += row.sum_nanos;
            sum.exemplar = sum.exemplar.or(row.exemplar);
        }
        is_same
    });
    Ok(rows)
}

/// Takes a correction off the rows of its minute. Errors: `Data` if they lack its spans.
fn subtract(counted: &mut [(Key, Row)], key: &Key, correction: &Row) -> Result<()> {
    let found =
        counted.binary_search_by(|(own, row)| (own, row.class).cmp(&(key, correction.class)));
    let row = found.ok().map(|at| &mut counted[at].1);
    let row =
        row.filter(|row| row.count >= correction.count && row.sum_nanos >= correction.sum_nanos);
    let row = row.ok_or_else(|| {
        let serial = correction.serial;
        Error::data(format!("a correction for block {serial} has spans that its rollup lacks"))
    })?;
    row.count -= correction.count;
    row.sum_nanos -= correction.sum_nanos;
    Ok(())
}

/// The rows of a section that are left.
struct Cursor<'a> {
    periods: &'a Periods,
    tenant: &'a TenantId,
    period: &'a Period,
    directory: Arc<Directory>,
    next_chunk: usize,
    chunk: Chunk,
    next_row: usize,
}

impl<'a> Cursor<'a> {
    async fn open(
        periods: &'a Periods,
        tenant: &'a TenantId,
        period: &'a Period,
        section: Section,
    ) -> Result<Self> {
        let (directory, chunk) =
            (periods.section(tenant, period, section).await?, Chunk::default());
        let mut cursor =
            Self { periods, tenant, period, directory, next_chunk: 0, chunk, next_row: 0 };
        cursor.fill().await?;
        Ok(cursor)
    }

    /// Returns the minute of the next row, or None at the end.
    fn minute(&self) -> Option<u32> {
        self.chunk.rows.get(self.next_row).map(|row| row.minute)
    }

    /// Reads the next chunk if the current one has no rows left.
    async fn fill(&mut self) -> Result<()> {
        while self.minute().is_none()
            && let Some(place) = self.directory.0.get(self.next_chunk)
        {
            self.chunk = place.read(self.periods, self.tenant, self.period).await?;
            (self.next_chunk, self.next_row) = (self.next_chunk + 1, 0);
        }
        Ok(())
    }
}
