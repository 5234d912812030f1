//! Formulas that know nothing of spans.

use std::collections::{BTreeMap, BTreeSet};

/// The normal quantile for intervals of 99.9 %. They are so wide because hundreds of values are tested.
const Z: f64 = 3.29;

/// Returns the value below which the part `share` of the values lie, or 0 if there are none.
pub(crate) fn quantile(values: impl IntoIterator<Item = f64>, share: f64) -> f64 {
    let mut values: Vec<f64> = values.into_iter().collect();
    select(&mut values, share)
}

/// Works like [`quantile`], but reorders the values instead of copying them.
fn select(values: &mut [f64], share: f64) -> f64 {
    let Some(last) = values.len().checked_sub(1) else { return 0.0 };
    let place = ((values.len() as f64 * share) as usize).min(last);
    *values.select_nth_unstable_by(place, f64::total_cmp).1
}

pub(crate) fn median(values: impl IntoIterator<Item = f64>) -> f64 {
    quantile(values, 0.5)
}

/// Returns 0 if there are no values.
pub(crate) fn mean(values: impl Iterator<Item = f64>) -> f64 {
    let (sum, count) = values.fold((0.0_f64, 0.0_f64), |(sum, count), it| (sum + it, count + 1.0));
    sum / count.max(1.0)
}

/// Returns the usual one of values that are in the order of time: their median, or that of the
/// earliest tenth if it is lower. The median alone would be that of a fault which fills the window.
pub(crate) fn usual(values: impl Iterator<Item = f64>) -> f64 {
    let mut values: Vec<f64> = values.collect();
    let early = earliest(&values).len();
    let of_earliest = select(&mut values[..early], 0.5);
    select(&mut values, 0.5).min(of_earliest)
}

/// Returns the first tenth of the items, but at least five.
pub(crate) fn earliest<T>(items: &[T]) -> &[T] {
    &items[..(items.len() / 10).max(5).min(items.len())]
}

/// Adds up the weights of equal keys. Returns the heaviest key, and its part of all weight.
pub(crate) fn heaviest<K: Ord>(weights: impl IntoIterator<Item = (K, f64)>) -> Option<(K, f64)> {
    let mut sums = BTreeMap::new();
    for (key, weight) in weights {
        *sums.entry(key).or_insert(0.0) += weight;
    }
    let all: f64 = sums.values().sum();
    let (key, sum) = sums.into_iter().max_by(|a, b| a.1.total_cmp(&b.1))?;
    Some((key, sum / all.max(f64::MIN_POSITIVE)))
}

/// Returns the keys that are at least a tenth as frequent as the most frequent one.
pub(crate) fn frequent<K: Ord>(keys: impl Iterator<Item = K>) -> BTreeSet<K> {
    let mut counts: BTreeMap<K, usize> = BTreeMap::new();
    keys.for_each(|key| *counts.entry(key).or_default() += 1);
    let most = counts.values().copied().max().unwrap_or(0);
    counts.into_iter().filter(|it| 10 * it.1 >= most).map(|it| it.0).collect()
}

/// Rounds a figure of an answer to five significant digits, which JSON keeps exactly.
pub(crate) fn rounded(figure: f64) -> f64 {
    format!("{figure:.4e}").parse().ok().filter(|it: &f64| it.is_finite()).unwrap_or(0.0)
}

/// The logarithm of the beta function.
pub(crate) fn ln_beta(a: f64, b: f64) -> f64 {
    ln_gamma(a) + ln_gamma(b) - ln_gamma(a + b)
}

/// Stirling's series. It is exact enough from 7 on, so smaller arguments are raised first.
fn ln_gamma(mut x: f64) -> f64 {
    let mut product = 1.0;
    while x < 7.0 {
        product *= x;
        x += 1.0;
    }
    let series = 1.0 / (12.0 * x) - 1.0 / (360.0 * x.powi(3));
    (x - 0.5) * x.ln() - x + 0.5 * std::f64::consts::TAU.ln() + series - f64::ln(product)
}

/// Returns `count * ln(count / expected)`, the part of one count in a ratio of likelihoods.
pub(crate) fn surprise(count: f64, expected: f64) -> f64 {
    if count > 0.0 { count * (count / expected).ln() } else { 0.0 }
}

/// Returns the lower end of Newcombe's interval for the difference of two shares, each
/// `(hits, all)`.
pub(crate) fn difference_at_least(one: (usize, usize), other: (usize, usize)) -> f64 {
    let (share, low, _) = wilson(one);
    let (other_share, _, other_high) = wilson(other);
    share - other_share - (share - low).hypot(other_high - other_share)
}

/// Returns a share and the ends of Wilson's interval.
fn wilson((hits, all): (usize, usize)) -> (f64, f64, f64) {
    let (share, all) = (hits as f64 / all as f64, all as f64);
    let widening = Z * Z / all;
    let middle = (share + widening / 2.0) / (1.0 + widening);
    let half = Z * ((share * (1.0 - share) + widening / 4.0) / all).sqrt() / (1.0 + widening);
    (share, middle - half, middle + half)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_beta_function_has_its_known_values() {
        assert!((ln_beta(0.5, 0.5) - std::f64::consts::PI.ln()).abs() < 1e-6);
        assert!((ln_beta(5.0, 9.0) + 6435_f64.ln()).abs() < 1e-6);
    }

    #[test]
    fn the_usual_value_is_the_lower_of_both_medians() {
        let rising = (1..=20_u8).map(f64::from);
        assert_eq!(usual(rising.clone()), 3.0);
        assert_eq!(usual(rising.rev()), 11.0);
        assert_eq!(usual(std::iter::empty()), 0.0);
    }

    #[test]
    fn few_traces_make_no_sure_difference() {
        assert!(difference_at_least((3, 3), (50, 100)) < 0.0);
        assert!((0.3..0.5).contains(&difference_at_least((100, 100), (50, 100))));
    }
}
