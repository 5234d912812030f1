//! The stored form of the section `names`, and its limits.
//!
//! The section has the slots, all fields, and the values of the small fields. The values of the
//! others lie in **chunks** before it, so that a question for one field fetches little else. Section
//! and chunks are the same protobuf message, packed with zstd.

use std::{cmp::Reverse, collections::BTreeMap, io::Read};

use prost::Message;
use skein_base::error::{Error, Result};
use skein_catalog::{
    ranges::Ranges,
    segment::{Section, SectionContent, SegmentWriter},
};

use super::slots;

/// The most values of one field that a segment lists.
pub const FIELD_VALUES_MAX: usize = 2048;
/// The longest value that is listed.
pub(super) const VALUE_BYTES_MAX: usize = 512;
const _: () = assert!(VALUE_BYTES_MAX < crate::values::PLACEHOLDER_BYTES);
/// The most slots of a section.
pub(super) const SLOTS_MAX: usize = 512;
/// The most memory of all names, by [`entry_bytes`]: some 14,000 names.
pub(super) const NAMES_BYTES_MAX: usize = 2 << 20;
/// The most memory of all values, by [`entry_bytes`]: some 110,000 values.
pub(super) const VALUES_BYTES_MAX: usize = 16 << 20;
/// The values in the section itself, and those in a chunk, take about this much memory.
const CHUNK_BYTES: usize = 512 << 10;
/// The largest unpacked message. A corrupt one must not allocate more.
const UNPACKED_BYTES_MAX: u64 = 64 << 20;
/// Editors ask for these fields most often. So their values come first, and need no chunk.
const USUAL_FIELDS: [&str; 2] = ["resource:service.name", "intrinsic:name"];

/// Estimates the memory of a name or value with a text of this size, including its set of slots.
pub(super) const fn entry_bytes(text_bytes: usize) -> usize {
    text_bytes + 128
}

/// The section, or one of its chunks. A chunk has only fields with their values.
#[derive(Clone, PartialEq, Message)]
pub(super) struct Names {
    #[prost(message, repeated, tag = "1")]
    pub(super) slots: Vec<Slot>,
    /// The attributes and intrinsics, by `<scope>:<name>`.
    #[prost(btree_map = "string, message", tag = "2")]
    pub(super) fields: BTreeMap<String, Field>,
    #[prost(message, repeated, tag = "3")]
    pub(super) chunks: Vec<Chunk>,
}

/// The blocks of one indexing job, or of neighbouring indexes.
#[derive(Clone, PartialEq, Message)]
pub(super) struct Slot {
    /// The start and the end of each range of serials.
    #[prost(uint64, repeated, tag = "1")]
    pub(super) serials: Vec<u64>,
    /// The earliest start of a block.
    #[prost(uint64, tag = "2")]
    pub(super) first_start_unix_nano: u64,
    /// The latest start of a block.
    #[prost(uint64, tag = "3")]
    pub(super) last_start_unix_nano: u64,
    /// The earliest end of a block.
    #[prost(uint64, tag = "4")]
    pub(super) first_end_unix_nano: u64,
    /// The latest end of a block.
    #[prost(uint64, tag = "5")]
    pub(super) last_end_unix_nano: u64,
    /// True if the blocks have more names than the section lists for this slot.
    #[prost(bool, tag = "6")]
    pub(super) lacks_names: bool,
    /// True if a block has a resource without spans. `resource.key` has its values, `.key` has not.
    #[prost(bool, tag = "7")]
    pub(super) has_unused_resources: bool,
}

/// An attribute or an intrinsic.
#[derive(Clone, PartialEq, Message)]
pub(super) struct Field {
    /// The slots that have the field.
    #[prost(bytes = "vec", tag = "1")]
    pub(super) slots: Vec<u8>,
    /// The slots that may have values that are not listed: too many, or too long ones.
    #[prost(bytes = "vec", tag = "2")]
    pub(super) unlisted: Vec<u8>,
    /// The slots of each value, by `<type>:<text>`. Empty if they are in a chunk.
    #[prost(btree_map = "string, bytes", tag = "3")]
    pub(super) values: BTreeMap<String, Vec<u8>>,
    /// The number of the chunk that has the values.
    #[prost(uint32, optional, tag = "4")]
    pub(super) chunk: Option<u32>,
    /// The [types](super::Types) of its values in all slots, or 0 if they were not recorded.
    #[prost(uint32, tag = "5")]
    pub(super) types: u32,
}

/// The place of a chunk in the object of the segment.
#[derive(Clone, PartialEq, Message)]
pub(super) struct Chunk {
    #[prost(uint64, tag = "1")]
    offset: u64,
    #[prost(uint64, tag = "2")]
    bytes: u64,
    #[prost(fixed32, tag = "3")]
    crc: u32,
}

impl Chunk {
    pub(super) fn section(&self) -> Section {
        Section { offset: self.offset, bytes: self.bytes, crc: self.crc }
    }
}

impl Slot {
    pub(super) fn serials(&self) -> Ranges {
        self.serials.as_chunks().0.iter().map(|&[start, end]| start..end).collect()
    }

    /// Returns the slot with the blocks of both.
    pub(super) fn with(&self, other: &Self) -> Self {
        let serials = self.serials().with(&other.serials());
        Self {
            serials: serials.ranges().iter().flat_map(|range| [range.start, range.end]).collect(),
            first_start_unix_nano: self.first_start_unix_nano.min(other.first_start_unix_nano),
            last_start_unix_nano: self.last_start_unix_nano.max(other.last_start_unix_nano),
            first_end_unix_nano: self.first_end_unix_nano.min(other.first_end_unix_nano),
            last_end_unix_nano: self.last_end_unix_nano.max(other.last_end_unix_nano),
            lacks_names: self.lacks_names || other.lacks_names,
            has_unused_resources: self.has_unused_resources || other.has_unused_resources,
        }
    }
}

impl Field {
    fn values_bytes(&self) -> usize {
        self.values.keys().map(|value| entry_bytes(value.len())).sum()
    }
}

impl Names {
    /// Returns the slots that pass `test`.
    pub(super) fn slots_where(&self, test: impl Fn(&Slot) -> bool) -> Vec<u8> {
        slots::of((0..self.slots.len()).filter(|&at| test(&self.slots[at])))
    }

    /// Drops the values of the largest fields, until all values are within their limit.
    pub(super) fn limit_values(&mut self) {
        let mut fields: Vec<_> =
            self.fields.values_mut().map(|it| (it.values_bytes(), it)).collect();
        let mut total: usize = fields.iter().map(|(bytes, _)| bytes).sum();
        fields.sort_by_key(|(bytes, _)| Reverse(*bytes));
        for (bytes, field) in fields {
            if total <= VALUES_BYTES_MAX {
                return;
            }
            total -= bytes;
            field.values.clear();
            slots::add_all(&mut field.unlisted, &field.slots);
        }
    }

    /// Appends the chunks and the section, and returns the place of the section. All fields must have
    /// their values. Errors: `Internal`.
    pub(super) fn write(mut self, out: &mut SegmentWriter) -> Result<Section> {
        let mut fields: Vec<_> = self.fields.iter_mut().collect();
        fields.sort_by_cached_key(|(key, field)| {
            (!USUAL_FIELDS.contains(&key.as_str()), field.values_bytes())
        });
        let (mut chunks, mut filled) = (Vec::<Self>::new(), 0);
        for (key, field) in fields.into_iter().filter(|(_, field)| !field.values.is_empty()) {
            if filled >= CHUNK_BYTES {
                chunks.push(Self::default());
                filled = 0;
            }
            filled += field.values_bytes();
            field.chunk = chunks.len().checked_sub(1).map(|last| last as u32);
            if let Some(chunk) = chunks.last_mut() {
                let values = std::mem::take(&mut field.values);
                chunk.fields.insert(key.clone(), Field { values, ..Field::default() });
            }
        }
        for chunk in chunks {
            let Section { offset, bytes, crc } = out.append(&chunk.packed()?);
            self.chunks.push(Chunk { offset, bytes, crc });
        }
        Ok(out.append(&self.packed()?))
    }

    fn packed(&self) -> Result<Vec<u8>> {
        zstd::bulk::compress(&self.encode_to_vec(), 3).map_err(|e| {
            Error::internal("compressing the names section of an index segment").with_source(e)
        })
    }
}

impl SectionContent for Names {
    fn decode(bytes: &[u8]) -> Result<Self> {
        let corrupt = || Error::data("failed to decode the names section");
        let mut unpacked = Vec::new();
        zstd::Decoder::new(bytes)
            .and_then(|decoder| decoder.take(UNPACKED_BYTES_MAX).read_to_end(&mut unpacked))
            .map_err(|e| corrupt().with_source(e))?;
        if unpacked.len() as u64 == UNPACKED_BYTES_MAX {
            return Err(corrupt().context("the section is too large"));
        }
        <Self as Message>::decode(&*unpacked).map_err(|e| corrupt().with_source(e))
    }

    fn memory_bytes(&self) -> usize {
        let fields = self.fields.iter().map(|(key, it)| entry_bytes(key.len()) + it.values_bytes());
        self.slots.len() * entry_bytes(0) + fields.sum::<usize>()
    }
}
