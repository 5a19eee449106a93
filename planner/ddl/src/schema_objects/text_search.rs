//! The definitions of text search configurations and dictionaries.

use cortex_query_planner::{
    PlanError, PlanErrorKind,
    catalog::schema_objects::{ObjectDefinition, SearchDictionary, Template},
};
use cortex_shard_api::{
    Oid, SqlType,
    value::text_search::{
        TOKEN_TYPES,
        defined::{Definitions, Mapping},
        object_oid,
    },
};
use cortex_sql_parser::ddl::{
    QualifiedName,
    schema_object::{ObjectChange, ObjectClass},
};

use super::options::{Options, syntax, text_of};
use crate::Ddl;

/// For one type of token. Each call carries the mapping.
const DICTIONARIES_MAX: usize = 32;

/// Returns the type whose values name the objects of a text search class.
pub(super) fn type_of(class: ObjectClass) -> Option<SqlType> {
    match class {
        ObjectClass::Collation | ObjectClass::Operator => None,
        ObjectClass::SearchConfiguration => Some(SqlType::Regconfig),
        ObjectClass::SearchDictionary => Some(SqlType::Regdictionary),
    }
}

fn required(what: &str) -> PlanError {
    PlanError::new(
        PlanErrorKind::InvalidObjectDefinition,
        format!("text search {what} is required"),
    )
}

fn undefined(message: String) -> PlanError {
    PlanError::new(PlanErrorKind::UndefinedObject, message)
}

/// Returns the positions of token types in a mapping, each once.
fn positions(tokens: &[String]) -> Result<std::collections::BTreeSet<usize>, PlanError> {
    let position = |token: &String| {
        TOKEN_TYPES.iter().position(|it| it.0 == token).ok_or_else(|| {
            let message = format!("token type \"{token}\" does not exist");
            PlanError::new(PlanErrorKind::InvalidParameterValue, message)
        })
    };
    tokens.iter().map(position).collect()
}

pub(super) fn define_dictionary(mut options: Options<'_>) -> Result<ObjectDefinition, PlanError> {
    let name = options.name("template")?.ok_or_else(|| required("template"))?;
    let template = match name.name.as_str() {
        "simple" => Template::Simple,
        "snowball" => Template::Snowball,
        "unaccent" => Template::Unaccent,
        "ispell" | "synonym" | "thesaurus" => {
            return Err(PlanError::unsupported(
                format!("text search template \"{name}\" is not supported, because it reads files"),
                "Use the template simple, snowball or unaccent. ts_rewrite can apply synonyms.",
            ));
        }
        _ => return Err(undefined(format!("text search template \"{name}\" does not exist"))),
    };
    let mut dictionary = SearchDictionary { template, options: Vec::new() };
    set_options(&mut dictionary, options)?;
    Ok(ObjectDefinition::SearchDictionary(dictionary))
}

/// An option without a value is removed.
pub(super) fn set_options(
    dictionary: &mut SearchDictionary,
    options: Options<'_>,
) -> Result<(), PlanError> {
    for option in options.rest() {
        dictionary.options.retain(|it| it.0 != option.name);
        if option.value.is_some() {
            dictionary.options.push((option.name.clone(), text_of(option)?));
        }
    }
    dictionary.build().map(drop)
}

impl Ddl<'_> {
    /// Resolves the name of a configuration or dictionary, which may be built in.
    fn search_object(&self, class: ObjectClass, name: &QualifiedName) -> Result<u32, PlanError> {
        match type_of(class).and_then(|ty| object_oid(ty, &name.to_string())) {
            Some(Ok(oid)) => Ok(oid),
            _ => Ok(self.schema_object(class, name)?.oid.0),
        }
    }

    pub(super) fn define_configuration(
        &self,
        mut options: Options<'_>,
    ) -> Result<ObjectDefinition, PlanError> {
        let (parser, source) = (options.name("parser")?, options.name("copy")?);
        options.end()?;
        let mapping = match (parser, source) {
            (Some(_), Some(_)) => {
                return Err(syntax("cannot specify both PARSER and COPY options"));
            }
            (None, None) => return Err(required("parser")),
            (Some(parser), None) if parser.name == "default" => vec![Vec::new(); TOKEN_TYPES.len()],
            (Some(parser), None) => {
                return Err(undefined(format!("text search parser \"{parser}\" does not exist"))
                    .with_hint("The only parser is \"default\"."));
            }
            (None, Some(source)) => {
                let oid = self.search_object(ObjectClass::SearchConfiguration, &source)?;
                if let Some(object) = self.catalog.schema_objects.get(&Oid(oid)) {
                    return Ok(object.definition.clone());
                }
                let built_in = Definitions::default().configuration(oid).map(|it| it.mapping());
                built_in.ok_or_else(|| required("configuration"))?
            }
        };
        Ok(ObjectDefinition::SearchConfiguration(mapping))
    }

    pub(super) fn change_mapping(
        &mut self,
        mapping: &mut Mapping,
        change: &ObjectChange,
    ) -> Result<(), PlanError> {
        let dictionary = |name| self.search_object(ObjectClass::SearchDictionary, name);
        match change {
            ObjectChange::SetMapping { dictionaries, .. }
                if dictionaries.len() > DICTIONARIES_MAX =>
            {
                let message =
                    format!("a token type can have at most {DICTIONARIES_MAX} dictionaries");
                return Err(PlanError::new(PlanErrorKind::TooComplex, message));
            }
            ObjectChange::SetMapping { is_added, tokens, dictionaries } => {
                let tokens = positions(tokens)?;
                let oids = dictionaries.iter().map(dictionary).collect::<Result<Vec<_>, _>>()?;
                for at in tokens {
                    if *is_added && !mapping[at].is_empty() {
                        let message = format!(
                            "mapping for token type \"{}\" already exists",
                            TOKEN_TYPES[at].0
                        );
                        return Err(PlanError::new(PlanErrorKind::State("23505"), message)
                            .with_hint("Use ALTER MAPPING to replace it."));
                    }
                    mapping[at].clone_from(&oids);
                }
            }
            ObjectChange::ReplaceDictionary { tokens, old, new } => {
                let (tokens, old, new) = (positions(tokens)?, dictionary(old)?, dictionary(new)?);
                let lists = mapping.iter_mut().enumerate();
                let lists = lists.filter(|it| tokens.is_empty() || tokens.contains(&it.0));
                lists.flat_map(|it| it.1).filter(|it| **it == old).for_each(|it| *it = new);
            }
            ObjectChange::DropMapping { if_exists, tokens } => {
                for at in positions(tokens)? {
                    let missing =
                        format!("mapping for token type \"{}\" does not exist", TOKEN_TYPES[at].0);
                    match std::mem::take(&mut mapping[at]).is_empty() {
                        true if *if_exists => self.notice("00000", format!("{missing}, skipping")),
                        true => return Err(undefined(missing)),
                        false => {}
                    }
                }
            }
            _ => return Err(PlanError::new(PlanErrorKind::Internal, "change of another class")),
        }
        Ok(())
    }
}
