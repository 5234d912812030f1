//! The APIs for people and Grafana: Tempo's HTTP and gRPC query API, SQL, and tools for language
//! models. They use a [`QueryService`](skein_query::QueryService) and know nothing of
//! blocks, the log or plans. Begin with `http::search`, then read `service`.
//!
//! The way of a search:
//!
//! 1. `http::search` reads the parameters, and `http::layers` the tenants.
//! 2. `service` checks the request and the TraceQL text.
//! 3. `queue` waits for a slot.
//! 4. `QueryService::search` runs once per tenant.
//! 5. `merge` joins the answers, and `jsonpb` writes them.
//!
//! If the client leaves, its query is stopped.
//!
//! | module | job |
//! |---|---|
//! | [`http`] | HTTP endpoints, one per file |
//! | [`grpc`] | `tempopb.StreamingQuerier`, Arrow Flight and the health service |
//! | `jaeger` | Jaeger's query API, as a translation |
//! | `ports` | the limits of a port |
//! | [`settings`] | the settings of this crate |
//! | [`operations`] | the trait through which the API controls the process |
//! | `service` | checks and runs queries; HTTP and gRPC share it |
//! | `queue` | limits how many queries run and wait |
//! | `threads` | keeps the work for queries off the threads that acknowledge spans |
//! | `readers` | ends statements whose reader pauses |
//! | `answer_memory` | counts answers in the memory of queries until they are sent |
//! | `named_queries` | statements whose progress clients ask for |
//! | `progress`, `packets` | partial answers for gRPC clients; messages of limited size |
//! | `merge` | joins the answers of several tenants |
//! | `keeping`, `deletions` | store which traces are kept longer, and which are deleted or masked |
//! | [`conversations`] | conversations with language models, from SQL |
//! | `requests` | which spans are the requests of a service |
//! | `sql_rows` | reads the rows of the statements of these two |
//! | `diff` | compares two traces |
//! | `pruning` | replaces the repeated spans of a trace by summaries |
//! | [`advice`] | why a query has no result |
//! | `rewriting` | derives searches from a query, for the links of the web UI |
//! | [`text`] | traces, incidents and differences as text, for the command line and MCP |
//! | `mcp` | tools and documentation for language models |
//! | `jsonpb`, `llm` | answers as JSON |
//! | `trace_pieces` | writes traces piece by piece |
//! | `parity` | optionally removes data that Tempo would not return |
//! | `window`, `tag_names`, `logfmt` | parse parts of a request |

pub mod advice;
mod answer_memory;
pub mod conversations;
mod deletions;
mod diff;
pub mod grpc;
pub mod http;
mod jaeger;
mod jsonpb;
mod keeping;
mod llm;
mod logfmt;
mod mcp;
mod merge;
mod metrics;
mod named_queries;
pub mod operations;
mod packets;
mod parity;
mod ports;
mod progress;
mod pruning;
mod queue;
mod readers;
mod requests;
mod rewriting;
mod service;
pub mod settings;
mod sql_rows;
mod tag_names;
pub mod text;
mod threads;
mod trace_pieces;
mod usage;
mod user;
mod window;

use std::sync::Arc;

pub use metrics::Metrics;
use object_store::ObjectStore;
use prometheus::Registry;
use regex::Regex;
use skein_base::{
    clock::Clock,
    error::{Error, Result},
    metrics::Register,
};
use skein_catalog::{Catalog, kept::KeptWriter};
use skein_engine::{
    memory::Pools,
    service::{AnalysisService, SqlService},
};
use skein_flight::sql::FlightState;
use skein_query::{QueryService, writer::SpanWriter};
use tokio::runtime::Handle;
pub use window::read_time;

use crate::{
    named_queries::NamedQueries,
    operations::{BuildInfo, Operations},
    parity::TempoParity,
    queue::Queue,
    settings::FrontendSettings,
    usage::CountedQueries,
};

/// The parts from which a [`Frontend`] is made.
pub struct FrontendParts {
    /// Answers queries.
    pub queries: Arc<dyn QueryService>,
    /// Runs SQL statements.
    pub sql: Arc<dyn SqlService>,
    /// Finds what changed.
    pub analysis: Arc<dyn AnalysisService>,
    /// Stores tables of spans. A server always has it; tests may not.
    pub writer: Option<Arc<dyn SpanWriter>>,
    /// The store with the lists of kept and deleted traces.
    pub store: Arc<dyn ObjectStore>,
    /// Is told of each deletion, so that this process hides its traces at once.
    pub catalog: Arc<Catalog>,
    /// Controls the process.
    pub operations: Arc<dyn Operations>,
    /// The section `query_frontend` of the configuration.
    pub settings: FrontendSettings,
    /// If true, the header `X-Scope-OrgID` selects the tenants.
    pub multitenancy_enabled: bool,
    /// The prefix of `/api/…` and `/status/usage-stats`.
    pub http_api_prefix: String,
    /// The version and build, for status pages.
    pub build: BuildInfo,
    /// The registry of all metrics, which `/metrics` shows.
    pub registry: Registry,
    /// The wall clock.
    pub clock: Arc<dyn Clock>,
    /// The threads that parse queries and write answers.
    pub threads: Handle,
    /// The memory of all queries.
    pub memory: Pools,
}

/// The query API of a process. All connections share it.
pub struct Frontend {
    queries: Arc<dyn QueryService>,
    sql: Arc<dyn SqlService>,
    analysis: Arc<dyn AnalysisService>,
    writer: Option<Arc<dyn SpanWriter>>,
    store: Arc<dyn ObjectStore>,
    kept_writer: Arc<KeptWriter>,
    catalog: Arc<Catalog>,
    operations: Arc<dyn Operations>,
    settings: FrontendSettings,
    multitenancy_enabled: bool,
    http_api_prefix: String,
    build: BuildInfo,
    registry: Registry,
    clock: Arc<dyn Clock>,
    threads: Handle,
    memory: Pools,
    unread_answers: answer_memory::UnreadAnswers,
    metrics: Arc<Metrics>,
    queue: Arc<Queue>,
    flight: Arc<FlightState>,
    named_queries: Arc<NamedQueries>,
    url_deny_list: Vec<Regex>,
}

impl Frontend {
    /// Checks the settings and registers the metrics. Errors: `Invalid` with the name of the key;
    /// `Internal` if the registry has the metrics already.
    pub fn new(parts: FrontendParts) -> Result<Arc<Self>> {
        parts.settings.validate()?;
        let prefix = parts.http_api_prefix.trim_end_matches('/');
        if !prefix.is_empty() && (!prefix.starts_with('/') || prefix.contains(['{', '}'])) {
            return Err(Error::invalid(format!(
                "http_api_prefix '{prefix}' must begin with / and have no braces"
            )));
        }
        let url_deny_list = (parts.settings.url_deny_list.iter())
            .map(|text| skein_base::pattern::compile(text))
            .collect::<Result<_>>()
            .map_err(|e| Error::invalid("query_frontend.url_deny_list").with_source(e))?;
        let metrics = Arc::new(Metrics::new(&parts.registry)?);
        register_build_info(&parts.registry, &parts.build)?;
        let queries: Arc<dyn QueryService> = if parts.settings.tempo_parity {
            Arc::new(TempoParity(parts.queries))
        } else {
            parts.queries
        };
        Ok(Arc::new(Self {
            queue: Arc::new(Queue::new(
                &parts.settings,
                parts.multitenancy_enabled,
                metrics.clone(),
            )),
            flight: Arc::new(FlightState::new(&parts.registry)?),
            named_queries: Arc::default(),
            http_api_prefix: prefix.to_owned(),
            queries: Arc::new(CountedQueries { queries, metrics: metrics.clone() }),
            sql: parts.sql,
            analysis: parts.analysis,
            writer: parts.writer,
            kept_writer: KeptWriter::new(parts.store.clone()),
            store: parts.store,
            catalog: parts.catalog,
            operations: parts.operations,
            settings: parts.settings,
            multitenancy_enabled: parts.multitenancy_enabled,
            build: parts.build,
            registry: parts.registry,
            clock: parts.clock,
            threads: parts.threads,
            memory: parts.memory,
            unread_answers: answer_memory::UnreadAnswers::default(),
            metrics,
            url_deny_list,
        }))
    }

    /// Ends all tails: requests for the matches of a search as they arrive. Their answers would
    /// never end by themselves. Called when the process stops.
    pub fn end_tails(&self) {
        self.flight.close();
    }
}

fn register_build_info(registry: &Registry, build: &BuildInfo) -> Result<()> {
    let labels = ["version", "revision", "branch", "goversion", "goos", "goarch", "tags"];
    let info = registry.gauges("tempo_build_info", "Build information; always 1", &labels)?;
    let values = [&build.version, &build.revision, &build.branch, &build.go_version];
    let [version, revision, branch, go_version] = values.map(String::as_str);
    info.with_label_values(&[
        version,
        revision,
        branch,
        go_version,
        std::env::consts::OS,
        std::env::consts::ARCH,
        "",
    ])
    .set(1);
    Ok(())
}
