//! The interface between the wire protocol (`cortex_wire`) and statement execution
//! (`cortex_session`).
//!
//! The wire layer turns messages into `SqlSession` calls and results into bytes, and contains no
//! SQL logic. The execution layer contains no protocol logic. Tests drive the wire layer with a
//! scripted `SqlSession`.

use std::{any::Any, net::SocketAddr, pin::Pin, sync::Arc};

use arrow::record_batch::RecordBatch;
use async_trait::async_trait;
use bytes::Bytes;
use cortex_catalog::OutputColumn;
pub use cortex_cluster::shield::{CommitShield, RaisedShield, Shielded};
use cortex_errors::PgError;
use cortex_limits::Monitor;
use cortex_shard_api::{
    Datum, SqlType, client::Row, notifications::Notification, value::ValueSettings,
};
use futures::Stream;

pub use crate::names::Names;
use crate::{
    cursor::{Cursor, Suspended},
    replication::Reply,
};

/// One parsed, unbound statement of a query string.
#[derive(Clone, Debug)]
pub struct ParsedStatement {
    /// Text of this statement, without the other statements of the query string.
    pub sql: Arc<str>,
    /// Number of characters before the statement. Errors of `prepare` and `execute` report
    /// positions in the whole query string.
    pub offset: usize,
    /// The AST, opaque to the wire.
    pub ast: Arc<dyn Any + Send + Sync>,
}

/// A statement bound to the catalog. Parse creates it and Describe describes it.
#[derive(Clone)]
pub struct Prepared {
    pub parameters: Vec<SqlType>,
    /// The named row types of parameters, by index. The statement receives them as text.
    pub rows: std::collections::BTreeMap<usize, cortex_shard_api::TypeMod>,
    /// `None` for statements that return no rows (NoData).
    pub columns: Option<Arc<[OutputColumn]>>,
    /// The execution plan, opaque to the wire layer.
    pub plan: Arc<dyn Any + Send + Sync>,
}

impl std::fmt::Debug for Prepared {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Prepared")
            .field("parameters", &self.parameters)
            .field("columns", &self.columns)
            .finish_non_exhaustive()
    }
}

/// The result of executing a statement.
pub enum Execution {
    /// Rows, followed by a command tag that may include their count.
    Rows { columns: Arc<[OutputColumn]>, rows: RowSource, tag: RowsTag },
    /// No rows: `INSERT 0 5`, `CREATE TABLE`.
    Command(String),
    /// An empty query string.
    Empty,
    /// COPY FROM STDIN: the wire sends CopyInResponse, then feeds `sink`.
    CopyIn { format: CopyShape, sink: Box<dyn CopySink> },
    /// COPY TO STDOUT: CopyOutResponse, one CopyData for each item, then the tag with the number of rows.
    CopyOut { format: CopyShape, data: CopyStream },
}

impl Execution {
    /// Returns a result with this command tag and no rows.
    pub fn command(tag: impl Into<String>) -> Execution {
        Execution::Command(tag.into())
    }
}

/// The command tag of a statement that returns rows.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RowsTag {
    /// `SELECT n`
    Select,
    /// `FETCH n`. A simple query gets binary values from a BINARY cursor.
    Fetch { is_binary: bool },
    /// `SHOW`, `EXPLAIN`: the word alone.
    Word(&'static str),
    /// `INSERT 0 n`, `UPDATE n`, `DELETE n` with RETURNING: the prefix, a space and the count.
    Counted(&'static str, u64),
}

/// A lazy source of rows. It reads nothing until polled and does not materialize the result.
pub enum RowSource {
    /// The analytic path. Columns are as `value::arrow` represents the output columns' types.
    Batches(Pin<Box<dyn Stream<Item = Result<RecordBatch, PgError>> + Send>>),
    /// The fast path, RETURNING, SHOW: values of the output columns' types.
    Rows(std::vec::IntoIter<Row>),
}

/// Overall format and per-column formats of a COPY.
#[derive(Clone, Copy, Debug)]
pub struct CopyShape {
    pub binary: bool,
    pub columns: usize,
}

/// Output of COPY TO. Each item holds encoded rows and their count.
pub type CopyStream = Pin<Box<dyn Stream<Item = Result<(Bytes, u64), PgError>> + Send>>;

/// Receives the data of COPY FROM. Dropping it without `finish` rolls everything back.
#[async_trait]
pub trait CopySink: Send {
    /// Accepts a chunk, split at any byte. Waits while the shards lag, which applies backpressure
    /// to the socket.
    async fn data(&mut self, bytes: Bytes) -> Result<(), PgError>;

    /// Ends the input and returns the number of rows. `SqlSession::sync` commits them.
    async fn finish(self: Box<Self>) -> Result<u64, PgError>;
}

/// The transaction status byte of ReadyForQuery.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TransactionStatus {
    Idle,
    InTransaction,
    Failed,
}

/// A NOTICE, WARNING or INFO.
#[derive(Clone, Debug)]
pub struct Notice {
    pub severity: &'static str,
    pub code: &'static str,
    pub message: String,
    pub detail: Option<String>,
    pub hint: Option<String>,
}

/// The settings that decide what the server logs about a session.
#[derive(Clone, Copy, Debug, Default)]
pub struct LogSettings {
    /// True to log failed statements (`log_min_error_statement`).
    pub failures: bool,
    /// Logs statements that take at least this long (`log_min_duration_statement`).
    pub slower_than: Option<std::time::Duration>,
    pub connections: bool,
    pub disconnections: bool,
}

/// The SQL layer of one connection.
///
/// Calls are sequential. The caller cancels by dropping the future or the returned rows. It must
/// call `failed` after every error, including errors of the wire layer.
#[async_trait]
pub trait SqlSession: Send {
    /// Splits and parses a query string. Returns no statements for only whitespace and comments.
    fn parse(&mut self, sql: &str) -> Result<Vec<ParsedStatement>, PgError>;

    /// Binds a statement. `parameter_oids` come from the client; 0 means unspecified.
    async fn prepare(
        &mut self,
        statement: &ParsedStatement,
        parameter_oids: &[u32],
    ) -> Result<Arc<Prepared>, PgError>;

    /// Returns the cached plan of a simple query that differed only in its constants, with the new
    /// constants. The caller can then skip parsing and binding.
    fn repeated(&mut self, _sql: &str) -> Option<(Arc<Prepared>, Vec<Datum>)> {
        None
    }

    /// Executes a statement.
    ///
    /// `autocommit` is true if no other statement precedes the end of the implicit transaction: the
    /// next message is Sync, or this is the only statement of a simple query. A statement outside a
    /// transaction block may then commit immediately.
    async fn execute(
        &mut self,
        prepared: &Arc<Prepared>,
        parameters: Vec<Datum>,
        autocommit: bool,
    ) -> Result<Execution, PgError>;

    /// Returns true if `run_ahead` may save round trips.
    fn runs_ahead(&self) -> bool {
        false
    }

    /// Like `prepare`, for a statement whose predecessors have not run yet. The result is valid
    /// only if `run_ahead` then runs it. Returns `None` for an error, and if it would not run.
    fn prepare_ahead(
        &mut self,
        _statement: &ParsedStatement,
        _parameter_oids: &[u32],
    ) -> Option<Arc<Prepared>> {
        None
    }

    /// Offers the statements of the next `execute` calls. Returns how many have run, whose results
    /// those calls then return. `is_whole` is true if they are all statements up to Sync, so that
    /// they may commit.
    async fn run_ahead(
        &mut self,
        _statements: &[(Arc<Prepared>, Vec<Datum>)],
        _is_whole: bool,
    ) -> Result<usize, PgError> {
        Ok(0)
    }

    /// Announces that the client reads only `n_rows` of the next `execute` for now. The caller must
    /// then call `take_suspended`.
    fn limit_rows(&mut self, _n_rows: u64) {}

    /// Returns the query that `limit_rows` has stopped, if computing its other rows has effects.
    fn take_suspended(&mut self) -> Option<Suspended> {
        None
    }

    /// Takes `Cursor::suspended`, and computes up to `n_rows` more rows into `Cursor::source`.
    /// Stores the query again unless it has ended.
    async fn resume(&mut self, _cursor: &mut Cursor, _n_rows: u64) -> Result<(), PgError> {
        Err(PgError::internal("this session suspends no query"))
    }

    /// Reports that the client has received the result of `execute`, or a part of its rows.
    fn completed(&mut self, _prepared: &Prepared, _rows: u64) {}

    /// Returns a better error: with the names of damaged tables, or 40001 in a failover.
    fn explain_error(&mut self, _error: &PgError) -> Option<PgError> {
        None
    }

    /// Reports an error for the statistics, before `failed`.
    fn count_error(&mut self, _error: &PgError) {}

    /// Completes a COPY FROM after its sink has finished with `n_rows`. Triggers run now. Returns
    /// the number of rows for the command tag.
    async fn finish_copy(&mut self, n_rows: u64) -> Result<u64, PgError> {
        Ok(n_rows)
    }

    /// Marks the statements up to `sync` as one implicit transaction block: they came in one
    /// simple query.
    fn begin_implicit_block(&mut self) {}

    /// Ends the implicit transaction: Sync, or the end of a simple query. Commits it, or rolls it back after an error.
    async fn sync(&mut self) -> Result<(), PgError>;

    /// Marks the transaction as failed after an error was sent to the client.
    async fn failed(&mut self);

    fn transaction_status(&self) -> TransactionStatus;

    /// Returns the session's settings for parsing and formatting values.
    fn value_settings(&self) -> ValueSettings;

    /// Returns the name that a `reg*` type prints for an OID, qualified if the search path does not
    /// find it. Returns `None` if the object does not exist; the OID is printed then.
    fn object_name(&self, ty: SqlType, oid: u32) -> Option<String>;

    /// Resolves a name given as a `reg*` parameter. Fails with the object type's SQLSTATE, such as
    /// 42P01, if the object does not exist.
    fn object_oid(&self, ty: SqlType, name: &str) -> Result<u32, PgError>;

    /// Returns the shield that protects commits from cancellation. It is the same for the whole
    /// session.
    fn shield(&self) -> Arc<CommitShield>;

    /// Returns the prepared statements and portals, which the protocol and SQL share. The value is
    /// the same for the whole session.
    fn names(&self) -> Arc<Names> {
        Arc::default()
    }

    /// Returns the columns of an open cursor that is not in `names`.
    fn cursor_columns(&self, _name: &str) -> Option<Arc<[OutputColumn]>> {
        None
    }

    /// `statement_timeout`; `None` is no limit.
    fn statement_timeout(&self) -> Option<std::time::Duration>;

    /// `cortex.query_memory` in bytes.
    fn query_memory(&self) -> usize {
        Monitor::DEFAULT_BUDGET
    }

    /// Returns how long the client may stay idle from now, and the error that then ends the
    /// session. `None` means no limit.
    fn idle_limit(&self) -> Option<(std::time::Duration, PgError)> {
        None
    }

    fn log_settings(&self) -> LogSettings {
        LogSettings::default()
    }

    /// Takes the notifications that may be sent to the client now. An error ends the session.
    fn poll_notifications(
        &mut self,
        _cx: &mut std::task::Context<'_>,
    ) -> std::task::Poll<Result<Vec<Arc<Notification>>, PgError>> {
        std::task::Poll::Pending
    }

    /// Returns the notices raised since the last call.
    fn take_notices(&mut self) -> Vec<Notice>;

    /// Settings marked GUC_REPORT that changed since the last call: ParameterStatus messages.
    fn take_parameter_changes(&mut self) -> Vec<(String, String)>;

    /// Returns the prepared statements that SQL has dropped outside of `names` since the last call.
    /// An entry of `None` means all statements.
    fn take_deallocated(&mut self) -> Vec<Option<String>> {
        Vec::new()
    }

    /// Makes this the session of a logical replication connection, before its first statement.
    fn begin_replication(&mut self) -> Result<(), PgError> {
        Err(PgError::unsupported(
            "replication connections are not supported",
            "Connect without the replication parameter.",
        ))
    }

    /// Runs a simple query of a replication connection. Returns `None` if it is SQL and not a
    /// replication command.
    async fn run_replication_command(&mut self, _text: &str) -> Result<Option<Reply>, PgError> {
        Ok(None)
    }

    /// Rolls back and releases all resources after the connection has closed.
    async fn close(&mut self);
}

/// The connections of a server, for SQL functions that inspect or signal them.
pub trait Connections: Send + Sync + std::fmt::Debug {
    /// Cancels the session's statement with 57014. Returns false if the session does not exist.
    fn cancel(&self, process_id: i32) -> bool;

    /// Terminates the session with 57P01. Returns false if the session does not exist.
    fn terminate(&self, process_id: i32) -> bool;

    /// Returns the client and server addresses, or `None` if the session has ended or uses a Unix
    /// socket.
    fn addresses(&self, process_id: i32) -> Option<(SocketAddr, SocketAddr)>;

    /// Returns true if the session has not ended.
    fn exists(&self, process_id: i32) -> bool {
        self.addresses(process_id).is_some()
    }

    /// Returns the connection limit.
    fn max(&self) -> usize;

    /// Returns how many of `max` only superusers may use.
    fn reserved(&self) -> usize {
        0
    }

    /// Like `cancel`, if the secret key is the session's.
    fn cancel_with_key(&self, _process_id: i32, _secret: i32) -> bool {
        false
    }

    /// Returns true if the server accepts TLS.
    fn offers_tls(&self) -> bool {
        false
    }

    /// Returns the TLS parameters of a session, or `None` if it is not encrypted.
    fn encryption(&self, _process_id: i32) -> Option<Encryption> {
        None
    }
}

/// The TLS parameters of a connection, as `pg_stat_ssl` shows them.
#[derive(Clone, Debug)]
pub struct Encryption {
    pub version: &'static str,
    pub cipher: String,
    pub bits: i32,
}

/// Creates SQL sessions. The wire layer reaches the rest of the gateway through this trait.
#[async_trait]
pub trait SqlService: Send + Sync {
    /// Receives the server's connections. Called once, before the first `open`.
    fn attach(&self, _connections: Arc<dyn Connections>) {}

    /// Returns the high bits of this gateway's process IDs.
    fn process_prefix(&self) -> i32 {
        0
    }

    /// Forwards a CancelRequest that names no session of this gateway.
    async fn forward_cancel(&self, _process_id: i32, _secret: i32) {}

    /// Returns true if this is a node, and a shard has lost the majority of its voters.
    async fn lacks_quorum(&self) -> bool {
        false
    }

    /// Returns true if the role may use the reserved connections.
    fn may_use_reserve(&self, _user: &str) -> bool {
        true
    }

    /// Returns true if `user` is the role `group`, or a direct or indirect member of it. A
    /// superuser is not a member automatically. Login rules use this for `+group` and `samerole`.
    fn is_member(&self, user: &str, group: &str) -> bool {
        user == group
    }

    /// Returns the credentials of a role, or `None` if no such role may log in.
    fn login(&self, user: &str) -> Option<LoginRole>;

    /// Opens a session after authentication. Fails with 3D000 for an unknown database.
    ///
    /// `options` are the startup parameters other than user and database. The new session's
    /// `take_parameter_changes` returns the initial ParameterStatus values.
    async fn open(
        &self,
        user: &str,
        database: &str,
        process_id: i32,
        options: &[(String, String)],
    ) -> Result<Box<dyn SqlSession>, PgError>;
}

/// The credentials of a role.
#[derive(Clone, Debug)]
pub struct LoginRole {
    /// `SCRAM-SHA-256$<iterations>:<salt>$<StoredKey>:<ServerKey>`, if the role has a password.
    pub password: Option<String>,
}
