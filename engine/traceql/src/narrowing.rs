//! Derives searches from queries: the spans behind a metrics query, and a search with one more
//! condition.

use super::{
    ast::{
        ArithOp, FieldExpr, FieldRef, Form, MetricsExpr, MetricsFunction, Pipeline, Query,
        QueryBody, SpansetExpr, SpansetOp, Stage, Static,
    },
    print::holds_pipeline,
};

impl SpansetExpr {
    /// Returns true if all spans of the result are from its last filter.
    fn has_one_result(&self) -> bool {
        match self {
            Self::Filter(_) => true,
            Self::Binary { op: SpansetOp::Structural { form, .. }, rhs, .. } => {
                *form != Form::Union && rhs.has_one_result()
            }
            _ => false,
        }
    }

    /// Moves `condition` into the operands whose spans are the result.
    fn narrowed(self, condition: FieldExpr) -> Option<Self> {
        Some(match self {
            Self::Filter(FieldExpr::Literal(Static::Bool(true))) => Self::Filter(condition),
            Self::Filter(own) => Self::Filter(FieldExpr::And(Box::new(own), Box::new(condition))),
            Self::Pipeline(pipeline) => Self::Pipeline(Box::new(pipeline.narrowed(condition)?)),
            Self::Binary { op, lhs, rhs } => {
                let lhs = match op {
                    SpansetOp::Or => Box::new(lhs.narrowed(condition.clone())?),
                    SpansetOp::Structural { form: Form::Plain | Form::Negated, .. } => lhs,
                    SpansetOp::And | SpansetOp::Structural { .. } => return None,
                };
                Self::Binary { op, lhs, rhs: Box::new(rhs.narrowed(condition)?) }
            }
        })
    }
}

impl Pipeline {
    /// Keeps only the spans of the result that meet `condition`. Returns None if TraceQL cannot say
    /// this: no stage may follow `&&` between pipelines in parentheses.
    pub fn narrowed(mut self, condition: FieldExpr) -> Option<Self> {
        let last = match self.stages.pop() {
            Some(Stage::Spansets(last)) if holds_pipeline(&last) => last.narrowed(condition)?,
            Some(Stage::Spansets(last)) if last.has_one_result() => last.narrowed(condition)?,
            // `&&` and aggregates must still see all spans, so the condition comes after them.
            other => {
                self.stages.extend(other);
                SpansetExpr::Filter(condition)
            }
        };
        self.stages.push(Stage::Spansets(last));
        Some(self)
    }

    /// Returns the search for the spans that meet `condition`, in the traces that this one finds. If
    /// this one has several stages, its own spans stay in the result.
    pub fn related(self, condition: FieldExpr) -> Self {
        let wanted = Self { stages: vec![Stage::Spansets(SpansetExpr::Filter(condition.clone()))] };
        let both = self.combined(SpansetOp::And, wanted);
        both.clone().narrowed(condition).unwrap_or(both)
    }

    fn combined(self, op: SpansetOp, other: Self) -> Self {
        let operand = |pipeline: Self| match pipeline.stages.as_slice() {
            [Stage::Spansets(only)] => Box::new(only.clone()),
            _ => Box::new(SpansetExpr::Pipeline(Box::new(pipeline))),
        };
        let both = SpansetExpr::Binary { op, lhs: operand(self), rhs: operand(other) };
        Self { stages: vec![Stage::Spansets(both)] }
    }
}

impl Query {
    /// Returns the search for its spans. Of a ratio, these are the spans of the numerator.
    pub fn spans(&self) -> Pipeline {
        let search = match &self.body {
            QueryBody::Search(pipeline) => Some(pipeline.clone()),
            QueryBody::Metrics(metrics) => spans_of(metrics),
        };
        search.unwrap_or_else(|| Pipeline { stages: vec![Stage::ALL_SPANS] })
    }
}

fn spans_of(metrics: &MetricsExpr) -> Option<Pipeline> {
    match metrics {
        MetricsExpr::Scalar(_) => None,
        MetricsExpr::SecondStages { input, .. } => spans_of(input),
        MetricsExpr::Binary { op, lhs, rhs } => match (spans_of(lhs), spans_of(rhs)) {
            (Some(left), Some(right)) if *op == ArithOp::Add => {
                Some(left.combined(SpansetOp::Or, right))
            }
            (left, right) => left.or(right),
        },
        MetricsExpr::Pipeline { pipeline, function } => Some(match function {
            // Spans without the attribute do not count.
            MetricsFunction::OverTime { field, .. }
            | MetricsFunction::QuantileOverTime { field, .. }
                if matches!(field, FieldRef::Attribute { .. }) =>
            {
                let has_value = FieldExpr::Exists(Box::new(FieldExpr::Field(field.clone())));
                pipeline.clone().narrowed(has_value)?
            }
            _ => pipeline.clone(),
        }),
    }
}
