//! Finds the calls of language models for the table `llm_calls`. `engine/sql/README.md` has the
//! rules.
//!
//! Frameworks repeat the tokens of a call on the spans above it, and two libraries can wrap one
//! request. So only the lowest span with a model or a token count is a call.

use std::sync::Arc;

use arrow::{
    array::{Array, ArrayRef, BooleanArray, Float64Array, Int64Array},
    buffer::BooleanBuffer,
};
use hashbrown::{HashMap, HashSet};
use serde::{Deserialize, Serialize};
use skein_base::error::Result;
use skein_eval::{
    ColumnNeeds, Frame,
    vector::{Vector, status_of},
};
use skein_source::{SourceRef, stats::ScanMetrics};
use skein_spans::{
    schema::{Column, RareField, RestScope},
    value::Value,
};
use skein_traceql::{AttributeScope, CompareOp, FieldRef, Intrinsic, Status};

use super::{
    arrays,
    columns::SqlType,
    groups::Traces,
    llm_duplicates::{Record, duplicate_rows},
    llm_messages::hash_of,
    llm_prices::{Price, PriceList},
    llm_spans::SpanTexts,
    llm_usage::{RESPONSES, USAGE_KEY, Usage, count_in, model_in, reply_of_step},
};

/// A property of a call that comes from attributes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[allow(missing_docs)]
pub enum LlmField {
    Provider,
    Model,
    Operation,
    InputTokens,
    OutputTokens,
    CachedTokens,
    Conversation,
    CacheWriteTokens,
    ReasoningTokens,
    ResponseId,
    /// The requested model, without the date of a snapshot.
    RequestModel,
    TotalTokens,
    /// True if the call has succeeded, but its tokens are unknown.
    LacksCounts,
    /// The hash of the conversation id, or of the trace id if the call has none.
    ConversationKey,
    /// For a call below a tool: the name of the agent that the tool runs, or else of the tool.
    SubAgent,
}

/// A span with one of these fields is a candidate for a call.
const OF_CANDIDATES: [LlmField; 5] = [
    LlmField::Model,
    LlmField::InputTokens,
    LlmField::OutputTokens,
    LlmField::CachedTokens,
    LlmField::CacheWriteTokens,
];

/// The operations of a tool's span.
const TOOLS: [&str; 4] = ["execute_tool", "TOOL", "ai.toolCall", "tool"];
/// The operations of an agent's span.
const AGENTS: [&str; 3] = ["invoke_agent", "AGENT", "agent"];
/// Other operations that may name a model without calling it.
const WITHOUT_INFERENCE: [&str; 4] = ["create_agent", "retrieval", "RETRIEVER", "retriever"];
const GENERATIONS: [&str; 4] = ["chat", "text_completion", "generate_content", "LLM"];
const EMBEDDINGS: [&str; 7] = [
    "embeddings",
    "embedding",
    "EMBEDDING",
    "ai.embed",
    "ai.embed.doEmbed",
    "ai.embedMany",
    "ai.embedMany.doEmbed",
];

/// The memory per span for finding the calls.
const WORKING_BYTES: usize = 32;

/// The most other spans that are searched for the messages of a call.
const HOLDERS_MAX: usize = 3;

/// The attribute with the parameters of a request as JSON. A failed call has its model only there.
const PARAMETERS_KEY: &str = "llm.invocation_parameters";
/// The attributes that have the names of Anthropic's API, in which the input excludes the cache.
const ANTHROPIC_KEYS: [&str; 2] =
    ["gen_ai.usage.cache_read_input_tokens", "gen_ai.usage.cache_creation_input_tokens"];

const DROPPED: Column = Column::Rare(RareField::DroppedAttributes);

const LIBRARY: FieldRef = FieldRef::Intrinsic(Intrinsic::InstrumentationName);

impl LlmField {
    /// Returns the keys of the span attributes. The first one with a value counts.
    pub(super) fn keys(self) -> &'static [&'static str] {
        match self {
            Self::Provider => &[
                "gen_ai.provider.name",
                "gen_ai.system",
                "llm.provider",
                "llm.system",
                "ai.model.provider",
            ],
            Self::Model => &[
                "gen_ai.response.model",
                "gen_ai.request.model",
                "llm.model_name",
                "embedding.model_name",
                "ai.response.model",
                "ai.model.id",
                "langfuse.observation.model.name",
                "llm.response.model_name",
                "llm.request.model_name",
                PARAMETERS_KEY,
            ],
            Self::RequestModel => &[
                "gen_ai.request.model",
                "llm.request.model_name",
                "ai.model.id",
                PARAMETERS_KEY,
                "gen_ai.response.model",
                "llm.model_name",
                "embedding.model_name",
                "ai.response.model",
                "langfuse.observation.model.name",
                "llm.response.model_name",
            ],
            Self::Operation => &[
                "gen_ai.operation.name",
                "openinference.span.kind",
                "ai.operationId",
                "langfuse.observation.type",
            ],
            Self::InputTokens => &[
                "gen_ai.usage.input_tokens",
                "gen_ai.usage.prompt_tokens",
                "llm.token_count.prompt",
                "ai.usage.inputTokens",
                "ai.usage.promptTokens",
                "ai.usage.tokens",
                USAGE_KEY,
            ],
            Self::OutputTokens => &[
                "gen_ai.usage.output_tokens",
                "gen_ai.usage.completion_tokens",
                "llm.token_count.completion",
                "ai.usage.outputTokens",
                "ai.usage.completionTokens",
                USAGE_KEY,
            ],
            Self::CachedTokens => &[
                "gen_ai.usage.cache_read.input_tokens",
                "llm.token_count.prompt_details.cache_read",
                "gen_ai.usage.cache_read_input_tokens",
                "gen_ai.usage.input_tokens.cached",
                "gen_ai.usage.details.cache_read_tokens",
                "ai.usage.cachedInputTokens",
                "ai.usage.inputTokenDetails.cacheReadTokens",
                USAGE_KEY,
            ],
            Self::CacheWriteTokens => &[
                "gen_ai.usage.cache_creation.input_tokens",
                "gen_ai.usage.cache_write.input_tokens",
                "llm.token_count.prompt_details.cache_write",
                "gen_ai.usage.cache_creation_input_tokens",
                "gen_ai.usage.details.cache_write_tokens",
                "ai.usage.inputTokenDetails.cacheWriteTokens",
                USAGE_KEY,
            ],
            Self::ReasoningTokens => &[
                "gen_ai.usage.reasoning.output_tokens",
                "llm.token_count.completion_details.reasoning",
                "gen_ai.usage.reasoning_tokens",
                "ai.usage.reasoningTokens",
                "ai.usage.outputTokenDetails.reasoningTokens",
                USAGE_KEY,
            ],
            Self::ResponseId => &["gen_ai.response.id", "ai.response.id"],
            Self::TotalTokens => &[
                "gen_ai.usage.total_tokens",
                "llm.usage.total_tokens",
                "llm.token_count.total",
                "ai.usage.totalTokens",
            ],
            Self::Conversation | Self::ConversationKey => &[
                "gen_ai.conversation.id",
                "session.id",
                "langfuse.session.id",
                "ai.telemetry.metadata.sessionId",
                "traceloop.association.properties.session_id",
            ],
            // The span of a tool may also name the agent that has called it.
            Self::SubAgent => &[
                "gen_ai.tool.name",
                "tool.name",
                "ai.toolCall.name",
                "gen_ai.agent.name",
                "agent.name",
            ],
            Self::LacksCounts => &[],
        }
    }

    fn attributes(self) -> impl Iterator<Item = FieldRef> {
        let scope = AttributeScope::Span;
        self.keys().iter().map(move |&key| FieldRef::Attribute { scope, name: key.to_owned() })
    }

    /// Adds the columns of `source` that have this field.
    pub(super) fn add_needs(self, needs: &mut ColumnNeeds, source: &SourceRef) {
        needs.add(Column::ParentDistance);
        if source.schema().has(DROPPED) {
            needs.add(DROPPED);
        }
        self.attributes().for_each(|field| needs.add_field(&field, source));
    }
}

/// Returns the keys of the span attributes of which every call has one.
pub(super) fn candidate_keys() -> Vec<&'static str> {
    // A failed call may have only its operation.
    let fields = OF_CANDIDATES.iter().chain(&[LlmField::Operation]);
    let mut keys: Vec<&'static str> = fields.flat_map(|field| field.keys()).copied().collect();
    keys.sort_unstable();
    keys.dedup();
    keys
}

/// Returns false if `source` certainly has no call. Nothing is read.
pub(super) fn may_have_calls(source: &SourceRef) -> bool {
    candidate_keys().into_iter().any(|key| {
        source.schema().attribute_columns(key).next().is_some()
            || source.rest_may_have(RestScope::Span, key)
    })
}

/// The values of the attributes of one field, in the order of their keys.
struct Attributes(Vec<Vector>, LlmField);

impl Attributes {
    fn of(frame: &Frame, field: LlmField) -> Result<Self> {
        Ok(Self(
            field.attributes().map(|field| frame.vector(&field)).collect::<Result<_>>()?,
            field,
        ))
    }

    /// Returns the spans in which one of the attributes is one of `texts`.
    fn rows_among(&self, frame: &Frame, texts: &[&str]) -> BooleanBuffer {
        let mut rows = BooleanBuffer::new_unset(frame.len());
        for values in &self.0 {
            for &text in texts {
                rows = &rows | &values.compare(CompareOp::Eq, &Value::from(text));
            }
        }
        rows
    }

    /// Returns the spans in which `read` finds a value. It is asked only about spans with one of
    /// the attributes.
    fn rows_with<T>(&self, frame: &Frame, read: fn(&Self, usize) -> Option<T>) -> BooleanBuffer {
        let none = BooleanBuffer::new_unset(frame.len());
        let present = self.0.iter().fold(none, |rows, values| &rows | &values.exists());
        if present.count_set_bits() == 0 {
            return present;
        }
        BooleanBuffer::collect_bool(frame.len(), |row| {
            present.value(row) && read(self, row).is_some()
        })
    }

    fn text(&self, row: usize) -> Option<Arc<str>> {
        self.0.iter().zip(self.1.keys()).find_map(|(values, &key)| match values.single(row) {
            Value::Nil => None,
            Value::String(text) if key == PARAMETERS_KEY => model_in(&text),
            Value::String(text) => (!text.is_empty()).then_some(text),
            other => Some(other.to_string().into()),
        })
    }

    fn count(&self, row: usize) -> Option<i64> {
        let rounded =
            |count: f64| (0.0..i64::MAX as f64).contains(&count).then(|| count.round() as i64);
        self.0.iter().find_map(|values| match values.single(row) {
            Value::Int(count) => (count >= 0).then_some(count),
            Value::Float(count) => rounded(count),
            Value::String(text) if text.starts_with('{') => count_in(&text, self.1),
            Value::String(text) => text.trim().parse().ok().and_then(rounded),
            _ => None,
        })
    }
}

/// The spans of a frame by their part in finding calls.
struct Roles {
    candidates: BooleanBuffer,
    /// The candidates with a token count.
    counted: BooleanBuffer,
    failed: BooleanBuffer,
    agents: BooleanBuffer,
    tools: BooleanBuffer,
    embeddings: BooleanBuffer,
    /// The spans that have generated text, by their operation or their output tokens.
    generations: BooleanBuffer,
}

impl Roles {
    fn of(frame: &Frame) -> Result<Self> {
        let mut counted = BooleanBuffer::new_unset(frame.len());
        for &field in OF_CANDIDATES.iter().filter(|&&field| field != LlmField::Model) {
            counted = &counted | &Attributes::of(frame, field)?.rows_with(frame, Attributes::count);
        }
        let named = Attributes::of(frame, LlmField::Model)?.rows_with(frame, Attributes::text);
        let with_output = Attributes::of(frame, LlmField::OutputTokens)?
            .rows_with(frame, |output, row| output.count(row).filter(|&count| count > 0));
        let operations = Attributes::of(frame, LlmField::Operation)?;
        let tools = operations.rows_among(frame, &TOOLS);
        let without_inference = &tools | &operations.rows_among(frame, &WITHOUT_INFERENCE);
        let embeddings = operations.rows_among(frame, &EMBEDDINGS);
        let generations = operations.rows_among(frame, &GENERATIONS);
        let statuses = frame.small_ints(Column::StatusCode)?.values();
        let failed = BooleanBuffer::collect_bool(frame.len(), |row| {
            status_of(statuses[row]) == Status::Error
        });
        let described = &counted | &(&named & &!&without_inference);
        // Some libraries take the model from the response, so a failed request has none. It must not
        // replace a span above it that records the same request with its model.
        let requests = &generations | &embeddings;
        let wrapped = rows_within(frame, &(&requests & &described), &tools)?;
        Ok(Self {
            candidates: &described | &(&(&requests & &failed) & &!&wrapped),
            counted,
            failed,
            agents: operations.rows_among(frame, &AGENTS),
            tools,
            embeddings,
            generations: &with_output | &generations,
        })
    }
}

/// Returns the spans of `tops` and their descendants, down to `ends`.
fn rows_within(frame: &Frame, tops: &BooleanBuffer, ends: &BooleanBuffer) -> Result<BooleanBuffer> {
    let mut within: Vec<bool> = Vec::with_capacity(frame.len());
    for (row, &distance) in frame.small_ints(Column::ParentDistance)?.values().iter().enumerate() {
        let inherits = distance > 0 && !ends.value(row) && within[row - distance as usize];
        within.push(inherits || tops.value(row));
    }
    Ok(within.into())
}

/// The descendants of a span, down to tools.
#[derive(Clone, Copy, Default)]
struct Below {
    has_candidate: bool,
    has_counts: bool,
    last_call: Option<u32>,
}

/// One call of a model.
#[derive(Debug, Default)]
struct Call {
    /// The span with its token counts.
    counted_in: u32,
    usage: Usage,
    lacks_counts: bool,
    is_failed: bool,
    is_embedding: bool,
    /// The other spans that record it: those of frameworks above it, and those of other libraries.
    others: Vec<u32>,
    /// Its parent, if that has the response which the SDK has dropped from its own span.
    step: Option<u32>,
}

/// The calls in a frame.
#[derive(Debug)]
pub struct LlmCalls {
    /// The call of each span that is one.
    calls: HashMap<u32, Call>,
}

impl LlmCalls {
    /// Returns the columns of `source` that are needed to find calls.
    pub(super) fn needs(source: &SourceRef) -> ColumnNeeds {
        use LlmField::{Operation, Provider, ReasoningTokens, ResponseId, TotalTokens};
        let mut needs = ColumnNeeds::default();
        let further = [Operation, ResponseId, Provider, ReasoningTokens, TotalTokens];
        OF_CANDIDATES.iter().chain(&further).for_each(|field| field.add_needs(&mut needs, source));
        needs.add_field(&LIBRARY, source);
        needs.add(Column::StartOffset);
        needs.add(Column::Duration);
        needs.add(Column::StatusCode);
        needs
    }

    /// Finds the calls of those traces of `frame` that have a `kept` span. Errors: those of the
    /// source, `Exhausted`.
    pub(super) async fn read(
        frame: &mut Frame,
        group: usize,
        kept: &BooleanBuffer,
        metrics: &ScanMetrics,
    ) -> Result<Self> {
        let needs = Self::needs(frame.source());
        frame.load(&needs, metrics).await?;
        frame.hold(frame.len() * WORKING_BYTES)?;
        let roles = Roles::of(frame)?;
        let mut calls = Self::in_trees(frame.small_ints(Column::ParentDistance)?.values(), &roles);
        frame.hold(calls.calls.allocation_size())?;
        for rows in Traces::of(frame, group)?.rows() {
            if !rows.clone().any(|row| kept.value(row)) {
                rows.for_each(|row| drop(calls.calls.remove(&(row as u32))));
            }
        }
        calls.read_counts(frame, group)?;
        calls.complete_counts(frame, &roles, metrics).await?;
        calls.drop_duplicates(frame, group)?;
        Ok(calls)
    }

    /// Chooses the calls among the candidates.
    fn in_trees(distance: &[i32], roles: &Roles) -> Self {
        let Roles { candidates, counted, failed, agents, tools, embeddings, generations } = roles;
        let parent = |row: usize| (distance[row] > 0).then(|| row - distance[row] as usize);
        // For each span: whether the nearest candidate, from itself upwards, is a generation.
        let mut in_generation: Vec<bool> = Vec::with_capacity(distance.len());
        for row in 0..distance.len() {
            let inherited = parent(row).is_some_and(|parent| in_generation[parent]);
            let own = generations.value(row) && !embeddings.value(row);
            in_generation.push(if candidates.value(row) { own } else { inherited });
        }
        let mut below = vec![Below::default(); distance.len()];
        let mut calls = HashMap::<u32, Call>::new();
        for row in (0..distance.len()).rev() {
            let own = below[row];
            let call = (candidates.value(row) && !own.has_candidate).then_some(row as u32);
            if let Some(counted_in) = call {
                let is_embedding = embeddings.value(row);
                calls.insert(counted_in, Call { counted_in, is_embedding, ..Call::default() });
            }
            // An agent that has failed with its last call may be the only span with that call's input.
            let has_ended_with_call = agents.value(row)
                && failed.value(row)
                && own.last_call.is_some_and(|last| failed.value(last as usize));
            // Of several attempts, the last one has succeeded.
            if let Some(last) = own.last_call.and_then(|last| calls.get_mut(&last)) {
                if counted.value(row) && !own.has_counts {
                    last.counted_in = row as u32;
                }
                if (candidates.value(row) || has_ended_with_call) && last.others.len() < HOLDERS_MAX
                {
                    last.others.push(row as u32);
                }
            }
            let Some(parent) = parent(row) else { continue };
            if embeddings.value(row) && in_generation[parent] {
                continue;
            }
            let passed = if tools.value(row) { Below::default() } else { own };
            let above = &mut below[parent];
            above.has_candidate |= passed.has_candidate || candidates.value(row);
            above.has_counts |= passed.has_counts || counted.value(row);
            above.last_call = above.last_call.max(passed.last_call).max(call);
        }
        Self { calls }
    }

    /// Reads the counts in attributes, and adds the tokens of the cache where the input lacks them.
    fn read_counts(&mut self, frame: &Frame, group: usize) -> Result<()> {
        use LlmField::{
            CacheWriteTokens, CachedTokens, InputTokens, OutputTokens, ReasoningTokens,
        };
        let mut fields = Vec::new();
        for field in [InputTokens, OutputTokens, CachedTokens, CacheWriteTokens, ReasoningTokens] {
            fields.push(Attributes::of(frame, field)?);
        }
        let totals = Attributes::of(frame, LlmField::TotalTokens)?;
        let providers = Attributes::of(frame, LlmField::Provider)?;
        let libraries = frame.vector(&LIBRARY)?;
        let mut has_anthropic_keys = BooleanBuffer::new_unset(frame.len());
        for name in ANTHROPIC_KEYS.map(str::to_owned) {
            let values =
                frame.vector(&FieldRef::Attribute { scope: AttributeScope::Span, name })?;
            has_anthropic_keys = &has_anthropic_keys | &values.exists();
        }
        let models = Attributes::of(frame, LlmField::Model)?;
        let sender = |row: usize| {
            let library = Some(libraries.single(row).to_string()).filter(|it| !it.is_empty());
            Some((library?, providers.text(row)?, models.text(row)?))
        };
        for rows in Traces::of(frame, group)?.rows() {
            let mut excluding = HashSet::new();
            let mut in_doubt = Vec::new();
            for row in rows.map(|row| row as u32) {
                let Some(call) = self.calls.get_mut(&row) else { continue };
                let at = call.counted_in as usize;
                call.usage =
                    Usage::from_fn(|field| fields.iter().find(|it| it.1 == field)?.count(at));
                let total = totals.count(at);
                let is_copy_of_api = has_anthropic_keys.value(at)
                    && total.is_none()
                    && providers.text(at).is_some_and(|it| it.eq_ignore_ascii_case("anthropic"));
                if is_copy_of_api || call.usage.excludes_cache(total) {
                    call.usage.add_cache();
                    excluding.extend(sender(at));
                } else {
                    in_doubt.push(row);
                }
            }
            // One call shows how its library reports all calls to that model.
            for row in in_doubt.iter().filter(|_| !excluding.is_empty()) {
                if let Some(call) = self.calls.get_mut(row)
                    && sender(call.counted_in as usize).is_some_and(|it| excluding.contains(&it))
                {
                    call.usage.add_cache();
                }
            }
        }
        Ok(())
    }

    /// Takes the counts that attributes lack from the bodies of responses, and notes the calls that
    /// still lack some.
    async fn complete_counts(
        &mut self,
        frame: &mut Frame,
        roles: &Roles,
        metrics: &ScanMetrics,
    ) -> Result<()> {
        let dropped = dropped_attributes(frame)?;
        let is_incomplete = |row: u32, usage: Usage| {
            usage.input.is_none() || usage.output.is_none() && roles.generations.value(row as usize)
        };
        let mut rows: Vec<u32> = (self.calls.iter())
            .filter(|&(&row, call)| is_incomplete(row, call.usage) || dropped.value(row as usize))
            .map(|(&row, _)| row)
            .collect();
        rows.sort_unstable();
        let mut cut: Vec<u32> = Vec::new();
        let calls = &mut self.calls;
        let mut complete = |row: u32, span: &SpanTexts<'_>| -> Result<()> {
            if span.attributes.is_empty() && dropped.value(row as usize) {
                cut.push(row);
            }
            let reported = span.attributes.iter().find_map(|(_, json)| Usage::of_response(json));
            if let Some((call, reported)) = calls.get_mut(&row).zip(reported) {
                call.usage.complete(reported);
            }
            Ok(())
        };
        RESPONSES.visit(frame, &rows, metrics, &mut complete).await?;
        self.complete_from_steps(frame, &roles.failed, &cut, metrics).await?;
        for (&row, call) in &mut self.calls {
            call.is_failed = roles.failed.value(row as usize);
            call.lacks_counts = !call.is_failed && is_incomplete(row, call.usage);
        }
        Ok(())
    }

    /// Looks for the responses of the `cut` calls on their parents. A parent can stand in only for the
    /// single successful call below it, so no response counts twice.
    async fn complete_from_steps(
        &mut self,
        frame: &mut Frame,
        failed: &BooleanBuffer,
        cut: &[u32],
        metrics: &ScanMetrics,
    ) -> Result<()> {
        if cut.is_empty() {
            return Ok(());
        }
        frame.hold(frame.len() * size_of::<u32>())?;
        let distance = frame.small_ints(Column::ParentDistance)?.values();
        // For each span: the successful calls among itself and its descendants.
        let mut successes = vec![0_u32; distance.len()];
        for (row, &up) in distance.iter().enumerate().rev() {
            let own = successes[row] + u32::from(self.is_call(row) && !failed.value(row));
            successes[row] = own;
            if up > 0 {
                successes[row - up as usize] += own;
            }
        }
        let mut callers = HashMap::<u32, u32>::new();
        for &row in cut {
            let parent = row - distance[row as usize].max(0) as u32;
            if parent != row && !failed.value(row as usize) && successes[parent as usize] == 1 {
                callers.insert(parent, row);
            }
        }
        let mut steps: Vec<u32> = callers.keys().copied().collect();
        steps.sort_unstable();
        let calls = &mut self.calls;
        let mut complete = |step: u32, span: &SpanTexts<'_>| -> Result<()> {
            let reply = span.attributes.iter().find_map(|(_, json)| reply_of_step(json));
            let call = calls.get_mut(&callers[&step]).filter(|call| !call.is_embedding);
            if let Some((call, reply)) = call.zip(reply) {
                call.usage.complete(Usage::of_reply(&reply));
                call.step = Some(step);
            }
            Ok(())
        };
        RESPONSES.visit(frame, &steps, metrics, &mut complete).await?;
        Ok(())
    }

    /// Keeps one span of each call that several libraries have recorded in different branches.
    fn drop_duplicates(&mut self, frame: &Frame, group: usize) -> Result<()> {
        let ids = Attributes::of(frame, LlmField::ResponseId)?;
        let models = Attributes::of(frame, LlmField::Model)?;
        let libraries = frame.vector(&LIBRARY)?;
        let starts = frame.ints(Column::StartOffset)?.values();
        let durations = frame.ints(Column::Duration)?.values();
        let traces = Traces::of(frame, group)?;
        for rows in traces.rows() {
            let (mut records, memory) = (Vec::new(), frame.scratch_memory());
            for row in rows {
                let Some(&Call { usage, is_failed, .. }) = self.calls.get(&(row as u32)) else {
                    continue;
                };
                let record = Record {
                    row,
                    response_id: ids.text(row),
                    model: models.text(row),
                    library: libraries.single(row).to_string(),
                    counts: [usage.input, usage.output, usage.cached, usage.written],
                    is_failed,
                    start: starts[row],
                    end: starts[row].saturating_add(durations[row]),
                };
                memory.grow(record.bytes())?;
                records.push(record);
            }
            for (row, kept) in duplicate_rows(&records) {
                let others = self.calls.remove(&(row as u32)).map(|call| call.others);
                if let Some(kept) = self.calls.get_mut(&(kept as u32)) {
                    kept.others.insert(0, row as u32);
                    kept.others.extend(others.into_iter().flatten());
                    kept.others.truncate(HOLDERS_MAX);
                }
            }
        }
        Ok(())
    }

    /// Returns true if the span of `row` is a call.
    pub(super) fn is_call(&self, row: usize) -> bool {
        self.calls.contains_key(&(row as u32))
    }

    /// Returns the spans that may have the messages of the call in `row`, the likeliest first.
    pub(super) fn holders(&self, row: u32) -> impl Iterator<Item = u32> {
        let call = self.calls.get(&row).filter(|call| !call.is_embedding);
        call.into_iter().flat_map(move |call| [row].into_iter().chain(call.others.iter().copied()))
    }

    /// Returns the span of the framework's step that has the response of the call in `row`, if the SDK
    /// has dropped it from the call's own span.
    pub(super) fn step(&self, row: u32) -> Option<u32> {
        self.calls.get(&row)?.step
    }

    /// Returns `field` of the calls in `rows` as `kind`. Errors: `Internal` if its columns are not
    /// loaded, `Data`, `Exhausted`.
    pub(super) fn values(
        &self,
        frame: &Frame,
        group: usize,
        field: LlmField,
        kind: SqlType,
        rows: &[u32],
    ) -> Result<ArrayRef> {
        let calls = rows.iter().map(|row| self.calls.get(row));
        match (field, kind) {
            (LlmField::LacksCounts, _) => {
                return Ok(Arc::new(BooleanArray::from_iter(
                    calls.map(|it| Some(it?.lacks_counts)),
                )));
            }
            (LlmField::ConversationKey, _) => {
                return Ok(Arc::new(Int64Array::from(conversation_keys(frame, group, rows)?)));
            }
            (_, SqlType::Int) => {
                return Ok(Arc::new(Int64Array::from_iter(calls.map(|it| it?.usage.get(field)))));
            }
            _ => {}
        }
        let attributes = Attributes::of(frame, field)?;
        let all = |owners: Vec<u32>| -> Vec<Option<u32>> { owners.into_iter().map(Some).collect() };
        let owners = match field {
            LlmField::Conversation => all(conversation_owners(frame, group, &attributes, rows)?),
            LlmField::Provider => all(own_or_wrappers(frame, &attributes, rows)?),
            LlmField::SubAgent => sub_agents(frame, &attributes, rows)?,
            _ => all(rows.to_vec()),
        };
        let text = |&owner: &Option<u32>| {
            let text = owner.and_then(|row| attributes.text(row as usize));
            let text = text.map(|text| match field {
                LlmField::RequestModel => Arc::from(without_date(&text)),
                _ => text,
            });
            // Many calls may repeat one long text of a dictionary or of an ancestor.
            frame.hold(2 * text.as_ref().map_or(0, |text| text.len()))?;
            Ok(text.map_or(Value::Nil, Value::String))
        };
        arrays::of_vector(&Vector::Values(owners.iter().map(text).collect::<Result<_>>()?), kind)
    }

    /// Returns the costs of the calls in `rows`. A call without a price or without any count has
    /// none. Errors: those of [`values`](Self::values), `Invalid` for a wrong pattern.
    pub(super) fn costs(&self, frame: &Frame, prices: &[Price], rows: &[u32]) -> Result<ArrayRef> {
        let (prices, models) = (PriceList::of(prices)?, Attributes::of(frame, LlmField::Model)?);
        let mut known: HashMap<Arc<str>, Option<&Price>> = HashMap::new();
        let cost = |row: &u32| {
            let Usage { input, output, cached, written, .. } = self.calls.get(row)?.usage;
            input.or(cached).or(written).or(output)?;
            let model = models.text(*row as usize)?;
            let price = (*known.entry(model).or_insert_with_key(|model| prices.find(model)))?;
            let [input, cached, written, output] =
                [input, cached, written, output].map(Option::unwrap_or_default);
            Some(price.cost(input, cached, written, output))
        };
        Ok(Arc::new(Float64Array::from_iter(rows.iter().map(cost))))
    }
}

/// Returns the name of a model without the date at its end. Some libraries record the snapshot that
/// has answered as the requested model, and a span does not show whether its library does.
fn without_date(model: &str) -> &str {
    let before = |pattern: &str| {
        let (name, end) = model.split_at_checked(model.len().checked_sub(pattern.len())?)?;
        let fits = |(sign, wanted): (u8, u8)| match wanted {
            b'#' => sign.is_ascii_digit(),
            _ => sign == wanted,
        };
        (!name.is_empty() && end.bytes().zip(pattern.bytes()).all(fits)).then_some(name)
    };
    let dated = ["-20##-##-##", "-20######", "@20######"].into_iter().find_map(before);
    // In the names of other providers, four digits may be a size or a version.
    dated.or_else(|| before("-####").filter(|name| name.starts_with("gpt-"))).unwrap_or(model)
}

/// Returns the spans of which the SDK has dropped attributes. Errors: `Internal` unless the columns
/// of some [`LlmField`] are loaded.
pub(super) fn dropped_attributes(frame: &Frame) -> Result<BooleanBuffer> {
    if !frame.source().schema().has(DROPPED) {
        return Ok(BooleanBuffer::new_unset(frame.len()));
    }
    let counts = frame.ints(DROPPED)?;
    Ok(BooleanBuffer::collect_bool(frame.len(), |row| {
        counts.is_valid(row) && counts.value(row) > 0
    }))
}

/// Returns [`LlmField::ConversationKey`] of the calls in `rows`. Errors: `Internal` if its columns
/// or [those of calls](LlmCalls::needs) are not loaded, `Data`, `Exhausted`.
pub(super) fn conversation_keys(frame: &Frame, group: usize, rows: &[u32]) -> Result<Vec<i64>> {
    let ids = Attributes::of(frame, LlmField::Conversation)?;
    let owners = conversation_owners(frame, group, &ids, rows)?;
    let (traces, places) = Traces::of(frame, group)?.ids_of(rows);
    let key = |(owner, place): (u32, i32)| match ids.text(owner as usize) {
        Some(id) => hash_of(&*id) as i64,
        None => hash_of(&traces[place as usize]) as i64,
    };
    Ok(owners.into_iter().zip(places).map(key).collect())
}

/// Returns for each of `rows` the span with its conversation id. A call whose SDK may have dropped
/// the id takes the last one before it in its trace.
fn conversation_owners(
    frame: &Frame,
    group: usize,
    ids: &Attributes,
    rows: &[u32],
) -> Result<Vec<u32>> {
    let with_id = ids.rows_with(frame, Attributes::text);
    let dropped = dropped_attributes(frame)?;
    let mut nearest = nearest_with_id(frame, &with_id)?;
    if dropped.count_set_bits() > 0 {
        for trace in Traces::of(frame, group)?.rows() {
            let mut last = None;
            for row in trace {
                if with_id.value(nearest[row] as usize) {
                    last = Some(nearest[row]);
                } else if let Some(last) = last.filter(|_| dropped.value(row)) {
                    nearest[row] = last;
                }
            }
        }
    }
    Ok(rows.iter().map(|&row| nearest[row as usize]).collect())
}

/// Returns for each span the nearest one `with_id`, from itself upwards, or else its root. Frameworks give a
/// sub-agent an id of its own, so ids do not count below a tool with a conversation, or an agent that names one.
fn nearest_with_id(frame: &Frame, with_id: &BooleanBuffer) -> Result<Vec<u32>> {
    frame.hold(frame.len() * (size_of::<u32>() + size_of::<bool>()))?;
    let operations = Attributes::of(frame, LlmField::Operation)?;
    let tools = operations.rows_among(frame, &TOOLS);
    let agents = operations.rows_among(frame, &AGENTS);
    let mut nearest: Vec<u32> = Vec::with_capacity(frame.len());
    // For each span: whether its descendants keep its conversation.
    let mut is_final: Vec<bool> = Vec::with_capacity(frame.len());
    for (row, &distance) in frame.small_ints(Column::ParentDistance)?.values().iter().enumerate() {
        let parent = (distance > 0).then(|| row - distance as usize);
        let is_nested = parent.is_some_and(|parent| is_final[parent]);
        let giver = parent.filter(|_| is_nested || !with_id.value(row));
        let owner = giver.map_or(row as u32, |parent| nearest[parent]);
        nearest.push(owner);
        is_final.push(
            is_nested
                || tools.value(row) && with_id.value(owner as usize)
                || agents.value(row) && with_id.value(row),
        );
    }
    Ok(nearest)
}

/// Returns for each of `rows` the span with the name of its [`LlmField::SubAgent`].
fn sub_agents(frame: &Frame, names: &Attributes, rows: &[u32]) -> Result<Vec<Option<u32>>> {
    frame.hold(frame.len() * size_of::<Option<u32>>())?;
    let operations = Attributes::of(frame, LlmField::Operation)?;
    let tools = operations.rows_among(frame, &TOOLS);
    let agents = operations.rows_among(frame, &AGENTS);
    let mut nearest: Vec<Option<u32>> = Vec::with_capacity(frame.len());
    for (row, &distance) in frame.small_ints(Column::ParentDistance)?.values().iter().enumerate() {
        let inherited = if distance > 0 { nearest[row - distance as usize] } else { None };
        let is_owner = tools.value(row)
            || inherited.is_some() && agents.value(row) && names.text(row).is_some();
        nearest.push(if is_owner { Some(row as u32) } else { inherited });
    }
    Ok(rows.iter().map(|&row| nearest[row as usize]).collect())
}

/// Returns each of `rows`, or its parent if the row lacks the text and both name the same model.
fn own_or_wrappers(frame: &Frame, attributes: &Attributes, rows: &[u32]) -> Result<Vec<u32>> {
    let models = Attributes::of(frame, LlmField::Model)?;
    let distance = frame.small_ints(Column::ParentDistance)?.values();
    let owner = |&row: &u32| {
        let parent = row - distance[row as usize].max(0) as u32;
        let inherits = attributes.text(row as usize).is_none()
            && models.text(row as usize) == models.text(parent as usize);
        if inherits { parent } else { row }
    };
    Ok(rows.iter().map(owner).collect())
}
