//! Writes the TraceQL that finds the calls of an edge. It repeats the rules of
//! [`peers_of`](skein_summary::calls::peers_of) only where the graph has spans that need them.

use std::collections::BTreeSet;

use skein_base::conventions::{
    DATABASE_SYSTEM, PEER_NAME, PORT, SERVER_ADDRESS, TargetForm, URL, peer_keys,
};
use skein_summary::calls::{Address, Role};
use skein_traceql::quoted;

use crate::columns::target_condition;

const FAILED: &str = " && status = error";

/// The kinds of calls that make an edge.
#[derive(Debug, Default)]
pub(super) struct EdgeCalls {
    /// The callee has recorded requests of the caller.
    pub(super) has_requests: bool,
    /// The callee has recorded messages of the caller.
    pub(super) has_messages: bool,
    /// The conditions for client spans that are all calls.
    plain: BTreeSet<String>,
    /// The conditions for client spans of which only some are calls: to databases, and to hosts.
    databases: BTreeSet<String>,
    hosts: BTreeSet<String>,
    /// The conditions for the spans of sockets that have failed to connect.
    sockets: BTreeSet<String>,
}

fn service(name: &str) -> String {
    format!("resource.service.name = {}", quoted(name))
}

/// Joins conditions with `||`, as an operand of `&&`.
fn any_of(conditions: impl IntoIterator<Item = String>) -> String {
    let conditions: Vec<String> = conditions.into_iter().collect();
    match conditions.as_slice() {
        [only] => only.clone(),
        all => {
            let operand =
                |it: &String| if it.contains(" && ") { format!("({it})") } else { it.clone() };
            format!("({})", Vec::from_iter(all.iter().map(operand)).join(" || "))
        }
    }
}

fn client_with(keys: &[&str]) -> String {
    format!("kind = client && {}", any_of(keys.iter().map(|key| format!("span.{key} != nil"))))
}

/// Returns the conditions for the spans that name their peer as `address` does.
fn naming(address: &Address<'_>) -> Vec<String> {
    let Address { key, name, .. } = *address;
    let form = peer_keys().find(|it| it.0 == key).map_or(TargetForm::Host, |it| it.1);
    let mut terms = vec![target_condition(key, form, name)];
    let earlier = peer_keys().map(|it| it.0).take_while(|&earlier| earlier != key);
    terms.extend(earlier.map(|key| format!("(span.{key} = nil || span.{key} = \"\")")));
    terms
}

impl EdgeCalls {
    /// Adds the calls to `address`. With `is_shared`, its name alone also leads to other peers. With
    /// `has_others`, some spans with this name are no calls.
    pub(super) fn add(&mut self, address: &Address<'_>, is_shared: bool, has_others: bool) {
        let Address { port_key, port, system, .. } = *address;
        let mut terms = naming(address);
        if is_shared && port.is_empty() {
            terms.extend(PORT.map(|key| format!("span.{key} = nil")));
        } else if is_shared {
            terms.push(format!("span.{port_key} = {port}"));
        }
        if address.role == Role::Refused {
            self.sockets.insert(terms.join(" && "));
            return;
        }
        if (is_shared || has_others) && system.is_empty() {
            terms.extend(DATABASE_SYSTEM.map(|key| format!("span.{key} = nil")));
        } else if is_shared || has_others {
            terms.push(any_of(
                DATABASE_SYSTEM.map(|key| format!("span.{key} = {}", quoted(system))),
            ));
        }
        let conditions = match (has_others, system.is_empty()) {
            (false, _) => &mut self.plain,
            (true, false) => &mut self.databases,
            (true, true) => &mut self.hosts,
        };
        conditions.insert(terms.join(" && "));
    }

    /// Returns the search for all calls, or for the failed ones. With `has_both`, the two services
    /// have an edge for requests and one for messages.
    pub(super) fn search(&self, edge: (&str, &str), has_both: bool, only_failed: bool) -> String {
        let mut searches = self.of_callee(edge, has_both, only_failed);
        searches.extend(self.of_caller(edge.0, if only_failed { FAILED } else { "" }));
        match searches.as_slice() {
            [only] => only.clone(),
            all => Vec::from_iter(all.iter().map(|search| format!("({search})"))).join(" || "),
        }
    }

    /// Returns the searches for the calls that the callee has recorded.
    fn of_callee(&self, edge: (&str, &str), has_both: bool, only_failed: bool) -> Vec<String> {
        let client = service(edge.0);
        let server = service(edge.1);
        let kinds: &[(&str, &str)] = match (self.has_requests, self.has_messages) {
            (true, _) if has_both => &[(" && kind != producer", " && kind != consumer")],
            (_, true) if has_both => &[(" && kind = producer", ""), ("", " && kind = consumer")],
            (false, false) => &[],
            _ => &[("", "")],
        };
        let outcome = if only_failed { FAILED } else { "" };
        let mut searches = Vec::new();
        for (parent, child) in kinds {
            let caller = format!("{client}{parent}");
            let callee = format!("{server}{child}");
            searches.push(format!("{{ {caller} }} > {{ {callee}{outcome} }}"));
            if only_failed {
                // A call has also failed if only its caller has. A client span then has the reason,
                // such as a timeout. A span of another kind may have made several calls.
                searches.push(format!(
                    "{{ {callee} && status != error }} < {{ {caller} && kind = client{FAILED} }}"
                ));
                searches.push(format!("{{ {caller} && kind != client{FAILED} }} > {{ {callee} }}"));
            }
        }
        // The target of a link is in another trace, so a search cannot check its service.
        if self.has_messages {
            searches.push(format!("{{ {server} && link:traceID != \"\"{outcome} }}"));
        }
        searches
    }

    /// Returns the searches for the client spans that no span has answered.
    fn of_caller(&self, client: &str, outcome: &str) -> Vec<String> {
        let own = [&self.plain, &self.databases, &self.hosts, &self.sockets];
        if own.iter().all(|conditions| conditions.is_empty()) {
            return Vec::new();
        }
        let of_kind = |kind: &str, conditions: &BTreeSet<String>, outcome: &str| {
            let peer = (!conditions.is_empty()).then(|| any_of(conditions.iter().cloned()))?;
            Some(format!("{{ {} && kind = {kind} && {peer}{outcome} }}", service(client)))
        };
        let spans = |conditions: &BTreeSet<String>| of_kind("client", conditions, outcome);
        let refused = of_kind("internal", &self.sockets, FAILED).map(|sockets| {
            let keys = [SERVER_ADDRESS, PEER_NAME].into_iter().chain(URL);
            let unnamed = Vec::from_iter(keys.map(|key| format!("span.{key} = nil"))).join(" && ");
            let peer = any_of(own.into_iter().flatten().cloned().chain([unnamed]));
            format!("{{ kind = client }} !> ({{ kind = client{FAILED} && {peer} }} !~ {sockets})")
        });
        let database = client_with(&DATABASE_SYSTEM);
        let inner =
            format!("resource.service.name != {} || kind = server || ({database})", quoted(client));
        let to_databases = spans(&self.databases).map(|it| format!("{{ {inner} }} !<< {it}"));
        let to_hosts = spans(&self.hosts).map(|it| {
            format!("{{ {database} }} !> ({{ {inner} || ({}) }} !<< {it})", client_with(&URL))
        });
        [spans(&self.plain), to_databases, to_hosts, refused].into_iter().flatten().collect()
    }
}
