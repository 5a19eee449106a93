//! The privileges that a bound statement needs, and their check.

use std::collections::BTreeSet;

use cortex_shard_api::Oid;

use crate::{
    PlanError,
    catalog::{
        Catalog,
        dependencies::Object,
        security::{Authority, Policy, Privileges, Securable, denied},
    },
};

/// The privileges that a bound statement needs.
#[derive(Clone, Debug, Default)]
pub struct Requirements(pub(super) Vec<RelationUse>);

/// One occurrence of a relation in a statement.
#[derive(Clone, Debug)]
pub(super) struct RelationUse {
    pub relation: Oid,
    /// The current role, or the owner of the view that names the relation.
    pub role: Oid,
    /// The schema and name of a system relation.
    pub system: Option<(&'static str, &'static str)>,
    /// True if SELECT is needed on `selected`, or on any column if that set is empty.
    pub is_read: bool,
    pub selected: BTreeSet<usize>,
    /// The other privileges, each with its columns.
    pub writes: Vec<(Privileges, Vec<usize>)>,
}

impl RelationUse {
    pub fn new(relation: Oid, role: Oid) -> RelationUse {
        RelationUse {
            relation,
            role,
            system: None,
            is_read: false,
            selected: BTreeSet::new(),
            writes: Vec::new(),
        }
    }

    /// Returns the policies for the role, or `None` if the role sees all rows.
    fn policies<'c>(&self, catalog: &'c Catalog) -> Option<Vec<&'c Policy>> {
        let table = catalog.tables.get(&self.relation).filter(|it| it.row_security.is_enabled)?;
        let authority =
            Some(catalog.authority(self.role)).filter(|it| it.is_under_policies(table))?;
        Some(
            table
                .row_security
                .policies
                .iter()
                .filter(|it| it.roles.iter().any(|role| authority.acts_as(*role)))
                .collect(),
        )
    }

    fn check(&self, authority: &Authority<'_>) -> Result<(), PlanError> {
        if let Some((schema, name)) =
            self.system.filter(|(schema, name)| !authority.may_read_system(schema, name))
        {
            return Err(match schema {
                "cortex" => denied(format!("permission denied for view {name}"))
                    .with_hint("Grant the role pg_monitor to read the views of the cluster."),
                _ => denied(format!("permission denied for table {name}")),
            });
        }
        let Some(object) =
            authority.catalog.securable(self.relation).filter(|_| self.system.is_none())
        else {
            return Ok(());
        };
        let selected: Vec<usize> = self.selected.iter().copied().collect();
        let may_read = !self.is_read || holds(authority, &object, Privileges::SELECT, &selected);
        match may_read
            && self
                .writes
                .iter()
                .all(|(privilege, columns)| holds(authority, &object, *privilege, columns))
        {
            true => Ok(()),
            false => Err(object.denied()),
        }
    }
}

fn holds(
    authority: &Authority<'_>,
    object: &Securable<'_>,
    privilege: Privileges,
    columns: &[usize],
) -> bool {
    authority.privileges(object, None).contains(privilege)
        || match columns {
            [] => authority.any_column_privileges(object).contains(privilege),
            _ => {
                columns.iter().all(|it| authority.privileges(object, Some(*it)).contains(privilege))
            }
        }
}

impl Requirements {
    /// Returns true if a policy or a security-barrier view hides rows from the statement.
    pub fn hides_rows(&self, catalog: &Catalog) -> bool {
        let is_barrier = |it: &RelationUse| {
            catalog.views.get(&it.relation).is_some_and(|it| it.is_barrier == Some(true))
        };
        self.0.iter().any(|it| it.policies(catalog).is_some() || is_barrier(it))
    }

    /// Returns true if the same policies apply to the statement in both versions.
    pub fn has_same_policies(&self, old: &Catalog, new: &Catalog) -> bool {
        self.0.iter().all(|it| {
            !new.tables.contains_key(&it.relation) || it.policies(old) == it.policies(new)
        })
    }

    /// Returns false if the authoritative version has dropped an object, or replaced a view or
    /// routine, that a role other than a superuser uses.
    pub fn has_same_definitions(&self, catalog: &Catalog) -> bool {
        let newest = catalog.authoritative();
        let is_same = |oid: Oid| {
            let views = catalog.views.get(&oid).zip(newest.views.get(&oid));
            let routines = catalog.routines.get(&oid).zip(newest.routines.get(&oid));
            !catalog.is_dropped_since(oid)
                && views.is_none_or(|(old, new)| {
                    (old.owner, old.is_invoker, old.is_barrier, old.check_option, &old.sql)
                        == (new.owner, new.is_invoker, new.is_barrier, new.check_option, &new.sql)
                })
                && routines.is_none_or(|(old, new)| {
                    (old.owner, old.options.is_security_definer, &old.body)
                        == (new.owner, new.options.is_security_definer, &new.body)
                })
        };
        self.0.iter().all(|it| catalog.is_superuser(it.role))
            || self.0.iter().all(|it| is_same(it.relation))
    }

    /// Fails with 42501 for the first relation on which a privilege is missing.
    pub fn check(&self, catalog: &Catalog) -> Result<(), PlanError> {
        let mut restricted = self.0.iter().filter(|it| !catalog.is_superuser(it.role));
        restricted.try_for_each(|it| it.check(&catalog.authority(it.role)))
    }
}

impl Requirements {
    /// Returns the relations, columns and routines that the statement uses.
    pub fn objects<'a>(&'a self, catalog: &'a Catalog) -> impl Iterator<Item = Object> + 'a {
        self.0.iter().filter(|it| it.system.is_none()).flat_map(|it| {
            let whole = if catalog.routines.contains_key(&it.relation) {
                Object::Routine
            } else {
                Object::Relation
            };
            it.selected
                .iter()
                .filter(|at| {
                    // `tableoid` follows the stored columns.
                    catalog.tables.get(&it.relation).is_none_or(|it| **at < it.columns.len())
                })
                .map(|column| Object::Column(it.relation, *column))
                .chain([whole(it.relation)])
        })
    }
}
