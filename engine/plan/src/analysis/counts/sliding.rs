//! Counts the window of a rule. A cheap query for the number of spans per step shows which steps have
//! changed since the last evaluation, and only these are counted by operation.

use std::ops::Range;

use skein_base::error::Result;
use skein_changes::Steps;
use skein_query::MetricsRequest;

use super::{count_into, intervals_of, table::CountTable};
use crate::{
    analysis::{Analysis, rule_cache::RuleCache},
    run_metrics::metrics_over,
};

/// A longer window would take too much of the cache.
const STEPS_MAX: usize = 64;
/// Longer steps belong to windows of hours.
const STEP_SECONDS: u32 = 60;
/// A run of up to this many steps has the memory to count more operations apart.
const SHORT_RUN_STEPS: usize = 8;
/// Row groups with late spans are read for each run of steps, so more runs are counted as one.
const RUNS_MAX: usize = 3;

/// Returns true if the counts of `steps` may be cached.
pub(super) fn fits(steps: Steps) -> bool {
    steps.step_seconds == STEP_SECONDS && steps.len <= STEPS_MAX
}

/// Returns the counts of `steps`. Errors: those of the sources, `Exhausted`.
pub(super) async fn count(
    analysis: &Analysis,
    steps: Steps,
    cache: &RuleCache<'_>,
) -> Result<CountTable> {
    let totals = totals(analysis, steps).await?;
    let slot = |step: usize| cache.slot(steps, step, totals[step]);
    let (mut cached, mut changed) = (Vec::new(), Vec::new());
    for step in (0..steps.len).filter(|&step| totals[step] > 0) {
        match cache.counts(&slot(step)) {
            Some(counts) => cached.push((step, counts)),
            None => changed.push(step),
        }
    }
    let (runs, is_first) = (runs_of(&changed), cached.is_empty());
    let mut table = CountTable::new(&[], &analysis.memory);
    for (step, counts) in cached {
        if !runs.iter().any(|run| run.contains(&step)) {
            table.add_encoded(step, &counts)?;
        }
    }
    for run in runs {
        let mut counted = CountTable::new(&[], &analysis.memory);
        if !is_first && run.len() <= SHORT_RUN_STEPS {
            counted.defer_folding();
        }
        let start_seconds = steps.start_seconds + run.start as u32 * steps.step_seconds;
        count_into(analysis, Steps { start_seconds, len: run.len(), ..steps }, &mut counted)
            .await?;
        table.is_degraded |= counted.is_degraded;
        for (at, step) in run.enumerate() {
            let counts = counted.encode(at);
            table.add_encoded(step, &counts)?;
            if !counted.is_degraded {
                cache.put_counts(&slot(step), &counts);
            }
        }
    }
    table.limit_operations();
    Ok(table)
}

/// Returns the number of spans in each step.
async fn totals(analysis: &Analysis, steps: Steps) -> Result<Vec<u64>> {
    let Analysis { context, partitions, metrics, .. } = analysis;
    let request = MetricsRequest::new("{ } | count_over_time()", intervals_of(steps)?);
    let sources = analysis.unmerged().await?.clone();
    let found = metrics_over(sources, &request, None, *partitions, context).await?;
    metrics.add(&found.stats);
    let mut totals = vec![0; steps.len];
    for series in &found.series {
        totals.iter_mut().zip(&series.values).for_each(|(total, &spans)| *total += spans as u64);
    }
    Ok(totals)
}

/// Returns at most [`RUNS_MAX`] ranges that cover `steps`, which ascend.
fn runs_of(steps: &[usize]) -> Vec<Range<usize>> {
    let is_next = |a: &usize, b: &usize| a + 1 == *b;
    let is_scattered = steps.chunk_by(is_next).count() > RUNS_MAX;
    let runs = steps.chunk_by(|a, b| is_scattered || is_next(a, b));
    runs.map(|run| run[0]..run[run.len() - 1] + 1).collect()
}
