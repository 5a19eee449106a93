//! Infers the arbiter index of `ON CONFLICT (lower(email)) WHERE deleted IS NULL`.
//!
//! sqlparser accepts only columns as the target. Our parser removes other targets from the SQL
//! string and stores them in the same place as `overriding`, where the binder reads them.

use cortex_functions::compiled::without_settings;
use cortex_shard_api::{
    ScalarExpr, ValueErrorKind,
    client::Arbiter,
    descriptor::{IndexDescriptor, IndexKey},
};
use sqlparser::ast::{ConflictTarget, Ident, OnConflict};

use super::WriteTarget;
use crate::{
    PlanError, PlanErrorKind,
    bind::{Binder, Clause, names::fold_ident, object_names::last_ident},
    catalog::Table,
    route::has_all_rows,
};

pub use cortex_sql_parser::marks::IndexTarget;

impl Binder<'_> {
    /// The unique constraint that a conflict target names. 42P10 if there is none, 42704 for an unknown name.
    pub(super) fn arbiter(
        &mut self,
        written: &WriteTarget,
        conflict: &OnConflict,
        target: Option<IndexTarget>,
    ) -> Result<Option<Arbiter>, PlanError> {
        let arbiter = match self.named_arbiter(written, conflict, target) {
            // The body of a routine needs the index only when it runs. A dump creates it later.
            Err(error)
                if error.kind == PlanErrorKind::InvalidColumnReference
                    && self.recording().is_some() =>
            {
                Some(Arbiter::PrimaryKey)
            }
            found => found?,
        };
        let indexes = &written.table.descriptor.indexes;
        let is_exclusion =
            matches!(arbiter, Some(Arbiter::Index(at)) if indexes[at].is_exclusion());
        if is_exclusion && !matches!(conflict.action, sqlparser::ast::OnConflictAction::DoNothing) {
            let message = "ON CONFLICT DO UPDATE not supported with exclusion constraints";
            return Err(PlanError::new(PlanErrorKind::WrongObjectType, message));
        }
        let defers = |it: &IndexDescriptor| {
            it.is_deferrable() || written.table.deferrable.contains_key(&it.oid)
        };
        let is_deferrable = match arbiter {
            Some(Arbiter::PrimaryKey) => false,
            Some(Arbiter::Index(position)) => indexes.get(position).is_some_and(defers),
            // Every unique index is an arbiter.
            None => indexes.iter().any(defers),
        };
        if is_deferrable {
            return Err(PlanError::new(
                PlanErrorKind::Value(ValueErrorKind::NotInPrerequisiteState),
                "ON CONFLICT does not support deferrable unique constraints/exclusion constraints as arbiters",
            ));
        }
        Ok(arbiter)
    }

    fn named_arbiter(
        &mut self,
        written: &WriteTarget,
        conflict: &OnConflict,
        target: Option<IndexTarget>,
    ) -> Result<Option<Arbiter>, PlanError> {
        let table = &written.table;
        if let Some(target) = target {
            let scope = self.row_at(written, None, 0)?.scope;
            let mut keys = Vec::with_capacity(target.keys().len());
            for key in target.keys() {
                let bound = self.bind_expr(key, &scope, Clause::IndexExpression)?;
                keys.push(bound.to_row_scalar().ok_or_else(no_arbiter)?);
            }
            let predicate = match &target.predicate {
                Some(predicate) => {
                    let bound = self.bind_predicate(predicate, &scope, Clause::IndexPredicate)?;
                    Some(bound.to_row_scalar().ok_or_else(no_arbiter)?)
                }
                None => None,
            };
            return find(table, &keys, predicate.as_ref()).map(Some);
        }
        match &conflict.conflict_target {
            None => Ok(None),
            Some(ConflictTarget::OnConstraint(name)) => {
                named(written, &fold_ident(last_ident(name)?)).map(Some)
            }
            // A computed column of a view can match an index on its expression.
            Some(ConflictTarget::Columns { columns, .. }) if written.view().is_some() => {
                let scope = self.target_row(written)?.scope;
                let keys = columns.iter().map(|ident| {
                    let name = std::slice::from_ref(ident);
                    let key = self.bind_column(name, &scope, Clause::IndexExpression)?;
                    key.to_row_scalar().ok_or_else(no_arbiter)
                });
                find(table, &keys.collect::<Result<Vec<_>, _>>()?, None).map(Some)
            }
            Some(ConflictTarget::Columns { columns, .. }) => {
                let key = |ident: &Ident| {
                    let position = self.target_column(written, ident)?;
                    let ty = table.descriptor.columns[position].ty;
                    Ok(ScalarExpr::Column { position, ty })
                };
                let keys: Result<Vec<_>, PlanError> = columns.iter().map(key).collect();
                find(table, &keys?, None).map(Some)
            }
        }
    }
}

fn named(target: &WriteTarget, name: &str) -> Result<Arbiter, PlanError> {
    let missing = |relation: &str| {
        PlanError::new(
            PlanErrorKind::UndefinedObject,
            format!("constraint \"{name}\" for table \"{relation}\" does not exist"),
        )
    };
    if let Some(view) = target.view() {
        return Err(missing(&view.name));
    }
    let descriptor = &target.table.descriptor;
    if descriptor.primary_key_name.as_deref() == Some(name) {
        return Ok(Arbiter::PrimaryKey);
    }
    let index = descriptor
        .indexes
        .iter()
        .position(|it| (it.constraint || it.is_exclusion()) && it.name == name);
    index.map(Arbiter::Index).ok_or_else(|| missing(&descriptor.name))
}

/// Finds the unique index on exactly these keys that covers all rows of the conflict target. A full
/// index is preferred, because it detects every conflict that a partial index does.
fn find(
    table: &Table,
    keys: &[ScalarExpr],
    predicate: Option<&ScalarExpr>,
) -> Result<Arbiter, PlanError> {
    let indexes = &table.descriptor.indexes;
    find_among(table, indexes, keys, predicate).or_else(|_| {
        // An index is still an arbiter if it was created before its functions changed, or with
        // other settings.
        let written = |expr: &ScalarExpr| without_settings(expr.in_todays_meaning());
        let mut indexes = indexes.clone();
        for index in &mut indexes {
            index.expressions.iter_mut().for_each(|it| it.expr = written(&it.expr));
            index.predicate = index.predicate.as_ref().map(written);
        }
        let keys = Vec::from_iter(keys.iter().map(written));
        find_among(table, &indexes, &keys, predicate.map(written).as_ref())
    })
}

fn find_among(
    table: &Table,
    indexes: &[IndexDescriptor],
    keys: &[ScalarExpr],
    predicate: Option<&ScalarExpr>,
) -> Result<Arbiter, PlanError> {
    let descriptor = &table.descriptor;
    let is_same = |indexed: IndexKey<'_>, key: &ScalarExpr| match (indexed, key) {
        (IndexKey::Column(column), ScalarExpr::Column { position, .. }) => column == *position,
        (IndexKey::Column(_), _) => false,
        (IndexKey::Expression(expression), key) => expression.expr.is_same(key),
    };
    let is_over = |indexed: &[IndexKey<'_>]| {
        indexed.iter().all(|indexed| keys.iter().any(|key| is_same(*indexed, key)))
            && keys.iter().all(|key| indexed.iter().any(|indexed| is_same(*indexed, key)))
    };
    let primary: Vec<_> = descriptor.primary_key.iter().map(|it| IndexKey::Column(*it)).collect();
    if !primary.is_empty() && is_over(&primary) {
        return Ok(Arbiter::PrimaryKey);
    }
    let is_arbiter = |index: &IndexDescriptor| {
        let keys: Vec<IndexKey<'_>> = index.keys().map(|(key, _)| key).collect();
        index.is_distinct() && is_over(&keys) && has_all_rows(descriptor, index, predicate)
    };
    let fitting = indexes.iter().enumerate().filter(|(_, index)| is_arbiter(index));
    let found = fitting.min_by_key(|(_, index)| index.predicate.is_some());
    found.map(|(position, _)| Arbiter::Index(position)).ok_or_else(no_arbiter)
}

/// SQLSTATE 42P10: no index matches the conflict target.
fn no_arbiter() -> PlanError {
    PlanError::new(
        PlanErrorKind::InvalidColumnReference,
        "there is no unique or exclusion constraint matching the ON CONFLICT specification",
    )
}
