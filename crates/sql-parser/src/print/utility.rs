//! Prints transactions, settings, EXPLAIN, maintenance, prepared statements and cursors.

use sqlparser::ast::Expr;

use super::Printer;
use crate::{
    ALL_ROWS, Analyze, Ast, CursorOptions, DiscardTarget, ExplainFormat, ExplainOptions,
    FetchDirection, LockTable, SetScope, SetValue, TransactionModes, TransactionStatement,
};

impl Printer {
    pub(super) fn ast(&mut self, ast: &Ast) -> &mut Self {
        match ast {
            Ast::Sql(statement) => self.statement(statement),
            Ast::CortexQl(parsed) => self.display(&parsed.statement),
            Ast::Ddl(command) => self.ddl(command),
            Ast::Transaction(statement) => self.transaction(statement),
            Ast::Set { name, value, scope } => {
                self.text("SET ").text_if(*scope == SetScope::Local, "LOCAL ");
                self.setting_name(name).text(" TO ");
                match value {
                    SetValue::Default => self.text("DEFAULT"),
                    SetValue::Values(values) => self.list(values, |it, value| it.string(value)),
                }
            }
            Ast::SetConstraints { names, deferred } => {
                self.text("SET CONSTRAINTS ");
                self.or_all(names, |it, names| it.list(names, |it, name| it.dotted(name)));
                self.text(if *deferred { " DEFERRED" } else { " IMMEDIATE" })
            }
            Ast::Show { name } => self.text("SHOW ").or_all(name, |it, name| it.setting_name(name)),
            Ast::Reset { name } => {
                self.text("RESET ").or_all(name, |it, name| it.setting_name(name))
            }
            Ast::Discard(target) => self.text(match target {
                DiscardTarget::All => "DISCARD ALL",
                DiscardTarget::Plans => "DISCARD PLANS",
                DiscardTarget::Sequences => "DISCARD SEQUENCES",
                DiscardTarget::Temp => "DISCARD TEMP",
            }),
            Ast::Copy(copy) => self.copy(copy),
            Ast::Explain { options, statement } => self.explain(options).ast(statement),
            Ast::Maintenance { command: "REINDEX", tables, schema, concurrently } => {
                self.text("REINDEX ").text_if(*concurrently, "(CONCURRENTLY) ");
                self.reindexed(tables.first(), schema.as_ref())
            }
            Ast::ReindexInto { tablespace, tables, schema, concurrently } => {
                self.text("REINDEX (").text_if(*concurrently, "CONCURRENTLY, ");
                self.text("TABLESPACE ").label(tablespace).text(") ");
                self.reindexed(tables.first(), schema.as_ref())
            }
            Ast::Maintenance { command, tables, .. } => {
                self.text(command).list_clause(" ", tables, |it, name| it.dotted(name))
            }
            Ast::Analyze(Analyze { is_vacuum, is_verbose, tables }) => {
                self.text(if *is_vacuum { "VACUUM" } else { "ANALYZE" });
                self.text_if(*is_verbose, " VERBOSE").text_if(*is_vacuum, " ANALYZE");
                self.list_clause(" ", tables, |it, table| {
                    it.dotted(&table.name).labels_clause(" ", &table.columns)
                })
            }
            Ast::Do { language, body } => {
                self.text("DO LANGUAGE ").string(language).text(" ").string(body)
            }
            Ast::Call(call) => self.text("CALL ").expr(call),
            Ast::Subscription(command) => self.subscription(command),
            Ast::Checkpoint => self.text("CHECKPOINT"),
            Ast::LockTable(LockTable { tables, only, mode, nowait }) => {
                let tables = Vec::from_iter(tables.iter().enumerate());
                self.text("LOCK TABLE ").list(&tables, |it, (at, name)| {
                    it.text_if(only.contains(at), "ONLY ").dotted(name)
                });
                self.text(" IN ").text(mode.words()).text(" MODE").text_if(*nowait, " NOWAIT")
            }
            Ast::Prepare { name, types, statement } => {
                self.text("PREPARE ").label(name).list_clause(" (", types, |it, ty| it.text(ty));
                self.text_if(!types.is_empty(), ")").text(" AS ").ast(&statement.ast)
            }
            Ast::Execute { name, arguments } => self.execute(name, arguments),
            Ast::Deallocate { name } => {
                self.text("DEALLOCATE ").or_all(name, |it, name| it.label(name))
            }
            Ast::DeclareCursor { name, options, query } => {
                self.text("DECLARE ").label(name).cursor_options(*options).ast(&query.ast)
            }
            Ast::Fetch { cursor, direction, discard } => {
                self.text(if *discard { "MOVE " } else { "FETCH " }).direction(*direction);
                self.text(" FROM ").label(cursor)
            }
            Ast::CloseCursor { name } => {
                self.text("CLOSE ").or_all(name, |it, name| it.label(name))
            }
            Ast::Unlisten => self.text("UNLISTEN *"),
            Ast::UnlistenChannel(channel) => self.text("UNLISTEN ").label(channel),
            Ast::Listen(channel) => self.text("LISTEN ").label(channel),
            Ast::Notify { channel, payload } => {
                self.text("NOTIFY ").label(channel).text(", ").string(payload)
            }
        }
    }

    /// Appends the target of a statement, or ALL if it has none.
    fn or_all<T>(
        &mut self,
        target: &Option<T>,
        rule: impl for<'p> Fn(&'p mut Self, &T) -> &'p mut Self,
    ) -> &mut Self {
        self.text_if(target.is_none(), "ALL").optional("", target, rule)
    }

    fn transaction(&mut self, statement: &TransactionStatement) -> &mut Self {
        use TransactionStatement::{
            Begin, Commit, Import, Release, Rollback, RollbackTo, Savepoint, Set,
        };
        match statement {
            Begin(modes) => self.text("BEGIN").modes(*modes),
            Commit { chain } => self.text("COMMIT").text_if(*chain, " AND CHAIN"),
            Rollback { chain } => self.text("ROLLBACK").text_if(*chain, " AND CHAIN"),
            Savepoint(name) => self.text("SAVEPOINT ").label(name),
            Release(name) => self.text("RELEASE SAVEPOINT ").label(name),
            RollbackTo(name) => self.text("ROLLBACK TO SAVEPOINT ").label(name),
            Import(snapshot) => self.text("SET TRANSACTION SNAPSHOT ").string(snapshot),
            Set { modes, session } => {
                self.text("SET ").text_if(*session, "SESSION CHARACTERISTICS AS ");
                self.text("TRANSACTION").modes(*modes)
            }
        }
    }

    fn modes(&mut self, modes: TransactionModes) -> &mut Self {
        let TransactionModes { isolation, read_only, deferrable } = modes;
        self.optional(" ISOLATION LEVEL ", &isolation, |it, level| {
            it.text(&level.name().to_uppercase())
        });
        self.optional(" READ ", &read_only, |it, only| {
            it.text(if *only { "ONLY" } else { "WRITE" })
        });
        self.optional(" ", &deferrable, |it, is| it.text_if(!is, "NOT ").text("DEFERRABLE"))
    }

    /// Appends EXPLAIN, its options and a space.
    fn explain(&mut self, options: &ExplainOptions) -> &mut Self {
        let ExplainOptions { analyze, verbose, costs, timing, summary, format, foreign } = options;
        let switches = [
            ("ANALYZE", analyze.then_some(true)),
            ("VERBOSE", verbose.then_some(true)),
            ("COSTS", *costs),
            ("TIMING", *timing),
            ("SUMMARY", *summary),
        ];
        let switches =
            switches.into_iter().filter_map(|(name, on)| Some(format!("{name} {}", on?)));
        let mut given: Vec<String> = switches.collect();
        given.extend(foreign.as_deref().map(str::to_uppercase));
        given.extend((*format == ExplainFormat::Json).then(|| "FORMAT JSON".to_owned()));
        self.text("EXPLAIN ").list_clause("(", &given, |it, option| it.text(option));
        self.text_if(!given.is_empty(), ") ")
    }

    /// The tree does not distinguish REINDEX INDEX from REINDEX TABLE.
    fn reindexed(&mut self, relation: Option<&Vec<String>>, schema: Option<&String>) -> &mut Self {
        match (relation, schema) {
            (Some(name), _) => self.text("TABLE ").dotted(name),
            (None, Some(schema)) => self.text("SCHEMA ").label(schema),
            (None, None) => self.text("DATABASE"),
        }
    }

    pub(super) fn execute(&mut self, name: &str, arguments: &[Expr]) -> &mut Self {
        self.text("EXECUTE ").label(name).list_clause(" (", arguments, Self::expr);
        self.text_if(!arguments.is_empty(), ")")
    }

    /// Appends the words of DECLARE between the name and the query.
    fn cursor_options(&mut self, options: CursorOptions) -> &mut Self {
        let CursorOptions { binary, insensitive, scroll, hold } = options;
        self.text_if(binary, " BINARY").text_if(insensitive, " INSENSITIVE");
        self.optional(" ", &scroll, |it, scroll| it.text_if(!scroll, "NO ").text("SCROLL"));
        self.text(" CURSOR").text_if(hold, " WITH HOLD").text(" FOR ")
    }

    fn direction(&mut self, direction: FetchDirection) -> &mut Self {
        match direction {
            FetchDirection::Forward(ALL_ROWS) => self.text("FORWARD ALL"),
            FetchDirection::Backward(ALL_ROWS) => self.text("BACKWARD ALL"),
            // A count has 32 bits, so the largest one fits only with the other sign.
            FetchDirection::Forward(rows) if rows > i32::MAX as u64 => {
                self.text("BACKWARD -").display(rows)
            }
            FetchDirection::Backward(rows) if rows > i32::MAX as u64 => {
                self.text("FORWARD -").display(rows)
            }
            FetchDirection::Forward(rows) => self.text("FORWARD ").display(rows),
            FetchDirection::Backward(rows) => self.text("BACKWARD ").display(rows),
            FetchDirection::Absolute(row) => self.text("ABSOLUTE ").display(row),
            FetchDirection::Relative(rows) => self.text("RELATIVE ").display(rows),
        }
    }
}
