//! Turns a fault into an incident: its callers, its evidence and its examples.

use std::collections::{BTreeMap, BTreeSet};

use hashbrown::{HashMap, HashSet};
use skein_base::time::Window;

use crate::{
    answers::{
        Difference, Group, Impact, Incident, IncidentKind, Operation, Origin, OriginType, Release,
    },
    find::{Detail, Finding, named},
    forest::Forest,
    keys,
    labels::Label,
    merge::Fault,
    ranking::{self, Comparison},
    releases,
    scan::TOGETHER_SECONDS,
    spans::Value,
    statistics::{heaviest, rounded},
    targets,
    text::duration,
    visits::{AS_A_RULE, Visits},
    wording,
};

const AFFECTED_MAX: usize = 10;
const SERVICES_MAX: usize = 200;
const EXAMPLES_MAX: usize = 5;

/// A summary quotes this many statements, up to this length, out of a sample of this many calls.
const STATEMENTS_MAX: usize = 2;
const STATEMENT_BYTES_MAX: usize = 80;
const CALLS_MAX: usize = 500;

/// The most differences of each group.
const DIFFERENCES_MAX: usize = 5;

/// A surge of traffic may take this long to exhaust a resource.
const SURGE_SECONDS_MAX: f64 = 300.0;

/// A weaker difference is no evidence.
const SCORE_MIN: f64 = 0.1;

/// Traces are compared until a side has this many spans, and this many traces.
const COMPARED_SPANS: usize = 10_000;
const COMPARED_TRACES: usize = 50;

/// `unrelated` has the spans that fail because of another incident.
pub(crate) fn incident(
    fault: &Fault,
    visits: &Visits<'_>,
    window: Window,
    impact: Impact,
    releases: &[Release],
    unrelated: &HashSet<usize>,
) -> Incident {
    let (finding, forest) = (&fault.finding, visits.forest);
    let (kind, unit) = finding.detail.kind();
    let within = |time: f64| (time as u32).max(window.start_seconds).min(window.end_seconds);
    let hits = some(forest, finding.hits.iter().copied());
    let mut differences = differences(fault, visits, &hits, &[true, false], unrelated);
    remove_bystanders(&mut differences, fault, visits, &hits, releases);
    let fallback = fallback_values(fault, visits, &hits);
    differences.retain(|it| it.group != Group::Common || !fallback.contains(it.value.as_str()));
    differences.retain(|it| it.key != "name" || it.value != finding.origin.operation);
    // If more requests make a call, each of its servers occurs more often, and none stands out.
    if matches!(&finding.detail, Detail::Latency(delay) if delay.is_more_frequent) {
        let servers: BTreeSet<&str> =
            finding.culprits().iter().filter_map(|&it| visits.dependency(it)).collect();
        differences.retain(|it| it.selected >= AS_A_RULE || !servers.contains(it.value.as_str()));
    }
    differences.retain(|it| !keys::is_ephemeral_port(&it.key, &it.value));
    let group = |group: Group| {
        let clear = differences.iter().filter(|it| it.group == group && it.score >= SCORE_MIN);
        clear.filter(|it| !is_fan_out(it, &differences)).take(DIFFERENCES_MAX).cloned().collect()
    };
    let examples = hits.iter().take(EXAMPLES_MAX).map(|&node| forest.nodes[node].row.trace_id);
    let origin = origin(fault);
    let (id, release) = if origin.origin_type.is_shared() {
        (format!("{kind}:{}:{}", origin.origin_type, origin.name), None)
    } else {
        let release = releases::before(releases, &origin.service, &fault.period())
            .filter(|it| !releases::was_rolled_back(it, visits, &fault.period()));
        (format!("{kind}:{}:{}", origin.service, origin.operation), release.cloned())
    };
    let backlogs: BTreeSet<Operation> = (fault.symptoms.iter())
        .filter(|it| kind != IncidentKind::Waiting && matches!(it.detail, Detail::Waiting))
        .map(|it| it.origin.clone())
        .collect();
    Incident {
        id,
        origin,
        impact,
        release,
        services: services(fault, forest),
        backlogs: backlogs.into_iter().collect(),
        series: finding.series.clone(),
        kind,
        start: within(fault.period().start),
        end: finding.period.end.map(|end| within(end.ceil())),
        summary: summary(fault, visits),
        unit,
        before: rounded(finding.before),
        after: rounded(finding.after),
        share: rounded(finding.share),
        affected: affected(finding, visits, &hits),
        evidence: group(Group::Common),
        failure: group(Group::Failure),
        traces: examples.map(|id| format!("{:032x}", u128::from_be_bytes(id))).collect(),
        query: without_false_errors(finding, visits, &hits)
            .unwrap_or_else(|| finding.query.clone()),
    }
}

/// Returns the finding's query without the ordinary results that a driver reports as errors, if the
/// failing operations have any. The analysis ignores them, but the stored spans keep their status.
fn without_false_errors(finding: &Finding, visits: &Visits<'_>, hits: &[usize]) -> Option<String> {
    let (calls, nodes) =
        (finding.query.strip_suffix(" && status = error }")?, &visits.forest.nodes);
    let operations: BTreeSet<usize> = hits.iter().map(|&it| nodes[it].operation).collect();
    let phrase = |node: usize| wording::ordinary_result(visits.label(node, Label::Reason)?);
    let phrases: BTreeSet<&str> = (0..nodes.len())
        .filter(|&it| !nodes[it].failed && operations.contains(&nodes[it].operation))
        .filter_map(phrase)
        .collect();
    let pattern = Vec::from_iter(phrases).join(".*|.*");
    (!pattern.is_empty() && hits.iter().all(|&it| phrase(it).is_none()))
        .then(|| format!("{calls} && statusMessage !~ \".*{pattern}.*\" && status = error }}"))
}

fn origin(fault: &Fault) -> Origin {
    let Operation { service, operation } = fault.finding.origin.clone();
    let (origin_type, name) = match &fault.component {
        Some(component) => component.clone(),
        None if operation.is_empty() => (OriginType::Service, service.clone()),
        None => (OriginType::Operation, operation.clone()),
    };
    Origin { service, operation, origin_type, name }
}

/// Returns the services that show a fault, and their callers that suffer from it.
fn services(fault: &Fault, forest: &Forest<'_>) -> Vec<String> {
    let mut services = BTreeSet::from([fault.finding.origin.service.as_str()]);
    for finding in fault.findings().filter(|it| it.detail.hits_requests()) {
        services.insert(finding.origin.service.as_str());
        let is_error = matches!(finding.detail, Detail::Errors);
        for hit in some(forest, finding.hits.iter().copied()) {
            let callers =
                forest.entries_above(hit).filter(|&it| !is_error || forest.nodes[it].failed);
            services.extend(callers.map(|entry| forest.service(entry)));
        }
    }
    services.into_iter().take(SERVICES_MAX).map(str::to_owned).collect()
}

/// A pod that started before a fault is in all affected traces and in few earlier ones. So a resource
/// outside of the origin is evidence only if it is a release, or if concurrent traces without it are spared.
fn remove_bystanders(
    all: &mut Vec<Difference>,
    fault: &Fault,
    visits: &Visits<'_>,
    hits: &[usize],
    releases: &[Release],
) {
    let origin = origin(fault);
    let is_dependency = matches!(origin.origin_type, OriginType::Database | OriginType::Host);
    let is_doubtful = |it: &Difference| {
        let service = it.service.as_ref().unwrap_or(&origin.service);
        it.key.starts_with("resource.")
            && it.value != origin.name
            && (is_dependency || *service != origin.service)
            && releases::before(releases, service, &fault.period())
                .is_none_or(|release| release.version != it.value)
    };
    if !all.iter().any(is_doubtful) {
        return;
    }
    let concurrent = differences(fault, visits, hits, &[true], &HashSet::new());
    let values: BTreeSet<&String> = concurrent
        .iter()
        .flat_map(|it| it.same.iter().map(|same| &same.value).chain([&it.value]))
        .collect();
    all.retain(|it| !is_doubtful(it) || values.contains(&it.value));
}

/// Returns the names and values that only the healthy calls after a failed dependency have. These
/// calls are a result of the fault.
fn fallback_values<'a>(fault: &Fault, visits: &Visits<'a>, hits: &[usize]) -> BTreeSet<&'a str> {
    let (spans, nodes) = (visits.forest.spans, &visits.forest.nodes);
    let (mut of_fallback, mut of_rest) = (BTreeSet::<&str>::new(), BTreeSet::<&str>::new());
    for &hit in hits.iter().filter(|_| matches!(fault.finding.detail, Detail::Errors)) {
        let Some(failed) = visits.dependency(hit) else { continue };
        let entry = nodes[hit].entry;
        for (at, node) in (entry..).zip(&nodes[entry..nodes[entry].end]) {
            let is_fallback = !node.failed
                && node.start() > nodes[hit].start()
                && visits.dependency(at).is_some_and(|it| it != failed);
            let values = if is_fallback { &mut of_fallback } else { &mut of_rest };
            values.insert(spans.text(node.row.name));
            for &id in spans.attributes_of(node.row) {
                if let Value::Text(text) = spans.value(id) {
                    values.insert(text);
                }
            }
        }
    }
    &of_fallback - &of_rest
}

/// A trace with retries touches more pods and zones, so all of them look suspicious. Returns whether
/// the affected traces have several of the listed values of this resource attribute each.
fn is_fan_out(difference: &Difference, all: &[Difference]) -> bool {
    let values =
        all.iter().filter(|it| it.key == difference.key && it.service == difference.service);
    // A value that nearly all affected traces have is a cause, even if their retries go elsewhere.
    difference.key.starts_with("resource.")
        && difference.selected < AS_A_RULE
        && values.map(|it| it.selected).sum::<f64>() * AS_A_RULE > 1.0
}

/// Adds to the summary that the traffic of an affected service rose just before the incident.
pub(crate) fn mention_surge(incident: &mut Incident, harmless: &[Incident]) {
    let surge = harmless.iter().find(|it| {
        let lead = f64::from(incident.start) - f64::from(it.start);
        it.kind == IncidentKind::Traffic
            && it.after > it.before
            && (-TOGETHER_SECONDS..=SURGE_SECONDS_MAX).contains(&lead)
            && it.end.is_none_or(|end| end > incident.start)
            && incident.services.contains(&it.origin.service)
    });
    if let Some(surge) = surge {
        let own = incident.summary.trim_end_matches('.');
        incident.summary = format!("{own}; it follows a surge: {}", surge.summary);
    }
}

/// If a fault returns, its latest incident has the plain id. The earlier ones add their start.
pub(crate) fn make_ids_unique(incidents: &mut [Incident]) {
    let mut latest: HashMap<String, u32> = HashMap::new();
    for incident in &*incidents {
        let start = latest.entry(incident.id.clone()).or_default();
        *start = incident.start.max(*start);
    }
    for incident in incidents {
        if latest[&incident.id] != incident.start {
            incident.id = format!("{}:{}", incident.id, incident.start);
        }
    }
}

fn summary(fault: &Fault, visits: &Visits<'_>) -> String {
    let main = &fault.finding;
    let addition = fault.symptoms.iter().find_map(|symptom| {
        let (after, before) = (duration(symptom.after), duration(symptom.before));
        let is_own = symptom.origin.service == main.origin.service;
        match (&main.detail, &symptom.detail) {
            (Detail::Errors | Detail::Waiting, Detail::Silence { .. }) if is_own => {
                Some(format!("; {}", symptom.summary))
            }
            (Detail::Silence { .. }, Detail::Unconsumed) => Some(format!("; {}", symptom.summary)),
            (Detail::Waiting, _) => None,
            (_, Detail::Waiting) => Some(format!("; messages wait {after} instead of {before}")),
            (Detail::Errors, Detail::Latency(_)) if is_own => {
                // The slow calls need not be those that fail.
                let calls = named(&symptom.origin);
                Some(format!("; slow calls of {calls} take {after} instead of {before}"))
            }
            _ => None,
        }
    });
    let calls = affected_calls(fault, visits).or_else(|| route(main, visits)).unwrap_or_default();
    format!("{}{}{calls}.", main.summary, addition.unwrap_or_default())
}

/// Returns the end of a sentence with the HTTP route that nearly all hits serve, unless the summary
/// has it already.
fn route(finding: &Finding, visits: &Visits<'_>) -> Option<String> {
    let (forest, hits) = (visits.forest, &finding.hits);
    let routes = hits.iter().step_by(hits.len() / CALLS_MAX + 1).map(|&hit| {
        let is_own =
            finding.detail.hits_requests() && forest.service(hit) == finding.origin.service;
        (visits.labels.route(forest.nodes[forest.nodes[hit].entry].row).filter(|_| is_own), 1.0)
    });
    let (route, share) = heaviest(routes)?;
    let route = route.filter(|&it| share >= AS_A_RULE && !finding.summary.contains(it))?;
    Some(format!("; affected route: {route}"))
}

/// Returns the end of a sentence with the target and the statements of a fault in client spans, whose
/// names are often just `SELECT` or `POST`.
fn affected_calls(fault: &Fault, visits: &Visits<'_>) -> Option<String> {
    let forest = visits.forest;
    let origin = fault.component.as_ref().map(|it| it.1.as_str());
    let mut spans: Vec<usize> = match fault.finding.detail {
        Detail::RepeatedCalls { call, .. } => {
            let repeated = |&hit: &usize| {
                forest.children(hit).filter(|&it| forest.nodes[it].operation == call).last()
            };
            fault.finding.hits.iter().filter_map(repeated).collect()
        }
        Detail::Errors | Detail::Latency(_) => {
            let at_origin =
                fault.findings().filter(|it| origin.is_some() && it.dependency(visits) == origin);
            let spans: Vec<usize> = at_origin.flat_map(Finding::culprits).copied().collect();
            if spans.is_empty() { fault.finding.culprits().to_vec() } else { spans }
        }
        _ => return None,
    };
    spans.sort_unstable();
    spans.dedup_by_key(|it| forest.nodes[*it].trace);
    spans.truncate(CALLS_MAX);
    let (target, share) = heaviest(spans.iter().map(|&it| (visits.targets[it], 1.0)))?;
    let target = target.filter(|_| share > 0.5)?;
    let mut counts: BTreeMap<String, usize> = BTreeMap::new();
    let calls = spans.iter().filter(|&&it| visits.targets[it] == Some(target));
    for statement in calls.filter_map(|&it| targets::statement(visits, it)) {
        *counts.entry(statement).or_default() += 1;
    }
    // A text that only one or two traces have may be personal data, and summaries go into alerts.
    let mut counts: Vec<_> =
        counts.into_iter().filter(|it| it.1 > 2 && 10 * it.1 >= spans.len()).collect();
    counts.sort_by_key(|it| std::cmp::Reverse(it.1));
    let statements = counts.iter().take(STATEMENTS_MAX).map(|(text, _)| {
        let shown = &text[..text.ceil_char_boundary(STATEMENT_BYTES_MAX)];
        format!("\"{shown}{}\"", if shown.len() < text.len() { "…" } else { "" })
    });
    let mut text = statements.collect::<Vec<_>>().join(" and ");
    if origin != Some(target.name) {
        if text.is_empty() {
            return Some(format!(
                "; the calls go to {} {}",
                target.class.origin_type(),
                target.name
            ));
        }
        text = format!("{text} to {} {}", target.class.origin_type(), target.name);
    }
    (!text.is_empty()).then(|| format!("; affected calls: {text}"))
}

/// Returns a fair sample of spans, each of another trace.
fn some(forest: &Forest<'_>, nodes: impl Iterator<Item = usize>) -> Vec<usize> {
    let mut nodes: Vec<usize> = nodes.collect();
    nodes.sort_unstable();
    nodes.dedup_by_key(|node| forest.nodes[*node].trace);
    let mut spans = 0;
    let fitting = nodes.iter().take_while(|&&node| {
        spans += forest.traces[forest.nodes[node].trace].nodes.len();
        spans <= COMPARED_SPANS
    });
    let len = fitting.count().max(COMPARED_TRACES);
    nodes.truncate(len);
    nodes
}

/// Compares the hits with the traces that the fault spares, which shows whom it hits, and with those
/// outside of its period, which shows what is new. `sides` has true for the former, false for the latter.
fn differences(
    fault: &Fault,
    visits: &Visits<'_>,
    hits: &[usize],
    sides: &[bool],
    unrelated: &HashSet<usize>,
) -> Vec<Difference> {
    let (finding, forest) = (&fault.finding, visits.forest);
    let hit: BTreeSet<usize> = finding.hits.iter().map(|&node| forest.nodes[node].trace).collect();
    let side = |is_inside: bool| {
        let others = finding.others.iter().copied().filter(|&node| {
            let node = &forest.nodes[node];
            finding.period.contains(node.start()) == is_inside && !hit.contains(&node.trace)
        });
        some(forest, others)
    };
    let mut others: Vec<usize> = sides.iter().copied().flat_map(side).collect();
    others.sort_unstable();
    let is_symptom = |node: usize| match finding.detail {
        Detail::RepeatedCalls { call, .. } => {
            visits.callee(node).unwrap_or(forest.nodes[node].operation) == call
        }
        _ => false,
    };
    // All spans of a visit show how it fails, and so may the caller's client span.
    let visit = |&node: &usize| {
        let is_of_calls =
            matches!(finding.detail, Detail::RepeatedCalls { .. } | Detail::MissingCalls { .. });
        if is_of_calls || visits.callee(node).is_some() {
            return node;
        }
        let entry = forest.nodes[node].entry;
        forest.nodes[entry].parent.filter(|&it| visits.callee(it).is_some()).unwrap_or(entry)
    };
    let hits: Vec<usize> = hits.iter().map(visit).collect();
    let others: Vec<usize> = others.iter().map(visit).collect();
    let own = skein_traceql::parse(&finding.query).ok();
    let comparison = Comparison {
        forest,
        selected: &hits,
        others: &others,
        is_symptom: &is_symptom,
        is_unrelated: &|node| unrelated.contains(&node),
        within_traces: false,
        preferred: fault.component.as_ref().map(|it| it.1.as_str()),
    };
    ranking::rank(&comparison, own.as_ref())
}

/// Returns the operations through which the requests came, the most frequent and nearest first.
fn affected(finding: &Finding, visits: &Visits<'_>, hits: &[usize]) -> Vec<Operation> {
    let (forest, nodes) = (visits.forest, &visits.forest.nodes);
    let producers = visits.all.iter().filter_map(|visit| Some((visit.node, visit.message?.0)));
    let producers: HashMap<usize, usize> = match finding.detail {
        Detail::Waiting | Detail::Latency(_) => producers.collect(),
        _ => HashMap::new(),
    };
    let mut callers: BTreeMap<usize, (usize, usize)> = BTreeMap::new();
    for &hit in hits {
        let chain = forest
            .entries_above(hit)
            .chain(producers.get(&hit).map(|&producer| nodes[producer].entry));
        for (distance, entry) in chain.enumerate() {
            // A caller that has retried with success does not suffer from an error.
            let is_spared = matches!(finding.detail, Detail::Errors) && !nodes[entry].failed;
            if forest.service(entry) != finding.origin.service && !is_spared {
                callers.entry(nodes[entry].operation).or_insert((0, distance)).0 += 1;
            }
        }
    }
    let mut callers: Vec<_> = callers.into_iter().collect();
    callers.sort_by_key(|&(_, (count, distance))| (std::cmp::Reverse(count), distance));
    callers.iter().take(AFFECTED_MAX).map(|&(operation, _)| forest.operation(operation)).collect()
}
