//! One interface to the owners and privileges of all kinds of objects.

use std::{
    borrow::Cow,
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use cortex_shard_api::Oid;
use serde::{Deserialize, Serialize};

use super::{Acl, AclItem, Privileges};
use crate::{
    Catalog, Objects,
    edit::{CORTEX, EVERYBODY, INFORMATION_SCHEMA, PG_CATALOG, SUPERUSER, TEMPORARY_SCHEMA},
    format::encode,
};

/// The privileges that were granted on an object.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Grants {
    /// `None` stands for `Securable::default_acl`.
    pub acl: Option<Acl>,
    /// By column position.
    pub columns: BTreeMap<usize, Acl>,
}

pub(super) static NO_GRANTS: Grants = Grants { acl: None, columns: BTreeMap::new() };

impl Grants {
    pub fn is_default(&self) -> bool {
        *self == NO_GRANTS
    }

    /// Returns the grantees and the grantors.
    pub fn roles(&self) -> impl Iterator<Item = Oid> {
        self.acl.iter().chain(self.columns.values()).flat_map(Acl::roles)
    }

    pub fn lists_mut(&mut self) -> impl Iterator<Item = &mut Acl> {
        self.acl.iter_mut().chain(self.columns.values_mut())
    }
}

/// The privileges and options of a database. Unlike `Database`, it changes inside transactions, and
/// exists for the first database too.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct DatabaseAccess {
    pub grants: Grants,
    pub defaults: Vec<DefaultPrivileges>,
    /// Maximum sessions on one gateway.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub connection_limit: Option<u32>,
    /// ALLOW_CONNECTIONS false.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_closed: bool,
    /// The results of `ALTER ROLE ... IN DATABASE ... SET`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub role_settings: Vec<crate::SessionDefaults>,
    /// `None` in a database of an earlier release: see `extensions`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub extensions: Option<Vec<crate::extensions::Extension>>,
}

impl DatabaseAccess {
    /// Compares the parts that only the owner changes: the privileges and the connection options.
    pub fn has_same_admission(&self, other: &DatabaseAccess) -> bool {
        (&self.grants, self.connection_limit, self.is_closed)
            == (&other.grants, other.connection_limit, other.is_closed)
    }

    /// Compares the other parts. Every role can change its own defaults.
    pub fn has_same_defaults(&self, other: &DatabaseAccess) -> bool {
        let stored = [&self.with_admission_of(other), other].map(encode);
        matches!(stored, [Ok(own), Ok(other)] if own == other)
    }

    pub(crate) fn with_admission_of(&self, other: &DatabaseAccess) -> DatabaseAccess {
        DatabaseAccess {
            grants: other.grants.clone(),
            connection_limit: other.connection_limit,
            is_closed: other.is_closed,
            ..self.clone()
        }
    }

    /// Returns false while a process runs that would lose all fields except the privileges.
    pub fn stores_options() -> bool {
        cortex_shard_api::version::is_spoken_by_all(14)
    }
}

/// A result of ALTER DEFAULT PRIVILEGES.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct DefaultPrivileges {
    pub oid: Oid,
    /// The owner of the future objects.
    pub role: Oid,
    /// With a schema, `acl` adds to the list for all schemas.
    pub schema: Option<Oid>,
    pub kind: SecurableKind,
    pub acl: Acl,
}

/// The kinds of objects, by the privileges that they have.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum SecurableKind {
    /// A table, view or materialized view.
    Table,
    Sequence,
    Schema,
    Type,
    Database,
    /// Only default privileges have this kind.
    Function,
    /// It has an owner, but no privileges.
    #[doc(hidden)]
    Publication,
    /// A collation or a text search object, which also has no privileges.
    #[doc(hidden)]
    SchemaObject,
}

impl SecurableKind {
    /// Returns ALL PRIVILEGES.
    pub fn privileges(self) -> Privileges {
        match self {
            SecurableKind::Table => Privileges::OF_TABLE,
            SecurableKind::Sequence => Privileges::SELECT | Privileges::UPDATE | Privileges::USAGE,
            SecurableKind::Schema => Privileges::USAGE | Privileges::CREATE,
            SecurableKind::Type => Privileges::USAGE,
            SecurableKind::Database => {
                Privileges::CREATE | Privileges::TEMPORARY | Privileges::CONNECT
            }
            SecurableKind::Function => Privileges::EXECUTE,
            SecurableKind::Publication | SecurableKind::SchemaObject => Privileges::NONE,
        }
    }

    /// Returns the word for the kind in messages.
    pub fn word(self) -> &'static str {
        match self {
            SecurableKind::Table => "relation",
            SecurableKind::Sequence => "sequence",
            SecurableKind::Schema => "schema",
            SecurableKind::Type => "type",
            SecurableKind::Database => "database",
            SecurableKind::Function => "function",
            SecurableKind::Publication => "publication",
            SecurableKind::SchemaObject => "object",
        }
    }

    /// Returns the list of a new object: PostgreSQL's `acldefault`.
    pub fn default_acl(self, owner: Oid) -> Acl {
        let public = match self {
            SecurableKind::Table
            | SecurableKind::Sequence
            | SecurableKind::Schema
            | SecurableKind::SchemaObject
            | SecurableKind::Publication => Privileges::NONE,
            SecurableKind::Type | SecurableKind::Function => self.privileges(),
            SecurableKind::Database => Privileges::TEMPORARY | Privileges::CONNECT,
        };
        let mut acl = Acl::default();
        for (grantee, privileges) in [(EVERYBODY, public), (owner, self.privileges())] {
            acl.grant(AclItem { grantee, grantor: owner, privileges, grantable: Privileges::NONE });
        }
        acl
    }
}

/// An object that has an owner and privileges.
#[derive(Clone, Copy, Debug)]
pub struct Securable<'a> {
    pub oid: Oid,
    pub kind: SecurableKind,
    /// The word in messages, such as `materialized view`.
    pub word: &'static str,
    pub name: &'a str,
    /// The schema of a relation or type.
    pub schema: Option<Oid>,
    pub owner: Oid,
    pub grants: &'a Grants,
}

impl<'a> Securable<'a> {
    /// Returns the list that applies to the whole object.
    pub fn acl(&self) -> Cow<'a, Acl> {
        self.grants.acl.as_ref().map_or_else(|| Cow::Owned(self.default_acl()), Cow::Borrowed)
    }

    /// Returns the list that applies before the first GRANT or REVOKE.
    pub fn default_acl(&self) -> Acl {
        let mut acl = self.kind.default_acl(self.owner);
        let is_open = matches!(self.oid, PG_CATALOG | INFORMATION_SCHEMA | CORTEX)
            || matches!(self.name, "public" | TEMPORARY_SCHEMA);
        if self.kind == SecurableKind::Schema && is_open {
            let (privileges, grantable) = (Privileges::USAGE, Privileges::NONE);
            acl.grant(AclItem { grantee: EVERYBODY, grantor: self.owner, privileges, grantable });
        }
        acl
    }

    /// Returns the roles that the lists of the object and of its columns name.
    pub fn listed_roles(&self) -> impl Iterator<Item = Oid> + use<'a> {
        self.grants.roles()
    }
}

impl Catalog {
    /// Returns any object with an owner. An index has none of its own.
    pub fn securable(&self, oid: Oid) -> Option<Securable<'_>> {
        use SecurableKind::{Database, Function, Publication, Schema, Sequence, Table, Type};
        let (kind, word, name, schema, owner, grants) = if let Some(it) = self.tables.get(&oid) {
            let word = if self.views.contains_key(&oid) { "materialized view" } else { "table" };
            (Table, word, &*it.descriptor.name, Some(it.schema), it.owner, &it.grants)
        } else if let Some(it) = self.views.get(&oid) {
            (Table, "view", &*it.name, Some(it.schema), it.owner, &it.grants)
        } else if let Some(it) = self.sequences.get(&oid) {
            (Sequence, "sequence", &*it.name, Some(it.schema), it.owner, &it.grants)
        } else if let Some(it) = self.schemas.get(&oid) {
            (Schema, "schema", &*it.name, None, it.owner, &it.grants)
        } else if let Some(it) = self.types.get(&oid) {
            (Type, "type", &*it.name, Some(it.schema), it.owner, &it.grants)
        } else if let Some(it) = self.routines.get(&oid) {
            (Function, it.word(), &*it.name, Some(it.schema), it.owner, &it.grants)
        } else if let Some(it) = self.schema_objects.get(&oid) {
            let (kind, word) = (SecurableKind::SchemaObject, it.class().words());
            (kind, word, &*it.name, Some(it.schema), it.owner, &NO_GRANTS)
        } else if let Some(it) = self.publications.get(&oid) {
            (Publication, "publication", &*it.name, None, it.owner, &NO_GRANTS)
        } else {
            let grants = self.database_access.get(&oid).map_or(&NO_GRANTS, |it| &it.grants);
            (Database, "database", self.database_name(oid)?, None, self.database_owner(oid), grants)
        };
        Some(Securable { oid, kind, word, name, schema, owner, grants })
    }

    pub fn securables(&self) -> impl Iterator<Item = Securable<'_>> {
        let stored = self.schemas.keys().chain(self.tables.keys()).chain(self.sequences.keys());
        let oids = stored
            .chain(self.types.keys())
            .chain(self.routines.keys())
            .chain(self.publications.keys())
            .chain(self.schema_objects.keys())
            .copied()
            .chain(self.plain_views().map(|it| it.oid));
        oids.chain(self.all_databases().map(|it| it.0)).filter_map(|oid| self.securable(oid))
    }

    /// Returns the objects whose owner, privileges or policies may differ in `before`.
    pub fn changed_securables(&self, before: &Catalog) -> BTreeSet<Oid> {
        let mut changed: BTreeSet<Oid> =
            before.tables.changes(&self.tables).map(|it| *it.0).collect();
        changed.extend(before.views.changes(&self.views).map(|it| *it.0));
        changed.extend(before.sequences.changes(&self.sequences).map(|it| *it.0));
        changed.extend(before.schemas.changes(&self.schemas).map(|it| *it.0));
        changed.extend(before.types.changes(&self.types).map(|it| *it.0));
        changed.extend(before.routines.changes(&self.routines).map(|it| *it.0));
        changed.extend(before.database_access.changes(&self.database_access).map(|it| *it.0));
        changed
    }

    /// Returns true if an object other than a database differs from `before` only in its
    /// privileges.
    pub fn changes_only_grants(&self, before: &Catalog, oid: Oid) -> bool {
        let Some((old, new)) = before.securable(oid).zip(self.securable(oid)) else { return false };
        let none = Grants::default;
        // A partition gets a new version with its ancestors.
        let mut parents = self.tables.get(&oid).into_iter().flat_map(|it| &it.lineage.parents);
        (old.grants != new.grants || parents.any(|it| self.changes_only_grants(before, *it)))
            && old.kind != SecurableKind::Database
            && is_equal([&before.tables, &self.tables], oid, |it| {
                it.grants = none();
                Arc::make_mut(&mut it.descriptor).version = 0;
            })
            && is_equal([&before.views, &self.views], oid, |it| it.grants = none())
            && is_equal([&before.sequences, &self.sequences], oid, |it| it.grants = none())
            && is_equal([&before.schemas, &self.schemas], oid, |it| it.grants = none())
            && is_equal([&before.types, &self.types], oid, |it| it.grants = none())
            && is_equal([&before.routines, &self.routines], oid, |it| it.grants = none())
    }

    /// Returns true if a table differs from `before` only in which constraints are valid.
    #[doc(hidden)]
    pub fn changes_only_validity(&self, before: &Catalog, oid: Oid) -> bool {
        let versions = before.tables.get(&oid).zip(self.tables.get(&oid));
        versions.is_some_and(|(old, new)| old.not_valid != new.not_valid)
            && is_equal([&before.tables, &self.tables], oid, |it| {
                it.not_valid.clear();
                Arc::make_mut(&mut it.descriptor).version = 0;
            })
    }

    /// Replaces the privileges of an object.
    pub fn set_grants(&mut self, oid: Oid, grants: Grants) {
        if let Some(it) = self.tables.get_mut(&oid) {
            Arc::make_mut(it).grants = grants;
        } else if let Some(it) = self.views.get_mut(&oid) {
            Arc::make_mut(it).grants = grants;
        } else if let Some(it) = self.sequences.get_mut(&oid) {
            Arc::make_mut(it).grants = grants;
        } else if let Some(it) = self.schemas.get_mut(&oid) {
            Arc::make_mut(it).grants = grants;
        } else if let Some(it) = self.types.get_mut(&oid) {
            Arc::make_mut(it).grants = grants;
        } else if let Some(it) = self.routines.get_mut(&oid) {
            Arc::make_mut(it).grants = grants;
        } else if self.database_name(oid).is_some() {
            self.edit_database(oid, |it| it.grants = grants);
        }
    }

    /// Gives an object to another role, with the privileges of the previous owner. The first
    /// database keeps its owner.
    pub fn set_owner(&mut self, oid: Oid, owner: Oid) {
        let Some(object) = self.securable(oid).filter(|it| it.owner != owner) else { return };
        let (mut grants, previous) = (object.grants.clone(), object.owner);
        grants.lists_mut().for_each(|acl| acl.change_owner(previous, owner));
        if !grants.is_default() {
            self.set_grants(oid, grants);
        }
        if let Some(it) = self.tables.get_mut(&oid) {
            let table = Arc::make_mut(it);
            table.owner = owner;
            // Shards then reject a gateway that still trusts the previous owner.
            Arc::make_mut(&mut table.descriptor).version += 1;
        }
        if let Some(it) = self.views.get_mut(&oid) {
            Arc::make_mut(it).owner = owner;
        } else if let Some(it) = self.sequences.get_mut(&oid) {
            Arc::make_mut(it).owner = owner;
        } else if let Some(it) = self.schemas.get_mut(&oid) {
            Arc::make_mut(it).owner = owner;
        } else if let Some(it) = self.types.get_mut(&oid) {
            Arc::make_mut(it).owner = owner;
        } else if let Some(it) = self.routines.get_mut(&oid) {
            Arc::make_mut(it).owner = owner;
        } else if let Some(it) = self.schema_objects.get_mut(&oid) {
            Arc::make_mut(it).owner = owner;
        } else if let Some(it) = self.publications.get_mut(&oid) {
            Arc::make_mut(it).owner = owner;
        } else if let Some(it) = self.databases.get_mut(&oid) {
            Arc::make_mut(it).owner = owner;
        }
    }

    pub fn database_owner(&self, database: Oid) -> Oid {
        self.databases.get(&database).map_or(SUPERUSER, |it| it.owner)
    }

    /// Changes the owner of a database. As in PostgreSQL, its schema `public` follows.
    pub fn set_database_owner(&mut self, database: Oid, owner: Oid) {
        let previous = self.database_owner(database);
        let public = self
            .schemas
            .values()
            .find(|it| (it.database, &*it.name, it.owner) == (database, "public", previous));
        public
            .map(|it| it.oid)
            .into_iter()
            .chain([database])
            .for_each(|oid| self.set_owner(oid, owner));
    }

    pub fn default_privileges(&self, database: Oid) -> &[DefaultPrivileges] {
        self.database_access.get(&database).map_or(&[], |it| &it.defaults)
    }

    /// Replaces the default privileges of the current database.
    pub fn set_default_privileges(&mut self, defaults: Vec<DefaultPrivileges>) {
        self.edit_database(self.current_database(), |it| it.defaults = defaults);
    }

    /// Changes the privileges or options of a database.
    pub fn edit_database(&mut self, database: Oid, edit: impl FnOnce(&mut DatabaseAccess)) {
        let mut access = self.database_access.get(&database).cloned().unwrap_or_default();
        edit(Arc::make_mut(&mut access));
        self.database_access.insert(database, access);
    }

    /// Returns the roles that must exist as long as an object does.
    pub fn roles_of(&self, object: &Securable<'_>) -> BTreeSet<Oid> {
        let mut roles: BTreeSet<Oid> = object.listed_roles().chain([object.owner]).collect();
        let policies =
            self.tables.get(&object.oid).into_iter().flat_map(|it| &it.row_security.policies);
        roles.extend(policies.flat_map(|policy| &policy.roles));
        for defaults in self.default_privileges(object.oid) {
            roles.extend(defaults.acl.roles().chain([defaults.role]));
        }
        roles.remove(&EVERYBODY);
        roles
    }
}

/// Compares the stored forms of an object in two versions, without the fields that `clear` resets.
fn is_equal<T: Clone + Serialize>(
    versions: [&Objects<T>; 2],
    oid: Oid,
    clear: impl Fn(&mut T),
) -> bool {
    let stored = versions.map(|objects| {
        let mut object = objects.get(&oid).map(|it| T::clone(it));
        object.iter_mut().for_each(&clear);
        encode(&object)
    });
    matches!(stored, [Ok(old), Ok(new)] if old == new)
}
