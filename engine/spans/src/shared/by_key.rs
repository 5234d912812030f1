//! The attributes of all entries of a table, by key. Each distinct value is parsed once, and
//! an attribute of an entry takes eight bytes.

use hashbrown::HashMap;

use super::{SharedKind, pairs_of, value_of};
use crate::{pool::utf8, value::Value};

#[derive(Debug, Default)]
pub(super) struct AttributesByKey {
    /// For each key the entries that have it, ascending, each with the position of its value. An
    /// entry that repeats the key occurs several times.
    keys: HashMap<Box<str>, Vec<(u32, u32)>>,
    values: Vec<Value>,
}

impl AttributesByKey {
    /// Parses the `messages` of all entries.
    pub(super) fn of<'m>(kind: SharedKind, messages: impl Iterator<Item = &'m [u8]>) -> Self {
        let Self { mut keys, mut values } = Self::default();
        let mut positions: HashMap<Option<&[u8]>, u32> = HashMap::new();
        for (message, entry) in messages.zip(0..) {
            for pair in pairs_of(kind, message) {
                let at = *positions.entry(pair.value).or_insert_with(|| {
                    values.push(value_of(&pair));
                    values.len() as u32 - 1
                });
                if values[at as usize] == Value::Nil {
                    continue;
                }
                let key = utf8(pair.key);
                match keys.get_mut(&*key) {
                    Some(entries) => entries.push((entry, at)),
                    None => drop(keys.insert(key.into(), vec![(entry, at)])),
                }
            }
        }
        keys.values_mut().for_each(Vec::shrink_to_fit);
        values.shrink_to_fit();
        Self { keys, values }
    }

    /// Returns the value of `key` for each of `entries`, which must ascend.
    pub(super) fn values<'a>(
        &'a self,
        key: &str,
        entries: impl Iterator<Item = u32> + 'a,
    ) -> impl Iterator<Item = Value> {
        let mut left = self.keys.get(key).map_or(&[][..], Vec::as_slice);
        let value = move |&(_, at): &(u32, u32)| self.values[at as usize].clone();
        entries.map(move |entry| {
            if left.first().is_some_and(|&(next, _)| next < entry) {
                left = &left[left.partition_point(|&(other, _)| other < entry)..];
            }
            let (own, later) = left.split_at(left.iter().take_while(|it| it.0 == entry).count());
            left = later;
            match own {
                [only] => value(only),
                own => Value::of_key(own.iter().map(value).collect()),
            }
        })
    }

    pub(super) fn memory_bytes(&self) -> usize {
        let keys = self.keys.iter().map(|(key, entries)| key.len() + size_of_val(&**entries));
        let values = self.values.iter().map(|value| size_of::<Value>() + value.text_bytes());
        self.keys.allocation_size() + keys.chain(values).sum::<usize>()
    }
}
