//! The options of CREATE COLLATION, and the names after COLLATE in other commands.

use cortex_query_planner::{PlanError, PlanErrorKind, catalog::schema_objects::ObjectDefinition};
use cortex_shard_api::{Oid, collation::Collation};
use cortex_sql_parser::ddl::{QualifiedName, schema_object::ObjectClass};

use super::options::{Options, syntax};
use crate::Ddl;

const LOCALE_BYTES_MAX: usize = 256;

fn invalid(message: impl Into<String>) -> PlanError {
    PlanError::new(PlanErrorKind::InvalidObjectDefinition, message)
}

/// Returns the collation of a locale of the C library. Only those that order by code point exist.
fn of_system_locale(locale: &str) -> Result<Collation, PlanError> {
    let is_plain = |it: &Collation| it.is_by_code_point() && *it != Collation::DEFAULT;
    Collation::by_name(locale).filter(is_plain).ok_or_else(|| {
        PlanError::unsupported(
            format!("locale \"{locale}\" of the operating system is not supported"),
            "Add provider = icu to the options.",
        )
    })
}

impl Ddl<'_> {
    /// Returns the collation of a COLLATE clause, which the parser resolves only if it is built in.
    pub(crate) fn written_collation(
        &self,
        built_in: Option<Collation>,
        named: Option<&QualifiedName>,
    ) -> Result<Option<Collation>, PlanError> {
        if let Some(collation) =
            built_in.filter(|it| it.user_oid().is_none() && !self.catalog.schema_objects.is_empty())
        {
            self.namespace().refuse_hidden_built_in(ObjectClass::Collation, collation.name())?;
        }
        named.map_or(Ok(built_in), |it| self.collation(it).map(Some))
    }

    fn collation(&self, name: &QualifiedName) -> Result<Collation, PlanError> {
        name.schema.iter().try_for_each(|it| self.authority().require_usage(it))?;
        let found = self.namespace().collation(name.schema.as_deref(), &name.name);
        found.map_err(|error| error.at(name.position))
    }

    pub(super) fn define_collation(
        &self,
        oid: Oid,
        mut options: Options<'_>,
    ) -> Result<ObjectDefinition, PlanError> {
        let (collation, locale) = match options.name("from")? {
            Some(_) if options.take("locale").is_some() => {
                return Err(syntax("conflicting or redundant options"));
            }
            Some(name) => options.end().and_then(|()| self.copy_collation(&name))?,
            None => new_collation(options)?,
        };
        Ok(ObjectDefinition::Collation { collation: collation.copied_to(oid.0), locale })
    }

    fn copy_collation(&self, name: &QualifiedName) -> Result<(Collation, String), PlanError> {
        let source = self.collation(name)?;
        let locale =
            match self.catalog.schema_objects.get(&Oid(source.oid())).map(|it| &it.definition) {
                Some(ObjectDefinition::Collation { locale, .. }) => locale,
                _ if source == Collation::DEFAULT => {
                    return Err(invalid("collation \"default\" cannot be copied"));
                }
                _ if source.name() == "ucs_basic" => "C",
                _ => source.language().unwrap_or(source.name()),
            };
        Ok((source, locale.to_owned()))
    }
}

fn new_collation(mut options: Options<'_>) -> Result<(Collation, String), PlanError> {
    let provider = options.text("provider")?.map_or("libc".to_owned(), |it| it.to_lowercase());
    let (locale, order, ctype) =
        (options.text("locale")?, options.text("lc_collate")?, options.text("lc_ctype")?);
    if options.boolean("deterministic")? == Some(false) {
        return Err(PlanError::unsupported(
            "nondeterministic collations are not supported",
            "For equality that ignores case, use the type citext or a unique index on lower(column).",
        ));
    }
    if let Some(option) = options.take("rules").or_else(|| options.take("version")) {
        return Err(PlanError::unsupported(
            format!("collation attribute \"{}\" is not supported", option.name),
            "Remove the attribute.",
        ));
    }
    options.end()?;
    let missing = |name: &str| invalid(format!("parameter \"{name}\" must be specified"));
    let locale = match (locale, order, ctype) {
        (Some(locale), None, None) => locale,
        (Some(_), ..) => return Err(syntax("conflicting or redundant options")),
        _ if provider != "libc" => return Err(missing("locale")),
        (None, None, _) => return Err(missing("lc_collate")),
        (None, _, None) => return Err(missing("lc_ctype")),
        // All these locales have the same order, and differ in their letters.
        (None, Some(order), Some(ctype)) => of_system_locale(&order).map(|_| ctype)?,
    };
    let collation = match provider.as_str() {
        "icu" if locale.len() > LOCALE_BYTES_MAX => {
            return Err(invalid(format!(
                "an ICU locale can have at most {LOCALE_BYTES_MAX} bytes"
            )));
        }
        "icu" => Collation::of_locale(&locale)?,
        "libc" | "builtin" => of_system_locale(&locale)?,
        _ => return Err(invalid(format!("unrecognized collation provider: {provider}"))),
    };
    Ok((collation, locale))
}
