//! Sorts the spans of a trace by their *place*: their start, then their id.
//!
//! A sort moves each element several times, and a node has six words. So it sorts keys of one word, which
//! have the start relative to the earliest one and the position of the node.

use super::Node;

/// Fewer nodes are sorted directly, and so are more than a key can name.
const NODES_MIN: usize = 16;
const NODES_MAX: usize = 1 << POSITION_BITS;
/// This leaves room for starts that differ by 52 days.
const POSITION_BITS: u32 = 12;

/// Buffers that are reused from trace to trace.
#[derive(Default)]
pub(super) struct PlaceSorter {
    keys: Vec<u64>,
    unsorted: Vec<Node>,
}

impl PlaceSorter {
    /// Sorts `nodes`. Those with the same place keep their order.
    pub(super) fn sort(&mut self, nodes: &mut [Node]) {
        let Some(earliest) = base_of_keys(nodes) else {
            nodes.sort_by_key(place);
            return;
        };
        let key_of = |(node, at): (&Node, u64)| ((node.start - earliest) << POSITION_BITS) | at;
        self.keys.clear();
        self.keys.extend(nodes.iter().zip(0_u64..).map(key_of));
        self.keys.sort_unstable();
        self.unsorted.clear();
        self.unsorted.extend_from_slice(nodes);
        for (node, &key) in nodes.iter_mut().zip(&self.keys) {
            *node = self.unsorted[key as usize % NODES_MAX];
        }
        for of_one_start in nodes.chunk_by_mut(|a, b| a.start == b.start) {
            of_one_start.sort_by_key(place);
        }
    }
}

fn place(node: &Node) -> (u64, u64) {
    (node.start, node.span_id as u64)
}

/// Returns the earliest start, or None if `nodes` are not to be sorted by keys.
fn base_of_keys(nodes: &[Node]) -> Option<u64> {
    if !(NODES_MIN..=NODES_MAX).contains(&nodes.len()) {
        return None;
    }
    let earliest = nodes.iter().map(|node| node.start).min()?;
    let latest = nodes.iter().map(|node| node.start).max()?;
    ((latest - earliest).leading_zeros() >= POSITION_BITS).then_some(earliest)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn nodes_are_ordered_by_start_then_id_then_arrival() {
        let mut sorter = PlaceSorter::default();
        for count in [0, 15, 16, 300, 4_096, 4_097] {
            // The last two steps give the largest range that fits a key, and the smallest that does not.
            for step in [0, 1, (1_u64 << 49) - 1, 1 << 49] {
                let node_of = |at: u32| Node {
                    row: (0, at),
                    span_id: i64::from(at % 5) - 2,
                    start: (1 << 60) + u64::from(at * 7 % 9) * step,
                    ..Node::default()
                };
                let described = |node: &Node| (node.start, node.span_id as u64, node.row.1);
                let mut nodes: Vec<Node> = (0..count).map(node_of).collect();
                let mut expected: Vec<_> = nodes.iter().map(described).collect();
                expected.sort_unstable();
                sorter.sort(&mut nodes);
                assert_eq!(nodes.iter().map(described).collect::<Vec<_>>(), expected);
            }
        }
    }
}
