//! Reads and writes the rules of `ingestion.rules`, for `#[serde(with = …)]`.

use serde::{Deserialize, Deserializer, Serializer, de::Error as _};
use serde_yaml_ng::Value;
use skein_intake::rules::{Definition, RULES_MAX, Rule, Rules};

use super::keyed;

/// The most rules of one list. A tenant has those of the defaults, of the entry `*` and of its own entry.
const LIST_RULES_MAX: usize = 40;
const _: () = assert!(3 * LIST_RULES_MAX <= RULES_MAX);

pub(super) fn serialize<S: Serializer>(rules: &Rules, to: S) -> Result<S::Ok, S::Error> {
    to.collect_seq(rules.iter().map(Rule::definition))
}

pub(super) fn deserialize<'de, D: Deserializer<'de>>(from: D) -> Result<Rules, D::Error> {
    let definitions = definitions(Value::deserialize(from)?).map_err(D::Error::custom)?;
    if definitions.len() > LIST_RULES_MAX {
        return Err(D::Error::custom(format!(
            "more than {LIST_RULES_MAX} rules; one rule can list many attributes, and || combines filters"
        )));
    }
    Rules::new(definitions).map_err(D::Error::custom)
}

/// Reads a list of rules without compiling them. The error names the rule, and never quotes a key.
pub fn definitions(list: Value) -> Result<Vec<Definition>, String> {
    let Value::Sequence(list) = list else {
        return Err("expected a list of rules, each with name and action".to_owned());
    };
    let read = |(at, rule): (usize, Value)| {
        let place = rule["name"].as_str().map_or(format!("{}", at + 1), |it| format!("'{it}'"));
        definition(rule).map_err(|problem| format!("rule {place}: {problem}"))
    };
    list.into_iter().enumerate().map(read).collect()
}

fn definition(rule: Value) -> Result<Definition, String> {
    if rule["filter"].is_mapping() {
        return Err("put the filter in quotes, or YAML parses its braces as a mapping".to_owned());
    }
    if !rule["key"].is_null() && !rule["key"].is_string() {
        return Err("put the key in quotes".to_owned());
    }
    keyed::from_value("", rule)
}
