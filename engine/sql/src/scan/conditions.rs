//! The conditions of `WHERE` that a scan checks itself.
//!
//! A condition is any expression of SQL that [is fit](is_fit) for it, and DataFusion computes it. The
//! scan saves work in three ways. Statistics decide a comparison of a time or duration for a whole
//! row group. A condition on one dictionary is computed once per distinct value. And the other
//! columns are read only for the rows that pass.

use std::{ops::RangeInclusive, sync::Arc};

use arrow::{
    array::{
        Array, ArrayRef, AsArray, BooleanBufferBuilder, DictionaryArray, Int32Array, NullArray,
    },
    buffer::BooleanBuffer,
    datatypes::{DataType, Int32Type},
};
use datafusion::{
    common::{
        ScalarValue,
        tree_node::{TreeNode, TreeNodeRecursion},
    },
    logical_expr::{Expr, Operator, Volatility},
    physical_expr::{
        PhysicalExpr,
        expressions::{BinaryExpr, Column, IsNotNullExpr, IsNullExpr, Literal},
    },
};
use skein_base::error::{Error, Result};
use skein_eval::Frame;
use skein_source::SourceRef;
use skein_traceql::FieldRef;

use super::{RowExpression, like::Like};
use crate::{
    arrays::as_type,
    columns::{Content, Selection, SqlColumn},
    sandbox::may_grow,
};

/// Returns true if a scan may compute `filter`, and it has at most `parts_max` parts. A scan computes
/// a whole row group without a pause, and reserves no memory for it. So functions that make large
/// values, and patterns that differ from row to row, are left to a filter with its guards.
pub(crate) fn is_fit(filter: &Expr, parts_max: usize) -> bool {
    let mut parts = 0;
    let visited = filter.apply(|part| {
        // DataFusion makes one table of a list of constants.
        parts += usize::from(part.as_literal().is_none());
        let is_fit = parts <= parts_max && is_fit_part(part);
        Ok(if is_fit { TreeNodeRecursion::Continue } else { TreeNodeRecursion::Stop })
    });
    visited.is_ok_and(|visited| visited != TreeNodeRecursion::Stop)
}

fn is_fit_part(part: &Expr) -> bool {
    use Operator::{RegexIMatch, RegexMatch, RegexNotIMatch, RegexNotMatch, StringConcat};
    let is_constant = |expr: &Expr| expr.as_literal().is_some();
    match part {
        Expr::BinaryExpr(binary) => match binary.op {
            StringConcat => false,
            RegexMatch | RegexIMatch | RegexNotMatch | RegexNotIMatch => is_constant(&binary.right),
            _ => true,
        },
        Expr::Like(like) | Expr::SimilarTo(like) => is_constant(&like.pattern),
        Expr::ScalarFunction(call) => {
            call.func.signature().volatility == Volatility::Immutable
                && !may_grow(call.name())
                && (!call.name().starts_with("regexp_")
                    || call.args.iter().skip(1).all(is_constant))
        }
        Expr::Alias(_)
        | Expr::Column(_)
        | Expr::Literal(..)
        | Expr::Not(_)
        | Expr::Negative(_)
        | Expr::IsNull(_)
        | Expr::IsNotNull(_)
        | Expr::IsTrue(_)
        | Expr::IsFalse(_)
        | Expr::IsUnknown(_)
        | Expr::IsNotTrue(_)
        | Expr::IsNotFalse(_)
        | Expr::IsNotUnknown(_)
        | Expr::Between(_)
        | Expr::Case(_)
        | Expr::Cast(_)
        | Expr::TryCast(_)
        | Expr::InList(_) => true,
        _ => false,
    }
}

/// A condition that each row of a scan must fulfil.
#[derive(Debug, Clone)]
pub struct Condition {
    expression: RowExpression,
    /// An equivalent of `expression` over columns that cost less to read.
    tested: RowExpression,
    /// The values that pass, if the condition compares its only column with a number or a time.
    passing: Option<RangeInclusive<i128>>,
    like: Option<Like>,
}

impl From<RowExpression> for Condition {
    fn from(expression: RowExpression) -> Self {
        Self {
            tested: without_parent_ids(&expression),
            passing: passing_values(&expression),
            like: Like::of(&expression),
            expression,
        }
    }
}

/// The id of a parent is read from the ids of all spans, which do not compress. A test for null, as in
/// any statement on root spans, needs only the tree.
fn without_parent_ids(expression: &RowExpression) -> RowExpression {
    let mut columns = expression.columns().to_vec();
    for (at, column) in columns.iter_mut().enumerate() {
        if column.content == Content::ParentSpanId && !reads_value(expression.expr(), at) {
            column.content = Content::HasParent;
        }
    }
    RowExpression::new(columns, Arc::clone(expression.expr()))
}

/// Returns true if `expr` does more with the column at position `at` than test it for null.
fn reads_value(expr: &Arc<dyn PhysicalExpr>, at: usize) -> bool {
    if let Some(column) = expr.downcast_ref::<Column>() {
        return column.index() == at;
    }
    let tests_null = expr.is::<IsNullExpr>() || expr.is::<IsNotNullExpr>();
    let mut operands = expr.children().into_iter();
    operands.any(|operand| !(tests_null && operand.is::<Column>()) && reads_value(operand, at))
}

fn passing_values(expression: &RowExpression) -> Option<RangeInclusive<i128>> {
    let binary = expression.expr().downcast_ref::<BinaryExpr>()?;
    binary.left().downcast_ref::<Column>()?;
    let number = match binary.right().downcast_ref::<Literal>()?.value() {
        ScalarValue::Int64(number) | ScalarValue::TimestampNanosecond(number, _) => *number,
        _ => None,
    };
    let number = i128::from(number?);
    Some(match binary.op() {
        Operator::Eq => number..=number,
        Operator::Lt => i128::MIN..=number - 1,
        Operator::LtEq => i128::MIN..=number,
        Operator::Gt => number + 1..=i128::MAX,
        Operator::GtEq => number..=i128::MAX,
        _ => return None,
    })
}

impl Condition {
    /// Returns the expression that must be true.
    pub fn expression(&self) -> &RowExpression {
        &self.expression
    }

    /// Returns the columns that [`holds`](Self::holds) reads.
    pub(super) fn tested_columns(&self) -> &[SqlColumn] {
        self.tested.columns()
    }

    /// Returns a field and a TraceQL pattern that it matches in each row that passes.
    pub(super) fn required_match(&self) -> Option<(&FieldRef, &str)> {
        match self.expression.columns() {
            [SqlColumn { content: Content::Field(field), .. }] => {
                Some((field, self.like.as_ref()?.required_pattern()?))
            }
            _ => None,
        }
    }

    /// Returns true if the condition is known to drop the rows in which `column` is null.
    pub(super) fn drops_nulls_of(&self, column: &SqlColumn) -> bool {
        self.passing.is_some() && self.expression.columns().first() == Some(column)
    }

    /// Returns true if all rows of a row group pass, and false if none does. Returns None if this is
    /// not known without reading.
    pub(super) fn verdict(&self, source: &SourceRef, group: usize) -> Option<bool> {
        let passing = self.passing.as_ref()?;
        let range = self.expression.columns().first()?.range_in(source, group)?;
        let (least, greatest) = (i128::from(range.least), i128::from(range.greatest));
        if greatest < *passing.start() || least > *passing.end() {
            return Some(false);
        }
        (passing.contains(&least) && passing.contains(&greatest) && !range.may_have_nulls)
            .then_some(true)
    }

    /// Returns which of the selected rows pass. The columns must be loaded. Errors: `Invalid` for
    /// values that the expression does not accept, `Data`, `Exhausted`.
    pub(super) fn holds(
        &self,
        frame: &Frame,
        group: usize,
        selected: &Selection,
    ) -> Result<BooleanBuffer> {
        let [column] = self.tested.columns() else {
            return true_rows(&self.tested.values(frame, group, selected)?);
        };
        let values = column.stored_values(frame, group, selected)?;
        let test = |values: ArrayRef| {
            let rows = values.len();
            true_rows(&self.tested.compute(vec![as_type(values, column.kind)?], rows)?)
        };
        if *values.data_type() == DataType::Null {
            let passes = test(Arc::new(NullArray::new(1)))?.value(0);
            let all = if passes { BooleanBuffer::new_set } else { BooleanBuffer::new_unset };
            return Ok(all(values.len()));
        }
        match (&self.like, values.as_dictionary_opt::<Int32Type>()) {
            (Some(like), _) => like.holds(&values, frame),
            (None, Some(dictionary)) => by_entry(dictionary, test),
            (None, None) => test(values.clone()),
        }
    }
}

pub(super) fn true_rows(results: &ArrayRef) -> Result<BooleanBuffer> {
    if *results.data_type() == DataType::Null {
        return Ok(BooleanBuffer::new_unset(results.len()));
    }
    let results = results.as_boolean_opt();
    let results = results.ok_or_else(|| Error::internal("a condition is not boolean"))?;
    Ok(match results.nulls() {
        Some(nulls) => results.values() & nulls.inner(),
        None => results.values().clone(),
    })
}

/// Calls `test` with each value of `dictionary` once, and returns the result of each row. Entries
/// that no row uses are left out: they could make the test fail, and its error would show their text.
fn by_entry(
    dictionary: &DictionaryArray<Int32Type>,
    test: impl Fn(ArrayRef) -> Result<BooleanBuffer>,
) -> Result<BooleanBuffer> {
    let (keys, rows) = (dictionary.keys().values(), dictionary.len());
    let nulls = dictionary.keys().nulls().filter(|nulls| nulls.null_count() > 0);
    // First each entry says whether a row uses it, then whether it passes.
    let mut entries = vec![false; dictionary.values().len()];
    match nulls {
        Some(nulls) => nulls.valid_indices().for_each(|row| entries[keys[row] as usize] = true),
        None => keys.iter().for_each(|&key| entries[key as usize] = true),
    }
    let used: Vec<i32> =
        (0..).zip(&entries).filter_map(|(key, used)| used.then_some(key)).collect();
    let distinct: Int32Array = used.iter().copied().map(Some).chain(nulls.map(|_| None)).collect();
    // Arrow computes all entries of a dictionary, so the test gets one that has no others.
    let texts = arrow::compute::take(dictionary.values(), &distinct, None)?;
    let own_keys = Int32Array::new((0..distinct.len() as i32).collect(), distinct.nulls().cloned());
    let passes = test(Arc::new(DictionaryArray::try_new(own_keys, texts)?))?;
    used.iter().zip(passes.iter()).for_each(|(&key, passes)| entries[key as usize] = passes);
    let Some(nulls) = nulls else {
        return Ok(BooleanBuffer::collect_bool(rows, |row| entries[keys[row] as usize]));
    };
    let mut bits = BooleanBufferBuilder::new(rows);
    bits.append_n(rows, passes.value(used.len()));
    nulls.valid_indices().for_each(|row| bits.set_bit(row, entries[keys[row] as usize]));
    Ok(bits.finish())
}
