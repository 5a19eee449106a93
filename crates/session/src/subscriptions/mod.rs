//! Subscriptions: applies the changes of a publisher exactly once (docs/adr/0056).
//!
//! `statements` stores the definitions, and `supervisor` runs one `worker` for each. A worker first
//! runs `initial_copy`. It then collects changes in a `batch`, reduces them to their `net_effect`
//! on the rows that `lookup` finds, and commits through the `ledger`.

mod batch;
mod dependents;
mod devices;
mod initial_copy;
mod ledger;
mod lookup;
mod net_effect;
mod options;
mod publisher;
mod statements;
mod supervisor;
mod target;
mod worker;

pub(crate) use self::{
    dependents::{refuse_database, refuse_owners},
    statements::{run, without_password},
    supervisor::supervise,
};
