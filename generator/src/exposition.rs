//! Writes series in Prometheus's text format, for people who want to look at them.

use std::fmt::Write;

use crate::series::table::{Kind, Series, Value};

/// Writes series as text. All series of a metric must be added one after another, because each
/// change of the metric begins a new `# TYPE` line.
#[derive(Debug, Default)]
pub struct TextWriter {
    text: String,
    metric: String,
    /// Whether the metric is a histogram with classic buckets.
    is_classic: bool,
}

impl TextWriter {
    /// Appends a series.
    pub fn add(&mut self, series: &Series<'_>) {
        let name = &**series.name;
        let metric = match (series.kind, series.value) {
            // The parts of a histogram have names of their own, such as `x_bucket`. The metric is
            // called `x`.
            (Kind::Histogram, Value::Number(_)) => name.rsplit_once('_').map_or(name, |(it, _)| it),
            _ => name,
        };
        if metric != self.metric {
            let kind = match series.kind {
                Kind::Counter => "counter",
                Kind::Gauge => "gauge",
                Kind::Histogram => "histogram",
            };
            self.metric = metric.to_owned();
            self.is_classic =
                series.kind == Kind::Histogram && matches!(series.value, Value::Number(_));
            self.line(format_args!("# TYPE {metric} {kind}"));
        }
        match series.value {
            Value::Number(value) => self.value(name, series, series.le.map(|le| &**le), value),
            // The classic buckets have said the same already.
            Value::Native(_) if self.is_classic => {}
            Value::Native(native) => {
                // The text format has no native histograms: their buckets are shown as classic
                // ones.
                let mut total = native.zeros;
                for (index, count) in native.buckets() {
                    total += count;
                    let le = native.upper_bound(index).to_string();
                    self.value(&format!("{name}_bucket"), series, Some(&le), total as f64);
                }
                self.value(&format!("{name}_bucket"), series, Some("+Inf"), native.count() as f64);
                self.value(&format!("{name}_sum"), series, None, native.sum);
                self.value(&format!("{name}_count"), series, None, native.count() as f64);
            }
            Value::Ended => {}
        }
    }

    fn line(&mut self, line: std::fmt::Arguments<'_>) {
        // Writing into a string cannot fail.
        let _ = writeln!(self.text, "{line}");
    }

    fn value(&mut self, name: &str, series: &Series<'_>, le: Option<&str>, value: f64) {
        let own = series.labels.iter().map(|(name, value)| (&**name, &**value));
        let labels: Vec<String> = own
            .chain(le.map(|le| ("le", le)))
            .map(|(name, value)| format!("{name}=\"{}\"", escaped(value)))
            .collect();
        self.line(format_args!("{name}{{{}}} {value}", labels.join(",")));
    }

    /// Returns the text so far.
    pub fn finish(self) -> String {
        self.text
    }
}

/// Returns the value of a label as it stands between its quotes.
pub(crate) fn escaped(value: &str) -> String {
    value.replace('\\', r"\\").replace('"', r#"\""#).replace('\n', r"\n")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::series::native::NativeHistogram;

    #[test]
    fn a_histogram_with_both_kinds_of_buckets_is_shown_once() {
        let native = NativeHistogram::new(3, 160);
        let series = |name: &str, value: Value<'_>| {
            let mut writer = TextWriter::default();
            let count = ("seconds_count".into(), Value::Number(0.0));
            let shown = [count, (name.into(), value)];
            for (name, value) in &shown {
                writer.add(&Series {
                    name,
                    kind: Kind::Histogram,
                    labels: &[],
                    le: None,
                    value: *value,
                    since_unix_milli: 0,
                    is_new: false,
                    exemplars: &[],
                });
            }
            writer.finish()
        };
        let both = series("seconds", Value::Native(&native));
        assert_eq!(both.matches("seconds_count{} 0").count(), 1, "{both}");
        let other = series("size", Value::Native(&native));
        assert!(other.contains("size_count{} 0"), "{other}");
    }
}
