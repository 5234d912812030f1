//! Finds the attribute names and values of the spans in some sources.
//!
//! Without a filter, names come from the schema of each source and its tables of resources and
//! scopes, which are in memory. So do the values of resource and scope attributes. Everything else
//! reads the row groups in the window, newest first.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use arrow::{array::Array, buffer::BooleanBuffer};
use futures::{FutureExt, future::BoxFuture};
use hashbrown::HashSet;
use skein_base::{
    error::Result,
    memory::{Pool, Reservation},
    stop,
    time::Window,
};
use skein_catalog::meta::BlockMeta;
use skein_eval::{
    ColumnNeeds, Frame, active_rows,
    needs::{FieldLevel, level_of},
    spansets::{FilterTerms, filter_rows},
    vector::Vector,
};
use skein_proto::tempo::TagValue;
use skein_query::{ScanStats, TagScope};
use skein_source::{
    SourceRef,
    set::{ScanUnit, scan_units},
    stats::{Pruned, ScanMetrics},
};
use skein_spans::{
    read::{Texts, Typed},
    schema::{Column, EventColumn, RestScope},
    shared::SharedSnapshot,
    value::Value,
};
use skein_traceql::{AttributeScope, FieldExpr, FieldRef, Intrinsic, Static};

use crate::plan::{optimize::filter_terms, read_ahead::ReadAhead, scan::depth_for};

/// Attribute names by scope.
pub type NamesByScope = BTreeMap<TagScope, BTreeSet<String>>;

/// Returns all names in `sources`. They come from the schemas and from the tables of resources and
/// scopes, so no row is read.
pub fn all_names(sources: &[SourceRef]) -> NamesByScope {
    let mut names = NamesByScope::new();
    for source in sources {
        let schema = source.schema();
        let mut add = |scope, keys: &mut dyn Iterator<Item = String>| {
            names.entry(scope).or_default().extend(keys)
        };
        add(
            TagScope::Span,
            &mut schema.attributes.iter().map(|field| field.column.key.to_string()),
        );
        add(
            TagScope::Span,
            &mut source.rest_keys(RestScope::Span).iter().map(|key| key.to_string()),
        );
        add(
            TagScope::Event,
            &mut schema.event_attributes.iter().map(|field| field.column.key.to_string()),
        );
        add(
            TagScope::Event,
            &mut source.rest_keys(RestScope::Event).iter().map(|key| key.to_string()),
        );
        add(
            TagScope::Link,
            &mut source.rest_keys(RestScope::Link).iter().map(|key| key.to_string()),
        );
        add(TagScope::Resource, &mut table_keys(source.resources()));
        add(TagScope::Instrumentation, &mut table_keys(source.scopes()));
    }
    names.retain(|_, names| !names.is_empty());
    names
}

fn table_keys(table: &SharedSnapshot) -> impl Iterator<Item = String> + '_ {
    table.keys().iter().map(|key| key.to_string())
}

/// Returns the window that single spans must lie in. A window without an end only selects blocks,
/// so it returns None for that.
fn of_spans(window: Option<Window>) -> Option<Window> {
    window.filter(|window| window.end_seconds < u32::MAX)
}

/// A function that is called after each row group with everything found so far. If it returns a
/// future, progress is being sent, and reading pauses until the client has taken it.
pub type Report<'a, F> = dyn FnMut(&F) -> Option<BoxFuture<'static, ()>> + Send + 'a;

/// The spans to read.
#[derive(Clone, Copy)]
struct SpansToRead<'a> {
    sources: &'a [SourceRef],
    filter: Option<&'a FieldExpr>,
    window: Option<Window>,
    metrics: &'a ScanMetrics,
    pool: &'a Pool,
}

/// Returns the columns to read of a source.
type Needs = Arc<dyn Fn(&SourceRef) -> ColumnNeeds + Send + Sync>;

/// Calls `visit` with each row group in the window and its rows that pass the filter. Row groups
/// without such rows are skipped.
async fn for_each_group<F>(
    looked: SpansToRead<'_>,
    needs: Needs,
    visit: &(dyn Fn(&mut F, &Frame, &BooleanBuffer) -> Result<()> + Sync),
    found: &mut F,
    report: &mut Report<'_, F>,
) -> Result<()> {
    let SpansToRead { sources, filter, window, metrics, pool } = looked;
    let (units, outside) = scan_units(sources, window);
    metrics.pruned(Pruned::Window, outside);
    let read = Arc::new(ReadGroup {
        sources: sources.to_vec(),
        filter: filter.map(filter_terms),
        window,
        needs,
        pool: pool.clone(),
    });
    let reading = move |unit| {
        let read = read.clone();
        async move { read.run(unit).await }.boxed()
    };
    // All row groups must be read, since each may have further names or values. So begin with as
    // many at the same time as possible.
    let depth = depth_for(sources, 1, || usize::MAX);
    let mut groups = ReadAhead::new(units, depth, pool.clone(), reading);
    while let Some((group, read)) = groups.next().await? {
        metrics.add(&read);
        if let Some((frame, rows)) = group {
            visit(found, &frame, &rows)?;
        }
        if let Some(taken) = report(found) {
            taken.await;
        }
    }
    Ok(())
}

/// The settings with which row groups are read.
struct ReadGroup {
    sources: Vec<SourceRef>,
    filter: Option<FilterTerms>,
    window: Option<Window>,
    needs: Needs,
    pool: Pool,
}

impl ReadGroup {
    /// Reads a row group. Returns its columns and the rows that pass the filter, or None if there
    /// are no such rows, and the counters of reading.
    async fn run(&self, unit: ScanUnit) -> Result<(Option<(Frame, BooleanBuffer)>, ScanStats)> {
        stop::check()?;
        let (metrics, source) = (ScanMetrics::default(), self.sources[unit.source].clone());
        let needs = (self.needs)(&source);
        let mut expected = needs.clone();
        for term in self.filter.iter().flat_map(|filter| &filter.terms) {
            term.expr.visit_fields(&mut |field| expected.add_field(field, &source));
        }
        let mut frame = Frame::new(source, unit.group, None, &self.pool).expecting(expected);
        let mut rows = active_rows(&mut frame, unit.group, self.window, &[], &metrics).await?;
        metrics.row_group(frame.len() as u64);
        if let Some(filter) = &self.filter {
            rows = filter_rows(filter, &mut frame, unit.group, &rows, &metrics).await?;
        }
        if rows.count_set_bits() == 0 {
            return Ok((None, metrics.snapshot()));
        }
        frame.load(&needs, &metrics).await?;
        Ok((Some((frame, rows)), metrics.snapshot()))
    }
}

/// Returns the attribute names of the spans that pass `filter`, and of their resources, scopes,
/// events and links. Cost: reads every attribute column of row groups with a match. Errors: those
/// of the sources, `Exhausted`.
pub async fn names_where(
    sources: &[SourceRef],
    filter: &FieldExpr,
    window: Option<Window>,
    metrics: &ScanMetrics,
    pool: &Pool,
    report: &mut Report<'_, NamesByScope>,
) -> Result<NamesByScope> {
    let mut names = NamesByScope::new();
    let needs = Arc::new(|source: &SourceRef| {
        let mut needs =
            ColumnNeeds { columns: vec![Column::Resource, Column::Scope], events: Vec::new() };
        needs.columns.extend((0..source.schema().attributes.len() as u32).map(Column::Attribute));
        needs.columns.extend([Column::Rest, Column::Links]);
        if source.schema().has(Column::Events) {
            let columns = source.schema().event_columns().into_iter();
            let of_attributes = |column: &EventColumn| {
                matches!(column, EventColumn::Attribute(_) | EventColumn::Rest)
            };
            needs.events.extend(columns.filter(of_attributes));
        }
        needs
    });
    let visit = |names: &mut NamesByScope, frame: &Frame, rows: &BooleanBuffer| -> Result<()> {
        let source = frame.source().clone();
        for (at, field) in source.schema().attributes.iter().enumerate() {
            let present =
                Vector::Typed(Typed::of(frame.column(Column::Attribute(at as u32))?)?).exists();
            if (&present & rows).count_set_bits() > 0 {
                names.entry(TagScope::Span).or_default().insert(field.column.key.to_string());
            }
        }
        for (scope, column, table) in [
            (TagScope::Resource, Column::Resource, source.resources()),
            (TagScope::Instrumentation, Column::Scope, source.scopes()),
        ] {
            let ids = frame.small_ints(column)?;
            let used: BTreeSet<i32> = rows.set_indices().map(|row| ids.value(row)).collect();
            let known = names.entry(scope).or_default();
            for (key, value) in
                used.into_iter().flat_map(|id| table.encoded_attributes(id as usize))
            {
                if !known.contains(&*key) && skein_spans::value::value_of_any(value) != Value::Nil {
                    known.insert(key.into_owned());
                }
            }
        }
        if source.schema().has(Column::Rest) {
            let rest = arrow::array::AsArray::as_binary::<i32>(frame.column(Column::Rest)?);
            let mut keys = BTreeSet::new();
            for row in rows.set_indices().filter(|&row| rest.is_valid(row)) {
                skein_spans::gather::note_keys(&mut keys, rest.value(row), 1);
            }
            names.entry(TagScope::Span).or_default().extend(keys.into_iter().map(String::from));
        }
        let nested = frame.nested_keys(rows)?;
        for (scope, keys) in [TagScope::Event, TagScope::Link].into_iter().zip(nested) {
            names.entry(scope).or_default().extend(keys.into_iter().map(String::from));
        }
        Ok(())
    };
    let looked =
        SpansToRead { sources, filter: Some(filter), window: of_spans(window), metrics, pool };
    for_each_group(looked, needs, &visit, &mut names, report).await?;
    names.retain(|_, names| !names.is_empty());
    Ok(names)
}

/// Returns the distinct values of `field` on spans that pass `filter`. Errors: those of the
/// sources, `Exhausted`.
pub async fn values_of(
    sources: &[SourceRef],
    field: &FieldRef,
    filter: Option<&FieldExpr>,
    window: Option<Window>,
    metrics: &ScanMetrics,
    pool: &Pool,
    report: &mut Report<'_, FoundValues>,
) -> Result<Vec<TagValue>> {
    if let FieldRef::Intrinsic(intrinsic) = field
        && let Some(values) = fixed_values(*intrinsic)
    {
        return Ok(values);
    }
    let (mut found, held) = (FoundValues::default(), Reservation::new("distinct values", pool));
    let window = of_spans(window);
    let mut rest = Vec::new();
    for source in sources {
        // If a source lies completely in the window, its tables of resources and scopes have all
        // its values. Then no row must be read.
        match table_values(source, field).filter(|_| filter.is_none() && lies_in(source, window)) {
            Some(values) => values.iter().for_each(|value| found.note(value)),
            None => rest.push(source.clone()),
        }
    }
    held.settle(found.bytes)?;
    let wanted = field.clone();
    let needs = Arc::new(move |source: &SourceRef| {
        let mut needs = ColumnNeeds::default();
        needs.add_field(&wanted, source);
        needs
    });
    let visit = |found: &mut FoundValues, frame: &Frame, rows: &BooleanBuffer| -> Result<()> {
        let vector = frame.vector(field)?;
        match level_of(field) {
            FieldLevel::Span => {
                note_distinct(found, &vector, rows);
                if matches!(
                    field,
                    FieldRef::Intrinsic(Intrinsic::RootName | Intrinsic::RootService)
                ) && has_null(&vector, rows)
                {
                    found.note(&Value::from(""));
                }
            }
            level => {
                let bindings =
                    frame.bindings(rows, level == FieldLevel::Event, level == FieldLevel::Link)?;
                let chosen =
                    if level == FieldLevel::Event { &bindings.events } else { &bindings.links };
                chosen.iter().flatten().for_each(|at| found.note(&vector.get(at as usize)));
            }
        }
        held.settle(found.bytes)
    };
    let looked = SpansToRead { sources: &rest, filter, window, metrics, pool };
    for_each_group(looked, needs, &visit, &mut found, report).await?;
    Ok(found.into_values())
}

fn to_tag_value((kind, value): (&'static str, String)) -> TagValue {
    TagValue { r#type: kind.to_owned(), value }
}

/// The most entries of `known_texts` in [`FoundValues`]. Among more distinct texts, few repeat.
const KNOWN_TEXTS_MAX: usize = 4096;

/// Distinct values by type and text, and the memory that they take until they are sent.
#[derive(Default)]
pub struct FoundValues {
    values: BTreeSet<(&'static str, String)>,
    /// Some of the texts in `values`. Most texts recur in each row group, and this finds them
    /// without a copy.
    known_texts: HashSet<Box<str>>,
    bytes: usize,
}

impl FoundValues {
    fn note(&mut self, value: &Value) {
        match value {
            Value::Nil => {}
            Value::Array(values) => values.iter().for_each(|value| self.note(value)),
            value => {
                let text = value.to_string();
                let bytes = size_of::<(&str, String)>() + size_of::<TagValue>() + text.len();
                if self.values.insert((value.type_name(), text)) {
                    self.bytes += bytes;
                }
            }
        }
    }

    fn note_text(&mut self, text: &str) {
        if self.known_texts.contains(text) {
            return;
        }
        self.note(&Value::from(text));
        if self.known_texts.len() < KNOWN_TEXTS_MAX {
            self.known_texts.insert(text.into());
            self.bytes += size_of::<Box<str>>() + text.len();
        }
    }

    /// Returns the values that are not in `reported`, and adds them there. Leaves out the empty
    /// text, which the frontend also removes from the whole answer.
    pub fn take_new(&self, reported: &mut BTreeSet<(&'static str, String)>) -> Vec<TagValue> {
        let new: Vec<_> = self.values.difference(reported).cloned().collect();
        reported.extend(new.iter().cloned());
        new.into_iter().filter(|(_, text)| !text.is_empty()).map(to_tag_value).collect()
    }

    fn into_values(self) -> Vec<TagValue> {
        self.values.into_iter().map(to_tag_value).collect()
    }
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

/// Returns true if all traces of `source` certainly overlap `window`.
fn lies_in(source: &SourceRef, window: Option<Window>) -> bool {
    window.is_none_or(|window| {
        source.row_groups().iter().all(|group| {
            group.trace_start_min >= window.start_unix_nano()
                && group.trace_start_max <= window.end_unix_nano()
        })
    })
}

/// Returns true if a query for values in `window` certainly reads all spans of `block`.
pub fn is_within(block: &BlockMeta, window: Option<Window>) -> bool {
    of_spans(window).is_none_or(|window| {
        block.min_start_unix_nano >= window.start_unix_nano()
            && block.max_end_unix_nano <= window.end_unix_nano()
    })
}

/// Returns true if the values of `field` do not depend on any span.
pub fn has_fixed_values(field: &FieldRef) -> bool {
    matches!(field, FieldRef::Intrinsic(intrinsic) if fixed_values(*intrinsic).is_some())
}

/// Returns the values of intrinsics that have the same values for every tenant. For durations and
/// ids the list is empty, since they have too many values to be useful.
fn fixed_values(intrinsic: Intrinsic) -> Option<Vec<TagValue>> {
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

fn note_distinct(found: &mut FoundValues, vector: &Vector, rows: &BooleanBuffer) {
    match vector {
        Vector::First(vectors) => {
            let mut open = rows.clone();
            for vector in vectors {
                note_distinct(found, vector, &open);
                open = &open & &!&vector.exists();
            }
        }
        Vector::Indexed(keys, values) => {
            let used: BTreeSet<i32> = rows
                .set_indices()
                .filter(|&row| keys.is_valid(row))
                .map(|row| keys.value(row))
                .collect();
            used.into_iter().for_each(|key| found.note(&values[key as usize]));
        }
        Vector::Typed(Typed::Text(Texts::Dictionary(dictionary, values)))
        | Vector::Text(Texts::Dictionary(dictionary, values), _) => {
            let mut used = vec![false; values.len()];
            let keys = dictionary.keys();
            rows.set_indices()
                .filter(|&row| keys.is_valid(row))
                .for_each(|row| used[keys.value(row) as usize] = true);
            used.iter()
                .enumerate()
                .filter(|(_, used)| **used)
                .for_each(|(key, _)| found.note_text(values.value(key)));
        }
        vector => rows.set_indices().for_each(|row| found.note(&vector.get(row))),
    }
}

/// Returns true if the filter keeps every span, so that it need not be applied.
pub fn is_trivial(filter: &FieldExpr) -> bool {
    *filter == FieldExpr::Literal(Static::Bool(true))
}
