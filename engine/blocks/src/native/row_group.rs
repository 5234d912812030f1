//! Decodes the columns of a fetched row group into one batch. [`decode`](super::decode) handles the
//! usual encodings, and the Parquet library handles the rest.

use std::{collections::BTreeMap, ops::Range, sync::Arc};

use arrow::{
    array::{
        ArrayRef, AsArray, BooleanArray, BooleanBufferBuilder, ListArray, StringArray, StructArray,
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
    decode::{LeafPages, Shape, dictionary, dictionary_may_have, presence},
    pages::{FetchedRowGroup, PagePart},
};

/// From this size on, it pays to decompress only the levels of a column first. If no wanted row has
/// a value, the rest is skipped.
const LONG_BYTES: u64 = 256 << 10;

/// The fetched columns of a row group.
pub(super) struct FetchedColumns<'a, R> {
    arrow_schema: &'a Schema,
    row_group: FetchedRowGroup<'a, R>,
    rows: usize,
    long_bytes: u64,
}

/// A column of the table while its leaf columns are decoded. For a column of lists, it also has the
/// offsets of the lists in all rows, and the entries that belong to wanted rows.
#[derive(Default)]
struct Root {
    leaves: BTreeMap<usize, ArrayRef>,
    lists: Option<OffsetBuffer<i32>>,
    kept_entries: Option<BooleanBuffer>,
    /// The column as decoded by the Parquet library. If some leaf columns were decoded here, only
    /// its list offsets (of the wanted rows) and its missing leaf columns are used.
    by_library: Option<ArrayRef>,
}

impl Root {
    /// Stores the offsets of the lists, if `pages` has them.
    fn note_lists(&mut self, pages: &LeafPages, keep: Option<&BooleanBuffer>) {
        if let Some(lists) = pages.lists() {
            self.kept_entries = keep.map(|keep| kept_entries(&lists, keep));
            self.lists = Some(lists);
        }
    }

    /// Returns which entries of the leaf columns are wanted, or None if all are. In a column of
    /// lists these are list entries, otherwise rows. `keep` has the wanted rows.
    fn kept<'a>(&'a self, keep: Option<&'a BooleanBuffer>) -> Option<&'a BooleanBuffer> {
        if self.lists.is_some() { self.kept_entries.as_ref() } else { keep }
    }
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
        }
    }

    /// Decodes the columns `leaves` for all rows or for the ranges `chosen`, which must ascend and
    /// not overlap. Errors: `Data`.
    pub(super) fn decode(
        &self,
        leaves: &[usize],
        chosen: Option<&[Range<usize>]>,
    ) -> Result<RecordBatch> {
        if leaves.is_empty() {
            // The library would convert the whole schema only to count the rows.
            let rows = chosen.map_or(self.rows, |chosen| chosen.iter().map(Range::len).sum());
            let schema = Schema::empty().with_metadata(self.arrow_schema.metadata().clone());
            let options = RecordBatchOptions::new().with_row_count(Some(rows));
            return Ok(RecordBatch::try_new_with_options(Arc::new(schema), Vec::new(), &options)?);
        }
        let keep = chosen.map(|chosen| bits_of(chosen.iter().cloned(), self.rows));
        let (mut roots, mut others) = (BTreeMap::<usize, Root>::new(), Vec::new());
        for &leaf in leaves {
            let root = roots.entry(self.schema().get_column_root_idx(leaf)).or_default();
            let found = match keep
                .as_ref()
                .filter(|_| self.chunk(leaf).unpacked_bytes >= self.long_bytes)
            {
                Some(keep) => self.read_long_leaf(leaf, root, keep)?,
                None => self.read_leaf(leaf, root.lists.is_none(), PagePart::All)?,
            };
            let Some(pages) = found else {
                others.push(leaf);
                continue;
            };
            root.note_lists(&pages, keep.as_ref());
            root.leaves.insert(leaf, pages.decode(root.kept(keep.as_ref()))?);
        }
        if !others.is_empty() {
            self.add_others(&mut roots, &others, &self.by_library(&others, chosen)?)?;
        }
        let columns = roots
            .into_iter()
            .map(|(at, root)| self.column(at, root, keep.as_ref()))
            .collect::<Result<Vec<_>>>()?;
        let (fields, arrays): (Vec<_>, Vec<_>) = columns.into_iter().unzip();
        Ok(RecordBatch::try_new(
            Arc::new(Schema::new_with_metadata(fields, self.arrow_schema.metadata().clone())),
            arrays,
        )?)
    }

    /// Does the same as [`read_leaf`](Self::read_leaf) for a long column of which only some rows
    /// are wanted. If none of these rows has a value, most of the pages is not decompressed.
    fn read_long_leaf(
        &self,
        leaf: usize,
        root: &mut Root,
        keep: &BooleanBuffer,
    ) -> Result<Option<LeafPages>> {
        let Some(levels) = self.read_leaf(leaf, root.lists.is_none(), PagePart::Levels)? else {
            return Ok(None);
        };
        root.note_lists(&levels, Some(keep));
        if levels.any(root.kept(Some(keep))) {
            self.read_leaf(leaf, false, PagePart::All)
        } else {
            Ok(Some(levels))
        }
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
                presence(&mut *self.row_group.pages(leaf, PagePart::Levels)?, self.rows)?
            }
            None => {
                return Err(Error::data(format!(
                    "{} is not a column that rows may lack",
                    described.path()
                )));
            }
        };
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
        Ok(dictionary(&mut *self.row_group.pages(leaf, PagePart::All)?)?)
    }

    /// Returns false if the dictionary of column `leaf` certainly lacks `text`. It is enough if the
    /// dictionary page was fetched. Errors: `Data`.
    pub(super) fn dictionary_may_have(&self, leaf: usize, text: &str) -> Result<bool> {
        Ok(dictionary_may_have(&mut *self.row_group.pages(leaf, PagePart::All)?, text)?)
    }

    fn chunk(&self, leaf: usize) -> &Chunk {
        &self.row_group.chunks[leaf]
    }

    fn schema(&self) -> &SchemaDescriptor {
        self.row_group.metadata.file_metadata().schema_descr()
    }

    /// Reads the pages of a column, or only the part that is needed. If `lists` is true, the starts
    /// of lists are collected. Returns None if [`decode`](super::decode) cannot handle the pages.
    fn read_leaf(&self, leaf: usize, lists: bool, part: PagePart) -> Result<Option<LeafPages>> {
        let described = self.schema().column(leaf);
        let field = self.field(leaf)?;
        let shape = Shape { nullable: field.is_nullable(), listed: described.max_rep_level() > 0 };
        if (described.max_rep_level(), described.max_def_level())
            != (i16::from(shape.listed), i16::from(shape.listed) + i16::from(shape.nullable))
        {
            return Ok(None);
        }
        let chunk = self.chunk(leaf);
        let known = |encoding| LeafPages::knows(field.data_type(), encoding);
        // If data pages have several encodings, the dictionary grew too large.
        let may_be_known = chunk
            .page_encodings()
            .is_none_or(|mut all| all.next().is_none_or(known) && all.next().is_none());
        if !may_be_known {
            return Ok(None);
        }
        let count = usize::try_from(chunk.entries)
            .map_err(|_| Error::data("a column has too many values"))?;
        let mut pages = self.row_group.pages(leaf, part)?;
        Ok(LeafPages::read(&mut *pages, field.data_type(), shape, self.rows, count, lists)?)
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
    fn column(
        &self,
        at: usize,
        root: Root,
        keep: Option<&BooleanBuffer>,
    ) -> Result<(FieldRef, ArrayRef)> {
        let field = &self.arrow_schema.fields()[at];
        let (Some(lists), DataType::List(item)) = (root.lists, field.data_type()) else {
            let array = root
                .by_library
                .or_else(|| root.leaves.into_values().next())
                .ok_or_else(|| Error::internal("a column without a leaf"))?;
            if field.data_type() == array.data_type() {
                return Ok((field.clone(), array));
            }
            return Ok((
                Arc::new(field.as_ref().clone().with_data_type(array.data_type().clone())),
                array,
            ));
        };
        // `try_new` fails if the lists of the leaf columns differ in length.
        let lists = root
            .by_library
            .as_ref()
            .and_then(|list| Some(list.as_list_opt::<i32>()?.offsets().clone()))
            .unwrap_or_else(|| kept_lists(lists, keep));
        let fields = root
            .leaves
            .keys()
            .map(|&leaf| self.field(leaf).cloned())
            .collect::<Result<Fields>>()?;
        let items =
            StructArray::try_new(fields.clone(), root.leaves.into_values().collect(), None)?;
        let item = Arc::new(item.as_ref().clone().with_data_type(DataType::Struct(fields)));
        let array = ListArray::try_new(item.clone(), lists, Arc::new(items), None)?;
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

/// Returns a bit for each list entry. The entries of rows in `keep` are set.
fn kept_entries(lists: &OffsetBuffer<i32>, keep: &BooleanBuffer) -> BooleanBuffer {
    let length = lists.last().map_or(0, |&end| end as usize);
    bits_of(keep.set_slices().map(|(from, to)| lists[from] as usize..lists[to] as usize), length)
}

/// Returns the list offsets of the rows in `keep`, or of all rows without it.
fn kept_lists(lists: OffsetBuffer<i32>, keep: Option<&BooleanBuffer>) -> OffsetBuffer<i32> {
    match keep {
        None => lists,
        Some(keep) => OffsetBuffer::from_lengths(
            keep.set_indices().map(|row| (lists[row + 1] - lists[row]) as usize),
        ),
    }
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
