//! The rules of the manual on recorded traces, and single kept traces.

use std::{collections::BTreeMap, fs, path::Path};

use serde_json::{Value, json};
use skein_proto::tempo::{QueryInstantRequest, streaming_querier_client::StreamingQuerierClient};
use skein_spans::sample_rate::SampleRate;

use super::{Skein, id};
use crate::{
    clients::cli::{run, stderr, stdout},
    support::{
        harness::{PATIENCE, Transport, until, wait},
        otlp,
    },
};

/// The first has errors, and too few spans per name and minute for a rollup.
const RECORDINGS: [&str; 2] = ["shellci", "deathstar"];
const SAMPLE_RATE: f64 = 0.05;
const WHOLE: &str = "{ status = error } || { trace:duration > 2s }";
/// Counts all spans, but no rollup can answer it.
const SCANNED: &str = "{ trace:duration >= 0s } | count_over_time()";
const BY_ROLLUP: &str = "{ } | rate() by (resource.service.name, status)";
const PANEL: (&str, &str) = ("X-Datasource-Uid", "skein");
const WARNING_SWITCH: &str = "x-skein-warning-series";

fn rules(block_retention: &str) -> Value {
    json!({ "compaction": { "block_retention": block_retention, "keep": [
        { "name": "errors", "query": "{ status = error }", "for": "30d" },
        { "name": "slow", "query": "{ trace:duration > 2s }", "for": "30d" },
        { "name": "sample", "query": "{ }", "for": "30d", "share": SAMPLE_RATE },
    ] } })
}

/// Asks about all days of the recordings.
fn metrics(skein: &Skein, tenant: &str, query: &str) -> Value {
    metrics_with(skein, query, &[("X-Scope-OrgID", tenant)])
}

fn metrics_with(skein: &Skein, query: &str, headers: &[(&str, &str)]) -> Value {
    let window = [("start", "1654041600"), ("end", "1767225600"), ("step", "240h")];
    let params = [&window[..], &[("q", query)]].concat();
    let reply =
        wait(skein.client.request("GET", "/api/metrics/query_range", &params, headers, Vec::new()));
    assert_eq!(reply.status, 200, "{query}: {}", reply.text());
    let mut answer = reply.json();
    for series in answer["series"].as_array_mut().unwrap() {
        series["exemplars"].take();
    }
    answer
}

#[test]
fn only_grafana_panels_get_a_warning_series() {
    let (skein, tenant) = (&Skein::single(), "shop");
    skein.send_shop(tenant);
    skein.run_indexing();
    skein.limit(&json!({ "shop": rules("1s") }));
    wait_for_downsampling(skein, tenant);
    let has_warning = |query: &str, headers: &[(&str, &str)]| {
        let headers = [headers, &[("X-Scope-OrgID", tenant)]].concat();
        metrics_with(skein, query, &headers)["series"].to_string().contains("Estimated")
    };
    for function in ["rate()", "histogram_over_time(duration)", "compare({ status = error }, 1)"] {
        assert!(
            has_warning(&SCANNED.replace("count_over_time()", function), &[PANEL]),
            "{function}"
        );
    }
    for headers in [
        [("User-Agent", "grpc-go/1.76.0"), ("Accept", "application/json")],
        [PANEL, (WARNING_SWITCH, "false")],
        [PANEL, ("X-Grafana-From-Expr", "true")],
        [(WARNING_SWITCH, "true"), ("FromAlert", "true")],
        [(WARNING_SWITCH, "true"), ("X-Rule-Uid", "a")],
    ] {
        assert!(!has_warning(SCANNED, &headers), "{headers:?}");
    }
    // The buttons of a comparison card put its key into the query.
    let headers = [PANEL, ("X-Scope-OrgID", tenant)];
    let comparison = SCANNED.replace("count_over_time()", "compare({ status = error }, 1)");
    let compared = metrics_with(skein, &comparison, &headers);
    let card = &compared["series"].as_array().unwrap().last().unwrap()["labels"][1];
    let (key, value) = (card["key"].as_str().unwrap(), &card["value"]["stringValue"]);
    for query in [format!("{{ {key}={value} }} | rate()"), format!("{{ }} | rate() by ({key})")] {
        metrics_with(skein, &query, &headers);
    }
    // Older versions of Grafana fail on fields that they do not know.
    for path in ["/api/metrics/query_range", "/api/metrics/query"] {
        let params =
            [("q", SCANNED), ("start", "1654041600"), ("end", "1767225600"), ("step", "240h")];
        for (header, has_status) in [
            (("User-Agent", "curl/8.5.0"), true),
            (("User-Agent", "Grafana/11.6.0"), false),
            (("FromAlert", "true"), false),
            (PANEL, false),
        ] {
            let headers = [header, ("X-Scope-OrgID", tenant)];
            let answer =
                wait(skein.client.request("GET", path, &params, &headers, Vec::new())).json();
            let found = ["series", "status", "message"].map(|key| answer.get(key).is_some());
            assert_eq!(found, [true, has_status, has_status], "{path} {header:?}");
        }
    }
    let mut request = tonic::Request::new(QueryInstantRequest {
        query: SCANNED.to_owned(),
        start: 1_654_041_600_000_000_000,
        end: 1_767_225_600_000_000_000,
    });
    request.metadata_mut().insert("x-scope-orgid", tenant.parse().unwrap());
    request.metadata_mut().insert(WARNING_SWITCH, "true".parse().unwrap());
    wait(async {
        let address = format!("http://{}", skein.client.addresses.http);
        let mut querier = StreamingQuerierClient::connect(address).await.unwrap();
        let mut stream = querier.metrics_query_instant(request).await.unwrap().into_inner();
        // Of an instant query, Grafana keeps only the last message.
        let mut last = Vec::new();
        while let Some(message) = stream.message().await.unwrap() {
            last = message.series;
        }
        assert!(last[0].value > 0.0 && last[1].labels[0].key == "__warning", "{last:?}");
    });
}

fn total(answer: &Value) -> f64 {
    let series = answer["series"].as_array().unwrap().iter();
    let samples = series.flat_map(|series| series["samples"].as_array().unwrap());
    samples.filter_map(|sample| sample["value"].as_f64()).sum()
}

/// The number of spans and the weight of each trace, by id.
type Traces = BTreeMap<String, (u64, f64)>;

fn traces(skein: &Skein, tenant: &str) -> Traces {
    let rows = skein.rows(tenant, "SELECT trace_id, span_count, weight FROM traces");
    let trace = |row: &Value| {
        let figures = (row["span_count"].as_u64().unwrap(), row["weight"].as_f64().unwrap());
        (row["trace_id"].as_str().unwrap().to_owned(), figures)
    };
    rows.iter().map(trace).collect()
}

fn wait_for_downsampling(skein: &Skein, tenant: &str) {
    let statement = "SELECT count(*) AS n FROM system.blocks WHERE NOT thinned";
    until(&format!("the thinning of {tenant}"), PATIENCE, || {
        skein.number(tenant, statement) == 0.0
    });
}

/// The answers for a recording before it is downsampled.
struct Before {
    tenant: &'static str,
    traces: Traces,
    /// The traces that a rule keeps with the share 1, and last the one that is kept singly.
    whole: Vec<String>,
    /// The spans of some of these traces.
    spans: Vec<Vec<otlp::Canonical>>,
    rates: Value,
}

fn is_sampled(trace: &str) -> bool {
    SampleRate::of_number(SAMPLE_RATE).unwrap().keeps(u128::from_str_radix(trace, 16).unwrap())
}

fn spans_of_some(skein: &Skein, tenant: &str, ids: &[String]) -> Vec<Vec<otlp::Canonical>> {
    let spans = |id: &String| wait(skein.client.trace(tenant, otlp::trace_id(id))).unwrap();
    ids.iter().rev().step_by(ids.len().div_ceil(25)).map(|id| otlp::canonical(&spans(id))).collect()
}

impl Before {
    /// Asks, and keeps one trace that the rules would drop.
    fn ask(skein: &Skein, tenant: &'static str) -> Self {
        let traces = traces(skein, tenant);
        let rows = skein.rows(tenant, &format!("SELECT DISTINCT trace_id FROM traceql('{WHOLE}')"));
        let mut whole: Vec<String> =
            rows.iter().map(|row| row["trace_id"].as_str().unwrap().to_owned()).collect();
        let single = traces.keys().find(|id| !whole.contains(id) && !is_sampled(id)).unwrap();
        let kept = skein.request(tenant, "PUT", &format!("/api/traces/{single}/keep"), "");
        assert_eq!(kept.status, 200, "{}", kept.text());
        whole.push(single.clone());
        let spans = spans_of_some(skein, tenant, &whole);
        Self { tenant, traces, whole, spans, rates: metrics(skein, tenant, BY_ROLLUP) }
    }

    fn compare(&self, skein: &Skein) {
        let tenant = self.tenant;
        wait_for_downsampling(skein, tenant);
        let (mut expected, mut spans, mut variance) = (Traces::new(), 0.0, 0.0);
        for (id, &(count, _)) in &self.traces {
            spans += count as f64;
            if self.whole.contains(id) {
                expected.insert(id.clone(), (count, 1.0));
                continue;
            }
            variance += (count * count) as f64 * (1.0 - SAMPLE_RATE) / SAMPLE_RATE;
            if is_sampled(id) {
                expected.insert(id.clone(), (count, 1.0 / SAMPLE_RATE));
            }
        }
        let left = traces(skein, tenant);
        assert!(
            left == expected,
            "{tenant}: {} traces are left, not {}",
            left.len(),
            expected.len()
        );
        assert!(spans_of_some(skein, tenant, &self.whole) == self.spans, "{tenant}: spans differ");

        let rates = metrics_with(skein, BY_ROLLUP, &[("X-Scope-OrgID", tenant), PANEL]);
        assert!(
            total(&rates) > 0.0 && rates["series"] == self.rates["series"],
            "{tenant}: rates differ"
        );
        let scanned = metrics(skein, tenant, SCANNED);
        let message = scanned["message"].as_str().unwrap_or_default();
        assert!(scanned["status"] == "PARTIAL" && message.starts_with("Estimated:"), "{message}");
        let weighted = skein.sql(tenant, "SELECT sum(weight) AS n FROM spans");
        assert_eq!(weighted.header("x-skein-warning"), "");
        let estimate = weighted.json()[0]["n"].as_f64().unwrap();
        println!("{tenant}: {} traces left; {estimate} spans estimated of {spans}", left.len());
        assert!((total(&scanned) - estimate).abs() < 0.5, "{tenant}: {}", total(&scanned));
        assert!(
            (estimate - spans).abs() < 3.0 * variance.sqrt(),
            "{tenant}: {estimate} of {spans}"
        );
        let counted = skein.sql(tenant, "SELECT count(*) FROM spans");
        assert!(counted.header("x-skein-warning").contains("weight"), "{:?}", counted.headers);
    }
}

/// Loads the recordings and two made-up tenants, calls `meanwhile`, and has all of them downsampled.
fn downsample(skein: &Skein, meanwhile: impl FnOnce()) {
    RECORDINGS.iter().for_each(|name| skein.client.load(Transport::Grpc, name));
    skein.send_shop("gaps");
    skein.send_shop("plain");
    skein.run_indexing();
    let before: Vec<Before> = RECORDINGS.iter().map(|name| Before::ask(skein, name)).collect();
    for number in [7, 8] {
        let kept = skein.request("plain", "PUT", &format!("/api/traces/{number}/keep?for=2d"), "");
        assert_eq!(kept.status, 200, "{}", kept.text());
    }
    assert_eq!(skein.request("plain", "DELETE", "/api/traces/8/keep", "").status, 204);
    meanwhile();

    let errors = json!([{ "name": "errors", "query": "{ status = error }", "for": "30d" }]);
    let mut limits = json!({
        "gaps": { "compaction": { "block_retention": "1s", "keep": errors } },
        "plain": { "compaction": { "block_retention": "1s" } },
    });
    RECORDINGS.iter().for_each(|name| limits[*name] = rules("1s"));
    skein.limit(&limits);
    before.iter().for_each(|before| before.compare(skein));

    wait_for_downsampling(skein, "gaps");
    assert_eq!(traces(skein, "gaps").len(), 4);
    let scanned = metrics(skein, "gaps", SCANNED);
    assert_eq!((total(&scanned), &scanned["status"]), (8.0, &json!("PARTIAL")));
    let message = scanned["message"].as_str().unwrap();
    let window = ["--start", "2025-01-01", "--end", "2025-01-02"];
    let (_, printed) = skein.command("gaps", &[&["query", SCANNED], &window[..]].concat());
    let words = |text: &str| text.split_whitespace().collect::<Vec<_>>().join(" ");
    assert!(message.contains("{ }") && words(&printed).contains(message), "{message}\n{printed}");
    let weighted = skein.sql("gaps", "SELECT sum(weight) FROM spans");
    assert!(weighted.header("x-skein-warning").contains("dropped"), "{:?}", weighted.headers);

    wait_for_downsampling(skein, "plain");
    assert_eq!(traces(skein, "plain"), Traces::from([(otlp::hex(&id(7)), (2, 1.0))]));
}

/// Returns the bytes that `skein retention plan` expects after the first downsampling.
fn planned_bytes(blocks: &Path, file: &Path, tenant: &str) -> f64 {
    let flags = [
        format!("-config.file={}", file.display()),
        format!("-storage.trace.local.path={}", blocks.display()),
    ];
    let output = run(&["retention", "plan", "--tenant", tenant, "--", &flags[0], &flags[1]]);
    let printed = stdout(&output) + &stderr(&output);
    let row = printed.lines().find_map(|line| line.strip_prefix("3d to 30d"));
    let cells: Vec<&str> = row.unwrap_or_else(|| panic!("{printed}")).split_whitespace().collect();
    let unit = ["B", "kB", "MB"].iter().position(|unit| *unit == cells[3]).unwrap();
    cells[2].parse::<f64>().unwrap() * 1000_f64.powi(unit as i32)
}

/// Returns the folders of a tenant's downsampled blocks.
pub(super) fn downsampled_blocks(tenant: &Path) -> Vec<std::path::PathBuf> {
    let is_downsampled = |block: &std::path::PathBuf| {
        fs::read_to_string(block.join("meta.json")).is_ok_and(|it| it.contains("skein1-thinned"))
    };
    fs::read_dir(tenant)
        .unwrap()
        .map(|entry| entry.unwrap().path())
        .filter(is_downsampled)
        .collect()
}

#[test]
fn single_traces_are_kept_listed_and_let_go() {
    let skein = Skein::single();
    skein.send_shop("shop");
    let ask = |method, path: &str| skein.request("shop", method, path, "");
    let until = |path: &str| ask("PUT", path).json()["until"].as_str().unwrap().to_owned();
    assert_eq!(ask("GET", "/api/traces/7/keep").json()["until"], Value::Null);
    let (day, year) = (until("/api/traces/7/keep?for=1d"), until("/api/traces/7/keep"));
    let years = until("/api/traces/7/keep?for=3y");
    assert!(day < year && year < years, "{day} {year} {years}");
    assert_eq!(ask("POST", "/jaeger/api/archive/7").status, 200);
    let kept = ask("GET", "/api/kept").json();
    assert_eq!(kept, json!({ "traces": [ask("GET", "/api/traces/7/keep").json()] }));
    assert!(kept["traces"][0]["until"].as_str().unwrap() >= years.as_str(), "{kept}");
    assert_eq!(skein.request("other", "GET", "/api/kept", "").json(), json!({ "traces": [] }));

    for (tenant, method, path, status, part) in [
        ("shop", "PUT", "/api/traces/abc/keep", 404, "not found"),
        ("other", "PUT", "/api/traces/7/keep", 404, "not found"),
        ("shop", "DELETE", "/api/traces/8/keep", 404, "not kept"),
        ("shop", "PUT", "/api/traces/xyz/keep", 400, "hex"),
        ("shop", "PUT", "/api/traces/7/keep?for=long", 400, "90d"),
        ("shop", "PUT", "/api/traces/7/keep?for=0", 400, "90d"),
        ("shop", "PUT", "/api/traces/7/keep?until=1d", 400, "takes for"),
        ("shop|other", "PUT", "/api/traces/7/keep", 400, "one tenant"),
    ] {
        let reply = skein.request(tenant, method, path, "");
        assert!(reply.status == status && reply.text().contains(part), "{path}: {reply:?}");
    }
    assert_eq!(ask("DELETE", "/api/traces/7/keep").status, 204);
    assert_eq!(ask("GET", "/api/kept").json(), json!({ "traces": [] }));
}

#[cfg(feature = "soak")]
mod soak {
    use super::*;

    #[test]
    fn one_process_keeps_what_the_rules_say_and_the_plan_foretold() {
        let skein = Skein::single();
        let blocks = skein.single.as_ref().unwrap().blocks();
        let file = skein.dir.path().join("keep.yaml");
        let settings =
            json!({ "multitenancy_enabled": true, "overrides": { "defaults": rules("3d") } });
        fs::write(&file, settings.to_string()).unwrap();
        let mut planned = [0.0; 2];
        downsample(&skein, || planned = RECORDINGS.map(|it| planned_bytes(&blocks, &file, it)));
        skein.run_indexing();
        for (tenant, planned) in RECORDINGS.into_iter().zip(planned) {
            let downsampled = downsampled_blocks(&blocks.join(tenant));
            let files = downsampled.iter().flat_map(|block| fs::read_dir(block).unwrap());
            let bytes: u64 = files.map(|file| file.unwrap().metadata().unwrap().len()).sum();
            let ratio = bytes as f64 / planned;
            println!("{tenant}: {bytes} bytes are {ratio:.3} of the plan");
            assert!((0.8..=1.2).contains(&ratio), "{tenant}: {bytes} bytes, {planned} planned");
            let inspected = stdout(&run(&["inspect", downsampled[0].to_str().unwrap()]));
            assert!(inspected.contains("downsampled at age 1s"), "{inspected}");
        }
        let to = skein.dir.path().join("export");
        let storage = format!("-storage.trace.local.path={}", blocks.display());
        let export =
            run(&["export", "--tenant=gaps", "--to", to.to_str().unwrap(), "--", &storage]);
        assert!(export.status.success() && stderr(&export).contains("weights"), "{export:?}");
    }

    #[test]
    fn a_cluster_keeps_what_the_rules_say() {
        downsample(&Skein::cluster(), || {});
    }
}
