//! Rules with `changes`: each ongoing fault is one result.
//!
//! The analysis loses sight of a fault once it has no healthy time to compare it with. The rule then
//! counts the fault's spans. If that cannot tell, the analysis runs again over a longer window.
//!
//! | module | job |
//! |---|---|
//! | `sighting` | the saved state of a fault |
//! | `matching` | which incident continues which fault |
//! | `recovery` | checks a fault by counting its spans |
//! | `intermittent` | faults that come and go |
//! | `results`, `contents` | labels and annotations; keeping prompts and payloads out of them |

mod contents;
mod intermittent;
mod matching;
mod recovery;
mod results;
mod sighting;
#[cfg(test)]
mod tests;

use skein_base::{error::Result, time::Window};
use skein_changes::{Changes, Incident};

use self::{
    matching::{follow, may_be_cascade, may_be_outliers, may_be_symptom},
    sighting::{FirstSighting, TOGETHER_SECONDS},
};
pub(crate) use self::{
    results::{results, set_final_impact},
    sighting::{LABEL_NAMES, Sighting},
};
use crate::{
    results::Asker,
    rule::{IncidentFilter, Rule},
};

/// An evaluation may skip the analysis if the window is at least this many intervals long, and an
/// interval is at most this many seconds.
const SKIPPING_INTERVALS_MIN: u32 = 10;
const SKIPPED_SECONDS_MAX: u32 = 60;
/// An alert that has fired for longer needs the costly analysis of a wider window.
const YOUNG_SECONDS: u32 = 3600;
/// The analysis over a longer window covers at most twice this time.
const ANALYSED_AGE_MAX: u32 = 7 * 24 * 3600;

/// Consecutive windows have nearly the same spans, so every second evaluation repeats the previous
/// results. A young alert is checked every time, so that it fires and resolves without delay.
pub(crate) fn is_analysis_due(rule: &Rule, known: &[Sighting], time: u32) -> bool {
    let end = rule.window_at(time).end_seconds;
    let young = rule.pending_for.saturating_add(YOUNG_SECONDS);
    known.iter().any(|it| it.first().is_provisional || end.saturating_sub(it.first().time) < young)
        || rule.interval > SKIPPED_SECONDS_MAX
        || rule.window / rule.interval < SKIPPING_INTERVALS_MIN
        || (time / rule.interval).is_multiple_of(2)
}

/// Returns the faults that are ongoing at the end of `window`, the oldest alert first, and all that
/// the analysis lists. `known` are the faults of the previous evaluation.
pub(crate) async fn ongoing(
    asker: Asker<'_>,
    filter: &IncidentFilter,
    window: Window,
    known: &[Sighting],
) -> Result<(Vec<Sighting>, Vec<Incident>)> {
    let Window { start_seconds: start, end_seconds: end } = window;
    let listed = listed_for(filter, asker.queries.changes(asker.tenant, window).await?);
    let (mut open, mut replaced) = (known.to_vec(), Vec::new());
    for at in (0..open.len()).rev() {
        if open[at].ended_before_next(asker, &listed, window).await? {
            replaced.push(open.remove(at));
        }
    }
    let (mut ongoing, lost) = follow(&open, &listed, filter, window);
    let mut undecided = Vec::new();
    for mut sighting in lost {
        let mut goes_on = sighting.goes_on(asker, window).await?;
        if goes_on != Some(true)
            && let Some(milder) = sighting.milder.take()
        {
            sighting = Sighting {
                quiet_seconds: sighting.quiet_seconds,
                first: sighting.first.clone(),
                ..*milder
            };
            goes_on = sighting.goes_on(asker, window).await?;
        }
        match goes_on {
            Some(true) => ongoing.push(sighting),
            Some(false) => {}
            None => undecided.push(sighting),
        }
    }
    let earliest = undecided.iter().map(|it| it.incident.start).min();
    if let Some(first) = earliest {
        let age = end.saturating_sub(first).min(ANALYSED_AGE_MAX);
        let start_seconds = end.saturating_sub(age + age.max(end - start));
        let longer = Window { start_seconds, end_seconds: end };
        let listed = listed_for(filter, asker.queries.changes(asker.tenant, longer).await?);
        // A longer window may name the cause of a symptom, such as the slow span behind a queue.
        // Unless this cause has an alert of its own, the alert of the symptom goes on.
        let explains = |found: &Incident, lost: &Incident| {
            let is_cause = found.origin.service == lost.origin.service
                && ongoing.iter().all(|it| it.incident.id != found.id);
            found.end.is_none()
                && (found.is_same_fault(lost) || is_cause)
                && found.start < start.max(lost.start + TOGETHER_SECONDS)
        };
        undecided.retain(|lost| listed.iter().any(|found| explains(found, &lost.incident)));
        ongoing.append(&mut undecided);
    }
    for incident in listed.iter().filter(|it| filter.admits(it) && !may_be_outliers(it, end)) {
        let mut quiet_seconds = intermittent::quiet_seconds(incident, &listed, end);
        // Every analysis may fall into a pause.
        let within = intermittent::quiet_seconds_within(incident, end);
        if incident.impact.affected() >= intermittent::RHYTHM_REQUESTS_MIN
            && intermittent::is_active(incident, within / 2, end)
        {
            quiet_seconds = quiet_seconds.max(within);
        }
        if !intermittent::is_active(incident, quiet_seconds, end) {
            continue;
        }
        let mut new = Sighting { quiet_seconds, ..Sighting::new(incident, window) };
        let has_alert = |it: &Sighting| {
            let known = &it.incident;
            // The analysis lists both, so it has found no common origin.
            let is_apart = known.origin.service != incident.origin.service
                && known.origin.name != incident.origin.name
                && known.start.abs_diff(incident.start) > TOGETHER_SECONDS
                && listed.iter().any(|it| it.id == known.id && it.end.is_none());
            let is_same =
                (known.is_same_fault(incident) && !is_apart) || it.labels() == new.labels();
            (is_same
                && !incident.is_new_beside(known, window)
                && !it.is_followed_by(incident, &listed))
                || may_be_symptom(incident, known, end)
                || may_be_cascade(incident, known, window)
        };
        if ongoing.iter().any(has_alert) {
            continue;
        }
        // With the labels of an alert that ends only now, nobody would be notified.
        if ongoing.iter().chain(&replaced).any(|it| it.labels() == new.labels()) {
            let mut first = FirstSighting { started: Some(incident.start), ..new.first() };
            first.origin.operation.push_str(&format!(" {}", incident.start));
            new.first = Some(first);
        }
        if ongoing.iter().all(|it| it.labels() != new.labels()) {
            ongoing.push(new);
        }
    }
    ongoing.sort_by_key(|sighting| sighting.first().time);
    Ok((ongoing, listed))
}

/// Returns the incidents, and the harmless changes of the kinds that the rule names.
fn listed_for(filter: &IncidentFilter, changes: Changes) -> Vec<Incident> {
    let named = changes.harmless.into_iter().filter(|it| filter.kinds.contains(&it.kind));
    changes.incidents.into_iter().chain(named).collect()
}
