//! Live spans that a test sets, and resolvers without sources.

use std::sync::Arc;

use async_trait::async_trait;
use parking_lot::Mutex;
use skein_base::{
    error::{Error, Result},
    tenant::TenantId,
};
use skein_source::{
    live::{LiveHeadBlock, LiveSpans},
    scan_plan::ScanPlan,
    set::{Resolved, SourceResolver},
};
use skein_spans::{BlockId, set::SpanSet};

/// Returns live spans that will become `block` and replace no other block.
pub fn head_block(block: BlockId, set: SpanSet) -> LiveHeadBlock {
    LiveHeadBlock { block, replaces: Arc::default(), set }
}

/// Live spans that a test can change. Every tenant gets the same ones.
#[derive(Debug, Default)]
pub struct TestLive(Mutex<Vec<LiveHeadBlock>>);

impl TestLive {
    /// Returns live spans with one head block per set, each with a random block id.
    pub fn of(sets: impl IntoIterator<Item = SpanSet>) -> Arc<Self> {
        let head_blocks = sets.into_iter().map(|set| head_block(BlockId::random(), set));
        Arc::new(Self(Mutex::new(head_blocks.collect())))
    }

    /// Replaces all head blocks.
    pub fn replace(&self, head_blocks: Vec<LiveHeadBlock>) {
        *self.0.lock() = head_blocks;
    }

    /// Adds a head block.
    pub fn push(&self, head_block: LiveHeadBlock) {
        self.0.lock().push(head_block);
    }

    /// Removes the head block that has become `block`.
    pub fn remove(&self, block: BlockId) {
        self.0.lock().retain(|head_block| head_block.block != block);
    }
}

impl LiveSpans for TestLive {
    fn live(&self, _: &TenantId) -> Vec<LiveHeadBlock> {
        self.0.lock().clone()
    }

    fn tenants(&self) -> Vec<TenantId> {
        vec![TenantId::single()]
    }
}

/// A resolver that finds no sources, whatever the plan.
#[derive(Debug)]
pub struct NoSources;

#[async_trait]
impl SourceResolver for NoSources {
    async fn resolve(&self, _: &ScanPlan) -> Result<Resolved> {
        Ok(Resolved::default())
    }
}

/// A resolver that fails, for code that must not open its sources.
#[derive(Debug)]
pub struct NeverOpened;

#[async_trait]
impl SourceResolver for NeverOpened {
    async fn resolve(&self, _: &ScanPlan) -> Result<Resolved> {
        Err(Error::internal("this test must open no sources"))
    }
}
