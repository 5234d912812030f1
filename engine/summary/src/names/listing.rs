//! Answers a question for names or values from the section of a segment, as far as it can.

use skein_base::{
    error::{Error, Result},
    tenant::TenantId,
    time::Window,
};
use skein_catalog::{
    manifest::IndexSegment,
    ranges::Ranges,
    segment::{IndexSegments, segment_path},
};
use skein_traceql::{AttributeScope, FieldRef};

use super::{
    Entry, INTRINSICS, RESOURCE, SCOPES, SPAN, field_key,
    section::{Field, Names, Slot},
    slots,
};

/// The types of the values in a section.
const TYPES: [&str; 4] = ["string", "int", "float", "bool"];

/// A question for names or values.
#[derive(Debug, Clone, Copy)]
pub struct Question<'a> {
    /// The field whose values are wanted. None asks for names.
    pub field: Option<&'a FieldRef>,
    /// The only scope whose names are wanted.
    pub scope: Option<&'a str>,
    /// The time window. None means all times.
    pub window: Option<Window>,
    /// True if only some spans count. Then the section can only rule out blocks.
    pub is_filtered: bool,
}

impl Question<'_> {
    /// Returns true if a block with these times, both included, is among those of the question.
    pub fn reaches(&self, start_unix_nano: u64, end_unix_nano: u64) -> bool {
        const NANOS_PER_SECOND: u64 = 1_000_000_000;
        self.window.is_none_or(|window| {
            end_unix_nano >= window.start_unix_nano()
                && start_unix_nano < window.end_unix_nano() + NANOS_PER_SECOND
        })
    }

    /// Returns true if a block counts as a whole as soon as it reaches into the window. Otherwise
    /// only its traces in the window count.
    pub fn takes_whole_blocks(&self) -> bool {
        self.field.is_none() && !self.is_filtered
            || self.window.is_none_or(|window| window.end_seconds == u32::MAX)
    }

    /// Returns true if all spans of `slot` count.
    fn covers(&self, slot: &Slot) -> bool {
        match self.window {
            _ if self.is_filtered => false,
            Some(window) if !self.takes_whole_blocks() => {
                slot.first_start_unix_nano >= window.start_unix_nano()
                    && slot.last_end_unix_nano <= window.end_unix_nano()
            }
            _ => self.reaches(slot.last_start_unix_nano, slot.first_end_unix_nano),
        }
    }
}

/// The answer of one segment to a [`Question`].
#[derive(Debug, Default)]
pub struct Listing {
    /// The entries that certainly belong to the answer.
    pub certain: Vec<Entry>,
    /// The entries that may belong to it, each with the slots that have it.
    possible: Vec<(Entry, Vec<u8>)>,
    /// The slots that may have any entry.
    unknown: Vec<u8>,
    /// The serials of each slot.
    serials: Vec<Ranges>,
}

impl Listing {
    /// Returns the listing that leaves all blocks of `period` to be read.
    pub fn unknown(segment: &IndexSegment) -> Self {
        Self { unknown: slots::of([0]), serials: vec![segment.serials.clone()], ..Self::default() }
    }

    /// Asks the section of `period`. Cost: one request, and one more for each field whose values
    /// are in a chunk, unless they are cached. Errors: those of the store, `Data`.
    pub async fn read(
        segments: &IndexSegments,
        tenant: &TenantId,
        segment: &IndexSegment,
        question: Question<'_>,
    ) -> Result<Self> {
        let keys = question.field.map(keys_of);
        let Some(section) = segment.names.filter(|_| !keys.as_ref().is_some_and(Vec::is_empty))
        else {
            return Ok(Self::unknown(segment));
        };
        let names = segments.section::<Names>(tenant, segment, section).await?;
        let mut listing =
            Self { serials: names.slots.iter().map(Slot::serials).collect(), ..Self::default() };
        let has_blocks = |slot: &Slot| !slot.serials().without(&segment.dropped).is_empty();
        let reached = names.slots_where(|slot| {
            question.reaches(slot.first_start_unix_nano, slot.last_end_unix_nano)
                && has_blocks(slot)
        });
        // The section of a cut or downsampled segment also has the entries of spans that are gone.
        let mut covered = names.slots_where(|slot| {
            !segment.is_cut
                && question.covers(slot)
                && has_blocks(slot)
                && !slot.serials().meets(&segment.downsampled)
        });
        let lacking = names.slots_where(|slot| slot.lacks_names);
        let Some(keys) = keys else {
            for (key, field) in &names.fields {
                let name = entry_of(key, SCOPES.map(|(_, scope)| scope));
                let name = name.filter(|name| question.scope.is_none_or(|only| only == name.0));
                listing.add(name, &field.slots, &covered, &reached);
            }
            listing.unknown = slots::common(&lacking, &reached);
            return Ok(listing);
        };
        let absent = Field::default();
        for key in &keys {
            let field = names.fields.get(key).unwrap_or(&absent);
            let corrupt =
                || Error::data(format!("{} lacks {key}", segment_path(tenant, segment.id)));
            let chunk = match field.chunk.filter(|_| slots::overlap(&field.slots, &reached)) {
                Some(number) => {
                    let place = names.chunks.get(number as usize).ok_or_else(corrupt)?.section();
                    Some(segments.section::<Names>(tenant, segment, place).await?)
                }
                None => None,
            };
            let values = match &chunk {
                Some(chunk) => &chunk.fields.get(key).ok_or_else(corrupt)?.values,
                None => &field.values,
            };
            for (value, owners) in values {
                listing.add(entry_of(value, TYPES), owners, &covered, &reached);
            }
            slots::add_all(&mut listing.unknown, &field.unlisted);
            slots::add_all(&mut listing.unknown, &slots::without(&lacking, &field.slots));
            // The second key is that of resources. Their value counts only for a span without the
            // attribute.
            let unsure = names.slots_where(|slot| slot.lacks_names || slot.has_unused_resources);
            covered = slots::without(&slots::without(&covered, &field.slots), &unsure);
        }
        listing.unknown = slots::common(&listing.unknown, &reached);
        Ok(listing)
    }

    fn add(&mut self, entry: Option<Entry>, owners: &[u8], covered: &[u8], reached: &[u8]) {
        let Some(entry) = entry else { return };
        if slots::overlap(owners, covered) {
            self.certain.push(entry);
        } else if slots::overlap(owners, reached) {
            self.possible.push((entry, slots::common(owners, reached)));
        }
    }

    /// Returns false if no block of the question has an entry with this name or value.
    pub fn may_have(&self, text: &str) -> bool {
        let mut entries = self.certain.iter().chain(self.possible.iter().map(|(entry, _)| entry));
        slots::each(&self.unknown).next().is_some() || entries.any(|(_, own)| own == text)
    }

    /// Returns the serials of the blocks that may have an entry for which `is_found` is false. Once
    /// it was true for an entry, that entry counts as found in all later calls.
    pub fn serials_to_read(&mut self, is_found: impl Fn(&Entry) -> bool) -> Ranges {
        self.possible.retain(|(entry, _)| !is_found(entry));
        let mut wanted = self.unknown.clone();
        self.possible.iter().for_each(|(_, owners)| slots::add_all(&mut wanted, owners));
        let serials = slots::each(&wanted).filter_map(|slot| self.serials.get(slot));
        serials.flat_map(|serials| serials.ranges().iter().cloned()).collect()
    }
}

/// Returns the keys of the fields that have the values of `field`, or none if no section has them.
pub(super) fn keys_of(field: &FieldRef) -> Vec<String> {
    match field {
        FieldRef::Attribute { scope: AttributeScope::Any, name } => {
            vec![field_key(SPAN, name), field_key(RESOURCE, name)]
        }
        FieldRef::Attribute { scope, name } => {
            let own = SCOPES.iter().filter(|(own, _)| own == scope);
            own.map(|(_, scope)| field_key(scope, name)).collect()
        }
        FieldRef::Intrinsic(intrinsic) => {
            let own = INTRINSICS.iter().filter(|(own, _)| own == intrinsic);
            own.map(|(_, key)| (*key).to_owned()).collect()
        }
        FieldRef::Text(_) => Vec::new(),
    }
}

/// Parses `<kind>:<text>`. Returns None if the kind is not among `kinds`.
fn entry_of<const N: usize>(key: &str, kinds: [&'static str; N]) -> Option<Entry> {
    let (kind, text) = key.split_once(':')?;
    Some((kinds.into_iter().find(|own| *own == kind)?, text.to_owned()))
}
