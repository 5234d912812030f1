//! Reports the spans that a trial did not check. These may match although the trial found no match.

use skein_intake::rules::{Action, Definition};

use super::trial::Row;
use crate::table;

/// Returns the reason why a trial cannot show that no stored span matches, if there is one.
pub(super) fn gap(rows: &[Row], rules: &[Definition], tenant: Option<&str>) -> Option<String> {
    let together = rows.last()?;
    if together.pending_deletions > 0 {
        let requests = table::count(together.pending_deletions, "pending deletion or mask request");
        Some(format!(
            "The traces of {requests} are still stored, but were not read. Try again when `skein deletions` shows the state erased."
        ))
    } else if together.spans == 0 {
        let whose = tenant.map(|name| format!(" of the tenant {}", table::clean(name)));
        Some(format!(
            "No spans{} in this time range, so nothing was checked. Check --tenant, --start and --end.",
            whose.unwrap_or_default()
        ))
    } else if rules.iter().any(is_switched_off) {
        Some("Nothing was checked for the rules that are switched off. To try only the others, name them in a file or with --rule.".to_owned())
    } else {
        None
    }
}

/// Returns a line for each rule whose filter keeps it from looking at all spans.
pub(super) fn filter_notes(rules: &[Definition]) -> String {
    let note = |rule: &Definition| {
        let name = table::clean(&rule.name);
        let filter = table::clean(rule.filter.as_deref()?);
        if is_switched_off(rule) {
            return Some(format!("Rule {name} is switched off by its filter {filter}.\n"));
        }
        (rule.action != Action::DropSpan)
            .then(|| format!("Rule {name} covers only the spans that match {filter}.\n"))
    };
    rules.iter().filter_map(note).collect()
}

fn is_switched_off(rule: &Definition) -> bool {
    let compact = rule.filter.iter().flat_map(|filter| filter.split_whitespace());
    compact.collect::<String>() == "{false}"
}
