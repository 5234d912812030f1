//! The distinct names or values that a request has found, and which of them a cut list keeps.
//!
//! No index counts the spans of a value. So a value counts once for each index segment, table of resources
//! and dictionary that has it, and once for each row that was read.

use std::{
    cmp::Reverse,
    collections::{BTreeMap, BTreeSet},
};

use hashbrown::HashMap;
use skein_base::{
    error::Result,
    memory::{Pool, Reservation},
};
use skein_proto::tempo::TagValue;
use skein_query::ValueLimits;
use skein_spans::value::Value;
use skein_summary::names::{Entry, FIELD_VALUES_MAX};

/// The most entries of `known_texts` in [`Found`]. Among more distinct texts, few repeat.
const KNOWN_TEXTS_MAX: usize = 4096;

/// Values that are larger together are not few, whatever their number.
const FEW_VALUES_BYTES_MAX: usize = 4 << 20;

/// The origin of the entries that are added next.
#[derive(Debug, Clone, Copy, Default)]
pub struct Origin {
    /// About the time of its spans.
    pub unix_second: u64,
    /// True for a source that was read, and false for an index segment.
    pub is_read: bool,
}

/// How often and how recently an entry was seen.
#[derive(Debug, Clone, Copy)]
struct Sightings {
    count: u64,
    unix_second: u64,
    /// Orders the entries of the same second. Dictionaries begin with the newest rows, and so tend to
    /// begin with frequent values.
    number: u64,
    is_read: bool,
    text_bytes: usize,
}

/// A number of entries, and the size of their texts.
#[derive(Debug, Clone, Copy, Default)]
struct Amount {
    count: usize,
    text_bytes: usize,
}

impl Amount {
    fn add(&mut self, text_bytes: usize) {
        self.count += 1;
        self.text_bytes += text_bytes;
    }

    fn exceeds(self, limits: ValueLimits) -> bool {
        limits.count_max.is_some_and(|most| self.count > most)
            || limits.bytes_max.is_some_and(|most| self.text_bytes > most)
    }

    /// A field with few values is always read to the end, so that a cut can choose among all.
    fn is_enough(self, limits: ValueLimits) -> bool {
        (self.count > FIELD_VALUES_MAX || self.text_bytes > FEW_VALUES_BYTES_MAX)
            && self.exceeds(limits)
    }
}

/// Distinct names or values, and the memory that they take until they are sent.
pub struct Found {
    /// Each with its position in `sightings`.
    entries: BTreeMap<Entry, usize>,
    sightings: Vec<Sightings>,
    /// Some of the texts in `entries`. Most texts recur in each row group, and this finds them
    /// without a copy.
    known_texts: HashMap<Box<str>, usize>,
    origin: Origin,
    next_number: u64,
    all: Amount,
    /// The entries that were seen in sources that were read.
    read: Amount,
    limits: ValueLimits,
    bytes: usize,
    held: Reservation,
}

impl Found {
    /// Returns an empty set, whose memory is reserved in `pool`.
    pub fn new(limits: ValueLimits, pool: &Pool) -> Self {
        Self {
            entries: BTreeMap::new(),
            sightings: Vec::new(),
            known_texts: HashMap::new(),
            origin: Origin::default(),
            next_number: 0,
            all: Amount::default(),
            read: Amount::default(),
            limits,
            bytes: 0,
            held: Reservation::new("distinct values", pool),
        }
    }

    /// Says where the next entries come from.
    pub fn set_origin(&mut self, origin: Origin) {
        self.origin = origin;
    }

    /// Adds a name or a value. Its memory counts from the next [`reserve`](Self::reserve) on.
    pub fn add(&mut self, entry: Entry) {
        let place = self.place_of(entry);
        self.see(place, 1);
    }

    /// Adds a value that `rows` rows have.
    pub(super) fn note(&mut self, value: &Value, rows: u64) {
        match value {
            Value::Nil => {}
            Value::Array(values) => values.iter().for_each(|value| self.note(value, rows)),
            value => {
                let place = self.place_of((value.type_name(), value.to_string()));
                self.see(place, rows);
            }
        }
    }

    /// Works like [`note`](Self::note) for a text.
    pub(super) fn note_text(&mut self, text: &str, rows: u64) {
        if let Some(&place) = self.known_texts.get(text) {
            return self.see(place, rows);
        }
        let value = Value::from(text);
        let place = self.place_of((value.type_name(), value.to_string()));
        self.see(place, rows);
        if self.known_texts.len() < KNOWN_TEXTS_MAX {
            self.known_texts.insert(text.into(), place);
            self.bytes += size_of::<(Box<str>, usize)>() + text.len();
        }
    }

    fn place_of(&mut self, entry: Entry) -> usize {
        let (text_bytes, next) = (entry.1.len(), self.sightings.len());
        let place = *self.entries.entry(entry).or_insert(next);
        if place == next {
            let (unix_second, number) = (self.origin.unix_second, self.next_number);
            self.sightings.push(Sightings {
                count: 0,
                unix_second,
                number,
                is_read: false,
                text_bytes,
            });
            self.all.add(text_bytes);
            self.bytes += size_of::<(Entry, usize, Sightings, TagValue)>() + text_bytes;
        }
        place
    }

    fn see(&mut self, place: usize, count: u64) {
        let seen = &mut self.sightings[place];
        seen.count += count;
        if self.origin.unix_second > seen.unix_second {
            (seen.unix_second, seen.number) = (self.origin.unix_second, self.next_number);
        }
        if self.origin.is_read && !std::mem::replace(&mut seen.is_read, true) {
            self.read.add(seen.text_bytes);
        }
        self.next_number += 1;
    }

    /// Reserves the memory of all entries. Errors: `Exhausted`.
    pub fn reserve(&self) -> Result<()> {
        self.held.settle(self.bytes)
    }

    /// Returns true if `entry` was found.
    pub fn contains(&self, entry: &Entry) -> bool {
        self.entries.contains_key(entry)
    }

    /// Returns all entries, sorted.
    pub fn entries(&self) -> impl Iterator<Item = &Entry> {
        self.entries.keys()
    }

    /// Returns all entries, sorted.
    pub fn into_entries(self) -> BTreeSet<Entry> {
        self.entries.into_keys().collect()
    }

    /// Returns all entries in the order in which a cut keeps them: in turn the most frequent and the most
    /// recent of those that are left.
    pub fn into_ranked(self) -> Vec<Entry> {
        let seen = self.sightings;
        let mut recent = Vec::from_iter(0..seen.len());
        recent.sort_unstable_by_key(|&at| (Reverse(seen[at].unix_second), seen[at].number));
        let mut frequent = recent.clone();
        frequent.sort_by_key(|&at| Reverse(seen[at].count));
        let mut entries: Vec<Option<Entry>> = vec![None; seen.len()];
        self.entries.into_iter().for_each(|(entry, at)| entries[at] = Some(entry));
        let mut lists = [frequent.into_iter(), recent.into_iter()];
        (0..seen.len())
            .filter_map(|turn| lists[turn % 2].find_map(|at| entries[at].take()))
            .collect()
    }

    /// Returns true if the caller will cut the answer anyway, so that older blocks need not be read.
    pub fn has_enough(&self) -> bool {
        self.all.is_enough(self.limits)
    }

    /// Works like [`has_enough`](Self::has_enough) for the entries of sources alone. Those of index
    /// segments may all be old.
    pub fn has_read_enough(&self) -> bool {
        self.read.is_enough(self.limits)
    }
}

/// Unites lists that are each in the order in which a cut keeps them. The result is in this order too if it
/// exceeds `limits`, and else sorted.
pub(super) fn united(lists: Vec<Vec<TagValue>>, limits: ValueLimits) -> Vec<TagValue> {
    let mut ranked: Vec<(usize, TagValue)> =
        lists.into_iter().flat_map(|list| list.into_iter().enumerate()).collect();
    ranked.sort_by(|(a, one), (b, other)| {
        (&one.r#type, &one.value, a).cmp(&(&other.r#type, &other.value, b))
    });
    ranked.dedup_by(|later, first| later.1 == first.1);
    let mut all = Amount::default();
    ranked.iter().for_each(|(_, value)| all.add(value.value.len()));
    if all.exceeds(limits) {
        ranked.sort_by_key(|(rank, _)| *rank);
    }
    ranked.into_iter().map(|(_, value)| value).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn united_lists_take_turns_only_if_they_will_be_cut() {
        let list = |texts: &str| {
            let value = |text: char| TagValue { r#type: "string".into(), value: text.into() };
            texts.chars().map(value).collect::<Vec<_>>()
        };
        let within = |most: usize| {
            united(
                vec![list("zya"), list("xzb")],
                ValueLimits { count_max: Some(most), bytes_max: None },
            )
        };
        assert_eq!([within(5), within(4)], [list("abxyz"), list("xzyab")]);
    }
}
