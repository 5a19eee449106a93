//! Implements the functions of Citus that move schemas, or that only differ in name and arguments.

use cortex_cluster::moves::record::Subject;
use cortex_errors::{PgError, SqlState};
use cortex_planner::catalog::placement::schemas_tied_to;
use cortex_session_api::statement::Notice;
use cortex_shard_api::{Datum, ShardId, client::Row};

use super::{
    Arguments,
    moves::{await_move, start_move},
    rebalance::{add_planned, planned_moves, rebalance_start, strategy},
    void,
};
use crate::session::Session;

pub(super) fn citus_version() -> Vec<Row> {
    let text = concat!("Citus 13.0 interface of CortexDB ", env!("CARGO_PKG_VERSION"));
    vec![vec![Datum::Text(text.into())]]
}

/// Migrations that were written for Citus register its workers, and must be able to continue.
pub(super) fn add_node(session: &mut Session, arguments: &Arguments) -> Result<Vec<Row>, PgError> {
    session.notices.extend([Notice {
        severity: "WARNING",
        code: SqlState::WARNING.0,
        message: format!("Citus worker \"{}\" was not added", arguments.text(0)?),
        detail: Some("The rows are stored on the shards that cortex.shards lists.".to_owned()),
        hint: Some(
            "To add a shard, start cortexdb shard --join, and call cortex.add_shard.".to_owned(),
        ),
    }]);
    Ok(vec![vec![Datum::Null]])
}

pub(super) fn distribute_function(session: &mut Session) -> Vec<Row> {
    session.notices.extend([Notice {
        severity: "NOTICE",
        code: "00000",
        message: "the function is already distributed".to_owned(),
        detail: Some("A call runs on the shard of its rows without a declaration.".to_owned()),
        hint: None,
    }]);
    void()
}

pub(super) async fn citus_rebalance_start(
    session: &mut Session,
    arguments: &Arguments,
) -> Result<Vec<Row>, PgError> {
    if arguments.boolean(1)? {
        return Err(PgError::unsupported(
            "drain_only is not supported",
            "Call cortex.drain_shard.",
        ));
    }
    rebalance_start(session, own_strategy(arguments.text(0)?)).await
}

/// Balances all tables, because they share the shards with the named one.
pub(super) async fn rebalance_table_shards(
    session: &mut Session,
    arguments: &Arguments,
) -> Result<Vec<Row>, PgError> {
    let gateway = &session.gateway;
    let moves = planned_moves(gateway, strategy(own_strategy(arguments.text(2)?))?).await?;
    for record in add_planned(gateway, moves).await? {
        await_move(gateway, record.id).await?;
    }
    Ok(void())
}

fn own_strategy(name: &str) -> &str {
    match name {
        "by_disk_size" => "by_bytes",
        "by_shard_count" => "by_slots",
        other => other,
    }
}

/// Moves a schema to the shard with the fewest other schemas, or else to the shard of `public`.
pub(super) async fn place_schema(
    session: &mut Session,
    arguments: &Arguments,
    spreads: bool,
) -> Result<Vec<Row>, PgError> {
    let gateway = &session.gateway;
    gateway.store.refresh().await?;
    let catalog = session.catalog();
    let Some(schema) = catalog.schemas.get(&arguments.oid(0)?) else {
        return Err(PgError::new(SqlState::INVALID_SCHEMA_NAME, "the schema does not exist"));
    };
    let others = || catalog.schemas.values().filter(|it| it.oid != schema.oid);
    let shards = gateway.store.cluster().placeable(&catalog).into_iter();
    let to = match spreads {
        true => shards.min_by_key(|it| {
            (others().filter(|other| other.home == *it).count(), *it != schema.home)
        }),
        false => catalog.schema_by_name("public").map(|it| it.home),
    };
    let to = to.unwrap_or(ShardId::HOME);
    let schemas = schemas_tied_to(&catalog, schema.oid);
    if schemas.len() > 1 && to != schema.home {
        return Err(PgError::unsupported(
            format!("foreign keys link schema \"{}\" with other schemas", schema.name),
            "Make the shared tables reference tables, or move all schemas with cortex.move_schema.",
        ));
    }
    if to != schema.home {
        start_move(gateway, Subject::Schemas { schemas }, schema.home, to, true).await?;
    }
    Ok(void())
}
