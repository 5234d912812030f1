//! The standard gRPC health service. It follows `/ready`.

use std::{sync::Arc, time::Duration};

use futures::{
    StreamExt,
    stream::{self, BoxStream},
};
use skein_proto::tempo::streaming_querier_server::SERVICE_NAME;
use tonic::{Request, Response, Status};
use tonic_health::pb::{
    HealthCheckRequest, HealthCheckResponse, health_check_response::ServingStatus,
    health_server::Health,
};

use crate::operations::Operations;

/// How often a watch checks for a change.
const WATCH_PERIOD: Duration = Duration::from_millis(500);

#[derive(Clone)]
pub(super) struct ProcessHealth(pub(super) Arc<dyn Operations>);

impl ProcessHealth {
    /// Returns the status of a service. The empty name means the whole process.
    fn status(&self, service: &str) -> Result<HealthCheckResponse, Status> {
        if !["", SERVICE_NAME].contains(&service) {
            return Err(Status::not_found("service not registered"));
        }
        let is_ready = self.0.readiness().is_ok();
        let status = if is_ready { ServingStatus::Serving } else { ServingStatus::NotServing };
        Ok(HealthCheckResponse { status: status.into() })
    }
}

#[async_trait::async_trait]
impl Health for ProcessHealth {
    type WatchStream = BoxStream<'static, Result<HealthCheckResponse, Status>>;

    async fn check(
        &self,
        request: Request<HealthCheckRequest>,
    ) -> Result<Response<HealthCheckResponse>, Status> {
        self.status(&request.get_ref().service).map(Response::new)
    }

    async fn watch(
        &self,
        request: Request<HealthCheckRequest>,
    ) -> Result<Response<Self::WatchStream>, Status> {
        let Ok(first) = self.status(&request.get_ref().service) else {
            // Unlike `Check`, the protocol keeps this call open, as the service might appear later.
            let unknown = HealthCheckResponse { status: ServingStatus::ServiceUnknown.into() };
            let responses = stream::iter([unknown]).chain(stream::pending());
            return Ok(Response::new(responses.map(Ok).boxed()));
        };
        let changes = stream::unfold((self.clone(), first), |(health, last)| async move {
            loop {
                tokio::time::sleep(WATCH_PERIOD).await;
                let status = health.status("").ok()?;
                if status != last {
                    return Some((status, (health, status)));
                }
            }
        });
        Ok(Response::new(stream::iter([first]).chain(changes).map(Ok).boxed()))
    }
}
