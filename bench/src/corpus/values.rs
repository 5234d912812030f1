//! Invents the attributes that differ from trace to trace, and exceptions.

use std::f64::consts::TAU;

use rand::{RngExt, rngs::StdRng};
use skein_proto::otlp::{
    common::v1::{AnyValue, ArrayValue, KeyValue, any_value::Value},
    trace::v1::span::Event,
};

use super::templates::{Role, Step};

/// Methods, and status codes of requests that do not fail, each with its number per thousand.
const METHODS: [(&str, u32); 5] =
    [("GET", 700), ("POST", 220), ("PUT", 40), ("DELETE", 30), ("PATCH", 10)];
#[rustfmt::skip]
const STATUS_CODES: [(i64, u32); 10] = [
    (200, 921), (201, 30), (204, 10), (302, 6), (304, 10),
    (400, 4), (401, 4), (404, 12), (409, 1), (429, 2),
];
const PROGRAMS: [&str; 7] = [
    "curl/8.5.0",
    "Go-http-client/1.1",
    "python-requests/2.32.3",
    "kube-probe/1.29",
    "okhttp/4.12.0",
    "Prometheus/2.51.0",
    "axios/1.7.2",
];
const FLAGS: [&[&str]; 3] =
    [&["beta"], &["beta", "dark-mode"], &["new-checkout", "recs-v2", "beta"]];
/// Types and messages. `#` stands for a number.
const EXCEPTIONS: [(&str, &str); 10] = [
    ("java.net.SocketTimeoutException", "Read timed out after # ms"),
    ("java.lang.NullPointerException", "Cannot invoke \"Order.getId()\" because order # is null"),
    (
        "org.springframework.web.client.HttpServerErrorException$InternalServerError",
        "500 Internal Server Error on request #",
    ),
    ("io.grpc.StatusRuntimeException", "UNAVAILABLE: upstream connect error, reset reason #"),
    ("redis.exceptions.ConnectionError", "Error # connecting to redis:6379"),
    ("context.deadlineExceededError", "context deadline exceeded after # ms"),
    ("MongoServerError", "E11000 duplicate key error, dup key: #"),
    (
        "com.mysql.cj.jdbc.exceptions.CommunicationsException",
        "Communications link failure, last packet # ms ago",
    ),
    ("ValueError", "invalid literal for int(): '#'"),
    ("TypeError", "Cannot read properties of undefined (reading 'item#')"),
];

fn attribute(key: &str, value: Value) -> KeyValue {
    KeyValue {
        key: key.to_owned(),
        value: Some(AnyValue { value: Some(value) }),
        ..KeyValue::default()
    }
}

pub(crate) fn text(key: &str, text: impl Into<String>) -> KeyValue {
    attribute(key, Value::StringValue(text.into()))
}

pub(super) fn int(key: &str, number: i64) -> KeyValue {
    attribute(key, Value::IntValue(number))
}

/// Returns any of `items`, which must not be empty.
pub(super) fn one_of<'a, T>(items: &'a [T], random: &mut StdRng) -> &'a T {
    &items[random.random_range(0..items.len())]
}

fn by_share<T: Copy>(items: &[(T, u32)], random: &mut StdRng) -> T {
    let (drawn, mut sum) = (random.random_range(0..1000), 0);
    let found = items.iter().find(|(_, share)| {
        sum += share;
        drawn < sum
    });
    found.unwrap_or(&items[0]).0
}

fn bits(count: u32, random: &mut StdRng) -> u64 {
    random.random::<u64>() >> (64 - count)
}

/// Returns a number whose logarithm is normally distributed, by the method of Box and Muller.
pub(super) fn log_normal(mean: f64, deviation: f64, random: &mut StdRng) -> f64 {
    let radius = (-2.0 * (1.0 - random.random::<f64>()).ln()).sqrt();
    (mean + deviation * radius * (TAU * random.random::<f64>()).cos()).exp()
}

/// Draws numbers from 0 on, each as often as its weight says. Holds the running sums of the weights.
pub(super) struct Weighted(Vec<f64>);

impl Weighted {
    pub(super) fn new(weights: impl Iterator<Item = f64>) -> Self {
        let sums = weights.scan(0.0, |sum, weight| {
            *sum += weight;
            Some(*sum)
        });
        Self(sums.collect())
    }

    /// Returns weights by Zipf's law: a few numbers are frequent, and most are rare.
    pub(super) fn zipf(count: u32, exponent: f64) -> Self {
        Self::new((1..=count).map(|rank| f64::from(rank).powf(-exponent)))
    }

    pub(super) fn draw(&self, random: &mut StdRng) -> usize {
        let drawn = random.random::<f64>() * self.0[self.0.len() - 1];
        self.0.partition_point(|sum| *sum < drawn)
    }
}

/// The user and the object that all spans of a trace are about.
pub(super) struct Subject {
    user: usize,
    tenant: usize,
    object: u64,
}

pub(super) struct Values {
    users: Weighted,
    tenants: Weighted,
    agents: Weighted,
    products: Weighted,
    stacks: Vec<String>,
}

impl Values {
    pub(super) fn new(random: &mut StdRng) -> Self {
        Self {
            users: Weighted::zipf(200_000, 0.9),
            tenants: Weighted::zipf(60, 1.1),
            agents: Weighted::zipf(35, 1.0),
            products: Weighted::zipf(5000, 1.0),
            stacks: (0..60).map(|_| stack(random)).collect(),
        }
    }

    pub(super) fn subject(&self, random: &mut StdRng) -> Subject {
        Subject {
            user: self.users.draw(random),
            tenant: self.tenants.draw(random),
            object: bits(48, random),
        }
    }

    /// Returns all attributes of a span.
    pub(super) fn attributes(
        &self,
        step: &Step,
        subject: &Subject,
        fails: bool,
        random: &mut StdRng,
    ) -> Vec<KeyValue> {
        let mut all = step.attributes.clone();
        match &step.role {
            Role::HttpServer { route } => {
                let [_, high, middle, low]: [u8; 4] = random.random();
                all.extend(http(fails, random));
                all.extend([
                    text("url.path", self.path(route, subject, random)),
                    text("http.user_agent", agent(self.agents.draw(random))),
                    text("client.address", format!("10.{}.{middle}.{low}", high % 16)),
                    text("user.id", format!("u-{:07}", subject.user)),
                    text("app.tenant", format!("tenant-{:02}", subject.tenant)),
                ]);
                if step.parent.is_none() {
                    all.push(text("session.id", format!("{:016x}", bits(64, random))));
                }
            }
            Role::HttpClient { route } => {
                let (path, trace) = (self.path(route, subject, random), bits(32, random));
                let url = format!(
                    "http://{}.prod.svc.cluster.local:8080{path}?trace={trace:x}",
                    step.service
                );
                all.extend(http(fails, random));
                all.push(text("url.full", url));
            }
            Role::Rpc { .. } => all.extend([
                int(
                    "rpc.grpc.status_code",
                    if fails { *one_of(&[2, 4, 13, 14], random) } else { 0 },
                ),
                text("net.peer.name", &step.service),
                int("server.port", 8080),
            ]),
            Role::Database { table } => all.extend([
                text("db.statement", self.statement(table, subject, random)),
                text("net.peer.name", format!("db-{}", bits(3, random))),
            ]),
            Role::Messaging => all.extend([
                text("messaging.message.id", format!("{:016x}", bits(64, random))),
                int("messaging.kafka.partition", bits(5, random) as i64),
                int("messaging.kafka.offset", bits(40, random) as i64),
            ]),
            Role::Internal => {
                let thread = random.random_range(1..200);
                all.extend([
                    int("thread.id", thread),
                    text("thread.name", format!("http-nio-8080-exec-{thread}")),
                ]);
            }
        }
        all.extend(of_application(random));
        all
    }

    fn path(&self, route: &str, subject: &Subject, random: &mut StdRng) -> String {
        if random.random_bool(0.6) {
            format!("{route}/{:012x}", subject.object)
        } else {
            format!("{route}/{}", self.products.draw(random))
        }
    }

    fn statement(&self, table: &str, subject: &Subject, random: &mut StdRng) -> String {
        match random.random_range(0..100) {
            0..55 => format!("SELECT * FROM {table} WHERE id = ?"),
            55..70 => {
                let ids: Vec<String> =
                    (0..=bits(3, random)).map(|_| self.products.draw(random).to_string()).collect();
                format!(
                    "SELECT id, name, price, updated_at FROM {table} WHERE id IN ({}) \
                     ORDER BY updated_at DESC LIMIT 20",
                    ids.join(", ")
                )
            }
            70..85 => format!(
                "UPDATE {table} SET state = 'S{}', updated_at = now() WHERE id = '{:012x}'",
                bits(3, random),
                subject.object
            ),
            _ => format!("INSERT INTO {table} (id, user_id, amount) VALUES (?, ?, ?)"),
        }
    }

    pub(super) fn exception(&self, time_unix_nano: u64, random: &mut StdRng) -> Event {
        let (kind, message) = *one_of(&EXCEPTIONS, random);
        let message = message.replace('#', &bits(17, random).to_string());
        let stack = format!("{kind}: {message}{}", one_of(&self.stacks, random));
        Event {
            time_unix_nano,
            name: "exception".to_owned(),
            attributes: vec![
                text("exception.type", kind),
                text("exception.message", message),
                text("exception.stacktrace", stack),
            ],
            ..Event::default()
        }
    }
}

fn http(fails: bool, random: &mut StdRng) -> [KeyValue; 2] {
    let code = if fails {
        *one_of(&[500, 502, 503, 504], random)
    } else {
        by_share(&STATUS_CODES, random)
    };
    [text("http.method", by_share(&METHODS, random)), int("http.status_code", code)]
}

fn agent(rank: usize) -> String {
    match rank {
        0..22 => format!(
            "Mozilla/5.0 (X11; Linux x86_64) AppleWebKit/537.36 (KHTML, like Gecko) \
             Chrome/{}.0.0.0 Safari/537.36",
            118 + rank
        ),
        22..28 => format!(
            "Mozilla/5.0 (iPhone; CPU iPhone OS 17_{0} like Mac OS X) AppleWebKit/605.1.15 \
             (KHTML, like Gecko) Version/17.{0} Mobile/15E148 Safari/604.1",
            rank - 22
        ),
        _ => PROGRAMS[rank - 28].to_owned(),
    }
}

/// Returns attributes of all other types, which only some spans have.
fn of_application(random: &mut StdRng) -> Vec<KeyValue> {
    match random.random_range(0..100) {
        0..8 => {
            let [a, b, c, d, e] = [32, 16, 12, 12, 48].map(|count| bits(count, random));
            let amount = (log_normal(3.5, 1.0, random) * 100.0).round() / 100.0;
            vec![
                text("app.order.id", format!("{a:08x}-{b:04x}-4{c:03x}-a{d:03x}-{e:012x}")),
                attribute("app.amount", Value::DoubleValue(amount)),
            ]
        }
        8..16 => vec![
            attribute("app.cache.hit", Value::BoolValue(random.random())),
            int("app.items", random.random_range(0..30)),
        ],
        16..18 => {
            let flag =
                |flag: &&str| AnyValue { value: Some(Value::StringValue((*flag).to_owned())) };
            let values = one_of(&FLAGS, random).iter().map(flag).collect();
            vec![attribute("app.flags", Value::ArrayValue(ArrayValue { values }))]
        }
        _ => Vec::new(),
    }
}

fn stack(random: &mut StdRng) -> String {
    let mut stack = String::new();
    for _ in 0..random.random_range(6..25) {
        let package = one_of(&["cart", "order", "payment"], random);
        let class = one_of(&["Controller", "Service", "Repository", "Client"], random);
        let method = one_of(&["handle", "load", "call", "invoke"], random);
        let line = one_of(&[42, 118, 311], random);
        stack += &format!("\n\tat com.shop.{package}.{class}.{method}({class}.java:{line})");
    }
    stack
}
