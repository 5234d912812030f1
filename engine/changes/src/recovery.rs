//! Ends the slowdowns that only a thin sample shows as ongoing. A sample of hours has too few recent
//! calls to prove a recovery, so the slowdown would go on and absorb the next one. The counts have all
//! calls.

use skein_base::time::Window;

use crate::{
    counts::Counts,
    find::{Detail, Finding},
    forest::Forest,
    scan::{self, Cell, HITS_MIN, Tally},
    statistics::{heaviest, mean, quantile},
};

/// The most slow traces in which the repeats of a call are counted.
const TRACES_MAX: usize = 100;

/// Ends a slowdown where the counts show a long healthy stretch within `window`. Whatever follows is
/// left to the analysis of `window` itself.
pub(crate) fn apply(finding: &mut Finding, forest: &Forest<'_>, counts: &Counts, window: Window) {
    if matches!(finding.detail, Detail::Latency(_))
        && finding.period.end.is_none()
        && let Some(end) = end_of(finding, forest, counts, window)
    {
        (finding.period.last, finding.period.end) = (finding.period.last.min(end), Some(end));
        finding.hits.retain(|&it| forest.nodes[it].start() < end);
        if let Detail::Latency(delay) = &mut finding.detail {
            delay.spans.retain(|&it| forest.nodes[forest.nodes[it].entry].start() < end);
        }
    }
}

fn end_of(finding: &Finding, forest: &Forest<'_>, counts: &Counts, window: Window) -> Option<f64> {
    let (nodes, steps) = (&forest.nodes, counts.steps);
    let culprits = finding.culprits().iter().map(|&it| &nodes[it]);
    let (operation, _) = heaviest(culprits.clone().map(|it| (it.operation, 1.0)))?;
    let slow = culprits.filter(|it| it.operation == operation);
    let calls = counts.operations.get(&forest.operation(operation))?;
    let nanos = quantile(slow.clone().map(|it| it.duration_nanos as f64), 0.1) as u64;
    let bound = calls.duration_bounds().filter(|&it| it < nanos).max()?;
    // The calls of one trace share their fate, so they are one observation.
    let repeats = mean(slow.take(TRACES_MAX).map(|span| {
        let trace = &nodes[forest.traces[span.trace].nodes.clone()];
        trace.iter().filter(|it| it.operation == operation).count() as f64
    }));
    let cell = |step: usize| {
        let Tally { hits, all } = calls.tally(Some(bound), step..step + 1);
        let tally = Tally { hits: hits / repeats, all: all / repeats };
        Cell { time: steps.time(step), tally, seconds: 0.0, waited: 0.0, cause: None }
    };
    let cells: Vec<Cell> = (0..steps.len).map(cell).collect();
    let step_at = |time: f64| cells.partition_point(|it| it.time <= time).saturating_sub(1);
    let hits = finding.hits.iter().map(|&it| nodes[it].start());
    let onset = step_at(hits.clone().min_by(f64::total_cmp)?);
    let from = step_at(f64::from(window.start_seconds)).max(onset + 1);
    let healthy = scan::healthy_stretch(&cells, onset, from)?;
    // The slowdown may go on below the bound, or in other operations.
    let remaining = hits.filter(|it| healthy.contains(it)).count() as f64;
    (remaining < HITS_MIN).then_some(healthy.start)
}
