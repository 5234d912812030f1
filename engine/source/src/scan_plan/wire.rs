//! The JSON form of a [`ScanPlan`], which released versions read and write too.
//!
//! It has one list for all sources. This version merges the traces of all `merged` entries alike.
//! Released versions merge those of the last of three entries from all kinds of sources, so that is
//! where they are written.

use std::sync::Arc;

use serde::{Deserialize, Serialize};
use skein_base::{error::Error, tenant::TenantId};
use skein_spans::{BlockId, TraceId};

use super::{
    DuplicateRows, LiveRef, ScanPlan, SplitPlan, TraceIds, TreePlan, packed_ids, trace_ids,
    union_of,
};
use crate::indexed::IndexedPart;

#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Sources {
    tenant: String,
    names: Vec<Name>,
    #[serde(default, skip_serializing_if = "Vec::is_empty", with = "packed_ids")]
    left_out: Vec<TraceId>,
    /// Empty means the head blocks and blocks of `names`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    merged_from: Vec<Name>,
    #[serde(default, skip_serializing_if = "Option::is_none", rename = "settled")]
    indexed: Option<Arc<IndexedPart>>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    deletions: Vec<BlockId>,
    /// Released versions reject a plan with this field, instead of counting these spans twice.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    duplicates: Vec<DuplicateRows>,
    /// They reject this one too.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    trees: Option<Arc<TreePlan>>,
}

#[derive(Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
enum Name {
    Block {
        id: BlockId,
    },
    Live(LiveRef),
    Merged {
        #[serde(with = "packed_ids")]
        traces: Vec<TraceId>,
    },
}

fn names_of(live: Vec<LiveRef>, blocks: &[BlockId]) -> Vec<Name> {
    live.into_iter().map(Name::Live).chain(blocks.iter().map(|&id| Name::Block { id })).collect()
}

fn by_kind(names: Vec<Name>) -> (Vec<LiveRef>, Vec<BlockId>, Vec<TraceIds>) {
    let (mut live, mut blocks, mut merged) = (Vec::new(), Vec::new(), Vec::new());
    for name in names {
        match name {
            Name::Live(head_block) => live.push(head_block),
            Name::Block { id } => blocks.push(id),
            Name::Merged { traces } => merged.push(TraceIds::from(traces)),
        }
    }
    (live, blocks, merged)
}

impl From<ScanPlan> for Sources {
    fn from(plan: ScanPlan) -> Self {
        let ScanPlan {
            tenant,
            live,
            blocks,
            indexed,
            split,
            left_out,
            duplicates,
            deletions,
            trees,
        } = plan;
        let (mut names, mut merged_from) = (names_of(live, &blocks), Vec::new());
        if let Some(SplitPlan { traces, live, blocks }) = split {
            let lists = [TraceIds::default(), TraceIds::default(), traces];
            names.extend(lists.map(|list| Name::Merged { traces: list.to_vec() }));
            merged_from = names_of(live, &blocks);
        }
        let (tenant, left_out) = (tenant.to_string(), left_out.to_vec());
        Self { tenant, names, left_out, merged_from, indexed, duplicates, deletions, trees }
    }
}

impl TryFrom<Sources> for ScanPlan {
    type Error = Error;

    fn try_from(sources: Sources) -> Result<Self, Error> {
        let Sources { tenant, names, left_out, merged_from, indexed, duplicates, deletions, trees } =
            sources;
        let (live, blocks, lists) = by_kind(names);
        let split = if lists.is_empty() {
            None
        } else if merged_from.is_empty() {
            Some(split_of(&lists, live.clone(), &blocks))
        } else {
            let (live, blocks, _) = by_kind(merged_from);
            Some(split_of(&lists, live, &blocks))
        };
        let (tenant, left_out) = (TenantId::parse(&tenant)?, left_out.into());
        Ok(Self { tenant, live, blocks, indexed, split, left_out, duplicates, deletions, trees })
    }
}

fn split_of(lists: &[TraceIds], live: Vec<LiveRef>, blocks: &[BlockId]) -> SplitPlan {
    SplitPlan { traces: trace_ids(union_of(lists)), live, blocks: blocks.into() }
}
