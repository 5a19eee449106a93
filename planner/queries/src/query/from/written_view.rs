//! Reads the rows of a view that INSTEAD OF triggers update or delete.

use std::sync::Arc;

use cortex_shard_api::SqlType;
use datafusion::{
    arrow::datatypes::DataType,
    common::TableReference,
    logical_expr::{Expr, cast, lit},
};

use super::FromItem;
use crate::{
    PlanError,
    bind::{
        Binder, Scope, TypedExpr,
        names::{plan_column, table_relation},
        typed::Kind,
    },
    catalog::{Table, View},
    operators::table::{IDENTITY_KEY, IDENTITY_VERSION},
    query::{expr::lower, project},
};

impl Binder<'_> {
    /// Scans a view under the description of `table`. The key of each row is the row itself, as a
    /// record, which the triggers get as OLD.
    pub(crate) fn scan_view_as_table(
        &mut self,
        view: &View,
        table: &Arc<Table>,
        alias: Option<&str>,
    ) -> Result<FromItem, PlanError> {
        let (rows, _) = self.bind_view(view, None)?;
        let qualifier = self.qualifier(alias.unwrap_or(&view.name));
        let named = |expr: Expr, name: &str| {
            expr.alias_qualified(Some(TableReference::bare(qualifier.clone())), name)
        };
        let fields = rows
            .columns
            .iter()
            .map(|it| TypedExpr::new(Kind::Plan(Expr::Column(it.column.clone())), it.ty));
        let key = cast(
            lower(&TypedExpr::new(Kind::Row(fields.collect()), SqlType::Record))?,
            DataType::Binary,
        );
        let columns =
            rows.columns.iter().map(|it| named(Expr::Column(it.column.clone()), &it.name));
        let exprs: Vec<Expr> = columns
            .chain([named(key, IDENTITY_KEY), named(lit(0_u64), IDENTITY_VERSION)])
            .collect();
        let mut relation = table_relation(table, alias, self.next_instance(), 0, Some(&qualifier));
        self.add_view_domains(&mut relation);
        relation.identity = Some((
            plan_column(&qualifier, IDENTITY_KEY),
            plan_column(&qualifier, IDENTITY_VERSION),
        ));
        relation.rows = None;
        Ok(FromItem {
            plan: project(rows.plan, exprs)?,
            scope: Scope {
                visible: relation.columns.clone(),
                relations: vec![relation],
                ..Scope::default()
            },
        })
    }
}
