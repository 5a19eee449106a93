//! Collects the privileges that a statement needs, and applies row-level security.
//!
//! Each relation in a statement gets a `RelationUse`, and its columns carry an `Origin`. Resolving
//! a name records the column in that use. The caller checks the `Requirements` before each run.

mod policies;
mod requirements;
mod writes;

pub(super) use writes::ConflictPolicies;

use std::collections::HashMap;

use cortex_shard_api::Oid;

use self::requirements::RelationUse;
pub use self::requirements::Requirements;
use super::{
    Binder, Scope, TypedExpr,
    names::{ScopeColumn, ScopeRelation},
};
use crate::{
    PlanError,
    catalog::{
        SystemRelation, Table, View,
        security::{Authority, Privileges},
    },
    query::locked_inside::LockedName,
};

/// The session state that decides what a statement may see.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Principal {
    /// The current role.
    pub role: Oid,
    /// The setting `row_security`. If it is off, a statement fails instead of filtering rows.
    pub row_security: bool,
    /// True if `session_replication_role` is `replica`.
    pub is_replica: bool,
}

impl Principal {
    /// The principal of SQL that the server generates or only prints. No privilege or policy
    /// applies, so it must not bind text from a client.
    pub const SERVER: Principal =
        Principal { role: Oid(u32::MAX), row_security: true, is_replica: false };

    /// Returns a role with the default settings.
    pub fn of_role(role: Oid) -> Principal {
        Principal { role, row_security: true, is_replica: false }
    }
}

/// A column of a `RelationUse`.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Origin {
    relation: u32,
    pub column: u32,
}

/// The part of a binder's state that concerns privileges.
#[derive(Debug, Default)]
pub(crate) struct Security {
    /// `None` for `Principal::SERVER`.
    principal: Option<Principal>,
    /// The role whose privileges apply inside a view or policy.
    acting: Option<Oid>,
    uses: Vec<RelationUse>,
    /// The locking clauses of the query being bound.
    pub locked: Vec<LockedName>,
    /// The tables whose policies are being bound.
    expanding: Vec<Oid>,
    /// `ShapeRelation::hiding` by relation instance.
    pub conditions: HashMap<usize, Vec<Vec<TypedExpr>>>,
    pub has_barriers: bool,
    /// The uses of a write's target: the views, outermost first, then the table.
    target: Vec<usize>,
    /// True while `IN (subquery)` of a policy is bound as a comparison with an array.
    prefers_arrays: bool,
    /// True once a write is known to read no column of its target.
    is_blind_write: bool,
}

impl Security {
    pub(super) fn new(principal: Principal) -> Security {
        Security {
            principal: Some(principal).filter(|it| *it != Principal::SERVER),
            ..Security::default()
        }
    }
}

impl<'a> Binder<'a> {
    /// Replaces the principal.
    pub fn enforce(&mut self, principal: Principal) {
        self.security.principal = Security::new(principal).principal;
    }

    /// Returns a binder for a part of the statement that has another namespace. The caller passes
    /// its requirements to `require`.
    pub fn with_namespace<'n>(&self, namespace: &'n crate::catalog::Namespace) -> Binder<'n>
    where
        'a: 'n,
    {
        let principal = self.security.principal.unwrap_or(Principal::SERVER);
        let mut binder = Binder::for_principal(
            principal,
            namespace,
            self.settings,
            self.sql.clone(),
            self.parameters.clone(),
        );
        binder.allows_views = self.allows_views;
        binder
    }

    pub fn require(&mut self, requirements: Requirements) {
        self.security.uses.extend(requirements.0);
    }

    /// Returns the privileges that the bound statement needs.
    pub fn take_requirements(&mut self) -> Requirements {
        Requirements(std::mem::take(&mut self.security.uses))
    }

    /// Fails with 42501 unless the principal has the privileges for what was bound so far.
    pub fn check_requirements(&mut self) -> Result<(), PlanError> {
        self.take_requirements().check(&self.namespace.catalog)
    }

    pub(super) fn acting_role(&self) -> Option<Oid> {
        self.security.principal.map(|it| self.security.acting.unwrap_or(it.role))
    }

    fn authority(&self) -> Option<Authority<'a>> {
        self.acting_role().map(|role| self.namespace.catalog.authority(role))
    }

    /// Returns the role whose privileges apply to the relations that a view reads.
    fn role_inside(&self, view: &View) -> Option<Oid> {
        self.security
            .principal
            .map(|it| if view.is_invoker == Some(true) { it.role } else { view.owner })
    }

    /// Runs `work` on stored SQL, with the privileges of `role`.
    fn as_role<T>(&mut self, role: Option<Oid>, work: impl FnOnce(&mut Self) -> T) -> T {
        let before = std::mem::replace(&mut self.security.acting, role);
        let bound = work(self);
        self.security.acting = before;
        bound
    }

    /// Runs `work` on the query of a view.
    pub(crate) fn inside_view<T>(&mut self, view: &View, work: impl FnOnce(&mut Self) -> T) -> T {
        self.note_system_columns(&view.sql);
        self.as_role(self.role_inside(view), |it| {
            it.in_definition(super::definition::Definition::of_view(view), work)
        })
    }

    /// Runs `work` only to inspect stored SQL, so that it adds no requirement.
    pub(crate) fn unchecked<T>(&mut self, work: impl FnOnce(&mut Self) -> T) -> T {
        let principal = self.security.principal.take();
        let bound = work(self);
        self.security.principal = principal;
        bound
    }

    /// Fails with 42501 if the statement itself names a schema that the role may not look into.
    pub(crate) fn check_schema(&self, schema: Option<&str>) -> Result<(), PlanError> {
        match (schema, self.authority()) {
            (Some(schema), Some(authority)) if self.security.acting.is_none() => {
                authority.require_usage(schema).or_else(|denied| {
                    // The names in stored SQL were checked for its creator.
                    let owner = self.definition().ok_or(denied)?.unchecked_owner;
                    owner.map_or(Ok(()), |it| {
                        self.namespace.catalog.authority(it).require_usage(schema)
                    })
                })
            }
            _ => Ok(()),
        }
    }

    fn add_use(&mut self, relation: RelationUse) -> usize {
        self.security.uses.push(relation);
        self.security.uses.len() - 1
    }

    pub(crate) fn is_locked(&self, name: &str) -> bool {
        self.security.locked.iter().any(|it| it.covers(name))
    }

    /// Records that the query reads the only relation of a scope.
    pub(crate) fn note_relation(&mut self, oid: Oid, scope: &mut Scope) {
        let (Some(role), [relation]) = (self.acting_role(), &mut scope.relations[..]) else {
            return;
        };
        let mut used = RelationUse { is_read: true, ..RelationUse::new(oid, role) };
        if self.is_locked(&relation.name) {
            used.writes.push((Privileges::UPDATE, Vec::new()));
        }
        mark_columns(relation, self.add_use(used));
        scope.visible.clone_from(&relation.columns);
    }

    pub(crate) fn note_system_relation(&mut self, relation: &SystemRelation) {
        if let Some(role) = self.acting_role() {
            self.add_use(RelationUse {
                system: Some((relation.schema, relation.name)),
                ..RelationUse::new(relation.oid, role)
            });
        }
    }

    /// Returns true if a fast plan may read the table, which tracks neither columns nor policies.
    pub(super) fn admit_whole_table(&mut self, table: &Table, schema: Option<&str>) -> bool {
        let Some(authority) = self.authority() else { return true };
        let is_admitted = authority.sees_all(table, None) && self.check_schema(schema).is_ok();
        if is_admitted {
            let selected = table.descriptor.live_columns().map(|(position, _)| position).collect();
            self.add_use(RelationUse {
                is_read: true,
                selected,
                ..RelationUse::new(table.descriptor.oid, authority.role)
            });
        }
        is_admitted
    }

    /// Records the columns that a resolved name stands for.
    pub(crate) fn note_read(&mut self, expr: &TypedExpr) {
        if self.security.principal.is_none() {
            return;
        }
        match expr.origin {
            Some(Origin { relation, column }) => {
                if let Some(used) = self.security.uses.get_mut(relation as usize) {
                    used.selected.insert(column as usize);
                }
            }
            None => expr.children().into_iter().for_each(|child| self.note_read(child)),
        }
    }

    pub(crate) fn note_reads(&mut self, columns: &[ScopeColumn]) {
        columns.iter().for_each(|it| self.note_read(&it.expr));
    }
}

/// Gives the columns of a relation their origins.
fn mark_columns(relation: &mut ScopeRelation, used: usize) {
    let positions: Vec<usize> = match &relation.table {
        Some(table) => table.descriptor.live_columns().map(|(position, _)| position).collect(),
        None => (0..relation.columns.len()).collect(),
    };
    for (column, position) in relation.columns.iter_mut().zip(positions) {
        column.expr.origin = Some(Origin { relation: used as u32, column: position as u32 });
    }
}

impl Binder<'_> {
    /// Binds the body of an inlined function, which runs as the session's role even in a view.
    pub(crate) fn as_caller<T>(&mut self, work: impl FnOnce(&mut Self) -> T) -> T {
        self.as_role(None, work)
    }

    pub(crate) fn require_execute(&mut self, routine: Oid) {
        if let Some(Principal { role, .. }) = self.security.principal {
            self.add_use(RelationUse {
                writes: vec![(Privileges::EXECUTE, Vec::new())],
                ..RelationUse::new(routine, role)
            });
        }
    }

    pub(crate) fn is_replica(&self) -> bool {
        self.security.principal.is_some_and(|it| it.is_replica)
    }
}
