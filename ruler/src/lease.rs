//! The lease and the saved state of each tenant. Both are one object in the store,
//! `@cluster/rules/<tenant>`: JSON, compressed with zstd.
//!
//! The object is only changed with a condition, after its holder was read. So a process that has
//! lost the lease cannot overwrite the state of its successor. Saving the state renews the lease.
//! Between two saves, the holder's [heartbeat](crate::heartbeat) extends it.

use std::{
    pin::pin,
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering::Relaxed},
    },
    time::Duration,
};

use futures::TryStreamExt;
use object_store::{ObjectStore, ObjectStoreExt, UpdateVersion, path::Path};
use serde::{Deserialize, Serialize, de::DeserializeOwned};
use skein_base::{
    clock::Clock,
    determinism::random_uuid,
    error::{Error, ErrorKind, Result},
    tenant::TenantId,
};
use skein_store::{
    checksum, corruption,
    swap::{self, ConditionalWriter, Swap},
};
use tokio::{sync::Semaphore, time::timeout};

use crate::{
    roster::Roster,
    state::{Listing, TenantState},
    time,
};

/// A tenant's alerts are not sent while it waits for the store, so this must be well below the
/// period of sending.
const STORE_TIMEOUT: Duration = Duration::from_secs(20);

/// The most tenants that read or write their leases at the same time. After a start or a failover all
/// of them want to, and thousands of concurrent requests would time out together.
const CONCURRENT_MAX: usize = 32;

/// Says which process evaluates a tenant's rules, and until when.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
struct Lease {
    /// The name of the holder, which a restart does not change. Empty for a single process.
    name: String,
    /// The id of the holder, which is new after each start.
    run: String,
    until: u32,
    /// Makes each written text unique, as [`swap`] needs it.
    write: String,
}

#[derive(Serialize, Deserialize)]
struct Saved<S> {
    lease: Lease,
    state: S,
}

/// The beginning of [`Saved`]. Reading only this allocates nothing for the state.
#[derive(Deserialize)]
struct OnlyLease {
    lease: Lease,
}

/// The result of an attempt to get a lease.
#[derive(Debug)]
pub(crate) enum Taking {
    /// This process is the holder until this time, and goes on from this state.
    Taken(TenantState, u32),
    /// Another process is the holder. Try again at this time.
    Held(u32),
    /// Nothing is saved for the tenant, and this process has no rules for it.
    Needless,
}

/// How much a process wants a lease.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Claim {
    /// True if the process has rule files for the tenant.
    pub(crate) has_files: bool,
    /// True if it has not been the holder or seen another holder since its start.
    pub(crate) is_first: bool,
}

/// The leases and states of all tenants.
pub(crate) struct Leases {
    store: Arc<dyn ObjectStore>,
    /// The folder in which the processes of a cluster share objects.
    shared_folder: Path,
    clock: Arc<dyn Clock>,
    name: String,
    run: String,
    /// The duration of a lease.
    pub(crate) seconds: u32,
    writer: ConditionalWriter,
    turns: Semaphore,
    /// The number of turns that have ended without an error.
    successes: AtomicUsize,
    pub(crate) roster: Roster,
}

impl Leases {
    /// `name` is that of this process in its cluster, or None for a single process.
    pub(crate) fn new(
        store: Arc<dyn ObjectStore>,
        shared_folder: Path,
        clock: Arc<dyn Clock>,
        name: Option<String>,
        seconds: u32,
    ) -> Self {
        // A cluster has checked its store at the start.
        let writer = ConditionalWriter::new(shared_folder.clone()).checked_if(name.is_some());
        let (name, run) = (name.unwrap_or_default(), random_uuid().to_string());
        let (folder, process) = (shared_folder.clone().join("rules"), (name.clone(), run.clone()));
        let roster = Roster::new(store.clone(), folder, clock.clone(), process, seconds);
        let (turns, successes) = (Semaphore::new(CONCURRENT_MAX), AtomicUsize::new(0));
        Self { store, shared_folder, clock, name, run, seconds, writer, turns, successes, roster }
    }

    /// Runs `work` when fewer than [`CONCURRENT_MAX`] others are running. It waits as long as the store
    /// answers these. Errors: those of `work`, and `Unavailable` if the store hangs.
    async fn in_turn<T>(&self, work: impl Future<Output = Result<T>>) -> Result<T> {
        let mut waiting = pin!(self.turns.acquire());
        let _turn = loop {
            let before = self.successes.load(Relaxed);
            match timeout(STORE_TIMEOUT, &mut waiting).await {
                Ok(turn) => break turn,
                Err(_) if self.successes.load(Relaxed) == before => return Err(timed_out()),
                Err(_) => {}
            }
        };
        work.await.inspect(|_| _ = self.successes.fetch_add(1, Relaxed))
    }

    /// Returns true in a single process, which has nobody to take over from it.
    pub(crate) fn is_alone(&self) -> bool {
        self.name.is_empty()
    }

    fn folder(&self) -> Path {
        self.shared_folder.clone().join("rules")
    }

    fn path(&self, tenant: &TenantId) -> Result<Path> {
        // `Path::join` would escape some characters of tenants.
        Path::parse(format!("{}/{tenant}", self.folder()))
            .map_err(|error| Error::internal("building the rule state path").with_source(error))
    }

    /// Returns the tenants that have a saved state. Cost: one request per 1,000 tenants.
    pub(crate) async fn tenants(&self) -> Result<Vec<TenantId>> {
        let list =
            async { Ok(self.store.list(Some(&self.folder())).try_collect::<Vec<_>>().await?) };
        let objects = in_time(list).await?;
        Ok(objects.iter().filter_map(|it| TenantId::parse(it.location.filename()?).ok()).collect())
    }

    /// Returns the rules of a tenant as their holder has last written them. Cost: one request, if the
    /// heartbeats are known.
    pub(crate) async fn listing(&self, tenant: &TenantId) -> Result<Listing> {
        let path = self.path(tenant)?;
        let Some(object) = in_time(swap::read(&*self.store, &path)).await? else {
            return Ok(Listing::default());
        };
        let Saved { lease, mut state } = decode::<Saved<TenantState>>(&path, &object.bytes)?;
        let since = time::now(&*self.clock).saturating_sub(self.roster.interval());
        if let Ok(peers) = self.roster.peers_since(since).await
            && let Some((_, progress)) = peers.extension(&lease.run, tenant, lease.until)
        {
            progress.apply(&mut state.listing);
        }
        Ok(state.listing)
    }

    /// Takes the lease if it is free. Cost: one request, and one more if it is free. Errors: those
    /// of the store. A single process takes the lease even if it cannot write.
    pub(crate) async fn take(&self, tenant: &TenantId, claim: Claim) -> Result<Taking> {
        self.in_turn(self.take_now(tenant, claim)).await
    }

    async fn take_now(&self, tenant: &TenantId, claim: Claim) -> Result<Taking> {
        let (path, now) = (self.path(tenant)?, time::now(&*self.clock));
        let object = match in_time(swap::read(&*self.store, &path)).await {
            Err(error) if error.kind() == ErrorKind::StoreDenied && self.is_alone() => None,
            object => object?,
        };
        let mut state = TenantState::default();
        if let Some(object) = &object {
            let mut peers = self.roster.peers();
            if let Ok(OnlyLease { lease }) = decode(&path, &object.bytes) {
                // A process without files would end all alerts. So those with files go first.
                let mut free_at = lease.until + if claim.has_files { 0 } else { self.seconds };
                let is_own = lease.run == self.run || claim.is_first && lease.name == self.name;
                if now >= free_at || is_own {
                    peers = match self.roster.peers_since(now).await {
                        Err(_) if self.is_alone() => peers,
                        read => read?,
                    };
                    let extension = peers.extension(&lease.run, tenant, lease.until);
                    free_at += extension.map_or(0, |(until, _)| until.saturating_sub(lease.until));
                }
                if now < free_at && !is_own {
                    return Ok(Taking::Held(free_at));
                }
            }
            match decode::<Saved<TenantState>>(&path, &object.bytes) {
                Ok(Saved { lease, state: saved }) => {
                    state = saved;
                    if let Some((_, progress)) = peers.extension(&lease.run, tenant, lease.until) {
                        progress.apply(&mut state.listing);
                    }
                }
                Err(error) => {
                    tracing::error!(%tenant, %error, "failed to load the saved rule state; all alerts are reset")
                }
            }
        } else if !claim.has_files {
            return Ok(Taking::Needless);
        }
        let until = now + self.seconds;
        match in_time(self.write(&path, &state, until, object.map(|it| it.version))).await {
            Ok(Swap::Done) => Ok(Taking::Taken(state, until)),
            Ok(Swap::Lost) => Ok(Taking::Held(until)),
            // The next attempt to save reports the error.
            Err(_) if self.is_alone() => Ok(Taking::Taken(state, now)),
            Err(error) => Err(error),
        }
    }

    /// Saves the state, with a lease that ends `seconds` after its turn has come. Returns this end, or None
    /// if another process holds the lease. Cost: two requests. Errors: those of the store.
    pub(crate) async fn save(
        &self,
        tenant: &TenantId,
        state: &TenantState,
        seconds: u32,
    ) -> Result<Option<u32>> {
        let path = self.path(tenant)?;
        let save = async {
            let until = time::now(&*self.clock) + seconds;
            // The version is read each time. After a write without an answer, nobody knows it.
            let object = swap::read(&*self.store, &path).await?;
            if object.as_ref().is_some_and(|object| self.is_of_other(&path, &object.bytes)) {
                return Ok(None);
            }
            let swap = self.write(&path, state, until, object.map(|it| it.version)).await?;
            Ok((swap == Swap::Done).then_some(until))
        };
        self.in_turn(in_time(save)).await
    }

    /// Removes the object of a tenant that has neither rules nor messages.
    pub(crate) async fn remove(&self, tenant: &TenantId) -> Result<()> {
        let path = self.path(tenant)?;
        let remove = async {
            match swap::read(&*self.store, &path).await? {
                Some(object) if !self.is_of_other(&path, &object.bytes) => {
                    Ok(self.store.delete(&path).await?)
                }
                _ => Ok(()),
            }
        };
        self.in_turn(in_time(remove)).await
    }

    fn is_of_other(&self, path: &Path, bytes: &[u8]) -> bool {
        let Ok(OnlyLease { lease }) = decode(path, bytes) else { return false };
        // A single process may have begun without a write, so an ended lease does not stop it.
        let has_ended = lease.until <= time::now(&*self.clock);
        lease.run != self.run && !(self.is_alone() && has_ended)
    }

    async fn write(
        &self,
        path: &Path,
        state: &TenantState,
        until: u32,
        seen: Option<UpdateVersion>,
    ) -> Result<Swap> {
        let write = random_uuid().to_string();
        let lease = Lease { name: self.name.clone(), run: self.run.clone(), until, write };
        let bytes = encode(&Saved { lease, state })?;
        self.writer.write(&*self.store, path, bytes.into(), seen.as_ref()).await
    }
}

pub(crate) async fn in_time<T>(work: impl Future<Output = Result<T>>) -> Result<T> {
    timeout(STORE_TIMEOUT, work).await.unwrap_or_else(|_| Err(timed_out()))
}

fn timed_out() -> Error {
    Error::unavailable("the object store request timed out")
}

pub(crate) fn encode(saved: &impl Serialize) -> Result<Vec<u8>> {
    let failed = || Error::internal("encoding rule state");
    let json = checksum::to_json(saved)?;
    zstd::encode_all(&*json, 1).map_err(|error| failed().with_source(error))
}

pub(crate) fn decode<T: DeserializeOwned>(path: &Path, bytes: &[u8]) -> Result<T> {
    let json = zstd::decode_all(bytes).map_err(|error| corruption::found(path, error))?;
    checksum::from_json(path, &json)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use object_store::memory::InMemory;
    use skein_base::clock::TestClock;
    use skein_testkit::faults::FaultyStore;

    use super::*;
    use crate::{doubles::rule, evaluation::RuleState};

    const FIRST: Claim = Claim { has_files: true, is_first: true };
    const LATER: Claim = Claim { has_files: true, is_first: false };

    struct Cluster {
        store: Arc<dyn ObjectStore>,
        clock: Arc<TestClock>,
    }

    impl Cluster {
        fn new() -> Self {
            Self { store: Arc::new(InMemory::new()), clock: Arc::default() }
        }

        fn start(&self, name: Option<&str>) -> Leases {
            let (store, name) = (self.store.clone(), name.map(str::to_owned));
            Leases::new(store, "@cluster".into(), self.clock.clone(), name, 120)
        }

        fn set_time(&self, seconds: u64) {
            self.clock.set(seconds * 1_000_000_000);
        }
    }

    fn tenant() -> TenantId {
        TenantId::parse("it's*(1)").unwrap()
    }

    #[tokio::test(start_paused = true)]
    async fn many_tenants_take_turns_and_give_up_if_the_store_hangs() {
        for hangs in [false, true] {
            let store = Arc::new(FaultyStore::new(Arc::new(InMemory::new())));
            let leases = Cluster { store: store.clone(), clock: Arc::default() }.start(Some("a"));
            let tenants: Vec<TenantId> = (0..10 * CONCURRENT_MAX)
                .map(|it| TenantId::parse(&format!("t{it}")).unwrap())
                .collect();
            store.hold(|_, _| true);
            let taking = futures::future::join_all(tenants.iter().map(|it| leases.take(it, FIRST)));
            let watching = async {
                tokio::time::sleep(STORE_TIMEOUT / 2).await;
                assert_eq!(store.waiting(), CONCURRENT_MAX);
                if !hangs {
                    store.release();
                }
            };
            let began = tokio::time::Instant::now();
            let (results, ()) = tokio::join!(taking, watching);
            assert!(results.iter().all(|it| it.is_err() == hangs));
            assert!(began.elapsed() <= 3 * STORE_TIMEOUT, "{:?}", began.elapsed());
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_long_queue_does_not_time_out_while_it_moves() {
        let leases = Cluster::new().start(Some("a"));
        let slow = || async {
            tokio::time::sleep(STORE_TIMEOUT / 2).await;
            Ok::<_, Error>(())
        };
        let all = (0..10 * CONCURRENT_MAX).map(|_| leases.in_turn(slow()));
        assert_eq!(futures::future::try_join_all(all).await.unwrap().len(), 10 * CONCURRENT_MAX);
    }

    #[tokio::test]
    async fn the_wait_for_a_turn_does_not_shorten_the_lease() {
        let (cluster, tenant, state) = (Cluster::new(), tenant(), one_rule());
        let leases = cluster.start(Some("a"));
        let all_turns = leases.turns.acquire_many(CONCURRENT_MAX as u32).await.unwrap();
        let mut saving = pin!(leases.save(&tenant, &state, 120));
        assert!(futures::poll!(&mut saving).is_pending());
        cluster.set_time(500);
        drop(all_turns);
        assert_eq!(saving.await.unwrap(), Some(620));
    }

    fn one_rule() -> TenantState {
        let mut state = TenantState::default();
        state.listing.rules.push(Arc::new(RuleState::new(rule("alert: A, changes: {}"))));
        state
    }

    /// Returns the number of rules that the process has taken over, or None without the lease.
    async fn take(leases: &Leases, claim: Claim) -> Option<usize> {
        match leases.take(&tenant(), claim).await.unwrap() {
            Taking::Taken(state, _) => Some(state.listing.rules.len()),
            Taking::Held(_) | Taking::Needless => None,
        }
    }

    #[tokio::test]
    async fn the_lease_passes_on_when_it_ends_and_the_old_holder_cannot_write() {
        let cluster = Cluster::new();
        let (a, b) = (cluster.start(Some("a")), cluster.start(Some("b")));
        assert_eq!(take(&a, FIRST).await, Some(0));
        assert_eq!(a.save(&tenant(), &one_rule(), 200).await.unwrap(), Some(200));
        assert_eq!(b.listing(&tenant()).await.unwrap().rules.len(), 1);
        assert_eq!(b.tenants().await.unwrap(), [tenant()]);
        cluster.set_time(199);
        assert_eq!(take(&b, FIRST).await, None);
        cluster.set_time(200);
        assert_eq!(take(&b, LATER).await, Some(1));
        assert_eq!(a.save(&tenant(), &TenantState::default(), 900).await.unwrap(), None);
        a.remove(&tenant()).await.unwrap();
        assert_eq!(a.listing(&tenant()).await.unwrap().rules.len(), 1);
        b.remove(&tenant()).await.unwrap();
        assert_eq!(b.tenants().await.unwrap(), []);
    }

    #[tokio::test]
    async fn a_restarted_process_takes_its_lease_at_once_but_namesakes_do_not_fight() {
        for name in [None, Some("a")] {
            let cluster = Cluster::new();
            let (old, new) = (cluster.start(name), cluster.start(name));
            assert_eq!(old.save(&tenant(), &one_rule(), 120).await.unwrap(), Some(120));
            assert_eq!(take(&new, FIRST).await, Some(1));
            assert_eq!(old.save(&tenant(), &one_rule(), 120).await.unwrap(), None);
            assert_eq!(take(&old, LATER).await, None);
        }
    }

    #[tokio::test]
    async fn a_process_without_files_lets_the_others_go_first() {
        let cluster = Cluster::new();
        let (a, b) = (cluster.start(Some("a")), cluster.start(Some("b")));
        let without_files = Claim { has_files: false, is_first: true };
        assert!(matches!(b.take(&tenant(), without_files).await.unwrap(), Taking::Needless));
        a.save(&tenant(), &one_rule(), 100).await.unwrap();
        cluster.set_time(219);
        assert_eq!(take(&b, without_files).await, None);
        cluster.set_time(220);
        assert_eq!(take(&b, without_files).await, Some(1));
    }

    #[tokio::test]
    async fn a_corrupt_state_is_replaced() {
        let cluster = Cluster::new();
        let a = cluster.start(Some("a"));
        cluster.store.put(&a.path(&tenant()).unwrap(), "junk".into()).await.unwrap();
        assert_eq!(a.listing(&tenant()).await.unwrap_err().kind(), ErrorKind::Data);
        assert_eq!(take(&a, LATER).await, Some(0));
        assert!(a.listing(&tenant()).await.is_ok());
    }
}
