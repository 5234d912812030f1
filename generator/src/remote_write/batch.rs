//! Series as requests of remote write 2.0.

use std::sync::Arc;

use hashbrown::HashMap;
use skein_proto::remote_write_v2::{
    BucketSpan, Exemplar, Histogram, Metadata, MetricType, Request, Sample, TimeSeries,
};

use super::messages::STALE;
use crate::{
    labels::Label,
    series::{
        native::{NativeHistogram, ZERO_THRESHOLD},
        table::{Kind, Series, Value},
    },
};

/// Puts the samples of a collection into requests.
pub struct BatchWriter<'a> {
    now_unix_milli: i64,
    trace_id_label: &'a str,
    samples_max: usize,
    request: Request,
    symbols: HashMap<Arc<str>, u32, foldhash::fast::FixedState>,
    samples: usize,
    /// The labels of the last series, and the places of their texts in `request.symbols`. The next
    /// series often has the same labels.
    last_labels: (*const Label, Vec<u32>),
    done: &'a mut dyn FnMut(Request, usize),
}

impl<'a> BatchWriter<'a> {
    /// Makes a writer of samples with the time `now_unix_milli`. `done` receives each request with
    /// its number of samples, which is at most one more than `samples_max`.
    pub fn new(
        now_unix_milli: i64,
        trace_id_label: &'a str,
        samples_max: usize,
        done: &'a mut dyn FnMut(Request, usize),
    ) -> Self {
        Self {
            now_unix_milli,
            trace_id_label,
            samples_max,
            request: Request::default(),
            symbols: HashMap::default(),
            samples: 0,
            last_labels: (std::ptr::null(), Vec::new()),
            done,
        }
    }

    fn symbol(&mut self, text: &Arc<str>) -> u32 {
        if let Some(&at) = self.symbols.get(text) {
            return at;
        }
        if self.request.symbols.is_empty() {
            self.request.symbols.push(String::new());
        }
        let at = self.request.symbols.len() as u32;
        self.request.symbols.push((**text).to_owned());
        self.symbols.insert(text.clone(), at);
        at
    }

    /// Adds the value of `series`. A series that was not sent before also gets a zero for the time
    /// when it began, so that `rate` and `increase` see what was counted since.
    pub fn add(&mut self, series: &Series<'_>) {
        let now = self.now_unix_milli;
        let labels_refs = self.labels(series);
        let started = if series.kind == Kind::Gauge { 0 } else { series.since_unix_milli };
        let starts_at_zero = series.is_new && series.kind != Kind::Gauge && started < now;
        let number = |value, timestamp| Sample { value, timestamp, start_timestamp: started };
        let (mut samples, mut histograms) = (Vec::new(), Vec::new());
        match series.value {
            Value::Number(value) => {
                samples.extend(starts_at_zero.then(|| number(0.0, started)));
                samples.push(number(value, now));
            }
            Value::Ended => samples.push(number(f64::from_bits(STALE), now)),
            Value::Native(native) => {
                let empty = || Histogram {
                    schema: native.schema,
                    zero_threshold: ZERO_THRESHOLD,
                    timestamp: started,
                    start_timestamp: started,
                    ..Histogram::default()
                };
                histograms.extend(starts_at_zero.then(empty));
                histograms.push(native_message(native, now, started));
            }
        }
        let exemplars = series.exemplars.iter().map(|exemplar| {
            let id = exemplar.trace_id.to_short_hex();
            let labels_refs =
                vec![self.symbol(&self.trace_id_label.into()), self.symbol(&id.into())];
            Exemplar { labels_refs, value: exemplar.value, timestamp: exemplar.time_unix_milli }
        });
        let exemplars = exemplars.collect();
        let r#type = match series.kind {
            Kind::Counter => MetricType::Counter,
            Kind::Gauge => MetricType::Gauge,
            Kind::Histogram => MetricType::Histogram,
        };
        let metadata = Some(Metadata { r#type: r#type.into(), help_ref: 0, unit_ref: 0 });
        self.samples += samples.len() + histograms.len();
        self.request.timeseries.push(TimeSeries {
            labels_refs,
            samples,
            histograms,
            exemplars,
            metadata,
        });
        if self.samples >= self.samples_max {
            self.finish_request();
        }
    }

    /// Returns all labels of a series, sorted by name, as the places of each name and value in
    /// `request.symbols`.
    fn labels(&mut self, series: &Series<'_>) -> Vec<u32> {
        if self.last_labels.0 != series.labels.as_ptr() {
            let mut refs = std::mem::take(&mut self.last_labels.1);
            refs.clear();
            for (name, value) in series.labels {
                refs.extend([self.symbol(name), self.symbol(value)]);
            }
            self.last_labels = (series.labels.as_ptr(), refs);
        }
        let own = [Some(("__name__", series.name)), series.le.map(|le| ("le", le))];
        let own: Vec<(&str, [u32; 2])> = own
            .into_iter()
            .flatten()
            .map(|(name, value)| (name, [self.symbol(&name.into()), self.symbol(value)]))
            .collect();
        let mut own = own.into_iter().peekable();
        let mut refs = Vec::with_capacity(self.last_labels.1.len() + 4);
        for ((name, _), symbols) in series.labels.iter().zip(self.last_labels.1.as_chunks::<2>().0)
        {
            while let Some((_, symbols)) = own.next_if(|(own, _)| *own < &**name) {
                refs.extend(symbols);
            }
            refs.extend(symbols);
        }
        refs.extend(own.flat_map(|(_, symbols)| symbols));
        refs
    }

    fn finish_request(&mut self) {
        if self.samples > 0 {
            (self.done)(std::mem::take(&mut self.request), std::mem::take(&mut self.samples));
        }
        self.symbols.clear();
        self.last_labels.0 = std::ptr::null();
    }

    /// Passes the last request to `done`.
    pub fn finish(mut self) {
        self.finish_request();
    }
}

fn native_message(native: &NativeHistogram, now: i64, started: i64) -> Histogram {
    let mut message = Histogram {
        count: native.count(),
        sum: native.sum,
        schema: native.schema,
        zero_threshold: ZERO_THRESHOLD,
        zero_count: native.zeros,
        timestamp: now,
        start_timestamp: started,
        ..Histogram::default()
    };
    let (mut next, mut before) = (0, 0);
    for (index, count) in native.buckets() {
        match message.positive_spans.last_mut() {
            Some(span) if index == next => span.length += 1,
            _ => message.positive_spans.push(BucketSpan { offset: index - next, length: 1 }),
        }
        message.positive_deltas.push(count as i64 - before);
        (next, before) = (index + 1, count as i64);
    }
    message
}
