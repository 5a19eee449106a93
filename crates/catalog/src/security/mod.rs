//! Roles, privileges and row-level security policies, as in PostgreSQL 15.
//!
//! This module stores them and answers what a role may do. The planner and the gateway enforce the
//! answers (docs/adr/0023).

mod acl;
mod authority;
mod objects;
mod policy;
mod roles;

pub use self::{
    acl::{Acl, AclItem, Privileges},
    authority::{Authority, denied},
    objects::{DatabaseAccess, DefaultPrivileges, Grants, Securable, SecurableKind},
    policy::{Policy, PolicyCommand, PolicyCondition, RowSecurity},
    roles::{Membership, RoleAttributes, predefined},
};

/// The protocol version from which all processes store and enforce privileges.
pub const SINCE: u32 = 13;
