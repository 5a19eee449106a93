//! Executes statements: the SQL side of a session.
//!
//! Start with `session::run`, which describes the life cycle of a statement. `cortex_wire`
//! implements the protocol, `cortex_planner` resolves names and types, and the shards execute their
//! own part of a statement.
//!
//! # Subsystems
//!
//! - **Plan caches**: plans by SQL string; plans of statements that differ only in their literals,
//!   and the check that such a plan can be shared.
//!   - `crates/session/src/plans/{statement_cache,query_cache,equivalence}.rs`
//!   - `crates/sql-parser/src/constants.rs`
//! - **Row executor**: row plans run in the gateway, or entirely in a shard (docs/adr/0019).
//!   - `crates/session/src/row_executor/`
//!   - `planner/queries/src/rows/`
//!   - `crates/row-executor/src/`
//!   - `shard-node/src/shard/program.rs`
//! - **Writes and retries**: the read that precedes a write, and the restart after a conflict or a
//!   schema change.
//!   - `crates/session/src/{write/source.rs,retry/}`
//!   - `planner/queries/src/bind/write/`
//!   - `crates/cluster/src/catalog/hold.rs`
//! - **Temporary tables**: a session's own objects on top of the catalog, and the gateway's local
//!   shard that stores their rows.
//!   - `crates/session/src/catalog/{temporary,temporary_uses}.rs`
//!   - `crates/server/src/process/temporary.rs`
//! - **Index conversion**: the key order of hash tables; REINDEX while the table is written.
//!   - `crates/session/src/ddl/convert_indexes.rs`
//!   - `planner/ddl/src/hidden_indexes.rs`
//!   - `shard-node/src/write/fill.rs`
//! - **Online changes of placement**: a copy that follows the log, and a short cutover
//!   (docs/adr/0047).
//!   - `crates/session/src/ddl/online_placement/`
//!   - `crates/cluster/src/catalog/placement_changes.rs`
//!   - `planner/ddl/src/place.rs`
//! - **Commands**: the number, the snapshot and the retry of a statement that contains other
//!   statements (docs/adr/0029).
//!   - `crates/session/src/command/`
//! - **Delegation**: statements that run in the process of their shard (docs/adr/0050).
//!   - `crates/session/src/delegation/`
//!   - `crates/session/src/transaction/delegated.rs`
//!   - `crates/server/src/process/delegates.rs`
//! - **Row locks**: FOR UPDATE: rows are read, then locked; a subquery that locks runs before its
//!   statement.
//!   - `crates/session/src/read/locking.rs`
//!   - `planner/queries/src/query/locked.rs`
//! - **Deferred constraints**: foreign keys that are checked before COMMIT, derived from the write
//!   set.
//!   - `crates/session/src/transaction/constraints.rs`
//!   - `shard-node/src/write/deferred.rs`
//! - **Constraints across shards**: global indexes, foreign keys between tenants, and the order of
//!   the commits (docs/adr/0046).
//!   - `crates/shard-api/src/cross_shard.rs`
//!   - `crates/session/src/cross_shard/`
//!   - `shard-node/src/write/{cross_shard,probe,removal_marks}.rs`
//! - **Snapshot transactions**: REPEATABLE READ: the same state of each shard and of the catalog
//!   for all statements, and write conflicts.
//!   - `crates/session/src/transaction/snapshots.rs`
//!   - `crates/cluster/src/snapshot_reads.rs`
//!   - `shard-node/src/write/isolation.rs`
//! - **SERIALIZABLE**: one shard per writer; reads are validated at the commit (docs/adr/0025).
//!   - `crates/session/src/transaction/serializable.rs`
//!   - `shard-node/src/txn/{read_set,history}.rs`
//! - **Notifications**: LISTEN and NOTIFY: a queue in each shard's state, which gateways read.
//!   - `crates/session/src/notifications/`
//!   - `shard-node/src/notifications.rs`
//! - **Functions and triggers**: the PL/pgSQL compiler, inlining, the interpreter, and the firing
//!   of triggers (docs/adr/0026).
//!   - `crates/sql-parser/src/plpgsql/`
//!   - `planner/queries/src/bind/routines/`
//!   - `crates/session/src/routines/`
//! - **Statements of several writes**: writes in WITH, and MERGE.
//!   - `planner/queries/src/query/parts.rs`
//!   - `crates/session/src/write/{parts,merge}.rs`
//! - **Reads from followers**: the choice of a replica for each session, and the lag check.
//!   - `crates/session/src/read/readers.rs`
//!   - `crates/cluster/src/followers.rs`
//! - **Logical replication out**: replication connections, slot functions and pgoutput.
//!   - `crates/session/src/replication/`
//!   - `gateway/wire/src/connection/replication.rs`
//! - **Subscriptions**: the changes of a publisher, applied exactly once (docs/adr/0056).
//!   - `crates/session/src/subscriptions/`
//!   - `crates/cluster/src/subscriptions.rs`
//!   - `crates/pg-client/src/`
//! - **Offline sync**: devices that edit a subset of the rows offline (docs/adr/0064).
//!   - `crates/session/src/sync/`
//!   - `crates/sync/src/`
//!   - `gateway/http/src/sync.rs`
//! - **Large objects**: rows of two tables, which their functions read and write (docs/adr/0059).
//!   - `crates/session/src/large_objects/`
//!   - `gateway/wire/src/connection/function_call.rs`
//! - **Administration**: functions that change the cluster, each called as its own statement.
//!   - `crates/session/src/administration/`
//!   - `crates/system-catalog/src/administration/`

pub mod session;

pub mod settings;

pub(crate) mod transaction;

pub(crate) mod command;

mod row_executor;

pub(crate) mod write;

mod cross_shard;

mod delegation;

pub(crate) mod copy;

mod ddl;

mod administration;

mod subscriptions;

mod sync;

mod utility;

mod large_objects;

pub mod catalog;

pub mod reload;

pub(crate) mod notifications;

pub(crate) mod plans;

pub(crate) mod read;

mod replication;

pub(crate) mod retry;

pub(crate) mod routines;

pub use cortex_system_catalog::monitoring::activity;

pub use self::{
    plans::counters,
    read::{copies, fast},
    session::gateway,
};

mod deprecated;

#[doc(hidden)]
pub use delegation::host::DelegateHost;
