//! Chooses the pages of a query from the head of a batch, and fetches their columns.

use std::{
    collections::{BTreeMap, BTreeSet},
    ops::Range,
    sync::Arc,
};

use futures::future::try_join_all;
use skein_base::error::{Error, Result};
use skein_catalog::{ranges::Ranges, segment::Section};
use skein_spans::value::Value;
use skein_traceql::{CompareOp, FieldExpr, FieldRef, Intrinsic};

use super::{
    CLASSES, EXEMPLARS, PLAIN, POSITIONS, SECONDS, SHAPE, WantedRows, column_of,
    columns::{ServiceColumns, cache_key},
    dimension_hash,
    directory::{BatchHead, PageEntry, ServiceEntry, SpanBatch, SpanDirectory, term_of},
    headers::HeaderRun,
    name_hash,
    page::PageHeader,
    plain_column_of, presence_of,
    projection::{Counted, Projection},
};
use crate::{
    bytes::corrupt,
    tables::{
        ChunkParts, OrScan, StoredChunk, TableFilter, TableReader,
        chunk::{Label, value_of},
        decompressed,
        layout::{DURATION, NAME, SERVICE, SPAN, STATUS_MESSAGE},
        precision::Precision,
        rounded_out,
    },
};

/// Parts are fetched with one request if at most this many bytes lie between them.
const GAP_BYTES_MAX: u64 = 8 << 10;
/// The columns of services are cached if these have at most one in this many rows of their page.
const CACHED_ONE_IN: u64 = 3;
/// A row whose exact duration is a dimension costs as much as this many others.
const DURATION_ROW_COST: u64 = 16;
/// Decoding so many stored bytes of a page's header costs as much as scanning a span.
const HEADER_BYTES_PER_SPAN: u64 = 4;

/// The rows and columns that a query needs from span tables.
#[derive(Debug, Clone)]
pub struct SpanQuery {
    pub(in crate::tables) filter: TableFilter,
    /// Those of the filter, and any others that keys must have.
    pub(in crate::tables) dimensions: Vec<String>,
    pub(in crate::tables) parts: ChunkParts,
    /// False if rows need no duration class.
    pub(in crate::tables) has_classes: bool,
    /// Spans are added up in slots of this length, which divides an hour.
    pub(in crate::tables) slot_seconds: u64,
}

/// A page in which some services may match.
#[derive(Debug, Clone)]
pub struct ChosenPage {
    /// The offset of its batch's body, and the rows of that batch.
    batch: (u64, u64),
    header: Section,
    /// None for a page that may be in the cache, and then needs no header.
    header_run: Option<Arc<HeaderRun>>,
    services: Vec<ChosenService>,
    /// The number of their rows.
    pub rows: u64,
    /// True if their columns are worth keeping in the cache.
    pub is_cached: bool,
}

/// A service that may match.
#[derive(Debug, Clone)]
pub(super) struct ChosenService {
    /// Its position in the page.
    at: usize,
    pub(super) name: Value,
    /// By the columns that it has lost.
    substitutes: Vec<(String, Substitute)>,
}

/// The fallback for a column that the span table has dropped.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(super) enum Substitute {
    /// The shapes.
    Presence,
    /// The plain column.
    Plain,
}

impl ChosenPage {
    /// Returns the offsets of its batch and its header, which identify it in its index segment.
    pub fn offsets(&self) -> (u64, u64) {
        (self.batch.0, self.header.offset)
    }
}

impl ChosenService {
    pub(super) fn substitute_for(&self, column: &str) -> Option<Substitute> {
        self.substitutes.iter().find(|it| it.0 == column).map(|it| it.1)
    }

    /// Returns true if the bytes of `column` are needed for a query that asks for `columns`.
    fn reads(&self, column: &str, columns: &[&str]) -> bool {
        match column.strip_prefix(PLAIN) {
            Some(lost) => self.substitute_for(lost) == Some(Substitute::Plain),
            None => columns.contains(&column) && self.substitute_for(column).is_none(),
        }
    }
}

impl SpanQuery {
    /// Estimates the work for `pages`, as a number of scanned spans.
    pub fn cost_of(&self, pages: &[ChosenPage]) -> u64 {
        let rows: u64 = pages.iter().map(|page| page.rows).sum();
        rows * if self.has_key_per_row() { DURATION_ROW_COST } else { 1 } / 2
    }

    /// Estimates the further work for the shapes of `page`. With many optional keys, most rows have a
    /// shape of their own.
    pub fn shape_cost_of(page: &ChosenPage) -> u64 {
        page.header.bytes / HEADER_BYTES_PER_SPAN
    }

    /// Extends `seconds` to the slots in which spans are added up.
    pub fn whole_slots(&self, seconds: &Ranges) -> Ranges {
        rounded_out(seconds, self.slot_seconds)
    }

    /// Returns true if the exact duration is a dimension, so that no spans are added up.
    pub fn has_key_per_row(&self) -> bool {
        self.has_dimension(DURATION)
            && !matches!(self.filter.precision_of(DURATION), Precision::Thresholds(_))
    }

    fn has_dimension(&self, dimension: &str) -> bool {
        self.dimensions.iter().any(|it| it == dimension)
    }

    /// Returns the columns to read, except for the positions. The head has the names of services.
    fn columns(&self) -> BTreeSet<&str> {
        let mut columns: BTreeSet<&str> =
            self.dimensions.iter().filter(|it| *it != SERVICE).map(|it| column_of(it)).collect();
        columns.insert(SECONDS);
        columns.extend(self.parts.durations.then_some(DURATION));
        columns.extend((self.has_classes || columns.contains(DURATION)).then_some(CLASSES));
        columns.extend(self.parts.exemplars.then_some(EXEMPLARS));
        columns
    }

    /// Returns what can serve the query although `service`, in an extended page, has lost `column`.
    fn substitute_for(&self, column: &str, service: &ServiceEntry) -> Option<Substitute> {
        let has = |name: String| !service.dropped.contains(&dimension_hash(&name));
        match self.filter.precision_of(column) {
            _ if !column.starts_with(SPAN) && column != STATUS_MESSAGE => None,
            Precision::Presence if has(presence_of(column)) => Some(Substitute::Presence),
            Precision::Presence | Precision::Plain => {
                has(plain_column_of(column)).then_some(Substitute::Plain)
            }
            _ => None,
        }
    }

    /// Returns false if the head shows that no span of `service` in `page` matches.
    fn may_match(
        &self,
        page: &PageEntry,
        service: &ServiceEntry,
        name: Option<&Value>,
    ) -> Result<bool> {
        let has_lost = |column: &str| service.dropped.contains(&dimension_hash(column));
        let has_term = |hash: u32| page.terms.binary_search(&term_of(hash)).is_ok();
        let known = |dimension: &str| match dimension {
            SERVICE => name.cloned(),
            _ => (!has_term(dimension_hash(dimension)) && !has_lost(column_of(dimension)))
                .then_some(Value::Nil),
        };
        let has_name = |name: &Value| {
            has_lost(NAME) || has_term(name_hash(&Label::new(&Arc::default(), name).value))
        };
        self.filter.may_pass(&known, &|term| required_name(term).is_none_or(|name| has_name(&name)))
    }
}

/// Returns the text in `name = "text"`.
fn required_name(term: &FieldExpr) -> Option<Value> {
    let FieldExpr::Compare { op: CompareOp::Eq, lhs, rhs } = term else { return None };
    match (&**lhs, &**rhs) {
        (FieldExpr::Field(FieldRef::Intrinsic(Intrinsic::Name)), FieldExpr::Literal(name)) => {
            Some(Value::from(name)).filter(|it| matches!(it, Value::String(_)))
        }
        _ => None,
    }
}

impl TableReader<'_> {
    /// Returns the batches of the span table. Cost: one request, unless they are cached.
    pub async fn span_directory(self) -> Result<Arc<SpanDirectory>> {
        let Some(section) = self.segment.span_directory() else { return Ok(Arc::default()) };
        self.segments.section(self.tenant, self.segment, section).await
    }

    /// Returns the pages of `batch` that may have a match, unless a service that may match has lost a
    /// column which `query` needs. Cost: one request, unless the head is cached.
    pub async fn choose_pages(
        self,
        batch: &SpanBatch,
        query: &SpanQuery,
    ) -> Result<OrScan<Vec<ChosenPage>>> {
        let head: Arc<BatchHead> =
            self.segments.section(self.tenant, self.segment, batch.head).await?;
        let needed: BTreeMap<&str, u32> = query
            .columns()
            .into_iter()
            .chain(query.dimensions.iter().map(String::as_str))
            .map(|it| (it, dimension_hash(it)))
            .collect();
        let required =
            query.filter.required_service().map(|it| Label::new(&Arc::default(), &it).value);
        // Evaluating the filter for each service of a fleet would cost more than reading a small one. A stored
        // value begins with its type.
        let is_other = |name: &[u8]| {
            required.as_deref().is_some_and(|it| it.first() == name.first() && it != name)
        };
        let mut chosen = Vec::<ChosenPage>::new();
        for page in &head.0 {
            let (mut services, mut rows) = (Vec::new(), 0_u64);
            for (at, service) in page.services.iter().enumerate().filter(|it| !is_other(&it.1.name))
            {
                let name = value_of(&service.name)?;
                if !query.may_match(page, service, name.as_ref())? {
                    continue;
                }
                if name.is_none() && query.has_dimension(SERVICE) {
                    return Ok(Err("a service name is too long for the span table".to_owned()));
                }
                let (name, mut substitutes) = (name.unwrap_or(Value::Nil), Vec::new());
                for (&lost, _) in needed.iter().filter(|it| service.dropped.contains(it.1)) {
                    let Some(substitute) = query.substitute_for(lost, service) else {
                        let lost = lost.trim_start_matches('#');
                        return Ok(Err(format!("the span table lacks {lost} of service {name}")));
                    };
                    substitutes.push((lost.to_owned(), substitute));
                }
                services.push(ChosenService { at, name, substitutes });
                rows = rows.saturating_add(service.rows);
            }
            if !services.is_empty() {
                let page_rows: u64 = page.services.iter().map(|it| it.rows).sum();
                chosen.push(ChosenPage {
                    batch: (batch.body.offset, batch.rows()),
                    header: page.header,
                    header_run: None,
                    services,
                    rows,
                    is_cached: rows <= page_rows / CACHED_ONE_IN,
                });
            }
        }
        let uncached = Vec::from_iter(chosen.iter_mut().filter(|page| !page.is_cached));
        let runs = HeaderRun::all_of(&Vec::from_iter(uncached.iter().map(|page| page.header)));
        uncached.into_iter().zip(runs).for_each(|(page, run)| page.header_run = Some(run));
        Ok(Ok(chosen))
    }

    /// Returns the matching spans among the `wanted` rows of a page as a chunk, and the size of each
    /// request. Cost: one request for the header, which neighbouring pages share, and then a round of
    /// requests for columns, unless these are cached.
    pub async fn read_page(
        self,
        page: &ChosenPage,
        query: &SpanQuery,
        wanted: &WantedRows,
    ) -> Result<(StoredChunk, Vec<u64>)> {
        let (seconds, mut columns) = (wanted.seconds_of_all(page.batch.1), query.columns());
        columns.extend(seconds.is_none().then_some(POSITIONS));
        // Each column of each service is looked up. Unlike a tree, a list compares the lengths first.
        let columns: Vec<&str> = columns.into_iter().collect();
        let mut sizes = Vec::new();
        let fetch = Box::pin(self.fetch_columns(page, &columns, &mut sizes));
        let services = if page.is_cached {
            let places: Vec<_> = page.services.iter().map(|it| (it.at, &it.substitutes)).collect();
            let key = cache_key((page.batch.0, page.header.offset, places, &columns));
            let with_size = async move {
                let services = fetch.await?;
                let bytes: usize = services.iter().map(ServiceColumns::memory_bytes).sum();
                Ok::<_, Error>((services, bytes))
            };
            self.segments.cached(self.segment, key, with_size).await?
        } else {
            Arc::new(fetch.await?)
        };
        let counted = seconds
            .map_or_else(|| Counted::ByPosition(wanted.tester(page.rows)), Counted::StartingIn);
        let rows: usize = services.iter().map(|it| it.rows).sum();
        let mut projection = Projection::new(query, counted, rows);
        for (chosen, service) in page.services.iter().zip(services.iter()) {
            projection.add_service(chosen, service)?;
        }
        Ok((projection.finish(), sizes))
    }

    /// Returns `columns` of the chosen services, and adds the size of each request to `sizes`.
    async fn fetch_columns(
        self,
        page: &ChosenPage,
        columns: &[&str],
        sizes: &mut Vec<u64>,
    ) -> Result<Vec<ServiceColumns>> {
        let fetch = |section: Section| {
            self.segments.bytes(
                self.tenant,
                self.segment,
                Section { offset: page.batch.0.saturating_add(section.offset), ..section },
            )
        };
        let run = page.header_run.as_deref();
        let header = self.page_header(page.batch.0, page.header, run, sizes).await?;
        let header = PageHeader::decode(&header)?;
        let mut needed = BTreeSet::new();
        for service in &page.services {
            let places = header.services.get(service.at).ok_or_else(corrupt)?.columns.iter();
            needed.extend(places.filter(|it| service.reads(it.name, columns)).map(|it| it.part));
        }
        let runs = runs_of(&needed, &header.parts);
        let fetched = try_join_all(
            runs.iter().map(|run| fetch(joined(&header.parts[run.clone()]))).collect::<Vec<_>>(),
        )
        .await?;
        let mut parts = BTreeMap::new();
        for (run, mut bytes) in runs.into_iter().zip(fetched) {
            sizes.push(bytes.len() as u64);
            for part in run {
                let own = bytes.split_to(header.parts[part].bytes as usize);
                if needed.contains(&part) {
                    parts.insert(part, decompressed(&own)?);
                }
            }
        }
        let has_shapes = columns.contains(&SHAPE);
        let cut_out = |service: &ChosenService| {
            let is_wanted =
                |name: &str| has_shapes || columns.contains(&name) || service.reads(name, columns);
            ServiceColumns::of(&header.services[service.at], &parts, is_wanted)
        };
        page.services.iter().map(cut_out).collect()
    }
}

/// Groups the `needed` parts into runs that are worth one request each.
pub(super) fn runs_of(needed: &BTreeSet<usize>, parts: &[Section]) -> Vec<Range<usize>> {
    let mut runs: Vec<Range<usize>> = Vec::new();
    for &part in needed {
        match runs.last_mut() {
            Some(run)
                if parts[part].offset.saturating_sub(parts[run.end].offset) <= GAP_BYTES_MAX =>
            {
                run.end = part + 1
            }
            _ => runs.push(part..part + 1),
        }
    }
    runs
}

/// Returns the section that consists of one or more adjacent `parts`.
pub(super) fn joined(parts: &[Section]) -> Section {
    let mut crc = crc32fast::Hasher::new();
    for part in parts {
        crc.combine(&crc32fast::Hasher::new_with_initial_len(part.crc, part.bytes));
    }
    Section {
        offset: parts[0].offset,
        bytes: parts.iter().map(|it| it.bytes).sum(),
        crc: crc.finalize(),
    }
}
