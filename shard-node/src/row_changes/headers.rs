//! A leader's count of row changes, and the definitions that it has logged.
//!
//! A definition in use is logged again after `RENEWAL_ENTRIES`. So its stored index bounds its last
//! use, and it can be deleted once all log holds have passed that bound.

use std::{collections::HashMap, sync::Arc};

use cortex_shard_api::{LogIndex, changes::RelationId, replica::Place};

use super::{
    Header,
    definitions::{self, Definition},
    n_logged_bytes,
};
use crate::{
    core::Core,
    storage::{KeyRange, Keyspace, Op, StorageError, StorageSnapshot},
};

const RENEWAL_ENTRIES: u64 = if cfg!(test) { 16 } else { 1 << 20 };

/// The state of one tenure. It includes the entries that are not published yet.
pub(crate) struct Headers {
    n_bytes: u64,
    /// The entry with which each definition was logged.
    logged: HashMap<RelationId, LogIndex>,
    /// The log position of the last search for unused definitions.
    swept: LogIndex,
}

impl Headers {
    pub(crate) fn load(state: &dyn StorageSnapshot) -> Result<Headers, StorageError> {
        Ok(Headers { n_bytes: n_logged_bytes(state)?, logged: HashMap::new(), swept: LogIndex(0) })
    }

    /// Returns the header of a transaction and its changes of the definitions, in key order.
    pub(crate) fn ops(
        &mut self,
        core: &Core,
        held: Place,
        n_bytes: u64,
        definitions: &[Arc<Definition>],
    ) -> Result<Vec<Op>, StorageError> {
        let now = core.published.load().applied;
        let relations = definitions.iter().map(|it| it.id).collect();
        let header = Header { start: self.n_bytes, end: self.n_bytes + n_bytes, held, relations };
        let mut ops = vec![header.op()];
        if now.0 > self.swept.0 + RENEWAL_ENTRIES {
            self.logged.retain(|_, index| is_fresh(*index, now));
            ops.extend(self.unused(core, &header.relations)?);
            self.swept = now;
        }
        let is_logged = |id| self.logged.get(&id).is_some_and(|index| is_fresh(*index, now));
        ops.extend(definitions.iter().filter(|it| !is_logged(it.id)).map(|it| it.op(now)));
        ops.sort_unstable_by(|left, right| left.key.cmp(&right.key));
        Ok(ops)
    }

    /// Records that the entry at `index` has these results of `ops`.
    pub(crate) fn logged(&mut self, n_bytes: u64, ops: &[Op], index: LogIndex) {
        self.n_bytes += n_bytes;
        let stored = ops.iter().filter(|op| op.value.is_some());
        self.logged.extend(stored.filter_map(|op| Some((definitions::id_of(&op.key)?, index))));
    }

    /// Returns the deletes of the definitions that no held entry refers to.
    fn unused(&self, core: &Core, used: &[RelationId]) -> Result<Vec<Op>, StorageError> {
        let state = core.published.load_full();
        let holds = core.holds().into_iter().filter(|it| !it.is_invalid);
        let passed = holds.map(|it| it.after.index).fold(state.applied, LogIndex::min);
        let mut deletes = Vec::new();
        let all = KeyRange::prefix(definitions::PREFIX);
        for entry in state.snapshot.range(Keyspace::Meta, all, false) {
            let (key, value) = entry?;
            let is_used = |id| used.contains(&id) || self.logged.contains_key(&id);
            // The second interval covers the entries that were not published at the last use.
            if definitions::index_of(&value).0 + 2 * RENEWAL_ENTRIES < passed.0
                && !definitions::id_of(&key).is_some_and(is_used)
            {
                deletes.push(Op { keyspace: Keyspace::Meta, key, value: None });
            }
        }
        Ok(deletes)
    }
}

fn is_fresh(logged: LogIndex, now: LogIndex) -> bool {
    now.0 < logged.0 + RENEWAL_ENTRIES
}
