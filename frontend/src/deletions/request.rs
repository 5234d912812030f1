//! Reads and checks the body of `POST /api/deletions`. Whatever is unclear is refused, because a
//! field that is ignored would delete more than was meant.

use std::collections::BTreeSet;

use serde::Deserialize;
use serde_json::Value;
use skein_base::{
    error::{Error, Result},
    time::Window,
};
use skein_catalog::{
    deletions::Action,
    redaction::{detectors::Detector, stored_pattern},
};
use skein_spans::TraceId;
use skein_traceql::QueryBody;

use crate::window::{Times, read_time, trace_window};

const DEFAULT_MAX_TRACES: u64 = 10_000;
/// The most traces of one request. Each process that answers queries holds their ids in memory.
const TRACES_MAX: u64 = 100_000;

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Body {
    query: Option<String>,
    trace_ids: Option<Vec<String>>,
    start: Option<Value>,
    end: Option<Value>,
    action: ActionName,
    attributes: Option<Vec<String>>,
    pattern: Option<String>,
    detectors: Option<Vec<Detector>>,
    dry_run: Option<bool>,
    max_traces: Option<u64>,
    allow_partial: Option<bool>,
}

#[derive(Deserialize, Clone, Copy)]
#[serde(rename_all = "lowercase")]
enum ActionName {
    Delete,
    Mask,
}

/// The traces that a request means.
pub(super) enum Traces {
    Matching { query: String, window: Option<Window> },
    Listed(BTreeSet<u128>),
}

/// A checked request. It has no `Debug`, since its texts name a secret.
pub(crate) struct Request {
    pub(super) traces: Traces,
    pub(super) action: Action,
    pub(crate) is_dry_run: bool,
    pub(crate) traces_max: u64,
    /// If true, the request goes on although its search could not see all traces.
    pub(super) allows_partial: bool,
}

impl Request {
    /// The longest body: the most ids, with room for quotes, commas and indentation.
    pub(crate) const BYTES_MAX: usize = 48 * TRACES_MAX as usize;

    /// Errors: `Invalid`.
    pub(crate) fn parse(json: &[u8], now_unix_nano: u64) -> Result<Self> {
        let body: Body = serde_json::from_slice(json).map_err(|error| {
            Error::invalid(
                r#"the body must be JSON such as {"action": "delete", "query": "{ … }"}"#,
            )
            .with_source(error)
        })?;
        let traces_max = body.max_traces.unwrap_or(DEFAULT_MAX_TRACES);
        if !(1..=TRACES_MAX).contains(&traces_max) {
            return Err(Error::invalid(format!(
                "max_traces must be from 1 to {TRACES_MAX}: for more traces, send several requests with start and end"
            )));
        }
        Ok(Self {
            traces: body.traces(now_unix_nano)?,
            action: body.action()?,
            is_dry_run: body.dry_run.unwrap_or(true),
            traces_max,
            allows_partial: body.allow_partial.unwrap_or(false),
        })
    }

    /// Returns the query, if the request has one.
    pub(crate) fn query(&self) -> Option<&str> {
        match &self.traces {
            Traces::Matching { query, .. } => Some(query),
            Traces::Listed(_) => None,
        }
    }
}

impl Body {
    fn traces(&self, now_unix_nano: u64) -> Result<Traces> {
        match (&self.query, &self.trace_ids) {
            (Some(query), None) => {
                check_search(query)?;
                Ok(Traces::Matching { query: query.clone(), window: self.window(now_unix_nano)? })
            }
            (None, Some(_)) if self.start.is_some() || self.end.is_some() => Err(Error::invalid(
                "start and end can be used only with a query: trace_ids applies regardless of time",
            )),
            (None, Some(ids)) if !ids.is_empty() => {
                ids.iter().map(|id| trace_id(id)).collect::<Result<_>>().map(Traces::Listed)
            }
            _ => Err(Error::invalid("specify either query or trace_ids")),
        }
    }

    fn window(&self, now_unix_nano: u64) -> Result<Option<Window>> {
        let time = |name: &str, value: &Option<Value>| match value {
            None => Ok(None),
            Some(Value::String(text)) => read_time(name, text, now_unix_nano).map(Some),
            Some(other) => read_time(name, &other.to_string(), now_unix_nano).map(Some),
        };
        // Unlike elsewhere, an end of 0 is not a missing end: that would mean all time.
        let times =
            Times { start: time("start", &self.start)?, end: time("end", &self.end)?, since: None };
        trace_window(times, |_, _| Error::invalid("start must be before end"))
    }

    fn action(&self) -> Result<Action> {
        match (self.action, &self.attributes, &self.pattern, &self.detectors) {
            (ActionName::Delete, None, None, None) => Ok(Action::Delete),
            (ActionName::Delete, ..) => Err(Error::invalid(
                "attributes, pattern and detectors can be used only with the action mask: delete removes \
                 whole traces",
            )),
            (ActionName::Mask, attributes, pattern, detectors) => {
                let attributes = attributes.clone().unwrap_or_default();
                let pattern = pattern.as_deref().map(stored_pattern).transpose()?;
                let detectors = detectors.clone().unwrap_or_default();
                let action = Action::Mask { attributes, pattern, detectors };
                action.redaction()?;
                Ok(action)
            }
        }
    }
}

fn check_search(query: &str) -> Result<()> {
    if query.trim().is_empty() {
        return Err(Error::invalid("the query is empty: write { } if you mean all traces"));
    }
    match skein_traceql::parse(query)?.body {
        QueryBody::Search(_) => Ok(()),
        QueryBody::Metrics(_) => Err(Error::invalid(
            "a metrics query selects no traces: use a search, such as { span.user.id = \"4711\" }",
        )),
    }
}

fn trace_id(text: &str) -> Result<u128> {
    if text.is_empty() {
        return Err(Error::invalid("trace_ids has an empty id"));
    }
    Ok(u128::from_be_bytes(TraceId::parse_hex(text)?.0))
}
