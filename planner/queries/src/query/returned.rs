//! A RETURNING list with subqueries: a query over the written rows.

use std::sync::Arc;

use cortex_functions::walk::WalkPlan;
use cortex_shard_api::{
    Datum, SqlType,
    client::Row,
    value::arrow::{array_from_datums, arrow_type},
};
use datafusion::{
    arrow::{
        datatypes::{Field, Schema, SchemaRef},
        record_batch::RecordBatch,
    },
    catalog::MemTable,
    common::{
        Column, TableReference,
        tree_node::{Transformed, TransformedResult},
    },
    datasource::provider_as_source,
    logical_expr::{Expr, LogicalPlan, LogicalPlanBuilder, TableScan, TableSource},
};

use super::{
    BoundQuery, engine_error, project,
    select::{Item, SortTarget, StageSort},
    set_operation::plain_stage,
};
use crate::{
    PlanError,
    bind::{
        Binder,
        typed::{Kind, TypedExpr},
    },
};

/// Computes a RETURNING list from some values of each written row.
#[derive(Debug)]
pub struct ReturningQuery {
    /// Reads the values from the relation `rows`, which is empty until `over` fills it.
    pub query: BoundQuery,
    rows: TableReference,
    /// Types of the values. A last column numbers the rows.
    types: Vec<SqlType>,
    schema: SchemaRef,
}

impl Binder<'_> {
    /// Returns the query for a RETURNING list, and the columns that it needs of each row.
    pub(crate) fn returning_query(
        &mut self,
        items: Vec<Item>,
    ) -> Result<(ReturningQuery, Vec<TypedExpr>), PlanError> {
        let mut inputs = Vec::new();
        items.iter().for_each(|item| collect_columns(&item.expr, &mut inputs));
        let number = Column::from_name(self.fresh("number"));
        let mut types: Vec<SqlType> = inputs.iter().map(|(_, input)| input.ty.ty).collect();
        types.push(SqlType::Int8);
        let field = |ty: &SqlType| Field::new(self.fresh("written"), arrow_type(*ty), true);
        let schema = Arc::new(Schema::new(types.iter().map(field).collect::<Vec<_>>()));
        let rows = TableReference::bare(self.qualifier("written"));
        let scan = LogicalPlanBuilder::scan(rows.clone(), source(&schema, Vec::new())?, None)
            .and_then(|builder| builder.build())
            .map_err(engine_error)?;
        let (mut names, inputs): (Vec<Column>, Vec<TypedExpr>) = inputs.into_iter().unzip();
        names.push(number.clone());
        let columns = scan.schema().columns().into_iter().zip(names);
        let columns =
            columns.map(|(it, name)| Expr::Column(it).alias_qualified(name.relation, name.name));
        let mut stage = plain_stage(project(scan, columns)?, items, None);
        // Joins with subqueries do not keep the order of the rows.
        let target =
            SortTarget::Expr(TypedExpr::new(Kind::Plan(Expr::Column(number)), SqlType::Int8));
        stage.order_by.push(StageSort {
            target,
            collation: None,
            ascending: true,
            nulls_first: false,
        });
        let relational = self.finish(stage, None, false)?;
        let query = self.bound_query(relational, Vec::new())?;
        Ok((ReturningQuery { query, rows, types, schema }, inputs))
    }
}

impl ReturningQuery {
    /// Returns the query over these rows.
    pub fn over(&self, mut rows: Vec<Row>) -> Result<BoundQuery, PlanError> {
        rows.iter_mut().zip(0..).for_each(|(row, number)| row.push(Datum::Int8(number)));
        let mut columns = Vec::new();
        for (index, ty) in self.types.iter().enumerate() {
            let take = |row: &mut Row| std::mem::replace(&mut row[index], Datum::Null);
            columns.push(array_from_datums(*ty, &rows.iter_mut().map(take).collect::<Vec<_>>())?);
        }
        let batch = RecordBatch::try_new(self.schema.clone(), columns);
        let source = source(&self.schema, vec![batch.map_err(|it| engine_error(it.into()))?])?;
        let plan = self.query.plan.clone().rewrite_up_with_subqueries(|plan| {
            Ok(match plan {
                LogicalPlan::TableScan(scan) if scan.table_name == self.rows => {
                    let scan = TableScan { source: source.clone(), ..scan };
                    Transformed::yes(LogicalPlan::TableScan(scan))
                }
                other => Transformed::no(other),
            })
        });
        Ok(BoundQuery {
            plan: plan.data().map_err(engine_error)?,
            shape: None,
            ..self.query.clone()
        })
    }
}

fn source(schema: &SchemaRef, rows: Vec<RecordBatch>) -> Result<Arc<dyn TableSource>, PlanError> {
    let table = MemTable::try_new(schema.clone(), vec![rows]).map_err(engine_error)?;
    Ok(provider_as_source(Arc::new(table)))
}

/// Finds the columns that an expression or its subqueries read, each once.
fn collect_columns(expr: &TypedExpr, found: &mut Vec<(Column, TypedExpr)>) {
    let read = match &expr.kind {
        Kind::Column { column, level: 0 } => vec![(column, expr.ty)],
        Kind::Subquery(subquery) => subquery.outer.iter().map(|it| (&it.column, it.ty)).collect(),
        _ => Vec::new(),
    };
    for (column, ty) in read {
        if !found.iter().any(|(known, _)| *known == column.column) {
            let value = TypedExpr::new(Kind::Column { column: column.clone(), level: 0 }, ty);
            found.push((column.column.clone(), value));
        }
    }
    expr.children().into_iter().for_each(|child| collect_columns(child, found));
}
