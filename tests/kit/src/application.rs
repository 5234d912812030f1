//! Generates an application whose spans are as untidy as those of real libraries: names such as `POST`,
//! targets that only a URL names, health checks, a polling worker and everyday 404s. Its services have
//! few threads and short timeouts, so a slow dependency also blocks requests that do not need it.

use std::ops::Range;

use rand::{RngExt, SeedableRng, rngs::SmallRng};
use skein_proto::otlp::{
    common::v1::any_value,
    trace::v1::{self, span::SpanKind as Kind},
};

use crate::otlp::{self, TraceId};

const SERVICES: [&str; 5] = ["edge", "search", "booking", "billing", "worker"];
const EDGE: usize = 0;
const SEARCH: usize = 1;
const BOOKING: usize = 2;
const BILLING: usize = 3;
const WORKER: usize = 4;
const DATABASE: (&str, &str, i64) = ("postgresql", "db.test", 5432);
const CACHE: (&str, &str, i64) = ("redis", "cache.test", 6379);
const BROKER: (&str, &str, i64) = ("redis", "broker.test", 6380);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Event {
    LockedTable,
    SlowStatement,
    SlowDatabase,
    DatabaseDown,
    CacheDown,
    SlowCache,
    HostRefuses,
    SlowHost,
    HostHangs,
    SlowHostOfWorker,
    ExhaustedPool,
    StarvedService,
    ServiceDown,
    Bug,
    SlowWorker,
    StoppedWorker,
    // The remaining ones are harmless.
    Nothing,
    FailingHealthCheck,
    LongerPolls,
    ColdCache,
}

impl Event {
    pub const FAULTS: [Self; 16] = [
        Self::LockedTable,
        Self::SlowStatement,
        Self::SlowDatabase,
        Self::DatabaseDown,
        Self::CacheDown,
        Self::SlowCache,
        Self::HostRefuses,
        Self::SlowHost,
        Self::HostHangs,
        Self::SlowHostOfWorker,
        Self::ExhaustedPool,
        Self::StarvedService,
        Self::ServiceDown,
        Self::Bug,
        Self::SlowWorker,
        Self::StoppedWorker,
    ];
    pub const HARMLESS: [Self; 4] =
        [Self::FailingHealthCheck, Self::LongerPolls, Self::ColdCache, Self::Nothing];

    /// Returns the accepted origins, as `type:part of the name`, and a part of the summary.
    pub fn expected(self) -> (&'static [&'static str], &'static str) {
        match self {
            Self::LockedTable => (&["database:db.test"], "bookings"),
            Self::SlowStatement => (&["database:db.test"], "FROM bookings WHERE guest = ?"),
            Self::SlowDatabase | Self::DatabaseDown => (&["database:db.test"], ""),
            Self::CacheDown | Self::SlowCache => (&["database:cache.test"], "GET room"),
            Self::HostRefuses | Self::SlowHost | Self::HostHangs => {
                (&["host:bank.test"], "POST /v1/send")
            }
            Self::SlowHostOfWorker => (&["host:sms.test"], ""),
            Self::ExhaustedPool | Self::StarvedService | Self::Bug => (&["service:booking"], ""),
            Self::ServiceDown => (&["service:billing"], ""),
            Self::SlowWorker | Self::StoppedWorker => (&["service:worker"], ""),
            _ => (&[], ""),
        }
    }
}

#[derive(Debug, Clone)]
pub struct Plan {
    pub seed: u64,
    pub event: Event,
    /// The Unix second from which the other times count.
    pub start: u32,
    /// The seconds in which the event acts.
    pub during: Range<u32>,
    /// The length of the run.
    pub seconds: u32,
    /// Multiplies the traffic of two to five requests per second.
    pub load: f64,
}

pub struct Run {
    pub traces: Vec<(TraceId, Vec<Span>)>,
    /// The last second in which a call or message had queued for over a second.
    pub queued_until: u32,
}

#[derive(Clone, Copy)]
pub enum Value {
    Text(&'static str),
    Int(i64),
}

pub struct Span {
    pub id: u64,
    /// 0 for a root.
    pub parent: u64,
    pub service: &'static str,
    pub name: &'static str,
    pub kind: Kind,
    pub failed: bool,
    pub message: &'static str,
    /// Unix nanoseconds.
    pub start: u64,
    pub nanos: u64,
    pub attributes: Vec<(&'static str, Value)>,
}

impl Span {
    pub fn to_otlp(&self, trace: TraceId) -> v1::Span {
        let attributes = self.attributes.iter().map(|&(key, value)| match value {
            Value::Text(text) => otlp::attribute(key, otlp::text(text)),
            Value::Int(number) => otlp::attribute(key, any_value::Value::IntValue(number)),
        });
        v1::Span {
            kind: self.kind as i32,
            attributes: attributes.collect(),
            status: self.failed.then(|| v1::Status { code: 2, message: self.message.to_owned() }),
            ..otlp::span(trace, self.id, self.parent, self.name, self.start, self.nanos)
        }
    }
}

/// An HTTP status code and an error message.
type Outcome = Result<(), (i64, &'static str)>;

struct Application {
    random: SmallRng,
    plan: Plan,
    /// How bad the event is, from 0.4 to 1.
    severity: f64,
    /// Per service: whether it has the current conventions, and spans for taking a connection.
    dialects: [(bool, bool); 5],
    /// Per service: its number of threads, and the start and end of its unfinished tasks.
    threads: [(usize, Vec<(f64, f64)>); 5],
    now: f64,
    queued_until: u32,
    spans: Vec<Span>,
    /// The spans that have not ended.
    stack: Vec<usize>,
}

pub fn generate(plan: &Plan) -> Run {
    let mut random = SmallRng::seed_from_u64(plan.seed);
    let rate = random.random_range(2.0_f64..5.0) * plan.load;
    let mut application = Application {
        severity: random.random_range(0.4..1.0),
        dialects: std::array::from_fn(|_| (random.random(), random.random())),
        threads: [100, 8, random.random_range(4..16), random.random_range(4..8), 1]
            .map(|it| (it, Vec::new())),
        now: 0.0,
        spans: Vec::new(),
        stack: Vec::new(),
        queued_until: 0,
        random,
        plan: plan.clone(),
    };
    let (mut traces, mut time) = (Vec::new(), 0.0);
    let mut trace = |start: f64, run: &dyn Fn(&mut Application) -> Outcome| {
        application.now = start;
        for (_, tasks) in &mut application.threads {
            tasks.retain(|it| it.1 > start);
        }
        let _ = run(&mut application);
        let id = application.random.random::<u128>().to_be_bytes();
        traces.push((id, std::mem::take(&mut application.spans)));
        -(1.0 - application.random.random::<f64>()).ln() / rate
    };
    while time < f64::from(plan.seconds) {
        time += trace(time, &Application::request);
    }
    for second in 0..plan.seconds {
        trace(f64::from(second), &|it| it.query(WORKER, BROKER, "BRPOP jobs"));
        trace(f64::from(second), &|it| it.health_check(second as usize % WORKER));
    }
    Run { traces, queued_until: application.queued_until }
}

impl Application {
    fn acting(&self) -> Event {
        if self.plan.during.contains(&(self.now as u32)) { self.plan.event } else { Event::Nothing }
    }

    fn request(&mut self) -> Outcome {
        let (route, service) =
            [("GET /rooms", SEARCH), ("GET /bookings", BOOKING), ("POST /bookings", BOOKING)]
                [self.random.random_range(0..3_usize)];
        self.span(EDGE, route, Kind::Server, &|it| {
            it.span(EDGE, "handler", Kind::Internal, &|it| it.call(EDGE, service, route))
        })
    }

    fn health_check(&mut self, service: usize) -> Outcome {
        self.span(service, "GET", Kind::Server, &|it| {
            it.set("url.path", Value::Text("/ready"));
            let fails = it.acting() == Event::FailingHealthCheck && service == SEARCH;
            if fails { Err((503, "warming up")) } else { Ok(()) }
        })
    }

    fn handle(&mut self, route: &str) -> Outcome {
        match route {
            "GET /rooms" => {
                let misses = if self.acting() == Event::ColdCache { 0.9 } else { 0.3 };
                if self.query(SEARCH, CACHE, "GET room:17").is_err()
                    || self.random.random_bool(misses)
                {
                    self.sql(SEARCH, "SELECT * FROM rooms")?;
                }
                if self.random.random_bool(0.04) { Err((404, "")) } else { Ok(()) }
            }
            "GET /bookings" => {
                self.sql(BOOKING, "SELECT * FROM guests")?;
                self.sql(BOOKING, "SELECT * FROM bookings WHERE guest = 'Ann'")
            }
            "POST /bookings" => {
                self.call(BOOKING, SEARCH, "GET /rooms")?;
                if self.acting() == Event::Bug && self.random.random_bool(self.severity) {
                    return Err((500, "KeyError: 'cache'"));
                }
                self.call(BOOKING, BILLING, "POST /invoices")?;
                self.sql(BOOKING, "INSERT INTO bookings VALUES ($1)")?;
                self.span(BOOKING, "publish", Kind::Producer, &Self::consume)
            }
            _ => {
                self.post(BILLING, "bank.test")?;
                self.sql(BILLING, "INSERT INTO invoices VALUES ($1)")
            }
        }
    }

    fn consume(&mut self) -> Outcome {
        self.set("messaging.destination", Value::Text("jobs"));
        let sent = self.now;
        if self.acting() == Event::StoppedWorker {
            if self.plan.during.end >= self.plan.seconds {
                return Ok(());
            }
            self.now = f64::from(self.plan.during.end);
        }
        self.now += 0.005;
        let start = self.wait_for_thread(WORKER);
        let pause = if self.acting() == Event::SlowWorker { 2.5 } else { 0.0 };
        self.span(WORKER, "process", Kind::Consumer, &|it| it.post(WORKER, "sms.test"))?;
        self.threads[WORKER].1.push((start, self.now + pause));
        self.now = sent;
        Ok(())
    }

    fn call(&mut self, from: usize, to: usize, route: &'static str) -> Outcome {
        let (method, path) = route.split_once(' ').expect("a method and a path");
        self.span(from, method, Kind::Client, &|it| {
            it.set_url(from, method, SERVICES[to], path);
            if it.acting() == Event::ServiceDown && to == BILLING {
                return Err((0, "connect ECONNREFUSED 10.0.0.7:8080"));
            }
            let deadline = it.now + if from == EDGE { 8.0 } else { 6.0 };
            let start = it.wait_for_thread(to);
            let outcome = it.span(to, route, Kind::Server, &|it| it.handle(route));
            it.threads[to].1.push((start, it.now));
            if it.now > deadline {
                it.now = deadline;
                return Err((0, "Read timed out"));
            }
            outcome.map_err(|(code, _)| (code, ""))
        })
    }

    fn post(&mut self, service: usize, host: &'static str) -> Outcome {
        self.span(service, "POST", Kind::Client, &|it| {
            it.set_url(service, "POST", host, "/v1/send");
            it.work(0.06);
            let is_hit = it.random.random_bool(it.severity);
            match (it.acting(), service) {
                (Event::HostRefuses, BILLING) if is_hit => return Err((429, "")),
                (Event::HostHangs, BILLING) => return it.time_out(5.0, "Read timed out"),
                (Event::SlowHost, BILLING) => it.work(5.0 * it.severity),
                (Event::SlowHostOfWorker, WORKER) => it.work(2.0 * it.severity),
                _ => {}
            }
            if service == BILLING && it.random.random_bool(0.03) { Err((402, "")) } else { Ok(()) }
        })
    }

    fn sql(&mut self, service: usize, statement: &'static str) -> Outcome {
        let connect = |it: &mut Self| {
            let is_hit = service == BOOKING && it.random.random_bool(it.severity);
            match (it.acting(), service) {
                (Event::DatabaseDown, SEARCH) => Err((0, "connect ECONNREFUSED 10.0.0.9:5432")),
                (Event::DatabaseDown, BOOKING) => Err((0, "no route to \"db.test\"")),
                (Event::DatabaseDown, _) => Err((0, "psycopg.InterfaceError: connection closed")),
                (Event::ExhaustedPool, _) if is_hit => it.time_out(1.0, "pool timed out"),
                _ => Ok(()),
            }
        };
        if self.dialects[service].1 {
            self.span(service, "pool.connect", Kind::Client, &|it| {
                it.set_server(service, DATABASE);
                connect(it)
            })?;
        } else {
            connect(self)?;
        }
        self.query(service, DATABASE, statement)
    }

    fn query(
        &mut self,
        service: usize,
        server: (&'static str, &'static str, i64),
        statement: &'static str,
    ) -> Outcome {
        self.span(service, statement.split(' ').next().expect("a verb"), Kind::Client, &|it| {
            it.set_server(service, server);
            let key = if it.dialects[service].0 { "db.query.text" } else { "db.statement" };
            it.set(key, Value::Text(statement));
            match (it.acting(), server) {
                (Event::LockedTable, _) if statement.contains("bookings") => {
                    return it.time_out(3.0 * it.severity, "lock wait timeout exceeded");
                }
                (Event::CacheDown, CACHE) => return Err((0, "connection refused")),
                (Event::SlowStatement, _) if statement.contains("WHERE") => {
                    it.work(0.2 * it.severity)
                }
                (Event::SlowDatabase, DATABASE)
                | (Event::SlowCache, CACHE)
                | (Event::LongerPolls, BROKER) => it.work(it.severity),
                _ => {}
            }
            Ok(())
        })
    }

    fn wait_for_thread(&mut self, service: usize) -> f64 {
        let (threads, tasks) = &mut self.threads[service];
        tasks.sort_by(|a, b| a.0.total_cmp(&b.0));
        let (arrival, mut started, mut ends) = (self.now, 0, Vec::<f64>::new());
        loop {
            let now = self.now;
            while started < tasks.len() && tasks[started].0 <= now {
                ends.push(tasks[started].1);
                started += 1;
            }
            ends.retain(|&end| end > now);
            if ends.len() < *threads {
                break;
            }
            self.now = ends.iter().copied().fold(f64::MAX, f64::min);
        }
        if self.now > arrival + 1.0 {
            self.queued_until = self.queued_until.max(self.now as u32);
        }
        self.now
    }

    fn time_out(&mut self, seconds: f64, message: &'static str) -> Outcome {
        self.now += seconds;
        Err((0, message))
    }

    fn work(&mut self, seconds: f64) {
        let pause = if self.random.random_bool(0.005) { 0.02 } else { 0.0 };
        self.now += seconds * self.random.random_range(-0.5_f64..0.5).exp() + pause;
    }

    fn set(&mut self, key: &'static str, value: Value) {
        let span = *self.stack.last().expect("a span is open");
        self.spans[span].attributes.push((key, value));
    }

    fn set_url(&mut self, service: usize, method: &'static str, host: &'static str, path: &str) {
        let is_current = self.dialects[service].0;
        let keys = if is_current {
            ["http.request.method", "url.full"]
        } else {
            ["http.method", "http.url"]
        };
        self.set(keys[0], Value::Text(method));
        self.set(keys[1], Value::Text(format!("http://{host}:8080{path}?key=secret").leak()));
        if is_current {
            self.set("server.address", Value::Text(host));
        }
    }

    fn set_server(
        &mut self,
        service: usize,
        (system, host, port): (&'static str, &'static str, i64),
    ) {
        let keys = if self.dialects[service].0 {
            ["db.system.name", "server.address", "server.port"]
        } else {
            ["db.system", "net.peer.name", "net.peer.port"]
        };
        self.set(keys[0], Value::Text(system));
        self.set(keys[1], Value::Text(host));
        self.set(keys[2], Value::Int(port));
    }

    fn span(
        &mut self,
        service: usize,
        name: &'static str,
        kind: Kind,
        body: &dyn Fn(&mut Self) -> Outcome,
    ) -> Outcome {
        let (id, at, start) = (|at: usize| at as u64 + 1, self.spans.len(), self.now);
        self.spans.push(Span {
            id: id(at),
            parent: self.stack.last().map_or(0, |&it| id(it)),
            service: SERVICES[service],
            name,
            kind,
            failed: false,
            start: u64::from(self.plan.start) * 1_000_000_000 + (start * 1e9) as u64,
            nanos: 0,
            attributes: Vec::new(),
            message: "",
        });
        self.stack.push(at);
        // A process that is short of CPU is late to read every response.
        let is_starved = self.acting() == Event::StarvedService && service == BOOKING;
        self.work(if is_starved { 0.05 * self.severity } else { 0.001 });
        let mut outcome = body(self);
        if let Err((code, message)) = &mut outcome
            && kind != Kind::Internal
        {
            if kind == Kind::Server && matches!(*code, 0 | 429) {
                *code = 500;
            }
            self.spans[at].failed = kind == Kind::Client || *code >= 500;
            if *code > 0 {
                self.set("http.status_code", Value::Int(*code));
            }
            self.spans[at].message = message;
        }
        self.stack.pop();
        self.spans[at].nanos = ((self.now - start) * 1e9) as u64;
        outcome
    }
}
