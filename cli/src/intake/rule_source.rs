//! Reads the rules to try: from a file, from arguments or from the server.

use std::path::Path;

use serde::Deserialize;
use serde_yaml_ng::Value;
use skein_base::{
    error::{Error, Result},
    tenant::TenantId,
    text,
};
use skein_config::{ingestion_rules, yaml};
use skein_intake::{rules::Definition, stored::trial::parse_rules};

use crate::{http::Api, sql::unreadable};

/// Returns the rules that the server applies. Errors: those of the server; `NotFound` if it has none.
pub(super) async fn in_force(api: &Api) -> Result<Vec<Definition>> {
    #[derive(Deserialize)]
    struct Answer {
        rules: Vec<Definition>,
    }
    let answer = api.get("/api/intake/rules", &[], "application/json").await?;
    let Answer { rules } = serde_json::from_slice(&answer).map_err(unreadable)?;
    if rules.is_empty() {
        return Err(Error::not_found(
            "this tenant has no ingestion rules; name a file, or use --rule",
        ));
    }
    Ok(rules)
}

/// Reads one rule from each text. Errors: `Invalid`.
pub(super) fn of_lines(lines: &[String]) -> Result<Vec<Definition>> {
    let rules = lines.iter().map(|line| parse(line)).collect::<Result<Vec<Value>>>()?;
    ingestion_rules::definitions(Value::Sequence(rules)).map_err(Error::invalid)
}

/// Reads the rules that a file has for `tenant`. Errors: `Invalid`, with the name of the file.
pub(super) fn of_file(path: &Path, tenant: Option<&str>) -> Result<Vec<Definition>> {
    let read = || -> Result<Vec<Definition>> {
        let bytes = std::fs::read(path)
            .map_err(|error| Error::invalid("failed to read the file").with_source(error))?;
        of_document(&parse(&text::decode(&bytes)?)?, tenant.unwrap_or(TenantId::single().as_str()))
    };
    read().map_err(|error| error.context(path.display()))
}

fn parse(text: &str) -> Result<Value> {
    Ok(yaml::plain(yaml::read(text)?.content))
}

/// The lists of an overrides file add up, as they do in the server.
fn of_document(document: &Value, tenant: &str) -> Result<Vec<Definition>> {
    let mut lists = vec![document, &document["rules"], &document["ingestion"]["rules"]];
    for entry in ["defaults", "*", tenant].map(|name| &document["overrides"][name]) {
        let profile = entry.get("profile").map(|name| &document["profiles"][name]);
        lists.push(&profile.unwrap_or(entry)["ingestion"]["rules"]);
    }
    let mut rules: Vec<Definition> = Vec::new();
    for list in lists.into_iter().filter(|list| list.is_sequence()) {
        let more = ingestion_rules::definitions(list.clone()).map_err(Error::invalid)?;
        rules.retain(|rule| more.iter().all(|other| other.name != rule.name));
        rules.extend(more);
    }
    if rules.is_empty() {
        return Err(Error::invalid(format!(
            "found no rules for the tenant {tenant}; expected a list of rules, or ingestion.rules below overrides"
        )));
    }
    Ok(rules)
}

/// Checks the rules, and returns them as JSON without their hash keys, since statements are logged. Errors:
/// `Invalid`.
pub(super) fn without_keys(mut rules: Vec<Definition>) -> Result<String> {
    rules.iter_mut().for_each(|rule| rule.key = None);
    let text = serde_json::json!(rules).to_string();
    parse_rules(&text)?;
    Ok(text)
}
