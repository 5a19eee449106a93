//! The syntax trees of parsed statements.

use std::sync::Arc;

use sqlparser::ast::Statement;

use super::{
    Analyze, CopyStatement, CursorOptions, DiscardTarget, ExplainOptions, FetchDirection,
    LockTable, SetScope, SetValue, TransactionStatement, ddl::DdlCommand,
};

/// A parsed statement.
#[derive(Clone, Debug, PartialEq)]
pub enum Ast {
    /// A query or DML statement, in sqlparser's representation.
    Sql(Box<Statement>),
    /// A CortexQL statement that has no identical SQL form.
    CortexQl(Box<::cortexql::Parsed>),
    /// Schema changes: read by `ddl`.
    Ddl(Box<DdlCommand>),
    Transaction(TransactionStatement),
    Set {
        name: String,
        value: SetValue,
        scope: SetScope,
    },
    /// SET CONSTRAINTS; `None`: ALL.
    SetConstraints {
        names: Option<Vec<Vec<String>>>,
        deferred: bool,
    },
    Show {
        name: Option<String>,
    },
    /// RESET name, or ALL.
    Reset {
        name: Option<String>,
    },
    Discard(DiscardTarget),
    Copy(Box<CopyStatement>),
    Explain {
        options: ExplainOptions,
        statement: Box<Ast>,
    },
    /// ANALYZE and VACUUM ANALYZE.
    Analyze(Analyze),
    /// VACUUM and REINDEX: the tables and indexes named, none for all.
    Maintenance {
        command: &'static str,
        tables: Vec<Vec<String>>,
        /// The schema of REINDEX SCHEMA and REINDEX SYSTEM.
        schema: Option<String>,
        /// True for REINDEX CONCURRENTLY.
        concurrently: bool,
    },
    /// REINDEX with the option TABLESPACE.
    #[doc(hidden)]
    ReindexInto {
        tablespace: String,
        tables: Vec<Vec<String>>,
        schema: Option<String>,
        concurrently: bool,
    },
    Checkpoint,
    /// An anonymous block of procedural code.
    Do {
        language: String,
        body: String,
    },
    /// CALL. The expression is a function call.
    Call(Box<sqlparser::ast::Expr>),
    LockTable(LockTable),
    Subscription(Box<crate::subscription::SubscriptionCommand>),
    Prepare {
        name: String,
        types: Vec<String>,
        statement: Box<ParsedText>,
    },
    Execute {
        name: String,
        arguments: Vec<sqlparser::ast::Expr>,
    },
    /// `None`: ALL.
    Deallocate {
        name: Option<String>,
    },
    DeclareCursor {
        name: String,
        options: CursorOptions,
        query: Box<ParsedText>,
    },
    Fetch {
        cursor: String,
        direction: FetchDirection,
        /// MOVE does not want to see the rows.
        discard: bool,
    },
    /// `None`: ALL.
    CloseCursor {
        name: Option<String>,
    },
    /// `UNLISTEN *`
    Unlisten,
    UnlistenChannel(String),
    Listen(String),
    Notify {
        channel: String,
        payload: String,
    },
}

/// A statement inside another one, with its own text.
#[derive(Clone, Debug)]
pub struct ParsedText {
    pub sql: Arc<str>,
    pub ast: Ast,
}

/// One statement of a query text.
#[derive(Clone, Debug)]
pub struct Parsed {
    /// Its own text; spans in the AST are relative to it.
    pub sql: Arc<str>,
    /// Characters of the query text before `sql`.
    pub offset: usize,
    pub ast: Arc<Ast>,
}
