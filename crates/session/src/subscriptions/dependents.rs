//! Keeps the database and the owner of a subscription from being dropped.

use cortex_cluster::{catalog::CatalogStore, subscriptions};
use cortex_errors::{PgError, SqlState};
use cortex_planner::catalog::Catalog;
use cortex_shard_api::Oid;

pub(crate) async fn refuse_database(store: &CatalogStore, name: &str) -> Result<(), PgError> {
    let database = store.current().database_by_name(name);
    let all = subscriptions::definitions(&**store.meta()).await?;
    let detail = match all.iter().filter(|it| Some(it.database) == database).count() {
        0 => return Ok(()),
        1 => "There is 1 subscription.".to_owned(),
        count => format!("There are {count} subscriptions."),
    };
    let message = format!("database \"{name}\" is being used by logical replication subscription");
    Err(PgError::new(SqlState::OBJECT_IN_USE, message).with_detail(detail))
}

pub(crate) async fn refuse_owners(
    store: &CatalogStore,
    catalog: &Catalog,
    roles: &[Oid],
) -> Result<(), PgError> {
    if roles.is_empty() {
        return Ok(());
    }
    let all = subscriptions::definitions(&**store.meta()).await?;
    let Some(owned) = all.iter().find(|it| roles.contains(&it.owner)) else { return Ok(()) };
    let name = catalog.role_name(owned.owner);
    let message = format!("role \"{name}\" cannot be dropped because some objects depend on it");
    Err(PgError::new(SqlState::DEPENDENT_OBJECTS_STILL_EXIST, message)
        .with_detail(format!("owner of subscription {}", owned.name))
        .with_hint("Use ALTER SUBSCRIPTION ... OWNER TO, or drop the subscription."))
}
