//! Evaluates expressions on one span, and decides whether a filter matches the span.

use std::cmp::Ordering;

use skein_traceql::{
    ArithOp, AttributeScope as Scope, CompareOp, FieldExpr, FieldRef, GoDuration, Intrinsic, Kind,
    Static, Status, compile_pattern,
};

use super::{
    model::{Attributes, Event, Link, Span, Value as Sent},
    structure::{Trace, service},
};

/// A value during evaluation.
#[derive(Clone, Debug)]
pub enum Value {
    Nil,
    Int(i64),
    Float(f64),
    Text(String),
    Bool(bool),
    Duration(i64),
    Status(Status),
    Kind(Kind),
    Array(Vec<Value>),
}

/// The place at which an expression is evaluated: a span, and perhaps one of its events and one of
/// its links.
#[derive(Clone, Copy)]
pub struct Place<'a> {
    pub trace: &'a Trace<'a>,
    pub at: usize,
    pub event: Option<&'a Event>,
    pub link: Option<&'a Link>,
}

/// Returns true if `filter` matches the span. It does if the filter is true for some combination of
/// an event and a link of the span. Each combination may also lack the event or the link.
pub fn takes(filter: &FieldExpr, trace: &Trace<'_>, at: usize) -> bool {
    places(trace, at, filter).iter().any(|place| is_satisfied(filter, place))
}

/// Returns the value of `expr` on the span, outside of filters. If the span has several events or
/// links, the last one with a value counts. If `expr` is more than a field, the value false counts
/// only if no event or link gives another value.
pub fn value(expr: &FieldExpr, trace: &Trace<'_>, at: usize) -> Value {
    let mut found = Value::Nil;
    for place in places(trace, at, expr) {
        let value = evaluate(expr, &place);
        let is_better = match value {
            Value::Nil => false,
            Value::Bool(false) => {
                matches!(expr, FieldExpr::Field(_)) || matches!(found, Value::Nil)
            }
            _ => true,
        };
        if is_better {
            found = value;
        }
    }
    found
}

/// Returns all combinations of an event and a link of the span, each of them perhaps missing. If
/// `expr` reads no events or no links, they are always missing.
pub fn places<'a>(trace: &'a Trace<'a>, at: usize, expr: &FieldExpr) -> Vec<Place<'a>> {
    let span = trace.nodes[at].span;
    let (mut events, mut links) = (vec![None], vec![None]);
    if reads(expr, reads_event) {
        events.extend(span.events.iter().map(Some));
    }
    if reads(expr, reads_link) {
        links.extend(span.links.iter().map(Some));
    }
    events
        .iter()
        .flat_map(|event| links.iter().map(|link| Place { trace, at, event: *event, link: *link }))
        .collect()
}

fn reads(expr: &FieldExpr, what: fn(&FieldRef) -> bool) -> bool {
    let mut found = false;
    expr.visit_fields(&mut |field| found |= what(field));
    found
}

pub fn reads_event(field: &FieldRef) -> bool {
    matches!(
        field,
        FieldRef::Attribute { scope: Scope::Event, .. }
            | FieldRef::Intrinsic(Intrinsic::EventName | Intrinsic::EventTimeSinceStart)
    )
}

pub fn reads_link(field: &FieldRef) -> bool {
    matches!(
        field,
        FieldRef::Attribute { scope: Scope::Link, .. }
            | FieldRef::Intrinsic(Intrinsic::LinkTraceId | Intrinsic::LinkSpanId)
    )
}

/// Returns true for the boolean `true`. No other value counts as true.
pub fn is_true(value: &Value) -> bool {
    matches!(value, Value::Bool(true))
}

/// Returns true if the expression is true. If a key was sent more than once, any of its values may
/// make it true.
fn is_satisfied(expr: &FieldExpr, place: &Place<'_>) -> bool {
    all_values(expr, place).iter().any(is_true)
}

/// Returns the values that an operator compares: all values of a key that was sent more than once,
/// otherwise the single value of the expression.
pub fn all_values(expr: &FieldExpr, place: &Place<'_>) -> Vec<Value> {
    match expr {
        FieldExpr::Field(FieldRef::Attribute { scope, name }) => attribute(*scope, name, place),
        expr => vec![evaluate(expr, place)],
    }
}

/// Returns the single value of an expression. If an operator cannot take its operands, the result
/// is missing. `&&` and `||` treat a missing value as SQL treats `NULL`.
pub fn evaluate(expr: &FieldExpr, place: &Place<'_>) -> Value {
    match expr {
        FieldExpr::Literal(literal) => of_literal(literal),
        FieldExpr::Field(field) => read(field, place),
        FieldExpr::Not(inner) => {
            let values = all_values(inner, place);
            let has = |wanted: bool| {
                values.iter().any(|value| matches!(value, Value::Bool(value) if *value == wanted))
            };
            if has(false) {
                Value::Bool(true)
            } else if has(true) {
                Value::Bool(false)
            } else {
                Value::Nil
            }
        }
        FieldExpr::Negate(inner) => match evaluate(inner, place) {
            Value::Int(value) => Value::Int(value.wrapping_neg()),
            Value::Float(value) => Value::Float(-value),
            Value::Duration(value) => Value::Duration(value.wrapping_neg()),
            _ => Value::Nil,
        },
        FieldExpr::Exists(inner) => Value::Bool(!matches!(evaluate(inner, place), Value::Nil)),
        FieldExpr::Missing(inner) => {
            let nowhere_to_miss = (reads(inner, reads_event) && place.event.is_none())
                || (reads(inner, reads_link) && place.link.is_none());
            Value::Bool(!nowhere_to_miss && matches!(evaluate(inner, place), Value::Nil))
        }
        FieldExpr::Compare { op, lhs, rhs } => {
            let right = all_values(rhs, place);
            let related =
                |left: &Value| right.iter().any(|right| compare_of(*op, lhs, left, rhs, right));
            let left = all_values(lhs, place);
            let fits =
                |left: &Value| right.iter().any(|right| have_fitting_types(*op, left, right));
            known_if(left.iter().any(fits), left.iter().any(related))
        }
        FieldExpr::Match { negated, lhs, pattern } => {
            let values = all_values(lhs, place);
            let text = Value::Text(String::new());
            known_if(
                values.iter().any(|value| have_fitting_types(CompareOp::Eq, value, &text)),
                values.iter().any(|value| matches_pattern(lhs, *negated, value, pattern)),
            )
        }
        FieldExpr::Arith { op, lhs, rhs } => {
            arithmetic(*op, &evaluate(lhs, place), &evaluate(rhs, place))
        }
        FieldExpr::And(lhs, rhs) => match (truth(lhs, place), truth(rhs, place)) {
            (Some(false), _) | (_, Some(false)) => Value::Bool(false),
            (Some(true), Some(true)) => Value::Bool(true),
            _ => Value::Nil,
        },
        FieldExpr::Or(lhs, rhs) => match (truth(lhs, place), truth(rhs, place)) {
            (Some(true), _) | (_, Some(true)) => Value::Bool(true),
            (Some(false), Some(false)) => Value::Bool(false),
            _ => Value::Nil,
        },
    }
}

/// Returns None if the expression has no boolean value. Among several, true wins.
fn truth(expr: &FieldExpr, place: &Place<'_>) -> Option<bool> {
    let booleans = all_values(expr, place).into_iter().filter_map(|value| match value {
        Value::Bool(value) => Some(value),
        _ => None,
    });
    booleans.max()
}

fn known_if(is_known: bool, value: bool) -> Value {
    if is_known { Value::Bool(value) } else { Value::Nil }
}

/// Returns true if `op` is defined for values of these types. An empty array fits every scalar.
fn have_fitting_types(op: CompareOp, lhs: &Value, rhs: &Value) -> bool {
    let is_equality = matches!(op, CompareOp::Eq | CompareOp::Ne);
    match (lhs, rhs) {
        (Value::Nil, _) | (_, Value::Nil) | (Value::Array(_), Value::Array(_)) => false,
        (Value::Array(elements), scalar) | (scalar, Value::Array(elements)) => {
            elements.first().is_none_or(|first| have_fitting_types(op, first, scalar))
        }
        (Value::Text(_), Value::Text(_)) => true,
        _ if number(lhs).is_some() => number(rhs).is_some(),
        _ => is_equality && std::mem::discriminant(lhs) == std::mem::discriminant(rhs),
    }
}

// ---- ids

/// Returns the number of hexadecimal digits of the id that the expression reads, or None if it does
/// not read an id.
fn id_digits(expr: &FieldExpr) -> Option<usize> {
    match expr {
        FieldExpr::Field(FieldRef::Intrinsic(Intrinsic::TraceId | Intrinsic::LinkTraceId)) => {
            Some(32)
        }
        FieldExpr::Field(FieldRef::Intrinsic(
            Intrinsic::SpanId | Intrinsic::ParentId | Intrinsic::LinkSpanId,
        )) => Some(16),
        _ => None,
    }
}

/// Returns true if `lhs op rhs` holds for the values of two expressions. If one side is an id and
/// the other a text that can be read as an id, the ids are compared, so leading zeros and capital
/// letters make no difference. A constant that is only the beginning of an id is compared as text
/// in lower case.
pub fn compare_of(
    op: CompareOp,
    lhs: &FieldExpr,
    left: &Value,
    rhs: &FieldExpr,
    right: &Value,
) -> bool {
    compare(op, &beside(op, rhs, lhs, left), &beside(op, lhs, rhs, right))
}

fn beside(op: CompareOp, other: &FieldExpr, expr: &FieldExpr, value: &Value) -> Value {
    let (Some(digits), Value::Text(text)) = (id_digits(other), value) else { return value.clone() };
    let is_constant = matches!(expr, FieldExpr::Literal(_));
    let number = if text.is_empty() {
        None
    } else {
        u128::from_str_radix(text, 16).ok().filter(|_| !text.starts_with('+'))
    };
    let number = number.filter(|number| digits == 32 || *number <= u128::from(u64::MAX));
    Value::Text(match (op, number) {
        (_, Some(number))
            if digits == 32 && (is_constant || matches!(op, CompareOp::Eq | CompareOp::Ne)) =>
        {
            short_hex(number)
        }
        (CompareOp::Eq | CompareOp::Ne, Some(number)) => format!("{number:016x}"),
        (CompareOp::Eq | CompareOp::Ne, None) => text.clone(),
        _ if is_constant && digits == 16 => text.to_ascii_lowercase(),
        _ => text.clone(),
    })
}

fn of_literal(literal: &Static) -> Value {
    match literal {
        Static::Nil => Value::Nil,
        Static::Int(value) => Value::Int(*value),
        Static::Float(value) => Value::Float(*value),
        Static::String(text) => Value::Text(text.to_string()),
        Static::Bool(value) => Value::Bool(*value),
        Static::Duration(nanos) => Value::Duration(*nanos),
        Static::Status(status) => Value::Status(*status),
        Static::Kind(kind) => Value::Kind(*kind),
    }
}

// ---- the fields of a span

/// Returns the value of a field at a place.
pub fn read(field: &FieldRef, place: &Place<'_>) -> Value {
    match field {
        FieldRef::Attribute { scope, name } => {
            attribute(*scope, name, place).into_iter().next().unwrap_or(Value::Nil)
        }
        FieldRef::Intrinsic(intrinsic) => of_intrinsic(*intrinsic, place),
        FieldRef::Text(text) => Value::Bool(contains(place.trace.nodes[place.at].span, text)),
    }
}

/// Returns true if a string of `span` contains `text` in any case, or an integer equals it. Escapes
/// of JSON are not modelled.
fn contains(span: &Span, text: &str) -> bool {
    fn is_in(value: &Sent, text: &str) -> bool {
        match value {
            Sent::Text(own) => own.to_lowercase().contains(&text.to_lowercase()),
            Sent::Int(own) => own.to_string() == text,
            Sent::Array(values) => values.iter().any(|value| is_in(value, text)),
            Sent::Map(pairs) => pairs.iter().any(|(_, value)| is_in(value, text)),
            _ => false,
        }
    }
    let mut names = vec![&span.name];
    names.extend(span.status.iter().map(|(_, message)| message));
    names.extend(span.events.iter().map(|event| &event.name));
    names.extend(span.scope.iter().flat_map(|scope| [&scope.name, &scope.version]));
    let mut attributes = vec![&span.attributes];
    attributes.extend(&span.resource);
    attributes.extend(span.scope.iter().map(|scope| &scope.attributes));
    attributes.extend(span.events.iter().map(|event| &event.attributes));
    attributes.extend(span.links.iter().map(|link| &link.attributes));
    names.into_iter().any(|name| is_in(&Sent::Text(name.clone()), text))
        || attributes.into_iter().flatten().any(|(_, value)| is_in(value, text))
}

/// Returns all visible values of a key. Without a scope, these are the values on the span, or those
/// on the resource if the span has none.
fn attribute(scope: Scope, name: &str, place: &Place<'_>) -> Vec<Value> {
    let span = place.trace.nodes[place.at].span;
    match scope {
        Scope::Span => all_of_key(Some(&span.attributes), name),
        Scope::Resource => all_of_key(span.resource.as_ref(), name),
        Scope::Any => [Some(&span.attributes), span.resource.as_ref()]
            .map(|attributes| all_of_key(attributes, name))
            .into_iter()
            .find(|values| !values.is_empty())
            .unwrap_or_default(),
        Scope::Event => all_of_key(place.event.map(|event| &event.attributes), name),
        Scope::Link => all_of_key(place.link.map(|link| &link.attributes), name),
        Scope::Instrumentation => {
            all_of_key(span.scope.as_ref().map(|scope| &scope.attributes), name)
        }
        Scope::Parent | Scope::ParentSpan | Scope::ParentResource => {
            unreachable!("refused in filters")
        }
    }
}

/// Returns the first visible value of a key.
pub fn of_key(attributes: Option<&Attributes>, name: &str) -> Value {
    all_of_key(attributes, name).into_iter().next().unwrap_or(Value::Nil)
}

fn all_of_key(attributes: Option<&Attributes>, name: &str) -> Vec<Value> {
    let of_name = attributes.into_iter().flatten().filter(|(key, _)| key == name);
    of_name.map(|(_, value)| of_sent(value)).filter(|value| !matches!(value, Value::Nil)).collect()
}

/// Converts a sent value to the value that TraceQL sees. A list of one type is a value; a list of
/// one element is this element. Maps, bytes, nested lists and lists of several types are not
/// visible.
fn of_sent(value: &Sent) -> Value {
    match value {
        Sent::Text(text) => Value::Text(text.clone()),
        Sent::Int(value) => Value::Int(*value),
        Sent::Double(value) => Value::Float(*value),
        Sent::Bool(value) => Value::Bool(*value),
        Sent::Map(_) | Sent::Bytes(_) | Sent::Empty => Value::Nil,
        Sent::Array(sent) => {
            let one_type = sent
                .windows(2)
                .all(|pair| std::mem::discriminant(&pair[0]) == std::mem::discriminant(&pair[1]));
            let plain = sent.iter().all(|value| {
                matches!(value, Sent::Text(_) | Sent::Int(_) | Sent::Double(_) | Sent::Bool(_))
            });
            match sent.as_slice() {
                _ if !one_type || !plain => Value::Nil,
                [one] => of_sent(one),
                several => Value::Array(several.iter().map(of_sent).collect()),
            }
        }
    }
}

fn of_intrinsic(intrinsic: Intrinsic, place: &Place<'_>) -> Value {
    let node = &place.trace.nodes[place.at];
    let span = node.span;
    let text = |text: &str| Value::Text(text.to_owned());
    match intrinsic {
        Intrinsic::Name => text(&span.name),
        Intrinsic::Duration if span.duration().is_none() => Value::Nil,
        Intrinsic::EventTimeSinceStart if span.start == 0 => Value::Nil,
        Intrinsic::Duration => Value::Duration((span.end - span.start) as i64),
        Intrinsic::Status => Value::Status(match span.status {
            Some((1, _)) => Status::Ok,
            Some((2, _)) => Status::Error,
            _ => Status::Unset,
        }),
        Intrinsic::StatusMessage => text(span.status.as_ref().map_or("", |(_, message)| message)),
        Intrinsic::Kind => Value::Kind(match span.kind {
            1 => Kind::Internal,
            2 => Kind::Server,
            3 => Kind::Client,
            4 => Kind::Producer,
            5 => Kind::Consumer,
            _ => Kind::Unspecified,
        }),
        Intrinsic::SpanId => Value::Text(format!("{:016x}", span.id)),
        Intrinsic::ParentId => Value::Text(format!("{:016x}", span.parent.unwrap_or(0))),
        Intrinsic::ChildCount => Value::Int(node.children.len() as i64),
        Intrinsic::TraceId => Value::Text(short_hex(span.trace)),
        Intrinsic::TraceDuration => Value::Duration(place.trace.duration()),
        Intrinsic::RootName => text(place.trace.root().map_or("", |root| &root.name)),
        Intrinsic::RootService => Value::Text(place.trace.root().map(service).unwrap_or_default()),
        Intrinsic::EventName => place.event.map_or(Value::Nil, |event| text(&event.name)),
        Intrinsic::EventTimeSinceStart => place.event.map_or(Value::Nil, |event| {
            Value::Duration(event.time.wrapping_sub(span.start) as i64)
        }),
        Intrinsic::LinkTraceId => {
            place.link.map_or(Value::Nil, |link| Value::Text(short_hex(link.trace)))
        }
        Intrinsic::LinkSpanId => {
            place.link.map_or(Value::Nil, |link| Value::Text(format!("{:016x}", link.span)))
        }
        Intrinsic::InstrumentationName => text(span.scope.as_ref().map_or("", |scope| &scope.name)),
        Intrinsic::InstrumentationVersion => {
            text(span.scope.as_ref().map_or("", |scope| &scope.version))
        }
        Intrinsic::NestedSetLeft => Value::Int(node.nested_left),
        Intrinsic::NestedSetRight => Value::Int(node.nested_right),
        Intrinsic::NestedSetParent => Value::Int(place.trace.nested_parent(place.at)),
        Intrinsic::Parent => unreachable!("refused in filters"),
    }
}

/// Returns a trace id in hexadecimal digits without leading zeros. The id zero becomes an empty
/// text.
pub fn short_hex(id: u128) -> String {
    if id == 0 { String::new() } else { format!("{id:x}") }
}

// ---- operators

/// Returns true if `lhs op rhs` holds. If the types cannot be compared, no relation holds. For an
/// array, one element that satisfies the relation is enough, except for `!=`, which all elements
/// must satisfy.
pub fn compare(op: CompareOp, lhs: &Value, rhs: &Value) -> bool {
    match (lhs, rhs) {
        (Value::Nil, _) | (_, Value::Nil) | (Value::Array(_), Value::Array(_)) => false,
        (Value::Array(elements), _) if op == CompareOp::Ne => {
            elements.iter().all(|element| compare(op, element, rhs))
        }
        (Value::Array(elements), _) => elements.iter().any(|element| compare(op, element, rhs)),
        (_, Value::Array(_)) => compare(op.mirrored(), rhs, lhs),
        _ => compare_scalars(op, lhs, rhs),
    }
}

fn compare_scalars(op: CompareOp, lhs: &Value, rhs: &Value) -> bool {
    let equality = |equal: bool| match op {
        CompareOp::Eq => equal,
        CompareOp::Ne => !equal,
        _ => false,
    };
    match (lhs, rhs) {
        (Value::Bool(a), Value::Bool(b)) => equality(a == b),
        (Value::Status(a), Value::Status(b)) => equality(a == b),
        (Value::Kind(a), Value::Kind(b)) => equality(a == b),
        (Value::Text(a), Value::Text(b)) => holds(op, Some(a.as_bytes().cmp(b.as_bytes()))),
        _ => match (number(lhs), number(rhs)) {
            (Some(a), Some(b)) => {
                holds(op, compare_numbers(lhs, rhs).or_else(|| a.partial_cmp(&b)))
            }
            _ => false,
        },
    }
}

/// Integers and durations compare exactly.
fn compare_numbers(lhs: &Value, rhs: &Value) -> Option<Ordering> {
    match (lhs, rhs) {
        (Value::Int(a) | Value::Duration(a), Value::Int(b) | Value::Duration(b)) => Some(a.cmp(b)),
        _ => None,
    }
}

/// Returns true if two values with this order satisfy `op`. None means that one of them is NaN.
fn holds(op: CompareOp, ordering: Option<Ordering>) -> bool {
    match op {
        CompareOp::Eq => ordering == Some(Ordering::Equal),
        CompareOp::Ne => ordering != Some(Ordering::Equal),
        CompareOp::Lt => ordering == Some(Ordering::Less),
        CompareOp::Le => matches!(ordering, Some(Ordering::Less | Ordering::Equal)),
        CompareOp::Gt => ordering == Some(Ordering::Greater),
        CompareOp::Ge => matches!(ordering, Some(Ordering::Greater | Ordering::Equal)),
    }
}

/// Returns an integer, a float, or a duration in nanoseconds, as a float.
pub fn number(value: &Value) -> Option<f64> {
    match value {
        Value::Int(value) | Value::Duration(value) => Some(*value as f64),
        Value::Float(value) => Some(*value),
        _ => None,
    }
}

/// Returns true if the pattern matches the whole text, or if it does not match and the operator is
/// `!~`. A value that is not a text satisfies neither operator. Trace ids match with any number
/// of leading zeros. Span ids do so only if the pattern is a list of words.
pub fn matches_pattern(matched: &FieldExpr, negated: bool, value: &Value, pattern: &str) -> bool {
    let digits = id_digits(matched);
    let regex = compile_pattern(&if digits.is_some() {
        format!("(?i:{pattern})")
    } else {
        pattern.to_owned()
    })
    .expect("generated patterns are valid");
    let is_match = |text: &str| match digits {
        None => regex.is_match(text),
        Some(16) if pattern.contains(['.', '*', '+', '[', '{', '\\']) => regex.is_match(text),
        Some(digits) => {
            let short = text.trim_start_matches('0');
            (short.len()..=digits).any(|width| regex.is_match(&format!("{short:0>width$}")))
        }
    };
    let matches = |value: &Value| match value {
        Value::Text(text) => is_match(text) != negated,
        _ => false,
    };
    match value {
        Value::Array(elements) if negated => elements.iter().all(matches),
        Value::Array(elements) => elements.iter().any(matches),
        value => matches(value),
    }
}

/// Integers stay integers, and other numbers become floats. There is no result if an operand is not
/// a number, or if an integer is divided by zero.
fn arithmetic(op: ArithOp, lhs: &Value, rhs: &Value) -> Value {
    if let (Value::Int(a), Value::Int(b)) = (lhs, rhs) {
        return integers(op, *a, *b).map_or(Value::Nil, Value::Int);
    }
    let (Some(a), Some(b)) = (number(lhs), number(rhs)) else { return Value::Nil };
    Value::Float(match op {
        ArithOp::Add => a + b,
        ArithOp::Sub => a - b,
        ArithOp::Mul => a * b,
        ArithOp::Div => a / b,
        ArithOp::Mod => a % b,
        ArithOp::Pow => a.powf(b),
    })
}

fn integers(op: ArithOp, a: i64, b: i64) -> Option<i64> {
    Some(match op {
        ArithOp::Add => a.wrapping_add(b),
        ArithOp::Sub => a.wrapping_sub(b),
        ArithOp::Mul => a.wrapping_mul(b),
        ArithOp::Div | ArithOp::Mod if b == 0 => return None,
        ArithOp::Div => a.wrapping_div(b),
        ArithOp::Mod => a.wrapping_rem(b),
        ArithOp::Pow => power(a, b),
    })
}

/// Returns the power modulo 2^64. A negative exponent means one divided by the power, rounded
/// towards zero.
fn power(base: i64, exponent: i64) -> i64 {
    match (base, exponent) {
        (_, 0) | (1, _) => 1,
        (-1, exponent) => {
            if exponent % 2 == 0 {
                1
            } else {
                -1
            }
        }
        (_, ..0) => 0,
        (base, exponent) => {
            let half = power(base, exponent / 2);
            let square = half.wrapping_mul(half);
            if exponent % 2 == 0 { square } else { square.wrapping_mul(base) }
        }
    }
}

// ---- values in answers

impl Value {
    /// Returns the value as answers write it, with its type.
    pub fn shown(&self) -> String {
        match self {
            Self::Nil => "text nil".to_owned(),
            Self::Int(value) => format!("int {value}"),
            Self::Float(value) => format!("double {value:?}"),
            Self::Text(text) => format!("text {text}"),
            Self::Bool(value) => format!("bool {value}"),
            Self::Duration(nanos) => format!("text {}", GoDuration(*nanos)),
            Self::Status(status) => format!("text {status}"),
            Self::Kind(kind) => format!("text {kind}"),
            Self::Array(values) => {
                format!("[{}]", values.iter().map(Self::shown).collect::<Vec<_>>().join(", "))
            }
        }
    }

    /// Returns the type and the value as text. Two values belong to the same group if these texts
    /// are equal.
    pub fn identity(&self) -> String {
        format!("{self:?}")
    }
}
