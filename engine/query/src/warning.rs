//! [`Warning`]: the reasons why an answer lacks data or is not exact. Each is declared here once, and
//! each interface has one place that shows all kinds:
//!
//! | interface | form |
//! |---|---|
//! | HTTP and Jaeger's API | the header [`WARNING_KEY`]; also `status` and `message` where Tempo has them |
//! | gRPC | the same key in the trailers |
//! | Arrow Flight | the same key in the metadata of the schema |
//! | Grafana | a series, row or list entry with the [`title`](Warning::title) and the [`summary`](Warning::summary) |
//! | MCP and the command line | the text of the header |

use std::fmt;

use skein_spans::{BlockId, TraceId};

use crate::ScanStats;

/// The name of the header, trailer or metadata entry with the warnings of an answer.
pub const WARNING_KEY: &str = "x-skein-warning";

/// The text between two warnings. They share one header, because many clients read only the first.
pub const WARNING_SEPARATOR: &str = " | ";

/// The most characters of one warning, and of all. Proxies limit all headers to as little as 4 KiB.
const WARNING_BYTES_MAX: usize = 600;
const HEADER_BYTES_MAX: usize = 3_000;

/// A reason why an answer lacks data or is not exact. `Display` gives the whole text, with the fix.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Warning {
    /// There are more series than a limit allows.
    SeriesLimit {
        /// The limit.
        series_max: usize,
        /// The setting or parameter that sets it.
        key: &'static str,
    },
    /// `compare()` has left out this many attributes for lack of memory.
    OmittedAttributes(usize),
    /// A list of names or values exceeds the limit in this setting or parameter.
    ListLimit(&'static str),
    /// Downsampling has dropped traces that nothing stands for.
    Thinned,
    /// Weights stand for the traces that downsampling has dropped.
    Estimated,
    /// The query has asked for a sample of row groups.
    Sampled {
        /// The row groups in the sample.
        read: u64,
        /// All row groups.
        all: u64,
    },
    /// The calls between services were counted in a sample of the time range.
    SampledCalls,
    /// Each part of this trace was evaluated as a trace of its own.
    OversizedTrace(TraceId),
    /// Only a part of this trace was returned, because it does not fit into memory.
    TruncatedTrace(TraceId),
    /// The query needs whole traces, but has seen each tenant's part of a trace by itself.
    SeparateTenants,
    /// This block has reappeared with erased traces, so none of its spans was read.
    WithheldBlock(BlockId),
}

impl Warning {
    /// Returns the warnings about the scans of a search or metrics query.
    pub fn of_scans(stats: &ScanStats) -> Vec<Self> {
        let downsampled = match (stats.scans_with_gaps, stats.scans_estimated) {
            (0, 0) => None,
            (0, _) => Some(Self::Estimated),
            _ => Some(Self::Thinned),
        };
        let read = stats.row_groups_in_sample;
        let all = read + stats.row_groups_out_of_sample;
        let sampled = (all > read).then_some(Self::Sampled { read, all });
        let oversized = stats.oversized_trace.map(Self::OversizedTrace);
        [downsampled, sampled, oversized].into_iter().flatten().collect()
    }

    /// Returns one word for the kind of warning.
    pub fn title(self) -> &'static str {
        self.brief().0
    }

    /// Returns a few words that follow the [`title`](Self::title), for a legend or a table cell.
    pub fn summary(self) -> &'static str {
        self.brief().1
    }

    fn brief(self) -> (&'static str, &'static str) {
        match self {
            Self::SeriesLimit { .. } => ("Truncated", "there are more series"),
            Self::OmittedAttributes(_) => ("Partial", "some attributes are omitted"),
            Self::ListLimit(_) => ("Truncated", "the list has more entries"),
            Self::Thinned => ("Thinned", "totals can be too low"),
            Self::Estimated => ("Estimated", "downsampled time range"),
            Self::Sampled { .. } | Self::SampledCalls => ("Sampled", "values are estimates"),
            Self::OversizedTrace(_) => ("Partial", "a very large trace was evaluated in parts"),
            Self::TruncatedTrace(_) => ("Truncated", "the trace has more spans"),
            Self::SeparateTenants => ("Partial", "traces that cross tenants can be missing"),
            Self::WithheldBlock(_) => ("Partial", "a block with erased traces is withheld"),
        }
    }

    /// Returns true if the answer gets the status `PARTIAL`. Some clients show the message only of a
    /// partial answer, so an estimate counts as one. A sample does not: the client has asked for it.
    pub fn is_partial(self) -> bool {
        !matches!(self, Self::Sampled { .. })
    }
}

impl fmt::Display for Warning {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match *self {
            Self::SeriesLimit { series_max, key } => write!(
                f,
                "Response exceeds maximum series limit of {series_max}, a partial response is \
                 returned. Warning: the accuracy of each individual value is not guaranteed. The \
                 limit is set by {key}."
            ),
            Self::OmittedAttributes(attributes) => write!(
                f,
                "compare() omitted {attributes} rare or large attributes to fit \
                 query_frontend.max_memory_bytes. The others are complete. To see more, use a \
                 longer step or a stricter filter."
            ),
            Self::ListLimit(key) => write!(
                f,
                "Truncated: the list is incomplete, since it exceeds {key}. Narrow the request, or \
                 raise this limit."
            ),
            Self::Thinned => f.write_str(
                "Thinned: in part of this time range, downsampling dropped all traces that match no \
                 keep rule, so totals are too low. Choose a later time range, or query rates or \
                 durations by service, name, kind or status in whole minutes. To keep a sample from \
                 now on, add a rule with query '{ }' and a sample rate (share) to compaction.keep.",
            ),
            Self::Estimated => f.write_str(
                "Estimated: part of this time range is downsampled, so its values are extrapolated \
                 from the retained traces. They are exact for steps of whole minutes if the query \
                 uses only built-in rollup attributes, or those in compaction.rollup_attributes. \
                 Quantiles of days that Skein 0.6 or earlier has downsampled are always estimates.",
            ),
            Self::Sampled { read, all } => write!(
                f,
                "Sampled: the values are estimates from {read} of {all} row groups ({:.1} %). The \
                 same query without its sampling hint counts all spans.",
                100.0 * read as f64 / all as f64
            ),
            Self::SampledCalls => f.write_str(
                "Sampled: the counts are estimated from a sample, which can miss rare calls, since \
                 the time range has more spans than query_frontend.jaeger.max_dependency_spans. Use \
                 a shorter time range.",
            ),
            Self::OversizedTrace(id) => write!(
                f,
                "Trace {} is too large to process whole, so its structure and trace-level fields \
                 cover only one part of it at a time.",
                id.to_short_hex()
            ),
            Self::TruncatedTrace(id) => write!(
                f,
                "Trace {} is too large to return whole; select a part of it with start and end, or \
                 read all its spans with SQL",
                id.to_short_hex()
            ),
            Self::SeparateTenants => f.write_str(
                "Partial: each tenant's spans are evaluated separately, so this query can miss or \
                 miscount traces that cross tenants. Filters on single spans and lookups by trace \
                 id are complete.",
            ),
            Self::WithheldBlock(id) => write!(
                f,
                "Partial: block {id} has reappeared with erased traces, so its other spans are \
                 missing until the compactor has replaced it. If this lasts, see the compactor's log."
            ),
        }
    }
}

/// Returns `warnings` as one line of ASCII that fits into a header, or None if there are none.
pub fn as_header(warnings: &[impl ToString]) -> Option<String> {
    let plain = |it: char| if (' '..='~').contains(&it) && it != '|' { it } else { '?' };
    let mut lines = Vec::new();
    let mut bytes = 0;
    for warning in warnings {
        let line: String = warning.to_string().chars().map(plain).take(WARNING_BYTES_MAX).collect();
        bytes += line.len();
        if bytes > HEADER_BYTES_MAX {
            lines.push(format!("{} more warnings were omitted", warnings.len() - lines.len()));
            break;
        }
        lines.push(line);
    }
    (!lines.is_empty()).then(|| lines.join(WARNING_SEPARATOR))
}
