//! The state of a tenant: its rules in force, their alerts, and the messages that wait. It has all
//! that another process needs to go on, even if a file is broken by then.

use std::{
    collections::{BTreeSet, HashMap, VecDeque},
    sync::Arc,
};

use serde::{Deserialize, Serialize};

use crate::{
    alerts::Alert, directory::RuleFiles, evaluation::RuleState, labels::Labels, rule::Rule,
};

/// How often Alertmanagers get all firing alerts.
pub(crate) const SENDING_PERIOD: u32 = 60;
/// An Alertmanager ends an alert by itself this long after it was last sent.
pub(crate) const ALERT_LIFE: u32 = 4 * SENDING_PERIOD;
/// How long a resolved alert is sent again, as in Prometheus. An Alertmanager that restarts before
/// its `group_interval` has passed would otherwise never notify of the end.
const RESOLVED_RETENTION: u32 = 15 * 60;
/// The most messages that wait for the webhook, and their highest age.
const WEBHOOK_MESSAGES_MAX: usize = 5_000;
const WEBHOOK_AGE_MAX: u32 = 24 * 3600;

/// The rules of a tenant, as the API lists them.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub(crate) struct Listing {
    /// In the order of the files, and within a file as they are written.
    pub(crate) rules: Vec<Arc<RuleState>>,
    pub(crate) broken: Vec<BrokenFile>,
}

/// A file that cannot be used. Its earlier rules are in force. The API shows a failure of the saved
/// state in the same form.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub(crate) struct BrokenFile {
    pub(crate) file: String,
    pub(crate) error: String,
}

/// The news that an alert fires or has ended.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct Message {
    /// Counts the messages of the tenant.
    pub(crate) number: u64,
    pub(crate) made_at: u32,
    pub(crate) alert: Alert,
    pub(crate) ended_at: Option<u32>,
}

/// The messages that wait.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct Outbox {
    next_number: u64,
    /// The alerts that have ended within [`RESOLVED_RETENTION`]. Alertmanagers get them each period.
    pub(crate) ended: Vec<Arc<Message>>,
    /// The messages that the webhook has not accepted yet, the oldest first.
    pub(crate) webhook: VecDeque<Arc<Message>>,
    /// How many of the last of these [`TenantState::merge_equal_alerts`] has not seen.
    #[serde(skip)]
    unmerged: usize,
}

/// All that is saved for a tenant.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct TenantState {
    pub(crate) listing: Listing,
    pub(crate) outbox: Outbox,
}

impl Listing {
    /// Returns the pending and firing alerts of all rules.
    pub(crate) fn alerts(&self) -> impl Iterator<Item = &Alert> {
        self.rules.iter().flat_map(|state| &state.alerts)
    }

    /// Returns the listing for a tenant whose state cannot be used. If it has no rules, those of
    /// `files` are shown as failing, since nobody evaluates them.
    pub(crate) fn with_problem(&self, problem: BrokenFile, files: &RuleFiles) -> Self {
        let mut listing = self.clone();
        if listing.rules.is_empty() {
            listing.adopt(files);
            for state in &mut listing.rules {
                Arc::make_mut(state).error = Some(problem.error.clone());
            }
        }
        listing.broken.push(problem);
        listing
    }

    /// Puts the rules of `files` in force. A broken file keeps its earlier rules. Returns the
    /// states of the rules that are gone.
    pub(crate) fn adopt(&mut self, files: &RuleFiles) -> Vec<Arc<RuleState>> {
        let rules = self.rules_in_force(files);
        let mut earlier: Vec<_> = std::mem::take(&mut self.rules).into_iter().map(Some).collect();
        let mut successors: Vec<Option<Arc<RuleState>>> = vec![None; rules.len()];
        // Several rules may have the same name and labels. Match the unchanged ones first, so that
        // none takes the alerts of another.
        let tests: [fn(&Rule, &Rule) -> bool; 3] = [
            |new, old| new == old,
            |new, old| new.continues(old) && (&new.file, &new.group) == (&old.file, &old.group),
            Rule::continues,
        ];
        for fits in tests {
            for (rule, successor) in rules.iter().zip(&mut successors).filter(|it| it.1.is_none()) {
                let mut states = earlier.iter_mut();
                *successor = states.find_map(|state| state.take_if(|it| fits(rule, &it.rule)));
            }
        }
        let with_rule = |(rule, state): (Arc<Rule>, Option<Arc<RuleState>>)| match state {
            Some(state) if state.rule == rule => state,
            Some(state) => Arc::new(RuleState { rule, ..Arc::unwrap_or_clone(state) }),
            None => Arc::new(RuleState::new(rule)),
        };
        self.rules = rules.into_iter().zip(successors).map(with_rule).collect();
        let errors =
            files.files.iter().filter_map(|(file, it)| Some((&**file, it.as_ref().err()?)));
        self.broken = errors
            .chain(files.error.iter().map(|error| (".", error)))
            .map(|(file, error)| BrokenFile { file: file.to_owned(), error: error.clone() })
            .collect();
        earlier.into_iter().flatten().collect()
    }

    fn rules_in_force(&self, files: &RuleFiles) -> Vec<Arc<Rule>> {
        let is_kept = |rule: &&Arc<Rule>| match files.files.get(&rule.file) {
            Some(file) => file.is_err(),
            None => files.error.is_some(),
        };
        let kept = self.rules.iter().map(|state| &state.rule).filter(is_kept);
        let mut rules: Vec<_> =
            files.files.values().flatten().flatten().chain(kept).cloned().collect();
        rules.sort_by(|one, other| one.file.cmp(&other.file));
        rules
    }
}

impl Outbox {
    /// Returns true if nothing waits.
    pub(crate) fn is_empty(&self) -> bool {
        self.ended.is_empty() && self.webhook.is_empty()
    }

    /// Adds the news that an alert fires, or that it has ended at `ended_at`.
    pub(crate) fn add(&mut self, alert: Alert, ended_at: Option<u32>, now: u32) {
        let message = Arc::new(Message { number: self.next_number, made_at: now, alert, ended_at });
        self.next_number += 1;
        self.ended.extend(ended_at.map(|_| message.clone()));
        self.webhook.push_back(message);
        self.unmerged += 1;
    }

    /// Drops the messages that are too old, or too many for `bytes_max` in each list. Returns how
    /// many the webhook has lost. An Alertmanager loses nothing: it ends those alerts by itself.
    pub(crate) fn trim(&mut self, now: u32, bytes_max: usize) -> usize {
        self.ended.retain(|message| now < message.made_at + RESOLVED_RETENTION);
        self.ended.drain(..beyond(self.ended.iter(), bytes_max));
        let too_old = self.webhook.iter().take_while(|it| now >= it.made_at + WEBHOOK_AGE_MAX);
        let too_many = self.webhook.len().saturating_sub(WEBHOOK_MESSAGES_MAX);
        let dropped = too_old.count().max(too_many).max(beyond(self.webhook.iter(), bytes_max));
        self.webhook.drain(..dropped);
        dropped
    }
}

/// Returns how many of the first messages must go, so that the others fit into `bytes_max`.
fn beyond<'a>(
    messages: impl DoubleEndedIterator<Item = &'a Arc<Message>>,
    bytes_max: usize,
) -> usize {
    let mut bytes = 0;
    let fits = |message: &&Arc<Message>| {
        bytes += message.alert.bytes();
        bytes <= bytes_max
    };
    messages.rev().skip_while(fits).count()
}

impl TenantState {
    /// Drops those new messages for the webhook that are no news to it. It knows an alert by the labels
    /// that `sent_labels` returns, so equal alerts are one, which fires from the first start to the
    /// last end. The listing must show the changes that the messages tell of.
    pub(crate) fn merge_equal_alerts(&mut self, sent_labels: impl Fn(&Alert) -> Option<Labels>) {
        #[derive(Default)]
        struct Firing {
            now: isize,
            change: isize,
        }
        let Outbox { webhook, unmerged, .. } = &mut self.outbox;
        let new = webhook.split_off(webhook.len().saturating_sub(std::mem::take(unmerged)));
        let identity = |alert: &Alert| sent_labels(alert).map(|labels| labels.digest());
        let new = Vec::from_iter(new.into_iter().filter_map(|it| Some((identity(&it.alert)?, it))));
        if new.is_empty() {
            return;
        }
        let mut counts: HashMap<[u64; 2], Firing> = HashMap::new();
        for (id, message) in &new {
            counts.entry(*id).or_default().change +=
                if message.ended_at.is_some() { -1 } else { 1 };
        }
        let firing = self.listing.alerts().filter(|alert| alert.fired_at.is_some());
        for id in firing.filter_map(identity) {
            counts.entry(id).and_modify(|firing| firing.now += 1);
        }
        for (id, message) in new {
            let Some(Firing { now, change }) = counts.get(&id) else { continue };
            let is_news = if message.ended_at.is_some() { *now == 0 } else { now <= change };
            if is_news {
                counts.remove(&id);
                webhook.push_back(message);
            }
        }
    }

    /// Returns the alerts for an Alertmanager, each with its `endsAt`. If an alert fires again, or
    /// another rule has the same one, its earlier end is left out.
    pub(crate) fn for_alertmanager(&self, now: u32) -> Vec<(Alert, u32)> {
        let firing = self.listing.alerts().filter(|alert| alert.fired_at.is_some());
        let ended = self.outbox.ended.iter().rev().filter_map(|it| Some((&it.alert, it.ended_at?)));
        let mut seen: BTreeSet<&Labels> = BTreeSet::new();
        firing
            .map(|alert| (alert, now + ALERT_LIFE))
            .chain(ended)
            .filter(|(alert, _)| seen.insert(&alert.labels))
            .map(|(alert, ends_at)| (alert.clone(), ends_at))
            .collect()
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use crate::doubles::rule;

    fn files(rules: &[&str]) -> RuleFiles {
        let rules = rules.iter().map(|keys| rule(keys)).collect();
        RuleFiles { files: [("a.yaml".to_owned(), Ok(rules))].into(), error: None }
    }

    /// Returns a listing whose rules were last evaluated at the times 1, 2 and so on.
    fn evaluated(rules: &[&str]) -> Listing {
        let mut listing = Listing::default();
        listing.adopt(&files(rules));
        for (time, state) in (1..).zip(&mut listing.rules) {
            Arc::make_mut(state).evaluated_at = Some(time);
        }
        listing
    }

    fn times(states: &[Arc<RuleState>]) -> Vec<Option<u32>> {
        states.iter().map(|state| state.evaluated_at).collect()
    }

    #[test]
    fn a_rule_keeps_its_state_unless_its_name_or_labels_change() {
        let mut listing = evaluated(&[
            "alert: A, expr: '{.a}'",
            "alert: A, expr: '{.b}'",
            "alert: B, expr: '{}'",
            "alert: C, expr: '{}'",
        ]);
        let gone = listing.adopt(&files(&[
            "alert: A, expr: '{.new}', for: 5m",
            "alert: B, expr: '{}', labels: {a: b}",
            "alert: A, expr: '{.a}'",
        ]));
        assert_eq!(times(&listing.rules), [Some(2), None, Some(1)]);
        assert_eq!(listing.rules[0].rule.pending_for, 300);
        assert_eq!(times(&gone), [Some(3), Some(4)]);
    }

    #[test]
    fn a_broken_file_or_folder_keeps_its_rules_and_a_removed_file_does_not() {
        let mut listing = evaluated(&["alert: A, expr: '{}'"]);
        let broken = [("a.yaml".to_owned(), Err("wrong".to_owned()))].into();
        for files in [
            RuleFiles { files: broken, error: None },
            RuleFiles { error: Some("unreadable".to_owned()), ..RuleFiles::default() },
        ] {
            assert!(listing.adopt(&files).is_empty());
            assert_eq!((times(&listing.rules), listing.broken.len()), (vec![Some(1)], 1));
        }
        assert_eq!(listing.adopt(&RuleFiles::default()).len(), 1);
        assert!(listing.rules.is_empty() && listing.broken.is_empty());
    }

    #[test]
    fn the_outbox_of_dead_receivers_is_bounded() {
        let mut outbox = Outbox::default();
        (0..WEBHOOK_MESSAGES_MAX + 7).for_each(|_| outbox.add(Alert::default(), Some(90), 100));
        assert_eq!((outbox.trim(100, usize::MAX), outbox.webhook[0].number), (7, 7));
        assert_eq!((outbox.trim(100 + 14 * 60, usize::MAX), outbox.ended.is_empty()), (0, false));
        assert_eq!((outbox.trim(100 + 15 * 60, usize::MAX), outbox.ended.len()), (0, 0));
        assert_eq!(outbox.trim(100 + WEBHOOK_AGE_MAX, usize::MAX), WEBHOOK_MESSAGES_MAX);
        assert!(outbox.is_empty());
        (0..10).for_each(|_| outbox.add(Alert::default(), Some(90), 100));
        assert_eq!((outbox.trim(100, 3 * Alert::default().bytes()), outbox.ended.len()), (7, 3));
    }

    #[test]
    fn equal_alerts_fire_from_the_first_start_to_the_last_end() {
        let mut state =
            TenantState { listing: evaluated(&["alert: A, expr: '{}'"]), ..Default::default() };
        let alert = |pod: char| Alert {
            labels: Labels::from_iter([("pod", pod.to_string())]),
            fired_at: Some(60),
            ..Alert::default()
        };
        let mut before = "";
        for (pods, news) in [("ab", "F"), ("b", ""), ("c", ""), ("cd", ""), ("", "e"), ("a", "F")] {
            for pod in before.chars().filter(|pod| !pods.contains(*pod)) {
                state.outbox.add(alert(pod), Some(120), 120);
            }
            for pod in pods.chars().filter(|pod| !before.contains(*pod)) {
                state.outbox.add(alert(pod), None, 120);
            }
            Arc::make_mut(&mut state.listing.rules[0]).alerts = pods.chars().map(alert).collect();
            state.merge_equal_alerts(|_| Some(Labels::default()));
            let sent = state.outbox.webhook.drain(..).map(|it| it.ended_at.map_or('F', |_| 'e'));
            assert_eq!(sent.collect::<String>(), news, "from {before:?} to {pods:?}");
            before = pods;
        }
    }

    #[test]
    fn an_earlier_end_does_not_resolve_an_alert_that_fires_again() {
        let alert = Alert { fired_at: Some(60), ..Alert::default() };
        let mut state = TenantState::default();
        state.outbox.add(alert.clone(), Some(120), 120);
        state.outbox.add(alert.clone(), Some(180), 180);
        assert_eq!(state.for_alertmanager(200), [(alert.clone(), 180)]);
        state.listing = evaluated(&["alert: A, expr: '{}'"]);
        Arc::make_mut(&mut state.listing.rules[0]).alerts.push(alert.clone());
        assert_eq!(state.for_alertmanager(200), [(alert, 440)]);
    }
}
