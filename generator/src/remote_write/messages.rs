//! Converts between the messages of remote write. Their schemas are `remote_write_v1.proto` and
//! `remote_write_v2.proto` in `proto/proto`.
//!
//! Samples wait on the disk in the form of 2.0, which has everything that 1.0 has and stores each
//! text once. If a target wants 1.0, [`to_v1`] converts each request when it is sent. Requests
//! stay encoded throughout, since messages would take an allocation for each label and series.

use std::ops::Range;

use prost::{Message, encoding::message};
use skein_base::error::{Error, Result};
use skein_proto::remote_write_v2 as v2;
use skein_spans::otlp::wire::{
    Fields, WireError, bytes_field_length, read_varint, write_bytes_field, write_varint,
};

/// The field numbers of `Request`, `TimeSeries` and `Sample` in 2.0.
pub(super) mod field {
    pub(crate) const SYMBOLS: u32 = 4;
    pub(crate) const TIMESERIES: u32 = 5;
    pub(crate) const LABELS_REFS: u32 = 1;
    pub(crate) const SAMPLES: u32 = 2;
    pub(crate) const HISTOGRAMS: u32 = 3;
    pub(crate) const EXEMPLARS: u32 = 4;
    pub(crate) const METADATA: u32 = 5;
    pub(crate) const VALUE: u32 = 1;
}

/// The field numbers of `WriteRequest`, `TimeSeries` and `Label` in 1.0.
mod v1_field {
    pub(super) const TIMESERIES: u32 = 1;
    /// The same in an `Exemplar`.
    pub(super) const LABELS: u32 = 1;
    pub(super) const SAMPLES: u32 = 2;
    pub(super) const EXEMPLARS: u32 = 3;
    pub(super) const HISTOGRAMS: u32 = 4;
    pub(super) const NAME: u32 = 1;
    pub(super) const VALUE: u32 = 2;
}

/// The value of a sample that says that its series has ended.
pub const STALE: u64 = 0x7ff0_0000_0000_0002;

/// The tags of a sample's value and timestamp. They are the same in both versions.
const VALUE_TAG: u8 = 0x09;
const TIMESTAMP_TAG: u8 = 0x10;

/// A request of 1.0 is about this many times as long as that of 2.0.
const V1_GROWTH: usize = 6;

fn corrupt(error: impl std::error::Error + Send + Sync + 'static) -> Error {
    Error::data("a queued remote write request is corrupt").with_source(error)
}

/// Decodes a message within a queued request. Errors: `Data`.
pub(super) fn decoded<M: Message + Default>(bytes: &[u8]) -> Result<M> {
    M::decode(bytes).map_err(corrupt)
}

/// Calls `visit` with each field of a `Request` or a `TimeSeries`, all of which have a length.
fn for_each_field<'a>(
    message: &'a [u8],
    mut visit: impl FnMut(u32, &'a [u8]) -> Result<()>,
) -> Result<()> {
    let mut fields = Fields::new(message);
    while let Some((number, content)) = fields.next_field().map_err(corrupt)? {
        visit(number, content.bytes().map_err(corrupt)?)?;
    }
    Ok(())
}

fn take_ref(refs: &mut &[u8]) -> Result<usize> {
    let (at, length) = read_varint(refs).map_err(corrupt)?;
    *refs = &refs[length..];
    Ok(at as usize)
}

/// The symbols of a request, and the labels of 1.0 that were made of them.
#[derive(Default)]
struct Symbols<'a> {
    texts: Vec<&'a [u8]>,
    /// For each symbol, the first label with this value: the symbol of its name, and its place in `encoded`.
    labels: Vec<Option<(usize, Range<usize>)>>,
    encoded: Vec<u8>,
}

impl<'a> Symbols<'a> {
    fn push(&mut self, text: &'a [u8]) {
        self.texts.push(text);
        self.labels.push(None);
    }

    /// Appends the labels of the packed `refs` as fields of 1.0.
    fn write_labels(&mut self, out: &mut Vec<u8>, mut refs: &[u8]) -> Result<()> {
        while !refs.is_empty() {
            let name = take_ref(&mut refs)?;
            let value = take_ref(&mut refs)?;
            if let Some(Some((known_name, place))) = self.labels.get(value)
                && *known_name == name
            {
                out.extend_from_slice(&self.encoded[place.clone()]);
                continue;
            }
            let start = out.len();
            let text = |at: usize| self.texts.get(at).copied().unwrap_or_default();
            write_label(out, text(name), text(value));
            if let Some(label @ None) = self.labels.get_mut(value) {
                let first = self.encoded.len();
                self.encoded.extend_from_slice(&out[start..]);
                *label = Some((name, first..self.encoded.len()));
            }
        }
        Ok(())
    }
}

fn write_label(out: &mut Vec<u8>, name: &[u8], value: &[u8]) {
    write_varint(out, u64::from(v1_field::LABELS) << 3 | 2);
    write_varint(out, (bytes_field_length(name.len()) + bytes_field_length(value.len())) as u64);
    write_bytes_field(out, v1_field::NAME, name);
    write_bytes_field(out, v1_field::VALUE, value);
}

/// Returns a `Sample` of 2.0 as one of 1.0, which lacks only the last field. The fields must be in the order
/// of their numbers.
fn v1_sample(sample: &[u8]) -> Result<&[u8]> {
    let mut end = if sample.first() == Some(&VALUE_TAG) { 1 + size_of::<f64>() } else { 0 };
    if sample.get(end) == Some(&TIMESTAMP_TAG) {
        let (_, length) = read_varint(&sample[end + 1..]).map_err(corrupt)?;
        end += 1 + length;
    }
    sample.get(..end).ok_or_else(|| corrupt(WireError::Truncated))
}

/// Appends the fields of an `Exemplar` of 2.0 as those of 1.0.
fn write_exemplar(out: &mut Vec<u8>, exemplar: &[u8], symbols: &mut Symbols<'_>) -> Result<()> {
    let mut fields = Fields::new(exemplar);
    let mut rest = exemplar;
    // The labels come first. The other fields are the same in both versions.
    if let Some((field::LABELS_REFS, refs)) = fields.next_field().map_err(corrupt)? {
        let refs = refs.bytes().map_err(corrupt)?;
        symbols.write_labels(out, refs)?;
        rest = &exemplar[bytes_field_length(refs.len())..];
    }
    out.extend_from_slice(rest);
    Ok(())
}

/// Converts an encoded request of 2.0 to one of 1.0 with the same samples. Its symbols must come before
/// its series. Errors: `Data`.
pub fn to_v1(request: &[u8]) -> Result<Vec<u8>> {
    let mut symbols = Symbols::default();
    let mut out = Vec::with_capacity(V1_GROWTH * request.len());
    let mut series = Vec::new();
    let mut exemplar = Vec::new();
    for_each_field(request, |number, bytes| {
        if number == field::SYMBOLS {
            symbols.push(bytes);
            return Ok(());
        }
        series.clear();
        for_each_field(bytes, |number, bytes| {
            match number {
                field::LABELS_REFS => symbols.write_labels(&mut series, bytes)?,
                field::SAMPLES => {
                    write_bytes_field(&mut series, v1_field::SAMPLES, v1_sample(bytes)?)
                }
                field::HISTOGRAMS => {
                    let histogram = v2::Histogram { start_timestamp: 0, ..decoded(bytes)? };
                    message::encode(v1_field::HISTOGRAMS, &histogram, &mut series);
                }
                field::EXEMPLARS => {
                    exemplar.clear();
                    write_exemplar(&mut exemplar, bytes, &mut symbols)?;
                    write_bytes_field(&mut series, v1_field::EXEMPLARS, &exemplar);
                }
                _ => {}
            }
            Ok(())
        })?;
        write_bytes_field(&mut out, v1_field::TIMESERIES, &series);
        Ok(())
    })?;
    Ok(out)
}

/// Returns the encoded request in a body from the queue. Errors: `Data`.
pub fn decompressed(body: &[u8]) -> Result<Vec<u8>> {
    snap::raw::Decoder::new().decompress_vec(body).map_err(corrupt)
}

/// Returns the body for an encoded request. Errors: `Internal` when it is too long.
pub fn compressed(request: &[u8]) -> Result<Vec<u8>> {
    snap::raw::Encoder::new()
        .compress_vec(request)
        .map_err(|error| Error::internal("compressing samples").with_source(error))
}

/// The samples in a request.
#[derive(Debug, Default)]
pub struct Contents {
    /// Their number, with native histograms.
    pub samples: u64,
    /// The time of the newest.
    pub newest_unix_milli: i64,
}

impl Contents {
    /// Reads an encoded request of 2.0. Errors: `Data`.
    pub fn of(request: &[u8]) -> Result<Self> {
        let mut contents = Self::default();
        let mut note = |number: u32, bytes: &[u8]| -> Result<()> {
            let unix_milli = match number {
                field::SAMPLES => decoded::<v2::Sample>(bytes)?.timestamp,
                field::HISTOGRAMS => decoded::<v2::Histogram>(bytes)?.timestamp,
                _ => return Ok(()),
            };
            contents.samples += 1;
            contents.newest_unix_milli = contents.newest_unix_milli.max(unix_milli);
            Ok(())
        };
        for_each_field(request, |number, series| match number {
            field::TIMESERIES => for_each_field(series, &mut note),
            _ => Ok(()),
        })?;
        Ok(contents)
    }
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

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use skein_proto::remote_write_v1 as v1;

    use super::*;

    #[test]
    fn a_value_keeps_each_of_its_names_and_a_sample_loses_only_its_start() {
        let texts = ["", "client", "server", "shop"];
        let labels_refs = vec![1, 3, 2, 3];
        let mut request =
            v2::Request { symbols: texts.map(str::to_owned).to_vec(), timeseries: Vec::new() };
        let mut expected = Vec::new();
        for (value, timestamp) in [(0.0, 0), (1.5, 0), (0.0, -1), (2.0, 1_700_000_000_000)] {
            request.timeseries.push(v2::TimeSeries {
                labels_refs: labels_refs.clone(),
                samples: vec![v2::Sample { value, timestamp, start_timestamp: 16 }],
                ..Default::default()
            });
            let label =
                |name: &str| v1::Label { name: name.to_owned().into(), value: "shop".into() };
            expected.push(v1::TimeSeries {
                labels: vec![label("client"), label("server")],
                samples: vec![v1::Sample { value, timestamp }],
                ..Default::default()
            });
        }
        let converted = to_v1(&request.encode_to_vec()).unwrap();
        let decoded = v1::WriteRequest::decode(&converted[..]).unwrap();
        assert_eq!(decoded.timeseries, expected);
        assert_eq!(decoded.encode_to_vec(), converted);
    }
}
