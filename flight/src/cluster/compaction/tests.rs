//! Tests jobs for workers of other processes.

#![allow(clippy::unwrap_used)]

use object_store::{ObjectStore, memory::InMemory};
use prometheus::Registry;
use skein_base::{
    clock::{Clock, SystemClock},
    tenant::TenantId,
};
use skein_catalog::{Catalog, CatalogMetrics, meta::write_meta, poll::Poller};
use skein_compact::{
    CompactionSettings, Scheduler, SchedulerParts, Worker,
    cluster::{ClusterParts, LogsOnDisk, WorkerMetrics},
    jobs::{Job, Work},
};
use skein_spans::builder::{SpanBuilder, SpanFields};
use skein_store::StorageSettings;
use skein_testkit::world::put_spans;
use tokio::{net::TcpListener, sync::watch};
use tonic::transport::{Server, server::TcpIncoming};

use super::*;

/// A fake queue. It answers every request with `next`, and records the reports of workers.
struct Queue {
    next: Box<dyn Fn() -> Result<Option<Assignment>> + Send + Sync>,
    news: std::sync::Mutex<Vec<(BlockId, Progress)>>,
}

#[async_trait]
impl JobQueue for Queue {
    async fn next(&self, asked: &JobRequest) -> Result<Option<Assignment>> {
        assert_eq!(*asked, request());
        (self.next)()
    }

    async fn update(&self, output: BlockId, progress: Progress) -> Result<bool> {
        (self.next)()?;
        self.news.lock().unwrap().push((output, progress));
        Ok(self.news.lock().unwrap().len() == 1)
    }
}

async fn serve(
    next: impl Fn() -> Result<Option<Assignment>> + Send + Sync + 'static,
) -> (Arc<Queue>, Arc<str>) {
    let queue = Arc::new(Queue { next: Box::new(next), news: Default::default() });
    (queue.clone(), serve_queue(queue).await)
}

async fn serve_queue(queue: Arc<dyn JobQueue>) -> Arc<str> {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let url = format!("http://{}", listener.local_addr().unwrap());
    let served = Server::builder().add_service(server(queue));
    tokio::spawn(served.serve_with_incoming(TcpIncoming::from(listener)));
    url.into()
}

fn client_of(urls: &[&Arc<str>]) -> SchedulerClient {
    let urls: Vec<Arc<str>> = urls.iter().copied().cloned().collect();
    SchedulerClient::new(Peers::default(), move || urls.clone())
}

fn request() -> JobRequest {
    let running = [7, 8].map(BlockId::from_u128).to_vec();
    JobRequest { worker: "worker-0".into(), memory_bytes: 1 << 30, running }
}

fn assignment() -> Assignment {
    Assignment { job: job(), memory_bytes: 5 << 20 }
}

fn job() -> Job {
    let blocks = [1, 2].map(BlockId::from_u128).to_vec();
    let work = Work::Index {
        blocks,
        block_bytes_max: None,
        window_nanos: 7,
        merges_small: true,
        deletions: Vec::new(),
    };
    Job { tenant: TenantId::parse("acme").unwrap(), id: BlockId::from_u128(3), work }
}

#[tokio::test]
async fn the_process_that_schedules_is_found() {
    let standing_by = || Err(Error::unavailable("another process is the compaction scheduler"));
    let (_, first) = serve(standing_by).await;
    let (queue, second) = serve(|| Ok(Some(assignment()))).await;
    // This socket refuses connections, and keeps other tests from getting its port.
    let closed = tokio::net::TcpSocket::new_v4().unwrap();
    closed.bind(([127, 0, 0, 1], 0).into()).unwrap();
    let gone: Arc<str> = format!("http://{}", closed.local_addr().unwrap()).into();
    let client = client_of(&[&gone, &first, &second]);
    assert_eq!(client.next(&request()).await.unwrap(), Some(assignment()));
    assert_eq!(client.last.lock().await.as_ref(), Some(&second));

    let failed = Progress::Failed { reason: "no room".into(), corrupt_segments: vec![job().id] };
    let news = [Progress::Running, Progress::Succeeded, failed];
    for (at, progress) in news.iter().enumerate() {
        let output = BlockId::from_u128(at as u128);
        assert_eq!(client.update(output, progress.clone()).await.unwrap(), at == 0);
        assert_eq!(queue.news.lock().unwrap().last(), Some(&(output, progress.clone())));
    }
    let nobody = client_of(&[&gone, &first]).next(&request()).await.unwrap_err();
    assert_eq!(nobody.kind(), ErrorKind::Unavailable);
    assert!(nobody.message().contains(&*first), "{nobody}");
}

#[tokio::test]
async fn no_job_is_no_error_and_an_error_keeps_its_kind() {
    let (_, idle) = serve(|| Ok(None)).await;
    assert_eq!(client_of(&[&idle]).next(&request()).await.unwrap(), None);
    let (_, full) = serve(|| Err(Error::exhausted("too many workers"))).await;
    let error = client_of(&[&full, &idle]).next(&request()).await.unwrap_err();
    assert_eq!(error.kind(), ErrorKind::Exhausted);
}

#[test]
fn messages_that_are_no_job_are_refused() {
    let response = to_response(assignment()).unwrap();
    assert_eq!(from_response(response.clone()).unwrap(), assignment());
    for detail in [None, Some(JobDetail { tenant: "acme".into(), ..JobDetail::default() })] {
        let error = from_response(NextJobResponse { detail, ..response.clone() }).unwrap_err();
        assert_eq!(error.kind(), ErrorKind::Data);
    }
    let update = UpdateJobStatusRequest { job_id: job().id.to_string(), ..Default::default() };
    assert_eq!(from_update(update).unwrap_err().kind(), ErrorKind::Invalid);
}

/// Writes a block with one trace per number in `traces`. Each trace has one span.
async fn write_traces(store: &dyn ObjectStore, traces: std::ops::Range<u64>) {
    let (mut builder, now) = (SpanBuilder::default(), SystemClock.now_unix_nano());
    let (resource, scope) = (builder.resource(None, b""), builder.scope(None, b""));
    for trace in traces {
        builder.begin_span();
        let fields = SpanFields {
            trace_id: u128::from(trace + 1).to_be_bytes(),
            span_id: [1; 8],
            start_unix_nano: now - 1_000,
            end_unix_nano: now,
            ..SpanFields::default()
        };
        builder.finish_span(resource, scope, &fields);
    }
    let set = builder.snapshot();
    let tenant = TenantId::single();
    let mut meta = put_spans(store, &tenant, BlockId::random(), set).await;
    meta.created_unix_nano = now;
    write_meta(store, &meta).await.unwrap();
}

#[tokio::test]
async fn a_worker_of_another_process_indexes_blocks() {
    let store: Arc<dyn ObjectStore> = Arc::new(InMemory::new());
    write_traces(&*store, 0..10).await;
    write_traces(&*store, 10..30).await;
    let registry = Registry::new();
    let catalog = Arc::new(Catalog::new(CatalogMetrics::new(&registry).unwrap()));
    let poller = Arc::new(Poller::new(store.clone(), catalog.clone(), &StorageSettings::default()));
    let (clock, settings) = (Arc::new(SystemClock), CompactionSettings::default());
    let parts = SchedulerParts::single(store.clone(), catalog.clone(), poller, clock, settings);
    let cluster = ClusterParts {
        logs: Arc::new(LogsOnDisk),
        has_old_members: Arc::new(|| false),
        timer_speedup: 1,
    };
    let parts = SchedulerParts { cluster: Some(cluster), ..parts.unwrap() };
    let (runner, scheduler) = (parts.runner(), Scheduler::new(parts));
    let client = Arc::new(client_of(&[&serve_queue(scheduler.queue()).await]));
    let metrics = WorkerMetrics::new(&registry).unwrap();
    let worker = Worker::new("worker-0", client, runner, metrics);
    let (stop, stopped) = watch::channel(false);
    let tasks = [tokio::spawn(scheduler.run(stopped.clone())), tokio::spawn(worker.run(stopped))];

    let indexed = async {
        loop {
            let view = catalog.snapshot(&TenantId::single());
            if view.manifest.as_ref().is_some_and(|manifest| manifest.totals().traces == 30) {
                return;
            }
            tokio::task::yield_now().await;
        }
    };
    tokio::time::timeout(Duration::from_secs(60), indexed).await.unwrap();
    stop.send(true).unwrap();
    for task in tasks {
        tokio::time::timeout(Duration::from_secs(60), task).await.unwrap().unwrap();
    }
}
