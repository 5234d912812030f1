//! Sorts the spans of a set into block order and builds the tree of each trace.
//!
//! - Traces: newest start first; equal starts by trace id.
//! - Spans of a trace: parents before their children (pre-order), siblings by start. So a subtree
//!   is a range of rows, and queries find descendants without a search.
//! - Copies of a span (same trace, span id and content) are dropped. Clients send spans again after
//!   a timeout.
//!
//! The order depends only on the spans, not on their arrival: spans of equal start and id are
//! ordered by their content. So two processes that store the same spans return them in the same
//! order.

mod growth;
mod place_sort;

use std::{cmp::Ordering, collections::HashMap};

use self::place_sort::PlaceSorter;
use super::{
    TraceId,
    content::{Essence, SpanContent, masked::masked_copies},
    set::SpanSet,
    times::trace_times,
};

/// The parent distance of the first row of a trace.
pub const FIRST_OF_TRACE: i32 = -1;
/// The parent distance of any other row that has no parent in the trace.
pub const TOP: i32 = 0;

/// A row of a [`SpanSet`]: the chunk and the row in it.
pub type RowRef = (u32, u32);

/// The rows of a set in block order, with their trees. `rows`, `parent_distance` and `descendants`
/// have one entry per row.
#[derive(Debug, Default)]
pub struct SpanOrder {
    /// The place of each row in the set.
    pub rows: Vec<RowRef>,
    /// How many rows before a span its parent lies: 1 for the row before it. [`FIRST_OF_TRACE`] or
    /// [`TOP`] if the span has no parent in the trace.
    pub parent_distance: Vec<i32>,
    /// The number of spans below each span in its tree.
    pub descendants: Vec<i32>,
    /// The traces in row order.
    pub traces: Vec<TraceRows>,
    /// The number of copies that were dropped.
    pub duplicates: usize,
    /// True if some span was sent without a start.
    pub lacks_starts: bool,
}

/// One trace of a [`SpanOrder`].
#[derive(Debug, Clone, Copy)]
#[allow(missing_docs)]
pub struct TraceRows {
    pub id_high: i64,
    pub id_low: i64,
    /// The position of its first row.
    pub first: u32,
    pub rows: u32,
    /// The earliest start of its spans; see [`trace_times`].
    pub start_unix_nano: i64,
    /// The latest end of its spans minus the earliest start.
    pub duration_nanos: i64,
    /// The position of its root: the earliest span without a parent id.
    pub root: Option<u32>,
    /// The total size of its spans in their requests.
    pub wire_bytes: u64,
}

impl TraceRows {
    /// Returns the trace id.
    #[inline]
    pub fn id(&self) -> TraceId {
        TraceId::from_halves(self.id_high, self.id_low)
    }
}

/// The fields of a span that decide its place, and those that are summed up for its trace. They are copied
/// chunk by chunk, because reading them trace by trace would miss the CPU cache.
#[derive(Clone, Copy, Default)]
struct Node {
    row: RowRef,
    span_id: i64,
    parent_span_id: i64,
    start: u64,
    end: u64,
    kind: i32,
    wire_bytes: u32,
}

/// Sorts the rows of `set` into block order. Cost: some 200 ns per span, and 48 bytes of temporary
/// memory per span.
pub fn order_spans(set: &SpanSet) -> SpanOrder {
    order_traces(set, |_| true)
}

/// Sorts the rows of those traces whose number in `set` is wanted.
fn order_traces(set: &SpanSet, is_wanted: impl Fn(u32) -> bool) -> SpanOrder {
    let (mut nodes, ends) = nodes_by_trace(set, is_wanted);
    let rows = nodes.len();
    let mut spans_of: Vec<(TraceRows, &mut [Node])> = Vec::with_capacity(set.traces.min(rows));
    let mut left = &mut nodes[..];
    for end in ends {
        let length = end as usize - (rows - left.len());
        let (own, later) = std::mem::take(&mut left).split_at_mut(length);
        left = later;
        if !own.is_empty() {
            spans_of.push((summarise(set, own), own));
        }
    }
    spans_of.sort_unstable_by(|(a, _), (b, _)| newest_first(a, b));
    let mut order = SpanOrder::default();
    order.rows.reserve(rows);
    order.parent_distance.reserve(rows);
    order.descendants.reserve(rows);
    let mut scratch = Scratch::default();
    for (trace, nodes) in spans_of {
        scratch.sorter.sort(nodes);
        let kept = settle_twins(set, nodes);
        order.duplicates += nodes.len() - kept;
        append_trace(&mut order, trace, &nodes[..kept], &mut scratch);
    }
    order
}

/// Builds the trees of traces whose spans are not in a [`SpanSet`], because another program stored
/// them.
#[derive(Default)]
pub struct TreeBuilder {
    order: SpanOrder,
    nodes: Vec<Node>,
    scratch: Scratch,
}

impl TreeBuilder {
    /// Adds a span to the open trace.
    #[inline]
    pub fn add_span(&mut self, span_id: i64, parent_span_id: i64, start: u64, kind: i32) {
        let row = (0, self.nodes.len() as u32);
        self.nodes.push(Node { row, span_id, parent_span_id, start, kind, ..Node::default() });
    }

    /// Ends the open trace, which must have a span. `trace` has its id and times.
    #[inline]
    pub fn finish_trace(&mut self, trace: TraceRows) {
        self.scratch.sorter.sort(&mut self.nodes);
        append_trace(&mut self.order, trace, &self.nodes, &mut self.scratch);
        self.nodes.clear();
    }

    /// Returns the order of all traces. The second number of each [`RowRef`] counts the spans of
    /// its trace as they were added. Copies of spans are not dropped.
    #[inline]
    pub fn finish(self) -> SpanOrder {
        self.order
    }
}

/// Compares two traces in block order: by start, newest first, then by id.
#[inline]
pub fn newest_first(a: &TraceRows, b: &TraceRows) -> Ordering {
    let id = |trace: &TraceRows| (trace.id_high as u64, trace.id_low as u64);
    (b.start_unix_nano as u64).cmp(&(a.start_unix_nano as u64)).then_with(|| id(a).cmp(&id(b)))
}

fn trace_of(set: &SpanSet, (chunk, row): RowRef) -> u32 {
    set.chunks[chunk as usize].trace[row as usize]
}

/// Groups the rows of the wanted traces with a counting sort. The rows of a trace stay in order of
/// arrival. Also returns where the nodes of each trace end.
fn nodes_by_trace(set: &SpanSet, is_wanted: impl Fn(u32) -> bool) -> (Vec<Node>, Vec<u32>) {
    let mut next = vec![0u32; set.traces + 1];
    for chunk in &set.chunks {
        for &trace in chunk.trace.iter().filter(|&&trace| is_wanted(trace)) {
            next[trace as usize + 1] += 1;
        }
    }
    for at in 1..next.len() {
        next[at] += next[at - 1];
    }
    let mut nodes = vec![Node::default(); next[set.traces] as usize];
    for (number, chunk) in set.chunks.iter().enumerate() {
        for row in (0..chunk.len()).filter(|&row| is_wanted(chunk.trace[row])) {
            let at = &mut next[chunk.trace[row] as usize];
            let start = chunk.start_unix_nano[row] as u64;
            nodes[*at as usize] = Node {
                row: (number as u32, row as u32),
                span_id: chunk.span_id[row],
                parent_span_id: chunk.parent_span_id[row],
                start,
                end: start.wrapping_add(chunk.duration_nanos[row] as u64),
                kind: chunk.kind[row],
                wire_bytes: chunk.wire_bytes[row],
            };
            *at += 1;
        }
    }
    (nodes, next)
}

fn summarise(set: &SpanSet, nodes: &[Node]) -> TraceRows {
    let wire_bytes: u64 = nodes.iter().map(|node| u64::from(node.wire_bytes)).sum();
    let (start, end) = trace_times(nodes.iter().map(|node| (node.start, node.end)));
    let (chunk, row) = (&set.chunks[nodes[0].row.0 as usize], nodes[0].row.1 as usize);
    TraceRows {
        id_high: chunk.trace_id_high[row],
        id_low: chunk.trace_id_low[row],
        first: 0,
        rows: 0,
        start_unix_nano: start as i64,
        duration_nanos: end.wrapping_sub(start) as i64,
        root: None,
        wire_bytes,
    }
}

const NO_PARENT: u32 = u32::MAX;

/// Buffers that are reused from trace to trace.
#[derive(Default)]
struct Scratch {
    sorter: PlaceSorter,
    by_id: Vec<(i64, Role, u32)>,
    /// A hash table of nodes by their ids.
    slots: Vec<u32>,
    parents: Vec<u32>,
    /// The nodes, each after its parent.
    downward: Vec<u32>,
    /// The rows of each subtree, and those that its root and the children so far take.
    sizes: Vec<u32>,
    taken: Vec<u32>,
    position: Vec<u32>,
}

/// Appends a trace whose spans are sorted by start and span id.
fn append_trace(
    order: &mut SpanOrder,
    mut trace: TraceRows,
    nodes: &[Node],
    scratch: &mut Scratch,
) {
    order.lacks_starts |= nodes.first().is_some_and(|earliest| earliest.start == 0);
    link_parents(nodes, scratch);
    trace.first = order.rows.len() as u32;
    trace.rows = nodes.len() as u32;
    emit_pre_order(order, nodes, scratch);
    trace.root =
        nodes.iter().position(|node| node.parent_span_id == 0).map(|at| scratch.position[at]);
    order.parent_distance[trace.first as usize] = FIRST_OF_TRACE;
    order.traces.push(trace);
}

/// Sorts spans of equal start and id by content and drops copies. The remaining spans are moved to
/// the front. Returns their number. `nodes` must be sorted by start and span id.
fn settle_twins(set: &SpanSet, nodes: &mut [Node]) -> usize {
    let (mut kept, mut from) = (0, 0);
    while from < nodes.len() {
        let same_key = |other: &&Node| {
            other.start == nodes[from].start && other.span_id == nodes[from].span_id
        };
        let until = from + nodes[from..].iter().take_while(same_key).count();
        if until - from == 1 {
            nodes[kept] = nodes[from];
            kept += 1;
        } else if let Some(only) = only_current_copy(set, &nodes[from..until]) {
            nodes[kept] = only;
            kept += 1;
        } else {
            let mut twins: Vec<(SpanContent, Node)> =
                nodes[from..until].iter().map(|node| (set.content(node.row), *node)).collect();
            twins.sort_by(|(a, _), (b, _)| a.cmp(b));
            twins.dedup_by(|(a, _), (b, _)| a == b);
            if twins.len() > 1 {
                leave_out_poorer_copies(&mut twins);
                leave_out_masked_copies(&mut twins);
            }
            for (_, node) in twins {
                nodes[kept] = node;
                kept += 1;
            }
        }
        from = until;
    }
    kept
}

/// Returns the one of `twins` that supersedes all others, if there is one.
fn only_current_copy(set: &SpanSet, twins: &[Node]) -> Option<Node> {
    let mut current = twins.iter().filter(|node| !set.superseded.contains(&node.row));
    current.next().filter(|_| current.next().is_none()).copied()
}

/// Copies of a span may differ in details, such as flags, that some of them have lost. Keeps only
/// the copy with the most details.
fn leave_out_poorer_copies(twins: &mut Vec<(SpanContent, Node)>) {
    let mut richest: HashMap<Essence<'_>, usize> = HashMap::with_capacity(twins.len());
    for (at, (content, _)) in twins.iter().enumerate() {
        let best = richest.entry(content.essence()).or_insert(at);
        if content.details() > twins[*best].0.details() {
            *best = at;
        }
    }
    if richest.len() < twins.len() {
        let mut kept: Vec<usize> = richest.into_values().collect();
        kept.sort_unstable();
        let mut at = 0..;
        twins.retain(|_| at.next().is_some_and(|at| kept.binary_search(&at).is_ok()));
    }
}

/// Drops the spans that are masked copies of other `twins`.
fn leave_out_masked_copies(twins: &mut Vec<(SpanContent, Node)>) {
    let outlines: Vec<_> = twins.iter().map(|(content, _)| content.essence().outline(())).collect();
    let mut copies: Vec<usize> = masked_copies(&outlines).iter().map(|&(copy, _)| copy).collect();
    copies.sort_unstable();
    let mut positions = 0..;
    twins.retain(|_| positions.next().is_some_and(|at| copies.binary_search(&at).is_err()));
}

/// Fills `scratch.parents` with the parent of every node. Zipkin gives the client span and the
/// server span of a call the same id. If a parent id belongs to two such spans, the parent of a
/// server span is the client span, and the parent of any other span is the server span. If parents
/// form a cycle, the earliest span of the cycle loses its parent.
fn link_parents(nodes: &[Node], scratch: &mut Scratch) {
    if link_by_distinct_ids(nodes, scratch).is_none() {
        link_by_shared_ids(nodes, scratch);
    }
    cut_cycles(&mut scratch.parents);
}

/// Returns None if two spans have the same id, or if the hashes of the ids collide too often.
fn link_by_distinct_ids(nodes: &[Node], scratch: &mut Scratch) -> Option<()> {
    const HASH_FACTOR: u64 = 0x9e37_79b9_7f4a_7c15;
    let Scratch { slots, parents, .. } = scratch;
    let (length, mut probes) = ((3 * nodes.len()).next_power_of_two().max(2), 8 * nodes.len());
    let mut slot_of = |slots: &[u32], id: i64| {
        let mut at = ((id as u64).wrapping_mul(HASH_FACTOR) >> (64 - length.ilog2())) as usize;
        while nodes.get(slots[at] as usize).is_some_and(|other| other.span_id != id) {
            (at, probes) = ((at + 1) & (length - 1), probes.checked_sub(1)?);
        }
        Some(at)
    };
    slots.clear();
    slots.resize(length, NO_PARENT);
    for (at, node) in (0..).zip(nodes) {
        let slot = slot_of(slots, node.span_id)?;
        if std::mem::replace(&mut slots[slot], at) != NO_PARENT {
            return None;
        }
    }
    parents.clear();
    for (at, node) in (0..).zip(nodes) {
        let found = slots[slot_of(slots, node.parent_span_id)?];
        parents.push(if node.parent_span_id == 0 || found == at { NO_PARENT } else { found });
    }
    Some(())
}

fn link_by_shared_ids(nodes: &[Node], scratch: &mut Scratch) {
    let by_id = &mut scratch.by_id;
    by_id.clear();
    by_id.extend(
        nodes.iter().enumerate().map(|(at, node)| (node.span_id, role_of(node.kind), at as u32)),
    );
    by_id.sort_unstable();
    scratch.parents.clear();
    for (at, node) in nodes.iter().enumerate() {
        let parent =
            if node.parent_span_id == 0 { NO_PARENT } else { find_parent(nodes, by_id, at) };
        scratch.parents.push(parent);
    }
}

/// The kinds that matter if several spans have the same id.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Role {
    Client,
    Server,
    Other,
}

fn role_of(kind: i32) -> Role {
    match kind {
        2 => Role::Server,
        3 => Role::Client,
        _ => Role::Other,
    }
}

/// Returns the parent of node `child`. `by_id` must be sorted. The look-up takes logarithmic time
/// even if many spans share an id, so a client that repeats one id cannot stall the sort.
fn find_parent(nodes: &[Node], by_id: &[(i64, Role, u32)], child: usize) -> u32 {
    let id = nodes[child].parent_span_id;
    let from = by_id.partition_point(|&(other, ..)| other < id);
    let candidate =
        |at: usize| by_id.get(at).filter(|&&(other, ..)| other == id).map(|&(.., node)| node);
    match (candidate(from), candidate(from + 1)) {
        (None, _) => return NO_PARENT,
        (Some(only), None) => return if only as usize == child { NO_PARENT } else { only },
        _ => {}
    }
    let first_of = |role: Role| {
        let from =
            from + by_id[from..].partition_point(|&(other, its, _)| (other, its) < (id, role));
        let own = by_id[from..].iter().take_while(|&&(other, its, _)| (other, its) == (id, role));
        own.map(|&(.., node)| node).find(|&node| node as usize != child)
    };
    let wanted =
        if role_of(nodes[child].kind) == Role::Server { Role::Client } else { Role::Server };
    let any = || [Role::Client, Role::Server, Role::Other].into_iter().filter_map(first_of).min();
    first_of(wanted).or_else(any).unwrap_or(NO_PARENT)
}

fn cut_cycles(parents: &mut [u32]) {
    const NEW: u8 = 0;
    const OPEN: u8 = 1;
    const DONE: u8 = 2;
    // If every parent comes before its child, there is no cycle. This is true for nearly all
    // traces.
    if parents.iter().enumerate().all(|(at, &parent)| parent == NO_PARENT || (parent as usize) < at)
    {
        return;
    }
    let mut state = vec![NEW; parents.len()];
    let mut path = Vec::new();
    for first in 0..parents.len() {
        let mut at = first;
        while state[at] == NEW {
            state[at] = OPEN;
            path.push(at);
            match parents[at] {
                NO_PARENT => break,
                parent => at = parent as usize,
            }
        }
        if state[at] == OPEN
            && parents[at] != NO_PARENT
            && path.last().is_some_and(|&last| parents[last] as usize == at)
        {
            let start = path.iter().position(|&member| member == at).unwrap_or(0);
            let earliest = path[start..].iter().copied().min().unwrap_or(at);
            parents[earliest] = NO_PARENT;
        }
        for member in path.drain(..) {
            state[member] = DONE;
        }
    }
}

/// Appends the rows of a trace, and leaves the position of each node in `scratch.position`.
fn emit_pre_order(order: &mut SpanOrder, nodes: &[Node], scratch: &mut Scratch) {
    let Scratch { parents, downward, sizes, taken, position, .. } = scratch;
    // One more node stands for the parent of those that have none.
    let (top, base) = (nodes.len(), order.rows.len());
    let parent_of = |at: usize| (parents[at] as usize).min(top);
    for (list, own, of_top) in [(&mut *sizes, 0, 1), (taken, 1, 0), (position, 0, base as u32)] {
        list.clear();
        list.resize(top, own);
        list.push(of_top);
    }
    downward.clear();
    for first in 0..top {
        let (from, mut at) = (downward.len(), first);
        while sizes[at] == 0 {
            sizes[at] = 1;
            downward.push(at as u32);
            at = parent_of(at);
        }
        downward[from..].reverse();
    }
    for &at in downward.iter().rev() {
        sizes[parent_of(at as usize)] += sizes[at as usize];
    }
    // A node lies behind its parent by the subtrees of its earlier siblings.
    for (at, size) in sizes[..top].iter().enumerate() {
        position[at] = taken[parent_of(at)];
        taken[parent_of(at)] += size;
    }
    order.rows.resize(base + top, (0, 0));
    order.parent_distance.resize(base + top, TOP);
    order.descendants.resize(base + top, 0);
    for at in downward.iter().map(|&at| at as usize) {
        let (distance, parent) = (position[at], parent_of(at));
        position[at] += position[parent];
        let here = position[at] as usize;
        order.rows[here] = nodes[at].row;
        order.parent_distance[here] = if parent == top { TOP } else { distance as i32 };
        order.descendants[here] = sizes[at] as i32 - 1;
    }
}

/// Returns the position in `order` of each row of each chunk. Dropped copies have `u32::MAX`.
pub fn positions(set: &SpanSet, order: &SpanOrder) -> Vec<Vec<u32>> {
    let mut positions: Vec<Vec<u32>> =
        set.chunks.iter().map(|chunk| vec![u32::MAX; chunk.len()]).collect();
    for (at, &(chunk, row)) in order.rows.iter().enumerate() {
        positions[chunk as usize][row as usize] = at as u32;
    }
    positions
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use prost::Message;
    use skein_proto::otlp::{
        common::v1::{AnyValue, KeyValue, any_value::Value},
        resource::v1::Resource,
    };

    use super::*;
    use crate::builder::{SpanBuilder, SpanFields};

    const SERVER: i32 = 2;
    const CLIENT: i32 = 3;

    /// Orders the spans of one trace. Each is given as id, parent, kind, and a number that becomes
    /// an attribute.
    fn ordered(spans: impl IntoIterator<Item = (u64, u64, i32, i64)>) -> (SpanSet, SpanOrder) {
        let mut builder = SpanBuilder::default();
        let (resource, scope) = (builder.resource(None, b""), builder.scope(None, b""));
        for (id, parent, kind, number) in spans {
            let value = Some(AnyValue { value: Some(Value::IntValue(number)) });
            builder.begin_span();
            builder
                .attribute(
                    &KeyValue { key: "number".into(), value, ..Default::default() }.encode_to_vec(),
                )
                .unwrap();
            let (span_id, parent_span_id) = (id.to_be_bytes(), parent.to_be_bytes());
            builder.finish_span(
                resource,
                scope,
                &SpanFields {
                    trace_id: [1; 16],
                    span_id,
                    parent_span_id,
                    kind,
                    ..Default::default()
                },
            );
        }
        let set = builder.snapshot();
        let order = order_spans(&set);
        (set, order)
    }

    /// Returns the number of each row and of its parent, or 0 if it has none. Spans are numbered
    /// from 1 in order of arrival.
    fn tree(spans: &[(u64, u64, i32)]) -> Vec<(u32, u32)> {
        let (_, order) = ordered(
            spans.iter().zip(1..).map(|(&(id, parent, kind), number)| (id, parent, kind, number)),
        );
        let number = |at: usize| order.rows[at].1 + 1;
        let parent = |at: usize| {
            if order.parent_distance[at] > 0 {
                number(at - order.parent_distance[at] as usize)
            } else {
                0
            }
        };
        (0..order.rows.len()).map(|at| (number(at), parent(at))).collect()
    }

    #[test]
    fn of_two_spans_with_one_id_the_role_decides() {
        // A client and a server share id 2. The server lies below the client, and the server's
        // child below the server.
        assert_eq!(
            tree(&[(1, 0, 1), (2, 1, CLIENT), (2, 2, SERVER), (3, 2, 1)]),
            [(1, 0), (2, 1), (3, 2), (4, 3)]
        );
        assert_eq!(tree(&[(2, 2, SERVER), (2, 1, CLIENT), (1, 0, 1)]), [(3, 0), (2, 3), (1, 2)]);
        // If no span has a suitable role, the first one is the parent.
        assert_eq!(tree(&[(2, 0, 1), (2, 0, 4), (3, 2, 1)]), [(1, 0), (3, 1), (2, 0)]);
        assert_eq!(tree(&[(2, 2, 1)]), [(1, 0)], "nothing is its own parent");
    }

    #[test]
    fn a_copy_that_lost_details_on_its_way_is_left_out() {
        let resource = |keys: [&str; 2]| {
            let value = Some(AnyValue { value: Some(Value::StringValue("x".into())) });
            let pair = |key: &str| KeyValue {
                key: key.into(),
                value: value.clone(),
                ..Default::default()
            };
            Resource { attributes: keys.map(pair).to_vec(), ..Default::default() }.encode_to_vec()
        };
        // Each is given as the order of the resource's attributes, schema URL, flags and name.
        let whole = (["a", "b"], "https://schema", 0x100, "GET");
        let lossy = (["b", "a"], "", 0, "GET");
        let other = (["b", "a"], "", 0, "POST");
        for spans in [[whole, lossy, other], [other, lossy, whole], [lossy, whole, other]] {
            let mut builder = SpanBuilder::default();
            let scope = builder.scope(None, b"");
            for (keys, url, flags, name) in spans {
                let resource = builder.resource(Some(&resource(keys)), url.as_bytes());
                let name = name.as_bytes();
                let fields = SpanFields {
                    trace_id: [1; 16],
                    span_id: [2; 8],
                    flags,
                    name,
                    ..Default::default()
                };
                builder.begin_span();
                builder.finish_span(resource, scope, &fields);
            }
            let set = builder.snapshot();
            let order = order_spans(&set);
            let kept: Vec<_> = order.rows.iter().map(|&(_, row)| spans[row as usize]).collect();
            assert_eq!((order.duplicates, kept), (1, vec![whole, other]));
        }
    }

    /// With a quadratic look-up this test would not end.
    #[test]
    fn a_hundred_thousand_spans_with_one_id_are_ordered() {
        const SPANS: i64 = 100_000;
        let twice = (0..SPANS).chain(0..SPANS).map(|number| (7, 0, SERVER, number));
        let (_, order) = ordered(twice);
        assert_eq!((order.rows.len(), order.duplicates), (SPANS as usize, SPANS as usize));
        let with_children = (0..SPANS)
            .map(|number| (7, 0, 1, number))
            .chain((0..SPANS).map(|number| (number as u64 + 8, 7, 1, number)));
        let (_, order) = ordered(with_children);
        assert_eq!((order.rows.len(), order.duplicates), (2 * SPANS as usize, 0));
        assert_eq!(
            order.descendants.iter().max(),
            Some(&(SPANS as i32)),
            "all children lie below the first of their parents"
        );
    }
}
