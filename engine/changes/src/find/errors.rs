//! More calls fail, and the error begins in the service.

use hashbrown::{HashMap, HashSet};
use skein_traceql::Kind;

use super::{Detail, Finding, hits_per_second, named, origin};
use crate::{
    answers::{Operation, TimeSeries},
    chart,
    counts::{Candidate, ERRORS_FACTOR},
    labels::Label,
    requests::TraceKind,
    rise,
    sample::Sample,
    scan::{self, Cell, Episode, Rule, Tally},
    series::Series,
    spans::{AttributeId, Key, TEXT_BYTES_MAX, Value},
    statistics::{frequent, heaviest},
    text::{operation_condition, percent},
    visits::{AS_A_RULE, Visit, Visits},
    wording,
};

/// A summary quotes at most this much of an error message.
const REASON_BYTES_MAX: usize = 120;

/// The most errors among which the usual message is searched.
const REASONS_MAX: usize = 200;

/// Some of the errors of a series, and the periods in which they are frequent.
struct Errors {
    spans: HashSet<usize>,
    cells: Vec<Cell>,
    episodes: Vec<Episode>,
}

impl Errors {
    fn new(visits: &Visits<'_>, series: &Series<'_>, spans: HashSet<usize>) -> Self {
        let cell = |trace: &[&Visit]| {
            let cause =
                trace.iter().find_map(|visit| failure(visit, &spans)).map(|it| visits.cause(it));
            let time = visits.forest.nodes[trace[0].node].start();
            Cell {
                seconds: visits.seconds_to_end(trace),
                cause,
                ..Cell::one(time, cause.is_some())
            }
        };
        let cells: Vec<Cell> = series.traces.iter().copied().map(cell).collect();
        let rule = Rule {
            peers: series.peers,
            factor: ERRORS_FACTOR,
            seconds_min: 0.0,
            from_start: true,
            complete_until: visits.complete_until,
        };
        let mut episodes = scan::episodes(&cells, rule);
        if episodes.is_empty() {
            episodes.extend(scan::bursts(&cells, rule));
        }
        Self { spans, cells, episodes }
    }

    /// Returns the errors of the sorts that are more common in the episodes than outside of them.
    fn unusual(&self, visits: &Visits<'_>, series: &Series<'_>) -> HashSet<usize> {
        let mut sorts: HashMap<_, [Vec<usize>; 2]> = HashMap::new();
        let mut calls = [0.0; 2];
        for (at, trace) in series.traces.iter().enumerate() {
            let side = usize::from(self.episodes.iter().any(|it| it.cells.contains(&at)));
            calls[side] += trace.len() as f64;
            for node in trace.iter().filter_map(|visit| visit.failure) {
                let row = visits.forest.nodes[node].row;
                let codes = [visits.labels.status(row), visits.labels.number(row, Label::Reason)];
                let message = visits.label(node, Label::Reason).map(wording::without_literals);
                sorts
                    .entry((row.kind == Kind::Client, visits.dependency(node), codes, message))
                    .or_default()[side]
                    .push(node);
            }
        }
        sorts.retain(|_, spans| {
            let tally = |side: usize| Tally { hits: spans[side].len() as f64, all: calls[side] };
            !tally(1).is_as_common_as(tally(0))
        });
        sorts.into_values().flatten().flatten().collect()
    }

    fn finding(
        &self,
        visits: &Visits<'_>,
        sample: &Sample,
        series: &Series<'_>,
        episode: &Episode,
    ) -> Option<Finding> {
        let Self { spans, cells, episodes } = self;
        let calls = |at: usize, operation: Option<usize>| {
            let all = series.traces[at].iter().copied();
            all.filter(move |visit| operation.is_none_or(|it| it == visit.operation))
        };
        let outside = rise::outside(cells.len(), episodes);
        let shares = |operation: Option<usize>| {
            let before = failing(spans, outside.iter().flat_map(|&at| calls(at, operation)));
            let after = failing(spans, episode.cells.clone().flat_map(|at| calls(at, operation)));
            (after >= ERRORS_FACTOR * before).then_some((before, after))
        };
        // A trace also fails more often if it only makes more calls.
        let overall = shares(None)?;
        let failed = |at: usize| calls(at, None).find(|visit| failure(visit, spans).is_some());
        let hit: Vec<&Visit> = episode.cells.clone().filter_map(failed).collect();
        // If one operation has the errors, the others would only dilute its figures.
        let (main, part) = heaviest(hit.iter().map(|it| (it.operation, 1.0)))?;
        let of_main = shares(Some(main)).filter(|_| part >= AS_A_RULE);
        let operation = of_main.map(|_| main);

        let hits: Vec<usize> = hit.iter().filter_map(|it| it.failure).collect();
        let spared = (0..cells.len()).filter(|&at| failed(at).is_none());
        let others = spared.map(|at| series.traces[at][0].node).collect();
        let harm = hits_per_second(visits, sample, &hits, &episode.period);
        let causes = frequent(hits.iter().map(|&it| visits.cause(it)));
        let mut shown: HashSet<usize> = spans.clone();
        shown.retain(|&it| causes.contains(&visits.cause(it)));
        shown.extend(hits.iter().copied());
        let filled = (0..cells.len()).filter(|&at| calls(at, operation).next().is_some());
        let chart =
            chart::means(filled.map(|at| (cells[at].time, failing(&shown, calls(at, operation)))));
        finding(visits, episode, of_main.unwrap_or(overall), harm, hits, others, chart)
    }
}

pub(super) fn in_series(visits: &Visits<'_>, sample: &Sample, series: &Series<'_>) -> Vec<Finding> {
    let failures: HashSet<usize> = series.visits.iter().filter_map(|it| it.failure).collect();
    if (failures.len() as f64) < scan::HITS_MIN {
        return Vec::new();
    }
    let all = Errors::new(visits, series, failures);
    // Everyday errors would blur the start, the origin and the impact of a fault, or hide it.
    let unusual = if all.episodes.is_empty() {
        let is_rejection = |node: usize| {
            let code = visits.labels.status(visits.forest.nodes[node].row);
            matches!(code, Some(400..500)) && !matches!(code, Some(408 | 429 | 499))
        };
        all.spans.iter().copied().filter(|&it| !is_rejection(it)).collect()
    } else {
        all.unusual(visits, series)
    };
    let unusual = (unusual.len() < all.spans.len()).then(|| Errors::new(visits, series, unusual));
    let errors = unusual.filter(|it| !it.episodes.is_empty()).unwrap_or(all);
    errors.episodes.iter().filter_map(|it| errors.finding(visits, sample, series, it)).collect()
}

/// Finds errors that are too rare or too short for the overview.
pub(super) fn in_counts(visits: &Visits<'_>, sample: &Sample) -> Vec<Finding> {
    let errors = sample.candidates.iter().filter(|candidate| candidate.slow_nanos.is_none());
    errors.filter_map(|candidate| of_candidate(visits, sample, candidate)).collect()
}

fn of_candidate(visits: &Visits<'_>, sample: &Sample, candidate: &Candidate) -> Option<Finding> {
    let Candidate { operation, episode, .. } = candidate;
    let (forest, nodes) = (visits.forest, &visits.forest.nodes);
    let number = forest.find_operation(operation);
    let spans = (0..nodes.len()).filter(|&node| {
        Some(nodes[node].operation) == number
            || (operation.operation.is_empty() && forest.service(node) == operation.service)
    });
    let (mut hits, others): (Vec<_>, Vec<_>) = spans.partition(|&node| nodes[node].failed);
    hits.retain(|&node| episode.period.contains(nodes[node].start()));
    let failed = hits.len();
    hits.retain(|&node| visits.origins[node] && visits.trace_kind(node) != TraceKind::Probe);
    // Otherwise the operation passes on the errors of a callee, which is a candidate too.
    if hits.len() * 2 <= failed {
        return None;
    }
    let seconds = (episode.period.last - episode.period.start).max(1.0);
    let shares = (episode.outside.share(), episode.inside.share());
    let series = chart::means(sample.counts.error_shares(operation).into_iter());
    finding(visits, episode, shares, episode.inside.hits / seconds, hits, others, series)
}

fn failure(visit: &Visit, spans: &HashSet<usize>) -> Option<usize> {
    visit.failure.filter(|it| spans.contains(it))
}

fn failing<'v>(spans: &HashSet<usize>, calls: impl Iterator<Item = &'v Visit>) -> f64 {
    let (failed, all) = calls.fold((0, 0), |(failed, all), visit| {
        (failed + usize::from(failure(visit, spans).is_some()), all + 1)
    });
    failed as f64 / all.max(1) as f64
}

fn finding(
    visits: &Visits<'_>,
    episode: &Episode,
    (before, after): (f64, f64),
    harm: f64,
    hits: Vec<usize>,
    others: Vec<usize>,
    series: TimeSeries,
) -> Option<Finding> {
    let own = |node: usize| visits.forest.nodes[node].operation;
    let (charged, part) =
        heaviest(hits.iter().map(|&node| (visits.callee(node).unwrap_or(visits.step(node)), 1.0)))?;
    let origin = origin(visits, charged, part);
    // Only the caller's span shows a call that the callee has refused or has not answered.
    let (failed, _) = heaviest(hits.iter().map(|&node| (own(node), 1.0)))?;
    let failed = visits.forest.operation(failed);
    let is_whole = failed.service == origin.service && origin.operation.is_empty();
    let Operation { service, operation } = if is_whole { &origin } else { &failed };
    Some(Finding {
        summary: format!(
            "{} fails in {}{}",
            named(&origin),
            error_rates(before, after),
            reason(visits, &hits).unwrap_or_default()
        ),
        query: format!("{{ {} && status = error }}", operation_condition(service, operation)),
        origin,
        detail: Detail::Errors,
        period: episode.period,
        score: episode.score,
        harm,
        before,
        after,
        share: after,
        hits,
        others,
        series,
    })
}

pub(crate) fn error_rates(before: f64, after: f64) -> String {
    format!("{} of the calls (was {})", percent(after), percent(before))
}

/// Returns the end of a sentence with the message or code that most of the failed spans have.
fn reason(visits: &Visits<'_>, hits: &[usize]) -> Option<String> {
    let forest = visits.forest;
    let of_span = |node: usize| visits.labels.reason(forest.nodes[node].row);
    // Messages often differ in an id, or in the lines after the first.
    let sort = |id: AttributeId| match forest.spans.value(id) {
        Value::Text(text) if text.parse::<i64>().is_err() => {
            wording::without_literals(text.lines().next().unwrap_or(text))
        }
        code => format!("{code:?}"),
    };
    let reasons = hits.iter().step_by(hits.len() / REASONS_MAX + 1).map(|&node| of_span(node));
    let (usual, share) = heaviest(reasons.clone().map(|it| (it.map(sort), 1.0)))?;
    let usual = usual.filter(|_| share > 0.5)?;
    let alike: Vec<AttributeId> = reasons.flatten().filter(|&it| sort(it) == usual).collect();
    let reason = *alike.first()?;
    if let Some((name, _)) = visits.labels.rpc_status(reason) {
        return Some(format!(" with status {name}"));
    }
    match forest.spans.value(reason) {
        // Python logs the number of an `OSError` as its message. That is no status.
        Value::Text(code) if code.parse::<u16>().is_ok() => {
            let is_status = forest.spans.key(reason) != Key::Event("exception.message");
            is_status.then(|| format!(" with status {code}"))
        }
        Value::Int(code) => Some(format!(" with status {code}")),
        // A very long message may hold a payload, and summaries are sent out in alerts.
        Value::Text(text) if text.lines().next()?.len() < TEXT_BYTES_MAX => {
            let texts: Vec<&str> = (alike.iter())
                .filter_map(|&it| match forest.spans.value(it) {
                    Value::Text(text) => text.lines().next(),
                    _ => None,
                })
                .collect();
            let line = wording::without_varying_ids(text.lines().next()?, &texts);
            let shown = &line[..line.ceil_char_boundary(REASON_BYTES_MAX)];
            let is_cut = shown.len() < line.trim_end().len() || text.trim_end().contains('\n');
            let node = hits.iter().copied().find(|&node| of_span(node) == Some(reason))?;
            let exception = exception_type(visits, node, reason)
                .filter(|it| !shown.contains(it))
                .map_or_else(String::new, |it| format!("{it} "));
            Some(format!(" with {exception}\"{shown}{}\"", if is_cut { "…" } else { "" }))
        }
        _ => None,
    }
}

/// Returns the type of the exception whose message is `reason`, if the span has only one type.
fn exception_type<'a>(visits: &Visits<'a>, node: usize, reason: AttributeId) -> Option<&'a str> {
    let spans = visits.forest.spans;
    let attributes = spans.attributes_of(visits.forest.nodes[node].row);
    let types = attributes.iter().filter(|&&it| spans.key(it) == Key::Event("exception.type"));
    let types: Vec<Value<'a>> = types.map(|&it| spans.value(it)).collect();
    let [Value::Text(name)] = types[..] else { return None };
    let is_its_message = spans.key(reason) == Key::Event("exception.message");
    (is_its_message && (1..=REASON_BYTES_MAX).contains(&name.len())).then_some(name)
}
