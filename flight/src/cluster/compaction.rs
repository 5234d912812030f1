//! Hands out merges over gRPC. A merge makes one block of several. The messages are those of
//! Tempo's backend scheduler and its workers.
//!
//! [`server`] hands out merges to workers in other processes. These workers use [`SchedulerClient`]
//! as their queue. Any number of processes may run a scheduler. All but one stand by and refuse
//! requests, so the client asks one after another.

use std::{sync::Arc, time::Duration};

use async_trait::async_trait;
use skein_base::{
    error::{Error, ErrorKind, Result},
    tenant::TenantId,
};
use skein_compact::cluster::{Merge, MergeQueue, Progress};
use skein_proto::tempo::{
    CompactionDetail, JobDetail, JobStatus, JobType, NextJobRequest, NextJobResponse,
    UpdateJobStatusRequest, UpdateJobStatusResponse,
    backend_scheduler_client::BackendSchedulerClient,
    backend_scheduler_server::{BackendScheduler, BackendSchedulerServer},
};
use skein_spans::BlockId;
use skein_wire::{
    peers::{Peers, worker_url},
    status::{from_status, to_status},
};
use tokio::sync::Mutex;
use tonic::{Code, Request, Response, Status, transport::Channel};

/// The longest time that a worker waits for one scheduler. A scheduler answers after two requests
/// to the store.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(60);

/// Returns the service that hands out the merges of `queue`, see
/// [`ClusterScheduler::queue`](skein_compact::cluster::ClusterScheduler::queue).
pub fn server(queue: Arc<dyn MergeQueue>) -> BackendSchedulerServer<SchedulerService> {
    BackendSchedulerServer::new(SchedulerService { queue })
}

/// Answers workers that ask for a merge or report the state of one.
pub struct SchedulerService {
    queue: Arc<dyn MergeQueue>,
}

#[async_trait]
impl BackendScheduler for SchedulerService {
    async fn next(
        &self,
        request: Request<NextJobRequest>,
    ) -> Result<Response<NextJobResponse>, Status> {
        let merge = self.queue.next(&request.into_inner().worker_id).await;
        match merge.map_err(|error| to_status(&error))? {
            Some(merge) => Ok(Response::new(to_response(merge))),
            None => Err(to_status(&Error::not_found("there is nothing to merge"))),
        }
    }

    async fn update_job(
        &self,
        request: Request<UpdateJobStatusRequest>,
    ) -> Result<Response<UpdateJobStatusResponse>, Status> {
        let update = async {
            let (output, progress) = from_update(request.into_inner())?;
            self.queue.update(output, progress).await
        };
        let success = update.await.map_err(|error| to_status(&error))?;
        Ok(Response::new(UpdateJobStatusResponse { success }))
    }
}

fn to_response(merge: Merge) -> NextJobResponse {
    let texts = |ids: &[BlockId]| ids.iter().map(BlockId::to_string).collect();
    let compaction = CompactionDetail {
        input: texts(&merge.inputs),
        output: texts(&[merge.output]),
        replaces: texts(&merge.replaces),
    };
    NextJobResponse {
        job_id: merge.output.to_string(),
        r#type: JobType::Compaction.into(),
        detail: Some(JobDetail {
            tenant: merge.tenant.to_string(),
            compaction: Some(compaction),
            retention: None,
        }),
    }
}

/// Reads an answer. Errors: `Data` if it is no merge.
fn from_response(response: NextJobResponse) -> Result<Merge> {
    let read = || {
        let detail = response.detail.unwrap_or_default();
        let compaction = detail.compaction.unwrap_or_default();
        let ids = |texts: &[String]| -> Result<Vec<BlockId>> {
            texts.iter().map(|id| BlockId::parse(id)).collect()
        };
        let merge = Merge {
            tenant: TenantId::parse(&detail.tenant)?,
            output: BlockId::parse(&response.job_id)?,
            inputs: ids(&compaction.input)?,
            replaces: ids(&compaction.replaces)?,
        };
        // A scheduler that does not know `replaces` leaves it empty. Then the merged block would
        // not replace its inputs, and their spans would count twice.
        let replaces_all = merge.inputs.iter().all(|input| merge.replaces.contains(input));
        if replaces_all && !merge.inputs.is_empty() {
            Ok(merge)
        } else {
            Err(Error::data("blocks are missing"))
        }
    };
    read().map_err(|error: Error| {
        Error::data("the answer of the scheduler is no merge").with_source(error)
    })
}

fn to_update(output: BlockId, progress: Progress) -> UpdateJobStatusRequest {
    let (status, error) = match progress {
        Progress::Running => (JobStatus::Running, String::new()),
        Progress::Succeeded => (JobStatus::Succeeded, String::new()),
        Progress::Failed(error) => (JobStatus::Failed, error),
    };
    let job_id = output.to_string();
    UpdateJobStatusRequest { job_id, status: status.into(), error, compaction: None }
}

/// Reads the state of a merge that a worker reports. Errors: `Invalid`.
fn from_update(request: UpdateJobStatusRequest) -> Result<(BlockId, Progress)> {
    let progress = match JobStatus::try_from(request.status) {
        Ok(JobStatus::Running) => Progress::Running,
        Ok(JobStatus::Succeeded) => Progress::Succeeded,
        Ok(JobStatus::Failed) => Progress::Failed(request.error),
        Ok(JobStatus::Unspecified) | Err(_) => {
            return Err(Error::invalid(format!("job status {} is unknown", request.status)));
        }
    };
    Ok((BlockId::parse(&request.job_id)?, progress))
}

/// The queue of merges for a worker. It asks the schedulers of the cluster.
pub struct SchedulerClient {
    urls: Box<dyn Fn() -> Vec<Arc<str>> + Send + Sync>,
    peers: Peers,
    /// The scheduler that answered last. It is asked first.
    last: Mutex<Option<Arc<str>>>,
}

impl SchedulerClient {
    /// Makes a client that uses the connections of `peers`. `urls` returns the addresses of all
    /// processes that may schedule (`http://host:port`), and is called for every request.
    pub fn new(peers: Peers, urls: impl Fn() -> Vec<Arc<str>> + Send + Sync + 'static) -> Self {
        Self { urls: Box::new(urls), peers, last: Mutex::default() }
    }

    /// Asks one scheduler after another, as long as their errors are `Unavailable`. Errors: the
    /// error of the last scheduler that was asked.
    async fn ask<T, F: Future<Output = Result<Response<T>, Status>>>(
        &self,
        ask: impl Fn(BackendSchedulerClient<Channel>) -> F,
    ) -> Result<T> {
        let (last, mut urls) = (self.last.lock().await.clone(), (self.urls)());
        urls.sort_by_key(|url| Some(url) != last.as_ref());
        let mut refusal = Error::unavailable("no process of the cluster schedules merges");
        for url in urls {
            let client = BackendSchedulerClient::new(self.peers.channel(&worker_url(&url)?)?);
            let error = match tokio::time::timeout(ANSWER_TIMEOUT, ask(client)).await {
                Ok(Ok(answer)) => {
                    *self.last.lock().await = Some(url);
                    return Ok(answer.into_inner());
                }
                Ok(Err(status)) => scheduler_error(&status),
                Err(_) => Error::unavailable("it does not answer"),
            };
            refusal = error.context(format_args!("scheduler {url}"));
            if refusal.kind() != ErrorKind::Unavailable {
                break;
            }
        }
        Err(refusal)
    }
}

/// Converts the status of a failed call. If the scheduler itself sent the error, the error keeps
/// its kind. Otherwise the connection has failed, and the kind is `Unavailable`.
fn scheduler_error(status: &Status) -> Error {
    let is_sent = !status.details().is_empty() || status.code() == Code::NotFound;
    if is_sent { from_status(status) } else { Error::unavailable(status.message()) }
}

#[async_trait]
impl MergeQueue for SchedulerClient {
    async fn next(&self, worker: &str) -> Result<Option<Merge>> {
        let request = NextJobRequest { worker_id: worker.to_owned() };
        let ask = |mut client: BackendSchedulerClient<_>| {
            let request = request.clone();
            async move { client.next(request).await }
        };
        match self.ask(ask).await {
            Ok(response) => from_response(response).map(Some),
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
            Err(error) => Err(error),
        }
    }

    async fn update(&self, output: BlockId, progress: Progress) -> Result<bool> {
        let request = to_update(output, progress);
        let ask = |mut client: BackendSchedulerClient<_>| {
            let request = request.clone();
            async move { client.update_job(request).await }
        };
        Ok(self.ask(ask).await?.success)
    }
}

#[cfg(test)]
mod tests;
