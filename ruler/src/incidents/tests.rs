//! Rules with `changes`, against scripted analyses and counts.

#![allow(clippy::unwrap_used)]
use std::ops::Range;

use skein_base::tenant::TenantId;
use skein_changes::{Impact, IncidentKind, Operation, Origin, OriginType, TimeSeries, Unit};

use super::*;
use crate::{
    doubles::{Answers, evaluator, rule, series},
    evaluation::RuleState,
    memory::RuleMemory,
    replay::replay,
};

/// Returns mock query results for a service with 10 calls per second and a 20 % error ratio during
/// `fault`. The mock analysis lists the fault only if the window includes its start.
fn shop(kind: IncidentKind, fault: Range<u32>) -> Answers {
    let Range { start, end } = fault;
    let incident = move |window: Window| Incident {
        id: format!("{kind}:pay:charge"),
        origin: Origin { service: "pay".into(), operation: "charge".into(), ..Origin::default() },
        impact: Impact {
            failed: if kind.is_volume() { 0 } else { 20 },
            requests: 100,
            ..Impact::default()
        },
        services: vec!["pay".into()],
        series: TimeSeries::default(),
        backlogs: Vec::new(),
        release: None,
        kind,
        start,
        end: Some(end).filter(|end| *end < window.end_seconds),
        summary: "pay fails".into(),
        unit: Unit::Share,
        before: 0.0,
        after: 0.2,
        share: 0.2,
        affected: Vec::new(),
        evidence: Vec::new(),
        failure: Vec::new(),
        traces: vec!["ab".into()],
        query: "{ status = error }".into(),
    };
    Answers {
        incidents: Box::new(move |window| {
            let is_seen = window.start_seconds < start && start < window.end_seconds;
            Vec::from_iter(is_seen.then(|| incident(window)))
        }),
        series: Box::new(move |query, Window { start_seconds, end_seconds }| {
            let faulty = end_seconds.min(end).saturating_sub(start_seconds.max(start));
            let all = end_seconds - start_seconds;
            let spans = if query.contains("error") { 2 * faulty } else { 10 * all };
            Ok(vec![series(&[], spans.into())])
        }),
        ..Answers::default()
    }
}

/// Returns the first and the last minute in which the rule has a result, and checks that it has
/// one in all minutes between them.
async fn minutes(shop: &Answers, filter: &IncidentFilter, last: u32) -> Option<(u32, u32)> {
    let asker = Asker { queries: shop, tenant: &TenantId::single() };
    let (mut known, mut minutes) = (Vec::new(), Vec::new());
    for minute in 15..last {
        let window = Window { start_seconds: 60 * (minute - 15), end_seconds: 60 * minute };
        known = ongoing(asker, filter, window, &known).await.unwrap().0;
        minutes.extend(known.first().map(|_| minute));
    }
    assert!(minutes.windows(2).all(|pair| pair[0] + 1 == pair[1]), "{minutes:?}");
    minutes.first().copied().zip(minutes.last().copied())
}

#[tokio::test]
async fn an_incident_outlasts_the_window_and_ends_with_its_fault() {
    let all = IncidentFilter::default();
    for (kind, fault_ends, last) in [
        (IncidentKind::Errors, 35, 35),
        // A third of the last three minutes must be affected.
        (IncidentKind::Errors, 200, 201),
        (IncidentKind::Waiting, 200, 200),
    ] {
        let shop = shop(kind, 30 * 60..fault_ends * 60 - 10 * u32::from(last > fault_ends));
        assert_eq!(minutes(&shop, &all, 300).await, Some((31, last)), "{kind}");
    }
}

#[tokio::test]
async fn a_long_fault_outlasts_a_peak_and_a_pause_that_chance_explains() {
    let [mild, peak] = [1800..u32::MAX, 30_000..30_300].map(|it| shop(IncidentKind::Errors, it));
    let (of_mild, of_peak) = (mild.incidents, peak.incidents);
    let answers = Answers {
        incidents: Box::new(move |window: Window| {
            let query = "{ span.peak = true }";
            let peak = of_peak(window).into_iter().map(|it| Incident { query: query.into(), ..it });
            peak.chain(of_mild(window)).collect()
        }),
        // One call in three minutes fails, except for a quarter of an hour.
        series: Box::new(|query, Window { start_seconds, end_seconds }| {
            let spans = (start_seconds..end_seconds).filter(|at| {
                if query.contains("peak") {
                    return (30_000..30_300).contains(at);
                }
                let is_faulty = (1800..20_000).contains(at) || *at >= 20_900;
                !query.contains("error") || (is_faulty && at.is_multiple_of(180))
            });
            Ok(vec![series(&[], spans.count() as f64)])
        }),
        ..Answers::default()
    };
    assert_eq!(minutes(&answers, &IncidentFilter::default(), 600).await, Some((31, 599)));
}

#[tokio::test]
async fn only_changes_of_traffic_and_calls_become_normal_after_a_day() {
    let all = IncidentFilter { kinds: IncidentKind::ALL.to_vec(), ..IncidentFilter::default() };
    for (kind, last) in [
        (IncidentKind::Errors, 1599),
        (IncidentKind::Latency, 1599),
        (IncidentKind::Waiting, 1599),
        (IncidentKind::Traffic, 30 + 1439),
    ] {
        let shop = shop(kind, 30 * 60..u32::MAX);
        assert_eq!(minutes(&shop, &all, 1600).await, Some((31, last)), "{kind}");
    }
}

#[tokio::test]
async fn a_harmless_change_alerts_only_if_the_rule_names_its_kind() {
    let shop = shop(IncidentKind::Traffic, 30 * 60..35 * 60);
    let named = IncidentFilter { kinds: vec![IncidentKind::Traffic], ..IncidentFilter::default() };
    assert_eq!(minutes(&shop, &IncidentFilter::default(), 40).await, None);
    assert_eq!(minutes(&shop, &named, 40).await, Some((31, 35)));
}

#[tokio::test]
async fn a_fault_that_gets_worse_keeps_its_alert_which_links_to_the_time_before_it() {
    let [slow, failing] =
        [IncidentKind::Latency, IncidentKind::Errors].map(|kind| shop(kind, 1800..6000).incidents);
    let answers = Answers {
        incidents: Box::new(move |window: Window| {
            let timeouts = failing(window).into_iter().map(|it| Incident {
                start: 2200,
                summary: "pay timed out".into(),
                ..it
            });
            if window.end_seconds < 2200 { slow(window) } else { timeouts.collect() }
        }),
        ..shop(IncidentKind::Errors, 1800..6000)
    };
    let rule = rule("alert: A, changes: {}, for: 2m");
    let report = replay(&evaluator(answers), rule, 1200..=7200, || {}).await.unwrap();
    let [firing] = &report.firings[..] else { panic!("{report:?}") };
    assert_eq!(firing.alert.labels.get("kind"), Some("latency"));
    assert!(firing.ended_at.is_some_and(|time| (6000..=6300).contains(&time)), "{report:?}");
    assert!(firing.alert.generator_url.contains("from=900000&"), "{report:?}");
}

#[tokio::test]
async fn incidents_that_start_together_are_one_alert_unless_they_stay_apart() {
    for (has_common_origin, alerts) in [(true, 1), (false, 2)] {
        let of_pay = shop(IncidentKind::Errors, 1800..6000).incidents;
        let incidents = move |window: Window| {
            let Some(mut pay) = of_pay(window).pop() else { return Vec::new() };
            pay.services.push("ship".into());
            let mut other = Incident { id: "other".into(), ..pay.clone() };
            other.origin.service = "ship".into();
            // The analysis finds the zone late, and loses it again.
            if has_common_origin && (2050..2250).contains(&window.end_seconds) {
                other.origin.origin_type = OriginType::Zone;
                return vec![other];
            }
            vec![pay, other]
        };
        let answers =
            Answers { incidents: Box::new(incidents), ..shop(IncidentKind::Errors, 1800..6000) };
        let rule = rule("alert: A, changes: {}");
        let report = replay(&evaluator(answers), rule, 1200..=3000, || {}).await.unwrap();
        assert_eq!(report.firings.len(), alerts, "{report:?}");
    }
}

#[tokio::test]
async fn labels_follow_a_better_origin_and_the_alert_fires_once() {
    let mut fired = Vec::new();
    for (found_at, origin) in [(0, Some("db")), (1900, Some("db")), (2200, None)] {
        let of_pay = shop(IncidentKind::Errors, 1800..6000).incidents;
        let incidents = move |window: Window| {
            let mut all = of_pay(window);
            for it in all.iter_mut().filter(|_| window.end_seconds >= found_at) {
                (it.id, it.kind) = ("latency:database:db".into(), IncidentKind::Latency);
                (it.origin.origin_type, it.origin.name) = (OriginType::Database, "db".into());
            }
            all
        };
        let answers =
            Answers { incidents: Box::new(incidents), ..shop(IncidentKind::Errors, 1800..6000) };
        let template = "{team: 't{{ $labels.origin_name }}'}";
        let rule = rule(&format!(
            "alert: A, changes: {{}}, for: 2m, labels: {template}, annotations: {template}"
        ));
        let (evaluator, memory) = (evaluator(answers), RuleMemory::unlimited());
        let mut state = RuleState::new(rule.clone());
        for time in (1800..=3000).step_by(60) {
            let answer = evaluator.ask(&rule, &state.incidents, time).await.unwrap();
            state = evaluator.apply(&state, answer, &memory, time).await.unwrap().state;
        }
        let [alert] = &state.alerts[..] else { panic!("{state:?}") };
        let shown = alert.current_labels.as_ref().unwrap_or(&alert.labels);
        assert_eq!(["origin_name", "team"].map(|it| shown.get(it)), [Some("db"), Some("tdb")]);
        assert_eq!(alert.annotations.get("team"), Some("tdb"));
        assert_eq!(alert.labels.get("origin_name"), origin, "its identity for receivers");

        let report = replay(&evaluator, rule, 1200..=3000, || {}).await.unwrap();
        let [firing] = &report.firings[..] else { panic!("{report:?}") };
        assert_eq!((firing.alert.labels.get("origin_name"), firing.ended_at), (origin, None));
        fired.push(firing.alert.fired_at);
    }
    assert_eq!(fired, [fired[0]; 3], "new labels do not restart `for`");
}

#[tokio::test]
async fn a_new_fault_gets_its_own_alert_beside_or_after_an_old_one() {
    for (kind, old_end, after) in [
        (IncidentKind::Latency, u32::MAX, 0.2),
        (IncidentKind::Errors, u32::MAX, 0.9),
        (IncidentKind::Errors, 2000, 0.2),
    ] {
        let (old, new) =
            (shop(kind, 1800..old_end).incidents, shop(IncidentKind::Errors, 2500..2800).incidents);
        let incidents = move |window: Window| {
            let new = new(window).into_iter().map(|it| Incident { after, id: "new".into(), ..it });
            new.chain(old(window)).collect()
        };
        let answers = Answers { incidents: Box::new(incidents), ..shop(kind, 1800..old_end) };
        let report = replay(&evaluator(answers), rule("alert: A, changes: {}"), 1200..=4000, || {})
            .await
            .unwrap();
        let [old, new] = &report.firings[..] else { panic!("{report:?}") };
        assert_eq!(old.ended_at.is_none(), old_end == u32::MAX, "{report:?}");
        assert!(new.ended_at.is_some_and(|it| (2800..=3000).contains(&it)), "{report:?}");
    }
}

#[tokio::test]
async fn a_fault_soon_after_another_in_its_service_has_its_own_alert() {
    let [old, new] = [1800..2000, 2030..2400].map(|it| shop(IncidentKind::Errors, it).incidents);
    let incidents = move |window: Window| {
        let mut all = new(window);
        for it in &mut all {
            it.id = "errors:database:db".into();
            (it.origin.origin_type, it.origin.name) = (OriginType::Database, "db".into());
        }
        all.extend(old(window));
        all
    };
    let answers = Answers { incidents: Box::new(incidents), ..Answers::default() };
    let rule = rule("alert: A, changes: {}");
    let report = replay(&evaluator(answers), rule, 1200..=3000, || {}).await.unwrap();
    let [old, new] = &report.firings[..] else { panic!("{report:?}") };
    assert!(old.ended_at.is_some_and(|it| it <= 2250), "{report:?}");
    assert_eq!(new.alert.labels.get("origin_name"), Some("db"));
}

#[tokio::test]
async fn a_slowdown_whose_end_is_never_listed_does_not_hide_the_next_one() {
    let [old, new] = [1800, 2500].map(|it| shop(IncidentKind::Latency, it..u32::MAX).incidents);
    let answers = Answers {
        incidents: Box::new(
            move |window: Window| {
                if window.end_seconds < 2560 { old(window) } else { new(window) }
            },
        ),
        ..shop(IncidentKind::Latency, 1800..2000)
    };
    let rule = rule("alert: A, changes: {}");
    let report = replay(&evaluator(answers), rule, 1200..=3000, || {}).await.unwrap();
    let [old, new] = &report.firings[..] else { panic!("{report:?}") };
    assert!(old.ended_at.is_some() && new.ended_at.is_none(), "{report:?}");
}

#[tokio::test]
async fn the_alert_of_a_rare_operation_ends_soon_after_its_fault() {
    let seen = shop(IncidentKind::Errors, 1800..2400).incidents;
    let answers = Answers {
        // There are too few calls for the analysis to list a fault that has ended.
        incidents: Box::new(
            move |window: Window| {
                if window.end_seconds <= 2400 { seen(window) } else { Vec::new() }
            },
        ),
        series: Box::new(|query, Window { start_seconds, end_seconds }| {
            let calls = (start_seconds..end_seconds).filter(|at| at.is_multiple_of(30));
            let spans = calls.filter(|at| !query.contains("error") || (1800..2400).contains(at));
            Ok(vec![series(&[], spans.count() as f64)])
        }),
        ..Answers::default()
    };
    let (_, last) = minutes(&answers, &IncidentFilter::default(), 80).await.unwrap();
    assert!((40..=43).contains(&last), "{last}");
}

#[tokio::test]
async fn the_pauses_within_an_incident_do_not_end_its_alert() {
    let base = shop(IncidentKind::Errors, 1800..u32::MAX);
    let incident = (base.incidents)(Window { start_seconds: 0, end_seconds: 3600 }).remove(0);
    // Calls fail in one minute of three, last in minute 60.
    let fails = |minute: u32| (30..=60).contains(&minute) && minute.is_multiple_of(3);
    let incidents = move |window: Window| {
        let now = window.end_seconds / 60;
        let values = (0..now).map(|it| Some(f64::from(u8::from(fails(it))))).collect();
        let series = TimeSeries { start: 0, step: 60, values };
        let end = (0..now).rfind(|&it| fails(it)).map(|it| 60 * (it + 1));
        let end = end.filter(|&it| it < window.end_seconds);
        Vec::from_iter((now >= 40).then(|| Incident { end, series, ..incident.clone() }))
    };
    let answers = Answers { incidents: Box::new(incidents), ..Answers::default() };
    assert_eq!(minutes(&answers, &IncidentFilter::default(), 80).await, Some((40, 64)));
}

#[tokio::test]
async fn a_stray_call_or_an_earlier_fault_does_not_prolong_an_alert() {
    for (kind, first) in [(IncidentKind::Latency, 35), (IncidentKind::Errors, 31)] {
        let listed = shop(kind, first * 60..43 * 60).incidents;
        let incidents = move |window: Window| {
            let now = window.end_seconds / 60;
            let is_hit = |minute: u32| minute == first || (40..43).contains(&minute);
            let values = (0..now).map(|it| Some(f64::from(u8::from(is_hit(it))))).collect();
            let series = TimeSeries { start: 0, step: 60, values };
            let incident = listed(window).pop().filter(|_| now > 40);
            Vec::from_iter(incident.map(|it| Incident { series, ..it }))
        };
        let answers = Answers { incidents: Box::new(incidents), ..Answers::default() };
        let found = minutes(&answers, &IncidentFilter::default(), 60).await;
        assert_eq!(found, Some((41, 43)), "{kind}");
    }
}

#[tokio::test]
async fn an_alert_resolves_in_the_first_evaluation_after_a_conclusive_pause() {
    // Windows end 30 s before their evaluation.
    for (slowed, end, resolved) in
        [(300, 2100, 2160), (300, 2160, 2220), (300, 2170, 2280), (20, 2100, 2220)]
    {
        let listed = shop(IncidentKind::Latency, 1800..end).incidents;
        let incidents = move |window: Window| {
            let mut all = listed(window);
            all.iter_mut().for_each(|it| (it.impact.failed, it.impact.slowed) = (0, slowed));
            all
        };
        let answers = Answers { incidents: Box::new(incidents), ..Answers::default() };
        let rule = rule("alert: A, changes: {}, for: 2m");
        let report = replay(&evaluator(answers), rule, 1200..=3000, || {}).await.unwrap();
        let [firing] = &report.firings[..] else { panic!("{report:?}") };
        assert_eq!(firing.ended_at, Some(resolved), "{slowed} until {end}");
    }
}

#[tokio::test]
async fn a_short_pause_among_sampled_spans_does_not_fire_a_second_alert() {
    let listed = shop(IncidentKind::Errors, 1800..2400).incidents;
    let incidents = move |window: Window| {
        let mut all = listed(window);
        for it in &mut all {
            it.impact = Impact { failed: 1500, slowed: 0, requests: 9000, estimated: true };
            it.end = it.end.or((window.end_seconds == 2130).then_some(2090));
        }
        all
    };
    let answers = Answers { incidents: Box::new(incidents), ..Answers::default() };
    let rule = rule("alert: A, changes: {}");
    let report = replay(&evaluator(answers), rule, 1200..=3000, || {}).await.unwrap();
    let [firing] = &report.firings[..] else { panic!("{report:?}") };
    assert_eq!(firing.ended_at, Some(2520));
}

#[tokio::test]
async fn the_backlog_behind_a_slow_host_does_not_fire_once_only_its_growth_is_listed() {
    let [slow, backlog] = [(IncidentKind::Latency, 1800), (IncidentKind::Waiting, 2050)]
        .map(|(kind, start)| shop(kind, start..u32::MAX).incidents);
    let incidents = move |window: Window| {
        let Some(mut cause) = slow(window).pop() else {
            let growth =
                |it: Incident| Incident { unit: Unit::Seconds, before: 9.0, after: 90.0, ..it };
            return backlog(window).into_iter().map(growth).collect::<Vec<_>>();
        };
        (cause.origin.origin_type, cause.origin.name) = (OriginType::Host, "bank".into());
        cause.backlogs.push(Operation { service: "pay".into(), operation: "charge".into() });
        vec![cause]
    };
    let answers =
        Answers { incidents: Box::new(incidents), ..shop(IncidentKind::Latency, 1800..u32::MAX) };
    let rule = rule("alert: A, changes: {}");
    let report = replay(&evaluator(answers), rule, 1200..=3600, || {}).await.unwrap();
    let [firing] = &report.firings[..] else { panic!("{report:?}") };
    assert_eq!(firing.ended_at, None);
}

#[tokio::test]
async fn the_caller_of_a_failing_host_alerts_later_if_the_host_may_explain_it() {
    use IncidentKind::{Errors, Latency};
    // The host fails a fifth of all requests, until 2900.
    for (kind, operation, affected, end, alerts) in [
        (Errors, "order", 150, 2550, 1),
        (Errors, "order", 150, 2850, 2),
        (Errors, "order", 0, 2550, 2),
        (Errors, "order", 500, 2550, 2),
        (Errors, "browse", 150, 2550, 2),
        (Latency, "browse", 20, 2550, 1),
        (Latency, "browse", 20, 2850, 2),
        (Latency, "browse", 150, 2550, 2),
    ] {
        let (of_host, of_caller) =
            (shop(Errors, 2050..2900).incidents, shop(kind, 2400..end).incidents);
        let incidents = move |window: Window| {
            let (mut host, mut caller) = (of_host(window).pop(), of_caller(window).pop());
            if let Some(it) = &mut host {
                (it.origin.origin_type, it.origin.name) = (OriginType::Host, "bank".into());
                it.services.push("edge".into());
                it.affected.push(Operation { service: "edge".into(), operation: "order".into() });
            }
            if let Some(it) = &mut caller {
                (it.origin.service, it.origin.operation) = ("edge".into(), operation.into());
                (it.id, it.services) = ("caller".into(), vec!["edge".into()]);
                (it.impact.failed, it.impact.requests) = (affected, 1000);
            }
            host.into_iter().chain(caller).collect::<Vec<_>>()
        };
        let answers = Answers { incidents: Box::new(incidents), ..shop(Errors, 2050..2900) };
        let rule = rule("alert: A, changes: {}");
        let report = replay(&evaluator(answers), rule, 1980..=3240, || {}).await.unwrap();
        assert_eq!(report.firings.len(), alerts, "{kind} {operation} {affected} {end}: {report:?}");
    }
}

#[tokio::test]
async fn a_few_slow_calls_alert_only_if_they_are_still_listed_after_a_minute() {
    for (slowed, share, first) in [(4, 0.2, 32), (4, 1.0, 31), (20, 0.2, 31)] {
        let slow = shop(IncidentKind::Latency, 1820..u32::MAX);
        let impact = Impact { slowed, requests: 100, ..Impact::default() };
        let listed = slow.incidents;
        let incidents = move |window: Window| {
            listed(window)
                .into_iter()
                .map(|it| Incident { impact, share, ..it })
                .collect::<Vec<_>>()
        };
        let answers = Answers { incidents: Box::new(incidents), ..slow };
        assert_eq!(minutes(&answers, &IncidentFilter::default(), 35).await, Some((first, 34)));
    }
}

#[tokio::test]
async fn a_slowdown_ends_with_its_timeouts_only_if_their_incident_includes_it() {
    for (slowed_at_end, last) in [(300, 35), (10, 39)] {
        let slow = shop(IncidentKind::Latency, 1800..u32::MAX);
        let (of_slow, of_errors) =
            (slow.incidents, shop(IncidentKind::Errors, 1800..2000).incidents);
        let incidents = move |window: Window| {
            let (listed, slowed) = match window.end_seconds {
                ..=2100 => (of_slow(window), 280),
                _ => (of_errors(window), slowed_at_end),
            };
            let impact = Impact { slowed, requests: 1000, ..Impact::default() };
            listed.into_iter().map(|it| Incident { impact, ..it }).collect::<Vec<_>>()
        };
        let answers = Answers { incidents: Box::new(incidents), ..slow };
        assert_eq!(minutes(&answers, &IncidentFilter::default(), 40).await, Some((31, last)));
    }
}

#[tokio::test]
async fn a_rule_can_name_services_and_kinds() {
    let shop = shop(IncidentKind::Errors, 30 * 60..35 * 60);
    for (filter, is_wanted) in [
        ("{services: [pay, ship], kinds: [errors]}", true),
        ("{services: [ship]}", false),
        ("{kinds: [latency]}", false),
        ("{exclude_services: [pay]}", false),
        ("{exclude_services: [ship], min_requests: 20, min_impact: 0.1}", true),
        ("{min_requests: 21}", false),
        ("{min_impact: 0.3}", false),
    ] {
        let filter = skein_base::yaml::parse(filter).unwrap();
        assert_eq!(minutes(&shop, &filter, 40).await.is_some(), is_wanted, "{filter:?}");
    }
}

#[tokio::test]
async fn for_counts_from_the_start_of_a_fault_whichever_evaluation_is_skipped() {
    for start in (1800..1920).step_by(10) {
        for (seconds, alerts) in [(80, 0), (180, 1)] {
            let answers = shop(IncidentKind::Errors, start..start + seconds);
            let rule = rule("alert: A, changes: {}, for: 2m");
            let report = replay(&evaluator(answers), rule, 1680..=2400, || {}).await.unwrap();
            assert_eq!(report.firings.len(), alerts, "{start}: {report:?}");
            for firing in &report.firings {
                // Windows end 30 s before their evaluation.
                let age = firing.alert.fired_at.unwrap() - 30 - start;
                assert!((120..=180).contains(&age), "{start}: {report:?}");
            }
        }
    }
}

#[tokio::test]
async fn a_resolved_alert_has_the_impact_of_its_whole_fault() {
    let listed = shop(IncidentKind::Errors, 1800..2100).incidents;
    let incidents = move |window: Window| {
        let mut all = listed(window);
        for it in &mut all {
            let failed = u64::from(it.end.unwrap_or(window.end_seconds) - it.start);
            it.impact = Impact { failed, requests: 2 * failed, ..Impact::default() };
        }
        all
    };
    let evaluator = evaluator(Answers { incidents: Box::new(incidents), ..Answers::default() });
    let (rule, memory) = (rule("alert: A, changes: {}"), RuleMemory::unlimited());
    let (mut state, mut ended) = (RuleState::new(rule.clone()), Vec::new());
    for time in (1800..=2400).step_by(60) {
        let answer = evaluator.ask(&rule, &state.incidents, time).await.unwrap();
        let evaluated = evaluator.apply(&state, answer, &memory, time).await.unwrap();
        ended.extend(evaluated.ended);
        state = evaluated.state;
    }
    let [alert] = &ended[..] else { panic!("{ended:?}") };
    assert_eq!(alert.annotations.get("impact"), Some("300 of 600 requests failed"));
}

#[test]
fn the_backlog_of_a_consumer_continues_its_silence() {
    let window = Window { start_seconds: 1300, end_seconds: 2200 };
    let [mut silence, backlog] = [(IncidentKind::Traffic, 1800), (IncidentKind::Waiting, 1900)]
        .map(|(kind, start)| (shop(kind, start..u32::MAX).incidents)(window).remove(0));
    silence.after = 0.0;
    let known = [Sighting::new(&silence, window)];
    let (ongoing, lost) = follow(&known, &[backlog], &IncidentFilter::default(), window);
    assert_eq!((ongoing.len(), lost.len()), (1, 0));
}
