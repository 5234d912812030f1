//! Logged exceptions that are new. Most are caught, so their spans have no error status and no other
//! step sees them.
//!
//! An incident names the new exception of its affected calls. Other exceptions that become frequent
//! are harmless changes: no request has failed, so they alert only if a rule asks for them.

use std::{
    cmp::Reverse,
    collections::{BTreeMap, BTreeSet},
    rc::Rc,
};

use hashbrown::{HashMap, HashSet};
use skein_base::{error::Result, stop, time::Window};

use crate::{
    answers::{Impact, Incident, IncidentKind, Operation, Release},
    chart,
    find::{Detail, Finding, error_rates, named},
    merge::Fault,
    report,
    scan::{self, Cell, Episode, HITS_MIN, Rule},
    series::{self, Series},
    spans::{AttributeId, Key, Spans, TEXT_BYTES_MAX, Value},
    statistics::{earliest, heaviest},
    text::{escaped, operation_condition, quoted},
    visits::{Role, Visit, Visits},
    wording,
};

/// Marks an event that was a log record.
pub(crate) const LOGGED: Key<'static> = Key::Event("skein.log");

/// An exception must become this many times as frequent to be listed.
const FACTOR: f64 = 10.0;

/// The most exceptions that are searched in one series, and that are listed.
const SEARCHED_MAX: usize = 16;
const LISTED_MAX: usize = 5;

/// An incident names an exception if this part of its affected traces have it.
const SHARE_MIN: f64 = 0.25;

/// Fewer calls before an incident do not show which exceptions are usual.
const BASELINE_MIN: usize = 5;

/// A summary quotes this much of a message.
const MESSAGE_BYTES_MAX: usize = 120;

/// The type or the message of an exception. Either may be new: many applications throw only one type.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
enum Sign {
    Type(Rc<str>),
    /// Its first line, without ids and other values.
    Message(Rc<str>),
}

impl Sign {
    fn of(spans: &Spans, id: AttributeId) -> Option<Self> {
        let Value::Text(text) = spans.value(id) else { return None };
        // A very long message may hold a payload, and summaries are sent out in alerts.
        let line = text.lines().next().filter(|it| it.len() < TEXT_BYTES_MAX)?;
        match spans.key(id) {
            Key::Event("exception.type") if !line.is_empty() => Some(Self::Type(text.into())),
            Key::Event("exception.message") => {
                let shape = wording::without_literals(line);
                shape.contains(char::is_alphabetic).then(|| Self::Message(shape.into()))
            }
            _ => None,
        }
    }

    fn is_message(&self) -> bool {
        matches!(self, Self::Message(_))
    }

    /// Returns its text for a sentence.
    fn shown(&self) -> String {
        match self {
            Self::Type(name) => name.to_string(),
            Self::Message(text) => {
                let shown = &text[..text.ceil_char_boundary(MESSAGE_BYTES_MAX)];
                format!("\"{shown}{}\"", if shown.len() < text.len() { "…" } else { "" })
            }
        }
    }

    /// Returns the TraceQL condition for the spans that have it.
    fn condition(&self) -> String {
        match self {
            Self::Type(name) => format!("event.exception.type = {}", quoted(name)),
            Self::Message(shape) => {
                let words = shape.split(['?', ' ']).filter(|it| !it.is_empty());
                let words: Vec<String> = words.map(escaped).collect();
                let pattern = format!("(?s).*{}.*", words.join(".*"));
                format!("event.exception.message =~ {}", quoted(&pattern))
            }
        }
    }
}

/// A period in which the calls of a series log an exception far more often.
struct Surge {
    sign: Sign,
    finding: Finding,
}

pub(crate) struct Exceptions<'a> {
    visits: &'a Visits<'a>,
    /// The spans with log records and exceptions, and the signs of these.
    signs: HashMap<usize, BTreeSet<Sign>>,
    /// The same spans, by the entry of their visit.
    by_entry: HashMap<usize, Vec<usize>>,
    /// The spans whose exceptions an incident has named.
    named: HashSet<usize>,
    /// The traces of incidents with errors. What their services log is a symptom.
    failed: HashSet<usize>,
}

impl<'a> Exceptions<'a> {
    pub(crate) fn new(visits: &'a Visits<'a>) -> Self {
        let mut found = Self {
            visits,
            signs: HashMap::new(),
            by_entry: HashMap::new(),
            named: HashSet::new(),
            failed: HashSet::new(),
        };
        let spans = visits.forest.spans;
        let marks: HashSet<AttributeId> = (0..spans.attribute_count())
            .map(AttributeId)
            .filter(|&id| spans.key(id) == LOGGED)
            .collect();
        if marks.is_empty() {
            return found;
        }
        let mut known: HashMap<AttributeId, Option<Sign>> = HashMap::new();
        for (at, node) in visits.forest.nodes.iter().enumerate() {
            let ids = spans.attributes_of(node.row);
            if !ids.iter().any(|id| marks.contains(id)) {
                continue;
            }
            let signs: BTreeSet<Sign> = (ids.iter())
                .filter_map(|&id| known.entry(id).or_insert_with(|| Sign::of(spans, id)).clone())
                .collect();
            if !signs.is_empty() {
                found.signs.insert(at, signs);
                found.by_entry.entry(node.entry).or_default().push(at);
            }
        }
        found
    }

    /// Returns the signs in the visit that begins with `entry`, each with its span.
    fn of_visit(&self, entry: usize) -> impl Iterator<Item = (&Sign, usize)> {
        let spans = self.by_entry.get(&entry).into_iter().flatten().copied();
        spans.flat_map(move |span| self.signs[&span].iter().map(move |sign| (sign, span)))
    }

    /// Returns the type and the usual message of an exception, such as `KeyError "sku"`.
    fn describe(&self, sign: &Sign, spans: &[usize]) -> String {
        // If a span has several exceptions, it is unknown which message belongs to which type.
        let partners = spans.iter().map(|span| {
            let signs = &self.signs[span];
            let partner = signs.iter().find(|it| it.is_message() != sign.is_message());
            (partner.filter(|_| signs.len() == 2), 1.0)
        });
        let partner = heaviest(partners).filter(|it| it.1 > 0.5).and_then(|it| it.0);
        let mut both: Vec<&Sign> = partner.into_iter().chain([sign]).collect();
        both.sort();
        both.into_iter().map(Sign::shown).collect::<Vec<_>>().join(" ")
    }

    /// Adds to the summary of an incident the new exception that its affected calls log most often.
    pub(crate) fn mention(
        &mut self,
        incident: &mut Incident,
        fault: &Fault,
        unrelated: &HashSet<usize>,
    ) {
        if self.signs.is_empty() {
            return;
        }
        let nodes = &self.visits.forest.nodes;
        for finding in fault.findings().filter(|it| matches!(it.detail, Detail::Errors)) {
            self.failed.extend(finding.hits.iter().map(|&hit| nodes[hit].trace));
        }
        let Some((sign, spans)) = self.new_in(fault, unrelated) else { return };
        let (own, exception) =
            (incident.summary.trim_end_matches('.'), self.describe(&sign, &spans));
        incident.summary = format!("{own}; new logged exception: {exception}.");
        self.named.extend(spans);
    }

    /// Returns that exception, and one span with it of each affected trace.
    fn new_in(&self, fault: &Fault, unrelated: &HashSet<usize>) -> Option<(Sign, Vec<usize>)> {
        let (visits, nodes) = (self.visits, &self.visits.forest.nodes);
        let mut entries: BTreeSet<usize> = BTreeSet::new();
        for &hit in &fault.finding.hits {
            entries.insert(nodes[hit].entry);
            // The server span of a call comes right after its client span.
            if visits.roles[hit] == Role::Client {
                entries.insert(hit + 1);
            }
        }
        let operations: BTreeSet<usize> = entries.iter().map(|&it| nodes[it].operation).collect();
        let began = fault.period().earliest;
        let before: Vec<&Visit> = (visits.all.iter())
            .filter(|it| operations.contains(&it.operation) && nodes[it.node].start() <= began)
            .collect();
        if before.len() < BASELINE_MIN {
            return None;
        }
        // A cause may be logged for some time before requests suffer, so the later half is left out.
        let baseline = &before[..(before.len() / 2).max(BASELINE_MIN)];
        let usual: BTreeSet<&Sign> =
            baseline.iter().flat_map(|it| self.of_visit(it.node)).map(|it| it.0).collect();
        let mut new: BTreeMap<&Sign, BTreeMap<usize, usize>> = BTreeMap::new();
        for (sign, span) in entries.iter().flat_map(|&it| self.of_visit(it)) {
            if !usual.contains(sign) && !unrelated.contains(&span) {
                new.entry(sign).or_default().entry(nodes[span].trace).or_insert(span);
            }
        }
        let traces: BTreeSet<usize> = entries.iter().map(|&it| nodes[it].trace).collect();
        let (sign, spans) = new.into_iter().min_by_key(|it| Reverse(it.1.len()))?;
        let is_frequent = spans.len() as f64 >= HITS_MIN.max(SHARE_MIN * traces.len() as f64);
        is_frequent.then(|| (sign.clone(), spans.into_values().collect()))
    }

    /// Returns the exceptions that have become frequent, and that no incident accounts for. Call it
    /// after [`mention`](Self::mention). Errors: `Cancelled`.
    pub(crate) fn harmless(self, window: Window, releases: &[Release]) -> Result<Vec<Incident>> {
        if self.signs.is_empty() {
            return Ok(Vec::new());
        }
        let visits = self.visits;
        let mut surges: Vec<Surge> = Vec::new();
        series::for_each(visits, |series| surges.extend(self.surges(series)))?;
        // One exception may be found by its type and its message, in its operation and its service.
        surges.sort_by(|a, b| b.finding.score.total_cmp(&a.finding.score));
        surges.sort_by_key(|it| (it.finding.period.end.is_some(), it.sign.is_message()));
        let (mut named, mut changes) = (self.named, Vec::new());
        for Surge { sign, finding } in surges {
            let is_known = |span: usize| {
                named.contains(&span) || self.failed.contains(&visits.forest.nodes[span].trace)
            };
            let known = finding.hits.iter().filter(|&&span| is_known(span)).count();
            if changes.len() == LISTED_MAX || 2 * known > finding.hits.len() {
                continue;
            }
            stop::check()?;
            named.extend(finding.hits.iter().copied());
            let (kind, Operation { service, operation }) =
                (IncidentKind::Exceptions, &finding.origin);
            let id = format!("{kind}:{service}:{operation}:{}", sign.shown().trim_matches('"'));
            let fault = Fault { finding, symptoms: Vec::new(), component: None };
            let change = report::incident(
                &fault,
                visits,
                window,
                Impact::default(),
                releases,
                &HashSet::new(),
            );
            changes.push(Incident { id, kind, ..change });
        }
        Ok(changes)
    }

    fn surges(&self, series: &Series<'_>) -> Vec<Surge> {
        let (visits, nodes) = (self.visits, &self.visits.forest.nodes);
        // Per sign: a span with it, by the place of its trace in the series.
        let mut found: BTreeMap<&Sign, BTreeMap<usize, usize>> = BTreeMap::new();
        for (at, trace) in series.traces.iter().enumerate() {
            for (sign, span) in trace.iter().flat_map(|visit| self.of_visit(visit.node)) {
                found.entry(sign).or_default().entry(at).or_insert(span);
            }
        }
        // Everyday exceptions would use up the search. They have a tenth of their hits in the first
        // tenth of the series.
        let early = earliest(&series.traces).len();
        let mut found: Vec<(&Sign, BTreeMap<usize, usize>)> =
            found.into_iter().filter(|it| 20 * it.1.range(..early).count() <= it.1.len()).collect();
        found.sort_by_key(|it| Reverse(it.1.len()));
        found.truncate(SEARCHED_MAX);
        let rule = Rule {
            peers: series.peers * found.len(),
            factor: FACTOR,
            seconds_min: 0.0,
            from_start: false,
            complete_until: visits.complete_until,
        };
        let mut surges = Vec::new();
        for (sign, spans) in found {
            let cells: Vec<Cell> = (series.traces.iter().enumerate())
                .map(|(at, trace)| Cell {
                    seconds: visits.seconds_to_end(trace),
                    ..Cell::one(nodes[trace[0].node].start(), spans.contains_key(&at))
                })
                .collect();
            if let Some(episode) = scan::episodes(&cells, rule).last() {
                let finding = self.finding(series, sign, &spans, &cells, episode);
                surges.extend(finding.map(|finding| Surge { sign: sign.clone(), finding }));
            }
        }
        surges
    }

    fn finding(
        &self,
        series: &Series<'_>,
        sign: &Sign,
        spans: &BTreeMap<usize, usize>,
        cells: &[Cell],
        episode: &Episode,
    ) -> Option<Finding> {
        let forest = self.visits.forest;
        let hits: Vec<usize> = spans.range(episode.cells.clone()).map(|it| *it.1).collect();
        let spared = series.traces.iter().enumerate().filter(|it| !spans.contains_key(&it.0));
        let others: Vec<usize> = spared.map(|it| it.1[0].node).collect();
        let (main, part) = heaviest(series.visits.iter().map(|it| (it.operation, 1.0)))?;
        let mut origin = forest.operation(main);
        if part < 1.0 {
            origin.operation.clear();
        }
        // The exception may be on an inner span, which has another name than the origin.
        let (name, part) = heaviest(hits.iter().map(|&span| (forest.name(span), 1.0)))?;
        let logging = operation_condition(&origin.service, if part < 1.0 { "" } else { name });
        let (before, after) = (episode.outside.share(), episode.inside.share());
        Some(Finding {
            summary: format!(
                "{} logs the exception {} in {}",
                named(&origin),
                self.describe(sign, &hits),
                error_rates(before, after)
            ),
            query: format!("{{ {logging} && {} }}", sign.condition()),
            origin,
            // The evidence for these spans is collected as for failed ones.
            detail: Detail::Errors,
            period: episode.period,
            score: episode.score,
            harm: 0.0,
            before,
            after,
            share: after,
            hits,
            others,
            series: chart::means(cells.iter().map(|it| (it.time, it.tally.hits))),
        })
    }
}
