//! Passes a node on to a new entry with the same vector, as after an update of another column.
//!
//! The new entry becomes a twin without a search. Once no reader sees the old entry, the twin moves
//! into the node's slot, so the graph neither changes nor grows.

use std::sync::atomic::Ordering::Acquire;

use super::Graph;
use crate::store::slots::{Kind, NONE, Slots};

/// A promotion waits for all running searches, so at least this many are done together.
const PROMOTIONS_MIN: usize = 128;

/// It then blocks searches, for about a millisecond with this many.
const PROMOTIONS_MAX: usize = 2_048;

impl Graph {
    /// Makes a placed entry a twin of the entry of `previous`. Returns false if the vectors differ.
    pub(super) fn share_node(&self, slots: &Slots, id: u32, previous: u64) -> bool {
        let Some(old) = self.store.newest(previous) else { return false };
        let node = if slots.kind(old) == Kind::Twin { slots.parent(old) } else { old };
        let is_shared = self.link_twin(slots, id, &[(0.0, node)]);
        if is_shared {
            self.successions.lock().push_back((slots.from(id), node));
        }
        is_shared
    }

    /// Implements [`crate::VectorIndex::reclaim`].
    pub(super) fn promote_recent(&self, oldest: u64) {
        let Some(_maintenance) = self.maintenance.try_lock() else { return };
        let mut successions = self.successions.lock();
        let n_due = successions.iter().take_while(|it| it.0 <= oldest).count();
        if n_due >= PROMOTIONS_MIN {
            let nodes = Vec::from_iter(successions.drain(..n_due).map(|it| it.1));
            drop(successions);
            self.promote(&nodes, oldest);
        }
    }

    /// Promotes the twins of all ended nodes. The caller holds the maintenance lock.
    pub(super) fn promote_all(&self, oldest: u64) {
        let slots = self.store.slots.read();
        let nodes = (0..self.store.n_slots()).filter(|&id| has_successor(&slots, id, oldest));
        let nodes = Vec::from_iter(nodes);
        drop(slots);
        self.successions.lock().retain(|it| it.0 > oldest);
        self.promote(&nodes, oldest);
    }

    fn promote(&self, nodes: &[u32], oldest: u64) {
        for nodes in nodes.chunks(PROMOTIONS_MAX) {
            let (mut slots, mut freed) = (self.store.slots.write(), Vec::new());
            // A cursor remembers the slots that it has visited. The next collection tries again.
            if self.n_cursors.load(Acquire) > 0 {
                return;
            }
            for &node in nodes {
                let twin = slots.twin(node);
                if has_successor(&slots, node, oldest) && self.store.replace(&slots, node, twin) {
                    slots.set_kind(node, Kind::Linked, slots.twin(twin));
                    slots.set_kind(twin, Kind::Empty, NONE);
                    freed.push(twin);
                }
            }
            slots.forget_vectors(&freed);
            self.store.release(&freed);
        }
    }
}

fn has_successor(slots: &Slots, id: u32, oldest: u64) -> bool {
    slots.kind(id) == Kind::Linked && slots.to(id) <= oldest && slots.twin(id) != NONE
}
