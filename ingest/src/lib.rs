//! The write path: receives spans, makes them durable and queryable, and writes them as blocks.
//! Begin with [`distributor`], then read [`ingester`].
//!
//! | step | module | job |
//! |---|---|---|
//! | 1 | [`receivers`] | takes requests from clients and finds the tenant; decodes no span |
//! | | [`foreign`] | converts spans of other formats to OTLP |
//! | | [`otel_arrow`] | joins the tables of OTel-Arrow |
//! | 2 | [`distributor`] | rate limit, back-pressure and counters |
//! | | `rules` | applies the tenant's ingestion rules, before anything else sees the spans |
//! | | [`span_log`] | one line per received or discarded span, if the operator asks for it |
//! | 3 | [`erasure_filter`] | discards the spans of deleted traces, and masks those of masked ones |
//! | | [`ingester`] | checks and logs a request, then adds it to the live spans |
//! | | [`log`] | the write-ahead log: [`wal`] on this disk, or objects in the store |
//! | | [`live`] | the live spans of a tenant |
//! | | [`bounds`], [`live_memory`], [`budget`] | bound the memory of live spans and the length of the log |
//! | 4 | [`flush`] | writes live spans as blocks |
//! | | [`markers`] | decides whether a block may go without a marker |
//! | at start | [`replay`] | reads the log back into live spans |
//! | in a cluster | [`forward`] | between steps 2 and 3: sends spans to the ingesters that own their traces |
//! | | [`shard_sizes`] | decides how many ingesters a tenant gets |
//! | | [`cluster_ingester`] | an ingester that also takes over the logs of dead ones |
//!
//! [`segments`] tracks which log segments are still needed, and [`identity`] has the id of the log.
//! [`limits`] has the limits of tenants. [`metrics`] and [`ingester_metrics`] have the metrics.
//!
//! Invariant IN-1: a request is acknowledged only after
//! [`TraceSink::push`](skein_spans::sink::TraceSink::push) has returned, and this happens
//! only after the write-ahead log has the request and queries see its spans.

pub mod bounds;
pub mod budget;
pub mod cluster_ingester;
pub mod distributor;
pub mod erasure_filter;
pub mod flush;
pub mod foreign;
pub mod forward;
pub mod identity;
pub mod ingester;
pub mod ingester_metrics;
pub mod limits;
pub mod live;
pub mod live_memory;
pub mod log;
pub mod markers;
pub mod metrics;
pub mod otel_arrow;
pub mod receivers;
pub mod replay;
mod rules;
pub mod segments;
pub mod shard_sizes;
pub mod span_log;
pub mod wal;
