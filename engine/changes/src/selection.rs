//! Compares the traces that a query selects with others.

use std::collections::{BTreeMap, BTreeSet};

use hashbrown::HashSet;
use skein_traceql::Query;

use crate::{
    answers::{Difference, Differences, Group},
    forest::Forest,
    labels::Labels,
    ranking::{self, Comparison},
    requests::{self, TraceKind},
    spans::{Spans, TraceId},
    text::operation_condition,
};

/// The most operations in the filter of [`comparable`].
const OPERATIONS_MAX: usize = 20;

/// Returns a filter of TraceQL for the operations of the matched spans, or of the roots if no span
/// is matched. Of more than 20 operations it takes the most frequent. None if there is no span.
pub fn comparable(selected: &Spans) -> Option<String> {
    let forest = Forest::new(selected);
    let mut counts: BTreeMap<usize, usize> = BTreeMap::new();
    for node in focus(&forest, |_| true, &BTreeSet::new()) {
        *counts.entry(forest.nodes[node].operation).or_default() += 1;
    }
    let mut counts: Vec<_> = counts.into_iter().collect();
    counts.sort_by_key(|&(_, count)| std::cmp::Reverse(count));
    let conditions: Vec<String> = (counts.iter().take(OPERATIONS_MAX))
        .map(|&(operation, _)| forest.operations[operation])
        .map(|(service, name)| format!("({})", operation_condition(service, name)))
        .collect();
    (!conditions.is_empty()).then(|| format!("{{ {} }}", conditions.join(" || ")))
}

/// Ranks what the traces that `query` selects have more often than `others`. A trace that is on both
/// sides counts as selected. The answer has at most `limit` differences. If both groups have more
/// than fit, a third of the places goes to the group `failure`.
pub fn differences(
    query: &Query,
    mut selected: Spans,
    others: &Spans,
    limit: usize,
) -> Differences {
    let sampled = selected.is_downsampled() || others.is_downsampled();
    let ids: HashSet<TraceId> = selected.rows.iter().map(|row| row.trace_id).collect();
    selected.append(others, |id| !ids.contains(id));
    let forest = Forest::new(&selected);
    let chosen = focus(&forest, |id| ids.contains(id), &BTreeSet::new());
    let operations = chosen.iter().map(|&node| forest.nodes[node].operation).collect();
    let rest =
        without_background(&forest, &chosen, focus(&forest, |id| !ids.contains(id), &operations));
    let comparison = Comparison {
        forest: &forest,
        selected: &chosen,
        others: &rest,
        is_symptom: &|_| false,
        is_unrelated: &|_| false,
        preferred: None,
        within_traces: false,
    };

    let mut ranked = ranking::rank_alike(&comparison, query);
    for found in within_traces(&comparison, query) {
        let is_listed = |it: &Difference| {
            it.condition == found.condition
                || it.same.iter().any(|it| (&it.key, &it.value) == (&found.key, &found.value))
        };
        if found.group == Group::Common && !ranked.iter().any(is_listed) {
            ranked.push(Difference { within_traces: true, ..found });
        }
    }
    ranked.sort_by(|a, b| b.score.total_cmp(&a.score));
    let (mut common, mut failure): (Vec<_>, Vec<_>) =
        ranked.into_iter().partition(|difference| difference.group == Group::Common);
    let all = common.len() + failure.len();
    common.truncate(limit - failure.len().min(limit / 3));
    failure.truncate(limit - common.len());
    common.append(&mut failure);
    let selected = forest.traces.iter().filter(|trace| ids.contains(&trace.id)).count();
    Differences {
        selected: selected as u64,
        others: rest.chunk_by(|&a, &b| forest.nodes[a].trace == forest.nodes[b].trace).count()
            as u64,
        sampled,
        omitted: all - common.len(),
        downsampled_until: None,
        differences: common,
    }
}

/// Removes health checks, polls and incomplete traces from the baseline, unless the selection is about
/// them. Whatever they lack would seem to be special about the selected traces.
fn without_background(forest: &Forest<'_>, chosen: &[usize], rest: Vec<usize>) -> Vec<usize> {
    let kinds = requests::classify(forest, &Labels::new(forest.spans));
    let kind = |node: &usize| kinds[forest.nodes[*node].trace];
    let mut unwanted = vec![TraceKind::Probe, TraceKind::Poll, TraceKind::Incomplete];
    unwanted
        .retain(|&it| 10 * chosen.iter().filter(|&node| kind(node) == it).count() < chosen.len());
    let kept: Vec<usize> =
        rest.iter().copied().filter(|it| !unwanted.contains(&kind(it))).collect();
    if kept.is_empty() { rest } else { kept }
}

/// Compares the selected spans with the other spans of their operations in the same traces, if most
/// traces have such spans. This finds the one slow statement among several that every request makes.
fn within_traces(whole: &Comparison<'_>, query: &Query) -> Vec<Difference> {
    let (forest, nodes) = (whole.forest, &whole.forest.nodes);
    let (mut selected, mut others) = (Vec::new(), Vec::new());
    for own in whole.selected.chunk_by(|&a, &b| nodes[a].trace == nodes[b].trace) {
        let operations: HashSet<usize> = own.iter().map(|&it| nodes[it].operation).collect();
        let (len, trace) = (others.len(), forest.traces[nodes[own[0]].trace].nodes.clone());
        others.extend(trace.filter(|it| {
            operations.contains(&nodes[*it].operation) && own.binary_search(it).is_err()
        }));
        if others.len() > len {
            selected.extend_from_slice(own);
        }
    }
    if 2 * selected.len() < whole.selected.len() {
        return Vec::new();
    }
    let comparison =
        Comparison { selected: &selected, others: &others, within_traces: true, ..*whole };
    ranking::rank(&comparison, Some(query))
}

/// Returns the spans of interest in the traces of one side: in each trace the matched spans, or else
/// those of `operations`, or else the root.
fn focus(
    forest: &Forest<'_>,
    is_on_side: impl Fn(&TraceId) -> bool,
    operations: &BTreeSet<usize>,
) -> Vec<usize> {
    let mut focus = Vec::new();
    for trace in forest.traces.iter().filter(|trace| is_on_side(&trace.id)) {
        let len = focus.len();
        focus.extend(trace.nodes.clone().filter(|&node| forest.nodes[node].row.matched));
        if focus.len() == len {
            let is_alike = |&node: &usize| operations.contains(&forest.nodes[node].operation);
            focus.extend(trace.nodes.clone().filter(is_alike));
        }
        if focus.len() == len {
            focus.push(trace.nodes.start);
        }
    }
    focus
}
