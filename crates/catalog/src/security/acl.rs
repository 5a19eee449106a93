//! Access control lists: sets of privileges with their grantees and grantors.

use std::ops::{BitAnd, BitOr, Sub};

use cortex_shard_api::Oid;
use serde::{Deserialize, Serialize};

use crate::edit::EVERYBODY;

/// A set of privileges. The bits are part of the stored format.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Privileges(u16);

/// Names and `aclitem` letters, by bit.
const NAMES: [(&str, char); 12] = [
    ("INSERT", 'a'),
    ("SELECT", 'r'),
    ("UPDATE", 'w'),
    ("DELETE", 'd'),
    ("TRUNCATE", 'D'),
    ("REFERENCES", 'x'),
    ("TRIGGER", 't'),
    ("EXECUTE", 'X'),
    ("USAGE", 'U'),
    ("CREATE", 'C'),
    ("TEMPORARY", 'T'),
    ("CONNECT", 'c'),
];

impl Privileges {
    pub const NONE: Privileges = Privileges(0);
    pub const INSERT: Privileges = Privileges(1);
    pub const SELECT: Privileges = Privileges(1 << 1);
    pub const UPDATE: Privileges = Privileges(1 << 2);
    pub const DELETE: Privileges = Privileges(1 << 3);
    pub const TRUNCATE: Privileges = Privileges(1 << 4);
    pub const REFERENCES: Privileges = Privileges(1 << 5);
    pub const TRIGGER: Privileges = Privileges(1 << 6);
    pub const EXECUTE: Privileges = Privileges(1 << 7);
    pub const USAGE: Privileges = Privileges(1 << 8);
    pub const CREATE: Privileges = Privileges(1 << 9);
    pub const TEMPORARY: Privileges = Privileges(1 << 10);
    pub const CONNECT: Privileges = Privileges(1 << 11);

    /// All privileges of a table or view.
    pub const OF_TABLE: Privileges = Privileges(0b111_1111);
    /// The privileges that can be granted on a column.
    pub const OF_COLUMN: Privileges = Privileges(0b10_0111);

    /// Returns the privilege with this name, in any case.
    pub fn named(name: &str) -> Option<Privileges> {
        let name = if name.eq_ignore_ascii_case("temp") { "TEMPORARY" } else { name };
        NAMES.iter().position(|it| it.0.eq_ignore_ascii_case(name)).map(|bit| Privileges(1 << bit))
    }

    pub fn is_empty(self) -> bool {
        self == Privileges::NONE
    }

    pub fn contains(self, other: Privileges) -> bool {
        self & other == other
    }

    pub fn intersects(self, other: Privileges) -> bool {
        !(self & other).is_empty()
    }

    /// Returns each privilege with its name and letter, in PostgreSQL's order.
    pub fn each(self) -> impl Iterator<Item = (Privileges, &'static str, char)> {
        let all = NAMES.iter().enumerate().map(|(bit, it)| (Privileges(1 << bit), it.0, it.1));
        all.filter(move |it| self.contains(it.0))
    }
}

impl BitOr for Privileges {
    type Output = Privileges;

    fn bitor(self, other: Privileges) -> Privileges {
        Privileges(self.0 | other.0)
    }
}

impl BitAnd for Privileges {
    type Output = Privileges;

    fn bitand(self, other: Privileges) -> Privileges {
        Privileges(self.0 & other.0)
    }
}

impl Sub for Privileges {
    type Output = Privileges;

    fn sub(self, other: Privileges) -> Privileges {
        Privileges(self.0 & !other.0)
    }
}

/// The privileges that one role has granted to another.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AclItem {
    /// A role, or `edit::EVERYBODY` for PUBLIC.
    pub grantee: Oid,
    pub grantor: Oid,
    pub privileges: Privileges,
    /// The subset of `privileges` with the grant option.
    pub grantable: Privileges,
}

/// An access control list, in the order of the first grants.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Acl(pub Vec<AclItem>);

impl Acl {
    /// Adds the privileges of an item.
    pub fn grant(&mut self, item: AclItem) {
        match self.item_mut(item.grantee, item.grantor) {
            Some(known) => {
                known.privileges = known.privileges | item.privileges;
                known.grantable = known.grantable | item.grantable;
            }
            None if item.privileges.is_empty() => {}
            None => self.0.push(item),
        }
    }

    /// Removes the privileges and the grant options of an item. Returns the lost grant options.
    pub fn revoke(&mut self, item: AclItem) -> Privileges {
        let Some(known) = self.item_mut(item.grantee, item.grantor) else {
            return Privileges::NONE;
        };
        let lost = known.grantable & (item.privileges | item.grantable);
        known.privileges = known.privileges - item.privileges;
        known.grantable = known.grantable - lost;
        self.0.retain(|it| !it.privileges.is_empty());
        lost
    }

    fn item_mut(&mut self, grantee: Oid, grantor: Oid) -> Option<&mut AclItem> {
        self.0.iter_mut().find(|it| (it.grantee, it.grantor) == (grantee, grantor))
    }

    /// Returns the privileges and the grant options of PUBLIC and of the selected roles.
    pub fn held(&self, is_holder: impl Fn(Oid) -> bool) -> (Privileges, Privileges) {
        let items = self.0.iter().filter(|it| it.grantee == EVERYBODY || is_holder(it.grantee));
        items.fold(Default::default(), |all, it| (all.0 | it.privileges, all.1 | it.grantable))
    }

    /// Moves the privileges and the grants of the previous owner to the new owner.
    pub fn change_owner(&mut self, from: Oid, to: Oid) {
        let moved = |role: Oid| if role == from { to } else { role };
        for item in std::mem::take(&mut self.0) {
            self.grant(AclItem {
                grantee: moved(item.grantee),
                grantor: moved(item.grantor),
                ..item
            });
        }
    }

    /// Returns all grantees and grantors except PUBLIC.
    pub fn roles(&self) -> impl Iterator<Item = Oid> + '_ {
        self.0.iter().flat_map(|it| [it.grantee, it.grantor]).filter(|role| *role != EVERYBODY)
    }
}
