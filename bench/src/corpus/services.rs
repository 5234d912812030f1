//! Invents how a service runs: its language, its libraries and its pods.

use std::rc::Rc;

use rand::{RngExt, rngs::StdRng};
use skein_proto::otlp::{common::v1::InstrumentationScope, resource::v1::Resource};

use super::{
    templates::Role,
    values::{int, one_of, text},
};

/// The scopes of each language, in the order of [`scope_of`].
#[rustfmt::skip]
const LANGUAGES: [(&str, [&str; 6]); 6] = [
    ("java", [
        "io.opentelemetry.tomcat-10.0", "io.opentelemetry.java-http-client",
        "io.opentelemetry.grpc-1.6", "io.opentelemetry.jdbc",
        "io.opentelemetry.kafka-clients-0.11", "io.opentelemetry.spring-data-1.8",
    ]),
    ("go", [
        "go.opentelemetry.io/contrib/instrumentation/net/http/otelhttp",
        "go.opentelemetry.io/contrib/instrumentation/net/http/otelhttp",
        "go.opentelemetry.io/contrib/instrumentation/google.golang.org/grpc/otelgrpc",
        "go.nhat.io/otelsql", "otelsarama", "app",
    ]),
    ("python", [
        "opentelemetry.instrumentation.flask", "opentelemetry.instrumentation.requests",
        "opentelemetry.instrumentation.grpc", "opentelemetry.instrumentation.sqlalchemy",
        "opentelemetry.instrumentation.kafka", "app",
    ]),
    ("nodejs", [
        "@opentelemetry/instrumentation-http", "@opentelemetry/instrumentation-http",
        "@opentelemetry/instrumentation-grpc", "@opentelemetry/instrumentation-mysql2",
        "@opentelemetry/instrumentation-kafkajs", "app",
    ]),
    ("dotnet", [
        "Microsoft.AspNetCore", "System.Net.Http", "OpenTelemetry.Instrumentation.GrpcNetClient",
        "OpenTelemetry.Instrumentation.SqlClient", "Confluent.Kafka", "app",
    ]),
    ("cpp", ["otel-cpp"; 6]),
];

/// Returns the position in [`Pod::scopes`] of the library that makes spans of this role.
pub(super) fn scope_of(role: &Role) -> usize {
    match role {
        Role::HttpServer { .. } => 0,
        Role::HttpClient { .. } => 1,
        Role::Rpc { .. } => 2,
        Role::Database { .. } => 3,
        Role::Messaging => 4,
        Role::Internal => 5,
    }
}

/// A process of a service.
pub(super) struct Pod {
    pub(super) uid: u128,
    pub(super) resource: Resource,
    pub(super) scopes: [InstrumentationScope; 6],
}

pub(super) struct Service {
    name: String,
    language: &'static str,
    version: [u32; 3],
    scopes: [InstrumentationScope; 6],
    replicas: usize,
    pub(super) pods: Vec<Rc<Pod>>,
}

impl Service {
    pub(super) fn new(name: &str, random: &mut StdRng) -> Self {
        let (language, scopes) = *one_of(&LANGUAGES, random);
        let mut service = Self {
            name: name.to_owned(),
            language,
            version: [1, random.random_range(0..40), random.random_range(0..10)],
            scopes: scopes.map(|name| InstrumentationScope {
                name: name.to_owned(),
                version: format!("2.{}.0", random.random_range(0..20)),
                ..InstrumentationScope::default()
            }),
            replicas: *one_of(&[1, 2, 3, 3, 4, 6, 8], random),
            pods: Vec::new(),
        };
        service.deploy(random);
        service
    }

    /// Replaces all pods by those of the next version.
    pub(super) fn deploy(&mut self, random: &mut StdRng) {
        self.version[2] += 1;
        let replica_set = random.random::<u64>() >> 24;
        self.pods = (0..self.replicas).map(|_| Rc::new(self.pod(replica_set, random))).collect();
    }

    fn pod(&self, replica_set: u64, random: &mut StdRng) -> Pod {
        let ending: String =
            (0..5).map(|_| char::from(*one_of(b"bcdfghjklmnpqrstvwxz2456789", random))).collect();
        let name = format!("{}-{replica_set:010x}-{ending}", self.name);
        let [uid, instance, high, low]: [u128; 4] = random.random();
        let (subnet, host) = (random.random_range(0..4), random.random_range(0..16));
        let [major, minor, patch] = self.version;
        let attributes = vec![
            text("service.name", &self.name),
            text("service.version", format!("{major}.{minor}.{patch}")),
            text("service.namespace", if self.name.starts_with("ci-") { "ci" } else { "shop" }),
            text("service.instance.id", format!("{instance:032x}")),
            text("k8s.pod.name", &name),
            text("k8s.deployment.name", &self.name),
            text("k8s.namespace.name", "prod"),
            text("k8s.node.name", format!("ip-10-0-{subnet}-{host}.eu-west-1.compute.internal")),
            text("k8s.pod.uid", format!("{uid:032x}")),
            text("container.id", format!("{high:032x}{low:032x}")),
            text("host.name", &name),
            text("cloud.region", "eu-west-1"),
            text(
                "cloud.availability_zone",
                format!("eu-west-1{}", one_of(&["a", "b", "c"], random)),
            ),
            text("deployment.environment", "production"),
            int("process.pid", random.random_range(1..400)),
            text("telemetry.sdk.language", self.language),
            text("telemetry.sdk.name", "opentelemetry"),
            text("telemetry.sdk.version", format!("1.{}.0", random.random_range(25..45))),
        ];
        Pod {
            uid,
            resource: Resource { attributes, ..Resource::default() },
            scopes: self.scopes.clone(),
        }
    }
}
