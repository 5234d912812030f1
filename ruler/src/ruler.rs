//! The ruler of a process: it reads the files again and again, and has a task per tenant.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use object_store::{ObjectStore, path::Path};
use parking_lot::Mutex;
use prometheus::Registry;
use skein_base::{
    clock::Clock,
    error::{Error, Result},
    tenant::TenantId,
};
use tokio::{
    sync::{Semaphore, watch},
    task::JoinHandle,
};

use crate::{
    directory::{Directory, Folder, RuleFiles},
    evaluation::Evaluator,
    lease::Leases,
    links::Links,
    metrics::Metrics,
    queries::{Queries, Recorder},
    receivers::Receivers,
    settings::RulerSettings,
    state::Listing,
    tenant::{Shown, Tenant},
    time,
};

/// A change counts when the files are still the same after this time. A file that is being written
/// is empty for a moment, and its alerts would end.
const SETTLING: Duration = Duration::from_millis(250);
/// How often the store is searched for the states of tenants whose files were removed.
const CLEANING_INTERVAL: u32 = 600;
/// The most states that the API reads from the store at the same time.
const READS_MAX: usize = 8;

/// The parts from which a [`Ruler`] is made.
pub struct RulerParts {
    /// The section `ruler`, with a value for `external_url`.
    pub settings: RulerSettings,
    /// Whether each tenant has a folder of its own.
    pub multitenancy_enabled: bool,
    /// The name of this process in its cluster, which is not empty. None for a single process.
    pub member_name: Option<String>,
    /// Runs the queries.
    pub queries: Arc<dyn Queries>,
    /// The seconds by which `queries` may lag behind the arriving spans. Each evaluation begins
    /// this much after its time.
    pub lag: u32,
    /// Sends the recorded samples.
    pub recorder: Arc<dyn Recorder>,
    /// Keeps the leases and states.
    pub store: Arc<dyn ObjectStore>,
    /// The folder of the store that no process takes for a tenant.
    pub shared_folder: Path,
    /// The wall clock.
    pub clock: Arc<dyn Clock>,
    /// The registry for metrics.
    pub registry: Registry,
}

/// The parts that all tenants use.
pub(crate) struct Shared {
    pub(crate) clock: Arc<dyn Clock>,
    pub(crate) started_at: u32,
    pub(crate) lag: u32,
    queries: Arc<dyn Queries>,
    pub(crate) recorder: Arc<dyn Recorder>,
    pub(crate) receivers: Receivers,
    pub(crate) leases: Leases,
    pub(crate) links: Links,
    pub(crate) metrics: Metrics,
    /// The queue of evaluations, with `queries_max` permits.
    pub(crate) turns: Arc<Semaphore>,
    pub(crate) queries_max: usize,
}

impl Shared {
    pub(crate) fn now(&self) -> u32 {
        time::now(&*self.clock)
    }

    pub(crate) fn evaluator(&self, tenant: &TenantId) -> Evaluator {
        Evaluator {
            queries: self.queries.clone(),
            tenant: tenant.clone(),
            links: self.links.clone(),
        }
    }
}

/// Evaluates the rules of all tenants whose leases it gets.
pub struct Ruler {
    shared: Arc<Shared>,
    settings: RulerSettings,
    multitenancy_enabled: bool,
    shown: Mutex<BTreeMap<TenantId, Shown>>,
    reads: Semaphore,
}

/// A running task of a tenant.
struct Running {
    /// The bytes from which `files` were parsed.
    folder: Folder<Vec<u8>>,
    files: watch::Sender<Arc<RuleFiles>>,
    task: JoinHandle<()>,
}

impl Ruler {
    /// Makes a ruler that does nothing yet. This blocks while certificates are read. Errors:
    /// `Invalid` for wrong settings; `Internal` if the registry has the metrics already.
    pub fn new(parts: RulerParts) -> Result<Self> {
        let RulerParts { settings, multitenancy_enabled, store, clock, .. } = parts;
        settings.validate()?;
        let lease = time::seconds(settings.lease_duration);
        let shared = Shared {
            started_at: time::now(&*clock),
            lag: parts.lag,
            queries: parts.queries,
            recorder: parts.recorder,
            receivers: Receivers::new(&settings, multitenancy_enabled)?,
            leases: Leases::new(
                store,
                parts.shared_folder,
                clock.clone(),
                parts.member_name,
                lease,
            ),
            links: Links::new(&settings.external_url, multitenancy_enabled),
            metrics: Metrics::new(&parts.registry)?,
            turns: Arc::new(Semaphore::new(settings.max_concurrent_queries)),
            queries_max: settings.max_concurrent_queries,
            clock,
        };
        let (shown, reads) = (Mutex::default(), Semaphore::new(READS_MAX));
        Ok(Self { shared: Arc::new(shared), settings, multitenancy_enabled, shown, reads })
    }

    /// Evaluates rules on the current runtime until `stop` is true. Then it saves all states, and
    /// gives up the leases.
    pub async fn run(&self, mut stop: watch::Receiver<bool>) {
        let (mut tenants, mut directory) = (BTreeMap::new(), None);
        let (mut strays, mut cleaned_at) = (self.shared.metrics.stray_files(), None);
        loop {
            if let Some(changed) = self.read_changed(directory.as_ref()).await {
                for mistake in changed.mistakes() {
                    tracing::error!(mistake, "rules are not read");
                }
                strays.set(changed.mistakes().count());
                directory = Some(changed);
            }
            if let Some(directory) = &directory {
                self.follow(directory, directory.tenants().cloned().collect(), &mut tenants, &stop);
                let now = self.shared.now();
                if cleaned_at.is_none_or(|at: u32| now.abs_diff(at) >= CLEANING_INTERVAL) {
                    cleaned_at = Some(now);
                    self.follow(directory, self.saved_tenants().await, &mut tenants, &stop);
                }
            }
            let stopped = async { drop(stop.wait_for(|stop| *stop).await) };
            if tokio::time::timeout(self.settings.poll_interval, stopped).await.is_ok() {
                break;
            }
        }
        for (tenant, running) in tenants {
            if let Err(error) = running.task.await {
                tracing::error!(%tenant, %error, "the task of the rules has ended early");
            }
        }
    }

    /// Returns the files if they differ from `known` and are no longer being written.
    async fn read_changed(&self, known: Option<&Directory>) -> Option<Directory> {
        let read = || {
            let (root, has_tenants) = (self.settings.directory.clone(), self.multitenancy_enabled);
            tokio::task::spawn_blocking(move || Directory::read(&root, has_tenants))
        };
        let first = read().await.ok().filter(|first| Some(first) != known)?;
        time::pause(SETTLING).await;
        read().await.ok().filter(|second| *second == first)
    }

    async fn saved_tenants(&self) -> Vec<TenantId> {
        let mut tenants = self.shared.leases.tenants().await.unwrap_or_else(|error| {
            tracing::warn!(%error, "the saved states of rules cannot be listed");
            Vec::new()
        });
        tenants.retain(|tenant| self.multitenancy_enabled || *tenant == TenantId::single());
        tenants
    }

    /// Passes changed files to the running tasks, and starts a task for each `wanted` tenant that
    /// has none.
    fn follow(
        &self,
        directory: &Directory,
        wanted: Vec<TenantId>,
        tenants: &mut BTreeMap<TenantId, Running>,
        stop: &watch::Receiver<bool>,
    ) {
        tenants.retain(|_, running| !running.task.is_finished());
        self.shown.lock().retain(|tenant, _| tenants.contains_key(tenant));
        for (tenant, running) in tenants.iter_mut() {
            let folder = directory.folder(tenant);
            if folder != running.folder {
                running.files.send_replace(self.parse(tenant, &folder));
                running.folder = folder;
            }
        }
        for id in wanted {
            tenants.entry(id).or_insert_with_key(|id| self.start(id, directory.folder(id), stop));
        }
    }

    fn start(
        &self,
        id: &TenantId,
        folder: Folder<Vec<u8>>,
        stop: &watch::Receiver<bool>,
    ) -> Running {
        let (files, watched) = watch::channel(self.parse(id, &folder));
        let tenant = Tenant {
            shared: self.shared.clone(),
            id: id.clone(),
            files: watched,
            stop: stop.clone(),
            shown: self.shown.lock().entry(id.clone()).or_default().clone(),
            metrics: self.shared.metrics.of(id),
        };
        Running { folder, files, task: tokio::spawn(tenant.run()) }
    }

    fn parse(&self, tenant: &TenantId, folder: &Folder<Vec<u8>>) -> Arc<RuleFiles> {
        let files = folder.parse(self.query_offset());
        for (file, rules) in &files.files {
            match rules {
                Ok(rules) => tracing::info!(%tenant, file, rules = rules.len(), "rules read"),
                Err(error) => {
                    tracing::error!(%tenant, file, error, "a rule file is broken; its old rules stay in force");
                }
            }
        }
        Arc::new(files)
    }

    pub(crate) fn query_offset(&self) -> u32 {
        time::seconds(self.settings.query_offset)
    }

    /// Returns the rules and alerts of a tenant. If another process evaluates them, they are read
    /// from the store. Errors: those of the store.
    pub(crate) async fn listing(&self, tenant: &TenantId) -> Result<Arc<Listing>> {
        let own = self.shown.lock().get(tenant).and_then(|shown| shown.lock().clone());
        if let Some(listing) = own {
            return Ok(listing);
        }
        let closed = |error| Error::internal("waiting for the store").with_source(error);
        let _turn = self.reads.acquire().await.map_err(closed)?;
        self.shared.leases.listing(tenant).await.map(Arc::new)
    }
}

#[cfg(test)]
mod tests;
