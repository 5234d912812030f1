//! Decides what answers a metrics query in indexed blocks: rollup tables, a sample or a
//! scan. One partition decides for all.

use std::{
    collections::BTreeMap,
    sync::{
        Arc, OnceLock,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
};

use arrow::record_batch::RecordBatch;
use futures::FutureExt;
use parking_lot::Mutex;
use skein_base::{clock::Stopwatch, error::Result, memory::Reservation};
use skein_catalog::ranges::Ranges;
use skein_series::compare::DistinctValues;
use skein_source::{indexed::IndexedPart, set::ScanUnit, stats::ScanMetrics};
use skein_summary::tables::{
    OrScan, ResourceKeys, TableGroup, TableQuery, TableReader, unscoped_key,
};
use tokio::sync::OnceCell;

use super::{HELD, MetricsWork};
use crate::{
    compare_hints::CompareHints,
    metrics_gaps::{Inexact, is_inexact},
    sampled_blocks::stride_of,
    scan::{Partition, ScanWork},
    table_scan::{DiscardedScan, TableScan, TableSeries, resource_keys_in},
};

/// The facts about indexed blocks that one partition finds out for all.
#[derive(Debug, Default)]
pub(super) struct IndexedPlan {
    /// The query for rollup tables, or the reason why they cannot answer it.
    table_query: OnceCell<OrScan<TableQuery>>,
    /// If tables are used, a sample is not.
    tables: OnceCell<OrScan<TableScan>>,
    discarded: OnceCell<Option<DiscardedScan>>,
    /// The stride of the sample. Stays empty without one.
    stride: OnceCell<u64>,
    /// For `compare()`, the hints that each partition passes on to its next scan batch.
    pub(super) hints: Mutex<BTreeMap<usize, Arc<CompareHints>>>,
    pub(super) distinct_values: Mutex<DistinctValues>,
    /// The index segments, which the sources of a scan batch do not have.
    part: OnceLock<Arc<IndexedPart>>,
    /// The row groups for which `compare()` has read a span table.
    pub(super) listed_groups: AtomicU64,
}

impl MetricsWork {
    /// Makes the decisions on which the choice of blocks depends.
    pub(super) async fn plan_indexed(&self, metrics: &ScanMetrics) -> Result<()> {
        if let Some(part) = self.sources.indexed() {
            self.indexed.part.get_or_init(|| part.clone());
        }
        self.plan_discarded().await?;
        if self.plan_tables().await?.is_some() {
            return Ok(());
        }
        let sample = self.detail.for_function(&self.function).sample;
        if let (Some(sample), Some(part)) = (sample, self.sources.indexed()) {
            let (window, required) = (self.intervals.window(), self.required());
            let stride = || stride_of(sample, &self.sources, part, window, &required, metrics);
            self.indexed.stride.get_or_try_init(stride).await?;
        }
        Ok(())
    }

    pub(super) fn stride(&self) -> u64 {
        self.indexed.stride.get().copied().unwrap_or(1)
    }

    fn unscoped_keys(&self) -> ResourceKeys {
        let mut keys: ResourceKeys = self.function.by().iter().filter_map(unscoped_key).collect();
        self.pipeline.pipeline().visit_fields(&mut |it| keys.extend(unscoped_key(it)));
        keys
    }

    fn table_query(&self, keys: ResourceKeys) -> OrScan<TableQuery> {
        TableQuery::of(self.pipeline.pipeline(), &self.function, self.intervals, &self.detail, keys)
    }

    /// Returns the query for the tables of `part`, with its unscoped attributes resolved.
    async fn resolve_table_query(&self, part: &IndexedPart) -> Result<OrScan<TableQuery>> {
        let keys = self.unscoped_keys();
        let at_best = self.table_query(keys.clone());
        if keys.is_empty() || at_best.is_err() {
            return Ok(at_best);
        }
        let keys = resource_keys_in(&self.sources, part, self.intervals.window(), keys).await?;
        Ok(self.table_query(keys))
    }

    /// Decides once whether rollup tables are used. Returns None in a scan batch.
    async fn plan_tables(&self) -> Result<Option<&TableScan>> {
        let Some(part) = self.sources.indexed() else { return Ok(None) };
        let resolve = || self.resolve_table_query(part).boxed();
        let Ok(query) = self.indexed.table_query.get_or_try_init(resolve).await? else {
            return Ok(None);
        };
        let discarded = self.plan_discarded().await?;
        let sample = self.detail.for_function(&self.function).sample;
        let required = self.required();
        let plan = || {
            TableScan::plan(
                &self.sources,
                part,
                query,
                self.intervals,
                &required,
                sample,
                discarded,
            )
            .boxed()
        };
        Ok(self.indexed.tables.get_or_try_init(plan).await?.as_ref().ok())
    }

    /// Decides once whether the tables of discarded spans are used. Returns None in a scan batch.
    async fn plan_discarded(&self) -> Result<Option<&DiscardedScan>> {
        let Some(part) = self.sources.indexed() else {
            return Ok(None);
        };
        let Ok(query) = self.table_query(ResourceKeys::new()) else { return Ok(None) };
        let plan =
            || DiscardedScan::plan(&self.sources, part, query, self.intervals.window()).boxed();
        Ok(self.indexed.discarded.get_or_try_init(plan).await?.as_ref())
    }

    /// For a downsampled block, returns the seconds in which its spans count without their weights.
    pub(super) fn unweighted_in(&self, unit: ScanUnit) -> Option<&Ranges> {
        let block = &self.sources.chosen(unit.source)?.visible.block;
        self.indexed.discarded.get()?.as_ref()?.unweighted.seconds_in(block)
    }

    /// Returns the result of [`plan_tables`](Self::plan_tables), which runs before any scan batch.
    pub(super) fn tables(&self) -> Option<&TableScan> {
        self.indexed.tables.get()?.as_ref().ok()
    }

    /// If rollup tables count some spans of a row group, returns the seconds in which these start.
    pub(super) fn covered_in(&self, unit: ScanUnit) -> Option<&Ranges> {
        self.tables()?.covered_in(self.sources.chosen(unit.source)?, unit.group)
    }

    /// Returns the place of a row group in a span table, if it has one.
    pub(super) async fn table_group(&self, unit: ScanUnit) -> Result<Option<TableGroup<'_>>> {
        let (Some(part), Some(block)) = (self.indexed.part.get(), self.sources.chosen(unit.source))
        else {
            return Ok(None);
        };
        let serial = block.visible.block.serial;
        let segment = part.segments.iter().find(|it| !it.is_cut && it.serials.contains(serial));
        let Some(segment) = segment else { return Ok(None) };
        let reader = TableReader {
            segments: self.sources.segments()?,
            tenant: self.sources.tenant(),
            segment,
        };
        reader.table_group(serial, unit.group as u32).await
    }

    /// Says which rollup tables serve the query, or why none do.
    pub(super) fn describe_rollups(&self, part: &IndexedPart) -> String {
        if let groups @ 1.. = self.indexed.listed_groups.load(Relaxed) {
            return format!(
                "a scan, with the span attributes of {groups} row groups from span tables"
            );
        }
        if let Some(query) = self.indexed.table_query.get() {
            let stored = self.describe_rollups_for(part, query);
            return match self.indexed.discarded.get() {
                Some(Some(discarded)) => format!(
                    "discarded spans from tables {}; stored spans: {stored}",
                    discarded.tables.names()
                ),
                _ => stored,
            };
        }
        let [at_best, at_worst] = [self.unscoped_keys(), ResourceKeys::new()]
            .map(|keys| self.describe_rollups_for(part, &self.table_query(keys)));
        if at_best == at_worst {
            return at_best;
        }
        format!("{at_best}; if spans have the unscoped attributes, {at_worst}")
    }

    fn describe_rollups_for(&self, part: &IndexedPart, query: &OrScan<TableQuery>) -> String {
        match (self.indexed.tables.get(), query) {
            (Some(Ok(tables)), _) => tables.to_string(),
            (_, Err(reason)) => format!("none: {reason}"),
            (planned, Ok(query)) => match (planned, query.describe(&part.segments)) {
                (Some(Err(reason)), text) if !text.starts_with("none") => reason.clone(),
                (_, text) => text,
            },
        }
    }

    /// Reports gaps or an estimate, once per scan.
    pub(super) async fn check_gaps(&self, partition: &Partition) -> Result<()> {
        let is_first = partition.place().0 == 0 && self.sources.chosen(0).is_none();
        if !is_first {
            return Ok(());
        }
        let discarded = self.plan_discarded().await?;
        let estimated = discarded.map(|it| &it.estimated);
        let window = self.intervals.window();
        if is_inexact(&self.sources, Inexact::Gaps, estimated, window).await? {
            partition.metrics.met_gaps();
        } else if discarded.is_some_and(DiscardedScan::estimates_quantiles)
            || is_inexact(&self.sources, Inexact::Estimate, estimated, window).await?
        {
            partition.metrics.estimated();
        }
        Ok(())
    }

    /// Returns the series of a partition's part of the rollup tables. None if there are none.
    pub(super) async fn rollup_series(
        self: Arc<Self>,
        partition: Partition,
    ) -> Result<Option<RecordBatch>> {
        let Some(part) = self.sources.indexed() else { return Ok(None) };
        let watch = Stopwatch::start();
        let mut observer = self.observer(Reservation::new(HELD, partition.pool()));
        let tables = self.plan_tables().await?;
        let cache = self.cache().zip(self.reuse(&observer).map(|it| it.shape));
        let series = TableSeries { sources: &self.sources, part, partition: &partition, cache };
        if let (Some(tables), Some(Ok(query))) = (tables, self.indexed.table_query.get()) {
            series.read(tables, query, &mut observer).boxed().await?;
        }
        if let Some(discarded) = self.plan_discarded().await? {
            series.read(&discarded.tables, &discarded.query, &mut observer).boxed().await?;
            series.read_unconverted(discarded, &mut observer).boxed().await?;
        }
        if observer.is_empty() {
            return Ok(None);
        }
        let batch = observer.take_partial().to_batch()?;
        partition.metrics.busy(watch.elapsed());
        partition.metrics.output(batch.num_rows());
        Ok((batch.num_rows() > 0).then_some(batch))
    }
}
