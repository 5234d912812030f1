//! The report of a settle or a join, and its effect on the root. The report is JSON, and ends the
//! object of the job's period.

use std::{collections::HashSet, sync::Arc};

use object_store::ObjectStore;
use serde::{Deserialize, Serialize};
use skein_base::error::{Error, Result};
use skein_catalog::{
    BlockMeta,
    period::{PeriodWriter, period_path},
    ranges::Ranges,
    root::{Period, RecentBlock, Root, ScatteredTrace, Totals},
};
use skein_spans::BlockId;

use super::Job;

/// The report of a settle or a join.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Outcome {
    /// The id of the job.
    pub(super) id: BlockId,
    /// The epoch of the root that the job has read.
    pub(super) epoch: BlockId,
    pub(super) change: Change,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(super) enum Change {
    Settled(Settled),
    Joined(Joined),
}

/// The result of a settle.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct Settled {
    /// The `next_serial` of the root that the job has read.
    pub(super) first_serial: u64,
    /// None if the settle adds no block.
    pub(super) period: Option<Period>,
    /// The new blocks that need no settling any more.
    pub(super) blocks: Vec<BlockId>,
    /// The serial and the id of each patch.
    pub(super) patches: Vec<(u64, BlockId)>,
    /// The wholly hidden blocks. Those that were settled before have a serial.
    pub(super) emptied: Vec<(Option<u64>, Arc<BlockMeta>)>,
    /// The new [`Root::scattered`].
    pub(super) scattered: Vec<ScatteredTrace>,
    /// The periods whose suspects were examined.
    pub(super) examined: Vec<BlockId>,
    pub(super) unreadable: Vec<(BlockId, String)>,
}

/// The result of a join.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct Joined {
    /// The id of each input, and true if it was cut.
    pub(super) inputs: Vec<(BlockId, bool)>,
    /// The new period, without `dropped` and `totals`.
    pub(super) period: Period,
}

/// The effect of an [`Outcome`].
#[derive(Debug, Clone)]
pub struct Applied {
    /// The root to write. It still has the `write` of the old one.
    pub root: Root,
    /// The blocks that are no longer unsettled, also those among `retired`. They are in
    /// [`Root::recent`].
    pub settled: Vec<BlockId>,
    /// The wholly hidden blocks. Mark them after the metas of the patches are written.
    pub retired: Vec<Arc<BlockMeta>>,
    /// The objects of periods that the new root does not name. Queries may still read them.
    pub removed_periods: Vec<BlockId>,
}

impl Outcome {
    /// Reads the report of a settle or a join that has succeeded. Errors: those of the store, `Data`.
    pub async fn read(store: &dyn ObjectStore, job: &Job) -> Result<Self> {
        let report = PeriodWriter::read_report(store, &job.tenant, job.id).await?;
        serde_json::from_slice(&report).map_err(|e| {
            let path = period_path(&job.tenant, job.id);
            Error::data(format!("the report in {path} is damaged")).with_source(e)
        })
    }

    /// Ends the object of the period with this report.
    pub(super) async fn write(&self, out: PeriodWriter) -> Result<()> {
        let report = serde_json::to_vec(self)
            .map_err(|e| Error::internal("writing the report of a job").with_source(e))?;
        out.finish(&report).await
    }

    /// Returns the effect of the job on `root`. Returns None if the job is refused: the epoch has
    /// changed, another settle came first, or an input of a join was removed or cut meanwhile. A job
    /// that was applied before is refused too, and then its patches are in use.
    pub fn apply(&self, root: &Root, now_unix_nano: u64) -> Option<Applied> {
        if root.epoch != self.epoch {
            return None;
        }
        match &self.change {
            Change::Settled(settled) => settled.apply(self.id, root, now_unix_nano),
            Change::Joined(joined) => joined.apply(root),
        }
    }

    /// Returns the patches that the job has written. They have no `meta.json` yet.
    pub fn patches(&self) -> Vec<BlockId> {
        match &self.change {
            Change::Settled(settled) => settled.patches.iter().map(|&(_, id)| id).collect(),
            Change::Joined(_) => Vec::new(),
        }
    }

    /// Returns the new blocks that are damaged, each with the reason. They stay unsettled.
    pub fn unreadable(&self) -> &[(BlockId, String)] {
        match &self.change {
            Change::Settled(settled) => &settled.unreadable,
            Change::Joined(_) => &[],
        }
    }
}

impl Settled {
    fn apply(&self, job: BlockId, root: &Root, now_unix_nano: u64) -> Option<Applied> {
        if root.next_serial != self.first_serial {
            return None;
        }
        let mut root = root.clone();
        let mut retired = Vec::new();
        for (serial, meta) in &self.emptied {
            if serial.is_none_or(|serial| drop_block(&mut root, serial, meta)) {
                retired.push(meta.clone());
            }
        }
        for period in root.periods.iter_mut().filter(|it| self.examined.contains(&it.id)) {
            Arc::make_mut(period).suspects = None;
        }
        let mut removed_periods = Vec::new();
        match &self.period {
            Some(period) => {
                root.next_serial = period.serials.hull()?.end;
                root.periods.push(Arc::new(period.clone()));
            }
            // The object has only the report.
            None => removed_periods.push(job),
        }
        let patches = Ranges::of(self.patches.iter().map(|&(serial, _)| serial));
        root.unpublished = root.unpublished.with(&patches);
        root.scattered.clone_from(&self.scattered);
        let settled: HashSet<BlockId> = self.blocks.iter().copied().collect();
        root.recent.retain(|recent| !settled.contains(&recent.id));
        let recent = |&id: &BlockId| RecentBlock { id, since_unix_nano: now_unix_nano };
        root.recent.extend(self.blocks.iter().map(recent));
        Some(Applied { root, settled: self.blocks.clone(), retired, removed_periods })
    }
}

/// Drops a wholly hidden block from its period. Returns false if retention has dropped it already.
fn drop_block(root: &mut Root, serial: u64, meta: &BlockMeta) -> bool {
    let period = root.periods.iter_mut().find(|period| period.serials.contains(serial));
    let Some(period) = period.filter(|period| !period.dropped.contains(serial)) else {
        return false;
    };
    let period = Arc::make_mut(period);
    period.dropped = period.dropped.with(&Ranges::of([serial]));
    period.totals = period.totals.minus(Totals::of(meta));
    true
}

impl Joined {
    fn apply(&self, root: &Root) -> Option<Applied> {
        // A settle may have dropped blocks of the inputs while the join was running.
        let mut period = self.period.clone();
        for &(id, was_cut) in &self.inputs {
            let input = root.periods.iter().find(|it| it.id == id && it.is_cut == was_cut)?;
            period.dropped = period.dropped.with(&input.dropped);
            period.totals = period.totals.plus(input.totals);
        }
        let removed_periods: Vec<BlockId> = self.inputs.iter().map(|&(id, _)| id).collect();
        let mut root = root.clone();
        root.periods.retain(|period| !removed_periods.contains(&period.id));
        root.periods.push(Arc::new(period));
        root.periods.sort_by_key(|period| period.serials.hull().map(|serials| serials.start));
        Some(Applied { root, settled: Vec::new(), retired: Vec::new(), removed_periods })
    }
}
