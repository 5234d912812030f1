//! Jaeger over gRPC: `jaeger.api_v2.CollectorService/PostSpans`.

use std::sync::Arc;

use bytes::Bytes;
use futures::future::BoxFuture;
use tonic::{body::Body, codegen::http};

use super::{
    super::{
        Receiver,
        grpc::{self, Answer},
    },
    RECEIVER,
};
use crate::{
    distributor::Source,
    foreign::{jaeger::protobuf, request::RequestBuilder},
};

const SOURCE: Source = Source { receiver: RECEIVER, transport: "grpc" };

/// The path of the only method.
const POST_SPANS: &str = "/jaeger.api_v2.CollectorService/PostSpans";

const WHAT_IT_TAKES: &str = "this port accepts Jaeger spans over gRPC (CollectorService/PostSpans)";

/// Jaeger's `CollectorService`.
#[derive(Clone)]
pub(super) struct JaegerGrpc {
    receiver: Arc<Receiver>,
    message_bytes_max: usize,
}

impl JaegerGrpc {
    /// Makes a service that takes messages of up to `message_bytes_max` bytes, uncompressed.
    pub(super) fn new(receiver: Arc<Receiver>, message_bytes_max: usize) -> Self {
        Self { receiver, message_bytes_max }
    }
}

impl Answer for JaegerGrpc {
    fn answer(self, request: http::Request<Body>) -> BoxFuture<'static, http::Response<Body>> {
        let Self { receiver, message_bytes_max } = self;
        Box::pin(async move {
            if request.uri().path() == POST_SPANS {
                let receiver = &*receiver;
                let post = move |head: http::request::Parts, message: Bytes| async move {
                    let mut builder = RequestBuilder::default();
                    protobuf::read(&message, &mut builder);
                    let received = receiver.receive_mapped(SOURCE, &head.headers, builder.build());
                    received.await.map(|()| Bytes::new())
                };
                return grpc::unary(receiver, request, message_bytes_max, post).await;
            }
            grpc::refuse_other_call(&receiver, request, WHAT_IT_TAKES, message_bytes_max).await
        })
    }
}
