//! The state of a deletion as JSON. It never has the ids of the traces.

use serde_json::{Value, json};
use skein_base::clock::format_rfc3339;
use skein_catalog::{
    deletions::{Action, Deletion, State},
    redaction::written_pattern,
};
use skein_spans::BlockId;

/// The places that may still have copies of erased spans.
const NOT_REACHED: [&str; 6] = [
    "old versions and soft-deleted objects in the bucket, until they expire. GCS soft-deletes for 7 days by default",
    "backups and replicas of the store",
    "exports, and query results that clients have saved",
    "labels and exemplars that were sent to Prometheus, and the labels and annotations of alerts",
    "trace ids in the links of other traces, and span names that remain only in rollups after \
     downsampling",
    "logs of clients, proxies and Skein that quote a span or a query",
];

/// Returns the answer of `GET /api/deletions/ID`.
pub(crate) fn receipt(deletion: &Deletion) -> Value {
    let receipt = &deletion.receipt;
    let (action, attributes, pattern, detectors) = match &deletion.action {
        Action::Delete => ("delete", &[][..], None, &[][..]),
        Action::Mask { attributes, pattern, detectors } => {
            ("mask", &attributes[..], pattern.as_deref(), &detectors[..])
        }
    };
    let state = match receipt.state {
        State::Erased if receipt.is_undone() => "restored",
        _ if receipt.is_undone() => "cancelled",
        _ if receipt.undo.is_some() => "cancelling",
        State::Hidden => "hidden",
        State::Rewritten => "rewritten",
        State::Erased => "erased",
        State::Incomplete => "incomplete",
    };
    let names = |blocks: &[BlockId]| blocks.iter().map(BlockId::to_string).collect::<Vec<_>>();
    json!({
        "id": deletion.id.to_string(),
        "action": action,
        "state": state,
        "query": deletion.query,
        "attributes": attributes,
        "pattern": pattern.map(written_pattern),
        "detectors": detectors,
        "key_name": receipt.key_name,
        "requested": format_rfc3339(receipt.requested_unix_nano),
        "rewritten": receipt.rewritten_unix_nano.map(format_rfc3339),
        "erased": receipt.erased_unix_nano.map(format_rfc3339),
        "undone": receipt.undo.as_ref().and_then(|undo| undo.finished_unix_nano).map(format_rfc3339),
        "undone_by": receipt.undo.as_ref().and_then(|undo| undo.key_name.as_deref()),
        "traces": receipt.traces,
        "spans": receipt.spans,
        "replaced_blocks": names(&receipt.replaced_blocks),
        "new_blocks": names(&receipt.new_blocks),
        "obstacles": receipt.obstacles,
        "left": receipt.left,
        "not_reached": NOT_REACHED,
    })
}
