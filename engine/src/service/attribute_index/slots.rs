//! Sets of slots as bitmaps. Slot `n` is bit `n % 8` of byte `n / 8`. A bitmap ends with its last
//! byte that is not zero, so an empty set has no bytes.

/// Returns true if `set` has `slot`.
pub(super) fn has(set: &[u8], slot: usize) -> bool {
    set.get(slot / 8).is_some_and(|byte| byte >> (slot % 8) & 1 == 1)
}

/// Adds `slot` to `set`.
pub(super) fn add(set: &mut Vec<u8>, slot: usize) {
    set.resize(set.len().max(slot / 8 + 1), 0);
    set[slot / 8] |= 1 << (slot % 8);
}

/// Removes the slots in `removed` from `set`.
pub(super) fn remove_all(set: &mut Vec<u8>, removed: &[u8]) {
    set.iter_mut().zip(removed).for_each(|(byte, removed)| *byte &= !removed);
    set.truncate(set.iter().rposition(|byte| *byte != 0).map_or(0, |last| last + 1));
}

/// Returns true if some slot is in both sets.
pub(super) fn overlap(one: &[u8], other: &[u8]) -> bool {
    one.iter().zip(other).any(|(one, other)| one & other != 0)
}
