//! Finds all instances behind the name of an Alertmanager. Instances share silences, but not alerts,
//! so each must get every alert.

use std::{
    collections::BTreeSet,
    fmt,
    net::IpAddr,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64, Ordering::Relaxed},
    },
    time::Duration,
};

use parking_lot::Mutex;
use skein_base::error::{Error, Result};
use skein_generator::remote_write::endpoint::{Endpoint, Identity};
use url::Url;

use crate::srv::Resolver;

/// The most instances behind one name.
const INSTANCES_MAX: usize = 64;
const INTERVAL_MIN: Duration = Duration::from_secs(1);

/// How the host of a URL is resolved. The prefixes are those of Mimir and Thanos.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Lookup {
    /// No prefix: like `Addresses`, unless a proxy resolves the name.
    Plain,
    /// `dns+`: A and AAAA records.
    Addresses,
    /// `dnssrv+`: SRV records, and the addresses of their hosts.
    Services,
    /// `dnssrvnoa+`: SRV records only.
    ServiceNames,
}

impl Lookup {
    /// Splits the prefix off a URL.
    pub(crate) fn split(text: &str) -> (Self, &str) {
        match text.split_once('+') {
            Some(("dns", url)) => (Self::Addresses, url),
            Some(("dnssrv", url)) => (Self::Services, url),
            Some(("dnssrvnoa", url)) => (Self::ServiceNames, url),
            _ => (Self::Plain, text),
        }
    }
}

/// An entry of `ruler.alertmanager_url`.
#[derive(Debug, Clone)]
pub(crate) struct Address {
    pub(crate) lookup: Lookup,
    pub(crate) url: Url,
}

/// A URL, and the one address of its host to connect to. None leaves the choice to the client.
type Instance = (Url, Option<IpAddr>);

/// One receiver of requests.
pub(crate) struct Target {
    /// Unique in the process.
    pub(crate) number: u64,
    instance: Instance,
    /// The error says why its name could not be resolved.
    endpoint: std::result::Result<Endpoint, String>,
    /// Set if its name has both IPv4 and IPv6 addresses.
    families: Option<Arc<[Family; 2]>>,
}

/// What connections to the IPv4 or the IPv6 addresses of a name have shown.
#[derive(Default)]
struct Family {
    has_connected: AtomicBool,
    is_failing: AtomicBool,
}

impl Target {
    fn new(instance: Instance, endpoint: std::result::Result<Endpoint, String>) -> Self {
        static NEXT_NUMBER: AtomicU64 = AtomicU64::new(0);
        Self { number: NEXT_NUMBER.fetch_add(1, Relaxed), instance, endpoint, families: None }
    }

    /// This blocks while certificates are read. Errors: `Invalid`.
    pub(crate) fn of_url(identity: &Arc<Identity>, url: Url) -> Result<Self> {
        let endpoint = identity.endpoint(url.as_str(), None)?;
        Ok(Self::new((url, None), Ok(endpoint)))
    }

    /// Errors: `Unavailable` if its name could not be resolved.
    pub(crate) fn endpoint(&self) -> Result<&Endpoint> {
        self.endpoint.as_ref().map_err(Error::unavailable)
    }

    /// Notes the outcome of a connection. Returns false if it has failed only because the receiver
    /// does not listen on this IP version, as is common with `localhost`.
    pub(crate) fn is_expected_to_listen(&self, is_connected: bool) -> bool {
        let (Some(families), Some(address)) = (&self.families, self.instance.1) else {
            return true;
        };
        let [own, other] =
            [address.is_ipv6(), address.is_ipv4()].map(|it| &families[usize::from(it)]);
        own.has_connected.fetch_or(is_connected, Relaxed);
        own.is_failing.store(!is_connected, Relaxed);
        own.has_connected.load(Relaxed) || other.is_failing.load(Relaxed)
    }
}

/// Writes only the host, since the rest of a URL may be a secret.
impl fmt::Display for Target {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.instance.0.origin().ascii_serialization())?;
        self.instance.1.iter().try_for_each(|address| write!(f, " at {address}"))
    }
}

/// An Alertmanager with the instances that its name has now.
pub(crate) struct Alertmanager {
    address: Address,
    identity: Arc<Identity>,
    targets: Mutex<Vec<Arc<Target>>>,
    families: Arc<[Family; 2]>,
}

impl Alertmanager {
    /// Resolves nothing yet. This blocks while certificates are read. Errors: `Invalid`.
    pub(crate) fn new(address: Address, identity: Arc<Identity>) -> Result<Self> {
        // The client is made in any case, so that wrong settings stop the start.
        let by_name = Arc::new(Target::of_url(&identity, address.url.clone())?);
        let is_host = matches!(address.lookup, Lookup::Plain | Lookup::Addresses);
        let targets = Mutex::new(Vec::from_iter(is_host.then_some(by_name)));
        Ok(Self { address, identity, targets, families: Arc::default() })
    }

    pub(crate) fn targets(&self) -> Vec<Arc<Target>> {
        self.targets.lock().clone()
    }

    /// Resolves the name at every `interval`. While that fails, the known instances stay. Returns
    /// only if there is nothing to resolve.
    pub(crate) async fn follow(&self, interval: Duration) {
        let Address { lookup, url } = &self.address;
        if url.domain().is_none() && !self.targets().is_empty()
            || *lookup == Lookup::Plain && self.identity.settings().has_proxy()
        {
            return;
        }
        let mut is_failing = false;
        loop {
            let outcome = async { self.replace(self.resolve().await?).await }.await;
            if let (Err(error), false) = (&outcome, is_failing) {
                tracing::warn!(host = url.host_str(), %error, "failed to resolve an Alertmanager; its known addresses stay in use");
                let mut targets = self.targets.lock();
                if targets.is_empty() {
                    // Sending to this target fails, so alerts are not lost in silence.
                    targets
                        .push(Arc::new(Target::new((url.clone(), None), Err(error.to_string()))));
                }
            }
            is_failing = outcome.is_err();
            tokio::time::sleep(interval.max(INTERVAL_MIN)).await;
        }
    }

    async fn resolve(&self) -> Result<BTreeSet<Instance>> {
        let Address { lookup, url } = &self.address;
        if matches!(lookup, Lookup::Plain | Lookup::Addresses) {
            return self.instances_of(url).await;
        }
        let records =
            Resolver::of_system().await?.lookup(url.host_str().unwrap_or_default()).await?;
        let mut instances = BTreeSet::new();
        for (host, port) in records.into_iter().take(INSTANCES_MAX) {
            let mut url = url.clone();
            let wrong =
                |error| Error::unavailable("an SRV record has no valid host").with_source(error);
            url.set_host(Some(&host)).map_err(wrong)?;
            // This fails only for URLs without a host.
            let _ = url.set_port(Some(port));
            // One host that cannot be resolved must not hide the others.
            let resolved =
                if *lookup == Lookup::Services { self.instances_of(&url).await.ok() } else { None };
            instances.extend(resolved.unwrap_or_else(|| [(url, None)].into()));
        }
        Ok(instances)
    }

    async fn instances_of(&self, url: &Url) -> Result<BTreeSet<Instance>> {
        let found = tokio::net::lookup_host((url.host_str().unwrap_or_default(), 0)).await;
        let found = found.map_err(|error| Error::unavailable("DNS lookup").with_source(error))?;
        Ok(self.instances_at(url, found.map(|socket| socket.ip()).collect()))
    }

    fn instances_at(&self, url: &Url, addresses: BTreeSet<IpAddr>) -> BTreeSet<Instance> {
        if addresses.len() <= 1 {
            return [(url.clone(), None)].into();
        }
        let instance = |address: IpAddr| {
            let mut url = url.clone();
            // A proxy learns the address only from the URL.
            let is_in_url =
                self.identity.settings().has_proxy() && url.set_ip_host(address).is_ok();
            (url, (!is_in_url).then_some(address))
        };
        addresses.into_iter().map(instance).collect()
    }

    /// Puts `instances` in force. Those that are known keep their targets and connections.
    async fn replace(&self, instances: BTreeSet<Instance>) -> Result<()> {
        let has = |is_ipv4: bool| {
            instances.iter().any(|it| it.1.is_some_and(|it| it.is_ipv4() == is_ipv4))
        };
        let families = (has(true) && has(false)).then(|| self.families.clone());
        let (known, mut targets) = (self.targets(), Vec::new());
        for instance in instances.into_iter().take(INSTANCES_MAX) {
            if let Some(target) =
                known.iter().find(|it| it.instance == instance && it.endpoint.is_ok())
            {
                targets.push(target.clone());
                continue;
            }
            let (identity, (url, address)) = (self.identity.clone(), instance.clone());
            let made =
                tokio::task::spawn_blocking(move || identity.endpoint(url.as_str(), address));
            let endpoint = made
                .await
                .map_err(|it| Error::internal("creating an HTTP client").with_source(it))??;
            targets.push(Arc::new(Target {
                families: families.clone(),
                ..Target::new(instance, Ok(endpoint))
            }));
        }
        *self.targets.lock() = targets;
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use axum::{Router, extract::Request};
    use reqwest::header::HeaderMap;
    use skein_generator::remote_write::endpoint::ClientSettings;
    use tokio::net::TcpListener;

    use super::*;

    async fn set_addresses(alertmanager: &Alertmanager, addresses: &[&str]) -> Vec<Arc<Target>> {
        let addresses = addresses.iter().map(|it| it.parse().unwrap()).collect();
        let instances = alertmanager.instances_at(&alertmanager.address.url, addresses);
        alertmanager.replace(instances).await.unwrap();
        alertmanager.targets()
    }

    fn alertmanager(port: u16) -> Alertmanager {
        let url = format!("http://localhost:{port}/").parse().unwrap();
        let identity = Identity::new(ClientSettings::default()).unwrap();
        Alertmanager::new(Address { lookup: Lookup::Plain, url }, identity).unwrap()
    }

    #[tokio::test]
    async fn each_address_gets_requests_under_the_name_and_keeps_its_target() {
        let first = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let port = first.local_addr().unwrap().port();
        let second = TcpListener::bind(("127.0.0.2", port)).await.unwrap();
        for (number, listener) in [(1, first), (2, second)] {
            let answer = move |request: Request| {
                std::future::ready(format!("{number} {:?}", request.headers()["host"]))
            };
            tokio::spawn(axum::serve(listener, Router::new().fallback(answer)).into_future());
        }
        let alertmanager = alertmanager(port);
        let targets = set_addresses(&alertmanager, &["127.0.0.2", "127.0.0.1"]).await;
        assert_eq!(targets.len(), 2);
        for (number, target) in (1..).zip(&targets) {
            let sent = target.endpoint().unwrap().post("".into(), HeaderMap::new(), &[]).await;
            let answer = sent.unwrap().unwrap().text().await.unwrap();
            assert_eq!(answer, format!("{number} \"localhost:{port}\""));
        }
        let later = set_addresses(&alertmanager, &["127.0.0.2", "127.0.0.3"]).await;
        assert!(later[0].number == targets[1].number && later[1].number > targets[1].number);
    }

    #[tokio::test]
    async fn an_ip_version_that_never_worked_is_a_failure_only_if_the_other_one_fails_too() {
        let targets = set_addresses(&alertmanager(1), &["127.0.0.1", "::1"]).await;
        let (v4, v6) = (&targets[0], &targets[1]);
        let steps = [(v6, false), (v4, true), (v6, false), (v4, false), (v6, false)];
        let counted =
            steps.map(|(target, is_connected)| target.is_expected_to_listen(is_connected));
        assert_eq!(counted, [false, true, false, true, true]);
    }
}
