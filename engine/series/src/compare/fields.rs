//! The fields whose values `compare()` counts, and the columns to read for them.

use arrow::buffer::BooleanBuffer;
use skein_eval::{ColumnNeeds, Frame};
use skein_source::SourceRef;
use skein_spans::schema::{Column, EventColumn, RestScope};
use skein_traceql::{AttributeScope, FieldExpr, FieldRef, Intrinsic};

use super::labels::has_too_many;
use crate::{partial::Partial, traces::FrameTraces};

/// The intrinsics that are compared. They describe what a span is, not when it ran or which one it
/// is. Further ones are in [`TREE_INTRINSICS`] and [`NESTED_INTRINSICS`].
pub(super) const INTRINSICS: [Intrinsic; 6] = [
    Intrinsic::Name,
    Intrinsic::Kind,
    Intrinsic::Status,
    Intrinsic::StatusMessage,
    Intrinsic::InstrumentationName,
    Intrinsic::InstrumentationVersion,
];

/// The compared intrinsics that depend on other spans of the trace.
pub(super) const TREE_INTRINSICS: [Intrinsic; 3] =
    [Intrinsic::RootName, Intrinsic::RootService, Intrinsic::ChildCount];

/// The intrinsics of events and links that are compared.
pub(super) const NESTED_INTRINSICS: [Intrinsic; 3] =
    [Intrinsic::EventName, Intrinsic::LinkTraceId, Intrinsic::LinkSpanId];

/// The child count is computed from the parents of all spans of a trace. So it is read for all
/// spans of a row group, not only for the chosen ones.
pub(super) const CHILD_COUNT: FieldRef = FieldRef::Intrinsic(Intrinsic::ChildCount);

/// A span attribute with its columns, one per type, and whether it may also be among the attributes
/// without a column.
pub(super) struct SpanAttribute {
    pub(super) field: FieldRef,
    columns: Vec<u32>,
    in_rest: bool,
}

impl SpanAttribute {
    /// Returns the attribute's column if all its values are in this column.
    pub(super) fn only_column(&self) -> Option<u32> {
        match *self.columns {
            [column] if !self.in_rest => Some(column),
            _ => None,
        }
    }

    /// Returns the rows of `frame` that have the attribute, or None if its values were loaded
    /// instead of its presence.
    pub(super) fn presence(&self, frame: &Frame) -> Option<BooleanBuffer> {
        let (&first, others) = self.columns.split_first()?;
        let mut present = frame.presence(first)?.clone();
        for &column in others {
            present = &present | frame.presence(column)?;
        }
        if self.in_rest
            && let FieldRef::Attribute { name, .. } = &self.field
            && let Some(in_rest) = frame.presence_in_rest(name)
        {
            present = &present | &in_rest;
        }
        Some(present)
    }
}

pub(super) fn span_attributes(source: &SourceRef) -> Vec<SpanAttribute> {
    let schema = source.schema();
    let by_key = (0..schema.attributes.len()).collect::<Vec<_>>();
    let key = |at: usize| &*schema.attributes[at].column.key;
    let attribute = |columns: &[usize]| SpanAttribute {
        field: FieldRef::Attribute {
            scope: AttributeScope::Span,
            name: key(columns[0]).to_string(),
        },
        columns: columns.iter().map(|&at| at as u32).collect(),
        in_rest: schema.has(Column::Rest) && source.rest_may_have(RestScope::Span, key(columns[0])),
    };
    by_key.chunk_by(|&a, &b| key(a) == key(b)).map(attribute).collect()
}

/// Returns the columns that `compare()` reads for all spans of a row group: the times of the spans,
/// the fields of `selection`, and the number of children, which needs the whole trace.
pub fn needs(selection: &FieldExpr, source: &SourceRef) -> ColumnNeeds {
    let mut needs = ColumnNeeds::default();
    FrameTraces::add_needs(&mut needs, source);
    needs.add(Column::StartOffset);
    needs.add_field(&CHILD_COUNT, source);
    selection.visit_fields(&mut |field| needs.add_field(field, source));
    needs
}

/// Returns the columns to read for the chosen spans of `frame`. These are nearly all, except
/// [`needs_of_events`]. If an attribute has too many values in `counted` and is not loaded yet,
/// only its presence is read.
pub(super) fn needs_of_spans(frame: &Frame, counted: &mut Partial) -> ColumnNeeds {
    let (source, mut needs) = (frame.source(), needs_of_intrinsics(frame.source()));
    for attribute in span_attributes(source) {
        let is_loaded = attribute.columns.iter().any(|&at| frame.has(Column::Attribute(at)));
        if !is_loaded && has_too_many(counted, &attribute.field) {
            needs.columns.extend(attribute.columns.into_iter().map(Column::Presence));
        } else {
            needs.columns.extend(attribute.columns.into_iter().map(Column::Attribute));
        }
    }
    if source.schema().has(Column::Rest) {
        needs.add(Column::Rest);
    }
    needs
}

/// Returns the columns to read for the chosen spans, except for attributes of spans and events.
pub fn needs_of_intrinsics(source: &SourceRef) -> ColumnNeeds {
    let mut needs = ColumnNeeds::default();
    [Column::Resource, Column::Scope, Column::Links]
        .into_iter()
        .for_each(|column| needs.add(column));
    let own = INTRINSICS
        .into_iter()
        .chain(TREE_INTRINSICS)
        .map(FieldRef::Intrinsic)
        .filter(|field| *field != CHILD_COUNT);
    own.chain(NESTED_INTRINSICS.map(FieldRef::Intrinsic))
        .for_each(|field| needs.add_field(&field, source));
    needs
}

/// Returns the columns with the attributes of events. They can be long, so they are only read if a
/// chosen span has an event.
pub(super) fn needs_of_events(source: &SourceRef) -> ColumnNeeds {
    let mut events = source.schema().event_columns();
    events.retain(|part| matches!(part, EventColumn::Attribute(_) | EventColumn::Rest));
    ColumnNeeds { columns: Vec::new(), events }
}

/// Returns the columns to read if `frame` has chosen spans, with or without events.
pub fn all_needs(frame: &Frame, counted: &mut Partial, with_events: bool) -> ColumnNeeds {
    let mut needs = needs_of_spans(frame, counted);
    if with_events && frame.source().schema().has(Column::Events) {
        needs.add_all(&needs_of_events(frame.source()));
    }
    needs
}
