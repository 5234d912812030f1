//! OpenTelemetry's semantic conventions, in their current and earlier names: what a span calls, where
//! it ran, and how it ended. In each list, the first attribute that a span has decides.
//!
//! Rollup tables take dimensions from these lists by position, so reordering one needs a new table version.
//! `ui/app/ask/traceql.ts` repeats the attributes of versions and pods, and a test compares them.

/// The service at the other end of a call, in the conventions before 1.39.
pub const PEER_SERVICE: &str = "peer.service";
/// The service that a client or producer span calls. On a server span, the first of these names the
/// span's own service.
pub const CALLED_SERVICE: [&str; 3] = ["server.service.name", "service.peer.name", PEER_SERVICE];
/// The service that called a server or consumer span. On a client span, the first of these names the
/// span's own service.
pub const CALLING_SERVICE: [&str; 3] = ["client.service.name", CALLED_SERVICE[1], PEER_SERVICE];
/// The host name of a server.
pub const SERVER_ADDRESS: &str = "server.address";
/// The earlier name of [`SERVER_ADDRESS`].
pub const PEER_NAME: &str = "net.peer.name";
/// The IP address of the other end of a connection. It names a replica or a proxy.
pub const SOCKET_ADDRESS: [&str; 3] = ["network.peer.address", "net.sock.peer.addr", "net.peer.ip"];
/// The port that belongs to [`SOCKET_ADDRESS`].
pub const SOCKET_PORT: &str = "network.peer.port";
/// The port that a client span calls.
pub const PORT: [&str; 2] = ["server.port", "net.peer.port"];
/// The absolute URL of a request.
pub const URL: [&str; 2] = ["url.full", "http.url"];
/// The route or the path of a request.
pub const PATH: [&str; 4] = ["http.route", "url.template", "url.path", "http.target"];
/// The method of an HTTP request.
pub const HTTP_METHOD: [&str; 2] = ["http.request.method", "http.method"];
/// The status code of an HTTP response.
pub const HTTP_STATUS: [&str; 2] = ["http.response.status_code", "http.status_code"];
/// The `User-Agent` header.
pub const USER_AGENT: [&str; 2] = ["user_agent.original", "http.user_agent"];
/// The product of a database, such as `postgresql`. It marks a span as a database call.
pub const DATABASE_SYSTEM: [&str; 2] = ["db.system.name", "db.system"];
/// The text of a database statement.
pub const STATEMENT: [&str; 2] = ["db.query.text", "db.statement"];
/// The queue or topic of a message.
pub const QUEUE: [&str; 2] = ["messaging.destination.name", "messaging.destination"];
/// RabbitMQ's routing key. With the default exchange, it is the name of the queue.
pub const ROUTING_KEY: [&str; 3] = [
    "rabbitmq.destination.routing_key",
    "messaging.rabbitmq.destination.routing_key",
    "messaging.rabbitmq.routing_key",
];
/// The partition of a topic.
pub const PARTITION: [&str; 4] = [
    "messaging.destination.partition.id",
    "messaging.kafka.destination.partition",
    "messaging.kafka.source.partition",
    "messaging.kafka.partition",
];
/// The product of a message broker, such as `kafka`.
pub const MESSAGING_SYSTEM: [&str; 2] = ["messaging.system.name", "messaging.system"];
/// The name of a database within its server.
pub const DATABASE_NAME: [&str; 2] = ["db.namespace", "db.name"];
/// The command of a database call, such as `find`.
pub const DATABASE_OPERATION: [&str; 2] = ["db.operation.name", "db.operation"];
/// The table or collection of a database call.
pub const COLLECTION: [&str; 5] = [
    "db.collection.name",
    "db.mongodb.collection",
    "db.sql.table",
    "db.cassandra.table",
    "db.cosmosdb.container",
];
/// The interface of a remote procedure call. Since 1.39, it is a prefix of the method.
pub const RPC_SERVICE: [(&str, TargetForm); 2] =
    [("rpc.service", TargetForm::Host), ("rpc.method", TargetForm::RpcMethod)];
/// The status of a gRPC call, as a number.
pub const GRPC_STATUS: &str = "rpc.grpc.status_code";
/// The status of a remote procedure call, as a name or a number.
pub const RPC_STATUS: [&str; 4] =
    ["rpc.status_code", "rpc.response.status_code", GRPC_STATUS, "rpc.connect_rpc.error_code"];

/// The resource attributes with the version of a service.
pub const VERSION: [&str; 2] = ["service.version", "container.image.tag"];
/// The resource attributes with the instance of a service.
pub const POD: [&str; 2] = ["k8s.pod.name", "service.instance.id"];
/// The resource attributes with the machine.
pub const NODE: [&str; 3] = ["k8s.node.name", "host.name", "host.id"];
/// The resource attributes with the availability zone.
pub const ZONE: [&str; 2] = ["cloud.availability_zone", "topology.kubernetes.io/zone"];

/// The attributes that name the target of a client span. Call tables store these names, so a change
/// needs a new version of the rollup tables.
pub const TARGET: [(&str, TargetForm); 10] = [
    (SERVER_ADDRESS, TargetForm::Host),
    (PEER_NAME, TargetForm::Host),
    (CALLED_SERVICE[0], TargetForm::Host),
    (CALLED_SERVICE[1], TargetForm::Host),
    (CALLED_SERVICE[2], TargetForm::Host),
    ("http.host", TargetForm::Host),
    (URL[0], TargetForm::Url),
    (URL[1], TargetForm::Url),
    (DATABASE_SYSTEM[0], TargetForm::Database),
    (DATABASE_SYSTEM[1], TargetForm::Database),
];

/// Returns the attributes that name the peer of a client span, in the order of precedence. Without a
/// host name, two servers of one database system still differ in their socket or their database.
pub fn peer_keys() -> impl Iterator<Item = (&'static str, TargetForm)> {
    let details = [
        SOCKET_ADDRESS[0],
        DATABASE_NAME[0],
        DATABASE_NAME[1],
        SOCKET_ADDRESS[1],
        SOCKET_ADDRESS[2],
    ];
    let hosts = TARGET.into_iter().filter(|it| it.1 != TargetForm::Database);
    let systems = TARGET.into_iter().filter(|it| it.1 == TargetForm::Database);
    hosts.chain(details.map(|it| (it, TargetForm::Host))).chain(systems)
}

/// The names that one attribute has had.
const SYNONYMS: &[&[&str]] = &[
    &CALLED_SERVICE,
    &CALLING_SERVICE,
    &[SERVER_ADDRESS, PEER_NAME, "http.host"],
    &SOCKET_ADDRESS,
    &PORT,
    &URL,
    &[PATH[2], PATH[3]],
    &HTTP_METHOD,
    &HTTP_STATUS,
    &USER_AGENT,
    &DATABASE_SYSTEM,
    &STATEMENT,
    &QUEUE,
    &ROUTING_KEY,
    &PARTITION,
    &MESSAGING_SYSTEM,
    &DATABASE_NAME,
    &DATABASE_OPERATION,
    &COLLECTION,
    &RPC_STATUS,
    &["client.address", "http.client_ip"],
    &["deployment.environment.name", "deployment.environment"],
    &["messaging.operation.type", "messaging.operation"],
    &["rpc.system.name", "rpc.system"],
    &["url.scheme", "http.scheme"],
];

/// Returns whether two keys name the same attribute, in any version of the conventions.
pub fn are_synonyms(one: &str, other: &str) -> bool {
    SYNONYMS.iter().any(|names| names.contains(&one) && names.contains(&other))
}

/// How an attribute names a target.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum TargetForm {
    /// The value is a host, with or without a port.
    Host,
    /// The value is a URL.
    Url,
    /// The value is a database system.
    Database,
    /// The value is a method with its interface, such as `shop.Cart/Get`.
    RpcMethod,
}

impl TargetForm {
    /// Returns the target that an attribute's value names, without credentials.
    #[inline]
    pub fn name(self, value: &str) -> Option<&str> {
        let name = match self {
            Self::Url => split_url(value).0,
            Self::RpcMethod => value.rsplit_once('/')?.0,
            Self::Host | Self::Database => value,
        };
        (!name.is_empty()).then_some(name)
    }
}

/// Returns the host with its port, and the path of a URL. The host of a relative URL is empty.
pub fn split_url(url: &str) -> (&str, &str) {
    let url = url.split(['?', '#']).next().unwrap_or(url);
    let Some((_, rest)) = url.split_once("//").filter(|(scheme, _)| !scheme.contains('/')) else {
        return ("", url);
    };
    let (authority, path) = rest.split_at(rest.find('/').unwrap_or(rest.len()));
    (authority.rsplit_once('@').map_or(authority, |(_, host)| host), path)
}

/// Splits `host:port`. An IPv6 address has a port only after brackets.
pub fn split_port(address: &str) -> (&str, Option<u16>) {
    let parts = address.rsplit_once(':').filter(|it| it.0.ends_with(']') || !it.0.contains(':'));
    parts.and_then(|(host, port)| Some((host, Some(port.parse().ok()?)))).unwrap_or((address, None))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn urls_lose_their_credentials_and_parameters() {
        assert_eq!(split_url("https://me:secret@a.test:81/v1/x?key=1"), ("a.test:81", "/v1/x"));
        assert_eq!(split_url("//a.test#top"), ("a.test", ""));
        assert_eq!(split_url("/login?next=http://a.test/"), ("", "/login"));
        assert_eq!(split_port("[::1]:81"), ("[::1]", Some(81)));
        assert_eq!(split_port("fe80::1"), ("fe80::1", None));
    }

    #[test]
    fn the_web_ui_has_the_same_fallbacks() {
        let script = include_str!("../../../ui/app/ask/traceql.ts");
        for key in VERSION.into_iter().chain(POD) {
            assert!(script.contains(&format!("\"resource.{key}\"")), "{key}");
        }
    }
}
