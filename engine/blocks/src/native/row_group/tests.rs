//! Checks that columns decoded here equal those of the Parquet library, and that corrupt pages are
//! refused.

#![allow(clippy::unwrap_used)]

use arrow::{
    array::{
        Array, BinaryArray, BooleanArray, DictionaryArray, Float64Array, Int32Array, Int64Array,
        StringArray, StringViewArray,
    },
    compute::{cast, filter_record_batch},
    datatypes::Int32Type,
};
use bytes::Bytes;
use parquet::{
    arrow::{
        ArrowWriter,
        arrow_reader::{ArrowReaderMetadata, ArrowReaderOptions},
    },
    basic::{Compression, Encoding, ZstdLevel},
    file::{metadata::PageIndexPolicy, properties::WriterProperties},
    schema::types::ColumnPath,
};
use proptest::{
    prelude::*,
    sample::select,
    test_runner::{RngAlgorithm, TestCaseError, TestRng, TestRunner},
};
use skein_testkit::{
    effort::{proptest_cases, sample_or_all},
    random::{Random, fuzz_rounds, seed},
};

use super::*;

/// Returns which rows have a value: random runs of rows with and without one.
fn presence(rows: usize) -> impl Strategy<Value = Vec<bool>> {
    let run = (any::<bool>(), select(vec![1_usize, 1, 1, 2, 3, 7, 8, 9, 64, 500]));
    let of_runs = |runs: Vec<(bool, usize)>| {
        runs.into_iter().flat_map(|(is, count)| std::iter::repeat_n(is, count))
    };
    proptest::collection::vec(run, 1..60)
        .prop_map(move |runs| of_runs(runs).cycle().take(rows).collect())
}

fn ranges_of(chosen: &[bool]) -> Vec<Range<usize>> {
    BooleanBuffer::from(chosen).set_slices().map(|(from, to)| from..to).collect()
}

/// Returns a random number (or null) per row, with few or many distinct numbers.
fn numbers(rows: usize) -> impl Strategy<Value = Vec<Option<u32>>> {
    let number = prop_oneof![Just(1_u32), Just(2), Just(3), Just(300), Just(70_000)].prop_flat_map(
        move |distinct| {
            prop_oneof![
                proptest::collection::vec(0..distinct, rows),
                proptest::collection::vec((0..distinct, 1..50_usize), 1..rows.max(2)).prop_map(
                    move |runs| {
                        runs.into_iter()
                            .flat_map(|(n, count)| std::iter::repeat_n(n, count))
                            .cycle()
                            .take(rows)
                            .collect()
                    }
                ),
            ]
        },
    );
    (number, presence(rows), any::<bool>()).prop_map(|(numbers, present, all)| {
        numbers.into_iter().zip(present).map(|(number, is)| (is || all).then_some(number)).collect()
    })
}

fn text(number: u32) -> String {
    match number % 3 {
        0 => String::new(),
        1 => format!("goose {number}"),
        _ => format!("gäns {number}"),
    }
}

/// Returns `numbers` as an array. `kind` is the number of its type. If the array is not `nullable`,
/// nulls become 0.
fn array(kind: usize, nullable: bool, numbers: &[Option<u32>]) -> (DataType, ArrayRef) {
    let filled: Vec<Option<u32>> =
        numbers.iter().map(|number| number.or((!nullable).then_some(0))).collect();
    let texts = || filled.iter().map(|number| number.map(text));
    let array: ArrayRef = match kind {
        0 => {
            let all: Vec<String> = texts().map(Option::unwrap_or_default).collect();
            let dictionary: DictionaryArray<Int32Type> = all.iter().map(String::as_str).collect();
            let keys = dictionary
                .keys()
                .iter()
                .zip(&filled)
                .map(|(key, number)| number.and(key))
                .collect::<Int32Array>();
            Arc::new(DictionaryArray::new(keys, dictionary.values().clone()))
        }
        1 => Arc::new(
            filled.iter().map(|number| number.map(|n| i64::from(n) - 5)).collect::<Int64Array>(),
        ),
        2 => Arc::new(
            filled.iter().map(|number| number.map(|n| n as i32 - 5)).collect::<Int32Array>(),
        ),
        3 => Arc::new(
            filled
                .iter()
                .map(|number| number.map(|n| f64::from(n) / 7.0))
                .collect::<Float64Array>(),
        ),
        4 => Arc::new(
            filled.iter().map(|number| number.map(|n| n % 2 == 0)).collect::<BooleanArray>(),
        ),
        5 => Arc::new(texts().collect::<StringArray>()),
        6 => Arc::new(texts().collect::<StringViewArray>()),
        DELTAS | 9 | 10 => {
            Arc::new(filled.iter().map(|number| number.map(wide)).collect::<Int64Array>())
        }
        11 | 12 => Arc::new(
            filled.iter().map(|number| number.map(|n| wide(n) as i32)).collect::<Int32Array>(),
        ),
        _ => Arc::new(texts().map(|text| text.map(String::into_bytes)).collect::<BinaryArray>()),
    };
    (array.data_type().clone(), array)
}

const KINDS: usize = 13;

/// The number of the type in [`array`] whose values are stored as differences.
const DELTAS: usize = 8;

/// Returns numbers of all widths, some near each other and some far apart.
fn wide(number: u32) -> i64 {
    match number % 3 {
        0 => i64::from(number),
        _ => i64::from(number).wrapping_mul(-0x61c8_8646_80b5_83eb) >> (number / 64 % 64),
    }
}

/// The type number, whether values may be missing, and the numbers of the values.
type Numbers = (usize, bool, Vec<Option<u32>>);

#[derive(Debug, Clone)]
struct File {
    columns: Vec<Numbers>,
    lists: Vec<usize>,
    items: Vec<Numbers>,
    page_rows: usize,
    dictionary_bytes: usize,
    compressed: bool,
    /// True if texts and byte strings are stored behind their lengths. String views always are.
    plain_texts: bool,
}

fn files() -> impl Strategy<Value = File> {
    let rows = prop_oneof![1..20_usize, 1..3000_usize];
    let lists = rows.prop_flat_map(|rows| {
        let lengths = presence(rows).prop_flat_map(|has| {
            has.into_iter().map(|has| if has { 1..4_usize } else { 0..1 }).collect::<Vec<_>>()
        });
        (Just(rows), lengths)
    });
    lists.prop_flat_map(|(rows, lists)| {
        let entries = lists.iter().sum();
        let columns = proptest::collection::vec((0..KINDS, any::<bool>(), numbers(rows)), 1..4);
        let items = proptest::collection::vec((0..KINDS, any::<bool>(), numbers(entries)), 0..4);
        let page_rows = select(vec![1_usize, 7, 100, usize::MAX]);
        let dictionary_bytes = select(vec![1 << 20, 1 << 20, 200]);
        (columns, Just(lists), items, page_rows, dictionary_bytes, any::<(bool, bool)>()).prop_map(
            |(columns, lists, items, page_rows, dictionary_bytes, (compressed, plain_texts))| {
                File { columns, lists, items, page_rows, dictionary_bytes, compressed, plain_texts }
            },
        )
    })
}

/// Returns a file, and which of its rows are wanted.
fn files_and_rows() -> impl Strategy<Value = (File, Vec<bool>)> {
    files().prop_flat_map(|file| {
        let rows = (presence(file.lists.len()), select(vec![1_usize, 1, 37, 701]));
        let downsampled = |(rows, one_in): (Vec<bool>, usize)| {
            (0..).zip(rows).map(|(at, is): (usize, _)| is && at % one_in == one_in / 2).collect()
        };
        (Just(file), rows.prop_map(downsampled))
    })
}

impl File {
    /// Returns a file with the encodings of our blocks.
    fn usual(columns: Vec<Numbers>, items: Vec<Numbers>, lists: Vec<usize>) -> Self {
        Self {
            columns,
            lists,
            items,
            page_rows: usize::MAX,
            dictionary_bytes: 1 << 20,
            compressed: true,
            plain_texts: false,
        }
    }

    fn batch(&self) -> RecordBatch {
        let of = |prefix: &str, columns: &[Numbers]| -> (Vec<FieldRef>, Vec<ArrayRef>) {
            let column = |(at, (kind, nullable, numbers)): (usize, &Numbers)| {
                let (kind, array) = array(*kind, *nullable, numbers);
                (Arc::new(Field::new(format!("{prefix}{at}"), kind, *nullable)), array)
            };
            columns.iter().enumerate().map(column).unzip()
        };
        let (mut fields, mut arrays) = of("c", &self.columns);
        if !self.items.is_empty() {
            let (parts, values) = of("i", &self.items);
            let item = Arc::new(Field::new("item", DataType::Struct(parts.clone().into()), false));
            let items = StructArray::new(parts.into(), values, None);
            let offsets = OffsetBuffer::from_lengths(self.lists.iter().copied());
            fields.push(Arc::new(Field::new("events", DataType::List(item.clone()), false)));
            arrays.push(Arc::new(ListArray::new(item, offsets, Arc::new(items), None)));
        }
        RecordBatch::try_new(Arc::new(Schema::new(fields)), arrays).unwrap()
    }

    fn bytes(&self) -> Bytes {
        let batch = self.batch();
        let compression = if self.compressed {
            Compression::ZSTD(ZstdLevel::try_new(1).unwrap())
        } else {
            Compression::UNCOMPRESSED
        };
        let mut properties = WriterProperties::builder()
            .set_compression(compression)
            .set_data_page_row_count_limit(self.page_rows)
            .set_write_batch_size(self.page_rows.min(64))
            .set_dictionary_page_size_limit(self.dictionary_bytes);
        let flat = self
            .columns
            .iter()
            .enumerate()
            .map(|(at, (kind, ..))| (*kind, ColumnPath::from(format!("c{at}"))));
        let listed = self.items.iter().enumerate().map(|(at, (kind, ..))| {
            let path = ["events", "list", "item", &format!("i{at}")].map(str::to_owned);
            (*kind, ColumnPath::new(path.to_vec()))
        });
        for (kind, path) in flat.chain(listed) {
            let encoding = match kind {
                DELTAS => Some(Encoding::DELTA_BINARY_PACKED),
                9 | 11 => Some(Encoding::PLAIN),
                10 | 12 => Some(Encoding::BYTE_STREAM_SPLIT),
                _ => None,
            };
            if let Some(encoding) = encoding {
                properties = properties
                    .set_column_dictionary_enabled(path.clone(), false)
                    .set_column_encoding(path.clone(), encoding);
            }
            if kind == 6 || (self.plain_texts && matches!(kind, 5 | 7)) {
                properties = properties
                    .set_column_dictionary_enabled(path.clone(), false)
                    .set_column_encoding(path, Encoding::DELTA_LENGTH_BYTE_ARRAY);
            }
        }
        let mut out = Vec::new();
        let mut writer =
            ArrowWriter::try_new(&mut out, batch.schema(), Some(properties.build())).unwrap();
        writer.write(&batch).unwrap();
        writer.close().unwrap();
        out.into()
    }
}

/// Returns the chunks of the first row group.
fn chunks_of(parquet: &ArrowReaderMetadata) -> Vec<Chunk> {
    let described = parquet.metadata().row_group(0).columns();
    described.iter().map(|chunk| Chunk::of(chunk).unwrap()).collect()
}

fn with_page_index(bytes: &Bytes) -> ArrowReaderMetadata {
    let options = ArrowReaderOptions::new().with_offset_index_policy(PageIndexPolicy::Required);
    ArrowReaderMetadata::load(bytes, options).unwrap()
}

/// Returns the pages of the first row group. `parquet` must have the page index.
fn pages_of(parquet: &ArrowReaderMetadata) -> PagePlaces {
    let mut places = PagePlaces::default();
    for (leaf, pages) in parquet.metadata().offset_index().unwrap()[0].iter().enumerate() {
        places.add(0, leaf, Some(pages.clone()));
    }
    places
}

/// Returns which of `values` contain `part` if they are written as text.
fn having(part: &str, values: &dyn Array) -> BooleanBuffer {
    let texts = cast(values, &DataType::Utf8).unwrap();
    texts.as_string::<i32>().iter().map(|text| text.is_some_and(|it| it.contains(part))).collect()
}

/// Returns the rows of `all`, a batch of one leaf column, that have a value which contains `part`.
fn rows_having(part: &str, all: &RecordBatch) -> BooleanBuffer {
    let Some(lists) = all.column(0).as_list_opt::<i32>() else {
        return having(part, all.column(0));
    };
    let entries = having(part, lists.values().as_struct().column(0));
    let lists = lists.offsets().windows(2);
    lists.map(|own| (own[0]..own[1]).any(|entry| entries.value(entry as usize))).collect()
}

/// Compares the tests of stored values with tests of the library's arrays.
fn tests_agree(
    columns: &FetchedColumns<Bytes>,
    library: &[RecordBatch],
    wanted: &BooleanBuffer,
) -> Result<(), TestCaseError> {
    for (leaf, all) in library.iter().enumerate().filter(|&(at, _)| columns.is_decoded_here(at)) {
        let found = columns.test(leaf, wanted, ValueTest::Present).unwrap();
        prop_assert_eq!(found, &rows_having("", all) & wanted);
        // Only texts contain the letters. `1g` also lies across the ends of texts.
        for (text, part) in [("", ""), ("1", ""), ("se 1", "se 1"), ("äns", "ä"), ("1g", "1g")] {
            let passes = |values: ArrayRef| Ok(having(text, &values));
            let found = columns.test(leaf, wanted, ValueTest::Values { passes: &passes, part });
            prop_assert_eq!(found.unwrap(), &rows_having(text, all) & wanted, "{}", text);
        }
    }
    Ok(())
}

fn agrees(file: &File, chosen: &[Range<usize>]) -> Result<(), TestCaseError> {
    let bytes = file.bytes();
    let parquet = with_page_index(&bytes);
    let leaves: Vec<usize> = (0..parquet.parquet_schema().num_columns()).collect();
    let chunks = chunks_of(&parquet);
    let rows = file.lists.len();
    let mut columns =
        FetchedColumns::new(parquet.metadata(), parquet.schema(), &chunks, rows, bytes.clone());
    for leaves in [&leaves[..], &leaves[1..], &leaves[..1]] {
        let (ours, library) =
            (columns.decode(leaves, Rows::All).unwrap(), columns.by_library(leaves, None).unwrap());
        prop_assert_eq!(ours.schema(), library.schema());
        prop_assert_eq!(ours.num_rows(), library.num_rows());
        for (ours, library) in ours.columns().iter().zip(library.columns()) {
            prop_assert_eq!(ours, library);
            ours.to_data().validate_full().unwrap();
        }
    }
    let library = columns.by_library(&leaves, Some(chosen)).unwrap();
    // `presence` cannot be asked about columns of lists, so leave out `events`, the last column.
    for (leaf, library) in library.columns().iter().enumerate().take(file.columns.len()) {
        let have = columns.presence(leaf, Some(chosen)).unwrap();
        prop_assert_eq!(have, arrow::compute::is_not_null(library).unwrap());
    }
    let wanted = bits_of(chosen.iter().cloned(), rows);
    let whole: Vec<_> = leaves.iter().map(|&it| columns.by_library(&[it], None).unwrap()).collect();
    let own: Vec<usize> =
        leaves.iter().copied().filter(|&it| columns.is_decoded_here(it)).collect();
    let own_by_library = columns.by_library(&own, Some(chosen)).unwrap();
    for (long_bytes, skips_pages) in [(u64::MAX, false), (0, true)] {
        columns.long_bytes = long_bytes;
        if skips_pages {
            columns.choose_pages((&pages_of(&parquet), 0), &leaves, &wanted).unwrap();
            let mut fetched = vec![0xff; bytes.len()];
            for range in columns.ranges(&leaves) {
                let range = range.start as usize..range.end as usize;
                fetched[range.clone()].copy_from_slice(&bytes[range]);
            }
            columns = columns.with_input(fetched.into());
        }
        let ours = columns.decode(&leaves, Rows::Only(chosen)).unwrap();
        prop_assert_eq!(ours.schema(), library.schema());
        for (ours, library) in ours.columns().iter().zip(library.columns()) {
            prop_assert_eq!(ours, library);
            ours.to_data().validate_full().unwrap();
        }
        let in_place = columns.decode(&own, Rows::InPlace(&wanted)).unwrap();
        prop_assert_eq!(in_place.num_rows(), rows);
        in_place.columns().iter().for_each(|ours| ours.to_data().validate_full().unwrap());
        let ours = filter_record_batch(&in_place, &wanted.clone().into()).unwrap();
        prop_assert_eq!(ours.columns(), own_by_library.columns());
        tests_agree(&columns, &whole, &wanted)?;
    }
    Ok(())
}

proptest! {
    #![proptest_config(proptest_cases(sample_or_all(12, 24)))]

    #[test]
    fn columns_equal_those_of_the_parquet_library((file, chosen) in files_and_rows()) {
        agrees(&file, &ranges_of(&chosen))?;
    }
}

/// Decodes corrupt pages. The result must be an array of the right length or an error.
fn does_no_harm(
    mut file: File,
    chosen: &[bool],
    places: &[(prop::sample::Index, u8)],
) -> Result<(), TestCaseError> {
    file.compressed = false;
    let mut bytes = file.bytes().to_vec();
    let parquet = with_page_index(&Bytes::from(bytes.clone()));
    let chunks = chunks_of(&parquet);
    for (place, byte) in places {
        let chunk = place.get(&chunks);
        bytes[chunk.start as usize + place.index(chunk.bytes as usize)] = *byte;
    }
    let mut columns = FetchedColumns {
        long_bytes: 0,
        ..FetchedColumns::new(
            parquet.metadata(),
            parquet.schema(),
            &chunks,
            file.lists.len(),
            Bytes::from(bytes),
        )
    };
    let (ranges, wanted) = (ranges_of(chosen), BooleanBuffer::from(chosen));
    let passes = |values: ArrayRef| {
        values.to_data().validate_full().unwrap();
        Ok(BooleanBuffer::new_set(values.len()))
    };
    let check = |columns: &FetchedColumns<Bytes>, leaf: usize, rows: Rows, count: usize| {
        // The Parquet library may panic on corrupt pages, so it must not see them.
        let parts = [PagePart::All, PagePart::Levels];
        let is_ours = parts
            .iter()
            .all(|&part| matches!(columns.read_leaf(leaf, part, chosen.len()), Ok(Some(_))));
        if let Some(Ok(found)) = is_ours.then(|| columns.decode(&[leaf], rows)) {
            assert_eq!(found.num_rows(), count);
            found.column(0).to_data().validate_full().unwrap();
        }
    };
    for leaf in 0..chunks.len() {
        if let Ok(have) = columns.presence(leaf, None) {
            prop_assert_eq!(have.len(), chosen.len());
        }
        check(&columns, leaf, Rows::All, chosen.len());
        for places in [PagePlaces::default(), pages_of(&parquet)] {
            columns.choose_pages((&places, 0), &[leaf], &wanted).unwrap();
            check(&columns, leaf, Rows::Only(&ranges), wanted.count_set_bits());
            check(&columns, leaf, Rows::InPlace(&wanted), chosen.len());
            for part in ["", "se"] {
                let test = ValueTest::Values { passes: &passes, part };
                if let Ok(found) = columns.test(leaf, &wanted, test) {
                    prop_assert_eq!(&found & &wanted, found);
                }
            }
        }
    }
    Ok(())
}

#[test]
fn fuzz_corrupt_pages_do_no_harm() {
    let mut random = Random::new(seed("fuzz_damaged_pages_do_no_harm"));
    let places = proptest::collection::vec((any::<prop::sample::Index>(), any::<u8>()), 1..4);
    let corrupt = (files_and_rows(), places);
    for _ in fuzz_rounds(1) {
        let config =
            ProptestConfig { cases: 100, failure_persistence: None, ..ProptestConfig::default() };
        let rng = TestRng::from_seed(RngAlgorithm::ChaCha, &random.bits().to_le_bytes().repeat(4));
        TestRunner::new_with_rng(config, rng)
            .run(&corrupt, |((file, chosen), places)| does_no_harm(file, &chosen, &places))
            .unwrap();
    }
}

#[test]
fn presence_and_early_rows_read_only_the_beginning_of_a_page() {
    const ROWS: usize = 100_000;
    let numbers: Vec<Option<u32>> =
        (0..ROWS as u32).map(|n| (n.is_multiple_of(3) || n > 9_000).then_some(n)).collect();
    let bytes = File::usual(
        vec![(6, true, numbers.clone()), (0, true, numbers.clone())],
        Vec::new(),
        vec![0; ROWS],
    )
    .bytes();
    let parquet = ArrowReaderMetadata::load(&bytes, ArrowReaderOptions::new()).unwrap();
    // Damage the second half of the texts. It lies behind the compressed block that has the levels.
    let mut corrupt = bytes.to_vec();
    let (start, length) = parquet.metadata().row_group(0).column(0).byte_range();
    corrupt[(start + length / 2) as usize..(start + length) as usize].fill(0xff);
    let chunks = chunks_of(&parquet);
    let columns = FetchedColumns::new(
        parquet.metadata(),
        parquet.schema(),
        &chunks,
        ROWS,
        Bytes::from(corrupt),
    );
    assert!(columns.decode(&[0], Rows::All).is_err());
    for leaf in 0..2 {
        let expected = BooleanArray::from_iter(numbers.iter().map(|number| Some(number.is_some())));
        assert_eq!(columns.presence(leaf, None).unwrap(), expected, "leaf {leaf}");
    }
    let early = [8_990..9_010, 9_100..9_101];
    let found = columns.decode(&[0, 1], Rows::Only(&early)).unwrap();
    let rows = early.into_iter().flatten();
    let expected: StringArray = rows.map(|row| numbers[row].map(text)).collect();
    for column in found.columns() {
        assert_eq!(cast(column, &DataType::Utf8).unwrap().as_string::<i32>(), &expected);
    }
}

/// If a new type or encoding went to the Parquet library, reads would become slower without any
/// error.
#[test]
fn all_types_are_decoded_here() {
    let numbers: Vec<Option<u32>> = (0..1000).map(|n| (n % 3 > 0).then_some(n % 50)).collect();
    let columns = (0..KINDS).map(|kind| (kind, true, numbers.clone())).collect::<Vec<_>>();
    let bytes = File::usual(columns.clone(), columns, vec![1; 1000]).bytes();
    let parquet = ArrowReaderMetadata::load(&bytes, ArrowReaderOptions::new()).unwrap();
    let chunks = chunks_of(&parquet);
    let decoder = FetchedColumns::new(parquet.metadata(), parquet.schema(), &chunks, 1000, bytes);
    for kind in 0..KINDS {
        for leaf in [kind, KINDS + kind] {
            assert!(decoder.is_decoded_here(leaf), "leaf {leaf}");
            assert!(decoder.read_leaf(leaf, PagePart::All, 1000).unwrap().is_some(), "leaf {leaf}");
        }
    }
}
