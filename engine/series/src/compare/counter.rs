//! Counts the values of the compared spans, attribute by attribute. Where possible, the values
//! become small numbers first, their **codes**, and spans are counted by code and **slot**. A slot
//! is an interval in one of the two groups of spans, selected or not. So a series is looked up once
//! per value and not once per span.

use std::{
    borrow::Cow,
    hash::{Hash, Hasher},
};

use arrow::{
    array::{Array, Int32Array, Int64Array, StringViewArray},
    buffer::BooleanBuffer,
};
use hashbrown::{HashMap, hash_map::Entry};
use prost::Message;
use skein_base::error::{Error, Result};
use skein_eval::{
    Frame,
    vector::{Vector, kind_of, status_of},
};
use skein_spans::{
    otlp::wire::{AnyValue, Fields, KeyValue, write_bytes_field},
    pool::utf8,
    read::{Texts, Typed},
    schema::Column,
    shared::SharedSnapshot,
    value::{Value, value_of_any},
};
use skein_traceql::{AttributeScope, FieldRef, Intrinsic};

use super::{
    fields::{INTRINSICS, NESTED_INTRINSICS, TREE_INTRINSICS, span_attributes},
    labels::{counts_of, labels_of_attribute},
    listed::ListedAttribute,
};
use crate::{
    chosen::Chosen, estimate::Weight, partial::Partial, value_counts::SERIES_PER_ATTRIBUTE_MAX,
};

/// The most cells of the table in which [`Counter::tally`] counts spans, in total and per span. If
/// there would be more, it sorts the spans instead.
const TABLE_MAX: usize = 1 << 20;
const TABLE_PER_ROW_MAX: usize = 8;

/// The memory per row for its slot, the code of its value, and whether it is chosen.
pub const SLOT_BYTES: usize = 2 * size_of::<u32>() + 1;
/// If the largest and the smallest integer differ by less than this, the code of an integer is its
/// distance from the smallest one.
const CODES_OF_INTS_MAX: u64 = 1 << 12;

/// The fields that are counted.
pub enum Counted {
    /// All.
    All,
    /// All, but those of trees only in these rows.
    TreesOf(BooleanBuffer),
    /// Only those of trees.
    OnlyTrees,
}

/// Adds the chosen spans of `frame`. `selected` has the group of each, and each stands for `weight`
/// spans. `listed` replaces the span attributes of the frame.
/// The caller must have reserved [`SLOT_BYTES`] for each row of the frame. Errors:
/// `Exhausted` for too many values, `Data`.
pub fn observe(
    partial: &mut Partial,
    frame: &Frame,
    chosen: &Chosen,
    selected: &[bool],
    listed: Option<&[ListedAttribute]>,
    counted: &Counted,
    weight: Weight,
) -> Result<()> {
    let mut counter = Counter::new(partial, frame, chosen, selected, weight);
    let rows = counter.rows.clone();
    if let Counted::TreesOf(whole) = counted {
        counter.rows = &rows & whole;
    }
    counter.count_intrinsics(&TREE_INTRINSICS)?;
    if matches!(counted, Counted::OnlyTrees) {
        return Ok(());
    }
    counter.rows = rows;
    counter.count_intrinsics(&INTRINSICS)?;
    counter.count_shared(Column::Resource, AttributeScope::Resource, frame.source().resources())?;
    counter.count_shared(
        Column::Scope,
        AttributeScope::Instrumentation,
        frame.source().scopes(),
    )?;
    counter.count_nested()?;
    if let Some(listed) = listed {
        return listed.iter().try_for_each(|it| counter.count_listed(it));
    }
    counter.count_span_attributes()?;
    counter.count_rest()
}

/// Counts the chosen spans of one frame, attribute by attribute.
struct Counter<'a> {
    partial: &'a mut Partial,
    frame: &'a Frame,
    rows: BooleanBuffer,
    /// For each row, the group times `width` plus the distance of its interval from `first`. Rows
    /// that are not chosen have no useful value.
    slots: Vec<u32>,
    first: u32,
    /// The number of intervals from the first to the last one with a chosen row.
    width: u32,
    /// The weight of each span.
    weight: Weight,
    /// The value that is being counted, as an `AnyValue` message.
    value: Vec<u8>,
}

/// The length of the longest text that a string view contains itself.
const INLINE_MAX: usize = 12;

/// A text with its string view. To see that two texts differ, it is mostly enough to compare their
/// views, without reading the texts.
#[derive(Debug, Clone, Copy)]
struct Viewed<'a> {
    view: u128,
    text: &'a str,
}

impl<'a> Viewed<'a> {
    fn of(texts: &'a StringViewArray, row: usize) -> Self {
        Self { view: texts.views()[row], text: texts.value(row) }
    }

    /// Returns true if the view contains the whole text.
    fn is_inline(&self) -> bool {
        self.text.len() <= INLINE_MAX
    }
}

impl PartialEq for Viewed<'_> {
    fn eq(&self, other: &Self) -> bool {
        // The lower half of the view has the length and the first four bytes.
        if self.is_inline() {
            self.view == other.view
        } else {
            self.view as u64 == other.view as u64 && self.text == other.text
        }
    }
}

impl Eq for Viewed<'_> {}

impl Hash for Viewed<'_> {
    fn hash<H: Hasher>(&self, state: &mut H) {
        if self.is_inline() {
            state.write_u128(self.view)
        } else {
            state.write(self.text.as_bytes())
        }
    }
}

/// The code of a value, a slot, and the number of spans with this value in this slot.
type Tallied = (u32, u32, u64);

impl<'a> Counter<'a> {
    fn new(
        partial: &'a mut Partial,
        frame: &'a Frame,
        chosen: &Chosen,
        selected: &[bool],
        weight: Weight,
    ) -> Self {
        let (first, width) = chosen.range();
        let mut slots = vec![0; frame.len()];
        for ((&row, at), &selected) in chosen.rows.iter().zip(chosen.intervals()).zip(selected) {
            slots[row as usize] = u32::from(selected) * width as u32 + at - first;
        }
        Self {
            partial,
            frame,
            rows: chosen.bits(),
            slots,
            first,
            width: width as u32,
            weight,
            value: Vec::new(),
        }
    }

    /// Returns the position of the series that counts `field`. Errors: `Exhausted`.
    fn attribute(&mut self, field: &FieldRef) -> Result<usize> {
        self.partial.place(labels_of_attribute(field))
    }

    fn count_intrinsics(&mut self, intrinsics: &[Intrinsic]) -> Result<()> {
        for &intrinsic in intrinsics {
            let field = FieldRef::Intrinsic(intrinsic);
            self.count(&field, &self.frame.vector(&field)?)?;
        }
        Ok(())
    }

    fn count_span_attributes(&mut self) -> Result<()> {
        for attribute in span_attributes(self.frame.source()) {
            if let Some(present) = attribute.presence(self.frame) {
                self.count_present(&attribute.field, &present)?;
                continue;
            }
            match attribute.only_column() {
                Some(column) => {
                    let array = self.frame.column(Column::Attribute(column))?;
                    if array.null_count() < array.len() {
                        self.count(&attribute.field, &Vector::Typed(Typed::of(array)?))?;
                    }
                }
                None => self.count(&attribute.field, &self.frame.vector(&attribute.field)?)?,
            }
        }
        Ok(())
    }

    fn count_listed(&mut self, listed: &ListedAttribute) -> Result<()> {
        let attribute = self.attribute(&listed.field())?;
        let chosen = listed.spans.iter().filter(|it| self.rows.value(it.0 as usize));
        let mut cells: Vec<(u32, u32)> =
            chosen.map(|&(row, code)| (code, self.slots[row as usize])).collect();
        cells.sort_unstable();
        let tallied: Vec<Tallied> =
            cells.chunk_by(|a, b| a == b).map(|it| (it[0].0, it[0].1, it.len() as u64)).collect();
        let Some(values) = &listed.values else {
            self.value.clear();
            return self.add_value(attribute, &tallied);
        };
        if tallied.last().is_some_and(|it| it.0 as usize >= values.len()) {
            return Err(Error::data("a span table refers to a value that it does not have"));
        }
        self.add(attribute, &tallied, |out, code| write_value(out, &values[code]))
    }

    /// Counts the attributes of resources or scopes, which are the entries of `table`. To look at
    /// each attribute only once per entry, spans are first counted per entry. If a key occurs twice
    /// in an entry, the first value counts.
    fn count_shared(
        &mut self,
        column: Column,
        scope: AttributeScope,
        table: &SharedSnapshot,
    ) -> Result<()> {
        if (0..table.len()).all(|id| table.encoded_attributes(id).next().is_none()) {
            return Ok(());
        }
        let ids = self.frame.small_ints(column)?;
        let (rows, keys) = (self.valid(ids), ids.values());
        let tallied = self.tally(&rows, table.len(), |row| keys[row] as usize);
        // For each key: the number of its attribute, and the last entry for which it was counted.
        let mut known: HashMap<Cow<'_, str>, (usize, Option<u32>)> = HashMap::new();
        for of_entry in tallied.chunk_by(|a, b| a.0 == b.0) {
            let entry = of_entry[0].0;
            for (key, value) in table.encoded_attributes(entry as usize) {
                if !write_encoded(&mut self.value, value) {
                    continue;
                }
                let (attribute, last) = match known.entry(key) {
                    Entry::Occupied(known) => known.into_mut(),
                    Entry::Vacant(new) => {
                        let field = FieldRef::Attribute { scope, name: new.key().to_string() };
                        new.insert((self.attribute(&field)?, None))
                    }
                };
                if last.replace(entry) != Some(entry) {
                    self.add_value(*attribute, of_entry)?;
                }
            }
        }
        Ok(())
    }

    fn count_nested(&mut self) -> Result<()> {
        let (frame, rows) = (self.frame, self.rows.clone());
        for field in NESTED_INTRINSICS.map(FieldRef::Intrinsic) {
            let values = frame.nested_values(&field, &rows)?;
            if !values.is_empty() {
                self.count_rows(&field, &mut values.into_iter())?;
            }
        }
        for scope in [AttributeScope::Link, AttributeScope::Event] {
            frame.visit_nested_attributes(scope, &rows, |key, values| {
                self.count_rows(&FieldRef::Attribute { scope, name: key.to_owned() }, values)
            })?;
        }
        Ok(())
    }

    /// Counts the values of `field`, each of which comes with its row.
    fn count_rows(
        &mut self,
        field: &FieldRef,
        values: &mut dyn Iterator<Item = (u32, Value)>,
    ) -> Result<()> {
        let attribute = self.attribute(field)?;
        for (row, value) in values {
            if write_value(&mut self.value, &value) {
                self.add_row(attribute, row as usize)?;
            }
        }
        Ok(())
    }

    /// Counts span attributes whose key has no column. The other keys were counted by
    /// [`Counter::count_span_attributes`]. If a key occurs twice, the first value counts.
    fn count_rest(&mut self) -> Result<()> {
        let Some(messages) = self.frame.rest() else { return Ok(()) };
        let schema = self.frame.source().schema();
        let mut numbers: HashMap<&[u8], Option<usize>> = HashMap::new();
        // The last row in which each attribute was counted.
        let mut counted: Vec<usize> = Vec::new();
        for row in self.valid(messages).set_indices() {
            let mut fields = Fields::new(messages.value(row));
            while let Ok(Some((1, field))) = fields.next_field() {
                let Ok(pair) = field.bytes().and_then(KeyValue::parse) else { continue };
                let attribute = match numbers.entry(pair.key) {
                    Entry::Occupied(known) => *known.get(),
                    Entry::Vacant(new) => {
                        let name = String::from_utf8_lossy(pair.key).into_owned();
                        let has_column = schema.attribute_columns(&name).next().is_some();
                        let field = FieldRef::Attribute { scope: AttributeScope::Span, name };
                        *new.insert(if has_column { None } else { Some(self.attribute(&field)?) })
                    }
                };
                if let (Some(attribute), Some(value)) = (attribute, pair.value)
                    && counted.get(attribute) != Some(&row)
                    && write_encoded(&mut self.value, value)
                {
                    counted.resize(counted.len().max(attribute + 1), usize::MAX);
                    counted[attribute] = row;
                    self.add_row(attribute, row)?;
                }
            }
        }
        Ok(())
    }

    /// Counts the values of one attribute, one per row. Spans without the attribute do not count.
    fn count(&mut self, field: &FieldRef, vector: &Vector) -> Result<()> {
        if matches!(vector, Vector::Const(Value::Nil, _)) {
            return Ok(());
        }
        let attribute = self.attribute(field)?;
        if counts_of(self.partial, attribute)?.has_only_totals() {
            return self.add_total(attribute, &vector.exists());
        }
        match vector {
            Vector::Const(value, _) => {
                let tallied = self.tally(&self.rows, 1, |_| 0);
                self.add(attribute, &tallied, |out, _| write_value(out, value))
            }
            Vector::Indexed(keys, values) => {
                self.count_keys(attribute, keys, values.len(), |out, code| {
                    write_value(out, &values[code])
                })
            }
            Vector::Status(codes) => {
                let (rows, slice) = (self.valid(codes), codes.values());
                let tallied = self.tally(&rows, 3, |row| {
                    if matches!(slice[row], 0..3) { slice[row] as usize } else { 0 }
                });
                self.add(attribute, &tallied, |out, code| {
                    write_value(out, &Value::Status(status_of(code as i32)))
                })
            }
            Vector::Kind(codes) => {
                let (rows, slice) = (self.valid(codes), codes.values());
                let tallied = self.tally(&rows, 6, |row| {
                    if matches!(slice[row], 0..6) { slice[row] as usize } else { 0 }
                });
                self.add(attribute, &tallied, |out, code| {
                    write_value(out, &Value::Kind(kind_of(code as i32)))
                })
            }
            Vector::Typed(Typed::Text(Texts::Dictionary(dictionary, values))) => {
                self.count_keys(attribute, dictionary.keys(), values.len(), |out, code| {
                    write_text(out, values.value(code))
                })
            }
            // A null is the empty text here. It gets the code after the last value.
            Vector::Text(Texts::Dictionary(dictionary, values), _) => {
                let keys = dictionary.keys();
                let code = |row: usize| {
                    if keys.is_valid(row) { keys.value(row) as usize } else { values.len() }
                };
                let tallied = self.tally(&self.rows, values.len() + 1, code);
                self.add(attribute, &tallied, |out, code| {
                    write_text(out, if code < values.len() { values.value(code) } else { "" })
                })
            }
            Vector::Typed(Typed::Text(texts)) => {
                self.count_texts(attribute, &(&self.rows & &vector.exists()), texts)
            }
            Vector::Text(texts, _) => {
                let present = Vector::Typed(Typed::Text(texts.clone())).exists();
                self.count_texts(attribute, &(&self.rows & &present), texts)?;
                self.count_empty(attribute, &(&self.rows & &!&present))
            }
            Vector::Typed(Typed::Int(values)) => self.count_ints(attribute, values),
            Vector::Typed(Typed::Bool(values)) => {
                let tallied =
                    self.tally(&self.valid(values), 2, |row| usize::from(values.value(row)));
                self.add(attribute, &tallied, |out, code| write_value(out, &Value::Bool(code == 1)))
            }
            other => self.add_rows(attribute, &(&self.rows & &other.exists()), |out, row| {
                write_value(out, &other.get(row))
            }),
        }
    }

    /// Counts the spans that have an attribute with too many values.
    fn count_present(&mut self, field: &FieldRef, present: &BooleanBuffer) -> Result<()> {
        let attribute = self.attribute(field)?;
        debug_assert!(
            counts_of(self.partial, attribute)?.has_only_totals(),
            "the values of an attribute with few values were not read"
        );
        self.add_total(attribute, present)
    }

    /// Counts an attribute whose `keys` are positions in a table of `values` values. A null key
    /// means that the span lacks the attribute.
    fn count_keys(
        &mut self,
        attribute: usize,
        keys: &Int32Array,
        values: usize,
        write: impl Fn(&mut Vec<u8>, usize) -> bool,
    ) -> Result<()> {
        let slice = keys.values();
        let tallied = self.tally(&self.valid(keys), values, |row| slice[row] as usize);
        self.add(attribute, &tallied, write)
    }

    /// Counts integers. If their range is small, the code of an integer is its distance from the
    /// smallest one. Otherwise each distinct value gets the next free code.
    fn count_ints(&mut self, attribute: usize, values: &Int64Array) -> Result<()> {
        let (rows, slice) = (self.valid(values), values.values());
        let (mut least, mut most) = (i64::MAX, i64::MIN);
        rows.set_indices()
            .for_each(|row| (least, most) = (least.min(slice[row]), most.max(slice[row])));
        if least > most {
            return Ok(());
        }
        let range = most.abs_diff(least);
        if range >= CODES_OF_INTS_MAX {
            return self.count_values(
                attribute,
                &rows,
                |row| slice[row],
                |out, value| write_value(out, &Value::Int(value)),
            );
        }
        let tallied =
            self.tally(&rows, range as usize + 1, |row| slice[row].abs_diff(least) as usize);
        self.add(attribute, &tallied, |out, code| {
            write_value(out, &Value::Int(least + code as i64))
        })
    }

    /// Counts texts. All of `rows` must have one.
    fn count_texts(&mut self, attribute: usize, rows: &BooleanBuffer, texts: &Texts) -> Result<()> {
        match texts {
            Texts::View(texts) => self.count_values(
                attribute,
                rows,
                |row| Viewed::of(texts, row),
                |out, viewed| write_text(out, viewed.text),
            ),
            texts => self.count_values(
                attribute,
                rows,
                |row| texts.get(row).unwrap_or_default(),
                write_text,
            ),
        }
    }

    /// Counts rows with the empty text.
    fn count_empty(&mut self, attribute: usize, rows: &BooleanBuffer) -> Result<()> {
        let tallied = self.tally(rows, 1, |_| 0);
        self.add(attribute, &tallied, |out, _| write_text(out, ""))
    }

    /// Counts values that have no codes yet. Each value gets a code first, so that a series is
    /// looked up once per value and not once per row. If there are too many values, only the total
    /// is counted.
    fn count_values<V: Copy + Eq + Hash>(
        &mut self,
        attribute: usize,
        rows: &BooleanBuffer,
        value: impl Fn(usize) -> V,
        write: impl Fn(&mut Vec<u8>, V) -> bool,
    ) -> Result<()> {
        let (mut codes, mut values) = (
            HashMap::with_capacity(rows.count_set_bits().min(SERIES_PER_ATTRIBUTE_MAX + 1)),
            Vec::new(),
        );
        let mut by_row = vec![0u32; self.frame.len()];
        // Spans of a trace often have the same value and lie together.
        let mut last = None;
        for row in rows.set_indices() {
            let value = value(row);
            by_row[row] = match last {
                Some((same, code)) if same == value => code,
                _ => *codes.entry(value).or_insert_with(|| {
                    values.push(value);
                    values.len() as u32 - 1
                }),
            };
            last = Some((value, by_row[row]));
            if values.len() > SERIES_PER_ATTRIBUTE_MAX {
                counts_of(self.partial, attribute)?.keep_only_totals();
                return self.add_total(attribute, rows);
            }
        }
        let tallied = self.tally(rows, values.len(), |row| by_row[row] as usize);
        self.add(attribute, &tallied, |out, code| write(out, values[code]))
    }

    /// Counts the chosen rows that have an attribute with too many values.
    fn add_total(&mut self, attribute: usize, present: &BooleanBuffer) -> Result<()> {
        let tallied = self.tally(&(&self.rows & present), 1, |_| 0);
        self.value.clear();
        self.add_value(attribute, &tallied)
    }

    /// Returns the chosen rows in which `array` has a value.
    fn valid(&self, array: &dyn Array) -> BooleanBuffer {
        match array.nulls() {
            Some(nulls) => &self.rows & nulls.inner(),
            None => self.rows.clone(),
        }
    }

    /// Counts `rows` by code and slot, ordered by both. Rows whose code is not below `codes` are
    /// left out.
    fn tally(
        &self,
        rows: &BooleanBuffer,
        codes: usize,
        code: impl Fn(usize) -> usize,
    ) -> Vec<Tallied> {
        let width = 2 * self.width as usize;
        let cells = codes.saturating_mul(width);
        let cell =
            |row: usize| code(row).saturating_mul(width).saturating_add(self.slots[row] as usize);
        let tallied =
            |cell: usize, count: u64| ((cell / width) as u32, (cell % width) as u32, count);
        if cells <= TABLE_MAX.min(TABLE_PER_ROW_MAX * rows.count_set_bits()) {
            let mut table = vec![0u32; cells];
            rows.set_indices().for_each(|row| {
                if let Some(count) = table.get_mut(cell(row)) {
                    *count += 1;
                }
            });
            return table
                .iter()
                .enumerate()
                .filter(|(_, count)| **count > 0)
                .map(|(at, &count)| tallied(at, u64::from(count)))
                .collect();
        }
        let mut all: Vec<usize> =
            rows.set_indices().map(cell).filter(|&cell| cell < cells).collect();
        all.sort_unstable();
        all.chunk_by(|a, b| a == b).map(|same| tallied(same[0], same.len() as u64)).collect()
    }

    /// Adds counted spans. `write` writes the value of a code and returns false if there is none.
    fn add(
        &mut self,
        attribute: usize,
        tallied: &[Tallied],
        write: impl Fn(&mut Vec<u8>, usize) -> bool,
    ) -> Result<()> {
        for of_code in tallied.chunk_by(|a, b| a.0 == b.0) {
            if write(&mut self.value, of_code[0].0 as usize) {
                self.add_value(attribute, of_code)?;
            }
        }
        Ok(())
    }

    /// Adds spans with the value that was written last.
    fn add_value(&mut self, attribute: usize, tallied: &[Tallied]) -> Result<()> {
        let (first, width, weight) = (self.first, self.width, self.weight);
        let spans = |&(_, slot, count): &Tallied| (first + slot % width, weight.times(count));
        let counts = counts_of(self.partial, attribute)?;
        for of_group in tallied.chunk_by(|a, b| (a.1 < width) == (b.1 < width)) {
            counts.add(&self.value, of_group[0].1 >= width, of_group.iter().map(spans));
        }
        match counts.newly_needed_bytes() {
            0 => Ok(()),
            bytes => self.partial.hold(bytes),
        }
    }

    /// Adds the spans in `rows` one by one. `write` writes the value of a row and returns false if
    /// there is none.
    fn add_rows(
        &mut self,
        attribute: usize,
        rows: &BooleanBuffer,
        write: impl Fn(&mut Vec<u8>, usize) -> bool,
    ) -> Result<()> {
        for row in rows.set_indices() {
            if write(&mut self.value, row) {
                self.add_row(attribute, row)?;
            }
        }
        Ok(())
    }

    /// Adds a span with the value that was written last.
    fn add_row(&mut self, attribute: usize, row: usize) -> Result<()> {
        self.add_value(attribute, &[(0, self.slots[row], 1)])
    }
}

/// Writes `value` as an OTLP `AnyValue` message. For a key that was sent more than once, writes the
/// first value. Returns false for a missing value, which does not count.
fn write_value(out: &mut Vec<u8>, value: &Value) -> bool {
    match value.single() {
        Value::Nil => false,
        Value::String(text) => write_text(out, text),
        other => {
            *out = other.to_otlp().encode_to_vec();
            true
        }
    }
}

/// Does the same as [`write_value`] for the value in the `AnyValue` message `message`. The message
/// is not simply copied, because clients may encode one value in several ways.
fn write_encoded(out: &mut Vec<u8>, message: &[u8]) -> bool {
    match AnyValue::parse(message) {
        Ok(AnyValue::String(text)) => write_text(out, &utf8(text)),
        _ => write_value(out, &value_of_any(message)),
    }
}

/// Writes a text as an OTLP `AnyValue` message.
fn write_text(out: &mut Vec<u8>, text: &str) -> bool {
    out.clear();
    write_bytes_field(out, 1, text.as_bytes());
    true
}
