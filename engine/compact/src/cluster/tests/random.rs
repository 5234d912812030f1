//! Random steps of schedulers, workers, ingesters and queriers. After each one, no querier sees a
//! span twice, and each sees all spans that were stored before its last complete listing began.
//!
//! The waiting times of the protocol rely on two assumptions, and the steps keep to them: a listing
//! takes less than a poll period, and a request to the store arrives within two poll periods or
//! never.

use std::{mem, sync::Arc};

use skein_testkit::random::Random;
use tokio::task::JoinHandle;

use super::{
    BlockId, Cluster, HeldStore, Merge, POLL, Path, Querier, id, is_of, pairs, visible_spans,
};

const RUNS: u64 = 300;
const STEPS: usize = 120;
const SPANS_MAX: u32 = 12;

/// A querier, and a listing that it has read half of.
struct Reader {
    querier: Querier,
    store: HeldStore,
    /// The number of spans that the querier must see: those in the store before its last listing
    /// began.
    sees: u32,
    listing: Option<(JoinHandle<()>, u32)>,
    periods_since_poll: u32,
}

impl Reader {
    async fn new(cluster: &Cluster, spans: u32) -> Self {
        let store = HeldStore::new(cluster.store.clone());
        let querier = cluster.querier_with(Arc::new(store.clone()));
        querier.poller.poll_once().await.unwrap();
        Self { querier, store, sees: spans, listing: None, periods_since_poll: 0 }
    }

    /// Lists half of the blocks: either those of ingesters, or merged ones. Sometimes this half
    /// also has the blocks of the other kind whose ids are odd.
    async fn list_half(&mut self, spans: u32, random: &mut Random) {
        let of_ingesters: Vec<_> = (0..SPANS_MAX).map(|number| id(number.into())).collect();
        let (ingested_first, is_mixed) = (random.index(2) == 0, random.index(2) == 0);
        self.store.cut(move |path| {
            is_of(path, &of_ingesters) == ingested_first || is_mixed && has_odd_id(path)
        });
        let poller = self.querier.poller.clone();
        let listing = tokio::spawn(async move { drop(poller.poll_once().await.unwrap()) });
        self.store.is_halfway().await;
        self.listing = Some((listing, spans));
    }

    async fn list_rest(&mut self) {
        let Some((mut listing, spans)) = self.listing.take() else { return };
        // If a block disappears during the listing, the poller lists the blocks anew, and `store`
        // stops this listing halfway too. So resume each of them.
        self.store.resume();
        loop {
            tokio::select! {
                ended = &mut listing => break ended.unwrap(),
                () = self.store.is_halfway() => self.store.resume(),
            }
        }
        self.sees = spans;
        self.periods_since_poll = 0;
    }

    async fn check(&self, run: u64, step: usize) {
        let seen = visible_spans(&self.querier.store, &self.querier.catalog).await;
        let doubles = seen.windows(2).any(|pair| pair[0] == pair[1]);
        let missing = (0..self.sees).find(|span| !seen.contains(span));
        assert!(!doubles && missing.is_none(), "run {run}, step {step}: {seen:?} of {}", self.sees);
    }
}

fn has_odd_id(path: &Path) -> bool {
    let folder = path.parts().nth(1);
    let id = folder.and_then(|folder| BlockId::parse(folder.as_ref()).ok());
    id.is_some_and(|id| id.0.as_u128() % 2 == 1)
}

#[tokio::test]
async fn every_span_is_seen_once_after_every_step() {
    for run in 1..=RUNS {
        let mut random = Random::new(run.wrapping_mul(0x9E37_79B9_7F4A_7C15));
        let is_of_tempo = run % 3 == 0;
        let cluster = if is_of_tempo { Cluster::of_tempo(3).await } else { Cluster::new(3).await };
        let mut spans = 3;
        let mut leader = cluster.leader().await;
        let mut standby = cluster.querier().await;
        let mut readers = [Reader::new(&cluster, 3).await, Reader::new(&cluster, 3).await];
        let mut merges: Vec<Merge> = Vec::new();
        let mut late: Vec<(HeldStore, u32)> = Vec::new();
        for step in 0..STEPS {
            match random.index(12) {
                0 if spans < SPANS_MAX => {
                    cluster.ingest(spans).await;
                    spans += 1;
                }
                1 | 2 => {
                    let worker = ["a", "b", "c"][random.index(3)];
                    merges.extend(leader.next(worker).await);
                }
                3 | 4 if !merges.is_empty() => {
                    let merge = merges.swap_remove(random.index(merges.len()));
                    cluster.work(&mut leader, &merge).await;
                }
                5 if !merges.is_empty() => {
                    let merge = merges.swap_remove(random.index(merges.len()));
                    late.extend(cluster.die_at_the_end(&merge).await.map(|store| (store, 0)));
                }
                6 if !late.is_empty() => {
                    late.swap_remove(random.index(late.len())).0.arrive().await;
                }
                7 => drop(leader.querier.poller.poll_once().await.unwrap()),
                8 => leader.upkeep.pass().await,
                9 if random.index(4) == 0 => {
                    // The next scheduler may know the blocks as they were long ago.
                    let next = mem::replace(&mut standby, cluster.querier().await);
                    leader = cluster.take_over(next, pairs()).await;
                    leader.upkeep.list().await;
                }
                10 => {
                    let reader = &mut readers[random.index(2)];
                    match reader.listing {
                        None => reader.list_half(spans, &mut random).await,
                        Some(_) => reader.list_rest().await,
                    }
                }
                11 => {
                    for reader in &mut readers {
                        reader.list_rest().await;
                        reader.periods_since_poll += 1;
                        if reader.periods_since_poll > 1 {
                            reader.list_half(spans, &mut random).await;
                            reader.list_rest().await;
                        }
                    }
                    for (store, _) in
                        late.extract_if(.., |(_, periods)| mem::replace(periods, *periods + 1) > 0)
                    {
                        if random.index(2) == 0 {
                            store.arrive().await;
                        }
                    }
                    cluster.clock.advance(POLL);
                }
                _ => {}
            }
            for reader in &readers {
                reader.check(run, step).await;
            }
        }
    }
}
