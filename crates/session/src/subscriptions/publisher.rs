//! The queries and replication commands that a subscriber sends to its publisher.

use cortex_cluster::subscriptions::Definition;
use cortex_errors::{PgError, SqlState};
use cortex_pg_client::{Connection, ConnectionInfo, Error, format_lsn, parse_lsn};
use cortex_sql_parser::{in_quotes, quote_literal};

/// First version of PostgreSQL with row filters and column lists.
const FILTERS_SINCE: u32 = 15;

/// First version of PostgreSQL that can publish generated columns.
const GENERATED_SINCE: u32 = 18;

/// Returns a function that converts an error of the publisher. `action` follows "could not".
pub(super) fn failed(action: &str) -> impl Fn(Error) -> PgError + '_ {
    move |error| PgError::new(SqlState::CONNECTION_FAILURE, format!("could not {action}: {error}"))
}

pub(super) fn connection_info(text: &str) -> Result<ConnectionInfo, PgError> {
    ConnectionInfo::parse(text).map_err(|error| {
        PgError::new(SqlState::SYNTAX_ERROR, format!("invalid connection string syntax: {error}"))
    })
}

pub(super) struct Publisher {
    pub connection: Connection,
    publications: Vec<String>,
}

impl Publisher {
    pub async fn connect(definition: &Definition) -> Result<Publisher, PgError> {
        let info = connection_info(&definition.connection)?;
        let connection = Connection::open(&info, &definition.name).await;
        let connection = connection.map_err(failed("connect to the publisher"))?;
        Ok(Publisher { connection, publications: definition.publications.clone() })
    }

    /// Returns a condition on the column `pubname`.
    fn is_subscribed(&self) -> String {
        let names = Vec::from_iter(self.publications.iter().map(|it| quote_literal(it)));
        format!("pubname IN ({})", names.join(", "))
    }

    async fn rows(&mut self, sql: &str, action: &str) -> Result<Vec<Vec<String>>, PgError> {
        let rows = self.connection.query(sql).await.map_err(failed(action))?;
        let texts = |row: Vec<Option<String>>| row.into_iter().map(Option::unwrap_or_default);
        Ok(rows.into_iter().map(|row| texts(row).collect()).collect())
    }

    pub async fn missing_publications(&mut self) -> Result<Vec<String>, PgError> {
        let sql = "SELECT pubname FROM pg_catalog.pg_publication";
        let found = self.rows(sql, "receive list of publications from the publisher").await?;
        let found = found.concat();
        Ok(self.publications.iter().filter(|it| !found.contains(it)).cloned().collect())
    }

    /// Returns the schema and the name of each published table.
    pub async fn tables(&mut self) -> Result<Vec<[String; 2]>, PgError> {
        let sql = format!(
            "SELECT DISTINCT schemaname, tablename FROM pg_catalog.pg_publication_tables WHERE {}",
            self.is_subscribed()
        );
        let rows = self.rows(&sql, "receive list of replicated tables from the publisher").await?;
        Ok(rows.into_iter().filter_map(|row| row.try_into().ok()).collect())
    }

    pub async fn create_slot(&mut self, name: &str) -> Result<(), PgError> {
        let sql = format!(
            "CREATE_REPLICATION_SLOT {} LOGICAL pgoutput NOEXPORT_SNAPSHOT",
            in_quotes(name)
        );
        self.rows(&sql, &format!("create replication slot \"{name}\"")).await.map(drop)
    }

    /// Waits until the slot's worker has disconnected.
    pub async fn drop_slot(&mut self, name: &str) -> Result<(), PgError> {
        let sql = format!("DROP_REPLICATION_SLOT {} WAIT", in_quotes(name));
        self.rows(&sql, &format!("drop replication slot \"{name}\" on publisher")).await.map(drop)
    }

    /// Returns the LSN before which a slot has discarded the changes.
    pub async fn confirmed_lsn(&mut self, slot: &str) -> Result<Option<u64>, PgError> {
        let sql = format!(
            "SELECT confirmed_flush_lsn FROM pg_catalog.pg_replication_slots WHERE slot_name = {}",
            quote_literal(slot)
        );
        let rows = self.rows(&sql, "read the replication slot").await?;
        Ok(rows.concat().first().and_then(|it| parse_lsn(it)))
    }

    /// Begins a transaction that sees exactly the commits before the returned LSN.
    pub async fn begin_snapshot(&mut self) -> Result<u64, PgError> {
        let action = "create a replication slot for the initial copy";
        self.rows("BEGIN READ ONLY ISOLATION LEVEL REPEATABLE READ", action).await?;
        let sql = format!(
            "CREATE_REPLICATION_SLOT cortex_sync_{} TEMPORARY LOGICAL pgoutput USE_SNAPSHOT",
            rand::random::<u64>()
        );
        let lsn = self.rows(&sql, action).await?.concat().get(1).and_then(|it| parse_lsn(it));
        lsn.ok_or_else(|| PgError::protocol("the publisher has sent no LSN for a new slot"))
    }

    /// Returns the published columns of a table, and the statement that copies its published rows.
    pub async fn describe(
        &mut self,
        schema: &str,
        name: &str,
    ) -> Result<(Vec<String>, String), PgError> {
        let (action, version) = ("fetch table info from the publisher", self.connection.version);
        let (schema_text, name_text) = (quote_literal(schema), quote_literal(name));
        let published = format!(
            "FROM pg_catalog.pg_publication_tables \
             WHERE schemaname = {schema_text} AND tablename = {name_text} AND {}",
            self.is_subscribed()
        );
        let filter = if version >= FILTERS_SINCE { "rowfilter" } else { "NULL" };
        let filters = self.rows(&format!("SELECT {filter} {published}"), action).await?.concat();
        if filters.is_empty() {
            let message = format!("table \"{schema}.{name}\" is not published");
            return Err(PgError::new(SqlState::UNDEFINED_OBJECT, message)
                .with_hint("Run ALTER SUBSCRIPTION ... REFRESH PUBLICATION."));
        }
        let sql = format!(
            "SELECT a.attname, c.relkind FROM pg_catalog.pg_attribute a \
             JOIN pg_catalog.pg_class c ON c.oid = a.attrelid \
             JOIN pg_catalog.pg_namespace n ON n.oid = c.relnamespace \
             WHERE n.nspname = {schema_text} AND c.relname = {name_text} AND a.attnum > 0 \
             AND NOT a.attisdropped {} ORDER BY a.attnum",
            if version < GENERATED_SINCE { "AND a.attgenerated = ''" } else { "" }
        );
        let rows = self.rows(&sql, action).await?;
        let is_partitioned = rows.iter().any(|row| row.last().is_some_and(|it| it == "p"));
        let mut columns = Vec::from_iter(rows.into_iter().filter_map(|row| row.into_iter().next()));
        if version >= FILTERS_SINCE {
            let sql = format!("SELECT pg_catalog.unnest(attnames) {published}");
            let listed = self.rows(&sql, action).await?.concat();
            columns.retain(|it| listed.contains(it));
        }
        let condition = match filters.iter().any(String::is_empty) {
            true => String::new(),
            false => format!(" WHERE ({})", filters.join(") OR (")),
        };
        let sql = format!(
            "COPY (SELECT {} FROM {}{}.{}{condition}) TO STDOUT",
            quoted_list(&columns),
            if is_partitioned { "" } else { "ONLY " },
            in_quotes(schema),
            in_quotes(name)
        );
        Ok((columns, sql))
    }

    /// Requests the transactions that commit at `lsn` or later.
    pub async fn start_stream(&mut self, slot: &str, lsn: u64) -> Result<(), PgError> {
        let sql = format!(
            "START_REPLICATION SLOT {} LOGICAL {} (proto_version '1', publication_names '{}')",
            in_quotes(slot),
            format_lsn(lsn),
            quoted_list(&self.publications).replace('\'', "''")
        );
        self.connection.begin_copy(&sql).await.map_err(failed("start WAL streaming"))
    }
}

pub(super) fn quoted_list(names: &[String]) -> String {
    Vec::from_iter(names.iter().map(|it| in_quotes(it))).join(",")
}
