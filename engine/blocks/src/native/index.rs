//! The `index` object of a block. It has everything a query needs before it reads columns: the
//! resources and scopes, the rows of each trace, the times of each row group, and the attributes
//! that have no column.
//!
//! The object is a table of compressed sections, each with a checksum. A trailer has the checksums
//! of the data file, and one for itself and the table. See "index" in `engine/FORMAT.md`.

use std::{
    ops::Range,
    sync::{Arc, OnceLock},
};

use bytes::Bytes;
use skein_base::error::{Error, Result};
use skein_spans::{
    large_values::LargeValues,
    otlp::wire::{read_varint, write_varint},
    rest_filter::RestFilter,
    shared::{SharedKind, SharedSnapshot},
    tree::TraceRows,
};

use super::{
    checksums::Checksums, entries, heap::HeapIndex, key_set::KeySet, page_places::PagePlaces,
    pages::decompressed,
};

/// The first bytes of the object.
const MAGIC: &[u8; 4] = b"SKIX";
/// The version of a block that stores rare attributes only by key.
const VERSION_WITH_OMITTED_REST: u32 = 2;
/// The version of a block with a heap, which may do that too. All other blocks have version 1.
const VERSION_WITH_HEAP: u32 = 3;
/// The newest version that can be read.
const VERSION_MAX: u32 = VERSION_WITH_HEAP;
/// The size of the fixed header.
const HEADER_BYTES: usize = 12;
/// The size of each entry in the section table.
const ENTRY_BYTES: usize = 32;
/// The largest size of an unpacked section. A corrupt length must not allocate more.
const SECTION_BYTES_MAX: u64 = 1 << 31;

/// The section numbers.
const RESOURCES: u32 = 1;
const SCOPES: u32 = 2;
const TRACES: u32 = 3;
const ROW_GROUPS: u32 = 4;
const SPAN_REST_KEYS: u32 = 5;
const EVENT_REST_KEYS: u32 = 6;
const LINK_KEYS: u32 = 7;
const TRACE_STARTS: u32 = 8;
const RESOURCE_DIGESTS: u32 = 9;
const TEXT_SERVICES: u32 = 10;
const REST_FILTER: u32 = 11;
const PAGE_PLACES: u32 = 12;
/// An empty section. With it, an index that has lost its trailer does not look like an older one.
const HAS_TRAILER: u32 = 13;
const LARGE_VALUES: u32 = 14;
/// Version 2 has this section, and version 3 may have it.
const OMITTED_REST: u32 = 15;
/// A block has this section if and only if it has version 3.
const HEAP: u32 = 16;

/// The rows and times of one row group.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[allow(missing_docs)]
pub struct RowGroup {
    pub first_row: u32,
    pub rows: u32,
    /// The earliest and the latest start of a trace.
    pub trace_start_min: u64,
    pub trace_start_max: u64,
    /// The latest end of a trace.
    pub trace_end_max: u64,
}

/// Finds the rows of a trace by its id, and the trace of a row.
#[derive(Debug, Default)]
pub struct TraceIndex {
    ids: Vec<u128>,
    first: Vec<u32>,
    rows: Vec<u32>,
    /// The starts of the traces in Unix nanoseconds, in row order. Empty if they are not known.
    starts: Vec<i64>,
    /// Computed when first needed.
    by_row: OnceLock<RowOrder>,
}

/// The traces in row order. Empty if traces overlap or leave gaps between their rows.
#[derive(Debug, Default)]
struct RowOrder {
    /// The position of each trace in [`TraceIndex::ids()`].
    positions: Vec<u32>,
    /// The first row after each trace.
    ends: Vec<u32>,
}

impl TraceIndex {
    /// Makes the index of `traces`, which must be in row order.
    pub fn of(traces: &[TraceRows]) -> Self {
        Self::of_presorted(traces, traces.iter())
    }

    /// Works like [`of`](Self::of). `presorted` has the same traces in any order. If most of them
    /// ascend by id already, they are not sorted again.
    pub fn of_presorted<'a>(
        traces: &[TraceRows],
        presorted: impl Iterator<Item = &'a TraceRows>,
    ) -> Self {
        let mut by_id: Vec<(u128, &TraceRows)> =
            presorted.map(|trace| (u128::from_be_bytes(trace.id().0), trace)).collect();
        by_id.sort_by_key(|&(id, _)| id);
        Self {
            ids: by_id.iter().map(|&(id, _)| id).collect(),
            first: by_id.iter().map(|(_, trace)| trace.first).collect(),
            rows: by_id.iter().map(|(_, trace)| trace.rows).collect(),
            starts: traces.iter().map(|trace| trace.start_unix_nano).collect(),
            by_row: OnceLock::new(),
        }
    }

    /// Makes the index of traces that lie one after another in the order of their ids. `traces` has
    /// each id once, ascending, with its number of spans.
    pub fn of_counts(traces: &[(u128, u32)]) -> Self {
        let first = traces.iter().scan(0, |next, &(_, rows)| {
            let first = *next;
            *next += rows;
            Some(first)
        });
        Self {
            ids: traces.iter().map(|&(id, _)| id).collect(),
            first: first.collect(),
            rows: traces.iter().map(|&(_, rows)| rows).collect(),
            ..Self::default()
        }
    }

    /// Returns the trace ids in ascending order.
    #[inline]
    pub fn ids(&self) -> &[u128] {
        &self.ids
    }

    /// Returns the rows of trace `id`, or None if the block lacks it.
    #[inline]
    pub fn rows_of(&self, id: u128) -> Option<Range<usize>> {
        let at = self.ids.binary_search(&id).ok()?;
        Some(self.range(at))
    }

    /// Returns the id and the rows of each trace, by ascending id.
    #[inline]
    pub fn all(&self) -> impl Iterator<Item = (u128, Range<usize>)> + '_ {
        self.ids.iter().enumerate().map(|(at, &id)| (id, self.range(at)))
    }

    /// Returns a cursor that stands before the first trace. Cost: the first call sorts the traces
    /// by row.
    #[inline]
    pub fn cursor(&self) -> TraceCursor<'_> {
        TraceCursor { index: self, order: self.row_order(), next: 0 }
    }

    /// Returns true if the index has the start of each trace, and every row belongs to exactly one
    /// trace. Cost: see [`cursor`](Self::cursor).
    #[inline]
    pub fn has_starts(&self) -> bool {
        !self.starts.is_empty() && self.starts.len() == self.row_order().ends.len()
    }

    /// Appends the trace's start time for every row in `rows`. The rows must exist and the index
    /// must [have starts](Self::has_starts). Cost: one write per row, one look-up per trace.
    pub fn add_starts(&self, rows: Range<usize>, out: &mut Vec<i64>) {
        let ends = &self.row_order().ends;
        let first = ends.partition_point(|&end| end as usize <= rows.start);
        let before = out.len();
        for (&end, &start) in ends[first..].iter().zip(&self.starts[first..]) {
            let until = (end as usize).min(rows.end);
            out.resize(before + until - rows.start, start);
            if until == rows.end {
                return;
            }
        }
    }

    /// Returns the traces of `rows`, which must start and end at trace boundaries. Returns None if
    /// traces overlap or leave gaps between their rows. Cost: see [`cursor`](Self::cursor).
    pub fn traces_in(&self, rows: Range<usize>) -> Option<RowTraces<'_>> {
        let RowOrder { positions, ends } = self.row_order();
        let [from, to] =
            [rows.start, rows.end].map(|row| ends.partition_point(|&end| end as usize <= row));
        let is_whole = to.checked_sub(1).map_or(0, |at| ends[at] as usize) == rows.end;
        is_whole.then(|| RowTraces {
            ids: &self.ids,
            positions: &positions[from..to],
            ends: &ends[from..to],
            starts: self.has_starts().then(|| &self.starts[from..to]),
        })
    }

    /// Returns the memory that the index takes.
    #[inline]
    pub fn memory_bytes(&self) -> usize {
        self.ids.len() * (size_of::<u128>() + 4 * size_of::<u32>()) + size_of_val(&*self.starts)
    }

    fn row_order(&self) -> &RowOrder {
        self.by_row.get_or_init(|| {
            // The first row is the high half and the position the low one, so a comparison needs no look-up.
            let packed = |(&first, at): (&u32, u64)| (u64::from(first) << 32) | at;
            let mut sorted: Vec<u64> = self.first.iter().zip(0..).map(packed).collect();
            sorted.sort_unstable();
            let positions: Vec<u32> = sorted.iter().map(|&packed| packed as u32).collect();
            let ranges = || positions.iter().map(|&at| self.range(at as usize));
            let ends: Vec<u32> = ranges().map(|rows| rows.end as u32).collect();
            let before = std::iter::once(0).chain(ranges().map(|rows| rows.end));
            if ranges().zip(before).all(|(rows, before)| rows.start == before) {
                RowOrder { positions, ends }
            } else {
                RowOrder::default()
            }
        })
    }

    /// Returns the rows of the trace at position `at` of [`ids`](Self::ids).
    #[inline]
    pub fn range(&self, at: usize) -> Range<usize> {
        let first = self.first[at] as usize;
        first..first + self.rows[at] as usize
    }
}

/// Consecutive traces in row order.
#[derive(Debug, Clone, Copy)]
pub struct RowTraces<'a> {
    ids: &'a [u128],
    positions: &'a [u32],
    /// The first row after each trace.
    pub ends: &'a [u32],
    /// The start of each trace in Unix nanoseconds, if known.
    pub starts: Option<&'a [i64]>,
}

impl RowTraces<'_> {
    /// Returns the id of trace number `at`.
    #[inline]
    pub fn id(&self, at: usize) -> u128 {
        self.ids[self.positions[at] as usize]
    }
}

/// Finds the traces of rows that are asked for in ascending order.
#[derive(Debug)]
pub struct TraceCursor<'a> {
    index: &'a TraceIndex,
    order: &'a RowOrder,
    next: usize,
}

impl TraceCursor<'_> {
    /// Returns the id and the rows of the trace at `row`. `row` must not lie before the trace that
    /// was returned last. Returns None after the last trace, and always if traces overlap or leave
    /// gaps between their rows. Cost: the search begins at the last trace and doubles its steps, so
    /// near rows are found at once.
    pub fn trace_at(&mut self, row: usize) -> Option<(u128, Range<usize>)> {
        let ends = &self.order.ends;
        let mut step = 1;
        while self.next + step < ends.len() && ends[self.next + step - 1] as usize <= row {
            step *= 2;
        }
        let until = (self.next + step).min(ends.len());
        self.next += ends[self.next..until].partition_point(|&end| end as usize <= row);
        let at = *self.order.positions.get(self.next)? as usize;
        Some((self.index.ids[at], self.index.range(at)))
    }
}

/// A block's index in memory.
#[derive(Debug)]
#[allow(missing_docs)]
pub struct BlockIndex {
    pub resources: SharedSnapshot,
    pub scopes: SharedSnapshot,
    pub traces: TraceIndex,
    pub row_groups: Vec<RowGroup>,
    /// The keys of span attributes that have no column.
    pub span_rest_keys: KeySet,
    /// The keys of event attributes that have no column.
    pub event_rest_keys: KeySet,
    /// The keys of link attributes.
    pub link_keys: KeySet,
    /// The row groups that have each of these keys of spans and events, and each of their values.
    pub rest_filter: RestFilter,
    /// The pages of the chunks that have several.
    pub pages: PagePlaces,
    /// Empty for blocks of earlier versions.
    pub large_values: LargeValues,
    /// For each row group, the size of the rows that its rest column
    /// [omits](skein_spans::rest_by_key::once). Empty for version 1.
    pub omitted_rest_bytes: Vec<u64>,
    /// Empty before version 3.
    pub heap: HeapIndex,
}

impl BlockIndex {
    /// Returns the size of the rare attributes that row group `group` has only by key.
    pub fn omitted_rest_bytes_in(&self, group: usize) -> u64 {
        self.omitted_rest_bytes.get(group).copied().unwrap_or(0)
    }

    /// Estimates the memory of the index. It grows when queries ask for attributes of resources.
    pub fn memory_bytes(&self) -> usize {
        let keys = [&self.span_rest_keys, &self.event_rest_keys, &self.link_keys];
        self.traces.memory_bytes()
            + self.resources.memory_bytes()
            + self.scopes.memory_bytes()
            + keys.into_iter().map(KeySet::memory_bytes).sum::<usize>()
            + self.rest_filter.memory_bytes()
            + self.pages.memory_bytes()
            + self.large_values.memory_bytes()
            + size_of_val(&*self.omitted_rest_bytes)
            + self.heap.memory_bytes()
    }

    /// Encodes the index as the object `index` of a block whose data file has these `checksums`.
    /// Errors: `Internal`.
    pub(super) fn write(&self, checksums: &Checksums) -> Result<Bytes> {
        let mut traces = Vec::with_capacity(self.traces.ids.len() * 24 + 8);
        traces.extend_from_slice(&(self.traces.ids.len() as u64).to_le_bytes());
        self.traces.ids.iter().for_each(|id| traces.extend_from_slice(&id.to_le_bytes()));
        self.traces.first.iter().for_each(|first| traces.extend_from_slice(&first.to_le_bytes()));
        self.traces.rows.iter().for_each(|rows| traces.extend_from_slice(&rows.to_le_bytes()));
        let mut groups = Vec::new();
        for group in &self.row_groups {
            groups.extend_from_slice(&group.first_row.to_le_bytes());
            groups.extend_from_slice(&group.rows.to_le_bytes());
            groups.extend_from_slice(&group.trace_start_min.to_le_bytes());
            groups.extend_from_slice(&group.trace_start_max.to_le_bytes());
            groups.extend_from_slice(&group.trace_end_max.to_le_bytes());
        }
        let keys = |keys: &KeySet| strings(keys.iter().map(|key| key.as_bytes()));
        let mut sections = vec![
            (RESOURCES, strings(self.resources.entries().iter().map(|entry| &**entry))),
            (SCOPES, strings(self.scopes.entries().iter().map(|entry| &**entry))),
            (TRACES, traces),
            (ROW_GROUPS, groups),
            (SPAN_REST_KEYS, keys(&self.span_rest_keys)),
            (EVENT_REST_KEYS, keys(&self.event_rest_keys)),
            (LINK_KEYS, keys(&self.link_keys)),
            (TRACE_STARTS, deltas(&self.traces.starts)),
            (TEXT_SERVICES, vec![self.resources.has_text_services().into()]),
        ];
        let digests = entries::digests(self.resources.entries());
        sections.extend(digests.map(|digests| (RESOURCE_DIGESTS, digests)));
        if !self.span_rest_keys.is_empty()
            || !self.event_rest_keys.is_empty()
            || !self.rest_filter.is_empty()
        {
            sections.push((REST_FILTER, self.rest_filter.to_bytes()));
        }
        if !self.pages.is_empty() {
            sections.push((PAGE_PLACES, self.pages.to_bytes()));
        }
        if !self.large_values.is_empty() {
            sections.push((LARGE_VALUES, self.large_values.to_bytes()));
        }
        if !self.omitted_rest_bytes.is_empty() {
            let sizes = self.omitted_rest_bytes.iter().flat_map(|bytes| bytes.to_le_bytes());
            sections.push((OMITTED_REST, sizes.collect()));
        }
        if !self.heap.is_empty() {
            sections.push((HEAP, self.heap.to_bytes()));
        }
        sections.push((HAS_TRAILER, Vec::new()));
        with_trailer(&write_sections(&sections)?, checksums)
    }

    /// Decodes the object `index` of a block. Errors: `Data` for any damage.
    pub fn parse(bytes: &[u8]) -> Result<Self> {
        Ok(Self::parse_with_checksums(bytes)?.0)
    }

    /// Works like [`parse`](Self::parse), and also returns the checksums of the data file. Blocks of
    /// earlier versions have none.
    pub(super) fn parse_with_checksums(bytes: &[u8]) -> Result<(Self, Option<Checksums>)> {
        let sections = Sections::parse(bytes)?;
        let checksums = sections.checksums()?;
        Ok((Self::of_sections(&sections)?, checksums))
    }

    fn of_sections(sections: &Sections<'_>) -> Result<Self> {
        let keys = |kind| -> Result<KeySet> {
            let section = sections.get(kind)?;
            let keys = parse_strings(&section)?.into_iter();
            Ok(keys.map(skein_spans::pool::utf8).collect())
        };
        let resources = SharedSnapshot::new(SharedKind::Resource, parse_resources(sections)?);
        if let Some(section) = sections.find(TEXT_SERVICES)? {
            resources.set_text_services(*section.unpack()? == [1]);
        }
        let row_groups = parse_row_groups(&sections.get(ROW_GROUPS)?)?;
        let mut omitted_rest_bytes = Vec::new();
        let has_heap = sections.version == VERSION_WITH_HEAP;
        if sections.version == VERSION_WITH_OMITTED_REST
            || (has_heap && sections.find(OMITTED_REST)?.is_some())
        {
            let sizes = sections.get(OMITTED_REST)?;
            let sizes = (0..row_groups.len()).map(|group| u64_at(&sizes, group * size_of::<u64>()));
            omitted_rest_bytes = sizes.collect::<Result<_>>()?;
        }
        Ok(Self {
            resources,
            scopes: SharedSnapshot::new(SharedKind::Scope, parse_entries(&sections.get(SCOPES)?)?),
            traces: parse_traces(&sections.get(TRACES)?, &sections.get(TRACE_STARTS)?)?,
            row_groups,
            omitted_rest_bytes,
            heap: if has_heap {
                HeapIndex::parse(&sections.get(HEAP)?)?
            } else {
                HeapIndex::default()
            },
            span_rest_keys: keys(SPAN_REST_KEYS)?,
            event_rest_keys: keys(EVENT_REST_KEYS)?,
            link_keys: keys(LINK_KEYS)?,
            rest_filter: match sections.find(REST_FILTER)? {
                Some(section) => RestFilter::parse(&section.unpack()?)?,
                None => RestFilter::default(),
            },
            large_values: match sections.find(LARGE_VALUES)? {
                Some(section) => LargeValues::parse(&section.unpack()?)?,
                None => LargeValues::default(),
            },
            pages: match sections.find(PAGE_PLACES)? {
                Some(section) => PagePlaces::parse(&section.unpack()?)?,
                None => PagePlaces::default(),
            },
        })
    }
}

fn write_sections(sections: &[(u32, Vec<u8>)]) -> Result<Bytes> {
    let mut out = Vec::new();
    out.extend_from_slice(MAGIC);
    let version_of = |section: &(u32, Vec<u8>)| match section.0 {
        HEAP => VERSION_WITH_HEAP,
        OMITTED_REST => VERSION_WITH_OMITTED_REST,
        _ => 1,
    };
    let version = sections.iter().map(version_of).fold(1, u32::max);
    out.extend_from_slice(&version.to_le_bytes());
    out.extend_from_slice(&(sections.len() as u32).to_le_bytes());
    let mut body = Vec::new();
    let start = HEADER_BYTES + sections.len() * ENTRY_BYTES;
    for (kind, raw) in sections {
        let packed = zstd::bulk::compress(raw, 1)
            .map_err(|e| Error::internal("compressing an index section").with_source(e))?;
        out.extend_from_slice(&kind.to_le_bytes());
        out.extend_from_slice(&crc32fast::hash(&packed).to_le_bytes());
        out.extend_from_slice(&((start + body.len()) as u64).to_le_bytes());
        out.extend_from_slice(&(packed.len() as u64).to_le_bytes());
        out.extend_from_slice(&(raw.len() as u64).to_le_bytes());
        body.extend_from_slice(&packed);
    }
    out.extend_from_slice(&body);
    Ok(out.into())
}

/// Returns the encoded `index` with `checksums` as its trailer. Errors: `Data`.
fn with_trailer(index: &[u8], checksums: &Checksums) -> Result<Bytes> {
    let sections = Sections::parse(index)?;
    let (end, checksums) = (sections.end()?, checksums.to_bytes());
    let crc = sections.trailer_crc(&checksums);
    Ok([&index[..end], &checksums, &crc.to_le_bytes()].concat().into())
}

/// The encoded index, whose header was checked, and the number of its sections.
struct Sections<'a> {
    bytes: &'a [u8],
    version: u32,
    count: usize,
}

fn corrupt(what: &str) -> Error {
    Error::data(format!("index: {what}"))
}

fn u32_at(bytes: &[u8], at: usize) -> Result<u32> {
    let part = bytes.get(at..at + 4).ok_or_else(|| corrupt("truncated"))?;
    Ok(u32::from_le_bytes(part.try_into().expect("the slice has four bytes")))
}

fn u64_at(bytes: &[u8], at: usize) -> Result<u64> {
    let part = bytes.get(at..at + 8).ok_or_else(|| corrupt("truncated"))?;
    Ok(u64::from_le_bytes(part.try_into().expect("the slice has eight bytes")))
}

impl<'a> Sections<'a> {
    fn parse(bytes: &'a [u8]) -> Result<Self> {
        if bytes.get(..4) != Some(MAGIC) {
            return Err(corrupt("does not begin with SKIX"));
        }
        match u32_at(bytes, 4)? {
            version @ 1..=VERSION_MAX => {
                Ok(Self { bytes, version, count: u32_at(bytes, 8)? as usize })
            }
            version => Err(corrupt(&format!(
                "has version {version}, this program reads versions 1 to {VERSION_MAX}"
            ))),
        }
    }

    fn table_end(&self) -> usize {
        HEADER_BYTES + self.count * ENTRY_BYTES
    }

    /// Returns the position after the last section. All versions write the sections without gaps.
    fn end(&self) -> Result<usize> {
        let mut end = self.table_end() as u64;
        for entry in (HEADER_BYTES..self.table_end()).step_by(ENTRY_BYTES) {
            if u64_at(self.bytes, entry + 8)? != end {
                return Err(corrupt("the section table does not match the sections"));
            }
            end = end.saturating_add(u64_at(self.bytes, entry + 16)?);
        }
        if end > self.bytes.len() as u64 { Err(corrupt("truncated")) } else { Ok(end as usize) }
    }

    fn trailer_crc(&self, checksums: &[u8]) -> u32 {
        let mut hasher = crc32fast::Hasher::new();
        hasher.update(&self.bytes[..self.table_end()]);
        hasher.update(checksums);
        hasher.finalize()
    }

    /// Verifies the table and the trailer. Returns None for an index of an earlier version.
    fn checksums(&self) -> Result<Option<Checksums>> {
        let trailer = &self.bytes[self.end()?..];
        if self.find(HAS_TRAILER)?.is_none() && trailer.is_empty() {
            return Ok(None);
        }
        let verified = trailer.split_last_chunk::<4>();
        let verified = verified.filter(|(it, crc)| self.trailer_crc(it).to_le_bytes() == **crc);
        let checksums = verified.and_then(|(checksums, _)| Checksums::parse(checksums));
        checksums.map(Some).ok_or_else(|| corrupt("checksum mismatch in section table or trailer"))
    }

    /// Returns a section that every index has, unpacked.
    fn get(&self, kind: u32) -> Result<Bytes> {
        self.packed(kind)?.unpack()
    }

    /// Returns a section that every index has.
    fn packed(&self, kind: u32) -> Result<PackedSection<'a>> {
        self.find(kind)?.ok_or_else(|| corrupt(&format!("section {kind} is missing")))
    }

    /// Returns a section, or None if the index lacks it.
    fn find(&self, kind: u32) -> Result<Option<PackedSection<'a>>> {
        for entry in (0..self.count).map(|at| HEADER_BYTES + at * ENTRY_BYTES) {
            if u32_at(self.bytes, entry)? != kind {
                continue;
            }
            let (checksum, start, length) = (
                u32_at(self.bytes, entry + 4)?,
                u64_at(self.bytes, entry + 8)?,
                u64_at(self.bytes, entry + 16)?,
            );
            let raw_length = u64_at(self.bytes, entry + 24)?;
            let end = start
                .checked_add(length)
                .ok_or_else(|| corrupt("a section ends beyond the object"))?;
            let packed = self
                .bytes
                .get(start as usize..end as usize)
                .ok_or_else(|| corrupt("a section ends beyond the object"))?;
            if crc32fast::hash(packed) != checksum || raw_length > SECTION_BYTES_MAX {
                return Err(corrupt(&format!("checksum mismatch in section {kind}")));
            }
            return Ok(Some(PackedSection { kind, packed, raw_length: raw_length as usize }));
        }
        Ok(None)
    }
}

/// A section whose checksum is right.
struct PackedSection<'a> {
    kind: u32,
    packed: &'a [u8],
    raw_length: usize,
}

impl PackedSection<'_> {
    fn unpack(self) -> Result<Bytes> {
        decompressed(self.packed, self.raw_length)
            .map_err(|e| corrupt(&format!("section {}", self.kind)).with_source(e))
    }
}

fn strings<'a>(strings: impl Iterator<Item = &'a [u8]>) -> Vec<u8> {
    let mut out = Vec::new();
    for string in strings {
        write_varint(&mut out, string.len() as u64);
        out.extend_from_slice(string);
    }
    out
}

/// Encodes each number as the difference from the one before it, as a zigzag varint.
fn deltas(numbers: &[i64]) -> Vec<u8> {
    let (mut out, mut last) = (Vec::with_capacity(numbers.len() * 5), 0i64);
    for &number in numbers {
        let delta = number.wrapping_sub(last);
        write_varint(&mut out, (delta << 1 ^ delta >> 63) as u64);
        last = number;
    }
    out
}

/// Decodes `count` numbers that [`deltas`] has written.
fn parse_deltas(mut bytes: &[u8], count: usize) -> Result<Vec<i64>> {
    let (mut numbers, mut last) = (Vec::with_capacity(count), 0i64);
    while !bytes.is_empty() {
        let (zigzag, used) =
            read_varint(bytes).map_err(|e| corrupt("invalid number").with_source(e))?;
        last = last.wrapping_add((zigzag >> 1) as i64 ^ -((zigzag & 1) as i64));
        numbers.push(last);
        bytes = &bytes[used..];
    }
    if numbers.len() == count {
        Ok(numbers)
    } else {
        Err(corrupt("the number of start times does not match the number of traces"))
    }
}

/// Parses a table of resources or scopes. Entries that another open block has too are shared.
fn parse_entries(bytes: &[u8]) -> Result<Vec<Arc<[u8]>>> {
    Ok(entries::shared(&parse_strings(bytes)?))
}

/// Returns the resources. Their table is unpacked only if open blocks lack one of them.
fn parse_resources(sections: &Sections<'_>) -> Result<Vec<Arc<[u8]>>> {
    // Check the table in any case. Otherwise damage would show in some processes and not in others.
    let table = sections.packed(RESOURCES)?;
    let Some(digests) = sections.find(RESOURCE_DIGESTS)? else {
        return parse_entries(&table.unpack()?);
    };
    let digests = digests.unpack()?;
    let known = entries::known(&digests)?;
    if known.iter().all(Option::is_some) {
        return Ok(known.into_iter().flatten().collect());
    }
    entries::shared_by_digest(&parse_strings(&table.unpack()?)?, &digests, known)
}

fn parse_strings(mut bytes: &[u8]) -> Result<Vec<&[u8]>> {
    let mut out = Vec::new();
    while !bytes.is_empty() {
        let (length, used) =
            read_varint(bytes).map_err(|e| corrupt("invalid string").with_source(e))?;
        let end = usize::try_from(length)
            .ok()
            .and_then(|length| used.checked_add(length))
            .ok_or_else(|| corrupt("a string is too long"))?;
        out.push(bytes.get(used..end).ok_or_else(|| corrupt("a string ends beyond its section"))?);
        bytes = &bytes[end..];
    }
    Ok(out)
}

fn parse_traces(bytes: &[u8], starts: &[u8]) -> Result<TraceIndex> {
    let count = u64_at(bytes, 0)? as usize;
    if bytes.len() != count.checked_mul(24).and_then(|length| length.checked_add(8)).unwrap_or(0) {
        return Err(corrupt("the trace section has a wrong length"));
    }
    let (ids, rest) = bytes[8..].split_at(count * 16);
    let (first, rows) = rest.split_at(count * 4);
    let numbers =
        |bytes: &[u8]| bytes.as_chunks().0.iter().copied().map(u32::from_le_bytes).collect();
    Ok(TraceIndex {
        ids: ids.as_chunks().0.iter().copied().map(u128::from_le_bytes).collect(),
        first: numbers(first),
        rows: numbers(rows),
        starts: parse_deltas(starts, count)?,
        by_row: OnceLock::new(),
    })
}

fn parse_row_groups(bytes: &[u8]) -> Result<Vec<RowGroup>> {
    const BYTES: usize = 32;
    if !bytes.len().is_multiple_of(BYTES) {
        return Err(corrupt("the row group section has a wrong length"));
    }
    (0..bytes.len())
        .step_by(BYTES)
        .map(|at| {
            Ok(RowGroup {
                first_row: u32_at(bytes, at)?,
                rows: u32_at(bytes, at + 4)?,
                trace_start_min: u64_at(bytes, at + 8)?,
                trace_start_max: u64_at(bytes, at + 16)?,
                trace_end_max: u64_at(bytes, at + 24)?,
            })
        })
        .collect()
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use super::*;

    /// Returns a trace of ten rows. The later its rows, the earlier it starts.
    fn trace(id_high: i64, id_low: i64, first: u32) -> TraceRows {
        let start_unix_nano = 1_000_000 - i64::from(first) * 7;
        TraceRows {
            id_high,
            id_low,
            first,
            rows: 10,
            start_unix_nano,
            duration_nanos: 0,
            root: None,
            wire_bytes: 0,
        }
    }

    fn sample() -> BlockIndex {
        let traces: Vec<_> = [3, 1, 2]
            .into_iter()
            .enumerate()
            .map(|(at, n)| trace(n << 6, 0, at as u32 * 10))
            .collect();
        BlockIndex {
            large_values: LargeValues::default(),
            resources: SharedSnapshot::new(
                SharedKind::Resource,
                vec![b"\x0a\x00".to_vec().into(), Arc::default()],
            ),
            scopes: SharedSnapshot::new(SharedKind::Scope, vec![]),
            traces: TraceIndex::of(&traces),
            row_groups: vec![RowGroup {
                first_row: 0,
                rows: 30,
                trace_start_min: 5,
                trace_start_max: 9,
                trace_end_max: u64::MAX,
            }],
            span_rest_keys: KeySet::from_iter(["b", "a"]),
            event_rest_keys: KeySet::default(),
            link_keys: KeySet::from_iter(["é"]),
            rest_filter: RestFilter::parse(&[1, 0, 0, 0, 9, 9, 9, 9]).unwrap(),
            pages: PagePlaces::default(),
            omitted_rest_bytes: Vec::new(),
            heap: HeapIndex::default(),
        }
    }

    #[test]
    fn a_written_index_is_read_back() {
        let written = sample();
        let read = BlockIndex::parse(&written.write(&Checksums::default()).unwrap()).unwrap();
        assert_eq!(read.resources.entries(), written.resources.entries());
        assert_eq!(read.traces.ids(), [1u128 << 70, 2 << 70, 3 << 70]);
        assert_eq!(read.traces.rows_of(3 << 70), Some(0..10));
        assert_eq!(read.traces.rows_of(4 << 70), None);
        assert_eq!(read.row_groups, written.row_groups);
        assert_eq!(read.span_rest_keys, written.span_rest_keys);
        assert_eq!(read.link_keys, written.link_keys);
        assert_eq!(read.rest_filter, written.rest_filter);
    }

    #[test]
    fn only_an_index_with_omitted_rests_has_version_2() {
        for (omitted_rest_bytes, version) in [(vec![], 1), (vec![0], 2), (vec![77], 2)] {
            let written = BlockIndex { omitted_rest_bytes, ..sample() };
            let mut bytes = written.write(&Checksums::default()).unwrap().to_vec();
            assert_eq!(u32_at(&bytes, 4).unwrap(), version);
            let read = BlockIndex::parse(&bytes).unwrap();
            assert_eq!(read.omitted_rest_bytes, written.omitted_rest_bytes);
            for other in (0..=3_u8).filter(|&it| u32::from(it) != version) {
                bytes[4] = other;
                assert!(BlockIndex::parse(&bytes).is_err(), "version {version} as {other}");
            }
        }
    }

    #[test]
    fn resources_are_shared_between_blocks() {
        let bytes = sample().write(&Checksums::default()).unwrap();
        let [one, other] = [(); 2].map(|()| BlockIndex::parse(&bytes).unwrap().resources);
        assert!(Arc::ptr_eq(&one.entries()[0], &other.entries()[0]));
    }

    #[test]
    fn known_resources_are_found_by_their_digests() {
        let resources = vec![Arc::from(&b"\x12\x07digests"[..])];
        let digests = entries::digests(&resources).unwrap();
        let parsed = |table: Vec<u8>, digests: Option<&Vec<u8>>| {
            let digests = digests.map(|digests| (RESOURCE_DIGESTS, digests.clone()));
            let sections: Vec<_> = [(RESOURCES, table)].into_iter().chain(digests).collect();
            parse_resources(&Sections::parse(&write_sections(&sections).unwrap()).unwrap())
        };
        let (table, unreadable) = (strings(resources.iter().map(|entry| &**entry)), vec![0x80]);
        assert!(parsed(unreadable.clone(), Some(&digests)).is_err());
        assert_eq!(parsed(table.clone(), None).unwrap(), resources, "an older block");
        let open = parsed(table, Some(&digests)).unwrap();
        assert_eq!(parsed(unreadable, Some(&digests)).unwrap(), open, "the table is not unpacked");
    }

    #[test]
    fn the_cursor_finds_the_trace_of_every_row() {
        let ids = [7u64, 3, 9, 1, 5];
        let traces: Vec<_> =
            ids.iter().enumerate().map(|(at, &id)| trace(0, id as i64, at as u32 * 10)).collect();
        let index = TraceIndex::of(&traces);
        for step in 1..60 {
            let mut cursor = index.cursor();
            for row in (0..50).step_by(step) {
                let first = row / 10 * 10;
                assert_eq!(
                    cursor.trace_at(row),
                    Some((u128::from(ids[row / 10]), first..first + 10)),
                    "row {row}, step {step}"
                );
            }
            assert_eq!(cursor.trace_at(50), None);
        }
        assert_eq!(TraceIndex::default().cursor().trace_at(0), None);
    }

    #[test]
    fn starts_come_back_row_by_row() {
        let written = sample();
        let index =
            BlockIndex::parse(&written.write(&Checksums::default()).unwrap()).unwrap().traces;
        let expected: Vec<i64> = (0..30).map(|row| 1_000_000 - row / 10 * 70).collect();
        for (from, to) in (0..30).flat_map(|from| (from..=30).map(move |to| (from, to))) {
            let mut found = vec![5];
            index.add_starts(from..to, &mut found);
            assert_eq!((found[0], &found[1..]), (5, &expected[from..to]), "{from} to {to}");
        }
        for numbers in [vec![], vec![i64::MIN, i64::MAX, 0, -1, i64::MIN]] {
            assert_eq!(parse_deltas(&deltas(&numbers), numbers.len()).unwrap(), numbers);
            assert!(parse_deltas(&deltas(&numbers), numbers.len() + 1).is_err());
        }
    }

    #[test]
    fn traces_of_some_rows_are_whole_ones() {
        let index = sample().traces;
        let found = index.traces_in(10..30).unwrap();
        let ids: Vec<u128> = (0..2).map(|at| found.id(at) >> 70).collect();
        assert_eq!(
            (found.ends, found.starts, &*ids),
            (&[20, 30][..], Some(&[999_930, 999_860][..]), &[1, 2][..])
        );
        assert!(
            index.traces_in(10..10).unwrap().ends.is_empty()
                && TraceIndex::default().traces_in(0..0).is_some()
        );
        assert!(index.traces_in(10..29).is_none() && index.traces_in(20..31).is_none());
    }

    #[test]
    fn traces_that_do_not_share_out_the_rows_are_found_by_none() {
        for firsts in [[0, 11], [0, 9], [1, 11]] {
            let index = TraceIndex::of(&firsts.map(|first| trace(0, first.into(), first)));
            assert!(
                index.cursor().trace_at(5).is_none()
                    && index.traces_in(0..10).is_none()
                    && !index.has_starts()
            );
        }
    }

    #[test]
    fn every_truncation_and_every_flipped_bit_is_noticed() {
        let bytes = sample().write(&Checksums::default()).unwrap();
        for length in 0..bytes.len() {
            assert!(BlockIndex::parse(&bytes[..length]).is_err(), "cut to {length}");
        }
        for bit in 0..bytes.len() * 8 {
            let mut corrupt = bytes.to_vec();
            corrupt[bit / 8] ^= 1 << (bit % 8);
            assert!(BlockIndex::parse(&corrupt).is_err(), "bit {bit}");
        }
    }
}
