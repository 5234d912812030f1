//! Sets of slots as bitmaps. Slot `n` is bit `n % 8` of byte `n / 8`. Missing bytes are zero.

/// Returns the set of these slots.
pub(super) fn of(slots: impl IntoIterator<Item = usize>) -> Vec<u8> {
    let mut set = Vec::new();
    for slot in slots {
        set.resize(set.len().max(slot / 8 + 1), 0);
        set[slot / 8] |= 1 << (slot % 8);
    }
    set
}

/// Returns the slots of `set`, ascending.
pub(super) fn each(set: &[u8]) -> impl Iterator<Item = usize> {
    (0..set.len() * 8).filter(|slot| set[slot / 8] >> (slot % 8) & 1 == 1)
}

/// Adds the slots of `more` to `set`.
pub(super) fn add_all(set: &mut Vec<u8>, more: &[u8]) {
    set.resize(set.len().max(more.len()), 0);
    set.iter_mut().zip(more).for_each(|(byte, more)| *byte |= more);
}

/// Returns the slots that are in both sets.
pub(super) fn common(one: &[u8], other: &[u8]) -> Vec<u8> {
    one.iter().zip(other).map(|(one, other)| one & other).collect()
}

/// Returns the slots of `set` that are not in `removed`.
pub(super) fn without(set: &[u8], removed: &[u8]) -> Vec<u8> {
    let removed = removed.iter().chain(std::iter::repeat(&0));
    set.iter().zip(removed).map(|(byte, removed)| byte & !removed).collect()
}

/// Returns true if some slot is in both sets.
pub(super) fn overlap(one: &[u8], other: &[u8]) -> bool {
    one.iter().zip(other).any(|(one, other)| one & other != 0)
}
