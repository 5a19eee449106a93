//! Recognizes DDL statements by their first words, and parses CREATE, DROP and TRUNCATE.

use cortex_shard_api::collation::Collation;
use sqlparser::{parser::Parser, tokenizer::Token};

use super::{
    CreateSchema, CreateView, DdlCommand, Drop, ObjectKind, QualifiedName, SequenceOptions,
    cursor::{Cursor, Parsed},
};
use crate::{ParseError, ParseErrorKind, collation, ddl::TEMPORARY_SCHEMA};

/// Whether a statement that begins with this word (any case) is read by `parse_ddl`.
pub fn is_ddl(first: &str) -> bool {
    const WORDS: [&str; 10] = [
        "cluster", "reassign", "create", "alter", "drop", "truncate", "refresh", "comment",
        "grant", "revoke",
    ];
    WORDS.iter().any(|word| word.eq_ignore_ascii_case(first))
}

/// Reads one statement from the parser's position to its end (a semicolon or the end of input, which is left). `sql` is
/// the text that the tokens' locations refer to.
pub fn parse_ddl(parser: &mut Parser<'_>, sql: &str) -> Result<DdlCommand, ParseError> {
    let mut cursor = Cursor::new(parser, sql);
    let command = cursor.command()?;
    cursor.expect_end()?;
    Ok(match cursor.database_names {
        names if names.is_empty() => command,
        names => DdlCommand::InDatabase { names, command: Box::new(command) },
    })
}

impl Cursor<'_, '_> {
    pub(super) fn command(&mut self) -> Parsed<DdlCommand> {
        if let Some(command) = self.access_command()? {
            Ok(command.into())
        } else if let Some(command) = self.routine_command()? {
            Ok(command.into())
        } else if let Some(command) = self.publication_command()? {
            Ok(DdlCommand::Publication(Box::new(command)))
        } else if let Some(command) = self.object_command()? {
            Ok(DdlCommand::SchemaObject(Box::new(command)))
        } else if let Some(command) = self.statistics_command()? {
            Ok(DdlCommand::Statistics(Box::new(command)))
        } else if let Some(command) = self.tablespace_command()? {
            Ok(command)
        } else if self.eat("alter large object") {
            self.alter_large_object()
        } else if self.eat("cluster") {
            self.cluster()
        } else if self.eat("create") {
            self.create()
        } else if self.eat("drop") {
            self.drop_objects()
        } else if self.eat("truncate") {
            self.truncate()
        } else if self.eat("alter") {
            self.alter()
        } else if self.eat("refresh materialized view") {
            self.refresh()
        } else if self.eat("comment on") {
            self.comment()
        } else if self.eat("grant") {
            self.grant(false)
        } else if self.eat("revoke") {
            self.grant(true)
        } else {
            Err(self.unexpected())
        }
    }

    fn create(&mut self) -> Parsed<DdlCommand> {
        let or_replace = self.eat("or replace");
        if self.temporary() {
            return self.create_temporary(or_replace);
        }
        if self.at("view") || (self.at("recursive") && self.at_nth(1, "view")) {
            return self.create_view(or_replace);
        }
        if or_replace {
            return Err(self.no_such_command("CREATE OR REPLACE"));
        }
        if self.eat("unlogged table") {
            return self.create_table(true);
        }
        if self.eat("table") {
            return self.create_table(false);
        }
        if self.eat("materialized view") {
            return self.create_materialized_view();
        }
        if self.at("unique") || self.at("index") {
            return self.create_index();
        }
        let unlogged = self.eat("unlogged sequence").then_some(true);
        if unlogged.is_some() || self.eat("sequence") {
            let if_not_exists = self.if_not_exists();
            let name = self.qualified_name()?;
            let options = SequenceOptions { unlogged, ..self.sequence_options()? };
            return Ok(DdlCommand::CreateSequence { name, if_not_exists, options });
        }
        if self.eat("database") {
            return self.create_database();
        }
        if self.eat("type") {
            return self.create_type();
        }
        if self.eat("domain") {
            return self.create_domain();
        }
        if self.eat("schema") {
            return self.create_schema();
        }
        if self.at("role") || self.at("user") || self.at("group") {
            let login = self.at("user");
            self.skip();
            if self.at("mapping") {
                return Err(self.no_such_command("CREATE USER"));
            }
            return self.create_role(login);
        }
        if self.eat("extension") {
            return self.create_extension();
        }
        Err(self.no_such_command("CREATE"))
    }

    fn create_extension(&mut self) -> Parsed<DdlCommand> {
        let if_not_exists = self.if_not_exists();
        let name = self.name()?;
        let (mut schema, mut version) = (None, None);
        self.eat("with");
        loop {
            if self.eat("schema") {
                schema = Some(self.option_value()?);
            } else if self.eat("version") {
                version = Some(self.option_value()?);
            } else if !self.eat("cascade") {
                break;
            }
        }
        if schema.is_none() && version.is_none() {
            return Ok(DdlCommand::CreateExtension { name, if_not_exists });
        }
        Ok(DdlCommand::CreateExtensionWith { name, if_not_exists, schema, version })
    }

    /// `[GLOBAL | LOCAL] { TEMPORARY | TEMP }`
    fn temporary(&mut self) -> bool {
        let scoped = usize::from(self.at("global") || self.at("local"));
        let is_temporary = self.at_nth(scoped, "temp") || self.at_nth(scoped, "temporary");
        if is_temporary {
            (0..=scoped).for_each(|_| self.skip());
        }
        is_temporary
    }

    fn create_temporary(&mut self, or_replace: bool) -> Parsed<DdlCommand> {
        if self.at("view") || self.at("recursive") {
            let mut command = self.create_view(or_replace)?;
            if let DdlCommand::CreateView(view) = &mut command {
                make_temporary(&mut view.name)?;
            }
            return Ok(command);
        }
        if or_replace {
            return Err(self.unexpected());
        }
        if self.eat("table") {
            return self.create_temporary_table();
        }
        self.expect("sequence")?;
        let if_not_exists = self.if_not_exists();
        let mut name = self.qualified_name()?;
        make_temporary(&mut name)?;
        let options = self.sequence_options()?;
        Ok(DdlCommand::CreateSequence { name, if_not_exists, options })
    }

    /// Returns 0A000 for an unsupported PostgreSQL statement, and 42601 for one that PostgreSQL
    /// lacks too.
    pub fn no_such_command(&self, verb: &str) -> ParseError {
        const KNOWN: &[&str] = &[
            "access",
            "cast",
            "constraint",
            "conversion",
            "database",
            "default",
            "domain",
            "event",
            "foreign",
            "function",
            "language",
            "large",
            "materialized",
            "operator",
            "policy",
            "procedural",
            "procedure",
            "routine",
            "rule",
            "server",
            "subscription",
            "text",
            "transform",
            "trigger",
            "trusted",
            "type",
            "mapping",
            "owned",
            "recursive",
        ];
        let Some(word) = self.peek_word() else { return self.unexpected() };
        if !KNOWN.contains(&word.as_str()) {
            return self.unexpected();
        }
        let mut what = word.to_uppercase();
        if matches!(
            word.as_str(),
            "materialized" | "foreign" | "text" | "event" | "access" | "default" | "large"
        ) && let Some(second) = self.nth_word(1)
        {
            what = format!("{what} {}", second.to_uppercase());
        }
        ParseError::unsupported(format!("{verb} {what} is not supported"), instead_of(&word))
            .at(self.position())
    }

    fn create_view(&mut self, or_replace: bool) -> Parsed<DdlCommand> {
        if self.at("recursive") {
            return Err(ParseError::unsupported(
                "CREATE RECURSIVE VIEW is not supported",
                "Write CREATE VIEW ... AS WITH RECURSIVE ...",
            ));
        }
        self.expect("view")?;
        let name = self.qualified_name()?;
        let columns =
            if self.at_token(&Token::LParen) { self.names_in_parentheses()? } else { Vec::new() };
        let given = if self.eat("with") { self.options()? } else { Vec::new() };
        let (mut options, others): (Vec<_>, _) =
            given.into_iter().partition(|it| it.0 == "check_option");
        self.expect("as")?;
        let (query, sql) = self.query()?;
        if self.eat("with") {
            let is_local = !self.eat("cascaded") && self.eat("local");
            self.expect("check option")?;
            let level = if is_local { "local" } else { "cascaded" };
            options.push(("check_option".to_owned(), level.to_owned()));
        }
        if options.len() > 1 {
            return Err(ParseError::new(
                ParseErrorKind::InvalidParameterValue,
                "parameter \"check_option\" specified more than once",
            ));
        }
        let check_option = options.pop().map(|(_, level)| level);
        let view =
            CreateView { check_option, options: others, name, or_replace, columns, query, sql };
        Ok(DdlCommand::CreateView(Box::new(view)))
    }

    /// `[VERBOSE | (VERBOSE [value])] [table [USING index] | index ON table]`
    fn cluster(&mut self) -> Parsed<DdlCommand> {
        if self.eat_token(&Token::LParen) {
            self.expect("verbose")?;
            self.skip_parentheses()?;
        } else {
            self.eat("verbose");
        }
        if self.at_end() {
            return Ok(DdlCommand::Cluster { table: None, index: None });
        }
        let first = self.qualified_name()?;
        if first.schema.is_none() && self.eat("on") {
            let table = Some(self.qualified_name()?);
            return Ok(DdlCommand::Cluster { table, index: Some(first.name) });
        }
        let index = if self.eat("using") { Some(self.name()?) } else { None };
        Ok(DdlCommand::Cluster { table: Some(first), index })
    }

    fn refresh(&mut self) -> Parsed<DdlCommand> {
        let concurrently = self.eat("concurrently");
        let name = self.qualified_name()?;
        let with_data = self.with_data();
        Ok(DdlCommand::Refresh { name, with_data, concurrently })
    }

    /// `[COLLATE name]` in a place that takes only built-in collations.
    pub fn collation(&mut self) -> Parsed<Option<Collation>> {
        match self.collation_clause()? {
            (built_in, None) => Ok(built_in),
            (_, Some(name)) => Err(ParseError::unsupported(
                format!("collation \"{name}\" cannot be used here"),
                "Create a domain with the collation, and use it as the type.",
            )
            .at(name.position)),
        }
    }

    /// `[COLLATE name]`
    pub(crate) fn collation_clause(&mut self) -> Parsed<collation::Clause> {
        let position = self.position();
        if !self.eat("collate") {
            return Ok((None, None));
        }
        Ok(collation::clause(QualifiedName { position, ..self.qualified_name()? }))
    }

    fn create_schema(&mut self) -> Parsed<DdlCommand> {
        let if_not_exists = self.if_not_exists();
        let name = if self.at("authorization") { None } else { Some(self.name()?) };
        let owner = if self.eat("authorization") { Some(self.role_name()?) } else { None };
        let mut home = None;
        if self.eat("with") {
            for (option, value) in self.options()? {
                if option != "home" {
                    return Err(unknown_parameter(&option));
                }
                home = Some(value.parse().map_err(|_| {
                    ParseError::new(
                        ParseErrorKind::InvalidParameterValue,
                        format!("invalid value for parameter \"home\": \"{value}\""),
                    )
                    .with_hint("Give the number of a data shard; shards count from 1.")
                })?);
            }
        }
        if if_not_exists && self.at("create") {
            return Err(ParseError::unsupported(
                "CREATE SCHEMA IF NOT EXISTS cannot include schema elements",
                "Create the objects with separate statements.",
            )
            .at(self.position()));
        }
        let mut elements = Vec::new();
        while self.at("create") || self.at("grant") {
            elements.push(self.schema_element()?);
        }
        let Some(name) = name.or_else(|| owner.clone()) else { return Err(self.unexpected()) };
        Ok(DdlCommand::CreateSchema(CreateSchema { name, if_not_exists, owner, home, elements }))
    }

    fn schema_element(&mut self) -> Parsed<DdlCommand> {
        let unexpected = self.unexpected();
        if self.at_nth(1, "schema") {
            return Err(unexpected);
        }
        let command = self.command()?;
        match &command {
            DdlCommand::CreateTable(table) if table.as_query.is_none() => Ok(command),
            DdlCommand::CreateView(_)
            | DdlCommand::CreateIndex(_)
            | DdlCommand::CreateSequence { .. } => Ok(command),
            DdlCommand::Access(_) if command.tag() == "GRANT" => Ok(command),
            DdlCommand::Routine(_) if command.tag() == "CREATE TRIGGER" => Ok(command),
            _ => Err(unexpected),
        }
    }

    fn drop_objects(&mut self) -> Parsed<DdlCommand> {
        if self.eat("database") {
            return self.drop_database();
        }
        let kind = match self.object_kind() {
            Some(kind) => kind,
            None => return self.drop_absent(),
        };
        let concurrently = kind == ObjectKind::Index && self.eat("concurrently");
        let if_exists = self.if_exists();
        let names = self.list(|cursor| match kind {
            ObjectKind::Role => Ok(QualifiedName {
                schema: None,
                position: cursor.position(),
                name: cursor.role_name()?,
            }),
            _ => cursor.qualified_name(),
        })?;
        let cascade = self.cascade();
        let called = kind.word();
        Ok(DdlCommand::Drop(Drop { kind, called, names, if_exists, cascade, concurrently }))
    }

    /// Scripts begin by dropping what an earlier run may have left.
    fn drop_absent(&mut self) -> Parsed<DdlCommand> {
        const TAGS: [&str; 4] =
            ["DROP EVENT TRIGGER", "DROP FOREIGN TABLE", "DROP RULE", "DROP SERVER"];
        let words =
            |tag: &str| format!("{} if exists", tag.trim_start_matches("DROP ").to_lowercase());
        let Some(tag) = TAGS.into_iter().find(|tag| self.eat(&words(tag))) else {
            return Err(self.no_such_command("DROP"));
        };
        let names = self.list(|cursor| {
            let name = cursor.qualified_name()?;
            if cursor.eat("on") {
                cursor.qualified_name()?;
            }
            Ok(name)
        })?;
        self.cascade();
        Ok(DdlCommand::DropAbsent { tag, names })
    }

    pub fn object_kind(&mut self) -> Option<ObjectKind> {
        const WORDS: &[(&str, ObjectKind)] = &[
            ("table", ObjectKind::Table),
            ("index", ObjectKind::Index),
            ("view", ObjectKind::View),
            ("materialized view", ObjectKind::MaterializedView),
            ("sequence", ObjectKind::Sequence),
            ("type", ObjectKind::Type),
            ("domain", ObjectKind::Domain),
            ("schema", ObjectKind::Schema),
            ("role", ObjectKind::Role),
            ("user", ObjectKind::Role),
            ("group", ObjectKind::Role),
            ("extension", ObjectKind::Extension),
        ];
        if self.at("user") && self.at_nth(1, "mapping") {
            return None;
        }
        WORDS.iter().find(|(word, _)| self.eat(word)).map(|(_, kind)| *kind)
    }

    fn truncate(&mut self) -> Parsed<DdlCommand> {
        self.eat("table");
        let listed = self.list(Self::relation_or_only)?;
        let only = (0..listed.len()).filter(|at| listed[*at].1).collect();
        let tables = listed.into_iter().map(|it| it.0).collect();
        let restart_identity = self.eat("restart identity") || {
            self.eat("continue identity");
            false
        };
        let cascade = self.cascade();
        Ok(DdlCommand::Truncate { tables, only, restart_identity, cascade })
    }
}

/// Returns the hint for an unsupported kind of object, by its first word.
fn instead_of(word: &str) -> &'static str {
    match word {
        "operator" => "Index an expression of a built-in type in place of an operator class.",
        "cast" => "Write the expression inline, or create a function.",
        "rule" | "event" => {
            "Use a trigger on a table or view, or send the statements from the application."
        }

        "text" => {
            "Create a text search configuration or dictionary. Parsers and templates are fixed."
        }
        "large" => "Describe the large object in the table that refers to it.",
        "subscription" => "Describe the subscription in a comment on one of its tables.",
        "foreign" | "server" | "mapping" => "Create a table, and COPY the rows into it.",

        _ => "CortexDB supports tables, indexes, views, sequences, types, functions and triggers.",
    }
}

/// Puts a new object into the session's temporary schema.
pub fn make_temporary(name: &mut QualifiedName) -> Parsed<()> {
    match name.schema.as_deref() {
        None | Some(TEMPORARY_SCHEMA) => name.schema = Some(TEMPORARY_SCHEMA.to_owned()),
        Some(_) => {
            return Err(ParseError::new(
                ParseErrorKind::InvalidTableDefinition,
                "cannot create temporary relation in non-temporary schema",
            )
            .at(name.position));
        }
    }
    Ok(())
}

/// Returns error 22023 for an unknown storage parameter.
pub fn unknown_parameter(name: &str) -> ParseError {
    ParseError::new(
        ParseErrorKind::InvalidParameterValue,
        format!("unrecognized parameter \"{name}\""),
    )
}
