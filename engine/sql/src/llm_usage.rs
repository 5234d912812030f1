//! The token counts of a call, and how they are read from JSON: from the object in which Langfuse's
//! SDKs report usage, or from the body of a response.
//!
//! A usage object either has totals of which its details are a part, as OpenAI's and Google's do, or
//! flat buckets that do not overlap, such as Anthropic's `input_tokens` and `cache_read_input_tokens`.

use std::sync::Arc;

use serde_json::Value;

use super::{llm_calls::LlmField, llm_spans::Wanted};

/// The span attribute with Langfuse's object.
pub(super) const USAGE_KEY: &str = "langfuse.observation.usage_details";

/// The longest such object that is parsed.
const BYTES_MAX: usize = 4 << 10;

/// The span attributes with the body of a response.
pub(super) const RESPONSES: Wanted = Wanted {
    is_key: |key| matches!(key, "output.value" | "langfuse.observation.output"),
    has_events: false,
};

/// The places of the usage object in a response.
const USAGE_PATHS: [&str; 7] = [
    "/usage",
    "/usage_metadata",
    "/usageMetadata",
    "/raw/usage",
    "/generations/0/0/message/kwargs/usage_metadata",
    "/llm_output/token_usage",
    "/llm_output/usage",
];

/// The token counts of one call. None means unknown.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Usage {
    pub(super) input: Option<i64>,
    pub(super) output: Option<i64>,
    pub(super) cached: Option<i64>,
    pub(super) written: Option<i64>,
    pub(super) reasoning: Option<i64>,
}

impl Usage {
    /// Takes each count from `count`.
    pub(super) fn from_fn(count: impl Fn(LlmField) -> Option<i64>) -> Self {
        Self {
            input: count(LlmField::InputTokens),
            output: count(LlmField::OutputTokens),
            cached: count(LlmField::CachedTokens),
            written: count(LlmField::CacheWriteTokens),
            reasoning: count(LlmField::ReasoningTokens),
        }
    }

    /// Reads the usage in the body of a response.
    pub(super) fn of_response(json: &str) -> Option<Self> {
        let response: Value = serde_json::from_str(json).ok()?;
        let usage =
            USAGE_PATHS.iter().find_map(|it| response.pointer(it).filter(|it| it.is_object()))?;
        Some(Self::from_fn(|field| count_of(usage, field)))
    }

    /// Reads the usage in a result of [`reply_of_step`].
    pub(super) fn of_reply(reply: &Value) -> Self {
        Self::from_fn(|field| count_of(reply.get("usage_metadata")?, field))
    }

    /// Takes the counts that are unknown from `reported`.
    pub(super) fn complete(&mut self, reported: Self) {
        let own = *self;
        *self = Self::from_fn(|field| own.get(field).or(reported.get(field)));
        // The attribute may exclude a cache whose count was dropped.
        self.input = own.input.max(reported.input);
    }

    /// Returns the count `field`.
    pub(super) fn get(self, field: LlmField) -> Option<i64> {
        match field {
            LlmField::InputTokens => self.input,
            LlmField::OutputTokens => self.output,
            LlmField::CachedTokens => self.cached,
            LlmField::CacheWriteTokens => self.written,
            LlmField::ReasoningTokens => self.reasoning,
            _ => None,
        }
    }

    /// Returns the tokens that were read from the provider's cache or written to it.
    fn of_cache(self) -> i64 {
        self.cached.unwrap_or(0).saturating_add(self.written.unwrap_or(0))
    }

    /// Adds these tokens to the input.
    pub(super) fn add_cache(&mut self) {
        self.input = self.input.map(|input| input.saturating_add(self.of_cache()));
    }

    /// Returns true if the input cannot include the tokens of the cache: it is smaller than they
    /// are, or they must be added to reach the reported `total`.
    pub(super) fn excludes_cache(self, total: Option<i64>) -> bool {
        let Some(input) = self.input.filter(|_| self.of_cache() > 0) else { return false };
        let sum = input.saturating_add(self.of_cache()).saturating_add(self.output.unwrap_or(0));
        input < self.of_cache() || total == Some(sum)
    }
}

/// Returns the message of a model, if it is the only one in the output `json` of a step of LangChain or
/// LangGraph. An output with several messages may repeat the replies of earlier calls.
pub(super) fn reply_of_step(json: &str) -> Option<Value> {
    let output: Value = serde_json::from_str(json).ok()?;
    let command = only_item(&output)?;
    let update = command.get("update").unwrap_or(command);
    let message = only_item(update.get("messages").unwrap_or(update))?;
    let is_reply = matches!(message.get("type")?.as_str()?, "ai" | "AIMessageChunk");
    is_reply.then(|| message.get("data").unwrap_or(message).clone())
}

/// Returns the item of a list that has exactly one. Any other value is its own item.
fn only_item(value: &Value) -> Option<&Value> {
    match value.as_array() {
        Some(items) => items.first().filter(|_| items.len() == 1),
        None => Some(value),
    }
}

/// Returns the count `field` of the usage object `json`.
pub(super) fn count_in(json: &str, field: LlmField) -> Option<i64> {
    if json.len() > BYTES_MAX {
        return None;
    }
    count_of(&serde_json::from_str::<Value>(json).ok()?, field)
}

/// Returns the model that the JSON parameters of a request name.
pub(super) fn model_in(json: &str) -> Option<Arc<str>> {
    let parameters: Value = serde_json::from_str(json).ok()?;
    let named = |key: &str| parameters.get(key)?.as_str().filter(|name| !name.is_empty());
    ["model", "model_name", "model_id", "modelId"].into_iter().find_map(named).map(Arc::from)
}

fn count_of(usage: &Value, field: LlmField) -> Option<i64> {
    let count = |value: &Value| value.as_i64().filter(|&count| count >= 0);
    let first = |paths: &[&str]| paths.iter().find_map(|path| count(usage.pointer(path)?));
    let buckets = |side: &str| {
        // Bedrock repeats each bucket of the cache under a name that ends with `Count`.
        let is_own = |key: &str| key.to_ascii_lowercase().contains(side) && !key.ends_with("Count");
        let own = usage.as_object()?.iter().filter(|(key, _)| is_own(key));
        own.filter_map(|(_, value)| count(value)).reduce(i64::saturating_add)
    };
    let thoughts = || first(&["/thoughts_token_count", "/thoughtsTokenCount"]);
    match field {
        LlmField::InputTokens => {
            first(&["/prompt_tokens", "/promptTokens", "/prompt_token_count", "/promptTokenCount"])
                .or_else(|| buckets("input"))
        }
        LlmField::OutputTokens => first(&["/completion_tokens", "/completionTokens"])
            .or_else(|| {
                let answer = first(&["/candidates_token_count", "/candidatesTokenCount"])?;
                Some(answer.saturating_add(thoughts().unwrap_or(0)))
            })
            .or_else(|| buckets("output")),
        LlmField::CachedTokens => first(&[
            "/prompt_tokens_details/cached_tokens",
            "/input_tokens_details/cached_tokens",
            "/input_token_details/cache_read",
            "/input_cached_tokens",
            "/input_cache_read",
            "/cache_read_input_tokens",
            "/cacheReadInputTokens",
            "/cached_content_token_count",
            "/cachedContentTokenCount",
        ]),
        LlmField::CacheWriteTokens => first(&[
            "/input_token_details/cache_creation",
            "/input_cache_creation",
            "/cache_creation_input_tokens",
            "/cacheWriteInputTokens",
        ]),
        LlmField::ReasoningTokens => first(&[
            "/completion_tokens_details/reasoning_tokens",
            "/output_tokens_details/reasoning_tokens",
            "/output_token_details/reasoning",
            "/output_reasoning_tokens",
            "/output_reasoning",
        ])
        .or_else(thoughts),
        _ => None,
    }
}
