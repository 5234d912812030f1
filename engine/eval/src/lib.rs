//! Evaluates TraceQL expressions over columns. Begin with [`frame`], then read [`mask`].
//!
//! A [`Frame`] holds the loaded columns of one row group or of a few chosen rows. [`mask`]
//! evaluates an expression to one bit per row. Comparisons with literals run once per dictionary
//! value or in one loop over a column. Everything else uses [`scalar`], which applies the same
//! rules value by value. A missing field is `Nil`: every comparison with it is false, and `!` of it
//! stays missing.
//!
//! DataFusion's expressions are not used. TraceQL's rules do not fit SQL's three-valued logic: a
//! key may hold several types, a list matches with any element, and conditions on events must hold
//! for the same event.
//!
//! | module | owns |
//! |---|---|
//! | [`value`] | comparison and arithmetic of single values |
//! | [`matcher`] | compiled patterns |
//! | `literals` | the plain texts in a pattern |
//! | [`text`] | the search of `contains()` in the values of one column |
//! | [`vector`] | a field of all rows at once, in the form of its columns |
//! | [`needs`] | the columns that fields are read from |
//! | [`frame`] | loading columns, fields as vectors, combinations of spans with events and links |
//! | [`mask`] | expressions to bits |
//! | [`scalar`] | expressions to values, row by row |
//! | [`active`] | the rows that a query may look at |
//! | [`prune`] | ruling out row groups before they are read |
//! | [`spansets`] | filters and spanset pipelines over a row group |
//! | [`attributes`] | the attributes that a search shows |

pub mod active;
pub mod attributes;
pub mod frame;
mod literals;
pub mod mask;
pub mod matcher;
pub mod needs;
pub mod prune;
pub mod scalar;
pub mod spansets;
pub mod text;
pub mod value;
pub mod vector;

pub use active::active_rows;
pub use frame::Frame;
pub use mask::mask;
pub use needs::ColumnNeeds;
