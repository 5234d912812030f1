//! Compares the SQL tables about whole traces with a plain evaluation of their definitions in
//! `engine/sql/README.md`: self times, critical paths, span trees, the service graph, traces and
//! services. The data are random worlds and the recorded datasets.

use std::{
    cmp::Reverse,
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use arrow::util::display::{ArrayFormatter, FormatOptions};
use futures::TryStreamExt;
use prost::Message;
use rand::{RngExt, SeedableRng, rngs::StdRng};
use skein_base::tenant::TenantId;
use skein_engine::service::{SqlService, engine::Engine};
use skein_proto::otlp::common::v1::any_value;
use skein_spans::builder::SpanBuilder;
use skein_testkit::effort::{in_turns, sample_or_all};

use super::{
    engines::{cluster_with_blocks, engine_of, local_engines},
    fields,
    model::{Link, Span, Value},
    stride,
    structure::{Node, Trace, traces},
    traces::{Dataset, once_in, one},
};
use crate::support::{
    harness::{self, wait},
    otlp::{Messages, repeated_datasets, requests},
};

/// The number of worlds.
const WORLDS: u64 = 60;

const SERVER: i32 = 2;
const CLIENT: i32 = 3;
const PRODUCER: i32 = 4;
const CONSUMER: i32 = 5;
const ERROR: i32 = 2;

const MILLI: u64 = 1_000_000;

/// Rows as text, sorted.
pub type Rows = Vec<Vec<String>>;

pub async fn rows(engine: &dyn SqlService, query: &str) -> Rows {
    let statement = engine
        .prepare(&TenantId::single(), query)
        .await
        .unwrap_or_else(|error| panic!("{query}: {error}"));
    let run = statement.run(None).await.unwrap_or_else(|error| panic!("{query}: {error}"));
    let mut rows = Vec::new();
    let batches: Vec<_> =
        run.batches.try_collect().await.unwrap_or_else(|error| panic!("{query}: {error}"));
    for batch in batches {
        let options = FormatOptions::default();
        let columns: Vec<_> = batch
            .columns()
            .iter()
            .map(|column| ArrayFormatter::try_new(column, &options).unwrap())
            .collect();
        rows.extend(
            (0..batch.num_rows())
                .map(|row| columns.iter().map(|column| column.value(row).to_string()).collect()),
        );
    }
    rows.sort();
    rows
}

pub fn assert_rows(what: &str, query: &str, found: &Rows, mut expected: Rows) {
    expected.sort();
    let difference = found.iter().zip(&expected).find(|(found, expected)| found != expected);
    assert!(
        *found == expected,
        "{what}\n{query}\n{} rows, expected {}; the first that differ: {difference:?}",
        found.len(),
        expected.len()
    );
}

fn duration(span: &Span) -> u64 {
    span.duration().unwrap_or(0)
}

fn end(span: &Span) -> u64 {
    span.start + duration(span)
}

fn is_error(span: &Span) -> bool {
    span.status.as_ref().is_some_and(|(code, _)| *code == ERROR)
}

/// Returns the `service.name` as TraceQL sees it, if it is text.
fn service(span: &Span) -> Option<String> {
    match fields::of_key(span.resource.as_ref(), "service.name") {
        fields::Value::Text(text) => Some(text),
        _ => None,
    }
}

fn trace_id(trace: &Trace<'_>) -> String {
    format!("{:032x}", trace.id)
}

/// Returns the nanoseconds by which the clock of span `at` is ahead of its root's.
fn skew(trace: &Trace<'_>, at: usize) -> i64 {
    let Some(parent) = trace.nodes[at].parent else { return 0 };
    let inherited = skew(trace, parent);
    let client = trace.nodes[parent].span;
    let server = trace.nodes[at].span;
    let is_call = client.kind == CLIENT && server.kind == SERVER && !is_error(client);
    let slack = duration(client) as i64 - duration(server) as i64;
    let delay = server.start as i64 - client.start as i64;
    let fits = |delay: i64| (-(MILLI as i64)..=slack + MILLI as i64).contains(&delay);
    if !is_call || duration(server) == 0 || slack < 0 || fits(delay) {
        inherited
    } else if fits(delay + inherited) {
        0
    } else {
        delay + inherited - slack / 2
    }
}

/// Returns the start and the end of span `at` by the clock of its root.
fn corrected(trace: &Trace<'_>, at: usize) -> (u64, u64) {
    let span = trace.nodes[at].span;
    let start = span.start.saturating_add_signed(-skew(trace, at));
    (start, start + duration(span))
}

/// Returns the parts of the children of span `at` that lie within `from..until`: start, end,
/// position.
fn parts(trace: &Trace<'_>, at: usize, from: u64, until: u64) -> Vec<(u64, u64, usize)> {
    let children = trace.nodes[at].children.iter().map(|&child| (child, corrected(trace, child)));
    let parts = children.map(|(child, (start, end))| (start.max(from), end.min(until), child));
    parts.filter(|(start, end, _)| start < end).collect()
}

/// Returns the time in `from..until` in which no child runs. Checks each piece between two
/// neighbouring starts or ends.
fn self_nanos(trace: &Trace<'_>, at: usize) -> u64 {
    let (from, until) = corrected(trace, at);
    let parts = parts(trace, at, from, until);
    let edges: BTreeSet<u64> =
        parts.iter().flat_map(|(start, end, _)| [*start, *end]).chain([from, until]).collect();
    let edges: Vec<u64> = edges.into_iter().collect();
    let is_free = |piece: &&[u64]| {
        !parts.iter().any(|(start, end, _)| *start <= piece[0] && piece[1] <= *end)
    };
    edges.windows(2).filter(is_free).map(|piece| piece[1] - piece[0]).sum()
}

/// Follows the critical path of span `at` back from `until` to `from`. It always continues in the
/// child that ends last before the point reached. If several end at the same time, it takes the one
/// that starts first.
fn walk(trace: &Trace<'_>, at: usize, from: u64, until: u64, nanos: &mut [u64]) {
    let parts = parts(trace, at, from, until);
    let mut point = until;
    while let Some(&(start, end, child)) = parts
        .iter()
        .filter(|part| part.1 <= point)
        .max_by_key(|part| (part.1, Reverse(part.0), Reverse(part.2)))
    {
        nanos[at] += point - end;
        walk(trace, child, start, end, nanos);
        point = start;
    }
    nanos[at] += point - from;
}

fn critical_path(trace: &Trace<'_>) -> Vec<u64> {
    let mut nanos = vec![0; trace.nodes.len()];
    for (at, node) in trace.nodes.iter().enumerate().filter(|(_, node)| node.parent.is_none()) {
        walk(trace, at, node.span.start, end(node.span), &mut nanos);
    }
    nanos
}

/// Returns the spans on the way from the root down to `at`.
fn way<'a>(trace: &Trace<'a>, at: usize) -> Vec<&'a Span> {
    let mut way: Vec<&Span> = std::iter::successors(Some(at), |at| trace.nodes[*at].parent)
        .map(|at| trace.nodes[at].span)
        .collect();
    way.reverse();
    way
}

const TREE: &str = "SELECT trace_id, ordinal, span_id, depth, path, service, self_time_nanos, critical_path_nanos, clock_skew_nanos FROM span_tree()";

fn tree(traces: &[Trace<'_>]) -> Rows {
    let of_trace = |trace: &Trace<'_>| -> Rows {
        let critical = critical_path(trace);
        let row = |at: usize| {
            let span = trace.nodes[at].span;
            let way = way(trace, at);
            let path: Vec<String> = way.iter().map(|span| span.name.replace(';', ",")).collect();
            vec![
                trace_id(trace),
                at.to_string(),
                format!("{:016x}", span.id),
                (way.len() - 1).to_string(),
                path.join(";"),
                service(span).unwrap_or_default(),
                self_nanos(trace, at).to_string(),
                critical[at].to_string(),
                skew(trace, at).to_string(),
            ]
        };
        (0..trace.nodes.len()).map(row).collect()
    };
    traces.iter().flat_map(of_trace).collect()
}

const PATHS: &str = "SELECT span_id, name, self_time_nanos, critical_path_nanos FROM critical_path('{ status = error }')";

fn paths_of_failures(traces: &[Trace<'_>]) -> Rows {
    let of_trace = |trace: &Trace<'_>| -> Rows {
        let critical = critical_path(trace);
        let row = |at: usize| {
            let span = trace.nodes[at].span;
            vec![
                format!("{:016x}", span.id),
                span.name.clone(),
                self_nanos(trace, at).to_string(),
                critical[at].to_string(),
            ]
        };
        (0..trace.nodes.len()).map(row).collect()
    };
    traces
        .iter()
        .filter(|trace| trace.nodes.iter().any(|node| is_error(node.span)))
        .flat_map(of_trace)
        .collect()
}

const TRACES: &str = "SELECT trace_id, arrow_cast(start_time, 'Int64'), duration_nanos, span_count, error_count, services FROM traces";

fn trace_rows(traces: &[Trace<'_>]) -> Rows {
    let row = |trace: &Trace<'_>| {
        let spans: Vec<&Span> = trace.nodes.iter().map(|node| node.span).collect();
        let services: BTreeSet<String> = spans.iter().filter_map(|span| service(span)).collect();
        vec![
            trace_id(trace),
            trace.start().to_string(),
            trace.duration().to_string(),
            spans.len().to_string(),
            spans.iter().filter(|span| is_error(span)).count().to_string(),
            format!("[{}]", services.into_iter().collect::<Vec<_>>().join(", ")),
        ]
    };
    traces.iter().map(row).collect()
}

const SERVICES: &str = "SELECT coalesce(service, '<none>'), spans, errors, traces, arrow_cast(first_seen, 'Int64'), arrow_cast(last_seen, 'Int64') FROM services";

fn service_rows(traces: &[Trace<'_>]) -> Rows {
    let mut services = BTreeMap::<String, (BTreeSet<u128>, Vec<&Span>)>::new();
    for (trace, node) in
        traces.iter().flat_map(|trace| trace.nodes.iter().map(move |node| (trace, node)))
    {
        let known =
            services.entry(service(node.span).unwrap_or_else(|| "<none>".into())).or_default();
        known.0.insert(trace.id);
        known.1.push(node.span);
    }
    // A span without a start is seen at the start of its trace.
    let starts: BTreeMap<u128, u64> =
        traces.iter().map(|trace| (trace.id, trace.start())).collect();
    let seen = |span: &Span, time: u64| time.max(starts[&span.trace]);
    let row = |(service, (traces, spans)): (String, (BTreeSet<u128>, Vec<&Span>))| {
        vec![
            service,
            spans.len().to_string(),
            spans.iter().filter(|span| is_error(span)).count().to_string(),
            traces.len().to_string(),
            spans.iter().map(|span| seen(span, span.start)).min().unwrap_or_default().to_string(),
            spans.iter().map(|span| seen(span, end(span))).max().unwrap_or_default().to_string(),
        ]
    };
    services.into_iter().map(row).collect()
}

const GRAPH: &str = "SELECT client, server, connection_type, calls, errors, p50_nanos, p95_nanos, p99_nanos, wait_p50_nanos, wait_p95_nanos FROM service_graph()";

/// A call between two services.
struct Call {
    failed: bool,
    duration: Option<u64>,
    wait: Option<u64>,
}

/// The edges of the service graph: client, server and kind of connection, with their calls.
type Edges = BTreeMap<[String; 3], Vec<Call>>;

/// Returns the parent of span `at`, if it belongs to another service.
fn caller<'a>(trace: &Trace<'a>, at: usize) -> Option<&'a Span> {
    let (span, parent) = (trace.nodes[at].span, trace.nodes[trace.nodes[at].parent?].span);
    (service(parent)? != service(span)?).then_some(parent)
}

/// Returns the linked spans that count as callers of span `at`.
fn senders<'a>(traces: &[Trace<'a>], trace: &Trace<'a>, at: usize) -> Vec<&'a Span> {
    let span = trace.nodes[at].span;
    let targets: BTreeSet<(u128, u64)> = span.links.iter().map(|it| (it.trace, it.span)).collect();
    let counts_elsewhere = |target: &(u128, u64)| {
        let of_service =
            (0..trace.nodes.len()).filter(|&it| service(trace.nodes[it].span) == service(span));
        of_service.into_iter().any(|other| {
            let links = &trace.nodes[other].span.links;
            caller(trace, other).is_some_and(|parent| (parent.trace, parent.id) == *target)
                || other > at && links.iter().any(|link| (link.trace, link.span) == *target)
        })
    };
    let find = |(id, span): (u128, u64)| {
        let nodes = &traces.iter().find(|trace| trace.id == id)?.nodes;
        nodes.iter().map(|node| node.span).find(|found| found.id == span)
    };
    let repeats_parent = |sender: &&Span| {
        let is_of_caller = caller(trace, at).is_some_and(|it| service(it) == service(sender));
        span.links.len() == 1 && sender.trace == trace.id && is_of_caller
    };
    let senders = targets.into_iter().filter(|it| !counts_elsewhere(it)).filter_map(find);
    senders.filter(|sender| !repeats_parent(sender)).collect()
}

fn edges(traces: &[Trace<'_>]) -> Edges {
    let mut edges = Edges::new();
    let mut add = |from: &Span, to: &Span, is_message: bool| {
        let (Some(client), Some(server)) = (service(from), service(to)) else { return };
        if client == server {
            return;
        }
        let has_wait = is_message && from.duration().is_some() && to.start != 0;
        let connection = if is_message { "messaging_system" } else { "" };
        edges.entry([client, server, connection.to_owned()]).or_default().push(Call {
            failed: is_error(from) || is_error(to),
            duration: to.duration(),
            wait: has_wait.then(|| to.start.saturating_sub(from.end)),
        });
    };
    for trace in traces {
        for (at, Node { span, .. }) in trace.nodes.iter().enumerate() {
            if let Some(parent) = caller(trace, at) {
                add(parent, span, parent.kind == PRODUCER || span.kind == CONSUMER);
            }
            senders(traces, trace, at).into_iter().for_each(|sender| add(sender, span, true));
        }
    }
    edges
}

/// Gives some spans further links: to their parents, or to any spans of `world`.
fn with_links(mut world: Dataset, random: &mut StdRng) -> Dataset {
    let ids: Vec<(u128, u64)> = world.all().map(|span| (span.trace, span.id)).collect();
    for (own, _) in &mut world.spans {
        for _ in 0..random.random_range(0..5_usize).saturating_sub(2) {
            let (trace, span) = match own.parent.filter(|_| once_in(random, 4)) {
                Some(parent) => (own.trace, parent),
                None => one(random, &ids),
            };
            own.links.push(Link { trace, span, attributes: Vec::new() });
        }
    }
    world
}

/// Returns the value at quantile `q` of the sorted `values`, between two neighbours in proportion,
/// and the distance of these neighbours.
fn quantile(values: &[u64], q: f64) -> (f64, f64) {
    let place = q * (values.len() - 1) as f64;
    let (below, above) =
        (values[place.floor() as usize] as f64, values[place.ceil() as usize] as f64);
    (below + (above - below) * place.fract(), above - below)
}

fn check_graph(what: &str, found: &Rows, traces: &[Trace<'_>]) {
    let edges = edges(traces);
    assert_eq!(found.len(), edges.len(), "{what}: edges");
    for (row, (edge, calls)) in found.iter().zip(&edges) {
        let errors = calls.iter().filter(|call| call.failed).count();
        assert_eq!(
            row[..5],
            [edge.to_vec(), vec![calls.len().to_string(), errors.to_string()]].concat(),
            "{what}"
        );
        let what = format!("{what} {edge:?}");
        check_quantiles(&what, &row[5..8], calls.iter().filter_map(|it| it.duration).collect());
        check_quantiles(&what, &row[8..], calls.iter().filter_map(|it| it.wait).collect());
    }
}

fn check_quantiles(what: &str, shown: &[String], mut nanos: Vec<u64>) {
    nanos.sort_unstable();
    if nanos.is_empty() {
        return assert!(shown.iter().all(String::is_empty), "{what}: {shown:?} without times");
    }
    for (q, shown) in [0.5, 0.95, 0.99].into_iter().zip(shown) {
        let ((expected, apart), shown) = (quantile(&nanos, q), shown.parse::<f64>().unwrap());
        // DataFusion interpolates in steps of a millionth, and the table shows whole numbers.
        assert!(
            (shown - expected).abs() <= 1.0 + apart * 1e-6 + expected.abs() * 1e-12,
            "{what}: {q}: {shown}, expected {expected}"
        );
    }
}

pub async fn check(what: &str, engine: &dyn SqlService, traces: &[Trace<'_>]) {
    let expected = [
        (TREE, tree(traces)),
        (PATHS, paths_of_failures(traces)),
        (TRACES, trace_rows(traces)),
        (SERVICES, service_rows(traces)),
    ];
    for (query, expected) in expected {
        assert_rows(what, query, &rows(engine, query).await, expected);
    }
    let graph = rows(engine, GRAPH).await;
    check_graph(what, &graph, traces);
    // Without percentiles, the counts come from call tables.
    let counts = "SELECT client, server, connection_type, calls, errors FROM service_graph()";
    let mut counts = rows(engine, counts).await;
    let mut expected: Vec<_> = graph.iter().map(|row| row[..5].to_vec()).collect();
    counts.sort();
    expected.sort();
    assert_eq!(counts, expected, "{what}");
}

#[test]
fn tables_of_random_traces_are_as_defined() {
    let seed = harness::seed("tables");
    let (mut on_path, mut edges_seen) = (0, 0);
    let shown_min = sample_or_all(6, WORLDS as usize);
    // Some seeds need more worlds to get enough paths and edges.
    for own_seed in seed..seed + 3 * WORLDS {
        let has_shown_enough = on_path > shown_min && edges_seen > shown_min;
        if own_seed - seed >= sample_or_all(3, WORLDS) && has_shown_enough {
            break;
        }
        let random = &mut StdRng::seed_from_u64(own_seed);
        let world = with_links(Dataset::random(random), random);
        let traces = traces(world.all());
        on_path += traces
            .iter()
            .flat_map(critical_path)
            .zip(traces.iter().flat_map(|trace| &trace.nodes))
            .filter(|(nanos, node)| *nanos > 0 && node.parent.is_some())
            .count();
        edges_seen += edges(&traces).len();
        // In a short run, the local engines take turns.
        let engines = wait(local_engines(&world));
        for (name, engine) in in_turns(engines, own_seed as usize, stride()) {
            wait(check(&format!("SKEIN_TEST_SEED={own_seed} {name}\n{world}"), &*engine, &traces));
        }
        let cluster = wait(cluster_with_blocks(&world));
        wait(check(
            &format!("SKEIN_TEST_SEED={own_seed} cluster\n{world}"),
            cluster.sql(),
            &traces,
        ));
    }
    assert!(
        on_path > shown_min && edges_seen > shown_min,
        "the worlds show little: {on_path} children on paths, {edges_seen} edges"
    );
}

#[test]
fn tables_of_recorded_traces_are_as_defined() {
    for &dataset in repeated_datasets() {
        let spans = recorded(dataset);
        let traces = traces(spans.iter());
        let engine = wait(recorded_engine(dataset));
        wait(check(dataset, &*engine, &traces));
        // The critical path covers the whole time of the root span.
        let total = |nanos: &dyn Fn(&Trace<'_>) -> u64| traces.iter().map(nanos).sum::<u64>();
        let of_roots = total(&|trace| {
            trace
                .nodes
                .iter()
                .filter(|node| node.parent.is_none())
                .map(|node| duration(node.span))
                .sum()
        });
        let on_paths = wait(rows(&*engine, "SELECT sum(critical_path_nanos) FROM critical_path()"));
        assert_eq!(on_paths, [[of_roots.to_string()]], "{dataset}");
    }
}

/// Returns an engine with the first half of the requests in a block and the others live, so that
/// some traces lie in both.
async fn recorded_engine(dataset: &str) -> Arc<Engine> {
    let requests: Vec<_> = Messages::open(dataset).collect();
    let set = |requests: &[prost::bytes::Bytes]| {
        let mut builder = SpanBuilder::default();
        requests
            .iter()
            .for_each(|request| skein_spans::otlp::decode::decode(request, &mut builder).unwrap());
        builder.snapshot()
    };
    let (stored, live) = requests.split_at(requests.len().div_ceil(2));
    engine_of(&[set(live)], &[(set(stored), skein_spans::schema::ColumnPolicy::BLOCK)]).await
}

/// Returns the recorded spans as plain structs. All fields that the tables do not use are joined
/// into one attribute. Without it, two different spans could look like copies.
fn recorded(dataset: &str) -> Vec<Span> {
    let mut spans = Vec::new();
    for resource_spans in requests(dataset).flat_map(|request| request.resource_spans) {
        let attributes = resource_spans.resource.iter().flat_map(|resource| &resource.attributes);
        let service =
            attributes.filter(|attribute| attribute.key == "service.name").find_map(|attribute| {
                match attribute.value.as_ref()?.value.as_ref()? {
                    any_value::Value::StringValue(text) => {
                        Some(("service.name".to_owned(), Value::Text(text.clone())))
                    }
                    _ => None,
                }
            });
        for span in resource_spans.scope_spans.into_iter().flat_map(|scope| scope.spans) {
            let parent: Option<[u8; 8]> = span.parent_span_id.as_slice().try_into().ok();
            spans.push(Span {
                trace: u128::from_be_bytes(span.trace_id.as_slice().try_into().unwrap()),
                id: u64::from_be_bytes(span.span_id.as_slice().try_into().unwrap()),
                parent: parent.map(u64::from_be_bytes),
                name: span.name.clone(),
                kind: span.kind,
                start: span.start_time_unix_nano,
                end: span.end_time_unix_nano,
                status: span.status.as_ref().map(|status| (status.code, status.message.clone())),
                attributes: vec![(String::new(), Value::Bytes(span.encode_to_vec()))],
                events: Vec::new(),
                links: span.links.iter().filter_map(recorded_link).collect(),
                resource: Some(service.clone().into_iter().collect()),
                scope: None,
            });
        }
    }
    spans
}

fn recorded_link(link: &skein_proto::otlp::trace::v1::span::Link) -> Option<Link> {
    Some(Link {
        trace: u128::from_be_bytes(link.trace_id.as_slice().try_into().ok()?),
        span: u64::from_be_bytes(link.span_id.as_slice().try_into().ok()?),
        attributes: Vec::new(),
    })
}

/// Returns a server span of trace 1 that is named after its id.
fn example_span(id: u64, parent: Option<u64>, start: u64, end: u64) -> Span {
    Span {
        trace: 1,
        id,
        parent,
        name: format!("{id}"),
        kind: SERVER,
        start,
        end,
        status: None,
        attributes: Vec::new(),
        events: Vec::new(),
        links: Vec::new(),
        resource: None,
        scope: None,
    }
}

#[test]
fn a_callee_with_a_skewed_clock_is_centred_in_its_client_span() {
    let server = |id: u64, parent: Option<u64>, start: u64, end: u64| {
        example_span(id, parent, (1_000 + start) * MILLI, (1_000 + end) * MILLI)
    };
    let client = |id: u64, parent: Option<u64>, start: u64, end: u64| Span {
        kind: CLIENT,
        ..server(id, parent, start, end)
    };
    // Each span with its skew, self time and time on the critical path, in milliseconds.
    let cases = [
        (client(1, None, 0, 100), [0, 8, 8]),
        // The correction moves the next span before this one.
        (server(2, Some(1), 96, 98), [0, 2, 2]),
        (server(3, Some(1), 2_005, 2_095), [2_000, 30, 30]),
        (client(4, Some(3), 2_020, 2_070), [2_000, 4, 4]),
        // This callee has the clock of the root, and keeps its position.
        (server(5, Some(4), 21, 67), [0, 46, 46]),
        (client(6, Some(3), 2_080, 2_090), [2_000, 10, 10]),
        // A callee that is behind.
        (client(7, None, 500, 600), [0, 40, 40]),
        (server(8, Some(7), 200, 260), [-320, 50, 50]),
        (server(9, Some(8), 210, 220), [-320, 10, 10]),
        // A timeout, a message, rounded timestamps and work after the response are not clock skew.
        (Span { status: Some((ERROR, String::new())), ..client(10, None, 0, 100) }, [0, 100, 100]),
        (server(11, Some(10), 500, 550), [0, 50, 0]),
        (client(12, None, 0, 100), [0, 51, 51]),
        (Span { kind: CONSUMER, ..server(13, Some(12), 500, 550) }, [0, 50, 0]),
        (server(14, Some(12), 51, 101), [0, 50, 49]),
        (server(15, Some(12), 500, 700), [0, 200, 0]),
    ];
    let row = |(span, millis): &(Span, [i64; 3])| -> Vec<String> {
        let nanos = millis.map(|millis| (millis * MILLI as i64).to_string());
        [span.name.clone(), span.start.to_string()].into_iter().chain(nanos).collect()
    };
    let expected: Rows = cases.iter().map(row).collect();
    let servers = cases.iter().filter(|(span, _)| span.kind == SERVER);
    let of_servers: Rows = servers.map(row).map(|it| vec![it[0].clone(), it[2].clone()]).collect();
    let world = Dataset { spans: cases.into_iter().map(|(span, _)| (span, 1)).collect() };
    let query = "SELECT name, arrow_cast(start_time, 'Int64'), clock_skew_nanos, self_time_nanos, critical_path_nanos FROM span_tree('1')";
    for (name, engine) in wait(local_engines(&world)) {
        assert_rows(
            &format!("engine {name}"),
            query,
            &wait(rows(&*engine, query)),
            expected.clone(),
        );
        for table in ["spans", "trace('1')", "traceql('{ }')", "critical_path('1')"] {
            let query = format!("SELECT name, clock_skew_nanos FROM {table} WHERE kind = 'server'");
            assert_rows(
                &format!("engine {name}"),
                &query,
                &wait(rows(&*engine, &query)),
                of_servers.clone(),
            );
        }
        assert_rows(
            &format!("engine {name}"),
            TREE,
            &wait(rows(&*engine, TREE)),
            tree(&traces(world.all())),
        );
    }
}

#[test]
fn a_trace_has_the_times_of_its_first_root_span() {
    let spans = [
        // An orphan begins first, and a child ends last.
        example_span(1, Some(99), 1_000, 1_010),
        example_span(2, None, 1_050, 1_150),
        example_span(3, Some(2), 3_060, 3_100),
        example_span(4, None, 1_200, 1_900),
        Span { trace: 2, ..example_span(5, Some(99), 1_000, 1_030) },
    ];
    let world = Dataset { spans: spans.into_iter().map(|span| (span, 1)).collect() };
    let query = "SELECT duration_nanos, arrow_cast(root_start_time, 'Int64'), root_duration_nanos FROM traces";
    let cells = [["2100", "1050", "100"], ["30", "", ""]];
    let expected: Rows = cells.iter().map(|row| row.map(str::to_owned).to_vec()).collect();
    for (name, engine) in wait(local_engines(&world)) {
        let found = wait(rows(&*engine, query));
        assert_rows(&format!("engine {name}"), query, &found, expected.clone());
    }
}

/// An example with the numbers of `engine/sql/README.md`.
#[test]
fn a_critical_path_goes_through_the_children_that_end_last() {
    let span = |id: u64, parent: Option<u64>, start: u64, end: u64| {
        example_span(id, parent, 1_000 + start, 1_000 + end)
    };
    let spans = [
        span(1, None, 0, 100),
        span(2, Some(1), 10, 40),
        span(3, Some(1), 20, 60),
        span(4, Some(1), 70, 130),
        span(5, Some(4), 90, 130),
        span(6, Some(9), 0, 7),
        span(7, Some(1), 200, 300),
    ];
    let trace = &traces(spans.iter())[0];
    let nanos: BTreeMap<u64, u64> =
        trace.nodes.iter().map(|node| node.span.id).zip(critical_path(trace)).collect();
    assert_eq!(nanos, BTreeMap::from([(1, 30), (2, 0), (3, 40), (4, 20), (5, 10), (6, 7), (7, 0)]));
    let world = Dataset { spans: spans.into_iter().map(|span| (span, 1)).collect() };
    for (name, engine) in wait(local_engines(&world)) {
        let found =
            wait(rows(&*engine, "SELECT name, critical_path_nanos FROM critical_path('1')"));
        assert_eq!(
            found,
            [
                ["1", "30"],
                ["2", "0"],
                ["3", "40"],
                ["4", "20"],
                ["5", "10"],
                ["6", "7"],
                ["7", "0"]
            ],
            "{name}"
        );
    }
}
