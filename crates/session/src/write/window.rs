//! Limits the unanswered requests of a load to one shard.

use std::{
    collections::VecDeque,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
};

use super::outgoing::BYTES_PER_REQUEST;

/// So many requests of narrow rows keep a shard busy for about 100 ms, and take 15 MB in its queue.
const REQUESTS_MAX: usize = 16;

#[derive(Default)]
pub(super) struct Window {
    /// The bytes of each request, oldest first.
    sizes: VecDeque<usize>,
    /// `RequestContext::is_queued` of the newest request.
    is_queued: Option<Arc<AtomicBool>>,
}

impl Window {
    /// True if a request of this size may be sent before the next answer.
    pub fn admits(&self, bytes: usize) -> bool {
        self.sizes.is_empty()
            || self.is_queued.as_ref().is_some_and(|it| it.load(Ordering::Relaxed))
                && self.sizes.len() < REQUESTS_MAX
                && self.sizes.iter().sum::<usize>() + bytes <= BYTES_PER_REQUEST
    }

    pub fn note_request(&mut self, bytes: usize, is_queued: Option<Arc<AtomicBool>>) {
        self.sizes.push_back(bytes);
        self.is_queued = is_queued;
    }

    pub fn note_answer(&mut self) {
        self.sizes.pop_front();
    }
}
