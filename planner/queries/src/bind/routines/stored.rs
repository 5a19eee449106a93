//! Spells out the parameter defaults and the `RETURN` or `BEGIN ATOMIC` body of a routine.

use std::sync::Arc;

use cortex_shard_api::Oid;
use cortex_shard_api::value::row_type::RowTypeId;
use cortex_sql_parser::{Ast, plpgsql::Sql, print_statement};
use sqlparser::ast::{SelectItem, SetExpr, Statement};

use super::check::{columns_of, resolve};
use crate::{
    PlanError,
    bind::{
        Clause, Scope,
        spelled_out::{Change, SpelledOut},
    },
    catalog::routines::{BodyForm, DeclaredType, Routine},
    cortexql::{Context, in_from::expand},
};

impl Change<'_> {
    /// Returns the routine with its texts rewritten, and the objects that all of them use.
    pub fn routine(&self, routine: &Routine) -> Result<(Routine, SpelledOut), PlanError> {
        let (mut new, mut all) = (routine.clone(), SpelledOut::default());
        for default in new.parameters.iter_mut().filter_map(|it| it.default.as_mut()) {
            let spelled = self.expression(default, |binder, expr| {
                binder.bind_expr(expr, &Scope::empty(), Clause::Values)
            })?;
            let has_names = !spelled.uses.is_empty();
            let sql = all.merge(spelled);
            if has_names {
                *default = sql;
            }
        }
        if routine.form == BodyForm::Quoted {
            return Ok((new, all));
        }
        // Without an OID, only `self.stored` decides how the names resolve.
        let draft =
            Routine { oid: Oid::INVALID, body: self.printed_body(routine)?, ..routine.clone() };
        let mut statements = Vec::new();
        for (sql, is_return) in draft.program()?.sql_statements() {
            statements.push(all.merge(self.body_statement(&draft, sql, is_return)?));
        }
        new.body = statements.join(SEPARATOR);
        Ok((new, all))
    }

    /// Returns the body without `cortexql(...)`, and with a source position for each name.
    fn printed_body(&self, routine: &Routine) -> Result<String, PlanError> {
        let (namespace, mut statements) = (self.before, Vec::new());
        let context =
            Context { namespace, keyspace: &namespace.keyspace, parameters: &[], source: "" };
        for (sql, is_return) in routine.program()?.sql_statements() {
            statements.push(match Arc::unwrap_or_clone(sql.ast.clone()?) {
                Ast::Sql(mut statement) => {
                    expand(&mut *statement, &context)?;
                    text_of(&mut statement, is_return)
                }
                _ => sql.text.to_string(),
            });
        }
        Ok(statements.join(SEPARATOR))
    }

    fn body_statement(
        &self,
        routine: &Routine,
        sql: &Sql,
        is_return: bool,
    ) -> Result<SpelledOut, PlanError> {
        let mut ast = Arc::unwrap_or_clone(sql.ast.clone()?);
        let resolution = resolve(self.before, self.settings, routine, sql, |binder| {
            self.enter(binder);
            columns_of(binder, &ast, routine.form).map(drop)
        });
        let resolution = resolution.map_err(|error| PlanError { position: None, ..error })?;
        let Ast::Sql(statement) = &mut ast else { return Ok(SpelledOut::default()) };
        let row_type = match routine.returns {
            DeclaredType::Value(ty, _) => RowTypeId::of(ty),
            DeclaredType::Pseudo(_) => None,
        };
        let spelled = self.statement(statement, resolution, row_type);
        Ok(SpelledOut { sql: text_of(statement, is_return), ..spelled })
    }
}

const SEPARATOR: &str = ";\n ";

/// Prints a statement of a body. RETURN is parsed as a SELECT, but takes no column name.
fn text_of(statement: &mut Statement, is_return: bool) -> String {
    if !is_return {
        return print_statement(statement);
    }
    if let Statement::Query(query) = statement
        && let SetExpr::Select(select) = &mut *query.body
        && let [SelectItem::ExprWithAlias { expr, .. }] = &select.projection[..]
    {
        select.projection = vec![SelectItem::UnnamedExpr(expr.clone())];
    }
    print_statement(statement).replacen("SELECT", "RETURN", 1)
}
