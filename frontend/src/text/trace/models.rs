//! The calls of language models in a trace, as the table `llm_calls` has them. Frameworks repeat
//! tokens on several spans, and only this table knows which of them count.

use std::collections::{BTreeSet, HashMap};

use serde::Deserialize;
use skein_engine::sql::llm_messages::{AGENT_HISTORY, is_message_key, message_event};
use skein_proto::otlp::{
    common::v1::KeyValue,
    trace::v1::{Span, span::Event},
};

use super::{Statements, rows};
use crate::{
    conversations::Totals,
    text::{conversations::usage, table::count},
};

/// A trace without an attribute that begins with one of these has no calls, and needs no statement.
const PREFIXES: [&str; 5] = ["gen_ai.", "llm.", "ai.", "embedding.", "langfuse."];
/// The most models that a line names.
const MODELS_MAX: usize = 3;

#[derive(Debug, Deserialize)]
struct Call {
    span_id: String,
    model: Option<String>,
    conversation_id: Option<String>,
    #[serde(flatten)]
    totals: Totals,
}

/// The calls of a trace, by the id of their span.
#[derive(Debug, Default)]
pub(super) struct ModelCalls {
    calls: HashMap<Vec<u8>, Call>,
    /// True if the trace may have calls, and the server has not said which.
    is_unknown: bool,
    /// True if one of the calls has a cost.
    has_costs: bool,
}

impl ModelCalls {
    /// Asks for the calls of the trace with these spans.
    pub(super) async fn read(spans: &[&Span], sql: &impl Statements) -> Self {
        let is_of_model = |key: &str| PREFIXES.iter().any(|prefix| key.starts_with(prefix));
        let first = spans.iter().find(|span| span.attributes.iter().any(|it| is_of_model(&it.key)));
        let Some(first) = first else { return Self::default() };
        let statement = format!(
            "SELECT span_id, model, conversation_id, {} FROM llm_calls WHERE trace_id = '{}'",
            Totals::COLUMNS,
            hex::encode(&first.trace_id)
        );
        let calls: Option<Vec<Call>> = rows(sql, statement).await;
        let by_id = |call: Call| Some((hex::decode(&call.span_id).ok()?, call));
        Self {
            is_unknown: calls.is_none(),
            has_costs: calls.iter().flatten().any(|call| call.totals.cost.is_some()),
            calls: calls.into_iter().flatten().filter_map(by_id).collect(),
        }
    }

    /// Returns a line with the sums of the whole trace, or None if it has no calls.
    pub(super) fn total(&self) -> Option<String> {
        if self.is_unknown {
            return Some("tokens are not shown: failed to query the table llm_calls".to_owned());
        }
        let mut calls: Vec<&Call> = self.calls.values().collect();
        // A sum of floats depends on their order.
        calls.sort_by_key(|call| &call.span_id);
        let of_what = if calls.len() == 1 { "of a model" } else { "of models" };
        let title = format!("{} {of_what}", count(calls.len() as u64, "call"));
        (!calls.is_empty()).then(|| with_sums(title, &calls, self.has_costs))
    }

    /// Returns the models and sums of the calls among `spans`, or None if there are none.
    pub(super) fn of<'a>(&self, spans: impl Iterator<Item = &'a Span>) -> Option<String> {
        let calls: Vec<&Call> = spans.filter_map(|span| self.calls.get(&span.span_id)).collect();
        let models: BTreeSet<&str> =
            calls.iter().map(|call| call.model.as_deref().unwrap_or("unknown model")).collect();
        let mut named: Vec<&str> = models.iter().copied().take(MODELS_MAX).collect();
        named.extend((models.len() > MODELS_MAX).then_some("…"));
        (!calls.is_empty()).then(|| with_sums(named.join(", "), &calls, self.has_costs))
    }

    /// Returns the ids of the conversations of the calls. `trace_id` stands for calls without one.
    pub(super) fn conversations<'a>(&'a self, trace_id: &'a str) -> BTreeSet<&'a str> {
        self.calls
            .values()
            .map(|call| call.conversation_id.as_deref().unwrap_or(trace_id))
            .collect()
    }

    /// Returns true if the conversation shows this attribute of `span`. Tools and chains have their
    /// own arguments under the keys of whole requests, so those count only on calls.
    pub(super) fn shows_attribute(&self, span: &Span, attribute: &KeyValue) -> bool {
        let key = attribute.key.as_str();
        let is_own = PREFIXES.iter().any(|prefix| key.starts_with(prefix))
            && !key.starts_with("langfuse.")
            && !self.calls.is_empty();
        is_message_key(key) && (is_own || self.calls.contains_key(&span.span_id))
            || key == AGENT_HISTORY && !self.calls.is_empty()
    }

    /// Returns true if the conversation shows this event.
    pub(super) fn shows_event(&self, event: &Event) -> bool {
        !self.calls.is_empty() && message_event(&event.name).is_some()
    }
}

/// Returns a text such as `small-1: 31 tokens in (16 cached), 9 out, cost 0.0021`.
fn with_sums(title: String, calls: &[&Call], has_costs: bool) -> String {
    let usage = usage(&Totals::sum(calls.iter().map(|call| call.totals)), has_costs);
    if usage.is_empty() { title } else { format!("{title}: {usage}") }
}
