//! The order in which a transaction's tenants commit, so that each prefix satisfies the constraints.
//!
//! Any two tenants can share a shard, and a shard commits once. So an order exists under every
//! shard map only if one tenant comes before all others, or after all others.

use cortex_errors::PgError;
use cortex_shard_api::{ShardId, cross_shard::Tenant};

/// A tenant with its shard.
#[derive(Clone, Debug)]
pub(crate) struct Place {
    pub shard: ShardId,
    pub tenant: Tenant,
}

#[derive(Debug)]
struct Requirement {
    mark: u32,
    first: Place,
    then: Place,
    reason: String,
}

/// The requirements that decide the order: the oldest, and the oldest that differs from it at
/// each end.
#[derive(Debug, Default)]
pub(crate) struct CommitOrder(Vec<Requirement>);

/// The shard that commits apart from the others.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Hub {
    First(ShardId),
    Last(ShardId),
}

impl Hub {
    /// True if a shard belongs to the second of the two stages.
    pub fn is_late(self, shard: ShardId) -> bool {
        match self {
            Hub::First(hub) => shard != hub,
            Hub::Last(hub) => shard == hub,
        }
    }
}

impl CommitOrder {
    /// Requires one tenant to commit before another, because of the write with this mark.
    pub fn add(&mut self, mark: u32, first: Place, then: Place, reason: impl FnOnce() -> String) {
        let is_news = self.0.first().is_none_or(|oldest| {
            first.tenant != oldest.first.tenant && self.other_first().is_none()
                || then.tenant != oldest.then.tenant && self.other_then().is_none()
        });
        if is_news && first.tenant != then.tenant {
            self.0.push(Requirement { mark, first, then, reason: reason() });
        }
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Forgets the requirements of the writes with this mark or a later one.
    pub fn undo(&mut self, mark: u32) {
        self.0.retain(|it| it.mark < mark);
    }

    fn other_first(&self) -> Option<&Requirement> {
        self.0.iter().find(|it| it.first.tenant != self.0[0].first.tenant)
    }

    fn other_then(&self) -> Option<&Requirement> {
        self.0.iter().find(|it| it.then.tenant != self.0[0].then.tenant)
    }

    /// Returns `None` if any order will do. Fails with 0A000 if some shard map has no order.
    pub fn hub(&self) -> Result<Option<Hub>, PgError> {
        let Some(oldest) = self.0.first() else { return Ok(None) };
        match (self.other_first(), self.other_then()) {
            (None, _) => Ok(Some(Hub::First(oldest.first.shard))),
            (_, None) => Ok(Some(Hub::Last(oldest.then.shard))),
            (Some(_), Some(_)) => {
                let mut reasons = Vec::from_iter(self.0.iter().map(|it| it.reason.as_str()));
                reasons.sort_unstable();
                reasons.dedup();
                Err(PgError::unsupported(
                    "could not commit: no order of the shards' commits is safe against a failure",
                    "Commit the changes of one shard key at a time, or SET \
                     cortex.multi_shard_writes = 'unordered'.",
                )
                .with_detail(format!(
                    "Rows with different shard keys depend on each other through {}. \
                     Nothing was committed.",
                    reasons.join(" and ")
                )))
            }
        }
    }
}
