//! [`KeySet`]: the rare attribute keys of an open block. A block may have tens of thousands.

/// Distinct keys in two allocations.
#[derive(Debug, Clone, Default, Eq)]
pub struct KeySet {
    text: Box<str>,
    /// The start and the end of each key in `text`, by ascending key.
    places: Box<[(u32, u32)]>,
}

impl KeySet {
    fn key(&self, &(start, end): &(u32, u32)) -> &str {
        &self.text[start as usize..end as usize]
    }

    /// Returns the keys in ascending order.
    pub fn iter(&self) -> impl Iterator<Item = &str> {
        self.places.iter().map(|place| self.key(place))
    }

    /// Returns true if `key` is in the set.
    pub fn contains(&self, key: &str) -> bool {
        self.places.binary_search_by(|place| self.key(place).cmp(key)).is_ok()
    }

    /// Returns true if there are no keys.
    pub fn is_empty(&self) -> bool {
        self.places.is_empty()
    }

    pub(super) fn memory_bytes(&self) -> usize {
        self.text.len() + size_of_val(&*self.places)
    }
}

impl PartialEq for KeySet {
    fn eq(&self, other: &Self) -> bool {
        self.iter().eq(other.iter())
    }
}

impl<K: AsRef<str>> FromIterator<K> for KeySet {
    fn from_iter<I: IntoIterator<Item = K>>(keys: I) -> Self {
        let (mut text, mut places) = (String::new(), Vec::new());
        for key in keys {
            let start = text.len() as u32;
            text.push_str(key.as_ref());
            places.push((start, text.len() as u32));
        }
        let set = Self { text: text.into(), places: Box::default() };
        places.sort_by_key(|place| set.key(place));
        places.dedup_by(|one, other| set.key(one) == set.key(other));
        Self { places: places.into(), ..set }
    }
}
