//! Sends requests to a store on the network, with hedging: if a read takes much longer than usual,
//! it is sent a second time, and the first answer counts. If many requests fail for long, they are
//! not repeated any more, because a store in trouble does not recover from more requests.
//!
//! The `object_store` library repeats failed requests with growing pauses. [`Connector`] sits below
//! this library and sees each request that is sent.

use std::{
    collections::VecDeque,
    fmt, io,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use async_trait::async_trait;
use futures::{StreamExt, stream::FuturesUnordered};
use object_store::{
    ClientOptions,
    client::{
        HttpClient, HttpConnector, HttpError, HttpErrorKind, HttpRequest, HttpResponse, HttpService,
    },
};
use parking_lot::Mutex;
use skein_base::clock::Stopwatch;

use super::{StoreMetrics, connections::Connections, settings::HedgeSettings};

/// A read hangs if it takes this many times longer than usual.
const HANGS_AFTER: u32 = 3;
/// A read never counts as hanging before this time. Otherwise a busy machine would send everything
/// twice.
const HANGS_AFTER_MIN: Duration = Duration::from_millis(50);
/// If a read hangs for this long without a response, all open connections may be dead.
const STALLS_AFTER_MIN: Duration = Duration::from_secs(2);
/// The most requests for one read, including the first. The second may hang as well.
const REQUESTS_MAX: u32 = 3;
/// The most requests for one read if the settings name a time for hedging. This is Tempo's default.
const REQUESTS_MAX_AT: u32 = 2;
/// The assumed usual time of a read until [`SEEN_MIN`] reads have been measured.
const USUAL_AT_FIRST: Duration = Duration::from_millis(250);
const SEEN_MIN: usize = 5;
/// How many reads are remembered with their time.
const SEEN_MAX: usize = 63;
/// Answers up to this size are read to their end before they count as the first answer. Longer
/// answers count as soon as they begin.
const ANSWER_BYTES_MAX: u64 = 8 << 20;
/// The budget for hedging: how many extra requests a hundred reads allow, and the most that can be
/// saved up. At the start, the budget is full.
const HEDGES_PERCENT: u64 = 3;
const HEDGES_SAVED_MAX: u64 = 10;
/// The budget for repeating failed requests: how many repetitions a hundred requests without a
/// failure allow, and the most that can be saved up.
const RETRIES_PERCENT: u64 = 20;
const RETRIES_SAVED_MAX: u64 = 100;
/// Failures need no budget for this long after the first of them, so that a query with hundreds of
/// requests outlasts a short outage. This time begins anew after as long a time without failures,
/// and whenever the budget is full.
const OUTAGE_MAX: Duration = Duration::from_secs(10);
/// How many objects are remembered whose writes the store has throttled.
const THROTTLED_MAX: usize = 32;

/// A budget that grows with each request and is spent on extra ones.
#[derive(Debug)]
struct Budget {
    percent: u64,
    /// Hundredths of a request.
    saved: AtomicU64,
    saved_max: u64,
}

impl Budget {
    fn new(percent: u64, at_once: u64) -> Self {
        Self { percent, saved: AtomicU64::new(at_once * 100), saved_max: at_once * 100 }
    }

    /// Counts one ordinary request, which adds `percent` hundredths of an extra request.
    fn earn(&self) {
        let add = |saved: u64| Some((saved + self.percent).min(self.saved_max));
        let _ = self.saved.try_update(Ordering::Relaxed, Ordering::Relaxed, add);
    }

    /// Takes one extra request from the budget. Returns false if the budget does not allow it.
    fn spend(&self) -> bool {
        let take = |saved: u64| saved.checked_sub(100);
        self.saved.try_update(Ordering::Relaxed, Ordering::Relaxed, take).is_ok()
    }
}

/// The measured times of one kind of read.
#[derive(Debug, Default)]
struct Times(Mutex<VecDeque<Duration>>);

impl Times {
    fn add(&self, time: Duration) {
        let mut seen = self.0.lock();
        if seen.len() == SEEN_MAX {
            seen.pop_front();
        }
        seen.push_back(time);
    }

    /// Returns the median of the last reads, or [`USUAL_AT_FIRST`] if there are fewer than
    /// [`SEEN_MIN`].
    fn usual(&self) -> Duration {
        let mut seen: Vec<Duration> = self.0.lock().iter().copied().collect();
        if seen.len() < SEEN_MIN {
            return USUAL_AT_FIRST;
        }
        let middle = seen.len() / 2;
        *seen.select_nth_unstable(middle).1
    }
}

/// Creates the HTTP clients of one store. They share the measured times of reads, which show when a
/// read hangs, and the budgets, which limit how many requests are sent a second time.
#[derive(Debug, Clone)]
pub(super) struct Connector(Arc<State>);

#[derive(Debug)]
struct State {
    settings: HedgeSettings,
    /// The times by kind of read, see [`kind_of`].
    times: [Times; KINDS],
    hedges: Budget,
    retries: Budget,
    /// The times of the first and the last failure of the newest outage.
    outage: Mutex<Option<(Stopwatch, Stopwatch)>>,
    /// [`OUTAGE_MAX`], except in tests.
    outage_max: Duration,
    /// The addresses of the latest writes that got 429 and were repeated, oldest first.
    throttled: Mutex<VecDeque<String>>,
    metrics: StoreMetrics,
}

impl State {
    /// Records a failure. Returns true if the request may be repeated.
    fn allows_retry(&self) -> bool {
        let (mut outage, now) = (self.outage.lock(), Stopwatch::start());
        let is_well = self.retries.saved.load(Ordering::Relaxed) == self.retries.saved_max;
        let current = outage.filter(|(_, last)| !is_well && last.elapsed() < self.outage_max);
        let first = current.map_or(now, |(first, _)| first);
        *outage = Some((first, now));
        self.retries.spend() || first.elapsed() < self.outage_max
    }

    /// Works like [`allows_retry`](Self::allows_retry) for a write that got 429. GCS limits the writes
    /// per object, and one busy object says nothing about the store. So only its first refusal counts.
    fn allows_throttled_retry(&self, address: String) -> bool {
        let mut throttled = self.throttled.lock();
        match throttled.iter().position(|known| *known == address) {
            Some(at) => drop(throttled.remove(at)),
            None if self.allows_retry() => {}
            None => return false,
        }
        if throttled.len() == THROTTLED_MAX {
            throttled.pop_front();
        }
        throttled.push_back(address);
        true
    }
}

impl Connector {
    pub(super) fn new(settings: HedgeSettings, metrics: StoreMetrics) -> Self {
        Self(Arc::new(State {
            settings,
            times: Default::default(),
            hedges: Budget::new(HEDGES_PERCENT, HEDGES_SAVED_MAX),
            retries: Budget::new(RETRIES_PERCENT, RETRIES_SAVED_MAX),
            outage: Mutex::default(),
            outage_max: OUTAGE_MAX,
            throttled: Mutex::default(),
            metrics,
        }))
    }
}

impl HttpConnector for Connector {
    fn connect(&self, options: &ClientOptions) -> object_store::Result<HttpClient> {
        let inner = Connections::open(options)?;
        Ok(HttpClient::new(Client { inner, state: self.0.clone() }))
    }
}

#[derive(Debug)]
struct Client {
    inner: Connections,
    state: Arc<State>,
}

#[async_trait]
impl HttpService for Client {
    async fn call(&self, request: HttpRequest) -> Result<HttpResponse, HttpError> {
        let signature = request.headers().get("authorization").cloned();
        let written = (request.method() == "PUT").then(|| request.uri().clone());
        let answer = match request.method().as_str() {
            "GET" => self.read(request).await,
            _ => self.inner.execute(request).await.map_err(retryable_if_reset),
        };
        let reason = match &answer {
            Ok(response) => match response.status().as_u16() {
                // The library would repeat this request for seconds, in vain.
                501 => {
                    let reason = "the store answered 501: it does not implement this request";
                    return Err(HttpError::new(HttpErrorKind::Unknown, io::Error::other(reason)));
                }
                status @ (408 | 429 | 500..) => format!("the store returned {status}"),
                status => {
                    self.state.retries.earn();
                    let signature = signature.as_ref().and_then(|value| value.to_str().ok());
                    return match signature.and_then(|signature| wrong_region(signature, response)) {
                        Some(wrong) if status >= 300 => {
                            Err(HttpError::new(HttpErrorKind::Unknown, wrong))
                        }
                        _ => answer,
                    };
                }
            },
            Err(error) if may_repeat(error) => error.to_string(),
            Err(_) => return answer,
        };
        let is_throttled = answer.as_ref().is_ok_and(|response| response.status() == 429);
        let is_allowed = match written.filter(|_| is_throttled) {
            Some(address) => self.state.allows_throttled_retry(address.to_string()),
            None => self.state.allows_retry(),
        };
        if is_allowed {
            return answer;
        }
        self.state.metrics.refused_retry();
        // The library does not repeat a request that failed in this way.
        Err(HttpError::new(HttpErrorKind::Unknown, TooManyFailures(reason)))
    }
}

impl Client {
    /// Sends a read, and sends it again whenever it hangs. The first good answer counts.
    async fn read(&self, request: HttpRequest) -> Result<HttpResponse, HttpError> {
        let times = &self.state.times[kind_of(&request)];
        let HedgeSettings { hedge_requests_at: at, hedge_requests_up_to: up_to } =
            self.state.settings;
        let hangs_after =
            if at.is_zero() { (times.usual() * HANGS_AFTER).max(HANGS_AFTER_MIN) } else { at };
        let mut left = match up_to {
            0 if at.is_zero() => REQUESTS_MAX,
            0 => REQUESTS_MAX_AT,
            up_to => up_to,
        } - 1;
        self.state.hedges.earn();
        let mut under_way = FuturesUnordered::new();
        under_way.push(self.read_once(request.clone(), times));
        loop {
            let next = under_way.next();
            let answer = match left {
                0 => next.await,
                _ => match tokio::time::timeout(hangs_after, next).await {
                    Ok(answer) => answer,
                    // If the settings name a time for hedging, the user has accepted the extra
                    // requests, so the budget does not apply.
                    Err(_) if !at.is_zero() || self.state.hedges.spend() => {
                        left -= 1;
                        self.state.metrics.hedged();
                        under_way.push(self.read_once(request.clone(), times));
                        continue;
                    }
                    Err(_) => {
                        left = 0;
                        continue;
                    }
                },
            };
            match answer {
                Some(answer) => {
                    let is_good =
                        answer.as_ref().is_ok_and(|response| response.status().as_u16() < 500);
                    if is_good || under_way.is_empty() {
                        return answer;
                    }
                }
                // This cannot happen: one request is always running.
                None => return Err(HttpError::new(HttpErrorKind::Unknown, fmt::Error)),
            }
        }
    }

    /// Sends a read once. Small answers are read to their end, because that can hang too.
    async fn read_once(
        &self,
        request: HttpRequest,
        times: &Times,
    ) -> Result<HttpResponse, HttpError> {
        let watch = Stopwatch::start();
        let response = match self.state.settings.hedge_requests_up_to {
            1 => self.inner.execute(request).await?,
            _ => {
                self.inner
                    .read(request, (times.usual() * HANGS_AFTER).max(STALLS_AFTER_MIN))
                    .await?
            }
        };
        let length = response.headers().get("content-length");
        let length = length.and_then(|value| value.to_str().ok()?.parse::<u64>().ok());
        if length.is_some_and(|length| length > ANSWER_BYTES_MAX) {
            return Ok(response);
        }
        let (head, body) = response.into_parts();
        let body = body.bytes().await?;
        if head.status.is_success() {
            times.add(watch.elapsed());
        }
        Ok(HttpResponse::from_parts(head, body.into()))
    }
}

const KINDS: usize = 5;

/// Returns the kind of a read. Reads that take about equally long have the same kind: listings,
/// whole objects, and ranges by length.
fn kind_of(request: &HttpRequest) -> usize {
    let range = request.headers().get("range").and_then(|value| value.to_str().ok());
    let length = range.and_then(|range| {
        let (start, end) = range.strip_prefix("bytes=")?.split_once('-')?;
        end.parse::<u64>().ok()?.checked_sub(start.parse().ok()?)
    });
    match length {
        None if request.uri().query().is_some() => 0,
        None => 1,
        Some(..0x4_0000) => 2,
        Some(..0x20_0000) => 3,
        Some(_) => 4,
    }
}

/// Makes the library retry a write whose connection was reset. By itself it retries conditional
/// writes and POSTs only after a clean close. Either can end a pooled connection, and in both cases
/// the write may have taken effect, which [`crate::swap`] detects.
fn retryable_if_reset(error: HttpError) -> HttpError {
    match error.kind() {
        HttpErrorKind::Interrupted => HttpError::new(HttpErrorKind::Request, error),
        _ => error,
    }
}

/// Returns true if the library sends a request again after this error.
fn may_repeat(error: &HttpError) -> bool {
    matches!(
        error.kind(),
        HttpErrorKind::Connect
            | HttpErrorKind::Request
            | HttpErrorKind::Timeout
            | HttpErrorKind::Interrupted
    )
}

/// The bucket is not in the region for which a request was signed.
#[derive(Debug)]
struct WrongRegion {
    signed: String,
    own: String,
}

impl fmt::Display for WrongRegion {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { signed, own } = self;
        write!(
            f,
            "the bucket is in region '{own}', but requests are signed for '{signed}': set storage.trace.s3.region to '{own}'; if it is not set, restart this process"
        )
    }
}

impl std::error::Error for WrongRegion {}

/// Compares the region in the signature of a request to S3 with the one that the answer names.
/// Returns None if they are equal or not known.
fn wrong_region(signature: &str, answer: &HttpResponse) -> Option<WrongRegion> {
    let own = answer.headers().get("x-amz-bucket-region")?.to_str().ok()?;
    // The signature begins with `AWS4-HMAC-SHA256 Credential=KEY/DATE/REGION/s3/aws4_request`.
    let (_, credential) = signature.split_once("Credential=")?;
    let signed = credential.split('/').nth(2)?;
    (signed != own).then(|| WrongRegion { signed: signed.to_owned(), own: own.to_owned() })
}

#[derive(Debug)]
struct TooManyFailures(String);

impl fmt::Display for TooManyFailures {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}; not retried because too many requests are failing", self.0)
    }
}

impl std::error::Error for TooManyFailures {}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    /// A server whose answer depends on the number of the request: a status, or None to never
    /// answer.
    struct Server<F>(AtomicU64, F);

    impl<F> fmt::Debug for Server<F> {
        fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
            f.write_str("Server")
        }
    }

    #[async_trait]
    impl<F: Fn(u64) -> Option<u16> + Send + Sync + 'static> HttpService for Server<F> {
        async fn call(&self, _: HttpRequest) -> Result<HttpResponse, HttpError> {
            let number = self.0.fetch_add(1, Ordering::SeqCst);
            let Some(status) = self.1(number) else { return std::future::pending().await };
            let mut response = HttpResponse::new(number.to_string().into());
            *response.status_mut() = status.try_into().unwrap();
            Ok(response)
        }
    }

    fn client(
        settings: HedgeSettings,
        answer: impl Fn(u64) -> Option<u16> + Send + Sync + 'static,
    ) -> Client {
        let metrics = StoreMetrics::new(&prometheus::Registry::new()).unwrap();
        let inner = Connections::fixed(HttpClient::new(Server(AtomicU64::new(0), answer)));
        Client { inner, state: Connector::new(settings, metrics).0 }
    }

    async fn get(client: &Client) -> Result<String, HttpError> {
        let bytes = client.call(HttpRequest::new(String::new().into())).await?.into_body().bytes();
        Ok(String::from_utf8(bytes.await?.to_vec()).unwrap())
    }

    #[tokio::test]
    async fn a_read_that_hangs_is_sent_again() {
        let client = client(HedgeSettings::default(), |number| (number != 20).then_some(200));
        for number in 0..20 {
            assert_eq!(get(&client).await.unwrap(), number.to_string());
        }
        assert_eq!(get(&client).await.unwrap(), "21");
        assert_eq!(client.state.metrics.hedges(), 1);
    }

    #[tokio::test]
    async fn a_failure_waits_for_the_other_answer() {
        let at = Duration::from_millis(1);
        let settings = HedgeSettings { hedge_requests_at: at, hedge_requests_up_to: 4 };
        let client = client(settings, |number| [None, None, Some(503), Some(200)][number as usize]);
        assert_eq!(get(&client).await.unwrap(), "3");
        assert_eq!(client.state.metrics.hedges(), 3);
    }

    #[tokio::test]
    async fn hedging_can_be_switched_off_and_has_a_budget() {
        let settings = HedgeSettings { hedge_requests_up_to: 1, ..Default::default() };
        let off = client(settings, |_| None);
        let waited = tokio::time::timeout(Duration::from_secs(1), get(&off)).await;
        assert!(waited.is_err());
        assert_eq!(off.state.metrics.hedges(), 0);

        let budget = Budget::new(HEDGES_PERCENT, HEDGES_SAVED_MAX);
        let spent = (0..10_000).filter(|_| {
            budget.earn();
            budget.spend()
        });
        assert_eq!(spent.count(), 309);
    }

    #[tokio::test]
    async fn a_store_in_trouble_is_left_alone() {
        let mut client =
            client(HedgeSettings::default(), |number| Some(if number < 500 { 503 } else { 200 }));
        for _ in 0..300 {
            get(&client).await.expect("a short outage needs no budget");
        }
        let state = Arc::get_mut(&mut client.state).unwrap();
        state.outage_max = Duration::ZERO;
        state.retries = Budget::new(RETRIES_PERCENT, RETRIES_SAVED_MAX);
        for _ in 0..100 {
            let answer = client.call(HttpRequest::new(String::new().into())).await.unwrap();
            assert_eq!(answer.status().as_u16(), 503, "the library will repeat it");
        }
        for _ in 0..100 {
            let error = get(&client).await.unwrap_err();
            assert_eq!(error.kind(), HttpErrorKind::Unknown);
            assert!(format!("{error:?}").contains("the store returned 503"), "{error:?}");
        }
        get(&client).await.unwrap();
    }

    #[tokio::test]
    async fn one_throttled_object_leaves_the_retries_of_others() {
        let mut client = client(HedgeSettings::default(), |_| Some(429));
        Arc::get_mut(&mut client.state).unwrap().outage_max = Duration::ZERO;
        let is_repeated = async |name: u64| {
            let mut request = HttpRequest::new(String::new().into());
            *request.method_mut() = "PUT".parse().unwrap();
            *request.uri_mut() = format!("http://bucket/{name}").parse().unwrap();
            client.call(request).await.is_ok()
        };
        for _ in 0..1_000 {
            assert!(is_repeated(0).await);
        }
        for name in 1..2 * RETRIES_SAVED_MAX {
            assert_eq!(is_repeated(name).await, name < RETRIES_SAVED_MAX, "{name}");
        }
    }

    #[test]
    fn reads_are_grouped_by_length() {
        let kind = |uri: &str, range: Option<&str>| {
            let mut request = HttpRequest::new(String::new().into());
            *request.uri_mut() = uri.parse().unwrap();
            if let Some(range) = range {
                request.headers_mut().insert("range", range.parse().unwrap());
            }
            kind_of(&request)
        };
        assert_eq!(kind("http://a/b?list-type=2", None), 0);
        assert_eq!(kind("http://a/b", None), 1);
        assert_eq!(kind("http://a/b", Some("bytes=10-20")), 2);
        assert_eq!(kind("http://a/b", Some("bytes=0-1000000")), 3);
        assert_eq!(kind("http://a/b", Some("bytes=0-8388607")), 4);
        assert_eq!(kind("http://a/b", Some("bytes=-8")), 1);
    }
}
