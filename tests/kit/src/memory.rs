//! A pool of memory for tests of crates that do not know DataFusion.

use std::sync::{
    Arc,
    atomic::{AtomicUsize, Ordering::Relaxed},
};

use skein_base::{
    error::Result,
    memory::{Account, MemoryPool, Pool},
};

/// Returns a pool that counts its bytes and refuses nothing.
pub fn unlimited_pool() -> Pool {
    Arc::new(Unlimited::default())
}

#[derive(Debug, Default, Clone)]
struct Unlimited(Arc<AtomicUsize>);

impl MemoryPool for Unlimited {
    fn account(&self, _: &str) -> Box<dyn Account> {
        Box::new(Held { pool: self.clone(), bytes: AtomicUsize::new(0) })
    }

    fn reserved(&self) -> usize {
        self.0.load(Relaxed)
    }

    fn limit(&self) -> Option<usize> {
        None
    }
}

#[derive(Debug)]
struct Held {
    pool: Unlimited,
    bytes: AtomicUsize,
}

impl Account for Held {
    fn another(&self) -> Box<dyn Account> {
        self.pool.account("")
    }

    fn bytes(&self) -> usize {
        self.bytes.load(Relaxed)
    }

    fn try_grow(&self, bytes: usize) -> Result<()> {
        self.grow(bytes);
        Ok(())
    }

    fn grow(&self, bytes: usize) {
        self.bytes.fetch_add(bytes, Relaxed);
        self.pool.0.fetch_add(bytes, Relaxed);
    }

    fn shrink(&self, bytes: usize) {
        let before = self.bytes.fetch_sub(bytes, Relaxed);
        assert!(before >= bytes, "{bytes} bytes are released, but only {before} are reserved");
        self.pool.0.fetch_sub(bytes, Relaxed);
    }
}

impl Drop for Held {
    fn drop(&mut self) {
        self.shrink(self.bytes());
    }
}
