//! Converts between the messages of remote write. Their schemas are `remote_write_v1.proto` and
//! `remote_write_v2.proto` in `proto/proto`.
//!
//! Samples wait on the disk in the form of 2.0, which has everything that 1.0 has and stores each
//! text once. If a target wants 1.0, [`to_v1`] converts each request when it is sent.

use prost::Message;
use skein_base::error::{Error, Result};
use skein_proto::{remote_write_v1 as v1, remote_write_v2 as v2};

/// The value of a sample that says that its series has ended.
pub const STALE: u64 = 0x7ff0_0000_0000_0002;

/// Converts a message of 2.0 to one of 1.0 with the same samples.
pub fn to_v1(request: v2::Request) -> v1::WriteRequest {
    let symbols: Vec<bytes::Bytes> = request.symbols.into_iter().map(Into::into).collect();
    let text = |at: u32| symbols.get(at as usize).cloned().unwrap_or_default();
    let labels = |refs: &[u32]| -> Vec<v1::Label> {
        refs.as_chunks::<2>()
            .0
            .iter()
            .map(|pair| v1::Label { name: text(pair[0]), value: text(pair[1]) })
            .collect()
    };
    let series = |series: v2::TimeSeries| v1::TimeSeries {
        labels: labels(&series.labels_refs),
        samples: series
            .samples
            .iter()
            .map(|sample| v1::Sample { value: sample.value, timestamp: sample.timestamp })
            .collect(),
        exemplars: series
            .exemplars
            .iter()
            .map(|exemplar| v1::Exemplar {
                labels: labels(&exemplar.labels_refs),
                value: exemplar.value,
                timestamp: exemplar.timestamp,
            })
            .collect(),
        histograms: series
            .histograms
            .into_iter()
            .map(|histogram| v2::Histogram { start_timestamp: 0, ..histogram })
            .collect(),
    };
    v1::WriteRequest { timeseries: request.timeseries.into_iter().map(series).collect() }
}

/// Decodes a request from the queue. Errors: `Data`.
pub fn decoded(body: &[u8]) -> Result<v2::Request> {
    let wrong = || Error::data("a queued remote write request is corrupt");
    let bytes =
        snap::raw::Decoder::new().decompress_vec(body).map_err(|e| wrong().with_source(e))?;
    v2::Request::decode(&*bytes).map_err(|e| wrong().with_source(e))
}

/// Encodes and compresses a message for the body of a request. Errors: `Internal` when it is too
/// long.
pub fn compressed(message: &impl Message) -> Result<Vec<u8>> {
    snap::raw::Encoder::new()
        .compress_vec(&message.encode_to_vec())
        .map_err(|error| Error::internal("compressing samples").with_source(error))
}

/// Returns the time of the newest sample in `request`.
pub fn newest_unix_milli(request: &v2::Request) -> i64 {
    let times = request.timeseries.iter().flat_map(|series| {
        let histograms = series.histograms.iter().map(|histogram| histogram.timestamp);
        series.samples.iter().map(|sample| sample.timestamp).chain(histograms)
    });
    times.max().unwrap_or_default()
}

/// Returns a request with one sample that every working target can store. Give it the time of the
/// waiting samples, since a newer sample could make a target refuse them as too old.
pub fn probe(timestamp: i64) -> v2::Request {
    let series = v2::TimeSeries {
        labels_refs: vec![1, 2],
        samples: vec![v2::Sample { value: 1.0, timestamp, start_timestamp: 0 }],
        metadata: Some(v2::Metadata { r#type: v2::MetricType::Gauge.into(), ..Default::default() }),
        ..Default::default()
    };
    let symbols = ["", "__name__", "traces_remote_write_probe"].map(str::to_owned).to_vec();
    v2::Request { symbols, timeseries: vec![series] }
}
