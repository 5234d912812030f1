//! Counts the requests of a process that follow one another, however busy the machine is.
//!
//! The bucket holds all requests until the process has nothing left to do, and then answers them
//! together. That is one round.

use std::{
    path::{Path, PathBuf},
    sync::{Arc, Mutex},
    time::{Duration, Instant},
};

use skein_bucket::s3::{Bucket, Rules};
use tokio::{runtime::Runtime, sync::oneshot};

use crate::support::harness::{PATIENCE, wait};

/// A round ends after this many looks in a row have found all threads asleep.
const IDLE_LOOKS: usize = 5;

/// A request that waits for its round: its name, and the way to let it pass.
type Held = (String, oneshot::Sender<()>);

/// A bucket on a thread of its own.
pub struct Rounds {
    pub bucket: Bucket,
    /// The folder of this thread in `/proc`.
    thread: PathBuf,
    _runtime: Runtime,
}

fn is_working(thread: &Path) -> bool {
    let stat = std::fs::read_to_string(thread.join("stat")).unwrap_or_default();
    stat.rsplit_once(") ").is_some_and(|(_, fields)| fields.starts_with(['R', 'D']))
}

impl Rounds {
    /// Starts an empty bucket.
    pub fn start() -> Self {
        let runtime = tokio::runtime::Builder::new_multi_thread()
            .worker_threads(1)
            .enable_all()
            .build()
            .unwrap();
        let thread = wait(runtime.spawn(async { std::fs::canonicalize("/proc/thread-self") }));
        let thread = thread.unwrap().unwrap();
        let bucket = runtime.block_on(Bucket::start(Rules::default())).unwrap();
        Self { bucket, thread, _runtime: runtime }
    }

    /// Calls `begin`, and answers the process `pid` in rounds until `is_done`. Returns the requests
    /// of each round.
    pub fn of(
        &self,
        pid: u32,
        begin: impl FnOnce(),
        is_done: impl Fn() -> bool,
    ) -> Vec<Vec<String>> {
        let held = Arc::new(Mutex::new(Vec::<Held>::new()));
        let holding = held.clone();
        self.bucket.intercept(move |name| {
            let (pass, passed) = oneshot::channel();
            holding.lock().unwrap().push((name, pass));
            async move { passed.await.ok().and(None) }
        });
        begin();
        let (mut rounds, mut idle_looks, mut waiting) = (Vec::new(), 0, 0);
        // Ten thousand requests take long on a busy machine.
        let deadline = Instant::now() + 3 * PATIENCE;
        loop {
            assert!(Instant::now() < deadline, "not done after {} rounds", rounds.len());
            std::thread::park_timeout(Duration::from_millis(if waiting == 0 { 20 } else { 4 }));
            let mut threads = std::fs::read_dir(format!("/proc/{pid}/task")).unwrap().flatten();
            let is_busy = is_working(&self.thread) || threads.any(|it| is_working(&it.path()));
            let before = std::mem::replace(&mut waiting, held.lock().unwrap().len());
            idle_looks = if is_busy || waiting != before { 0 } else { idle_looks + 1 };
            if idle_looks < IDLE_LOOKS {
                continue;
            }
            if is_done() {
                self.bucket.intercept(|_| async { None });
                return rounds;
            }
            if waiting > 0 {
                rounds.push(held.lock().unwrap().drain(..).map(|(name, _)| name).collect());
            }
            idle_looks = 0;
        }
    }
}
