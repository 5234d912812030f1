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

use crate::{
    admission::{self, Admitted},
    advice,
    alerts::Alert,
    examples,
    incidents::{self, Sighting},
    labels::{Labels, labels_text},
    links::Links,
    memory::RuleMemory,
    queries::{Queries, Samples},
    results::{Asker, Bounds, Results},
    rule::{Expression, RESULTS_MAX, Rule, RuleKind},
    template::{Expander, Templates},
};

/// The pauses before a query is sent again. Memory may be full or an ingester away for a moment.
const RETRY_PAUSES: [Duration; 3] =
    [Duration::from_millis(250), Duration::from_secs(1), Duration::from_secs(4)];

/// An alert gets a new trace after this time, so that its link outlasts the retention.
const EXAMPLE_AGE_MAX: u32 = 3600;

/// After a longer downtime, `for` starts again. Prometheus has the same default.
const OUTAGE_TOLERANCE: u32 = 3600;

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
    /// The problems of the last successful evaluation that did not stop it.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) warnings: Vec<String>,
    /// The number of its results that have no alert because of a limit, as far as they were read.
    #[serde(default)]
    pub(crate) omitted: usize,
    /// The pending and firing alerts, ordered by their labels.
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
            warnings: Vec::new(),
            omitted: 0,
            alerts: Vec::new(),
            series: BTreeSet::new(),
            incidents: Vec::new(),
        }
    }

    /// Returns the state after a failed evaluation. Alerts and series stay as they are.
    pub(crate) fn failed(&self, time: u32, error: &Error) -> Self {
        Self { evaluated_at: Some(time), error: Some(error.to_string()), ..self.clone() }
    }

    /// Returns the state after `seconds` in which nobody evaluated the rule.
    pub(crate) fn after_downtime(self: &Arc<Self>, seconds: u32) -> Arc<Self> {
        if seconds == 0 {
            return self.clone();
        }
        let mut state = Self::clone(self);
        state.alerts.retain(|alert| alert.fired_at.is_some() || seconds <= OUTAGE_TOLERANCE);
        for alert in state.alerts.iter_mut().filter(|alert| alert.fired_at.is_none()) {
            alert.downtime = alert.downtime.saturating_add(seconds);
        }
        Arc::new(state)
    }

    /// Returns the memory of its alerts and series.
    pub(crate) fn bytes(&self) -> usize {
        self.alerts.iter().map(Alert::bytes).chain(self.series.iter().map(series_bytes)).sum()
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
    pub(crate) template_failures: u64,
    /// The labels of the result behind each alert that has appeared.
    origins: BTreeMap<Labels, Labels>,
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
    /// The value of `$externalLabels` in templates.
    pub external_labels: Labels,
    /// The most memory for the results of one query.
    pub results_bytes_max: usize,
}

/// The answer to the query of a rule.
pub(crate) struct Answer {
    results: Results,
    incidents: Vec<Sighting>,
    /// All incidents of the analysis, including those that have ended.
    listed: Vec<skein_changes::Incident>,
    warnings: Vec<String>,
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
                    tokio::time::sleep(pause).await;
                }
                answer => return answer,
            }
        }
        self.ask_once(rule, incidents, time).await
    }

    pub(crate) fn asker(&self) -> Asker<'_> {
        Asker { queries: &*self.queries, tenant: &self.tenant }
    }

    async fn ask_once(&self, rule: &Rule, known: &[Sighting], time: u32) -> Result<Answer> {
        let (asker, window, mut incidents) = (self.asker(), rule.window_at(time), Vec::new());
        // A rule that truncates reads all results, to find those of the alerts that it has.
        let most = if rule.truncates { RESULTS_MAX } else { rule.limit };
        let bounds = Bounds { results: most, bytes: self.results_bytes_max };
        let mut listed = Vec::new();
        let results = match &rule.expression {
            Expression::Metrics(query) => asker.series(query, window, bounds).await?,
            Expression::Search(query) => asker.matches(query, window).await?,
            Expression::Sql(statement) => asker.rows(statement, window, bounds).await?,
            Expression::Changes(filter) => {
                (incidents, listed) = if incidents::is_analysis_due(rule, known, time) {
                    incidents::ongoing(asker, filter, window, known).await?
                } else {
                    (known.to_vec(), Vec::new())
                };
                let mut results = Results::within(bounds);
                for found in incidents::results(
                    &mut incidents,
                    rule,
                    filter,
                    &self.links,
                    &self.tenant,
                    window,
                )? {
                    results.add(found);
                }
                results
            }
        };
        let warnings = advice::for_patterns(asker, &rule.expression, window).await;
        match results.found.len() {
            _ if results.is_complete || rule.truncates => {
                Ok(Answer { results, incidents, listed, warnings })
            }
            read if read == RESULTS_MAX => Err(too_many(read, "as this is the maximum for a rule")),
            read if read == most => Err(too_many(read, "or raise the group's limit")),
            read => Err(too_many(
                read,
                "or raise query_frontend.max_memory_bytes or metrics.max_response_series",
            )),
        }
    }

    /// Returns the state that follows from the answer for `time`. Errors: `Invalid` if two results
    /// have the same labels, or if recorded series do not fit into `memory`.
    pub(crate) async fn apply(
        &self,
        before: &RuleState,
        answer: Answer,
        memory: &RuleMemory,
        time: u32,
    ) -> Result<Evaluated> {
        let (rule, window) = (&before.rule, before.rule.window_at(time));
        let (external_labels, url) = (self.external_labels.clone(), self.links.external_url());
        let mut expander = Expander::new(self.asker(), window, time, external_labels, url);
        let mut state = RuleState {
            evaluated_at: Some(time),
            incidents: answer.incidents,
            ..RuleState::new(rule.clone())
        };
        let (mut admitted, mut samples) = (Admitted::default(), None);
        if rule.kind == RuleKind::Recording {
            let values = values(rule, answer.results, &mut expander, memory).await?;
            state.series = values.keys().cloned().collect();
            let vanished = before.series.difference(&state.series).map(|it| (it.clone(), None));
            let series = values.into_iter().map(|(it, value)| (it, Some(value))).chain(vanished);
            let name = rule.name.clone();
            samples = Some(Samples { name, time: window.end_seconds, series: series.collect() });
        } else {
            let url = self.links.query(&self.tenant, &rule.expression, window).into();
            admitted =
                admission::admit(before, answer.results, &mut expander, memory, url, time).await?;
        }
        let Admitted { mut step, origins, omitted, warning } = admitted;
        step.alerts.iter_mut().for_each(|alert| self.show_trace(alert));
        for alert in &mut step.ended {
            incidents::set_final_impact(alert, &before.incidents, &answer.listed);
        }
        (state.alerts, state.omitted) = (step.alerts, omitted);
        let failure =
            expander.first_failure.map(|it| format!("failed to expand the template of {it}"));
        state.warnings = answer.warnings.into_iter().chain(warning).chain(failure).collect();
        Ok(Evaluated {
            state,
            ended: step.ended,
            samples,
            template_failures: expander.failures,
            origins,
        })
    }

    /// Searches for a trace for up to `most` alerts that need one, the firing alerts first. The
    /// caller may drop the future at any moment. The remaining alerts then get their trace in a
    /// later evaluation.
    pub(crate) async fn add_examples(&self, evaluated: &mut Evaluated, most: usize, time: u32) {
        let rule = evaluated.state.rule.clone();
        let mut needy: Vec<&mut Alert> =
            evaluated.state.alerts.iter_mut().filter(|it| needs_example(&rule, it, time)).collect();
        needy.sort_by_key(|alert| (alert.fired_at.is_none(), alert.searched_at));
        for alert in needy.into_iter().take(most) {
            let Some(labels) = evaluated.origins.get(&alert.labels) else { continue };
            for search in examples::searches(&rule.expression, labels) {
                match self.asker().example(&search, rule.window_at(time)).await {
                    Ok(None) => continue,
                    Ok(Some(id)) => alert.trace_id = Some(id),
                    Err(error) => {
                        // An alert without a trace is better than no alert.
                        tracing::warn!(tenant = %self.tenant, rule = rule.name, %error, "failed to find example traces for alerts");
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
        let url = self.links.trace(&self.tenant, id);
        alert.annotations = alert.annotations.with("trace_id", id).with("trace_url", &url);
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

fn too_many(limit: usize, advice: &str) -> Error {
    Error::invalid(format!("there are more than {limit} results: group by fewer values, {advice}"))
}

/// Returns the error for two results that would be the same alert or series.
pub(crate) fn duplicate(labels: &Labels) -> Error {
    Error::invalid(format!(
        "two results have the labels {}: the labels of the rule replace those of a result, and in \
         SQL only string columns are labels",
        labels_text(labels)
    ))
}

fn series_bytes(labels: &Labels) -> usize {
    2 * size_of::<Labels>() + labels.bytes()
}

/// Returns the value of each series of a recording rule. A part of them would make wrong sums, so
/// all must fit.
async fn values(
    rule: &Rule,
    results: Results,
    expander: &mut Expander<'_>,
    memory: &RuleMemory,
) -> Result<BTreeMap<Labels, f64>> {
    let (templates, mut values, mut bytes) = (Templates::new(&rule.labels), BTreeMap::new(), 0);
    for found in results.found {
        let labels = expander.expand(&templates, &found.labels, &found).await;
        bytes += series_bytes(&labels);
        if !memory.allows(bytes) {
            return Err(too_many(values.len(), "or give the process more memory"));
        }
        if values.insert(labels.clone(), found.value).is_some() {
            return Err(duplicate(&labels));
        }
    }
    Ok(values)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use std::sync::atomic::{AtomicU32, Ordering::SeqCst};

    use super::*;
    use crate::doubles::{Answers, evaluator, rule, series};

    async fn evaluate(evaluator: &Evaluator, before: &RuleState, time: u32) -> Result<Evaluated> {
        let answer = evaluator.ask(&before.rule, &before.incidents, time).await?;
        let mut evaluated = evaluator.apply(before, answer, &RuleMemory::unlimited(), time).await?;
        evaluator.add_examples(&mut evaluated, usize::MAX, time).await;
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
        assert!(
            alert.annotations.iter().map(|(_, text)| text).eq(["0.5", id.as_str(), url.as_str()]),
            "{alert:?}"
        );
        assert_eq!(
            &*alert.generator_url,
            "https://skein.example/ui/metrics?q=%7B%7D+%7C+rate%28%29+by+%28span.svc%29%0Awith+%28exact%3Dtrue%2C+by_end%3Dtrue%2C+text_labels%3Dtrue%2C+missing_as_zero%3Dtrue%2C+align_to_end%3Dtrue%29&step=5m&whole=1&from=0000&to=1170000&tenant=single-tenant"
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
            assert!(state.alerts[0].annotations.get("trace_url").is_some());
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
        let few =
            Rule { limit: 1, truncates: false, ..(*rule(&format!("alert: A, {EXPR}"))).clone() };
        for (rule, reason) in [(same, "two results have"), (Arc::new(few), "more than 1 results")] {
            let error = evaluate(&evaluator, &RuleState::new(rule), 600).await.unwrap_err();
            assert!(error.message().contains(reason), "{error}");
        }
    }

    #[tokio::test]
    async fn downtime_does_not_count_towards_for_and_a_long_one_starts_it_again() {
        let evaluator = evaluator(two_services());
        let new = RuleState::new(rule(&format!("alert: A, {EXPR}, for: 3m")));
        let pending = Arc::new(evaluate(&evaluator, &new, 1200).await.unwrap().state);
        for (downtime, minutes_left) in [(900, 2), (7200, 3)] {
            let (mut state, back) = (pending.after_downtime(downtime), 1260 + downtime);
            for time in (back..back + 600).step_by(60) {
                state = Arc::new(evaluate(&evaluator, &state, time).await.unwrap().state);
            }
            assert_eq!(state.alerts[0].fired_at, Some(back + 60 * minutes_left), "{downtime}");
        }
    }

    #[tokio::test]
    async fn a_failing_template_is_reported_and_does_not_stop_its_alert() {
        let texts = "annotations: {a: '{{ humanize $labels.span_svc }}', b: '{{ $value }}'}";
        let state = RuleState::new(rule(&format!("alert: A, {EXPR}, {texts}")));
        let evaluated = evaluate(&evaluator(two_services()), &state, 600).await.unwrap();
        let Alert { annotations, fired_at, .. } = &evaluated.state.alerts[0];
        let error = r#"error calling humanize: "a" is not a number"#;
        assert_eq!(annotations.get("a"), Some(&*format!("<error expanding template: {error}>")));
        assert_eq!((annotations.get("b"), *fired_at), (Some("0.5"), Some(600)));
        assert_eq!(
            evaluated.state.warnings,
            [format!("failed to expand the template of a: {error}")]
        );
        assert_eq!(evaluated.template_failures, 2);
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
