//! Runs random metrics queries and SQL aggregates on two copies of the store, with and without rollup
//! tables. The model has only bounds for counts, but these results must be equal.

use std::sync::Arc;

use futures::TryStreamExt;
use skein_base::{tenant::TenantId, time::intervals::Intervals};
use skein_catalog::manifest::manifest_path;
use skein_engine::service::SqlService;
use skein_query::{MetricsRequest, QueryService};
use skein_source::live::LiveSpans;
use skein_testkit::{random::Random, sources::TestLive};

use crate::{
    Situation,
    checks::texts_of,
    process::Reader,
    time::{DAY, HOUR, MINUTE, SECOND},
    world::Simulation,
};

/// One in this many checks is followed by a comparison.
const RARITY: u64 = 8;

/// The sorted rows or series of a result, and the number of row groups that it needed.
type Answer = (Vec<String>, u64);

impl Simulation {
    /// Sometimes compares one query of each kind.
    pub fn compare_rollups(&mut self) {
        // A separate generator leaves the random numbers of the steps alone.
        let mut random = Random::new(crc32fast::hash(&self.now().to_le_bytes()).into());
        if self.damage.is_some() || !random.one_in(RARITY) {
            return;
        }
        let Some(mut manifest) = self.manifest() else { return };
        let spans = self.tenant().traces.values().flat_map(|trace| &trace.spans);
        let starts: Vec<u64> =
            spans.filter(|it| !it.may_be_downsampled).map(|it| it.start).collect();
        if starts.is_empty() || manifest.segments.iter().all(|it| it.table_directory().is_none()) {
            return;
        }
        let (tenant, mut objects) = (&self.tenant().id, self.objects());
        // No scan can replace the tables of discarded spans.
        for tables in
            manifest.segments.iter_mut().filter_map(|it| Arc::make_mut(it).tables.as_mut())
        {
            (tables.directory, tables.spans, tables.calls) = (None, None, None);
        }
        objects.get_mut(&manifest_path(tenant).to_string()).unwrap().bytes =
            manifest.to_bytes().unwrap();
        let stores = [self.snapshot(), self.bucket.copy_with(objects)];
        let live = Arc::new(TestLive::default());
        live.replace(self.node().ingester.live(tenant));

        let time = random.pick(&starts);
        let ((query, intervals), statement) =
            (draw_metrics(&mut random, time), draw_statement(&mut random, time));
        let answers = self.process().run(async {
            let [tables, scans] = stores.map(|it| Reader::cold(it, live.clone(), &self.settings));
            [
                (
                    Situation::MetricsFromTablesCompared,
                    format!("{query} over {intervals:?}"),
                    metrics(&tables, tenant, &query, intervals).await,
                    metrics(&scans, tenant, &query, intervals).await,
                ),
                (
                    Situation::SqlFromTablesCompared,
                    statement.clone(),
                    sql(&tables, tenant, &statement).await,
                    sql(&scans, tenant, &statement).await,
                ),
            ]
        });
        let Some(answers) = answers else { return self.restart(0) };
        for (situation, text, (found, row_groups), (expected, scanned)) in answers {
            assert_eq!(found, expected, "rollup tables change the result of {text}");
            if row_groups < scanned && !found.is_empty() {
                self.reach(situation);
            }
        }
    }
}

/// Returns a metrics query whose range includes `time`.
fn draw_metrics(random: &mut Random, time: u64) -> (String, Intervals) {
    let filter = random.pick(&[
        "true",
        "status = error",
        "nestedSetParent < 0",
        "duration >= 0s",
        "duration > 1s",
        "duration > 1234ms",
        "statusMessage != `x`",
        "nestedSetParent < 0 && rootName = name",
        "!(event:name = `exception`)",
    ]);
    let function = random.pick(&[
        "count_over_time()",
        "min_over_time(duration)",
        "max_over_time(duration)",
        "histogram_over_time(duration)",
    ]);
    let keys = random.pick(&["", " by (status)", " by (name)", " by (resource.service.name)"]);
    let step = random.pick(&[15 * SECOND, 28 * SECOND, MINUTE, HOUR, 6 * HOUR]);
    let start = time - (1 + random.below(60)) * step;
    let intervals = Intervals::of_range(start, start + 64 * step, step).unwrap();
    (format!("{{ {filter} }} | {function}{keys}"), intervals)
}

/// Returns an SQL aggregate whose range includes `time`.
fn draw_statement(random: &mut Random, time: u64) -> String {
    let key = random.pick(&[
        "name",
        "status",
        "parent_span_id IS NULL",
        "CAST(date_trunc('minute', start_time) AS BIGINT)",
    ]);
    let aggregate = random.pick(&[
        "sum(weight)",
        "sum(duration_nanos)",
        "min(duration_nanos)",
        "max(duration_nanos)",
        "median(duration_nanos)",
    ]);
    let filter = random.pick(&["true", "true", "status = 'error'", "duration_nanos > 1000000000"]);
    let start = time - time % random.pick(&[1, MINUTE, HOUR, 100 * DAY]);
    format!(
        "SELECT {key} AS k, count(*), {aggregate} FROM spans WHERE {filter} AND start_time >= to_timestamp_nanos({start}) GROUP BY 1"
    )
}

async fn metrics(reader: &Reader, tenant: &TenantId, text: &str, intervals: Intervals) -> Answer {
    let query = reader.engine.metrics(tenant, MetricsRequest::new(text, intervals), None);
    let answer = reader.query(tenant, query).await.expect(text);
    let mut series: Vec<String> =
        answer.series.iter().map(|it| format!("{:?} {:?}", it.labels, it.samples)).collect();
    series.sort();
    (series, answer.stats.row_groups + answer.stats.row_groups_cached)
}

async fn sql(reader: &Reader, tenant: &TenantId, text: &str) -> Answer {
    let query = async {
        let run = reader.engine.prepare(tenant, text).await?.run(None).await?;
        let batches: Vec<_> = run.batches.try_collect().await?;
        let mut rows: Vec<String> =
            batches.iter().flat_map(texts_of).map(|row| row.join(", ")).collect();
        rows.sort();
        let stats = run.cost.stats().await.unwrap();
        Ok((rows, stats.row_groups + stats.row_groups_cached))
    };
    reader.query(tenant, query).await.expect(text)
}
