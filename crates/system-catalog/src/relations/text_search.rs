//! The catalogs of text search: `pg_ts_config`, `pg_ts_dict` and their relatives.

use cortex_planner::catalog::{
    deparse::quote_literal,
    edit::{PG_CATALOG, PUBLIC, SUPERUSER},
    schema_objects::{ObjectDefinition, Template},
};
use cortex_shard_api::{
    Datum, Oid, SqlType, ValueError,
    value::text_search::{
        UNACCENT,
        defined::{Definitions, Mapping},
        objects,
    },
};

use super::{
    Source,
    rows::{Rows, maybe_text, oid, text},
    source::Fill,
};

pub const RELATIONS: &[(&str, Fill)] = &[
    ("pg_ts_config", pg_ts_config),
    ("pg_ts_config_map", pg_ts_config_map),
    ("pg_ts_dict", pg_ts_dict),
    ("pg_ts_parser", pg_ts_parser),
    ("pg_ts_template", pg_ts_template),
];

const DEFAULT_PARSER: Datum = Datum::Oid(3722);

/// The template of `unaccent`, which belongs to that extension like the dictionary.
pub(super) const UNACCENT_TEMPLATE: u32 = UNACCENT + 1;

fn template_oid(template: Template) -> Datum {
    Datum::Oid(match template {
        Template::Simple => 3727,
        Template::Snowball => 13_150,
        Template::Unaccent => UNACCENT_TEMPLATE,
    })
}

/// Returns the OID, name, schema, owner and mapping of each configuration.
fn configurations<'c>(source: &Source<'c>) -> Vec<(Oid, &'c str, Oid, Oid, Mapping)> {
    let built_in =
        objects(SqlType::Regconfig).into_iter().flatten().filter_map(|(name, config)| {
            let mapping = Definitions::default().configuration(config)?.mapping();
            Some((Oid(config), name, PG_CATALOG, SUPERUSER, mapping))
        });
    let defined = source.catalog.schema_objects.values().filter_map(|it| {
        let ObjectDefinition::SearchConfiguration(mapping) = &it.definition else { return None };
        Some((it.oid, it.name.as_str(), it.schema, it.owner, mapping.clone()))
    });
    built_in.chain(defined).collect()
}

fn pg_ts_config(source: &Source<'_>, rows: &mut Rows) -> Result<(), ValueError> {
    for (config, name, schema, owner, _) in configurations(source) {
        rows.push([
            ("oid", oid(config)),
            ("cfgname", text(name)),
            ("cfgnamespace", oid(schema)),
            ("cfgowner", oid(owner)),
            ("cfgparser", DEFAULT_PARSER),
        ]);
    }
    Ok(())
}

fn pg_ts_config_map(source: &Source<'_>, rows: &mut Rows) -> Result<(), ValueError> {
    for (config, .., mapping) in configurations(source) {
        for (token, dictionaries) in (1..).zip(mapping) {
            for (number, dictionary) in (1..).zip(dictionaries) {
                rows.push([
                    ("mapcfg", oid(config)),
                    ("maptokentype", Datum::Int4(token)),
                    ("mapseqno", Datum::Int4(number)),
                    ("mapdict", Datum::Oid(dictionary)),
                ]);
            }
        }
    }
    Ok(())
}

fn pg_ts_dict(source: &Source<'_>, rows: &mut Rows) -> Result<(), ValueError> {
    let mut push = |dictionary, name: &str, schema, owner, template, options: Option<String>| {
        rows.push([
            ("oid", oid(dictionary)),
            ("dictname", text(name)),
            ("dictnamespace", oid(schema)),
            ("dictowner", oid(owner)),
            ("dicttemplate", template_oid(template)),
            ("dictinitoption", maybe_text(options)),
        ]);
    };
    for (name, dictionary) in objects(SqlType::Regdictionary).unwrap_or_default() {
        let (schema, template, options) = match name.strip_suffix("_stem") {
            Some(it) => (
                PG_CATALOG,
                Template::Snowball,
                Some(format!("language = '{it}', stopwords = '{it}'")),
            ),
            None if dictionary == UNACCENT => {
                (PUBLIC, Template::Unaccent, Some("rules = 'unaccent'".to_owned()))
            }
            None => (PG_CATALOG, Template::Simple, None),
        };
        push(Oid(dictionary), name, schema, SUPERUSER, template, options);
    }
    for object in source.catalog.schema_objects.values() {
        let ObjectDefinition::SearchDictionary(dictionary) = &object.definition else { continue };
        let options = dictionary
            .options
            .iter()
            .map(|(name, value)| format!("{name} = {}", quote_literal(value)));
        let options = Some(Vec::from_iter(options).join(", ")).filter(|it| !it.is_empty());
        push(object.oid, &object.name, object.schema, object.owner, dictionary.template, options);
    }
    Ok(())
}

fn pg_ts_parser(_: &Source<'_>, rows: &mut Rows) -> Result<(), ValueError> {
    rows.push([
        ("oid", DEFAULT_PARSER),
        ("prsname", text("default")),
        ("prsnamespace", oid(PG_CATALOG)),
        ("prsstart", Datum::Oid(3717)),
        ("prstoken", Datum::Oid(3718)),
        ("prsend", Datum::Oid(3719)),
        ("prsheadline", Datum::Oid(3720)),
        ("prslextype", Datum::Oid(3721)),
    ]);
    Ok(())
}

fn pg_ts_template(_: &Source<'_>, rows: &mut Rows) -> Result<(), ValueError> {
    // The functions have the OIDs of PostgreSQL, but SQL cannot call them.
    for (template, name, schema, init) in [
        (Template::Simple, "simple", PG_CATALOG, 3725),
        (Template::Snowball, "snowball", PG_CATALOG, 13_148),
        (Template::Unaccent, "unaccent", PUBLIC, UNACCENT_TEMPLATE + 1),
    ] {
        rows.push([
            ("oid", template_oid(template)),
            ("tmplname", text(name)),
            ("tmplnamespace", oid(schema)),
            ("tmplinit", Datum::Oid(init)),
            ("tmpllexize", Datum::Oid(init + 1)),
        ]);
    }
    Ok(())
}
