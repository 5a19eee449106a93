//! The attributes and memberships of roles, and the predefined roles.

use std::{collections::BTreeSet, sync::Arc};

use cortex_shard_api::Oid;
use serde::{Deserialize, Serialize};

use crate::{Catalog, Role};

/// The attributes of a role other than SUPERUSER, LOGIN and its password.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RoleAttributes {
    pub inherit: bool,
    pub create_role: bool,
    pub create_db: bool,
    pub replication: bool,
    pub bypass_rls: bool,
    /// Maximum sessions on one gateway, or -1.
    pub connection_limit: i32,
    /// Expiry of the password, in microseconds since 1970-01-01 UTC.
    pub valid_until: Option<i64>,
}

impl RoleAttributes {
    /// Returns the defaults of CREATE ROLE, or with `has_all` the attributes of the initial role.
    pub const fn new(has_all: bool) -> RoleAttributes {
        RoleAttributes {
            inherit: true,
            create_role: has_all,
            create_db: has_all,
            replication: has_all,
            bypass_rls: has_all,
            connection_limit: -1,
            valid_until: None,
        }
    }
}

/// The membership of a role in another role.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Membership {
    pub role: Oid,
    pub grantor: Oid,
    /// WITH ADMIN OPTION
    pub is_admin: bool,
}

/// The roles that every cluster has, with PostgreSQL's OIDs. They are not stored.
pub mod predefined {
    use std::sync::{Arc, LazyLock};

    use cortex_shard_api::Oid;

    use super::Membership;
    use crate::{Role, edit::SUPERUSER};

    pub const MONITOR: Oid = Oid(3373);
    pub const READ_ALL_SETTINGS: Oid = Oid(3374);
    pub const READ_ALL_STATS: Oid = Oid(3375);
    pub const STAT_SCAN_TABLES: Oid = Oid(3377);
    pub const SIGNAL_BACKEND: Oid = Oid(4200);
    pub const CHECKPOINT: Oid = Oid(4544);
    /// Its only member is the owner of the current database.
    pub const DATABASE_OWNER: Oid = Oid(6171);
    pub const READ_ALL_DATA: Oid = Oid(6181);
    pub const WRITE_ALL_DATA: Oid = Oid(6182);

    const NAMES: [(Oid, &str); 12] = [
        (MONITOR, "pg_monitor"),
        (READ_ALL_SETTINGS, "pg_read_all_settings"),
        (READ_ALL_STATS, "pg_read_all_stats"),
        (STAT_SCAN_TABLES, "pg_stat_scan_tables"),
        (SIGNAL_BACKEND, "pg_signal_backend"),
        (CHECKPOINT, "pg_checkpoint"),
        (Oid(4569), "pg_read_server_files"),
        (Oid(4570), "pg_write_server_files"),
        (Oid(4571), "pg_execute_server_program"),
        (DATABASE_OWNER, "pg_database_owner"),
        (READ_ALL_DATA, "pg_read_all_data"),
        (WRITE_ALL_DATA, "pg_write_all_data"),
    ];

    pub(super) static ROLES: LazyLock<[Arc<Role>; 12]> = LazyLock::new(|| {
        NAMES.map(|(oid, name)| {
            let parents = [READ_ALL_SETTINGS, READ_ALL_STATS, STAT_SCAN_TABLES];
            let parents = parents.into_iter().filter(|_| oid == MONITOR);
            let member_of =
                parents.map(|role| Membership { role, grantor: SUPERUSER, is_admin: false });
            Arc::new(Role {
                oid,
                name: name.to_owned(),
                member_of: member_of.collect(),
                ..Role::default()
            })
        })
    });

    pub fn contains(role: Oid) -> bool {
        NAMES.iter().any(|it| it.0 == role)
    }
}

impl Role {
    /// Returns the attributes. A role without stored ones has them all while it is a superuser.
    pub fn attributes(&self) -> RoleAttributes {
        self.attributes.unwrap_or(RoleAttributes::new(self.superuser))
    }
}

impl Catalog {
    /// Returns a stored or predefined role.
    pub fn role(&self, oid: Oid) -> Option<&Arc<Role>> {
        self.roles.get(&oid).or_else(|| predefined::ROLES.iter().find(|role| role.oid == oid))
    }

    /// Returns the stored roles, then the predefined roles.
    pub fn all_roles(&self) -> impl Iterator<Item = &Arc<Role>> {
        self.roles.values().chain(predefined::ROLES.iter())
    }

    /// Returns the name of a role, or its OID if it does not exist.
    pub fn role_name(&self, oid: Oid) -> String {
        self.role(oid).map_or_else(|| oid.to_string(), |role| role.name.clone())
    }

    pub fn is_superuser(&self, role: Oid) -> bool {
        self.authoritative().roles.get(&role).is_some_and(|role| role.superuser)
    }

    /// Returns a role and the roles of which it is a direct or indirect member. With
    /// `only_inherited`, the memberships of NOINHERIT roles are left out.
    pub fn memberships(&self, member: Oid, only_inherited: bool) -> BTreeSet<Oid> {
        let catalog = self.authoritative();
        let database_owner = catalog.database_owner(self.current_database());
        let (mut found, mut pending) = (BTreeSet::new(), vec![member]);
        while let Some(oid) = pending.pop() {
            let Some(role) = catalog.role(oid).filter(|_| found.insert(oid)) else { continue };
            if role.attributes().inherit || !only_inherited {
                pending.extend(role.member_of.iter().map(|it| it.role));
                pending.extend((oid == database_owner).then_some(predefined::DATABASE_OWNER));
            }
        }
        found
    }

    /// Returns true if `member` may SET ROLE to `role`.
    pub fn is_member(&self, member: Oid, role: Oid) -> bool {
        self.is_superuser(member) || self.memberships(member, false).contains(&role)
    }

    /// Returns true if `member` has the admin option on `role`.
    pub fn is_admin(&self, member: Oid, role: Oid) -> bool {
        let holders = self
            .memberships(member, false)
            .into_iter()
            .filter_map(|it| self.authoritative().role(it));
        let mut memberships = holders.flat_map(|holder| &holder.member_of);
        self.is_superuser(member) || memberships.any(|it| it.role == role && it.is_admin)
    }
}
