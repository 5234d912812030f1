//! Counts the calls of a row group, and finds linked spans in it.

use std::{ops::Range, sync::Arc};

use arrow::buffer::BooleanBuffer;
use hashbrown::HashMap;
use skein_base::error::Result;
use skein_catalog::ranges::Ranges;
use skein_eval::{
    ColumnNeeds, Frame,
    vector::{kind_of, status_of},
};
use skein_series::traces::FrameTraces;
use skein_source::SourceRef;
use skein_spans::{TraceId, schema::Column};
use skein_traceql::{Kind, Status};

use super::{
    Connection, Edge, FrameLinks, GroupCalls, LinkTarget, Peer, PeerSpans, SECOND_NANOS,
    ServiceCodes, SpanKey, SpanLink, StoredLink, TraceTimes, peer_needs, peers_of,
};

/// The most edges of one connection in a row group.
const EDGES_MAX: usize = 4_096;
/// The longest name of a service or a peer that is stored.
const NAME_BYTES_MAX: usize = 512;
/// A stored link takes about as many bytes as a span, so this bounds links to about 2 % of a block.
const SPANS_PER_LINK_MIN: usize = 50;
/// The links that even the smallest row group may store.
const LINKS_MIN: usize = 256;

/// Returns the columns that [`targets_in`] reads.
pub fn target_needs() -> ColumnNeeds {
    use Column::{Service, SpanId, StatusCode, TraceDuration, TraceStart};
    ColumnNeeds {
        columns: vec![SpanId, Service, StatusCode, TraceStart, TraceDuration],
        events: Vec::new(),
    }
}

/// Returns the columns that [`GroupCalls::count`] reads.
pub fn call_needs(source: &SourceRef) -> ColumnNeeds {
    let mut needs = peer_needs(source);
    needs.add_all(&target_needs());
    FrameTraces::add_needs(&mut needs, source);
    if source.schema().has(Column::Links) {
        needs.add(Column::LinkIds);
    }
    needs
}

/// Returns those spans of `keys` that `frame` has, hidden or not. `keys` must ascend, and `frame` must
/// be a whole row group of the block `serial`. Errors: `Data`, `Internal`.
pub fn targets_in(
    serial: u64,
    frame: &Frame,
    keys: &[SpanKey],
) -> Result<Vec<(SpanKey, LinkTarget)>> {
    let (spans, mut targets) = (Spans::of(frame)?, Vec::new());
    for of_trace in keys.chunk_by(|a, b| a.0 == b.0) {
        let trace = of_trace[0].0;
        let Some(rows) = spans.rows_of(trace) else { continue };
        let by_id = spans.by_id(rows);
        for key in of_trace {
            let Some(&row) = by_id.get(&key.1) else { continue };
            let target = LinkTarget {
                serial,
                row: (frame.first_row() + row) as u64,
                service: spans.services.code(row).map(|code| spans.name(code)),
                failed: spans.failed(row),
                times: spans.times(row),
            };
            if target.service.as_ref().is_none_or(|name| name.len() <= NAME_BYTES_MAX) {
                targets.push((*key, target));
            }
        }
    }
    Ok(targets)
}

/// The columns of [`target_needs`].
struct Spans<'a> {
    frame: &'a Frame,
    services: ServiceCodes,
    names: Vec<Arc<str>>,
    ids: &'a [i64],
    statuses: &'a [i32],
    trace_starts: &'a [i64],
    trace_durations: &'a [i64],
}

/// Calls by connection, the codes of client and server, and failure.
type Counts = HashMap<(Connection, u32, u32, bool), u64>;

impl<'a> Spans<'a> {
    fn of(frame: &'a Frame) -> Result<Self> {
        let services = ServiceCodes::of(frame)?;
        Ok(Self {
            frame,
            names: services.names.iter().map(|it| Arc::from(it.as_str())).collect(),
            services,
            ids: frame.ints(Column::SpanId)?.values(),
            statuses: frame.small_ints(Column::StatusCode)?.values(),
            trace_starts: frame.ints(Column::TraceStart)?.values(),
            trace_durations: frame.ints(Column::TraceDuration)?.values(),
        })
    }

    fn name(&self, code: u32) -> Arc<str> {
        self.names[code as usize].clone()
    }

    fn failed(&self, row: usize) -> bool {
        status_of(self.statuses[row]) == Status::Error
    }

    fn times(&self, row: usize) -> TraceTimes {
        let start = self.trace_starts[row] as u64;
        let end = start.saturating_add(self.trace_durations[row].max(0) as u64);
        TraceTimes { start_seconds: start.div_ceil(SECOND_NANOS), end_seconds: end / SECOND_NANOS }
    }

    fn rows_of(&self, trace: TraceId) -> Option<Range<usize>> {
        let rows = self.frame.source().traces().rows_of(u128::from_be_bytes(trace.0))?;
        let first = rows.start.checked_sub(self.frame.first_row())?;
        Some(first..first + rows.len()).filter(|own| own.end <= self.frame.len())
    }

    /// Returns the first row of each span id.
    fn by_id(&self, rows: Range<usize>) -> HashMap<i64, usize> {
        rows.rev().map(|row| (self.ids[row], row)).collect()
    }

    fn count_parents(&self, visible: &BooleanBuffer, counts: &mut Counts) -> Result<()> {
        let kinds = self.frame.small_ints(Column::Kind)?;
        let distances: &[i32] = self.frame.small_ints(Column::ParentDistance)?.values();
        for row in visible.set_indices() {
            if let Some(parent) = self.services.caller(distances, row)
                && let Some((client, server)) =
                    self.services.code(parent).zip(self.services.code(row))
            {
                let is_message = kind_of(kinds.value(row)) == Kind::Consumer
                    || kind_of(kinds.value(parent)) == Kind::Producer;
                let connection = if is_message { Connection::Message } else { Connection::Request };
                let failed = self.failed(row) || self.failed(parent);
                *counts.entry((connection, client, server, failed)).or_default() += 1;
            }
        }
        Ok(())
    }

    /// Counts the links within the row group, and returns the others.
    fn count_links(&self, visible: &BooleanBuffer, counts: &mut Counts) -> Result<Vec<StoredLink>> {
        if !self.frame.source().schema().has(Column::Links) {
            return Ok(Vec::new());
        }
        let (all, traces) =
            (FrameLinks::of(self.frame, &self.services)?, FrameTraces::of(self.frame)?);
        let (mut links, mut others) = (Vec::<SpanLink>::new(), Vec::new());
        for (_, rows) in traces.iter() {
            if all.any_in(&rows) && visible.value(rows.start) {
                links.extend(all.of_trace(traces.of_row(rows.start).0, rows));
            }
        }
        links.sort_by_key(|link| link.target);
        for to_trace in links.chunk_by(|a, b| a.target.0 == b.target.0) {
            let rows = self.rows_of(to_trace[0].target.0).filter(|rows| visible.value(rows.start));
            let by_id = rows.map(|rows| self.by_id(rows));
            for &SpanLink { row, server, counted_client, target: key } in to_trace {
                let failed = self.failed(row);
                let Some(by_id) = &by_id else {
                    others.push(StoredLink {
                        key,
                        server: self.name(server),
                        failed,
                        target: None,
                    });
                    continue;
                };
                if let Some(&target) = by_id.get(&key.1)
                    && let Some(client) = self.services.code(target)
                    && client != server
                    && counted_client != Some(client)
                {
                    let failed = failed || self.failed(target);
                    *counts.entry((Connection::Link, client, server, failed)).or_default() += 1;
                }
            }
        }
        Ok(others)
    }

    /// Returns the calls to peers together with `counts`, in order.
    fn edges(&self, visible: &BooleanBuffer, counts: Counts) -> Result<Vec<(Edge, u64)>> {
        let PeerSpans { spans, peers } = peers_of(self.frame, &self.services, visible)?;
        let mut to_peers: HashMap<(u32, u32, bool), u64> = HashMap::new();
        for span in spans {
            let failed = self.failed(span.row as usize);
            *to_peers.entry((span.client, span.peer, failed)).or_default() += 1;
        }
        let mut edges: Vec<(Edge, u64)> = Vec::with_capacity(to_peers.len() + counts.len());
        for ((client, peer, failed), count) in to_peers {
            let Peer { name: server, connection } = peers[peer as usize].clone();
            edges.push((Edge { connection, client: self.name(client), server, failed }, count));
        }
        for ((connection, client, server, failed), count) in counts {
            let (client, server) = (self.name(client), self.name(server));
            edges.push((Edge { connection, client, server, failed }, count));
        }
        edges.sort_unstable();
        Ok(edges)
    }
}

impl GroupCalls {
    /// Counts the `visible` rows of a block without weights. `frame` must be the whole row group, with
    /// the columns of [`call_needs`]. Errors: `Data`, `Internal`.
    pub fn count(
        serial: u64,
        group: usize,
        frame: &Frame,
        visible: &BooleanBuffer,
    ) -> Result<Self> {
        let (spans, mut counts) = (Spans::of(frame)?, Counts::new());
        spans.count_parents(visible, &mut counts)?;
        let mut links = spans.count_links(visible, &mut counts)?;
        let (mut edges, mut missing) = (spans.edges(visible, counts)?, 0_u8);
        for same in edges.chunk_by(|a, b| a.0.connection == b.0.connection) {
            let is_long =
                |(it, _): &(Edge, u64)| it.client.len().max(it.server.len()) > NAME_BYTES_MAX;
            if same.len() > EDGES_MAX || same.iter().any(is_long) {
                missing |= same[0].0.connection.bit();
            }
        }
        if links.len() > LINKS_MIN.max(frame.len() / SPANS_PER_LINK_MIN)
            || links.iter().any(|link| link.server.len() > NAME_BYTES_MAX)
        {
            missing |= Connection::Link.bit();
            links = Vec::new();
        }
        edges.retain(|(edge, _)| missing & edge.connection.bit() == 0);
        edges.shrink_to_fit();
        let times = visible.set_indices().map(|row| spans.times(row));
        let times = times.fold(TraceTimes::OF_NONE, TraceTimes::with);
        let (first, gone) = (frame.first_row() as u64, !visible);
        let hidden: Ranges =
            gone.set_slices().map(|(from, to)| first + from as u64..first + to as u64).collect();
        let (group, rows) = (group as u32, first..first + frame.len() as u64);
        Ok(Self { serial, group, rows, hidden, times, missing, searches: 0, edges, links })
    }
}
