//! `skein restore` into a bucket that is slow, fails, or copies asynchronously, and `skein verify` on a bucket.

use std::{
    fs,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicUsize, Ordering::SeqCst},
    },
    time::Duration,
};

use serde_json::json;
use skein_bucket::s3::{Bucket, Rules};
use tempfile::NamedTempFile;
use tokio::{sync::Barrier, time::timeout};

use super::{
    spans::{count, on_bucket, send},
    start_bucket,
};
use crate::{
    clients::cli::{self, stderr, stdout},
    support::harness::Server,
};

/// Returns a stopped server whose store has this many blocks.
fn backup_with(blocks: usize) -> Server {
    let mut server = Server::start(json!({
        "multitenancy_enabled": true,
        "compactor": { "disabled": true },
    }));
    for number in 0..blocks {
        send(server.client(), "shop", [number]);
        server.client().flush();
    }
    server.stop();
    server
}

/// Runs `skein restore` on the bucket. Errors: all that the command has printed.
fn run_restore(bucket: &Bucket, arguments: &[&str]) -> Result<(), String> {
    let retries = json!({ "storage": { "trace": { "s3": { "retry_max_attempts": 1 } } } });
    let (file, storage) =
        (NamedTempFile::new().unwrap(), on_bucket(bucket, retries)["storage"].take());
    fs::write(&file, json!({ "multitenancy_enabled": true, "storage": storage }).to_string())
        .unwrap();
    let config = format!("-config.file={}", file.path().display());
    let output = cli::run(&[&["restore"], arguments, &["--yes", "--", &config]].concat());
    if output.status.success() { Ok(()) } else { Err(stdout(&output) + &stderr(&output)) }
}

fn restore(backup: &Server, bucket: &Bucket) -> Result<(), String> {
    run_restore(bucket, &["--from", backup.blocks().to_str().unwrap()])
}

fn spans_in(bucket: &Bucket) -> usize {
    count(Server::start(on_bucket(bucket, json!({}))).client(), "shop")
}

#[test]
fn verify_checks_the_bucket_of_a_url_instead_of_the_store_of_the_server() {
    let bucket = start_bucket(Rules::default());
    restore(&backup_with(1), &bucket).unwrap();
    let empty_store = json!({ "storage": { "trace": { "s3": { "prefix": "live" } } } });
    let storage = on_bucket(&bucket, empty_store)["storage"].take();
    let file = NamedTempFile::new().unwrap();
    fs::write(&file, json!({ "storage": storage }).to_string()).unwrap();
    let config = format!("-config.file={}", file.path().display());
    let url = format!("s3://{}", bucket.s3()["bucket"].as_str().unwrap());

    let of_server = cli::run(&["verify", "--", &config]);
    assert!(stderr(&of_server).contains("nothing was verified"), "{of_server:?}");
    let intact = cli::run(&["verify", &url, "--", &config]);
    assert_eq!(intact.status.code(), Some(0), "{intact:?}");

    let data = bucket.objects().into_iter().find(|it| it.ends_with("/data.parquet")).unwrap();
    bucket.set_object(&data, None);
    let incomplete = cli::run(&["verify", &url, "--", &config]);
    assert_eq!(incomplete.status.code(), Some(3), "{incomplete:?}");
    assert!(stdout(&incomplete).contains(&data), "{incomplete:?}");
}

#[test]
fn a_restore_uploads_blocks_concurrently() {
    const BLOCKS: usize = 8;
    let (backup, bucket) = (backup_with(BLOCKS), start_bucket(Rules::default()));
    let (all, is_serial) = (Arc::new(Barrier::new(BLOCKS)), Arc::new(AtomicBool::new(false)));
    let seen = is_serial.clone();
    bucket.intercept(move |request| {
        let (all, is_serial) = (all.clone(), seen.clone());
        async move {
            if request.starts_with("PUT ") && request.contains("/data.parquet") {
                let is_alone = timeout(Duration::from_secs(10), all.wait()).await.is_err();
                is_serial.fetch_or(is_alone, SeqCst);
            }
            None
        }
    });
    restore(&backup, &bucket).unwrap();
    assert_eq!(bucket.objects().iter().filter(|it| it.ends_with("/data.parquet")).count(), BLOCKS);
    assert!(!is_serial.load(SeqCst), "an upload waited for another one");
}

#[test]
fn a_restore_replaces_an_object_whose_reads_fail() {
    let (backup, bucket) = (backup_with(1), start_bucket(Rules::default()));
    restore(&backup, &bucket).unwrap();
    let is_unreadable = Arc::new(AtomicBool::new(true));
    let fails = is_unreadable.clone();
    bucket.intercept(move |request| {
        let is_data = request.contains("/data.parquet");
        if is_data && request.starts_with("PUT ") {
            fails.store(false, SeqCst);
        }
        let is_refused = is_data && request.starts_with("GET ") && fails.load(SeqCst);
        async move { is_refused.then_some(500) }
    });
    restore(&backup, &bucket).unwrap();
    assert!(!is_unreadable.load(SeqCst));
}

#[test]
fn a_restore_resumes_after_an_error() {
    let (backup, bucket) = (backup_with(3), start_bucket(Rules::default()));
    bucket.intercept(|request| async move {
        (request.starts_with("PUT ") && request.ends_with("/meta.json")).then_some(403)
    });
    restore(&backup, &bucket).unwrap_err();
    let uploads = Arc::new(AtomicUsize::new(0));
    let counted = uploads.clone();
    bucket.intercept(move |request| {
        let is_upload = request.starts_with("PUT ") && request.contains("/data.parquet");
        counted.fetch_add(usize::from(is_upload), SeqCst);
        async { None }
    });
    restore(&backup, &bucket).unwrap();
    assert!(uploads.load(SeqCst) < 3, "all blocks were copied again");
    assert_eq!(spans_in(&bucket), 3);
}

/// This bucket accepts a request to copy, and shows an empty object, as Azure does while a copy is pending.
#[test]
fn a_restore_does_not_depend_on_pending_copies() {
    let (backup, bucket) = (backup_with(1), start_bucket(Rules::default()));
    restore(&backup, &bucket).unwrap();
    let meta = bucket.objects().into_iter().find(|it| it.ends_with("/meta.json")).unwrap();
    bucket.set_object(&meta.replace("meta.json", "meta.compacted.json"), bucket.object(&meta));
    bucket.set_object(&meta, None);
    run_restore(&bucket, &[]).unwrap();
    assert_eq!(spans_in(&bucket), 1);
}

#[test]
fn a_bucket_with_object_lock_takes_a_restore_and_new_blocks() {
    let bucket = start_bucket(Rules { has_object_lock: true, ..Rules::default() });
    restore(&backup_with(1), &bucket).unwrap();
    let server = Server::start(on_bucket(&bucket, json!({})));
    send(server.client(), "shop", [1]);
    server.client().run_indexing();
    assert_eq!(spans_in(&bucket), 2);
}
