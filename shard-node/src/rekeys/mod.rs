//! A shard's part in hiding the two commits of a shard key change from readers (docs/adr/0052).

pub(crate) mod queue;

use std::{collections::BTreeMap, sync::Arc};

use bytes::Bytes;
use cortex_shard_api::{
    Oid, ShardError,
    rekeys::{Rekey, RekeyCheck, Ticket},
};
use serde::{Deserialize, Serialize};

use crate::storage::{Keyspace, Op, StorageError, StorageSnapshot};

/// `Keyspace::Meta`. A large commit needs ascending keys, so this one sorts after its record.
pub(crate) const KEY: &[u8] = b"rekeys";

/// Each rekey logs the whole list. Tables beyond this number share one ticket.
const TABLES_MAX: usize = 32;

/// The newest rekey of each table whose commit has reached this shard. It is logged with that
/// commit, so followers and later leaders reject the same reads.
#[derive(Clone, Default, Serialize, Deserialize)]
pub(crate) struct SeenRekeys {
    tables: Arc<BTreeMap<Oid, Ticket>>,
    /// The newest rekey of all tables that are not listed.
    of_others: Option<Ticket>,
}

fn corrupt<T>(_: T) -> StorageError {
    StorageError::Corrupt("the list of shard key changes is malformed".to_owned())
}

impl SeenRekeys {
    pub(crate) fn load(state: &dyn StorageSnapshot) -> Result<SeenRekeys, StorageError> {
        SeenRekeys::decode(state.get(Keyspace::Meta, KEY)?.as_deref())
    }

    pub(crate) fn decode(value: Option<&[u8]>) -> Result<SeenRekeys, StorageError> {
        value.map_or(Ok(SeenRekeys::default()), |it| postcard::from_bytes(it).map_err(corrupt))
    }

    pub(crate) fn op(&self) -> Result<Op, StorageError> {
        let value = Some(postcard::to_vec(self).map_err(corrupt)?.into());
        Ok(Op { keyspace: Keyspace::Meta, key: Bytes::from_static(KEY), value })
    }

    pub(crate) fn with(mut self, rekey: &Rekey) -> SeenRekeys {
        for table in &rekey.tables {
            // Concurrent rekeys can commit in any order.
            let newest = self.of_table(*table).map_or(rekey.ticket, |it| it.max(rekey.ticket));
            let tables = Arc::make_mut(&mut self.tables);
            tables.insert(*table, newest);
            if tables.len() > TABLES_MAX
                && let Some((&oldest, _)) = tables.iter().min_by_key(|it| it.1)
            {
                self.of_others = self.of_others.max(tables.remove(&oldest));
            }
        }
        self
    }

    fn of_table(&self, table: Oid) -> Option<Ticket> {
        self.tables.get(&table).copied().or(self.of_others)
    }

    pub(crate) fn newest(&self) -> Option<Ticket> {
        self.tables.values().copied().max()
    }

    pub(crate) fn check(&self, check: RekeyCheck, table: Oid) -> Result<(), ShardError> {
        match if check.covers_all_tables { self.newest() } else { self.of_table(table) } {
            Some(ticket) if ticket >= check.horizon => Err(ShardError::Rekeyed { ticket }),
            _ => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stored_list_has_a_limit_and_forgets_no_rekey() {
        let rekey = |n: u32| Rekey { ticket: Ticket(n.into()), tables: vec![Oid(n)] };
        let seen = (1..=100).fold(SeenRekeys::default(), |seen, n| seen.with(&rekey(n)));
        let late = Rekey { ticket: Ticket(1), tables: vec![Oid(60), Oid(100)] };
        let op = seen.with(&late).op().expect("encoded");
        let seen = SeenRekeys::decode(op.value.as_deref()).expect("decoded");
        assert_eq!((seen.tables.len(), seen.newest()), (TABLES_MAX, Some(Ticket(100))));
        let passes = |table, horizon| {
            let check = RekeyCheck { horizon: Ticket(horizon), covers_all_tables: false };
            seen.check(check, Oid(table)).is_ok()
        };
        assert!((1..=100).all(|n| !passes(n, n.into())));
        assert!(passes(90, 91) && passes(1, 69) && !passes(1, 68));
    }
}
