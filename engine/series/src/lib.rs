//! TraceQL metrics: turns spans into time series. Begin with [`observe`], then read [`partial`].
//!
//! `MetricsScanExec` (in `skein-engine`) loads the columns of each row group into a **frame**
//! ([`Frame`](skein_eval::Frame)) and gives the matching spans to an
//! [`Observer`](observe::Observer). The observer adds each span to a cell of its series. A series
//! has one cell per interval. Each partition and each worker reads only some of the spans, so its
//! series are **partial**. `MetricsMergeExec` adds up all partial series. [`evaluate`] then turns
//! cells into values and applies `topk`, filters and arithmetic. In a cluster, only the coordinator
//! does this last step.
//!
//! Partial series can be added up in any order. The result is the same, except for a tiny rounding
//! error in sums. Cells are therefore counts, counts by bucket, minima and maxima, or sums that
//! carry their rounding error.
//!
//! | module | owns |
//! |---|---|
//! | [`chosen`] | the spans of a frame that are counted, with their intervals |
//! | [`numbers`] | the numbers that functions take from spans |
//! | [`observe`] | adding the spans of a frame to series |
//! | [`compare`] | adding the spans of a frame to the series of `compare()` |
//! | [`weighted`] | adding spans with weights to series, trace by trace |
//! | [`traces`] | the traces of a frame |
//! | [`codes`] | the distinct values of a field in a frame, as small numbers |
//! | `groups` | the groups of `by (…)` in a frame, and the series of each |
//! | [`grid`] | counting the spans of a frame by group and interval |
//! | [`cells`], [`cell_list`], [`power_counts`] | the numbers that are kept per series and interval |
//! | [`value_counts`] | the cells of `compare()`: the numbers of spans with each value of an attribute |
//! | [`estimate`] | weights of sampled spans, variances and 95 % intervals |
//! | [`weights`] | reading the weight of a span from its share, its tracestate or an attribute |
//! | [`sketch`], [`bucket_counts`] | quantiles with a limited relative error; their cells |
//! | [`exemplars`], [`slots`], [`pick`], [`exemplar_ranks`] | example spans of a series: choosing and merging |
//! | [`detail`] | options of a query: exemplars, exact quantiles, extrapolation |
//! | [`sample`] | reading only some row groups |
//! | [`partial`] | partial series: adding and merging |
//! | [`batch`] | partial series as record batches |
//! | [`cache`], [`packed`], `narrowed` | keeping the partial series of row groups for later queries |
//! | [`evaluate`] | evaluating a whole query from the series of its operands |
//! | [`edges`] | omitting the steps that are still running, or that retention cuts |
//! | [`missing`] | zeros for the groups that one side of a ratio lacks |
//! | [`result`] | finished series: values, quantiles, labels, order |
//! | [`stages`] | `topk`, filters and arithmetic on finished series |
//! | [`progress`] | samples that are sent while the query still runs |

pub mod batch;
pub mod bucket_counts;
pub mod cache;
pub mod cell_list;
pub mod cells;
pub mod chosen;
pub mod codes;
pub mod compare;
pub mod detail;
pub mod edges;
pub mod estimate;
pub mod evaluate;
pub mod exemplar_ranks;
pub mod exemplars;
pub mod grid;
mod groups;
pub mod missing;
mod narrowed;
pub mod numbers;
pub mod observe;
pub mod packed;
pub mod partial;
pub mod pick;
pub mod power_counts;
pub mod progress;
pub mod result;
pub mod sample;
pub mod sketch;
pub mod slots;
pub mod stages;
pub mod traces;
pub mod value_counts;
pub mod weighted;
pub mod weights;
