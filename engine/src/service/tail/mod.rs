//! Tails: the matches of a TraceQL search as they arrive.
//!
//! | file | owns |
//! |---|---|
//! | `columns` | the columns of a tail, fixed when it begins |
//! | `deliveries` | the spans that were sent already, up to a limit |
//!
//! A tail works in passes. Each pass takes the traces that got spans since the last one
//! ([`Watch`]), with all their spans, because a new span can complete a match with older ones. It
//! runs the search over these traces alone, as a SQL statement, and returns the rows that were not
//! sent before. So the cost of a pass depends on what changed. A pass looks at 65,536 new spans at
//! most; a tail that is behind continues with the next pass at once. This module does not know
//! Flight, and the caller decides when to run a pass. The live spans may be those of other
//! processes.
//!
//! Invariant TA-1: a span is sent in only one pass, once for each spanset that contains it in this
//! pass. The exception is a trace that was forgotten (see `deliveries`) and got spans again.

mod columns;
mod deliveries;
#[cfg(test)]
mod tests;

use std::{collections::HashSet, sync::Arc};

use arrow::{
    array::{AsArray, BooleanArray, Int64Array, StringArray},
    compute::{concat_batches, filter_record_batch},
    datatypes::{Int32Type, Schema, SchemaRef, TimestampNanosecondType},
    record_batch::RecordBatch,
};
use datafusion::execution::runtime_env::RuntimeEnv;
use futures::{TryStreamExt, future::BoxFuture};
use skein_base::{
    error::{Error, Result},
    memory::{Reservation, batch_bytes},
    tenant::TenantId,
    time::Window,
};
use skein_eval::needs::FieldLevel;
use skein_query::history::{Language, QueryLog};
use skein_source::{live::RemoteLive, set::SourceSet};
use skein_traceql::{Pipeline, QueryBody};

use self::deliveries::{Sent, SpanKey};
use super::engine::{ChangedTraces, Engine, Watch};
use crate::sql::{
    SqlLimits,
    arrays::only_used,
    block_choice::lacking,
    columns::{SqlColumn, add_columns, span_columns},
    session::{SessionParts, SqlStatement},
    table::SqlTable,
};

/// The parameters of a tail.
#[derive(Debug, Clone)]
pub struct TailRequest {
    /// A TraceQL search.
    pub query: String,
    /// The names of the columns. None selects the fixed columns of `spans`, `resource.service.name`
    /// and `spanset`.
    pub columns: Option<Vec<String>>,
    /// If set, the tail first returns the matches among existing traces that overlap this window.
    pub window: Option<Window>,
}

impl TailRequest {
    /// Returns true if a column is an attribute. The types of attributes are only known from the
    /// data.
    pub fn names_attributes(&self) -> bool {
        self.columns.iter().flatten().any(|name| name.contains('.'))
    }
}

/// The live spans of other processes.
#[derive(Debug)]
pub struct LiveElsewhere {
    /// Reads the live spans.
    pub live: Arc<dyn RemoteLive>,
    /// The attribute columns of the live spans, if the request [names
    /// some](TailRequest::names_attributes).
    pub columns: Vec<SqlColumn>,
}

/// The state of a tail between two passes.
#[derive(Debug)]
pub struct Tail {
    watch: Watch,
    query: String,
    pipeline: Pipeline,
    /// The columns that are sent, then those that are only needed to identify spans.
    columns: Vec<SqlColumn>,
    schema: SchemaRef,
    keys: KeyColumns,
    sent: Sent,
    /// The memory of `sent`.
    memory: Reservation,
    runtime: Arc<RuntimeEnv>,
    partitions: usize,
    log: Arc<QueryLog>,
}

/// The result of one pass.
#[derive(Debug, Default)]
pub struct TailPass {
    /// The new rows. None if there are none. They carry their memory reservation.
    pub rows: Option<RecordBatch>,
    /// The number of spans that were searched. 0 if no trace had changed.
    pub spans: u64,
    /// True if more changed traces were waiting when the pass began.
    pub is_behind: bool,
}

impl Tail {
    /// Starts a tail over the blocks of `engine` and its live spans or those `elsewhere`. See
    /// [`SqlService::tail`](super::SqlService::tail).
    pub fn open<'a>(
        engine: &'a Engine,
        tenant: &'a TenantId,
        request: TailRequest,
        elsewhere: Option<LiveElsewhere>,
    ) -> BoxFuture<'a, Result<Self>> {
        Box::pin(async move {
            let running = engine.query_log().begin(tenant, Language::Traceql, &request.query);
            let tail = Self::opened(engine, tenant, request, elsewhere).await;
            match &tail {
                Ok(_) => running.forget(),
                Err(error) => running.end(Some(error)),
            }
            tail
        })
    }

    async fn opened(
        engine: &Engine,
        tenant: &TenantId,
        request: TailRequest,
        elsewhere: Option<LiveElsewhere>,
    ) -> Result<Self> {
        let names_attributes = request.names_attributes();
        let TailRequest { query, columns, window } = request;
        let QueryBody::Search(pipeline) = skein_traceql::parse(&query)?.body else {
            return Err(Error::invalid(
                "a tail requires a search query: for a metrics query, poll traceql_metrics()",
            ));
        };
        let mut known = span_columns(&[]);
        let live = elsewhere.map(|LiveElsewhere { live, columns }| {
            add_columns(&mut known, columns);
            live
        });
        if names_attributes {
            let wanted = lacking(&columns::named(columns.as_deref(), known.clone())?, &known);
            let wanted: Vec<_> =
                wanted.into_iter().filter(|it| it.attribute_level().is_some()).collect();
            let mut found = engine.newest_attributes(tenant, &wanted).await?;
            found.retain(|column| column.attribute_level() == Some(FieldLevel::Span));
            add_columns(&mut known, found);
        }
        let mut columns = columns::named(columns.as_deref(), known)?;
        let schema =
            Arc::new(Schema::new(columns.iter().map(SqlColumn::field).collect::<Vec<_>>()));
        let keys = KeyColumns::among(&mut columns)?;
        let memory = engine.reservation("tail deduplication state");
        let watch = match live {
            Some(live) => engine.watch_elsewhere(tenant, window, live).await?,
            None => engine.watch(tenant, window).await?,
        };
        let (runtime, log) =
            (engine.pools().new_runtime_for(Some(tenant)), engine.query_log().clone());
        let partitions = engine.partitions();
        Ok(Self {
            watch,
            query,
            pipeline,
            columns,
            schema,
            keys,
            sent: Sent::default(),
            memory,
            runtime,
            partitions,
            log,
        })
    }

    /// Returns the schema of the tail's rows.
    pub fn schema(&self) -> SchemaRef {
        self.schema.clone()
    }

    /// Returns the tenant whose spans are followed.
    pub fn tenant(&self) -> &TenantId {
        self.watch.tenant()
    }

    /// Returns true if there may be new matches. If not, a pass is not needed. Cost: compares a few
    /// numbers.
    pub fn is_behind(&mut self) -> bool {
        self.watch.is_behind()
    }

    /// Searches the traces that got new spans, up to 65,536 new spans, within `limits`. Errors:
    /// `Exhausted`, `Unavailable` if the tail is so far behind that spans would be missed, and
    /// those of the sources.
    pub fn pass(mut self, limits: SqlLimits) -> BoxFuture<'static, Result<(Self, TailPass)>> {
        Box::pin(async move {
            let Some(ChangedTraces { sources, ids, window, has_more }) =
                self.watch.changed().await?
            else {
                return Ok((self, TailPass::default()));
            };
            let statement = self.statement(sources, window)?.within(limits);
            let found = statement.run(None).await?;
            let (mut rows, mut delivered, held) = (Vec::new(), Vec::new(), self.memory.another());
            let mut batches = found.batches;
            while let Some(batch) = batches.try_next().await? {
                let fresh = self.fresh(&batch, &mut delivered)?;
                held.grow(batch_bytes(&fresh, true))?;
                rows.push(fresh);
            }
            drop(batches);
            self.remember(&ids, delivered)?;
            let spans = found.cost.stats().await?.spans;
            let rows = concat_batches(&self.schema, &rows)?;
            let rows = if rows.num_rows() > 0 { Some(held.attach(compact(&rows)?)?) } else { None };
            Ok((self, TailPass { rows, spans, is_behind: has_more }))
        })
    }

    /// Returns the search over `sources` as a SQL statement.
    fn statement(&self, sources: SourceSet, window: Option<Window>) -> Result<SqlStatement> {
        let sources = Arc::new(sources);
        let table = SqlTable::new(sources.clone(), FieldLevel::Span, self.columns.clone())
            .found_by(self.pipeline.clone())
            .within(window);
        let (runtime, partitions, log) = (self.runtime.clone(), self.partitions, self.log.clone());
        let parts = SessionParts {
            sources,
            premises: Arc::default(),
            runtime,
            partitions,
            distribution: None,
            log,
        };
        SqlStatement::of_search(self.watch.tenant(), parts, &self.query, table)
    }

    /// Returns the rows of `batch` whose spans were not sent by an earlier pass, with the tail's
    /// columns. Adds the keys of these spans to `delivered`.
    fn fresh(&self, batch: &RecordBatch, delivered: &mut Vec<SpanKey>) -> Result<RecordBatch> {
        let keys = self.keys.of(batch)?;
        let is_new: BooleanArray = keys.iter().map(|key| Some(!self.sent.has(key))).collect();
        delivered.extend(
            keys.into_iter().zip(is_new.values()).filter(|(_, is_new)| *is_new).map(|(key, _)| key),
        );
        let wanted = batch.project(&(0..self.schema.fields().len()).collect::<Vec<_>>())?;
        Ok(filter_record_batch(&wanted, &is_new)?.with_schema(self.schema.clone())?)
    }

    fn remember(&mut self, changed: &HashSet<u128>, delivered: Vec<SpanKey>) -> Result<()> {
        self.sent.note(changed, delivered);
        self.memory.settle(self.sent.bytes())
    }
}

/// Removes unused dictionary values. Dictionaries of live spans have the values of everything that
/// is live, and the client would receive them with each batch.
fn compact(batch: &RecordBatch) -> Result<RecordBatch> {
    let columns = batch.columns().iter().map(only_used).collect::<Result<_>>()?;
    Ok(RecordBatch::try_new(batch.schema(), columns)?)
}

/// The positions of the columns that identify spans.
#[derive(Debug)]
struct KeyColumns {
    trace_id: usize,
    span_id: usize,
    start_time: usize,
    duration: usize,
}

impl KeyColumns {
    /// Finds the columns in `columns` and adds missing ones. Errors: `Internal`.
    fn among(columns: &mut Vec<SqlColumn>) -> Result<Self> {
        let fixed = span_columns(&[]);
        let mut place = |name: &str| {
            if let Some(at) = columns.iter().position(|column| column.name == name) {
                return Ok(at);
            }
            let missing = fixed
                .iter()
                .find(|column| column.name == name)
                .ok_or_else(|| Error::internal(format!("missing column {name}")))?;
            columns.push(missing.clone());
            Ok::<_, Error>(columns.len() - 1)
        };
        Ok(Self {
            trace_id: place("trace_id")?,
            span_id: place("span_id")?,
            start_time: place("start_time")?,
            duration: place("duration_nanos")?,
        })
    }

    /// Returns the keys of the spans of `batch`. Errors: `Internal` if a column has an unexpected
    /// type.
    fn of(&self, batch: &RecordBatch) -> Result<Vec<SpanKey>> {
        let trace_ids =
            batch.column(self.trace_id).as_dictionary_opt::<Int32Type>().ok_or_else(other_type)?;
        let traces: &StringArray = trace_ids.values().as_string_opt().ok_or_else(other_type)?;
        let traces = traces
            .iter()
            .map(|id| u128::from_str_radix(id.unwrap_or_default(), 16))
            .collect::<Result<Vec<u128>, _>>()
            .map_err(|_| other_type())?;
        let spans: &StringArray =
            batch.column(self.span_id).as_string_opt().ok_or_else(other_type)?;
        let starts = batch
            .column(self.start_time)
            .as_primitive_opt::<TimestampNanosecondType>()
            .ok_or_else(other_type)?;
        let durations: &Int64Array =
            batch.column(self.duration).as_primitive_opt().ok_or_else(other_type)?;
        let key = |row: usize| {
            let span_id = u64::from_str_radix(spans.value(row), 16).map_err(|_| other_type())?;
            Ok(SpanKey::new(
                traces[trace_ids.keys().value(row) as usize],
                span_id,
                starts.value(row),
                durations.value(row),
            ))
        };
        (0..batch.num_rows()).map(key).collect()
    }
}

fn other_type() -> Error {
    Error::internal("a span key column has an unexpected type")
}
