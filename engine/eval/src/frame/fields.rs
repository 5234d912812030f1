//! The TraceQL fields of a frame, computed from its columns.

use std::{collections::BTreeSet, ops::Range, sync::Arc};

use arrow::{
    array::{
        Array, ArrayRef, AsArray, BinaryArray, BooleanBufferBuilder, Int32Array, Int64Array,
        ListArray, StringArray, UInt32Array,
    },
    buffer::{BooleanBuffer, NullBuffer},
    datatypes::Int64Type,
    record_batch::RecordBatch,
};
use skein_base::{
    error::{Error, Result},
    memory::{Reservation, array_bytes},
};
use skein_spans::{
    SpanId, TraceId,
    gather::note_keys,
    lists,
    otlp::{
        assemble::entries,
        wire::{Fields, KeyValue},
    },
    read::{Texts, Typed, list_items},
    rest_by_key::KeyEntry,
    schema::{Column, EventColumn, NestedScope, RestScope},
    value::{Value, value_of_any},
};
use skein_traceql::{AttributeScope, FieldRef, Intrinsic};

use super::Frame;
use crate::{
    needs::{FieldLevel, level_of, resource_column},
    vector::Vector,
};

/// The memory per row that is reserved for a field whose values are a new array, see
/// [`made_as_array`]. A trace id as text needs the most: 32 digits and an offset of 4 bytes.
pub(super) const MADE_BYTES: usize = 36;

/// Returns true if the vector of `field` is a new array that is computed from columns.
fn made_as_array(field: &FieldRef) -> bool {
    use Intrinsic::{
        ChildCount, LinkSpanId, LinkTraceId, NestedSetLeft, NestedSetParent, NestedSetRight,
        ParentId, SpanId, TraceId,
    };
    let made = [
        SpanId,
        ParentId,
        TraceId,
        LinkTraceId,
        LinkSpanId,
        ChildCount,
        NestedSetLeft,
        NestedSetRight,
        NestedSetParent,
    ];
    matches!(field, FieldRef::Intrinsic(intrinsic) if made.contains(intrinsic))
}

impl Frame {
    /// Returns all values of `field`: one per row, or one per event or link if `field` belongs to
    /// these. Errors: `Internal` if its columns are not loaded, `Data`, `Exhausted`.
    pub fn vector(&self, field: &FieldRef) -> Result<Vector> {
        if let Some((_, vector)) =
            self.taken_over.as_ref().filter(|(taken_over, _)| taken_over == field)
        {
            return Ok(vector.clone());
        }
        if let Some(vector) = self.vectors.borrow().get(field) {
            return Ok(vector.clone());
        }
        let vector = match field {
            FieldRef::Attribute { scope, name } => self.attribute(*scope, name)?,
            FieldRef::Intrinsic(intrinsic) => self.intrinsic(*intrinsic)?,
            FieldRef::Text(text) => match self.searched.get(text) {
                // These bits are right only for some rows, so they are not kept.
                Some(found) => return Ok(Vector::Typed(Typed::Bool(found.clone().into()))),
                None => Vector::Typed(Typed::Bool(self.loaded_rows_with(text)?.into())),
            },
        };
        self.hold(if made_as_array(field) { self.rows * MADE_BYTES } else { vector.made_bytes() })?;
        self.vectors.borrow_mut().insert(field.clone(), vector.clone());
        Ok(vector)
    }

    /// Returns the values of `field` at the positions `rows` of its [`vector`](Self::vector). If few
    /// rows are wanted, an attribute of resources or scopes is looked up only for these. Errors:
    /// those of `vector`.
    pub fn vector_at(&self, field: &FieldRef, rows: &UInt32Array) -> Result<Vector> {
        if matches!(field, FieldRef::Intrinsic(Intrinsic::NestedSetParent))
            && self.are_roots(rows.values())?
        {
            return Ok(Vector::Typed(Typed::Int(Int64Array::from(vec![-1_i64; rows.len()]))));
        }
        let of_all = || self.vector(field)?.take(rows);
        let FieldRef::Attribute { scope, name } = field else { return of_all() };
        let (column, table) = match scope {
            AttributeScope::Resource => {
                (resource_column(name, &self.source), self.source.resources())
            }
            AttributeScope::Instrumentation => (Column::Scope, self.source.scopes()),
            _ => return of_all(),
        };
        if column == Column::Service || rows.len() >= table.len() {
            return of_all();
        }
        let all = self.small_ints(column)?.values();
        let ids = rows.values().iter().map(|&row| all[row as usize] as u32);
        let mut distinct: Vec<u32> = ids.clone().collect();
        distinct.sort_unstable();
        distinct.dedup();
        let keys = ids.map(|id| distinct.partition_point(|&other| other < id) as i32);
        let vector =
            Vector::Indexed(Int32Array::from_iter_values(keys), table.values_at(name, &distinct));
        self.hold(vector.made_bytes())?;
        Ok(vector)
    }

    /// Returns one value of `field` per row. For a field of events or links, this is the value of
    /// the last event or link of the span that has one.
    pub fn vector_of_spans(&self, field: &FieldRef) -> Result<Vector> {
        if level_of(field) == FieldLevel::Span {
            return self.vector(field);
        }
        let found = self.nested_values(field, &BooleanBuffer::new_set(self.rows))?;
        if found.is_empty() {
            return Ok(Vector::Const(Value::Nil, self.rows));
        }
        let mut values = vec![Value::Nil; self.rows];
        found.into_iter().for_each(|(row, value)| values[row as usize] = value);
        Ok(Vector::Values(values.into()))
    }

    /// Returns the keys of the attributes that events of `rows` have, and the keys of those that
    /// links of `rows` have. Only the loaded columns of events count. Each [`Column::NestedByKey`] of
    /// the source must be loaded, and links without one. Errors: `Internal` if they are not, `Data`.
    pub fn nested_keys(&self, rows: &BooleanBuffer) -> Result<[BTreeSet<Box<str>>; 2]> {
        let [mut of_events, mut of_links] = [BTreeSet::new(), BTreeSet::new()];
        let chosen = |list: &ListArray| -> Vec<usize> {
            rows.set_indices().flat_map(|row| entries(list, row)).collect()
        };
        if let Some(events) = self.event_list.as_ref().map(chosen) {
            for (at, field) in self.source.schema().event_attributes.iter().enumerate() {
                let Some(values) = self.events.get(&EventColumn::Attribute(at as u32)) else {
                    continue;
                };
                if events.iter().any(|&event| values.is_valid(event)) {
                    of_events.insert(Box::from(&*field.column.key));
                }
            }
            if let Some(rest) = self.events.get(&EventColumn::Rest) {
                note_keys_of(&mut of_events, rest, &events, 1)?;
            }
        }
        let [events, links] = NestedScope::ALL.map(Column::NestedByKey);
        if self.source.schema().has(events) {
            of_events.append(&mut self.keys_in_buckets(events, rows)?);
        }
        if self.source.schema().has(links) {
            of_links = self.keys_in_buckets(links, rows)?;
        } else if let Some((list, other)) = self.whole_links()? {
            note_keys_of(&mut of_links, other, &chosen(list), 4)?;
        }
        Ok([of_events, of_links])
    }

    /// Returns the keys that `rows` have in a column that is grouped by key. The frame must have its
    /// whole row group. Errors: `Internal` if the column is not loaded, `Data`.
    pub fn keys_in_buckets(
        &self,
        column: Column,
        rows: &BooleanBuffer,
    ) -> Result<BTreeSet<Box<str>>> {
        let mut keys = BTreeSet::new();
        for bucket in self.column(column)?.as_binary::<i32>().iter().map_while(|bucket| bucket) {
            let counts =
                |entry: &KeyEntry<'_>| entry.rows().any(|row| row < rows.len() && rows.value(row));
            let own = KeyEntry::all_of(bucket)?.into_iter().filter(counts);
            keys.extend(own.map(|entry| Box::<str>::from(String::from_utf8_lossy(entry.key))));
        }
        Ok(keys)
    }

    /// Returns true if a row of `rows` has an event. The events must be loaded.
    pub fn has_events(&self, rows: &BooleanBuffer) -> bool {
        self.event_list
            .as_ref()
            .is_some_and(|list| rows.set_indices().any(|row| !entries(list, row).is_empty()))
    }

    /// Returns the rows of `rows` that have a value of `field`, each with this value. `field` must
    /// belong to events or links. If several events or links of a span have a value, the last one
    /// counts. Rows ascend. Errors: those of [`Frame::vector`].
    pub fn nested_values(
        &self,
        field: &FieldRef,
        rows: &BooleanBuffer,
    ) -> Result<Vec<(u32, Value)>> {
        let vector = self.vector(field)?;
        if level_of(field) == FieldLevel::Span {
            return Err(Error::internal(format!("{field} is not a field of events or links")));
        }
        let list = self.list_of(level_of(field))?;
        let Some(list) = list.filter(|list| {
            !list.values().is_empty() && !matches!(vector, Vector::Const(Value::Nil, _))
        }) else {
            return Ok(Vec::new());
        };
        let last = |row: usize| {
            entries(&list, row).rev().map(|at| vector.get(at)).find(|value| *value != Value::Nil)
        };
        let found = rows.set_indices().filter_map(|row| Some((row as u32, last(row)?)));
        found.map(|(row, value)| Ok((row, self.shared(value)?))).collect()
    }

    fn attribute(&self, scope: AttributeScope, key: &str) -> Result<Vector> {
        match scope {
            AttributeScope::Span | AttributeScope::ParentSpan => self.span_attribute(key),
            AttributeScope::Resource | AttributeScope::ParentResource => {
                self.resource_attribute(key)
            }
            AttributeScope::Any | AttributeScope::Parent => Ok(first_of(
                vec![self.span_attribute(key)?, self.resource_attribute(key)?],
                self.rows,
            )),
            AttributeScope::Instrumentation => {
                self.indexed(Column::Scope, self.source.scopes().values_of(key))
            }
            AttributeScope::Event => self.event_attribute(key),
            AttributeScope::Link => self.link_attribute(key),
        }
    }

    fn span_attribute(&self, key: &str) -> Result<Vector> {
        // The rest has the lists too. A frame that loads whole spans has only the rest.
        let lists = self.source.schema().list_column(key).and_then(|it| self.columns.get(&it));
        if let Some((keys, values)) = lists.map(lists::values_of).transpose()? {
            return Ok(Vector::Indexed(keys, values.into()));
        }
        let columns = self.source.schema().attribute_columns(key);
        let columns = columns
            .map(|(at, _)| Ok(Vector::Typed(Typed::of(self.column(Column::Attribute(at))?)?)))
            .collect::<Result<Vec<_>>>()?;
        let rest = self
            .columns
            .get(&self.source.rest_column(key))
            .or_else(|| self.columns.get(&Column::Rest))
            .filter(|_| self.source.rest_may_have(RestScope::Span, key));
        Ok(with_rest(columns, rest, key, self.rows))
    }

    fn resource_attribute(&self, key: &str) -> Result<Vector> {
        match resource_column(key, &self.source) {
            Column::Service => Ok(Vector::Typed(Typed::Text(self.texts(Column::Service)?))),
            column => self.indexed(column, self.source.resources().values_of(key)),
        }
    }

    fn indexed(&self, keys: Column, values: impl Into<Arc<[Value]>>) -> Result<Vector> {
        let values = values.into();
        if values.iter().all(|value| *value == Value::Nil) {
            return Ok(Vector::Const(Value::Nil, self.rows));
        }
        Ok(Vector::Indexed(self.small_ints(keys)?.clone(), values))
    }

    /// Returns the span attributes without a column, as `KeyValue` messages in field 1. Returns
    /// None if they are not loaded.
    pub fn rest(&self) -> Option<&BinaryArray> {
        self.columns.get(&Column::Rest)?.as_binary_opt()
    }

    /// Returns the rows that have a value of `key` in the [rest](Self::rest). Returns None if there
    /// are none, or if the rest is not loaded.
    pub fn presence_in_rest(&self, key: &str) -> Option<BooleanBuffer> {
        Some(rest_values(self.columns.get(&Column::Rest)?, key, 1, &[])?.exists())
    }

    fn event_attribute(&self, key: &str) -> Result<Vector> {
        let columns = self.source.schema().event_attribute_columns(key);
        let column =
            |(at, _)| Ok(Vector::Typed(Typed::of(self.event_part(EventColumn::Attribute(at))?)?));
        let columns = columns.map(column).collect::<Result<Vec<_>>>()?;
        let memory = self.scratch_memory();
        let rest = self.rest_with(NestedScope::Event, key, self.loaded_events(), &memory)?;
        Ok(with_rest(columns, rest.as_ref(), key, self.event_count()))
    }

    /// Returns the loaded rest of the events or links in `list`: the whole one, or one with only `key`.
    fn rest_with(
        &self,
        scope: NestedScope,
        key: &str,
        list: Option<&ListArray>,
        memory: &Reservation,
    ) -> Result<Option<ArrayRef>> {
        if let Some(whole) = self.nested_rest(scope) {
            return Ok(Some(whole.clone()));
        }
        let own = self.source.nested_column(scope, key).and_then(|it| self.columns.get(&it));
        let Some((own, list)) = own.zip(list) else { return Ok(None) };
        memory.grow(2 * array_bytes(own))?;
        let rest = scope.rest_of_keys(&[own], list)?;
        memory.settle(array_bytes(&rest))?;
        Ok(Some(rest))
    }

    /// Returns a loaded part of all events. Errors: `Internal` if it is not loaded.
    pub fn event_part(&self, part: EventColumn) -> Result<&ArrayRef> {
        self.events
            .get(&part)
            .ok_or_else(|| Error::internal(format!("event part {part:?} is not loaded")))
    }

    fn event_count(&self) -> usize {
        self.event_list.as_ref().map_or(0, |list| list.values().len())
    }

    fn links(&self) -> Result<Option<(ListArray, RecordBatch)>> {
        let Some(list) = self.loaded_links() else { return Ok(None) };
        Ok(Some((list.clone(), list_items(list)?)))
    }

    fn link_attribute(&self, key: &str) -> Result<Vector> {
        let Some(list) = self.loaded_links() else { return Ok(Vector::Const(Value::Nil, 0)) };
        let links = list.values().len();
        if !self.source.rest_may_have(RestScope::Link, key) {
            return Ok(Vector::Const(Value::Nil, links));
        }
        let memory = self.scratch_memory();
        let other = self.rest_with(NestedScope::Link, key, Some(list), &memory)?;
        let other =
            other.ok_or_else(|| Error::internal("the attributes of links are not loaded"))?;
        Ok(first_of(rest_values(&other, key, 4, &[]).into_iter().collect(), links))
    }

    fn intrinsic(&self, intrinsic: Intrinsic) -> Result<Vector> {
        Ok(match intrinsic {
            Intrinsic::Name => Vector::Text(self.texts(Column::Name)?, self.rows),
            Intrinsic::StatusMessage => Vector::Text(self.texts(Column::StatusMessage)?, self.rows),
            Intrinsic::RootName => Vector::Text(self.texts(Column::RootName)?, self.rows),
            Intrinsic::RootService => Vector::Text(self.texts(Column::RootService)?, self.rows),
            Intrinsic::Duration => Vector::Duration(self.durations()?),
            Intrinsic::TraceDuration => Vector::Duration(self.ints(Column::TraceDuration)?.clone()),
            Intrinsic::Status => Vector::Status(self.small_ints(Column::StatusCode)?.clone()),
            Intrinsic::Kind => Vector::Kind(self.small_ints(Column::Kind)?.clone()),
            Intrinsic::SpanId => texts_of(
                self.ints(Column::SpanId)?
                    .values()
                    .iter()
                    .map(|&id| SpanId::from_i64(id).to_string()),
            ),
            Intrinsic::ParentId => {
                texts_of(self.parent_ids()?.into_iter().map(|id| SpanId::from_i64(id).to_string()))
            }
            Intrinsic::TraceId => {
                let (high, low) = (self.ints(Column::TraceIdHigh)?, self.ints(Column::TraceIdLow)?);
                texts_of(
                    high.values()
                        .iter()
                        .zip(low.values())
                        .map(|(&high, &low)| TraceId::from_halves(high, low).to_short_hex()),
                )
            }
            Intrinsic::ChildCount => self.child_counts()?,
            Intrinsic::NestedSetLeft | Intrinsic::NestedSetRight | Intrinsic::NestedSetParent => {
                self.nested_set(intrinsic)?
            }
            Intrinsic::InstrumentationName => {
                self.indexed(Column::Scope, self.source.scopes().scope_names())?
            }
            Intrinsic::InstrumentationVersion => {
                self.indexed(Column::Scope, self.source.scopes().scope_versions())?
            }
            Intrinsic::EventName => match self.events.get(&EventColumn::Name) {
                Some(names) => Vector::Text(Texts::of(names)?, names.len()),
                None => Vector::Const(Value::Nil, 0),
            },
            Intrinsic::EventTimeSinceStart => match self.events.get(&EventColumn::TimeOffset) {
                Some(offsets) => {
                    Vector::Duration(self.times_since_start(offsets.as_primitive::<Int64Type>())?)
                }
                None => Vector::Const(Value::Nil, 0),
            },
            Intrinsic::LinkTraceId | Intrinsic::LinkSpanId => self.link_ids(intrinsic)?,
            Intrinsic::Parent => Vector::Const(Value::Nil, self.rows),
        })
    }

    /// Returns which spans have a start, or None if all have one. The frame needs the columns of
    /// [`ColumnNeeds::add_has_start`](crate::ColumnNeeds::add_has_start). Errors: those of
    /// [`Frame::column`].
    pub fn has_start(&self) -> Result<Option<NullBuffer>> {
        if !self.source.may_lack_starts() {
            return Ok(None);
        }
        let traces = self.ints(Column::TraceStart)?.values();
        let offsets = self.ints(Column::StartOffset)?.values();
        let has_start = |row: usize| traces[row].wrapping_add(offsets[row]) != 0;
        let known = NullBuffer::new(BooleanBuffer::collect_bool(self.rows, has_start));
        Ok((known.null_count() > 0).then_some(known))
    }

    /// Returns the `offsets` of all events, with nulls for the events of spans without a start.
    fn times_since_start(&self, offsets: &Int64Array) -> Result<Int64Array> {
        let Some(has_start) = self.has_start()? else { return Ok(offsets.clone()) };
        let mut is_known = vec![true; offsets.len()];
        for row in (0..self.rows).filter(|&row| has_start.is_null(row)) {
            is_known[entries_of(self.event_list.as_ref(), row)].fill(false);
        }
        Ok(Int64Array::new(offsets.values().clone(), Some(is_known.into())))
    }

    /// Returns the duration of each span. It is null for a span without a start, and for a span that
    /// ends before it starts, such as one without an end. Cost: nothing if the statistics exclude
    /// such spans.
    fn durations(&self) -> Result<Int64Array> {
        let durations = self.ints(Column::Duration)?;
        // Rows that were not loaded are null, which lets comparisons skip them.
        let has_start = NullBuffer::union(self.has_start()?.as_ref(), durations.nulls());
        let least = self.source.int_range(self.group, Column::Duration).map(|range| *range.start());
        // The sign bit of all numbers combined is set if one of them is negative.
        if least.is_some_and(|least| least >= 0)
            || durations.values().iter().fold(0, |all, nanos| all | nanos) >= 0
        {
            return Ok(Int64Array::new(durations.values().clone(), has_start));
        }
        let has_end: NullBuffer = durations.values().iter().map(|&nanos| nanos >= 0).collect();
        let is_known = NullBuffer::union(has_start.as_ref(), Some(&has_end));
        Ok(Int64Array::new(durations.values().clone(), is_known))
    }

    /// Checks that the frame has whole traces. Fields that look at other spans of a trace need
    /// this. Errors: `Internal`.
    fn check_whole(&self) -> Result<()> {
        match self.taken_over {
            None => Ok(()),
            Some(_) => {
                Err(Error::internal("a trace-level field was requested for a partial trace"))
            }
        }
    }

    /// Returns the parent id that each span was sent with, or 0 for none. Errors: those of
    /// [`Frame::column`].
    pub fn parent_ids(&self) -> Result<Vec<i64>> {
        self.check_whole()?;
        let (ids, absent, distance) = (
            self.ints(Column::SpanId)?,
            self.ints(Column::ParentSpanId)?,
            self.small_ints(Column::ParentDistance)?,
        );
        let parent = |row: usize| match distance.value(row) {
            distance if distance > 0 => ids.value(row - distance as usize),
            _ if absent.is_valid(row) => absent.value(row),
            _ => 0,
        };
        Ok((0..self.rows).map(parent).collect())
    }

    /// Returns the spans whose `nestedSetParent` is -1, without numbering the others. Errors: those
    /// of [`Frame::vector`].
    pub(crate) fn roots(&self) -> Result<BooleanBuffer> {
        self.check_whole()?;
        let distances: &[i32] = self.small_ints(Column::ParentDistance)?.values();
        // Only a span whose parent is not in the trace has a value here.
        let Some(orphans) = self.ints(Column::ParentSpanId)?.nulls() else {
            return Ok(BooleanBuffer::new_unset(self.rows));
        };
        let tops = BooleanBuffer::collect_bool(distances.len(), |row| distances[row] <= 0);
        Ok(&tops & &!orphans.inner())
    }

    /// Returns true if all of `rows` are [roots](Self::roots).
    fn are_roots(&self, rows: &[u32]) -> Result<bool> {
        let (distances, absent) =
            (self.small_ints(Column::ParentDistance)?, self.ints(Column::ParentSpanId)?);
        Ok(rows.iter().all(|&it| distances.value(it as usize) <= 0 && absent.is_null(it as usize)))
    }

    fn child_counts(&self) -> Result<Vector> {
        self.check_whole()?;
        let mut counts = vec![0i64; self.rows];
        for (row, &distance) in self.small_ints(Column::ParentDistance)?.values().iter().enumerate()
        {
            if distance > 0 {
                counts[row - distance as usize] += 1;
            }
        }
        Ok(Vector::Typed(Typed::Int(counts.into())))
    }

    /// Computes nested-set numbers from the order of the rows, which is pre-order. In a trace, the
    /// span at position `p` and depth `d` has the left number `2p + 1 - d`. The parent number is
    /// the left number of the parent. It is -1 for a root, and 0 if the parent is not in the trace.
    fn nested_set(&self, intrinsic: Intrinsic) -> Result<Vector> {
        self.check_whole()?;
        let distance = self.small_ints(Column::ParentDistance)?.values();
        let absent = self.ints(Column::ParentSpanId)?;
        let (mut out, mut first) = (Vec::<i64>::with_capacity(self.rows), 0);
        for (row, &distance) in distance.iter().enumerate() {
            if distance < 0 {
                first = row;
            }
            let left = match distance {
                1.. => out[row - distance as usize] + 2 * i64::from(distance) - 1,
                _ => 2 * (row - first) as i64 + 1,
            };
            out.push(left);
        }
        match intrinsic {
            Intrinsic::NestedSetLeft => {}
            Intrinsic::NestedSetRight => {
                let below = self.small_ints(Column::Descendants)?.values();
                for (number, &below) in out.iter_mut().zip(below.iter()) {
                    *number += 2 * i64::from(below) + 1;
                }
            }
            _ => {
                for (row, (number, &distance)) in out.iter_mut().zip(distance.iter()).enumerate() {
                    *number = match distance {
                        1.. => *number - 2 * i64::from(distance) + 1,
                        _ if absent.is_valid(row) => 0,
                        _ => -1,
                    };
                }
            }
        }
        Ok(Vector::Typed(Typed::Int(out.into())))
    }

    fn link_ids(&self, intrinsic: Intrinsic) -> Result<Vector> {
        let Some((_, items)) = self.links()? else { return Ok(Vector::Const(Value::Nil, 0)) };
        let ints = |name| skein_spans::read::ints(&items, name);
        if intrinsic == Intrinsic::LinkSpanId {
            return Ok(texts_of(
                ints("span_id")?.values().iter().map(|&id| SpanId::from_i64(id).to_string()),
            ));
        }
        let (high, low) = (ints("trace_id_high")?, ints("trace_id_low")?);
        Ok(texts_of(
            high.values()
                .iter()
                .zip(low.values())
                .map(|(&high, &low)| TraceId::from_halves(high, low).to_short_hex()),
        ))
    }

    /// Returns the loaded lists of events or of links, by `level`. None if the source has none.
    pub(crate) fn list_of(&self, level: FieldLevel) -> Result<Option<ListArray>> {
        Ok(match level {
            FieldLevel::Span => None,
            FieldLevel::Event => self.event_list.clone(),
            FieldLevel::Link => self.links()?.map(|(list, _)| list),
        })
    }

    /// Returns all combinations of an event and a link for each span in `active`. None is always
    /// one of the choices. If `events` is false, None is the only choice for the event. The same is
    /// true for `links`. Rows ascend.
    pub fn bindings(&self, active: &BooleanBuffer, events: bool, links: bool) -> Result<Bindings> {
        let link_list = if links { self.links()?.map(|(list, _)| list) } else { None };
        let event_list = if events { self.event_list.as_ref() } else { None };
        let (mut spans, mut chosen_events, mut chosen_links) = (Vec::new(), Vec::new(), Vec::new());
        for row in active.set_indices() {
            let choices = |range: Range<usize>| range.map(|at| Some(at as u32)).chain([None]);
            for event in choices(entries_of(event_list, row)) {
                for link in choices(entries_of(link_list.as_ref(), row)) {
                    spans.push(row as u32);
                    chosen_events.push(event);
                    chosen_links.push(link);
                }
            }
        }
        Ok(Bindings {
            spans: spans.into(),
            events: chosen_events.into(),
            links: chosen_links.into(),
        })
    }
}

/// Combinations of a span with one of its events or none, and one of its links or none. The lists
/// have one entry per combination: the row of the span, and the positions of the event and of the
/// link among all those of the frame.
#[derive(Debug)]
#[allow(missing_docs)]
pub struct Bindings {
    pub spans: UInt32Array,
    pub events: UInt32Array,
    pub links: UInt32Array,
}

/// Returns the range of a row's entries in a list, or an empty range if there is no list.
fn entries_of(list: Option<&ListArray>, row: usize) -> Range<usize> {
    list.map_or(0..0, |list| entries(list, row))
}

/// Adds the keys of the `KeyValue`s in field `number` of the messages in `rows`. Errors: `Data`.
fn note_keys_of(
    keys: &mut BTreeSet<Box<str>>,
    messages: &ArrayRef,
    rows: &[usize],
    number: u32,
) -> Result<()> {
    let messages: &BinaryArray = messages
        .as_binary_opt()
        .ok_or_else(|| Error::data("an attribute column does not contain encoded messages"))?;
    for &row in rows.iter().filter(|&&row| messages.is_valid(row)) {
        note_keys(keys, messages.value(row), number);
    }
    Ok(())
}

fn first_of(mut vectors: Vec<Vector>, length: usize) -> Vector {
    vectors.retain(|vector| !matches!(vector, Vector::Const(Value::Nil, _)));
    match vectors.len() {
        0 => Vector::Const(Value::Nil, length),
        1 => vectors.swap_remove(0),
        _ => Vector::First(vectors),
    }
}

fn texts_of(texts: impl Iterator<Item = String>) -> Vector {
    Vector::Typed(Typed::Text(Texts::Plain(StringArray::from_iter_values(texts))))
}

/// Combines the values of an attribute from `columns`, which has one column per type, and from
/// `rest`, the column for all attributes that have no column of their own. If a key was sent more
/// than once, `rest` also has its further values.
fn with_rest(columns: Vec<Vector>, rest: Option<&ArrayRef>, key: &str, length: usize) -> Vector {
    let rest = rest.and_then(|rest| rest_values(rest, key, 1, &columns));
    first_of(rest.into_iter().chain(columns).collect(), length)
}

/// Returns the values of `key` among the `KeyValue`s in field `number` of each message. If one of
/// `columns` also has a value in a row, this value comes first. Returns None if no message has the
/// key. Cost: one search for the text of the key in all messages. Only messages that contain it are
/// parsed.
fn rest_values(array: &ArrayRef, key: &str, number: u32, columns: &[Vector]) -> Option<Vector> {
    let messages: &BinaryArray = array.as_binary_opt()?;
    let (mut rows, mut values) = (Vec::new(), Vec::new());
    for row in rows_with_text(messages, key.as_bytes()) {
        let found = values_of_key(messages.value(row), key, number);
        if !found.is_empty() {
            let first =
                columns.iter().map(|column| column.get(row)).find(|value| *value != Value::Nil);
            rows.push(row);
            values.push(Value::of_key(first.into_iter().chain(found).collect()));
        }
    }
    if rows.is_empty() {
        return None;
    }
    let (mut keys, mut is_present) =
        (vec![0; messages.len()], BooleanBufferBuilder::new(messages.len()));
    is_present.append_n(messages.len(), false);
    for (at, row) in rows.into_iter().enumerate() {
        keys[row] = at as i32;
        is_present.set_bit(row, true);
    }
    let keys = Int32Array::new(keys.into(), Some(NullBuffer::new(is_present.finish())));
    Some(Vector::Indexed(keys, values.into()))
}

/// Returns the rows of `messages` that contain `text`, in ascending order.
fn rows_with_text(messages: &BinaryArray, text: &[u8]) -> Vec<usize> {
    let offsets = messages.value_offsets();
    let (first, last) = (offsets[0] as usize, offsets[messages.len()] as usize);
    let bytes = &messages.value_data()[first..last];
    let finder = memchr::memmem::Finder::new(text);
    let (mut rows, mut from) = (Vec::new(), 0);
    while let Some(at) = bytes.get(from..).and_then(|rest| finder.find(rest)) {
        let at = (first + from + at) as i32;
        // Find the row that has the text. Empty rows begin at the same byte as the row after them,
        // so take the last row that begins at or before the text.
        let row = offsets.partition_point(|&start| start <= at) - 1;
        if row == messages.len() {
            break;
        }
        let end = offsets[row + 1];
        if messages.is_valid(row) && at as usize + text.len() <= end as usize {
            rows.push(row);
        }
        from = end as usize - first;
    }
    rows
}

/// Returns the values of `key` in one message. Leaves out values of types that TraceQL does not
/// have, such as bytes.
fn values_of_key(message: &[u8], key: &str, number: u32) -> Vec<Value> {
    let (mut values, mut fields) = (Vec::new(), Fields::new(message));
    while let Ok(Some((at, field))) = fields.next_field() {
        if at == number
            && let Ok(pair) = field.bytes().and_then(KeyValue::parse)
            && pair.key == key.as_bytes()
        {
            values.extend(pair.value.map(value_of_any).filter(|value| *value != Value::Nil));
        }
    }
    values
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_text_is_found_in_its_own_rows_only() {
        let messages = [Some("xkey"), None, Some(""), Some("key key"), Some("ke"), Some("y"), None];
        let array = BinaryArray::from_iter(messages);
        assert_eq!(rows_with_text(&array, b"key"), [0, 3]);
        assert_eq!(rows_with_text(&array.slice(1, 6), b"key"), [2]);
        assert_eq!(rows_with_text(&array, b""), [0, 3, 4, 5], "rows without a message have none");
        assert_eq!(rows_with_text(&array.slice(1, 2), b"key"), [0; 0]);
    }
}
