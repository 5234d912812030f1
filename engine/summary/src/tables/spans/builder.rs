//! Writes the span table of an index segment, from frames and from the batches of other segments.

use std::{cmp::Reverse, sync::Arc};

use arrow::array::Array;
use hashbrown::{HashMap, HashSet};
use skein_base::error::{Error, Result};
use skein_catalog::{BlockMeta, manifest::SpanTable, ranges::Ranges, segment::SegmentWriter};
use skein_eval::{Frame, vector::Vector};
use skein_series::traces::FrameTraces;
use skein_source::SourceRef;
use skein_spans::{schema::Column, value::Value};

use super::{
    dimension_hash,
    directory::{BatchGroup, BatchHead, SpanBatch, SpanDirectory},
    fields::{
        ColumnNames, Field, FrameFields, RESOURCE_COLUMN, SCOPE_COLUMN, decode_shared,
        encode_shared,
    },
    page::PackedPage,
    service::{KnownCodes, SealedService, ServiceRows, SpanRow},
};
use crate::{
    attributes::FrameAttributes,
    bytes::corrupt,
    tables::{
        TableLimits,
        builder::GROUP_RANGES_MAX,
        chunk::Label,
        filter::DURATION_FIELD,
        layout::{DURATION, INSTRUMENTATION, RESOURCE, SCOPE_NAME, SCOPE_VERSION, SERVICE},
        second_of,
    },
};

/// The most rows of a page. Readers allocate by it, so it is part of the format.
pub(super) const PAGE_ROWS_MAX: u64 = 1 << 17;
/// Services share a page up to this many rows.
const SHARED_PAGE_ROWS: u64 = 1 << 16;
/// A batch ends at the first row group beyond this many rows.
const BATCH_ROWS: u64 = 1 << 22;
/// The budget counts at least this many bytes per span. Smaller spans leave no room for a table.
const SPAN_BYTES_MIN: f64 = 30.0;
/// About the compression ratio of a rest column. The budget counts the rows that a block omits there,
/// so the table has the same columns for both block versions.
const REST_COMPRESSION: f64 = 4.0;

/// The resources and scopes of a block, in their stored form.
#[derive(Debug, Default)]
struct SharedTables {
    serial: Option<u64>,
    /// Each with the position of its service in `services`.
    resources: Vec<(Vec<u8>, usize)>,
    services: Vec<Arc<[u8]>>,
    /// The position in `resources` of each entry of the block's table.
    by_entry: HashMap<Arc<[u8]>, usize>,
    scopes: Vec<Vec<u8>>,
}

impl SharedTables {
    /// Most resources are those of the block before, and are taken from its tables, `last`.
    fn of(serial: u64, source: &SourceRef, mut last: Self) -> Result<Self> {
        let (mut own, scopes) = (Self { serial: Some(serial), ..Self::default() }, source.scopes());
        let unnamed = Label::new(&Arc::default(), &Value::Nil).value;
        let mut positions: HashMap<Arc<[u8]>, usize> = HashMap::new();
        for (id, entry) in source.resources().entries().iter().enumerate() {
            let (bytes, name) = if let Some(at) = last.by_entry.remove(entry) {
                let (bytes, service) = std::mem::take(&mut last.resources[at]);
                (bytes, last.services[service].clone())
            } else {
                let bytes = encode_shared(source.resources(), id, RESOURCE, &[]);
                let name = decode_shared(&bytes)?
                    .iter()
                    .find(|it| it.0 == SERVICE)
                    .map_or(unnamed.clone(), |it| it.1.into());
                (bytes, name)
            };
            let service = *positions.entry(name.clone()).or_insert_with(|| {
                own.services.push(name);
                own.services.len() - 1
            });
            own.by_entry.insert(entry.clone(), id);
            own.resources.push((bytes, service));
        }
        let prefix = format!("{INSTRUMENTATION}.");
        for (id, (name, version)) in
            scopes.scope_names().iter().zip(&scopes.scope_versions()).enumerate()
        {
            own.scopes.push(encode_shared(
                scopes,
                id,
                &prefix,
                &[(SCOPE_NAME, name), (SCOPE_VERSION, version)],
            ));
        }
        Ok(own)
    }

    /// Returns the place of each row if they are sorted by service, and the place after each service.
    fn places_by_service(&self, resources: &[i32]) -> Result<(Vec<u32>, Vec<usize>)> {
        let (mut next, mut places) =
            (vec![0; self.services.len() + 1], Vec::with_capacity(resources.len()));
        for &resource in resources {
            let (_, service) = self.resources.get(resource as usize).ok_or_else(corrupt)?;
            next[service + 1] += 1;
            places.push(*service as u32);
        }
        (1..next.len()).for_each(|at| next[at] += next[at - 1]);
        for place in &mut places {
            let next = &mut next[*place as usize];
            *place = *next as u32;
            *next += 1;
        }
        Ok((places, next))
    }
}

/// The fixed columns of a row, in the order of services.
#[derive(Clone, Copy, Default)]
struct PlacedSpan {
    row: u32,
    resource: u32,
    scope: u32,
    start_unix_nano: u64,
    duration_nanos: i64,
}

/// The batch that rows are added to.
#[derive(Debug, Default)]
struct OpenBatch {
    batch: SpanBatch,
    names: ColumnNames,
    services: HashMap<Arc<[u8]>, ServiceRows>,
    sealed: Vec<SealedService>,
}

/// Makes the span table.
#[derive(Debug)]
pub struct SpanTableBuilder {
    limits: TableLimits,
    memory_bytes: usize,
    /// [`SHARED_PAGE_ROWS`], except in tests.
    pub(super) shared_page_rows: u64,
    /// The stored bytes that the next batch may take.
    budget_bytes: f64,
    shared: SharedTables,
    open: OpenBatch,
    /// The batches that wait for [`write_batches`](Self::write_batches), with their bodies and heads.
    finished: Vec<(SpanBatch, [Vec<u8>; 2])>,
    directory: SpanDirectory,
}

impl SpanTableBuilder {
    /// Starts a table. A batch ends when its rows take `memory_bytes`.
    pub fn new(limits: TableLimits, memory_bytes: u64) -> Self {
        let (shared, open, finished, directory) = Default::default();
        Self {
            limits,
            memory_bytes: memory_bytes as usize,
            shared_page_rows: SHARED_PAGE_ROWS,
            budget_bytes: 0.0,
            shared,
            open,
            finished,
            directory,
        }
    }

    /// Lets the table take `bytes` more than its fraction of the blocks.
    pub fn add_budget(&mut self, bytes: u64) {
        self.budget_bytes += bytes as f64;
    }

    /// Adds row group `group` of a block. `frame` must have all its rows and columns.
    /// Errors: `Data`, `Internal`.
    pub fn add_frame(
        &mut self,
        serial: u64,
        meta: &BlockMeta,
        group: usize,
        frame: &Frame,
        attributes: &FrameAttributes,
    ) -> Result<()> {
        if self.shared.serial != Some(serial) {
            self.shared =
                SharedTables::of(serial, frame.source(), std::mem::take(&mut self.shared))?;
        }
        let (first_position, first) = (self.open.batch.rows(), frame.first_row() as u64);
        let seconds = self.add_rows(frame, attributes)?.coarsened(GROUP_RANGES_MAX);
        let OpenBatch { batch, services, sealed, .. } = &mut self.open;
        batch.groups.push(BatchGroup {
            serial,
            number: group as u32,
            rows: first..first + frame.len() as u64,
            first_position,
            seconds,
        });
        let span_bytes =
            (meta.data_bytes as f64 / meta.total_spans.max(1) as f64).max(SPAN_BYTES_MIN);
        let omitted =
            frame.source().block().map_or(0, |it| it.index().omitted_rest_bytes_in(group));
        let stored_bytes = span_bytes * frame.len() as f64 + omitted as f64 / REST_COMPRESSION;
        self.budget_bytes += stored_bytes * self.limits.span_table_fraction;
        let bytes = services
            .values()
            .map(|it| it.memory_bytes)
            .chain(sealed.iter().map(SealedService::memory_bytes));
        if bytes.sum::<usize>() >= self.memory_bytes || batch.rows() >= BATCH_ROWS {
            self.close_batch()?;
        }
        Ok(())
    }

    /// Returns the seconds in which the spans start.
    fn add_rows(&mut self, frame: &Frame, attributes: &FrameAttributes) -> Result<Ranges> {
        let OpenBatch { batch, names, services, sealed } = &mut self.open;
        let Vector::Duration(durations) = frame.vector(&DURATION_FIELD)? else {
            return Err(Error::internal("the duration column has an unexpected type"));
        };
        let (resources, scopes) = (
            frame.small_ints(Column::Resource)?.values(),
            frame.small_ints(Column::Scope)?.values(),
        );
        let (offsets, first_position) = (frame.ints(Column::StartOffset)?.values(), batch.rows());
        let (shared, traces, mut seconds) = (&self.shared, FrameTraces::of(frame)?, Vec::new());
        // One service after another, so that its dictionaries stay in the CPU cache.
        let (places, ends) = shared.places_by_service(resources)?;
        let mut spans = vec![PlacedSpan::default(); frame.len()];
        for (trace_start_unix_nano, rows) in traces.iter() {
            for row in rows {
                let start_unix_nano = trace_start_unix_nano.wrapping_add(offsets[row]) as u64;
                spans[places[row] as usize] = PlacedSpan {
                    row: row as u32,
                    resource: resources[row] as u32,
                    scope: scopes[row] as u32,
                    start_unix_nano,
                    duration_nanos: if durations.is_valid(row) { durations.value(row) } else { -1 },
                };
                if seconds.last() != Some(&second_of(start_unix_nano)) {
                    seconds.push(second_of(start_unix_nano));
                }
            }
        }
        let all = FrameFields::of(frame, attributes, &places, names)?;
        let first_resource = all.next_number();
        let first_scope = first_resource + shared.resources.len() as u32;
        let value_of = |number: u32| match number {
            _ if number < first_resource => all.value(number),
            _ if number < first_scope => &shared.resources[(number - first_resource) as usize].0,
            _ => &shared.scopes[(number - first_scope) as usize],
        };
        let mut known =
            KnownCodes::new(first_scope as usize + shared.scopes.len(), names.list.len());
        let (mut fields, mut first) = (Vec::<Field>::new(), 0);
        for (name, end) in shared.services.iter().zip(ends) {
            let own = std::mem::replace(&mut first, end)..end;
            if own.is_empty() {
                continue;
            }
            let service = services.entry(name.clone()).or_default();
            known.clear();
            for place in own {
                let PlacedSpan { row, resource, scope, start_unix_nano, duration_nanos } =
                    spans[place];
                shared.scopes.get(scope as usize).ok_or_else(corrupt)?;
                fields.clear();
                fields.extend(all.dense_at(place));
                fields.extend([
                    (RESOURCE_COLUMN, first_resource + resource),
                    (SCOPE_COLUMN, first_scope + scope),
                ]);
                fields.extend_from_slice(all.sparse_at(place));
                let span = SpanRow {
                    position: first_position + u64::from(row),
                    start_unix_nano,
                    duration_nanos,
                };
                service.add(
                    span,
                    &fields,
                    &value_of,
                    &|| traces.of_row(row as usize),
                    &mut known,
                )?;
                if service.rows == PAGE_ROWS_MAX {
                    sealed.push(std::mem::take(service).seal(
                        name.clone(),
                        names,
                        &HashSet::new(),
                    )?);
                    known.clear();
                }
            }
        }
        Ok(Ranges::of(seconds))
    }

    /// Finishes the open batch. It loses columns until it fits the budget, and is left out if
    /// that is not enough. Errors: `Data`, `Internal`.
    pub fn close_batch(&mut self) -> Result<()> {
        let OpenBatch { batch, names, services, mut sealed } = std::mem::take(&mut self.open);
        let with_ids: HashSet<u32> =
            services.values().flat_map(ServiceRows::columns_with_ids).collect();
        for (name, rows) in services.into_iter().filter(|it| it.1.rows > 0) {
            sealed.push(rows.seal(name, &names, &with_ids)?);
        }
        let lost: HashSet<u32> = sealed.iter().flat_map(|it| &it.entry.dropped).copied().collect();
        let mut pages = pages_of(sealed, self.shared_page_rows)?;
        if let Some(bytes) =
            shrink(&mut pages, &lost, self.budget_bytes as usize).filter(|&it| it > 0)
        {
            self.budget_bytes = (self.budget_bytes - bytes as f64).max(0.0);
            let mut body = Vec::with_capacity(bytes);
            let head = BatchHead(PackedPage::write_all(pages, &mut body)?);
            self.finished.push((batch, [body, head.encode()?]));
        }
        Ok(())
    }

    /// Appends a batch with its body and its head. It may come from another segment.
    pub fn append_batch(
        &mut self,
        batch: SpanBatch,
        [body, head]: [&[u8]; 2],
        out: &mut SegmentWriter,
    ) {
        self.directory.0.push(SpanBatch {
            body: out.append(body),
            head: out.append(head),
            ..batch
        });
    }

    /// Appends the batches that are finished.
    pub fn write_batches(&mut self, out: &mut SegmentWriter) {
        for (batch, [body, head]) in std::mem::take(&mut self.finished) {
            self.append_batch(batch, [&body, &head], out);
        }
    }

    /// Appends the remaining batches and the directory. Errors: `Data`, `Internal`.
    pub fn finish(mut self, out: &mut SegmentWriter) -> Result<SpanTable> {
        self.close_batch()?;
        self.write_batches(out);
        let spans = self.directory.0.iter().map(SpanBatch::rows).sum();
        let directory = if spans > 0 { Some(out.append(&self.directory.encode()?)) } else { None };
        Ok(SpanTable { directory, spans })
    }
}

/// Exact durations may exceed the budget by one part in this many. Without them, percentiles need a scan.
const DURATIONS_EXCESS_DIVISOR: usize = 6;

/// The order in which parts get room in the budget.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
enum Priority {
    /// By size.
    Attribute(usize),
    /// By page. The small services in the last pages gain most from avoiding a scan.
    Duration(Reverse<usize>),
    /// By name, then by page, since a query over all services needs a column in all pages. Panels rarely
    /// use threads.
    Thread(String, Reverse<usize>),
    /// By size. These columns identify requests.
    Id(usize),
}

/// Drops parts until `pages` fit the budget, and returns their size. Returns None if they cannot fit.
/// `lost` has the hashes of the columns that some service has lost for their cardinality.
fn shrink(pages: &mut [PackedPage], lost: &HashSet<u32>, budget_bytes: usize) -> Option<usize> {
    let (mut optional, mut size) = (Vec::new(), pages.iter().map(PackedPage::bytes).sum::<usize>());
    for (at, page) in pages.iter().enumerate() {
        for (part, name, bytes) in page.optional_parts() {
            let priority = match name {
                DURATION => Priority::Duration(Reverse(at)),
                _ if lost.contains(&dimension_hash(name)) => Priority::Id(bytes),
                _ if name.starts_with("span.thread.") => {
                    Priority::Thread(name.to_owned(), Reverse(at))
                }
                _ => Priority::Attribute(bytes),
            };
            optional.push((priority, at, part, bytes));
            size -= bytes;
        }
    }
    if size > budget_bytes {
        return None;
    }
    optional.sort_unstable();
    for (priority, page, part, bytes) in optional {
        let is_duration = matches!(priority, Priority::Duration(_));
        let excess = if is_duration { budget_bytes / DURATIONS_EXCESS_DIVISOR } else { 0 };
        if size + bytes <= budget_bytes.saturating_add(excess) {
            size += bytes;
        } else {
            pages[page].drop_part(part);
        }
    }
    Some(size)
}

/// Packs services into pages. A small service shares its page only with other small ones.
fn pages_of(mut services: Vec<SealedService>, shared_rows: u64) -> Result<Vec<PackedPage>> {
    services.sort_by_cached_key(|it| (Reverse(it.entry.rows), it.entry.name.clone()));
    let (mut pages, mut room) = (Vec::<Vec<SealedService>>::new(), 0);
    for service in services {
        let rows = service.entry.rows;
        match pages.last_mut() {
            Some(page) if rows <= room => page.push(service),
            _ => {
                pages.push(vec![service]);
                room = shared_rows;
            }
        }
        room = room.saturating_sub(rows);
    }
    pages.into_iter().map(PackedPage::of).collect()
}
