//! OTel-Arrow over gRPC.

use futures::{SinkExt, channel::mpsc};
use skein_proto::otel_arrow::{BatchArrowRecords, BatchStatus};
use tonic::{Request, Streaming};

use super::{otlp::*, *};
use crate::otel_arrow::tests::sender::{Form, Sender};

/// A stream of batches and its answers.
struct Client {
    sender: Sender,
    batches: mpsc::Sender<Bytes>,
    answers: Streaming<Bytes>,
}

impl Client {
    /// Opens a stream. `encoding` replaces the name of the compression, which is zstd.
    async fn open(fixture: &Fixture, org_id: &str, encoding: &'static str) -> Self {
        let renamed = connect(fixture.grpc).await.map_request(
            move |mut request: http::Request<tonic::body::Body>| {
                request
                    .headers_mut()
                    .insert("grpc-encoding", http::HeaderValue::from_static(encoding));
                request
            },
        );
        let mut grpc = tonic::client::Grpc::new(renamed).send_compressed(CompressionEncoding::Zstd);
        grpc.ready().await.unwrap();
        let (batches, received) = mpsc::channel(4);
        let mut request = Request::new(received);
        if !org_id.is_empty() {
            request.metadata_mut().insert("x-scope-orgid", org_id.parse().unwrap());
        }
        let path = http::uri::PathAndQuery::from_static(super::super::otel_arrow::PATH);
        let answers = grpc.streaming(request, path, RawCodec).await.unwrap().into_inner();
        let form = Form { has_dictionaries: true, ..Form::default() };
        Self { sender: Sender::new(form), batches, answers }
    }

    /// Returns the next batch, with `spans` spans.
    fn batch(&mut self, spans: u8) -> BatchArrowRecords {
        let span = |id| Span {
            trace_id: vec![1; 16],
            span_id: vec![id; 8],
            name: format!("span {id}"),
            ..Span::default()
        };
        let scope_spans =
            vec![ScopeSpans { spans: (1..=spans).map(span).collect(), ..ScopeSpans::default() }];
        self.sender.batch(&[ResourceSpans { scope_spans, ..ResourceSpans::default() }])
    }

    /// Sends a batch and returns the code and the text of its answer.
    async fn send(&mut self, batch: BatchArrowRecords) -> (i32, String) {
        self.batches.send(batch.encode_to_vec().into()).await.unwrap();
        let answer = self.answers.message().await.unwrap().unwrap();
        let BatchStatus { batch_id, status_code, status_message } =
            BatchStatus::decode(answer).unwrap();
        assert_eq!(batch_id, batch.batch_id);
        (status_code, status_message)
    }

    async fn end(&mut self) -> Result<Option<Bytes>, tonic::Status> {
        self.answers.message().await
    }
}

const OK: (i32, String) = (0, String::new());

fn kept(fixture: &Fixture) -> Vec<(String, u64)> {
    let spans = |record| Payload::of_record(record).unwrap().check().unwrap().spans;
    fixture.requests().into_iter().map(|(tenant, record)| (tenant, spans(record))).collect()
}

#[tokio::test]
async fn batches_are_answered_when_they_are_stored() {
    let fixture = serve(true).await;
    let mut client = Client::open(&fixture, "a", "zstdarrow5").await;
    let batch = client.batch(2);
    assert_eq!(client.send(batch).await, OK);
    // A batch can name another tenant than the stream. The batch after it has an empty header, so
    // it belongs to the tenant of the stream.
    let mut batch = client.batch(1);
    batch.headers = Bytes::from_static(b"\x40\x0dX-Scope-OrgID\x01b");
    assert_eq!(client.send(batch).await, OK);
    let mut batch = client.batch(3);
    batch.headers = Bytes::from_static(b"\x00\x0dx-scope-orgid\x00");
    assert_eq!(client.send(batch).await, OK);
    let expected = [("a", 2), ("b", 1), ("a", 3)].map(|(tenant, spans)| (tenant.to_owned(), spans));
    assert_eq!(kept(&fixture), expected);
    let metrics = &fixture.metrics;
    assert_eq!(metrics.accepted_spans("otelarrow/otelarrow_receiver", "grpc").get(), 6);
    client.batches.close_channel();
    assert!(client.end().await.unwrap().is_none());
}

#[tokio::test]
async fn refused_batches_leave_the_stream_open() {
    let fixture = serve(true).await;
    let mut client = Client::open(&fixture, "", "zstd").await;
    let batch = client.batch(1);
    assert_eq!(client.send(batch).await, (Code::Unauthenticated as i32, NO_TENANT.to_owned()));
    let mut batch = client.batch(1);
    batch.headers = Bytes::from_static(b"\x00\x0dx-scope-orgid\x01a");
    fixture.fail_next(Error::unavailable("no disk"));
    assert_eq!(client.send(batch.clone()).await, (Code::Unavailable as i32, "no disk".to_owned()));

    let limits = IngestionLimits {
        rate_limit_bytes: 0,
        burst_size_bytes: 20_000,
        ..IngestionLimits::default()
    };
    for (retry_info_enabled, expected) in
        [(true, Code::Unavailable), (false, Code::ResourceExhausted)]
    {
        let limits = IngestionLimits { retry_info_enabled, ..limits };
        let fixture = serve_with(OtlpSettings::default(), limits).await;
        let mut client = Client::open(&fixture, "", "zstd").await;
        let mut answer = OK;
        // Far fewer batches use up the burst.
        for _ in 0..100 {
            let batch = client.batch(1);
            answer = client.send(batch).await;
        }
        let (code, message) = answer;
        assert_eq!(code, expected as i32, "{message}");
        assert!(message.starts_with("RATE_LIMITED"), "{message}");
    }
}

#[tokio::test]
async fn a_batch_that_cannot_be_decoded_ends_the_stream_after_its_answer() {
    let fixture = serve(false).await;
    let mut client = Client::open(&fixture, "", "zstd").await;
    let batch = client.batch(1);
    assert_eq!(client.send(batch).await, OK);
    let mut batch = client.batch(1);
    batch.arrow_payloads[0].record = Bytes::from_static(b"\xff\xff\xff\xff\x04\0\0\0oops");
    let (code, message) = client.send(batch).await;
    assert_eq!(code, Code::InvalidArgument as i32);
    assert!(message.starts_with("SPANS: "), "{message}");
    let end = client.end().await.unwrap_err();
    assert_eq!((end.code(), end.message()), (Code::InvalidArgument, &message[..]));
    assert_eq!(kept(&fixture).len(), 1);
}

#[tokio::test]
async fn a_stream_ends_when_the_server_stops() {
    let mut fixture = serve(false).await;
    let mut client = Client::open(&fixture, "", "zstd").await;
    let batch = client.batch(1);
    assert_eq!(client.send(batch).await, OK);
    fixture.stop.take().unwrap().send(()).unwrap();
    assert_eq!(client.end().await.unwrap_err().code(), Code::Unavailable);
    drop(client);
    fixture.server.await.unwrap().unwrap();
}
