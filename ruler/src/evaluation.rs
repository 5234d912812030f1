//! One evaluation of one rule: from its state and a time to its next state. The live ruler and
//! [`replay`](crate::replay) both use it.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use serde::{Deserialize, Serialize};
use skein_base::{
    error::{Error, ErrorKind, Result},
    tenant::TenantId,
};
use skein_proto::otlp::common::v1::KeyValue;

use crate::{
    alerts::{self, Alert},
    examples,
    incidents::{self, Sighting},
    labels::{ALERT_NAME, Labels, labels_text},
    links::Links,
    queries::{Queries, Samples, too_many},
    results::{Asker, Found},
    rule::{Expression, Rule, RuleKind},
    template::Template,
    time,
};

/// The pauses before a query is sent again. Memory may be full or an ingester away for a moment.
const RETRY_PAUSES: [Duration; 3] =
    [Duration::from_millis(250), Duration::from_secs(1), Duration::from_secs(4)];

/// An alert gets a new trace after this time, so that its link outlasts the retention.
const EXAMPLE_AGE_MAX: u32 = 3600;

/// A rule with all that its evaluations have found out.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub(crate) struct RuleState {
    pub(crate) rule: Arc<Rule>,
    /// The time of the last evaluation, whether it succeeded or not.
    pub(crate) evaluated_at: Option<u32>,
    /// How long this evaluation took.
    pub(crate) evaluation_seconds: f64,
    /// Why it failed.
    pub(crate) error: Option<String>,
    /// The pending and firing alerts.
    pub(crate) alerts: Vec<Alert>,
    /// The series of the last samples. Each needs a stale marker when it vanishes.
    pub(crate) series: BTreeSet<Labels>,
    pub(crate) incidents: Vec<Sighting>,
}

impl RuleState {
    /// Returns the state before the first evaluation.
    pub(crate) fn new(rule: Arc<Rule>) -> Self {
        Self {
            rule,
            evaluated_at: None,
            evaluation_seconds: 0.0,
            error: None,
            alerts: Vec::new(),
            series: BTreeSet::new(),
            incidents: Vec::new(),
        }
    }

    /// Returns the state after a failed evaluation. Alerts and series stay as they are.
    pub(crate) fn failed(&self, time: u32, error: &Error) -> Self {
        Self { evaluated_at: Some(time), error: Some(error.to_string()), ..self.clone() }
    }
}

/// The outcome of an evaluation that has succeeded.
#[derive(Debug)]
pub(crate) struct Evaluated {
    pub(crate) state: RuleState,
    /// The alerts that were firing and have ended.
    pub(crate) ended: Vec<Alert>,
    /// None for an alerting rule.
    pub(crate) samples: Option<Samples>,
    /// The typed labels of the series behind each alert that has appeared.
    fields: BTreeMap<Labels, Vec<KeyValue>>,
}

/// Evaluates the rules of one tenant.
#[derive(Clone)]
pub struct Evaluator {
    /// Runs the queries.
    pub queries: Arc<dyn Queries>,
    /// The tenant.
    pub tenant: TenantId,
    /// Writes the addresses in alerts.
    pub links: Links,
}

/// The answer to the query of a rule.
pub(crate) struct Answer {
    results: Vec<Found>,
    incidents: Vec<Sighting>,
}

impl Evaluator {
    /// Runs the query of the evaluation at `time`. `incidents` are those of the evaluation before.
    /// Errors: those of the query.
    pub(crate) async fn ask(
        &self,
        rule: &Rule,
        incidents: &[Sighting],
        time: u32,
    ) -> Result<Answer> {
        for pause in RETRY_PAUSES {
            match self.ask_once(rule, incidents, time).await {
                Err(error)
                    if matches!(error.kind(), ErrorKind::Exhausted | ErrorKind::Unavailable) =>
                {
                    time::pause(pause).await;
                }
                answer => return answer,
            }
        }
        self.ask_once(rule, incidents, time).await
    }

    async fn ask_once(&self, rule: &Rule, known: &[Sighting], time: u32) -> Result<Answer> {
        let asker = Asker { queries: &*self.queries, tenant: &self.tenant };
        let (window, mut incidents) = (rule.window_at(time), Vec::new());
        let results = match &rule.expression {
            Expression::Metrics(query) => asker.series(query, window, rule.limit).await?,
            Expression::Search(query) => asker.matches(query, window).await?,
            Expression::Sql(statement) => asker.rows(statement, window, rule.limit).await?,
            Expression::Changes(filter) => {
                incidents = incidents::ongoing(asker, filter, window, known).await?;
                incidents.iter().map(Sighting::result).collect::<Result<_>>()?
            }
        };
        if results.len() > rule.limit {
            return Err(too_many(rule.limit));
        }
        Ok(Answer { results, incidents })
    }

    /// Returns the state that follows from the answer for `time`. Errors: `Invalid` if two results
    /// have the same labels.
    pub(crate) fn apply(&self, before: &RuleState, answer: Answer, time: u32) -> Result<Evaluated> {
        let rule = &before.rule;
        let results = by_labels(rule, answer.results)?;
        let mut evaluated = Evaluated {
            state: RuleState {
                evaluated_at: Some(time),
                incidents: answer.incidents,
                ..RuleState::new(rule.clone())
            },
            ended: Vec::new(),
            samples: None,
            fields: BTreeMap::new(),
        };
        let window = rule.window_at(time);
        if rule.kind == RuleKind::Recording {
            let vanished = before.series.iter().filter(|labels| !results.contains_key(*labels));
            let values = results.iter().map(|(labels, found)| (labels.clone(), Some(found.value)));
            let series = values.chain(vanished.map(|labels| (labels.clone(), None))).collect();
            let name = rule.name.clone();
            evaluated.samples = Some(Samples { name, time: window.end_seconds, series });
            evaluated.state.series = results.into_keys().collect();
            return Ok(evaluated);
        }
        let generator_url = self.links.query(&self.tenant, &rule.expression, window);
        let mut appearing = Vec::new();
        for (labels, found) in results {
            appearing.push(Alert {
                labels: labels.clone(),
                annotations: filled(found.annotations.clone(), &rule.annotations, &found),
                value: found.value,
                generator_url: generator_url.clone(),
                trace_id: found.trace_id,
                ..Alert::default()
            });
            evaluated.fields.insert(labels, found.fields);
        }
        let step = alerts::step(rule, &before.alerts, appearing, time);
        (evaluated.state.alerts, evaluated.ended) = (step.alerts, step.ended);
        evaluated.state.alerts.iter_mut().for_each(|alert| self.show_trace(alert));
        Ok(evaluated)
    }

    /// Searches for a trace for each alert that needs one, the firing alerts first. The caller may
    /// drop the future at any moment. The remaining alerts then get their trace in a later
    /// evaluation.
    pub(crate) async fn add_examples(&self, evaluated: &mut Evaluated, time: u32) {
        let rule = evaluated.state.rule.clone();
        let mut needy: Vec<&mut Alert> =
            evaluated.state.alerts.iter_mut().filter(|it| needs_example(&rule, it, time)).collect();
        needy.sort_by_key(|alert| (alert.fired_at.is_none(), alert.searched_at));
        for alert in needy {
            let Some(fields) = evaluated.fields.get(&alert.labels) else { continue };
            for search in examples::searches(&rule.expression, fields) {
                match self.queries.first_trace(&self.tenant, &search, rule.window_at(time)).await {
                    Ok(None) => continue,
                    Ok(Some(id)) => alert.trace_id = Some(format!("{id:0>32}")),
                    Err(error) => {
                        // An alert without a trace is better than no alert.
                        tracing::warn!(tenant = %self.tenant, rule = rule.name, %error, "alerts get no trace");
                        return;
                    }
                }
                break;
            }
            alert.searched_at = Some(time);
            self.show_trace(alert);
        }
    }

    fn show_trace(&self, alert: &mut Alert) {
        let Some(id) = &alert.trace_id else { return };
        alert.annotations.insert("trace_id".to_owned(), id.clone());
        alert.annotations.insert("trace_url".to_owned(), self.links.trace(&self.tenant, id));
    }
}

fn needs_example(rule: &Rule, alert: &Alert, time: u32) -> bool {
    let Some(age) = alert.searched_at.map(|searched| time.saturating_sub(searched)) else {
        return true;
    };
    // People look when the alert fires, and then its trace should be in the window.
    let is_wanted = alert.trace_id.is_none() || alert.fired_at == Some(time);
    age >= EXAMPLE_AGE_MAX || is_wanted && age >= rule.window
}

/// Returns the results by the labels of their alerts or samples.
fn by_labels(rule: &Rule, results: Vec<Found>) -> Result<BTreeMap<Labels, Found>> {
    let mut distinct = BTreeMap::new();
    for found in results {
        let mut labels = filled(found.labels.clone(), &rule.labels, &found);
        if rule.kind == RuleKind::Alerting {
            labels.insert(ALERT_NAME.to_owned(), rule.name.clone());
        }
        if distinct.contains_key(&labels) {
            return Err(Error::invalid(format!(
                "two results have the labels {}: in SQL only text columns are labels, and the labels of the rule replace those of a result",
                labels_text(&labels)
            )));
        }
        distinct.insert(labels, found);
    }
    Ok(distinct)
}

/// Returns `texts` with the filled templates added, and without empty values.
fn filled(mut texts: Labels, templates: &BTreeMap<String, Template>, found: &Found) -> Labels {
    for (name, template) in templates {
        texts.insert(name.clone(), template.fill(&found.labels, found.value));
    }
    texts.retain(|_, text| !text.is_empty());
    texts
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use std::sync::atomic::{AtomicU32, Ordering::SeqCst};

    use super::*;
    use crate::doubles::{Answers, evaluator, rule, series};

    async fn evaluate(evaluator: &Evaluator, before: &RuleState, time: u32) -> Result<Evaluated> {
        let answer = evaluator.ask(&before.rule, &before.incidents, time).await?;
        let mut evaluated = evaluator.apply(before, answer, time)?;
        evaluator.add_examples(&mut evaluated, time).await;
        Ok(evaluated)
    }

    /// Has a series for `a`, and until the window ends at second 1,000 also one for `b`.
    fn two_services() -> Answers {
        Answers {
            series: Box::new(|_, window| {
                let names = if window.end_seconds < 1000 { &["a", "b"][..] } else { &["a"] };
                Ok(names.iter().map(|name| series(&[("span.svc", name)], 0.5)).collect())
            }),
            ..Answers::default()
        }
    }

    const EXPR: &str = "expr: '{} | rate() by (span.svc)'";

    #[tokio::test]
    async fn an_alert_has_labels_annotations_and_links() {
        let texts = "labels: {team: 't-{{ $labels.span_svc }}'}, annotations: {s: '{{ $value }}'}";
        let state = RuleState::new(rule(&format!("alert: A, {EXPR}, {texts}")));
        let state = evaluate(&evaluator(two_services()), &state, 1200).await.unwrap().state;
        let [alert] = &state.alerts[..] else { panic!("{state:?}") };
        assert_eq!(labels_text(&alert.labels), r#"{alertname="A", span_svc="a", team="t-a"}"#);
        let id = format!("{:032x}", 0xabc);
        let url = format!("https://skein.example/ui/trace/{id}?tenant=single-tenant");
        assert!(alert.annotations.values().eq(&["0.5".to_owned(), id, url]), "{alert:?}");
        assert_eq!(
            alert.generator_url,
            "https://skein.example/ui/metrics?q=%7B%7D+%7C+rate%28%29+by+%28span.svc%29&from=870000&to=1170000&tenant=single-tenant"
        );
    }

    #[tokio::test]
    async fn a_trace_is_searched_for_at_the_beginning_at_the_firing_and_once_an_hour() {
        let answers = two_services();
        let searches = answers.searches.clone();
        let evaluator = evaluator(answers);
        let mut state = RuleState::new(rule(&format!("alert: A, {EXPR}, for: 10m")));
        let mut minutes = Vec::new();
        for minute in 20..140 {
            state = evaluate(&evaluator, &state, minute * 60).await.unwrap().state;
            minutes.extend((searches.swap(0, SeqCst) > 0).then_some(minute));
            assert!(state.alerts[0].annotations.contains_key("trace_url"));
        }
        assert_eq!(minutes, [20, 30, 90]);
    }

    #[tokio::test]
    async fn a_vanished_series_gets_one_stale_marker() {
        let evaluator = evaluator(two_services());
        let mut state = RuleState::new(rule(&format!("record: r, {EXPR}")));
        for (time, expected) in
            [(960, &[Some(0.5), Some(0.5)][..]), (1080, &[Some(0.5), None]), (1140, &[Some(0.5)])]
        {
            let evaluated = evaluate(&evaluator, &state, time).await.unwrap();
            let samples = evaluated.samples.unwrap();
            assert_eq!(samples.time, time - 30, "the end of the window");
            assert!(samples.series.iter().map(|(_, value)| value).eq(expected), "{samples:?}");
            state = evaluated.state;
        }
    }

    #[tokio::test]
    async fn equal_labels_and_too_many_results_fail_the_evaluation() {
        let evaluator = evaluator(two_services());
        let same = rule(&format!("alert: A, {EXPR}, labels: {{span_svc: x}}"));
        let few = Rule { limit: 1, ..(*rule(&format!("alert: A, {EXPR}"))).clone() };
        for (rule, reason) in [(same, "two results have"), (Arc::new(few), "more than 1 results")] {
            let error = evaluate(&evaluator, &RuleState::new(rule), 600).await.unwrap_err();
            assert!(error.message().contains(reason), "{error}");
        }
    }

    #[tokio::test]
    async fn a_query_without_memory_is_sent_again() {
        let calls = AtomicU32::new(0);
        let evaluator = evaluator(Answers {
            series: Box::new(move |_, _| match calls.fetch_add(1, SeqCst) {
                0 => Err(Error::exhausted("the memory of queries is full")),
                _ => Ok(vec![series(&[], 1.0)]),
            }),
            ..Answers::default()
        });
        let state = RuleState::new(rule(&format!("alert: A, {EXPR}")));
        assert_eq!(evaluate(&evaluator, &state, 600).await.unwrap().state.alerts.len(), 1);
    }
}
