//! The prices of language models, from which `llm_calls` computes `cost`.

use std::{fmt, sync::Arc};

use serde::{Deserialize, Deserializer, Serialize, de};
use skein_base::error::{Error, Result};
use skein_eval::matcher::Matcher;

/// The number of tokens that a price is for.
const TOKENS_PER_PRICE: f64 = 1e6;

/// The section `llm` of the configuration.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct LlmSettings {
    /// The prices. The first one whose pattern matches a model counts.
    #[serde(deserialize_with = "numbered_prices")]
    pub prices: Vec<Price>,
}

/// Reads the list of prices. The errors of serde would not say which price is wrong.
fn numbered_prices<'de, D: Deserializer<'de>>(list: D) -> Result<Vec<Price>, D::Error> {
    struct Numbered;

    impl<'de> de::Visitor<'de> for Numbered {
        type Value = Vec<Price>;

        fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
            f.write_str("llm.prices as a list of { model, input, output }")
        }

        fn visit_seq<A: de::SeqAccess<'de>>(self, mut list: A) -> Result<Vec<Price>, A::Error> {
            let mut prices = Vec::new();
            loop {
                let at = prices.len();
                let wrong = |error: A::Error| -> A::Error {
                    de::Error::custom(format!("llm.prices[{at}]: {error}"))
                };
                let Some(price) = list.next_element().map_err(wrong)? else { return Ok(prices) };
                prices.push(price);
            }
        }
    }

    list.deserialize_seq(Numbered)
}

/// The prices of some models, per million tokens.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Price {
    /// A regular expression that must match the whole name of the model.
    pub model: String,
    /// The price of input tokens.
    pub input: f64,
    /// The price of input tokens from the provider's cache. None means `input`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cached_input: Option<f64>,
    /// The price of input tokens that are written to the provider's cache. None means `input`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cache_write_input: Option<f64>,
    /// The price of output tokens.
    pub output: f64,
}

impl LlmSettings {
    /// Checks patterns and prices. Errors: `Invalid`, with the key.
    pub fn validate(&self) -> Result<()> {
        for (at, price) in self.prices.iter().enumerate() {
            let wrong =
                |key: &str, why: String| Error::invalid(format!("llm.prices[{at}].{key}: {why}"));
            if price.model.is_empty() {
                return Err(wrong("model", "is empty; write '.*' for all models".to_owned()));
            }
            // A matcher would also start the cache of patterns, before its size is known.
            skein_traceql::compile_and_measure(&price.model).map_err(|error| {
                let advice = "write a regular expression such as 'small-.*'";
                wrong("model", format!("{}; {advice}", error.message()))
            })?;
            for (key, amount) in [
                ("input", Some(price.input)),
                ("cached_input", price.cached_input),
                ("cache_write_input", price.cache_write_input),
                ("output", Some(price.output)),
            ] {
                if let Some(amount) = amount.filter(|it| !(0.0..f64::INFINITY).contains(it)) {
                    let advice = "write the price of a million tokens, 0 or more";
                    return Err(wrong(key, format!("is {amount}; {advice}")));
                }
            }
        }
        Ok(())
    }

    /// Returns a warning for each price that an earlier pattern keeps from being used. Patterns of
    /// names, `.*` and `|` are tested with examples, and others only for equality.
    pub fn warnings(&self) -> Vec<String> {
        let examples: Vec<_> = self.prices.iter().map(|price| examples_of(&price.model)).collect();
        let mut warnings: Vec<Option<String>> = vec![None; self.prices.len()];
        for (first, earlier) in self.prices.iter().enumerate() {
            let Ok((pattern, _)) = skein_traceql::compile_and_measure(&earlier.model) else {
                continue;
            };
            for (at, price) in self.prices.iter().enumerate().skip(first + 1) {
                let shadowed = (examples[at].iter())
                    .find(|(_, names)| names.iter().all(|name| pattern.is_match(name)))
                    .map(|(alternative, _)| *alternative)
                    .or((price.model == earlier.model).then_some(price.model.as_str()));
                if let Some(shadowed) = shadowed {
                    warnings[at].get_or_insert_with(|| {
                        format!(
                            "llm.prices[{at}].model: '{shadowed}' is never used, because \
                         llm.prices[{first}] matches first; put the more specific pattern first"
                        )
                    });
                }
            }
        }
        warnings.into_iter().flatten().collect()
    }
}

/// Returns each alternative of a simple pattern with two names that it matches. Only a wildcard
/// matches the control character in the second one.
fn examples_of(pattern: &str) -> Vec<(&str, [String; 2])> {
    let example = |part: &str, any: &str| {
        part.trim_matches(['^', '$']).replace(".*", any).replace(".+", "\u{1}").replace("\\.", ".")
    };
    if example(pattern, "").contains(['(', '[', '{', '\\', '?', '*', '+']) {
        return Vec::new();
    }
    pattern
        .split('|')
        .map(|part| (part, [example(part, ""), example(part, "\u{1}\u{1}")]))
        .collect()
}

impl Price {
    /// Returns the cost of a call. `input` includes the tokens that were `cached` or `written` to
    /// the cache.
    pub(super) fn cost(&self, input: i64, cached: i64, written: i64, output: i64) -> f64 {
        // The input may be unknown, and then counts as 0.
        let fresh = input.saturating_sub(cached).saturating_sub(written).max(0);
        let of_cached = cached as f64 * self.cached_input.unwrap_or(self.input)
            + written as f64 * self.cache_write_input.unwrap_or(self.input);
        (fresh as f64 * self.input + of_cached + output as f64 * self.output) / TOKENS_PER_PRICE
    }
}

/// Prices with compiled patterns.
#[derive(Debug)]
pub(super) struct PriceList<'a>(Vec<(Arc<Matcher>, &'a Price)>);

impl<'a> PriceList<'a> {
    /// Compiles the patterns, unless they were used recently. Errors: `Invalid`.
    pub(super) fn of(prices: &'a [Price]) -> Result<Self> {
        let compiled = |price: &'a Price| Ok((Matcher::of(&price.model)?, price));
        Ok(Self(prices.iter().map(compiled).collect::<Result<_>>()?))
    }

    /// Returns the first price for `model`.
    pub(super) fn find(&self, model: &str) -> Option<&'a Price> {
        self.0.iter().find(|(pattern, _)| pattern.is_match(model)).map(|(_, price)| *price)
    }
}
