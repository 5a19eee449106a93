//! Deferred constraints: selects them for each write, runs SET CONSTRAINTS, and checks them before
//! a commit.
//!
//! Shards do not track constraint modes. Each write lists the constraints to defer, and the shard
//! records the pending checks. The session requests the checks at SET CONSTRAINTS and before it
//! commits on any shard. A multi-shard COMMIT that violates a constraint therefore commits nothing.
//! `shard_node::write::deferred` performs the check.

use std::{collections::BTreeSet, sync::Arc};

use cortex_cluster::catalog::hold::run_holding;
use cortex_errors::{PgError, SqlState};
use cortex_planner::catalog::{Catalog, Table};
use cortex_session_api::statement::Execution;
use cortex_shard_api::{
    Oid, ShardError, ShardId, TableDescriptor,
    client::{CheckDeferredRequest, RequestContext},
    cross_shard::{self, RemoteChecks},
};

use super::ConstraintModes;
use crate::{
    retry::schema_change::{Attempts, RERUNS_MAX, next_attempt},
    session::{Session, scope::lock_error, shared::Gateway},
    settings::Settings,
    transaction::Transaction,
    write::undo_from,
};

/// The constraints that a statement's requests defer, sorted by OID.
#[derive(Clone, Debug, Default)]
pub(crate) struct Deferred {
    /// Constraints that are deferred beyond the end of the statement.
    pub whole: Arc<[Oid]>,
    /// `whole`, plus the UNIQUE constraints that must hold at the end of the statement. Only the
    /// last request to each shard checks the latter.
    pub but_last: Arc<[Oid]>,
}

impl Deferred {
    /// Whether some constraint is checked only at the end of the statement.
    pub fn ends_with_check(&self) -> bool {
        self.but_last.len() > self.whole.len()
    }
}

/// Returns the constraints that writes to this table currently defer.
pub(crate) fn deferred(
    transaction: Option<&Transaction>,
    catalog: &Catalog,
    table: &Table,
    related: &[Arc<TableDescriptor>],
) -> Deferred {
    let initial = ConstraintModes::default();
    let modes = transaction.map_or(&initial, |it| &it.constraints);
    let (mut whole, mut but_last) = (BTreeSet::new(), BTreeSet::new());
    let related = related.iter().filter_map(|table| catalog.tables.get(&table.oid));
    for table in related.map(|table| &**table).chain([table]) {
        for (constraint, deferral) in &table.deferrable {
            let mut indexes = table.descriptor.indexes.iter();
            if modes.is_deferred(*constraint, *deferral) {
                whole.insert(*constraint);
                but_last.insert(*constraint);
            } else if indexes.any(|index| index.oid == *constraint) {
                but_last.insert(*constraint);
            }
        }
    }
    let list = |constraints: BTreeSet<Oid>| constraints.into_iter().collect();
    match but_last.is_empty() {
        true => Deferred::default(),
        false => Deferred { whole: list(whole), but_last: list(but_last) },
    }
}

/// Runs SET CONSTRAINTS. `None` means ALL.
pub(crate) async fn run_set_constraints(
    session: &mut Session,
    names: Option<&[Vec<String>]>,
    deferred: bool,
) -> Result<Execution, PgError> {
    if !session.in_any_block() {
        session.notices.warning("25P01", "SET CONSTRAINTS can only be used in transaction blocks");
    }
    let named = names
        .map(|names| deferrable_constraints(&session.catalog(), &session.settings, names, deferred))
        .transpose()?;
    if !deferred {
        check_deferred(session, named.as_deref()).await?;
    }
    if let Some(transaction) = &mut session.transaction {
        transaction.constraints.set(named.as_deref(), deferred);
    }
    crate::routines::triggers::fire_deferred(session, false).await?;
    Ok(Execution::Command("SET CONSTRAINTS".to_owned()))
}

/// Resolves names to DEFERRABLE constraints. A name selects all its matches in the first schema
/// that has one.
fn deferrable_constraints(
    catalog: &Catalog,
    settings: &Settings,
    names: &[Vec<String>],
    deferred: bool,
) -> Result<Vec<Oid>, PgError> {
    let mut found = Vec::new();
    for parts in names {
        let (schemas, name) = constraint_schemas(settings, catalog, parts)?;
        let mut is_known = false;
        for schema in schemas {
            for table in catalog.tables.values().filter(|table| table.schema == schema) {
                if let Some(trigger) =
                    table.triggers.iter().find(|it| it.name == name && it.deferral.is_some())
                {
                    found.extend(trigger.constraint);
                    is_known = true;
                }
                if !table.constraint_names().contains(&name) {
                    continue;
                }
                is_known = true;
                let keys = table.descriptor.foreign_keys.iter().map(|key| (key.oid, &key.name));
                let indexes = table.descriptor.indexes.iter().map(|it| (it.oid, &it.name));
                let mut named = keys.chain(indexes).filter(|(_, other)| *other == name);
                match named.find(|(oid, _)| table.deferrable.contains_key(oid)) {
                    Some((oid, _)) => add_with_copies(catalog, table, oid, &mut found),
                    None if deferred => {
                        return Err(PgError::new(
                            SqlState::WRONG_OBJECT_TYPE,
                            format!("constraint \"{name}\" is not deferrable"),
                        ));
                    }
                    None => {}
                }
            }
            if is_known {
                break;
            }
        }
        if !is_known {
            return Err(PgError::new(
                SqlState::UNDEFINED_OBJECT,
                format!("constraint \"{name}\" does not exist"),
            ));
        }
    }
    Ok(found)
}

/// Adds a constraint, its parts for referenced partitions, and its copies in the table's partitions.
fn add_with_copies(catalog: &Catalog, table: &Table, constraint: Oid, found: &mut Vec<Oid>) {
    let parts = table.descriptor.foreign_keys.iter().filter(|it| it.part_of == Some(constraint));
    found.extend(parts.map(|it| it.oid).chain([constraint]));
    for child in catalog.children(table.descriptor.oid) {
        if let Some(copy) = child.lineage.copy_of(constraint) {
            add_with_copies(catalog, child, copy, found);
        }
    }
}

/// Returns the schemas to search for a constraint, and its name.
fn constraint_schemas<'n>(
    settings: &Settings,
    catalog: &Catalog,
    parts: &'n [String],
) -> Result<(Vec<Oid>, &'n str), PgError> {
    let by_name = |name: &String| catalog.schema_by_name(name).map(|schema| schema.oid);
    catalog.check_database_of(parts)?;
    let (schema, name) = match parts {
        [name] => {
            let path = settings.search_path();
            return Ok((path.iter().filter_map(by_name).collect(), name));
        }
        [.., schema, name] => (schema, name),
        [] => return Err(PgError::internal("a constraint has no name")),
    };
    match by_name(schema) {
        Some(schema) => Ok((vec![schema], name)),
        None => Err(PgError::new(
            SqlState::INVALID_SCHEMA_NAME,
            format!("schema \"{schema}\" does not exist"),
        )),
    }
}

/// Runs the pending checks of these constraints, or of all, on the shards. Retries after a
/// concurrent schema change. Returns the tables that still have pending checks.
pub(crate) async fn check_deferred(
    session: &mut Session,
    constraints: Option<&[Oid]>,
) -> Result<BTreeSet<Oid>, PgError> {
    let put_off = session.transaction.as_ref().map(|transaction| transaction.put_off.clone());
    let Some(tables) = put_off.filter(|tables| !tables.is_empty()) else {
        return Ok(BTreeSet::new());
    };
    let mut attempts = Attempts::new(session.catalog().version, tables);
    let (mut reruns, mut held) = (0, None);
    loop {
        let check = check_deferred_once(session, constraints);
        match run_holding(held, attempts.hold_limit(), check).await {
            Err(error) if error.is_stale && reruns < RERUNS_MAX => reruns += 1,
            done => return done,
        }
        held = next_attempt(session, &mut attempts).await?;
    }
}

/// Makes one attempt of `check_deferred`.
async fn check_deferred_once(
    session: &mut Session,
    constraints: Option<&[Oid]>,
) -> Result<BTreeSet<Oid>, PgError> {
    let catalog = session.catalog();
    let Some(transaction) = &mut session.transaction else { return Ok(BTreeSet::new()) };
    let tables = transaction.put_off.iter().filter_map(|oid| catalog.tables.get(oid));
    let tables: Arc<[_]> = tables.map(|table| table.descriptor.clone()).collect();
    if tables.is_empty() {
        return Ok(BTreeSet::new());
    }
    let start = transaction.begin_attempt();
    let mut has_remote_checks = false;
    let mut checked = check_on_shards(session, &tables, constraints, &mut has_remote_checks).await;
    if checked.is_ok() {
        checked = session.scope().run_remote_checks().await.and(checked);
    }
    // The shards count their checks as done, and the caller may repeat them.
    if checked.is_err() && has_remote_checks {
        undo_from(&session.gateway, session.transaction.as_mut(), start).await?;
    }
    checked
}

async fn check_on_shards(
    session: &mut Session,
    tables: &Arc<[Arc<TableDescriptor>]>,
    constraints: Option<&[Oid]>,
    has_remote_checks: &mut bool,
) -> Result<BTreeSet<Oid>, PgError> {
    let mut waiting = BTreeSet::new();
    for shard in session.ensure_transaction().touched().clone() {
        reach_copies(&session.gateway, &session.settings, tables, shard).await?;
        let Some(transaction) = &session.transaction else { return Ok(waiting) };
        let crosses = transaction.touches_another(shard);
        let context = RequestContext {
            base: transaction.base_on(shard).await?,
            txn: Some(transaction.id),
            // The statements around a command are unfinished, and check their rows when they end.
            command: session.command.running.as_ref().map(|it| it.number),
            ..session.scope().waiting_base(crosses)
        };
        let request = CheckDeferredRequest {
            context: context.clone(),
            tables: tables.clone(),
            constraints: constraints.map(<[Oid]>::to_vec),
        };
        let client = session.gateway.shards.get(shard)?;
        let checked = match session.gateway.supports(cross_shard::SINCE) {
            true => {
                session
                    .gateway
                    .deadlocks
                    .watch(&context, client.check_deferred_locally(request))
                    .await
            }
            false => client.check_deferred(request).await.map(|it| (it, RemoteChecks::default())),
        };
        let (unchecked, remote) = checked.map_err(|error| {
            unseen_parent(session, shard, tables, &error)
                .unwrap_or_else(|| lock_error(&session.settings, shard, &context, error))
        })?;
        waiting.extend(unchecked);
        *has_remote_checks |= !remote.is_empty();
        session.ensure_transaction().checks.add(shard, remote, tables.iter());
    }
    Ok(waiting)
}

/// Waits until the shard's copies of these reference tables include all acknowledged writes.
async fn reach_copies(
    gateway: &Gateway,
    settings: &Settings,
    tables: &[Arc<TableDescriptor>],
    shard: ShardId,
) -> Result<(), PgError> {
    let sources: BTreeSet<ShardId> =
        tables.iter().filter_map(|table| table.primary_copy()).collect();
    for source in sources {
        gateway.copies.reach(source, shard, settings.lock_timeout()).await?;
    }
    Ok(())
}

/// Returns the 0A000 error if the referenced row may be missing only because this transaction
/// wrote it to a reference table. Shards of version 0.3 check only their copies.
fn unseen_parent(
    session: &Session,
    shard: ShardId,
    tables: &[Arc<TableDescriptor>],
    error: &ShardError,
) -> Option<PgError> {
    let ShardError::ForeignKeyViolation { schema, table, constraint, .. } = error else {
        return None;
    };
    let mut children = tables.iter().filter(|it| it.schema == *schema && it.name == *table);
    let mut keys = children.next()?.foreign_keys.iter();
    let key = keys.find(|key| key.name == *constraint)?;
    let parent = tables.iter().find(|table| table.oid == key.parent)?;
    let primary = parent.primary_copy().filter(|primary| *primary != shard)?;
    if session.gateway.supports(cross_shard::SINCE)
        || !session.transaction.as_ref()?.wrote_reference(primary)
    {
        return None;
    }
    Some(
        PgError::unsupported(
            format!(
                "foreign key constraint \"{constraint}\" cannot be checked: shard {shard} \
                 does not see this transaction's changes of reference table \"{}\" yet",
                parent.name
            ),
            "Commit the changes of reference tables first, or upgrade the whole cluster.",
        )
        .with_detail(error_detail(error)),
    )
}

fn error_detail(error: &ShardError) -> String {
    match error {
        ShardError::ForeignKeyViolation { detail, .. } => detail.clone(),
        other => other.to_string(),
    }
}
