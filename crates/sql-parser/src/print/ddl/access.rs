//! Prints the statements for privileges, memberships and policies.

use crate::{
    ddl::access::{AccessCommand, GrantedObjects, PolicyDefinition, PrivilegeChange},
    ddl::large_object::LargeObjectCommand,
    print::Printer,
};

impl Printer {
    pub(super) fn access_command(&mut self, command: &AccessCommand) -> &mut Self {
        match command {
            AccessCommand::Privileges { change, class, objects } => {
                self.privileges(change);
                match objects {
                    GrantedObjects::Named(names) => {
                        self.text(class.word()).text(" ").list(names, Self::qualified)
                    }
                    GrantedObjects::Routines(names) => {
                        self.text(class.word()).text(" ").list(names, Self::routine_name)
                    }
                    GrantedObjects::InSchemas(schemas) => self
                        .text("ALL ")
                        .text(class.word())
                        .text("s IN SCHEMA ")
                        .list(schemas, |it, name| it.label(name)),
                };
                self.grantees(change)
            }
            AccessCommand::Defaults { roles, schemas, change, class } => {
                self.text("ALTER DEFAULT PRIVILEGES").roles(" FOR ROLE ", roles);
                self.list_clause(" IN SCHEMA ", schemas, |it, name| it.label(name)).text(" ");
                self.privileges(change).text(class.word()).text("s").grantees(change)
            }
            AccessCommand::Membership(change) => {
                self.text(if change.is_revoke { "REVOKE " } else { "GRANT " });
                self.text_if(change.is_revoke && change.has_option, "ADMIN OPTION FOR ");
                self.list(&change.roles, |it, name| it.label(name));
                self.roles(if change.is_revoke { " FROM " } else { " TO " }, &change.members);
                self.text_if(!change.is_revoke && change.has_option, " WITH ADMIN OPTION");
                self.optional(" GRANTED BY ", &change.granted_by, |it, name| it.role(name))
            }
            AccessCommand::CreatePolicy { policy, is_permissive, command } => {
                self.text("CREATE POLICY ")
                    .label(&policy.name)
                    .text(" ON ")
                    .qualified(&policy.table);
                self.text_if(!is_permissive, " AS RESTRICTIVE")
                    .text(" FOR ")
                    .text(command.keyword());
                self.policy_clauses(policy)
            }
            AccessCommand::AlterPolicy(policy) => {
                self.text("ALTER POLICY ")
                    .label(&policy.name)
                    .text(" ON ")
                    .qualified(&policy.table);
                self.policy_clauses(policy)
            }
            AccessCommand::RenamePolicy { name, table, to } => self
                .text("ALTER POLICY ")
                .label(name)
                .text(" ON ")
                .qualified(table)
                .text(" RENAME TO ")
                .label(to),
            AccessCommand::DropPolicy { name, table, if_exists } => self
                .text("DROP POLICY ")
                .if_exists(*if_exists)
                .label(name)
                .text(" ON ")
                .qualified(table),
            AccessCommand::ReassignOwned { roles, to } => {
                self.roles("REASSIGN OWNED BY ", roles).text(" TO ").role(to)
            }
            AccessCommand::DropOwned { roles, cascade } => {
                self.roles("DROP OWNED BY ", roles).cascade(*cascade)
            }
        }
    }

    /// Appends the keywords and the roles, unless there are no roles.
    pub(super) fn roles(&mut self, keywords: &str, roles: &[String]) -> &mut Self {
        self.list_clause(keywords, roles, |it, name| it.role(name))
    }

    pub(super) fn large_object_command(&mut self, command: &LargeObjectCommand) -> &mut Self {
        match command {
            LargeObjectCommand::OwnerTo { object, role } => {
                self.text("ALTER LARGE OBJECT ").display(object).text(" OWNER TO ").role(role)
            }
            LargeObjectCommand::Privileges { objects, change } => {
                self.privileges(change).text("LARGE OBJECT ");
                self.list(objects, |it, object| it.display(object)).grantees(change)
            }
        }
    }

    fn privileges(&mut self, change: &PrivilegeChange) -> &mut Self {
        self.text(if change.is_revoke { "REVOKE " } else { "GRANT " });
        self.text_if(change.is_revoke && change.has_option, "GRANT OPTION FOR ");
        self.list(&change.privileges, |it, (name, columns)| {
            it.label(name).labels_clause(" ", columns)
        })
        .text(" ON ")
    }

    fn grantees(&mut self, change: &PrivilegeChange) -> &mut Self {
        self.roles(if change.is_revoke { " FROM " } else { " TO " }, &change.grantees);
        self.text_if(!change.is_revoke && change.has_option, " WITH GRANT OPTION");
        self.optional(" GRANTED BY ", &change.granted_by, |it, name| it.role(name))
            .cascade(change.cascade)
    }

    fn policy_clauses(&mut self, policy: &PolicyDefinition) -> &mut Self {
        self.roles(" TO ", &policy.roles);
        self.optional(" USING (", &policy.using, |it, condition| it.source(condition).text(")"));
        self.optional(" WITH CHECK (", &policy.check, |it, condition| {
            it.source(condition).text(")")
        })
    }
}
