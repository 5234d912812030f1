//! The queries of `skein bench scale`, and how to count the results in their answers.

use serde_json::Value;

use super::History;

/// The names of the queries, in the order of [`of`].
pub(super) const NAMES: [&str; 12] = [
    "trace_found",
    "trace_missing",
    "newest_5min",
    "newest_errors",
    "needle",
    "order_id_missing",
    "service_names",
    "rate_5min",
    "rate_by_service",
    "p99_by_service",
    "sql_5min",
    "sql_count",
];

/// A GET request.
pub(super) struct Query {
    pub(super) name: &'static str,
    pub(super) path: String,
    pub(super) parameters: Vec<(&'static str, String)>,
}

/// Returns the queries for the rounds of a folder.
pub(super) fn of(history: &History) -> Vec<Query> {
    let (start, end) = (history.start_seconds, history.end_seconds());
    let recent = end.saturating_sub(300);
    let since = |from: u64| vec![("start", from.to_string()), ("end", end.to_string())];
    let traceql = |path: &str, from: u64, query: &str, last: (&'static str, String)| {
        (path.to_owned(), [since(from), vec![("q", query.to_owned()), last]].concat())
    };
    let search = |from, query: &str| traceql("/api/search", from, query, ("limit", "20".into()));
    let series = |from, step: &str, query: &str| {
        traceql("/api/metrics/query_range", from, query, ("step", step.to_owned()))
    };
    let trace = |id: &str| (format!("/api/v2/traces/{id}"), Vec::new());
    let count = |condition: &str| {
        let columns = "\"resource.service.name\", count(*) AS spans";
        let statement = format!("SELECT {columns} FROM spans {condition} GROUP BY 1");
        ("/api/sql".to_owned(), vec![("query", statement)])
    };
    // Whole minutes that give at most 100 samples.
    let step = format!("{}m", (end - start) / 6000 + 1);
    let rate = "{ } | rate() by (resource.service.name)";
    let p99 = "{ kind = server } | quantile_over_time(duration, .99) by (resource.service.name)";
    let requests: [_; NAMES.len()] = [
        trace(&history.trace),
        trace("0badc0ffee0badc0ffee0badc0ffee00"),
        search(recent, "{ }"),
        search(start, "{ status = error }"),
        search(start, &format!("{{ span.app.needle = \"{}\" }}", history.needle)),
        search(start, "{ span.app.order.id = \"00000000-0000-4000-a000-000000000000\" }"),
        ("/api/v2/search/tag/resource.service.name/values".to_owned(), since(start)),
        series(recent, "15s", rate),
        series(start, &step, rate),
        series(start, &step, p99),
        count(&format!("WHERE start_time >= to_timestamp({recent})")),
        count(""),
    ];
    let named = NAMES.into_iter().zip(requests);
    named.map(|(name, (path, parameters))| Query { name, path, parameters }).collect()
}

/// Returns the number of results in an answer, and their unit. For SQL, this is the sum of the
/// counts.
pub(super) fn found(answer: &Value) -> (u64, &'static str) {
    fn items(list: &Value) -> impl Iterator<Item = &Value> {
        list.as_array().into_iter().flatten()
    }
    if answer.is_array() {
        return (items(answer).filter_map(|row| row["spans"].as_u64()).sum(), "spans");
    }
    for (key, unit) in [("traces", "traces"), ("series", "series"), ("tagValues", "values")] {
        if let Some(list) = answer[key].as_array() {
            return (list.len() as u64, unit);
        }
    }
    let scopes = items(&answer["trace"]["resourceSpans"]).flat_map(|it| items(&it["scopeSpans"]));
    (scopes.flat_map(|scope| items(&scope["spans"])).count() as u64, "spans")
}
