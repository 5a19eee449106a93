//! The table that a statement writes, its columns by name, and the primary key in a predicate.

use std::sync::Arc;

use cortex_functions::registry;
use cortex_shard_api::{
    ScalarExpr, SqlType, TypeMod, client::RequestContext, version::is_spoken_by_all,
};
use sqlparser::ast::{Ident, ObjectName};

use super::updatable::{NO_COLUMNS, SimpleView, ViewChain, table_position};
use crate::{
    PlanError, PlanErrorKind,
    bind::{
        Binder, TypedExpr,
        names::fold_ident,
        object_names::{name_position, split_name},
        typed::{Kind, is_stable},
    },
    catalog::{Relation, Table, View, triggers::TriggerEvent},
};

/// The kind of a statement that writes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Verb {
    Insert,
    Update,
    Delete,
}

impl Verb {
    /// Returns the words for "cannot ...", for "to enable ...", and the keyword.
    fn words(self) -> (&'static str, &'static str, &'static str) {
        match self {
            Verb::Insert => ("insert into", "inserting into", "INSERT"),
            Verb::Update => ("update", "updating", "UPDATE"),
            Verb::Delete => ("delete from", "deleting from", "DELETE"),
        }
    }

    /// Returns 55000 for a view that is not automatically updatable.
    fn not_updatable(self, view: &View, reason: &str) -> PlanError {
        let (action, enabled, keyword) = self.words();
        let message = format!("cannot {action} view \"{}\"", view.name);
        PlanError::new(PlanErrorKind::WrongState, message).with_detail(reason).with_hint(format!(
            "To enable {enabled} the view, provide an INSTEAD OF {keyword} trigger or an \
             unconditional ON {keyword} DO INSTEAD rule."
        ))
    }
}

/// The relation that a statement names as its target, and the table that stores the rows.
#[derive(Debug)]
pub(crate) struct WriteTarget {
    pub table: Arc<Table>,
    pub alias: Option<String>,
    /// The views above the table, outermost first. Empty if the statement names the table.
    pub views: Vec<SimpleView>,
    verb: Verb,
}

impl WriteTarget {
    /// Returns the view that the statement names.
    pub fn view(&self) -> Option<&View> {
        self.views.first().map(|simple| &*simple.view)
    }

    /// Returns true if a CHECK OPTION applies to the rows that the statement writes.
    pub fn is_checked(&self) -> bool {
        self.verb != Verb::Delete && self.views.iter().any(|it| it.view.check_option.is_some())
    }

    /// Returns the position in the table of a column of the view. 0A000 for a computed column.
    pub fn assignable(&self, column: usize) -> Result<usize, PlanError> {
        table_position(&self.views, column).map_err(|(view, column)| {
            let (action, name) = (self.verb.words().0, &view.columns[column].0);
            let message = format!("cannot {action} column \"{name}\" of view \"{}\"", view.name);
            PlanError::new(PlanErrorKind::Unsupported, message).with_detail(
                "View columns that are not columns of their base relation are not updatable.",
            )
        })
    }
}

impl Binder<'_> {
    /// Resolves the target of a write. 42P01 if there is none, 55000 for a view that is not
    /// automatically updatable, 42809 for other relations.
    pub(crate) fn write_target(
        &mut self,
        (name, is_only): (&ObjectName, bool),
        alias: Option<String>,
        verb: Verb,
    ) -> Result<WriteTarget, PlanError> {
        let (schema, relation) = split_name(name)?;
        let position = name_position(self, name);
        self.note_source(name);
        self.check_schema(schema.as_deref()).map_err(|error| error.at(position))?;
        let Some(named) = self.namespace.relation(schema.as_deref(), &relation) else {
            let shown = match &schema {
                Some(schema) => format!("{schema}.{relation}"),
                None => relation,
            };
            return Err(PlanError::new(
                PlanErrorKind::UndefinedTable,
                format!("relation \"{shown}\" does not exist"),
            )
            .at(position));
        };
        let event = match verb {
            Verb::Insert => TriggerEvent::Insert,
            Verb::Update => TriggerEvent::Update,
            Verb::Delete => TriggerEvent::Delete,
        };
        let ViewChain { views, base, reason } = self.view_chain(named, Some(event))?;
        if verb != Verb::Delete
            && let Some(computed) = views.iter().find(|it| it.is_all_computed())
        {
            return Err(verb.not_updatable(&computed.view, NO_COLUMNS));
        }
        match base {
            Relation::Table(table)
                if self.namespace.catalog.materialized(table.descriptor.oid).is_some() =>
            {
                Err(PlanError::new(
                    PlanErrorKind::WrongObjectType,
                    format!("cannot change materialized view \"{relation}\""),
                )
                .with_hint("Use REFRESH MATERIALIZED VIEW.")
                .at(position))
            }
            Relation::Table(table) => {
                let catalog = &self.namespace.catalog;
                let table = match verb {
                    Verb::Insert => catalog.with_partitions(table)?,
                    _ if views.last().map_or(is_only, SimpleView::has_only) => table,
                    Verb::Update | Verb::Delete => catalog.with_family(table)?,
                };
                let target = WriteTarget { table, alias, views, verb };
                self.note_target(&target);
                Ok(target)
            }
            Relation::View(view) if reason.is_none() => {
                let target = WriteTarget {
                    table: Arc::new(cortex_catalog::new_table::view_as_table(&view)),
                    alias,
                    views,
                    verb,
                };
                self.note_target(&target);
                Ok(target)
            }
            Relation::View(view) => Err(verb.not_updatable(&view, reason.unwrap_or_default())),
            Relation::Sequence(_) => Err(PlanError::new(
                PlanErrorKind::WrongObjectType,
                format!("cannot change sequence \"{relation}\""),
            )
            .at(position)),
            Relation::System(system) => Err(PlanError::new(
                PlanErrorKind::InsufficientPrivilege,
                format!("permission denied: \"{}\" is a system catalog", system.name),
            )
            .at(position)),
        }
    }

    /// Returns the position in the table of a column that the statement assigns. 42703.
    pub(crate) fn target_column(
        &self,
        target: &WriteTarget,
        ident: &Ident,
    ) -> Result<usize, PlanError> {
        let name = fold_ident(ident);
        let descriptor = &target.table.descriptor;
        let (found, relation) = match target.view() {
            Some(view) => (view.columns.iter().position(|(own, _)| *own == name), &view.name),
            None => (descriptor.column(&name), &descriptor.name),
        };
        target.assignable(found.ok_or_else(|| {
            PlanError::new(
                PlanErrorKind::UndefinedColumn,
                format!("column \"{name}\" of relation \"{relation}\" does not exist"),
            )
            .at(self.position(ident.span))
        })?)
    }
}

/// Returns 42601 for a column of the table that a statement assigns twice.
pub(super) fn assigned_twice(table: &Table, position: usize) -> PlanError {
    let name = &table.descriptor.columns[position].name;
    PlanError::new(PlanErrorKind::Syntax, format!("multiple assignments to same column \"{name}\""))
}

/// Splits a predicate over one table into the values of its `locating_columns` and the rest.
///
/// `None` unless every key column is compared for equality, at the top level of AND, with an expression of the column's own
/// type (or an integer of fewer bytes) that needs no row. The rest is what remains to be checked on the row.
pub fn key_of(
    table: &Table,
    predicate: &TypedExpr,
) -> Option<(Vec<ScalarExpr>, Option<ScalarExpr>)> {
    let descriptor = &table.descriptor;
    if table.unique_key().is_empty() {
        return None;
    }
    let terms: Vec<&TypedExpr> = match &predicate.kind {
        Kind::And(terms) => terms.iter().collect(),
        _ => vec![predicate],
    };
    let mut key: Vec<Option<ScalarExpr>> = vec![None; descriptor.locating_columns().count()];
    let mut rest = Vec::new();
    for term in terms {
        let found = equality(table, term).and_then(|(position, value)| {
            let slot = descriptor.locating_columns().position(|it| it == position)?;
            key[slot].is_none().then_some((slot, value))
        });
        match found {
            // A row key has only the slot of such a column, which other values share.
            Some((slot, value)) if slot >= descriptor.primary_key.len() => {
                key[slot] = Some(value);
                rest.push(term.to_scalar()?);
            }
            Some((slot, value)) => key[slot] = Some(value),
            None => rest.push(term.to_scalar()?),
        }
    }
    let key = key.into_iter().collect::<Option<Vec<_>>>()?;
    let rest = match rest.len() {
        0 => None,
        1 => rest.pop(),
        _ => Some(ScalarExpr::And(rest)),
    };
    Some((key, rest))
}

/// `column = value`, either way round, with the equality of the column's type, or with a narrower integer.
fn equality(table: &Table, term: &TypedExpr) -> Option<(usize, ScalarExpr)> {
    let Kind::Call { call, args } = &term.kind else { return None };
    let [left, right] = &args[..] else { return None };
    let column_of = |expr: &TypedExpr| match &expr.kind {
        Kind::Column { column, level: 0 } => Some(column.position),
        _ => None,
    };
    let (position, value) = match (column_of(left), column_of(right)) {
        (Some(position), None) => (position, right),
        (None, Some(position)) => (position, left),
        _ => return None,
    };
    let ty = table.descriptor.columns.get(position)?.ty.ty;
    let means_same = |left, right| {
        registry::resolve_operator("=", Some(left), right)
            .is_ok_and(|equality| equality.signature == call.signature)
    };
    if value.has_column() || !is_stable(value) {
        return None;
    }
    if means_same(ty, ty) {
        return Some((position, value.to_scalar()?));
    }
    // `bigint_column = 1` compares with an int4 literal. Every value of a narrower integer is one of the column's.
    let (given, width) = (value.ty.ty, [SqlType::Int2, SqlType::Int4, SqlType::Int8]);
    let place = |ty| width.iter().position(|it| *it == ty);
    let is_narrower = place(given)? < place(ty)?;
    if !is_narrower || !(means_same(ty, given) || means_same(given, ty)) {
        return None;
    }
    let arg = Box::new(value.to_scalar()?);
    let wider = ScalarExpr::Cast { arg, to: TypeMod::plain(ty), explicit: false };
    Some((position, wider))
}

/// Rejects the assignment of a shard key while a shard may not check that its value is unchanged.
pub(crate) fn refuse_shard_key(table: &Table, position: usize) -> Result<(), PlanError> {
    let table = &table.descriptor;
    if is_spoken_by_all(RequestContext::COMMANDS_SINCE) || !table.shard_key().contains(&position) {
        return Ok(());
    }
    let (column, table) = (&table.columns[position].name, &table.name);
    Err(PlanError::unsupported(
        format!("cannot assign shard key column \"{column}\" of table \"{table}\""),
        "Leave the column out of SET until every process of the cluster is upgraded.",
    ))
}
