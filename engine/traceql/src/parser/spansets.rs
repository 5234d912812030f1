//! Parses whole queries: spansets and the operators between them, stages, aggregates and hints.

use super::{
    Deep, IN_BRACES, IS_SQL, Item, LEVEL_COMPARE, Parsed, Parser, Scalar, Spansets, arith_level,
    arith_op, compare_op, structural_op,
};
use crate::{
    ast::{
        Aggregate, AggregateFilter, ArithOp, CompareOp, FieldExpr, FieldRef, Hint, MetricsExpr,
        Pipeline, Query, QueryBody, SpansetExpr, SpansetOp, Stage, Static,
    },
    diagnostic::nearest,
    fold::{Computed, arith, negate},
    lexer::{TokenKind, stage_words},
    synonyms,
};

/// Returns the advice for a number or aggregate that is not compared with anything. Users of other
/// query languages expect `count()` alone to return the number. In TraceQL, the metrics function
/// `count_over_time()` does this.
fn without_comparison(scalar: &Scalar) -> String {
    let (function, expr) = match scalar {
        Scalar::Constant(_) => {
            return "expected an operator and an aggregate such as count(), or a metrics query in parentheses".to_owned();
        }
        Scalar::Binary(..) => return "expected a comparison such as > 1".to_owned(),
        Scalar::Aggregate(aggregate) => match aggregate {
            Aggregate::Count => ("count", String::new()),
            Aggregate::Min(expr) => ("min", expr.to_string()),
            Aggregate::Max(expr) => ("max", expr.to_string()),
            Aggregate::Avg(expr) => ("avg", expr.to_string()),
            Aggregate::Sum(expr) => ("sum", expr.to_string()),
        },
    };
    format!("expected a comparison such as > 1; the value itself is {function}_over_time({expr})")
}

impl Parser<'_> {
    pub(super) fn query(&mut self) -> Parsed<Query> {
        let body = match self.sequence(false)? {
            Item::Metrics(metrics) => QueryBody::Metrics(metrics.node),
            Item::Pipeline(pipeline, _) => QueryBody::Search(pipeline),
            Item::Spansets(spansets) => {
                QueryBody::Search(Pipeline { stages: vec![Stage::Spansets(spansets.expr.node)] })
            }
            Item::Filter(filter) => {
                QueryBody::Search(Pipeline { stages: vec![Stage::Aggregate(filter)] })
            }
            Item::Scalar(scalar) => return self.unexpected("", without_comparison(&scalar.node)),
        };
        let mut hints = Vec::new();
        while self.peek_keyword() == "with" {
            hints = self.hints()?;
        }
        match &self.peek().kind {
            TokenKind::End => Ok(Query { body, hints }),
            TokenKind::Ident(_) | TokenKind::Op(_) => self
                .unexpected("", "expected | and a stage, an operator between spansets, or the end"),
            _ => self.unexpected("", "expected | and a stage, or the end of the query"),
        }
    }

    fn hints(&mut self) -> Parsed<Vec<Hint>> {
        self.advance();
        self.expect("(")?;
        let mut hints = Vec::new();
        loop {
            let name = match &self.peek().kind {
                TokenKind::Ident(name)
                    if name.starts_with(|c: char| c == '_' || c.is_alphabetic()) =>
                {
                    name.clone()
                }
                _ => {
                    return self.unexpected(
                        ", expecting IDENTIFIER",
                        "a hint's name is a word that is not reserved, such as most_recent",
                    );
                }
            };
            self.advance();
            self.expect("=")?;
            let value = match &self.peek().kind {
                TokenKind::Literal(value) => value.clone(),
                TokenKind::Ident(word) if word == "minInt" => Static::Int(i64::MIN),
                TokenKind::Ident(word) if word == "maxInt" => Static::Int(i64::MAX),
                TokenKind::Ident(_) => return self.unknown_identifier(),
                _ => return self.unexpected("", "expected a constant"),
            };
            self.advance();
            hints.push(Hint { name, value });
            if !self.take_op(",") {
                self.expect(")")?;
                return Ok(hints);
            }
        }
    }

    /// Parses a pipeline, a metrics query, or any other content of parentheses. If `in_parentheses`
    /// is false, it parses the whole query. Only in this case may `topk` and similar steps follow
    /// arithmetic between metrics.
    fn sequence(&mut self, in_parentheses: bool) -> Parsed<Item> {
        let mut depth = 1;
        let first = match self.stage()? {
            Some(stage) => stage,
            None => match self.spanset_expr()? {
                Item::Metrics(metrics) if in_parentheses => return Ok(Item::Metrics(metrics)),
                Item::Metrics(metrics) => return self.second_stages(metrics).map(Item::Metrics),
                Item::Scalar(scalar) if in_parentheses && self.peek_op() == ")" => {
                    return Ok(Item::Scalar(scalar));
                }
                Item::Scalar(scalar) => {
                    return self.unexpected("", without_comparison(&scalar.node));
                }
                Item::Spansets(spansets) if self.peek_op() != "|" || spansets.holds_pipeline => {
                    return Ok(Item::Spansets(spansets));
                }
                Item::Spansets(spansets) => {
                    depth = depth.max(spansets.expr.depth);
                    Stage::Spansets(spansets.expr.node)
                }
                Item::Filter(filter) => Stage::Aggregate(filter),
                Item::Pipeline(pipeline, depth) => return Ok(Item::Pipeline(pipeline, depth)),
            },
        };
        let mut stages = vec![first];
        while self.take_op("|") {
            if let Some(stage) = self.stage()? {
                stages.push(stage);
                continue;
            }
            if self.peek_keyword() == "coalesce" {
                self.advance();
                self.expect("(")?;
                self.expect(")")?;
                stages.push(Stage::Coalesce);
                continue;
            }
            if let Some(function) = self.metrics_function()? {
                let pipeline = Pipeline { stages };
                return self
                    .second_stages(Deep {
                        node: MetricsExpr::Pipeline { pipeline, function },
                        depth,
                    })
                    .map(Item::Metrics);
            }
            let start = self.at;
            match self.spanset_expr()? {
                Item::Spansets(spansets) if !spansets.holds_pipeline => {
                    depth = depth.max(spansets.expr.depth);
                    stages.push(Stage::Spansets(spansets.expr.node));
                }
                Item::Filter(filter) => stages.push(Stage::Aggregate(filter)),
                Item::Scalar(scalar) => {
                    return self.unexpected("", without_comparison(&scalar.node));
                }
                Item::Spansets(_) | Item::Metrics(_) | Item::Pipeline(..) => {
                    return self.unexpected_at(start, "", "a pipeline in parentheses can only be combined with others, not piped into");
                }
            }
        }
        Ok(Item::Pipeline(Pipeline { stages }, depth))
    }

    /// Parses `by(…)` or `select(…)`, if the next token begins one.
    fn stage(&mut self) -> Parsed<Option<Stage>> {
        match self.peek_keyword() {
            "by" => {
                self.advance();
                self.expect("(")?;
                let expr = self.field_expr()?.node;
                self.expect_behind_expr(")")?;
                Ok(Some(Stage::By(expr)))
            }
            "select" => {
                let is_first = self.at == 0;
                self.advance();
                if is_first && self.peek_op() != "(" {
                    return self.unexpected(", expecting (", IS_SQL);
                }
                Ok(Some(Stage::Select(self.field_list()?)))
            }
            _ => Ok(None),
        }
    }

    /// Parses `(a, b)`.
    pub(super) fn field_list(&mut self) -> Parsed<Vec<FieldRef>> {
        self.expect("(")?;
        let mut fields = vec![self.field_ref()?];
        while self.take_op(",") {
            fields.push(self.field_ref()?);
        }
        if self.take_op(")") {
            Ok(fields)
        } else {
            self.unexpected(
                ", expecting ) or ,",
                "only attributes and intrinsics are possible here",
            )
        }
    }

    // ---- spansets, scalars and metrics between the pipes

    fn spanset_expr(&mut self) -> Parsed<Item> {
        let mut item = self.item_operators(LEVEL_COMPARE)?;
        loop {
            let op = self.peek_op();
            let spansets = match (op, item) {
                ("&&" | "||", Item::Spansets(spansets)) => spansets,
                (_, other) => return Ok(other),
            };
            let (mut holds_pipeline, mut wrapped) = (spansets.holds_pipeline, spansets.wrapped);
            let mut terms = vec![spansets.expr];
            while self.peek_op() == op {
                self.advance();
                let start = self.at;
                let rhs = self.spansets_operand(LEVEL_COMPARE)?;
                (holds_pipeline, wrapped) = self.check_mixture(
                    (holds_pipeline, wrapped),
                    (rhs.holds_pipeline, rhs.wrapped),
                    start,
                )?;
                terms.push(rhs.expr);
            }
            let op = if op == "&&" { SpansetOp::And } else { SpansetOp::Or };
            let expr = self.join_chain(terms, |lhs, rhs| SpansetExpr::Binary { op, lhs, rhs })?;
            item = Item::Spansets(Spansets { expr, holds_pipeline, wrapped });
        }
    }

    /// Checks that a pipeline in parentheses is combined only with operands in parentheses. The
    /// arguments and the result are pairs. The first value says whether an expression contains such
    /// a pipeline, the second whether all its operands are in parentheses.
    fn check_mixture(
        &self,
        lhs: (bool, bool),
        rhs: (bool, bool),
        rhs_at: usize,
    ) -> Parsed<(bool, bool)> {
        let (holds_pipeline, wrapped) = (lhs.0 || rhs.0, lhs.1 && rhs.1);
        if holds_pipeline && !wrapped {
            let note = "beside a pipeline in parentheses every operand needs parentheses, as in ({ .a } | count() > 1) && ({ .b })";
            return self.unexpected_at(rhs_at, ", expecting (", note);
        }
        Ok((holds_pipeline, wrapped))
    }

    /// Parses the operand after an operator between spansets.
    fn spansets_operand(&mut self, level_min: u8) -> Parsed<Spansets> {
        let start = self.at;
        if !matches!(self.peek_op(), "{" | "(") {
            return self.unexpected(", expecting { or (", "");
        }
        match self.item_operators(level_min)? {
            Item::Spansets(spansets) => Ok(spansets),
            _ => self.unexpected_at(
                start,
                "",
                "spansets can only be combined with spansets, such as { .a }",
            ),
        }
    }

    pub(super) fn item_operators(&mut self, level_min: u8) -> Parsed<Item> {
        let mut lhs = self.item_operand()?;
        loop {
            let op = self.peek_op();
            let level = match &lhs {
                Item::Spansets(_) if structural_op(op).is_some() => LEVEL_COMPARE,
                Item::Scalar(_) if compare_op(op).is_some() => LEVEL_COMPARE,
                Item::Scalar(_) | Item::Metrics(_) if arith_op(op).is_some() => arith_level(op),
                _ => return Ok(lhs),
            };
            if level < level_min {
                return Ok(lhs);
            }
            lhs = match lhs {
                Item::Spansets(lhs) => self.structural_operator(lhs)?,
                Item::Scalar(lhs) => self.scalar_operator(lhs, level)?,
                Item::Metrics(lhs) => self.metrics_operator(lhs, level)?,
                other => return Ok(other),
            };
        }
    }

    fn structural_operator(&mut self, lhs: Spansets) -> Parsed<Item> {
        let Some((relation, form)) = structural_op(self.peek_op()) else {
            return Ok(Item::Spansets(lhs));
        };
        self.advance();
        let start = self.at;
        let rhs = self.spansets_operand(LEVEL_COMPARE + 1)?;
        let (holds_pipeline, wrapped) = self.check_mixture(
            (lhs.holds_pipeline, lhs.wrapped),
            (rhs.holds_pipeline, rhs.wrapped),
            start,
        )?;
        let op = SpansetOp::Structural { relation, form };
        let expr = self.check_depth(lhs.expr.join(rhs.expr, |lhs, rhs| SpansetExpr::Binary {
            op,
            lhs,
            rhs,
        }))?;
        Ok(Item::Spansets(Spansets { expr, holds_pipeline, wrapped }))
    }

    fn scalar_operator(&mut self, lhs: Deep<Scalar>, level: u8) -> Parsed<Item> {
        let (op, op_at) = (self.peek_op(), self.at);
        self.advance();
        let start = self.at;
        match (self.item_right_side(op, level)?, compare_op(op), arith_op(op)) {
            (Item::Scalar(rhs), Some(op), _) => {
                self.scalar_filter(op_at, op, lhs.node, rhs.node).map(Item::Filter)
            }
            (_, Some(_), _) => {
                self.unexpected_at(start, "", "expected a number, a duration or an aggregate")
            }
            (Item::Scalar(rhs), _, Some(op)) => {
                self.scalar_arith(op_at, op, lhs, rhs).map(Item::Scalar)
            }
            (Item::Metrics(rhs), _, Some(op)) => {
                let lhs = self.metrics_scalar(op_at, lhs.node)?;
                self.metrics_arith(op_at, op, lhs, rhs).map(Item::Metrics)
            }
            _ => self.unexpected_at(
                start,
                "",
                "expected a number, an aggregate, or a metrics query in parentheses",
            ),
        }
    }

    fn metrics_operator(&mut self, lhs: Deep<MetricsExpr>, level: u8) -> Parsed<Item> {
        let (op, op_at) = (self.peek_op(), self.at);
        self.advance();
        let start = self.at;
        match (self.item_right_side(op, level)?, arith_op(op)) {
            (Item::Metrics(rhs), Some(op)) => {
                self.metrics_arith(op_at, op, lhs, rhs).map(Item::Metrics)
            }
            (Item::Scalar(rhs), Some(op)) => {
                let rhs = self.metrics_scalar(op_at, rhs.node)?;
                self.metrics_arith(op_at, op, lhs, rhs).map(Item::Metrics)
            }
            _ => {
                self.unexpected_at(start, "", "expected a number or a metrics query in parentheses")
            }
        }
    }

    fn item_right_side(&mut self, op: &str, level: u8) -> Parsed<Item> {
        match op {
            "^" => self.deeper(|parser| parser.item_operators(level)),
            _ => self.item_operators(level + 1),
        }
    }

    fn item_operand(&mut self) -> Parsed<Item> {
        match &self.peek().kind {
            TokenKind::Op("{") => {
                let expr = self.braces()?;
                let expr = Deep { node: SpansetExpr::Filter(expr), depth: 1 };
                Ok(Item::Spansets(Spansets { expr, holds_pipeline: false, wrapped: false }))
            }
            TokenKind::Op("(") => self.parenthesis(),
            TokenKind::Op("-") => {
                let op_at = self.at;
                self.advance();
                let operand = self.deeper(Self::item_operand)?;
                match operand {
                    Item::Scalar(Deep { node: Scalar::Constant(value), depth })
                        if negate(&value).is_some() =>
                    {
                        let value = negate(&value).unwrap_or(value);
                        Ok(Item::Scalar(Deep { node: Scalar::Constant(value), depth }))
                    }
                    _ => self.unexpected_at(
                        op_at,
                        "",
                        "only numbers and durations can be negated here",
                    ),
                }
            }
            TokenKind::Literal(
                value @ (Static::Int(_) | Static::Float(_) | Static::Duration(_)),
            ) => {
                let scalar = Scalar::Constant(value.clone());
                self.advance();
                Ok(Item::Scalar(Deep::leaf(scalar)))
            }
            TokenKind::Keyword("count" | "min" | "max" | "avg" | "sum") => {
                let aggregate = self.aggregate()?;
                Ok(Item::Scalar(Deep::leaf(Scalar::Aggregate(aggregate))))
            }
            _ => self.no_operand(),
        }
    }

    /// Parses `( … )` that contains spansets, a pipeline, a scalar or metrics.
    fn parenthesis(&mut self) -> Parsed<Item> {
        self.advance();
        let inner = self.deeper(|parser| parser.sequence(true))?;
        self.expect_behind_sequence(&inner)?;
        let wrap = |stages, depth| {
            let expr = Deep {
                node: SpansetExpr::Pipeline(Box::new(Pipeline { stages })),
                depth: depth + 1,
            };
            Item::Spansets(Spansets { expr, holds_pipeline: true, wrapped: true })
        };
        Ok(match inner {
            Item::Spansets(spansets) => Item::Spansets(Spansets { wrapped: true, ..spansets }),
            Item::Pipeline(pipeline, depth) => wrap(pipeline.stages, depth),
            Item::Filter(filter) => wrap(vec![Stage::Aggregate(filter)], 1),
            other => other,
        })
    }

    /// Returns the error for a token that cannot begin an operand.
    #[cold]
    fn no_operand(&self) -> Parsed<Item> {
        match &self.peek().kind {
            TokenKind::Keyword("coalesce") => self.unexpected("", "coalesce() needs a stage before it: { } | coalesce()"),
            TokenKind::Keyword(word @ ("topk" | "bottomk")) => {
                self.unexpected("", format!("{word} needs a metrics function before it: {{ }} | rate() | {word}(5)"))
            }
            TokenKind::Ident(word) if self.at == 0 && word.eq_ignore_ascii_case("select") => self.unexpected("", IS_SQL),
            TokenKind::Keyword(word) if self.at == 0 && stage_words().any(|known| known == *word) => {
                self.unexpected("", format!("a query begins with spansets: {{ }} | {word}"))
            }
            TokenKind::Ident(word) => {
                let near = || nearest(word, stage_words().filter(|word| *word != "with")).map(str::to_owned);
                let note = match synonyms::function(word).or_else(near) {
                    Some(meant) => format!("did you mean {meant}?"),
                    None if self.at == 0 => IN_BRACES.to_owned(),
                    None => "expected { … }, by, coalesce, select, an aggregate such as count, or a metrics function such as rate".to_owned(),
                };
                self.unexpected("", note)
            }
            TokenKind::Field(_) if self.at == 0 => self.unexpected("", IN_BRACES),
            TokenKind::Op("!") => self.unexpected("", "whole spansets cannot be negated: put ! inside the braces, or use !> or !>>"),
            _ => self.unexpected("", "expected a filter in braces, such as { status = error }, or a stage such as count() > 1"),
        }
    }

    /// Reads the `)` after the content of parentheses.
    fn expect_behind_sequence(&mut self, inner: &Item) -> Parsed<()> {
        if self.take_op(")") {
            return Ok(());
        }
        let note = match inner {
            Item::Spansets(spansets) if spansets.holds_pipeline => {
                "an expression over pipelines in parentheses ends the query"
            }
            Item::Metrics(_) => "expected an operator such as / or a closing )",
            _ => "expected an operator, | or a closing )",
        };
        self.unexpected("", note)
    }

    /// Parses `{ expr }` or `{ }`.
    pub(super) fn braces(&mut self) -> Parsed<FieldExpr> {
        self.expect("{")?;
        if self.take_op("}") {
            return Ok(FieldExpr::Literal(Static::Bool(true)));
        }
        let expr = self.field_expr()?.node;
        self.expect_behind_expr("}")?;
        Ok(expr)
    }

    fn aggregate(&mut self) -> Parsed<Aggregate> {
        let word = self.peek_keyword();
        self.advance();
        self.expect("(")?;
        if word == "count" {
            if self.peek_op() != ")" {
                return self
                    .unexpected(", expecting )", "count() counts spans and takes no argument");
            }
            self.advance();
            return Ok(Aggregate::Count);
        }
        let expr = self.field_expr()?.node;
        self.expect_behind_expr(")")?;
        Ok(match word {
            "min" => Aggregate::Min(expr),
            "max" => Aggregate::Max(expr),
            "avg" => Aggregate::Avg(expr),
            _ => Aggregate::Sum(expr),
        })
    }

    fn scalar_filter(
        &mut self,
        op_at: usize,
        op: CompareOp,
        lhs: Scalar,
        rhs: Scalar,
    ) -> Parsed<AggregateFilter> {
        let placeholder =
            |op| AggregateFilter { aggregate: Aggregate::Count, op, value: Static::Int(0) };
        match (lhs, rhs) {
            (Scalar::Aggregate(aggregate), Scalar::Constant(value)) => {
                Ok(AggregateFilter { aggregate, op, value })
            }
            (Scalar::Constant(_), Scalar::Constant(_)) => {
                self.unexpected_at(op_at, "", "one side must be an aggregate such as count()")
            }
            (Scalar::Aggregate(aggregate), rhs) => {
                self.refuse(format!(
                    "scalar filter rhs of type ({rhs}) not yet supported: {aggregate} {} {rhs}",
                    op.as_str()
                ));
                Ok(placeholder(op))
            }
            (lhs, rhs) => {
                self.refuse(format!(
                    "scalar filter lhs of type ({lhs}) not yet supported: {lhs} {} {rhs}",
                    op.as_str()
                ));
                Ok(placeholder(op))
            }
        }
    }

    fn scalar_arith(
        &mut self,
        op_at: usize,
        op: ArithOp,
        lhs: Deep<Scalar>,
        rhs: Deep<Scalar>,
    ) -> Parsed<Deep<Scalar>> {
        let (Scalar::Constant(a), Scalar::Constant(b)) = (&lhs.node, &rhs.node) else {
            return self.check_depth(lhs.join(rhs, |lhs, rhs| Scalar::Binary(op, lhs, rhs)));
        };
        if matches!(op, ArithOp::Mod | ArithOp::Pow) {
            return self.unexpected_at(op_at, "", "constants outside of braces know only + - * /");
        }
        if matches!(a, Static::Duration(_)) || matches!(b, Static::Duration(_)) {
            return self.failure_at(
                op_at,
                "duration cannot be used in scalar arithmetic",
                "write the sum: 1500ms, not 1s + 500ms",
            );
        }
        match arith(op, a, b) {
            Computed::Value(value) => Ok(Deep::leaf(Scalar::Constant(value))),
            Computed::ZeroDivisor => {
                self.failure_at(op_at, "division by zero", "integers cannot be divided by 0")
            }
            Computed::NotNumeric => self.unexpected_at(op_at, "", "expected numbers"),
        }
    }
}
