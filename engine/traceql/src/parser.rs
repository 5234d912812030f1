//! Builds the syntax tree from tokens, by recursive descent and with precedence climbing for
//! operators. The time is linear in the length of the query.
//!
//! A parenthesis in a pipeline may contain spansets, a whole pipeline, a scalar or a metrics query,
//! and only its content shows which. So a single expression parser reads all four (`Item`), and
//! each operator checks the kind of its operands.
//!
//! Two limits make recursion safe: at most [`DEPTH_MAX`] open parentheses and prefix operators, and
//! trees of at most [`DEPTH_MAX`] levels.
//!
//! | module | parses |
//! |---|---|
//! | `spansets` | whole queries: spansets, stages, aggregates, hints |
//! | `fields` | conditions and values inside braces |
//! | `metrics` | metrics functions, and the stages after them |

mod fields;
mod metrics;
mod spansets;

use skein_base::error::{Error, Result};

use super::{
    ast::{
        Aggregate, AggregateFilter, ArithOp, CompareOp, DEPTH_MAX, FieldExpr, FieldRef, Form,
        MetricsExpr, Pipeline, Query, Relation, SpansetExpr, Static,
    },
    diagnostic::Diagnostic,
    lexer::{Token, TokenKind, lex},
    synonyms,
};

/// The result of a parser function. The error is boxed because each level of recursion holds
/// several results on the stack.
type Parsed<T> = std::result::Result<T, Box<Diagnostic>>;

/// The precedence of operators, weakest first. `!` binds stronger than `+` and weaker than `*`. The
/// unary minus has the precedence of `+`.
const LEVEL_COMPARE: u8 = 2;
const LEVEL_ADD: u8 = 3;
const LEVEL_NOT: u8 = 4;
const LEVEL_MULTIPLY: u8 = 5;
const LEVEL_POWER: u8 = 6;

/// Chains of `&&` or `||` with up to this many terms are parsed from left to right. Longer chains
/// become balanced trees.
const CHAIN_TERMS_MAX: usize = 16;

/// The most regular expressions in one query. Each takes time and memory to compile.
const PATTERNS_MAX: usize = 256;

/// Advice for a condition without braces around it.
const IN_BRACES: &str = "put the condition in braces, as in { name = \"a\" }";

/// Advice for a duration with a unit of other tools, such as `5sec`.
const UNITS: &str = "the units of durations are ns, us, ms, s, m and h, as in 5ms";

/// Advice for a query that is SQL and not TraceQL.
const IS_SQL: &str = "this is SQL: `skein sql` and /api/sql take it";

/// The number of values per attribute that `compare()` returns by default.
const COMPARE_TOP_N: i64 = 10;

/// Parses `source` without folding or validation. Errors: `Invalid`. This includes faults that
/// validation should report but that the tree cannot express.
pub(super) fn parse_query(source: &str) -> Result<Query> {
    let mut parser = Parser::new(source, lex(source));
    let query = parser.query().map_err(|diagnostic| diagnostic.render(source))?;
    parser.finish(query)
}

/// Returns the first syntax error of `source`.
pub(super) fn syntax_error(source: &str) -> Option<Diagnostic> {
    Parser::new(source, lex(source)).query().err().map(|diagnostic| *diagnostic)
}

/// Parses tokens that are a single field expression.
pub(super) fn parse_field_expr(source: &str, tokens: Vec<Token>) -> Result<FieldExpr> {
    let mut parser = Parser::new(source, tokens);
    let expr = parser.field_expr().and_then(|expr| parser.expect_end().map(|()| expr.node));
    let expr = expr.map_err(|diagnostic| diagnostic.render(source))?;
    parser.finish(expr)
}

/// Parses the name of an attribute or intrinsic. The text is parsed as if it were in braces, so
/// columns in error messages are one too high.
pub(super) fn parse_field_ref(text: &str) -> Result<FieldRef> {
    let source = format!("{{{text}}}");
    let mut parser = Parser::new(&source, lex(&source));
    let field = (|| {
        parser.expect("{")?;
        let field = parser.field_ref()?;
        parser.expect("}")?;
        parser.expect_end()?;
        Ok(field)
    })();
    field.map_err(|diagnostic: Box<Diagnostic>| {
        diagnostic.render(&source).context(format!("failed to parse identifier {text}"))
    })
}

/// A node and its depth in levels.
#[derive(Debug)]
struct Deep<T> {
    node: T,
    depth: usize,
}

impl<T> Deep<T> {
    fn leaf(node: T) -> Self {
        Self { node, depth: 1 }
    }

    fn map<U>(self, wrap: impl FnOnce(Box<T>) -> U) -> Deep<U> {
        Deep { node: wrap(Box::new(self.node)), depth: self.depth + 1 }
    }

    fn join<U>(self, other: Self, combine: impl FnOnce(Box<T>, Box<T>) -> U) -> Deep<U> {
        Deep {
            node: combine(Box::new(self.node), Box::new(other.node)),
            depth: self.depth.max(other.depth) + 1,
        }
    }
}

/// An operand between the operators of a pipeline.
#[derive(Debug)]
enum Item {
    Spansets(Spansets),
    Filter(AggregateFilter),
    Scalar(Deep<Scalar>),
    Metrics(Deep<MetricsExpr>),
    /// A pipeline and its depth. It is never an operand itself: it is the content of parentheses,
    /// or the whole query.
    Pipeline(Pipeline, usize),
}

/// A spanset expression, and how it may be combined.
#[derive(Debug)]
struct Spansets {
    expr: Deep<SpansetExpr>,
    /// True if it contains a pipeline in parentheses. No `|` may follow such an expression.
    holds_pipeline: bool,
    /// True if every operand is in parentheses. Only such an expression may be combined with a
    /// pipeline in parentheses.
    wrapped: bool,
}

/// One side of an aggregate filter, or a number in metrics arithmetic. Constants are folded at
/// once.
#[derive(Debug)]
enum Scalar {
    Constant(Static),
    Aggregate(Aggregate),
    Binary(ArithOp, Box<Scalar>, Box<Scalar>),
}

impl std::fmt::Display for Scalar {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::Constant(value) => write!(f, "{value}"),
            Self::Aggregate(aggregate) => write!(f, "{aggregate}"),
            Self::Binary(op, lhs, rhs) => write!(f, "({lhs}) {} ({rhs})", op.as_str()),
        }
    }
}

#[cfg(test)]
thread_local! {
    /// Counts the tokens read on this thread. Tests check that the number grows linearly with the
    /// text.
    pub(super) static STEPS: std::cell::Cell<usize> = const { std::cell::Cell::new(0) };
}

struct Parser<'a> {
    source: &'a str,
    tokens: Vec<Token>,
    at: usize,
    nesting: usize,
    patterns: usize,
    /// The first fault that validation should report but that the tree cannot express. Syntax
    /// errors are reported before it.
    refused: Option<String>,
}

impl<'a> Parser<'a> {
    fn new(source: &'a str, tokens: Vec<Token>) -> Self {
        Self { source, tokens, at: 0, nesting: 0, patterns: 0, refused: None }
    }

    fn finish<T>(self, value: T) -> Result<T> {
        match self.refused {
            Some(text) => Err(Error::invalid(text)),
            None => Ok(value),
        }
    }

    // ---- tokens

    fn peek(&self) -> &Token {
        &self.tokens[self.at]
    }

    fn peek_op(&self) -> &'static str {
        match self.peek().kind {
            TokenKind::Op(op) => op,
            _ => "",
        }
    }

    fn peek_keyword(&self) -> &'static str {
        match self.peek().kind {
            TokenKind::Keyword(word) => word,
            _ => "",
        }
    }

    /// Moves to the next token. Stays at the last one, which is the end or an error.
    fn advance(&mut self) {
        #[cfg(test)]
        STEPS.set(STEPS.get() + 1);
        if self.at + 1 < self.tokens.len() {
            self.at += 1;
        }
    }

    fn take_op(&mut self, op: &str) -> bool {
        let found = self.peek_op() == op;
        if found {
            self.advance();
        }
        found
    }

    /// Returns the error for the current token. `suffix` is Tempo's list of possible tokens, or
    /// empty. `note` is advice.
    fn unexpected<T>(&self, suffix: &str, note: impl Into<String>) -> Parsed<T> {
        self.unexpected_at(self.at, suffix, note)
    }

    fn unexpected_at<T>(&self, at: usize, suffix: &str, note: impl Into<String>) -> Parsed<T> {
        let token = &self.tokens[at];
        let (start, end) = (token.start, token.end);
        if let TokenKind::Error { detail, note } = &token.kind {
            return Err(Box::new(Diagnostic {
                start,
                end,
                detail: detail.clone(),
                note: note.clone(),
            }));
        }
        Err(Box::new(Diagnostic {
            start,
            end,
            detail: format!("syntax error: unexpected {}{suffix}", token.name()),
            note: note.into(),
        }))
    }

    /// Reads `op`. No other token is valid here.
    fn expect(&mut self, op: &str) -> Parsed<()> {
        if self.take_op(op) { Ok(()) } else { self.unexpected(&format!(", expecting {op}"), "") }
    }

    /// Reads `op` after an expression. Other operators would be valid here too, so the error gives
    /// broader advice.
    fn expect_behind_expr(&mut self, op: &str) -> Parsed<()> {
        if self.take_op(op) {
            return Ok(());
        }
        let note = match (&self.peek().kind, self.peek_op()) {
            (TokenKind::Ident(_), _) if self.is_in_unit() => UNITS.to_owned(),
            (TokenKind::Ident(word), _) => match word.to_lowercase().as_str() {
                "and" => "the operator is &&".to_owned(),
                "or" => "the operator is ||".to_owned(),
                "in" => "there is no list operator: join comparisons with ||".to_owned(),
                "&" => "the operator is &&".to_owned(),
                unit if synonyms::is_unit(unit) && self.is_behind_number() => {
                    "a duration has no space before its unit, as in 5ms".to_owned()
                }
                unit if synonyms::is_other_unit(unit) && self.is_behind_number() => {
                    UNITS.to_owned()
                }
                "contains" | "like" | "matches" => {
                    "patterns are compared with =~, as in name =~ \".*cart.*\"".to_owned()
                }
                _ => format!("expected an operator or {op}"),
            },
            (_, ",") if self.is_behind_number() && self.is_before_number() => {
                "fractions are written with a point, as in 1.5s".to_owned()
            }
            (_, ",") if op == "}" => "conditions are joined with &&".to_owned(),
            (_, ",") => format!("one expression is possible here, then {op}"),
            (_, "~") => "the operators for patterns are =~ and !~".to_owned(),
            (_, "|") => "the operator is ||".to_owned(),
            (TokenKind::End, _) => format!("expected a closing {op}"),
            _ => format!("expected an operator or {op}"),
        };
        self.unexpected("", note)
    }

    /// Returns the token before the current one.
    fn before(&self) -> Option<&TokenKind> {
        self.at.checked_sub(1).map(|before| &self.tokens[before].kind)
    }

    fn is_behind_number(&self) -> bool {
        matches!(self.before(), Some(TokenKind::Literal(Static::Int(_) | Static::Float(_))))
    }

    /// Returns true for the rest of a unit that does not exist, such as `ec` of `1sec`.
    fn is_in_unit(&self) -> bool {
        self.at.checked_sub(1).map(|before| &self.tokens[before]).is_some_and(|before| {
            matches!(before.kind, TokenKind::Literal(Static::Duration(_)))
                && before.end == self.peek().start
        })
    }

    fn is_before_number(&self) -> bool {
        let next = self.tokens.get(self.at + 1).map(|next| &next.kind);
        matches!(
            next,
            Some(TokenKind::Literal(Static::Int(_) | Static::Float(_) | Static::Duration(_)))
        )
    }

    fn expect_end(&self) -> Parsed<()> {
        if self.peek().kind == TokenKind::End {
            Ok(())
        } else {
            self.unexpected("", "the query should end here")
        }
    }

    fn deeper<T>(&mut self, parse: impl FnOnce(&mut Self) -> Parsed<T>) -> Parsed<T> {
        self.nesting += 1;
        if self.nesting > DEPTH_MAX {
            return self.too_deep();
        }
        let parsed = parse(self);
        self.nesting -= 1;
        parsed
    }

    fn too_deep<T>(&self) -> Parsed<T> {
        let token = self.peek();
        let detail = format!("expression nested deeper than {DEPTH_MAX} levels");
        Err(Box::new(Diagnostic {
            start: token.start,
            end: token.end,
            detail,
            note: "split the query, or use fewer parentheses and operators".into(),
        }))
    }

    fn check_depth<T>(&self, deep: Deep<T>) -> Parsed<Deep<T>> {
        if deep.depth > DEPTH_MAX { self.too_deep() } else { Ok(deep) }
    }

    fn refuse(&mut self, text: String) {
        self.refused.get_or_insert(text);
    }

    /// Joins the terms of a chain of one associative operator. A short chain is joined from left to
    /// right. A long one becomes a balanced tree, because it would exceed the depth limit
    /// otherwise.
    fn join_chain<T>(
        &self,
        mut terms: Vec<Deep<T>>,
        join: impl Fn(Box<T>, Box<T>) -> T,
    ) -> Parsed<Deep<T>> {
        let balanced = terms.len() > CHAIN_TERMS_MAX;
        while terms.len() > 1 {
            let mut joined = Vec::with_capacity(terms.len().div_ceil(2));
            let mut rest = terms.into_iter();
            while let Some(lhs) = rest.next() {
                let Some(rhs) = rest.next() else {
                    joined.push(lhs);
                    break;
                };
                joined.push(self.check_depth(lhs.join(rhs, &join))?);
                if !balanced {
                    joined.extend(rest.by_ref());
                }
            }
            terms = joined;
        }
        match terms.pop() {
            Some(term) => Ok(term),
            None => self.unexpected("", ""),
        }
    }

    fn failure_at<T>(&self, at: usize, detail: &str, note: &str) -> Parsed<T> {
        let token = &self.tokens[at];
        Err(Box::new(Diagnostic {
            start: token.start,
            end: token.end,
            detail: detail.into(),
            note: note.into(),
        }))
    }
}

/// Returns the comparison that `op` stands for.
pub(super) fn compare_op(op: &str) -> Option<CompareOp> {
    Some(match op {
        "=" => CompareOp::Eq,
        "!=" => CompareOp::Ne,
        "<" => CompareOp::Lt,
        "<=" => CompareOp::Le,
        ">" => CompareOp::Gt,
        ">=" => CompareOp::Ge,
        _ => return None,
    })
}

fn arith_op(op: &str) -> Option<ArithOp> {
    Some(match op {
        "+" => ArithOp::Add,
        "-" => ArithOp::Sub,
        "*" => ArithOp::Mul,
        "/" => ArithOp::Div,
        "%" => ArithOp::Mod,
        "^" => ArithOp::Pow,
        _ => return None,
    })
}

fn arith_level(op: &str) -> u8 {
    match op {
        "+" | "-" => LEVEL_ADD,
        "^" => LEVEL_POWER,
        _ => LEVEL_MULTIPLY,
    }
}

fn structural_op(op: &str) -> Option<(Relation, Form)> {
    let (form, plain) = match op.as_bytes() {
        [b'!', ..] => (Form::Negated, &op[1..]),
        [b'&', ..] => (Form::Union, &op[1..]),
        _ => (Form::Plain, op),
    };
    let relation = match plain {
        ">>" => Relation::Descendant,
        ">" => Relation::Child,
        "<<" => Relation::Ancestor,
        "<" => Relation::Parent,
        "~" => Relation::Sibling,
        _ => return None,
    };
    Some((relation, form))
}
