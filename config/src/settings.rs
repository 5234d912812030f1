//! The settings of the process: one field per section of the configuration, with its default.

use std::{path::PathBuf, time::Duration};

use serde::{Deserialize, Serialize, Serializer};
use serde_yaml_ng::Value;
use skein_base::{
    clock::go_duration,
    error::{Error, Result},
};
use skein_compact::CompactionSettings;
use skein_engine::sql::llm_prices::LlmSettings;
use skein_frontend::settings::FrontendSettings;
use skein_generator::{settings::GeneratorSettings, usage::UsageSettings};
use skein_ingest::{span_log::SpanLog, wal::SyncMode};
use skein_net::{
    Timeouts,
    tls::{TlsSettings, client::ClientTlsSettings},
};
use skein_ruler::settings::RulerSettings;
use skein_store::StorageSettings;
use skein_ui::UiSettings;

use super::{
    access::AccessSection,
    cluster::{ClusterSection, Memberlist, Mode, mode},
    limits::OverridesSection,
    tls::TlsSection,
};

/// All settings. The names are Tempo's.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Settings {
    /// The roles to run.
    pub target: String,
    /// Whether the tenant is taken from `X-Scope-OrgID`.
    pub multitenancy_enabled: bool,
    /// The older name of `multitenancy_enabled`. Either of the two turns it on.
    pub auth_enabled: bool,
    /// The text before all paths below `/api`.
    pub http_api_prefix: String,
    /// How long the process serves requests after SIGTERM, while `/ready` already fails.
    #[serde(with = "go_duration")]
    pub shutdown_delay: Duration,
    /// Whether the gRPC query API is also served on the HTTP port. Grafana needs this for
    /// streaming, so it is on by default, unlike in Tempo.
    pub stream_over_http_enabled: bool,
    /// `memory`.
    pub memory: MemorySection,
    /// `server`.
    pub server: ServerSettings,
    /// `distributor`.
    pub distributor: DistributorSection,
    /// `ingester`.
    pub ingester: IngesterSection,
    /// `query_frontend`.
    pub query_frontend: FrontendSettings,
    /// `compactor`.
    pub compactor: CompactorSection,
    /// `metrics_generator`.
    pub metrics_generator: GeneratorSettings,
    /// `ruler`: alerting and recording rules.
    pub ruler: RulerSettings,
    /// `storage`.
    pub storage: StorageSection,
    /// `overrides`.
    pub overrides: OverridesSection,
    /// `ui`: the page in the browser.
    pub ui: UiSettings,
    /// `llm`: the prices of language models.
    pub llm: LlmSettings,
    /// `memberlist`, see [`Memberlist`].
    #[serde(serialize_with = "crate::raw_sections::redacted")]
    pub memberlist: Value,
    /// `cluster`.
    pub cluster: ClusterSection,
    /// `access`.
    pub access: AccessSection,
}

impl Settings {
    /// Returns how the process runs. Errors: `Invalid` for an unknown target.
    pub fn mode(&self) -> Result<Mode> {
        mode(&self.target, !self.members()?.join_members.is_empty())
    }

    /// Returns how processes of the cluster speak TLS to each other: how this one listens, and how
    /// it connects. Both are None without TLS. Errors: the reason why this cannot work.
    pub fn cluster_tls(&self) -> Result<(Option<TlsSettings>, Option<ClientTlsSettings>), String> {
        let server = self.server.grpc_tls().map_err(|error| error.message().to_owned())?;
        let client = self.cluster.client_tls.settings();
        let client = client.map_err(|reason| format!("cluster.client_tls: {reason}"))?;
        match (&server, &client) {
            (Some(_), None) if !self.server.tls_allow_plaintext => Err(
                "server.grpc_tls_config: cluster members cannot connect to each other without \
                 client TLS; also set ingester_client.grpc_client_config.tls_enabled".to_owned(),
            ),
            (None, Some(_)) => Err(
                "cluster.client_tls: TLS is not enabled on the cluster port; also set server.grpc_tls_config".to_owned(),
            ),
            _ => Ok((server, client)),
        }
    }

    /// Returns where other processes are found. Errors: `Invalid`.
    pub fn members(&self) -> Result<Memberlist> {
        Memberlist::read(&self.memberlist)
    }
}

impl Default for Settings {
    fn default() -> Self {
        let mut query_frontend = FrontendSettings::default();
        // Tempo's default of 168h would hide old recordings. Blocks outside the window are skipped
        // by their time, so a search over all time costs little.
        query_frontend.search.max_duration = Duration::ZERO;
        Self {
            target: "all".into(),
            multitenancy_enabled: false,
            auth_enabled: false,
            http_api_prefix: String::new(),
            shutdown_delay: Duration::ZERO,
            stream_over_http_enabled: true,
            memory: MemorySection::default(),
            server: ServerSettings::default(),
            distributor: DistributorSection::default(),
            ingester: IngesterSection::default(),
            query_frontend,
            compactor: CompactorSection::default(),
            metrics_generator: GeneratorSettings::default(),
            ruler: RulerSettings::default(),
            storage: StorageSection::default(),
            overrides: OverridesSection::default(),
            ui: UiSettings::default(),
            llm: LlmSettings::default(),
            memberlist: Value::Null,
            cluster: ClusterSection::default(),
            access: AccessSection::default(),
        }
    }
}

/// `memory`.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct MemorySection {
    /// The memory of the whole process. 0 means that of the container or machine.
    pub limit_bytes: u64,
}

/// `server`.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
#[allow(missing_docs)]
pub struct ServerSettings {
    /// The address for HTTP. Empty means all interfaces.
    pub http_listen_address: String,
    /// The port for HTTP. 0 means a free one.
    pub http_listen_port: u16,
    /// The address for gRPC. Empty means all interfaces.
    pub grpc_listen_address: String,
    /// The port for gRPC. 0 means a free one.
    pub grpc_listen_port: u16,
    /// Further host names under which clients reach this server, see [`skein_net::access::sites`].
    pub allowed_hosts: Vec<String>,
    /// TLS of the HTTP port. Without a certificate, the port does not speak TLS.
    pub http_tls_config: TlsSection,
    /// TLS of the gRPC port.
    pub grpc_tls_config: TlsSection,
    /// The oldest version of TLS, as `VersionTLS12` or `VersionTLS13`.
    pub tls_min_version: String,
    /// The cipher suites for TLS 1.2, separated by commas. Empty means all that are secure.
    pub tls_cipher_suites: String,
    /// Whether all ports with TLS also serve clients without it, while TLS is turned on or off.
    pub tls_allow_plaintext: bool,
    /// How long running requests may take after the process was asked to stop.
    #[serde(with = "go_duration")]
    pub graceful_shutdown_timeout: Duration,
    /// The longest pause of a client within a request. Here and below, 0 means no limit.
    #[serde(with = "go_duration")]
    pub http_server_read_timeout: Duration,
    /// The time for the first headers of a connection. 0 means `http_server_read_timeout`.
    #[serde(with = "go_duration")]
    pub http_server_read_header_timeout: Duration,
    /// The longest pause of a client while it reads an answer.
    #[serde(with = "go_duration")]
    pub http_server_write_timeout: Duration,
    /// How long a connection to the HTTP port stays open without a request.
    #[serde(with = "go_duration")]
    pub http_server_idle_timeout: Duration,
    /// How long a connection to the gRPC port stays open without a request.
    #[serde(with = "go_duration")]
    pub grpc_server_max_connection_idle: Duration,
    /// The age at which a client of the gRPC port is asked to connect again.
    #[serde(with = "go_duration")]
    pub grpc_server_max_connection_age: Duration,
    /// How long requests may go on after that age.
    #[serde(with = "go_duration")]
    pub grpc_server_max_connection_age_grace: Duration,
    /// The silence after which a client of HTTP/2 is pinged.
    #[serde(with = "go_duration")]
    pub grpc_server_keepalive_time: Duration,
    /// The time in which a client must answer a ping.
    #[serde(with = "go_duration")]
    pub grpc_server_keepalive_timeout: Duration,
    /// The longest request over gRPC, in bytes.
    pub grpc_server_max_recv_msg_size: usize,
    /// The longest message of an answer over gRPC, in bytes.
    pub grpc_server_max_send_msg_size: usize,
    /// The most requests at the same time on one connection to the gRPC port. 0 means no limit.
    pub grpc_server_max_concurrent_streams: u32,
    /// The text before `http_api_prefix`. In Tempo all paths are below it, in Skein only those of
    /// the API.
    pub http_path_prefix: String,
    /// `debug`, `info`, `warn` or `error`.
    pub log_level: String,
    /// `logfmt` for plain text, or `json`.
    pub log_format: String,
}

impl Default for ServerSettings {
    fn default() -> Self {
        Self {
            http_listen_address: String::new(),
            http_listen_port: 3200,
            grpc_listen_address: String::new(),
            grpc_listen_port: 9095,
            allowed_hosts: Vec::new(),
            http_tls_config: TlsSection::default(),
            grpc_tls_config: TlsSection::default(),
            tls_min_version: String::new(),
            tls_cipher_suites: String::new(),
            tls_allow_plaintext: false,
            graceful_shutdown_timeout: Duration::from_secs(30),
            http_server_read_timeout: Timeouts::HTTP.read,
            http_server_read_header_timeout: Duration::ZERO,
            http_server_write_timeout: Timeouts::HTTP.write,
            http_server_idle_timeout: Duration::from_secs(120),
            grpc_server_max_connection_idle: Duration::ZERO,
            grpc_server_max_connection_age: Duration::ZERO,
            grpc_server_max_connection_age_grace: Duration::ZERO,
            grpc_server_keepalive_time: Timeouts::GRPC.ping_interval,
            grpc_server_keepalive_timeout: Timeouts::GRPC.ping,
            grpc_server_max_recv_msg_size: 16 << 20,
            grpc_server_max_send_msg_size: 16 << 20,
            // With Tempo's default of 100, requests on one connection of a busy client would have
            // to wait.
            grpc_server_max_concurrent_streams: 1000,
            http_path_prefix: String::new(),
            log_level: "info".into(),
            log_format: "logfmt".into(),
        }
    }
}

impl ServerSettings {
    /// `host:port` of the HTTP server.
    pub fn http_endpoint(&self) -> String {
        endpoint(&self.http_listen_address, self.http_listen_port)
    }

    /// Returns `host:port` at which programs on this machine reach the HTTP server.
    pub fn http_endpoint_here(&self) -> String {
        match self.http_listen_address.as_str() {
            "" | "0.0.0.0" | "::" | "[::]" => endpoint("localhost", self.http_listen_port),
            address => endpoint(address, self.http_listen_port),
        }
    }

    /// `host:port` of the gRPC server.
    pub fn grpc_endpoint(&self) -> String {
        endpoint(&self.grpc_listen_address, self.grpc_listen_port)
    }

    /// Returns how long the HTTP port waits for its clients.
    pub fn http_timeouts(&self) -> Timeouts {
        let (header, read) = (self.http_server_read_header_timeout, self.http_server_read_timeout);
        Timeouts {
            first_request: if header.is_zero() { read } else { header },
            read,
            write: self.http_server_write_timeout,
            idle_http1: self.http_server_idle_timeout,
            idle_http2: self.http_server_idle_timeout,
            ping_interval: self.grpc_server_keepalive_time,
            ping: self.grpc_server_keepalive_timeout,
            ..Timeouts::HTTP
        }
    }

    /// Returns how long the gRPC port waits for its clients.
    pub fn grpc_timeouts(&self) -> Timeouts {
        Timeouts {
            idle_http2: self.grpc_server_max_connection_idle,
            age: self.grpc_server_max_connection_age,
            age_grace: self.grpc_server_max_connection_age_grace,
            ..self.http_timeouts()
        }
    }

    /// Returns how the HTTP port speaks TLS, or None if it does not. Errors: `Invalid`, with the
    /// name of the section.
    pub fn http_tls(&self) -> Result<Option<TlsSettings>> {
        self.tls("server.http_tls_config", &self.http_tls_config)
    }

    /// Returns how the gRPC port speaks TLS, or None if it does not. Errors: `Invalid`, with the
    /// name of the section.
    pub fn grpc_tls(&self) -> Result<Option<TlsSettings>> {
        self.tls("server.grpc_tls_config", &self.grpc_tls_config)
    }

    fn tls(&self, name: &str, section: &TlsSection) -> Result<Option<TlsSettings>> {
        let settings =
            section.settings().map_err(|reason| Error::invalid(format!("{name}: {reason}")))?;
        let suites = self.tls_cipher_suites.split(',').map(str::trim);
        let suites = suites.filter(|suite| !suite.is_empty()).map(str::to_owned);
        Ok(settings.map(|settings| TlsSettings {
            is_tls13_required: self.tls_min_version == "VersionTLS13",
            cipher_suites: suites.collect(),
            ..settings
        }))
    }
}

fn endpoint(address: &str, port: u16) -> String {
    match address {
        "" => format!("0.0.0.0:{port}"),
        // An IPv6 address needs brackets before a port.
        v6 if v6.contains(':') && !v6.starts_with('[') => format!("[{v6}]:{port}"),
        host => format!("{host}:{port}"),
    }
}

/// `distributor`.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct DistributorSection {
    /// The section that [`receivers`] reads.
    #[serde(serialize_with = "crate::raw_sections::redacted")]
    pub receivers: Value,
    /// How long a refused client is asked to wait.
    #[serde(with = "go_duration")]
    pub retry_after_on_resource_exhausted: Duration,
    /// Logs each span that arrives.
    pub log_received_spans: SpanLog,
    /// The older name of `log_received_spans.enabled`.
    pub log_received_traces: bool,
    /// Logs each span that is refused.
    pub log_discarded_spans: SpanLog,
    /// Counts received bytes for `/usage_metrics`.
    pub usage: UsageSettings,
}

impl Default for DistributorSection {
    fn default() -> Self {
        Self {
            receivers: Value::Null,
            retry_after_on_resource_exhausted: Duration::from_secs(5),
            log_received_spans: SpanLog::default(),
            log_received_traces: false,
            log_discarded_spans: SpanLog::default(),
            usage: UsageSettings::default(),
        }
    }
}

/// `ingester`.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct IngesterSection {
    /// Accepted but not used: how long a trace must be without a new span before Tempo cuts it.
    #[serde(with = "go_duration")]
    pub trace_idle_period: Duration,
    /// Accepted but not used: the age at which Tempo cuts a trace even if spans still arrive.
    #[serde(with = "go_duration")]
    pub trace_live_period: Duration,
    /// The age at which live spans are written to a block.
    #[serde(with = "go_duration")]
    pub max_block_duration: Duration,
    /// The size at which live spans are written to a block.
    pub max_block_bytes: u64,
    /// Accepted but not used: how long Tempo keeps a flushed block on the local disk.
    #[serde(with = "go_duration")]
    pub complete_block_timeout: Duration,
    /// How often the ingester checks whether live spans must be written to blocks.
    #[serde(with = "go_duration")]
    pub flush_check_period: Duration,
    /// How many blocks are written to the store at the same time.
    pub concurrent_flushes: usize,
    /// Whether live spans are written to blocks on shutdown instead of staying in the log. If it
    /// is not set, they are unless the store is local.
    pub flush_all_on_shutdown: Option<bool>,
    /// `log`: where spans are until they are in a block.
    pub log: LogSection,
}

impl Default for IngesterSection {
    /// Returns the defaults of Tempo 2.10, except for `flush_all_on_shutdown`.
    fn default() -> Self {
        Self {
            trace_idle_period: Duration::from_secs(5),
            trace_live_period: Duration::from_secs(30),
            max_block_duration: Duration::from_secs(30 * 60),
            max_block_bytes: 500 << 20,
            complete_block_timeout: Duration::from_secs(15 * 60),
            flush_check_period: Duration::from_secs(10),
            concurrent_flushes: 4,
            flush_all_on_shutdown: None,
            log: LogSection::default(),
        }
    }
}

/// `ingester.log`.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct LogSection {
    /// `disk`: in `storage.trace.wal.path`. `store`: in the object store, so that the process needs
    /// no disk. Processes of a cluster always use the store.
    pub backend: LogBackend,
    /// The shortest time between two writes of the log to the object store. If it is not set, the
    /// time follows the load.
    #[serde(with = "crate::cluster::optional_duration")]
    pub linger: Option<Duration>,
}

impl Default for LogSection {
    fn default() -> Self {
        Self { backend: LogBackend::Disk, linger: None }
    }
}

/// `ingester.log.backend`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum LogBackend {
    /// Files on the disk of this machine.
    Disk,
    /// Objects in the object store.
    Store,
}

/// `compactor`.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct CompactorSection {
    /// `compaction`.
    pub compaction: CompactionSettings,
    /// If true, blocks are not merged and old ones are not deleted.
    pub disabled: bool,
}

/// `storage`.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct StorageSection {
    /// `trace`.
    pub trace: TraceStorageSection,
}

/// `storage.trace`.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct TraceStorageSection {
    /// `wal`.
    pub wal: WalSection,
    /// All other keys: the object store with the blocks.
    #[serde(flatten)]
    pub store: StorageSettings,
}

/// `storage.trace.wal`.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct WalSection {
    /// The folder. It is created if it does not exist.
    pub path: PathBuf,
    /// When spans are synced to the disk: before they are acknowledged (`always`), at regular
    /// intervals (`batch`), or when the kernel chooses (`never`).
    #[serde(serialize_with = "sync_name")]
    pub sync: SyncMode,
}

impl Default for WalSection {
    fn default() -> Self {
        Self { path: "skein-data/wal".into(), sync: SyncMode::Always }
    }
}

fn sync_name<S: Serializer>(sync: &SyncMode, serializer: S) -> Result<S::Ok, S::Error> {
    serializer.serialize_str(match sync {
        SyncMode::Always => "always",
        SyncMode::Batch => "batch",
        SyncMode::Never => "never",
    })
}
