//! One search per kind of incident. Each returns *findings*. A fault often causes several, which
//! `merge` joins.

mod calls;
mod dependency;
mod errors;
mod latency;
mod traffic;
mod unconsumed;
mod waiting;

use skein_base::error::Result;

pub(crate) use self::{errors::error_rates, unconsumed::backlog, waiting::WAIT_NOISE_SECONDS};
use crate::{
    answers::{IncidentKind, Operation, TimeSeries, Unit},
    rise::LARGE_FACTOR,
    sample::Sample,
    scan::Period,
    series,
    statistics::{heaviest, median},
    visits::{Role, Use, Visits},
};

/// To block a service, a fault must keep at least this many of its threads busy on average.
pub(crate) const THREADS_MIN: f64 = 0.5;

/// A change in one series.
pub(crate) struct Finding {
    pub(crate) origin: Operation,
    pub(crate) detail: Detail,
    pub(crate) period: Period,
    /// How sure the change is; see `scan`.
    pub(crate) score: f64,
    /// The requests per second that it hits, each weighed from 0 to 1 by how badly.
    pub(crate) harm: f64,
    pub(crate) before: f64,
    pub(crate) after: f64,
    pub(crate) share: f64,
    /// Spans that it hits.
    pub(crate) hits: Vec<usize>,
    /// Spans of the same series that it does not hit.
    pub(crate) others: Vec<usize>,
    /// A sentence without its full stop.
    pub(crate) summary: String,
    pub(crate) query: String,
    pub(crate) series: TimeSeries,
}

impl Finding {
    /// Returns whether it is about errors, most of which begin in spans with this role.
    pub(crate) fn fails_in(&self, role: Role, visits: &Visits<'_>) -> bool {
        let spans = self.hits.iter().filter(|&&node| visits.roles[node] == role);
        matches!(self.detail, Detail::Errors) && 2 * spans.count() > self.hits.len()
    }

    /// Returns whether it is a slowdown of an operation that later began to fail too, as it does when
    /// a pool or the memory runs out.
    pub(crate) fn precedes(&self, errors: &Self) -> bool {
        self.origin == errors.origin && self.turns_into(errors)
    }

    /// Returns whether it is a slowdown that began clearly before `errors`, and lasts as they do.
    pub(crate) fn turns_into(&self, errors: &Self) -> bool {
        matches!((&self.detail, &errors.detail), (Detail::Latency(_), Detail::Errors))
            && self.period.start < errors.period.start
            && !self.period.begins_with(&errors.period)
            && self.period.end.is_some() == errors.period.end.is_some()
    }

    /// Returns the dependency in which the errors begin or the time is lost.
    pub(crate) fn dependency<'a>(&self, visits: &Visits<'a>) -> Option<&'a str> {
        match &self.detail {
            Detail::Errors | Detail::Latency(Delay { is_in_dependency: true, .. }) => {
                main_dependency(visits, self.culprits())
            }
            _ => None,
        }
    }

    /// Returns the seconds that a typical hit loses.
    pub(crate) fn lost_seconds(&self, visits: &Visits<'_>) -> f64 {
        match &self.detail {
            Detail::Latency(delay) => delay.added,
            Detail::Errors => median(self.hits.iter().map(|&node| match visits.roles[node] {
                Role::Work => visits.times[node].added(),
                Role::Client | Role::Unanswered => visits.forest.nodes[node].seconds(),
            })),
            _ => 0.0,
        }
    }

    /// Returns whether this is a slowdown of a dependency that is large enough to cause `other`. Calls
    /// that queue behind it may lose far more time than the slow calls themselves.
    pub(crate) fn holds_up(&self, other: &Self, visits: &Visits<'_>) -> bool {
        let Detail::Latency(delay) = &self.detail else { return false };
        let least = (other.lost_seconds(visits) / 10.0)
            .clamp(delay.request_seconds, LARGE_FACTOR * delay.request_seconds);
        delay.is_in_dependency && delay.added >= least
    }

    /// Returns the mean number of threads that wait for the hits.
    pub(crate) fn busy_threads(&self, visits: &Visits<'_>, sample: &Sample) -> f64 {
        self.lost_seconds(visits) * hits_per_second(visits, sample, &self.hits, &self.period)
    }

    /// Returns whether the hits of `other` may have queued behind these. Even with a single thread, a
    /// service that is blocked for a part of the time delays only about that part of its calls.
    pub(crate) fn may_block(&self, other: &Self, visits: &Visits<'_>, sample: &Sample) -> bool {
        self.busy_threads(visits, sample) >= THREADS_MIN * other.share
    }

    /// Returns whether most hits of `other` call this finding's dependency, or may have queued for it.
    pub(crate) fn reaches(&self, other: &Self, visits: &Visits<'_>, sample: &Sample) -> bool {
        let Some(name) = self.dependency(visits) else { return false };
        let calling = other.hits.iter().filter(|&&it| visits.trace_calls(it, name));
        self.may_block(other, visits, sample) || 2 * calling.count() > other.hits.len()
    }

    /// Returns the spans in which the error begins or the time is lost.
    pub(crate) fn culprits(&self) -> &[usize] {
        match &self.detail {
            Detail::Latency(delay) => &delay.spans,
            _ => &self.hits,
        }
    }
}

/// The kind of a finding, with the facts that `merge` and `report` need of it.
pub(crate) enum Detail {
    Errors,
    Latency(Delay),
    RepeatedCalls {
        /// The operation that is called more often.
        call: usize,
        /// Whether the call has a statement, a URL or a server span.
        is_request: bool,
        /// The median duration of the call.
        seconds: f64,
    },
    Waiting,
    /// Messages are not processed at all. The hits are their producers' spans.
    Unconsumed,
    MissingCalls {
        /// The operation that is no longer called.
        call: usize,
    },
    /// The service sends no spans.
    Silence {
        /// Whether its callers still call it, or send messages to it.
        is_called: bool,
    },
    Traffic,
}

/// Where the time of a slowdown goes.
pub(crate) struct Delay {
    /// The seconds that a slow call takes longer.
    pub(crate) added: f64,
    /// The usual duration of the whole request.
    pub(crate) request_seconds: f64,
    /// Whether the time is lost in calls to one dependency, while the caller is otherwise healthy.
    pub(crate) is_in_dependency: bool,
    /// The caller, if most of the time is in the gaps of its calls to the service.
    pub(crate) gap_from: Option<String>,
    /// Whether the gaps to most of the service's own callees have grown.
    pub(crate) delays_callees: bool,
    /// Whether most of the time is in an inner span without children, which may be a call.
    pub(crate) is_in_leaf: bool,
    /// Whether the time is in an external call that requests also make more often than before.
    pub(crate) is_more_frequent: bool,
    /// Per slow call, the span that has lost the most time.
    pub(crate) spans: Vec<usize>,
    /// The calls from which the chart is drawn, each with its seconds.
    pub(crate) charted: Vec<(usize, f64)>,
    /// The words with which the summary states the slow share, such as `50 % of its requests`.
    pub(crate) share_text: String,
}

impl Detail {
    /// Returns whether the hits are requests that failed or were delayed.
    pub(crate) fn hits_requests(&self) -> bool {
        !self.kind().0.is_volume()
    }

    pub(crate) fn kind(&self) -> (IncidentKind, Unit) {
        match self {
            Self::Errors => (IncidentKind::Errors, Unit::Share),
            Self::Latency(_) => (IncidentKind::Latency, Unit::Seconds),
            Self::RepeatedCalls { .. } => (IncidentKind::RepeatedCalls, Unit::Calls),
            Self::Waiting => (IncidentKind::Waiting, Unit::Seconds),
            Self::Unconsumed => (IncidentKind::Waiting, Unit::Share),
            Self::MissingCalls { .. } => (IncidentKind::MissingCalls, Unit::Calls),
            Self::Silence { .. } | Self::Traffic => (IncidentKind::Traffic, Unit::PerSecond),
        }
    }
}

/// Errors: `Cancelled`.
pub(crate) fn all(visits: &Visits<'_>, sample: &Sample) -> Result<Vec<Finding>> {
    let mut findings = errors::in_counts(visits, sample);
    series::for_each(visits, |series| {
        findings.extend(errors::in_series(visits, sample, series));
        findings.extend(latency::find(visits, sample, series));
        findings.extend(waiting::find(visits, sample, series));
    })?;
    findings.extend(unconsumed::find(visits, sample, &findings));
    findings.extend(calls::find(visits, sample));
    findings.extend(traffic::find(visits, sample));
    Ok(findings)
}

/// Estimates how many requests per second are hit, from one span of each that was read.
pub(crate) fn hits_per_second(
    visits: &Visits<'_>,
    sample: &Sample,
    hits: &[usize],
    period: &Period,
) -> f64 {
    let in_overview = hits.iter().filter(|&&node| visits.uses[node] == Use::All).count();
    (in_overview as f64 / sample.share).max(hits.len() as f64) / period.seconds()
}

/// Writes an operation for a sentence.
pub(crate) fn named(operation: &Operation) -> String {
    match operation.operation.as_str() {
        "" => operation.service.clone(),
        name => format!("{name} in {}", operation.service),
    }
}

/// Returns an operation, or its whole service if the operation has less than two thirds of a change.
fn origin(visits: &Visits<'_>, operation: usize, part: f64) -> Operation {
    let mut origin = visits.forest.operation(operation);
    if part < 2.0 / 3.0 {
        origin.operation.clear();
    }
    origin
}

/// Returns the dependency that two thirds of the spans call.
fn main_dependency<'a>(visits: &Visits<'a>, spans: &[usize]) -> Option<&'a str> {
    let (name, share) = heaviest(spans.iter().map(|&it| (visits.dependency(it), 1.0)))?;
    name.filter(|_| share >= 2.0 / 3.0)
}
