//! Finds the settled blocks that may have spans of some traces.
//!
//! Comparing each new trace with a month of periods would read gigabytes. So a trace is compared with
//! the periods **in reach**: those within an hour of its own times, and the newest ones up to a
//! number of bytes. A join compares with the others later.

use std::{ops::Range, sync::Arc};

use futures::{FutureExt, StreamExt, TryStreamExt, stream};
use skein_base::{
    error::{Error, Result},
    tenant::TenantId,
};

use super::{
    period::{Periods, trace_hash},
    root::{Period, Root, TracePart},
};

/// The bytes of `traces` with which every new trace is compared. They are enough for a billion spans.
pub const REACH_BYTES: u64 = 256 << 20;
/// Periods within this many seconds of a trace are always in reach.
const NEAR_SECONDS: u64 = 3_600;
/// With at most this many hashes, a look-up needs little memory, and all periods are asked at once.
const FEW_HASHES: usize = 4;
const PERIODS_AT_ONCE: usize = 16;

/// A trace that is looked for.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TimedTrace {
    /// Its id.
    pub id: u128,
    /// The Unix seconds that its known spans touch.
    pub seconds: Range<u64>,
}

/// The result of comparing traces with the periods in reach.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Reach {
    /// Traces with the serials of blocks that may have them, ascending. Only hashes were compared,
    /// and the rows may be hidden.
    pub candidates: Vec<(u128, u64)>,
    /// All traces were compared with all blocks from this serial on. 0 means with all.
    pub compared_from: u64,
}

/// A row group that may have a trace.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Holder {
    /// The hash of the trace.
    pub hash: u64,
    /// The serial of the block, which is not dropped.
    pub serial: u64,
    /// The number of the row group in its block.
    pub group: u32,
}

/// Returns the serial from which on all blocks are in reach of every trace. 0 means all blocks.
pub fn first_in_reach(root: &Root, reach_bytes: u64) -> u64 {
    let mut newest_first: Vec<&Arc<Period>> = root.periods.iter().collect();
    newest_first.sort_by_key(|period| std::cmp::Reverse(end_of(period)));
    let mut bytes = 0;
    let far = newest_first.into_iter().find(|period| {
        bytes += period.traces.iter().map(|part| part.postings.bytes).sum::<u64>();
        bytes > reach_bytes
    });
    far.map_or(0, |period| end_of(period))
}

/// Returns the serial after the last one of a period.
fn end_of(period: &Period) -> u64 {
    period.serials.hull().map_or(0, |serials| serials.end)
}

/// Compares `traces` with the periods in reach. Errors: those of [`Periods::find`].
pub async fn copies_in_reach(
    periods: &Periods,
    tenant: &TenantId,
    root: &Root,
    reach_bytes: u64,
    traces: &[TimedTrace],
) -> Result<Reach> {
    copies_since(periods, tenant, root, reach_bytes, 0, traces).await
}

/// Works like [`copies_in_reach`], but leaves out periods that have only serials below `from_serial`.
pub async fn copies_since(
    periods: &Periods,
    tenant: &TenantId,
    root: &Root,
    reach_bytes: u64,
    from_serial: u64,
    traces: &[TimedTrace],
) -> Result<Reach> {
    let mut hashed: Vec<(u64, &TimedTrace)> =
        traces.iter().map(|trace| (trace_hash(trace.id), trace)).collect();
    hashed.sort_unstable_by_key(|(hash, _)| *hash);
    let all: Arc<[u64]> = distinct(hashed.iter().map(|(hash, _)| *hash));
    let (compared_from, mut questions) = (first_in_reach(root, reach_bytes), Vec::new());
    for period in &root.periods {
        for part in period.traces.iter().filter(|_| end_of(period) > from_serial) {
            let is_near = |(_, trace): &&(u64, &TimedTrace)| {
                let Range { start, end } = trace.seconds;
                let near = start.saturating_sub(NEAR_SECONDS)..end.saturating_add(NEAR_SECONDS);
                part.times.overlaps(&near)
            };
            let near = || distinct(hashed.iter().filter(is_near).map(|(hash, _)| *hash));
            questions.push((
                period,
                part,
                if end_of(period) <= compared_from { near() } else { all.clone() },
            ));
        }
    }
    let mut candidates = Vec::new();
    for Holder { hash, serial, .. } in ask(periods, tenant, questions, all.len()).await? {
        let from = hashed.partition_point(|(own, _)| *own < hash);
        let same = hashed[from..].iter().take_while(|(own, _)| *own == hash);
        candidates.extend(same.map(|(_, trace)| (trace.id, serial)));
    }
    candidates.sort_unstable();
    candidates.dedup();
    Ok(Reach { candidates, compared_from })
}

/// Returns each of `hashes` with the serials of the blocks of `asked` that may have such a trace.
/// Errors: those of [`Periods::find`].
pub async fn holders_of_hashes(
    periods: &Periods,
    tenant: &TenantId,
    asked: &[Arc<Period>],
    hashes: &[u64],
) -> Result<Vec<(u64, u64)>> {
    let holders = holders(periods, tenant, asked, hashes).await?;
    let mut found: Vec<(u64, u64)> = holders.iter().map(|it| (it.hash, it.serial)).collect();
    found.dedup();
    Ok(found)
}

/// Returns the row groups of `asked` that may have a trace with one of `hashes`, ascending. Cost for
/// one hash: two requests in a row per period, and one more in those that have it. Errors: those of
/// [`Periods::find`].
pub async fn holders(
    periods: &Periods,
    tenant: &TenantId,
    asked: &[Arc<Period>],
    hashes: &[u64],
) -> Result<Vec<Holder>> {
    let mut sorted = hashes.to_vec();
    sorted.sort_unstable();
    let all = distinct(sorted.into_iter());
    let mut questions = Vec::new();
    for period in asked {
        questions.extend(period.traces.iter().map(|part| (period, part, all.clone())));
    }
    ask(periods, tenant, questions, all.len()).await
}

fn distinct(ascending: impl Iterator<Item = u64>) -> Arc<[u64]> {
    let mut hashes: Vec<u64> = ascending.collect();
    hashes.dedup();
    hashes.into()
}

/// A part of a period's traces, and the hashes to look up in it.
type Question<'a> = (&'a Arc<Period>, &'a TracePart, Arc<[u64]>);

/// Looks up hashes in parts of periods. No question has more than `hashes_max` hashes.
async fn ask(
    periods: &Periods,
    tenant: &TenantId,
    questions: Vec<Question<'_>>,
    hashes_max: usize,
) -> Result<Vec<Holder>> {
    let at_once = if hashes_max <= FEW_HASHES { questions.len().max(1) } else { PERIODS_AT_ONCE };
    let mut asking = Vec::new();
    for (period, part, hashes) in questions {
        let answer = async move {
            let found = periods.find(tenant, period, &part.postings, &hashes).await?;
            let mut holders = Vec::new();
            if found.is_empty() {
                return Ok(holders);
            }
            let blocks = periods.blocks(tenant, period).await?;
            for posting in found {
                if let Some((block, group)) = blocks.by_group(posting.group)
                    && !period.dropped.contains(block.serial)
                {
                    holders.push(Holder { hash: posting.hash, serial: block.serial, group });
                }
            }
            Ok::<_, Error>(holders)
        };
        asking.push(answer.boxed());
    }
    let mut holders: Vec<Holder> =
        stream::iter(asking).buffer_unordered(at_once).try_concat().await?;
    holders.sort_unstable();
    Ok(holders)
}
