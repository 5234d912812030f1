//! The traces that queries must skip, because open [deletions](crate::deletions) list them.

use std::sync::Arc;

use skein_base::{error::Result, tenant::TenantId};
use skein_spans::BlockId;

use super::{
    TenantBlocks,
    deletions::{Action, Deletion, State, corrupt, open_path},
    manifest::{IndexSegment, Manifest},
};

/// The deletions whose traces a query skips. Most tenants have none.
#[derive(Debug, Clone, Default)]
pub struct HiddenTraces(Arc<[Arc<Deletion>]>);

impl HiddenTraces {
    /// Returns the traces that queries of `view` skip. Errors: `Data` if an open deletion of the
    /// tenant is corrupt, since any trace may be one of its traces. Every query calls this.
    pub fn of(tenant: &TenantId, view: &TenantBlocks) -> Result<Self> {
        if let Some(&id) = view.corrupt_deletions.first() {
            return Err(corrupt(&open_path(tenant, id)));
        }
        view.check_erasures()?;
        Ok(Self::of_intact(view))
    }

    /// Works like [`of`](Self::of), for a caller that has checked the requests of `view` for damage.
    pub fn of_intact(view: &TenantBlocks) -> Self {
        let hides = |it: &&Arc<Deletion>| it.hides() || may_have_originals(view, it);
        view.deletions.iter().filter(hides).cloned().collect()
    }

    /// Returns true if no trace is hidden.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns the ids of the deletions. Other processes get these instead of the traces.
    pub fn names(&self) -> Vec<BlockId> {
        self.0.iter().map(|deletion| deletion.id).collect()
    }

    /// Returns the traces of each deletion, ascending.
    pub fn lists(&self) -> impl Iterator<Item = &[u128]> {
        self.0.iter().map(|deletion| &deletion.traces[..])
    }

    /// Returns true if the trace is hidden.
    pub fn has(&self, trace: u128) -> bool {
        self.0.iter().any(|deletion| deletion.has(trace))
    }

    /// Returns the manifest of `view` as queries use it. A segment whose names and counts may include
    /// hidden traces counts as [cut](IndexSegment::is_cut), so that queries do without them.
    pub fn manifest_of(&self, view: &TenantBlocks) -> Option<Arc<Manifest>> {
        let mut manifest = view.manifest.clone()?;
        for deletion in self.0.iter() {
            // Jobs may have met spans of the traces outside of the times that the request knew.
            let met = manifest.purges.iter().filter(|purge| purge.deletion == deletion.id);
            let times = met.fold(deletion.times.clone(), |all, purge| all.with(&purge.times));
            // A segment that is clean of a mask still counts its traces, with the masked values.
            let is_mask = matches!(deletion.action, Action::Mask { .. });
            let is_doubtful = |segment: &IndexSegment| {
                !segment.is_cut
                    && (is_mask || !segment.clean_of.contains(&deletion.id))
                    && segment.times.meets(&times)
            };
            if manifest.segments.iter().any(|segment| is_doubtful(segment)) {
                Arc::make_mut(&mut manifest).change_segments(is_doubtful, IndexSegment::cut);
            }
        }
        Some(manifest)
    }
}

/// Returns true if a block from before a rewritten mask has reappeared. The mask had all of them indexed,
/// and the next indexing job masks this one too.
fn may_have_originals(view: &TenantBlocks, mask: &Deletion) -> bool {
    let receipt = &mask.receipt;
    if receipt.state == State::Erased {
        return false;
    }
    // While the catalog is damaged, clean old blocks count as unindexed too.
    let is_catalog_whole = view.manifest.as_ref().is_some_and(|it| !it.is_provisional());
    view.blocklist.live().iter().filter(|it| it.tempo.is_none()).any(|block| {
        receipt.replaced_blocks.contains(&block.id)
            || is_catalog_whole
                && block.created_unix_nano < receipt.requested_unix_nano
                && !receipt.new_blocks.contains(&block.id)
    })
}

/// Hides the traces of these deletions, whatever their state.
impl FromIterator<Arc<Deletion>> for HiddenTraces {
    fn from_iter<I: IntoIterator<Item = Arc<Deletion>>>(deletions: I) -> Self {
        Self(deletions.into_iter().collect())
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use crate::{
        Change,
        deletions::tests::mask,
        examples::{SECOND, block, id, tenant},
        ranges::Ranges,
    };

    #[test]
    fn a_rewritten_mask_hides_its_traces_while_an_old_block_is_back() {
        let mut request = mask(1, &[7]);
        let receipt = &mut request.receipt;
        (receipt.state, receipt.requested_unix_nano) = (State::Rewritten, 10 * SECOND);
        (receipt.replaced_blocks, receipt.new_blocks) = (vec![id(2)], vec![id(3)]);
        for (number, second, is_hidden) in
            [(2, 11, true), (3, 5, false), (4, 5, true), (4, 11, false)]
        {
            let mut view = TenantBlocks {
                manifest: Some(Arc::new(Manifest::empty())),
                deletions: vec![Arc::new(request.clone())],
                ..Default::default()
            };
            let added = Change::Added(Arc::new(block(number, second, second)));
            view.blocklist = view.blocklist.with(&added);
            let hidden = HiddenTraces::of(&tenant(), &view).unwrap();
            assert_eq!(hidden.has(7), is_hidden, "block {number} of second {second}");
        }
    }

    #[test]
    fn only_segments_that_may_have_hidden_traces_count_as_cut() {
        let segment = |second, clean_of| {
            Arc::new(IndexSegment {
                times: Ranges::of([second]),
                clean_of,
                ..IndexSegment::default()
            })
        };
        let segments = vec![segment(5, vec![]), segment(5, vec![id(1)]), segment(6, vec![])];
        let manifest = Some(Arc::new(Manifest { segments, ..Manifest::empty() }));
        for (request, expected) in [
            (Deletion { action: Action::Delete, ..mask(1, &[7]) }, [true, false, false]),
            (mask(1, &[7]), [true, true, false]),
        ] {
            let deletions = vec![Arc::new(request)];
            let view = TenantBlocks { manifest: manifest.clone(), deletions, ..Default::default() };
            let hidden = HiddenTraces::of(&tenant(), &view).unwrap();
            assert!(hidden.has(7) && !hidden.has(8));
            let cut: Vec<bool> =
                hidden.manifest_of(&view).unwrap().segments.iter().map(|it| it.is_cut).collect();
            assert_eq!(cut, expected);
        }
    }
}
