//! The set of nodes that a search has visited: one mark per slot, cleared by incrementing a
//! counter, and reused across searches.

use parking_lot::Mutex;

/// Maximum tables kept for later searches. Additional concurrent searches allocate and drop their
/// own.
const POOL_MAX: usize = 64;

/// Marks of one search.
#[derive(Default)]
pub(crate) struct Visited {
    marks: Vec<u16>,
    epoch: u16,
}

impl Visited {
    fn begin(&mut self, n: usize) {
        if self.epoch >= u16::MAX - 2 {
            self.marks.fill(0);
            self.epoch = 0;
        }
        self.epoch += 2;
        if self.marks.len() < n {
            self.marks.resize(n, 0);
        }
    }

    /// Marks a node as visited. Returns true if it was not visited before.
    #[inline]
    pub(crate) fn insert(&mut self, id: u32) -> bool {
        let mark = &mut self.marks[id as usize];
        let is_new = *mark != self.epoch;
        *mark = self.epoch;
        is_new
    }

    /// Marks nodes as visited, and removes those that were. No branch waits for a mark.
    #[inline]
    pub(crate) fn keep_new(&mut self, ids: &mut Vec<u32>) {
        let mut n_new = 0;
        for at in 0..ids.len() {
            ids[n_new] = ids[at];
            n_new += usize::from(self.insert(ids[at]));
        }
        ids.truncate(n_new);
    }

    #[inline]
    pub(crate) fn contains(&self, id: u32) -> bool {
        self.marks[id as usize] == self.epoch
    }

    /// Marks a node that does not match, so that it is not tested again.
    #[inline]
    pub(crate) fn refuse(&mut self, id: u32) {
        self.marks[id as usize] = self.epoch - 1;
    }

    #[inline]
    pub(crate) fn is_refused(&self, id: u32) -> bool {
        self.marks[id as usize] == self.epoch - 1
    }
}

/// Tables not in use.
#[derive(Default)]
pub(crate) struct Pool(Mutex<Vec<Visited>>);

impl Pool {
    pub(crate) fn take(&self, n: usize) -> Visited {
        let mut visited = self.0.lock().pop().unwrap_or_default();
        visited.begin(n);
        visited
    }

    pub(crate) fn give(&self, visited: Visited) {
        let mut pool = self.0.lock();
        if pool.len() < POOL_MAX {
            pool.push(visited);
        }
    }

    pub(crate) fn memory_bytes(&self) -> usize {
        self.0.lock().iter().map(|visited| 2 * visited.marks.capacity()).sum()
    }
}
