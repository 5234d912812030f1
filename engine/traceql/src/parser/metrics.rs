//! Parses metrics: functions such as `rate()`, arithmetic between series, and the stages after
//! them.

use super::{COMPARE_TOP_N, Deep, Item, LEVEL_COMPARE, Parsed, Parser, Scalar, compare_op};
use crate::{
    ast::{ArithOp, FieldRef, MetricsExpr, MetricsFunction, OverTime, SecondStage, Static},
    lexer::TokenKind,
};

impl Parser<'_> {
    pub(super) fn metrics_scalar(&self, op_at: usize, scalar: Scalar) -> Parsed<Deep<MetricsExpr>> {
        match scalar {
            Scalar::Constant(value @ (Static::Int(_) | Static::Float(_))) => {
                Ok(Deep::leaf(MetricsExpr::Scalar(value)))
            }
            Scalar::Constant(_) => self.failure_at(
                op_at,
                "duration cannot be used in scalar arithmetic",
                "use a number of seconds",
            ),
            _ => self.unexpected_at(op_at, "", "aggregates cannot be combined with metrics"),
        }
    }

    pub(super) fn metrics_arith(
        &self,
        op_at: usize,
        op: ArithOp,
        lhs: Deep<MetricsExpr>,
        rhs: Deep<MetricsExpr>,
    ) -> Parsed<Deep<MetricsExpr>> {
        if matches!(op, ArithOp::Mod | ArithOp::Pow) {
            return self.unexpected_at(op_at, "", "metrics know only + - * /");
        }
        self.check_depth(lhs.join(rhs, |lhs, rhs| MetricsExpr::Binary { op, lhs, rhs }))
    }

    /// Parses a metrics function, if the next token begins one.
    pub(super) fn metrics_function(&mut self) -> Parsed<Option<MetricsFunction>> {
        let over_time = match self.peek_keyword() {
            "min_over_time" => Some(OverTime::Min),
            "max_over_time" => Some(OverTime::Max),
            "sum_over_time" => Some(OverTime::Sum),
            "avg_over_time" => Some(OverTime::Avg),
            "histogram_over_time" => Some(OverTime::Histogram),
            _ => None,
        };
        if let Some(function) = over_time {
            self.advance();
            self.expect("(")?;
            let field = self.field_ref()?;
            self.expect(")")?;
            return Ok(Some(MetricsFunction::OverTime { function, field, by: self.grouping()? }));
        }
        match self.peek_keyword() {
            word @ ("rate" | "count_over_time") => {
                self.advance();
                self.expect("(")?;
                self.expect(")")?;
                let by = self.grouping()?;
                Ok(Some(if word == "rate" {
                    MetricsFunction::Rate { by }
                } else {
                    MetricsFunction::CountOverTime { by }
                }))
            }
            "quantile_over_time" => {
                self.advance();
                self.expect("(")?;
                let field = self.field_ref()?;
                self.expect(",")?;
                let mut quantiles = vec![self.quantile()?];
                while self.take_op(",") {
                    quantiles.push(self.quantile()?);
                }
                if !self.take_op(")") {
                    return self.unexpected(", expecting ) or ,", "");
                }
                Ok(Some(MetricsFunction::QuantileOverTime {
                    field,
                    quantiles,
                    by: self.grouping()?,
                }))
            }
            "compare" => self.compare().map(Some),
            _ => Ok(None),
        }
    }

    fn grouping(&mut self) -> Parsed<Vec<FieldRef>> {
        if self.peek_keyword() != "by" {
            return Ok(Vec::new());
        }
        self.advance();
        self.field_list()
    }

    fn quantile(&mut self) -> Parsed<f64> {
        let value = match self.peek().kind {
            TokenKind::Literal(Static::Int(value)) => value as f64,
            TokenKind::Literal(Static::Float(value)) => value,
            _ => {
                return self.unexpected(
                    ", expecting INTEGER or FLOAT",
                    "expected a quantile between 0 and 1",
                );
            }
        };
        self.advance();
        Ok(value)
    }

    fn compare(&mut self) -> Parsed<MetricsFunction> {
        self.advance();
        self.expect("(")?;
        let selection = self.braces()?;
        let (mut top_n, mut window) = (COMPARE_TOP_N, None);
        if self.take_op(",") {
            top_n = self.integer()?;
            if self.take_op(",") {
                let start = self.integer()?;
                self.expect(",")?;
                window = Some((start, self.integer()?));
            }
        }
        if !self.take_op(")") {
            return self.unexpected("", "expected , and a number, or )");
        }
        Ok(MetricsFunction::Compare { selection, top_n, window })
    }

    fn integer(&mut self) -> Parsed<i64> {
        let TokenKind::Literal(Static::Int(value)) = self.peek().kind else {
            return self.unexpected(", expecting INTEGER", "");
        };
        self.advance();
        Ok(value)
    }

    /// Parses all `| topk(…)`, `| bottomk(…)` and comparisons after `input`.
    pub(super) fn second_stages(&mut self, input: Deep<MetricsExpr>) -> Parsed<Deep<MetricsExpr>> {
        let mut added = Vec::new();
        loop {
            if self.take_op("|") {
                let word = self.peek_keyword();
                if !matches!(word, "topk" | "bottomk") {
                    return self.unexpected(
                        ", expecting topk or bottomk",
                        "after a metrics function only topk, bottomk and comparisons are possible",
                    );
                }
                self.advance();
                self.expect("(")?;
                let limit = self.integer()?;
                self.expect(")")?;
                added.push(if word == "topk" {
                    SecondStage::TopK(limit)
                } else {
                    SecondStage::BottomK(limit)
                });
            } else if let Some(op) = compare_op(self.peek_op()) {
                self.advance();
                let start = self.at;
                let Item::Scalar(Deep { node: Scalar::Constant(value), .. }) =
                    self.item_operators(LEVEL_COMPARE + 1)?
                else {
                    return self.unexpected_at(
                        start,
                        "",
                        "series can only be compared with a constant",
                    );
                };
                added.push(SecondStage::Filter { op, value });
            } else {
                break;
            }
        }
        if added.is_empty() {
            return Ok(input);
        }
        Ok(match input {
            Deep { node: MetricsExpr::SecondStages { input, mut stages }, depth } => {
                stages.append(&mut added);
                Deep { node: MetricsExpr::SecondStages { input, stages }, depth }
            }
            input => input.map(|input| MetricsExpr::SecondStages { input, stages: added }),
        })
    }
}
