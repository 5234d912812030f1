//! A pool of memory for jobs.

use skein_base::{
    error::Result,
    memory::{Account, MemoryPool},
};

/// A pool that counts nothing. Jobs do not share the memory of queries, and hold few frames.
#[derive(Debug)]
pub(crate) struct Uncounted;

impl MemoryPool for Uncounted {
    fn account(&self, _holder: &str) -> Box<dyn Account> {
        Box::new(Self)
    }

    fn reserved(&self) -> usize {
        0
    }

    fn limit(&self) -> Option<usize> {
        None
    }
}

impl Account for Uncounted {
    fn another(&self) -> Box<dyn Account> {
        Box::new(Self)
    }

    fn bytes(&self) -> usize {
        0
    }

    fn try_grow(&self, _bytes: usize) -> Result<()> {
        Ok(())
    }

    fn grow(&self, _bytes: usize) {}

    fn shrink(&self, _bytes: usize) {}
}
