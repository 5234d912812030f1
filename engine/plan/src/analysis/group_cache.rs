//! Keeps what the search for incidents has found and loaded in each row group of a block, so that a
//! refresh reads only new row groups, and the traces that are new in its sample.
//!
//! An entry describes stored rows, which never change. It depends neither on the window nor on which rows
//! count. Each analysis decides that anew: it leaves out deleted and masked traces, adds late parts from
//! their own sources, and merges traces with duplicates or log records. So no entry can be stale.
//! Live spans and merged traces are always read.

use std::{any::Any, fmt::Display, ops::Range, sync::Arc};

use skein_changes::{Excerpt, Spans};
use skein_series::cache::PartialCache;
use skein_source::{SourceRef, set::SourceSet};

use super::lowest_ranks::KeptTrace;
use crate::cached_groups::cache_of;

/// An entry has the spans of at most this many reads. The oldest gives way.
const LOADS_MAX: usize = 16;

/// The place of one entry in the series cache.
pub(super) struct GroupSlot<'a> {
    entries: &'a PartialCache,
    name: String,
}

impl<'a> GroupSlot<'a> {
    /// `shape` must have all that the entry depends on besides the row group. Returns None if the cache
    /// is disabled, or unless `source` is an intact block.
    pub(super) fn of(
        sources: &'a SourceSet,
        source: &SourceRef,
        group: usize,
        shape: impl Display,
    ) -> Option<Self> {
        let entries = cache_of(sources)?;
        let meta = source.block().filter(|block| block.damage().is_none())?.meta();
        let tenant = sources.tenant();
        let name = format!("{tenant} block {} {} group {group} {shape}", meta.id, meta.revision);
        Some(Self { entries, name })
    }

    pub(super) fn get<T: Any + Send + Sync>(&self) -> Option<Arc<T>> {
        self.entries.sample(&self.name)
    }

    pub(super) fn put_matches(&self, matches: &Arc<Matches>) {
        if self.entries.has_room() {
            let offsets = matches.start_offsets.as_deref().map_or(0, size_of_val);
            let bytes = size_of::<Matches>() + size_of_val(&*matches.rows) + offsets;
            self.entries.put_sample(&self.name, matches.clone(), bytes);
        }
    }

    /// Stores `traces`, which ascend, together with those that were loaded `before`. `spans` returns
    /// their spans in the same order.
    pub(super) fn put_loaded(
        &self,
        before: &Loaded,
        traces: &[&KeptTrace],
        spans: impl FnOnce() -> Excerpt,
    ) {
        if !self.entries.has_room() {
            return;
        }
        let mut end = 0;
        let placed = traces.iter().map(|trace| {
            let first = end;
            end += trace.rows.len();
            (trace.rows.clone(), first)
        });
        let load = Load { traces: placed.collect(), spans: spans() };
        let mut loads = before.loads[before.loads.len().saturating_sub(LOADS_MAX - 1)..].to_vec();
        loads.push(Arc::new(load));
        let bytes = loads.iter().map(|it| size_of_val(&*it.traces) + it.spans.bytes()).sum();
        self.entries.put_sample(&self.name, Arc::new(Loaded { loads }), bytes);
    }
}

/// The spans of a row group that match a filter.
pub(super) struct Matches {
    /// Ascending.
    pub(super) rows: Box<[u32]>,
    /// For each of `rows`, the nanoseconds from the start of its trace. None if they were not read.
    pub(super) start_offsets: Option<Box<[i64]>>,
}

/// The traces and parts of traces that have been loaded from a row group.
#[derive(Default)]
pub(super) struct Loaded {
    loads: Vec<Arc<Load>>,
}

/// The result of one read.
struct Load {
    /// The rows of each trace in the row group, ascending, and the position of its first span in `spans`.
    traces: Box<[(Range<u32>, usize)]>,
    spans: Excerpt,
}

impl Loaded {
    /// Adds those of `traces` that it has to `spans`, and leaves the others in `traces`.
    pub(super) fn serve(&self, traces: &mut Vec<&KeptTrace>, spans: &mut Spans) {
        for load in &self.loads {
            let mut places = Vec::new();
            traces.retain(|trace| {
                let place = load.place_of(&trace.rows);
                let is_missing = place.is_none();
                places.extend(place);
                is_missing
            });
            if !places.is_empty() {
                spans.add_excerpt(&load.spans, &places);
            }
        }
    }
}

impl Load {
    fn place_of(&self, rows: &Range<u32>) -> Option<Range<usize>> {
        let at = self.traces.binary_search_by_key(&rows.start, |it| it.0.start).ok()?;
        let (own, first) = &self.traces[at];
        (own == rows).then(|| *first..*first + rows.len())
    }
}
