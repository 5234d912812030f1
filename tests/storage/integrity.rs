//! A flipped bit changes no result and deletes nothing, and `skein verify` and the scrubber find it.
//! `settling/flips.rs` tries random faults in all kinds of objects.

use std::{
    fs,
    path::{Path, PathBuf},
};

use bytes::Bytes;
use parquet::file::metadata::ParquetMetaDataReader;
use serde_json::{Value, json};

use crate::{
    clients::cli,
    storage::formats::{block_files, unpack},
    support::{
        harness::{
            Compression, PATIENCE, Reply, Server, Transport, merge, nothing_is_cut, tests_dir,
            until, wait,
        },
        otlp,
    },
};

const TENANT: &str = "shop";
const START: u64 = 1_700_000_000;
const CORRUPTIONS: &str = "skein_storage_corruptions_total";

/// Starts a server that indexes only on request, and writes a block with the traces 1 to 200.
fn with_block() -> Server {
    let mut settings = nothing_is_cut();
    merge(&mut settings, compaction(json!({ "compaction_cycle": "24h" })));
    let server = Server::start(settings);
    send(&server, 1..=200);
    server.client().flush();
    server
}

fn with_indexed_block() -> Server {
    let server = with_block();
    server.client().run_indexing();
    server
}

fn compaction(keys: Value) -> Value {
    json!({ "compactor": { "compaction": keys } })
}

fn send(server: &Server, traces: impl Iterator<Item = u64>) {
    let span = |number: u64| {
        let (trace, start) = (u128::from(number).to_be_bytes(), (START + number) * 1_000_000_000);
        otlp::span(trace, number, 0, "work", start, number * number * 7_919 % 100_003)
    };
    let request = otlp::request("cart", traces.map(span).collect());
    wait(server.client().send(Transport::Grpc, Compression::None, TENANT, &request)).unwrap();
}

fn sql(server: &Server, statement: &str) -> Reply {
    wait(server.client().get(TENANT, "/api/sql", &[("query", statement)]))
}

fn only_file(server: &Server, name: &str) -> PathBuf {
    let [path] = <[PathBuf; 1]>::try_from(block_files(&server.blocks(), name)).unwrap();
    path
}

/// Returns the name of a file as an object of the store.
fn object(server: &Server, path: &Path) -> String {
    path.strip_prefix(server.blocks()).unwrap().to_str().unwrap().to_owned()
}

/// Flips the bits of `mask` in the byte that `place` finds. Returns the bytes from before.
fn flip(path: &Path, mask: u8, place: impl Fn(&[u8]) -> usize) -> Vec<u8> {
    let before = fs::read(path).unwrap();
    let mut bytes = before.clone();
    bytes[place(&before)] ^= mask;
    fs::write(path, bytes).unwrap();
    before
}

/// Finds the byte that lies `skipped` bytes after `text`.
fn after(text: &str, skipped: usize) -> impl Fn(&[u8]) -> usize {
    move |bytes| {
        let at = bytes.windows(text.len()).position(|window| window == text.as_bytes());
        at.unwrap() + text.len() + skipped
    }
}

fn in_durations(data: &[u8]) -> usize {
    let footer = ParquetMetaDataReader::new().parse_and_finish(&Bytes::copy_from_slice(data));
    let chunks = footer.as_ref().unwrap().row_group(0).columns().iter();
    let mut chunks = chunks.filter(|chunk| chunk.column_path().string() == "duration_nanos");
    let (start, length) = chunks.next().unwrap().byte_range();
    (start + length / 2) as usize
}

fn assert_names(reply: &Reply, object: &str) {
    assert!(
        reply.status == 500 && reply.text().contains(object),
        "{}: {}",
        reply.status,
        reply.text()
    );
}

/// Runs `skein verify`. Returns its exit status and its report.
fn verify(directory: &Path, more: &[&str]) -> (i32, Value) {
    let arguments = ["verify", directory.to_str().unwrap(), "--format", "json"];
    let output = cli::run(&[&arguments[..], more].concat());
    let report = serde_json::from_slice(&output.stdout);
    let report = report.unwrap_or_else(|_| json!(String::from_utf8_lossy(&output.stderr)));
    (output.status.code().unwrap(), report)
}

/// Returns the problem and the object of each finding.
fn findings(report: &Value) -> Vec<String> {
    let line = |it: &Value| {
        format!("{} {}", it["problem"].as_str().unwrap(), it["object"].as_str().unwrap())
    };
    report["findings"].as_array().unwrap_or_else(|| panic!("{report}")).iter().map(line).collect()
}

#[test]
fn a_valid_object_under_another_name_is_found() {
    let (mut server, other) = (with_indexed_block(), Server::start(nothing_is_cut()));
    send(&other, 201..=400);
    other.client().run_indexing();
    server.stop();
    let segment = |server: &Server| {
        let mut files =
            fs::read_dir(server.blocks().join("@catalog/periods").join(TENANT)).unwrap();
        files.next().unwrap().unwrap().path()
    };
    let mut pairs = vec![[segment(&server), segment(&other)]];
    for name in ["data.parquet", "index", "bloom-0", "meta.json"] {
        pairs.push([only_file(&server, name), only_file(&other, name)]);
    }
    for [path, foreign] in pairs {
        let good = fs::read(&path).unwrap();
        fs::copy(foreign, &path).unwrap();
        let (status, report) = verify(&server.blocks(), &[]);
        // If an index and a meta disagree, the block is named by its data file.
        let name = object(&server, &path).replace("/index", "/data.parquet");
        let is_named = findings(&report).iter().any(|line| line.ends_with(&name));
        assert!(status != 0 && is_named, "{name}: {report}");
        fs::write(&path, good).unwrap();
    }
}

#[test]
fn a_flipped_duration_fails_queries_and_is_not_copied() {
    const DURATIONS: &str =
        "SELECT * FROM spans WHERE start_time < to_timestamp(1700000201) ORDER BY span_id";
    let mut server = with_indexed_block();
    let (expected, path) = (sql(&server, DURATIONS).json(), only_file(&server, "data.parquet"));
    server.stop();
    let good = flip(&path, 1, in_durations);
    server.restart();
    assert_names(&sql(&server, DURATIONS), &object(&server, &path));
    assert!(server.client().metric(CORRUPTIONS) > Some(0.));

    // Compaction would merge the two small blocks.
    send(&server, 201..=210);
    server.client().flush();
    wait(server.client().try_indexing()).unwrap();
    assert!(path.with_file_name("meta.json").exists(), "the corrupt block was replaced");
    fs::write(&path, good).unwrap();
    assert_eq!(sql(&server, DURATIONS).json(), expected);
}

#[test]
fn a_flipped_digit_in_the_manifest_hides_no_span() {
    let mut server = with_indexed_block();
    server.stop();
    // The spans would seem to lie in the year 2087.
    flip(&server.blocks().join("@catalog/roots").join(TENANT), 2, after("\"times\":[[", 0));
    flip(&server.blocks().join("@catalog/roots").join(TENANT), 2, after("\"times\":[[", 11));
    server.restart();
    let found = wait(server.client().search(TENANT, "{ }", (START, START + 999), 1)).json();
    assert_eq!(found["traces"].as_array().map_or(0, Vec::len), 200);
    assert!(server.client().metric(CORRUPTIONS) > Some(0.));
}

#[test]
fn a_flipped_year_in_a_meta_expires_nothing() {
    let mut server = with_block();
    let path = only_file(&server, "meta.json");
    server.stop();
    // The decade changes from 2 to 0.
    let good = flip(&path, 2, after("\"createdAt\": \"", 2));
    server.restart();
    wait(server.client().try_indexing()).unwrap();
    assert!(path.exists(), "the block has expired");
    let reply = sql(&server, "SELECT count(*) AS n FROM spans");
    if reply.status != 200 {
        assert_names(&reply, &object(&server, &path));
        fs::write(&path, good).unwrap();
    }
    until("the block to be back", PATIENCE, || sql(&server, "SELECT 1 FROM spans").status == 200);
    assert_eq!(sql(&server, "SELECT count(*) AS n FROM spans").json(), json!([{ "n": 200 }]));
}

#[test]
fn a_corrupt_or_unreadable_meta_fails_only_the_queries_of_its_block() {
    const LATER: u64 = 90_000;
    for is_unreadable in [false, true] {
        let mut server = with_block();
        let path = only_file(&server, "meta.json");
        server.stop();
        fs::write(&path, "{").unwrap();
        if is_unreadable {
            fs::remove_file(&path).unwrap();
            std::os::unix::fs::symlink(&path, &path).unwrap();
        }
        server.configure(json!({ "compactor": { "disabled": true } }));
        server.restart();
        send(&server, LATER + 1..=LATER + 5);
        server.client().flush();

        let replies = |first: u64| {
            let (client, start, end) = (server.client(), START + first, START + first + 999);
            let (from, to) = (start.to_string(), end.to_string());
            let range = [("start", from.as_str()), ("end", to.as_str())];
            let count = format!(
                "SELECT count(*) AS n FROM spans WHERE start_time >= to_timestamp({start})"
            );
            [
                sql(&server, &count),
                wait(client.search(TENANT, "{ }", (start, end), 1)),
                wait(client.get(TENANT, &format!("/api/traces/{:032x}", first + 1), &[])),
                wait(client.get(TENANT, "/api/v2/search/tag/name/values", &range)),
            ]
        };
        let later = replies(LATER);
        later.iter().for_each(|reply| assert_eq!(reply.status, 200, "{}", reply.text()));
        assert_eq!(later[0].json(), json!([{ "n": 5 }]));
        replies(0).iter().for_each(|reply| assert_names(reply, &object(&server, &path)));
        assert!(server.client().metric(CORRUPTIONS) > Some(0.));
    }
}

#[test]
fn a_file_or_directory_that_cannot_be_listed_costs_only_its_block_and_stays() {
    const LATER: u64 = 90_000;
    for is_directory in [false, true] {
        let mut server = with_indexed_block();
        let data = only_file(&server, "data.parquet");
        let path = if is_directory { data.parent().unwrap() } else { data.as_path() };
        let away = server.blocks().with_file_name("away");
        server.stop();
        fs::rename(path, &away).unwrap();
        // Even root cannot open a link to itself.
        std::os::unix::fs::symlink(path, path).unwrap();
        server.restart();
        send(&server, LATER + 1..=LATER + 5);
        server.client().run_indexing();

        let count = |server: &Server, first: u64| {
            let since = format!("start_time >= to_timestamp({})", START + first);
            sql(server, &format!("SELECT count(DISTINCT span_id) AS n FROM spans WHERE {since}"))
        };
        assert_eq!(count(&server, LATER).json(), json!([{ "n": 5 }]));
        let all = count(&server, 0);
        assert!(all.status >= 500 && all.text().contains(&object(&server, path)), "{all:?}");
        assert!(server.client().metric(CORRUPTIONS) > Some(0.));
        server.stop();
        assert!(path.is_symlink());

        fs::remove_file(path).unwrap();
        fs::rename(&away, path).unwrap();
        server.restart();
        assert_eq!(count(&server, 0).json(), json!([{ "n": 205 }]));
    }
}

#[test]
fn verify_names_segments_that_are_missing_from_a_wal_in_the_store() {
    let mut server = with_block();
    server.stop();
    let record = json!({
        "format": 1, "epoch": 0, "since_unix_nano": 1, "write": "w", "segments": [[4, 7]],
        "holder": { "instance": "dead", "address": "" },
    });
    fs::create_dir_all(server.blocks().join("@cluster/logs")).unwrap();
    fs::write(server.blocks().join("@cluster/logs/w"), record.to_string()).unwrap();
    let (status, report) = verify(&server.blocks(), &[]);
    assert_eq!((status, findings(&report)), (3, vec!["missing @cluster/log/w".to_owned()]));
    assert!(report.to_string().contains("3 acknowledged segments"), "{report}");
}

#[test]
fn a_flipped_id_in_the_kept_list_stops_expiry() {
    let mut server = with_indexed_block();
    let (keep, headers) = (format!("/api/traces/{:032x}/keep", 7), [("X-Scope-OrgID", TENANT)]);
    let kept = wait(server.client().request("PUT", &keep, &[], &headers, Vec::new()));
    assert!(kept.status < 300, "{}", kept.text());
    server.stop();
    let path = server.blocks().join("@kept").join(TENANT);
    let good = flip(&path, 1, after("[[\"", 3));
    server.configure(compaction(json!({ "block_retention": "1ms", "compaction_cycle": "50ms" })));
    server.restart();
    let count =
        |server: &Server| sql(server, "SELECT count(*) AS n FROM spans").json()[0]["n"].clone();
    until("a pass of retention", PATIENCE, || {
        server.log().contains("@kept/shop is corrupt") || count(&server) != 200
    });
    assert_eq!(count(&server), 200);
    fs::write(&path, good).unwrap();
    until("all but the kept trace to expire", PATIENCE, || count(&server) == 1);
    assert!(wait(server.client().trace(TENANT, 7u128.to_be_bytes())).is_some());
}

#[test]
fn a_lost_data_file_is_not_an_unknown_trace() {
    let mut server = with_indexed_block();
    let path = only_file(&server, "data.parquet");
    server.stop();
    fs::remove_file(&path).unwrap();
    server.configure(json!({ "compactor": { "disabled": true } }));
    server.restart();
    let reply = wait(server.client().get(TENANT, &format!("/api/traces/{:032x}", 7), &[]));
    let is_named = reply.text().contains(&object(&server, &path));
    assert!(reply.status >= 500 && is_named, "{}: {}", reply.status, reply.text());
}

#[test]
fn the_scrubber_finds_corruption_that_no_query_reads() {
    let mut server = with_indexed_block();
    let path = only_file(&server, "data.parquet");
    server.stop();
    flip(&path, 1, in_durations);
    server.configure(compaction(
        json!({ "scrub_interval": "200ms", "scrub_requests_per_second": 1000 }),
    ));
    server.restart();
    let completed = || server.client().metric("skein_scrub_last_completed_timestamp_seconds");
    until("a complete pass", PATIENCE, || completed() > Some(0.));
    assert!(server.client().metric(CORRUPTIONS) > Some(0.));
    assert!(server.log().contains(&object(&server, &path)), "{}", server.log());
}

#[test]
fn verify_names_corrupt_and_missing_objects() {
    let mut server = with_indexed_block();
    (201..=203).for_each(|trace| send(&server, trace..=trace));
    let (blocks, wal) = (server.blocks(), server.wal());
    let with_wal = ["--wal", wal.to_str().unwrap()];
    let (status, report) = verify(&blocks, &with_wal);
    assert_eq!((status, findings(&report), &report["withoutChecksum"]), (0, vec![], &json!(0)));
    server.kill();

    let path = only_file(&server, "data.parquet");
    let name = |file: &str| object(&server, &path.with_file_name(file));
    let data = fs::read(&path).unwrap();
    fs::write(&path, &data[..data.len() / 2]).unwrap();
    fs::remove_file(path.with_file_name("bloom-0")).unwrap();
    let mut segments: Vec<_> = fs::read_dir(&wal).unwrap().map(|it| it.unwrap().path()).collect();
    segments.retain(|path| path.is_file());
    segments.sort_by_key(|path| path.metadata().unwrap().len());
    let segment = segments.pop().unwrap();
    flip(&segment, 1, after("work", 0));
    let (status, report) = verify(&blocks, &with_wal);
    let expected = [
        format!("corrupt {}", name("data.parquet")),
        format!("missing {}", name("bloom-0")),
        format!("corrupt {}", segment.display()),
    ];
    assert_eq!((status, findings(&report)), (3, expected.to_vec()));
    let flag = format!("-storage.trace.local.path={}", blocks.display());
    let text =
        String::from_utf8(cli::run(&["verify", "--tenant", TENANT, "--", &flag]).stdout).unwrap();
    assert!(
        text.contains(&format!("missing: {}", name("bloom-0"))) && text.contains("2 problems"),
        "{text}"
    );

    // Only the manifest knows of the tenant now.
    fs::remove_dir_all(blocks.join(TENANT)).unwrap();
    let expected = ["meta.json", "index", "data.parquet", "bloom-0"];
    assert_eq!(
        findings(&verify(&blocks, &[]).1),
        expected.map(|it| format!("missing {}", name(it)))
    );
}

#[test]
fn verify_names_a_removed_block_and_a_removed_wal_segment() {
    let mut server = with_indexed_block();
    let indexed = only_file(&server, "index");
    send(&server, 201..=203);
    server.client().flush();
    send(&server, 204..=204);
    server.kill();
    let (blocks, wal) = (server.blocks(), server.wal());
    let with_wal = ["--wal", wal.to_str().unwrap()];
    assert_eq!(verify(&blocks, &with_wal).0, 0);

    let new = block_files(&blocks, "index").into_iter().find(|it| *it != indexed).unwrap();
    fs::remove_dir_all(new.parent().unwrap()).unwrap();
    let files = fs::read_dir(&wal).unwrap().map(|it| it.unwrap().path());
    let segment = files.filter(|it| it.extension().is_some_and(|it| it == "wal")).max().unwrap();
    fs::remove_file(&segment).unwrap();
    let (status, report) = verify(&blocks, &with_wal);
    let expected = vec![format!("missing {TENANT}"), format!("missing {}", segment.display())];
    assert_eq!((status, findings(&report)), (3, expected));
    assert!(report.to_string().contains("3 spans"), "{report}");
}

#[test]
fn verify_decodes_blocks_without_checksums() {
    let folder = tempfile::tempdir().unwrap();
    for release in ["1fcccf2", "47d8fc5a-log-in-store", "41e73e2e"] {
        let copy = folder.path().join(release);
        fs::create_dir(&copy).unwrap();
        unpack(&tests_dir().join("formats").join(release).join("data.tar.zst"), &copy);
        let (status, report) = verify(&copy.join("blocks"), &[]);
        assert_eq!((status, findings(&report)), (0, vec![]), "{release}");
        assert!(report["withoutChecksum"].as_u64() > Some(3), "{release}: {report}");
    }
    let blocks = folder.path().join("1fcccf2/blocks");
    let path = block_files(&blocks, "data.parquet").remove(0);
    let mut data = fs::read(&path).unwrap();
    data[4..400].fill(0);
    fs::write(&path, data).unwrap();
    let name = path.strip_prefix(&blocks).unwrap().display();
    assert_eq!(findings(&verify(&blocks, &[]).1), [format!("corrupt {name}")]);

    let (status, report) =
        verify(&tests_dir().join("data/tempo-blocks/vParquet4"), &["--tenant", "genai"]);
    assert_eq!((status, findings(&report)), (0, vec![]));
}

#[test]
fn verify_refuses_a_path_without_a_store() {
    let folder = tempfile::tempdir().unwrap();
    let refused = |directory: &Path, more: &[&str], text: &str| {
        let (status, said) = verify(directory, more);
        assert!(
            status == 1 && said.as_str().is_some_and(|it| it.contains(text)),
            "{status}: {said}"
        );
    };
    let (top, store) = (folder.path(), folder.path().join("blocks"));
    refused(top, &[], "nothing was verified");
    refused(&store, &[], "is not a directory");
    assert!(!store.exists());
    let block = store.join("shop/00000000-0000-4000-8000-000000000001");
    fs::create_dir_all(&block).unwrap();
    fs::write(block.join("meta.json"), "").unwrap();
    for wrong in [top, &store.join("shop"), &block] {
        refused(wrong, &[], &format!("Did you mean {}?", store.display()));
    }
    refused(&store, &["--tenant", "shpo"], "no objects of tenant shpo");
    refused(&store, &["--wal", top.to_str().unwrap()], "has no WAL");
    assert_eq!(verify(&store, &[]).0, 3);
}
