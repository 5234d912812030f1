//! Finds the calls to peers that send no spans: databases, external hosts, and services that have
//! refused a call.
//!
//! Only the whole graph shows which addresses belong to one peer. So a row group yields the
//! [`Address`] of each client span, and `dependency_graph()` names the peers.

use std::{
    fmt::{self, Write as _},
    sync::Arc,
};

use arrow::{array::Array, buffer::BooleanBuffer};
use hashbrown::{HashMap, HashSet};
use skein_base::{
    conventions::{
        DATABASE_SYSTEM, PEER_NAME, PORT, SERVER_ADDRESS, SOCKET_ADDRESS, SOCKET_PORT, TargetForm,
        URL, peer_keys, split_port,
    },
    error::Result,
};
use skein_eval::{
    ColumnNeeds, Frame,
    vector::{Vector, kind_of, status_of},
};
use skein_source::SourceRef;
use skein_spans::{read::Typed, schema::Column, value::Value};
use skein_traceql::{AttributeScope, FieldRef, Kind, Status};

use super::{Connection, ServiceCodes};

const SEPARATOR: char = '\u{1f}';

/// What a client span stands for.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum Role {
    /// A call to its peer.
    Call,
    /// The caller's side of a call that another service has recorded.
    Answered,
    /// No call of its own: it wraps other calls, or is the transport of a database call.
    Nested,
    /// A failed attempt to connect, which only the span of the socket shows. It counts as a call.
    Refused,
}

impl Role {
    const ALL: [Self; 4] = [Self::Call, Self::Answered, Self::Nested, Self::Refused];

    /// Returns true if the span counts as a call to its peer.
    pub fn is_call(self) -> bool {
        matches!(self, Self::Call | Self::Refused)
    }

    fn code(self) -> &'static str {
        match self {
            Self::Call => "c",
            Self::Answered => "a",
            Self::Nested => "n",
            Self::Refused => "r",
        }
    }
}

/// What a client span says about its peer. Missing parts are empty. Call tables store its text.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Address<'a> {
    /// What the span stands for.
    pub role: Role,
    /// The attribute that names the peer.
    pub key: &'a str,
    /// The attribute with the port.
    pub port_key: &'a str,
    /// Its value, in double quotes if it is a string.
    pub port: &'a str,
    /// The database system.
    pub system: &'a str,
    /// The service that has answered.
    pub callee: &'a str,
    /// The name that `key` gives to the peer.
    pub name: &'a str,
}

impl<'a> Address<'a> {
    /// Reads the text of an address.
    pub fn parse(text: &'a str) -> Option<Self> {
        let mut parts = text.splitn(7, SEPARATOR);
        let code = parts.next()?;
        Some(Self {
            role: Role::ALL.into_iter().find(|role| role.code() == code)?,
            key: parts.next()?,
            port_key: parts.next()?,
            port: parts.next()?,
            system: parts.next()?,
            callee: parts.next()?,
            name: parts.next()?,
        })
    }
}

impl fmt::Display for Address<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.role.code())?;
        for part in [self.key, self.port_key, self.port, self.system, self.callee, self.name] {
            f.write_char(SEPARATOR)?;
            f.write_str(part)?;
        }
        Ok(())
    }
}

/// The peer of the client span in `row`.
#[derive(Debug)]
#[allow(missing_docs)]
pub struct Peer {
    pub row: usize,
    /// The text of an [`Address`].
    pub name: Arc<str>,
    pub connection: Connection,
}

fn field_of(key: &str) -> FieldRef {
    FieldRef::Attribute { scope: AttributeScope::Span, name: key.to_owned() }
}

/// Returns the columns that [`peers_of`] reads.
pub fn peer_needs(source: &SourceRef) -> ColumnNeeds {
    let columns = vec![Column::Kind, Column::ParentDistance, Column::Service, Column::StatusCode];
    let mut needs = ColumnNeeds { columns, events: Vec::new() };
    for key in peer_keys().map(|it| it.0).chain(PORT).chain([SOCKET_PORT]) {
        needs.add_field(&field_of(key), source);
    }
    needs
}

/// A span attribute in a frame.
struct Attribute {
    key: &'static str,
    form: TargetForm,
    values: Vector,
    exists: BooleanBuffer,
}

/// Returns the value of `row` if it is a string. Unlike [`Vector::get`], this does not copy it.
fn text_of(vector: &Vector, row: usize) -> Option<&str> {
    let value = match vector {
        Vector::Typed(Typed::Text(texts)) => return texts.get(row),
        Vector::Text(texts, _) => return Some(texts.get(row).unwrap_or_default()),
        Vector::First(vectors) => {
            let has_value = |it: &&Vector| text_of(it, row).is_some() || it.get(row) != Value::Nil;
            return text_of(vectors.iter().find(has_value)?, row);
        }
        Vector::Const(value, _) => value,
        Vector::Indexed(keys, values) if keys.is_valid(row) => {
            values.get(keys.value(row) as usize)?
        }
        Vector::Values(values) => &values[row],
        _ => return None,
    };
    if let Value::String(text) = value { Some(&**text) } else { None }
}

/// The value of an attribute with a port.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
enum Port<'a> {
    Number(i64),
    Text(&'a str),
}

impl Port<'_> {
    /// Returns it as a literal of TraceQL.
    fn literal(self) -> String {
        match self {
            Self::Number(number) => number.to_string(),
            Self::Text(text) => format!("\"{text}\""),
        }
    }
}

/// The attributes that name peers, in their order of precedence.
struct Attributes {
    names: Vec<Attribute>,
    ports: Vec<Attribute>,
}

impl Attributes {
    fn of(frame: &Frame) -> Result<Self> {
        let read = |keys: Vec<(&'static str, TargetForm)>| -> Result<Vec<Attribute>> {
            let mut present = Vec::new();
            for (key, form) in keys {
                let values = frame.vector(&field_of(key))?;
                let exists = values.exists();
                if exists.count_set_bits() > 0 {
                    present.push(Attribute { key, form, values, exists });
                }
            }
            Ok(present)
        };
        let ports = PORT.into_iter().chain([SOCKET_PORT]).map(|key| (key, TargetForm::Host));
        Ok(Self { names: read(peer_keys().collect())?, ports: read(ports.collect())? })
    }

    fn has_any(&self, keys: &[&str], row: usize) -> bool {
        self.names.iter().any(|it| it.exists.value(row) && keys.contains(&it.key))
    }

    /// Returns the rows that have one of `keys`.
    fn rows_with(&self, keys: &[&str], rows: usize) -> BooleanBuffer {
        let present = self.names.iter().filter(|it| keys.contains(&it.key));
        present.fold(BooleanBuffer::new_unset(rows), |all, it| &all | &it.exists)
    }

    /// Returns the first attribute that names the peer and is `wanted`, and the name.
    fn first(
        &self,
        row: usize,
        wanted: impl Fn(TargetForm) -> bool,
    ) -> Option<(&'static str, &str)> {
        let mut present = self.names.iter().filter(|it| it.exists.value(row) && wanted(it.form));
        present.find_map(|it| Some((it.key, it.form.name(text_of(&it.values, row)?)?)))
    }

    /// Returns the attribute with the port, and its value.
    fn port(&self, row: usize, naming_key: &str) -> Option<(&'static str, Port<'_>)> {
        // Beside a host name, the socket may be that of a proxy.
        let is_wanted = |key: &str| key != SOCKET_PORT || SOCKET_ADDRESS.contains(&naming_key);
        let mut present = self.ports.iter().filter(|it| it.exists.value(row) && is_wanted(it.key));
        present.find_map(|it| match text_of(&it.values, row) {
            Some(text) => text.parse::<u16>().is_ok().then_some((it.key, Port::Text(text))),
            None => match it.values.get(row) {
                Value::Int(number) => Some((it.key, Port::Number(number))),
                _ => None,
            },
        })
    }

    /// Returns the host and the port that a span has connected to. The host is empty if it is unknown.
    fn server(&self, row: usize) -> (String, Option<u16>) {
        let is_address = |it: &&Attribute| {
            it.form == TargetForm::Url || [SERVER_ADDRESS, PEER_NAME].contains(&it.key)
        };
        let mut addresses = self.names.iter().filter(is_address);
        let address = addresses.find_map(|it| it.form.name(text_of(&it.values, row)?));
        let Some(address) = address else { return (String::new(), None) };
        let (host, in_name) = split_port(address);
        let of_attribute = || match self.port(row, SERVER_ADDRESS)?.1 {
            Port::Number(number) => u16::try_from(number).ok(),
            Port::Text(text) => text.parse::<u16>().ok(),
        };
        (host.to_owned(), in_name.or_else(of_attribute))
    }
}

/// What a span and those below it have.
#[derive(Debug, Clone, Copy, Default)]
struct Below {
    /// A server span, or a span of another service.
    callee: bool,
    database_call: bool,
    http_call: bool,
}

/// The trees of a frame's spans.
struct Trees<'a> {
    kinds: &'a [i32],
    distances: &'a [i32],
    statuses: &'a [i32],
    services: ServiceCodes,
    attributes: Attributes,
    has_database_system: BooleanBuffer,
    has_url: BooleanBuffer,
}

impl Trees<'_> {
    fn parent(&self, row: usize) -> Option<usize> {
        (self.distances[row] > 0).then(|| row - self.distances[row] as usize)
    }

    fn is_client(&self, row: usize) -> bool {
        kind_of(self.kinds[row]) == Kind::Client
    }

    fn is_database_call(&self, row: usize) -> bool {
        self.is_client(row) && self.has_database_system.value(row)
    }

    /// Returns what lies below each span, and the number of its children.
    fn below(&self) -> Vec<(Below, u32)> {
        let mut all = vec![(Below::default(), 0_u32); self.kinds.len()];
        // Spans are in pre-order, so a span is complete before its parent.
        for row in (0..all.len()).rev() {
            let Some(parent) = self.parent(row) else { continue };
            let own = all[row].0;
            let (above, children) = &mut all[parent];
            *children += 1;
            above.callee |= own.callee
                || kind_of(self.kinds[row]) == Kind::Server
                || self.services.caller(self.distances, row).is_some();
            above.database_call |= own.database_call || self.is_database_call(row);
            above.http_call |= own.http_call || (self.is_client(row) && self.has_url.value(row));
        }
        all
    }

    /// Returns the role of a client span. Steps below it, such as `tcp.connect`, do not matter.
    fn role(&self, row: usize, below: Below) -> Role {
        let is_transport = || self.parent(row).is_some_and(|it| self.is_database_call(it));
        let is_nested = below.callee
            || below.database_call
            || (!self.is_database_call(row) && (below.http_call || is_transport()));
        if is_nested { Role::Nested } else { Role::Call }
    }

    /// Returns true if a span without a kind only wraps one call.
    fn is_wrapper(&self, row: usize, children: u32) -> bool {
        kind_of(self.kinds[row]) == Kind::Unspecified
            && children == 1
            && self.parent(row).is_some()
            && self.services.caller(self.distances, row).is_none()
    }

    /// Returns the failed internal spans that name a host, such as `tcp.connect`, unless a client span
    /// above them, or a failed one beside them for the same server, has the failure. Some drivers have
    /// no span of their own for connecting.
    fn refusals(&self, chosen: &BooleanBuffer) -> Vec<usize> {
        let is_failed = |row: &usize| status_of(self.statuses[*row]) == Status::Error;
        let failed: Vec<usize> = chosen.set_indices().filter(is_failed).collect();
        let is_socket = |row: &usize| {
            kind_of(self.kinds[*row]) == Kind::Internal
                && self.attributes.has_any(&[SERVER_ADDRESS, PEER_NAME], *row)
                && self.parent(*row).is_none_or(|it| !self.is_client(it))
        };
        let mut sockets: Vec<usize> = failed.iter().copied().filter(is_socket).collect();
        if sockets.is_empty() {
            return sockets;
        }
        let place = |row: usize| (self.parent(row), self.attributes.server(row));
        let clients = failed.into_iter().filter(|&row| self.is_client(row));
        let calls: HashSet<_> = clients.map(place).filter(|it| it.0.is_some()).collect();
        sockets.retain(|&row| {
            let (parent, (host, port)) = place(row);
            // A client span may leave out the port, or the whole address.
            let servers = [(host.clone(), port), (host, None), (String::new(), None)];
            !servers.into_iter().any(|server| calls.contains(&(parent, server)))
        });
        sockets
    }

    /// Returns the client spans among `chosen`, each with its role and the service that has answered.
    fn clients(&self, chosen: &BooleanBuffer) -> Vec<(usize, Role, &str)> {
        let below = self.below();
        let mut is_answered = vec![false; below.len()];
        let mut clients = Vec::new();
        for row in chosen.set_indices() {
            if let Some(parent) = self.services.caller(self.distances, row)
                && (self.is_client(parent) || self.is_wrapper(parent, below[parent].1))
                && let Some(callee) = self.services.code(row)
            {
                is_answered[parent] = true;
                let callee = self.services.names[callee as usize].as_str();
                clients.push((parent, Role::Answered, callee));
            }
        }
        for row in chosen.set_indices().filter(|&row| self.is_client(row) && !is_answered[row]) {
            clients.push((row, self.role(row, below[row].0), ""));
        }
        clients.extend(self.refusals(chosen).into_iter().map(|row| (row, Role::Refused, "")));
        clients
    }
}

/// Returns the peers of the `chosen` spans, which must be whole traces. Errors: `Data`, `Internal`,
/// `Exhausted`.
pub fn peers_of(frame: &Frame, chosen: &BooleanBuffer) -> Result<Vec<Peer>> {
    let attributes = Attributes::of(frame)?;
    let trees = Trees {
        kinds: frame.small_ints(Column::Kind)?.values(),
        distances: frame.small_ints(Column::ParentDistance)?.values(),
        statuses: frame.small_ints(Column::StatusCode)?.values(),
        services: ServiceCodes::of(frame)?,
        has_database_system: attributes.rows_with(&DATABASE_SYSTEM, frame.len()),
        has_url: attributes.rows_with(&URL, frame.len()),
        attributes,
    };
    // Thousands of spans share an address, so its text is written only once.
    let mut texts: HashMap<_, Arc<str>> = HashMap::new();
    let mut peers = Vec::new();
    for (row, role, callee) in trees.clients(chosen) {
        let naming = trees.attributes.first(row, |_| true);
        if naming.is_none() && role != Role::Answered {
            continue;
        }
        let (key, name) = naming.unwrap_or_default();
        let system = trees.attributes.first(row, |form| form == TargetForm::Database);
        let system = system.map_or("", |it| it.1);
        let port = trees.attributes.port(row, key);
        let text = texts.entry((role, key, name, system, callee, port)).or_insert_with(|| {
            let (port_key, port) = port.map(|it| (it.0, it.1.literal())).unwrap_or_default();
            let address = Address { role, key, port_key, port: &port, system, callee, name };
            Arc::from(address.to_string())
        });
        peers.push(Peer {
            row,
            name: Arc::clone(text),
            connection: if system.is_empty() { Connection::Host } else { Connection::Database },
        });
    }
    Ok(peers)
}
