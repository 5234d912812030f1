//! OTLP over gRPC.

use super::*;

#[tokio::test]
async fn grpc_bytes_arrive_as_they_were_sent() {
    for compression in [None, Some(CompressionEncoding::Gzip), Some(CompressionEncoding::Zstd)] {
        let fixture = serve(false).await;
        assert_eq!(
            fixture.export(request(), &["ignored"], compression).await.unwrap(),
            &[0x0A, 0][..]
        );
        assert_eq!(fixture.requests(), single(request()));
        assert_eq!(fixture.metrics.accepted_spans("otlp/otlp_receiver", "grpc").get(), 1);
    }
}

#[tokio::test]
async fn grpc_tenant_comes_from_metadata() {
    let fixture = serve(true).await;
    fixture.export(request(), &["a"], None).await.unwrap();
    assert_eq!(fixture.requests()[0].0, "a");
    let refused = |org_ids: &'static [&'static str]| {
        let fixture = &fixture;
        async move {
            let status = fixture.export(request(), org_ids, None).await.unwrap_err();
            (status.code(), status.message().to_string())
        }
    };
    assert_eq!(refused(&[]).await, (Code::Unauthenticated, NO_TENANT.into()));
    assert_eq!(
        refused(&["a", "b"]).await,
        (
            Code::Unauthenticated,
            "several org ids: the X-Scope-OrgID header must specify exactly one tenant".into()
        )
    );
    assert_eq!(refused(&["a/b"]).await.0, Code::InvalidArgument);
    assert_eq!(fixture.requests().len(), 1);
}

#[tokio::test]
async fn grpc_request_without_spans_succeeds_without_tenant() {
    let fixture = serve(true).await;
    fixture.export(Vec::new(), &[], None).await.unwrap();
    fixture
        .export(
            ExportTraceServiceRequest { resource_spans: vec![ResourceSpans::default()] }
                .encode_to_vec(),
            &[],
            None,
        )
        .await
        .unwrap();
    assert_eq!(fixture.requests(), []);
}

#[tokio::test]
async fn grpc_message_above_the_limit_is_exhausted_also_when_compressed() {
    let settings = OtlpSettings { grpc_message_bytes_max: 1000, ..OtlpSettings::default() };
    let fixture = serve_with(settings, IngestionLimits::default()).await;
    for compression in [None, Some(CompressionEncoding::Gzip), Some(CompressionEncoding::Zstd)] {
        let status =
            fixture.export(request_named(&"x".repeat(2000)), &[], compression).await.unwrap_err();
        assert_eq!(status.code(), Code::ResourceExhausted, "{status:?}");
        assert!(status.details().is_empty(), "no retry is promised");
    }
    fixture.export(request(), &[], None).await.unwrap();
}

#[tokio::test]
async fn grpc_default_limit_is_64_mebibytes() {
    let fixture = serve(false).await;
    fixture.export(request_named(&"x".repeat((64 << 20) - 100)), &[], None).await.unwrap();
    assert_eq!(
        fixture.export(request_named(&"x".repeat(64 << 20)), &[], None).await.unwrap_err().code(),
        Code::ResourceExhausted
    );
}

#[tokio::test]
async fn grpc_errors_carry_their_code() {
    let fixture = serve(false).await;
    assert_eq!(
        fixture.export(vec![0x0A, 9], &[], None).await.unwrap_err().code(),
        Code::InvalidArgument
    );
    for (error, code) in [
        (Error::invalid("trace ids must be 128 bit, received 8 bits"), Code::InvalidArgument),
        (Error::unavailable("write-ahead log: no space left on device"), Code::Unavailable),
    ] {
        let message = error.message().to_string();
        fixture.fail_next(error);
        let status = fixture.export(request(), &[], None).await.unwrap_err();
        assert_eq!((status.code(), status.message()), (code, message.as_str()));
    }
    assert_eq!(fixture.metrics.refused_spans("otlp/otlp_receiver", "grpc").get(), 2);
}

#[tokio::test]
async fn grpc_retry_info_comes_with_exhausted() {
    let fixture = serve(false).await;
    fixture.fail_next(Error::exhausted("slow down"));
    let status = fixture.export(request(), &[], None).await.unwrap_err();
    let details = RpcStatus::decode(status.details()).unwrap();
    assert_eq!(
        (status.code(), details.code, details.message.as_str()),
        (Code::ResourceExhausted, 8, "slow down")
    );
    assert_eq!(details.details[0].type_url, "type.googleapis.com/google.rpc.RetryInfo");
    let retry = RetryInfo::decode(&details.details[0].value[..]).unwrap();
    assert_eq!(retry.retry_delay, Some(prost_types::Duration { seconds: 5, nanos: 0 }));
}

#[tokio::test]
async fn grpc_unknown_method_is_unimplemented_and_says_why() {
    let fixture = serve(false).await;
    for (method, expected) in [
        (
            "/opentelemetry.proto.collector.metrics.v1.MetricsService/Export",
            "stores traces, not metrics; OTEL_METRICS_EXPORTER=none",
        ),
        (
            "/opentelemetry.proto.collector.logs.v1.LogsService/Export",
            "stores traces, not logs; OTEL_LOGS_EXPORTER=none",
        ),
        (
            "/opentelemetry.proto.experimental.arrow.v1.ArrowLogsService/ArrowLogs",
            "stores traces, not logs",
        ),
        ("/jaeger.api_v2.CollectorService/PostSpans", "this port takes OTLP traces"),
    ] {
        let mut grpc = tonic::client::Grpc::new(connect(fixture.grpc).await);
        grpc.ready().await.unwrap();
        let path = http::uri::PathAndQuery::from_static(method);
        let status =
            grpc.unary(tonic::Request::new(Bytes::new()), path, RawCodec).await.unwrap_err();
        assert_eq!(status.code(), Code::Unimplemented);
        assert!(status.message().contains(expected), "{status:?}");
    }
}

/// Sends a message and names `encoding` as its compression. Returns the gRPC status, its message,
/// and the compressions that the server says it accepts.
async fn export_encoded(
    fixture: &Fixture,
    encoding: &str,
    message: &[u8],
) -> (Code, String, String) {
    let frame = [&[1][..], &(message.len() as u32).to_be_bytes(), message].concat();
    let uri = format!(
        "http://{}/opentelemetry.proto.collector.trace.v1.TraceService/Export",
        fixture.grpc
    );
    let request = http::Request::post(uri)
        .header("content-type", "application/grpc")
        .header("te", "trailers")
        .header("grpc-encoding", encoding);
    let body = tonic::body::Body::new(http_body_util::Full::new(Bytes::from(frame)));
    let response = connect(fixture.grpc).await.oneshot(request.body(body).unwrap()).await.unwrap();
    let accepted = response.headers()["grpc-accept-encoding"].to_str().unwrap().to_owned();
    let mut headers = response.headers().clone();
    let body = http_body_util::BodyExt::collect(response.into_body()).await.unwrap();
    headers.extend(body.trailers().cloned().unwrap_or_default());
    let status = tonic::Status::from_header_map(&headers).unwrap();
    (status.code(), status.message().to_owned(), accepted)
}

/// The collector's exporter sends framed snappy under the name `snappy`. The C library of gRPC
/// sends zlib under the name `deflate`.
#[tokio::test]
async fn grpc_takes_every_compression_of_exporters() {
    let fixture = serve(false).await;
    let large = request_named(&"z".repeat(1 << 20));
    let zlib = |plain: &[u8]| {
        let mut encoder = flate2::write::ZlibEncoder::new(Vec::new(), Default::default());
        encoder.write_all(plain).unwrap();
        encoder.finish().unwrap()
    };
    let framed_snappy = |plain: &[u8]| {
        let mut encoder = snap::write::FrameEncoder::new(Vec::new());
        encoder.write_all(plain).unwrap();
        encoder.into_inner().unwrap()
    };
    for plain in [request(), large] {
        for (encoding, message) in [
            ("snappy", framed_snappy(&plain)),
            ("snappy", snap::raw::Encoder::new().compress_vec(&plain).unwrap()),
            ("deflate", zlib(&plain)),
            ("gzip", gzip(&plain)),
            ("zstd", zstd::encode_all(&plain[..], 1).unwrap()),
        ] {
            let (code, problem, accepted) = export_encoded(&fixture, encoding, &message).await;
            assert_eq!((code, problem.as_str()), (Code::Ok, ""), "{encoding}");
            assert!(accepted.split(',').any(|name| name == encoding), "{encoding} in {accepted}");
            assert_eq!(fixture.sink.requests.lock().pop().unwrap().1, plain, "{encoding}");
        }
    }
}

#[tokio::test]
async fn grpc_refuses_compressions_that_it_cannot_read_for_good() {
    let settings = OtlpSettings { grpc_message_bytes_max: 1000, ..OtlpSettings::default() };
    let fixture = serve_with(settings, IngestionLimits::default()).await;
    let (code, message, accepted) = export_encoded(&fixture, "br", b"").await;
    assert_eq!(
        (code, accepted.as_str()),
        (Code::Unimplemented, "identity,gzip,zstd,snappy,deflate,lz4")
    );
    assert!(
        message.starts_with("unsupported grpc-encoding: br, supported: gzip, zstd"),
        "{message}"
    );
    assert_eq!(export_encoded(&fixture, "snappy", b"not snappy").await.0, Code::InvalidArgument);
    let bomb = snap::raw::Encoder::new().compress_vec(&[0; 10_000]).unwrap();
    assert!(bomb.len() < 1000);
    for message in [bomb, vec![0; 2000]] {
        assert_eq!(export_encoded(&fixture, "snappy", &message).await.0, Code::ResourceExhausted);
    }
    assert_eq!(fixture.requests(), []);
}

#[tokio::test]
async fn grpc_message_is_read_however_it_is_cut_and_refused_if_it_is_malformed() {
    let fixture = serve(false).await;
    let send = async |bytes: &[u8], piece: usize| {
        let frame = |piece: &[u8]| hyper::body::Frame::data(Bytes::copy_from_slice(piece));
        let frames: Vec<Result<_>> = bytes.chunks(piece).map(frame).map(Ok).collect();
        let body = http_body_util::StreamBody::new(futures::stream::iter(frames));
        let path = "opentelemetry.proto.collector.trace.v1.TraceService/Export";
        let call = http::Request::post(format!("http://{}/{path}", fixture.grpc))
            .header("content-type", "application/grpc")
            .body(tonic::body::Body::new(body));
        let response = connect(fixture.grpc).await.oneshot(call.unwrap()).await.unwrap();
        tonic::Status::from_header_map(response.headers()).map_or(Code::Ok, |it| it.code())
    };
    let call = [&[0, 0, 0, 0, request().len() as u8][..], &request()].concat();
    for piece in [1, 4, 5, 6, call.len()] {
        assert_eq!(send(&call, piece).await, Code::Ok, "pieces of {piece}");
        assert_eq!(fixture.sink.requests.lock().pop().unwrap().1, request());
    }
    let flagged = |flag: u8| [&[flag][..], &call[1..]].concat();
    for malformed in [Vec::new(), call[..9].to_vec(), call.repeat(2), flagged(1), flagged(2)] {
        assert_eq!(send(&malformed, 1000).await, Code::InvalidArgument, "{malformed:?}");
    }
    assert_eq!(fixture.requests(), []);
}

#[tokio::test]
async fn a_request_whose_client_gives_up_is_counted() {
    let fixture = serve(false).await;
    let _held = fixture.sink.gate.acquire().await.unwrap();
    let until = async |holds: &dyn Fn() -> bool| {
        while !holds() {
            tokio::task::yield_now().await;
        }
    };
    let is_in_flight = || fixture.metrics.inflight_bytes.get() > 0;
    tokio::select! {
        answer = fixture.export(request(), &[], None) => panic!("{answer:?}"),
        () = until(&is_in_flight) => {}
    }
    let cancelled = fixture.metrics.refused_requests.of(Reason::Cancelled);
    until(&|| cancelled.get() == 1).await;
}
