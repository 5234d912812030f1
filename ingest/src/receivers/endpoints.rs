//! The ports and the path that accept traces, and the answers to requests that came to a wrong one.
//! The answers say where traces go, because exporters write them into their log.

use axum::http::{HeaderValue, Response, StatusCode, header};
use bytes::Buf;
use http_body_util::{BodyExt, Limited};
use hyper::ext::ReasonPhrase;

/// The environment variable whose address exporters use unchanged, with its path.
const ENDPOINT_VARIABLE: &str = "OTEL_EXPORTER_OTLP_TRACES_ENDPOINT";

/// The longest text in a status line.
const REASON_BYTES_MAX: usize = 500;

/// The signals of OpenTelemetry that are not stored, each with the setting that stops an
/// application from sending it.
const OTHER_SIGNALS: [(&str, &str); 3] = [
    ("metrics", "OTEL_METRICS_EXPORTER=none stops an application from sending metrics"),
    (
        "logs",
        "OTEL_LOGS_EXPORTER=none stops an application from sending logs. To store OTLP log records as \
         events of their spans, set the override ingestion.log_events.enabled",
    ),
    ("profiles", "disable the profiles exporter"),
];

/// The ports and the path that accept traces.
#[derive(Debug, Clone)]
pub struct Endpoints {
    /// The port of OTLP over gRPC, if it is received.
    pub grpc_port: Option<u16>,
    /// The port of OTLP over HTTP, if it is received.
    pub http_port: Option<u16>,
    /// The path for traces on the HTTP port.
    pub http_path: String,
    /// The path for logs on the HTTP port.
    pub http_logs_path: String,
    /// `https` if the HTTP port speaks TLS, otherwise `http`.
    pub http_scheme: &'static str,
}

impl Endpoints {
    /// Returns the answer to an HTTP request for another path of the HTTP port.
    pub fn answer_on_other_path(&self, path: &str) -> String {
        let Self { http_path, .. } = self;
        match other_signal(path) {
            Some(sentence) => format!("{sentence}. Traces go to POST {http_path}"),
            None => format!("traces go to POST {http_path}{}", self.http_variable()),
        }
    }

    /// Returns the answer to a gRPC call of another method on the gRPC port.
    pub fn answer_on_other_method(&self, path: &str) -> String {
        other_signal(path).unwrap_or_else(|| {
            format!(
                "unknown method {path}; this port takes OTLP traces (TraceService/Export) and \
                 OTel-Arrow traces (ArrowTracesService/ArrowTraces)"
            )
        })
    }

    /// Returns the answer to an HTTP request that came to the gRPC port.
    pub fn answer_to_http_on_grpc_port(&self) -> String {
        match self.http_port {
            Some(port) => format!("this port takes OTLP over gRPC; OTLP over HTTP goes to port {port}{}", self.http_variable()),
            None => "this port takes OTLP over gRPC; OTLP over HTTP is disabled (distributor.receivers.otlp.protocols.http)".to_owned(),
        }
    }

    /// Returns the answer to a gRPC call that came to the HTTP port.
    pub fn answer_to_grpc_on_http_port(&self) -> String {
        match self.grpc_port {
            Some(port) => format!("this port takes OTLP over HTTP; OTLP over gRPC goes to port {port}"),
            None => "this port takes OTLP over HTTP; OTLP over gRPC is disabled (distributor.receivers.otlp.protocols.grpc)".to_owned(),
        }
    }

    fn http_variable(&self) -> String {
        let port = self.http_port.unwrap_or_default();
        let Self { http_scheme, http_path, .. } = self;
        format!(", for example with {ENDPOINT_VARIABLE}={http_scheme}://HOST:{port}{http_path}")
    }
}

/// Returns the answer for a path that belongs to another signal than traces, or None.
fn other_signal(path: &str) -> Option<String> {
    let (signal, hint) =
        OTHER_SIGNALS.into_iter().find(|(signal, _)| path.to_ascii_lowercase().contains(signal))?;
    Some(format!("this server stores traces, not {signal}; {hint}"))
}

/// Returns a refusal in plain text, in the form that the collector's receiver uses.
pub(super) fn refusal(status: StatusCode, sentence: &str) -> Response<String> {
    let mut response =
        with_reason(Response::new(format!("{} {sentence}", status.as_u16())), sentence);
    *response.status_mut() = status;
    response.headers_mut().insert(header::CONTENT_TYPE, HeaderValue::from_static("text/plain"));
    response
}

/// Puts `reason` into the status line of HTTP/1, in place of words such as "Not Found". Some
/// exporters write only this line into their log.
pub(super) fn with_reason<B>(mut response: Response<B>, reason: &str) -> Response<B> {
    // An error may quote text of the client that is too long, in another alphabet, or has line
    // breaks, which the conversion refuses.
    if reason.len() <= REASON_BYTES_MAX
        && reason.is_ascii()
        && let Ok(reason) = ReasonPhrase::try_from(reason.as_bytes())
    {
        response.extensions_mut().insert(reason);
    }
    response
}

/// Reads the body of a request that is refused, up to `bytes_max`. An HTTP/1 client that still
/// writes when the connection closes may never see the answer.
pub(super) async fn drain<B>(body: B, bytes_max: usize)
where
    B: axum::body::HttpBody,
    B::Data: Buf,
    B::Error: Into<axum::BoxError>,
{
    let mut body = std::pin::pin!(Limited::new(body, bytes_max));
    while let Some(Ok(_)) = body.frame().await {}
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_sentence_says_where_traces_go() {
        let endpoints = Endpoints {
            grpc_port: Some(4317),
            http_port: Some(4318),
            http_path: "/v1/traces".into(),
            http_logs_path: "/v1/logs".into(),
            http_scheme: "http",
        };
        let variable = "OTEL_EXPORTER_OTLP_TRACES_ENDPOINT=http://HOST:4318/v1/traces";
        assert_eq!(
            endpoints.answer_on_other_path("/"),
            format!("traces go to POST /v1/traces, for example with {variable}")
        );
        assert_eq!(
            endpoints.answer_on_other_path("/v1/metrics"),
            "this server stores traces, not metrics; OTEL_METRICS_EXPORTER=none stops an application from sending metrics. Traces go to POST /v1/traces"
        );
        assert!(
            endpoints
                .answer_on_other_method("/opentelemetry.proto.collector.logs.v1.LogsService/Export")
                .contains("OTEL_LOGS_EXPORTER=none")
        );
        assert!(endpoints.answer_on_other_method("/a.B/C").starts_with("unknown method /a.B/C"));
        assert!(endpoints.answer_to_http_on_grpc_port().ends_with(variable));
        assert!(endpoints.answer_to_grpc_on_http_port().ends_with("goes to port 4317"));
    }

    #[test]
    fn a_receiver_that_is_off_is_named() {
        let endpoints = Endpoints {
            grpc_port: None,
            http_port: None,
            http_path: "/v1/traces".into(),
            http_logs_path: "/v1/logs".into(),
            http_scheme: "http",
        };
        assert!(
            endpoints
                .answer_to_http_on_grpc_port()
                .contains("distributor.receivers.otlp.protocols.http")
        );
        assert!(
            endpoints
                .answer_to_grpc_on_http_port()
                .contains("distributor.receivers.otlp.protocols.grpc")
        );
    }
}
