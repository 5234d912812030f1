//! Tells the users of Grafana that a metrics result is inexact. Its Tempo data source ignores the `status`
//! and `message` of a response, so the warning is a series, in a form that the query's panel displays.

use axum::http::HeaderMap;
use skein_proto::{
    otlp::common::v1::{KeyValue, any_value},
    tempo::{Sample, TimeSeries},
};
use skein_query::MetricsResult;
use skein_series::compare::{META_TYPE, META_TYPES};
use skein_spans::value::{Value, key_value};
use skein_traceql::{MetricsExpr, MetricsFunction, OverTime, QueryBody};

/// Enables or disables the series. Streaming needs it: over gRPC, Grafana sends the custom headers of
/// the data source, but otherwise looks like any Go client.
const SWITCH_HEADER: &str = "x-skein-warning-series";
/// Grafana forwards this over HTTP for queries from a browser.
const BROWSER_HEADER: &str = "x-datasource-uid";
/// Rules and server-side expressions would take the warning for data. The standalone plugin does not
/// forward `FromAlert`.
const COMPUTING_HEADERS: [&str; 3] = ["fromalert", "x-rule-uid", "x-grafana-from-expr"];

const BUCKET: &str = "__bucket";

/// Returns true if the result of a request is only displayed.
pub(crate) fn is_from_panel(headers: &HeaderMap) -> bool {
    let is_enabled = match headers.get(SWITCH_HEADER) {
        Some(value) => value.as_bytes().eq_ignore_ascii_case(b"true"),
        None => headers.contains_key(BROWSER_HEADER),
    };
    is_enabled && !COMPUTING_HEADERS.iter().any(|it| headers.contains_key(*it))
}

/// Returns the series to add to the `result` of `query`: none if it is exact.
pub(super) fn warning_series(
    query: &str,
    result: &MetricsResult,
    end_unix_nano: u64,
) -> Vec<TimeSeries> {
    let Some((word, reason)) = warning_of(result) else { return Vec::new() };
    let Ok(QueryBody::Metrics(expr)) = skein_traceql::parse(query).map(|it| it.body) else {
        return Vec::new();
    };
    let text = format!("{word}: {reason}");
    let series = |labels: Vec<KeyValue>, value: f64| TimeSeries {
        labels,
        samples: vec![Sample { value, timestamp_ms: (end_unix_nano / 1_000_000) as i64 }],
        ..TimeSeries::default()
    };
    match function_of(&expr) {
        // Traces Drilldown shows a card per attribute, titled with its key, largest difference first.
        Some(MetricsFunction::Compare { .. }) => {
            let labels = |group: &str| vec![label(META_TYPE, group), label(&text, "warning")];
            META_TYPES
                .into_iter()
                .zip([0.0, 1.0])
                .map(|(group, it)| series(labels(group), it))
                .collect()
        }
        Some(MetricsFunction::OverTime { function: OverTime::Histogram, .. }) => {
            Vec::from_iter(heatmap_row(&result.series, word))
        }
        // The legend shows the value of a series' only label.
        _ => vec![series(vec![label("__warning", &text)], f64::NAN)],
    }
}

fn warning_of(result: &MetricsResult) -> Option<(&'static str, &'static str)> {
    let stats = &result.stats;
    let warnings = [
        (stats.scans_with_gaps > 0, ("Thinned", "totals can be too low")),
        (stats.scans_estimated > 0, ("Estimated", "downsampled time range")),
        (stats.row_groups_out_of_sample > 0, ("Sampled", "values are estimates")),
        (result.omitted_attributes > 0, ("Partial", "some attributes are omitted")),
    ];
    warnings.into_iter().find_map(|(applies, warning)| applies.then_some(warning))
}

fn function_of(expr: &MetricsExpr) -> Option<&MetricsFunction> {
    match expr {
        MetricsExpr::Pipeline { function, .. } => Some(function),
        MetricsExpr::SecondStages { input, .. } => function_of(input),
        MetricsExpr::Binary { lhs, rhs, .. } => function_of(lhs).or_else(|| function_of(rhs)),
        MetricsExpr::Scalar(_) => None,
    }
}

/// Returns an empty bucket below the others, with `word` after its bound. The axis shows the whole
/// name. Its leading number sorts the rows, and Traces Drilldown turns it into a duration filter.
fn heatmap_row(all: &[TimeSeries], word: &str) -> Option<TimeSeries> {
    let bound_of = |series: &TimeSeries| match series
        .labels
        .iter()
        .find(|it| it.key == BUCKET)?
        .value
        .as_ref()?
        .value
    {
        Some(any_value::Value::DoubleValue(bound)) => Some(bound),
        _ => None,
    };
    let bound = all.iter().filter_map(bound_of).reduce(f64::min)? / 2.0;
    Some(TimeSeries {
        labels: vec![label(BUCKET, &format!("{bound} ({word})"))],
        samples: all.first()?.samples.iter().map(|it| Sample { value: 0.0, ..*it }).collect(),
        ..TimeSeries::default()
    })
}

fn label(key: &str, text: &str) -> KeyValue {
    key_value(key, &Value::from(text))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_panel_gets_a_form_that_it_displays() {
        let bucket = |bound: f64| TimeSeries {
            labels: vec![key_value(BUCKET, &Value::Float(bound))],
            ..TimeSeries::default()
        };
        let mut result =
            MetricsResult { series: vec![bucket(2.0), bucket(0.5)], ..Default::default() };
        assert_eq!(warning_series("{ } | rate()", &result, 0), []);
        result.stats.row_groups_out_of_sample = 1;
        let text = "Sampled: values are estimates";
        for (query, expected) in [
            ("{ name = `a | compare(` } | rate()", label("__warning", text)),
            ("{ } | histogram_over_time(duration)", label(BUCKET, "0.25 (Sampled)")),
            ("{ } | compare({ status = error })", label(text, "warning")),
        ] {
            assert_eq!(warning_series(query, &result, 0)[0].labels.last(), Some(&expected));
        }
    }
}
