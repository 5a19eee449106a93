//! Creates the tables of sync when a database first needs them, and stores conflicts.

use std::{collections::HashMap, time::Duration};

use cortex_cluster::subscriptions::sync_tables_lock;
use cortex_errors::{PgError, SqlState};
use cortex_planner::catalog::{Catalog, edit::SYNC_SCHEMA};
use cortex_session_api::parse::parse_sql_text;
use cortex_shard_api::{Oid, ShardId};
use cortex_sync::protocol::{Conflict, Device};

use super::{
    connection::{Connection, number, value},
    from_json, to_json,
};
use crate::{catalog::oid_by_name, large_objects::grantees_in};

const LOCK_WAIT: Duration = Duration::from_secs(30);

/// Returns the shard of the tables, if they exist.
pub(super) fn home(catalog: &Catalog) -> Result<Option<ShardId>, PgError> {
    let Some(schema) = catalog.schema_by_name(SYNC_SCHEMA) else { return Ok(None) };
    let queue = oid_by_name(catalog, SYNC_SCHEMA, "queue");
    match queue.and_then(|it| catalog.tables.get(it)).filter(|_| catalog.is_of_sync(schema.oid)) {
        Some(queue) => Ok(queue.descriptor.shards().pop()),
        None => {
            let message = format!("could not sync: schema \"{SYNC_SCHEMA}\" is not that of sync");
            Err(PgError::new(SqlState::DUPLICATE_SCHEMA, message)
                .with_hint("Rename or drop the schema."))
        }
    }
}

pub(super) async fn create(own: &mut Connection) -> Result<(), PgError> {
    let (gateway, database) = (own.session.gateway.clone(), own.session.database);
    if home(&gateway.catalog_of(database))?.is_some() {
        return Ok(());
    }
    let Some(_held) =
        gateway.advisory.hold_objects([sync_tables_lock(database)], LOCK_WAIT).await?
    else {
        let message = "another session is creating the tables of sync";
        return Err(PgError::new(SqlState::LOCK_NOT_AVAILABLE, message));
    };
    gateway.store.refresh().await?;
    if home(&gateway.catalog_of(database))?.is_some() {
        return Ok(());
    }
    own.command("BEGIN").await?;
    let created = create_objects(own).await;
    own.end(created).await
}

async fn create_objects(own: &mut Connection) -> Result<(), PgError> {
    // A device's queue must commit atomically with the rows of its tables.
    let home = own.session.catalog().schema_by_name("public").map(|it| it.home.0);
    let home = home.map(|it| format!("WITH (home = {it})")).unwrap_or_default();
    own.command(&format!("CREATE SCHEMA {SYNC_SCHEMA} {home}")).await?;
    for statement in parse_sql_text(include_str!("storage.sql"))? {
        own.command(&statement.sql).await?;
    }
    // Default privileges must not open the queue or the conflicts of other roles.
    let roles = grantees_in(&own.session.catalog(), SYNC_SCHEMA);
    for objects in ["ALL TABLES IN SCHEMA", "ALL SEQUENCES IN SCHEMA", "SCHEMA"] {
        own.command(&format!("REVOKE ALL ON {objects} {SYNC_SCHEMA} FROM {roles}")).await?;
    }
    own.command(
        "GRANT SELECT ON cortex_sync.devices, cortex_sync.sync_conflicts, cortex_sync.sync_status \
         TO PUBLIC",
    )
    .await
}

/// The device, role and stream of some conflicts.
#[derive(Clone, Copy)]
pub(super) struct Origin<'o> {
    pub device: &'o Device,
    pub role: Oid,
    pub stream: i64,
}

pub(super) async fn insert_conflicts(
    own: &mut Connection,
    Origin { device, role, stream }: Origin<'_>,
    first_number: i64,
    conflicts: &[Conflict],
) -> Result<(), PgError> {
    let (id, mut rows) = (device.id(), Vec::new());
    let mut counts = HashMap::<_, u32>::new();
    for (it, number) in conflicts.iter().zip(first_number..) {
        let mut row = vec![value(&id), value(stream), value(it.edit), value(&it.kind)];
        row.extend([value(&device.name), value(role.0), value(number), value(it.edited_micros)]);
        row.extend([value(&it.table), Some(to_json(&it.key)?), Some(to_json(&it.lost)?)]);
        row.push(it.kept.as_ref().map(to_json).transpose()?);
        let part = counts.entry((it.edit, &it.kind)).and_modify(|it| *it += 1).or_default();
        row.extend([it.sqlstate.clone(), it.message.clone(), value(part)]);
        rows.push(row);
    }
    own.insert("INSERT INTO cortex_sync.conflicts", &rows, "ON CONFLICT DO NOTHING").await
}

pub(super) async fn read_conflicts(
    own: &mut Connection,
    Origin { device, role, stream }: Origin<'_>,
    [first, last]: [i64; 2],
) -> Result<Vec<Conflict>, PgError> {
    let sql = "SELECT edit, edited_micros, kind, table_name, key, lost, kept, sqlstate, message \
               FROM cortex_sync.conflicts \
               WHERE device = $1 AND stream = $2 AND edit BETWEEN $3 AND $4 AND role = $5 \
               ORDER BY edit, kind, part";
    let values = [value(device.id()), value(stream), value(first), value(last), value(role.0)];
    let conflict = |mut row: Vec<Option<String>>| {
        Ok(Conflict {
            edit: number(&row[0]),
            edited_micros: number(&row[1]),
            kind: row[2].take().unwrap_or_default(),
            table: row[3].take().unwrap_or_default(),
            key: from_json(row[4].as_deref())?,
            lost: from_json(row[5].as_deref())?,
            kept: from_json(row[6].as_deref())?,
            sqlstate: row[7].take(),
            message: row[8].take(),
        })
    };
    own.query(sql, &values).await?.into_iter().map(conflict).collect()
}
