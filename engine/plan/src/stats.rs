//! Shows the counters of our plan nodes to DataFusion, and adds up those of a whole plan.

use std::sync::Arc;

use datafusion::physical_plan::{
    ExecutionPlan, Metric,
    metrics::{Count, MetricValue, MetricsSet, Time},
};
use skein_query::ScanStats;
use skein_source::stats::{ScanMetrics, stats_of_counters};

/// Returns the counters in the form in which DataFusion shows them beside a node.
pub fn metrics_set(metrics: &ScanMetrics) -> MetricsSet {
    let count = |total: u64| {
        let count = Count::new();
        count.add(total as usize);
        count
    };
    let mut set = MetricsSet::new();
    let mut push = |value| set.push(Arc::new(Metric::new(value, None)));
    push(MetricValue::OutputRows(count(metrics.output_rows())));
    let time = Time::new();
    time.add_duration(metrics.busy_time());
    push(MetricValue::Time { name: "busy".into(), time });
    for (name, total) in metrics.counters().filter(|(_, total)| *total > 0) {
        push(MetricValue::Count { name: name.into(), count: count(total) });
    }
    set
}

/// Returns the last line of `explain` with `analyze`, from the reads of `planning` and of all `nodes`.
pub fn store_totals(planning: &ScanStats, nodes: &ScanStats) -> String {
    let all = planning.plus(nodes);
    format!(
        "\nObject store: {} requests, {} bytes (planning: {} requests, {} bytes)\n",
        all.store_requests, all.store_bytes, planning.store_requests, planning.store_bytes
    )
}

/// Returns the sum of the counters of all nodes of `plan`.
pub fn stats_of_plan(plan: &Arc<dyn ExecutionPlan>) -> ScanStats {
    let own = plan.metrics().map(|set| {
        stats_of_counters(|name| set.sum_by_name(name).map_or(0, |sum| sum.as_usize() as u64))
    });
    let children = plan.children().into_iter();
    children.fold(own.unwrap_or_default(), |sum, child| sum.plus(&stats_of_plan(child)))
}
