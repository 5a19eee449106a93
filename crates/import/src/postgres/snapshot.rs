//! One snapshot of the source database, with the relations that hold data.

use anyhow::{Context, Result, ensure};
use tokio_postgres::Client;

use super::url::Origin;
use crate::{error::server, sql::identifier};

/// Earlier versions lack generated columns, which the catalog query reads.
const VERSION_MIN: u32 = 12;

/// Relations that pg_dump defines: those of users, without members of extensions.
const RELATIONS: &str = "
    SELECT n.nspname::text, c.relname::text, c.relkind::text, c.relispopulated,
        ARRAY(SELECT attname::text FROM pg_attribute
              WHERE attrelid = c.oid AND attnum > 0 AND NOT attisdropped AND attgenerated = ''
              ORDER BY attnum)
    FROM pg_class c JOIN pg_namespace n ON n.oid = c.relnamespace
    WHERE c.relkind IN ('r', 'p', 'S', 'm', 'v') AND n.nspname !~ '^pg_'
        AND n.nspname <> 'information_schema'
        AND NOT EXISTS (SELECT FROM pg_depend
                        WHERE classid = 'pg_class'::regclass AND objid = c.oid AND deptype = 'e')
    ORDER BY pg_relation_size(c.oid) DESC, 1, 2";

#[derive(Clone, Copy, PartialEq)]
pub enum Kind {
    /// A table that stores rows, such as a partition.
    Table,
    Partitioned,
    Sequence,
    /// A materialized view that has been refreshed.
    FilledView,
    /// A relation without data of its own.
    Other,
}

pub struct Relation {
    /// `schema.name`, as pg_dump's comments and messages show it.
    pub name: String,
    pub quoted: String,
    pub kind: Kind,
    /// The quoted names of the columns that are not generated.
    pub columns: Vec<String>,
}

impl Relation {
    pub fn is_table(&self) -> bool {
        matches!(self.kind, Kind::Table | Kind::Partitioned)
    }

    /// Returns the FROM item that reads the table without its children.
    pub fn source_rows(&self) -> String {
        format!("ONLY {}", self.quoted)
    }
}

pub struct Snapshot {
    /// Holds the transaction that keeps the snapshot and the locks.
    pub client: Client,
    pub id: String,
    pub major_version: u32,
    /// The largest first, so that the copies end at about the same time.
    pub relations: Vec<Relation>,
    pub n_large_objects: i64,
    pub collation: String,
}

impl Snapshot {
    pub async fn take(origin: &Origin) -> Result<Snapshot> {
        let client = origin.begin(None).await?;
        let sql = "SELECT pg_export_snapshot(), \
                       current_setting('server_version_num')::int / 10000, \
                       (SELECT count(*) FROM pg_largeobject_metadata), datcollate::text \
                   FROM pg_database WHERE datname = current_database()";
        let facts = client.query_one(sql, &[]).await.map_err(server)?;
        let major_version = facts.try_get::<_, i32>(1)?.unsigned_abs();
        ensure!(major_version >= VERSION_MIN, "the source is older than PostgreSQL {VERSION_MIN}");
        let mut relations = Vec::new();
        for row in client.query(RELATIONS, &[]).await.map_err(server)? {
            let (schema, name): (&str, &str) = (row.try_get(0)?, row.try_get(1)?);
            relations.push(Relation {
                name: format!("{schema}.{name}").replace(['\n', '\r'], " "),
                quoted: format!("{}.{}", identifier(schema), identifier(name)),
                kind: match (row.try_get(2)?, row.try_get(3)?) {
                    ("r", _) => Kind::Table,
                    ("p", _) => Kind::Partitioned,
                    ("S", _) => Kind::Sequence,
                    ("m", true) => Kind::FilledView,
                    _ => Kind::Other,
                },
                columns: row.try_get::<_, Vec<&str>>(4)?.into_iter().map(identifier).collect(),
            });
        }
        // A snapshot does not protect against TRUNCATE or ALTER TABLE.
        for table in relations.iter().filter(|it| it.is_table()) {
            let lock = format!("LOCK TABLE {} IN ACCESS SHARE MODE", table.source_rows());
            let locked = client.batch_execute(&lock).await.map_err(server);
            locked.with_context(|| format!("could not lock {}", table.name))?;
        }
        let (id, n_large_objects, collation) =
            (facts.try_get(0)?, facts.try_get(2)?, facts.try_get(3)?);
        Ok(Snapshot { client, id, major_version, relations, n_large_objects, collation })
    }
}
