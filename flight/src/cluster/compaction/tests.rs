//! Tests merges by workers of other processes.

#![allow(clippy::unwrap_used)]

use object_store::{ObjectStore, memory::InMemory};
use prometheus::Registry;
use skein_base::clock::{Clock, SystemClock};
use skein_blocks::native::{put::put_block, writer::write_block};
use skein_catalog::{Catalog, CatalogMetrics, meta::write_meta, poll::Poller};
use skein_compact::{
    BlockMerger, CompactionMetrics, CompactionSettings, TenantCompaction,
    cluster::{
        ClusterScheduler, LogsOnDisk, SchedulerMetrics, SchedulerParts, Worker, WorkerMetrics,
    },
};
use skein_spans::{
    builder::{SpanBuilder, SpanFields},
    gather::OrderedSpans,
    schema::ColumnPolicy,
};
use skein_store::StorageSettings;
use tokio::{net::TcpListener, sync::watch};
use tonic::transport::{Server, server::TcpIncoming};

use super::*;

/// A fake queue. It answers every request with `next`, and records the reports of workers.
struct Queue {
    next: Box<dyn Fn() -> Result<Option<Merge>> + Send + Sync>,
    news: std::sync::Mutex<Vec<(BlockId, Progress)>>,
}

#[async_trait]
impl MergeQueue for Queue {
    async fn next(&self, worker: &str) -> Result<Option<Merge>> {
        assert_eq!(worker, "worker-0");
        (self.next)()
    }

    async fn update(&self, output: BlockId, progress: Progress) -> Result<bool> {
        (self.next)()?;
        self.news.lock().unwrap().push((output, progress));
        Ok(self.news.lock().unwrap().len() == 1)
    }
}

async fn serve(
    next: impl Fn() -> Result<Option<Merge>> + Send + Sync + 'static,
) -> (Arc<Queue>, Arc<str>) {
    let queue = Arc::new(Queue { next: Box::new(next), news: Default::default() });
    (queue.clone(), serve_queue(queue).await)
}

async fn serve_queue(queue: Arc<dyn MergeQueue>) -> Arc<str> {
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

fn merge() -> Merge {
    let ids = |numbers: &[u128]| numbers.iter().copied().map(BlockId::from_u128).collect();
    Merge {
        tenant: TenantId::parse("acme").unwrap(),
        output: BlockId::from_u128(3),
        inputs: ids(&[1, 2]),
        replaces: ids(&[1, 2, 7]),
    }
}

#[tokio::test]
async fn the_process_that_schedules_is_found() {
    let standing_by = || Err(Error::unavailable("another process schedules merges"));
    let (_, first) = serve(standing_by).await;
    let (queue, second) = serve(|| Ok(Some(merge()))).await;
    // This socket refuses connections, and keeps other tests from getting its port.
    let closed = tokio::net::TcpSocket::new_v4().unwrap();
    closed.bind(([127, 0, 0, 1], 0).into()).unwrap();
    let gone: Arc<str> = format!("http://{}", closed.local_addr().unwrap()).into();
    let client = client_of(&[&gone, &first, &second]);
    assert_eq!(client.next("worker-0").await.unwrap(), Some(merge()));
    assert_eq!(client.last.lock().await.as_ref(), Some(&second));

    let news = [Progress::Running, Progress::Succeeded, Progress::Failed("no room".into())];
    for (at, progress) in news.iter().enumerate() {
        let output = BlockId::from_u128(at as u128);
        assert_eq!(client.update(output, progress.clone()).await.unwrap(), at == 0);
        assert_eq!(queue.news.lock().unwrap().last(), Some(&(output, progress.clone())));
    }
    let nobody = client_of(&[&gone, &first]).next("worker-0").await.unwrap_err();
    assert_eq!(nobody.kind(), ErrorKind::Unavailable);
    assert!(nobody.message().contains(&*first), "{nobody}");
}

#[tokio::test]
async fn no_merge_is_no_error_and_an_error_keeps_its_kind() {
    let (_, idle) = serve(|| Ok(None)).await;
    assert_eq!(client_of(&[&idle]).next("worker-0").await.unwrap(), None);
    let (_, full) = serve(|| Err(Error::exhausted("too many workers"))).await;
    let error = client_of(&[&full, &idle]).next("worker-0").await.unwrap_err();
    assert_eq!(error.kind(), ErrorKind::Exhausted);
}

#[test]
fn messages_that_are_no_merge_are_refused() {
    assert_eq!(from_response(to_response(merge())).unwrap(), merge());
    let rewrite = Merge { inputs: merge().inputs[..1].to_vec(), ..merge() };
    assert_eq!(from_response(to_response(rewrite.clone())).unwrap(), rewrite);
    let check = |change: fn(&mut NextJobResponse)| {
        let mut response = to_response(merge());
        change(&mut response);
        assert_eq!(from_response(response).unwrap_err().kind(), ErrorKind::Data);
    };
    check(|response| response.detail = None);
    check(|response| response.job_id = "1".into());
    check(|response| response.detail.as_mut().unwrap().tenant = "a/b".into());
    check(|response| {
        response.detail.as_mut().unwrap().compaction.as_mut().unwrap().replaces.clear();
    });
    let update =
        UpdateJobStatusRequest { job_id: merge().output.to_string(), ..Default::default() };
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
    let objects = write_block(&OrderedSpans::of(set, ColumnPolicy::BLOCK)).unwrap();
    let tenant = TenantId::single();
    let mut meta = put_block(store, &tenant, BlockId::random(), objects).await.unwrap();
    meta.created_unix_nano = now;
    write_meta(store, &meta).await.unwrap();
}

#[tokio::test]
async fn a_worker_of_another_process_merges_blocks() {
    let store: Arc<dyn ObjectStore> = Arc::new(InMemory::new());
    write_traces(&*store, 0..10).await;
    write_traces(&*store, 10..30).await;
    let registry = Registry::new();
    let catalog = Arc::new(Catalog::new(CatalogMetrics::new(&registry).unwrap()));
    let settings = StorageSettings::default();
    let metrics = Arc::new(CompactionMetrics::new(&registry).unwrap());
    let scheduler = ClusterScheduler::new(
        SchedulerParts {
            store: store.clone(),
            catalog: catalog.clone(),
            poller: Arc::new(Poller::new(store.clone(), catalog.clone(), &settings)),
            blocklist_poll: Duration::from_secs(300),
            logs: Arc::new(LogsOnDisk),
            clock: Arc::new(SystemClock),
            settings: CompactionSettings {
                compaction_cycle: Duration::from_millis(1),
                ..CompactionSettings::default()
            },
            tenants: Arc::new(TenantCompaction::default()),
            metrics: metrics.clone(),
        },
        SchedulerMetrics::new(&registry).unwrap(),
    );
    let url = serve_queue(scheduler.queue()).await;
    let worker = Worker::new(
        "worker-0",
        Arc::new(client_of(&[&url])),
        store.clone(),
        Arc::new(BlockMerger::new(store)),
        metrics,
        WorkerMetrics::new(&registry).unwrap(),
    );
    let (stop, stopped) = watch::channel(false);
    let tasks = [tokio::spawn(scheduler.run(stopped.clone())), tokio::spawn(worker.run(stopped))];

    let merged = async {
        loop {
            let blocks = catalog.snapshot(&TenantId::single());
            match blocks.blocklist.live() {
                [merged] if merged.compaction_level == 1 => return merged.clone(),
                _ => tokio::task::yield_now().await,
            }
        }
    };
    let merged = tokio::time::timeout(Duration::from_secs(60), merged).await.unwrap();
    assert_eq!((merged.total_traces, merged.replaces.len()), (30, 2));
    stop.send(true).unwrap();
    for task in tasks {
        tokio::time::timeout(Duration::from_secs(60), task).await.unwrap().unwrap();
    }
}
