//! Derives other queries from a query, on its syntax tree.
//!
//! | module | job |
//! |---|---|
//! | `terms` | conditions with typed values, from JSON |
//! | `outline` | what a chart must know about a metrics query |
//! | `symptom` | the baseline of a search for failed or slow spans |
//! | `typed` | TraceQL for the input of a search box |

mod outline;
mod symptom;
mod terms;
mod typed;

use serde::Serialize;
use skein_base::error::{Error, Result};
use skein_traceql::{Query, parse};

pub(crate) use self::typed::Reading;
use self::{outline::Outline, symptom::Symptom};

/// A query and the changes to its search.
#[derive(Debug)]
pub(crate) struct Request<'a> {
    pub(crate) query: &'a str,
    /// The conditions that the spans must also meet.
    pub(crate) terms: Option<&'a str>,
    /// The conditions for the spans to return instead, from the same traces.
    pub(crate) related_terms: Option<&'a str>,
    /// The stages to append, such as `rate() by (name)`.
    pub(crate) function: Option<&'a str>,
    /// A threshold for a metrics query.
    pub(crate) above: Option<f64>,
}

#[derive(Debug, Serialize)]
pub(crate) struct Rewritten {
    /// The search for the spans of the query, with all changes.
    query: String,
    /// None unless the given query is a metrics query.
    metrics: Option<Outline>,
    symptom: Option<Symptom>,
}

/// Errors: `Invalid` for a wrong query or term, and if the result is no valid query.
pub(crate) fn rewrite(request: &Request<'_>) -> Result<Rewritten> {
    let given = parse(request.query)?;
    let mut search = given.spans();
    if let Some(condition) = terms::condition(request.terms.unwrap_or("[]"))? {
        search = search.narrowed(condition).ok_or_else(|| {
            Error::invalid("cannot narrow && between pipelines: add the condition to one of them")
        })?;
    }
    if let Some(condition) = terms::condition(request.related_terms.unwrap_or("[]"))? {
        search = search.related(condition);
    }
    let mut query = search.readable();
    if let Some(function) = request.function {
        query = format!("{query} | {function}");
    }
    let metrics = Outline::of(&given, request.above);
    // The hints of a metrics query do not apply to a search.
    if metrics.is_none() {
        query.push_str(&hints_of(&given));
    }
    parse(&query)?;
    Ok(Rewritten { query, metrics, symptom: Symptom::of(&search) })
}

fn hints_of(query: &Query) -> String {
    let hints: Vec<String> = query.hints.iter().map(ToString::to_string).collect();
    if hints.is_empty() { String::new() } else { format!(" with ({})", hints.join(", ")) }
}
