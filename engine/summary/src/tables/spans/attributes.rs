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
    cursors::skip_codes,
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

/// Reads a column shape by shape. A row group has few of the rows of a batch, so only their values are decoded.
struct ColumnCursor<'a> {
    from: Reader<'a>,
    /// The stored values, each with its position among those of `attribute` once a wanted row has it.
    dictionary: Vec<(&'a [u8], Option<u32>)>,
    attribute: ListedAttribute,
}

impl<'a> ColumnCursor<'a> {
    fn new(key: &str, mut from: Reader<'a>, is_lost: bool) -> Result<Self> {
        let mut dictionary = Vec::new();
        if !is_lost {
            for _ in 0..from.number::<usize>()? {
                dictionary.push((from.bytes()?, None));
            }
        }
        let values = (!is_lost).then(Vec::new);
        let attribute = ListedAttribute { key: key.to_owned(), values, spans: Vec::new() };
        Ok(Self { from, dictionary, attribute })
    }

    /// `wanted` has ascending rows of the shape, each with its position among the listed spans.
    fn read_shape(&mut self, rows: usize, code: u32, wanted: &[(usize, u32)]) -> Result<()> {
        let Self { from, dictionary, attribute: ListedAttribute { values, spans, .. } } = self;
        let Some(values) = values else {
            spans.extend(wanted.iter().map(|it| (it.1, code)));
            return Ok(());
        };
        if code != VARYING {
            if !wanted.is_empty() {
                let position = position_of(code, dictionary, values)?;
                spans.extend(wanted.iter().map(|it| (it.1, position)));
            }
            return Ok(());
        }
        let mut next_row = 0;
        for &(row, span) in wanted {
            skip_codes(from, row - next_row)?;
            next_row = row + 1;
            let position = match from.number::<u32>()? {
                INLINE => {
                    values.push(read_value(from, 0)?);
                    values.len() as u32 - 1
                }
                code => position_of(code, dictionary, values)?,
            };
            spans.push((span, position));
        }
        skip_codes(from, rows - next_row)
    }
}

/// Returns the position in `values` of the value with `code`, and adds it if it is new. Codes begin at 1.
/// Errors: `Data`.
fn position_of(
    code: u32,
    dictionary: &mut [(&[u8], Option<u32>)],
    values: &mut Vec<Value>,
) -> Result<u32> {
    let (stored, position) = dictionary.get_mut(code as usize - 1).ok_or_else(corrupt)?;
    if let Some(known) = *position {
        return Ok(known);
    }
    values.push(value_of(stored)?.ok_or_else(corrupt)?);
    Ok(*position.insert(values.len() as u32 - 1))
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use super::*;
    use crate::{bytes::write_bytes, stored_value::write_value};

    #[test]
    fn a_cursor_decodes_only_the_values_of_wanted_rows() {
        let stored = |number: i64| {
            let mut out = Vec::new();
            write_value(&mut out, &Value::Int(number));
            out
        };
        let mut column = vec![3];
        for number in [10, 20, 30] {
            write_bytes(&mut column, &stored(number));
        }
        // A shape of four rows: 10, 30, 7 inline, 20. Then one of three: 8 inline, 30, 9.
        column.extend([1, 3, 0]);
        column.extend(stored(7));
        column.extend([2, 0]);
        column.extend(stored(8));
        column.extend([3, 0]);
        column.extend(stored(9));

        let mut cursor = ColumnCursor::new("key", Reader(&column), false).unwrap();
        cursor.read_shape(4, VARYING, &[(1, 5)]).unwrap();
        cursor.read_shape(2, 1, &[]).unwrap();
        cursor.read_shape(2, 2, &[(0, 6)]).unwrap();
        cursor.read_shape(3, VARYING, &[(1, 7), (2, 8)]).unwrap();
        assert_eq!(cursor.attribute.values, Some([30, 20, 9].map(Value::Int).to_vec()));
        assert_eq!(cursor.attribute.spans, [(5, 0), (6, 1), (7, 0), (8, 2)]);
        assert!(cursor.read_shape(1, 4, &[(0, 9)]).is_err(), "the dictionary has three values");
    }
}
