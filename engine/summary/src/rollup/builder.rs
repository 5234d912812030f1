//! Counts the spans of frames by minute, key and class.

use std::collections::BTreeMap;

use arrow::{
    array::{Array, Int32Array},
    buffer::BooleanBuffer,
};
use hashbrown::{HashMap, hash_map::Entry};
use skein_base::error::{Error, Result};
use skein_catalog::segment::{Section, SegmentWriter};
use skein_eval::{ColumnNeeds, Frame, vector::Vector};
use skein_series::{codes::Codes, observe::ExampleSpan, traces::FrameTraces};
use skein_source::SourceRef;
use skein_spans::{schema::Column, value::Value};
use skein_traceql::{CompareOp, FieldRef, Intrinsic};

use super::{
    RollupSections,
    chunk::{Chunk, Cutter, Row, class_of},
    directory::SectionWriter,
    key::{Key, NO_CODE, service_field},
    minutes::minute_of,
    segment_merge::add_up,
};

/// The most memory of the rows of a rollup while they are counted: about half a million rows.
const BYTES_MAX: usize = 80 << 20;
/// The memory of a row with its entry in the table.
const ROW_BYTES: usize = size_of::<Row>() + 48;
/// A new rollup keeps one exemplar per key and class in this many minutes.
pub(super) const EXEMPLAR_MINUTES: u32 = 10;

/// Returns the columns that a [`RollupBuilder`] reads.
pub fn rollup_needs(source: &SourceRef) -> ColumnNeeds {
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

/// Counts `rows` of `frame`, which is a whole row group with the columns of [`rollup_needs`].
/// Errors: those of [`RollupBuilder::add`].
pub fn chunks_of(frame: &Frame, rows: &BooleanBuffer) -> Result<Vec<Chunk>> {
    let (mut table, mut cutter) = (Table::default(), Cutter::default());
    table.add(None, frame, rows)?;
    let (keys, rows) = table.sorted();
    let push = |row: Row| cutter.push(&keys[row.key as usize], row);
    let mut chunks: Vec<Chunk> = rows.into_iter().filter_map(push).collect();
    chunks.extend(cutter.take());
    Ok(chunks)
}

/// Makes the sections `rollup` and `corrections` of a new segment.
#[derive(Debug)]
pub struct RollupBuilder {
    /// None if there were too many rows.
    rollup: Option<Table>,
    /// The rows that `rollup` had no room for.
    packed: PackedMinutes,
    corrections: Table,
}

impl Default for RollupBuilder {
    fn default() -> Self {
        Self {
            rollup: Some(Table::default()),
            packed: PackedMinutes::default(),
            corrections: Table::default(),
        }
    }
}

impl RollupBuilder {
    /// Counts visible `rows` of one of the segment's own blocks. `frame` must be a whole row group
    /// with the columns of [`rollup_needs`]. Cost: two look-ups per span. Errors: `Data`,
    /// `Exhausted`, and `Internal` if a column is not loaded.
    pub fn add(&mut self, frame: &Frame, rows: &BooleanBuffer) -> Result<()> {
        if let Some(table) = &mut self.rollup {
            table.add(None, frame, rows)?;
        }
        if self.rollup.as_ref().is_some_and(|table| table.memory_bytes() > BYTES_MAX) {
            self.pack()?;
        }
        Ok(())
    }

    /// Compresses the rows so far, or gives the rollup up if that leaves too little room.
    pub(super) fn pack(&mut self) -> Result<()> {
        let Some(table) = self.rollup.take() else { return Ok(()) };
        self.packed.add(table)?;
        if self.packed.is_full() {
            self.packed = PackedMinutes::default();
        } else {
            self.rollup = Some(Table::default());
        }
        Ok(())
    }

    /// Returns true if there will be no rollup, because its rows needed too much memory.
    pub fn has_overflowed(&self) -> bool {
        self.rollup.is_none()
    }

    /// Counts `rows` that the segment hides in the block `serial`, which is in the rollup of another
    /// segment. Corrections are never left out, and have at most one row per hidden span. Errors:
    /// those of [`add`](Self::add).
    pub fn correct(&mut self, serial: u64, frame: &Frame, rows: &BooleanBuffer) -> Result<()> {
        self.corrections.add(Some(serial), frame, rows)
    }

    /// Writes the sections. There is no rollup if it has more than `share_max` rows per span, or
    /// too many to keep in memory. Errors: `Internal`.
    pub fn finish(self, share_max: f64, out: &mut SegmentWriter) -> Result<RollupSections> {
        let is_small = |table: &Table| {
            let spans: u64 = table.rows.iter().map(|row| row.count).sum();
            (table.rows.len() + self.packed.rows) as f64
                <= share_max * (spans + self.packed.spans) as f64
        };
        let rollup = self.rollup.filter(is_small);
        let corrections = Some(self.corrections).filter(|table| !table.rows.is_empty());
        Ok(RollupSections {
            rollup: rollup.map(|table| self.packed.write_with(table, out)).transpose()?,
            corrections: corrections.map(|table| table.write(out)).transpose()?,
        })
    }
}

/// Compressed rows. Several chunks of a minute may have the same key and class.
#[derive(Debug, Default)]
struct PackedMinutes {
    minutes: BTreeMap<u32, PackedMinute>,
    bytes: usize,
    rows: usize,
    spans: u64,
}

#[derive(Debug, Default)]
struct PackedMinute {
    /// Each with its size before compression.
    chunks: Vec<(Vec<u8>, usize)>,
    decoded_bytes: usize,
}

impl PackedMinutes {
    fn add(&mut self, table: Table) -> Result<()> {
        let (keys, rows) = table.sorted();
        self.rows += rows.len();
        self.spans += rows.iter().map(|row| row.count).sum::<u64>();
        for rows in rows.chunk_by(|a, b| a.minute == b.minute) {
            let (minute, mut cutter) =
                (self.minutes.entry(rows[0].minute).or_default(), Cutter::default());
            let mut keep = |chunk: Chunk| -> Result<()> {
                let (mut bytes, plain_bytes) = chunk.encode()?;
                bytes.shrink_to_fit();
                self.bytes += bytes.len();
                minute.decoded_bytes += chunk.memory_bytes();
                minute.chunks.push((bytes, plain_bytes));
                Ok(())
            };
            rows.iter()
                .filter_map(|&row| cutter.push(&keys[row.key as usize], row))
                .try_for_each(&mut keep)?;
            cutter.take().map_or(Ok(()), keep)?;
        }
        Ok(())
    }

    fn is_full(&self) -> bool {
        let decoded = self.minutes.values().map(|it| it.decoded_bytes);
        decoded.fold(self.bytes, usize::max) > BYTES_MAX / 2
    }

    /// Writes these rows and those of `table`, with one minute in memory at a time.
    fn write_with(mut self, table: Table, out: &mut SegmentWriter) -> Result<Section> {
        if self.minutes.is_empty() {
            return table.write(out);
        }
        self.add(table)?;
        let mut writer = SectionWriter::new(EXEMPLAR_MINUTES);
        for minute in self.minutes.into_values() {
            let mut rows = Vec::new();
            for (bytes, plain_bytes) in minute.chunks {
                let chunk = Chunk::decode(&bytes, plain_bytes)?;
                rows.extend(
                    chunk.rows.iter().map(|&row| (chunk.keys[row.key as usize].clone(), row)),
                );
            }
            add_up(&mut rows);
            rows.into_iter().try_for_each(|(key, row)| writer.push(&key, row, out))?;
        }
        writer.finish(out)
    }
}

/// Rows in the order of their first spans.
#[derive(Debug, Default)]
struct Table {
    keys: Vec<Key>,
    key_numbers: HashMap<Key, u32>,
    key_bytes: usize,
    rows: Vec<Row>,
    /// The position of each row by serial, minute, key and class.
    places: HashMap<(u64, u32, u32, u8), u32>,
}

impl Table {
    fn memory_bytes(&self) -> usize {
        self.rows.len() * ROW_BYTES + self.key_bytes
    }

    /// Counts `rows`. `corrected` is the serial of their block if they are corrections.
    fn add(&mut self, corrected: Option<u64>, frame: &Frame, rows: &BooleanBuffer) -> Result<()> {
        if rows.count_set_bits() == 0 {
            return Ok(());
        }
        let Vector::Duration(durations) =
            frame.vector(&FieldRef::Intrinsic(Intrinsic::Duration))?
        else {
            return Err(Error::internal("the duration column has an unexpected type"));
        };
        let (traces, offsets) =
            (FrameTraces::of(frame)?, frame.ints(Column::StartOffset)?.values());
        let (fields, serial) = (KeyColumns::of(frame)?, corrected.unwrap_or(0));
        let mut numbers: HashMap<KeyCodes, u32> = HashMap::new();
        for (trace_start_unix_nano, of_trace) in traces.iter() {
            for at in of_trace.filter(|&at| rows.value(at)) {
                let start_unix_nano = trace_start_unix_nano.wrapping_add(offsets[at]) as u64;
                // No interval of any query has a span without a start.
                if start_unix_nano == 0 {
                    continue;
                }
                let codes = fields.codes(at);
                let key =
                    *numbers.entry(codes).or_insert_with(|| self.number_of(fields.key(codes)));
                let duration = durations.is_valid(at).then(|| durations.value(at));
                let (minute, class) = (minute_of(start_unix_nano), class_of(duration));
                let duration_nanos = duration.unwrap_or(0);
                let sum_nanos = duration_nanos as u128;
                match self.places.entry((serial, minute, key, class)) {
                    Entry::Occupied(place) => {
                        let row = &mut self.rows[*place.get() as usize];
                        row.count += 1;
                        row.sum_nanos += sum_nanos;
                    }
                    Entry::Vacant(place) => {
                        place.insert(self.rows.len() as u32);
                        let exemplar = corrected.is_none().then(|| ExampleSpan {
                            trace: traces.of_row(at).0,
                            trace_start_unix_nano,
                            start_unix_nano,
                            duration_nanos,
                        });
                        let count = 1;
                        self.rows.push(Row {
                            minute,
                            serial,
                            key,
                            class,
                            count,
                            sum_nanos,
                            exemplar,
                        });
                    }
                }
            }
        }
        Ok(())
    }

    fn number_of(&mut self, key: Key) -> u32 {
        *self.key_numbers.entry(key).or_insert_with_key(|key| {
            self.key_bytes += key.memory_bytes();
            self.keys.push(key.clone());
            self.keys.len() as u32 - 1
        })
    }

    /// Returns the keys, and the rows by minute, serial, key and class.
    fn sorted(self) -> (Vec<Key>, Vec<Row>) {
        let Self { keys, mut rows, .. } = self;
        // Keys are far fewer than rows, and slow to compare.
        let mut ascending: Vec<usize> = (0..keys.len()).collect();
        ascending.sort_unstable_by_key(|&at| &keys[at]);
        let mut ranks = vec![0_usize; keys.len()];
        for (rank, at) in ascending.into_iter().enumerate() {
            ranks[at] = rank;
        }
        rows.sort_unstable_by_key(|row| {
            (row.minute, row.serial, ranks[row.key as usize], row.class)
        });
        (keys, rows)
    }

    fn write(self, out: &mut SegmentWriter) -> Result<Section> {
        let ((keys, rows), mut writer) = (self.sorted(), SectionWriter::new(EXEMPLAR_MINUTES));
        rows.into_iter().try_for_each(|row| writer.push(&keys[row.key as usize], row, out))?;
        writer.finish(out)
    }
}

/// A key within one frame: the codes of service and name, and the small fields.
type KeyCodes = (u32, u32, [u8; 3]);

/// The fields of keys for all rows of a frame.
struct KeyColumns<'a> {
    services: Codes,
    names: Codes,
    kinds: &'a Int32Array,
    statuses: &'a Int32Array,
    roots: BooleanBuffer,
}

impl<'a> KeyColumns<'a> {
    fn of(frame: &'a Frame) -> Result<Self> {
        let vector = |intrinsic| frame.vector(&FieldRef::Intrinsic(intrinsic));
        let services = match frame.vector(&service_field())? {
            // `Codes::of` keeps the first value of a repeated key, but a filter sees all of them.
            Vector::Indexed(keys, values) => {
                let nil = values.len() as u32;
                let code = |key: Option<i32>| key.map_or(nil, |key| (key as u32).min(nil));
                let values = values.iter().cloned().chain([Value::Nil]).collect();
                Codes { rows: keys.iter().map(code).collect(), values }
            }
            texts => Codes::of(&texts),
        };
        Ok(Self {
            services,
            names: Codes::of(&vector(Intrinsic::Name)?),
            kinds: frame.small_ints(Column::Kind)?,
            statuses: frame.small_ints(Column::StatusCode)?,
            roots: vector(Intrinsic::NestedSetParent)?.compare(CompareOp::Lt, &Value::Int(0)),
        })
    }

    #[inline]
    fn codes(&self, row: usize) -> KeyCodes {
        // Queries read numbers that OTLP does not define as 0.
        let code = |codes: &Int32Array, last: i32| match codes.value(row) {
            _ if codes.is_null(row) => NO_CODE,
            code if (0..=last).contains(&code) => code as u8,
            _ => 0,
        };
        let small = [code(self.kinds, 5), code(self.statuses, 2), self.roots.value(row).into()];
        (self.services.rows[row], self.names.rows[row], small)
    }

    fn key(&self, (service, name, small): KeyCodes) -> Key {
        Key::new(&self.services.values[service as usize], &self.names.values[name as usize], small)
    }
}
