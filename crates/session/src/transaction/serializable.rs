//! Keeps a SERIALIZABLE transaction that writes within one shard.
//!
//! That shard validates the transaction's reads at the commit. Separate validations on two shards
//! would allow write skew, so a second shard is refused. Reference tables are the exception: they
//! are read from their primary copies, and validated against the copies on the written shard.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use cortex_cluster::{Shards, observed_reads::ReadObserver};
use cortex_errors::PgError;
use cortex_shard_api::{Oid, ShardError, ShardId, TableDescriptor, ValueError, ValueErrorKind};
use parking_lot::Mutex;

use super::exported::Snapshot;

/// The shards that a SERIALIZABLE transaction has used.
#[derive(Debug, Default)]
pub(crate) struct Footprint {
    /// True if the snapshot belongs to another transaction, whose reads it records.
    pub is_imported: bool,
    used: Mutex<Used>,
}

#[derive(Debug, Default)]
struct Used {
    written: Option<ShardId>,
    /// Shards on which it has read other tables than reference tables.
    read: BTreeSet<ShardId>,
    /// Reference tables, by the shard that was read and the shard of their primary copy.
    references: BTreeMap<(ShardId, ShardId), BTreeMap<Oid, Arc<TableDescriptor>>>,
}

fn second_shard(first: ShardId, second: ShardId) -> ShardError {
    let message = format!(
        "a SERIALIZABLE transaction that writes cannot use both shard {} and shard {}",
        first.min(second),
        first.max(second)
    );
    let hint = "Keep its rows under one shard key and filter by that key, or use REPEATABLE READ.";
    ValueError::new(ValueErrorKind::Unsupported, message).with_hint(hint).into()
}

impl ReadObserver for Footprint {
    fn before_read(
        &self,
        shard: ShardId,
        tables: &[Arc<TableDescriptor>],
    ) -> Result<(), ShardError> {
        let mut used = self.used.lock();
        for table in tables {
            match (table.primary_copy(), used.written) {
                (Some(source), _) => {
                    let known = used.references.entry((shard, source)).or_default();
                    known.entry(table.oid).or_insert_with(|| table.clone());
                }
                (None, Some(written)) if written != shard => {
                    return Err(second_shard(written, shard));
                }
                (None, _) => _ = used.read.insert(shard),
            }
        }
        Ok(())
    }
}

impl Footprint {
    pub fn imported() -> Footprint {
        Footprint { is_imported: true, ..Footprint::default() }
    }

    /// Fails with 0A000 if the transaction has used another shard.
    pub fn before_write(&self, shard: ShardId) -> Result<(), PgError> {
        if self.is_imported {
            return Err(PgError::unsupported(
                "a SERIALIZABLE transaction cannot write after SET TRANSACTION SNAPSHOT",
                "Use REPEATABLE READ, or do not import a snapshot.",
            ));
        }
        let mut used = self.used.lock();
        if let Some(other) = used.written.iter().chain(&used.read).find(|it| **it != shard) {
            return Err(second_shard(*other, shard).into());
        }
        used.written = Some(shard);
        Ok(())
    }

    /// Returns the shard that validates the transaction, if it has written.
    pub fn written(&self) -> Option<ShardId> {
        self.used.lock().written
    }

    /// Makes the written shard validate the reference tables that were read elsewhere. That is
    /// correct only if its snapshot shows the same version of them.
    pub async fn transfer_reads(&self, shards: &Shards, held: &Snapshot) -> Result<(), PgError> {
        let (written, references) = {
            let used = self.used.lock();
            let Some(written) = used.written else { return Ok(()) };
            (written, used.references.clone())
        };
        for ((read, source), tables) in references.into_iter().filter(|it| it.0.0 != written) {
            let tables: Vec<_> = tables.into_values().collect();
            let table = tables.first().map(|table| table.qualified_name());
            if tables.iter().any(|table| !table.shards().contains(&written)) {
                return Err(second_shard(read, written).into());
            }
            let (reader, writer) = (shards.get(read)?, shards.get(written)?);
            let seen = reader.read_copies(held.id_on(read).await?, source, Vec::new()).await?;
            let snapshot = held.id_on(written).await?;
            if !seen.is_same(writer.read_copies(snapshot, source, tables).await?) {
                return Err(ShardError::ReadConflict { table }.into());
            }
        }
        Ok(())
    }
}
