//! Reads conditions with typed values from JSON.

use serde::Deserialize;
use serde_json::Value;
use skein_base::{
    clock::parse_duration,
    error::{Error, Result},
};
use skein_traceql::{
    CompareOp, FieldExpr, FieldRef, Intrinsic, Kind, QueryBody, SpansetExpr, Stage, Static, Status,
    parse, parse_identifier,
};

const TERMS_MAX: usize = 32;

#[derive(Debug, Deserialize)]
#[serde(untagged)]
enum Term {
    /// TraceQL without braces, such as the `condition` of a difference.
    Condition(String),
    /// A field, an operator and a value.
    Comparison(String, String, Value),
}

/// Returns the conjunction of a list of terms, or None if it is empty. Errors: `Invalid`.
pub(super) fn condition(json: &str) -> Result<Option<FieldExpr>> {
    let terms: Vec<Term> = serde_json::from_str(json).map_err(|_| {
        Error::invalid(
            r#"terms must be a JSON list such as [["span.code", "=", 200], "kind = server"]"#,
        )
    })?;
    let mut conditions: Vec<FieldExpr> = Vec::new();
    for term in terms {
        match term {
            Term::Condition(text) => conditions.push(parse_condition(&text)?),
            Term::Comparison(field, operator, value) => {
                let field = parse_identifier(&field)?;
                // A list equals each of its elements.
                let elements = value.pointer("/arrayValue/values").and_then(Value::as_array);
                for value in elements.map_or(std::slice::from_ref(&value), Vec::as_slice) {
                    conditions.push(comparison(&field, &operator, value)?);
                }
            }
        }
    }
    if conditions.len() > TERMS_MAX {
        return Err(Error::invalid(format!("at most {TERMS_MAX} terms can be added at once")));
    }
    Ok(conditions.into_iter().reduce(|all, next| FieldExpr::And(Box::new(all), Box::new(next))))
}

fn parse_condition(text: &str) -> Result<FieldExpr> {
    if let QueryBody::Search(pipeline) = parse(&format!("{{ {text}\n}}"))?.body
        && let [Stage::Spansets(SpansetExpr::Filter(condition))] = pipeline.stages.as_slice()
    {
        return Ok(condition.clone());
    }
    Err(Error::invalid(format!("{text} is not a single condition")))
}

fn comparison(field: &FieldRef, operator: &str, value: &Value) -> Result<FieldExpr> {
    use CompareOp::{Eq, Ge, Gt, Le, Lt, Ne};
    let lhs = Box::new(FieldExpr::Field(field.clone()));
    let op = [Eq, Ne, Lt, Le, Gt, Ge].into_iter().find(|op| op.as_str() == operator);
    match (op, scalar(value).and_then(|it| as_type_of(field, it))) {
        (Some(Eq), Some(Static::Nil)) => Ok(FieldExpr::Missing(lhs)),
        (Some(Ne), Some(Static::Nil)) => Ok(FieldExpr::Exists(lhs)),
        (Some(op), Some(literal)) if literal != Static::Nil => {
            Ok(FieldExpr::Compare { op, lhs, rhs: Box::new(FieldExpr::Literal(literal)) })
        }
        _ => Err(Error::invalid(format!("cannot compare {field} {operator} {value}"))),
    }
}

/// Reads a JSON scalar, or a value in OTLP's JSON, as the labels of series have it.
fn scalar(value: &Value) -> Option<Static> {
    match value {
        Value::Null => Some(Static::Nil),
        Value::Bool(truth) => Some(Static::Bool(*truth)),
        Value::Number(it) => {
            it.as_i64().map(Static::Int).or_else(|| it.as_f64().map(Static::Float))
        }
        Value::String(text) => Some(Static::String(text.as_str().into())),
        Value::Array(_) => None,
        Value::Object(typed) => match typed.iter().next().map(|it| (it.0.as_str(), it.1)) {
            None => Some(Static::Nil),
            Some(("intValue", Value::String(text))) => text.parse().ok().map(Static::Int),
            Some(("doubleValue", Value::String(text))) => text.parse().ok().map(Static::Float),
            Some(("stringValue" | "boolValue" | "intValue" | "doubleValue", it)) => scalar(it),
            Some(_) => None,
        },
    }
}

/// JSON has statuses and kinds as strings, and durations as strings or nanoseconds.
fn as_type_of(field: &FieldRef, value: Static) -> Option<Static> {
    use Intrinsic::{Duration, EventTimeSinceStart, TraceDuration};
    use Kind::{Client, Consumer, Internal, Producer, Server, Unspecified};
    let FieldRef::Intrinsic(intrinsic) = field else { return Some(value) };
    match (*intrinsic, value) {
        (Intrinsic::Status, Static::String(name)) => {
            let all = [Status::Error, Status::Ok, Status::Unset];
            all.into_iter().find(|it| it.as_str() == &*name).map(Static::Status)
        }
        (Intrinsic::Kind, Static::String(name)) => {
            let all = [Unspecified, Internal, Client, Server, Producer, Consumer];
            all.into_iter().find(|it| it.as_str() == &*name).map(Static::Kind)
        }
        (Duration | TraceDuration | EventTimeSinceStart, Static::Int(nanos)) => {
            Some(Static::Duration(nanos))
        }
        (Duration | TraceDuration | EventTimeSinceStart, Static::String(text)) => {
            i64::try_from(parse_duration(&text)?.as_nanos()).ok().map(Static::Duration)
        }
        (_, value) => Some(value),
    }
}
