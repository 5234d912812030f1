//! Many tenants share a worker: the order of service, concurrency and reserved memory.

use std::collections::HashMap;

use skein_bucket::slow::{Delay, SlowStore};
use skein_testkit::world::put_spans;

use super::*;

const SMALL: u64 = 4 << 20;
const BUDGET: u64 = 256 << 20;

fn named(name: impl ToString) -> TenantId {
    TenantId::parse(&name.to_string()).unwrap()
}

fn request(running: &[&Assignment]) -> JobRequest {
    let running = running.iter().map(|it| it.job.id).collect();
    JobRequest { worker: "w".into(), memory_bytes: BUDGET, running }
}

fn new_board() -> Board {
    Board::new(SchedulerMetrics::new(&Registry::new()).unwrap())
}

fn offer(board: &mut Board, tenant: impl ToString, bytes: u64) {
    board.offer(&named(tenant), vec![(Work::Rewrite { block: id(1) }, bytes)]);
}

fn finish(board: &mut Board, assignment: &Assignment) {
    board.update(assignment.job.id, Progress::Succeeded, 0).unwrap();
    board.take_ended(&assignment.job.tenant);
}

#[test]
fn a_busy_tenant_and_a_thousand_small_ones_take_turns() {
    let mut board = new_board();
    (0..1_000).for_each(|tenant| offer(&mut board, tenant, SMALL));
    offer(&mut board, "busy", u64::MAX);
    let (mut small, mut small_before_busy) = (Vec::new(), Vec::new());
    while small.len() < 1_000 {
        let assignment = board.assign(&request(&[]), 0).unwrap();
        finish(&mut board, &assignment);
        if assignment.job.tenant == named("busy") {
            small_before_busy.push(small.len());
            offer(&mut board, "busy", u64::MAX);
        } else {
            small.push(assignment.job.tenant);
        }
    }
    assert_eq!(small, (0..1_000).map(named).collect::<Vec<_>>());
    assert_eq!(small_before_busy, [1, 129, 257, 385, 513, 641, 769, 897]);
}

#[test]
fn small_jobs_do_not_pass_a_large_one_that_waits_for_memory() {
    let mut board = new_board();
    for (tenant, bytes) in [("a", SMALL), ("large", u64::MAX), ("b", SMALL), ("c", SMALL)] {
        offer(&mut board, tenant, bytes);
    }
    let first = board.assign(&request(&[]), 0).unwrap();
    assert_eq!(board.assign(&request(&[&first]), 0), None);
    finish(&mut board, &first);
    let large = board.assign(&request(&[]), 0).unwrap();
    assert_eq!((&large.job.tenant, board.assign(&request(&[&large]), 0)), (&named("large"), None));
    finish(&mut board, &large);
    let kept = board.assign(&request(&[]), 0).unwrap();
    let lost = board.assign(&request(&[&kept]), 0).unwrap();
    assert_eq!(board.give_up_of(&request(&[&kept])), [lost.job.tenant]);
}

/// Records what a worker gets from its queue.
struct Watched {
    queue: Arc<dyn JobQueue>,
    seen: Mutex<Seen>,
}

#[derive(Default)]
struct Seen {
    running: HashMap<BlockId, u64>,
    most_jobs: usize,
    most_bytes: u64,
    order: Vec<TenantId>,
}

#[async_trait]
impl JobQueue for Watched {
    async fn next(&self, request: &JobRequest) -> Result<Option<Assignment>> {
        let assignment = self.queue.next(request).await?;
        if let Some(Assignment { job, memory_bytes }) = &assignment {
            let mut seen = self.seen.lock();
            seen.running.insert(job.id, *memory_bytes);
            seen.most_jobs = seen.most_jobs.max(seen.running.len());
            seen.most_bytes = seen.most_bytes.max(seen.running.values().sum());
            seen.order.push(job.tenant.clone());
        }
        Ok(assignment)
    }

    async fn update(&self, job: BlockId, progress: Progress) -> Result<bool> {
        if progress != Progress::Running {
            assert_eq!(progress, Progress::Succeeded);
            self.seen.lock().running.remove(&job);
        }
        self.queue.update(job, progress).await
    }
}

/// Indexes two blocks of each of `tenants`, and four of the tenant `zzz`, over a store with a latency of
/// 50 ms. Returns what the worker got, and the paused time that this took.
async fn index_all(tenants: usize, memory_bytes: u64) -> (Seen, Duration) {
    let mut world = Schedulers::new();
    world.settings.memory_bytes = memory_bytes;
    let ids: Vec<TenantId> = (0..tenants).map(named).chain([named("zzz")]).collect();
    let blocks = ids.iter().chain(&ids).chain([&ids[tenants], &ids[tenants]]);
    for (trace, tenant) in (1_u128..).zip(blocks) {
        let (mut builder, now) = (SpanBuilder::default(), world.now());
        let (resource, scope) = (builder.resource(None, b""), builder.scope(None, b""));
        builder.begin_span();
        let fields = SpanFields {
            trace_id: trace.to_be_bytes(),
            span_id: [1; 8],
            start_unix_nano: now - SECOND,
            end_unix_nano: now,
            ..SpanFields::default()
        };
        builder.finish_span(resource, scope, &fields);
        let meta = put_spans(&*world.store, tenant, BlockId::random(), builder.snapshot()).await;
        write_marker(&*world.store, tenant, meta.id).await.unwrap();
        write_meta(&*world.store, &BlockMeta { created_unix_nano: now, ..meta }).await.unwrap();
    }
    let latency = Duration::from_millis(50);
    let delay = Delay::Time { latency, jitter: Duration::ZERO, bytes_per_second: 0 };
    let parts = world.parts_on(Arc::new(SlowStore::new(world.object_store(), delay)));
    let Process { parts, scheduler, runner } = Process::new(parts);
    let queue = Arc::new(Watched { queue: scheduler.queue(), seen: Mutex::default() });
    let metrics = WorkerMetrics::new(&Registry::new()).unwrap();
    let worker = Worker::new("w", queue.clone(), runner, metrics).within(memory_bytes);
    let (stop, stopped) = watch::channel(false);
    let began = tokio::time::Instant::now();
    let tasks = [tokio::spawn(scheduler.run(stopped.clone())), tokio::spawn(worker.run(stopped))];
    let is_indexed = |id: &TenantId| {
        parts.catalog.snapshot(id).manifest.as_ref().is_some_and(|it| it.totals().traces >= 2)
    };
    while !ids.iter().all(is_indexed) {
        assert!(began.elapsed() < HOUR);
        tokio::time::sleep(latency).await;
    }
    let took = began.elapsed();
    stop.send_replace(true);
    for task in tasks {
        task.await.unwrap();
    }
    let seen = std::mem::take(&mut *queue.seen.lock());
    (seen, took)
}

#[tokio::test(start_paused = true)]
async fn small_tenants_are_indexed_concurrently_and_the_busy_one_early() {
    let tenants = skein_testkit::effort::scaled(64);
    let (seen, took) = index_all(tenants, BUDGET).await;
    let place = seen.order.iter().position(|tenant| *tenant == named("zzz")).unwrap();
    println!("{tenants} tenants: {took:?}, {} jobs at once, busy one at {place}", seen.most_jobs);
    assert_eq!(seen.most_jobs, 16);
    assert!(place < 16, "{place}");
    // That is two minutes for a thousand.
    assert!(took < Duration::from_millis(120) * tenants as u32, "{took:?}");
}

#[tokio::test(start_paused = true)]
async fn concurrent_jobs_keep_to_the_memory_budget() {
    let (seen, _) = index_all(12, 4 * SMALL).await;
    assert_eq!(seen.most_jobs, 3);
    assert!(seen.most_bytes <= 4 * SMALL, "{}", seen.most_bytes);
}
