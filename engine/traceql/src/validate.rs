//! Refuses queries that the grammar accepts but TraceQL does not: operands of wrong types, bad
//! patterns, exceeded limits. The first fault is reported, in the words of Tempo if these are
//! known.

use std::collections::BTreeSet;

use skein_base::error::{Error, Result};

use super::{
    ast::{
        Aggregate, AggregateFilter, AttributeScope, CompareOp, FieldExpr, FieldRef, Intrinsic,
        MetricsExpr, MetricsFunction, OverTime, Pipeline, Query, QueryBody, SecondStage,
        SpansetExpr, Stage, Static,
    },
    pattern::compile_pattern,
};

/// The most attributes by which a metrics query can group, as in Tempo. For averages, histograms
/// and quantiles the limit is one lower.
const GROUPING_MAX: usize = 5;

/// The most values per attribute that `compare()` may return, as in Tempo.
const COMPARE_TOP_N_MAX: i64 = 1000;

/// The longest text of `contains()`. It bounds the memory of the compiled text.
const TEXT_BYTES_MAX: usize = 2048;

/// The patterns of an expression that have been compiled. A search of many keys repeats one for each key.
type ValidPatterns<'a> = BTreeSet<&'a str>;

/// The type of an expression, as far as it is known before the query runs.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Type {
    /// An attribute. Its type is only known for a given span.
    Attribute,
    Nil,
    Int,
    Float,
    Duration,
    String,
    Bool,
    Status,
    Kind,
}

impl Type {
    fn is_numeric(self) -> bool {
        matches!(self, Self::Int | Self::Float | Self::Duration)
    }

    fn is_unknown(self) -> bool {
        matches!(self, Self::Attribute | Self::Nil)
    }

    fn goes_with(self, other: Self) -> bool {
        self == other
            || self.is_unknown()
            || other.is_unknown()
            || (self.is_numeric() && other.is_numeric())
    }

    fn of_static(value: &Static) -> Self {
        match value {
            Static::Nil => Self::Nil,
            Static::Int(_) => Self::Int,
            Static::Float(_) => Self::Float,
            Static::String(_) => Self::String,
            Static::Bool(_) => Self::Bool,
            Static::Duration(_) => Self::Duration,
            Static::Status(_) => Self::Status,
            Static::Kind(_) => Self::Kind,
        }
    }

    fn of_intrinsic(intrinsic: Intrinsic) -> Self {
        use Intrinsic as I;
        match intrinsic {
            I::Duration | I::TraceDuration | I::EventTimeSinceStart => Self::Duration,
            I::ChildCount | I::NestedSetLeft | I::NestedSetRight | I::NestedSetParent => Self::Int,
            I::Status => Self::Status,
            I::Kind => Self::Kind,
            I::InstrumentationName | I::InstrumentationVersion | I::Parent => Self::Attribute,
            I::Name
            | I::StatusMessage
            | I::SpanId
            | I::ParentId
            | I::TraceId
            | I::RootName
            | I::RootService
            | I::EventName
            | I::LinkTraceId
            | I::LinkSpanId => Self::String,
        }
    }
}

/// Checks the whole query. Errors: `Invalid`.
pub(super) fn validate_query(query: &Query) -> Result<()> {
    match &query.body {
        QueryBody::Search(pipeline) => check_pipeline(pipeline),
        QueryBody::Metrics(metrics) => check_metrics(metrics, false),
    }
}

fn check_pipeline(pipeline: &Pipeline) -> Result<()> {
    pipeline.stages.iter().try_for_each(|stage| match stage {
        Stage::Spansets(spansets) => check_spansets(spansets),
        Stage::Aggregate(filter) => check_aggregate(filter),
        Stage::By(expr) => {
            type_of(expr, &mut ValidPatterns::new())?;
            if !reads_span(expr) {
                return Err(Error::invalid(format!(
                    "grouping field expressions must reference the span: {stage}"
                )));
            }
            Ok(())
        }
        Stage::Coalesce => Ok(()),
        Stage::Select(fields) => fields.iter().try_for_each(check_field),
    })
}

fn check_spansets(spansets: &SpansetExpr) -> Result<()> {
    match spansets {
        SpansetExpr::Filter(expr) => validate_filter(expr),
        SpansetExpr::Pipeline(pipeline) => check_pipeline(pipeline),
        SpansetExpr::Binary { lhs, rhs, .. } => {
            check_spansets(lhs)?;
            check_spansets(rhs)
        }
    }
}

/// Checks `expr` as the content of braces. Errors: `Invalid`.
pub(super) fn validate_filter(expr: &FieldExpr) -> Result<()> {
    match type_of(expr, &mut ValidPatterns::new())? {
        Type::Bool | Type::Attribute => Ok(()),
        _ => Err(Error::invalid(format!(
            "span filter field expressions must resolve to a boolean: {{ {expr} }}"
        ))),
    }
}

fn check_aggregate(filter: &AggregateFilter) -> Result<()> {
    let aggregate = &filter.aggregate;
    let expr = match aggregate {
        Aggregate::Count => return Ok(()),
        Aggregate::Min(expr)
        | Aggregate::Max(expr)
        | Aggregate::Avg(expr)
        | Aggregate::Sum(expr) => expr,
    };
    let found = type_of(expr, &mut ValidPatterns::new())?;
    if found != Type::Attribute && !found.is_numeric() {
        return Err(Error::invalid(format!(
            "aggregate field expressions must resolve to a number type: {aggregate}"
        )));
    }
    if !reads_span(expr) {
        return Err(Error::invalid(format!(
            "aggregate field expressions must reference the span: {aggregate}"
        )));
    }
    Ok(())
}

/// Returns the type of `expr` after checking all expressions inside it.
fn type_of<'a>(expr: &'a FieldExpr, valid: &mut ValidPatterns<'a>) -> Result<Type> {
    let illegal = || Err(Error::invalid(format!("illegal operation for the given type: {expr}")));
    match expr {
        FieldExpr::Literal(value) => Ok(Type::of_static(value)),
        FieldExpr::Field(field) => {
            check_field(field)?;
            Ok(match field {
                FieldRef::Intrinsic(intrinsic) => Type::of_intrinsic(*intrinsic),
                FieldRef::Attribute { .. } => Type::Attribute,
                FieldRef::Text(_) => Type::Bool,
            })
        }
        FieldExpr::Not(_) => {
            let mut operand = expr;
            let mut is_negated = false;
            while let FieldExpr::Not(inner) = operand {
                operand = inner;
                is_negated = !is_negated;
            }
            // `!(x != nil)` is valid exactly if `x = nil` is, and the other way round.
            let found = match operand {
                FieldExpr::Exists(inner) if is_negated => type_of_nil_test(inner, valid)?,
                FieldExpr::Missing(inner) if is_negated => {
                    type_of(inner, valid).map(|_| Type::Bool)?
                }
                _ => type_of(operand, valid)?,
            };
            match found {
                Type::Bool | Type::Attribute => Ok(Type::Bool),
                _ => illegal(),
            }
        }
        FieldExpr::Negate(inner) => match type_of(inner, valid)? {
            found if found.is_numeric() || found == Type::Attribute => Ok(found),
            _ => illegal(),
        },
        FieldExpr::Exists(inner) => type_of(inner, valid).map(|_| Type::Bool),
        FieldExpr::Missing(inner) => type_of_nil_test(inner, valid),
        FieldExpr::Compare { op, lhs, rhs } => {
            let ordering = !matches!(op, CompareOp::Eq | CompareOp::Ne);
            operand_types(expr, lhs, rhs, valid, |operand| {
                !ordering || operand.is_numeric() || operand == Type::String
            })?;
            Ok(Type::Bool)
        }
        FieldExpr::And(lhs, rhs) | FieldExpr::Or(lhs, rhs) => {
            operand_types(expr, lhs, rhs, valid, |operand| operand == Type::Bool)?;
            Ok(Type::Bool)
        }
        FieldExpr::Arith { lhs, rhs, .. } => {
            let (lhs, rhs) = operand_types(expr, lhs, rhs, valid, Type::is_numeric)?;
            Ok(match (lhs, rhs) {
                (Type::Attribute, other) => other,
                (Type::Int, Type::Float | Type::Duration) => Type::Float,
                (other, _) => other,
            })
        }
        FieldExpr::Match { lhs, pattern, .. } => {
            if !type_of(lhs, valid)?.goes_with(Type::String) {
                return Err(Error::invalid(format!(
                    "binary operations must operate on the same type: {expr}"
                )));
            }
            if valid.insert(pattern.as_str()) {
                compile_pattern(pattern)?;
            }
            Ok(Type::Bool)
        }
    }
}

/// Returns the type of `inner = nil`. Errors: `Invalid` for a field that every span has.
fn type_of_nil_test<'a>(inner: &'a FieldExpr, valid: &mut ValidPatterns<'a>) -> Result<Type> {
    type_of(inner, valid)?;
    match inner {
        FieldExpr::Field(FieldRef::Intrinsic(intrinsic)) => Err(Error::invalid(format!(
            "{intrinsic}=nil is not valid because intrinsics cannot be nil"
        ))),
        FieldExpr::Field(field @ FieldRef::Attribute { scope: AttributeScope::Resource, name })
            if name == "service.name" =>
        {
            Err(Error::invalid(format!("{field}=nil is not valid because {field} cannot be nil")))
        }
        _ => Ok(Type::Bool),
    }
}

/// Returns the types of both operands. Errors: `Invalid` if the types do not agree, or if one is
/// neither `allowed` nor unknown.
fn operand_types<'a>(
    whole: &FieldExpr,
    lhs: &'a FieldExpr,
    rhs: &'a FieldExpr,
    valid: &mut ValidPatterns<'a>,
    allowed: impl Fn(Type) -> bool,
) -> Result<(Type, Type)> {
    let types = (type_of(lhs, valid)?, type_of(rhs, valid)?);
    if !types.0.goes_with(types.1) {
        let hint = type_hint(whole, types.0, rhs).or_else(|| type_hint(whole, types.1, lhs));
        return Err(Error::invalid(format!(
            "binary operations must operate on the same type: {whole}{}",
            hint.unwrap_or_default()
        )));
    }
    let (lhs, rhs) = types;
    if ![lhs, rhs].into_iter().all(|operand| operand.is_unknown() || allowed(operand)) {
        return Err(Error::invalid(format!("illegal operation for the given types: {whole}")));
    }
    Ok((lhs, rhs))
}

/// Returns the advice for an error message if `operand` of `whole` is a text or a number where a
/// constant of the type `other` is needed, such as `error` or `5s`.
fn type_hint(whole: &FieldExpr, other: Type, operand: &FieldExpr) -> Option<String> {
    let FieldExpr::Literal(literal) = operand else { return None };
    let advice = match (other, literal) {
        (Type::Bool, Static::String(text))
            if matches!(whole, FieldExpr::And(..) | FieldExpr::Or(..))
                && !matches!(&**text, "true" | "false") =>
        {
            "each side of || and && needs a comparison of its own".to_owned()
        }
        (Type::Status | Type::Kind | Type::Duration | Type::Bool, Static::String(text)) => {
            format!("write {text} without quotes")
        }
        (Type::Status, Static::Int(100..=599)) => "status is error, ok or unset; the HTTP status \
            is span.http.response.status_code or span.http.status_code"
            .to_owned(),
        (Type::Status, Static::Int(_)) => "status is error, ok or unset".to_owned(),
        (Type::Kind, Static::Int(_)) => {
            "kind is server, client, producer, consumer, internal or unspecified".to_owned()
        }
        _ => return None,
    };
    Some(format!(" ({advice})"))
}

fn check_metrics(metrics: &MetricsExpr, combined: bool) -> Result<()> {
    match metrics {
        MetricsExpr::Scalar(_) => Ok(()),
        MetricsExpr::Binary { lhs, rhs, .. } => {
            check_metrics(lhs, true)?;
            check_metrics(rhs, true)
        }
        MetricsExpr::SecondStages { input, stages } => {
            check_metrics(input, true)?;
            stages.iter().try_for_each(|stage| match stage {
                SecondStage::TopK(limit) | SecondStage::BottomK(limit) if *limit <= 0 => {
                    Err(Error::invalid(format!("the limit must be greater than 0: {stage}")))
                }
                _ => Ok(()),
            })
        }
        MetricsExpr::Pipeline { pipeline, function } => {
            check_pipeline(pipeline)?;
            if combined && matches!(function, MetricsFunction::Compare { .. }) {
                return Err(Error::invalid(format!(
                    "compare() cannot be combined with other stages or in math: {function}"
                )));
            }
            check_metrics_function(function)
        }
    }
}

fn check_metrics_function(function: &MetricsFunction) -> Result<()> {
    let grouping_max = match function {
        MetricsFunction::QuantileOverTime { .. }
        | MetricsFunction::OverTime { function: OverTime::Avg | OverTime::Histogram, .. } => {
            GROUPING_MAX - 1
        }
        _ => GROUPING_MAX,
    };
    if function.by().len() > grouping_max {
        return Err(Error::invalid(format!(
            "metrics group by {} values not yet supported: {} takes at most {grouping_max}",
            function.by().len(),
            function.name()
        )));
    }
    if function.by().contains(&FieldRef::Intrinsic(Intrinsic::Parent)) {
        return Err(Error::invalid("parent not yet supported"));
    }
    match function {
        MetricsFunction::Rate { .. } | MetricsFunction::CountOverTime { .. } => Ok(()),
        MetricsFunction::OverTime { field, .. } => check_field(field),
        MetricsFunction::QuantileOverTime { field, quantiles, .. } => {
            check_field(field)?;
            match quantiles.iter().find(|quantile| !(0.0..=1.0).contains(*quantile)) {
                Some(quantile) => {
                    Err(Error::invalid(format!("quantile must be between 0 and 1: {quantile}")))
                }
                None => Ok(()),
            }
        }
        MetricsFunction::Compare { selection, top_n, window } => {
            validate_filter(selection)?;
            if !(1..=COMPARE_TOP_N_MAX).contains(top_n) {
                return Err(Error::invalid(format!(
                    "compare() top number of values must be between 1 and {COMPARE_TOP_N_MAX}: {top_n}"
                )));
            }
            match *window {
                Some((start, end)) if start <= 0 || end <= 0 => Err(Error::invalid(format!(
                    "compare() start and end must be greater than 0: {start}, {end}"
                ))),
                Some((start, end)) if end <= start => Err(Error::invalid(format!(
                    "compare() end must be greater than start: {start}, {end}"
                ))),
                _ => Ok(()),
            }
        }
    }
}

/// Refuses fields that read another span than the current one, and texts that cannot be searched.
fn check_field(field: &FieldRef) -> Result<()> {
    match field {
        FieldRef::Text(text) if text.is_empty() => {
            Err(Error::invalid("the text of contains() is empty: { } selects all spans"))
        }
        FieldRef::Text(text) if text.len() > TEXT_BYTES_MAX => Err(Error::invalid(format!(
            "the text of contains() has {} bytes, and the limit is {TEXT_BYTES_MAX}: search for a part of it",
            text.len()
        ))),
        FieldRef::Intrinsic(Intrinsic::Parent) => Err(Error::invalid("parent not yet supported")),
        FieldRef::Attribute {
            scope:
                AttributeScope::Parent | AttributeScope::ParentSpan | AttributeScope::ParentResource,
            ..
        } => Err(Error::invalid(format!("parent not yet supported: {field}"))),
        _ => Ok(()),
    }
}

fn reads_span(expr: &FieldExpr) -> bool {
    let mut reads = false;
    expr.visit_fields(&mut |_| reads = true);
    reads
}
