//! Runs the statements about a subscription with `sync = true`. `crate::sync` does the work.

use std::{ops::RangeInclusive, time::Duration};

use cortex_cluster::subscriptions::{Changed, Definition, Subscription, SyncOptions};
use cortex_errors::{PgError, SqlState};
use cortex_sql_parser::{options::Options, subscription::SubscriptionAction as Action};
use cortex_sync::client::Address;

use super::statements::{changed_publications, remove, set_enabled, update};
use crate::{session::Session, sync};

const INTERVAL_DEFAULT: Duration = Duration::from_secs(5);
const INTERVALS: RangeInclusive<Duration> =
    Duration::from_millis(50)..=Duration::from_secs(24 * 3600);

fn set_options(options: &mut Options, to: &mut SyncOptions) -> Result<(), PgError> {
    let invalid = |name: &str, value: &str| {
        let message = format!("invalid value for parameter \"{name}\": \"{value}\"");
        PgError::new(SqlState::INVALID_PARAMETER_VALUE, message)
    };
    if let Some(text) = options.text("sync_interval")? {
        let interval = humantime::parse_duration(&text).ok().filter(|it| INTERVALS.contains(it));
        to.interval = interval.ok_or_else(|| {
            invalid("sync_interval", &text).with_hint("Give a duration from '50ms' to '1d'.")
        })?;
    }
    if let Some(name) = options.text("device_name")? {
        sync::check_device_name(&name)?;
        to.device_name = name;
    }
    Ok(())
}

fn warn(session: &mut Session, warnings: Vec<String>) {
    warnings.into_iter().for_each(|it| session.notices.warning(SqlState::WARNING.0, it));
}

pub(super) async fn create(
    session: &mut Session,
    mut definition: Definition,
    mut options: Options,
) -> Result<(), PgError> {
    let store = session.gateway.store.clone();
    if store.cluster().has_shard_processes() {
        return Err(PgError::unsupported(
            "a cluster of several processes cannot be a device",
            "Run the device with cortexdb start, or subscribe without sync = true.",
        ));
    }
    let mut sync = SyncOptions { interval: INTERVAL_DEFAULT, device_name: definition.name.clone() };
    set_options(&mut options, &mut sync)?;
    let connects = options.flag("connect")?.unwrap_or(true);
    let is_enabled = options.flag("enabled")?.unwrap_or(connects);
    options.finish("subscription")?;
    Address::parse(&definition.connection)?;
    (definition.oid, definition.slot, definition.sync) =
        (store.allocate_oid().await?, None, Some(sync));
    // The tables must never exist without a subscription that can be dropped.
    let _shield = session.shield.raise();
    Subscription::new(definition.clone()).save(&**store.meta(), Changed::All).await?;
    if connects {
        match sync::create_tables(&session.gateway, definition.oid).await {
            Ok(warnings) => warn(session, warnings),
            Err(error) => {
                drop_subscription(session, &definition).await?;
                return Err(error);
            }
        }
    }
    set_enabled(&session.gateway, &definition, is_enabled).await
}

pub(super) async fn alter(
    session: &mut Session,
    mut definition: Definition,
    action: &Action,
    mut options: Options,
) -> Result<(), PgError> {
    match (action, &mut definition.sync) {
        (Action::Connection(connection), _) => {
            Address::parse(connection)?;
            definition.connection.clone_from(connection);
        }
        (Action::Publications(change, names), _) => {
            definition.publications =
                changed_publications(&definition.name, &definition.publications, *change, names)?;
        }
        (Action::Enable(is_enabled), _) => definition.is_enabled = *is_enabled,
        (Action::Set, Some(sync)) => set_options(&mut options, sync)?,
        _ => {
            return Err(PgError::unsupported(
                "a subscription with sync = true has no REFRESH or SKIP",
                "Call cortex.sync(). It follows the publications, and lists rejected edits.",
            ));
        }
    }
    options.finish("subscription")?;
    let replace = |subscription: &mut Subscription| {
        subscription.definition = definition.clone();
        Ok(())
    };
    update(&session.gateway, &definition, replace).await
}

/// Keeps the tables and their rows.
pub(super) async fn drop_subscription(
    session: &mut Session,
    definition: &Definition,
) -> Result<(), PgError> {
    let gateway = session.gateway.clone();
    set_enabled(&gateway, definition, false).await?;
    let n_unsent = sync::detach_tables(&gateway, definition.oid).await?;
    if n_unsent > 0 {
        let message = format!("{n_unsent} edits were not pushed; cortex.sync_conflicts lists them");
        warn(session, vec![message]);
    }
    remove(&gateway.store, definition).await
}
