//! The parsed footer of a block's Parquet file.
//!
//! Most blocks of a tenant have the same columns. So everything that follows from the columns alone
//! is computed once and shared by all open blocks that have them.

use std::sync::{Arc, LazyLock};

use arrow::datatypes::SchemaRef;
use hashbrown::HashMap;
use memchr::memmem;
use parquet::{
    arrow::{ARROW_SCHEMA_META_KEY, parquet_to_arrow_schema},
    file::metadata::{
        FileMetaData, ParquetMetaData, ParquetMetaDataOptions, ParquetMetaDataReader,
        ParquetStatisticsPolicy,
    },
};
use skein_base::{
    error::{Error, Result},
    memory::interner::Interner,
};
use skein_spans::{
    otlp::wire::write_varint,
    schema::{Column, SpanSchema},
};

use super::chunk::Chunk;

/// The layouts of open blocks.
static LAYOUTS: LazyLock<Interner<Layout>> = LazyLock::new(Interner::default);

/// A parsed footer.
#[derive(Debug)]
pub(super) struct Footer {
    /// The chunks of the first row group by leaf column, then those of the second, and so on.
    chunks: Vec<Chunk>,
    layout: Arc<Layout>,
}

/// The columns of a file, in the forms in which readers need them.
#[derive(Debug)]
struct Layout {
    /// The bytes from which all other fields follow: the [start](schema_part) and the
    /// [end](arrow_part) of the footer.
    key: [Box<[u8]>; 2],
    /// The footer without row groups and key-value pairs.
    parquet: ParquetMetaData,
    arrow: SchemaRef,
    spans: SpanSchema,
    /// The number of the leaf column of each column that has no lists.
    leaves: HashMap<Column, usize>,
    /// The leaf columns within events and links: the column, the name of the field, and the number.
    parts: Vec<(Column, Box<str>, usize)>,
    /// The estimated memory of all fields.
    memory_bytes: usize,
}

/// Returns the end of a footer, from the encoded Arrow schema on.
fn arrow_part(footer: &[u8]) -> &[u8] {
    // Searching forwards is several times faster than `rfind`.
    memmem::find_iter(footer, ARROW_SCHEMA_META_KEY).last().map_or(&[], |at| &footer[at..])
}

/// Returns the start of a footer, up to the end of the Parquet schema. The file has `rows` rows. If
/// this end is not found, returns the whole footer.
fn schema_part(footer: &[u8], rows: i64) -> &[u8] {
    // In Thrift's compact encoding, the schema is followed by a field of 64 bits with the number of
    // rows, and then by a list.
    let mut next = vec![0x16];
    write_varint(&mut next, (rows << 1 ^ rows >> 63) as u64);
    next.push(0x19);
    // These bytes may also occur inside the schema. So check that the part has the whole schema.
    let part = memmem::find(footer, &next).map(|end| &footer[..end]);
    part.filter(|part| ParquetMetaDataReader::decode_schema(part).is_ok()).unwrap_or(footer)
}

impl Layout {
    /// Makes the layout of a file. `key` has the bytes from which its columns were parsed. Errors:
    /// `Data` if the file has no spans.
    fn new(file: &FileMetaData, key: [&[u8]; 2]) -> Result<Arc<Self>> {
        let schema = file.schema_descr_ptr();
        let arrow = Arc::new(parquet_to_arrow_schema(&schema, file.key_value_metadata())?);
        let spans = SpanSchema::from_arrow(&arrow)?;
        let (mut by_name, mut parts) = (HashMap::with_capacity(schema.num_columns()), Vec::new());
        for (at, leaf) in schema.columns().iter().enumerate() {
            match leaf.path().parts() {
                [name] => drop(by_name.insert(name.as_str(), at)),
                [name, .., part] if name == "events" => {
                    parts.push((Column::Events, part.as_str().into(), at));
                }
                [name, .., part] if name == "links" => {
                    parts.push((Column::Links, part.as_str().into(), at));
                }
                _ => {}
            }
        }
        let leaf = |column: Column| {
            let at = match column {
                Column::Attribute(at) => by_name.get(spans.attributes[at as usize].name.as_str()),
                _ => by_name.get(spans.field(column, &[]).name().as_str()),
            };
            Some((column, *at?))
        };
        let lists = (0..spans.lists.len() as u32).map(Column::List);
        let presences = (0..spans.attributes.len() as u32).map(Column::Presence);
        let nested = spans.nested_by_key.iter().copied().map(Column::NestedByKey);
        let copies = lists.chain(presences).chain([Column::RestByKey]).chain(nested);
        let leaves = spans.columns().into_iter().chain(copies).filter_map(leaf).collect();
        drop(by_name);
        // Keep no copy of the key-value pairs: they are half of the footer of a small block.
        let file = FileMetaData::new(file.version(), 0, None, None, schema, None);
        let parquet = ParquetMetaData::new(file, Vec::new());
        let memory_bytes =
            parquet.memory_size() + arrow.fields().size() + key[0].len() + key[1].len();
        let key = key.map(Box::from);
        Ok(Arc::new(Self { key, parquet, arrow, spans, leaves, parts, memory_bytes }))
    }

    fn leaf_count(&self) -> usize {
        self.parquet.file_metadata().schema_descr().num_columns()
    }
}

impl Footer {
    /// Parses a footer without its last eight bytes. Errors: `Data`.
    pub(super) fn parse(bytes: &[u8]) -> Result<Self> {
        let end = arrow_part(bytes);
        let is_same = |known: &Layout| *known.key[1] == *end && bytes.starts_with(&known.key[0]);
        let known = LAYOUTS.find(end, is_same);
        let mut options =
            ParquetMetaDataOptions::new().with_size_stats_policy(ParquetStatisticsPolicy::SkipAll);
        if let Some(known) = &known {
            options.set_schema(known.parquet.file_metadata().schema_descr_ptr());
        }
        let metadata = ParquetMetaDataReader::decode_metadata_with_options(bytes, Some(&options))?;
        let layout = match known {
            Some(known) => known,
            None => {
                let file = metadata.file_metadata();
                let layout = Layout::new(file, [schema_part(bytes, file.num_rows()), end])?;
                LAYOUTS.add(end, &layout);
                layout
            }
        };
        let mut chunks = Vec::with_capacity(metadata.num_row_groups() * layout.leaf_count());
        for chunk in metadata.row_groups().iter().flat_map(|group| group.columns()) {
            chunks.push(Chunk::of(chunk)?);
        }
        if !chunks.len().is_multiple_of(layout.leaf_count()) {
            return Err(Error::data("the columns of a row group do not match the schema"));
        }
        Ok(Self { chunks, layout })
    }

    /// Returns the chunks of each row group, by leaf column.
    pub(super) fn row_groups(&self) -> impl ExactSizeIterator<Item = &[Chunk]> {
        self.chunks.chunks_exact(self.layout.leaf_count())
    }

    /// Returns the chunks of row group `group`, by leaf column.
    pub(super) fn chunks(&self, group: usize) -> &[Chunk] {
        let leaves = self.layout.leaf_count();
        &self.chunks[group * leaves..][..leaves]
    }

    /// Estimates the memory of the footer. The layout counts for each block that shares it.
    pub(super) fn memory_bytes(&self) -> usize {
        size_of_val(&*self.chunks) + self.layout.memory_bytes
    }

    /// Returns the footer without row groups, for the Parquet library.
    pub(super) fn parquet(&self) -> &ParquetMetaData {
        &self.layout.parquet
    }

    /// Returns the columns as an Arrow schema.
    pub(super) fn arrow_schema(&self) -> &SchemaRef {
        &self.layout.arrow
    }

    /// Returns the columns as those of a span table.
    pub(super) fn span_schema(&self) -> &SpanSchema {
        &self.layout.spans
    }

    /// Returns the number of the leaf column of `column`, which must not be a column of lists.
    pub(super) fn leaf(&self, column: Column) -> Option<usize> {
        self.layout.leaves.get(&column).copied()
    }

    /// Returns the number of the leaf column of the field `part` within events or links.
    pub(super) fn leaf_within(&self, column: Column, part: &str) -> Option<usize> {
        let mut parts = self.layout.parts.iter();
        parts.find(|(own, name, _)| *own == column && **name == *part).map(|(.., leaf)| *leaf)
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use skein_spans::{
        builder::{SpanBuilder, SpanFields},
        gather::OrderedSpans,
        schema::ColumnPolicy,
    };

    use super::*;
    use crate::native::{reader::TAIL_BYTES, writer::write_block};

    /// Returns the footer of a block with `spans` spans. Events add columns.
    fn footer(spans: u64, has_events: bool) -> Vec<u8> {
        let mut builder = SpanBuilder::default();
        for number in 1..=spans {
            let (resource, scope) = (builder.resource(None, b""), builder.scope(None, b""));
            builder.begin_span();
            if has_events {
                builder.begin_event();
                builder.finish_event(1, b"event", 0);
            }
            let (trace_id, span_id) = ([1; 16], number.to_be_bytes());
            let times =
                SpanFields { start_unix_nano: 1, end_unix_nano: 2, ..SpanFields::default() };
            builder.finish_span(resource, scope, &SpanFields { trace_id, span_id, ..times });
        }
        let block =
            write_block(&OrderedSpans::of(builder.snapshot(), ColumnPolicy::BLOCK)).unwrap();
        let end = block.data.len() - TAIL_BYTES as usize;
        block.data[end - block.footer_bytes..end].to_vec()
    }

    #[test]
    fn only_blocks_with_the_same_columns_share_a_layout() {
        let parsed = |spans, has_events| Footer::parse(&footer(spans, has_events)).unwrap();
        // A block of a test that runs at the same time may replace the layout in between.
        let pairs = (0..10).map(|_| (parsed(1, false), parsed(200, false)));
        let mut shared = pairs.filter(|(one, two)| Arc::ptr_eq(&one.layout, &two.layout));
        let ((one, two), with_events) = (shared.next().unwrap(), parsed(1, true));
        assert_eq!([&one, &two].map(|footer| footer.chunks(0)[0].entries), [1, 200]);
        assert!(!Arc::ptr_eq(&one.layout, &with_events.layout));
    }

    #[test]
    fn a_corrupt_schema_does_not_reach_other_blocks() {
        let whole = footer(1, true);
        let mut corrupt = whole.clone();
        // The first name in a footer is in the Parquet schema.
        corrupt[memmem::find(&whole, b"time_offset_nanos").unwrap()] = b'x';
        for _ in 0..2 {
            let both = [&corrupt, &whole].map(|bytes| Footer::parse(bytes).ok());
            let has_times = both.each_ref().map(|footer| {
                footer.as_ref()?.leaf_within(Column::Events, "time_offset_nanos").map(drop)
            });
            assert_eq!(has_times, [None, Some(())]);
        }
    }
}
