//! `/api/traceql/rewrite`: derives other queries from a query, so that no client edits its text. No
//! span is read. `/api/traceql/typed` does the same for the input of a search box.

use std::sync::Arc;

use axum::{extract::State, response::Response};
use skein_base::error::Error;

use super::{HttpError, format, params::Params};
use crate::{Frontend, rewriting};

pub(super) const PARAMETERS: &[&str] = &["q", "query", "where", "related", "function", "above"];
pub(super) const TYPED_PARAMETERS: &[&str] = &["q", "query"];

pub(super) async fn rewrite(
    State(frontend): State<Arc<Frontend>>,
    params: Params,
) -> Result<Response, HttpError> {
    let above = params.get("above").map(str::parse::<f64>).transpose();
    let above =
        above.map_err(|error| Error::invalid("above must be a number").with_source(error))?;
    let request = rewriting::Request {
        query: params.query().unwrap_or("{ }"),
        terms: params.get("where"),
        related_terms: params.get("related"),
        function: params.get("function"),
        above,
    };
    let texts = [Some(request.query), request.terms, request.related_terms, request.function];
    for text in texts.into_iter().flatten() {
        frontend.check_query_size(text)?;
    }
    Ok(format::serialized(&frontend, format::JSON, &rewriting::rewrite(&request)?)?)
}

pub(super) async fn typed(
    State(frontend): State<Arc<Frontend>>,
    params: Params,
) -> Result<Response, HttpError> {
    let typed = params.query().ok_or_else(|| Error::invalid("q is missing: pass the input"))?;
    frontend.check_query_size(typed)?;
    Ok(format::serialized(&frontend, format::JSON, &rewriting::Reading::of(typed))?)
}
