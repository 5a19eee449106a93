//! Lists the functions of offline sync.

use cortex_shard_api::SqlType;

use super::{Administration, Function, functions::argument};

pub(super) const ROUND: Function = Function {
    id: Administration::Sync,
    oid: 9320,
    schema: "cortex",
    name: "sync",
    arguments: &[argument("subscription", SqlType::Text)],
    columns: &[("pushed", SqlType::Int8), ("pulled", SqlType::Int8), ("conflicts", SqlType::Int8)],
    returns_table: true,
    in_block: false,
    reads_only: false,
    description: "push the edits of a device and pull the changes of its cluster",
};

pub(super) const PUSH: Function = Function {
    id: Administration::SyncPush,
    oid: 9321,
    schema: "cortex",
    name: "sync_push",
    arguments: &[argument("request", SqlType::Text)],
    columns: &[("sync_push", SqlType::Text)],
    returns_table: false,
    in_block: false,
    reads_only: false,
    description: "answer POST /v1/sync/push",
};

pub(super) const PULL: Function = Function {
    id: Administration::SyncPull,
    oid: 9322,
    schema: "cortex",
    name: "sync_pull",
    arguments: &[argument("request", SqlType::Text)],
    columns: &[("sync_pull", SqlType::Text)],
    returns_table: false,
    in_block: false,
    reads_only: true,
    description: "answer POST /v1/sync/pull",
};
