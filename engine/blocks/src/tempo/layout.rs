//! The spans of a row group in block order, on which queries rely: newest trace first, and within a
//! trace parents before their children. Our own blocks are stored in this order.
//!
//! The order is computed when a row group is first read, and kept with the open block.

use arrow::{
    array::{Array, BinaryArray, Int32Array, StructArray, UInt32Array},
    datatypes::{Int64Type, UInt64Type},
};
use skein_base::error::{Error, Result};
use skein_spans::tree::{TraceRows, TreeBuilder};

use super::{
    file::TempoFile,
    nested::{Nested, binary, numbers},
    summary::Group,
};

/// The memory of a layout per span.
pub(super) const SPAN_BYTES: usize = 12;

/// The order of the spans of a row group, and their trees. All arrays have one entry per span in
/// block order, so a read of the whole row group need not copy them.
#[derive(Debug)]
pub(super) struct Layout {
    /// The position of each span in the row group, in file order.
    pub(super) spans: UInt32Array,
    /// See [`SpanOrder`](skein_spans::tree::SpanOrder).
    pub(super) parent_distance: Int32Array,
    pub(super) descendants: Int32Array,
    /// The number of bytes that were fetched to compute the layout.
    pub(super) fetched_bytes: u64,
}

impl Layout {
    /// Reads the ids and times of a row group, and puts its spans into block order. Cost: about 200
    /// ns per span.
    pub(super) async fn read(file: &TempoFile, group: &Group) -> Result<Self> {
        let names = ["SpanID", "ParentSpanID", "StartTimeUnixNano", "Kind"]
            .map(|name| format!("rs.ss.Spans.{name}"));
        let leaves = file.leaves(&names.each_ref().map(String::as_str));
        let decoded = file.decode(group, &leaves, None).await?;
        let spans = decoded.spans.ok_or_else(|| Error::data("column SpanID is missing"))?;
        let (ids, parents) = (binary(&spans, "SpanID")?, binary(&spans, "ParentSpanID")?);
        let starts = numbers::<UInt64Type>(&spans, "StartTimeUnixNano")?;
        let kinds = numbers::<Int64Type>(&spans, "Kind")?;
        let mut tree = TreeBuilder::default();
        let blank = TraceRows {
            id_high: 0,
            id_low: 0,
            first: 0,
            rows: 0,
            start_unix_nano: 0,
            duration_nanos: 0,
            root: None,
            wire_bytes: 0,
        };
        for &row in &group.file_rows {
            for at in group.spans_of(row as usize) {
                let at = at as usize;
                let (id, parent) = (span_id(ids, at), span_id(parents, at));
                tree.add_span(id, parent, starts.value(at), kinds.value(at) as i32);
            }
            tree.finish_trace(blank);
        }
        let order = tree.finish();
        let mut spans = Vec::with_capacity(order.rows.len());
        let mut places = order.rows.iter().map(|(_, place)| *place);
        for &row in &group.file_rows {
            let of_trace = group.spans_of(row as usize);
            spans.extend(places.by_ref().take(of_trace.len()).map(|place| of_trace.start + place));
        }
        Ok(Self {
            spans: spans.into(),
            parent_distance: order.parent_distance.into(),
            descendants: order.descendants.into(),
            fetched_bytes: decoded.bytes,
        })
    }
}

/// Returns the spans of some traces as one array.
pub(super) fn spans_of(traces: &StructArray) -> Result<StructArray> {
    let resource_spans = Nested::structs(traces, "rs")?;
    let scope_spans = Nested::structs(&resource_spans.items, "ss")?;
    Ok(Nested::structs(&scope_spans.items, "Spans")?.items)
}

/// Returns a span id as the integer of the span table. Shorter ids are padded on the left, and an
/// empty one gives zero.
pub(super) fn span_id(ids: &BinaryArray, at: usize) -> i64 {
    if ids.is_null(at) {
        return 0;
    }
    ids.value(at).iter().fold(0, |id, &byte| id << 8 | i64::from(byte))
}
