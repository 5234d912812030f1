//! A window function over all rows of a graph. It takes `client`, `server` and `connection_type`,
//! where the server of a client span is an [`Address`], and returns the edge that the row is part of.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use arrow::{
    array::{ArrayRef, AsArray, BooleanArray, StringArray, StructArray},
    datatypes::{DataType, Field, FieldRef, Fields},
};
use datafusion::{
    common::Result,
    logical_expr::{
        PartitionEvaluator, Signature, Volatility, WindowUDF, WindowUDFImpl,
        function::{PartitionEvaluatorArgs, WindowUDFFieldArgs},
    },
};
use skein_summary::calls::{Address, Connection, Role};

use super::{peers::Peers, searches::EdgeCalls};

/// Returns the function. Statements cannot call it.
pub(crate) fn edge_function() -> WindowUDF {
    let signature = Signature::exact(vec![DataType::Utf8; 3], Volatility::Immutable);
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
        "dependency_edge"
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
        self.address.is_none_or(|address| matches!(address.role, Role::Call | Role::Refused))
    }
}

/// A client, a server and a connection type.
type Edge<'a> = (&'a str, String, &'a str);

/// Returns the edge of each row. Nested client spans have none.
fn edges_of<'a>(rows: &[Row<'a>]) -> Vec<Option<Edge<'a>>> {
    let mut services: BTreeSet<&str> = rows.iter().map(|row| row.client).collect();
    services.extend(rows.iter().filter(|row| row.address.is_none()).map(|row| row.server));
    let addresses: Vec<Address<'a>> =
        rows.iter().filter_map(|row| row.address).filter(|it| it.role != Role::Nested).collect();
    let peers = Peers::new(services, &addresses);
    let edge = |row: &Row<'a>| -> Option<Edge<'a>> {
        let Some(address) = &row.address else {
            return Some((row.client, row.server.to_owned(), row.connection_type));
        };
        let (server, connection) = match address.role {
            Role::Call | Role::Refused => peers.name(row.client, address),
            Role::Answered => (address.callee.to_owned(), Connection::Request),
            Role::Nested => return None,
        };
        Some((row.client, server, connection.name()))
    };
    rows.iter().map(edge).collect()
}

/// Returns the calls of each edge.
fn calls_of<'a>(rows: &[Row<'a>], edges: &[Option<Edge<'a>>]) -> BTreeMap<Edge<'a>, EdgeCalls> {
    // The edges of the spans with one client, attribute and name. None stands for those that are no calls.
    let mut by_name: BTreeMap<(&str, &str, &str), BTreeSet<Option<&Edge<'a>>>> = BTreeMap::new();
    for (row, edge) in rows.iter().zip(edges) {
        if let Some(address) = &row.address {
            let named = by_name.entry((row.client, address.key, address.name)).or_default();
            named.insert(edge.as_ref().filter(|_| row.is_call()));
        }
    }
    let mut all: BTreeMap<Edge<'a>, EdgeCalls> = BTreeMap::new();
    for (row, edge) in rows.iter().zip(edges) {
        let Some(edge) = edge.as_ref().filter(|_| row.is_call()) else { continue };
        let calls = all.entry(edge.clone()).or_default();
        match &row.address {
            Some(address) => {
                let named = &by_name[&(row.client, address.key, address.name)];
                calls.add(address, named.iter().flatten().count() > 1, named.contains(&None));
            }
            None if row.connection_type == Connection::Request.name() => calls.has_requests = true,
            None => calls.has_messages = true,
        }
    }
    all
}

/// Returns the search of each edge, in the first of its rows.
fn searches_of<'a>(
    edges: &[Option<Edge<'a>>],
    calls: &BTreeMap<Edge<'a>, EdgeCalls>,
    only_failed: bool,
) -> StringArray {
    let mut seen: BTreeSet<&Edge<'a>> = BTreeSet::new();
    let mut searches: Vec<Option<String>> = Vec::with_capacity(edges.len());
    for edge in edges {
        let first = edge.as_ref().filter(|&edge| seen.insert(edge));
        searches.push(first.and_then(|edge| {
            let of_type = |it: Connection| calls.get(&(edge.0, edge.1.clone(), it.name()));
            let has_both = of_type(Connection::Request).is_some_and(|it| it.has_requests)
                && of_type(Connection::Message).is_some();
            Some(calls.get(edge)?.search((edge.0, edge.1.as_str()), has_both, only_failed))
        }));
    }
    StringArray::from(searches)
}

#[derive(Debug)]
struct Evaluator;

impl PartitionEvaluator for Evaluator {
    fn evaluate_all(&mut self, values: &[ArrayRef], num_rows: usize) -> Result<ArrayRef> {
        let [clients, servers, types] = [0, 1, 2].map(|at: usize| values[at].as_string::<i32>());
        let rows: Vec<Row<'_>> = (0..num_rows)
            .map(|row| Row::new(clients.value(row), servers.value(row), types.value(row)))
            .collect();
        let edges = edges_of(&rows);
        let calls = calls_of(&rows, &edges);
        let servers = edges.iter().map(|edge| edge.as_ref().map(|it| it.1.as_str()));
        let types = edges.iter().map(|edge| edge.as_ref().map(|it| it.2));
        let columns: Vec<ArrayRef> = vec![
            Arc::new(servers.collect::<StringArray>()),
            Arc::new(types.collect::<StringArray>()),
            Arc::new(searches_of(&edges, &calls, false)),
            Arc::new(searches_of(&edges, &calls, true)),
            Arc::new(BooleanArray::from(rows.iter().map(Row::is_call).collect::<Vec<bool>>())),
        ];
        Ok(Arc::new(StructArray::try_new(fields(), columns, None)?))
    }
}
