//! Copies spans from one table to another, which numbers its texts and attributes differently.

use std::ops::Range;

use super::{
    AttributeId, Row, SpanId, Spans, StoredKey, StoredValue, TraceId, attributes::Attribute,
};

/// Spans with their own texts and attributes. It has no hash tables, so it is small and quickly made.
#[derive(Debug, Default)]
pub struct Excerpt {
    rows: Vec<Row>,
    joined_texts: String,
    /// The end of each text in `joined_texts`.
    text_ends: Vec<usize>,
    attributes: Vec<Attribute>,
    attribute_lists: Vec<AttributeId>,
    link_lists: Vec<(TraceId, SpanId)>,
}

impl Excerpt {
    /// Returns how many bytes of memory it holds.
    pub fn bytes(&self) -> usize {
        size_of::<Self>()
            + self.rows.capacity() * size_of::<Row>()
            + self.joined_texts.capacity()
            + self.text_ends.capacity() * size_of::<usize>()
            + self.attributes.capacity() * size_of::<Attribute>()
            + self.attribute_lists.capacity() * size_of::<AttributeId>()
            + self.link_lists.capacity() * size_of::<(TraceId, SpanId)>()
    }

    fn text(&self, number: usize) -> &str {
        let start = number.checked_sub(1).map_or(0, |before| self.text_ends[before]);
        &self.joined_texts[start..self.text_ends[number]]
    }
}

/// Makes excerpts. It keeps its working memory, so that one costs only as much as its own spans.
#[derive(Debug, Default)]
pub struct Excerpter {
    texts: SparseSet,
    attributes: SparseSet,
}

impl Excerpter {
    /// Returns the spans of a table from position `first` on.
    pub fn tail(&mut self, spans: &Spans, first: usize) -> Excerpt {
        self.excerpt(spans, spans.rows[first..].to_vec())
    }

    /// `rows` are copies of rows of `spans`.
    fn excerpt(&mut self, spans: &Spans, mut rows: Vec<Row>) -> Excerpt {
        let Self { texts, attributes } = self;
        texts.reset(spans.texts.count());
        attributes.reset(spans.attributes.items.len());
        let mut excerpt = Excerpt::default();
        excerpt.attribute_lists.reserve_exact(rows.iter().map(|row| row.attributes.len()).sum());
        for row in &mut rows {
            let ids = spans.attributes_of(row).iter().map(|id| AttributeId(attributes.place(id.0)));
            row.attributes = extended(&mut excerpt.attribute_lists, ids);
            row.links = extended(&mut excerpt.link_lists, spans.links_of(row).iter().copied());
            row.service = texts.place(row.service);
            row.name = texts.place(row.name);
            row.address = None;
        }
        excerpt.rows = rows;
        excerpt.attributes = (attributes.members.iter())
            .map(|&id| renumbered(spans.attributes.items[id as usize], |text| texts.place(text)))
            .collect();
        excerpt.text_ends.reserve_exact(texts.members.len());
        for &text in &texts.members {
            excerpt.joined_texts.push_str(spans.text(text));
            excerpt.text_ends.push(excerpt.joined_texts.len());
        }
        excerpt.joined_texts.shrink_to_fit();
        excerpt
    }
}

impl Spans {
    /// Adds the spans that `excerpt` has at `places`.
    pub fn add_excerpt(&mut self, excerpt: &Excerpt, places: &[Range<usize>]) {
        let Self { rows, texts, attributes, attribute_lists, link_lists, .. } = self;
        let mut known_texts: Vec<Option<u32>> = vec![None; excerpt.text_ends.len()];
        let mut known_attributes: Vec<Option<u32>> = vec![None; excerpt.attributes.len()];
        let mut text = |number: u32| {
            let number = number as usize;
            *known_texts[number].get_or_insert_with(|| texts.number(excerpt.text(number)))
        };
        for row in places.iter().flat_map(|place| &excerpt.rows[place.clone()]) {
            let ids = part(&excerpt.attribute_lists, &row.attributes).iter().map(|id| {
                let at = id.0 as usize;
                let look_up = || attributes.number(renumbered(excerpt.attributes[at], &mut text));
                AttributeId(*known_attributes[at].get_or_insert_with(look_up))
            });
            let mut copy = row.clone();
            copy.attributes = extended(attribute_lists, ids);
            copy.links =
                extended(link_lists, part(&excerpt.link_lists, &row.links).iter().copied());
            copy.service = text(row.service);
            copy.name = text(row.name);
            rows.push(copy);
        }
    }

    /// Adds the spans of `other` whose trace passes `keep`.
    pub(crate) fn append(&mut self, other: &Self, keep: impl Fn(&TraceId) -> bool) {
        other.incomplete.iter().for_each(|&key| self.set_incomplete(other.key_of(key)));
        let rows = other.rows.iter().filter(|row| keep(&row.trace_id)).cloned().collect();
        let excerpt = Excerpter::default().excerpt(other, rows);
        let all = 0..excerpt.rows.len();
        self.add_excerpt(&excerpt, std::slice::from_ref(&all));
    }
}

/// Numbers in the order of their first use. Emptying the set takes no time.
#[derive(Debug, Default)]
struct SparseSet {
    members: Vec<u32>,
    /// The place of each number in `members`. It is arbitrary for other numbers.
    places: Vec<u32>,
}

impl SparseSet {
    /// Empties the set, and prepares it for the numbers below `end`.
    fn reset(&mut self, end: usize) {
        self.members.clear();
        self.places.resize(end, 0);
    }

    /// Returns the place of `number`, and adds it if it is new.
    fn place(&mut self, number: u32) -> u32 {
        let place = &mut self.places[number as usize];
        if self.members.get(*place as usize) != Some(&number) {
            *place = self.members.len() as u32;
            self.members.push(number);
        }
        *place
    }
}

/// Returns an attribute whose texts have the numbers that `text` gives them.
fn renumbered((key, value): Attribute, mut text: impl FnMut(u32) -> u32) -> Attribute {
    let key = match key {
        StoredKey::Span(name) => StoredKey::Span(text(name)),
        StoredKey::Resource(name) => StoredKey::Resource(text(name)),
        StoredKey::Event(name) => StoredKey::Event(text(name)),
        StoredKey::EventName | StoredKey::StatusMessage => key,
    };
    match value {
        StoredValue::Text(number) => (key, StoredValue::Text(text(number))),
        StoredValue::Int(_) | StoredValue::FloatBits(_) | StoredValue::Bool(_) => (key, value),
    }
}

/// Adds `items` to `list`, and returns their positions.
fn extended<T>(list: &mut Vec<T>, items: impl Iterator<Item = T>) -> Range<u32> {
    let start = list.len() as u32;
    list.extend(items);
    start..list.len() as u32
}

fn part<'a, T>(list: &'a [T], positions: &Range<u32>) -> &'a [T] {
    &list[positions.start as usize..positions.end as usize]
}

#[cfg(test)]
mod tests {
    use skein_traceql::Kind;

    use super::*;
    use crate::spans::{Key, Span, Value};

    fn push(spans: &mut Spans, number: u8) {
        let name = format!("name {}", number % 3);
        let attributes = [
            spans.attribute(Key::Span(&name), Value::Int(number.into())),
            spans.attribute(Key::Resource("zone"), Value::Text(&name)),
            spans.attribute(Key::Event("retry"), Value::Bool(true)),
            spans.attribute(Key::StatusMessage, Value::Text("")),
        ];
        spans.push(Span {
            trace_id: [number; 16],
            span_id: [number; 8],
            parent_id: [0; 8],
            service: "shop",
            name: name.as_str(),
            kind: Kind::Server,
            failed: false,
            start_unix_nano: number.into(),
            duration_nanos: 1,
            attributes: &attributes[..usize::from(number % 5)],
            links: &[([number; 16], [1; 8])][..usize::from(number % 2)],
            matched: false,
            weight: 1.0,
        });
    }

    fn described(spans: &Spans) -> Vec<String> {
        let describe = |row: &Row| {
            let ids = spans.attributes_of(row).iter();
            let attributes: Vec<_> = ids.map(|&id| (spans.key(id), spans.value(id))).collect();
            let texts = [row.service, row.name].map(|number| spans.text(number));
            format!("{:?} {texts:?} {attributes:?} {:?}", row.span_id, spans.links_of(row))
        };
        spans.rows.iter().map(describe).collect()
    }

    #[test]
    fn copied_spans_equal_those_that_are_pushed() {
        let mut excerpter = Excerpter::default();
        let mut source = Spans::default();
        let mut copy = Spans::default();
        push(&mut copy, 99);
        for first in [0, 10] {
            (first..first + 10).for_each(|number| push(&mut source, number));
            copy.add_excerpt(&excerpter.tail(&source, first.into()), &[1..3, 8..10]);
        }
        let mut expected = Spans::default();
        for number in [99, 1, 2, 8, 9, 11, 12, 18, 19] {
            push(&mut expected, number);
        }
        assert_eq!(described(&copy), described(&expected));
        assert_eq!(copy.attribute_lists.len(), expected.attribute_lists.len());
    }
}
