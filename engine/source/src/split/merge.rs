//! Merges the parts of traces into a source in memory, with only the columns that a query needs.

use std::{
    collections::BTreeSet,
    hash::{DefaultHasher, Hash, Hasher},
    sync::Arc,
};

use arrow::{
    array::{ArrayRef, BooleanArray, Int64Array},
    compute::filter_record_batch,
    record_batch::RecordBatch,
};
use futures::{FutureExt, StreamExt, TryStreamExt, stream};
use skein_base::{
    error::Result,
    memory::{Pool, Reservation},
};
use skein_blocks::native::reader::with_columns;
use skein_spans::{
    builder::SpanBuilder,
    schema::{Column, EventColumn, RareField},
};

use super::{
    GroupParts, PartSource, SplitCache, SplitTraces,
    duplicates::{repeating, span_keys},
    reads_at_once,
};
use crate::{MemorySource, SourceRef, stats::ScanMetrics};

/// Returns the columns that a query would read from a source, and the parts of its events.
pub type Projection<'a> = &'a (dyn Fn(&SourceRef) -> (Vec<Column>, Vec<EventColumn>) + Sync);

/// The columns that every merge reads. All that describe traces and their trees are computed from them.
const BASE_COLUMNS: [Column; 13] = [
    Column::SpanId,
    Column::ParentSpanId,
    Column::TraceStart,
    Column::StartOffset,
    Column::Duration,
    Column::ParentDistance,
    Column::Name,
    Column::Kind,
    Column::StatusCode,
    Column::StatusMessage,
    Column::Resource,
    Column::Scope,
    Column::Rare(RareField::SampleRate),
];

/// The projection of whole spans.
pub fn all_columns(source: &SourceRef) -> (Vec<Column>, Vec<EventColumn>) {
    (source.schema().columns(), source.schema().event_columns())
}

/// Returns the columns of `source` from which a merged source can answer `projection`.
pub(super) fn columns_of(
    source: &SourceRef,
    projection: Projection<'_>,
) -> (Vec<Column>, Vec<EventColumn>) {
    use Column::{
        Attribute, Events, Links, List, Presence, Rare, Rest, RestByKey, RestOf, TraceState,
    };
    let (wanted, wanted_events) = projection(source);
    let has_rest = wanted.iter().any(|column| matches!(column, Rest | RestByKey | List(_)));
    let stored = wanted.into_iter().filter_map(|column| match column {
        Presence(at) => Some(Attribute(at)),
        Rest | RestByKey | RestOf(_) | List(_) if has_rest => Some(Rest),
        Attribute(_) | RestOf(_) | Rare(_) | TraceState | Events | Links => Some(column),
        _ => None,
    });
    let mut known = hashbrown::HashSet::new();
    let all = BASE_COLUMNS.into_iter().chain(stored).chain(wanted_events.first().map(|_| Events));
    let columns: Vec<Column> =
        all.filter(|&it| source.schema().has(it) && known.insert(it)).collect();
    let mut events =
        if known.contains(&Events) { source.schema().event_columns() } else { Vec::new() };
    events.retain(|it| {
        matches!(it, EventColumn::TimeOffset | EventColumn::Name) || wanted_events.contains(it)
    });
    (columns, events)
}

/// Merges the traces `ids` of `sources` with all their columns. Errors: see [`SplitTraces::merge`].
pub async fn merge_traces(
    ids: &BTreeSet<u128>,
    sources: &[SourceRef],
    metrics: &ScanMetrics,
    pool: &Pool,
) -> Result<Arc<MemorySource>> {
    let split = SplitTraces::of(
        ids.iter().copied().collect(),
        sources.iter().cloned().map(PartSource::of).collect(),
    );
    split.merge(&Vec::from_iter(0..ids.len()), &all_columns, metrics, pool).await
}

impl SplitTraces {
    /// Merges `traces` into memory of `pool`. The order of a trace's spans does not depend on
    /// `projection`. Cost: one read per row group with a part. Errors: those of the sources, `Exhausted`.
    pub async fn merge(
        &self,
        traces: &[usize],
        projection: Projection<'_>,
        metrics: &ScanMetrics,
        pool: &Pool,
    ) -> Result<Arc<MemorySource>> {
        let groups = self.row_groups(traces);
        let read = self.read_each(&groups, projection, metrics, pool).await?;
        // Only their whole content tells whether spans with the same id and start are duplicates.
        let mut keys = Vec::new();
        if groups.iter().any(|it| is_partial(&it.source, projection)) {
            for (parts, (batch, _)) in groups.iter().zip(&read) {
                keys.extend(parts.trace_of_each_row().zip(span_keys(batch)?));
            }
        }
        let doubtful = repeating(keys);
        let (mut builder, mut memory) =
            (SpanBuilder::default(), Reservation::new("split traces", pool));
        let mut append = |source: &SourceRef, batch: RecordBatch, held: Reservation| {
            memory.absorb(held);
            builder.append_batch(&batch, source.schema(), source.resources(), source.scopes())
        };
        for (parts, (mut batch, held)) in groups.iter().zip(read) {
            if !doubtful.is_empty() {
                let others: Vec<bool> = parts
                    .trace_of_each_row()
                    .map(|it| doubtful.binary_search(&it).is_err())
                    .collect();
                batch = filter_record_batch(&batch, &BooleanArray::from(others))?;
            }
            append(&parts.source, batch, held)?;
        }
        let groups = self.row_groups(&doubtful);
        for (parts, (batch, held)) in
            groups.iter().zip(self.read_each(&groups, &all_columns, metrics, pool).await?)
        {
            append(&parts.source, batch, held)?;
        }
        let set = builder.snapshot();
        drop(builder);
        memory.settle(set.memory_bytes() + MemorySource::order_bytes(&set))?;
        Ok(Arc::new(MemorySource::new(set).holding(memory)))
    }

    /// Works like [`merge`](Self::merge), but keeps the result in `cache`. Also returns a digest that
    /// only merges with the same content have.
    pub(crate) async fn merge_cached(
        &self,
        traces: &[usize],
        projection: Projection<'_>,
        cache: &SplitCache,
        metrics: &ScanMetrics,
        pool: &Pool,
    ) -> Result<(Arc<MemorySource>, u64)> {
        let digest = self.digest(traces, projection);
        if let Some(known) = cache.merged.look_up(&digest) {
            return Ok((known, digest));
        }
        let merged = self.merge(traces, projection, metrics, pool).await?;
        cache.merged.insert(digest, Arc::new(merged.for_cache()));
        Ok((merged, digest))
    }

    fn digest(&self, traces: &[usize], projection: Projection<'_>) -> u64 {
        let mut hasher = DefaultHasher::new();
        for GroupParts { at, source, traces, .. } in self.row_groups(traces) {
            let (own, (columns, events)) = (&self.sources[at], columns_of(&source, projection));
            (own.id, own.version, own.revision(), traces.len()).hash(&mut hasher);
            traces.iter().for_each(|&trace| self.ids()[trace].hash(&mut hasher));
            // The numbers of the columns of fetched live spans depend on which traces were fetched.
            columns
                .iter()
                .for_each(|&column| source.schema().field(column, &events).hash(&mut hasher));
        }
        hasher.finish()
    }

    /// Reads `projection` of each of `groups`, and adds the trace ids.
    pub(super) async fn read_each(
        &self,
        groups: &[GroupParts],
        projection: Projection<'_>,
        metrics: &ScanMetrics,
        pool: &Pool,
    ) -> Result<Vec<(RecordBatch, Reservation)>> {
        let at_once = reads_at_once(groups, pool, |it| {
            let (columns, events) = columns_of(&it.source, projection);
            it.source.read_bytes(it.group, &columns, &events, Some(&it.rows))
        });
        let mut reads = Vec::new();
        for parts in groups {
            let read = async move {
                let (columns, events) = columns_of(&parts.source, projection);
                let (batch, held) = parts.read((&columns, &events), metrics, pool).await?;
                held.grow(batch.num_rows() * size_of::<u128>())?;
                let halves =
                    [(Column::TraceIdHigh, 64), (Column::TraceIdLow, 0)].map(|(column, shift)| {
                        let halves: Vec<i64> = parts
                            .trace_of_each_row()
                            .map(|it| (self.ids()[it] >> shift) as i64)
                            .collect();
                        let array: ArrayRef = Arc::new(Int64Array::from(halves));
                        (Arc::new(parts.source.schema().field(column, &[])), array)
                    });
                Ok((with_columns(batch, halves.into())?, held))
            };
            reads.push(read.boxed());
        }
        stream::iter(reads).buffered(at_once).try_collect().await
    }
}

/// Returns true if `projection` leaves out some content of the spans of `source`.
fn is_partial(source: &SourceRef, projection: Projection<'_>) -> bool {
    columns_of(source, projection) != columns_of(source, &all_columns)
}
