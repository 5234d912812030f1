//! `ILIKE` with a constant pattern in columns and aggregates. Arrow compiles such a pattern again for
//! each batch, which can take longer than matching it. So it becomes a call of a function that uses
//! the [`Matcher`]s of the process, as the conditions of a scan do.

use std::sync::Arc;

use arrow::{
    array::{Array, ArrayRef, AsArray, BooleanArray},
    compute::{cast, take},
    datatypes::{DataType, Field, FieldRef},
};
use datafusion::{
    common::{
        Result, ScalarValue, internal_err,
        tree_node::{Transformed, TreeNode},
    },
    logical_expr::{
        ColumnarValue, Expr, LogicalPlan, ReturnFieldArgs, ScalarFunctionArgs, ScalarUDF,
        ScalarUDFImpl, Signature, Volatility,
        expr::{Like, ScalarFunction},
        expr_rewriter::NamePreserver,
        lit,
    },
};
use skein_eval::matcher::Matcher;

use super::scan::pattern_of;

/// Replaces `ILIKE` in the projections and aggregations of an optimised plan.
pub(super) fn compile_once(plan: LogicalPlan) -> Result<LogicalPlan> {
    Ok(plan.transform_up_with_subqueries(with_calls)?.data)
}

fn with_calls(plan: LogicalPlan) -> Result<Transformed<LogicalPlan>> {
    if !matches!(plan, LogicalPlan::Projection(_) | LogicalPlan::Aggregate(_)) {
        return Ok(Transformed::no(plan));
    }
    let names = NamePreserver::new(&plan);
    plan.map_expressions(|expr| {
        // A grouping set makes several columns, so no alias could keep their names.
        if matches!(expr, Expr::GroupingSet(_))
            || !expr.exists(|it| Ok(matches!(it, Expr::Like(like) if like.case_insensitive)))?
        {
            return Ok(Transformed::no(expr));
        }
        let name = names.save(&expr);
        Ok(expr.transform_up(|it| Ok(as_call(it)))?.update_data(|expr| name.restore(expr)))
    })
}

fn as_call(expr: Expr) -> Transformed<Expr> {
    let Expr::Like(like) = expr else { return Transformed::no(expr) };
    let Some(pattern) = translated(&like) else { return Transformed::no(Expr::Like(like)) };
    let call = ScalarFunction::new_udf(function(), vec![*like.expr, lit(pattern)]);
    let call = Expr::ScalarFunction(call);
    Transformed::yes(if like.negated { Expr::Not(Box::new(call)) } else { call })
}

/// Returns the pattern of TraceQL for `ILIKE` with a constant.
fn translated(like: &Like) -> Option<String> {
    if !like.case_insensitive || like.escape_char.is_some_and(|it| it != '\\') {
        return None;
    }
    let pattern = format!("(?i){}", pattern_of(like.pattern.as_literal()?.try_as_str()??, "."));
    // TraceQL refuses some very long patterns that Arrow accepts.
    Matcher::of(&pattern).is_ok().then_some(pattern)
}

/// Returns the function that plans call. Only workers know it by name.
pub(super) fn function() -> Arc<ScalarUDF> {
    let signature = Signature::any(2, Volatility::Immutable);
    Arc::new(ScalarUDF::new_from_impl(MatchesPattern { signature }))
}

/// `matches_pattern(text, pattern)`, with a constant pattern of TraceQL.
#[derive(Debug, PartialEq, Eq, Hash)]
struct MatchesPattern {
    signature: Signature,
}

impl ScalarUDFImpl for MatchesPattern {
    fn name(&self) -> &str {
        "matches_pattern"
    }

    fn signature(&self) -> &Signature {
        &self.signature
    }

    fn return_type(&self, _: &[DataType]) -> Result<DataType> {
        Ok(DataType::Boolean)
    }

    fn return_field_from_args(&self, args: ReturnFieldArgs) -> Result<FieldRef> {
        let is_nullable = args.arg_fields.iter().any(|field| field.is_nullable());
        Ok(Arc::new(Field::new(self.name(), DataType::Boolean, is_nullable)))
    }

    fn invoke_with_args(&self, args: ScalarFunctionArgs) -> Result<ColumnarValue> {
        let [texts, ColumnarValue::Scalar(ScalarValue::Utf8(Some(pattern)))] = &args.args[..]
        else {
            return internal_err!("{}() needs a text and a constant pattern", self.name());
        };
        let matcher = Matcher::of(pattern)?;
        Ok(ColumnarValue::Array(test_each(&texts.to_array(args.number_rows)?, &matcher)?))
    }
}

fn test_each(texts: &ArrayRef, matcher: &Matcher) -> Result<ArrayRef> {
    if let Some(dictionary) = texts.as_any_dictionary_opt()
        && dictionary.values().len() <= texts.len()
    {
        return Ok(take(&test_each(dictionary.values(), matcher)?, dictionary.keys(), None)?);
    }
    let views = cast(texts, &DataType::Utf8View)?;
    let results = views.as_string_view().iter().map(|text| text.map(|it| matcher.is_match(it)));
    Ok(Arc::new(BooleanArray::from_iter(results)))
}
