//! Lists and describes objects with queries on the system catalogs.

use std::io;

use crate::{
    failure::{Result, invalid},
    output::{Column, Format, printable, text_at},
    shell::Shell,
    source::Source,
    split::Statement,
};

const TEXT_OID: u32 = 25;

/// The condition that `n` is not a system schema.
pub(crate) const IS_USER_SCHEMA: &str = "n.nspname NOT IN ('information_schema', 'cortex') AND n.nspname NOT LIKE 'pg\\_toast%' \
     AND n.nspname <> 'pg_catalog'";

pub(crate) const RELATIONS: &str =
    "pg_catalog.pg_class c JOIN pg_catalog.pg_namespace n ON n.oid = c.relnamespace";

const IS_VISIBLE: &str = "pg_catalog.pg_table_is_visible(c.oid)";

/// The views of the schema `cortex` are composite types in `pg_class`.
const KIND: &str = "CASE CASE n.nspname WHEN 'cortex' THEN 'v' ELSE c.relkind::text END \
    WHEN 'r' THEN 'table' WHEN 'p' THEN 'partitioned table' \
    WHEN 'v' THEN 'view' WHEN 'm' THEN 'materialized view' WHEN 'S' THEN 'sequence' \
    WHEN 'i' THEN 'index' WHEN 'I' THEN 'partitioned index' WHEN 'c' THEN 'composite type' \
    ELSE 'relation' END";

/// The condition that no extension owns the function `p`. Hundreds of those are built into
/// `public`.
const IS_USER_FUNCTION: &str = "p.oid NOT IN (SELECT objid FROM pg_catalog.pg_depend \
    WHERE deptype = 'e' AND classid = 'pg_catalog.pg_proc'::regclass)";

const COLUMN_HEADINGS: [&str; 4] = ["Column", "Type", "Nullable", "Default"];

/// The queries for the lines below a relation's columns, by heading. `$1` is the relation's OID.
const DETAILS: [(&str, &str); 8] = [
    (
        "Placement",
        "SELECT placement || coalesce('(' || array_to_string(shard_key, ', ') || ')', '') \
         FROM cortex.tables WHERE table_oid = $1",
    ),
    (
        "Partitioning",
        "SELECT CASE WHEN relispartition THEN pg_catalog.pg_get_expr(relpartbound, oid) \
         ELSE pg_catalog.pg_get_partkeydef(oid) END \
         FROM pg_catalog.pg_class WHERE oid = $1 AND (relispartition OR relkind = 'p')",
    ),
    (
        "Indexes",
        "SELECT pg_catalog.pg_get_indexdef(indexrelid) FROM pg_catalog.pg_index \
         WHERE indrelid = $1 OR indexrelid = $1 ORDER BY indisprimary DESC, 1",
    ),
    (
        "Constraints",
        "SELECT quote_ident(conname) || ' ' || pg_catalog.pg_get_constraintdef(oid, true) \
         FROM pg_catalog.pg_constraint WHERE conrelid = $1 AND contype <> 'n' \
         ORDER BY contype <> 'p', 1",
    ),
    (
        "Referenced by",
        "SELECT conrelid::regclass::text || ' ' || pg_catalog.pg_get_constraintdef(oid, true) \
         FROM pg_catalog.pg_constraint WHERE confrelid = $1 ORDER BY 1",
    ),
    (
        "Triggers",
        "SELECT pg_catalog.pg_get_triggerdef(oid, true) FROM pg_catalog.pg_trigger \
         WHERE tgrelid = $1 AND NOT tgisinternal ORDER BY tgname",
    ),
    (
        "Definition",
        "SELECT pg_catalog.pg_get_viewdef(oid, true) FROM pg_catalog.pg_class \
         WHERE oid = $1 AND relkind IN ('v', 'm')",
    ),
    ("Comment", "SELECT pg_catalog.obj_description($1, 'pg_class')"),
];

#[derive(Clone, Copy)]
pub(crate) enum Listing {
    /// Relations with one of these values of `relkind`.
    Relations(&'static str),
    Functions,
    Schemas,
    Roles,
    Databases,
}

impl Listing {
    pub fn named(command: &str) -> Option<Listing> {
        Some(match command {
            "d" => Listing::Relations("'r', 'p', 'v', 'm', 'S'"),
            "dt" => Listing::Relations("'r', 'p'"),
            "dv" => Listing::Relations("'v'"),
            "dm" => Listing::Relations("'m'"),
            "di" => Listing::Relations("'i', 'I'"),
            "ds" => Listing::Relations("'S'"),
            "df" => Listing::Functions,
            "dn" => Listing::Schemas,
            "du" => Listing::Roles,
            "l" => Listing::Databases,
            _ => return None,
        })
    }

    fn query(self, pattern: Option<&Pattern>) -> String {
        let in_schemas = |name, is_visible| match pattern {
            Some(pattern) => pattern.condition(name, is_visible),
            None => format!("{IS_USER_SCHEMA} AND {is_visible}"),
        };
        let named = |name, default: &str| match pattern {
            Some(pattern) => like(name, &pattern.name),
            None => default.to_owned(),
        };
        match self {
            Listing::Relations(kinds) => format!(
                "SELECT n.nspname AS \"Schema\", c.relname AS \"Name\", {KIND} AS \"Type\", \
                 pg_catalog.pg_get_userbyid(c.relowner) AS \"Owner\" FROM {RELATIONS} \
                 WHERE c.relkind IN ({kinds}) AND {} ORDER BY 1, 2",
                in_schemas("c.relname", IS_VISIBLE)
            ),
            Listing::Functions => format!(
                "SELECT n.nspname AS \"Schema\", p.proname AS \"Name\", \
                 pg_catalog.pg_get_function_arguments(p.oid) AS \"Arguments\", \
                 pg_catalog.pg_get_function_result(p.oid) AS \"Result\" \
                 FROM pg_catalog.pg_proc p JOIN pg_catalog.pg_namespace n ON n.oid = p.pronamespace \
                 WHERE {} AND {} ORDER BY 1, 2, 3",
                in_schemas("p.proname", "pg_catalog.pg_function_is_visible(p.oid)"),
                if pattern.is_some() { "true" } else { IS_USER_FUNCTION }
            ),
            Listing::Schemas => format!(
                "SELECT n.nspname AS \"Name\", pg_catalog.pg_get_userbyid(n.nspowner) AS \"Owner\" \
                 FROM pg_catalog.pg_namespace n WHERE {} ORDER BY 1",
                named("n.nspname", IS_USER_SCHEMA)
            ),
            Listing::Roles => format!(
                "SELECT rolname AS \"Name\", rolcanlogin AS \"Login\", rolsuper AS \"Superuser\", \
                 rolcreaterole AS \"Create role\", rolcreatedb AS \"Create database\" \
                 FROM pg_catalog.pg_roles WHERE {} ORDER BY 1",
                named("rolname", "rolname NOT LIKE 'pg\\_%'")
            ),
            Listing::Databases => format!(
                "SELECT datname AS \"Name\", pg_catalog.pg_get_userbyid(datdba) AS \"Owner\", \
                 datcollate AS \"Collation\" FROM pg_catalog.pg_database WHERE {} ORDER BY 1",
                named("datname", "true")
            ),
        }
    }
}

/// A pattern of psql, as patterns of LIKE.
#[derive(Debug, PartialEq)]
struct Pattern {
    schema: Option<String>,
    name: String,
}

fn like(column: &str, pattern: &str) -> String {
    format!("{column} LIKE E'{}'", pattern.replace('\\', r"\\").replace('\'', "''"))
}

impl Pattern {
    /// Outside of double quotes, letters become lower case, and `*` and `?` are wildcards.
    fn parse(text: &str) -> Pattern {
        let (mut schema, mut name, mut is_quoted) = (None, String::new(), false);
        let mut characters = text.chars().peekable();
        while let Some(character) = characters.next() {
            match character {
                '"' if is_quoted && characters.next_if_eq(&'"').is_some() => name.push('"'),
                '"' => is_quoted = !is_quoted,
                '%' | '_' | '\\' => name.extend(['\\', character]),
                _ if is_quoted => name.push(character),
                '.' => schema = Some(std::mem::take(&mut name)),
                '*' => name.push('%'),
                '?' => name.push('_'),
                _ => name.push(character.to_ascii_lowercase()),
            }
        }
        Pattern { schema, name }
    }

    /// Returns the condition on a name and its schema `n`. Without a schema, `is_visible` applies.
    fn condition(&self, name: &str, is_visible: &str) -> String {
        let schema = self.schema.as_ref().map(|schema| like("n.nspname", schema));
        format!("{} AND {}", like(name, &self.name), schema.as_deref().unwrap_or(is_visible))
    }
}

impl Shell {
    pub fn list(&mut self, listing: Listing, pattern: Option<&str>) -> Result<()> {
        let sql = listing.query(pattern.map(Pattern::parse).as_ref());
        self.run_statement(&Statement::new(sql), &mut Source::new("", io::empty()))
    }

    pub fn describe(&mut self, pattern: &str) -> Result<()> {
        let condition = Pattern::parse(pattern).condition("c.relname", IS_VISIBLE);
        let relations = self.fetch(format!(
            "SELECT c.oid, {KIND}, n.nspname, c.relname FROM {RELATIONS} WHERE {condition} \
             ORDER BY 3, 4"
        ))?;
        if relations.is_empty() {
            return invalid(format!("did not find any relation named \"{pattern}\""));
        }
        relations.iter().try_for_each(|row| {
            let [oid, mut kind, schema, name] = [0, 1, 2, 3].map(|index| text_at(row, index));
            kind.get_mut(..1).into_iter().for_each(str::make_ascii_uppercase);
            self.describe_relation(&oid, &format!("{kind} \"{schema}.{name}\""))
        })
    }

    /// Prints the columns. The title and the details appear only in the table format.
    fn describe_relation(&mut self, oid: &str, title: &str) -> Result<()> {
        let rows = self.fetch(format!(
            "SELECT a.attname, pg_catalog.format_type(a.atttypid, a.atttypmod), \
             CASE WHEN a.attnotnull THEN 'not null' END, \
             CASE WHEN a.attidentity = 'a' THEN 'generated always as identity' \
             WHEN a.attidentity = 'd' THEN 'generated by default as identity' \
             WHEN a.attgenerated IN ('s', 'v') \
             THEN 'generated always as (' || pg_catalog.pg_get_expr(d.adbin, d.adrelid) || ')' \
             ELSE pg_catalog.pg_get_expr(d.adbin, d.adrelid) END \
             FROM pg_catalog.pg_attribute a LEFT JOIN pg_catalog.pg_attrdef d \
             ON d.adrelid = a.attrelid AND d.adnum = a.attnum \
             WHERE a.attrelid = {oid} AND a.attnum > 0 AND NOT a.attisdropped ORDER BY a.attnum"
        ))?;
        let mut footer = String::new();
        if self.output.style.format == Format::Table && !self.output.style.is_tuples_only {
            footer = self.details(oid)?;
            self.output.line(&printable(title))?;
        }
        let columns = COLUMN_HEADINGS.map(|name| Column::new(name.into(), TEXT_OID, false));
        self.output.begin_rows(columns.into())?;
        rows.iter().try_for_each(|row| self.output.row(row))?;
        self.output.end_rows_with(Some(&footer)).map(drop)
    }

    fn details(&mut self, oid: &str) -> Result<String> {
        let mut text = String::new();
        for (heading, sql) in DETAILS {
            let rows = self.fetch(sql.replace("$1", oid))?;
            let values = Vec::from_iter(rows.iter().map(|row| text_at(row, 0)));
            let lines = values.iter().flat_map(|value| value.lines());
            let lines = String::from_iter(lines.map(|line| format!("    {line}\n")));
            if !lines.is_empty() {
                text += &format!("{heading}:\n{lines}");
            }
        }
        Ok(text)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pattern_folds_case_and_has_wildcards_outside_of_quotes() {
        let pattern = Pattern::parse(r#"Sh?p."A.*""_"b*"#);
        assert_eq!(pattern, Pattern { schema: Some("sh_p".into()), name: r#"A.*"\_b%"#.into() });
    }

    #[test]
    fn quotes_and_backslashes_stay_inside_the_literal() {
        assert_eq!(Pattern::parse(r"a\'").condition("c", "v"), r"c LIKE E'a\\\\''' AND v");
    }
}
