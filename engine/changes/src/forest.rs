//! Spans as trees. Traces, spans, services and operations are numbered in an order that depends only
//! on their content.

mod family;

use std::{cmp::Ordering, ops::Range};

use hashbrown::{HashMap, HashSet};
use skein_traceql::Kind;

use self::family::{Descent, Family};
use crate::{
    answers::Operation,
    source::trace_rank,
    spans::{Row, SpanId, Spans, TraceId},
    wording,
};

pub(crate) struct Forest<'a> {
    pub(crate) spans: &'a Spans,
    /// Each span comes right before its descendants.
    pub(crate) nodes: Vec<Node<'a>>,
    /// Per span: the [`address`](Row::address) of its row. Several passes read it for every span.
    pub(crate) addresses: Vec<Option<u32>>,
    /// In the order of [`trace_rank`], so that the first traces of any set are a fair sample of it.
    pub(crate) traces: Vec<Trace>,
    /// Service and name, in the order of the alphabet.
    pub(crate) operations: Vec<(&'a str, &'a str)>,
    /// In the order of the alphabet.
    pub(crate) services: Vec<&'a str>,
    /// Per operation: the place of its service in `services`.
    pub(crate) service_numbers: Vec<usize>,
    /// Per operation: the number of its spans within a visit, and of those that are entries.
    places: Vec<[usize; 2]>,
    /// Per operation: whether its name is that of a DNS lookup or of the setup of a socket.
    transports: Vec<bool>,
}

/// A span in its tree. It repeats the fields of its row that most passes read, because the rows are
/// in another order, and reading one usually misses the CPU cache.
pub(crate) struct Node<'a> {
    pub(crate) row: &'a Row,
    pub(crate) kind: Kind,
    pub(crate) failed: bool,
    has_links: bool,
    pub(crate) start_unix_nano: u64,
    pub(crate) duration_nanos: u64,
    pub(crate) trace: usize,
    pub(crate) operation: usize,
    /// None for a root, and for a span whose parent is missing.
    pub(crate) parent: Option<usize>,
    /// The node after the last descendant.
    pub(crate) end: usize,
    /// The span with which the request entered this span's service. It may be the span itself.
    pub(crate) entry: usize,
}

pub(crate) struct Trace {
    pub(crate) id: TraceId,
    pub(crate) nodes: Range<usize>,
    pub(crate) start_unix_nano: u64,
}

/// A span of the trace that is being added.
#[derive(Clone, Copy)]
struct Member<'a> {
    /// The id of the span.
    id: u64,
    row: &'a Row,
    operation: usize,
}

impl Member<'_> {
    /// Orders the copies of one span. The shape of the tree must not depend on which was read first.
    fn cmp_copies(&self, other: &Self) -> Ordering {
        let key = |&Self { row, operation, .. }: &Self| {
            let times = (row.start_unix_nano, row.duration_nanos);
            (times, operation, row.failed, !row.matched, row.parent_id, row.kind as u8)
        };
        key(self).cmp(&key(other))
    }
}

impl Node<'_> {
    /// Unix seconds.
    pub(crate) fn start(&self) -> f64 {
        self.start_unix_nano as f64 / 1e9
    }

    pub(crate) fn seconds(&self) -> f64 {
        self.duration_nanos as f64 / 1e9
    }

    pub(crate) fn end_unix_nano(&self) -> u64 {
        self.start_unix_nano.saturating_add(self.duration_nanos)
    }
}

impl<'a> Forest<'a> {
    pub(crate) fn new(spans: &'a Spans) -> Self {
        let pairs: HashSet<_> = spans.rows.iter().map(|row| (row.service, row.name)).collect();
        let texts = |&(service, name): &(u32, u32)| (spans.text(service), spans.text(name));
        let mut pairs: Vec<_> = pairs.into_iter().collect();
        pairs.sort_unstable_by_key(texts);
        let numbers: HashMap<(u32, u32), usize> = pairs.iter().copied().zip(0..).collect();

        // A source adds the spans of a trace together as a rule, so there are far fewer runs than rows.
        let mut runs: Vec<(u64, TraceId, &'a [Row])> =
            (spans.rows.chunk_by(|a, b| a.trace_id == b.trace_id))
                .map(|run| (trace_rank(&run[0].trace_id), run[0].trace_id, run))
                .collect();
        runs.sort_unstable_by_key(|run| (run.0, run.1));

        let mut services = Vec::new();
        let mut service_numbers = Vec::with_capacity(pairs.len());
        for own in pairs.chunk_by(|a, b| a.0 == b.0) {
            service_numbers.extend(std::iter::repeat_n(services.len(), own.len()));
            services.push(spans.text(own[0].0));
        }

        let mut forest = Self {
            spans,
            nodes: Vec::with_capacity(spans.rows.len()),
            addresses: Vec::with_capacity(spans.rows.len()),
            traces: Vec::new(),
            operations: pairs.iter().map(texts).collect(),
            services,
            service_numbers,
            places: vec![[0; 2]; pairs.len()],
            transports: pairs.iter().map(|it| wording::is_transport(spans.text(it.1))).collect(),
        };
        let mut members: Vec<Member<'a>> = Vec::new();
        let mut family = Family::default();
        let mut stack = Vec::new();
        for trace in runs.chunk_by(|a, b| a.1 == b.1) {
            members.clear();
            members.extend(trace.iter().flat_map(|run| run.2).map(|row| Member {
                id: u64::from_be_bytes(row.span_id),
                row,
                operation: numbers[&(row.service, row.name)],
            }));
            members.sort_unstable_by(|a, b| a.id.cmp(&b.id).then_with(|| a.cmp_copies(b)));
            members.dedup_by_key(|it| it.id);
            forest.add_trace(&members, &mut family, &mut stack);
        }
        forest
    }

    /// Adds the spans of a trace, which are in the order of their ids. Spans whose parents form a
    /// circle are below no root, and are left out. `family` and the empty `stack` are working memory.
    fn add_trace(
        &mut self,
        members: &[Member<'a>],
        family: &mut Family,
        stack: &mut Vec<(usize, Option<usize>)>,
    ) {
        let place =
            |id: SpanId| members.binary_search_by_key(&u64::from_be_bytes(id), |it| it.id).ok();
        family.fill(members.iter().enumerate().map(|(at, &Member { row, .. })| {
            let parent = place(row.parent_id).filter(|&parent| parent != at);
            let parent = parent.filter(|_| row.parent_id != [0; 8]);
            // The server span comes right after its client span, before steps such as a DNS lookup.
            let is_step = parent
                .map(|it| members[it].row)
                .is_some_and(|it| it.kind == Kind::Client && !enters(it, row));
            Descent { parent, is_step, start_unix_nano: row.start_unix_nano }
        }));

        let first = self.nodes.len();
        stack.extend(family.children(None).rev().map(|at| (at, None)));
        while let Some((at, parent)) = stack.pop() {
            let Member { row, operation, .. } = members[at];
            let node = self.nodes.len();
            let local = parent.map(|parent| &self.nodes[parent]).filter(|it| !enters(it.row, row));
            let entry = local.map_or(node, |parent| parent.entry);
            self.places[operation][usize::from(entry == node)] += 1;
            let trace = self.traces.len();
            let has_links = !self.spans.links_of(row).is_empty();
            self.addresses.push(row.address);
            self.nodes.push(Node {
                row,
                kind: row.kind,
                failed: row.failed,
                has_links,
                start_unix_nano: row.start_unix_nano,
                duration_nanos: row.duration_nanos,
                trace,
                operation,
                parent,
                end: node + 1,
                entry,
            });
            stack.extend(family.children(Some(at)).rev().map(|child| (child, Some(node))));
        }
        let nodes = first..self.nodes.len();
        for node in nodes.clone().rev() {
            if let Some(parent) = self.nodes[node].parent {
                self.nodes[parent].end = self.nodes[parent].end.max(self.nodes[node].end);
            }
        }
        let starts = self.nodes[first..].iter().map(|node| node.start_unix_nano);
        if let Some(start_unix_nano) = starts.min() {
            self.traces.push(Trace { id: members[0].row.trace_id, nodes, start_unix_nano });
        }
    }

    /// Returns the children of a span, in the order of their starts. Those of a client span begin
    /// with its server spans.
    pub(crate) fn children(&self, node: usize) -> impl Iterator<Item = usize> {
        let end = self.nodes[node].end;
        let within = move |child: usize| (child < end).then_some(child);
        std::iter::successors(within(node + 1), move |&child| within(self.nodes[child].end))
    }

    /// Returns an entry and the spans that its service made for this request.
    pub(crate) fn local(&self, entry: usize) -> impl Iterator<Item = usize> {
        let end = self.nodes[entry].end;
        std::iter::successors(Some(entry), move |&node| {
            let mut next = node + 1;
            while next < end && self.is_entry(next) {
                next = self.nodes[next].end;
            }
            (next < end).then_some(next)
        })
    }

    /// Returns the entries through which a request came to a span, the nearest first.
    pub(crate) fn entries_above(&self, node: usize) -> impl Iterator<Item = usize> {
        std::iter::successors(Some(self.nodes[node].entry), move |&entry| {
            self.nodes[entry].parent.map(|parent| self.nodes[parent].entry)
        })
    }

    pub(crate) fn is_entry(&self, node: usize) -> bool {
        self.nodes[node].entry == node
    }

    /// Returns whether a span is an inner step of a request whose own span is missing. A span is sent
    /// when it ends, so the steps of a running request arrive first.
    pub(crate) fn is_orphan(&self, node: usize) -> bool {
        let Node { row, parent, operation, .. } = &self.nodes[node];
        let [inner, entries] = self.places[*operation];
        parent.is_none()
            && row.parent_id != [0; 8]
            && match row.kind {
                Kind::Server | Kind::Consumer => false,
                Kind::Client | Kind::Producer => inner > 0,
                Kind::Internal | Kind::Unspecified => inner > entries,
            }
    }

    pub(crate) fn has_transport_name(&self, node: usize) -> bool {
        self.transports[self.nodes[node].operation]
    }

    pub(crate) fn name(&self, node: usize) -> &'a str {
        self.operations[self.nodes[node].operation].1
    }

    pub(crate) fn service(&self, node: usize) -> &'a str {
        self.operations[self.nodes[node].operation].0
    }

    /// Returns the place of a span's service in `services`.
    pub(crate) fn service_number(&self, node: usize) -> usize {
        self.service_numbers[self.nodes[node].operation]
    }

    /// Returns the spans to which a span links.
    pub(crate) fn links(&self, node: usize) -> &'a [(TraceId, SpanId)] {
        let span = &self.nodes[node];
        if span.has_links { self.spans.links_of(span.row) } else { &[] }
    }

    /// Sorts spans by their start. Those that start together keep their order.
    pub(crate) fn sort_by_start(&self, nodes: &mut [usize]) {
        nodes.sort_by_cached_key(|&node| self.nodes[node].start_unix_nano);
    }

    /// Groups items by the service of their operation, in the order of the alphabet. No group is empty.
    pub(crate) fn by_service<T>(
        &self,
        items: impl IntoIterator<Item = (usize, T)>,
    ) -> Vec<(&'a str, Vec<T>)> {
        let mut groups: Vec<(&'a str, Vec<T>)> =
            self.services.iter().map(|&service| (service, Vec::new())).collect();
        for (operation, item) in items {
            groups[self.service_numbers[operation]].1.push(item);
        }
        groups.retain(|group| !group.1.is_empty());
        groups
    }

    pub(crate) fn operation(&self, operation: usize) -> Operation {
        let (service, name) = self.operations[operation];
        Operation { service: service.to_owned(), operation: name.to_owned() }
    }

    pub(crate) fn find_operation(&self, operation: &Operation) -> Option<usize> {
        self.operations
            .binary_search(&(operation.service.as_str(), operation.operation.as_str()))
            .ok()
    }

    pub(crate) fn find_trace(&self, id: &TraceId) -> Option<&Trace> {
        let key = |id: &TraceId| (trace_rank(id), *id);
        let place = self.traces.binary_search_by_key(&key(id), |trace| key(&trace.id)).ok()?;
        Some(&self.traces[place])
    }
}

/// Returns whether a request enters a service with `child`. A service may also call itself.
fn enters(parent: &Row, child: &Row) -> bool {
    parent.service != child.service
        || child.kind == Kind::Consumer
        || (parent.kind, child.kind) == (Kind::Client, Kind::Server)
}
