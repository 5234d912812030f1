//! Recognises what no semantic convention marks, by the words that common libraries use in span
//! names, paths and error messages.

use skein_base::conventions::{split_port, split_url};

/// Words that stand for a database or broker in the messages and exception types of its drivers.
const DRIVERS: [(&str, &[&str]); 10] = [
    ("postgresql", &["postgres", "psycopg", "asyncpg", "npgsql", "pgconn", "pq: ", "pg::"]),
    ("redis", &["jedis", "lettuce"]),
    ("mongodb", &["mongo", "server selection", "serverselection"]),
    ("mysql", &["mysql", "mariadb", "trilogy", "communications link failure"]),
    ("mariadb", &["mysql", "mariadb"]),
    ("memcached", &["memcache", "dalli"]),
    ("rabbitmq", &["amqp", "pika.", "aiormq", "bunny::"]),
    ("kafka", &["kafka"]),
    ("mssql", &["sqlserver", "sqlclient"]),
    ("microsoft.sql_server", &["sqlserver", "sqlclient"]),
];

/// Two error messages have the same cause if they share this many consecutive words.
const PHRASE_WORDS: usize = 3;

fn has_any(text: &str, parts: &[&str]) -> bool {
    let text = text.to_ascii_lowercase();
    parts.iter().any(|part| text.contains(part))
}

/// Returns whether a span name or a path is that of a health check or a metrics scrape.
pub(crate) fn is_probe_path(text: &str) -> bool {
    let text = text.to_ascii_lowercase();
    let path = split_url(text.strip_prefix("http ").unwrap_or(&text)).1;
    let path = path.strip_prefix("get ").or(path.strip_prefix("head ")).unwrap_or(path);
    let words = || path.split(['/', '_', '-', '.']).filter(|it| !it.is_empty());
    let is_certain = |it: &str| matches!(it, "healthz" | "livez" | "readyz" | "healthcheck");
    let is_health = |it: &str| matches!(it, "health" | "healthy" | "liveness" | "readiness");
    // Within an API, these words may also name a feature: `/api/metrics`, `/orders/ready`.
    let is_likely = |it: &str| {
        matches!(it, "ready" | "live" | "alive" | "ping" | "up" | "heartbeat" | "metrics")
            || matches!(it, "actuator" | "prometheus")
    };
    let is_filler = |it: &str| {
        matches!(it, "api" | "v1" | "q" | "internal" | "management" | "grpc" | "check" | "status")
    };
    words().any(is_certain)
        || (words().any(is_health)
            && words().all(|it| is_health(it) || is_likely(it) || is_filler(it)))
        || (path.starts_with('/') && words().next().is_some() && words().all(is_likely))
}

pub(crate) fn is_probe_agent(agent: &str) -> bool {
    let agents =
        ["kube-probe", "healthcheck", "health check", "googlehc", "envoy/hc", "prometheus/"];
    has_any(agent, &agents)
}

/// Returns whether a span with this name waits for work.
pub(crate) fn is_polling(name: &str) -> bool {
    has_any(name, &["poll", "receive", "brpop", "blpop", "blmove", "bzpop", "xread"])
}

/// Returns whether a span with this name opens a connection or takes one from a pool.
pub(crate) fn is_connecting(name: &str) -> bool {
    let name = name.to_ascii_lowercase();
    !name.contains('/')
        && ["connect", "connection", "acquire", "getconn"].iter().any(|it| name.ends_with(it))
}

/// Returns whether a span with this name resolves a host name or sets up a socket.
pub(crate) fn is_transport(name: &str) -> bool {
    // Go's httptrace also records the phases of the exchange.
    if matches!(name, "http.headers" | "http.send" | "http.receive") {
        return true;
    }
    let mut words = name.split(['.', ' ']);
    let mut is_next = |all: &[&str]| {
        words.next().is_some_and(|word| all.iter().any(|it| word.eq_ignore_ascii_case(it)))
    };
    is_next(&["dns", "tcp", "tls", "ipc", "socket", "http"])
        && is_next(&["lookup", "connect", "handshake", "dns", "tls", "getconn"])
}

/// Returns whether a span with this name is a layer of a web framework.
pub(crate) fn is_middleware(name: &str) -> bool {
    has_any(name, &["middleware", "handler"])
}

/// Returns whether a span with this name runs only after an error.
pub(crate) fn is_error_handler(name: &str) -> bool {
    let name = name.replace(['_', '-', ' '], "");
    has_any(
        &name,
        &["errorcontroller", "errorhandler", "exceptionhandler", "handleerror", "handleexception"],
    )
}

/// Returns whether a web framework gives this name to the handlers of all routes.
pub(crate) fn is_unnamed_handler(name: &str) -> bool {
    matches!(name, "handler" | "request handler" | "request_handler")
        || name.ends_with("handler - anonymous")
}

/// Returns whether a span with this name writes the response. ASGI gives it the response's status.
pub(crate) fn is_response(name: &str) -> bool {
    name.ends_with(" http send")
}

/// Returns whether the value of an attribute says less than other attributes of its span may.
pub(crate) fn is_placeholder(value: &str) -> bool {
    matches!(value, "" | "<default>" | "amq.default")
        || value.starts_with("Unhandled exception of type")
}

/// If an error is how a Go driver says "not found" or "use a prepared statement", returns that phrase.
pub(crate) fn ordinary_result(message: &str) -> Option<&'static str> {
    let (prefix, suffix) = ("driver: skip fast-path", "no rows in result set");
    ["redis: nil", "memcache: cache miss", "record not found"]
        .into_iter()
        .find(|&it| message == it)
        .or_else(|| message.starts_with(prefix).then_some(prefix))
        .or_else(|| message.ends_with(suffix).then_some(suffix))
}

/// Returns whether an error says that the whole request was cancelled or has run out of time.
pub(crate) fn is_cancellation(message: &str) -> bool {
    has_any(message, &["context cancel", "context deadline", "deadline_exceeded", "cancellederror"])
}

/// Returns whether an error says that the caller's own connection pool had no free connection.
pub(crate) fn is_pool_exhausted(message: &str) -> bool {
    // Python's urllib3 names its pool in every error.
    let is_about_pool = has_any(message, &["pool"]) && !message.contains("ConnectionPool(host");
    let shortage = ["timeout", "timed out", "exhaust", "limit", "full", "could not", "unable"];
    let others = [
        "connection is not available",
        "timeout exceeded when trying to connect",
        "no connection available",
        "couldn't get a connection",
        "acquiretimeout",
    ];
    ((is_about_pool && has_any(message, &shortage)) || has_any(message, &others))
        && !is_unreachable(message)
}

pub(crate) fn is_timeout(message: &str) -> bool {
    has_any(message, &["timeout", "timed out", "timedout", "deadline", "status 504"])
}

fn is_unreachable(message: &str) -> bool {
    let causes = [
        "refused",
        "unreach",
        "no route",
        "no such host",
        "enotfound",
        "etimedout",
        "i/o timeout",
        "not known",
        "name resolution",
        "connection to server",
        "can't connect to",
        "cannot connect to",
        "failed to open tcp",
        // MongoDB's drivers close the pool of a server that is down.
        "pool paused",
        "was cleared",
        "connectionpool(host",
    ];
    has_any(message, &causes)
}

/// Returns the parts of a message that may be a host, a port, or both.
pub(crate) fn addresses(message: &str) -> impl Iterator<Item = &str> + Clone {
    let parts = message.split(|it: char| !it.is_alphanumeric() && !"-_.:".contains(it));
    parts.map(|it| it.trim_matches(['.', ':'])).filter(|it| !it.is_empty())
}

/// Returns the host that a network error could not reach.
pub(crate) fn unreachable_host(message: &str) -> Option<&str> {
    let words = addresses(Some(message).filter(|it| is_unreachable(it))?);
    words.clone().zip(words.skip(1)).find_map(|(before, word)| {
        let (host, port) = split_port(word);
        let is_announced = matches!(before, "host" | "lookup" | "tcp" | "to" | "http" | "https")
            || matches!(before, "ENOTFOUND" | "ECONNREFUSED" | "ETIMEDOUT" | "EHOSTUNREACH")
            || (before == "at" && message.contains("server at"));
        let is_address =
            port.is_some() || host.contains('.') || matches!(before, "lookup" | "ENOTFOUND");
        (is_announced && is_address).then_some(host)
    })
}

/// Returns whether an error comes from a driver of a database system.
pub(crate) fn is_from_driver(message: &str, system: &str) -> bool {
    let has_name = || {
        let mut words = message.split(|it: char| !it.is_alphanumeric());
        words.any(|word| word.eq_ignore_ascii_case(system))
    };
    has_name() || DRIVERS.iter().any(|it| it.0 == system && has_any(message, it.1))
}

/// Returns whether two error messages quote the same cause. Each library wraps it differently.
pub(crate) fn have_same_cause(one: &str, other: &str) -> bool {
    let generic = [
        "error",
        "exception",
        "internal",
        "server",
        "failed",
        "request",
        "status",
        "code",
        "http",
        "with",
        "for",
        "the",
        "url",
        "rpc",
        "desc",
    ];
    let [one, other] = [one, other].map(|message| {
        let words = message.split(|it: char| !it.is_alphabetic()).map(str::to_lowercase);
        words.filter(|it| it.len() > 2 && !generic.contains(&it.as_str())).collect::<Vec<_>>()
    });
    one.windows(PHRASE_WORDS).any(|phrase| other.windows(PHRASE_WORDS).any(|it| it == phrase))
}

/// Returns a statement or a message on one line, with `?` for strings, numbers and ids. These differ
/// from call to call, and may be personal data.
pub(crate) fn without_literals(text: &str) -> String {
    let text = text.replace("\\'", "");
    let parts = text.split('\'').enumerate().map(|(at, it)| if at % 2 == 0 { it } else { "?" });
    let is_separator = |it: char| !it.is_alphanumeric() && it != '_' && it != '@';
    let mut masked = String::new();
    for piece in parts.flat_map(|it| it.split_inclusive(is_separator)) {
        let word = piece.trim_end_matches(is_separator);
        let digits = word.bytes().filter(u8::is_ascii_digit).count();
        let is_literal = digits > 2
            || word.starts_with(|it: char| it.is_ascii_digit())
            || word.contains('@')
            || (word.len() >= 20 && digits > 0);
        masked.push_str(if is_literal { "?" } else { word });
        masked.push_str(&piece[word.len()..]);
    }
    masked.split_whitespace().collect::<Vec<_>>().join(" ")
}

/// Returns `message` with `?` for each number or id that at most half of `all` messages have. One
/// that most have, such as a port, describes the fault.
pub(crate) fn without_varying_ids(message: &str, all: &[&str]) -> String {
    let is_separator = |it: char| !it.is_alphanumeric();
    let mut masked = String::new();
    for piece in message.split_inclusive(is_separator) {
        let word = piece.trim_end_matches(is_separator);
        let having = all.iter().filter(|it| it.split(is_separator).any(|it| it == word));
        let varies =
            word.contains(|it: char| it.is_ascii_digit()) && 2 * having.count() <= all.len();
        masked.push_str(if varies { "?" } else { word });
        masked.push_str(&piece[word.len()..]);
    }
    masked
}

/// Returns a database statement without its values.
pub(crate) fn statement_shape(statement: &str, system: &str) -> String {
    if matches!(system, "redis" | "valkey" | "memcached") {
        let mut words = statement.split_whitespace();
        let command = words.next().unwrap_or_default();
        let key = words.next().filter(|_| !command.eq_ignore_ascii_case("auth"));
        return match key.and_then(|it| it.split_once(':')) {
            Some((prefix, _)) => without_literals(&format!("{command} {prefix}:?")),
            None => command.to_owned(),
        };
    }
    // Double quotes enclose names in standard SQL, but values in MySQL and, except for keys, in JSON.
    let text = statement.replace("\\\"", "");
    let has_values = text.contains('{') || matches!(system, "mysql" | "mariadb");
    let mut parts: Vec<&str> = text.split('"').collect();
    for at in (1..parts.len()).step_by(2) {
        if has_values && !parts.get(at + 1).is_some_and(|it| it.trim_start().starts_with(':')) {
            parts[at] = "?";
        }
    }
    without_literals(&parts.join("\""))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn health_checks_are_told_from_features_with_similar_names() {
        for path in ["GET /healthz", "/actuator/health", "/-/ready", "grpc.health.v1.Health/Check"]
        {
            assert!(is_probe_path(path), "{path}");
        }
        for path in ["GET /", "GET", "PING", "/api/metrics", "/pets/7/health", "POST /ready"] {
            assert!(!is_probe_path(path), "{path}");
        }
    }

    #[test]
    fn an_exhausted_pool_is_told_from_an_unreachable_server() {
        for (message, host) in [
            ("QueuePool limit of size 5 overflow 0 reached, connection timed out", None),
            ("main - Connection is not available, request timed out after 30000ms.", None),
            ("redis: connection pool timeout", None),
            ("HTTPConnectionPool(host='a.test', port=80): Read timed out.", Some("a.test")),
            ("pool: could not dial tcp db:5432: connection refused", Some("db")),
            ("connection to server at \"db.test\", port 5432 failed", Some("db.test")),
            ("getaddrinfo ENOTFOUND cache", Some("cache")),
        ] {
            assert_eq!(is_pool_exhausted(message), host.is_none(), "{message}");
            assert_eq!(unreachable_host(message), host, "{message}");
        }
    }

    #[test]
    fn literals_are_masked() {
        let statement = "SELECT a FROM t1\n WHERE name = 'O\\'Hara' AND id = 42 AND note = 'cut";
        let expected = "SELECT a FROM t1 WHERE name = ? AND id = ? AND note = ?";
        assert_eq!(without_literals(statement), expected);
        for (system, statement, expected) in [
            ("mongodb", r#"{"name":"Ann"}"#, r#"{"name":"?"}"#),
            ("mysql", r#"CALL f("Ann")"#, r#"CALL f("?")"#),
            ("postgresql", r#"TABLE "Users""#, r#"TABLE "Users""#),
            ("redis", "SET user:ann secret", "SET user:?"),
            ("redis", "AUTH pass:word", "AUTH"),
        ] {
            assert_eq!(statement_shape(statement, system), expected);
        }
    }
}
