//! Binds the target of a write as the statement sees it: a table, or a view over the table.
//!
//! The view's select list is bound over the table's row, and the statement's names resolve to the
//! results. No text is substituted, so the statement and the view cannot capture each other's
//! names.

use cortex_shard_api::Oid;

use super::{WriteTarget, updatable::SimpleView};
use crate::{
    PlanError, PlanErrorKind,
    bind::{
        Binder, Clause, DEPTH_MAX, Scope, TypedExpr,
        names::{ScopeColumn, ScopeRelation, fold_ident, table_relation},
        search::conjuncts,
        system_columns::of_scan,
    },
    catalog::CheckOption,
};

/// Limit for the expression nodes of a view's columns. Each level of views can multiply them.
const VIEW_NODES_MAX: usize = 20_000;

/// The row of a write's target.
#[derive(Debug)]
pub(crate) struct TargetRow {
    /// Holds one relation, with the columns that the statement can name.
    pub scope: Scope,
    /// The WHERE conditions of the views.
    pub conditions: Vec<TypedExpr>,
    /// The conditions that a CHECK OPTION enforces, named by their views, innermost first.
    pub checks: Vec<ScopeColumn>,
}

impl Binder<'_> {
    /// Returns the target's row for expressions that run without a query.
    pub(super) fn target_row(&mut self, target: &WriteTarget) -> Result<TargetRow, PlanError> {
        self.row_at(target, target.alias.as_deref(), 0)
    }

    /// Returns the scope of ON CONFLICT DO UPDATE: the existing row, then `excluded`.
    pub(super) fn conflict_scope(&mut self, target: &WriteTarget) -> Result<Scope, PlanError> {
        if target.views.is_empty() {
            let (mut scope, table) = (Scope::empty(), &target.table);
            for (index, alias) in
                [target.alias.as_deref(), Some("excluded")].into_iter().enumerate()
            {
                // A subquery tells the two rows apart by their qualifiers.
                let (qualifier, offset) =
                    (self.qualifier("conflict"), index * table.descriptor.columns.len());
                scope.relations.push(table_relation(table, alias, index, offset, Some(&qualifier)));
            }
            scope.relations.iter_mut().for_each(|relation| self.mark_target(relation, 0));
            scope.visible.clone_from(&scope.relations[0].columns);
            return Ok(scope);
        }
        let mut scope = self.target_row(target)?.scope;
        scope.relations.extend(self.row_at(target, Some("excluded"), 1)?.scope.relations);
        Ok(scope)
    }

    /// Returns row number `index` of consecutive rows of the table.
    pub(super) fn row_at(
        &mut self,
        target: &WriteTarget,
        alias: Option<&str>,
        index: usize,
    ) -> Result<TargetRow, PlanError> {
        let descriptor = &target.table.descriptor;
        // Without a qualifier, the columns of a subquery would hide those of the same name.
        // Only the plan of a view shows the qualifier. Otherwise its name stays free for a scan.
        let name = match target.views.is_empty() {
            true => "#target",
            false => alias.unwrap_or(&descriptor.name),
        };
        let qualifier = self.qualifier(name);
        let offset = index * descriptor.columns.len();
        let own_alias = alias.filter(|_| target.views.is_empty());
        let mut table = table_relation(&target.table, own_alias, index, offset, Some(&qualifier));
        self.add_view_domains(&mut table);
        if !target.views.is_empty() {
            // A view may select system columns that the statement does not use.
            table.hidden = of_scan(self.named_system_columns(), &table.name, index, &qualifier);
        }
        self.through_views(table, &target.views, alias)
    }

    /// Returns the row of the outermost of `views`, computed from the row of their table.
    pub(crate) fn through_views(
        &mut self,
        table: ScopeRelation,
        views: &[SimpleView],
        alias: Option<&str>,
    ) -> Result<TargetRow, PlanError> {
        let (mut relation, mut conditions) = (table, Vec::new());
        let mut checks = Vec::new();
        self.mark_target(&mut relation, views.len());
        for (level, simple) in views.iter().enumerate().rev() {
            let first = conditions.len();
            relation = self.inside_view(&simple.view, |it| {
                it.apart(|it| it.view_row(simple, relation, &mut conditions))
            })?;
            self.mark_target(&mut relation, level);
            let mut above = views[..level].iter().map(|it| it.view.check_option);
            let is_checked = simple.view.check_option.is_some()
                || above.any(|option| option == Some(CheckOption::Cascaded));
            if is_checked && conditions.len() > first {
                let expr = TypedExpr::and(conditions[first..].to_vec());
                checks.push(ScopeColumn { name: simple.view.name.clone(), expr });
            }
        }
        if let Some(alias) = alias {
            set_alias(&mut relation, alias);
        }
        Ok(TargetRow { scope: scope_of(relation), conditions, checks })
    }

    fn view_row(
        &mut self,
        simple: &SimpleView,
        mut base: ScopeRelation,
        conditions: &mut Vec<TypedExpr>,
    ) -> Result<ScopeRelation, PlanError> {
        let SimpleView { view, select, alias, .. } = simple;
        if let Some(alias) = alias {
            set_alias(&mut base, &fold_ident(&alias.name));
            for (column, renamed) in base.columns.iter_mut().zip(&alias.columns) {
                column.name = fold_ident(&renamed.name);
            }
        }
        let scope = scope_of(base);
        if let Some(selection) = &select.selection {
            conditions.extend(conjuncts(self.bind_predicate(selection, &scope, Clause::Where)?));
        }
        let items = self.bind_items(&select.projection, &scope)?;
        let mut columns = Vec::with_capacity(items.len());
        for (item, (name, _)) in items.into_iter().zip(&view.columns) {
            let expr = self.default_to_text(item.expr)?;
            let collation = expr.collation().as_column();
            columns.push(ScopeColumn { name: name.clone(), expr: expr.with_collation(collation) });
        }
        check_size(&view.name, &columns)?;
        Ok(ScopeRelation {
            name: view.name.clone(),
            schema: self.schema_name(view.schema),
            table_name: None,
            oid: None,
            columns,
            identity: None,
            table: None,
            blocked: false,
            scalar: false,
            rows: None,
            constants: None,
            hidden: Vec::new(),
        })
    }

    fn schema_name(&self, schema: Oid) -> Option<String> {
        self.namespace.catalog.schemas.get(&schema).map(|schema| schema.name.clone())
    }

    /// Binds WHERE and adds the conditions of the target's views. `None` selects every row.
    pub(crate) fn target_predicate(
        &mut self,
        selection: Option<&sqlparser::ast::Expr>,
        scope: &Scope,
        conditions: &[TypedExpr],
    ) -> Result<Option<TypedExpr>, PlanError> {
        if let Some(cursor) = selection.and_then(cortex_sql_parser::marks::current_of) {
            return self.bind_current_of(&fold_ident(cursor), scope).map(Some);
        }
        let own = selection.map(|it| self.bind_predicate(it, scope, Clause::Where)).transpose()?;
        if conditions.is_empty() {
            return Ok(own);
        }
        let terms = conditions.iter().cloned().chain(own.into_iter().flat_map(conjuncts));
        Ok(Some(TypedExpr::and(terms.collect())))
    }
}

fn set_alias(relation: &mut ScopeRelation, alias: &str) {
    alias.clone_into(&mut relation.name);
    relation.schema = None;
}

fn scope_of(relation: ScopeRelation) -> Scope {
    Scope { visible: relation.columns.clone(), relations: vec![relation], ..Scope::default() }
}

fn check_size(view: &str, columns: &[ScopeColumn]) -> Result<(), PlanError> {
    let mut pending: Vec<(&TypedExpr, usize)> = columns.iter().map(|it| (&it.expr, 0)).collect();
    let mut n_nodes = 0;
    while let Some((expr, depth)) = pending.pop() {
        n_nodes += 1;
        if n_nodes > VIEW_NODES_MAX || depth > DEPTH_MAX {
            let message = format!("cannot change view \"{view}\": its columns are too complex");
            return Err(PlanError::new(PlanErrorKind::TooComplex, message)
                .with_hint("Write to the table of the view."));
        }
        pending.extend(expr.children().into_iter().map(|child| (child, depth + 1)));
    }
    Ok(())
}
