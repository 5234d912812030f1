//! [`RestFilter`]: which row groups of a block have a rare attribute, or a certain value of it.
//!
//! Attributes without a column share one column, the rest, which has neither statistics nor a
//! dictionary. Without this filter, a search for such an attribute would read the rest of every row
//! group. The hashes are stored, and must never change. See "index" in `engine/FORMAT.md`.

use skein_base::error::{Error, Result};
use skein_traceql::Static;
use twox_hash::XxHash64;

use super::{
    heap::Reference,
    otlp::wire::{AnyValue, Fields},
    pool::utf8,
    rest_by_key::RestByKey,
    schema::{NestedScope, RestScope},
};

/// A row group has the hashes of at most this many values, and one more for every
/// [`ROWS_PER_VALUE`] rows. So the filter of a large block takes at most a quarter of a byte per
/// span, in the store and in memory.
const VALUES_MIN: usize = 256;
const ROWS_PER_VALUE: usize = 16;

/// The hashes of the keys and values in the rests of spans and events. The default knows nothing,
/// and so rules out nothing.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct RestFilter {
    /// By row group, ascending.
    groups: Vec<Box<[u32]>>,
}

/// The hash of a key, which is the seed for the hashes of its values.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
struct Key(u64);

impl Key {
    fn of(scope: RestScope, key: &str) -> Self {
        Self(XxHash64::oneshot(u64::from(scope == RestScope::Event), key.as_bytes()))
    }

    /// Returns the hash that says that the key occurs.
    fn present(self) -> u32 {
        self.0 as u32
    }

    /// Returns the hash that says that the values of the key were left out.
    fn unlisted(self) -> u32 {
        (self.0 >> 32) as u32
    }

    fn text(self, text: &str) -> u32 {
        XxHash64::oneshot(self.0, text.as_bytes()) as u32
    }

    fn number(self, number: f64) -> u32 {
        // TraceQL compares an integer with a float as floats. Adding zero turns -0.0 into 0.0.
        XxHash64::oneshot(!self.0, &(number + 0.0).to_le_bytes()) as u32
    }

    fn scalar(self, value: AnyValue<'_>) -> Option<u32> {
        match value {
            AnyValue::String(text) => Some(self.text(&utf8(text))),
            AnyValue::Int(number) => Some(self.number(number as f64)),
            AnyValue::Double(number) => Some(self.number(number)),
            _ => None,
        }
    }
}

/// Returns the hash that says that events or links have large values of the key with `hash`.
fn large(scope: NestedScope, hash: u64) -> u32 {
    XxHash64::oneshot(2 + u64::from(scope == NestedScope::Link), &hash.to_le_bytes()) as u32
}

/// The keys and values of one row group, while it is written.
#[derive(Debug, Default)]
pub struct GroupValues {
    /// Each key with the distinct hashes of its values.
    keys: Vec<(Key, Vec<u32>)>,
    /// The keys with a value that is a reference, and so has no hash.
    with_references: Vec<Key>,
    large: Vec<u32>,
}

impl GroupValues {
    /// Adds the [hashes](super::rest_by_key::key_hash) of keys with large values.
    pub fn add_large(&mut self, scope: NestedScope, hashes: &[u64]) {
        self.large.extend(hashes.iter().map(|&hash| large(scope, hash)));
    }

    /// Adds the rest of the spans or of the events.
    pub fn add(&mut self, scope: RestScope, rest: &RestByKey<'_>) {
        let mut hashes = hashbrown::HashSet::<u32, foldhash::fast::FixedState>::default();
        for (key, values) in rest.iter() {
            let key = Key::of(scope, &utf8(key));
            for (_, value) in values {
                match AnyValue::parse(value) {
                    Ok(
                        AnyValue::String(body)
                        | AnyValue::Array(body)
                        | AnyValue::KeyValueList(body)
                        | AnyValue::Bytes(body),
                    ) if Reference::of(body).is_some() => self.with_references.push(key),
                    Ok(AnyValue::Array(elements)) => {
                        let mut elements = Fields::new(elements);
                        while let Ok(Some((_, element))) = elements.next_field() {
                            let element = element.bytes().and_then(AnyValue::parse);
                            hashes.extend(element.ok().and_then(|element| key.scalar(element)));
                        }
                    }
                    value => hashes.extend(value.ok().and_then(|value| key.scalar(value))),
                }
            }
            self.keys.push((key, hashes.drain().collect()));
            hashes.shrink_to(VALUES_MIN);
        }
    }
}

impl RestFilter {
    /// Adds the next row group, which has `rows` rows. If it has too many values, leaves out those
    /// of the keys with the most values.
    pub fn add_group(&mut self, values: GroupValues, rows: usize) {
        let mut keys = values.keys;
        keys.sort_unstable_by_key(|(key, values)| (values.len(), *key));
        let (mut hashes, mut room) = (values.large, VALUES_MIN + rows / ROWS_PER_VALUE);
        hashes.extend(values.with_references.into_iter().map(Key::unlisted));
        for (key, values) in keys {
            if let Some(left) = room.checked_sub(values.len()) {
                room = left;
                hashes.extend(values.into_iter().chain([key.present()]));
            } else {
                hashes.extend([key.present(), key.unlisted()]);
            }
        }
        hashes.sort_unstable();
        hashes.dedup();
        self.groups.push(hashes.into());
    }

    /// Returns false if no span or event of the row group has `key` among its attributes without a
    /// column.
    pub fn may_have(&self, group: usize, scope: RestScope, key: &str) -> bool {
        self.has(group, scope, Key::of(scope, key).present())
    }

    /// Works like [`may_have`](Self::may_have) for the [hash](super::rest_by_key::key_hash) of a span's key.
    pub fn may_have_hash(&self, group: usize, hash: u64) -> bool {
        self.has(group, RestScope::Span, Key(hash).present())
    }

    /// Returns false if no span of the row group has a [reference](super::heap) for the key with `hash`.
    pub fn may_have_reference(&self, group: usize, hash: u64) -> bool {
        self.has(group, RestScope::Span, Key(hash).unlisted())
    }

    /// Returns false if no event or link of the row group has a large value for the key with `hash`.
    pub fn may_have_large(&self, group: usize, scope: NestedScope, hash: u64) -> bool {
        self.groups.get(group).is_some_and(|all| all.binary_search(&large(scope, hash)).is_ok())
    }

    /// Returns false if `key = literal` holds for none of the attributes without a column in the
    /// row group. Each element of a list and each value of a repeated key counts.
    pub fn may_equal(&self, group: usize, scope: RestScope, key: &str, literal: &Static) -> bool {
        let key = Key::of(scope, key);
        let value = match literal {
            Static::String(text) => key.text(text),
            Static::Int(number) | Static::Duration(number) => key.number(*number as f64),
            Static::Float(number) => key.number(*number),
            Static::Nil | Static::Bool(_) | Static::Status(_) | Static::Kind(_) => key.present(),
        };
        let has = |hash| self.has(group, scope, hash);
        has(key.present()) && (has(value) || has(key.unlisted()))
    }

    fn has(&self, group: usize, scope: RestScope, hash: u32) -> bool {
        scope == RestScope::Link
            || self.groups.get(group).is_none_or(|hashes| hashes.binary_search(&hash).is_ok())
    }

    /// Returns true if no row group has a hash.
    pub fn is_empty(&self) -> bool {
        self.groups.iter().all(|hashes| hashes.is_empty())
    }

    /// Returns the memory that the filter takes.
    pub fn memory_bytes(&self) -> usize {
        self.groups.iter().map(|hashes| size_of::<Box<[u32]>>() + size_of_val(&**hashes)).sum()
    }

    /// Returns the filter as a section of the index: for each row group the number of its hashes,
    /// and the hashes.
    pub fn to_bytes(&self) -> Vec<u8> {
        let mut bytes = Vec::new();
        for hashes in &self.groups {
            bytes.extend((hashes.len() as u32).to_le_bytes());
            bytes.extend(hashes.iter().flat_map(|hash| hash.to_le_bytes()));
        }
        bytes
    }

    /// Reads the result of [`to_bytes`](Self::to_bytes). Errors: `Data`.
    pub fn parse(mut bytes: &[u8]) -> Result<Self> {
        let short = || Error::data("the rare attribute filter is truncated");
        let mut groups = Vec::new();
        while !bytes.is_empty() {
            let (count, rest) = bytes.split_first_chunk().ok_or_else(short)?;
            let length = (u32::from_le_bytes(*count) as usize).saturating_mul(size_of::<u32>());
            let (hashes, rest) = rest.split_at_checked(length).ok_or_else(short)?;
            groups
                .push(hashes.as_chunks().0.iter().map(|hash| u32::from_le_bytes(*hash)).collect());
            bytes = rest;
        }
        Ok(Self { groups })
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use prost::Message;

    use super::*;
    use crate::{
        otlp::wire::write_bytes_field,
        schema::RestScope::{Event, Link, Span},
        value::{Value, key_value},
    };

    /// Returns the filter of row groups with these span attributes, as it is read from a block.
    fn filter(groups: &[Vec<(&str, Value)>]) -> RestFilter {
        let mut filter = RestFilter::default();
        for attributes in groups {
            let (mut values, mut rest) = (GroupValues::default(), Vec::new());
            for (key, value) in attributes {
                write_bytes_field(&mut rest, 1, &key_value(key, value).encode_to_vec());
            }
            values.add(Span, &RestByKey::of(&vec![&rest[..]].into()));
            filter.add_group(values, 1);
        }
        RestFilter::parse(&filter.to_bytes()).unwrap()
    }

    #[test]
    fn only_row_groups_with_the_value_may_match() {
        let list = Value::Array(vec!["x".into(), "y".into()].into());
        let filter = filter(&[
            vec![("a", "x".into()), ("a", Value::Int(0))],
            vec![],
            vec![("a", list), ("b", "z".into())],
            vec![("a", Value::Bool(true))],
        ]);
        let groups = |scope, literal: Static| -> Vec<usize> {
            (0..4).filter(|&group| filter.may_equal(group, scope, "a", &literal)).collect()
        };
        let text = |text: &str| Static::String(text.into());
        assert_eq!(groups(Span, text("x")), [0, 2]);
        assert_eq!(groups(Span, text("y")), [2]);
        assert_eq!(groups(Span, text("z")), [0usize; 0]);
        for zero in [Static::Int(0), Static::Float(-0.0), Static::Duration(0)] {
            assert_eq!(groups(Span, zero), [0]);
        }
        assert_eq!(groups(Span, Static::Bool(true)), [0, 2, 3]);
        assert_eq!(groups(Event, text("x")), [0usize; 0]);
        assert_eq!(groups(Link, text("x")), [0, 1, 2, 3]);
        assert_eq!([0, 2].map(|group| filter.may_have(group, Span, "b")), [false, true]);
        assert!(RestFilter::default().may_equal(0, Span, "a", &text("z")), "an older block");
        assert!(RestFilter::parse(&filter.to_bytes()[..9]).is_err());
    }

    #[test]
    fn a_key_with_too_many_values_may_have_any_and_leaves_room_for_the_others() {
        let many = (0..10_000).map(|number| ("many", Value::Int(number)));
        let filter = filter(&[many.chain([("few", Value::Int(1))]).collect()]);
        assert!(filter.memory_bytes() < 100);
        let may = |key, number| filter.may_equal(0, Span, key, &Static::Int(number));
        assert_eq!([may("many", 9_999), may("few", 1), may("few", 2)], [true, true, false]);
    }
}
