//! Evaluates expressions to one bit per row.

use std::{cell::RefCell, collections::HashMap, sync::Arc};

use arrow::{
    array::{Array, ListArray, UInt32Array},
    buffer::{BooleanBuffer, MutableBuffer},
};
use skein_base::{error::Result, stop};
use skein_spans::{SpanId, TraceId, otlp::assemble::entries, schema::Column, value::Value};
use skein_traceql::{CompareOp, FieldExpr, FieldRef, Intrinsic, Static};

use super::{
    frame::{Bindings, Frame},
    matcher::Matcher,
    needs::{FieldLevel, level_of},
    scalar::evaluate,
    value::is_true,
    vector::{Vector, bits_at},
};

/// The rows for which an expression is evaluated: the spans of a frame, or spans that are combined
/// with chosen events and links.
pub trait Env {
    /// Returns the number of rows.
    fn len(&self) -> usize;
    /// Returns true if there are no rows.
    fn is_empty(&self) -> bool {
        self.len() == 0
    }
    /// Returns the values of a field. Errors: `Internal` if it is not loaded, `Data`.
    fn vector(&self, field: &FieldRef) -> Result<Vector>;
    /// Returns the frame if the rows are its spans, or None if they are combined with events and
    /// links.
    fn frame(&self) -> Option<&Frame>;
    /// Returns false if `expr` reads an event or link and none is chosen for `row`.
    fn is_bound(&self, expr: &FieldExpr, row: usize) -> bool;
    /// Returns `pattern`, compiled for the values of `matched`. See [`Frame::matcher`].
    fn matcher(&self, matched: &FieldExpr, pattern: &str) -> Result<Arc<Matcher>>;
}

impl Env for Frame {
    fn len(&self) -> usize {
        Frame::len(self)
    }

    fn vector(&self, field: &FieldRef) -> Result<Vector> {
        Frame::vector(self, field)
    }

    fn frame(&self) -> Option<&Frame> {
        Some(self)
    }

    fn is_bound(&self, _expr: &FieldExpr, _row: usize) -> bool {
        true
    }

    fn matcher(&self, matched: &FieldExpr, pattern: &str) -> Result<Arc<Matcher>> {
        Frame::matcher(self, matched, pattern)
    }
}

/// Spans with chosen events and links.
struct BoundEnv<'a> {
    frame: &'a Frame,
    bindings: &'a Bindings,
    vectors: RefCell<HashMap<FieldRef, Vector>>,
}

impl Env for BoundEnv<'_> {
    fn len(&self) -> usize {
        self.bindings.spans.len()
    }

    fn vector(&self, field: &FieldRef) -> Result<Vector> {
        if let Some(vector) = self.vectors.borrow().get(field) {
            return Ok(vector.clone());
        }
        let vector = self.frame.vector(field)?.take(self.chosen(level_of(field)))?;
        self.vectors.borrow_mut().insert(field.clone(), vector.clone());
        Ok(vector)
    }

    fn frame(&self) -> Option<&Frame> {
        None
    }

    fn is_bound(&self, expr: &FieldExpr, row: usize) -> bool {
        let mut bound = true;
        expr.visit_fields(&mut |field| bound &= self.chosen(level_of(field)).is_valid(row));
        bound
    }

    fn matcher(&self, matched: &FieldExpr, pattern: &str) -> Result<Arc<Matcher>> {
        self.frame.matcher(matched, pattern)
    }
}

impl BoundEnv<'_> {
    fn chosen(&self, level: FieldLevel) -> &UInt32Array {
        match level {
            FieldLevel::Span => &self.bindings.spans,
            FieldLevel::Event => &self.bindings.events,
            FieldLevel::Link => &self.bindings.links,
        }
    }
}

/// The events of a frame, or its links. Their columns are used as they are.
struct EntryEnv<'a> {
    frame: &'a Frame,
    list: ListArray,
    /// The fields of spans, repeated for each of their entries.
    vectors: RefCell<HashMap<FieldRef, Vector>>,
}

impl Env for EntryEnv<'_> {
    fn len(&self) -> usize {
        self.list.values().len()
    }

    fn vector(&self, field: &FieldRef) -> Result<Vector> {
        if level_of(field) != FieldLevel::Span {
            return self.frame.vector(field);
        }
        if let Some(vector) = self.vectors.borrow().get(field) {
            return Ok(vector.clone());
        }
        let mut rows = vec![0; self.len()];
        (0..self.list.len()).for_each(|row| rows[entries(&self.list, row)].fill(row as u32));
        let vector = self.frame.vector(field)?.take(&rows.into())?;
        self.vectors.borrow_mut().insert(field.clone(), vector.clone());
        Ok(vector)
    }

    fn frame(&self) -> Option<&Frame> {
        None
    }

    fn is_bound(&self, _expr: &FieldExpr, _row: usize) -> bool {
        true
    }

    fn matcher(&self, matched: &FieldExpr, pattern: &str) -> Result<Arc<Matcher>> {
        self.frame.matcher(matched, pattern)
    }
}

/// Returns true if `expr` is certainly false unless a field of `level` has a value.
pub(crate) fn needs_entry(expr: &FieldExpr, level: FieldLevel) -> bool {
    let is_own = |expr: &FieldExpr| matches!(expr, FieldExpr::Field(it) if level_of(it) == level);
    match expr {
        FieldExpr::And(lhs, rhs) => needs_entry(lhs, level) || needs_entry(rhs, level),
        FieldExpr::Or(lhs, rhs) => needs_entry(lhs, level) && needs_entry(rhs, level),
        FieldExpr::Compare { lhs, rhs, .. } => is_own(lhs) || is_own(rhs),
        FieldExpr::Match { lhs: inner, .. } | FieldExpr::Exists(inner) => is_own(inner),
        _ => is_own(expr),
    }
}

/// Returns the spans among `active` that have an event or link, by `level`, for which `expr` is
/// true. Spans without one cost nothing.
fn mask_of_entries(
    expr: &FieldExpr,
    frame: &Frame,
    level: FieldLevel,
    active: &BooleanBuffer,
) -> Result<BooleanBuffer> {
    let Some(list) = frame.list_of(level)?.filter(|list| !list.values().is_empty()) else {
        return Ok(BooleanBuffer::new_unset(frame.len()));
    };
    let env = EntryEnv { frame, list, vectors: RefCell::default() };
    let offsets = env.list.value_offsets();
    let own =
        active.set_slices().flat_map(|(from, to)| offsets[from] as usize..offsets[to] as usize);
    let (passed, mut row) = (truth(expr, &env, &bits_at(own, env.len()))?, 0);
    let row_of = |entry: usize| {
        row += offsets[row + 1..].iter().take_while(|&&end| end as usize <= entry).count();
        row
    };
    Ok(bits_at(passed.set_indices().map(row_of), frame.len()))
}

/// Returns whether an expression reads events and whether it reads links.
fn levels(expr: &FieldExpr) -> (bool, bool) {
    let (mut events, mut links) = (false, false);
    expr.visit_fields(&mut |field| match level_of(field) {
        FieldLevel::Event => events = true,
        FieldLevel::Link => links = true,
        FieldLevel::Span => {}
    });
    (events, links)
}

/// Returns the spans of `frame` among `active` for which `expr` is true. If `expr` reads events or
/// links, all of it must be true for one event of the span (or none) together with one link (or
/// none). Errors: `Internal` if its columns are not loaded, `Data`, `Exhausted`.
pub fn mask(expr: &FieldExpr, frame: &Frame, active: &BooleanBuffer) -> Result<BooleanBuffer> {
    let (events, links) = levels(expr);
    if !events && !links {
        return truth(expr, frame, active);
    }
    let level = if events { FieldLevel::Event } else { FieldLevel::Link };
    if events != links && needs_entry(expr, level) {
        return mask_of_entries(expr, frame, level, active);
    }
    let bindings = frame.bindings(active, events, links)?;
    let bits = bound_truth(expr, frame, &bindings)?;
    Ok(bits_at(bits.set_indices().map(|at| bindings.spans.value(at) as usize), frame.len()))
}

/// Returns which of `bindings` make `expr` true. Errors: those of [`mask`].
pub fn bound_truth(expr: &FieldExpr, frame: &Frame, bindings: &Bindings) -> Result<BooleanBuffer> {
    let env = BoundEnv { frame, bindings, vectors: RefCell::default() };
    truth(expr, &env, &BooleanBuffer::new_set(env.len()))
}

/// Returns one value of `expr` for each of `rows`, which must ascend. If `expr` reads events or
/// links, the last event or link of the span that gives a value counts. But if `expr` is not a
/// plain field, the value false only counts if no earlier event or link gives a value. Errors:
/// those of [`mask`].
pub fn values(expr: &FieldExpr, frame: &Frame, rows: &[u32]) -> Result<Vec<Value>> {
    if let FieldExpr::Field(field) = expr {
        let vector = frame.vector_of_spans(field)?;
        return rows.iter().map(|&row| frame.shared(vector.single(row as usize))).collect();
    }
    let (events, links) = levels(expr);
    if !events && !links {
        return rows
            .iter()
            .map(|&row| frame.shared(evaluate(expr, frame, row as usize)?))
            .collect();
    }
    let wanted = bits_at(rows.iter().map(|&row| row as usize), frame.len());
    let bindings = frame.bindings(&wanted, events, links)?;
    let env = BoundEnv { frame, bindings: &bindings, vectors: RefCell::default() };
    let mut out = vec![Value::Nil; rows.len()];
    let mut at = 0;
    for binding in 0..env.len() {
        while rows[at] != bindings.spans.value(binding) {
            at += 1;
        }
        match evaluate(expr, &env, binding)? {
            Value::Nil => {}
            Value::Bool(false) if out[at] != Value::Nil => {}
            value => out[at] = frame.shared(value)?,
        }
    }
    Ok(out)
}

/// Returns the rows of `env` among `active` for which `expr` is true.
fn truth(expr: &FieldExpr, env: &dyn Env, active: &BooleanBuffer) -> Result<BooleanBuffer> {
    stop::check()?;
    let bits = match expr {
        FieldExpr::Literal(Static::Bool(true)) => return Ok(active.clone()),
        FieldExpr::Literal(_) => BooleanBuffer::new_unset(env.len()),
        FieldExpr::Field(field) => env.vector(field)?.is_true(),
        // Evaluate the right side only for the rows that the left side has not decided. If there
        // are none, do not evaluate it at all.
        FieldExpr::And(lhs, rhs) => {
            let left = truth(lhs, env, active)?;
            return if left.count_set_bits() == 0 { Ok(left) } else { truth(rhs, env, &left) };
        }
        FieldExpr::Or(lhs, rhs) => {
            let left = truth(lhs, env, active)?;
            let open = active & &!&left;
            return if open.count_set_bits() == 0 {
                Ok(left)
            } else {
                Ok(&left | &truth(rhs, env, &open)?)
            };
        }
        FieldExpr::Not(inner) => match &**inner {
            FieldExpr::Field(field) => env.vector(field)?.is_false(),
            _ => return falsity(inner, env, active),
        },
        FieldExpr::Exists(inner) => match &**inner {
            FieldExpr::Field(field) => env.vector(field)?.exists(),
            _ => by_row(expr, env, active)?,
        },
        FieldExpr::Missing(inner) => match &**inner {
            FieldExpr::Field(field) if env.frame().is_some() => !&env.vector(field)?.exists(),
            _ => by_row(expr, env, active)?,
        },
        FieldExpr::Match { negated, lhs, pattern } => match &**lhs {
            FieldExpr::Field(field) => {
                env.vector(field)?.matches(env.matcher(lhs, pattern)?.as_ref(), *negated)
            }
            _ => by_row(expr, env, active)?,
        },
        FieldExpr::Compare { op, lhs, rhs } => match (&**lhs, &**rhs) {
            (FieldExpr::Field(field), FieldExpr::Literal(value)) => {
                compare_field(env, field, *op, &value.into())?
            }
            (FieldExpr::Literal(value), FieldExpr::Field(field)) => {
                compare_field(env, field, op.mirrored(), &value.into())?
            }
            _ => by_row(expr, env, active)?,
        },
        FieldExpr::Negate(_) | FieldExpr::Arith { .. } => by_row(expr, env, active)?,
    };
    Ok(&bits & active)
}

/// Returns the rows of `env` among `active` for which `expr` is false. This is not the inverse of
/// [`truth`]: a test of a missing value, or of one with another type, is neither true nor false.
fn falsity(expr: &FieldExpr, env: &dyn Env, active: &BooleanBuffer) -> Result<BooleanBuffer> {
    let negated_by_row = || by_row(&FieldExpr::Not(Box::new(expr.clone())), env, active);
    // The rows for which it is decided whether `expr` holds.
    let decidable = match expr {
        FieldExpr::And(lhs, rhs) => {
            let left = falsity(lhs, env, active)?;
            let open = active & &!&left;
            return Ok(&left | &falsity(rhs, env, &open)?);
        }
        FieldExpr::Or(lhs, rhs) => return falsity(rhs, env, &falsity(lhs, env, active)?),
        FieldExpr::Field(field) => env.vector(field)?.is_false(),
        FieldExpr::Exists(_) | FieldExpr::Missing(_) => active.clone(),
        FieldExpr::Match { negated, lhs, pattern } => match &**lhs {
            FieldExpr::Field(field) => {
                env.vector(field)?.matches(env.matcher(lhs, pattern)?.as_ref(), !*negated)
            }
            _ => return negated_by_row(),
        },
        FieldExpr::Compare { lhs, rhs, .. } => match (&**lhs, &**rhs) {
            (FieldExpr::Field(field), FieldExpr::Literal(value))
            | (FieldExpr::Literal(value), FieldExpr::Field(field)) => {
                let value = Value::from(value);
                let equal = compare_field(env, field, CompareOp::Eq, &value)?;
                &equal | &compare_field(env, field, CompareOp::Ne, &value)?
            }
            _ => return negated_by_row(),
        },
        FieldExpr::Literal(_)
        | FieldExpr::Not(_)
        | FieldExpr::Negate(_)
        | FieldExpr::Arith { .. } => return negated_by_row(),
    };
    Ok(&(active & &decidable) & &!&truth(expr, env, active)?)
}

fn by_row(expr: &FieldExpr, env: &dyn Env, active: &BooleanBuffer) -> Result<BooleanBuffer> {
    let mut out = MutableBuffer::new_null(env.len());
    for (count, row) in active.set_indices().enumerate() {
        if count % stop::ROWS_BETWEEN_CHECKS == 0 {
            stop::check()?;
        }
        if is_true(&evaluate(expr, env, row)?) {
            arrow::util::bit_util::set_bit(out.as_slice_mut(), row);
        }
    }
    Ok(BooleanBuffer::new(out.into(), 0, env.len()))
}

fn compare_field(
    env: &dyn Env,
    field: &FieldRef,
    op: CompareOp,
    literal: &Value,
) -> Result<BooleanBuffer> {
    if let (
        FieldRef::Intrinsic(intrinsic),
        CompareOp::Eq | CompareOp::Ne,
        Value::String(text),
        Some(frame),
    ) = (field, op, literal, env.frame())
        && let Some(equal) = compare_id(frame, *intrinsic, text)?
    {
        return Ok(if op == CompareOp::Eq { equal } else { !&equal });
    }
    // Traces Drilldown begins its queries with this condition.
    if let (
        FieldRef::Intrinsic(Intrinsic::NestedSetParent),
        CompareOp::Lt,
        Value::Int(0),
        Some(frame),
    ) = (field, op, literal, env.frame())
    {
        return frame.roots();
    }
    Ok(env.vector(field)?.compare(op, literal))
}

/// Compares the ids of traces and spans as numbers, so that they need not be converted to text.
/// Returns None for other fields.
fn compare_id(frame: &Frame, intrinsic: Intrinsic, text: &str) -> Result<Option<BooleanBuffer>> {
    let none = BooleanBuffer::new_unset(frame.len());
    match intrinsic {
        Intrinsic::SpanId => {
            let Some(id) = u64::from_str_radix(text, 16)
                .ok()
                .filter(|&id| SpanId(id.to_be_bytes()).to_string() == text)
            else {
                return Ok(Some(none));
            };
            let ids = frame.ints(Column::SpanId)?.values();
            Ok(Some(BooleanBuffer::collect_bool(frame.len(), |row| ids[row] as u64 == id)))
        }
        Intrinsic::TraceId => {
            let Some((high, low)) = TraceId::parse_hex(text)
                .ok()
                .filter(|id| id.to_short_hex() == text)
                .map(TraceId::halves)
            else {
                return Ok(Some(none));
            };
            let (highs, lows) = (
                frame.ints(Column::TraceIdHigh)?.values(),
                frame.ints(Column::TraceIdLow)?.values(),
            );
            Ok(Some(BooleanBuffer::collect_bool(frame.len(), |row| {
                lows[row] == low && highs[row] == high
            })))
        }
        _ => Ok(None),
    }
}
