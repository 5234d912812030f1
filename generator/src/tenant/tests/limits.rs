//! The cardinality limits.

use std::collections::BTreeSet;

use rand::{RngExt, SeedableRng, rngs::StdRng};

use super::*;
use crate::series::label_values::OVERFLOW_VALUE;

fn limited(limiter_type: &str, overrides: serde_json::Value) -> Tenant {
    let settings = serde_json::from_value(json!({ "limiter_type": limiter_type })).unwrap();
    let settings = TenantSettings::new(&settings, &serde_json::from_value(overrides).unwrap());
    let metrics = Metrics::new(&Registry::new()).unwrap().of(&TenantId::single());
    Tenant::new(settings, Arc::from([]), metrics, (NOW / 1_000_000) as i64).unwrap()
}

/// Returns the values of each label, apart for the info metrics, and the sum of the calls.
fn summary(tenant: &mut Tenant) -> (BTreeMap<String, BTreeSet<String>>, f64) {
    let (mut values, mut calls) = (BTreeMap::<String, BTreeSet<String>>::new(), 0.0);
    tenant.show(&mut |series| {
        let is_info = ["traces_target_info", "traces_host_info"].contains(&&**series.name);
        for (name, value) in series.labels {
            let name = if is_info { format!("info {name}") } else { name.to_string() };
            values.entry(name).or_default().insert(value.to_string());
        }
        if let (CALLS, Sample::Number(count)) = (&**series.name, series.value) {
            calls += count;
        }
    });
    (values, calls)
}

#[test]
fn each_label_keeps_its_first_values_until_they_are_stale_and_no_span_is_lost() {
    let mut random = StdRng::seed_from_u64(skein_testkit::random::seed("label_values"));
    let processor = json!({
        "span_metrics": { "dimensions": ["url"], "enable_target_info": true },
        "service_graphs": { "dimensions": ["url"] },
    });
    let processors =
        ["span-metrics", "service-graphs", "service-graphs-connection-info", "host-info"];
    let mut tenant = limited(
        "series",
        json!({ "processors": processors, "processor": processor, "max_cardinality_per_label": 5 }),
    );
    let labels = [
        &["service", "job", "server"][..],
        &["info host_id", "info grafana_host_id"],
        &["span_name"],
        &["url"],
    ];
    for round in 1..=3 {
        let mut expected: [BTreeSet<String>; 4] = Default::default();
        for id in 1..=200 {
            let values = [8, 30, 5, 1_000]
                .map(|most: u32| format!("{round}-{}", random.random_range(0..most)));
            for ((known, value), most) in
                expected.iter_mut().zip(&values).zip([5, usize::MAX, 5, 5])
            {
                let fits = known.len() < most || known.contains(value);
                known.insert(if fits { value.clone() } else { OVERFLOW_VALUE.to_owned() });
            }
            let [service, host, name, url] = &values;
            let span = with(span(name, SERVER, id, 0, 0.5), &[("url", text(url))]);
            tenant.take(&[of(
                &[("service.name", text(service)), ("host.id", text(host))],
                vec![span],
            )]);
            if id % 50 == 0 {
                tenant.renew_dictionary();
            }
        }
        let (values, calls) = summary(&mut tenant);
        assert_eq!((calls, values["info job"].len()), (200.0, 8));
        for (names, expected) in labels.iter().zip(&expected) {
            names.iter().for_each(|name| assert_eq!(&values[*name], expected, "{name}"));
        }
        tenant.collect((NOW / 1_000_000) as i64 + round * 3_600_000, &mut |_| {});
    }
}

#[test]
fn an_entity_has_all_of_its_metrics_or_none() {
    let processors = ["service-graphs", "service-graphs-connection-info"];
    for (limiter_type, entities, expected) in [("entity", 3, 3), ("entity", 0, 1), ("series", 3, 1)]
    {
        // One edge has 25 series.
        let limits = json!({ "processors": processors, "max_active_entities": entities, "max_active_series": 25 });
        let mut tenant = limited(limiter_type, limits);
        for id in 1..=5 {
            tenant.take(&[service(&format!("s{id}"), vec![span("GET", SERVER, id, 0, 0.5)])]);
        }
        for metric in [REQUESTS, "traces_service_graph_connection_info"] {
            let lines = tenant.values(metric);
            assert_eq!(lines.len(), expected + 1, "{limiter_type}: {lines:?}");
            assert!(lines[expected].starts_with("metric_overflow"), "{lines:?}");
        }
        assert_eq!(tenant.budget.entities.demand(), 5);
    }
}

#[test]
fn a_dry_run_predicts_the_series_of_sanitized_names() {
    for (mode, series, demand, sanitized) in
        [("", 50, 0, 0), ("dry_run", 50, 2, 0), ("enabled", 2, 2, 49)]
    {
        let limits =
            json!({ "processors": ["span-metrics-count"], "span_name_sanitization": mode });
        let mut tenant = limited("series", limits);
        let spans = (1..=50).map(|id| span(&format!("GET /users/{id}"), SERVER, id, 0, 0.5));
        tenant.take(&[service("shop", spans.collect())]);
        tenant.show_counts();
        let (values, calls) = summary(&mut tenant);
        assert_eq!((values["span_name"].len(), calls), (series, 50.0), "{mode}");
        let TenantMetrics { sanitized_demand, spans_sanitized, .. } = &tenant.metrics;
        assert_eq!((sanitized_demand.get(), spans_sanitized.get()), (demand, sanitized), "{mode}");
    }
}
