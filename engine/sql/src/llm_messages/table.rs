//! Chooses the calls that a statement over `llm_messages` reads.
//!
//! Whether a message is new depends on the earlier calls of its conversation, so most filters cannot
//! go into the scan. Instead, a probe finds the conversations that have a call which passes them. It
//! reads no messages. The scan then reads these conversations from their start.

use std::sync::Arc;

use arrow::{
    array::{Array, AsArray},
    datatypes::{Int64Type, SchemaRef},
    record_batch::RecordBatch,
};
use async_trait::async_trait;
use datafusion::{
    catalog::{Session, TableProvider},
    common::{Result as DataFusionResult, ScalarValue},
    datasource::provider_as_source,
    logical_expr::{
        Expr, LogicalPlanBuilder, TableProviderFilterPushDown, TableType, col,
        expr_rewriter::unnormalize_col, lit,
    },
    physical_plan::{ExecutionPlan, empty::EmptyExec},
};
use futures::future::BoxFuture;
use skein_base::error::Result;
use skein_eval::needs::FieldLevel;

use super::exec::{INPUT, KEY, LlmMessagesExec, OF_CALL, message_schema};
use crate::{
    block_choice::BlockNeed,
    columns::{SqlColumn, UTC, llm_history_columns},
    scan::{SpanRows, is_fit},
    session::{SessionParts, SqlStatement},
    table::{CONDITION_PARTS_MAX, SqlTable},
    time_bounds::{Times, intersection, span_starts},
};

const HOUR_NANOS: i64 = 3600 * 1_000_000_000;
/// Conversations are followed back for this long before the time range of a statement.
const LOOKBACK_NANOS: i64 = 7 * 24 * HOUR_NANOS;
/// The `time` of a reply is at most this long after the start of its call.
const CALL_NANOS_MAX: i64 = HOUR_NANOS;
/// With more conversations than this, all are read.
const CONVERSATIONS_MAX: usize = 50_000;
/// Up to this many conversations are looked up in the indexes.
const NAMED_MAX: usize = 32;

const CONVERSATION: &str = "conversation_id";

/// The table `llm_messages`.
#[derive(Debug)]
pub(crate) struct MessageTable {
    /// The table of calls, with the columns [`INPUT`].
    calls: Arc<SqlTable>,
    /// The column `start_time`, under the name `time`.
    time: Vec<SqlColumn>,
    schema: SchemaRef,
    parts: SessionParts,
}

impl MessageTable {
    /// Returns the table over the sources of `parts`. Errors: `Internal`.
    pub(crate) fn new(parts: SessionParts) -> Result<Self> {
        let columns = llm_history_columns(&INPUT);
        let starts = columns.iter().filter(|column| column.name == "start_time");
        let time = starts.map(|it| SqlColumn { name: "time".to_owned(), ..it.clone() }).collect();
        let calls = SqlTable::new(parts.sources.clone(), FieldLevel::Span, columns)
            .rows(SpanRows::LlmCalls);
        Ok(Self { schema: message_schema(&calls.schema())?, calls: Arc::new(calls), time, parts })
    }

    /// Returns the table that is scanned.
    pub(crate) fn calls(&self) -> &SqlTable {
        &self.calls
    }

    /// Returns the blocks that a scan with `filters` needs.
    pub(crate) fn block_need(&self, filters: &[Expr]) -> BlockNeed {
        self.calls.block_need(None, &with_lookback(self.starts(filters)))
    }

    /// Returns the earliest and the latest start of the calls whose messages can pass `filters`.
    fn starts(&self, filters: &[Expr]) -> Times {
        let (first, last) = span_starts(filters, &self.time);
        let of_time = (first.map(|first| first.saturating_sub(CALL_NANOS_MAX)), last);
        intersection(of_time, self.calls.block_need(None, filters).span_starts)
    }

    /// Returns the filters for the scan of calls, or None if no message can pass `filters`.
    async fn scan_filters(&self, filters: &[Expr]) -> DataFusionResult<Option<Vec<Expr>>> {
        let on = |names: &[&str]| -> Vec<Expr> {
            let is_on = |filter: &&Expr| {
                is_fit(filter, CONDITION_PARTS_MAX)
                    && filter.column_refs().iter().all(|it| names.contains(&it.name.as_str()))
            };
            filters.iter().filter(is_on).cloned().map(unnormalize_col).collect()
        };
        let starts = self.starts(filters);
        let mut scanned = on(&[CONVERSATION]);
        let mut probed = on(&OF_CALL);
        let needs_probe = probed.len() > scanned.len() || starts.0.is_some();
        scanned.extend(with_lookback(starts));
        if !needs_probe {
            return Ok(Some(scanned));
        }
        probed.extend(start_filters(starts));
        let mut keys = Vec::new();
        let mut ids = Vec::new();
        for batch in self.conversations(probed).await? {
            keys.extend(
                batch.column(0).as_primitive::<Int64Type>().values().iter().map(|&it| lit(it)),
            );
            let named = batch.column(1).as_string_view();
            let present = (0..named.len()).filter(|&at| named.is_valid(at));
            ids.extend(
                present.map(|at| lit(ScalarValue::Utf8View(Some(named.value(at).to_owned())))),
            );
        }
        if keys.is_empty() {
            return Ok(None);
        }
        if keys.len() <= CONVERSATIONS_MAX {
            if ids.is_empty() {
                scanned.extend(on(&["trace_id"]));
            } else if ids.len() == keys.len() && ids.len() <= NAMED_MAX {
                scanned.push(col(CONVERSATION).in_list(ids, false));
            }
            scanned.push(col(KEY).in_list(keys, false));
        }
        Ok(Some(scanned))
    }

    /// Returns the keys and ids of the conversations that have a call which passes `filters`.
    fn conversations(
        &self,
        filters: Vec<Expr>,
    ) -> BoxFuture<'_, DataFusionResult<Vec<RecordBatch>>> {
        Box::pin(async move {
            let source = provider_as_source(self.calls.clone());
            let calls = LogicalPlanBuilder::scan("llm_calls", source, None)?;
            let plan = (filters.into_iter().try_fold(calls, |plan, filter| plan.filter(filter))?)
                .project([col(KEY), col(CONVERSATION)])?
                .distinct()?
                .limit(0, Some(CONVERSATIONS_MAX + 1))?
                .build()?;
            let tenant = self.parts.sources.tenant();
            Ok(SqlStatement::of_plan(tenant, self.parts.clone(), plan)?.probe().await?)
        })
    }
}

fn with_lookback((first, last): Times) -> Vec<Expr> {
    start_filters((first.map(|first| first.saturating_sub(LOOKBACK_NANOS)), last))
}

fn start_filters((first, last): Times) -> Vec<Expr> {
    let time = |nanos| lit(ScalarValue::TimestampNanosecond(Some(nanos), Some(UTC.into())));
    let first = first.map(|first| col("start_time").gt_eq(time(first)));
    first.into_iter().chain(last.map(|last| col("start_time").lt_eq(time(last)))).collect()
}

#[async_trait]
impl TableProvider for MessageTable {
    fn schema(&self) -> SchemaRef {
        self.schema.clone()
    }

    fn table_type(&self) -> TableType {
        TableType::Base
    }

    async fn scan(
        &self,
        state: &dyn Session,
        projection: Option<&Vec<usize>>,
        filters: &[Expr],
        _: Option<usize>,
    ) -> DataFusionResult<Arc<dyn ExecutionPlan>> {
        let all = || (0..self.schema.fields().len()).collect();
        let columns: Vec<usize> = projection.cloned().unwrap_or_else(all);
        let Some(filters) = self.scan_filters(filters).await? else {
            return Ok(Arc::new(EmptyExec::new(Arc::new(self.schema.project(&columns)?))));
        };
        let calls = self.calls.scan(state, None, &filters, None).await?;
        Ok(Arc::new(LlmMessagesExec::new(calls, columns)?))
    }

    fn supports_filters_pushdown(
        &self,
        filters: &[&Expr],
    ) -> DataFusionResult<Vec<TableProviderFilterPushDown>> {
        Ok(vec![TableProviderFilterPushDown::Inexact; filters.len()])
    }
}
