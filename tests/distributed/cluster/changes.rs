//! Queries while the cluster changes: spans become blocks, and workers die or hang.

use arrow_flight::{Action, flight_service_client::FlightServiceClient};
use skein_flight::cluster::messages::{LIVE, LOGS};
use skein_proto::live::LiveRequest;
use skein_wire::peers::{HeldLog, Logs, Workers};

use super::*;

#[tokio::test]
async fn spans_flushed_during_a_query_count_once() {
    let cluster = TestCluster::start(live(), blocks()).await;
    let one = one_process(live(), blocks()).await;
    let before = cluster
        .coordinator
        .plan_search(&TenantId::single(), &request("{ }", 1000, None))
        .await
        .unwrap()
        .unwrap();
    let node = &cluster.nodes[0];
    let flushed = node.live.live(&TenantId::single()).remove(0);
    let meta = add_block(
        &*cluster.store,
        flushed.block,
        flushed.set.clone(),
        std::slice::from_ref(&node.catalog),
    )
    .await;
    let expected = search(&one, "{ }", 1000, None).await;
    assert_eq!(search(&*cluster, "{ }", 1000, None).await, expected, "both a block and live");
    node.live.replace(Vec::new());
    assert_eq!(
        search(&*cluster, "{ }", 1000, None).await,
        expected,
        "a block that no other process has polled"
    );
    let id = TraceId(8u128.to_be_bytes());
    assert!(
        !cluster
            .trace_by_id(&TenantId::single(), TraceRequest::whole(id))
            .await
            .unwrap()
            .spans
            .is_empty()
    );
    let batches = cluster.coordinator.run(&before).await.unwrap();
    let found: usize = batches
        .iter()
        .map(|batch| skein_engine::plan::trace_details::search_results(batch).unwrap().len())
        .sum();
    assert_eq!(found, expected.len(), "a plan from before reads the version that it listed");

    let other = &cluster.nodes[2];
    let replaced = other.live.live(&TenantId::single()).remove(0);
    let replaced = add_block(
        &*cluster.store,
        replaced.block,
        replaced.set,
        std::slice::from_ref(&other.catalog),
    )
    .await;
    mark_compacted(&*cluster.store, &replaced).await.unwrap();
    mark_compacted(&*cluster.store, &meta).await.unwrap();
    other.live.replace(Vec::new());
    assert_eq!(
        search(&*cluster, "{ }", 1000, None).await,
        expected,
        "blocks that were replaced before anyone else had polled them"
    );
    add_block_for(
        &*cluster.store,
        BlockId::random(),
        flushed.set,
        vec![flushed.block],
        std::slice::from_ref(&cluster.catalog),
    )
    .await;
    assert_eq!(
        search(&*cluster, "{ }", 1000, None).await,
        expected,
        "its successor, of which its worker does not know"
    );
    let spans = cluster
        .search(&TenantId::single(), request("{ }", 1000, None), None)
        .await
        .unwrap()
        .stats
        .spans;
    assert_eq!(
        spans,
        one.search(&TenantId::single(), request("{ }", 1000, None), None)
            .await
            .unwrap()
            .stats
            .spans,
        "each span is looked at once"
    );
}

/// Checks that a query counts each span of the first `complete` traces exactly once, and each later
/// span at most once.
async fn check_counts(cluster: &TestCluster, complete: u64) {
    let request = MetricsRequest::new(
        "{ } | count_over_time() by (trace:id)",
        Intervals::of_instant(SECOND, 10_000 * SECOND).unwrap(),
    );
    let series = cluster.metrics(&TenantId::single(), request, None).await.unwrap().series;
    let id = |series: &TimeSeries| match &series.labels[0].value {
        Some(AnyValue { value: Some(Value::StringValue(id)) }) => id.clone(),
        other => panic!("no trace id: {other:?}"),
    };
    let counts: BTreeMap<String, f64> =
        series.iter().map(|series| (id(series), series.samples[0].value)).collect();
    for trace in 1..=complete {
        assert_eq!(
            counts.get(&format!("{trace:x}")),
            Some(&(SPANS as f64)),
            "trace {trace} of {complete}"
        );
    }
    assert!(counts.values().all(|count| *count <= SPANS as f64), "a span counts twice: {counts:?}");
}

/// New traces arrive all the time, and some of their spans are on another worker. Live spans become
/// blocks, which are merged. The coordinator learns of some blocks late or never. Every search must
/// find each trace that was there at its beginning, whole and once. Every count must have each span
/// once.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn spans_that_move_while_they_are_searched_are_seen_once() {
    const COMING: u64 = 90;
    let cluster = TestCluster::start(vec![set_of([]), set_of([]), set_of([])], Vec::new()).await;
    let complete = AtomicU64::new(0);
    let moving = async {
        let mut live: Vec<(BlockId, Vec<(u64, u64)>)> =
            (0..3).map(|_| (BlockId::random(), Vec::new())).collect();
        let mut flushed: Vec<(BlockMeta, Vec<(u64, u64)>)> = Vec::new();
        for trace in 1..=COMING {
            let (home, other) = ((trace % 3) as usize, ((trace / 3) % 3) as usize);
            live[home].1.extend((1..=3).map(|span| (trace, span)));
            live[other].1.extend((3..=SPANS).map(|span| (trace, span)));
            for at in [home, other] {
                let set = set_of(live[at].1.iter().copied());
                cluster.nodes[at].live.replace(vec![LiveHeadBlock {
                    block: live[at].0,
                    replaces: Default::default(),
                    set,
                }]);
            }
            complete.store(trace, SeqCst);
            if trace % 4 == 0 {
                let catalogs: &[Arc<Catalog>] =
                    &[cluster.nodes[home].catalog.clone(), cluster.catalog.clone()];
                let known = &catalogs[..if trace % 8 == 0 { 1 } else { 2 }];
                let (block, spans) =
                    std::mem::replace(&mut live[home], (BlockId::random(), Vec::new()));
                let meta =
                    add_block(&*cluster.store, block, set_of(spans.iter().copied()), known).await;
                cluster.nodes[home].live.replace(Vec::new());
                flushed.push((meta, spans));
            }
            if let [(first, _), (second, _), ..] = flushed.as_slice() {
                let inputs = [first.clone(), second.clone()];
                let spans: Vec<(u64, u64)> =
                    flushed.drain(..2).flat_map(|(_, spans)| spans).collect();
                let replaces = inputs.iter().map(|meta| meta.id).collect();
                add_block_for(
                    &*cluster.store,
                    BlockId::random(),
                    set_of(spans),
                    replaces,
                    std::slice::from_ref(&cluster.catalog),
                )
                .await;
                for meta in &inputs {
                    mark_compacted(&*cluster.store, meta).await.unwrap();
                }
            }
            tokio::task::yield_now().await;
        }
    };
    let mut searches = 0;
    let searching = async {
        loop {
            let before = complete.load(SeqCst);
            let found: Vec<String> = search(&*cluster, "{ } | count() = 5", 1000, None)
                .await
                .into_iter()
                .map(|trace| trace.trace_id)
                .collect();
            let once: BTreeSet<&String> = found.iter().collect();
            assert_eq!(once.len(), found.len(), "a trace twice");
            for trace in 1..=before {
                assert!(
                    once.contains(&format!("{trace:x}")),
                    "trace {trace} of {before} is missing or torn"
                );
            }
            check_counts(&cluster, complete.load(SeqCst)).await;
            searches += 1;
            if before == COMING {
                break;
            }
        }
    };
    tokio::join!(moving, searching);
    assert!(searches > 1, "no search ran meanwhile");
}

#[tokio::test]
async fn a_listed_version_that_is_gone_is_an_error_and_a_search_plans_again() {
    let cluster = TestCluster::start_without_cache().await;
    let plan = cluster
        .coordinator
        .plan_search(&TenantId::single(), &request("{ }", 1000, None))
        .await
        .unwrap()
        .unwrap();
    cluster.add_live_trace();
    let error = cluster.coordinator.run(&plan).await.unwrap_err();
    assert_eq!(error.kind(), ErrorKind::Unavailable, "{error}");
    assert!(
        error.message().contains(&*cluster.nodes[1].url)
            && error.message().contains("is no longer available"),
        "{error}"
    );
    assert_eq!(search(&cluster, "{ }", 1000, None).await.len(), TRACES as usize + 1);
}

#[tokio::test]
async fn a_worker_that_dies_is_named() {
    let mut cluster = TestCluster::start_with(settings(), live(), blocks()).await;
    let plan = cluster
        .coordinator
        .plan_search(&TenantId::single(), &request("{ }", 1000, None))
        .await
        .unwrap()
        .unwrap();
    cluster.nodes[1].die();
    let url = cluster.nodes[1].url.clone();
    let check = |error: skein_base::error::Error| {
        assert_eq!(error.kind(), ErrorKind::Unavailable, "{error}");
        assert!(error.message().contains(&*url), "{error}");
    };
    check(cluster.coordinator.run(&plan).await.unwrap_err());
    check(cluster.search(&TenantId::single(), request("{ }", 1000, None), None).await.unwrap_err());
    check(
        cluster
            .trace_by_id(&TenantId::single(), TraceRequest::whole(TraceId::default()))
            .await
            .unwrap_err(),
    );
    check(
        cluster.tag_names(&TenantId::single(), TagNamesRequest::default(), None).await.unwrap_err(),
    );
}

/// A list of members that expects one log at this address. Counts how often it is read again.
#[derive(Debug)]
struct LogAt(Arc<str>, AtomicU64);

#[async_trait]
impl Workers for LogAt {
    fn urls(&self) -> Vec<Arc<str>> {
        vec![self.0.clone()]
    }

    fn live_wait(&self) -> Duration {
        Duration::from_secs(1)
    }

    async fn logs(&self, fresh: bool) -> Result<Option<Logs>> {
        self.1.fetch_add(fresh.into(), SeqCst);
        let held = vec![HeldLog::new("lost".into(), self.0.clone())];
        Ok(Some(Logs { held, ..Logs::default() }))
    }
}

/// A new pod may get the address of one that has died. Its answer lacks the spans of the dead one.
#[tokio::test]
async fn another_process_at_the_address_of_an_ingester_cannot_answer_for_it() {
    let others = TestCluster::start(live(), blocks()).await;
    let workers = Arc::new(LogAt(others.nodes[0].url.clone(), AtomicU64::new(0)));
    let engine = Arc::new(one_process(Vec::new(), Vec::new()).await);
    let metrics = CoordinatorMetrics::new(&Registry::new()).unwrap();
    let coordinator = Coordinator::new(engine, workers.clone(), Peers::default(), metrics);
    let answer = coordinator.search(&TenantId::single(), request("{ }", 1000, None), None).await;
    let error = answer.unwrap_err();
    assert_eq!(error.kind(), ErrorKind::Unavailable, "{error}");
    assert!(error.to_string().contains("WAL lost of"), "{error}");
    // One wait reads the list at most four times. The query has three plans, but waits only once.
    assert!(workers.1.load(SeqCst) <= 8, "{workers:?}");
}

/// Expects a log whose holder is gone. Its scope is empty in the cached list, and begins at this second now.
#[derive(Debug)]
struct ScopedLog(Arc<str>, Option<u64>);

#[async_trait]
impl Workers for ScopedLog {
    fn urls(&self) -> Vec<Arc<str>> {
        vec![self.0.clone()]
    }

    async fn logs(&self, fresh: bool) -> Result<Option<Logs>> {
        let scope = self.1.filter(|_| fresh).map(|first| (TenantId::single().to_string(), first));
        let log = HeldLog {
            scope: Some(Arc::new(scope.into_iter().collect())),
            ..HeldLog::new("lost".into(), self.0.clone())
        };
        Ok(Some(Logs { held: vec![log], ..Logs::default() }))
    }
}

#[tokio::test]
async fn a_query_needs_only_the_logs_that_can_have_its_tenant_and_time() {
    let others = TestCluster::start(live(), blocks()).await;
    let window = Some(skein_base::time::Window { start_seconds: 1, end_seconds: 1000 });
    for (query, first_second, is_needed) in [
        ("{ }", None, false),
        ("{ }", Some(7200), false),
        ("{ }", Some(3600), true),
        // The other spans of a trace can start at any time.
        ("{ } >> { }", None, false),
        ("{ } >> { }", Some(7200), true),
        ("{ traceDuration > 1h }", Some(7200), true),
    ] {
        let workers = Arc::new(ScopedLog(others.nodes[0].url.clone(), first_second));
        let engine = Arc::new(one_process(Vec::new(), Vec::new()).await);
        let coordinator = Coordinator::new(
            engine,
            workers,
            Peers::default(),
            CoordinatorMetrics::new(&Registry::new()).unwrap(),
        );
        let answer = coordinator
            .search(
                &TenantId::single(),
                skein_query::SearchRequest { window, ..request(query, 10, None) },
                None,
            )
            .await;
        assert_eq!(answer.is_err(), is_needed, "{query} {first_second:?}");
    }
}

#[tokio::test]
async fn a_query_does_not_connect_to_an_ingester_without_its_tenant_and_time() {
    let window = Some(skein_base::time::Window { start_seconds: 1, end_seconds: 1000 });
    for first_second in [None, Some(7200)] {
        let ingester = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        ingester.set_nonblocking(true).unwrap();
        let url = format!("http://{}", ingester.local_addr().unwrap()).into();
        let coordinator = Coordinator::new(
            Arc::new(one_process(Vec::new(), Vec::new()).await),
            Arc::new(ScopedLog(url, first_second)),
            Peers::default(),
            CoordinatorMetrics::new(&Registry::new()).unwrap(),
        );
        let request = skein_query::SearchRequest { window, ..request("{ }", 10, None) };
        coordinator.search(&TenantId::single(), request, None).await.unwrap();
        assert_eq!(ingester.accept().unwrap_err().kind(), std::io::ErrorKind::WouldBlock);
    }
}

/// Its sender could misread the answer, and return wrong results.
#[tokio::test]
async fn a_request_for_live_spans_without_the_protocol_number_is_refused() {
    let cluster = TestCluster::start(live(), blocks()).await;
    let channel = Peers::default().channel(&cluster.nodes[0].url.parse().unwrap()).unwrap();
    let mut client = FlightServiceClient::new(channel);
    let body = LiveRequest { tenant: TenantId::single().to_string() }.encode_to_vec();
    let refusal = client.do_action(Action::new(LIVE, body)).await.unwrap_err();
    assert_eq!(refusal.code(), tonic::Code::Unavailable);
    assert!(refusal.message().contains("different versions of Skein"), "{refusal}");
    // Probes pass, or distributors would stop sending spans to this process.
    client.do_action(Action::new(LOGS, Vec::new())).await.unwrap();
}

#[tokio::test]
async fn a_worker_that_hangs_is_named() {
    let deaf = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let url: Arc<str> = format!("http://{}", deaf.local_addr().unwrap()).into();
    let engine = one_process(Vec::new(), blocks()).await;
    let metrics = CoordinatorMetrics::new(&Registry::new()).unwrap();
    let peers = Peers::with_keep_alive(Duration::from_millis(50));
    let coordinator =
        Coordinator::new(Arc::new(engine), Arc::new(vec![url.clone()]), peers, metrics);
    let answer = tokio::time::timeout(
        SOON,
        coordinator.search(&TenantId::single(), request("{ }", 1000, None), None),
    )
    .await;
    let error = answer.expect("a worker that hangs is given up").unwrap_err();
    assert_eq!(error.kind(), ErrorKind::Unavailable, "{error}");
    assert!(error.message().contains(&*url), "{error}");
}
