//! Breaks ties in vector distance by primary key, with or without LIMIT, as a vector index does.
//!
//! A table without a primary key uses its row number, which mostly follows insertion order.

use cortex_functions::{lower as functions, registry};
use cortex_shard_api::{SqlType, TypeMod, descriptor::Placement, key::row_key_header};
use datafusion::{
    common::Column,
    logical_expr::{Expr, LogicalPlan, SortExpr, lit},
};

use crate::{
    bind::{
        bm25,
        typed::{ColumnRef, Kind, TypedExpr},
    },
    catalog::Table,
    operators::table::IDENTITY_KEY,
};

/// Returns the tie-breaking keys for an ORDER BY with a distance, if the plan has their columns.
pub(super) fn tie_breakers<'e>(
    plan: &LogicalPlan,
    keys: impl Iterator<Item = &'e TypedExpr>,
) -> Vec<SortExpr> {
    let mut tables: Vec<&ColumnRef> = Vec::new();
    let mut given: Vec<&Column> = Vec::new();
    for key in keys {
        searched(key, &mut tables);
        if let Kind::Column { column, level: 0 } = &key.kind {
            given.push(&column.column);
        }
    }
    let mut found = Vec::new();
    for vector in tables {
        let Some(table) = &vector.table else { continue };
        let hidden = Column::new(vector.column.relation.clone(), IDENTITY_KEY);
        if table.descriptor.primary_key.is_empty() && plan.schema().has_column(&hidden) {
            found.push(SortExpr::new(row_number(table, Expr::Column(hidden)), true, false));
        }
        let key = table.descriptor.primary_key.iter();
        for column in key.filter_map(|position| table.descriptor.columns.get(*position)) {
            let own = Column::new(vector.column.relation.clone(), &column.name);
            if plan.schema().has_column(&own) && !given.contains(&&own) {
                let value = functions::comparison_key(Expr::Column(own), column.ty.ty);
                found.push(SortExpr::new(value, true, false));
            }
        }
    }
    found
}

/// True if a scan of the table includes the row key, for `tie_breakers`.
pub(super) fn needs_key_of_ties(table: &Table) -> bool {
    let descriptor = &table.descriptor;
    descriptor.primary_key.is_empty()
        && (descriptor.live_columns().any(|(_, column)| column.ty.ty.is_vector())
            || descriptor.indexes.iter().any(|it| it.bm25().is_some()))
}

/// Returns the part of a hidden key that identifies a row, without its slot.
fn row_number(table: &Table, key: Expr) -> Expr {
    let header = row_key_header(&table.descriptor);
    let types = [SqlType::Bytea, SqlType::Int4];
    match registry::resolve_function("substr", &types) {
        Ok(call) if matches!(table.descriptor.placement, Placement::Hash { .. }) => {
            let [key_type, start_type] = types.map(TypeMod::plain);
            functions::call(&call, vec![(key, key_type), (lit(header as i32 + 1), start_type)])
        }
        _ => key,
    }
}

/// Collects the vector and text columns in the distances of an expression, one per relation.
fn searched<'e>(expr: &'e TypedExpr, found: &mut Vec<&'e ColumnRef>) {
    let operands = match &expr.kind {
        _ if let Some((document, ..)) = bm25::operands(expr) => {
            Vec::from_iter(first_column(document))
        }
        Kind::Call { args, .. } if !expr.ty.ty.is_vector() => {
            args.iter().filter(|arg| arg.ty.ty.is_vector()).collect()
        }
        _ => Vec::new(),
    };
    for operand in operands {
        if let Kind::Column { column, level: 0 } = &operand.kind
            && !found.iter().any(|known| known.instance == column.instance)
        {
            found.push(column);
        }
    }
    expr.children().into_iter().for_each(|child| searched(child, found));
}

fn first_column(expr: &TypedExpr) -> Option<&TypedExpr> {
    match expr.kind {
        Kind::Column { .. } => Some(expr),
        _ => expr.children().into_iter().find_map(first_column),
    }
}
