//! Decodes the columns of a fetched row group into one batch. [`decode`](super::decode) handles the
//! usual encodings, and the Parquet library handles the rest.

use std::{collections::BTreeMap, ops::Range, sync::Arc};

use arrow::{
    array::{
        Array, ArrayRef, AsArray, BooleanArray, BooleanBufferBuilder, ListArray, StringArray,
        StructArray,
    },
    buffer::{BooleanBuffer, OffsetBuffer},
    compute::filter,
    datatypes::{DataType, Field, FieldRef, Fields, Schema},
    record_batch::{RecordBatch, RecordBatchOptions},
};
use parquet::{
    arrow::{
        ProjectionMask,
        arrow_reader::{ParquetRecordBatchReader, RowSelection},
        parquet_to_arrow_field_levels,
    },
    file::{metadata::ParquetMetaData, reader::ChunkReader},
    schema::types::SchemaDescriptor,
};
use skein_base::error::{Error, Result};

use super::{
    chunk::Chunk,
    decode::{
        Extent, KeptRows, LeafPages, Shape, ValueTest, dictionary, dictionary_may_have, presence,
    },
    page_places::{ChosenPages, PagePlaces},
    pages::{FetchedRowGroup, PagePart},
};

/// From this size on, it pays to decompress only the levels of a column first. If no wanted row has
/// a value, the rest is skipped. The size is that of the pages which are read.
const LONG_BYTES: u64 = 256 << 10;

/// If more rows than one in this many are wanted, one of them nearly always has a value.
const FEW_ROWS_ONE_IN: usize = 16;

/// Rows in ranges up to this average length are picked one by one, instead of 64 at a time.
const SCATTERED_LENGTH_MAX: usize = 4;

/// So are the rows in longer ranges, if they are at most one in this many.
const SCATTERED_ONE_IN: usize = 256;

/// The rows of a row group that a read returns.
#[derive(Debug, Clone, Copy)]
pub enum Rows<'a> {
    /// All rows.
    All,
    /// Only the rows in these ranges, which must ascend and not overlap.
    Only(&'a [Range<usize>]),
    /// All rows, but only those with a bit are certain to have their values. The others may be
    /// null, or have an empty list.
    InPlace(&'a BooleanBuffer),
}

impl Rows<'_> {
    /// Returns a bit for each of the `count` rows of the row group, or None if all are wanted.
    pub(super) fn bits(self, count: usize) -> Option<BooleanBuffer> {
        match self {
            Self::All => None,
            Self::Only(ranges) => Some(bits_of(ranges.iter().cloned(), count)),
            Self::InPlace(bits) => Some(bits.clone()),
        }
    }
}

/// The columns of a row group. [`choose_pages`](Self::choose_pages) and [`ranges`](Self::ranges)
/// tell which bytes to fetch, and the other methods need these bytes.
pub(super) struct FetchedColumns<'a, R> {
    arrow_schema: &'a Schema,
    row_group: FetchedRowGroup<'a, R>,
    rows: usize,
    long_bytes: u64,
    /// The leaf columns of which only some pages are read.
    chosen: BTreeMap<usize, ChosenPages>,
}

/// A column of the table while its leaf columns are decoded.
#[derive(Default)]
struct Root {
    leaves: BTreeMap<usize, ArrayRef>,
    /// For a column of lists, their offsets in the result.
    lists: Option<OffsetBuffer<i32>>,
    /// The column as decoded by the Parquet library. If some leaf columns were decoded here, only
    /// its list offsets (of the wanted rows) and its missing leaf columns are used.
    by_library: Option<ArrayRef>,
}

impl<'a, R: ChunkReader + 'static> FetchedColumns<'a, R> {
    /// Prepares the columns of a row group that has `chunks` and `rows` rows. Of `metadata`, only
    /// the schema is used.
    pub(super) fn new(
        metadata: &'a ParquetMetaData,
        arrow_schema: &'a Schema,
        chunks: &'a [Chunk],
        rows: usize,
        input: R,
    ) -> Self {
        Self {
            arrow_schema,
            row_group: FetchedRowGroup { metadata, chunks, rows, input: Arc::new(input) },
            rows,
            long_bytes: LONG_BYTES,
            chosen: BTreeMap::new(),
        }
    }

    /// Returns the same columns with their fetched bytes.
    pub(super) fn with_input(mut self, input: R) -> Self {
        self.row_group.input = Arc::new(input);
        self
    }

    /// From now on reads only those pages of `leaves` that have a row of `wanted`. No other rows
    /// may be asked for. `places` lists the pages, and `group` is the number of the row group.
    /// Errors: `Data`.
    pub(super) fn choose_pages(
        &mut self,
        (places, group): (&PagePlaces, usize),
        leaves: &[usize],
        wanted: &BooleanBuffer,
    ) -> Result<()> {
        for &leaf in leaves {
            let chosen = places.choose((group, leaf), self.chunk(leaf), wanted)?;
            // The library reads whole chunks.
            let chosen = chosen.filter(|_| self.is_decoded_here(leaf));
            self.chosen.extend(chosen.map(|chosen| (leaf, chosen)));
        }
        Ok(())
    }

    /// Returns the places in the file of the pages of `leaves` that are read.
    pub(super) fn ranges(&self, leaves: &[usize]) -> Vec<Range<u64>> {
        let mut ranges = Vec::with_capacity(leaves.len());
        for &leaf in leaves {
            match self.chosen.get(&leaf) {
                Some(chosen) => ranges.extend_from_slice(&chosen.bytes),
                None => ranges.push(self.chunk(leaf).range()),
            }
        }
        ranges
    }

    /// Returns true if the footer shows that [`decode`](super::decode) can handle column `leaf`.
    pub(super) fn is_decoded_here(&self, leaf: usize) -> bool {
        self.chunk(leaf).page_encodings().is_some() && matches!(self.shape(leaf), Ok(Some(_)))
    }

    /// Decodes the columns `leaves` for `rows`. Errors: `Data`.
    pub(super) fn decode(&self, leaves: &[usize], rows: Rows) -> Result<RecordBatch> {
        let (only, places) = match rows {
            Rows::All => (None, None),
            Rows::Only(ranges) => (Some(ranges), None),
            Rows::InPlace(wanted) => (None, Some(wanted)),
        };
        if leaves.is_empty() {
            // The library would convert the whole schema only to count the rows.
            let rows = only.map_or(self.rows, |only| only.iter().map(Range::len).sum());
            let schema = Schema::empty().with_metadata(self.arrow_schema.metadata().clone());
            let options = RecordBatchOptions::new().with_row_count(Some(rows));
            return Ok(RecordBatch::try_new_with_options(Arc::new(schema), Vec::new(), &options)?);
        }
        let wanted = rows.bits(self.rows);
        let end_row = wanted.as_ref().map_or(self.rows, end_of);
        let scattered = only.and_then(|ranges| scattered_rows(ranges, self.rows));
        let (mut roots, mut others) = (BTreeMap::<usize, Root>::new(), Vec::new());
        for &leaf in leaves {
            let root = roots.entry(self.schema().get_column_root_idx(leaf)).or_default();
            let own = wanted.as_ref().map(|wanted| self.rows_in_pages(leaf, wanted));
            let Some(pages) = self.read_leaf_for(leaf, own.as_ref(), end_row)? else {
                others.push(leaf);
                continue;
            };
            if let Some(rows) = scattered.as_deref().filter(|_| !self.chosen.contains_key(&leaf))
                && let Some(array) = pages.decode_rows(rows)?
            {
                root.leaves.insert(leaf, array);
                continue;
            }
            let kept = own.as_ref().map(|rows| KeptRows { rows, places });
            root.leaves.insert(leaf, pages.decode(kept)?);
            if root.lists.is_none() {
                root.lists = pages.lists(kept);
            }
        }
        if !others.is_empty() {
            // The caller has checked that this module decodes such columns.
            if places.is_some() || others.iter().any(|leaf| self.chosen.contains_key(leaf)) {
                return Err(other_encodings());
            }
            self.add_others(&mut roots, &others, &self.by_library(&others, only)?)?;
        }
        let columns = roots
            .into_iter()
            .map(|(at, root)| self.column(at, root))
            .collect::<Result<Vec<_>>>()?;
        let (fields, arrays): (Vec<_>, Vec<_>) = columns.into_iter().unzip();
        Ok(RecordBatch::try_new(
            Arc::new(Schema::new_with_metadata(fields, self.arrow_schema.metadata().clone())),
            arrays,
        )?)
    }

    /// Returns the rows among `wanted` that have a value in column `leaf` that passes `test`. The
    /// column must be [decoded here](Self::is_decoded_here). Errors: those of the test, and `Data`.
    pub(super) fn test(
        &self,
        leaf: usize,
        wanted: &BooleanBuffer,
        test: ValueTest,
    ) -> Result<BooleanBuffer> {
        let own = self.rows_in_pages(leaf, wanted);
        let end_row = end_of(wanted);
        let pages = match test {
            ValueTest::Present => self.read_leaf(leaf, PagePart::Levels, end_row)?,
            ValueTest::Values { .. } => self.read_leaf_for(leaf, Some(&own), end_row)?,
        };
        let passed = pages.ok_or_else(other_encodings)?.test(&own, test)?;
        Ok(match self.chosen.get(&leaf) {
            Some(chosen) => chosen.widen(&passed, self.rows),
            None => passed,
        })
    }

    /// Returns the bits of `wanted` for the rows in the pages of `leaf` that are read.
    fn rows_in_pages(&self, leaf: usize, wanted: &BooleanBuffer) -> BooleanBuffer {
        self.chosen.get(&leaf).map_or_else(|| wanted.clone(), |chosen| chosen.narrow(wanted))
    }

    /// Reads the pages of a column for `wanted`, which has a bit for each row in them, or for all
    /// rows. If the pages are long and few rows are wanted, reads their levels first. If then none
    /// of the rows has a value, most of the pages is not decompressed, and otherwise not the texts from
    /// row `end_row` of the row group on.
    fn read_leaf_for(
        &self,
        leaf: usize,
        wanted: Option<&BooleanBuffer>,
        end_row: usize,
    ) -> Result<Option<LeafPages>> {
        let chunk = self.chunk(leaf);
        let share = |rows: usize| {
            chunk.unpacked_bytes.saturating_mul(rows as u64) / self.rows.max(1) as u64
        };
        let may_save = |wanted: &&BooleanBuffer| {
            chunk.nulls != Some(0)
                && share(wanted.len()) >= self.long_bytes
                && wanted.count_set_bits() <= wanted.len() / FEW_ROWS_ONE_IN
        };
        let Some(wanted) = wanted.filter(may_save) else {
            return self.read_leaf(leaf, PagePart::All, end_row);
        };
        let Some(levels) = self.read_leaf(leaf, PagePart::Levels, end_row)? else {
            return Ok(None);
        };
        if !levels.any(wanted)? {
            return Ok(Some(levels));
        }
        self.read_leaf(
            leaf,
            levels.text_bytes().map_or(PagePart::All, PagePart::Beginning),
            end_row,
        )
    }

    /// Returns which rows have a value in column `leaf`, for all rows or those of `chosen`. The
    /// column must not be in a list. Cost: decompresses only the levels. If
    /// [`Chunk::known_presence`] knows the answer, the column need not even be fetched. Errors:
    /// `Data`.
    pub(super) fn presence(
        &self,
        leaf: usize,
        chosen: Option<&[Range<usize>]>,
    ) -> Result<BooleanArray> {
        let described = self.schema().column(leaf);
        let all = match self.chunk(leaf).known_presence(self.rows) {
            Some(true) => BooleanBuffer::new_set(self.rows),
            Some(false) => BooleanBuffer::new_unset(self.rows),
            None if (described.max_rep_level(), described.max_def_level()) == (0, 1) => {
                presence(&mut *self.row_group.pages(leaf, PagePart::Levels, None)?, self.rows)?
            }
            None => {
                return Err(Error::data(format!("{} is not a nullable column", described.path())));
            }
        };
        if let Some(rows) = chosen.and_then(|ranges| scattered_rows(ranges, self.rows)) {
            let is_present = |at: usize| all.value(rows[at] as usize);
            return Ok(BooleanBuffer::collect_bool(rows.len(), is_present).into());
        }
        Ok(match chosen {
            None => all.into(),
            Some(chosen) => filter(
                &BooleanArray::from(all),
                &bits_of(chosen.iter().cloned(), self.rows).into(),
            )?
            .as_boolean()
            .clone(),
        })
    }

    /// Returns the texts in the dictionary of column `leaf`, or None if it has none. It is enough
    /// if the dictionary page was fetched. Errors: `Data`.
    pub(super) fn dictionary(&self, leaf: usize) -> Result<Option<StringArray>> {
        Ok(dictionary(&mut *self.row_group.pages(leaf, PagePart::All, None)?)?)
    }

    /// Returns false if the dictionary of column `leaf` certainly lacks `text`. It is enough if the
    /// dictionary page was fetched. Errors: `Data`.
    pub(super) fn dictionary_may_have(&self, leaf: usize, text: &str) -> Result<bool> {
        Ok(dictionary_may_have(&mut *self.row_group.pages(leaf, PagePart::All, None)?, text)?)
    }

    fn chunk(&self, leaf: usize) -> &Chunk {
        &self.row_group.chunks[leaf]
    }

    fn schema(&self) -> &SchemaDescriptor {
        self.row_group.metadata.file_metadata().schema_descr()
    }

    /// Returns the shape of a column, or None if [`decode`](super::decode) cannot handle its levels
    /// or the encodings that the footer names.
    fn shape(&self, leaf: usize) -> Result<Option<Shape>> {
        let (described, field) = (self.schema().column(leaf), self.field(leaf)?);
        let shape = Shape { nullable: field.is_nullable(), listed: described.max_rep_level() > 0 };
        let has_usual_levels = (described.max_rep_level(), described.max_def_level())
            == (i16::from(shape.listed), i16::from(shape.listed) + i16::from(shape.nullable));
        let known = |encoding| LeafPages::knows(field.data_type(), encoding);
        // If data pages have several encodings, the dictionary grew too large.
        let may_be_known = self
            .chunk(leaf)
            .page_encodings()
            .is_none_or(|mut all| all.next().is_none_or(known) && all.next().is_none());
        Ok((has_usual_levels && may_be_known).then_some(shape))
    }

    /// Reads `part` of the pages of a column, for rows before row `end_row` of the row group. Returns
    /// None if [`decode`](super::decode) cannot handle the pages.
    fn read_leaf(&self, leaf: usize, part: PagePart, end_row: usize) -> Result<Option<LeafPages>> {
        let Some(shape) = self.shape(leaf)? else { return Ok(None) };
        let entries_max = usize::try_from(self.chunk(leaf).entries)
            .map_err(|_| Error::data("a column has too many values"))?;
        let chosen = self.chosen.get(&leaf);
        let rows = chosen.map_or(self.rows, ChosenPages::row_count);
        let end_row = chosen.map_or(end_row, |chosen| chosen.rows_before(end_row));
        let extent = Extent { rows, entries_max, end_row };
        let mut pages = self.row_group.pages(leaf, part, chosen)?;
        Ok(LeafPages::read(&mut *pages, self.field(leaf)?.data_type(), shape, extent)?)
    }

    /// Returns the Arrow field of a leaf column. Within lists this is a field of their structs.
    fn field(&self, leaf: usize) -> Result<&FieldRef> {
        let root = &self.arrow_schema.fields()[self.schema().get_column_root_idx(leaf)];
        let described = self.schema().column(leaf);
        match parts(root) {
            None => Ok(root),
            Some(parts) => {
                let part = parts.iter().find(|part| part.name() == described.name());
                part.ok_or_else(|| {
                    Error::data(format!("the Arrow schema has no {}", described.path()))
                })
            }
        }
    }

    /// Adds the columns that the Parquet library has decoded into `batch`.
    fn add_others(
        &self,
        roots: &mut BTreeMap<usize, Root>,
        others: &[usize],
        batch: &RecordBatch,
    ) -> Result<()> {
        for &leaf in others {
            let at = self.schema().get_column_root_idx(leaf);
            let name = self.arrow_schema.field(at).name();
            let missing = || {
                Error::data(format!("column {} was not decoded", self.schema().column(leaf).path()))
            };
            let column = batch.column_by_name(name).ok_or_else(missing)?;
            let root = roots.entry(at).or_default();
            root.by_library = Some(column.clone());
            if root.lists.is_some() {
                let items = column
                    .as_list_opt::<i32>()
                    .and_then(|list| list.values().as_struct_opt())
                    .ok_or_else(missing)?;
                root.leaves.insert(
                    leaf,
                    items
                        .column_by_name(self.schema().column(leaf).name())
                        .ok_or_else(missing)?
                        .clone(),
                );
            }
        }
        Ok(())
    }

    /// Builds column `at` of the resulting batch.
    fn column(&self, at: usize, root: Root) -> Result<(FieldRef, ArrayRef)> {
        let field = &self.arrow_schema.fields()[at];
        let (Some(lists), DataType::List(item)) = (root.lists, field.data_type()) else {
            let array = root
                .by_library
                .or_else(|| root.leaves.into_values().next())
                .ok_or_else(|| Error::internal("a column without a leaf"))?;
            let is_nullable = field.is_nullable() || array.null_count() > 0;
            if (field.data_type(), field.is_nullable()) == (array.data_type(), is_nullable) {
                return Ok((field.clone(), array));
            }
            let field = field.as_ref().clone().with_data_type(array.data_type().clone());
            return Ok((Arc::new(field.with_nullable(is_nullable)), array));
        };
        // `try_new` fails if the lists of the leaf columns differ in length.
        let lists = root
            .by_library
            .as_ref()
            .and_then(|list| Some(list.as_list_opt::<i32>()?.offsets().clone()))
            .unwrap_or(lists);
        let fields = root
            .leaves
            .keys()
            .map(|&leaf| self.field(leaf).cloned())
            .collect::<Result<Fields>>()?;
        let uneven =
            |error| Error::data("the child columns of a list are inconsistent").with_source(error);
        let items = StructArray::try_new(fields.clone(), root.leaves.into_values().collect(), None)
            .map_err(uneven)?;
        let item = Arc::new(item.as_ref().clone().with_data_type(DataType::Struct(fields)));
        let array =
            ListArray::try_new(item.clone(), lists, Arc::new(items), None).map_err(uneven)?;
        Ok((Arc::new(field.as_ref().clone().with_data_type(DataType::List(item))), Arc::new(array)))
    }

    fn by_library(&self, leaves: &[usize], chosen: Option<&[Range<usize>]>) -> Result<RecordBatch> {
        let mask = ProjectionMask::leaves(self.schema(), leaves.iter().copied());
        let levels =
            parquet_to_arrow_field_levels(self.schema(), mask, Some(self.arrow_schema.fields()))?;
        let selection = chosen
            .map(|rows| RowSelection::from_consecutive_ranges(rows.iter().cloned(), self.rows));
        let mut reader = ParquetRecordBatchReader::try_new_with_row_groups(
            &levels,
            &self.row_group,
            self.rows.max(1),
            selection,
        )?;
        let schema = arrow::record_batch::RecordBatchReader::schema(&reader);
        match reader.next().transpose()? {
            None => Ok(RecordBatch::new_empty(schema)),
            Some(batch) => match reader.next().transpose()? {
                None => Ok(batch),
                Some(_) => Err(Error::data("a row group has more rows than its index says")),
            },
        }
    }
}

/// Returns a bit for each of `rows` rows. The rows in `ranges` are set.
fn bits_of(ranges: impl IntoIterator<Item = Range<usize>>, rows: usize) -> BooleanBuffer {
    let mut bits = BooleanBufferBuilder::new(rows);
    for range in ranges {
        bits.append_n(range.start.saturating_sub(bits.len()), false);
        bits.append_n(range.len(), true);
    }
    bits.append_n(rows.saturating_sub(bits.len()), false);
    bits.finish()
}

/// Returns the position after the last bit that is set, or 0 if there is none.
fn end_of(bits: &BooleanBuffer) -> usize {
    let chunks = bits.bit_chunks();
    let last = chunks.iter_padded().enumerate().filter(|&(_, word)| word != 0).last();
    last.map_or(0, |(at, word)| 64 * at + word.ilog2() as usize + 1)
}

/// Returns the rows in `ranges`, or None if they are long and a large part of `all` rows.
fn scattered_rows(ranges: &[Range<usize>], all: usize) -> Option<Vec<u32>> {
    let count: usize = ranges.iter().map(Range::len).sum();
    let rows = ranges.iter().flat_map(|range| range.start as u32..range.end as u32);
    let count_max = (SCATTERED_LENGTH_MAX * ranges.len()).max(all / SCATTERED_ONE_IN);
    (count <= count_max).then(|| rows.collect())
}

fn other_encodings() -> Error {
    Error::data("the encodings of a column do not match the footer")
}

/// Returns the fields of the structs in a column of lists, or None for any other column.
fn parts(root: &Field) -> Option<&Fields> {
    match root.data_type() {
        DataType::List(item) => match item.data_type() {
            DataType::Struct(parts) => Some(parts),
            _ => None,
        },
        _ => None,
    }
}

#[cfg(test)]
mod tests;
