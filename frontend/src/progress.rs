//! Sends partial answers of the engine to a client.

use std::sync::Arc;

use futures::future::BoxFuture;
use parking_lot::Mutex;
use skein_base::{memory::Reservation, tenant::TenantId};
use skein_net::tenant::Tenants;
use skein_query::{
    MetricsResult, ScanStats, SearchResult, TagNames, TagValues,
    progress::{Pace, PartialAnswer, Progress},
};
use tokio::sync::mpsc;

use crate::answer_memory::{Measured, memory_of};

/// The channel for partial answers. Each comes with its memory, since a client may be slow to read.
pub(crate) type PartSender<M> = mpsc::Sender<(M, Reservation)>;

/// The progress of a query over one or several tenants.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct ReadSoFar {
    /// The amount of data read so far.
    pub(crate) stats: ScanStats,
    /// The number of row groups that the whole query reads or skips. In a cluster this is an
    /// estimate.
    pub(crate) row_groups: u64,
}

impl ReadSoFar {
    fn plus(self, other: &Self) -> Self {
        Self {
            stats: self.stats.plus(&other.stats),
            row_groups: self.row_groups + other.row_groups,
        }
    }
}

/// An answer of the engine that includes its cost.
pub(crate) trait Found: Default + Send + 'static {
    fn stats(&self) -> ScanStats;
}

macro_rules! found {
    ($($answer:ty),*) => {
        $(impl Found for $answer {
            fn stats(&self) -> ScanStats {
                self.stats
            }
        })*
    };
}

found!(SearchResult, MetricsResult, TagNames, TagValues);

type SendPart<T> = dyn Fn(T, ReadSoFar) -> BoxFuture<'static, ()> + Send + Sync;

/// Sends partial answers to a client. If a request has several tenants, only the progress is sent
/// without results: a result that is certain for one tenant may be displaced by results of another.
pub(crate) struct ClientProgress<T> {
    pace: Pace,
    tenants: Tenants,
    /// The progress of each tenant.
    read: Arc<Mutex<Vec<ReadSoFar>>>,
    send: Arc<SendPart<T>>,
}

impl<T: Found> ClientProgress<T> {
    /// Makes a sender for `client`. `message` converts partial answers to messages. The capacity of
    /// the client's channel limits how many can wait.
    pub(crate) fn new<M: Measured + 'static>(
        pace: Pace,
        tenants: &Tenants,
        client: PartSender<M>,
        memory: Reservation,
        message: impl Fn(T, ReadSoFar) -> M + Send + Sync + 'static,
    ) -> Self {
        let send: Arc<SendPart<T>> = Arc::new(move |found, read| {
            let (client, message) = (client.clone(), message(found, read));
            let part = memory_of(&message, &memory).map(|memory| (message, memory));
            Box::pin(async move {
                // A partial answer without memory is left out: the whole answer has its results.
                if let Ok(part) = part {
                    // Ignore the error: if the client has left, the query is dropped too.
                    drop(client.send(part).await);
                }
            })
        });
        Self {
            pace,
            tenants: tenants.clone(),
            read: Arc::new(Mutex::new(vec![ReadSoFar::default(); tenants.ids().len()])),
            send,
        }
    }

    /// Returns the receiver for partial answers of a query that reads all tenants itself.
    pub(crate) fn of_all_tenants(&self) -> Progress<T> {
        let send = self.send.clone();
        Progress::new(self.pace, move |PartialAnswer { found, row_groups }: PartialAnswer<T>| {
            let stats = found.stats();
            send(found, ReadSoFar { stats, row_groups })
        })
    }

    /// Returns the receiver for partial answers about one of the tenants.
    pub(crate) fn of_tenant(&self, tenant: &TenantId) -> Progress<T> {
        let place = self.tenants.ids().iter().position(|other| other == tenant).unwrap_or_default();
        let (read, send) = (self.read.clone(), self.send.clone());
        Progress::new(self.pace, move |PartialAnswer { found, row_groups }: PartialAnswer<T>| {
            let (sum, alone) = {
                let mut all = read.lock();
                all[place] = ReadSoFar { stats: found.stats(), row_groups };
                (all.iter().fold(ReadSoFar::default(), ReadSoFar::plus), all.len() == 1)
            };
            send(if alone { found } else { T::default() }, sum)
        })
    }
}

/// Returns the receiver for partial answers about a tenant. None if no client wants them.
pub(crate) fn progress_of<T: Found>(
    client: &Option<ClientProgress<T>>,
    tenant: &TenantId,
) -> Option<Progress<T>> {
    client.as_ref().map(|client| client.of_tenant(tenant))
}
