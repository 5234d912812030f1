//! The plan and the result of a restore as text.

use skein_base::tenant::TenantId;
use skein_compact::restore::Report;

use crate::table::{self, count};

/// The most problems of a tenant that are printed.
const PROBLEMS_MAX: usize = 20;

/// Returns the lines about one tenant. `is_done` is false for a plan.
pub(super) fn text(tenant: &TenantId, report: &Report, is_done: bool) -> String {
    let mut lines: Vec<(&str, String)> = Vec::new();
    let verb = |plan: &'static str, done: &'static str| if is_done { done } else { plan };
    let restore = verb("restore", "restored");
    if report.blocks > 0 {
        let (spans, blocks) = (count(report.spans, "span"), count(report.blocks, "block"));
        lines.push((restore, format!("{spans} in {blocks}, {}", table::bytes(report.bytes))));
    }
    if report.exact_segments > 0 {
        let segments = count(report.exact_segments, "index segment");
        lines.push((restore, format!("the exact counts of downsampled spans in {segments}")));
    }
    if report.kept_traces > 0 {
        lines.push((restore, format!("the marks of {}", count(report.kept_traces, "kept trace"))));
    }
    if report.requests > 0 {
        lines.push((restore, format!("{} to delete or mask", count(report.requests, "request"))));
    }
    for id in &report.repaired_blocks {
        lines
            .push((verb("repair", "repaired"), format!("block {id}, from its copy in the backup")));
    }
    for path in &report.repaired_records {
        lines.push((verb("repair", "repaired"), format!("{path}, from its copy in the backup")));
    }
    for id in &report.replaced_blocks {
        lines.push((
            verb("replace", "replaced"),
            format!("the corrupt block {id}, by blocks with its spans"),
        ));
    }
    if report.stale_blocks > 0 {
        let blocks = count(report.stale_blocks, "block");
        let text =
            format!("deleted or masked data from {blocks} that the store has from this backup");
        lines.push((verb("remove", "removed"), text));
    }
    for id in &report.undone {
        let text = if report.partly_undone.contains(id) {
            format!(
                "request {id}, except for its traces that are past the retention: they stay deleted or masked unless you add --ignore-retention. A mask can be undone only once"
            )
        } else {
            format!("request {id}: the erased data is visible again")
        };
        lines.push((verb("undo", "undone"), text));
    }
    for id in &report.cancelled {
        let text = format!("the open request {id}: a running server will restore its traces");
        lines.push((verb("cancel", "cancelled"), text));
    }
    if report.is_empty() {
        let blocks = count(report.source_blocks, "block");
        lines.push(("nothing", format!("to restore from {blocks}")));
    }
    for (id, traces) in &report.left_out {
        let traces = count(*traces, "trace");
        let text = format!(
            "{traces} that request {id} has deleted or masked. If that was a mistake: --undo-deletion {id}"
        );
        lines.push(("left out", text));
    }
    if report.outdated_blocks > 0 {
        let blocks = count(report.outdated_blocks, "block");
        let text = format!(
            "{blocks} that these settings would expire or downsample again. Raise the retention, or add --ignore-retention"
        );
        lines.push(("left out", text));
    }
    if report.estimated_segments > 0 {
        let segments = count(report.estimated_segments, "index segment");
        let text = format!(
            "the exact counts of {segments} with downsampled spans cannot be kept or restored. Metrics of those days become estimates, unless the source has all their spans"
        );
        lines.push(("warning", text));
    }
    lines.extend(report.warnings.iter().map(|text| ("warning", text.clone())));
    lines.extend(report.problems.iter().take(PROBLEMS_MAX).map(|text| ("PROBLEM", text.clone())));
    if report.problems.len() > PROBLEMS_MAX {
        lines.push(("PROBLEM", format!("and {} more", report.problems.len() - PROBLEMS_MAX)));
    }
    let lines = lines.iter().map(|(name, text)| format!("  {name:<10} {}\n", table::clean(text)));
    format!("\n{tenant}\n{}", lines.collect::<String>())
}

/// Returns the last lines.
pub(super) fn conclusion(is_done: bool, is_empty: bool, is_complete: bool) -> &'static str {
    match (is_done, is_empty, is_complete) {
        (_, true, true) => "\nNothing was changed, and there is nothing to restore.\n",
        (_, true, false) => "\nNothing was changed, because of the problems above.\n",
        (false, false, true) => "\nNothing was changed. --yes restores this.\n",
        (false, false, false) => {
            "\nNothing was changed. --yes restores this, except for the problems above.\n"
        }
        (true, false, true) => {
            "\nDone. A running Skein shows the spans within a minute; POST /flush?settle=true waits until they are indexed.\n"
        }
        (true, false, false) => {
            "\nThe restore is incomplete, because of the problems above. The rest is restored.\n"
        }
    }
}
