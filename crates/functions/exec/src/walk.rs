//! Walks over DataFusion's expressions and plans.
//!
//! DataFusion compiles a walk over all kinds of nodes for each closure. These traits pass every
//! closure as a trait object, so each walk is compiled once, in this crate.

#![expect(clippy::disallowed_methods, reason = "the only callers of DataFusion's walks")]

use std::sync::Arc;

use datafusion::{
    common::{
        Result,
        tree_node::{Transformed, TreeNode, TreeNodeRecursion},
    },
    logical_expr::{Expr, LogicalPlan},
    physical_plan::{ExecutionPlan, PhysicalExpr},
};

type Visited = Result<TreeNodeRecursion>;
type Changed<T> = Result<Transformed<T>>;

/// Replacement for [`TreeNode`], whose methods of the same names it calls.
pub trait Walk: Sized {
    fn apply<'n>(&'n self, each: impl FnMut(&'n Self) -> Visited) -> Visited;

    fn exists(&self, test: impl FnMut(&Self) -> Result<bool>) -> Result<bool>;

    fn map_children(self, each: impl FnMut(Self) -> Changed<Self>) -> Changed<Self>;

    fn transform_down(self, each: impl FnMut(Self) -> Changed<Self>) -> Changed<Self>;

    fn transform_up(self, each: impl FnMut(Self) -> Changed<Self>) -> Changed<Self>;

    fn transform(self, each: impl FnMut(Self) -> Changed<Self>) -> Changed<Self> {
        self.transform_up(each)
    }
}

/// Replacements for the generic methods of [`LogicalPlan`].
pub trait WalkPlan: Sized {
    /// Calls [`LogicalPlan::apply_with_subqueries`].
    fn walk_with_subqueries(&self, each: impl FnMut(&Self) -> Visited) -> Visited;

    /// Calls [`LogicalPlan::apply_subqueries`].
    fn walk_subqueries(&self, each: impl FnMut(&Self) -> Visited) -> Visited;

    /// Calls [`LogicalPlan::apply_expressions`].
    fn walk_expressions(&self, each: impl FnMut(&Expr) -> Visited) -> Visited;

    /// Calls [`LogicalPlan::transform_down_with_subqueries`].
    fn rewrite_down_with_subqueries(self, each: impl FnMut(Self) -> Changed<Self>)
    -> Changed<Self>;

    /// Calls [`LogicalPlan::transform_up_with_subqueries`].
    fn rewrite_up_with_subqueries(self, each: impl FnMut(Self) -> Changed<Self>) -> Changed<Self>;

    /// Calls [`LogicalPlan::map_subqueries`].
    fn rewrite_subqueries(self, each: impl FnMut(Self) -> Changed<Self>) -> Changed<Self>;

    /// Calls [`LogicalPlan::map_expressions`].
    fn rewrite_expressions(self, each: impl FnMut(Expr) -> Changed<Expr>) -> Changed<Self>;
}

/// Defines a method that calls `$walk` from a function without type parameters.
macro_rules! erased {
    ($name:ident$(<$n:lifetime>)?, $walk:path, $tree:ty, fn($node:ty) -> $step:ty, $end:ty) => {
        fn $name$(<$n>)?(self: $tree, mut each: impl FnMut($node) -> $step) -> $end {
            #[inline(never)]
            fn walk$(<$n>)?(tree: $tree, each: &mut dyn FnMut($node) -> $step) -> $end {
                $walk(tree, each)
            }
            walk(self, &mut each)
        }
    };
    ($name:ident, $walk:path, $tree:ty, reads $node:ty) => {
        erased!($name, $walk, &$tree, fn(&$node) -> Visited, Visited);
    };
    ($name:ident, $walk:path, $tree:ty, changes $node:ty) => {
        erased!($name, $walk, $tree, fn($node) -> Changed<$node>, Changed<$tree>);
    };
}

macro_rules! walks {
    ($($tree:ty),*) => {
        $(impl Walk for $tree {
            erased!(apply<'n>, TreeNode::apply, &'n $tree, fn(&'n $tree) -> Visited, Visited);
            erased!(exists, TreeNode::exists, &$tree, fn(&$tree) -> Result<bool>, Result<bool>);
            erased!(map_children, TreeNode::map_children, $tree, changes $tree);
            erased!(transform_down, TreeNode::transform_down, $tree, changes $tree);
            erased!(transform_up, TreeNode::transform_up, $tree, changes $tree);
        })*
    };
}

walks!(Expr, LogicalPlan, Arc<dyn PhysicalExpr>, Arc<dyn ExecutionPlan>);

type Plan = LogicalPlan;

impl WalkPlan for Plan {
    erased!(walk_with_subqueries, Plan::apply_with_subqueries, Plan, reads Plan);
    erased!(walk_subqueries, Plan::apply_subqueries, Plan, reads Plan);
    erased!(walk_expressions, Plan::apply_expressions, Plan, reads Expr);
    erased!(rewrite_down_with_subqueries, Plan::transform_down_with_subqueries, Plan, changes Plan);
    erased!(rewrite_up_with_subqueries, Plan::transform_up_with_subqueries, Plan, changes Plan);
    erased!(rewrite_subqueries, Plan::map_subqueries, Plan, changes Plan);
    erased!(rewrite_expressions, Plan::map_expressions, Plan, changes Expr);
}
