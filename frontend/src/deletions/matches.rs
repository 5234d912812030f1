//! Finds all traces of a deletion's query. A search of the API stops at its limit, so this uses
//! `traceql()` of SQL, which returns every match or fails.

use std::{cmp::Reverse, collections::BTreeSet};

use futures::TryStreamExt;
use serde::Deserialize;
use serde_json::{Value, json};
use skein_base::{
    clock::format_rfc3339,
    error::{Error, Result},
    tenant::TenantId,
    time::Window,
};
use skein_catalog::ranges::Ranges;
use skein_engine::sql::{
    placeholders,
    write::{RowFormat, RowWriter},
};
use skein_query::history::PRIVATE;
use skein_spans::TraceId;

use crate::Frontend;

const EXAMPLES_MAX: usize = 5;
const TIME_RANGES_MAX: usize = 64;
/// A trace may have spans that the search has not seen: late ones, and those outside of its window.
/// So its time is extended by this much on both sides.
const MARGIN_NANOS: u64 = 3600 * 1_000_000_000;

#[derive(Deserialize)]
struct Trace {
    trace_id: String,
    service: Option<String>,
    name: Option<String>,
    start_unix_nano: Option<i64>,
    duration_nanos: Option<i64>,
}

impl Trace {
    fn start(&self) -> u64 {
        self.start_unix_nano.unwrap_or(0).cast_unsigned()
    }

    fn duration(&self) -> u64 {
        self.duration_nanos.unwrap_or(0).max(0).cast_unsigned()
    }
}

/// The traces of a request.
pub(crate) struct Matches {
    /// The number of all traces.
    pub(crate) count: u64,
    /// Their ids. Complete only if `count` is within the request's limit.
    pub(super) ids: BTreeSet<u128>,
    /// The Unix seconds in which the traces of `ids` may have spans.
    pub(super) times: Ranges,
    /// The newest traces, newest first.
    newest: Vec<Trace>,
}

impl Matches {
    /// Returns the traces with these ids, whether they are stored or not. Their spans may still
    /// arrive.
    pub(super) fn of_ids(ids: &BTreeSet<u128>) -> Self {
        let times = std::iter::once(0..u64::MAX).collect();
        Self { count: ids.len() as u64, ids: ids.clone(), times, newest: Vec::new() }
    }

    /// Counts all traces that match, and keeps up to `ids_max` ids. Errors: those of SQL.
    pub(super) async fn search(
        frontend: &Frontend,
        tenant: &TenantId,
        query: &str,
        window: Option<Window>,
        ids_max: u64,
    ) -> Result<Self> {
        let (statement, parameters) = placeholders::bound(&statement(window), &json!([query]))?;
        let mut rows = frontend.sql.prepare(tenant, &statement).await?.run(parameters).await?;
        let mut writer = RowWriter::new(RowFormat::JsonLines, &rows.schema)?;
        let (mut count, mut ids) = (0, BTreeSet::new());
        let (mut times, mut newest) = (Vec::new(), Vec::<Trace>::new());
        while let Some(batch) = rows.batches.try_next().await? {
            let lines = writer.write(&batch)?;
            for trace in serde_json::Deserializer::from_slice(&lines).into_iter::<Trace>() {
                let trace = trace.map_err(|e| Error::internal("reading matches").with_source(e))?;
                count += 1;
                if count <= ids_max {
                    ids.insert(u128::from_be_bytes(TraceId::parse_hex(&trace.trace_id)?.0));
                    times.push(Ranges::seconds(
                        trace.start().saturating_sub(MARGIN_NANOS),
                        trace.start().saturating_add(trace.duration()).saturating_add(MARGIN_NANOS),
                    ));
                }
                newest.push(trace);
            }
            newest.sort_by_key(|trace| Reverse(trace.start()));
            newest.truncate(EXAMPLES_MAX);
        }
        let times = Ranges::from_iter(times).coarsened(TIME_RANGES_MAX);
        Ok(Self { count, ids, times, newest })
    }

    /// Returns the newest traces as JSON.
    pub(crate) fn examples(&self) -> Vec<Value> {
        let example = |trace: &Trace| {
            json!({
                "trace_id": trace.trace_id,
                "service": trace.service,
                "name": trace.name,
                "start": format_rfc3339(trace.start()),
                "duration_ms": trace.duration() as f64 / 1e6,
            })
        };
        self.newest.iter().map(example).collect()
    }
}

/// Returns a statement with one row per trace that the query `$1` finds. The parts of a trace that
/// are beyond reach of each other have different times, and the row covers all of them.
fn statement(window: Option<Window>) -> String {
    let times = window.map(|it| format!(", {}, {}", it.start_seconds, it.end_seconds));
    format!(
        "{PRIVATE} SELECT trace_id, min(service) AS service, min(name) AS name, min(start) AS start_unix_nano, \
           max(start + nanos) - min(start) AS duration_nanos \
         FROM (SELECT trace_id, CAST(root_service_name AS VARCHAR) AS service, CAST(root_name AS VARCHAR) AS name, \
           CAST(trace_start_time AS BIGINT) AS start, trace_duration_nanos AS nanos FROM traceql($1{})) \
         GROUP BY trace_id",
        times.unwrap_or_default()
    )
}
