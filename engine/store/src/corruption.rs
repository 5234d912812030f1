//! Counts and logs corrupt and unreadable objects, whoever finds them: a query, a job or the scrubber.
//!
//! The counter belongs to the process, since readers at every level find corruption and most of
//! them have no metrics of their own. Nothing decides by it.

use std::{
    collections::BTreeSet,
    fmt,
    ops::Range,
    sync::atomic::{AtomicU64, Ordering::Relaxed},
};

use bytes::Bytes;
use futures::{TryStreamExt, future::join_all};
use object_store::{GetOptions, ObjectStore, path::Path};
use parking_lot::Mutex;
use prometheus::Registry;
use skein_base::{
    error::{Error, ErrorKind, Result},
    metrics::Register,
};

use super::Uncached;

/// After this many objects, those that were logged are logged again.
const LOGGED_MAX: usize = 1_000;

/// An object that never exists. A store that works says so.
const PROBE: &str = "@catalog/probe";
/// The concurrent reads in each round of a diagnosis. A passing failure ends at the first round, and a
/// store that fails at random gets through both in less than one of 100,000 cases.
const REREADS: [usize; 2] = [1, 8];

static FOUND: AtomicU64 = AtomicU64::new(0);
static LOGGED: Mutex<BTreeSet<Path>> = Mutex::new(BTreeSet::new());

/// Counts that the object `path` is corrupt, and returns the `Data` error for it. The first finding
/// for an object is also logged, because the error may only reach a client.
pub fn found(path: &Path, problem: impl fmt::Display) -> Error {
    if count(path) {
        tracing::error!(object = %path, %problem, "found a corrupt object; run skein verify");
    }
    Error::data(format!("{path} is corrupt")).with_source(Problem(problem.to_string()))
}

/// Counts a finding. Returns true if it is the first for this object.
fn count(path: &Path) -> bool {
    FOUND.fetch_add(1, Relaxed);
    let mut logged = LOGGED.lock();
    if logged.len() >= LOGGED_MAX {
        logged.clear();
    }
    logged.insert(path.clone())
}

/// Tells an unreadable object from an outage. `error` comes from reading `range` of the object `path`,
/// or all of it. Returns an `Unreadable` error, which is counted, if the object is archived or if the
/// read keeps failing while the store answers other reads. Otherwise returns `error`. Cost: up to 19
/// requests.
pub async fn diagnose(
    store: &dyn ObjectStore,
    path: &Path,
    range: Option<Range<u64>>,
    error: Error,
) -> Error {
    let may_be_outage = matches!(error.kind(), ErrorKind::Unavailable | ErrorKind::StoreDenied);
    let error = if may_be_outage && Box::pin(fails_alone(store, path, range)).await {
        Error::new(ErrorKind::Unreadable, format!("{path} is unreadable")).with_source(error)
    } else {
        error
    };
    if error.kind() == ErrorKind::Unreadable {
        found_unreadable(path, &error);
    }
    error
}

/// Counts that the object `path` is unreadable, and logs the first such finding.
pub(crate) fn found_unreadable(path: &Path, error: &impl fmt::Display) {
    if count(path) {
        tracing::error!(object = %path, %error, "found an unreadable object; run skein verify");
    }
}

async fn fails_alone(store: &dyn ObjectStore, path: &Path, range: Option<Range<u64>>) -> bool {
    let probe = Path::from(PROBE);
    for reads in REREADS {
        let probes: Vec<_> = (0..reads).map(|_| is_answered(store, &probe, None)).collect();
        let rereads: Vec<_> = (0..reads).map(|_| is_answered(store, path, range.clone())).collect();
        // The object is read last, since an outage may end between the two.
        if join_all(probes).await.contains(&false) || join_all(rereads).await.contains(&true) {
            return false;
        }
    }
    is_answered(store, &probe, None).await
}

/// Returns true if the store returns these bytes, or says that the object does not exist.
pub async fn is_answered(store: &dyn ObjectStore, path: &Path, range: Option<Range<u64>>) -> bool {
    let options = Uncached::Bypass.apply(GetOptions::new().with_range(range));
    let read = async {
        let mut chunks = store.get_opts(path, options).await?.into_stream();
        while chunks.try_next().await?.is_some() {}
        Ok::<_, object_store::Error>(())
    };
    matches!(read.await, Ok(()) | Err(object_store::Error::NotFound { .. }))
}

/// The cause of the errors of [`found`].
#[derive(Debug)]
struct Problem(String);

impl fmt::Display for Problem {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

impl std::error::Error for Problem {}

/// Returns what is wrong with the object, if `error` comes from [`found`].
pub fn problem_of(error: &Error) -> Option<&str> {
    let cause = std::error::Error::source(error)?;
    cause.downcast_ref::<Problem>().map(|problem| problem.0.as_str())
}

/// Returns what `check` makes of `bytes`, which are `range` of the object `path`, or all of it. If
/// `check` returns a `Data` error, the object is evicted from the disk cache and the bytes are
/// fetched once more, since they may have been corrupted in transit. Errors: `Data` if these fail
/// too, which is counted; those of the store.
pub async fn checked<T>(
    store: &dyn ObjectStore,
    path: &Path,
    range: Option<Range<u64>>,
    bytes: Bytes,
    check: impl Fn(Bytes) -> Result<T>,
) -> Result<T> {
    match check(bytes) {
        Err(error) if error.kind() == ErrorKind::Data => {}
        result => return result,
    }
    let options = Uncached::Evict.apply(GetOptions::new().with_range(range));
    let bytes = store.get_opts(path, options).await?.bytes().await?;
    check(bytes).map_err(|error| named(path, error))
}

/// Passes a `Data` error about the object `path` through [`found`], unless it comes from there.
pub fn named(path: &Path, error: Error) -> Error {
    let is_new = error.kind() == ErrorKind::Data && problem_of(&error).is_none();
    if is_new { found(path, error) } else { error }
}

/// Registers the counter. Errors: `Internal` if the registry has it already.
pub fn register(registry: &Registry) -> Result<()> {
    registry.computed(|registry| {
        let help = "Reads of stored objects that were corrupt, unreadable or archived";
        registry.counter("skein_storage_corruptions_total", help)?.inc_by(FOUND.load(Relaxed));
        Ok(())
    })
}
