//! Generates the traces of a small system from a seed, with one planted fault or none.
//!
//! A healthy system is not smooth: its load comes in waves, its times wander, its processes pause,
//! some calls fail all along, and a job runs now and then.

use std::{f64::consts::TAU, ops::Range};

use rand::{RngExt, SeedableRng, rngs::SmallRng};
use skein_changes::{Key, Kind, SpanId, TraceId, Value};

use super::store::{Store, Stored};

/// The Unix second at which each system starts.
pub(super) const START: u32 = 1_700_000_017;

const SERVICES: [&str; 7] = ["front", "cart", "stock", "price", "users", "pay", "ship"];
const CALLS: [&str; 7] =
    ["to front", "to cart", "to stock", "to price", "to users", "to pay", "to ship"];
const OPERATIONS: [&str; 2] = ["GET /items", "POST /items"];

#[derive(Debug, Clone, Copy, PartialEq)]
pub(super) enum Fault {
    /// This share of the calls fails, and callers retry.
    Errors(f64),
    /// The calls of one tier fail.
    TierErrors,
    /// The service's own work takes five times as long, and a tenth of a second more.
    Slow,
    /// The calls of one tier take half a second more.
    TierSlow,
    /// The way to the service is slow.
    Network,
    /// The service is late in everything, also in making its calls.
    Starved,
    /// The service hangs, and its callers give up.
    Timeouts,
    /// One tier makes 20 queries instead of one.
    Repeats,
    /// The service leaves out its query.
    Skips,
    /// The service works, but sends no spans.
    Mute,
    /// The service is gone, and calls to it fail.
    Down,
    /// Messages pile up, while their consumer is as fast as ever.
    Backlog,
    /// Five times as many requests arrive.
    Surge,
}

#[derive(Debug, Clone)]
pub(super) struct Plan {
    pub(super) seed: u64,
    pub(super) seconds: u32,
    pub(super) requests: usize,
    pub(super) fault: Option<Fault>,
    /// The seconds since the start in which the fault acts.
    pub(super) during: Range<f64>,
}

struct Service {
    /// The median of its own work, in seconds.
    work: f64,
    /// The spread of the logarithms of its times.
    spread: f64,
    errors: f64,
    /// Each callee, with the operation that calls it. None stands for both.
    callees: Vec<(usize, Option<usize>)>,
}

struct System {
    plan: Plan,
    random: SmallRng,
    services: Vec<Service>,
    faulty: usize,
    spans: Vec<Stored>,
    tier: &'static str,
}

/// Returns the spans, and the name of the service in which the fault arises.
pub(super) fn generate(plan: &Plan) -> (Store, &'static str) {
    let mut system = System::new(plan);
    let mut store = Store::default();
    let seconds = f64::from(plan.seconds);
    let mut time = 0.0;
    while time < seconds {
        system.request(time, &mut store);
        let wave = 1.0 + 0.3 * (TAU * (time / seconds * 1.5 + plan.seed as f64 / 7.0)).sin();
        let surge = if system.acts(Fault::Surge, system.faulty, time) { 5.0 } else { 1.0 };
        let rate = plan.requests as f64 / seconds * wave * surge;
        time -= (1.0 - system.random.random::<f64>()).ln() / rate;
    }
    for run in 0..4 {
        let start = seconds * (f64::from(run) + 0.3) / 4.0;
        for item in 0..20 {
            let start = start + f64::from(item) * 0.1;
            system.push("cleaner", "clean", Kind::Internal, [0; 8], start..start + 0.05);
            system.finish(&mut store);
        }
    }
    let origin =
        if plan.fault == Some(Fault::Backlog) { "mailer" } else { SERVICES[system.faulty] };
    (store, origin)
}

impl System {
    fn new(plan: &Plan) -> Self {
        let mut random = SmallRng::seed_from_u64(plan.seed);
        let mut services: Vec<Service> = Vec::new();
        for at in 0..random.random_range(3..=SERVICES.len()) {
            if at > 0 {
                let operation = random.random_bool(0.3).then(|| random.random_range(0..2));
                let caller = random.random_range(0..at);
                // Below the front, each request must be able to reach the callee.
                services[caller].callees.push((at, operation.filter(|_| caller == 0)));
            }
            services.push(Service {
                work: random.random_range(0.002..0.03),
                spread: random.random_range(0.2..0.7),
                errors: if random.random_bool(0.4) { random.random_range(0.0..0.02) } else { 0.0 },
                callees: Vec::new(),
            });
        }
        let faulty = match plan.fault {
            Some(Fault::Surge) => 0,
            Some(Fault::Network | Fault::Timeouts | Fault::Mute | Fault::Down) => {
                random.random_range(1..services.len())
            }
            _ => random.random_range(0..services.len()),
        };
        Self { plan: plan.clone(), random, services, faulty, spans: Vec::new(), tier: "" }
    }

    fn acts(&self, fault: Fault, service: usize, time: f64) -> bool {
        self.plan.fault == Some(fault) && service == self.faulty && self.plan.during.contains(&time)
    }

    fn request(&mut self, time: f64, store: &mut Store) {
        self.tier = if self.random.random_bool(0.15) { "gold" } else { "free" };
        let operation = self.random.random_range(0..2);
        let (end, failed) = self.serve(0, operation, [0; 8], time);
        let root = self.spans[0].id;
        self.spans[0].attributes.push((Key::Span("tier"), Value::Text(self.tier)));
        let user = Value::Int(self.random.random_range(0..500));
        self.spans[0].attributes.push((Key::Span("user.id"), user));
        if failed || operation == 0 {
            self.finish(store);
            return;
        }
        let producer = self.push("front", "send", Kind::Producer, root, end - 1e-4..end);
        let link = (self.spans[producer].id, self.finish(store));
        let mut wait = self.random.random_range(0.0..0.2);
        if self.acts(Fault::Backlog, self.faulty, time) {
            wait += 2.0 + (time - self.plan.during.start) / 20.0;
        }
        let times = end + wait..end + wait + self.seconds(0.02, 0.3, time);
        let consumer = self.push("mailer", "process", Kind::Consumer, [0; 8], times);
        self.spans[consumer].links.push((link.1, link.0));
        self.finish(store);
    }

    /// Returns the end of the server span, and whether it has failed.
    fn serve(
        &mut self,
        service: usize,
        operation: usize,
        parent: SpanId,
        start: f64,
    ) -> (f64, bool) {
        let acting = self.plan.fault.filter(|&fault| self.acts(fault, service, start));
        let is_gold = self.tier == "gold";
        let Service { work, spread, mut errors, .. } = self.services[service];
        let name = SERVICES[service];
        let server = self.push(name, OPERATIONS[operation], Kind::Server, parent, start..start);
        let id = self.spans[server].id;
        let work = self.seconds(work, spread, start);
        let mut time = start + work;
        let mut queries = 1;
        match acting {
            Some(Fault::Errors(share)) => errors += share,
            Some(Fault::TierErrors) if is_gold => errors = 1.0,
            Some(Fault::Slow) => time += 4.0 * work + 0.1,
            Some(Fault::TierSlow) if is_gold => time += 0.5,
            Some(Fault::Starved) => time += self.stall(),
            Some(Fault::Timeouts) => time += 3.0,
            Some(Fault::Repeats) if is_gold => queries = 20,
            Some(Fault::Skips) => queries = 0,
            _ => {}
        }
        for _ in 0..queries {
            let end = time + self.seconds(0.003, spread, start);
            self.push(name, "SELECT", Kind::Client, id, time..end);
            time = end;
        }
        let mut failed = self.random.random::<f64>() < errors;
        for (callee, only) in self.services[service].callees.clone() {
            if !failed && only.is_none_or(|only| only == operation) {
                (time, failed) = self.call(service, callee, operation, id, time);
                if failed && service == 0 {
                    (time, failed) = self.call(service, callee, operation, id, time);
                }
            }
        }
        self.spans[server].nanos = ((time - start) * 1e9) as u64;
        self.spans[server].failed = failed;
        (time, failed)
    }

    fn call(
        &mut self,
        caller: usize,
        callee: usize,
        operation: usize,
        parent: SpanId,
        start: f64,
    ) -> (f64, bool) {
        let client = self.push(SERVICES[caller], CALLS[callee], Kind::Client, parent, start..start);
        let id = self.spans[client].id;
        let mut gap = self.seconds(0.001, 0.5, start);
        if self.acts(Fault::Network, callee, start) {
            gap += 0.2;
        }
        if self.acts(Fault::Starved, caller, start) || self.acts(Fault::Starved, callee, start) {
            gap += self.stall();
        }
        let (mut end, mut failed) = if self.acts(Fault::Down, callee, start) {
            (start, true)
        } else {
            self.serve(callee, operation, id, start + gap / 2.0)
        };
        end += gap / 2.0;
        if end > start + 2.0 && self.acts(Fault::Timeouts, callee, start) {
            (end, failed) = (start + 2.0, true);
        }
        self.spans[client].nanos = ((end - start) * 1e9) as u64;
        self.spans[client].failed = failed;
        (end, failed)
    }

    fn stall(&mut self) -> f64 {
        0.1 * f64::from(self.random.random_range(0..3))
    }

    /// Returns a log-normal time that wanders by a quarter, and rarely has a pause in it.
    fn seconds(&mut self, median: f64, spread: f64, time: f64) -> f64 {
        let normal = (-2.0 * (1.0 - self.random.random::<f64>()).ln()).sqrt()
            * (TAU * self.random.random::<f64>()).cos();
        let wander = 1.0 + 0.25 * (TAU * time / f64::from(self.plan.seconds) * 2.3).sin();
        let is_paused = self.random.random_bool(if time % 170.0 < 3.0 { 0.3 } else { 0.003 });
        median * wander * (spread * normal).exp() + if is_paused { 0.2 } else { 0.0 }
    }

    fn push(
        &mut self,
        service: &'static str,
        name: &'static str,
        kind: Kind,
        parent: SpanId,
        times: Range<f64>,
    ) -> usize {
        self.spans.push(Stored {
            id: (self.spans.len() as u64 + 1).to_be_bytes(),
            parent,
            service,
            name,
            kind,
            failed: false,
            start: u64::from(START) * 1_000_000_000 + (times.start * 1e9) as u64,
            nanos: ((times.end - times.start) * 1e9) as u64,
            attributes: Vec::new(),
            links: Vec::new(),
            weight: 1.0,
        });
        self.spans.len() - 1
    }

    fn finish(&mut self, store: &mut Store) -> TraceId {
        let mut spans = std::mem::take(&mut self.spans);
        let time = spans[0].start as f64 / 1e9 - f64::from(START);
        if self.acts(Fault::Mute, self.faulty, time) {
            spans.retain(|span| span.service != SERVICES[self.faulty]);
        }
        let id = self.random.random::<u128>().to_be_bytes();
        store.traces.push((id, spans));
        id
    }
}
