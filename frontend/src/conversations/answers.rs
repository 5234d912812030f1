//! The answers, in the form in which `/api/conversations` and `/api/conversation` write them as JSON.

use serde::{Deserialize, Serialize};

/// The sums over some calls of models. A figure is None if no call has it.
#[derive(Debug, Clone, Copy, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Totals {
    /// The number of calls.
    pub calls: u64,
    /// The calls that have failed.
    pub errors: u64,
    /// The input tokens, including the cached ones.
    pub input_tokens: Option<u64>,
    /// The input tokens that came from the provider's cache.
    pub cached_tokens: Option<u64>,
    /// The output tokens.
    pub output_tokens: Option<u64>,
    /// The cost, in the currency of the configured prices.
    pub cost: Option<f64>,
    /// The successful calls whose tokens are missing from these sums.
    pub calls_without_counts: u64,
    /// The calls that have token counts, but no price.
    pub calls_without_price: u64,
}

impl Totals {
    /// The columns of a row of `llm_calls` as the totals of that call.
    pub const COLUMNS: &str = "1 AS calls, CAST(status = 'error' AS INT) AS errors, \
        input_tokens AS \"inputTokens\", cached_tokens AS \"cachedTokens\", \
        output_tokens AS \"outputTokens\", cost, CAST(lacks_counts AS INT) AS \"callsWithoutCounts\", \
        CAST(cost IS NULL AND coalesce(input_tokens, output_tokens) IS NOT NULL AS INT) \
        AS \"callsWithoutPrice\"";

    /// Adds up `all` in their order, on which a sum of floats depends.
    pub fn sum(all: impl IntoIterator<Item = Self>) -> Self {
        let tokens = |one: Option<u64>, other: Option<u64>| {
            one.into_iter().chain(other).reduce(u64::saturating_add)
        };
        all.into_iter().fold(Self::default(), |sum, next| Self {
            calls: sum.calls + next.calls,
            errors: sum.errors + next.errors,
            input_tokens: tokens(sum.input_tokens, next.input_tokens),
            cached_tokens: tokens(sum.cached_tokens, next.cached_tokens),
            output_tokens: tokens(sum.output_tokens, next.output_tokens),
            cost: sum.cost.into_iter().chain(next.cost).reduce(|one, other| one + other),
            calls_without_counts: sum.calls_without_counts + next.calls_without_counts,
            calls_without_price: sum.calls_without_price + next.calls_without_price,
        })
    }
}

/// The conversations of a time range, the most expensive first.
#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Conversations {
    /// The first conversations.
    pub conversations: Vec<Summary>,
    /// True if there are more.
    pub has_more: bool,
    /// The sums over all calls in the time range, also those of conversations that are not listed.
    pub totals: Totals,
}

/// The calls that one conversation has in a time range.
#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Summary {
    /// The conversation id, or the trace id of calls without one.
    pub id: String,
    /// One of the services that have made the calls.
    pub service: Option<String>,
    /// The start of the first call.
    pub start_unix_nano: u64,
    /// The number of traces.
    pub turns: u64,
    /// The sums over the calls.
    #[serde(flatten)]
    pub totals: Totals,
}

/// A conversation from start to end.
#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Conversation {
    /// The conversation id, or the trace id of calls without one.
    pub id: String,
    /// The sums over all calls.
    pub totals: Totals,
    /// The turns, the first one first.
    pub turns: Vec<Turn>,
}

/// The calls of a conversation in one trace.
#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Turn {
    /// The id of the trace.
    pub trace_id: String,
    /// The start of the first call.
    pub start_unix_nano: u64,
    /// The time from then to the end of the last call.
    pub duration_nanos: u64,
    /// The sums over the calls.
    pub totals: Totals,
    /// The calls, by start.
    pub calls: Vec<Call>,
}

/// One call of a model.
#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Call {
    /// The id of its span.
    pub span_id: String,
    /// The service that has made it.
    pub service: Option<String>,
    /// The model that has answered, or else the requested one.
    pub model: Option<String>,
    /// The agent or tool that has made it on behalf of another agent.
    pub sub_agent: Option<String>,
    /// Its start, or 0 if the span has none.
    pub start_unix_nano: u64,
    /// Its latency.
    pub duration_nanos: u64,
    /// The status message of a failed call, without a stack trace.
    pub error: Option<String>,
    /// The number of attributes that the SDK has dropped from its span.
    pub dropped_attributes: u64,
    /// Its tokens and cost.
    #[serde(flatten)]
    pub totals: Totals,
    /// The messages that have first appeared in it: those of its input, then its reply.
    #[serde(default)]
    pub messages: Vec<Message>,
    /// The tools that have failed between its start and the next call. The first call of a turn also
    /// has those before it.
    #[serde(default)]
    pub failed_tools: Vec<FailedTool>,
}

/// A row of `llm_messages`.
#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Message {
    /// Its number in the conversation, from 1.
    pub position: u64,
    /// Usually `system`, `user`, `assistant` or `tool`.
    pub role: String,
    /// `text`, `reasoning`, `tool_call`, `tool_result`, `media` or `raw`.
    pub kind: String,
    /// The text, the arguments of a tool call, or the result.
    pub text: String,
    /// The characters that were cut from the end of `text`.
    #[serde(default)]
    pub omitted_characters: u64,
    /// The name of the tool.
    pub tool_name: Option<String>,
    /// The id that joins a tool call with its result.
    pub tool_call_id: Option<String>,
    /// True if the model has returned it in this call.
    pub is_output: bool,
}

/// The span of a tool that has failed.
#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct FailedTool {
    /// The id of the span.
    pub span_id: String,
    /// The name of the span.
    pub name: String,
    /// Its status message, without a stack trace.
    pub error: Option<String>,
}
