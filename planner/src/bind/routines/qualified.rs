//! The stored text of a `RETURN` or `BEGIN ATOMIC` body. Its names are resolved when the routine is
//! created, so each name of a user's object gets its schema.

use std::ops::ControlFlow;

use cortex_sql_parser::{Ast, print_ast, print_statement, walk};
use sqlparser::ast::{
    ArrayElemTypeDef, DataType, Expr, ObjectName, ObjectNamePart, TableFactor, VisitorMut,
};

use crate::{
    PlanError,
    bind::{qualify::qualify, resolution::name_parts},
    catalog::{Namespace, deparse::identifier, routines::Routine},
};

struct Qualifier<'a>(&'a Namespace);

impl Qualifier<'_> {
    fn add_schema(
        &self,
        name: &mut ObjectName,
        find: impl FnOnce(&str) -> Option<cortex_shard_api::Oid>,
    ) {
        if let [only] = &name_parts(name)[..]
            && let Some(schema) = find(only).and_then(|it| self.0.catalog.schemas.get(&it))
        {
            name.0.insert(0, ObjectNamePart::Identifier(identifier(&schema.name)));
        }
    }

    fn routine(&self, name: &mut ObjectName) {
        self.add_schema(name, |name| {
            let (found, built_ins) =
                (self.0.routines(None, name), cortex_functions::registry::functions());
            // Only the types of the arguments would tell which overload is meant.
            let schema = found.first()?.schema;
            (found.iter().all(|it| it.schema == schema)
                && built_ins.iter().all(|it| it.name != name))
            .then_some(schema)
        });
    }

    fn data_type(&self, ty: &mut DataType) {
        match ty {
            DataType::Array(ArrayElemTypeDef::SquareBracket(element, _)) => self.data_type(element),
            DataType::Custom(name, _) => self.add_schema(name, |name| {
                let mut path = self.0.search_path.iter();
                let has_type = |schema: &&String| {
                    matches!(self.0.declared_type(Some(schema), name, false), Ok(Some(_)))
                };
                Some(self.0.catalog.schema_by_name(path.find(has_type)?)?.oid)
            }),
            _ => {}
        }
    }
}

impl VisitorMut for Qualifier<'_> {
    type Break = ();

    fn pre_visit_expr(&mut self, expr: &mut Expr) -> ControlFlow<()> {
        match expr {
            Expr::Function(function) => self.routine(&mut function.name),
            Expr::Cast { data_type, .. } => self.data_type(data_type),
            _ => {}
        }
        ControlFlow::Continue(())
    }

    fn pre_visit_table_factor(&mut self, factor: &mut TableFactor) -> ControlFlow<()> {
        if let TableFactor::Table { name, args: Some(_), .. } | TableFactor::Function { name, .. } =
            factor
        {
            self.routine(name);
        }
        ControlFlow::Continue(())
    }
}

/// Returns the body of a routine with the schemas of its relations, functions and types.
pub fn qualified_body(namespace: &Namespace, routine: &Routine) -> Result<String, PlanError> {
    let mut statements = Vec::new();
    for (sql, is_return) in routine.program()?.sql_statements() {
        let text = match &*sql.ast.clone()? {
            Ast::Sql(statement) => {
                let mut statement = sqlparser::ast::Statement::clone(statement);
                qualify(namespace, &mut statement);
                let _ = walk::visit_mut(&mut statement, &mut Qualifier(namespace));
                print_statement(&statement)
            }
            other => print_ast(other),
        };
        statements.push(if is_return { text.replacen("SELECT", "RETURN", 1) } else { text });
    }
    Ok(statements.join(";\n "))
}
