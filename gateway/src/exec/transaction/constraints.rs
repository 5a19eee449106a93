//! Deferred constraints: which ones a write need not fulfil yet, SET CONSTRAINTS, and the check
//! before a commit.
//!
//! Shards do not know when a constraint is checked. Each write tells them what to put off, and they
//! keep count of what waits; the session has it checked when SET CONSTRAINTS says so and before it
//! commits on any shard. So a COMMIT over several shards that a constraint refuses has done nothing
//! anywhere. Not here: the check itself (`shard_node::write::deferred`).

use std::{collections::BTreeSet, sync::Arc};

use cortex_planner::catalog::{Catalog, Table};
use cortex_shard_api::{
    Oid, ShardError, ShardId, TableDescriptor, client::CheckDeferredRequest, client::RequestContext,
};

use super::ConstraintModes;
use crate::{
    cluster::catalog::hold::run_holding,
    error::{PgError, SqlState},
    exec::{
        retry::schema_change::{Attempts, RERUNS_MAX},
        session::{Session, scope::lock_error},
    },
    statement::Execution,
};

/// Constraints that requests of a statement need not fulfil, ascending.
#[derive(Clone, Debug, Default)]
pub(crate) struct Deferred {
    /// The statement neither.
    pub whole: Arc<[Oid]>,
    /// These, and UNIQUE constraints that hold at its end: only the last request to each shard is
    /// checked against them.
    pub but_last: Arc<[Oid]>,
}

impl Deferred {
    /// Whether something must hold at the end of the statement that need not before.
    pub fn ends_with_check(&self) -> bool {
        self.but_last.len() > self.whole.len()
    }
}

impl Session {
    /// What writes of this table need not fulfil now.
    pub(crate) fn deferred(
        &self,
        catalog: &Catalog,
        table: &Table,
        related: &[Arc<TableDescriptor>],
    ) -> Deferred {
        let initial = ConstraintModes::default();
        let modes = self.transaction.as_ref().map_or(&initial, |it| &it.constraints);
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

    /// SET CONSTRAINTS; `None` names all.
    pub(crate) async fn run_set_constraints(
        &mut self,
        names: Option<&[Vec<String>]>,
        deferred: bool,
    ) -> Result<Execution, PgError> {
        if !self.in_any_block() {
            self.warning("25P01", "SET CONSTRAINTS can only be used in transaction blocks");
        }
        let named = names.map(|names| self.deferrable_constraints(names, deferred)).transpose()?;
        if !deferred {
            self.check_deferred(named.as_deref()).await?;
        }
        if let Some(transaction) = &mut self.transaction {
            transaction.constraints.set(named.as_deref(), deferred);
        }
        Ok(Execution::Command("SET CONSTRAINTS".to_owned()))
    }

    /// The DEFERRABLE constraints of these names: all that a schema has, of the first schema that has one.
    fn deferrable_constraints(
        &self,
        names: &[Vec<String>],
        deferred: bool,
    ) -> Result<Vec<Oid>, PgError> {
        let catalog = self.catalog();
        let mut found = Vec::new();
        for parts in names {
            let (schemas, name) = self.constraint_schemas(&catalog, parts)?;
            let mut is_known = false;
            for schema in schemas {
                for table in catalog.tables.values().filter(|table| table.schema == schema) {
                    if !table.constraint_names().contains(&name) {
                        continue;
                    }
                    is_known = true;
                    let keys = table.descriptor.foreign_keys.iter().map(|key| (key.oid, &key.name));
                    let indexes = table.descriptor.indexes.iter().map(|it| (it.oid, &it.name));
                    let mut named = keys.chain(indexes).filter(|(_, other)| *other == name);
                    match named.find(|(oid, _)| table.deferrable.contains_key(oid)) {
                        Some((oid, _)) => found.push(oid),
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

    /// Where a constraint is looked for, and its name.
    fn constraint_schemas<'n>(
        &self,
        catalog: &Catalog,
        parts: &'n [String],
    ) -> Result<(Vec<Oid>, &'n str), PgError> {
        let by_name = |name: &String| catalog.schema_by_name(name).map(|schema| schema.oid);
        catalog.check_database_of(parts)?;
        let (schema, name) = match parts {
            [name] => {
                let path = self.settings.search_path();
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

    /// Has shards check what was put off, of these constraints or of all: again as long as the
    /// schema changes meanwhile. Returns tables whose changes still wait.
    pub(crate) async fn check_deferred(
        &mut self,
        constraints: Option<&[Oid]>,
    ) -> Result<BTreeSet<Oid>, PgError> {
        let put_off = self.transaction.as_ref().map(|transaction| transaction.put_off.clone());
        let Some(tables) = put_off.filter(|tables| !tables.is_empty()) else {
            return Ok(BTreeSet::new());
        };
        let mut attempts = Attempts::new(self.catalog().version, tables);
        let (mut reruns, mut held) = (0, None);
        loop {
            let check = self.check_deferred_once(constraints);
            match run_holding(held, attempts.hold_limit(), check).await {
                Err(error) if error.is_stale && reruns < RERUNS_MAX => reruns += 1,
                done => return done,
            }
            held = self.next_attempt(&mut attempts).await?;
        }
    }

    /// Has the shards check what was put off, of these constraints or of all, once. Returns tables
    /// whose changes still wait.
    async fn check_deferred_once(
        &mut self,
        constraints: Option<&[Oid]>,
    ) -> Result<BTreeSet<Oid>, PgError> {
        let catalog = self.catalog();
        let Some(transaction) = &mut self.transaction else { return Ok(BTreeSet::new()) };
        let tables = transaction.put_off.iter().filter_map(|oid| catalog.tables.get(oid));
        let tables: Arc<[_]> = tables.map(|table| table.descriptor.clone()).collect();
        if tables.is_empty() {
            return Ok(BTreeSet::new());
        }
        transaction.next_mark();
        let shards = transaction.touched().clone();
        let mut waiting = BTreeSet::new();
        for shard in shards {
            self.reach_copies(&tables, shard).await?;
            let Some(transaction) = &self.transaction else { return Ok(waiting) };
            let context = RequestContext {
                txn: Some(transaction.id),
                lock_timeout: self.settings.lock_limit(transaction.touches_another(shard)),
                ..self.request_base()
            };
            let request = CheckDeferredRequest {
                context: context.clone(),
                tables: tables.clone(),
                constraints: constraints.map(<[Oid]>::to_vec),
            };
            let client = self.gateway.shards.get(shard)?;
            let checked = client.check_deferred(request).await;
            waiting.extend(checked.map_err(|error| {
                self.unseen_parent(shard, &tables, &error)
                    .unwrap_or_else(|| lock_error(&self.settings, shard, &context, error))
            })?);
        }
        Ok(waiting)
    }

    /// Waits until the shard's copies of reference tables among these have all that was acknowledged.
    async fn reach_copies(
        &self,
        tables: &[Arc<TableDescriptor>],
        shard: ShardId,
    ) -> Result<(), PgError> {
        let sources: BTreeSet<ShardId> =
            tables.iter().filter_map(|table| table.primary_copy()).collect();
        for source in sources {
            self.gateway.copies.reach(source, shard, self.settings.lock_timeout()).await?;
        }
        Ok(())
    }

    /// 0A000 for a parent that may be missing only because it is a row of this transaction in a reference table: the copies on other
    /// shards get it with the commit.
    fn unseen_parent(
        &self,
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
        if !self.transaction.as_ref()?.wrote_reference(primary) {
            return None;
        }
        Some(
            PgError::unsupported(
                format!(
                    "foreign key constraint \"{constraint}\" cannot be checked: shard {shard} does not see this \
                     transaction's changes of reference table \"{}\" yet",
                    parent.name
                ),
                "Commit the changes of reference tables first.",
            )
            .with_detail(error_detail(error)),
        )
    }
}

fn error_detail(error: &ShardError) -> String {
    match error {
        ShardError::ForeignKeyViolation { detail, .. } => detail.clone(),
        other => other.to_string(),
    }
}
