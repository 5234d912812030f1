//! A store that answers as slowly as one on the network and records every request. It is for
//! measurements and tests. With [`Delay::Rounds`] a test can check how many requests follow one
//! another, on any machine.

use std::{
    fmt,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use async_trait::async_trait;
use futures::{StreamExt, TryStreamExt, stream::BoxStream};
use object_store::{
    CopyOptions, Error, GetOptions, GetRange, GetResult, GetResultPayload, ListResult,
    MultipartUpload, ObjectMeta, ObjectStore, ObjectStoreExt, PutMultipartOptions, PutOptions,
    PutPayload, PutResult, Result, path::Path,
};
use parking_lot::Mutex;
use skein_base::clock::Stopwatch;
use tokio::{runtime::Handle, sync::watch};

use super::chain::{OpenRequest, RequestLog, Traffic};

/// A round, see [`Delay::Rounds`], ends when no request has started for this many ticks and no other
/// thread is working. Elapsed time would not do: it also passes while the thread is preempted, and
/// its other tasks cannot send their requests.
const QUIET_TICKS: u32 = 8;
const TICK: Duration = Duration::from_millis(2);
/// If no request has started for this long, a round ends even if the runtime is busy. Its work may
/// have nothing to do with the requests.
const BUSY_MAX: Duration = Duration::from_secs(2);

/// When requests are answered.
#[derive(Debug, Clone, Copy, PartialEq)]
pub enum Delay {
    /// Each request is answered after `latency` plus up to `jitter`. The data then comes with
    /// `bytes_per_second`; 0 means no limit.
    Time {
        /// The time to the first byte.
        latency: Duration,
        /// The most time that is added to `latency`.
        jitter: Duration,
        /// The speed of one answer.
        bytes_per_second: u64,
    },
    /// All running requests are answered together as soon as no further one is sent. So requests
    /// that are sent at the same time are one link of [`Traffic::chain`], even on a busy machine.
    Rounds,
}

/// Faults as shares of all requests.
#[derive(Debug, Clone, Copy, Default, PartialEq)]
pub struct Faults {
    /// The share of requests that are refused.
    pub refused: f64,
    /// The share of requests that are answered late.
    pub hanging: f64,
    /// How much later the hanging requests are answered.
    pub hang: Duration,
}

/// Delays and records every request to the store below it.
pub struct SlowStore {
    inner: Arc<dyn ObjectStore>,
    network: Arc<Network>,
}

/// The simulated network between a store and its callers.
struct Network {
    delay: Delay,
    faults: Mutex<Faults>,
    log: RequestLog,
    random: AtomicU64,
    rounds: Rounds,
}

impl SlowStore {
    /// Wraps `inner`. At first there are no faults.
    pub fn new(inner: Arc<dyn ObjectStore>, delay: Delay) -> Self {
        let network = Network {
            delay,
            faults: Mutex::default(),
            log: RequestLog::default(),
            random: AtomicU64::new(0),
            rounds: Rounds::default(),
        };
        Self { inner, network: Arc::new(network) }
    }

    /// Sets the faults from now on. The same requests in the same order have the same faults.
    pub fn set_faults(&self, faults: Faults) {
        *self.network.faults.lock() = faults;
    }

    /// Returns the log of all requests.
    pub fn log(&self) -> &RequestLog {
        &self.network.log
    }

    /// Runs `work` and returns the requests that this store received meanwhile, including those of
    /// other callers.
    pub async fn during<T>(&self, work: impl Future<Output = T>) -> (T, Traffic) {
        self.network.log.during(work).await
    }
}

impl Network {
    /// Returns a random number from 0 to 1 (SplitMix64).
    fn chance(&self) -> f64 {
        let mut bits = self.random.fetch_add(0x9E37_79B9_7F4A_7C15, Ordering::Relaxed);
        bits = (bits ^ (bits >> 30)).wrapping_mul(0xBF58_476D_1CE4_E5B9);
        bits = (bits ^ (bits >> 27)).wrapping_mul(0x94D0_49BB_1331_11EB);
        ((bits ^ (bits >> 31)) >> 11) as f64 / (1u64 << 53) as f64
    }

    /// Starts a request and waits until its answer is due.
    async fn request(&self, name: String) -> Result<OpenRequest> {
        let request = self.log.begin(name);
        let faults = *self.faults.lock();
        let is_refused = self.chance() < faults.refused;
        if self.chance() < faults.hanging {
            tokio::time::sleep(faults.hang).await;
        }
        match self.delay {
            Delay::Time { latency, jitter, .. } => {
                tokio::time::sleep(latency + jitter.mul_f64(self.chance())).await;
            }
            Delay::Rounds => self.rounds.next().await,
        }
        if is_refused {
            Err(Error::Generic { store: "slow", source: "503 Slow Down".into() })
        } else {
            Ok(request)
        }
    }

    /// Delays the first object of a listing. A listing counts as one request, however many objects
    /// it has.
    fn list(
        self: Arc<Self>,
        name: String,
        objects: BoxStream<'static, Result<ObjectMeta>>,
    ) -> BoxStream<'static, Result<ObjectMeta>> {
        let listing = async move {
            let request = self.request(name).await?;
            Ok::<_, Error>(objects.inspect(move |_| {
                // The closure keeps the request open until the end of the listing.
                let _ = &request;
            }))
        };
        futures::stream::once(listing).try_flatten().boxed()
    }
}

/// Answers all requests of a round together, see [`Delay::Rounds`].
struct Rounds {
    /// The number of requests so far.
    started: AtomicU64,
    answered: watch::Sender<u64>,
}

impl Default for Rounds {
    fn default() -> Self {
        Self { started: AtomicU64::new(0), answered: watch::Sender::new(0) }
    }
}

impl Rounds {
    /// Waits for the end of the current round.
    async fn next(&self) {
        let mut answered = self.answered.subscribe();
        let present = *answered.borrow();
        let mut seen = self.started.fetch_add(1, Ordering::SeqCst) + 1;
        let (mut ticks, mut quiet) = (0, Stopwatch::start());
        while tokio::time::timeout(TICK, answered.wait_for(|round| *round != present))
            .await
            .is_err()
        {
            ticks += 1;
            // Check this first: a thread that becomes idle has already counted its requests.
            let may_end = others_are_idle() || quiet.elapsed() >= BUSY_MAX;
            let started = self.started.load(Ordering::SeqCst);
            if started != seen {
                (seen, ticks, quiet) = (started, 0, Stopwatch::start());
            } else if may_end && ticks >= QUIET_TICKS {
                self.answered.send_if_modified(|round| {
                    let is_present = *round == present;
                    *round += u64::from(is_present);
                    is_present
                });
                return;
            }
        }
    }
}

/// Returns true if no thread of the runtime is working except the calling one.
fn others_are_idle() -> bool {
    let metrics = Handle::current().metrics();
    // The counter grows when a worker parks and when it continues, so an odd number means that it
    // is parked.
    let working = (0..metrics.num_workers())
        .filter(|&worker| metrics.worker_park_unpark_count(worker).is_multiple_of(2))
        .count();
    working <= 1 && metrics.global_queue_depth() == 0
}

impl fmt::Debug for SlowStore {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("SlowStore")
            .field("inner", &self.inner)
            .field("delay", &self.network.delay)
            .finish_non_exhaustive()
    }
}

impl fmt::Display for SlowStore {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "slow {}", self.inner)
    }
}

/// Returns a name such as `GET tenant/block/data.parquet 5..90`.
fn get_name(location: &Path, options: &GetOptions) -> String {
    match (&options.range, options.head) {
        (_, true) => format!("HEAD {location}"),
        (Some(GetRange::Bounded(range)), _) => {
            format!("GET {location} {}..{}", range.start, range.end)
        }
        (Some(range), _) => format!("GET {location} {range}"),
        (None, _) => format!("GET {location}"),
    }
}

fn list_name(prefix: Option<&Path>) -> String {
    format!("LIST {}", prefix.map_or("", |prefix| prefix.as_ref()))
}

#[async_trait]
impl ObjectStore for SlowStore {
    async fn put_opts(
        &self,
        location: &Path,
        payload: PutPayload,
        opts: PutOptions,
    ) -> Result<PutResult> {
        let _request = self.network.request(format!("PUT {location}")).await?;
        self.inner.put_opts(location, payload, opts).await
    }

    async fn put_multipart_opts(
        &self,
        location: &Path,
        opts: PutMultipartOptions,
    ) -> Result<Box<dyn MultipartUpload>> {
        let _request = self.network.request(format!("POST {location}")).await?;
        self.inner.put_multipart_opts(location, opts).await
    }

    async fn get_opts(&self, location: &Path, options: GetOptions) -> Result<GetResult> {
        let request = self.network.request(get_name(location, &options)).await?;
        let mut result = self.inner.get_opts(location, options).await?;
        let bytes_per_second = match self.network.delay {
            Delay::Time { bytes_per_second, .. } => bytes_per_second,
            Delay::Rounds => 0,
        };
        let (meta, range, attributes) =
            (result.meta.clone(), result.range.clone(), std::mem::take(&mut result.attributes));
        let body = match result.payload {
            // A file would come in pieces of some kilobytes, and each would wait for a timer tick.
            GetResultPayload::File(..) => futures::stream::once(result.bytes()).boxed(),
            GetResultPayload::Stream(body) => body,
        };
        // Keep the request open until its answer has been read.
        let body = futures::stream::try_unfold(
            (body, request),
            move |(mut body, mut request)| async move {
                let Some(bytes) = body.try_next().await? else { return Ok(None) };
                if bytes_per_second > 0 {
                    tokio::time::sleep(Duration::from_secs_f64(
                        bytes.len() as f64 / bytes_per_second as f64,
                    ))
                    .await;
                }
                request.read(bytes.len());
                Ok(Some((bytes, (body, request))))
            },
        );
        Ok(GetResult { payload: GetResultPayload::Stream(body.boxed()), meta, range, attributes })
    }

    fn delete_stream(
        &self,
        locations: BoxStream<'static, Result<Path>>,
    ) -> BoxStream<'static, Result<Path>> {
        let (inner, network) = (self.inner.clone(), self.network.clone());
        locations
            .and_then(move |path| {
                let (inner, network) = (inner.clone(), network.clone());
                async move {
                    let _request = network.request(format!("DELETE {path}")).await?;
                    inner.delete(&path).await.map(|()| path)
                }
            })
            .boxed()
    }

    fn list(&self, prefix: Option<&Path>) -> BoxStream<'static, Result<ObjectMeta>> {
        self.network.clone().list(list_name(prefix), self.inner.list(prefix))
    }

    fn list_with_offset(
        &self,
        prefix: Option<&Path>,
        offset: &Path,
    ) -> BoxStream<'static, Result<ObjectMeta>> {
        self.network.clone().list(list_name(prefix), self.inner.list_with_offset(prefix, offset))
    }

    async fn list_with_delimiter(&self, prefix: Option<&Path>) -> Result<ListResult> {
        let _request = self.network.request(list_name(prefix)).await?;
        self.inner.list_with_delimiter(prefix).await
    }

    async fn copy_opts(&self, from: &Path, to: &Path, options: CopyOptions) -> Result<()> {
        let _request = self.network.request(format!("COPY {from} {to}")).await?;
        self.inner.copy_opts(from, to, options).await
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use bytes::Bytes;
    use futures::future::join_all;
    use object_store::memory::InMemory;

    use super::*;

    async fn store(delay: Delay) -> SlowStore {
        let inner = Arc::new(InMemory::new());
        for number in 0..100 {
            inner.put(&Path::from(format!("t/{number}")), "0123456789".into()).await.unwrap();
        }
        SlowStore::new(inner, delay)
    }

    async fn read(store: &SlowStore, number: usize) -> Result<Bytes> {
        store.get_range(&Path::from(format!("t/{number}")), 2..5).await
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn requests_side_by_side_are_one_link() {
        let store = store(Delay::Rounds).await;
        let (_, traffic) = store
            .during(async {
                store.list(None).try_collect::<Vec<_>>().await.unwrap();
                join_all((0..100).map(|number| read(&store, number))).await;
                read(&store, 7).await.unwrap();
            })
            .await;
        assert_eq!((traffic.requests, traffic.bytes, traffic.chain.len()), (102, 303, 3));
        assert_eq!((&*traffic.chain[0], &*traffic.chain[2]), ("LIST ", "GET t/7 2..5"));
    }

    #[tokio::test]
    #[allow(clippy::disallowed_methods, reason = "imitates preemption")]
    async fn a_stalled_thread_does_not_end_a_round() {
        let store = store(Delay::Rounds).await;
        let stalled = async {
            std::thread::sleep(TICK * 50);
            for _ in 0..3 {
                tokio::task::yield_now().await;
            }
            read(&store, 1).await
        };
        let (read, traffic) =
            store.during(futures::future::try_join(read(&store, 0), stalled)).await;
        read.unwrap();
        assert_eq!((traffic.requests, traffic.chain.len()), (2, 1));
    }

    #[tokio::test]
    async fn answers_take_their_time() {
        let latency = Duration::from_millis(20);
        let delay = Delay::Time { latency, jitter: Duration::ZERO, bytes_per_second: 300 };
        let store = store(delay).await;
        let watch = Stopwatch::start();
        read(&store, 0).await.unwrap();
        assert!(watch.elapsed() >= latency + Duration::from_millis(10));
    }

    #[tokio::test]
    async fn a_share_of_the_requests_fails() {
        let delay =
            Delay::Time { latency: Duration::ZERO, jitter: Duration::ZERO, bytes_per_second: 0 };
        let store = store(delay).await;
        store.set_faults(Faults { refused: 0.3, ..Default::default() });
        let failed = join_all((0..1000).map(|number| read(&store, number % 100)))
            .await
            .iter()
            .filter(|result| result.is_err())
            .count();
        assert!((250..350).contains(&failed), "{failed}");
        assert_eq!(store.log().take().requests, 1000, "refused requests count");
    }
}
