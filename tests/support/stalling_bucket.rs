//! Serves a directory of blocks as a read-only bucket, and holds reads of spans back on request. A
//! test can stop a query in the middle, see whether it still waits, and let it continue.

use std::{
    path::Path,
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering::SeqCst},
    },
    time::{Duration, Instant},
};

use object_store::local::LocalFileSystem;
use serde_json::{Value, json};
use skein_bucket::s3::{Bucket, NAME, Rules};
use skein_catalog::meta::DATA_NAME;
use skein_proto::otlp::trace::v1::Span;
use skein_testkit::faults::FaultyStore;

use crate::support::harness::{PATIENCE, until, wait};

/// Gives spans messages that cannot be compressed, a megabyte in all. Small blocks are kept in
/// memory once they are open, and then queries read nothing from the store.
pub fn filled(mut spans: Vec<Span>) -> Vec<Span> {
    const LETTERS: &[u8; 64] = b"ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789+/";
    let length = 1_000_000 / spans.len();
    let mut random = 1u64;
    let mut letter = || {
        random = random.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
        char::from(LETTERS[(random >> 58) as usize])
    };
    for span in &mut spans {
        span.status.get_or_insert_default().message = (0..length).map(|_| letter()).collect();
    }
    spans
}

/// The running server.
pub struct StallingBucket {
    bucket: Bucket,
    store: FaultyStore,
    reads: Arc<AtomicUsize>,
}

impl StallingBucket {
    /// Serves `folder`; everything is answered at first.
    pub fn start(folder: &Path) -> Self {
        let store = FaultyStore::new(Arc::new(LocalFileSystem::new_with_prefix(folder).unwrap()));
        let bucket = wait(Bucket::serve(Arc::new(store.clone()), Rules::default())).unwrap();
        let reads = Arc::new(AtomicUsize::new(0));
        let counted = reads.clone();
        bucket.intercept(move |request| {
            let is_read = request.starts_with("GET") || request.starts_with("HEAD");
            counted.fetch_add(usize::from(is_read && request.ends_with(DATA_NAME)), SeqCst);
            std::future::ready((!is_read).then_some(403))
        });
        Self { bucket, store, reads }
    }

    /// Waits until nobody has read anything for a second. After its start, a process tries to
    /// settle its blocks.
    pub fn until_quiet(&self) {
        let (mut reads, mut since) = (self.reads(), Instant::now());
        until("the store to be left alone", PATIENCE, || {
            if self.reads() != reads {
                (reads, since) = (self.reads(), Instant::now());
            }
            since.elapsed() > Duration::from_secs(1)
        });
    }

    /// Settings of a process that keeps its blocks here.
    pub fn settings(&self) -> Value {
        let s3 = json!({
            "bucket": NAME, "endpoint": self.bucket.address.to_string(), "access_key": "test", "secret_key": "test",
            "insecure": true, "forcepathstyle": true, "region": "us-east-1",
            // A read that is left unanswered is not sent again.
            "hedge_requests_up_to": 1,
        });
        let trace = json!({
            "backend": "s3", "s3": s3, "local": null, "disk_cache": { "max_bytes": 0 },
        });
        json!({ "storage": { "trace": trace } })
    }

    /// Sets whether reads of spans get an answer. Also applies to reads that wait already.
    pub fn stall(&self, stalls: bool) {
        self.store.hold(move |_, path| stalls && path.ends_with(DATA_NAME));
    }

    /// Leaves reads of one block's spans without an answer from now on.
    pub fn stall_block(&self, block: &str) {
        let data = format!("{block}/{DATA_NAME}");
        self.store.hold(move |_, path| path.ends_with(&data));
    }

    /// Returns the number of reads that wait for an answer. A read whose client has closed the
    /// connection does not count.
    pub fn waiting(&self) -> usize {
        self.store.waiting()
    }

    /// Reads of spans so far.
    pub fn reads(&self) -> usize {
        self.reads.load(SeqCst)
    }
}
