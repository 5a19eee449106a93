//! Finds the keywords, names and backslash commands that complete a word.

use std::collections::BTreeSet;

use cortexql::Keyword;

use crate::{
    command::COMMANDS,
    describe::{IS_USER_SCHEMA, RELATIONS},
    failure::Result,
    output::text_at,
    server::Server,
};

/// Limit on the rows of each query, so that Tab stays fast with a large catalog.
const NAMES_MAX: usize = 50_000;

/// Common keywords of SQL, beyond those that CortexQL has too.
const SQL_KEYWORDS: &str = "ADD ALTER ANY ARRAY BIGINT BOOLEAN BYTEA CALL CASCADE CASE CAST CHECK \
    CLOSE COALESCE COLLATE COLUMN COMMENT COMMITTED CONCURRENTLY CONFLICT CONSTRAINT COPY CROSS \
    DATABASE DATE DEALLOCATE DECLARE DEFAULT DISCARD DISTINCT DO DOMAIN DOUBLE ELSE END EXCEPT \
    EXECUTE EXTENSION FETCH FIRST FOR FOREIGN FROM FULL FUNCTION GENERATED GRANT HAVING IDENTITY \
    ILIKE INNER INSERT INTEGER INTERSECT INTERVAL INTO ISOLATION JOIN JSONB KEY LANGUAGE LAST \
    LATERAL LEFT LEVEL LISTEN LOCK LOGIN MATERIALIZED MERGE NOTHING NOTIFY NULLS NUMERIC ONLY \
    ORDER OUTER OVER OWNER PARTITION PASSWORD POLICY PRECISION PREPARE PRIMARY PROCEDURE \
    PUBLICATION READ RECURSIVE REFERENCES REFRESH REINDEX RELEASE RENAME REPEATABLE REPLACE RESET \
    RETURNING RETURNS REVOKE RIGHT ROLE SAVEPOINT SELECT SEQUENCE SERIALIZABLE SET SMALLINT STDIN \
    STDOUT SUBSCRIPTION TABLE TEMPORARY THEN TIMESTAMP TIMESTAMPTZ TO TRIGGER TRUNCATE TYPE UNION \
    UNLISTEN UPDATE USING UUID VACUUM VALUES VARCHAR VERBOSE VIEW WHEN WINDOW";

/// Words that a table, a keyspace or a collection follows.
const BEFORE_RELATIONS: &str = "copy describe from in into join keyspace references stats table \
    truncate update use vdelete vget view vput vsearch";

/// A relation. All names are quoted as a statement needs them.
struct Relation {
    schema: String,
    name: String,
    /// True if the search path finds the relation.
    is_visible: bool,
    columns: Vec<String>,
}

#[derive(Default)]
pub(crate) struct Names {
    relations: Vec<Relation>,
    /// Schemas and names of the functions outside of `pg_catalog`.
    functions: Vec<(String, String)>,
}

fn is_name_part(character: char) -> bool {
    character.is_alphanumeric() || "_$\"".contains(character)
}

/// Returns the name at the end of a text. A quoted name can have any characters, and be unclosed.
fn last_name(text: &str) -> &str {
    let (mut start, mut is_quoted) = (0, false);
    for (offset, character) in text.char_indices() {
        is_quoted = (is_quoted ^ (character == '"')) && character != '\n';
        if !is_quoted && !is_name_part(character) {
            start = offset + character.len_utf8();
        }
    }
    &text[start..]
}

/// Returns true if a typed word is the name or, unless `is_whole`, its start.
fn matches(name: &str, word: &str, is_whole: bool) -> bool {
    let (name, word) = match word.strip_prefix('"') {
        Some(quoted) => {
            (name.trim_matches('"').to_owned(), quoted.trim_end_matches('"').to_owned())
        }
        None => (name.trim_matches('"').to_lowercase(), word.to_lowercase()),
    };
    if is_whole { name == word } else { name.starts_with(&word) }
}

impl Names {
    pub fn read(server: &mut Server, notifications: &mut Vec<String>) -> Result<Names> {
        let mut rows = |sql: String| -> Result<Vec<[String; 4]>> {
            let rows = server.look_up(&format!("{sql} LIMIT {NAMES_MAX}"), notifications)?;
            let rows = rows.iter().map(|row| [0, 1, 2, 3].map(|index| text_at(row, index)));
            // The editor would send control characters to the terminal unchanged.
            Ok(rows.filter(|row| !row.concat().contains(char::is_control)).collect())
        };
        let columns = rows(format!(
            "SELECT quote_ident(n.nspname), quote_ident(c.relname), \
             pg_catalog.pg_table_is_visible(c.oid), quote_ident(a.attname) FROM {RELATIONS} \
             JOIN pg_catalog.pg_attribute a ON a.attrelid = c.oid \
             WHERE (c.relkind IN ('r', 'p', 'v', 'm', 'S') OR n.nspname = 'cortex') \
             AND a.attnum > 0 AND NOT a.attisdropped \
             ORDER BY ({IS_USER_SCHEMA}) DESC, c.oid"
        ))?;
        let functions = rows(
            "SELECT quote_ident(n.nspname), quote_ident(p.proname) FROM pg_catalog.pg_proc p \
             JOIN pg_catalog.pg_namespace n ON n.oid = p.pronamespace \
             WHERE n.nspname <> 'pg_catalog'"
                .to_owned(),
        )?;
        let relations = columns.chunk_by(|a, b| a[..2] == b[..2]).map(|rows| Relation {
            schema: rows[0][0].clone(),
            name: rows[0][1].clone(),
            is_visible: rows[0][2] == "t",
            columns: rows.iter().map(|row| row[3].clone()).collect(),
        });
        let functions = functions.into_iter().map(|[schema, name, ..]| (schema, name));
        Ok(Names { relations: relations.collect(), functions: functions.collect() })
    }

    /// Returns the length of the word before the cursor, and its replacements in order.
    pub fn complete(&self, before: &str, after: &str) -> (usize, Vec<String>) {
        let word = last_name(before);
        let head = &before[..before.len() - word.len()];
        let statement = format!("{head} {after}");
        let previous = head.split_whitespace().next_back().unwrap_or_default().to_lowercase();
        let mut candidates = if head.ends_with('\\') {
            COMMANDS.iter().map(|command| command.0.to_owned()).collect()
        } else if let Some(qualified) = head.strip_suffix('.') {
            self.members(last_name(qualified), &statement)
        } else if previous.starts_with("\\d")
            || previous == "\\copy"
            || BEFORE_RELATIONS.split(' ').any(|it| it == previous)
        {
            self.relations(word)
        } else {
            BTreeSet::new()
        };
        candidates.retain(|name| matches(name, word, false));
        if candidates.is_empty() && !word.is_empty() && !head.ends_with(['.', '\\']) {
            candidates = self.words(word, &statement);
            candidates.retain(|name| matches(name, word, false));
        }
        let mut candidates = Vec::from_iter(candidates);
        if let [only] = &mut candidates[..]
            && !only.ends_with(['.', '('])
            && !after.starts_with(' ')
        {
            only.push(' ');
        }
        (word.len(), candidates)
    }

    /// Returns the visible relations and the schemas. Those of `pg_catalog` need the prefix `pg`.
    fn relations(&self, word: &str) -> BTreeSet<String> {
        let wants_catalog = word.to_lowercase().starts_with("pg");
        let relations =
            self.relations.iter().filter(|it| wants_catalog || it.schema != "pg_catalog");
        let names = relations.flat_map(|it| {
            [it.is_visible.then(|| it.name.clone()), Some(format!("{}.", it.schema))]
        });
        names.flatten().collect()
    }

    /// Returns the names in a schema, or the columns of a table or an alias.
    fn members(&self, qualifier: &str, statement: &str) -> BTreeSet<String> {
        let is_named = |name: &str| matches(name, qualifier, true);
        let relations = self.relations.iter().filter(|it| is_named(&it.schema));
        let functions = self.functions.iter().filter(|it| is_named(&it.0));
        let mut names: BTreeSet<_> = relations.map(|it| it.name.clone()).collect();
        names.extend(functions.map(|it| format!("{}(", it.1)));
        if names.is_empty() {
            names = self.columns(qualifier);
        }
        if names.is_empty() { self.columns(statement) } else { names }
    }

    /// Returns the columns of the relations that a text names.
    fn columns(&self, text: &str) -> BTreeSet<String> {
        let words = text.split(|it| !is_name_part(it)).map(str::to_lowercase);
        let words: BTreeSet<String> = words.collect();
        let is_named =
            |name: &str| words.contains(name) || name.starts_with('"') && text.contains(name);
        let relations = self.relations.iter();
        let named =
            relations.filter(|it| is_named(&it.name) && (it.is_visible || is_named(&it.schema)));
        named.flat_map(|it| it.columns.clone()).collect()
    }

    /// Returns the candidates for any other position. Keywords take the case of the typed word.
    fn words(&self, word: &str, statement: &str) -> BTreeSet<String> {
        let mut words = self.columns(statement);
        words.extend(self.relations(word));
        let functions = self.functions.iter().filter(|it| it.0 == "public");
        words.extend(functions.map(|it| format!("{}(", it.1)));
        let keywords = SQL_KEYWORDS.split(' ').chain(Keyword::ALL.iter().map(|it| it.as_str()));
        if word.starts_with(char::is_lowercase) {
            words.extend(keywords.map(str::to_lowercase));
        } else if !word.starts_with('"') {
            words.extend(keywords.map(str::to_owned));
        }
        words
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the candidates at the `|` of a text.
    fn candidates(text: &str) -> Vec<String> {
        let relation = |schema: &str, name: &str, columns: &[&str]| Relation {
            schema: schema.into(),
            name: name.into(),
            is_visible: schema != "crm",
            columns: columns.iter().map(|it| (*it).into()).collect(),
        };
        let relations = vec![
            relation("public", "cities", &["people", "place"]),
            relation("public", "\"My Table\"", &["\"Größe\""]),
            relation("crm", "clients", &["peer"]),
            relation("pg_catalog", "pg_class", &["relname"]),
        ];
        let names = Names { relations, functions: vec![("crm".into(), "close".into())] };
        let (before, after) = text.split_once('|').expect("a cursor");
        names.complete(before, after).1
    }

    #[test]
    fn keywords_of_both_languages_follow_the_typed_case() {
        assert_eq!(candidates("SEL|"), ["SELECT "]);
        assert_eq!(candidates("vse|"), ["vsearch "]);
        assert_eq!(candidates("CREATE TABLE a (b int) WIT|"), ["WITH "]);
        assert_eq!(candidates("\\tim|"), ["timing "]);
    }

    #[test]
    fn relations_follow_from_and_describe() {
        assert_eq!(candidates("SELECT * FROM\nc|"), ["cities", "crm."]);
        assert_eq!(candidates("\\d |"), ["\"My Table\"", "cities", "crm.", "public."]);
        assert_eq!(candidates("TABLE \"My T|"), ["\"My Table\" "]);
        assert_eq!(candidates("TABLE pg_cl|"), ["pg_class "]);
        assert_eq!(candidates("SELECT crm.cl|"), ["clients", "close("]);
    }

    #[test]
    fn columns_come_from_the_tables_of_the_statement() {
        assert_eq!(candidates("SELECT pe| FROM Cities"), ["people"]);
        assert_eq!(candidates("SELECT * FROM crm.clients WHERE pe|"), ["peer "]);
        assert_eq!(candidates("SELECT c.| FROM cities c"), ["people", "place"]);
        assert_eq!(candidates("SELECT * FROM \"My Table\" WHERE grö|"), ["\"Größe\" "]);
        assert_eq!(candidates("SELECT pe|"), [""; 0]);
    }
}
