//! Fetched parts of a Parquet file.

use std::ops::Range;

use bytes::Bytes;
use parquet::{
    errors::ParquetError,
    file::reader::{ChunkReader, Length},
};

/// The fetched parts of a file. The Parquet library reads them as if the whole file were there.
pub(super) struct FetchedRanges {
    pub(super) ranges: Vec<(Range<u64>, Bytes)>,
    /// The length of the file.
    pub(super) length: u64,
}

impl Length for FetchedRanges {
    fn len(&self) -> u64 {
        self.length
    }
}

impl ChunkReader for FetchedRanges {
    type T = bytes::buf::Reader<Bytes>;

    fn get_read(&self, start: u64) -> Result<Self::T, ParquetError> {
        let (range, bytes) = self.find(start)?;
        // The store sends fewer bytes than were asked for if the file is too short.
        let from = ((start - range.start) as usize).min(bytes.len());
        Ok(bytes::Buf::reader(bytes.slice(from..)))
    }

    fn get_bytes(&self, start: u64, length: usize) -> Result<Bytes, ParquetError> {
        let (range, bytes) = self.find(start)?;
        let from = (start - range.start) as usize;
        match from.checked_add(length).filter(|&end| end <= bytes.len()) {
            Some(end) => Ok(bytes.slice(from..end)),
            None => {
                Err(ParquetError::EOF(format!("bytes {start}+{length} end beyond their column")))
            }
        }
    }
}

impl FetchedRanges {
    fn find(&self, start: u64) -> Result<&(Range<u64>, Bytes), ParquetError> {
        let found = self.ranges.iter().find(|(range, _)| range.contains(&start));
        found.ok_or_else(|| ParquetError::General(format!("byte {start} was not fetched")))
    }
}
