//! Bounds the memory of `compare()`, which otherwise grows with keys × values × steps.
//!
//! Beyond a budget, whole attributes are **omitted**, first those that the smallest fractions of the
//! two groups have. An omitted attribute stays so in every sum, so all others have exact counts.
//! Partitions omit nothing: they send their counts early. So cached series are always complete.
//! SQL counts the omitted attributes in further passes, see [`ReturnedAttributes`].

use std::sync::Arc;

use skein_base::{
    error::{Error, Result},
    memory::Pool,
};
use skein_traceql::MetricsFunction;

use super::labels::counts_of;
use crate::{cells::CellKind, partial::Partial, result::answer_bytes, value_counts::ValueCounts};

/// The fractions of query memory for the counts of all partitions, for their sum, for what remains
/// of a sum that was too large, and for the answer.
const PARTITIONS_DIVISOR: usize = 8;
const SUM_DIVISOR: usize = 4;
const REDUCED_SUM_DIVISOR: usize = 6;
const ANSWER_DIVISOR: usize = 8;

/// No budget is smaller.
const BYTES_MIN: usize = 4 << 20;

fn budget(pool: &Pool, divisor: usize) -> usize {
    pool.limit().map_or(usize::MAX, |limit| BYTES_MIN.max(limit / divisor))
}

/// Returns the memory above which one of `partitions` partitions sends its counts.
pub fn partition_bytes_max(pool: &Pool, partitions: usize) -> usize {
    budget(pool, PARTITIONS_DIVISOR * partitions)
}

/// Keeps a growing `sum` within its budget. Does nothing for other functions.
pub fn fit_sum(sum: &mut Partial, pool: &Pool) -> Result<()> {
    let bytes_max = budget(pool, SUM_DIVISOR);
    if sum.plain_kind() != CellKind::Values || sum.reserved_bytes() <= bytes_max {
        return Ok(());
    }
    let mut attributes = sum.attributes();
    if attributes.iter().map(|it| it.1.memory_bytes()).sum::<usize>() > bytes_max {
        attributes.iter_mut().for_each(|it| it.1.shrink());
        fit(&mut attributes, budget(pool, REDUCED_SUM_DIVISOR), |_, it| it.memory_bytes());
    }
    let freed = attributes.into_iter().map(|it| it.1.newly_freed_bytes()).sum();
    sum.release(freed)
}

/// Omits the attributes of a complete `sum` for which the answer has no room. Returns the number of
/// all omitted ones, which is 0 for other functions.
pub fn fit_answer(sum: &mut Partial, function: &MetricsFunction, pool: &Pool) -> usize {
    let MetricsFunction::Compare { top_n, .. } = function else { return 0 };
    let (top_n, intervals) = (usize::try_from(*top_n).unwrap_or(usize::MAX), sum.intervals());
    let mut attributes = sum.attributes();
    fit(&mut attributes, budget(pool, ANSWER_DIVISOR), |key, counts| {
        let of_group = |selected: bool| {
            let values = counts.values(selected).count();
            let text_bytes: usize = counts.values(selected).map(|it| it.0.len()).sum();
            let totals = usize::from(values > 0 || counts.has_only_totals());
            (values.min(top_n) + totals) * answer_bytes(intervals, key.len())
                + values.min(top_n) * (text_bytes / values.max(1))
        };
        of_group(false) + of_group(true)
    });
    attributes.iter().filter(|it| it.1.is_omitted()).count()
}

/// The encoded labels of the attributes that earlier passes over the same spans have returned.
#[derive(Debug, Clone, Default)]
pub struct ReturnedAttributes(Vec<Arc<[u8]>>);

impl ReturnedAttributes {
    /// Omits them from the `sum` of a new pass, which leaves its budget to the others. Errors: `Exhausted`.
    pub fn omit_from(&self, sum: &mut Partial) -> Result<()> {
        // The list itself stays in memory during the pass.
        sum.hold(self.0.iter().map(|key| key.len() + 3 * size_of::<Arc<[u8]>>()).sum())?;
        for key in &self.0 {
            let place = sum.place_of_key(key)?;
            counts_of(sum, place)?.omit();
        }
        Ok(())
    }

    /// Adds the attributes that the complete `sum` of a pass has counted. Returns None if no others remain.
    /// Errors: `Exhausted` if none of them fitted.
    pub fn after(mut self, sum: &mut Partial) -> Result<Option<Self>> {
        let (all, before) = (sum.attributes(), self.0.len());
        if all.iter().filter(|it| it.1.is_omitted()).count() <= before {
            return Ok(None);
        }
        self.0.extend(all.iter().filter(|it| !it.1.is_omitted()).map(|it| Arc::from(it.0)));
        if self.0.len() == before {
            return Err(Error::exhausted(
                "an attribute of compare() has too many values and steps for \
                 query_frontend.max_memory_bytes: use a longer step or a stricter filter",
            ));
        }
        Ok(Some(self))
    }
}

/// Omits `attributes` until the others take at most `room` of the bytes that `bytes_of` measures.
fn fit(
    attributes: &mut [(&[u8], &mut ValueCounts)],
    mut room: usize,
    bytes_of: impl Fn(&[u8], &ValueCounts) -> usize,
) {
    let size = |(key, counts): &(&[u8], &mut ValueCounts)| {
        if counts.is_omitted() { 0 } else { bytes_of(key, counts) }
    };
    let sizes: Vec<usize> = attributes.iter().map(size).collect();
    if sizes.iter().sum::<usize>() <= room {
        return;
    }
    let spans: Vec<[f64; 2]> =
        attributes.iter().map(|(_, counts)| spans_by_group(counts)).collect();
    let all = [0, 1].map(|group| spans.iter().map(|it| it[group]).fold(1.0, f64::max));
    let share = |at: usize| spans[at][0] / all[0] + spans[at][1] / all[1];
    let mut order = Vec::from_iter(0..attributes.len());
    order.sort_unstable_by(|&a, &b| {
        share(b).total_cmp(&share(a)).then_with(|| attributes[a].0.cmp(attributes[b].0))
    });
    for at in order {
        // One large attribute must not displace all that follow.
        if sizes[at] <= room / 2 {
            room -= sizes[at];
        } else {
            attributes[at].1.omit();
        }
    }
}

fn spans_by_group(counts: &ValueCounts) -> [f64; 2] {
    let mut spans = [0.0; 2];
    for count in counts.counts() {
        let (weight, series) = (count.spans, count.series);
        spans[usize::from(series.is_selected())] += weight.as_f64();
    }
    spans
}
