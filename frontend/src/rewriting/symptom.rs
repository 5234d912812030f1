//! Splits the search of an incident into its symptom and the spans that may have it.

use serde::Serialize;
use skein_traceql::{
    CompareOp, FieldExpr, FieldRef, Form, Intrinsic, Pipeline, Relation, SpansetExpr, SpansetOp,
    Stage, Static, Status,
};

#[derive(Debug, Serialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct Symptom {
    /// The search for the spans with and without the symptom.
    baseline: String,
    /// The spans take at least this long. None if their symptom is an error.
    shortest_nanos: Option<i64>,
}

impl Symptom {
    /// Returns None unless the last condition of one filter, or that of a parent, is `status = error`
    /// or a least duration.
    pub(super) fn of(search: &Pipeline) -> Option<Self> {
        let [Stage::Spansets(spansets)] = search.stages.as_slice() else { return None };
        let related = |relation| SpansetOp::Structural { relation, form: Form::Plain };
        let (baseline, symptom) = match spansets {
            SpansetExpr::Filter(filter) => {
                let (rest, last) = split_last(filter)?;
                (SpansetExpr::Filter(rest), last)
            }
            // The time is lost between a caller and its callee, so it shows in the caller's span.
            SpansetExpr::Binary { op, lhs, rhs } if *op == related(Relation::Child) => {
                let SpansetExpr::Filter(symptom) = &**lhs else { return None };
                let any = Box::new(SpansetExpr::Filter(FieldExpr::Literal(Static::Bool(true))));
                let op = related(Relation::Parent);
                (SpansetExpr::Binary { op, lhs: rhs.clone(), rhs: any }, symptom)
            }
            _ => return None,
        };
        let FieldExpr::Compare { op, lhs, rhs } = symptom else { return None };
        let (FieldExpr::Field(FieldRef::Intrinsic(field)), FieldExpr::Literal(value)) =
            (&**lhs, &**rhs)
        else {
            return None;
        };
        let shortest_nanos = match (field, op, value) {
            (Intrinsic::Status, CompareOp::Eq, Static::Status(Status::Error)) => None,
            (Intrinsic::Duration, CompareOp::Ge | CompareOp::Gt, Static::Duration(it)) => Some(*it),
            _ => return None,
        };
        let baseline = Pipeline { stages: vec![Stage::Spansets(baseline)] }.readable();
        Some(Self { baseline, shortest_nanos })
    }
}

/// Splits a conjunction into its last condition and the others.
fn split_last(filter: &FieldExpr) -> Option<(FieldExpr, &FieldExpr)> {
    let FieldExpr::And(lhs, rhs) = filter else { return None };
    Some(match split_last(rhs) {
        Some((middle, last)) => (FieldExpr::And(lhs.clone(), Box::new(middle)), last),
        None => (FieldExpr::clone(lhs), &**rhs),
    })
}
