//! Converts rows of the span table back to OTLP, as `ResourceSpans`, for code that changes spans or
//! needs many at once. Code that only writes them uses a [`SpanReader`].

use std::sync::Arc;

use arrow::{
    array::{Array, ListArray},
    record_batch::RecordBatch,
};
use foldhash::fast::RandomState;
use hashbrown::HashMap;
use prost::Message;
use skein_base::{
    error::{Error, Result},
    stop,
};
use skein_proto::otlp::{
    common::v1::{AnyValue, KeyValue, any_value},
    trace::v1::{ResourceSpans, ScopeSpans},
};

use super::reader::SpanReader;
use crate::{
    read::{Typed, small_ints},
    schema::SpanSchema,
    shared::SharedSnapshot,
    weight::{resource_bytes, scope_bytes},
};

/// A resource or a scope in its stored form.
type Entry = Arc<[u8]>;

/// The position of a resource in a list of `ResourceSpans`, and that of a scope in it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
#[allow(missing_docs)]
pub struct Place {
    pub resource: u32,
    pub scope: u32,
}

/// Collects the distinct resources and scopes of spans, in the order of their first span.
#[derive(Debug, Default)]
pub(super) struct Places {
    pub(super) frame: Vec<ResourceSpans>,
    /// The memory of the resources and scopes.
    pub(super) bytes: usize,
    by_resource: HashMap<Entry, u32, RandomState>,
    by_scope: HashMap<(u32, Entry), u32, RandomState>,
    /// The places by the ids in the current tables, so that entries are not hashed for each span.
    by_ids: HashMap<(i32, i32), Place, RandomState>,
}

impl Places {
    /// Returns the place of a resource and a scope, each given as a table and an id. Adds them if they
    /// are new. Errors: `Data`.
    pub(super) fn find(
        &mut self,
        (resources, resource_id): (&SharedSnapshot, i32),
        (scopes, scope_id): (&SharedSnapshot, i32),
    ) -> Result<Place> {
        if let Some(place) = self.by_ids.get(&(resource_id, scope_id)) {
            return Ok(*place);
        }
        let entry = |table: &SharedSnapshot, id: i32| {
            let entry = table.entries().get(id as usize).cloned();
            entry.ok_or_else(|| Error::data(format!("shared entry {id} is missing")))
        };
        let schema_url = |table: &SharedSnapshot, id: i32| {
            String::from_utf8_lossy(table.schema_url(id as usize)).into_owned()
        };
        let resource =
            *self.by_resource.entry(entry(resources, resource_id)?).or_insert_with(|| {
                let new = ResourceSpans {
                    resource: resources.resource(resource_id as usize),
                    scope_spans: Vec::new(),
                    schema_url: schema_url(resources, resource_id),
                };
                self.bytes += resource_bytes(&new);
                self.frame.push(new);
                self.frame.len() as u32 - 1
            });
        let scope =
            *self.by_scope.entry((resource, entry(scopes, scope_id)?)).or_insert_with(|| {
                let new = ScopeSpans {
                    scope: scopes.scope(scope_id as usize),
                    spans: Vec::new(),
                    schema_url: schema_url(scopes, scope_id),
                };
                self.bytes += scope_bytes(&new);
                let list = &mut self.frame[resource as usize].scope_spans;
                list.push(new);
                list.len() as u32 - 1
            });
        let place = Place { resource, scope };
        self.by_ids.insert((resource_id, scope_id), place);
        Ok(place)
    }
}

/// Groups spans by resource and scope. Both stay in order of their first span.
#[derive(Debug, Default)]
pub struct TraceAssembler {
    places: Places,
}

impl TraceAssembler {
    /// Adds `rows` of `batch`. The batch must have all columns of `schema` and contain whole
    /// traces, since a parent is found by its distance. Errors: `Data`, `Cancelled`.
    pub fn add(
        &mut self,
        batch: &RecordBatch,
        rows: impl Iterator<Item = usize>,
        schema: &SpanSchema,
        resources: &SharedSnapshot,
        scopes: &SharedSnapshot,
    ) -> Result<()> {
        let rows: Vec<usize> = rows.collect();
        let Some((&first, &last)) = rows.iter().min().zip(rows.iter().max()) else { return Ok(()) };
        let reader = SpanReader::new(batch, schema, first..last + 1)?;
        let resource_ids = small_ints(batch, "resource_id")?;
        let scope_ids = small_ints(batch, "scope_id")?;
        self.places.by_ids.clear();
        for row in rows {
            if row % stop::ROWS_BETWEEN_CHECKS == 0 {
                stop::check()?;
            }
            let span = reader.span(row)?;
            let resource = (resources, resource_ids.value(row));
            let place = self.places.find(resource, (scopes, scope_ids.value(row)))?;
            let resource = &mut self.places.frame[place.resource as usize];
            resource.scope_spans[place.scope as usize].spans.push(span);
        }
        Ok(())
    }

    /// Returns the spans. Frees memory that was reserved but not used.
    pub fn finish(self) -> Vec<ResourceSpans> {
        let mut resource_spans = self.places.frame;
        resource_spans
            .iter_mut()
            .flat_map(|resource| &mut resource.scope_spans)
            .for_each(|scope| scope.spans.shrink_to_fit());
        resource_spans
    }
}

/// Returns the entries of a list that belong to `row`.
pub fn entries(list: &ListArray, row: usize) -> std::ops::Range<usize> {
    let offsets = list.value_offsets();
    offsets[row] as usize..offsets[row + 1] as usize
}

/// Decodes a stored `KeyValue`. Invalid UTF-8 is shown with replacement characters.
pub(crate) fn decode_key_value(bytes: &[u8]) -> Result<KeyValue> {
    if let Ok(pair) = KeyValue::decode(bytes) {
        return Ok(pair);
    }
    let pair = super::wire::KeyValue::parse(bytes)
        .map_err(|e| Error::data("reading a rare attribute").with_source(e))?;
    Ok(KeyValue {
        key: String::from_utf8_lossy(pair.key).into_owned(),
        value: pair.value.map(decode_value),
        ..Default::default()
    })
}

/// Decodes a stored `AnyValue`. An invalid string is shown with replacement characters.
pub fn decode_value(message: &[u8]) -> AnyValue {
    match super::wire::AnyValue::parse(message) {
        Ok(super::wire::AnyValue::String(text)) => AnyValue {
            value: Some(any_value::Value::StringValue(String::from_utf8_lossy(text).into_owned())),
        },
        _ => AnyValue::decode(message).unwrap_or_default(),
    }
}

/// Returns the value of an attribute column in `row`, if it has one.
pub fn value_at(column: &Typed, row: usize) -> Option<any_value::Value> {
    match column {
        Typed::Text(values) => {
            values.get(row).map(|text| any_value::Value::StringValue(text.to_owned()))
        }
        Typed::Int(values) => {
            values.is_valid(row).then(|| any_value::Value::IntValue(values.value(row)))
        }
        Typed::Double(values) => {
            values.is_valid(row).then(|| any_value::Value::DoubleValue(values.value(row)))
        }
        Typed::Bool(values) => {
            values.is_valid(row).then(|| any_value::Value::BoolValue(values.value(row)))
        }
    }
}
