//! Collects the names and values of the blocks of one indexing job.

use hashbrown::{HashMap, HashSet};
use skein_base::error::{Error, Result};
use skein_catalog::segment::{Section, SegmentWriter};
use skein_eval::{Frame, vector::Vector};
use skein_source::SourceRef;
use skein_spans::{
    pool::{Pool, utf8},
    schema::Column,
    value::Value,
};
use skein_traceql::FieldRef;

use super::{
    EVENT, INSTRUMENTATION, INTRINSICS, RESOURCE, ROW_SCOPES, SCOPES, SPAN, Types, field_key,
    section::{
        FIELD_VALUES_MAX, Field, NAMES_BYTES_MAX, Names, Slot, VALUE_BYTES_MAX, VALUES_BYTES_MAX,
        entry_bytes,
    },
    slots, visit_names,
};
use crate::{
    attributes::{AttributeValue, FrameAttributes},
    scalars::{Scalar, used_entries, visit_encoded, visit_intrinsic},
};

/// Collects the section `names` of an indexing job. Add each block, and then its row groups.
#[derive(Debug, Default)]
pub struct NamesBuilder {
    /// None before the first block.
    slot: Option<Slot>,
    /// The attributes by name, for each of [`SCOPES`].
    attributes: [HashMap<Box<[u8]>, Values>; SCOPES.len()],
    intrinsics: [Values; INTRINSICS.len()],
    names_bytes: usize,
    values_bytes: usize,
    lacks_names: bool,
    /// For each resource of the last block, whether a row group has used it.
    used_resources: Vec<bool>,
    has_unused_resources: bool,
}

impl NamesBuilder {
    /// Adds the names of a block, and the values of its resources and scopes.
    pub fn add_block(&mut self, serial: u64, source: &SourceRef) {
        let own = slot_of(serial, source);
        self.slot = Some(self.slot.as_ref().map_or_else(|| own.clone(), |slot| slot.with(&own)));
        self.has_unused_resources |= self.used_resources.contains(&false);
        self.used_resources = vec![false; source.resources().len()];
        visit_names(source, |scope, name| self.add_name(scope, name));
        let schema = source.schema();
        for (scope, fields) in [(SPAN, &schema.attributes), (EVENT, &schema.event_attributes)] {
            for column in fields.iter().map(|field| &field.column) {
                if let Some(values) =
                    self.attributes[place_of(scope)].get_mut(column.key.as_bytes())
                {
                    values.types |= column.kind.into();
                }
            }
        }
        for (scope, table) in [(RESOURCE, source.resources()), (INSTRUMENTATION, source.scopes())] {
            let attributes = &mut self.attributes[place_of(scope)];
            for (key, message) in (0..table.len()).flat_map(|id| table.encoded_attributes(id)) {
                if let Some(values) = attributes.get_mut(key.as_bytes()) {
                    values.add_encoded(message, &mut self.values_bytes);
                }
            }
        }
        self.make_room();
    }

    fn add_name(&mut self, scope: &str, name: &str) {
        let attributes = &mut self.attributes[place_of(scope)];
        if attributes.contains_key(name.as_bytes()) {
            return;
        }
        let bytes = self.names_bytes + entry_bytes(scope.len() + 1 + name.len());
        if bytes > NAMES_BYTES_MAX {
            self.lacks_names = true;
            return;
        }
        self.names_bytes = bytes;
        attributes.insert(name.as_bytes().into(), Values::default());
    }

    /// Adds the values of a row group of the last block. `frame` must have all columns. Errors:
    /// `Internal` if it has not, `Data`, `Exhausted`.
    pub fn add(&mut self, frame: &Frame, own: &FrameAttributes) -> Result<()> {
        let total = &mut self.values_bytes;
        for (rest, scope) in ROW_SCOPES {
            let attributes = &mut self.attributes[place_of(scope)];
            for (key, own) in own.scope(rest).keys() {
                let Some(values) = attributes.get_mut(key) else { continue };
                for value in own {
                    match value {
                        AttributeValue::Scalar(_) if values.is_unlisted => break,
                        AttributeValue::Scalar(value) => values.add(value, total),
                        AttributeValue::Encoded(message) => values.add_encoded(message, total),
                        AttributeValue::Missing => {}
                    }
                }
            }
        }
        for ((intrinsic, _), values) in INTRINSICS.into_iter().zip(&mut self.intrinsics) {
            if !values.is_unlisted {
                let vector = frame.vector(&FieldRef::Intrinsic(intrinsic))?;
                visit_texts(vector, |value| values.add(value, total))?;
            }
        }
        used_entries(frame.small_ints(Column::Resource)?, self.used_resources.len())
            .for_each(|id| self.used_resources[id] = true);
        self.make_room();
        Ok(())
    }

    /// If the values take half of their room, gives up the largest fields. Without this, fields with
    /// many values would leave no room for those with few.
    fn make_room(&mut self) {
        if self.values_bytes <= VALUES_BYTES_MAX / 2 {
            return;
        }
        let mut all: Vec<_> = self.attributes.iter_mut().flat_map(HashMap::values_mut).collect();
        all.sort_unstable_by_key(|values| values.bytes);
        while self.values_bytes > VALUES_BYTES_MAX / 2
            && let Some(largest) = all.pop()
        {
            largest.give_up(&mut self.values_bytes);
        }
    }

    /// Appends the section, and returns its place. Returns None if no block was added. Errors:
    /// `Internal`.
    pub fn finish(self, out: &mut SegmentWriter) -> Result<Option<Section>> {
        self.into_names().map(|names| names.write(out)).transpose()
    }

    /// Returns the section, or None if no block was added.
    pub(super) fn into_names(self) -> Option<Names> {
        let mut slot = self.slot?;
        slot.lacks_names = self.lacks_names;
        slot.has_unused_resources =
            self.has_unused_resources || self.used_resources.contains(&false);
        let mut names = Names { slots: vec![slot], ..Names::default() };
        for ((_, key), values) in INTRINSICS.into_iter().zip(self.intrinsics) {
            names.fields.insert(key.to_owned(), values.into_field());
        }
        for ((_, scope), attributes) in SCOPES.into_iter().zip(self.attributes) {
            for (name, values) in attributes {
                let key = field_key(scope, &String::from_utf8_lossy(&name));
                names.fields.insert(key, values.into_field());
            }
        }
        Some(names)
    }
}

/// Returns the position of a scope in [`SCOPES`].
fn place_of(scope: &str) -> usize {
    SCOPES.iter().position(|(_, name)| *name == scope).unwrap_or_default()
}

/// Returns the slot of one block. Its times are those of the block's meta.
fn slot_of(serial: u64, source: &SourceRef) -> Slot {
    let groups = source.row_groups().iter();
    let start = groups.clone().map(|group| group.trace_start_min).min().unwrap_or(0);
    let end = groups.clone().map(|group| group.trace_end_max).max().unwrap_or(0).max(start);
    // The end of a trace wraps around if its times are absurd.
    let last_trace = groups.map(|group| group.trace_start_max).max().unwrap_or(0);
    Slot {
        serials: vec![serial, serial + 1],
        first_start_unix_nano: start,
        last_start_unix_nano: start,
        first_end_unix_nano: end,
        last_end_unix_nano: end.max(last_trace),
        ..Slot::default()
    }
}

/// Visits the values of one of [`INTRINSICS`]. Errors: `Internal`.
fn visit_texts(vector: Vector, mut visit: impl FnMut(Scalar<'_>)) -> Result<()> {
    match vector {
        Vector::Text(texts, _) => visit_intrinsic(texts, visit),
        Vector::Indexed(keys, values) => {
            for at in used_entries(&keys, values.len()) {
                if let Value::String(text) = &values[at] {
                    visit(Scalar::Text(text));
                }
            }
        }
        Vector::Const(Value::Nil, _) => {}
        _ => return Err(Error::internal("an intrinsic with listed values is not a string")),
    }
    Ok(())
}

/// A value that is no text.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
enum Plain {
    Int(i64),
    FloatBits(u64),
    Bool(bool),
}

/// The distinct values of one field.
#[derive(Debug, Default)]
struct Values {
    texts: Pool,
    others: HashSet<Plain>,
    bytes: usize,
    /// True if there are too many values or too long ones. Then none are kept.
    is_unlisted: bool,
    types: Types,
}

impl Values {
    /// Adds an encoded `AnyValue`. Its type counts even if the values are no longer listed.
    fn add_encoded(&mut self, message: &[u8], total: &mut usize) {
        self.types |= Types::of_message(message);
        if !self.is_unlisted {
            visit_encoded(message, |value| self.add(value, total));
        }
    }

    /// Adds a value. `total` is the memory of the values of all fields.
    #[inline]
    fn add(&mut self, value: Scalar<'_>, total: &mut usize) {
        const NUMBER_BYTES: usize = 20;
        let (is_new, text_bytes) = match value {
            _ if self.is_unlisted => return,
            Scalar::Text(text) => {
                let known = self.texts.len();
                (self.texts.intern(text.as_bytes()) as usize == known, text.len())
            }
            Scalar::Int(number) => (self.others.insert(Plain::Int(number)), NUMBER_BYTES),
            Scalar::Float(number) => {
                (self.others.insert(Plain::FloatBits(number.to_bits())), NUMBER_BYTES)
            }
            Scalar::Bool(value) => (self.others.insert(Plain::Bool(value)), NUMBER_BYTES),
        };
        if !is_new {
            return;
        }
        self.bytes += entry_bytes(text_bytes);
        *total += entry_bytes(text_bytes);
        if text_bytes > VALUE_BYTES_MAX
            || self.texts.len() + self.others.len() > FIELD_VALUES_MAX
            || *total > VALUES_BYTES_MAX
        {
            self.give_up(total);
        }
    }

    fn give_up(&mut self, total: &mut usize) {
        *total -= self.bytes;
        *self = Self { is_unlisted: true, types: self.types, ..Self::default() };
    }

    /// Returns the field of a section whose only slot has these values.
    fn into_field(self) -> Field {
        let texts = (0..self.texts.len() as u32).map(|at| Value::from(&*utf8(self.texts.get(at))));
        let others = self.others.iter().map(|value| match *value {
            Plain::Int(number) => Value::Int(number),
            Plain::FloatBits(bits) => Value::Float(f64::from_bits(bits)),
            Plain::Bool(value) => Value::Bool(value),
        });
        let entry = |value: Value| (format!("{}:{value}", value.type_name()), slots::of([0]));
        Field {
            slots: slots::of([0]),
            unlisted: slots::of(self.is_unlisted.then_some(0)),
            values: texts.chain(others).map(entry).collect(),
            chunk: None,
            types: self.types.0,
        }
    }
}
