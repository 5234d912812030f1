//! Tests of the pools, and of reservations in them.

#![allow(clippy::unwrap_used)]

use arrow::{
    array::{ArrayRef, BinaryArray, StringArray, UInt64Array},
    datatypes::{DataType, Field, Schema},
    record_batch::RecordBatch,
};
use bytes::Bytes;
use prometheus::proto::MetricFamily;
use skein_base::{error::ErrorKind, memory::Reservation};
use tokio::time::timeout;

use super::*;

/// Of these 6,400 bytes, 400 are kept for queries of at most 100.
fn pools() -> Pools {
    Pools::Sharing(Arc::new(QueryMemory::new(6400)))
}

#[test]
fn a_large_query_leaves_room_even_if_each_of_its_holders_is_small() {
    let pools = pools();
    let large = pools.new_pool();
    let holders: Vec<_> = (0..640).map(|_| Reservation::new("a column", &large)).collect();
    let refused = holders.iter().find_map(|holder| holder.grow(10).err()).unwrap();
    assert!(refused.to_string().contains("the last 400.0 B are reserved for small"), "{refused}");
    assert_eq!(large.reserved(), 6000);
    let small = [(); 5].map(|()| Reservation::new("a search", &pools.new_pool()));
    let fits = small.each_ref().map(|query| query.grow(100).is_ok());
    assert_eq!((fits, large.reserved()), ([true, true, true, true, false], 6400));
}

#[test]
fn other_queries_leave_an_eighth_for_rules() {
    let memory = Arc::new(QueryMemory::new(6400));
    memory.keep_for_rules();
    let pools = Pools::Sharing(memory);
    let small = [(); 64].map(|()| Reservation::new("a search", &pools.new_pool()));
    assert_eq!(small.iter().filter(|query| query.grow(100).is_ok()).count(), 56);
    let of_rule = std::thread::spawn(move || {
        mark_thread_of_rules();
        pools.new_pool()
    });
    let rule = Reservation::new("a rule", &of_rule.join().unwrap());
    assert_eq!([800, 1].map(|bytes| rule.grow(bytes).is_ok()), [true, false]);
}

#[test]
fn only_what_a_query_holds_now_decides_whether_it_is_small() {
    let pools = pools();
    let [query, large] = [(); 2].map(|()| Reservation::new("a query", &pools.new_pool()));
    query.grow(5000).unwrap();
    query.settle(0).unwrap();
    large.grow(6000).unwrap();
    let fits = [101, usize::MAX, 100, 1].map(|bytes| query.grow(bytes).is_ok());
    assert_eq!(fits, [false, false, true, false]);
}

/// Returns an empty reservation of a new query that runs a plan.
fn running(pools: &Pools) -> Reservation {
    Reservation::new("a query", &pool_over(pools.new_runtime().memory_pool.clone()))
}

#[test]
fn the_largest_query_is_refused_and_not_the_one_that_asks_next() {
    let pools = pools();
    let [large, panel, other] = [(); 3].map(|()| running(&pools));
    large.grow(5800).unwrap();
    panel.grow(1000).unwrap();
    assert!(large.grow(1).is_err());
    let fits = [801, 800].map(|bytes| other.grow(bytes).is_ok());
    assert_eq!(fits, [false, true], "the overdraft is a quarter of the limit");
    running(&pools).grow(100).unwrap();
    drop(large);
    panel.grow(2000).unwrap();
    other.grow(2200).unwrap();
    assert!(other.grow(1).is_err(), "neither of two equal queries gives way");
}

#[tokio::test(start_paused = true)]
async fn the_largest_query_is_evicted_only_if_its_memory_stays_needed() {
    let pools = pools();
    let pool = pools.new_runtime().memory_pool.clone();
    let large = Reservation::new("a download", &pool_over(pool.clone()));
    large.grow(5800).unwrap();
    let mut eviction = Box::pin(evicted(pool));
    let mut wait = async |graces: u32| timeout(EVICTION_GRACE * graces, &mut eviction).await.ok();
    assert!(wait(5).await.is_none());
    running(&pools).grow(1000).unwrap();
    assert!(wait(5).await.is_none(), "the other query has ended");
    running(&pools).grow(2000).unwrap_err();
    let error = wait(2).await.unwrap();
    assert_eq!(error.kind(), ErrorKind::Exhausted);
    assert!(error.message().contains("this query is the largest"), "{error}");
}

fn pool_of_tenant(pools: &Pools, tenant: &str) -> Arc<dyn MemoryPool> {
    pools.new_runtime_for(Some(&TenantId::parse(tenant).unwrap())).memory_pool.clone()
}

#[test]
fn the_tenant_that_holds_the_most_gives_way_with_its_largest_query() {
    let pools = pools();
    let of_a = [(); 18].map(|()| pool_of_tenant(&pools, "a"));
    let of_b = pool_of_tenant(&pools, "b");
    let join = |pool: &Arc<dyn MemoryPool>| Reservation::new("a join", &pool_over(pool.clone()));
    let has_displaced = |pool: &Arc<dyn MemoryPool>| {
        pool.downcast_ref::<OneQuery>().unwrap().has_displaced.load(Relaxed)
    };
    let joins = of_a.each_ref().map(join);
    for medium in &joins {
        medium.grow(300).unwrap();
    }
    joins[7].grow(100).unwrap();
    assert!(join(&pool_of_tenant(&pools, "a")).grow(1000).is_err());
    assert!(running(&pools).grow(1000).is_err(), "a query without a tenant is no other tenant");

    let neighbor = join(&of_b);
    neighbor.grow(1000).unwrap();
    assert!(joins[0].grow(1).is_err(), "the larger query of the other tenant does not give way");
    assert_eq!(of_b.reserved(), 6500);

    assert_eq!([1101, 1100].map(|bytes| neighbor.grow(bytes).is_ok()), [false, true]);
    let displacing: Vec<usize> = (0..18).filter(|&index| has_displaced(&of_a[index])).collect();
    assert_eq!((displacing, has_displaced(&of_b), of_b.reserved()), (vec![7], false, 7600));
}

#[test]
fn partitions_follow_the_memory_that_is_left() {
    let of_idle = |mib: usize, cores| QueryMemory::new(mib << 20).partitions(cores);
    assert_eq!([16, 128, 512, 8192].map(|mib| of_idle(mib, 64)), [2, 2, 8, 64]);
    assert_eq!([1, 2].map(|cores| of_idle(16, cores)), [1, 2]);

    let memory = Arc::new(QueryMemory::new(1 << 30));
    let pools = Pools::Sharing(memory.clone());
    let queries = [(); 3].map(|()| running(&pools));
    assert_eq!(memory.partitions(64), 16, "a prepared statement takes no share");
    queries.iter().for_each(|query| query.grow(1).unwrap());
    assert_eq!(memory.partitions(64), 4);
    queries[0].grow(800 << 20).unwrap();
    assert_eq!(memory.partitions(64), 3);
    drop(queries);
    assert_eq!(memory.partitions(64), 16);
}

#[test]
fn a_refusal_names_the_holder_the_bytes_and_the_remedy() {
    let memory = Arc::new(QueryMemory::new(3 << 20));
    let pool = pool_over(memory.clone());
    let registry = Registry::new();
    memory.register(&registry).unwrap();
    let (first, second) =
        (Reservation::new("the first", &pool), Reservation::new("the second", &pool));
    first.grow(2 << 20).unwrap();
    let refused = second.grow(2 << 20).unwrap_err();
    assert_eq!(refused.kind(), ErrorKind::Exhausted);
    let message = refused.to_string();
    for part in [
        "the second needs 2.0 MB more",
        "2.0 MB of 3.0 MB",
        "query_frontend.max_memory_bytes",
        "narrow the query",
    ] {
        assert!(message.contains(part), "{message} lacks {part}");
    }
    let shown = || -> Vec<f64> {
        let value = |family: &MetricFamily| {
            let metric = &family.get_metric()[0];
            metric.get_gauge().get_value() + metric.get_counter().get_value()
        };
        registry.gather().iter().map(value).collect()
    };
    // The metrics are sorted by name: limit, peak, refused, reserved.
    let (limit, taken) = ((3 << 20) as f64, (2 << 20) as f64);
    assert_eq!((memory.refused(), second.bytes(), shown()), (1, 0, vec![limit, taken, 1.0, taken]));
    drop(first);
    second.grow(3 << 20).unwrap();
    second.settle(5).unwrap();
    assert_eq!(memory.reserved(), 5);
    drop(second);
    assert_eq!((memory.reserved(), shown()), (0, vec![limit, limit, 1.0, 0.0]));
}

fn pool(limit: usize) -> (Arc<QueryMemory>, Pool) {
    let memory = Arc::new(QueryMemory::new(limit));
    (memory.clone(), pool_over(memory))
}

#[test]
fn reservations_are_added_up_and_given_back_once() {
    let (memory, pool) = pool(100);
    let mut all = Reservation::default();
    all.grow(1000).unwrap();
    let part = |bytes| {
        let part = Reservation::new("a part", &pool);
        part.grow(bytes).unwrap();
        part
    };
    all.absorb(part(40));
    all.absorb(part(60));
    all.absorb(Reservation::default());
    assert_eq!((all.bytes(), memory.reserved(), memory.peak()), (100, 100, 100));
    assert!(all.another().grow(1).is_err());
    drop(all);
    assert_eq!(memory.reserved(), 0);
}

#[test]
fn a_batch_carries_its_reservation_to_the_last_reference() {
    let (memory, pool) = pool(1 << 20);
    let fields = vec![
        Field::new("text", DataType::Binary, false),
        Field::new("number", DataType::UInt64, false),
    ];
    let batch = |rows: u64| {
        let texts = BinaryArray::from_iter_values((0..rows).map(|n| n.to_string()));
        RecordBatch::try_new(
            Arc::new(Schema::new(fields.clone())),
            vec![Arc::new(texts), Arc::new(UInt64Array::from_iter_values(0..rows))],
        )
        .unwrap()
    };
    let held = Reservation::new("a batch", &pool).attach(batch(1000).slice(10, 500)).unwrap();
    assert_eq!(held, batch(1000).slice(10, 500), "the rows are the same");
    assert!(memory.reserved() >= 8000);
    let number = held.slice(3, 2).column(1).clone();
    drop(held);
    assert!(memory.reserved() >= 8000);
    drop(number);
    assert_eq!(memory.reserved(), 0);
    let bytes = Reservation::new("bytes", &pool);
    bytes.grow(7).unwrap();
    let piece = bytes.attach_to_bytes(Bytes::from_static(b"payload")).slice(2..4);
    assert_eq!((&*piece, memory.reserved()), (&b"yl"[..], 7));
    drop(piece);
    assert_eq!(memory.reserved(), 0);
    let texts = || Arc::new(StringArray::from(vec!["a text", "another"])) as ArrayRef;
    let held = Reservation::new("texts", &pool).attach_to_array(texts()).unwrap();
    assert!(memory.reserved() > 0 && held == texts());
    drop(held);
    assert_eq!(memory.reserved(), 0);
    let only_texts = batch(1000).project(&[0]).unwrap();
    let held = Reservation::new("a batch", &pool).attach(only_texts.clone()).unwrap();
    assert!(memory.reserved() > 0 && held == only_texts, "a batch of texts is counted too");
    drop(held);
    assert_eq!(memory.reserved(), 0);
    let empty = Reservation::new("a batch", &pool).attach(batch(0)).unwrap();
    assert_eq!((empty.num_rows(), memory.reserved()), (0, 0));
    let refused = Reservation::new("a batch", &pool).attach(batch(1 << 20)).unwrap_err();
    assert_eq!((refused.kind(), memory.reserved()), (ErrorKind::Exhausted, 0));
}
