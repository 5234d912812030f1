//! Checks a fault that the analysis no longer lists.
//!
//! It counts the spans of the incident's query before the incident, when it was last seen, and now.
//! The incident goes on while the present figure is not back near the earlier one.

use skein_base::{error::Result, time::Window};
use skein_changes::{Incident, IncidentKind, PAUSE_SECONDS_MAX, operation_condition};
use skein_traceql::QueryBody;

use super::{intermittent, sighting::Sighting};
use crate::results::Asker;

/// The latest part of the window that stands for the present.
const PRESENT_DIVISOR: u32 = 5;
/// One count covers at most this many windows, however old the fault is.
const COUNTED_WINDOWS_MAX: u32 = 4;
/// The log-likelihood ratio that shows a recovery. A long fault is checked thousands of times, and
/// chance must not end its alert in any of them.
const RECOVERY_SCORE_MIN: f64 = 10.0;
/// The log-likelihood ratio that shows a recovery in the whole period since the analysis last listed the
/// fault. It can be lower, because this period is tested only a few times.
const EARLY_RECOVERY_SCORE_MIN: f64 = 3.0;
/// The two figures of an incident must differ by this part of the larger one.
const CONTRAST_MIN: f64 = 0.3;
/// An incident goes on while this part of its change is left.
const REMAINDER_MIN: f64 = 1.0 / 3.0;

/// The spans of an incident's query in some time.
struct Count {
    affected: f64,
    /// The calls of the origin. For a change of traffic, the seconds.
    among: f64,
}

impl Count {
    fn level(&self) -> Option<f64> {
        (self.among > 0.0).then(|| self.affected / self.among)
    }

    /// Returns the Poisson log-likelihood ratio of its own level against another one.
    fn score_against(&self, level: f64) -> f64 {
        let (seen, expected) = (self.affected, level * self.among);
        if seen > 0.0 { seen * (seen / expected).ln() - seen + expected } else { expected }
    }
}

impl Sighting {
    /// Returns whether this slowdown was over before a later incident with its origin began. With few
    /// calls, the analysis may never list its end.
    pub(super) async fn ended_before_next(
        &mut self,
        asker: Asker<'_>,
        listed: &[Incident],
        window: Window,
    ) -> Result<bool> {
        let (own, pause) = (&self.incident, PAUSE_SECONDS_MAX.max(self.quiet_seconds));
        let next = listed
            .iter()
            .filter(|it| it.end.is_none() && it.is_same_fault(own))
            .map(|it| it.start)
            .min()
            .filter(|start| start.saturating_sub(own.start) > pause);
        let Some(next) = next else { return Ok(false) };
        let between = Window { start_seconds: next - pause, end_seconds: next };
        let score = match &mut self.milder {
            Some(milder) => milder.speedup_score(asker, between, window).await?,
            None => self.speedup_score(asker, between, window).await?,
        };
        Ok(score >= EARLY_RECOVERY_SCORE_MIN)
    }

    /// Returns the log-likelihood ratio that a slowdown is absent from `times`. It needs no baseline,
    /// and is 0 for other kinds.
    async fn speedup_score(
        &mut self,
        asker: Asker<'_>,
        times: Window,
        window: Window,
    ) -> Result<f64> {
        if self.incident.kind != IncidentKind::Latency {
            return Ok(0.0);
        }
        let Some((_, during)) = self.levels(asker, window).await? else { return Ok(0.0) };
        let count = self.count(asker, times.start_seconds, times.end_seconds).await?;
        let is_absent = count.level().is_some_and(|it| it < self.remainder_min() * during);
        Ok(if is_absent { count.score_against(during) } else { 0.0 })
    }

    fn remainder_min(&self) -> f64 {
        // The figure during an intermittent fault may be that of one burst.
        let dilution = if self.quiet_seconds > 0 { intermittent::PAUSE_FACTOR } else { 1 };
        REMAINDER_MIN / f64::from(dilution)
    }

    /// Returns whether the incident goes on, or None if counting cannot tell.
    pub(super) async fn goes_on(
        &mut self,
        asker: Asker<'_>,
        window: Window,
    ) -> Result<Option<bool>> {
        let Some((before, during)) = self.levels(asker, window).await? else { return Ok(None) };
        let Window { start_seconds: start, end_seconds: end } = window;
        let (length, least) = (end - start, self.remainder_min());
        // A count that reached back into the fault would find it again, long after its end.
        let unseen = end.saturating_sub(self.window.1).max(length / PRESENT_DIVISOR);
        if (during - before).abs() <= CONTRAST_MIN * during.max(before) {
            let seconds = unseen.min(length).max(self.quiet_seconds);
            let present = Window { start_seconds: end.saturating_sub(seconds), ..window };
            let score = self.speedup_score(asker, present, window).await?;
            let needed =
                if unseen <= length { EARLY_RECOVERY_SCORE_MIN } else { RECOVERY_SCORE_MIN };
            return Ok((score >= needed).then_some(false));
        }
        for seconds in
            [length / PRESENT_DIVISOR, length, length.saturating_mul(COUNTED_WINDOWS_MAX)]
        {
            let seconds = seconds.min(unseen).max(self.quiet_seconds);
            let present = self.count(asker, end.saturating_sub(seconds), end).await?;
            if present.level().is_some_and(|it| (it - before) / (during - before) > least) {
                return Ok(Some(true));
            }
            if seconds >= unseen {
                return Ok(Some(
                    present.score_against(during) < EARLY_RECOVERY_SCORE_MIN && unseen < length,
                ));
            }
            if present.score_against(during) >= RECOVERY_SCORE_MIN {
                break;
            }
        }
        Ok(Some(false))
    }

    async fn levels(&mut self, asker: Asker<'_>, window: Window) -> Result<Option<(f64, f64)>> {
        // TraceQL cannot say how long a message has waited.
        let is_countable = self.incident.kind != IncidentKind::Waiting && self.search().is_some();
        if self.levels.is_none() && is_countable {
            let ((first, last), start) = (self.window, self.incident.start);
            let most =
                (window.end_seconds - window.start_seconds).saturating_mul(COUNTED_WINDOWS_MAX);
            // Durations wander, so a few calm minutes are no baseline for a slowdown.
            let is_slowdown = self.incident.kind == IncidentKind::Latency;
            let first = if is_slowdown { first.min(start.saturating_sub(most)) } else { first };
            let before = self.count(asker, first, start.min(first.saturating_add(most))).await?;
            let during = self.count(asker, start.max(last.saturating_sub(most)), last).await?;
            self.levels = before.level().zip(during.level()).map(|(usual, level)| {
                // Equal levels leave the decision to the analysis of a longer window.
                let is_chance = is_slowdown && before.score_against(level) < RECOVERY_SCORE_MIN;
                (if is_chance { level } else { usual }, level)
            });
        }
        Ok(self.levels)
    }

    /// Returns the incident's query without hints, so that a function can follow it.
    fn search(&self) -> Option<String> {
        match skein_traceql::parse(&self.incident.query).ok()?.body {
            QueryBody::Search(pipeline) => Some(pipeline.to_string()),
            QueryBody::Metrics(_) => None,
        }
    }

    async fn count(&self, asker: Asker<'_>, start: u32, end: u32) -> Result<Count> {
        let Some(search) = self.search().filter(|_| start < end) else {
            return Ok(Count { affected: 0.0, among: 0.0 });
        };
        let window = Window { start_seconds: start, end_seconds: end };
        let among = match self.incident.kind {
            IncidentKind::Traffic => f64::from(end - start),
            _ => spans(asker, &self.population(), window).await?,
        };
        Ok(Count { affected: spans(asker, &search, window).await?, among })
    }

    /// Returns TraceQL for the spans among which the incident's query selects.
    fn population(&self) -> String {
        let Incident { origin, query, .. } = &self.incident;
        // An origin that is down sends no spans. The query then selects its callers' spans.
        match query.strip_suffix(" && status = error }") {
            Some(calls) => format!("{calls} }}"),
            None => format!("{{ {} }}", operation_condition(&origin.service, &origin.operation)),
        }
    }
}

async fn spans(asker: Asker<'_>, search: &str, window: Window) -> Result<f64> {
    // Like the analysis, and unlike a rule's own query, this counts spans at their starts.
    let query = format!("{search} | count_over_time()");
    let list = asker.queries.series(asker.tenant, &query, window, 1).await?;
    Ok(list.series.first().map_or(0.0, |found| found.value))
}
