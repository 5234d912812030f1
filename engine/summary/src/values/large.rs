//! [`LargeHashes`]: hashes the long strings of span attributes where they lie in a block's heap.
//!
//! A segment has nothing of such a string but its hash: names and tables drop long values. So indexing does
//! not expand it, and its frame gets a *placeholder*, which is just long enough to be dropped too.

use std::{hash::Hasher, ops::Range};

use skein_base::error::{Error, Result};
use skein_eval::{ColumnNeeds, Frame};
use skein_source::{SourceRef, stats::ScanMetrics};
use skein_spans::{
    heap::{Heap, Reference, Replacer, replace_references},
    read::ColumnFinder,
    schema::Column,
};
use twox_hash::XxHash64;

use super::{Key, posted};
use crate::{calls::call_needs, scalars::Scalar, substrings::field_of, tables::table_needs};

/// The size of a placeholder, and of the shortest string that gets one.
pub(crate) const PLACEHOLDER_BYTES: usize = 513;

/// The hashes of the strings for which a frame has placeholders.
#[derive(Debug, Default)]
pub struct LargeHashes {
    /// The span attributes with placeholders, as ascending positions in the schema.
    attributes: Vec<u32>,
    pub(super) hashes: Vec<u64>,
}

impl LargeHashes {
    /// Loads `needs`, which must have all span attributes, into `frame`, which must be the whole row group
    /// `group` and have no columns. `custom` are the attributes of custom rollup tables. Errors: those of the
    /// source.
    pub async fn load(
        frame: &mut Frame,
        group: usize,
        mut needs: ColumnNeeds,
        custom: &[String],
    ) -> Result<Self> {
        let source = frame.source().clone();
        let attributes = only_hashed(&source, group, custom);
        let columns: Vec<Column> = attributes.iter().copied().map(Column::Attribute).collect();
        needs.columns.retain(|column| !columns.contains(column));
        let metrics = ScanMetrics::default();
        frame.load(&needs, &metrics).await?;
        let Some(block) = source.block().filter(|_| !columns.is_empty()) else {
            return Ok(Self::default());
        };
        let (batch, heap) = block.read_with_heap(group, &columns).await?;
        let finder = ColumnFinder::new(&batch);
        let mut hashes = Vec::new();
        for (&at, column) in attributes.iter().zip(columns) {
            let field = source.schema().field(column, &[]);
            let stored = finder
                .find(field.name())
                .ok_or_else(|| Error::data(format!("column {} was not read", field.name())))?;
            let key = Key::of(source.schema().attributes[at as usize].column.key.as_bytes());
            let mut hasher =
                ColumnHasher { heap: &heap, key, previous: Vec::new(), hashes: &mut hashes };
            frame.provide(column, replace_references(&field, stored, &mut hasher)?)?;
        }
        Ok(Self { attributes, hashes })
    }

    /// Returns true if the span attribute at `position` has placeholders.
    pub(super) fn has(&self, position: usize) -> bool {
        self.attributes.binary_search(&(position as u32)).is_ok()
    }
}

/// Returns true if `value`, of an attribute with placeholders, is one.
#[inline]
pub(super) fn is_placeholder(value: Scalar<'_>) -> bool {
    matches!(value, Scalar::Text(text) if text.len() == PLACEHOLDER_BYTES)
}

/// Returns the positions of the span attributes with references, except those whose text a segment needs.
fn only_hashed(source: &SourceRef, group: usize, custom: &[String]) -> Vec<u32> {
    let fields = &source.schema().attributes;
    let mut attributes: Vec<u32> = (0..fields.len() as u32)
        .filter(|&at| source.has_references(group, &[Column::Attribute(at)], &[]))
        .collect();
    let mut whole = table_needs(source, custom);
    whole.add_all(&call_needs(source));
    attributes.retain(|&at| {
        let has_substrings = field_of(fields[at as usize].column.key.as_bytes()).is_some();
        !has_substrings && !whole.columns.contains(&Column::Attribute(at))
    });
    attributes
}

/// Replaces the references of one column: by a placeholder, or by their value if that is shorter.
struct ColumnHasher<'a> {
    heap: &'a Heap,
    key: Key,
    /// The ranges of the last value, each with the state of the hash at its end. A conversation's next value
    /// begins with the same ranges, so only its new text is hashed.
    previous: Vec<(Range<u64>, XxHash64)>,
    hashes: &'a mut Vec<u64>,
}

impl ColumnHasher<'_> {
    fn hash(&mut self, reference: Reference<'_>) -> Result<u64> {
        let pairs = self.previous.iter().zip(reference.ranges());
        let shared = pairs.take_while(|(known, range)| known.0 == *range).count();
        self.previous.truncate(shared);
        let mut state = match self.previous.last() {
            Some((_, state)) => state.clone(),
            None => XxHash64::with_seed(self.key.0),
        };
        for range in reference.ranges().skip(shared) {
            self.heap.visit(range.clone(), |bytes| {
                state.write(bytes);
                Ok(())
            })?;
            self.previous.push((range, state.clone()));
        }
        Ok(posted(state.finish()))
    }
}

impl Replacer for ColumnHasher<'_> {
    fn expected_bytes(&self, _reference: Reference<'_>) -> usize {
        PLACEHOLDER_BYTES
    }

    fn replace(&mut self, _leaf: usize, reference: Reference<'_>, out: &mut Vec<u8>) -> Result<()> {
        if reference.value_bytes() < PLACEHOLDER_BYTES {
            return self.heap.copy_value(reference, out);
        }
        let hash = self.hash(reference)?;
        self.hashes.push(hash);
        out.resize(out.len() + PLACEHOLDER_BYTES, b'?');
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use skein_proto::otlp::common::v1::any_value::Value;
    use skein_testkit::{
        memory::unlimited_pool,
        random::{Random, seed},
    };

    use super::*;
    use crate::{
        attributes::FrameAttributes,
        random_blocks::{TestSpan, block_of, frames_of, pair},
        values::add_value_hashes,
    };

    fn hashes_of(frame: &Frame, large: LargeHashes) -> Vec<u64> {
        let attributes = FrameAttributes::of(frame).unwrap().with_hashes(large);
        let mut hashes = Vec::new();
        add_value_hashes(frame, &attributes, &mut hashes).unwrap();
        hashes
    }

    #[tokio::test]
    async fn placeholders_give_the_hashes_of_whole_values() {
        let mut random = Random::new(seed("placeholders_give_the_hashes_of_whole_values"));
        let mut messages: Vec<String> = Vec::new();
        let mut spans = Vec::new();
        for turn in 0..60_u64 {
            messages.push((0..60).map(|_| format!("{:016x}é", random.bits())).collect());
            if turn % 25 == 24 {
                messages.drain(1..5);
            }
            let edge = "e".repeat([40, 511, 512, 513, 514][turn as usize % 5]);
            let attributes = vec![
                pair("history", Value::StringValue(messages.concat())),
                pair("edge", Value::StringValue(edge)),
                pair("db.statement", Value::StringValue(messages[0].clone())),
                pair("custom", Value::StringValue(messages[0].clone())),
            ];
            spans.push(TestSpan { second: 100 - turn, attributes, ..TestSpan::default() });
        }
        let block = block_of(&spans).await;
        let needs = ColumnNeeds { columns: block.schema().columns(), events: Vec::new() };
        let mut frame = Frame::new(block.clone(), 0, None, &unlimited_pool());
        let custom = ["custom".to_owned()];
        let large = LargeHashes::load(&mut frame, 0, needs, &custom).await.unwrap();

        let first_length = |key: &str| {
            let (at, _) = block.schema().attribute_columns(key).next().unwrap();
            frame.texts(Column::Attribute(at)).unwrap().get(0).unwrap().len()
        };
        let lengths = ["history", "edge", "db.statement", "custom"].map(first_length);
        assert_eq!(lengths, [PLACEHOLDER_BYTES, 40, 60 * 18, 60 * 18]);
        let whole = frames_of(&block).await.swap_remove(0);
        assert_eq!(hashes_of(&frame, large), hashes_of(&whole, LargeHashes::default()));
    }
}
