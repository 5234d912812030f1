//! `/ready`, `/flush`, `/shutdown`, `/ingester/shutdown`: for the operators of the process.

use std::sync::Arc;

use axum::{
    extract::State,
    http::{Extensions, StatusCode},
    response::{IntoResponse, Response},
};
use skein_base::{error::Error, tenant::TenantId};
use skein_net::access::log_flush;

use super::{HttpError, params::Params};
use crate::Frontend;

pub(super) async fn ready(State(frontend): State<Arc<Frontend>>) -> Response {
    match frontend.operations.readiness() {
        Ok(()) => "ready\n".into_response(),
        Err(reason) => (StatusCode::SERVICE_UNAVAILABLE, reason).into_response(),
    }
}

pub(super) async fn flush(
    State(frontend): State<Arc<Frontend>>,
    extensions: Extensions,
    params: Params,
) -> Result<StatusCode, HttpError> {
    let tenant = params.get("tenant").map(TenantId::parse).transpose()?;
    let indexes = match params.get("settle") {
        None | Some("false" | "0") => false,
        Some("true" | "1") => true,
        Some(other) => {
            return Err(
                Error::invalid(format!("settle must be true or false, not {other:?}")).into()
            );
        }
    };
    log_flush(&extensions, tenant.as_ref());
    frontend.operations.flush(tenant.clone()).await?;
    if indexes {
        frontend.operations.run_indexing(tenant).await?;
    }
    Ok(StatusCode::NO_CONTENT)
}

pub(super) async fn shutdown(State(frontend): State<Arc<Frontend>>) -> &'static str {
    frontend.operations.shutdown();
    "shutdown job acknowledged"
}
