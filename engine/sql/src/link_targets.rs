//! Resolves the links of [`linked_calls`](super::linked_calls) with the row groups that the scan reads
//! anyway.
//!
//! A linked span is mostly in the row group of its link, or in one close to it. Partitions read these
//! in any order, so they share the spans of their latest row groups and the links that are still open.
//! Of earlier row groups they keep the spans that the [forecast](super::link_forecast) expects.

use std::{
    collections::VecDeque,
    ops::Range,
    sync::{Arc, Weak},
};

use arrow::{array::Int64Array, buffer::BooleanBuffer};
use hashbrown::HashMap;
use parking_lot::Mutex;
use skein_base::{
    error::Result,
    memory::{Pool, Reservation},
};
use skein_eval::{Frame, vector::status_of};
use skein_spans::{TraceId, schema::Column};
use skein_summary::calls::SpanKey;
use skein_traceql::Status;

use super::{
    calls::{Calls, SpanTimes},
    columns::{SAMPLE_RATE, weight_of},
    groups::Traces,
    link_forecast::ExpectedSpans,
    linked_calls::{LINK_BYTES, Link, Target},
};

/// The most memory for the spans of earlier row groups, about 80 full ones.
const KEPT_BYTES_MAX: usize = 128 << 20;
/// The most row groups that are kept. Each new link may be searched in all of them.
const KEPT_ROW_GROUPS_MAX: usize = 128;

/// A list of links with its memory.
pub(super) struct Links {
    pub(super) list: Vec<Link>,
    pub(super) memory: Reservation,
}

impl Links {
    pub(super) fn new(pool: &Pool) -> Self {
        Self { list: Vec::new(), memory: Reservation::new("links between spans", pool) }
    }

    /// Releases the memory of the links that have left the list.
    pub(super) fn settle(&self) -> Result<()> {
        self.memory.settle(self.list.len() * LINK_BYTES)
    }
}

/// Links whose traces were found. A target is None if its trace lacks the span.
#[derive(Default)]
pub(super) struct Resolved {
    pub(super) links: Vec<Link>,
    pub(super) targets: HashMap<SpanKey, Option<Target>>,
}

/// A [`Target`] in half of its size.
struct TargetRow {
    id: i64,
    end_unix_nano: i64,
    /// A position in [`TargetTable::services`], or one beyond them.
    service: u32,
    has_end: bool,
    failed: bool,
}

/// The spans of one row group, as the targets of links.
pub(super) struct TargetTable {
    traces: HashMap<TraceId, Range<usize>>,
    rows: Vec<TargetRow>,
    services: Vec<Arc<str>>,
    rates: Option<Int64Array>,
    memory: Reservation,
}

impl TargetTable {
    /// Returns the table of the `active` traces in `frame`. Errors: `Exhausted`, `Data`.
    pub(super) fn of(
        frame: &Frame,
        group: usize,
        active: &BooleanBuffer,
        with_times: bool,
        memory: Reservation,
    ) -> Result<Self> {
        let (codes, all) = (Calls::of(frame)?.services, Traces::of(frame, group)?);
        let (ids, statuses) = (frame.ints(Column::SpanId)?, frame.small_ints(Column::StatusCode)?);
        let times = with_times.then(|| SpanTimes::of(frame)).transpose()?;
        let rates = frame.has(SAMPLE_RATE).then(|| frame.ints(SAMPLE_RATE)).transpose()?.cloned();
        let ranges = || all.rows().filter(|rows| rows.clone().any(|row| active.value(row)));
        let firsts: Vec<u32> = ranges().map(|rows| rows.start as u32).collect();
        let row_bytes = size_of::<TargetRow>() + usize::from(rates.is_some()) * size_of::<i64>();
        let trace_bytes = 2 * size_of::<(TraceId, Range<usize>)>();
        let name_bytes: usize = codes.names.iter().map(|it| size_of::<String>() + it.len()).sum();
        memory.grow(frame.len() * row_bytes + firsts.len() * trace_bytes + name_bytes)?;
        let mut traces = HashMap::with_capacity(firsts.len());
        for (id, rows) in all.ids_of(&firsts).0.into_iter().zip(ranges()) {
            traces.insert(TraceId(id.to_be_bytes()), rows);
        }
        let of_row = |row: usize| {
            let end = times.as_ref().and_then(|times| times.end(row));
            TargetRow {
                id: ids.value(row),
                end_unix_nano: end.unwrap_or(0),
                service: codes.code(row).unwrap_or(u32::MAX),
                has_end: end.is_some(),
                failed: status_of(statuses.value(row)) == Status::Error,
            }
        };
        let rows = (0..frame.len()).map(of_row).collect();
        let services = codes.names.iter().map(|it| Arc::<str>::from(it.as_str())).collect();
        Ok(Self { traces, rows, services, rates, memory })
    }

    /// Moves the links to traces of this table from `links` to `resolved`. If several spans of a trace
    /// have one id, the first counts.
    pub(super) fn resolve(&self, links: &mut Vec<Link>, resolved: &mut Resolved) {
        let mut linked: Vec<TraceId> = Vec::new();
        for link in links.extract_if(.., |link| self.traces.contains_key(&link.target.0)) {
            linked.push(link.target.0);
            resolved.targets.entry(link.target).or_insert(None);
            resolved.links.push(link);
        }
        linked.sort_unstable();
        linked.dedup();
        for trace in linked {
            for row in self.traces[&trace].clone() {
                let span = &self.rows[row];
                if let Some(target @ None) = resolved.targets.get_mut(&(trace, span.id)) {
                    *target = Some(self.target(row));
                }
            }
        }
    }

    /// Copies the spans that are `expected` out of this table.
    fn keep_in(&self, expected: &mut ExpectedSpans) {
        for (&trace, rows) in &self.traces {
            if !expected.has_trace(trace) {
                continue;
            }
            for row in rows.clone() {
                if let Some(target @ None) = expected.get_mut(&(trace, self.rows[row].id)) {
                    *target = Some(self.target(row));
                }
            }
        }
    }

    fn target(&self, row: usize) -> Target {
        let span = &self.rows[row];
        Target {
            service: self.services.get(span.service as usize).cloned(),
            end_unix_nano: span.has_end.then_some(span.end_unix_nano),
            failed: span.failed,
            weight: weight_of(self.rates.as_ref(), row),
        }
    }
}

/// The state that the running partitions of a scan share. The last one to end must look up `open`.
pub(super) struct LinkResolver {
    /// The latest table is the first.
    tables: VecDeque<TargetTable>,
    pub(super) expected: ExpectedSpans,
    /// The links whose traces were in no table so far.
    pub(super) open: Links,
}

impl LinkResolver {
    /// Adds a row group and its links to other row groups. Returns the links that this resolves.
    pub(super) fn add(
        &mut self,
        table: TargetTable,
        mut links: Links,
        pool: &Pool,
    ) -> Result<Resolved> {
        let mut resolved = Resolved::default();
        table.resolve(&mut self.open.list, &mut resolved);
        for earlier in &self.tables {
            earlier.resolve(&mut links.list, &mut resolved);
        }
        for link in links.list {
            if let Some(Some(target)) = self.expected.get_mut(&link.target) {
                resolved.targets.insert(link.target, Some(target.clone()));
                resolved.links.push(link);
            } else {
                self.open.list.push(link);
            }
        }
        self.open.memory.absorb(links.memory);
        self.open.settle()?;
        self.tables.push_front(table);
        self.evict(pool);
        Ok(resolved)
    }

    /// Tables only save reads, so they make room when the statement needs its memory.
    fn evict(&mut self, pool: &Pool) {
        let limit = pool.limit().unwrap_or(usize::MAX);
        let mut bytes: usize = self.tables.iter().map(|table| table.memory.bytes()).sum();
        while (self.tables.len() > KEPT_ROW_GROUPS_MAX
            || bytes > KEPT_BYTES_MAX.min(limit / 8)
            || pool.reserved() > limit / 4 * 3)
            && let Some(oldest) = self.tables.pop_back()
        {
            bytes -= oldest.memory.bytes();
            oldest.keep_in(&mut self.expected);
        }
    }
}

/// Names the resolver of a scan while one of its partitions runs.
#[derive(Debug, Default)]
pub(super) struct SharedResolver(Mutex<Weak<Mutex<LinkResolver>>>);

impl SharedResolver {
    /// Returns the resolver of the running partitions, or a new one.
    pub(super) fn get(&self, pool: &Pool) -> Arc<Mutex<LinkResolver>> {
        let mut shared = self.0.lock();
        let resolver = shared.upgrade().unwrap_or_else(|| {
            Arc::new(Mutex::new(LinkResolver {
                tables: VecDeque::new(),
                expected: ExpectedSpans::new(pool),
                open: Links::new(pool),
            }))
        });
        *shared = Arc::downgrade(&resolver);
        resolver
    }
}
