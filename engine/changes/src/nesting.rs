//! Finds the spans that a span waits for although they are not its children. Asynchronous frameworks
//! end a middleware span before the work below it, or record its calls as its siblings.

use hashbrown::HashMap;
use skein_traceql::Kind;

use crate::{forest::Forest, wording};

/// The most ancestors or siblings of a span that are examined.
const RELATIVES_MAX: usize = 64;

/// Returns the descendants of each span that outlast the internal spans in between, and the calls
/// that start beside a middleware span while it runs.
pub(crate) fn awaited(forest: &Forest<'_>) -> HashMap<usize, Vec<usize>> {
    let nodes = &forest.nodes;
    let is_middleware: Vec<bool> =
        forest.operations.iter().map(|it| wording::is_middleware(it.1)).collect();
    let is_layer = |node: usize| nodes[node].kind == Kind::Internal && !forest.is_entry(node);
    let mut awaited: HashMap<usize, Vec<usize>> = HashMap::new();
    for (node, span) in nodes.iter().enumerate().filter(|it| !forest.is_entry(it.0)) {
        let outlasted = std::iter::successors(span.parent, |&it| nodes[it].parent)
            .take(RELATIVES_MAX)
            .take_while(|&it| is_layer(it) && nodes[it].end_unix_nano() < span.end_unix_nano());
        for above in outlasted.filter_map(|it| nodes[it].parent) {
            if nodes[above].end_unix_nano() > span.start_unix_nano {
                awaited.entry(above).or_default().push(node);
            }
        }
        if is_middleware[span.operation] && is_layer(node) && span.end == node + 1 {
            let running = span.start_unix_nano..span.end_unix_nano();
            for call in calls_beside(forest, node) {
                if running.contains(&nodes[call].start_unix_nano) {
                    awaited.entry(node).or_default().push(call);
                }
            }
        }
    }
    awaited
}

/// Returns whether a failed span only repeats the error of its request or of a call beside it, or is a
/// driver's attempt to reconnect, for which no request waits.
pub(crate) fn is_side_effect(forest: &Forest<'_>, node: usize) -> bool {
    let (nodes, span, name) = (&forest.nodes, &forest.nodes[node], forest.name(node));
    let has_failed_call = || calls_beside(forest, node).any(|it| nodes[it].failed);
    if is_transport(forest, node) {
        // A driver keeps the context of the request that first used it.
        return is_transport(forest, span.entry)
            || span.start_unix_nano > nodes[span.entry].end_unix_nano()
            || has_failed_call();
    }
    span.kind == Kind::Internal
        && !forest.is_entry(node)
        && ((wording::is_middleware(name) && has_failed_call())
            || (wording::is_response(name) && nodes[span.entry].failed))
}

/// Returns whether a span and all below it only resolve a host name or set up a socket.
pub(crate) fn is_transport(forest: &Forest<'_>, node: usize) -> bool {
    let span = &forest.nodes[node];
    matches!(span.kind, Kind::Internal | Kind::Client)
        && (node..span.end).take(RELATIVES_MAX).all(|it| forest.has_transport_name(it))
}

fn calls_beside(forest: &Forest<'_>, node: usize) -> impl Iterator<Item = usize> {
    let siblings = forest.nodes[node].parent.into_iter().flat_map(move |it| forest.children(it));
    siblings
        .take(RELATIVES_MAX)
        .filter(move |&it| forest.nodes[it].kind == Kind::Client && !is_transport(forest, it))
}
