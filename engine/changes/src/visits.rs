//! Charges time and errors to services. A *visit* is the work of one service for one call: the span
//! with which the call enters, and the service's spans below it.
//!
//! - A span is charged its *own time*, in which none of its children runs.
//! - The own time of a client span is the *gap* to its server span. It is charged to the callee.
//! - An error is charged to the failed span that has no failed child. If that is a client span, the
//!   callee is charged: it has refused the call, or has not answered.

use std::collections::{BTreeMap, BTreeSet};

use hashbrown::{HashMap, HashSet};
use skein_base::conventions::split_port;
use skein_traceql::Kind;

use crate::{
    components::Class,
    forest::Forest,
    labels::{Label, Labels},
    nesting,
    requests::{self, TraceKind},
    rise::LARGE_FACTOR,
    sample::{Purpose, Sample},
    scan::Cause,
    skew::Clocks,
    statistics::{earliest, heaviest, usual},
    targets::{self, Target},
    wording,
};

/// A thing holds "as a rule" if it holds in this part of the cases.
pub(crate) const AS_A_RULE: f64 = 0.9;

/// Added to both sides of a ratio of times. Below a millisecond, times double by chance.
pub(crate) const NOISE_SECONDS: f64 = 0.001;

/// A span arrives within this time after its end. SDKs export every five seconds by default, and a
/// collector batches again.
pub(crate) const EXPORT_SECONDS: f64 = 10.0;

/// The most children of a span among which the winner of a hedged request is searched.
const SIBLINGS_MAX: usize = 256;

pub(crate) struct Visits<'a> {
    pub(crate) forest: &'a Forest<'a>,
    pub(crate) labels: Labels<'a>,
    /// The visits that are a fair sample of their operation, in the order of time.
    pub(crate) all: Vec<Visit>,
    /// Per span: its part in a call to another service.
    pub(crate) roles: Vec<Role>,
    /// Per span: its own time.
    pub(crate) times: Vec<Time>,
    /// Per span: whether an error begins here.
    pub(crate) origins: Vec<bool>,
    /// Per span: what it calls, unless its role says so.
    pub(crate) targets: Vec<Option<Target<'a>>>,
    /// Per span: whether it waits for a connection of its service's own pool.
    pub(crate) waits_for_connection: Vec<bool>,
    /// Per trace: whether it is a user request.
    pub(crate) trace_kinds: Vec<TraceKind>,
    /// Spans that end after this Unix second may not have arrived yet.
    pub(crate) complete_until: f64,
    /// Per span: how far statistics may use it.
    pub(crate) uses: Vec<Use>,
    /// The services that each service calls or sends messages to.
    pub(crate) callees: BTreeMap<&'a str, BTreeSet<&'a str>>,
    /// Per client span without a server span: the operation that it calls as a rule.
    usual_callees: HashMap<usize, usize>,
}

pub(crate) struct Visit {
    /// The entry. If the callee sent no span for a failed call, the caller's client span.
    pub(crate) node: usize,
    pub(crate) operation: usize,
    /// The caller's client span.
    pub(crate) client: Option<usize>,
    /// The span in which an error of this visit begins.
    pub(crate) failure: Option<usize>,
    /// The producer's span, and the seconds for which its message waited.
    pub(crate) message: Option<(usize, f64)>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Role {
    /// Work of the span's own service, or a call to something that sends no spans.
    Work,
    /// A client span with its server span.
    Client,
    /// A client span that has a server span as a rule, but not here.
    Unanswered,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Use {
    /// Its trace was picked for its outcome, or lies outside of the window, or it is an orphan.
    Example,
    /// It is a fair sample of its operation, but the operation is sampled more often than others.
    Operation,
    /// It is a fair sample of all spans.
    All,
}

/// Seconds, and the seconds that the same steps usually take.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Time {
    pub(crate) actual: f64,
    pub(crate) usual: f64,
}

impl std::ops::AddAssign for Time {
    fn add_assign(&mut self, other: Self) {
        self.actual += other.actual;
        self.usual += other.usual;
    }
}

impl Time {
    pub(crate) fn ratio(self) -> f64 {
        (self.actual + NOISE_SECONDS) / (self.usual + NOISE_SECONDS)
    }

    pub(crate) fn added(self) -> f64 {
        (self.actual - self.usual).max(0.0)
    }
}

impl<'a> Visits<'a> {
    pub(crate) fn new(forest: &'a Forest<'a>, sample: &Sample) -> Self {
        let nodes = &forest.nodes;
        let labels = Labels::new(forest.spans);
        let newest = nodes.iter().map(|node| node.start()).fold(0.0, f64::max);
        let mut visits = Self {
            forest,
            trace_kinds: requests::classify(forest, &labels),
            labels,
            targets: Vec::new(),
            waits_for_connection: Vec::new(),
            complete_until: newest.min(sample.times.end) - EXPORT_SECONDS,
            all: Vec::new(),
            roles: (0..nodes.len()).map(|node| role(forest, node)).collect(),
            times: vec![Time::default(); nodes.len()],
            origins: Vec::new(),
            uses: uses(forest, sample),
            callees: BTreeMap::new(),
            usual_callees: HashMap::new(),
        };
        // Each pass reads the nodes in their own order, which keeps a span's relatives in the CPU
        // cache. Only its results are sorted by time.
        visits.find_unanswered();
        visits.measure();
        visits.origins = visits.find_origins();
        visits.await_server_spans();
        visits.targets = targets::find(&visits);
        visits.waits_for_connection = visits.find_connection_waits();

        let (ends, clocks) = (LinkEnds::new(forest), Clocks::new(&visits));
        let mut edges: HashSet<[usize; 2]> = HashSet::new();
        for (node, span) in nodes.iter().enumerate() {
            let Some(mut visit) = visits.visit(node) else { continue };
            visit.message = ends.message(node).map(|(producer, wait)| {
                (producer, (wait - clocks.apparent_wait(&visits, producer, node)).max(0.0))
            });
            let caller = visit.message.map(|(producer, _)| producer);
            if let Some(caller) = caller.or(visit.client).or(span.parent) {
                let operations = [nodes[caller].operation, visit.operation];
                edges.insert(operations.map(|operation| forest.service_numbers[operation]));
            }
            if visits.uses[node] > Use::Example {
                visits.all.push(visit);
            }
        }
        visits.all.sort_by_cached_key(|visit| nodes[visit.node].start_unix_nano);
        for edge in edges {
            let [caller, callee] = edge.map(|service| forest.services[service]);
            visits.callees.entry(caller).or_default().insert(callee);
        }
        visits
    }

    /// Returns the visit that begins with a span, if one does. Its message is not looked up.
    fn visit(&self, node: usize) -> Option<Visit> {
        let forest = self.forest;
        if self.origins[node]
            && let Some(&operation) = self.usual_callees.get(&node)
        {
            let (client, failure) = (Some(node), Some(node));
            return Some(Visit { node, operation, client, failure, message: None });
        }
        if !forest.is_entry(node) {
            return None;
        }
        let client = forest.nodes[node].parent.filter(|&it| self.roles[it] == Role::Client);
        let mut own = forest.local(node).filter(|&span| self.callee(span).is_none());
        let failure =
            own.find(|&span| self.origins[span]).or(client.filter(|&span| self.origins[span]));
        let operation = forest.nodes[node].operation;
        Some(Visit { node, operation, client, failure, message: None })
    }

    /// Returns the operation of another service that a client span calls.
    pub(crate) fn callee(&self, node: usize) -> Option<usize> {
        match self.roles[node] {
            Role::Work => None,
            Role::Client => Some(self.forest.nodes[node + 1].operation),
            Role::Unanswered => self.usual_callees.get(&node).copied(),
        }
    }

    /// Client spans often have names like `GET`. The name of the parent tells them apart.
    fn place(&self, node: usize) -> (Option<usize>, usize) {
        let nodes = &self.forest.nodes;
        (nodes[node].parent.map(|parent| nodes[parent].operation), nodes[node].operation)
    }

    fn find_unanswered(&mut self) {
        let forest = self.forest;
        // Per operation: whether it has calls without a server span, and calls with one. Few have both.
        let mut sorts = vec![[false; 2]; forest.operations.len()];
        for (node, &role) in forest.nodes.iter().zip(&self.roles) {
            sorts[node.operation][usize::from(role == Role::Client)] = true;
        }
        let is_mixed = |node: usize| sorts[forest.nodes[node].operation] == [true; 2];
        let mut places: HashMap<_, Vec<usize>> = HashMap::new();
        let calls = (0..forest.nodes.len()).filter(|&node| may_be_client(forest, node));
        for node in calls.filter(|&node| is_mixed(node)) {
            // One operation may send `GET` to several hosts. An IP address names only a replica.
            let host = self
                .address(node)
                .map(split_port)
                .map(|(host, port)| (host.starts_with(char::is_alphabetic).then_some(host), port));
            places.entry((self.place(node), host)).or_default().push(node);
        }
        for mut spans in places.into_values() {
            if spans.iter().all(|&node| self.roles[node] == Role::Client) {
                continue;
            }
            forest.sort_by_start(&mut spans);
            let mut succeeded = spans.clone();
            succeeded.retain(|&node| !forest.nodes[node].failed);
            succeeded.retain(|&node| self.roles[node] == Role::Client || !self.is_recent(node));
            let are_answered = |spans: &[usize]| {
                let answered = spans.iter().filter(|&&node| self.roles[node] == Role::Client);
                !spans.is_empty() && answered.count() as f64 >= AS_A_RULE * spans.len() as f64
            };
            if !are_answered(&succeeded) && !are_answered(earliest(&succeeded)) {
                continue;
            }
            let callees = || spans.iter().filter_map(|&node| self.callee(node));
            let service = heaviest(callees().map(|callee| (forest.operations[callee].0, 1.0)));
            let callee = heaviest(callees().map(|callee| (callee, 1.0)))
                .filter(|_| service.is_some_and(|(_, share)| share >= AS_A_RULE));
            let is_leaf =
                |&&node: &&usize| forest.children(node).all(|it| is_step_of_call(forest, it));
            for &node in spans.iter().filter(is_leaf) {
                self.roles[node] = Role::Unanswered;
                self.usual_callees.extend(callee.map(|(callee, _)| (node, callee)));
            }
        }
    }

    fn is_recent(&self, node: usize) -> bool {
        let span = &self.forest.nodes[node];
        span.start() + span.seconds() > self.complete_until
    }

    /// A call that has just failed may still get its server span, and with it the true origin. So it
    /// is charged to the callee only if other calls have recently stayed without an answer.
    fn await_server_spans(&mut self) {
        let (nodes, mut unanswered) = (&self.forest.nodes, HashSet::new());
        let since = self.complete_until - 6.0 * EXPORT_SECONDS;
        let mut failed: Vec<usize> = (0..nodes.len())
            .filter(|&node| self.roles[node] == Role::Unanswered && self.origins[node])
            .collect();
        self.forest.sort_by_start(&mut failed);
        for node in failed {
            let callee = self.callee(node).map(|it| self.forest.operations[it].0);
            if self.is_recent(node) {
                self.origins[node] = unanswered.contains(&callee);
            } else if nodes[node].start() + nodes[node].seconds() >= since {
                unanswered.insert(callee);
            }
        }
    }

    fn find_connection_waits(&self) -> Vec<bool> {
        let forest = self.forest;
        let connects: Vec<bool> =
            forest.operations.iter().map(|it| wording::is_connecting(it.1)).collect();
        let mut known = HashMap::new();
        let waits = forest.nodes.iter().enumerate().map(|(node, span)| {
            if span.failed {
                let messages = self.labels.texts(span.row, Label::Reason);
                return messages
                    .into_iter()
                    .any(|it| *known.entry(it).or_insert_with(|| wording::is_pool_exhausted(it)));
            }
            connects[span.operation]
                && !forest.is_entry(node)
                && self.label(node, Label::Statement).is_none()
        });
        waits.collect()
    }

    fn measure(&mut self) {
        let forest = self.forest;
        let awaited = nesting::awaited(forest);
        let mut places: HashMap<_, Vec<usize>> = HashMap::new();
        for node in 0..forest.nodes.len() {
            // The time of an unanswered call includes the callee's work, so it fits no usual time.
            if self.roles[node] != Role::Unanswered
                && self.uses[node] != Use::Example
                && !is_step_of_call(forest, node)
            {
                let others = awaited.get(&node).map_or(&[][..], Vec::as_slice);
                self.times[node].actual = self.own_seconds(node, others);
                places.entry((self.place(node), self.callee(node))).or_default().push(node);
            }
        }
        let address = |node: usize| forest.addresses[node];
        for mut nodes in places.into_values() {
            forest.sort_by_start(&mut nodes);
            self.set_usual(&nodes);
            if nodes.iter().all(|&node| address(node) == address(nodes[0])) {
                continue;
            }
            // Calls named `POST` have a usual time per address. A new address is compared with the old ones.
            let mut addresses: HashMap<u32, Vec<usize>> = HashMap::new();
            for &node in &nodes {
                if let Some(address) = address(node) {
                    addresses.entry(address).or_default().push(node);
                }
            }
            let early = forest.nodes[nodes[earliest(&nodes).len() - 1]].start();
            for calls in addresses.values() {
                if forest.nodes[calls[0]].start() <= early {
                    self.set_usual(calls);
                }
            }
        }
    }

    fn set_usual(&mut self, nodes: &[usize]) {
        // Calls that fail fast would make the healthy ones look slow.
        let is_sound = |node: &usize| !self.forest.nodes[*node].failed;
        let has_sound = nodes.iter().any(is_sound);
        let sound = nodes.iter().filter(|&it| !has_sound || is_sound(it));
        let usual = usual(sound.map(|&it| self.times[it].actual));
        nodes.iter().for_each(|&node| self.times[node].usual = usual);
    }

    /// `others` are the spans that it waits for besides its children.
    fn own_seconds(&self, node: usize, others: &[usize]) -> f64 {
        let nodes = &self.forest.nodes;
        let span = &nodes[node];
        let children =
            || self.forest.children(node).filter(|&it| !is_step_of_call(self.forest, it));
        if self.roles[node] == Role::Client && children().count() == 1 {
            // Durations are right even if the clocks of the two machines disagree.
            return (span.seconds() - nodes[node + 1].seconds()).max(0.0);
        }
        let (mut own, mut covered_to) = (span.duration_nanos, span.start_unix_nano);
        let cover = |child: usize| {
            let child = &nodes[child];
            let end = child.end_unix_nano().min(span.end_unix_nano());
            own -= end.saturating_sub(covered_to.max(child.start_unix_nano));
            covered_to = covered_to.max(end);
        };
        if others.is_empty() {
            children().for_each(cover);
        } else {
            let mut all: Vec<usize> = children().chain(others.iter().copied()).collect();
            all.sort_by_key(|&it| nodes[it].start_unix_nano);
            all.into_iter().for_each(cover);
        }
        own as f64 / 1e9
    }

    fn find_origins(&self) -> Vec<bool> {
        let nodes = &self.forest.nodes;
        // Some steps fail as a habit, such as look-ups in a cache. They explain no other failure.
        let mut balance = vec![0_i64; self.forest.operations.len()];
        for (node, span) in nodes.iter().enumerate() {
            let is_tolerated = span.parent.is_some_and(|parent| !nodes[parent].failed);
            if is_tolerated && !self.forest.is_entry(node) && self.uses[node] > Use::Example {
                balance[span.operation] += if span.failed { 1 } else { -9 };
            }
        }
        let mut is_hedged = vec![false; nodes.len()];
        for (node, span) in nodes.iter().enumerate() {
            is_hedged[node] =
                span.parent.is_some_and(|it| is_hedged[it]) || self.has_lost_race(node);
        }
        let fails_with_call = |node: usize| {
            is_step_of_call(self.forest, node)
                && nodes[node].parent.is_some_and(|it| nodes[it].failed)
        };
        let is_habit = |node: usize| {
            balance[nodes[node].operation] > 0
                || is_hedged[node]
                || fails_with_call(node)
                || self.had_no_time(node)
                || nesting::is_side_effect(self.forest, node)
        };

        let mut has_cause = vec![false; nodes.len()];
        for (node, span) in nodes.iter().enumerate().rev() {
            // A failure counts through spans without a status: not every library sets one.
            if let Some(parent) = span.parent {
                has_cause[parent] |= has_cause[node] || (span.failed && !is_habit(node));
            }
        }
        let is_origin = |node: usize| nodes[node].failed && !has_cause[node] && !is_habit(node);
        (0..nodes.len()).map(is_origin).collect()
    }

    /// Returns whether a call has failed only because its request had already used up its deadline.
    fn had_no_time(&self, node: usize) -> bool {
        let nodes = &self.forest.nodes;
        let (call, entry) = (&nodes[node], &nodes[nodes[node].entry]);
        call.kind == Kind::Client
            && entry.failed
            && call.start() - entry.start() >= AS_A_RULE * entry.seconds()
            && self.times[node].ratio() < LARGE_FACTOR
            && self.label(node, Label::Reason).is_some_and(wording::is_cancellation)
    }

    /// Returns whether a call was cancelled as soon as the same call had succeeded concurrently, as
    /// the slower one of two hedged requests is. A call that hangs in a fan-out is cancelled later.
    fn has_lost_race(&self, node: usize) -> bool {
        let (forest, call) = (self.forest, &self.forest.nodes[node]);
        let is_winner = |other: usize| {
            let other = &forest.nodes[other];
            let lead = (call.start() - other.start()) + (call.seconds() - other.seconds());
            other.operation == call.operation
                && !other.failed
                && other.end_unix_nano() > call.start_unix_nano
                && (-NOISE_SECONDS..=other.seconds()).contains(&lead)
        };
        call.failed
            && may_be_client(forest, node)
            && self
                .label(node, Label::Reason)
                .is_some_and(|it| it.to_lowercase().contains("cancel"))
            && call.parent.is_some_and(|it| {
                !forest.nodes[it].failed && forest.children(it).take(SIBLINGS_MAX).any(is_winner)
            })
    }

    pub(crate) fn label(&self, node: usize, label: Label) -> Option<&'a str> {
        self.labels.text(self.forest.nodes[node].row, label)
    }

    pub(crate) fn address(&self, node: usize) -> Option<&'a str> {
        self.forest.addresses[node].map(|it| self.forest.spans.text(it))
    }

    /// Returns the database or external host on which a span waits.
    pub(crate) fn dependency(&self, node: usize) -> Option<&'a str> {
        let target = self.targets[node].filter(|_| !self.waits_for_connection[node])?;
        (target.class != Class::Callee).then_some(target.name)
    }

    /// Returns whether the trace of a span has a call to a target.
    pub(crate) fn trace_calls(&self, node: usize, target: &str) -> bool {
        let trace = &self.forest.traces[self.forest.nodes[node].trace];
        self.targets[trace.nodes.clone()].iter().flatten().any(|it| it.name == target)
    }

    /// Returns the operation of a span. A handler without a name of its own stands for its route.
    pub(crate) fn step(&self, node: usize) -> usize {
        let (forest, span) = (self.forest, &self.forest.nodes[node]);
        let is_unnamed =
            span.kind == Kind::Internal && wording::is_unnamed_handler(forest.name(node));
        if is_unnamed { forest.nodes[span.entry].operation } else { span.operation }
    }

    pub(crate) fn cause(&self, node: usize) -> Cause {
        match self.roles[node] {
            Role::Work => Cause::Step(self.step(node), self.forest.addresses[node]),
            Role::Client | Role::Unanswered => Cause::Gap,
        }
    }

    pub(crate) fn trace_kind(&self, node: usize) -> TraceKind {
        self.trace_kinds[self.forest.nodes[node].trace]
    }

    /// Returns the seconds after which the visits of one trace have all their spans.
    pub(crate) fn seconds_to_end(&self, visits: &[&Visit]) -> f64 {
        let spans = visits.iter().flat_map(|visit| visit.client.into_iter().chain([visit.node]));
        spans.map(|node| self.forest.nodes[node].seconds()).fold(0.0, f64::max)
    }

    pub(crate) fn service(&self, visit: &Visit) -> &'a str {
        self.forest.operations[visit.operation].0
    }
}

/// Spans without a kind count too, unless a request enters the service with them.
fn may_be_client(forest: &Forest<'_>, node: usize) -> bool {
    matches!(forest.nodes[node].kind, Kind::Client | Kind::Unspecified) && !forest.is_entry(node)
}

/// Returns whether a span is a detail of its parent's call, such as a DNS lookup or a TLS handshake.
fn is_step_of_call(forest: &Forest<'_>, node: usize) -> bool {
    let span = &forest.nodes[node];
    let is_call =
        |it: usize| forest.nodes[it].kind == Kind::Client && forest.addresses[it].is_some();
    // A handshake may contain the connection, and that the lookup.
    let mut above = std::iter::successors(span.parent, |&it| forest.nodes[it].parent).take(3);
    if forest.is_entry(node) {
        false
    } else if nesting::is_transport(forest, node) {
        above.find(|&it| !nesting::is_transport(forest, it)).is_some_and(is_call)
    } else {
        span.kind == Kind::Internal && span.end == node + 1 && above.next().is_some_and(is_call)
    }
}

fn role(forest: &Forest<'_>, node: usize) -> Role {
    let is_server =
        |child: usize| forest.is_entry(child) && forest.nodes[child].kind != Kind::Consumer;
    let has_children = forest.nodes[node].end > node + 1;
    if may_be_client(forest, node)
        && has_children
        && is_server(node + 1)
        && forest.children(node).all(|it| is_server(it) || is_step_of_call(forest, it))
    {
        Role::Client
    } else {
        Role::Work
    }
}

fn uses(forest: &Forest<'_>, sample: &Sample) -> Vec<Use> {
    let mut uses = vec![Use::Example; forest.nodes.len()];
    for trace in &forest.traces {
        match sample.purpose(trace) {
            Purpose::Example => {}
            Purpose::Overview => uses[trace.nodes.clone()].fill(Use::All),
            Purpose::Candidate(operation) => {
                let operation = forest.find_operation(operation);
                for node in &forest.nodes[trace.nodes.clone()] {
                    if Some(node.operation) == operation && uses[node.entry] == Use::Example {
                        uses[node.entry..forest.nodes[node.entry].end].fill(Use::Operation);
                    }
                }
            }
        }
    }
    for orphan in (0..uses.len()).filter(|&node| forest.is_orphan(node)) {
        forest.local(orphan).for_each(|node| uses[node] = Use::Example);
    }
    uses
}

/// The spans to which links lead.
struct LinkEnds<'a> {
    forest: &'a Forest<'a>,
    nodes: HashMap<(crate::TraceId, crate::SpanId), usize>,
}

impl<'a> LinkEnds<'a> {
    fn new(forest: &'a Forest<'a>) -> Self {
        let links = (0..forest.nodes.len()).flat_map(|node| forest.links(node));
        let linked: HashSet<_> = links.map(|(trace, _)| trace).collect();
        let nodes = (linked.into_iter().filter_map(|id| forest.find_trace(id)))
            .flat_map(|trace| trace.nodes.clone())
            .map(|node| ((forest.nodes[node].row.trace_id, forest.nodes[node].row.span_id), node))
            .collect();
        Self { forest, nodes }
    }

    /// Returns the producer of the oldest message that an entry consumes, and the wait.
    fn message(&self, entry: usize) -> Option<(usize, f64)> {
        let nodes = &self.forest.nodes;
        let consumer = &nodes[entry];
        let parent = consumer.parent.filter(|&parent| {
            consumer.kind == Kind::Consumer || nodes[parent].kind == Kind::Producer
        });
        let linked = self.forest.links(entry).iter();
        let producer = (linked.filter_map(|link| self.nodes.get(link).copied()).chain(parent))
            .min_by_key(|&producer| (nodes[producer].end_unix_nano(), producer))?;
        let wait = consumer.start_unix_nano.saturating_sub(nodes[producer].end_unix_nano());
        Some((producer, wait as f64 / 1e9))
    }
}
