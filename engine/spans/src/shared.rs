//! Tables of resources and scopes. Many spans share a resource and a scope, so each is stored once,
//! as the bytes of the request, and spans refer to it by number.
//!
//! A [`SharedTable`] grows with a builder. A [`SharedSnapshot`] is an immutable copy, which also
//! returns the attributes as values for queries.

mod by_key;

use std::{
    borrow::Cow,
    collections::BTreeSet,
    mem::{Discriminant, discriminant},
    sync::{
        Arc, OnceLock,
        atomic::{AtomicUsize, Ordering::Relaxed},
    },
};

use hashbrown::HashMap;
use memchr::memmem::Finder;
use parking_lot::Mutex;
use skein_proto::otlp::{common::v1::InstrumentationScope, resource::v1::Resource};

use self::by_key::AttributesByKey;
use super::{
    otlp::wire::{AnyValue, Fields, KeyValue, write_bytes_field, write_varint},
    pool::{Pool, utf8},
    value::{Value, value_of_any},
};

/// The kind of message in a table.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum SharedKind {
    /// OTLP `Resource`: attributes in field 1.
    #[default]
    Resource,
    /// OTLP `InstrumentationScope`: name, version and attributes in fields 1 to 3.
    Scope,
}

/// Stores distinct messages together with their schema URL. Equal bytes get equal numbers.
#[derive(Debug)]
pub struct SharedTable {
    kind: SharedKind,
    pool: Pool,
    scratch: Vec<u8>,
    snapshot: Option<Arc<SharedSnapshot>>,
}

impl SharedTable {
    /// Returns an empty table.
    pub fn new(kind: SharedKind) -> Self {
        Self { kind, pool: Pool::default(), scratch: Vec::new(), snapshot: None }
    }

    /// Returns the number of `message` with `schema_url`, and adds the pair if it is new. `message`
    /// is None if the client sent none.
    pub fn intern(&mut self, message: Option<&[u8]>, schema_url: &[u8]) -> u32 {
        self.scratch.clear();
        write_shared(&mut self.scratch, message, schema_url);
        let before = self.pool.len();
        let id = self.pool.intern(&self.scratch);
        if self.pool.len() > before {
            self.snapshot = None;
        }
        id
    }

    /// Returns all entries so far. Cost: copies all entries again if there are new ones.
    pub fn snapshot(&mut self) -> Arc<SharedSnapshot> {
        if let Some(snapshot) = &self.snapshot {
            return snapshot.clone();
        }
        let entries = (0..self.pool.len() as u32).map(|id| Arc::from(self.pool.get(id))).collect();
        let snapshot = Arc::new(SharedSnapshot::new(self.kind, entries));
        self.snapshot = Some(snapshot.clone());
        snapshot
    }
}

/// Writes an entry in the stored form. Field 1 is the message, if the client sent one. Field 2 is
/// the schema URL, if it is not empty. See "Shared tables" in `engine/FORMAT.md`.
fn write_shared(out: &mut Vec<u8>, message: Option<&[u8]>, schema_url: &[u8]) {
    if let Some(message) = message {
        write_bytes_field(out, 1, message);
    }
    if !schema_url.is_empty() {
        write_varint(out, 2 << 3 | 2);
        write_varint(out, schema_url.len() as u64);
        out.extend_from_slice(schema_url);
    }
}

/// The attributes of one entry as values.
pub type Attributes = HashMap<Box<str>, Value, foldhash::fast::FixedState>;

/// How many keys are searched in the messages one by one before all attributes are parsed. Queries
/// mostly need only a few keys.
const SEARCHED_KEYS_MAX: usize = 16;

/// The estimated memory per entry or key besides its bytes.
const ENTRY_BYTES: usize = 64;

/// An immutable table of shared messages.
#[derive(Debug, Default)]
pub struct SharedSnapshot {
    kind: SharedKind,
    entries: Vec<Arc<[u8]>>,
    /// The memory of the entries, and of all that was parsed from them so far.
    bytes: AtomicUsize,
    /// All attributes. Parsed when first needed.
    attributes: OnceLock<AttributesByKey>,
    /// The value of every entry, for the keys that were searched in the messages.
    searched: Mutex<HashMap<Box<str>, Arc<[Value]>>>,
    /// The keys of all entries. Collected when first needed.
    keys: OnceLock<BTreeSet<Box<str>>>,
    /// The name and version of each scope. Parsed when first needed.
    names: OnceLock<Vec<(Value, Value)>>,
    examples: OnceLock<Vec<(Box<str>, Value)>>,
    has_text_services: OnceLock<bool>,
}

impl SharedSnapshot {
    /// Reads entries in the stored form. Corrupt entries become empty messages; the checksums of
    /// stored tables were compared before.
    #[inline]
    pub fn new(kind: SharedKind, entries: Vec<Arc<[u8]>>) -> Self {
        // Open blocks share equal entries.
        let share = |entry: &Arc<[u8]>| {
            size_of_val(entry)
                + (entry.len() + ENTRY_BYTES - size_of_val(entry)) / Arc::strong_count(entry)
        };
        let bytes = AtomicUsize::new(entries.iter().map(share).sum());
        Self { kind, entries, bytes, ..Self::default() }
    }

    fn messages(&self) -> impl Iterator<Item = &[u8]> {
        (0..self.len()).map(|id| self.message(id).unwrap_or_default())
    }

    fn count_bytes(&self, bytes: usize) {
        self.bytes.fetch_add(bytes, Relaxed);
    }

    fn all_attributes(&self) -> &AttributesByKey {
        self.attributes.get_or_init(|| {
            let attributes = AttributesByKey::of(self.kind, self.messages());
            self.count_bytes(attributes.memory_bytes());
            attributes
        })
    }

    fn names(&self) -> &[(Value, Value)] {
        self.names.get_or_init(|| {
            let names: Vec<(Value, Value)> = self.messages().map(scope_names).collect();
            let texts =
                names.iter().map(|(name, version)| name.text_bytes() + version.text_bytes());
            self.count_bytes(size_of_val(&*names) + texts.sum::<usize>());
            names
        })
    }

    /// Returns the value of `key` for every entry. The messages are searched once per key. Returns
    /// None for a new key if all attributes are parsed already or should be.
    fn search(&self, key: &str) -> Option<Arc<[Value]>> {
        let mut searched = self.searched.lock();
        if let Some(values) = searched.get(key) {
            return Some(values.clone());
        }
        if self.attributes.get().is_some() || searched.len() >= SEARCHED_KEYS_MAX {
            return None;
        }
        let wanted = SearchedKey::new(key);
        // Neighbours often have the same text. Sharing it saves memory, and makes searches faster.
        let (mut last, mut text_bytes) = (Value::Nil, key.len());
        let shared = |value: Value| {
            if !matches!(value, Value::String(_)) || value != last {
                text_bytes += value.text_bytes();
                last = value;
            }
            last.clone()
        };
        let found = self.messages().map(|message| attribute_of(self.kind, message, &wanted));
        let values: Arc<[Value]> = found.map(shared).collect();
        self.count_bytes(size_of_val(&*values) + text_bytes);
        searched.insert(key.into(), values.clone());
        Some(values)
    }

    /// Estimates the memory of the table. It grows when queries ask for attributes.
    #[inline]
    pub fn memory_bytes(&self) -> usize {
        self.bytes.load(Relaxed)
    }

    /// Returns the keys for which some entry has a value. Cost: the first call reads all messages.
    pub fn keys(&self) -> &BTreeSet<Box<str>> {
        self.keys.get_or_init(|| {
            let mut keys = BTreeSet::new();
            for pair in self.messages().flat_map(|message| pairs_of(self.kind, message)) {
                let key = utf8(pair.key);
                if !keys.contains(&*key) && value_of(&pair) != Value::Nil {
                    self.count_bytes(key.len() + ENTRY_BYTES);
                    keys.insert(key.into());
                }
            }
            keys
        })
    }

    /// Returns the number of entries.
    #[inline]
    pub fn len(&self) -> usize {
        self.entries.len()
    }

    /// Returns true if the table has no entries.
    #[inline]
    pub fn is_empty(&self) -> bool {
        self.entries.is_empty()
    }

    /// Returns the entries in the stored form.
    #[inline]
    pub fn entries(&self) -> &[Arc<[u8]>] {
        &self.entries
    }

    /// Parses the attributes of entry `id`. The table does not keep them.
    pub fn attributes(&self, id: usize) -> Attributes {
        attributes_of(self.kind, self.message(id).unwrap_or_default())
    }

    /// Returns the key and the `AnyValue` message of each attribute of entry `id`, in the order in
    /// which they were sent. Unlike [`attributes`](Self::attributes), this allocates nothing.
    #[inline]
    pub fn encoded_attributes(&self, id: usize) -> impl Iterator<Item = (Cow<'_, str>, &[u8])> {
        let pairs = pairs_of(self.kind, self.message(id).unwrap_or_default());
        pairs.filter_map(|pair| Some((utf8(pair.key), pair.value?)))
    }

    /// Returns the value of `key` for every entry: `Nil` if the entry lacks the key, all values if
    /// the key was sent more than once.
    pub fn values_of(&self, key: &str) -> Arc<[Value]> {
        let parsed = || self.all_attributes().values(key, 0..self.len() as u32).collect();
        self.search(key).unwrap_or_else(parsed)
    }

    /// Returns the value of `key` for the entries `ids`, which must ascend. Cost: once the table has
    /// been searched or parsed, one look-up per id.
    pub fn values_at(&self, key: &str, ids: &[u32]) -> Arc<[Value]> {
        let ids = ids.iter().copied();
        match self.search(key) {
            Some(all) => {
                ids.map(|id| all.get(id as usize).cloned().unwrap_or(Value::Nil)).collect()
            }
            None => self.all_attributes().values(key, ids).collect(),
        }
    }

    /// Returns one example value per attribute key and type, sorted by key. Keys that were sent
    /// more than once in an entry have an example of their own. Cost: the first call reads all
    /// attributes of all entries.
    pub fn examples(&self) -> &[(Box<str>, Value)] {
        self.examples.get_or_init(|| {
            // Parse one entry at a time, and keep none: a SQL statement asks all its blocks for this.
            let mut known: HashMap<(Box<str>, Discriminant<Value>, bool), Value> = HashMap::new();
            for (key, value) in (0..self.len()).flat_map(|id| self.attributes(id)) {
                let place = (key, discriminant(value.single()), value != *value.single());
                known.entry(place).or_insert(value);
            }
            let mut examples: Vec<(Box<str>, Value)> =
                known.into_iter().map(|((key, ..), value)| (key, value)).collect();
            let bytes =
                examples.iter().map(|(key, value)| ENTRY_BYTES + key.len() + value.text_bytes());
            self.count_bytes(bytes.sum());
            examples.sort_by(|one, other| one.0.cmp(&other.0));
            examples
        })
    }

    /// Returns true if at least one entry has a `service.name`, and every such entry has a single
    /// text for it. Cost: the first call searches all messages.
    pub fn has_text_services(&self) -> bool {
        *self.has_text_services.get_or_init(|| {
            let (key, mut has_text) = (SearchedKey::new("service.name"), false);
            for message in self.messages() {
                // Do not build the texts. A first query asks this of each block that stores no answer.
                let is_text = |pair: KeyValue<'_>| match AnyValue::parse(pair.value?) {
                    Ok(AnyValue::String(_)) => Some(true),
                    _ => (value_of(&pair) != Value::Nil).then_some(false),
                };
                let mut values = key.pairs(self.kind, message).filter_map(is_text);
                match (values.next(), values.next()) {
                    (None, _) => {}
                    (Some(true), None) => has_text = true,
                    _ => return false,
                }
            }
            has_text
        })
    }

    /// Sets the answer of [`has_text_services`](Self::has_text_services), if it was stored with the
    /// table. Then the messages need not be searched.
    #[inline]
    pub fn set_text_services(&self, has_text_services: bool) {
        self.has_text_services.get_or_init(|| has_text_services);
    }

    /// Returns the name of every scope. Scopes without a name give an empty text.
    pub fn scope_names(&self) -> Vec<Value> {
        self.names().iter().map(|(name, _)| name.clone()).collect()
    }

    /// Returns the version of every scope. Scopes without a version give an empty text.
    pub fn scope_versions(&self) -> Vec<Value> {
        self.names().iter().map(|(_, version)| version.clone()).collect()
    }

    /// Returns the message of entry `id` as it was sent, or None if there was none.
    #[inline]
    pub fn message(&self, id: usize) -> Option<&[u8]> {
        split(&self.entries[id]).0
    }

    /// Returns the schema URL of entry `id`.
    pub fn schema_url(&self, id: usize) -> &[u8] {
        split(&self.entries[id]).1
    }

    /// Returns entry `id` as a resource. An unreadable message gives an empty resource.
    #[inline]
    pub fn resource(&self, id: usize) -> Option<Resource> {
        self.message(id).map(|message| prost::Message::decode(message).unwrap_or_default())
    }

    /// Returns entry `id` as a scope. An unreadable message gives an empty scope.
    #[inline]
    pub fn scope(&self, id: usize) -> Option<InstrumentationScope> {
        self.message(id).map(|message| prost::Message::decode(message).unwrap_or_default())
    }
}

/// Returns the message of an entry in the stored form, if there is one, and its schema URL.
pub(super) fn split(entry: &[u8]) -> (Option<&[u8]>, &[u8]) {
    let (mut message, mut schema_url) = (None, &[][..]);
    let mut fields = Fields::new(entry);
    while let Ok(Some((number, field))) = fields.next_field() {
        match (number, field.bytes()) {
            (1, Ok(bytes)) => message = Some(bytes),
            (2, Ok(bytes)) => schema_url = bytes,
            _ => {}
        }
    }
    (message, schema_url)
}

/// Returns the key and the value of each attribute of `message`.
fn pairs_of(kind: SharedKind, message: &[u8]) -> impl Iterator<Item = KeyValue<'_>> {
    let wanted = match kind {
        SharedKind::Resource => 1,
        SharedKind::Scope => 3,
    };
    let mut fields = Fields::new(message);
    let fields = std::iter::from_fn(move || fields.next_field().ok().flatten());
    fields
        .filter(move |(number, _)| *number == wanted)
        .filter_map(|(_, field)| KeyValue::parse(field.bytes().ok()?).ok())
}

fn value_of(pair: &KeyValue<'_>) -> Value {
    pair.value.map_or(Value::Nil, value_of_any)
}

/// The key of an attribute that is looked for in many messages.
struct SearchedKey<'k> {
    key: &'k str,
    finder: Finder<'k>,
    /// Only a key with a replacement character can stand for bytes that are no UTF-8.
    is_replaced: bool,
}

impl<'k> SearchedKey<'k> {
    fn new(key: &'k str) -> Self {
        let is_replaced = key.contains(char::REPLACEMENT_CHARACTER);
        Self { key, finder: Finder::new(key), is_replaced }
    }

    /// Counts the possible positions of the key in `message`. A key follows its length, so the
    /// start of a longer key does not count.
    fn places_in(&self, message: &[u8]) -> usize {
        // A length that is encoded in more bytes than it needs ends with zero.
        let ends_length =
            |&byte: &u8| self.key.len() > 127 || byte == 0 || usize::from(byte) == self.key.len();
        let (mut from, mut places) = (1, 0);
        while let Some(at) = message.get(from..).and_then(|rest| self.finder.find(rest)) {
            places += usize::from(ends_length(&message[from + at - 1]));
            from += at + 1;
        }
        places
    }

    /// Returns the attributes of `message` that have this key.
    fn pairs<'m>(&self, kind: SharedKind, message: &'m [u8]) -> impl Iterator<Item = KeyValue<'m>> {
        let Self { key, is_replaced, .. } = *self;
        // A search of the bytes is much faster than parsing. So count first how often the key can
        // occur, and stop parsing after so many matches. The search cannot find a key with replaced
        // characters, nor an empty key, which protobuf may omit. Then all pairs are parsed.
        let most = if is_replaced || key.is_empty() { usize::MAX } else { self.places_in(message) };
        pairs_of(kind, message)
            .filter(move |pair| {
                pair.key == key.as_bytes() || is_replaced && *utf8(pair.key) == *key
            })
            .take(most)
    }
}

/// Returns the value of one attribute. It is the same as in [`attributes_of`].
fn attribute_of(kind: SharedKind, message: &[u8], key: &SearchedKey<'_>) -> Value {
    let values = key.pairs(kind, message).map(|pair| value_of(&pair));
    let mut values: Vec<Value> = values.filter(|value| *value != Value::Nil).collect();
    match values.len() {
        0 => Value::Nil,
        1 => values.swap_remove(0),
        _ => Value::of_key(values),
    }
}

fn attributes_of(kind: SharedKind, message: &[u8]) -> Attributes {
    let mut attributes = Attributes::default();
    let mut repeated: HashMap<Box<str>, Vec<Value>> = HashMap::new();
    for pair in pairs_of(kind, message) {
        let (key, value) = (utf8(pair.key).into_owned().into_boxed_str(), value_of(&pair));
        match attributes.get(&key) {
            _ if value == Value::Nil => {}
            None => drop(attributes.insert(key, value)),
            Some(first) => repeated.entry(key).or_insert_with(|| vec![first.clone()]).push(value),
        }
    }
    attributes.extend(repeated.into_iter().map(|(key, values)| (key, Value::of_key(values))));
    attributes
}

fn scope_names(message: &[u8]) -> (Value, Value) {
    let (mut name, mut version) = (Value::from(""), Value::from(""));
    let mut fields = Fields::new(message);
    while let Ok(Some((number, field))) = fields.next_field() {
        match (number, field.bytes()) {
            (1, Ok(bytes)) => name = Value::from(&*utf8(bytes)),
            (2, Ok(bytes)) => version = Value::from(&*utf8(bytes)),
            _ => {}
        }
    }
    (name, version)
}

#[cfg(test)]
mod tests {
    use prost::Message;
    use skein_proto::otlp::common::v1::{
        AnyValue, KeyValue,
        any_value::{self, Value::*},
    };

    use super::*;

    #[test]
    fn one_attribute_equals_that_of_the_parsed_message() {
        let pair = |key: &str, value| KeyValue {
            key: key.into(),
            value: Some(AnyValue { value }),
            ..Default::default()
        };
        let text = |text: &str| Some(StringValue(text.into()));
        let long = "a".repeat(200);
        let entries = [
            vec![pair("a", text("x")), pair("b", Some(IntValue(1)))],
            vec![pair("a", text("x")), pair("a", text("y")), pair("b", None)],
            vec![pair("a", None), pair("b", Some(IntValue(2))), pair("a", text("z"))],
            vec![pair("ab", text("a")), pair("", text("x")), pair(&long, text("x"))],
            vec![],
        ];
        let entries = entries.into_iter().map(|attributes| {
            let mut entry = Vec::new();
            let resource = Resource { attributes, ..Default::default() };
            write_shared(&mut entry, Some(&resource.encode_to_vec()), b"");
            Arc::from(entry)
        });
        let table = SharedSnapshot::new(SharedKind::Resource, entries.collect());
        for key in ["a", "b", "c", "ab", "", &long] {
            let searched = table.search(key);
            assert!(searched.is_some(), "{key}");
            let parsed: Vec<Value> = (0..table.len())
                .map(|id| {
                    attributes_of(SharedKind::Resource, table.message(id).unwrap_or_default())
                })
                .map(|attributes| attributes.get(key).cloned().unwrap_or(Value::Nil))
                .collect();
            let all = AttributesByKey::of(SharedKind::Resource, table.messages());
            assert_eq!(all.values(key, 0..5).collect::<Vec<_>>(), parsed, "{key}");
            assert_eq!(all.values(key, 2..4).collect::<Vec<_>>(), parsed[2..4], "{key}");
            assert_eq!(searched, Some(parsed.into()), "{key}");
        }
        (0..100).for_each(|_| drop(table.values_of("a")));
        assert_eq!(
            table.keys().iter().map(|key| &**key).collect::<Vec<_>>(),
            ["", "a", &long, "ab", "b"]
        );
        assert!(!table.examples().is_empty());
        assert!(table.attributes.get().is_none(), "usual questions keep no parsed attributes");

        let table = SharedSnapshot::new(SharedKind::Resource, table.entries().to_vec());
        (0..=SEARCHED_KEYS_MAX).for_each(|key| drop(table.values_of(&key.to_string())));
        assert!(table.attributes.get().is_some(), "after many keys, all attributes are parsed");
        assert_eq!(table.values_of("b")[2], Value::Int(2));
    }

    #[test]
    fn services_are_texts_if_each_has_one_text() {
        let are_texts = |entries: &[&[Option<any_value::Value>]]| {
            let mut table = SharedTable::new(SharedKind::Resource);
            for values in entries {
                let pair = |key: &str, value| KeyValue {
                    key: key.into(),
                    value: Some(AnyValue { value }),
                    ..Default::default()
                };
                let other = pair("old.service.name", Some(IntValue(1)));
                let own = values.iter().map(|value| pair("service.name", value.clone()));
                let attributes = [other].into_iter().chain(own).collect();
                let resource = Resource { attributes, ..Default::default() };
                table.intern(Some(&resource.encode_to_vec()), b"");
            }
            table.snapshot().has_text_services()
        };
        let text = || Some(StringValue("cart".into()));
        assert!(are_texts(&[&[text()], &[], &[None], &[None, text()]]));
        assert!(!are_texts(&[&[], &[None]]));
        assert!(!are_texts(&[&[text()], &[Some(IntValue(1))]]));
        assert!(!are_texts(&[&[text(), text()]]));
    }
}
