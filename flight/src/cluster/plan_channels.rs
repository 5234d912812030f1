//! The connections on which datafusion-distributed sends plans to workers and receives their batches.

use std::sync::Arc;

use async_trait::async_trait;
use datafusion::{
    arrow::record_batch::RecordBatch,
    common::{DataFusionError, Result as DataFusionResult},
    execution::TaskContext,
    physical_plan::metrics::{ExecutionPlanMetricsSet, MetricsSet},
};
use datafusion_distributed::{
    ChannelResolver, CoordinatorToWorkerMsg, ExecuteTaskRequest, GetWorkerInfoRequest,
    GetWorkerInfoResponse, SetPlanRequest, TaskMetrics, WorkerChannel, WorkerToCoordinatorMsg,
    grpc::{BoxCloneSyncChannel, create_worker_client},
};
use futures::{
    FutureExt, StreamExt, TryStreamExt,
    future::BoxFuture,
    stream::{self, BoxStream},
};
use skein_base::error::ErrorKind;
use skein_wire::peers::{Peers, Work, worker_name};
use tonic::codegen::http::HeaderMap;
use url::Url;

use crate::cluster::{peer_errors::from_peer, threads::with_rule_header};

/// Gives datafusion-distributed the connections of these peers.
#[derive(Debug, Clone)]
pub(super) struct PlanChannels(pub(super) Peers);

#[async_trait]
impl ChannelResolver for PlanChannels {
    async fn get_worker_client_for_url(
        &self,
        url: &Url,
    ) -> DataFusionResult<Box<dyn WorkerChannel>> {
        let inner = create_worker_client(BoxCloneSyncChannel::new(self.0.channel(url)?));
        Ok(Box::new(NamedChannel { inner, worker: worker_name(url), peers: self.0.clone() }))
    }
}

/// A connection whose errors contain the name of the worker and keep their kind.
struct NamedChannel {
    inner: Box<dyn WorkerChannel>,
    worker: Arc<str>,
    peers: Peers,
}

impl NamedChannel {
    /// Returns a function that names the worker in an error. If another worker may not have it, the next
    /// queries do without the worker.
    fn failed(&self) -> impl Fn(DataFusionError) -> DataFusionError + Send + use<> {
        let (worker, peers) = (self.worker.clone(), self.peers.clone());
        move |error| {
            let error = from_peer(&worker, &error);
            if matches!(error.kind(), ErrorKind::Unavailable | ErrorKind::NotFound) {
                peers.suspect(&worker, Work::Reads);
            }
            error.into()
        }
    }

    /// Waits until the worker is known to be dead, and returns the error for it.
    fn death(&self) -> BoxFuture<'static, DataFusionError> {
        let (worker, peers) = (self.worker.clone(), self.peers.clone());
        async move { peers.loss_of(&worker).await.into() }.boxed()
    }

    /// Names the worker in the errors of an answer, and ends the answer with an error if the worker
    /// dies.
    fn name_errors<T>(
        &self,
        stream: BoxStream<'static, DataFusionResult<T>>,
    ) -> BoxStream<'static, DataFusionResult<T>>
    where
        T: Send + 'static,
    {
        let stream = stream.map_err(self.failed()).boxed();
        stream::unfold(Some((stream, self.death())), |answer| async move {
            let (mut stream, mut death) = answer?;
            tokio::select! {
                biased;
                item = stream.next() => Some((item?, Some((stream, death)))),
                error = &mut death => Some((Err(error), None)),
            }
        })
        .boxed()
    }

    /// Waits for the beginning of an answer, unless the worker dies.
    async fn unless_dead<T>(
        death: BoxFuture<'static, DataFusionError>,
        answer: impl Future<Output = DataFusionResult<T>>,
    ) -> DataFusionResult<T> {
        tokio::select! {
            biased;
            answer = answer => answer,
            error = death => Err(error),
        }
    }
}

type ControlChannel = BoxStream<'static, DataFusionResult<WorkerToCoordinatorMsg>>;

/// Ends a task's control channel quietly at its first error.
///
/// datafusion-distributed reports such an error only after the last row, where it would fail a complete
/// result. A failure that costs rows also shows in the streams of `execute_task`.
fn until_failure(answers: DataFusionResult<ControlChannel>) -> ControlChannel {
    stream::unfold(Some(stream::iter([answers]).try_flatten().boxed()), next_answer).boxed()
}

async fn next_answer(
    answers: Option<ControlChannel>,
) -> Option<(DataFusionResult<WorkerToCoordinatorMsg>, Option<ControlChannel>)> {
    let mut answers = answers?;
    match answers.next().await? {
        Ok(answer) => Some((Ok(answer), Some(answers))),
        Err(error) => {
            tracing::debug!(%error, "lost the control channel of a task");
            // `EXPLAIN ANALYZE` waits for the metrics of each task. Empty ones make it fail at once.
            let empty =
                TaskMetrics { pre_order_plan_metrics: Vec::new(), task_metrics: MetricsSet::new() };
            Some((Ok(WorkerToCoordinatorMsg::TaskMetrics(empty)), None))
        }
    }
}

#[async_trait]
impl WorkerChannel for NamedChannel {
    async fn coordinator_channel(
        &mut self,
        headers: HeaderMap,
        set_plan_request: SetPlanRequest,
        messages: BoxStream<'static, CoordinatorToWorkerMsg>,
        metrics: ExecutionPlanMetricsSet,
        context: &Arc<TaskContext>,
    ) -> DataFusionResult<ControlChannel> {
        let (death, headers) = (self.death(), with_rule_header(headers));
        let answers =
            self.inner.coordinator_channel(headers, set_plan_request, messages, metrics, context);
        let answers = Self::unless_dead(death, answers).await;
        let answers = answers.map(|answers| self.name_errors(answers)).map_err(self.failed());
        Ok(until_failure(answers))
    }

    async fn execute_task(
        &mut self,
        headers: HeaderMap,
        request: ExecuteTaskRequest,
        metrics: ExecutionPlanMetricsSet,
        context: &Arc<TaskContext>,
    ) -> DataFusionResult<Vec<BoxStream<'static, DataFusionResult<RecordBatch>>>> {
        let (death, headers) = (self.death(), with_rule_header(headers));
        let partitions = self.inner.execute_task(headers, request, metrics, context);
        let partitions = Self::unless_dead(death, partitions).await;
        let partitions = partitions.map_err(self.failed())?;
        Ok(partitions.into_iter().map(|partition| self.name_errors(partition)).collect())
    }

    async fn get_worker_info(
        &mut self,
        request: GetWorkerInfoRequest,
    ) -> DataFusionResult<GetWorkerInfoResponse> {
        self.inner.get_worker_info(request).await.map_err(self.failed())
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[tokio::test]
    async fn a_lost_control_channel_does_not_fail_the_query() {
        let lost = || DataFusionError::Execution("connection reset".into());
        let broken = stream::iter([Ok(WorkerToCoordinatorMsg::LoadInfoEos), Err(lost())]);
        for (channel, count) in [(Ok(broken.chain(stream::pending()).boxed()), 2), (Err(lost()), 1)]
        {
            let answers: Vec<_> = until_failure(channel).try_collect().await.unwrap();
            assert_eq!(answers.len(), count);
            assert!(matches!(answers.last(), Some(WorkerToCoordinatorMsg::TaskMetrics(_))));
        }
    }
}
