//! Changes an attribute index: removes the blocks that are gone, and adds new ones.
//!
//! The values of a new block come from the same code that answers a query without the index. So
//! both give the same answer.

use std::collections::{BTreeMap, HashSet};

use skein_base::{
    error::{ErrorKind, Result},
    memory::Pool,
};
use skein_proto::tempo::TagValue;
use skein_source::{SourceRef, stats::ScanMetrics};
use skein_spans::BlockId;
use skein_traceql::{AttributeScope, FieldRef};

use super::{AttributeIndex, INTRINSICS, SCOPES, VERSION, key_of, slots};
use crate::service::{tags, tags::FoundValues};

/// The most blocks in an index. Each value takes one bit per block.
pub(in crate::service) const BLOCKS_MAX: usize = 4096;
/// A block with more fields is left out. An attribute of spans or resources counts twice, because
/// it can also be asked for without its scope.
const BLOCK_FIELDS_MAX: usize = 2048;
/// The most fields in an index. Blocks that would add more are left out.
const FIELDS_MAX: usize = 8192;
/// The most values of one field. Attributes with more, such as the ids of users, would make the
/// index large for all queries.
const FIELD_VALUES_MAX: usize = 2048;
/// The most values of all fields together.
const VALUES_MAX: usize = 65_536;
/// The longest value and the longest name.
const TEXT_BYTES_MAX: usize = 512;

/// An index while it is changed.
#[derive(Debug)]
pub(in crate::service) struct Update {
    index: AttributeIndex,
    /// The number of values of all fields.
    values: usize,
    /// The fields that have too many values. They are not read from further blocks.
    dropped: HashSet<String>,
}

impl Update {
    /// Starts with `index`, and removes all blocks that are not in `kept`.
    pub(in crate::service) fn keeping(mut index: AttributeIndex, kept: &HashSet<BlockId>) -> Self {
        let mut gone = Vec::new();
        for (_, slot) in index.slots().into_iter().filter(|(id, _)| !kept.contains(id)) {
            index.blocks[slot].clear();
            slots::add(&mut gone, slot);
        }
        slots::remove_all(&mut index.left_out, &gone);
        index.fields.retain(|_, field| {
            slots::remove_all(&mut field.blocks, &gone);
            slots::remove_all(&mut field.unlisted, &gone);
            field.values.retain(|_, blocks| {
                slots::remove_all(blocks, &gone);
                !blocks.is_empty()
            });
            !field.blocks.is_empty()
        });
        let values = index.fields.values().map(|field| field.values.len()).sum();
        Self { index, values, dropped: HashSet::new() }
    }

    /// Adds the names and values of a block. A damaged block is left out. Cost: decodes all its
    /// attributes. Errors: those of the block, `Exhausted`.
    pub(in crate::service) async fn add(
        &mut self,
        id: BlockId,
        block: SourceRef,
        pool: &Pool,
    ) -> Result<()> {
        let fields = fields_of(&block);
        let new = fields.keys().filter(|key| !self.index.fields.contains_key(*key)).count();
        if fields.len() > BLOCK_FIELDS_MAX
            || self.index.fields.len() + new > FIELDS_MAX
            || fields.keys().any(|key| key.len() > TEXT_BYTES_MAX)
        {
            self.leave_out(id);
            return Ok(());
        }
        let (block, metrics) = ([block], ScanMetrics::default());
        let mut found = Vec::with_capacity(fields.len());
        for (key, field) in fields {
            if self.dropped.contains(&key) {
                found.push((key, None));
                continue;
            }
            let mut report = |_: &FoundValues| None;
            match tags::values_of(&block, &field, None, None, &metrics, pool, &mut report).await {
                Ok(values) => found.push((key, Some(values))),
                Err(error) if error.kind() == ErrorKind::Data => {
                    self.leave_out(id);
                    return Ok(());
                }
                Err(error) => return Err(error),
            }
        }
        let slot = self.take_slot(id);
        for (key, values) in found {
            self.add_values(slot, key, values);
        }
        Ok(())
    }

    /// Records that the index does not answer for a block.
    pub(in crate::service) fn leave_out(&mut self, id: BlockId) {
        let slot = self.take_slot(id);
        slots::add(&mut self.index.left_out, slot);
    }

    /// Returns the changed index.
    pub(in crate::service) fn finish(self) -> AttributeIndex {
        AttributeIndex { version: VERSION, ..self.index }
    }

    fn take_slot(&mut self, id: BlockId) -> usize {
        let blocks = &mut self.index.blocks;
        let slot = blocks.iter().position(Vec::is_empty).unwrap_or(blocks.len());
        blocks.resize(blocks.len().max(slot + 1), Vec::new());
        blocks[slot] = id.0.as_bytes().to_vec();
        slot
    }

    /// Records that the block in `slot` has the field `key`. `values` is None if they were not read.
    fn add_values(&mut self, slot: usize, key: String, values: Option<Vec<TagValue>>) {
        let field = self.index.fields.entry(key.clone()).or_default();
        slots::add(&mut field.blocks, slot);
        let are_short =
            |values: &Vec<TagValue>| values.iter().all(|one| one.value.len() <= TEXT_BYTES_MAX);
        let Some(values) = values.filter(are_short) else {
            return slots::add(&mut field.unlisted, slot);
        };
        let before = field.values.len();
        for TagValue { r#type: kind, value } in values {
            slots::add(field.values.entry(format!("{kind}:{value}")).or_default(), slot);
        }
        self.values += field.values.len() - before;
        if field.values.len() > FIELD_VALUES_MAX {
            self.drop_values(key);
        }
        while self.values > VALUES_MAX {
            let largest = self.index.fields.iter().max_by_key(|(_, field)| field.values.len());
            let Some(key) = largest.map(|(key, _)| key.clone()) else { return };
            self.drop_values(key);
        }
    }

    /// Drops all values of a field. Queries then read them from the blocks.
    fn drop_values(&mut self, key: String) {
        if let Some(field) = self.index.fields.get_mut(&key) {
            self.values -= std::mem::take(&mut field.values).len();
            field.unlisted = field.blocks.clone();
        }
        self.dropped.insert(key);
    }
}

/// Returns all fields of a block for which the index answers, by their keys.
fn fields_of(block: &SourceRef) -> BTreeMap<String, FieldRef> {
    let mut fields = Vec::from(INTRINSICS.map(|(intrinsic, _)| FieldRef::Intrinsic(intrinsic)));
    let names = tags::all_names(std::slice::from_ref(block));
    for (listed, scope, _) in SCOPES {
        for name in names.get(&listed).into_iter().flatten() {
            fields.push(FieldRef::Attribute { scope, name: name.clone() });
            if matches!(scope, AttributeScope::Span | AttributeScope::Resource) {
                fields.push(FieldRef::Attribute { scope: AttributeScope::Any, name: name.clone() });
            }
        }
    }
    fields.into_iter().filter_map(|field| Some((key_of(&field)?, field))).collect()
}
