//! Downsampling, `max_bytes` and repairs in a real process, whose blocks are backdated.
//! `indexing/aging.rs` has more cases, with a test clock.

use std::{collections::BTreeSet, fs, path::PathBuf};

use serde_json::{Value, json};
use skein_base::clock::{Clock, SystemClock, format_rfc3339};
use skein_testkit::{
    random::seed,
    shop::{Shop, TENANT},
};

use crate::{
    clients::cli,
    storage::{
        formats::block_files,
        large_values::{assert_whole, conversations},
    },
    support::{
        harness::{PATIENCE, Reply, Server, until, wait},
        otlp,
    },
};

const SECOND: u64 = 1_000_000_000;
const HOUR: u64 = 3_600 * SECOND;
const DAY: u64 = 24 * HOUR;

struct Backdated {
    shop: Shop,
    /// All spans start just after this time, 12 days ago.
    start_unix_nano: u64,
    duration_nanos: u64,
}

fn errors() -> Value {
    json!({ "name": "errors", "query": "{ status = error }", "for": "30d" })
}

impl Backdated {
    /// Starts without a compactor. Everything is retained for 3 days, and errors for 30.
    fn new() -> Self {
        let server = Server::start(json!({
            "compactor": { "disabled": true, "compaction": {
                "compaction_cycle": "200ms", "compacted_block_retention": "2s", "late_request_wait": "0s",
            } },
            "storage": { "trace": { "blocklist_poll": "500ms" } },
            "query_frontend": { "metrics": { "max_duration": "0s" } },
            "overrides": { "defaults": { "compaction": { "block_retention": "72h", "keep": [errors()] } } },
        }));
        let start_unix_nano = (SystemClock.now_unix_nano() / DAY - 12) * DAY + HOUR;
        Self { shop: Shop::on(server), start_unix_nano, duration_nanos: 1_000 }
    }

    /// Changes the retention for the next start.
    fn retain(&mut self, compaction: Value) {
        self.shop
            .server
            .configure(json!({ "overrides": { "defaults": { "compaction": compaction } } }));
    }

    fn start(&mut self, has_compactor: bool) {
        self.shop.server.configure(json!({ "compactor": { "disabled": !has_compactor } }));
        self.shop.server.restart();
    }

    /// Sends the span `id` of each trace. Span 1 of every tenth trace has an error, and the spans of
    /// trace 7 are named `vip`.
    fn send(&self, traces: impl Iterator<Item = u64>, id: u64) {
        let span = |trace: u64| {
            let name = if trace == 7 { "vip" } else { "work" };
            let start = self.start_unix_nano + trace * 1_000;
            let duration = self.duration_nanos + trace * trace * 7_919 % 100_003;
            let mut span =
                otlp::span(u128::from(trace).to_be_bytes(), id, 0, name, start, duration);
            span.status.get_or_insert_default().code =
                if trace.is_multiple_of(10) && id == 1 { 2 } else { 0 };
            span
        };
        let request = otlp::request("cart", traces.map(span).collect());
        self.shop.send(&request);
    }

    fn metas(&self) -> BTreeSet<PathBuf> {
        block_files(&self.shop.server.blocks(), "meta.json").into_iter().collect()
    }

    /// Writes a block that arrived `days` ago, and stops the process, which must have no compactor.
    fn write_old(&mut self, days: u64, traces: impl Iterator<Item = u64>, id: u64) {
        let before = self.metas();
        self.send(traces, id);
        self.shop.client().flush();
        self.shop.server.stop();
        for path in self.metas().difference(&before) {
            let mut meta: Value = serde_json::from_slice(&fs::read(path).unwrap()).unwrap();
            meta["createdAt"] = json!(format_rfc3339(SystemClock.now_unix_nano() - days * DAY));
            // Earlier versions wrote metas without a checksum.
            meta.as_object_mut().unwrap().retain(|key, _| !key.starts_with("checksum"));
            fs::write(path, meta.to_string()).unwrap();
        }
    }

    /// Starts with a compactor, and asserts that retention leaves this many spans.
    fn compact_to(&mut self, spans: u64) {
        self.start(true);
        self.shop.client().run_indexing();
        until("retention", PATIENCE, || self.stored() <= spans);
        self.shop.client().run_indexing();
        assert_eq!(self.stored(), spans);
    }

    fn stop_and_lose_catalog(&mut self) {
        self.shop.server.stop();
        fs::remove_dir_all(self.shop.server.blocks().join("@catalog")).unwrap();
    }

    fn count_rows(&self) -> Reply {
        self.shop.get("/api/sql", &[("query", "SELECT count(*) AS n FROM spans")])
    }

    fn stored(&self) -> u64 {
        let reply = self.count_rows();
        assert_eq!(reply.status, 200, "{}", reply.text());
        reply.json()[0]["n"].as_u64().unwrap()
    }

    /// Runs a metrics query over the two hours before `end_unix_nano`.
    fn metrics(&self, query: &str, end_unix_nano: u64) -> Value {
        let [start, end] =
            [end_unix_nano - 2 * HOUR, end_unix_nano].map(|it| (it / SECOND).to_string());
        let params =
            [("q", query), ("start", start.as_str()), ("end", end.as_str()), ("step", "1h")];
        self.shop.json("/api/metrics/query_range", &params)
    }

    /// Returns the number of spans that metrics count, including downsampled ones.
    fn counted(&self) -> f64 {
        let answer = self.metrics("{ } | count_over_time()", self.start_unix_nano + HOUR);
        let samples = answer["series"][0]["samples"].as_array().unwrap();
        samples.iter().filter_map(|sample| sample["value"].as_f64()).sum()
    }
}

#[test]
fn downsampling_waits_for_an_error_in_an_unindexed_block() {
    let mut aged = Backdated::new();
    aged.write_old(5, 1..=200, 2);
    aged.start(false);
    aged.write_old(4, 1..=200, 1);
    aged.compact_to(40);
}

#[test]
fn downsampling_keeps_the_large_values_of_kept_traces() {
    let mut aged = Backdated::new();
    let mut runs = conversations::runs(seed("downsampled large values"), aged.start_unix_nano, "x");
    runs.iter().for_each(|run| aged.shop.send(&run.request(&run.spans)));
    aged.write_old(5, 1..=1, 1);
    runs.retain(|run| run.spans[0].status.as_ref().is_some_and(|status| status.code == 2));
    aged.compact_to(runs.iter().map(|run| run.spans.len() as u64).sum());
    assert_whole("downsampled", &aged.shop, &runs, usize::MAX);
}

#[test]
fn a_patch_that_is_indexed_again_past_the_retention_counts_once() {
    let mut aged = Backdated::new();
    aged.retain(json!({ "block_retention": "240h" }));
    aged.write_old(7, 1..=1_000, 1);
    aged.compact_to(1_000);
    aged.shop.server.stop();
    aged.start(false);
    aged.write_old(4, 1..=200, 2);
    aged.compact_to(1_200);
    aged.stop_and_lose_catalog();
    aged.retain(json!({ "block_retention": "72h" }));
    aged.compact_to(120);
    assert_eq!(aged.counted(), 1_200.);
}

#[test]
fn a_lost_meta_of_an_indexed_block_is_written_again() {
    let mut aged = Backdated::new();
    aged.write_old(0, 1..=200, 1);
    aged.compact_to(200);
    aged.shop.server.stop();
    let metas = aged.metas();
    fs::remove_file(metas.first().unwrap()).unwrap();
    aged.compact_to(200);
    until("the meta", PATIENCE, || aged.metas() == metas);
}

#[test]
fn max_bytes_leaves_the_newest_spans() {
    let mut aged = Backdated::new();
    aged.retain(json!({ "keep": [], "max_bytes": 100_000 }));
    aged.write_old(0, 1..=1_000, 1);
    aged.compact_to(1_000);
    for round in 1..7_u64 {
        aged.send(round * 1_000 + 1..=round * 1_000 + 1_000, 1);
        aged.shop.client().run_indexing();
        let spans = aged.stored();
        assert!(spans >= 2_000, "{spans} spans are left in round {round}");
    }
    until("the limit to take effect", PATIENCE, || aged.stored() < 7_000);
}

#[test]
fn a_corrupt_segment_of_today_leaves_the_counts_of_a_downsampled_day() {
    let mut aged = Backdated::new();
    aged.write_old(5, 1..=1_000, 1);
    aged.compact_to(100);
    aged.send(1_001..=1_100, 1);
    aged.shop.client().run_indexing();
    aged.shop.server.stop();
    let catalog = aged.shop.server.blocks().join("@catalog");
    let read_manifest = || fs::read_to_string(catalog.join("roots").join(TENANT));
    let manifest: Value = serde_json::from_str(&read_manifest().unwrap()).unwrap();
    let segments = manifest["periods"].as_array().unwrap();
    let newest = segments.iter().max_by_key(|it| it["lastArrivalUnixNano"].to_string()).unwrap();
    let id = newest["id"].as_str().unwrap();
    let path = catalog.join("periods").join(TENANT).join(id);
    fs::write(&path, vec![0_u8; fs::read(&path).unwrap().len()]).unwrap();
    aged.start(true);
    until("the repair", PATIENCE, || {
        // The query finds the corruption.
        let is_answered = aged.count_rows().status == 200;
        wait(aged.shop.client().try_indexing()).unwrap();
        is_answered && read_manifest().is_ok_and(|text| !text.contains(id))
    });
    aged.shop.server.stop();
    aged.compact_to(200);
    assert_eq!(aged.counted(), 1_100.);
}

#[test]
fn a_lost_catalog_brings_no_hidden_row_of_a_dropped_trace_back() {
    let mut aged = Backdated::new();
    let vip = json!({ "name": "vip", "query": r#"{ name = "vip" }"#, "for": "30d" });
    aged.retain(json!({ "keep": [errors(), vip] }));
    aged.write_old(10, 1..=100, 1);
    aged.compact_to(11);
    aged.shop.server.stop();
    aged.start(false);
    aged.write_old(2, 7..=7, 2);
    aged.compact_to(12);
    aged.shop.server.stop();
    aged.retain(json!({ "block_retention": "24h", "keep": [errors()] }));
    aged.compact_to(10);
    aged.stop_and_lose_catalog();
    aged.start(false);
    assert_eq!(aged.stored(), 10);
}

#[test]
fn downsampled_spans_that_end_next_year_leave_the_last_hours_complete() {
    let mut aged = Backdated::new();
    aged.duration_nanos = 365 * DAY;
    aged.write_old(5, 1..=100, 1);
    aged.compact_to(10);
    let is_partial =
        |end: u64| aged.metrics("{ trace:duration >= 0s } | rate()", end)["status"] == "PARTIAL";
    assert!(is_partial(aged.start_unix_nano + HOUR));
    assert!(!is_partial(SystemClock.now_unix_nano()));
}

#[test]
fn late_spans_of_downsampled_traces_count_once_after_a_deletion() {
    let mut aged = Backdated::new();
    aged.write_old(5, 1..=1_000, 1);
    aged.compact_to(100);
    // An overdue block begins a grace period, which would hold the deletion up.
    if aged.shop.server.log().contains("the settings retain less than before") {
        aged.shop.server.confirm_retention(TENANT);
    }
    aged.send((10..=1_000).step_by(10), 2);
    aged.shop.client().run_indexing();
    let url = format!("http://{}", aged.shop.client().addresses.http);
    let output = cli::run(&["delete", "--id=a", "--yes", "--url", &url, "--tenant", TENANT]);
    assert!(output.status.success(), "{output:?}");
    until("the deletion", PATIENCE, || {
        aged.shop.get("/api/deletions", &[]).json()["deletions"][0]["state"] == "erased"
    });
    // The store has the receipt a moment before queries use rollups again.
    until("exact counts", PATIENCE, || aged.counted() == 900. + 99. * 2.);
    aged.send((20..=1_000).step_by(10), 3);
    assert_eq!(aged.counted(), 900. + 99. * 3.);
}
