//! The queries of `skein bench scale`, and how to count the results in their answers.

use serde_json::Value;

use super::History;

/// The names of the queries that run by default, in the order of [`basic`].
pub(super) const BASIC: [&str; 12] = [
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

/// The names of the queries that `--dashboard` adds, in the order of [`dashboard`].
const DASHBOARD: [&str; 14] = [
    "rate_1h",
    "root_rate",
    "namespace_rate",
    "5xx_by_route",
    "p95_by_pod",
    "slow_missing",
    "exception_missing",
    "span_names",
    "dependencies",
    "sql_errors",
    "changes_1h",
    "url_missing",
    "compare_1h",
    "service_graph",
];

const RATE: &str = "{ } | rate() by (resource.service.name)";

/// A GET request.
pub(super) struct Query {
    pub(super) name: &'static str,
    pub(super) path: String,
    pub(super) parameters: Vec<(&'static str, String)>,
}

/// A path and its parameters.
type Request = (String, Vec<(&'static str, String)>);

/// A time range in Unix seconds.
#[derive(Clone, Copy)]
struct TimeRange {
    start: u64,
    end: u64,
}

impl TimeRange {
    fn last(self, seconds: u64) -> Self {
        Self { start: self.end.saturating_sub(seconds), ..self }
    }

    /// Returns whole minutes that give at most 100 samples.
    fn step(self) -> String {
        format!("{}m", (self.end - self.start) / 6000 + 1)
    }

    fn get(self, path: &str, more: &[(&'static str, &str)]) -> Request {
        let mut parameters = vec![("start", self.start.to_string()), ("end", self.end.to_string())];
        parameters.extend(more.iter().map(|&(name, value)| (name, value.to_owned())));
        (path.to_owned(), parameters)
    }

    fn search(self, query: &str) -> Request {
        self.get("/api/search", &[("q", query), ("limit", "20")])
    }

    fn series(self, step: &str, query: &str) -> Request {
        self.get("/api/metrics/query_range", &[("q", query), ("step", step)])
    }
}

fn sql(statement: String) -> Request {
    ("/api/sql".to_owned(), vec![("query", statement)])
}

/// Returns the names of all queries.
pub(super) fn names() -> impl Iterator<Item = &'static str> {
    BASIC.into_iter().chain(DASHBOARD)
}

/// Returns all queries for the rounds of a folder.
pub(super) fn of(history: &History) -> Vec<Query> {
    let all = TimeRange { start: history.start_seconds, end: history.end_seconds() };
    let named = names().zip(basic(history, all).into_iter().chain(dashboard(all)));
    named.map(|(name, (path, parameters))| Query { name, path, parameters }).collect()
}

fn basic(history: &History, all: TimeRange) -> [Request; BASIC.len()] {
    let (recent, step) = (all.last(300), all.step());
    let trace = |id: &str| (format!("/api/v2/traces/{id}"), Vec::new());
    let count = |condition: &str| {
        let columns = "\"resource.service.name\", count(*) AS spans";
        sql(format!("SELECT {columns} FROM spans {condition} GROUP BY 1"))
    };
    let p99 = "{ kind = server } | quantile_over_time(duration, .99) by (resource.service.name)";
    [
        trace(&history.trace),
        trace("0badc0ffee0badc0ffee0badc0ffee00"),
        recent.search("{ }"),
        all.search("{ status = error }"),
        all.search(&format!("{{ span.app.needle = \"{}\" }}", history.needle)),
        all.search("{ span.app.order.id = \"00000000-0000-4000-a000-000000000000\" }"),
        all.get("/api/v2/search/tag/resource.service.name/values", &[]),
        recent.series("15s", RATE),
        all.series(&step, RATE),
        all.series(&step, p99),
        count(&format!("WHERE start_time >= to_timestamp({})", recent.start)),
        count(""),
    ]
}

/// These name services and attributes of the shape `recorded`.
fn dashboard(all: TimeRange) -> [Request; DASHBOARD.len()] {
    let (hour, step) = (all.last(3600), all.step());
    let [start, end] = [all.start, all.end].map(|second| format!("to_timestamp({second})"));
    let millis = |seconds: u64| seconds.saturating_mul(1000).to_string();
    let lookback = vec![("endTs", millis(all.end)), ("lookback", millis(all.end - all.start))];
    let cart = "resource.service.name = \"cartservice\"";
    let namespace =
        "{ resource.k8s.namespace.name = \"prod\" } | rate() by (resource.service.name)";
    let p95 = "{ resource.service.name = \"checkoutservice\" } \
               | quantile_over_time(duration, .95) by (resource.k8s.pod.name)";
    [
        hour.get("/api/metrics/query_range", &[("q", RATE)]),
        all.series("30s", "{ nestedSetParent < 0 && true } | rate() with (sample=true)"),
        all.series(&step, namespace),
        all.series(&step, "{ span.http.status_code >= 500 } | rate() by (span.http.route)"),
        all.series(&step, p95),
        all.search(&format!("{{ {cart} && duration > 20s }}")),
        all.search("{ event.exception.message =~ \".*deadlock detected.*\" }"),
        all.get("/api/v2/search/tag/name/values", &[("q", &format!("{{ {cart} }}"))]),
        ("/jaeger/api/dependencies".to_owned(), lookback),
        sql(format!(
            "SELECT date_trunc('minute', start_time) AS minute, count(*) AS spans FROM spans \
             WHERE start_time BETWEEN {start} AND {end} AND status = 'error' GROUP BY 1"
        )),
        hour.get("/api/changes", &[]),
        all.search("{ span.url.full =~ \".*/orders/98765432101.*\" }"),
        hour.series("1h", "{ nestedSetParent < 0 && true } | compare({ status = error }, 10)"),
        sql(format!("SELECT * FROM service_graph('{{ }}', {start}, {end})")),
    ]
}

/// Returns the number of results in an answer, and their unit. For SQL with a column `spans`, this is
/// its sum.
pub(super) fn found(answer: &Value) -> (u64, &'static str) {
    fn items(list: &Value) -> impl Iterator<Item = &Value> {
        list.as_array().into_iter().flatten()
    }
    if let Some(rows) = answer.as_array() {
        let spans: Option<u64> = rows.iter().map(|row| row["spans"].as_u64()).sum();
        return spans.map_or((rows.len() as u64, "rows"), |spans| (spans, "spans"));
    }
    if let Some(analysed) = answer["spans"].as_u64() {
        return (analysed, "spans");
    }
    let lists =
        [("traces", "traces"), ("series", "series"), ("tagValues", "values"), ("data", "edges")];
    for (key, unit) in lists {
        if let Some(list) = answer[key].as_array() {
            return (list.len() as u64, unit);
        }
    }
    let scopes = items(&answer["trace"]["resourceSpans"]).flat_map(|it| items(&it["scopeSpans"]));
    (scopes.flat_map(|scope| items(&scope["spans"])).count() as u64, "spans")
}
