//! Reads and decompresses the pages of a fetched row group.
//!
//! The Parquet library makes a new decompressor for each column. Each new one asks the CPU for its
//! features, which takes some ten microseconds in a virtual machine, as long as reading a column
//! with few values. So the library's page reader is told that the pages are not compressed, and
//! this module decompresses them with one decompressor per thread.

use std::{cell::RefCell, collections::VecDeque, iter, ops::Range, sync::Arc};

use bytes::Bytes;
use parquet::{
    arrow::arrow_reader::RowGroups,
    column::page::{Page, PageIterator, PageMetadata, PageReader},
    errors::{ParquetError, Result},
    file::{
        metadata::{ParquetMetaData, RowGroupMetaData},
        reader::ChunkReader,
        serialized_reader::SerializedPageReader,
    },
};
use zstd::zstd_safe::{self, DCtx, DParameter, InBuffer, OutBuffer, ResetDirective};

use super::{chunk::Chunk, page_places::ChosenPages};

/// The size of the length field in front of levels.
const LENGTH_BYTES: usize = 4;

/// The logarithm of the largest zstd window for pages that are decompressed in part. Pages of our
/// blocks use half of this window.
const WINDOW_LOG_MAX: u32 = 20;

thread_local! {
    static DECOMPRESSOR: RefCell<Option<DCtx<'static>>> = const { RefCell::new(None) };
}

/// The part of a column's pages that the caller needs.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum PagePart {
    All,
    /// The beginning of data pages, up to the end of their levels at least. Dictionary pages are
    /// left empty.
    Levels,
    /// At least this many bytes from the start of each data page.
    Beginning(usize),
}

/// A row group of a file. `input` has the bytes of the columns that were fetched.
pub(super) struct FetchedRowGroup<'a, R> {
    /// The footer of the file. Only its schema is used.
    pub(super) metadata: &'a ParquetMetaData,
    /// The chunks of the row group, by leaf column.
    pub(super) chunks: &'a [Chunk],
    pub(super) rows: usize,
    pub(super) input: Arc<R>,
}

impl<R: ChunkReader + 'static> FetchedRowGroup<'_, R> {
    /// Returns the `chosen` pages of a column, or all of them. Each is unpacked as far as `part`
    /// says.
    pub(super) fn pages(
        &self,
        column: usize,
        part: PagePart,
        chosen: Option<&ChosenPages>,
    ) -> Result<Box<dyn PageReader>> {
        let chunk = &self.chunks[column];
        let column = self.metadata.file_metadata().schema_descr().column(column);
        let levels = [column.max_rep_level(), column.max_def_level()];
        let reader = |range: &Range<u64>| {
            let described = chunk.as_uncompressed(column.clone(), range)?;
            SerializedPageReader::new(self.input.clone(), &described, self.rows, None)
        };
        let whole = [chunk.range()];
        let ranges = chosen.map_or(&whole[..], |chosen| &chosen.bytes);
        Ok(Box::new(UnpackedPages {
            readers: ranges.iter().map(reader).collect::<Result<_>>()?,
            is_compressed: chunk.is_compressed,
            part,
            kinds: levels.into_iter().filter(|&level| level > 0).count(),
            bytes_left: chunk.unpacked_bytes.try_into()?,
        }))
    }
}

impl<R: ChunkReader + 'static> RowGroups for FetchedRowGroup<'_, R> {
    fn num_rows(&self) -> usize {
        self.rows
    }

    fn column_chunks(&self, column: usize) -> Result<Box<dyn PageIterator>> {
        Ok(Box::new(OneChunk(iter::once(Ok(self.pages(column, PagePart::All, None)?)))))
    }

    /// The library needs these only for virtual columns, such as row numbers. Blocks have none.
    fn row_groups(&self) -> Box<dyn Iterator<Item = &RowGroupMetaData> + '_> {
        Box::new(iter::empty())
    }

    fn metadata(&self) -> &ParquetMetaData {
        self.metadata
    }
}

/// The pages of a single column.
struct OneChunk(iter::Once<Result<Box<dyn PageReader>>>);

impl Iterator for OneChunk {
    type Item = Result<Box<dyn PageReader>>;

    fn next(&mut self) -> Option<Self::Item> {
        self.0.next()
    }
}

impl PageIterator for OneChunk {}

/// Decompresses the pages of a column. Levels and values are compressed together, as in data pages
/// of version 1.
struct UnpackedPages<R: ChunkReader> {
    /// A reader for each range of consecutive pages that has not ended yet.
    readers: VecDeque<SerializedPageReader<R>>,
    is_compressed: bool,
    part: PagePart,
    /// How many kinds of levels (repetition, definition) the column has.
    kinds: usize,
    /// The unpacked size of the remaining pages, according to the footer. A corrupt page must not
    /// allocate more.
    bytes_left: usize,
}

impl<R: ChunkReader> Iterator for UnpackedPages<R> {
    type Item = Result<Page>;

    fn next(&mut self) -> Option<Self::Item> {
        self.get_next_page().transpose()
    }
}

impl<R: ChunkReader> PageReader for UnpackedPages<R> {
    fn get_next_page(&mut self) -> Result<Option<Page>> {
        let mut page = loop {
            let Some(reader) = self.readers.front_mut() else { return Ok(None) };
            match reader.get_next_page()? {
                Some(page) => break page,
                None => self.readers.pop_front(),
            };
        };
        if !self.is_compressed {
            return Ok(Some(page));
        }
        let (buf, entries) = match &mut page {
            Page::DataPage { buf, num_values, .. } => (buf, Some(*num_values as usize)),
            Page::DictionaryPage { buf, .. } => (buf, None),
            Page::DataPageV2 { .. } => {
                return Err(ParquetError::NYI("version 2 data pages are not supported".into()));
            }
        };
        let unpacked = match (self.part, entries) {
            (PagePart::All, _) | (PagePart::Beginning(_), None) => {
                decompressed(buf, self.bytes_left)?
            }
            (PagePart::Beginning(bytes), Some(_)) => at_least(buf, bytes, self.bytes_left)?,
            (PagePart::Levels, Some(entries)) => levels(buf, self.kinds, entries, self.bytes_left)?,
            (PagePart::Levels, None) => Bytes::new(),
        };
        self.bytes_left -= unpacked.len();
        *buf = unpacked;
        Ok(Some(page))
    }

    /// Only the library peeks and skips, and it gets whole chunks, which have one reader.
    fn peek_next_page(&mut self) -> Result<Option<PageMetadata>> {
        self.readers.front_mut().map_or(Ok(None), PageReader::peek_next_page)
    }

    fn skip_next_page(&mut self) -> Result<()> {
        self.readers.front_mut().map_or(Ok(()), PageReader::skip_next_page)
    }
}

/// Decompresses `page`, or another zstd frame that says how long it is. Errors: corrupt pages, and
/// pages of more than `bytes_max` bytes.
pub(super) fn decompressed(page: &[u8], bytes_max: usize) -> Result<Bytes> {
    beginning(page, usize::MAX, bytes_max)
}

/// Decompresses the levels at the start of a page, and perhaps some of the values behind them. The
/// page has `kinds` kinds of levels for `count` entries. Errors: see [`decompressed`].
fn levels(page: &[u8], kinds: usize, count: usize, bytes_max: usize) -> Result<Bytes> {
    // Half a byte per level is enough: eight levels of two bits take at most three bytes, headers
    // of runs included. A byte per entry mostly has the lengths of texts too.
    let wanted = count.max(kinds * (LENGTH_BYTES + count / 2 + LENGTH_BYTES));
    let start = at_least(page, wanted, bytes_max)?;
    if has_levels(&start, kinds) { Ok(start) } else { decompressed(page, bytes_max) }
}

/// Decompresses the first `wanted` bytes of `page`, or all of it. Errors: see [`decompressed`].
fn at_least(page: &[u8], wanted: usize, bytes_max: usize) -> Result<Bytes> {
    // Pages that were written with a larger window than ours can only be decompressed as a whole.
    beginning(page, wanted, bytes_max).or_else(|_| decompressed(page, bytes_max))
}

/// Returns true if `left` begins with the complete levels of all `kinds` kinds. Each kind is stored
/// behind its length.
fn has_levels(mut left: &[u8], kinds: usize) -> bool {
    (0..kinds).all(|_| {
        let Some((length, rest)) = left.split_first_chunk() else { return false };
        let after = rest.get(u32::from_le_bytes(*length) as usize..);
        left = after.unwrap_or_default();
        after.is_some()
    })
}

/// Decompresses the first `wanted` bytes of `page`, or all if it has fewer.
fn beginning(page: &[u8], wanted: usize, bytes_max: usize) -> Result<Bytes> {
    if page.is_empty() {
        return Ok(Bytes::new());
    }
    let length = zstd_safe::get_frame_content_size(page)
        .ok()
        .flatten()
        .and_then(|length| usize::try_from(length).ok());
    let Some(length) = length.filter(|&length| length <= bytes_max) else {
        return Err(ParquetError::General(format!(
            "a page of {} bytes is not a valid compressed frame of at most {bytes_max} bytes",
            page.len()
        )));
    };
    let wanted = wanted.min(length);
    let mut found = Vec::with_capacity(wanted);
    DECOMPRESSOR
        .with_borrow_mut(|known| {
            let context = match known {
                Some(context) => context,
                None => known.insert(decompressor()?),
            };
            if wanted < length {
                stream(context, page, &mut found, wanted)
            } else {
                context.decompress(&mut found, page).map(drop)
            }
        })
        .map_err(|code| {
            ParquetError::General(format!(
                "decompressing a page: {}",
                zstd_safe::get_error_name(code)
            ))
        })?;
    found.truncate(wanted);
    if found.len() == wanted {
        Ok(found.into())
    } else {
        Err(ParquetError::General("a page is shorter than its header declares".into()))
    }
}

/// Makes a decompressor. It keeps a buffer of the size of its window, see [`WINDOW_LOG_MAX`].
fn decompressor() -> std::result::Result<DCtx<'static>, usize> {
    let mut context = DCtx::create();
    context.set_parameter(DParameter::WindowLogMax(WINDOW_LOG_MAX))?;
    Ok(context)
}

/// Appends the first `wanted` bytes of the decompressed page to `out`, which must have room for
/// them. Cost: zstd unpacks whole blocks of 128 KiB.
fn stream(
    context: &mut DCtx<'static>,
    page: &[u8],
    out: &mut Vec<u8>,
    wanted: usize,
) -> std::result::Result<(), usize> {
    context.reset(ResetDirective::SessionOnly)?;
    let (mut input, mut output) = (InBuffer::around(page), OutBuffer::around(out));
    // The stream returns 0 when it has no more output.
    while output.pos() < wanted
        && input.pos() < page.len()
        && context.decompress_stream(&mut output, &mut input)? > 0
    {}
    context.reset(ResetDirective::SessionOnly).map(drop)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use super::*;

    #[test]
    fn pages_come_back_whole_or_not_at_all() {
        let text = b"geese in flight ".repeat(100);
        let page = zstd::bulk::compress(&text, 1).unwrap();
        assert_eq!(decompressed(&page, text.len()).unwrap(), text);
        assert_eq!(
            decompressed(&page, text.len()).unwrap(),
            text,
            "the decompressor is used again"
        );
        assert!(
            decompressed(&page, text.len() - 1)
                .unwrap_err()
                .to_string()
                .contains("at most 1599 bytes")
        );
        for corrupt in [&page[..page.len() - 1], &page[1..], b"no frame"] {
            assert!(decompressed(corrupt, 1 << 20).is_err());
        }
        assert_eq!(decompressed(&page, text.len()).unwrap(), text, "also after a damaged page");
        assert!(decompressed(b"", 0).unwrap().is_empty());
    }

    #[test]
    fn levels_come_with_what_they_need_of_a_page() {
        for (count, lengths) in [
            (1_000, vec![3]),
            (1_000, vec![250]),
            (1_000, vec![2_000]),
            (9, vec![400_000]),
            (0, vec![0]),
            (1_000, vec![700, 300]),
        ] {
            let (mut page, kinds) = (Vec::new(), lengths.len());
            for length in &lengths {
                page.extend(u32::to_le_bytes(*length));
                page.extend(vec![7; *length as usize]);
            }
            let needed = page.len();
            page.extend((0..500_000_u32).map(|n| (n.wrapping_mul(2_654_435_761) >> 24) as u8));
            let packed = zstd::bulk::compress(&page, 1).unwrap();
            let found = levels(&packed, kinds, count, page.len()).unwrap();
            assert!(
                page.starts_with(&found) && found.len() >= needed,
                "{count} levels in {lengths:?} bytes"
            );
            assert!(levels(&packed, kinds, count, page.len() - 1).is_err());
            assert!(levels(&packed[1..], kinds, count, page.len()).is_err());
        }
        let short = zstd::bulk::compress(&[7, 0, 0, 0, 1], 1).unwrap();
        assert_eq!(
            levels(&short, 1, 1_000, 5).unwrap().len(),
            5,
            "what is missing is missed by who reads them"
        );
    }
}
