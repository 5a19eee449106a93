//! Parses GRANT, REVOKE, ALTER DEFAULT PRIVILEGES, policies, REASSIGN OWNED and DROP OWNED.

use sqlparser::tokenizer::Token;

use super::{
    DdlCommand, SourceExpr,
    access::{
        AccessCommand, GrantedObjects, MembershipChange, ObjectClass, PolicyCommand,
        PolicyDefinition, PrivilegeChange,
    },
    cursor::{Cursor, Parsed},
    routine::RoutineClass,
};
use crate::{ParseError, ParseErrorKind};

impl From<AccessCommand> for DdlCommand {
    fn from(command: AccessCommand) -> DdlCommand {
        DdlCommand::Access(Box::new(command))
    }
}

impl Cursor<'_, '_> {
    /// Parses a statement of this module, other than GRANT and REVOKE, if one comes next.
    pub(super) fn access_command(&mut self) -> Parsed<Option<AccessCommand>> {
        Ok(Some(if self.eat("create policy") {
            self.create_policy()?
        } else if self.eat("alter policy") {
            let mut policy = self.policy_target()?;
            if self.eat("rename to") {
                AccessCommand::RenamePolicy {
                    name: policy.name,
                    table: policy.table,
                    to: self.name()?,
                }
            } else {
                self.policy_clauses(&mut policy)?;
                AccessCommand::AlterPolicy(policy)
            }
        } else if self.eat("drop policy") {
            let if_exists = self.if_exists();
            let PolicyDefinition { name, table, .. } = self.policy_target()?;
            self.cascade();
            AccessCommand::DropPolicy { name, table, if_exists }
        } else if self.eat("alter default privileges") {
            self.default_privileges()?
        } else if self.eat("reassign owned by") {
            let roles = self.list(Self::role_name)?;
            self.expect("to")?;
            AccessCommand::ReassignOwned { roles, to: self.role_name()? }
        } else if self.eat("drop owned by") {
            AccessCommand::DropOwned { roles: self.list(Self::role_name)?, cascade: self.cascade() }
        } else {
            return Ok(None);
        }))
    }

    /// Parses the rest of GRANT or REVOKE.
    pub fn grant(&mut self, revoke: bool) -> Parsed<DdlCommand> {
        let takes_admin = revoke && self.eat("admin option for");
        let mut change = self.privilege_list(revoke)?;
        if !takes_admin && self.eat("on large object") {
            let objects = self.list(Self::large_object)?;
            self.grantees(&mut change, "with grant option")?;
            let command = super::large_object::LargeObjectCommand::Privileges { objects, change };
            return Ok(DdlCommand::LargeObject(Box::new(command)));
        }
        if !takes_admin && self.eat("on") {
            let (class, objects) = self.granted_objects()?;
            self.grantees(&mut change, "with grant option")?;
            return Ok(AccessCommand::Privileges { change, class, objects }.into());
        }
        if change.has_option || change.privileges.iter().any(|(_, columns)| !columns.is_empty()) {
            return Err(self.unexpected());
        }
        self.grantees(&mut change, "with admin option")?;
        let PrivilegeChange {
            is_revoke,
            privileges,
            grantees: members,
            has_option,
            granted_by,
            ..
        } = change;
        let roles = privileges.into_iter().map(|(name, _)| name).collect();
        let has_option = has_option || takes_admin;
        Ok(AccessCommand::Membership(MembershipChange {
            is_revoke,
            roles,
            members,
            has_option,
            granted_by,
        })
        .into())
    }

    fn privilege_list(&mut self, is_revoke: bool) -> Parsed<PrivilegeChange> {
        let has_option = is_revoke && self.eat("grant option for");
        let privileges = self.list(|cursor| {
            let name = cursor.name_or_word()?;
            if name == "all" {
                cursor.eat("privileges");
            }
            let has_columns = cursor.at_token(&Token::LParen);
            Ok((name, if has_columns { cursor.names_in_parentheses()? } else { Vec::new() }))
        })?;
        Ok(PrivilegeChange { is_revoke, privileges, has_option, ..Default::default() })
    }

    /// Parses from TO or FROM to the end.
    fn grantees(&mut self, change: &mut PrivilegeChange, option: &str) -> Parsed<()> {
        self.expect(if change.is_revoke { "from" } else { "to" })?;
        change.grantees = self.list(|cursor| {
            cursor.eat("group");
            cursor.role_name()
        })?;
        change.has_option |= !change.is_revoke && self.eat(option);
        change.granted_by = self.eat("granted by").then(|| self.role_name()).transpose()?;
        change.cascade = self.cascade();
        Ok(())
    }

    fn plural_class(&mut self, allowed: &[ObjectClass]) -> Parsed<ObjectClass> {
        let mut words = ObjectClass::WORDS.into_iter().filter(|it| allowed.contains(&it.1));
        let found = words.find(|(word, _)| self.eat(&format!("{word}s")));
        found.map(|it| it.1).ok_or_else(|| self.unexpected())
    }

    fn granted_objects(&mut self) -> Parsed<(ObjectClass, GrantedObjects)> {
        if self.eat("all") {
            let class = self.plural_class(&[
                ObjectClass::Table,
                ObjectClass::Sequence,
                ObjectClass::Function,
                ObjectClass::Procedure,
                ObjectClass::Routine,
            ])?;
            self.expect("in schema")?;
            return Ok((class, GrantedObjects::InSchemas(self.list(Self::name)?)));
        }
        // A table may have the name of a class.
        let has_class = matches!(self.peek_nth(1), Token::Word(_))
            && !self.at_nth(1, "to")
            && !self.at_nth(1, "from");
        if has_class && ["foreign", "parameter"].iter().any(|it| self.at(it)) {
            let message = format!(
                "GRANT ON {} is not supported",
                self.peek_word().unwrap_or_default().to_uppercase()
            );
            let hint = "Grant privileges on databases, schemas, tables, views, sequences, types and functions.";
            return Err(ParseError::unsupported(message, hint).at(self.position()));
        }
        let class = ObjectClass::WORDS.into_iter().find(|(word, _)| has_class && self.eat(word));
        if let Some((word, class)) = class
            && let Some(routines) = RoutineClass::ALL.into_iter().find(|it| it.word() == word)
        {
            return Ok((
                class,
                GrantedObjects::Routines(self.list(|it| it.routine_name(routines))?),
            ));
        }
        let names = self.list(Self::qualified_name)?;
        Ok((class.map_or(ObjectClass::Table, |it| it.1), GrantedObjects::Named(names)))
    }

    fn default_privileges(&mut self) -> Parsed<AccessCommand> {
        use ObjectClass::{Function, Schema, Sequence, Table, Type};
        let (mut roles, mut schemas) = (Vec::new(), Vec::new());
        loop {
            if roles.is_empty() && (self.eat("for role") || self.eat("for user")) {
                roles = self.list(Self::role_name)?;
            } else if schemas.is_empty() && self.eat("in schema") {
                schemas = self.list(Self::name)?;
            } else {
                break;
            }
        }
        let is_revoke = self.eat("revoke");
        if !is_revoke {
            self.expect("grant")?;
        }
        let mut change = self.privilege_list(is_revoke)?;
        self.expect("on")?;
        let class = match self.eat("routines") {
            true => Function,
            false => self.plural_class(&[Table, Sequence, Function, Type, Schema])?,
        };
        self.grantees(&mut change, "with grant option")?;
        Ok(AccessCommand::Defaults { roles, schemas, change, class })
    }

    fn policy_target(&mut self) -> Parsed<PolicyDefinition> {
        let name = self.name()?;
        self.expect("on")?;
        Ok(PolicyDefinition {
            name,
            table: self.qualified_name()?,
            roles: Vec::new(),
            using: None,
            check: None,
        })
    }

    fn create_policy(&mut self) -> Parsed<AccessCommand> {
        use PolicyCommand::{All, Delete, Insert, Select, Update};
        let mut policy = self.policy_target()?;
        let is_permissive = match self.eat("as").then(|| self.name()).transpose()?.as_deref() {
            None | Some("permissive") => true,
            Some("restrictive") => false,
            Some(other) => {
                let message = format!("unrecognized row security option \"{other}\"");
                return Err(ParseError::new(ParseErrorKind::Syntax, message).with_hint(
                    "Only PERMISSIVE or RESTRICTIVE policies are supported currently.",
                ));
            }
        };
        let command = match self.eat("for") {
            true => {
                [All, Select, Insert, Update, Delete].into_iter().find(|it| self.eat(it.keyword()))
            }
            false => Some(All),
        };
        let command = command.ok_or_else(|| self.unexpected())?;
        self.policy_clauses(&mut policy)?;
        Ok(AccessCommand::CreatePolicy { policy, is_permissive, command })
    }

    fn policy_clauses(&mut self, policy: &mut PolicyDefinition) -> Parsed<()> {
        if self.eat("to") {
            policy.roles = self.list(Self::role_name)?;
        }
        policy.using = self.policy_condition("using")?;
        policy.check = self.policy_condition("with check")?;
        Ok(())
    }

    pub(super) fn policy_condition(&mut self, keywords: &str) -> Parsed<Option<SourceExpr>> {
        if !self.eat(keywords) {
            return Ok(None);
        }
        self.expect_token(&Token::LParen)?;
        let condition = self.expr()?;
        self.expect_token(&Token::RParen)?;
        Ok(Some(condition))
    }
}
