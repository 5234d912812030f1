//! Finds the indexed row groups that an open deletion or mask affects. No deletion vector has its rows
//! yet, so only a scan can skip them. Tables still serve all other row groups.

use std::{
    hash::{DefaultHasher, Hash, Hasher},
    sync::Arc,
};

use skein_base::error::{Error, Result};
use skein_catalog::{
    manifest::IndexSegment,
    ranges::Ranges,
    segment::{IndexedBlock, trace_hash},
};

use super::SourceSet;

/// Looking up more traces reads all postings of a segment. Above this size, that could cost a short
/// query more than its scan.
const FEW_TRACES: usize = 512;
const POSTINGS_BYTES_MAX: u64 = 64 << 20;

/// Row groups of one index segment that may have hidden traces.
#[derive(Debug, Default)]
pub struct DeletedGroups(Ranges);

impl DeletedGroups {
    /// Returns true if row group `group` of `block` is among them.
    pub fn has(&self, block: &IndexedBlock, group: u32) -> bool {
        self.0.contains((block.first_group + group).into())
    }
}

impl SourceSet {
    /// Returns the row groups of `segment` that may have hidden traces, the same in each shard. Cost: a
    /// look-up of these traces, unless it is cached. Errors: those of index segments and deletions,
    /// `Unavailable`.
    pub async fn deleted_groups(&self, segment: &IndexSegment) -> Result<Arc<DeletedGroups>> {
        // Planning has marked all segments that may be affected.
        if !segment.is_cut || self.deletions().is_empty() {
            return Ok(Arc::default());
        }
        let (hidden, reader) = (self.hidden().await?, self.segments()?);
        if hidden.names().len() < self.deletions().len() {
            // Another shard may still know the request, and would divide the work differently.
            return Err(Error::unavailable("a deletion request ended during the query; retry"));
        }
        let traces: usize = hidden.lists().map(<[u128]>::len).sum();
        let bytes: u64 = segment.traces.iter().map(|part| part.postings.bytes).sum();
        if traces > FEW_TRACES && bytes > POSTINGS_BYTES_MAX {
            return Ok(Arc::new(DeletedGroups(std::iter::once(0..u64::MAX).collect())));
        }
        let look_up = async {
            let _permit = reader.look_up_permit(traces).await;
            let mut hashes: Vec<u64> = hidden.lists().flatten().copied().map(trace_hash).collect();
            hashes.sort_unstable();
            hashes.dedup();
            let mut groups = Vec::new();
            for part in &segment.traces {
                let found = reader.find(self.tenant(), segment, &part.postings, &hashes).await?;
                groups.extend(found.iter().map(|posting| u64::from(posting.group)));
            }
            let groups = Ranges::of(groups);
            let bytes = size_of::<DeletedGroups>() + size_of_val(groups.ranges());
            Ok((DeletedGroups(groups), bytes))
        };
        let mut key = DefaultHasher::new();
        (self.deletions(), traces).hash(&mut key);
        reader.cached(segment, key.finish(), Box::pin(look_up)).await
    }
}
