//! The table of spans that a [`Source`](crate::Source) fills. Each text is stored once.

mod attributes;
mod excerpt;
mod texts;

use std::ops::Range;

use hashbrown::HashSet;
use skein_traceql::Kind;

pub use self::excerpt::{Excerpt, Excerpter};
use self::{attributes::Attributes, texts::Texts};

/// The id of a trace.
pub type TraceId = [u8; 16];

/// The id of a span.
pub type SpanId = [u8; 8];

/// Longer texts, such as stack traces and prompts, are compared by their beginning.
pub const TEXT_BYTES_MAX: usize = 256;

/// A span, as it is given to [`Spans::push`]. `T` is the [form](ToTextId) of its texts.
#[derive(Debug, Clone, Copy)]
pub struct Span<'a, T = &'a str> {
    /// The id of its trace.
    pub trace_id: TraceId,
    /// Its own id.
    pub span_id: SpanId,
    /// The id of its parent; all zeros for a root.
    pub parent_id: SpanId,
    /// `resource.service.name`.
    pub service: T,
    /// Its name.
    pub name: T,
    /// Its kind.
    pub kind: Kind,
    /// Whether its status is `error`.
    pub failed: bool,
    /// Its start.
    pub start_unix_nano: u64,
    /// Its duration.
    pub duration_nanos: u64,
    /// The attributes of the span, its resource and its events, in any order.
    pub attributes: &'a [AttributeId],
    /// The spans to which it links.
    pub links: &'a [(TraceId, SpanId)],
    /// Whether the query of [`differences`](crate::differences) selects this very span.
    pub matched: bool,
    /// The number of spans that it stands for: the inverse of its declared sampling probability.
    pub weight: f32,
}

/// The name of an attribute.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum Key<'a> {
    /// An attribute of the span.
    Span(&'a str),
    /// An attribute of its resource.
    Resource(&'a str),
    /// An attribute of one of its events.
    Event(&'a str),
    /// The name of one of its events.
    EventName,
    /// The message of its status, unless that is empty.
    StatusMessage,
}

/// The value of an attribute. Arrays, maps and bytes are not compared.
#[derive(Debug, Clone, Copy, PartialEq)]
pub enum Value<'a> {
    /// A text.
    Text(&'a str),
    /// A whole number.
    Int(i64),
    /// A number with a fraction.
    Float(f64),
    /// True or false.
    Bool(bool),
}

/// A key with a value. It is valid only for the [`Spans`] that made it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct AttributeId(pub(crate) u32);

/// A key that has been looked up. It is valid only for the [`Spans`] that made it.
#[derive(Debug, Clone, Copy)]
pub struct KeyId(StoredKey);

/// A text that has been looked up. It is valid only for the [`Spans`] that made it.
#[derive(Debug, Clone, Copy)]
pub struct TextId(u32);

/// A text, or its [`TextId`]. A source that knows which spans share a text looks it up only once.
pub trait ToTextId {
    /// Returns the id of the text in `spans`, and adds the text if it is new.
    fn id_in(self, spans: &mut Spans) -> TextId;
}

impl ToTextId for &str {
    fn id_in(self, spans: &mut Spans) -> TextId {
        TextId(spans.number(self))
    }
}

impl ToTextId for TextId {
    #[inline]
    fn id_in(self, _: &mut Spans) -> TextId {
        self
    }
}

/// Spans of whole traces, in any order. A span that is pushed twice counts once.
#[derive(Debug, Default)]
pub struct Spans {
    pub(crate) rows: Vec<Row>,
    texts: Texts,
    attributes: Attributes,
    attribute_lists: Vec<AttributeId>,
    link_lists: Vec<(TraceId, SpanId)>,
    downsampled: bool,
    pub(crate) lacks_attributes: bool,
    /// See [`Spans::set_incomplete`].
    pub(crate) incomplete: HashSet<StoredKey>,
}

/// A stored span. Texts are numbers for [`Spans::text`].
#[derive(Debug, Clone)]
pub(crate) struct Row {
    pub(crate) trace_id: TraceId,
    pub(crate) span_id: SpanId,
    pub(crate) parent_id: SpanId,
    pub(crate) service: u32,
    pub(crate) name: u32,
    /// The address that it calls, once [`set_addresses`](crate::targets::set_addresses) has run.
    pub(crate) address: Option<u32>,
    pub(crate) kind: Kind,
    pub(crate) failed: bool,
    pub(crate) matched: bool,
    pub(crate) weight: f32,
    pub(crate) start_unix_nano: u64,
    pub(crate) duration_nanos: u64,
    attributes: Range<u32>,
    links: Range<u32>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(crate) enum StoredKey {
    Span(u32),
    Resource(u32),
    Event(u32),
    EventName,
    StatusMessage,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
enum StoredValue {
    Text(u32),
    Int(i64),
    FloatBits(u64),
    Bool(bool),
}

impl Spans {
    /// Begins a table with room for this many spans.
    pub fn with_capacity(spans: usize) -> Self {
        Self { rows: Vec::with_capacity(spans), ..Self::default() }
    }

    fn store_key(&mut self, key: Key<'_>) -> StoredKey {
        match key {
            Key::Span(name) => StoredKey::Span(self.number(name)),
            Key::Resource(name) => StoredKey::Resource(self.number(name)),
            Key::Event(name) => StoredKey::Event(self.number(name)),
            Key::EventName => StoredKey::EventName,
            Key::StatusMessage => StoredKey::StatusMessage,
        }
    }

    /// Returns the id of a key, which can be kept for all values of a column.
    pub fn key_id(&mut self, key: Key<'_>) -> KeyId {
        KeyId(self.store_key(key))
    }

    /// Returns the id of an attribute. Ids of a resource can be kept for all of its spans.
    pub fn attribute(&mut self, key: Key<'_>, value: Value<'_>) -> AttributeId {
        let key = self.key_id(key);
        self.attribute_with(key, value)
    }

    /// Works like [`attribute`](Self::attribute), for a key that has been looked up.
    pub fn attribute_with(&mut self, key: KeyId, value: Value<'_>) -> AttributeId {
        let value = match value {
            Value::Text(text) => {
                StoredValue::Text(self.number(&text[..text.ceil_char_boundary(TEXT_BYTES_MAX)]))
            }
            Value::Int(number) => StoredValue::Int(number),
            Value::Float(number) => StoredValue::FloatBits(number.to_bits()),
            Value::Bool(truth) => StoredValue::Bool(truth),
        };
        AttributeId(self.attributes.number((key.0, value)))
    }

    /// Adds a span.
    pub fn push(&mut self, span: Span<'_, impl ToTextId>) {
        let (attributes, links) = (self.attribute_lists.len(), self.link_lists.len());
        self.attribute_lists.extend_from_slice(span.attributes);
        self.link_lists.extend_from_slice(span.links);
        let service = span.service.id_in(self).0;
        let name = span.name.id_in(self).0;
        self.rows.push(Row {
            trace_id: span.trace_id,
            span_id: span.span_id,
            parent_id: span.parent_id,
            service,
            name,
            address: None,
            kind: span.kind,
            failed: span.failed,
            matched: span.matched,
            weight: span.weight,
            start_unix_nano: span.start_unix_nano,
            duration_nanos: span.duration_nanos,
            attributes: attributes as u32..self.attribute_lists.len() as u32,
            links: links as u32..self.link_lists.len() as u32,
        });
    }

    /// Notes that these are only some of the traces that were asked for.
    pub fn set_downsampled(&mut self) {
        self.downsampled = true;
    }

    /// Notes that only some attributes were read.
    pub fn set_lacks_attributes(&mut self) {
        self.lacks_attributes = true;
    }

    /// Notes that some values of `key` were not read. It is then no evidence, because the spans whose
    /// values were read would seem to differ from the others.
    pub fn set_incomplete(&mut self, key: Key<'_>) {
        let key = self.store_key(key);
        self.incomplete.insert(key);
    }

    /// Returns whether these are only some of the traces that were asked for.
    pub fn is_downsampled(&self) -> bool {
        self.downsampled
    }

    /// Returns the number of spans.
    pub fn len(&self) -> usize {
        self.rows.len()
    }

    /// Returns about how many bytes of memory the table holds.
    pub fn bytes(&self) -> usize {
        // A numbered item is in a list and in a hash table, and both have spare room.
        let numbered = 128 * (self.texts.count() + self.attributes.items.len());
        self.rows.capacity() * size_of::<Row>()
            + self.attribute_lists.capacity() * size_of::<AttributeId>()
            + self.link_lists.capacity() * size_of::<(TraceId, SpanId)>()
            + self.texts.bytes()
            + numbered
    }

    /// Returns whether there is no span.
    pub fn is_empty(&self) -> bool {
        self.rows.is_empty()
    }

    /// Replaces the ids in all span names with a placeholder.
    pub(crate) fn with_folded_names(mut self) -> Self {
        let mut known: Vec<Option<u32>> = vec![None; self.texts.count()];
        for at in 0..self.rows.len() {
            let name = self.rows[at].name;
            let folded = *known[name as usize].get_or_insert_with(|| {
                let folded = crate::names::folded(self.text(name));
                self.number(&folded)
            });
            self.rows[at].name = folded;
        }
        self
    }

    pub(crate) fn attribute_count(&self) -> u32 {
        self.attributes.items.len() as u32
    }

    pub(crate) fn text(&self, number: u32) -> &str {
        self.texts.get(number)
    }

    pub(crate) fn find_text(&self, text: &str) -> Option<u32> {
        self.texts.find(text)
    }

    pub(crate) fn attributes_of(&self, row: &Row) -> &[AttributeId] {
        &self.attribute_lists[row.attributes.start as usize..row.attributes.end as usize]
    }

    pub(crate) fn links_of(&self, row: &Row) -> &[(TraceId, SpanId)] {
        &self.link_lists[row.links.start as usize..row.links.end as usize]
    }

    pub(crate) fn stored_key(&self, id: AttributeId) -> StoredKey {
        self.attributes.items[id.0 as usize].0
    }

    pub(crate) fn key(&self, id: AttributeId) -> Key<'_> {
        self.key_of(self.stored_key(id))
    }

    fn key_of(&self, key: StoredKey) -> Key<'_> {
        match key {
            StoredKey::Span(name) => Key::Span(self.text(name)),
            StoredKey::Resource(name) => Key::Resource(self.text(name)),
            StoredKey::Event(name) => Key::Event(self.text(name)),
            StoredKey::EventName => Key::EventName,
            StoredKey::StatusMessage => Key::StatusMessage,
        }
    }

    pub(crate) fn value(&self, id: AttributeId) -> Value<'_> {
        match self.attributes.items[id.0 as usize].1 {
            StoredValue::Text(text) => Value::Text(self.text(text)),
            StoredValue::Int(number) => Value::Int(number),
            StoredValue::FloatBits(bits) => Value::Float(f64::from_bits(bits)),
            StoredValue::Bool(truth) => Value::Bool(truth),
        }
    }

    pub(crate) fn number(&mut self, text: &str) -> u32 {
        self.texts.number(text)
    }
}
