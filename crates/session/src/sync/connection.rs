//! A session of the gateway's own, whose parameters and results are values in text form.

use std::sync::{
    Arc,
    atomic::{AtomicU32, Ordering},
};

use cortex_errors::{PgError, SqlState};
use cortex_planner::catalog::{Catalog, edit::SUPERUSER};
use cortex_session_api::statement::SqlSession;
use cortex_shard_api::{
    Datum, Oid, SqlType,
    value::{ValueSettings, binary::check_text, text},
};
use cortex_sync::protocol::{Row, Value};

use crate::{
    routines::nested::Rows,
    session::{Session, shared::Gateway},
};

/// Further settings of all sessions of sync.
const SETTINGS: [(&str, &str); 3] =
    [("application_name", "sync"), ("standard_conforming_strings", "on"), ("row_security", "on")];

/// Further settings for the tables of sync, and for the rows that a device has pulled.
const OWN_SETTINGS: [(&str, &str); 5] = [
    ("search_path", "pg_catalog"),
    ("session_replication_role", "replica"),
    ("default_transaction_read_only", "off"),
    ("cortex.default_shard_by", "none"),
    ("cortex.undrop_retention", "0"),
];

/// Limits the size of the cached plan of an INSERT with several rows.
const PARAMETERS_MAX: usize = 2048;

pub(super) struct Connection {
    pub session: Session,
}

/// Returns the settings with which both sides write and read values.
pub(super) fn text_settings(catalog: &Arc<Catalog>) -> ValueSettings {
    let (enums, row_types) = (catalog.enums.clone(), Some(catalog.clone() as _));
    ValueSettings { enums, row_types, ..ValueSettings::default() }
}

pub(super) fn to_text(value: &Datum, ty: SqlType, settings: &ValueSettings) -> Value {
    let mut out = String::new();
    (!matches!(value, Datum::Null)).then(|| {
        text::format(value, ty, settings, &mut out);
        out
    })
}

/// Returns a parameter.
pub(super) fn value(of: impl ToString) -> Value {
    Some(of.to_string())
}

/// Returns a number from a table of sync, or 0 for NULL.
pub(super) fn number(value: &Value) -> i64 {
    value.as_deref().and_then(|it| it.parse().ok()).unwrap_or(0)
}

impl Connection {
    /// Opens a session with the privileges, policies and default settings of a role.
    pub fn of_role(gateway: &Arc<Gateway>, database: Oid, role: Oid) -> Result<Self, PgError> {
        Connection::open(gateway, database, role, &[("cortex.multi_shard_reads", "allow")])
    }

    /// Like `of_role`, in a read-only transaction that sees every acknowledged write.
    pub async fn reader(gateway: &Arc<Gateway>, database: Oid, role: Oid) -> Result<Self, PgError> {
        let mut connection = Connection::of_role(gateway, database, role)?;
        connection.command("BEGIN READ ONLY").await?;
        connection.session.ensure_transaction().reads_primary_copies = true;
        Ok(connection)
    }

    /// Opens a session of the first superuser, in which no trigger fires.
    pub fn own(gateway: &Arc<Gateway>, database: Oid) -> Result<Self, PgError> {
        Connection::open(gateway, database, SUPERUSER, &OWN_SETTINGS)
    }

    fn open(
        gateway: &Arc<Gateway>,
        database: Oid,
        role: Oid,
        settings: &[(&str, &str)],
    ) -> Result<Connection, PgError> {
        static N_OPENED: AtomicU32 = AtomicU32::new(0);
        let catalog = gateway.catalog_of(database);
        let dropped = || PgError::new(SqlState::INVALID_AUTHORIZATION, "the role does not exist");
        let role = catalog.role(role).ok_or_else(dropped)?;
        // Clients have positive IDs, and workers of subscriptions have small negative ones.
        let process_id = i32::MIN + (N_OPENED.fetch_add(1, Ordering::Relaxed) % (1 << 30)) as i32;
        let settings = SETTINGS.iter().chain(settings);
        Ok(Connection {
            session: Session::internal(gateway, &catalog, role, process_id, settings)?,
        })
    }

    pub async fn close(mut self) {
        self.session.close().await;
    }

    /// Runs one statement, and passes each row to `each`. Returns the number of changed rows.
    pub async fn for_each(
        &mut self,
        sql: &str,
        parameters: &[Value],
        each: &mut (dyn FnMut(Row) + Send),
    ) -> Result<u64, PgError> {
        let result = Box::pin(self.run(sql, parameters, each)).await;
        let result = result.map_err(|it| self.session.explain_error(&it).unwrap_or(it));
        if result.is_err() {
            self.session.failed().await;
        }
        let ended = self.session.sync().await;
        self.session.take_notices();
        // The position is one in a statement that no client has written.
        result.and_then(|count| ended.map(|()| count)).map_err(|mut error| {
            error.position = None;
            error
        })
    }

    async fn run(
        &mut self,
        sql: &str,
        parameters: &[Value],
        each: &mut (dyn FnMut(Row) + Send),
    ) -> Result<u64, PgError> {
        // The cluster writes parts of a device's statements.
        let [statement] = &self.session.parse(sql)?[..] else {
            return Err(PgError::new(SqlState::SYNTAX_ERROR, "expected one statement"));
        };
        let prepared = self.session.prepare(statement, &[]).await?;
        let (settings, mut values) = (text_settings(&self.session.catalog()), Vec::new());
        for (value, ty) in parameters.iter().zip(&prepared.parameters) {
            values.push(match value {
                Some(value) => text::parse(*ty, check_text(value.as_bytes())?, &settings)?,
                None => Datum::Null,
            });
        }
        let mut rows = Rows::of(self.session.execute(&prepared, values, true).await?)?;
        let columns = rows.columns();
        while let Some(row) = rows.next().await? {
            each(
                row.iter().zip(&*columns).map(|it| to_text(it.0, it.1.ty.ty, &settings)).collect(),
            );
            // Shards in this process never yield.
            tokio::task::consume_budget().await;
        }
        Ok(rows.n_changed.unwrap_or(0))
    }

    pub async fn query(&mut self, sql: &str, parameters: &[Value]) -> Result<Vec<Row>, PgError> {
        let mut rows = Vec::new();
        self.for_each(sql, parameters, &mut |row| rows.push(row)).await?;
        Ok(rows)
    }

    pub async fn execute(&mut self, sql: &str, parameters: &[Value]) -> Result<u64, PgError> {
        self.for_each(sql, parameters, &mut drop).await
    }

    pub async fn command(&mut self, sql: &str) -> Result<(), PgError> {
        self.execute(sql, &[]).await.map(drop)
    }

    /// Runs an INSERT with a VALUES list between `head` and `tail`. Few sizes of lists keep the
    /// plans cached.
    pub async fn insert(
        &mut self,
        head: &str,
        mut rows: &[Row],
        tail: &str,
    ) -> Result<(), PgError> {
        let width = rows.first().map_or(0, Vec::len);
        for n_rows in [128, 16, 1] {
            if n_rows > rows.len() || n_rows > 1 && n_rows * width > PARAMETERS_MAX {
                continue;
            }
            let list = |row| Vec::from_iter((1..=width).map(|at| format!("${}", row * width + at)));
            let lists = Vec::from_iter((0..n_rows).map(|row| list(row).join(", "))).join("), (");
            let sql = format!("{head} VALUES ({lists}) {tail}");
            while let Some((chunk, rest)) = rows.split_at_checked(n_rows) {
                self.execute(&sql, &chunk.concat()).await?;
                rows = rest;
            }
        }
        Ok(())
    }

    /// Ends the transaction block: commits it if `result` is no error.
    pub async fn end<T>(&mut self, result: Result<T, PgError>) -> Result<T, PgError> {
        let ended = self.command(if result.is_ok() { "COMMIT" } else { "ROLLBACK" }).await;
        result.and_then(|it| ended.map(|()| it))
    }
}
