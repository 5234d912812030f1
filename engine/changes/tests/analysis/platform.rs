//! Generates a platform from a seed: replicated services on nodes in zones, databases and an external
//! API that send no spans, a partitioned queue, a daily cycle and a nightly batch.

use std::{f64::consts::TAU, ops::Range};

use rand::{RngExt, SeedableRng, rngs::SmallRng};
use skein_changes::{Key, Kind, Origin, OriginType, Value};

use super::store::{Store, Stored};

/// The Unix second of time 0. Earlier times are negative.
pub(super) const ZERO: u32 = 1_700_000_017;
pub(super) const DAY: f64 = 86_400.0;

/// The gateway comes first, the consumer last.
const SERVICES: [&str; 7] = ["gateway", "cart", "stock", "price", "users", "pay", "mailer"];
const CONSUMER: usize = 6;
const NODES: [&str; 6] = ["node-0", "node-1", "node-2", "node-3", "node-4", "node-5"];
/// Node `n` is in zone `n % 3`. Each service has one pod in each zone.
const ZONES: [&str; 3] = ["zone-a", "zone-b", "zone-c"];
const DATABASES: [&str; 2] = ["pg-main", "pg-side"];
const API: &str = "api.bank.example";
const QUEUE: &str = "orders";
const TIMEOUT_SECONDS: f64 = 2.0;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Event {
    SlowDatabase,
    DatabaseCausesTimeouts,
    DeadNode,
    DeadZone,
    ApiRefuses,
    ApiHangs,
    SlowNode,
    ZoneLosesPackets,
    PartitionedZone,
    ZoneDropsCalls,
    CallerCutOff,
    Outage,
    HalfThenAllRefused,
    FailingCanary,
    SlowRelease,
    FailingPod,
    RetryStorm,
    ExhaustedPool,
    CrashLoop,
    CacheMisses,
    SlowWithIdsInNames,
    StuckPartition,
    OldErrors,
    Leak,
    // The remaining ones are harmless.
    Nothing,
    Release,
    RenamedSpans,
    NewCache,
    LowerSampling,
    ClockJump,
    NightlyBatch,
    Surge,
    EndOfSurge,
    FinishedJob,
}

#[derive(Clone, Copy)]
struct Pod {
    service: usize,
    node: usize,
    name: &'static str,
}

pub(super) struct Platform {
    random: SmallRng,
    event: Event,
    during: Range<f64>,
    /// The pod that the event concerns, or whose service, node or zone it concerns.
    target: Pod,
    /// How many times slower a slowdown makes a step.
    factor: f64,
    /// The share of the calls that a partial failure hits.
    share: f64,
    /// The spread of the logarithms of times.
    spread: f64,
    /// The time of day at time 0, from 0 to 1.
    phase: f64,
    pods: Vec<Vec<Pod>>,
    callees: Vec<Vec<usize>>,
    work: Vec<f64>,
    /// The start of the current request, and its spans.
    now: f64,
    spans: Vec<Stored>,
}

impl Platform {
    pub(super) fn new(seed: u64, event: Event, during: Range<f64>) -> Self {
        let mut random = SmallRng::seed_from_u64(seed);
        let (mut pods, mut work) = (Vec::<Vec<Pod>>::new(), Vec::<f64>::new());
        let mut callees: Vec<Vec<usize>> = vec![Vec::new(); SERVICES.len()];
        for (service, name) in SERVICES.iter().enumerate() {
            let pod = |zone: usize| {
                let node = zone + 3 * ((service + zone + seed as usize % 2) % 2);
                Pod { service, node, name: format!("{name}-{zone}").leak() }
            };
            pods.push((0..ZONES.len()).map(pod).collect());
            work.push(random.random_range(0.004..0.03));
            if (1..CONSUMER).contains(&service) {
                let caller: usize = random.random_range(0..service);
                callees[caller].push(service);
            }
        }
        let (service, zone): (usize, usize) =
            (random.random_range(1..CONSUMER), random.random_range(0..ZONES.len()));
        // Traces cannot tell a cut-off caller from a failure of its only callee.
        let busiest = (0..CONSUMER).max_by_key(|&it| callees[it].len()).unwrap_or(0);
        let service = match event {
            Event::CallerCutOff => busiest,
            Event::ClockJump | Event::StuckPartition => CONSUMER,
            _ => service,
        };
        Self {
            target: pods[service][zone],
            factor: random.random_range(8.0..40.0),
            share: random.random_range(0.2..0.7),
            spread: random.random_range(0.2..0.6),
            phase: random.random(),
            now: 0.0,
            spans: Vec::new(),
            random,
            event,
            during,
            pods,
            callees,
            work,
        }
    }

    /// Returns the planted origin. None as its type means the service, or an operation of it.
    pub(super) fn origin(&self) -> (Option<OriginType>, &'static str) {
        match self.event {
            Event::SlowDatabase | Event::DatabaseCausesTimeouts => {
                (Some(OriginType::Database), DATABASES[0])
            }
            Event::ApiRefuses | Event::ApiHangs => (Some(OriginType::Host), API),
            Event::SlowNode | Event::DeadNode => (Some(OriginType::Node), NODES[self.target.node]),
            Event::ZoneLosesPackets
            | Event::DeadZone
            | Event::PartitionedZone
            | Event::ZoneDropsCalls => (Some(OriginType::Zone), ZONES[self.target.node % 3]),
            Event::FailingCanary | Event::SlowRelease => (Some(OriginType::Version), "2.0"),
            Event::FailingPod => (Some(OriginType::Pod), self.target.name),
            Event::StuckPartition => (Some(OriginType::Queue), QUEUE),
            _ => (None, SERVICES[self.target.service]),
        }
    }

    pub(super) fn is_origin(&self, found: &Origin) -> bool {
        match self.origin() {
            (Some(planted), name) => found.origin_type == planted && found.name == name,
            (None, service) => {
                matches!(found.origin_type, OriginType::Service | OriginType::Operation)
                    && found.service == service
            }
        }
    }

    pub(super) fn describe(&self) -> String {
        let Self { event, during, factor, share, spread, callees, .. } = self;
        format!(
            "{event:?} at {:?} during {during:?}: factor {factor:.0}, share {share:.2}, \
             spread {spread:.2}, callees of {SERVICES:?}: {callees:?}",
            self.origin()
        )
    }

    /// Adds the traces of `times`, at a daily mean of `rate` requests per second.
    pub(super) fn run(&mut self, times: Range<f64>, rate: f64, store: &mut Store) {
        self.now = times.start;
        while self.now < times.end {
            let (gateway, now) = (self.pod(0), self.now);
            let (end, failed) = self.serve(gateway, None, now);
            if !failed {
                self.publish(gateway, end);
            }
            self.finish(store);
            let is_night = self.during.contains(&now.rem_euclid(DAY));
            if self.acts(Event::FinishedJob) || (self.event == Event::NightlyBatch && is_night) {
                let job = self.open(gateway, "export", Kind::Internal, None, now);
                self.spans[job].service = "batch";
                let (end, failed) = self.call(gateway, self.target.service, job, now);
                self.spans[job + 1].service = "batch";
                self.close(job, now, end, failed.then_some("export failed"));
                self.finish(store);
            }
            let surge =
                if self.acts(Event::Surge) || self.acts(Event::EndOfSurge) { 5.0 } else { 1.0 };
            let pause = -(1.0 - self.random.random::<f64>()).ln();
            self.now += pause / (rate * surge * self.load());
        }
    }

    fn load(&self) -> f64 {
        1.0 + 0.4 * (TAU * (self.now / DAY + self.phase)).sin()
    }

    fn acts(&self, event: Event) -> bool {
        self.event == event && self.during.contains(&self.now)
    }

    /// Returns the event if it acts on a service now.
    fn event_in(&self, service: usize) -> Event {
        let acts = self.acts(self.event) && service == self.target.service;
        if acts { self.event } else { Event::Nothing }
    }

    fn pod(&mut self, service: usize) -> Pod {
        let zone: usize = self.random.random_range(0..ZONES.len());
        self.pods[service][zone]
    }

    /// Returns a log-normal time that follows the load, and rarely has a pause in it.
    fn seconds(&mut self, median: f64) -> f64 {
        let normal = (-2.0 * (1.0 - self.random.random::<f64>()).ln()).sqrt()
            * (TAU * self.random.random::<f64>()).cos();
        let pause = if self.random.random_bool(0.002) { 0.2 } else { 0.0 };
        median * self.load().sqrt() * (self.spread * normal).exp() + pause
    }

    fn own_work(&mut self, pod: Pod) -> f64 {
        let factor = match self.event_in(pod.service) {
            _ if self.acts(Event::SlowNode) && pod.node == self.target.node => self.factor,
            Event::SlowRelease | Event::SlowWithIdsInNames => self.factor,
            Event::Leak => 1.0 + self.factor * (self.now - self.during.start) / 7200.0,
            _ => 1.0,
        };
        self.seconds(self.work[pod.service] * factor)
    }

    /// Returns the end of the server span, and whether it has failed.
    fn serve(&mut self, pod: Pod, parent: Option<usize>, start: f64) -> (f64, bool) {
        let (event, is_target) = (self.event_in(pod.service), pod.service == self.target.service);
        let name: &'static str = match event {
            _ if self.event == Event::SlowWithIdsInNames && is_target => {
                format!("GET /items/{}", self.random.random::<u32>()).leak()
            }
            Event::RenamedSpans => "Items.List",
            _ => "GET /items",
        };
        let server = self.open(pod, name, Kind::Server, parent, start);
        let mut time = start + self.own_work(pod);
        let is_hit = self.random.random_bool(self.share);
        let mut failed = match event {
            Event::RetryStorm | Event::OldErrors => is_hit,
            Event::FailingCanary | Event::FailingPod => is_hit && pod.node == self.target.node,
            _ => false,
        };
        failed |= self.random.random_bool(0.002);
        let queries = match event {
            Event::CacheMisses => 12,
            Event::NewCache => usize::from(self.random.random_bool(0.1)),
            _ => 1,
        };
        let addresses = std::iter::repeat_n(DATABASES[pod.service % 2], queries);
        for address in addresses.chain(is_target.then_some(API)) {
            let (end, is_error) = self.call_external(pod, address, server, time);
            (time, failed) = (end, failed || is_error);
        }
        for callee in self.callees[pod.service].clone() {
            let mut outcome = self.call(pod, callee, server, time);
            for _ in 0..2 {
                if outcome.1 && self.event_in(callee) == Event::RetryStorm {
                    outcome = self.call(pod, callee, server, outcome.0);
                }
            }
            (time, failed) = (outcome.0, failed || outcome.1);
            // The later callees then go silent too, though they are healthy.
            if self.event_in(callee) == Event::Outage {
                break;
            }
        }
        self.close(server, start, time, failed.then_some("internal error"))
    }

    fn call_external(
        &mut self,
        pod: Pod,
        address: &'static str,
        parent: usize,
        start: f64,
    ) -> (f64, bool) {
        let is_api = address == API;
        let name = if is_api { "GET" } else { "SELECT" };
        let client = self.open(pod, name, Kind::Client, Some(parent), start);
        self.set(client, "server.address", address);
        if !is_api {
            self.set(client, "db.system", "postgresql");
        }
        let usual = self.seconds(if is_api { 0.03 } else { 0.005 });
        let (seconds, error) = match self.event_in(pod.service) {
            _ if self.acts(Event::SlowDatabase) && address == DATABASES[0] => {
                (usual * self.factor, None)
            }
            _ if self.acts(Event::DatabaseCausesTimeouts) && address == DATABASES[0] => {
                (self.seconds(TIMEOUT_SECONDS), None)
            }
            Event::ExhaustedPool if !is_api => (usual + 0.02 * self.factor, None),
            Event::ApiRefuses if is_api => (usual, Some("429 Too Many Requests")),
            Event::ApiHangs if is_api => (5.0, Some("timeout")),
            Event::CallerCutOff => (0.001, Some("no such host")),
            _ => (usual, None),
        };
        self.close(client, start, start + seconds, error)
    }

    fn call(&mut self, from: Pod, callee: usize, parent: usize, start: f64) -> (f64, bool) {
        let client = self.open(from, "GET", Kind::Client, Some(parent), start);
        self.set(client, "server.address", SERVICES[callee]);
        let (to, age) = (self.pod(callee), self.now - self.during.start);
        let ends_in_zone =
            [from, to].iter().filter(|pod| pod.node % 3 == self.target.node % 3).count();
        let is_refused = match self.event_in(callee) {
            _ if self.acts(Event::DeadNode) => to.node == self.target.node,
            _ if self.acts(Event::DeadZone) => to.node % 3 == self.target.node % 3,
            _ if self.acts(Event::PartitionedZone) => ends_in_zone == 1,
            _ if self.acts(Event::ZoneDropsCalls) => {
                ends_in_zone > 0 && self.random.random_bool(0.6)
            }
            Event::Outage => true,
            Event::HalfThenAllRefused => age > 300.0 || self.random.random_bool(0.5),
            Event::CrashLoop => to.node == self.target.node && age % 40.0 < 30.0,
            _ => self.event_in(from.service) == Event::CallerCutOff,
        };
        if is_refused {
            return self.close(client, start, start + 0.001, Some("connection refused"));
        }
        let mut gap = self.seconds(0.001);
        if self.acts(Event::ZoneLosesPackets)
            && ends_in_zone > 0
            && self.random.random_bool(self.share)
        {
            gap += 0.2;
        }
        let (end, failed) = self.serve(to, Some(client), start + gap / 2.0);
        if self.acts(Event::DatabaseCausesTimeouts) && end > start + TIMEOUT_SECONDS {
            return self.close(client, start, start + TIMEOUT_SECONDS, Some("deadline exceeded"));
        }
        self.close(client, start, end + gap / 2.0, failed.then_some("bad gateway"))
    }

    fn publish(&mut self, from: Pod, time: f64) {
        let partition = if self.random.random_bool(self.share) { "0" } else { "1" };
        let producer = self.open(from, "send", Kind::Producer, Some(0), time);
        self.set(producer, "messaging.destination.name", QUEUE);
        self.set(producer, "messaging.destination.partition.id", partition);
        if !(self.acts(Event::StuckPartition) && partition == "0") {
            let (pod, start) = (self.pod(CONSUMER), time + self.seconds(0.05));
            let consumer = self.open(pod, "process", Kind::Consumer, Some(producer), start);
            self.set(consumer, "messaging.destination.name", QUEUE);
            let end = start + self.own_work(pod);
            self.close(consumer, start, end, None);
        }
    }

    fn open(
        &mut self,
        pod: Pod,
        name: &'static str,
        kind: Kind,
        parent: Option<usize>,
        start: f64,
    ) -> usize {
        let is_on_node = pod.node == self.target.node;
        let version = match self.event_in(pod.service) {
            Event::Release | Event::SlowRelease | Event::RenamedSpans => "2.0",
            Event::FailingCanary if is_on_node => "2.0",
            _ => "1.0",
        };
        let skew = if self.acts(Event::ClockJump) && is_on_node { self.factor } else { 0.0 };
        let resource = [
            ("service.version", version),
            ("k8s.pod.name", pod.name),
            ("k8s.node.name", NODES[pod.node]),
            ("cloud.availability_zone", ZONES[pod.node % 3]),
        ];
        let id = |at: usize| (at as u64 + 1).to_be_bytes();
        let span = Stored {
            id: id(self.spans.len()),
            parent: parent.map_or([0; 8], id),
            service: SERVICES[pod.service],
            name,
            kind,
            failed: false,
            start: (i64::from(ZERO) * 1_000_000_000 + ((start + skew) * 1e9) as i64) as u64,
            nanos: 0,
            attributes: resource.map(|it| (Key::Resource(it.0), Value::Text(it.1))).to_vec(),
            links: Vec::new(),
            weight: if self.acts(Event::LowerSampling) { 8.0 } else { 1.0 },
        };
        self.spans.push(span);
        self.spans.len() - 1
    }

    fn set(&mut self, span: usize, key: &'static str, value: &'static str) {
        self.spans[span].attributes.push((Key::Span(key), Value::Text(value)));
    }

    fn close(
        &mut self,
        span: usize,
        start: f64,
        end: f64,
        error: Option<&'static str>,
    ) -> (f64, bool) {
        let span = &mut self.spans[span];
        (span.nanos, span.failed) = (((end - start) * 1e9) as u64, error.is_some());
        span.attributes.extend(error.map(|it| (Key::StatusMessage, Value::Text(it))));
        (end, span.failed)
    }

    fn finish(&mut self, store: &mut Store) {
        let spans = std::mem::take(&mut self.spans);
        if self.random.random_bool(1.0 / f64::from(spans[0].weight)) {
            store.traces.push((self.random.random::<u128>().to_be_bytes(), spans));
        }
    }
}
