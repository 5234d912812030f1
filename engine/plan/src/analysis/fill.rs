//! Reads the traces of a sample, and adds their spans to the table of the analysis.
//!
//! The columns go straight into the table. A resource is parsed once per sample, and an entry of a
//! dictionary is looked up once per row group.

use std::{ops::Range, sync::Arc};

use arrow::{array::Array, record_batch::RecordBatch};
use hashbrown::HashMap;
use parking_lot::Mutex;
use skein_base::{
    error::{Error, Result},
    memory::{Pool, Reservation},
    stop,
};
use skein_changes::{AttributeId, Excerpter, Key, Span, SpanId, Spans, TextId, ToTextId, TraceId};
use skein_eval::vector::{kind_of, status_of};
use skein_series::weights::of_tracestate;
use skein_source::{SourceRef, read::read_reserved, stats::ScanMetrics};
use skein_spans::{
    otlp::{assemble::entries, wire::AnyValue},
    read::{Texts, ints, list_items, list_opt, small_ints, texts},
    shared::SharedSnapshot,
};
use skein_traceql::Status;
use tokio::sync::Semaphore;

use super::{
    attribute_columns::{RowAttributes, encoded_attribute},
    group_cache::Loaded,
    lowest_ranks::KeptTrace,
    wanted::Wanted,
};

/// The memory of a span while it is added: its place in the table, and its attributes twice.
const ADDED_SPAN_BYTES: usize = 384;

/// Concurrent reads take this fraction of the memory of all queries, unless one alone needs more.
const READS_DIVISOR: usize = 3;

/// A large value is in memory as a page and in an array.
const LARGE_VALUE_COPIES: u64 = 2;

/// A resource in the form of the table.
struct Resource {
    service: TextId,
    attributes: Vec<AttributeId>,
}

/// The values of a row that the search has already returned. Their columns are not read again.
#[derive(Clone, Copy)]
struct RowFacts {
    trace_id: TraceId,
    matched: bool,
}

/// The table, with the resources that it has.
#[derive(Default)]
struct Table {
    spans: Spans,
    resources: Vec<Resource>,
    /// The positions in `resources` by the stored form, which is the same in all sources.
    by_content: HashMap<Arc<[u8]>, usize>,
    /// The positions by the memory address of the stored form. Open blocks share equal resources, and hashing hundreds
    /// of bytes for each row group is costly.
    by_address: HashMap<usize, usize>,
    resource_bytes: usize,
    excerpter: Excerpter,
}

/// Fills one table from several tasks.
pub(super) struct Filler {
    table: Mutex<Table>,
    memory: Reservation,
    /// A permit for each KiB that reads may take, and their number.
    reads: Semaphore,
    reads_kib: u32,
    metrics: Arc<ScanMetrics>,
}

impl Filler {
    /// Begins an empty table with room for this many spans.
    pub(super) fn new(spans: usize, metrics: Arc<ScanMetrics>, pool: &Pool) -> Self {
        let kib = pool.limit().and_then(|it| u32::try_from((it / READS_DIVISOR) >> 10).ok());
        let reads_kib = kib.unwrap_or(u32::MAX);
        Self {
            reads: Semaphore::new(reads_kib as usize),
            reads_kib,
            table: Mutex::new(Table { spans: Spans::with_capacity(spans), ..Table::default() }),
            memory: Reservation::new("sampled traces", pool),
            metrics,
        }
    }

    /// Returns the table.
    pub(super) fn take(&self) -> Spans {
        std::mem::take(&mut *self.table.lock()).spans
    }

    /// Adds `traces` or parts, which lie in row group `group` in this order. Cost: at most one read,
    /// of those that the cache lacks.
    /// Errors: those of the source, `Exhausted`.
    pub(super) async fn add(
        &self,
        source: &SourceRef,
        group: usize,
        traces: &[KeptTrace],
        wanted: &Wanted,
    ) -> Result<()> {
        // This notes the large columns of the source, which must not depend on the traces that are read.
        let (columns, events) = wanted.columns(source);
        let mut traces: Vec<&KeptTrace> = traces.iter().filter(|it| wanted.reads(it.id)).collect();
        if traces.is_empty() {
            return Ok(());
        }
        let slot = wanted.slot_of_spans(source, group);
        let loaded = slot.as_ref().and_then(|slot| slot.get::<Loaded>()).unwrap_or_default();
        self.add_loaded(&loaded, &mut traces)?;
        if traces.is_empty() {
            self.metrics.row_group_cached();
            return Ok(());
        }

        let mut ranges: Vec<Range<usize>> = Vec::new();
        let mut facts: Vec<RowFacts> = Vec::new();
        for KeptTrace { id, rows, matched, .. } in &traces {
            let first = facts.len();
            let unmatched = RowFacts { trace_id: id.to_be_bytes(), matched: false };
            facts.resize(first + rows.len(), unmatched);
            for row in matched {
                facts[first + (row - rows.start) as usize].matched = true;
            }
            match ranges.last_mut() {
                Some(last) if last.end == rows.start as usize => last.end = rows.end as usize,
                _ => ranges.push(rows.start as usize..rows.end as usize),
            }
        }
        let first = source.row_groups()[group].first_row;
        let large: u64 = traces
            .iter()
            .map(|it| source.large_values().bytes_at((first + it.rows.start) as usize))
            .sum();
        let read = source.read_bytes(group, &columns, &events, Some(&ranges)) as u64;
        let may_skip = wanted.large.is_some() && source.block().is_some();
        let bytes = read + LARGE_VALUE_COPIES * if may_skip { large.min(read) } else { large };
        let _turn = self.reads.acquire_many((bytes >> 10).min(self.reads_kib.into()) as u32).await;
        let reading = self.memory.another();
        let batch =
            read_reserved(&reading, source, group, &columns, &events, Some(&ranges), &self.metrics)
                .await?;
        reading.grow(batch.num_rows() * ADDED_SPAN_BYTES)?;
        if wanted.is_found_by_starts() {
            self.metrics.row_group(batch.num_rows() as u64);
        }
        let mut guard = self.table.lock();
        let table = &mut *guard;
        let first_span = table.spans.len();
        table.add(&batch, source, &facts, wanted.keys.as_deref())?;
        if let Some(slot) = slot {
            slot.put_loaded(&loaded, &traces, || table.excerpter.tail(&table.spans, first_span));
        }
        self.settle(table)
    }

    /// Adds those of `traces` that `loaded` has, and leaves the others. Errors: `Exhausted`, `Cancelled`.
    fn add_loaded(&self, loaded: &Loaded, traces: &mut Vec<&KeptTrace>) -> Result<()> {
        stop::check()?;
        let mut table = self.table.lock();
        loaded.serve(traces, &mut table.spans);
        self.settle(&table)
    }

    fn settle(&self, table: &Table) -> Result<()> {
        self.memory.settle(table.spans.bytes() + table.resource_bytes)
    }
}

impl Table {
    /// Adds all rows of `batch`. Of the attributes of resources and of those without a column, only
    /// `keys` are added, or all.
    /// Errors: `Data`, `Cancelled`.
    fn add(
        &mut self,
        batch: &RecordBatch,
        source: &SourceRef,
        facts: &[RowFacts],
        keys: Option<&[Key<'static>]>,
    ) -> Result<()> {
        let own_attributes = RowAttributes::of(batch, source.schema(), keys, &mut self.spans)?;
        let links = links_of(batch)?;
        let link_lists = list_opt(batch, "links")?;
        let span_ids = ints(batch, "span_id")?.values();
        let absent_parents = ints(batch, "parent_span_id")?;
        let parent_distances = small_ints(batch, "parent_distance")?.values();
        let trace_starts = ints(batch, "trace_start_unix_nano")?.values();
        let start_offsets = ints(batch, "start_offset_nanos")?.values();
        let durations = ints(batch, "duration_nanos")?.values();
        let names = text_ids(&texts(batch, "name")?, facts.len(), &mut self.spans);
        let kinds = small_ints(batch, "kind")?.values();
        let statuses = small_ints(batch, "status_code")?.values();
        let resource_ids = small_ints(batch, "resource_id")?.values();
        let trace_states = batch.column_by_name("trace_state").map(Texts::of).transpose()?;

        let mut resources: Vec<Option<usize>> = vec![None; source.resources().len()];
        let mut attributes = Vec::new();
        for (row, &RowFacts { trace_id, matched }) in facts.iter().enumerate() {
            if row % stop::ROWS_BETWEEN_CHECKS == 0 {
                stop::check()?;
            }
            let id = resource_ids[row] as usize;
            let missing = || Error::data(format!("resource {id} is missing"));
            let known = resources.get_mut(id).ok_or_else(missing)?;
            let place = *known.get_or_insert_with(|| self.resource(source.resources(), id, keys));
            let resource = &self.resources[place];
            attributes.clear();
            attributes.extend_from_slice(&resource.attributes);
            attributes.extend_from_slice(own_attributes.of_row(row));

            let parent_id = match parent_distances[row] {
                distance @ 1.. => {
                    let outside = || Error::data("a parent reference points outside its trace");
                    span_ids[row.checked_sub(distance as usize).ok_or_else(outside)?]
                }
                _ if absent_parents.is_valid(row) => absent_parents.value(row),
                _ => 0,
            };
            let start = trace_starts[row].wrapping_add(start_offsets[row]) as u64;
            let end = start.wrapping_add(durations[row] as u64);
            let trace_state = trace_states.as_ref().and_then(|states| states.get(row));
            self.spans.push(Span {
                trace_id,
                span_id: span_ids[row].to_be_bytes(),
                parent_id: parent_id.to_be_bytes(),
                service: resource.service,
                name: names[row],
                kind: kind_of(kinds[row]),
                failed: status_of(statuses[row]) == Status::Error,
                start_unix_nano: start,
                duration_nanos: if start == 0 { 0 } else { end.saturating_sub(start) },
                attributes: &attributes,
                links: &links[link_lists.map_or(0..0, |lists| entries(lists, row))],
                matched,
                weight: trace_state.and_then(of_tracestate).map_or(1.0, |it| it.as_f64() as f32),
            });
        }
        Ok(())
    }

    /// Returns the position in `resources` of entry `id` of `table`, and parses the entry if it is new.
    fn resource(
        &mut self,
        table: &SharedSnapshot,
        id: usize,
        keys: Option<&[Key<'static>]>,
    ) -> usize {
        let stored = &table.entries()[id];
        let address = Arc::as_ptr(stored).addr();
        if let Some(&known) = self.by_address.get(&address).or_else(|| self.by_content.get(stored))
        {
            return known;
        }
        let service = table.encoded_attributes(id).find(|(key, _)| key == "service.name");
        let service = match service.map(|(_, value)| AnyValue::parse(value)) {
            Some(Ok(AnyValue::String(name))) => String::from_utf8_lossy(name).into_owned(),
            _ => String::new(),
        };
        let service = service.as_str().id_in(&mut self.spans);
        let attributes: Vec<AttributeId> = table
            .encoded_attributes(id)
            .filter_map(|(name, value)| {
                let key = Key::Resource(&name);
                if keys.is_some_and(|keys| !keys.contains(&key)) {
                    return None;
                }
                encoded_attribute(&mut self.spans, key, value)
            })
            .collect();
        self.resource_bytes += stored.len() + size_of_val(&*attributes);
        let place = self.resources.len();
        self.resources.push(Resource { service, attributes });
        // This keeps the entry alive, so no other one can get its address.
        self.by_content.insert(stored.clone(), place);
        self.by_address.insert(address, place);
        place
    }
}

/// Returns the ids of the first `rows` texts of `column`. A null counts as the empty text.
fn text_ids(column: &Texts, rows: usize, spans: &mut Spans) -> Vec<TextId> {
    let mut look_up = |row: usize| column.get(row).unwrap_or_default().id_in(spans);
    match column {
        Texts::Dictionary(dictionary, values) if column.nulls().is_none() => {
            let mut known: Vec<Option<TextId>> = vec![None; values.len()];
            let keys = dictionary.keys().values();
            (0..rows)
                .map(|row| *known[keys[row] as usize].get_or_insert_with(|| look_up(row)))
                .collect()
        }
        _ => (0..rows).map(look_up).collect(),
    }
}

/// Returns the ends of all links of `batch`, in the order of their list.
fn links_of(batch: &RecordBatch) -> Result<Vec<(TraceId, SpanId)>> {
    let Some(items) = list_opt(batch, "links")?.map(list_items).transpose()? else {
        return Ok(Vec::new());
    };
    let highs = ints(&items, "trace_id_high")?;
    let lows = ints(&items, "trace_id_low")?;
    let spans = ints(&items, "span_id")?;
    let link = |at| (trace_id(highs.value(at), lows.value(at)), spans.value(at).to_be_bytes());
    Ok((0..items.num_rows()).map(link).collect())
}

fn trace_id(high: i64, low: i64) -> TraceId {
    skein_spans::TraceId::from_halves(high, low).0
}
