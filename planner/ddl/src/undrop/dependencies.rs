//! Adapts a restored table to the schemas, types, roles and functions that exist now.

use std::sync::Arc;

use cortex_catalog::{
    Catalog, ColumnDefault, Namespace, Schema, Table, TypeDefinition, UserType,
    dependencies::{Graph, Object, named_in, type_object},
    edit::EVERYBODY,
    naming,
    schema_objects::SchemaObject,
    security::{PolicyCondition, Privileges},
};
use cortex_query_planner::{PlanError, PlanErrorKind, catalog::stored_views::spelled_out};
use cortex_shard_api::{
    Oid, ScalarExpr, TableDescriptor, collation::Collation, value::ValueSettings,
};

use super::{cannot_restore, definitions};
use crate::{Ddl, domain::is_of_domain, follow::changed_objects, is_system_schema};

impl Ddl<'_> {
    /// Returns the schema, or its successor of the same name. Creates it if neither exists.
    pub(super) fn restore_schema(
        &mut self,
        oid: Oid,
        then: &Catalog,
    ) -> Result<Arc<Schema>, PlanError> {
        let old = &then.schemas[&oid];
        if let Some(schema) =
            self.catalog.schemas.get(&oid).or_else(|| self.catalog.schema_by_name(&old.name))
        {
            return self.require_creation(schema).map(|()| schema.clone());
        }
        let owner = self.restored_owner(old.owner, "schema", &old.name)?;
        self.authority().require(self.catalog.current_database(), Privileges::CREATE)?;
        self.catalog.put_schema(Schema { home: self.usable_shard(old.home), ..Schema::clone(old) });
        self.restore_privileges(oid, owner)?;
        let omitted = "without comment and default privileges";
        self.notice("00000", format!("schema \"{}\" is restored, {omitted}", old.name));
        self.schema(&old.name)
    }

    /// Sets the owner of a restored object, and removes the dropped roles from it.
    pub(super) fn restore_privileges(&mut self, oid: Oid, owner: Oid) -> Result<(), PlanError> {
        self.catalog.set_owner(oid, owner);
        let Some(object) = self.catalog.securable(oid) else { return Ok(()) };
        let exists = |role: Oid| role == EVERYBODY || self.catalog.role(role).is_some();
        let missing =
            Vec::from_iter(self.catalog.roles_of(&object).into_iter().filter(|it| !exists(*it)));
        if missing.is_empty() {
            return Ok(());
        }
        let mut grants = object.grants.clone();
        // Any grant that was passed on may rest on a grant option of a dropped role.
        let is_chain_broken =
            grants.lists_mut().any(|acl| acl.0.iter().any(|it| !exists(it.grantor)));
        for acl in grants.lists_mut() {
            acl.0.retain(|it| exists(it.grantee) && (it.grantor == owner || !is_chain_broken));
        }
        grants.columns.retain(|_, acl| !acl.0.is_empty());
        self.catalog.set_grants(oid, grants);
        self.remove_from_policies(oid, &missing)
    }

    pub(super) fn restore_column_types(
        &mut self,
        table: &Table,
        then: &Catalog,
    ) -> Result<(), PlanError> {
        for (at, _) in table.descriptor.live_columns() {
            self.restore_collation(table.columns[at].collation, then)?;
        }
        let columns = table.descriptor.live_columns();
        let mut types = columns.filter_map(|(at, it)| type_object(it.ty, table.columns[at].domain));
        types.try_for_each(|it| self.restore_type(it, &table.descriptor.name, then))
    }

    /// Creates the dropped collation of a column or a domain again. Its checks have that order.
    fn restore_collation(
        &mut self,
        collation: Option<Collation>,
        then: &Catalog,
    ) -> Result<(), PlanError> {
        let old = collation.and_then(|it| then.schema_objects.get(&Oid(it.oid())));
        let Some(old) = old.filter(|it| !self.catalog.schema_objects.contains_key(&it.oid)) else {
            return Ok(());
        };
        let owner = self.restored_owner(old.owner, "collation", &old.name)?;
        let (schema, mut name) = (self.restore_schema(old.schema, then)?.oid, old.name.clone());
        let is_taken =
            |name: &str| self.catalog.schema_object_by_name(old.class(), schema, name).is_some();
        if is_taken(&name) {
            name = naming::choose(&name, None, "restored", is_taken);
        }
        self.notice("00000", format!("collation \"{name}\" is restored, without comment"));
        self.catalog.put_schema_object(SchemaObject {
            schema,
            owner,
            name,
            ..SchemaObject::clone(old)
        });
        Ok(())
    }

    /// Creates a dropped type again, without the checks and the default that need dropped objects.
    fn restore_type(
        &mut self,
        object: Object,
        table: &str,
        then: &Catalog,
    ) -> Result<(), PlanError> {
        if self.still_exists(object) {
            return Ok(());
        }
        let oid = object.owner();
        let Some(newest) = self.last_definitions_of(oid)? else {
            let name = then.securable(oid).map_or("", |it| it.name);
            let cause = format!("a column has the row type of the dropped relation \"{name}\"");
            return Err(cannot_restore(
                table,
                &cause,
                "Restore that table first, or use a backup.",
            ));
        };
        let mut ty = UserType::clone(&newest.types[&oid]);
        let owner = self.restored_owner(ty.owner, "type", &ty.name)?;
        self.restore_collation(ty.domain().and_then(|it| it.collation), &newest)?;
        let fields =
            ty.composite().into_iter().flat_map(|it| it.live()).map(|(_, it)| (it.ty, it.domain));
        for (member, domain) in fields.chain(ty.domain().map(|it| (it.base, it.over))) {
            type_object(member, domain)
                .map_or(Ok(()), |it| self.restore_type(it, table, &newest))?;
        }
        if let TypeDefinition::Domain(domain) = &mut ty.definition {
            let is_broken =
                |expr: &ScalarExpr| named_in(expr).into_iter().any(|it| !self.still_exists(it));
            let n_checks = domain.checks.extract_if(.., |it| is_broken(&it.expr)).count();
            if domain.default.take_if(|it| is_broken(&it.expr)).is_some() || n_checks > 0 {
                self.warn(format!(
                    "domain \"{}\" loses the expressions that need dropped objects",
                    ty.name
                ));
            }
        }
        ty.schema = self.restore_schema(ty.schema, &newest)?.oid;
        let is_taken = |name: &str| self.catalog.type_by_name(ty.schema, name).is_some();
        if is_taken(&ty.name) {
            ty.name = naming::choose(&ty.name, None, "restored", is_taken);
        }
        self.notice("00000", format!("type \"{}\" is restored, without comment", ty.name));
        self.catalog.put_type(ty);
        self.restore_privileges(oid, owner)
    }

    /// Returns the newest excerpt with a type. The rows of older records can follow its changes.
    fn last_definitions_of(&self, ty: Oid) -> Result<Option<Catalog>, PlanError> {
        let mut records = Vec::from_iter(self.catalog.dropped_tables());
        records.sort_by_key(|it| it.order());
        for record in records.into_iter().rev() {
            let then = definitions(record)?;
            if then.types.contains_key(&ty) {
                return Ok(Some(then));
            }
        }
        Ok(None)
    }

    fn still_exists(&self, object: Object) -> bool {
        let (catalog, oid) = (&self.catalog, object.owner());
        if oid < Oid::FIRST_USER || Oid::EXTENSIONS.contains(&oid.0) {
            return true;
        }
        match (object, catalog.types.get(&oid).and_then(|it| it.composite())) {
            (Object::Column(_, at), Some(composite)) => composite.live().any(|it| it.0 == at),
            (Object::Column(_, at), None) => {
                catalog.relation_columns(oid).is_some_and(|it| it.iter().any(|it| it.0 == at))
            }
            _ => catalog.securable(oid).is_some() || catalog.index(oid).is_some(),
        }
    }

    /// Removes the defaults, checks, indexes, triggers and policies that need a dropped object.
    /// Functions are never restored: one may have been dropped to withdraw its owner's privileges.
    pub(super) fn omit_broken_parts(&mut self, oid: Oid) -> Result<(), PlanError> {
        let graph = Graph::of_records(&self.catalog, &|_| Vec::new(), [oid].into());
        let broken = Vec::from_iter(graph.edges().iter().filter(|it| !self.still_exists(it.on)));
        broken.iter().try_for_each(|it| self.refuse_if_retained(oid, it.on.owner()))?;
        for part in std::collections::BTreeSet::from_iter(broken.iter().map(|it| it.dependent)) {
            match part {
                Object::Policy(..) => {
                    self.omit_policies(oid)?;
                    continue;
                }
                Object::Default(_, position) => {
                    let mut table = self.next_version(oid)?;
                    Arc::make_mut(&mut table.descriptor)
                        .generated
                        .retain(|it| it.column != position);
                    self.catalog.put_table(table);
                }
                _ => {}
            }
            self.warn(format!(
                "{} is not restored: it needs a dropped object",
                self.describe(part)
            ));
            self.remove_part(part, &Default::default())?;
        }
        self.restore_extensions(&*self.table_by_oid(oid)?)?;
        self.rename_restored_statistics(oid)
    }

    /// Fails if the role can restore a needed table or sequence first. The part that needs it would
    /// otherwise be lost.
    fn refuse_if_retained(&self, table: Oid, needed: Oid) -> Result<(), PlanError> {
        let authority = self.authority();
        for record in self.catalog.dropped_tables().filter(|it| !it.is_truncated) {
            let then = definitions(record)?;
            let owner = then.sequences.get(&needed).and_then(|it| it.owned_by).map(|it| it.0);
            // Two tables that need each other have no better order.
            if record.table == owner.unwrap_or(needed)
                && !then.tables.contains_key(&table)
                && authority.acts_as(record.owner(&self.catalog))
            {
                return Err(cannot_restore(
                    &self.table_by_oid(table)?.descriptor.name,
                    &format!("it needs the dropped table \"{}\"", record.name),
                    "Restore that table first, or purge it to omit the parts that need it.",
                ));
            }
        }
        Ok(())
    }

    /// Removes all policies, because the loss of a restrictive one alone would reveal rows.
    fn omit_policies(&mut self, oid: Oid) -> Result<(), PlanError> {
        if !self.table_by_oid(oid)?.row_security.policies.is_empty() {
            let table = self.describe_relation(oid);
            self.warn(format!(
                "the policies of {table} are not restored: one needs a dropped or changed object"
            ));
        }
        self.edit_row_security(oid, |it| it.policies.clear())
    }

    /// Rewrites the SQL of policies, in which an old name could now mean another object.
    pub(super) fn follow_names_in_policies(
        &mut self,
        oid: Oid,
        then: &Catalog,
    ) -> Result<(), PlanError> {
        let Some(old) = then.tables.get(&oid) else { return Ok(()) };
        let changed = changed_objects(then, &self.catalog);
        let mut catalog = Catalog { roles: self.catalog.roles.clone(), ..then.clone() };
        for schema in self.catalog.schemas.values().filter(|it| is_system_schema(it.oid)) {
            catalog.schemas.insert(schema.oid, schema.clone());
        }
        let (before, after) =
            (Namespace { catalog: Arc::new(catalog), ..self.namespace() }, self.namespace());
        let resolve = |condition: &PolicyCondition, table: &Table, namespace: &Namespace| {
            let catalog = namespace.catalog.clone();
            let settings = ValueSettings {
                enums: catalog.enums.clone(),
                row_types: Some(catalog),
                ..self.env.eval.settings.clone()
            };
            let new = spelled_out(&condition.as_view(table), namespace, &settings, &after.catalog)?;
            Ok::<_, PlanError>(PolicyCondition { sql: new.sql, uses: new.uses })
        };
        let table = self.table_by_oid(oid)?;
        let mut policies = table.row_security.policies.clone();
        let mut conditions =
            policies.iter_mut().flat_map(|it| it.using.iter_mut().chain(&mut it.check));
        let followed = conditions.try_for_each(|condition| {
            if condition.uses.iter().any(|it| changed.contains(&it.owner())) {
                *condition = resolve(condition, old, &before)?;
            }
            resolve(condition, &table, &after).map(drop)
        });
        match followed {
            Ok(()) => self.edit_row_security(oid, |it| it.policies = policies),
            Err(_) => self.omit_policies(oid),
        }
    }

    /// Converts the values of row types and enum types that have changed.
    pub(super) fn follow_values(&mut self, oid: Oid, then: &Catalog) -> Result<(), PlanError> {
        // Like a temporary table, the table has missed any number of commands.
        self.follows_only_temporary = true;
        let name = self.table_by_oid(oid)?.descriptor.name.clone();
        self.reshape_table(then, oid).map_err(|error| match error.kind {
            PlanErrorKind::Unsupported => cannot_restore(
                &name,
                "a field of a composite type or row type has another type now",
                "Give the field its earlier type, and restore the table.",
            )
            .with_detail(error.message.clone()),
            _ => error,
        })?;
        self.follow_field_numbers_in(oid, then)?;
        self.follow_labels_in(oid, then)
    }

    /// Updates the table's copies of function bodies and of the expressions of domains.
    pub(super) fn follow_expressions(
        &mut self,
        oid: Oid,
        then: &Catalog,
        validates: bool,
    ) -> Result<(), PlanError> {
        match self.follow_bodies_in(oid, &then.routines) {
            Err(error) if error.kind == PlanErrorKind::Unsupported => {
                self.warn(format!("{}; the table keeps the old body", error.message));
            }
            followed => followed?,
        }
        let changed = self.changed_domains(then);
        self.follow_domains_in(oid, &changed)?;
        let mut table = Table::clone(&*self.table_by_oid(oid)?);
        for column in table.columns.iter_mut().filter(|it| it.own_default().is_none()) {
            if let Some(domain) = column.domain.and_then(|it| self.catalog.types.get(&it)?.domain())
            {
                let oid = self.catalog.ids.oid()?;
                column.default = domain.default.clone().map(|it| ColumnDefault { oid, ..it });
                column.inherits_default = Some(column.default.is_some());
            }
        }
        if changed.is_empty() || !validates {
            self.catalog.put_table(table);
            return Ok(());
        }
        // A copy evaluates the checks that its source lacks.
        let mut from = TableDescriptor::clone(&table.descriptor);
        from.checks.retain(|it| !is_of_domain(it));
        self.move_rows(Arc::new(from), table)
    }
}
