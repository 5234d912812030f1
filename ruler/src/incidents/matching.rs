//! Decides which incident of an analysis continues which known fault.

use skein_base::time::Window;
use skein_changes::{Incident, IncidentKind, Operation};

use super::{
    intermittent,
    sighting::{Sighting, TOGETHER_SECONDS, is_later_stage},
};
use crate::rule::IncidentFilter;

/// After this time a change of traffic or calls counts as the new normal, and its alert ends.
/// Otherwise the alert about a service that was switched off would never end.
const NORMAL_AFTER: u32 = 24 * 3600;
/// After a shorter time without symptoms, a fault may only have changed its form.
const PAUSE_SECONDS_MIN: u32 = 15;
/// With fewer affected requests, the analysis may not have found their common origin yet.
const EVIDENCE_REQUESTS_MIN: u64 = 100;
/// The longest time for which an incident waits for this evidence.
const EVIDENCE_SECONDS_MAX: u32 = 300;
/// A few outliers can coincide by chance. A slowdown of less than half of the calls must reach this
/// number of requests or this age.
const OUTLIER_REQUESTS: u64 = 10;
const OUTLIER_SECONDS: u32 = 60;

/// Returns the known faults that the analysis lists as ongoing, and those that it does not list.
pub(super) fn follow(
    known: &[Sighting],
    listed: &[Incident],
    filter: &IncidentFilter,
    window: Window,
) -> (Vec<Sighting>, Vec<Sighting>) {
    let (mut ongoing, mut lost, mut taken) = (Vec::new(), Vec::new(), Vec::<&str>::new());
    for sighting in known {
        let own = &sighting.incident;
        if !filter.watches(own) || !filter.has_kind(sighting.first().kind) {
            continue;
        }
        let now = window.end_seconds;
        // One origin may have an old and a new fault, each with its alert.
        let is_of_another = |found: &Incident| {
            found.is_new_beside(own, window)
                || sighting.is_followed_by(found, listed)
                || known.iter().map(|it| &it.incident).any(|other| {
                    other.start.abs_diff(own.start) > EVIDENCE_SECONDS_MAX
                        && other.start.abs_diff(found.start) < own.start.abs_diff(found.start)
                        && continues(found, other)
                })
        };
        let is_listed = listed.iter().any(|it| continues(it, own));
        let same = listed.iter().filter(|it| {
            filter.watches(it)
                && (continues(it, own) || (!is_listed && is_better_origin(it, own)))
                && !is_of_another(it)
        });
        let pauses = same.clone().map(|it| {
            intermittent::quiet_seconds(it, listed, now)
                .max(intermittent::quiet_seconds_within(it, now))
        });
        let quiet_seconds = pauses.fold(sighting.quiet_seconds, u32::max);
        let same = same.filter(|it| intermittent::is_still_active(it, quiet_seconds, now));
        let is_normal = now.saturating_sub(own.start) >= NORMAL_AFTER
            && own.kind.is_volume()
            && own.impact.affected() == 0;
        // The end of a peak within the fault is not the end of the fault.
        let is_its_end = |it: &Incident| {
            let is_same = it.id == own.id
                || ((it.kind == own.kind || includes_slowdown(it, own)) && it.is_same_fault(own));
            is_same && it.end.is_some_and(|end| end >= own.start) && !is_later_stage(it, own)
        };
        match same.min_by_key(|it| (it.end.is_some(), it.id != own.id)) {
            // Two alerts have turned out to be one fault. The older one stays.
            Some(found) if taken.contains(&found.id.as_str()) => {}
            Some(found) => {
                taken.push(&found.id);
                ongoing.push(Sighting { quiet_seconds, ..sighting.updated(found, window) });
            }
            None if is_normal || listed.iter().any(is_its_end) => {}
            None => lost.push(Sighting { quiet_seconds, ..sighting.clone() }),
        }
    }
    (ongoing, lost)
}

/// Returns whether `found` shows a known fault. With little traffic, a service's silence shows before
/// the failed calls to it do. A consumer's silence turns into a backlog when it returns.
fn continues(found: &Incident, known: &Incident) -> bool {
    let is_silence = known.kind == IncidentKind::Traffic && known.after == 0.0;
    let is_outage = matches!(found.kind, IncidentKind::Errors | IncidentKind::Waiting)
        && found.owners().any(|it| it == known.origin.service);
    found.is_same_fault(known) || (is_silence && is_outage)
}

/// Returns whether `found` accounts for all slow requests of `known`. A slowdown with some timeouts is
/// listed under its errors once it has ended.
fn includes_slowdown(found: &Incident, known: &Incident) -> bool {
    (found.kind, known.kind) == (IncidentKind::Errors, IncidentKind::Latency)
        && (1..=found.impact.slowed).contains(&known.impact.slowed)
}

/// Returns whether a known fault has turned out to be a symptom of `found`.
fn is_better_origin(found: &Incident, known: &Incident) -> bool {
    found.start.abs_diff(known.start) <= TOGETHER_SECONDS
        && found.services.contains(&known.origin.service)
}

/// Returns whether it is too early to tell `found` from a fault that already has an alert.
pub(super) fn may_be_symptom(found: &Incident, known: &Incident, now: u32) -> bool {
    let is_young = found.start.abs_diff(known.start) <= TOGETHER_SECONDS
        && now.saturating_sub(found.start) < EVIDENCE_SECONDS_MAX;
    // A rare operation shows a shared fault late.
    let failures = found.failure.first().zip(known.failure.first());
    let fails_alike = known.origin.origin_type.is_shared()
        && !found.origin.origin_type.is_shared()
        && failures.is_some_and(|(one, other)| one.condition == other.condition);
    found.kind == known.kind
        && found.services.iter().any(|it| known.services.contains(it))
        && found.impact.affected() < EVIDENCE_REQUESTS_MIN
        && (is_young || fails_alike)
}

/// Returns whether the faulty dependency in `known` may explain `found`. Callers that wait for a
/// dependency run out of threads, so they slow down, and later time out before they call it.
///
/// `found` may also be an independent fault, so it waits only while the window has its baseline.
pub(super) fn may_be_cascade(found: &Incident, known: &Incident, window: Window) -> bool {
    let (origin, Window { start_seconds: start, end_seconds: now }) = (&found.origin, window);
    let failed = |it: &Incident| it.impact.failed as f64 / it.impact.requests.max(1) as f64;
    let is_origin =
        |it: &Operation| it.service == origin.service && it.operation == origin.operation;
    let is_explained = match found.kind {
        IncidentKind::Errors => {
            known.affected.iter().any(is_origin) && failed(found) <= failed(known)
        }
        IncidentKind::Latency => {
            known.services.contains(&origin.service)
                && found.impact.affected() < EVIDENCE_REQUESTS_MIN
        }
        _ => false,
    };
    is_explained
        && known.origin.origin_type.is_shared()
        && !origin.origin_type.is_shared()
        && found.impact.affected() > 0
        && now.saturating_sub(found.start) < EVIDENCE_SECONDS_MAX.min((now - start) / 3)
}

/// Returns whether it is too early to tell `found` from the usual tail latency.
pub(super) fn may_be_outliers(found: &Incident, now: u32) -> bool {
    found.kind == IncidentKind::Latency
        && found.share < 0.5
        && found.impact.affected() < OUTLIER_REQUESTS
        && now.saturating_sub(found.start) < OUTLIER_SECONDS
}

impl Sighting {
    /// Returns whether the analysis lists this fault and, apart from it, `found` as a later one.
    pub(super) fn is_followed_by(&self, found: &Incident, listed: &[Incident]) -> bool {
        let own = &self.incident;
        let is_other_origin = intermittent::have_other_origins(own, found);
        let latest = listed
            .iter()
            .filter(|it| it.kind == own.kind && it.is_same_fault(own))
            .filter(|it| !intermittent::have_other_origins(own, it))
            .filter(|it| it.start < found.start && it.end.is_none_or(|end| end >= own.start))
            .max_by_key(|it| it.start);
        latest.is_some_and(|it| match it.end {
            // The bursts of an intermittent fault may differ in kind.
            Some(end) if found.start.saturating_sub(end) >= PAUSE_SECONDS_MIN => {
                is_other_origin || (found.kind != own.kind && self.quiet_seconds == 0)
            }
            // Trouble in the callers of a faulty dependency may be a late symptom.
            _ => {
                is_other_origin
                    && !own.origin.origin_type.is_shared()
                    && found.start - it.start > TOGETHER_SECONDS
            }
        })
    }
}
