//! Collects the rows of one service by shape, and turns them into columns.

use std::{collections::BTreeSet, sync::Arc};

use hashbrown::{HashMap, HashSet};
use skein_base::error::Result;
use skein_series::observe::ExampleSpan;
use skein_spans::{TraceId, value::Value};

use super::{
    CLASSES, EXEMPLARS, POSITIONS, SECONDS,
    cursors::take_value,
    dictionary::{Dictionary, Kept, encode_values, is_shared},
    dimension_hash,
    directory::ServiceEntry,
    durations,
    fields::{
        ColumnNames, Field, LONG_TEXT, NAME_COLUMN, PARENT_COLUMN, STATUS_COLUMN, decode_shared,
    },
    name_hash,
    page::{INLINE, VARYING},
    plain_column_of, presence_of,
};
use crate::{
    bytes::{Reader, write_signed, write_varint},
    stored_value::write_value,
    tables::{
        SECOND_NANOS,
        chunk::value_of,
        classes::{band_of, class_of},
        layout::{DURATION, SPAN},
        second_of,
    },
};

/// One in this many rows is an exemplar, whatever its values.
const ROWS_PER_EXEMPLAR: u64 = 512;
/// A row with a new value is an exemplar while there are fewer than one per this many rows.
const ROWS_PER_VALUE_EXEMPLAR: u64 = 128;
/// The memory of a column, a shape or a dictionary entry, besides its content.
const ENTRY_BYTES: usize = 64;

/// The fields of a span that have no dictionary.
#[derive(Clone, Copy)]
pub(super) struct SpanRow {
    pub(super) position: u64,
    pub(super) start_unix_nano: u64,
    /// Negative if the span has no duration.
    pub(super) duration_nanos: i64,
}

/// The rows of a shape. The less memory they take, the more of them share the dictionaries of a batch.
#[derive(Debug, Default)]
struct Shape {
    rows: u64,
    /// For each column, the code that all rows have, or [`VARYING`].
    constants: Vec<u32>,
    /// By column: the number of first rows that have the same code, and this code.
    beginnings: Vec<(u32, u32)>,
    /// Row after row: the changes of the position and the second, the duration, and a code for each
    /// column that is past its beginning.
    bytes: Vec<u8>,
    /// The value for each code that is [`INLINE`].
    inline: Vec<u8>,
    last_position: u64,
    last_second: i64,
    /// Each with its row in the shape.
    exemplars: Vec<(u64, ExampleSpan)>,
}

impl Shape {
    /// Appends a row without counting it. Returns the memory that this has allocated.
    #[inline]
    fn write_row(&mut self, span: SpanRow, codes: &[u32], inline: &[u8]) -> usize {
        let position = span.position;
        let capacity = self.bytes.capacity() + self.inline.capacity();
        let is_at_end = span.start_unix_nano.is_multiple_of(SECOND_NANOS);
        let second = 2 * second_of(span.start_unix_nano) as i64 + i64::from(is_at_end);
        write_varint(&mut self.bytes, position - self.last_position);
        write_signed(&mut self.bytes, second - self.last_second);
        write_signed(&mut self.bytes, span.duration_nanos);
        (self.last_position, self.last_second) = (position, second);
        for (at, (constant, &code)) in self.constants.iter_mut().zip(codes).enumerate() {
            if *constant != VARYING {
                if *constant == code {
                    continue;
                }
                self.beginnings[at] = (self.rows as u32, std::mem::replace(constant, VARYING));
            }
            write_varint(&mut self.bytes, code.into());
        }
        if !inline.is_empty() {
            self.inline.extend_from_slice(inline);
        }
        self.bytes.capacity() + self.inline.capacity() - capacity
    }

    /// Appends the rows to the columns. `places` has the position in `coded` of each own column.
    fn write_columns(
        &self,
        places: &[usize],
        coded: &mut [CodedColumn],
        fixed: &mut FixedColumns,
    ) -> Result<()> {
        let mut varying = Vec::new();
        for ((&at, &code), &beginning) in places.iter().zip(&self.constants).zip(&self.beginnings) {
            if code == VARYING {
                varying.push((at, beginning));
            } else if let Some((out, codes)) = &mut coded[at].plain {
                (0..self.rows).for_each(|_| write_varint(out, codes[code as usize].into()));
            }
        }
        let (mut from, mut inline, mut second) = (Reader(&self.bytes), Reader(&self.inline), 0);
        fixed.add_exemplars(self);
        for row in 0..self.rows as u32 {
            write_varint(&mut fixed.positions, from.number()?);
            second += from.signed()?;
            fixed.add_times(second, from.signed()?);
            for &(at, (first_rows, first_code)) in &varying {
                let code = if row < first_rows { first_code } else { from.number()? };
                coded[at].add(code, (code == INLINE).then(|| take_value(&mut inline)).transpose()?);
            }
        }
        Ok(())
    }
}

/// A column with a dictionary, while it is written.
struct CodedColumn {
    /// None if it is dropped.
    bytes: Option<Vec<u8>>,
    /// Its plain column, and the code there for each own code.
    plain: Option<(Vec<u8>, Vec<u32>)>,
}

impl CodedColumn {
    #[inline]
    fn add(&mut self, code: u32, inline: Option<&[u8]>) {
        let write = |out: &mut Vec<u8>, code: u32| {
            write_varint(out, code.into());
            if let Some(value) = inline {
                out.extend_from_slice(value);
            }
        };
        if let Some(out) = &mut self.bytes {
            write(out, code);
        }
        if let Some((out, codes)) = &mut self.plain {
            write(out, codes[code as usize]);
        }
    }
}

/// The codes that one [`ServiceRows`] has given to the fields of a frame, so that a repeated value is
/// not hashed again.
pub(super) struct KnownCodes {
    generation: u32,
    /// By the number of the value: the generation, the position of the dictionary, and the code.
    entries: Vec<[u32; 3]>,
    /// By column: the generation, and the position of the dictionary.
    columns: Vec<[u32; 2]>,
}

impl KnownCodes {
    pub(super) fn new(values: usize, columns: usize) -> Self {
        Self { generation: 1, entries: vec![[0; 3]; values], columns: vec![[0; 2]; columns] }
    }

    pub(super) fn clear(&mut self) {
        self.generation += 1;
    }
}

/// The rows of a service that are not sealed yet.
#[derive(Debug, Default)]
pub(super) struct ServiceRows {
    pub(super) rows: u64,
    pub(super) memory_bytes: usize,
    dictionaries: Vec<Dictionary>,
    /// The position of each column's dictionary.
    columns: HashMap<u32, u32>,
    /// By the codes of the columns up to [`PARENT_COLUMN`], followed by the numbers of the other columns.
    shapes: HashMap<Vec<u32>, Shape>,
    /// The pairs of name and status that have an exemplar, and a bit per duration band that has one.
    with_exemplars: (HashSet<[u32; 2]>, u64),
    exemplars: u64,
    /// Buffers for one row: the key of its shape, its codes, and its inline values.
    scratch: (Vec<u32>, Vec<u32>, Vec<u8>),
}

/// The columns of a service before compression.
#[derive(Debug)]
pub(super) struct SealedService {
    pub(super) entry: ServiceEntry,
    /// The hashes of its dimensions and span names.
    pub(super) terms: Vec<u32>,
    /// Its encoded shapes, which refer to positions in `columns`.
    pub(super) shapes: Vec<u8>,
    /// A dropped column has no bytes.
    pub(super) columns: Vec<(Arc<str>, Option<Vec<u8>>)>,
}

impl ServiceRows {
    /// Adds a span. Its `fields` must ascend by column, and its position from call to call. `trace` returns
    /// the id and the start of its trace. Errors: `Data`.
    #[inline]
    pub(super) fn add<'a>(
        &mut self,
        span: SpanRow,
        fields: &[Field],
        value_of: &impl Fn(u32) -> &'a [u8],
        trace: &dyn Fn() -> (TraceId, i64),
        known: &mut KnownCodes,
    ) -> Result<()> {
        let (key, codes, inline) = &mut self.scratch;
        key.clear();
        codes.clear();
        inline.clear();
        let mut has_new_value = false;
        for same in fields.chunk_by(|a, b| a.0 == b.0) {
            let (column, number) = same[0];
            let [generation, at, code] = known.entries[number as usize];
            let is_known = generation == known.generation && same.len() == 1 && code != INLINE;
            let code = if is_known && self.dictionaries[at as usize].repeat() {
                code
            } else {
                let [generation, at] = &mut known.columns[column as usize];
                if std::mem::replace(generation, known.generation) != known.generation {
                    *at = *self.columns.entry(column).or_insert_with(|| {
                        self.dictionaries.push(Dictionary::default());
                        self.dictionaries.len() as u32 - 1
                    });
                }
                let all =
                    (same.len() > 1).then(|| of_repeated_key(same.iter().map(|it| value_of(it.1))));
                let all = all.transpose()?;
                let value = all.as_deref().unwrap_or_else(|| value_of(number));
                let (code, is_new) = self.dictionaries[*at as usize].code_of(value, column);
                if all.is_none() {
                    known.entries[number as usize] = [known.generation, *at, code];
                }
                if code == INLINE {
                    inline.extend_from_slice(value);
                } else if is_new {
                    self.memory_bytes += ENTRY_BYTES + value.len();
                    has_new_value = true;
                }
                code
            };
            key.push(if column <= PARENT_COLUMN { code } else { column });
            codes.push(code);
        }
        let shape = match self.shapes.get_mut(key.as_slice()) {
            Some(shape) => shape,
            None => {
                self.memory_bytes += 4 * (ENTRY_BYTES + size_of_val(&**key));
                let (constants, beginnings) = (codes.clone(), vec![(0, VARYING); codes.len()]);
                self.shapes.entry(key.clone()).or_insert(Shape {
                    bytes: Vec::with_capacity(ENTRY_BYTES),
                    constants,
                    beginnings,
                    ..Shape::default()
                })
            }
        };
        self.memory_bytes += shape.write_row(span, codes, inline);

        let ((operations, bands), band) =
            (&mut self.with_exemplars, 1 << band_of(span.duration_nanos));
        if shape.rows == 0
            && operations.insert([NAME_COLUMN, STATUS_COLUMN].map(|it| codes[it as usize]))
            || *bands & band == 0
            || self.rows.is_multiple_of(ROWS_PER_EXEMPLAR)
            || has_new_value
                && self.exemplars <= (self.rows + 2 * ROWS_PER_EXEMPLAR) / ROWS_PER_VALUE_EXEMPLAR
        {
            *bands |= band;
            let (SpanRow { start_unix_nano, duration_nanos, .. }, (trace, trace_start_unix_nano)) =
                (span, trace());
            let span =
                ExampleSpan { trace, trace_start_unix_nano, start_unix_nano, duration_nanos };
            shape.exemplars.push((shape.rows, span));
            self.exemplars += 1;
            self.memory_bytes += ENTRY_BYTES;
        }
        shape.rows += 1;
        self.rows += 1;
        Ok(())
    }

    /// Returns the columns that have kept only their plain values.
    pub(super) fn columns_with_ids(&self) -> impl Iterator<Item = u32> {
        let has_ids = move |at: u32| matches!(self.dictionaries[at as usize].kept, Kept::Plain(_));
        self.columns.iter().filter(move |it| has_ids(*it.1)).map(|it| *it.0)
    }

    /// Turns the rows into columns. `name` is the stored name of the service. The columns `with_ids` in
    /// other services are the first to be dropped, so they get a plain column too. Errors: `Data`.
    pub(super) fn seal(
        self,
        name: Arc<[u8]>,
        names: &ColumnNames,
        with_ids: &HashSet<u32>,
    ) -> Result<SealedService> {
        let numbers = Vec::from_iter(self.columns.keys().copied().collect::<BTreeSet<u32>>());
        let entry = ServiceEntry { name, rows: self.rows, dropped: BTreeSet::new() };
        let mut sealed =
            SealedService { entry, terms: Vec::new(), shapes: Vec::new(), columns: Vec::new() };
        let mut coded = Vec::new();
        for &column in &numbers {
            coded.push(sealed.begin_column(
                column,
                &names.list[column as usize],
                &self.dictionaries[self.columns[&column] as usize],
                with_ids.contains(&column),
            )?);
        }
        let mut shapes = Vec::from_iter(self.shapes);
        shapes.sort_unstable_by(|a, b| a.0.cmp(&b.0));
        let mut fixed = FixedColumns::default();
        for (key, shape) in shapes {
            write_varint(&mut sealed.shapes, shape.rows);
            write_varint(&mut sealed.shapes, key.len() as u64);
            let columns =
                (0..=PARENT_COLUMN).chain(key.into_iter().skip(PARENT_COLUMN as usize + 1));
            let mut places: Vec<usize> = Vec::with_capacity(shape.constants.len());
            for (column, &code) in columns.zip(&shape.constants) {
                let at = numbers.partition_point(|&it| it < column);
                let code = if coded[at].bytes.is_some() { code } else { VARYING };
                write_varint(&mut sealed.shapes, (at - places.last().unwrap_or(&0)) as u64);
                write_varint(&mut sealed.shapes, code.into());
                places.push(at);
            }
            shape.write_columns(&places, &mut coded, &mut fixed)?;
        }
        for (at, CodedColumn { bytes, plain }) in coded.into_iter().enumerate() {
            sealed.columns[at].1 = bytes;
            if let Some((bytes, _)) = plain {
                let name = plain_column_of(&sealed.columns[at].0);
                sealed.columns.push((name.into(), Some(bytes)));
            }
        }
        let FixedColumns { positions, seconds, classes, durations, exemplars, .. } = fixed;
        let durations = durations::pack(&durations, &classes);
        let fixed = [
            (POSITIONS, positions),
            (SECONDS, seconds),
            (CLASSES, classes),
            (DURATION, durations),
            (EXEMPLARS, exemplars),
        ];
        sealed.columns.extend(fixed.map(|(name, bytes)| (name.into(), Some(bytes))));
        sealed.terms.push(dimension_hash(DURATION));
        Ok(sealed)
    }
}

impl SealedService {
    pub(super) fn memory_bytes(&self) -> usize {
        self.shapes.len()
            + self
                .columns
                .iter()
                .map(|(_, bytes)| ENTRY_BYTES + bytes.as_ref().map_or(0, Vec::capacity))
                .sum::<usize>()
    }

    /// Adds the name and the terms of a column. Returns the column, which has only its dictionary so far.
    fn begin_column(
        &mut self,
        column: u32,
        name: &Arc<str>,
        dictionary: &Dictionary,
        wants_plain: bool,
    ) -> Result<CodedColumn> {
        self.terms.push(dimension_hash(name));
        self.columns.push((name.clone(), None));
        if dictionary.has_nil && name.starts_with(SPAN) {
            self.entry.dropped.insert(dimension_hash(&presence_of(name)));
        }
        if dictionary.kept != Kept::All {
            let plain = (dictionary.kept != Kept::Nothing).then(|| dictionary.begin_plain_column());
            self.entry.dropped.insert(dimension_hash(name));
            self.entry
                .dropped
                .extend(plain.is_none().then(|| dimension_hash(&plain_column_of(name))));
            return Ok(CodedColumn { bytes: None, plain });
        }
        let values = dictionary.values();
        for value in &values {
            if column == NAME_COLUMN {
                self.terms.push(name_hash(value));
            } else if is_shared(column) {
                for (dimension, value) in decode_shared(value)? {
                    self.terms.push(dimension_hash(dimension));
                    self.entry.dropped.extend(value.is_empty().then(|| dimension_hash(dimension)));
                }
            }
        }
        let plain = wants_plain.then(|| dictionary.begin_plain_column());
        Ok(CodedColumn { bytes: Some(encode_values(&values)), plain })
    }
}

/// The columns that have no dictionary.
#[derive(Default)]
struct FixedColumns {
    positions: Vec<u8>,
    seconds: Vec<u8>,
    classes: Vec<u8>,
    durations: Vec<i64>,
    exemplars: Vec<u8>,
    last_second: i64,
    last_exemplar: u64,
}

impl FixedColumns {
    /// Must precede the rows of `shape`.
    fn add_exemplars(&mut self, shape: &Shape) {
        for (row, span) in &shape.exemplars {
            let (row, start) = (self.classes.len() as u64 + row, span.start_unix_nano);
            write_varint(&mut self.exemplars, row - self.last_exemplar);
            self.exemplars.extend_from_slice(&span.trace.0);
            write_varint(&mut self.exemplars, start - second_of(start) * SECOND_NANOS);
            write_signed(
                &mut self.exemplars,
                (start as i64).wrapping_sub(span.trace_start_unix_nano),
            );
            write_signed(&mut self.exemplars, span.duration_nanos);
            self.last_exemplar = row;
        }
    }

    /// `second` is doubled, and odd if the span starts exactly at its end.
    #[inline]
    fn add_times(&mut self, second: i64, duration_nanos: i64) {
        write_signed(&mut self.seconds, second - self.last_second);
        self.last_second = second;
        self.classes.push(class_of(duration_nanos));
        self.durations.push(duration_nanos);
    }
}

/// Returns the stored value of a key that a span has more than once.
fn of_repeated_key<'a>(stored: impl Iterator<Item = &'a [u8]>) -> Result<Vec<u8>> {
    let values: Option<Vec<Value>> = stored
        .map(|it| if it == LONG_TEXT { Ok(None) } else { value_of(it) })
        .collect::<Result<_>>()?;
    let mut out = Vec::new();
    if let Some(mut values) = values {
        values.retain(|value| *value != Value::Nil);
        write_value(&mut out, &Value::of_key(values));
    }
    Ok(out)
}
