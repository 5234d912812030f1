//! Gives each distinct text a number. Most URLs occur once, so a text has no allocation of its own.

use std::{hash::BuildHasher, ops::Range};

use hashbrown::{DefaultHashBuilder, HashTable};

#[derive(Debug, Default)]
pub(super) struct Texts {
    joined: String,
    /// The place of each text in `joined`, by its number.
    places: Vec<Range<usize>>,
    entries: HashTable<Entry>,
    hasher: DefaultHashBuilder,
}

/// It has the hash, so that the table grows without reading the texts.
#[derive(Debug)]
struct Entry {
    hash: u32,
    number: u32,
}

/// The table uses both the lowest and the highest bits of a hash.
fn widened(hash: u32) -> u64 {
    (u64::from(hash) << 32) | u64::from(hash)
}

impl Texts {
    pub(super) fn count(&self) -> usize {
        self.places.len()
    }

    /// Returns the sum of the lengths of all texts.
    pub(super) fn bytes(&self) -> usize {
        self.joined.len()
    }

    pub(super) fn get(&self, number: u32) -> &str {
        &self.joined[self.places[number as usize].clone()]
    }

    pub(super) fn find(&self, text: &str) -> Option<u32> {
        self.find_hashed(text, self.hash_of(text))
    }

    /// Returns the number of `text`, and adds it if it is new.
    pub(super) fn number(&mut self, text: &str) -> u32 {
        let hash = self.hash_of(text);
        if let Some(number) = self.find_hashed(text, hash) {
            return number;
        }
        let number = self.places.len() as u32;
        let start = self.joined.len();
        self.joined.push_str(text);
        self.places.push(start..self.joined.len());
        self.entries.insert_unique(widened(hash), Entry { hash, number }, |it| widened(it.hash));
        number
    }

    fn hash_of(&self, text: &str) -> u32 {
        self.hasher.hash_one(text) as u32
    }

    fn find_hashed(&self, text: &str, hash: u32) -> Option<u32> {
        let is_same = |entry: &Entry| entry.hash == hash && self.get(entry.number) == text;
        self.entries.find(widened(hash), is_same).map(|entry| entry.number)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn texts_keep_their_numbers_while_the_table_grows() {
        let all: Vec<String> = (0..300).map(|length| "ü".repeat(length)).collect();
        let mut texts = Texts::default();
        for (number, text) in (0_u32..).zip(&all) {
            assert_eq!(texts.find(text), None);
            assert_eq!(texts.number(text), number);
        }
        for (number, text) in (0_u32..).zip(&all) {
            assert_eq!(texts.find(text), Some(number));
            assert_eq!(texts.number(text), number);
            assert_eq!(texts.get(number), text.as_str());
        }
        assert_eq!(texts.count(), 300);
    }
}
