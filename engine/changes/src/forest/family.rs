//! The children of each span of one trace. Its memory serves one trace after the other.

/// Where a span hangs in its tree. Spans are known by their positions in the trace.
pub(super) struct Descent {
    pub(super) parent: Option<usize>,
    /// Such spans come after their other siblings.
    pub(super) is_step: bool,
    pub(super) start_unix_nano: u64,
}

#[derive(Default)]
pub(super) struct Family {
    /// For each span the bits of its [`group`], its step flag, its start and its position, ascending.
    /// Numbers sort faster than tuples.
    keys: Vec<u128>,
    /// The position in `keys` of the first span of each group, and then the length of `keys`.
    firsts: Vec<usize>,
}

/// Returns the number that siblings share.
fn group(parent: Option<usize>) -> usize {
    parent.map_or(0, |parent| parent + 1)
}

impl Family {
    /// Replaces the trace. It must have fewer than 2^31 spans.
    pub(super) fn fill(&mut self, spans: impl ExactSizeIterator<Item = Descent>) {
        self.keys.clear();
        self.firsts.clear();
        self.firsts.resize(spans.len() + 2, 0);
        for (at, span) in spans.enumerate() {
            let own = group(span.parent);
            self.firsts[own + 1] += 1;
            let place = ((own as u128) << 1) | u128::from(span.is_step);
            self.keys.push((place << 96) | (u128::from(span.start_unix_nano) << 32) | at as u128);
        }
        self.keys.sort_unstable();
        let mut sum = 0;
        for first in &mut self.firsts {
            sum += *first;
            *first = sum;
        }
    }

    /// Returns the children of a span, or with None the roots, in the order of their starts.
    pub(super) fn children(&self, parent: Option<usize>) -> impl DoubleEndedIterator<Item = usize> {
        let own = group(parent);
        self.keys[self.firsts[own]..self.firsts[own + 1]].iter().map(|&key| key as u32 as usize)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn children_are_ordered_by_step_then_start_then_position() {
        let spans = [
            (Some(4), true, 1),
            (Some(4), false, u64::MAX),
            (Some(4), false, 7),
            (Some(4), false, 7),
            (None, false, 9),
            (Some(0), false, 0),
        ];
        let mut family = Family::default();
        for _ in 0..2 {
            family.fill(spans.into_iter().map(|(parent, is_step, start_unix_nano)| Descent {
                parent,
                is_step,
                start_unix_nano,
            }));
            let children = |parent: Option<usize>| Vec::from_iter(family.children(parent));
            assert_eq!(children(None), [4]);
            assert_eq!(children(Some(4)), [2, 3, 1, 0]);
            assert_eq!(children(Some(0)), [5]);
            assert!(children(Some(5)).is_empty());
        }
    }
}
