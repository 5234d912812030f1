//! A counting sort, for items whose keys are small numbers.

/// Returns `items` in the order of their codes, which must be less than `codes`. Items with the same
/// code keep their order.
pub(super) fn sorted_by_code<T: Copy + Default>(
    items: &[T],
    codes: usize,
    code_of: impl Fn(T) -> usize,
) -> Vec<T> {
    let mut places = vec![0_u32; codes];
    items.iter().for_each(|&item| places[code_of(item)] += 1);
    let mut first = 0;
    for place in &mut places {
        first += std::mem::replace(place, first);
    }
    let mut sorted = vec![T::default(); items.len()];
    for &item in items {
        let place = &mut places[code_of(item)];
        sorted[*place as usize] = item;
        *place += 1;
    }
    sorted
}
