//! Declares the administration functions, such as `cortex.move_slots` and
//! `create_distributed_table`, which change the cluster or report on changes.
//!
//! They wait for shards and other gateways, so they are not expression kernels. Each call is its
//! own statement, which the session executes. This module has the names, arguments and results that
//! pg_proc shows. `cortex_session::administration` recognizes and executes calls.

use cortex_planner::catalog::{
    edit::{CORTEX, PG_CATALOG},
    security::{Authority, predefined},
};
use cortex_shard_api::{Oid, SqlType, TypeMod, value::text::type_name};

/// The operation of an administration function. `cortex_session::administration` handles each
/// variant.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Administration {
    SplitRange,
    MergeRanges,
    CreateDistributedTable,
    CreateReferenceTable,
    UndistributeTable,
    AlterDistributedTable,
    ShardingPlan,
    ShardSchema,
    LocateTenant,
    MoveTenant,
    ShardOfTenant,
    IsolateTenant,
    CitusVersion,
    CitusRebalanceStart,
    DistributeSchema,
    UndistributeSchema,
    Undrop,
    PurgeDropped,
    MoveSlots,
    MoveRange,
    MoveSchema,
    RebalancePlan,
    RebalanceStart,
    RebalanceStop,
    RebalanceStatus,
    Retry,
    Abort,
    Verify,
    AddShard,
    DrainShard,
    RemoveShard,
    Decommission,
    AddReplica,
    RemoveReplica,
    Promote,
    Transfer,
    VerifyReplicas,
    SetReplication,
    EndStandby,
    Position,
    WaitForPosition,
    MeasureRecall,
    BackupBegin,
    BackupRead,
    ConfirmRecovery,
    ClearPartialCommit,
}

/// An administration function, which must be called as its own statement.
#[derive(Debug)]
pub struct Function {
    pub id: Administration,
    /// An OID below `Oid::FIRST_USER` that PostgreSQL does not use.
    pub oid: u32,
    pub schema: &'static str,
    pub name: &'static str,
    pub arguments: &'static [Argument],
    /// Result columns. A scalar function has one column, named after the function.
    pub columns: &'static [(&'static str, SqlType)],
    /// True for a set-returning function, which is called in FROM.
    pub returns_table: bool,
    /// True if the function changes only the catalog, within the session's transaction. Other
    /// functions cannot be rolled back and refuse to run in a transaction block.
    pub in_block: bool,
    /// True if the function changes nothing.
    pub reads_only: bool,
    pub description: &'static str,
}

#[derive(Debug)]
pub struct Argument {
    pub name: &'static str,
    pub ty: SqlType,
    pub default: DefaultValue,
}

/// The default of an argument.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DefaultValue {
    /// The argument has no default.
    Required,
    Null,
    /// Text of a constant of the argument's type.
    Value(&'static str),
}

const fn argument(name: &'static str, ty: SqlType) -> Argument {
    Argument { name, ty, default: DefaultValue::Required }
}

const fn defaulted(name: &'static str, ty: SqlType, value: &'static str) -> Argument {
    Argument { name, ty, default: DefaultValue::Value(value) }
}

const fn optional(name: &'static str, ty: SqlType) -> Argument {
    Argument { name, ty, default: DefaultValue::Null }
}

const PLAN_COLUMNS: &[(&str, SqlType)] = &[
    ("subject", SqlType::Text),
    ("from_shard", SqlType::Int4),
    ("to_shard", SqlType::Int4),
    ("bytes", SqlType::Int8),
    ("reason", SqlType::Text),
];

const STATUS_COLUMNS: &[(&str, SqlType)] = &[
    ("move", SqlType::Int8),
    ("subject", SqlType::Text),
    ("from_shard", SqlType::Int4),
    ("to_shard", SqlType::Int4),
    ("phase", SqlType::Text),
    ("rows", SqlType::Int8),
    ("bytes", SqlType::Int8),
    ("bytes_total", SqlType::Int8),
    ("lag_bytes", SqlType::Int8),
    ("remaining_seconds", SqlType::Float8),
    ("write_stall_ms", SqlType::Float8),
    ("created_at", SqlType::Timestamptz),
    ("ended_at", SqlType::Timestamptz),
    ("reason", SqlType::Text),
    ("error", SqlType::Text),
];

const VERIFY_COLUMNS: &[(&str, SqlType)] = &[
    ("table_name", SqlType::Text),
    ("source_rows", SqlType::Int8),
    ("source_checksum", SqlType::Int8),
    ("target_rows", SqlType::Int8),
    ("target_checksum", SqlType::Int8),
    ("is_equal", SqlType::Bool),
];

/// Every function, by OID.
pub static FUNCTIONS: &[Function] = &[
    Function {
        id: Administration::SplitRange,
        oid: 9210,
        schema: "cortex",
        name: "split_range",
        arguments: &[argument("table_name", SqlType::Regclass), argument("at", SqlType::Text)],
        columns: &[("split_range", SqlType::Void)],
        returns_table: false,
        in_block: true,
        reads_only: false,
        description: "split the range of a range table at a value; both parts stay on the same \
            shard",
    },
    Function {
        id: Administration::MergeRanges,
        oid: 9211,
        schema: "cortex",
        name: "merge_ranges",
        arguments: &[argument("table_name", SqlType::Regclass), argument("at", SqlType::Text)],
        columns: &[("merge_ranges", SqlType::Void)],
        returns_table: false,
        in_block: true,
        reads_only: false,
        description: "merge the two ranges of a range table that meet at a split point; both must \
            be on one shard",
    },
    Function {
        id: Administration::Undrop,
        oid: 9263,
        schema: "cortex",
        name: "undrop",
        arguments: &[
            argument("table_name", SqlType::Text),
            optional("new_name", SqlType::Text),
            optional("id", SqlType::Int8),
            defaulted("validate", SqlType::Bool, "true"),
        ],
        columns: &[("undrop", SqlType::Text)],
        returns_table: false,
        in_block: false,
        reads_only: false,
        description: "restore a dropped table, or the rows of a truncated table",
    },
    Function {
        id: Administration::PurgeDropped,
        oid: 9264,
        schema: "cortex",
        name: "purge_dropped",
        arguments: &[argument("table_name", SqlType::Text), optional("id", SqlType::Int8)],
        columns: &[("purge_dropped", SqlType::Int8)],
        returns_table: false,
        in_block: true,
        reads_only: false,
        description: "delete the retained rows of a dropped or truncated table; '*' names all",
    },
    Function {
        id: Administration::MoveSlots,
        oid: 9212,
        schema: "cortex",
        name: "move_slots",
        arguments: &[
            argument("table_name", SqlType::Regclass),
            argument("from_shard", SqlType::Int4),
            argument("to_shard", SqlType::Int4),
            optional("slots", SqlType::Text),
            defaulted("wait", SqlType::Bool, "true"),
        ],
        columns: &[("move_slots", SqlType::Int8)],
        returns_table: false,
        in_block: false,
        reads_only: false,
        description: "move slots ('0-99,200', or all slots of from_shard) of the table's \
            co-location group to another shard",
    },
    Function {
        id: Administration::MoveRange,
        oid: 9213,
        schema: "cortex",
        name: "move_range",
        arguments: &[
            argument("table_name", SqlType::Regclass),
            argument("at", SqlType::Text),
            argument("to_shard", SqlType::Int4),
            defaulted("wait", SqlType::Bool, "true"),
        ],
        columns: &[("move_range", SqlType::Int8)],
        returns_table: false,
        in_block: false,
        reads_only: false,
        description: "move the range that contains a value to another shard",
    },
    Function {
        id: Administration::MoveSchema,
        oid: 9214,
        schema: "cortex",
        name: "move_schema",
        arguments: &[
            argument("schema_name", SqlType::Text),
            argument("to_shard", SqlType::Int4),
            defaulted("wait", SqlType::Bool, "true"),
        ],
        columns: &[("move_schema", SqlType::Int8)],
        returns_table: false,
        in_block: false,
        reads_only: false,
        description: "move a schema's home tables, primary copies of reference tables and \
            sequences to another home shard",
    },
    Function {
        id: Administration::RebalancePlan,
        oid: 9215,
        schema: "cortex",
        name: "rebalance_plan",
        arguments: &[defaulted("strategy", SqlType::Text, "by_bytes")],
        columns: PLAN_COLUMNS,
        returns_table: true,
        in_block: false,
        reads_only: true,
        description: "list the moves that would spread bytes (by_bytes) or slots and ranges \
            (by_slots) evenly",
    },
    Function {
        id: Administration::RebalanceStart,
        oid: 9216,
        schema: "cortex",
        name: "rebalance_start",
        arguments: &[defaulted("strategy", SqlType::Text, "by_bytes")],
        columns: &[("rebalance_start", SqlType::Int8)],
        returns_table: false,
        in_block: false,
        reads_only: false,
        description: "run the moves of rebalance_plan one by one in the background; returns their \
            number",
    },
    Function {
        id: Administration::RebalanceStop,
        oid: 9217,
        schema: "cortex",
        name: "rebalance_stop",
        arguments: &[],
        columns: &[("rebalance_stop", SqlType::Int8)],
        returns_table: false,
        in_block: false,
        reads_only: false,
        description: "cancel the moves of rebalance_start that have not begun; returns their \
            number",
    },
    Function {
        id: Administration::RebalanceStatus,
        oid: 9218,
        schema: "cortex",
        name: "rebalance_status",
        arguments: &[],
        columns: STATUS_COLUMNS,
        returns_table: true,
        in_block: false,
        reads_only: true,
        description: "list shard moves with their progress and errors",
    },
    Function {
        id: Administration::Retry,
        oid: 9219,
        schema: "cortex",
        name: "retry",
        arguments: &[argument("move", SqlType::Int8)],
        columns: &[("retry", SqlType::Void)],
        returns_table: false,
        in_block: false,
        reads_only: false,
        description: "resume a failed move",
    },
    Function {
        id: Administration::Abort,
        oid: 9220,
        schema: "cortex",
        name: "abort",
        arguments: &[argument("move", SqlType::Int8), defaulted("wait", SqlType::Bool, "true")],
        columns: &[("abort", SqlType::Void)],
        returns_table: false,
        in_block: false,
        reads_only: false,
        description: "abort a move before its cutover has committed, and delete the copied rows",
    },
    Function {
        id: Administration::Verify,
        oid: 9221,
        schema: "cortex",
        name: "verify",
        arguments: &[argument("move", SqlType::Int8)],
        columns: VERIFY_COLUMNS,
        returns_table: true,
        in_block: false,
        reads_only: true,
        description: "show the current row counts and checksums of a move's data on both shards",
    },
    Function {
        id: Administration::AddShard,
        oid: 9222,
        schema: "cortex",
        name: "add_shard",
        arguments: &[
            argument("address", SqlType::Text),
            defaulted("force", SqlType::Bool, "false"),
        ],
        columns: &[("add_shard", SqlType::Int4)],
        returns_table: false,
        in_block: false,
        reads_only: false,
        description: "give the shard that joined from this address its replicas and all reference \
            tables; returns its ID",
    },
    Function {
        id: Administration::DrainShard,
        oid: 9223,
        schema: "cortex",
        name: "drain_shard",
        arguments: &[argument("shard", SqlType::Int4)],
        columns: &[("drain_shard", SqlType::Int8)],
        returns_table: false,
        in_block: false,
        reads_only: false,
        description: "stop placing data on a shard and move all its data away in the background; \
            returns the number of moves",
    },
    Function {
        id: Administration::RemoveShard,
        oid: 9224,
        schema: "cortex",
        name: "remove_shard",
        arguments: &[argument("shard", SqlType::Int4), defaulted("force", SqlType::Bool, "false")],
        columns: &[("remove_shard", SqlType::Void)],
        returns_table: false,
        in_block: false,
        reads_only: false,
        description: "permanently remove an empty shard, or by force a lost shard with its rows",
    },
    Function {
        id: Administration::Decommission,
        oid: 9253,
        schema: "cortex",
        name: "decommission",
        arguments: &[
            argument("node", SqlType::Text),
            defaulted("wait", SqlType::Bool, "true"),
            defaulted("force", SqlType::Bool, "false"),
        ],
        columns: &[("decommission", SqlType::Void)],
        returns_table: false,
        in_block: false,
        reads_only: false,
        description: "move all replicas off a running or lost node, and remove it from the cluster",
    },
    Function {
        id: Administration::AddReplica,
        oid: 9225,
        schema: "cortex",
        name: "add_replica",
        arguments: &[
            argument("shard", SqlType::Int4),
            optional("node", SqlType::Int4),
            defaulted("wait", SqlType::Bool, "true"),
        ],
        columns: &[("add_replica", SqlType::Int4)],
        returns_table: false,
        in_block: false,
        reads_only: false,
        description: "add a replica of a shard on a node and wait until it has caught up; returns \
            the node",
    },
    Function {
        id: Administration::RemoveReplica,
        oid: 9226,
        schema: "cortex",
        name: "remove_replica",
        arguments: &[
            argument("shard", SqlType::Int4),
            argument("node", SqlType::Int4),
            defaulted("force", SqlType::Bool, "false"),
        ],
        columns: &[("remove_replica", SqlType::Void)],
        returns_table: false,
        in_block: false,
        reads_only: false,
        description: "delete a follower replica of a shard from a node",
    },
    Function {
        id: Administration::Promote,
        oid: 9227,
        schema: "cortex",
        name: "promote",
        arguments: &[
            argument("shard", SqlType::Int4),
            optional("node", SqlType::Int4),
            defaulted("force", SqlType::Bool, "false"),
        ],
        columns: &[("promote", SqlType::Int4)],
        returns_table: false,
        in_block: false,
        reads_only: false,
        description: "promote the given node, or the follower with the newest log, to leader of a \
            shard; the old leader becomes a follower",
    },
    Function {
        id: Administration::Transfer,
        oid: 9234,
        schema: "cortex",
        name: "transfer",
        arguments: &[argument("shard", SqlType::Int4), argument("node", SqlType::Int4)],
        columns: &[("transfer", SqlType::Int4)],
        returns_table: false,
        in_block: false,
        reads_only: false,
        description: "switch a shard's leadership over to a follower on the given node; statements \
            wait meanwhile",
    },
    Function {
        id: Administration::VerifyReplicas,
        oid: 9228,
        schema: "cortex",
        name: "verify_replicas",
        arguments: &[argument("shard", SqlType::Int4)],
        columns: &[
            ("node", SqlType::Int4),
            ("entries", SqlType::Int8),
            ("checksum", SqlType::Int8),
            ("is_equal", SqlType::Bool),
        ],
        returns_table: true,
        in_block: false,
        reads_only: true,
        description: "check that all replicas of a shard are byte-for-byte identical as of one \
            moment",
    },
    Function {
        id: Administration::SetReplication,
        oid: 9233,
        schema: "cortex",
        name: "set_replication",
        arguments: &[argument("shard", SqlType::Int4), argument("mode", SqlType::Text)],
        columns: &[("set_replication", SqlType::Void)],
        returns_table: false,
        in_block: false,
        reads_only: false,
        description: "set the replication mode: raft (elected leader, commits need a majority of \
            replicas) or async (replicas follow asynchronously)",
    },
    Function {
        id: Administration::BackupBegin,
        oid: 9235,
        schema: "cortex",
        name: "backup_begin",
        arguments: &[],
        columns: &[
            ("shard", SqlType::Int4),
            ("copy", SqlType::Int8),
            ("log_index", SqlType::Int8),
            ("start", SqlType::Bytea),
        ],
        returns_table: true,
        in_block: false,
        reads_only: false,
        description: "pin the state of every shard for cortexdb backup, which reads it immediately",
    },
    Function {
        id: Administration::BackupRead,
        oid: 9236,
        schema: "cortex",
        name: "backup_read",
        arguments: &[
            argument("shard", SqlType::Int4),
            argument("copy", SqlType::Int8),
            argument("start", SqlType::Bytea),
        ],
        columns: &[("pages", SqlType::Bytea), ("next", SqlType::Bytea)],
        returns_table: true,
        in_block: false,
        reads_only: false,
        description: "read pages of a state pinned by cortex.backup_begin, and the start of the \
            next pages",
    },
    Function {
        id: Administration::ConfirmRecovery,
        oid: 9239,
        schema: "cortex",
        name: "confirm_recovery",
        arguments: &[defaulted("force", SqlType::Bool, "false")],
        columns: &[("confirm_recovery", SqlType::Void)],
        returns_table: false,
        in_block: false,
        reads_only: false,
        description: "accept the losses of a recovery or forced promotion, and allow the deletion \
            of unreferenced storage",
    },
    Function {
        id: Administration::ClearPartialCommit,
        oid: 9243,
        schema: "cortex",
        name: "clear_partial_commit",
        arguments: &[argument("transaction_id", SqlType::Int8)],
        columns: &[("clear_partial_commit", SqlType::Void)],
        returns_table: false,
        in_block: false,
        reads_only: false,
        description: "remove a repaired transaction from cortex.partial_commits",
    },
    // Functions that PostgreSQL also has.
    Function {
        id: Administration::EndStandby,
        oid: 3436,
        schema: "pg_catalog",
        name: "pg_promote",
        arguments: &[
            defaulted("wait", SqlType::Bool, "true"),
            defaulted("wait_seconds", SqlType::Int4, "60"),
        ],
        columns: &[("pg_promote", SqlType::Bool)],
        returns_table: false,
        in_block: false,
        reads_only: false,
        description: "promote standby server",
    },
    Function {
        id: Administration::Position,
        oid: 9231,
        schema: "cortex",
        name: "position",
        arguments: &[],
        columns: &[("position", SqlType::Text)],
        returns_table: false,
        in_block: true,
        reads_only: true,
        description: "return the current position of the shards; another session that waits for it \
            sees this session's writes",
    },
    Function {
        id: Administration::WaitForPosition,
        oid: 9232,
        schema: "cortex",
        name: "wait_for_position",
        arguments: &[
            argument("position", SqlType::Text),
            defaulted("timeout_ms", SqlType::Int4, "10000"),
        ],
        columns: &[("wait_for_position", SqlType::Bool)],
        returns_table: false,
        in_block: true,
        reads_only: true,
        description: "wait until this session's reads see a position; returns false on timeout",
    },
    Function {
        id: Administration::MeasureRecall,
        oid: 9230,
        schema: "pg_catalog",
        name: "measure_recall",
        arguments: &[
            argument("table_name", SqlType::Regclass),
            argument("column_name", SqlType::Text),
            defaulted("k", SqlType::Int4, "10"),
            defaulted("sample", SqlType::Int4, "100"),
        ],
        columns: &[
            ("index_name", SqlType::Text),
            ("recall", SqlType::Float8),
            ("index_ms", SqlType::Float8),
            ("exact_ms", SqlType::Float8),
            ("searches", SqlType::Int4),
        ],
        returns_table: true,
        in_block: false,
        reads_only: true,
        description: "measure the recall at k of the column's vector indexes, and their search \
            time against an exact scan",
    },
    Function {
        id: Administration::ShardingPlan,
        oid: 9270,
        schema: "cortex",
        name: "sharding_plan",
        arguments: &[argument("tenant_table", SqlType::Regclass)],
        columns: &[
            ("kind", SqlType::Text),
            ("table_name", SqlType::Text),
            ("placement", SqlType::Text),
            ("reason", SqlType::Text),
            ("statement", SqlType::Text),
        ],
        returns_table: true,
        in_block: false,
        reads_only: true,
        description: "list the placements of shard_schema, and what would cross shards",
    },
    Function {
        id: Administration::ShardSchema,
        oid: 9271,
        schema: "cortex",
        name: "shard_schema",
        arguments: &[argument("tenant_table", SqlType::Regclass)],
        columns: &[("shard_schema", SqlType::Void)],
        returns_table: false,
        in_block: true,
        reads_only: false,
        description: "shard the tables of a schema by their tenant",
    },
    Function {
        id: Administration::LocateTenant,
        oid: 9272,
        schema: "cortex",
        name: "locate_tenant",
        arguments: &[argument("table_name", SqlType::Regclass), argument("tenant", SqlType::Text)],
        columns: &[("slot", SqlType::Int4), ("shard_id", SqlType::Int4)],
        returns_table: true,
        in_block: false,
        reads_only: true,
        description: "return the slot and the shard of a value of the shard key",
    },
    Function {
        id: Administration::MoveTenant,
        oid: 9273,
        schema: "cortex",
        name: "move_tenant",
        arguments: &[
            argument("table_name", SqlType::Regclass),
            argument("tenant", SqlType::Text),
            argument("to_shard", SqlType::Int4),
            defaulted("wait", SqlType::Bool, "true"),
        ],
        columns: &[("move_tenant", SqlType::Int8)],
        returns_table: false,
        in_block: false,
        reads_only: false,
        description: "move the slot of a value of the shard key to another shard",
    },
    // Citus-compatible names and arguments.
    Function {
        id: Administration::CreateDistributedTable,
        oid: 9240,
        schema: "pg_catalog",
        name: "create_distributed_table",
        arguments: &[
            argument("table_name", SqlType::Regclass),
            argument("distribution_column", SqlType::Text),
            defaulted("distribution_type", SqlType::Text, "hash"),
            defaulted("colocate_with", SqlType::Text, "default"),
            optional("shard_count", SqlType::Int4),
        ],
        columns: &[("create_distributed_table", SqlType::Void)],
        returns_table: false,
        in_block: true,
        reads_only: false,
        description: "shard a table and its existing rows by a column: ALTER TABLE ... SET \
            (shard_by = 'hash(...)')",
    },
    Function {
        id: Administration::CreateReferenceTable,
        oid: 9241,
        schema: "pg_catalog",
        name: "create_reference_table",
        arguments: &[argument("table_name", SqlType::Regclass)],
        columns: &[("create_reference_table", SqlType::Void)],
        returns_table: false,
        in_block: true,
        reads_only: false,
        description: "copy a table to every shard: ALTER TABLE ... SET (shard_by = 'reference')",
    },
    Function {
        id: Administration::UndistributeTable,
        oid: 9242,
        schema: "pg_catalog",
        name: "undistribute_table",
        arguments: &[
            argument("table_name", SqlType::Regclass),
            defaulted("cascade_via_foreign_keys", SqlType::Bool, "false"),
        ],
        columns: &[("undistribute_table", SqlType::Void)],
        returns_table: false,
        in_block: true,
        reads_only: false,
        description: "move a table's rows to its home shard: ALTER TABLE ... SET (shard_by = \
            'none')",
    },
    Function {
        id: Administration::AlterDistributedTable,
        oid: 9274,
        schema: "pg_catalog",
        name: "alter_distributed_table",
        arguments: &[
            argument("table_name", SqlType::Regclass),
            optional("distribution_column", SqlType::Text),
            optional("shard_count", SqlType::Int4),
            optional("colocate_with", SqlType::Text),
        ],
        columns: &[("alter_distributed_table", SqlType::Void)],
        returns_table: false,
        in_block: true,
        reads_only: false,
        description: "change the shard key or the co-location group of a hash table",
    },
    Function {
        id: Administration::ShardOfTenant,
        oid: 9275,
        schema: "pg_catalog",
        name: "get_shard_id_for_distribution_column",
        arguments: &[
            argument("table_name", SqlType::Regclass),
            optional("distribution_value", SqlType::Text),
        ],
        columns: &[("get_shard_id_for_distribution_column", SqlType::Int8)],
        returns_table: false,
        in_block: false,
        reads_only: true,
        description: "return the shard of a value of the shard key",
    },
    Function {
        id: Administration::IsolateTenant,
        oid: 9276,
        schema: "pg_catalog",
        name: "isolate_tenant_to_new_shard",
        arguments: &[
            argument("table_name", SqlType::Regclass),
            argument("tenant_id", SqlType::Text),
            defaulted("cascade_option", SqlType::Text, ""),
            defaulted("shard_transfer_mode", SqlType::Text, "auto"),
        ],
        columns: &[("isolate_tenant_to_new_shard", SqlType::Int8)],
        returns_table: false,
        in_block: false,
        reads_only: false,
        description: "move a tenant's slot to the shard with the fewest slots",
    },
    Function {
        id: Administration::CitusVersion,
        oid: 9277,
        schema: "pg_catalog",
        name: "citus_version",
        arguments: &[],
        columns: &[("citus_version", SqlType::Text)],
        returns_table: false,
        in_block: false,
        reads_only: true,
        description: "return the version of Citus whose functions are provided",
    },
    Function {
        id: Administration::CitusRebalanceStart,
        oid: 9278,
        schema: "pg_catalog",
        name: "citus_rebalance_start",
        arguments: &[
            defaulted("rebalance_strategy", SqlType::Text, "by_disk_size"),
            defaulted("drain_only", SqlType::Bool, "false"),
            defaulted("shard_transfer_mode", SqlType::Text, "auto"),
        ],
        columns: &[("citus_rebalance_start", SqlType::Int8)],
        returns_table: false,
        in_block: false,
        reads_only: false,
        description: "like cortex.rebalance_start",
    },
    Function {
        id: Administration::DistributeSchema,
        oid: 9279,
        schema: "pg_catalog",
        name: "citus_schema_distribute",
        arguments: &[argument("schemaname", SqlType::Regnamespace)],
        columns: &[("citus_schema_distribute", SqlType::Void)],
        returns_table: false,
        in_block: false,
        reads_only: false,
        description: "move a schema to the shard with the fewest schemas",
    },
    Function {
        id: Administration::UndistributeSchema,
        oid: 9280,
        schema: "pg_catalog",
        name: "citus_schema_undistribute",
        arguments: &[argument("schemaname", SqlType::Regnamespace)],
        columns: &[("citus_schema_undistribute", SqlType::Void)],
        returns_table: false,
        in_block: false,
        reads_only: false,
        description: "move a schema to the shard of the schema public",
    },
];

pub fn by_name(schema: &str, name: &str) -> Option<&'static Function> {
    FUNCTIONS.iter().find(|it| it.schema == schema && it.name == name)
}

pub fn by_oid(oid: Oid) -> Option<&'static Function> {
    FUNCTIONS.iter().find(|function| function.oid == oid.0)
}

impl Function {
    /// Returns the name with its schema, as in `cortex.move_slots`. Omits the schema pg_catalog.
    pub fn qualified_name(&self) -> String {
        match self.schema {
            "pg_catalog" => self.name.to_owned(),
            schema => format!("{schema}.{}", self.name),
        }
    }

    pub fn namespace(&self) -> Oid {
        if self.schema == "cortex" { CORTEX } else { PG_CATALOG }
    }

    /// Returns the number of trailing arguments that have defaults.
    pub fn defaults(&self) -> usize {
        self.arguments.iter().filter(|argument| argument.default != DefaultValue::Required).count()
    }

    /// Returns the type for `prorettype`.
    pub fn result_type(&self) -> SqlType {
        match self.columns {
            [(_, ty)] => *ty,
            _ => SqlType::Record,
        }
    }

    /// Returns the result as `pg_get_function_result` prints it.
    pub fn result_text(&self) -> String {
        let shown = |ty: SqlType| type_name(TypeMod::plain(ty));
        if !self.returns_table {
            return shown(self.result_type());
        }
        let columns: Vec<String> =
            self.columns.iter().map(|(name, ty)| format!("{name} {}", shown(*ty))).collect();
        format!("TABLE({})", columns.join(", "))
    }

    /// Returns the arguments as `pg_get_function_arguments` prints them.
    pub fn arguments_text(&self, defaults: bool) -> String {
        let arguments = self.arguments.iter().map(|argument| {
            let ty = type_name(TypeMod::plain(argument.ty));
            let default = match argument.default {
                DefaultValue::Value(text) if defaults => match argument.ty {
                    SqlType::Text => format!(" DEFAULT '{text}'::text"),
                    _ => format!(" DEFAULT {text}"),
                },
                DefaultValue::Null if defaults => format!(" DEFAULT NULL::{ty}"),
                DefaultValue::Required | DefaultValue::Null | DefaultValue::Value(_) => {
                    String::new()
                }
            };
            format!("{} {ty}{default}", argument.name)
        });
        arguments.collect::<Vec<_>>().join(", ")
    }
}

impl Administration {
    /// Returns true if a role may call the function.
    pub fn is_open_to(self, authority: &Authority<'_>, reads_only: bool) -> bool {
        match self {
            Administration::Position
            | Administration::WaitForPosition
            | Administration::ShardingPlan
            | Administration::LocateTenant
            | Administration::ShardOfTenant
            | Administration::CitusVersion => true,
            // These check the privileges on their table.
            Administration::CreateDistributedTable
            | Administration::CreateReferenceTable
            | Administration::UndistributeTable
            | Administration::AlterDistributedTable
            | Administration::ShardSchema
            | Administration::Undrop
            | Administration::PurgeDropped
            | Administration::MeasureRecall => true,
            Administration::BackupBegin | Administration::BackupRead => {
                authority.has_attribute(|it| it.replication)
            }
            _ => authority.is_superuser || reads_only && authority.acts_as(predefined::MONITOR),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn functions_have_names_and_oids_of_their_own() {
        let oids: BTreeSet<u32> = FUNCTIONS.iter().map(|function| function.oid).collect();
        let names: BTreeSet<&str> = FUNCTIONS.iter().map(|function| function.name).collect();
        assert_eq!((oids.len(), names.len()), (FUNCTIONS.len(), FUNCTIONS.len()));
        assert!(oids.iter().all(|oid| *oid < Oid::FIRST_USER.0));
        let taken = cortex_functions::registry::functions();
        assert!(taken.iter().all(|function| !oids.contains(&function.oid)));
    }

    #[test]
    fn arguments_with_defaults_come_last() {
        for function in FUNCTIONS {
            let required = function.arguments.len() - function.defaults();
            let rest = &function.arguments[required..];
            assert!(
                rest.iter().all(|it| it.default != DefaultValue::Required),
                "{}",
                function.name
            );
        }
    }
}
