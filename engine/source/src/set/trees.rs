//! Lets `compare()` read split traces in place.
//!
//! It counts each field on its own, and only roots and child counts depend on the tree of a trace. So
//! the attributes are counted where the parts lie, and merge batches need only the tree columns.

use std::{ops::Range, sync::Arc};

use skein_base::{error::Result, memory::Pool};
use skein_catalog::ranges::Ranges;
use tokio::sync::OnceCell;

use super::{Opened, SourceKind, SourceResolver, SourceSet};
use crate::{
    indexed::IndexedPart,
    scan_plan::{ScanPlan, SplitPlan, TreePlan, trace_ids},
    split::visit_common,
};

/// Says where the fields that depend on trees are counted.
#[derive(Debug, Clone, Default)]
pub enum Trees {
    /// Together with all other fields.
    #[default]
    WithSpans,
    /// For some split traces, in another set.
    Apart(Arc<SplitTrees>),
    /// This is that other set.
    Only,
}

/// The split traces that a set reads in place.
#[derive(Debug)]
pub struct SplitTrees {
    plan: Arc<TreePlan>,
    ids: Vec<u128>,
    merging_set: Option<Arc<SourceSet>>,
}

impl Trees {
    /// Follows [`ScanPlan::trees`]. The parts and deletions that `whole` has opened are reused.
    pub(super) fn of(
        plan: &ScanPlan,
        resolver: &Arc<dyn SourceResolver>,
        whole: Option<&SourceSet>,
    ) -> Self {
        let Some(plan) = plan.trees.clone() else { return Self::WithSpans };
        let merging_set = plan.merge.clone().map(|merge| {
            let set = match whole {
                Some(whole) => whole.over(merge),
                None => SourceSet::new(merge, resolver.clone()),
            };
            let opened = whole.and_then(|it| it.opened.get());
            let opened =
                OnceCell::new_with(opened.map(|it| Opened::new(Vec::new(), it.parts.clone())));
            Arc::new(SourceSet { opened, trees: Self::Only, ..set })
        });
        let ids = plan.traces.iter().map(|id| u128::from_be_bytes(id.0)).collect();
        Self::Apart(Arc::new(SplitTrees { plan, ids, merging_set }))
    }

    /// Returns the set that merges the trees that are counted apart, unless another shard has it.
    pub fn merging_set(&self) -> Option<&Arc<SourceSet>> {
        match self {
            Self::Apart(trees) => trees.merging_set.as_ref(),
            Self::WithSpans | Self::Only => None,
        }
    }
}

impl SourceSet {
    /// Works like [`for_single_spans`](Self::for_single_spans), with [`Trees::Apart`].
    pub async fn with_trees_apart(
        self: &Arc<Self>,
        seconds: Range<u64>,
        pool: &Pool,
    ) -> Result<Arc<Self>> {
        let (Some(all), None) = (&self.plan.split, &self.plan.trees) else {
            return Ok(self.clone());
        };
        let mut fetched = None;
        let (split, cache) = (self.split_keys(&mut fetched).await?, self.resolver.split_cache());
        let mut traces = split.within(&Ranges::from_iter([seconds]), None);
        let merged = split.with_duplicates(&traces, cache, &self.metrics, pool).await?;
        traces.retain(|it| merged.binary_search(it).is_err());
        let mut set =
            Self { oversized: self.oversized.clone(), ..self.merging_only(split, &merged) };
        if traces.is_empty() {
            return Ok(Arc::new(set));
        }
        let ids = trace_ids(traces.iter().map(|&it| split.ids()[it]));
        let indexed_rows = split.indexed_rows(traces.into_iter());
        let holders = |part: &IndexedPart| IndexedPart {
            segments: Vec::new(),
            others: part.all_segments(),
            taken: indexed_rows.clone(),
            ..part.clone()
        };
        let merge = ScanPlan {
            split: Some(SplitPlan { traces: ids.clone(), ..all.clone() }),
            indexed: self.plan.indexed.as_deref().map(holders).map(Arc::new),
            deletions: self.plan.deletions.clone(),
            ..ScanPlan::empty(self.tenant().clone())
        };
        set.plan.trees =
            Some(Arc::new(TreePlan { traces: ids.to_vec(), indexed_rows, merge: Some(merge) }));
        set.trees = Trees::of(&set.plan, &self.resolver, Some(self));
        Ok(Arc::new(set))
    }

    /// Returns the ascending rows of source `at` whose trees another set has.
    pub fn rows_without_trees(&self, at: usize) -> &[Range<usize>] {
        let (Trees::Apart(trees), SourceKind::Live | SourceKind::Block(_)) =
            (&self.trees, self.kind(at))
        else {
            return &[];
        };
        // An indexed block can have further rows of these traces, which are not merged.
        let only =
            match self.chosen(at).map(|it| trees.plan.indexed_rows.get(&it.visible.block.serial)) {
                Some(None) => return &[],
                only => only.flatten(),
            };
        self.opened().rows_without_trees[at].get_or_init(|| {
            let (index, mut rows) = (self.opened().sources[at].traces(), Vec::new());
            visit_common(&trees.ids, index.ids(), |_, at| rows.push(index.range(at)));
            rows.retain(|it| only.is_none_or(|only| only.contains(it.start as u64)));
            rows.sort_unstable_by_key(|it| it.start);
            rows
        })
    }
}
