//! The triggers of tables and views.

use cortex_shard_api::Oid;
pub use cortex_sql_parser::ddl::routine::{TriggerEvent, TriggerMode, TriggerTiming};
use serde::{Deserialize, Serialize};

use crate::{Catalog, Deferral, dependencies::Object};

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Trigger {
    pub oid: Oid,
    pub name: String,
    pub timing: TriggerTiming,
    pub events: Vec<TriggerEvent>,
    /// The positions of the columns of UPDATE OF.
    pub columns: Vec<usize>,
    pub is_for_each_row: bool,
    pub condition: Option<TriggerCondition>,
    pub function: Oid,
    pub arguments: Vec<String>,
    pub mode: TriggerMode,
    pub old_table: Option<String>,
    pub new_table: Option<String>,
    /// The OID in `pg_constraint` of a constraint trigger.
    pub constraint: Option<Oid>,
    pub deferral: Option<Deferral>,
    /// The table of FROM in a constraint trigger.
    pub referenced: Option<Oid>,
}

/// A WHEN condition. It reads the columns of the old row, those of the new row, and then the two
/// rows as values.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct TriggerCondition {
    pub expr: cortex_shard_api::ScalarExpr,
    /// The number of columns that the relation had, which is where the new row begins.
    pub width: usize,
}

impl PartialEq for TriggerCondition {
    fn eq(&self, other: &Self) -> bool {
        self.width == other.width && self.expr.is_same(&other.expr)
    }
}

impl Trigger {
    /// True if the trigger is enabled under the session's replication role.
    pub fn is_enabled(&self, is_replica: bool) -> bool {
        match self.mode {
            TriggerMode::Origin => !is_replica,
            TriggerMode::Replica => is_replica,
            TriggerMode::Always => true,
            TriggerMode::Disabled => false,
        }
    }

    /// Returns the function and the columns that the trigger needs.
    pub fn uses(&self, relation: Oid) -> impl Iterator<Item = Object> {
        let read = self.condition.iter().flat_map(|it| {
            cortex_shard_api::expr::columns_of(&it.expr)
                .into_iter()
                .filter(|column| *column < 2 * it.width)
                .map(|column| column % it.width)
        });
        let columns =
            self.columns.iter().copied().chain(read).map(move |it| Object::Column(relation, it));
        columns.chain([Object::Routine(self.function)])
    }
}

impl Catalog {
    /// Returns the triggers of a table or view, in the order of their names.
    pub fn triggers_of(&self, relation: Oid) -> &[Trigger] {
        match self.tables.get(&relation) {
            Some(table) => &table.triggers,
            None => self.views.get(&relation).map_or(&[], |view| &view.triggers),
        }
    }

    /// Returns a trigger with its relation.
    #[doc(hidden)]
    pub fn trigger(&self, oid: Oid) -> Option<(Oid, &Trigger)> {
        let table = self.table_of_part(oid).map(|it| it.descriptor.oid);
        let mut relations = table.into_iter().chain(self.views.keys().copied());
        relations.find_map(|it| Some((it, self.triggers_of(it).iter().find(|it| it.oid == oid)?)))
    }

    /// Returns every trigger with its relation.
    pub fn all_triggers(&self) -> impl Iterator<Item = (Oid, &Trigger)> {
        let relations = self.tables.keys().copied().chain(self.plain_views().map(|it| it.oid));
        relations.flat_map(|oid| self.triggers_of(oid).iter().map(move |it| (oid, it)))
    }
}
