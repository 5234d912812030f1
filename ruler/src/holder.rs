//! The work of the process that holds a tenant's lease: it starts the evaluations that are due,
//! saves their outcome, and then lets the alerts be sent.
//!
//! News is saved before it is sent. So the next holder never takes back an alert that was sent.
//! It sends a message to the webhook again if this process died before it could save the success.

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use skein_base::{
    clock::{Stopwatch, format_duration},
    error::{Error, Result},
    stop,
    tenant::TenantId,
};
use tokio::task::JoinSet;

use crate::{
    delivery::Delivery,
    directory::RuleFiles,
    evaluation::{Evaluated, Evaluator, RuleState},
    heartbeat::Progress,
    memory::{RuleMemory, TenantMemory},
    rule::Expression,
    ruler::Shared,
    samples,
    schedule::{self, Due},
    state::TenantState,
    tenant::Tenant,
    time::{self, Backoff},
};

/// A query may take the interval of its rule, within these bounds.
const TIMEOUT_MIN: u32 = 30;
const TIMEOUT_MAX: u32 = 300;
/// The search for traces may delay alerts by half the interval, within these bounds.
const EXAMPLES_TIME_MIN: u32 = 5;
const EXAMPLES_TIME_MAX: u32 = 30;
/// While evaluations run, news waits this long for further news, so that one request saves all.
const GATHERING: u32 = 2;
/// The state is saved at least this often, which replaces one that is lost or corrupt.
const SAVED_AGE_MAX: u32 = 3600;
/// How long a stopping process waits for the answers to its requests.
const LAST_ANSWERS: Duration = Duration::from_secs(2);

/// The reason why a process no longer holds a lease.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Release {
    /// The lease has ended, or another process has it.
    Lost,
    /// The process has released the lease for one that holds fewer.
    Moved,
    /// The tenant has no rules any more, or the process stops.
    Done,
}

/// An evaluation that has ended.
struct Finished {
    /// The place of the rule in the listing.
    at: usize,
    due: Due,
    seconds: f64,
    outcome: Result<Evaluated>,
}

/// Evaluates the rules of a tenant.
pub(crate) struct LeaseHolder<'a> {
    tenant: &'a mut Tenant,
    shared: Arc<Shared>,
    state: TenantState,
    /// The files whose rules are in force. None at the beginning.
    files: Option<Arc<RuleFiles>>,
    memory: Arc<TenantMemory>,
    /// The memory of each rule in the listing.
    rule_memory: Vec<Arc<RuleMemory>>,
    evaluations: JoinSet<Finished>,
    /// The places of the rules that are being evaluated.
    running: BTreeSet<usize>,
    delivery: Delivery,
    held_since: u32,
    /// The end of the lease in the saved state.
    saved_until: u32,
    /// The same, or the later time to which the heartbeat has extended it.
    lease_until: u32,
    saving: Backoff,
    /// True if the state differs from the saved one by more than its [`Progress`].
    is_changed: bool,
    /// True if a rule was evaluated after the state was saved.
    has_progress: bool,
    /// True while the heartbeat carries the progress.
    is_covered: bool,
    /// Since when the state has had unsaved news: other alerts, other states, or other rules.
    news_since: Option<u32>,
    /// True if the webhook has accepted messages that the saved state still has.
    has_sent: bool,
}

impl<'a> LeaseHolder<'a> {
    pub(crate) fn new(tenant: &'a mut Tenant, state: TenantState, lease_until: u32) -> Self {
        tenant.shared.leases.roster.set_held(
            &tenant.id,
            lease_until,
            Arc::new(state.listing.clone()),
        );
        Self {
            held_since: tenant.shared.now(),
            saved_until: lease_until,
            has_progress: false,
            is_covered: false,
            shared: tenant.shared.clone(),
            delivery: Delivery::new(tenant.shared.clone(), tenant.id.clone()),
            memory: tenant.shared.memory.of_tenant(),
            rule_memory: Vec::new(),
            tenant,
            state,
            files: None,
            evaluations: JoinSet::new(),
            running: BTreeSet::new(),
            lease_until,
            saving: Backoff::default(),
            is_changed: false,
            news_since: None,
            has_sent: false,
        }
    }

    /// Works until the lease is lost or no longer needed.
    pub(crate) async fn run(mut self) -> Release {
        loop {
            if *self.tenant.stop.borrow() {
                self.hand_over().await;
                return Release::Done;
            }
            if self.has_lapsed() {
                return Release::Lost;
            }
            self.follow_heartbeat();
            self.follow_files().await;
            self.trim_outbox();
            if self.should_move() {
                self.hand_over().await;
                return Release::Moved;
            }
            self.start_evaluations();
            if self.must_save() && !self.save().await {
                return Release::Lost;
            }
            // Without a store, alerts that may come twice are better than none.
            if (self.news_since.is_none() || self.saving.is_failing()) && !self.has_lapsed() {
                self.delivery.start(&self.state, &self.tenant.metrics, self.shared.now());
            }
            if self.files.as_ref().is_some_and(|it| it.is_empty()) && self.state.outbox.is_empty() {
                if let Err(error) = self.shared.leases.remove(&self.tenant.id).await {
                    tracing::warn!(tenant = %self.tenant.id, %error, "failed to delete the state of removed rules");
                }
                return Release::Done;
            }
            self.wait().await;
        }
    }

    /// Returns true if another process may have taken over. A single process has no successor, so
    /// it goes on.
    fn has_lapsed(&self) -> bool {
        self.shared.now() >= self.lease_until && !self.shared.leases.is_alone()
    }

    fn follow_heartbeat(&mut self) {
        let standing = self.shared.leases.roster.standing(&self.tenant.id, self.saved_until);
        // A save that has failed may still have replaced the lease that the heartbeat names.
        self.is_covered = standing.is_covered && !self.saving.is_failing();
        if let Some(until) = standing.until.filter(|_| self.is_covered) {
            self.lease_until = self.lease_until.max(until);
        }
    }

    /// Returns true if another process asks for the lease, and a handover would repeat no work.
    fn should_move(&self) -> bool {
        let peers = self.shared.leases.roster.peers();
        // If the other process has not taken the lease after an earlier request, it must ask again.
        peers.seen_at > self.held_since
            && peers.is_requested(&self.tenant.id)
            && self.running.is_empty()
            && self.news_since.is_none()
            && self.state.outbox.webhook.is_empty()
            && !self.saving.is_failing()
    }

    /// Passes the listing to the heartbeat, unless it has changes that only a save can keep.
    fn pass_on_progress(&self) {
        if !self.is_changed && self.news_since.is_none() {
            let listing = Arc::new(self.state.listing.clone());
            self.shared.leases.roster.set_held(&self.tenant.id, self.saved_until, listing);
        }
    }

    /// Waits until something ends or changes, at most until the next second.
    async fn wait(&mut self) {
        tokio::select! {
            Some(Ok(finished)) = self.evaluations.join_next() => {
                self.finish(finished).await;
                self.show();
            }
            Some(sent) = self.delivery.next() => {
                let (outbox, now) = (&mut self.state.outbox, self.shared.now());
                self.has_sent |= self.delivery.end(sent, outbox, &self.tenant.metrics, now);
            }
            Ok(()) = self.tenant.files.changed() => {}
            Ok(()) = self.tenant.stop.changed() => {}
            () = time::next_second(&*self.shared.clock) => {}
        }
    }

    /// Puts changed files in force, and ends the alerts and series of the rules that are gone.
    async fn follow_files(&mut self) {
        let files = self.tenant.read_files();
        if self.files.as_ref().is_some_and(|known| Arc::ptr_eq(known, &files)) {
            return;
        }
        // The places of the rules change. Their evaluations are still due, and start again.
        (self.evaluations, self.running) = (JoinSet::new(), BTreeSet::new());
        let now = self.shared.now();
        for gone in self.state.listing.adopt(&files) {
            for alert in &gone.alerts {
                if let Some(fired_at) = alert.fired_at {
                    self.state.outbox.add(alert.clone(), Some(now.max(fired_at)), now);
                }
            }
            if let Some(samples) = samples::last(&gone, now)
                && let Err(error) =
                    self.shared.record(&self.tenant.id, gone.rule.kind, samples).await
            {
                tracing::warn!(tenant = %self.tenant.id, %error, "failed to write stale markers for removed series");
            }
        }
        self.merge_equal_alerts();
        self.rule_memory =
            self.memory.of_rules(self.state.listing.rules.iter().map(|it| it.bytes()));
        self.files = Some(files);
        self.news_since.get_or_insert(now);
        self.delivery.hurry();
        self.show();
    }

    fn merge_equal_alerts(&mut self) {
        let (receivers, tenant) = (&self.shared.receivers, &self.tenant.id);
        if receivers.webhook.is_some() {
            self.state.merge_equal_alerts(|alert| receivers.labels(alert, tenant));
        }
    }

    fn trim_outbox(&mut self) {
        let (outbox, receivers) = (&mut self.state.outbox, &self.shared.receivers);
        if receivers.alertmanagers.is_empty() {
            outbox.ended.clear();
        }
        if receivers.webhook.is_none() {
            outbox.webhook.clear();
        }
        let dropped = outbox.trim(self.shared.now(), self.memory.outbox_bytes());
        self.tenant.metrics.dropped.inc_by(dropped as u64);
    }

    /// Starts the evaluations that have been due for longest. A tenant starts only as many as it
    /// may hold slots, however many rules it has.
    fn start_evaluations(&mut self) {
        let rules = &self.state.listing.rules;
        let now = self.shared.now().saturating_sub(self.shared.lag);
        let idle = rules.iter().enumerate().filter(|(at, _)| !self.running.contains(at));
        let mut due: Vec<(Due, usize)> = idle
            .filter_map(|(at, state)| {
                Some((schedule::due(state, now, self.shared.started_at)?, at))
            })
            .collect();
        // Order by the last evaluation. With equal due times, the last rules of a tenant that
        // cannot keep up would never get their turn.
        due.sort_by_key(|&(_, at)| rules[at].evaluated_at);
        let room = self.shared.slots.tenant_max().saturating_sub(self.running.len());
        for (due, at) in due.into_iter().take(room) {
            self.running.insert(at);
            let (shared, before) = (self.shared.clone(), rules[at].after_downtime(due.downtime));
            let memory = self.rule_memory[at].clone();
            let evaluator = shared.evaluator(&self.tenant.id);
            self.evaluations.spawn(async move {
                let _slot = shared.slots.acquire(&evaluator.tenant).await;
                let watch = Stopwatch::start();
                // In a task of its own, a panic is only a failed evaluation.
                let outcome = stop::spawned(evaluate(evaluator, before, memory, due.time)).await;
                Finished { at, due, seconds: watch.seconds(), outcome }
            });
        }
    }

    async fn finish(&mut self, Finished { at, due, seconds, outcome }: Finished) {
        self.running.remove(&at);
        let (metrics, now) = (&self.tenant.metrics, self.shared.now());
        metrics.evaluations.inc();
        metrics.missed.inc_by(due.missed.into());
        self.shared.metrics.evaluation_seconds.observe(seconds);
        let before = self.state.listing.rules[at].clone();
        let outcome = record(&self.shared, &self.tenant.id, &before, outcome, due.time).await;
        let after = match outcome {
            Ok(Evaluated { state, ended, template_failures, .. }) => {
                metrics.template_failures.inc_by(template_failures);
                for warning in state.warnings.iter().skip(before.warnings.len()) {
                    tracing::warn!(tenant = %self.tenant.id, rule = before.rule.name, "{warning}");
                }
                let fired = state.alerts.iter().filter(|alert| alert.fired_at == Some(due.time));
                let fired = fired.map(|alert| (alert.clone(), None));
                for (alert, end) in ended.into_iter().map(|it| (it, Some(due.time))).chain(fired) {
                    self.state.outbox.add(alert, end, now);
                    self.delivery.hurry();
                }
                state
            }
            Err(error) => {
                metrics.failures.inc();
                if before.error.is_none() {
                    tracing::warn!(tenant = %self.tenant.id, rule = before.rule.name, %error, "rule evaluation failed; its alerts keep their current state");
                }
                before.after_downtime(due.downtime).failed(due.time, &error)
            }
        };
        if is_news(&before, &after) {
            self.news_since.get_or_insert(now);
        }
        self.is_changed |= !Progress::covers(&before, &after);
        self.rule_memory[at].set(after.bytes());
        self.state.listing.rules[at] = Arc::new(RuleState { evaluation_seconds: seconds, ..after });
        self.merge_equal_alerts();
        self.has_progress = true;
        self.pass_on_progress();
    }

    /// Passes the present rules and alerts to the API and the metrics.
    fn show(&mut self) {
        let listing = &self.state.listing;
        // The lock covers both, so that a client never sees one change without the other.
        let mut shown = self.tenant.shown.lock();
        shown.listing = Some(Arc::new(listing.clone()));
        self.tenant.metrics.show(listing);
    }

    /// News is saved at once. Other changes are saved when all evaluations have ended, but at most four
    /// times per lease. New times and values, and the renewal of the lease, are left to the heartbeat
    /// while this works.
    fn must_save(&self) -> bool {
        let (now, lease) = (self.shared.now(), self.shared.leases.seconds);
        let [age, lease_age] =
            [self.saved_until, self.lease_until].map(|end| now.abs_diff(end.saturating_sub(lease)));
        let (is_idle, is_changed) =
            (self.running.is_empty(), self.is_changed || self.has_progress && !self.is_covered);
        let is_due =
            self.news_since.is_some_and(|since| is_idle || now.abs_diff(since) >= GATHERING)
                || self.has_sent && (self.state.outbox.webhook.is_empty() || age >= GATHERING)
                || is_changed && is_idle && age >= lease.div_ceil(4)
                || lease_age >= lease * 2 / 3
                || age >= SAVED_AGE_MAX;
        is_due && self.saving.is_over(now)
    }

    /// Saves the state and renews the lease. Returns false if another process holds the lease.
    async fn save(&mut self) -> bool {
        let (leases, id) = (&self.shared.leases, &self.tenant.id);
        // Among thousands of tenants, a save waits long for its turn. The heartbeat must go on meanwhile.
        let alive = async {
            loop {
                time::next_second(&*self.shared.clock).await;
                leases.roster.standing(id, self.saved_until);
            }
        };
        let saved = tokio::select! {
            saved = leases.save(id, &self.state, leases.seconds) => saved,
            never = alive => never,
        };
        self.tenant.report("failed to save the state of the rules", saved.as_ref().err());
        match saved {
            Ok(None) => return false,
            Ok(Some(until)) => {
                (self.lease_until, self.saving) = (until, Backoff::default());
                (self.is_changed, self.news_since, self.has_sent) = (false, None, false);
                (self.saved_until, self.has_progress) = (self.lease_until, false);
                self.pass_on_progress();
            }
            Err(error) => {
                let pause_max = leases.seconds / if leases.is_alone() { 2 } else { 12 };
                if self.saving.fail(self.shared.now(), pause_max) {
                    tracing::warn!(tenant = %self.tenant.id, %error, "failed to save rule state; a restart would lose it");
                }
            }
        }
        true
    }

    /// Saves the state with a lease that has ended, so that another process need not wait.
    async fn hand_over(&mut self) {
        self.evaluations = JoinSet::new();
        let last_answers = async {
            while let Some(sent) = self.delivery.next().await {
                let now = self.shared.now();
                self.delivery.end(sent, &mut self.state.outbox, &self.tenant.metrics, now);
            }
        };
        // The next holder sends the messages that have no answer by then.
        let _ = tokio::time::timeout(LAST_ANSWERS, last_answers).await;
        let tenant = &self.tenant.id;
        if let Err(error) = self.shared.leases.save(tenant, &self.state, 0).await {
            tracing::warn!(%tenant, %error, "failed to save the final rule state");
        }
    }
}

/// Returns true if other processes must learn of this evaluation at once.
fn is_news(before: &RuleState, after: &RuleState) -> bool {
    let health = |state: &RuleState| {
        (state.evaluated_at.is_some(), state.error.is_some(), state.warnings.len())
    };
    let alerts = [before, after].map(|state| {
        state.alerts.iter().map(|it| (&it.labels, &it.current_labels, it.fired_at, it.absent_since))
    });
    let [earlier, later] = alerts;
    health(before) != health(after) || !earlier.eq(later)
}

/// Records the samples of an evaluation. Its own task must not do this: a reload or a stop may abort
/// the task, and the repeated evaluation would write other samples for the same time.
async fn record(
    shared: &Shared,
    tenant: &TenantId,
    before: &RuleState,
    outcome: Result<Evaluated>,
    time: u32,
) -> Result<Evaluated> {
    let (mut evaluated, rule) = (outcome?, &before.rule);
    if let Some(samples) = evaluated.samples.take() {
        shared.record(tenant, rule.kind, samples).await?;
    } else if shared.recorder.has_targets() {
        let samples = samples::of_alerts(before, &evaluated.state.alerts, time);
        // An alert without its history is better than no alert.
        if let Err(error) = shared.record(tenant, rule.kind, samples).await {
            evaluated.state.warnings.push(format!("failed to record the ALERTS series: {error}"));
        }
    }
    Ok(evaluated)
}

/// Runs an evaluation within its time.
async fn evaluate(
    evaluator: Evaluator,
    before: Arc<RuleState>,
    memory: Arc<RuleMemory>,
    time: u32,
) -> Result<Evaluated> {
    let rule = &before.rule;
    // An analysis usually serves two evaluations, and costs most when it first finds an incident.
    let intervals = if matches!(rule.expression, Expression::Changes(_)) { 2 } else { 1 };
    let seconds = rule.interval.saturating_mul(intervals).clamp(TIMEOUT_MIN, TIMEOUT_MAX);
    let limit = Duration::from_secs(seconds.into());
    let late = |_| {
        Error::unavailable(format!(
            "the query took more than {}: use a shorter window, a stricter filter or a longer interval",
            format_duration(limit)
        ))
    };
    let evaluating = async {
        let answer = evaluator.ask(rule, &before.incidents, time).await?;
        evaluator.apply(&before, answer, &memory, time).await
    };
    let mut evaluated = tokio::time::timeout(limit, evaluating).await.map_err(late)??;
    let limit = (rule.interval / 2).clamp(EXAMPLES_TIME_MIN, EXAMPLES_TIME_MAX);
    let examples = evaluator.add_examples(&mut evaluated, usize::MAX, time);
    // The remaining alerts get their traces in the next evaluations.
    let _ = tokio::time::timeout(Duration::from_secs(limit.into()), examples).await;
    Ok(evaluated)
}
