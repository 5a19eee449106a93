//! Prints the statements for databases, roles and session defaults.

use super::Printer;
use crate::ddl::{AlterDefaults, DatabaseCommand, DefaultsChange, DefaultsOf, RoleOptions};

impl Printer {
    pub(super) fn database(&mut self, command: &DatabaseCommand) -> &mut Self {
        match command {
            DatabaseCommand::Create { name, owner, options } => {
                self.text("CREATE DATABASE ").label(name);
                self.optional(" OWNER ", owner, |it, owner| it.string(owner));
                self.database_options(options)
            }
            DatabaseCommand::Options { name, options } => {
                self.text("ALTER DATABASE ").label(name).database_options(options)
            }
            DatabaseCommand::Drop { name, if_exists, force } => {
                self.text("DROP DATABASE ").if_exists(*if_exists).label(name);
                self.text_if(*force, " WITH (FORCE)")
            }
            DatabaseCommand::Rename { name, to } => {
                self.text("ALTER DATABASE ").label(name).text(" RENAME TO ").label(to)
            }
            DatabaseCommand::Owner { name, owner } => {
                self.text("ALTER DATABASE ").label(name).text(" OWNER TO ").role(owner)
            }
        }
    }

    fn database_options(&mut self, options: &[(String, String)]) -> &mut Self {
        self.separated(options, "", |it, (option, value)| {
            match option.as_str() {
                "connection" => it.text(" CONNECTION LIMIT"),
                "allow_connections" => it.text(" ALLOW_CONNECTIONS"),
                "is_template" => it.text(" IS_TEMPLATE"),
                option => it.text(" ").label(option),
            };
            it.text(" = ").string(value)
        })
    }

    /// Appends the name of a role, or the keyword that stands for one.
    pub(super) fn role(&mut self, name: &str) -> &mut Self {
        match name {
            "current_user" | "current_role" | "session_user" => self.text(&name.to_uppercase()),
            _ => self.label(name),
        }
    }

    pub(super) fn role_options(&mut self, options: &RoleOptions) -> &mut Self {
        for (word, value) in options.clone().flags_mut() {
            self.optional(" ", value, |it, value| it.text_if(!value, "NO").text(word));
        }
        self.optional(" PASSWORD ", &options.password, |it, password| {
            it.string_or_null(password.as_deref())
        });
        self.optional(" CONNECTION LIMIT ", &options.connection_limit, |it, limit| {
            it.display(limit)
        });
        self.optional(" VALID UNTIL ", &options.valid_until, |it, time| it.string(time));
        self.optional(" SYSID ", &options.sysid, |it, id| it.display(id));
        self.roles(" IN ROLE ", &options.in_roles)
            .roles(" ROLE ", &options.members)
            .roles(" ADMIN ", &options.admins)
    }

    pub(super) fn alter_defaults(&mut self, defaults: &AlterDefaults) -> &mut Self {
        let AlterDefaults { of, database, change } = defaults;
        match of {
            DefaultsOf::Role(name) => self.text("ALTER ROLE ").role(name),
            DefaultsOf::EveryRole => self.text("ALTER ROLE ALL"),
            DefaultsOf::Database => self.text("ALTER"),
            DefaultsOf::System => self.text("ALTER SYSTEM"),
        };
        let keywords = if *of == DefaultsOf::Database { " DATABASE " } else { " IN DATABASE " };
        self.optional(keywords, database, |it, name| it.label(name));
        match change {
            DefaultsChange::Set { name, values: Some(values) } => {
                self.text(" SET ").setting_name(name).text(" TO ");
                self.list(values, |it, value| it.string(value))
            }
            DefaultsChange::Set { name, values: None } => {
                self.text(" SET ").setting_name(name).text(" FROM CURRENT")
            }
            DefaultsChange::Reset(name) => self.text(" RESET ").setting_name(name),
            DefaultsChange::ResetAll => self.text(" RESET ALL"),
        }
    }
}
