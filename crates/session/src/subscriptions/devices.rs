//! Runs the statements about a subscription with `sync = true`. `crate::sync` does the work.

use std::{ops::RangeInclusive, time::Duration};

use cortex_cluster::subscriptions::{self, Changed, Definition, Subscription, SyncOptions};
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

/// True for the connection of a device. pg_dump omits the option `sync`.
pub(super) fn is_http_url(connection: &str) -> bool {
    let scheme = connection.trim().split_once("://").map(|it| it.0.to_ascii_lowercase());
    matches!(scheme.as_deref(), Some("http" | "https"))
}

/// Returns a new slot name, or the one of a dump, which resumes the restored tables and queue.
async fn slot_name(session: &mut Session, given: Option<String>) -> Result<String, PgError> {
    let Some(name) = given else { return Ok(sync::new_slot_name()) };
    if sync::state_number(&name).is_none() {
        let message = format!("invalid slot name \"{name}\" for a subscription with sync = true");
        return Err(PgError::new(SqlState::SYNTAX_ERROR, message)
            .with_hint("Omit slot_name, unless pg_dump has written it."));
    }
    let all = subscriptions::definitions(&**session.gateway.store.meta()).await?;
    let is_user =
        |it: &&Definition| it.database == session.database && it.slot.as_ref() == Some(&name);
    match all.iter().find(is_user) {
        Some(user) => {
            let message =
                format!("subscription \"{}\" already has slot name \"{name}\"", user.name);
            Err(PgError::new(SqlState::DUPLICATE_OBJECT, message).with_hint("Omit slot_name."))
        }
        None => Ok(name),
    }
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
    let slot = options.text("slot_name")?;
    // Newer versions of pg_dump write this default.
    options.take("streaming", "off");
    options.finish("subscription")?;
    Address::parse(&definition.connection)?;
    definition.slot = Some(slot_name(session, slot).await?);
    (definition.oid, definition.sync) = (store.allocate_oid().await?, Some(sync));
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
