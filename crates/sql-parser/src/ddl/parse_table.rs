//! CREATE TABLE: columns, constraints, LIKE, storage parameters, SHARD BY.

use cortex_shard_api::{SqlType, TypeMod, descriptor::ReferentialAction};
use sqlparser::{
    ast::{Expr, Ident, Value},
    tokenizer::Token,
};

use super::{
    AsQuery, ColumnDefinition, ConstraintDefinition, ConstraintKind, CreateTable, DdlCommand,
    KeyColumns, LikeClause, OnCommit, SourceExpr,
    cursor::{Cursor, Parsed},
    parse::make_temporary,
    split_points,
};
use crate::{
    ParseError, ParseErrorKind,
    ddl::{Deferral, Identity, TEMPORARY_SCHEMA},
    quote_identifier as quote,
};

impl Cursor<'_, '_> {
    /// The name, and nothing else yet.
    fn new_table(&mut self) -> Parsed<CreateTable> {
        let if_not_exists = self.if_not_exists();
        Ok(CreateTable {
            name: self.qualified_name()?,
            if_not_exists,
            called: "relation",
            unlogged: false,
            materialized: false,
            on_commit: None,
            columns: Vec::new(),
            constraints: Vec::new(),
            likes: Vec::new(),
            options: Vec::new(),
            as_query: None,
            lineage: Default::default(),
            tablespace: None,
        })
    }

    /// Parses the rest of CREATE MATERIALIZED VIEW.
    pub fn create_materialized_view(&mut self) -> Parsed<DdlCommand> {
        let mut table = CreateTable { materialized: true, ..self.new_table()? };
        let names =
            if self.at_token(&Token::LParen) { self.names_in_parentheses()? } else { Vec::new() };
        self.table_tail(&mut table)?;
        self.expect("as")?;
        let (query, _) = self.query()?;
        table.as_query = Some(AsQuery { query, names, with_data: self.with_data() });
        Ok(DdlCommand::CreateTable(Box::new(table)))
    }

    /// `WITH DATA`, `WITH NO DATA`, or neither.
    pub fn with_data(&mut self) -> bool {
        if self.eat("with no data") {
            return false;
        }
        self.eat("with data");
        true
    }

    /// Parses the rest of CREATE TEMPORARY TABLE.
    pub fn create_temporary_table(&mut self) -> Parsed<DdlCommand> {
        let mut table = self.new_table()?;
        make_temporary(&mut table.name)?;
        self.rest_of_table(table)
    }

    pub fn create_table(&mut self, unlogged: bool) -> Parsed<DdlCommand> {
        let table = CreateTable { unlogged, ..self.new_table()? };
        self.rest_of_table(table)
    }

    fn rest_of_table(&mut self, mut table: CreateTable) -> Parsed<DdlCommand> {
        if self.eat("partition of") {
            return self.rest_of_partition(table);
        } else if self.at("of") {
            return Err(ParseError::unsupported(
                "typed tables are not supported",
                "LIKE copies the columns of another table.",
            )
            .at(self.position()));
        }
        let mut names = Vec::new();
        let has_elements = self.at_token(&Token::LParen);
        if has_elements {
            if self.is_name_list() {
                names = self.names_in_parentheses()?;
            } else {
                self.table_elements(&mut table)?;
            }
        }
        if self.eat("inherits") {
            table.lineage.parents = self.enclosed(|it| it.list(Self::qualified_name))?;
        }
        self.table_tail(&mut table)?;
        if table.lineage == Default::default() && self.eat("as") {
            let query = self.query_or_execute()?;
            table.as_query = Some(AsQuery { query, names, with_data: self.with_data() });
        } else if !names.is_empty() || !has_elements {
            return Err(self.unexpected());
        }
        Ok(DdlCommand::CreateTable(Box::new(table)))
    }

    fn rest_of_partition(&mut self, mut table: CreateTable) -> Parsed<DdlCommand> {
        table.lineage.parents.push(self.qualified_name()?);
        let element = |cursor: &mut Self| {
            if cursor.at_table_constraint() {
                let constraint = cursor.table_constraint()?;
                cursor.not_valid(&constraint)?;
                table.constraints.push(constraint);
                return Ok(());
            }
            let (position, name) = (cursor.position(), cursor.name()?);
            cursor.eat("with options");
            let untyped = ColumnDefinition::plain(name, TypeMod::plain(SqlType::Unknown));
            table.columns.push(cursor.column_options(ColumnDefinition { position, ..untyped })?);
            Ok(())
        };
        if self.at_token(&Token::LParen) {
            self.enclosed(|it| it.list(element))?;
        }
        table.lineage.bound = Some(self.bound_clause()?);
        self.table_tail(&mut table)?;
        Ok(DdlCommand::CreateTable(Box::new(table)))
    }

    /// `(a, b, c)`: the columns of CREATE TABLE AS have no types.
    fn is_name_list(&self) -> bool {
        matches!(self.peek_nth(2), Token::Comma | Token::RParen)
            && matches!(self.peek_nth(1), Token::Word(_))
    }

    fn table_elements(&mut self, table: &mut CreateTable) -> Parsed<()> {
        self.expect_token(&Token::LParen)?;
        if self.eat_token(&Token::RParen) {
            return Ok(());
        }
        let mut not_null = Vec::new();
        loop {
            if self.eat("like") {
                let like = self.like_clause(table.columns.len())?;
                table.likes.push(like);
            } else if let Some(name) = self.not_null_column() {
                let constraint = self.table_constraint()?;
                self.not_valid(&constraint)?;
                not_null.push((name, constraint));
            } else if self.at_table_constraint() {
                let constraint = self.table_constraint()?;
                // A new table has no rows that could violate it.
                self.not_valid(&constraint)?;
                table.constraints.push(constraint);
            } else {
                let column = self.column_definition()?;
                table.columns.push(column);
            }
            if !self.eat_token(&Token::Comma) {
                break;
            }
        }
        for (name, check) in not_null {
            match table.columns.iter_mut().find(|it| it.name == name) {
                Some(column) => column.not_null = Some(true),
                None => table.constraints.push(check),
            }
        }
        self.expect_token(&Token::RParen)
    }

    fn like_clause(&mut self, columns_before: usize) -> Parsed<LikeClause> {
        let source = self.qualified_name()?;
        let mut like = LikeClause {
            source,
            columns_before,
            defaults: false,
            constraints: false,
            identity: false,
            generated: false,
            indexes: false,
            comments: false,
            statistics: false,
            hints: [false; 2],
        };
        loop {
            let including = if self.eat("including") {
                true
            } else if self.eat("excluding") {
                false
            } else {
                return Ok(like);
            };
            match self.name_or_word()?.as_str() {
                "all" => {
                    like.defaults = including;
                    like.constraints = including;
                    like.identity = including;
                    like.generated = including;
                    like.indexes = including;
                    like.comments = including;
                    like.statistics = including;
                    like.hints = [including; 2];
                }
                "defaults" => like.defaults = including,
                "constraints" => like.constraints = including,
                "identity" => like.identity = including,
                "generated" => like.generated = including,
                "indexes" => like.indexes = including,
                "comments" => like.comments = including,
                "statistics" => like.statistics = including,
                "storage" => like.hints[0] = including,
                "compression" => like.hints[1] = including,
                _ => return Err(self.unexpected()),
            }
        }
    }

    fn table_tail(&mut self, table: &mut CreateTable) -> Parsed<()> {
        loop {
            let position = self.position();
            if self.eat("with") {
                table.options.extend(self.options()?);
            } else if self.eat("without oids") {
            } else if self.eat("shard by") {
                let options = self.shard_by()?;
                table.options.extend(options);
            } else if let Some(name) = self.tablespace_clause("tablespace")? {
                table.tablespace = Some(name);
            } else if self.eat("using") {
                let method = self.name()?;
                if method != "heap" {
                    return Err(ParseError::new(
                        ParseErrorKind::UndefinedObject,
                        format!("access method \"{method}\" does not exist"),
                    )
                    .at(position));
                }
            } else if !table.materialized && table.lineage.key.is_none() && self.eat("partition by")
            {
                table.lineage.key = Some(self.partition_key()?);
            } else if self.eat("on commit") {
                if table.name.schema.as_deref() != Some(TEMPORARY_SCHEMA) {
                    return Err(ParseError::new(
                        ParseErrorKind::InvalidTableDefinition,
                        "ON COMMIT can only be used on temporary tables",
                    )
                    .at(position));
                }
                table.on_commit = self.on_commit()?;
            } else {
                return Ok(());
            }
        }
    }

    fn on_commit(&mut self) -> Parsed<Option<OnCommit>> {
        if self.eat("preserve rows") {
            Ok(None)
        } else if self.eat("delete rows") {
            Ok(Some(OnCommit::DeleteRows))
        } else {
            self.expect("drop").map(|()| Some(OnCommit::Drop))
        }
    }

    /// `HASH (a, b)`, `RANGE (a) [SPLIT AT ('x', 'y')]`, `REFERENCE`, then `COLOCATE WITH t`.
    fn shard_by(&mut self) -> Parsed<Vec<(String, String)>> {
        let mut options = Vec::new();
        if self.eat("reference") {
            options.push(("shard_by".to_owned(), "reference".to_owned()));
        } else {
            let kind = if self.eat("hash") {
                "hash"
            } else {
                self.expect("range")?;
                "range"
            };
            let columns: Vec<String> =
                self.names_in_parentheses()?.iter().map(|name| quote(name)).collect();
            options.push(("shard_by".to_owned(), format!("{kind}({})", columns.join(", "))));
        }
        if self.eat("split at") {
            self.expect_token(&Token::LParen)?;
            let values = self.list(|cursor| cursor.option_value())?;
            self.expect_token(&Token::RParen)?;
            options.push(("split_at".to_owned(), split_points::written(&values)));
        }
        if self.eat("colocate with") {
            let other = self.qualified_name()?;
            options.push(("colocate_with".to_owned(), other.to_string()));
        }
        Ok(options)
    }

    pub fn column_definition(&mut self) -> Parsed<ColumnDefinition> {
        let position = self.position();
        let name = self.name()?;
        let ty = self.type_name()?;
        self.column_options(ColumnDefinition {
            serial: ty.serial,
            named_type: ty.named,
            position,
            ..ColumnDefinition::plain(name, ty.ty)
        })
    }

    fn column_options(&mut self, mut column: ColumnDefinition) -> Parsed<ColumnDefinition> {
        loop {
            let position = self.position();
            let constraint_name = if self.eat("constraint") { Some(self.name()?) } else { None };
            if self.eat("not null") {
                if column.not_null == Some(false) {
                    return Err(conflicting_null(&column.name).at(position));
                }
                column.not_null = Some(true);
            } else if self.eat("null") {
                if column.not_null == Some(true) {
                    return Err(conflicting_null(&column.name).at(position));
                }
                column.not_null = Some(false);
            } else if self.eat("default") {
                if column.default.is_some() {
                    return Err(ParseError::new(
                        ParseErrorKind::Syntax,
                        format!("multiple default values specified for column \"{}\"", column.name),
                    )
                    .at(position));
                }
                column.default = Some(self.default_expr()?);
            } else if self.eat("generated") {
                let repeated = match self.generation()? {
                    Some(expr) => {
                        column.is_virtual = !self.eat("stored");
                        let _ = column.is_virtual && self.eat("virtual");
                        column.generated.replace(expr).map(|_| "generation clauses specified")
                    }
                    None => {
                        column.identity.replace(self.identity()?).map(|_| "identity specifications")
                    }
                };
                if let Some(what) = repeated {
                    let message = format!("multiple {what} for column \"{}\"", column.name);
                    return Err(ParseError::new(ParseErrorKind::Syntax, message).at(position));
                }
            } else if self.at("collate") {
                if column.collation.is_some() || column.named_collation.is_some() {
                    let message = "multiple COLLATE clauses not allowed";
                    return Err(ParseError::new(ParseErrorKind::Syntax, message).at(position));
                }
                (column.collation, column.named_collation) = self.collation_clause()?;
            } else if self.eat("primary key") {
                let kind = ConstraintKind::PrimaryKey(
                    self.with_parameters(KeyColumns::one(&column.name))?,
                );
                self.primary_key_tail()?;
                column.constraints.push(ConstraintDefinition {
                    name: constraint_name,
                    kind,
                    position,
                });
            } else if self.eat("unique") {
                let nulls_not_distinct = self.nulls_not_distinct();
                let key = KeyColumns { nulls_not_distinct, ..KeyColumns::one(&column.name) };
                let key = self.with_parameters(key)?;
                let kind = ConstraintKind::Unique { key, deferral: self.constraint_tail()? };
                column.constraints.push(ConstraintDefinition {
                    name: constraint_name,
                    kind,
                    position,
                });
            } else if self.eat("check") {
                let kind = self.check()?;
                column.constraints.push(ConstraintDefinition {
                    name: constraint_name,
                    kind,
                    position,
                });
            } else if self.eat("references") {
                let kind = self.references(vec![column.name.clone()])?;
                column.constraints.push(ConstraintDefinition {
                    name: constraint_name,
                    kind,
                    position,
                });
            } else if constraint_name.is_some() {
                return Err(self.unexpected());
            } else if let Some(name) = super::STORAGE_HINTS.into_iter().find(|it| self.eat(it)) {
                column.hints.push((name.to_owned(), self.option_value()?));
            } else {
                return Ok(column);
            }
        }
    }

    /// Reads `ALWAYS AS (expr)` after GENERATED. Returns `None` and consumes nothing for an
    /// identity.
    fn generation(&mut self) -> Parsed<Option<SourceExpr>> {
        let is_expression =
            self.at("always") && self.at_nth(1, "as") && matches!(self.peek_nth(2), Token::LParen);
        if !is_expression {
            return Ok(None);
        }
        self.expect("always as")?;
        self.expect_token(&Token::LParen)?;
        let expr = self.expr()?;
        self.expect_token(&Token::RParen)?;

        Ok(Some(expr))
    }

    /// Parses an identity clause after GENERATED.
    pub fn identity(&mut self) -> Parsed<(Identity, super::SequenceOptions)> {
        let identity = if self.eat("by default") {
            Identity::ByDefault
        } else {
            self.expect("always")?;
            Identity::Always
        };
        self.expect("as identity")?;
        let mut options = super::SequenceOptions::default();
        if self.eat_token(&Token::LParen) {
            loop {
                if self.at("logged") || self.at("unlogged") {
                    options.unlogged = Some(self.at("unlogged"));
                    self.skip();
                } else if !self.sequence_option(&mut options)? {
                    break;
                }
            }
            self.expect_token(&Token::RParen)?;
        }
        Ok((identity, options))
    }

    /// Returns the column if `[CONSTRAINT name] NOT NULL column` comes next.
    pub(super) fn not_null_column(&self) -> Option<String> {
        let at = if self.at("constraint") { 2 } else { 0 };
        let Token::Word(word) = self.peek_nth(at + 2) else { return None };
        let name = crate::fold_ident(&word.to_ident(sqlparser::tokenizer::Span::empty()));
        (self.at_nth(at, "not") && self.at_nth(at + 1, "null")).then_some(name)
    }

    fn at_table_constraint(&self) -> bool {
        self.not_null_column().is_some()
            || self.at("constraint")
            || self.at("check")
            || (self.at("primary") && self.at_nth(1, "key"))
            || self.at("unique")
            || (self.at("foreign") && self.at_nth(1, "key"))
            || self.at("exclude") && !matches!(self.peek_nth(1), Token::Word(_))
            || self.at("exclude") && self.at_nth(1, "using")
    }

    pub fn table_constraint(&mut self) -> Parsed<ConstraintDefinition> {
        let position = self.position();
        let name = if self.eat("constraint") { Some(self.name()?) } else { None };
        let kind = if self.eat("primary key") {
            if self.eat("using index") {
                let index = self.name()?;
                self.primary_key_tail()?;
                ConstraintKind::UsingIndex { index, primary: true, deferral: None }
            } else {
                let key = self.key_columns()?;
                self.primary_key_tail()?;
                ConstraintKind::PrimaryKey(key)
            }
        } else if self.eat("unique") {
            if self.eat("using index") {
                let index = self.name()?;
                let deferral = self.constraint_tail()?;
                ConstraintKind::UsingIndex { index, primary: false, deferral }
            } else {
                let nulls_not_distinct = self.nulls_not_distinct();
                let key = KeyColumns { nulls_not_distinct, ..self.key_columns()? };
                ConstraintKind::Unique { key, deferral: self.constraint_tail()? }
            }
        } else if self.eat("check") {
            return Ok(ConstraintDefinition { name, kind: self.check()?, position });
        } else if self.eat("foreign key") {
            let columns = self.names_in_parentheses()?;
            self.expect("references")?;
            return Ok(ConstraintDefinition { name, kind: self.references(columns)?, position });
        } else if self.eat("exclude") {
            self.exclusion()?
        } else if self.eat("not null") {
            let column = quote(&self.name()?);
            let sql = format!("{column} IS NOT NULL");
            let expr = SourceExpr { expr: crate::parse_expr(&sql)?, sql };
            ConstraintKind::Check { expr, no_inherit: self.eat("no inherit") }
        } else {
            return Err(self.unexpected());
        };
        Ok(ConstraintDefinition { name, kind, position })
    }

    /// Reads `[NOT VALID]` after a constraint.
    pub fn not_valid(&mut self, constraint: &ConstraintDefinition) -> Parsed<bool> {
        let position = self.position();
        match (self.eat("not valid"), &constraint.kind) {
            (is_said, ConstraintKind::Check { .. } | ConstraintKind::ForeignKey { .. })
            | (is_said @ false, _) => Ok(is_said),
            (true, ConstraintKind::NotEnforced(_)) => Ok(false),
            (true, _) => Err(ParseError::unsupported(
                "only checks and foreign keys can be marked NOT VALID",
                "Leave it out.",
            )
            .at(position)),
        }
    }

    /// `(a, b) INCLUDE (c)`
    fn key_columns(&mut self) -> Parsed<KeyColumns> {
        let columns = self.names_in_parentheses()?;
        let included = if self.eat("include") { self.names_in_parentheses()? } else { Vec::new() };
        self.with_parameters(KeyColumns { columns, included, ..KeyColumns::one("") })
    }

    /// Reads `[WITH (...)] [USING INDEX TABLESPACE name]` after a key.
    fn with_parameters(&mut self, mut key: KeyColumns) -> Parsed<KeyColumns> {
        if matches!(self.peek_nth(1), Token::LParen) && self.eat("with") {
            key.parameters = self.options()?;
        }
        key.tablespace = self.tablespace_clause("using index tablespace")?;
        Ok(key)
    }

    /// `[NULLS [NOT] DISTINCT]`
    pub fn nulls_not_distinct(&mut self) -> bool {
        !self.eat("nulls distinct") && self.eat("nulls not distinct")
    }

    /// Parses a constraint after CHECK.
    fn check(&mut self) -> Parsed<ConstraintKind> {
        self.expect_token(&Token::LParen)?;
        let expr = self.expr()?;
        self.expect_token(&Token::RParen)?;
        let no_inherit = self.eat("no inherit");
        self.not_deferrable(
            "CHECK constraints cannot be marked DEFERRABLE",
            "Leave DEFERRABLE out: only UNIQUE and foreign keys can be deferred.",
        )?;
        if self.is_enforced() {
            return Ok(ConstraintKind::Check { expr, no_inherit });
        }
        // In this form, which always holds, the condition follows the changes of its columns.
        let sql = format!("COALESCE(true, {})", crate::print_expr(&expr.expr));
        let always = Expr::value(Value::Boolean(true));
        let expr = crate::grammar::call_of(Ident::new("coalesce"), [always, expr.expr]);
        Ok(ConstraintKind::Check { expr: SourceExpr { expr, sql }, no_inherit })
    }

    /// Reads `[[NOT] ENFORCED]`.
    fn is_enforced(&mut self) -> bool {
        self.eat("enforced") || !self.eat("not enforced")
    }

    /// Parses a foreign key after REFERENCES.
    fn references(&mut self, columns: Vec<String>) -> Parsed<ConstraintKind> {
        let parent = self.qualified_name()?;
        let parent_columns =
            if self.at_token(&Token::LParen) { self.names_in_parentheses()? } else { Vec::new() };
        let position = self.position();
        if self.eat("match partial") {
            return Err(ParseError::unsupported(
                "MATCH PARTIAL not yet implemented",
                "Use MATCH FULL or MATCH SIMPLE.",
            )
            .at(position));
        }
        let match_full = !self.eat("match simple") && self.eat("match full");
        let mut delete_sets = Vec::new();
        let mut on_delete = ReferentialAction::NoAction;
        let mut on_update = ReferentialAction::NoAction;
        loop {
            if self.eat("on delete") {
                on_delete = self.referential_action()?;
                if self.at_column_list(on_delete) {
                    delete_sets = self.names_in_parentheses()?;
                }
            } else if self.eat("on update") {
                on_update = self.referential_action()?;
                if self.at_column_list(on_update) {
                    return Err(ParseError::unsupported(
                        "a column list is only supported for ON DELETE actions",
                        "Leave the list out.",
                    )
                    .at(self.position()));
                }
            } else {
                break;
            }
        }
        let deferral = self.constraint_tail()?;
        let key = ConstraintKind::ForeignKey {
            columns,
            parent,
            parent_columns,
            on_delete,
            on_update,
            match_full,
            delete_sets,
            deferral,
        };
        Ok(if self.is_enforced() { key } else { ConstraintKind::NotEnforced(Box::new(key)) })
    }

    fn referential_action(&mut self) -> Parsed<ReferentialAction> {
        let action = if self.eat("no action") {
            ReferentialAction::NoAction
        } else if self.eat("restrict") {
            ReferentialAction::Restrict
        } else if self.eat("cascade") {
            ReferentialAction::Cascade
        } else if self.eat("set null") {
            ReferentialAction::SetNull
        } else if self.eat("set default") {
            ReferentialAction::SetDefault
        } else {
            return Err(self.unexpected());
        };
        Ok(action)
    }

    fn at_column_list(&self, action: ReferentialAction) -> bool {
        matches!(action, ReferentialAction::SetNull | ReferentialAction::SetDefault)
            && self.at_token(&Token::LParen)
    }

    /// Rows are stored under their primary key, so that two of them are never alike.
    fn primary_key_tail(&mut self) -> Parsed<()> {
        self.not_deferrable(
            "a PRIMARY KEY cannot be DEFERRABLE",
            "Declare the columns NOT NULL and UNIQUE DEFERRABLE.",
        )
    }

    /// The end of a constraint; 0A000 if it is DEFERRABLE.
    fn not_deferrable(&mut self, message: &str, hint: &str) -> Parsed<()> {
        let position = self.position();
        match self.constraint_tail()? {
            None => Ok(()),
            Some(_) => Err(ParseError::unsupported(message, hint).at(position)),
        }
    }

    /// Reads the deferrability clauses, WITH (...) and USING INDEX TABLESPACE after a constraint.
    pub fn constraint_tail(&mut self) -> Parsed<Option<Deferral>> {
        let (mut deferrable, mut deferred) = (None, None);
        let note = |said: &mut Option<bool>, value: bool, position| {
            if said.replace(value).is_some_and(|before| before != value) {
                return Err(ParseError::new(
                    ParseErrorKind::Syntax,
                    "conflicting constraint properties",
                )
                .at(position));
            }
            Ok(())
        };
        loop {
            let position = self.position();
            if self.eat("not deferrable") {
                note(&mut deferrable, false, position)?;
            } else if self.eat("deferrable") {
                note(&mut deferrable, true, position)?;
            } else if self.eat("initially deferred") {
                note(&mut deferred, true, position)?;
            } else if self.eat("initially immediate") {
                note(&mut deferred, false, position)?;
            } else if self.at("with") && matches!(self.peek_nth(1), Token::LParen) {
                self.skip();
                // Earlier releases accept storage parameters after any constraint.
                self.options()?;
            } else if self.tablespace_clause("using index tablespace")?.is_none() {
                return Ok(match (deferrable, deferred) {
                    (None | Some(true), Some(true)) => Some(Deferral::InitiallyDeferred),
                    (Some(true), _) => Some(Deferral::InitiallyImmediate),
                    (None | Some(false), _) => None,
                });
            }
            if (deferrable, deferred) == (Some(false), Some(true)) {
                return Err(ParseError::new(
                    ParseErrorKind::Syntax,
                    "constraint declared INITIALLY DEFERRED must be DEFERRABLE",
                )
                .at(position));
            }
        }
    }
}

fn conflicting_null(column: &str) -> ParseError {
    ParseError::new(
        ParseErrorKind::Syntax,
        format!("conflicting NULL/NOT NULL declarations for column \"{column}\""),
    )
}
