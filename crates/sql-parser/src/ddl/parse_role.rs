//! Parses CREATE ROLE and ALTER ROLE.

use super::{
    DdlCommand, DefaultsOf, RoleOptions,
    access::{AccessCommand, MembershipChange},
    cursor::{Cursor, Parsed},
};
use crate::{ParseError, ParseErrorKind};

impl Cursor<'_, '_> {
    /// Reads a role name. Keywords such as `current_user` are kept and resolved later.
    pub fn role_name(&mut self) -> Parsed<String> {
        match self.peek_word().as_deref() {
            Some(word @ ("current_user" | "current_role" | "session_user" | "user")) => {
                let word = if word == "user" { "current_user".to_owned() } else { word.to_owned() };
                self.skip();
                Ok(word)
            }
            _ => self.name(),
        }
    }

    pub fn create_role(&mut self, login: bool) -> Parsed<DdlCommand> {
        let name = self.role_name()?;
        let mut options = self.role_options(true)?;
        options.login = options.login.or(Some(login));
        Ok(DdlCommand::CreateRole { name, options })
    }

    pub fn alter_role(&mut self) -> Parsed<DdlCommand> {
        if self.eat("all") {
            return self.alter_defaults(DefaultsOf::EveryRole, None);
        }
        let if_exists = self.if_exists();
        let name = self.role_name()?;
        if self.eat("rename to") {
            return Ok(DdlCommand::RenameRole { name, to: self.name()? });
        }
        if self.at_defaults() {
            return self.alter_defaults(DefaultsOf::Role(name), None);
        }
        // ALTER GROUP
        let is_revoke = self.eat("drop user");
        if is_revoke || self.eat("add user") {
            let (roles, members) = (vec![name], self.list(Self::role_name)?);
            return Ok(AccessCommand::Membership(MembershipChange {
                is_revoke,
                roles,
                members,
                ..Default::default()
            })
            .into());
        }
        let options = RoleOptions { if_exists, ..self.role_options(false)? };
        Ok(DdlCommand::AlterRole { name, options })
    }

    fn role_options(&mut self, is_new: bool) -> Parsed<RoleOptions> {
        let mut options = RoleOptions::default();
        self.eat("with");
        while let Some(word) = self.peek_word() {
            let syntax_error = |message: String| ParseError::new(ParseErrorKind::Syntax, message);
            let position = self.position();
            let is_repeated = if self.eat("password") || self.eat("encrypted password") {
                let password = if self.eat("null") { None } else { Some(self.string()?) };
                options.password.replace(password).is_some()
            } else if self.eat("connection limit") {
                options.connection_limit.replace(self.integer()?).is_some()
            } else if self.eat("valid until") {
                options.valid_until.replace(self.string()?).is_some()
            } else if is_new && self.eat("sysid") {
                options.sysid.replace(self.integer()?).is_some()
            } else if is_new && let Some(list) = self.membership_option(&mut options) {
                !std::mem::replace(list, self.list(Self::role_name)?).is_empty()
            } else {
                let (name, value) =
                    word.strip_prefix("no").map_or((&*word, true), |it| (it, false));
                let flag =
                    options.flags_mut().into_iter().find(|it| it.0.eq_ignore_ascii_case(name));
                let unknown =
                    || syntax_error(format!("unrecognized role option \"{word}\"")).at(position);
                self.skip();
                flag.ok_or_else(unknown)?.1.replace(value).is_some()
            };
            if is_repeated {
                return Err(
                    syntax_error("conflicting or redundant options".to_owned()).at(position)
                );
            }
        }
        Ok(options)
    }

    /// Reads the keywords of an option that lists roles, and returns that option.
    fn membership_option<'o>(
        &mut self,
        options: &'o mut RoleOptions,
    ) -> Option<&'o mut Vec<String>> {
        if self.eat("in role") || self.eat("in group") {
            Some(&mut options.in_roles)
        } else if self.eat("role") || self.eat("user") {
            Some(&mut options.members)
        } else {
            self.eat("admin").then_some(&mut options.admins)
        }
    }
}

impl RoleOptions {
    /// Returns the options that have a form with NO, by keyword.
    pub(crate) fn flags_mut(&mut self) -> [(&'static str, &mut Option<bool>); 7] {
        [
            ("SUPERUSER", &mut self.superuser),
            ("LOGIN", &mut self.login),
            ("INHERIT", &mut self.inherit),
            ("CREATEROLE", &mut self.create_role),
            ("CREATEDB", &mut self.create_db),
            ("REPLICATION", &mut self.replication),
            ("BYPASSRLS", &mut self.bypass_rls),
        ]
    }
}
