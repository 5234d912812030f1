//! Mishaps between processes, copies and operations: a second process, a move, lifecycle rules, and a
//! deletion during an undo.

use std::{collections::BTreeSet, sync::Arc};

use skein_base::{
    clock::Clock,
    error::{ErrorKind, Result},
    tenant::TenantId,
    time::Window,
};
use skein_catalog::{
    cancellation::{Cancel, cancel},
    deletions::{Action, Deletion, Receipt},
};
use skein_compact::{SchedulerParts, recoverable::Recoverable};
use skein_engine::service::engine::{Engine, EngineSettings};
use skein_query::{QueryService, SearchRequest, TraceRequest};
use skein_source::live::NoLiveSpans;
use skein_spans::{BlockId, TraceId};
use tokio::sync::watch;

use crate::{
    Situation,
    checks::Search,
    model::{Fate, Policy, Presence, Request, Span, Trace},
    process::{Overrides, catalog_of, compactor},
    spans::has_text,
    store::{Objects, Refusal},
    time::{HOUR, MINUTE, SECOND, sleep},
    traffic::Traffic,
    world::Simulation,
};

pub const GRACE_SECONDS: &str = "skein_retention_grace_seconds";

async fn search(
    engine: &Engine,
    tenant: &TenantId,
    search: Search,
    window: Option<Window>,
) -> Result<BTreeSet<u128>> {
    let request =
        SearchRequest { query: search.text(), limit: 10_000, spans_per_spanset: 1, window };
    let found = engine.search(tenant, request, None).await?;
    Ok(found.traces.iter().map(|it| u128::from_str_radix(&it.trace_id, 16).unwrap()).collect())
}

impl Simulation {
    pub fn gauge(&self, name: &str) -> u64 {
        self.node().gauge(name, &self.tenant().id)
    }

    /// Ends all other faults, so that the checks of a mishap need no excuses.
    fn calm_down(&mut self) {
        self.repair();
        self.end_faults();
        self.wait_until_quiet();
    }

    pub fn search_all(&mut self, window: Option<Window>) -> Result<BTreeSet<u128>> {
        let tenant = self.tenant().id.clone();
        self.run(async |node| {
            node.reader
                .query(&tenant, search(&node.reader.engine, &tenant, Search::All, window))
                .await
        })
        .unwrap()
    }

    fn required_traces(&mut self) -> BTreeSet<u128> {
        self.catch_up();
        let tenant = self.tenant();
        let is_required = |it: &&Trace| {
            it.spans.iter().any(|span| tenant.presence(it, span) == Presence::Required)
        };
        tenant.traces.values().filter(is_required).map(|trace| trace.id).collect()
    }

    /// Runs another compactor with `wrong` settings. If it removes anything, the process must alert.
    pub fn run_second_process(&mut self, wrong: Policy) {
        self.calm_down();
        let required = self.required_traces();
        self.mistake = Some(self.starts);
        self.tenant_mut().has_wrong_settings = true;
        let mut overrides = self.settings.overrides.0.lock().clone();
        overrides.insert(self.tenant().id.clone(), wrong.overrides(self.merges));
        let (store, clock, settings) =
            (self.bucket.reliable(), self.time.clone(), self.settings.compaction.clone());
        let time = (3 + self.random.below(40)) * SECOND;
        let own = self.settings.clone();
        self.run(async |_| {
            let ((catalog, poller), (_stop, stop)) = (catalog_of(&store), watch::channel(false));
            let parts = SchedulerParts::single(store, catalog, poller, clock, settings).unwrap();
            compactor(
                SchedulerParts { tenants: Arc::new(Overrides(overrides.into())), ..parts },
                &own,
                stop,
            );
            sleep(time).await;
        });
        self.pass(15 * MINUTE);
        self.pass(MINUTE);
        if !self.search_all(None).unwrap().is_superset(&required) {
            assert!(
                self.gauge(GRACE_SECONDS) > 0,
                "a second process has removed traces without an alert"
            );
            self.reach(Situation::SecondProcessRemovedBlocks);
        }
    }

    pub fn begin_move(&mut self) {
        self.repair();
        self.first_copy = self.objects();
    }

    pub fn end_move(&mut self) {
        self.calm_down();
        self.check_all_tenants();
        self.kill(0);
        let (mut stale, current) = (std::mem::take(&mut self.first_copy), self.objects());
        stale.retain(|path, _| !current.contains_key(path));
        if self
            .tenant()
            .erased
            .iter()
            .any(|request| stale.values().any(|it| has_text(&it.bytes, &request.user)))
        {
            self.reach(Situation::ErasedTraceCopiedBack);
        }
        let has_stale_request = stale.keys().any(|path| path.starts_with("@deletions/open/"));
        self.hide_masked_traces();
        self.bucket.state().objects.extend(stale);
        for tenant in &mut self.tenants {
            tenant.set_policy(tenant.policy);
            // A known limit: an original that returns after downsampling counts like a resent span.
            for span in tenant.spans_mut().filter(|span| span.may_be_downsampled) {
                (span.is_estimated, span.copies) = (true, span.copies + 1);
            }
            // No request can list a trace that retention had already removed.
            for id in tenant.erased.iter().flat_map(|request| &request.unlisted) {
                tenant.traces.entry(*id).and_modify(|trace| trace.fate = Fate::Undecided);
            }
        }
        self.disturb();
        self.restart(0);
        if has_stale_request {
            // Such a request hides its traces until the scheduler has finished it again.
            self.pass(MINUTE);
        }
    }

    /// Replaces the blocks and the catalog by those of the first copy.
    pub fn roll_back_blocks(&mut self) {
        self.kill(0);
        let is_replaced = |path: &str| !path.starts_with('@') || path.starts_with("@catalog/");
        let mut old = std::mem::take(&mut self.first_copy);
        old.retain(|path, _| is_replaced(path));
        self.bucket.state().objects.retain(|path, _| !is_replaced(path));
        self.bucket.state().objects.extend(old);
        self.disturb();
        self.restart(0);
        self.pass(MINUTE);
    }

    pub fn assert_erased_text_is_gone(&self) {
        for (path, object) in self.objects() {
            for Request { user, .. } in &self.tenant().erased {
                assert!(!has_text(&object.bytes, user), "{path} has the erased {user}");
            }
        }
    }

    /// Returns the tenant's blocks and segments, which a lifecycle rule is going to act on. Returns None
    /// if jobs still have to work on them.
    fn settled_objects(&mut self) -> Option<Objects> {
        self.calm_down();
        self.request_indexing();
        self.check_all_tenants();
        let (tenant, now, mut objects) = (self.tenant(), self.now(), self.objects());
        let prefixes =
            ["", "@catalog/periods/", "@catalog/replicas/"].map(|it| format!("{it}{}/", tenant.id));
        objects.retain(|path, _| prefixes.iter().any(|it| path.starts_with(it)));
        let is_recent = |span: &Span| span.start + span.duration + 3 * HOUR > now;
        let is_busy = self.tenants.iter().any(|it| !it.open.is_empty())
            || tenant.traces.values().flat_map(|it| &it.spans).any(is_recent);
        (!is_busy).then_some(objects)
    }

    /// Deletes old objects. If that costs a trace, the process must report a loss. Then a snapshot of the
    /// bucket is put back.
    pub fn expire_objects(&mut self) {
        let Some(mut old) = self.settled_objects() else { return };
        if self.random.one_in(2) {
            let times: Vec<u64> =
                old.values().map(|it| it.written_unix_nano).chain([self.now()]).collect();
            let cutoff = self.random.pick(&times) + MINUTE;
            old.retain(|_, object| object.written_unix_nano <= cutoff);
        }
        self.kill(0);
        let snapshot = self.objects();
        self.bucket.state().objects.retain(|path, _| !old.contains_key(path));
        self.restart(0);
        self.pass(MINUTE);
        let required = self.required_traces();
        if !self.search_all(None).is_ok_and(|found| found.is_superset(&required)) {
            assert!(
                self.gauge("skein_catalog_lost_blocks") > 0,
                "traces are lost without an alert"
            );
            assert!(self.gauge("skein_catalog_lost_spans") > 0, "the loss has no size");
            self.reach(Situation::ExpiredObjectsReported);
        }
        self.kill(0);
        self.bucket.state().objects = snapshot;
        self.restart(0);
    }

    /// Archives the tenant's objects for some hours. New traces must be found and indexed meanwhile.
    pub fn archive_objects(&mut self) {
        let Some(old) = self.settled_objects() else { return };
        let (tenant, before) = (self.tenant().id.clone(), self.required_traces());
        self.bucket.state().refused.extend(old.values().map(|it| (it.tag, Refusal::Archived)));
        self.restart(0);
        self.send(Traffic::Mixed);
        let new = &self.required_traces() - &before;
        let seconds = (self.now() / SECOND) as u32;
        let window = Window { start_seconds: seconds - 1_800, end_seconds: seconds + 60 };
        for _ in 0..2 {
            assert_eq!(self.search_all(Some(window)).unwrap(), new);
            let request = TraceRequest::whole(TraceId(new.first().unwrap().to_be_bytes()));
            let found =
                self.run(async |node| node.reader.engine.trace_by_id(&tenant, request).await);
            assert!(!found.unwrap().unwrap().spans.is_empty());
            self.flush();
            self.request_indexing();
            self.restart(0);
        }
        self.pass(3 * HOUR);
        self.wait_until_quiet();
        assert_eq!(self.gauge("skein_catalog_lost_blocks"), 0);
        assert!(
            self.node().reader.catalog.snapshot(&tenant).blocklist.live().is_empty(),
            "new blocks stay unindexed"
        );
        if !self.required_traces().is_disjoint(&before) {
            let error = self.search_all(None).unwrap_err();
            assert!(
                error.kind() == ErrorKind::Unreadable && error.to_string().contains("GLACIER"),
                "{error}"
            );
            self.reach(Situation::SearchedBesideArchive);
        }
        self.bucket.state().refused.clear();
        self.pass(2 * MINUTE);
        self.disturb();
    }

    /// Returns the invisible traces of a user that can come back, as the query-frontend finds them.
    pub fn search_recoverable(&mut self, user: &str) -> Option<BTreeSet<u128>> {
        let (store, tenant) = (self.snapshot(), self.tenant().id.clone());
        let found = self.run(async |node| {
            let open = node.reader.catalog.snapshot(&tenant).deletions.clone();
            let Some(recoverable) =
                Recoverable::find(&store, &tenant, &open, &Action::Delete).await.unwrap()
            else {
                return BTreeSet::new();
            };
            let settings = EngineSettings { partitions: 1, ..EngineSettings::default() };
            let engine = Engine::new(
                store.clone(),
                recoverable.catalog.clone(),
                Arc::new(NoLiveSpans),
                settings,
            );
            let found = search(&engine, &tenant, Search::User(user.into()), None).await.unwrap();
            found.into_iter().filter(|&id| recoverable.has(id)).collect()
        })?;
        if !found.is_empty() {
            self.reach(Situation::RecoverableTraceErased);
        }
        Some(found)
    }

    pub fn erase_again_and_cancel(&mut self) {
        self.calm_down();
        self.flush();
        self.check();
        let [first @ Request { is_mask: false, is_cancelled: false, .. }] =
            &self.tenant().open.clone()[..]
        else {
            return;
        };
        let found = self.search_recoverable(&first.user).unwrap();
        let (id, now) = (BlockId::random(), self.time.now_unix_nano());
        self.store_request(&Arc::new(Deletion {
            id,
            action: Action::Delete,
            query: None,
            traces: found.iter().copied().collect(),
            times: std::iter::once(0..u64::MAX).collect(),
            receipt: Receipt { requested_unix_nano: now, ..Receipt::default() },
        }));
        let (store, tenant) = (self.bucket.reliable(), self.tenant().id.clone());
        let answer =
            self.run(async |_| cancel(&*store, &tenant, first.id, None, now).await.unwrap());
        let mut second = Request { id, requested: self.now(), ..first.clone() };
        let is_accepted = matches!(answer, Some(Cancel::Accepted(_)));
        if is_accepted {
            self.hide_reopened_masks();
        }
        let tenant = self.tenant_mut();
        if is_accepted {
            tenant.open.clear();
            // All other traces of the user must stay deleted.
            for trace in tenant
                .traces
                .values_mut()
                .filter(|it| it.user == first.user && !found.contains(&it.id))
            {
                if !trace.spans.iter().any(Span::is_protected) {
                    trace.fate = Fate::Undecided;
                    second.unlisted.push(trace.id);
                }
            }
        }
        tenant.open.push(second);
    }
}
