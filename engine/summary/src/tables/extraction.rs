//! Adds up the spans of a frame to rows. Values come from [`Frame::vector`] and the resource table, as
//! in a scan.
//!
//! This is the only work per span in building tables. The rows of one frame fit the processor's
//! caches, unlike those of a whole chunk.

use std::sync::Arc;

use arrow::{
    array::{Array, Int32Array},
    buffer::{BooleanBuffer, NullBuffer},
};
use hashbrown::{HashMap, hash_map::Entry};
use skein_base::error::{Error, Result};
use skein_catalog::ranges::Ranges;
use skein_eval::{ColumnNeeds, Frame, vector::Vector};
use skein_series::{observe::ExampleSpan, traces::FrameTraces};
use skein_source::SourceRef;
use skein_spans::{
    read::{Texts, Typed},
    schema::Column,
    value::Value,
};
use skein_traceql::{AttributeScope, CompareOp, FieldRef, Intrinsic};

use super::{
    SECOND_NANOS,
    chunk::{Chunk, Labels, Row},
    classes::{band_of, class_of},
    layout::{DimensionSet, KIND, NAME, OPERATION_KEYS, PARENT, RESOURCE, SPAN, STATUS},
    second_of,
};

/// A frame has no rows for the instance tables if its resources times their keys are more.
const RESOURCE_VALUES_MAX: usize = 1 << 19;
/// Few keys have more labels.
const USUAL_LABELS_MAX: usize = 24;
/// In place of the number of a label: the span lacks the dimension.
const NO_LABEL: u32 = u32::MAX;
/// In place of a kind or a status that is null.
pub(super) const NO_CODE: i8 = i8::MAX;

fn span_field(key: &str) -> FieldRef {
    FieldRef::Attribute { scope: AttributeScope::Span, name: key.to_owned() }
}

pub(super) fn service_field() -> FieldRef {
    FieldRef::Attribute { scope: AttributeScope::Resource, name: "service.name".to_owned() }
}

/// Returns the columns with the times, service, name, kind and status of spans, and their parents.
pub fn name_needs(source: &SourceRef) -> ColumnNeeds {
    use Intrinsic::{Duration, Kind, Name, NestedSetParent, Status};
    let mut needs = ColumnNeeds::default();
    FrameTraces::add_needs(&mut needs, source);
    needs.add(Column::StartOffset);
    needs.add_field(&service_field(), source);
    for intrinsic in [Name, Kind, Status, NestedSetParent, Duration] {
        needs.add_field(&FieldRef::Intrinsic(intrinsic), source);
    }
    needs
}

/// Returns the columns from which tables are counted. `custom` are the tenant's own attributes.
pub fn table_needs(source: &SourceRef, custom: &[String]) -> ColumnNeeds {
    let mut needs = name_needs(source);
    needs.add(Column::Resource);
    OPERATION_KEYS.iter().for_each(|key| needs.add_field(&span_field(key), source));
    custom.iter().for_each(|key| needs.add_field(&span_field(key), source));
    needs
}

pub(super) fn starts_of(frame: &Frame) -> Result<Vec<u64>> {
    let offsets = frame.ints(Column::StartOffset)?.values();
    let mut starts = Vec::with_capacity(frame.len());
    for (start, rows) in FrameTraces::of(frame)?.iter() {
        starts.extend(offsets[rows].iter().map(|&offset| start.wrapping_add(offset) as u64));
    }
    Ok(starts)
}

/// Returns the rows of `frame` that start in `seconds`. `frame` must be a whole row group with
/// `StartOffset` and the columns of [`FrameTraces::add_needs`]. Errors: `Data`, `Internal`.
pub fn rows_starting_in(frame: &Frame, seconds: &Ranges) -> Result<BooleanBuffer> {
    let starts = starts_of(frame)?;
    Ok(BooleanBuffer::collect_bool(frame.len(), |row| seconds.contains(second_of(starts[row]))))
}

/// Returns the rows of the root spans.
pub(super) fn roots_of(frame: &Frame) -> Result<BooleanBuffer> {
    let parents = frame.vector(&FieldRef::Intrinsic(Intrinsic::NestedSetParent))?;
    Ok(parents.compare(CompareOp::Lt, &Value::Int(0)))
}

/// Numbers lists of labels without allocating per span. Node 0 is the empty list.
#[derive(Default)]
struct Trie {
    /// The parent and the last label of node 1 and all later ones.
    nodes: Vec<(u32, u32)>,
    children: HashMap<(u32, u32), u32>,
}

impl Trie {
    /// Appends each label to the list at its position in `lists`.
    fn extend(&mut self, lists: &mut [u32], labels: &[(usize, u32)]) {
        for &(at, label) in labels.iter().filter(|it| it.1 != NO_LABEL) {
            let node = (lists[at], label);
            lists[at] = *self.children.entry(node).or_insert_with(|| {
                self.nodes.push(node);
                self.nodes.len() as u32
            });
        }
    }

    fn labels_of(&self, mut node: u32) -> Vec<u32> {
        let mut labels = Vec::with_capacity(USUAL_LABELS_MAX);
        while node > 0 {
            let (parent, label) = self.nodes[node as usize - 1];
            labels.push(label);
            node = parent;
        }
        labels
    }
}

/// The fields that every set of dimensions depends on. Many spans share them, so their labels are
/// looked up once per group.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
struct SpanGroup {
    resource: u32,
    parent: i8,
    kind: i8,
    status: i8,
}

/// The facts about a span that are the same in all tables.
#[derive(Clone, Copy)]
struct Span {
    /// The row in the frame.
    row: usize,
    /// The position in `Extraction::groups`.
    group: u32,
    class: u8,
    start_unix_nano: u64,
    /// Negative if the span has no duration.
    duration_nanos: i64,
}

/// Some spans of a frame.
pub(super) struct Extraction<'a> {
    frame: &'a Frame,
    /// The rows of the spans in the frame.
    chosen: BooleanBuffer,
    spans: Vec<Span>,
    groups: Vec<SpanGroup>,
    labels: Labels,
    /// By dimension, the position and the label of each used resource. All sets share some dimensions.
    resource_labels: HashMap<Arc<str>, Vec<(usize, u32)>>,
}

impl<'a> Extraction<'a> {
    /// `frame` must be a whole row group with the columns of [`table_needs`].
    pub(super) fn new(frame: &'a Frame, rows: &BooleanBuffer) -> Result<Self> {
        let Vector::Duration(durations) =
            frame.vector(&FieldRef::Intrinsic(Intrinsic::Duration))?
        else {
            return Err(Error::internal("the duration column has an unexpected type"));
        };
        let (starts, roots) = (starts_of(frame)?, roots_of(frame)?);
        let resources = frame.small_ints(Column::Resource)?.values();
        let (kinds, statuses) =
            (frame.small_ints(Column::Kind)?, frame.small_ints(Column::StatusCode)?);
        let (mut groups, mut numbers) = (Vec::<SpanGroup>::new(), HashMap::<SpanGroup, u32>::new());
        let mut spans = Vec::with_capacity(rows.count_set_bits());
        for row in rows.set_indices() {
            let fields = SpanGroup {
                resource: resources[row] as u32,
                parent: -i8::from(roots.value(row)),
                kind: code_of(kinds, row, 5),
                status: code_of(statuses, row, 2),
            };
            let group = *numbers.entry(fields).or_insert_with(|| {
                groups.push(fields);
                groups.len() as u32 - 1
            });
            let duration_nanos = if durations.is_valid(row) { durations.value(row) } else { -1 };
            let class = class_of(duration_nanos);
            spans.push(Span { row, group, class, start_unix_nano: starts[row], duration_nanos });
        }
        Ok(Self {
            frame,
            chosen: rows.clone(),
            spans,
            groups,
            labels: Labels::default(),
            resource_labels: HashMap::new(),
        })
    }

    /// Makes [`rows`](Self::rows) keep values of any length.
    pub(super) fn keep_long_values(&mut self) {
        self.labels.keeps_long_values = true;
    }

    pub(super) fn len(&self) -> usize {
        self.spans.len()
    }

    /// Returns the second in which the median span starts, and the spans per second around it. Late and
    /// long spans affect neither. Returns None without spans.
    pub(super) fn median_and_rate(&self) -> Option<(u64, f64)> {
        const STRIDE: usize = 16;
        let mut starts: Vec<u64> =
            self.spans.iter().step_by(STRIDE).map(|it| it.start_unix_nano).collect();
        starts.sort_unstable();
        let quartile = |number: usize| starts.get(starts.len() * number / 4).copied();
        let seconds = (quartile(3)? - quartile(1)?) as f64 / SECOND_NANOS as f64;
        Some((second_of(quartile(2)?), self.len() as f64 / 2.0 / seconds))
    }

    /// Returns the seconds in which the spans start.
    pub(super) fn seconds(&self) -> Ranges {
        let mut seconds: Vec<u64> =
            self.spans.iter().map(|it| second_of(it.start_unix_nano)).collect();
        seconds.dedup();
        Ranges::of(seconds)
    }

    /// Returns the rows for a set of dimensions at a resolution, in the order of their first spans.
    /// Returns None if there are too many resource attributes.
    pub(super) fn rows(
        &mut self,
        set: DimensionSet,
        slot_seconds: u64,
        custom: &[String],
    ) -> Result<Option<Chunk>> {
        let (frame, mut trie) = (self.frame, Trie::default());
        let Some(mut by_group) = self.of_resources(set, custom, &mut trie) else { return Ok(None) };
        trie.extend(&mut by_group, &self.of_groups(PARENT, |group| group.parent));
        trie.extend(&mut by_group, &self.of_groups(KIND, |group| group.kind));
        trie.extend(&mut by_group, &self.of_groups(STATUS, |group| group.status));
        let mut lists = vec![0_u32; frame.len()];
        for span in &self.spans {
            lists[span.row] = by_group[span.group as usize];
        }
        if set.has(NAME, custom) {
            let names = frame.vector(&FieldRef::Intrinsic(Intrinsic::Name))?;
            trie.extend(&mut lists, &self.of_vector(NAME, &names));
        }
        for key in set.span_keys(custom) {
            let vector = frame.vector(&span_field(key))?;
            if !matches!(vector, Vector::Const(Value::Nil, _)) {
                trie.extend(&mut lists, &self.of_vector(&format!("{SPAN}{key}"), &vector));
            }
        }
        let is_counted =
            |span: &&Span| set != DimensionSet::Root || self.groups[span.group as usize].parent < 0;
        self.chunk_of(self.spans.iter().filter(is_counted).copied(), &trie, &lists, slot_seconds)
            .map(Some)
    }

    /// `lists` has a node of `trie` for each row of the frame.
    fn chunk_of(
        &self,
        spans: impl Iterator<Item = Span>,
        trie: &Trie,
        lists: &[u32],
        slot_seconds: u64,
    ) -> Result<Chunk> {
        let traces = FrameTraces::of(self.frame)?;
        let mut chunk = Chunk { labels: self.labels.list.clone(), ..Chunk::default() };
        // For each node its key, and a bit for each band that has an exemplar.
        let mut known: Vec<Option<(u32, u64)>> = vec![None; trie.nodes.len() + 1];
        let mut places: HashMap<(u64, u32, u8, bool), u32> =
            HashMap::with_capacity(self.spans.len() / 8);
        let mut slot = 0..slot_seconds;
        for Span { row, class, start_unix_nano, duration_nanos, .. } in spans {
            let (node, second) = (lists[row], second_of(start_unix_nano));
            // Neighbouring spans usually share a slot, and a division is slow.
            if !slot.contains(&second) {
                let first = second - second % slot_seconds;
                slot = first..first + slot_seconds;
            }
            let is_at_end = start_unix_nano.is_multiple_of(SECOND_NANOS) && second + 1 == slot.end;
            let nanos = duration_nanos.max(0) as u64;
            let single = Row {
                key: 0,
                class,
                second: slot.start,
                exact_offset: if is_at_end { slot_seconds as u16 } else { 0 },
                count: 1,
                min_nanos: nanos,
                max_nanos: nanos,
                sum_nanos: nanos.into(),
                spread: 0,
            };
            match places.entry((slot.start, node, class, is_at_end)) {
                Entry::Occupied(place) => {
                    chunk.spreads.add(&mut chunk.rows[*place.get() as usize], &single, None);
                    // A class lies within one band, so the band has its exemplar already.
                    continue;
                }
                Entry::Vacant(place) => {
                    place.insert(chunk.rows.len() as u32);
                }
            }
            let (key, bands) = known[node as usize].get_or_insert_with(|| {
                chunk.keys.push(trie.labels_of(node));
                (chunk.keys.len() as u32 - 1, 0)
            });
            chunk.rows.push(Row { key: *key, ..single });
            let band = 1_u64 << band_of(duration_nanos);
            if *bands & band == 0 {
                *bands |= band;
                let (trace, trace_start_unix_nano) = traces.of_row(row);
                let span =
                    ExampleSpan { trace, trace_start_unix_nano, start_unix_nano, duration_nanos };
                chunk.exemplars.push((*key, span));
            }
        }
        Ok(chunk)
    }

    /// Returns for each group the list of its resource's labels in `set`.
    fn of_resources(
        &mut self,
        set: DimensionSet,
        custom: &[String],
        trie: &mut Trie,
    ) -> Option<Vec<u32>> {
        let frame = self.frame;
        let table = frame.source().resources();
        let mut used: Vec<u32> = self.groups.iter().map(|group| group.resource).collect();
        used.sort_unstable();
        used.dedup();
        if set == DimensionSet::Instance && used.len() * table.keys().len() > RESOURCE_VALUES_MAX {
            return None;
        }
        let mut lists = vec![0_u32; used.len()];
        for key in table.keys() {
            let dimension: Arc<str> = format!("{RESOURCE}{key}").into();
            if set.has(&dimension, custom) {
                let labels =
                    self.resource_labels.entry(dimension).or_insert_with_key(|dimension| {
                        let values = table.values_at(key, &used);
                        values
                            .iter()
                            .map(|it| number_of(&mut self.labels, dimension, it))
                            .enumerate()
                            .collect()
                    });
                trie.extend(&mut lists, labels);
            }
        }
        let list_of = |group: &SpanGroup| lists[used.partition_point(|&id| id < group.resource)];
        Some(self.groups.iter().map(list_of).collect())
    }

    /// Returns the positions of groups, each with the label of its `code`.
    fn of_groups(&mut self, dimension: &str, code: impl Fn(&SpanGroup) -> i8) -> Vec<(usize, u32)> {
        let dimension: Arc<str> = dimension.into();
        let (mut known, mut labels) = (HashMap::<i8, u32>::new(), Vec::new());
        for (at, code) in self.groups.iter().map(code).enumerate().filter(|it| it.1 != NO_CODE) {
            let look_up = || number_of(&mut self.labels, &dimension, &Value::Int(i64::from(code)));
            labels.push((at, *known.entry(code).or_insert_with(look_up)));
        }
        labels
    }

    /// Returns rows of the frame, each once and with its label. Most spans lack a given attribute, and
    /// their rows may be left out.
    fn of_vector(&mut self, dimension: &str, vector: &Vector) -> Vec<(usize, u32)> {
        match vector {
            Vector::Typed(Typed::Int(numbers)) => {
                let valid = numbers.nulls().map(NullBuffer::inner);
                self.by_code(dimension, vector, valid, |row| numbers.value(row))
            }
            Vector::Typed(Typed::Text(Texts::Dictionary(texts, _)))
            | Vector::Text(Texts::Dictionary(texts, _), _) => {
                let keys = texts.keys();
                let valid = keys.nulls().map(NullBuffer::inner);
                self.by_code(dimension, vector, valid, |row| i64::from(keys.value(row)))
            }
            Vector::First(vectors) => {
                let (mut first, mut has_label) = (Vec::new(), vec![false; self.frame.len()]);
                for vector in vectors {
                    for (row, label) in self.of_vector(dimension, vector) {
                        if label != NO_LABEL && !has_label[row] {
                            has_label[row] = true;
                            first.push((row, label));
                        }
                    }
                }
                first
            }
            _ => self.by_code(dimension, vector, Some(&vector.exists()), |row| row as i64),
        }
    }

    /// Returns rows with their labels. The `valid` rows with the same `code` must have the same value,
    /// and so must all other rows. None means that all rows are valid.
    fn by_code(
        &mut self,
        dimension: &str,
        vector: &Vector,
        valid: Option<&BooleanBuffer>,
        code: impl Fn(usize) -> i64,
    ) -> Vec<(usize, u32)> {
        let dimension: Arc<str> = dimension.into();
        let coded: BooleanBuffer = match valid {
            Some(valid) => &self.chosen & valid,
            None => self.chosen.clone(),
        };
        let mut known = HashMap::<i64, u32>::new();
        let mut labels: Vec<(usize, u32)> = Vec::with_capacity(coded.count_set_bits());
        for row in coded.set_indices() {
            let look_up = || number_of(&mut self.labels, &dimension, &vector.get(row));
            labels.push((row, *known.entry(code(row)).or_insert_with(look_up)));
        }
        // In an intrinsic, null stands for the empty text.
        let nulls: BooleanBuffer = &self.chosen ^ &coded;
        let value = nulls.set_indices().next().map_or(Value::Nil, |row| vector.get(row));
        let label = number_of(&mut self.labels, &dimension, &value);
        if label != NO_LABEL {
            labels.extend(nulls.set_indices().map(|row| (row, label)));
        }
        labels
    }
}

/// Returns a kind or a status. Queries read numbers that OTLP does not define as 0.
#[inline]
pub(super) fn code_of(codes: &Int32Array, row: usize, last: i32) -> i8 {
    match codes.value(row) {
        _ if codes.is_null(row) => NO_CODE,
        code if (0..=last).contains(&code) => code as i8,
        _ => 0,
    }
}

fn number_of(labels: &mut Labels, dimension: &Arc<str>, value: &Value) -> u32 {
    match value {
        Value::Nil => NO_LABEL,
        value => labels.number_of_value(dimension, value),
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use std::collections::{BTreeMap, BTreeSet};

    use skein_testkit::random::Random;

    use super::*;
    use crate::{
        random_blocks::{KEYS, frames_of, random_block},
        tables::chunk::Label,
    };

    /// Spans by their minute, and by the labels of their name and their attributes.
    type Counts = BTreeMap<(u64, BTreeSet<Label>), u64>;

    fn counts_of(chunk: &Chunk) -> Counts {
        let mut counts = Counts::new();
        for row in &chunk.rows {
            let key = &chunk.keys[row.key as usize];
            let mut labels: BTreeSet<Label> =
                key.iter().map(|&at| chunk.labels[at as usize].clone()).collect();
            labels.retain(|it| it.dimension.starts_with(SPAN) || &*it.dimension == NAME);
            *counts.entry((row.second, labels)).or_default() += row.count;
        }
        counts
    }

    fn counted_singly(
        frame: &Frame,
        rows: &BooleanBuffer,
        fields: &[(String, FieldRef)],
    ) -> Counts {
        let (starts, mut counts) = (starts_of(frame).unwrap(), Counts::new());
        for row in rows.set_indices() {
            let mut labels = BTreeSet::new();
            for (dimension, field) in fields {
                let value = frame.vector(field).unwrap().get(row);
                if !matches!(value, Value::Nil) {
                    labels.insert(Label::new(&Arc::from(dimension.as_str()), &value));
                }
            }
            *counts.entry((second_of(starts[row]) / 60 * 60, labels)).or_default() += 1;
        }
        counts
    }

    #[tokio::test]
    async fn rows_count_each_chosen_span_under_its_own_values() {
        let (mut random, custom) = (Random::new(1), KEYS.map(String::from));
        for _ in 0..60 {
            let block = random_block(&mut random, 115).await;
            for frame in frames_of(&block).await {
                let rows = BooleanBuffer::collect_bool(frame.len(), |_| !random.one_in(4));
                let mut spans = Extraction::new(&frame, &rows).unwrap();
                for set in [DimensionSet::Service, DimensionSet::Operation, DimensionSet::Custom] {
                    let keys = set.span_keys(&custom).into_iter();
                    let mut fields: Vec<(String, FieldRef)> =
                        keys.map(|key| (format!("{SPAN}{key}"), span_field(key))).collect();
                    if set == DimensionSet::Operation {
                        fields.push((NAME.to_owned(), FieldRef::Intrinsic(Intrinsic::Name)));
                    }
                    let chunk = spans.rows(set, 60, &custom).unwrap().unwrap();
                    assert_eq!(counts_of(&chunk), counted_singly(&frame, &rows, &fields));
                }
            }
        }
    }
}
