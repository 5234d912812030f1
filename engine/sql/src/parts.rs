//! Splits a result into parts that can be read concurrently, from any process.
//!
//! A part is a range of span start times. Unlike a list of blocks, it means the same rows after any
//! flush or compaction, and it still prunes row groups. A first scan, the [`census`], reads only the
//! start times. It balances the parts and counts their rows exactly, so a process with a newer
//! snapshot can [verify](Part::verified) that a part has not grown or shrunk. A
//! [checksum](Part::check_starts) of the start times also finds a span that has replaced another.

use std::{collections::BTreeMap, ops::Range};

use arrow::{
    array::AsArray,
    compute::cast,
    datatypes::{DataType, Int64Type},
    record_batch::RecordBatch,
};
use datafusion::{
    common::{
        ScalarValue,
        tree_node::{Transformed, TreeNode, TreeNodeRecursion},
    },
    datasource::source_as_provider,
    logical_expr::{Expr, LogicalPlan, LogicalPlanBuilder, col, lit},
};
use futures::{
    StreamExt, TryStreamExt,
    stream::{self, BoxStream},
};
use serde::{Deserialize, Serialize};
use skein_base::error::{Error, Result};

use super::{
    columns::{SqlColumn, SqlType, UTC},
    error::sql_error,
    session::SqlStatement,
    table::SqlTable,
};

type Batches = BoxStream<'static, Result<RecordBatch>>;

/// The start times that the time window of a scan can express, up to the year 2100. Rows with
/// another start time, or with none, are *undated*.
const DATED: Range<i64> = 1..4_102_444_800_000_000_000;

const BUCKETS_MAX: usize = 4096;

/// One part of a result. It is stored in tickets, so other versions must be able to read it.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Part {
    starts: Range<i64>,
    has_undated: bool,
    rows: u64,
    /// See [`Histogram::checksum`].
    checksum: u64,
    /// The value of `now()` in the census.
    now_unix_nano: Option<u64>,
}

/// If `plan` only filters and projects the rows of one table, returns the plan below its
/// projections, and the table's start time column.
fn splittable(plan: &LogicalPlan) -> Option<(&LogicalPlan, SqlColumn)> {
    let subqueries = plan.apply_subqueries(|_| Ok(TreeNodeRecursion::Stop)).ok()?;
    if subqueries == TreeNodeRecursion::Stop || plan.expressions().iter().any(Expr::is_volatile) {
        return None;
    }
    let input: &LogicalPlan = match plan {
        LogicalPlan::Projection(projection) => return splittable(&projection.input),
        LogicalPlan::Filter(filter) => &filter.input,
        LogicalPlan::SubqueryAlias(alias) => &alias.input,
        LogicalPlan::TableScan(scan) if scan.projection.is_none() && scan.fetch.is_none() => {
            let table = source_as_provider(&scan.source).ok()?;
            return Some((plan, table.downcast_ref::<SqlTable>()?.span_start()?.clone()));
        }
        _ => return None,
    };
    // A projection below this node could have dropped or redefined the start time.
    let (rows, start) = splittable(input)?;
    std::ptr::eq(rows, input).then_some((plan, start))
}

/// Returns a statement for the start time of each row of `statement`, over the same snapshot. Returns
/// None if the result cannot be split. Errors: those of DataFusion.
pub fn census(statement: &SqlStatement) -> Result<Option<SqlStatement>> {
    let (plan, now) = statement.logical();
    let Some((rows, start)) = splittable(plan) else { return Ok(None) };
    let starts = LogicalPlanBuilder::new(rows.clone()).project([col(start.name.as_str())]);
    let starts = starts.and_then(LogicalPlanBuilder::build).map_err(sql_error)?;
    Ok(Some(statement.with_logical(starts, now)))
}

/// Returns up to `count` parts of similar size. `starts` are the rows of the [`census`] of
/// `statement`. There are no parts if no row is dated. Errors: those of `starts`.
pub async fn split(statement: &SqlStatement, starts: Batches, count: usize) -> Result<Vec<Part>> {
    Ok(Histogram::of(starts).await?.parts(count as u64, statement.logical().1))
}

impl Part {
    /// Restricts `statement` to this part. Errors: `Invalid` if its result cannot be split.
    pub fn of(&self, statement: &SqlStatement) -> Result<SqlStatement> {
        let plan = statement.logical().0;
        let Some((_, start)) = splittable(plan) else {
            return Err(Error::invalid("the result of this statement cannot be read in parts"));
        };
        let restricted = plan.clone().transform_up(|node| {
            if !matches!(node, LogicalPlan::TableScan(_)) {
                return Ok(Transformed::no(node));
            }
            let filtered = LogicalPlanBuilder::new(node).filter(self.condition(&start))?;
            filtered.build().map(Transformed::yes)
        });
        Ok(statement.with_logical(restricted.map_err(sql_error)?.data, self.now_unix_nano))
    }

    fn condition(&self, column: &SqlColumn) -> Expr {
        let start = || col(column.name.as_str());
        let time = |nanos: i64| match column.kind {
            SqlType::Time => lit(ScalarValue::TimestampNanosecond(Some(nanos), Some(UTC.into()))),
            _ => lit(nanos),
        };
        let within = start().gt_eq(time(self.starts.start)).and(start().lt(time(self.starts.end)));
        if !self.has_undated {
            return within;
        }
        let outside = start().lt(time(DATED.start)).or(start().gt_eq(time(DATED.end)));
        within.or(outside).or(start().is_null())
    }

    /// Checks `starts`, the rows of this part of a new [`census`]. Errors: `Unavailable` if they
    /// differ from those of the first census, and those of `starts`.
    pub async fn check_starts(&self, starts: Batches) -> Result<()> {
        if Histogram::of(starts).await?.checksum() == self.checksum {
            Ok(())
        } else {
            Err(changed())
        }
    }

    /// Returns `batches`, which fail with `Unavailable` unless they have as many rows as the census.
    pub fn verified(&self, batches: Batches) -> Batches {
        async fn next(
            (mut batches, left): (Batches, u64),
        ) -> Result<Option<(RecordBatch, (Batches, u64))>> {
            match batches.try_next().await? {
                None if left == 0 => Ok(None),
                Some(batch) if batch.num_rows() as u64 <= left => {
                    let left = left - batch.num_rows() as u64;
                    Ok(Some((batch, (batches, left))))
                }
                _ => Err(changed()),
            }
        }
        stream::try_unfold((batches, self.rows), next).boxed()
    }
}

fn changed() -> Error {
    Error::unavailable(
        "this part of the result has changed since GetFlightInfo, because spans arrived or were \
         deleted: repeat the query with a fixed time range that no longer receives spans, or \
         with a single endpoint",
    )
}

/// The rows of one range of start times.
#[derive(Default, Clone, Copy)]
struct Bucket {
    rows: u64,
    checksum: u64,
}

impl Bucket {
    /// Returns the bucket of one row. Its hash is SplitMix64, which must not change between versions.
    fn of(start: i64) -> Self {
        let hash = (start as u64).wrapping_add(0x9e37_79b9_7f4a_7c15);
        let hash = (hash ^ (hash >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        let hash = (hash ^ (hash >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        Self { rows: 1, checksum: hash ^ (hash >> 31) }
    }

    fn merge(&mut self, other: Self) {
        self.rows += other.rows;
        self.checksum = self.checksum.wrapping_add(other.checksum);
    }
}

/// Exact row counts by start time. Buckets are sparse, so outliers do not reduce the resolution.
#[derive(Default)]
struct Histogram {
    /// Row counts by `start >> shift`.
    buckets: BTreeMap<i64, Bucket>,
    shift: u32,
    latest: i64,
    undated: u64,
}

impl Histogram {
    async fn of(mut starts: Batches) -> Result<Self> {
        let mut histogram = Self::default();
        while let Some(batch) = starts.try_next().await? {
            let nanos = cast(batch.column(0), &DataType::Int64)?;
            nanos.as_primitive::<Int64Type>().iter().for_each(|start| histogram.add(start));
        }
        Ok(histogram)
    }

    /// Returns the sum of the hashes of all dated start times, which does not depend on their order.
    fn checksum(&self) -> u64 {
        self.buckets.values().map(|bucket| bucket.checksum).fold(0, u64::wrapping_add)
    }

    fn add(&mut self, start: Option<i64>) {
        let Some(start) = start.filter(|start| DATED.contains(start)) else {
            self.undated += 1;
            return;
        };
        self.latest = self.latest.max(start);
        self.buckets.entry(start >> self.shift).or_default().merge(Bucket::of(start));
        while self.buckets.len() > BUCKETS_MAX {
            self.shift += 1;
            for (bucket, rows) in std::mem::take(&mut self.buckets) {
                self.buckets.entry(bucket >> 1).or_default().merge(rows);
            }
        }
    }

    fn parts(&self, count: u64, now_unix_nano: Option<u64>) -> Vec<Part> {
        let total: u64 = self.buckets.values().map(|bucket| bucket.rows).sum();
        let (mut parts, mut before) = (Vec::<Part>::new(), 0u64);
        for (&bucket, &Bucket { rows, checksum }) in &self.buckets {
            // Ending at the latest start keeps newer spans out of the last part.
            let end = ((bucket + 1) << self.shift).min(self.latest + 1);
            let is_full = before * count >= total * parts.len() as u64;
            match parts.last_mut() {
                Some(part) if !is_full => {
                    part.starts.end = end;
                    part.rows += rows;
                    part.checksum = part.checksum.wrapping_add(checksum);
                }
                _ => {
                    let starts = (bucket << self.shift).max(DATED.start)..end;
                    parts.push(Part { starts, has_undated: false, rows, checksum, now_unix_nano });
                }
            }
            before += rows;
        }
        if let Some(first) = parts.first_mut() {
            first.has_undated = self.undated > 0;
            first.rows += self.undated;
        }
        parts
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::{any, proptest};

    use super::{DATED, Histogram, Part};

    proptest! {
        #![proptest_config(skein_testkit::effort::proptest_cases(24))]
        #[test]
        fn every_row_is_counted_in_exactly_one_part(
            numbers in proptest::collection::vec(any::<i64>(), 0..12_000),
            narrowing in 0..60u32,
            count in 1..20u64,
        ) {
            let starts = numbers.iter().map(|number| Some(number >> narrowing));
            let starts: Vec<Option<i64>> = starts.chain([None, Some(1), Some(i64::MAX)]).collect();
            let mut histogram = Histogram::default();
            starts.iter().for_each(|&start| histogram.add(start));
            let parts = histogram.parts(count, None);
            let has = |part: &Part, start: Option<i64>| {
                start.is_some_and(|start| part.starts.contains(&start))
                    || part.has_undated && start.is_none_or(|start| !DATED.contains(&start))
            };
            assert!(parts.len() as u64 <= count);
            for &start in &starts {
                assert_eq!(parts.iter().filter(|part| has(part, start)).count(), 1);
            }
            for part in &parts {
                let rows = starts.iter().filter(|&&start| has(part, start)).count();
                assert_eq!(rows as u64, part.rows);
                let checksum_with_shift = |mut nanos: i64| {
                    let mut again = Histogram::default();
                    for start in starts.iter().flatten().filter(|&start| part.starts.contains(start)) {
                        again.add(Some(start + std::mem::take(&mut nanos)));
                    }
                    again.checksum()
                };
                assert_eq!(checksum_with_shift(0), part.checksum);
                assert_ne!(checksum_with_shift(1), part.checksum, "one span has replaced another");
            }
        }
    }
}
