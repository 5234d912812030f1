//! The attribute index of a tenant: the attribute names and values of its small blocks, in one
//! object.
//!
//! Editors ask for names and values while the user types. Without the index, such a query sends one
//! request per block. A quiet tenant has many small blocks even after merging, because each hour
//! keeps a block of its own.
//!
//! The index says which blocks have each name and value. It never decides which blocks exist: a
//! query brings its own list of blocks, and reads those for which the index has no answer. So an
//! old, damaged or missing index costs requests but changes no answer. See "Attribute index" in
//! `engine/FORMAT.md`.
//!
//! | module | job |
//! |---|---|
//! | `slots` | sets of blocks as bitmaps |
//! | `update` | adds and removes blocks |

mod slots;
mod update;

use std::{
    collections::{BTreeMap, HashMap},
    io::{Read, Write},
    sync::Arc,
};

use prost::Message;
use skein_base::error::{Error, Result};
use skein_catalog::meta::BlockMeta;
use skein_proto::tempo::TagValue;
use skein_query::TagScope;
use skein_spans::BlockId;
use skein_traceql::{AttributeScope, FieldRef, Intrinsic};

pub(super) use self::update::{BLOCKS_MAX, Update};
use super::tags::NamesByScope;

/// An index of another version is ignored and built again. Raise this number when the values of a
/// field are written differently, or old answers would stay in the store.
const VERSION: u32 = 1;
const LEVEL: i32 = 3;
/// The largest size of an unpacked index. A damaged object must not allocate more.
const BYTES_MAX: u64 = 128 << 20;
/// The estimated memory of a field or a value besides its text and its bitmaps.
const ENTRY_BYTES: usize = 128;

/// The scopes of attributes, each with the start of its keys in the index.
const SCOPES: [(TagScope, AttributeScope, &str); 5] = [
    (TagScope::Resource, AttributeScope::Resource, "resource"),
    (TagScope::Span, AttributeScope::Span, "span"),
    (TagScope::Event, AttributeScope::Event, "event"),
    (TagScope::Link, AttributeScope::Link, "link"),
    (TagScope::Instrumentation, AttributeScope::Instrumentation, "instrumentation"),
];

/// The intrinsics whose values are in the index, each with its key.
const INTRINSICS: [(Intrinsic, &str); 7] = [
    (Intrinsic::Name, "intrinsic:name"),
    (Intrinsic::StatusMessage, "intrinsic:statusMessage"),
    (Intrinsic::RootName, "intrinsic:rootName"),
    (Intrinsic::RootService, "intrinsic:rootService"),
    (Intrinsic::EventName, "intrinsic:eventName"),
    (Intrinsic::InstrumentationName, "intrinsic:instrumentationName"),
    (Intrinsic::InstrumentationVersion, "intrinsic:instrumentationVersion"),
];

/// The names and values of some blocks. Each block has a slot, which is its bit in the bitmaps.
#[derive(Clone, PartialEq, Message)]
pub(super) struct AttributeIndex {
    #[prost(uint32, tag = "1")]
    version: u32,
    /// The id of the block in each slot. Empty for a free slot.
    #[prost(bytes = "vec", repeated, tag = "2")]
    blocks: Vec<Vec<u8>>,
    /// The blocks that have too many names or cannot be read. They have a slot only so that they
    /// are not tried again.
    #[prost(bytes = "vec", tag = "3")]
    left_out: Vec<u8>,
    /// The attributes and intrinsics, by [`key_of`].
    #[prost(btree_map = "string, message", tag = "4")]
    fields: BTreeMap<String, Field>,
}

/// An attribute or an intrinsic.
#[derive(Clone, PartialEq, Message)]
struct Field {
    /// The blocks that have the field.
    #[prost(bytes = "vec", tag = "1")]
    blocks: Vec<u8>,
    /// The blocks whose values are not in `values`, because there are too many or too long ones.
    #[prost(bytes = "vec", tag = "2")]
    unlisted: Vec<u8>,
    /// The blocks of each value. The key is `<type>:<text>`.
    #[prost(btree_map = "string, bytes", tag = "3")]
    values: BTreeMap<String, Vec<u8>>,
}

/// The answer of an index to a question about some blocks.
#[derive(Debug, Default)]
pub(super) struct Answer<T> {
    /// The names or values of the blocks in `answered`.
    pub(super) found: T,
    pub(super) answered: Vec<Arc<BlockMeta>>,
    /// The blocks that must be read.
    pub(super) others: Vec<Arc<BlockMeta>>,
}

/// Returns the key of a field in the index, or None if the index never has such a field.
fn key_of(field: &FieldRef) -> Option<String> {
    match field {
        FieldRef::Attribute { scope: AttributeScope::Any, name } => Some(format!("any:{name}")),
        FieldRef::Attribute { scope, name } => {
            let (.., prefix) = SCOPES.iter().find(|(_, own, _)| own == scope)?;
            Some(format!("{prefix}:{name}"))
        }
        FieldRef::Intrinsic(intrinsic) => {
            INTRINSICS.iter().find(|(own, _)| own == intrinsic).map(|(_, key)| (*key).to_owned())
        }
    }
}

impl AttributeIndex {
    /// Parses the stored object. Returns an empty index if the object is of another version.
    /// Errors: `Data`.
    pub(super) fn parse(bytes: &[u8]) -> Result<Self> {
        let damaged = || Error::data("reading the attribute index");
        let mut unpacked = Vec::new();
        zstd::Decoder::new(bytes)
            .and_then(|decoder| decoder.take(BYTES_MAX).read_to_end(&mut unpacked))
            .map_err(|e| damaged().with_source(e))?;
        // The checksum is at the end, so a part of the object was not checked.
        if unpacked.len() as u64 == BYTES_MAX {
            return Err(damaged().context("the object is too large"));
        }
        let index = Self::decode(&*unpacked).map_err(|e| damaged().with_source(e))?;
        Ok(if index.version == VERSION { index } else { Self::default() })
    }

    /// Returns the object to store. Errors: `Internal`.
    pub(super) fn write(&self) -> Result<Vec<u8>> {
        let pack = || {
            let mut encoder = zstd::Encoder::new(Vec::new(), LEVEL)?;
            encoder.include_checksum(true)?;
            encoder.write_all(&self.encode_to_vec())?;
            encoder.finish()
        };
        pack().map_err(|e| Error::internal("packing the attribute index").with_source(e))
    }

    /// Estimates the memory of the index.
    pub(super) fn memory_bytes(&self) -> usize {
        let values: usize = self.fields.values().map(|field| field.values.len()).sum();
        self.encoded_len() + (self.blocks.len() + self.fields.len() + values) * ENTRY_BYTES
    }

    /// Returns the slot of each block, including the blocks that are left out.
    pub(super) fn slots(&self) -> HashMap<BlockId, usize> {
        let id =
            |bytes: &[u8]| Some(BlockId::from_u128(u128::from_be_bytes(bytes.try_into().ok()?)));
        self.blocks.iter().zip(0..).filter_map(|(bytes, slot)| Some((id(bytes)?, slot))).collect()
    }

    /// Returns the attribute names of those of `blocks` that are in the index.
    pub(super) fn names(&self, blocks: Vec<Arc<BlockMeta>>) -> Answer<NamesByScope> {
        let (chosen, mut answer) = self.choose::<NamesByScope>(blocks, &[]);
        let fields = self.fields.iter().filter(|(_, field)| slots::overlap(&field.blocks, &chosen));
        for (prefix, name) in fields.filter_map(|(key, _)| key.split_once(':')) {
            if let Some((scope, ..)) = SCOPES.iter().find(|(.., own)| *own == prefix) {
                answer.found.entry(*scope).or_default().insert(name.to_owned());
            }
        }
        answer
    }

    /// Returns the values of `field` in those of `blocks` for which the index has them all.
    pub(super) fn values(
        &self,
        field: &FieldRef,
        blocks: Vec<Arc<BlockMeta>>,
    ) -> Answer<Vec<TagValue>> {
        let Some(key) = key_of(field) else {
            return Answer { others: blocks, ..Answer::default() };
        };
        let Some(field) = self.fields.get(&key) else { return self.choose(blocks, &[]).1 };
        let (chosen, answer) = self.choose::<Vec<TagValue>>(blocks, &field.unlisted);
        let values = field.values.iter().filter(|(_, blocks)| slots::overlap(blocks, &chosen));
        let value =
            |(kind, text): (&str, &str)| TagValue { r#type: kind.into(), value: text.into() };
        let found = values.filter_map(|(key, _)| key.split_once(':')).map(value).collect();
        Answer { found, ..answer }
    }

    /// Divides `blocks` into those for which the index answers, and the others. The index does not
    /// answer for the slots in `excluded`. Also returns the slots of the first group.
    fn choose<T: Default>(
        &self,
        blocks: Vec<Arc<BlockMeta>>,
        excluded: &[u8],
    ) -> (Vec<u8>, Answer<T>) {
        let (known, mut chosen, mut answer) = (self.slots(), Vec::new(), Answer::<T>::default());
        let is_usable =
            |slot: &usize| !slots::has(&self.left_out, *slot) && !slots::has(excluded, *slot);
        for block in blocks {
            match known.get(&block.id).copied().filter(is_usable) {
                Some(slot) => {
                    slots::add(&mut chosen, slot);
                    answer.answered.push(block);
                }
                None => answer.others.push(block),
            }
        }
        (chosen, answer)
    }
}
