//! Lets a scan below `ORDER BY … LIMIT` return only rows that can be in the answer.
//!
//! The first key of the order gives each row a *rank*, and higher ranks come first. All partitions of
//! a scan share the best ranks that they have returned. Once there are enough for the limit, the
//! lowest of them is a bound: row groups below it are skipped, and rows below it are not made. The
//! sort above the scan stays, and decides about ties.
//!
//! DataFusion's dynamic filters have such a bound too. But it reaches the scan only after the sort
//! has seen the rows, so the first row group of each partition would be made whole.

use std::{cmp::Reverse, collections::BinaryHeap, fmt, sync::Arc};

use arrow::{
    array::{Array, ArrayRef, AsArray, Int64Array},
    buffer::ScalarBuffer,
    compute::cast,
    datatypes::{DataType, Float64Type, Int64Type},
};
use datafusion::{
    common::{
        Result as DataFusionResult, ScalarValue,
        config::ConfigOptions,
        tree_node::{Transformed, TransformedResult, TreeNode, TreeNodeRecursion},
    },
    logical_expr::Operator,
    physical_expr::{
        PhysicalExpr,
        expressions::{BinaryExpr, CastExpr, Column, Literal, NegativeExpr, TryCastExpr},
        projection::update_expr,
        utils::{collect_columns, reassign_expr_columns},
    },
    physical_optimizer::PhysicalOptimizerRule,
    physical_plan::{
        ChildrenPropertiesMode, ExecutionPlan, ReplaceChildrenOptions, projection::ProjectionExec,
        sorts::sort::SortExec,
    },
};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use skein_base::error::Result;
use skein_catalog::ranges::Ranges;
use skein_eval::Frame;
use skein_source::SourceRef;
use skein_traceql::{FieldRef, Intrinsic};

use super::{RowExpression, SpanRows, SqlScan};
use crate::columns::{Content, Selection, SqlColumn, schema_of};
use skein_plan::scan::SourceScanExec;

type Plan = Arc<dyn ExecutionPlan>;

/// The largest limit for which a scan keeps ranks. Their memory is not reserved.
const ROWS_MAX: usize = 1 << 16;
/// The most parts of a key that a scan computes.
const KEY_PARTS_MAX: usize = 16;

/// The ranks of null, beyond those of all numbers.
const NULL_FIRST: i128 = i64::MAX as i128 + 1;
const NULL_LAST: i128 = i64::MIN as i128 - 1;

/// The order by which the best rows are chosen.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct BestOrder {
    /// The number of rows that the statement needs. At least 1.
    pub rows: usize,
    /// True if the greatest key comes first.
    pub descending: bool,
    /// True if rows without a key come first.
    pub nulls_first: bool,
    /// True if rows of equal rank are not alike, because further keys decide between them.
    pub keeps_ties: bool,
}

/// The order of a scan, and the best ranks that it has returned. Clones share these ranks.
#[derive(Debug, Clone)]
pub struct BestRows {
    key: RowExpression,
    order: BestOrder,
    returned: Arc<Mutex<BinaryHeap<Reverse<i128>>>>,
}

impl BestRows {
    /// Starts without rows. `key` must be a number of 64 bits or a time.
    pub fn new(key: RowExpression, order: BestOrder) -> Self {
        Self {
            key,
            order: BestOrder { rows: order.rows.max(1), ..order },
            returned: Arc::default(),
        }
    }

    /// Returns the first key of the order.
    pub fn key(&self) -> &RowExpression {
        &self.key
    }

    /// Returns the order.
    pub fn order(&self) -> BestOrder {
        self.order
    }

    /// Counts rows that the scan returns. No row may be counted twice.
    pub(super) fn note(&self, ranks: &[i128]) {
        let mut returned = self.returned.lock();
        for &rank in ranks {
            returned.push(Reverse(rank));
            if returned.len() > self.order.rows {
                returned.pop();
            }
        }
    }

    /// Returns the lowest rank that a further row needs to be in the answer.
    fn rank_min(&self) -> i128 {
        let returned = self.returned.lock();
        let last = returned.peek().filter(|_| returned.len() == self.order.rows);
        last.map_or(NULL_LAST, |Reverse(last)| self.needed_beside(*last))
    }

    /// Returns the lowest useful rank if there are enough rows down to the rank `last`.
    fn needed_beside(&self, last: i128) -> i128 {
        last + i128::from(!self.order.keeps_ties)
    }

    fn rank_of(&self, number: i64) -> i128 {
        i128::from(if self.order.descending { number } else { !number })
    }

    /// Returns a rank that no row of a row group exceeds. Nothing is read.
    pub(super) fn rank_max(&self, source: &SourceRef, group: usize) -> i128 {
        let of_statistics = || {
            let [column] = self.key.columns() else { return None };
            let range = column.range_in(source, group).filter(|_| only_rises(self.key.expr()))?;
            if range.may_have_nulls && self.order.nulls_first {
                return None;
            }
            let best = if self.order.descending { range.greatest } else { range.least };
            if self.key.as_column().is_some() {
                return Some(self.rank_of(best));
            }
            let value = cast(&Int64Array::from(vec![best]), &column.kind.data_type()).ok()?;
            let key = self.key.compute(vec![value], 1).ok()?;
            Some(self.rank_of(numbers_of(&key).ok()?[0]))
        };
        of_statistics().unwrap_or(if self.order.nulls_first { NULL_FIRST } else { i64::MAX.into() })
    }

    /// Returns true if no row of a row group can be in the answer any more.
    pub(super) fn rules_out(&self, source: &SourceRef, group: usize) -> bool {
        self.rank_max(source, group) < self.rank_min()
    }

    /// Returns a number that no key of an indexed block or index segment exceeds, if the order begins with
    /// the latest or the longest. Its spans touch the seconds `times`.
    pub(super) fn key_max(&self, times: &Ranges, longest_nanos: u64) -> Option<u64> {
        match self.key.as_column().filter(|_| self.order.descending)?.content {
            Content::StartTime | Content::TraceStartTime => {
                Some(times.hull().map_or(u64::MAX, |it| it.end.saturating_mul(1_000_000_000)))
            }
            Content::Field(FieldRef::Intrinsic(Intrinsic::Duration | Intrinsic::TraceDuration)) => {
                Some(longest_nanos)
            }
            _ => None,
        }
    }

    /// Returns true if the order begins with the spans without a duration, and then the longest.
    pub(super) fn prefers_missing_durations(&self) -> bool {
        let duration = Content::Field(FieldRef::Intrinsic(Intrinsic::Duration));
        self.order.nulls_first
            && self.order.descending
            && self.key.as_column().is_some_and(|it| it.content == duration)
    }

    /// Returns true if indexed blocks can be left closed. Index segments know about nulls only for
    /// durations.
    pub(super) fn skips_blocks(&self) -> bool {
        (!self.order.nulls_first || self.prefers_missing_durations())
            && self.key_max(&Ranges::default(), 0).is_some()
    }

    /// Returns the least [`key_max`](Self::key_max) of a block that is still needed.
    pub(super) fn key_min(&self) -> u64 {
        if self.skips_blocks() { u64::try_from(self.rank_min()).unwrap_or(0) } else { 0 }
    }

    /// Drops the selected rows that cannot be in the answer, and returns the ranks of the others.
    /// The columns of the key must be loaded. Errors: `Invalid` for values that the key does not
    /// accept, `Data`.
    pub(super) fn narrow(
        &self,
        frame: &Frame,
        group: usize,
        selected: &mut Selection,
    ) -> Result<Vec<i128>> {
        let keys = self.key.values(frame, group, selected)?;
        let nulls = keys.nulls().filter(|nulls| nulls.null_count() > 0);
        let of_null = if self.order.nulls_first { NULL_FIRST } else { NULL_LAST };
        let (mut found, mut needed) = (Vec::new(), self.rank_min());
        let mut room = 2 * self.order.rows;
        // Most rows fail this first test, which is a comparison of 64 bits.
        let floor_of = |needed: i128| match nulls {
            Some(_) if of_null >= needed => i64::MIN,
            _ => needed.clamp(i64::MIN.into(), i64::MAX.into()) as i64,
        };
        let (flip, mut floor) = (if self.order.descending { 0 } else { -1 }, floor_of(needed));
        for (row, &number) in numbers_of(&keys)?.iter().enumerate() {
            if number ^ flip < floor {
                continue;
            }
            let is_null = nulls.is_some_and(|nulls| nulls.is_null(row));
            let rank = if is_null { of_null } else { self.rank_of(number) };
            if rank >= needed {
                found.push((Reverse(rank), row as u32));
                if found.len() >= room {
                    needed = self.cut(&mut found).unwrap_or(needed);
                    (room, floor) = (2 * found.len(), floor_of(needed));
                }
            }
        }
        self.cut(&mut found);
        found.sort_unstable_by_key(|&(_, row)| row);
        selected.keep(found.iter().map(|&(_, row)| row).collect::<Vec<_>>().into())?;
        Ok(found.into_iter().map(|(Reverse(rank), _)| rank).collect())
    }

    /// Keeps the best of `found`. If they are enough, returns the rank that further rows need.
    fn cut(&self, found: &mut Vec<(Reverse<i128>, u32)>) -> Option<i128> {
        if found.len() < self.order.rows {
            return None;
        }
        let (Reverse(last), _) = *found.select_nth_unstable(self.order.rows - 1).1;
        if self.order.keeps_ties {
            found.retain(|(Reverse(rank), _)| *rank >= last);
        } else {
            found.truncate(self.order.rows);
        }
        Some(self.needed_beside(last))
    }
}

impl fmt::Display for BestRows {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let direction = if self.order.descending { "DESC" } else { "ASC" };
        write!(f, "{} by {} {direction}", self.order.rows, self.key)
    }
}

/// Returns integers in the order of `keys`. Those of nulls mean nothing.
fn numbers_of(keys: &ArrayRef) -> Result<ScalarBuffer<i64>> {
    let Some(floats) = keys.as_primitive_opt::<Float64Type>() else {
        return Ok(cast(keys, &DataType::Int64)?.as_primitive::<Int64Type>().values().clone());
    };
    // The order of `f64::total_cmp`. Adding zero makes the two zeros a tie.
    let ordered = |float: &f64| {
        let bits = (float + 0.0).to_bits() as i64;
        bits ^ ((bits >> 63) as u64 >> 1) as i64
    };
    Ok(floats.values().iter().map(ordered).collect())
}

/// Returns true if `key` never falls while its column rises, as in `duration_nanos / 1e6`.
fn only_rises(key: &Arc<dyn PhysicalExpr>) -> bool {
    if let Some(cast) = key.downcast_ref::<CastExpr>() {
        return *cast.cast_type() == DataType::Float64 && only_rises(cast.expr());
    }
    let Some(binary) = key.downcast_ref::<BinaryExpr>() else { return key.is::<Column>() };
    let constant = binary.right().downcast_ref::<Literal>().map(Literal::value);
    let is_positive = match constant {
        Some(ScalarValue::Int64(Some(number))) => *number > 0,
        Some(ScalarValue::Float64(Some(number))) => *number > 0.0,
        _ => false,
    };
    // `dialect::zeros` adds zero to float keys.
    let is_shift = *binary.op() == Operator::Plus && constant == Some(&ScalarValue::from(0.0_f64));
    (is_shift || *binary.op() == Operator::Divide && is_positive) && only_rises(binary.left())
}

/// Gives the order of each sort with a limit to the scan below it.
/// ```text
/// SortExec: TopK(fetch=20), expr=[ms DESC]             SortExec: TopK(fetch=20), expr=[ms DESC]
///   ProjectionExec: duration_nanos / 1e6 AS ms    →      ProjectionExec: duration_nanos / 1e6 AS ms
///     SqlScanExec                                          SqlScanExec: best=[20 by duration_nanos / 1e6 DESC]
/// ```
#[derive(Debug)]
pub(crate) struct KeepBestRows;

impl PhysicalOptimizerRule for KeepBestRows {
    fn name(&self) -> &str {
        "keep_best_rows"
    }

    fn schema_check(&self) -> bool {
        true
    }

    fn optimize(&self, plan: Plan, _: &ConfigOptions) -> DataFusionResult<Plan> {
        let change = |node: Plan| {
            // Such a node runs its input again and again, and the ranks of one run would stay.
            if node.name() == "RecursiveQueryExec" {
                return Ok(Transformed::new(node, false, TreeNodeRecursion::Jump));
            }
            Ok(with_best_rows(&node)?.map_or(Transformed::no(node), Transformed::yes))
        };
        plan.transform_down(change).data()
    }
}

/// If `node` is a sort with a limit whose scan can use it, returns the sort over the changed scan.
fn with_best_rows(node: &Plan) -> DataFusionResult<Option<Plan>> {
    let Some(sort) = node.downcast_ref::<SortExec>() else { return Ok(None) };
    let Some(rows @ 1..=ROWS_MAX) = sort.fetch() else { return Ok(None) };
    let first = sort.expr().first();
    let kind = first.expr.data_type(&sort.input().schema())?;
    use DataType::{Duration, Float64, Int64, Timestamp};
    if !matches!(kind, Int64 | Float64 | Timestamp(..) | Duration(_)) {
        return Ok(None);
    }
    let order = BestOrder {
        rows,
        descending: first.options.descending,
        nulls_first: first.options.nulls_first,
        // The two zeros of doubles have one rank, but the sort may tell them apart.
        keeps_ties: sort.expr().len() > 1 || kind == Float64,
    };
    below(node, first.expr.clone(), order)
}

/// Returns `node` over an input whose scan keeps the best rows by `key`, an expression over this
/// input. Returns None if some node on the way drops or adds rows.
fn below(
    node: &Plan,
    key: Arc<dyn PhysicalExpr>,
    order: BestOrder,
) -> DataFusionResult<Option<Plan>> {
    let input = node.children()[0];
    let passes_rows_on =
        matches!(input.name(), "CooperativeExec" | "CoalescePartitionsExec" | "RepartitionExec");
    let changed = if let Some(leaf) = input.downcast_ref::<SourceScanExec>() {
        let scan = leaf.work::<SqlScan>().map(|scan| scan_of_best(scan, key, order)).transpose()?;
        scan.flatten().map(|scan| Arc::new(SourceScanExec::new(scan, leaf.partitions())) as Plan)
    } else if let Some(projection) = input.downcast_ref::<ProjectionExec>() {
        let key = update_expr(&key, projection.expr(), true)?.filter(is_arithmetic);
        key.map(|key| below(input, key, order)).transpose()?.flatten()
    } else if passes_rows_on && input.fetch().is_none() {
        below(input, key, order)?
    } else {
        None
    };
    let options = ReplaceChildrenOptions::new(ChildrenPropertiesMode::Keep);
    changed.map(|input| node.clone().replace_children(vec![input], options)).transpose()
}

fn scan_of_best(
    scan: &SqlScan,
    key: Arc<dyn PhysicalExpr>,
    order: BestOrder,
) -> DataFusionResult<Option<SqlScan>> {
    // The calls that links make do not pass the steps of a scan.
    if scan.limit.is_some() || scan.rows == SpanRows::Calls || !is_arithmetic(&key) {
        return Ok(None);
    }
    let mut places: Vec<usize> = collect_columns(&key).iter().map(Column::index).collect();
    places.sort_unstable();
    let columns: Vec<SqlColumn> = places.iter().map(|&at| scan.columns[at].clone()).collect();
    let expr = reassign_expr_columns(key, &schema_of(&columns))?;
    let key = RowExpression::new(columns, expr);
    // `DESC` puts nulls first. If there can be none, more row groups and blocks can be skipped.
    let lacks_nulls = |column: &SqlColumn| {
        !column.nullable || scan.conditions.iter().any(|it| it.drops_nulls_of(column))
    };
    let may_be_null = !(only_rises(key.expr()) && key.columns().iter().all(lacks_nulls));
    let order = BestOrder { nulls_first: order.nulls_first && may_be_null, ..order };
    Ok(Some(SqlScan { best: Some(BestRows::new(key, order)), ..scan.clone() }))
}

/// Returns true if `key` is short, and has only columns, constants, casts and arithmetic. Then it is
/// cheap, and has the same value in the scan as in the sort.
fn is_arithmetic(key: &Arc<dyn PhysicalExpr>) -> bool {
    let mut parts = 0;
    let is_unfit = |part: &Arc<dyn PhysicalExpr>| {
        let operator = part.downcast_ref::<BinaryExpr>().map(BinaryExpr::op);
        let is_fit = operator.is_some_and(Operator::is_numerical_operators)
            || part.is::<Column>()
            || part.is::<Literal>()
            || part.is::<CastExpr>()
            || part.is::<TryCastExpr>()
            || part.is::<NegativeExpr>();
        parts += 1;
        Ok(!is_fit || parts > KEY_PARTS_MAX)
    };
    key.exists(is_unfit).is_ok_and(|is_unfit| !is_unfit)
}
