//! Lists the functions on replication slots.

use cortex_shard_api::SqlType;

use super::{
    Administration, Argument, Function,
    functions::{argument, defaulted},
};

const CHANGES_ARGUMENTS: &[Argument] = &[
    argument("slot_name", SqlType::Name),
    argument("upto_lsn", SqlType::PgLsn),
    argument("upto_nchanges", SqlType::Int4),
    defaulted("options", SqlType::Array(&SqlType::Text), "{}"),
];

const CHANGES_COLUMNS: &[(&str, SqlType)] =
    &[("lsn", SqlType::PgLsn), ("xid", SqlType::Xid), ("data", SqlType::Bytea)];

pub(super) const CREATE: Function = Function {
    id: Administration::CreateSlot,
    oid: 9310,
    schema: "pg_catalog",
    name: "pg_create_logical_replication_slot",
    arguments: &[
        argument("slot_name", SqlType::Name),
        argument("plugin", SqlType::Name),
        defaulted("temporary", SqlType::Bool, "false"),
        defaulted("twophase", SqlType::Bool, "false"),
    ],
    columns: &[("slot_name", SqlType::Name), ("lsn", SqlType::PgLsn)],
    returns_table: true,
    in_block: true,
    reads_only: false,
    description: "set up a logical replication slot",
};

pub(super) const DROP: Function = Function {
    id: Administration::DropSlot,
    oid: 9311,
    schema: "pg_catalog",
    name: "pg_drop_replication_slot",
    arguments: &[argument("slot_name", SqlType::Name)],
    columns: &[("pg_drop_replication_slot", SqlType::Void)],
    returns_table: false,
    in_block: true,
    reads_only: false,
    description: "drop a replication slot",
};

pub(super) const ADVANCE: Function = Function {
    id: Administration::AdvanceSlot,
    oid: 9312,
    schema: "pg_catalog",
    name: "pg_replication_slot_advance",
    arguments: &[argument("slot_name", SqlType::Name), argument("upto_lsn", SqlType::PgLsn)],
    columns: &[("slot_name", SqlType::Name), ("end_lsn", SqlType::PgLsn)],
    returns_table: true,
    in_block: true,
    reads_only: false,
    description: "advance logical replication slot",
};

pub(super) const GET_CHANGES: Function = Function {
    id: Administration::GetChanges,
    oid: 9313,
    schema: "pg_catalog",
    name: "pg_logical_slot_get_binary_changes",
    arguments: CHANGES_ARGUMENTS,
    columns: CHANGES_COLUMNS,
    returns_table: true,
    in_block: true,
    reads_only: false,
    description: "get binary changes from replication slot",
};

pub(super) const PEEK_CHANGES: Function = Function {
    id: Administration::PeekChanges,
    oid: 9314,
    schema: "pg_catalog",
    name: "pg_logical_slot_peek_binary_changes",
    arguments: CHANGES_ARGUMENTS,
    columns: CHANGES_COLUMNS,
    returns_table: true,
    in_block: true,
    reads_only: false,
    description: "peek at binary changes from replication slot",
};
