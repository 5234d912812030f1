//! The service graph: calls between services, paired from the two spans that a call leaves.

use std::{sync::Arc, time::Duration};

use skein_base::conventions::{
    CALLED_SERVICE, CALLING_SERVICE, SERVER_ADDRESS, SOCKET_ADDRESS, SOCKET_PORT,
};
use skein_base::error::Result;
use skein_spans::{SpanId, TraceId};
use smallvec::SmallVec;

use super::{
    Batch, Common, Processor,
    edges::{Added, ConnectionType, Edge, EdgeKey, Edges, NoRoom, Side, half_of_span},
    recent_halves::RecentHalves,
    span_metrics::attribute,
};
use crate::{
    dictionary::{Dictionary, EMPTY},
    filters::Filters,
    labels::{LabelNames, label_name},
    series::{
        budget::Budget,
        histogram::Observation,
        table::{Counter, HistogramMetric, Kind, Metrics, Place, Table},
    },
    settings::{ServiceGraphsParts, ServiceGraphsSettings},
    spans::{
        columns::{Wanted, Weights},
        kinds,
    },
};

/// Counter: calls of which both sides are known.
pub const REQUEST_TOTAL: &str = "traces_service_graph_request_total";
/// Counter: calls of which both sides are known and at least one failed.
pub const REQUEST_FAILED_TOTAL: &str = "traces_service_graph_request_failed_total";
/// Histogram: duration as the server saw it, seconds.
pub const REQUEST_SERVER_SECONDS: &str = "traces_service_graph_request_server_seconds";
/// Histogram: duration as the client saw it, seconds.
pub const REQUEST_CLIENT_SECONDS: &str = "traces_service_graph_request_client_seconds";
/// Histogram: time between the end of sending and the start of receiving, seconds.
pub const REQUEST_MESSAGING_SYSTEM_SECONDS: &str =
    "traces_service_graph_request_messaging_system_seconds";
/// Gauge: 1 for each pair of client and server with calls.
pub const CONNECTION_INFO: &str = "traces_service_graph_connection_info";

/// The label `client` of a call from outside, unless an attribute names the caller.
const USER: &str = "user";

/// Halves wait this much longer than `wait` says. Otherwise two halves that arrive exactly that far
/// apart could miss each other.
const GRACE: Duration = Duration::from_secs(2);

/// Attributes with the address of a database, most trusted first. `network.peer.port` is only the
/// port that belongs to `network.peer.address`.
const DATABASE_ADDRESS: [&str; 3] = [SERVER_ADDRESS, SOCKET_ADDRESS[0], SOCKET_PORT];

/// The attribute that marks a server span of Zipkin that has the same id as its client span.
const SHARED: &str = "zipkin.shared";

/// The processor.
#[derive(Debug)]
pub struct ServiceGraphs {
    settings: ServiceGraphsSettings,
    parts: ServiceGraphsParts,
    names: LabelNames,
    dimensions: Vec<usize>,
    /// The attributes by which a client span names its server.
    servers: Vec<usize>,
    /// The attributes by which a server span names its client.
    callers: Vec<usize>,
    databases: Vec<usize>,
    database_services: [usize; 3],
    database_address: [usize; 3],
    shared: usize,
    filters: Filters,
    weights: Weights,
    edges: Edges,
    producers: RecentHalves<Edge>,
    /// Clients that have met a server or are excluded. They are kept apart from the producers,
    /// which they would push out.
    clients: RecentHalves<Edge>,
    /// Excluded servers whose client has not arrived.
    excluded_servers: RecentHalves<()>,
    table: Table,
    /// [`CONNECTION_INFO`], if it is wanted.
    connections: Option<Table>,
    /// Counts since the caller last took them.
    pub counts: EdgeCounts,
}

/// Counts the halves of calls that began to wait, waited in vain or found no room, and the spans
/// that a policy refused.
#[derive(Debug, Clone, Copy, Default)]
#[allow(missing_docs)]
pub struct EdgeCounts {
    pub began: u64,
    pub expired: u64,
    pub dropped: u64,
    pub filtered: u64,
}

/// Places in [`Metrics::counters`] (the first two) and in [`Metrics::histograms`] (the others).
const REQUESTS: usize = 0;
const FAILED: usize = 1;
const SERVER_SECONDS: usize = 0;
const CLIENT_SECONDS: usize = 1;
const MESSAGING_SECONDS: usize = 2;

/// The labels before those of dimensions.
const FIXED_LABELS: [&str; 4] = ["client", "server", "connection_type", "virtual_node"];

impl ServiceGraphs {
    /// Makes a processor without series. Errors: `Invalid` for a wrong policy.
    pub fn new(
        settings: &ServiceGraphsSettings,
        parts: ServiceGraphsParts,
        common: &Common,
        wanted: &mut Wanted,
    ) -> Result<Self> {
        let mut names: Vec<Arc<str>> = FIXED_LABELS.map(|name| common.name(name, &[])).to_vec();
        let prefixes: &[&str] =
            if settings.enable_client_server_prefix { &["client_", "server_"] } else { &[""] };
        for prefix in prefixes {
            let labels =
                settings.dimensions.iter().map(|name| label_name(&format!("{prefix}{name}")));
            names.extend(labels.map(|label| common.name(&label, &FIXED_LABELS)));
        }
        let counter = |name: &str| Counter { name: name.into(), kind: Kind::Counter };
        let histogram = |name| HistogramMetric::new(name, &settings.histogram_buckets);
        let mut histograms = Vec::new();
        if parts.latency {
            histograms = vec![histogram(REQUEST_SERVER_SECONDS), histogram(REQUEST_CLIENT_SECONDS)];
            if settings.enable_messaging_system_latency_histogram {
                histograms.push(histogram(REQUEST_MESSAGING_SYSTEM_SECONDS));
            }
        }
        let metrics = |counters, histograms| Metrics {
            counters,
            histograms,
            shape: common.shape,
            common: common.labels.clone(),
        };
        let counters = if parts.requests {
            vec![counter(REQUEST_TOTAL), counter(REQUEST_FAILED_TOTAL)]
        } else {
            Vec::new()
        };
        let connections = parts.connections.then(|| {
            let gauge = Counter { name: CONNECTION_INFO.into(), kind: Kind::Gauge };
            let table = Table::new(metrics(vec![gauge], Vec::new()), names.len());
            if parts.requests || parts.latency { table.without_entities() } else { table }
        });
        let mut places =
            |names: &[String]| names.iter().map(|name| wanted.attribute(name)).collect::<Vec<_>>();
        // Both spans of a call may have `client.service.name` and `server.service.name`. One of the
        // two names the span's own service, and no peer.
        let peers_without = |own: &str| -> Vec<String> {
            settings.peer_attributes.iter().filter(|name| *name != own).cloned().collect()
        };
        Ok(Self {
            parts,
            dimensions: places(&settings.dimensions),
            servers: places(&peers_without(CALLING_SERVICE[0])),
            callers: places(&peers_without(CALLED_SERVICE[0])),
            databases: places(&settings.database_name_attributes),
            database_services: CALLED_SERVICE.map(|name| wanted.attribute(name)),
            database_address: DATABASE_ADDRESS.map(|name| wanted.attribute(name)),
            shared: wanted.attribute(SHARED),
            filters: Filters::new(&settings.filter_policies, wanted)?,
            weights: Weights::new(
                &settings.span_multiplier_key,
                settings.enable_tracestate_span_multiplier,
                wanted,
            ),
            edges: Edges::new(settings.max_items),
            table: Table::new(metrics(counters, histograms), names.len()),
            connections,
            names: LabelNames::new(names),
            producers: RecentHalves::default(),
            clients: RecentHalves::default(),
            excluded_servers: RecentHalves::default(),
            counts: EdgeCounts::default(),
            settings: settings.clone(),
        })
    }

    /// Removes the halves that have waited long enough, and counts each alone.
    pub fn expire(&mut self, texts: &mut Dictionary, budget: &mut Budget, now_unix_milli: i64) {
        let wait = (self.settings.wait + GRACE).as_millis() as i64;
        self.producers.expire(now_unix_milli, wait);
        self.clients.expire(now_unix_milli, wait);
        self.excluded_servers.expire(now_unix_milli, wait);
        for (key, edge) in self.edges.expire(now_unix_milli - wait) {
            self.count_alone(edge, key.trace_id, texts, budget, now_unix_milli);
        }
    }

    /// Counts a half without the other one. A client span is still a call if an attribute names the
    /// server. A server span is still a call if it has no parent: its caller is the peer that an
    /// attribute names, or a user. All other halves are counted as expired.
    fn count_alone(
        &mut self,
        mut edge: Edge,
        trace_id: TraceId,
        texts: &mut Dictionary,
        budget: &mut Budget,
        now_unix_milli: i64,
    ) {
        // The side that was not traced took about as long as the other. Zero would lower its percentiles.
        let virtual_node = if edge.client == EMPTY && edge.is_root {
            edge.client_seconds = edge.server_seconds;
            edge.client =
                if edge.peer == EMPTY { texts.number(USER.as_bytes()) } else { edge.peer };
            Side::Client
        } else if edge.server == EMPTY && edge.peer != EMPTY {
            edge.server = edge.peer;
            edge.server_seconds = edge.client_seconds;
            Side::Server
        } else {
            self.counts.expired += 1;
            return;
        };
        edge.connection_type = ConnectionType::VirtualNode;
        self.count(&edge, trace_id, Some(virtual_node), texts, budget, now_unix_milli);
    }

    /// Joins the span in `row` with the other halves of its calls, or lets it wait for them.
    /// `update` adds the span to a call.
    #[inline]
    fn pair(
        &mut self,
        batch: &mut Batch<'_>,
        row: usize,
        key: EdgeKey,
        update: impl Fn(&mut Edge),
    ) {
        let (spans, now) = (batch.spans, batch.now_unix_milli);
        let (kind, trace_id) = (spans.kind[row], spans.trace_id[row]);
        let with_span = |mut edge: Edge| {
            update(&mut edge);
            edge
        };
        let is_root = key.caller == SpanId([0; 8]);
        let links = if is_root && kind == kinds::CONSUMER { spans.links(row) } else { &[] };
        if is_root && links.is_empty() {
            // No client can come. If such spans waited, they would leave no room for other calls.
            self.counts.began += 1;
            self.count_alone(with_span(Edge::default()), trace_id, batch.texts, batch.budget, now);
        } else if kind == kinds::CONSUMER {
            let linked = links.iter().map(|&(trace_id, caller)| EdgeKey { trace_id, caller });
            let (mut missing, mut has_producer) = (SmallVec::<EdgeKey, 4>::new(), false);
            for key in linked.chain((!is_root).then_some(key)) {
                match self.caller(key, now) {
                    Some(producer) => {
                        has_producer = true;
                        self.note(Ok(Added::Complete(with_span(producer))), trace_id, batch);
                    }
                    None => missing.push(key),
                }
            }
            for (number, key) in missing.into_iter().enumerate() {
                // If no producer comes, the span is one call from a user, not one per link.
                let is_of_user = is_root && !has_producer && number == 0;
                let half = Edge { is_root: is_of_user, ..with_span(Edge::default()) };
                // Many linked producers never come, because they were not sampled or belong to
                // another ingester. So links must leave room for other calls.
                if is_root && self.edges.is_half_full() {
                    self.counts.dropped += 1;
                    if is_of_user {
                        self.count_alone(half, trace_id, batch.texts, batch.budget, now);
                    }
                } else {
                    let added = self.edges.insert(key, now, half);
                    self.note(added, trace_id, batch);
                }
            }
        } else if kind == kinds::SERVER {
            let added = match self.caller(key, now) {
                Some(client) => Ok(Added::Complete(with_span(client))),
                None => self.edges.insert(key, now, with_span(Edge::default())),
            };
            self.note(added, trace_id, batch);
        } else {
            let half = with_span(Edge::default());
            if half.is_complete() {
                // A call to a database needs no second span.
                return self.note(Ok(Added::Complete(half)), trace_id, batch);
            }
            // A client whose server is excluded must not wait: it would end as a virtual node.
            let mut has_server = self.excluded_servers.get(key).is_some();
            while let Some(server) = self.edges.take(key, Side::Server) {
                has_server = true;
                self.note(Ok(Added::Complete(with_span(server))), trace_id, batch);
            }
            if !has_server {
                let added = self.edges.add(key, now, &update);
                self.note(added, trace_id, batch);
            }
            if kind == kinds::PRODUCER {
                self.producers.add(key, half, self.settings.max_items, now);
            } else if has_server {
                self.clients.add(key, half, self.settings.max_items, now);
            }
        }
    }

    /// Returns the half of the client or producer under `key`. It stops waiting, and stays known
    /// for further servers.
    #[inline]
    fn caller(&mut self, key: EdgeKey, now_unix_milli: i64) -> Option<Edge> {
        let Some(half) = self.edges.take(key, Side::Client) else {
            return self.clients.get(key).or_else(|| self.producers.get(key)).cloned();
        };
        if half.connection_type != ConnectionType::MessagingSystem {
            self.clients.add(key, half.clone(), self.settings.max_items, now_unix_milli);
        }
        Some(half)
    }

    /// Leaves out the calls of the span in `row`, which a policy excludes. Otherwise their other
    /// halves would bring the span's service back into the graph, as a virtual node.
    fn exclude(&mut self, batch: &Batch<'_>, row: usize, side: Side, key: EdgeKey) {
        let (now, max_items) = (batch.now_unix_milli, self.settings.max_items);
        if side == Side::Client {
            while self.edges.take(key, Side::Server).is_some() {}
            self.clients.add(key, Edge { is_excluded: true, ..Edge::default() }, max_items, now);
            return;
        }
        let is_root = key.caller == SpanId([0; 8]);
        let has_links = is_root && batch.spans.kind[row] == kinds::CONSUMER;
        let links = if has_links { batch.spans.links(row) } else { &[] };
        let linked = links.iter().map(|&(trace_id, caller)| EdgeKey { trace_id, caller });
        for key in linked.chain((!is_root).then_some(key)) {
            if self.caller(key, now).is_none() {
                self.excluded_servers.add(key, (), max_items, now);
            }
        }
    }

    /// Counts the result of adding a half.
    #[inline]
    fn note(&mut self, added: Result<Added, NoRoom>, trace_id: TraceId, batch: &mut Batch<'_>) {
        match added {
            Ok(Added::Complete(edge)) if edge.is_excluded => {}
            Ok(Added::Complete(edge)) => {
                self.count(&edge, trace_id, None, batch.texts, batch.budget, batch.now_unix_milli);
            }
            Ok(Added::Began) => self.counts.began += 1,
            Ok(Added::Waits) => {}
            Err(NoRoom) => self.counts.dropped += 1,
        }
    }

    /// Counts a call. `virtual_node` is the side that was not traced, if there is one.
    fn count(
        &mut self,
        edge: &Edge,
        trace_id: TraceId,
        virtual_node: Option<Side>,
        texts: &mut Dictionary,
        budget: &mut Budget,
        now_unix_milli: i64,
    ) {
        if edge.weight == 0.0 {
            return;
        }
        let connection_type = ConnectionType::LABELS[edge.connection_type as usize];
        let virtual_node = match virtual_node {
            Some(Side::Client) if self.settings.enable_virtual_node_label => "client",
            Some(Side::Server) if self.settings.enable_virtual_node_label => "server",
            _ => "",
        };
        let mut key = SmallVec::<u32, 12>::from([
            edge.client,
            edge.server,
            texts.number(connection_type.as_bytes()),
            texts.number(virtual_node.as_bytes()),
        ]);
        key.extend(&edge.dimensions);
        key.resize(self.names.width(), EMPTY);
        self.names.unify(&mut key);
        self.names.limit(&mut key, &self.table, texts, budget);
        let labels = || self.names.labels(&key, texts);
        let has_calls = self.parts.requests || self.parts.latency;
        let place = has_calls.then(|| self.table.place(&key, budget, labels));
        if let Some(connections) = &mut self.connections {
            // An entity has all of its metrics or none.
            let refused = place.filter(|it| *it == Place::OVERFLOW && budget.entities.max > 0);
            let own = refused.unwrap_or_else(|| connections.place(&key, budget, labels));
            connections.touch_at(own, now_unix_milli).set(0, 1.0);
        }
        let Some(place) = place else { return };
        let mut touched = self.table.touch_at(place, now_unix_milli);
        if self.parts.requests {
            touched.add(REQUESTS, edge.weight);
            if edge.failed {
                touched.add(FAILED, edge.weight);
            }
        }
        if !self.parts.latency {
            return;
        }
        let observation = |value| Observation {
            value,
            weight: edge.weight,
            trace_id,
            time_unix_milli: now_unix_milli,
        };
        touched.observe(SERVER_SECONDS, &observation(edge.server_seconds));
        touched.observe(CLIENT_SECONDS, &observation(edge.client_seconds));
        if self.settings.enable_messaging_system_latency_histogram
            && edge.connection_type == ConnectionType::MessagingSystem
            && edge.server_start_unix_nano > edge.client_end_unix_nano
        {
            let nanos = edge.server_start_unix_nano - edge.client_end_unix_nano;
            touched.observe(MESSAGING_SECONDS, &observation(nanos as f64 / 1e9));
        }
    }

    /// Returns the value of the first attribute in `places` that the span in `row` has; [`EMPTY`]
    /// if it has none of them.
    fn first_of_span(batch: &Batch<'_>, row: usize, places: &[usize]) -> u32 {
        places
            .iter()
            .map(|at| batch.spans.attribute(row, *at))
            .find(|it| *it != EMPTY)
            .unwrap_or(EMPTY)
    }

    /// Returns a name for the database that a client span called: that of its server if an
    /// attribute has it, else that of the database itself. Returns [`EMPTY`] if the span called no
    /// database.
    fn database(&self, batch: &mut Batch<'_>, row: usize) -> u32 {
        let of = |at: &usize| attribute(batch.spans, row, batch.resources, *at);
        let Some(name) = self.databases.iter().map(of).find(|it| *it != EMPTY) else {
            return EMPTY;
        };
        let service = Self::first_of_span(batch, row, &self.database_services);
        let [server, address, port] =
            self.database_address.map(|at| batch.spans.attribute(row, at));
        match (service, server, address, port) {
            (EMPTY, EMPTY, EMPTY, _) => name,
            (EMPTY, EMPTY, address, EMPTY) => address,
            (EMPTY, EMPTY, address, port) => {
                let both = format!("{}:{}", batch.texts.text(address), batch.texts.text(port));
                batch.texts.number(both.as_bytes())
            }
            (EMPTY, server, ..) => server,
            (service, ..) => service,
        }
    }
}

impl Processor for ServiceGraphs {
    fn process(&mut self, batch: &mut Batch<'_>) {
        let (resources, dimensions) = (batch.resources, self.dimensions.clone());
        let values = self.names.width() - FIXED_LABELS.len();
        for row in 0..batch.spans.len() {
            let spans = batch.spans;
            let kind = spans.kind[row];
            let trace_id = spans.trace_id[row];
            let half = half_of_span(trace_id, spans.span_id[row], spans.parent_span_id[row], kind);
            let Some((side, mut key)) = half else { continue };
            let is_shared = side == Side::Server && spans.attribute(row, self.shared) != EMPTY;
            if is_shared {
                key.caller = spans.span_id[row];
            }
            let resource = resources.get(spans.resource[row]);
            if resource.service == EMPTY {
                continue;
            }
            if !self.filters.is_empty() && !self.filters.pass(spans, row, resource, batch.texts) {
                self.counts.filtered += 1;
                self.exclude(batch, row, side, key);
                continue;
            }
            let database = if kind == kinds::CLIENT { self.database(batch, row) } else { EMPTY };
            let peers = if side == Side::Client { &self.servers } else { &self.callers };
            let peer = Self::first_of_span(batch, row, peers);
            let weight = self.weights.of(spans, row, batch.resources);
            let has_prefix = self.settings.enable_client_server_prefix;
            let update = |edge: &mut Edge| {
                edge.weight = weight;
                edge.failed |= spans.status[row] == kinds::ERROR;
                if peer != EMPTY {
                    edge.peer = peer;
                }
                if matches!(kind, kinds::PRODUCER | kinds::CONSUMER) {
                    edge.connection_type = ConnectionType::MessagingSystem;
                }
                match side {
                    Side::Client => {
                        edge.client = resource.service;
                        edge.client_seconds = spans.seconds(row);
                        edge.client_end_unix_nano = spans.end_unix_nano[row];
                    }
                    Side::Server => {
                        edge.server = resource.service;
                        edge.server_seconds = spans.seconds(row);
                        edge.server_start_unix_nano = spans.start_unix_nano[row];
                        edge.is_root = !is_shared && spans.parent_span_id[row] == SpanId([0; 8]);
                    }
                }
                if database != EMPTY {
                    edge.connection_type = ConnectionType::Database;
                    edge.server = database;
                    edge.server_seconds = spans.seconds(row);
                }
                if dimensions.is_empty() {
                    return;
                }
                let first = if has_prefix && side == Side::Server { dimensions.len() } else { 0 };
                edge.dimensions.resize(values, EMPTY);
                for (to, at) in edge.dimensions[first..].iter_mut().zip(&dimensions) {
                    let value = attribute(spans, row, resources, *at);
                    if value != EMPTY {
                        *to = value;
                    }
                }
            };
            self.pair(batch, row, key, update);
        }
    }

    fn tables(&mut self) -> Vec<&mut Table> {
        [&mut self.table].into_iter().chain(&mut self.connections).collect()
    }

    fn renumber(&mut self, old: &Dictionary, new: &mut Dictionary) {
        self.filters.forget_numbers();
        let mut translate = |number| new.whole(old.text(number));
        let recent = self.producers.iter_mut().chain(self.clients.iter_mut());
        for edge in self.edges.iter_mut().chain(recent) {
            let Edge { client, server, peer, dimensions, .. } = edge;
            for number in [client, server, peer].into_iter().chain(dimensions.iter_mut()) {
                *number = translate(*number);
            }
        }
        self.tables().into_iter().for_each(|table| table.renumber(&mut translate));
    }
}
