//! Gives each span the two numbers, called a nested set, by which Tempo finds its descendants.
//!
//! A walk over the tree of a trace counts up when it enters a span and when it leaves it. A span
//! lies below another one if both of its numbers lie between those of the other.

use skein_proto::otlp::trace::v1::span::SpanKind;
use skein_spans::otlp::reader::SpanOutline;

/// The numbers of a span. All are zero if the span cannot be reached from a root, or if too many
/// spans of its trace share an id.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
pub(super) struct NestedSet {
    pub(super) left: i32,
    pub(super) right: i32,
    /// The left number of the parent, or -1 for a root.
    pub(super) parent: i32,
}

/// The most spans that may share an id: the client and the server of a call, as in Zipkin. If more
/// do, no span of the trace gets numbers.
const SHARED_ID_MAX: usize = 2;
const ROOT: i32 = -1;

/// Returns the nested set of each span of a trace, in the order of `spans`.
pub(super) fn nested_sets(spans: &[SpanOutline]) -> Vec<NestedSet> {
    let mut sets = vec![NestedSet::default(); spans.len()];
    let mut by_id: Vec<(u64, usize)> = spans.iter().map(|span| span.span_id).zip(0..).collect();
    by_id.sort_unstable();
    if by_id.chunk_by(|one, next| one.0 == next.0).any(|same| same.len() > SHARED_ID_MAX) {
        return sets;
    }
    // Each parent with each of its children.
    let mut children: Vec<(usize, usize)> = Vec::with_capacity(spans.len());
    for (at, span) in spans.iter().enumerate() {
        let Some(id) = span.parent_span_id else { continue };
        let first = by_id.partition_point(|it| it.0 < id);
        let candidates = &by_id[first..by_id.partition_point(|it| it.0 <= id)];
        children.extend(parent_of(span, candidates, spans).map(|parent| (parent, at)));
    }
    children.sort_unstable();
    let first_child = |span: usize| children.partition_point(|it| it.0 < span);
    let mut count = 0;
    let mut next = || {
        count += 1;
        count
    };
    // The open spans, each with the position of its next child in `children`.
    let mut open: Vec<(usize, usize)> = Vec::new();
    for (root, _) in spans.iter().enumerate().filter(|(_, span)| span.parent_span_id.is_none()) {
        sets[root] = NestedSet { left: next(), right: 0, parent: ROOT };
        open.push((root, first_child(root)));
        while let Some((span, next_child)) = open.last_mut() {
            let span = *span;
            if let Some(&(_, child)) = children.get(*next_child).filter(|it| it.0 == span) {
                *next_child += 1;
                sets[child] = NestedSet { left: next(), right: 0, parent: sets[span].left };
                open.push((child, first_child(child)));
            } else {
                sets[span].right = next();
                open.pop();
            }
        }
    }
    sets
}

/// Returns the parent of `span` among the spans with the id of its parent. If there are two, the
/// parent of a server span is the client span, and that of any other span is the server span.
fn parent_of(
    span: &SpanOutline,
    candidates: &[(u64, usize)],
    spans: &[SpanOutline],
) -> Option<usize> {
    let wanted =
        if span.kind == SpanKind::Server as i32 { SpanKind::Client } else { SpanKind::Server };
    match candidates {
        [(_, only)] => Some(*only),
        several => several.iter().map(|it| it.1).find(|&at| spans[at].kind == wanted as i32),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn span(id: u64, parent: u64, kind: SpanKind) -> SpanOutline {
        SpanOutline {
            span_id: id,
            parent_span_id: (parent != 0).then_some(parent),
            kind: kind as i32,
            status_code: 0,
            start_unix_nano: 0,
            end_unix_nano: 0,
        }
    }

    fn check(spans: &[SpanOutline], expected: &[(i32, i32, i32)]) {
        let sets = nested_sets(spans);
        let sets: Vec<_> = sets.iter().map(|set| (set.left, set.right, set.parent)).collect();
        assert_eq!(sets, expected);
    }

    #[test]
    fn spans_are_numbered_on_the_way_in_and_out() {
        use SpanKind::{Client, Internal, Server};
        // 1 ─┬─ 2 ─── 3        4 is a second root, and the parent of 5 is unknown.
        //    └─ 6
        let spans = [
            span(3, 2, Internal),
            span(1, 0, Internal),
            span(2, 1, Internal),
            span(6, 1, Internal),
            span(4, 0, Internal),
            span(5, 9, Internal),
        ];
        let tree = [(3, 4, 2), (1, 8, -1), (2, 5, 1), (6, 7, 1), (9, 10, -1), (0, 0, 0)];
        check(&spans, &tree);
        let shared = [span(1, 0, Client), span(1, 1, Server), span(2, 1, Internal)];
        check(&shared, &[(1, 6, -1), (2, 5, 1), (3, 4, 2)]);
        let same = [span(1, 0, Client), span(1, 0, Client), span(1, 0, Client)];
        check(&same, &[(0, 0, 0); 3]);
    }
}
