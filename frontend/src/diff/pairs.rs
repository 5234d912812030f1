//! Finds which span of one trace corresponds to which span of the other.
//!
//! The search starts at the roots. The children of two matching spans are compared: those with the
//! same service, name and kind match, first those with equal attributes, then the others in order.
//! Then the remaining spans with the same service, name and kind are matched across the whole
//! trees, if both trees have the same number of them. If a span has a new parent, its children are
//! matched along with it.

use std::collections::HashMap;

use skein_base::{error::Result, stop};

use super::tree::{Identity, Tree};
use crate::llm::flat;

/// The matching spans of two traces.
#[derive(Debug)]
pub(super) struct Pairs {
    /// The matching span for each span of the base trace.
    pub(super) of_base: Vec<Option<usize>>,
    /// The matching span for each span of the other trace.
    pub(super) of_compare: Vec<Option<usize>>,
    /// The number of groups of siblings whose matches are uncertain. The spans of such a group have
    /// the same service, name and kind in both traces but different attributes, and one trace has
    /// more of them than the other. They are matched in order, which may be wrong.
    pub(super) ambiguous: usize,
}

/// The spans of both traces with the same service, name and kind, in order.
type Group = (Vec<usize>, Vec<usize>);

impl Pairs {
    /// Finds the matching spans. Errors: `Cancelled`.
    pub(super) fn of(base: &Tree<'_>, compare: &Tree<'_>) -> Result<Self> {
        let mut pairs = Self {
            of_base: vec![None; base.nodes.len()],
            of_compare: vec![None; compare.nodes.len()],
            ambiguous: 0,
        };
        pairs.pair_down(base, compare, &base.roots, &compare.roots)?;
        for (of_base, of_compare) in groups(base, compare, &base.pre_order, &compare.pre_order) {
            let left = |spans: Vec<usize>, partners: &[Option<usize>]| {
                spans.into_iter().filter(|&at| partners[at].is_none()).collect::<Vec<_>>()
            };
            let (of_base, of_compare) =
                (left(of_base, &pairs.of_base), left(of_compare, &pairs.of_compare));
            if of_base.len() == of_compare.len() {
                for (&a, &b) in of_base.iter().zip(&of_compare) {
                    // An earlier pair of this loop may have matched one of them along with its
                    // parent.
                    if pairs.of_base[a].is_none() && pairs.of_compare[b].is_none() {
                        pairs.pair(a, b);
                        pairs.pair_down(
                            base,
                            compare,
                            &base.nodes[a].children,
                            &compare.nodes[b].children,
                        )?;
                    }
                }
            }
        }
        Ok(pairs)
    }

    /// Returns the number of matching spans.
    pub(super) fn count(&self) -> usize {
        self.of_base.iter().flatten().count()
    }

    /// Returns true if the parents of two matching spans do not match.
    pub(super) fn moved(&self, base: &Tree<'_>, compare: &Tree<'_>, a: usize, b: usize) -> bool {
        match (base.nodes[a].parent, compare.nodes[b].parent) {
            (Some(above_a), Some(above_b)) => self.of_base[above_a] != Some(above_b),
            (None, None) => false,
            _ => true,
        }
    }

    fn pair(&mut self, a: usize, b: usize) {
        self.of_base[a] = Some(b);
        self.of_compare[b] = Some(a);
    }

    /// Matches two lists of siblings, then the children of each pair.
    fn pair_down<'t>(
        &mut self,
        base: &'t Tree<'_>,
        compare: &'t Tree<'_>,
        of_base: &'t [usize],
        of_compare: &'t [usize],
    ) -> Result<()> {
        let mut lists = vec![(of_base, of_compare)];
        while let Some((of_base, of_compare)) = lists.pop() {
            stop::check()?;
            for group in groups(base, compare, of_base, of_compare) {
                for (a, b) in self.pair_group(base, compare, group) {
                    self.pair(a, b);
                    lists.push((&base.nodes[a].children, &compare.nodes[b].children));
                }
            }
        }
        Ok(())
    }

    fn pair_group(
        &mut self,
        base: &Tree<'_>,
        compare: &Tree<'_>,
        (mut of_base, mut of_compare): Group,
    ) -> Vec<(usize, usize)> {
        of_base.retain(|&at| self.of_base[at].is_none());
        of_compare.retain(|&at| self.of_compare[at].is_none());
        let mut found = Vec::new();
        if of_base.len() > 1 || of_compare.len() > 1 {
            let text = |tree: &Tree<'_>, at: usize| {
                serde_json::Value::from(flat(&tree.nodes[at].span.attributes)).to_string()
            };
            let mut equal: HashMap<String, Vec<usize>> = HashMap::new();
            for &b in of_compare.iter().rev() {
                equal.entry(text(compare, b)).or_default().push(b);
            }
            of_base.retain(|&a| match equal.get_mut(&text(base, a)).and_then(Vec::pop) {
                Some(b) => {
                    found.push((a, b));
                    false
                }
                None => true,
            });
            let taken: std::collections::HashSet<usize> = found.iter().map(|&(_, b)| b).collect();
            of_compare.retain(|b| !taken.contains(b));
        }
        self.ambiguous += usize::from(
            of_base.len() != of_compare.len() && !of_base.is_empty() && !of_compare.is_empty(),
        );
        found.extend(of_base.into_iter().zip(of_compare));
        found
    }
}

/// Groups spans by service, name and kind, in order of the first span. Returns only groups that
/// occur in both traces.
fn groups(
    base: &Tree<'_>,
    compare: &Tree<'_>,
    of_base: &[usize],
    of_compare: &[usize],
) -> Vec<Group> {
    let mut by_identity: HashMap<Identity<'_>, usize> = HashMap::new();
    let mut groups: Vec<Group> = Vec::new();
    for &at in of_base {
        let group = *by_identity.entry(base.nodes[at].identity()).or_insert_with(|| {
            groups.push(Group::default());
            groups.len() - 1
        });
        groups[group].0.push(at);
    }
    for &at in of_compare {
        if let Some(&group) = by_identity.get(&compare.nodes[at].identity()) {
            groups[group].1.push(at);
        }
    }
    groups.retain(|(_, of_compare)| !of_compare.is_empty());
    groups
}
