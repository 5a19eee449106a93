//! CREATE, ALTER and DROP of collations, operators and text search objects.

mod collation;
mod operator;
pub(crate) mod options;
mod text_search;

use std::sync::Arc;

use cortex_query_planner::{
    PlanError, PlanErrorKind,
    catalog::{
        dependencies::Object,
        schema_objects::{ObjectDefinition, Operator, SINCE, SchemaObject},
    },
};
use cortex_shard_api::{Oid, collation::Collation, value::text_search::object_oid};
use cortex_sql_parser::ddl::{
    QualifiedName,
    schema_object::{DefinitionOption, ObjectAction, ObjectChange, ObjectClass, ObjectCommand},
};

use self::options::Options;
use crate::Ddl;

fn is_built_in(class: ObjectClass, name: &QualifiedName) -> bool {
    match text_search::type_of(class) {
        Some(ty) => matches!(object_oid(ty, &name.to_string()), Some(Ok(_))),
        None => {
            name.schema.as_ref().is_none_or(|it| it == "pg_catalog")
                && Collation::by_name(&name.name).is_some()
        }
    }
}

impl Ddl<'_> {
    pub(crate) fn object_command(&mut self, command: &ObjectCommand) -> Result<(), PlanError> {
        let class = command.class;
        match &command.action {
            ObjectAction::Create { name, if_not_exists, options } => {
                self.create_object(class, name, *if_not_exists, options)?;
            }
            ObjectAction::Alter { name, change } => self.alter_object(class, name, change)?,
            ObjectAction::Drop { names, if_exists, cascade } => {
                self.drop_schema_objects(class, names, *if_exists, *cascade)?;
            }
        }
        if text_search::type_of(class).is_none() {
            Ok(())
        } else {
            self.follow_search_definitions()
        }
    }

    /// Finds a user's object that a command names.
    fn schema_object(
        &self,
        class: ObjectClass,
        name: &QualifiedName,
    ) -> Result<Arc<SchemaObject>, PlanError> {
        let (words, schema) = (class.words(), name.schema.as_deref());
        if is_built_in(class, name) {
            return Err(PlanError::unsupported(
                format!("built-in {words} \"{name}\" cannot be changed"),
                "Create a copy with another name, and change the copy.",
            ));
        }
        schema.map_or(Ok(()), |it| self.authority().require_usage(it))?;
        let own = match class {
            ObjectClass::Operator => self.operator_key(&name.name)?,
            _ => name.name.clone(),
        };
        let found = self.catalog.find_schema_object(class, self.env.search_path, schema, &own);
        found.cloned().ok_or_else(|| {
            let message = format!("{words} \"{name}\" does not exist");
            PlanError::new(
                if class == ObjectClass::Operator {
                    PlanErrorKind::UndefinedFunction
                } else {
                    PlanErrorKind::UndefinedObject
                },
                message,
            )
        })
    }

    pub(crate) fn own_schema_object(
        &self,
        class: ObjectClass,
        name: &QualifiedName,
    ) -> Result<Arc<SchemaObject>, PlanError> {
        let object = self.schema_object(class, name)?;
        self.authority().require_owner(object.oid).map(|()| object)
    }

    /// Fails unless a new or renamed object can have this name in this schema.
    fn check_object_name(
        &self,
        class: ObjectClass,
        schema: Oid,
        name: &str,
    ) -> Result<(), PlanError> {
        let words = class.words();
        if self.is_temporary(schema) {
            return Err(PlanError::unsupported(
                format!("a {words} cannot be temporary"),
                "Use a permanent schema.",
            ));
        }
        self.catalog.schema_object_by_name(class, schema, name).map_or(Ok(()), |_| {
            let name = if class == ObjectClass::Operator {
                name.split('(').next().unwrap_or(name)
            } else {
                name
            };
            let message = format!("{words} \"{name}\" already exists");
            // PostgreSQL leaves text search objects to the unique index of their catalog.
            let kind = match class {
                ObjectClass::Collation => PlanErrorKind::DuplicateObject,
                ObjectClass::Operator => PlanErrorKind::State("42723"),
                _ => PlanErrorKind::State("23505"),
            };
            Err(PlanError::new(kind, message))
        })
    }

    fn create_object(
        &mut self,
        class: ObjectClass,
        name: &QualifiedName,
        if_not_exists: bool,
        options: &[DefinitionOption],
    ) -> Result<(), PlanError> {
        self.require_version(SINCE, &format!("a user's {}", class.words()))?;
        let (schema, name) = (self.creation_schema(name)?.oid, name.name.clone());
        match self.check_object_name(class, schema, &name) {
            Err(error) if if_not_exists && error.kind == PlanErrorKind::DuplicateObject => {
                self.notice("42710", format!("{}, skipping", error.message));
                return Ok(());
            }
            checked => checked?,
        }
        let (oid, options) = (self.catalog.ids.oid()?, Options::new(class.words(), options)?);
        let definition = match class {
            ObjectClass::Collation => self.define_collation(oid, options)?,
            ObjectClass::Operator => self.define_operator(&name, options)?,
            ObjectClass::SearchConfiguration => self.define_configuration(options)?,
            ObjectClass::SearchDictionary => text_search::define_dictionary(options)?,
        };
        let name = match &definition {
            ObjectDefinition::Operator(it) => Operator::name(&it.symbol, it.operands),
            _ => name,
        };
        self.check_object_name(class, schema, &name)?;
        let owner = self.env.current_role;
        self.catalog.put_schema_object(SchemaObject { oid, schema, owner, name, definition });
        Ok(())
    }

    fn alter_object(
        &mut self,
        class: ObjectClass,
        name: &QualifiedName,
        change: &ObjectChange,
    ) -> Result<(), PlanError> {
        // No stored key depends on the rules of a collation.
        if *change == ObjectChange::RefreshVersion {
            if !is_built_in(class, name) {
                self.own_schema_object(class, name)?;
            }
            self.notice("00000", "version has not changed");
            return Ok(());
        }
        let mut object = Arc::unwrap_or_clone(self.own_schema_object(class, name)?);
        match (change, &mut object.definition) {
            (ObjectChange::OwnerTo(role), _) => {
                if !self.authority().is_superuser {
                    self.require_transfer(Some(object.oid), role)?;
                }
                object.owner = self.role(role)?;
            }
            (ObjectChange::RenameTo(name), _) => {
                self.require_creation_beside(Some(object.oid))?;
                self.check_object_name(class, object.schema, name)?;
                object.name.clone_from(name);
            }
            (ObjectChange::SetSchema(name), _) => {
                let schema = self.creation_schema(&QualifiedName {
                    schema: Some(name.clone()),
                    name: object.name.clone(),
                    position: None,
                })?;
                if schema.oid != object.schema {
                    self.check_object_name(class, schema.oid, &object.name)?;
                }
                object.schema = schema.oid;
            }
            (ObjectChange::Options(options), ObjectDefinition::SearchDictionary(dictionary)) => {
                text_search::set_options(dictionary, Options::new(class.words(), options)?)?;
            }
            (ObjectChange::Options(options), ObjectDefinition::Operator(_)) => {
                self.skip_operator_hints(Options::new(class.words(), options)?)?;
            }
            (change, ObjectDefinition::SearchConfiguration(mapping)) => {
                self.change_mapping(mapping, change)?;
            }
            _ => return Err(PlanError::new(PlanErrorKind::Internal, "change of another class")),
        }
        self.catalog.put_schema_object(object);
        Ok(())
    }

    fn drop_schema_objects(
        &mut self,
        class: ObjectClass,
        names: &[QualifiedName],
        if_exists: bool,
        cascade: bool,
    ) -> Result<(), PlanError> {
        let mut objects = Vec::new();
        for name in names {
            match self.schema_object(class, name) {
                Ok(object) => {
                    if !self.authority().acts_as(self.schema_by_oid(object.schema)?.owner) {
                        self.authority().require_owner(object.oid)?;
                    }
                    objects.push(Object::SchemaObject(object.oid));
                }
                Err(error) if if_exists && error.message.ends_with("does not exist") => {
                    self.notice("00000", format!("{}, skipping", error.message));
                }
                Err(error) => return Err(error),
            }
        }
        self.drop_with_dependents(&objects, cascade)
    }
}
