//! Reads the sections `rollup` and `corrections`. See "rollup and corrections" in `engine/FORMAT.md`.

use std::{ops::Range, sync::Arc};

use skein_base::error::Result;
use skein_catalog::segment::{Section, SectionContent, SegmentWriter, segment_path};
use skein_spans::value::Value;

use crate::{
    bytes::{Reader, corrupt, write_varint},
    stored_value::{read_value, write_value},
    tables::{TableReader, discarded::HOUR_SECONDS},
};

/// The class of spans without a duration. Class 0 has durations below 2 ns, and the classes between are
/// powers of two.
pub(super) const NO_DURATION: u8 = 64;
/// The code of a kind or status that is missing.
pub(super) const NO_CODE: u8 = u8::MAX;
/// The bit of a class that says that the row has an exemplar.
const HAS_EXEMPLAR: u8 = 128;

/// The service, name, kind and status of spans, and whether they are roots, in the stored form.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub(super) struct Key(Arc<[u8]>);

impl Key {
    /// `codes` are the kind and the status as in OTLP, and 1 for a root.
    pub(super) fn new(service: &Value, name: &Value, codes: [u8; 3]) -> Self {
        let mut bytes = Vec::new();
        write_value(&mut bytes, service);
        write_value(&mut bytes, name);
        bytes.extend_from_slice(&codes);
        Self(bytes.into())
    }

    /// Returns the value of each of the name dimensions, as tables store it. Errors: `Data`.
    pub(super) fn values(&self) -> Result<[Value; 5]> {
        let mut reader = Reader(&self.0);
        let service = read_value(&mut reader, 0)?;
        let name = read_value(&mut reader, 0)?;
        let [kind, status, is_root] = reader.array()?;
        let of_code = |code: u8| if code == NO_CODE { Value::Nil } else { Value::Int(code.into()) };
        Ok([service, name, of_code(kind), of_code(status), Value::Int(-i64::from(is_root))])
    }

    pub(super) fn memory_bytes(&self) -> usize {
        self.0.len() + 64
    }
}

/// The spans of one minute with the same key and class.
#[derive(Debug, Clone, Copy)]
pub(super) struct OldRow {
    /// The first second of the minute.
    pub(super) second: u64,
    /// In a correction, the serial of the block that had the spans.
    pub(super) serial: u64,
    /// A position in [`OldChunk::keys`].
    pub(super) key: usize,
    pub(super) class: u8,
    pub(super) count: u64,
    pub(super) sum_nanos: u128,
}

/// Rows of one hour.
#[derive(Debug, Default)]
pub(super) struct OldChunk {
    pub(super) keys: Vec<Key>,
    pub(super) rows: Vec<OldRow>,
}

impl OldChunk {
    fn decode(bytes: &[u8], plain_bytes: usize) -> Result<Self> {
        let plain = zstd::bulk::decompress(bytes, plain_bytes);
        let plain = plain.map_err(|e| corrupt().with_source(e))?;
        let mut reader = Reader(&plain);
        // Two further columns have exemplars. Their traces may be gone, so they are not read.
        let mut columns = [Reader(&[]); 8];
        for column in &mut columns {
            *column = Reader(reader.bytes()?);
        }
        let [keys, minutes, serials, key_numbers, classes, counts, lows, highs] = &mut columns;
        let mut chunk = Self::default();
        while !keys.0.is_empty() {
            chunk.keys.push(Key(keys.bytes()?.into()));
        }
        let mut minute = 0_u32;
        let mut serial = 0_u64;
        let mut key = 0_u32;
        for &marked in classes.0 {
            minute = minute.checked_add(minutes.number()?).ok_or_else(corrupt)?;
            serial = serial.wrapping_add(serials.signed()? as u64);
            key = key.wrapping_add(key_numbers.signed()? as u32);
            let class = marked & !HAS_EXEMPLAR;
            if key as usize >= chunk.keys.len() || class > NO_DURATION {
                return Err(corrupt());
            }
            chunk.rows.push(OldRow {
                // A minute was numbered by its end.
                second: u64::from(minute.saturating_sub(1)) * 60,
                serial,
                key: key as usize,
                class,
                count: counts.number()?,
                sum_nanos: lows.number::<u128>()? | highs.number::<u128>()? << 64,
            });
        }
        Ok(chunk)
    }
}

/// An entry of an [`OldDirectory`].
#[derive(Debug, Clone, Copy)]
pub(super) struct OldPlace {
    pub(super) hour: u32,
    pub(super) rows: u32,
    plain_bytes: u32,
    section: Section,
}

impl OldPlace {
    pub(super) fn seconds(&self) -> Range<u64> {
        let first = u64::from(self.hour) * HOUR_SECONDS;
        first..first + HOUR_SECONDS
    }

    /// Reads the chunk. Cost: one request. Errors: `Data`, and those of the store.
    pub(super) async fn read(self, reader: TableReader<'_>) -> Result<OldChunk> {
        let TableReader { segments, tenant, segment } = reader;
        let bytes = segments.bytes(tenant, segment, self.section).await?;
        OldChunk::decode(&bytes, self.plain_bytes as usize)
            .map_err(|e| e.context(format!("reading {}", segment_path(tenant, segment.id))))
    }
}

/// The section `rollup` or `corrections`: its chunks, by ascending hour.
#[derive(Debug, Default)]
pub struct OldDirectory(pub(super) Vec<OldPlace>);

impl OldDirectory {
    /// Reads `section`. Errors: `Data`, and those of the store.
    pub async fn read(reader: TableReader<'_>, section: Option<Section>) -> Result<Arc<Self>> {
        let Some(section) = section else { return Ok(Arc::default()) };
        reader.segments.section(reader.tenant, reader.segment, section).await
    }

    /// Returns the places of the chunks in the object.
    pub fn sections(&self) -> impl Iterator<Item = Section> + '_ {
        self.0.iter().map(|place| place.section)
    }

    /// Appends the chunks and the directory to another segment. Errors: `Data`, and those of the store.
    pub async fn copy(&self, reader: TableReader<'_>, out: &mut SegmentWriter) -> Result<Section> {
        let mut directory = Vec::new();
        for place in &self.0 {
            let chunk = reader.segments.bytes(reader.tenant, reader.segment, place.section).await?;
            let Section { offset, bytes, crc } = out.append(&chunk);
            let [hour, rows, plain_bytes] =
                [place.hour, place.rows, place.plain_bytes].map(u64::from);
            for number in [hour, rows, plain_bytes, offset, bytes, u64::from(crc)] {
                write_varint(&mut directory, number);
            }
            out.drain().await?;
        }
        Ok(out.append(&directory))
    }
}

impl SectionContent for OldDirectory {
    fn decode(bytes: &[u8]) -> Result<Self> {
        let mut from = Reader(bytes);
        let mut places = Vec::new();
        while !from.0.is_empty() {
            places.push(OldPlace {
                hour: from.number()?,
                rows: from.number()?,
                plain_bytes: from.number()?,
                section: Section {
                    offset: from.number()?,
                    bytes: from.number()?,
                    crc: from.number()?,
                },
            });
        }
        Ok(Self(places))
    }

    fn memory_bytes(&self) -> usize {
        size_of_val(&*self.0)
    }
}
