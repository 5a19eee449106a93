//! Finds the columns of subplans that a statement never reads.
//!
//! The optimizer cannot see into a subplan. Without this, an error in such a column would fail a
//! statement that succeeds in PostgreSQL.

use std::collections::HashSet;

use cortex_functions::walk::{Walk, WalkPlan};
use datafusion::{
    common::{
        Column, ScalarValue,
        tree_node::{Transformed, TreeNodeRecursion},
    },
    error::Result,
    logical_expr::{Expr, LogicalPlan, Projection, lit, utils::find_out_reference_exprs},
};

/// A subplan that returns records, with each of its columns and a unique name for that column in
/// the statement.
pub(super) type NamedFields = (usize, Vec<(Column, String)>);

#[derive(Debug, Default)]
pub(super) struct ReadColumns {
    /// The names of the computed columns on which a result depends.
    names: HashSet<String>,
    /// The columns that subqueries read of other queries.
    outer: HashSet<Column>,
}

impl ReadColumns {
    /// Adds the columns on which the rows of a finished query depend.
    pub fn add(&mut self, plan: &LogicalPlan) -> Result<()> {
        plan.walk_with_subqueries(|node| {
            for expr in node.expressions().iter().flat_map(find_out_reference_exprs) {
                if let Expr::OuterReferenceColumn(_, column) = expr {
                    self.outer.insert(column);
                }
            }
            Ok(TreeNodeRecursion::Continue)
        })?;
        let mut pending = vec![(plan.clone(), outputs(plan))];
        while let Some((node, wanted)) = pending.pop() {
            let inputs = self.inputs_read(&node, wanted);
            pending.extend(node.inputs().into_iter().map(|it| (it.clone(), inputs.clone())));
            node.walk_subqueries(|it| {
                pending.push((it.clone(), outputs(it)));
                Ok(TreeNodeRecursion::Continue)
            })?;
        }
        Ok(())
    }

    /// Returns at least the columns that a node reads of its inputs.
    fn inputs_read(&mut self, node: &LogicalPlan, wanted: HashSet<Column>) -> HashSet<Column> {
        use LogicalPlan::{Aggregate, Filter, Join, Limit, Sort, SubqueryAlias, Union, Window};
        let is_named = |it: &Column| wanted.contains(it) || self.outer.contains(it);
        let is_wanted = |it: &Column| is_named(it) || is_named(&Column::from_name(&it.name));
        let (own, mut exprs) = (node.schema().columns(), node.expressions());
        let passed = own.iter().filter(|it| is_wanted(it)).cloned();
        let mut read: HashSet<Column> = match node {
            LogicalPlan::Projection(_) => {
                self.names.extend(passed.map(|it| it.name));
                let mut own = own.iter();
                exprs.retain(|expr| own.next().is_none_or(is_wanted) || expr.is_volatile());
                HashSet::new()
            }
            SubqueryAlias(_) | Union(_) => {
                let inputs = node.inputs().into_iter();
                let pairs = inputs.flat_map(|it| own.iter().zip(it.schema().columns()));
                pairs.filter(|it| is_wanted(it.0)).map(|it| it.1).collect()
            }
            Aggregate(_) | Filter(_) | Join(_) | Limit(_) | Sort(_) | Window(_) => passed.collect(),
            LogicalPlan::Subquery(_) | LogicalPlan::Unnest(_) => passed.collect(),
            // Each reader of these rows is visited.
            _ if super::shared_columns::repeated(node).is_some() => passed.collect(),
            LogicalPlan::Extension(it)
                if let places =
                    Vec::from_iter((0..own.len()).filter(|at| is_wanted(&own[*at])))
                    && let Some(needed) = it.node.necessary_children_exprs(&places) =>
            {
                let inputs = node.inputs().into_iter().zip(needed);
                inputs
                    .flat_map(|(input, places)| {
                        places.into_iter().map(|at| input.schema().qualified_field(at).into())
                    })
                    .collect()
            }
            _ => node.inputs().into_iter().flat_map(outputs).collect(),
        };
        read.extend(exprs.iter().flat_map(Expr::column_refs).cloned());
        read
    }

    /// Puts NULL for the unread columns into the record that a subplan returns.
    pub fn prune(&self, record: &mut LogicalPlan, fields: &[(Column, String)]) -> Result<()> {
        let LogicalPlan::Projection(Projection { expr, input, .. }) = record else { return Ok(()) };
        let is_read = |column: &Column| {
            fields.iter().any(|(own, name)| own.name == column.name && self.names.contains(name))
        };
        let prune = |expr: Expr| match &expr {
            Expr::Column(it) if !is_read(it) => {
                let (_, field) = input.schema().qualified_field_from_column(it)?;
                Ok(Transformed::yes(lit(ScalarValue::try_from(field.data_type())?)))
            }
            _ => Ok(Transformed::no(expr)),
        };
        expr[0] = std::mem::take(&mut expr[0]).transform(prune)?.data;
        Ok(())
    }
}

fn outputs(plan: &LogicalPlan) -> HashSet<Column> {
    plan.schema().columns().into_iter().collect()
}
