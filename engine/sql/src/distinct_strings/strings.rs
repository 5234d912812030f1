//! [`StringSet`]: distinct strings, numbered from 0. It is also the accumulator of a single group.

use std::{hash::BuildHasher, mem::replace};

use arrow::{
    array::{Array, ArrayAccessor, ArrayRef, AsArray, LargeBinaryArray},
    buffer::OffsetBuffer,
    compute::cast,
    datatypes::DataType,
};
use datafusion::{
    common::{Result, ScalarValue, internal_err, resources_err, utils::SingleRowListArrayBuilder},
    logical_expr::Accumulator,
};
use hashbrown::{DefaultHashBuilder, HashTable};

/// Checks that `count` values fit a state, which is a list with 32-bit offsets.
pub(super) fn check_count(count: usize) -> Result<()> {
    if count > i32::MAX as usize {
        return resources_err!("count(DISTINCT) has too many values: use approx_distinct()");
    }
    Ok(())
}

/// Returns the bytes in a row of an array.
type Reader<'a> = Box<dyn Fn(usize) -> &'a [u8] + 'a>;

fn reader_of(array: &ArrayRef) -> Result<Reader<'_>> {
    fn boxed<'a, T: AsRef<[u8]> + ?Sized + 'a>(
        array: impl ArrayAccessor<Item = &'a T> + 'a,
    ) -> Reader<'a> {
        Box::new(move |row| array.value(row).as_ref())
    }
    Ok(match array.data_type() {
        DataType::Utf8 => boxed(array.as_string::<i32>()),
        DataType::LargeUtf8 => boxed(array.as_string::<i64>()),
        DataType::Utf8View => boxed(array.as_string_view()),
        DataType::Binary => boxed(array.as_binary::<i32>()),
        DataType::LargeBinary => boxed(array.as_binary::<i64>()),
        DataType::BinaryView => boxed(array.as_binary_view()),
        other => return internal_err!("count(DISTINCT) expected strings, not {other}"),
    })
}

#[derive(Debug)]
pub(super) struct StringSet {
    pub(super) kind: DataType,
    bytes: Vec<u8>,
    offsets: Vec<i64>,
    /// The hash and the id of each string. With the hash, the table grows without reading strings.
    ids: HashTable<(u32, u32)>,
    hasher: DefaultHashBuilder,
}

impl StringSet {
    pub(super) fn new(kind: DataType) -> Self {
        let (ids, hasher) = Default::default();
        Self { kind, bytes: Vec::new(), offsets: vec![0], ids, hasher }
    }

    pub(super) fn get(&self, id: u32) -> &[u8] {
        &self.bytes[self.offsets[id as usize] as usize..self.offsets[id as usize + 1] as usize]
    }

    /// Returns the id of `string`, which is added if it is new.
    pub(super) fn insert(&mut self, string: &[u8]) -> u32 {
        // The table uses both the lowest and the highest bits.
        let widened = |hash: u32| u64::from(hash) << 32 | u64::from(hash);
        let hash = self.hasher.hash_one(string) as u32;
        let is_equal = |known: &(u32, u32)| known.0 == hash && self.get(known.1) == string;
        if let Some(&(_, id)) = self.ids.find(widened(hash), is_equal) {
            return id;
        }
        let id = self.ids.len() as u32;
        self.ids.insert_unique(widened(hash), (hash, id), |known| widened(known.0));
        self.bytes.extend_from_slice(string);
        self.offsets.push(self.bytes.len() as i64);
        id
    }

    /// Inserts some rows of `values`, except nulls. `rows` has each row with its group. Calls `found`
    /// with the group, and with the id and the length of the string.
    pub(super) fn insert_rows(
        &mut self,
        values: &ArrayRef,
        rows: impl Iterator<Item = (usize, usize)>,
        mut found: impl FnMut(usize, u32, usize),
    ) -> Result<()> {
        check_count(self.ids.len() + values.len())?;
        let nulls = values.logical_nulls();
        let rows = rows.filter(|&(row, _)| nulls.as_ref().is_none_or(|it| it.is_valid(row)));
        match values.as_any_dictionary_opt() {
            Some(dictionary) if dictionary.values().is_empty() => {}
            Some(dictionary) => {
                let (read, keys) = (reader_of(dictionary.values())?, dictionary.normalized_keys());
                // A window function passes single rows, which must not pay for a large dictionary.
                let mut ids = vec![None; dictionary.values().len().min(keys.len())];
                for (row, group) in rows {
                    let mut insert = || self.insert(read(keys[row]));
                    let id = match ids.get_mut(keys[row]) {
                        Some(id) => *id.get_or_insert_with(insert),
                        None => insert(),
                    };
                    found(group, id, self.get(id).len());
                }
            }
            None => {
                let read = reader_of(values)?;
                for (row, group) in rows {
                    let string = read(row);
                    found(group, self.insert(string), string.len());
                }
            }
        }
        Ok(())
    }

    /// Returns the strings in the order of their ids.
    pub(super) fn into_array(mut self) -> Result<ArrayRef> {
        self.bytes.shrink_to_fit();
        let offsets = OffsetBuffer::new(self.offsets.into());
        let array = LargeBinaryArray::try_new(offsets, self.bytes.into(), None)?;
        // Views can be cast to all six types.
        Ok(cast(&cast(&array, &DataType::BinaryView)?, &self.kind)?)
    }
}

impl Accumulator for StringSet {
    fn update_batch(&mut self, values: &[ArrayRef]) -> Result<()> {
        self.insert_rows(&values[0], (0..values[0].len()).map(|row| (row, 0)), |_, _, _| {})
    }

    fn merge_batch(&mut self, states: &[ArrayRef]) -> Result<()> {
        states[0].as_list::<i32>().iter().flatten().try_for_each(|list| self.update_batch(&[list]))
    }

    fn evaluate(&mut self) -> Result<ScalarValue> {
        Ok((self.ids.len() as i64).into())
    }

    fn state(&mut self) -> Result<Vec<ScalarValue>> {
        let strings = replace(self, Self::new(self.kind.clone())).into_array()?;
        Ok(vec![SingleRowListArrayBuilder::new(strings).build_list_scalar()])
    }

    fn size(&self) -> usize {
        size_of::<Self>()
            + self.bytes.capacity()
            + size_of::<i64>() * self.offsets.capacity()
            + self.ids.allocation_size()
    }
}
