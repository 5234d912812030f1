//! Finds the traces in which detectors find something, as `skein intake try --all` does.

use std::collections::BTreeSet;

use serde::Deserialize;
use serde_json::{Value, json};
use skein_base::error::{Error, Result};
use skein_catalog::redaction::{detectors::Detector, without_scope};

use super::{coverage, trial};
use crate::{http::Api, server::Seconds, sql};

#[derive(Deserialize)]
struct Match {
    trace_id: String,
}

/// Returns the ids of the traces in `window` in which `detectors` find a secret. With `attributes`, only these are
/// searched. Errors: those of the server; `Invalid` if some traces cannot be read, or there are none.
pub(crate) async fn detected_traces(
    api: &Api,
    tenant: Option<&str>,
    detectors: &[Detector],
    attributes: &[String],
    window: Seconds,
) -> Result<BTreeSet<String>> {
    // A mask takes a key in every scope, even if it is written with one.
    let plain = attributes.iter().filter_map(|key| without_scope(key));
    let keys: Vec<&str> = attributes.iter().map(String::as_str).chain(plain).collect();
    let names: BTreeSet<&str> = detectors.iter().map(|detector| detector.name()).collect();
    let rule = |name: &str| json!({ "name": name, "action": "redact", "detector": name, "attributes": keys });
    let rules = names.into_iter().map(rule).collect::<Value>().to_string();
    let trial = trial::run(api, &rules, window, true).await?;
    if let Some(gap) = coverage::gap(&trial.rows, &[], tenant) {
        return Err(Error::invalid(gap));
    }
    let mut ids = BTreeSet::new();
    for part in trial.matching_parts {
        let statement =
            format!("SELECT trace_id FROM rule_matches({}, {})", sql::text(&rules), part.for_sql());
        let matches: Vec<Match> = sql::records(api, &statement).await?;
        ids.extend(matches.into_iter().map(|found| found.trace_id));
    }
    Ok(ids)
}
