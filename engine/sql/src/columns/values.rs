//! The values of a column in the chosen rows of a [`Frame`], which has the loaded columns of one row
//! group.

use std::sync::Arc;

use arrow::{
    array::{
        Array, ArrayRef, BooleanArray, Float64Array, Int64Array, StringArray,
        TimestampNanosecondArray, UInt32Array,
    },
    buffer::NullBuffer,
    compute::nullif,
};
use skein_base::error::{Error, Result};
use skein_eval::{
    Frame,
    needs::FieldLevel,
    vector::{Vector, status_of},
};
use skein_spans::{read::Typed, sample_rate::SampleRate, schema::Column, value::Value};
use skein_traceql::{FieldRef, Intrinsic, Status};

use super::{Content, SAMPLE_RATE, Selection, SqlColumn, SqlType, UTC};
use crate::{
    arrays::{self, hex_array},
    calls::Calls,
    groups::{Groups, Traces},
    tree::{self, TimedTree},
};

impl SqlColumn {
    /// Returns the column's values in the selected rows of row group `group`. The columns of the
    /// frame must be loaded. Errors: `Internal`, `Data`.
    ///
    /// Texts such as ids are only made for the selected rows, because a query may select few.
    pub fn values(&self, frame: &Frame, group: usize, selection: &Selection) -> Result<ArrayRef> {
        let array: ArrayRef = match &self.content {
            Content::Field(field) => {
                return arrays::as_type(self.field_values(field, frame, selection)?, self.kind);
            }
            Content::Whole(field) => return field.values(frame, selection),
            Content::OtherAttributes(others) => return others.values(frame, selection),
            Content::Failure(part) => return part.values(frame, selection),
            Content::Target(part) => return part.values(frame, selection),
            Content::Weight => return weights(frame, selection),
            Content::Spanset => {
                return selection
                    .spansets
                    .clone()
                    .map(|numbers| Arc::new(numbers) as ArrayRef)
                    .ok_or_else(no_spansets);
            }
            Content::EventTime => return event_times(frame, selection),
            Content::LinkTraceId | Content::LinkSpanId => {
                return link_ids(&self.content, frame, selection);
            }
            Content::TraceId => return trace_ids(frame, group, selection),
            Content::SpanId => {
                let ids = selection.pick(frame.ints(Column::SpanId)?.values());
                return Ok(Arc::new(hex_array(ids.iter().map(|id| id.to_be_bytes()), None)?));
            }
            Content::ParentSpanId => return parent_ids(frame, selection),
            Content::HasParent => return has_parents(frame, selection),
            Content::StartTime if self.nullable && frame.source().may_lack_starts() => {
                return Ok(known_times(starts(frame, selection)?));
            }
            Content::StartTime => return Ok(times(starts(frame, selection)?)),
            Content::EndTime => return end_times(frame, selection),
            Content::TraceStartTime => {
                let starts = selection.pick(frame.ints(Column::TraceStart)?.values());
                return Ok(times(starts.into_owned()));
            }
            Content::Count(column) => counts(frame, *column)?,
            Content::Stored(column) => frame.column(*column)?.clone(),
            Content::Service => arrays::of_vector(
                &Vector::Text(frame.texts(Column::Service)?, frame.len()),
                self.kind,
            )?,
            Content::SelfTime => {
                let rows = selection.end(frame.len());
                ints(TimedTree::of(frame, rows)?.self_nanos(rows))
            }
            Content::CriticalPath => {
                let rows = selection.end(frame.len());
                ints(TimedTree::of(frame, rows)?.critical_path_nanos(rows))
            }
            Content::ClockSkew => {
                let rows = selection.end(frame.len());
                let tree = TimedTree::of(frame, rows)?;
                ints((0..rows).map(|row| tree.skew_nanos_of(row)).collect())
            }
            Content::Depth => {
                let distance = frame.small_ints(Column::ParentDistance)?.values();
                ints(tree::depths(&distance[..selection.end(frame.len())]))
            }
            Content::Ordinal => {
                let traces = Traces::of(frame, group)?;
                ints(traces.rows().flat_map(|rows| 0..rows.len() as i64).collect())
            }
            Content::Path => {
                let distance = frame.small_ints(Column::ParentDistance)?.values();
                return tree::paths(
                    frame,
                    distance,
                    &frame.texts(Column::Name)?,
                    &selection.rows(frame.len()),
                );
            }
            Content::Entry => Arc::new(Calls::of(frame)?.entries()?),
            Content::CallClient => {
                let rows = selection.rows(frame.len());
                return Calls::of(frame)?.clients(rows.values());
            }
            Content::CallConnection => {
                let rows = selection.rows(frame.len());
                return Calls::of(frame)?.connections(rows.values());
            }
            Content::CallFailed => {
                let rows = selection.rows(frame.len());
                return Ok(Arc::new(Calls::of(frame)?.failures(rows.values())?));
            }
            Content::CallWait => {
                let rows = selection.rows(frame.len());
                return Ok(Arc::new(Calls::of(frame)?.waits(rows.values())?));
            }
            Content::Llm(field) => {
                let rows = selection.rows(frame.len());
                return selection.llm_calls()?.values(
                    frame,
                    group,
                    *field,
                    self.kind,
                    rows.values(),
                );
            }
            Content::LlmCost(prices) => {
                let rows = selection.rows(frame.len());
                return selection.llm_calls()?.costs(frame, prices, rows.values());
            }
            Content::LlmHistory => return selection.llm_histories().cloned(),
            Content::GroupServices => {
                return selection.groups()?.service_lists(frame, &selection.rows(frame.len()));
            }
            Content::OfRoot(column) => return of_roots(column, frame, group, selection),
            Content::GroupSpans
            | Content::GroupErrors
            | Content::GroupStart
            | Content::GroupEnd => self.totals(frame, selection.groups()?)?,
        };
        selection.of_spans(array)
    }

    /// Returns the totals of each group, in the row that stands for it.
    fn totals(&self, frame: &Frame, groups: &Groups) -> Result<ArrayRef> {
        Ok(match &self.content {
            Content::GroupErrors => {
                let codes = frame.small_ints(Column::StatusCode)?.values();
                ints(groups.fold(0, |errors, row| {
                    errors + i64::from(status_of(codes[row]) == Status::Error)
                }))
            }
            Content::GroupStart => {
                let starts = starts(frame, &Selection::of(None))?;
                let traces = frame.ints(Column::TraceStart)?.values();
                // A span without a start counts as seen at the start of its trace.
                times(groups.fold(i64::MAX, |first, row| match starts[row] {
                    0 => first.min(traces[row]),
                    start => first.min(start),
                }))
            }
            Content::GroupEnd => {
                let starts = starts(frame, &Selection::of(None))?;
                let durations = frame.ints(Column::Duration)?.values();
                let traces = frame.ints(Column::TraceStart)?.values();
                times(groups.fold(i64::MIN, |last, row| match starts[row] {
                    0 => last.max(traces[row]),
                    start => last.max(start.wrapping_add(durations[row].max(0))),
                }))
            }
            _ => ints(groups.fold(0, |spans, _| spans + 1)),
        })
    }

    /// Works like [`values`](Self::values), but leaves texts in the form in which they are stored. An
    /// attribute that no row has is an array of the type `Null`.
    pub(crate) fn stored_values(
        &self,
        frame: &Frame,
        group: usize,
        selection: &Selection,
    ) -> Result<ArrayRef> {
        match &self.content {
            Content::Field(field) => self.field_values(field, frame, selection),
            _ => self.values(frame, group, selection),
        }
    }

    fn field_values(
        &self,
        field: &FieldRef,
        frame: &Frame,
        selection: &Selection,
    ) -> Result<ArrayRef> {
        self.checked_values(&vector_of(field, frame, selection)?)
    }

    /// Errors: `Invalid` for a value that does not fit a [strict](Self::is_strict) column.
    pub(crate) fn checked_values(&self, vector: &Vector) -> Result<ArrayRef> {
        if self.parses_strings && !matches!(vector, Vector::Typed(Typed::Int(_) | Typed::Double(_)))
        {
            let values = (0..vector.len()).map(|row| parsed(vector.single(row)));
            return arrays::uncast(&Vector::Values(values.collect()), self.kind);
        }
        let values = arrays::uncast(vector, self.kind)?;
        if self.is_strict
            && let Some(nulls) = values.nulls()
        {
            let lost = &vector.exists() & &!nulls.inner();
            if lost
                .set_indices()
                .any(|row| !matches!(vector.single(row), Value::Nil | Value::Array(_)))
            {
                let (name, kind) = (&self.name, self.kind.data_type());
                return Err(Error::invalid(format!(
                    "\"{name}\" is a column of {kind}, but a few spans have a value of another type: \
                     use attr('{name}') for strings, or TRY_CAST(attr('{name}') AS DOUBLE) for numbers"
                )));
            }
        }
        Ok(values)
    }
}

/// Converts a string to the number or boolean that is written exactly so. `"007"` stays a string.
pub(super) fn parsed(value: Value) -> Value {
    let Value::String(text) = &value else { return value };
    match (text.parse::<i64>(), text.parse::<f64>(), text.parse::<bool>()) {
        (Ok(number), ..) if number.to_string() == **text => Value::Int(number),
        (_, Ok(number), _) if number.is_finite() && number.to_string() == **text => {
            Value::Float(number)
        }
        (.., Ok(boolean)) => Value::Bool(boolean),
        _ => value,
    }
}

fn vector_of(field: &FieldRef, frame: &Frame, selection: &Selection) -> Result<Vector> {
    let level = skein_eval::needs::level_of(field);
    let chosen = if level == FieldLevel::Span { &selection.spans } else { &selection.entries };
    match chosen {
        Some(rows) => frame.vector_at(field, rows),
        None => frame.vector(field),
    }
}

/// Returns the weight of `row`. `shares` is the column [`SAMPLE_RATE`], if the source has it.
pub(crate) fn weight_of(shares: Option<&Int64Array>, row: usize) -> f64 {
    let shares = shares.filter(|shares| shares.is_valid(row));
    shares.map_or(1.0, |shares| SampleRate::of_stored(shares.value(row)).weight())
}

fn weights(frame: &Frame, selection: &Selection) -> Result<ArrayRef> {
    if !frame.source().schema().has(SAMPLE_RATE) {
        return Ok(Arc::new(Float64Array::from_value(1.0, selection.len(frame.len()))));
    }
    let (shares, rows) = (frame.ints(SAMPLE_RATE)?, selection.rows(frame.len()));
    let weights = rows.values().iter().map(|&row| weight_of(Some(shares), row as usize));
    Ok(Arc::new(Float64Array::from_iter_values(weights)))
}

fn no_spansets() -> Error {
    Error::internal("spanset numbers were requested from a scan without spansets")
}

fn ints(values: Vec<i64>) -> ArrayRef {
    Arc::new(Int64Array::from(values))
}

fn times(nanos: Vec<i64>) -> ArrayRef {
    Arc::new(TimestampNanosecondArray::from(nanos).with_timezone(UTC))
}

pub(super) fn starts(frame: &Frame, selection: &Selection) -> Result<Vec<i64>> {
    let traces = selection.pick(frame.ints(Column::TraceStart)?.values());
    let offsets = selection.pick(frame.ints(Column::StartOffset)?.values());
    Ok(traces.iter().zip(&*offsets).map(|(trace, offset)| trace.wrapping_add(*offset)).collect())
}

/// Returns the end times as they were sent, or null for spans without one.
fn end_times(frame: &Frame, selection: &Selection) -> Result<ArrayRef> {
    let durations = selection.pick(frame.ints(Column::Duration)?.values());
    let ends = starts(frame, selection)?
        .into_iter()
        .zip(&*durations)
        .map(|(start, duration)| start.wrapping_add(*duration));
    Ok(known_times(ends))
}

/// Returns times with a null for each 0, which stands for a missing time in OTLP.
fn known_times(nanos: impl IntoIterator<Item = i64>) -> ArrayRef {
    let nanos: Vec<i64> = nanos.into_iter().collect();
    let known = nanos.contains(&0).then(|| nanos.iter().map(|&nanos| nanos != 0).collect());
    Arc::new(TimestampNanosecondArray::new(nanos.into(), known).with_timezone(UTC))
}

/// Returns the value of `column` in the first span without a parent id of each selected trace, or
/// null if it has none.
fn of_roots(
    column: &SqlColumn,
    frame: &Frame,
    group: usize,
    selection: &Selection,
) -> Result<ArrayRef> {
    let distances = frame.small_ints(Column::ParentDistance)?;
    // Only a span whose parent is not in the trace has a value here.
    let absent_parents = frame.ints(Column::ParentSpanId)?;
    let is_root = |row: usize| distances.value(row) <= 0 && absent_parents.is_null(row);
    let traces = selection.groups()?;
    let root_or_first = |first: u32| {
        traces.rows_from(first).find(|&row| is_root(row)).map_or(first, |row| row as u32)
    };
    let firsts = selection.rows(frame.len());
    let spans = UInt32Array::from_iter_values(firsts.values().iter().copied().map(root_or_first));
    let lacks_root = BooleanArray::from_unary(&spans, |row| !is_root(row as usize));
    let values = column.values(frame, group, &Selection::of(Some(spans)))?;
    Ok(nullif(values.as_ref(), &lacks_root)?)
}

fn parent_ids(frame: &Frame, selection: &Selection) -> Result<ArrayRef> {
    let all = frame.parent_ids()?;
    let ids = selection.pick(&all);
    let valid = NullBuffer::new(ids.iter().map(|&id| id != 0).collect());
    Ok(Arc::new(hex_array(ids.iter().map(|id| id.to_be_bytes()), Some(valid))?))
}

fn has_parents(frame: &Frame, selection: &Selection) -> Result<ArrayRef> {
    let distances = frame.small_ints(Column::ParentDistance)?;
    let absent_parents = frame.ints(Column::ParentSpanId)?;
    let has_parent = |row: usize| distances.value(row) > 0 || absent_parents.is_valid(row);
    let rows = selection.rows(frame.len());
    let marks = rows.values().iter().map(|&row| has_parent(row as usize).then_some(""));
    Ok(Arc::new(marks.collect::<StringArray>()))
}

fn counts(frame: &Frame, column: Column) -> Result<ArrayRef> {
    if !frame.source().schema().has(column) {
        return Ok(Arc::new(Int64Array::from(vec![0; frame.len()])));
    }
    let counts = frame.ints(column)?;
    Ok(Arc::new(Int64Array::from_iter_values(counts.iter().map(Option::unwrap_or_default))))
}

/// Returns trace ids as a dictionary. The rows of a trace lie together, so each id is written once.
/// The ids come from the index, so no column is read.
fn trace_ids(frame: &Frame, group: usize, selection: &Selection) -> Result<ArrayRef> {
    let traces = Traces::of(frame, group)?;
    let (ids, places) = match &selection.spans {
        Some(rows) => traces.ids_of(rows.values()),
        None => traces.all_ids(),
    };
    arrays::dictionary(places.into(), hex_array(ids.into_iter().map(u128::to_be_bytes), None)?)
}

fn event_times(frame: &Frame, selection: &Selection) -> Result<ArrayRef> {
    let offsets = arrays::of_vector(
        &frame.vector(&FieldRef::Intrinsic(Intrinsic::EventTimeSinceStart))?,
        SqlType::Int,
    )?;
    let offsets = selection.of_entries(offsets)?;
    let starts = starts(frame, selection)?;
    let offsets = arrow::array::AsArray::as_primitive::<arrow::datatypes::Int64Type>(&offsets);
    Ok(times(
        starts
            .into_iter()
            .zip(offsets.values())
            .map(|(start, offset)| start.wrapping_add(*offset))
            .collect(),
    ))
}

fn link_ids(content: &Content, frame: &Frame, selection: &Selection) -> Result<ArrayRef> {
    let (intrinsic, width) = match content {
        Content::LinkTraceId => (Intrinsic::LinkTraceId, 32),
        _ => (Intrinsic::LinkSpanId, 16),
    };
    let vector = frame.vector(&FieldRef::Intrinsic(intrinsic))?;
    let padded = (0..vector.len()).map(|at| match vector.get(at) {
        Value::String(text) => Some(format!("{text:0>width$}")),
        _ => None,
    });
    selection.of_entries(Arc::new(arrow::array::StringViewArray::from_iter(padded)))
}
