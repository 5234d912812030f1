//! The answers, in the form in which `/api/changes` and `/api/differences` write them as JSON.

use std::fmt;

use serde::{Deserialize, Serialize};
use skein_base::time::Window;

use crate::{
    find::WAIT_NOISE_SECONDS, history::baseline_end, rise::LARGE_FACTOR, scan::TOGETHER_SECONDS,
};

/// The incidents of a window.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct Changes {
    /// The start of the window, in Unix seconds.
    pub start: u32,
    /// The end of the window.
    pub end: u32,
    /// The number of spans in the window. If `sampled`, it is counted in whole steps of time.
    pub spans: u64,
    /// Whether only a sample of the traces was read.
    pub sampled: bool,
    /// Whether a query limit was reached, so that older faults or evidence may be missing.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub partial_history: bool,
    /// The most important incident comes first.
    pub incidents: Vec<Incident>,
    /// The changes that hurt no request.
    #[serde(default)]
    pub harmless: Vec<Incident>,
    /// The releases in the window, the latest first.
    #[serde(default)]
    pub releases: Vec<Release>,
    /// After [`Changes::keep_services`]: the incidents elsewhere that affect these services.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub related: Vec<Incident>,
    /// The number of less important incidents that the list leaves out.
    #[serde(default)]
    pub omitted: usize,
    /// If the window begins with downsampled times, their end in Unix seconds. They were left out.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[serde(rename = "thinned_until")]
    pub downsampled_until: Option<u32>,
}

impl Changes {
    /// Keeps what originates in `services`. Other incidents that affect them move to `related`.
    pub fn keep_services(&mut self, services: &[&str]) {
        let is_own = |incident: &Incident| incident.owners().any(|it| services.contains(&it));
        let (own, mut others): (Vec<_>, Vec<_>) =
            std::mem::take(&mut self.incidents).into_iter().partition(is_own);
        others.retain(|other| other.services.iter().any(|it| services.contains(&it.as_str())));
        (self.incidents, self.related) = (own, others);
        self.harmless.retain(is_own);
        self.releases.retain(|release| services.contains(&release.service.as_str()));
    }
}

/// One fault, named at its origin.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Incident {
    /// `kind:service:operation`, or `kind:type:name` for a shared origin.
    pub id: String,
    /// Where the fault arises.
    pub origin: Origin,
    /// The kind of the change.
    pub kind: IncidentKind,
    /// Unix seconds. It may lie before the window.
    pub start: u32,
    /// None while the incident goes on.
    pub end: Option<u32>,
    /// One sentence with the figures.
    pub summary: String,
    /// The unit of `before` and `after`.
    pub unit: Unit,
    /// The figure outside of the incident.
    pub before: f64,
    /// The figure during the incident.
    pub after: f64,
    /// The part of the origin's calls that the fault hits, from 0 to 1.
    pub share: f64,
    /// The callers that suffer from the fault.
    pub affected: Vec<Operation>,
    /// The values that the affected traces have more often than others.
    pub evidence: Vec<Difference>,
    /// How the affected traces fail.
    pub failure: Vec<Difference>,
    /// Ids of example traces, as 32 hex digits.
    pub traces: Vec<String>,
    /// TraceQL that selects the affected spans at the origin.
    pub query: String,
    /// The requests that it has hit.
    #[serde(default)]
    pub impact: Impact,
    /// The services that show the fault or suffer from it, in alphabetical order.
    #[serde(default)]
    pub services: Vec<String>,
    /// The consumers whose messages wait because of the fault, unless its kind is `waiting`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub backlogs: Vec<Operation>,
    /// The measure of `before` and `after` over time.
    #[serde(default)]
    pub series: TimeSeries,
    /// A release of the origin's service shortly before the start.
    #[serde(default)]
    pub release: Option<Release>,
}

/// Two analyses of one fault may disagree about its start by this much.
const START_TOLERANCE_SECONDS: u32 = 300;

impl Incident {
    /// Returns the impact in words. The requests that a stopped consumer fails have seen no error.
    pub fn impact_text(&self) -> String {
        let Impact { failed, slowed, requests, .. } = self.impact;
        match (self.kind, self.unit) {
            (IncidentKind::Traffic, _) | (IncidentKind::Waiting, Unit::Share)
                if failed > 0 && slowed == 0 =>
            {
                format!("{failed} of {requests} requests have unprocessed messages")
            }
            _ => self.impact.to_string(),
        }
    }

    /// Returns the services that a filter by origin matches: the origin's service, and for a shared
    /// origin every affected service.
    pub fn owners(&self) -> impl Iterator<Item = &str> {
        let is_shared = self.origin.origin_type.is_shared();
        let others = self.services.iter().filter(move |_| is_shared);
        std::iter::once(&self.origin.service).chain(others).map(String::as_str)
    }

    /// Returns whether two concurrent incidents, possibly of different analyses, show one fault. A
    /// fault may change its kind as it gets worse, and its origin as evidence accumulates.
    pub fn is_same_fault(&self, other: &Self) -> bool {
        let (one, two) = (&self.origin, &other.origin);
        if self.kind != other.kind && (self.kind.is_volume() || other.kind.is_volume()) {
            return false;
        }
        if self.is_backlog_of(other) || other.is_backlog_of(self) {
            return true;
        }
        let began_together = self.start.abs_diff(other.start) <= START_TOLERANCE_SECONDS;
        let is_same_operation = one.service == two.service && one.operation == two.operation;
        if !one.origin_type.is_shared() && !two.origin_type.is_shared() {
            let is_whole = one.operation.is_empty() || two.operation.is_empty();
            return is_same_operation
                || (one.service == two.service && (is_whole || began_together));
        }
        if one.origin_type == two.origin_type {
            return one.name == two.name;
        }
        let overlap =
            self.owners().any(|it| it == two.service) || other.owners().any(|it| it == one.service);
        if self.kind != other.kind {
            return overlap
                && f64::from(self.start.abs_diff(other.start)) <= 2.0 * TOGETHER_SECONDS;
        }
        is_same_operation || (began_together && overlap)
    }

    /// Returns whether this is the further growth of a backlog that `cause` has built up. A window that
    /// begins after the start of `cause` shows only this growth, against an already long wait.
    pub(crate) fn is_backlog_of(&self, cause: &Self) -> bool {
        (self.kind, self.unit) == (IncidentKind::Waiting, Unit::Seconds)
            && self.before > WAIT_NOISE_SECONDS
            && self.start >= cause.start
            && cause.backlogs.iter().any(|it| {
                let own = &self.origin.operation;
                it.service == self.origin.service
                    && (it.operation == *own || it.operation.is_empty() || own.is_empty())
            })
    }

    /// Returns whether this incident of `window` is a new fault, although `old` has the same origin: it
    /// began much later, and is far worse or of another kind.
    pub fn is_new_beside(&self, old: &Self, window: Window) -> bool {
        let size = |it: &Self| if it.unit == Unit::Share { it.after } else { it.after * it.share };
        let is_different = match self.kind {
            _ if self.kind.is_volume() || old.kind.is_volume() => false,
            _ if self.kind == old.kind => {
                self.unit == old.unit && size(self) >= LARGE_FACTOR * size(old)
            }
            // A slowdown that begins to time out has only got worse.
            IncidentKind::Errors => !crate::wording::is_timeout(&self.summary),
            IncidentKind::Waiting => false,
            _ => self.origin.name != old.origin.name,
        };
        is_different
            && self.start
                > old.start.saturating_add(START_TOLERANCE_SECONDS).max(baseline_end(window))
    }
}

/// The smallest component that explains all symptoms of a fault.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Origin {
    /// Its service. For a shared origin, the service that is hit hardest.
    pub service: String,
    /// The span name in that service. It is empty if the whole service is meant.
    pub operation: String,
    /// The type of the component.
    #[serde(default, rename = "type")]
    pub origin_type: OriginType,
    /// The name of the component.
    #[serde(default)]
    pub name: String,
}

/// The type of an [`Origin`].
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum OriginType {
    /// One operation of a service.
    Operation,
    /// A whole service.
    #[default]
    Service,
    /// One version of a service.
    Version,
    /// One instance of a service.
    Pod,
    /// A machine.
    Node,
    /// An availability zone.
    Zone,
    /// A database server.
    Database,
    /// Another server that sends no spans, such as an external API.
    Host,
    /// A queue or topic.
    Queue,
}

impl OriginType {
    /// Returns the name that JSON has.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Operation => "operation",
            Self::Service => "service",
            Self::Version => "version",
            Self::Pod => "pod",
            Self::Node => "node",
            Self::Zone => "zone",
            Self::Database => "database",
            Self::Host => "host",
            Self::Queue => "queue",
        }
    }

    /// Returns whether such an origin belongs to no single service.
    pub fn is_shared(self) -> bool {
        matches!(self, Self::Node | Self::Zone | Self::Database | Self::Host)
    }
}

impl fmt::Display for OriginType {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(self.as_str())
    }
}

/// Numbers of requests during an incident. A request is a trace, except for health checks and
/// background work.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Impact {
    /// The requests that failed because of it.
    pub failed: u64,
    /// The other requests that it delayed.
    pub slowed: u64,
    /// All requests of the tenant.
    pub requests: u64,
    /// Whether the numbers are extrapolated, from a sample of the window or from sampling weights.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub estimated: bool,
}

impl Impact {
    /// Returns the number of requests that failed or were delayed.
    pub fn affected(self) -> u64 {
        self.failed.saturating_add(self.slowed)
    }
}

/// Writes nothing if no request is affected.
impl fmt::Display for Impact {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { failed, slowed, requests, .. } = *self;
        match (failed, slowed) {
            (0, 0) => Ok(()),
            (_, 0) => write!(f, "{failed} of {requests} requests failed"),
            (0, _) => write!(f, "{slowed} of {requests} requests slowed down"),
            _ => write!(f, "{failed} of {requests} requests failed, {slowed} slowed down"),
        }
    }
}

/// Values in equal steps of time.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct TimeSeries {
    /// The start of the first step, in Unix seconds.
    pub start: u32,
    /// The length of a step, in seconds.
    pub step: u32,
    /// None for a step without observations.
    pub values: Vec<Option<f64>>,
}

/// The first appearance of a version of a service.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Release {
    /// The name of the service.
    pub service: String,
    /// The new version.
    pub version: String,
    /// The version that served the request before.
    pub previous: String,
    /// Unix seconds.
    pub time: u32,
}

impl fmt::Display for Release {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} {} (was {})", self.service, self.version, self.previous)
    }
}

/// The spans of one service that have one name.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Operation {
    /// The name of the service.
    pub service: String,
    /// The name of the spans. It is empty if the whole service is meant.
    pub operation: String,
}

/// The kind of change that an incident is.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum IncidentKind {
    /// More calls fail.
    Errors,
    /// Calls take longer, in the service or on the way to it.
    Latency,
    /// The operation makes the same call more often.
    RepeatedCalls,
    /// Messages wait longer for their consumer.
    Waiting,
    /// The operation leaves out calls that it made before.
    MissingCalls,
    /// A service gets far more or fewer requests, or has stopped sending.
    Traffic,
    /// Calls that succeed log an exception that they did not log before. It is always harmless.
    Exceptions,
}

impl IncidentKind {
    /// All kinds.
    pub const ALL: [Self; 7] = [
        Self::Errors,
        Self::Latency,
        Self::RepeatedCalls,
        Self::Waiting,
        Self::MissingCalls,
        Self::Traffic,
        Self::Exceptions,
    ];

    /// Returns whether it only says that there are more or fewer calls or log records, which may hurt
    /// nobody.
    pub fn is_volume(self) -> bool {
        matches!(self, Self::MissingCalls | Self::Traffic | Self::Exceptions)
    }

    /// Returns the name that JSON has.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Errors => "errors",
            Self::Latency => "latency",
            Self::RepeatedCalls => "repeated_calls",
            Self::Waiting => "waiting",
            Self::MissingCalls => "missing_calls",
            Self::Traffic => "traffic",
            Self::Exceptions => "exceptions",
        }
    }
}

impl fmt::Display for IncidentKind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(self.as_str())
    }
}

/// The unit of an incident's figures.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Unit {
    /// A part of the calls, from 0 to 1.
    Share,
    /// A duration.
    Seconds,
    /// Calls that one span makes.
    Calls,
    /// Spans per second.
    PerSecond,
}

impl Unit {
    /// Returns the name that JSON has.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Share => "share",
            Self::Seconds => "seconds",
            Self::Calls => "calls",
            Self::PerSecond => "per_second",
        }
    }
}

/// How selected traces differ from others.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct Differences {
    /// The number of selected traces that were compared.
    pub selected: u64,
    /// The number of traces with which they were compared.
    pub others: u64,
    /// Whether a side is only a sample of its traces.
    pub sampled: bool,
    /// The group `common` comes first, and within a group the clearest difference.
    pub differences: Vec<Difference>,
    /// The number of less clear differences that the list leaves out.
    #[serde(default)]
    pub omitted: usize,
    /// If the window begins with downsampled times, their end in Unix seconds. They were left out.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[serde(rename = "thinned_until")]
    pub downsampled_until: Option<u32>,
}

/// A value of an attribute that the selected traces have more often than the others.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Difference {
    /// Whether the value may be a cause, or describes the failure.
    pub group: Group,
    /// An identifier of TraceQL.
    pub key: String,
    /// The value as text. A range of numbers is written as `>= 12` or `<= 12`.
    pub value: String,
    /// The service whose spans have the value. None if several have it.
    pub service: Option<String>,
    /// The share of the selected traces that have the value.
    pub selected: f64,
    /// The share of the other traces that have it.
    pub others: f64,
    /// The lower end of the 99.9 % interval of `selected - others`.
    pub score: f64,
    /// A condition of TraceQL that selects spans with the value.
    pub condition: String,
    /// Values that occur in the same traces, and so say the same.
    pub same: Vec<KeyValue>,
    /// Whether the selected spans were compared with the other spans of their operations in the same
    /// traces. `selected` and `others` are then the shares of the traces in which these have the value.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub within_traces: bool,
}

/// The two groups of differences.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Group {
    /// A value that the traces share, such as a version, a tier or a region.
    Common,
    /// How they fail: a status, an exception, a code.
    Failure,
}

impl Group {
    /// Returns the name that JSON has.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Common => "common",
            Self::Failure => "failure",
        }
    }
}

/// An attribute with a value.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct KeyValue {
    /// An identifier of TraceQL.
    pub key: String,
    /// The value as text.
    pub value: String,
}
