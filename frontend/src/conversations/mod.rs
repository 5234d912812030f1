//! Conversations with language models, from the tables `llm_calls` and `llm_messages`. The web UI,
//! the command line and MCP all show these answers.

mod answers;

use std::collections::HashMap;

use serde::{Deserialize, de::DeserializeOwned};
use skein_base::{
    error::{Error, Result},
    memory::Reservation,
    tenant::TenantId,
};
use skein_spans::TraceId;

pub use self::answers::{
    Call, Conversation, Conversations, FailedTool, Message, Summary, Totals, Turn,
};
use crate::Frontend;

const START: &str = "greatest(CAST(start_time AS BIGINT), 0) AS \"startUnixNano\"";
const SPAN_KEY: &str = "trace_id AS \"traceId\", span_id AS \"spanId\"";
const IS_TOOL: &str = "(attr('gen_ai.operation.name') = 'execute_tool' \
    OR attr('openinference.span.kind') = 'TOOL' OR attr('ai.operationId') = 'ai.toolCall' \
    OR attr('langfuse.observation.type') = 'tool')";

/// The most trace ids in one statement.
const TRACES_PER_STATEMENT: usize = 1000;
/// A tool is looked for this long before the first call of a conversation.
const TOOL_LEAD_NANOS: u64 = 3600 * 1_000_000_000;

/// The texts with which the stack traces of Python, JavaScript and Java begin.
const STACK_STARTS: [&str; 3] = ["Traceback (most recent call last):", "\n    at ", "\n\tat "];

/// A message with the ids of its call.
#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct MessageRow {
    trace_id: String,
    span_id: String,
    #[serde(flatten)]
    message: Message,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct CallRow {
    trace_id: String,
    conversation_id: Option<String>,
    #[serde(flatten)]
    call: Call,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct ToolRow {
    trace_id: String,
    start_unix_nano: u64,
    #[serde(flatten)]
    tool: FailedTool,
}

/// Reads the conversations of one tenant. The caller holds a query slot.
pub(crate) struct Reader<'a> {
    frontend: &'a Frontend,
    tenant: &'a TenantId,
    /// The conditions on `start_time`, each with a leading `AND`.
    bounds: String,
    memory: Reservation,
    /// The warnings about the calls, such as that some were downsampled.
    pub(crate) warning: Option<String>,
}

impl<'a> Reader<'a> {
    /// Returns a reader for the calls that start between two Unix nanoseconds.
    pub(crate) fn new(
        frontend: &'a Frontend,
        tenant: &'a TenantId,
        start: Option<u64>,
        end: Option<u64>,
    ) -> Self {
        let bound = |op: &str, nanos: Option<u64>| {
            let nanos = nanos?.min(i64::MAX as u64);
            Some(format!(" AND start_time {op} to_timestamp_nanos({nanos})"))
        };
        let bounds = bound(">=", start).into_iter().chain(bound("<=", end)).collect();
        Self { frontend, tenant, bounds, memory: frontend.answer_memory(), warning: None }
    }

    /// Returns the `limit` most expensive conversations. Without prices, tokens decide. Errors: those
    /// of SQL.
    pub(crate) async fn most_expensive(&mut self, limit: usize) -> Result<Conversations> {
        let sums = ["errors", "inputTokens", "cachedTokens", "outputTokens", "cost"].into_iter();
        let sums = sums.chain(["callsWithoutCounts", "callsWithoutPrice"]);
        let sums: Vec<String> = sums.map(|name| format!("sum(\"{name}\") AS \"{name}\"")).collect();
        // Counting `weight` says that the stored calls are meant, also in downsampled blocks.
        let sums_of_calls = format!(
            "count(weight) AS calls, {} FROM (\
             SELECT coalesce(conversation_id, CAST(trace_id AS VARCHAR)) AS id, trace_id, weight, \
             CAST(\"resource.service.name\" AS VARCHAR) AS service, {START}, {} \
             FROM llm_calls WHERE true{})",
            sums.join(", "),
            Totals::COLUMNS,
            self.bounds
        );
        let statement = format!(
            "SELECT * FROM (SELECT id, min(service) AS service, min(\"startUnixNano\") AS \"startUnixNano\", \
             count(DISTINCT trace_id) AS turns, {sums_of_calls} GROUP BY id) \
             ORDER BY cost DESC NULLS LAST, \
             coalesce(\"inputTokens\", 0) + coalesce(\"outputTokens\", 0) DESC, id LIMIT {}",
            limit + 1
        );
        let mut conversations: Vec<Summary> = Vec::new();
        self.warning = self.visit(&statement, |row: Summary| conversations.push(row)).await?;
        let has_more = conversations.len() > limit;
        let mut totals = Totals::sum(conversations.iter().map(|it| it.totals));
        if has_more {
            // A window function would save this scan, but hold all conversations in memory.
            let statement = format!("SELECT {sums_of_calls}");
            self.visit(&statement, |row: Totals| totals = row).await?;
        }
        conversations.truncate(limit);
        Ok(Conversations { conversations, has_more, totals })
    }

    /// Returns the conversation with this id, or that of the trace with this id. Each text is cut
    /// after `characters_max`. Errors: `NotFound`, and those of SQL.
    pub(crate) async fn conversation(
        &mut self,
        id: &str,
        characters_max: usize,
    ) -> Result<Conversation> {
        let (id, condition, calls) = self.find(id).await?;
        let mut turns = turns_of(calls);
        self.add_messages(&mut turns, &condition, characters_max).await?;
        for some in turns.chunks_mut(TRACES_PER_STATEMENT) {
            self.add_failed_tools(some).await?;
        }
        Ok(Conversation { id, totals: Totals::sum(turns.iter().map(|turn| turn.totals)), turns })
    }

    /// Returns the id of the conversation that `id` names, the condition for its calls, and these.
    async fn find(&mut self, id: &str) -> Result<(String, String, Vec<CallRow>)> {
        let named = |id: &str| format!("conversation_id = '{}'", id.replace('\'', "''"));
        let calls = self.calls(&named(id)).await?;
        if !calls.is_empty() {
            return Ok((id.to_owned(), named(id), calls));
        }
        if let Ok(trace) = TraceId::parse_hex(id) {
            let of_trace = format!("trace_id = '{trace}'");
            let mut calls = self.calls(&of_trace).await?;
            let first = calls.first().and_then(|call| call.conversation_id.clone());
            calls.retain(|call| call.conversation_id.is_none());
            if !calls.is_empty() {
                let condition = format!("{of_trace} AND conversation_id IS NULL");
                return Ok((trace.to_string(), condition, calls));
            }
            if let Some(id) = first {
                let condition = named(&id);
                let calls = self.calls(&condition).await?;
                return Ok((id, condition, calls));
            }
        }
        let time = if self.bounds.is_empty() { "" } else { " in this time range" };
        Err(Error::not_found(format!(
            "no call of a model{time} has the conversation id or trace id {id:?}"
        )))
    }

    /// Returns the calls that pass `condition`, by start.
    async fn calls(&mut self, condition: &str) -> Result<Vec<CallRow>> {
        let statement = format!(
            "SELECT {SPAN_KEY}, conversation_id AS \"conversationId\", \
             \"resource.service.name\" AS service, model, sub_agent AS \"subAgent\", {START}, \
             greatest(duration_nanos, 0) AS \"durationNanos\", \
             CASE WHEN status = 'error' THEN status_message END AS error, \
             dropped_attributes_count AS \"droppedAttributes\", {} \
             FROM llm_calls WHERE {condition}{}",
            Totals::COLUMNS,
            self.bounds
        );
        let mut rows: Vec<CallRow> = Vec::new();
        let add = |mut row: CallRow| {
            row.call.error = row.call.error.as_deref().map(without_stack);
            rows.push(row);
        };
        self.warning = self.visit(&statement, add).await?;
        rows.sort_by(|one, other| {
            let by_start = one.call.start_unix_nano.cmp(&other.call.start_unix_nano);
            by_start.then_with(|| one.call.span_id.cmp(&other.call.span_id))
        });
        Ok(rows)
    }

    async fn add_messages(
        &mut self,
        turns: &mut [Turn],
        condition: &str,
        characters_max: usize,
    ) -> Result<()> {
        let statement = format!(
            "SELECT {SPAN_KEY}, \"position\", role, kind, text, tool_name AS \"toolName\", \
             tool_call_id AS \"toolCallId\", is_output AS \"isOutput\" \
             FROM llm_messages WHERE {condition}{}",
            self.bounds
        );
        let mut messages = HashMap::<(String, String), Vec<Message>>::new();
        let add = |MessageRow { trace_id, span_id, mut message }: MessageRow| {
            if let Some((end, _)) = message.text.char_indices().nth(characters_max) {
                message.omitted_characters = message.text[end..].chars().count() as u64;
                message.text = message.text[..end].to_owned();
            }
            messages.entry((trace_id, span_id)).or_default().push(message);
        };
        // A trace may be too large to merge with its messages, although its calls were not.
        let warning = self.visit(&statement, add).await?;
        self.warning = warning.or(self.warning.take());
        for turn in turns {
            for call in &mut turn.calls {
                let key = (turn.trace_id.clone(), call.span_id.clone());
                call.messages = messages.remove(&key).unwrap_or_default();
                call.messages.sort_by_key(|message| message.position);
            }
        }
        Ok(())
    }

    async fn add_failed_tools(&self, turns: &mut [Turn]) -> Result<()> {
        let Some(first) = turns.first() else { return Ok(()) };
        let ids: Vec<String> = turns.iter().map(|turn| format!("'{}'", turn.trace_id)).collect();
        let statement = format!(
            "SELECT {SPAN_KEY}, {START}, name, status_message AS error FROM spans \
             WHERE trace_id IN ({}) AND start_time >= to_timestamp_nanos({}) AND status = 'error' \
             AND {IS_TOOL} ORDER BY start_time, span_id",
            ids.join(", "),
            first.start_unix_nano.saturating_sub(TOOL_LEAD_NANOS)
        );
        self.visit(&statement, |mut row: ToolRow| {
            row.tool.error = row.tool.error.as_deref().map(without_stack);
            let Some(turn) = turns.iter_mut().find(|turn| turn.trace_id == row.trace_id) else {
                return;
            };
            let before = turn.calls.partition_point(|it| it.start_unix_nano <= row.start_unix_nano);
            turn.calls[before.saturating_sub(1)].failed_tools.push(row.tool);
        })
        .await?;
        Ok(())
    }

    /// Shows each row of `statement` to `visit`, and returns the statement's warning.
    async fn visit<T: DeserializeOwned>(
        &self,
        statement: &str,
        visit: impl FnMut(T) + Send,
    ) -> Result<Option<String>> {
        self.frontend.visit_rows(self.tenant, statement, &self.memory, visit).await
    }
}

/// Returns a status message without the stack trace that some libraries append to it.
fn without_stack(message: &str) -> String {
    let start = STACK_STARTS.into_iter().filter_map(|start| message.find(start)).min();
    match message[..start.unwrap_or(message.len())].trim() {
        // Python's traceback ends with the exception.
        "" => message.trim_end().lines().next_back().unwrap_or_default().to_owned(),
        reason => reason.to_owned(),
    }
}

/// Groups calls by trace, in the order of each trace's first call.
fn turns_of(calls: Vec<CallRow>) -> Vec<Turn> {
    let mut turns: Vec<Turn> = Vec::new();
    let mut places = HashMap::<String, usize>::new();
    for CallRow { trace_id, call, .. } in calls {
        let at = *places.entry(trace_id.clone()).or_insert(turns.len());
        if at == turns.len() {
            turns.push(Turn {
                trace_id,
                start_unix_nano: call.start_unix_nano,
                duration_nanos: 0,
                totals: Totals::default(),
                calls: Vec::new(),
            });
        }
        let turn = &mut turns[at];
        let end = (call.start_unix_nano - turn.start_unix_nano).saturating_add(call.duration_nanos);
        turn.duration_nanos = turn.duration_nanos.max(end);
        turn.totals = Totals::sum([turn.totals, call.totals]);
        turn.calls.push(call);
    }
    turns
}
