//! Large values, whose repeated text is kept once, come back as they were sent and are found by their phrases.

pub mod conversations;

use std::{fs, process::Command, sync::Arc};

use prost::Message;
use serde_json::{Value, json};
use skein_base::clock::{Clock, SystemClock};
use skein_testkit::{
    random::{Random, seed},
    shop::{Shop, TENANT},
};

use self::conversations::{DELETED_RUN, DELETED_WORD, MASKED_RUN, MASKED_WORD, Run, runs};
use crate::{
    storage::{
        erasure::files::places_with,
        formats::block_files,
        tempo_blocks::{export, nothing_expires},
    },
    support::{
        harness::{PATIENCE, Server, binary, until, wait},
        otlp,
    },
};

const SECOND: u64 = 1_000_000_000;

fn recent_unix_nano() -> u64 {
    SystemClock.now_unix_nano() - 600 * SECOND
}

fn sql(shop: &Shop, statement: &str) -> Value {
    shop.json("/api/sql", &[("query", statement)])
}

fn send_all(shop: &Shop, runs: &[Run]) {
    runs.iter().for_each(|run| shop.send(&run.request(&run.spans)));
}

/// Asserts that the traces have the first `spans` spans of `runs`, with all their values.
pub fn assert_whole(phase: &str, shop: &Shop, runs: &[Run], spans: usize) {
    for run in runs {
        let found = wait(shop.client().trace(TENANT, run.trace_id)).unwrap_or_default();
        let sent = run.request(&run.spans[..spans.min(run.spans.len())]);
        otlp::assert_same(phase, &sent.resource_spans, &found);
    }
    assert_histories(phase, shop, runs, spans);
}

fn assert_histories(phase: &str, shop: &Shop, runs: &[Run], spans: usize) {
    let found = sql(
        shop,
        r#"SELECT "span.history" AS history FROM spans WHERE name = 'chat' ORDER BY start_time"#,
    );
    let histories = runs.iter().flat_map(|run| run.histories.iter().take(spans));
    let sent: Value = histories.map(|history| json!({ "history": history })).collect();
    assert!(found == sent, "{phase}: SQL returns other values");
}

/// Returns the versions of the blocks' indexes.
fn versions(shop: &Shop) -> Vec<u8> {
    let indexes = block_files(&shop.server.blocks(), "index");
    indexes.iter().map(|path| fs::read(path).unwrap()[4]).collect()
}

fn erase(shop: &Shop, request: &Value) {
    let headers = [("X-Scope-OrgID", TENANT)];
    let body = request.to_string().into_bytes();
    let reply = wait(shop.client().request("POST", "/api/deletions", &[], &headers, body));
    assert_eq!(reply.status, 202, "{}", reply.text());
    let path = format!("/api/deletions/{}", reply.json()["id"].as_str().unwrap());
    until("the erasure", PATIENCE, || !shop.json(&path, &[])["erased"].is_null());
}

#[test]
fn values_survive_a_replay_patches_and_exports() {
    let runs = runs(seed("values_survive_a_replay_patches_and_exports"), recent_unix_nano(), "x");
    let mut shop = Shop::start(json!({}));
    runs.iter().for_each(|run| shop.send(&run.request(&run.spans[..3])));
    let sent: usize = runs.iter().map(|run| run.request(&run.spans[..3]).encoded_len()).sum();
    let memory = shop.client().metric("skein_ingester_memory_bytes").unwrap();
    assert!(memory < sent as f64 / 2.0, "{memory} bytes of memory for {sent}");
    assert_whole("live", &shop, &runs, 3);
    shop.server.kill();
    shop.server.restart();
    assert_whole("replayed", &shop, &runs, 3);
    shop.client().run_indexing();
    assert!(versions(&shop).contains(&3));
    assert_whole("indexed", &shop, &runs, 3);

    // One span of each trace is sent again, and must be recognised by its whole values.
    runs.iter().for_each(|run| shop.send(&run.request(&run.spans[2..])));
    assert_whole("split", &shop, &runs, usize::MAX);
    shop.client().run_indexing();
    assert_whole("patched", &shop, &runs, usize::MAX);

    let copy = Arc::new(tempfile::tempdir().unwrap());
    let exported = export(&shop.server, &copy.path().join("blocks"));
    assert!(exported.status.success(), "{}", String::from_utf8_lossy(&exported.stderr));
    assert_whole(
        "exported",
        &Shop::on(Server::start_in(copy, nothing_expires())),
        &runs,
        usize::MAX,
    );

    let for_tempo = Arc::new(tempfile::tempdir().unwrap());
    let exported = Command::new(binary())
        .args(["export", "--format", "tempo", "--to"])
        .arg(for_tempo.path().join("blocks"))
        .arg("--")
        .arg(format!("-storage.trace.local.path={}", shop.server.blocks().display()))
        .output()
        .unwrap();
    assert!(exported.status.success(), "{}", String::from_utf8_lossy(&exported.stderr));
    let of_tempo = Shop::on(Server::start_in(for_tempo, nothing_expires()));
    assert_histories("exported for Tempo", &of_tempo, &runs, usize::MAX);
}

#[test]
fn an_erasure_leaves_only_the_text_that_other_traces_have() {
    let seed = seed("an_erasure_leaves_only_the_text_that_other_traces_have");
    let start = recent_unix_nano();
    let shop = Shop::start(json!({
        "storage": { "trace": { "blocklist_poll": "500ms" } },
        "compactor": { "compaction": {
            "compaction_cycle": "200ms", "compacted_block_retention": "1s", "late_request_wait": "0s",
        } },
    }));
    let sent = runs(seed, start, MASKED_WORD);
    send_all(&shop, &sent);
    shop.client().run_indexing();
    let blocks = shop.server.blocks();
    let is_stored = |text: &str| !places_with(text, blocks.parent().unwrap(), None).is_empty();
    let mut secrets = vec![DELETED_WORD, MASKED_WORD];
    secrets.extend(sent[DELETED_RUN].messages.iter().filter_map(|it| it.split(' ').nth(2)));
    assert!(secrets[..2].iter().all(|secret| is_stored(secret)));

    let of_run = |run: usize| format!("{{ span.run = {run} }}");
    erase(&shop, &json!({ "action": "delete", "query": of_run(DELETED_RUN), "dry_run": false }));
    erase(
        &shop,
        &json!({ "action": "mask", "query": of_run(MASKED_RUN), "pattern": MASKED_WORD, "dry_run": false }),
    );
    let mut left = runs(seed, start, "[redacted]");
    left.remove(DELETED_RUN);
    assert_whole("erased", &shop, &left, usize::MAX);
    assert!(versions(&shop).contains(&3));
    for secret in secrets {
        assert!(!is_stored(secret), "{secret}");
    }
}

#[test]
fn phrases_and_whole_values_are_found() {
    let seed = seed("phrases_and_whole_values_are_found");
    let mut random = Random::new(seed);
    let runs = runs(seed, recent_unix_nano(), MASKED_WORD);
    let histories: Vec<&String> = runs.iter().flat_map(|run| &run.histories).collect();
    let mut phrases = vec!["no such phrase".to_owned(), format!("{DELETED_WORD} \"größe\"")];
    for _ in 0..3 {
        let characters: Vec<char> = random.pick(&histories).chars().collect();
        let start = random.index(characters.len() - 40);
        phrases.push(characters[start..start + 40].iter().collect());
    }
    let shop = Shop::start(json!({}));
    send_all(&shop, &runs);
    let count = |table: &str, condition: &str| {
        let rows = sql(&shop, &format!("SELECT count(*) AS n FROM {table} WHERE {condition}"));
        rows[0]["n"].as_u64().unwrap() as usize
    };
    let matches = |filter: &str| count(&format!("traceql('{{ {filter} }}')"), "true");
    for phase in ["live", "indexed"] {
        for phrase in &phrases {
            let expected = histories.iter().filter(|it| it.contains(phrase.as_str())).count();
            let other_case = phrase.to_ascii_uppercase();
            for filter in [
                format!("span.history =~ `.*{phrase}.*`"),
                format!(".history =~ `(?i).*{other_case}.*[0-9a-f]?`"),
                format!("event.body =~ `(?i).*{other_case}.*`"),
                format!("link.context =~ `.*{phrase}.*` || span.absent =~ `.*{phrase}.*`"),
            ] {
                assert_eq!(matches(&filter), expected, "{phase}: {filter}");
            }
            let condition = format!(r#""span.history" ILIKE '%{other_case}%'"#);
            assert_eq!(count("spans", &condition), expected, "{phase}: {condition}");
            let negated = format!("span.history !~ `.*{phrase}.*`");
            assert_eq!(matches(&negated), histories.len() - expected, "{phase}: {negated}");
        }
        let of_deleted_run = runs[DELETED_RUN].spans.len();
        assert_eq!(matches(&format!("contains(`{DELETED_WORD}`)")), of_deleted_run, "{phase}");
        assert_eq!(
            matches(&format!("span.messages =~ `{DELETED_WORD}.*`")),
            of_deleted_run,
            "{phase}"
        );
        assert_eq!(matches("contains(`no such phrase`)"), 0, "{phase}");
        assert_eq!(matches(&format!("span.history = `{}`", histories[1])), 1, "{phase}");
        let edge = format!("span.edge = `{}`", "e".repeat(512));
        assert_eq!(matches(&edge), count("spans", r#"length("span.edge") = 512"#), "{phase}");
        shop.client().run_indexing();
    }
}

#[test]
fn short_messages_among_long_ones_are_found() {
    let shop = Shop::start(json!({}));
    let start = recent_unix_nano();
    let system = "You are a careful assistant. ".repeat(1_000);
    let message =
        |turn: u64| format!("message {turn} has größe. ").repeat([1, 2, 9, 40][turn as usize % 4]);
    let call = |turn: u64| {
        let mut span = otlp::span([1; 16], turn, 0, "chat", start + turn, 1_000);
        span.attributes.extend([
            otlp::attribute("system", otlp::text(&system)),
            otlp::attribute("prompt", otlp::text(&message(turn - 1))),
            otlp::attribute("answer", otlp::text(&message(turn))),
        ]);
        span
    };
    let request = otlp::request("agent", (1..=20).map(call).collect());
    shop.send(&request);
    shop.client().run_indexing();
    assert_eq!(versions(&shop), [3]);
    let found = wait(shop.client().trace(TENANT, [1; 16])).unwrap();
    otlp::assert_same("indexed", &request.resource_spans, &found);
    for turn in 4..8 {
        let text = message(turn);
        for source in [
            format!("traceql('{{ span.prompt = `{text}` }}')"),
            format!("traceql('{{ span.answer =~ `message {turn} has.*` }}')"),
            format!(r#"spans WHERE "span.answer" = '{text}'"#),
        ] {
            let rows = sql(&shop, &format!("SELECT count(*) AS n FROM {source}"));
            assert_eq!(rows[0]["n"], 1, "{source}");
        }
    }
}

#[test]
fn string_functions_take_large_values() {
    let shop = Shop::start(json!({}));
    let history = "Your \\\"gold\\\" voucher. ".repeat(10_000);
    let mut span = otlp::span([1; 16], 1, 0, "chat", recent_unix_nano(), 1_000);
    span.attributes.push(otlp::attribute("history", otlp::text(&history)));
    shop.send(&otlp::request("agent", vec![span]));
    for (expression, expected) in [
        (r#"replace(h, '\"', '"')"#, history.replace("\\\"", "\"")),
        ("regexp_replace(h, 'g.ld', 'silver', 'g')", history.replace("gold", "silver")),
        ("h || '!' || h", format!("{history}!{history}")),
        ("concat_ws(' ', name, h, h)", format!("chat {history} {history}")),
        (
            "replace((SELECT max(\"span.history\") FROM spans), 'gold', 'x')",
            history.replace("gold", "x"),
        ),
    ] {
        let statement = format!(
            r#"SELECT {expression} AS text FROM (SELECT name, "span.history" AS h FROM spans)"#
        );
        assert!(sql(&shop, &statement)[0]["text"] == expected.as_str(), "{expression}");
    }
    let endless = r#"SELECT repeat("span.history", 1000000) FROM spans"#;
    shop.check("/api/sql", &[("query", endless)], 429, "shorten");
}

#[test]
fn a_span_keeps_its_values_when_a_large_log_record_arrives() {
    let run = runs(seed("a_span_keeps_its_values"), recent_unix_nano(), "x").swap_remove(1);
    let ingestion = json!({ "log_events": { "enabled": true } });
    let shop = Shop::start(json!({ "overrides": { "defaults": { "ingestion": ingestion } } }));
    shop.send(&run.request(&run.spans));
    let body = &run.histories[0];
    let record = json!({
        "traceId": otlp::hex(&run.trace_id), "spanId": otlp::hex(&run.spans[0].span_id), "flags": 1,
        "timeUnixNano": run.spans[0].start_time_unix_nano, "severityNumber": 13,
        "body": { "stringValue": "retrying" },
        "attributes": [{ "key": "logged", "value": { "stringValue": body } }],
    });
    let logs = json!({ "resourceLogs": [{ "scopeLogs": [{ "logRecords": [record] }] }] });
    let headers = [("X-Scope-OrgID", TENANT), ("Content-Type", "application/json")];
    let receiver = shop.client().addresses.otlp_http;
    let request = logs.to_string().into_bytes();
    let posted = shop.client().try_request(receiver, "POST", "/v1/logs", &[], &headers, request);
    assert_eq!(wait(posted).unwrap().status, 200);
    for phase in ["live", "flushed"] {
        let mut found = wait(shop.client().trace(TENANT, run.trace_id)).unwrap();
        let spans =
            found.iter_mut().flat_map(|it| &mut it.scope_spans).flat_map(|it| &mut it.spans);
        let mut logged = Vec::new();
        for span in spans {
            logged.extend(span.events.extract_if(.., |event| event.name != "request"));
        }
        let [event] = &logged[..] else { panic!("{phase}: {} logged events", logged.len()) };
        assert!(event.attributes.contains(&otlp::attribute("logged", otlp::text(body))), "{phase}");
        otlp::assert_same(phase, &run.request(&run.spans).resource_spans, &found);
        shop.client().flush();
    }
}
