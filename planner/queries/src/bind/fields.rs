//! Parts of values that are not arrays: `(record).field` and `typname[0]`.

use cortex_shard_api::{Datum, SqlType, TypeMod};
use sqlparser::ast::{AccessExpr, Expr};

use super::{
    Binder,
    names::{Clause, Scope, fold_ident},
    typed::TypedExpr,
};
use crate::PlanError;

impl Binder<'_> {
    /// Binds the `(column)` of `(column).field`. Returns `None` for other expressions, and if the
    /// parentheses are around the name of a relation.
    pub(super) fn bind_record_column(
        &mut self,
        root: &Expr,
        chain: &[AccessExpr],
        scope: &Scope,
        clause: Clause,
    ) -> Result<Option<TypedExpr>, PlanError> {
        let (Expr::Nested(inner), [AccessExpr::Dot(_), ..]) = (root, chain) else {
            return Ok(None);
        };
        let is_column = match &**inner {
            Expr::Identifier(name) => {
                let name = fold_ident(name);
                let mut scopes = std::iter::once(scope).chain(self.outer.iter().map(|it| &**it));
                scopes.any(|scope| scope.visible.iter().any(|column| column.name == name))
            }
            // The parentheses may also be around `schema.table`.
            Expr::CompoundIdentifier(_) => return Ok(self.bind_expr(inner, scope, clause).ok()),
            _ => false,
        };
        is_column.then(|| self.bind_expr(inner, scope, clause)).transpose()
    }

    /// Binds `name[0]`: one character, with a 0-based index.
    pub(super) fn bind_letter(
        &mut self,
        name: TypedExpr,
        index: &Expr,
        scope: &Scope,
        clause: Clause,
    ) -> Result<TypedExpr, PlanError> {
        let position = name.position;
        let one = || TypedExpr::literal(Datum::Int4(1), SqlType::Int4);
        let index = self.bind_expr(index, scope, clause)?;
        let index = self.cast(index, TypeMod::plain(SqlType::Int4))?;
        let place = self.binary("+", index, one(), position)?;
        let text = self.cast(name, TypeMod::plain(SqlType::Text))?;
        let letter = self.call("substr", vec![text, place, one()], position, clause)?;
        self.cast(letter, TypeMod::plain(SqlType::Char))
    }
}
