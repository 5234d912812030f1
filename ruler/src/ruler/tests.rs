//! Whole rulers with a test clock, over a store in memory.
#![allow(clippy::unwrap_used)]

use async_trait::async_trait;
use skein_testkit::{
    faults::{FaultyStore, LastChange},
    world::World,
};
use std::ops::Deref;
use tempfile::TempDir;

use super::*;
use crate::doubles::{Answers, series};

const RULES: &str = "groups: [{name: g, query_offset: 0s, rules: [
    {alert: A, expr: '{} | rate()', for: 3m}, {record: r, expr: '{} | rate()'}]}]";

/// Has the time and the value of each sample.
#[derive(Default)]
struct Recorded(Mutex<Vec<(u32, Option<f64>)>>);

#[async_trait]
impl Recorder for Recorded {
    fn has_targets(&self) -> bool {
        false
    }

    async fn record(&self, _: &TenantId, samples: Samples) -> Result<()> {
        self.0.lock().extend(samples.series.iter().map(|(_, value)| (samples.time, *value)));
        Ok(())
    }
}

struct Rulers {
    world: World,
    dir: TempDir,
    recorded: Arc<Recorded>,
}

struct Process {
    ruler: Arc<Ruler>,
    stop: watch::Sender<bool>,
    task: JoinHandle<()>,
}

impl Deref for Rulers {
    type Target = World;

    fn deref(&self) -> &World {
        &self.world
    }
}

impl Rulers {
    fn new() -> Self {
        let dir = TempDir::new().unwrap();
        let world = Self { world: World::default(), dir, recorded: Arc::default() };
        std::fs::write(world.file(), RULES).unwrap();
        world.set_time(6000);
        world
    }

    fn file(&self) -> std::path::PathBuf {
        self.dir.path().join("a.yaml")
    }

    /// Rulers look at the clock when its second ends. This time lets them look each millisecond.
    fn set_time(&self, seconds: u64) {
        self.clock.set(seconds * 1_000_000_000 + 999_000_000);
    }

    fn start(&self, name: Option<&str>, store: Arc<dyn ObjectStore>) -> Process {
        let answers =
            Answers { series: Box::new(|_, _| Ok(vec![series(&[], 1.0)])), ..Answers::default() };
        let parts = RulerParts {
            settings: RulerSettings {
                directory: self.dir.path().to_owned(),
                poll_interval: Duration::from_millis(10),
                ..RulerSettings::default()
            },
            multitenancy_enabled: false,
            member_name: name.map(str::to_owned),
            frontends: Arc::new(Vec::new),
            expression_bytes_max: 0,
            alerts_bytes_max: 64 << 20,
            queries: Arc::new(answers),
            lag: 0,
            recorder: self.recorded.clone(),
            store,
            shared_folder: "@cluster".into(),
            clock: self.clock.clone(),
            registry: Registry::new(),
        };
        let (ruler, (stop, stopped)) =
            (Arc::new(Ruler::new(parts).unwrap()), watch::channel(false));
        let running = ruler.clone();
        Process { ruler, stop, task: tokio::spawn(async move { running.run(stopped).await }) }
    }

    async fn has_state(&self) -> bool {
        let path = "@cluster/rules/single-tenant".into();
        skein_store::swap::read(&*self.store, &path).await.unwrap().is_some()
    }
}

impl Process {
    fn own_listing(&self) -> Option<Arc<Listing>> {
        self.ruler.shown.lock().get(&TenantId::single())?.lock().listing.clone()
    }

    /// Waits until all rules are evaluated at `time`. Returns when the alert appeared and fired.
    async fn evaluated(&self, time: u32) -> (u32, Option<u32>) {
        let is_there = |it: &Arc<Listing>| it.rules.iter().all(|it| it.evaluated_at == Some(time));
        until(async || self.own_listing().filter(is_there).is_some()).await;
        let listing = self.own_listing().unwrap();
        let alert = listing.alerts().next().unwrap();
        (alert.active_at, alert.fired_at)
    }

    async fn stop(self) {
        self.stop.send_replace(true);
        self.task.await.unwrap();
    }
}

async fn until(condition: impl AsyncFn() -> bool) {
    let waiting = async {
        while !condition().await {
            tokio::time::sleep(Duration::from_millis(2)).await;
        }
    };
    tokio::time::timeout(Duration::from_secs(60), waiting).await.unwrap();
}

#[tokio::test]
async fn a_successor_catches_up_with_the_old_rules_if_the_file_is_broken() {
    let world = Rulers::new();
    let first = world.start(Some("a"), world.store.clone());
    assert_eq!(first.evaluated(6000).await, (6000, None));
    first.stop().await;
    std::fs::write(world.file(), "groups: [").unwrap();
    world.set_time(6300);
    let second = world.start(Some("b"), world.store.clone());
    assert_eq!(second.evaluated(6300).await, (6000, Some(6180)));
    let times = world.recorded.0.lock().iter().map(|(time, _)| *time).collect::<Vec<_>>();
    assert_eq!(times, [6000, 6060, 6120, 6180, 6240, 6300]);
    second.stop().await;
}

#[tokio::test]
async fn a_tenant_that_is_removed_during_a_pause_leaves_nothing_behind() {
    let world = Rulers::new();
    let first = world.start(None, world.store.clone());
    first.evaluated(6000).await;
    first.stop().await;
    std::fs::remove_file(world.file()).unwrap();
    world.set_time(6100);
    let second = world.start(None, world.store.clone());
    until(async || !world.has_state().await && second.ruler.shown.lock().is_empty()).await;
    assert_eq!(*world.recorded.0.lock(), [(6000, Some(1.0)), (6100, None)]);
    second.stop().await;
}

#[tokio::test]
async fn without_the_store_a_single_process_goes_on_and_a_member_stops_with_its_lease() {
    for name in [None, Some("a")] {
        let world = Rulers::new();
        let store = Arc::new(FaultyStore::new(world.store.clone()));
        let process = world.start(name, store.clone());
        process.evaluated(6000).await;
        store.fail_after(-1);
        world.set_time(6060);
        process.evaluated(6060).await;
        world.set_time(6180);
        match name {
            None => assert_eq!(process.evaluated(6180).await, (6000, Some(6180))),
            Some(_) => until(async || process.own_listing().is_none()).await,
        }
        process.stop().await;
    }
}

#[tokio::test]
async fn a_state_that_cannot_be_written_is_listed_as_an_error_until_it_can() {
    for name in [None, Some("a")] {
        let world = Rulers::new();
        let store = Arc::new(FaultyStore::failing(world.store.clone(), -1, LastChange::Lost));
        let process = world.start(name, store.clone());
        let listing = async || {
            let tenant = TenantId::single();
            process.ruler.with_listing(&tenant, |it| Ok(it.clone())).await.unwrap_or_default()
        };
        until(async || !listing().await.broken.is_empty()).await;
        let Listing { rules, broken } = listing().await;
        assert_eq!(broken[0].file, "@cluster/rules/single-tenant");
        assert_eq!((rules.len(), rules[0].error.is_some()), (2, true), "{broken:?}");
        store.fail_after(i64::MAX);
        world.set_time(6060);
        process.evaluated(6060).await;
        until(async || listing().await.broken.is_empty()).await;
        store.fail_after(-1);
        world.set_time(6150);
        let is_of_saving = |it: &BrokenFile| it.error.starts_with("failed to save");
        until(async || listing().await.broken.iter().any(is_of_saving)).await;
        process.stop().await;
    }
}

#[tokio::test]
async fn a_pending_alert_does_not_fire_because_the_ruler_was_down() {
    let world = Rulers::new();
    let first = world.start(None, world.store.clone());
    first.evaluated(6000).await;
    first.stop().await;
    world.set_time(7200);
    let second = world.start(None, world.store.clone());
    assert_eq!(second.evaluated(7200).await, (6000, None));
    world.set_time(7320);
    assert_eq!(second.evaluated(7320).await, (6000, Some(7320)));
    second.stop().await;
}
