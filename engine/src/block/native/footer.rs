//! The parsed footer of a block's Parquet file.
//!
//! Most blocks of a tenant have the same columns. So everything that follows from the columns alone
//! is computed once and shared by all open blocks that have them.

use std::sync::{Arc, LazyLock};

use arrow::datatypes::SchemaRef;
use parquet::{
    arrow::arrow_reader::{ArrowReaderMetadata, ArrowReaderOptions},
    file::metadata::{FileMetaData, KeyValue, ParquetMetaData, ParquetMetaDataReader},
    schema::types::{SchemaDescPtr, SchemaDescriptor},
};

use crate::{error::Result, memory::interner::Interner, spans::schema::SpanSchema};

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
    /// The Parquet schema and the key-value pairs of the footer. The other fields follow from them.
    stored: (SchemaDescPtr, Option<Vec<KeyValue>>),
    arrow: SchemaRef,
    spans: SpanSchema,
    /// The numbers of the leaf columns, sorted by [`path_of`].
    leaves: Vec<usize>,
}

/// Returns the name of the column to which a leaf column belongs, and within events and links the
/// name of the field. For other columns, the second part is empty.
fn path_of(schema: &SchemaDescriptor, leaf: usize) -> (&str, &str) {
    match schema.columns()[leaf].path().parts() {
        [column, .., part] => (column, part),
        [column] => (column, ""),
        [] => ("", ""),
    }
}

impl Layout {
    /// Returns the layout of a file. Errors: `Data` if the file has no spans.
    fn of(metadata: &Arc<ParquetMetaData>) -> Result<Arc<Self>> {
        let file = metadata.file_metadata();
        let (schema, pairs) = (file.schema_descr_ptr(), file.key_value_metadata());
        // One of the values is the encoded Arrow schema.
        let key: Vec<_> = pairs.into_iter().flatten().map(|pair| &pair.value).collect();
        let is_same = |known: &Self| {
            known.stored.1.as_ref() == pairs && known.stored.0.root_schema() == schema.root_schema()
        };
        if let Some(known) = LAYOUTS.find(&key, is_same) {
            return Ok(known);
        }
        let parquet = ArrowReaderMetadata::try_new(metadata.clone(), ArrowReaderOptions::new())?;
        let mut leaves: Vec<usize> = (0..schema.num_columns()).collect();
        leaves.sort_by_key(|&leaf| path_of(&schema, leaf));
        let layout = Arc::new(Self {
            leaves,
            spans: SpanSchema::from_arrow(parquet.schema())?,
            arrow: parquet.schema().clone(),
            stored: (schema, pairs.cloned()),
        });
        LAYOUTS.add(&key, &layout);
        Ok(layout)
    }
}

impl Footer {
    /// Parses a footer without its last eight bytes. Errors: `Data`.
    pub(super) fn parse(bytes: &[u8]) -> Result<Self> {
        let metadata = Arc::new(ParquetMetaDataReader::decode_metadata(bytes)?);
        let layout = Layout::of(&metadata)?;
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

    /// Returns the number of a leaf column. `part` is the name of a field within events or links,
    /// and empty for other columns.
    pub(super) fn leaf(&self, column: &str, part: &str) -> Option<usize> {
        let Layout { stored: (schema, _), leaves, .. } = &*self.layout;
        let at = leaves.binary_search_by_key(&(column, part), |&leaf| path_of(schema, leaf));
        at.ok().map(|at| leaves[at])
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
    fn footer(spans: u64, has_events: bool) -> Footer {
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
        Footer::parse(&block.data[end - block.footer_bytes..end]).unwrap()
    }

    #[test]
    fn only_blocks_with_the_same_columns_share_a_layout() {
        let (one, two, with_events) = (footer(1, false), footer(2, false), footer(1, true));
        assert!(Arc::ptr_eq(&one.layout, &two.layout));
        assert_eq!([&one, &two].map(|footer| footer.metadata.row_group(0).num_rows()), [1, 2]);
        assert!(!Arc::ptr_eq(&one.layout, &with_events.layout));
    }
}
