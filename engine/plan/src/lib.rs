//! Turns a checked TraceQL query into a running plan.
//!
//! A query goes through [`lower`] (syntax tree to logical nodes), [`optimize`] (rules over them),
//! [`planner`] (logical to physical nodes) and one of two drivers, [`run_search`] or
//! [`run_metrics`]. The logical nodes are in [`logical`]; each physical node has its own file here.
//! DataFusion executes the physical nodes, but it does not evaluate TraceQL: the scans do, with
//! [`eval`](skein_eval). Searches and metrics queries use the same node to read spans,
//! [`SourceScanExec`](scan::SourceScanExec), with different work. `explain` shows it as
//! `SpansetScanExec` or `MetricsScanExec`. A scan follows the decisions of the optimiser and makes
//! none itself. Each physical node holds only plain data, so that `skein-flight`'s codec can send
//! it to another process.
//!
//! A search is three nodes:
//! ```text
//! TraceDetailsExec       root names, service counts, spans and attributes of the newest traces
//!   NewestTracesExec     the newest `limit` traces of all partitions
//!     SpansetScanExec    filters and spanset pipeline over row groups, newest first, on all CPUs
//! ```
//! A metrics query runs one such plan for each of its operands:
//! ```text
//! MetricsMergeExec       adds up the partial series of all partitions
//!   MetricsScanExec      filters and spanset pipeline over row groups, then partial series
//! ```
//! On a cluster each worker runs these nodes over its shard of the sources. The coordinator runs
//! them over the traces that lie in several sources:
//! ```text
//! NewestResultsExec      the newest `limit` results of all shards
//!   ShardResultsExec     results of all shards, without the counters that each shard adds
//!     ShardExec          results of one shard, then its counters; one per worker
//!       TraceDetailsExec ...
//! ```
//! A metrics query on a cluster has a MetricsMergeExec in two places: above all shards, and within
//! each shard, so that a worker sends each series once:
//! ```text
//! MetricsMergeExec
//!   ShardResultsExec
//!     ShardExec
//!       MetricsMergeExec ...
//! ```

use std::sync::Arc;

use arrow::datatypes::SchemaRef;
use datafusion::{
    physical_expr::EquivalenceProperties,
    physical_plan::{
        Partitioning, PlanProperties,
        execution_plan::{Boundedness, EmissionType},
    },
};

pub mod analysis;
pub mod cached_groups;
mod compare_hints;
pub mod compare_passes;
pub mod deadline;
mod distinct_traces;
mod key_holders;
pub mod logical;
pub mod lower;
pub mod matches;
pub mod memory;
mod merge_batches;
mod metrics_gaps;
pub mod metrics_merge;
pub mod metrics_scan;
pub mod newest_results;
pub mod newest_traces;
pub mod node;
pub mod optimize;
pub mod pace;
pub mod planner;
pub mod read_ahead;
pub mod required;
pub mod run_metrics;
pub mod run_search;
mod sampled_blocks;
pub mod scan;
mod scan_batches;
pub mod shard;
pub mod shard_results;
pub mod single_spans;
pub mod spanset_scan;
pub mod spill;
pub mod stats;
mod table_pruning;
pub mod table_scan;
pub mod tenant_series;
pub mod trace_details;

/// Returns the properties of a node with `partitions` partitions and no declared order.
pub fn properties(
    schema: SchemaRef,
    partitions: usize,
    emission: EmissionType,
) -> Arc<PlanProperties> {
    let partitioning = Partitioning::UnknownPartitioning(partitions);
    Arc::new(PlanProperties::new(
        EquivalenceProperties::new(schema),
        partitioning,
        emission,
        Boundedness::Bounded,
    ))
}
