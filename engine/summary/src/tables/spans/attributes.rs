//! Lists the span attributes and times of some rows of a row group, for `compare()`. The scan has chosen
//! these rows, so any pipeline can use this. The row groups of a batch share its pages through the cache.

use std::{
    collections::{BTreeMap, BTreeSet},
    ops::Range,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
};

use futures::{FutureExt, future::try_join_all};
use skein_base::{error::Result, memory::Reservation};
use skein_catalog::segment::{Section, SectionContent};
use skein_eval::Frame;
use skein_series::compare::{ListedAttribute, ListedSpans};
use skein_source::stats::ScanMetrics;
use skein_spans::{schema::Column, value::Value};

use super::{
    EXEMPLARS, POSITIONS, SECONDS,
    builder::PAGE_ROWS_MAX,
    columns::{ServiceColumns, cache_key},
    dimension_hash,
    directory::{BatchHead, PageEntry, ServiceEntry},
    page::{INLINE, PageHeader, VARYING},
    selection::{joined, runs_of},
};
use crate::{
    bytes::{Reader, corrupt},
    stored_value::read_value,
    tables::{
        SECOND_NANOS, TableReader,
        chunk::{Label, value_of},
        decompressed,
        layout::SPAN,
    },
};

/// If the rows belong to more services or pages, the block is cheaper.
const SERVICES_MAX: usize = 16;
const PAGES_MAX: usize = 3;

/// The stored names of some services.
type Services = BTreeSet<Arc<[u8]>>;

/// A section as it is stored.
struct Packed {
    bytes: Vec<u8>,
    /// True until a query has counted the request for it.
    is_new: AtomicBool,
}

impl SectionContent for Packed {
    fn decode(bytes: &[u8]) -> Result<Self> {
        Ok(Self { bytes: bytes.to_vec(), is_new: true.into() })
    }

    fn memory_bytes(&self) -> usize {
        self.bytes.len()
    }
}

/// A row group in a span table.
#[derive(Debug)]
pub struct TableGroup<'a> {
    reader: TableReader<'a>,
    /// The sections of its batch.
    body: Section,
    head: Section,
    /// Its rows in the block, and the position of the first one in the batch.
    rows: Range<u64>,
    first_position: u64,
}

impl<'a> TableReader<'a> {
    /// Returns row group `number` of the block `serial`, if the span table has it. Cost: one request,
    /// unless the directory is cached.
    pub async fn table_group(self, serial: u64, number: u32) -> Result<Option<TableGroup<'a>>> {
        let directory = self.span_directory().await?;
        Ok(directory.0.iter().find_map(|batch| {
            let own = batch.groups.iter().find(|it| (it.serial, it.number) == (serial, number))?;
            let (rows, first_position) = (own.rows.clone(), own.first_position);
            Some(TableGroup {
                reader: self,
                body: batch.body,
                head: batch.head,
                rows,
                first_position,
            })
        }))
    }
}

impl TableGroup<'_> {
    /// Lists the ascending `rows`, or None if the block is cheaper. `frame` must
    /// be the whole row group, with the resources of these rows. Cost: one request for the head and two
    /// rounds per page, unless these are cached. Errors: those of index segments, `Exhausted`.
    pub async fn list(
        &self,
        frame: &mut Frame,
        rows: &[u32],
        metrics: &ScanMetrics,
    ) -> Result<Option<ListedSpans>> {
        let (services, first) = (services_of(frame, rows)?, frame.first_row() as u64);
        if services.len() > SERVICES_MAX || self.rows != (first..first + frame.len() as u64) {
            return Ok(None);
        }
        let TableReader { segments, tenant, segment } = self.reader;
        let head: Arc<BatchHead> = segments.section(tenant, segment, self.head).await?;
        let Some(pages) = pages_with(&head, &services) else { return Ok(None) };
        let positions = rows.iter().map(|&row| self.first_position + u64::from(row)).collect();
        let spans = ListedSpans {
            rows: rows.to_vec(),
            starts: vec![0; rows.len()],
            ..ListedSpans::default()
        };
        let mut listing = Listing { positions, found: 0, spans };
        for page in pages {
            for (at, entry) in page.services.iter().enumerate() {
                if services.contains(&entry.name) {
                    let key = cache_key((self.body.offset, page.header.offset, at));
                    let fetch = self
                        .fetch_service(page.header, at, frame.scratch_memory(), metrics)
                        .boxed();
                    let service: Arc<ServiceColumns> = segments.cached(segment, key, fetch).await?;
                    listing.add_service(entry, &service)?;
                }
            }
        }
        let Listing { found, mut spans, .. } = listing;
        spans.timed.sort_unstable();
        frame.hold(spans.attributes.iter().map(memory_bytes).sum())?;
        // A key that is not valid UTF-8 has another name in the block.
        let has_invalid_key =
            spans.attributes.iter().any(|it| it.key.contains(char::REPLACEMENT_CHARACTER));
        Ok((found == rows.len() && !has_invalid_key).then_some(spans))
    }

    /// Returns the columns of the service at position `at` of a page, and their size.
    async fn fetch_service(
        &self,
        header: Section,
        at: usize,
        memory: Reservation,
        metrics: &ScanMetrics,
    ) -> Result<(ServiceColumns, usize)> {
        let header = decompressed(&self.fetch(header, metrics).await?.bytes)?;
        let header = PageHeader::decode(&header)?;
        let (runs, mut fetches) = (attribute_runs(&header), Vec::new());
        for run in &runs {
            fetches.push(self.fetch(joined(&header.parts[run.clone()]), metrics).boxed());
        }
        let fetched = try_join_all(fetches).await?;
        let (mut parts, mut unpacked) = (split_runs(&header, runs, &fetched)?, BTreeMap::new());
        let service = header.services.get(at).ok_or_else(corrupt)?;
        for place in service.columns.iter().filter(|it| is_read(it.name)) {
            if let Some(packed) = parts.remove(&place.part) {
                let bytes = decompressed(packed)?;
                memory.grow(bytes.len())?;
                unpacked.insert(place.part, bytes);
            }
        }
        let columns = ServiceColumns::of(service, &unpacked, is_read)?;
        let bytes = columns.memory_bytes();
        Ok((columns, bytes))
    }

    async fn fetch(&self, section: Section, metrics: &ScanMetrics) -> Result<Arc<Packed>> {
        let TableReader { segments, tenant, segment } = self.reader;
        let section =
            Section { offset: self.body.offset.saturating_add(section.offset), ..section };
        let packed: Arc<Packed> = segments.section(tenant, segment, section).await?;
        if packed.is_new.swap(false, Relaxed) {
            metrics.read(section.bytes);
        }
        Ok(packed)
    }
}

fn services_of(frame: &Frame, rows: &[u32]) -> Result<Services> {
    let ids = frame.small_ints(Column::Resource)?;
    let ids: BTreeSet<u32> = rows.iter().map(|&row| ids.value(row as usize) as u32).collect();
    let names = frame.source().resources().values_at("service.name", &Vec::from_iter(ids));
    Ok(names.iter().map(|name| Label::new(&Arc::default(), name).value).collect())
}

/// Returns the pages of `services`, or None if decoding them for each row group would cost too much.
fn pages_with<'a>(head: &'a BatchHead, services: &Services) -> Option<Vec<&'a PageEntry>> {
    let rows_in = |page: &PageEntry| -> u64 {
        page.services.iter().filter(|it| services.contains(&it.name)).map(|it| it.rows).sum()
    };
    let pages: Vec<&PageEntry> = head.0.iter().filter(|it| rows_in(it) > 0).collect();
    let rows: u64 = pages.iter().copied().map(rows_in).sum();
    (pages.len() <= PAGES_MAX && rows <= PAGE_ROWS_MAX).then_some(pages)
}

fn is_read(column: &str) -> bool {
    [POSITIONS, SECONDS, EXEMPLARS].contains(&column) || column.starts_with(SPAN)
}

/// Returns the runs of parts to fetch. The cache finds a section by its offset, so they must be the same
/// for all services of the page, and none may be empty.
fn attribute_runs(header: &PageHeader<'_>) -> Vec<Range<usize>> {
    let places = header.services.iter().flat_map(|it| &it.columns).filter(|it| is_read(it.name));
    let parts = places.map(|it| it.part).filter(|&it| header.parts[it].bytes > 0);
    runs_of(&parts.collect(), &header.parts)
}

/// Returns the compressed parts by number, without the dropped ones.
fn split_runs<'a>(
    header: &PageHeader<'_>,
    runs: Vec<Range<usize>>,
    fetched: &'a [Arc<Packed>],
) -> Result<BTreeMap<usize, &'a [u8]>> {
    let mut parts = BTreeMap::new();
    for (run, packed) in runs.into_iter().zip(fetched) {
        let mut left = &packed.bytes[..];
        for part in run.filter(|&it| header.parts[it].bytes > 0) {
            let (own, rest) =
                left.split_at_checked(header.parts[part].bytes as usize).ok_or_else(corrupt)?;
            parts.insert(part, own);
            left = rest;
        }
    }
    Ok(parts)
}

fn memory_bytes(attribute: &ListedAttribute) -> usize {
    let values = attribute.values.iter().flatten().map(|it| size_of::<Value>() + it.text_bytes());
    size_of_val(&*attribute.spans) + values.sum::<usize>()
}

/// Collects the attributes of some rows of a batch.
struct Listing {
    /// The positions of the rows, ascending.
    positions: Vec<u64>,
    /// The number of these rows in the services so far.
    found: usize,
    spans: ListedSpans,
}

impl Listing {
    /// Errors: `Data`.
    fn add_service(&mut self, entry: &ServiceEntry, service: &ServiceColumns) -> Result<()> {
        let mut cursors = BTreeMap::new();
        for (column, (name, bytes)) in service.columns.iter().enumerate() {
            if let Some(key) = name.strip_prefix(SPAN) {
                let is_lost = entry.dropped.contains(&dimension_hash(name));
                cursors.insert(column, ColumnCursor::new(key, Reader(bytes), is_lost)?);
            }
        }
        let (Some(&first), Some(&last)) = (self.positions.first(), self.positions.last()) else {
            return Ok(());
        };
        let (positions, seconds) = (service.positions()?, service.seconds()?);
        let span_of = |row: usize| {
            let position = Some(positions[row]).filter(|it| (first..=last).contains(it))?;
            self.positions.binary_search(&position).ok()
        };
        let mut before = 0;
        for (rows, columns) in &service.shapes {
            let mut wanted = Vec::new();
            for row in 0..*rows {
                if let Some(span) = span_of(before + row) {
                    wanted.push((row, span as u32));
                    self.spans.starts[span] =
                        (seconds[before + row] >> 1).wrapping_mul(SECOND_NANOS) + 1;
                }
            }
            before += *rows;
            self.found += wanted.len();
            for (column, code) in columns {
                if let Some(cursor) = cursors.get_mut(column) {
                    cursor.read_shape(*rows, *code, &wanted)?;
                }
            }
        }
        for (row, example) in service.exemplars(&seconds)? {
            if let Some(span) = span_of(row) {
                self.spans.starts[span] = example.start_unix_nano;
                self.spans.timed.push(self.spans.rows[span]);
            }
        }
        let attributes = cursors.into_values().map(|it| it.attribute);
        self.spans.attributes.extend(attributes.filter(|it| !it.spans.is_empty()));
        Ok(())
    }
}

/// Reads a column shape by shape.
struct ColumnCursor<'a> {
    from: Reader<'a>,
    attribute: ListedAttribute,
}

impl<'a> ColumnCursor<'a> {
    fn new(key: &str, mut from: Reader<'a>, is_lost: bool) -> Result<Self> {
        let mut attribute =
            ListedAttribute { key: key.to_owned(), values: None, spans: Vec::new() };
        if !is_lost {
            // Codes begin at 1.
            let values = attribute.values.insert(vec![Value::Nil]);
            for _ in 0..from.number::<usize>()? {
                values.push(value_of(from.bytes()?)?.ok_or_else(corrupt)?);
            }
        }
        Ok(Self { from, attribute })
    }

    /// `wanted` has ascending rows of the shape, each with its position among the listed spans.
    fn read_shape(&mut self, rows: usize, code: u32, wanted: &[(usize, u32)]) -> Result<()> {
        let ListedAttribute { values, spans, .. } = &mut self.attribute;
        let Some(values) = values.as_mut().filter(|_| code == VARYING) else {
            spans.extend(wanted.iter().map(|it| (it.1, code)));
            return Ok(());
        };
        let mut wanted = wanted.iter().peekable();
        for row in 0..rows {
            let code: u32 = self.from.number()?;
            let inline = if code == INLINE { Some(read_value(&mut self.from, 0)?) } else { None };
            if let Some(&(_, span)) = wanted.next_if(|it| it.0 == row) {
                spans.push((span, if code == INLINE { values.len() as u32 } else { code }));
                values.extend(inline);
            }
        }
        Ok(())
    }
}
