//! Arrow Flight and Flight SQL for clients. They send SQL or TraceQL and receive record batches, or
//! write spans as record batches.
//!
//! Every query becomes a SQL statement, whatever its form. So all queries pass the same queue,
//! limits and metrics ([`FlightBackend`]). Batches are sent as fast as the client reads them: at
//! most one batch waits behind the stream, and then the query waits. This module knows nothing of
//! HTTP or of how the queue works.
//!
//! | module | job |
//! |---|---|
//! | `service` | the methods of the protocol |
//! | `questions` | converts descriptors and tickets to statements |
//! | `statements` | `GetFlightInfo` and `DoGet`: plans, runs and cancels statements |
//! | `prepared` | prepared statements |
//! | `put`, [`incoming`] | `DoPut`: writes spans; decodes and checks the client's batches |
//! | `tail` | `DoExchange`: sends the matches of a search as they arrive |
//! | `metadata`, `sql_info` | describe tables, and the capabilities of the server |
//! | `actions`, `session` | `DoAction`; the options of a session |
//! | `auth` | finds the tenant of a call |
//! | `encode`, `columns` | encode batches; choose column types that the client can read |
//! | `ipc` | writes batches as messages of bounded size |
//! | `envelope` | the wire format of tickets and prepared statement handles |
//! | `handles` | stores values between two calls of a client |
//! | [`export`] | a client for measurements |

mod actions;
mod auth;
mod columns;
mod encode;
mod envelope;
pub mod export;
mod handles;
mod ipc;
mod metadata;
mod prepared;
mod put;
mod questions;
mod service;
mod session;
mod sql_info;
mod statements;
mod tail;
#[cfg(test)]
mod tests;

use std::sync::Arc;

use arrow_flight::flight_service_server::FlightServiceServer;
use async_trait::async_trait;
use datafusion::arrow::{datatypes::SchemaRef, record_batch::RecordBatch};
pub use datafusion::common::ParamValues;
use futures::stream::BoxStream;
use prometheus::Registry;
use skein_base::{error::Result, tenant::TenantId, time::Window};
use skein_engine::{
    service::tail::{Tail, TailPass, TailRequest},
    sql::{SqlRows, SqlStatement},
};
use skein_query::writer::SpanWriter;
use skein_wire::incoming::MESSAGE_BYTES_MAX;
use tonic::Status;

pub use self::{auth::tenant_of, service::FlightSql, statements::LaterPart, tail::tail_request};
use self::{
    handles::HandleStore, prepared::BoundParameters, statements::WaitingStatement, tail::Tails,
};
use crate::metrics::TailMetrics;

/// A stream of messages to a client.
pub type Messages<T> = BoxStream<'static, Result<T, Status>>;

/// The functions that this service needs from the process around it. The frontend implements them,
/// in `frontend/src/grpc/flight.rs`. It has a queue for all queries. A query runs only while it has
/// a *slot*.
#[async_trait]
pub trait FlightBackend: Send + Sync + 'static {
    /// Returns the tenant of a call. `header` is the tenant that the call names, or None if it
    /// names none. Errors: `Denied` if a tenant is required but missing; `Invalid`.
    fn tenant(&self, header: Option<&str>) -> Result<TenantId>;

    /// Waits for a slot, then parses, checks and plans a statement. Errors: those of
    /// [`SqlService::prepare`](skein_engine::service::SqlService::prepare), and `Exhausted` if too
    /// many queries wait.
    async fn prepare(&self, tenant: &TenantId, text: &str) -> Result<SqlStatement>;

    /// Waits for a slot, then runs a statement within the limits of the tenant. The slot ends with
    /// the last row. Errors: `Exhausted` if too many queries wait, otherwise those of
    /// [`SqlStatement::run`].
    async fn run(
        &self,
        tenant: &TenantId,
        statement: SqlStatement,
        parameters: Option<ParamValues>,
    ) -> Result<SqlRows>;

    /// Waits for a slot, then starts a tail. Errors: those of
    /// [`SqlService::tail`](skein_engine::service::SqlService::tail), and `Exhausted` if too many
    /// queries wait.
    async fn tail(&self, tenant: &TenantId, request: TailRequest) -> Result<Tail>;

    /// Waits for a slot, then runs one pass of a tail. Errors: those of
    /// [`SqlService::tail_pass`](skein_engine::service::SqlService::tail_pass), and `Exhausted` if
    /// too many queries wait.
    async fn tail_pass(&self, tail: Tail) -> Result<(Tail, TailPass)>;

    /// Says why a TraceQL `query` has no result in `window`, in the JSON of `/api/advice`. Errors:
    /// `Invalid`, and those of the queue.
    async fn advice(&self, tenant: &TenantId, query: &str, window: Window) -> Result<String>;

    /// Writes the live spans of `tenant` as blocks. Errors: `NotFound` for an unknown tenant.
    async fn flush(&self, tenant: TenantId) -> Result<()>;

    /// Returns the writer for spans, which is a receiver of `skein-ingest`. None if this process
    /// accepts no spans.
    fn writer(&self) -> Option<Arc<dyn SpanWriter>>;

    /// Returns the number of queries that can run concurrently.
    fn query_slots(&self) -> usize;

    /// Counts a call of `method` as in progress until the result is dropped or
    /// [ended](Call::ended).
    fn call(&self, method: &'static str) -> Box<dyn Call>;

    /// Returns the current time in nanoseconds since the Unix epoch.
    fn now_unix_nano(&self) -> u64;
}

/// A call in progress. If it is dropped without an end, the client has left.
pub trait Call: Send {
    /// Records the end of the call.
    fn ended(self: Box<Self>, ok: bool);
}

/// The values that are stored between calls. All ports and connections of a process share them.
#[derive(Debug)]
pub struct FlightState {
    waiting: HandleStore<WaitingStatement>,
    prepared: HandleStore<BoundParameters>,
    tails: Arc<Tails>,
}

impl FlightState {
    /// Starts without values. Errors: `Internal` if the registry has the metrics already.
    pub fn new(registry: &Registry) -> Result<Self> {
        Ok(Self {
            waiting: HandleStore::new(statements::WAITING),
            prepared: HandleStore::new(prepared::PREPARED),
            tails: Arc::new(Tails::new(TailMetrics::new(registry)?)),
        })
    }

    /// Starts a tail for a client that does not speak Flight. Returns its columns and its rows. The
    /// tail ends when the rows are dropped. Errors: `Invalid`, `Exhausted`, otherwise those of the
    /// backend.
    pub async fn follow(
        &self,
        backend: Arc<dyn FlightBackend>,
        tenant: &TenantId,
        request: TailRequest,
    ) -> Result<(SchemaRef, BoxStream<'static, Result<RecordBatch>>)> {
        self.tails.open(backend, tenant, request, None).await
    }

    /// Ends all tails, which would never end by themselves, and all that are started later. Called
    /// when the process stops.
    pub fn close(&self) {
        self.tails.close();
    }
}

/// Returns the service in the form that tonic needs.
pub fn server(
    backend: Arc<dyn FlightBackend>,
    state: Arc<FlightState>,
) -> FlightServiceServer<FlightSql> {
    // Outgoing messages have no limit: `ipc` splits batches, but a dictionary cannot be split.
    FlightServiceServer::new(FlightSql::new(backend, state))
        .max_decoding_message_size(MESSAGE_BYTES_MAX)
        .max_encoding_message_size(usize::MAX)
}
