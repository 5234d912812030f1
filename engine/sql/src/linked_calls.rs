//! Finds the calls of `service_graph()` that go through a queue: spans with a link to a span of
//! another service.
//!
//! One read of a row group yields its calls by parents, its links, and its spans as the
//! [targets](super::link_targets) of links. Linked spans that the scan does not meet may lie in any
//! source, so it looks up their traces by id, many at a time. Its memory does not grow with the number
//! of links.

use std::{ops::Range, sync::Arc, task::Poll};

use arrow::{
    array::{Array, AsArray},
    buffer::BooleanBuffer,
    datatypes::{Float64Type, Int64Type, TimestampNanosecondType},
    record_batch::RecordBatch,
};
use datafusion::physical_plan::ExecutionPlan;
use futures::{
    FutureExt, StreamExt, TryStreamExt,
    stream::{self, BoxStream},
};
use hashbrown::{HashMap, HashSet};
use parking_lot::Mutex;
use skein_base::{
    clock::Stopwatch,
    error::{Error, Result},
    memory::Reservation,
    stop,
    time::Window,
};
use skein_eval::{ColumnNeeds, Frame, needs::FieldLevel, vector::status_of};
use skein_query::ScanStats;
use skein_source::{
    SourceRef,
    indexed::ChosenBlock,
    set::{ScanUnit, SourceSet},
    stats::Pruned,
};
use skein_spans::{TraceId, read::Texts, schema::Column};
use skein_summary::calls::{Connection, FrameLinks, LinkTarget, SpanKey, SpanLink, StoredLink};
use skein_traceql::Status;

use super::{
    call_rows::{CallRow, batch_of, needs_times},
    calls::{CALLS, Calls, SPAN_TIMES, SpanTimes, wait_nanos},
    columns::{SAMPLE_RATE, linked_span_columns, weight_of},
    groups::Traces,
    link_forecast::LinkForecast,
    link_targets::{LinkResolver, Links, Resolved, SharedResolver, TargetTable},
    pushdown::ScanBounds,
    scan::{CachedRows, RowChoice, SpanRows, SqlScan, slices},
};
use skein_plan::{
    scan::{Partition, SourceScanExec},
    stats::stats_of_plan,
};

/// How long before the window of a query a linked trace may have ended.
const REACH_SECONDS: u32 = 24 * 3600;

/// The traces of about this many links are looked up together.
const LINKS_AT_ONCE: usize = 1 << 16;

/// The memory of a link until its call is in a batch: in its list, in the table of the look-up, and
/// as a row.
pub(super) const LINK_BYTES: usize = 384;

/// Says how a scan follows links.
#[derive(Debug, Clone)]
pub struct Linked {
    /// The sources in which linked spans are looked up. These are all sources of the statement, also
    /// if the scan reads only a part of them.
    pub sources: Arc<SourceSet>,
    /// True if the scan follows the links of all these sources, and not only those of its own.
    pub reads_all_links: bool,
    pub(super) hints: Arc<LinkHints>,
}

/// Link targets from call tables and other partitions. They only make look-ups cheaper.
#[derive(Debug, Default)]
pub(super) struct LinkHints {
    /// Spans that the statement sees. They have no times of their own.
    pub(super) targets: HashMap<SpanKey, LinkTarget>,
    /// The blocks to which other spans have most likely moved.
    pub(super) blocks: Vec<ChosenBlock>,
    pub(super) resolver: SharedResolver,
    pub(super) forecast: LinkForecast,
}

impl Linked {
    /// Follows links into `sources`.
    pub fn new(sources: Arc<SourceSet>, reads_all_links: bool) -> Self {
        Self { sources, reads_all_links, hints: Arc::default() }
    }

    /// Returns how one task of a cluster follows links. A look-up fetches all live spans and opens
    /// all unsettled blocks. So if links are known, the first task follows all, and the others none.
    /// Otherwise each task follows its own, which costs nothing if it has none.
    pub(super) fn of_task(self, task: usize) -> Option<Self> {
        if !self.sources.has_known_links() {
            return Some(Self::new(self.sources, self.reads_all_links));
        }
        (task == 0).then(|| Self::new(self.sources, true))
    }
}

/// A link, with the facts about the span that has it.
#[derive(Debug)]
pub(super) struct Link {
    pub(super) target: SpanKey,
    server: Arc<str>,
    /// If the linked span is of this service, the span's parent stands for the call already.
    counted_client: Option<Arc<str>>,
    start_unix_nano: Option<i64>,
    duration_nanos: Option<i64>,
    failed: bool,
    weight: f64,
    is_within_trace: bool,
}

impl Link {
    /// Returns how many calls this one stands for. It is found only if downsampling has kept both traces,
    /// and downsampling chooses each trace by itself.
    fn weight_with(&self, target: &Target) -> f64 {
        if self.is_within_trace { self.weight } else { self.weight * target.weight }
    }
}

/// A linked span.
#[derive(Debug, Clone)]
pub(super) struct Target {
    pub(super) service: Option<Arc<str>>,
    pub(super) end_unix_nano: Option<i64>,
    pub(super) failed: bool,
    pub(super) weight: f64,
}

/// Returns true if a span of `source` has a link. Nothing is read.
pub(super) fn has_links(source: &SourceRef) -> bool {
    source.schema().has(Column::Links)
}

/// Returns the window in which the links of the traces of `window` are followed.
pub(super) fn reach_of(window: Window) -> Window {
    Window { start_seconds: window.start_seconds.saturating_sub(REACH_SECONDS), ..window }
}

/// Returns a row for each link in one partition of `scan` that is a call. If `scan` follows only its
/// own links, also returns its other rows.
pub(super) fn linked_calls(
    scan: Arc<SqlScan>,
    partition: Partition,
) -> BoxStream<'static, Result<RecordBatch>> {
    match scan.linked.clone() {
        None => stream::empty().boxed(),
        Some(Linked { sources, reads_all_links: true, .. }) => of_all(&scan, sources, partition),
        Some(Linked { sources, hints, .. }) => of_own(scan, sources, hints, partition),
    }
}

/// Keeps links open until all partitions have read their last scan batch, and then returns their calls.
/// A look-up after each scan batch would read row groups that the next one reads again.
pub(super) fn remaining_calls(
    scan: Arc<SqlScan>,
    partition: Partition,
) -> BoxStream<'static, Result<RecordBatch>> {
    let Some(Linked { sources, hints, reads_all_links: false }) = scan.linked.clone() else {
        return stream::empty().boxed();
    };
    let batch_size = partition.context.session_config().batch_size().max(1);
    let resolver = hints.resolver.get(partition.pool());
    let calls = async move {
        let due = Arc::into_inner(resolver).map(|last| last.into_inner().open);
        let batch = looked_up_calls(due, sources, &scan, &partition).await?;
        partition.metrics.output(batch.as_ref().map_or(0, RecordBatch::num_rows));
        Ok::<_, Error>(stream::iter(slices(batch, batch_size).map(Ok::<RecordBatch, Error>)))
    };
    stream::once(calls).try_flatten().boxed()
}

/// Returns the calls of the links `due`, if there are any. Linked spans are looked up in `all`.
async fn looked_up_calls(
    due: Option<Links>,
    all: Arc<SourceSet>,
    scan: &SqlScan,
    partition: &Partition,
) -> Result<Option<RecordBatch>> {
    let Some(due) = due.filter(|due| !due.list.is_empty()) else { return Ok(None) };
    let targets = look_up(&due.list, all, scan, partition).await?;
    let batch = calls_of(scan, &due.list, &targets)?;
    due.memory.attach(batch).map(Some)
}

/// Follows the links of `all`, in a scan of their own.
fn of_all(
    scan: &SqlScan,
    all: Arc<SourceSet>,
    partition: Partition,
) -> BoxStream<'static, Result<RecordBatch>> {
    let linked = scan.linked.clone().map(|linked| Linked { reads_all_links: false, ..linked });
    let work = SqlScan { sources: all, rows: SpanRows::LinkedCalls, linked, ..scan.clone() };
    let (number, count) = partition.place();
    let plan: Arc<dyn ExecutionPlan> = Arc::new(SourceScanExec::new(work, count));
    let batches = stream::iter([plan.execute(number, partition.context.clone())]).try_flatten();
    let end = stream::poll_fn(move |_| {
        count_requests(&partition, &stats_of_plan(&plan));
        Poll::Ready(None)
    });
    batches.map_err(Error::from).chain(end).fuse().boxed()
}

/// Returns the calls in the sources of `scan`. Linked spans are looked up in `all`.
fn of_own(
    scan: Arc<SqlScan>,
    all: Arc<SourceSet>,
    hints: Arc<LinkHints>,
    partition: Partition,
) -> BoxStream<'static, Result<RecordBatch>> {
    let batch_size = partition.context.session_config().batch_size().max(1);
    let resolver = hints.resolver.get(partition.pool());
    let start = async move {
        // A scan with known targets has read its call tables already.
        if hints.targets.is_empty() {
            hints.forecast.read(&scan.sources, &all, &resolver, &partition).boxed().await?;
        }
        let (of_scan, own) = (scan.clone(), partition.clone());
        let read = move |unit| calls_in(of_scan.clone(), unit, own.clone()).boxed();
        let row_groups = partition.row_groups(&*scan, read).await?;
        let state = (row_groups, Some(resolver), Vec::<RecordBatch>::new());
        let batches =
            stream::try_unfold(state, move |(mut row_groups, mut resolver, mut calls)| {
                let (scan, all, partition) = (scan.clone(), all.clone(), partition.clone());
                async move {
                    loop {
                        if let Some(batch) = calls.pop() {
                            partition.metrics.output(batch.num_rows());
                            return Ok::<_, Error>(Some((batch, (row_groups, resolver, calls))));
                        }
                        let Some(shared) = &resolver else { return Ok(None) };
                        let due: Option<Links> = match row_groups.next().await? {
                            Some(found) => share(found, shared, &mut calls, &scan, &partition)?,
                            None => resolver
                                .take()
                                .and_then(Arc::into_inner)
                                .map(|last| last.into_inner().open),
                        };
                        calls.extend(looked_up_calls(due, all.clone(), &scan, &partition).await?);
                    }
                }
            });
        Ok::<_, Error>(batches.boxed())
    };
    let sliced = move |batch: RecordBatch| {
        stream::iter(slices(Some(batch), batch_size).map(Ok::<RecordBatch, Error>))
    };
    stream::once(start).try_flatten().map_ok(sliced).try_flatten().boxed()
}

/// The result of reading one row group.
#[derive(Default)]
struct Found {
    calls: Vec<RecordBatch>,
    /// If it has links: its spans, and its links to other row groups.
    linked: Option<(TargetTable, Links)>,
}

/// Passes a row group to `resolver`, and adds the calls that it completes to `calls`. Returns the open
/// links if they are enough for a look-up. A read can be repeated, so this is no part of it.
fn share(
    found: Found,
    resolver: &Mutex<LinkResolver>,
    calls: &mut Vec<RecordBatch>,
    scan: &SqlScan,
    partition: &Partition,
) -> Result<Option<Links>> {
    calls.extend(found.calls);
    let Some((table, links)) = found.linked else { return Ok(None) };
    let mut resolver = resolver.lock();
    let Resolved { links, targets } = resolver.add(table, links, partition.pool())?;
    let is_due = resolver.open.list.len() >= LINKS_AT_ONCE;
    let due = is_due.then(|| std::mem::replace(&mut resolver.open, Links::new(partition.pool())));
    drop(resolver);
    if !links.is_empty() {
        calls.push(reservation(partition).attach(calls_of(scan, &links, &targets)?)?);
    }
    Ok(due)
}

fn reservation(partition: &Partition) -> Reservation {
    Reservation::new("links between spans", partition.pool())
}

/// Counts the requests of `stats` for the scan. Its row groups and spans would count a second time.
fn count_requests(partition: &Partition, stats: &ScanStats) {
    let (bytes, reads) = (stats.bytes, stats.reads);
    partition.metrics.store.add(stats.store_requests, stats.store_bytes);
    partition.metrics.add(&ScanStats { bytes, reads, ..ScanStats::default() });
}

/// Returns the calls and links that the traces of `scan` have in one row group.
async fn calls_in(scan: Arc<SqlScan>, unit: ScanUnit, partition: Partition) -> Result<Found> {
    stop::check()?;
    let (metrics, pool, group) = (&*partition.metrics, partition.pool(), unit.group);
    let (watch, mut found) = (Stopwatch::start(), Found::default());
    let source = scan.sources.sources().await?[unit.source].clone();
    let (with_links, with_times) = (has_links(&source), needs_times(&scan.columns));
    if !with_links && scan.rows != SpanRows::Calls {
        return Ok(found);
    }
    let mut needs = ColumnNeeds::default();
    let own = [Column::LinkIds, Column::SpanId, Column::StatusCode, SAMPLE_RATE];
    own.into_iter().chain(CALLS).for_each(|column| needs.add(column));
    if with_times {
        SPAN_TIMES.into_iter().for_each(|column| needs.add(column));
    }
    let mut expected = scan.needs(&source, group);
    if with_links {
        expected.add_all(&needs);
    }
    let Some((mut frame, active)) = scan.frame_of(source, unit, expected, metrics, pool).await?
    else {
        metrics.pruned(Pruned::Columns, 1);
        return Ok(found);
    };
    let mut count = 0;
    if with_links {
        frame
            .load(&ColumnNeeds { columns: vec![Column::LinkIds], events: vec![] }, metrics)
            .await?;
        count = frame.loaded_links().map_or(0, |it| it.values().len());
    }
    let chosen = scan.matching_traces(&mut frame, group, &active, metrics).await?;
    if count > 0 {
        frame.load(&needs, metrics).await?;
        let (mut links, mut own) = (Links::new(pool), Resolved::default());
        links.memory.grow(count * LINK_BYTES)?;
        links.list = links_of(&frame, group, &chosen, with_times)?;
        if let Some(only) = &scan.bounds.traces {
            links.list.retain(|link| only.contains(&link.target.0));
        }
        let table = TargetTable::of(&frame, group, &active, with_times, reservation(&partition))?;
        table.resolve(&mut links.list, &mut own);
        let batch = calls_of(&scan, &own.links, &own.targets)?;
        found.calls.push(reservation(&partition).attach(batch)?);
        links.list.shrink_to_fit();
        links.settle()?;
        found.linked = Some((table, links));
    }
    if scan.rows == SpanRows::Calls {
        // The query has run already.
        let of_chosen = SqlScan { pipeline: None, ..SqlScan::clone(&scan) };
        // The calls that links make are not cached, because they depend on other row groups.
        let entry = CachedRows::of(&scan, unit, RowChoice::default()).await?;
        let read = of_chosen.rows_in_frame(&mut frame, group, &chosen, metrics, pool).boxed();
        let calls = CachedRows::or_read_traced(entry, read, metrics, &partition).await?;
        found.calls.extend(calls);
    }
    metrics.busy(watch.elapsed());
    Ok(found)
}

/// Returns the links of the `chosen` traces.
fn links_of(
    frame: &Frame,
    group: usize,
    chosen: &BooleanBuffer,
    with_times: bool,
) -> Result<Vec<Link>> {
    let (calls, traces) = (Calls::of(frame)?, Traces::of(frame, group)?);
    let times = with_times.then(|| SpanTimes::of(frame)).transpose()?;
    let statuses = frame.small_ints(Column::StatusCode)?;
    let shares = frame.has(SAMPLE_RATE).then(|| frame.ints(SAMPLE_RATE)).transpose()?;
    let names: Vec<Arc<str>> = calls.services.names.iter().map(|it| it.as_str().into()).collect();
    let all = FrameLinks::of(frame, &calls.services)?;
    let is_wanted = |rows: &Range<usize>| all.any_in(rows) && chosen.value(rows.start);
    let mut links = Vec::new();
    for rows in traces.rows().filter(is_wanted) {
        let Some(trace) = traces.ids_of(&[rows.start as u32]).0.pop() else { continue };
        let trace = TraceId(trace.to_be_bytes());
        for SpanLink { row, server, counted_client, target } in all.of_trace(trace, rows) {
            links.push(Link {
                target,
                server: names[server as usize].clone(),
                counted_client: counted_client.map(|client| names[client as usize].clone()),
                start_unix_nano: times.as_ref().and_then(|times| times.start(row)),
                duration_nanos: times.as_ref().and_then(|times| times.duration(row)),
                failed: status_of(statuses.value(row)) == Status::Error,
                weight: weight_of(shares, row),
                is_within_trace: target.0 == trace,
            });
        }
    }
    Ok(links)
}

/// Finds the spans that `links` name. If several spans of a trace have one id, the first counts.
async fn look_up(
    links: &[Link],
    sources: Arc<SourceSet>,
    calls: &SqlScan,
    partition: &Partition,
) -> Result<HashMap<SpanKey, Option<Target>>> {
    let hints = calls.linked.as_ref().map(|linked| linked.hints.clone()).unwrap_or_default();
    let mut targets: HashMap<SpanKey, Option<Target>> = HashMap::new();
    for link in links {
        let known = hints.targets.get(&link.target);
        if known.is_none_or(|it| it.times.all_overlap(calls.window.map(reach_of))) {
            let target = known.map(|it| Target {
                service: it.service.clone(),
                end_unix_nano: None,
                failed: it.failed,
                weight: 1.0,
            });
            targets.insert(link.target, target);
        }
    }
    if !hints.blocks.is_empty() && targets.values().any(Option::is_none) {
        let likely = sources.scan_batch(hints.blocks.clone(), 0).await?;
        look_up_in(&mut targets, likely, calls, partition).await?;
    }
    look_up_in(&mut targets, sources, calls, partition).await?;
    Ok(targets)
}

/// Returns the calls that the links of a call table make. Linked spans are looked up in `all`.
pub(super) async fn stored_calls(
    stored: &[StoredLink],
    all: Arc<SourceSet>,
    scan: &SqlScan,
    partition: &Partition,
) -> Result<RecordBatch> {
    let memory = reservation(partition);
    memory.grow(stored.len() * LINK_BYTES)?;
    let link = |it: &StoredLink| Link {
        target: it.key,
        server: it.server.clone(),
        counted_client: None,
        start_unix_nano: None,
        duration_nanos: None,
        failed: it.failed,
        weight: 1.0,
        is_within_trace: false,
    };
    let links: Vec<Link> = stored.iter().map(link).collect();
    let targets = look_up(&links, all, scan, partition).await?;
    calls_of(scan, &links, &targets)
}

/// Fills in those of `targets` that are still unknown and in `sources`.
async fn look_up_in(
    targets: &mut HashMap<SpanKey, Option<Target>>,
    sources: Arc<SourceSet>,
    calls: &SqlScan,
    partition: &Partition,
) -> Result<()> {
    let mut traces: Vec<TraceId> =
        targets.iter().filter(|(_, target)| target.is_none()).map(|(key, _)| key.0).collect();
    if traces.is_empty() {
        return Ok(());
    }
    traces.sort_unstable();
    traces.dedup();
    let scan = SqlScan {
        sources,
        level: FieldLevel::Span,
        columns: linked_span_columns(needs_times(&calls.columns)),
        rows: SpanRows::WholeTraces,
        pipeline: None,
        window: calls.window.map(reach_of),
        bounds: ScanBounds { traces: Some(traces), ..ScanBounds::default() },
        conditions: Vec::new(),
        best: None,
        limit: None,
        linked: None,
    };
    let plan: Arc<dyn ExecutionPlan> = Arc::new(SourceScanExec::new(scan, 1));
    let mut batches = plan.execute(0, partition.context.clone())?;
    let mut names = HashSet::new();
    while let Some(batch) = batches.try_next().await? {
        note_targets(&batch, targets, &mut names)?;
    }
    count_requests(partition, &stats_of_plan(&plan));
    Ok(())
}

/// Fills in those of `targets` that are in `batch`, which has [`linked_span_columns`]. `names` keeps
/// one copy of each service.
fn note_targets(
    batch: &RecordBatch,
    targets: &mut HashMap<SpanKey, Option<Target>>,
    names: &mut HashSet<Arc<str>>,
) -> Result<()> {
    let [high, low, ids, services, statuses, weights, times @ ..] = batch.columns() else {
        return Err(Error::internal("linked spans have an unexpected schema"));
    };
    let [high, low, ids] = [high, low, ids].map(|column| column.as_primitive::<Int64Type>());
    let (services, statuses) = (Texts::of(services)?, Texts::of(statuses)?);
    let end = |row: usize| {
        let [starts, durations] = times else { return None };
        let starts = starts.as_primitive::<TimestampNanosecondType>();
        let durations = durations.as_primitive::<Int64Type>();
        let has_end = starts.is_valid(row) && durations.is_valid(row);
        has_end.then(|| starts.value(row).wrapping_add(durations.value(row)))
    };
    for row in 0..batch.num_rows() {
        let key = (TraceId::from_halves(high.value(row), low.value(row)), ids.value(row));
        let Some(target @ None) = targets.get_mut(&key) else { continue };
        let shared = |name: &str| names.get_or_insert_with(name, |name| name.into()).clone();
        *target = Some(Target {
            service: services.get(row).map(shared),
            end_unix_nano: end(row),
            failed: statuses.get(row) == Some("error"),
            weight: weights.as_primitive::<Float64Type>().value(row),
        });
    }
    Ok(())
}

/// Returns the columns of `scan` for those of `links` that lead to another service.
fn calls_of(
    scan: &SqlScan,
    links: &[Link],
    targets: &HashMap<SpanKey, Option<Target>>,
) -> Result<RecordBatch> {
    let mut calls = Vec::new();
    for link in links {
        if let Some(Some(target)) = targets.get(&link.target)
            && let Some(client) = &target.service
            && *client != link.server
            && link.counted_client.as_ref() != Some(client)
        {
            calls.push(CallRow {
                client,
                server: &link.server,
                connection: Connection::Link,
                failed: target.failed || link.failed,
                duration_nanos: link.duration_nanos,
                wait_nanos: wait_nanos(target.end_unix_nano, link.start_unix_nano),
                weight: link.weight_with(target),
            });
        }
    }
    batch_of(&scan.columns, &calls)
}
