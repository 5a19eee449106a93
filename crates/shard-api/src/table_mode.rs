//! The eight table lock modes of PostgreSQL and their conflicts.

use serde::{Deserialize, Serialize};

/// A mode of LOCK TABLE, in PostgreSQL's order.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum TableMode {
    AccessShare,
    RowShare,
    /// Held by every transaction that writes rows.
    RowExclusive,
    ShareUpdateExclusive,
    Share,
    ShareRowExclusive,
    Exclusive,
    AccessExclusive,
}

impl TableMode {
    /// The modes in their order.
    pub const ALL: [TableMode; 8] = [
        TableMode::AccessShare,
        TableMode::RowShare,
        TableMode::RowExclusive,
        TableMode::ShareUpdateExclusive,
        TableMode::Share,
        TableMode::ShareRowExclusive,
        TableMode::Exclusive,
        TableMode::AccessExclusive,
    ];

    /// Returns the mode's name in LOCK TABLE.
    pub const fn words(self) -> &'static str {
        match self {
            TableMode::AccessShare => "ACCESS SHARE",
            TableMode::RowShare => "ROW SHARE",
            TableMode::RowExclusive => "ROW EXCLUSIVE",
            TableMode::ShareUpdateExclusive => "SHARE UPDATE EXCLUSIVE",
            TableMode::Share => "SHARE",
            TableMode::ShareRowExclusive => "SHARE ROW EXCLUSIVE",
            TableMode::Exclusive => "EXCLUSIVE",
            TableMode::AccessExclusive => "ACCESS EXCLUSIVE",
        }
    }

    /// Returns the mode's name in `pg_locks`.
    pub const fn lock_name(self) -> &'static str {
        match self {
            TableMode::AccessShare => "AccessShareLock",
            TableMode::RowShare => "RowShareLock",
            TableMode::RowExclusive => "RowExclusiveLock",
            TableMode::ShareUpdateExclusive => "ShareUpdateExclusiveLock",
            TableMode::Share => "ShareLock",
            TableMode::ShareRowExclusive => "ShareRowExclusiveLock",
            TableMode::Exclusive => "ExclusiveLock",
            TableMode::AccessExclusive => "AccessExclusiveLock",
        }
    }

    /// Returns true if the modes conflict, as in PostgreSQL's table "Conflicting Lock Modes".
    pub fn conflicts_with(self, other: TableMode) -> bool {
        use TableMode::{
            AccessExclusive, AccessShare, Exclusive, RowExclusive, RowShare, Share,
            ShareUpdateExclusive,
        };
        match self {
            AccessShare => other == AccessExclusive,
            RowShare => other >= Exclusive,
            RowExclusive => other >= Share,
            ShareUpdateExclusive => other >= ShareUpdateExclusive,
            Share => other >= RowExclusive && other != Share,
            TableMode::ShareRowExclusive => other >= RowExclusive,
            Exclusive => other >= RowShare,
            AccessExclusive => true,
        }
    }

    /// Returns true if the holder relies on the lock itself, so that a shard move must wait for its
    /// release. The other modes only block EXCLUSIVE and schema changes, which have their own lock.
    pub fn outlives_moves(self) -> bool {
        self >= TableMode::ShareUpdateExclusive
    }

    /// Returns the weakest mode that blocks everything that either mode blocks. A transaction that
    /// took both modes holds this one.
    pub fn with(self, other: TableMode) -> TableMode {
        let (weaker, stronger) = (self.min(other), self.max(other));
        let is_writer = matches!(weaker, TableMode::RowExclusive | TableMode::ShareUpdateExclusive);
        // Each mode keeps out what the ones before it do; SHARE alone does not: it lets others
        // share.
        if stronger == TableMode::Share && is_writer {
            return TableMode::ShareRowExclusive;
        }
        stronger
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn modes_conflict_as_postgres_s_table_says() {
        let expected = [
            [0, 0, 0, 0, 0, 0, 0, 1],
            [0, 0, 0, 0, 0, 0, 1, 1],
            [0, 0, 0, 0, 1, 1, 1, 1],
            [0, 0, 0, 1, 1, 1, 1, 1],
            [0, 0, 1, 1, 0, 1, 1, 1],
            [0, 0, 1, 1, 1, 1, 1, 1],
            [0, 1, 1, 1, 1, 1, 1, 1],
            [1, 1, 1, 1, 1, 1, 1, 1],
        ];
        for (a, row) in TableMode::ALL.iter().zip(expected) {
            for (b, expected) in TableMode::ALL.iter().zip(row) {
                assert_eq!(a.conflicts_with(*b), expected == 1, "{a:?} {b:?}");
            }
        }
    }

    #[test]
    fn combined_modes_have_the_conflicts_of_both() {
        for a in TableMode::ALL {
            for b in TableMode::ALL {
                for other in TableMode::ALL {
                    let either = a.conflicts_with(other) || b.conflicts_with(other);
                    assert_eq!(a.with(b).conflicts_with(other), either, "{a:?} {b:?} {other:?}");
                }
            }
        }
    }
}
