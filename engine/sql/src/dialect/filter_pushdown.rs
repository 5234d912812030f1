//! Keeps DataFusion's physical filter pushdown away from columns with equal names.
//!
//! It finds the columns of a filter by name, so above a join `b.v IS NULL` could become `a.v IS NULL`.
//! The logical pushdown knows the tables, and still moves filters below joins.

use std::{collections::HashSet, sync::Arc};

use datafusion::{
    common::{
        Result,
        config::ConfigOptions,
        tree_node::{Transformed, TransformedResult, TreeNode, TreeNodeRecursion},
    },
    physical_optimizer::PhysicalOptimizerRule,
    physical_plan::ExecutionPlan,
};

type Plan = Arc<dyn ExecutionPlan>;

/// Applies a phase of the pushdown to the parts of a plan that have no such columns.
#[derive(Debug)]
pub(crate) struct UnambiguousPushdown(pub(crate) Arc<dyn PhysicalOptimizerRule + Send + Sync>);

impl PhysicalOptimizerRule for UnambiguousPushdown {
    fn name(&self) -> &str {
        self.0.name()
    }

    fn schema_check(&self) -> bool {
        self.0.schema_check()
    }

    fn optimize(&self, plan: Plan, config: &ConfigOptions) -> Result<Plan> {
        plan.transform_down(|node| {
            if node.exists(|it| Ok(has_equal_names(it)))? {
                return Ok(Transformed::no(node));
            }
            Ok(Transformed::new(self.0.optimize(node, config)?, true, TreeNodeRecursion::Jump))
        })
        .data()
    }
}

fn has_equal_names(node: &Plan) -> bool {
    let (schema, mut names) = (node.schema(), HashSet::<&str>::new());
    !schema.fields().iter().all(|field| names.insert(field.name()))
}
