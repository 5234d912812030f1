//! `/api/conversations`: the most expensive conversations with language models. `/api/conversation`:
//! one of them from start to end.

use std::sync::Arc;

use axum::{Extension, extract::State, http::HeaderValue, response::Response};
use serde::Serialize;
use skein_base::error::{Error, Result};
use skein_engine::sql::WARNING_KEY;
use skein_net::tenant::Tenants;

use super::{HttpError, format, params::Params};
use crate::{Frontend, conversations::Reader, service::only_tenant, window::Times};

pub(super) const LIST_PARAMETERS: &[&str] = &["start", "end", "since", "limit"];
pub(super) const PARAMETERS: &[&str] = &["id", "start", "end", "since", "max_characters"];

const DEFAULT_LIMIT: usize = 20;
const LIMIT_MAX: usize = 1000;
/// The length of the time range of a list without a start.
const DEFAULT_NANOS: u64 = 3600 * 1_000_000_000;

pub(super) async fn list(
    State(frontend): State<Arc<Frontend>>,
    Extension(tenants): Extension<Tenants>,
    params: Params,
) -> Result<Response, HttpError> {
    let tenant = only_tenant(&tenants, "a list of conversations")?;
    let limit = match params.number("limit")? as usize {
        0 => DEFAULT_LIMIT,
        limit @ 1..=LIMIT_MAX => limit,
        _ => {
            let reason = format!("invalid limit: must be from 1 to {LIMIT_MAX}");
            return Err(Error::invalid(reason).into());
        }
    };
    let now = frontend.clock.now_unix_nano();
    let (start, end) = bounds(&params, now)?;
    let start = start.unwrap_or(end.unwrap_or(now).saturating_sub(DEFAULT_NANOS));
    let _slot = frontend.queue.admit(&tenants.name()).await?;
    let mut reader = Reader::new(&frontend, tenant, Some(start), end);
    let conversations = reader.most_expensive(limit).await?;
    Ok(response(&frontend, &conversations, reader.warning.as_deref())?)
}

pub(super) async fn one(
    State(frontend): State<Arc<Frontend>>,
    Extension(tenants): Extension<Tenants>,
    params: Params,
) -> Result<Response, HttpError> {
    let tenant = only_tenant(&tenants, "a conversation")?;
    let id = params.get("id").ok_or_else(|| {
        Error::invalid("id is missing: pass a conversation id, or the id of one of its traces")
    })?;
    let characters_max = match params.number("max_characters")? {
        0 => usize::MAX,
        characters => characters as usize,
    };
    let (start, end) = bounds(&params, frontend.clock.now_unix_nano())?;
    let _slot = frontend.queue.admit(&tenants.name()).await?;
    let mut reader = Reader::new(&frontend, tenant, start, end);
    let conversation = reader.conversation(id, characters_max).await?;
    Ok(response(&frontend, &conversation, reader.warning.as_deref())?)
}

/// Returns the start and the end that the request gives, in Unix nanoseconds. Errors: `Invalid`.
fn bounds(params: &Params, now_unix_nano: u64) -> Result<(Option<u64>, Option<u64>)> {
    match params.times(now_unix_nano)? {
        Times { since: Some(length), .. } => {
            let nanos = u64::try_from(length.as_nanos()).unwrap_or(u64::MAX);
            Ok((Some(now_unix_nano.saturating_sub(nanos)), None))
        }
        Times { start: Some(start), end: Some(end), .. } if start > end => {
            Err(Error::invalid("start must be before end"))
        }
        Times { start, end, .. } => Ok((start, end)),
    }
}

fn response(
    frontend: &Frontend,
    answer: &impl Serialize,
    warning: Option<&str>,
) -> Result<Response> {
    let mut response = format::serialized(frontend, format::JSON, answer)?;
    if let Some(warning) = warning.and_then(|text| HeaderValue::from_str(text).ok()) {
        response.headers_mut().append(WARNING_KEY, warning);
    }
    Ok(response)
}
