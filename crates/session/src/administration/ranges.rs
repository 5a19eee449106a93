//! Implements `cortex.split_range` and `cortex.merge_ranges`. They change a shard map inside the
//! session's transaction and move no rows.

use cortex_cluster::catalog::objects;
use cortex_errors::PgError;
use cortex_planner::catalog::{Catalog, placement};
use cortex_shard_api::{Oid, key::KeyOrder, value::text};

use super::Arguments;
use crate::{
    ddl::begin_schema_change,
    session::{Session, environment::Environment},
};

pub(super) async fn split_range(
    session: &mut Session,
    arguments: &Arguments,
) -> Result<(), PgError> {
    let (table, at) = (arguments.oid(0)?, arguments.text(1)?);
    let at = range_bound(&session.environment(), table, at)?;
    edit_catalog(session, table, |catalog| placement::split_range(catalog, table, at)).await
}

pub(super) async fn merge_ranges(
    session: &mut Session,
    arguments: &Arguments,
) -> Result<(), PgError> {
    let (table, at) = (arguments.oid(0)?, arguments.text(1)?);
    let at = range_bound(&session.environment(), table, at)?;
    edit_catalog(session, table, |catalog| placement::merge_ranges(catalog, table, &at)).await
}

/// Encodes a shard key value of a range table as a bound in its shard map.
pub(super) fn range_bound(env: &Environment<'_>, table: Oid, at: &str) -> Result<Vec<u8>, PgError> {
    let catalog = env.catalog();
    let column = placement::range_column(&catalog, table)?;
    let value = text::parse(column.ty, at, &env.eval_context().settings)?;
    let mut bytes = Vec::new();
    cortex_shard_api::key::encode_datum(&mut bytes, &value, column.ty, KeyOrder::default());
    Ok(bytes)
}

/// Changes a table in the transaction's version of the catalog.
async fn edit_catalog(
    session: &mut Session,
    table: Oid,
    edit: impl FnOnce(&mut Catalog) -> Result<(), cortex_planner::PlanError>,
) -> Result<(), PgError> {
    session.ensure_transaction();
    begin_schema_change(session).await?;
    let limit = session.settings.lock_timeout();
    session.advisory().lock_object(objects::table(table), limit).await?;
    let Some(ddl) = &mut session.ddl else {
        return Err(PgError::internal("a schema change without its transaction"));
    };
    ddl.catch_up().await?;
    ddl.edit(edit)
}
