//! Separates faults that follow one another within minutes. By their shares alone they are one period
//! with pauses, which has the start of the first fault and the origin of none.

use std::ops::Range;

use hashbrown::HashMap;

use super::{Cause, EPISODES_MAX, HITS_MIN, ODDS, Scan, TOGETHER_SECONDS, likeliest_in};
use crate::statistics::difference_at_least;

/// The most pauses that are searched in one period.
const PAUSES_MAX: usize = 8 * EPISODES_MAX;

impl Scan<'_> {
    /// Divides the periods at the pauses after which the hits have another cause. Returns whether
    /// there is such a pause.
    pub(super) fn divide_by_cause(&mut self) -> bool {
        if self.cells.iter().all(|cell| cell.cause.is_none()) {
            return false;
        }
        let healthy = self.healthy_share();
        let mut periods = self.taken.clone();
        if periods.is_empty() {
            periods.push(0..self.cells.len());
        }
        let mut pieces = Vec::new();
        for period in &periods {
            match self.faults_in(period, healthy) {
                faults if faults.len() > 1 => pieces.extend(faults),
                _ => pieces.push(period.clone()),
            }
        }
        let is_divided = pieces.len() > periods.len();
        if is_divided && let Some(last) = pieces.pop() {
            self.taken.clear();
            for piece in pieces {
                self.take(piece);
            }
            let last = self.until_recovery(last);
            self.take(last);
        }
        is_divided
    }

    /// Returns false only if a series without periods cannot be divided. It reads only the tallies.
    pub(super) fn may_be_divided(&self) -> bool {
        self.clear_pause(&(0..self.cells.len()), self.healthy_share()).is_some()
    }

    /// Returns the share of hits without a fault.
    fn healthy_share(&self) -> f64 {
        // If faults fill much of a series, none of them stands out from the rest.
        if self.taken.is_empty() { self.rest.estimate() / 8.0 } else { self.rest.estimate() }
    }

    /// Returns the stretch of a run that best fits the share `healthy`, if it is no accident.
    fn clear_pause(&self, run: &Range<usize>, healthy: f64) -> Option<Range<usize>> {
        let inside = self.tally(run);
        let (score, pause, _) = likeliest_in(self.cells, run.clone(), inside.estimate(), healthy);
        (score >= (ODDS * inside.hits).ln()).then_some(pause)
    }

    /// Returns the runs of hits between the healthy stretches of a period, in order. Consecutive runs
    /// with the same causes are one fault. `healthy` is the share of hits without a fault.
    fn faults_in(&self, period: &Range<usize>, healthy: f64) -> Vec<Range<usize>> {
        let mut faults: Vec<Range<usize>> = Vec::new();
        let (mut open, mut pauses) = (vec![period.clone()], 0);
        while let Some(run) = open.pop() {
            let inside = self.tally(&run);
            if inside.hits < HITS_MIN || inside.estimate() <= healthy {
                continue;
            }
            if pauses < PAUSES_MAX
                && let Some(pause) = self.clear_pause(&run, healthy)
                && self.cells[pause.end - 1].time - self.cells[pause.start].time >= TOGETHER_SECONDS
            {
                pauses += 1;
                open.extend([pause.end..run.end, run.start..pause.start]);
                continue;
            }
            match faults.last_mut() {
                Some(last) if !self.have_other_causes(last, &run) => last.end = run.end,
                _ => faults.push(run),
            }
        }
        faults
    }

    /// Returns whether two runs share the causes of less than a third of their hits, and not by chance.
    fn have_other_causes(&self, one: &Range<usize>, other: &Range<usize>) -> bool {
        let mut counts: HashMap<Cause, [usize; 2]> = HashMap::new();
        let mut all = [0_usize; 2];
        for (side, run) in [one, other].into_iter().enumerate() {
            let hits = self.cells[run.clone()].iter().filter(|it| it.tally.hits > 0.0);
            for cause in hits.filter_map(|it| it.cause) {
                counts.entry(cause).or_default()[side] += 1;
                all[side] += 1;
            }
        }
        let shared: usize = counts.values().map(|it| (it[0] * all[1]).min(it[1] * all[0])).sum();
        3 * shared < all[0] * all[1]
            && counts.values().any(|it| {
                let (earlier, later) = ((it[0], all[0]), (it[1], all[1]));
                difference_at_least(earlier, later).max(difference_at_least(later, earlier)) > 0.0
            })
    }
}
