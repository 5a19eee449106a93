//! Collations, operators and text search objects that users define. They have a schema and an
//! owner, but no privileges.

use std::sync::Arc;

use cortex_errors::{PlanError, PlanErrorKind};
use cortex_shard_api::{
    Oid, SqlType,
    collation::Collation,
    revision::DEFINITIONS,
    value::text_search::{
        config_named,
        defined::{Definitions, Dictionary, Mapping},
    },
};
pub use cortex_sql_parser::ddl::schema_object::ObjectClass;
use serde::{Deserialize, Serialize};

use crate::{
    Catalog, Namespace,
    aggregates::Support,
    dependencies::{Object, type_object},
    edit::class,
    naming::split_qualified,
    routines::DeclaredType,
};

/// The first protocol version with these objects and with aggregates.
pub const SINCE: u32 = 14;

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct SchemaObject {
    pub oid: Oid,
    pub schema: Oid,
    pub owner: Oid,
    pub name: String,
    pub definition: ObjectDefinition,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum ObjectDefinition {
    Collation {
        collation: Collation,
        /// The locale as it was written.
        locale: String,
    },
    SearchConfiguration(Mapping),
    SearchDictionary(SearchDictionary),
    Operator(Operator),
}

/// A binary operator. Stored expressions and views call its function instead.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Operator {
    pub symbol: String,
    pub operands: [DeclaredType; 2],
    pub returns: DeclaredType,
    pub function: Support,
}

impl Operator {
    /// Returns `SchemaObject::name`, which is unique in a schema.
    pub fn name(symbol: &str, [left, right]: [DeclaredType; 2]) -> String {
        format!("{symbol}({},{})", left.oid(), right.oid())
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Template {
    Simple,
    Snowball,
    Unaccent,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct SearchDictionary {
    pub template: Template,
    pub options: Vec<(String, String)>,
}

impl SearchDictionary {
    /// Returns the dictionary that the options describe.
    pub fn build(&self) -> Result<Dictionary, PlanError> {
        let invalid = |message| PlanError::new(PlanErrorKind::InvalidParameterValue, message);
        let language = |option: &str, name: &str| {
            config_named(name).filter(|it| it.name.eq_ignore_ascii_case(name)).ok_or_else(|| {
                PlanError::unsupported(
                    format!("{option} \"{name}\" of a text search dictionary is not supported"),
                    "Name one of the languages that pg_ts_config lists. The server reads no files.",
                )
            })
        };
        let plain = language("language", "simple")?;
        let mut stop_words = plain;
        let mut stemmer = (self.template == Template::Simple).then_some(plain);
        for (option, value) in &self.options {
            match (self.template, option.as_str()) {
                (Template::Simple | Template::Snowball, "stopwords") => {
                    stop_words = language(option, value)?;
                }
                (Template::Snowball, "language") => stemmer = Some(language(option, value)?),
                (Template::Simple, "accept") => {
                    let accepts = boolean(option, value)?;
                    stemmer = stemmer.filter(|_| accepts);
                }
                (Template::Unaccent, "rules") if value == "unaccent" => {}
                (Template::Unaccent, "rules") => {
                    return Err(PlanError::unsupported(
                        format!("rules \"{value}\" of a text search dictionary are not supported"),
                        "Use rules = 'unaccent'. The server reads no files.",
                    ));
                }
                _ => {
                    return Err(invalid(format!(
                        "unrecognized dictionary parameter: \"{option}\""
                    )));
                }
            }
        }
        match self.template {
            Template::Unaccent if self.options.is_empty() => {
                Err(invalid("missing Rules parameter".to_owned()))
            }
            Template::Unaccent => Ok(Dictionary::Unaccent),
            Template::Snowball if stemmer.is_none() => {
                Err(invalid("missing Language parameter".to_owned()))
            }
            Template::Simple | Template::Snowball => Ok(Dictionary::Words { stop_words, stemmer }),
        }
    }
}

/// Reads the value of a Boolean option in a definition.
pub fn boolean(option: &str, value: &str) -> Result<bool, PlanError> {
    match value.to_ascii_lowercase().as_str() {
        "true" | "on" | "1" => Ok(true),
        "false" | "off" | "0" => Ok(false),
        _ => {
            Err(PlanError::new(PlanErrorKind::Syntax, format!("{option} requires a Boolean value")))
        }
    }
}

/// Returns the class of the objects that the values of a type name.
pub fn class_named_by(ty: SqlType) -> Option<ObjectClass> {
    match ty {
        SqlType::Regcollation => Some(ObjectClass::Collation),
        SqlType::Regconfig => Some(ObjectClass::SearchConfiguration),
        SqlType::Regdictionary => Some(ObjectClass::SearchDictionary),
        _ => None,
    }
}

/// Returns the node of the dependency graph, unless the OID is that of a built-in object.
pub(crate) fn node(oid: u32) -> Option<Object> {
    (oid >= Oid::FIRST_USER.0 && !Oid::EXTENSIONS.contains(&oid))
        .then_some(Object::SchemaObject(Oid(oid)))
}

pub(crate) fn collation_node(collation: Option<Collation>) -> Option<Object> {
    node(collation?.user_oid()?)
}

impl SchemaObject {
    pub fn class(&self) -> ObjectClass {
        match self.definition {
            ObjectDefinition::Collation { .. } => ObjectClass::Collation,
            ObjectDefinition::SearchConfiguration(_) => ObjectClass::SearchConfiguration,
            ObjectDefinition::SearchDictionary(_) => ObjectClass::SearchDictionary,
            ObjectDefinition::Operator(_) => ObjectClass::Operator,
        }
    }

    /// Returns the OID of the system catalog that lists the object.
    pub fn class_oid(&self) -> Oid {
        match self.class() {
            ObjectClass::Collation => class::COLLATION,
            ObjectClass::Operator => class::OPERATOR,
            ObjectClass::SearchConfiguration => class::SEARCH_CONFIGURATION,
            ObjectClass::SearchDictionary => class::SEARCH_DICTIONARY,
        }
    }

    pub fn collation(&self) -> Option<Collation> {
        match self.definition {
            ObjectDefinition::Collation { collation, .. } => Some(collation),
            _ => None,
        }
    }

    pub fn operator(&self) -> Option<&Operator> {
        if let ObjectDefinition::Operator(it) = &self.definition { Some(it) } else { None }
    }

    /// Returns the objects that this one needs, other than its schema.
    pub fn uses(&self) -> Vec<Object> {
        if let Some(Operator { operands, function, .. }) = self.operator() {
            let types = operands.iter().filter_map(|it| match *it {
                DeclaredType::Value(ty, domain) => type_object(ty, domain),
                DeclaredType::Pseudo(_) => None,
            });
            return types
                .chain(function.built_in.is_none().then_some(Object::Routine(function.oid)))
                .collect();
        }
        let ObjectDefinition::SearchConfiguration(mapping) = &self.definition else {
            return Vec::new();
        };
        mapping.iter().flatten().filter_map(|it| node(*it)).collect()
    }
}

impl Catalog {
    #[doc(hidden)]
    pub fn put_schema_object(&mut self, object: SchemaObject) {
        self.schema_objects.insert(object.oid, Arc::new(object));
    }

    #[doc(hidden)]
    pub fn schema_object_by_name(
        &self,
        class: ObjectClass,
        schema: Oid,
        name: &str,
    ) -> Option<&Arc<SchemaObject>> {
        self.schema_objects
            .values()
            .find(|it| (it.schema, it.class(), &*it.name) == (schema, class, name))
    }

    /// Finds a user's object in a schema, or else through a search path.
    #[doc(hidden)]
    pub fn find_schema_object(
        &self,
        class: ObjectClass,
        path: &[String],
        schema: Option<&str>,
        name: &str,
    ) -> Option<&Arc<SchemaObject>> {
        let in_schema = |schema: &str| {
            self.schema_object_by_name(class, self.schema_by_name(schema)?.oid, name)
        };
        schema.map_or_else(|| path.iter().find_map(|it| in_schema(it)), in_schema)
    }

    /// Finds the user's object that the text of a `regconfig` or a similar type names.
    #[doc(hidden)]
    pub fn schema_object_of_text(
        &self,
        ty: SqlType,
        path: &[String],
        text: &str,
    ) -> Option<&Arc<SchemaObject>> {
        let (class, mut parts) = (class_named_by(ty)?, split_qualified(text)?);
        let (name, schema) = (parts.pop()?, parts.pop());
        self.find_schema_object(class, path, schema.as_deref(), &name)
    }

    /// Returns the signature of a text search function with the definitions that a call needs: those
    /// for one configuration or dictionary, or all if the first argument is not a constant.
    #[doc(hidden)]
    pub fn with_search_definitions(
        &self,
        signature: &str,
        constant: Option<u32>,
    ) -> Option<String> {
        let mut pending = match constant {
            Some(oid) => vec![Oid(oid)],
            None => self.schema_objects.keys().copied().collect(),
        };
        let mut definitions = Definitions::default();
        while let Some(oid) = pending.pop() {
            let Some(object) = self.schema_objects.get(&oid) else { continue };
            pending.extend(object.uses().into_iter().map(Object::owner));
            match &object.definition {
                ObjectDefinition::SearchConfiguration(mapping) => {
                    definitions.mappings.insert(oid.0, mapping.clone());
                }
                ObjectDefinition::SearchDictionary(dictionary) => {
                    definitions.dictionaries.extend(dictionary.build().ok().map(|it| (oid.0, it)));
                }
                ObjectDefinition::Collation { .. } | ObjectDefinition::Operator(_) => {}
            }
        }
        let text = Some(definitions.to_string()).filter(|it| !it.is_empty())?;
        let (name, arguments) = signature.split_once('(')?;
        Some(format!("{name}{DEFINITIONS}{text}({arguments}"))
    }
}

impl Namespace {
    /// Fails if PostgreSQL would prefer a user's object to the built-in one of this unqualified
    /// name. Stored definitions print built-in names without a schema, so these must keep their meaning.
    #[doc(hidden)]
    pub fn refuse_hidden_built_in(&self, class: ObjectClass, name: &str) -> Result<(), PlanError> {
        let end = self.search_path.iter().position(|it| it == "pg_catalog").unwrap_or(0);
        self.catalog.find_schema_object(class, &self.search_path[..end], None, name).map_or(
            Ok(()),
            |_| {
                let message =
                    format!("{} \"{name}\" is also the name of a built-in object", class.words());
                Err(PlanError::unsupported(message, "Qualify the name with its schema."))
            },
        )
    }

    /// Resolves the name after COLLATE. A built-in collation hides those of the search path.
    #[doc(hidden)]
    pub fn collation(&self, schema: Option<&str>, name: &str) -> Result<Collation, PlanError> {
        cortex_sql_parser::collation::find(schema, name).or_else(|error| {
            let (class, path) = (ObjectClass::Collation, &self.search_path);
            let found = self.catalog.find_schema_object(class, path, schema, name);
            found.and_then(|it| it.collation()).ok_or_else(|| error.into())
        })
    }
}
