//! Tells user requests from the other traces of a system.

use std::cell::OnceCell;

use hashbrown::{HashMap, HashSet};
use skein_traceql::Kind;

use crate::{
    forest::{Forest, Trace},
    labels::{Label, Labels},
    nesting, wording,
};

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(crate) enum TraceKind {
    Request,
    /// A consumer continues a request of another trace.
    Continuation,
    /// Work that no user waits for.
    Job,
    /// A worker asks for work, or does its bookkeeping. This may take longer when it is idle.
    Poll,
    /// A health check or a metrics scrape.
    Probe,
    /// It begins with an [orphan](Forest::is_orphan).
    Incomplete,
}

/// Returns the kind of each trace.
pub(crate) fn classify<'a>(forest: &Forest<'a>, labels: &Labels<'a>) -> Vec<TraceKind> {
    let nodes = &forest.nodes;
    let (mut paths, mut agents) = (HashMap::new(), HashMap::new());
    let path = |node: usize| {
        labels
            .text(nodes[node].row, Label::Path)
            .or_else(|| labels.text(nodes[node].row, Label::Url))
    };
    let mut is_probe = |node: usize| {
        let (row, name) = (nodes[node].row, forest.name(node));
        let method = labels.text(row, Label::Method).or(name.split(' ').next());
        let is_write = matches!(method, Some("POST" | "PUT" | "PATCH" | "DELETE"));
        let mut texts = [name].into_iter().chain(path(node));
        let is_by_agent = labels
            .text(row, Label::UserAgent)
            .is_some_and(|it| *agents.entry(it).or_insert_with(|| wording::is_probe_agent(it)));
        name.contains("grpc.health.")
            || (!is_write
                && (is_by_agent
                    || texts
                        .any(|it| *paths.entry(it).or_insert_with(|| wording::is_probe_path(it)))))
    };
    let mut probes: Vec<bool> = forest.traces.iter().map(|it| is_probe(it.nodes.start)).collect();
    // A page such as `/live` that uses features of other services is no health check.
    let route = |trace: &Trace| (nodes[trace.nodes.start].operation, path(trace.nodes.start));
    let mut features = HashSet::new();
    for (trace, _) in forest.traces.iter().zip(&probes).filter(|it| *it.1) {
        if trace.nodes.clone().any(|it| nodes[it].kind == Kind::Server && !is_probe(it)) {
            features.insert(route(trace));
        }
    }
    for (trace, probe) in forest.traces.iter().zip(&mut probes) {
        *probe = *probe && !features.contains(&route(trace));
    }
    // If a tenant has nothing else, health checks are what it wants to watch.
    if !probes.contains(&false) {
        probes.fill(false);
    }

    // A root counts by what its operation usually does, because a failed call reaches no server.
    let sort = |root: usize| (nodes[root].operation, forest.addresses[root]);
    // A root may only receive a message, and leave the link to the span that processes it.
    let linking = |root: usize| {
        let is_bare = forest.links(root).is_empty();
        let child = forest.children(root).next();
        child.filter(|&it| is_bare && nodes[it].kind == Kind::Consumer).unwrap_or(root)
    };
    let (mut servers, mut senders, mut linked) = (HashSet::new(), HashSet::new(), HashSet::new());
    for (at, node) in nodes.iter().enumerate().filter(|it| !probes[it.1.trace]) {
        let root = forest.traces[node.trace].nodes.start;
        if matches!(node.kind, Kind::Server | Kind::Consumer) {
            servers.insert(forest.service_number(at));
        }
        if at != root && forest.is_entry(at) && node.parent.is_some() {
            senders.insert(sort(root));
        }
        let mut links = forest.links(at).iter();
        if at == linking(root) && links.any(|link| forest.find_trace(&link.0).is_some()) {
            linked.insert(nodes[root].operation);
        }
    }
    // Few operations are roots whose names matter.
    let known_polls: Vec<OnceCell<bool>> = vec![OnceCell::new(); forest.operations.len()];
    let polls = |operation: usize| {
        *known_polls[operation].get_or_init(|| wording::is_polling(forest.operations[operation].1))
    };
    let kind = |(trace, is_probe): (&Trace, bool)| {
        let root = trace.nodes.start;
        let (row, operation) = (nodes[root].row, nodes[root].operation);
        let has_links = !forest.links(linking(root)).is_empty();
        let is_alone = trace.nodes.len() == 1 && !has_links && row.parent_id == [0; 8];
        match row.kind {
            _ if forest.is_orphan(root) => TraceKind::Incomplete,
            _ if is_probe => TraceKind::Probe,
            _ if nesting::is_transport(forest, root) => TraceKind::Poll,
            Kind::Server | Kind::Unspecified | Kind::Producer => TraceKind::Request,
            _ if has_links && linked.contains(&operation) => TraceKind::Continuation,
            _ if is_alone && polls(operation) => TraceKind::Poll,
            Kind::Consumer => TraceKind::Request,
            _ if servers.is_empty() || senders.contains(&sort(root)) => TraceKind::Request,
            Kind::Client if servers.contains(&forest.service_number(root)) => TraceKind::Poll,
            Kind::Client => TraceKind::Job,
            _ if polls(operation) || servers.contains(&forest.service_number(root)) => {
                TraceKind::Job
            }
            // Manual instrumentation often leaves its requests with the default kind.
            _ => TraceKind::Request,
        }
    };
    forest.traces.iter().zip(probes).map(kind).collect()
}
