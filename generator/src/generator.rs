//! The metrics generator: a thread that turns spans into series, and the queues from which their
//! values are sent.
//!
//! Requests come over a bounded channel after the ingester has stored them. If the channel is full,
//! further requests are dropped, and a metric counts their spans as discarded. So storing spans
//! never waits for the thread. All series belong to the thread, so that there are no locks.

use std::{
    collections::{BTreeMap, HashMap},
    path::PathBuf,
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
        mpsc::{Receiver as Commands, RecvTimeoutError, SyncSender, sync_channel},
    },
    time::Duration,
};

use parking_lot::{Mutex, RwLock};
use prometheus::Registry;
use reqwest::header::{HeaderMap, HeaderValue};
use skein_base::{
    clock::{Clock, Stopwatch},
    error::{Error, Result},
    tenant::{SINGLE_TENANT, TenantId},
};
use skein_net::tenant::TENANT_HEADER;
use skein_spans::payload::Payload;
use tokio::{
    runtime::Handle,
    sync::{oneshot, watch},
    task::JoinSet,
};

use crate::{
    exposition::TextWriter,
    metrics::Metrics,
    remote_write::{
        batch::BatchWriter,
        messages::compressed,
        queue::Queue,
        sender::TargetQueue,
        target::{Target, header_map},
    },
    series::table::{Kind, Series, Value},
    settings::{
        GeneratorOverrides, GeneratorSettings, RegistrySettings, StorageSettings, TenantSettings,
    },
    spans::recent::RecentSpans,
    tenant::{Tenant, common_labels},
    warnings::Hourly,
};

/// The most requests that may wait for the thread, and the most bytes of them.
const QUEUE_REQUESTS_MAX: usize = 1 << 14;
const QUEUE_BYTES_MAX: usize = 256 << 20;

/// How often the thread does its periodic work ([`Worker::tick`]).
const TICK: Duration = Duration::from_secs(1);

/// When no request is left, the thread lets the next ones gather for this time. Between two single
/// requests, other threads push its series out of the CPU's caches. Counting many requests in a row
/// takes a quarter less CPU time.
const GATHERING: Duration = Duration::from_millis(50);

/// The folder with the queues of all tenants, in `metrics_generator.storage.path`.
const QUEUES: &str = "remote-write";

/// The overrides of each tenant: settings that replace the general ones. They may change while the
/// generator runs.
pub trait OverridesSource: Send + Sync + 'static {
    /// Returns the overrides of `tenant` that apply now.
    fn generator(&self, tenant: &TenantId) -> Arc<GeneratorOverrides>;
}

enum Command {
    Count { tenant: TenantId, payload: Payload },
    Show { tenant: TenantId, reply: oneshot::Sender<Option<String>> },
    Stop,
}

/// The metrics generator of a process.
pub struct Generator {
    commands: SyncSender<Command>,
    queued_bytes: Arc<AtomicUsize>,
    queued_bytes_max: usize,
    overrides: Arc<dyn OverridesSource>,
    metrics: Metrics,
    thread: Mutex<Option<std::thread::JoinHandle<()>>>,
    senders: Arc<Senders>,
    flush_deadline: Duration,
    registry_settings: RegistrySettings,
    /// Spaces out the warnings about dropped requests.
    dropping: Mutex<Hourly>,
}

impl Generator {
    /// Starts the thread, and the tasks on `runtime` that send samples. Samples that an earlier
    /// process left in its queues are sent first. The caller waits while certificates and queues
    /// are read from the disk. Errors: `Invalid` for a target that cannot be used; `Internal` if
    /// the thread cannot start, or if `registry` has the metrics already.
    ///
    /// Three quarters of `memory_bytes` are for waiting requests, and the rest is for recognising
    /// spans that are sent again.
    pub fn start(
        settings: GeneratorSettings,
        memory_bytes: usize,
        overrides: Arc<dyn OverridesSource>,
        clock: Arc<dyn Clock>,
        registry: &Registry,
        runtime: Handle,
    ) -> Result<Self> {
        let metrics = Metrics::new(registry)?;
        let senders = Senders::new(&settings.storage, &clock, &metrics, &overrides, runtime)?;
        let senders = Arc::new(senders);
        senders.resume();
        let (commands, waiting) = sync_channel(QUEUE_REQUESTS_MAX);
        let queued_bytes = Arc::<AtomicUsize>::default();
        let flush_deadline = settings.storage.remote_write_flush_deadline;
        let registry_settings = settings.registry.clone();
        let worker = Worker {
            instance: instance_id(&settings),
            settings,
            overrides: overrides.clone(),
            clock,
            metrics: metrics.clone(),
            senders: senders.clone(),
            queued_bytes: queued_bytes.clone(),
            tenants: HashMap::new(),
            recent: RecentSpans::within(memory_bytes / 4),
        };
        let thread = std::thread::Builder::new()
            .name("metrics-generator".into())
            .spawn(move || worker.run(&waiting))
            .map_err(|error| Error::internal("starting the generator").with_source(error))?;
        Ok(Self {
            commands,
            queued_bytes,
            queued_bytes_max: QUEUE_BYTES_MAX.min(memory_bytes / 4 * 3),
            overrides,
            metrics,
            thread: Mutex::new(Some(thread)),
            senders,
            flush_deadline,
            registry_settings,
            dropping: Mutex::default(),
        })
    }

    /// Returns true if a processor runs for `tenant`.
    pub fn is_active(&self, tenant: &TenantId) -> bool {
        self.overrides.generator(tenant).is_active()
    }

    /// Gives a stored request with `spans` spans to the thread, which adds them to the series
    /// later. Never waits: if too many requests wait for the thread, this one is dropped, and a
    /// metric counts its spans as discarded.
    pub fn count(&self, tenant: &TenantId, payload: Payload, spans: u64) {
        let bytes = payload.bytes();
        let queued = self.queued_bytes.fetch_add(bytes, Ordering::Relaxed);
        let command = Command::Count { tenant: tenant.clone(), payload };
        // A request that is larger than the whole queue is accepted if no other one waits.
        let has_room = queued == 0 || queued + bytes <= self.queued_bytes_max;
        if !has_room || self.commands.try_send(command).is_err() {
            self.queued_bytes.fetch_sub(bytes, Ordering::Relaxed);
            self.metrics.queue_full(tenant).inc_by(spans);
            if self.dropping.lock().is_due() {
                tracing::warn!(%tenant, "spans are stored but missing from metrics, because the metrics generator cannot keep up; give the process more CPU or memory");
            }
        }
    }

    /// Notes in a metric that a client wanted no series from the spans of its request.
    pub fn skip(&self, tenant: &TenantId) {
        self.metrics.skipped_pushes(tenant).inc();
    }

    /// Returns true if there is a remote write target.
    pub fn has_targets(&self) -> bool {
        !self.senders.targets.is_empty()
    }

    /// Puts the samples of a recording rule into the queues of `tenant`. A series without a value
    /// gets a stale marker. The caller waits for the disk. Errors: `Invalid` if there is no target;
    /// `Unavailable`.
    pub fn record(
        &self,
        tenant: &TenantId,
        name: &str,
        unix_milli: i64,
        series: Vec<(BTreeMap<String, String>, Option<f64>)>,
    ) -> Result<()> {
        if !self.has_targets() {
            return Err(Error::invalid(
                "recorded series have no destination: set metrics_generator.storage.remote_write",
            ));
        }
        let queues = self.senders.queues(tenant);
        if queues.is_empty() {
            return Err(Error::unavailable("metrics_generator.storage.path is not writable"));
        }
        self.senders.set_headers(tenant, &self.overrides.generator(tenant));
        // No label names this process, so that a series goes on when another one takes over.
        let common = common_labels(&self.registry_settings, tenant.as_str(), "");
        let with_common = |(own, value): (BTreeMap<String, String>, Option<f64>)| {
            let common = common.iter().filter(|(_, value)| !value.is_empty()).cloned();
            let own = own.into_iter().map(|(name, value)| (name.into(), value.into()));
            let labels: BTreeMap<Arc<str>, Arc<str>> = common.chain(own).collect();
            (Vec::from_iter(labels), value)
        };
        // The writer tells lists of labels apart by their addresses, so all must exist at once.
        let series: Vec<_> = series.into_iter().map(with_common).collect();
        let name = Arc::from(name);
        enqueue(&queues, unix_milli, "", |add| {
            for (labels, value) in &series {
                add(&Series {
                    name: &name,
                    kind: Kind::Gauge,
                    labels,
                    le: None,
                    value: value.map_or(Value::Ended, Value::Number),
                    since_unix_milli: 0,
                    is_new: false,
                    exemplars: &[],
                });
            }
        })
    }

    /// Returns the series of `tenant` in Prometheus's text format. Returns None if the tenant has
    /// no processor, or if nothing was counted yet. Errors: `Unavailable` when the thread has too
    /// much to do or has ended.
    pub async fn series_text(&self, tenant: &TenantId) -> Result<Option<String>> {
        let away = || Error::unavailable("the metrics generator is not responding");
        let (reply, answer) = oneshot::channel();
        let command = Command::Show { tenant: tenant.clone(), reply };
        self.commands.try_send(command).map_err(|_| away())?;
        answer.await.map_err(|_| away())
    }

    /// Counts the spans that wait, puts the last values into the queues, and goes on sending for at
    /// most `remote_write_flush_deadline`. The next process sends the rest.
    pub async fn stop(&self) -> Result<()> {
        let thread = self.thread.lock().take();
        let commands = self.commands.clone();
        let ended = tokio::task::spawn_blocking(move || {
            // An error means that the thread has ended already.
            let _ = commands.send(Command::Stop);
            thread.map_or(Ok(()), std::thread::JoinHandle::join)
        });
        if !matches!(ended.await, Ok(Ok(()))) {
            return Err(Error::internal("the metrics generator stopped unexpectedly"));
        }
        self.senders.stop(self.flush_deadline).await;
        Ok(())
    }
}

fn instance_id(settings: &GeneratorSettings) -> String {
    if !settings.instance_id.is_empty() {
        return settings.instance_id.clone();
    }
    let host = std::fs::read_to_string("/proc/sys/kernel/hostname").unwrap_or_default();
    let host = host.trim();
    if host.is_empty() { "skein".to_owned() } else { host.to_owned() }
}

/// Returns the name of the folder with a target's queue: a hash of the target's address and
/// name. So a target keeps its queue if the order of the targets changes.
fn queue_name(target: &Target) -> String {
    let settings = target.settings();
    let identity = format!("{} {}", settings.url.expose(), settings.name);
    format!("{:08x}", crc32fast::hash(identity.as_bytes()))
}

/// Puts series into `queues`. `each` calls its argument with every series, even if there is no
/// queue. Errors: the last one with which a request was lost; the other requests are queued.
fn enqueue(
    queues: &[Arc<TargetQueue>],
    unix_milli: i64,
    trace_id_label: &str,
    each: impl FnOnce(&mut dyn FnMut(&Series<'_>)),
) -> Result<()> {
    let smallest = queues
        .iter()
        .map(|target_queue| target_queue.target.settings().queue_config.max_samples_per_send)
        .min();
    let Some(samples_max) = smallest else {
        each(&mut |_| {});
        return Ok(());
    };
    let mut lost = None;
    let mut done = |request: &[u8], samples: usize| {
        let body = match compressed(request) {
            Ok(body) => body,
            Err(error) => {
                lost = Some(error);
                return;
            }
        };
        for target_queue in queues {
            match target_queue.queue.push(&body, samples) {
                Ok(dropped) => target_queue.metrics.dropped.inc_by(dropped as u64),
                // The other targets still get the request.
                Err(error) => lost = Some(error),
            }
            target_queue.metrics.pending.set(target_queue.queue.samples() as i64);
        }
    };
    let mut writer = BatchWriter::new(unix_milli, trace_id_label, samples_max, &mut done);
    each(&mut |series| writer.add(series));
    writer.finish();
    lost.map_or(Ok(()), Err)
}

/// The queues of all tenants with the tasks that send them.
struct Senders {
    storage: StorageSettings,
    targets: Vec<Arc<Target>>,
    metrics: Metrics,
    overrides: Arc<dyn OverridesSource>,
    runtime: Handle,
    queues: Mutex<HashMap<TenantId, Vec<Arc<TargetQueue>>>>,
    tasks: Mutex<JoinSet<()>>,
    stop: watch::Sender<bool>,
}

impl Senders {
    fn new(
        storage: &StorageSettings,
        clock: &Arc<dyn Clock>,
        metrics: &Metrics,
        overrides: &Arc<dyn OverridesSource>,
        runtime: Handle,
    ) -> Result<Self> {
        let targets = storage
            .remote_write
            .iter()
            .map(|settings| Target::new(settings.clone(), clock.clone()).map(Arc::new))
            .collect::<Result<_>>()?;
        Ok(Self {
            storage: storage.clone(),
            targets,
            metrics: metrics.clone(),
            overrides: overrides.clone(),
            runtime,
            queues: Mutex::default(),
            tasks: Mutex::default(),
            stop: watch::Sender::new(false),
        })
    }

    fn dir(&self) -> PathBuf {
        // An empty path would mean the working folder, so it stands for the default.
        let path = Some(&self.storage.path).filter(|path| !path.as_os_str().is_empty());
        path.unwrap_or(&StorageSettings::default().path).join(QUEUES)
    }

    /// Opens the queues that an earlier process left behind.
    fn resume(&self) {
        // No folder means that there is nothing to send.
        let Ok(tenants) = std::fs::read_dir(self.dir()) else { return };
        for entry in tenants.flatten() {
            let Ok(tenant) = TenantId::parse(&entry.file_name().to_string_lossy()) else {
                continue;
            };
            self.queues(&tenant);
            let known: Vec<String> = self.targets.iter().map(|it| queue_name(it)).collect();
            for queue in std::fs::read_dir(entry.path()).into_iter().flatten().flatten() {
                if !known.iter().any(|name| **name == *queue.file_name()) {
                    let path = queue.path();
                    tracing::warn!(path = %path.display(), "found queued samples for a remote write endpoint that is no longer configured; remove the directory if they are not needed");
                }
            }
        }
    }

    /// Returns the queues of `tenant`, one per target. If they are not open, opens them and
    /// begins to send their requests. If one of them cannot be opened, returns none, and the next
    /// call tries again.
    fn queues(&self, tenant: &TenantId) -> Vec<Arc<TargetQueue>> {
        let mut queues = self.queues.lock();
        if let Some(queues) = queues.get(tenant) {
            return queues.clone();
        }
        let headers = self.headers(tenant, &self.overrides.generator(tenant));
        let open = |target: &Arc<Target>| {
            let dir = self.dir().join(tenant.as_str()).join(queue_name(target));
            let queue = Queue::open(dir, self.storage.remote_write_queue_bytes)?;
            Ok(Arc::new(TargetQueue {
                target: target.clone(),
                queue,
                headers: RwLock::new(headers.clone()),
                metrics: self.metrics.of_target(tenant, &target.settings().shown_name()),
            }))
        };
        let opened: Result<Vec<Arc<TargetQueue>>> = self.targets.iter().map(open).collect();
        let opened = match opened {
            Ok(opened) => opened,
            // Do not keep the empty list: the next collection tries again.
            Err(error) => {
                tracing::error!(%tenant, %error, "failed to set up remote write; samples cannot be sent");
                return Vec::new();
            }
        };
        for target_queue in &opened {
            self.tasks
                .lock()
                .spawn_on(target_queue.clone().run(self.stop.subscribe()), &self.runtime);
        }
        queues.insert(tenant.clone(), opened.clone());
        opened
    }

    /// Returns the headers that requests to all targets get for `tenant`.
    fn headers(&self, tenant: &TenantId, overrides: &GeneratorOverrides) -> HeaderMap {
        let own = header_map(overrides.remote_write_headers.iter().flatten());
        let mut headers = own.unwrap_or_else(|error| {
            tracing::error!(%tenant, %error, "ignoring invalid remote_write_headers");
            HeaderMap::new()
        });
        let names_tenant = self.storage.remote_write_add_org_id_header
            && tenant.as_str() != SINGLE_TENANT
            && !headers.contains_key(TENANT_HEADER);
        if let (true, Ok(id)) = (names_tenant, HeaderValue::from_str(tenant.as_str())) {
            headers.insert(TENANT_HEADER, id);
        }
        headers
    }

    /// Takes over changed headers of a tenant's requests.
    fn set_headers(&self, tenant: &TenantId, overrides: &GeneratorOverrides) {
        let headers = self.headers(tenant, overrides);
        for target_queue in self.queues(tenant) {
            *target_queue.headers.write() = headers.clone();
        }
    }

    async fn stop(&self, deadline: Duration) {
        self.stop.send_replace(true);
        let mut tasks = std::mem::take(&mut *self.tasks.lock());
        let all = async { while tasks.join_next().await.is_some() {} };
        if tokio::time::timeout(deadline, all).await.is_err() {
            tracing::warn!("unsent samples remain queued until the next start");
        }
    }
}

/// The state of the thread.
struct Worker {
    settings: GeneratorSettings,
    instance: String,
    overrides: Arc<dyn OverridesSource>,
    clock: Arc<dyn Clock>,
    metrics: Metrics,
    senders: Arc<Senders>,
    queued_bytes: Arc<AtomicUsize>,
    tenants: HashMap<TenantId, Active>,
    recent: RecentSpans,
}

/// A tenant with processors.
struct Active {
    overrides: Arc<GeneratorOverrides>,
    tenant: Tenant,
}

impl Worker {
    fn run(mut self, commands: &Commands<Command>) {
        let mut since_tick = Stopwatch::start();
        loop {
            match commands.recv_timeout(TICK.saturating_sub(since_tick.elapsed())) {
                Ok(Command::Count { tenant, payload }) => {
                    let working = Stopwatch::start();
                    self.count(&tenant, &payload);
                    let bytes = payload.bytes();
                    drop(payload);
                    let is_last = self.queued_bytes.fetch_sub(bytes, Ordering::Relaxed) == bytes;
                    let nanos = working.elapsed().as_nanos();
                    self.metrics.busy_nanos.inc_by(u64::try_from(nanos).unwrap_or(u64::MAX));
                    if is_last {
                        std::thread::park_timeout(GATHERING);
                    }
                }
                Ok(Command::Show { tenant, reply }) => {
                    // An error means that the client left.
                    let _ = reply.send(self.show(&tenant));
                }
                Ok(Command::Stop) | Err(RecvTimeoutError::Disconnected) => {
                    let tenants: Vec<TenantId> = self.tenants.keys().cloned().collect();
                    tenants.iter().for_each(|tenant| self.collect(tenant));
                    return;
                }
                Err(RecvTimeoutError::Timeout) => {}
            }
            if since_tick.elapsed() >= TICK {
                since_tick = Stopwatch::start();
                self.tick();
            }
        }
    }

    fn now_unix_milli(&self) -> i64 {
        (self.clock.now_unix_nano() / 1_000_000) as i64
    }

    fn count(&mut self, id: &TenantId, payload: &Payload) {
        if !self.tenants.contains_key(id) {
            self.open(id, self.overrides.generator(id), self.now_unix_milli());
        }
        let now = self.clock.now_unix_nano();
        if let Some(active) = self.tenants.get_mut(id)
            && let Err(error) = active.tenant.count(payload, now, self.recent.of(id))
        {
            tracing::error!(tenant = %id, %error, "failed to generate metrics from spans");
        }
    }

    /// Starts the processors of a tenant, if it has any. Their series begin after
    /// `written_unix_milli`: the time of the last sample if the tenant had series before, else now.
    fn open(&mut self, id: &TenantId, overrides: Arc<GeneratorOverrides>, written_unix_milli: i64) {
        let settings = TenantSettings::new(&self.settings, &overrides);
        let metrics = self.metrics.of(id);
        for (name, runs) in [
            ("span-metrics", settings.span_metrics.is_some()),
            ("service-graphs", settings.service_graphs.is_some()),
            ("host-info", settings.host_info.is_some()),
        ] {
            self.metrics.show_processor(&metrics, name, runs);
        }
        if !overrides.is_active() {
            return;
        }
        let labels = common_labels(&settings.registry, id.as_str(), &self.instance);
        match Tenant::new(settings, labels, metrics, written_unix_milli) {
            Ok(tenant) => {
                self.senders.set_headers(id, &overrides);
                self.tenants.insert(id.clone(), Active { overrides, tenant });
            }
            Err(error) => {
                tracing::error!(tenant = %id, %error, "failed to start metrics generator processors")
            }
        }
    }

    /// Does the periodic work for each tenant: applies changed overrides, removes client and server
    /// spans that have waited too long for the other side of their call, and puts values that are
    /// due into the queues.
    fn tick(&mut self) {
        self.metrics.queue_bytes.set(self.queued_bytes.load(Ordering::Relaxed) as i64);
        let tenants: Vec<TenantId> = self.tenants.keys().cloned().collect();
        for id in &tenants {
            self.follow_overrides(id);
            let now = self.now_unix_milli();
            let Some(active) = self.tenants.get_mut(id) else { continue };
            active.tenant.expire(now);
            if active.tenant.is_due(now) {
                self.collect(id);
            }
        }
    }

    /// Applies overrides that were changed. If the series cannot continue with the new settings,
    /// they end and new ones begin.
    fn follow_overrides(&mut self, id: &TenantId) {
        let overrides = self.overrides.generator(id);
        let Some(active) = self.tenants.get_mut(id) else { return };
        if Arc::ptr_eq(&active.overrides, &overrides) || active.overrides == overrides {
            return;
        }
        tracing::info!(tenant = %id, "applied metrics generator settings");
        if overrides.is_active()
            && active.tenant.adopt(&TenantSettings::new(&self.settings, &overrides))
        {
            self.senders.set_headers(id, &overrides);
            active.overrides = overrides;
            return;
        }
        // Send the last values first. Otherwise the counts since the last collection would be lost.
        self.collect(id);
        let mut now = self.now_unix_milli();
        if let Some(mut active) = self.tenants.remove(id) {
            now = active.tenant.next_sample_unix_milli(now);
            self.write(id, &active.tenant.settings().clone(), now, |add| active.tenant.end(add));
        }
        self.open(id, overrides, now);
    }

    /// Puts the values of all series of a tenant into its queues.
    fn collect(&mut self, id: &TenantId) {
        let Some(mut active) = self.tenants.remove(id) else { return };
        let now = active.tenant.next_sample_unix_milli(self.now_unix_milli());
        let settings = active.tenant.settings().clone();
        self.write(id, &settings, now, |add| active.tenant.collect(now, add));
        self.tenants.insert(id.clone(), active);
    }

    /// Puts series into the queues of a tenant. `each` calls its argument with every series. If
    /// nothing is sent, because there is no queue or `disable_collection` is set, `each` still
    /// runs: it also ends stale series.
    fn write(
        &self,
        id: &TenantId,
        settings: &TenantSettings,
        now_unix_milli: i64,
        each: impl FnOnce(&mut dyn FnMut(&Series<'_>)),
    ) {
        let queues = if settings.disable_collection { Vec::new() } else { self.senders.queues(id) };
        if let Err(error) = enqueue(&queues, now_unix_milli, &settings.trace_id_label, each) {
            tracing::error!(tenant = %id, %error, "failed to queue samples for remote write; they are lost");
            self.metrics.of(id).collections_failed.inc();
        }
    }

    fn show(&mut self, id: &TenantId) -> Option<String> {
        let mut writer = TextWriter::default();
        self.tenants.get_mut(id)?.tenant.show(&mut |series| writer.add(series));
        Some(writer.finish())
    }
}
