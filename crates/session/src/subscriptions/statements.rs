//! Runs CREATE, ALTER and DROP SUBSCRIPTION, which cannot be rolled back.

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use cortex_cluster::{
    catalog::CatalogStore,
    changes::check_slot_name,
    subscriptions::{self, Changed, Definition, Subscription, TableState},
};
use cortex_errors::{PgError, SqlState};
use cortex_pg_client::format_lsn;
use cortex_session_api::statement::{Execution, Notice};
use cortex_shard_api::{Oid, value::counter::parse_lsn};
use cortex_sql_parser::{
    Ast,
    options::Options,
    print_ast,
    subscription::{PublicationChange, SubscriptionAction as Action, SubscriptionCommand},
};

use super::{
    devices,
    options::{refuse, set_options},
    publisher::{Publisher, connection_info},
    target::find_table,
};
use crate::session::{
    Session,
    shared::{Gateway, needs_upgrade},
};

/// Each worker has a connection and buffers of some megabytes, and one gateway may run them all.
const SUBSCRIPTIONS_MAX: usize = 64;

/// A busy worker writes its progress many times a second, so a change often needs another attempt.
const ATTEMPTS_MAX: usize = 200;

/// Time limit for another statement about the same subscription.
const LOCK_WAIT: Duration = Duration::from_secs(60);

fn syntax_error(message: String) -> PgError {
    PgError::new(SqlState::SYNTAX_ERROR, message)
}

fn wrong_state(message: &str) -> PgError {
    PgError::new(SqlState::OBJECT_NOT_IN_PREREQUISITE_STATE, message)
}

fn notify(session: &mut Session, message: String) {
    let notice = Notice { severity: "NOTICE", code: "00000", message, detail: None, hint: None };
    session.notices.extend([notice]);
}

/// Returns the text that other sessions see of a statement with a connection string.
pub(crate) fn without_password(ast: &Ast) -> Option<Arc<str>> {
    let Ast::Subscription(command) = ast else { return None };
    let mut command = command.clone();
    let (Action::Create { connection, .. } | Action::Connection(connection)) = &mut command.action
    else {
        return None;
    };
    "********".clone_into(connection);
    Some(print_ast(&Ast::Subscription(command)).into())
}

pub(crate) async fn run(
    session: &mut Session,
    command: &SubscriptionCommand,
) -> Result<Execution, PgError> {
    let SubscriptionCommand { name, action, options } = command;
    let (tag, gateway) = (command.tag(), session.gateway.clone());
    session.refuse_in_read_only(tag)?;
    session.refuse_in_block(tag)?;
    let is_superuser = session.catalog().is_superuser(session.settings.current_role());
    if !is_superuser && matches!(action, Action::Create { .. }) {
        let message = "must be superuser to create subscriptions";
        return Err(PgError::new(SqlState::INSUFFICIENT_PRIVILEGE, message));
    }
    if !gateway.supports(subscriptions::SINCE) {
        return Err(needs_upgrade(tag).into());
    }
    let new_name = match action {
        Action::Create { .. } => Some(name),
        Action::Rename(name) => Some(name),
        _ => None,
    };
    let names = BTreeSet::from_iter(new_name.into_iter().chain([name]).filter(|_| is_superuser));
    let locks =
        Vec::from_iter(names.iter().map(|it| subscriptions::name_lock(session.database, it)));
    let Some(_held) = gateway.advisory.hold_objects(locks, LOCK_WAIT).await? else {
        let message = format!("subscription \"{name}\" is being changed by another session");
        return Err(PgError::new(SqlState::LOCK_NOT_AVAILABLE, message));
    };
    let all = subscriptions::definitions(&**gateway.store.meta()).await?;
    let database = session.database;
    let find = |name: &str| all.iter().find(|it| it.database == database && it.name == name);
    if let Some(taken) = new_name.filter(|it| is_superuser && find(it).is_some()) {
        let message = format!("subscription \"{taken}\" already exists");
        return Err(PgError::new(SqlState::DUPLICATE_OBJECT, message));
    }
    let mut options = Options::new(options)?;
    match (action, find(name).cloned()) {
        (Action::Create { .. }, _) if all.len() >= SUBSCRIPTIONS_MAX => {
            let message = format!("a cluster can have at most {SUBSCRIPTIONS_MAX} subscriptions");
            return Err(PgError::new(SqlState::PROGRAM_LIMIT_EXCEEDED, message)
                .with_hint("Subscribe to several publications with one subscription."));
        }
        (Action::Create { connection, publications }, _) => {
            let definition = Definition {
                database,
                name: name.clone(),
                owner: session.settings.current_role(),
                connection: connection.clone(),
                publications: changed_publications(
                    name,
                    &[],
                    PublicationChange::Set,
                    publications,
                )?,
                slot: Some(name.clone()),
                synchronous_commit: "off".to_owned(),
                ..Definition::default()
            };
            match options.flag("sync")?.unwrap_or_else(|| devices::is_http_url(connection)) {
                true => Box::pin(devices::create(session, definition, options)).await?,
                false => create(session, definition, options).await?,
            }
        }
        (Action::Drop { if_exists: true }, None) => {
            notify(session, format!("subscription \"{name}\" does not exist, skipping"));
        }
        (_, None) => return Err(undefined(name)),
        (_, Some(_)) if !is_superuser => {
            let message = format!("must be owner of subscription {name}");
            return Err(PgError::new(SqlState::INSUFFICIENT_PRIVILEGE, message)
                .with_hint("Only superusers change subscriptions."));
        }
        (Action::Drop { .. }, Some(definition)) if definition.sync.is_some() => {
            Box::pin(devices::drop_subscription(session, &definition)).await?;
        }
        (Action::Owner(_) | Action::Rename(_), Some(definition)) => {
            alter(session, definition, action, options).await?;
        }
        (_, Some(definition)) if definition.sync.is_some() => {
            Box::pin(devices::alter(session, definition, action, options)).await?;
        }
        (Action::Drop { .. }, Some(definition)) => drop_subscription(session, &definition).await?,
        (_, Some(definition)) => alter(session, definition, action, options).await?,
    }
    gateway.subscriptions_changed.send_replace(());
    Ok(Execution::command(tag))
}

fn undefined(name: &str) -> PgError {
    PgError::new(SqlState::UNDEFINED_OBJECT, format!("subscription \"{name}\" does not exist"))
}

async fn create(
    session: &mut Session,
    mut definition: Definition,
    mut options: Options,
) -> Result<(), PgError> {
    let connects = options.flag("connect")?.unwrap_or(true);
    set_options(&mut options, &mut definition, &mut session.notices)?;
    refuse(&mut options, "two_phase")?;
    let mut flag = |name: &str, needs_slot: bool| {
        let lacks_slot = needs_slot && definition.slot.is_none();
        let exclusive = |other| format!("{other} and {name} = true are mutually exclusive options");
        match options.flag(name)? {
            Some(true) if !connects => Err(syntax_error(exclusive("connect = false"))),
            Some(true) if lacks_slot => Err(syntax_error(exclusive("slot_name = NONE"))),
            None if connects && lacks_slot => Err(syntax_error(format!(
                "subscription with slot_name = NONE must also set {name} = false"
            ))),
            given => Ok(given.unwrap_or(connects)),
        }
    };
    let (is_enabled, creates_slot) = (flag("enabled", true)?, flag("create_slot", true)?);
    let copies = flag("copy_data", false)?;
    options.finish("subscription")?;
    connection_info(&definition.connection)?;
    definition.slot.as_deref().map(check_slot_name).transpose()?;
    let store = session.gateway.store.clone();
    (definition.oid, definition.is_enabled) = (store.allocate_oid().await?, is_enabled);
    let mut subscription = Subscription::new(definition.clone());
    if !connects {
        subscription.save(&**store.meta(), Changed::All).await?;
        let message = "tables were not subscribed, you will have to run ALTER SUBSCRIPTION ... \
                       REFRESH PUBLICATION to subscribe the tables";
        session.notices.warning(SqlState::WARNING.0, message);
        return Ok(());
    }
    let mut publisher = Publisher::connect(&definition).await?;
    set_tables(&mut subscription, &published_tables(session, &mut publisher).await?, copies);
    if let Some(slot) = definition.slot.filter(|_| creates_slot) {
        publisher.create_slot(&slot).await?;
        notify(session, format!("created replication slot \"{slot}\" on publisher"));
    }
    publisher.connection.close().await;
    let _shield = session.shield.raise();
    subscription.save(&**store.meta(), Changed::All).await.map_err(|error| {
        error
            .with_hint("If pg_subscription lacks the subscription, drop its slot on the publisher.")
    })
}

/// Returns the local tables with the names of the published ones.
async fn published_tables(
    session: &mut Session,
    publisher: &mut Publisher,
) -> Result<BTreeSet<Oid>, PgError> {
    for name in publisher.missing_publications().await? {
        let message = format!("publication \"{name}\" does not exist on the publisher");
        session.notices.warning(SqlState::UNDEFINED_OBJECT.0, message);
    }
    let (names, catalog) = (publisher.tables().await?, session.shared_catalog());
    let oid = |[schema, name]: &[String; 2]| {
        let missing = format!("relation \"{schema}.{name}\" does not exist");
        let table = find_table(&catalog, schema, name)?;
        Ok(table.ok_or_else(|| PgError::new(SqlState::UNDEFINED_TABLE, missing))?.descriptor.oid)
    };
    names.iter().map(oid).collect()
}

fn set_tables(subscription: &mut Subscription, tables: &BTreeSet<Oid>, copies: bool) {
    let state = if copies { TableState::AwaitsCopy } else { TableState::Ready(0) };
    subscription.tables.retain(|table, _| tables.contains(table));
    for table in tables {
        subscription.tables.entry(*table).or_insert(state);
    }
}

pub(super) fn changed_publications(
    subscription: &str,
    old: &[String],
    change: PublicationChange,
    names: &[String],
) -> Result<Vec<String>, PgError> {
    let mut new = if change == PublicationChange::Set { Vec::new() } else { old.to_vec() };
    for (at, name) in names.iter().enumerate() {
        let relation =
            |verb| format!("publication \"{name}\" is {verb} subscription \"{subscription}\"");
        if names[..at].contains(name) {
            let message = format!("publication name \"{name}\" used more than once");
            return Err(PgError::new(SqlState::DUPLICATE_OBJECT, message));
        }
        match (change == PublicationChange::Drop, new.contains(name)) {
            (true, true) => new.retain(|it| it != name),
            (false, false) => new.push(name.clone()),
            (true, false) => {
                return Err(PgError::new(SqlState::INVALID_OBJECT_DEFINITION, relation("not in")));
            }
            (false, true) => {
                return Err(PgError::new(SqlState::DUPLICATE_OBJECT, relation("already in")));
            }
        }
    }
    if new.is_empty() {
        let message = "cannot drop all the publications from a subscription";
        return Err(PgError::new(SqlState::INVALID_OBJECT_DEFINITION, message));
    }
    Ok(new)
}

async fn alter(
    session: &mut Session,
    mut definition: Definition,
    action: &Action,
    mut options: Options,
) -> Result<(), PgError> {
    let (mut refreshes, mut copies, mut skip_lsn) = (false, true, None);
    match action {
        Action::Connection(connection) => {
            connection_info(connection)?;
            definition.connection.clone_from(connection);
        }
        Action::Publications(change, names) => {
            definition.publications =
                changed_publications(&definition.name, &definition.publications, *change, names)?;
            refreshes = options.flag("refresh")?.unwrap_or(true);
            copies = options.flag("copy_data")?.unwrap_or(true);
            if refreshes && !definition.is_enabled {
                return Err(wrong_state(
                    "ALTER SUBSCRIPTION with refresh is not allowed for disabled subscriptions",
                )
                .with_hint(
                    "Use ALTER SUBSCRIPTION ... SET PUBLICATION ... WITH (refresh = false).",
                ));
            }
        }
        Action::Refresh if !definition.is_enabled => {
            return Err(wrong_state(
                "ALTER SUBSCRIPTION ... REFRESH is not allowed for disabled subscriptions",
            ));
        }
        Action::Refresh => (refreshes, copies) = (true, options.flag("copy_data")?.unwrap_or(true)),
        Action::Enable(true) if definition.slot.is_none() => {
            return Err(wrong_state("cannot enable subscription that does not have a slot name"));
        }
        Action::Enable(is_enabled) => definition.is_enabled = *is_enabled,
        Action::Set => {
            set_options(&mut options, &mut definition, &mut session.notices)?;
            if definition.is_enabled && definition.slot.is_none() {
                return Err(wrong_state("cannot set slot_name = NONE for enabled subscription"));
            }
        }
        Action::Skip => skip_lsn = options.text("lsn")?.as_deref().map(skipped_lsn).transpose()?,
        Action::Owner(name) => definition.owner = new_owner(session, &definition, name)?,
        Action::Rename(name) => definition.name.clone_from(name),
        Action::Create { .. } | Action::Drop { .. } => {
            return Err(PgError::internal("the statement alters no subscription"));
        }
    }
    options.finish("subscription")?;
    let mut tables = None;
    if refreshes {
        let mut publisher = Publisher::connect(&definition).await?;
        tables = Some(published_tables(session, &mut publisher).await?);
        publisher.connection.close().await;
    }
    update(&session.gateway, &definition, |subscription| {
        let applied = subscription.progress.applied.commit_lsn;
        if let Some(lsn) = skip_lsn.filter(|it| (1..applied).contains(it)) {
            let message = format!(
                "skip WAL location (LSN {}) must be greater than origin LSN {}",
                format_lsn(lsn),
                format_lsn(applied)
            );
            return Err(PgError::new(SqlState::INVALID_PARAMETER_VALUE, message));
        }
        // The worker may have changed these three meanwhile.
        let stored = std::mem::replace(&mut subscription.definition, definition.clone());
        let new = &mut subscription.definition;
        (new.skip_lsn, new.restored_slot) =
            (skip_lsn.unwrap_or(stored.skip_lsn), stored.restored_slot);
        if !matches!(action, Action::Enable(_)) {
            new.is_enabled = stored.is_enabled;
        }
        if let Some(tables) = &tables {
            set_tables(subscription, tables, copies);
        }
        Ok(())
    })
    .await
}

fn skipped_lsn(text: &str) -> Result<u64, PgError> {
    if text == "none" {
        return Ok(0);
    }
    match parse_lsn(text)? {
        0 => {
            let message = format!("invalid WAL location (LSN): {text}");
            Err(PgError::new(SqlState::INVALID_PARAMETER_VALUE, message))
        }
        lsn => Ok(lsn),
    }
}

fn new_owner(session: &Session, definition: &Definition, name: &str) -> Result<Oid, PgError> {
    let catalog = session.catalog();
    let role = match name {
        "current_user" | "current_role" => Some(session.settings.current_role()),
        "session_user" => Some(session.settings.session_role()),
        _ => catalog.role_by_name(name).map(|it| it.oid),
    };
    match role {
        Some(role) if catalog.is_superuser(role) => Ok(role),
        Some(_) => {
            let message = format!(
                "permission denied to change owner of subscription \"{}\"",
                definition.name
            );
            Err(PgError::new(SqlState::INSUFFICIENT_PRIVILEGE, message)
                .with_hint("The owner of a subscription must be a superuser."))
        }
        None => {
            Err(PgError::new(SqlState::UNDEFINED_OBJECT, format!("role \"{name}\" does not exist")))
        }
    }
}

/// Changes a subscription. Its running worker can then begin no other commit, and starts again.
pub(super) async fn update(
    gateway: &Gateway,
    definition: &Definition,
    change: impl Fn(&mut Subscription) -> Result<(), PgError> + Send + Sync,
) -> Result<(), PgError> {
    let (meta, mut attempts) = (&**gateway.store.meta(), 1..ATTEMPTS_MAX);
    loop {
        let stored = Subscription::read(meta, definition.oid).await?;
        let mut subscription = stored.ok_or_else(|| undefined(&definition.name))?;
        change(&mut subscription)?;
        subscription.progress.revision += 1;
        subscription.progress.worker = None;
        match subscription.save(meta, Changed::All).await {
            Err(error)
                if error.code == SqlState::SERIALIZATION_FAILURE && attempts.next().is_some() => {}
            saved => {
                gateway.subscriptions_changed.send_replace(());
                return saved;
            }
        }
    }
}

async fn drop_subscription(session: &mut Session, definition: &Definition) -> Result<(), PgError> {
    let store = session.gateway.store.clone();
    let with_hint = |error: PgError| {
        error.with_hint(
            "Use ALTER SUBSCRIPTION ... DISABLE to disable the subscription, and then use ALTER \
             SUBSCRIPTION ... SET (slot_name = NONE) to disassociate it from the slot.",
        )
    };
    let publisher = match &definition.slot {
        Some(slot) => Some((slot, Publisher::connect(definition).await.map_err(with_hint)?)),
        None => None,
    };
    set_enabled(&session.gateway, definition, false).await?;
    if let Some((slot, mut publisher)) = publisher {
        publisher.drop_slot(slot).await.map_err(with_hint)?;
        publisher.connection.close().await;
        notify(session, format!("dropped replication slot \"{slot}\" on publisher"));
    }
    remove(&store, definition).await
}

pub(super) async fn set_enabled(
    gateway: &Gateway,
    definition: &Definition,
    is_enabled: bool,
) -> Result<(), PgError> {
    let change = |subscription: &mut Subscription| {
        subscription.definition.is_enabled = is_enabled;
        Ok(())
    };
    update(gateway, definition, change).await
}

pub(super) async fn remove(store: &CatalogStore, definition: &Definition) -> Result<(), PgError> {
    let (meta, mut attempts) = (&**store.meta(), 1..ATTEMPTS_MAX);
    while let Some(subscription) = Subscription::read(meta, definition.oid).await? {
        match subscription.delete(meta).await {
            Err(error)
                if error.code == SqlState::SERIALIZATION_FAILURE && attempts.next().is_some() => {}
            deleted => return deleted,
        }
    }
    Ok(())
}
