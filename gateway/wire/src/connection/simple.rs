//! The simple query protocol: one string with any number of statements, in one implicit
//! transaction.

use std::sync::Arc;

use bytes::Bytes;
use cortex_errors::PgError;
use cortex_session_api::{
    cursor::Cursor,
    encode,
    encode::EmptyMessage,
    message::{Formats, decode_text},
    statement::{Execution, ParsedStatement, Prepared, RowsTag},
};
use cortex_shard_api::Datum;

use super::{Connection, portal::Progress};

/// The contents of CommandComplete. The last one of a query is withheld until the implicit
/// transaction has committed.
pub(super) enum Completion {
    Rows(RowsTag, u64),
    Tag(String),
    Copied(u64),
    Empty,
}

impl Completion {
    /// Returns the number of rows that the statement has returned or written.
    pub(super) fn n_rows(&self) -> u64 {
        match self {
            Completion::Rows(RowsTag::Counted(_, n), _)
            | Completion::Rows(_, n)
            | Completion::Copied(n) => *n,
            Completion::Tag(tag) => {
                tag.rsplit(' ').next().and_then(|it| it.parse().ok()).unwrap_or(0)
            }
            Completion::Empty => 0,
        }
    }

    pub(super) fn write(&self, out: &mut Vec<u8>) {
        match self {
            Completion::Rows(RowsTag::Select, n) => {
                encode::command_complete_counted(out, "SELECT", *n);
            }
            Completion::Rows(RowsTag::Fetch { .. }, n) => {
                encode::command_complete_counted(out, "FETCH", *n);
            }
            Completion::Rows(RowsTag::Word(word), _) => encode::command_complete(out, word),
            Completion::Rows(RowsTag::Counted(word, n), _) => {
                encode::command_complete_counted(out, word, *n);
            }
            Completion::Tag(tag) => encode::command_complete(out, tag),
            Completion::Copied(n) => encode::command_complete_counted(out, "COPY", *n),
            Completion::Empty => encode::bare(out, EmptyMessage::EmptyQueryResponse),
        }
    }
}

impl Connection {
    /// Handles a Query message. Returns an error only if the connection must close.
    pub(super) async fn query(&mut self, body: Bytes) -> Result<(), PgError> {
        let outcome = self.run_query(body).await;
        self.end_query(outcome).await
    }

    /// Reports the error of a query, if any, and that the server is ready for the next one.
    pub(super) async fn end_query(&mut self, outcome: Result<(), PgError>) -> Result<(), PgError> {
        match outcome {
            Ok(()) => {}
            Err(error) if error.is_fatal() => return Err(error),
            Err(error) => {
                self.report(&error).await;
                self.roll_back_implicit().await;
            }
        }
        self.drop_portals_outside_transaction();
        self.ready().await
    }

    async fn run_query(&mut self, body: Bytes) -> Result<(), PgError> {
        let text = decode_text(body, "Query")?;
        self.names.drop_statement("");
        drop(self.names.take_portal(""));
        let text = text.read(self.wire.encoding())?;
        self.guard.begin(&*self.sql);
        if self.is_replication && Box::pin(self.run_replication_command(&text)).await? {
            return Ok(());
        }
        if let Some((prepared, values)) = self.sql.repeated(&text) {
            let done = self.run_prepared(&prepared, values, true).await?;
            self.end_implicit().await?;
            self.tell();
            done.write(&mut self.wire.out);
            return Ok(());
        }
        let statements = self.parse_text(&text).await?;
        if statements.is_empty() {
            self.guard.end();
            self.end_implicit().await?;
            Completion::Empty.write(&mut self.wire.out);
            return Ok(());
        }
        let is_single = statements.len() == 1;
        if !is_single {
            self.sql.begin_implicit_block();
            self.look_ahead = Default::default();
        }
        let mut ahead = Vec::new().into_iter();
        for (at, statement) in statements.iter().enumerate() {
            if ahead.len() == 0 {
                let is_first = at == 0 && !self.implicit_open;
                ahead = self.run_statements_ahead(&statements[at..], is_first).await?.into_iter();
            }
            let done = match ahead.next() {
                Some(prepared) => self.run_prepared(&prepared, Vec::new(), false).await?,
                None => self.run_statement(statement, is_single).await?,
            };
            let is_last = at + 1 == statements.len();
            if is_last {
                self.end_implicit().await?;
            }
            self.tell();
            done.write(&mut self.wire.out);
            if !is_last {
                self.guard.begin(&*self.sql);
            }
        }
        Ok(())
    }

    /// Parses a query text as part of its first statement, which may be cancelled meanwhile.
    pub(super) async fn parse_text(&mut self, text: &str) -> Result<Vec<ParsedStatement>, PgError> {
        self.guard.run(&mut self.wire, async { self.sql.parse(text) }).await
    }

    async fn run_statement(
        &mut self,
        statement: &ParsedStatement,
        autocommit: bool,
    ) -> Result<Completion, PgError> {
        let Connection { wire, guard, sql, .. } = self;
        let prepared = guard.run(wire, sql.prepare(statement, &[])).await?;
        self.run_prepared(&prepared, Vec::new(), autocommit).await
    }

    async fn run_prepared(
        &mut self,
        prepared: &Arc<Prepared>,
        values: Vec<Datum>,
        autocommit: bool,
    ) -> Result<Completion, PgError> {
        let Connection { wire, guard, sql, .. } = self;
        let execution = guard.run(wire, sql.execute(prepared, values, autocommit)).await?;
        let done = self.deliver(execution, autocommit).await?;
        self.sql.completed(prepared, done.n_rows());
        self.guard.end();
        self.forget_deallocated();
        Ok(done)
    }

    /// Sends a statement's result, except for CommandComplete.
    pub(super) async fn deliver(
        &mut self,
        execution: Execution,
        autocommit: bool,
    ) -> Result<Completion, PgError> {
        match execution {
            Execution::Rows { columns, rows, tag } => {
                let formats = match tag {
                    RowsTag::Fetch { is_binary: true } => Formats::all_binary(),
                    _ => Formats::default(),
                };
                encode::row_description(&mut self.wire.out, &columns, &formats);
                let mut cursor = Cursor::new(columns, rows, tag);
                let Connection { wire, guard, sql, .. } = self;
                match super::portal::send(&mut cursor, wire, guard, sql.as_mut(), &formats, 0)
                    .await?
                {
                    Progress::Finished(n) => Ok(Completion::Rows(tag, n)),
                    Progress::Suspended => Err(PgError::internal("suspended without a row limit")),
                }
            }
            Execution::Command(tag) => Ok(Completion::Tag(tag)),
            Execution::Empty => Ok(Completion::Empty),
            Execution::CopyIn { format, sink } => {
                self.copy_in(format, sink, autocommit).await.map(Completion::Copied)
            }
            Execution::CopyOut { format, data } => {
                self.copy_out(format, data).await.map(Completion::Copied)
            }
        }
    }
}
