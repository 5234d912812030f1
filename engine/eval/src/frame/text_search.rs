//! Reads the columns of a row group for `contains()`, and tells where a text was found.
//!
//! A block is searched column by column in its stored pages, so a dictionary is tested once and no
//! array with a value per row is built. Other sources load a few columns at a time.

use std::sync::Arc;

use arrow::{
    array::{ArrayRef, AsArray, ListArray},
    buffer::BooleanBuffer,
};
use skein_base::{
    error::{Error, Result},
    stop,
};
use skein_blocks::native::{decode::ValueTest, reader::BlockReader};
use skein_source::stats::ScanMetrics;
use skein_spans::{otlp::assemble::entries, rest_by_key::KeyEntry, schema::Column};

use super::{Frame, turns::turn_of};
use crate::{
    ColumnNeeds,
    text::{Part, Place, RESULTS, ResultKey, Searched, TextSearch},
    vector::bits_at,
};

/// How many columns of spans in memory are loaded at a time.
const LOADED_AT_ONCE: usize = 32;
/// The most fields that are reported for one span.
const PLACES_MAX: usize = 8;

impl Searched {
    fn add(&mut self, part: Part, found: &BooleanBuffer) {
        let found = found & &self.tested;
        if found.count_set_bits() > 0 {
            self.found = &self.found | &found;
            if !self.parts.contains(&part) {
                self.parts.push(part);
            }
        }
    }
}

impl Frame {
    /// Returns the rows among `rows` that contain `text`. The frame keeps none of the columns. Cost:
    /// one request to a slow store. Errors: those of the source, `Exhausted`, `Cancelled`.
    pub(super) async fn rows_with_text(
        &mut self,
        text: &str,
        rows: &BooleanBuffer,
        metrics: &ScanMetrics,
    ) -> Result<BooleanBuffer> {
        self.begin_reading()?;
        let source = self.source.clone();
        let key = ResultKey::of(&source, self.group, text).filter(|_| self.selection.is_none());
        let _turn = match &key {
            Some(key) => turn_of(key).await,
            None => None,
        };
        if let Some(known) = key.as_ref().and_then(|key| RESULTS.get(key))
            && &(&known.tested & rows) == rows
        {
            return Ok(&known.found & rows);
        }
        let search = TextSearch::of(text)?;
        let mut parts = Part::all_of(&source, text);
        parts.retain(|&part| search.may_be_in_part(part, &source));
        let mut result = Searched {
            tested: rows.clone(),
            found: BooleanBuffer::new_unset(self.rows),
            parts: Vec::new(),
        };
        if let Some(block) = self.native(&source) {
            parts = self.search_block(block, &search, &parts, &mut result, metrics).await?;
        }
        // Each read of a block is a request, and a Tempo block has most attributes in shared columns.
        let at_once = if source.block().is_some() { usize::MAX } else { LOADED_AT_ONCE };
        let (large, small): (Vec<Part>, Vec<Part>) =
            parts.into_iter().partition(|part| part.has_references(&source, self.group));
        for some in small.chunks(at_once) {
            self.load_and_search(&search, some, rows, &mut result, metrics).await?;
        }
        for some in large.chunks(at_once) {
            let mut wanted = rows.clone();
            if let Some(substring) = search.required_substring()
                && let Some(found) =
                    self.rows_that_may_have(substring, &Part::needs(some), metrics).await?
            {
                wanted = &wanted & &found;
            }
            if wanted.count_set_bits() > 0 {
                self.load_and_search(&search, some, &wanted, &mut result, metrics).await?;
            }
        }
        let found = result.found.clone();
        if let Some(key) = key {
            RESULTS.insert(key, Arc::new(result));
        }
        Ok(found)
    }

    /// Loads `rows` of `parts` into a frame of their own, and searches them.
    async fn load_and_search(
        &mut self,
        search: &TextSearch,
        parts: &[Part],
        rows: &BooleanBuffer,
        result: &mut Searched,
        metrics: &ScanMetrics,
    ) -> Result<()> {
        stop::check()?;
        let mut frame = self.without_columns();
        frame.load_rows(&Part::needs(parts), rows, metrics).await?;
        for &part in parts {
            result.add(part, &frame.search_loaded(search, part)?);
        }
        Ok(())
    }

    /// Searches `parts` in their stored pages. Returns those that must be loaded instead.
    async fn search_block(
        &mut self,
        block: &BlockReader,
        search: &TextSearch,
        parts: &[Part],
        result: &mut Searched,
        metrics: &ScanMetrics,
    ) -> Result<Vec<Part>> {
        let missing = self.without_columns().missing(&Part::needs(parts), None);
        self.hold_chunks(block, &missing, true, metrics).await?;
        let mut unsearched = Vec::new();
        for &part in parts {
            stop::check()?;
            match self.search_stored(block, search, part, &result.tested, metrics).await? {
                Some(found) => result.add(part, &found),
                None => unsearched.push(part),
            }
        }
        let rest = Part::Span(Column::Rest);
        if block.rest_omits_rows(self.group) && !unsearched.contains(&rest) {
            let mut frame = self.without_columns();
            let needs = ColumnNeeds { columns: vec![Column::RestByKey], events: Vec::new() };
            frame.load(&needs, metrics).await?;
            result.add(rest, &frame.search_buckets(search)?);
        }
        Ok(unsearched)
    }

    /// Returns the rows among `rows` that contain the text in the stored pages of `part`, or None if
    /// these cannot be tested.
    async fn search_stored(
        &mut self,
        block: &BlockReader,
        search: &TextSearch,
        part: Part,
        rows: &BooleanBuffer,
        metrics: &ScanMetrics,
    ) -> Result<Option<BooleanBuffer>> {
        let (column, events) = match part {
            Part::Span(column) => (column, Vec::new()),
            Part::Event(column) => (Column::Events, vec![column]),
        };
        if block.has_references(self.group, &[column], &events) {
            return Ok(None);
        }
        let working = self.memory.another();
        working.grow(block.read_bytes(self.group, &[column], &events, None))?;
        let stored = block.stored_leaf(self.group, (column, &events), rows, &self.held).await?;
        let Some(stored) = stored else { return Ok(None) };
        if stored.bytes > 0 {
            metrics.read(stored.bytes);
        }
        let passes = |values: ArrayRef| search.passing(part, &self.source, &values);
        stored.test(ValueTest::Values { passes: &passes, part: "" }).map(Some)
    }

    /// Returns the rows that contain the text in the loaded buckets of rare attributes.
    fn search_buckets(&self, search: &TextSearch) -> Result<BooleanBuffer> {
        let buckets = self.column(Column::RestByKey)?.as_binary_opt::<i32>();
        let buckets = buckets.ok_or_else(|| Error::data("the buckets are not binary"))?;
        let mut rows = Vec::new();
        for bucket in buckets.iter().map_while(|bucket| bucket) {
            if !search.may_be_in(bucket) {
                continue;
            }
            for entry in KeyEntry::all_of(bucket)? {
                let values = entry.rows().zip(entry.values());
                let found = values.filter(|&(_, value)| search.is_in_value(value));
                rows.extend(found.map(|(row, _)| row));
            }
        }
        Ok(bits_at(rows.into_iter().filter(|&row| row < self.rows), self.rows))
    }

    /// Returns a frame of the same rows that has loaded nothing, but shares the fetched bytes.
    pub(super) fn without_columns(&self) -> Self {
        let memory = self.memory.another();
        let source = self.source.clone();
        let frame = Self::unloaded(source, self.group, self.selection.clone(), self.rows, memory);
        Self { held: self.held.clone(), ..frame }
    }

    /// Returns the rows that contain `text`, if all columns for it are loaded. Errors: `Internal`
    /// otherwise, `Data`.
    pub(super) fn loaded_rows_with(&self, text: &str) -> Result<BooleanBuffer> {
        let search = TextSearch::of(text)?;
        let mut found = BooleanBuffer::new_unset(self.rows);
        for part in Part::all_of(&self.source, text) {
            found = &found | &self.search_loaded(&search, part)?;
        }
        Ok(found)
    }

    fn search_loaded(&self, search: &TextSearch, part: Part) -> Result<BooleanBuffer> {
        let (values, list) = self.values_of(part)?;
        let passed = search.passing(part, &self.source, values)?;
        Ok(match list {
            None => passed,
            Some(_) if passed.count_set_bits() == 0 => BooleanBuffer::new_unset(self.rows),
            Some(list) => BooleanBuffer::collect_bool(self.rows, |row| {
                entries(list, row).any(|entry| passed.value(entry))
            }),
        })
    }

    /// Returns the loaded values of `part`, with their list if they belong to events or links.
    fn values_of(&self, part: Part) -> Result<(&ArrayRef, Option<&ListArray>)> {
        match part {
            Part::Span(Column::Links) => {
                let missing = || Error::internal("the links are not loaded");
                let (list, messages) = self.whole_links()?.ok_or_else(missing)?;
                Ok((messages, Some(list)))
            }
            Part::Span(column) => Ok((self.column(column)?, None)),
            Part::Event(column) => Ok((self.event_part(column)?, self.loaded_events())),
        }
    }

    /// Returns for each of `rows` the first fields that contain `text`. Cost: one read, which after a
    /// recent search has only the columns with the text. Errors: those of the source, `Exhausted`.
    pub async fn places_of(
        &mut self,
        text: &str,
        rows: &[u32],
        metrics: &ScanMetrics,
    ) -> Result<Vec<Vec<Place>>> {
        let parts = self.parts_with(text, rows);
        let mut frame = self.without_columns();
        frame.load(&Part::needs(&parts), metrics).await?;
        let search = TextSearch::of(text)?;
        let mut all: Vec<Vec<Place>> = vec![Vec::new(); rows.len()];
        for part in parts {
            stop::check()?;
            let (values, list) = frame.values_of(part)?;
            let passed = search.passing(part, &self.source, values)?;
            for (&row, places) in rows.iter().zip(&mut all) {
                let row = row as usize;
                let positions = list.map_or(row..row + 1, |list| entries(list, row));
                for at in positions.filter(|&at| passed.value(at)) {
                    for place in search.places(part, &self.source, values, at)? {
                        let is_new = places.iter().all(|other| other.field != place.field);
                        if is_new && places.len() < PLACES_MAX {
                            places.push(place);
                        }
                    }
                }
            }
        }
        Ok(all)
    }

    /// Returns the columns in which `rows` may contain `text`.
    fn parts_with(&self, text: &str, rows: &[u32]) -> Vec<Part> {
        let mut parts = Part::all_of(&self.source, text);
        let key = ResultKey::of(&self.source, self.group, text);
        let Some(known) = key.and_then(|key| RESULTS.get(&key)) else { return parts };
        let in_group: Vec<usize> = match &self.selection {
            Some(ranges) => ranges.iter().cloned().flatten().collect(),
            None => (0..self.rows).collect(),
        };
        if rows.iter().all(|&row| known.tested.value(in_group[row as usize])) {
            parts.retain(|part| known.parts.contains(part));
        }
        parts
    }
}
