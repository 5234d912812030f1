//! The parsed footer of a block's Parquet file.
//!
//! Most blocks of a tenant have the same columns. So everything that follows from the columns alone
//! is computed once and shared by all open blocks that have them.

use std::sync::{Arc, LazyLock};

use arrow::datatypes::SchemaRef;
use hashbrown::HashMap;
use memchr::memmem;
use parquet::{
    arrow::{
        ARROW_SCHEMA_META_KEY,
        arrow_reader::{ArrowReaderMetadata, ArrowReaderOptions},
    },
    file::metadata::{
        FileMetaData, ParquetMetaData, ParquetMetaDataOptions, ParquetMetaDataReader,
        ParquetStatisticsPolicy,
    },
    schema::types::SchemaDescPtr,
};

use crate::{
    error::Result,
    memory::interner::Interner,
    spans::{
        otlp::wire::write_varint,
        schema::{Column, SpanSchema},
    },
};

/// The layouts of all open blocks.
static LAYOUTS: LazyLock<Interner<Layout>> = LazyLock::new(Interner::default);

/// A parsed footer.
#[derive(Debug)]
pub(super) struct Footer {
    /// The row groups, with the place and the statistics of each column.
    pub(super) metadata: ParquetMetaData,
    layout: Arc<Layout>,
}

/// The columns of a file, in the forms in which readers need them.
#[derive(Debug)]
struct Layout {
    /// The start of the footer, up to the end of the Parquet schema.
    head: Box<[u8]>,
    /// The end of the footer, see [`tail_of`]. All other fields follow from the head and the tail.
    tail: Box<[u8]>,
    parquet: SchemaDescPtr,
    arrow: SchemaRef,
    spans: SpanSchema,
    /// The number of the leaf column of each column that has no lists.
    leaves: HashMap<Column, usize>,
    /// The leaf columns within events and links: the column, the name of the field, and the number.
    parts: Vec<(Column, Box<str>, usize)>,
}

/// Returns the end of a footer, from the encoded Arrow schema on.
fn tail_of(footer: &[u8]) -> &[u8] {
    // Searching forwards is several times faster than `rfind`.
    memmem::find_iter(footer, ARROW_SCHEMA_META_KEY).last().map_or(&[], |at| &footer[at..])
}

/// Returns the start of a footer, up to the end of the Parquet schema. The file has `rows` rows. If
/// this end is not found, returns the whole footer.
fn head_of(footer: &[u8], rows: i64) -> &[u8] {
    // In Thrift's compact encoding, the schema is followed by a field of 64 bits with the number of
    // rows, and then by a list.
    let mut next = vec![0x16];
    write_varint(&mut next, (rows << 1 ^ rows >> 63) as u64);
    next.push(0x19);
    // These bytes may also occur inside the schema. So check that the head has the whole schema.
    let head = memmem::find(footer, &next).map(|end| &footer[..end]);
    head.filter(|head| ParquetMetaDataReader::decode_schema(head).is_ok()).unwrap_or(footer)
}

impl Layout {
    /// Returns the layout of `footer`, if an open block has the same one.
    fn known(footer: &[u8]) -> Option<Arc<Self>> {
        let tail = tail_of(footer);
        LAYOUTS.find(tail, |known| *known.tail == *tail && footer.starts_with(&known.head))
    }

    /// Makes the layout of `footer`, which was parsed as `metadata`. Errors: `Data` if the file has
    /// no spans.
    fn new(footer: &[u8], metadata: &Arc<ParquetMetaData>) -> Result<Arc<Self>> {
        let file = metadata.file_metadata();
        let schema = file.schema_descr_ptr();
        let parquet = ArrowReaderMetadata::try_new(metadata.clone(), ArrowReaderOptions::new())?;
        let spans = SpanSchema::from_arrow(parquet.schema())?;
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
        let leaves = spans.columns().into_iter().filter_map(leaf).collect();
        drop(by_name);
        let layout = Arc::new(Self {
            leaves,
            parts,
            spans,
            arrow: parquet.schema().clone(),
            parquet: schema,
            head: head_of(footer, file.num_rows()).into(),
            tail: tail_of(footer).into(),
        });
        LAYOUTS.add(&*layout.tail, &layout);
        Ok(layout)
    }
}

impl Footer {
    /// Parses a footer without its last eight bytes. Errors: `Data`.
    pub(super) fn parse(bytes: &[u8]) -> Result<Self> {
        let known = Layout::known(bytes);
        let mut options =
            ParquetMetaDataOptions::new().with_size_stats_policy(ParquetStatisticsPolicy::SkipAll);
        if let Some(known) = &known {
            options.set_schema(known.parquet.clone());
        }
        let metadata = ParquetMetaDataReader::decode_metadata_with_options(bytes, Some(&options))?;
        let metadata = Arc::new(metadata);
        let layout = known.map_or_else(|| Layout::new(bytes, &metadata), Ok)?;
        // Keep no copy of the key-value pairs: they are half of the footer of a small block.
        let file = metadata.file_metadata();
        let (schema, orders) = (file.schema_descr_ptr(), file.column_orders().cloned());
        let file = FileMetaData::new(file.version(), file.num_rows(), None, None, schema, orders);
        let groups = Arc::unwrap_or_clone(metadata).into_builder().take_row_groups();
        Ok(Self { metadata: ParquetMetaData::new(file, groups), layout })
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
    use super::*;
    use crate::{
        block::native::{reader::TAIL_BYTES, writer::write_block},
        spans::{
            builder::{SpanBuilder, SpanFields},
            gather::OrderedSpans,
            schema::ColumnPolicy,
        },
    };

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
        assert_eq!([&one, &two].map(|footer| footer.metadata.row_group(0).num_rows()), [1, 200]);
        assert!(!Arc::ptr_eq(&one.layout, &with_events.layout));
    }

    #[test]
    fn a_damaged_schema_does_not_reach_other_blocks() {
        let whole = footer(1, true);
        let mut damaged = whole.clone();
        // The first name in a footer is in the Parquet schema.
        damaged[memmem::find(&whole, b"time_offset_nanos").unwrap()] = b'x';
        for _ in 0..2 {
            let both = [&damaged, &whole].map(|bytes| Footer::parse(bytes).ok());
            let has_times = both.each_ref().map(|footer| {
                footer.as_ref()?.leaf_within(Column::Events, "time_offset_nanos").map(drop)
            });
            assert_eq!(has_times, [None, Some(())]);
        }
    }
}
