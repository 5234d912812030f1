//! Live spans that a test sets, and resolvers without sources.

use std::sync::Arc;

use async_trait::async_trait;
use parking_lot::Mutex;
use skein_base::{
    error::{Error, Result},
    tenant::TenantId,
};
use skein_source::{
    SourceRef,
    live::{LiveGeneration, LiveSpans},
    set::{SourceResolver, SourceSet},
};
use skein_spans::{BlockId, set::SpanSet};

/// Returns live spans that will become `block` and replace no other block.
pub fn generation(block: BlockId, set: SpanSet) -> LiveGeneration {
    LiveGeneration { block, replaces: Arc::default(), set }
}

/// Live spans that a test can change. Every tenant gets the same ones.
#[derive(Debug, Default)]
pub struct TestLive(Mutex<Vec<LiveGeneration>>);

impl TestLive {
    /// Returns live spans with one generation per set, each with a random block id.
    pub fn of(sets: impl IntoIterator<Item = SpanSet>) -> Arc<Self> {
        let generations = sets.into_iter().map(|set| generation(BlockId::random(), set));
        Arc::new(Self(Mutex::new(generations.collect())))
    }

    /// Replaces all generations.
    pub fn replace(&self, generations: Vec<LiveGeneration>) {
        *self.0.lock() = generations;
    }

    /// Adds a generation.
    pub fn push(&self, generation: LiveGeneration) {
        self.0.lock().push(generation);
    }

    /// Removes the generation that has become `block`.
    pub fn remove(&self, block: BlockId) {
        self.0.lock().retain(|generation| generation.block != block);
    }
}

impl LiveSpans for TestLive {
    fn live(&self, _: &TenantId) -> Vec<LiveGeneration> {
        self.0.lock().clone()
    }

    fn tenants(&self) -> Vec<TenantId> {
        vec![TenantId::single()]
    }
}

/// A resolver that finds no sources, whatever their names.
#[derive(Debug)]
pub struct NoSources;

#[async_trait]
impl SourceResolver for NoSources {
    async fn resolve(&self, _: &SourceSet) -> Result<Vec<SourceRef>> {
        Ok(Vec::new())
    }
}

/// A resolver that fails, for code that must not open its sources.
#[derive(Debug)]
pub struct NeverOpened;

#[async_trait]
impl SourceResolver for NeverOpened {
    async fn resolve(&self, _: &SourceSet) -> Result<Vec<SourceRef>> {
        Err(Error::internal("this test must open no sources"))
    }
}
