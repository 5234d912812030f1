//! Evaluates the filters of rules on encoded spans, with the evaluator of queries.

use std::{cell::RefCell, sync::Arc};

use hashbrown::HashSet;
use skein_base::error::{Error, Result};
use skein_eval::{
    Frame,
    mask::Env,
    matcher::Matcher,
    needs::{FieldLevel, level_of},
    scalar::evaluate,
    value::is_true,
    vector::{Vector, kind_of, status_of},
};
use skein_spans::{
    TraceId,
    builder::SpanFields,
    otlp::{
        decode::{DecodeError, Visitor, walk_request},
        wire::{AnyValue, Field, WireError, key_values},
    },
    pool::utf8,
    times::duration_nanos,
    value::{Value, value_of_any},
};
use skein_traceql::{AttributeScope, FieldExpr, FieldRef, Intrinsic};

use super::{Action, RuleSet, Rules, edits::entries, example::bytes_in};
use crate::Scope;

/// The most distinct texts of a request that are allocated only once.
const TEXTS_MAX: usize = 4096;

/// The filter of a rule.
pub(super) struct Filter {
    expr: FieldExpr,
    /// Events or links, if it reads them.
    level: FieldLevel,
    reads_only_resources: bool,
    /// The compiled patterns, each with its text and the digits of the ids that it is matched with.
    matchers: Vec<(String, Option<usize>, Arc<Matcher>)>,
}

impl Filter {
    /// Errors: `Invalid` unless `text` can be decided from one span.
    pub(super) fn new(text: &str) -> Result<Self> {
        let expr = skein_traceql::parse_span_filter(text)?;
        if let Some(condition) = skein_traceql::durations_without_unit(text).first() {
            return Err(Error::invalid(format!(
                "{condition} means nanoseconds; add a unit, such as ms or s"
            )));
        }
        let mut fields: Vec<&FieldRef> = Vec::new();
        expr.visit_fields(&mut |field| fields.push(field));
        if let Some(field) = fields.iter().find(|field| depends_on_other_spans(field)) {
            return Err(Error::invalid(format!(
                "{field} depends on other spans, which may not have arrived yet"
            )));
        }
        if fields.iter().any(|field| matches!(field, FieldRef::Text(_))) {
            return Err(Error::invalid("contains() is not supported here; use =~ on a field"));
        }
        let reads = |level: FieldLevel| fields.iter().any(|field| level_of(field) == level);
        let level = match (reads(FieldLevel::Event), reads(FieldLevel::Link)) {
            (true, true) => return Err(Error::invalid("use events or links, but not both")),
            (true, false) => FieldLevel::Event,
            (false, true) => FieldLevel::Link,
            (false, false) => FieldLevel::Span,
        };
        let reads_only_resources = fields.iter().all(|field| {
            matches!(field, FieldRef::Attribute { scope: AttributeScope::Resource, .. })
        });
        let mut matchers = Vec::new();
        compile_patterns(&expr, &mut matchers)?;
        Ok(Self { expr, level, reads_only_resources, matchers })
    }
}

fn depends_on_other_spans(field: &FieldRef) -> bool {
    use Intrinsic::{ChildCount, NestedSetLeft, NestedSetParent, NestedSetRight};
    matches!(
        field,
        FieldRef::Intrinsic(ChildCount | NestedSetLeft | NestedSetRight | NestedSetParent)
    )
}

fn id_digits(matched: &FieldExpr) -> Option<usize> {
    matched.id_field().and_then(Intrinsic::id_digits)
}

fn compile_patterns(
    expr: &FieldExpr,
    out: &mut Vec<(String, Option<usize>, Arc<Matcher>)>,
) -> Result<()> {
    match expr {
        FieldExpr::Literal(_) | FieldExpr::Field(_) => Ok(()),
        FieldExpr::Not(inner)
        | FieldExpr::Negate(inner)
        | FieldExpr::Exists(inner)
        | FieldExpr::Missing(inner) => compile_patterns(inner, out),
        FieldExpr::Match { lhs, pattern, .. } => {
            let digits = id_digits(lhs);
            let matcher = match digits {
                Some(digits) => Arc::new(Matcher::of_ids(pattern, digits)?),
                None => Matcher::of(pattern)?,
            };
            out.push((pattern.clone(), digits, matcher));
            compile_patterns(lhs, out)
        }
        FieldExpr::Compare { lhs, rhs, .. }
        | FieldExpr::Arith { lhs, rhs, .. }
        | FieldExpr::And(lhs, rhs)
        | FieldExpr::Or(lhs, rhs) => {
            compile_patterns(lhs, out)?;
            compile_patterns(rhs, out)
        }
    }
}

/// The rules that apply to the spans of a request.
pub(super) enum Matches {
    /// One set of rules applies to all spans.
    Same(RuleSet),
    /// One set for each span, in the order of the request.
    Each(Vec<RuleSet>),
}

impl Matches {
    /// Returns the rules of the span with this number.
    #[inline]
    pub(super) fn of(&self, span: usize) -> RuleSet {
        match self {
            Self::Same(rules) => *rules,
            Self::Each(all) => all[span],
        }
    }
}

/// A field that a filter reads, with its values at the current span.
struct Slot<'a> {
    field: &'a FieldRef,
    /// The value in the resource or scope.
    shared: Value,
    /// The value in the span, which takes precedence.
    own: Value,
}

/// Finds the rules that apply to each span.
pub(super) struct Matching<'a> {
    rules: &'a Rules,
    unfiltered: RuleSet,
    /// The rules that the current resource decides, and that apply to it.
    of_resource: RuleSet,
    slots: Vec<Slot<'a>>,
    texts: Texts,
    matches: Vec<RuleSet>,
}

impl<'a> Matching<'a> {
    pub(super) fn new(rules: &'a Rules) -> Self {
        let mut slots: Vec<Slot<'a>> = Vec::new();
        for filter in rules.iter().filter_map(|rule| rule.filter.as_ref()) {
            filter.expr.visit_fields(&mut |field| {
                let is_new = slots.iter().all(|slot| slot.field != field);
                if is_new && level_of(field) == FieldLevel::Span {
                    slots.push(Slot { field, shared: Value::Nil, own: Value::Nil });
                }
            });
        }
        let unfiltered = rules.set(|rule| rule.filter.is_none());
        Self { rules, unfiltered, of_resource: 0, slots, texts: Texts::default(), matches: vec![] }
    }

    pub(super) fn of_spans(mut self, request: &[u8]) -> Result<Matches, DecodeError> {
        if self.rules.iter().all(|rule| rule.filter.is_none()) {
            return Ok(Matches::Same(self.unfiltered));
        }
        walk_request(request, &mut self)?;
        Ok(Matches::Each(self.matches))
    }

    /// Returns true if all spans are dropped that have the resource of a `ResourceLogs` message.
    pub(super) fn drops_resource_of(&mut self, resource_logs: &[u8]) -> Result<bool, WireError> {
        self.resource(Some(bytes_in(resource_logs, 1)), &[])?;
        Ok(self.of_resource & self.rules.set(|rule| rule.action() == Action::DropSpan) != 0)
    }

    /// Returns true if `filter` holds for the current span, with one of its events or links, or with none.
    fn holds(&self, filter: &Filter, span: &[u8], start_unix_nano: u64) -> bool {
        let holds_with = |nested: Option<&[u8]>| {
            let row = Row { matching: self, filter, nested, start_unix_nano };
            evaluate(&filter.expr, &row, 0).is_ok_and(|value| is_true(&value))
        };
        let number = match filter.level {
            FieldLevel::Span => return holds_with(None),
            FieldLevel::Event => 11,
            FieldLevel::Link => 13,
        };
        let mut nested = entries(span).map_while(Result::ok).filter(|entry| entry.number == number);
        holds_with(None) || nested.any(|entry| holds_with(entry.field.bytes().ok()))
    }
}

impl Visitor for Matching<'_> {
    fn resource(&mut self, message: Option<&[u8]>, _: &[u8]) -> Result<(), WireError> {
        let message = message.unwrap_or_default();
        for slot in &mut self.slots {
            if let FieldRef::Attribute { scope, name } = slot.field
                && matches!(scope, AttributeScope::Resource | AttributeScope::Any)
            {
                slot.shared = self.texts.attribute(message, Scope::Resource, name);
            }
        }
        self.of_resource = self.rules.set(|rule| {
            let filter = rule.filter.as_ref().filter(|filter| filter.reads_only_resources);
            filter.is_some_and(|filter| self.holds(filter, &[], 0))
        });
        Ok(())
    }

    fn scope(&mut self, message: Option<&[u8]>, _: &[u8]) -> Result<(), WireError> {
        let message = message.unwrap_or_default();
        for slot in &mut self.slots {
            slot.shared = match slot.field {
                FieldRef::Attribute { scope: AttributeScope::Instrumentation, name } => {
                    self.texts.attribute(message, Scope::Instrumentation, name)
                }
                FieldRef::Intrinsic(Intrinsic::InstrumentationName) => {
                    self.texts.value(bytes_in(message, 1))
                }
                FieldRef::Intrinsic(Intrinsic::InstrumentationVersion) => {
                    self.texts.value(bytes_in(message, 2))
                }
                _ => continue,
            };
        }
        Ok(())
    }

    fn begin_span(&mut self) {}

    fn attribute(&mut self, _: &[u8]) -> Result<(), WireError> {
        Ok(())
    }

    fn event(&mut self, _: &[u8]) -> Result<(), WireError> {
        Ok(())
    }

    fn link(&mut self, _: &[u8]) -> Result<(), WireError> {
        Ok(())
    }

    fn message(&mut self, message: &[u8], span: &mut SpanFields<'_>) -> Result<(), WireError> {
        for slot in &mut self.slots {
            slot.own = self.texts.of_span(slot.field, message, span);
        }
        let of_span = self.rules.set(|rule| {
            let filter = rule.filter.as_ref().filter(|filter| !filter.reads_only_resources);
            filter.is_some_and(|filter| self.holds(filter, message, span.start_unix_nano))
        });
        self.matches.push(self.unfiltered | self.of_resource | of_span);
        Ok(())
    }

    fn span(&mut self, _: &SpanFields<'_>) {}

    /// The ingester rejects the span and tells the sender, but it may be logged before that.
    fn reject(&mut self, _: DecodeError) -> Result<(), DecodeError> {
        self.matches.push(self.rules.set(|rule| rule.action() != Action::DropSpan));
        Ok(())
    }
}

/// Makes the values of fields. Equal texts share one allocation.
#[derive(Default)]
struct Texts(RefCell<HashSet<Arc<str>>>);

impl Texts {
    fn value(&self, bytes: &[u8]) -> Value {
        let text = utf8(bytes);
        let mut known = self.0.borrow_mut();
        if let Some(text) = known.get(&*text) {
            return Value::String(text.clone());
        }
        let text: Arc<str> = Arc::from(&*text);
        if known.len() < TEXTS_MAX {
            known.insert(text.clone());
        }
        Value::String(text)
    }

    fn attribute(&self, message: &[u8], scope: Scope, key: &str) -> Value {
        let pairs = key_values(message, scope.field()).filter(|pair| pair.key == key.as_bytes());
        let values = pairs.filter_map(|pair| pair.value).map(|any| match AnyValue::parse(any) {
            Ok(AnyValue::String(text)) => self.value(text),
            _ => value_of_any(any),
        });
        let mut values = values.filter(|value| *value != Value::Nil);
        match (values.next(), values.next()) {
            (Some(first), Some(second)) => {
                Value::of_key([first, second].into_iter().chain(values).collect())
            }
            (first, _) => first.unwrap_or(Value::Nil),
        }
    }

    fn of_span(&self, field: &FieldRef, message: &[u8], span: &SpanFields<'_>) -> Value {
        match field {
            FieldRef::Attribute { scope: AttributeScope::Span | AttributeScope::Any, name } => {
                self.attribute(message, Scope::Span, name)
            }
            FieldRef::Intrinsic(Intrinsic::Name) => self.value(span.name),
            FieldRef::Intrinsic(Intrinsic::StatusMessage) => self.value(span.status_message),
            FieldRef::Intrinsic(Intrinsic::Status) => Value::Status(status_of(span.status_code)),
            FieldRef::Intrinsic(Intrinsic::Kind) => Value::Kind(kind_of(span.kind)),
            FieldRef::Intrinsic(Intrinsic::Duration) => {
                let nanos = duration_nanos(span.start_unix_nano, span.end_unix_nano);
                nanos.map_or(Value::Nil, |nanos| Value::Duration(nanos as i64))
            }
            FieldRef::Intrinsic(Intrinsic::SpanId) => span_id(&span.span_id),
            FieldRef::Intrinsic(Intrinsic::ParentId) => span_id(&span.parent_span_id),
            _ => Value::Nil,
        }
    }

    /// Returns a field of the encoded event or link `message`.
    fn of_nested(&self, field: &FieldRef, message: &[u8], start_unix_nano: u64) -> Value {
        match field {
            FieldRef::Attribute { scope: AttributeScope::Event, name } => {
                self.attribute(message, Scope::Event, name)
            }
            FieldRef::Attribute { name, .. } => self.attribute(message, Scope::Link, name),
            FieldRef::Intrinsic(Intrinsic::EventName) => self.value(bytes_in(message, 2)),
            FieldRef::Intrinsic(Intrinsic::EventTimeSinceStart) if start_unix_nano > 0 => {
                let time = entries(message).map_while(Result::ok).find(|entry| entry.number == 1);
                let time = time.map(|entry| entry.field).and_then(|it| Field::fixed64(it).ok());
                Value::Duration(time.unwrap_or(0).wrapping_sub(start_unix_nano) as i64)
            }
            FieldRef::Intrinsic(Intrinsic::LinkTraceId) => {
                let id = TraceId(bytes_in(message, 1).try_into().unwrap_or_default());
                Value::from(id.to_short_hex().as_str())
            }
            FieldRef::Intrinsic(Intrinsic::LinkSpanId) => span_id(bytes_in(message, 2)),
            _ => Value::Nil,
        }
    }
}

fn span_id(bytes: &[u8]) -> Value {
    Value::from(hex::encode(bytes).as_str())
}

/// The current span, with at most one of its events or links.
struct Row<'a> {
    matching: &'a Matching<'a>,
    filter: &'a Filter,
    nested: Option<&'a [u8]>,
    start_unix_nano: u64,
}

impl Env for Row<'_> {
    fn len(&self) -> usize {
        1
    }

    fn vector(&self, field: &FieldRef) -> Result<Vector> {
        let Matching { slots, texts, .. } = self.matching;
        let value = match (slots.iter().find(|slot| slot.field == field), self.nested) {
            (Some(Slot { own: Value::Nil, shared, .. }), _) => shared.clone(),
            (Some(slot), _) => slot.own.clone(),
            (None, Some(nested)) => texts.of_nested(field, nested, self.start_unix_nano),
            (None, None) => Value::Nil,
        };
        Ok(Vector::Const(value, 1))
    }

    fn frame(&self) -> Option<&Frame> {
        None
    }

    fn is_bound(&self, expr: &FieldExpr, _row: usize) -> bool {
        let mut reads_nested = false;
        expr.visit_fields(&mut |field| reads_nested |= level_of(field) != FieldLevel::Span);
        self.nested.is_some() || !reads_nested
    }

    fn matcher(&self, matched: &FieldExpr, pattern: &str) -> Result<Arc<Matcher>> {
        let digits = id_digits(matched);
        let mut all = self.filter.matchers.iter();
        let found = all.find(|(text, own, _)| text == pattern && *own == digits);
        let missing = || Error::internal("a pattern of a filter is not compiled");
        found.map(|(.., matcher)| matcher.clone()).ok_or_else(missing)
    }
}
