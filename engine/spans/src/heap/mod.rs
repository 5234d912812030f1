//! The *heap* of a head block or block: the bytes of its large values, with repeated text kept once.
//!
//! An LLM agent sends its whole conversation with every call, and services repeat their stack traces. So a
//! large value is cut into content-defined chunks, and the heap gets only the chunks that it lacks. The
//! value's column gets a [`Reference`], a short string that lists ranges of the heap:
//!
//! ```text
//! values       "A B C"   "A B C D"   "A X C"
//! heap         A B C D X
//! references   0..3      0..4        0..1, 4..5, 2..3
//! ```
//!
//! References stand for string attributes, status messages, and the bodies of strings, lists, maps and bytes
//! in encoded attributes. Sources expand them before they return a batch, so no query sees one. See "Large
//! values" in `engine/FORMAT.md`.
//!
//! | module | job |
//! |---|---|
//! | `reference` | the encoding of references |
//! | `deduplicator` | fills the heap of a builder |
//! | `encoded` | finds the values in encoded attributes |
//! | `arrays` | finds and replaces the references in Arrow arrays |
//! | `search` | finds the rows with a substring, without expanding their values |
//! | `candidates` | narrows such a search to a few pages of a block |

mod arrays;
mod candidates;
mod deduplicator;
mod encoded;
mod reference;
mod search;
#[cfg(test)]
mod tests;

use std::{borrow::Cow, ops::Range};

use arrow::{array::ArrayRef, buffer::Buffer, datatypes::Field, record_batch::RecordBatch};
use skein_base::error::{Error, Result};

pub(crate) use self::encoded::is_referenced_value;
use self::reference::may_have_reference;
pub use self::{
    arrays::{MOVED_STRING_BYTES_MIN, Replacer, ranges_in, replace_references},
    candidates::Candidates,
    deduplicator::{Deduplicator, belongs_in_heap},
    encoded::AttributeFields,
    reference::{Reference, ReferenceWriter, merged},
};

/// A heap, or those parts of it that a read needs.
#[derive(Debug, Clone, Default)]
pub struct Heap {
    /// Each part with its offset, ascending.
    parts: Vec<(u64, Buffer)>,
}

impl Heap {
    /// Adds the bytes at `offset`, which must lie after all earlier parts.
    pub fn push(&mut self, offset: u64, bytes: Buffer) {
        self.parts.push((offset, bytes));
    }

    /// Returns true if the heap has no bytes. Then no value of its spans is a reference.
    #[inline]
    pub fn is_empty(&self) -> bool {
        self.parts.is_empty()
    }

    /// Returns the total size of its parts.
    pub fn bytes(&self) -> u64 {
        self.parts.iter().map(|(_, part)| part.len() as u64).sum()
    }

    /// Returns the bytes from `offset` to the end of their part. They are empty if no part has it.
    fn bytes_from(&self, offset: u64) -> &[u8] {
        let after = self.parts.partition_point(|part| part.0 <= offset);
        let Some((start, bytes)) = self.parts[..after].last() else { return &[] };
        bytes.as_slice().get((offset - start) as usize..).unwrap_or_default()
    }

    /// Passes the bytes of `range` to `visit`, in one or more pieces. Errors: `Data` if the heap lacks some
    /// of them; those of `visit`.
    pub fn visit(
        &self,
        mut range: Range<u64>,
        mut visit: impl FnMut(&[u8]) -> Result<()>,
    ) -> Result<()> {
        while !range.is_empty() {
            let bytes = self.bytes_from(range.start);
            if bytes.is_empty() {
                return Err(Error::data("a large value refers to bytes outside the heap"));
            }
            let length = bytes.len().min((range.end - range.start) as usize);
            visit(&bytes[..length])?;
            range.start += length as u64;
        }
        Ok(())
    }

    /// Appends the bytes of `range` to `out`. Errors: `Data` if the heap lacks some of them.
    fn copy(&self, range: Range<u64>, out: &mut Vec<u8>) -> Result<()> {
        self.visit(range, |bytes| {
            out.extend_from_slice(bytes);
            Ok(())
        })
    }

    /// Appends the value of `reference` to `out`. Errors: `Data` if the heap lacks some of it.
    pub fn copy_value(&self, reference: Reference<'_>, out: &mut Vec<u8>) -> Result<()> {
        reference.ranges().try_for_each(|range| self.copy(range, out))
    }

    /// Returns the value that a builder with this heap has stored as `stored`.
    pub(crate) fn value<'a>(&self, stored: &'a [u8]) -> Cow<'a, [u8]> {
        let Some(reference) = Reference::of(stored).filter(|_| !self.is_empty()) else {
            return stored.into();
        };
        let mut value = Vec::with_capacity(reference.value_bytes());
        self.copy_value(reference, &mut value).expect("a builder refers only to its own heap");
        value.into()
    }

    /// Works like [`value`](Self::value) for encoded attributes.
    pub(crate) fn attributes<'a>(
        &self,
        stored: &'a [u8],
        fields: AttributeFields,
    ) -> Cow<'a, [u8]> {
        if self.is_empty() || !may_have_reference(stored) {
            return stored.into();
        }
        let mut whole = Vec::with_capacity(stored.len());
        encoded::replace_references(stored, fields, &mut whole, &mut |reference, out| {
            self.copy_value(reference, out)
        })
        .expect("a builder refers only to its own heap");
        whole.into()
    }

    /// Returns the size of encoded attributes with whole values.
    pub(crate) fn attribute_bytes(&self, stored: &[u8], fields: AttributeFields) -> usize {
        let references = encoded::references(if self.is_empty() { &[] } else { stored }, fields);
        stored.len() + references.map(Reference::value_bytes).sum::<usize>()
    }

    /// Returns the size of the value that is stored as `stored`.
    pub(crate) fn value_bytes(&self, stored: &[u8]) -> usize {
        let reference = Reference::of(stored).filter(|_| !self.is_empty());
        reference.map_or(stored.len(), Reference::value_bytes)
    }

    /// Returns `array`, a column of the span table, with whole values in place of its references. Errors:
    /// `Data`; `Exhausted` if the values exceed 2 GiB.
    pub fn expand(&self, field: &Field, array: &ArrayRef) -> Result<ArrayRef> {
        if self.is_empty() {
            return Ok(array.clone());
        }
        replace_references(field, array, &mut Expander(self))
    }

    /// Works like [`expand`](Self::expand) for all columns of `batch`.
    pub fn expand_batch(&self, batch: RecordBatch) -> Result<RecordBatch> {
        if self.is_empty() || batch.num_columns() == 0 {
            return Ok(batch);
        }
        let columns = batch.schema_ref().fields().iter().zip(batch.columns());
        let arrays = columns.map(|(field, array)| self.expand(field, array));
        Ok(RecordBatch::try_new(batch.schema(), arrays.collect::<Result<_>>()?)?)
    }
}

/// Replaces references by their values.
struct Expander<'a>(&'a Heap);

impl Replacer for Expander<'_> {
    fn expected_bytes(&self, reference: Reference<'_>) -> usize {
        reference.value_bytes()
    }

    fn replace(&mut self, _leaf: usize, reference: Reference<'_>, out: &mut Vec<u8>) -> Result<()> {
        self.0.copy_value(reference, out)
    }
}
