//! Reads rows of a row group as encoded OTLP requests.
//!
//! A sample has few spans of each resource, and decoding a resource costs as much as reading a span. So resources
//! and scopes are copied in their stored form, and spans pass through one buffer, which allocates nothing.

use std::ops::Range;

use hashbrown::HashMap;
use prost::Message;
use skein_base::{
    error::{Error, Result},
    memory::Reservation,
    stop,
};
use skein_source::{SourceRef, read::read_reserved, stats::ScanMetrics};
use skein_spans::{
    otlp::{
        reader::{SpanBuffer, SpanReader},
        wire::write_bytes_field,
    },
    read::small_ints,
    schema::Column,
    shared::SharedSnapshot,
};

/// The most spans in a request.
const REQUEST_SPANS_MAX: usize = 4096;

/// While a request is written, a span can be in the buffers of its scope, its resource and the request.
const COPIES: usize = 3;

/// The first byte of an entry of `ScopeSpans.spans`.
const SPAN_TAG: u8 = (2 << 3) | 2;

/// Returns `rows` of a row group as `ExportTraceServiceRequest` messages, and adds their size to `memory`. The
/// rows must be whole traces. Errors: those of the source, `Exhausted`.
pub(super) async fn read_requests(
    memory: &Reservation,
    source: &SourceRef,
    group: usize,
    rows: &[Range<usize>],
    metrics: &ScanMetrics,
) -> Result<Vec<Vec<u8>>> {
    let mut requests = Vec::new();
    if rows.is_empty() {
        return Ok(requests);
    }
    let schema = source.schema();
    let mut columns = vec![Column::TraceIdHigh, Column::TraceIdLow];
    columns.extend(SpanReader::columns(schema));
    let events = schema.event_columns();
    let scratch = memory.another();
    let batch =
        read_reserved(&scratch, source, group, &columns, &events, Some(rows), metrics).await?;
    let count = batch.num_rows();
    let table = Table {
        source,
        reader: SpanReader::new(&batch, schema, 0..count)?,
        resource_ids: small_ints(&batch, "resource_id")?.values(),
        scope_ids: small_ints(&batch, "scope_id")?.values(),
    };
    scratch.grow(table.reader.memory_bytes())?;
    for start in (0..count).step_by(REQUEST_SPANS_MAX) {
        stop::check()?;
        let own = start..count.min(start + REQUEST_SPANS_MAX);
        let request = table.request(own, &memory.another())?;
        memory.grow(request.len())?;
        requests.push(request);
    }
    Ok(requests)
}

/// The rows that were read.
struct Table<'a> {
    source: &'a SourceRef,
    reader: SpanReader,
    resource_ids: &'a [i32],
    scope_ids: &'a [i32],
}

/// The position of a row in a request. Its resource and its scope are given by their first rows.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Position {
    resource: usize,
    scope: usize,
    row: usize,
}

impl Table<'_> {
    fn positions(&self, rows: Range<usize>) -> Vec<Position> {
        let mut resources: HashMap<i32, usize> = HashMap::new();
        let mut scopes: HashMap<(usize, i32), usize> = HashMap::new();
        let mut positions = Vec::with_capacity(rows.len());
        for row in rows {
            let resource = *resources.entry(self.resource_ids[row]).or_insert(row);
            let scope = *scopes.entry((resource, self.scope_ids[row])).or_insert(row);
            positions.push(Position { resource, scope, row });
        }
        positions.sort_unstable();
        positions
    }

    /// Grows `memory` as the request does. No estimate from the columns is safe, because they hold a long text only
    /// once, however often it occurs.
    fn request(&self, rows: Range<usize>, memory: &Reservation) -> Result<Vec<u8>> {
        let positions = self.positions(rows);
        let mut buffer = SpanBuffer::default();
        let mut request: Vec<u8> = Vec::new();
        let mut resource_spans: Vec<u8> = Vec::new();
        let mut scope_spans: Vec<u8> = Vec::new();
        for of_resource in positions.chunk_by(|one, next| one.resource == next.resource) {
            let resource_id = self.resource_ids[of_resource[0].row];
            begin_message(&mut resource_spans, self.source.resources(), resource_id)?;
            for of_scope in of_resource.chunk_by(|one, next| one.scope == next.scope) {
                let scope_id = self.scope_ids[of_scope[0].row];
                begin_message(&mut scope_spans, self.source.scopes(), scope_id)?;
                for position in of_scope {
                    let span = self.reader.read(position.row, &mut buffer)?;
                    scope_spans.push(SPAN_TAG);
                    span.encode_length_delimited(&mut scope_spans)
                        .map_err(|error| Error::internal("encoding a sample").with_source(error))?;
                    let bytes = COPIES * (request.len() + resource_spans.len() + scope_spans.len());
                    if bytes > memory.bytes() {
                        memory.settle(bytes + bytes / 8)?;
                    }
                }
                write_bytes_field(&mut resource_spans, 2, &scope_spans);
            }
            write_bytes_field(&mut request, 1, &resource_spans);
        }
        request.shrink_to_fit();
        Ok(request)
    }
}

/// Replaces `out` with a `ResourceSpans` or `ScopeSpans` message that has only entry `id` of `table`.
fn begin_message(out: &mut Vec<u8>, table: &SharedSnapshot, id: i32) -> Result<()> {
    let at = id as usize;
    if at >= table.len() {
        return Err(Error::data(format!("shared entry {id} is missing")));
    }
    out.clear();
    if let Some(message) = table.message(at) {
        write_bytes_field(out, 1, message);
    }
    let schema_url = table.schema_url(at);
    if !schema_url.is_empty() {
        write_bytes_field(out, 3, schema_url);
    }
    Ok(())
}
