//! Changes to an encoded protobuf message. They are collected during one walk, and then applied in
//! one copy. A message without changes is never copied.

use std::ops::Range;

use skein_spans::otlp::wire::{Field, Fields, WireError, write_bytes_field, write_varint};

/// A field of a message.
#[derive(Clone, Copy)]
pub(super) struct Entry<'a> {
    pub(super) number: u32,
    pub(super) field: Field<'a>,
    /// Its bytes, including the tag.
    pub(super) whole: &'a [u8],
}

/// Returns the fields of `message`. An error is the last item.
#[inline]
pub(super) fn entries(message: &[u8]) -> impl Iterator<Item = Result<Entry<'_>, WireError>> {
    let mut fields = Fields::new(message);
    std::iter::from_fn(move || {
        let before = fields.rest();
        let next = fields.next_field().transpose()?;
        let whole = &before[..before.len() - fields.rest().len()];
        if next.is_err() {
            fields = Fields::new(&[]);
        }
        Some(next.map(|(number, field)| Entry { number, field, whole }))
    })
}

struct Edit {
    /// The addresses of the replaced bytes.
    replaced: Range<usize>,
    /// The position of the new bytes in [`Edits::replacements`].
    replacement: Range<usize>,
}

/// The edits of one message, by ascending addresses.
#[derive(Default)]
pub(super) struct Edits {
    list: Vec<Edit>,
    replacements: Vec<u8>,
    /// The number of bytes by which the edits make the message longer.
    growth: isize,
}

/// The state of [`Edits`] before the walk enters a nested message.
#[derive(Clone, Copy)]
pub(super) struct Mark {
    edits: usize,
    growth: isize,
}

impl Edits {
    pub(super) fn remove(&mut self, part: &[u8]) {
        self.replace(part, &[]);
    }

    pub(super) fn replace(&mut self, part: &[u8], bytes: &[u8]) {
        self.insert(self.list.len(), part, |out| out.extend_from_slice(bytes));
    }

    /// Replaces `part` with the length-delimited field `number`.
    pub(super) fn replace_with_field(&mut self, part: &[u8], number: u32, content: &[u8]) {
        self.insert(self.list.len(), part, |out| write_bytes_field(out, number, content));
    }

    #[inline]
    pub(super) fn mark(&self) -> Mark {
        Mark { edits: self.list.len(), growth: self.growth }
    }

    /// Corrects the length of the nested message `entry`, whose `content` has all edits since `mark`.
    #[inline]
    pub(super) fn close(&mut self, mark: Mark, entry: Entry<'_>, content: &[u8]) {
        if self.growth == mark.growth {
            return;
        }
        let length = content.len().saturating_add_signed(self.growth - mark.growth);
        let head = &entry.whole[..entry.whole.len() - content.len()];
        self.insert(mark.edits, head, |out| {
            write_varint(out, u64::from(entry.number) << 3 | 2);
            write_varint(out, length as u64);
        });
    }

    fn insert(&mut self, at: usize, part: &[u8], write: impl FnOnce(&mut Vec<u8>)) {
        let first = self.replacements.len();
        write(&mut self.replacements);
        let replacement = first..self.replacements.len();
        let address = part.as_ptr().addr();
        self.growth += replacement.len() as isize - part.len() as isize;
        self.list.insert(at, Edit { replaced: address..address + part.len(), replacement });
    }

    /// Returns `message` with the edits, all of which must be of its parts. Returns None without edits.
    pub(super) fn applied_to(&self, message: &[u8]) -> Option<Vec<u8>> {
        if self.list.is_empty() {
            return None;
        }
        let origin = message.as_ptr().addr();
        let mut out = Vec::with_capacity(message.len().saturating_add_signed(self.growth));
        let mut done = 0;
        for Edit { replaced, replacement } in &self.list {
            out.extend_from_slice(&message[done..replaced.start - origin]);
            out.extend_from_slice(&self.replacements[replacement.clone()]);
            done = replaced.end - origin;
        }
        out.extend_from_slice(&message[done..]);
        Some(out)
    }
}
