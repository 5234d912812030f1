//! Finds the indexed blocks that may have spans of some traces.
//!
//! Comparing each new trace with a month of segments would read gigabytes. So a trace is compared with
//! the segments **in the lookback window**: those within an hour of its own times, and the newest ones up to a
//! number of bytes. A segment merge compares with the others later.

use std::{ops::Range, sync::Arc};

use futures::{FutureExt, StreamExt, stream};
use skein_base::{
    error::{Error, ErrorKind, Result},
    tenant::TenantId,
};

use super::{
    manifest::{IndexSegment, Manifest, TracePart},
    ranges::Ranges,
    segment::{IndexSegments, trace_hash},
};

/// The bytes of `traces` with which every new trace is compared. They are enough for a billion spans.
pub const LOOKBACK_BYTES: u64 = 256 << 20;
/// The most traces in [`Manifest::split`]. Further ones may stay split.
pub const LISTED_MAX: usize = 1_000;
/// Segments within this many seconds of a trace are always in the lookback window.
pub const NEAR_SECONDS: u64 = 3_600;
/// With at most this many hashes, a look-up needs little memory, and all segments are asked at once.
pub(crate) const FEW_HASHES: usize = 4;
const SEGMENTS_AT_ONCE: usize = 16;

/// A trace that is looked for.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TimedTrace {
    /// Its id.
    pub id: u128,
    /// The Unix seconds that its known spans touch.
    pub seconds: Range<u64>,
}

impl TimedTrace {
    fn near_seconds(&self) -> Range<u64> {
        let Range { start, end } = self.seconds;
        start.saturating_sub(NEAR_SECONDS)..end.saturating_add(NEAR_SECONDS)
    }
}

/// The result of comparing traces with the segments in the lookback window.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Lookback {
    /// Traces with the serials of blocks that may have them, ascending. Only hashes were compared,
    /// and the rows may be hidden.
    pub candidates: Vec<(u128, u64)>,
    /// All traces were compared with all blocks from this serial on. 0 means with all.
    pub compared_from: u64,
    /// The seconds of the unreadable segments. They were skipped, as if they were beyond the lookback window.
    pub unread: Ranges,
}

impl Lookback {
    /// Returns the traces that may have parts in an unreadable segment, each with the seconds to search later.
    /// The caller adds them to [`Manifest::split`]. This returns only as many as fit into half of that list.
    pub fn doubtful(&self, traces: &[TimedTrace], manifest: &Manifest) -> Vec<(u128, Ranges)> {
        let near = traces.iter().filter(|it| self.unread.overlaps(&it.near_seconds()));
        let seconds = |it: &TimedTrace| self.unread.common(&Ranges::from_iter([it.near_seconds()]));
        let room = (LISTED_MAX / 2).saturating_sub(manifest.split.len());
        near.take(room).map(|it| (it.id, seconds(it))).collect()
    }
}

/// The result of a look-up that goes on without the segments that are unreadable or archived.
#[derive(Debug, Default)]
pub struct Holders {
    /// The row groups in the other segments, ascending.
    pub found: Vec<CandidateRowGroup>,
    /// The skipped segments, each with its error.
    pub unreadable: Vec<(Arc<IndexSegment>, Error)>,
}

/// A row group that may have a trace.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct CandidateRowGroup {
    /// The hash of the trace.
    pub hash: u64,
    /// The serial of the block, which is not dropped.
    pub serial: u64,
    /// The number of the row group in its block.
    pub group: u32,
}

/// Returns the serial from which on all blocks are in the lookback window of every trace. 0 means all blocks.
pub fn first_in_lookback(manifest: &Manifest, lookback_bytes: u64) -> u64 {
    let mut newest_first: Vec<&Arc<IndexSegment>> = manifest.segments.iter().collect();
    newest_first.sort_by_key(|segment| std::cmp::Reverse(end_of(segment)));
    let mut bytes = 0;
    let far = newest_first.into_iter().find(|segment| {
        bytes += segment.traces.iter().map(|part| part.postings.bytes).sum::<u64>();
        bytes > lookback_bytes
    });
    far.map_or(0, |segment| end_of(segment))
}

/// Returns true if a query over `segments` may see unmerged parts of a trace. Its unindexed spans were
/// compared with all blocks from serial `compared_from` on, which is 0 if it has none.
pub fn may_miss_splits(
    manifest: &Manifest,
    segments: &[Arc<IndexSegment>],
    compared_from: u64,
) -> bool {
    let compared_from = segments.iter().map(|it| it.compared_from).fold(compared_from, u64::max);
    let is_uncompared =
        |it: &Arc<IndexSegment>| it.serials.hull().is_some_and(|own| own.start < compared_from);
    manifest.split.len() >= LISTED_MAX
        || segments.iter().any(|it| it.suspects.is_some() || is_uncompared(it))
}

/// Returns the serial after the last one of a segment.
fn end_of(segment: &IndexSegment) -> u64 {
    segment.serials.hull().map_or(0, |serials| serials.end)
}

/// Compares `traces` with the segments in the lookback window. Errors: those of [`IndexSegments::find`].
pub async fn copies_in_lookback(
    segments: &IndexSegments,
    tenant: &TenantId,
    manifest: &Manifest,
    lookback_bytes: u64,
    traces: &[TimedTrace],
) -> Result<Lookback> {
    copies_since(segments, tenant, manifest, lookback_bytes, 0, traces).await
}

/// Works like [`copies_in_lookback`], but leaves out segments that have only serials below `from_serial`.
pub async fn copies_since(
    segments: &IndexSegments,
    tenant: &TenantId,
    manifest: &Manifest,
    lookback_bytes: u64,
    from_serial: u64,
    traces: &[TimedTrace],
) -> Result<Lookback> {
    let mut hashed: Vec<(u64, &TimedTrace)> =
        traces.iter().map(|trace| (trace_hash(trace.id), trace)).collect();
    hashed.sort_unstable_by_key(|(hash, _)| *hash);
    let all: Arc<[u64]> = distinct(hashed.iter().map(|(hash, _)| *hash));
    let (compared_from, mut questions) = (first_in_lookback(manifest, lookback_bytes), Vec::new());
    for segment in &manifest.segments {
        for part in segment.traces.iter().filter(|_| end_of(segment) > from_serial) {
            let is_near = |it: &&(u64, &TimedTrace)| part.times.overlaps(&it.1.near_seconds());
            let near = || distinct(hashed.iter().filter(is_near).map(|(hash, _)| *hash));
            questions.push((
                segment,
                part,
                if end_of(segment) <= compared_from { near() } else { all.clone() },
            ));
        }
    }
    let mut candidates = Vec::new();
    let Holders { found, unreadable } = ask(segments, tenant, questions, all.len()).await?;
    let compared_from = unreadable.iter().map(|(it, _)| end_of(it)).fold(compared_from, u64::max);
    for CandidateRowGroup { hash, serial, .. } in found {
        let from = hashed.partition_point(|(own, _)| *own < hash);
        let same = hashed[from..].iter().take_while(|(own, _)| *own == hash);
        candidates.extend(same.map(|(_, trace)| (trace.id, serial)));
    }
    candidates.sort_unstable();
    candidates.dedup();
    let unread = unreadable.iter().flat_map(|(it, _)| it.times.ranges().to_vec()).collect();
    Ok(Lookback { candidates, compared_from, unread })
}

/// Returns each of `hashes` with the serials of the blocks of `asked` that may have such a trace.
/// Errors: those of [`IndexSegments::find`].
pub async fn holders_of_hashes(
    segments: &IndexSegments,
    tenant: &TenantId,
    asked: &[Arc<IndexSegment>],
    hashes: &[u64],
) -> Result<Vec<(u64, u64)>> {
    let Holders { found: holders, mut unreadable } =
        holders(segments, tenant, asked, hashes).await?;
    if let Some((_, error)) = unreadable.pop() {
        return Err(error);
    }
    let mut found: Vec<(u64, u64)> = holders.iter().map(|it| (it.hash, it.serial)).collect();
    found.dedup();
    Ok(found)
}

/// Returns the row groups of `asked` that may have a trace with one of `hashes`, ascending. Cost for
/// one hash: two requests in a row per segment, and one more in those that have it. Errors: those of
/// [`IndexSegments::find`].
pub async fn holders(
    segments: &IndexSegments,
    tenant: &TenantId,
    asked: &[Arc<IndexSegment>],
    hashes: &[u64],
) -> Result<Holders> {
    let mut sorted = hashes.to_vec();
    sorted.sort_unstable();
    let all = distinct(sorted.into_iter());
    let mut questions = Vec::new();
    for segment in asked {
        questions.extend(segment.traces.iter().map(|part| (segment, part, all.clone())));
    }
    ask(segments, tenant, questions, all.len()).await
}

fn distinct(ascending: impl Iterator<Item = u64>) -> Arc<[u64]> {
    let mut hashes: Vec<u64> = ascending.collect();
    hashes.dedup();
    hashes.into()
}

/// A part of a segment's traces, and the hashes to look up in it.
type Question<'a> = (&'a Arc<IndexSegment>, &'a TracePart, Arc<[u64]>);

/// Looks up hashes in parts of segments. No question has more than `hashes_max` hashes.
async fn ask(
    segments: &IndexSegments,
    tenant: &TenantId,
    questions: Vec<Question<'_>>,
    hashes_max: usize,
) -> Result<Holders> {
    let at_once = if hashes_max <= FEW_HASHES { questions.len().max(1) } else { SEGMENTS_AT_ONCE };
    let mut asking = Vec::new();
    for (segment, part, hashes) in questions {
        let answer = async move {
            let found = segments.find(tenant, segment, &part.postings, &hashes).await?;
            let mut holders = Vec::new();
            if found.is_empty() {
                return Ok(holders);
            }
            let blocks = segments.blocks(tenant, segment).await?;
            for posting in found {
                if let Some((block, group)) = blocks.by_group(posting.group)
                    && !segment.dropped.contains(block.serial)
                {
                    holders.push(CandidateRowGroup {
                        hash: posting.hash,
                        serial: block.serial,
                        group,
                    });
                }
            }
            Ok::<_, Error>(holders)
        };
        asking.push(answer.map(move |answer| (segment, answer)).boxed());
    }
    let (mut answers, mut holders) =
        (stream::iter(asking).buffer_unordered(at_once), Holders::default());
    while let Some((segment, answer)) = answers.next().await {
        match answer {
            Err(error) if error.kind() == ErrorKind::Unreadable => {
                holders.unreadable.push((segment.clone(), error))
            }
            answer => holders.found.extend(answer?),
        }
    }
    holders.found.sort_unstable();
    Ok(holders)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::manifest::SplitTrace;

    #[test]
    fn traces_near_an_unreadable_segment_fill_at_most_half_of_the_list() {
        let unread = Ranges::of(10_000..20_000);
        let lookback = Lookback { unread, ..Lookback::default() };
        let at = |id, second| TimedTrace { id, seconds: second..second + 1 };
        let mut manifest = Manifest::empty();
        let found = lookback.doubtful(&[at(1, 23_599), at(2, 23_600)], &manifest);
        assert_eq!(found, [(1, Ranges::of([19_999]))]);

        let many: Vec<TimedTrace> = (0..600).map(|id| at(id, 15_000)).collect();
        let listed = SplitTrace {
            id: 1_000,
            times: Ranges::default(),
            arrived_unix_nano: 0,
            distinct_spans: None,
            large_bytes: None,
            is_deduplicated: false,
        };
        for (count, room) in [(0, 500), (499, 1), (LISTED_MAX, 0)] {
            manifest.split = vec![listed.clone(); count];
            assert_eq!(lookback.doubtful(&many, &manifest).len(), room, "{count} listed");
        }
    }
}
