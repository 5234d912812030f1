//! The span table: how a span becomes a row of columns, and a span again.
//!
//! Everything that stores or queries spans uses this table. OTLP requests and Arrow batches go into
//! a [`builder`]; a snapshot of it is a [`set`]; a set is read as record batches with the columns
//! of [`schema`], which are also the columns of a block. Begin with [`schema`], then read
//! [`builder`].
//!
//! | module | job |
//! |---|---|
//! | [`builder`] | collects arriving spans as columns (live spans) |
//! | [`attributes`], [`columns`] | the attribute columns of a builder |
//! | [`pool`], [`shared`] | the distinct strings of a builder; its shared resources and scopes |
//! | [`heap`] | large values, with repeated text kept once |
//! | [`set`] | immutable chunks of spans with common dictionaries |
//! | [`content`], [`event`] | compare spans and events, to find copies |
//! | [`logs`] | log records as events of their spans |
//! | [`tree`] | sorts spans into block order, links parents and children, drops copies |
//! | [`schema`], [`gather`] | the columns of the span table; a set as record batches |
//! | [`lists`], [`rest_by_key`], [`rest_filter`] | for blocks: columns of lists; rare attributes by key; which row groups have one |
//! | [`append`], [`read`] | record batches back into a builder; typed access to their columns |
//! | [`arrow`] | record batches that clients send, into a builder |
//! | [`attribute_json`] | attributes that clients send as JSON columns, to OTLP |
//! | [`otlp`] | OTLP requests into a builder, and record batches back to OTLP |
//! | [`payload`], [`sink`] | the spans of one push, and the trait that stores them |
//! | [`rewrite`] | changes some traces of a push, for masks |
//! | [`sample_rate`] | the chance with which a trace has survived downsampling |
//! | [`times`] | the times of spans and traces if a start or an end is missing |
//! | [`value`] | attribute values for TraceQL |
//! | [`weight`], [`large_values`] | estimate the memory of spans as OTLP messages; of traces with large values |

pub mod append;
pub mod arrow;
pub mod attribute_json;
pub mod attributes;
pub mod builder;
pub mod columns;
pub mod content;
pub mod event;
pub mod gather;
pub mod heap;
mod ids;
pub mod large_values;
pub mod lists;
pub mod logs;
pub mod otlp;
pub mod payload;
pub mod pool;
pub mod read;
pub mod rest_by_key;
pub mod rest_filter;
pub mod rewrite;
pub mod sample_rate;
pub mod schema;
pub mod set;
mod set_bytes;
pub mod shared;
pub mod sink;
pub mod times;
pub mod tree;
pub mod value;
pub mod weight;

pub use ids::{BlockId, SpanId, TraceId};
