//! Runs spanset pipelines over the traces of one row group.
//!
//! Filters are evaluated once, to bits over all rows. The other stages work trace by trace on
//! ascending lists of rows. They skip the traces that cannot match: those without a span for a
//! filter that every result needs, and those without a span for any filter of the first stage.
//!
//! | module | owns |
//! |---|---|
//! | [`filters`] | filters to bits, term by term |
//! | [`pipeline`] | stages over spansets |
//! | `structure` | relations between the spans of a trace |
//! | `aggregates` | `by(…)`, and comparisons of aggregates |

mod aggregates;
pub mod filters;
pub mod pipeline;
mod structure;

pub use filters::{FilterTerm, FilterTerms, filter_rows};
pub use pipeline::{Spanset, SpansetPipeline, TraceMatch};
