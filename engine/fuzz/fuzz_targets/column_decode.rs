//! Random pages are either refused or decoded to a valid array.
#![no_main]
#![allow(clippy::unwrap_used)]

use std::collections::VecDeque;

use arrow::{
    array::{Array, ArrayRef},
    buffer::BooleanBuffer,
    datatypes::DataType,
};
use libfuzzer_sys::fuzz_target;
use parquet::{
    basic::Encoding,
    column::page::{Page, PageMetadata, PageReader},
    errors::Result,
};
use skein_blocks::native::decode::{Extent, KeptRows, LeafPages, Shape, ValueTest, presence};

/// Pages that lie in memory.
struct Pages(VecDeque<Page>);

impl Iterator for Pages {
    type Item = Result<Page>;

    fn next(&mut self) -> Option<Self::Item> {
        self.0.pop_front().map(Ok)
    }
}

impl PageReader for Pages {
    fn get_next_page(&mut self) -> Result<Option<Page>> {
        Ok(self.0.pop_front())
    }

    fn peek_next_page(&mut self) -> Result<Option<PageMetadata>> {
        Ok(None)
    }

    fn skip_next_page(&mut self) -> Result<()> {
        self.0.pop_front();
        Ok(())
    }
}

/// Returns a page of `count` values, by its first byte a dictionary, codes, bits or texts.
fn page(bytes: &[u8], count: u32) -> Page {
    let (&form, buf) = bytes.split_first().unwrap_or((&0, &[]));
    let buf = buf.to_vec().into();
    match form % 4 {
        0 => Page::DictionaryPage {
            buf,
            num_values: count,
            encoding: Encoding::PLAIN,
            is_sorted: false,
        },
        form @ 1.. => Page::DataPage {
            buf,
            num_values: count,
            encoding: [
                Encoding::RLE_DICTIONARY,
                Encoding::PLAIN,
                Encoding::DELTA_LENGTH_BYTE_ARRAY,
            ][usize::from(form - 1)],
            def_level_encoding: Encoding::RLE,
            rep_level_encoding: Encoding::RLE,
            statistics: None,
        },
    }
}

/// The input of one run: the type of the column, its shape, and whether kept rows stay in their
/// places; the number of rows; the rows to keep; and the pages, each with the number of values
/// that it claims to have.
type Input = ((u8, [bool; 3]), u16, Option<Vec<bool>>, Vec<(u16, Vec<u8>)>);

fuzz_target!(|input: Input| {
    let ((kind, [nullable, listed, in_place]), rows, keep, pages) = input;
    let kinds = [
        DataType::Dictionary(Box::new(DataType::Int32), Box::new(DataType::Utf8)),
        DataType::Int64,
        DataType::Int32,
        DataType::Float64,
        DataType::Boolean,
        DataType::Utf8,
        DataType::Utf8View,
        DataType::Binary,
    ];
    let kind = &kinds[usize::from(kind) % kinds.len()];
    let mut pages =
        Pages(pages.iter().map(|(count, bytes)| page(bytes, u32::from(*count))).collect());
    let mut again = Pages(pages.0.clone());
    if let Ok(found) = presence(&mut again, usize::from(rows)) {
        assert_eq!(found.len(), usize::from(rows));
    }
    let entries = pages
        .0
        .iter()
        .filter(|page| matches!(page, Page::DataPage { .. }))
        .map(|page| page.num_values() as usize)
        .sum();
    let (shape, rows) = (Shape { nullable, listed }, usize::from(rows));
    let last = keep.as_ref().and_then(|keep| keep.iter().rposition(|&is_kept| is_kept));
    let end_row = last.map_or(rows, |last| last + 1);
    let extent = Extent { rows, entries_max: entries, end_row };
    let Ok(Some(leaf)) = LeafPages::read(&mut pages, kind, shape, extent) else { return };
    let keep = keep.map(BooleanBuffer::from);
    if let Some(keep) = &keep {
        let passes = |values: ArrayRef| Ok(BooleanBuffer::new_set(values.len()));
        if let Ok(found) = leaf.test(keep, ValueTest::Values { passes: &passes, part: "a" }) {
            assert_eq!(&found & keep, found);
        }
    }
    let kept = keep.as_ref().map(|rows| KeptRows { rows, places: in_place.then_some(rows) });
    let Ok(found) = leaf.decode(kept) else { return };
    assert_eq!(found.data_type(), kind);
    found.to_data().validate_full().expect("what is decoded is valid");
    let rows = keep.as_ref().filter(|_| !in_place).map_or(rows, BooleanBuffer::count_set_bits);
    match leaf.lists(kept) {
        None => assert_eq!(found.len(), rows),
        Some(ends) => assert_eq!((ends.len(), ends[rows] as usize), (rows + 1, found.len())),
    }
});
