//! SQL over the spans of a tenant: tables, functions, and one session per statement.
//!
//! A statement gets its own DataFusion session, whose tables are over one snapshot of the sources.
//! So joins between the tables are consistent. In the plan of a statement, all tables and functions
//! over spans become the same kind of leaf, [`scan::SqlScan`]. It is plain data: it says which
//! spans are rows and which columns they have. Numbers about whole traces (self time, critical
//! path, counts of `traces`) are columns too. They are computed over all rows of a row group before
//! rows are filtered, which is right because every trace is whole and in one source (invariant EX-1
//! of [`source`](skein_source)). The rows of a trace lie together.
//!
//! DataFusion plans and runs the statement. It does not limit everything, so `limits`,
//! `statements`, `sandbox`, `planning`, `sizes` and `guards` add limits.
//!
//! | file | owns |
//! |---|---|
//! | `session` | a statement from its text to its rows |
//! | `state`, `schemas` | the functions and rules of a session; its tables by name |
//! | `dialect` | the forms and meanings of PostgreSQL and DuckDB |
//! | `read_columns` | which columns a query reads of a large trace |
//! | `block_choice` | which blocks a statement needs, and the types of attributes that they lack |
//! | `attribute_types` | the type of an attribute whose values have several, or that has no column |
//! | `columns` | the columns of spans, events and links, and their values in a frame |
//! | `arrays` | TraceQL values as Arrow arrays |
//! | `tree`, `groups`, `calls` | columns about whole traces: self time, paths, services, calls |
//! | `linked_calls` | calls between services that links make |
//! | `link_forecast` | tells a scan which spans its links will name |
//! | `link_targets` | resolves links with the row groups that a scan reads anyway |
//! | `peer_calls` | calls to databases and external hosts |
//! | `dependencies` | the peers and searches of `dependency_graph()` |
//! | `call_tables`, `call_rows` | counts of calls from rollups; calls as batches |
//! | `span_estimate` | the number of spans in a time range |
//! | `counting` | the counts of views, with and without weights |
//! | `llm_calls`, `llm_duplicates`, `llm_usage`, `llm_prices` | calls of language models, and their costs |
//! | `llm_messages`, `llm_spans` | the messages of their conversations; reading long attributes in pieces |
//! | `table`, `scan` | the tables that DataFusion sees, and the leaf that reads them, with its conditions and its best rows |
//! | `metrics_scan` | the samples of a TraceQL metrics query as rows |
//! | `analysis_scan`, `intake_rows` | incidents, differences, usage and trials of ingestion rules as rows |
//! | `pushdown`, `time_bounds` | SQL filters as time windows, trace ids and TraceQL filters |
//! | `spelling` | finding ids, kinds and statuses that a statement writes in another way |
//! | `functions` | table functions, `attr()`, and the functions of sketches |
//! | `sketch` | summaries of numbers that can be merged, for percentiles |
//! | `system` | the tables of the schema `system` |
//! | `wildcard` | faster planning of `SELECT *` over many columns |
//! | `rollups` | aggregates from rollup tables |
//! | `per_trace` | joins and aggregations on `trace_id`, one row group at a time |
//! | `aggregating` | partial aggregates per row group, which are cached |
//! | `row_group_plan` | runs a plan over the rows of one row group |
//! | `grouping` | faster `GROUP BY` for texts |
//! | `distinct_counts` | faster `count(DISTINCT …)` of texts with `GROUP BY` |
//! | `distinct_strings` | the accumulators of `count(DISTINCT …)` for strings |
//! | `percentiles` | faster `approx_percentile_cont()` with `GROUP BY` |
//! | `top_per_group` | fewer rows to sort for the top N of each group |
//! | `utc` | faster `date_trunc()` for times in UTC |
//! | `ilike` | faster `ILIKE` outside conditions |
//! | `parts` | answers that can be read over several streams |
//! | `undivided` | statements that run in one process, also on a cluster |
//! | `running` | running a statement on the query threads |
//! | `placeholders`, `names` | parameters and names of columns in the text of a statement |
//! | `parameters`, `write` | parameters as JSON; rows as JSON, CSV, Arrow and Parquet |
//! | `distinct` | dictionaries without repeated values, for rows that are sent as Arrow |
//! | `limits`, `statements` | limits of a statement; statements that are refused |
//! | `sandbox` | functions that are removed, or checked before each call |
//! | `patterns` | regular expressions, checked before DataFusion compiles them |
//! | `planning`, `sizes` | statements that are too large to plan, or name too large a size |
//! | `guards`, `widths` | memory that DataFusion does not count; the bytes of rows |
//! | `formulas` | cells of CSV that a spreadsheet would run |
//! | `worker_memory` | the memory limit of a statement on the workers of a cluster |
//! | `error`, `advice` | errors of DataFusion in our own kinds, with advice for the user |
//! | `warning` | valid statements that probably compute something else than was meant |
//!
//! Tails, which run a search again and again as a statement, are in
//! `skein_engine::service::tail`.

pub mod advice;
mod aggregating;
mod analysis_scan;
pub mod arrays;
pub mod attribute_types;
pub mod block_choice;
mod call_rows;
mod call_tables;
pub mod calls;
pub mod columns;
mod counting;
mod deadline;
mod dependencies;
mod dialect;
pub mod distinct;
mod distinct_counts;
mod distinct_strings;
pub mod error;
pub mod formulas;
pub mod functions;
pub mod grouping;
pub mod groups;
pub mod guards;
mod ilike;
mod intake_rows;
mod limits;
mod link_forecast;
mod link_targets;
pub mod linked_calls;
pub mod llm_calls;
mod llm_duplicates;
pub mod llm_messages;
pub mod llm_prices;
mod llm_spans;
mod llm_usage;
pub mod metrics_scan;
mod names;
pub mod parameters;
pub mod parts;
mod patterns;
mod peer_calls;
mod per_trace;
mod percentiles;
pub mod placeholders;
mod planning;
pub mod pushdown;
pub mod read_columns;
mod rollups;
mod row_group_plan;
mod running;
mod sandbox;
pub mod scan;
mod schemas;
pub mod session;
mod sizes;
mod sketch;
mod span_estimate;
mod spelling;
mod state;
mod statements;
pub mod system;
pub mod table;
mod time_bounds;
mod top_per_group;
pub mod tree;
mod undivided;
mod utc;
mod walk;
mod warning;
pub mod widths;
mod wildcard;
pub mod worker_memory;
pub mod write;

pub use skein_query::warning::{WARNING_KEY, WARNING_SEPARATOR};

pub use self::{
    dialect::{Construct, accepted_constructs, constructs_in},
    limits::SqlLimits,
    session::{SqlCost, SqlRows, SqlStatement},
};
