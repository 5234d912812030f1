//! Finds the calls to peers that send no spans: databases, external hosts, and services that have
//! refused a call.
//!
//! Only the whole graph shows which addresses belong to one peer. So a row group yields the
//! [`Address`] of each client span, and `dependency_graph()` names the peers.

use std::{
    fmt::{self, Write as _},
    hash::Hash,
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
use skein_spans::{
    read::{Texts, Typed},
    schema::Column,
    value::Value,
};
use skein_traceql::{AttributeScope, FieldRef, Kind, Status};

use super::{Connection, ServiceCodes, urls::rows_with_unread};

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
        let mut rest = text;
        // The parts are short, and `split` takes longer to start a search than this loop to finish it.
        let mut part = || -> Option<&'a str> {
            let end = rest.bytes().position(|byte| byte == SEPARATOR as u8)?;
            let (part, after) = rest.split_at(end);
            rest = &after[1..];
            Some(part)
        };
        let code = part()?;
        let role = Role::ALL.into_iter().find(|role| role.code() == code)?;
        let key = part()?;
        let port_key = part()?;
        let port = part()?;
        let system = part()?;
        let callee = part()?;
        Some(Self { role, key, port_key, port, system, callee, name: rest })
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

/// A peer, as client spans describe it.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
#[allow(missing_docs)]
pub struct Peer {
    /// The text of an [`Address`].
    pub name: Arc<str>,
    pub connection: Connection,
}

/// A span that has a peer.
#[derive(Debug, Clone, Copy)]
pub struct PeerSpan {
    /// Its row in the frame.
    pub row: u32,
    /// The [code](ServiceCodes::code) of its service.
    pub client: u32,
    /// The position of its peer in [`PeerSpans::peers`].
    pub peer: u32,
}

/// The spans of a frame that have a peer.
#[derive(Debug)]
pub struct PeerSpans {
    /// The spans, in no order. An answered span is listed once for each answer.
    pub spans: Vec<PeerSpan>,
    /// Their distinct peers.
    pub peers: Vec<Peer>,
}

pub(super) fn field_of(key: &str) -> FieldRef {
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
    /// Nil for [URLs](super::urls) that are not needed.
    values: Vector,
    exists: BooleanBuffer,
}

/// Returns the value of `row` if it is a string. Unlike [`Vector::get`], this does not copy it.
pub(super) fn text_of(vector: &Vector, row: usize) -> Option<&str> {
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

/// Distinct values, numbered in the order of their first use.
struct Distinct<T> {
    values: Vec<T>,
    numbers: HashMap<T, u32>,
}

impl<T: Clone + Eq + Hash> Distinct<T> {
    fn with_capacity(capacity: usize) -> Self {
        Self { values: Vec::with_capacity(capacity), numbers: HashMap::with_capacity(capacity) }
    }

    fn number_of(&mut self, value: T) -> u32 {
        let values = &mut self.values;
        *self.numbers.entry(value).or_insert_with_key(|value| {
            values.push(value.clone());
            values.len() as u32 - 1
        })
    }
}

/// An attribute, and the name that it gives to a peer.
type Naming<'a> = (&'static str, &'a str);

/// A span that may have a peer.
#[derive(Debug, Clone, Copy)]
struct Client {
    row: usize,
    role: Role,
    /// The code of the service that has answered.
    callee: Option<u32>,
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
                let unread = rows_with_unread(frame, key).filter(|_| form == TargetForm::Url);
                let values = match unread {
                    Some(_) => Vector::Const(Value::Nil, frame.len()),
                    None => frame.vector(&field_of(key))?,
                };
                let exists = unread.unwrap_or_else(|| values.exists());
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

    /// Finds for each of `clients` the first attribute that names its peer and is `wanted`. Returns their
    /// numbers in `namings`.
    fn first<'a>(
        &'a self,
        clients: &[Client],
        wanted: impl Fn(TargetForm) -> bool,
        namings: &mut Distinct<Naming<'a>>,
    ) -> Vec<Option<u32>> {
        let mut numbers: Vec<Option<u32>> = vec![None; clients.len()];
        for attribute in self.names.iter().filter(|it| wanted(it.form)) {
            let mut number_of = |row: usize| -> Option<u32> {
                let name = attribute.form.name(text_of(&attribute.values, row)?)?;
                Some(namings.number_of((attribute.key, name)))
            };
            let dictionary = match &attribute.values {
                Vector::Typed(Typed::Text(Texts::Dictionary(dictionary, _))) => Some(dictionary),
                _ => None,
            };
            let mut by_key: Vec<Option<u32>> =
                vec![None; dictionary.map_or(0, |it| it.values().len())];
            for (number, &Client { row, .. }) in numbers.iter_mut().zip(clients) {
                if number.is_some() || !attribute.exists.value(row) {
                    continue;
                }
                let Some(dictionary) = dictionary else {
                    *number = number_of(row);
                    continue;
                };
                let known = &mut by_key[dictionary.keys().value(row) as usize];
                if known.is_none() {
                    *known = number_of(row);
                }
                *number = *known;
            }
        }
        numbers
    }

    /// Returns the position in `ports` of the attribute with the port, and its value.
    fn port(&self, row: usize, naming_key: &str) -> Option<(u32, Port<'_>)> {
        // Beside a host name, the socket may be that of a proxy.
        let is_wanted = |key: &str| key != SOCKET_PORT || SOCKET_ADDRESS.contains(&naming_key);
        let mut present =
            (0_u32..).zip(&self.ports).filter(|(_, it)| it.exists.value(row) && is_wanted(it.key));
        present.find_map(|(at, it)| match text_of(&it.values, row) {
            Some(text) => text.parse::<u16>().is_ok().then_some((at, Port::Text(text))),
            None => match it.values.get(row) {
                Value::Int(number) => Some((at, Port::Number(number))),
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

/// The kinds of spans that a part of a tree has, as bits.
#[derive(Debug, Clone, Copy, Default)]
struct Marks(u8);

impl Marks {
    /// A server span, or a span of another service.
    const CALLEE: u8 = 1;
    const DATABASE_CALL: u8 = 2;
    const HTTP_CALL: u8 = 4;

    fn has_any(self, bits: u8) -> bool {
        self.0 & bits != 0
    }
}

/// The trees of a frame's spans.
struct Trees<'a> {
    kinds: &'a [i32],
    distances: &'a [i32],
    statuses: &'a [i32],
    services: &'a ServiceCodes,
    attributes: Attributes,
    /// The spans whose parent is of another service.
    is_called: BooleanBuffer,
    is_client: BooleanBuffer,
    /// The client spans that name a database system.
    is_database_call: BooleanBuffer,
    /// The client spans that have a URL.
    is_http_call: BooleanBuffer,
}

fn rows_of_kind(kinds: &[i32], kind: Kind) -> BooleanBuffer {
    BooleanBuffer::collect_bool(kinds.len(), |row| kind_of(kinds[row]) == kind)
}

impl Trees<'_> {
    fn parent(&self, row: usize) -> Option<usize> {
        (self.distances[row] > 0).then(|| row - self.distances[row] as usize)
    }

    /// Returns what lies below each span, and the number of its children.
    fn below(&self) -> (Vec<Marks>, Vec<u32>) {
        let count = self.kinds.len();
        let is_callee = &rows_of_kind(self.kinds, Kind::Server) | &self.is_called;
        let mut own = vec![0_u8; count];
        for (rows, bit) in [
            (&is_callee, Marks::CALLEE),
            (&self.is_database_call, Marks::DATABASE_CALL),
            (&self.is_http_call, Marks::HTTP_CALL),
        ] {
            for row in rows.set_indices() {
                own[row] |= bit;
            }
        }
        let mut below = vec![Marks::default(); count];
        let mut children = vec![0_u32; count];
        // Spans are in pre-order, so a span is complete before its parent.
        for (row, bits) in own.into_iter().enumerate().rev() {
            let Some(parent) = self.parent(row) else { continue };
            let subtree = below[row].0 | bits;
            below[parent].0 |= subtree;
            children[parent] += 1;
        }
        (below, children)
    }

    /// Returns the role of a client span. Steps below it, such as `tcp.connect`, do not matter.
    fn role(&self, row: usize, below: Marks) -> Role {
        let is_transport = || self.parent(row).is_some_and(|it| self.is_database_call.value(it));
        let is_nested = below.has_any(Marks::CALLEE | Marks::DATABASE_CALL)
            || (!self.is_database_call.value(row)
                && (below.has_any(Marks::HTTP_CALL) || is_transport()));
        if is_nested { Role::Nested } else { Role::Call }
    }

    /// Returns true if a span without a kind only wraps one call.
    fn is_wrapper(&self, row: usize, children: u32) -> bool {
        kind_of(self.kinds[row]) == Kind::Unspecified
            && children == 1
            && self.parent(row).is_some()
            && !self.is_called.value(row)
    }

    /// Returns the failed internal spans that name a host, such as `tcp.connect`, unless a client span
    /// above them, or a failed one beside them for the same server, has the failure. Some drivers have
    /// no span of their own for connecting.
    fn refusals(&self, chosen: &BooleanBuffer) -> Vec<usize> {
        let is_failed = |row: usize| status_of(self.statuses[row]) == Status::Error;
        let is_failed = chosen & &BooleanBuffer::collect_bool(chosen.len(), is_failed);
        let failed: Vec<usize> = is_failed.set_indices().collect();
        let is_socket = |row: &usize| {
            kind_of(self.kinds[*row]) == Kind::Internal
                && self.attributes.has_any(&[SERVER_ADDRESS, PEER_NAME], *row)
                && self.parent(*row).is_none_or(|it| !self.is_client.value(it))
        };
        let mut sockets: Vec<usize> = failed.iter().copied().filter(is_socket).collect();
        if sockets.is_empty() {
            return sockets;
        }
        let place = |row: usize| (self.parent(row), self.attributes.server(row));
        let clients = failed.into_iter().filter(|&row| self.is_client.value(row));
        let calls: HashSet<_> = clients.map(place).filter(|it| it.0.is_some()).collect();
        sockets.retain(|&row| {
            let (parent, (host, port)) = place(row);
            // A client span may leave out the port, or the whole address.
            let servers = [(host.clone(), port), (host, None), (String::new(), None)];
            !servers.into_iter().any(|server| calls.contains(&(parent, server)))
        });
        sockets
    }

    /// Returns the client spans and the refusals among `chosen`.
    fn clients(&self, chosen: &BooleanBuffer) -> Vec<Client> {
        let (below, children) = self.below();
        let mut is_answered = vec![false; below.len()];
        let is_client = chosen & &self.is_client;
        let mut clients = Vec::with_capacity(is_client.count_set_bits());
        let called = chosen & &self.is_called;
        for row in called.set_indices() {
            if let Some(parent) = self.parent(row)
                && (self.is_client.value(parent) || self.is_wrapper(parent, children[parent]))
            {
                is_answered[parent] = true;
                let callee = self.services.code(row);
                clients.push(Client { row: parent, role: Role::Answered, callee });
            }
        }
        let unanswered =
            &is_client & &BooleanBuffer::collect_bool(below.len(), |row| !is_answered[row]);
        for row in unanswered.set_indices() {
            clients.push(Client { row, role: self.role(row, below[row]), callee: None });
        }
        for row in self.refusals(chosen) {
            clients.push(Client { row, role: Role::Refused, callee: None });
        }
        clients
    }
}

/// Returns those of the `chosen` spans that have a service and a peer. `chosen` must be whole traces, and
/// `services` those of `frame`. Errors: `Data`, `Internal`, `Exhausted`.
pub fn peers_of(
    frame: &Frame,
    services: &ServiceCodes,
    chosen: &BooleanBuffer,
) -> Result<PeerSpans> {
    let attributes = Attributes::of(frame)?;
    let distances: &[i32] = frame.small_ints(Column::ParentDistance)?.values();
    let kinds: &[i32] = frame.small_ints(Column::Kind)?.values();
    let is_client = rows_of_kind(kinds, Kind::Client);
    let trees = Trees {
        kinds,
        distances,
        statuses: frame.small_ints(Column::StatusCode)?.values(),
        services,
        is_called: services.called(distances),
        is_database_call: &is_client & &attributes.rows_with(&DATABASE_SYSTEM, frame.len()),
        is_http_call: &is_client & &attributes.rows_with(&URL, frame.len()),
        is_client,
        attributes,
    };
    Ok(with_peers(&trees.clients(chosen), &trees.attributes, services))
}

/// Returns `numbers` as one, which is hashed in a single step. They must be below `u32::MAX`.
fn packed(numbers: [Option<u32>; 4]) -> u128 {
    numbers.into_iter().fold(0, |all, it| (all << 32) | u128::from(it.unwrap_or(u32::MAX)))
}

/// Returns those of `clients` that have a service and a peer.
fn with_peers(clients: &[Client], attributes: &Attributes, services: &ServiceCodes) -> PeerSpans {
    // A table that grows hashes all its texts again.
    let expected = clients.len() / 8;
    let mut namings: Distinct<Naming<'_>> = Distinct::with_capacity(expected);
    let names = attributes.first(clients, |_| true, &mut namings);
    let systems = attributes.first(clients, |form| form == TargetForm::Database, &mut namings);
    let naming_of = |number: Option<u32>| number.map_or(("", ""), |it| namings.values[it as usize]);
    // Thousands of spans share an address, so it is found by numbers, and its text is written only once.
    let mut known: HashMap<(u128, u8, Option<Port<'_>>), u32> = HashMap::with_capacity(expected);
    let mut peers: Distinct<Peer> = Distinct::with_capacity(expected);
    let mut text = String::new();
    let mut spans = Vec::with_capacity(clients.len());
    for (at, &Client { row, role, callee }) in clients.iter().enumerate() {
        let has_peer = names[at].is_some() || role == Role::Answered;
        let Some(client) = services.code(row).filter(|_| has_peer) else { continue };
        let (key, name) = naming_of(names[at]);
        let port = attributes.port(row, key);
        let numbers = [names[at], systems[at], callee, port.map(|it| it.0)];
        let identity = (packed(numbers), role as u8, port.map(|it| it.1));
        let peer = known.entry(identity).or_insert_with(|| {
            let port_key = port.map_or("", |it| attributes.ports[it.0 as usize].key);
            let port = port.map(|it| it.1.literal()).unwrap_or_default();
            let (_, system) = naming_of(systems[at]);
            let callee = callee.map_or("", |code| services.names[code as usize].as_str());
            let address = Address { role, key, port_key, port: &port, system, callee, name };
            let connection =
                if system.is_empty() { Connection::Host } else { Connection::Database };
            text.clear();
            // Writing to a string cannot fail.
            let _ = write!(text, "{address}");
            peers.number_of(Peer { name: Arc::from(text.as_str()), connection })
        });
        spans.push(PeerSpan { row: row as u32, client, peer: *peer });
    }
    PeerSpans { spans, peers: peers.values }
}
