//! The settings `role` and `session_authorization`, and the settings that only superusers may change.
//!
//! The OIDs of the roles are stored among the other values, so that SET LOCAL and rollbacks apply
//! to them, and a renamed role keeps its sessions.

use cortex_errors::{PgError, SqlState};
use cortex_planner::{
    bind::security::Principal,
    catalog::{Catalog, Role, SessionDefaults, edit::CLUSTER},
};
use cortex_shard_api::Oid;

use super::Settings;

// SET cannot name these keys, because they have a space and no dot.
const LOGIN_OID: &str = "login oid";
const SESSION_OID: &str = "session oid";
const CURRENT_OID: &str = "current oid";
/// Has a value while a SECURITY DEFINER function runs.
const DEFINER: &str = "in definer";

/// The values that RESET ALL keeps.
pub(super) const KEPT_BY_RESET: [&str; 6] =
    [DEFINER, "role", "session_authorization", "is_superuser", SESSION_OID, CURRENT_OID];

/// The settings that affect other sessions, the logs or the integrity of data.
const FOR_SUPERUSERS: [&str; 12] = [
    "cortex.column_memory",
    "cortex.create_superusers",
    "cortex.undrop_retention",
    "lc_messages",
    "log_connections",
    "log_disconnections",
    "log_min_duration_statement",
    "log_min_error_statement",
    "max_slot_wal_keep_size",
    "session_replication_role",
    "synchronous_standby_names",
    "track_activities",
];

pub(super) fn is_for_superusers(name: &str) -> bool {
    FOR_SUPERUSERS.iter().any(|it| it.eq_ignore_ascii_case(name))
}

fn denied(message: String) -> PgError {
    PgError::new(SqlState::INSUFFICIENT_PRIVILEGE, message)
}

impl Settings {
    /// Creates the settings of a role that has logged in.
    pub(crate) fn for_login(
        catalog: &Catalog,
        role: &Role,
        options: &[(String, String)],
        retains_tables: bool,
    ) -> Result<Settings, PgError> {
        let is_role = |name: &str| name.eq_ignore_ascii_case("role");
        let upgraded = (!catalog.restricts_new_roles).then(|| SessionDefaults {
            of: CLUSTER,
            values: vec![("cortex.create_superusers".to_owned(), "on".to_owned())],
        });
        let retention = retains_tables.then(|| SessionDefaults {
            of: CLUSTER,
            values: vec![("cortex.undrop_retention".to_owned(), "1d".to_owned())],
        });
        let mut defaults: Vec<SessionDefaults> = upgraded
            .into_iter()
            .chain(retention)
            .chain(catalog.defaults_of(role.oid).cloned())
            .collect();
        let default_role =
            defaults.iter_mut().flat_map(|it| it.values.extract_if(.., |it| is_role(&it.0))).last();
        let (given_roles, options): (Vec<_>, Vec<_>) =
            options.iter().cloned().partition(|it| is_role(&it.0));
        let mut settings = Settings::over(&role.name, defaults.iter(), &options)?;
        settings.tell(LOGIN_OID, role.oid.to_string());
        settings.set_roles(catalog, role.oid, None, false);
        options.iter().try_for_each(|(name, _)| settings.check_privilege(catalog, name))?;
        if let Some((name, value)) = default_role
            && let Err(error) = settings.set_in(catalog, &name, Some(&value), false)
        {
            tracing::warn!(name, value, %error, "ignoring an invalid stored setting");
        }
        given_roles
            .iter()
            .try_for_each(|(name, value)| settings.set_in(catalog, name, Some(value), false))?;
        settings.initial = settings.values.clone();
        Ok(settings)
    }

    fn oid(&self, key: &str) -> Oid {
        self.values.get(key).and_then(|it| it.parse().ok()).map_or(Oid::INVALID, Oid)
    }

    pub(super) fn read_principal(&self) -> Principal {
        Principal {
            role: self.oid(CURRENT_OID),
            row_security: self.is_on("row_security"),
            is_replica: self.get("session_replication_role").as_deref() == Some("replica"),
        }
    }

    pub(crate) fn principal(&self) -> Principal {
        self.cached.principal
    }

    pub(crate) fn current_role(&self) -> Oid {
        self.cached.principal.role
    }

    pub(crate) fn session_role(&self) -> Oid {
        self.oid(SESSION_OID)
    }

    /// Returns the name that the current role had when it was set.
    pub(crate) fn current_user(&self) -> String {
        self.get("role")
            .filter(|it| it != "none")
            .or_else(|| self.get("session_authorization"))
            .unwrap_or_default()
    }

    /// Fails with 42501 if the current role may not change the setting.
    pub(crate) fn check_privilege(&self, catalog: &Catalog, name: &str) -> Result<(), PgError> {
        match is_for_superusers(name) && !catalog.is_superuser(self.current_role()) {
            true => Err(denied(format!(
                "permission denied to set parameter \"{}\"",
                name.to_ascii_lowercase()
            ))),
            false => Ok(()),
        }
    }

    /// Like `set`, for a request of the client: checks privileges, and can change roles.
    pub(crate) fn set_in(
        &mut self,
        catalog: &Catalog,
        name: &str,
        value: Option<&str>,
        local: bool,
    ) -> Result<(), PgError> {
        let catalog = catalog.authoritative();
        let find = |name: &str| {
            catalog.role_by_name(name).map(|it| it.oid).ok_or_else(|| {
                PgError::new(
                    SqlState::INVALID_PARAMETER_VALUE,
                    format!("role \"{name}\" does not exist"),
                )
            })
        };
        let (login, session) = (self.oid(LOGIN_OID), self.session_role());
        if self.values.contains_key(DEFINER)
            && ["role", "session_authorization"].iter().any(|it| it.eq_ignore_ascii_case(name))
        {
            return Err(denied(format!(
                "cannot set parameter \"{name}\" within security-definer function"
            )));
        }
        if name.eq_ignore_ascii_case("session_authorization") {
            let role = value.map_or(Ok(login), find)?;
            if role != login && !catalog.is_superuser(login) {
                return Err(denied(format!(
                    "permission denied to set session authorization \"{}\"",
                    catalog.role_name(role)
                )));
            }
            self.set_roles(catalog, role, None, local);
        } else if name.eq_ignore_ascii_case("role") {
            let initial = self.initial.get("role").filter(|_| session == login).map(String::as_str);
            let role = value.or(initial).filter(|it| *it != "none").map(find).transpose()?;
            if let Some(role) = role.filter(|role| !catalog.is_member(session, *role)) {
                return Err(denied(format!(
                    "permission denied to set role \"{}\"",
                    catalog.role_name(role)
                )));
            }
            self.set_roles(catalog, session, role, local);
        } else {
            self.check_privilege(catalog, name)?;
            self.check_search_configuration(catalog, name, value)?;
            self.set(name, value, local)?;
        }
        Ok(())
    }

    /// The SET clause of a routine can name a configuration that does not exist at the call.
    fn check_search_configuration(
        &self,
        catalog: &Catalog,
        name: &str,
        value: Option<&str>,
    ) -> Result<(), PgError> {
        use cortex_shard_api::{SqlType::Regconfig, value::text_search::config_named};
        let is_missing = |value: &&str| {
            name.eq_ignore_ascii_case("default_text_search_config")
                && config_named(value).is_none()
                && catalog.schema_object_of_text(Regconfig, self.search_path(), value).is_none()
        };
        value.filter(is_missing).map_or(Ok(()), |value| {
            let message = format!("invalid value for parameter \"{name}\": \"{value}\"");
            Err(PgError::new(cortex_errors::SqlState("22023"), message)
                .with_hint("Choose one from pg_ts_config."))
        })
    }

    /// Acts as a role until the transaction ends, with no way back to the role that logged in.
    pub(crate) fn confine_to(&mut self, catalog: &Catalog, role: Oid) {
        self.assign(LOGIN_OID, Some(role.to_string()), true);
        self.set_roles(catalog, role, None, true);
    }

    /// Changes the session user and the current role, without a check.
    fn set_roles(&mut self, catalog: &Catalog, session: Oid, role: Option<Oid>, local: bool) {
        let current = role.unwrap_or(session);
        if session != self.session_role() {
            self.assign("session_authorization", Some(catalog.role_name(session)), local);
            self.assign(SESSION_OID, Some(session.to_string()), local);
        }
        self.assign("role", role.map(|it| catalog.role_name(it)), local);
        self.assign(CURRENT_OID, Some(current.to_string()), local);
        self.assign(
            "is_superuser",
            (!catalog.is_superuser(current)).then(|| "off".to_owned()),
            local,
        );
    }
}

/// The values that a routine has replaced, each with its value before SET LOCAL.
#[derive(Debug)]
pub(crate) struct OuterSettings(Vec<(String, Option<String>, Option<Option<String>>)>);

impl Settings {
    /// Applies the SET clauses of a routine, and its owner if it is SECURITY DEFINER.
    pub(crate) fn enter_routine(
        &mut self,
        catalog: &Catalog,
        owner: Option<Oid>,
        settings: &[(String, String)],
    ) -> Result<OuterSettings, PgError> {
        let changes_role = owner.is_some()
            || settings
                .iter()
                .any(|it| KEPT_BY_RESET.contains(&it.0.to_ascii_lowercase().as_str()));
        let roles = KEPT_BY_RESET.into_iter().filter(|_| changes_role).map(str::to_owned);
        let names = roles.chain(settings.iter().map(|it| it.0.to_ascii_lowercase()));
        let outer = OuterSettings(
            names
                .map(|name| {
                    let before =
                        (self.values.get(&name).cloned(), self.before_local.get(&name).cloned());
                    (name, before.0, before.1)
                })
                .collect(),
        );
        if let Some(owner) = owner {
            self.set_roles(catalog, self.session_role(), Some(owner), true);
            self.assign(DEFINER, Some(String::new()), true);
        }
        match settings
            .iter()
            .try_for_each(|(name, value)| self.set_in(catalog, name, Some(value), true))
        {
            Ok(()) => Ok(outer),
            Err(error) => {
                self.leave_routine(outer);
                Err(error)
            }
        }
    }

    pub(crate) fn leave_routine(&mut self, outer: OuterSettings) {
        for (name, value, before_local) in outer.0 {
            // As in PostgreSQL, a SET without LOCAL outlasts the routine.
            if self.before_local.remove(&name).is_some() {
                self.store(&name, value);
                self.before_local.extend(before_local.map(|it| (name, it)));
            }
        }
    }
}
