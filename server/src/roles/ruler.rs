//! The ruler: evaluates alerting and recording rules, in each process that has the query frontend.
//!
//! Dashboards cannot starve rules. The queries of rules pass by the queue of the API, run on
//! threads of their own, and have a part of the memory of queries to themselves.

use std::sync::Arc;

use async_trait::async_trait;
use axum::Router;
use serde_json::Value;
use skein_base::{
    error::{Error, Result},
    memory::Reservation,
    tenant::TenantId,
    time::{Window, intervals::Intervals},
};
use skein_engine::{
    memory::Pools,
    service::{Changes, engine::RULES_LIVE_AGE_MAX},
    sql::placeholders,
};
use skein_generator::generator::Generator;
use skein_ingest::log::owner::CLUSTER_FOLDER;
use skein_proto::tempo::{InstantSeries, TimeSeries};
use skein_query::{MetricsRequest, SearchRequest};
use skein_ruler::{
    http::RulePages,
    labels::Labels,
    queries::{FoundTrace, Queries, Recorder, Rows, Samples, SeriesList},
    ruler::{Ruler, RulerParts},
};

use super::{querier::Querier, query_frontend::Listeners};
use crate::{
    process::{
        ProcessContext, cluster::ClusterParts, memory::MemoryBudgets, storage::Storage, tasks::Task,
    },
    runtime,
};

/// The most series that are handed to the generator at once. It copies their labels several times.
const SERIES_AT_ONCE: usize = 2_000;

/// The ruler of a process, which has not started yet.
#[derive(Default)]
pub(crate) struct OpenRuler {
    /// None if this process evaluates no rules.
    ruler: Option<Arc<Ruler>>,
    /// Prometheus' routes for rules and alerts.
    pub(crate) pages: Router,
}

/// Builds the ruler. `member` is None in a single process. Errors: `Invalid` for settings that
/// cannot work.
pub(crate) async fn open(
    shared: &ProcessContext,
    storage: &Storage,
    querier: &mut Querier,
    generator: &Arc<Generator>,
    member: Option<&ClusterParts>,
    listeners: &Listeners,
) -> Result<OpenRuler> {
    if member.is_some_and(|member| !member.roles.query_frontend) {
        return Ok(OpenRuler::default());
    }
    let (settings, mut ruler) = (&shared.settings, None);
    let multitenancy_enabled = settings.multitenancy_enabled;
    let expression_bytes_max = settings.query_frontend.max_query_expression_size_bytes;
    let memory =
        shared.query_memory.get().ok_or_else(|| Error::internal("no memory for queries"))?;
    let mut section = settings.ruler.clone();
    if section.external_url.is_empty() {
        let scheme = if settings.server.http_tls()?.is_some() { "https" } else { "http" };
        section.external_url =
            format!("{scheme}://localhost:{}", listeners.http_address.port()).into();
    }
    if let Some(querier) = querier.for_rules.take() {
        let attribute = &settings.query_frontend.metrics.sampling_attribute;
        let sampling_attribute = Some(attribute.clone()).filter(|name| !name.is_empty());
        let parts = RulerParts {
            settings: section.clone(),
            expression_bytes_max,
            alerts_bytes_max: MemoryBudgets::of(settings).alerts_bytes as usize,
            multitenancy_enabled,
            member_name: member.map(|member| member.name.clone()),
            frontends: match member {
                Some(member) => member.frontends(),
                None => Arc::new(Vec::new),
            },
            queries: Arc::new(EngineQueries { querier, sampling_attribute }),
            // The further second is for the time between taking live spans and ordering them.
            lag: RULES_LIVE_AGE_MAX.as_secs() as u32 + 1,
            recorder: Arc::new(RemoteWrite(generator.clone())),
            store: storage.store.clone(),
            shared_folder: CLUSTER_FOLDER.into(),
            clock: shared.clock.clone(),
            registry: shared.registry.clone(),
        };
        ruler = Some(Arc::new(blocking(move || Ruler::new(parts)).await?));
        memory.keep_for_rules();
    }
    let pools = Pools::Sharing(memory.clone());
    let pages = RulePages {
        ruler: ruler.clone(),
        settings: section,
        expression_bytes_max,
        multitenancy_enabled,
        response_memory: Box::new(move || Reservation::new("the response", &pools.new_pool())),
        threads: runtime::api()?,
    };
    Ok(OpenRuler { ruler, pages: pages.router(&settings.http_api_prefix) })
}

impl OpenRuler {
    /// Starts to evaluate rules. Returns no task if this process has none. Errors: `Internal`.
    pub(crate) fn spawn(self) -> Result<Vec<Task>> {
        let Some(ruler) = self.ruler else { return Ok(Vec::new()) };
        Ok(vec![Task::spawn_watching("ruler", &runtime::rules()?, |stop| async move {
            ruler.run(stop).await;
            Ok(())
        })])
    }
}

async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> Result<T> + Send + 'static,
) -> Result<T> {
    let ended = tokio::task::spawn_blocking(work).await;
    ended.map_err(|error| Error::internal("a ruler task").with_source(error))?
}

/// Runs the queries of rules in the engine, or on the cluster.
struct EngineQueries {
    querier: Box<Querier>,
    sampling_attribute: Option<String>,
}

#[async_trait]
impl Queries for EngineQueries {
    async fn series(
        &self,
        tenant: &TenantId,
        query: &str,
        window: Window,
        limit: usize,
    ) -> Result<SeriesList> {
        let intervals = Intervals::of_instant(window.start_unix_nano(), window.end_unix_nano())?;
        let request = MetricsRequest {
            max_series: limit,
            sampling_attribute: self.sampling_attribute.clone(),
            ..MetricsRequest::new(query, intervals)
        };
        let result = self.querier.queries.metrics(tenant, request, None).await?;
        let instant = |series: TimeSeries| {
            Some(InstantSeries { value: series.samples.first()?.value, labels: series.labels })
        };
        let series = result.series.into_iter().filter_map(instant).collect();
        Ok(SeriesList { series, truncated: result.truncated || result.omitted_attributes > 0 })
    }

    async fn rows(&self, tenant: &TenantId, statement: &str, parameters: Value) -> Result<Rows> {
        let (statement, parameters) = placeholders::bound(statement, &parameters)?;
        let rows = self.querier.sql.prepare(tenant, &statement).await?.run(parameters).await?;
        Ok(Rows { schema: rows.schema, batches: rows.batches })
    }

    async fn changes(&self, tenant: &TenantId, window: Window) -> Result<Changes> {
        self.querier.analysis.changes(tenant, window).await
    }

    async fn first_trace(
        &self,
        tenant: &TenantId,
        query: &str,
        window: Window,
    ) -> Result<Option<FoundTrace>> {
        let request = SearchRequest {
            query: query.into(),
            limit: 1,
            spans_per_spanset: 1,
            window: Some(window),
        };
        let result = self.querier.queries.search(tenant, request, None).await?;
        Ok(result.traces.into_iter().next().map(|trace| {
            let mut spans = trace.span_sets.iter().flat_map(|set| &set.spans);
            let span = spans.next().map(|span| (span.start_time_unix_nano, span.duration_nanos));
            FoundTrace { id: trace.trace_id, span }
        }))
    }
}

/// Sends recorded samples through the queues of the generator, which every process has.
struct RemoteWrite(Arc<Generator>);

#[async_trait]
impl Recorder for RemoteWrite {
    fn has_targets(&self) -> bool {
        self.0.has_targets()
    }

    async fn record(&self, tenant: &TenantId, samples: Samples) -> Result<()> {
        let (generator, tenant) = (self.0.clone(), tenant.clone());
        let Samples { name, time, series } = samples;
        let as_map = |(labels, value): &(Labels, Option<f64>)| {
            (labels.iter().map(|(name, text)| (name.to_owned(), text.to_owned())).collect(), *value)
        };
        blocking(move || {
            // Without series, the generator must still say whether it has a target.
            let mut parts =
                series.chunks(SERIES_AT_ONCE).chain(series.is_empty().then_some(&series[..]));
            parts.try_for_each(|part| {
                let part = part.iter().map(as_map).collect();
                generator.record(&tenant, &name, i64::from(time) * 1000, part)
            })
        })
        .await
    }
}
