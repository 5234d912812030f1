//! Decides which rows a segment merge takes from the chunks of an input, and which it counts from spans.
//!
//! Each set of dimensions is decided alone. Otherwise a table that is always too large would make every
//! merge count all others again.

use skein_catalog::ranges::Ranges;

use super::{
    TableChunk, TableDirectory, TableLimits,
    layout::{BASE_SECONDS, DimensionSet, FINE_TABLES, TABLES},
    rounded_out,
};

/// If a segment with the spans of this many smallest members has no chunk of a table, it has too few spans per
/// slot for it. A merge adds other times, and so does not change that.
const CONCLUSIVE_BLOCKS: u64 = 4;

/// The way in which the tables of one segment enter a merge.
#[derive(Debug, Default)]
pub struct Reuse {
    /// For each set, the table whose chunks are taken. Coarser tables are added up from it.
    pub(super) tables: Vec<usize>,
    /// By table, the seconds that are counted from spans. The tables of a set have the same.
    pub(super) recounted: [Ranges; TABLES.len()],
    /// By table, the seconds that stay missing.
    pub(super) missing: [Ranges; TABLES.len()],
}

impl Reuse {
    /// Plans the reuse of `directory`, whose [stale seconds](TableDirectory::stale_seconds) are `stale`.
    pub fn of(directory: &TableDirectory, stale: &Ranges, limits: TableLimits) -> Self {
        let groups = directory.members.values().flat_map(|member| &member.groups);
        let spans: u64 = groups.map(|(rows, _)| rows.end - rows.start).sum();
        let is_conclusive = spans >= CONCLUSIVE_BLOCKS * limits.block_spans_min;
        let has_chunks = |table: usize| directory.chunks.iter().any(|it| it.table == table);
        let mut reuse = Self::default();
        for set in DimensionSet::AGGREGATED {
            let tables: Vec<usize> = set.tables().rev().collect();
            let stored = tables.iter().copied().find(|&it| has_chunks(it));
            let first = stored.filter(|_| is_conclusive).unwrap_or(tables[0]);
            let unit = TABLES[first].slot_seconds.max(BASE_SECONDS);
            let recounted = rounded_out(&stale.with(&directory.missing[first]), unit);
            for table in tables {
                if table < first {
                    reuse.missing[table] = directory.missing[table].without(&recounted);
                }
                reuse.recounted[table] = recounted.clone();
            }
            reuse.tables.extend(has_chunks(first).then_some(first));
        }
        for table in FINE_TABLES {
            // They are counted together with the service tables, and their gaps cause no recount.
            reuse.recounted[table] = reuse.recounted[0].clone();
            reuse.missing[table] = directory.missing[table].without(&reuse.recounted[0]);
            reuse.tables.extend(has_chunks(table).then_some(table));
        }
        reuse
    }

    /// Returns the seconds in which any table must be counted from spans.
    pub fn recounted(&self) -> Ranges {
        self.recounted.iter().fold(Ranges::default(), |all, own| all.with(own))
    }

    /// Returns the chunks to take, each with its first second.
    pub fn chunks<'a>(
        &'a self,
        directory: &'a TableDirectory,
    ) -> impl Iterator<Item = (u64, &'a TableChunk)> {
        let taken = directory.chunks.iter().filter(|it| self.tables.contains(&it.table));
        taken.map(|it| (it.seconds.start, it))
    }
}
