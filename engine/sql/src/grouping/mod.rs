//! A faster `GROUP BY` for texts, such as `GROUP BY "resource.service.name"`.
//!
//! The keys of a row are the values by which it is grouped. If they are in dictionaries, DataFusion
//! writes the keys of each row out as bytes and hashes them. Here each text of a dictionary is
//! looked up once and gets a number, its code. The group of a row is found by the codes of its
//! keys.

mod codes;
mod exec;
mod groups;
mod pending;
mod spill;
#[cfg(test)]
mod tests;
mod texts;

use std::sync::Arc;

use arrow::datatypes::DataType;
use datafusion::{
    common::{
        Result,
        config::ConfigOptions,
        tree_node::{Transformed, TransformedResult, TreeNode},
    },
    physical_optimizer::PhysicalOptimizerRule,
    physical_plan::{
        ExecutionPlan, InputOrderMode,
        aggregates::{AggregateExec, AggregateOutputMode},
    },
};

pub use exec::GroupByCodesExec;
use groups::{KEYS_ALWAYS, KEYS_MAX};

/// Puts a [`GroupByCodesExec`] above each step of an aggregation whose keys can have codes, if one
/// of them is a text. The first step groups the rows of one partition, and the last step merges the
/// groups of all partitions.
/// ```text
/// AggregateExec: mode=FinalPartitioned                 GroupByCodesExec
///   RepartitionExec: Hash                                AggregateExec: mode=FinalPartitioned
///     AggregateExec: mode=Partial              →           RepartitionExec: Hash
///       SqlScanExec                                          GroupByCodesExec
///                                                              AggregateExec: mode=Partial
///                                                                SqlScanExec
/// ```
#[derive(Debug)]
pub(super) struct GroupByCodes;

impl PhysicalOptimizerRule for GroupByCodes {
    fn name(&self) -> &str {
        "group_by_codes"
    }

    fn schema_check(&self) -> bool {
        true
    }

    fn optimize(
        &self,
        plan: Arc<dyn ExecutionPlan>,
        _: &ConfigOptions,
    ) -> Result<Arc<dyn ExecutionPlan>> {
        let over = |plan: Arc<dyn ExecutionPlan>| {
            let fits =
                plan.downcast_ref::<AggregateExec>().map(has_codes).transpose()?.unwrap_or(false);
            Ok(if fits {
                Transformed::yes(Arc::new(GroupByCodesExec::new(plan)) as Arc<dyn ExecutionPlan>)
            } else {
                Transformed::no(plan)
            })
        };
        plan.transform_up(over).data()
    }
}

/// Returns true if [`GroupByCodesExec`] can replace `aggregate`. DataFusion's own node is better in
/// two cases: with a limit it may stop early, and with sorted keys it need not keep all groups.
fn has_codes(aggregate: &AggregateExec) -> Result<bool> {
    let keys = aggregate.group_expr();
    let keys_max = match aggregate.mode().output_mode() {
        AggregateOutputMode::Partial => KEYS_MAX,
        AggregateOutputMode::Final => KEYS_ALWAYS,
    };
    let is_plain = keys.is_single()
        && (1..=keys_max).contains(&keys.expr().len())
        && aggregate.limit_options().is_none()
        && *aggregate.input_order_mode() == InputOrderMode::Linear;
    if !is_plain {
        return Ok(false);
    }
    let kinds = kinds_of_keys(aggregate)?;
    Ok(kinds.iter().all(codes::have_codes) && kinds.iter().any(codes::are_texts))
}

fn kinds_of_keys(aggregate: &AggregateExec) -> Result<Vec<DataType>> {
    let schema = aggregate.input().schema();
    aggregate.group_expr().input_exprs().iter().map(|key| key.data_type(&schema)).collect()
}
