//! The state of a simulation, and the basic means of all steps: running the process, restarting it,
//! letting time pass, and checking.

use std::{
    collections::{BTreeMap, VecDeque},
    sync::Arc,
    time::Duration,
};

use futures::executor::block_on;
use object_store::ObjectStore;
use skein_base::tenant::TenantId;
use skein_catalog::manifest::Manifest;
use skein_compact::{CompactionSettings, holds::may_destroy};
use skein_source::{live::LiveSpans, split::WHOLE_TRACE_SPANS_MAX};
use skein_testkit::{random::Random, sources::TestLive};

use crate::{
    Situation,
    checks::{Check, Excuses, Questions},
    corruption::Damage,
    model::{SMALL_PATCH_SPANS, Tenant, Trace},
    process::{Node, Process, Reader, Settings},
    restores::Backup,
    scenarios::policy,
    store::{Bucket, Objects},
    time::{DAY, HOUR, MINUTE, SECOND, Time, shown, sleep},
};

/// The number of steps that the report of a failure shows.
const HISTORY_MAX: usize = 300;

pub struct Simulation {
    pub random: Random,
    pub time: Arc<Time>,
    pub bucket: Arc<Bucket>,
    pub settings: Settings,
    pub merges: bool,
    process: Option<Process>,
    pub tenants: Vec<Tenant>,
    /// The position of the tenant that steps concern.
    pub focus: usize,
    /// The trace that the last late span or keep request concerned.
    pub subject: Option<u128>,
    pub last_span_id: u64,
    /// The new spans in each WAL segment: the position of their tenant, and their ids.
    pub wal: BTreeMap<String, (usize, Vec<u64>)>,
    pub damage: Option<Damage>,
    pub backup: Option<Backup>,
    /// The first copy of a store that is being moved.
    pub first_copy: Objects,
    /// The objects in a directory without blocks or a manifest, where Skein deletes nothing.
    pub ownerless: Vec<String>,
    /// While the settings are wrong: the number of processes that had started before.
    pub mistake: Option<u64>,
    pub starts: u64,
    /// The time since which nothing has kept the process from its work.
    pub calm_since: u64,
    pub history: VecDeque<String>,
    pub reached: BTreeMap<Situation, u64>,
}

impl Simulation {
    pub fn new(mut random: Random, time: Arc<Time>, is_recorded: bool) -> Self {
        let settings = Settings {
            compaction: CompactionSettings {
                max_compaction_spans: random.pick(&[SMALL_PATCH_SPANS, 1_000_000]),
                ..CompactionSettings::default()
            },
            overrides: Arc::default(),
            has_compactor: true,
            rule: may_destroy,
            block_spans: random.pick(&[12, 100_000, 100_000]),
            whole_spans_max: WHOLE_TRACE_SPANS_MAX,
            is_store_slow: !random.one_in(3),
        };
        let names = &["shop", "bank", "game"][..2 + random.index(2)];
        let tenant = |name| Tenant::new(TenantId::parse(name).unwrap(), policy(&mut random));
        let tenants = names.iter().copied().map(tenant).collect();
        let world = Self {
            bucket: Arc::new(Bucket::new(random.bits(), time.clone(), is_recorded)),
            merges: !random.one_in(3),
            random,
            time,
            settings,
            process: None,
            tenants,
            focus: 0,
            subject: None,
            last_span_id: 0,
            wal: BTreeMap::new(),
            damage: None,
            backup: None,
            first_copy: Objects::new(),
            ownerless: Vec::new(),
            mistake: None,
            starts: 0,
            calm_since: 0,
            history: VecDeque::new(),
            reached: BTreeMap::new(),
        };
        world.write_overrides();
        world
    }

    pub fn now(&self) -> u64 {
        self.time.now()
    }

    pub fn tenant(&self) -> &Tenant {
        &self.tenants[self.focus]
    }

    pub fn tenant_mut(&mut self) -> &mut Tenant {
        &mut self.tenants[self.focus]
    }

    /// Returns one of the tenant's traces that are meant.
    pub fn any_trace(&mut self, is_meant: impl Fn(&Tenant, &Trace) -> bool) -> Option<u128> {
        let tenant = self.tenant();
        let meant = tenant.traces.values().filter(|trace| is_meant(tenant, trace));
        let ids: Vec<u128> = meant.map(|trace| trace.id).collect();
        (!ids.is_empty()).then(|| self.random.pick(&ids))
    }

    /// Adds a line to the history.
    pub fn note(&mut self, text: impl std::fmt::Display) {
        tracing::info!(target: "step", "{text}");
        self.history.push_back(format!("{} {text}", shown(self.now())));
        if self.history.len() > HISTORY_MAX {
            self.history.pop_front();
        }
    }

    pub fn reach(&mut self, situation: Situation) {
        *self.reached.entry(situation).or_default() += 1;
    }

    pub fn objects(&self) -> Objects {
        self.bucket.state().objects.clone()
    }

    /// Records the files in directories without blocks. `objects` is a store without manifests.
    pub fn note_ownerless(&mut self, objects: &Objects) {
        for tenant in &self.tenants {
            let own = || objects.keys().filter(|path| path.starts_with(&format!("{}/", tenant.id)));
            if !own().any(|path| path.contains("/meta.")) {
                self.ownerless.extend(own().cloned());
            }
        }
    }

    /// Returns a copy of the store. Its requests are ready at once.
    pub fn snapshot(&self) -> Arc<dyn ObjectStore> {
        self.bucket.copy_with(self.objects())
    }

    pub fn manifest(&self) -> Option<Manifest> {
        let found = block_on(Manifest::read(&*self.snapshot(), &self.tenant().id));
        Some(found.ok()??.0)
    }

    pub fn write_overrides(&self) {
        let of = |tenant: &Tenant| (tenant.id.clone(), tenant.policy.overrides(self.merges));
        *self.settings.overrides.0.lock() = self.tenants.iter().map(of).collect();
    }

    pub fn process(&self) -> &Process {
        self.process.as_ref().unwrap()
    }

    pub fn node(&self) -> Node {
        self.process().node.clone().unwrap()
    }

    /// Runs the process until `work` is done. If the process dies, restarts it and returns None.
    pub fn run<T>(&mut self, work: impl AsyncFnOnce(Node) -> T) -> Option<T> {
        let result = self.process().run(work(self.node()));
        if result.is_none() {
            self.restart(0);
        }
        result
    }

    /// Kills the process.
    pub fn kill(&mut self, downtime: u64) {
        let process = self.process.take();
        // A dead process must not clean up.
        let fatal_write = self.bucket.state().fatal_write.replace(String::new());
        self.time.detach(downtime);
        drop(process);
        self.bucket.state().fatal_write = None;
        if let Some(write) = fatal_write {
            self.note(format!("  killed at {write}"));
            self.reach(Situation::KilledInWrite);
        }
        if downtime > 0 {
            self.disturb();
        }
    }

    /// Kills the process, if there is one, and starts another one after `downtime`.
    pub fn restart(&mut self, downtime: u64) {
        self.kill(downtime);
        // After 16 failed attempts to read its WAL, a process starts without it.
        let percent = self.bucket.state().failure_percent;
        self.bucket.state().failure_percent = percent.min(2);
        loop {
            self.starts += 1;
            self.process = Some(Process::start(&self.bucket, &self.time, &self.settings));
            if self.process().node.is_some() {
                self.bucket.state().failure_percent = percent;
                return;
            }
            self.kill(0);
        }
    }

    /// Gives the process more time for all that is due.
    pub fn disturb(&mut self) {
        self.calm_since = self.calm_since.max(self.now());
    }

    /// Brings the model up to the present.
    pub fn catch_up(&mut self) {
        let is_failing = self.bucket.state().failure_percent > 0;
        let is_hindered = self.damage.is_some() || self.mistake.is_some();
        if is_failing || is_hindered || !self.settings.has_compactor {
            self.disturb();
        }
        let (now, ingester) = (self.now(), self.node().ingester);
        for tenant in &mut self.tenants {
            let has_live_spans = ingester.sizes(&tenant.id).iter().any(|it| it.spans > 0);
            tenant.catch_up(now, self.calm_since, has_live_spans);
        }
    }

    pub fn wait_until_quiet(&mut self) {
        let bucket = self.bucket.clone();
        while self.run(async |_| bucket.quiet().await).is_none() {}
    }

    /// Lets time pass. Ticking through idle time would take millions of wake-ups, so the clock jumps
    /// whenever no request is in flight. Each timer that is due fires once after a jump.
    pub fn pass(&mut self, time: u64) {
        let (end, mut jump_max) = (self.now() + time, MINUTE);
        if time <= MINUTE {
            self.run(async |_| sleep(time).await);
            return;
        }
        while self.now() < end {
            self.wait_until_quiet();
            self.catch_up();
            // A long jump would hold spans in the ingester for longer than any real process does.
            if self.tenants.iter().any(|it| it.traces.values().any(|trace| trace.is_live)) {
                jump_max = jump_max.min(20 * MINUTE);
            }
            let jump = (jump_max / 2 + self.random.below(jump_max / 2)) / SECOND * SECOND;
            let jump = Duration::from_nanos(jump.min(end.saturating_sub(self.now())));
            self.run(async |_| tokio::time::advance(jump).await);
            jump_max =
                (jump_max * 8).min(if end < self.now() + 2 * DAY { 8 * HOUR } else { 20 * HOUR });
        }
        // Otherwise the next check runs while jobs do.
        if self.random.one_in(2) {
            self.wait_until_quiet();
        }
    }

    pub fn excuses(&self) -> Excuses {
        Excuses {
            is_store_failing: self.bucket.state().failure_percent > 0,
            names: self.damage.iter().flat_map(Damage::names).collect(),
        }
    }

    /// Runs `work` with a check of the tenant in the long-lived engine.
    pub fn with_check<T>(&mut self, work: impl AsyncFnOnce(Check<'_>) -> T) -> Option<T> {
        let (reader, excuses) = (self.node().reader, self.excuses());
        let (model, now) = (self.tenant(), self.now());
        let check = Check { reader: &reader, who: "the process", model, excuses: &excuses, now };
        let result = self.process().run(work(check));
        if result.is_none() {
            self.restart(0);
        }
        result
    }

    /// Compares the answers about the tenant with the model: those of the process, and sometimes
    /// those of an engine that knows only the store and the live spans.
    pub fn check(&mut self) {
        self.catch_up();
        self.follow_requests();
        let model = &self.tenants[self.focus];
        let questions = Questions::draw(&mut self.random, model, self.subject);
        if self.damage.is_some() || self.random.one_in(4) {
            let excuses = &Excuses { is_store_failing: false, ..self.excuses() };
            self.process().run(async {
                let live = Arc::new(TestLive::default());
                live.replace(self.node().ingester.live(&model.id));
                let reader = &Reader::cold(self.snapshot(), live, &self.settings);
                let check = Check { reader, who: "a new engine", model, excuses, now: self.now() };
                check.all(&questions).await;
            });
        }
        let mut spans = model.traces.values().flat_map(|trace| &trace.spans);
        if questions.asks_last_hour
            && self.now() > model.recent_gaps_until
            && model.policy.sample.is_none()
            && spans.any(|it| it.duration > DAY && it.may_be_downsampled && !it.is_estimated)
        {
            self.reach(Situation::DownsampledSpanEndsInTheFuture);
        }
        if self.with_check(async |check| check.all(&questions).await) == Some(true) {
            self.reach(Situation::AnsweredByRollupTables);
        }
        self.note_tripwire();
        self.compare_rollups();
    }

    pub fn check_all_tenants(&mut self) {
        let focus = self.focus;
        for at in 0..self.tenants.len() {
            self.focus = at;
            self.check();
        }
        self.focus = focus;
    }
}
