//! The requests of operators about single traces: keep, release, delete and mask. They are stored as
//! `frontend/src/keeping.rs` and `frontend/src/deletions/` do.

use std::{collections::BTreeSet, sync::Arc};

use futures::executor::block_on;
use skein_base::clock::Clock;
use skein_catalog::{
    deletions::{self, Action, Deletion, Receipt, State},
    kept,
    manifest::{Manifest, manifest_path},
    ranges::Ranges,
};
use skein_spans::BlockId;
use skein_store::checksum::from_json;

use crate::{
    Situation,
    checks::Search,
    model::{Fate, Request, Tenant, Trace},
    process::Node,
    spans::{USER, has_text},
    time::{DAY, HOUR, MINUTE, shown},
    world::Simulation,
};

/// A part of the problem that names a replaced block without a meta.
pub const LOST_ORIGINAL: &str = "has no meta.json, so its deleted or masked spans stay erased";

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Erasure {
    pub is_mask: bool,
    pub is_by_query: bool,
    /// If true, it concerns the user of the subject.
    pub is_of_subject: bool,
}

impl Simulation {
    pub fn keep(&mut self) {
        let is_there = |tenant: &Tenant, trace: &Trace| {
            let is_promised = |span| tenant.is_promised(trace, span);
            !trace.is_erasing() && trace.spans.iter().any(is_promised)
        };
        let Some(id) = self.any_trace(is_there) else { return };
        let until = self.now() + self.random.pick(&[DAY, 6 * DAY, 15 * DAY, 40 * DAY]);
        self.change_kept(id, Some(until));
    }

    pub fn release(&mut self) {
        let Some(id) = self.any_trace(|tenant, it| tenant.is_kept(it) && !it.is_erasing()) else {
            return;
        };
        self.change_kept(id, None);
    }

    pub fn change_kept(&mut self, id: u128, until: Option<u64>) {
        self.note(format!("  trace {id:x} until {:?}", until.map(shown)));
        let (tenant, store, now) =
            (self.tenant().id.clone(), self.bucket.reliable(), self.time.now_unix_nano());
        let change = async |_: Node| match until {
            Some(until) => kept::add(&*store, &tenant, id, until, now).await,
            None => kept::remove(&*store, &tenant, id).await.map(drop),
        };
        let changed = loop {
            if let Some(changed) = self.run(change) {
                break changed;
            }
        };
        if let Err(error) = changed {
            return self.excuses().accept("keeping a trace", &error);
        }
        let until = until.unwrap_or(self.now());
        self.tenant_mut().keep(id, until);
        self.subject = Some(id);
    }

    /// Deletes or masks all traces of a user.
    pub fn erase(&mut self, erasure: Erasure) {
        let subject = self.subject.filter(|_| erasure.is_of_subject);
        let chosen =
            self.any_trace(|_, it| !it.is_erasing() && subject.is_none_or(|id| id == it.id));
        let Some(user) = chosen.map(|id| self.tenant().traces[&id].user.clone()) else { return };
        let own = self.tenant().traces.values().filter(|trace| trace.user == user);
        let own: Vec<Trace> = own.cloned().collect();
        let search = Search::User(user.clone());
        let mut ids: BTreeSet<u128> = own.iter().map(|trace| trace.id).collect();
        let mut times: Ranges = std::iter::once(0..u64::MAX).collect();
        if erasure.is_by_query {
            let found = self.with_check(async |check| {
                check.reader.poller.refresh(&check.model.id).await.ok()?;
                check.search(&search).await
            });
            let mut found = found.flatten();
            if self.mistake.is_some() {
                found = found
                    .zip(self.search_recoverable(&user))
                    .map(|(visible, others)| &visible | &others);
            }
            // The frontend refuses a request whose search may have missed a block.
            let Some(found) = found.filter(|it| !it.is_empty() && self.damage.is_none()) else {
                return;
            };
            let spans = own.iter().filter(|it| found.contains(&it.id)).flat_map(|it| &it.spans);
            times = spans
                .map(|it| Ranges::seconds(it.start - HOUR, it.start + it.duration + HOUR))
                .collect();
            ids = found;
        }
        let action = match (erasure.is_mask, self.random.one_in(2)) {
            (false, _) => Action::Delete,
            (true, true) => {
                Action::Mask { attributes: vec![USER.into()], pattern: None, detectors: Vec::new() }
            }
            (true, false) => Action::Mask {
                attributes: Vec::new(),
                pattern: Some(user.clone()),
                detectors: Vec::new(),
            },
        };
        let (requested_unix_nano, traces) = (self.time.now_unix_nano(), ids.len() as u64);
        let deletion = Arc::new(Deletion {
            id: BlockId::random(),
            action,
            query: erasure.is_by_query.then(|| search.text()),
            traces: ids.iter().copied().collect(),
            times,
            receipt: Receipt { requested_unix_nano, traces, ..Receipt::default() },
        });
        self.note(format!("  request {} for {user}: traces {ids:x?}", deletion.id));
        self.store_request(&deletion);

        if own.iter().any(|trace| !ids.contains(&trace.id) && trace.has_late_spans()) {
            self.reach(Situation::ErasedUserOfDownsampledPatch);
        }
        let (Erasure { is_mask, .. }, id, requested) = (erasure, deletion.id, self.now());
        let tenant = self.tenant_mut();
        let fate = if is_mask { Fate::Masking } else { Fate::Deleted };
        tenant.set_fate(&user, fate, |trace| ids.contains(&trace.id));
        tenant.set_fate(&user, Fate::Undecided, |trace| !ids.contains(&trace.id));
        tenant.open.push(Request {
            id,
            user,
            is_mask,
            is_cancelled: false,
            lacks_originals: false,
            rewritten: None,
            requested,
            is_clock_set_back: false,
            unlisted: own.iter().map(|trace| trace.id).filter(|id| !ids.contains(id)).collect(),
        });
        if !is_mask && self.random.one_in(4) {
            self.send_late_to(&deletion.traces[..1], false);
        }
    }

    pub fn store_request(&mut self, deletion: &Arc<Deletion>) {
        let (tenant, store) = (self.tenant().id.clone(), self.bucket.reliable());
        // The sender of an interrupted request cannot know whether it is stored.
        let countdown = self.bucket.state().kill_countdown.take();
        self.run(async |node| {
            deletions::create(&*store, &tenant, deletion).await.unwrap();
            node.reader.catalog.set_deletion(&tenant, deletion.clone());
            node.wake_scheduler();
            if deletion.action != Action::Delete {
                // After a failure, the ingester learns of the mask at its next poll.
                drop(node.filter.refresh().await);
            }
        });
        self.bucket.state().kill_countdown = countdown;
    }

    /// Reads the receipts of the tenant's open requests, and checks what they promise.
    pub fn follow_requests(&mut self) {
        self.change_finished_masks(false, Fate::Masking, Fate::Masked);
        if self.tenant().open.is_empty() {
            return;
        }
        let (store, now) = (self.snapshot(), self.now());
        let is_undoing = self.tenant().open.iter().any(|request| request.is_cancelled);
        for mut request in std::mem::take(&mut self.tenant_mut().open) {
            let read = deletions::read(&*store, &self.tenant().id, request.id);
            let receipt = match block_on(read) {
                Ok(found) => found.expect("a request has vanished").receipt,
                Err(error) => {
                    self.excuses().accept("reading a request", &error);
                    Receipt::default()
                }
            };
            if request.is_cancelled && receipt.is_undone() {
                // The store has the receipt a moment before the process knows it.
                self.wait_until_quiet();
                self.end_cancellation(&request, &receipt.obstacles);
                continue;
            }
            if receipt.state == State::Erased {
                self.finish(request);
                continue;
            }
            if request.rewritten.is_some() {
                // An expiring block looks unindexed until it is marked, so a mask hides its traces for a moment.
                self.wait_until_quiet();
            }
            // A mask hides its traces until old blocks are indexed again, which a failing store delays.
            let is_reindexing = self.bucket.state().failure_percent > 0
                && request.is_mask
                && self.stored_manifest_needs_listing();
            let tenant = self.tenant_mut();
            assert!(!tenant.has_had_time(request.requested), "{request:?} never ends: {receipt:?}");
            if request.is_mask && !request.is_cancelled {
                // A cancellation may bring back old blocks, which are masked again.
                let is_rewritten =
                    receipt.rewritten_unix_nano.is_some() && !is_undoing && !is_reindexing;
                request.rewritten = request.rewritten.or(Some(now)).filter(|_| is_rewritten);
                let is_visible = !request.is_clock_set_back
                    && request.rewritten.is_some_and(|since| now > since + 10 * MINUTE);
                let fate = if is_visible { Fate::Masked } else { Fate::Masking };
                tenant.set_fate(&request.user, fate, |trace| trace.fate != Fate::Undecided);
            }
            tenant.open.push(request);
        }
    }

    /// Reads the manifest without a request, so that no random number is drawn.
    fn stored_manifest_needs_listing(&self) -> bool {
        let path = manifest_path(&self.tenant().id);
        let stored = self.bucket.state().objects.get(path.as_ref()).map(|it| it.bytes.clone());
        stored
            .is_none_or(|it| from_json::<Manifest>(&path, &it).map_or(true, |it| it.needs_listing))
    }

    /// All traces of a cancelled request must be back, unless `problems` name an original that a backup lacked.
    pub fn end_cancellation(&mut self, request: &Request, problems: &[String]) {
        if !request.lacks_originals || !problems.iter().any(|it| it.contains(LOST_ORIGINAL)) {
            self.tenant_mut().set_fate(&request.user, Fate::Untouched, |_| true);
            self.reach(Situation::RequestUndone);
        }
    }

    /// Lets open masks hide their traces again, as they do while old blocks wait for indexing.
    pub fn hide_masked_traces(&mut self) {
        let requests = self.tenants.iter_mut().flat_map(|tenant| &mut tenant.open);
        requests.for_each(|request| request.rewritten = None);
        self.hide_reopened_masks();
    }

    /// Does the same for the finished masks that a move has opened again. A rollback makes them begin again.
    pub fn hide_reopened_masks(&mut self) {
        self.change_finished_masks(true, Fate::Masked, Fate::Masking);
    }

    /// Changes the fate of the traces of finished masks, of those that a move has opened again or of the others.
    fn change_finished_masks(&mut self, is_reopened: bool, from: Fate, to: Fate) {
        for tenant in &mut self.tenants {
            let is_meant = |request: &&Request| {
                let path = deletions::open_path(&tenant.id, request.id);
                request.is_mask
                    && self.bucket.state().objects.contains_key(path.as_ref()) == is_reopened
                    && tenant.open.iter().all(|open| open.user != request.user)
            };
            let users = tenant.erased.iter().filter(is_meant).map(|it| it.user.clone());
            for user in users.collect::<Vec<_>>() {
                tenant.set_fate(&user, to, |trace| trace.fate == from);
            }
        }
    }

    fn finish(&mut self, request: Request) {
        assert!(!request.is_cancelled, "{request:?} is erased although it was cancelled");
        // The store has the receipt a moment before the process knows it.
        self.wait_until_quiet();
        let objects = self.objects();
        let left = objects.iter().filter(|(_, object)| has_text(&object.bytes, &request.user));
        let left: Vec<&String> = left.map(|(path, _)| path).collect();
        assert!(
            left.is_empty(),
            "{request:?} is erased, but these objects have the text: {left:?}"
        );
        let fate = if request.is_mask { Fate::Masked } else { Fate::Deleted };
        self.tenant_mut().set_fate(&request.user, fate, |_| true);
        self.tenant_mut().erased.push(request);
        self.reach(Situation::Erased);
    }
}
