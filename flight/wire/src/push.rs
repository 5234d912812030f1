//! How a distributor sends spans to the ingesters that own their traces: the action `skein.push`.
//!
//! A message has the parts of many requests, because a distributor that serves many small requests
//! would otherwise make a call for each of them and each ingester. Each part has an answer of its
//! own.

use std::{sync::Arc, time::Duration};

use arrow_flight::{Action, flight_service_client::FlightServiceClient};
use async_trait::async_trait;
use bytes::Bytes;
use futures::future::join_all;
use prost::Message;
use skein_base::{
    error::{Error, ErrorKind, Result},
    tenant::TenantId,
};
use skein_spans::{
    payload::{Payload, RequestFacts},
    sink::{PushSummary, SpanMetrics, TraceSink},
};
use tokio::time::timeout;

use crate::{
    peers::{Peers, decode, peer_error, worker_url},
    status::{kind_of_name, name_of_kind},
};

/// The action that stores spans.
pub const PUSH: &str = "skein.push";
/// The largest message that both sides accept. A single request may be this large.
pub const PUSH_BYTES_MAX: usize = 256 << 20;

/// The ingester in a worker process. It holds one or more logs, and stores the spans that
/// distributors send.
#[async_trait]
pub trait LogHolder: TraceSink {
    /// Returns the ids of the logs whose live spans this process serves.
    fn logs(&self) -> Vec<String>;
}

/// Spans for one ingester.
#[derive(Clone, PartialEq, Message)]
pub struct PushRequest {
    /// The spans of one or more requests.
    #[prost(message, repeated, tag = "1")]
    pub parts: Vec<PushPart>,
}

/// Spans of one request.
#[derive(Clone, PartialEq, Message)]
pub struct PushPart {
    /// The tenant.
    #[prost(string, tag = "1")]
    pub tenant: String,
    /// The spans, in the form of a log record: an OTLP request or a table.
    #[prost(bytes = "bytes", tag = "2")]
    pub record: Bytes,
    /// Whether the metrics generator leaves these spans out.
    #[prost(bool, tag = "3")]
    pub without_metrics: bool,
    /// The result of the distributor's check of an OTLP request, so that the ingester need not
    /// repeat it.
    #[prost(message, optional, tag = "4")]
    pub check: Option<Check>,
}

/// The result of checking an OTLP request.
#[derive(Clone, Copy, PartialEq, Message)]
pub struct Check {
    /// The CRC-32 of the request. If the received bytes have the same one, they are those that were
    /// checked.
    #[prost(fixed32, tag = "1")]
    checksum: u32,
    #[prost(uint64, tag = "2")]
    spans: u64,
    #[prost(uint64, tag = "3")]
    trace_runs: u64,
    #[prost(bool, tag = "4")]
    repeats_trace_ids: bool,
}

impl PushPart {
    /// Makes a part with the spans of `payload`, and with the result of its check if it was
    /// checked.
    pub fn new(tenant: &TenantId, payload: &Payload, without_metrics: bool) -> Self {
        let record = match payload.record_pieces() {
            [whole] => whole.clone(),
            pieces => Bytes::from(pieces.concat()),
        };
        let check = match payload {
            Payload::Checked { facts, .. } => Some(Check {
                checksum: crc32fast::hash(&record),
                spans: facts.spans,
                trace_runs: facts.trace_runs,
                repeats_trace_ids: facts.repeats_trace_ids,
            }),
            _ => None,
        };
        Self { tenant: tenant.to_string(), record, without_metrics, check }
    }

    /// Returns the spans. Errors: `Data` if a table cannot be read.
    fn payload(self) -> Result<Payload> {
        match self.check {
            Some(Check { checksum, spans, trace_runs, repeats_trace_ids })
                if checksum == crc32fast::hash(&self.record) =>
            {
                let facts = RequestFacts { spans, trace_runs, repeats_trace_ids };
                Ok(Payload::Checked { request: self.record, facts })
            }
            _ => Payload::of_record(self.record),
        }
    }
}

#[derive(Clone, PartialEq, Message)]
struct PushAnswer {
    /// One answer per part, in their order.
    #[prost(message, repeated, tag = "1")]
    parts: Vec<PartAnswer>,
}

#[derive(Clone, PartialEq, Message)]
struct PartAnswer {
    /// The name of the kind of error. Empty if the spans were stored.
    #[prost(string, tag = "1")]
    error: String,
    /// The text of the error.
    #[prost(string, tag = "2")]
    message: String,
}

impl PartAnswer {
    fn new(stored: Result<PushSummary>) -> Self {
        let Err(error) = stored else { return Self::default() };
        Self { error: name_of_kind(error.kind()).to_owned(), message: error.to_string() }
    }

    fn stored(self) -> Result<()> {
        if self.error.is_empty() {
            return Ok(());
        }
        let kind = kind_of_name(&self.error).unwrap_or(ErrorKind::Unavailable);
        Err(Error::new(kind, self.message))
    }
}

/// Stores the parts of a message, all at the same time, and returns the encoded answer. Errors:
/// `Invalid` if the message cannot be read. The errors of parts are in the answer.
pub async fn store_parts(holder: &Arc<dyn LogHolder>, body: Bytes) -> Result<Bytes> {
    let request: PushRequest = decode(body)?;
    let store = |part: PushPart| async move {
        let tenant = TenantId::parse(&part.tenant)?;
        let metrics = if part.without_metrics { SpanMetrics::Skip } else { SpanMetrics::Generate };
        holder.push(&tenant, part.payload()?, metrics).await
    };
    let stored = join_all(request.parts.into_iter().map(store)).await;
    let answer = PushAnswer { parts: stored.into_iter().map(PartAnswer::new).collect() };
    Ok(answer.encode_to_vec().into())
}

/// Sends parts to the ingester at `worker`. Returns one result per part, in their order. Errors:
/// `Unavailable` if the ingester does not answer within `time_max`. Then nobody knows whether it
/// has the spans.
pub async fn send_parts(
    peers: &Peers,
    worker: &str,
    parts: Vec<PushPart>,
    time_max: Duration,
) -> Result<Vec<Result<()>>> {
    let count = parts.len();
    let mut client = FlightServiceClient::new(peers.channel(&worker_url(worker)?)?)
        .max_decoding_message_size(PUSH_BYTES_MAX)
        .max_encoding_message_size(PUSH_BYTES_MAX);
    let body = PushRequest { parts }.encode_to_vec().into();
    let sending = async {
        let answer = client.do_action(Action { r#type: PUSH.into(), body }).await;
        let failed = |status| peer_error(worker, &status);
        let answer = answer.map_err(failed)?.into_inner().message().await.map_err(failed)?;
        let answer: PushAnswer = decode(answer.map(|answer| answer.body).unwrap_or_default())?;
        if answer.parts.len() != count {
            return Err(Error::internal("an answer to another number of parts"));
        }
        Ok(answer.parts.into_iter().map(PartAnswer::stored).collect())
    };
    let sent = timeout(time_max, sending).await;
    let late = |_| Error::unavailable(format!("worker {worker}: no answer within {time_max:?}"));
    sent.map_err(late)?.map_err(|error| error.context("storing spans at an ingester"))
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn an_ingester_relies_only_on_the_check_of_the_bytes_that_it_has() {
        // A span with a trace id and a span id.
        let span = [&[0x0A, 16][..], &[1; 16], &[0x12, 8], &[2; 8]].concat();
        let mut request = span;
        for field in [0x12, 0x12, 0x0A] {
            request = [&[field, request.len() as u8][..], &request].concat();
        }
        let mut payload = Payload::Otlp(request.into());
        assert_eq!(payload.check().unwrap().spans, 1);
        let part = PushPart::new(&TenantId::single(), &payload, false);
        let received = part.clone().payload().unwrap();
        let Payload::Checked { request, facts } = received else { panic!("checked again") };
        assert_eq!((&request, facts.spans, facts.trace_runs), (&part.record, 1, 1));
        let record = Bytes::from([&part.record[..], &[0x0A, 0]].concat());
        let other = PushPart { record, ..part }.payload().unwrap();
        assert!(matches!(other, Payload::Otlp(_)), "these bytes were not checked");
    }
}
