//! The settings with which several processes work together.

use std::time::Duration;

use serde::{Deserialize, Serialize};
use serde_yaml_ng::Value;
use skein_base::{
    clock::go_duration,
    error::{Error, Result},
};

use super::tls::ClientTlsSection;

/// Each ingester has a log. To find live spans, queries use a list of all logs that is at most this
/// old. A new ingester waits longer before it stores spans, so that each list has its log by then
/// (`cluster.join_wait`, rule W2 of `docs/internals/cluster.md`).
pub const LOGS_AGE_MAX: Duration = Duration::from_secs(10);

/// The largest `cluster.timer_speedup`.
pub const TIMER_SPEEDUP_MAX: u32 = 20;

/// The roles that a process can have.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Roles {
    /// Receives spans and sends them to the ingesters.
    pub distributor: bool,
    /// Keeps live spans and writes them as blocks.
    pub ingester: bool,
    /// Reads blocks for queries.
    pub querier: bool,
    /// Answers the query API.
    pub query_frontend: bool,
    /// Decides which blocks are merged, and deletes old ones.
    pub scheduler: bool,
    /// Merges blocks.
    pub worker: bool,
}

impl Roles {
    const NONE: Self = Self {
        distributor: false,
        ingester: false,
        querier: false,
        query_frontend: false,
        scheduler: false,
        worker: false,
    };
    const ALL: Self = Self {
        distributor: true,
        ingester: true,
        querier: true,
        query_frontend: true,
        scheduler: true,
        worker: true,
    };
}

/// The targets that run a part of the roles. Each works only together with other processes.
const PARTS: [(&str, Roles); 10] = [
    ("distributor", Roles { distributor: true, ..Roles::NONE }),
    ("ingester", Roles { ingester: true, ..Roles::NONE }),
    ("querier", Roles { querier: true, ..Roles::NONE }),
    ("query-frontend", Roles { query_frontend: true, ..Roles::NONE }),
    ("backend-scheduler", Roles { scheduler: true, ..Roles::NONE }),
    ("backend-worker", Roles { worker: true, ..Roles::NONE }),
    ("compactor", Roles { scheduler: true, worker: true, ..Roles::NONE }),
    ("write", Roles { distributor: true, ingester: true, ..Roles::NONE }),
    ("read", Roles { querier: true, query_frontend: true, ..Roles::NONE }),
    ("backend", Roles { scheduler: true, worker: true, ..Roles::NONE }),
];

/// The targets of Tempo for which Skein has no process of its own, with the reason.
const WITHOUT_PROCESS: [(&str, &str); 4] = [
    ("metrics-generator", "metrics are generated from spans during ingestion"),
    ("metrics-generator-no-local-blocks", "metrics are generated from spans during ingestion"),
    ("block-builder", "ingesters write the blocks"),
    ("live-store", "ingesters serve queries for live spans"),
];

/// How a process runs.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Mode {
    /// Everything in one process.
    Single,
    /// The process has these roles and works together with others.
    Cluster(Roles),
}

/// Returns how a process with this target runs. `has_members` is true if the settings name other
/// members. Errors: `Invalid`, with the known targets.
pub fn mode(target: &str, has_members: bool) -> Result<Mode> {
    match target {
        "all" | "all-3.0" => return Ok(Mode::Single),
        "scalable-single-binary" => {
            return Ok(if has_members { Mode::Cluster(Roles::ALL) } else { Mode::Single });
        }
        _ => {}
    }
    if let Some((_, roles)) = PARTS.iter().find(|(name, _)| *name == target) {
        return Ok(Mode::Cluster(*roles));
    }
    if let Some((_, reason)) = WITHOUT_PROCESS.iter().find(|(name, _)| *name == target) {
        return Err(Error::invalid(format!(
            "target: '{target}' needs no process in Skein, as {reason}; remove it from the deployment"
        )));
    }
    let names: Vec<&str> = PARTS.iter().map(|(name, _)| *name).collect();
    Err(Error::invalid(format!(
        "target: unknown target '{target}'; use all, scalable-single-binary, {}",
        names.join(", ")
    )))
}

/// `cluster`: how the processes of a cluster reach each other. Tempo has no such section.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct ClusterSection {
    /// The address on which other processes of the cluster ask this one. Empty means all
    /// interfaces.
    pub listen_address: String,
    /// The port for other processes of the cluster. 0 means a free one.
    pub listen_port: u16,
    /// How long a query waits for the newest spans if the ingester that had them is gone, until
    /// another one serves them. After this time, the query fails.
    #[serde(with = "go_duration")]
    pub live_wait: Duration,
    /// How long a new ingester waits before it stores spans. In this time, all processes that
    /// answer queries learn of its log.
    #[serde(with = "go_duration")]
    pub join_wait: Duration,
    /// Divides `join_wait` and the periods of gossip, WAL discovery and the scheduler's election.
    /// Timeouts stay, because they depend on the speed of the machine. Rule W2 needs the same value
    /// in all processes, so only a cluster on one machine may change it.
    pub timer_speedup: u32,
    /// How this process speaks TLS to others. Tempo's `ingester_client.grpc_client_config` and its
    /// like are read, too. The port of this process uses `server.grpc_tls_config`.
    pub client_tls: ClientTlsSection,
}

impl ClusterSection {
    /// Returns true if no other machine can reach this process.
    pub fn is_on_this_machine(&self) -> bool {
        let address = self.listen_address.parse::<std::net::IpAddr>();
        self.listen_address == "localhost" || address.is_ok_and(|address| address.is_loopback())
    }
}

impl Default for ClusterSection {
    fn default() -> Self {
        Self {
            listen_address: String::new(),
            listen_port: 7947,
            live_wait: Duration::from_secs(30),
            join_wait: Duration::from_secs(15),
            timer_speedup: 1,
            client_tls: ClientTlsSection::default(),
        }
    }
}

/// Reads and writes a duration in Go's notation that need not be set.
pub(crate) mod optional_duration {
    use serde::{Deserialize, Deserializer, Serialize, Serializer};

    use super::{Duration, go_duration};

    #[derive(Serialize, Deserialize)]
    #[serde(transparent)]
    struct GoDuration(#[serde(with = "go_duration")] Duration);

    pub(crate) fn serialize<S: Serializer>(
        duration: &Option<Duration>,
        serializer: S,
    ) -> Result<S::Ok, S::Error> {
        duration.map(GoDuration).serialize(serializer)
    }

    pub(crate) fn deserialize<'de, D: Deserializer<'de>>(
        deserializer: D,
    ) -> Result<Option<Duration>, D::Error> {
        Ok(Option::<GoDuration>::deserialize(deserializer)?.map(|duration| duration.0))
    }
}

/// The keys of `memberlist` that Skein reads. Tempo has many more, for a protocol that Skein does
/// not use.
#[derive(Debug, Clone, PartialEq, Deserialize)]
#[serde(default)]
pub struct Memberlist {
    /// The name of this process. Empty means the name of the host.
    pub node_name: String,
    /// Processes with another label are ignored.
    pub cluster_label: String,
    /// Where to find other members, as `host:port`.
    pub join_members: Vec<String>,
    /// The addresses for gossip. The first one counts; none means all interfaces.
    pub bind_addr: Vec<String>,
    /// The port for gossip, over UDP.
    pub bind_port: u16,
    /// The address under which others reach this process. Empty means the one to which the name of
    /// the host leads.
    pub advertise_addr: String,
    /// The port for gossip under which others reach this process. 0 means `bind_port`.
    pub advertise_port: u16,
}

impl Default for Memberlist {
    fn default() -> Self {
        Self {
            node_name: String::new(),
            cluster_label: String::new(),
            join_members: Vec::new(),
            bind_addr: Vec::new(),
            bind_port: 7946,
            advertise_addr: String::new(),
            advertise_port: 0,
        }
    }
}

impl Memberlist {
    /// Reads the section. Keys that are not used are passed over. Errors: `Invalid`.
    pub fn read(section: &Value) -> Result<Self> {
        if section.is_null() {
            return Ok(Self::default());
        }
        // An empty key has no value in YAML, and means the default.
        let mut section = section.clone();
        crate::yaml::remove_nulls(&mut section);
        // Newer versions of Tempo also take one text with commas, and print the list in this form.
        if let Some(members) = section.get_mut("join_members")
            && let Some(text) = members.as_str()
        {
            let names = text.split(',').map(str::trim).filter(|name| !name.is_empty());
            *members = Value::Sequence(names.map(Value::from).collect());
        }
        crate::keyed::from_value("memberlist", section).map_err(Error::invalid)
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn targets_have_roles() {
        assert_eq!(mode("all", true).unwrap(), Mode::Single);
        assert_eq!(mode("scalable-single-binary", false).unwrap(), Mode::Single);
        assert_eq!(mode("scalable-single-binary", true).unwrap(), Mode::Cluster(Roles::ALL));
        let Mode::Cluster(write) = mode("write", true).unwrap() else { panic!("a single process") };
        assert!(write.distributor && write.ingester && !write.querier && !write.worker);
        let message = |target: &str| mode(target, true).unwrap_err().message().to_owned();
        assert!(message("live-store").contains("ingesters serve queries"));
        assert!(message("queryer").contains("unknown target 'queryer'; use all, "));
    }

    #[test]
    fn the_memberlist_section_of_tempo_is_read() {
        let read = |text: &str| Memberlist::read(&skein_base::yaml::parse(text).unwrap());
        let found = read(
            "{abort_if_cluster_join_fails: false, bind_port: 7950, join_members: [gossip-ring:7946], node_name: }",
        )
        .unwrap();
        assert_eq!((found.bind_port, found.node_name.as_str()), (7950, ""));
        assert_eq!(found.join_members, ["gossip-ring:7946"]);
        assert_eq!(read("").unwrap(), Memberlist::default());
        assert_eq!(read("{join_members: ''}").unwrap(), Memberlist::default());
        assert_eq!(read("{join_members: 'a:1, b'}").unwrap().join_members, ["a:1", "b"]);
        assert!(
            read("{bind_port: x}").unwrap_err().message().starts_with("memberlist.bind_port: ")
        );
    }
}
