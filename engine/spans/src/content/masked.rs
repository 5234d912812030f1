//! Recognises the masked copy of a span beside its original.
//!
//! Ingesters mask the spans that arrive during a mask. If the mask is then cancelled or undone, a span that
//! was sent twice exists in both forms, and must count once. The original is the one that stays, so a
//! sender cannot hide a stored value by sending its span again with [`REDACTED`].

use std::hash::{BuildHasher, Hash};

use foldhash::quality::FixedState;
use memchr::memmem;

use super::Essence;

/// The text that takes the place of a secret.
pub const REDACTED: &str = "[redacted]";

/// Spans of one structure are compared in pairs. More than this many are not compared at all.
const COMPARED_MAX: usize = 64;

/// A digest of a span, from which its masked copies can be recognised.
#[derive(Debug)]
pub struct Outline {
    /// A hash of all that no mask changes: ids, times, codes and attribute keys.
    structure: u64,
    texts: Box<[TextDigest]>,
}

/// A digest of one field that a mask may change.
#[derive(Debug, PartialEq, Eq)]
struct TextDigest {
    hash: u32,
    /// The bytes beside the replacements, or the maximum if nothing was replaced.
    readable_bytes: u32,
}

impl TextDigest {
    fn of(text: &[u8]) -> Self {
        let replaced_bytes = memmem::find_iter(text, REDACTED).count() * REDACTED.len();
        let readable_bytes =
            if replaced_bytes == 0 { u32::MAX } else { (text.len() - replaced_bytes) as u32 };
        Self { hash: FixedState::default().hash_one(text) as u32, readable_bytes }
    }
}

impl Essence<'_> {
    /// Returns the outline of the span. Only spans with an equal `identity` can be copies, so it must
    /// hold their ids and starts unless all compared spans share them.
    pub fn outline(&self, identity: impl Hash) -> Outline {
        let of_events = self.events.iter().flat_map(|(_, _, pairs)| pairs.iter().copied());
        let pairs: Vec<_> = self.resource.iter().chain(self.attributes).chain(of_events).collect();
        let keys: Vec<_> = pairs.iter().map(|(key, _)| key).collect();
        let event_times: Vec<u64> = self.events.iter().map(|(time, ..)| *time).collect();
        let numbers = (self.duration_nanos, self.kind, self.status_code, self.parent_span_id);
        let structure = (identity, numbers, keys, event_times, &self.links);

        let scope: Vec<u8> = self.scope.iter().flat_map(|(_, bytes)| bytes).copied().collect();
        let texts = [self.name.as_bytes(), self.status_message, &scope]
            .into_iter()
            .chain(self.events.iter().map(|(_, name, _)| name.as_bytes()))
            .chain(pairs.iter().map(|(_, value)| value.as_slice()));
        Outline {
            structure: FixedState::default().hash_one(structure),
            texts: texts.map(TextDigest::of).collect(),
        }
    }
}

impl Outline {
    /// Returns true if the spans differ, and each difference is a text that this one has lost to a mask.
    fn is_masked_copy_of(&self, original: &Self) -> bool {
        let mut pairs = self.texts.iter().zip(&original.texts);
        self.texts != original.texts
            && pairs.all(|(own, other)| own == other || own.readable_bytes < other.readable_bytes)
    }
}

/// Returns the position of each span that is a masked copy of another, with the position of that
/// original. An original is no masked copy itself.
pub fn masked_copies(outlines: &[Outline]) -> Vec<(usize, usize)> {
    let mut positions: Vec<usize> = (0..outlines.len()).collect();
    positions.sort_by_key(|&at| outlines[at].structure);
    let mut found = Vec::new();
    for alike in positions.chunk_by(|&a, &b| outlines[a].structure == outlines[b].structure) {
        if alike.len() > COMPARED_MAX {
            continue;
        }
        let fuller = |at: usize| {
            alike.iter().copied().find(|&other| outlines[at].is_masked_copy_of(&outlines[other]))
        };
        for &copy in alike {
            let original = std::iter::successors(fuller(copy), |&at| fuller(at)).last();
            found.extend(original.map(|original| (copy, original)));
        }
    }
    found
}
