//! Mistakes in the surroundings of a process: it works, or says at once what is wrong.

use std::{
    fs::{self, File},
    net::SocketAddr,
    path::Path,
    process::{Child, Command},
    sync::{Arc, Mutex},
};

use axum::{Router, http::StatusCode};
use serde_json::{Value, json};
use skein_bucket::s3::{Bucket, Rules};

use crate::{
    storage::stores::{spans::on_bucket, start_bucket},
    support::harness::{PATIENCE, Server, binary, merge, spawn, standard_settings, until, wait},
};

/// A process that is ready or has exited.
struct Attempt {
    child: Child,
    /// All that it has printed by then.
    output: String,
}

impl Attempt {
    fn of(mut command: Command, dir: &Path, overlay: Value) -> Self {
        let (mut settings, file, log) =
            (standard_settings(dir), dir.join("skein.yaml"), dir.join("log"));
        merge(&mut settings, overlay);
        fs::write(&file, settings.to_string()).unwrap();
        let printed = File::create(&log).unwrap();
        command.arg(format!("-config.file={}", file.display())).current_dir(dir);
        let child = command.stdout(printed.try_clone().unwrap()).stderr(printed).spawn().unwrap();
        let mut attempt = Self { child, output: String::new() };
        until("the start or the exit", PATIENCE, || {
            let has_exited = attempt.child.try_wait().unwrap().is_some();
            attempt.output = fs::read_to_string(&log).unwrap();
            has_exited || attempt.output.contains("skein: ready")
        });
        attempt
    }

    fn assert(&self, is_ready: bool, parts: &[&str]) {
        let output = &self.output;
        assert_eq!(output.contains("skein: ready"), is_ready, "{output}");
        parts.iter().for_each(|part| assert!(output.contains(part), "no {part} in {output}"));
    }
}

impl Drop for Attempt {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

/// Returns the settings of a process with its blocks in `bucket`, and its WAL on disk.
fn blocks_in(bucket: &Bucket) -> Value {
    on_bucket(bucket, json!({ "ingester": { "log": null } }))
}

fn refusing_proxy() -> SocketAddr {
    let listener = wait(tokio::net::TcpListener::bind("127.0.0.1:0")).unwrap();
    let address = listener.local_addr().unwrap();
    let router = Router::new().fallback(|| async { (StatusCode::FORBIDDEN, "blocked") });
    spawn(async move { axum::serve(listener, router).await.unwrap() });
    address
}

#[test]
fn proxy_variables_mean_what_they_mean_in_go() {
    let (bucket, proxy) = (start_bucket(Rules::default()), refusing_proxy());
    let start = |endpoint: &str, variables: &[(&str, &str)]| {
        let (dir, mut settings) = (tempfile::tempdir().unwrap(), blocks_in(&bucket));
        let s3 = json!({ "endpoint": endpoint, "region": "test" });
        merge(&mut settings["storage"]["trace"]["s3"], s3);
        let mut command = Command::new(binary());
        command.env_clear().envs(variables.iter().copied());
        Attempt::of(command, dir.path(), settings)
    };
    let url = format!("http://user:hunter2@{proxy}");
    let variable = ("HTTP_PROXY", url.as_str());
    start(&bucket.address.to_string(), &[variable]).assert(true, &[]);
    start(&format!("localhost:{}", bucket.address.port()), &[variable]).assert(true, &[]);
    // This also leads to the bucket, but is no loopback address.
    let remote = format!("0.0.0.0:{}", bucket.address.port());
    start(&remote, &[variable, ("no_proxy", &remote)]).assert(true, &[]);
    start(&remote, &[("ALL_PROXY", &url)]).assert(true, &["ALL_PROXY is ignored"]);
    let lists = [variable, ("NO_PROXY", remote.as_str()), ("no_proxy", "other")];
    start(&remote, &lists).assert(true, &["no_proxy is ignored"]);
    let socks = format!("socks5://{proxy}");
    start(&remote, &[("HTTP_PROXY", &socks)]).assert(true, &["SOCKS is not supported"]);
    let refused = start(&remote, &[variable, ("http_proxy", "http://127.0.0.1:1")]);
    refused.assert(false, &["http_proxy is ignored"]);
    refused.assert(false, &[&format!("proxy http://{proxy} in HTTP_PROXY"), "NO_PROXY", "blocked"]);
    assert!(!refused.output.contains("hunter2"), "{}", refused.output);
}

#[test]
fn an_empty_overrides_file_fails_the_start_once_it_has_had_ingestion_rules() {
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("overrides.yaml");
    let start = |text: &str| {
        fs::write(&file, text).unwrap();
        let overrides =
            json!({ "per_tenant_override_config": file, "per_tenant_override_period": "20ms" });
        Attempt::of(Command::new(binary()), dir.path(), json!({ "overrides": overrides }))
    };
    start("overrides: {a: {block_retention: 8760h}}").assert(true, &[]);
    let running = start("");
    running.assert(true, &[]);

    let rule = json!({ "name": "cards", "action": "redact", "detector": "card_number" });
    let entries = json!({ "overrides": { "a": { "ingestion": { "rules": [rule] } } } });
    fs::write(&file, entries.to_string()).unwrap();
    let settings = standard_settings(dir.path());
    let store = Path::new(settings["storage"]["trace"]["local"]["path"].as_str().unwrap());
    until("the marker", PATIENCE, || store.join("@catalog/ingestion-rules").exists());
    drop(running);

    for truncated in ["", "overrides:\n"] {
        start(truncated).assert(false, &["has had ingestion rules"]);
    }
    start("overrides: {}").assert(true, &[]);
}

#[test]
fn an_endpoint_that_includes_the_bucket_gets_advice() {
    const ANSWER: &str = "<Error><Code>NoSuchKey</Code><Message>No such key.</Message></Error>";
    let listener = wait(tokio::net::TcpListener::bind("127.0.0.1:0")).unwrap();
    let endpoint = listener.local_addr().unwrap().to_string();
    let router = Router::new().fallback(|| async { (StatusCode::NOT_FOUND, ANSWER) });
    spawn(async move { axum::serve(listener, router).await.unwrap() });
    let s3 = json!({
        "bucket": "traces", "endpoint": endpoint, "insecure": true, "region": "test",
        "access_key": "a", "secret_key": "b",
    });
    let settings = json!({ "storage": { "trace": { "backend": "s3", "s3": s3, "local": null } } });
    let dir = tempfile::tempdir().unwrap();
    let attempt = Attempt::of(Command::new(binary()), dir.path(), settings);
    attempt.assert(false, &["storage.trace.s3.endpoint", "forcepathstyle"]);
}

#[test]
fn a_bucket_that_refuses_writes_or_deletes_is_named_at_startup() {
    let permissions = ["s3:PutObject", "s3:DeleteObject"];
    for (methods, missing) in [("", None), ("PUT POST DELETE", Some(0)), ("POST DELETE", Some(1))] {
        let bucket = start_bucket(Rules::default());
        bucket.intercept(move |request| async move {
            methods.split_whitespace().any(|method| request.starts_with(method)).then_some(403)
        });
        let server = Server::start(blocks_in(&bucket));
        let named = || permissions.iter().position(|name| server.log().contains(name));
        let is_clean = || !bucket.objects().iter().any(|key| key.ends_with("write-test"));
        until("the result of the check", PATIENCE, || {
            named() == missing && (missing.is_some() || is_clean())
        });
    }
}

#[test]
fn the_checks_of_a_bucket_at_startup_share_one_round_trip() {
    // The listing of the tenants, the marker of ingestion rules, and the test of a write.
    const METHODS: [&str; 3] = ["GET", "HEAD", "PUT"];
    let bucket = start_bucket(Rules::default());
    let first_round = Arc::new(Mutex::new(Vec::<String>::new()));
    let barrier = Arc::new(tokio::sync::Barrier::new(METHODS.len()));
    bucket.intercept({
        let first_round = first_round.clone();
        move |request: String| {
            let mut methods = first_round.lock().unwrap();
            let held = (methods.len() < METHODS.len()).then(|| barrier.clone());
            if held.is_some() {
                methods.extend(request.split(' ').next().map(str::to_owned));
            }
            async move {
                if let Some(barrier) = held {
                    barrier.wait().await;
                }
                None
            }
        }
    });
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("overrides.yaml");
    fs::write(&file, "").unwrap();
    let mut settings = blocks_in(&bucket);
    merge(&mut settings, json!({ "overrides": { "per_tenant_override_config": file } }));
    merge(&mut settings["storage"]["trace"]["s3"], json!({ "region": "test" }));
    Attempt::of(Command::new(binary()), dir.path(), settings).assert(true, &[]);
    let mut methods = first_round.lock().unwrap().clone();
    methods.sort();
    assert_eq!(methods, METHODS);
}

#[test]
fn a_feature_with_half_of_its_settings_is_named_at_startup() {
    let unused = format!("http://{}", refusing_proxy());
    let target = json!({ "storage": { "remote_write": [{ "url": unused }] } });
    let generating = json!({ "processors": ["span-metrics"], "max_active_entities": 5 });
    let log_of = |settings: Value| {
        let log = Server::start(settings).log();
        String::from_iter(log.lines().filter(|line| line.contains("configuration: ")))
    };
    let log = log_of(json!({
        "metrics_generator": target,
        "ruler": { "webhook_url": unused },
        "storage": { "trace": { "s3": { "bucket": "traces" } } },
    }));
    for key in ["metrics_generator.processors", "ruler.directory", "storage.trace.backend: s3"] {
        assert!(log.contains(key), "no {key} in {log}");
    }
    let overrides = json!({ "defaults": { "metrics_generator": generating } });
    let log = log_of(json!({ "overrides": overrides }));
    assert!(log.contains("storage.remote_write") && log.contains("limiter_type"), "{log}");
    let mut whole = json!({ "metrics_generator": target, "overrides": overrides });
    whole["metrics_generator"]["limiter_type"] = "entity".into();
    assert!(!log_of(whole).contains("metrics_generator"));
}

/// These need root, to run the process as another user.
#[cfg(feature = "system")]
mod system {
    use std::{
        fs::Permissions,
        os::unix::{
            fs::{PermissionsExt, chown},
            process::CommandExt,
        },
    };

    use tempfile::TempDir;

    use super::*;
    use crate::{
        storage::{
            durability::SmallDisk,
            stores::spans::{count, send},
        },
        support::{
            fleet::Fleet,
            harness::{Addresses, Client},
        },
    };

    const USER: u32 = 10_001;

    /// The user may not be able to reach the binary by its path, so it is passed as an open file.
    fn as_user() -> Command {
        let mut command = Command::new("/proc/self/fd/0");
        command.stdin(File::open(binary()).unwrap()).uid(USER).gid(USER);
        command
    }

    fn create(path: &Path, owner: u32, mode: u32) {
        fs::create_dir_all(path).unwrap();
        chown(path, Some(owner), Some(owner)).unwrap();
        fs::set_permissions(path, Permissions::from_mode(mode)).unwrap();
    }

    fn home() -> TempDir {
        let dir = tempfile::tempdir().unwrap();
        create(dir.path(), USER, 0o755);
        dir
    }

    fn client_of(attempt: &Attempt) -> Client {
        let of = |name: &str| -> SocketAddr {
            let prefix = format!("skein: {name} listening on ");
            let mut lines = attempt.output.lines();
            lines.find_map(|line| line.strip_prefix(&prefix)).unwrap().parse().unwrap()
        };
        let (otlp_grpc, otlp_http) = (of("otlp grpc"), of("otlp http"));
        Client::new(Addresses { http: of("http"), grpc: of("grpc"), otlp_grpc, otlp_http })
    }

    #[test]
    fn a_nearly_full_disk_is_named_before_it_stops_ingestion() {
        let dir = home();
        let _disk = SmallDisk::mount(dir.path().join("blocks"), 16 << 20).unwrap();
        fs::write(dir.path().join("blocks/filler"), vec![1_u8; 15 << 20]).unwrap();
        let server = Attempt::of(Command::new(binary()), dir.path(), json!({}));
        server.assert(true, &["the disk is nearly full", "size_bytes=16777216"]);
    }

    #[test]
    fn a_directory_of_another_user_is_named_at_startup() {
        let read_only = json!({ "compactor": { "disabled": true } });
        let local = "storage.trace.local.path";
        for (directories, settings, is_ready, key) in [
            ("wal", json!({}), false, "storage.trace.wal.path"),
            ("blocks", json!({}), false, local),
            ("blocks blocks/shop blocks/@catalog", json!({}), false, "compactor.disabled"),
            ("blocks blocks/shop blocks/@catalog", read_only, true, local),
            // A trial on the blocks of Tempo.
            ("blocks blocks/shop", json!({}), true, local),
            ("blocks/shop", json!({}), true, local),
        ] {
            let dir = home();
            create(&dir.path().join("blocks"), USER, 0o755);
            let paths = Vec::from_iter(directories.split(' ').map(|name| dir.path().join(name)));
            paths.iter().for_each(|path| create(path, 0, 0o755));
            let cause = format!("user {USER} may not write to '{}' (owner 0", paths[0].display());
            Attempt::of(as_user(), dir.path(), settings).assert(is_ready, &[key, &cause]);
        }
    }

    #[test]
    fn an_unreadable_directory_does_not_fail_the_work_on_tenants() {
        let dir = home();
        let blocks = dir.path().join("blocks");
        create(&blocks, USER, 0o755);
        [".snapshot", "backup"].iter().for_each(|name| create(&blocks.join(name), 0, 0o700));
        let scrubbing = json!({ "scrub_interval": "1s", "scrub_requests_per_second": 1000 });
        let settings = json!({ "compactor": { "compaction": scrubbing } });
        let server = Attempt::of(as_user(), dir.path(), settings);
        let client = client_of(&server);
        for tenant in ["shop", ".hidden"] {
            send(&client, tenant, 0..3);
            client.run_indexing();
            assert!(blocks.join("@catalog/roots").join(tenant).is_file(), "{tenant}");
            assert_eq!(count(&client, tenant), 3);
        }
        until("the scrubber", PATIENCE, || {
            fs::read_to_string(dir.path().join("log")).unwrap().contains("completed a pass")
        });
        let verify = || {
            let output = as_user().args(["verify", "--format", "json"]).arg(&blocks).output();
            let output = output.unwrap();
            let report: Value = serde_json::from_slice(&output.stdout).unwrap();
            (output.status.success(), report)
        };
        // It may be a tenant, so it is reported.
        let (is_sound, report) = verify();
        assert!(!is_sound && report["verified"].as_u64() >= Some(10), "{report}");
        let findings = report["findings"].as_array().unwrap();
        assert!(findings.len() == 1 && findings[0]["object"] == "backup", "{report}");
        fs::remove_dir(blocks.join("backup")).unwrap();
        let (is_sound, report) = verify();
        assert!(is_sound, "{report}");
    }

    #[test]
    fn a_querier_starts_on_a_bucket_that_refuses_its_writes() {
        let (bucket, dir) = (start_bucket(Rules::default()), tempfile::tempdir().unwrap());
        bucket.set_object("@cluster/secret", Some("of another process".into()));
        bucket.intercept(|request| async move {
            (!request.starts_with("GET") && !request.starts_with("HEAD")).then_some(403)
        });
        let mut fleet = Fleet::new(dir.path(), on_bucket(&bucket, json!({})));
        fleet.add("querier", "querier".to_owned());
        until("the querier", PATIENCE, || {
            let has_ended = fleet.members[0].wait_for_end(std::time::Duration::ZERO).is_some();
            assert!(!has_ended, "{}", fleet.log("querier"));
            fleet.is_ready()
        });
    }
}
