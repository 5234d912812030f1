//! Shows the result of a trial for people.

use skein_intake::rules::Example;

use super::trial::Row;
use crate::table::{self, Align};

/// `gap` is the [reason](super::coverage::gap) why the trial is incomplete.
pub(super) fn text(rows: &[Row], gap: Option<&str>) -> String {
    let Some((together, rules)) = rows.split_last() else { return String::new() };
    let gap = gap.map(|reason| format!("{reason}\n")).unwrap_or_default();
    if together.spans == 0 {
        return gap;
    }
    let shown = if rules.len() > 1 { rows } else { rules };
    let mut heading = vec![("rule", Align::Left), ("action", Align::Whole)];
    heading.extend(["spans", "values", "saves", "share"].map(|name| (name, Align::Right)));
    let lines: Vec<Vec<String>> = shown.iter().map(line).collect();
    let mut text = table::render(&heading, &lines, table::width());
    for row in rules.iter().filter(|row| !row.examples.is_empty()) {
        text += &format!("\n{}\n", name(row));
        row.examples.iter().for_each(|one| text += &example(one));
    }
    text += "\n";
    for row in shown.iter().filter(|row| row.orphaned_spans > 0) {
        text += &format!(
            "Warning: {} would leave {} without a parent. Extend the filter to the children, or their traces will have gaps.\n",
            name(row),
            table::count(row.orphaned_spans, "span")
        );
        if row.saved_bytes.is_some_and(|saved| saved < 0) {
            text += "The store would grow, because such a span must store the id of its missing parent.\n";
        }
    }
    text + &conclusion(together, rules.iter().any(Row::has_matches), !gap.is_empty()) + &gap
}

fn name(row: &Row) -> String {
    table::clean(row.rule.as_deref().unwrap_or("all rules together"))
}

fn line(row: &Row) -> Vec<String> {
    let saved = row.saved_bytes.unwrap_or(0);
    let sign = if saved < 0 { "-" } else { "" };
    let share = saved.unsigned_abs() as f64 / row.stored_bytes.unwrap_or(0).max(1) as f64;
    let share = table::percent(share);
    vec![
        name(row),
        row.action.clone().unwrap_or_default(),
        table::grouped(row.matched_spans),
        table::grouped(row.matched_values),
        format!("{sign}{}", table::bytes(saved.unsigned_abs())),
        if share.starts_with('<') && saved < 0 {
            table::percent(0.0)
        } else {
            format!("{sign}{share}")
        },
    ]
}

fn example(Example { trace_id, field, before, after }: &Example) -> String {
    let place = if trace_id.is_empty() { String::new() } else { format!(" in trace {trace_id}") };
    let mut text = format!("  {}{place}\n    - {}\n", table::clean(field), table::clean(before));
    if let Some(after) = after {
        text += &format!("    + {}\n", table::clean(after));
    }
    text
}

fn conclusion(together: &Row, has_matches: bool, has_gap: bool) -> String {
    let spans = table::count(together.spans, "span");
    let read = table::grouped(together.read_spans);
    let stored = table::bytes(together.stored_bytes.unwrap_or(0));
    match (together.sampled, has_matches) {
        (false, _) if has_gap => format!("Incomplete: read {spans}.\n"),
        (true, true) => format!(
            "Estimated from {read} of {spans}, which take {stored}. --all counts every match.\n"
        ),
        (true, false) => {
            format!("No match in a sample of {read} of {spans}. --all reads every span.\n")
        }
        (false, true) => format!("Read all {spans}, which take {stored}. Savings are estimates.\n"),
        (false, false) => format!("No stored span matches. Read all {spans}.\n"),
    }
}
