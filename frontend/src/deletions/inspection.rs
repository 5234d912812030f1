//! Reads the traces of a request one by one: whether they are stored, and what a mask does to them.

use std::collections::BTreeSet;

use futures::{StreamExt, stream};
use skein_base::{error::Result, tenant::TenantId};
use skein_catalog::redaction::{Effect, Leftover, Preview, without_scope};
use skein_query::TraceRequest;
use skein_spans::TraceId;
use tokio::time::{Instant, timeout_at};

use super::matches::Matches;
use crate::{Frontend, text::table};

const READS_AT_ONCE: usize = 8;
/// A key that is less similar to a missing one is not suggested. 1 is equality.
const SIMILARITY_MIN: f64 = 0.6;
/// The most leftovers that get a sentence of their own.
const SENTENCES_MAX: usize = 10;
/// The texts that users try to mask as attributes, in lower case and without separators.
const INTRINSICS: [&str; 7] = [
    "name",
    "spanname",
    "eventname",
    "rootname",
    "statusmessage",
    "spanstatusmessage",
    "tracestate",
];

/// The result of reading traces. Those that are in neither count were not read.
#[derive(Default)]
pub(super) struct Inspection {
    pub(super) stored: u64,
    /// The traces without visible spans.
    pub(super) missing: Vec<u128>,
    /// Why the other traces were not read.
    pub(super) failure: Option<String>,
}

impl Inspection {
    /// Reads the examples of `found`, and then `ids`, until `deadline`. With a `preview`, the examples
    /// lose their secrets. Cost: a trace by id each. Errors: `Internal`.
    pub(super) async fn of(
        frontend: &Frontend,
        tenant: &TenantId,
        ids: &BTreeSet<u128>,
        found: &mut Matches,
        mut preview: Option<&mut Preview<'_>>,
        deadline: Instant,
    ) -> Result<Self> {
        let mut order = found.example_ids();
        let others: Vec<u128> = ids.iter().copied().filter(|id| !order.contains(id)).collect();
        order.extend(others);
        let read = |id: u128| async move {
            let request = TraceRequest::whole(TraceId(id.to_be_bytes()));
            (id, frontend.queries.trace_by_id(tenant, request).await)
        };
        let mut traces = stream::iter(order).map(read).buffered(READS_AT_ONCE);
        let (mut inspection, mut unread_examples) = (Self::default(), found.example_ids());
        loop {
            // A timeout does not fire while the next trace is always ready.
            let next = match timeout_at(deadline, traces.next()).await {
                Ok(None) => break,
                Ok(Some(next)) if Instant::now() < deadline => next,
                _ => {
                    inspection.failure = Some("the check timed out".to_owned());
                    break;
                }
            };
            match next {
                (_, Err(error)) => inspection.failure = Some(error.to_string()),
                (_, Ok(trace)) if trace.stats.oversized_trace.is_some() => {
                    inspection.failure = crate::merge::stats::cut_trace_message(&trace.stats)
                }
                (id, Ok(trace)) if trace.spans.is_empty() => inspection.missing.push(id),
                (id, Ok(trace)) => {
                    if let Some(preview) = &mut preview {
                        match trace.resource_spans() {
                            Ok(mut spans) => {
                                preview.add(&mut spans, &mut found.texts_of_example(id))?
                            }
                            Err(error) => {
                                inspection.failure = Some(error.to_string());
                                continue;
                            }
                        }
                    }
                    inspection.stored += 1;
                    unread_examples.retain(|example| *example != id);
                }
            }
        }
        for id in unread_examples {
            found.texts_of_example(id).into_iter().for_each(String::clear);
        }
        Ok(inspection)
    }
}

/// Returns the name of a reason in the API.
pub(super) fn reason_name(reason: Leftover) -> &'static str {
    match reason {
        Leftover::Copy => "copy",
        Leftover::Number => "number",
        Leftover::Bytes => "bytes",
        Leftover::Key => "key",
        Leftover::Nested => "nested",
    }
}

/// Returns a sentence for each attribute of a mask that no trace has, and for the values that stay.
pub(super) fn flaws(effect: &Effect, attributes: &[String]) -> Vec<String> {
    let missing = attributes.iter().filter(|named| !effect.has_attribute(named));
    let missing = missing
        .map(|named| format!("no selected trace has the attribute {named}{}", hint(named, effect)));
    let mut leftovers: Vec<_> = effect.leftovers.iter().collect();
    leftovers.sort_by_key(|(_, values)| std::cmp::Reverse(**values));
    let more = leftovers.len().saturating_sub(SENTENCES_MAX);
    let leftovers = leftovers.into_iter().take(SENTENCES_MAX).map(|((place, reason), values)| {
        let why = match reason {
            Leftover::Copy => {
                "a masked value also occurs there. Mask that attribute too, or use a pattern without attributes"
            }
            Leftover::Number => {
                "the value is a number, and a pattern replaces only strings. Mask the whole attribute, without a pattern"
            }
            Leftover::Bytes => {
                "the value is bytes, and the pattern matches only their hex or Base64 form. Mask the whole attribute, without a pattern"
            }
            Leftover::Key => "the match is in the attribute's key, and keys stay. Delete the traces",
            Leftover::Nested => {
                "the named attribute is an entry of this map. Mask the whole map, or use a pattern"
            }
        };
        format!("the mask leaves {} of {place}: {why}", table::count(*values, "value"))
    });
    let more = (more > 0).then(|| format!("the mask leaves values of {more} more keys"));
    missing.take(SENTENCES_MAX).chain(leftovers).chain(more).collect()
}

fn hint(named: &str, effect: &Effect) -> String {
    let letters = named.to_lowercase().replace(|c: char| !c.is_alphanumeric(), "");
    if INTRINSICS.contains(&letters.as_str()) {
        return ". Names and status messages are not attributes: mask them with a pattern"
            .to_owned();
    }
    let wanted = without_scope(named).unwrap_or(named).trim_matches('"').to_lowercase();
    let similarity = |key: &String| {
        let key = key.to_lowercase();
        let is_part = key.split('.').any(|part| part == wanted) || key.ends_with(&wanted);
        // Unequal lengths alone rule a key out, and a comparison takes their product in steps.
        let distance = (wanted.len() <= 3 * key.len())
            .then(|| strsim::normalized_damerau_levenshtein(&wanted, &key));
        distance.unwrap_or(0.0).max(if is_part { SIMILARITY_MIN } else { 0.0 })
    };
    let similar = effect.keys.iter().map(|key| (similarity(key), key));
    match similar.max_by(|a, b| a.0.total_cmp(&b.0)) {
        _ if named.contains(',') => ". Name each attribute by itself, without commas".to_owned(),
        Some((similarity, key)) if similarity >= SIMILARITY_MIN => format!(". Did you mean {key}?"),
        _ => String::new(),
    }
}
