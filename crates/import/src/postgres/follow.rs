//! `--follow`: the publication and the slot on the source, and the subscription on CortexDB.

use anyhow::{Context, Result, ensure};
use cortex_pg_client::{Connection, ConnectionInfo};
use tokio_postgres::Client;

use super::{
    snapshot::{Relation, Snapshot},
    url::Origin,
};
use crate::{
    connect::APPLICATION_NAME,
    counted,
    error::{describe, server},
    say,
    sql::literal,
};

/// The tables and partitions that cannot be published, or whose updates would then fail.
const UNPUBLISHABLE: &str = "
    SELECT name, problem FROM (
        SELECT c.oid::regclass::text AS name, CASE
            WHEN c.relpersistence = 'u' THEN 'is unlogged. HINT: Use ALTER TABLE ... SET LOGGED.'
            WHEN c.relreplident <> 'f' AND NOT EXISTS (
                SELECT FROM pg_index WHERE indrelid = c.oid AND indimmediate AND indisvalid
                    AND CASE c.relreplident WHEN 'd' THEN indisprimary WHEN 'i' THEN indisreplident END)
            THEN 'has no replica identity, so publishing it would make its updates and deletes '
                'fail. HINT: Add a primary key, or use ALTER TABLE ... REPLICA IDENTITY FULL.'
            WHEN c.relreplident = 'f' AND current_setting('server_version_num')::int >= 180000
                AND EXISTS (SELECT FROM pg_attribute
                            WHERE attrelid = c.oid AND attgenerated <> '' AND NOT attisdropped)
            THEN 'has a generated column in its replica identity, so publishing it would make its '
                'updates and deletes fail. HINT: Use a primary key as the replica identity.'
            END AS problem
        FROM pg_class c JOIN pg_namespace n ON n.oid = c.relnamespace
        WHERE c.relkind = 'r' AND n.nspname !~ '^pg_' AND n.nspname <> 'information_schema'
            AND NOT EXISTS (SELECT FROM pg_depend WHERE classid = 'pg_class'::regclass
                            AND objid = c.oid AND deptype = 'e')
    ) t WHERE problem IS NOT NULL ORDER BY 1";

/// Lists what keeps `--follow` from working, and fails if `is_required`.
pub async fn check(snapshot: &Snapshot, is_required: bool) -> Result<()> {
    let mut problems = Vec::new();
    let level = snapshot.client.query_one("SHOW wal_level", &[]).await.map_err(server)?;
    if level.try_get::<_, &str>(0)? != "logical" {
        problems.push("the source needs wal_level = logical, and then a restart.".to_owned());
    }
    for row in snapshot.client.query(UNPUBLISHABLE, &[]).await.map_err(server)? {
        let (name, problem): (&str, &str) = (row.try_get(0)?, row.try_get(1)?);
        problems.push(format!("table {name} {problem}"));
    }
    problems.iter().for_each(|problem| say!("For --follow: {problem}"));
    ensure!(
        problems.is_empty() || !is_required,
        "--follow needs {} in the source, and nothing was changed",
        counted(problems.len() as u64, "change")
    );
    Ok(())
}

/// Returns the name of the publication, the slot and the subscription for a source database.
pub async fn name_for(source: &Client) -> Result<String> {
    let sql =
        "SELECT 'cortexdb_import_' || oid FROM pg_database WHERE datname = current_database()";
    Ok(source.query_one(sql, &[]).await.map_err(server)?.try_get(0)?)
}

/// The objects on the source from which a subscription can continue the copy.
pub struct Feed {
    name: String,
    source: Client,
    /// Keeps the slot's exported snapshot valid.
    exporter: Option<Connection>,
}

impl Feed {
    pub async fn publish(origin: &Origin, tables: &[&Relation]) -> Result<Feed> {
        let source = origin.connect().await?;
        let name = name_for(&source).await?;
        let list = Vec::from_iter(tables.iter().map(|it| it.source_rows())).join(", ");
        let list = if list.is_empty() { list } else { format!("FOR TABLE {list}") };
        let sql = format!("CREATE PUBLICATION {name} {list}");
        let created = source.batch_execute(&sql).await.map_err(server);
        created.context("could not create the publication on the source")?;
        Ok(Feed { name, source, exporter: None })
    }

    /// Returns the snapshot that has exactly the commits before the slot's first.
    pub async fn create_slot(&mut self, origin: &Origin) -> Result<String> {
        let info = ConnectionInfo::parse(&origin.connection_string())?;
        let mut connection = Connection::open(&info, APPLICATION_NAME).await?;
        let sql = format!("CREATE_REPLICATION_SLOT {} LOGICAL pgoutput EXPORT_SNAPSHOT", self.name);
        let rows = connection.query(&sql).await.context("could not create the replication slot")?;
        self.exporter = Some(connection);
        rows.concat().into_iter().nth(2).flatten().context("the source has exported no snapshot")
    }

    /// Drops the slot, which would fill the source's disk, and the publication.
    pub async fn remove(self) {
        let (name, has_slot) = (&self.name, self.exporter.is_some());
        if let Some(exporter) = self.exporter {
            exporter.close().await;
        }
        let slot = has_slot.then(|| format!("SELECT pg_drop_replication_slot('{name}')"));
        for sql in slot.into_iter().chain([format!("DROP PUBLICATION {name}")]) {
            if let Err(error) = self.source.batch_execute(&sql).await {
                say!("Failed on the source: {}\n{sql};", describe(&error));
            }
        }
    }

    pub async fn subscribe(mut self, origin: &Origin, target: &Client) -> Result<()> {
        let (name, connection) = (&self.name, literal(&origin.connection_string()));
        let sql = format!(
            "CREATE SUBSCRIPTION {name} CONNECTION {connection} PUBLICATION {name} \
             WITH (create_slot = false, copy_data = false)"
        );
        if let Err(error) = target.batch_execute(&sql).await {
            self.remove().await;
            return Err(server(error).context("all rows were copied, but later changes are not"));
        }
        say!(
            "Subscription {name} now applies the source's changes. To finish, stop the source's \
             writers, and run this command with --cutover instead of --follow."
        );
        if let Some(exporter) = self.exporter.take() {
            exporter.close().await;
        }
        Ok(())
    }
}
