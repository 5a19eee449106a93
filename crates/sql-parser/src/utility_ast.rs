//! Syntax trees of the utility statements, such as BEGIN, SET, ANALYZE, LOCK and FETCH.

use cortex_shard_api::TableMode;

/// A transaction control statement.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum TransactionStatement {
    Begin(TransactionModes),
    Commit {
        chain: bool,
    },
    Rollback {
        chain: bool,
    },
    Savepoint(String),
    Release(String),
    RollbackTo(String),
    /// SET TRANSACTION SNAPSHOT
    Import(String),
    /// SET TRANSACTION, or SET SESSION CHARACTERISTICS AS TRANSACTION.
    Set {
        modes: TransactionModes,
        session: bool,
    },
}

/// The modes that a statement names.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct TransactionModes {
    pub isolation: Option<IsolationLevel>,
    pub read_only: Option<bool>,
    pub deferrable: Option<bool>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum IsolationLevel {
    ReadUncommitted,
    #[default]
    ReadCommitted,
    RepeatableRead,
    Serializable,
}

impl IsolationLevel {
    pub(crate) const ALL: [(&str, IsolationLevel); 4] = [
        ("read uncommitted", IsolationLevel::ReadUncommitted),
        ("read committed", IsolationLevel::ReadCommitted),
        ("repeatable read", IsolationLevel::RepeatableRead),
        ("serializable", IsolationLevel::Serializable),
    ];

    /// A level by the name that SHOW prints.
    pub fn by_name(name: &str) -> Option<IsolationLevel> {
        IsolationLevel::ALL.iter().find(|(other, _)| *other == name).map(|(_, level)| *level)
    }

    pub fn name(self) -> &'static str {
        let found = IsolationLevel::ALL.iter().find(|(_, level)| *level == self);
        found.map_or("", |(name, _)| name)
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SetScope {
    Session,
    /// Until the transaction ends.
    Local,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum SetValue {
    Default,
    /// The list joined by `, `; identifiers are folded as names are.
    Values(Vec<String>),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DiscardTarget {
    All,
    Plans,
    Sequences,
    Temp,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ExplainOptions {
    pub analyze: bool,
    pub verbose: bool,
    pub costs: Option<bool>,
    pub timing: Option<bool>,
    pub summary: Option<bool>,
    pub format: ExplainFormat,
    /// An option that requests PostgreSQL's buffer or WAL counters, which CortexDB does not have.
    pub foreign: Option<String>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum ExplainFormat {
    #[default]
    Text,
    Json,
}

/// A statement that collects statistics.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Analyze {
    /// True for VACUUM ANALYZE.
    pub is_vacuum: bool,
    pub is_verbose: bool,
    /// Empty for all tables of the database.
    pub tables: Vec<AnalyzedTable>,
}

/// A table with its optional column list.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AnalyzedTable {
    pub name: Vec<String>,
    pub columns: Vec<String>,
}

/// A LOCK TABLE statement.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LockTable {
    pub tables: Vec<Vec<String>>,
    /// The positions in `tables` that have ONLY.
    #[doc(hidden)]
    pub only: Vec<usize>,
    pub mode: TableMode,
    pub nowait: bool,
}

/// The options of DECLARE.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct CursorOptions {
    pub binary: bool,
    pub insensitive: bool,
    /// `None`: neither SCROLL nor NO SCROLL.
    pub scroll: Option<bool>,
    pub hold: bool,
}

/// The movement of FETCH or MOVE from the cursor's position.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FetchDirection {
    Forward(u64),
    Backward(u64),
    /// To the row with this number; negative ones count from the end.
    Absolute(i64),
    /// By this many rows, forward or backward.
    Relative(i64),
}

/// The row count that represents ALL, in either direction.
pub const ALL_ROWS: u64 = i64::MAX as u64;

impl FetchDirection {
    /// A negative count moves in the opposite direction.
    pub(crate) fn ahead(rows: i64) -> FetchDirection {
        match rows {
            0.. => FetchDirection::Forward(rows.unsigned_abs()),
            _ => FetchDirection::Backward(rows.unsigned_abs()),
        }
    }
}
