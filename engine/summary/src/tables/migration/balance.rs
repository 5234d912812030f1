//! Adds the rows of a rollup, and subtracts corrections and stored spans.

use std::{collections::BTreeMap, sync::Arc};

use arrow::{
    array::{Array, Int32Array},
    buffer::BooleanBuffer,
};
use hashbrown::HashMap;
use skein_base::error::{Error, Result};
use skein_catalog::ranges::Ranges;
use skein_eval::{Frame, vector::Vector};
use skein_series::{cells::bucket_of, codes::Codes};
use skein_spans::{schema::Column, value::Value};
use skein_traceql::{FieldRef, Intrinsic};

use super::format::{Key, NO_CODE, NO_DURATION, OldChunk};
use crate::{
    bytes::corrupt,
    tables::{
        DiscardedBuilder, StoredChunk,
        chunk::{Chunk, Label, Labels, ProjectedRows, Row},
        classes::class_of,
        extraction::{code_of, roots_of, service_field, starts_of},
        layout::{NAME_DIMENSIONS, NAME_MINUTES_TABLE},
        second_of,
    },
};

/// The memory of an entry of [`Balance::nets`], and of the rows that it becomes.
const NET_BYTES: usize = 256;

#[derive(Debug, Clone, Copy, Default)]
struct Net {
    count: i64,
    sum_nanos: i128,
}

/// The spans of some hours that a rollup counts, and that have not been found elsewhere yet.
#[derive(Debug, Default)]
pub struct Balance {
    /// Rows and spans of other times are ignored. They consist of whole minutes.
    pub(super) seconds: Ranges,
    keys: Vec<Key>,
    key_numbers: HashMap<Key, u32>,
    /// By the first second of the minute, the position in `keys`, and the class of the rollup.
    nets: HashMap<(u64, u32, u8), Net>,
}

impl Balance {
    pub(super) fn new(seconds: Ranges) -> Self {
        Self { seconds, ..Self::default() }
    }

    /// Estimates its memory, with that of its result.
    pub fn memory_bytes(&self) -> usize {
        self.nets.len() * NET_BYTES + self.keys.iter().map(Key::memory_bytes).sum::<usize>()
    }

    fn number_of(&mut self, key: &Key) -> u32 {
        if let Some(&number) = self.key_numbers.get(key) {
            return number;
        }
        let number = self.keys.len() as u32;
        self.keys.push(key.clone());
        self.key_numbers.insert(key.clone(), number);
        number
    }

    fn count(&mut self, place: (u64, u32, u8), count: i64, sum_nanos: i128) {
        if self.seconds.contains(place.0) {
            let net = self.nets.entry(place).or_default();
            net.count += count;
            net.sum_nanos += sum_nanos;
        }
    }

    /// Adds a chunk of the rollup.
    pub(super) fn add(&mut self, chunk: &OldChunk) {
        self.count_chunk(chunk, 1, |_| true);
    }

    /// Subtracts the corrections for the blocks `serials`.
    pub(super) fn correct(&mut self, chunk: &OldChunk, serials: &Ranges) {
        self.count_chunk(chunk, -1, |serial| serials.contains(serial));
    }

    fn count_chunk(&mut self, chunk: &OldChunk, sign: i64, applies: impl Fn(u64) -> bool) {
        let keys: Vec<u32> = chunk.keys.iter().map(|key| self.number_of(key)).collect();
        for row in chunk.rows.iter().filter(|row| applies(row.serial)) {
            let place = (row.second, keys[row.key], row.class);
            self.count(place, sign * row.count as i64, i128::from(sign) * row.sum_nanos as i128);
        }
    }

    /// Subtracts the rows of a stored block that are not `hidden`, each once. `frame` must be a whole row
    /// group with the columns of [`name_needs`](crate::tables::name_needs). Errors: `Data`, `Internal`.
    pub fn subtract(&mut self, frame: &Frame, hidden: &Ranges) -> Result<()> {
        let Vector::Duration(durations) =
            frame.vector(&FieldRef::Intrinsic(Intrinsic::Duration))?
        else {
            return Err(Error::internal("the duration column has an unexpected type"));
        };
        let columns = KeyColumns::of(frame)?;
        let mut numbers: HashMap<KeyCodes, u32> = HashMap::new();
        for (row, start_unix_nano) in starts_of(frame)?.into_iter().enumerate() {
            // Rollups did not count spans without a start.
            if start_unix_nano == 0 || hidden.contains((frame.first_row() + row) as u64) {
                continue;
            }
            let codes = columns.codes(row);
            let key = *numbers.entry(codes).or_insert_with(|| self.number_of(&columns.key(codes)));
            let duration = durations.is_valid(row).then(|| durations.value(row));
            let class = duration.map_or(NO_DURATION, |nanos| bucket_of(nanos).unwrap_or(0) as u8);
            let second = second_of(start_unix_nano) / 60 * 60;
            self.count((second, key, class), -1, -i128::from(duration.unwrap_or(0)));
        }
        Ok(())
    }

    /// Returns the spans that are left. Errors: `Data`.
    pub fn finish(self) -> Result<DiscardedCounts> {
        let is_impossible =
            |net: &Net| net.count < 0 || net.sum_nanos < 0 || net.count == 0 && net.sum_nanos != 0;
        let impossible = self.nets.iter().filter(|(_, net)| is_impossible(net));
        let contradicted: Ranges = impossible.map(|(place, _)| place.0..place.0 + 60).collect();
        let mut nets: Vec<((u64, u32, u8), Net)> = self.nets.into_iter().collect();
        nets.retain(|(place, net)| net.count > 0 && !contradicted.contains(place.0));
        nets.sort_unstable_by_key(|(place, _)| *place);

        let mut rows = Vec::new();
        for ((second, key, class), net) in nets {
            // A rollup has no single durations. Spans of the mean, rounded down and up, keep the sum and
            // the power of two.
            let count = i128::from(net.count);
            let mean = i64::try_from(net.sum_nanos / count).map_err(|_| corrupt())?;
            let longer = (net.sum_nanos % count) as u64;
            let parts = [(mean, net.count as u64 - longer), (mean.saturating_add(1), longer)];
            for (nanos, count) in parts.into_iter().filter(|(_, count)| *count > 0) {
                rows.push(Row {
                    key,
                    class: class_of(if class == NO_DURATION { -1 } else { nanos }),
                    second,
                    count,
                    min_nanos: nanos as u64,
                    max_nanos: nanos as u64,
                    sum_nanos: nanos as u128 * u128::from(count),
                    ..Row::default()
                });
            }
        }
        let keys = self.keys.iter().map(Key::values).collect::<Result<_>>()?;
        Ok(DiscardedCounts { contradicted, keys, rows })
    }
}

/// The spans of some hours that only a rollup had.
#[derive(Debug)]
pub struct DiscardedCounts {
    /// The minutes in which the rollup has fewer spans than were subtracted. They have no rows.
    pub contradicted: Ranges,
    keys: Vec<[Value; NAME_DIMENSIONS.len()]>,
    rows: Vec<Row>,
}

impl DiscardedCounts {
    /// Adds the number of spans to `totals`, by the first second of their minute.
    pub fn add_totals(&self, totals: &mut BTreeMap<u64, u64>) {
        for row in &self.rows {
            *totals.entry(row.second).or_default() += row.count;
        }
    }

    /// Returns the rows for a query, with the cover [`of_projected`](crate::tables::Cover::of_projected).
    pub fn into_chunk(self) -> StoredChunk {
        let column = |(at, dimension): (usize, &str)| -> (String, Vec<Value>) {
            (dimension.to_owned(), self.keys.iter().map(|key| key[at].clone()).collect())
        };
        let columns = NAME_DIMENSIONS.into_iter().enumerate().map(column).collect();
        StoredChunk::projected(ProjectedRows {
            keys: self.keys.len(),
            columns,
            rows: self.rows,
            ..ProjectedRows::default()
        })
    }

    /// Adds the rows to tables by names. Errors: `Data`, `Internal`.
    pub fn add_to(self, builder: &mut DiscardedBuilder) -> Result<()> {
        let dimensions: [Arc<str>; NAME_DIMENSIONS.len()] = NAME_DIMENSIONS.map(Arc::from);
        let mut labels = Labels::default();
        let mut keys: Vec<Vec<u32>> = Vec::new();
        for values in &self.keys {
            let present = dimensions.iter().zip(values).filter(|it| !matches!(it.1, Value::Nil));
            keys.push(
                present.map(|(name, value)| labels.number_of(&Label::whole(name, value))).collect(),
            );
        }
        let minutes: Ranges = self.rows.iter().map(|row| row.second..row.second + 60).collect();
        builder.tables.mark_legacy(&minutes);
        super::mark_missing(builder, &self.contradicted);
        let chunk = Chunk { labels: labels.list, keys, rows: self.rows, ..Chunk::default() };
        builder.add(NAME_MINUTES_TABLE, chunk)
    }
}

/// A key within one frame: the codes of service and name, and the small fields.
type KeyCodes = (u32, u32, [u8; 3]);

/// The fields of keys for all rows of a frame, as earlier versions read them.
struct KeyColumns<'a> {
    services: Codes,
    names: Codes,
    kinds: &'a Int32Array,
    statuses: &'a Int32Array,
    roots: BooleanBuffer,
}

impl<'a> KeyColumns<'a> {
    fn of(frame: &'a Frame) -> Result<Self> {
        let services = match frame.vector(&service_field())? {
            // `Codes::of` keeps the first value of a repeated key, but a rollup has all of them.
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
            names: Codes::of(&frame.vector(&FieldRef::Intrinsic(Intrinsic::Name))?),
            kinds: frame.small_ints(Column::Kind)?,
            statuses: frame.small_ints(Column::StatusCode)?,
            roots: roots_of(frame)?,
        })
    }

    fn codes(&self, row: usize) -> KeyCodes {
        let code = |codes: &Int32Array, last: i32| {
            if codes.is_null(row) { NO_CODE } else { code_of(codes, row, last) as u8 }
        };
        let small = [code(self.kinds, 5), code(self.statuses, 2), self.roots.value(row).into()];
        (self.services.rows[row], self.names.rows[row], small)
    }

    fn key(&self, (service, name, small): KeyCodes) -> Key {
        Key::new(&self.services.values[service as usize], &self.names.values[name as usize], small)
    }
}
