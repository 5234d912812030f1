//! The syntax tree of TraceQL. [`parse`](super::parse) returns it folded and validated.
//!
//! `Display` (module `print`) writes each node as TraceQL text, which parses back to an equal node.
//! Rules for a tree that came from the parser:
//! - A field expression has at most [`DEPTH_MAX`] levels, and so has the tree of spansets that
//!   contains it. So recursion over the tree is safe.
//! - Constant expressions are folded to one [`FieldExpr::Literal`]. [`Static::Nil`] is never a
//!   literal; see [`FieldExpr::Exists`] and [`FieldExpr::Missing`].
//! - The types of operands agree, and every pattern compiles.

use std::sync::Arc;

/// The deepest tree that the parser builds. Longer chains of `&&` or `||` are stored as balanced
/// trees, so that only real nesting counts.
pub const DEPTH_MAX: usize = 128;

/// A whole query.
#[derive(Debug, Clone, PartialEq)]
pub struct Query {
    /// A search or a metrics query.
    pub body: QueryBody,
    /// The hints of the last `with (…)` clause, in order. Unknown names are kept and have no
    /// effect.
    pub hints: Vec<Hint>,
}

/// A search for spans, or a query for time series.
#[derive(Debug, Clone, PartialEq)]
pub enum QueryBody {
    /// A search for spans.
    Search(Pipeline),
    /// A query for time series.
    Metrics(MetricsExpr),
}

/// One `name=value` of a `with (…)` clause.
#[derive(Debug, Clone, PartialEq)]
pub struct Hint {
    /// The name of the hint.
    pub name: String,
    /// The value of the hint. Never [`Static::Nil`].
    pub value: Static,
}

/// The stages of a search, first to last. Each takes spansets and returns spansets. Never empty.
#[derive(Debug, Clone, PartialEq)]
pub struct Pipeline {
    /// The stages.
    pub stages: Vec<Stage>,
}

/// One stage of a [`Pipeline`].
#[derive(Debug, Clone, PartialEq)]
pub enum Stage {
    /// `{ … }` and combinations of it.
    Spansets(SpansetExpr),
    /// `count() > 1` and the like: keeps or drops whole spansets.
    Aggregate(AggregateFilter),
    /// `by(expr)`: splits each spanset by value.
    By(FieldExpr),
    /// `coalesce()`: merges the spansets of each trace.
    Coalesce,
    /// `select(a, b)`: adds attributes to the result.
    Select(Vec<FieldRef>),
}

/// Selects spans of a trace by filters and by their relations.
#[derive(Debug, Clone, PartialEq)]
pub enum SpansetExpr {
    /// `{ expr }`; `{ }` is `Filter(Literal(Bool(true)))`.
    Filter(FieldExpr),
    /// A pipeline in parentheses as an operand, such as `({ .a } | count() > 1)`.
    Pipeline(Box<Pipeline>),
    /// Two operands.
    Binary {
        /// The operator.
        op: SpansetOp,
        /// The left operand.
        lhs: Box<SpansetExpr>,
        /// The right operand.
        rhs: Box<SpansetExpr>,
    },
}

/// An operator between two spansets.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum SpansetOp {
    /// `&&`: all spans of both sides, if neither is empty.
    And,
    /// `||`: all spans of both sides.
    Or,
    /// Spans that are related in the tree of the trace.
    Structural {
        /// How the right span is related to the left one.
        relation: Relation,
        /// Which spans are returned.
        form: Form,
    },
}

/// How the right-hand span of an operator is related to the left-hand span.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum Relation {
    /// `>>`: the right span lies below the left one, at any depth.
    Descendant,
    /// `>`: the right span is a child of the left one.
    Child,
    /// `<<`: the right span lies above the left one, at any height.
    Ancestor,
    /// `<`: the right span is the parent of the left one.
    Parent,
    /// `~`: both are different children of one parent. Two roots of a trace count as siblings too.
    Sibling,
}

/// Which spans a structural operator returns. The partner of a span is a span on the other side of
/// the operator that has the wanted relation to it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum Form {
    /// `>`: the right spans that have a partner.
    Plain,
    /// `!>`: the right spans that have no partner.
    Negated,
    /// `&>`: both spans of every pair.
    Union,
}

/// Compares an aggregate with a constant: `aggregate op value`.
#[derive(Debug, Clone, PartialEq)]
pub struct AggregateFilter {
    /// The value that is computed per spanset.
    pub aggregate: Aggregate,
    /// The comparison operator.
    pub op: CompareOp,
    /// [`Static::Int`], [`Static::Float`] or [`Static::Duration`].
    pub value: Static,
}

/// A value computed over the spans of a spanset.
#[derive(Debug, Clone, PartialEq)]
pub enum Aggregate {
    /// `count()`: number of spans.
    Count,
    /// `min(expr)`.
    Min(FieldExpr),
    /// `max(expr)`.
    Max(FieldExpr),
    /// `avg(expr)`.
    Avg(FieldExpr),
    /// `sum(expr)`.
    Sum(FieldExpr),
}

/// An expression over one span.
#[derive(Debug, Clone, PartialEq)]
pub enum FieldExpr {
    /// A constant; never [`Static::Nil`].
    Literal(Static),
    /// The value of an attribute or intrinsic. As a whole filter, it is true only for the boolean
    /// `true`.
    Field(FieldRef),
    /// `!expr`.
    Not(Box<FieldExpr>),
    /// `-expr`.
    Negate(Box<FieldExpr>),
    /// `expr != nil`.
    Exists(Box<FieldExpr>),
    /// `expr = nil`.
    Missing(Box<FieldExpr>),
    /// A comparison.
    Compare {
        /// The operator.
        op: CompareOp,
        /// The left operand.
        lhs: Box<FieldExpr>,
        /// The right operand. If `=` or `!=` compares an id with a field of ids (on either side),
        /// the id has the same spelling as in search results.
        rhs: Box<FieldExpr>,
    },
    /// `lhs =~ "pattern"`, or `!~` when `negated`; see [`compile_pattern`](super::compile_pattern).
    Match {
        /// True for `!~`.
        negated: bool,
        /// The value to match.
        lhs: Box<FieldExpr>,
        /// The pattern as written, without anchors.
        pattern: String,
    },
    /// Arithmetic.
    Arith {
        /// The operator.
        op: ArithOp,
        /// The left operand.
        lhs: Box<FieldExpr>,
        /// The right operand.
        rhs: Box<FieldExpr>,
    },
    /// `lhs && rhs`.
    And(Box<FieldExpr>, Box<FieldExpr>),
    /// `lhs || rhs`.
    Or(Box<FieldExpr>, Box<FieldExpr>),
}

/// A comparison operator.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
#[allow(missing_docs)]
pub enum CompareOp {
    Eq,
    Ne,
    Lt,
    Le,
    Gt,
    Ge,
}

/// An arithmetic operator.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
#[allow(missing_docs)]
pub enum ArithOp {
    Add,
    Sub,
    Mul,
    Div,
    Mod,
    Pow,
}

/// The word of the condition [`FieldRef::Text`].
pub const CONTAINS: &str = "contains";

/// The name of an attribute or intrinsic, or a search in all of them.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub enum FieldRef {
    /// `span.http.url`, `.foo`.
    Attribute {
        /// The scope in which the attribute is looked up.
        scope: AttributeScope,
        /// The key without quotes. May be empty.
        name: String,
    },
    /// `name`, `span:name`.
    Intrinsic(Intrinsic),
    /// `contains("text")`: a boolean that tells whether any string of the span contains the text. It
    /// occurs only in field expressions, and its text is never empty.
    Text(String),
}

/// The scope of an attribute.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum AttributeScope {
    /// `.foo`: the span, then its resource.
    Any,
    /// `span.foo`.
    Span,
    /// `resource.foo`.
    Resource,
    /// `event.foo`.
    Event,
    /// `link.foo`.
    Link,
    /// `instrumentation.foo`.
    Instrumentation,
    /// `parent.foo`. Filters refuse all three `parent` scopes. Only `by (…)` of a metrics query
    /// accepts them, and there they read the span itself.
    Parent,
    /// `parent.span.foo`.
    ParentSpan,
    /// `parent.resource.foo`.
    ParentResource,
}

/// A property that every span or trace has. The scoped and the legacy spelling mean the same.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum Intrinsic {
    /// `span:name`, `name`: string.
    Name,
    /// `span:duration`, `duration`: end minus start, a duration.
    Duration,
    /// `span:status`, `status`.
    Status,
    /// `span:statusMessage`, `statusMessage`: string, empty when absent.
    StatusMessage,
    /// `span:kind`, `kind`.
    Kind,
    /// `span:id`: 16 lower-case hex digits.
    SpanId,
    /// `span:parentID`: 16 lower-case hex digits, all zeros for a root.
    ParentId,
    /// `span:childCount`: direct children, an integer.
    ChildCount,
    /// `trace:id`: lower-case hex without leading zeros.
    TraceId,
    /// `trace:duration`, `traceDuration`: last end minus first start of the trace, a duration.
    TraceDuration,
    /// `trace:rootName`, `rootName`: string, empty without a root.
    RootName,
    /// `trace:rootService`, `rootServiceName`: string, empty without a root.
    RootService,
    /// `event:name`: string.
    EventName,
    /// `event:timeSinceStart`: event time minus span start, a duration, perhaps negative.
    EventTimeSinceStart,
    /// `link:traceID`: lower-case hex without leading zeros.
    LinkTraceId,
    /// `link:spanID`: 16 lower-case hex digits.
    LinkSpanId,
    /// `instrumentation:name`: string, empty when absent. Its type is not checked when a query is
    /// validated.
    InstrumentationName,
    /// `instrumentation:version`: like `instrumentation:name`.
    InstrumentationVersion,
    /// `nestedSetLeft`: integer. A walk through the tree of a trace counts from 1 each time it
    /// enters or leaves a span. This is the number at which it enters the span.
    NestedSetLeft,
    /// `nestedSetRight`: integer, the number at which the same walk leaves the span.
    NestedSetRight,
    /// `nestedSetParent`: integer, the `nestedSetLeft` of the parent. -1 for a root, 0 if the
    /// parent is missing.
    NestedSetParent,
    /// `parent`: can be parsed but is always refused.
    Parent,
}

/// A constant.
#[derive(Debug, Clone, PartialEq)]
pub enum Static {
    /// No value. A parsed query never contains it, because `= nil` and `!= nil` are operators.
    Nil,
    /// A 64-bit integer.
    Int(i64),
    /// A float. Constant folding can make it infinite or NaN.
    Float(f64),
    /// Text.
    String(Arc<str>),
    /// A boolean.
    Bool(bool),
    /// A duration in nanoseconds.
    Duration(i64),
    /// A span status.
    Status(Status),
    /// A span kind.
    Kind(Kind),
}

/// Span status, in TraceQL's order.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[allow(missing_docs)]
pub enum Status {
    Error,
    Ok,
    Unset,
}

/// Span kind, in TraceQL's order.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[allow(missing_docs)]
pub enum Kind {
    Unspecified,
    Internal,
    Client,
    Server,
    Producer,
    Consumer,
}

/// An expression whose value is a set of time series.
#[derive(Debug, Clone, PartialEq)]
pub enum MetricsExpr {
    /// `pipeline | function`.
    Pipeline {
        /// The spans that count.
        pipeline: Pipeline,
        /// The function that makes series of these spans.
        function: MetricsFunction,
    },
    /// A number as an operand of [`MetricsExpr::Binary`]: [`Static::Int`] or [`Static::Float`].
    Scalar(Static),
    /// Arithmetic between series with equal labels, point by point. At most one side is a scalar.
    Binary {
        /// One of `+ - * /`.
        op: ArithOp,
        /// The left operand.
        lhs: Box<MetricsExpr>,
        /// The right operand.
        rhs: Box<MetricsExpr>,
    },
    /// Steps that are applied to finished series, first to last.
    SecondStages {
        /// The series to which the steps apply. Never `SecondStages` itself.
        input: Box<MetricsExpr>,
        /// The steps; never empty.
        stages: Vec<SecondStage>,
    },
}

/// A function from spans to time series.
#[derive(Debug, Clone, PartialEq)]
pub enum MetricsFunction {
    /// `rate()`: spans per second.
    Rate {
        /// The grouping, perhaps empty.
        by: Vec<FieldRef>,
    },
    /// `count_over_time()`.
    CountOverTime {
        /// The grouping, perhaps empty.
        by: Vec<FieldRef>,
    },
    /// `min_over_time(field)` and similar functions.
    OverTime {
        /// The function.
        function: OverTime,
        /// The value taken from each span.
        field: FieldRef,
        /// The grouping, perhaps empty.
        by: Vec<FieldRef>,
    },
    /// `quantile_over_time(field, .5, .9)`.
    QuantileOverTime {
        /// The value taken from each span.
        field: FieldRef,
        /// The quantiles, each from 0 to 1. Never empty.
        quantiles: Vec<f64>,
        /// The grouping, perhaps empty.
        by: Vec<FieldRef>,
    },
    /// `compare({ … }, top_n, start, end)`.
    Compare {
        /// Spans that pass this filter are the selection, which is compared with all others.
        selection: FieldExpr,
        /// The number of values per attribute in the result, 1 to 1000. The default is 10.
        top_n: i64,
        /// The time window of the selection in Unix nanoseconds. The start is excluded, the end
        /// included. None means that spans of any time can be selected.
        window: Option<(i64, i64)>,
    },
}

/// The functions that aggregate one field over time.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
#[allow(missing_docs)]
pub enum OverTime {
    Min,
    Max,
    Sum,
    Avg,
    Histogram,
}

/// A step that is applied to finished series.
#[derive(Debug, Clone, PartialEq)]
pub enum SecondStage {
    /// `| topk(n)`, n > 0.
    TopK(i64),
    /// `| bottomk(n)`, n > 0.
    BottomK(i64),
    /// `> 0.5`: keeps the points for which the comparison is true. The value is an int, a float, or
    /// a duration, which is compared in seconds.
    Filter {
        /// The comparison.
        op: CompareOp,
        /// The threshold.
        value: Static,
    },
}

impl Stage {
    /// The stage `{ }`, which selects all spans.
    pub const ALL_SPANS: Self =
        Self::Spansets(SpansetExpr::Filter(FieldExpr::Literal(Static::Bool(true))));
}

impl FieldRef {
    /// Returns the key under which search results show this field: the attribute name without its
    /// scope, or the name of the intrinsic.
    pub fn attribute_key(&self) -> &str {
        match self {
            Self::Attribute { name, .. } => name,
            Self::Intrinsic(intrinsic) => intrinsic.as_str(),
            Self::Text(_) => CONTAINS,
        }
    }
}

impl CompareOp {
    /// Returns the operator as TraceQL text.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Eq => "=",
            Self::Ne => "!=",
            Self::Lt => "<",
            Self::Le => "<=",
            Self::Gt => ">",
            Self::Ge => ">=",
        }
    }

    /// Returns the operator that means the same after swapping the operands.
    pub fn mirrored(self) -> Self {
        match self {
            Self::Lt => Self::Gt,
            Self::Le => Self::Ge,
            Self::Gt => Self::Lt,
            Self::Ge => Self::Le,
            same => same,
        }
    }
}

impl ArithOp {
    /// Returns the operator as TraceQL text.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Add => "+",
            Self::Sub => "-",
            Self::Mul => "*",
            Self::Div => "/",
            Self::Mod => "%",
            Self::Pow => "^",
        }
    }
}

impl SpansetOp {
    /// Returns the operator as TraceQL text.
    pub fn as_str(self) -> &'static str {
        use Form::{Negated, Plain, Union};
        use Relation::{Ancestor, Child, Descendant, Parent, Sibling};
        match self {
            Self::And => "&&",
            Self::Or => "||",
            Self::Structural { relation, form } => match (relation, form) {
                (Descendant, Plain) => ">>",
                (Child, Plain) => ">",
                (Ancestor, Plain) => "<<",
                (Parent, Plain) => "<",
                (Sibling, Plain) => "~",
                (Descendant, Negated) => "!>>",
                (Child, Negated) => "!>",
                (Ancestor, Negated) => "!<<",
                (Parent, Negated) => "!<",
                (Sibling, Negated) => "!~",
                (Descendant, Union) => "&>>",
                (Child, Union) => "&>",
                (Ancestor, Union) => "&<<",
                (Parent, Union) => "&<",
                (Sibling, Union) => "&~",
            },
        }
    }
}

impl Status {
    /// Returns the TraceQL word for the status.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Error => "error",
            Self::Ok => "ok",
            Self::Unset => "unset",
        }
    }
}

impl Kind {
    /// Returns the TraceQL word for the kind.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Unspecified => "unspecified",
            Self::Internal => "internal",
            Self::Client => "client",
            Self::Server => "server",
            Self::Producer => "producer",
            Self::Consumer => "consumer",
        }
    }
}

impl OverTime {
    /// Returns the name of the function.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Min => "min_over_time",
            Self::Max => "max_over_time",
            Self::Sum => "sum_over_time",
            Self::Avg => "avg_over_time",
            Self::Histogram => "histogram_over_time",
        }
    }
}

impl MetricsFunction {
    /// Returns the name of the function, which is also the `__name__` of an ungrouped series.
    pub fn name(&self) -> &'static str {
        match self {
            Self::Rate { .. } => "rate",
            Self::CountOverTime { .. } => "count_over_time",
            Self::OverTime { function, .. } => function.as_str(),
            Self::QuantileOverTime { .. } => "quantile_over_time",
            Self::Compare { .. } => "compare",
        }
    }

    /// Returns the fields of `by (…)`. Empty without a grouping.
    pub fn by(&self) -> &[FieldRef] {
        match self {
            Self::Rate { by }
            | Self::CountOverTime { by }
            | Self::OverTime { by, .. }
            | Self::QuantileOverTime { by, .. } => by,
            Self::Compare { .. } => &[],
        }
    }
}

impl AttributeScope {
    /// Returns the scope that the grouping of a metrics query reads. The `parent` scopes read the
    /// span itself there.
    pub fn of_own_span(self) -> Self {
        match self {
            Self::Parent => Self::Any,
            Self::ParentSpan => Self::Span,
            Self::ParentResource => Self::Resource,
            own => own,
        }
    }

    /// Returns the text in front of the attribute name, including the dot.
    pub fn prefix(self) -> &'static str {
        match self {
            Self::Any => ".",
            Self::Span => "span.",
            Self::Resource => "resource.",
            Self::Event => "event.",
            Self::Link => "link.",
            Self::Instrumentation => "instrumentation.",
            Self::Parent => "parent.",
            Self::ParentSpan => "parent.span.",
            Self::ParentResource => "parent.resource.",
        }
    }
}

/// All intrinsics, each with its legacy and its scoped spelling.
pub const INTRINSICS: &[(Intrinsic, Option<&str>, Option<&str>)] = &[
    (Intrinsic::Name, Some("name"), Some("span:name")),
    (Intrinsic::Duration, Some("duration"), Some("span:duration")),
    (Intrinsic::Status, Some("status"), Some("span:status")),
    (Intrinsic::StatusMessage, Some("statusMessage"), Some("span:statusMessage")),
    (Intrinsic::Kind, Some("kind"), Some("span:kind")),
    (Intrinsic::SpanId, None, Some("span:id")),
    (Intrinsic::ParentId, None, Some("span:parentID")),
    (Intrinsic::ChildCount, None, Some("span:childCount")),
    (Intrinsic::TraceId, None, Some("trace:id")),
    (Intrinsic::TraceDuration, Some("traceDuration"), Some("trace:duration")),
    (Intrinsic::RootName, Some("rootName"), Some("trace:rootName")),
    (Intrinsic::RootService, Some("rootServiceName"), Some("trace:rootService")),
    (Intrinsic::EventName, None, Some("event:name")),
    (Intrinsic::EventTimeSinceStart, None, Some("event:timeSinceStart")),
    (Intrinsic::LinkTraceId, None, Some("link:traceID")),
    (Intrinsic::LinkSpanId, None, Some("link:spanID")),
    (Intrinsic::InstrumentationName, None, Some("instrumentation:name")),
    (Intrinsic::InstrumentationVersion, None, Some("instrumentation:version")),
    (Intrinsic::NestedSetLeft, Some("nestedSetLeft"), None),
    (Intrinsic::NestedSetRight, Some("nestedSetRight"), None),
    (Intrinsic::NestedSetParent, Some("nestedSetParent"), None),
    (Intrinsic::Parent, Some("parent"), None),
];

impl Intrinsic {
    /// Returns the canonical name: the legacy spelling if there is one, else the scoped spelling.
    /// This is also the label in metrics and the key of `by(…)`.
    pub fn as_str(self) -> &'static str {
        INTRINSICS
            .iter()
            .find(|(intrinsic, ..)| *intrinsic == self)
            .and_then(|(_, legacy, scoped)| legacy.or(*scoped))
            .expect("every intrinsic is listed with a spelling")
    }
}
