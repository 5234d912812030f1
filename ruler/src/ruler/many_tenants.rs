//! A cluster of rulers with many tenants, in paused time: requests, balance and failover.
#![allow(clippy::unwrap_used)]

use async_trait::async_trait;
use object_store::memory::InMemory;
use skein_testkit::faults::{FaultyStore, Request};
use tempfile::TempDir;
use tokio::time::{Instant, sleep};

use super::*;
use crate::doubles::{Answers, series};

const TENANTS: usize = 12;
const START: u32 = 6000;
const MINUTE: Duration = Duration::from_secs(60);
const RULES: &str = "groups: [{name: g, query_offset: 0s, rules: [
    {alert: Firing, expr: '{} | rate()'}, {record: r, expr: '{} | rate()'}]}]";

struct PausedClock(Instant);

impl Clock for PausedClock {
    fn now_unix_nano(&self) -> u64 {
        u64::from(START) * 1_000_000_000 + self.0.elapsed().as_nanos() as u64
    }
}

/// Has the time of each recorded evaluation by tenant, and how much later it took place.
struct Evaluations {
    clock: Arc<PausedClock>,
    seen: Mutex<BTreeMap<TenantId, Vec<(u32, u32)>>>,
}

#[async_trait]
impl Recorder for Evaluations {
    fn has_targets(&self) -> bool {
        false
    }

    async fn record(&self, tenant: &TenantId, samples: Samples) -> Result<()> {
        let delay = time::now(&*self.clock) - samples.time;
        self.seen.lock().entry(tenant.clone()).or_default().push((samples.time, delay));
        Ok(())
    }
}

struct Cluster {
    dir: TempDir,
    store: Arc<InMemory>,
    evaluations: Arc<Evaluations>,
    /// The paths of all reads and writes.
    requests: Arc<Mutex<Vec<String>>>,
    frontends: Arc<Mutex<Vec<String>>>,
}

struct Process {
    ruler: Arc<Ruler>,
    store: Arc<FaultyStore>,
    stop: watch::Sender<bool>,
    task: JoinHandle<()>,
}

impl Cluster {
    fn new() -> Self {
        let dir = TempDir::new().unwrap();
        for tenant in 0..TENANTS {
            let folder = dir.path().join(format!("t{tenant}"));
            std::fs::create_dir(&folder).unwrap();
            std::fs::write(folder.join("a.yaml"), RULES).unwrap();
        }
        let clock = Arc::new(PausedClock(Instant::now()));
        let evaluations = Arc::new(Evaluations { clock, seen: Mutex::default() });
        let (requests, frontends) = (Arc::default(), Arc::default());
        Self { dir, store: Arc::default(), evaluations, requests, frontends }
    }

    fn start(&self, name: &str) -> Process {
        let store = Arc::new(FaultyStore::new(self.store.clone()));
        let (requests, frontends) = (self.requests.clone(), self.frontends.clone());
        store.refuse(move |_: Request, path: &str| {
            requests.lock().push(path.to_owned());
            None
        });
        // The value of the alert is the time of the evaluation.
        let answers = Answers {
            series: Box::new(|_, window| Ok(vec![series(&[], window.end_seconds.into())])),
            ..Answers::default()
        };
        let parts = RulerParts {
            settings: RulerSettings {
                directory: self.dir.path().to_owned(),
                poll_interval: 60 * MINUTE,
                ..RulerSettings::default()
            },
            multitenancy_enabled: true,
            member_name: Some(name.to_owned()),
            frontends: Arc::new(move || frontends.lock().clone()),
            expression_bytes_max: 0,
            alerts_bytes_max: 64 << 20,
            queries: Arc::new(answers),
            lag: 0,
            recorder: self.evaluations.clone(),
            store: store.clone(),
            shared_folder: "@cluster".into(),
            clock: self.evaluations.clock.clone(),
            registry: Registry::new(),
        };
        let (ruler, (stop, stopped)) =
            (Arc::new(Ruler::new(parts).unwrap()), watch::channel(false));
        let running = ruler.clone();
        Process {
            ruler,
            store,
            stop,
            task: tokio::spawn(async move { running.run(stopped).await }),
        }
    }

    /// Starts one process that takes all leases, and then two more.
    async fn start_three(&self) -> [Process; 3] {
        let first = self.start("a");
        sleep(MINUTE / 4).await;
        assert_eq!(first.held().len(), TENANTS);
        let all = [first, self.start("b"), self.start("c")];
        sleep(5 * MINUTE).await;
        all
    }

    /// Returns the requests during `time` for the objects of tenants, and all others.
    async fn requests_during(&self, time: Duration) -> (usize, usize) {
        self.requests.lock().clear();
        sleep(time).await;
        let requests = self.requests.lock();
        let of_tenants = requests.iter().filter(|it| it.starts_with("@cluster/rules/t")).count();
        (of_tenants, requests.len() - of_tenants)
    }

    /// Checks that each tenant was evaluated once for each minute. Returns the longest delay.
    fn longest_delay(&self) -> u32 {
        let (seen, now) = (self.evaluations.seen.lock(), time::now(&*self.evaluations.clock));
        assert_eq!(seen.len(), TENANTS);
        for (tenant, seen) in seen.iter() {
            let times: Vec<u32> = seen.iter().map(|(time, _)| *time).collect();
            assert_eq!(times, Vec::from_iter((START..=now).step_by(60)), "{tenant}");
        }
        seen.values().flatten().map(|(_, delay)| *delay).max().unwrap()
    }
}

impl Process {
    fn held(&self) -> Vec<Arc<Listing>> {
        self.ruler.shown.lock().values().filter_map(|it| it.lock().listing.clone()).collect()
    }

    /// Checks that the process lists each alert as it first fired, with a recent value.
    async fn check_alerts(&self) {
        let now = self.ruler.shared.now();
        for tenant in (0..TENANTS).map(|it| TenantId::parse(&format!("t{it}")).unwrap()) {
            let listing = self.ruler.with_listing(&tenant, |it| Ok(it.clone())).await.unwrap();
            let (alert, at) = (listing.alerts().next().unwrap(), listing.rules[0].evaluated_at);
            assert_eq!((alert.active_at, alert.fired_at), (START, Some(START)));
            assert!(at >= Some(now - 120) && alert.value >= f64::from(now - 121), "{listing:?}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn leases_spread_evenly_and_quiet_tenants_need_no_requests() {
    let cluster = Cluster::new();
    let all = cluster.start_three().await;
    assert_eq!(all.each_ref().map(|it| it.held().len()), [TENANTS / 3; 3]);
    let (of_tenants, others) = cluster.requests_during(10 * MINUTE).await;
    println!("requests in ten minutes: {of_tenants} for tenants, {others} for processes");
    assert!(of_tenants == 0 && others <= 3 * 10 * 5, "{of_tenants}, {others}");
    assert!(cluster.longest_delay() <= 5, "{}", cluster.longest_delay());
    all[0].check_alerts().await;
}

#[tokio::test(start_paused = true)]
async fn successors_share_the_tenants_and_neither_repeat_nor_skip_an_evaluation() {
    for is_graceful in [false, true] {
        let cluster = Cluster::new();
        let [a, b, c] = cluster.start_three().await;
        sleep(3 * MINUTE + MINUTE / 2).await;
        if !is_graceful {
            a.store.fail_after(-1);
        }
        a.stop.send_replace(true);
        a.task.await.unwrap();
        sleep(if is_graceful { MINUTE } else { 2 * MINUTE } + Duration::from_secs(2)).await;
        assert_eq!(b.held().len() + c.held().len(), TENANTS, "{is_graceful}");
        assert!(cluster.longest_delay() <= 120);
        b.check_alerts().await;
        sleep(6 * MINUTE).await;
        assert_eq!([&b, &c].map(|it| it.held().len()), [TENANTS / 2; 2], "{is_graceful}");
        let folder: Path = "@cluster/rules/@processes".into();
        let heartbeats = cluster.store.list_with_delimiter(Some(&folder)).await.unwrap();
        assert_eq!(heartbeats.objects.len(), 2);
    }
}

#[tokio::test(start_paused = true)]
async fn beside_a_frontend_without_a_heartbeat_each_lease_is_renewed_by_itself() {
    let cluster = Cluster::new();
    *cluster.frontends.lock() = vec!["a".to_owned(), "old".to_owned()];
    let process = cluster.start("a");
    sleep(MINUTE / 2).await;
    assert_eq!(cluster.requests_during(3 * MINUTE).await.0, TENANTS * 3 * 2);
    cluster.frontends.lock().pop();
    assert_eq!(cluster.requests_during(3 * MINUTE).await.0, 0);
    assert_eq!(process.held().len(), TENANTS);
}
