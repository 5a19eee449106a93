//! The final state of each written key, as the commit logs it.

use std::ops::ControlFlow;

use cortex_shard_api::StorageId;

use super::{NEWEST, Part, Visibility, WriteSet, merge::Merge, run::Run};
use crate::{
    large_values::is_value_key,
    storage::{KeyRange, Keyspace, StorageError},
};

/// The blocks that `changed_keys` reads at most.
const KEY_BLOCKS_MAX: usize = 2_048;

pub(crate) struct FinalWrite<'a> {
    pub keyspace: Keyspace,
    pub key: &'a [u8],
    pub value: Option<&'a [u8]>,
    /// The stored size of what is committed under the key.
    pub base: Option<u64>,
}

/// A walk over a set in the order of keyspaces and keys, which can pause.
pub(crate) struct FinalWrites {
    part: usize,
    walk: Option<Walk>,
    pub revision: u64,
}

enum Walk {
    Buffer { sorted: Vec<u32>, next: usize },
    Runs(Merge),
}

impl WriteSet {
    pub(crate) fn final_writes(&mut self) -> Result<FinalWrites, StorageError> {
        self.spill(|part| part.spilled.is_some())?;
        Ok(FinalWrites { part: 0, walk: None, revision: self.revision })
    }

    /// Visits the changed keys, as far as that is quick. Returns the storages that this leaves out.
    pub(crate) fn changed_keys(&self, mut visit: impl FnMut(&[u8])) -> Vec<StorageId> {
        // A large value changes only together with its row.
        let parts =
            || self.parts.iter().filter(|part| !is_value_key(part.keyspace, part.any_key()));
        for part in parts().filter(|part| part.spilled.is_none()) {
            let _ = walk_buffer(part, &part.buffer.sorted(), &mut 0, &mut |write| {
                visit(write.key);
                ControlFlow::Continue(())
            });
        }
        let (mut unread, mut n_blocks) = (Vec::new(), 0);
        for part in parts().filter(|part| part.spilled.is_some()) {
            n_blocks += part.runs().iter().map(Run::n_blocks).sum::<usize>();
            let is_short = n_blocks <= KEY_BLOCKS_MAX && part.buffer.is_empty();
            if !is_short || visit_keys(part.runs(), &mut visit).is_err() {
                unread.push(StorageId(part.id as u32));
            }
        }
        unread
    }
}

impl FinalWrites {
    /// Visits the next writes until the visitor breaks. Returns false at the end of the set.
    pub(crate) fn resume(
        &mut self,
        set: &WriteSet,
        mut visit: impl FnMut(FinalWrite<'_>) -> ControlFlow<()>,
    ) -> Result<bool, StorageError> {
        if set.revision != self.revision {
            return Err(StorageError::Io("a transaction has written during its commit".into()));
        }
        while let Some(part) = set.parts.get(self.part) {
            let walk = match self.walk.take() {
                Some(walk) => walk,
                None if part.spilled.is_none() => {
                    Walk::Buffer { sorted: part.buffer.sorted(), next: 0 }
                }
                None => {
                    Walk::Runs(Merge::new(part.runs(), (&KeyRange::prefix(&[]), false), NEWEST)?)
                }
            };
            let flow = match self.walk.insert(walk) {
                Walk::Buffer { sorted, next } => walk_buffer(part, sorted, next, &mut visit),
                Walk::Runs(merge) => walk_runs(part, merge, &mut visit)?,
            };
            if flow.is_break() {
                return Ok(true);
            }
            (self.part, self.walk) = (self.part + 1, None);
        }
        Ok(false)
    }
}

fn visit_keys(runs: &[Run], visit: &mut impl FnMut(&[u8])) -> Result<(), StorageError> {
    let no_values: Visibility = NEWEST.before(Some(0));
    let mut merge = Merge::new(runs, (&KeyRange::prefix(&[]), false), no_values)?;
    while let Some(merged) = &merge.current {
        visit(&merged.key);
        merge.advance()?;
    }
    Ok(())
}

/// Returns `None` for a key that was inserted and deleted again.
fn final_write<'a>(
    part: &Part,
    key: &'a [u8],
    value: Option<&'a [u8]>,
    base: u32,
) -> Option<FinalWrite<'a>> {
    let (keyspace, base) = (part.keyspace, (base > 0).then_some(base.into()));
    (value.is_some() || base.is_some()).then_some(FinalWrite { keyspace, key, value, base })
}

fn walk_buffer(
    part: &Part,
    sorted: &[u32],
    next: &mut usize,
    visit: &mut impl FnMut(FinalWrite<'_>) -> ControlFlow<()>,
) -> ControlFlow<()> {
    let buffer = &part.buffer;
    for writes in sorted[*next..].chunk_by(|left, right| buffer.key(*left) == buffer.key(*right)) {
        buffer.preload(sorted, *next);
        *next += writes.len();
        let (newest, base) = (writes[0], buffer.origin(writes[writes.len() - 1]).base);
        let write = final_write(part, buffer.key(newest), buffer.value(newest).in_memory(), base);
        write.into_iter().try_for_each(&mut *visit)?;
    }
    ControlFlow::Continue(())
}

fn walk_runs(
    part: &Part,
    merge: &mut Merge,
    visit: &mut impl FnMut(FinalWrite<'_>) -> ControlFlow<()>,
) -> Result<ControlFlow<()>, StorageError> {
    let mut flow = ControlFlow::Continue(());
    while let Some(merged) = merge.current.as_ref().filter(|_| flow.is_continue()) {
        let write = final_write(part, &merged.key, merged.visible().flatten(), merged.base);
        flow = write.into_iter().try_for_each(&mut *visit);
        merge.advance()?;
    }
    Ok(flow)
}
