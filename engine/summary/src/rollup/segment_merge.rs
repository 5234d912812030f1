//! Merges the rollups and corrections of several segments, minute by minute.

use std::{
    collections::{BTreeSet, HashMap, HashSet},
    sync::Arc,
};

use skein_base::{
    error::{Error, Result},
    tenant::TenantId,
};
use skein_catalog::{
    manifest::IndexSegment,
    ranges::Ranges,
    segment::{IndexSegments, Section, SegmentWriter},
};

use super::{
    RollupSections,
    builder::EXEMPLAR_MINUTES,
    chunk::{Chunk, Row},
    directory::{ChunkPlace, Directory, SectionWriter},
    key::{Key, KeyText},
    minutes::first_minute_of,
};

const HOUR_NANOS: u64 = 3_600_000_000_000;

/// The changes that a segment merge makes besides adding up its inputs.
#[derive(Debug, Default)]
pub struct RollupCleaning {
    /// The serials that no rollup counts. Corrections for them are dropped.
    pub uncounted: Ranges,
    /// Further segments whose corrections for the inputs are subtracted.
    pub correcting: Vec<Arc<IndexSegment>>,
    /// The traces that must not stay as exemplars.
    pub gone: HashSet<u128>,
    /// The texts of keys that are replaced. No stored span that the inputs count may have one.
    pub replaced: HashMap<(KeyText, String), String>,
}

/// Writes the sections of the segment that replaces `inputs`, and returns them with the serials for
/// which it has corrections. The rollups of cut inputs are left out.
///
/// `folded` has the serials of the inputs' blocks that stay in the rollup, also of dropped ones.
/// Their corrections are subtracted. Corrections for other blocks of the inputs are dropped, and
/// those for blocks of other segments are kept. Memory: one minute, and up to two chunks for each
/// segment that has rows in its hour.
/// Errors: `Data`, and those of the store.
pub async fn merge_rollups(
    segments: &IndexSegments,
    tenant: &TenantId,
    inputs: &[Arc<IndexSegment>],
    folded: &Ranges,
    cleaning: &RollupCleaning,
    out: &mut SegmentWriter,
) -> Result<(RollupSections, Ranges)> {
    let (mut rollups, mut corrections) = (Vec::new(), Vec::new());
    for segment in inputs {
        if let Some(section) = segment.rollup.filter(|_| !segment.is_cut) {
            rollups
                .push(Cursor::open(segments, tenant, segment, section, Ranges::default()).await?);
        }
        if let Some(section) = segment.corrections {
            let skipped = segment.void_corrections.with(&cleaning.uncounted);
            corrections.push(Cursor::open(segments, tenant, segment, section, skipped).await?);
        }
    }
    let unfolded = std::iter::once(0..u64::MAX).collect::<Ranges>().without(folded);
    for segment in &cleaning.correcting {
        if let Some(section) = segment.corrections {
            let skipped = segment.void_corrections.with(&unfolded);
            corrections.push(Cursor::open(segments, tenant, segment, section, skipped).await?);
        }
    }
    let owner = |serial: u64| inputs.iter().find(|segment| segment.serials.contains(serial));
    let mut rollup = SectionWriter::new(exemplar_minutes(inputs));
    let (mut kept, mut corrected) = (None, BTreeSet::new());
    while let Some(minute) = rollups.iter().chain(&corrections).filter_map(Cursor::minute).min() {
        let mut counted = take_minute(&mut rollups, minute).await?;
        for (key, row) in take_minute(&mut corrections, minute).await? {
            match owner(row.serial) {
                Some(segment) if folded.contains(row.serial) && !segment.is_cut => {
                    subtract(&mut counted, &key, &row)?;
                }
                Some(_) => {}
                None => {
                    let kept = kept.get_or_insert_with(|| SectionWriter::new(EXEMPLAR_MINUTES));
                    corrected.insert(row.serial);
                    kept.push(&key, row, out)?;
                }
            }
        }
        counted.retain(|(_, row)| row.count > 0);
        cleaning.apply(&mut counted)?;
        for (key, row) in counted {
            rollup.push(&key, row, out)?;
        }
        out.drain().await?;
    }
    let sections = RollupSections {
        rollup: (!rollups.is_empty()).then(|| rollup.finish(out)).transpose()?,
        corrections: kept.map(|kept| kept.finish(out)).transpose()?,
    };
    Ok((sections, Ranges::of(corrected)))
}

impl RollupCleaning {
    /// Changes the rows of one minute. Errors: `Data`.
    fn apply(&self, rows: &mut Vec<(Key, Row)>) -> Result<()> {
        for (_, row) in rows.iter_mut().filter(|_| !self.gone.is_empty()) {
            row.exemplar.take_if(|span| self.gone.contains(&u128::from_be_bytes(span.trace.0)));
        }
        if self.replaced.is_empty() {
            return Ok(());
        }
        for (key, _) in rows.iter_mut() {
            let replace =
                |field, text: &str| Some(self.replaced.get(&(field, text.to_owned()))?.as_str());
            *key = key.with_texts(replace)?;
        }
        add_up(rows);
        Ok(())
    }
}

/// Visits the texts in the keys of a segment's rollup, some of them more than once. Cost: one request
/// per chunk. Errors: `Data`, and those of the store.
pub async fn visit_key_texts(
    segments: &IndexSegments,
    tenant: &TenantId,
    segment: &IndexSegment,
    visit: &mut (dyn FnMut(KeyText, &str) + Send),
) -> Result<()> {
    for place in places_of(segments, tenant, segment).await? {
        for key in place.read(segments, tenant, segment).await?.keys {
            key.with_texts(|field, text| {
                visit(field, text);
                None
            })?;
        }
    }
    Ok(())
}

/// Visits the trace of each exemplar in a segment's rollup. Cost and errors: see [`visit_key_texts`].
pub async fn visit_exemplars(
    segments: &IndexSegments,
    tenant: &TenantId,
    segment: &IndexSegment,
    visit: &mut (dyn FnMut(u128) + Send),
) -> Result<()> {
    for place in places_of(segments, tenant, segment).await? {
        let rows = place.read(segments, tenant, segment).await?.rows;
        let exemplars = rows.iter().filter_map(|row| row.exemplar);
        exemplars.for_each(|span| visit(u128::from_be_bytes(span.trace.0)));
    }
    Ok(())
}

/// Returns the chunks of a segment's rollup, unless it is cut.
async fn places_of(
    segments: &IndexSegments,
    tenant: &TenantId,
    segment: &IndexSegment,
) -> Result<Vec<ChunkPlace>> {
    let Some(section) = segment.rollup.filter(|_| !segment.is_cut) else { return Ok(Vec::new()) };
    Ok(segments.section::<Directory>(tenant, segment, section).await?.0.clone())
}

/// Returns in how many minutes the merged rollup keeps one exemplar per key and class.
fn exemplar_minutes(inputs: &[Arc<IndexSegment>]) -> u32 {
    let first = inputs.iter().map(|segment| segment.first_arrival_unix_nano).min().unwrap_or(0);
    let last = inputs.iter().map(|segment| segment.last_arrival_unix_nano).max().unwrap_or(0);
    if last.saturating_sub(first) > HOUR_NANOS { 60 } else { EXEMPLAR_MINUTES }
}

/// Takes the rows of `minute` from all cursors, and adds them up by serial, key and class.
async fn take_minute(cursors: &mut [Cursor<'_>], minute: u32) -> Result<Vec<(Key, Row)>> {
    let mut rows = Vec::new();
    for cursor in cursors {
        while cursor.minute().is_some_and(|own| own <= minute) {
            match cursor.chunk.rows.get(cursor.next_row) {
                Some(&row) => {
                    rows.push((cursor.chunk.keys[row.key as usize].clone(), row));
                    cursor.next_row += 1;
                }
                None => cursor.read_next().await?,
            }
        }
        if cursor.next_row == cursor.chunk.rows.len() {
            (cursor.chunk, cursor.next_row) = (Chunk::default(), 0);
        }
    }
    add_up(&mut rows);
    Ok(rows)
}

/// Sorts the rows of one minute by serial, key and class, and makes one of those that agree.
pub(super) fn add_up(rows: &mut Vec<(Key, Row)>) {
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

/// The rows of a section that are left. It reads a chunk only when its hour has come, since a day may
/// have a hundred segments with corrections.
struct Cursor<'a> {
    segments: &'a IndexSegments,
    tenant: &'a TenantId,
    segment: &'a IndexSegment,
    directory: Arc<Directory>,
    /// The serials whose rows are left out.
    skipped: Ranges,
    next_chunk: usize,
    chunk: Chunk,
    next_row: usize,
}

impl<'a> Cursor<'a> {
    async fn open(
        segments: &'a IndexSegments,
        tenant: &'a TenantId,
        segment: &'a IndexSegment,
        section: Section,
        skipped: Ranges,
    ) -> Result<Self> {
        let (directory, chunk) =
            (segments.section(tenant, segment, section).await?, Chunk::default());
        Ok(Self {
            segments,
            tenant,
            segment,
            directory,
            skipped,
            next_chunk: 0,
            chunk,
            next_row: 0,
        })
    }

    /// Returns the minute of the next row, or the first minute of the hour of the next chunk. Returns
    /// None at the end.
    fn minute(&self) -> Option<u32> {
        match self.chunk.rows.get(self.next_row) {
            Some(row) => Some(row.minute),
            None => Some(first_minute_of(self.directory.0.get(self.next_chunk)?.hour)),
        }
    }

    /// Reads the next chunk, which must exist.
    async fn read_next(&mut self) -> Result<()> {
        let place = self.directory.0[self.next_chunk];
        self.chunk = place.read(self.segments, self.tenant, self.segment).await?;
        self.chunk.rows.retain(|row| !self.skipped.contains(row.serial));
        (self.next_chunk, self.next_row) = (self.next_chunk + 1, 0);
        Ok(())
    }
}
