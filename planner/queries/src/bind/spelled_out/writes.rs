//! Spells out the target of INSERT, UPDATE, DELETE and MERGE in the body of a routine.

use std::ops::ControlFlow;

use cortex_shard_api::{Oid, TypeMod, value::row_type::RowTypeId};
use cortex_sql_parser::{marks, walk};
use sqlparser::ast::{
    Assignment, AssignmentTarget, ConflictTarget, Expr, FromTable, FunctionArg, FunctionArgExpr,
    FunctionArguments, Ident, Insert, Merge, MergeAction, MergeInsertKind, MergeUpdateExpr,
    MergeUpdateKind, ObjectName, ObjectNamePart, OnConflictAction, OnInsert, SelectItem, SetExpr,
    Spanned, Statement, TableFactor, TableObject, TableWithJoins, UpdateTableFromKind, Values,
};

use super::{Speller, drop_implied_aliases, from_names::FromClause, in_front};
use crate::{
    bind::{
        names::fold_ident,
        records::{expanded_row, numbered_fields},
        resolution::{Meaning, name_parts},
    },
    catalog::{
        deparse::{identifier, relation_parts},
        dependencies::Object,
    },
};

const EXCLUDED: &str = "excluded";

/// The table or view that a statement writes.
#[derive(Debug)]
pub(super) struct Target {
    oid: Oid,
    /// The name that qualifies its columns in the old text.
    written: String,
    current: String,
    /// The number of levels, including that of the statement.
    depth: usize,
}

pub(super) fn returning(statement: &mut Statement) -> Option<&mut Vec<SelectItem>> {
    match statement {
        Statement::Insert(insert) => insert.returning.as_mut(),
        Statement::Update(update) => update.returning.as_mut(),
        Statement::Delete(delete) => delete.returning.as_mut(),
        Statement::Merge(Merge {
            output: Some(sqlparser::ast::OutputClause::Returning { select_items, .. }),
            ..
        }) => Some(select_items),
        _ => None,
    }
}

/// Returns the name and the alias of the target.
fn named_target(statement: &Statement) -> Option<(&ObjectName, Option<&Ident>)> {
    let factor = match statement {
        Statement::Insert(insert) => {
            let TableObject::TableName(name) = &insert.table else { return None };
            return Some((name, insert.table_alias.as_ref().map(|it| &it.alias)));
        }
        Statement::Update(update) => &update.table.relation,
        Statement::Delete(delete) => {
            let (FromTable::WithFromKeyword(from) | FromTable::WithoutKeyword(from)) = &delete.from;
            &from.first()?.relation
        }
        Statement::Merge(merge) => &merge.table,
        _ => return None,
    };
    let TableFactor::Table { name, alias, .. } = factor else { return None };
    Some((name, alias.as_ref().map(|it| &it.name)))
}

/// Returns the items of FROM or USING.
fn joined(statement: &mut Statement) -> Option<&mut [TableWithJoins]> {
    match statement {
        Statement::Update(update) => {
            let (UpdateTableFromKind::BeforeSet(from) | UpdateTableFromKind::AfterSet(from)) =
                update.from.as_mut()?;
            Some(from)
        }
        Statement::Delete(delete) => delete.using.as_deref_mut(),
        _ => None,
    }
}

/// Returns the number of columns of a query, unless it has a star.
fn width(body: &SetExpr) -> Option<usize> {
    match body {
        SetExpr::Values(values) => row_width(values),
        SetExpr::Query(query) => width(&query.body),
        SetExpr::SetOperation { right, .. } => width(right),
        SetExpr::Select(select) => {
            let is_star = |it: &SelectItem| {
                matches!(it, SelectItem::Wildcard(_) | SelectItem::QualifiedWildcard(..))
            };
            (!select.projection.iter().any(is_star)).then_some(select.projection.len())
        }
        _ => None,
    }
}

fn row_width(values: &Values) -> Option<usize> {
    let row = &values.rows.first()?.content;
    let is_star =
        |it: &Expr| matches!(it, Expr::QualifiedWildcard(..)) || expanded_row(it).is_some();
    (!row.iter().any(is_star)).then_some(row.len())
}

impl Speller<'_> {
    fn target(&self) -> Option<&Target> {
        self.targets.last()?.as_ref()
    }

    fn find_target(&self, statement: &Statement) -> Option<Target> {
        let (name, alias) = named_target(statement)?;
        let oid = self.resolution.sources.get(&name.span())?.oid?;
        let (written, current) = match alias {
            Some(alias) => (fold_ident(alias), fold_ident(alias)),
            None => (name_parts(name).pop()?, relation_parts(self.after, oid)?.1),
        };
        Some(Target { oid, written, current, depth: self.levels.len() + 1 })
    }

    /// Names the relations of a write, and expands the stars of RETURNING.
    pub(super) fn enter_write(&mut self, statement: &mut Statement) {
        self.targets.push(self.find_target(statement));
        let Some(target) = self.target() else { return };
        let mut level = self.inner_level();
        level.taken.relations.extend([target.current.clone(), EXCLUDED.to_owned()]);
        let clause =
            FromClause::new(joined(statement).unwrap_or_default(), self.resolution, self.after);
        if let Statement::Merge(merge) = statement {
            self.enter_level(level, clause.with_source(&merge.source))
                .apply_to_factor(&mut merge.source);
        } else {
            let renaming = self.enter_level(level, clause);
            joined(statement).into_iter().flatten().for_each(|item| renaming.apply(item));
        }
        if let Some(items) = returning(statement) {
            self.fix_outputs(items);
        }
    }

    /// Gives the assigned columns their current names.
    pub(super) fn leave_write(&mut self, statement: &mut Statement) {
        if self.target().is_some() {
            match statement {
                Statement::Insert(insert) => self.insert(insert),
                Statement::Update(update) => self.assignments(&mut update.assignments),
                Statement::Merge(merge) => self.merge(merge),
                _ => {}
            }
            returning(statement).into_iter().for_each(drop_implied_aliases);
            self.levels.pop();
        }
        self.targets.pop();
    }

    fn insert(&mut self, insert: &mut Insert) {
        let n_values = insert.source.as_ref().and_then(|it| width(&it.body));
        for (index, ty) in self.column_list(&mut insert.columns, n_values).into_iter().enumerate() {
            if let (Some(ty), Some(path)) = (ty, marks::target_subscripts_mut(insert, index)) {
                self.rename_path(ty, path);
            }
        }
        // The settings hold the keys of a conflict target, which cannot be qualified.
        let table = self.target().map(|it| it.current.clone());
        for setting in insert.settings.iter_mut().flatten() {
            let _: ControlFlow<()> = walk::expressions_mut(&mut setting.value, |expr| {
                if let Expr::CompoundIdentifier(parts) = expr
                    && let [qualifier, column] = &parts[..]
                    && Some(fold_ident(qualifier)) == table
                {
                    *expr = Expr::Identifier(in_front(&fold_ident(column)));
                }
                ControlFlow::Continue(())
            });
        }
        let Some(OnInsert::OnConflict(conflict)) = &mut insert.on else { return };
        match &mut conflict.conflict_target {
            Some(ConflictTarget::Columns { columns, .. }) => {
                columns.iter_mut().for_each(|it| _ = self.rename_column(it))
            }
            Some(ConflictTarget::OnConstraint(name)) => _ = self.rename_constraint(name),
            None => {}
        }
        if let OnConflictAction::DoUpdate(update) = &mut conflict.action {
            self.assignments(&mut update.assignments);
        }
    }

    fn merge(&mut self, merge: &mut Merge) {
        for clause in &mut merge.clauses {
            match &mut clause.action {
                MergeAction::Update(MergeUpdateExpr {
                    kind: MergeUpdateKind::Set(list), ..
                }) => self.assignments(list),
                MergeAction::Insert(insert) => {
                    if let MergeInsertKind::Values(values) = &insert.kind {
                        self.column_list(&mut insert.columns, row_width(values));
                    }
                }
                MergeAction::Update(_)
                | MergeAction::Delete { .. }
                | MergeAction::DoNothing { .. } => {}
            }
        }
    }

    /// Renames a list of columns, or writes out a list that was omitted. Returns their types.
    fn column_list(
        &mut self,
        columns: &mut Vec<ObjectName>,
        n_values: Option<usize>,
    ) -> Vec<Option<TypeMod>> {
        if let (true, Some(n_values), Some(target)) = (columns.is_empty(), n_values, self.target())
        {
            let all = numbered_fields(self.before(), RowTypeId::Relation(target.oid));
            columns.extend(
                all.iter().take(n_values).map(|it| ObjectName::from(vec![identifier(&it.1.name)])),
            );
        }
        columns.iter_mut().map(|it| self.rename_assigned(it)).collect()
    }

    fn assignments(&mut self, assignments: &mut [Assignment]) {
        for Assignment { target, value } in assignments {
            match target {
                AssignmentTarget::Tuple(names) => _ = self.column_list(names, None),
                AssignmentTarget::ColumnName(name) => _ = self.assignment(name, value),
            }
        }
    }

    fn assignment(&mut self, column: &mut ObjectName, value: &mut Expr) -> Option<()> {
        let ty = self.rename_assigned(column)?;
        marks::assigned_part(value)?;
        let Expr::Function(mark) = value else { return None };
        let FunctionArguments::List(list) = &mut mark.args else { return None };
        let FunctionArg::Unnamed(FunctionArgExpr::Expr(part)) = list.args.first_mut()? else {
            return None;
        };
        let Expr::CompoundFieldAccess { root, access_chain } = part else { return None };
        **root = Expr::Identifier(column.0.last()?.as_ident()?.clone());
        self.rename_path(ty, access_chain)
    }

    fn rename_assigned(&mut self, name: &mut ObjectName) -> Option<TypeMod> {
        let ObjectNamePart::Identifier(column) = name.0.last_mut()? else { return None };
        self.rename_column(column)
    }

    fn rename_column(&mut self, name: &mut Ident) -> Option<TypeMod> {
        self.rename_field(RowTypeId::Relation(self.target()?.oid), name)
    }

    /// Follows the constraint of ON CONFLICT, which has the name of its index.
    fn rename_constraint(&mut self, name: &mut ObjectName) -> Option<()> {
        let schema = self.before().tables.get(&self.target()?.oid)?.schema;
        let index = *self.before().names.get(&(schema, name_parts(name).pop()?))?;
        *name = vec![identifier(&relation_parts(self.after, index)?.1)].into();
        self.constants.uses.insert(Object::Relation(index));
        Some(())
    }

    /// Returns the current name of the target or of `excluded`, given its name in the old text.
    pub(super) fn target_name(&self, written: &str) -> Option<Ident> {
        let target = self.target()?;
        match written == target.written {
            true => Some(in_front(&target.current)),
            false => (written == EXCLUDED).then(|| Ident::new(EXCLUDED)),
        }
    }

    /// Rewrites a reference to a column or to the row of the target.
    pub(super) fn target_reference(&mut self, parts: &[Ident]) -> Option<Expr> {
        let span = parts.first()?.span;
        let table = self.target_name(self.resolution.owners.get(&span)?)?;
        let found = self.resolution.references.get(&span).filter(|it| it.n_parts == parts.len())?;
        let instance = found.meaning.map(|meaning| match meaning {
            Meaning::Column(id) | Meaning::Merged { first: id, .. } => id.instance,
            Meaning::Row(instance) | Meaning::System(instance) => instance,
        });
        // A subquery can have a relation with the name of the target.
        if instance.is_some()
            && self.resolution.relations.values().any(|it| it.instance == instance)
        {
            return None;
        }
        let mut column = parts.last()?.clone();
        Some(match self.rename_column(&mut column) {
            None if parts.len() == 1 => Expr::Identifier(table),
            _ => Expr::CompoundIdentifier(vec![table, column]),
        })
    }

    /// Returns a column of the target for a star in RETURNING.
    pub(super) fn returned_column(&mut self, name: &str) -> Option<Expr> {
        let table = in_front(&self.target().filter(|it| it.depth == self.levels.len())?.current);
        let mut column = identifier(name);
        self.rename_column(&mut column)?;
        Some(Expr::CompoundIdentifier(vec![table, column]))
    }
}
