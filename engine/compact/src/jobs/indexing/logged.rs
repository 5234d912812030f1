//! Finds the spans of [waiting log records](skein_catalog::log_records). Their traces are copied to patches,
//! where the records become events.
//!
//! The records that were flushed with a new block are compared with all blocks in the lookback window.
//! Older ones were compared with those already, so they are compared only with the new blocks.

use std::collections::{BTreeMap, BTreeSet, HashSet};

use futures::{FutureExt, StreamExt, TryStreamExt, stream};
use skein_base::error::{ErrorKind, Result};
use skein_catalog::{
    log_records::{self, StoredRecords},
    lookback::TimedTrace,
    ranges::Ranges,
};
use skein_source::{SourceRef, stats::ScanMetrics};
use skein_spans::{
    TraceId,
    builder::SpanBuilder,
    logs::{LogRecords, SpanKey},
    read::ints,
    schema::Column,
};

use super::{
    IndexJob, hidden_by,
    inputs::{InputBlocks, Piece},
    split::{self, Found},
};
use crate::jobs::{
    outcome::LoggedObject,
    reading::{GroupRows, OPENS_AT_ONCE},
};

/// The keys, and the matching records, each take at most this fraction of a job's memory.
const MEMORY_DIVISOR: u64 = 16;
/// The memory of a key while it is looked up.
const KEY_BYTES: u64 = 96;

/// The records whose spans an indexing job has found.
#[derive(Default)]
pub(super) struct Logged {
    records: LogRecords,
    /// The spans that have records.
    keys: BTreeSet<SpanKey>,
    /// The inputs from which traces are copied only for their records.
    pub(super) inputs: BTreeSet<usize>,
    /// All objects of the tenant, for the report.
    pub(super) objects: Vec<LoggedObject>,
}

/// An object, with those of its keys that may match.
struct Candidates {
    object: StoredRecords,
    /// True if it was flushed with one of the job's new blocks.
    is_new: bool,
    keys: Vec<SpanKey>,
}

impl Logged {
    /// Gives `builder` the records of a trace that it has.
    pub(super) fn add_to(&self, builder: &mut SpanBuilder, trace: u128) {
        let trace = TraceId(trace.to_be_bytes());
        for &key in self.keys.range((trace, i64::MIN)..=(trace, i64::MAX)) {
            builder.add_span_records(key, self.records.get(key));
        }
    }
}

/// Finds the records whose spans are stored, and adds the pieces with these spans to `found`. Cost: nothing
/// for a tenant without waiting records. Errors: those of the store, `Data` for a corrupt block.
pub(super) async fn find(
    indexing: &IndexJob<'_>,
    inputs: &mut InputBlocks,
    found: &mut Found,
) -> Result<Logged> {
    let has_new_records = inputs.new_blocks().iter().any(|it| it.meta.has_log_records);
    let mut logged = Logged::default();
    if !has_new_records && !indexing.manifest.has_log_records {
        return Ok(logged);
    }
    let mut new: Vec<SourceRef> = Vec::new();
    for input in inputs.new_blocks() {
        new.push(indexing.reads.clone().open_input(input.meta.clone()).await?);
    }
    let candidates = candidates(indexing, inputs, &new).await?;
    let pieces = pieces(indexing, inputs, &new, &candidates, found).await?;
    let spans = pieces_by_span(indexing, inputs, &pieces, &candidates).await?;

    let room_bytes = indexing.limits.job_bytes() / MEMORY_DIVISOR;
    for Candidates { object, is_new, mut keys } in candidates {
        let is_unseen = |at: &usize| is_new || inputs[pieces[*at].input].serial.is_none();
        keys.retain(|key| spans.get(key).is_some_and(|own| own.iter().any(is_unseen)));
        let mut records = LogRecords::default();
        if logged.records.memory_bytes() as u64 > room_bytes && !keys.is_empty() {
            tracing::warn!(tenant = %indexing.tenant, spans = keys.len(), "too many log records arrived apart from their spans, so some are dropped; give the compactor more memory");
        } else if !keys.is_empty() {
            let is_wanted = |key: SpanKey| keys.binary_search(&key).is_ok();
            unless_lost(object.read(&*indexing.runner.store, &mut records, &is_wanted).await)?;
            indexing.deletions.mask_records(&mut records);
        }
        let (name, matched) = (object.path.filename().unwrap_or_default(), records.len() as u64);
        logged.objects.push(LoggedObject { name: name.to_owned(), matched });
        for key in keys {
            if let Some(events) = records.take(key) {
                logged.records.add(key, events, 0);
                logged.keys.insert(key);
            }
        }
    }

    let place = |piece: &Piece| (piece.input, piece.rows.start);
    let mut copied: HashSet<(usize, u64)> = found.traces.iter().flatten().map(place).collect();
    for piece in logged.keys.iter().flat_map(|key| &spans[key]).map(|&at| &pieces[at]) {
        if copied.insert(place(piece)) {
            logged.inputs.insert(piece.input);
            found.traces.push(vec![piece.clone()]);
        }
    }
    Ok(logged)
}

/// An object that has expired or is corrupt must not stop indexing.
fn unless_lost<T: Default>(read: Result<T>) -> Result<T> {
    match read {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(T::default()),
        Err(error) if error.is_damage() => {
            tracing::warn!(%error, "failed to read waiting log records; they are dropped");
            Ok(T::default())
        }
        read => read,
    }
}

fn id_of((trace, _): &SpanKey) -> u128 {
    u128::from_be_bytes(trace.0)
}

/// Reads the keys of all objects. Of the older objects, only keys with a trace in a new block stay.
async fn candidates(
    indexing: &IndexJob<'_>,
    inputs: &InputBlocks,
    new: &[SourceRef],
) -> Result<Vec<Candidates>> {
    let (store, mut reads) = (&*indexing.runner.store, Vec::new());
    // A segment of downsampled blocks is no place for the patches of full ones.
    let is_needed = !new.is_empty() && inputs.new_stage_nanos() == 0;
    for object in log_records::list(store, indexing.tenant).await? {
        let read = async move {
            let keys = if is_needed { unless_lost(object.keys(store).await)? } else { Vec::new() };
            Ok::<_, skein_base::error::Error>((object, keys))
        };
        reads.push(read.boxed());
    }
    let mut new_traces: Vec<u128> = new.iter().flat_map(|it| it.traces().ids()).copied().collect();
    new_traces.sort_unstable();
    let (mut reads, mut all) = (stream::iter(reads).buffered(OPENS_AT_ONCE), Vec::new());
    let mut room_bytes = indexing.limits.job_bytes() / MEMORY_DIVISOR;
    while let Some((object, mut keys)) = reads.try_next().await? {
        let (object, bytes): (StoredRecords, _) = (object, keys.len() as u64 * KEY_BYTES);
        let is_new =
            bytes <= room_bytes && inputs.new_blocks().iter().any(|it| it.meta.id == object.block);
        room_bytes -= if is_new { bytes } else { 0 };
        keys.retain(|key: &SpanKey| {
            (is_new || new_traces.binary_search(&id_of(key)).is_ok())
                && !indexing.deletions.deletes(id_of(key))
        });
        keys.shrink_to_fit();
        all.push(Candidates { object, is_new, keys });
    }
    Ok(all)
}

/// Returns the visible pieces of the candidates' traces that a patch may take, in the order of their rows.
async fn pieces(
    indexing: &IndexJob<'_>,
    inputs: &mut InputBlocks,
    new: &[SourceRef],
    candidates: &[Candidates],
    found: &mut Found,
) -> Result<Vec<Piece>> {
    let ids_of = |only_new: bool| -> BTreeSet<u128> {
        let own = candidates.iter().filter(|it| it.is_new || !only_new);
        own.flat_map(|it| &it.keys).map(id_of).collect()
    };
    let arrival = inputs.patch_arrival(std::iter::empty());
    let timed = |id| TimedTrace { id, seconds: Ranges::seconds(arrival, arrival) };
    let timed: Vec<TimedTrace> = ids_of(true).into_iter().map(timed).collect();
    let mut by_trace = split::indexed_pieces(indexing, inputs, &timed, found).await?;
    split::add_new_pieces(new, ids_of(false).into_iter().collect(), &mut by_trace);
    // An oversized trace would be copied by every job.
    for trace in found.listed.iter().filter(|it| it.distinct_spans.is_some()) {
        by_trace.remove(&trace.id);
    }
    let mut pieces: Vec<Piece> = by_trace.into_values().flatten().collect();
    pieces.retain(|piece| {
        let (spans, bytes) = inputs.size_of(std::slice::from_ref(piece));
        !inputs[piece.input].has_weights()
            && spans <= indexing.limits.patch_spans
            && bytes <= indexing.limits.patch_bytes()
    });
    pieces.sort_unstable_by_key(|piece| (piece.input, piece.rows.start));
    Ok(pieces)
}

/// Reads the span ids of `pieces`. Returns, for each candidate that is among them, the positions of its pieces.
async fn pieces_by_span(
    indexing: &IndexJob<'_>,
    inputs: &InputBlocks,
    pieces: &[Piece],
    candidates: &[Candidates],
) -> Result<BTreeMap<SpanKey, Vec<usize>>> {
    let keys: HashSet<SpanKey> = candidates.iter().flat_map(|it| &it.keys).copied().collect();
    let rows = hidden_by(pieces.iter()).into_iter();
    let wanted = rows.map(|(at, rows)| (inputs[at].meta.clone(), rows)).collect();
    let read = |GroupRows { source, group, rows, .. }: GroupRows| async move {
        source.read(group, &[Column::SpanId], &[], Some(&rows), &ScanMetrics::default()).await
    };
    let mut batches = indexing.reads.row_groups(wanted, OPENS_AT_ONCE, read);
    let (mut found, mut at, mut read_rows) = (BTreeMap::<_, Vec<usize>>::new(), 0, 0);
    while let Some((_, batch)) = batches.try_next().await? {
        for &span_id in ints(&batch, "span_id")?.values() {
            let Some(piece) = pieces.get(at) else { break };
            let key = (TraceId(piece.trace.to_be_bytes()), span_id);
            if keys.contains(&key) {
                found.entry(key).or_default().push(at);
            }
            read_rows += 1;
            if read_rows == piece.spans() {
                (at, read_rows) = (at + 1, 0);
            }
        }
    }
    Ok(found)
}
