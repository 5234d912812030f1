//! The background requests that test peers and the object store, so that user requests need not.

use std::{collections::HashMap, sync::Arc, time::Duration};

use object_store::ObjectStore;
use skein_base::clock::Stopwatch;
use skein_flight::cluster::live_client::probe;
use skein_ring::health::Problem;
use skein_store::swap;
use skein_wire::peers::Peers;
use tokio::{
    task::JoinSet,
    time::{sleep, timeout},
};

use crate::process::admission::secret_path;

const PEER_PERIOD: Duration = Duration::from_secs(1);
const PEER_TIMEOUT: Duration = Duration::from_secs(2);

const STORE_PERIOD: Duration = Duration::from_secs(3);

/// Leaves time for the client's retries, and for replacing dead connections.
const STORE_TIMEOUT: Duration = Duration::from_secs(4);

/// The store is slow if two reads in a row take this long.
const SLOW_READ: Duration = Duration::from_secs(1);

/// One probing task per peer. Dropping a set ends its task.
#[derive(Default)]
pub(super) struct PeerProbes(HashMap<Arc<str>, JoinSet<()>>);

impl PeerProbes {
    /// From now on, probes `addresses` and no others.
    pub(super) fn keep(&mut self, peers: &Peers, addresses: Vec<Arc<str>>) {
        let mut before = std::mem::take(&mut self.0);
        for address in addresses {
            let start = || JoinSet::from_iter([keep_probing(peers.clone(), address.clone())]);
            self.0.insert(address.clone(), before.remove(&address).unwrap_or_else(start));
        }
    }
}

async fn keep_probing(peers: Peers, address: Arc<str>) {
    loop {
        tokio::join!(
            sleep(PEER_PERIOD),
            peers.probe(&address, |channel| probe(channel, PEER_TIMEOUT))
        );
    }
}

/// Reads a small object again and again, and reports each problem or its absence. Never returns.
pub(super) async fn check_store(store: &dyn ObjectStore, report: impl Fn(Problem, Option<String>)) {
    let (mut took, mut was_slow) = (Duration::ZERO, false);
    loop {
        sleep(STORE_PERIOD.saturating_sub(took)).await;
        let began = Stopwatch::start();
        let failure = match timeout(STORE_TIMEOUT, swap::read(store, &secret_path())).await {
            Ok(read) => read.err().map(|error| error.to_string()),
            Err(_) => Some(format!("no response within {STORE_TIMEOUT:?}")),
        };
        took = began.elapsed();
        let is_slow = failure.is_none() && took >= SLOW_READ;
        report(Problem::Store, failure);
        report(
            Problem::SlowStore,
            (is_slow && was_slow).then(|| format!("a read took {took:.1?}")),
        );
        was_slow = is_slow;
    }
}
