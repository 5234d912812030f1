//! Converts between the messages of remote write. Their schemas are `remote_write_v1.proto` and
//! `remote_write_v2.proto` in `proto/proto`.
//!
//! Samples wait on the disk in the form of 2.0, which has everything that 1.0 has and stores each
//! text once. If a target wants 1.0, [`to_v1`] converts each request when it is sent.

use skein_proto::{remote_write_v1 as v1, remote_write_v2 as v2};

/// The value of a sample that says that its series has ended.
pub const STALE: u64 = 0x7ff0_0000_0000_0002;

/// Converts a message of 2.0 to one of 1.0 with the same samples.
pub fn to_v1(request: v2::Request) -> v1::WriteRequest {
    let symbols: Vec<bytes::Bytes> = request.symbols.into_iter().map(Into::into).collect();
    let text = |at: u32| symbols.get(at as usize).cloned().unwrap_or_default();
    let labels = |refs: &[u32]| -> Vec<v1::Label> {
        refs.chunks_exact(2)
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
