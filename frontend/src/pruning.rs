//! Span pruning: replaces each group of similar spans of a trace by one summary span.
//!
//! The groups and the attributes of a summary are those of the OpenTelemetry Collector's span pruning
//! processor, which Tempo runs. Leaves are grouped first. Then, level by level, parents whose children
//! have all been replaced.

use std::collections::{BTreeMap, HashMap};

use glob::Pattern;
use prost::Message;
use skein_proto::{
    otlp::{
        common::v1::{AnyValue, ArrayValue, KeyValue, any_value::Value},
        trace::v1::{ResourceSpans, Span},
    },
    tempo::PruneStatus,
};
use skein_spans::times;

const PREFIX: &str = "aggregation.";
const SUMMARY_MARK: &str = "aggregation.is_summary";
/// The upper bounds of a summary's histogram of durations.
const BUCKET_MILLIS: [u32; 11] = [5, 10, 25, 50, 100, 250, 500, 1_000, 2_500, 5_000, 10_000];
/// The smallest group of parents.
const PARENTS_MIN: usize = 2;

/// Which spans are replaced.
#[derive(Debug)]
pub(crate) struct Pruning {
    /// The keys of the attributes in which the leaves of a group must agree.
    pub(crate) group_by: Vec<Pattern>,
    /// The smallest group of leaves.
    pub(crate) leaves_min: usize,
    /// How many levels above the leaves are grouped too. None means all.
    pub(crate) parent_levels: Option<u32>,
}

/// A span with its place in the tree. Nodes are numbered in the order of the trace's messages.
struct Node<'a> {
    span: &'a Span,
    service: &'a str,
    parent: Option<usize>,
    children: Vec<usize>,
    depth: usize,
}

/// What the spans of a group have in common.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct GroupKey<'a> {
    depth: usize,
    service: &'a str,
    name: &'a str,
    kind: i32,
    status: i32,
    trace_state: &'a str,
    /// Only for leaves.
    parent_name: Option<&'a str>,
    /// Only for leaves: the chosen attributes, with their encoded values.
    attributes: BTreeMap<&'a str, Option<Vec<u8>>>,
}

/// What becomes of a span.
enum Fate {
    Kept,
    Removed,
    Replaced(Box<Span>),
}

impl Pruning {
    /// Prunes `trace`, unless a collector has done so: a summary of summaries would have wrong counts.
    pub(crate) fn apply(&self, trace: &mut Vec<ResourceSpans>) -> PruneStatus {
        let nodes = tree_of(trace);
        if nodes.iter().any(|node| is_summary(node.span)) {
            return PruneStatus::PrunedOnWrite;
        }
        let groups = self.groups(&nodes);
        if groups.is_empty() {
            return PruneStatus::NotPruned;
        }
        let mut fates = fates_of(&nodes, &groups).into_iter();
        for resource in trace.iter_mut() {
            for scope in &mut resource.scope_spans {
                scope.spans.retain_mut(|span| match fates.next() {
                    Some(Fate::Removed) => false,
                    Some(Fate::Replaced(summary)) => {
                        *span = *summary;
                        true
                    }
                    Some(Fate::Kept) | None => true,
                });
            }
            resource.scope_spans.retain(|scope| !scope.spans.is_empty());
        }
        trace.retain(|resource| !resource.scope_spans.is_empty());
        PruneStatus::PrunedOnRead
    }

    /// Returns the groups that are replaced, children before their parents.
    fn groups(&self, nodes: &[Node<'_>]) -> Vec<Vec<usize>> {
        let leaves = (0..nodes.len()).filter(|&at| nodes[at].children.is_empty());
        let mut level = grouped(leaves, |at| self.leaf_key(nodes, at), self.leaves_min);
        let mut remaining_children = Vec::from_iter(nodes.iter().map(|node| node.children.len()));
        let mut groups = Vec::new();
        let mut height = 0;
        while !level.is_empty() {
            let mut emptied = Vec::new();
            for parent in level.iter().flatten().filter_map(|&at| nodes[at].parent) {
                remaining_children[parent] -= 1;
                if remaining_children[parent] == 0 && nodes[parent].parent.is_some() {
                    emptied.push(parent);
                }
            }
            groups.append(&mut level);
            height += 1;
            if self.parent_levels.is_none_or(|levels| height <= levels) {
                level = grouped(emptied.into_iter(), |at| nodes[at].key(), PARENTS_MIN);
            }
        }
        groups
    }

    fn leaf_key<'a>(&self, nodes: &[Node<'a>], at: usize) -> GroupKey<'a> {
        let node = &nodes[at];
        let is_chosen = |key: &str| self.group_by.iter().any(|pattern| pattern.matches(key));
        let chosen = node.span.attributes.iter().filter(|pair| is_chosen(&pair.key));
        let attributes =
            chosen.map(|pair| (pair.key.as_str(), pair.value.as_ref().map(Message::encode_to_vec)));
        GroupKey {
            parent_name: node.parent.map(|parent| nodes[parent].span.name.as_str()),
            attributes: attributes.collect(),
            ..node.key()
        }
    }
}

impl<'a> Node<'a> {
    fn key(&self) -> GroupKey<'a> {
        GroupKey {
            depth: self.depth,
            service: self.service,
            name: &self.span.name,
            kind: self.span.kind,
            status: self.span.status.as_ref().map_or(0, |status| status.code),
            trace_state: &self.span.trace_state,
            parent_name: None,
            attributes: BTreeMap::new(),
        }
    }
}

fn tree_of(trace: &[ResourceSpans]) -> Vec<Node<'_>> {
    let mut nodes = Vec::new();
    for resource in trace {
        let attributes = resource.resource.as_ref().map_or(&[][..], |own| &own.attributes[..]);
        let service = match value_of(attributes, "service.name") {
            Some(Value::StringValue(name)) => name.as_str(),
            _ => "",
        };
        let spans = resource.scope_spans.iter().flat_map(|scope| &scope.spans);
        nodes.extend(spans.map(|span| Node {
            span,
            service,
            parent: None,
            children: Vec::new(),
            depth: 0,
        }));
    }

    let by_id: HashMap<&[u8], usize> =
        (0..nodes.len()).map(|at| (&nodes[at].span.span_id[..], at)).collect();
    for at in 0..nodes.len() {
        if let Some(&parent) = by_id.get(&nodes[at].span.parent_span_id[..]) {
            nodes[at].parent = Some(parent);
            nodes[parent].children.push(at);
        }
    }

    // Spans in a cycle are not reached, and keep the depth 0.
    let mut pending = Vec::from_iter((0..nodes.len()).filter(|&at| nodes[at].parent.is_none()));
    while let Some(at) = pending.pop() {
        nodes[at].depth = nodes[at].parent.map_or(0, |parent| nodes[parent].depth + 1);
        pending.extend(&nodes[at].children);
    }
    nodes
}

/// Returns the groups of `members` with equal keys that have at least `size_min` of them.
fn grouped<'a>(
    members: impl Iterator<Item = usize>,
    key_of: impl Fn(usize) -> GroupKey<'a>,
    size_min: usize,
) -> Vec<Vec<usize>> {
    let mut groups: BTreeMap<GroupKey<'a>, Vec<usize>> = BTreeMap::new();
    for at in members {
        groups.entry(key_of(at)).or_default().push(at);
    }
    groups.into_values().filter(|group| group.len() >= size_min).collect()
}

/// The longest span of each group becomes its summary, and keeps its id. The summary hangs under the parent
/// of the earliest span, or under the summary that has replaced this parent.
fn fates_of(nodes: &[Node<'_>], groups: &[Vec<usize>]) -> Vec<Fate> {
    let mut fates = Vec::from_iter(nodes.iter().map(|_| Fate::Kept));
    let mut stand_ins = Vec::from_iter(0..nodes.len());
    for group in groups.iter().rev() {
        let mut group = group.clone();
        group.sort_by_key(|&at| (nodes[at].span.start_time_unix_nano, &nodes[at].span.span_id));
        // `max_by_key` returns the last of equals, and the earliest one is wanted.
        let longest = group.iter().rev().max_by_key(|&&at| duration_nanos(nodes[at].span));
        let (Some(&earliest), Some(&longest)) = (group.first(), longest) else { continue };
        let members = Vec::from_iter(group.iter().map(|&at| nodes[at].span));
        let mut summary = summary_of(&members, nodes[longest].span);
        summary.parent_span_id = match nodes[earliest].parent {
            Some(parent) => nodes[stand_ins[parent]].span.span_id.clone(),
            None => nodes[earliest].span.parent_span_id.clone(),
        };
        for &at in &group {
            stand_ins[at] = longest;
            fates[at] = Fate::Removed;
        }
        fates[longest] = Fate::Replaced(Box::new(summary));
    }
    fates
}

/// Returns a copy of `longest` that covers the time of all `members`, and has their statistics.
fn summary_of(members: &[&Span], longest: &Span) -> Span {
    let durations = Vec::from_iter(members.iter().map(|span| duration_nanos(span)));
    let count = durations.len() as i64;
    let total = durations.iter().copied().fold(0, i64::saturating_add);
    let count_up_to = |millis: &u32| {
        durations.iter().filter(|nanos| **nanos <= i64::from(*millis) * 1_000_000).count() as i64
    };
    let counts = BUCKET_MILLIS.iter().map(count_up_to).chain([count]).map(Value::IntValue);
    let bounds = BUCKET_MILLIS.iter().map(|millis| Value::DoubleValue(f64::from(*millis) / 1e3));
    let statistics = [
        ("is_summary", Value::BoolValue(true)),
        ("span_count", Value::IntValue(count)),
        ("duration_min_ns", Value::IntValue(durations.iter().copied().min().unwrap_or(0))),
        ("duration_max_ns", Value::IntValue(duration_nanos(longest))),
        ("duration_total_ns", Value::IntValue(total)),
        ("duration_avg_ns", Value::IntValue(total / count.max(1))),
        ("histogram_bucket_bounds_s", array(bounds)),
        ("histogram_bucket_counts", array(counts)),
    ];

    let mut summary = longest.clone();
    if members.iter().any(|span| span.start_time_unix_nano != 0) {
        (summary.start_time_unix_nano, summary.end_time_unix_nano) =
            times::trace_times_of(members.iter().copied());
    }
    for (name, value) in statistics {
        let key = format!("{PREFIX}{name}");
        summary.attributes.retain(|pair| pair.key != key);
        let value = Some(AnyValue { value: Some(value) });
        summary.attributes.push(KeyValue { key, value, ..KeyValue::default() });
    }
    summary
}

fn array(values: impl Iterator<Item = Value>) -> Value {
    let values = values.map(|value| AnyValue { value: Some(value) }).collect();
    Value::ArrayValue(ArrayValue { values })
}

fn duration_nanos(span: &Span) -> i64 {
    i64::try_from(times::duration_of(span).unwrap_or(0)).unwrap_or(i64::MAX)
}

fn value_of<'a>(attributes: &'a [KeyValue], key: &str) -> Option<&'a Value> {
    attributes.iter().find(|pair| pair.key == key)?.value.as_ref()?.value.as_ref()
}

fn is_summary(span: &Span) -> bool {
    matches!(value_of(&span.attributes, SUMMARY_MARK), Some(Value::BoolValue(true)))
}
