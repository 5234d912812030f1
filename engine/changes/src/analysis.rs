//! Runs the steps of the analysis over a window, and again over a wider one if a fault began earlier.

use hashbrown::HashSet;
use skein_base::{error::Result, stop, time::Window};

use crate::{
    answers::{Changes, Impact, Incident, IncidentKind, OriginType, Release},
    concurrent,
    exceptions::Exceptions,
    fallback::{self, Cascade},
    find::{self, Detail},
    forest::Forest,
    history::{History, baseline_end, old_until, within_limits},
    impact,
    merge::{self, Fault},
    origin, overload, recovery, releases, report, same_cause,
    sample::Sample,
    source::Source,
    spans::{Spans, TraceId},
    visits::Visits,
    widespread,
};

/// The maximum length of each list in an answer. Each item costs a ranking of differences.
const INCIDENTS_MAX: usize = 20;

/// The harm of a younger fault is spread over this time, because it may be a short burst.
const RANKED_SECONDS_MIN: f64 = 60.0;

/// Symptoms of different kinds belong to one fault if they end within this time, as its queues drain.
const DRAIN_SECONDS_MAX: u32 = 60;

/// The callers of a failing node or zone show its fault within this time.
const SPREAD_SECONDS_MAX: u32 = 60;

/// The faults of a sample, with their origins and their impact. None of this depends on the attributes
/// that only evidence compares.
struct Assessment {
    /// The most important first.
    faults: Vec<AssessedFault>,
    releases: Vec<Release>,
    cascades: Vec<Cascade>,
    /// The findings that were too many to be merged.
    unmerged: usize,
    has_history: bool,
}

struct AssessedFault {
    fault: Fault,
    /// Its weight in the ranking.
    weight: f64,
    impact: Impact,
    /// False for a harmless change.
    is_incident: bool,
}

/// The result for one window.
struct Outcome {
    /// Each with its weight in the ranking.
    incidents: Vec<(f64, Incident)>,
    harmless: Vec<Incident>,
    releases: Vec<Release>,
    omitted: usize,
}

/// Finds the incidents of a window. A window with up to `spans_max` spans is read whole. Of a
/// larger one, a sample of about that size is read, and half as much again for faults that began
/// hours before the window, and for older ones. Errors: those of the source, and `Cancelled`.
pub async fn changes(source: &dyn Source, window: Window, spans_max: usize) -> Result<Changes> {
    let mut sample = Sample::read(source, window, window.start_seconds, spans_max).await?;
    let mut history = History::read(source, window, &sample.counts).await?;
    let (assessment, mut outcome, compared) =
        analyse(source, &sample, window, &mut history).await?;
    source.note_outcome(outcome.needs_evidence());
    if sample.spans.lacks_attributes && outcome.needs_evidence() {
        // An answer with less evidence is better than none.
        if within_limits(sample.add_evidence(source, &compared).await)? == Some(true) {
            outcome = report_again(&assessment, &sample, window)?;
        } else {
            history.is_partial = true;
        }
    }
    drop(assessment);
    let (spans, mut sampled) = (sample.spans_in_window, sample.share < 1.0);
    sample.spans = Spans::default();
    source.release_traces()?;
    let widest = history.widest_window(source, &sample.counts).await?;
    drop(sample);
    // A sample of days is too thin for a fault of the last hours, so each has its own.
    let wider = history.wider_window(outcome.incidents.iter().any(|it| is_failing(&it.1)));
    for (wider, is_old) in [(wider, false), (widest.map(|it| (it, old_until(window))), true)] {
        let Some((wider, until)) = wider else { continue };
        match within_limits(Sample::read(source, wider, window.start_seconds, spans_max / 2).await)?
        {
            Some(sample) => {
                sampled |= outcome.add_earlier(&sample, wider, window, until, is_old)?
                    && sample.share < 1.0;
            }
            None => history.is_partial = true,
        }
    }
    Ok(Changes {
        spans,
        sampled,
        partial_history: history.is_partial,
        ..outcome.into_changes(window)
    })
}

/// Also returns the traces that the evidence of the outcome may have compared.
async fn analyse(
    source: &dyn Source,
    sample: &Sample,
    window: Window,
    history: &mut History,
) -> Result<(Assessment, Outcome, HashSet<TraceId>)> {
    let forest = Forest::new(&sample.spans);
    let visits = Visits::new(&forest, sample);
    let (faults, unmerged) = merge::faults(find::all(&visits, sample)?, &visits, sample);
    if has_silence(&faults) {
        history.read_seasons(source).await?;
    }
    let assessment = Assessment::new(faults, unmerged, &visits, sample, Some(history))?;
    let outcome = Outcome::new(&assessment, &visits, window)?;
    // New exceptions are not among the faults, so their traces are unknown.
    let compared = if outcome.harmless.iter().any(|it| it.kind == IncidentKind::Exceptions) {
        forest.traces.iter().map(|trace| trace.id).collect()
    } else {
        assessment.compared_traces(&forest)
    };
    Ok((assessment, outcome, compared))
}

/// Reports the faults of a sample that has gained attributes since it was assessed.
fn report_again(assessment: &Assessment, sample: &Sample, window: Window) -> Result<Outcome> {
    let forest = Forest::new(&sample.spans);
    let visits = Visits::new(&forest, sample);
    Outcome::new(assessment, &visits, window)
}

fn is_failing(incident: &Incident) -> bool {
    incident.kind == IncidentKind::Errors && incident.end.is_none()
}

/// A failing node or zone breaks its callers. With little traffic some of their incidents stay apart
/// from it, and may have hit more requests.
fn rank_places_first(incidents: &mut [(f64, Incident)]) {
    for at in 0..incidents.len() {
        let place = &incidents[at].1;
        if !matches!(place.origin.origin_type, OriginType::Node | OriginType::Zone) {
            continue;
        }
        let callers = incidents.iter().filter(|(_, it)| {
            matches!(it.origin.origin_type, OriginType::Service | OriginType::Operation)
                && (it.kind, it.end.is_some()) == (place.kind, place.end.is_some())
                && it.start.abs_diff(place.start) <= SPREAD_SECONDS_MAX
                && place.services.contains(&it.origin.service)
        });
        let weight = callers.fold(incidents[at].0, |most, it| most.max(it.0.next_up()));
        incidents[at].0 = weight;
    }
}

fn has_silence(faults: &[Fault]) -> bool {
    faults.iter().any(|fault| matches!(fault.finding.detail, Detail::Silence { is_called: true }))
}

impl Assessment {
    /// Without `history`, changes of traffic and missing calls cannot be judged, and are left out.
    fn new(
        mut faults: Vec<Fault>,
        unmerged: usize,
        visits: &Visits<'_>,
        sample: &Sample,
        history: Option<&History>,
    ) -> Result<Self> {
        let (forest, counts) = (visits.forest, &sample.counts);
        faults.retain(|fault| match history {
            _ if fault.findings().any(|it| it.detail.hits_requests()) => true,
            Some(history) => !history.is_return_to_normal(&fault.finding, forest, counts),
            None => false,
        });
        let releases = releases::find(visits);
        let faults = same_cause::merge(origin::choose(faults, visits, &releases)?, visits);
        let (faults, cascades) = fallback::merge(faults, visits);
        let faults = widespread::merge(overload::blame_callers(faults, visits), visits);
        let mut assessed = Vec::new();
        for fault in faults {
            stop::check()?;
            let (impact, mut weight) = impact::measure(&fault, visits, sample);
            // Ongoing faults are ranked by their harm per second, or age alone would outrank a new one.
            let period = fault.period();
            if period.end.is_none() {
                weight /= (visits.complete_until - period.start).max(RANKED_SECONDS_MIN);
            }
            let is_routine = impact.affected() == 0
                && history.is_some_and(|it| it.recurs(&fault.finding, forest, counts));
            let is_incident = impact::is_harmful(&fault, forest) && !is_routine;
            assessed.push(AssessedFault { fault, weight, impact, is_incident });
        }
        assessed.sort_by(|a, b| b.weight.total_cmp(&a.weight));
        assessed.sort_by_key(|it| it.fault.finding.period.end.is_some());
        Ok(Self { faults: assessed, releases, cascades, unmerged, has_history: history.is_some() })
    }

    /// Returns the incidents, or the harmless changes, that fit into an answer.
    fn listed(&self, are_incidents: bool) -> impl Iterator<Item = &AssessedFault> {
        self.faults.iter().filter(move |it| it.is_incident == are_incidents).take(INCIDENTS_MAX)
    }

    /// Returns the traces from which the evidence of the listed faults takes its two sides.
    fn compared_traces(&self, forest: &Forest<'_>) -> HashSet<TraceId> {
        let findings = self.listed(true).chain(self.listed(false)).map(|it| &it.fault.finding);
        let nodes = findings.flat_map(|it| it.hits.iter().chain(&it.others));
        nodes.map(|&node| forest.traces[forest.nodes[node].trace].id).collect()
    }
}

impl Outcome {
    fn new(assessment: &Assessment, visits: &Visits<'_>, window: Window) -> Result<Self> {
        let incidents = assessment.faults.iter().filter(|it| it.is_incident).count();
        let mut outcome = Self {
            incidents: Vec::new(),
            harmless: Vec::new(),
            releases: assessment.releases.clone(),
            omitted: assessment.unmerged + incidents.saturating_sub(INCIDENTS_MAX),
        };
        let mut exceptions = Exceptions::new(visits);
        let failed = concurrent::failed_spans(assessment.listed(true).map(|it| &it.fault), visits);
        for listed in assessment.listed(true).chain(assessment.listed(false)) {
            stop::check()?;
            let AssessedFault { fault, weight, impact, is_incident } = listed;
            let unrelated = concurrent::unrelated_failures(fault, &failed, visits);
            let mut incident =
                report::incident(fault, visits, window, *impact, &outcome.releases, &unrelated);
            if *is_incident {
                exceptions.mention(&mut incident, fault, &unrelated);
                outcome.incidents.push((*weight, incident));
            } else {
                outcome.harmless.push(incident);
            }
        }
        if assessment.has_history {
            // They come first, because lists for people show only a few harmless changes.
            let mut harmless = exceptions.harmless(window, &outcome.releases)?;
            harmless.append(&mut outcome.harmless);
            harmless.truncate(INCIDENTS_MAX);
            outcome.harmless = harmless;
        }
        for (_, incident) in &mut outcome.incidents {
            report::mention_surge(incident, &outcome.harmless);
        }
        Ok(outcome)
    }

    fn needs_evidence(&self) -> bool {
        !self.incidents.is_empty() || self.harmless.iter().any(|it| !it.traces.is_empty())
    }

    /// Adds the incidents of `wider` that began too early for `window`. For ongoing errors, that is
    /// before `until`. Returns whether there are any.
    fn add_earlier(
        &mut self,
        sample: &Sample,
        wider: Window,
        window: Window,
        until: u32,
        is_old: bool,
    ) -> Result<bool> {
        let forest = Forest::new(&sample.spans);
        let visits = Visits::new(&forest, sample);
        let mut findings = find::all(&visits, sample)?;
        if sample.share < 1.0 {
            for finding in &mut findings {
                recovery::apply(finding, &forest, &sample.counts, window);
            }
        }
        let (faults, unmerged) = merge::faults(findings, &visits, sample);
        let assessment = Assessment::new(faults, unmerged, &visits, sample, None)?;
        let mut earlier = Self::new(&assessment, &visits, wider)?.incidents;
        earlier.retain(|(_, it)| {
            it.start < if is_failing(it) { until } else { baseline_end(window) }
                && it.end.is_none_or(|end| end > window.start_seconds)
        });
        if is_old {
            // An old fault must not hide that it has just got worse.
            let is_listed = |old: &Incident| {
                let mut ongoing = self.incidents.iter().filter(|own| own.1.end.is_none());
                ongoing.any(|own| own.1.kind == old.kind && own.1.is_same_fault(old))
            };
            earlier.retain(|(_, it)| it.start < old_until(window) && !is_listed(it));
        }
        for (weight, incident) in &mut earlier {
            // For an ended fault, count only the requests in the window. An ongoing slowdown
            // becomes less urgent with its age.
            let end = incident.end.unwrap_or(window.end_seconds);
            let since = |start: u32| f64::from(end.saturating_sub(start).max(1));
            if incident.end.is_some() || incident.impact.failed == 0 {
                *weight *= (since(window.start_seconds) / since(incident.start)).min(1.0);
            }
            let mut ends = Vec::new();
            self.incidents.retain(|(_, own)| {
                let is_its_silence = own.origin.service == incident.origin.service
                    && (own.kind, incident.kind) == (IncidentKind::Traffic, IncidentKind::Errors);
                // A window that begins within a fault cannot tell what its symptoms have in common.
                let is_its_end = own.start < baseline_end(window)
                    && incident.owners().any(|it| it == own.origin.service)
                    && own.end.zip(incident.end).is_some_and(|(one, other)| {
                        own.kind == incident.kind || one.abs_diff(other) <= DRAIN_SECONDS_MAX
                    });
                let is_its_overload = !is_old
                    && assessment.cascades.iter().any(|it| {
                        it.failed == incident.origin.name && it.overloaded == own.origin.name
                    });
                let is_same = (is_its_silence
                    || is_its_overload
                    || is_its_end
                    || own.is_backlog_of(incident)
                    || (own.kind == incident.kind
                        && own.is_same_fault(incident)
                        && !own.is_new_beside(incident, window)))
                    && incident.end.is_none_or(|end| own.start <= end);
                ends.extend(is_same.then_some(own.end));
                !is_same
            });
            // The window's own sample is denser, so it knows better whether the fault goes on.
            if ends.contains(&None) && incident.end.take().is_some() {
                *weight /= since(window.start_seconds).max(RANKED_SECONDS_MIN);
            }
        }
        let has_any = !earlier.is_empty();
        self.incidents.append(&mut earlier);
        Ok(has_any)
    }

    fn into_changes(mut self, window: Window) -> Changes {
        rank_places_first(&mut self.incidents);
        self.incidents.sort_by(|a, b| b.0.total_cmp(&a.0));
        self.incidents.sort_by_key(|it| it.1.end.is_some());
        let omitted = self.omitted + self.incidents.len().saturating_sub(INCIDENTS_MAX);
        let mut incidents: Vec<Incident> =
            self.incidents.into_iter().take(INCIDENTS_MAX).map(|it| it.1).collect();
        concurrent::remove_unrelated_evidence(&mut incidents);
        report::make_ids_unique(&mut incidents);
        report::make_ids_unique(&mut self.harmless);
        Changes {
            start: window.start_seconds,
            end: window.end_seconds,
            incidents,
            harmless: self.harmless,
            releases: self.releases,
            omitted,
            ..Changes::default()
        }
    }
}
