//! Decides which addresses belong to one peer, and names it.
//!
//! Libraries name one server by different attributes, and with or without its port. So a peer is a
//! host, unless that is seen with several ports or database systems.

use std::collections::{BTreeMap, BTreeSet};

use hashbrown::HashSet;
use skein_base::conventions::split_port;
use skein_summary::calls::{Address, Connection, Role};

/// It also stands for port 80, and is not shown.
const WEB_PORT: u16 = 443;
/// The ends of host names within a cluster. `api.stripe.com` is not the service `api`.
const INTERNAL_DOMAINS: [&str; 4] = [".svc", ".local", ".internal", ".consul"];

/// One of the servers of a host.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Server<'a> {
    Any,
    Port(u16),
    System(&'a str),
}

/// What all addresses of a server say.
#[derive(Debug, Default)]
struct Facts<'a> {
    /// Not every span of a database driver has its system.
    is_database: bool,
    callees: BTreeSet<&'a str>,
    /// The first of its names that includes a port.
    name_with_port: Option<&'a str>,
}

/// The peers of a graph.
#[derive(Debug, Default)]
pub(super) struct Peers<'a> {
    services: HashSet<&'a str>,
    /// The ports by host and database system.
    ports: BTreeMap<(&'a str, &'a str), BTreeSet<u16>>,
    servers: BTreeMap<&'a str, BTreeSet<Server<'a>>>,
    facts: BTreeMap<(&'a str, Server<'a>), Facts<'a>>,
}

fn host_and_port<'a>(address: &Address<'a>) -> (&'a str, Option<u16>) {
    let (host, in_name) = split_port(address.name);
    let port = in_name.or_else(|| address.port.trim_matches('"').parse().ok());
    (host, port.map(|port| if port == 80 { WEB_PORT } else { port }))
}

impl<'a> Peers<'a> {
    /// `services` are the names of the services that send spans.
    pub(super) fn new(services: HashSet<&'a str>, addresses: &[Address<'a>]) -> Self {
        // Only calls need a name. Most hosts have none, because a service has answered all their spans.
        let host_of = |address: &Address<'a>| split_port(address.name).0;
        let called: HashSet<&'a str> =
            addresses.iter().filter(|it| it.role.is_call()).map(host_of).collect();
        let addresses: Vec<Address<'a>> =
            addresses.iter().copied().filter(|it| called.contains(host_of(it))).collect();
        let mut peers = Self { services, ..Self::default() };
        for address in &addresses {
            let (host, port) = host_and_port(address);
            peers.ports.entry((host, address.system)).or_default().extend(port);
        }
        for address in &addresses {
            let (host, server) = peers.named_server(address);
            peers
                .servers
                .entry(host)
                .or_default()
                .extend((server != Server::Any).then_some(server));
        }
        for address in &addresses {
            let server = peers.server(address);
            let facts = peers.facts.entry(server).or_default();
            facts.is_database |= !address.system.is_empty();
            facts.callees.extend((address.role == Role::Answered).then_some(address.callee));
            if split_port(address.name).1.is_some_and(|port| !matches!(port, 80 | WEB_PORT)) {
                let first = facts.name_with_port.map_or(address.name, |it| it.min(address.name));
                facts.name_with_port = Some(first);
            }
        }
        peers
    }

    fn named_server(&self, address: &Address<'a>) -> (&'a str, Server<'a>) {
        let (host, port) = host_and_port(address);
        // Some drivers record no port. Other callers of the same system may.
        let of_system = || {
            let ports = self.ports.get(&(host, address.system)).filter(|it| it.len() == 1)?;
            ports.first().copied().filter(|_| !address.system.is_empty())
        };
        let server = match port.or_else(of_system) {
            Some(port) => Server::Port(port),
            None if address.system.is_empty() => Server::Any,
            None => Server::System(address.system),
        };
        (host, server)
    }

    fn server(&self, address: &Address<'a>) -> (&'a str, Server<'a>) {
        let (host, server) = self.named_server(address);
        let has_several = self.servers.get(host).is_some_and(|servers| servers.len() > 1);
        (host, if has_several { server } else { Server::Any })
    }

    /// Returns the service that answers at an address, or whose name the host has.
    fn service(&self, host: &'a str, facts: &Facts<'a>) -> Option<&'a str> {
        if facts.is_database {
            return None;
        }
        if facts.callees.len() == 1 {
            return facts.callees.first().copied();
        }
        let is_internal = INTERNAL_DOMAINS.iter().any(|domain| host.ends_with(domain));
        let name = host.split_once('.').filter(|_| is_internal).map_or(host, |it| it.0);
        self.services.contains(name).then_some(name)
    }

    /// Returns the name of the peer that `client` calls at `address`, and the type of the edge.
    pub(super) fn name(&self, client: &str, address: &Address<'a>) -> (String, Connection) {
        let (host, server) = self.server(address);
        let unknown = Facts::default();
        let facts = self.facts.get(&(host, server)).unwrap_or(&unknown);
        if let Some(service) = self.service(host, facts).filter(|&service| service != client) {
            return (service.to_owned(), Connection::Request);
        }
        let name = match server {
            Server::Any | Server::Port(WEB_PORT) => facts.name_with_port.unwrap_or(host).to_owned(),
            Server::Port(port) => format!("{host}:{port}"),
            Server::System(system) => format!("{host} ({system})"),
        };
        (name, if facts.is_database { Connection::Database } else { Connection::Host })
    }
}
