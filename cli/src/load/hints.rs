//! Says how to find loaded spans that queries without a time range would miss.

use std::time::Duration;

use parking_lot::Mutex;
use skein_base::clock::{Clock, SystemClock};

use crate::{
    otlp::{Payload, Renewal, Signal, SpanTimes},
    table,
};

/// Metrics queries without times read only this much of the latest time.
const OLD: Duration = Duration::from_secs(3600);
const DAY_NANOS: u64 = 86_400_000_000_000;

/// The times of the spans that were read.
#[derive(Default)]
pub(super) struct AgeHint(Mutex<Option<SpanTimes>>);

impl AgeHint {
    /// Adds the times of a request. If the spans of the first one are new, there is no hint, so the others
    /// are not decoded.
    pub(super) fn observe(&self, payload: &Payload) {
        let mut times = self.0.lock();
        let known = *times;
        if payload.signal() == Signal::Traces
            && known.is_none_or(|known| is_old(known.first_end))
            && let Ok(request) = payload.decode()
        {
            let more = SpanTimes::of(&request.resource_spans);
            *times = known.into_iter().chain(more).reduce(SpanTimes::and);
        }
    }

    /// Returns the hint for spans that were sent with `shift`, if they need one.
    pub(super) fn text(&self, shift: Option<Renewal>) -> Option<String> {
        let times = (*self.0.lock())?;
        match shift {
            Some(shift) => hint_for_shifted_spans(times, shift),
            None => hint_for_old_spans(times),
        }
    }
}

/// Returns true if metrics queries without times do not find spans that ended at `end`.
fn is_old(end: u64) -> bool {
    Duration::from_nanos(SystemClock.now_unix_nano().saturating_sub(end)) > OLD
}

/// Returns how to find spans with these times, if metrics queries without times do not find all of
/// them.
fn hint_for_old_spans(times: SpanTimes) -> Option<String> {
    if !is_old(times.first_end) {
        return None;
    }
    let last = times.last_end;
    let (from, last, to) =
        (table::day(times.first_start), table::day(last), table::day(last + DAY_NANOS));
    let days = if from == last { from.clone() } else { format!("{from} to {last}") };
    Some(format!(
        "these spans are from {days}: find them with --start {from} --end {to}.\n--shift-to-now \
         would add a second copy that ends now; queries without a time range would count both."
    ))
}

/// Returns a remark if spans with these times are still old after `renewal` has moved them.
fn hint_for_shifted_spans(times: SpanTimes, renewal: Renewal) -> Option<String> {
    let shifted = |time: u64| time.saturating_add_signed(renewal.nanos);
    is_old(shifted(times.first_end)).then(|| {
        format!(
            "all spans were shifted by the same amount, so only the last ones are recent: the \
             first is from {}. Load files separately to shift each one to now.",
            table::seconds(shifted(times.first_start))
        )
    })
}
