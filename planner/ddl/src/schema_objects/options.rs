//! Reads the list of options that defines a collation, a text search object or an aggregate.

use cortex_query_planner::{PlanError, PlanErrorKind, catalog::schema_objects::boolean};
use cortex_sql_parser::ddl::{
    QualifiedName,
    schema_object::{DefinitionOption, OptionValue},
};

/// Limits the quadratic search for repeated names. An aggregate can have about twenty options.
const OPTIONS_MAX: usize = 100;

/// The options that have not been read yet.
pub(crate) struct Options<'a> {
    /// The class of the object, for messages.
    class: &'static str,
    left: Vec<&'a DefinitionOption>,
}

pub(crate) fn syntax(message: impl Into<String>) -> PlanError {
    PlanError::new(PlanErrorKind::Syntax, message)
}

/// Returns the value of an option as a string.
pub(crate) fn text_of(option: &DefinitionOption) -> Result<String, PlanError> {
    match &option.value {
        Some(OptionValue::Text(text) | OptionValue::Operator(text)) => Ok(text.clone()),
        Some(OptionValue::Name(name)) => Ok(name.to_string()),
        Some(OptionValue::Type(_)) | None => {
            Err(syntax(format!("{} requires a parameter", option.name)))
        }
    }
}

impl<'a> Options<'a> {
    pub fn new(class: &'static str, all: &'a [DefinitionOption]) -> Result<Options<'a>, PlanError> {
        if all.len() > OPTIONS_MAX {
            let message = format!("a definition can have at most {OPTIONS_MAX} options");
            return Err(PlanError::new(PlanErrorKind::TooComplex, message));
        }
        if (1..all.len()).any(|at| all[..at].iter().any(|it| it.name == all[at].name)) {
            return Err(syntax("conflicting or redundant options"));
        }
        Ok(Options { class, left: all.iter().collect() })
    }

    pub fn take(&mut self, name: &str) -> Option<&'a DefinitionOption> {
        Some(self.left.remove(self.left.iter().position(|it| it.name == name)?))
    }

    pub fn text(&mut self, name: &str) -> Result<Option<String>, PlanError> {
        self.take(name).map(text_of).transpose()
    }

    pub fn name(&mut self, name: &str) -> Result<Option<QualifiedName>, PlanError> {
        let qualified = |option: &DefinitionOption| match &option.value {
            Some(OptionValue::Name(name)) => Ok(name.clone()),
            _ => Ok(QualifiedName { schema: None, name: text_of(option)?, position: None }),
        };
        self.take(name).map(qualified).transpose()
    }

    /// An option without a value is true.
    pub fn boolean(&mut self, name: &str) -> Result<Option<bool>, PlanError> {
        let value = |it: &DefinitionOption| match it.value {
            None => Ok(true),
            Some(_) => boolean(name, &text_of(it)?),
        };
        self.take(name).map(value).transpose()
    }

    pub fn rest(self) -> Vec<&'a DefinitionOption> {
        self.left
    }

    /// Fails if an option has not been read.
    pub fn end(self) -> Result<(), PlanError> {
        self.left.first().map_or(Ok(()), |it| {
            Err(syntax(format!("{} attribute \"{}\" not recognized", self.class, it.name)))
        })
    }
}
