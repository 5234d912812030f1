//! Makes the index of a Tempo block when the block is opened. Queries need it to choose what they
//! read. It lists the traces, the resources, the scopes, and the keys and types of attributes.
//!
//! Blocks of Skein have such an index in an object of its own, but those of Tempo do not. So it is
//! made from the small columns of the file. The texts of span attributes are by far the largest
//! part of the file, and are not read.

use std::{
    collections::{BTreeMap, BTreeSet, HashMap},
    ops::Range,
    sync::Arc,
};

use arrow::{
    array::{Array, ArrayRef, AsArray, StructArray},
    datatypes::{DataType, Int32Type, UInt64Type},
};
use futures::{FutureExt, StreamExt, TryStreamExt, future::BoxFuture, stream};
use skein_base::{
    error::{Error, Result},
    stop,
};
use skein_spans::{
    TraceId,
    columns::{AttributeColumn, AttributeType},
    gather::note_keys,
    otlp::wire::{Field, Fields, KeyValue, write_bytes_field, write_varint},
    schema::{Column, RareField, SpanSchema},
    shared::{SharedKind, SharedSnapshot},
    tree::{TraceRows, newest_first},
};

use super::{
    attributes::{Attributes, JSON_VALUES, OwnColumn, own_columns, own_values, write_own},
    file::TempoFile,
    nested::{Nested, binary, column, dictionary, group, numbers},
};
use crate::native::index::{BlockIndex, RowGroup, TraceIndex};

/// The number of row groups that are read at the same time.
const READS_AT_ONCE: usize = 4;
/// The most span attributes with a column. A schema with more columns would slow every query down.
const COLUMNS_MAX: usize = 1_000;

/// The columns that every block has. Without one of them, a block cannot be read.
const NEEDED: [&str; 10] = [
    "TraceID",
    "StartTimeUnixNano",
    "DurationNano",
    "rs.ss.Spans.SpanID",
    "rs.ss.Spans.ParentSpanID",
    "rs.ss.Spans.Name",
    "rs.ss.Spans.Kind",
    "rs.ss.Spans.StartTimeUnixNano",
    "rs.ss.Spans.DurationNano",
    "rs.ss.Spans.StatusCode",
];

/// The facts about a block that queries need before they read columns.
#[derive(Debug)]
pub(super) struct Summary {
    pub(super) index: BlockIndex,
    pub(super) schema: SpanSchema,
    /// The places of the traces in the file, for each row group of `index`.
    pub(super) groups: Vec<Group>,
    /// The number of values of each span attribute that has no column of its own in the file.
    pub(super) listed: HashMap<(String, AttributeType), u64>,
}

/// The places of the traces of a row group in the file.
#[derive(Debug, Default)]
pub(super) struct Group {
    /// The number of the row group in the file. Row groups without spans are left out.
    pub(super) number: usize,
    /// The first row that was read, if only a slice of the row group was read. None for a whole
    /// row group.
    first: Option<usize>,
    /// The row of each trace in the file, counted from `first`. The traces are in block order.
    pub(super) file_rows: Vec<u32>,
    /// The end of the spans of each trace, in file order.
    pub(super) ends: Vec<u32>,
    runs: Vec<Run>,
}

/// Consecutive spans of one resource and scope.
#[derive(Debug)]
struct Run {
    end: u32,
    resource: i32,
    scope: i32,
}

impl Group {
    /// Returns true if the whole row group of the file was read, not only a slice.
    pub(super) fn is_whole(&self) -> bool {
        self.first.is_none()
    }

    /// Converts rows that are counted from `first` to rows of the row group in the file. If `rows`
    /// is None, all rows that were read are meant. The result None means the whole row group.
    pub(super) fn in_file(&self, rows: Option<&[Range<usize>]>) -> Option<Vec<Range<usize>>> {
        let first = match (rows, self.first) {
            (None, None) => return None,
            (_, first) => first.unwrap_or(0),
        };
        let all = 0..self.ends.len();
        let rows = rows.unwrap_or(std::slice::from_ref(&all)).iter();
        Some(rows.map(|rows| rows.start + first..rows.end + first).collect())
    }

    /// Returns the positions of the spans of a trace, in file order. `row` is the row of the trace
    /// in the file, counted from `first`.
    pub(super) fn spans_of(&self, row: usize) -> Range<u32> {
        let start = row.checked_sub(1).map_or(0, |before| self.ends[before]);
        start..self.ends[row]
    }

    /// Returns the resource and the scope of each span, in file order.
    pub(super) fn shared(&self) -> Vec<(i32, i32)> {
        let mut shared = Vec::new();
        for run in &self.runs {
            shared.resize(run.end as usize, (run.resource, run.scope));
        }
        shared
    }
}

/// Some traces of a block: a row group of its file, or some rows of one.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Slice {
    pub(super) group: usize,
    /// The rows of the slice within the row group. None means all rows.
    pub(super) rows: Option<Range<usize>>,
}

/// Reads the summary of a block, or of a slice of it. Cost: for a block, reads about a third of
/// the file. Errors: `Data` if a column is missing or corrupt, otherwise those of the store.
pub(super) async fn read(file: &TempoFile, only: Option<&Slice>) -> Result<Summary> {
    if let Some(missing) = NEEDED.iter().find(|name| !file.has(name)) {
        return Err(Error::data(format!("column {missing} is missing")));
    }
    let attributes =
        ["Key", "IsArray", "ValueInt", "ValueDouble", "ValueBool"].into_iter().chain(JSON_VALUES);
    let mut names = vec![
        "TraceID".to_owned(),
        "StartTimeUnixNano".into(),
        "DurationNano".into(),
        "rs.Resource".into(),
        "rs.ss.Scope".into(),
        "rs.ss.Spans.StatusCode".into(),
        "rs.ss.Spans.Links.Attrs.Key".into(),
    ];
    for name in attributes {
        names.push(format!("rs.ss.Spans.Attrs.{name}"));
        names.push(format!("rs.ss.Spans.Events.Attrs.{name}"));
    }
    if !file.has("rs.ss.Spans.Links.TraceID") {
        // In vParquet3, links and the values of event attributes are messages.
        names.push("rs.ss.Spans.Links".into());
        names.push("rs.ss.Spans.Events.Attrs.Value".into());
    }
    let names: Vec<&str> = names.iter().map(String::as_str).collect();
    let leaves = file.leaves(&names);
    let mut collector = Collector::new(file);
    let rows = only.and_then(|only| only.rows.as_ref());
    let (leaves, selection) = (&leaves, rows.map(std::slice::from_ref));
    let reading: Vec<BoxFuture<'_, Result<(usize, StructArray)>>> = (0..file.row_groups())
        .filter(|&group| file.traces(group) > 0 && only.is_none_or(|only| group == only.group))
        .map(|group| {
            async move { Ok((group, file.read(group, leaves, selection).await?.0)) }.boxed()
        })
        .collect();
    let mut reading = stream::iter(reading).buffered(READS_AT_ONCE);
    while let Some((number, traces)) = reading.try_next().await? {
        stop::check()?;
        collector.add_group(number, rows.map(|rows| rows.start), &traces)?;
    }
    drop(reading);
    Ok(collector.finish())
}

/// Gathers the summary row group by row group.
struct Collector<'a> {
    file: &'a TempoFile,
    resource_columns: Vec<OwnColumn>,
    resources: Table,
    scopes: Table,
    traces: Vec<TraceRows>,
    row_groups: Vec<RowGroup>,
    groups: Vec<Group>,
    spans: Keys,
    events: Keys,
    link_keys: BTreeSet<Box<str>>,
}

/// The attributes of spans or events that have no column of their own in the file.
#[derive(Default)]
struct Keys {
    /// The number of values of each key and type.
    values: BTreeMap<(String, AttributeType), u64>,
    /// The keys of arrays, repeated keys and the like.
    rest: BTreeSet<Box<str>>,
}

impl Keys {
    fn add(&mut self, attributes: &Attributes) {
        let keys = attributes.keys();
        let mut counts = vec![[0u64; 4]; keys.len()];
        let mut is_rest = vec![false; keys.len()];
        attributes.for_each(|key, kind, is_first| match kind {
            Some(kind) if is_first => counts[key][kind as usize] += 1,
            _ => is_rest[key] = true,
        });
        use AttributeType::{Bool, Double, Int, String};
        for (at, counts) in counts.into_iter().enumerate() {
            for (kind, count) in [String, Int, Double, Bool].into_iter().zip(counts) {
                if count > 0 {
                    *self.values.entry((keys.value(at).to_owned(), kind)).or_default() += count;
                }
            }
            if is_rest[at] {
                self.rest.insert(keys.value(at).into());
            }
        }
    }
}

impl<'a> Collector<'a> {
    fn new(file: &'a TempoFile) -> Self {
        Self {
            file,
            resource_columns: own_columns(file, "resource", "rs.Resource"),
            resources: Table::new(SharedKind::Resource),
            scopes: Table::new(SharedKind::Scope),
            traces: Vec::new(),
            row_groups: Vec::new(),
            groups: Vec::new(),
            spans: Keys::default(),
            events: Keys::default(),
            link_keys: BTreeSet::new(),
        }
    }

    fn add_group(
        &mut self,
        number: usize,
        first: Option<usize>,
        traces: &StructArray,
    ) -> Result<()> {
        let resource_spans = Nested::structs(traces, "rs")?;
        let scope_spans = Nested::structs(&resource_spans.items, "ss")?;
        let spans = Nested::structs(&scope_spans.items, "Spans")?;
        let resources = self.add_resources(&resource_spans.items)?;
        let scopes = self.add_scopes(&scope_spans.items)?;
        if let Some(attributes) = Attributes::without_texts(&spans.items)? {
            self.spans.add(&attributes);
        }
        if let Some(events) = Nested::structs_opt(&spans.items, "Events")?
            && let Some(attributes) = Attributes::without_texts(&events.items)?
        {
            self.events.add(&attributes);
        }
        self.add_link_keys(&spans.items)?;

        let mut group = Group { number, first, ..Group::default() };
        for trace in 0..traces.len() {
            for resource in resource_spans.of(trace) {
                for scope in scope_spans.of(resource) {
                    let end = spans.of(scope).end as u32;
                    group.runs.push(Run {
                        end,
                        resource: resources[resource],
                        scope: scopes[scope],
                    });
                }
            }
            group.ends.push(group.runs.last().map_or(0, |run| run.end));
        }
        self.add_traces(group, traces)
    }

    /// Adds the traces of a row group in block order.
    fn add_traces(&mut self, mut group: Group, traces: &StructArray) -> Result<()> {
        let ids = binary(traces, "TraceID")?;
        let starts = numbers::<UInt64Type>(traces, "StartTimeUnixNano")?;
        let durations = numbers::<UInt64Type>(traces, "DurationNano")?;
        let mut rows: Vec<(TraceRows, u32)> = Vec::with_capacity(traces.len());
        for at in 0..traces.len() {
            let spans = group.spans_of(at);
            if spans.is_empty() {
                continue;
            }
            let (id_high, id_low) = trace_id(ids.value(at)).halves();
            let trace = TraceRows {
                id_high,
                id_low,
                first: 0,
                rows: spans.len() as u32,
                start_unix_nano: starts.value(at) as i64,
                duration_nanos: durations.value(at) as i64,
                root: None,
                wire_bytes: 0,
            };
            rows.push((trace, at as u32));
        }
        let Some(total) = rows.iter().map(|(trace, _)| trace.rows).reduce(|a, b| a + b) else {
            return Ok(());
        };
        rows.sort_by(|(a, _), (b, _)| newest_first(a, b));
        let first_row = self.row_groups.last().map_or(0, |group| group.first_row + group.rows);
        let start = |trace: &TraceRows| trace.start_unix_nano as u64;
        // If all spans of a trace end before they start, its duration has wrapped below zero.
        let end = |trace: &TraceRows| {
            start(trace).checked_add(trace.duration_nanos as u64).unwrap_or(start(trace))
        };
        let all = || rows.iter().map(|(trace, _)| trace);
        self.row_groups.push(RowGroup {
            first_row,
            rows: total,
            trace_start_min: all().map(start).min().unwrap_or_default(),
            trace_start_max: all().map(start).max().unwrap_or_default(),
            trace_end_max: all().map(end).max().unwrap_or_default(),
        });
        let mut first = first_row;
        for (mut trace, row) in rows {
            trace.first = first;
            first += trace.rows;
            group.file_rows.push(row);
            self.traces.push(trace);
        }
        self.groups.push(group);
        Ok(())
    }

    /// Adds the resources of some entries of the column `rs` (`ResourceSpans`). Returns the number
    /// of the resource for each entry.
    fn add_resources(&mut self, entries: &StructArray) -> Result<Vec<i32>> {
        let Ok(resources) = group(entries, "Resource") else {
            return Ok(vec![self.resources.add(Vec::new()); entries.len()]);
        };
        let listed = Attributes::of(resources)?;
        let own = own_of(&self.resource_columns, resources)?;
        let dropped = dropped(resources)?;
        let number = |at| {
            let mut message = Vec::new();
            write_own(&mut message, 1, &own, at, |_| true);
            if let Some(listed) = &listed {
                listed.write(&mut message, 1, at, |_| true);
            }
            write_dropped(&mut message, 2, dropped.as_deref().map_or(0, |dropped| dropped[at]));
            self.resources.add(message)
        };
        Ok((0..entries.len()).map(number).collect())
    }

    /// Returns the number of the scope of each entry of `ss`.
    fn add_scopes(&mut self, entries: &StructArray) -> Result<Vec<i32>> {
        let Ok(scopes) = group(entries, "Scope") else {
            return Ok(vec![self.scopes.add(Vec::new()); entries.len()]);
        };
        let listed = Attributes::of(scopes)?;
        let dropped = dropped(scopes)?;
        let mut texts = Vec::new();
        for (name, number) in [("Name", 1), ("Version", 2)] {
            if scopes.column_by_name(name).is_some() {
                texts.push((dictionary(column(scopes, name)?, name)?, number));
            }
        }
        let number = |at| {
            let mut message = Vec::new();
            for (texts, number) in &texts {
                let text = texts.keys().value(at) as usize;
                let text = texts.values().as_string::<i32>().value(text);
                if !text.is_empty() {
                    write_bytes_field(&mut message, *number, text.as_bytes());
                }
            }
            if let Some(listed) = &listed {
                listed.write(&mut message, 3, at, |_| true);
            }
            write_dropped(&mut message, 4, dropped.as_deref().map_or(0, |dropped| dropped[at]));
            self.scopes.add(message)
        };
        Ok((0..entries.len()).map(number).collect())
    }

    fn add_link_keys(&mut self, spans: &StructArray) -> Result<()> {
        let Some(links) = spans.column_by_name("Links") else { return Ok(()) };
        if links.data_type() == &DataType::Binary {
            // vParquet3 has a message with all links of a span: field 1 is a `Link`.
            for links in binary(spans, "Links")?.iter().flatten() {
                let mut fields = Fields::new(links);
                while let Ok(Some((1, Field::Bytes(link)))) = fields.next_field() {
                    note_keys(&mut self.link_keys, link, 4);
                }
            }
        } else if let Some(attributes) = Attributes::of(&Nested::structs(spans, "Links")?.items)? {
            self.link_keys.extend(attributes.keys().iter().flatten().map(Box::from));
        }
        Ok(())
    }

    fn finish(mut self) -> Summary {
        let file = self.file;
        let counts = |keys: &Keys, own: Vec<OwnColumn>, owner: &str| {
            let mut counts = keys.values.clone();
            for column in own {
                let values = file.values(&format!("{owner}.{}", column.name));
                *counts.entry((column.key, column.kind)).or_default() += values;
            }
            let column = |((key, kind), count): ((String, _), u64)| {
                (AttributeColumn { key: key.as_str().into(), kind }, count as usize)
            };
            counts.into_iter().map(column).collect::<Vec<_>>()
        };
        let (span, event) = ("rs.ss.Spans", "rs.ss.Spans.Events");
        let own_span_columns = own_columns(file, "span", span);
        let own_event_columns = own_columns(file, "event", event);
        // A dedicated column with more than one value for a span holds arrays.
        for (columns, owner, keys) in [
            (&own_span_columns, span, &mut self.spans),
            (&own_event_columns, event, &mut self.events),
        ] {
            let arrays = columns.iter().filter(|column| file.may_have_arrays(owner, &column.name));
            keys.rest.extend(arrays.map(|column| Box::from(column.key.as_str())));
        }
        let spans = counts(&self.spans, own_span_columns, span);
        let events = counts(&self.events, own_event_columns, event);
        let mut schema = SpanSchema::of_counts(&spans, &events, COLUMNS_MAX);
        for (all, kept, keys) in [
            (&spans, &schema.attributes, &mut self.spans),
            (&events, &schema.event_attributes, &mut self.events),
        ] {
            let has_column =
                |column: &&AttributeColumn| kept.iter().any(|kept| kept.column == **column);
            let used = all.iter().filter(|(_, count)| *count > 0).map(|(column, _)| column);
            keys.rest.extend(used.filter(|c| !has_column(c)).map(|column| Box::from(&*column.key)));
        }
        schema.optional = optional_columns(file, !self.spans.rest.is_empty());
        schema.event_dropped = file.has_more_than_zeros(&format!("{event}.DroppedAttributesCount"));
        schema.event_rest = !self.events.rest.is_empty();
        let index = BlockIndex {
            large_values: Default::default(),
            resources: self.resources.finish(),
            scopes: self.scopes.finish(),
            traces: TraceIndex::of(&self.traces),
            row_groups: self.row_groups,
            span_rest_keys: self.spans.rest.iter().collect(),
            event_rest_keys: self.events.rest.iter().collect(),
            link_keys: self.link_keys.iter().collect(),
            rest_filter: Default::default(),
            pages: Default::default(),
            omitted_rest_bytes: Vec::new(),
            heap: Default::default(),
        };
        let listed = self.spans.values.into_iter().collect();
        Summary { index, schema, groups: self.groups, listed }
    }
}

/// Returns the columns that only some tables have. `has_rest` is true if a span has attributes
/// without a column.
fn optional_columns(file: &TempoFile, has_rest: bool) -> Vec<Column> {
    let mut columns = Vec::new();
    for (column, name) in [
        (Column::TraceState, "TraceState"),
        (Column::Rare(RareField::DroppedAttributes), "DroppedAttributesCount"),
        (Column::Rare(RareField::DroppedEvents), "DroppedEventsCount"),
        (Column::Rare(RareField::DroppedLinks), "DroppedLinksCount"),
    ] {
        if file.has_more_than_zeros(&format!("rs.ss.Spans.{name}")) {
            columns.push(column);
        }
    }
    if has_rest {
        columns.push(Column::Rest);
    }
    if file.values("rs.ss.Spans.Events.Name") > 0 {
        columns.push(Column::Events);
    }
    let links = "rs.ss.Spans.Links";
    if file.values(&format!("{links}.TraceID")) > 0 || file.has_more_than_zeros(links) {
        columns.push(Column::Links);
    }
    columns
}

/// Returns `columns` with their values in `owners`. Columns that were not read are left out.
pub(super) fn own_of<'a>(
    columns: &'a [OwnColumn],
    owners: &StructArray,
) -> Result<Vec<(&'a OwnColumn, Nested<ArrayRef>)>> {
    let mut own = Vec::new();
    for column in columns {
        if let Some(values) = own_values(owners, &column.name)? {
            own.push((column, values));
        }
    }
    Ok(own)
}

/// Returns the number of dropped attributes of each owner, or None if the numbers were not read.
/// vParquet3 also counts values that have no column of their type, such as arrays. Since
/// `ValueDropped` still has these values, they are subtracted.
pub(super) fn dropped(owners: &StructArray) -> Result<Option<Vec<i32>>> {
    const COUNT: &str = "DroppedAttributesCount";
    if owners.column_by_name(COUNT).is_none() {
        return Ok(None);
    }
    let mut counts = numbers::<Int32Type>(owners, COUNT)?.values().to_vec();
    let Some(attributes) = Nested::structs_opt(owners, "Attrs")? else { return Ok(Some(counts)) };
    let stored = attributes.items.column_by_name("ValueDropped");
    if let Some(stored) = stored.and_then(|values| values.as_string_opt::<i32>()) {
        let is_stored = |&entry: &usize| stored.is_valid(entry) && !stored.value(entry).is_empty();
        for (owner, count) in counts.iter_mut().enumerate() {
            let stored = attributes.of(owner).filter(is_stored).count();
            *count = (*count as u32).saturating_sub(stored as u32) as i32;
        }
    }
    Ok(Some(counts))
}

pub(super) fn write_dropped(out: &mut Vec<u8>, number: u8, dropped: i32) {
    if dropped != 0 {
        out.push(number << 3);
        write_varint(out, u64::from(dropped as u32));
    }
}

/// Returns a trace id from its bytes. Shorter ids are padded on the left.
pub(super) fn trace_id(bytes: &[u8]) -> TraceId {
    let mut id = [0; 16];
    let length = bytes.len().min(16);
    id[16 - length..].copy_from_slice(&bytes[bytes.len() - length..]);
    TraceId(id)
}

/// Numbers distinct resources or scopes.
struct Table {
    kind: SharedKind,
    /// Messages as they are built from the file, each with its number.
    by_message: HashMap<Vec<u8>, i32>,
    /// The messages with their attributes sorted by key. The order in the file depends on
    /// the dedicated columns of the block. Without sorting, two blocks could have different entries
    /// for the same resource.
    by_entry: HashMap<Vec<u8>, i32>,
}

impl Table {
    fn new(kind: SharedKind) -> Self {
        Self { kind, by_message: HashMap::new(), by_entry: HashMap::new() }
    }

    /// Returns the number of a message, which is new if it was not seen before.
    fn add(&mut self, message: Vec<u8>) -> i32 {
        if let Some(&number) = self.by_message.get(&message) {
            return number;
        }
        let mut entry = Vec::new();
        if !message.is_empty() {
            write_bytes_field(&mut entry, 1, &self.sorted(&message));
        }
        let next = self.by_entry.len() as i32;
        let number = *self.by_entry.entry(entry).or_insert(next);
        self.by_message.insert(message, number);
        number
    }

    /// Returns the message with its attributes first, sorted by key.
    fn sorted(&self, message: &[u8]) -> Vec<u8> {
        let attributes = match self.kind {
            SharedKind::Resource => 1,
            SharedKind::Scope => 3,
        };
        let (mut pairs, mut others) = (Vec::new(), Vec::new());
        let mut fields = Fields::new(message);
        while let Ok(Some((number, field))) = fields.next_field() {
            match field {
                Field::Bytes(bytes) if number == attributes => {
                    pairs.push((KeyValue::parse(bytes).map_or(&[][..], |pair| pair.key), bytes));
                }
                Field::Bytes(bytes) => write_bytes_field(&mut others, number, bytes),
                Field::Varint(value) => {
                    write_varint(&mut others, u64::from(number) << 3);
                    write_varint(&mut others, value);
                }
                _ => {}
            }
        }
        pairs.sort_by_key(|(key, _)| *key);
        let mut sorted = Vec::with_capacity(message.len());
        pairs.iter().for_each(|(_, pair)| write_bytes_field(&mut sorted, attributes, pair));
        sorted.extend_from_slice(&others);
        sorted
    }

    fn finish(self) -> SharedSnapshot {
        let mut entries = vec![Arc::default(); self.by_entry.len()];
        for (entry, number) in self.by_entry {
            entries[number as usize] = entry.into();
        }
        SharedSnapshot::new(self.kind, entries)
    }
}
