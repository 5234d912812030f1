//! A scan that cannot meet its timeout fails before it has read all blocks. Time is virtual: it passes
//! only while a query waits for the store.

use std::{sync::Arc, time::Duration};

use futures::TryStreamExt;
use object_store::memory::InMemory;
use prost::Message;
use skein_base::{
    error::{ErrorKind, Result},
    time::intervals::Intervals,
};
use skein_bucket::slow::{Delay, Faults, SlowStore};
use skein_engine::{
    service::{
        SqlService,
        engine::{Engine, EngineSettings},
    },
    sql::SqlLimits,
};
use skein_query::{MetricsRequest, QueryService};
use skein_source::live::NoLiveSpans;
use skein_spans::{BlockId, builder::SpanBuilder, schema::ColumnPolicy};

use super::{
    compactors::{SECOND, spans, tenant},
    indexer::{FIRST_SECOND, Habits, Indexer},
};

/// Seven scan batches. Each block has one span.
const BLOCKS: usize = 7 * 128;
/// Only the forecast uses it here. The query frontend is what ends a query at its timeout.
const TIMEOUT: Duration = Duration::from_secs(20);
const OVERLOAD: Faults = Faults { refused: 0., hanging: 1., hang: Duration::from_secs(1) };

async fn count(engine: &Engine) -> Result<usize> {
    let intervals = Intervals::of_instant(FIRST_SECOND * SECOND, (FIRST_SECOND + 600) * SECOND)?;
    let request = MetricsRequest::new("{ nestedSetLeft = 1 } | count_over_time()", intervals);
    let request = MetricsRequest { timeout: TIMEOUT, ..request };
    let series = engine.metrics(&tenant(), request, None).await?.series;
    Ok(series.iter().flat_map(|it| &it.samples).map(|sample| sample.value as usize).sum())
}

async fn rows(engine: &Engine, text: &str) -> Result<usize> {
    let limits = SqlLimits { duration: TIMEOUT, ..SqlLimits::default() };
    let rows = engine.prepare(&tenant(), text).await?.within(limits).run(None).await?;
    let batches: Vec<_> = rows.batches.try_collect().await?;
    Ok(batches.iter().map(|batch| batch.num_rows()).sum())
}

#[tokio::test]
async fn only_a_scan_that_stays_too_slow_is_refused() {
    let indexer = Indexer::new(Arc::new(InMemory::new()), Habits::PLAIN);
    for trace in 1..=BLOCKS as u128 {
        let mut builder = SpanBuilder::default();
        let request = spans([trace], 1).encode_to_vec();
        skein_spans::otlp::decode::decode(&request, &mut builder).unwrap();
        indexer.write(&tenant(), BlockId::random(), builder.snapshot(), ColumnPolicy::BLOCK).await;
    }
    indexer.run_indexing(&tenant()).await;
    tokio::time::pause();
    let delay =
        Delay::Time { latency: Duration::ZERO, jitter: Duration::ZERO, bytes_per_second: 0 };
    let store = Arc::new(SlowStore::new(indexer.store.clone(), delay));
    let settings =
        EngineSettings { partitions: 1, partial_cache_bytes: 0, ..EngineSettings::default() };
    let engine =
        Engine::new(store.clone(), indexer.catalog.clone(), Arc::new(NoLiveSpans), settings);

    store.set_faults(OVERLOAD);
    let of_sql = rows(&engine, "SELECT max(span_id) FROM spans").await;
    for (result, setting) in [(count(&engine).await, "api_timeout"), (of_sql, "max_sql_duration")] {
        let error = result.unwrap_err();
        assert_eq!(error.kind(), ErrorKind::Invalid, "{error}");
        for part in ["cannot finish within 20s", setting, "128 blocks", "with(sample=true)"] {
            assert!(error.to_string().contains(part), "{part}: {error}");
        }
    }
    // Its client may need only the first rows.
    assert_eq!(rows(&engine, "SELECT span_id FROM spans").await.unwrap(), BLOCKS);

    // The store recovers after the blocks were shuffled, and each is still read once.
    let mut counting = Box::pin(count(&engine));
    assert!(tokio::time::timeout(OVERLOAD.hang * 3 * 128, &mut counting).await.is_err());
    store.set_faults(Faults::default());
    assert_eq!(counting.await.unwrap(), BLOCKS);
}
