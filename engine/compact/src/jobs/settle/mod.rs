//! A settle: looks at each new block once, and writes a period that describes them.
//!
//! | step | module | job |
//! |---|---|---|
//! | 1 | `intake` | reads and opens as many new blocks as fit the memory |
//! | 2 | `scattered` | finds the traces that lie in several blocks, from indexes alone |
//! | 3 | `small` | chooses the blocks that are merged |
//! | 4 | `patches` | copies the traces of steps 2 and 3 to patches; their old rows become hidden |
//! | 5 | `survey` | reads all blocks of the period, and writes its sections |
//! | | `holders` | the blocks that a settle looks at, and pieces of traces in them |
//! | | `reading` | opens and reads blocks, and records damage |
//! | | `entries` | collects and sorts postings |
//!
//! If a step finds a damaged block, the settle deletes its patches and begins again without it.

mod entries;
mod holders;
mod intake;
mod patches;
mod reading;
mod scattered;
mod small;
mod survey;

use std::{collections::BTreeMap, sync::Arc};

use skein_base::{
    error::{Error, Result},
    tenant::TenantId,
};
use skein_catalog::{
    BlockMeta, WalRange,
    meta::is_disk_full,
    period::{Blocks, HiddenRows, PeriodWriter, Periods, SettledBlock},
    ranges::Ranges,
    root::{Period, Root, Totals},
};
use skein_spans::BlockId;

use self::{
    holders::{Holders, Piece},
    patches::Patches,
    reading::BlockReads,
    scattered::Search,
    survey::{Correction, Member},
};
use super::{
    HIDES_MAX, Job, JobLimits, JobRunner, Outcome, PERIOD_TIMES_MAX,
    outcome::{Change, Settled},
};

/// How often a settle begins again, besides once per new block.
const FURTHER_ATTEMPTS_MAX: usize = 32;

/// The facts that all steps of a settle need.
struct Settle<'a> {
    runner: &'a JobRunner,
    job: &'a Job,
    tenant: &'a TenantId,
    root: &'a Root,
    limits: JobLimits,
    periods: Arc<Periods>,
    reads: Arc<BlockReads>,
    /// The length of the arrival windows in which small blocks are merged. None if they are not.
    merged_window_nanos: Option<u64>,
}

/// The end of one attempt.
enum Ending {
    /// Only the report is not written yet.
    Prepared(Box<(Settled, PeriodWriter)>),
    /// These blocks are not new.
    SettledBefore(Vec<BlockId>),
    /// The postings of the blocks need too much memory.
    TooLarge,
}

/// Settles `blocks`, or the first of them. Errors: those of the store; `Data` for a damaged period.
pub(super) async fn run(
    runner: &JobRunner,
    job: &Job,
    root: &Root,
    blocks: &[BlockId],
    merged_window_nanos: Option<u64>,
) -> Result<()> {
    let settle = Settle {
        runner,
        job,
        tenant: &job.tenant,
        root,
        limits: runner.limits,
        periods: runner.periods(),
        reads: Arc::new(BlockReads::new(runner)),
        merged_window_nanos,
    };
    let mut new = intake::take(&settle, blocks).await?;
    let mut settled_before = Vec::new();
    for _ in 0..blocks.len() + FURTHER_ATTEMPTS_MAX {
        new.retain(|meta| !settle.reads.is_damaged(meta.id) && !settled_before.contains(&meta.id));
        let damaged_before = settle.reads.damaged_count();
        let mut patches = Patches::new(&settle);
        let ending = settle.attempt(&new, &mut patches).await;
        if !matches!(ending, Ok(Ending::Prepared(_))) {
            settle.reads.forget(&patches.ids());
            patches.discard().await;
        }
        match ending {
            Ok(Ending::Prepared(prepared)) => {
                let (mut settled, out) = *prepared;
                settled.blocks.extend(settled_before);
                settled.unreadable = settle.reads.damage_among(blocks);
                settle.reads.close(&settled.blocks);
                runner.release_after(spans_of(&new)).await;
                return settle.report(settled, out, patches).await;
            }
            Ok(Ending::SettledBefore(ids)) => settled_before.extend(ids),
            Ok(Ending::TooLarge) => {
                let later: Vec<BlockId> = new.drain(new.len() / 2..).map(|meta| meta.id).collect();
                settle.reads.close(&later);
            }
            Err(_) if settle.reads.damaged_count() > damaged_before => {}
            Err(error) => return Err(error),
        }
    }
    Err(Error::data(format!("too many blocks of tenant {} are damaged", job.tenant)))
}

impl Settle<'_> {
    async fn attempt(&self, new: &[Arc<BlockMeta>], patches: &mut Patches) -> Result<Ending> {
        let mut holders = Holders::of_new(new);
        let mut found = match scattered::find(self, &mut holders).await? {
            Search::Found(found) => found,
            Search::SettledBefore(ids) => return Ok(Ending::SettledBefore(ids)),
        };
        self.runner.release_after(spans_of(new)).await;
        let mut moved = std::mem::take(&mut found.traces);
        let merged = small::choose(self, &mut holders, &hidden_by(&moved)).await?;
        // Two periods that have not been compared yet may share a trace. If its part moves out of
        // one of them, only the new period can still find the other part.
        let is_uncompared = self.root.periods.iter().any(|period| period.compared_from > 0);
        if is_uncompared && merged.holders.iter().any(|&at| holders[at].serial.is_some()) {
            found.compared_from = self.root.next_serial;
        }
        moved.extend(merged.pieces.into_iter().map(|piece| vec![piece]));
        let hidden = hidden_by(&moved);
        let mut written = patches.write(self, &holders, moved).await?;

        // Only a patch can take over the `wal` of a block, even of one without spans.
        let is_emptied = |at: usize| {
            let is_touched = hidden.contains_key(&at) || merged.holders.contains(&at);
            is_touched && !written.is_empty() && holders[at].visible_spans(hidden.get(&at)) == 0
        };
        let (emptied, staying): (Vec<usize>, Vec<usize>) =
            (0..holders.len()).partition(|&at| is_emptied(at));
        if let Some(last) = written.last_mut() {
            let metas = || emptied.iter().map(|&at| &holders[at].meta);
            last.replaces = metas().map(|meta| meta.id).collect();
            last.wal = WalRange::merge(metas().flat_map(|meta| meta.wal.clone()).collect());
        }

        let (mut members, mut corrections) = (Vec::new(), Vec::new());
        let mut hidden_rows = HiddenRows::default();
        for at in staying.into_iter().filter(|&at| holders[at].serial.is_none()) {
            let serial = self.root.next_serial + members.len() as u64;
            let hidden = hidden.get(&at).cloned().unwrap_or_default();
            if !hidden.is_empty() {
                hidden_rows.0.insert(serial, hidden.clone());
            }
            members.push(Member {
                serial,
                meta: holders[at].meta.clone(),
                hidden,
                is_patch: false,
            });
        }
        for meta in written {
            let (serial, meta) = (self.root.next_serial + members.len() as u64, Arc::new(meta));
            members.push(Member { serial, meta, hidden: Ranges::default(), is_patch: true });
        }
        for (at, rows) in hidden {
            let Some(serial) = holders[at].serial else { continue };
            hidden_rows.0.insert(serial, rows.clone());
            if holders[at].in_rollup {
                corrections.push(Correction { serial, meta: holders[at].meta.clone(), rows });
            }
        }

        let mut out = PeriodWriter::new(self.runner.store.clone(), self.tenant, self.job.id);
        let mut period = None;
        if !members.is_empty() {
            let surveyed = survey::read(self, &members, &corrections, new.len() > 1).await?;
            let Some(surveyed) = surveyed else { return Ok(Ending::TooLarge) };
            let (sections, blocks);
            (sections, blocks, out) = surveyed.write(self, &members, out).await?;
            let sections = Period { compared_from: found.compared_from, ..sections };
            period = Some(self.describe(sections, &blocks, &hidden_rows, &mut out)?);
        }
        let of_patch = |member: &Member| member.is_patch.then_some((member.serial, member.meta.id));
        let of_emptied = |&at: &usize| (holders[at].serial, holders[at].meta.clone());
        let settled = Settled {
            first_serial: self.root.next_serial,
            period,
            blocks: new.iter().map(|meta| meta.id).collect(),
            patches: members.iter().filter_map(of_patch).collect(),
            emptied: emptied.iter().map(of_emptied).collect(),
            scattered: found.listed,
            examined: found.examined,
            unreadable: Vec::new(),
        };
        Ok(Ending::Prepared(Box::new((settled, out))))
    }

    /// Appends the sections `blocks` and `hidden`, and adds them and their sums to `period`.
    fn describe(
        &self,
        period: Period,
        blocks: &Blocks,
        hidden: &HiddenRows,
        out: &mut PeriodWriter,
    ) -> Result<Period> {
        let all: &[Arc<SettledBlock>] = &blocks.blocks;
        let arrivals = || all.iter().map(|block| block.meta.created_unix_nano);
        let times: Ranges = all.iter().flat_map(|block| block.times.ranges().to_vec()).collect();
        let totals = all.iter().map(|block| Totals::of(&block.meta));
        Ok(Period {
            id: self.job.id,
            first_arrival_unix_nano: arrivals().min().unwrap_or_default(),
            last_arrival_unix_nano: arrivals().max().unwrap_or_default(),
            serials: Ranges::of(all.iter().map(|block| block.serial)),
            times: times.coarsened(PERIOD_TIMES_MAX),
            hides: Ranges::of(hidden.0.keys().copied()).coarsened(HIDES_MAX),
            totals: totals.fold(Totals::default(), Totals::plus),
            blocks: out.append(&blocks.encode()?),
            hidden: if hidden.0.is_empty() { None } else { Some(out.append(&hidden.encode()?)) },
            ..period
        })
    }

    async fn report(
        &self,
        settled: Settled,
        out: PeriodWriter,
        mut patches: Patches,
    ) -> Result<()> {
        let emptied: Vec<_> = settled.emptied.iter().map(|(_, meta)| meta.clone()).collect();
        let outcome =
            Outcome { id: self.job.id, epoch: self.root.epoch, change: Change::Settled(settled) };
        // From here on the report may reach the store, whatever this process hears of the request.
        patches.keep();
        if let Err(error) = outcome.write(out).await {
            if is_disk_full(&error) {
                patches.discard().await;
            }
            return Err(error);
        }
        if let Some(sum) = patches.sum() {
            self.runner.metrics.add_merge(&emptied, &sum);
        }
        Ok(())
    }
}

fn spans_of(blocks: &[Arc<BlockMeta>]) -> u64 {
    blocks.iter().map(|meta| meta.total_spans).sum()
}

/// Returns the rows of these traces, by the position of their holder.
fn hidden_by(traces: &[Vec<Piece>]) -> BTreeMap<usize, Ranges> {
    let mut rows: BTreeMap<usize, Vec<_>> = BTreeMap::new();
    for piece in traces.iter().flatten() {
        rows.entry(piece.holder).or_default().push(piece.rows.clone());
    }
    rows.into_iter().map(|(holder, rows)| (holder, rows.into_iter().collect())).collect()
}
