//! The answer of `/api/changes` as text: a paragraph for each incident.

use std::fmt::Write;

use skein_changes::{Changes, Difference, Incident, IncidentKind, Origin};

use super::table::{self, Screen, percent};

const SECOND_NANOS: u64 = 1_000_000_000;
/// The most pieces of evidence, symptoms and callers that an incident names.
const EVIDENCE_MAX: usize = 3;
const FAILURES_MAX: usize = 2;
const CALLERS_MAX: usize = 3;
/// The maximum number of harmless changes, and of releases.
const NOTES_MAX: usize = 5;
/// The most lines of a sentence or fact in a terminal.
const LINES_MAX: usize = 5;
/// The columns before the facts of an incident: an indent, and a word that names the fact.
const INDENT: usize = 3;
const WORD_WIDTH: usize = 11;

/// How incidents are shown.
pub struct Style<'a> {
    /// The screen on which they are shown.
    pub screen: Screen,
    /// The most incidents.
    pub shown_max: usize,
    /// Says how to see the other incidents.
    pub more: &'a str,
    /// Returns the lines that lead on from an incident. They are never cut, so that they can be
    /// copied.
    pub leads: &'a dyn Fn(&Incident) -> Vec<String>,
}

/// Returns a heading, and the incidents in their order.
pub fn render(changes: &Changes, style: &Style<'_>) -> String {
    let screen = style.screen;
    let all = changes.incidents.len() + changes.related.len() + changes.omitted;
    let title = match all {
        _ if changes.spans == 0 && all == 0 => "no spans".to_owned(),
        0 if !changes.harmless.is_empty() || !changes.releases.is_empty() => {
            "no incidents".to_owned()
        }
        0 => "nothing has changed".to_owned(),
        all => table::count(all as u64, "incident"),
    };
    let start = table::seconds(nanos(changes.start));
    let mut heading = format!("{title} from {start} to {} UTC", time(changes.end, changes.start));
    if changes.spans > 0 {
        let sample = if changes.sampled { "a sample of " } else { "" };
        let _ = write!(heading, ", in {sample}{}", table::count(changes.spans, "span"));
    }
    let mut out = String::new();
    for line in in_lines(&heading, screen, 0) {
        let _ = writeln!(out, "{line}");
    }
    out.extend(changes.downsampled_until.map(downsampled_note));
    if changes.partial_history {
        out.push_str("A query limit was reached: older faults or evidence may be missing.\n");
    }
    let shown = (all - changes.omitted).min(style.shown_max);
    for (incident, number) in
        changes.incidents.iter().chain(&changes.related).take(shown).zip(1_usize..)
    {
        if number == changes.incidents.len() + 1 {
            out.push_str("\nAffected by incidents that originate elsewhere:\n");
        }
        out.push('\n');
        paragraph(&mut out, changes, number, incident, screen);
        for lead in (style.leads)(incident) {
            let _ = writeln!(out, "{:INDENT$}{}", "", screen.cyan(&table::clean(&lead)));
        }
    }
    notes(&mut out, changes, style);
    if shown < all {
        let left_out = table::count((all - shown) as u64, "less important incident");
        let _ = writeln!(out, "\n{left_out} left out: {}", style.more);
    }
    out
}

/// Lists the harmless changes and the releases.
fn notes(out: &mut String, changes: &Changes, style: &Style<'_>) {
    let at = |seconds: u32| time(seconds, changes.start);
    let harmless: Vec<String> =
        changes.harmless.iter().map(|it| format!("{} {}", at(it.start), it.summary)).collect();
    let releases: Vec<String> =
        changes.releases.iter().map(|it| format!("{} {it}", at(it.time))).collect();
    for (title, notes) in [("Changes without impact", harmless), ("Releases", releases)] {
        let shown = notes.len().min(NOTES_MAX).min(style.shown_max);
        if shown == 0 {
            continue;
        }
        let _ = writeln!(out, "\n{}", style.screen.bold(title));
        for line in notes[..shown].iter().flat_map(|note| in_lines(note, style.screen, INDENT)) {
            let _ = writeln!(out, "{:INDENT$}{line}", "");
        }
        if shown < notes.len() {
            let _ = writeln!(out, "{:INDENT$}and {} more", "", notes.len() - shown);
        }
    }
}

/// Returns the line for an analysis that begins only at this time.
pub(super) fn downsampled_note(until_seconds: u32) -> String {
    format!(
        "traces before {} UTC are downsampled, and were excluded\n",
        table::seconds(nanos(until_seconds))
    )
}

fn nanos(seconds: u32) -> u64 {
    u64::from(seconds) * SECOND_NANOS
}

/// Returns a time. It has no date if `earlier` is of the same day.
fn time(seconds: u32, earlier: u32) -> String {
    let whole = table::seconds(nanos(seconds));
    whole.strip_prefix(&table::day(nanos(earlier))).unwrap_or(&whole).trim_start().to_owned()
}

fn name(service: &str, operation: &str) -> String {
    if operation.is_empty() { service.to_owned() } else { format!("{service} · {operation}") }
}

/// Returns `text` in lines that fit behind `indent` columns.
fn in_lines(text: &str, screen: Screen, indent: usize) -> Vec<String> {
    table::in_lines(text, screen.width.map(|width| width.saturating_sub(indent)), LINES_MAX)
}

fn paragraph(
    out: &mut String,
    changes: &Changes,
    number: usize,
    incident: &Incident,
    screen: Screen,
) {
    let start = time(incident.start, changes.start);
    let when = match incident.end {
        None => format!("since {start}"),
        Some(end) => format!("from {start}, ended at {}", time(end, incident.start)),
    };
    let kind = incident.kind.as_str().replace('_', " ");
    let origin = &incident.origin;
    let (place, callers): (String, Vec<String>) = if origin.origin_type.is_shared() {
        (format!("{} {}", origin.origin_type, origin.name), incident.services.clone())
    } else {
        let callers = incident.affected.iter().map(|it| name(&it.service, &it.operation));
        // The operations are those of the main symptom. Other symptoms may affect further services.
        let is_named = |service: &String| {
            *service == origin.service || incident.affected.iter().any(|it| it.service == *service)
        };
        let others = incident.services.iter().filter(|it| !is_named(it)).cloned();
        (name(&origin.service, &origin.operation), callers.chain(others).collect())
    };
    let title = format!("{place}: {kind} {when}");
    let mut before = format!("{number}.");
    for line in in_lines(&title, screen, INDENT + 1) {
        let line = format!("{:<2} {line}", std::mem::take(&mut before));
        let _ = writeln!(out, "{}", screen.bold(&line));
    }
    for line in in_lines(&incident.summary, screen, INDENT) {
        let _ = writeln!(out, "{:INDENT$}{line}", "");
    }
    let mut named = callers[..callers.len().min(CALLERS_MAX)].join(", ");
    if callers.len() > CALLERS_MAX {
        let _ = write!(named, " and {} more", callers.len() - CALLERS_MAX);
    }
    let facts = |differences: &[Difference], most: usize| -> Vec<String> {
        differences.iter().take(most).map(|it| fact(it, &incident.origin, screen)).collect()
    };
    let symptom = if incident.kind == IncidentKind::Errors { "fails with" } else { "shows as" };
    let release =
        incident.release.iter().map(|it| format!("{it} at {}", time(it.time, changes.start)));
    for (mut word, facts) in [
        (
            "impact",
            Vec::from_iter((incident.impact.affected() > 0).then(|| incident.impact_text())),
        ),
        ("release", release.collect()),
        ("in common", facts(&incident.evidence, EVIDENCE_MAX)),
        (symptom, facts(&incident.failure, FAILURES_MAX)),
        ("affects", Vec::from_iter((!callers.is_empty()).then_some(named))),
    ] {
        for line in facts.iter().flat_map(|fact| in_lines(fact, screen, INDENT + WORD_WIDTH + 1)) {
            let word = format!("{:WORD_WIDTH$}", std::mem::take(&mut word));
            let _ = writeln!(out, "{:INDENT$}{} {line}", "", screen.dim(&word));
        }
    }
}

/// Returns a difference with its shares.
fn fact(difference: &Difference, origin: &Origin, screen: Screen) -> String {
    let service = difference
        .service
        .as_ref()
        .filter(|service| **service != origin.service || origin.origin_type.is_shared());
    let service = service.map(|service| format!(" in {service}")).unwrap_or_default();
    // The message of an exception can fill a screen.
    let condition = table::shortened(&difference.condition, screen.width.unwrap_or(usize::MAX));
    let (selected, others) = (percent(difference.selected), percent(difference.others));
    format!("{condition}{service} ({selected}, others {others})")
}
