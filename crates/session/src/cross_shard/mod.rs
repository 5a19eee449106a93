//! Unique keys and foreign keys that cross shards (docs/adr/0046).
//!
//! Shards return the checks that they cannot complete. The transaction collects them, and runs them
//! at the end of the statement. They lock nothing on shards that it has not written. Their result is
//! an error, or an `order` in which the shards must commit.

pub(crate) mod directory;
pub(crate) mod fill;
pub(crate) mod local_keys;
pub(crate) mod lookup;
pub(crate) mod order;
pub(crate) mod prober;
mod references;
pub(crate) mod removals;
mod reservations;
pub(crate) mod restore;
pub(crate) mod sweep;
mod together;

use std::{collections::BTreeMap, sync::Arc};

use cortex_errors::PgError;
use cortex_functions::{row_checks::index_violation, session::EvalContext};
use cortex_shard_api::{
    Oid, ShardId, TableDescriptor,
    client::{Arbiter, RequestContext, TableLock},
    cross_shard::{Claim, Reference, RemoteChecks, Removal, referenced_key},
    descriptor::ForeignKeyDescriptor,
    row::apart::{self, SkippedColumns},
};
use futures::FutureExt;

pub(crate) use self::references::find_everywhere;
use self::{
    directory::{Claimed, Directory},
    order::Place,
    prober::Prober,
};
use crate::session::scope::Scope;

/// Keys in one request of a check.
const KEYS_PER_REQUEST: usize = 4096;

/// A larger statement is checked in pieces.
const PENDING_MAX: usize = 1 << 14;

/// The same for a statement whose rows may reference its later rows.
const PENDING_TOGETHER_MAX: usize = 1 << 20;

/// The checks of one constraint, each with the shard that has returned it.
type Checks<T> = BTreeMap<(Oid, usize), Vec<(ShardId, T)>>;

/// A foreign key with its checks.
type OfKey<T> = (ForeignKey, Vec<(ShardId, T)>);

/// The remote checks of the running statement.
#[derive(Debug, Default)]
pub(crate) struct PendingChecks {
    tables: BTreeMap<Oid, Arc<TableDescriptor>>,
    claims: Checks<Claim>,
    references: Checks<Reference>,
    removals: Checks<Removal>,
    n_checks: usize,
}

impl PendingChecks {
    /// Adds the checks of a request about these tables.
    pub fn add<'t>(
        &mut self,
        shard: ShardId,
        checks: RemoteChecks,
        tables: impl Iterator<Item = &'t Arc<TableDescriptor>>,
    ) {
        if checks.is_empty() {
            return;
        }
        self.n_checks += checks.len();
        self.tables.extend(tables.map(|table| (table.oid, table.clone())));
        for it in checks.claims {
            self.claims.entry((it.table, it.index)).or_default().push((shard, it));
        }
        for it in checks.references {
            self.references.entry((it.child, it.foreign_key)).or_default().push((shard, it));
        }
        for it in checks.removals {
            self.removals.entry((it.child, it.foreign_key)).or_default().push((shard, it));
        }
    }

    pub fn is_empty(&self) -> bool {
        self.n_checks == 0
    }

    /// True if the checks should run before the statement continues. `is_together` is true if its
    /// rows may reference each other.
    pub fn is_full(&self, is_together: bool) -> bool {
        self.n_checks >= if is_together { PENDING_TOGETHER_MAX } else { PENDING_MAX }
    }

    fn table(&self, oid: Oid) -> Result<&Arc<TableDescriptor>, PgError> {
        self.tables.get(&oid).ok_or_else(|| PgError::internal("a remote check lacks its table"))
    }

    fn with_keys<T>(&self, checks: Checks<T>) -> Result<Vec<OfKey<T>>, PgError> {
        checks.into_iter().map(|(key, own)| Ok((self.foreign_key(key)?, own))).collect()
    }

    fn foreign_key(&self, (child, position): (Oid, usize)) -> Result<ForeignKey, PgError> {
        let child = self.table(child)?.clone();
        let key = child.foreign_keys.get(position);
        let key = key.ok_or_else(|| PgError::internal("a remote check lacks its foreign key"))?;
        Ok(ForeignKey { parent: self.table(key.parent)?.clone(), child, position })
    }
}

/// Two places that must commit in this order.
type Before = (Place, Place);

/// A foreign key with its two tables.
#[derive(Clone, Debug)]
pub(crate) struct ForeignKey {
    pub child: Arc<TableDescriptor>,
    /// Position in the child's `TableDescriptor::foreign_keys`.
    pub position: usize,
    pub parent: Arc<TableDescriptor>,
}

impl ForeignKey {
    fn key(&self) -> &ForeignKeyDescriptor {
        &self.child.foreign_keys[self.position]
    }

    fn referenced(&self) -> Result<Arbiter, PgError> {
        referenced_key(&self.parent, self.key())
            .ok_or_else(|| PgError::internal("the referenced columns are not unique"))
    }
}

impl Scope<'_> {
    /// Runs the pending checks. No other request of the transaction may be in flight.
    pub(crate) async fn run_remote_checks(&mut self) -> Result<(), PgError> {
        let Some(transaction) = self.transaction.as_mut().filter(|it| !it.checks.is_empty()) else {
            return Ok(());
        };
        let pending = std::mem::take(&mut transaction.checks);
        self.run_checks(pending).boxed().await
    }

    async fn run_checks(&mut self, mut pending: PendingChecks) -> Result<(), PgError> {
        let mut claims = Vec::new();
        for ((table, index), own) in std::mem::take(&mut pending.claims) {
            let (table, catalog) = (pending.table(table)?, self.gateway.catalog());
            let directory = self.gateway.directories.get(&catalog, table, index)?;
            if directory.is_unpublished {
                self.begin_on_shards(table).await?;
            }
            claims.push((directory, own));
        }
        if !claims.is_empty() {
            self.claim_keys(&claims).await?;
        }
        let references = std::mem::take(&mut pending.references);
        if !references.is_empty() {
            self.require_parents(&pending.with_keys(references)?).await?;
        }
        let removals = std::mem::take(&mut pending.removals);
        if !removals.is_empty() {
            self.refuse_children(&pending.with_keys(removals)?).await?;
        }
        Ok(())
    }

    /// Begins the transaction on all shards of a table. A shard rejects the commit of a transaction
    /// that has sent it no request.
    async fn begin_on_shards(&mut self, table: &TableDescriptor) -> Result<(), PgError> {
        for shard in table.shards() {
            let base = self.request_base();
            let transaction = self.ensure_transaction();
            if !transaction.touched().contains(&shard) {
                transaction.touch(shard);
                let (txn, mark) = (Some(transaction.id), transaction.mark);
                let (client, context) =
                    (self.gateway.shards.get(shard)?, RequestContext { txn, mark, ..base });
                client.lock_table(&context, table.oid, TableLock::Shared).await?;
            }
        }
        Ok(())
    }

    async fn claim_keys(
        &mut self,
        all: &[(Directory, Vec<(ShardId, Claim)>)],
    ) -> Result<(), PgError> {
        let prober = self.prober();
        let mut checks = Vec::new();
        for (directory, claims) in all {
            let prober = &prober;
            checks.push((claims.len(), async move {
                let mut freed = Vec::new();
                for claims in claims.chunks(KEYS_PER_REQUEST) {
                    freed.extend(claim(prober, directory, claims).await?);
                }
                Ok(freed)
            }));
        }
        let freed = prober.together(checks).await?;
        self.rely_on(prober);
        for ((Directory { table, position, is_unpublished, .. }, _), freed) in all.iter().zip(freed)
        {
            let index = &table.indexes[*position];
            let name = if index.is_key_order() { table.primary_key_name.as_ref() } else { None };
            let reason = || format!("unique constraint \"{}\"", name.unwrap_or(&index.name));
            for (old, new) in freed.into_iter().filter(|_| !is_unpublished) {
                match table.published {
                    Some(_) => self.ensure_transaction().stream_before(old, new, reason),
                    None => self.ensure_transaction().commit_before(old, new, reason),
                }
            }
        }
        Ok(())
    }

    /// Requires an order for a foreign key, unless only this transaction has the key. Its schema
    /// changes are published only if all shards commit.
    fn order_for(&mut self, key: &ForeignKey, first: Place, then: Place) {
        if first.tenant == then.tenant {
            return;
        }
        let catalog = self.gateway.catalog();
        let published = catalog.tables.get(&key.child.oid).map(|it| &it.descriptor.foreign_keys);
        if published.is_some_and(|keys| keys.iter().any(|it| it.oid == key.key().oid)) {
            let reason = || format!("foreign key constraint \"{}\"", key.key().name);
            self.ensure_transaction().commit_before(first, then, reason);
        }
    }

    pub(crate) fn prober(&mut self) -> Prober {
        let limit = self.settings.cross_shard_lock_timeout();
        let transaction = self.ensure_transaction();
        let (txn, touched) = (transaction.id, transaction.touched().clone());
        let prober = Prober::new(self.gateway.store.clone(), self.request_base(), (txn, touched));
        prober
            .within(self.gateway, self.transaction.as_ref())
            .detecting_deadlocks(self.gateway, limit)
    }

    /// Makes the commit wait until what the prober has read or written would survive a promotion.
    fn rely_on(&mut self, prober: Prober) {
        self.ensure_transaction().relied_on.merge(prober.into_dependencies());
    }
}

/// Fails with 23505 if another shard has a key. Returns the places between which keys pass.
async fn claim(
    prober: &Prober,
    directory: &Directory,
    claims: &[(ShardId, Claim)],
) -> Result<Vec<Before>, PgError> {
    let (table, index) = (&directory.table, &directory.table.indexes[directory.position]);
    let mut freed = match directory.claim(prober, claims).await? {
        Claimed::All(freed) => freed,
        Claimed::Duplicate(_, other) => {
            let row = apart::decode(table, &other.value, SkippedColumns::NONE)?;
            return Err(index_violation(table, index, &row, &EvalContext::default()).into());
        }
    };
    for (at, (shard, claim)) in claims.iter().enumerate() {
        freed.extend(claim.freed_by.clone().map(|tenant| (at, Place { shard: *shard, tenant })));
    }
    let new = |at: usize| Place { shard: claims[at].0, tenant: claims[at].1.tenant.clone() };
    Ok(freed.into_iter().map(|(at, old)| (old, new(at))).collect())
}
