//! The named objects of a session: prepared statements and portals (cursors in SQL).
//!
//! The protocol and SQL share one namespace, as in PostgreSQL. EXECUTE runs a statement from Parse,
//! FETCH reads a portal from Bind, and Close closes a cursor from DECLARE.
//! `cortex_wire::connection::portal`, `cortex_session::read::cursor` and `cursor` run and read
//! portals.
//!
//! Running plans read these objects (`pg_prepared_statements`, `pg_cursors`). The lock is therefore
//! held only for a lookup, and no statement or portal is dropped while it is held.

use std::{collections::HashMap, fmt, mem, sync::Arc};

use cortex_catalog::OutputColumn;
use cortex_cluster::clock::now_micros;
use cortex_errors::{PgError, SqlState};
use cortex_shard_api::{Datum, Oid};
use parking_lot::Mutex;

use crate::{
    cursor::Cursor,
    message::Formats,
    statement::{Prepared, RowsTag},
};

/// A session with more prepared statements than this is leaking them.
const STATEMENTS_MAX: usize = 10_000;
/// Each open portal may hold a snapshot on every shard.
const PORTALS_MAX: usize = 1_000;

/// A prepared statement, created by Parse or PREPARE.
#[derive(Clone)]
pub struct Statement {
    /// `None` is an empty query.
    pub prepared: Option<Arc<Prepared>>,
    /// The statement, or the whole PREPARE.
    pub sql: Arc<str>,
    pub is_from_sql: bool,
    /// Microseconds since 1970-01-01 UTC.
    pub prepared_micros: i64,
    /// Number of times it was bound. The plan does not depend on the parameters.
    pub runs: i64,
    /// The domains that PREPARE declared, by parameter, for `pg_prepared_statements`.
    pub domains: Vec<Option<Oid>>,
}

impl Statement {
    pub fn new(prepared: Option<Arc<Prepared>>, sql: Arc<str>, is_from_sql: bool) -> Statement {
        Statement {
            prepared,
            sql,
            is_from_sql,
            prepared_micros: now_micros(),
            runs: 0,
            domains: Vec::new(),
        }
    }
}

/// A portal, created by Bind or DECLARE.
pub struct Portal {
    pub prepared: Option<Arc<Prepared>>,
    /// The statement, or the whole DECLARE.
    pub sql: Arc<str>,
    pub formats: Formats,
    pub state: PortalState,
    pub lifetime: Lifetime,
    /// True if FETCH in a simple query returns binary values.
    pub is_binary: bool,
    /// Microseconds since 1970-01-01 UTC.
    pub created_micros: i64,
    /// A time before the snapshot of its query.
    #[doc(hidden)]
    pub begun: std::time::Instant,
    /// Ordinal of the portal within its session.
    number: u64,
    /// The value of `Names::fetches` after its last FETCH.
    fetched: u64,
}

/// The point at which a portal closes automatically.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Lifetime {
    /// At the end of the transaction.
    Transaction,
    /// WITH HOLD, while the declaring transaction is open: closes unless that transaction commits.
    IfRolledBack,
    /// WITH HOLD, after the commit: closes with the session.
    Session,
}

impl Portal {
    /// Returns the value that `Names::opened_portals` had after this portal was opened.
    #[doc(hidden)]
    pub fn number(&self) -> u64 {
        self.number
    }

    pub fn new(
        prepared: Option<Arc<Prepared>>,
        sql: Arc<str>,
        formats: Formats,
        state: PortalState,
    ) -> Portal {
        Portal {
            prepared,
            sql,
            formats,
            state,
            lifetime: Lifetime::Transaction,
            is_binary: false,
            created_micros: now_micros(),
            begun: std::time::Instant::now(),
            number: 0,
            fetched: 0,
        }
    }

    /// Takes the portal for execution and leaves a placeholder that cannot be executed.
    fn taken(&mut self) -> Portal {
        Portal {
            prepared: self.prepared.clone(),
            sql: self.sql.clone(),
            formats: self.formats.clone(),
            state: mem::replace(&mut self.state, PortalState::Done),
            ..*self
        }
    }

    /// Returns the result columns, or `None` if the portal returns no rows.
    pub(crate) fn columns(&self) -> Option<Arc<[OutputColumn]>> {
        self.prepared.as_ref().and_then(|prepared| prepared.columns.clone())
    }
}

/// Execution state of a portal.
#[expect(clippy::large_enum_variant, reason = "a box would cost each query an allocation")]
pub enum PortalState {
    /// Not executed yet.
    Bound(Vec<Datum>),
    /// Rows have been read, and there may be more.
    Open(Cursor),
    /// A command without rows ran, or a run failed; it must not run again.
    Done,
}

impl PortalState {
    /// Returns the state after the last row. RETURNING is complete after its first execution. A
    /// query may be executed again and then returns no rows.
    pub fn after_rows(cursor: Cursor) -> PortalState {
        match cursor.tag {
            RowsTag::Select | RowsTag::Fetch { .. } => PortalState::Open(cursor),
            RowsTag::Word(_) | RowsTag::Counted(..) => PortalState::Done,
        }
    }
}

/// A row of `pg_cursors`.
pub struct PortalFacts {
    pub name: String,
    pub sql: Arc<str>,
    pub is_holdable: bool,
    pub is_binary: bool,
    pub is_scrollable: bool,
    pub created_micros: i64,
}

/// Objects by name. Each new unnamed object replaces the previous one.
struct Named<T> {
    unnamed: Option<T>,
    named: HashMap<Box<str>, T>,
}

impl<T> Default for Named<T> {
    fn default() -> Named<T> {
        Named { unnamed: None, named: HashMap::new() }
    }
}

impl<T> Named<T> {
    fn get(&self, name: &str) -> Option<&T> {
        if name.is_empty() { self.unnamed.as_ref() } else { self.named.get(name) }
    }

    fn get_mut(&mut self, name: &str) -> Option<&mut T> {
        if name.is_empty() { self.unnamed.as_mut() } else { self.named.get_mut(name) }
    }

    /// Inserts a value and returns the value that had the name before.
    fn insert(&mut self, name: &str, value: T) -> Option<T> {
        if name.is_empty() {
            self.unnamed.replace(value)
        } else {
            self.named.insert(name.into(), value)
        }
    }

    fn remove(&mut self, name: &str) -> Option<T> {
        if name.is_empty() { self.unnamed.take() } else { self.named.remove(name) }
    }

    fn check_room(&self, max: usize, what: &str) -> Result<(), PgError> {
        if self.named.len() < max {
            return Ok(());
        }
        Err(PgError::new(
            SqlState::CONFIGURATION_LIMIT_EXCEEDED,
            format!("too many {what} in this session (the limit is {max})"),
        )
        .with_hint("Close the statements or portals that are no longer needed."))
    }
}

#[derive(Default)]
struct Inner {
    statements: Named<Statement>,
    portals: Named<Portal>,
    /// Portals opened so far.
    opened: u64,
    fetches: u64,
}

/// The prepared statements and portals of one session.
#[derive(Default)]
pub struct Names(Mutex<Inner>);

impl fmt::Debug for Names {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let inner = self.0.lock();
        f.debug_struct("Names")
            .field("statements", &inner.statements.named.keys())
            .field("portals", &inner.portals.named.keys())
            .finish()
    }
}

impl Names {
    /// Returns a prepared statement. Fails with 26000 if it does not exist.
    pub fn statement(&self, name: &str) -> Result<Statement, PgError> {
        self.0.lock().statements.get(name).cloned().ok_or_else(|| no_statement(name))
    }

    /// Returns a prepared statement for execution. Fails with 26000 if it does not exist.
    pub fn statement_to_run(&self, name: &str) -> Result<Statement, PgError> {
        let mut inner = self.0.lock();
        let statement = inner.statements.get_mut(name).ok_or_else(|| no_statement(name))?;
        statement.runs += 1;
        Ok(statement.clone())
    }

    /// Fails with 42P05 if the name is in use. A new unnamed statement replaces the previous one.
    pub fn check_new_statement(&self, name: &str) -> Result<(), PgError> {
        if name.is_empty() || self.0.lock().statements.get(name).is_none() {
            return Ok(());
        }
        Err(PgError::new(
            SqlState::DUPLICATE_PREPARED_STATEMENT,
            format!("prepared statement \"{name}\" already exists"),
        ))
    }

    pub fn keep_statement(&self, name: &str, statement: Statement) -> Result<(), PgError> {
        let mut inner = self.0.lock();
        if !name.is_empty() {
            inner.statements.check_room(STATEMENTS_MAX, "prepared statements")?;
        }
        let _replaced = inner.statements.insert(name, statement);
        Ok(())
    }

    /// Drops a prepared statement. Returns true if it existed.
    pub fn drop_statement(&self, name: &str) -> bool {
        let dropped = self.0.lock().statements.remove(name);
        dropped.is_some()
    }

    /// Drops all named statements, for DEALLOCATE ALL.
    pub fn drop_statements(&self) {
        let _dropped = mem::take(&mut self.0.lock().statements.named);
    }

    /// Returns the named statements, sorted by name.
    pub fn statements(&self) -> Vec<(String, Statement)> {
        let inner = self.0.lock();
        let named = inner.statements.named.iter();
        let mut all: Vec<_> =
            named.map(|(name, statement)| (name.to_string(), statement.clone())).collect();
        all.sort_by(|(one, _), (other, _)| one.cmp(other));
        all
    }

    /// Fails with 42P03 if the name is in use.
    pub fn check_new_portal(&self, name: &str) -> Result<(), PgError> {
        if name.is_empty() || self.0.lock().portals.get(name).is_none() {
            return Ok(());
        }
        Err(PgError::new(SqlState::DUPLICATE_CURSOR, format!("cursor \"{name}\" already exists")))
    }

    pub fn open_portal(&self, name: &str, mut portal: Portal) -> Result<(), PgError> {
        let mut inner = self.0.lock();
        if !name.is_empty() {
            inner.portals.check_room(PORTALS_MAX, "portals")?;
        }
        inner.opened += 1;
        portal.number = inner.opened;
        let replaced = inner.portals.insert(name, portal);
        drop(inner);
        drop(replaced);
        Ok(())
    }

    /// Takes a portal for execution. Its name stays reserved, so a failed execution leaves a portal
    /// that cannot be executed.
    pub fn portal_to_run(&self, name: &str) -> Option<Portal> {
        self.0.lock().portals.get_mut(name).map(Portal::taken)
    }

    /// Puts a portal back after execution, unless the execution has released its name.
    pub fn return_portal(&self, name: &str, portal: Portal) {
        let mut inner = self.0.lock();
        let is_given = inner.portals.get(name).is_some_and(|other| other.number != portal.number);
        let left = if is_given { Some(portal) } else { inner.portals.insert(name, portal) };
        drop(inner);
        drop(left);
    }

    /// Records a FETCH or MOVE.
    pub fn count_fetch(&self, portal: &mut Portal) {
        let mut inner = self.0.lock();
        inner.fetches += 1;
        portal.fetched = inner.fetches;
    }

    pub fn fetches(&self) -> u64 {
        self.0.lock().fetches
    }

    /// Returns true if an open cursor has moved since `fetches` returned this number.
    pub fn has_moved_since(&self, fetches: u64) -> bool {
        self.0.lock().portals.named.values().any(|portal| portal.fetched > fetches)
    }

    /// Returns true if the statement of a named, open cursor of this transaction meets the condition.
    #[doc(hidden)]
    pub fn has_cursor(&self, is_wanted: impl Fn(&Prepared) -> bool) -> bool {
        let inner = self.0.lock();
        let mut open = inner.portals.named.values().filter(|it| {
            matches!(it.state, PortalState::Open(_)) && it.lifetime != Lifetime::Session
        });
        open.any(|it| it.prepared.as_deref().is_some_and(&is_wanted))
    }

    /// Removes a portal so that the caller can close it.
    pub fn take_portal(&self, name: &str) -> Option<Portal> {
        self.0.lock().portals.remove(name)
    }

    /// Returns the columns, if any, and their formats, for Describe. Returns `None` if the portal
    /// does not exist.
    pub fn describe_portal(&self, name: &str) -> Option<(Option<Arc<[OutputColumn]>>, Formats)> {
        let inner = self.0.lock();
        inner.portals.get(name).map(|portal| (portal.columns(), portal.formats.clone()))
    }

    /// Returns the statement that a portal runs.
    pub fn portal_statement(&self, name: &str) -> Option<Arc<Prepared>> {
        self.0.lock().portals.get(name)?.prepared.clone()
    }

    /// Closes all portals.
    pub fn close_portals(&self) {
        let _closed = mem::take(&mut self.0.lock().portals);
    }

    /// Closes the portals that depend on the ending transaction.
    pub fn close_unheld(&self) {
        self.close_where(|portal| portal.lifetime == Lifetime::Transaction);
    }

    /// Returns the WITH HOLD cursors whose transaction is still open.
    pub fn holdable(&self) -> Vec<String> {
        let inner = self.0.lock();
        let named = inner.portals.named.iter();
        named
            .filter(|(_, portal)| portal.lifetime == Lifetime::IfRolledBack)
            .map(|(name, _)| name.to_string())
            .collect()
    }

    /// Handles the end of a transaction. After a commit, its WITH HOLD cursors stay open.
    pub fn end_transaction(&self, is_committed: bool) {
        self.close_where(|portal| {
            if is_committed && portal.lifetime == Lifetime::IfRolledBack {
                portal.lifetime = Lifetime::Session;
            }
            portal.lifetime != Lifetime::Session
        });
    }

    /// Returns the number of portals opened so far.
    pub fn opened_portals(&self) -> u64 {
        self.0.lock().opened
    }

    /// Closes the portals opened since `opened_portals` returned `opened`, for a savepoint
    /// rollback.
    pub fn close_portals_after(&self, opened: u64) {
        self.close_where(|portal| portal.number > opened);
    }

    fn close_where(&self, mut ends: impl FnMut(&mut Portal) -> bool) {
        let mut inner = self.0.lock();
        let named = inner.portals.named.extract_if(|_, portal| ends(portal));
        let named: Vec<(Box<str>, Portal)> = named.collect();
        let unnamed = inner.portals.unnamed.take_if(&mut ends);
        drop(inner);
        drop((named, unnamed));
    }

    /// Returns the rows of `pg_cursors`, sorted by name.
    pub fn portals(&self) -> Vec<PortalFacts> {
        let inner = self.0.lock();
        let named = inner.portals.named.iter().map(|(name, portal)| (&**name, portal));
        let unnamed = inner.portals.unnamed.iter().map(|portal| ("", portal));
        let facts = |(name, portal): (&str, &Portal)| PortalFacts {
            name: name.to_owned(),
            sql: portal.sql.clone(),
            is_holdable: portal.lifetime != Lifetime::Transaction,
            is_binary: portal.is_binary,
            is_scrollable: matches!(&portal.state, PortalState::Open(it) if it.can_go_back()),
            created_micros: portal.created_micros,
        };
        let mut all: Vec<PortalFacts> = named.chain(unnamed).map(facts).collect();
        all.sort_by(|one, other| one.name.cmp(&other.name));
        all
    }
}

/// Returns the error 26000 for a prepared statement that does not exist.
pub fn no_statement(name: &str) -> PgError {
    let message = if name.is_empty() {
        "unnamed prepared statement does not exist".to_owned()
    } else {
        format!("prepared statement \"{name}\" does not exist")
    };
    PgError::new(SqlState::INVALID_SQL_STATEMENT_NAME, message)
}
