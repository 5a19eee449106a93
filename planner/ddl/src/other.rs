//! Plans the statements for schemas and comments.

use std::sync::Arc;

use cortex_query_planner::{
    PlanError, PlanErrorKind,
    catalog::edit::LARGE_OBJECT_SCHEMA,
    catalog::{
        CommentKey, Schema,
        edit::{DATABASE, PUBLIC, class, extension},
    },
};
use cortex_shard_api::{Oid, ids::ShardId};
use cortex_sql_parser::ddl::{
    AlterAction, CommentTarget, CreateSchema, DdlCommand, ObjectKind, QualifiedName,
};

use super::{Ddl, DdlEnvironment, SchemaPlacement, is_system_schema, table::column_position};

impl Ddl<'_> {
    pub(crate) fn create_schema(&mut self, command: &CreateSchema) -> Result<(), PlanError> {
        let owner = match &command.owner {
            Some(owner) => self.role(owner)?,
            None => self.env.current_role,
        };
        // AUTHORIZATION CURRENT_USER without a name gives the schema the name of that role.
        let role = self
            .catalog
            .roles
            .get(&owner)
            .filter(|_| command.owner.as_ref() == Some(&command.name));
        let name = &role.map_or(&command.name, |role| &role.name).clone();
        if self.catalog.schema_by_name(name).is_some() {
            let message = format!("schema \"{name}\" already exists");
            if command.if_not_exists {
                self.notice("42P06", format!("{message}, skipping"));
                return Ok(());
            }
            return Err(PlanError::new(PlanErrorKind::DuplicateSchema, message));
        }
        // A session creates this schema as the first role, for its first large object.
        if (name.as_str(), self.env.current_role)
            != (LARGE_OBJECT_SCHEMA, cortex_query_planner::catalog::edit::SUPERUSER)
        {
            check_schema_name(name)?;
        }
        let home = match command.home {
            Some(home) => {
                let home = ShardId(home);
                if !self.env.shards.contains(&home) {
                    return Err(PlanError::new(
                        PlanErrorKind::InvalidParameterValue,
                        format!("shard {home} does not exist"),
                    )
                    .with_hint("List the shards with SELECT shard_id FROM cortex.shards."));
                }
                home
            }
            None => self.next_home(),
        };
        // `public` keeps its OID when it is recreated, because it contains the types of extensions.
        let oid = match name.as_str() {
            "public"
                if !self.catalog.schemas.contains_key(&PUBLIC)
                    && self.catalog.current_database() == DATABASE =>
            {
                PUBLIC
            }
            _ => self.catalog.ids.oid()?,
        };
        self.catalog.put_schema(Schema {
            oid,
            name: name.clone(),
            owner,
            home,
            database: self.catalog.current_database(),
            grants: Default::default(),
        });
        self.create_schema_elements(name, owner, &command.elements)
    }

    /// Runs the elements with the new schema first in the search path. Sequences are created
    /// first, then tables, views and indexes, so that an element may precede what it uses.
    fn create_schema_elements(
        &mut self,
        schema: &str,
        owner: Oid,
        elements: &[DdlCommand],
    ) -> Result<(), PlanError> {
        let mut ordered = Vec::with_capacity(elements.len());
        for element in elements {
            let (pass, name) = match element {
                DdlCommand::CreateSequence { name, .. } => (0, Some(name)),
                DdlCommand::CreateTable(table) => (1, Some(&table.name)),
                DdlCommand::CreateView(view) => (2, Some(&view.name)),
                DdlCommand::CreateIndex(index) => (3, Some(&index.table)),
                _ => (4, None),
            };
            if let Some(other) = name.and_then(|name| name.schema.as_ref())
                && other != schema
            {
                let message = format!(
                    "CREATE specifies a schema ({other}) different from the one being created ({schema})"
                );
                return Err(PlanError::new(PlanErrorKind::InvalidSchemaDefinition, message));
            }
            ordered.push((pass, element));
        }
        ordered.sort_by_key(|(pass, _)| *pass);
        let search_path = [&[schema.to_owned()], self.env.search_path].concat();
        let env = DdlEnvironment { search_path: &search_path, current_role: owner, ..*self.env };
        for (_, element) in ordered {
            let before = Arc::new(std::mem::take(&mut self.catalog));
            let plan = super::plan(element, &before, &env)?;
            self.catalog = Arc::unwrap_or_clone(plan.catalog);
            self.work.extend(plan.work);
            self.notices.extend(plan.notices);
        }
        Ok(())
    }

    fn next_home(&self) -> ShardId {
        let default = self.catalog.schemas.get(&PUBLIC).map(|schema| schema.home);
        // A draining shard gets no new schemas.
        let default = default.filter(|home| self.env.shards.contains(home));
        let default = default.or(self.env.shards.first().copied()).unwrap_or(ShardId::HOME);
        match self.env.schema_placement {
            SchemaPlacement::Home => default,
            SchemaPlacement::RoundRobin => {
                let users = self.catalog.schemas.keys();
                let users =
                    users.filter(|oid| !is_system_schema(**oid) && !self.is_temporary(**oid));
                let place = users.count() % self.env.shards.len().max(1);
                self.env.shards.get(place).copied().unwrap_or(default)
            }
        }
    }

    pub(crate) fn rename_schema(&mut self, name: &str, to: &str) -> Result<(), PlanError> {
        let schema = self.schema(name)?;
        if self.catalog.schema_by_name(to).is_some() {
            return Err(PlanError::new(
                PlanErrorKind::DuplicateSchema,
                format!("schema \"{to}\" already exists"),
            ));
        }
        if is_system_schema(schema.oid) {
            return Err(PlanError::new(
                PlanErrorKind::InsufficientPrivilege,
                format!("permission denied for schema {name}"),
            ));
        }
        check_schema_name(to)?;
        let inside = self.catalog.tables.values().filter(|table| table.schema == schema.oid);
        for oid in inside.map(|table| table.descriptor.oid).collect::<Vec<_>>() {
            let mut table = self.next_version(oid)?;
            Arc::make_mut(&mut table.descriptor).schema = to.to_owned();
            self.catalog.put_table(table);
        }
        self.catalog.put_schema(Schema { name: to.to_owned(), ..Schema::clone(&schema) });
        Ok(())
    }

    pub(crate) fn schema_owner(
        &mut self,
        name: &str,
        actions: &[AlterAction],
    ) -> Result<(), PlanError> {
        let schema = self.schema(name)?;
        for action in actions {
            if let AlterAction::OwnerTo(role) = action {
                let owner = self.role(role)?;
                self.catalog.set_owner(schema.oid, owner);
            }
        }
        Ok(())
    }

    pub(crate) fn comment(
        &mut self,
        target: &CommentTarget,
        text: Option<&str>,
    ) -> Result<(), PlanError> {
        let key = self.comment_key(target)?;
        if key.class == class::EXTENSION {
            self.catalog.put_extension(key.object, text);
            return Ok(());
        }
        match text {
            Some(text) => self.catalog.comments.insert(key, Arc::from(text)),
            None => self.catalog.comments.remove(&key),
        };
        Ok(())
    }

    fn comment_key(&self, target: &CommentTarget) -> Result<CommentKey, PlanError> {
        let key = |class, object| CommentKey { class, object, column: 0 };
        Ok(match target {
            CommentTarget::Relation(kind, name) => {
                let oid = self.relation_of_kind(*kind, name)?;
                key(class::RELATION, oid)
            }
            CommentTarget::Column(name, column) => self.column_comment(name, column)?,
            CommentTarget::Constraint(name, table) => {
                let table = self.table(table)?;
                let names = table.constraint_names().into_iter();
                let found = names.zip(table.constraint_oids()).find(|(other, _)| other == name);
                match found {
                    Some((_, oid)) => key(class::CONSTRAINT, oid),
                    None => {
                        return Err(PlanError::new(
                            PlanErrorKind::UndefinedObject,
                            format!(
                                "constraint \"{name}\" for table \"{}\" does not exist",
                                table.descriptor.name
                            ),
                        ));
                    }
                }
            }
            CommentTarget::DomainConstraint(name, domain) => {
                let ty = self.user_type(domain)?;
                let mut checks = ty.domain().into_iter().flat_map(|domain| &domain.checks);
                let check = checks.find(|check| check.name == *name).ok_or_else(|| {
                    let message =
                        format!("constraint \"{name}\" for domain {domain} does not exist");
                    PlanError::new(PlanErrorKind::UndefinedObject, message)
                })?;
                key(class::CONSTRAINT, check.oid)
            }
            CommentTarget::Policy(name, table) => {
                key(class::POLICY, self.policy(name, table)?.1.oid)
            }
            CommentTarget::Trigger(name, table) => {
                key(class::TRIGGER, self.trigger(name, table)?.1)
            }
            CommentTarget::Routine(name) => key(class::PROC, self.routine(name)?.oid),
            CommentTarget::Type(name) => key(class::TYPE, self.user_type(name)?.oid),
            CommentTarget::Schema(name) => key(class::SCHEMA, self.schema(name)?.oid),
            CommentTarget::Publication(name) => {
                key(class::PUBLICATION, self.own_publication(name)?.oid)
            }
            CommentTarget::SchemaObject(class, name) => {
                let object = self.own_schema_object(*class, name)?;
                key(object.class_oid(), object.oid)
            }
            CommentTarget::Statistics(name) => key(class::STATISTICS, self.own_statistics(name)?),
            CommentTarget::Role(name) => key(class::ROLE, self.role(name)?),
            CommentTarget::Extension(name) => match extension(name) {
                Some(oid) => key(class::EXTENSION, oid),
                None => {
                    return Err(PlanError::new(
                        PlanErrorKind::UndefinedObject,
                        format!("extension \"{name}\" does not exist"),
                    ));
                }
            },
            CommentTarget::Database(name) => match self.catalog.database_by_name(name) {
                Some(database) => key(class::DATABASE, database),
                None => {
                    let message = format!("database \"{name}\" does not exist");
                    return Err(PlanError::new(PlanErrorKind::UndefinedObject, message));
                }
            },
        })
    }

    fn column_comment(&self, name: &QualifiedName, column: &str) -> Result<CommentKey, PlanError> {
        let Some(oid) = self.lookup(name)? else { return Err(super::undefined_relation(name)) };
        let position = match self.catalog.views.get(&oid) {
            Some(view) => view
                .columns
                .iter()
                .position(|(other, _)| other == column)
                .ok_or_else(|| super::undefined_column(column, &view.name))?,
            None => column_position(&*self.table(name)?, column)?,
        };
        Ok(CommentKey { class: class::RELATION, object: oid, column: position as i32 + 1 })
    }

    fn relation_of_kind(&self, kind: ObjectKind, name: &QualifiedName) -> Result<Oid, PlanError> {
        match self.lookup(name)? {
            Some(oid) if self.kind_of(oid) == kind => Ok(oid),
            Some(_) => {
                let article = if kind == ObjectKind::Index { "an" } else { "a" };
                Err(PlanError::new(
                    PlanErrorKind::WrongObjectType,
                    format!("\"{}\" is not {article} {}", name.name, kind.word()),
                ))
            }
            None => Err(super::undefined_relation(name)),
        }
    }
}

fn check_schema_name(name: &str) -> Result<(), PlanError> {
    if !name.starts_with("pg_") {
        return Ok(());
    }
    Err(PlanError::new(PlanErrorKind::ReservedName, format!("unacceptable schema name \"{name}\""))
        .with_detail("The prefix \"pg_\" is reserved for system schemas."))
}
