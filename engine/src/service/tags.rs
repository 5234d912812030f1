//! Finds the attribute names and values of the spans in some sources.
//!
//! Without a filter, names come from the schema of each source and its tables of resources and
//! scopes, which are in memory. So do the values of resource and scope attributes. Everything else
//! reads the row groups in the window, newest first, or only their dictionaries. Tables and
//! dictionaries are not used where they include hidden traces.

use std::{
    collections::{BTreeMap, BTreeSet},
    ops::Range,
    sync::Arc,
};

use arrow::{
    array::{Array, AsArray, StringArray},
    buffer::BooleanBuffer,
};
use futures::{FutureExt, future::BoxFuture};
use hashbrown::HashSet;
use parking_lot::Mutex;
use skein_base::{error::Result, memory::Pool, stop, time::Window};
use skein_blocks::{native::index::RowGroup, open_block::OpenBlock};
use skein_catalog::hidden::HiddenTraces;
use skein_eval::{
    ColumnNeeds, Frame, active_rows,
    needs::{FieldLevel, level_of},
    spansets::{FilterTerms, filter_rows},
    vector::Vector,
};
use skein_proto::tempo::TagValue;
use skein_query::ScanStats;
use skein_source::{
    SourceRef,
    hidden::hidden_rows,
    set::{ScanUnit, of_row_group, scan_units},
    stats::{Pruned, ScanMetrics},
};
use skein_spans::{
    columns::AttributeType,
    gather::note_keys,
    read::{Texts, Typed},
    schema::{Column, EventColumn, NestedScope, SpanSchema},
    value::{Value, value_of_any},
};
use skein_summary::names::{EVENT, Entry, INSTRUMENTATION, LINK, RESOURCE, SPAN, visit_names};
use skein_traceql::{AttributeScope, FieldExpr, FieldRef, Intrinsic, Static};

use super::found::{Found, Origin};
use crate::plan::{optimize::filter_terms, read_ahead::ReadAhead, scan::depth_for};

const NANOS_PER_SECOND: u64 = 1_000_000_000;

/// A function that is called after each row group with everything found so far. If it returns a
/// future, progress is being sent, and reading pauses until the client has taken it.
pub type Report<'a> = dyn FnMut(&Found) -> Option<BoxFuture<'static, ()>> + Send + 'a;

/// A look-up of names or values. It may read several lists of sources, one after another.
#[derive(Clone, Copy)]
pub struct Lookup<'a> {
    /// The field whose values are wanted. None asks for the names of spans, and of their resources,
    /// scopes, events and links.
    pub field: Option<&'a FieldRef>,
    /// The spans that count. None means all.
    pub filter: Option<&'a FieldExpr>,
    /// The time window.
    pub window: Option<Window>,
    /// The traces that do not count.
    pub hidden: &'a HiddenTraces,
    /// The counters of reading.
    pub metrics: &'a ScanMetrics,
    /// The memory for row groups.
    pub pool: &'a Pool,
}

impl Lookup<'_> {
    /// Adds the names or values of `sources` to `found`, until it [has enough](Found::has_read_enough).
    /// Cost: names with a filter read which rows have each attribute that is not found yet, in row groups
    /// with a match. Errors: those of the sources, `Exhausted`.
    pub async fn read(
        &self,
        sources: &[SourceRef],
        found: &mut Found,
        report: &mut Report<'_>,
    ) -> Result<()> {
        // A window without an end only selects blocks.
        let window = self.window.filter(|window| window.end_seconds < u32::MAX);
        // Without a filter, a source counts for names as a whole, also if it must be read for them.
        let window = window.filter(|_| self.field.is_some() || self.filter.is_some());
        let (unread, hidden): (Vec<_>, Vec<_>) = sources
            .iter()
            .map(|source| (source.clone(), hidden_rows(self.hidden, source)))
            .filter(|(it, hidden)| {
                !hidden.is_empty() || !self.answer_without_rows(it, window, found)
            })
            .unzip();
        found.reserve()?;
        let (units, outside) = scan_units(&unread, window);
        self.metrics.pruned(Pruned::Window, outside);
        // Usually all row groups must be read, since each may have further names or values. So begin
        // with as many at the same time as possible.
        let depth = depth_for(&unread, 1, || usize::MAX);
        // Span tables and earlier scan batches have found the usual names, whose columns are the largest.
        let missing = self.field.is_none().then(|| MissingNames::of(&unread, found));
        let missing = Arc::new(missing.unwrap_or_default());
        let read = Arc::new(ReadGroup {
            sources: unread,
            hidden,
            field: self.field.cloned(),
            filter: self.filter.map(filter_terms),
            window,
            pool: self.pool.clone(),
            missing: missing.clone(),
        });
        let reading = move |unit: ScanUnit| {
            let read = read.clone();
            async move { read.run(unit).await.map(|(group, stats)| (unit.newest, group, stats)) }
                .boxed()
        };
        let mut groups = ReadAhead::new(units, depth, self.pool.clone(), reading);
        while !found.has_read_enough()
            && let Some((newest, group, read)) = groups.next().await?
        {
            self.metrics.add(&read);
            found.set_origin(Origin { unix_second: newest / NANOS_PER_SECOND, is_read: true });
            match (group, self.field) {
                (Read::Rows(frame, rows, _), Some(field)) => {
                    note_values(found, field, &frame, &rows)?
                }
                (Read::Rows(frame, rows, names), None) => {
                    let mut add = |name: Entry| {
                        missing.remove(&name);
                        found.add(name);
                    };
                    names.into_iter().for_each(&mut add);
                    note_names(&frame, &rows, add)?;
                }
                (Read::Texts(texts), _) => {
                    texts.iter().flatten().for_each(|it| found.note_text(it, 1))
                }
                (Read::Nothing, _) => {}
            }
            found.reserve()?;
            if let Some(taken) = report(found) {
                taken.await;
            }
        }
        Ok(())
    }

    /// Adds the names or values of `source` if no row must be read for them. Returns false otherwise.
    fn answer_without_rows(
        &self,
        source: &SourceRef,
        window: Option<Window>,
        found: &mut Found,
    ) -> bool {
        if self.filter.is_some() {
            return false;
        }
        let Some(field) = self.field else {
            visit_names(source, |scope, name| found.add((scope, name.to_owned())));
            return true;
        };
        // If a source lies completely in the window, its tables of resources and scopes have all its
        // values.
        let values = table_values(source, field).filter(|_| lies_in(source.row_groups(), window));
        let newest =
            source.row_groups().iter().map(|group| group.trace_start_max).max().unwrap_or(0);
        found.set_origin(Origin { unix_second: newest / NANOS_PER_SECOND, is_read: true });
        values.inspect(|values| values.iter().for_each(|value| found.note(value, 1))).is_some()
    }
}

/// The settings with which row groups are read.
struct ReadGroup {
    sources: Vec<SourceRef>,
    /// The rows of hidden traces, by source.
    hidden: Vec<Vec<Range<usize>>>,
    field: Option<FieldRef>,
    filter: Option<FilterTerms>,
    window: Option<Window>,
    pool: Pool,
    missing: Arc<MissingNames>,
}

/// The names that have a column in some source, and are not found yet.
#[derive(Default)]
struct MissingNames {
    of_spans: Mutex<HashSet<String>>,
    of_events: Mutex<HashSet<String>>,
}

impl MissingNames {
    fn of(sources: &[SourceRef], found: &Found) -> Self {
        let missing = |scope: &'static str, keys: HashSet<&str>| {
            let names = keys.into_iter().map(|key| (scope, key.to_owned()));
            let names = names.filter(|name| !found.contains(name));
            Mutex::new(names.map(|(_, key)| key).collect::<HashSet<String>>())
        };
        let of_spans = sources.iter().flat_map(|it| it.schema().attributes.iter());
        let of_events = sources.iter().flat_map(|it| it.schema().event_attributes.iter());
        Self {
            of_spans: missing(SPAN, of_spans.map(|it| &*it.column.key).collect()),
            of_events: missing(EVENT, of_events.map(|it| &*it.column.key).collect()),
        }
    }

    fn remove(&self, (scope, key): &Entry) {
        let keys = match *scope {
            SPAN => &self.of_spans,
            EVENT => &self.of_events,
            _ => return,
        };
        keys.lock().remove(key);
    }

    /// Removes the columns of all other names from `needs`.
    fn narrow(&self, needs: &mut ColumnNeeds, schema: &SpanSchema) {
        needs.columns.retain(|&column| match column {
            Column::Presence(at) => {
                self.of_spans.lock().contains(&*schema.attributes[at as usize].column.key)
            }
            _ => true,
        });
        needs.events.retain(|&part| match part {
            EventColumn::Attribute(at) => {
                self.of_events.lock().contains(&*schema.event_attributes[at as usize].column.key)
            }
            _ => true,
        });
    }
}

/// The part of a row group that has its names or values.
enum Read {
    /// The columns, the rows that count, and the names of their large event attributes.
    Rows(Box<Frame>, BooleanBuffer, Vec<Entry>),
    /// All values, from a dictionary.
    Texts(StringArray),
    Nothing,
}

impl ReadGroup {
    /// Returns the column whose dictionary has just the wanted values of a row group, if there may be
    /// one. That takes a field in one column of texts, and all rows must count.
    fn only_column(&self, unit: ScanUnit, needs: &ColumnNeeds) -> Option<Column> {
        let group = &self.sources[unit.source].row_groups()[unit.group];
        let is_whole = self.field.is_some()
            && self.filter.is_none()
            && lies_in(std::slice::from_ref(group), self.window)
            && of_row_group(&self.hidden[unit.source], group).is_empty();
        let attributes = &self.sources[unit.source].schema().attributes;
        let has_texts = |column: &Column| match *column {
            Column::Attribute(at) => attributes[at as usize].column.kind == AttributeType::String,
            column => column == Column::Name,
        };
        match (&needs.columns[..], &needs.events[..]) {
            ([column], []) if is_whole && has_texts(column) => Some(*column),
            _ => None,
        }
    }

    /// Reads a row group. Also returns the counters of reading.
    async fn run(&self, unit: ScanUnit) -> Result<(Read, ScanStats)> {
        stop::check()?;
        let (metrics, source) = (ScanMetrics::default(), self.sources[unit.source].clone());
        let mut needs = needs_of(self.field.as_ref(), &source);
        if let Some(column) = self.only_column(unit, &needs)
            && let Some(texts) = source.distinct_texts(unit.group, column, &metrics).await?
        {
            metrics.row_group(source.row_groups()[unit.group].rows.into());
            return Ok((Read::Texts(texts), metrics.snapshot()));
        }
        if self.field.is_none() {
            self.missing.narrow(&mut needs, source.schema());
        }
        let mut expected = needs.clone();
        let large = match self.field {
            None => take_large_events(&mut needs, &source, unit.group),
            Some(_) => Vec::new(),
        };
        for term in self.filter.iter().flat_map(|filter| &filter.terms) {
            term.expr.visit_fields(&mut |field| expected.add_field(field, &source));
        }
        let mut frame = Frame::new(source, unit.group, None, &self.pool).expecting(expected);
        let hidden = &self.hidden[unit.source];
        let mut rows = active_rows(&mut frame, unit.group, self.window, hidden, &metrics).await?;
        metrics.row_group(frame.len() as u64);
        if let Some(filter) = &self.filter {
            rows = filter_rows(filter, &mut frame, unit.group, &rows, &metrics).await?;
        }
        if rows.count_set_bits() == 0 {
            return Ok((Read::Nothing, metrics.snapshot()));
        }
        if self.field.is_none() && frame.source().block().is_none() {
            // Spans in memory are copied when they are read, so read only those that count.
            let selection = rows.set_slices().map(|(start, end)| start..end).collect();
            frame = Frame::new(frame.source().clone(), unit.group, Some(selection), &self.pool);
            rows = BooleanBuffer::new_set(frame.len());
        }
        let mut names = Vec::new();
        for name in large {
            let field = FieldRef::Attribute { scope: AttributeScope::Event, name: name.clone() };
            let exists =
                FilterTerms::as_written(FieldExpr::Exists(Box::new(FieldExpr::Field(field))));
            let found = filter_rows(&exists, &mut frame, unit.group, &rows, &metrics).await?;
            names.extend((found.count_set_bits() > 0).then_some((EVENT, name)));
        }
        frame.load_rows(&needs, &rows, &metrics).await?;
        Ok((Read::Rows(Box::new(frame), rows, names), metrics.snapshot()))
    }
}

/// Removes the large event attributes of a row group from `needs`, and returns their keys. A filter
/// finds out which spans have them without unpacking the values.
fn take_large_events(needs: &mut ColumnNeeds, source: &SourceRef, group: usize) -> Vec<String> {
    const LARGE_BYTES: u64 = 1 << 20;
    let Some(OpenBlock::Native(block)) = source.block() else { return Vec::new() };
    let mut keys = Vec::new();
    needs.events.retain(|&part| match part {
        EventColumn::Attribute(at)
            if block.unpacked_bytes(group, &[Column::Events], &[part]) > LARGE_BYTES =>
        {
            keys.push(block.schema().event_attributes[at as usize].column.key.to_string());
            false
        }
        _ => true,
    });
    keys
}

/// Returns the columns that have the values of `field`, or without a field, all names.
fn needs_of(field: Option<&FieldRef>, source: &SourceRef) -> ColumnNeeds {
    let (mut needs, schema) = (ColumnNeeds::default(), source.schema());
    if let Some(field) = field {
        needs.add_field(field, source);
        return needs;
    }
    needs.columns.push(Column::Resource);
    needs.columns.extend(has_scope_attributes(source).then_some(Column::Scope));
    needs.columns.extend((0..schema.attributes.len() as u32).map(Column::Presence));
    let rest = if schema.has_rest_by_key { Column::RestByKey } else { Column::Rest };
    let [events, links] = NestedScope::ALL.map(Column::NestedByKey);
    needs.columns.extend([rest, if schema.has(links) { links } else { Column::Links }]);
    needs.columns.extend(schema.has(events).then_some(events));
    if schema.has(Column::Events) {
        let of_attributes = |column: &EventColumn| match column {
            EventColumn::Rest => !schema.has(events),
            other => matches!(other, EventColumn::Attribute(_)),
        };
        needs.events.extend(schema.event_columns().into_iter().filter(of_attributes));
    }
    needs
}

/// Few scopes have attributes. Resources always do, and are too many to be parsed for such a test.
fn has_scope_attributes(source: &SourceRef) -> bool {
    !source.scopes().keys().is_empty()
}

/// Calls `add` with the attribute names of `rows`, and of their resources, scopes, events and links.
fn note_names(frame: &Frame, rows: &BooleanBuffer, mut add: impl FnMut(Entry)) -> Result<()> {
    let source = frame.source();
    let chosen = padded_bytes(rows);
    for (at, field) in source.schema().attributes.iter().enumerate() {
        if frame.presence(at as u32).is_some_and(|present| intersect(present, &chosen)) {
            add((SPAN, field.column.key.to_string()));
        }
    }
    for (scope, column, table) in [
        (RESOURCE, Column::Resource, source.resources()),
        (INSTRUMENTATION, Column::Scope, source.scopes()),
    ] {
        if column == Column::Scope && !has_scope_attributes(source) {
            continue;
        }
        let ids = frame.small_ints(column)?;
        let used: HashSet<i32> = rows.set_indices().map(|row| ids.value(row)).collect();
        let mut keys = HashSet::new();
        for (key, value) in used.into_iter().flat_map(|id| table.encoded_attributes(id as usize)) {
            if !keys.contains(&key) && value_of_any(value) != Value::Nil {
                keys.insert(key);
            }
        }
        keys.into_iter().for_each(|key| add((scope, key.into_owned())));
    }
    let mut of_spans = BTreeSet::new();
    if source.schema().has_rest_by_key {
        of_spans = frame.keys_in_buckets(Column::RestByKey, rows)?;
    } else if source.schema().has(Column::Rest) {
        let rest = frame.column(Column::Rest)?.as_binary::<i32>();
        for row in rows.set_indices().filter(|&row| rest.is_valid(row)) {
            note_keys(&mut of_spans, rest.value(row), 1);
        }
    }
    let [of_events, of_links] = frame.nested_keys(rows)?;
    for (scope, keys) in [(SPAN, of_spans), (EVENT, of_events), (LINK, of_links)] {
        keys.into_iter().for_each(|key| add((scope, key.into())));
    }
    Ok(())
}

/// Returns `bits` from the first bit of a byte on, followed by zeros.
fn padded_bytes(bits: &BooleanBuffer) -> Vec<u8> {
    bits.bit_chunks().iter_padded().flat_map(u64::to_le_bytes).collect()
}

/// Returns true if a bit is set in both. `other` is a result of [`padded_bytes`].
fn intersect(one: &BooleanBuffer, other: &[u8]) -> bool {
    let one = one.sliced();
    // Most columns belong to other services, so an early exit would only prevent vector instructions.
    one.as_slice().iter().zip(other).fold(0_u8, |any, (one, other)| any | (one & other)) != 0
}

/// Adds the values that `field` has in `rows`.
fn note_values(
    found: &mut Found,
    field: &FieldRef,
    frame: &Frame,
    rows: &BooleanBuffer,
) -> Result<()> {
    let vector = frame.vector(field)?;
    match level_of(field) {
        FieldLevel::Span => {
            note_distinct(found, &vector, rows);
            if matches!(field, FieldRef::Intrinsic(Intrinsic::RootName | Intrinsic::RootService))
                && has_null(&vector, rows)
            {
                found.note(&Value::from(""), 1);
            }
        }
        level => {
            let bindings =
                frame.bindings(rows, level == FieldLevel::Event, level == FieldLevel::Link)?;
            let chosen =
                if level == FieldLevel::Event { &bindings.events } else { &bindings.links };
            chosen.iter().flatten().for_each(|at| found.note(&vector.get(at as usize), 1));
        }
    }
    Ok(())
}

/// Returns the values of a resource or scope attribute, which need no row to be read. Returns None
/// for other fields.
fn table_values(source: &SourceRef, field: &FieldRef) -> Option<Arc<[Value]>> {
    match field {
        FieldRef::Attribute { scope: AttributeScope::Resource, name } => {
            Some(source.resources().values_of(name))
        }
        FieldRef::Attribute { scope: AttributeScope::Instrumentation, name } => {
            Some(source.scopes().values_of(name))
        }
        _ => None,
    }
}

/// Returns true if all traces of `groups` certainly overlap `window`.
fn lies_in(groups: &[RowGroup], window: Option<Window>) -> bool {
    window.is_none_or(|window| {
        groups.iter().all(|group| {
            group.trace_start_min >= window.start_unix_nano()
                && group.trace_start_max <= window.end_unix_nano()
        })
    })
}

/// Returns the values of intrinsics that have the same values for every tenant. For durations and
/// ids the list is empty, since they have too many values to be useful.
pub fn fixed_values(intrinsic: Intrinsic) -> Option<Vec<TagValue>> {
    let keywords = |words: &[&str]| {
        Some(
            words
                .iter()
                .map(|word| TagValue { r#type: "keyword".to_owned(), value: (*word).to_owned() })
                .collect(),
        )
    };
    match intrinsic {
        Intrinsic::Status => keywords(&["error", "ok", "unset"]),
        Intrinsic::Kind => {
            keywords(&["client", "consumer", "internal", "producer", "server", "unspecified"])
        }
        Intrinsic::Duration
        | Intrinsic::TraceDuration
        | Intrinsic::EventTimeSinceStart
        | Intrinsic::TraceId
        | Intrinsic::SpanId
        | Intrinsic::ParentId
        | Intrinsic::LinkTraceId
        | Intrinsic::LinkSpanId
        | Intrinsic::NestedSetLeft
        | Intrinsic::NestedSetRight
        | Intrinsic::NestedSetParent
        | Intrinsic::Parent => Some(Vec::new()),
        _ => None,
    }
}

/// Returns true if a row has no text. For root fields this means that the trace has no root.
fn has_null(vector: &Vector, rows: &BooleanBuffer) -> bool {
    match vector {
        Vector::Text(texts, _) => rows.set_indices().any(|row| texts.get(row).is_none()),
        _ => false,
    }
}

fn note_distinct(found: &mut Found, vector: &Vector, rows: &BooleanBuffer) {
    match vector {
        Vector::First(vectors) => {
            let mut open = rows.clone();
            for vector in vectors {
                note_distinct(found, vector, &open);
                open = &open & &!&vector.exists();
            }
        }
        Vector::Indexed(keys, values) => {
            let mut used: BTreeMap<i32, u64> = BTreeMap::new();
            rows.set_indices()
                .filter(|&row| keys.is_valid(row))
                .for_each(|row| *used.entry(keys.value(row)).or_default() += 1);
            used.into_iter().for_each(|(key, rows)| found.note(&values[key as usize], rows));
        }
        Vector::Typed(Typed::Text(Texts::Dictionary(dictionary, values)))
        | Vector::Text(Texts::Dictionary(dictionary, values), _) => {
            let mut used = vec![0_u32; values.len()];
            let keys = dictionary.keys();
            rows.set_indices()
                .filter(|&row| keys.is_valid(row))
                .for_each(|row| used[keys.value(row) as usize] += 1);
            used.iter()
                .enumerate()
                .filter(|(_, rows)| **rows > 0)
                .for_each(|(key, &rows)| found.note_text(values.value(key), rows.into()));
        }
        vector => rows.set_indices().for_each(|row| found.note(&vector.get(row), 1)),
    }
}

/// Returns true if the filter keeps every span, so that it need not be applied.
pub fn is_trivial(filter: &FieldExpr) -> bool {
    *filter == FieldExpr::Literal(Static::Bool(true))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bits_outside_a_slice_do_not_intersect() {
        // Each slice has one set bit, and only set bits around it.
        let only = |offset: usize, row: usize| {
            let is_set = |at: usize| at == offset + row || !(offset..offset + 70).contains(&at);
            BooleanBuffer::collect_bool(100, is_set).slice(offset, 70)
        };
        for (first, second) in [(0, 0), (8, 3), (5, 16)] {
            for (one, other) in [(0, 0), (0, 1), (63, 64), (69, 69), (68, 69)] {
                let chosen = padded_bytes(&only(second, other));
                assert_eq!(intersect(&only(first, one), &chosen), one == other);
            }
        }
    }
}
