//! Encodes dictionary columns and columns of small integers as Parquet dictionary chunks.
//!
//! The library hashes and compares each string although it has a key, and spends time on each null.
//! Most columns of a block are sparse dictionaries.

use arrow::{
    array::{Array, ArrowPrimitiveType, AsArray, PrimitiveArray, StringArray},
    buffer::BooleanBuffer,
    datatypes::{Int32Type, Int64Type},
};
use bytes::Bytes;
use hashbrown::HashSet;
use parquet::{
    basic::{Compression, Encoding, PageType},
    column::{
        page::{CompressedPage, Page, PageWriter},
        writer::ColumnCloseResult,
    },
    data_type::ByteArray,
    errors::Result,
    file::{
        metadata::{ColumnChunkMetaData, PageEncodingStats},
        properties::{EnabledStatistics, WriterProperties},
        statistics::{Statistics, ValueStatistics},
        writer::{SerializedPageWriter, TrackedWrite},
    },
    schema::types::ColumnDescPtr,
};
use zstd::bulk::Compressor;

use super::runs::{WIDTH_MAX, write_bits, write_bytes, write_codes};

/// Statistics have at most this many bytes of a string.
const BOUND_BYTES: usize = 64;

/// Codes of at least this many bits get whole bytes. zstd finds repeats and frequent values only in those.
const WHOLE_BYTES_WIDTH_MIN: usize = 5;

/// Numbers in the form of codes, which are counted in order of first use.
struct Coded {
    codes: Vec<u16>,
    /// The number of each code.
    distinct: Vec<i64>,
    smallest: i64,
    largest: i64,
}

impl Coded {
    /// Returns None if there are no numbers, or if they are too far apart for a look-up table.
    fn of<T: ArrowPrimitiveType<Native: Into<i64>>>(array: &PrimitiveArray<T>) -> Option<Self> {
        let mut numbers: Vec<i64> = Vec::with_capacity(array.len() - array.null_count());
        let number = |row: usize| -> i64 { array.values()[row].into() };
        match array.nulls() {
            Some(nulls) => numbers.extend(nulls.valid_indices().map(number)),
            None => numbers.extend((0..array.len()).map(number)),
        }
        let (smallest, largest) = (numbers.iter().copied().min()?, numbers.iter().copied().max()?);
        let last = u16::try_from(largest.abs_diff(smallest)).ok()?;
        let (mut known, mut distinct) = (vec![None::<u16>; usize::from(last) + 1], Vec::new());
        let code_of = |&number: &i64| {
            *known[(number - smallest) as usize].get_or_insert_with(|| {
                distinct.push(number);
                (distinct.len() - 1) as u16
            })
        };
        let codes = numbers.iter().map(code_of).collect();
        Some(Self { codes, distinct, smallest, largest })
    }

    /// Returns the data page of `array` before compression.
    fn page(&self, array: &dyn Array, is_nullable: bool) -> Vec<u8> {
        let mut page = Vec::new();
        if is_nullable {
            let all = || BooleanBuffer::new_set(array.len());
            page.extend([0_u8; 4]);
            write_bits(&mut page, &array.nulls().map_or_else(all, |it| it.inner().clone()));
            let length = page.len() as u32 - 4;
            page[..4].copy_from_slice(&length.to_le_bytes());
        }
        let width = self.distinct.len().next_power_of_two().ilog2() as usize;
        if width < WHOLE_BYTES_WIDTH_MIN {
            page.push(width as u8);
            write_codes(&mut page, &self.codes, width);
        } else {
            page.push(width.next_multiple_of(8) as u8);
            write_bytes(&mut page, &self.codes, width > 8);
        }
        page
    }
}

/// The content of a column chunk.
struct Content {
    coded: Coded,
    /// The dictionary page before compression.
    dictionary: Vec<u8>,
    statistics: Statistics,
    /// The size of all strings, if the column has strings.
    text_bytes: Option<i64>,
}

impl Content {
    fn of(array: &dyn Array) -> Option<Self> {
        fn signed<T>(min: T, max: T, nulls: u64) -> ValueStatistics<T> {
            ValueStatistics::new(Some(min), Some(max), None, Some(nulls), false)
                .with_backwards_compatible_min_max(true)
        }
        let nulls = array.null_count() as u64;
        if let Some(ints) = array.as_primitive_opt::<Int32Type>() {
            let coded = Coded::of(ints)?;
            let dictionary =
                coded.distinct.iter().flat_map(|&it| (it as i32).to_le_bytes()).collect();
            let statistics =
                Statistics::Int32(signed(coded.smallest as i32, coded.largest as i32, nulls));
            Some(Self { coded, dictionary, statistics, text_bytes: None })
        } else if let Some(ints) = array.as_primitive_opt::<Int64Type>() {
            let coded = Coded::of(ints)?;
            let dictionary = coded.distinct.iter().flat_map(|it| it.to_le_bytes()).collect();
            let statistics = Statistics::Int64(signed(coded.smallest, coded.largest, nulls));
            Some(Self { coded, dictionary, statistics, text_bytes: None })
        } else {
            let texts = array.as_dictionary_opt::<Int32Type>()?;
            let values = texts.values().as_string_opt::<i32>().filter(|it| it.null_count() == 0)?;
            Self::of_texts(Coded::of(texts.keys())?, values, nulls)
        }
    }

    fn of_texts(coded: Coded, values: &StringArray, nulls: u64) -> Option<Self> {
        let texts: Vec<&[u8]> =
            coded.distinct.iter().map(|&key| values.value(key as usize).as_bytes()).collect();
        // Two encodings of a list have the same text, and some readers need distinct entries.
        if texts.iter().collect::<HashSet<_>>().len() < texts.len() {
            return None;
        }
        let (min, max) = (*texts.iter().min()?, *texts.iter().max()?);
        let statistics = ValueStatistics::new(
            Some(bound(min, 0)?),
            Some(bound(max, 1)?),
            None,
            Some(nulls),
            false,
        )
        .with_min_is_exact(min.len() <= BOUND_BYTES)
        .with_max_is_exact(max.len() <= BOUND_BYTES);
        let mut dictionary: Vec<u8> = Vec::new();
        for text in &texts {
            dictionary.extend((text.len() as u32).to_le_bytes());
            dictionary.extend_from_slice(text);
        }
        let text_bytes: i64 =
            coded.codes.iter().map(|&code| texts[usize::from(code)].len() as i64).sum();
        Some(Self {
            coded,
            dictionary,
            statistics: Statistics::ByteArray(statistics),
            text_bytes: Some(text_bytes),
        })
    }
}

/// Returns `text` for statistics. If it is cut, its last byte grows by `increment`. Returns None if that
/// might not leave UTF-8.
fn bound(text: &[u8], increment: u8) -> Option<ByteArray> {
    let mut bytes = text[..text.len().min(BOUND_BYTES)].to_vec();
    if text.len() > BOUND_BYTES {
        *bytes.last_mut().filter(|last| **last < 0x7f)? += increment;
    }
    Some(bytes.into())
}

/// Encodes the chunks of one file.
pub(super) struct DictionaryEncoder<'a> {
    properties: &'a WriterProperties,
    compressor: Compressor<'static>,
}

impl<'a> DictionaryEncoder<'a> {
    pub(super) fn new(properties: &'a WriterProperties) -> Self {
        Self { properties, compressor: Compressor::default() }
    }

    /// Returns the pages of `array` and their description. Returns None for a chunk that is left to the
    /// library, such as one with a bloom filter or several data pages. Errors: those of the compressor.
    pub(super) fn encode(
        &mut self,
        column: ColumnDescPtr,
        array: &dyn Array,
    ) -> Result<Option<(Bytes, ColumnCloseResult)>> {
        let (properties, path) = (self.properties, column.path());
        let Compression::ZSTD(level) = properties.compression(path) else { return Ok(None) };
        if !properties.dictionary_enabled(path)
            || properties.statistics_enabled(path) != EnabledStatistics::Chunk
            || properties.bloom_filter_properties(path).is_some()
            || array.len() * WIDTH_MAX / 8 > properties.column_data_page_size_limit(path)
        {
            return Ok(None);
        }
        let fits =
            |it: &Content| it.dictionary.len() < properties.column_dictionary_page_size_limit(path);
        let Some(content) = Content::of(array).filter(fits) else { return Ok(None) };
        self.compressor.set_compression_level(level.compression_level())?;
        self.write(column, array, content).map(Some)
    }

    fn write(
        &mut self,
        column: ColumnDescPtr,
        array: &dyn Array,
        content: Content,
    ) -> Result<(Bytes, ColumnCloseResult)> {
        let Content { coded, dictionary, statistics, text_bytes } = content;
        let is_nullable = column.max_def_level() > 0;
        let (data, mut sink) =
            (coded.page(array, is_nullable), TrackedWrite::new(Vec::<u8>::new()));
        let page = Page::DictionaryPage {
            buf: self.compressor.compress(&dictionary)?.into(),
            num_values: coded.distinct.len() as u32,
            encoding: Encoding::PLAIN,
            is_sorted: false,
        };
        let first = SerializedPageWriter::new(&mut sink)
            .write_page(CompressedPage::new(page, dictionary.len()))?;
        let page = Page::DataPage {
            buf: self.compressor.compress(&data)?.into(),
            num_values: array.len() as u32,
            encoding: Encoding::RLE_DICTIONARY,
            def_level_encoding: Encoding::RLE,
            rep_level_encoding: Encoding::RLE,
            statistics: None,
        };
        let second = SerializedPageWriter::new(&mut sink)
            .write_page(CompressedPage::new(page, data.len()))?;
        let bytes = Bytes::from(sink.into_inner()?);
        let one = |page_type, encoding| PageEncodingStats { page_type, encoding, count: 1 };
        let levels = vec![array.null_count() as i64, coded.codes.len() as i64];
        let compression = self.properties.compression(column.path());
        let metadata = ColumnChunkMetaData::builder(column)
            .set_compression(compression)
            .set_encodings(vec![Encoding::PLAIN, Encoding::RLE, Encoding::RLE_DICTIONARY])
            .set_page_encoding_stats(vec![
                one(PageType::DICTIONARY_PAGE, Encoding::PLAIN),
                one(PageType::DATA_PAGE, Encoding::RLE_DICTIONARY),
            ])
            .set_total_compressed_size(bytes.len() as i64)
            .set_total_uncompressed_size(
                (first.uncompressed_size + second.uncompressed_size) as i64,
            )
            .set_num_values(array.len() as i64)
            .set_dictionary_page_offset(Some(0))
            .set_data_page_offset(second.offset as i64)
            .set_statistics(statistics)
            .set_unencoded_byte_array_data_bytes(text_bytes)
            .set_definition_level_histogram(is_nullable.then(|| levels.into()))
            .build()?;
        let closed = ColumnCloseResult {
            bytes_written: bytes.len() as u64,
            rows_written: array.len() as u64,
            metadata,
            bloom_filter: None,
            column_index: None,
            offset_index: None,
        };
        Ok((bytes, closed))
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use std::sync::Arc;

    use arrow::{
        array::{ArrayRef, DictionaryArray, Int32Array, Int64Array},
        record_batch::RecordBatch,
    };
    use parquet::{
        arrow::{ArrowWriter, arrow_reader::ParquetRecordBatchReader},
        file::writer::SerializedFileWriter,
    };
    use skein_testkit::random::Random;

    use super::*;

    /// Returns false if the chunk is left to the library.
    fn compare_with_library(array: ArrayRef, is_nullable: bool) -> bool {
        let properties = WriterProperties::builder()
            .set_compression(super::super::zstd(1))
            .set_statistics_enabled(EnabledStatistics::Chunk)
            .set_data_page_row_count_limit(usize::MAX)
            .build();
        let batch =
            RecordBatch::try_from_iter_with_nullable([("a", array.clone(), is_nullable)]).unwrap();
        let mut file = Vec::<u8>::new();
        let mut writer =
            ArrowWriter::try_new(&mut file, batch.schema(), Some(properties.clone())).unwrap();
        writer.write(&batch).unwrap();
        let footer = writer.close().unwrap();
        let expected = footer.row_group(0).column(0);
        let encoded =
            DictionaryEncoder::new(&properties).encode(expected.column_descr_ptr(), &*array);
        let Some((bytes, closed)) = encoded.unwrap() else { return false };
        assert_eq!(closed.metadata.statistics(), expected.statistics());
        if Content::of(&*array).unwrap().coded.distinct.len() <= 1 << (WHOLE_BYTES_WIDTH_MIN - 1) {
            let (start, length) = expected.byte_range();
            assert_eq!(bytes[..], file[start as usize..(start + length) as usize], "{array:?}");
            assert_eq!(closed.metadata.uncompressed_size(), expected.uncompressed_size());
        }
        let (schema, mut own) =
            (footer.file_metadata().schema_descr().root_schema_ptr(), Vec::new());
        let mut writer = SerializedFileWriter::new(&mut own, schema, Arc::new(properties)).unwrap();
        let mut group = writer.next_row_group().unwrap();
        group.append_column(&bytes, closed).unwrap();
        group.close().unwrap();
        writer.close().unwrap();
        let read = |file: Vec<u8>| {
            let mut batches =
                ParquetRecordBatchReader::try_new(Bytes::from(file), 1 << 17).unwrap();
            let column = batches.next().unwrap().unwrap().column(0).clone();
            arrow::compute::cast(&column, &arrow::datatypes::DataType::Utf8).unwrap()
        };
        assert_eq!(read(own).as_string::<i32>(), read(file).as_string::<i32>());
        true
    }

    #[test]
    fn chunks_read_as_those_of_the_library() {
        assert!(compare_with_library(Arc::new(Int32Array::from_iter_values(0..65_536)), false));
        let mut random = Random::new(1);
        let texts = (0..600_usize).map(|it| format!("{it}{}", "x".repeat(it % 90)));
        let texts: ArrayRef = Arc::new(StringArray::from_iter_values(texts));
        for _ in 0..200 {
            let rows: usize = random.pick(&[1, 7, 8, 9, 64, 504, 507, 1_500]);
            let values: Vec<i32> = (0..random.pick(&[1, 2, 3, 16, 17, 256, 600])).collect();
            let (is_nullable, has_runs) = (!random.one_in(3), random.one_in(2));
            let mut keys = vec![Some(random.pick(&values))];
            while keys.len() < rows {
                let key = (!is_nullable || random.one_in(2)).then(|| random.pick(&values));
                let length: usize =
                    if has_runs { random.pick(&[1, 1, 7, 8, 15, 56, 130]) } else { 1 };
                keys.resize(rows.min(keys.len() + length), key);
            }
            let wide: Int64Array =
                keys.iter().map(|key| key.map(|it| i64::MIN + i64::from(it))).collect();
            let keys = Int32Array::from(keys);
            let coded = DictionaryArray::new(keys.clone(), texts.clone());
            let arrays: [ArrayRef; 3] = [Arc::new(keys), Arc::new(wide), Arc::new(coded)];
            assert!(arrays.into_iter().all(|array| compare_with_library(array, is_nullable)));
        }
    }

    #[test]
    fn unusual_chunks_are_left_to_the_library() {
        for numbers in
            [vec![None], vec![Some(i64::MIN), Some(i64::MAX)], vec![Some(0), Some(65_536)]]
        {
            assert!(!compare_with_library(Arc::new(Int64Array::from(numbers)), true));
        }
        let twice = DictionaryArray::new(
            Int32Array::from(vec![0, 1]),
            Arc::new(StringArray::from(vec!["a", "a"])),
        );
        assert!(!compare_with_library(Arc::new(twice), true));
        for text in ["é".repeat(40), "x".repeat(1 << 20)] {
            let texts: DictionaryArray<Int32Type> = [text.as_str()].into_iter().collect();
            assert!(!compare_with_library(Arc::new(texts), true));
        }
    }
}
