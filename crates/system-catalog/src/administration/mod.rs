//! Declares the administration functions, such as `cortex.move_slots` and
//! `create_distributed_table`, which change the cluster or report on changes.
//!
//! They wait for shards and other gateways, so they are not expression kernels. Each call is its
//! own statement, which the session executes. This module has the names, arguments and results that
//! pg_proc shows. `cortex_session::administration` recognizes and executes calls.

mod functions;
mod slots;
mod sync;

use cortex_planner::catalog::{
    edit::{CORTEX, PG_CATALOG},
    security::{Authority, predefined},
};
use cortex_shard_api::{Oid, SqlType, TypeMod, value::text::type_name};

pub use self::functions::FUNCTIONS;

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
    CancelTableChange,
    LocateTenant,
    MoveTenant,
    ShardOfTenant,
    IsolateTenant,
    CitusVersion,
    CitusRebalanceStart,
    RebalanceTableShards,
    CitusAddNode,
    DistributeFunction,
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
    BackupLog,
    LogHolds,
    ReleaseLogHold,
    CreateRestorePoint,
    CreateSlot,
    DropSlot,
    AdvanceSlot,
    GetChanges,
    PeekChanges,
    Sync,
    SyncPush,
    SyncPull,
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
                    SqlType::Array(_) => format!(" DEFAULT '{text}'::{ty}"),
                    _ => format!(" DEFAULT {text}"),
                },
                DefaultValue::Null if defaults => format!(" DEFAULT NULL::{ty}"),
                DefaultValue::Required | DefaultValue::Null | DefaultValue::Value(_) => {
                    String::new()
                }
            };
            let is_variadic = self.id.is_variadic() && argument.ty.element().is_some();
            format!("{}{} {ty}{default}", if is_variadic { "VARIADIC " } else { "" }, argument.name)
        });
        arguments.collect::<Vec<_>>().join(", ")
    }
}

impl Administration {
    /// Returns true for PostgreSQL's functions on replication slots.
    #[doc(hidden)]
    pub fn uses_slot(self) -> bool {
        matches!(self, Self::CreateSlot | Self::DropSlot | Self::AdvanceSlot) || self.is_variadic()
    }

    /// Returns true if the last argument is an array, whose elements a call may list.
    #[doc(hidden)]
    pub fn is_variadic(self) -> bool {
        matches!(self, Self::GetChanges | Self::PeekChanges)
    }

    /// Returns true if a role may call the function.
    pub fn is_open_to(self, authority: &Authority<'_>, reads_only: bool) -> bool {
        match self {
            Administration::Position
            | Administration::WaitForPosition
            | Administration::ShardingPlan
            | Administration::LocateTenant
            | Administration::ShardOfTenant
            | Administration::CitusVersion => true,
            // These check the attribute REPLICATION, with the error of PostgreSQL.
            _ if self.uses_slot() => true,
            // These check the privileges on their table.
            Administration::SyncPush
            | Administration::SyncPull
            | Administration::CreateDistributedTable
            | Administration::CreateReferenceTable
            | Administration::UndistributeTable
            | Administration::AlterDistributedTable
            | Administration::ShardSchema
            | Administration::CancelTableChange
            | Administration::Undrop
            | Administration::PurgeDropped
            | Administration::MeasureRecall => true,
            Administration::BackupBegin
            | Administration::BackupRead
            | Administration::BackupLog
            | Administration::ReleaseLogHold => authority.has_attribute(|it| it.replication),
            Administration::LogHolds if authority.has_attribute(|it| it.replication) => true,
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
