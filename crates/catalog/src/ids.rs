//! Allocates OIDs and storage IDs.
//!
//! All catalog versions in a gateway share one source, so an ID taken by a rolled back statement is
//! not reused. The source allocates from a range that was durably reserved for this gateway. After
//! a crash, allocation resumes after that range.

use cortex_errors::{PlanError, PlanErrorKind};
use cortex_shard_api::{Oid, StorageId};
use parking_lot::{Mutex, MutexGuard};

/// Counters up to a reserved limit.
#[derive(Debug)]
pub struct IdSource(Mutex<Range>);

#[derive(Clone, Copy, Debug)]
struct Range {
    next: u32,
    limit: u32,
}

impl Default for IdSource {
    fn default() -> Self {
        IdSource::new(Oid::FIRST_USER.0, u32::MAX)
    }
}

impl IdSource {
    /// Creates a source that allocates `next..limit`.
    pub fn new(next: u32, limit: u32) -> IdSource {
        IdSource(Mutex::new(Range { next, limit }))
    }

    fn range(&self) -> MutexGuard<'_, Range> {
        self.0.lock()
    }

    /// Returns the number of IDs left in the reservation.
    pub fn left(&self) -> u32 {
        let range = self.range();
        range.limit.saturating_sub(range.next)
    }

    /// Adds the durably reserved range `first..limit`. The rest of the previous range is kept if
    /// the two are adjacent, and discarded if another gateway reserved in between.
    pub fn extend(&self, first: u32, limit: u32) {
        let mut range = self.range();
        let next = if range.limit == first { range.next } else { first };
        *range = Range { next, limit };
    }

    /// Allocates an OID. Storage IDs use the same counter, so no number is both.
    pub fn oid(&self) -> Result<Oid, PlanError> {
        self.take().map(Oid)
    }

    /// Allocates an even OID for a new type. The following OID belongs to its array type.
    pub fn type_oid(&self) -> Result<Oid, PlanError> {
        loop {
            let oid = self.take()?;
            // Another taker may have come in between.
            if oid % 2 == 0 && self.take()? == oid + 1 {
                return Ok(Oid(oid));
            }
        }
    }

    /// A fresh storage id.
    pub fn storage(&self) -> Result<StorageId, PlanError> {
        self.take().map(StorageId)
    }

    fn take(&self) -> Result<u32, PlanError> {
        let mut range = self.range();
        if range.next >= range.limit.min(Oid::RANGE_TYPES.start) {
            let error = PlanError::new(PlanErrorKind::Internal, "object identifiers are exhausted");
            return Err(error.with_hint("Split the statement: it creates too many objects."));
        }
        range.next += 1;
        Ok(range.next - 1)
    }
}
