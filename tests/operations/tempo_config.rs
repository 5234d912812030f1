//! Proves that every key and flag of Tempo is accepted, in every spelling that YAML and Go allow.

mod functions;
mod main_branch;
mod mistakes;
mod typing;

use std::{
    io::{BufRead, BufReader, Read, Write},
    net::{SocketAddr, TcpListener, TcpStream},
    path::{Path, PathBuf},
    process::{Child, Command, Output, Stdio},
};

use serde_json::json;
use serde_yaml_ng::Value;
use skein_proto::tempo::{
    SearchRequest, SearchTagsRequest, streaming_querier_client::StreamingQuerierClient,
};

use crate::support::harness::{self, Server, tests_dir, wait};
use crate::support::ports::free_port;

fn files(folder: &str) -> Vec<PathBuf> {
    let folder = tests_dir().join("golden/tempo_config").join(folder);
    let mut files: Vec<PathBuf> = std::fs::read_dir(folder)
        .unwrap()
        .map(|entry| entry.unwrap().path())
        .filter(|path| path.is_file())
        .collect();
    files.sort();
    files
}

fn run(arguments: &[String]) -> Output {
    Command::new(harness::binary()).args(arguments).stdin(Stdio::null()).output().unwrap()
}

fn verify(file: &Path, flags: &[&str]) -> Output {
    let mut arguments =
        vec![format!("-config.file={}", file.display()), "-config.verify".to_owned()];
    arguments.extend(flags.iter().map(|flag| (*flag).to_owned()));
    run(&arguments)
}

/// Returns the lines on stderr, which have to be warnings and notes.
fn warnings(output: &Output, of: &str) -> Vec<String> {
    let lines: Vec<String> =
        String::from_utf8_lossy(&output.stderr).lines().map(str::to_owned).collect();
    let is_expected = |line: &String| line.starts_with("warning: ") || line.starts_with("note: ");
    assert!(lines.iter().all(is_expected), "{of}: {lines:#?}");
    lines
}

/// A server with a configuration as somebody wrote it. It ends with the value.
struct Started {
    process: Child,
    http: SocketAddr,
}

impl Started {
    fn new(arguments: &[String]) -> Self {
        let mut command = Command::new(harness::binary());
        command
            .args(arguments)
            .env("RETENTION", "5h")
            .stdin(Stdio::null())
            .stdout(Stdio::piped())
            .stderr(Stdio::null());
        let mut process = command.spawn().unwrap();
        let mut http = None;
        // If the process cannot start, it ends and closes its output. Then this loop ends too.
        for line in BufReader::new(process.stdout.take().unwrap()).lines().map_while(Result::ok) {
            http = http.or_else(|| line.strip_prefix("skein: http listening on ")?.parse().ok());
            if line == "skein: ready" {
                return Self { process, http: http.unwrap() };
            }
        }
        panic!("not ready: {}: {arguments:?}", process.wait().unwrap());
    }

    fn get(&self, path: &str) -> String {
        let url = format!("http://{}{path}", self.http);
        wait(async {
            let response = harness::plain_http().get(url).send().await.unwrap();
            response.error_for_status().unwrap().text().await.unwrap()
        })
    }

    /// Returns the setting at `key`, as the server shows it.
    fn setting(&self, key: &str) -> Value {
        let answer = self.get("/status/config");
        // The first line names the request, as in Tempo.
        let settings = answer.strip_prefix("GET /status/config\n").unwrap_or(&answer);
        let settings: Value = serde_yaml_ng::from_str(settings).unwrap();
        key.split('.').fold(settings, |section, name| section[name].clone())
    }
}

impl Drop for Started {
    fn drop(&mut self) {
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}

/// Flags that put a server with any configuration into `dir` and onto free ports.
fn in_folder(dir: &Path) -> Vec<String> {
    let overrides = dir.join("overrides.yaml");
    std::fs::write(&overrides, "overrides: {}\n").unwrap();
    let mut flags = [
        "-server.http-listen-address=127.0.0.1",
        "-server.http-listen-port=0",
        "-server.grpc-listen-address=127.0.0.1",
    ]
    .map(str::to_owned)
    .to_vec();
    flags.extend(["-server.grpc-listen-port=0", "-storage.trace.backend=local"].map(str::to_owned));
    flags.push(format!("-storage.trace.local.path={}", dir.join("blocks").display()));
    flags.push(format!("-storage.trace.wal.path={}", dir.join("wal").display()));
    flags.push(format!("-config.per-user-override-config={}", overrides.display()));
    flags
}

#[test]
fn every_key_of_tempo_is_accepted() {
    let files = files("");
    assert_eq!(files.len(), 3, "{files:?}");
    for file in files {
        let name = file.display().to_string();
        let warnings = warnings(&verify(&file, &[]), &name);
        assert!(!warnings.is_empty(), "{name}");
    }
}

/// Gives an endpoint to each receiver that has no key of its own.
fn on_free_ports(text: &str) -> String {
    let receivers =
        ["grpc:", "thrift_http:", "thrift_binary:", "thrift_compact:", "zipkin:", "opencensus:"];
    let indent = |line: &str| line.len() - line.trim_start().len();
    let lines: Vec<&str> = text.lines().collect();
    let mut changed = String::new();
    for (index, line) in lines.iter().enumerate() {
        let is_empty = lines.get(index + 1).is_none_or(|next| indent(next) <= indent(line));
        let endpoint = " {endpoint: 'localhost:0'}";
        let endpoint = if is_empty && receivers.contains(&line.trim()) { endpoint } else { "" };
        changed.extend([line, endpoint, "\n"]);
    }
    changed
}

#[test]
fn complete_configurations_start() {
    let settings_of = |name: &str| -> Vec<(&str, Value)> {
        match name {
            "anchors" => vec![
                ("compactor.compaction.block_retention", "336h0m0s".into()),
                ("compactor.compaction.compaction_window", "45m0s".into()),
                ("overrides.defaults.read.max_search_duration", "24h0m0s".into()),
                ("multitenancy_enabled", true.into()),
            ],
            "compose-local" => vec![
                ("compactor.compaction.block_retention", "72h0m0s".into()),
                ("ingester.max_block_duration", "5m0s".into()),
            ],
            "compose-minio" => vec![
                ("ingester.max_block_bytes", 1_000_000.into()),
                ("storage.trace.s3.forcepathstyle", true.into()),
            ],
            "compose-gcs" => vec![
                ("storage.trace.gcs.bucket_name", "traces".into()),
                ("storage.trace.blocklist_poll", "1m0s".into()),
            ],
            "compose-azurite" => {
                vec![("storage.trace.azure.storage_account_name", "devstoreaccount1".into())]
            }
            "environment" => vec![
                ("compactor.compaction.block_retention", "5h0m0s".into()),
                ("server.log_level", "warn".into()),
                ("storage.trace.s3.access_key", "1e10".into()),
            ],
            "flat-overrides" => vec![
                ("overrides.defaults.ingestion.rate_limit_bytes", 15_000_000.into()),
                ("overrides.defaults.compaction.block_retention", "8760h0m0s".into()),
                ("overrides.defaults.read.max_search_duration", "168h0m0s".into()),
                ("multitenancy_enabled", true.into()),
            ],
            "helm-distributed" => vec![
                ("ingester.max_block_bytes", 15_000_000.into()),
                ("compactor.compaction.max_compaction_objects", 6_000_000.into()),
                ("server.grpc_server_max_recv_msg_size", 4_194_304.into()),
            ],
            "helm-single" => vec![("compactor.compaction.block_retention", "24h0m0s".into())],
            "jsonnet" => vec![
                ("http_api_prefix", "/tempo".into()),
                ("compactor.compaction.block_retention", "144h0m0s".into()),
            ],
            "operator" => vec![
                ("ingester.max_block_duration", "10m0s".into()),
                ("storage.trace.s3.insecure", true.into()),
            ],
            "tempo-3" => {
                vec![
                    ("compactor.compaction.block_retention", "168h0m0s".into()),
                    ("compactor.compaction.compaction_window", "2h0m0s".into()),
                ]
            }
            other => panic!("{other} has no expected settings"),
        }
    };
    let files = files("examples");
    assert_eq!(files.len(), 12, "{files:?}");
    for file in files {
        let name = file.file_stem().unwrap().to_str().unwrap();
        let dir = tempfile::tempdir().unwrap();
        // Use free ports. Other tests run at the same time, and perhaps a developer's own server.
        let text =
            std::fs::read_to_string(&file).unwrap().replace(":4317", ":0").replace(":4318", ":0");
        let text = on_free_ports(&text);
        let copy = dir.path().join("tempo.yaml");
        std::fs::write(&copy, text).unwrap();
        let mut arguments =
            vec![format!("-config.file={}", copy.display()), "-config.expand-env=true".to_owned()];
        arguments.extend(in_folder(dir.path()));
        let server = Started::new(&arguments);
        assert!(server.get("/ready").contains("ready"), "{name}");
        for (key, expected) in settings_of(name) {
            assert_eq!(server.setting(key), expected, "{name}: {key}");
        }
    }
}

#[test]
fn the_encoding_of_a_file_does_not_matter() {
    let text =
        "# grün\ntarget: all\ningester:\n  trace_idle_period: 7s\nmemberlist: {bind_port: 7946}\n";
    let utf16 = |unit: fn(u16) -> [u8; 2]| -> Vec<u8> {
        "\u{feff}".encode_utf16().chain(text.encode_utf16()).flat_map(unit).collect()
    };
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("tempo.yaml");
    for (form, bytes) in [
        ("UTF-8", text.as_bytes().to_vec()),
        ("with a mark", [b"\xEF\xBB\xBF", text.as_bytes()].concat()),
        ("from Windows", text.replace('\n', "\r\n").into_bytes()),
        ("from PowerShell", utf16(u16::to_le_bytes)),
        ("UTF-16, big end first", utf16(u16::to_be_bytes)),
    ] {
        std::fs::write(&file, bytes).unwrap();
        let output = verify(&file, &[]);
        let warnings = warnings(&output, form);
        assert!(output.status.success(), "{form}: {warnings:?}");
        assert!(
            warnings.iter().any(|line| line.contains("trace_idle_period"))
                && warnings.iter().any(|line| line.contains("memberlist")),
            "{form}: {warnings:?}"
        );
    }
}

/// The flags of Tempo 2.8 to 3 with a value that each takes. Left out are those that answer and
/// end: `-version`, `-help` and `-health`.
const FLAGS: &str = "
    -target=all -auth.enabled=false -multitenancy.enabled=true -http-api-prefix=/tempo -shutdown-delay=1s -enable-go-runtime-metrics=true
    -use-otel-tracer=false -mem-ballast-size-mbs=1024 -mutex-profile-fraction=5 -block-profile-threshold=5 -log.level=info
    -server.http-listen-port=3200 -server.grpc-listen-port=9095 -memberlist.host-port=tempo:7946 -memberlist.bind-port=7946
    -memberlist.message-history-buffer-bytes=0
    -config.per-user-override-period=10s -config.enable-legacy-overrides=true
    -distributor.rate-limit-strategy=local -distributor.ingestion-rate-limit-bytes=30000000 -distributor.ingestion-burst-size-bytes=30000000
    -distributor.log-received-spans.enabled=true -distributor.log-received-spans.include-attributes=true
    -distributor.log-received-spans.filter-by-status-error=true -distributor.log-discarded-spans.enabled=true
    -distributor.log-discarded-spans.include-attributes=true -distributor.log-discarded-spans.filter-by-status-error=true
    -ingester.max-traces-per-user=10000 -ingester.max-global-traces-per-user=0 -ingester.max-bytes-per-trace=5000000
    -ingester.trace-idle-period=5s -ingester.trace-live-period=30s -ingester.max-block-duration=30m -ingester.max-block-bytes=524288000
    -ingester.complete-block-timeout=15m -ingester.lifecycler.ID=ingester-0 -ingester.availability-zone=a
    -ingester.partition-ring.min-partition-owners-count=1
    -querier.frontend-address=tempo:9095 -querier.max-bytes-per-tag-values-query=1000000 -querier.max-blocks-per-tag-values-query=0
    -querier.max-condition-groups-per-tag-query=100 -frontend.mcp-server.enabled=false
    -metrics-generator.native-histogram-bucket-factor=1.1 -metrics-generator.native-histogram-max-bucket-number=100
    -metrics-generator.native-histogram-min-reset-duration=15m -generator.instance-id=a -generator.leave-consumer-group-on-shutdown=true
    -compactor.disabled=false -compactor.compaction.block-retention=336h -compactor.compaction.max-objects-per-block=6000000
    -compactor.compaction.max-block-bytes=107374182400 -compactor.compaction.compaction-window=1h
    -compactor.compaction.compaction.block-retention=336h
    -backend-worker.backoff-min-period=100ms -backend-worker.backoff-max-period=1m -backend-worker.backoff-retries=0
    -backend-worker.compaction.block-retention=336h -backend-worker.compaction.compaction.compaction-window=1h
    -backend-scheduler.provider.work.compaction.block-retention=336h -backend-scheduler.max-jobs-per-tenant=1000
    -backend-scheduler.compaction-provider.measure-interval=1m -backend-worker.backend-scheduler-addr=tempo:9095
    -storage.trace.backend=local -storage.trace.blocklist_poll=5m -storage.trace.wal.path=/var/tempo/wal -storage.trace.local.path=/var/tempo/blocks
    -storage.trace.block.bloom-filter-false-positive=.01 -storage.trace.block.bloom-filter-shard-size-bytes=102400
    -storage.trace.block.index-downsample-bytes=1048576 -storage.trace.block.index-page-size-bytes=256000
    -storage.trace.azure.storage_account_name=a -storage.trace.azure.storage_account_key=b -storage.trace.azure.container_name=c
    -storage.trace.azure.storage-account-name=a -storage.trace.azure.storage-account-key=b -storage.trace.azure.container-name=c
    -storage.trace.azure.prefix=d -storage.trace.azure.endpoint=blob.core.windows.net -storage.trace.azure.max-buffers=4
    -storage.trace.s3.bucket=a -storage.trace.s3.prefix=b -storage.trace.s3.endpoint=minio:9000 -storage.trace.s3.access_key=c
    -storage.trace.s3.secret_key=d -storage.trace.s3.session_token=e -storage.trace.s3.tls_min_version=VersionTLS12
    -storage.trace.s3.list_blocks_concurrency=3
    -storage.trace.gcs.bucket=a -storage.trace.gcs.prefix=b -storage.trace.gcs.list_blocks_concurrency=3
    -storage.trace.pool.max-workers=400 -storage.trace.pool.queue-depth=20000
    -reporting.enabled=true -cache.background.writeback-goroutines=10
    -ingest.address=kafka:9092 -ingest.topic=tempo -ingest.client-id=a -ingest.dial-timeout=2s -ingest.consumer-group=a
    -ingest.auto-create-topic-enabled=true -ingest.consumer_group_lag_metric_update_interval=1m
    -block-builder.instance-id=a -block-builder.consume-cycle-duration=5m -live-store.complete-block-timeout=1h -live-store.concurrent-blocks=10
    -live-store.metrics.time-overlap-cutoff=0.2 -live-store.wal.path=/var/tempo/live-store
    -config.expand-env=false -config.verify=true";

#[test]
fn every_flag_of_tempo_is_accepted() {
    let flags: Vec<String> = FLAGS.split_whitespace().map(str::to_owned).collect();
    let warnings = warnings(&run(&flags), "all flags");
    assert!(warnings.iter().any(|line| line.contains("-memberlist.host-port")), "{warnings:?}");
    // The same with a space between flag and value.
    let apart: Vec<String> =
        FLAGS.split_whitespace().flat_map(|flag| flag.split('=')).map(str::to_owned).collect();
    assert_eq!(self::warnings(&run(&apart), "all flags, apart"), warnings);
}

#[test]
fn the_health_of_a_running_process_is_an_exit_code() {
    let server = Server::start(json!({}));
    let check = |address: SocketAddr| {
        run(&["-health".to_owned(), format!("-health.url=http://{address}/ready")])
    };
    let healthy = check(server.client().addresses.http);
    assert!(healthy.status.success(), "{healthy:?}");

    // The second address belongs to a process that is not ready yet.
    let stopping = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = stopping.local_addr().unwrap();
    let answering = std::thread::spawn(move || {
        let (mut client, _) = stopping.accept().unwrap();
        let mut lines = BufReader::new(client.try_clone().unwrap()).lines().map_while(Result::ok);
        assert!(
            lines
                .by_ref()
                .take_while(|line| !line.is_empty())
                .any(|line| line.starts_with("GET /ready "))
        );
        client.write_all(b"HTTP/1.1 503 Service Unavailable\r\ncontent-length: 8\r\nconnection: close\r\n\r\nstopping").unwrap();
    });
    let unhealthy = check(address);
    answering.join().unwrap();
    assert_eq!(unhealthy.status.code(), Some(1));
    assert!(String::from_utf8_lossy(&unhealthy.stderr).contains("stopping"), "{unhealthy:?}");

    // Nobody listens any more.
    let gone = check(address);
    assert_eq!(gone.status.code(), Some(1));
    assert!(String::from_utf8_lossy(&gone.stderr).contains("-health.url"), "{gone:?}");
}

#[test]
fn the_health_check_asks_where_the_settings_say() {
    let server = Server::start(json!({}));
    let port = server.client().addresses.http.port();
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("tempo.yaml");
    std::fs::write(&file, format!("server:\n  http_listen_port: {port}\n")).unwrap();
    let check = |flags: &[String]| run(&[&["-health".to_owned()][..], flags].concat());
    let of_file = format!("-config.file={}", file.display());
    for flags in [vec![of_file.clone()], vec![format!("-server.http-listen-port={port}")]] {
        let output = check(&flags);
        assert!(output.status.success(), "{flags:?}: {output:?}");
    }
    // A flag overrides the file. Nobody listens at this port.
    let closed = free_port();
    let output = check(&[of_file.clone(), format!("-server.http-listen-port={closed}")]);
    let said = String::from_utf8_lossy(&output.stderr);
    assert!(said.contains(&format!("http://localhost:{closed}/ready")), "{said}");
    // With port 0, the command cannot know the address of the server.
    let output = check(&[of_file, "-server.http-listen-port=0".to_owned()]);
    let said = String::from_utf8_lossy(&output.stderr);
    assert!(!output.status.success() && said.contains("-health.url=http://HOST:PORT"), "{said}");
}

#[test]
fn limits_of_the_grpc_server_arrive() {
    let server = Server::start(json!({ "server": {
        "grpc_server_max_recv_msg_size": 200, "grpc_server_max_send_msg_size": 100, "grpc_server_max_concurrent_streams": 7,
    } }));
    let address = server.client().addresses.grpc;
    let search = |query: String| {
        wait(async move {
            let mut querier =
                StreamingQuerierClient::connect(format!("http://{address}")).await.unwrap();
            let mut request = tonic::Request::new(SearchRequest {
                query,
                start: 1,
                end: 2,
                ..Default::default()
            });
            request.metadata_mut().insert("x-scope-orgid", "a".parse().unwrap());
            querier.search(request).await?.into_inner().message().await.map(drop)
        })
    };
    search("{}".into()).unwrap();
    let too_long = search(format!("{{ name = \"{}\" }}", "a".repeat(200))).unwrap_err();
    assert_eq!(too_long.code(), tonic::Code::OutOfRange, "{too_long:?}");
    assert!(too_long.message().contains("200"), "{too_long:?}");

    // The names of the intrinsics alone are longer than the limit.
    let names = wait(async move {
        let mut querier =
            StreamingQuerierClient::connect(format!("http://{address}")).await.unwrap();
        let mut request = tonic::Request::new(SearchTagsRequest::default());
        request.metadata_mut().insert("x-scope-orgid", "a".parse().unwrap());
        querier.search_tags_v2(request).await?.into_inner().message().await
    });
    assert_eq!(names.unwrap_err().code(), tonic::Code::OutOfRange);

    assert_eq!(streams_max(address), Some(7));
}

/// Returns how many streams at once an HTTP/2 server allows. This is setting 3 in its first frame
/// (RFC 9113, section 6.5).
fn streams_max(address: SocketAddr) -> Option<u32> {
    let mut connection = TcpStream::connect(address).unwrap();
    connection.write_all(b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n").unwrap();
    // An empty frame of settings: length 0, type 4, no flags, stream 0.
    connection.write_all(&[0, 0, 0, 4, 0, 0, 0, 0, 0]).unwrap();
    let mut head = [0; 9];
    connection.read_exact(&mut head).unwrap();
    assert_eq!(head[3], 4, "the first frame has the settings");
    let mut settings = vec![0; usize::from(head[1]) * 256 + usize::from(head[2])];
    connection.read_exact(&mut settings).unwrap();
    let found = settings.as_chunks::<6>().0.iter().find(|setting| setting[..2] == [0, 3]);
    found.map(|setting| u32::from_be_bytes(setting[2..].try_into().unwrap()))
}

#[test]
fn a_disabled_compactor_does_not_run() {
    // The metric exists as soon as the compactor runs.
    let counts = |overlay| Server::start(overlay).client().metric("tempodb_retention_errors_total");
    assert_eq!(counts(json!({})), Some(0.0));
    assert_eq!(counts(json!({ "compactor": { "disabled": true } })), None);
}
