//! [`Description`]: the schema and index of leased spans, as lists of byte strings in one record batch.

use std::sync::Arc;

use arrow::{
    array::{ArrayRef, AsArray, BinaryArray, BinaryBuilder, ListBuilder},
    record_batch::RecordBatch,
};
use skein_base::{
    error::{Error, Result},
    memory::{Reservation, batch_bytes},
};
use skein_blocks::native::key_set::KeySet;
use skein_spans::{
    large_values::LargeValues,
    schema::{RestScope, SpanSchema},
    shared::{SharedKind, SharedSnapshot},
    tree::TraceRows,
};

use super::ipc;
use crate::{MemorySource, SpanSource};

/// The length of one trace's encoded description, in 64-bit words.
const TRACE_WORDS: usize = 6;

/// All that a query knows about spans before it reads a column.
#[derive(Debug)]
pub(super) struct Description {
    pub(super) schema: SpanSchema,
    pub(super) resources: SharedSnapshot,
    pub(super) scopes: SharedSnapshot,
    /// In row order, without their roots.
    pub(super) traces: Vec<TraceRows>,
    pub(super) large_values: LargeValues,
    pub(super) lacks_starts: bool,
    span_keys: KeySet,
    event_keys: KeySet,
    link_keys: KeySet,
}

impl Description {
    pub(super) fn rest_keys(&self, scope: RestScope) -> &KeySet {
        match scope {
            RestScope::Span => &self.span_keys,
            RestScope::Event => &self.event_keys,
            RestScope::Link => &self.link_keys,
        }
    }

    /// Describes a table that has only these `traces` of `source`, but all its columns.
    pub(super) fn encode<'a>(
        source: &MemorySource,
        traces: impl Iterator<Item = &'a TraceRows>,
    ) -> Result<Vec<u8>> {
        let (spans, tables) = (source.spans(), [source.resources(), source.scopes()]);
        let mut used = tables.map(|it| vec![false; it.len()]);
        let (mut words, mut large_values, mut first) = (Vec::new(), Vec::new(), 0_u32);
        for trace in traces {
            for &(chunk, row) in &spans.order.rows[trace.first as usize..][..trace.rows as usize] {
                let chunk = &spans.set.chunks[chunk as usize];
                used[0][chunk.resource[row as usize] as usize] = true;
                used[1][chunk.scope[row as usize] as usize] = true;
            }
            let own: [i64; TRACE_WORDS] = [
                trace.id_high,
                trace.id_low,
                trace.start_unix_nano,
                trace.duration_nanos,
                trace.rows.into(),
                trace.wire_bytes as i64,
            ];
            words.extend_from_slice(own.map(i64::to_le_bytes).as_flattened());
            if let kib @ 1.. = source.large_values().bytes_at(trace.first as usize) >> 10 {
                large_values
                    .extend_from_slice([first, kib as u32].map(u32::to_le_bytes).as_flattened());
            }
            first += trace.rows;
        }
        let attributes = spans.schema.attributes.iter().chain(&spans.schema.event_attributes);
        let are_large: Vec<u8> = attributes.map(|it| u8::from(it.is_large)).collect();
        let (schema, lacks_starts) =
            (ipc::encode_schema(&spans.schema.arrow())?, vec![u8::from(source.may_lack_starts())]);
        let mut lists = ListBuilder::new(BinaryBuilder::new());
        lists.append_value([schema, are_large, words, large_values, lacks_starts].map(Some));
        for (table, used) in tables.iter().zip(used) {
            let entries = table.entries().iter().zip(used);
            lists.append_value(entries.map(|(entry, is_used)| is_used.then_some(&**entry)));
        }
        for scope in [RestScope::Span, RestScope::Event, RestScope::Link] {
            lists.append_value(source.rest_keys(scope).iter().map(|key| Some(key.as_bytes())));
        }
        ipc::encode(&RecordBatch::try_from_iter([("lists", Arc::new(lists.finish()) as ArrayRef)])?)
    }

    /// Reads the result of [`encode`](Self::encode) into `memory`. Errors: `Data`, `Exhausted`.
    pub(super) fn decode(bytes: &[u8], memory: &Reservation) -> Result<Self> {
        let malformed = || Error::data("the description of live spans is malformed");
        let batch = ipc::decode(bytes)?;
        memory.settle(batch_bytes(&batch, true))?;
        let lists =
            batch.columns().first().and_then(|it| it.as_list_opt::<i32>()).ok_or_else(malformed)?;
        let lists: Vec<BinaryArray> =
            lists.iter().filter_map(|it| it?.as_binary_opt::<i32>().cloned()).collect();
        let [sections, resources, scopes, span_keys, event_keys, link_keys] = &lists[..] else {
            return Err(malformed());
        };
        let sections: Vec<&[u8]> = sections.iter().flatten().collect();
        let [schema, are_large, words, large_values, lacks_starts] = sections[..] else {
            return Err(malformed());
        };
        let mut schema = SpanSchema::from_arrow(ipc::decode_schema(schema)?.as_ref())?;
        let attributes = schema.attributes.iter_mut().chain(&mut schema.event_attributes);
        attributes.zip(are_large).for_each(|(field, &is_large)| field.is_large = is_large == 1);
        let table = |kind, entries: &BinaryArray| {
            let entries = entries.iter().map(|it| it.map(Arc::<[u8]>::from).unwrap_or_default());
            SharedSnapshot::new(kind, entries.collect())
        };
        let keys = |keys: &BinaryArray| -> KeySet {
            keys.iter().flatten().map(String::from_utf8_lossy).collect()
        };
        Ok(Self {
            schema,
            resources: table(SharedKind::Resource, resources),
            scopes: table(SharedKind::Scope, scopes),
            traces: traces_of(words),
            large_values: LargeValues::parse(large_values)?,
            lacks_starts: lacks_starts.contains(&1),
            span_keys: keys(span_keys),
            event_keys: keys(event_keys),
            link_keys: keys(link_keys),
        })
    }
}

fn traces_of(words: &[u8]) -> Vec<TraceRows> {
    let (mut traces, mut first) = (Vec::new(), 0);
    for own in words.as_chunks::<8>().0.as_chunks::<TRACE_WORDS>().0 {
        let [id_high, id_low, start_unix_nano, duration_nanos, rows, wire_bytes] =
            own.map(i64::from_le_bytes);
        let (rows, wire_bytes) = (rows as u32, wire_bytes as u64);
        traces.push(TraceRows {
            id_high,
            id_low,
            first,
            rows,
            start_unix_nano,
            duration_nanos,
            root: None,
            wire_bytes,
        });
        first += rows;
    }
    traces
}
