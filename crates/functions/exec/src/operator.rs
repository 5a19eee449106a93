//! The parts of `ExecutionPlan` that are the same for most operators.

use std::sync::Arc;

use datafusion::{common::internal_err, error::Result, physical_plan::ExecutionPlan};

/// Returns the inputs of an operator that has exactly `N`.
pub fn inputs<const N: usize>(
    operator: &dyn ExecutionPlan,
    children: Vec<Arc<dyn ExecutionPlan>>,
) -> Result<[Arc<dyn ExecutionPlan>; N]> {
    children.try_into().or_else(|_| internal_err!("{} requires {N} inputs", operator.name()))
}

/// Writes the standard methods inside an `impl ExecutionPlan`.
///
/// `operator!("Name")` writes `name` and `with_new_children`. Further words add methods:
/// `no_expressions` for an operator that evaluates none, and `leaf` for one without inputs.
#[macro_export]
macro_rules! operator {
    ($name:literal $(, $part:ident)*) => {
        fn name(&self) -> &'static str {
            $name
        }

        fn with_new_children(
            self: ::std::sync::Arc<Self>,
            children: Vec<::std::sync::Arc<dyn ExecutionPlan>>,
        ) -> ::datafusion::error::Result<::std::sync::Arc<dyn ExecutionPlan>> {
            use ::datafusion::physical_plan::{ChildrenPropertiesMode, ReplaceChildrenOptions};
            let options = ReplaceChildrenOptions::new(ChildrenPropertiesMode::Recompute);
            self.replace_children(children, options)
        }

        $($crate::operator!(@$part);)*
    };
    (@no_expressions) => {
        fn apply_expressions(
            &self,
            _visit: &mut dyn FnMut(
                &::std::sync::Arc<dyn ::datafusion::physical_expr::PhysicalExpr>,
            ) -> ::datafusion::error::Result<::datafusion::common::tree_node::TreeNodeRecursion>,
        ) -> ::datafusion::error::Result<::datafusion::common::tree_node::TreeNodeRecursion> {
            Ok(::datafusion::common::tree_node::TreeNodeRecursion::Continue)
        }
    };
    (@leaf) => {
        fn children(&self) -> Vec<&::std::sync::Arc<dyn ExecutionPlan>> {
            Vec::new()
        }

        fn replace_children(
            self: ::std::sync::Arc<Self>,
            children: Vec<::std::sync::Arc<dyn ExecutionPlan>>,
            _options: ::datafusion::physical_plan::ReplaceChildrenOptions,
        ) -> ::datafusion::error::Result<::std::sync::Arc<dyn ExecutionPlan>> {
            let [] = $crate::operator::inputs(&*self, children)?;
            Ok(self)
        }
    };
}
