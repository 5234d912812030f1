//! Gives each distinct attribute a number. Most texts are the value of only one key, so most attributes
//! are found by the number of their text, without hashing.

use hashbrown::HashMap;

use super::{StoredKey, StoredValue};

pub(super) type Attribute = (StoredKey, StoredValue);

#[derive(Debug, Default)]
pub(super) struct Attributes {
    /// By their numbers.
    pub(super) items: Vec<Attribute>,
    /// Per text: the number of the first attribute with this value.
    first_by_text: Vec<Option<u32>>,
    others: HashMap<Attribute, u32>,
}

impl Attributes {
    /// Returns the number of `attribute`, and adds it if it is new.
    pub(super) fn number(&mut self, attribute: Attribute) -> u32 {
        let next = self.items.len() as u32;
        let number = match self.first_with_text(attribute.1, next) {
            Some(first) if first == next || self.items[first as usize].0 == attribute.0 => first,
            _ => *self.others.entry(attribute).or_insert(next),
        };
        if number == next {
            self.items.push(attribute);
        }
        number
    }

    /// If `value` is a text, returns the number of its first attribute. That of a new text is `next`.
    fn first_with_text(&mut self, value: StoredValue, next: u32) -> Option<u32> {
        let StoredValue::Text(text) = value else { return None };
        let text = text as usize;
        if self.first_by_text.len() <= text {
            self.first_by_text.resize(text + 1, None);
        }
        Some(*self.first_by_text[text].get_or_insert(next))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn attributes_that_share_a_key_or_a_value_have_their_own_numbers() {
        let all = [
            (StoredKey::Span(0), StoredValue::Text(5)),
            (StoredKey::Event(0), StoredValue::Text(5)),
            (StoredKey::Span(0), StoredValue::Int(5)),
            (StoredKey::Span(0), StoredValue::Text(2)),
            (StoredKey::EventName, StoredValue::Text(5)),
        ];
        let mut attributes = Attributes::default();
        for _ in 0..2 {
            assert_eq!(all.map(|it| attributes.number(it)), [0, 1, 2, 3, 4]);
        }
        assert_eq!(attributes.items, all);
    }
}
