//! Binds WHERE CURRENT OF as a comparison of the target's key with the cursor's row.
//!
//! The gateway looks up that row before the write runs, and `cortex_current_of` returns its values.

use cortex_shard_api::{Datum, SqlType, TypeMod};
use cortex_sql_parser::marks;
use datafusion::logical_expr::Expr;
use sqlparser::ast;

use crate::{
    PlanError, PlanErrorKind,
    bind::{Binder, Clause, Scope, TypedExpr, system_columns::Named, typed::Kind},
    catalog::Table,
};

/// The first argument of `cortex_current_of` for the row key. Others are column positions.
pub const ROW_KEY: i32 = -1;

/// The cursor of WHERE CURRENT OF.
#[derive(Clone, Debug)]
pub enum CursorName {
    /// The name as written.
    Written(String),
    /// The parameter that carries the value of a PL/pgSQL cursor variable.
    Parameter(usize),
}

impl Binder<'_> {
    /// Returns the cursor that the statement names in WHERE CURRENT OF.
    pub fn take_cursor(&mut self) -> Option<CursorName> {
        self.cursor.take()
    }

    /// Returns false if the statement uses the row key or `xmin`, which only DataFusion reads. The
    /// statement then gets no plan for the row executor.
    pub(super) fn has_scalar_condition(
        &mut self,
        table: &Table,
        condition: Option<&ast::Expr>,
    ) -> bool {
        let reads_key = table.unique_key().is_empty()
            && condition.and_then(marks::current_of).is_some()
            || self.named_system_columns() != Named::None;
        self.records_shapes &= !reads_key;
        !reads_key
    }

    pub(super) fn bind_current_of(
        &mut self,
        cursor: &str,
        scope: &Scope,
    ) -> Result<TypedExpr, PlanError> {
        let target = scope.relations.first();
        let Some((target, table)) = target.and_then(|it| Some((it, it.table.as_ref()?))) else {
            return Err(PlanError::unsupported(
                "WHERE CURRENT OF on a view is not implemented",
                "Name the table, or find the row by its key.",
            ));
        };
        self.cursor = Some(match self.bind_variable(&[cursor.to_owned()]).transpose()? {
            Some(TypedExpr { kind: Kind::Parameter(index), .. }) => CursorName::Parameter(index),
            _ => CursorName::Written(cursor.to_owned()),
        });
        let (descriptor, mut terms) = (&table.descriptor, Vec::new());
        for ((position, _), column) in descriptor.live_columns().zip(&target.columns) {
            if table.unique_key().contains(&position) {
                terms.push(self.is_current(column.expr.clone(), position as i32)?);
            }
        }
        if terms.is_empty() {
            let Some((key, _)) = target.identity.clone() else {
                return Err(PlanError::new(PlanErrorKind::Internal, "target without identity"));
            };
            let key = TypedExpr::new(Kind::Plan(Expr::Column(key)), SqlType::Bytea);
            terms.push(self.is_current(key, ROW_KEY)?);
        }
        Ok(TypedExpr::and(terms))
    }

    fn is_current(&mut self, column: TypedExpr, position: i32) -> Result<TypedExpr, PlanError> {
        let ty = TypeMod::plain(column.ty.ty);
        let position = TypedExpr::literal(Datum::Int4(position), SqlType::Int4);
        let args = vec![position, TypedExpr::literal(Datum::Null, ty.ty)];
        let value = self.call("cortex_current_of", args, None, Clause::Where)?;
        self.compare("=", column, TypedExpr { ty, ..value }, None)
    }
}
