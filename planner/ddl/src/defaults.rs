//! Plans changes to what new sessions get: their default settings, and the limits of a database.

use std::sync::Arc;

use cortex_query_planner::{
    PlanError, PlanErrorKind,
    catalog::{
        SessionDefaults,
        edit::{CLUSTER, EVERYBODY},
        security::DatabaseAccess,
    },
};
use cortex_sql_parser::ddl::{AlterDefaults, DefaultsChange, DefaultsOf};

use super::Ddl;

impl Ddl<'_> {
    pub(crate) fn alter_connections(
        &mut self,
        name: &str,
        options: &[(String, String)],
    ) -> Result<(), PlanError> {
        let database = self.catalog.database_by_name(name).ok_or_else(|| {
            PlanError::new(
                PlanErrorKind::State("3D000"),
                format!("database \"{name}\" does not exist"),
            )
        })?;
        self.authority().require_owner(database)?;
        self.catalog.set_connection_options(database, options)?;
        if database == self.catalog.current_database()
            && self.catalog.connection_options(database).1
        {
            return Err(PlanError::new(
                PlanErrorKind::State("22023"),
                "cannot disallow connections for current database",
            )
            .with_hint("Connect to another database."));
        }
        Ok(())
    }

    pub(crate) fn alter_defaults(&mut self, command: &AlterDefaults) -> Result<(), PlanError> {
        let name = command.database.as_deref();
        let database = match name.map(|name| (name, self.catalog.database_by_name(name))) {
            None => self.catalog.current_database(),
            Some((_, Some(database))) => database,
            Some((name, None)) => {
                let message = format!("database \"{name}\" does not exist");
                return Err(PlanError::new(PlanErrorKind::UndefinedObject, message));
            }
        };
        let of = match &command.of {
            DefaultsOf::Role(name) => self.role(name)?,
            DefaultsOf::EveryRole if name.is_none() => EVERYBODY,
            DefaultsOf::EveryRole | DefaultsOf::Database => database,
            DefaultsOf::System => CLUSTER,
        };
        let is_role = matches!(command.of, DefaultsOf::Role(_));
        let is_local = is_role && name.is_some() && DatabaseAccess::stores_options();
        if is_role && name.is_some() && !is_local {
            self.notice(
                "00000",
                "the setting applies to all databases, because the cluster is being upgraded",
            );
        }
        let before = match is_local {
            true => self.catalog.role_settings(database, of),
            false => self.catalog.session_defaults.get(&of).map(|it| &**it),
        };
        let mut values = before.map(|it| it.values.clone()).unwrap_or_default();
        match &command.change {
            DefaultsChange::Set { name, values: new } => {
                let value = new.iter().flatten().cloned().collect::<Vec<_>>().join(", ");
                match values.iter_mut().find(|(other, _)| other == name) {
                    Some((_, old)) => *old = value,
                    None => values.push((name.clone(), value)),
                }
            }
            DefaultsChange::Reset(name) => values.retain(|(other, _)| other != name),
            DefaultsChange::ResetAll => values.clear(),
        }
        if is_local {
            self.catalog.set_role_settings(database, of, values);
        } else if values.is_empty() {
            self.catalog.session_defaults.remove(&of);
        } else {
            let defaults = Arc::new(SessionDefaults { of, values });
            self.catalog.session_defaults.insert(of, defaults);
        }
        Ok(())
    }
}
