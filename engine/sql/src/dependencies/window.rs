//! A window function over all rows of a graph. It takes `client`, `server` and `connection_type`,
//! where the server of a client span is an [`Address`], and returns the edge that the row is part of.
//!
//! The fourth argument is null or the name of a service. With a name, only rows on edges from or to that
//! service are calls and get searches.

use std::{collections::BTreeSet, sync::Arc};

use arrow::{
    array::{ArrayRef, AsArray, BooleanArray, StringArray, StringBuilder, StructArray},
    datatypes::{DataType, Field, FieldRef, Fields},
};
use datafusion::{
    common::Result,
    logical_expr::{
        PartitionEvaluator, Signature, Volatility, WindowUDF, WindowUDFImpl,
        function::{PartitionEvaluatorArgs, WindowUDFFieldArgs},
    },
};
use hashbrown::{HashMap, HashSet};
use skein_summary::calls::{Address, Connection, Role};

use super::{peers::Peers, searches::EdgeCalls};

pub(super) const NAME: &str = "dependency_edge";

/// Returns the function. Statements cannot call it.
pub(crate) fn edge_function() -> WindowUDF {
    let signature = Signature::exact(vec![DataType::Utf8; 4], Volatility::Immutable);
    WindowUDF::new_from_impl(EdgeFunction { signature })
}

fn fields() -> Fields {
    let texts = ["server", "connection_type", "query", "failed_query"];
    let mut fields = Vec::from(texts.map(|name| Field::new(name, DataType::Utf8, true)));
    fields.push(Field::new("is_call", DataType::Boolean, true));
    Fields::from(fields)
}

#[derive(Debug, PartialEq, Eq, Hash)]
struct EdgeFunction {
    signature: Signature,
}

impl WindowUDFImpl for EdgeFunction {
    fn name(&self) -> &str {
        NAME
    }

    fn signature(&self) -> &Signature {
        &self.signature
    }

    fn partition_evaluator(
        &self,
        _: PartitionEvaluatorArgs<'_>,
    ) -> Result<Box<dyn PartitionEvaluator>> {
        Ok(Box::new(Evaluator))
    }

    fn field(&self, arguments: WindowUDFFieldArgs<'_>) -> Result<FieldRef> {
        Ok(Arc::new(Field::new(arguments.name(), DataType::Struct(fields()), true)))
    }
}

/// An edge between services, or the client spans of a service with one address.
#[derive(Debug, Clone, Copy)]
struct Row<'a> {
    client: &'a str,
    server: &'a str,
    connection_type: &'a str,
    address: Option<Address<'a>>,
}

impl<'a> Row<'a> {
    fn new(client: &'a str, server: &'a str, connection_type: &'a str) -> Self {
        let is_peer =
            [Connection::Database.name(), Connection::Host.name()].contains(&connection_type);
        Self {
            client,
            server,
            connection_type,
            address: Address::parse(server).filter(|_| is_peer),
        }
    }

    fn is_call(&self) -> bool {
        self.address.is_none_or(|address| address.role.is_call())
    }

    fn naming(&self) -> Option<Naming<'a>> {
        self.address.map(|address| (self.client, address.key, address.name))
    }
}

/// A client, a server and a connection type.
type Edge<'a> = (&'a str, &'a str, &'a str);

/// The name of a peer, and the type of the edge to it.
type NamedPeer = (String, Connection);

/// A client, the attribute that names its peer, and that name.
type Naming<'a> = (&'a str, &'a str, &'a str);

/// Returns the peer of each row that calls one.
fn peers_of(rows: &[Row<'_>]) -> Vec<Option<NamedPeer>> {
    let mut services: HashSet<&str> = rows.iter().map(|row| row.client).collect();
    services.extend(rows.iter().filter(|row| row.address.is_none()).map(|row| row.server));
    let addresses: Vec<Address<'_>> =
        rows.iter().filter_map(|row| row.address).filter(|it| it.role != Role::Nested).collect();
    let peers = Peers::new(services, &addresses);
    let mut named = Vec::with_capacity(rows.len());
    for row in rows {
        let called = row.address.filter(|address| address.role.is_call());
        named.push(called.map(|address| peers.name(row.client, &address)));
    }
    named
}

/// Returns the edge of a row that calls `peer`. Nested client spans have none.
fn edge_of<'a>(row: &Row<'a>, peer: Option<&'a NamedPeer>) -> Option<Edge<'a>> {
    if let Some((name, connection)) = peer {
        return Some((row.client, name.as_str(), connection.name()));
    }
    let Some(address) = row.address else {
        return Some((row.client, row.server, row.connection_type));
    };
    let answered = (row.client, address.callee, Connection::Request.name());
    (address.role == Role::Answered).then_some(answered)
}

/// Returns the edges of the spans that name their peer as some call does. None stands for those that
/// are no calls.
fn edges_by_naming<'a>(
    rows: &[Row<'a>],
    edges: &[Option<Edge<'a>>],
) -> HashMap<Naming<'a>, BTreeSet<Option<Edge<'a>>>> {
    let of_calls = rows.iter().filter(|row| row.is_call()).filter_map(Row::naming);
    let mut all: HashMap<Naming<'a>, BTreeSet<Option<Edge<'a>>>> =
        of_calls.map(|naming| (naming, BTreeSet::new())).collect();
    for (row, &edge) in rows.iter().zip(edges) {
        if let Some(naming) = row.naming()
            && let Some(named) = all.get_mut(&naming)
        {
            named.insert(edge.filter(|_| row.is_call()));
        }
    }
    all
}

/// Returns the calls of each of the `wanted` edges, which are some of `edges`.
fn calls_of<'a>(
    rows: &[Row<'a>],
    edges: &[Option<Edge<'a>>],
    wanted: &[Option<Edge<'a>>],
) -> HashMap<Edge<'a>, EdgeCalls> {
    let by_naming = edges_by_naming(rows, edges);
    let mut all: HashMap<Edge<'a>, EdgeCalls> = HashMap::new();
    for (row, &edge) in rows.iter().zip(wanted) {
        let Some(edge) = edge.filter(|_| row.is_call()) else { continue };
        let calls = all.entry(edge).or_default();
        match row.address.zip(row.naming()) {
            Some((address, naming)) => {
                let named = &by_naming[&naming];
                calls.add(&address, named.iter().flatten().count() > 1, named.contains(&None));
            }
            None if row.connection_type == Connection::Request.name() => calls.has_requests = true,
            None => calls.has_messages = true,
        }
    }
    all
}

/// Returns the searches for all calls and for the failed ones, in the first row of each edge.
fn searches_of<'a>(
    edges: &[Option<Edge<'a>>],
    calls: &HashMap<Edge<'a>, EdgeCalls>,
) -> [StringArray; 2] {
    let mut seen: HashSet<Edge<'a>> = HashSet::new();
    let mut all = StringBuilder::new();
    let mut failed = StringBuilder::new();
    for &edge in edges {
        let first = edge.filter(|&edge| seen.insert(edge));
        let own = first.and_then(|edge| calls.get(&edge));
        let Some(((client, server, _), own)) = first.zip(own) else {
            all.append_null();
            failed.append_null();
            continue;
        };
        let of_type = |it: Connection| calls.get(&(client, server, it.name()));
        let has_both = of_type(Connection::Request).is_some_and(|it| it.has_requests)
            && of_type(Connection::Message).is_some();
        all.append_value(own.search((client, server), has_both, false));
        failed.append_value(own.search((client, server), has_both, true));
    }
    [all.finish(), failed.finish()]
}

#[derive(Debug)]
struct Evaluator;

impl PartitionEvaluator for Evaluator {
    fn evaluate_all(&mut self, values: &[ArrayRef], num_rows: usize) -> Result<ArrayRef> {
        let [clients, servers, types] = [0, 1, 2].map(|at: usize| values[at].as_string::<i32>());
        let rows: Vec<Row<'_>> = (0..num_rows)
            .map(|row| Row::new(clients.value(row), servers.value(row), types.value(row)))
            .collect();
        let peers = peers_of(&rows);
        let edges: Vec<Option<Edge<'_>>> =
            rows.iter().zip(&peers).map(|(row, peer)| edge_of(row, peer.as_ref())).collect();
        let service: Option<&str> = values[3].as_string::<i32>().iter().next().flatten();
        let is_wanted = |edge: &Edge<'_>| service.is_none_or(|it| it == edge.0 || it == edge.1);
        let wanted: Vec<Option<Edge<'_>>> =
            edges.iter().map(|edge| edge.filter(is_wanted)).collect();
        let [searches, failed_searches] = searches_of(&wanted, &calls_of(&rows, &edges, &wanted));
        let are_calls = rows.iter().zip(&wanted).map(|(row, edge)| row.is_call() && edge.is_some());
        let servers = edges.iter().map(|edge| edge.map(|it| it.1));
        let types = edges.iter().map(|edge| edge.map(|it| it.2));
        let columns: Vec<ArrayRef> = vec![
            Arc::new(servers.collect::<StringArray>()),
            Arc::new(types.collect::<StringArray>()),
            Arc::new(searches),
            Arc::new(failed_searches),
            Arc::new(BooleanArray::from(are_calls.collect::<Vec<bool>>())),
        ];
        Ok(Arc::new(StructArray::try_new(fields(), columns, None)?))
    }
}
