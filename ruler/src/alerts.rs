//! The states of an alert.
//!
//! ```text
//!          appears             has appeared for `for`          is absent for `keep_firing_for`
//! (none) ──────────▶ pending ─────────────────────────▶ firing ───────────────────────────────▶ ended
//!    ▲                  │
//!    └──── is absent ───┘
//! ```
//!
//! If `for` is raised beyond the age of a firing alert, it ends and is pending again.

use std::{collections::BTreeMap, sync::Arc};

use serde::{Deserialize, Serialize};

use crate::{labels::Labels, rule::Rule, template::exponent_text};

/// An alert that is pending or firing. Its labels identify it.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct Alert {
    /// The labels, with `alertname`.
    pub labels: Labels,
    /// The labels that the API shows, if an incident's origin or kind has changed since it fired.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub current_labels: Option<Labels>,
    /// The annotations of its last appearance.
    pub annotations: Labels,
    /// The value of its last appearance.
    #[serde(with = "as_text")]
    pub value: f64,
    /// The address of the query over the window of its last appearance.
    pub generator_url: Arc<str>,
    /// The evaluation in which it appeared. The alert of an incident is backdated towards its start.
    pub active_at: u32,
    /// The seconds since `active_at` in which no process evaluated the rule. They do not count
    /// towards `for`.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub downtime: u32,
    /// The evaluation in which it began to fire. None while it is pending.
    pub fired_at: Option<u32>,
    /// Its value in that evaluation, in the form of Prometheus.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub fired_value: Option<String>,
    /// The first of the evaluations in a row from which it was absent.
    pub absent_since: Option<u32>,
    /// A trace that shows it.
    pub trace_id: Option<String>,
    /// The evaluation in which a trace was last searched for.
    pub searched_at: Option<u32>,
}

impl Alert {
    /// Returns its memory. The address counts although alerts share it: each is saved with a copy.
    pub(crate) fn bytes(&self) -> usize {
        size_of::<Self>()
            + self.labels.bytes()
            + self.current_labels.as_ref().map_or(0, Labels::bytes)
            + self.annotations.bytes()
            + self.generator_url.len()
    }

    /// Returns the name of its state.
    pub(crate) fn state(&self) -> &'static str {
        if self.fired_at.is_some() { "firing" } else { "pending" }
    }
}

fn is_zero(seconds: &u32) -> bool {
    *seconds == 0
}

/// JSON has no numbers for infinity and NaN.
mod as_text {
    use serde::{Deserialize, Deserializer, Serializer, de};

    pub(super) fn serialize<S: Serializer>(value: &f64, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(value)
    }

    pub(super) fn deserialize<'de, D: Deserializer<'de>>(deserializer: D) -> Result<f64, D::Error> {
        String::deserialize(deserializer)?.parse().map_err(de::Error::custom)
    }
}

/// The alerts of a rule after an evaluation.
#[derive(Debug, Default)]
pub(crate) struct Step {
    /// The pending and firing alerts.
    pub(crate) alerts: Vec<Alert>,
    /// The alerts that were firing and have ended.
    pub(crate) ended: Vec<Alert>,
}

/// Applies the evaluation at `time` to the alerts of a rule. `appearing` has an alert without a
/// history for each result. Unless the results are complete, an alert that is not among them may
/// not be absent, so it stays as it is.
pub(crate) fn step(
    rule: &Rule,
    before: &[Alert],
    mut appearing: Vec<Alert>,
    is_complete: bool,
    time: u32,
) -> Step {
    let mut before: BTreeMap<&Labels, &Alert> =
        before.iter().map(|alert| (&alert.labels, alert)).collect();
    let has_waited = |alert: &Alert| {
        time.saturating_sub(alert.active_at).saturating_sub(alert.downtime) >= rule.pending_for
    };
    let mut ended = Vec::new();
    for alert in &mut appearing {
        alert.active_at = time;
        if let Some(earlier) = before.remove(&alert.labels) {
            (alert.active_at, alert.downtime) = (earlier.active_at, earlier.downtime);
            alert.fired_at = earlier.fired_at;
            alert.fired_value.clone_from(&earlier.fired_value);
            alert.searched_at = earlier.searched_at;
            alert.trace_id = alert.trace_id.take().or_else(|| earlier.trace_id.clone());
        }
        if has_waited(alert) {
            if alert.fired_at.is_none() {
                alert.fired_at = Some(time);
                alert.fired_value = Some(exponent_text(alert.value));
            }
        } else if alert.fired_at.is_some() {
            ended.push(alert.clone());
            alert.fired_at = None;
            alert.fired_value = None;
        }
    }
    let mut step = Step { alerts: appearing, ended };
    for absent in before.into_values() {
        if !is_complete {
            step.alerts.push(absent.clone());
        } else if absent.fired_at.is_some() {
            let since = absent.absent_since.unwrap_or(time);
            let has_ended =
                time.saturating_sub(since) >= rule.keep_firing_for || !has_waited(absent);
            let list = if has_ended { &mut step.ended } else { &mut step.alerts };
            list.push(Alert { absent_since: Some(since), ..absent.clone() });
        }
    }
    step
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use std::time::Duration;

    use skein_base::clock::TestClock;

    use super::*;
    use crate::{doubles::rule, time};

    /// Evaluates a rule once a minute. In `presence`, `x` says that the alert appears. The answer
    /// has a letter per minute: `p`ending, `F`iring, `e`nded or `.` for none.
    fn states(settings: &str, presence: &str) -> String {
        let rule = rule(&format!("alert: A, expr: '{{}}', {settings}"));
        let (clock, mut alerts) = (TestClock::new(0), Vec::new());
        let letters = presence.chars().map(|letter| {
            clock.advance(Duration::from_secs(60));
            let appearing = Vec::from_iter((letter == 'x').then(Alert::default));
            let next = step(&rule, &alerts, appearing, true, time::now(&clock));
            // A restart may come between any two evaluations.
            alerts = serde_json::from_value(serde_json::to_value(&next.alerts).unwrap()).unwrap();
            match next.alerts.first().map(|alert| alert.fired_at) {
                Some(Some(_)) => 'F',
                Some(None) => 'p',
                None if next.ended.is_empty() => '.',
                None => 'e',
            }
        });
        letters.collect()
    }

    #[test]
    fn an_alert_fires_once_it_has_appeared_in_every_evaluation_for_for() {
        assert_eq!(states("", ".xx..x"), ".FFe.F");
        assert_eq!(states("for: 2m", "xx.xxxx.x"), "pp.ppFFep");
        assert_eq!(states("for: 90s", "xxx"), "ppF");
    }

    #[test]
    fn an_alert_ends_when_it_is_absent_for_keep_firing_for() {
        assert_eq!(states("keep_firing_for: 2m", "x..x...."), "FFFFFFe.");
        assert_eq!(states("for: 1m, keep_firing_for: 1m", "x.xx..x"), "p.pFFep");
    }

    #[test]
    fn raising_for_makes_a_younger_alert_pending_again() {
        let mut alerts = Vec::new();
        for (minute, pending_for, fired_at, ended) in [
            (1, "0s", Some(60), 0),
            (2, "1m", Some(60), 0),
            (3, "4m", None, 1),
            (4, "4m", None, 0),
            (5, "4m", Some(300), 0),
        ] {
            let rule = rule(&format!("alert: A, expr: '{{}}', for: {pending_for}"));
            let next = step(&rule, &alerts, vec![Alert::default()], true, minute * 60);
            assert_eq!((next.alerts[0].fired_at, next.ended.len()), (fired_at, ended), "{minute}");
            alerts = next.alerts;
        }
    }

    #[test]
    fn an_alert_keeps_the_value_with_which_it_fired() {
        let rule = rule("alert: A, expr: '{}', for: 1m");
        let mut alerts = Vec::new();
        for (minute, expected) in [(1, None), (2, Some("2e+00")), (3, Some("2e+00"))] {
            let appearing = vec![Alert { value: f64::from(minute), ..Alert::default() }];
            alerts = step(&rule, &alerts, appearing, true, minute * 60).alerts;
            assert_eq!(alerts[0].fired_value.as_deref(), expected);
        }
    }

    #[test]
    fn values_that_json_lacks_are_saved() {
        for value in [f64::INFINITY, f64::NEG_INFINITY, f64::NAN, 0.1] {
            let json = serde_json::to_string(&Alert { value, ..Alert::default() }).unwrap();
            let read: Alert = serde_json::from_str(&json).unwrap();
            assert_eq!(read.value.to_bits(), value.to_bits());
        }
    }
}
