//! Reads `distributor.receivers`, which has the form of the `receivers` section in the
//! OpenTelemetry Collector.

mod endpoints;

use std::time::Duration;

use serde_yaml_ng::Value;
use skein_base::clock::go_duration;
use skein_ingest::receivers::{
    all::ReceiverSettings,
    cors::Cors,
    jaeger::{GrpcSettings, HttpSettings, agent::AgentSettings},
    opencensus::OpenCensusSettings,
    otlp::OtlpSettings,
    zipkin::ZipkinSettings,
};
use skein_net::{Timeouts, tls::TlsSettings};

use super::{
    schema::{
        Kind::{self, Bool, Free, Integer, Text},
        Node::{self, Ignored, Key, Refused, Section, Unneeded},
    },
    tls::{self, RECEIVER_TLS},
    walk::{self, Findings},
};

const NO_AUTH: &str = "authenticators are not supported; authenticate in a reverse proxy";

const NO_SAMPLING: &str =
    "sampling strategies are not served; use the collector's jaegerremotesampling extension";

const KEEPALIVE: Node = Section(&[
    (
        "server_parameters",
        Section(&[
            (
                "max_connection_idle max_connection_age max_connection_age_grace",
                Key(Kind::Duration),
            ),
            ("time timeout", Key(Kind::Duration)),
        ]),
    ),
    ("enforcement_policy", Unneeded("not needed, as client pings are not rate-limited")),
]);

/// Defines a section with the keys of the collector's gRPC servers, and with the given further
/// keys.
macro_rules! grpc_server {
    ($($more:expr),* $(,)?) => {
        Section(&[
            ("endpoint", Key(Text)),
            ("max_recv_msg_size_mib", Key(Integer)),
            ("tls", RECEIVER_TLS),
            ("auth", Refused(NO_AUTH)),
            ("transport dialer", Ignored),
            ("max_concurrent_streams", Ignored),
            ("read_buffer_size", Ignored),
            ("write_buffer_size", Ignored),
            ("keepalive", KEEPALIVE),
            ("include_metadata", Ignored),
            ("middlewares", Ignored),
            $($more),*
        ])
    };
}

/// Defines a section with the keys of the collector's HTTP servers, and with the given further
/// keys.
macro_rules! http_server {
    ($($more:expr),* $(,)?) => {
        Section(&[
            ("endpoint", Key(Text)),
            ("max_request_body_size", Key(Integer)),
            ("tls", RECEIVER_TLS),
            ("auth", Refused(NO_AUTH)),
            (
                "cors",
                Section(&[
                    ("allowed_origins", Key(Free)),
                    ("allowed_headers", Key(Free)),
                    ("exposed_headers", Key(Free)),
                    ("max_age", Key(Integer)),
                ]),
            ),
            ("include_metadata", Ignored),
            ("response_headers", Ignored),
            ("compression_algorithms", Ignored),
            ("read_timeout read_header_timeout write_timeout idle_timeout", Key(Kind::Duration)),
            ("transport dialer keep_alives_enabled keepalive", Ignored),
            ("middlewares", Ignored),
            $($more),*
        ])
    };
}

const OTLP: Node = Section(&[(
    "protocols",
    Section(&[
        ("grpc", grpc_server!()),
        (
            "http",
            http_server!(
                ("traces_url_path", Key(Text)),
                ("metrics_url_path", Ignored),
                ("logs_url_path", Key(Text)),
            ),
        ),
    ]),
)]);

/// Skein takes OTel-Arrow on the port of OTLP over gRPC. In the collector, the receiver `otelarrow`
/// takes both.
const OTEL_ARROW: Node = Section(&[
    ("protocols", Section(&[("grpc", grpc_server!())])),
    ("admission", Ignored),
    ("arrow", Ignored),
]);

const JAEGER_AGENT: Node = Section(&[
    ("endpoint", Key(Text)),
    ("queue_size", Key(Integer)),
    ("max_packet_size", Key(Integer)),
    ("workers", Key(Integer)),
    ("socket_buffer_size", Key(Integer)),
]);

const JAEGER: Node = Section(&[
    (
        "protocols",
        Section(&[
            ("grpc", grpc_server!()),
            ("thrift_http", http_server!()),
            ("thrift_binary thrift_compact", JAEGER_AGENT),
        ]),
    ),
    ("remote_sampling", Refused(NO_SAMPLING)),
]);

const ZIPKIN: Node = http_server!(
    ("parse_string_tags", Key(Bool)),
    ("protocols", Section(&[("http", http_server!())])),
);

const OPENCENSUS: Node = grpc_server!(("cors_allowed_origins", Key(Free)));

/// The receivers that Tempo has or had, and the collector's one for OTel-Arrow, with their keys.
/// The one for Kafka is not supported.
const RECEIVERS: [(&str, Option<&Node>); 6] = [
    ("otlp", Some(&OTLP)),
    ("otelarrow", Some(&OTEL_ARROW)),
    ("jaeger", Some(&JAEGER)),
    ("zipkin", Some(&ZIPKIN)),
    ("opencensus", Some(&OPENCENSUS)),
    ("kafka", None),
];

/// Reads the section. If it is missing, OTLP is received over gRPC and HTTP on the collector's
/// ports on localhost.
pub(super) fn read(receivers: &Value, findings: &mut Findings) -> ReceiverSettings {
    let mut settings = ReceiverSettings::default();
    let map = match receivers {
        Value::Null => return settings,
        Value::Mapping(map) if map.is_empty() => return settings,
        Value::Mapping(map) => map,
        _ => {
            findings.errors.push("distributor.receivers: expected a section with keys".to_owned());
            return settings;
        }
    };
    (settings.otlp.grpc_endpoint, settings.otlp.http_endpoint) = (None, None);
    for (id, config) in map {
        let id = id.as_str().unwrap_or_default();
        let kind = id.split('/').next().unwrap_or_default();
        let mut path = vec!["distributor".to_owned(), "receivers".to_owned(), id.to_owned()];
        let name = path.join(".");
        let node = match RECEIVERS.iter().find(|(known, _)| *known == kind) {
            Some((_, Some(node))) => *node,
            Some((_, None)) => {
                findings.warnings.push(format!(
                    "{name}: ingestion from Kafka is not supported; the receiver is not started"
                ));
                continue;
            }
            None => {
                let near = walk::closest(kind, RECEIVERS.iter().map(|(known, _)| *known));
                let hint = near.map(|near| format!(", did you mean {near}?")).unwrap_or_default();
                findings.errors.push(format!("{name}: unknown receiver{hint}"));
                continue;
            }
        };
        let mut checked = config.clone();
        walk::check_below(node, &mut checked, &mut path, findings);
        // The check removes protocols without keys. But the name of a protocol alone turns it on,
        // so the original text is needed too.
        let receiver = ReceiverSection { name, asked: Some(config), checked: Some(&checked) };
        match kind {
            "otlp" => read_otlp(&receiver, &mut settings.otlp, findings),
            "otelarrow" => {
                let grpc = receiver.part("protocols").part("grpc");
                read_otlp_grpc(&grpc, &mut settings.otlp, findings);
            }
            "jaeger" => {
                let protocols = receiver.part("protocols");
                let jaeger = &mut settings.jaeger;
                if let Some(grpc) = protocols.part_if_asked("grpc") {
                    let defaults = GrpcSettings::default();
                    let grpc_settings = GrpcSettings {
                        endpoint: grpc.endpoint(defaults.endpoint),
                        tls: grpc.tls(findings),
                        timeouts: grpc.grpc_timeouts(),
                        message_bytes_max: grpc.message_bytes_max(defaults.message_bytes_max),
                    };
                    grpc.claim(&mut jaeger.grpc, grpc_settings, findings);
                }
                if let Some(http) = protocols.part_if_asked("thrift_http") {
                    let defaults = HttpSettings::default();
                    let http_settings = HttpSettings {
                        endpoint: http.endpoint(defaults.endpoint),
                        tls: http.tls(findings),
                        timeouts: http.http_timeouts(),
                        body_bytes_max: http.body_bytes_max(defaults.body_bytes_max),
                        cors: http.cors(findings),
                    };
                    http.claim(&mut jaeger.thrift_http, http_settings, findings);
                }
                for (protocol, endpoint, place) in [
                    ("thrift_compact", "localhost:6831", &mut jaeger.thrift_compact),
                    ("thrift_binary", "localhost:6832", &mut jaeger.thrift_binary),
                ] {
                    if let Some(agent) = protocols.part_if_asked(protocol) {
                        agent.claim(place, agent.agent(endpoint), findings);
                    }
                }
            }
            "opencensus" => {
                let defaults = OpenCensusSettings::default();
                let opencensus = OpenCensusSettings {
                    endpoint: receiver.endpoint(defaults.endpoint),
                    tls: receiver.tls(findings),
                    timeouts: receiver.grpc_timeouts(),
                    message_bytes_max: receiver.message_bytes_max(defaults.message_bytes_max),
                    cors: Cors {
                        allowed_origins: receiver.texts("cors_allowed_origins", findings),
                        ..Cors::default()
                    },
                };
                receiver.claim(&mut settings.opencensus, opencensus, findings);
            }
            _ => {
                // Since version 0.128 of the collector, the server's keys are below a protocol.
                let protocols = receiver.part("protocols");
                let http = protocols.part_if_asked("http");
                let http = http.as_ref().unwrap_or(&receiver);
                let defaults = ZipkinSettings::default();
                let zipkin = ZipkinSettings {
                    endpoint: http.endpoint(defaults.endpoint),
                    tls: http.tls(findings),
                    timeouts: http.http_timeouts(),
                    body_bytes_max: http.body_bytes_max(defaults.body_bytes_max),
                    parse_string_tags: receiver
                        .value("parse_string_tags")
                        .and_then(Value::as_bool)
                        .unwrap_or(defaults.parse_string_tags),
                    cors: http.cors(findings),
                };
                receiver.claim(&mut settings.zipkin, zipkin, findings);
            }
        }
    }
    findings.warnings.extend(endpoints::faults(&settings));
    settings
}

fn read_otlp(receiver: &ReceiverSection<'_>, otlp: &mut OtlpSettings, findings: &mut Findings) {
    let (defaults, protocols) = (OtlpSettings::default(), receiver.part("protocols"));
    let both = protocols.asked.is_none_or(|protocols| !protocols.is_mapping());
    let part = |protocol| {
        if both { Some(protocols.part(protocol)) } else { protocols.part_if_asked(protocol) }
    };
    if let Some(grpc) = part("grpc") {
        read_otlp_grpc(&grpc, otlp, findings);
    }
    if let Some(http) = part("http") {
        let endpoint = http.endpoint(defaults.http_endpoint.unwrap_or_default());
        http.claim(&mut otlp.http_endpoint, endpoint, findings);
        otlp.http_tls = http.tls(findings);
        otlp.http_timeouts = http.http_timeouts();
        otlp.http_body_bytes_max = http.body_bytes_max(otlp.http_body_bytes_max);
        if let Some(path) = http.text("traces_url_path") {
            otlp.http_traces_path = format!("/{}", path.trim_start_matches('/'));
        }
        if let Some(path) = http.text("logs_url_path") {
            otlp.http_logs_path = format!("/{}", path.trim_start_matches('/'));
        }
        otlp.http_cors = http.cors(findings);
    }
}

fn read_otlp_grpc(grpc: &ReceiverSection<'_>, otlp: &mut OtlpSettings, findings: &mut Findings) {
    let endpoint = grpc.endpoint(OtlpSettings::default().grpc_endpoint.unwrap_or_default());
    grpc.claim(&mut otlp.grpc_endpoint, endpoint, findings);
    otlp.grpc_tls = grpc.tls(findings);
    otlp.grpc_timeouts = grpc.grpc_timeouts();
    otlp.grpc_message_bytes_max = grpc.message_bytes_max(otlp.grpc_message_bytes_max);
}

/// A section of a receiver's configuration.
struct ReceiverSection<'a> {
    /// The path of the section.
    name: String,
    /// The section as the user wrote it.
    asked: Option<&'a Value>,
    /// The section after the check, with values of the right types.
    checked: Option<&'a Value>,
}

impl<'a> ReceiverSection<'a> {
    /// Returns the section under `key`, which may be missing.
    fn part(&self, key: &str) -> Self {
        Self {
            name: format!("{}.{key}", self.name),
            asked: self.asked.and_then(|asked| asked.get(key)),
            checked: self.checked.and_then(|checked| checked.get(key)),
        }
    }

    /// Returns the section under `key` if it exists, even if it is empty.
    fn part_if_asked(&self, key: &str) -> Option<Self> {
        Some(self.part(key)).filter(|part| part.asked.is_some())
    }

    fn value(&self, key: &str) -> Option<&'a Value> {
        self.checked?.get(key)
    }

    fn text(&self, key: &str) -> Option<&'a str> {
        self.value(key).and_then(Value::as_str).filter(|text| !text.is_empty())
    }

    /// Returns the number under `key`. Returns None for zero, which means the default.
    fn number(&self, key: &str) -> Option<usize> {
        let number = self.value(key).and_then(Value::as_u64).filter(|number| *number > 0);
        number.map(|number| usize::try_from(number).unwrap_or(usize::MAX))
    }

    fn texts(&self, key: &str, findings: &mut Findings) -> Vec<String> {
        self.checked.map_or_else(Vec::new, |section| texts(section, &self.name, key, findings))
    }

    fn endpoint(&self, default: String) -> String {
        self.text("endpoint").map_or(default, str::to_owned)
    }

    fn message_bytes_max(&self, default: usize) -> usize {
        self.number("max_recv_msg_size_mib").map_or(default, |mib| mib.saturating_mul(1 << 20))
    }

    fn body_bytes_max(&self, default: usize) -> usize {
        self.number("max_request_body_size").unwrap_or(default)
    }

    /// Returns the duration under `key`, or `default` if it is missing or zero.
    fn duration(&self, key: &str, default: Duration) -> Duration {
        let given = self.value(key).and_then(|value| go_duration::deserialize(value).ok());
        given.filter(|duration| !duration.is_zero()).unwrap_or(default)
    }

    fn grpc_timeouts(&self) -> Timeouts {
        let (given, defaults) = (self.part("keepalive").part("server_parameters"), Timeouts::GRPC);
        Timeouts {
            idle_http2: given.duration("max_connection_idle", defaults.idle_http2),
            age: given.duration("max_connection_age", defaults.age),
            age_grace: given.duration("max_connection_age_grace", defaults.age_grace),
            ping_interval: given.duration("time", defaults.ping_interval),
            ping: given.duration("timeout", defaults.ping),
            ..defaults
        }
    }

    fn http_timeouts(&self) -> Timeouts {
        let defaults = Timeouts::HTTP;
        let idle = self.duration("idle_timeout", defaults.idle_http1);
        Timeouts {
            first_request: self.duration("read_header_timeout", defaults.first_request),
            read: self.duration("read_timeout", defaults.read),
            write: self.duration("write_timeout", defaults.write),
            idle_http1: idle,
            idle_http2: idle,
            ..defaults
        }
    }

    fn agent(&self, endpoint: &str) -> AgentSettings {
        let defaults = AgentSettings::new(endpoint);
        AgentSettings {
            endpoint: self.endpoint(defaults.endpoint),
            queue_packets_max: self.number("queue_size").unwrap_or(defaults.queue_packets_max),
            packet_bytes_max: self.number("max_packet_size").unwrap_or(defaults.packet_bytes_max),
            workers: self.number("workers").unwrap_or(defaults.workers),
            socket_buffer_bytes: self
                .number("socket_buffer_size")
                .unwrap_or(defaults.socket_buffer_bytes),
        }
    }

    fn tls(&self, findings: &mut Findings) -> Option<TlsSettings> {
        let section = self.part_if_asked("tls").filter(|tls| tls.asked != Some(&Value::Null))?;
        let settings = tls::of_receiver(section.checked);
        settings.map_err(|reason| findings.errors.push(format!("{}: {reason}", section.name))).ok()
    }

    fn cors(&self, findings: &mut Findings) -> Cors {
        match self.value("cors") {
            Some(cors) => read_cors(cors, &format!("{}.cors", self.name), findings),
            None => Cors::default(),
        }
    }

    /// Stores the settings of a listener in `place`. Reports an error if another receiver has used
    /// the place already.
    fn claim<T>(&self, place: &mut Option<T>, settings: T, findings: &mut Findings) {
        if place.replace(settings).is_some() {
            let Self { name, .. } = self;
            findings.errors.push(format!(
                "{name}: another receiver already uses this protocol; only one listener per \
                 protocol is supported"
            ));
        }
    }
}

/// Reads a list of texts below `section`, which is called `name`. A single text will do.
fn texts(section: &Value, name: &str, key: &str, findings: &mut Findings) -> Vec<String> {
    let texts = match section.get(key) {
        None | Some(Value::Null) => Some(Vec::new()),
        Some(Value::String(text)) => Some(vec![text.clone()]),
        Some(Value::Sequence(texts)) => {
            let texts = texts.iter().filter(|text| !text.is_null());
            texts.map(|text| text.as_str().map(str::to_owned)).collect()
        }
        Some(_) => None,
    };
    if texts.is_none() {
        findings.errors.push(format!("{name}.{key}: expected a list of strings"));
    }
    texts.unwrap_or_default()
}

fn read_cors(section: &Value, name: &str, findings: &mut Findings) -> Cors {
    let mut texts = |key| texts(section, name, key, findings);
    let cors = Cors {
        allowed_origins: texts("allowed_origins"),
        allowed_headers: texts("allowed_headers"),
        exposed_headers: texts("exposed_headers"),
        max_age: section
            .get("max_age")
            .and_then(Value::as_u64)
            .filter(|seconds| *seconds > 0)
            .map(Duration::from_secs),
    };
    if cors.allowed_origins.is_empty() {
        findings.warnings.push(format!("{name}: has no effect without allowed_origins"));
    }
    cors
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    fn check(text: &str) -> (ReceiverSettings, Findings) {
        let mut findings = Findings::default();
        let settings = read(&skein_base::yaml::parse(text).unwrap(), &mut findings);
        (settings, findings)
    }

    #[test]
    fn without_receivers_both_protocols_listen_on_localhost() {
        let (ReceiverSettings { otlp, .. }, _) = check("{}");
        assert_eq!(otlp.grpc_endpoint.as_deref(), Some("localhost:4317"));
        assert_eq!(otlp.http_endpoint.as_deref(), Some("localhost:4318"));
    }

    #[test]
    fn the_collectors_shape_is_read() {
        let (ReceiverSettings { otlp, .. }, findings) = check(
            "otlp:\n  protocols:\n    grpc:\n      endpoint: 0.0.0.0:4317\n      max_recv_msg_size_mib: 16\n    http:\n",
        );
        assert_eq!(findings.errors, [""; 0]);
        assert_eq!(otlp.grpc_endpoint.as_deref(), Some("0.0.0.0:4317"));
        assert_eq!(otlp.grpc_message_bytes_max, 16 << 20);
        assert_eq!(otlp.http_endpoint.as_deref(), Some("localhost:4318"));
        assert_eq!(check("otlp: {protocols: {grpc: }}").0.otlp.http_endpoint, None);
    }

    #[test]
    fn cors_and_the_path_of_traces_are_read() {
        let (ReceiverSettings { otlp, .. }, findings) = check(
            "otlp:\n  protocols:\n    http:\n      traces_url_path: api/traces\n      cors:\n        allowed_origins: [https://*.example.com]\n        \
             allowed_headers:\n        - X-Scope-OrgID\n        max_age: 7200\n",
        );
        assert_eq!((findings.errors, findings.warnings), (vec![], vec![]));
        assert_eq!(otlp.http_traces_path, "/api/traces");
        let expected = Cors {
            allowed_origins: vec!["https://*.example.com".into()],
            allowed_headers: vec!["X-Scope-OrgID".into()],
            exposed_headers: vec![],
            max_age: Some(Duration::from_secs(7200)),
        };
        assert_eq!(otlp.http_cors, expected);
        let (ReceiverSettings { otlp, .. }, findings) =
            check("otlp: {protocols: {http: {cors: {allowed_headers: ['*']}}}}");
        assert_eq!((otlp.http_traces_path.as_str(), findings.warnings.len()), ("/v1/traces", 1));
        assert_eq!(
            check("otlp: {protocols: {http: {cors: {allowed_origins: {a: b}}}}}").1.errors.len(),
            1
        );
    }

    #[test]
    fn jaeger_has_four_protocols_and_only_the_named_ones_are_served() {
        let (ReceiverSettings { otlp, jaeger, .. }, findings) = check(
            "jaeger:\n  protocols:\n    grpc:\n    thrift_compact: {endpoint: ':6831', queue_size: 5, max_packet_size: 100, workers: 2}\n    \
             thrift_http: {endpoint: 0.0.0.0:14268, max_request_body_size: 7, cors: {allowed_origins: ['*']}}",
        );
        assert_eq!((findings.errors, findings.warnings), (vec![], vec![]));
        assert_eq!((otlp.grpc_endpoint, otlp.http_endpoint), (None, None));
        assert_eq!(jaeger.grpc.unwrap().endpoint, "localhost:14250");
        let http = jaeger.thrift_http.unwrap();
        assert_eq!((http.endpoint.as_str(), http.body_bytes_max), ("0.0.0.0:14268", 7));
        assert_eq!(http.cors.allowed_origins, ["*"]);
        let agent = jaeger.thrift_compact.unwrap();
        let found = (agent.endpoint.as_str(), agent.queue_packets_max, agent.packet_bytes_max);
        assert_eq!((found, agent.workers), ((":6831", 5, 100), 2));
        assert!(jaeger.thrift_binary.is_none());
        assert_eq!(check("jaeger:").1.warnings, ["distributor.receivers: no receiver is enabled"]);
        assert_eq!(check("jaeger: {remote_sampling: {strategy_file: a}}").1.errors.len(), 1);
    }

    #[test]
    fn otel_arrow_opens_the_port_of_otlp_over_grpc() {
        let (ReceiverSettings { otlp, .. }, findings) = check("otelarrow:");
        assert_eq!((findings.errors, findings.warnings), (vec![], vec![]));
        assert_eq!(otlp.grpc_endpoint.as_deref(), Some("localhost:4317"));
        assert_eq!(otlp.http_endpoint, None);
        let (ReceiverSettings { otlp, .. }, findings) = check(
            "otelarrow: {protocols: {grpc: {endpoint: ':9', max_recv_msg_size_mib: 16}}, admission: {request_limit_mib: 1}}",
        );
        assert_eq!(findings.errors, [""; 0]);
        assert_eq!(
            (otlp.grpc_endpoint.as_deref(), otlp.grpc_message_bytes_max),
            (Some(":9"), 16 << 20)
        );
        assert_eq!(check("otlp:\notelarrow:").1.errors.len(), 1, "both have one port");
    }

    #[test]
    fn zipkin_has_its_keys_in_either_place() {
        let zipkin = |text| check(text).0.zipkin.unwrap();
        assert_eq!(zipkin("zipkin:").endpoint, "localhost:9411");
        let before = zipkin("zipkin: {endpoint: ':9', parse_string_tags: true}");
        assert_eq!((before.endpoint.as_str(), before.parse_string_tags), (":9", true));
        let since = "zipkin: {parse_string_tags: true, protocols: {http: {endpoint: ':9'}}}";
        let since = zipkin(since);
        assert_eq!((since.endpoint.as_str(), since.parse_string_tags), (":9", true));
    }

    #[test]
    fn endpoints_on_which_nothing_can_listen_are_named() {
        let warnings = |http: &str| {
            let text = format!("otlp: {{protocols: {{grpc: , http: {{endpoint: '{http}'}}}}}}");
            check(&text).1.warnings.join("\n")
        };
        for wrong in ["4318", "http://0.0.0.0:4318", "localhost", "0.0.0.0:4318/v1/traces"] {
            let found = warnings(wrong);
            assert!(found.contains("otlp http") && found.contains("HOST:PORT"), "{wrong}: {found}");
        }
        for taken in ["localhost:4317", "0.0.0.0:4317", ":4317", "[::]:4317"] {
            let found = warnings(taken);
            assert!(found.contains("otlp grpc and otlp http both"), "{taken}: {found}");
        }
        for right in ["0.0.0.0:4318", ":4318", "[::1]:4318", "other:4317"] {
            assert_eq!(warnings(right), "", "{right}");
        }
        let udp =
            "zipkin: {endpoint: ':9'}\njaeger: {protocols: {thrift_binary: {endpoint: ':9'}}}";
        let free = "otlp: {protocols: {grpc: {endpoint: ':0'}, http: {endpoint: ':0'}}}";
        assert!(check(udp).1.warnings.is_empty() && check(free).1.warnings.is_empty());
    }

    #[test]
    fn kafka_is_a_warning_and_unknown_receivers_and_keys_are_errors() {
        let (settings, findings) = check("kafka: {brokers: [a]}\notlp/a: {protocols: {http: }}");
        assert!(findings.warnings[0].starts_with("distributor.receivers.kafka: "), "{findings:?}");
        assert_eq!((settings.otlp.grpc_endpoint, findings.errors.len()), (None, 0));
        assert_eq!(
            check("oltp: {}").1.errors,
            ["distributor.receivers.oltp: unknown receiver, did you mean otlp?"]
        );
        for (text, errors) in [
            ("otlp: {protocols: {grpc: {endpont: a}}}", 1),
            ("otlp: {protocols: {http: {tls: {cert_file: a}}}}", 1),
            ("otlp: {protocols: {http: }}\notlp/b: {protocols: {http: }}", 1),
            ("zipkin:\nzipkin/b: {endpoint: ':9'}", 1),
            ("jaeger: {protocols: {thrift_udp: }}", 1),
        ] {
            assert_eq!(check(text).1.errors.len(), errors, "{text}");
        }
        let ignored = check("jaeger: {protocols: {grpc: {middlewares: {a: b}}}}").1;
        assert!(
            format!("{ignored:?}").contains("jaeger.protocols.grpc.middlewares"),
            "{ignored:?}"
        );
    }
}
