//! Finds the longest chain of requests: how many had to follow one another.
//!
//! On an object store a query takes as long as this chain, not as long as all requests together. A
//! [`RequestLog`] records when each request began and ended. The chain is found from its end: its
//! last link is the request that ended last. The link before is the one that ended last before that
//! request began, and so on.

use std::{sync::Arc, time::Duration};

use parking_lot::Mutex;
use skein_base::clock::Stopwatch;

/// The requests that some work sent to a store.
#[derive(Debug, Default, Clone, PartialEq, Eq)]
pub struct Traffic {
    /// The number of requests that were answered, refused or given up.
    pub requests: usize,
    /// The number of bytes read.
    pub bytes: u64,
    /// The names of the requests that followed one another, from first to last. Their number does
    /// not depend on the speed of the machine.
    pub chain: Vec<String>,
}

/// Records the requests to a store. Clones share their records.
#[derive(Debug, Clone)]
pub struct RequestLog {
    watch: Stopwatch,
    requests: Arc<Mutex<Vec<Request>>>,
}

#[derive(Debug, Clone)]
struct Request {
    name: String,
    began: Duration,
    ended: Duration,
    bytes: u64,
}

/// A running request. Dropping it records its end.
#[derive(Debug)]
pub struct OpenRequest {
    log: RequestLog,
    name: String,
    began: Duration,
    bytes: u64,
}

impl Default for RequestLog {
    fn default() -> Self {
        Self { watch: Stopwatch::start(), requests: Arc::default() }
    }
}

impl RequestLog {
    /// Records the start of a request. `name` identifies it for the reader of a chain.
    pub fn begin(&self, name: String) -> OpenRequest {
        OpenRequest { log: self.clone(), name, began: self.watch.elapsed(), bytes: 0 }
    }

    /// Runs `work` and returns the requests sent meanwhile, including those of other callers.
    /// Requests that still run at the end are not included.
    pub async fn during<T>(&self, work: impl Future<Output = T>) -> (T, Traffic) {
        let start = self.watch.elapsed();
        let result = work.await;
        (result, self.since(start))
    }

    /// Returns everything recorded since the last call.
    pub fn take(&self) -> Traffic {
        traffic(std::mem::take(&mut *self.requests.lock()))
    }

    fn since(&self, start: Duration) -> Traffic {
        let requests = self.requests.lock();
        traffic(requests.iter().filter(|request| request.began >= start).cloned().collect())
    }
}

impl OpenRequest {
    /// Counts bytes of the answer.
    pub fn read(&mut self, bytes: usize) {
        self.bytes += bytes as u64;
    }
}

impl Drop for OpenRequest {
    fn drop(&mut self) {
        let request = Request {
            name: std::mem::take(&mut self.name),
            began: self.began,
            ended: self.log.watch.elapsed(),
            bytes: self.bytes,
        };
        self.log.requests.lock().push(request);
    }
}

fn traffic(mut requests: Vec<Request>) -> Traffic {
    requests.sort_by_key(|request| request.ended);
    let mut chain = Vec::new();
    let mut last = requests.last();
    while let Some(request) = last {
        chain.push(request.name.clone());
        let before = requests.partition_point(|earlier| earlier.ended <= request.began);
        // A request that took no time would otherwise be its own predecessor.
        last = requests[..before].iter().rfind(|earlier| earlier.began < request.began);
    }
    chain.reverse();
    Traffic {
        requests: requests.len(),
        bytes: requests.iter().map(|request| request.bytes).sum(),
        chain,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn chain_of(requests: &[(&str, u64, u64)]) -> Vec<String> {
        let requests = requests.iter().map(|&(name, began, ended)| Request {
            name: name.to_owned(),
            began: Duration::from_millis(began),
            ended: Duration::from_millis(ended),
            bytes: 1,
        });
        traffic(requests.collect()).chain
    }

    #[test]
    fn a_chain_has_only_requests_that_waited_for_another() {
        assert!(chain_of(&[]).is_empty());
        assert_eq!(chain_of(&[("a", 0, 50), ("b", 1, 52), ("c", 2, 51)]), ["b"]);
        assert_eq!(chain_of(&[("a", 0, 50), ("b", 50, 90), ("c", 91, 140)]), ["a", "b", "c"]);
        // `c` began before `b` ended, so it only waited for `a`.
        assert_eq!(chain_of(&[("a", 0, 50), ("b", 1, 70), ("c", 60, 120)]), ["a", "c"]);
        assert_eq!(chain_of(&[("a", 5, 5), ("b", 5, 5)]).len(), 1, "no request precedes itself");
    }

    #[tokio::test]
    async fn only_requests_of_the_work_count() {
        let log = RequestLog::default();
        drop(log.begin("before".into()));
        let open = log.begin("still open".into());
        let ((), traffic) = log
            .during(async {
                let mut request = log.begin("during".into());
                request.read(7);
            })
            .await;
        assert_eq!(traffic, Traffic { requests: 1, bytes: 7, chain: vec!["during".into()] });
        drop(open);
        assert_eq!((log.take().requests, log.take().requests), (3, 0));
    }
}
