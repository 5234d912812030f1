//! Lets `compare()` read split traces in place.
//!
//! It counts each field on its own, and only roots and child counts depend on the tree of a trace. So
//! the attributes are counted where the parts lie, and merge batches need only the tree columns.

use std::{ops::Range, sync::Arc};

use hashbrown::HashMap;
use skein_base::{error::Result, memory::Pool};
use skein_catalog::ranges::Ranges;
use skein_spans::BlockId;
use tokio::sync::OnceCell;

use super::{Opened, SourceKind, SourceSet};
use crate::scan_plan::{ScanPlan, SplitPlan, trace_ids};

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
    /// A set that has nothing but these traces, and merges them.
    pub sources: Arc<SourceSet>,
    /// Their ascending rows, by block and version of live spans.
    rows: HashMap<(BlockId, Option<u64>), Vec<Range<usize>>>,
}

impl SourceSet {
    /// Works like [`for_single_spans`](Self::for_single_spans), with [`Trees::Apart`].
    pub async fn with_trees_apart(
        self: &Arc<Self>,
        seconds: Range<u64>,
        pool: &Pool,
    ) -> Result<Arc<Self>> {
        let Some(all) = &self.plan.split else { return Ok(self.clone()) };
        let (split, cache) = (self.split_traces().await?, self.resolver.split_cache());
        let mut traces = split.within(&Ranges::from_iter([seconds]), None);
        let merged = split.with_duplicates(&traces, cache, &self.metrics, pool).await?;
        traces.retain(|it| merged.binary_search(it).is_err());
        let mut rows: HashMap<_, Vec<Range<usize>>> = HashMap::new();
        for (source, own) in traces.iter().flat_map(|&it| split.places(it)) {
            rows.entry((source.id, source.version))
                .or_default()
                .push(own.start as usize..own.end as usize);
        }
        rows.values_mut().for_each(|own| own.sort_unstable_by_key(|it| it.start));
        let mut plan = ScanPlan::empty(self.tenant().clone());
        let ids = trace_ids(traces.iter().map(|&it| split.ids()[it]));
        plan.split = Some(SplitPlan { traces: ids, ..all.clone() });
        let opened = OnceCell::new_with(Some(Opened::new(Vec::new(), self.opened().parts.clone())));
        let sources = Arc::new(Self { opened, trees: Trees::Only, ..self.over(plan) });
        Ok(Arc::new(Self {
            trees: Trees::Apart(Arc::new(SplitTrees { sources, rows })),
            oversized: self.oversized.clone(),
            ..self.merging_only(split, &merged)
        }))
    }

    /// Returns the ascending rows of source `at` whose trees another set has.
    pub fn rows_without_trees(&self, at: usize) -> &[Range<usize>] {
        let Trees::Apart(trees) = &self.trees else { return &[] };
        let source = match *self.kind(at) {
            SourceKind::Live => (self.plan.live[at].id, Some(self.plan.live[at].at.version)),
            SourceKind::Block(id) => (id, None),
            SourceKind::Merged(_) => return &[],
        };
        trees.rows.get(&source).map(Vec::as_slice).unwrap_or_default()
    }
}
