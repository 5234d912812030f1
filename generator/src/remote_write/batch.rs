//! Encodes series as requests of remote write 2.0. A collection has hundreds of thousands of series,
//! so each is written into the bytes of its request, without a message of its own.

use prost::{
    Message,
    encoding::{double, message},
};
use skein_proto::remote_write_v2::{BucketSpan, Exemplar, Histogram, Metadata, MetricType, Sample};
use skein_spans::{
    otlp::wire::{write_bytes_field, write_varint},
    pool::Pool,
};

use super::messages::{STALE, field};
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
    /// The texts of the current request, its encoded series, and their number of samples.
    symbols: Pool,
    timeseries: Vec<u8>,
    samples: usize,
    /// The labels of the last series. The next series often has the same.
    last_labels: LastLabels,
    samples_writer: SampleWriter,
    /// The following are reused for each series.
    labels_refs: Vec<u8>,
    exemplar: Exemplar,
    series: Vec<u8>,
    done: &'a mut dyn FnMut(&[u8], usize),
}

#[derive(Default)]
struct LastLabels {
    /// None at the start of a request.
    labels: Option<*const [Label]>,
    /// The symbol of each name and value, as varints.
    refs: Vec<u8>,
    /// The positions in `refs` at which `__name__` and `le` belong.
    name_at: usize,
    le_at: usize,
}

/// Encodes samples. Their times rarely differ from one sample to the next, so these stay encoded.
#[derive(Default)]
struct SampleWriter {
    /// The timestamp and the start timestamp of the last sample, and their fields.
    times: (i64, i64),
    encoded_times: Vec<u8>,
    sample: Vec<u8>,
}

impl SampleWriter {
    fn write(&mut self, value: f64, timestamp: i64, start_timestamp: i64, out: &mut Vec<u8>) {
        if self.times != (timestamp, start_timestamp) {
            self.times = (timestamp, start_timestamp);
            self.encoded_times.clear();
            Sample { value: 0.0, timestamp, start_timestamp }.encode_raw(&mut self.encoded_times);
        }
        self.sample.clear();
        if value != 0.0 {
            double::encode(field::VALUE, &value, &mut self.sample);
        }
        self.sample.extend_from_slice(&self.encoded_times);
        write_bytes_field(out, field::SAMPLES, &self.sample);
    }
}

/// Appends the symbols of a label as varints.
fn write_refs(out: &mut Vec<u8>, symbols: &mut Pool, name: &str, value: &str) {
    write_varint(out, symbols.intern(name.as_bytes()).into());
    write_varint(out, symbols.intern(value.as_bytes()).into());
}

/// Returns a table of symbols, whose first must be the empty text.
fn new_symbols() -> Pool {
    let mut symbols = Pool::default();
    symbols.intern(b"");
    symbols
}

impl<'a> BatchWriter<'a> {
    /// Makes a writer of samples with the time `now_unix_milli`. `done` receives each encoded request
    /// with its number of samples, which is at most one more than `samples_max`.
    pub fn new(
        now_unix_milli: i64,
        trace_id_label: &'a str,
        samples_max: usize,
        done: &'a mut dyn FnMut(&[u8], usize),
    ) -> Self {
        Self {
            now_unix_milli,
            trace_id_label,
            samples_max,
            symbols: new_symbols(),
            timeseries: Vec::new(),
            samples: 0,
            last_labels: LastLabels::default(),
            samples_writer: SampleWriter::default(),
            labels_refs: Vec::new(),
            exemplar: Exemplar::default(),
            series: Vec::new(),
            done,
        }
    }

    /// Adds the value of `series`. A series that was not sent before also gets a zero for the time
    /// when it began, so that `rate` and `increase` see what was counted since.
    ///
    /// Lists of labels are told apart by their addresses. The list of the previous call must still exist
    /// unchanged, or this series may get its labels.
    pub fn add(&mut self, series: &Series<'_>) {
        self.series.clear();
        self.write_labels(series);
        self.write_samples(series);
        for exemplar in series.exemplars {
            let name = self.symbols.intern(self.trace_id_label.as_bytes());
            let id = self.symbols.intern(exemplar.trace_id.to_short_hex().as_bytes());
            self.exemplar.labels_refs.clear();
            self.exemplar.labels_refs.extend([name, id]);
            self.exemplar.value = exemplar.value;
            self.exemplar.timestamp = exemplar.time_unix_milli;
            message::encode(field::EXEMPLARS, &self.exemplar, &mut self.series);
        }
        let r#type = match series.kind {
            Kind::Counter => MetricType::Counter,
            Kind::Gauge => MetricType::Gauge,
            Kind::Histogram => MetricType::Histogram,
        };
        let metadata = Metadata { r#type: r#type.into(), help_ref: 0, unit_ref: 0 };
        message::encode(field::METADATA, &metadata, &mut self.series);
        write_bytes_field(&mut self.timeseries, field::TIMESERIES, &self.series);
        if self.samples >= self.samples_max {
            self.finish_request();
        }
    }

    fn write_samples(&mut self, series: &Series<'_>) {
        let now = self.now_unix_milli;
        let started = if series.kind == Kind::Gauge { 0 } else { series.since_unix_milli };
        let starts_at_zero = series.is_new
            && series.kind != Kind::Gauge
            && started < now
            && !matches!(series.value, Value::Ended);
        let out = &mut self.series;
        match series.value {
            Value::Number(value) => {
                if starts_at_zero {
                    self.samples_writer.write(0.0, started, started, out);
                }
                self.samples_writer.write(value, now, started, out);
            }
            Value::Ended => self.samples_writer.write(f64::from_bits(STALE), now, started, out),
            Value::Native(native) => {
                if starts_at_zero {
                    let empty = Histogram {
                        schema: native.schema,
                        zero_threshold: ZERO_THRESHOLD,
                        timestamp: started,
                        start_timestamp: started,
                        ..Histogram::default()
                    };
                    message::encode(field::HISTOGRAMS, &empty, out);
                }
                message::encode(field::HISTOGRAMS, &native_message(native, now, started), out);
            }
        }
        self.samples += 1 + usize::from(starts_at_zero);
    }

    /// Writes all labels of a series, sorted by name, as the symbols of each name and value.
    fn write_labels(&mut self, series: &Series<'_>) {
        let symbols = &mut self.symbols;
        let last = &mut self.last_labels;
        if !last.labels.is_some_and(|labels| std::ptr::eq(labels, series.labels)) {
            last.labels = Some(std::ptr::from_ref(series.labels));
            last.refs.clear();
            last.name_at = 0;
            last.le_at = 0;
            for (name, value) in series.labels {
                write_refs(&mut last.refs, symbols, name, value);
                if &**name <= "__name__" {
                    last.name_at = last.refs.len();
                }
                if &**name <= "le" {
                    last.le_at = last.refs.len();
                }
            }
        }
        let refs = &mut self.labels_refs;
        refs.clear();
        refs.extend_from_slice(&last.refs[..last.name_at]);
        write_refs(refs, symbols, "__name__", series.name);
        refs.extend_from_slice(&last.refs[last.name_at..last.le_at]);
        if let Some(le) = series.le {
            write_refs(refs, symbols, "le", le);
        }
        refs.extend_from_slice(&last.refs[last.le_at..]);
        write_bytes_field(&mut self.series, field::LABELS_REFS, refs);
    }

    fn finish_request(&mut self) {
        if self.samples == 0 {
            return;
        }
        let symbols = std::mem::replace(&mut self.symbols, new_symbols());
        let mut request = Vec::new();
        for at in 0..symbols.len() as u32 {
            write_bytes_field(&mut request, field::SYMBOLS, symbols.get(at));
        }
        request.append(&mut self.timeseries);
        (self.done)(&request, std::mem::take(&mut self.samples));
        self.last_labels.labels = None;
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

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use std::sync::Arc;

    use skein_proto::{remote_write_v1 as v1, remote_write_v2 as v2};
    use skein_spans::TraceId;

    use super::*;
    use crate::{
        remote_write::messages::{Contents, to_v1},
        series::histogram,
    };

    fn labels_of(pairs: &[(&str, &str)]) -> Vec<v1::Label> {
        let bytes = |text: &str| text.to_owned().into();
        pairs.iter().map(|it| v1::Label { name: bytes(it.0), value: bytes(it.1) }).collect()
    }

    #[test]
    fn requests_decode_as_the_generated_messages_of_both_versions() {
        let long = "x".repeat(300);
        let own = [("A", "1"), ("job", long.as_str()), ("zone", "le")];
        let labels: Vec<Label> =
            own.iter().map(|&(name, value)| (name.into(), value.into())).collect();
        let [name, le]: [Arc<str>; 2] = ["seconds".into(), "+Inf".into()];
        let trace_id = TraceId(0xabc_u128.to_be_bytes());
        let exemplars =
            [histogram::Exemplar { bucket: 0, trace_id, value: 0.5, time_unix_milli: 8 }];
        let mut native = NativeHistogram::new(3, 160);
        native.observe(0.5, 2);
        let bucket = Series {
            name: &name,
            kind: Kind::Histogram,
            labels: &labels,
            le: Some(&le),
            value: Value::Number(2.0),
            since_unix_milli: 7,
            is_new: true,
            exemplars: &exemplars,
        };
        let whole = Series { le: None, value: Value::Native(&native), is_new: false, ..bucket };
        let mut requests: Vec<(Vec<u8>, usize)> = Vec::new();
        let mut done = |request: &[u8], samples: usize| requests.push((request.to_vec(), samples));
        let mut writer = BatchWriter::new(9, "traceID", 3, &mut done);
        [bucket, whole, bucket, whole].iter().for_each(|series| writer.add(series));
        writer.finish();

        let [first, job, zone] = own;
        let exemplar =
            v1::Exemplar { labels: labels_of(&[("traceID", "abc")]), value: 0.5, timestamp: 8 };
        let sample = |value, timestamp| v1::Sample { value, timestamp };
        let of_bucket = v1::TimeSeries {
            labels: labels_of(&[first, ("__name__", "seconds"), job, ("le", "+Inf"), zone]),
            samples: vec![sample(0.0, 7), sample(2.0, 9)],
            exemplars: vec![exemplar.clone()],
            histograms: Vec::new(),
        };
        let of_whole = v1::TimeSeries {
            labels: labels_of(&[first, ("__name__", "seconds"), job, zone]),
            samples: Vec::new(),
            exemplars: vec![exemplar],
            histograms: vec![native_message(&native, 9, 0)],
        };
        assert_eq!(requests.len(), 2);
        for (request, samples) in requests {
            let decoded = v2::Request::decode(&request[..]).unwrap();
            assert_eq!(decoded.encode_to_vec(), request);
            assert_eq!(decoded.symbols[0], "");
            assert_eq!(decoded.timeseries[0].samples[1].start_timestamp, 7);
            let contents = Contents::of(&request).unwrap();
            assert_eq!((samples, contents.samples, contents.newest_unix_milli), (3, 3, 9));
            let converted = v1::WriteRequest::decode(&to_v1(&request).unwrap()[..]).unwrap();
            assert_eq!(converted.timeseries, [of_bucket.clone(), of_whole.clone()]);
            assert!(to_v1(&request[..request.len() - 1]).is_err());
        }
    }
}
