//! Prints the statements for databases, roles, grants and session defaults.

use super::Printer;
use crate::ddl::{AlterDefaults, DatabaseCommand, DefaultsChange, DefaultsOf, Grant, RoleOptions};

impl Printer {
    pub(super) fn database(&mut self, command: &DatabaseCommand) -> &mut Self {
        match command {
            DatabaseCommand::Create { name, owner, options } => {
                self.text("CREATE DATABASE ").label(name);
                self.optional(" OWNER ", owner, |it, owner| it.string(owner));
                self.separated(options, "", |it, (option, value)| {
                    match option.as_str() {
                        "connection" => it.text(" CONNECTION LIMIT"),
                        option => it.text(" ").label(option),
                    };
                    it.text(" = ").string(value)
                })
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

    /// Appends the name of a role, or the keyword that stands for one.
    pub(super) fn role(&mut self, name: &str) -> &mut Self {
        match name {
            "current_user" | "current_role" | "session_user" => self.text(&name.to_uppercase()),
            _ => self.label(name),
        }
    }

    pub(super) fn role_options(&mut self, options: &RoleOptions) -> &mut Self {
        let RoleOptions { superuser, login, password, unsupported, if_exists: _ } = options;
        for (word, value) in [("SUPERUSER", superuser), ("LOGIN", login)] {
            self.optional(" ", value, |it, value| it.text_if(!value, "NO").text(word));
        }
        self.optional(" PASSWORD ", password, |it, password| {
            it.string_or_null(password.as_deref())
        });
        // The tree has only the names of these options. The values are the most restrictive ones.
        self.separated(unsupported, "", |it, option| {
            it.text(" ").text(option).text(match option.as_str() {
                "CONNECTION LIMIT" => " 0",
                "VALID UNTIL" => " '-infinity'",
                _ => "",
            })
        })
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

    pub(super) fn grant(&mut self, grant: &Grant) -> &mut Self {
        let Grant { revoke, grantees, relations, roles } = grant;
        self.text(if *revoke { "REVOKE " } else { "GRANT " });
        match (roles.is_empty(), relations.is_empty()) {
            (false, _) => self.list(roles, |it, role| it.label(role)),
            (true, false) => self.text("ALL ON TABLE ").list(relations, Self::qualified),
            (true, true) => self.text("USAGE ON SCHEMA public"),
        };
        self.text(if *revoke { " FROM " } else { " TO " }).list(grantees, |it, role| it.role(role))
    }
}
