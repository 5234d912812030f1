//! All receivers as one server. Every socket is bound before the first request is accepted, so the
//! process refuses to start if a port is taken. The receivers then run and stop together.

use std::{future::Future, net::SocketAddr, sync::Arc, time::Duration};

use futures::future::BoxFuture;
use skein_base::error::Result;
use tokio::sync::watch;

use super::{
    Receiver,
    jaeger::{JaegerServer, JaegerSettings},
    opencensus::{OpenCensusServer, OpenCensusSettings},
    otlp::{OtlpServer, OtlpSettings},
    serving,
    zipkin::{ZipkinServer, ZipkinSettings},
};
use crate::distributor::Distributor;

/// Settings of all receivers. By default, only OTLP is received.
#[derive(Debug, Clone, Default)]
pub struct ReceiverSettings {
    /// OTLP. The other receivers use the settings that are not specific to its ports too.
    pub otlp: OtlpSettings,
    /// Jaeger, by default none of its protocols.
    pub jaeger: JaegerSettings,
    /// Zipkin, if it is received.
    pub zipkin: Option<ZipkinSettings>,
    /// OpenCensus, if it is received.
    pub opencensus: Option<OpenCensusSettings>,
}

/// Receivers whose sockets are bound and that do not accept requests yet.
pub struct ReceiverServer {
    otlp: OtlpServer,
    jaeger: JaegerServer,
    zipkin: Option<ZipkinServer>,
    opencensus: Option<OpenCensusServer>,
    stop_timeout: Duration,
}

impl ReceiverServer {
    /// Binds all sockets. Errors: `Unavailable`, naming the endpoint, when one cannot be bound;
    /// `Invalid` for `cors` with impossible headers.
    pub async fn bind(settings: ReceiverSettings, distributor: Arc<Distributor>) -> Result<Self> {
        let ReceiverSettings { otlp, jaeger, zipkin, opencensus } = settings;
        let stop_timeout = otlp.stop_timeout;
        let receiver = Arc::new(Receiver::new(distributor.clone(), &otlp));
        Ok(Self {
            otlp: OtlpServer::bind(otlp, distributor).await?,
            jaeger: JaegerServer::bind(jaeger, receiver.clone()).await?,
            zipkin: match zipkin {
                Some(zipkin) => Some(ZipkinServer::bind(&zipkin, receiver.clone()).await?),
                None => None,
            },
            opencensus: match opencensus {
                Some(opencensus) => Some(OpenCensusServer::bind(&opencensus, receiver).await?),
                None => None,
            },
            stop_timeout,
        })
    }

    /// Returns the bound address of OTLP over gRPC.
    pub fn otlp_grpc_address(&self) -> Option<SocketAddr> {
        self.otlp.grpc_address()
    }

    /// Returns the bound address of OTLP over HTTP.
    pub fn otlp_http_address(&self) -> Option<SocketAddr> {
        self.otlp.http_address()
    }

    /// Returns whether OTLP over gRPC and OTLP over HTTP use TLS.
    pub fn otlp_has_tls(&self) -> (bool, bool) {
        self.otlp.has_tls()
    }

    /// Returns the name and the bound address of each receiver of another protocol.
    pub fn other_addresses(&self) -> Vec<(&'static str, SocketAddr)> {
        let zipkin = self.zipkin.iter().map(|zipkin| ("zipkin", zipkin.address()));
        let opencensus = self.opencensus.iter().map(|server| ("opencensus", server.address()));
        self.jaeger.addresses().chain(zipkin).chain(opencensus).collect()
    }

    /// Accepts requests until `stop` resolves. Returns when the requests under way are answered, at
    /// the latest after the stop timeout. Errors: `Unavailable` when a listener fails.
    pub async fn serve(self, stop: impl Future<Output = ()> + Send) -> Result<()> {
        let Self { otlp, jaeger, zipkin, opencensus, stop_timeout } = self;
        let (stopping, stopped) = watch::channel(false);
        let mut servers = jaeger.serve(&stopped);
        servers.extend(zipkin.map(|zipkin| zipkin.serve(stopped.clone())));
        servers.extend(opencensus.map(|opencensus| opencensus.serve(stopped.clone())));
        let otlp: BoxFuture<'_, Result<()>> = Box::pin(otlp.serve(serving::signal(stopped)));
        servers.push(otlp);
        serving::until_stopped(servers, stopping, stop, stop_timeout).await
    }
}

#[cfg(test)]
mod tests;
