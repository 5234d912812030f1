//! [`Chunk`]: the place and the statistics of one leaf column in one row group.
//!
//! The Parquet library's description of a chunk is several times as large, and has allocations of
//! its own. An open block keeps one per column and row group.

use std::ops::{Range, RangeInclusive};

use parquet::{
    basic::{Compression, Encoding, EncodingMask},
    errors::{ParquetError, Result},
    file::{metadata::ColumnChunkMetaData, statistics::Statistics},
    schema::types::ColumnDescPtr,
};

/// A chunk of a data file.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct Chunk {
    /// The position of the first page in the file.
    pub(super) start: u64,
    /// The size of all pages in the file.
    pub(super) bytes: u64,
    /// The size of all pages after decompression.
    pub(super) unpacked_bytes: u64,
    /// The number of entries, nulls and empty lists included.
    pub(super) entries: u64,
    /// The number of entries without a value, if the statistics have it.
    pub(super) nulls: Option<u64>,
    /// The size of the dictionary page, which is the first page. 0 if there is none.
    pub(super) dictionary_bytes: u64,
    /// True if the pages are compressed with zstd.
    pub(super) is_compressed: bool,
    /// Bit `n` is set if a data page has Parquet's encoding number `n`. 0 if this is not known.
    page_encodings: i32,
    /// The smallest number of an integer column, if the statistics have it.
    smallest: Option<i64>,
    /// The largest number, likewise.
    largest: Option<i64>,
    /// The position of the bloom filter in the file.
    bloom_start: u64,
    /// The size of the bloom filter. 0 if there is none.
    bloom_bytes: u32,
}

impl Chunk {
    /// Takes the facts of a chunk from a footer. Errors: negative sizes, and a compression that
    /// blocks do not have.
    pub(super) fn of(described: &ColumnChunkMetaData) -> Result<Self> {
        let is_compressed = match described.compression() {
            Compression::ZSTD(_) => true,
            Compression::UNCOMPRESSED => false,
            other => return Err(ParquetError::NYI(format!("unsupported page encoding {other}"))),
        };
        let data_start = described.data_page_offset();
        let start = described.dictionary_page_offset().unwrap_or(data_start);
        let (smallest, largest) = match described.statistics() {
            Some(Statistics::Int32(numbers)) => {
                (numbers.min_opt().map(|&n| n.into()), numbers.max_opt().map(|&n| n.into()))
            }
            Some(Statistics::Int64(numbers)) => {
                (numbers.min_opt().copied(), numbers.max_opt().copied())
            }
            _ => (None, None),
        };
        let bloom = described.bloom_filter_offset().zip(described.bloom_filter_length());
        let (bloom_start, bloom_bytes) = bloom.unwrap_or_default();
        Ok(Self {
            start: start.try_into()?,
            bytes: described.compressed_size().try_into()?,
            unpacked_bytes: described.uncompressed_size().try_into()?,
            entries: described.num_values().try_into()?,
            nulls: described.statistics().and_then(Statistics::null_count_opt),
            dictionary_bytes: data_start.saturating_sub(start).try_into()?,
            is_compressed,
            page_encodings: described.page_encoding_stats_mask().map_or(0, EncodingMask::as_i32),
            smallest,
            largest,
            bloom_start: bloom_start.try_into()?,
            bloom_bytes: bloom_bytes.try_into()?,
        })
    }

    /// Returns the place of all pages in the file.
    pub(super) fn range(&self) -> Range<u64> {
        self.start..self.start.saturating_add(self.bytes)
    }

    /// Returns the place of the dictionary page, if there is one.
    pub(super) fn dictionary_range(&self) -> Option<Range<u64>> {
        let end = self.start.saturating_add(self.dictionary_bytes);
        (self.dictionary_bytes > 0).then_some(self.start..end)
    }

    /// Returns the place of the bloom filter, if there is one.
    pub(super) fn bloom_range(&self) -> Option<Range<u64>> {
        let end = self.bloom_start.saturating_add(self.bloom_bytes.into());
        (self.bloom_bytes > 0).then_some(self.bloom_start..end)
    }

    /// Returns the smallest and the largest number of an integer column, if they are known.
    pub(super) fn int_range(&self) -> Option<RangeInclusive<i64>> {
        Some(self.smallest?..=self.largest?)
    }

    /// Returns the encodings of the data pages, or None if they are not known.
    pub(super) fn page_encodings(&self) -> Option<impl Iterator<Item = Encoding> + use<>> {
        let mask =
            EncodingMask::try_new(self.page_encodings).ok().filter(|_| self.page_encodings != 0)?;
        Some(Encoding::VARIANTS.iter().copied().filter(move |&encoding| mask.is_set(encoding)))
    }

    /// Returns true if the footer shows that the dictionary has all values of the chunk.
    pub(super) fn has_only_codes(&self) -> bool {
        let is_code =
            |encoding| matches!(encoding, Encoding::RLE_DICTIONARY | Encoding::PLAIN_DICTIONARY);
        self.dictionary_bytes > 0 && self.page_encodings().is_some_and(|mut all| all.all(is_code))
    }

    /// Returns true if all of `rows` rows have a value, and false if none has one. Returns None if
    /// the statistics do not tell.
    pub(super) fn known_presence(&self, rows: usize) -> Option<bool> {
        match self.nulls.filter(|_| self.entries == rows as u64)? {
            0 => Some(true),
            nulls => (nulls == self.entries).then_some(false),
        }
    }

    /// Describes the pages in `range`, a part of the chunk, to the library's page reader as if they
    /// were not compressed. Errors: sizes that no file has.
    pub(super) fn as_uncompressed(
        &self,
        column: ColumnDescPtr,
        range: &Range<u64>,
    ) -> Result<ColumnChunkMetaData> {
        let (start, bytes) = (i64::try_from(range.start)?, i64::try_from(range.end - range.start)?);
        // The reader knows a dictionary page by its header.
        ColumnChunkMetaData::builder(column)
            .set_compression(Compression::UNCOMPRESSED)
            .set_num_values(self.entries.try_into()?)
            .set_total_compressed_size(bytes)
            .set_total_uncompressed_size(bytes)
            .set_data_page_offset(start)
            .build()
    }
}
