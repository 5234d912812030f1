//! `/api/requests`: the conditions that select the requests of services in a time range.

use std::sync::Arc;

use axum::{Extension, extract::State, response::Response};
use skein_base::error::Error;
use skein_net::tenant::Tenants;

use super::{HttpError, format, params::Params};
use crate::{
    Frontend,
    requests::{Requests, unmarked_services},
    service::only_tenant,
};

pub(super) const PARAMETERS: &[&str] = &["start", "end", "service"];

pub(super) async fn conditions(
    State(frontend): State<Arc<Frontend>>,
    Extension(tenants): Extension<Tenants>,
    params: Params,
) -> Result<Response, HttpError> {
    let tenant = only_tenant(&tenants, "the definition of requests")?;
    let times = params.times(frontend.clock.now_unix_nano())?;
    // A start of 0 is read as a missing one.
    let start = times.start.unwrap_or(0);
    let Some(end) = times.end.filter(|&end| end > start) else {
        return Err(Error::invalid("end is required, and must be after start").into());
    };
    let _slot = frontend.queue.admit(&tenants.name()).await?;
    let unmarked = unmarked_services(&frontend, tenant, start, end).await?;
    let requests = Requests::new(&unmarked, params.get("service"));
    Ok(format::serialized(&frontend, format::JSON, &requests)?)
}
