//! Joins the sections `names` of several periods.

use std::sync::Arc;

use futures::future::try_join_all;
use skein_base::{error::Result, tenant::TenantId};
use skein_catalog::{
    period::{PeriodWriter, Periods, Section, SectionContent, period_path},
    root::Period,
};

use super::{
    section::{FIELD_VALUES_MAX, Field, NAMES_BYTES_MAX, Names, SLOTS_MAX, entry_bytes},
    slots,
};

/// Appends the section of the period that is joined from `inputs`, which ascend by serial. Returns
/// None if an input is cut, or has blocks but no section. Cost: one request per section and chunk.
/// Errors: those of the store, `Data`.
pub async fn join_names(
    periods: &Periods,
    tenant: &TenantId,
    inputs: &[Arc<Period>],
    out: &mut PeriodWriter,
) -> Result<Option<Section>> {
    if inputs.iter().any(|it| it.is_cut || it.names.is_none() && it.totals.blocks > 0) {
        return Ok(None);
    }
    let mut joined = Joined::default();
    // The newest come first, so that they keep their names and values if a limit is reached.
    for period in inputs.iter().rev() {
        if let Some(section) = period.names {
            joined.add(read_whole(periods, tenant, period, section).await?);
        }
    }
    if joined.names.slots.is_empty() {
        return Ok(None);
    }
    joined.finish().write(out).map(Some)
}

/// Reads a section with the values of all its fields.
async fn read_whole(
    periods: &Periods,
    tenant: &TenantId,
    period: &Period,
    section: Section,
) -> Result<Names> {
    let read = |section| async move {
        let bytes = periods.bytes(tenant, period, section).await?;
        Names::decode(&bytes).map_err(|e| e.context(period_path(tenant, period.id)))
    };
    let mut names = read(section).await?;
    let reading: Vec<_> = names.chunks.drain(..).map(|chunk| read(chunk.section())).collect();
    for (key, moved) in try_join_all(reading).await?.into_iter().flat_map(|chunk| chunk.fields) {
        if let Some(field) = names.fields.get_mut(&key) {
            (field.values, field.chunk) = (moved.values, None);
        }
    }
    Ok(names)
}

/// A section while others are added to it.
#[derive(Default)]
pub(super) struct Joined {
    names: Names,
    names_bytes: usize,
}

impl Joined {
    /// Adds the slots of an older section, whose fields must have their values. Slots are numbered
    /// from the newest to the oldest.
    pub(super) fn add(&mut self, mut input: Names) {
        let first = self.names.slots.len();
        renumber(&mut input, |slot| first + slot);
        self.names.slots.append(&mut input.slots);
        for (key, field) in input.fields {
            // A settle does not count its intrinsics either.
            if !self.names.fields.contains_key(&key) && !key.starts_with("intrinsic:") {
                let bytes = self.names_bytes + entry_bytes(key.len());
                if bytes > NAMES_BYTES_MAX {
                    slots::each(&field.slots).for_each(|at| self.mark_as_lacking(at));
                    continue;
                }
                self.names_bytes = bytes;
            }
            add_field(self.names.fields.entry(key).or_default(), field);
        }
        self.names.limit_values();
    }

    fn mark_as_lacking(&mut self, slot: usize) {
        if let Some(slot) = self.names.slots.get_mut(slot) {
            slot.lacks_names = true;
        }
    }

    /// Returns the section. If it has too many slots, neighbours become one.
    pub(super) fn finish(self) -> Names {
        let mut names = self.names;
        let together = names.slots.len().div_ceil(SLOTS_MAX);
        if together <= 1 {
            return names;
        }
        // A slot that lacks names may have any field. Its neighbour must not answer for it.
        let lacking = names.slots_where(|slot| slot.lacks_names);
        for field in names.fields.values_mut() {
            slots::add_all(&mut field.unlisted, &slots::without(&lacking, &field.slots));
        }
        renumber(&mut names, |slot| slot / together);
        let groups = names.slots.chunks(together);
        names.slots =
            groups.filter_map(|group| group.iter().cloned().reduce(|a, b| a.with(&b))).collect();
        names
    }
}

/// Adds the slots and values of `more` to `field`. If there are too many values then, the new ones
/// are not listed.
fn add_field(field: &mut Field, more: Field) {
    slots::add_all(&mut field.slots, &more.slots);
    slots::add_all(&mut field.unlisted, &more.unlisted);
    for (value, owners) in more.values {
        if field.values.len() < FIELD_VALUES_MAX || field.values.contains_key(&value) {
            slots::add_all(field.values.entry(value).or_default(), &owners);
        } else {
            slots::add_all(&mut field.unlisted, &owners);
        }
    }
}

/// Changes the numbers in all sets of slots.
fn renumber(names: &mut Names, number: impl Fn(usize) -> usize) {
    for field in names.fields.values_mut() {
        for set in
            [&mut field.slots, &mut field.unlisted].into_iter().chain(field.values.values_mut())
        {
            *set = slots::of(slots::each(set).map(&number));
        }
    }
}
