//! Finds the call target of each span. A *dependency* is a target that sends no spans: a database or another host.

use std::collections::{BTreeMap, BTreeSet};

use hashbrown::{HashMap, HashSet};
use skein_base::conventions::{
    MESSAGING_SYSTEM, RPC_SERVICE, TargetForm, peer_keys, split_port, split_url,
};
use skein_traceql::Kind;

use crate::{
    components::Class,
    keys,
    labels::{Label, Labels},
    spans::{AttributeId, Key, Row, Spans, StoredKey, Value},
    statistics::heaviest,
    text::{escaped, quoted},
    visits::{AS_A_RULE, Role, Visits},
    wording,
};

/// The most dependencies of a service that its error messages are compared with.
const DEPENDENCIES_MAX: usize = 64;

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Target<'a> {
    /// `Database`, `Host`, or `Callee` for the address of an instrumented service.
    pub(crate) class: Class,
    pub(crate) name: &'a str,
}

/// Returns the span attributes that name a target, in the order of precedence.
pub(crate) fn naming_keys() -> impl Iterator<Item = (&'static str, TargetForm)> {
    peer_keys().chain(RPC_SERVICE).chain(MESSAGING_SYSTEM.map(|it| (it, TargetForm::Host)))
}

/// Returns the precedence and the form of an attribute that names a target, and the name.
fn named_by(spans: &Spans, id: AttributeId) -> Option<(usize, TargetForm, &str)> {
    let (Key::Span(key), Value::Text(value)) = (spans.key(id), spans.value(id)) else {
        return None;
    };
    let (at, (_, form)) = naming_keys().enumerate().find(|it| it.1.0 == key)?;
    Some((at, form, form.name(value)?))
}

/// The attributes that may name a target.
struct Naming<'a> {
    spans: &'a Spans,
    /// Per attribute: the precedence and the form of its key.
    keys: Vec<Option<(u8, TargetForm)>>,
}

impl<'a> Naming<'a> {
    fn new(spans: &'a Spans) -> Self {
        let mut known: HashMap<StoredKey, (u8, TargetForm)> = HashMap::new();
        for (at, (name, form)) in (0_u8..).zip(naming_keys()) {
            if let Some(name) = spans.find_text(name) {
                known.entry(StoredKey::Span(name)).or_insert((at, form));
            }
        }
        let key = |id: u32| known.get(&spans.stored_key(AttributeId(id))).copied();
        Self { spans, keys: (0..spans.attribute_count()).map(key).collect() }
    }

    /// Returns the target that a span names. A URL is parsed only if no earlier key has a name.
    /// `found` is working memory.
    fn target_of(
        &self,
        row: &Row,
        found: &mut Vec<(u8, TargetForm, AttributeId)>,
    ) -> Option<&'a str> {
        let spans = self.spans;
        let ids = spans.attributes_of(row).iter();
        found.clear();
        found.extend(ids.filter_map(|&id| self.keys[id.0 as usize].map(|it| (it.0, it.1, id))));
        found.sort_unstable_by_key(|it| it.0);
        found.chunk_by(|a, b| a.0 == b.0).find_map(|same| {
            let names = same.iter().filter_map(|&(_, form, id)| match spans.value(id) {
                Value::Text(value) => form.name(value),
                _ => None,
            });
            names.min()
        })
    }
}

/// Some drivers record only the socket. That of an HTTP call may lead to a proxy.
fn port_label(labels: &Labels<'_>, row: &Row) -> Label {
    let has_only_socket = matches!(row.kind, Kind::Client | Kind::Producer)
        && [Label::Port, Label::Url].iter().all(|&it| labels.attribute(row, it).is_none());
    if has_only_socket { Label::SocketPort } else { Label::Port }
}

fn port(labels: &Labels<'_>, row: &Row) -> Option<u16> {
    let of_url = || split_port(split_url(labels.text(row, Label::Url)?).0).1;
    labels.number(row, port_label(labels, row)).and_then(|it| it.try_into().ok()).or_else(of_url)
}

/// Sets the address of each outgoing call. Libraries disagree on whether it includes the port, so it
/// has one only if the host is called on several.
pub(crate) fn set_addresses(spans: &mut Spans) {
    let labels = Labels::new(spans);
    let naming = Naming::new(spans);
    let mut found = Vec::new();
    let mut hosts: HashMap<&str, BTreeMap<Option<u16>, Vec<usize>>> = HashMap::new();
    for (at, row) in spans.rows.iter().enumerate() {
        if !matches!(row.kind, Kind::Server | Kind::Consumer)
            && let Some(name) = naming.target_of(row, &mut found)
        {
            let (host, own) = split_port(name);
            let port = own.or_else(|| port(&labels, row)).filter(|it| !matches!(it, 80 | 443));
            hosts.entry(host).or_default().entry(port).or_default().push(at);
        }
    }
    let mut addresses = Vec::new();
    for (host, ports) in hosts {
        let has_several = ports.keys().flatten().count() > 1;
        addresses.extend(ports.into_iter().map(|(port, rows)| match port {
            Some(port) if has_several => (format!("{host}:{port}"), rows),
            _ => (host.to_owned(), rows),
        }));
    }
    for (address, rows) in addresses {
        let number = spans.number(&address);
        rows.into_iter().for_each(|at| spans.rows[at].address = Some(number));
    }
}

/// Returns the target of each span that is not known as a call to another service. A failed span
/// that is not a call gets the dependency named in its error: many drivers connect without a span.
pub(crate) fn find<'a>(visits: &Visits<'a>) -> Vec<Option<Target<'a>>> {
    let (forest, services) = (visits.forest, services_by_address(visits));
    let of_call = |node: usize| {
        let name = visits.address(node).filter(|_| visits.roles[node] == Role::Work)?;
        if visits
            .label(node, Label::DatabaseSystem)
            .or_else(|| visits.label(node, Label::Statement))
            .is_some()
        {
            return Some(Target { class: Class::Database, name });
        }
        let target = match services.get(name) {
            Some(&name) => Target { class: Class::Callee, name },
            None => Target { class: Class::Host, name },
        };
        let row = forest.nodes[node].row;
        // Ruby's HTTP clients start their client span only once they are connected.
        let is_refused = row.failed && forest.name(node).eq_ignore_ascii_case("connect");
        (is_refused || matches!(row.kind, Kind::Client | Kind::Producer)).then_some(target)
    };
    let mut targets: Vec<_> = (0..forest.nodes.len()).map(of_call).collect();

    let mut known = Known {
        visits,
        calls: BTreeMap::new(),
        by_name: BTreeMap::new(),
        services: (forest.services.iter().copied())
            .chain(services.keys().map(|&it| split_port(it).0))
            .collect(),
    };
    let mut seen = HashSet::new();
    for (node, target) in targets.iter().enumerate() {
        if let Some(target) = target.filter(|it| it.class != Class::Callee)
            && seen.insert((forest.service_number(node), forest.addresses[node], target.class))
        {
            known.calls.entry(forest.service(node)).or_default().entry(target).or_insert(node);
            known.by_name.entry(target.name).or_insert(target);
        }
    }
    let mut cache = HashMap::new();
    for (node, target) in targets.iter_mut().enumerate() {
        if target.is_none() && visits.origins[node] && visits.roles[node] == Role::Work {
            let messages = visits.labels.texts(forest.nodes[node].row, Label::Reason);
            *target = *cache.entry((forest.service(node), messages)).or_insert_with_key(|key| {
                key.1.iter().find_map(|&message| known.named_in(message, key.0))
            });
        }
    }
    targets
}

/// Returns the addresses at which one instrumented service answers as a rule.
fn services_by_address<'a>(visits: &Visits<'a>) -> HashMap<&'a str, &'a str> {
    let forest = visits.forest;
    let mut answers: HashMap<u32, Vec<Option<usize>>> = HashMap::new();
    for (node, span) in forest.nodes.iter().enumerate() {
        let child = forest.children(node).next();
        if span.kind == Kind::Client
            && child.map_or(!span.failed, |it| forest.nodes[it].kind == Kind::Server)
            && visits.roles[node] != Role::Unanswered
            && let Some(address) = forest.addresses[node]
        {
            let service = child.map(|it| forest.service_number(it));
            answers.entry(address).or_default().push(service);
        }
    }
    let usual = answers.into_iter().filter_map(|(address, services)| {
        let (service, share) = heaviest(services.into_iter().map(|it| (it, 1.0)))?;
        let service = service.filter(|_| share >= AS_A_RULE)?;
        Some((forest.spans.text(address), forest.services[service]))
    });
    usual.collect()
}

/// The names that an error message may mention.
struct Known<'v, 'a> {
    visits: &'v Visits<'a>,
    /// Per service: one call to each of its dependencies.
    calls: BTreeMap<&'a str, BTreeMap<Target<'a>, usize>>,
    by_name: BTreeMap<&'a str, Target<'a>>,
    /// The names and the hosts of instrumented services.
    services: BTreeSet<&'a str>,
}

impl<'a> Known<'_, 'a> {
    /// Returns the dependency that an error of a service names by its host, its port or its driver.
    fn named_in(&self, message: &'a str, service: &str) -> Option<Target<'a>> {
        let (visits, words) = (self.visits, wording::addresses(message));
        // A host without a domain or a port may also be an ordinary word: "cache is empty".
        let by_host = words.clone().filter(|it| it.contains(['.', ':'])).find_map(|word| {
            self.by_name.get(word).or_else(|| self.by_name.get(split_port(word).0)).copied()
        });
        let only = |fits: &dyn Fn(usize) -> bool| {
            let own = self.calls.get(service)?.iter().take(DEPENDENCIES_MAX);
            let mut fitting = own.filter(|it| fits(*it.1)).map(|it| *it.0);
            fitting.next().filter(|_| fitting.next().is_none())
        };
        let ports: Vec<u16> = (words.clone().zip(words.skip(1)))
            .filter_map(
                |(before, it)| if before == "port" { it.parse().ok() } else { split_port(it).1 },
            )
            .filter(|it| !matches!(it, 80 | 443))
            .collect();
        let has_port = |call: usize| {
            port(&visits.labels, visits.forest.nodes[call].row)
                .is_some_and(|it| ports.contains(&it))
        };
        let has_driver = |call: usize| {
            let system = system(visits, call);
            system.is_some_and(|it| wording::is_from_driver(message, it))
        };
        by_host.or_else(|| only(&has_port)).or_else(|| only(&has_driver)).or_else(|| {
            let name = wording::unreachable_host(message)?;
            let is_service =
                self.services.contains(name) || self.services.contains(name.split('.').next()?);
            let unknown = Target { class: Class::Host, name };
            (!is_service).then(|| self.by_name.get(name).copied().unwrap_or(unknown))
        })
    }
}

/// Returns the database or messaging system of a call.
pub(crate) fn system<'a>(visits: &Visits<'a>, call: usize) -> Option<&'a str> {
    visits.label(call, Label::DatabaseSystem).or_else(|| visits.label(call, Label::MessagingSystem))
}

/// Returns whether two calls may go to one database or broker that their drivers name in different
/// ways: by its host, its IP address, the database's name, or only its system.
pub(crate) fn may_be_aliases(visits: &Visits<'_>, calls: [usize; 2]) -> bool {
    let [one, other] = calls.map(|call| {
        let (host, system) = (split_port(visits.address(call)?).0, system(visits, call)?);
        let is_name = visits.label(call, Label::DatabaseName) == Some(host);
        let form = [host == system, is_name, host.parse::<std::net::IpAddr>().is_ok()];
        Some((system, form, port(&visits.labels, visits.forest.nodes[call].row)))
    });
    let names = calls.map(|it| visits.label(it, Label::DatabaseName));
    names[0].zip(names[1]).is_none_or(|it| it.0 == it.1)
        && one.zip(other).is_some_and(|(one, other)| {
            one.0 == other.0 && one.1 != other.1 && one.2.zip(other.2).is_none_or(|it| it.0 == it.1)
        })
}

/// Returns what a call asks of its target: a database statement, or an HTTP method and path.
pub(crate) fn statement(visits: &Visits<'_>, node: usize) -> Option<String> {
    let label = |label: Label| visits.label(node, label);
    visits.address(node)?;
    if let Some(text) = label(Label::Statement).or_else(|| label(Label::DatabaseOperation)) {
        let shape =
            wording::statement_shape(text, label(Label::DatabaseSystem).unwrap_or_default());
        // MongoDB's commands have the collection as a value, if at all.
        let collection = label(Label::Collection).map(wording::without_literals);
        return Some(match collection.filter(|it| !shape.contains(it.as_str())) {
            Some(collection) => format!("{collection}: {shape}"),
            None => shape,
        });
    }
    let path = split_url(label(Label::Path).or_else(|| label(Label::Url))?).1;
    let request = format!("{} {path}", label(Label::Method).unwrap_or_default());
    Some(wording::without_literals(&request)).filter(|it| !it.is_empty())
}

/// Returns the TraceQL condition for the calls that name their target as this one does.
pub(crate) fn condition(visits: &Visits<'_>, node: usize) -> Option<String> {
    let (spans, row) = (visits.forest.spans, visits.forest.nodes[node].row);
    let found = spans.attributes_of(row).iter().filter_map(|&id| Some((named_by(spans, id)?, id)));
    let ((_, form, name), id) = found.min_by_key(|it| (it.0.0, it.0.2))?;
    let (field, address) = (keys::field(spans.key(id)), visits.address(node)?);
    if form == TargetForm::Url {
        let pattern = format!("[^/]*//([^/]*@)?{}([/?#].*)?", escaped(name));
        return Some(format!("{field} =~ {}", quoted(&pattern)));
    }
    let mut condition = if form == TargetForm::RpcMethod {
        format!("{field} =~ {}", quoted(&format!("{}/[^/]*", escaped(name))))
    } else {
        format!("{field} = {}", quoted(name))
    };
    if address.len() > name.len()
        && let Some(id) = visits.labels.attribute(row, port_label(&visits.labels, row))
        && let Value::Int(port) = spans.value(id)
    {
        condition = format!("({condition} && {} = {port})", keys::field(spans.key(id)));
    }
    Some(condition)
}
