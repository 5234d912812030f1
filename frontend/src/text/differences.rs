//! The answer of `/api/differences` as text: what the selected traces have in common, and apart from
//! it how they fail.

use std::fmt::Write;

use skein_changes::{Difference, Differences, Group};

use super::table::{self, Align, Screen, percent};

const BAR_WIDTH: usize = 12;
/// Narrower terminals have no room for bars.
const BARS_WIDTH_MIN: usize = 100;
/// The most values that are named as saying the same as a difference.
const SAME_MAX: usize = 3;

/// Returns a table for each group. `more` says how to see the differences that the answer leaves
/// out. If a side has no traces, the text is a single line.
pub fn render(answer: &Differences, screen: Screen, more: &str) -> String {
    let (selected, others) =
        (table::count(answer.selected, "trace"), table::grouped(answer.others));
    if answer.selected == 0 {
        return "nothing to compare: no trace is selected\n".to_owned();
    }
    if answer.others == 0 {
        return format!("nothing to compare: {selected} selected, and there are no others\n");
    }
    let width = screen.width.unwrap_or(usize::MAX);
    let mut out = String::new();
    for (group, title) in
        [(Group::Common, "What they have in common"), (Group::Failure, "How they fail")]
    {
        let own = |difference: &&Difference| difference.group == group;
        if !answer.differences.iter().any(|difference| own(&difference)) {
            if group == Group::Common {
                let _ = writeln!(out, "{}\nno attribute tells them apart\n", screen.bold(title));
            }
            continue;
        }
        // Both tables are made of all rows, so that their columns line up.
        let lines = lines(&answer.differences, width);
        let _ = writeln!(out, "{}\n{}", screen.bold(title), screen.dim(&lines[0]));
        for (difference, line) in answer.differences.iter().zip(&lines[1..]) {
            if own(&difference) {
                let _ = writeln!(out, "{line}");
                if let Some(same) = same(difference) {
                    let _ = writeln!(out, "{}", screen.dim(&table::shortened(&same, width)));
                }
            }
        }
        out.push('\n');
    }
    let sample = if answer.sampled { "a sample: " } else { "" };
    let _ = writeln!(out, "{sample}{selected} selected, compared with {others} others");
    if answer.omitted > 0 {
        let omitted = table::count(answer.omitted as u64, "weaker difference");
        let _ = writeln!(out, "{omitted} left out: {more}");
    }
    out
}

/// Returns the heading, and a line for each difference.
fn lines(differences: &[Difference], width: usize) -> Vec<String> {
    let heading = [
        ("condition", Align::Left),
        ("service", Align::Left),
        ("selected", Align::Right),
        ("others", Align::Right),
        ("difference", Align::Whole),
    ];
    let row = |difference: &Difference| {
        vec![
            difference.condition.clone(),
            difference.service.clone().unwrap_or_default(),
            percent(difference.selected),
            percent(difference.others),
            bar(difference.selected - difference.others, BAR_WIDTH),
        ]
    };
    let rows: Vec<Vec<String>> = differences.iter().map(row).collect();
    let columns = heading.len() - usize::from(width < BARS_WIDTH_MIN);
    table::lines(&heading[..columns], &rows, width)
}

/// Returns a line with the values that were folded into `difference`.
fn same(difference: &Difference) -> Option<String> {
    let named = difference.same.iter().take(SAME_MAX);
    let mut named: Vec<String> = named.map(|same| format!("{} {}", same.key, same.value)).collect();
    if difference.same.len() > SAME_MAX {
        named.push(format!("and {} more", difference.same.len() - SAME_MAX));
    }
    (!named.is_empty()).then(|| format!("  also: {}", named.join(", ")))
}

/// Returns a bar of `width` characters for a share of one.
fn bar(share: f64, width: usize) -> String {
    let eighths = (share.clamp(0.0, 1.0) * (width * 8) as f64).round() as usize;
    // The last character of the bar, filled from the left: from nothing to seven eighths.
    const PARTS: [&str; 8] = ["", "▏", "▎", "▍", "▌", "▋", "▊", "▉"];
    format!("{}{}", "█".repeat(eighths / 8), PARTS[eighths % 8])
}

#[cfg(test)]
mod tests {
    use skein_changes::KeyValue;

    use super::*;

    fn difference(group: Group, condition: &str) -> Difference {
        Difference {
            group,
            key: String::new(),
            value: String::new(),
            service: Some("till".to_owned()),
            selected: 1.0,
            others: 0.004,
            score: 0.9,
            condition: condition.to_owned(),
            same: Vec::new(),
        }
    }

    #[test]
    fn causes_stand_apart_from_symptoms() {
        let same = vec![KeyValue { key: "resource.pod".to_owned(), value: "b\u{1b}".to_owned() }];
        let differences = vec![
            Difference { same, ..difference(Group::Common, "resource.version = 2") },
            difference(Group::Failure, "span.code = 500"),
        ];
        let answer =
            Differences { selected: 12, others: 1_200, sampled: true, differences, omitted: 3 };
        let text = render(&answer, Screen { width: Some(80), colour: false }, "ask for more");
        assert_eq!(
            text.lines().collect::<Vec<_>>(),
            [
                "What they have in common",
                "condition             service  selected  others",
                "resource.version = 2  till        100 %    <1 %",
                "  also: resource.pod b ",
                "",
                "How they fail",
                "condition             service  selected  others",
                "span.code = 500       till        100 %    <1 %",
                "",
                "a sample: 12 traces selected, compared with 1,200 others",
                "3 weaker differences left out: ask for more",
            ]
        );
    }

    #[test]
    fn bars_have_eighths() {
        assert_eq!(bar(0.5, 4), "██");
        assert_eq!(bar(1.0 / 32.0, 4), "▏");
        assert_eq!(bar(2.0, 3), "███");
        assert_eq!(bar(0.0, 3), "");
    }
}
