//! Plans CREATE, ALTER and DROP ROLE, and GRANT and REVOKE of roles.

use std::sync::Arc;

use cortex_query_planner::{
    PlanError, PlanErrorKind,
    catalog::{
        Role,
        edit::SUPERUSER,
        security::{Membership, RoleAttributes, denied, predefined},
    },
};
use cortex_shard_api::{Datum, Oid, SqlType, value::text};
use cortex_sql_parser::ddl::{Drop, RoleOptions, access::MembershipChange};

use super::invalid_grant;
use crate::{Ddl, DdlNotice};

const KEYWORDS: [&str; 3] = ["current_user", "current_role", "session_user"];

fn reserved(name: &str) -> PlanError {
    PlanError::new(PlanErrorKind::ReservedName, format!("role name \"{name}\" is reserved"))
}

/// Returns true for a password that is a hash in PostgreSQL's older format.
fn is_md5(password: &str) -> bool {
    password.strip_prefix("md5").is_some_and(|it| {
        it.len() == 32 && it.bytes().all(|it| matches!(it, b'0'..=b'9' | b'a'..=b'f'))
    })
}

impl Ddl<'_> {
    pub(crate) fn create_role(
        &mut self,
        name: &str,
        options: &RoleOptions,
    ) -> Result<(), PlanError> {
        let authority = self.authority();
        let restricted = [
            (options.superuser, "superusers"),
            (options.replication, "replication users"),
            (options.bypass_rls, "bypassrls users"),
        ];
        if let Some((_, kind)) =
            restricted.iter().find(|it| it.0 == Some(true) && !authority.is_superuser)
        {
            return Err(denied(format!("must be superuser to create {kind}")));
        }
        if !authority.has_attribute(|it| it.create_role) {
            return Err(denied("permission denied to create role"));
        }
        let superuser = options.superuser.is_none()
            && authority.is_superuser
            && (self.env.creates_superusers || !self.is_enforced());
        self.check_role_name(name)?;
        if superuser {
            self.notices.push(DdlNotice {
                code: "00000",
                message: format!(
                    "role \"{name}\" is a superuser, because cortex.create_superusers is on"
                ),
                detail: None,
                hint: Some(
                    "Add NOSUPERUSER, or run ALTER SYSTEM SET cortex.create_superusers = off."
                        .to_owned(),
                ),
            });
        }
        if options.sysid.is_some() {
            self.notice("00000", "SYSID can no longer be specified");
        }
        let oid = self.catalog.ids.oid()?;
        // A role that is a superuser by default must lose all attributes with NOSUPERUSER.
        let attributes = (!superuser && self.is_enforced()).then_some(RoleAttributes::new(false));
        self.put_role(
            Role { oid, name: name.to_owned(), superuser, attributes, ..Role::default() },
            options,
        )?;
        for role in self.roles(&options.in_roles)? {
            self.require_admin(role)?;
            self.add_member(role, oid, self.env.current_role, false)?;
        }
        for (names, is_admin) in [(&options.admins, true), (&options.members, false)] {
            for member in self.roles(names)? {
                self.add_member(oid, member, self.env.current_role, is_admin)?;
            }
        }
        Ok(())
    }

    fn check_role_name(&self, name: &str) -> Result<(), PlanError> {
        if name == "public" || name == "none" || name.starts_with("pg_") || KEYWORDS.contains(&name)
        {
            return Err(reserved(name));
        }
        match self.catalog.role_by_name(name) {
            Some(_) => Err(PlanError::new(
                PlanErrorKind::DuplicateObject,
                format!("role \"{name}\" already exists"),
            )),
            None => Ok(()),
        }
    }

    /// Returns a copy of a stored role. Fails with 42939 for a predefined role.
    fn stored_role(&self, oid: Oid) -> Result<Role, PlanError> {
        self.catalog
            .roles
            .get(&oid)
            .map(|it| Role::clone(it))
            .ok_or_else(|| reserved(&self.catalog.role_name(oid)))
    }

    pub(crate) fn alter_role(
        &mut self,
        name: &str,
        options: &RoleOptions,
    ) -> Result<(), PlanError> {
        let oid = match self.role(name) {
            Ok(oid) => oid,
            Err(error) if options.if_exists => {
                self.notice("00000", format!("{}, skipping", error.message));
                return Ok(());
            }
            Err(error) => return Err(error),
        };
        let role = self.stored_role(oid)?;
        let restricted = [
            (
                role.superuser || options.superuser.is_some(),
                "alter superuser roles or change superuser attribute",
            ),
            (
                role.attributes().replication || options.replication.is_some(),
                "alter replication roles or change replication attribute",
            ),
            (options.bypass_rls.is_some(), "change bypassrls attribute"),
        ];
        if let Some((_, action)) =
            restricted.iter().find(|it| it.0 && !self.authority().is_superuser)
        {
            return Err(denied(format!("must be superuser to {action}")));
        }
        let others = RoleOptions { password: None, if_exists: false, ..options.clone() };
        self.require_role_change(
            oid,
            options.password.is_some() && others == RoleOptions::default(),
        )?;
        if oid == SUPERUSER && [options.login, options.superuser].contains(&Some(false)) {
            return Err(PlanError::unsupported(
                "role \"postgres\" must remain a superuser that can log in",
                "Give it a password, or restrict it with login rules.",
            ));
        }
        self.put_role(role, options)
    }

    /// Fails with 42501 unless the current role administers `role`, or is `role` and `allows_self`.
    pub(super) fn require_role_change(
        &self,
        role: Oid,
        allows_self: bool,
    ) -> Result<(), PlanError> {
        let authority = self.authority();
        if self.catalog.is_superuser(role) && !authority.is_superuser {
            return Err(denied("must be superuser to alter superusers"));
        }
        match allows_self && role == authority.role || authority.has_attribute(|it| it.create_role)
        {
            true => Ok(()),
            false => Err(denied("permission denied")),
        }
    }

    /// Stores a role with the options applied.
    fn put_role(&mut self, mut role: Role, options: &RoleOptions) -> Result<(), PlanError> {
        if let Some(option) = options.unsupported.first() {
            return Err(PlanError::unsupported(
                format!("role option {option} is not supported"),
                "Leave the option out.",
            ));
        }
        role.superuser = options.superuser.unwrap_or(role.superuser);
        role.can_login = options.login.unwrap_or(role.can_login);
        if let Some(password) = &options.password {
            role.password = password.as_deref().map(|it| self.verifier(it)).transpose()?.flatten();
        }
        let attributes =
            self.with_options(role.attributes.unwrap_or(RoleAttributes::new(false)), options)?;
        let limits = [options.inherit, options.create_role, options.create_db, options.superuser]
            .contains(&Some(false));
        if limits
            || attributes.connection_limit >= 0
            || attributes.valid_until.is_some_and(|it| it < i64::MAX)
        {
            self.require_enforcement("a restriction of a role")?;
        }
        let flags = [
            options.inherit,
            options.create_role,
            options.create_db,
            options.replication,
            options.bypass_rls,
        ];
        let is_given = flags.iter().any(Option::is_some)
            || options.connection_limit.is_some()
            || options.valid_until.is_some();
        if is_given && self.is_enforced() {
            let current = role.attributes.unwrap_or(RoleAttributes::new(role.oid == SUPERUSER));
            role.attributes = Some(self.with_options(current, options)?);
        }
        self.catalog.roles.insert(role.oid, Arc::new(role));
        Ok(())
    }

    fn with_options(
        &self,
        old: RoleAttributes,
        options: &RoleOptions,
    ) -> Result<RoleAttributes, PlanError> {
        let limit = options.connection_limit.unwrap_or(old.connection_limit.into());
        let connection_limit =
            i32::try_from(limit).ok().filter(|it| *it >= -1).ok_or_else(|| {
                PlanError::new(
                    PlanErrorKind::InvalidParameterValue,
                    format!("invalid connection limit: {limit}"),
                )
            })?;
        let time = options
            .valid_until
            .as_ref()
            .map(|it| text::parse(SqlType::Timestamptz, it, &self.env.eval.settings));
        Ok(RoleAttributes {
            inherit: options.inherit.unwrap_or(old.inherit),
            create_role: options.create_role.unwrap_or(old.create_role),
            create_db: options.create_db.unwrap_or(old.create_db),
            replication: options.replication.unwrap_or(old.replication),
            bypass_rls: options.bypass_rls.unwrap_or(old.bypass_rls),
            connection_limit,
            valid_until: match time.transpose()? {
                Some(Datum::Timestamptz(micros)) => Some(micros),
                _ => old.valid_until,
            },
        })
    }

    fn verifier(&mut self, password: &str) -> Result<Option<String>, PlanError> {
        if is_md5(password) {
            return Err(PlanError::unsupported(
                "MD5 password hashes are not supported",
                "Give the password itself, or its SCRAM-SHA-256 verifier.",
            ));
        }
        if password.is_empty() {
            self.notice("00000", "empty string is not a valid password, clearing password");
            return Ok(None);
        }
        Ok(Some((self.env.password_verifier)(password)))
    }

    pub(crate) fn rename_role(&mut self, name: &str, to: &str) -> Result<(), PlanError> {
        let role = self.stored_role(self.role(name)?)?;
        if [self.env.session_role, self.env.current_role, SUPERUSER].contains(&role.oid) {
            let which = if role.oid == self.env.current_role && role.oid != self.env.session_role {
                "current"
            } else {
                "session"
            };
            return Err(PlanError::new(
                PlanErrorKind::Unsupported,
                format!("{which} user cannot be renamed"),
            ));
        }
        self.check_role_name(to)?;
        self.require_role_change(role.oid, false)?;
        self.catalog.roles.insert(role.oid, Arc::new(Role { name: to.to_owned(), ..role }));
        Ok(())
    }

    pub(crate) fn drop_roles(&mut self, command: &Drop) -> Result<(), PlanError> {
        if !self.authority().has_attribute(|it| it.create_role) {
            return Err(denied("permission denied to drop role"));
        }
        for name in command.names.iter().map(|it| it.name.as_str()) {
            if name == "public" || KEYWORDS.contains(&name) {
                return Err(PlanError::new(
                    PlanErrorKind::InvalidParameterValue,
                    "cannot use special role specifier in DROP ROLE",
                ));
            }
            match self.role(name) {
                Ok(role) => self.drop_role(role, name)?,
                Err(error) if command.if_exists => {
                    self.notice("00000", format!("{}, skipping", error.message))
                }
                Err(error) => return Err(error),
            }
        }
        Ok(())
    }

    fn drop_role(&mut self, role: Oid, name: &str) -> Result<(), PlanError> {
        for (in_use, which) in
            [(self.env.current_role, "current"), (self.env.session_role, "session")]
        {
            if role == in_use {
                return Err(PlanError::new(
                    PlanErrorKind::ObjectInUse,
                    format!("{which} user cannot be dropped"),
                ));
            }
        }
        if self.catalog.is_superuser(role) && !self.authority().is_superuser {
            return Err(denied("must be superuser to drop superusers"));
        }
        if role == SUPERUSER || predefined::contains(role) {
            let message =
                format!("cannot drop role {name} because it is required by the database system");
            return Err(PlanError::new(PlanErrorKind::DependentObjects, message));
        }
        let dependents = self.dependents_of_role(role);
        if !dependents.is_empty() {
            let message =
                format!("role \"{name}\" cannot be dropped because some objects depend on it");
            return Err(PlanError::new(PlanErrorKind::DependentObjects, message)
                .with_detail(dependents.join("\n")));
        }
        self.catalog.roles.remove(&role);
        self.catalog.roles.change_each(|member| {
            if member.member_of.iter().any(|it| it.role == role) {
                Arc::make_mut(member).member_of.retain(|it| it.role != role);
            }
        });
        self.catalog.session_defaults.remove(&role);
        for database in self.catalog.database_access.clone().keys() {
            self.catalog.set_role_settings(*database, role, Vec::new());
        }
        self.catalog.remove_comments(role);
        Ok(())
    }

    pub(super) fn change_memberships(
        &mut self,
        change: &MembershipChange,
    ) -> Result<(), PlanError> {
        let members = self.roles(&change.members)?;
        // REVOKE removes a membership whoever granted it.
        let grantor = change.granted_by.as_ref().filter(|_| !change.is_revoke);
        let grantor = grantor.map_or(Ok(self.env.current_role), |it| self.role(it))?;
        for role in self.roles(&change.roles)? {
            self.require_admin(role)?;
            if grantor != self.env.current_role && !self.authority().is_superuser {
                return Err(denied("must be superuser to set grantor"));
            }
            for member in &members {
                match change.is_revoke {
                    true => self.remove_member(role, *member, change.has_option)?,
                    false => self.add_member(role, *member, grantor, change.has_option)?,
                }
            }
        }
        Ok(())
    }

    fn require_admin(&self, role: Oid) -> Result<(), PlanError> {
        match self.require_role_change(role, false) {
            Err(error) if self.catalog.is_superuser(role) => Err(error),
            Err(_) if !self.catalog.is_admin(self.env.current_role, role) => Err(denied(format!(
                "must have admin option on role \"{}\"",
                self.catalog.role_name(role)
            ))),
            _ => Ok(()),
        }
    }

    fn add_member(
        &mut self,
        role: Oid,
        member: Oid,
        grantor: Oid,
        is_admin: bool,
    ) -> Result<(), PlanError> {
        self.require_enforcement("a role membership")?;
        let (role_name, member_name) =
            (self.catalog.role_name(role), self.catalog.role_name(member));
        if role == predefined::DATABASE_OWNER {
            return Err(invalid_grant(format!(
                "role \"{role_name}\" cannot have explicit members"
            )));
        }
        if self.catalog.memberships(role, false).contains(&member) {
            return Err(invalid_grant(format!(
                "role \"{role_name}\" is a member of role \"{member_name}\""
            )));
        }
        let mut member = self.stored_role(member)?;
        if member.member_of.iter().any(|it| it.role == role && (it.is_admin || !is_admin)) {
            self.notice(
                "00000",
                format!("role \"{member_name}\" is already a member of role \"{role_name}\""),
            );
            return Ok(());
        }
        member.member_of.retain(|it| it.role != role);
        member.member_of.push(Membership { role, grantor, is_admin });
        self.catalog.roles.insert(member.oid, Arc::new(member));
        Ok(())
    }

    fn remove_member(
        &mut self,
        role: Oid,
        member: Oid,
        only_option: bool,
    ) -> Result<(), PlanError> {
        let mut member = self.stored_role(member)?;
        let Some(position) = member.member_of.iter().position(|it| it.role == role) else {
            self.notice(
                "01000",
                format!(
                    "role \"{}\" is not a member of role \"{}\"",
                    member.name,
                    self.catalog.role_name(role)
                ),
            );
            return Ok(());
        };
        match only_option {
            true => member.member_of[position].is_admin = false,
            false => _ = member.member_of.remove(position),
        }
        self.catalog.roles.insert(member.oid, Arc::new(member));
        Ok(())
    }
}
