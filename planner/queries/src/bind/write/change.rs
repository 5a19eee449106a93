//! The names in RETURNING that describe the change of a row: `old`, `new`, `merge_action()` and the
//! system columns.
//!
//! The gateway writes such rows one by one, and appends the command and the old row to each.

use std::{borrow::Cow, collections::HashSet, ops::ControlFlow, sync::Arc};

use cortex_shard_api::{Datum, SqlType};
use cortex_sql_parser::walk;
use datafusion::common::Column;
use sqlparser::ast::{Expr, SelectItem, SelectItemQualifiedWildcardKind};

use crate::{
    PlanError,
    bind::{
        Binder, Clause, Scope, TypedExpr,
        names::{ScopeColumn, ScopeRelation, fold_ident, table_relation},
        resolution::name_parts,
        system_columns::Named,
        typed::{ColumnRef, Kind},
    },
};

/// The instance of the appended values: the command at position 0, then the old row.
pub(super) const CHANGE: usize = usize::MAX - 1;

pub(crate) const MERGE_ACTION: &str = "merge_action";

/// The kind of statement that has the RETURNING list.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Returner {
    Insert,
    /// The row's `ctid` stays the same unless `changes_key`.
    Update {
        changes_key: bool,
    },
    Delete,
    Merge,
}

/// Returns `old` and `new`, if the list may refer to them.
pub(super) fn named_rows(items: Option<&[SelectItem]>) -> HashSet<String> {
    let mut names = HashSet::new();
    for item in items.into_iter().flatten() {
        if let SelectItem::QualifiedWildcard(SelectItemQualifiedWildcardKind::ObjectName(name), _) =
            item
        {
            names.extend(name_parts(name));
        }
        names.extend(crate::bind::whole_row::lone_names(item));
        let _: ControlFlow<()> = walk::expressions(item, |expr| {
            if let Expr::CompoundIdentifier(parts) = expr {
                names.extend(parts.first().map(fold_ident));
            }
            ControlFlow::Continue(())
        });
    }
    names.retain(|it| it == "old" || it == "new");
    names
}

fn when(condition: &TypedExpr, value: TypedExpr, otherwise: Option<TypedExpr>) -> TypedExpr {
    let (ty, branches) = (value.ty, vec![(condition.clone(), value)]);
    TypedExpr::new(Kind::Case { branches, otherwise: otherwise.map(Box::new) }, ty)
}

impl Binder<'_> {
    /// Adds the names of the change to a scope whose first or last relation is the `written` one.
    pub(super) fn scope_of_change<'s>(
        &mut self,
        items: Option<&[SelectItem]>,
        (scope, written): (&'s Scope, Option<usize>),
        returner: Returner,
    ) -> Result<Cow<'s, Scope>, PlanError> {
        let mut rows = named_rows(items);
        let has_system_columns = items.is_some() && self.named_system_columns() != Named::None;
        let is_needed = !rows.is_empty() || has_system_columns || returner == Returner::Merge;
        let at =
            scope.relations.iter().position(|it| it.table.is_some() && it.instance() == written);
        let Some(at) = at.filter(|_| is_needed) else { return Ok(Cow::Borrowed(scope)) };
        // The names of relations and of a trigger's variables keep their meaning.
        rows.retain(|name| {
            scope.relations.iter().all(|it| it.name != *name)
                && self.bind_variable(std::slice::from_ref(name)).is_none()
        });
        let (mut scope, command) = (scope.clone(), self.command_column());
        let mut is = |name: &str| {
            let name = TypedExpr::literal(Datum::Text(name.into()), SqlType::Text);
            self.compare("=", command.clone(), name, None)
        };
        let [inserts, updates, deletes] = [is("INSERT")?, is("UPDATE")?, is("DELETE")?];
        let target = scope.relations[at].clone();
        let mut hidden = Vec::new();
        if has_system_columns {
            let txn = self.call("txid_current", Vec::new(), None, Clause::Returning)?;
            let own = self.call("cortex_writer", vec![txn], None, Clause::Returning)?;
            let (zero, stored) = (TypedExpr::literal(Datum::Oid(0), SqlType::Xid), |name| {
                target.hidden_column(name)
            });
            let (ctid, xmin, xmax) = match returner {
                // `xmax = 0` tells an inserted row from an updated one.
                Returner::Insert => (None, Some(own.clone()), when(&updates, own, Some(zero))),
                Returner::Update { changes_key } => {
                    (stored("ctid").filter(|_| !changes_key), Some(own), zero)
                }
                Returner::Delete => (stored("ctid"), stored("xmin"), own),
                Returner::Merge => {
                    let xmin = stored("xmin").map(|it| when(&deletes, it, Some(own.clone())));
                    (None, xmin, when(&deletes, own, Some(zero)))
                }
            };
            hidden.extend([("ctid", ctid), ("xmin", xmin), ("xmax", Some(xmax))]);
        }
        hidden.push((MERGE_ACTION, (returner == Returner::Merge).then(|| command.clone())));
        let named = |(name, expr): (&str, Option<TypedExpr>)| {
            Some(ScopeColumn { name: name.to_owned(), expr: expr? })
        };
        scope.relations[at].hidden = hidden.into_iter().filter_map(named).collect();
        let may_delete = matches!(returner, Returner::Delete | Returner::Merge);
        for (name, exists) in [("old", inserts.negate()), ("new", deletes.negate())] {
            let Some(table) = target.table.as_ref().filter(|_| rows.contains(name)) else {
                continue;
            };
            let mut columns = target.columns.clone();
            if name == "old" {
                let old = table_relation(table, Some(name), CHANGE, 1, Some(&self.qualifier(name)));
                for (column, old) in columns.iter_mut().zip(old.columns) {
                    column.expr = TypedExpr { origin: column.expr.origin, ..old.expr };
                }
            } else if may_delete {
                columns.iter_mut().for_each(|it| it.expr = when(&exists, it.expr.clone(), None));
            }
            let (name, hidden) = (name.to_owned(), Vec::new());
            let may_be_missing = name == "old" || may_delete;
            scope.relations.push(ScopeRelation {
                name,
                schema: None,
                table_name: None,
                oid: None,
                columns,
                hidden,
                ..target.clone()
            });
            if may_be_missing {
                scope.set_nullable(
                    scope.relations.len() - 1,
                    Some(&when(&exists, command.clone(), None)),
                );
            }
        }
        Ok(Cow::Owned(scope))
    }

    fn command_column(&mut self) -> TypedExpr {
        let (relation, name, column) =
            (String::new(), MERGE_ACTION.to_owned(), Column::from_name(self.fresh("command")));
        let column = ColumnRef {
            instance: CHANGE,
            position: 0,
            relation,
            name,
            column,
            table: None,
            system: None,
        };
        TypedExpr::new(Kind::Column { column: Arc::new(column), level: 0 }, SqlType::Text)
    }
}
