//! A receiver of remote write 2.0 that checks what the specification demands of senders:
//! <https://prometheus.io/docs/specs/prw/remote_write_spec_2_0/>.

use std::{
    net::SocketAddr,
    sync::{Arc, Mutex},
    time::Instant,
};

use axum::{
    Router,
    body::Bytes,
    extract::State,
    http::{HeaderMap, HeaderName, StatusCode},
    routing::post,
};
use prost::Message;

use crate::support::harness::{spawn, wait};

#[derive(Clone, PartialEq, Message)]
pub struct Request {
    #[prost(string, repeated, tag = "4")]
    pub symbols: Vec<String>,
    #[prost(message, repeated, tag = "5")]
    pub timeseries: Vec<TimeSeries>,
}

#[derive(Clone, PartialEq, Message)]
pub struct TimeSeries {
    #[prost(uint32, repeated, tag = "1")]
    pub labels_refs: Vec<u32>,
    #[prost(message, repeated, tag = "2")]
    pub samples: Vec<Sample>,
    #[prost(message, repeated, tag = "3")]
    pub histograms: Vec<Histogram>,
    #[prost(message, repeated, tag = "4")]
    pub exemplars: Vec<Exemplar>,
    #[prost(message, optional, tag = "5")]
    pub metadata: Option<Metadata>,
}

#[derive(Clone, Copy, PartialEq, Message)]
pub struct Sample {
    #[prost(double, tag = "1")]
    pub value: f64,
    #[prost(int64, tag = "2")]
    pub timestamp: i64,
    #[prost(int64, tag = "3")]
    pub start_timestamp: i64,
}

#[derive(Clone, PartialEq, Message)]
pub struct Exemplar {
    #[prost(uint32, repeated, tag = "1")]
    pub labels_refs: Vec<u32>,
    #[prost(double, tag = "2")]
    pub value: f64,
    #[prost(int64, tag = "3")]
    pub timestamp: i64,
}

#[derive(Clone, Copy, PartialEq, Message)]
pub struct Metadata {
    #[prost(int32, tag = "1")]
    pub kind: i32,
}

#[derive(Clone, PartialEq, Message)]
pub struct Histogram {
    #[prost(uint64, tag = "1")]
    pub count: u64,
    #[prost(sint32, tag = "4")]
    pub schema: i32,
    #[prost(uint64, tag = "6")]
    pub zero_count: u64,
    #[prost(message, repeated, tag = "11")]
    pub positive_spans: Vec<BucketSpan>,
    #[prost(sint64, repeated, tag = "12")]
    pub positive_deltas: Vec<i64>,
    #[prost(int64, tag = "15")]
    pub timestamp: i64,
}

#[derive(Clone, Copy, PartialEq, Message)]
pub struct BucketSpan {
    #[prost(sint32, tag = "1")]
    pub offset: i32,
    #[prost(uint32, tag = "2")]
    pub length: u32,
}

/// A request as it came.
#[derive(Clone)]
pub struct Received {
    pub at: Instant,
    pub headers: HeaderMap,
    pub body: Bytes,
    pub was_accepted: bool,
}

impl Received {
    fn request(&self) -> Request {
        let bytes = snap::raw::Decoder::new().decompress_vec(&self.body).unwrap();
        Request::decode(&*bytes).unwrap()
    }

    /// Returns true if a name or value of a label is `text`.
    pub fn has_text(&self, text: &str) -> bool {
        self.request().symbols.iter().any(|symbol| symbol == text)
    }

    /// Checks every MUST for senders.
    pub fn check(&self) {
        let request = self.request();
        assert_eq!(request.symbols[0], "", "the first symbol is empty");
        let mut distinct = request.symbols.clone();
        distinct.sort();
        distinct.dedup();
        assert_eq!(distinct.len(), request.symbols.len(), "symbols are distinct");
        assert!(!request.timeseries.is_empty());
        for series in &request.timeseries {
            let labels = labels(&request, &series.labels_refs);
            assert!(
                labels.windows(2).all(|pair| pair[0].0 < pair[1].0),
                "sorted, none twice: {labels:?}"
            );
            assert!(
                labels.iter().all(|(name, value)| !name.is_empty() && !value.is_empty()),
                "{labels:?}"
            );
            assert!(labels.iter().any(|(name, _)| name == "__name__"));
            assert!(
                series.samples.is_empty() != series.histograms.is_empty(),
                "one kind of samples"
            );
            let times: Vec<i64> = series
                .samples
                .iter()
                .map(|sample| sample.timestamp)
                .chain(series.histograms.iter().map(|histogram| histogram.timestamp))
                .collect();
            assert!(
                times.windows(2).all(|pair| pair[0] < pair[1]),
                "in order: {labels:?} {times:?}"
            );
            let kind = series.metadata.expect("metadata").kind;
            assert!((1..=3).contains(&kind), "counter, gauge or histogram");
            let has_start = series.samples.iter().all(|sample| sample.start_timestamp > 0);
            assert!(kind == 2 || has_start, "counters say when they began: {labels:?}");
            for exemplar in &series.exemplars {
                assert!(exemplar.timestamp > 0);
                assert_eq!(self::labels(&request, &exemplar.labels_refs)[0].0, "traceID");
            }
            for histogram in &series.histograms {
                let buckets: u32 = histogram.positive_spans.iter().map(|span| span.length).sum();
                assert_eq!(buckets as usize, histogram.positive_deltas.len());
                let counts = histogram.positive_deltas.iter().scan(0, |count, delta| {
                    *count += delta;
                    Some(*count)
                });
                assert_eq!(counts.sum::<i64>() as u64 + histogram.zero_count, histogram.count);
            }
        }
    }
}

fn labels(request: &Request, refs: &[u32]) -> Vec<(String, String)> {
    assert!(refs.len().is_multiple_of(2));
    let text = |at: u32| request.symbols[at as usize].clone();
    refs.as_chunks::<2>().0.iter().map(|pair| (text(pair[0]), text(pair[1]))).collect()
}

#[derive(Default)]
struct ReceiverState {
    received: Mutex<Vec<Received>>,
    refusal: Mutex<Option<(u16, Option<String>)>>,
    speaks_only_v1: Mutex<bool>,
    fatal_text: Mutex<Option<&'static str>>,
}

pub struct Receiver {
    address: SocketAddr,
    shared: Arc<ReceiverState>,
}

impl Receiver {
    pub fn start() -> Self {
        let shared = Arc::<ReceiverState>::default();
        let router = Router::new().route("/write", post(write)).with_state(shared.clone());
        let listener = wait(tokio::net::TcpListener::bind("127.0.0.1:0")).unwrap();
        let address = listener.local_addr().unwrap();
        spawn(async move { axum::serve(listener, router).await.unwrap() });
        Self { address, shared }
    }

    pub fn url(&self) -> String {
        format!("http://{}/write", self.address)
    }

    /// Refuses the next request.
    pub fn refuse_next(&self, status: u16, retry_after: Option<&str>) {
        *self.shared.refusal.lock().unwrap() = Some((status, retry_after.map(str::to_owned)));
    }

    /// Answers 500 to all requests with this name or value of a label.
    pub fn fail_at(&self, text: Option<&'static str>) {
        *self.shared.fatal_text.lock().unwrap() = text;
    }

    /// Accepts everything without saying how much it has written, as receivers of 1.0 do.
    pub fn speak_only_v1(&self) {
        *self.shared.speaks_only_v1.lock().unwrap() = true;
    }

    /// Returns all requests so far.
    pub fn requests(&self) -> Vec<Received> {
        self.shared.received.lock().unwrap().clone()
    }

    fn last_series(&self, metric: &str) -> Option<TimeSeries> {
        let requests = self.requests().into_iter().rev().filter(|request| request.was_accepted);
        requests.map(|received| received.request()).find_map(|request| {
            let is_it = |series: &&TimeSeries| {
                labels(&request, &series.labels_refs).contains(&("__name__".into(), metric.into()))
            };
            request.timeseries.iter().rev().find(is_it).cloned()
        })
    }

    /// Returns the last sample of a metric.
    pub fn last(&self, metric: &str) -> Option<Sample> {
        self.last_series(metric)?.samples.last().copied()
    }

    /// Returns the last native histogram of a metric.
    pub fn last_histogram(&self, metric: &str) -> Option<Histogram> {
        self.last_series(metric)?.histograms.last().cloned()
    }
}

async fn write(
    State(shared): State<Arc<ReceiverState>>,
    headers: HeaderMap,
    body: Bytes,
) -> (StatusCode, HeaderMap) {
    let mut received = Received { at: Instant::now(), headers, body, was_accepted: false };
    let is_fatal = shared.fatal_text.lock().unwrap().is_some_and(|text| received.has_text(text));
    let refusal = shared.refusal.lock().unwrap().take().or(is_fatal.then_some((500, None)));
    received.was_accepted = refusal.is_none();
    shared.received.lock().unwrap().push(received);
    let mut answer = HeaderMap::new();
    if let Some((status, retry_after)) = refusal {
        answer.extend(
            retry_after
                .map(|after| (HeaderName::from_static("retry-after"), after.parse().unwrap())),
        );
        return (StatusCode::from_u16(status).unwrap(), answer);
    }
    if !*shared.speaks_only_v1.lock().unwrap() {
        answer.insert("x-prometheus-remote-write-samples-written", "1".parse().unwrap());
    }
    (StatusCode::NO_CONTENT, answer)
}
