//! Finds the tag names or values of the spans that pass a filter.

use std::{
    collections::{BTreeMap, BTreeSet},
    ops::Range,
    sync::Arc,
};

use futures::{FutureExt, StreamExt, TryStreamExt, stream};
use hashbrown::HashSet;
use skein_base::{error::Result, time::Window};
use skein_catalog::{ranges::Ranges, segment::IndexedBlock};
use skein_spans::value::Value;
use skein_traceql::{FieldExpr, FieldRef, Intrinsic};

use super::{BatchGroup, RESOURCES, SCOPES, SHAPE, SpanBatch, SpanQuery, WantedRows};
use crate::{
    names::{self, Entry},
    tables::{
        ChunkParts, ResourceKeys, StoredChunk, TableFilter, TableReader, ranges_of,
        reader::{VALUES_MAX, add_value},
    },
};

/// The batches of a segment, and the pages of each, that are read at the same time.
const BATCHES_AT_ONCE: usize = 8;
const PAGES_AT_ONCE: usize = 2;
/// The dimensions whose values are lists of attribute names.
const NAME_LISTS: [&str; 3] = [SHAPE, RESOURCES, SCOPES];

/// The names or values of the spans that start in the window, and those of the others.
type Tags = [BTreeSet<Entry>; 2];

struct TagQuery<'a> {
    /// None asks for names.
    field: Option<&'a FieldRef>,
    spans: SpanQuery,
    seconds: Range<u64>,
}

impl TableReader<'_> {
    /// Returns values of `field`, or names if there is none, of the spans of `blocks` that pass `filter`
    /// and start in `window`. Also returns the serials of the blocks that have no further ones.
    pub async fn span_tags(
        self,
        blocks: &[Arc<IndexedBlock>],
        field: Option<&FieldRef>,
        filter: &FieldExpr,
        window: Option<Window>,
    ) -> Result<(BTreeSet<Entry>, Ranges)> {
        // A window makes the page keep a row per key and second, so drop one that excludes nothing.
        let window = window.filter(|&it| !blocks.iter().all(|block| covers(it, &block.times)));
        let query = TagQuery::of(field, filter, window)
            .filter(|_| !self.segment.is_cut && !blocks.is_empty());
        let Some(query) = query else { return Ok(Default::default()) };
        let mut unread: BTreeMap<u64, u32> =
            blocks.iter().map(|it| (it.serial, it.meta.row_groups)).collect();
        let (directory, mut reading) = (self.span_directory().await?, Vec::new());
        for batch in &directory.0 {
            let groups: Vec<&BatchGroup> =
                batch.groups.iter().filter(|it| unread.contains_key(&it.serial)).collect();
            if !groups.is_empty() {
                reading.push(self.tags_of_batch(batch, groups, &query).boxed());
            }
        }
        let (mut found, mut read) = (BTreeSet::new(), Vec::new());
        let mut batches = stream::iter(reading).buffered(BATCHES_AT_ONCE);
        while (field.is_none() || found.len() <= VALUES_MAX)
            && let Some((groups, [inside, outside])) = batches.try_next().await?
        {
            found.extend(inside);
            read.push((groups, &outside - &found));
        }
        // A span outside the window counts if its trace overlaps the window, which only its block shows.
        for group in
            read.iter().filter(|(_, outside)| outside.is_subset(&found)).flat_map(|it| &it.0)
        {
            unread.entry(group.serial).and_modify(|count| *count = count.saturating_sub(1));
        }
        Ok((found, Ranges::of(unread.into_iter().filter(|it| it.1 == 0).map(|it| it.0))))
    }

    /// Returns `groups` and their tags, or no groups if the batch cannot answer.
    async fn tags_of_batch<'g>(
        self,
        batch: &SpanBatch,
        groups: Vec<&'g BatchGroup>,
        query: &TagQuery<'_>,
    ) -> Result<(Vec<&'g BatchGroup>, Tags)> {
        let Ok(pages) = self.choose_pages(batch, &query.spans).await? else {
            return Ok(Default::default());
        };
        // Rows under a deletion vector have copies in a patch block, so they add no tags.
        let (mut wanted, always) = (WantedRows::default(), Arc::new(ranges_of(0..u64::MAX)));
        groups.iter().for_each(|it| wanted.add(it, &Ranges::default(), &always));
        let reading: Vec<_> =
            pages.iter().map(|it| self.read_page(it, &query.spans, &wanted).boxed()).collect();
        let (mut chunks, mut tags) =
            (stream::iter(reading).buffered(PAGES_AT_ONCE), Tags::default());
        while let Some((chunk, _)) = chunks.try_next().await? {
            query.add_tags(&chunk, &mut tags)?;
            if query.field.is_some() && tags[0].len() + tags[1].len() > VALUES_MAX {
                return Ok(Default::default());
            }
        }
        Ok((groups, tags))
    }
}

impl<'a> TagQuery<'a> {
    fn of(field: Option<&'a FieldRef>, filter: &FieldExpr, window: Option<Window>) -> Option<Self> {
        if matches!(field, Some(FieldRef::Intrinsic(it)) if *it != Intrinsic::Name) {
            return None;
        }
        let filter =
            TableFilter::exact(&[filter], field.cloned().as_slice(), ResourceKeys::new()).ok()?;
        if filter.event_or_root_field().is_some() {
            return None;
        }
        let mut dimensions = filter.dimensions();
        dimensions.extend(NAME_LISTS.into_iter().filter(|_| field.is_none()).map(String::from));
        // A window without an end only selects blocks.
        let window = window.filter(|it| it.end_seconds < u32::MAX);
        let seconds = window
            .map_or(0..u64::MAX, |it| u64::from(it.start_seconds).max(1)..it.end_seconds.into());
        let (has_classes, slot_seconds) = (filter.tests_duration(), window.map_or(3_600, |_| 1));
        let spans = SpanQuery {
            filter,
            dimensions,
            parts: ChunkParts::default(),
            has_classes,
            slot_seconds,
        };
        Some(Self { field, spans, seconds })
    }

    fn add_tags(&self, chunk: &StoredChunk, tags: &mut Tags) -> Result<()> {
        let matches = self.spans.filter.matches_in(chunk)?;
        // For each key with a match, its position in `tags`.
        let mut sides: Vec<Option<usize>> = vec![None; chunk.key_count()];
        chunk.visit_runs(|run| {
            let side = &mut sides[run[0].key as usize];
            if *side != Some(0) && matches.has(run[0].key, run[0].class)? {
                *side =
                    Some(usize::from(!run.iter().any(|row| self.seconds.contains(&row.second))));
            }
            Ok(())
        })?;
        let keys = || sides.iter().enumerate().filter_map(|(key, side)| Some((key, (*side)?)));
        if let Some(field) = self.field {
            for (key, side) in keys() {
                add_value(
                    &matches.span(key as u32, None).get(field).unwrap_or(Value::Nil),
                    &mut tags[side],
                );
            }
            return Ok(());
        }
        for dimension in NAME_LISTS {
            let lists = chunk.column(dimension)?;
            let mut known_lists = HashSet::new();
            let mut known_names = HashSet::new();
            for (key, side) in keys() {
                let Value::Array(names) = &lists[key] else { continue };
                // Keys are combinations of few lists, which they share.
                if !known_lists.insert((names.as_ptr(), side)) {
                    continue;
                }
                for name in names.iter() {
                    if let Value::String(name) = name
                        && known_names.insert((&**name, side))
                    {
                        tags[side].extend(tag_name_of(name));
                    }
                }
            }
        }
        Ok(())
    }
}

/// Returns true if all of the seconds `times` are known to lie in `window`.
fn covers(window: Window, times: &Ranges) -> bool {
    times.hull().is_some_and(|all| {
        u64::from(window.start_seconds) <= all.start && all.end <= u64::from(window.end_seconds)
    })
}

/// Returns the scope and the key of an attribute's dimension, and None for other dimensions.
fn tag_name_of(dimension: &str) -> Option<Entry> {
    let (scope, key) = dimension.split_once('.')?;
    Some((names::SCOPES.iter().find(|it| it.1 == scope)?.1, key.to_owned()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_window_does_not_cover_the_second_that_begins_at_its_end() {
        let window = Window { start_seconds: 10, end_seconds: 20 };
        assert!(covers(window, &Ranges::of([10, 19])));
        assert!(!covers(window, &Ranges::of([10, 20])));
        assert!(!covers(window, &Ranges::of([9, 19])));
        assert!(!covers(window, &Ranges::default()));
    }
}
