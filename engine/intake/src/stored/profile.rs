//! The values of some requests: which are distinct, how well they compress, and who has them. The sizes of
//! columns and of the catalog follow from these.

use std::io::{self, Write};

use hashbrown::HashMap;
use skein_base::error::{Error, Result};
use skein_spans::{
    builder::SpanFields,
    heap::belongs_in_heap,
    otlp::{
        decode::{DecodeError, Visitor, walk_request},
        wire::{AnyValue, Field as WireField, Fields, KeyValue, WireError, bytes_field_length},
    },
    pool::utf8,
    value::{Value, value_of_any},
};
use twox_hash::XxHash64;

use crate::Scope;

/// The compression of a field is measured on at most this many bytes of its distinct values.
const MEASURED_BYTES_MAX: usize = 256 << 10;
/// The compression of a value of this size is measured by itself, because the values of a field may differ in it.
const LONG_VALUE_BYTES: usize = 256;
/// Long values are compressed like the heap of a block. Measuring one adds the headers of a zstd block.
const LONG_VALUE_LEVEL: i32 = 3;
const FLUSH_BYTES: usize = 6;
/// The bytes that a zstd frame has in any case.
const FRAME_BYTES: usize = 9;
/// A shorter text does not compress, so it is not measured. Most rare keys have no more.
const COMPRESSIBLE_BYTES_MIN: usize = 32;
/// An index segment lists at most this many values of a field, and none that is longer.
const LISTED_VALUES_MAX: f64 = 2048.0;
const LISTED_VALUE_BYTES_MAX: usize = 512;

/// What the values of a field are.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(super) enum Kind {
    Attribute(Scope),
    Name,
    StatusMessage,
    EventName,
    /// Each event has one entry with an empty value, so that events share the size of their times evenly.
    EventTime,
    LinkIds,
}

impl Kind {
    /// Returns true for the attributes of resources and scopes.
    pub(super) fn is_shared(self) -> bool {
        matches!(self, Self::Attribute(Scope::Resource | Scope::Instrumentation))
    }
}

/// An attribute key in one scope, or an intrinsic.
#[derive(Debug)]
pub(super) struct Field {
    pub(super) kind: Kind,
    pub(super) key: String,
    /// The number of its entries.
    entries: usize,
    /// The number of its distinct values.
    distinct: usize,
    /// The beginning of its distinct short values, one after another.
    text: Vec<u8>,
    /// The compressed size of a byte of these.
    ratio: f64,
}

/// A distinct value of a field.
#[derive(Debug)]
struct Distinct {
    field: usize,
    count: u32,
    bytes: usize,
    /// Known once the profile is measured.
    compressed_bytes: f64,
    /// The weights of one entry before its span's discount. They are set when the profile is measured.
    weights: Weights,
    is_indexed: bool,
}

/// One occurrence of a value. Each element of a list is an entry of its own.
#[derive(Debug, Clone, Copy)]
pub(super) struct Entry {
    pub(super) owner: u32,
    value: u32,
    /// The size of the attribute in a request. Zero for the further elements of a list.
    pub(super) received_bytes: u32,
    /// True if a block with a heap has the value, or its whole list, there.
    pub(super) is_large: bool,
}

/// A span, or a distinct resource or scope.
#[derive(Debug)]
pub(super) struct Owner {
    /// The number of spans that have it, each at its [discount](Profile::discounted).
    pub(super) weight: f64,
    pub(super) received_bytes: usize,
    /// The position among the labels of its value of the field that [`Profile::of`] was asked for.
    pub(super) label: Option<usize>,
}

#[derive(Debug)]
pub(super) struct Span {
    pub(super) trace_id: [u8; 16],
    pub(super) id: [u8; 8],
    pub(super) parent_id: [u8; 8],
    /// The positions among the owners of the span itself, of its resource and of its scope.
    pub(super) owners: [usize; 3],
}

/// The part of each structure that an entry causes, in units that compare only within the structure.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Weights {
    /// About its bytes in a column.
    pub(super) data: f64,
    pub(super) postings: f64,
    pub(super) names: f64,
}

#[derive(Debug, Default)]
pub(super) struct Profile {
    pub(super) fields: Vec<Field>,
    pub(super) entries: Vec<Entry>,
    pub(super) owners: Vec<Owner>,
    pub(super) spans: Vec<Span>,
    /// The distinct labels of the owners.
    pub(super) labels: Vec<Value>,
    /// The number of spans of each trace.
    pub(super) traces: HashMap<[u8; 16], u32>,
    values: Vec<Distinct>,
    /// The long ones among `values`, one after another.
    long_text: Vec<u8>,
}

impl Profile {
    /// Reads encoded requests, and labels owners with their value of the field `labelled`. Errors: `Internal`.
    pub(super) fn of(requests: &[Vec<u8>], labelled: Option<(Kind, &str)>) -> Result<Self> {
        let mut reader = Reader {
            profile: Self::default(),
            labelled,
            labelled_field: None,
            labels: HashMap::new(),
            fields: HashMap::new(),
            values: HashMap::new(),
            shared: HashMap::new(),
            resource: 0,
            scope: 0,
        };
        for request in requests {
            walk_request(request, &mut reader)
                .map_err(|error| Error::internal("reading a sample").with_source(error))?;
        }
        Ok(reader.profile)
    }

    /// Lets the spans of some traces count for less than 1.
    pub(super) fn discounted(mut self, discounts: &HashMap<[u8; 16], f64>) -> Self {
        for span in &self.spans {
            let Some(discount) = discounts.get(&span.trace_id) else { continue };
            for owner in span.owners {
                self.owners[owner].weight -= 1.0 - discount;
            }
        }
        self
    }

    /// Returns what `span` counts for: 1, or its discount.
    pub(super) fn weight_of(&self, span: &Span) -> f64 {
        self.owners[span.owners[0]].weight
    }

    /// Measures the compression of all fields, which [`weights`](Self::weights) needs. Errors: `Internal`.
    pub(super) fn measured(mut self) -> Result<Self> {
        let failed = |error: io::Error| Error::internal("compressing a sample").with_source(error);
        let mut compressor = zstd::bulk::Compressor::new(1).map_err(failed)?;
        for field in &mut self.fields {
            let text = std::mem::take(&mut field.text);
            if (1..COMPRESSIBLE_BYTES_MIN).contains(&text.len()) {
                continue;
            }
            let bytes = compressor.compress(&text).map_err(failed)?.len();
            field.ratio = bytes.saturating_sub(FRAME_BYTES) as f64 / text.len().max(1) as f64;
        }
        for value in &mut self.values {
            value.compressed_bytes = value.bytes as f64 * self.fields[value.field].ratio;
        }
        self.measure_long_values().map_err(failed)?;
        for value in &mut self.values {
            value.weights = value.weights_in(&self.fields[value.field]);
        }
        Ok(self)
    }

    /// A long value costs what it adds to a stream of all of them. So, as in the heap, repeated text is free.
    fn measure_long_values(&mut self) -> io::Result<()> {
        let text = std::mem::take(&mut self.long_text);
        let mut left = &text[..];
        let mut stream = zstd::stream::write::Encoder::new(Vec::new(), LONG_VALUE_LEVEL)?;
        for value in self.values.iter_mut().filter(|value| value.bytes >= LONG_VALUE_BYTES) {
            let (own, rest) = left.split_at(value.bytes);
            left = rest;
            stream.write_all(own)?;
            stream.flush()?;
            value.compressed_bytes = stream.get_ref().len().saturating_sub(FLUSH_BYTES) as f64;
            stream.get_mut().clear();
        }
        Ok(())
    }

    /// Returns the position of the field of `entry`.
    pub(super) fn field_of(&self, entry: &Entry) -> usize {
        self.values[entry.value as usize].field
    }

    /// Returns the weights of `entry`, at the discount of its span.
    pub(super) fn weights(&self, entry: &Entry) -> Weights {
        let value = &self.values[entry.value as usize];
        // A resource or scope is stored once, whatever its spans count for.
        if self.fields[value.field].kind.is_shared() {
            return value.weights;
        }
        let weight = self.owners[entry.owner as usize].weight;
        let Weights { data, postings, names } = value.weights;
        Weights { data: weight * data, postings: weight * postings, names: weight * names }
    }
}

impl Distinct {
    /// The entries of a value share its text, and each has a code whose length follows from its frequency.
    fn weights_in(&self, field: &Field) -> Weights {
        /// Even a constant needs some bits to tell which rows have it.
        const PRESENCE_BITS: f64 = 0.5;
        let count = f64::from(self.count);
        let text = self.compressed_bytes / count;
        // Values that rarely repeat are stored without a dictionary.
        let repeated = 1.0 - field.distinct as f64 / field.entries as f64;
        let bits = PRESENCE_BITS + repeated * (field.entries as f64 / count).log2();
        let is_listed = self.bytes <= LISTED_VALUE_BYTES_MAX && field.kind != Kind::LinkIds;
        let listed = (LISTED_VALUES_MAX / field.distinct as f64).min(1.0);
        Weights {
            data: text + bits / 8.0,
            postings: if self.is_indexed { 1.0 / count } else { 0.0 },
            names: if is_listed { listed * text } else { 0.0 },
        }
    }
}

/// Builds a profile. Fields, values and owners are told apart by hashes, whose collisions hardly matter here.
struct Reader<'a> {
    profile: Profile,
    labelled: Option<(Kind, &'a str)>,
    /// The position of the field `labelled`, once it has occurred.
    labelled_field: Option<usize>,
    labels: HashMap<u64, usize>,
    fields: HashMap<(Kind, u64), usize>,
    values: HashMap<u64, u32>,
    shared: HashMap<(Scope, u64), usize>,
    /// The owners that are the current resource and scope.
    resource: usize,
    scope: usize,
}

impl Reader<'_> {
    fn add_owner(&mut self, received_bytes: usize) -> usize {
        self.profile.owners.push(Owner { weight: 0.0, received_bytes, label: None });
        self.profile.owners.len() - 1
    }

    fn shared_owner(&mut self, scope: Scope, message: Option<&[u8]>) -> Result<usize, WireError> {
        let message = message.unwrap_or_default();
        let key = (scope, XxHash64::oneshot(0, message));
        if let Some(&owner) = self.shared.get(&key) {
            return Ok(owner);
        }
        let owner = self.add_owner(message.len());
        self.shared.insert(key, owner);
        self.add_attributes(scope, message)?;
        Ok(owner)
    }

    fn add_attributes(&mut self, scope: Scope, message: &[u8]) -> Result<(), WireError> {
        let mut fields = Fields::new(message);
        while let Some((number, field)) = fields.next_field()? {
            if number == scope.field() {
                self.add_attribute(scope, field.bytes()?)?;
            }
        }
        Ok(())
    }

    /// Adds a `KeyValue` message to the last owner.
    fn add_attribute(&mut self, scope: Scope, message: &[u8]) -> Result<(), WireError> {
        let KeyValue { key, value } = KeyValue::parse(message)?;
        let value = value.unwrap_or_default();
        let field = self.field(Kind::Attribute(scope), key);
        self.label(field, value, || value_of_any(value).single().clone());
        let mut received_bytes = bytes_field_length(message.len());
        let list = match AnyValue::parse(value)? {
            AnyValue::Array(list) if !list.is_empty() => list,
            scalar => {
                self.add_entry(field, value, has_postings(scalar), received_bytes);
                return Ok(());
            }
        };
        let first = self.profile.entries.len();
        let mut items = Fields::new(list);
        while let Some((_, item)) = items.next_field()? {
            let item = item.bytes()?;
            let is_indexed = has_postings(AnyValue::parse(item)?);
            self.add_entry(field, item, is_indexed, std::mem::take(&mut received_bytes));
        }
        if belongs_in_heap(list) {
            self.profile.entries[first..].iter_mut().for_each(|entry| entry.is_large = true);
        }
        Ok(())
    }

    fn add_intrinsic(&mut self, kind: Kind, text: &[u8]) {
        let field = self.field(kind, &[]);
        self.label(field, text, || Value::from(&*utf8(text)));
        self.add_entry(field, text, kind == Kind::Name, 0);
    }

    fn field(&mut self, kind: Kind, key: &[u8]) -> usize {
        let fields = &mut self.profile.fields;
        let labelled = self.labelled;
        let labelled_field = &mut self.labelled_field;
        *self.fields.entry((kind, XxHash64::oneshot(0, key))).or_insert_with(|| {
            let key = utf8(key).into_owned();
            if labelled.is_some_and(|(own_kind, own_key)| own_kind == kind && own_key == key) {
                *labelled_field = Some(fields.len());
            }
            fields.push(Field { kind, key, entries: 0, distinct: 0, text: Vec::new(), ratio: 1.0 });
            fields.len() - 1
        })
    }

    /// Labels the last owner if `field` is the labelled one. `value` decodes `bytes`.
    fn label(&mut self, field: usize, bytes: &[u8], value: impl FnOnce() -> Value) {
        if self.labelled_field != Some(field) {
            return;
        }
        let Profile { owners, labels, .. } = &mut self.profile;
        let Some(owner) = owners.last_mut().filter(|owner| owner.label.is_none()) else { return };
        let label = self.labels.entry(XxHash64::oneshot(0, bytes)).or_insert_with(|| {
            labels.push(value());
            labels.len() - 1
        });
        owner.label = Some(*label);
    }

    fn add_entry(&mut self, at: usize, bytes: &[u8], is_indexed: bool, received_bytes: usize) {
        let Profile { fields, entries, owners, values, long_text, .. } = &mut self.profile;
        let field = &mut fields[at];
        let value = *self.values.entry(XxHash64::oneshot(at as u64, bytes)).or_insert_with(|| {
            if bytes.len() >= LONG_VALUE_BYTES {
                long_text.extend_from_slice(bytes);
            } else {
                let room = MEASURED_BYTES_MAX - field.text.len();
                field.text.extend_from_slice(&bytes[..bytes.len().min(room)]);
            }
            field.distinct += 1;
            values.push(Distinct {
                field: at,
                count: 0,
                bytes: bytes.len(),
                compressed_bytes: 0.0,
                weights: Weights::default(),
                is_indexed,
            });
            values.len() as u32 - 1
        });
        field.entries += 1;
        values[value as usize].count += 1;
        let owner = owners.len() as u32 - 1;
        let is_large = belongs_in_heap(bytes);
        entries.push(Entry { owner, value, received_bytes: received_bytes as u32, is_large });
    }

    /// Adds an event or a link. `number` is the field with its name or its trace id.
    fn add_nested(
        &mut self,
        scope: Scope,
        kind: Kind,
        number: u32,
        message: &[u8],
    ) -> Result<(), WireError> {
        let mut fields = Fields::new(message);
        while let Some((own, field)) = fields.next_field()? {
            if let WireField::Bytes(content) = field
                && own == number
            {
                self.add_intrinsic(kind, content);
            }
        }
        self.add_attributes(scope, message)
    }
}

fn has_postings(value: AnyValue<'_>) -> bool {
    matches!(value, AnyValue::String(_) | AnyValue::Int(_))
}

impl Visitor for Reader<'_> {
    fn resource(&mut self, message: Option<&[u8]>, _: &[u8]) -> Result<(), WireError> {
        self.resource = self.shared_owner(Scope::Resource, message)?;
        Ok(())
    }

    fn scope(&mut self, message: Option<&[u8]>, _: &[u8]) -> Result<(), WireError> {
        self.scope = self.shared_owner(Scope::Instrumentation, message)?;
        Ok(())
    }

    fn begin_span(&mut self) {
        self.add_owner(0);
    }

    fn attribute(&mut self, message: &[u8]) -> Result<(), WireError> {
        self.add_attribute(Scope::Span, message)
    }

    fn event(&mut self, message: &[u8]) -> Result<(), WireError> {
        self.add_intrinsic(Kind::EventTime, &[]);
        self.add_nested(Scope::Event, Kind::EventName, 2, message)
    }

    fn link(&mut self, message: &[u8]) -> Result<(), WireError> {
        self.add_nested(Scope::Link, Kind::LinkIds, 1, message)
    }

    fn span(&mut self, span: &SpanFields<'_>) {
        self.add_intrinsic(Kind::Name, span.name);
        if !span.status_message.is_empty() {
            self.add_intrinsic(Kind::StatusMessage, span.status_message);
        }
        let profile = &mut self.profile;
        let owners = [profile.owners.len() - 1, self.resource, self.scope];
        profile.owners[owners[0]].received_bytes = bytes_field_length(span.wire_bytes);
        owners.iter().for_each(|&owner| profile.owners[owner].weight += 1.0);
        *profile.traces.entry(span.trace_id).or_default() += 1;
        profile.spans.push(Span {
            trace_id: span.trace_id,
            id: span.span_id,
            parent_id: span.parent_span_id,
            owners,
        });
    }

    fn reject(&mut self, error: DecodeError) -> Result<(), DecodeError> {
        Err(error)
    }
}
