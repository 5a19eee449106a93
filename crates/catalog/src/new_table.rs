//! Creates tables that are not part of a catalog yet.

use std::{collections::BTreeMap, sync::Arc};

use cortex_shard_api::{
    Datum, Oid, ShardId, StorageId, TableDescriptor, TypeMod,
    descriptor::{ColumnDescriptor, Placement},
};

use crate::{Schema, Table, View};

/// Returns a table without columns.
pub fn empty_table(oid: Oid, schema: &Schema, name: &str, storage: StorageId, owner: Oid) -> Table {
    Table {
        schema: schema.oid,
        owner,
        descriptor: Arc::new(TableDescriptor::empty(
            oid,
            (&schema.name, name),
            storage,
            Placement::Home(schema.home),
        )),
        columns: Vec::new(),
        primary_key_oids: None,
        unique_constraints: Vec::new(),
        options: Vec::new(),
        index_options: BTreeMap::new(),
        check_sql: Vec::new(),
        deferrable: BTreeMap::new(),
        included: BTreeMap::new(),
        triggers_disabled: false,
        unlogged: false,
        statistics_targets: Default::default(),
        not_valid: Default::default(),
        no_inherit: Default::default(),
        index_collations: BTreeMap::new(),
        written_predicates: BTreeMap::new(),
        written_keys: BTreeMap::new(),
        grants: Default::default(),
        row_security: Default::default(),
        triggers: Vec::new(),
        replication: Default::default(),
        hints: Default::default(),
        lineage: Default::default(),
        family: None,
    }
}

/// Describes a view as a table without storage, for the writes that its triggers perform.
pub fn view_as_table(view: &View) -> Table {
    let schema = Schema {
        oid: view.schema,
        name: String::new(),
        owner: view.owner,
        home: ShardId::TEMPORARY,
        database: Oid::INVALID,
        grants: Default::default(),
    };
    let mut table = empty_table(view.oid, &schema, &view.name, StorageId(0), view.owner);
    let column = |(name, ty): &(String, TypeMod)| ColumnDescriptor {
        name: name.clone(),
        ty: *ty,
        not_null: false,
        dropped: false,
        added_in: 0,
        missing: Datum::Null,
    };
    Arc::make_mut(&mut table.descriptor).columns = view.columns.iter().map(column).collect();
    table.columns.resize(view.columns.len(), Default::default());
    table.triggers.clone_from(&view.triggers);
    table
}
