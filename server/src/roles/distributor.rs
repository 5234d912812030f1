//! The distributor: the receivers, the limits, and the connection to the ingester.

use std::{path::Path, sync::Arc};

use skein_base::error::Result;
use skein_ingest::{
    distributor::{Distributor, DistributorSettings, monotonic_clock},
    metrics::Metrics,
    receivers::{
        all::{ReceiverServer, ReceiverSettings},
        jaeger::JaegerSettings,
        tables::TableReceiver,
    },
};
use skein_query::writer::SpanWriter;
use skein_spans::sink::TraceSink;

use crate::process::{ProcessContext, memory::MemoryBudgets};

/// Binds the receivers, which pass their spans to `sink`. Also creates the receiver for tables from
/// the frontend. The receivers accept nothing before they are served.
pub(crate) async fn open(
    shared: &ProcessContext,
    mut receivers: ReceiverSettings,
    sink: Arc<dyn TraceSink>,
    metrics: Arc<Metrics>,
) -> Result<(ReceiverServer, Arc<dyn SpanWriter>)> {
    let settings = &shared.settings;
    receivers.otlp.stop_timeout = settings.server.graceful_shutdown_timeout;
    receivers.otlp.access = shared.access.clone();
    receivers.otlp.readiness = shared.readiness.clone();
    receivers.otlp.allows_plaintext = settings.server.tls_allow_plaintext;
    receivers.otlp.allowed_hosts = settings.server.allowed_hosts.clone();
    if is_in_container() {
        unreachable_from_outside(&receivers).iter().for_each(|warning| tracing::warn!("{warning}"));
    }
    let JaegerSettings { thrift_compact, thrift_binary, .. } = &receivers.jaeger;
    if settings.multitenancy_enabled && (thrift_compact.is_some() || thrift_binary.is_some()) {
        tracing::warn!(
            "spans of Jaeger over UDP are dropped: their packets cannot name a tenant, and multitenancy is enabled"
        );
    }
    let (section, defaults) = (&settings.distributor, DistributorSettings::default());
    let half = MemoryBudgets::of(settings).requests_bytes / 2;
    let mut log_received = section.log_received_spans;
    log_received.enabled |= section.log_received_traces;
    let behaviour = DistributorSettings {
        arriving_bytes_max: half,
        inflight_bytes_max: half.min(defaults.inflight_bytes_max as u64) as usize,
        retry_after_on_resource_exhausted: section.retry_after_on_resource_exhausted,
        log_received,
        log_discarded: section.log_discarded_spans,
        ..defaults
    };
    let sink = match &shared.usage {
        Some(tracker) => tracker.before(sink),
        None => sink,
    };
    let distributor = Arc::new(Distributor::new(
        sink,
        shared.overrides.clone(),
        metrics,
        behaviour,
        monotonic_clock(),
    ));
    let tables = Arc::new(TableReceiver::new(distributor.clone()));
    Ok((ReceiverServer::bind(receivers, distributor).await?, tables))
}

/// Returns true if this process runs in a container. Docker and Podman create a file, and
/// Kubernetes, Podman and systemd-nspawn set a variable.
fn is_in_container() -> bool {
    let has_file =
        ["/.dockerenv", "/run/.containerenv"].iter().any(|file| Path::new(file).exists());
    has_file
        || ["KUBERNETES_SERVICE_HOST", "container"]
            .iter()
            .any(|variable| std::env::var_os(variable).is_some())
}

/// Returns a warning for each receiver with the default endpoint, which is on localhost. In a
/// container nobody outside can reach it, and clients only see refused connections.
fn unreachable_from_outside(settings: &ReceiverSettings) -> Vec<String> {
    let ReceiverSettings { otlp, jaeger, zipkin, opencensus } = settings;
    let endpoints = [
        ("otlp.protocols.grpc", otlp.grpc_endpoint.as_ref(), "localhost:4317"),
        ("otlp.protocols.http", otlp.http_endpoint.as_ref(), "localhost:4318"),
        ("jaeger.protocols.grpc", jaeger.grpc.as_ref().map(|g| &g.endpoint), "localhost:14250"),
        (
            "jaeger.protocols.thrift_http",
            jaeger.thrift_http.as_ref().map(|http| &http.endpoint),
            "localhost:14268",
        ),
        (
            "jaeger.protocols.thrift_compact",
            jaeger.thrift_compact.as_ref().map(|agent| &agent.endpoint),
            "localhost:6831",
        ),
        (
            "jaeger.protocols.thrift_binary",
            jaeger.thrift_binary.as_ref().map(|agent| &agent.endpoint),
            "localhost:6832",
        ),
        ("zipkin", zipkin.as_ref().map(|zipkin| &zipkin.endpoint), "localhost:9411"),
        ("opencensus", opencensus.as_ref().map(|census| &census.endpoint), "localhost:55678"),
    ];
    let on_localhost = endpoints.into_iter().filter_map(|(receiver, endpoint, default)| {
        let endpoint = endpoint.filter(|endpoint| *endpoint == default)?;
        let everywhere = endpoint.replace("localhost", "0.0.0.0");
        Some(format!(
            "the receiver {receiver} listens on {endpoint}, which nothing outside of this container reaches; to listen on all addresses, set \
             distributor.receivers.{receiver}.endpoint to {everywhere}"
        ))
    });
    on_localhost.collect()
}

#[cfg(test)]
mod tests {
    use skein_ingest::receivers::otlp::OtlpSettings;

    use super::*;

    #[test]
    fn receivers_without_an_endpoint_are_named_with_one_that_works() {
        let warnings = |grpc: Option<&str>, http: Option<&str>| -> Vec<String> {
            let otlp = OtlpSettings {
                grpc_endpoint: grpc.map(Into::into),
                http_endpoint: http.map(Into::into),
                ..OtlpSettings::default()
            };
            unreachable_from_outside(&ReceiverSettings { otlp, ..ReceiverSettings::default() })
        };
        let both = warnings(Some("localhost:4317"), Some("localhost:4318"));
        let expected = ["grpc.endpoint to 0.0.0.0:4317", "http.endpoint to 0.0.0.0:4318"];
        assert_eq!(both.len(), expected.len());
        for (warning, expected) in both.iter().zip(expected) {
            let set = format!("set distributor.receivers.otlp.protocols.{expected}");
            assert!(warning.ends_with(&set), "{warning}");
        }
        assert_eq!(warnings(Some("0.0.0.0:4317"), None), [""; 0]);
        assert_eq!(warnings(Some(":4317"), Some("127.0.0.1:0")), [""; 0]);
    }

    #[test]
    fn the_default_endpoints_of_all_receivers_are_known() {
        let settings = ReceiverSettings {
            jaeger: JaegerSettings {
                grpc: Some(Default::default()),
                thrift_http: Some(Default::default()),
                ..Default::default()
            },
            zipkin: Some(Default::default()),
            opencensus: Some(Default::default()),
            ..ReceiverSettings::default()
        };
        assert_eq!(unreachable_from_outside(&settings).len(), 6);
    }
}
