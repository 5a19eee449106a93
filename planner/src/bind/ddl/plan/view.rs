//! Views, and what changes under them.
//!
//! A view is kept as text with qualified names. So a renamed relation is renamed in the text of the views that read it, and
//! a column that a view uses is found by binding the view without it.

use std::{ops::ControlFlow, sync::Arc};

use cortex_functions::collation::Collation;
use cortex_shard_api::{Oid, SqlType, TypeMod};
use sqlparser::ast::{Expr, Ident, TableAlias, TableFactor, VisitMut, VisitorMut};

use super::Ddl;
use crate::{
    PlanError, PlanErrorKind,
    bind::{
        collation::{Collated, not_derived},
        ddl::CreateView,
        names::fold_ident,
    },
    catalog::{Table, View, deparse::parse_view},
};

impl Ddl<'_> {
    pub(super) fn create_view(&mut self, command: &CreateView) -> Result<(), PlanError> {
        let schema = self.creation_schema(&command.name)?;
        let name = &command.name.name;
        let bound = self.env.binder.query(&self.namespace(), &command.query)?;
        if command.columns.len() > bound.columns.len() {
            return Err(PlanError::new(
                PlanErrorKind::Syntax,
                "CREATE VIEW specifies more column names than columns",
            ));
        }
        let mut columns = bound.columns;
        for (column, name) in columns.iter_mut().zip(&command.columns) {
            column.0.clone_from(name);
        }
        for (position, (name, _)) in columns.iter().enumerate() {
            if columns[..position].iter().any(|(other, _)| other == name) {
                return Err(PlanError::new(
                    PlanErrorKind::DuplicateColumn,
                    format!("column \"{name}\" specified more than once"),
                ));
            }
        }
        let existing = self.catalog.names.get(&(schema.oid, name.clone())).copied();
        let oid = match existing {
            Some(oid) if command.or_replace => {
                let view = self.catalog.plain_views().find(|view| view.oid == oid);
                let Some(view) = view else {
                    return Err(PlanError::new(
                        PlanErrorKind::WrongObjectType,
                        format!("\"{name}\" is not a view"),
                    ));
                };
                check_replacement(view, &columns, &bound.collated)?;
                if bound.relations.contains(&oid) {
                    return Err(PlanError::new(
                        PlanErrorKind::InvalidObjectDefinition,
                        format!("infinite recursion detected in rules for relation \"{name}\""),
                    ));
                }
                self.spell_out_views(oid);
                oid
            }
            Some(_) => {
                self.name_taken(&schema, name, false)?;
                return Ok(());
            }
            None => self.catalog.ids.oid()?,
        };
        columns.iter().try_for_each(|(_, ty)| self.check_known(ty.ty))?;
        let message = |name: &str, _| {
            format!("could not determine which collation to use for view column \"{name}\"")
        };
        let mut collations = derived_collations(&columns, &bound.collated, message)?;
        if !self.keeps_collations() {
            collations.clear();
        }
        self.catalog.put_view(View {
            oid,
            schema: schema.oid,
            owner: self.env.current_role,
            name: name.clone(),
            sql: bound.sql,
            columns,
            collations,
            depends_on: bound.relations,
            is_populated: false,
        });
        Ok(())
    }

    /// Views that read a column, found by binding them as if it was gone.
    pub(super) fn views_using(&self, table: &Table, position: usize) -> Vec<Oid> {
        let views = self.views_on(table.descriptor.oid);
        if views.is_empty() {
            return Vec::new();
        }
        let mut without = table.clone();
        Arc::make_mut(&mut without.descriptor).columns[position].dropped = true;
        let mut namespace = self.namespace();
        Arc::make_mut(&mut namespace.catalog).put_table(without);
        views
            .into_iter()
            .filter(|view| {
                let Some(view) = self.catalog.views.get(view) else { return false };
                match parse_view(&view.sql) {
                    // `SELECT *` reads every column: it then has fewer.
                    Ok(query) => self
                        .env
                        .binder
                        .query(&namespace, &query)
                        .map_or(true, |bound| bound.columns.len() != view.columns.len()),
                    Err(_) => true,
                }
            })
            .collect()
    }

    /// Before a relation gets more columns. Views of earlier releases may have `*`, and columns
    /// without their relations.
    pub(super) fn spell_out_views(&mut self, oid: Oid) {
        for view in self.views_on(oid) {
            let Some(view) = self.catalog.views.get(&view) else { continue };
            let bound =
                parse_view(&view.sql).and_then(|it| self.env.binder.query(&self.namespace(), &it));
            // One that cannot be read now is no reason to refuse the change.
            if let Ok(bound) = bound
                && bound.sql != view.sql
            {
                self.catalog.put_view(View { sql: bound.sql, ..View::clone(view) });
            }
        }
    }

    /// A relation has another name or schema: the views that read it keep reading it.
    pub(super) fn rename_in_views(
        &mut self,
        oid: Oid,
        from: (&str, &str),
        to: (&str, &str),
    ) -> Result<(), PlanError> {
        for view in self.views_on(oid) {
            let Some(view) = self.catalog.views.get(&view) else { continue };
            let mut query = parse_view(&view.sql)?;
            let mut renamer = Renamer { from, to };
            let _ = query.visit(&mut renamer);
            let mut view = View::clone(view);
            view.sql = cortex_sql_parser::print_query(&query);
            self.catalog.put_view(view);
        }
        Ok(())
    }

    pub(super) fn describe_views(&self, views: &[Oid], what: &str) -> String {
        let lines: Vec<String> = views
            .iter()
            .map(|view| format!("{} depends on {what}", self.describe_relation(*view)))
            .collect();
        lines.join("\n")
    }

    /// Refuses to change what a view rests on.
    pub(super) fn refuse_under_views(
        &self,
        table: &Table,
        position: usize,
        message: &str,
    ) -> Result<(), PlanError> {
        let views = self.views_using(table, position);
        if views.is_empty() {
            return Ok(());
        }
        let what = format!("column \"{}\"", table.descriptor.columns[position].name);
        Err(PlanError::new(PlanErrorKind::Unsupported, message)
            .with_detail(self.describe_views(&views, &what))
            .with_hint("Drop the view, change the column, and create the view again."))
    }
}

fn check_replacement(
    view: &View,
    columns: &[(String, TypeMod)],
    collated: &[Collated],
) -> Result<(), PlanError> {
    let invalid = |message: String| PlanError::new(PlanErrorKind::InvalidTableDefinition, message);
    if columns.len() < view.columns.len() {
        return Err(invalid("cannot drop columns from view".to_owned()));
    }
    for ((old_name, old_type), (name, ty)) in view.columns.iter().zip(columns) {
        if old_name != name {
            return Err(invalid(format!(
                "cannot change name of view column \"{old_name}\" to \"{name}\""
            ))
            .with_hint(
                "Use ALTER VIEW ... RENAME COLUMN ... to change name of view column instead.",
            ));
        }
        if old_type != ty {
            return Err(invalid(format!(
                "cannot change data type of view column \"{name}\" from {} to {}",
                cortex_shard_api::value::text::type_name(*old_type),
                cortex_shard_api::value::text::type_name(*ty)
            )));
        }
    }
    for (position, ((name, ty), collated)) in columns.iter().zip(collated).enumerate() {
        let old = view.collations.get(position).copied().flatten();
        let old = Collated::of_column(ty.ty, old);
        if let (Some(from), Some(to)) = (old.known(), collated.known())
            && from != to
            && position < view.columns.len()
        {
            return Err(invalid(format!(
                "cannot change collation of view column \"{name}\" from \"{}\" to \"{}\"",
                from.name(),
                to.name()
            )));
        }
    }
    Ok(())
}

/// What the columns of a view or a table have that are made of a query's, by position. 42P22, with this message, where the
/// query does not say it.
pub fn derived_collations(
    columns: &[(String, TypeMod)],
    collated: &[Collated],
    message: impl Fn(&str, SqlType) -> String,
) -> Result<Vec<Option<Collation>>, PlanError> {
    let declared = columns.iter().zip(collated).map(|((name, ty), collated)| match collated {
        Collated::Unclear(..) | Collated::Missing => Err(not_derived(message(name, ty.ty))),
        collated => Ok(collated.declared(ty.ty)),
    });
    let declared = declared.collect::<Result<Vec<_>, _>>()?;
    // Most have none.
    Ok(if declared.iter().any(Option::is_some) { declared } else { Vec::new() })
}

struct Renamer<'a> {
    from: (&'a str, &'a str),
    to: (&'a str, &'a str),
}

impl VisitorMut for Renamer<'_> {
    type Break = ();

    /// `schema.table.column` is found by the table's name alone, which stays as an alias.
    fn pre_visit_expr(&mut self, expr: &mut Expr) -> ControlFlow<()> {
        if let Expr::CompoundIdentifier(parts) = expr
            && let [.., schema, table, _] = &parts[..]
            && [fold_ident(schema), fold_ident(table)] == [self.from.0, self.from.1]
        {
            parts.drain(..parts.len() - 2);
        }
        ControlFlow::Continue(())
    }

    fn pre_visit_table_factor(&mut self, factor: &mut TableFactor) -> ControlFlow<()> {
        let TableFactor::Table { name, alias, .. } = factor else {
            return ControlFlow::Continue(());
        };
        let parts: Vec<String> =
            name.0.iter().filter_map(|part| part.as_ident()).map(fold_ident).collect();
        if parts == [self.from.0, self.from.1] {
            *name =
                vec![Ident::with_quote('"', self.to.0), Ident::with_quote('"', self.to.1)].into();
            // Columns may be written with the old name in front.
            if alias.is_none() && self.from.1 != self.to.1 {
                *alias = Some(TableAlias {
                    explicit: true,
                    name: Ident::with_quote('"', self.from.1),
                    columns: Vec::new(),
                    at: None,
                });
            }
        }
        ControlFlow::Continue(())
    }
}
