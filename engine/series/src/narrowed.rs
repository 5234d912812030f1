//! Keeps a column of integers or dictionary keys in fewer bytes, by frame-of-reference encoding.
//!
//! Each chunk of values has its minimum, and the distances from it in as many bytes as the largest
//! needs. Times and durations have no repeats that zstd could find, and this is little more than a copy.

use std::sync::Arc;

use arrow::{
    array::{Array, ArrayData, ArrayRef, AsArray, DictionaryArray, Int32Array, make_array},
    buffer::{Buffer, NullBuffer},
    datatypes::{DataType, Int32Type},
};
use skein_base::error::Result;

/// An outlier widens only this many values.
const CHUNK_VALUES: usize = 256;
const WORD_BYTES: usize = size_of::<u64>();

/// An array of 64-bit integers, or a dictionary with 32-bit keys.
#[derive(Debug)]
pub(crate) struct NarrowedArray {
    data_type: DataType,
    nulls: Option<NullBuffer>,
    integers: Integers,
    /// The values of a dictionary.
    values: Option<ArrayRef>,
}

impl NarrowedArray {
    /// Returns None for other types, and for an array of one chunk, which would gain little. The result
    /// shares the values of a dictionary, and no other memory.
    pub(crate) fn of(array: &ArrayRef) -> Option<Self> {
        if array.len() <= CHUNK_VALUES {
            return None;
        }
        let (integers, values) = match array.data_type() {
            DataType::Int64 | DataType::UInt64 | DataType::Timestamp(..) => {
                let data = array.to_data();
                (Integers::of(&data.buffer::<i64>(0)[..array.len()]), None)
            }
            _ => {
                let dictionary = array.as_dictionary_opt::<Int32Type>()?;
                let keys: &[i32] = dictionary.keys().values();
                (Integers::of(keys), Some(dictionary.values().clone()))
            }
        };
        let nulls = array.nulls().filter(|it| it.null_count() > 0).map(|it| it.iter().collect());
        Some(Self { data_type: array.data_type().clone(), nulls, integers, values })
    }

    /// Returns the original array. Errors: `Internal`.
    pub(crate) fn widen(&self) -> Result<ArrayRef> {
        if let Some(values) = &self.values {
            let keys = self.integers.to_vec(|key| key as i32);
            let keys = Int32Array::new(keys.into(), self.nulls.clone());
            return Ok(Arc::new(DictionaryArray::try_new(keys, values.clone())?));
        }
        let data = ArrayData::builder(self.data_type.clone())
            .len(self.integers.count)
            .nulls(self.nulls.clone())
            .add_buffer(Buffer::from_vec(self.integers.to_vec(|number| number)));
        Ok(make_array(data.build()?))
    }

    pub(crate) fn memory_bytes(&self) -> usize {
        size_of::<Self>()
            + self.nulls.as_ref().map_or(0, |it| it.buffer().capacity())
            + size_of_val(&*self.integers.chunks)
            + self.integers.distances.len()
            + self.values.as_ref().map_or(0, |it| it.get_array_memory_size())
    }
}

#[derive(Debug)]
struct Integers {
    count: usize,
    chunks: Box<[Chunk]>,
    /// Little-endian, and followed by a word of padding, so that each can be read as a whole word.
    distances: Box<[u8]>,
}

#[derive(Debug)]
struct Chunk {
    least: i64,
    /// The bytes of each distance, from 1 to 8.
    width: usize,
}

impl Chunk {
    fn of<T: Copy + Ord + Into<i64>>(values: &[T]) -> Self {
        let widen = |(least, greatest): (T, T), &value: &T| (least.min(value), greatest.max(value));
        let (least, greatest) = values.iter().fold((values[0], values[0]), widen);
        let least: i64 = least.into();
        let range = least.abs_diff(greatest.into());
        Self { least, width: (range | 1).ilog2() as usize / 8 + 1 }
    }
}

impl Integers {
    fn of<T: Copy + Ord + Into<i64>>(values: &[T]) -> Self {
        let chunks: Box<[Chunk]> = values.chunks(CHUNK_VALUES).map(Chunk::of).collect();
        let parts = || chunks.iter().zip(values.chunks(CHUNK_VALUES));
        let bytes: usize = parts().map(|(chunk, own)| chunk.width * own.len()).sum();
        let mut distances = vec![0_u8; bytes + WORD_BYTES];
        let mut at = 0;
        for (chunk, own) in parts() {
            for &value in own {
                let value: i64 = value.into();
                // The next distance overwrites the bytes beyond the width.
                let word = value.wrapping_sub(chunk.least).to_le_bytes();
                distances[at..at + WORD_BYTES].copy_from_slice(&word);
                at += chunk.width;
            }
        }
        Self { count: values.len(), chunks, distances: distances.into() }
    }

    fn to_vec<T>(&self, convert: impl Fn(i64) -> T) -> Vec<T> {
        let mut values = Vec::with_capacity(self.count);
        let mut rest = &*self.distances;
        for chunk in &self.chunks {
            let count = CHUNK_VALUES.min(self.count - values.len());
            let mask = u64::MAX >> (8 * (WORD_BYTES - chunk.width));
            values.extend((0..count).map(|at| {
                let word = rest[at * chunk.width..].first_chunk().expect("padding follows");
                convert(chunk.least.wrapping_add((u64::from_le_bytes(*word) & mask) as i64))
            }));
            rest = &rest[count * chunk.width..];
        }
        values
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use arrow::array::{Int64Array, TimestampNanosecondArray, UInt64Array};

    use super::*;

    #[test]
    fn arrays_of_every_width_come_back_as_they_were() {
        for bits in 0..64 {
            let number = |row: u64| row.wrapping_mul(0x9e37_79b9_7f4a_7c15) >> bits;
            let signed = || (0..700).map(|row| (number(row) as i64).wrapping_sub(9));
            let with_nulls: Int64Array = signed().map(|it| (it % 5 != 0).then_some(it)).collect();
            let names: DictionaryArray<Int32Type> =
                (0..700).map(|row| ["a", "", "b"].get(number(row) as usize % 4).copied()).collect();
            let arrays: [ArrayRef; 4] = [
                Arc::new(with_nulls),
                Arc::new(UInt64Array::from_iter_values((0..700).map(number))),
                Arc::new(TimestampNanosecondArray::from_iter_values(signed()).with_timezone("UTC")),
                Arc::new(names),
            ];
            for array in arrays.iter().flat_map(|it| [it.clone(), it.slice(3, 512)]) {
                assert_eq!(&NarrowedArray::of(&array).unwrap().widen().unwrap(), &array);
            }
        }
    }

    #[test]
    fn an_outlier_widens_only_its_chunk() {
        let number = |row: i64| if row == 5 { i64::MIN } else { (1 << 60) + row * 100 };
        let numbers: Vec<i64> = (0..10 * CHUNK_VALUES as i64).map(number).collect();
        assert_eq!(Integers::of(&numbers).distances.len(), (8 + 9 * 2) * CHUNK_VALUES + WORD_BYTES);
    }
}
