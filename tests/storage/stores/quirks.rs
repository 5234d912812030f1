//! Buckets as they are: away for seconds, without some requests, and with a price per write.

use std::{
    collections::HashMap,
    io::{Read, Write},
    net::TcpListener,
    process::Command,
    sync::{
        Mutex, OnceLock,
        atomic::{AtomicUsize, Ordering::SeqCst},
    },
    time::Instant,
};

use futures::future::{join_all, try_join_all};
use object_store::PutMode;
use skein_base::tenant::TenantId;
use skein_catalog::kept::{self, KeptId, KeptWriter};
use skein_ingest::log::owner::{self, WalHolder};

use super::{
    spans::{count, on_bucket, on_s3, send, spans, try_send},
    *,
};
use crate::{
    support::tools,
    support::{fleet::Fleet, old_log::SEGMENTS},
};

/// Refuses all requests for two seconds, from the next one on.
fn go_away(bucket: &Bucket) {
    let first = OnceLock::new();
    bucket.intercept(move |_| {
        let is_away = first.get_or_init(Instant::now).elapsed() < Duration::from_secs(2);
        async move { is_away.then_some(503) }
    });
}

/// Counts the requests that begin with `prefix`, and refuses them if there is a `status`.
fn count_requests(bucket: &Bucket, prefix: &str, status: Option<u16>) -> Arc<AtomicUsize> {
    let requests = Arc::new(AtomicUsize::new(0));
    let (counter, prefix) = (requests.clone(), prefix.to_owned());
    bucket.intercept(move |request| {
        let is_meant = request.starts_with(&prefix);
        counter.fetch_add(is_meant.into(), SeqCst);
        async move { status.filter(|_| is_meant) }
    });
    requests
}

#[test]
fn two_seconds_of_refusals_end_no_start_and_fail_no_read() {
    let bucket = start_bucket(Rules::default());
    // Without a region, the first request is the question for it.
    for region in ["", "us-east-1"] {
        go_away(&bucket);
        let overlay = json!({ "storage": { "trace": { "s3": { "region": region } } } });
        Server::start(on_bucket(&bucket, overlay)).stop();
    }
    let (store, path) = (open("s3", &bucket.s3(), &MINIO).unwrap(), Path::from("object"));
    bucket.set_object("object", Some("x".into()));
    go_away(&bucket);
    wait(try_join_all((0..64).map(|_| store.get(&path)))).unwrap();
}

#[test]
fn conditional_writes_are_retried_after_a_connection_reset() {
    let mut settings = start_bucket(Rules::default()).s3();
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let endpoint = listener.local_addr().unwrap().to_string();
    merge(&mut settings, json!({ "endpoint": endpoint, "region": "us-east-1" }));
    let server = std::thread::spawn(move || {
        // Closing a socket with unread bytes resets the connection.
        listener.accept().unwrap().0.peek(&mut [0]).unwrap();
        let (mut stream, _) = listener.accept().unwrap();
        let mut method = [0; 3];
        stream.read_exact(&mut method).unwrap();
        stream.write_all(b"HTTP/1.1 200 OK\r\netag: \"1\"\r\ncontent-length: 0\r\n\r\n").unwrap();
        (method, stream)
    });
    let store = open("s3", &settings, &MINIO).unwrap();
    wait(store.put_opts(&Path::from("object"), "x".into(), PutMode::Create.into())).unwrap();
    assert_eq!(&server.join().unwrap().0, b"PUT");
}

#[test]
fn the_settings_say_how_often_a_request_is_sent() {
    let bucket = start_bucket(Rules::default());
    for (attempts, expected) in [(0, 10), (1, 1), (30, 30)] {
        let mut settings = bucket.s3();
        let retries = json!({
            "retry_max_attempts": attempts, "retry_backoff_initial": "1m", "retry_backoff_max": "1ms",
        });
        merge(&mut settings, retries);
        let requests = count_requests(&bucket, "PUT", Some(503));
        write_and_read(&*open("s3", &settings, &MINIO).unwrap()).unwrap_err();
        assert_eq!(requests.load(SeqCst), expected);
    }
}

/// Sends `method` for the keeping of all `traces` at once, and returns the statuses.
fn keep_all(server: &Server, method: &str, traces: &[String]) -> Vec<u16> {
    let request = async |id: &String| {
        let (path, headers) = (format!("/api/traces/{id}/keep"), [("X-Scope-OrgID", "t")]);
        server.client().request(method, &path, &[], &headers, Vec::new()).await.status
    };
    wait(join_all(traces.iter().map(request)))
}

/// Starts a server without compaction, and returns it with the ids of 32 traces.
fn with_traces(bucket: &Bucket) -> (Server, Vec<String>) {
    let server = Server::start(on_bucket(bucket, json!({ "compactor": { "disabled": true } })));
    send(server.client(), "t", 0..32);
    let query = [("query", "SELECT trace_id FROM traces")];
    let rows = wait(server.client().get("t", "/api/sql", &query)).json();
    let id = |row: &Value| row["trace_id"].as_str().unwrap().to_owned();
    (server, rows.as_array().unwrap().iter().map(id).collect())
}

#[test]
fn many_traces_are_kept_at_once_with_one_write_per_second() {
    let bucket = start_bucket(Rules::default());
    let (server, traces) = with_traces(&bucket);
    let (written, probes) = (Mutex::new(None::<Instant>), Arc::new(AtomicUsize::new(0)));
    let counter = probes.clone();
    bucket.intercept(move |request| {
        counter.fetch_add(request.contains("trial-").into(), SeqCst);
        let mut written = written.lock().unwrap();
        let status = match *written {
            _ if !request.starts_with("PUT") || !request.contains("kept/") => None,
            Some(at) if at.elapsed() < Duration::from_secs(1) => Some(429),
            _ => written.replace(Instant::now()).and(None),
        };
        async move { status }
    });
    let kept = || wait(server.client().get("t", "/api/kept", &[])).json()["traces"].clone();
    assert_eq!(keep_all(&server, "PUT", &traces), [200; 32]);
    assert_eq!(kept().as_array().unwrap().len(), 32);
    assert_eq!(keep_all(&server, "DELETE", &traces), [204; 32]);
    assert_eq!((kept(), probes.load(SeqCst)), (json!([]), 0));
}

#[test]
fn keeping_probes_a_store_without_conditions_once() {
    let bucket = start_bucket(Rules { conditions: Conditions::Refused, ..Rules::default() });
    let store = open("s3", &bucket.s3(), &MINIO).unwrap();
    let (writer, tenant) = (KeptWriter::new(store.clone()), TenantId::single());
    let keep = |id| wait(writer.add(&tenant, KeptId { id, until_unix_nano: 9 }, 0)).unwrap();
    keep(0);
    let requests = count_requests(&bucket, "PUT", None);
    (1..4).for_each(keep);
    assert_eq!(requests.load(SeqCst), 3);
    assert_eq!(wait(kept::read(&*store, &tenant)).unwrap().traces.len(), 4);
}

#[test]
fn a_store_that_does_not_delete_is_noticed_at_the_start() {
    let bucket = start_bucket(Rules::default());
    bucket.intercept(
        |request| async move { request.to_lowercase().contains("delete").then_some(403) },
    );
    let log = Server::start(on_bucket(&bucket, json!({}))).log();
    assert!(log.contains("failed to delete from the object store"), "{log}");
}

#[test]
fn a_process_that_hung_does_not_bring_back_a_removed_log() {
    let bucket = start_bucket(Rules { conditions: Conditions::MatchesMissing, ..Rules::default() });
    let store = open("s3", &bucket.s3(), &MINIO).unwrap();
    let holder = WalHolder { instance: "a".into(), address: String::new() };
    wait(owner::create(&*store, "log", holder.clone(), 1)).unwrap();
    let seen = wait(owner::read(&*store, "log")).unwrap().unwrap();
    wait(owner::remove(&*store, "log")).unwrap();
    assert_eq!(wait(seen.take(&*store, holder, 2)).unwrap(), None);
    assert_eq!(bucket.objects(), Vec::<String>::new());
}

#[test]
fn a_long_linger_refuses_no_spans() {
    let bucket = start_bucket(Rules::default());
    let overlay = json!({ "ingester": { "log": { "linger": "3s" } } });
    let server = Server::start(on_bucket(&bucket, overlay));
    let began = Instant::now();
    (0..2).for_each(|number| wait(try_send(server.client(), "t", spans([number]))).unwrap());
    assert!(began.elapsed() >= Duration::from_secs(3));
}

/// Starts MinIO with an empty bucket.
fn start_minio() -> Result<tools::Helper, String> {
    let program = tools::program("minio");
    tools::Helper::start(|port, dir| {
        std::fs::create_dir_all(dir.join("data").join(s3::NAME)).unwrap();
        let mut command = Command::new(program);
        command.args(["server", "--quiet", "--address", &format!("127.0.0.1:{port}")]);
        command.arg("--certs-dir").arg(dir.join("certs")).arg(dir.join("data"));
        command.envs([("MINIO_ROOT_USER", "test"), ("MINIO_ROOT_PASSWORD", "test-secret")]);
        command.envs([("MINIO_UPDATE", "off"), ("MINIO_BROWSER", "off")]);
        command
    })
}

#[cfg(feature = "system")]
mod system {
    use super::*;

    #[test]
    fn a_log_works_without_quotes_without_batches_and_with_one_write_per_second() {
        let bucket =
            start_bucket(Rules { conditions: Conditions::WithoutQuotes, ..Rules::default() });
        let written = Mutex::new(HashMap::<String, Instant>::new());
        bucket.intercept(move |request| {
            let mut written = written.lock().unwrap();
            written.retain(|_, at| at.elapsed() < Duration::from_secs(1));
            let status = match request {
                _ if request.starts_with("POST ?delete") => Some(501),
                _ if written.contains_key(&request) => Some(429),
                _ if request.starts_with("PUT") => {
                    written.insert(request, Instant::now()).and(None)
                }
                _ => None,
            };
            async move { status }
        });
        let prefix = json!({ "storage": { "trace": { "s3": { "prefix": "a b+c" } } } });
        let mut server = Server::start(on_bucket(&bucket, prefix));
        (0..3).for_each(|number| send(server.client(), "t", [number]));
        server.kill();
        server.restart();
        assert_eq!(count(server.client(), "t"), 3);
        server.stop();
        let objects = bucket.objects();
        assert!(
            !objects.iter().any(|key| key.contains(SEGMENTS) || key.contains("trial")),
            "{objects:?}"
        );
    }

    #[test]
    fn a_small_load_costs_a_quarter_of_five_writes_per_second() {
        let (dir, bucket) = (tempfile::tempdir().unwrap(), start_bucket(Rules::default()));
        let mut fleet = Fleet::new(dir.path(), on_bucket(&bucket, json!({})));
        fleet.add("write", "write".into());
        until("the process", PATIENCE, || fleet.is_ready());
        let client = &fleet.members[0].client;
        let writes = count_requests(&bucket, &format!("PUT {SEGMENTS}"), None);
        // 150 spans per second in 15 requests, for 20 seconds.
        let began = Instant::now();
        let sent = wait(join_all((0..300).map(|request| async move {
            tokio::time::sleep(Duration::from_secs(request as u64) / 15).await;
            try_send(client, "t", spans(request * 10..request * 10 + 10)).await
        })));
        let (writes, seconds) = (writes.load(SeqCst), began.elapsed().as_secs_f64());
        println!("{writes} writes in {seconds:.1} s");
        sent.into_iter().for_each(Result::unwrap);
        // The first write has no linger before it.
        assert!((writes - 1) as f64 <= seconds * 5.0 / 4.0);
    }

    #[test]
    fn a_cluster_on_minio_outlives_a_crash_and_a_stop() {
        let minio = tools::required(start_minio());
        let s3 =
            json!({ "bucket": s3::NAME, "endpoint": minio.address.to_string(), "insecure": true });
        let (dir, settings) = (tempfile::tempdir().unwrap(), on_s3(s3, json!({})));
        let store = open("s3", &settings["storage"]["trace"]["s3"], &[]).unwrap();
        let logs =
            || wait(store.list_with_delimiter(Some(&SEGMENTS.into()))).map(|it| it.common_prefixes);
        until("MinIO", PATIENCE, || logs().is_ok());
        let mut fleet = Fleet::new(dir.path(), settings);
        let [write, read, ingester, _] =
            ["write", "read", "ingester", "backend"].map(|target| fleet.add(target, target.into()));
        until("the processes", PATIENCE, || fleet.is_ready());
        let mut sent = 0;
        until("spans at both ingesters", PATIENCE, || {
            send(&fleet.members[write].client, "t", sent..sent + 100);
            sent += 100;
            logs().unwrap().len() == 2
        });
        fleet.members[ingester].kill();
        assert_eq!(count(&fleet.members[read].client, "t"), sent);
        until("the end of the takeover", PATIENCE, || {
            fleet.log("write").contains("took over a WAL")
        });
        fleet.members[write].stop();
        assert_eq!(count(&fleet.members[read].client, "t"), sent);
        assert_eq!(wait(futures::StreamExt::count(store.list(Some(&SEGMENTS.into())))), 0);
    }
}
