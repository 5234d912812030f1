//! Rollup tables: span counts and durations by a set of dimensions, at a time resolution.
//!
//! Invariant RT-1: the tables of an index segment are derived from its **members**, which are blocks
//! without weights, each with the deletion vector that it had when it was counted. Nothing is ever
//! subtracted from a table. A reader compares the members with the blocks that it sees. If rows have
//! gone since, for whatever reason, the seconds of their row groups are **stale**. Queries read
//! stale seconds from the span table or from blocks, and the next segment merge counts them again.
//!
//! So these tables can be lost at any time. Only the tables of `discarded` spans have counts that no
//! block has.
//!
//! Like the interval of a metrics query, a second excludes its start and includes its end.
//!
//! | module | job |
//! |---|---|
//! | `layout` | the dimensions and resolutions of the tables |
//! | `classes` | duration classes |
//! | `spreads` | the finer buckets within a class, which only quantiles read |
//! | `listed_spreads` | these buckets for rows from the span table |
//! | `chunk`, `directory` | the stored form |
//! | `extraction` | turns the spans of a frame into rows |
//! | `accumulator` | adds up rows, within a cardinality budget per service |
//! | `builder` | writes the tables of an index segment |
//! | `density` | predicts the tables that are not worth counting |
//! | `reuse` | chooses the chunks that a segment merge takes over |
//! | `spans` | the span table, which has a row per span and is sorted by service |
//! | `discarded` | the tables of the spans that downsampling has dropped |
//! | [`migration`] | converts the rollups of Skein 0.6 and earlier to such tables |
//! | `filter` | decides which conditions tables can evaluate |
//! | `precision` | decides how much a condition must know about a field |
//! | `key_span` | evaluates conditions for a key |
//! | `unscoped` | finds the unscoped attributes that only resources have |
//! | `cover` | chooses the table for each second of a query |
//! | `metrics` | turns rows into series |
//! | `rows` | turns rows into weighted spans, for SQL |
//! | `reader` | fetches chunks; finds tag values, and the seconds that a search can skip |

mod accumulator;
mod builder;
mod chunk;
mod classes;
mod cover;
mod density;
mod directory;
mod discarded;
mod extraction;
mod filter;
mod key_span;
mod layout;
mod listed_spreads;
mod metrics;
pub mod migration;
mod precision;
mod reader;
mod reuse;
mod rows;
mod spans;
mod spreads;
#[cfg(test)]
mod tests;
mod unscoped;

use std::ops::Range;

use skein_catalog::ranges::Ranges;

pub use self::{
    builder::{TableLimits, TablesBuilder},
    chunk::{ChunkParts, StoredChunk},
    classes::is_threshold,
    cover::{Cover, Demand},
    directory::{CountedBlock, TableChunk, TableDirectory},
    discarded::{DiscardedBuilder, DiscardedCovers, Mask, start_seconds},
    extraction::{name_needs, rows_starting_in, table_needs},
    filter::{OrScan, TableFilter},
    metrics::TableQuery,
    reader::TableReader,
    reuse::Reuse,
    rows::{ChunkRows, RowQuery, StartGrid, WeightedSpan},
    spans::{
        BatchGroup, ChosenPage, SpanBatch, SpanDirectory, SpanQuery, SpanTableBuilder, TableGroup,
        WantedRows,
    },
    unscoped::{ResourceKeys, absent_from_spans, unscoped_key},
};
pub(crate) use self::{
    chunk::{compressed, decompressed},
    directory::{read_ranges, write_ranges},
};

const SECOND_NANOS: u64 = 1_000_000_000;

/// Returns the second of a span's start. Spans without a start are in second 0.
#[inline]
fn second_of(start_unix_nano: u64) -> u64 {
    start_unix_nano.saturating_sub(1) / SECOND_NANOS
}

fn ranges_of(range: Range<u64>) -> Ranges {
    std::iter::once(range).collect()
}

/// Extends each range to multiples of `unit`.
fn rounded_out(seconds: &Ranges, unit: u64) -> Ranges {
    let round =
        |it: &Range<u64>| it.start / unit * unit..it.end.div_ceil(unit).saturating_mul(unit);
    seconds.ranges().iter().map(round).collect()
}
