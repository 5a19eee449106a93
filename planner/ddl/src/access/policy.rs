//! Plans the statements for row-level security policies.

use std::sync::Arc;

use cortex_query_planner::{
    PlanError, PlanErrorKind,
    bind::spelled_out::SpelledOut,
    catalog::{
        Namespace, Table, View,
        deparse::quote,
        dependencies::Object,
        edit::EVERYBODY,
        links::Link,
        security::{Policy, PolicyCommand, PolicyCondition, RowSecurity},
        stored_views::spelled_out,
    },
};
use cortex_shard_api::Oid;
use cortex_sql_parser::{
    ddl::{ObjectKind, QualifiedName, SourceExpr, access::PolicyDefinition},
    parse_stored_query, print_expr,
};

use crate::{Ddl, Work, undefined_relation};

fn missing(name: &str, table: &Table) -> PlanError {
    let message =
        format!("policy \"{name}\" for table \"{}\" does not exist", table.descriptor.name);
    PlanError::new(PlanErrorKind::UndefinedObject, message)
}

impl Ddl<'_> {
    /// Changes the row security of a table. The new table version stops lagging gateways.
    pub(crate) fn edit_row_security(
        &mut self,
        oid: Oid,
        edit: impl FnOnce(&mut RowSecurity),
    ) -> Result<(), PlanError> {
        let (old, mut table) = (self.table_by_oid(oid)?, self.next_version(oid)?);
        edit(&mut table.row_security);
        table.row_security.policies.sort_by(|left, right| left.name.cmp(&right.name));
        if table.row_security == old.row_security {
            return Ok(());
        }
        self.require_enforcement("row-level security")?;
        let kept =
            |policy: &&Policy| table.row_security.policies.iter().any(|it| it.oid == policy.oid);
        old.row_security
            .policies
            .iter()
            .filter(|it| !kept(it))
            .for_each(|it| self.catalog.remove_comments(it.oid));
        self.work.push(Work::Lock(old.descriptor.clone()));
        self.catalog.put_table(table);
        Ok(())
    }

    fn policy_table(&self, name: &QualifiedName) -> Result<Arc<Table>, PlanError> {
        self.own(ObjectKind::Table, name)?;
        let oid = self.lookup(name)?.ok_or_else(|| undefined_relation(name))?;
        match self.kind_of(oid) {
            ObjectKind::Table => self.table_by_oid(oid),
            _ => Err(PlanError::new(
                PlanErrorKind::WrongObjectType,
                format!("\"{}\" is not a table", name.name),
            )),
        }
    }

    /// Returns a policy with its table.
    pub(crate) fn policy(
        &self,
        name: &str,
        table: &QualifiedName,
    ) -> Result<(Arc<Table>, Policy), PlanError> {
        let table = self.policy_table(table)?;
        let policy = table.row_security.policies.iter().find(|it| it.name == name).cloned();
        policy.ok_or_else(|| missing(name, &table)).map(|policy| (table, policy))
    }

    pub(super) fn create_policy(
        &mut self,
        definition: &PolicyDefinition,
        is_permissive: bool,
        command: PolicyCommand,
    ) -> Result<(), PlanError> {
        let table = self.policy_table(&definition.table)?;
        let (oid, name) = (self.catalog.ids.oid()?, definition.name.clone());
        let policy = Policy {
            oid,
            name,
            command,
            is_permissive,
            roles: vec![EVERYBODY],
            using: None,
            check: None,
        };
        self.define_policy(&table, policy, definition)
    }

    pub(super) fn alter_policy(&mut self, definition: &PolicyDefinition) -> Result<(), PlanError> {
        let (table, policy) = self.policy(&definition.name, &definition.table)?;
        self.define_policy(&table, policy, definition)
    }

    fn define_policy(
        &mut self,
        table: &Table,
        mut policy: Policy,
        definition: &PolicyDefinition,
    ) -> Result<(), PlanError> {
        let invalid = |message| Err(PlanError::new(PlanErrorKind::Syntax, message));
        match policy.command {
            PolicyCommand::Select | PolicyCommand::Delete if definition.check.is_some() => {
                return invalid("WITH CHECK cannot be applied to SELECT or DELETE");
            }
            PolicyCommand::Insert if definition.using.is_some() => {
                return invalid("only WITH CHECK expression allowed for INSERT");
            }
            _ => {}
        }
        if !definition.roles.is_empty() {
            policy.roles = self.grantees(&definition.roles)?;
        }
        if policy.roles.len() > 1 && policy.roles.contains(&EVERYBODY) {
            self.notice("01000", "ignoring specified roles other than PUBLIC");
            policy.roles = vec![EVERYBODY];
        }
        for (stored, given) in
            [(&mut policy.using, &definition.using), (&mut policy.check, &definition.check)]
        {
            if let Some(given) = given {
                *stored = Some(self.policy_condition(table, given)?);
            }
        }
        self.put_policy(table, policy)
    }

    fn policy_condition(
        &self,
        table: &Table,
        condition: &SourceExpr,
    ) -> Result<PolicyCondition, PlanError> {
        let (schema, name) = (quote(&table.descriptor.schema), quote(&table.descriptor.name));
        let sql =
            format!("SELECT true AS x FROM {schema}.{name} WHERE {}", print_expr(&condition.expr));
        let bound = self.env.binder.query(&self.namespace(), &*parse_stored_query(&sql)?);
        // Positions in the generated query do not apply to the statement.
        let bound = bound.map_err(|error| PlanError { position: None, ..error })?;
        self.authorize_uses(&bound.uses, &[])?;
        let is_temporary = |oid: &Oid| {
            self.catalog
                .securable(*oid)
                .and_then(|it| it.schema)
                .is_some_and(|it| self.is_temporary(it))
        };
        if !self.is_temporary(table.schema) && bound.relations.iter().any(is_temporary) {
            return Err(PlanError::unsupported(
                "the policy of a permanent table cannot read a temporary relation",
                "Use a permanent table, or a setting.",
            ));
        }
        Ok(PolicyCondition { sql: bound.sql, uses: bound.uses })
    }

    fn put_policy(&mut self, table: &Table, policy: Policy) -> Result<(), PlanError> {
        if table
            .row_security
            .policies
            .iter()
            .any(|it| it.name == policy.name && it.oid != policy.oid)
        {
            let message = format!(
                "policy \"{}\" for table \"{}\" already exists",
                policy.name, table.descriptor.name
            );
            return Err(PlanError::new(PlanErrorKind::DuplicateObject, message));
        }
        self.edit_row_security(table.descriptor.oid, |security| {
            security.policies.retain(|it| it.oid != policy.oid);
            security.policies.push(policy);
        })
    }

    pub(super) fn rename_policy(
        &mut self,
        name: &str,
        table: &QualifiedName,
        to: &str,
    ) -> Result<(), PlanError> {
        let (table, policy) = self.policy(name, table)?;
        // A rename to the present name fails too.
        let oid = if name == to { Oid::INVALID } else { policy.oid };
        self.put_policy(&table, Policy { oid, name: to.to_owned(), ..policy })
    }

    pub(super) fn drop_policy(
        &mut self,
        name: &str,
        table: &QualifiedName,
        if_exists: bool,
    ) -> Result<(), PlanError> {
        use PlanErrorKind::{UndefinedObject, UndefinedSchema, UndefinedTable};
        match self.policy(name, table) {
            Ok((table, policy)) => self.edit_row_security(table.descriptor.oid, |it| {
                it.policies.retain(|it| it.oid != policy.oid)
            }),
            Err(error)
                if if_exists
                    && matches!(error.kind, UndefinedObject | UndefinedSchema | UndefinedTable) =>
            {
                self.notice(
                    "00000",
                    format!("{}, skipping", error.message.replace("for table", "for relation")),
                );
                Ok(())
            }
            Err(error) => Err(error),
        }
    }

    /// Removes roles from the policies of a table, and drops the policies that have no role left.
    pub(crate) fn remove_from_policies(
        &mut self,
        oid: Oid,
        roles: &[Oid],
    ) -> Result<(), PlanError> {
        if !self.catalog.tables.contains_key(&oid) {
            return Ok(());
        }
        self.edit_row_security(oid, |security| {
            security
                .policies
                .iter_mut()
                .for_each(|it| it.roles.retain(|role| !roles.contains(role)));
            security.policies.retain(|it| !it.roles.is_empty());
        })
    }

    /// Rewrites the conditions that use an object whose names have changed since `before`. Returns
    /// the policy, the new query and the old meaning of each.
    pub(crate) fn follow_in_policies(
        &mut self,
        before: &Namespace,
        is_changed: impl Fn(Oid) -> bool,
    ) -> Result<Vec<(Object, View, SpelledOut)>, PlanError> {
        let mut affected = Vec::new();
        for old in before.catalog.linked_tables(Link::Policies) {
            let Some(mut table) = self
                .catalog
                .tables
                .get(&old.descriptor.oid)
                .filter(|it| self.follows(it.schema))
                .map(|it| Table::clone(it))
            else {
                continue;
            };
            let policies = table.row_security.policies.iter_mut();
            let mut is_rewritten = false;
            let conditions = policies.flat_map(|it| {
                std::iter::repeat(it.oid).zip(it.using.iter_mut().chain(&mut it.check))
            });
            for (policy, condition) in conditions {
                if condition.uses.iter().any(|it| is_changed(it.owner())) {
                    let new = spelled_out(
                        &condition.as_view(old),
                        before,
                        &self.env.eval.settings,
                        &self.catalog,
                    )?;
                    is_rewritten |= new.sql != condition.sql;
                    *condition = PolicyCondition { sql: new.sql.clone(), uses: new.uses.clone() };
                    affected.push((
                        Object::Policy(old.descriptor.oid, policy),
                        condition.as_view(old),
                        new,
                    ));
                }
            }
            if is_rewritten {
                self.catalog.put_table(table);
            }
        }
        Ok(affected)
    }
}
