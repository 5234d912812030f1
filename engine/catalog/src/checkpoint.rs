//! A checkpoint: the state of a tenant's catalog before a change that may have to be undone. It can
//! be restored as long as the blocks and index segments that it needs are not deleted.

use std::{
    collections::{BTreeSet, HashMap},
    sync::Arc,
};

use serde::{Deserialize, Serialize};
use skein_spans::BlockId;

use super::{
    TenantBlocks,
    manifest::{IndexSegment, Manifest},
};

/// The manifest of a tenant at one moment.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Checkpoint {
    /// The time at which it was taken.
    pub taken_unix_nano: u64,
    /// None if the tenant had no usable manifest.
    #[serde(rename = "root")]
    pub manifest: Option<Arc<Manifest>>,
    /// The blocks that were already replaced or expired.
    pub obsolete: BTreeSet<BlockId>,
}

impl Checkpoint {
    /// Takes a checkpoint of the scheduler's view.
    pub fn of(view: &TenantBlocks, now_unix_nano: u64) -> Self {
        let marked = view.blocklist.compacted().iter().map(|block| &block.meta);
        let known = marked.chain(view.blocklist.superseded()).map(|meta| meta.id);
        let obsolete = known.chain(view.unread_marks.iter().copied()).collect();
        Self { taken_unix_nano: now_unix_nano, manifest: view.manifest.clone(), obsolete }
    }

    /// Returns true if a rollback may need this block. Later blocks count too, because they have the
    /// spans that arrived after the checkpoint.
    pub fn needs_block(&self, block: BlockId) -> bool {
        !self.obsolete.contains(&block)
    }

    /// Returns true if a rollback needs this index segment.
    pub fn needs_segment(&self, segment: BlockId) -> bool {
        self.manifest.iter().flat_map(|manifest| &manifest.segments).any(|own| own.id == segment)
    }

    /// Returns true if the work of an open deletion or mask on the indexed blocks was done before.
    pub fn is_clean_of(&self, deletion: BlockId) -> bool {
        self.manifest.iter().flat_map(|it| &it.segments).all(|it| it.clean_of.contains(&deletion))
    }

    /// Returns the manifest with the ids that repairs have since given to its segments, which are
    /// those of their copies among `current`.
    pub fn repaired_like(&self, current: &[Arc<IndexSegment>]) -> Option<Manifest> {
        let by_serial: HashMap<_, _> = current.iter().map(|it| (it.serials.hull(), it)).collect();
        let mut manifest = self.manifest.as_deref()?.clone();
        for old in &mut manifest.segments {
            if let Some(copy) = by_serial.get(&old.serials.hull()).filter(|it| is_copy(it, old)) {
                Arc::make_mut(old).id = copy.id;
            }
        }
        Some(manifest)
    }

    /// Returns true unless this checkpoint is known to be older than `other`.
    pub fn is_not_before(&self, other: &Self) -> bool {
        let order = |it: &Self| {
            (it.taken_unix_nano, it.manifest.as_ref().map(|manifest| manifest.next_serial))
        };
        order(self) >= order(other)
    }
}

/// Returns true if all sections agree. A cleaned segment may differ only in the encoding of its postings,
/// and reading these with the other description would silently miss traces.
fn is_copy(one: &IndexSegment, other: &IndexSegment) -> bool {
    let sections = |it: &IndexSegment| {
        (it.blocks, it.hidden, it.values, it.names, it.rollup, it.corrections, it.suspects)
    };
    sections(one) == sections(other)
        && (&one.serials, &one.traces, &one.tables)
            == (&other.serials, &other.traces, &other.tables)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use serde_json::{from_value, json};

    use super::*;
    use crate::{examples::id, manifest::TracePart, ranges::Ranges, segment::Section};

    #[test]
    fn a_segment_takes_the_id_of_its_copy_only_if_all_sections_agree() {
        let postings = |top_bits: u32| {
            from_value(json!({"offset": 9, "bytes": 37, "entries": 2, "bits": [48, top_bits, 1]}))
                .unwrap()
        };
        let traces =
            |postings| vec![TracePart { is_future: false, times: Ranges::of([5]), postings }];
        let (serials, section) = (Ranges::of([3, 7]), Section { crc: 1, ..Section::default() });
        let old =
            IndexSegment { id: id(1), serials, traces: traces(postings(2)), ..Default::default() };
        let manifest = Manifest { segments: vec![Arc::new(old.clone())], ..Manifest::empty() };
        let checkpoint = Checkpoint { manifest: Some(Arc::new(manifest)), ..Default::default() };
        let copy = || IndexSegment { id: id(2), ..old.clone() };
        for (current, expected) in [
            (copy(), 2),
            (IndexSegment { is_cut: true, purged_of: vec![id(9)], ..copy() }, 2),
            (IndexSegment { serials: Ranges::of([3, 5, 7]), ..copy() }, 1),
            (IndexSegment { traces: traces(postings(1)), ..copy() }, 1),
            (IndexSegment { values: Some(postings(1)), ..copy() }, 1),
            (IndexSegment { blocks: section, ..copy() }, 1),
            (IndexSegment { corrections: Some(section), ..copy() }, 1),
            (IndexSegment { suspects: Some(section), ..copy() }, 1),
        ] {
            let repaired = checkpoint.repaired_like(&[Arc::new(current.clone())]).unwrap();
            let expected = IndexSegment { id: id(expected), ..old.clone() };
            assert_eq!(repaired.segments, [Arc::new(expected)], "{current:?}");
        }
    }
}
