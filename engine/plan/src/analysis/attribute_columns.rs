//! Reads span attributes straight from their columns. As OTLP, each would cost two allocations, and
//! each repeated text a lookup. The ids of links are read so too, because OTLP would need their attributes.

use std::sync::Arc;

use arrow::{
    array::{Array, ArrayRef, Int64Array},
    buffer::OffsetBuffer,
    record_batch::RecordBatch,
};
use skein_base::error::Result;
use skein_changes::{AttributeId, Key, SpanId, Spans, TraceId, Value};
use skein_proto::otlp::trace::v1::Span;
use skein_spans::{
    read::{ColumnFinder, Texts, Typed, ints, list_items, list_opt},
    schema::{RARE, SpanSchema},
};

/// The column of span flags. The analysis ignores them, so it carries each span's row through the
/// assembler, which reorders spans.
const FLAGS: &str = RARE[0].2;

const LINKS: &str = "links";

/// The span attribute columns and the links of one batch.
pub(super) struct AttributeColumns<'a> {
    columns: Vec<Column<'a>>,
    /// The position of each row's first link in `links`.
    link_offsets: Option<OffsetBuffer<i32>>,
    links: Vec<(TraceId, SpanId)>,
}

struct Column<'a> {
    key: &'a str,
    values: Typed,
    /// The attribute of each dictionary entry that has occurred.
    known: Vec<Option<AttributeId>>,
}

impl<'a> AttributeColumns<'a> {
    /// Splits `batch` into these columns and the rest. Errors: `Data`.
    pub(super) fn split(
        batch: &RecordBatch,
        schema: &'a SpanSchema,
    ) -> Result<(Self, RecordBatch)> {
        let (finder, mut columns) = (ColumnFinder::new(batch), Vec::new());
        for field in &schema.attributes {
            if let Some(array) = finder.find(&field.name)
                && array.null_count() < array.len()
            {
                let values = Typed::of(array)?;
                columns.push(Column { key: &field.column.key, values, known: Vec::new() });
            }
        }
        let (list, mut links) = (list_opt(batch, LINKS)?, Vec::new());
        if let Some(items) = list.map(list_items).transpose()? {
            let (high, low) = (ints(&items, "trace_id_high")?, ints(&items, "trace_id_low")?);
            let trace = |at| skein_spans::TraceId::from_halves(high.value(at), low.value(at)).0;
            let spans = ints(&items, "span_id")?.values().iter().enumerate();
            links.extend(spans.map(|(at, span)| (trace(at), span.to_be_bytes())));
        }
        let own = Self { columns, link_offsets: list.map(|it| it.offsets().clone()), links };
        let rows: ArrayRef = Arc::new(Int64Array::from_iter_values(0..batch.num_rows() as i64));
        let names = batch.schema_ref().fields().iter().map(|field| field.name().as_str());
        let rest = (names.zip(batch.columns().iter().cloned()))
            .filter(|(name, _)| !name.starts_with("span.") && *name != FLAGS && *name != LINKS);
        Ok((own, RecordBatch::try_from_iter(rest.chain([(FLAGS, rows)]))?))
    }

    /// Returns the links of a span that was assembled from the rest of the batch.
    pub(super) fn links(&self, span: &Span) -> &[(TraceId, SpanId)] {
        let (Some(offsets), row) = (&self.link_offsets, span.flags as usize) else { return &[] };
        &self.links[offsets[row] as usize..offsets[row + 1] as usize]
    }

    /// Adds the attributes of a span that was assembled from the rest of the batch.
    pub(super) fn add(&mut self, spans: &mut Spans, span: &Span, ids: &mut Vec<AttributeId>) {
        let row = span.flags as usize;
        for column in &mut self.columns {
            if column.values.is_valid(row) {
                ids.push(column.attribute(spans, row));
            }
        }
    }
}

impl Column<'_> {
    fn attribute(&mut self, spans: &mut Spans, row: usize) -> AttributeId {
        let key = Key::Span(self.key);
        let value = match &self.values {
            Typed::Text(Texts::Dictionary(dictionary, texts)) => {
                let entry = dictionary.keys().value(row) as usize;
                if self.known.len() <= entry {
                    self.known.resize(entry + 1, None);
                }
                return *self.known[entry]
                    .get_or_insert_with(|| spans.attribute(key, Value::Text(texts.value(entry))));
            }
            Typed::Text(texts) => Value::Text(texts.get(row).unwrap_or_default()),
            Typed::Int(values) => Value::Int(values.value(row)),
            Typed::Double(values) => Value::Float(values.value(row)),
            Typed::Bool(values) => Value::Bool(values.value(row)),
        };
        spans.attribute(key, value)
    }
}
