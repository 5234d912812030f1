//! Runs a query again if a worker fails or turns slow, or if its sources change before they are read.
//!
//! Each attempt makes a new plan, from the workers that are usable then. Workers cache the partial
//! results of metrics queries, so a further attempt reads little more than the failed shard.

use std::{sync::Arc, time::Duration};

use datafusion::{arrow::record_batch::RecordBatch, common::ParamValues};
use futures::{
    FutureExt, StreamExt, TryStreamExt,
    future::BoxFuture,
    stream::{self, BoxStream},
};
use skein_base::{
    clock::Stopwatch,
    error::{Error, ErrorKind, Result},
};
use skein_engine::sql::{SqlRows, SqlStatement};
use skein_wire::peers::{Peers, Workers, worker_names};

use crate::metrics::CoordinatorMetrics;

/// The fewest attempts. Live spans grow and become blocks all the time.
const PLANS_MIN: u32 = 3;

/// Further attempts begin until this time has passed, or [`Workers::live_wait`] if that is shorter.
const PLANNING_MAX: Duration = Duration::from_secs(12);

/// The pause before the third plan. The second is made at once, and later pauses grow.
const PLANNING_PAUSE: Duration = Duration::from_millis(100);

tokio::task_local! {
    static BEGAN: Stopwatch;
}

/// Returns the time since the current query began. All its attempts share one deadline.
pub(super) fn query_age() -> Stopwatch {
    BEGAN.try_with(|began| *began).unwrap_or_else(|_| Stopwatch::start())
}

/// Plans a statement over the current sources.
pub(super) type Prepare = Arc<dyn Fn() -> BoxFuture<'static, Result<SqlStatement>> + Send + Sync>;

type Batches = BoxStream<'static, Result<RecordBatch>>;

#[derive(Clone)]
pub(super) struct Retries {
    pub(super) workers: Arc<dyn Workers>,
    pub(super) peers: Peers,
    pub(super) metrics: CoordinatorMetrics,
}

impl Retries {
    /// Errors: those of the last attempt; `NotFound` becomes `Unavailable`.
    pub(super) async fn run<T, F: Future<Output = Result<T>>>(
        &self,
        mut attempt: impl FnMut() -> F,
    ) -> Result<T> {
        let (began, time_max, mut plans) =
            (query_age(), PLANNING_MAX.min(self.workers.live_wait()), 1);
        loop {
            let readers = worker_names(&*self.workers)?;
            let outcome = tokio::select! {
                biased;
                outcome = BEGAN.scope(began, attempt()) => outcome,
                error = self.peers.decline_among(&readers), if plans == 1 => Err(error),
            };
            let error = match outcome {
                Err(error)
                    if matches!(error.kind(), ErrorKind::Unavailable | ErrorKind::NotFound) =>
                {
                    error
                }
                result => return result,
            };
            // An attempt can wait long for a store that is down, and another plan would not help.
            let is_late =
                plans > 1 && !time_max.is_zero() && began.elapsed() >= self.workers.live_wait();
            if is_late || plans >= PLANS_MIN && began.elapsed() >= time_max {
                return Err(Error::unavailable(error.to_string()));
            }
            tracing::debug!(%error, "replanning query");
            self.metrics.planned_again();
            tokio::time::sleep(PLANNING_PAUSE * (plans - 1)).await;
            plans += 1;
        }
    }

    /// Starts `statement`. Until it has returned a row, it is replaced by one of `prepare` if it fails.
    pub(super) async fn start(
        self,
        statement: SqlStatement,
        parameters: Option<ParamValues>,
        prepare: Prepare,
    ) -> Result<SqlRows> {
        let (limits, columns) = (statement.limits(), statement.schema());
        let mut first = Some(statement.started(parameters.clone()));
        let again = move || {
            let (preparing, parameters, columns) = (prepare(), parameters.clone(), columns.clone());
            async move {
                let statement = preparing.await?;
                if statement.schema() != columns {
                    return Err(Error::unavailable("a worker has failed, and the columns of the statement have changed since; retry"));
                }
                statement.within(limits).started(parameters).await
            }.boxed()
        };
        let SqlRows { schema, batches, cost } =
            self.run(|| first.take().unwrap_or_else(&again)).await?;
        let mut first = Some(futures::future::ok(batches).boxed());
        let attempt = move || {
            until_first_row(
                first.take().unwrap_or_else(|| again().map(|rows| Ok(rows?.batches)).boxed()),
            )
        };
        let batches = stream::once(async move { self.run(attempt).await }).try_flatten().boxed();
        Ok(SqlRows { schema, batches, cost })
    }
}

fn until_first_row(
    starting: BoxFuture<'static, Result<Batches>>,
) -> BoxFuture<'static, Result<Batches>> {
    Box::pin(async move {
        let mut batches = starting.await?;
        while let Some(batch) = batches.try_next().await? {
            if batch.num_rows() > 0 {
                return Ok(stream::iter([Ok(batch)]).chain(batches).boxed());
            }
        }
        Ok(stream::empty().boxed())
    })
}
