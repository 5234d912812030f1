//! A join: makes one period of several. It reads only their sections, and writes no block. So it may
//! run beside a settle.
//!
//! | module | job |
//! |---|---|
//! | `postings` | merges `traces` and `values` as sorted streams |
//! | `comparison` | finds the traces that the inputs may share with periods beyond reach |

mod comparison;
mod postings;

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use skein_base::{
    error::{Error, Result},
    tenant::TenantId,
};
use skein_catalog::{
    period::{
        Blocks, HiddenRows, PeriodWriter, Periods, Postings, SettledBlock, SettledColumn,
        TRACE_HASH_BITS, VALUE_HASH_BITS,
    },
    ranges::Ranges,
    root::{Period, Root, TracePart},
};
use skein_spans::BlockId;
use skein_summary::{columns::join_columns, names::join_names, rollup::join_rollups};

use self::postings::MergedPostings;
use super::{
    HIDES_MAX, Job, JobRunner, Outcome, PERIOD_TIMES_MAX,
    outcome::{Change, Joined},
    suspects,
};

/// The facts that all steps of a join need.
struct Join<'a> {
    tenant: &'a TenantId,
    root: &'a Root,
    periods: Arc<Periods>,
    /// The inputs in the order of the root, each with its blocks.
    inputs: Vec<(Arc<Period>, Arc<Blocks>)>,
}

/// Joins the periods `ids`. Errors: those of the store; `NotFound` if the root lacks one of them;
/// `Data` for a damaged period.
pub(super) async fn run(runner: &JobRunner, job: &Job, root: &Root, ids: &[BlockId]) -> Result<()> {
    let (tenant, periods) = (&job.tenant, runner.periods());
    let inputs: Vec<Arc<Period>> =
        root.periods.iter().filter(|period| ids.contains(&period.id)).cloned().collect();
    if inputs.is_empty() || inputs.len() != ids.iter().collect::<BTreeSet<_>>().len() {
        return Err(Error::not_found(format!("tenant {tenant} lacks one of the periods {ids:?}")));
    }
    let mut join = Join { tenant, root, periods: periods.clone(), inputs: Vec::new() };
    for input in &inputs {
        join.inputs.push((input.clone(), periods.blocks(tenant, input).await?));
    }
    let mut out = PeriodWriter::new(runner.store.clone(), tenant, job.id);
    let folded = join.folded();
    let counts = join_rollups(&periods, tenant, &inputs, &folded, &mut out).await?;
    let in_rollup = if counts.rollup.is_some() { folded } else { Ranges::default() };
    let names = if inputs.iter().any(|input| input.is_cut) {
        None
    } else {
        join_names(&periods, tenant, &inputs, &mut out).await?
    };

    let serials = union(&inputs, |input| &input.serials);
    let mut hidden = join.hidden_rows().await?;
    let blocks = join.blocks(&in_rollup, &hidden);
    // The rows of a dropped block of another period stay too. They tell a later join that this
    // block is wholly hidden, and queries that the period has corrections for it.
    hidden.0.retain(|&serial, _| {
        if serials.contains(serial) {
            blocks.by_serial(serial).is_some()
        } else {
            root.period_of(serial).is_some()
        }
    });
    let traces = join.write_traces(&blocks, &mut out).await?;
    let values = join.write_values(&blocks, &mut out).await?;
    let found = comparison::suspects(&join, runner.limits.job_bytes()).await?;

    let first_arrival = inputs.iter().map(|input| input.first_arrival_unix_nano).min();
    let last_arrival = inputs.iter().map(|input| input.last_arrival_unix_nano).max();
    let period = Period {
        id: job.id,
        first_arrival_unix_nano: first_arrival.unwrap_or_default(),
        last_arrival_unix_nano: last_arrival.unwrap_or_default(),
        joins: inputs.iter().map(|input| input.joins).max().unwrap_or_default().saturating_add(1),
        serials,
        times: union(&inputs, |input| &input.times).coarsened(PERIOD_TIMES_MAX),
        hides: Ranges::of(hidden.0.keys().copied()).coarsened(HIDES_MAX),
        blocks: out.append(&blocks.encode()?),
        hidden: if hidden.0.is_empty() { None } else { Some(out.append(&hidden.encode()?)) },
        traces,
        values,
        names,
        rollup: counts.rollup,
        corrections: counts.corrections,
        suspects: suspects::write(&found, &mut out),
        ..Period::default()
    };
    let inputs = inputs.iter().map(|input| (input.id, input.is_cut)).collect();
    let change = Change::Joined(Joined { inputs, period });
    Outcome { id: job.id, epoch: root.epoch, change }.write(out).await
}

fn union(periods: &[Arc<Period>], ranges: fn(&Period) -> &Ranges) -> Ranges {
    periods.iter().flat_map(|period| ranges(period).ranges().to_vec()).collect()
}

impl Join<'_> {
    /// Returns the serials of the blocks that the rollups of the inputs count, dropped or not.
    fn folded(&self) -> Ranges {
        let whole = self.inputs.iter().filter(|(period, _)| !period.is_cut);
        let blocks = whole.flat_map(|(_, blocks)| &blocks.blocks);
        Ranges::of(blocks.filter(|block| block.in_rollup).map(|block| block.serial))
    }

    /// Returns all rows that the inputs hide.
    async fn hidden_rows(&self) -> Result<HiddenRows> {
        let mut all: BTreeMap<u64, Ranges> = BTreeMap::new();
        for (period, _) in &self.inputs {
            for (serial, rows) in &self.periods.hidden(self.tenant, period).await?.0 {
                let known = all.entry(*serial).or_default();
                *known = known.with(rows);
            }
        }
        Ok(HiddenRows(all))
    }

    /// Returns the section `blocks` of the joined period. A dropped block keeps its entry as long as
    /// the rollup counts some of its rows, because queries must subtract its corrections.
    fn blocks(&self, in_rollup: &Ranges, hidden: &HiddenRows) -> Blocks {
        let mut kept: Vec<&SettledBlock> = Vec::new();
        for (period, blocks) in &self.inputs {
            for block in &blocks.blocks {
                let rows = hidden.0.get(&block.serial).map_or(&[][..], Ranges::ranges);
                let hidden_spans: u64 = rows.iter().map(|rows| rows.end - rows.start).sum();
                let is_counted =
                    in_rollup.contains(block.serial) && hidden_spans < block.meta.total_spans;
                if is_counted || !period.dropped.contains(block.serial) {
                    kept.push(block);
                }
            }
        }
        kept.sort_by_key(|block| block.serial);
        let (mut blocks, mut first_group) = (Vec::with_capacity(kept.len()), 0);
        for block in kept {
            let in_rollup = in_rollup.contains(block.serial);
            blocks.push(Arc::new(SettledBlock { first_group, in_rollup, ..block.clone() }));
            first_group += block.meta.row_groups;
        }
        let columns: Vec<&[SettledColumn]> =
            self.inputs.iter().map(|(_, blocks)| blocks.columns.as_slice()).collect();
        Blocks { blocks, columns: join_columns(&columns) }
    }

    async fn write_traces(
        &self,
        joined: &Blocks,
        out: &mut PeriodWriter,
    ) -> Result<Vec<TracePart>> {
        let mut parts = Vec::new();
        for is_future in [false, true] {
            let (mut merged, mut times) = (MergedPostings::default(), Ranges::default());
            for (period, blocks) in &self.inputs {
                for part in period.traces.iter().filter(|part| part.is_future == is_future) {
                    self.add(&mut merged, period, blocks, &part.postings, joined);
                    times = times.with(&part.times);
                }
            }
            if !merged.is_empty() {
                let postings = merged.write(TRACE_HASH_BITS, groups_of(joined), out).await?;
                let times = times.coarsened(PERIOD_TIMES_MAX);
                parts.push(TracePart { is_future, times, postings });
            }
        }
        Ok(parts)
    }

    async fn write_values(
        &self,
        joined: &Blocks,
        out: &mut PeriodWriter,
    ) -> Result<Option<Postings>> {
        let mut merged = MergedPostings::default();
        for (period, blocks) in &self.inputs {
            match &period.values {
                Some(values) => self.add(&mut merged, period, blocks, values, joined),
                None if period.totals.blocks > 0 => return Ok(None),
                None => {}
            }
        }
        merged.write(VALUE_HASH_BITS, groups_of(joined), out).await.map(Some)
    }

    /// Adds postings of an input to `merged`, with the numbers that their row groups have in `joined`.
    fn add(
        &self,
        merged: &mut MergedPostings,
        period: &Period,
        blocks: &Blocks,
        postings: &Postings,
        joined: &Blocks,
    ) {
        let numbers = renumbered(period, blocks, |serial, group| {
            Some(joined.by_serial(serial)?.first_group + group)
        });
        merged.add(&self.periods, self.tenant, period, postings, numbers);
    }
}

/// Returns the number of row groups of a period.
fn groups_of(blocks: &Blocks) -> u32 {
    blocks.blocks.last().map_or(0, |last| last.first_group + last.meta.row_groups)
}

/// Returns a new number for each row group of a period, and None for those of dropped blocks.
/// `number` receives the serial of a block and the position of the row group in it.
fn renumbered(
    period: &Period,
    blocks: &Blocks,
    number: impl Fn(u64, u32) -> Option<u32>,
) -> Vec<Option<u32>> {
    let of_group = |group| {
        let (block, own) = blocks.by_group(group)?;
        if period.dropped.contains(block.serial) { None } else { number(block.serial, own) }
    };
    (0..groups_of(blocks)).map(of_group).collect()
}
