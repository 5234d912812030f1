//! Estimates the memory of a job from the size of the tenant's data that it may read. A job plans with
//! the whole budget of its worker, but that of a small tenant cannot fill it, and so runs beside others.

use std::sync::Arc;

use skein_catalog::{BlockMeta, TenantBlocks, manifest::IndexSegment};

use crate::{jobs::Work, memory};

/// The memory of a job without data: buffers, encoders and the manifest.
const JOB_BYTES_MIN: u64 = 4 << 20;
/// However large its inputs are, an indexing job or a segment merge stays below this.
const JOB_BYTES_MAX: u64 = 1_000_000_000;
/// The memory per trace of a segment in which a job only looks for trace ids.
const POSTING_BYTES: u64 = 16;

/// Returns the most memory that `work` needs on a worker with an unlimited budget.
pub(super) fn memory_bytes(work: &Work, view: &TenantBlocks) -> u64 {
    let manifest = view.manifest.as_deref();
    let segments = manifest.map_or(&[][..], |manifest| &manifest.segments[..]);
    // These traces may lie in any segment.
    let reads_all = manifest.is_some_and(|manifest| !manifest.split.is_empty())
        || segments.iter().any(|segment| segment.suspects.is_some());
    let bytes = match work {
        Work::Rewrite { .. } => return u64::MAX,
        Work::Index { blocks, window_nanos, deletions, .. } => {
            let live = view.blocklist.live().iter();
            let new: Vec<&BlockMeta> =
                live.filter(|block| blocks.contains(&block.id)).map(|block| &**block).collect();
            let has_deletions = !deletions.is_empty();
            of_indexing(&new, segments, |segment| {
                reads_all
                    || has_deletions
                    || new.iter().any(|block| may_share_patch(block, segment, *window_nanos))
            })
        }
        Work::SegmentMerge { segments: inputs, deletions } if deletions.is_empty() => {
            of_indexing(&[], segments, |segment| inputs.contains(&segment.id))
        }
        Work::SegmentMerge { .. } | Work::Downsample { .. } | Work::Purge { .. } => {
            of_indexing(&[], segments, |_| true)
        }
    };
    bytes.saturating_add(JOB_BYTES_MIN).min(JOB_BYTES_MAX)
}

/// Returns true if blocks of `segment` may be merged with `block`, or have parts of its traces.
fn may_share_patch(block: &BlockMeta, segment: &IndexSegment, window_nanos: u64) -> bool {
    let window = |unix_nano: u64| unix_nano / window_nanos.max(1);
    (window(segment.first_arrival_unix_nano)..=window(segment.last_arrival_unix_nano))
        .contains(&window(block.created_unix_nano))
        || segment.times.overlaps(&block.seconds())
}

/// Returns the memory for the `new` blocks, and for all spans of the segments that a job `may_read`.
fn of_indexing(
    new: &[&BlockMeta],
    segments: &[Arc<IndexSegment>],
    may_read: impl Fn(&IndexSegment) -> bool,
) -> u64 {
    let new_bytes = new.iter().map(|block| memory::of_block(block)).fold(0, u64::saturating_add);
    // The manifest does not say how well a segment's blocks are compressed. The new ones are a sample.
    let unpacked = new.iter().filter_map(|block| block.unpacked_bytes).fold(0, u64::saturating_add);
    let spans = new.iter().map(|block| block.total_spans).fold(0, u64::saturating_add);
    let of_segment = |segment: &Arc<IndexSegment>| {
        if may_read(segment) {
            memory::of_indexed(&segment.totals, unpacked / spans.max(1))
        } else {
            segment.totals.traces.saturating_mul(POSTING_BYTES)
        }
    };
    segments.iter().map(of_segment).fold(new_bytes, u64::saturating_add)
}

#[cfg(test)]
mod tests {
    use skein_catalog::{
        examples::{block, id},
        manifest::{Manifest, Totals},
    };

    use super::*;

    const DAY: u64 = 24 * 3_600 * 1_000_000_000;

    fn segment(day: u64, spans: u64) -> Arc<IndexSegment> {
        Arc::new(IndexSegment {
            id: id(day.into()),
            first_arrival_unix_nano: day * DAY,
            last_arrival_unix_nano: day * DAY + 1,
            totals: Totals { spans, traces: spans / 10, bytes: spans * 50, ..Totals::default() },
            ..IndexSegment::default()
        })
    }

    #[test]
    fn only_the_segments_that_a_job_may_read_count_in_full() {
        let segments = vec![segment(1, 10_000), segment(2, 100_000_000)];
        let manifest = Some(Arc::new(Manifest { segments, ..Manifest::empty() }));
        let view = TenantBlocks { manifest, ..TenantBlocks::default() };
        let merge = |day: u128, deletions| {
            memory_bytes(&Work::SegmentMerge { segments: vec![id(day)], deletions }, &view)
        };
        assert!(merge(1, Vec::new()) < JOB_BYTES_MAX / 4);
        assert_eq!([merge(2, Vec::new()), merge(1, vec![id(9)])], [JOB_BYTES_MAX; 2]);
        assert_eq!(memory_bytes(&Work::Rewrite { block: id(1) }, &view), u64::MAX);
    }

    #[test]
    fn large_values_count_for_the_indexed_blocks_too() {
        let new = BlockMeta { total_spans: 10, unpacked_bytes: Some(1_000_000), ..block(1, 0, 0) };
        assert!(of_indexing(&[&new], &[segment(0, 1_000)], |_| true) > 100_000_000);
    }
}
