//! Runs a statement on the query threads and passes its rows to the caller.
//!
//! The caller may be on a thread that serves network connections and must not compute. The
//! statement runs in its own task, one batch ahead of the reader.

use futures::{StreamExt, stream};
use skein_base::{
    clock::Stopwatch,
    error::{Error, Result},
    stop::{Stop, StopOnDrop},
};
use tokio::{
    runtime::Handle,
    sync::{mpsc, oneshot},
    task::JoinSet,
    time::timeout,
};

use super::{
    limits::SqlLimits,
    session::{SqlCost, SqlRows},
};

/// The number of batches that may wait for the reader.
const BATCHES_AHEAD: usize = 1;

/// The time limit of a statement.
struct Time {
    limits: SqlLimits,
    watch: Stopwatch,
}

impl Time {
    /// Waits for `work` until the time limit. Errors: `Exhausted`.
    async fn bound<T>(&self, work: impl Future<Output = T>) -> Result<T> {
        if self.limits.duration.is_zero() {
            return Ok(work.await);
        }
        let left = self.limits.duration.saturating_sub(self.watch.elapsed());
        timeout(left, work).await.map_err(|_| self.limits.out_of_time())
    }
}

/// A statement that runs in its own task. Dropping it ends the task.
struct Running {
    batches: mpsc::Receiver<Result<arrow::record_batch::RecordBatch>>,
    task: JoinSet<()>,
    time: Time,
    _waiting: StopOnDrop,
}

/// Runs the future `rows` on `threads`, and then the statement that this future has started. At
/// most [`BATCHES_AHEAD`] batches wait for the reader; then the work pauses. The work ends if the
/// rows are dropped, the time is over, or `evicted` returns an error. Errors: those of `rows`,
/// `Exhausted`, and `Internal` if the work panicked.
pub(super) async fn run_on(
    threads: &Handle,
    limits: SqlLimits,
    evicted: impl Future<Output = Error> + Send + 'static,
    rows: impl Future<Output = Result<SqlRows>> + Send + 'static,
) -> Result<SqlRows> {
    let time = Time { limits, watch: Stopwatch::start() };
    let stop = Stop::default();
    let waiting = stop.on_drop();
    let (head, heard) = oneshot::channel();
    let (batches, taken) = mpsc::channel(BATCHES_AHEAD);
    let mut task = JoinSet::new();
    task.spawn_on(stop.scope(hand_on(rows, evicted, head, batches)), threads);
    match time.bound(heard).await? {
        Ok(Ok((schema, cost))) => {
            let running = Running { batches: taken, task, time, _waiting: waiting };
            let batches =
                stream::unfold(Some(running), |running| async move { next(running?).await })
                    .boxed();
            Ok(SqlRows { schema, batches, cost })
        }
        Ok(Err(error)) => Err(error),
        Err(_) => Err(panicked(&mut task)
            .await
            .unwrap_or_else(|| Error::internal("the statement's task ended unexpectedly"))),
    }
}

type Head = (arrow::datatypes::SchemaRef, SqlCost);

async fn hand_on(
    rows: impl Future<Output = Result<SqlRows>>,
    evicted: impl Future<Output = Error>,
    head: oneshot::Sender<Result<Head>>,
    taker: mpsc::Sender<Result<arrow::record_batch::RecordBatch>>,
) {
    let SqlRows { schema, mut batches, cost } = match rows.await {
        Ok(rows) => rows,
        Err(error) => {
            // If the client has left, nobody receives the error.
            let _ = head.send(Err(error));
            return;
        }
    };
    if head.send(Ok((schema, cost.clone()))).is_err() {
        return;
    }
    let taker = &taker;
    let passing = async move {
        while let Some(batch) = batches.next().await {
            if taker.send(Ok(batch?)).await.is_err() {
                break;
            }
        }
        Ok(())
    };
    let ended = tokio::select! {
        biased;
        error = evicted => {
            cost.drop_plan();
            Err(error)
        }
        ended = passing => ended,
    };
    // The memory of the statement is free by now, however long the reader takes.
    if let Err(error) = ended {
        let _ = taker.send(Err(error)).await;
    }
}

async fn next(
    mut running: Running,
) -> Option<(Result<arrow::record_batch::RecordBatch>, Option<Running>)> {
    let received = match running.time.bound(running.batches.recv()).await {
        Ok(received) => received,
        Err(error) => return Some((Err(error), None)),
    };
    match received {
        Some(Ok(batch)) => Some((Ok(batch), Some(running))),
        Some(Err(error)) => Some((Err(error), None)),
        // This is the normal end, unless the task panicked before its last row.
        None => panicked(&mut running.task).await.map(|error| (Err(error), None)),
    }
}

async fn panicked(task: &mut JoinSet<()>) -> Option<Error> {
    let ended = task.join_next().await?;
    ended.err().map(|error| Error::internal("running a statement").with_source(error))
}
