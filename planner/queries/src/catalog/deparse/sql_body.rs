//! Prints `RETURN` and `BEGIN ATOMIC` bodies as PostgreSQL 15 does. Statements other than queries
//! and plain inserts keep their stored text.

use std::ops::ControlFlow;

use cortex_shard_api::{Oid, value::ValueSettings};
use cortex_sql_parser::{Ast, parse_stored_expr, plpgsql::Sql, print_query, print_statement, walk};
use sqlparser::ast::{Expr, Insert, SelectItem, SetExpr, Statement, TableObject, Value};

use super::{
    Deparser,
    layout::Text,
    query::{Labels, QueryPrinter, quoted},
    view::{first_select, with_names},
    with_search_path,
};
use crate::{
    bind::{
        Clause, Scope,
        definition::Definition,
        names::fold_ident,
        resolution::name_parts,
        routines::check::{check_body, resolve},
        stored_expr::bind_for_printing,
        types::Target,
    },
    catalog::{
        Namespace,
        routines::{BodyForm, DeclaredType, Routine},
        stored_views::spelled_out_routine,
    },
};

/// Returns the routine with its defaults as a session with this search path reads them.
pub fn with_printed_defaults(
    namespace: &Namespace,
    settings: &ValueSettings,
    routine: &Routine,
) -> Routine {
    let (mut printed, catalog) = (routine.clone(), &namespace.catalog);
    let settings = &ValueSettings { enums: catalog.enums.clone(), ..settings.clone() };
    for parameter in &mut printed.parameters {
        if let (Some(default), DeclaredType::Value(ty, _)) = (&mut parameter.default, parameter.ty)
            && let Some(expr) =
                bind_for_printing(namespace, settings, Definition::of_routine(routine), |binder| {
                    binder.bind_assignment(
                        &parse_stored_expr(default)?,
                        &Scope::empty(),
                        Clause::Default,
                        Target { column: "argument", ty },
                    )
                })
        {
            let deparser = Deparser { catalog, columns: &[], pretty: false };
            *default = with_search_path(namespace.search_path.clone(), || deparser.top(&expr));
        }
    }
    printed
}

/// Returns the routine with its defaults and its body as a session with this search path reads it.
pub fn with_printed_body(
    namespace: &Namespace,
    settings: &ValueSettings,
    routine: &Routine,
) -> Routine {
    let current = spelled_out_routine(routine, namespace, settings, &namespace.catalog).ok();
    let routine =
        with_printed_defaults(namespace, settings, current.as_ref().map_or(routine, |it| &it.0));
    with_search_path(namespace.search_path.clone(), || printed_body(namespace, settings, &routine))
}

fn printed_body(namespace: &Namespace, settings: &ValueSettings, routine: &Routine) -> Routine {
    let Some(program) =
        (routine.form != BodyForm::Quoted).then(|| routine.program().ok()).flatten()
    else {
        return routine.clone();
    };
    let catalog = &namespace.catalog;
    let settings = &ValueSettings {
        enums: catalog.enums.clone(),
        row_types: Some(catalog.clone()),
        ..settings.clone()
    };
    let statements = program.sql_statements().map(|(sql, is_return)| {
        statement(namespace, settings, routine, sql, is_return)
            .or_else(|| (!is_return).then(|| sql.text.to_string()))
    });
    let printed = statements.collect::<Option<Vec<_>>>().map(|all| Routine {
        body: all.join(";\n "),
        compiled: Default::default(),
        ..routine.clone()
    });
    // A dump must restore, so a text is used only if it is valid for a new routine.
    printed
        .filter(|it| {
            check_body(namespace, settings, &Routine { oid: Oid::INVALID, ..it.clone() }).is_ok()
        })
        .unwrap_or_else(|| routine.clone())
}

fn statement(
    namespace: &Namespace,
    settings: &ValueSettings,
    routine: &Routine,
    sql: &Sql,
    is_return: bool,
) -> Option<String> {
    let Ast::Sql(statement) = &**sql.ast.as_ref().ok()? else { return None };
    let (query, insert) = match &**statement {
        Statement::Query(query) => (query, None),
        Statement::Insert(insert) => (insert.source.as_ref()?, Some(insert)),
        _ => return None,
    };
    let resolution = resolve(namespace, settings, routine, sql, |binder| match insert {
        Some(_) => binder.bind_write(statement, false).map(drop),
        None => binder.bind_subselect(query).map(drop),
    });
    let has_tables = walk::relations(&**statement, |_| ControlFlow::Break(())).is_break();
    let printer = QueryPrinter {
        namespace,
        settings,
        resolution: &resolution.ok()?,
        pretty: false,
        with_names: with_names(query),
        routine: Some((routine, has_tables)),
    };
    let text = match (insert, first_select(&query.body).map(|it| &it.projection[..])) {
        (Some(insert), _) => {
            let whole = print_statement(statement);
            whole
                .strip_suffix(&print_query(query))
                .filter(|head| !head.contains(" OVERRIDING "))?;
            printer.insert(insert)?
        }
        (None, Some([SelectItem::UnnamedExpr(value)])) if is_return => {
            Text::from("RETURN ").then(printer.expr(value)?)
        }
        _ => printer.query(query, Labels::HIDDEN).filter(|_| !is_return)?,
    };
    Some(text.render_indented(0, u8::from(!is_return)).trim_start().to_owned())
}

impl QueryPrinter<'_> {
    /// Prints an INSERT that has no clause but its source.
    fn insert(&self, insert: &Insert) -> Option<Text> {
        let (TableObject::TableName(name), Some(query)) = (&insert.table, &insert.source) else {
            return None;
        };
        let [schema, table] = &name_parts(name)[..] else { return None };
        let (n_columns, source) = match &*query.body {
            SetExpr::Values(values)
                if values.rows.len() == 1
                    && query.limit_clause.is_none()
                    && query.fetch.is_none() =>
            {
                let row = &values.rows[0].content;
                (row.len(), Text::call("\n   VALUES ", self.list_items(row)?))
            }
            body => {
                let labels = Labels { is_operand: true, ..Labels::HIDDEN };
                (
                    first_select(body)?.projection.len(),
                    Text::from(" ").then(self.query(query, labels)?),
                )
            }
        };
        let mut columns: Vec<String> = insert.columns.iter().flat_map(name_parts).collect();
        if columns.is_empty() {
            let all = self
                .namespace
                .catalog
                .relation_columns(self.namespace.relation_oid(Some(schema), table)?)?;
            columns.extend(all.into_iter().take(n_columns).map(|it| it.1.to_owned()));
        }
        let head = format!("INSERT INTO {} ", self.visible_relation(schema, table));
        Some(Text::call(&head, columns.iter().map(|it| quoted(it).into())).then(source))
    }

    /// Prints a parameter of the routine. Returns `None` for any other expression.
    pub(super) fn parameter(&self, expr: &Expr) -> Option<Text> {
        let (routine, is_qualified) = self.routine?;
        let name = match expr {
            Expr::Identifier(name) if !self.resolution.references.contains_key(&name.span) => {
                routine
                    .inputs()
                    .filter_map(|it| it.name.as_ref())
                    .find(|it| **it == fold_ident(name))?
            }
            Expr::Value(value) if let Value::Placeholder(number) = &value.value => {
                let name = routine
                    .inputs()
                    .nth(number.get(1..)?.parse::<usize>().ok()?.checked_sub(1)?)?
                    .name
                    .as_ref();
                // A column of a subquery could hide the name.
                name.filter(|_| is_qualified || self.resolution.relations.is_empty())?
            }
            _ => return None,
        };
        let prefix = if is_qualified { quoted(&routine.name) + "." } else { String::new() };
        Some((prefix + &quoted(name)).into())
    }
}
