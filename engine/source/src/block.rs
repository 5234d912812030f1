//! Open blocks as sources.

use std::{
    collections::BTreeSet,
    ops::{Range, RangeInclusive},
};

use arrow::{array::StringArray, record_batch::RecordBatch};
use async_trait::async_trait;
use skein_base::error::Result;
use skein_blocks::{
    native::index::{RowGroup, TraceIndex},
    native::key_set::KeySet,
    open_block::OpenBlock,
};
use skein_spans::{
    large_values::LargeValues,
    rest_by_key::key_hash,
    schema::{Column, EventColumn, NestedScope, RestScope, SpanSchema},
    shared::SharedSnapshot,
};

use super::{SpanSource, stats::ScanMetrics};

#[async_trait]
impl SpanSource for OpenBlock {
    fn schema(&self) -> &SpanSchema {
        OpenBlock::schema(self)
    }

    fn resources(&self) -> &SharedSnapshot {
        &self.index().resources
    }

    fn scopes(&self) -> &SharedSnapshot {
        &self.index().scopes
    }

    fn row_groups(&self) -> &[RowGroup] {
        &self.index().row_groups
    }

    fn traces(&self) -> &TraceIndex {
        &self.index().traces
    }

    fn large_values(&self) -> &LargeValues {
        &self.index().large_values
    }

    fn rest_may_have(&self, scope: RestScope, key: &str) -> bool {
        rest_set(self, scope).contains(key)
    }

    fn rest_column(&self, key: &str) -> Column {
        if self.schema().has_rest_by_key {
            Column::RestOf(key_hash(key.as_bytes()))
        } else {
            Column::Rest
        }
    }

    fn nested_column(&self, scope: NestedScope, key: &str) -> Option<Column> {
        let is_by_key = self.schema().has(Column::NestedByKey(scope));
        is_by_key.then(|| Column::NestedOf(scope, key_hash(key.as_bytes())))
    }

    fn rest_keys(&self, scope: RestScope) -> BTreeSet<Box<str>> {
        rest_set(self, scope).iter().map(Box::from).collect()
    }

    fn read_bytes(
        &self,
        group: usize,
        columns: &[Column],
        events: &[EventColumn],
        rows: Option<&[Range<usize>]>,
    ) -> usize {
        OpenBlock::read_bytes(self, group, columns, events, rows)
    }

    async fn read(
        &self,
        group: usize,
        columns: &[Column],
        events: &[EventColumn],
        rows: Option<&[Range<usize>]>,
        metrics: &ScanMetrics,
    ) -> Result<RecordBatch> {
        let (batch, bytes) = OpenBlock::read(self, group, columns, events, rows).await?;
        metrics.read(bytes);
        Ok(batch)
    }

    async fn may_contain(
        &self,
        group: usize,
        column: Column,
        text: &str,
        metrics: &ScanMetrics,
    ) -> Result<bool> {
        let Self::Native(block) = self else { return Ok(true) };
        let (may, bytes) = block.may_contain(group, column, text).await?;
        if bytes > 0 {
            metrics.read(bytes);
        }
        Ok(may)
    }

    async fn distinct_texts(
        &self,
        group: usize,
        column: Column,
        metrics: &ScanMetrics,
    ) -> Result<Option<StringArray>> {
        let Self::Native(block) = self else { return Ok(None) };
        let found = block.distinct_texts(group, column).await?;
        Ok(found.map(|(texts, bytes)| {
            metrics.read(bytes);
            texts
        }))
    }

    fn has_references(&self, group: usize, columns: &[Column], events: &[EventColumn]) -> bool {
        matches!(self, Self::Native(block) if block.has_references(group, columns, events))
    }

    fn int_range(&self, group: usize, column: Column) -> Option<RangeInclusive<i64>> {
        match self {
            Self::Native(block) => block.int_range(group, column),
            Self::Tempo(_) => None,
        }
    }

    fn may_lack_starts(&self) -> bool {
        match self {
            Self::Native(block) => block.may_lack_starts(),
            Self::Tempo(block) => block.may_lack_starts(),
        }
    }

    fn block(&self) -> Option<&OpenBlock> {
        Some(self)
    }

    fn data_bytes(&self) -> u64 {
        self.meta().data_bytes
    }

    fn bytes_per_wait(&self) -> usize {
        OpenBlock::bytes_per_wait(self)
    }
}

fn rest_set(block: &OpenBlock, scope: RestScope) -> &KeySet {
    match scope {
        RestScope::Span => &block.index().span_rest_keys,
        RestScope::Event => &block.index().event_rest_keys,
        RestScope::Link => &block.index().link_keys,
    }
}
