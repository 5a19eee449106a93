//! The boundary between the wire (`session`) and the execution of statements (`exec`).
//!
//! The wire turns messages into calls of `SqlSession` and answers into bytes; it knows no SQL. The execution side knows
//! SQL and no wire. A test drives the wire with a scripted `SqlSession`.

use std::{any::Any, net::SocketAddr, pin::Pin, sync::Arc};

use arrow::record_batch::RecordBatch;
use async_trait::async_trait;
use bytes::Bytes;
use cortex_limits::Monitor;
use cortex_planner::bind::OutputColumn;
use cortex_shard_api::{Datum, SqlType, client::Row, value::ValueSettings};
use futures::Stream;

pub use crate::cluster::shield::{CommitShield, RaisedShield, Shielded};
use crate::error::PgError;
pub use crate::names::Names;

/// One statement of a query text, not bound yet.
#[derive(Clone, Debug)]
pub struct ParsedStatement {
    /// Its own text, without the neighbours in a multi-statement query.
    pub sql: Arc<str>,
    /// Characters of the query text before it. Errors of `prepare` and `execute` give positions in the whole query text.
    pub offset: usize,
    /// The AST, opaque to the wire.
    pub ast: Arc<dyn Any + Send + Sync>,
}

/// A statement bound to the catalog: what Parse makes and Describe tells.
#[derive(Clone)]
pub struct Prepared {
    pub parameters: Vec<SqlType>,
    /// `None` for statements that return no rows (NoData).
    pub columns: Option<Arc<[OutputColumn]>>,
    /// What execution needs, opaque to the wire.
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

/// What executing a statement gives.
pub enum Execution {
    /// Rows, then a tag that may need their number.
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
    /// No rows, and this tag.
    pub fn command(tag: impl Into<String>) -> Execution {
        Execution::Command(tag.into())
    }
}

/// How the tag of a statement with rows reads.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RowsTag {
    /// `SELECT n`
    Select,
    /// `FETCH n`. Simple queries get values in binary from a cursor that was declared so.
    Fetch { is_binary: bool },
    /// `SHOW`, `EXPLAIN`: the word alone.
    Word(&'static str),
    /// `INSERT 0 n`, `UPDATE n`, `DELETE n` with RETURNING: the prefix, a blank, the number.
    Counted(&'static str, u64),
}

/// Rows, lazily: nothing is read before it is polled, nothing is collected.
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

/// Data rows of COPY TO as they go out, each item with the number of rows it holds.
pub type CopyStream = Pin<Box<dyn Stream<Item = Result<(Bytes, u64), PgError>> + Send>>;

/// Takes the data of COPY FROM. Dropping it without `finish` undoes everything.
#[async_trait]
pub trait CopySink: Send {
    /// Any cut of the stream; waits while the shards are behind, which stops reading from the socket.
    async fn data(&mut self, bytes: Bytes) -> Result<(), PgError>;

    /// All data is here: returns the number of rows. `SqlSession::sync` commits them.
    async fn finish(self: Box<Self>) -> Result<u64, PgError>;
}

/// ReadyForQuery's byte.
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

/// What of a session the server's log has.
#[derive(Clone, Copy, Debug, Default)]
pub struct LogSettings {
    /// Statements that fail: `log_min_error_statement`.
    pub failures: bool,
    /// Statements that take so long or longer: `log_min_duration_statement`.
    pub slower_than: Option<std::time::Duration>,
    pub connections: bool,
    pub disconnections: bool,
}

/// The SQL side of one connection. Calls come one after the other. Cancellation is dropping the future (or the
/// returned rows); `failed` must be called after any error, also one that the wire found itself.
#[async_trait]
pub trait SqlSession: Send {
    /// Splits and parses a query text. Empty for one of blanks and comments.
    fn parse(&mut self, sql: &str) -> Result<Vec<ParsedStatement>, PgError>;

    /// Binds. `parameter_oids` are the client's; 0 means unspecified.
    async fn prepare(
        &mut self,
        statement: &ParsedStatement,
        parameter_oids: &[u32],
    ) -> Result<Arc<Prepared>, PgError>;

    /// The plan of a simple query that came before with other constants, and the values of these: it
    /// need not be parsed and bound.
    fn repeated(&mut self, _sql: &str) -> Option<(Arc<Prepared>, Vec<Datum>)> {
        None
    }

    /// Runs. `autocommit`: nothing else can come before the implicit transaction ends (the next message is Sync, or this is the
    /// only statement of a simple query), so a statement outside a transaction block may commit by itself.
    async fn execute(
        &mut self,
        prepared: &Arc<Prepared>,
        parameters: Vec<Datum>,
        autocommit: bool,
    ) -> Result<Execution, PgError>;

    /// Marks the statements up to `sync` as one implicit transaction block: they came in one
    /// simple query.
    fn begin_implicit_block(&mut self) {}

    /// Ends the implicit transaction: Sync, or the end of a simple query. Commits it, or rolls it back after an error.
    async fn sync(&mut self) -> Result<(), PgError>;

    /// An error was sent to the client: the transaction is failed.
    async fn failed(&mut self);

    fn transaction_status(&self) -> TransactionStatus;

    /// For reading and printing values in this session.
    fn value_settings(&self) -> ValueSettings;

    /// How `regclass` and its like print an OID: the object's name, with its schema where the search path does not find
    /// it. `None`: there is no such object (the number is printed).
    fn object_name(&self, ty: SqlType, oid: u32) -> Option<String>;

    /// How `regclass` and its like read a parameter that is a name; 42P01 and its like if there is no such object.
    fn object_oid(&self, ty: SqlType, name: &str) -> Result<u32, PgError>;

    /// Raised around commits; the same for the whole session.
    fn shield(&self) -> Arc<CommitShield>;

    /// Prepared statements and portals, which protocol and SQL know by the same names; the same for
    /// the whole session.
    fn names(&self) -> Arc<Names> {
        Arc::default()
    }

    /// The columns of an open cursor that is not among the names.
    fn cursor_columns(&self, _name: &str) -> Option<Arc<[OutputColumn]>> {
        None
    }

    /// `statement_timeout`; `None` is no limit.
    fn statement_timeout(&self) -> Option<std::time::Duration>;

    /// `cortex.query_memory` in bytes.
    fn query_memory(&self) -> usize {
        Monitor::DEFAULT_BUDGET
    }

    /// How long the client may be silent from now on, and the error that ends the session then.
    /// `None` is no limit.
    fn idle_limit(&self) -> Option<(std::time::Duration, PgError)> {
        None
    }

    fn log_settings(&self) -> LogSettings {
        LogSettings::default()
    }

    /// Notices since the last call.
    fn take_notices(&mut self) -> Vec<Notice>;

    /// Settings marked GUC_REPORT that changed since the last call: ParameterStatus messages.
    fn take_parameter_changes(&mut self) -> Vec<(String, String)>;

    /// Prepared statements that SQL has dropped elsewhere than among the names, since the last call
    /// (`None`: all).
    fn take_deallocated(&mut self) -> Vec<Option<String>> {
        Vec::new()
    }

    /// The connection is gone: rolls back and releases everything.
    async fn close(&mut self);
}

/// The connections of a server, for functions that are about them.
pub trait Connections: Send + Sync + std::fmt::Debug {
    /// Ends what a session runs (57014). False if there is no such session, here and below.
    fn cancel(&self, process_id: i32) -> bool;

    /// Ends the session (57P01).
    fn terminate(&self, process_id: i32) -> bool;

    /// The client's address and ours; `None` once the session is gone.
    fn addresses(&self, process_id: i32) -> Option<(SocketAddr, SocketAddr)>;

    /// How many there may be.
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

/// Makes the SQL side of connections: the rest of the gateway, as the wire sees it.
#[async_trait]
pub trait SqlService: Send + Sync {
    /// Told once, before the first `open`: the connections that sessions belong to.
    fn attach(&self, _connections: Arc<dyn Connections>) {}

    /// Returns the high bits of this gateway's process IDs.
    fn process_prefix(&self) -> i32 {
        0
    }

    /// Forwards a CancelRequest that names no session of this gateway.
    async fn forward_cancel(&self, _process_id: i32, _secret: i32) {}

    /// Returns true if the role may use the reserved connections.
    fn may_use_reserve(&self, _user: &str) -> bool {
        true
    }

    /// What authentication needs: `None` if there is no such role that may log in.
    fn login(&self, user: &str) -> Option<LoginRole>;

    /// After authentication. `options` are the startup parameters other than user and database. 3D000 for an unknown database;
    /// the initial ParameterStatus values are `take_parameter_changes` of the new session.
    async fn open(
        &self,
        user: &str,
        database: &str,
        process_id: i32,
        options: &[(String, String)],
    ) -> Result<Box<dyn SqlSession>, PgError>;
}

/// How a role logs in.
#[derive(Clone, Debug)]
pub struct LoginRole {
    /// `SCRAM-SHA-256$<iterations>:<salt>$<StoredKey>:<ServerKey>`, or none: trust, on loopback only.
    pub password: Option<String>,
}
