//! Groups similar spans on one line, and chooses the lines to show if there are too many.

use std::{
    collections::{BTreeSet, HashMap},
    hash::{DefaultHasher, Hash, Hasher},
};

use super::{calls::peer, failures, logs, tree::Node};

/// Similar siblings share a line if there are at least this many. Fewer are easier to read one by
/// one.
const ALIKE_MIN: usize = 3;

/// A line of the picture.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Line {
    /// The spans of this line, as indices into the list of nodes. There are several if similar
    /// siblings share the line, ordered by start. Never empty.
    pub spans: Vec<usize>,
    /// The number of ancestors of the line in the tree.
    pub depth: usize,
    /// The position of the line that has the parents of its spans.
    pub parent: Option<usize>,
}

/// Returns a line for each span, in tree order.
pub(super) fn single(nodes: &[Node<'_>]) -> Vec<Line> {
    let mut lines: Vec<Line> = Vec::with_capacity(nodes.len());
    for (at, node) in nodes.iter().enumerate() {
        let depth = node.parent.map_or(0, |parent| lines[parent].depth + 1);
        lines.push(Line { spans: vec![at], depth, parent: node.parent });
    }
    lines
}

/// Spans are alike if they have the same service, name and outcome, and call the same operations
/// or the same peer.
#[derive(PartialEq, Eq, Hash)]
struct Likeness<'a> {
    service: &'a str,
    name: &'a str,
    is_error: bool,
    reason: Option<String>,
    warning: Option<String>,
    calls: u64,
    peer: Option<(&'a str, Option<u16>)>,
}

/// Returns lines in tree order, with similar siblings on one line. The children of similar siblings
/// count as siblings too, so that they also share lines.
pub(super) fn folded(nodes: &[Node<'_>]) -> Vec<Line> {
    let mut lines: Vec<Line> = Vec::new();
    let tops = (0..nodes.len()).filter(|at| nodes[*at].parent.is_none()).collect();
    let mut open: Vec<Line> = Vec::new();
    let push = |open: &mut Vec<Line>, siblings: Vec<usize>, depth: usize, parent: Option<usize>| {
        let groups = alike(nodes, siblings).into_iter().rev();
        open.extend(groups.map(|spans| Line { spans, depth, parent }));
    };
    push(&mut open, tops, 0, None);
    // A stack instead of recursion: traces can be thousands deep.
    while let Some(line) = open.pop() {
        let below = line.spans.iter().flat_map(|at| children(nodes, *at)).collect();
        let depth = line.depth + 1;
        lines.push(line);
        push(&mut open, below, depth, Some(lines.len() - 1));
    }
    lines
}

/// Returns the spans of each line for `siblings`: similar ones together if there are enough of
/// them, and all others alone. The lines are ordered by start.
fn alike(nodes: &[Node<'_>], siblings: Vec<usize>) -> Vec<Vec<usize>> {
    let mut groups: Vec<Vec<usize>> = Vec::new();
    let mut of_likeness: HashMap<Likeness<'_>, usize> = HashMap::new();
    for at in siblings {
        let group = *of_likeness.entry(likeness(nodes, at)).or_insert_with(|| {
            groups.push(Vec::new());
            groups.len() - 1
        });
        groups[group].push(at);
    }
    let start = |at: &usize| (nodes[*at].span.start_time_unix_nano, *at);
    let mut lines = Vec::new();
    for mut group in groups {
        if group.len() < ALIKE_MIN {
            lines.extend(group.into_iter().map(|at| vec![at]));
        } else {
            group.sort_by_key(start);
            lines.push(group);
        }
    }
    lines.sort_by_key(|group| group.first().map(start));
    lines
}

fn likeness<'a>(nodes: &[Node<'a>], at: usize) -> Likeness<'a> {
    let node = &nodes[at];
    let calls: BTreeSet<(&str, &str)> = children(nodes, at)
        .map(|child| (nodes[child].service, nodes[child].span.name.as_str()))
        .collect();
    let mut hasher = DefaultHasher::new();
    calls.hash(&mut hasher);
    Likeness {
        service: node.service,
        name: &node.span.name,
        is_error: node.is_error(),
        reason: node.is_error().then(|| failures::reason(node.span)).flatten(),
        warning: logs::worst_warning(node.span),
        calls: hasher.finish(),
        // An instrumented callee is known by its service, whichever replica answers.
        peer: peer(node).filter(|_| calls.iter().all(|(service, _)| *service == node.service)),
    }
}

fn children<'a>(nodes: &'a [Node<'_>], at: usize) -> impl Iterator<Item = usize> + 'a {
    let end = at + 1 + nodes[at].descendants;
    let next = move |child: usize| Some(child).filter(|child| *child < end);
    std::iter::successors(next(at + 1), move |child| next(child + 1 + nodes[*child].descendants))
}

/// Returns the numbers of at most `lines_max` lines, ascending. Failures come first, then
/// logged warnings, then the longest spans, each with all lines above it.
pub(super) fn weightiest(nodes: &[Node<'_>], lines: &[Line], lines_max: usize) -> Vec<usize> {
    let mut weights: Vec<(bool, bool, u64)> = lines
        .iter()
        .map(|line| {
            let is_error = line.spans.iter().any(|at| nodes[*at].is_error());
            let has_warning = line.spans.iter().any(|at| logs::has_warning(nodes[*at].span));
            (is_error, has_warning, line.spans.iter().map(|at| nodes[*at].length()).sum())
        })
        .collect();
    // Give each line the greatest weight of all lines below it. Parents stand before their
    // children, so one pass from the end to the start is enough.
    for at in (0..lines.len()).rev() {
        if let Some(parent) = lines[at].parent {
            weights[parent] = weights[parent].max(weights[at]);
        }
    }
    let mut order: Vec<usize> = (0..lines.len()).collect();
    // Now a parent weighs at least as much as each of its children. If the weights are equal, the
    // smaller number comes first, which is that of the parent. So no line is kept without its
    // parent.
    order.sort_by_key(|at| (std::cmp::Reverse(weights[*at]), *at));
    order.truncate(lines_max);
    order.sort_unstable();
    order
}
