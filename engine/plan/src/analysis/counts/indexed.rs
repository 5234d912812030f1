//! Counts the spans of indexed blocks with metrics queries, which rollups and rollup tables answer.
//!
//! A histogram takes 512 bytes per operation, step and status. So the operations are listed first, and
//! folded services are not asked for their names.

use std::{collections::BTreeSet, sync::Arc};

use skein_base::{
    error::{ErrorKind, Result},
    time::intervals::Intervals,
};
use skein_proto::otlp::common::v1::any_value::Value;
use skein_query::MetricsRequest;
use skein_series::result::Series;
use skein_source::{scan_plan::ScanPlan, set::SourceSet};
use skein_traceql::Static;

use super::{NANOS_PER_SECOND, cells::cell_of, table::CountTable};
use crate::{
    analysis::Analysis,
    run_metrics::{FoundSeries, metrics_over},
};

const SERVICE: &str = "resource.service.name";

/// Adds the indexed spans that start in `intervals`. Errors: those of the sources, `Exhausted`.
pub(super) async fn count(
    analysis: &Analysis,
    intervals: Intervals,
    table: &mut CountTable,
) -> Result<()> {
    let all = analysis.unmerged().await?;
    let Some(part) = all.indexed() else { return Ok(()) };
    let plan = ScanPlan { indexed: Some(part.clone()), ..ScanPlan::empty(all.tenant().clone()) };
    let queries = Queries { analysis, sources: Arc::new(all.over(plan)), intervals };

    let mut listing = None;
    if table.folded_services().is_empty() {
        match *listing.insert(queries.list_operations("", table).await?) {
            Listing::Empty => return Ok(()),
            Listing::Complete if table.folded_services().is_empty() => {
                return add_series(table, &queries.histograms("", "name, status").await?, false);
            }
            _ => {}
        }
    }
    let by_service = queries.histograms("", "status").await?;
    let services: BTreeSet<&str> = by_service.series.iter().map(|it| text(it, SERVICE)).collect();
    // No filter selects the spans without a service name.
    if services.contains("") {
        table.service("".into()).fold();
    }
    if let (None, Some(filter)) = (listing, named_services(&services, table)) {
        listing = Some(queries.list_operations(&filter, table).await?);
    }
    if listing == Some(Listing::TooLarge) {
        table.is_degraded = true;
        services.iter().for_each(|&it| table.service(it.into()).fold());
    }
    add_series(table, &by_service, true)?;
    if let Some(filter) = named_services(&services, table) {
        add_series(table, &queries.histograms(&filter, "name, status").await?, false)?;
    }
    Ok(())
}

#[derive(Clone, Copy, PartialEq)]
enum Listing {
    Empty,
    Complete,
    TooLarge,
}

struct Queries<'a> {
    analysis: &'a Analysis,
    sources: Arc<SourceSet>,
    intervals: Intervals,
}

impl Queries<'_> {
    /// Adds the operations that pass `filter` without their counts, and folds services if necessary.
    async fn list_operations(&self, filter: &str, table: &mut CountTable) -> Result<Listing> {
        let query = format!("{{ {filter} }} | count_over_time() by ({SERVICE}, name)");
        let whole = Intervals::of_instant(self.intervals.start(), self.intervals.end())?;
        let found = match self.run(query, whole).await {
            Err(error) if error.kind() == ErrorKind::Exhausted => return Ok(Listing::TooLarge),
            found => found?,
        };
        for series in &found.series {
            table.service(text(series, SERVICE).into()).operation(text(series, "name"));
        }
        table.limit_operations();
        Ok(if found.series.is_empty() { Listing::Empty } else { Listing::Complete })
    }

    async fn histograms(&self, filter: &str, by: &str) -> Result<FoundSeries> {
        let query = format!("{{ {filter} }} | histogram_over_time(duration) by ({SERVICE}, {by})");
        self.run(query, self.intervals).await
    }

    async fn run(&self, query: String, intervals: Intervals) -> Result<FoundSeries> {
        let Analysis { context, partitions, metrics, .. } = self.analysis;
        let request = MetricsRequest::new(query, intervals);
        let found =
            metrics_over(self.sources.clone(), &request, None, *partitions, context).await?;
        metrics.add(&found.stats);
        Ok(found)
    }
}

/// Returns the shortest filter for those of `services` that are not folded, or None if all are. Tables
/// evaluate each term for each of their keys.
fn named_services(services: &BTreeSet<&str>, table: &CountTable) -> Option<String> {
    let any = |names: &[&str]| {
        let terms = names.iter().map(|&it| format!("{SERVICE} = {}", Static::String(it.into())));
        terms.collect::<Vec<_>>().join(" || ")
    };
    let (folded, named): (Vec<&str>, Vec<&str>) =
        services.iter().copied().partition(|it| table.is_folded(it));
    match (named.len(), folded.len()) {
        (0, _) => None,
        (_, 0) => Some(String::new()),
        (some, others) if some <= others || services.contains("") => Some(any(&named)),
        _ => Some(format!("!({})", any(&folded))),
    }
}

/// Adds the histograms of either the folded services or the others.
fn add_series(table: &mut CountTable, found: &FoundSeries, of_folded: bool) -> Result<()> {
    for series in &found.series {
        let (service, failed) = (text(series, SERVICE), text(series, "status") == "error");
        if table.is_folded(service) == of_folded
            && let Some(Value::DoubleValue(seconds)) = label(series, "__bucket")
        {
            let bucket = (seconds * NANOS_PER_SECOND as f64).log2().round() as usize;
            let cells = table.service(service.into()).operation(text(series, "name"));
            for (step, &count) in series.values.iter().enumerate().filter(|it| *it.1 >= 1.0) {
                cells.add(cell_of(step, failed, bucket), count as u64);
            }
        }
    }
    table.settle()
}

fn label<'a>(series: &'a Series, key: &str) -> Option<&'a Value> {
    series.labels.iter().find(|label| label.key == key)?.value.as_ref()?.value.as_ref()
}

fn text<'a>(series: &'a Series, key: &str) -> &'a str {
    match label(series, key) {
        Some(Value::StringValue(text)) => text,
        _ => "",
    }
}
