//! The span table: the finest rollup table, with one row per span, sorted by service.
//!
//! A fleet has too many operations to aggregate, and each service has spans in every row group. In this
//! table, a query for one service, span name or rare key reads only the pages that have it. Each service
//! brings its own numeric and low-cardinality attributes.
//!
//! ```text
//! directory ─▶ batch: whole row groups ─▶ page: some services ─▶ part: one or more columns
//! ```
//!
//! Within a service, rows are grouped by **shape**: their name, kind, status and set of attribute keys.
//! So a column has values only for the shapes with its key, and none where the value is constant.
//!
//! If a service loses the values of an attribute, shapes still show which spans have it. Its **plain
//! column** has the values that [cannot be ids](super::precision::is_plain), and a placeholder for the others.
//!
//! Each row has its **position** among the rows of the batch's row groups. A reader applies the current
//! deletion vectors to these, so late spans never make this table stale.
//!
//! | module | job |
//! |---|---|
//! | `fields` | lists the fields of each span of a frame |
//! | `dictionary` | codes the values of a column, within a cardinality limit |
//! | `service` | collects the rows of one service, and turns them into columns |
//! | `builder` | packs services into pages and batches, within a size budget |
//! | `directory`, `page` | the stored form |
//! | `selection` | chooses the pages of a query |
//! | `headers` | fetches the headers of these pages together |
//! | `columns` | cuts the columns of one service out of a page |
//! | `cursors`, `durations` | read columns at ascending rows |
//! | `keys`, `grouping` | group rows by one dimension after another, and drop those that cannot match |
//! | `wanted` | applies deletion vectors and time ranges to rows |
//! | `totals` | adds up spans by key, duration class and time slot |
//! | `projection` | turns a page into the rows that an aggregated table would have |
//! | `tags` | finds filtered tag names and values |
//! | `attributes` | lists the span attributes and times of some rows, for `compare()` |

mod attributes;
mod builder;
mod columns;
mod cursors;
mod dictionary;
mod directory;
mod durations;
mod fields;
mod grouping;
mod headers;
mod keys;
mod page;
mod projection;
mod selection;
mod service;
mod tags;
#[cfg(test)]
mod tests;
mod totals;
mod wanted;

use twox_hash::XxHash64;

pub use self::{
    attributes::TableGroup,
    builder::SpanTableBuilder,
    directory::{BatchGroup, SpanBatch, SpanDirectory},
    selection::{ChosenPage, SpanQuery},
    wanted::WantedRows,
};
use super::layout::{INSTRUMENTATION, NAME, RESOURCE};

// The columns that are no fields of TraceQL. No dimension begins with `#`.
const POSITIONS: &str = "#position";
const SECONDS: &str = "#second";
const CLASSES: &str = "#class";
const EXEMPLARS: &str = "#sample";
const RESOURCES: &str = "#resource";
const SCOPES: &str = "#scope";
/// The prefix of a plain column.
const PLAIN: &str = "#plain:";
/// A dimension that is not stored: the list of the columns in a row's shape.
const SHAPE: &str = "#shape";

/// Returns the column that has the values of a dimension.
fn column_of(dimension: &str) -> &str {
    match dimension {
        _ if dimension.starts_with(RESOURCE) => RESOURCES,
        _ if dimension.starts_with(INSTRUMENTATION) => SCOPES,
        _ => dimension,
    }
}

fn plain_column_of(column: &str) -> String {
    format!("{PLAIN}{column}")
}

/// Returns the dimension that a service loses if some spans have `column` with a value that TraceQL
/// does not see.
fn presence_of(column: &str) -> String {
    format!("#presence:{column}")
}

fn dimension_hash(dimension: &str) -> u32 {
    XxHash64::oneshot(0, dimension.as_bytes()) as u32
}

/// Takes the stored form of a span name.
fn name_hash(name: &[u8]) -> u32 {
    XxHash64::oneshot(dimension_hash(NAME).into(), name) as u32
}
