//! Faults that come and go, such as a crash loop. The analysis lists each burst as an incident that
//! has ended, so without this no burst would outlast a rule's `for`, or each would fire again.

use skein_changes::{Incident, IncidentKind, OriginType, PAUSE_SECONDS_MAX};

/// Two bursts are one fault if the pause is at most this many times as long as both together.
pub(crate) const PAUSE_FACTOR: u32 = 4;

/// A fault with no known pause has ended after a quarter of its length, or once it would have hit
/// this many more requests, within these bounds. Chance explains such a pause once in 20,000 times.
const SPARED_REQUESTS_MIN: u64 = 10;
const QUIET_SECONDS_MIN: u64 = 30;
const QUIET_SECONDS_MAX: u64 = 60;

/// Among fewer affected requests, a pause may be chance.
pub(crate) const RHYTHM_REQUESTS_MIN: u64 = 30;

/// A shorter incident has no rhythm, and a coarser series does not show it.
const RHYTHM_SECONDS_MIN: u32 = 180;
const STEP_SECONDS_MAX: u32 = 60;

/// Returns the time without symptoms after which a recurring fault has ended: twice the pause before
/// `burst`. It is 0 if the fault has not recurred within a few minutes.
pub(crate) fn quiet_seconds(burst: &Incident, listed: &[Incident], now: u32) -> u32 {
    let length = |it: &Incident| it.end.unwrap_or(now).saturating_sub(it.start);
    let same = listed.iter().filter(|it| {
        it.kind == burst.kind && it.is_same_fault(burst) && !have_other_origins(it, burst)
    });
    let pauses = same.filter_map(|earlier| {
        let pause = burst.start.checked_sub(earlier.end?)?;
        (pause / PAUSE_FACTOR <= length(earlier).saturating_add(length(burst))).then_some(pause)
    });
    pauses.min().filter(|&it| it <= PAUSE_SECONDS_MAX).unwrap_or(0).saturating_mul(2)
}

/// Returns the quiet period of an incident that consists of many bursts: twice the longest pause in
/// its series.
pub(crate) fn quiet_seconds_within(incident: &Incident, now: u32) -> u32 {
    let Incident { series, before, after, start, .. } = incident;
    let end = incident.end.unwrap_or(now);
    if end.saturating_sub(*start) < RHYTHM_SECONDS_MIN || series.step > STEP_SECONDS_MAX {
        return 0;
    }
    let (mut time, mut longest, mut pause) = (series.start, 0_u32, None::<u32>);
    let mut pauses = 0;
    for value in &series.values {
        if let Some(value) = value.filter(|_| (*start..end).contains(&time)) {
            if (value - before) / (after - before) > 1.0 / f64::from(PAUSE_FACTOR) {
                // A longer pause lies between two faults.
                let seconds = pause.replace(0).filter(|&it| it <= PAUSE_SECONDS_MAX + series.step);
                longest = longest.max(seconds.unwrap_or(0));
                pauses += u32::from(seconds.is_some_and(|it| it > 0));
            } else {
                pause = pause.map(|seconds| seconds + series.step);
            }
        }
        time = time.saturating_add(series.step);
    }
    // A stray slow call before or after a small slowdown looks like another burst.
    let is_small = incident.kind == IncidentKind::Latency
        && (1..RHYTHM_REQUESTS_MIN).contains(&incident.impact.affected());
    if is_small && pauses <= 2 { 0 } else { 2 * longest.min(PAUSE_SECONDS_MAX) }
}

/// Returns whether an incident is ongoing, or has been quiet for less than `quiet_seconds`.
pub(crate) fn is_active(incident: &Incident, quiet_seconds: u32, now: u32) -> bool {
    incident.end.is_none_or(|end| now.saturating_sub(end) < quiet_seconds)
}

/// Returns whether an incident with an alert is active. Its first pause must not resolve it.
pub(crate) fn is_still_active(incident: &Incident, quiet_seconds: u32, now: u32) -> bool {
    let length = incident.end.unwrap_or(now).saturating_sub(incident.start);
    // An estimate counts more requests than were observed, so it overstates the evidence.
    let seen = if incident.impact.estimated { 1 } else { incident.impact.affected().max(1) };
    let conclusive = (SPARED_REQUESTS_MIN * u64::from(length) / seen)
        .clamp(QUIET_SECONDS_MIN, QUIET_SECONDS_MAX);
    is_active(incident, quiet_seconds.max((length / 4).min(conclusive as u32)), now)
}

/// Returns whether two incidents have origins that exclude each other. A service, its pod and one of
/// its operations may all stand for the same fault.
pub(crate) fn have_other_origins(one: &Incident, other: &Incident) -> bool {
    let types = [one.origin.origin_type, other.origin.origin_type];
    one.origin.name != other.origin.name
        && (types == [OriginType::Operation; 2]
            || types.iter().any(|it| matches!(it, OriginType::Database | OriginType::Host)))
}
