//! The questions that rules ask, and the place for their samples. The server implements both
//! traits with its own parts. `skein rules test` implements [`Queries`] over HTTP.

use arrow::{datatypes::SchemaRef, record_batch::RecordBatch};
use async_trait::async_trait;
use futures::stream::BoxStream;
use serde_json::Value;
use skein_base::{
    error::{Error, Result},
    tenant::TenantId,
    time::Window,
};
use skein_changes::Changes;
use skein_proto::tempo::InstantSeries;

use crate::labels::Labels;

/// The answer to a statement. Dropping it ends the statement.
pub struct Rows {
    /// The columns.
    pub schema: SchemaRef,
    /// The rows.
    pub batches: BoxStream<'static, Result<RecordBatch>>,
}

/// Runs the queries of rules. An answer is complete or an error, never partial. Dropping a future
/// stops its query.
#[async_trait]
pub trait Queries: Send + Sync + 'static {
    /// Runs an instant metrics query. Errors: [`too_many`] for more than `limit` series.
    async fn series(
        &self,
        tenant: &TenantId,
        query: &str,
        window: Window,
        limit: usize,
    ) -> Result<Vec<InstantSeries>>;

    /// Runs a statement. `parameters` is an object with the values of `$name`.
    async fn rows(&self, tenant: &TenantId, statement: &str, parameters: Value) -> Result<Rows>;

    /// Returns the incidents of a window.
    async fn changes(&self, tenant: &TenantId, window: Window) -> Result<Changes>;

    /// Returns the id of the first trace that a search finds.
    async fn first_trace(
        &self,
        tenant: &TenantId,
        query: &str,
        window: Window,
    ) -> Result<Option<String>>;
}

/// Returns the error for an evaluation with more than `limit` results.
pub fn too_many(limit: usize) -> Error {
    Error::invalid(format!(
        "there are more than {limit} results: group by fewer values, or raise the group's limit"
    ))
}

/// The samples of one evaluation of a recording rule.
#[derive(Debug, Clone, PartialEq)]
pub struct Samples {
    /// The name of the metric.
    pub name: String,
    /// The time of all samples, in Unix seconds.
    pub time: u32,
    /// The series with their values. None says that a series has ended.
    pub series: Vec<(Labels, Option<f64>)>,
}

/// Sends samples to a Prometheus.
#[async_trait]
pub trait Recorder: Send + Sync + 'static {
    /// Queues the samples. Errors: `Invalid` if there is nobody to send them to; `Unavailable`.
    async fn record(&self, tenant: &TenantId, samples: Samples) -> Result<()>;
}
