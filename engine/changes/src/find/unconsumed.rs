//! Messages are sent, but no longer processed.

use std::collections::{BTreeMap, BTreeSet};

use hashbrown::{HashMap, HashSet};
use skein_traceql::Kind;

use super::{Detail, Finding, hits_per_second, named, origin};
use crate::{
    chart,
    labels::Label,
    rise::{SECONDS_MIN, SHARE_FACTOR},
    sample::Sample,
    scan::{self, Cell, Rule},
    spans::{SpanId, TraceId},
    statistics::{earliest, heaviest, quantile},
    text::{operation_condition, percent},
    visits::{AS_A_RULE, Use, Visits},
};

/// A producer's span and its consumer's.
type Message = (usize, Option<usize>);

/// `earlier` must have the findings about waiting messages.
pub(super) fn find(visits: &Visits<'_>, sample: &Sample, earlier: &[Finding]) -> Vec<Finding> {
    let lagging: BTreeSet<&str> = (earlier.iter())
        .filter(|it| matches!(it.detail, Detail::Waiting) && it.period.end.is_none())
        .map(|it| it.origin.service.as_str())
        .collect();
    let queues = queues(visits, sample);
    let peers = queues.len();
    queues.into_iter().flat_map(|it| in_queue(visits, sample, it, peers, &lagging)).collect()
}

/// Returns the producer spans of the messages that still wait behind the hits of a finding.
pub(crate) fn backlog(finding: &Finding, visits: &Visits<'_>, sample: &Sample) -> Vec<usize> {
    if finding.period.end.is_some()
        || !matches!(finding.detail, Detail::Waiting | Detail::Unconsumed)
    {
        return Vec::new();
    }
    let hits: HashSet<usize> = finding.hits.iter().copied().collect();
    let is_hit = |it: &Message| hits.contains(&it.1.unwrap_or(it.0));
    let mut backlog = Vec::new();
    for messages in queues(visits, sample) {
        let (before, since) =
            messages.split_at(messages.iter().position(is_hit).unwrap_or(messages.len()));
        // If consumer spans are often missing, a message without one need not be waiting.
        if before.iter().filter(|it| it.1.is_some()).count() as f64
            >= AS_A_RULE * before.len() as f64
        {
            backlog.extend(since.iter().filter(|it| it.1.is_none()).map(|it| it.0));
        }
    }
    backlog
}

/// Returns the messages of each producer, queue and subscriber, in the order of time.
fn queues(visits: &Visits<'_>, sample: &Sample) -> Vec<Vec<Message>> {
    let (forest, nodes) = (visits.forest, &visits.forest.nodes);
    let mut linking: HashMap<(TraceId, SpanId), Vec<usize>> = HashMap::new();
    // A sample usually lacks the trace of a linked consumer.
    for node in (0..nodes.len()).filter(|_| sample.share >= 1.0) {
        for &link in forest.links(node) {
            linking.entry(link).or_default().push(node);
        }
    }
    let consumers = |producer: usize| {
        let row = nodes[producer].row;
        let linked = linking.get(&(row.trace_id, row.span_id)).into_iter().flatten().copied();
        forest.children(producer).filter(move |&child| forest.is_entry(child)).chain(linked.rev())
    };
    let mut queues: BTreeMap<(usize, Option<&str>), Vec<usize>> = BTreeMap::new();
    for (node, span) in nodes.iter().enumerate() {
        if span.kind == Kind::Producer && !span.failed && visits.uses[node] == Use::All {
            queues
                .entry((span.operation, visits.label(node, Label::Queue)))
                .or_default()
                .push(node);
        }
    }
    let mut all = Vec::new();
    for mut producers in queues.into_values() {
        forest.sort_by_start(&mut producers);
        let (first, mut received) = (earliest(&producers), BTreeMap::<&str, f64>::new());
        for &producer in first {
            let services: BTreeSet<&str> =
                consumers(producer).map(|it| forest.service(it)).collect();
            services.into_iter().for_each(|it| *received.entry(it).or_default() += 1.0);
        }
        received.retain(|_, count| *count >= AS_A_RULE * first.len() as f64);
        let messages = |subscriber: Option<&str>| -> Vec<Message> {
            let is_own = |it: &usize| subscriber.is_none_or(|own| forest.service(*it) == own);
            producers.iter().map(|&it| (it, consumers(it).find(is_own))).collect()
        };
        // If several services get each message, one of them may stop alone.
        if received.len() > 1 {
            all.extend(received.into_keys().map(|it| messages(Some(it))));
        } else {
            all.push(messages(None));
        }
    }
    all
}

/// Returns the seconds within which nearly all messages are processed.
///
/// A consumer that has just returned has processed too few messages for a finding about their wait. Until
/// it `is_lagging`, they are left out: the rest of its backlog would not be due, and the fault would vanish.
fn usual_delay(visits: &Visits<'_>, messages: &[Message], is_lagging: bool) -> f64 {
    let nodes = &visits.forest.nodes;
    let mut processed: Vec<(usize, usize)> =
        messages.iter().filter_map(|it| Some((it.0, it.1?))).collect();
    let last_sent = processed.last().map_or(0.0, |it| nodes[it.0].start());
    let is_resumed = |it: &(usize, usize)| nodes[it.1].start() > last_sent + SECONDS_MIN;
    let resumed = processed.iter().filter(|it| is_resumed(it)).count();
    let waiting = messages.iter().rev().take_while(|it| it.1.is_none()).count();
    // Long waits are usual for a consumer that works in batches.
    if !is_lagging && resumed < waiting.min(processed.len() - resumed) {
        processed.retain(|it| !is_resumed(it));
    }
    let delay = |(producer, consumer): (usize, usize)| {
        nodes[consumer].start() + nodes[consumer].seconds() - nodes[producer].start()
    };
    quantile(processed.into_iter().map(delay), 0.99)
}

/// `lagging` are the services with an ongoing finding about waiting messages.
fn in_queue(
    visits: &Visits<'_>,
    sample: &Sample,
    mut messages: Vec<Message>,
    peers: usize,
    lagging: &BTreeSet<&str>,
) -> Vec<Finding> {
    let (forest, nodes) = (visits.forest, &visits.forest.nodes);
    let consumers = messages.iter().filter_map(|it| Some((nodes[it.1?].operation, 1.0)));
    let Some((operation, part)) = heaviest(consumers) else { return Vec::new() };
    // The latest messages may still be in the queue, or their consumer's span in an exporter.
    let delay = usual_delay(visits, &messages, lagging.contains(forest.operations[operation].0));
    let due = visits.complete_until - 2.0 * delay;
    // After a purge of the backlog, the messages that show the recovery are not due for a long time.
    let processed = (messages.iter().rev())
        .skip_while(|it| nodes[it.0].start() > visits.complete_until)
        .take_while(|it| it.1.is_some() && nodes[it.0].start() > due)
        .count();
    messages.retain(|it| nodes[it.0].start() <= due);

    let cells: Vec<Cell> =
        messages.iter().map(|it| Cell::one(nodes[it.0].start(), it.1.is_none())).collect();
    let rule = Rule {
        peers,
        factor: SHARE_FACTOR,
        seconds_min: SECONDS_MIN,
        from_start: false,
        complete_until: due,
    };
    let mut findings = Vec::new();
    for mut episode in scan::episodes(&cells, rule) {
        let (before, after) = (episode.outside.share(), episode.inside.share());
        if 1.0 - before < AS_A_RULE {
            continue;
        }
        if episode.period.end.is_none() && processed as f64 * after >= scan::score_min(peers) {
            episode.period.end = Some(episode.period.last);
        }
        let lost = messages[episode.cells.clone()].iter().filter(|it| it.1.is_none());
        let hits: Vec<usize> = lost.map(|it| it.0).collect();
        let origin = origin(visits, operation, part);
        let (service, name) = forest.operations[nodes[messages[0].0].operation];
        findings.push(Finding {
            summary: format!(
                "{} of the messages for {} are not processed (was {})",
                percent(after),
                named(&origin),
                percent(before)
            ),
            query: format!("{{ {} }}", operation_condition(service, name)),
            origin,
            detail: Detail::Unconsumed,
            period: episode.period,
            score: episode.score,
            harm: hits_per_second(visits, sample, &hits, &episode.period),
            before,
            after,
            share: after,
            hits,
            others: messages.iter().filter(|it| it.1.is_some()).map(|it| it.0).collect(),
            series: chart::means(cells.iter().map(|cell| (cell.time, cell.tally.hits))),
        });
    }
    findings
}
