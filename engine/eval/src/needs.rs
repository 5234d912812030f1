//! The columns that TraceQL fields are read from.

use serde::{Deserialize, Serialize};
use skein_source::SourceRef;
use skein_spans::schema::{Column, EventColumn, NestedScope, RestScope};
use skein_traceql::{AttributeScope, FieldRef, Intrinsic};

use crate::text::Part;

/// More keys of events, or of links, are read from their whole rest: each single key costs an array.
const SINGLE_KEYS_MAX: usize = 16;

/// The columns that an expression reads from one source.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ColumnNeeds {
    /// Columns of spans.
    pub columns: Vec<Column>,
    /// Parts of the events column.
    pub events: Vec<EventColumn>,
}

impl From<ColumnNeeds> for (Vec<Column>, Vec<EventColumn>) {
    fn from(needs: ColumnNeeds) -> Self {
        (needs.columns, needs.events)
    }
}

impl ColumnNeeds {
    /// Adds a column. Whole links replace their ids and single keys.
    pub fn add(&mut self, column: Column) {
        match column {
            Column::LinkIds if self.columns.contains(&Column::Links) => return,
            Column::Links => self.columns.retain(|it| {
                !matches!(it, Column::LinkIds | Column::NestedOf(NestedScope::Link, _))
            }),
            Column::NestedOf(scope, _) if !self.columns.contains(&column) => {
                let has_all = match scope {
                    NestedScope::Event => self.events.contains(&EventColumn::Rest),
                    NestedScope::Link => self.columns.contains(&Column::Links),
                };
                if has_all || self.single_keys(scope) >= SINGLE_KEYS_MAX {
                    return self.add_all_keys(scope);
                }
            }
            _ => {}
        }
        if !self.columns.contains(&column) {
            self.columns.push(column);
        }
    }

    /// Returns the number of [`Column::NestedOf`] of `scope`.
    pub(crate) fn single_keys(&self, scope: NestedScope) -> usize {
        self.columns
            .iter()
            .filter(|it| matches!(it, Column::NestedOf(own, _) if *own == scope))
            .count()
    }

    /// Adds all attributes of events or links that have no column.
    pub(crate) fn add_all_keys(&mut self, scope: NestedScope) {
        match scope {
            NestedScope::Event => self.add_event(EventColumn::Rest),
            NestedScope::Link => self.add(Column::Links),
        }
    }

    /// Adds one of these attributes. A single key comes with the smallest form of its lists.
    fn add_key(&mut self, scope: NestedScope, key: &str, source: &SourceRef) {
        let Some(column) = source.nested_column(scope, key) else {
            return self.add_all_keys(scope);
        };
        self.add(column);
        match scope {
            NestedScope::Event => self.add_event(EventColumn::Name),
            NestedScope::Link => self.add(Column::LinkIds),
        }
    }

    /// Adds a part of the events column. Their rest replaces single keys.
    pub fn add_event(&mut self, part: EventColumn) {
        if part == EventColumn::Rest {
            self.columns.retain(|it| !matches!(it, Column::NestedOf(NestedScope::Event, _)));
        }
        if !self.events.contains(&part) {
            self.events.push(part);
        }
    }

    /// Adds all columns of `other`.
    pub fn add_all(&mut self, other: &Self) {
        other.columns.iter().for_each(|&column| self.add(column));
        other.events.iter().for_each(|&part| self.add_event(part));
    }

    /// Adds the columns that `field` reads from `source`.
    pub fn add_field(&mut self, field: &FieldRef, source: &SourceRef) {
        match field {
            FieldRef::Attribute { scope, name } => self.add_attribute(*scope, name, source),
            FieldRef::Intrinsic(intrinsic) => self.add_intrinsic(*intrinsic, source),
            FieldRef::Text(text) => self.add_all(&Part::needs(&Part::all_of(source, text))),
        }
    }

    fn add_attribute(&mut self, scope: AttributeScope, key: &str, source: &SourceRef) {
        let (schema, scope) = (source.schema(), scope.of_own_span());
        if matches!(scope, AttributeScope::Any | AttributeScope::Span) {
            schema.attribute_columns(key).for_each(|(at, _)| self.add(Column::Attribute(at)));
            if let Some(list) = schema.list_column(key) {
                self.add(list);
            } else if schema.has(Column::Rest) && source.rest_may_have(RestScope::Span, key) {
                self.add(source.rest_column(key));
            }
        }
        match scope {
            AttributeScope::Any | AttributeScope::Resource => {
                self.add(resource_column(key, source))
            }
            AttributeScope::Instrumentation => self.add(Column::Scope),
            AttributeScope::Event => {
                schema
                    .event_attribute_columns(key)
                    .for_each(|(at, _)| self.add_event(EventColumn::Attribute(at)));
                if schema.event_rest && source.rest_may_have(RestScope::Event, key) {
                    self.add_key(NestedScope::Event, key, source);
                }
                // Load the list of events even if no event has the key: the query may ask for
                // events without it.
                if self.events.is_empty() && schema.has(Column::Events) {
                    self.add_event(EventColumn::TimeOffset);
                }
            }
            AttributeScope::Link if source.rest_may_have(RestScope::Link, key) => {
                self.add_key(NestedScope::Link, key, source)
            }
            AttributeScope::Link => self.add(Column::LinkIds),
            _ => {}
        }
    }

    /// Adds the columns for [`Frame::has_start`](crate::Frame::has_start). Most sources need none.
    pub fn add_has_start(&mut self, source: &SourceRef) {
        if source.may_lack_starts() {
            self.add(Column::TraceStart);
            self.add(Column::StartOffset);
        }
    }

    fn add_intrinsic(&mut self, intrinsic: Intrinsic, source: &SourceRef) {
        if matches!(intrinsic, Intrinsic::Duration | Intrinsic::EventTimeSinceStart) {
            self.add_has_start(source);
        }
        let columns: &[Column] = match intrinsic {
            Intrinsic::Name => &[Column::Name],
            Intrinsic::Duration => &[Column::Duration],
            Intrinsic::Status => &[Column::StatusCode],
            Intrinsic::StatusMessage => &[Column::StatusMessage],
            Intrinsic::Kind => &[Column::Kind],
            Intrinsic::SpanId => &[Column::SpanId],
            Intrinsic::ParentId => &[Column::SpanId, Column::ParentSpanId, Column::ParentDistance],
            Intrinsic::ChildCount => &[Column::ParentDistance],
            Intrinsic::TraceId => &[Column::TraceIdHigh, Column::TraceIdLow],
            Intrinsic::TraceDuration => &[Column::TraceDuration],
            Intrinsic::RootName => &[Column::RootName],
            Intrinsic::RootService => &[Column::RootService],
            Intrinsic::LinkTraceId | Intrinsic::LinkSpanId => &[Column::LinkIds],
            Intrinsic::InstrumentationName | Intrinsic::InstrumentationVersion => &[Column::Scope],
            Intrinsic::NestedSetParent => &[Column::ParentDistance, Column::ParentSpanId],
            Intrinsic::NestedSetLeft | Intrinsic::NestedSetRight => {
                &[Column::ParentDistance, Column::Descendants, Column::ParentSpanId]
            }
            Intrinsic::EventName | Intrinsic::EventTimeSinceStart | Intrinsic::Parent => &[],
        };
        columns.iter().for_each(|&column| self.add(column));
        if source.schema().has(Column::Events) {
            match intrinsic {
                Intrinsic::EventName => self.add_event(EventColumn::Name),
                Intrinsic::EventTimeSinceStart => self.add_event(EventColumn::TimeOffset),
                _ => {}
            }
        }
    }
}

/// The kind of thing that a field belongs to.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum FieldLevel {
    /// The span, or its resource, scope or trace.
    Span,
    /// An event of the span.
    Event,
    /// A link of the span.
    Link,
}

/// Returns the kind of thing that `field` belongs to.
pub fn level_of(field: &FieldRef) -> FieldLevel {
    match field {
        FieldRef::Attribute { scope: AttributeScope::Event, .. } => FieldLevel::Event,
        FieldRef::Intrinsic(Intrinsic::EventName | Intrinsic::EventTimeSinceStart) => {
            FieldLevel::Event
        }
        FieldRef::Attribute { scope: AttributeScope::Link, .. } => FieldLevel::Link,
        FieldRef::Intrinsic(Intrinsic::LinkTraceId | Intrinsic::LinkSpanId) => FieldLevel::Link,
        _ => FieldLevel::Span,
    }
}

/// Returns the column to read for resource attribute `key`. The service name has a column of its
/// own, which is smaller than that of resources. It can be used if all service names are texts.
pub(super) fn resource_column(key: &str, source: &SourceRef) -> Column {
    if key == "service.name" && source.resources().has_text_services() {
        Column::Service
    } else {
        Column::Resource
    }
}
