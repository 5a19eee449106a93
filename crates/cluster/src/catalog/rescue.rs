//! Keeps the new tables of a partly committed migration (docs/adr/0038).
//!
//! They may have the only copy of rows that a shard has deleted. The migration's other changes
//! assume that all rows have committed, so the tables get their own schema, and keep only their
//! columns, primary key and placement.

use std::{collections::BTreeMap, sync::Arc};

use bytes::Bytes;
use cortex_catalog::{
    Catalog, Group, Schema, Table, TypeDefinition, UserType,
    edit::{Grouped, SUPERUSER},
    format,
    new_table::empty_table,
};
use cortex_errors::PgError;
use cortex_shard_api::{
    Oid, TableDescriptor, TxnId, TypeMod, client::MetaWrite, descriptor::Placement,
};

use super::{
    CatalogStore, mixed_rows,
    pending::Remains,
    value_types::{self, ValueTypes},
};

/// Returns the name of the schema that keeps a transaction's new tables.
pub(super) fn schema_name(txn: TxnId) -> String {
    format!("partial_commit_{}", txn.0)
}

/// Returns the writes that publish the remains of a pending commit, instead of its `changes`.
pub(super) async fn writes(
    store: &CatalogStore,
    txn: TxnId,
    changes: &[(Bytes, Option<Bytes>)],
    remains: &Remains,
) -> Result<Vec<MetaWrite>, PgError> {
    let entries = store.meta().meta_scan(&[format::PREFIX]).await?;
    let base = format::load(&entries)?.unwrap_or_default();
    let mut entries = BTreeMap::from_iter(entries);
    for (key, value) in changes.iter().filter(|it| it.0.first() == Some(&format::PREFIX)) {
        match value {
            Some(value) => entries.insert(key.clone(), value.clone()),
            None => entries.remove(key),
        };
    }
    let next = format::load(&Vec::from_iter(entries))?.unwrap_or_default();
    let kept = Catalog { ids: store.current().ids.clone(), ..base.clone() };
    store.reserve_ids(&kept.ids).await?;
    let mut rescue = Rescue {
        txn,
        base: &base,
        next: &next,
        kept,
        schemas: BTreeMap::new(),
        copies: BTreeMap::new(),
    };
    let storages = base.storages();
    if !remains.removers.is_empty() {
        for table in next.tables.values().filter(|it| !storages.contains(&it.descriptor.storage)) {
            rescue.keep_table(table)?;
        }
    }
    for used in &remains.descriptors {
        let mut used = TableDescriptor::clone(used);
        if let Some((old, types)) = base.tables.get(&used.oid).zip(remains.types.get(&used.oid)) {
            let mut types = TableTypes { written: types, copies: BTreeMap::new() };
            for added in used.columns.iter_mut().skip(old.columns.len()) {
                added.ty = rescue.type_of_values(added.ty, old, &mut types)?;
            }
        }
        mixed_rows::adapt(&mut rescue.kept, &next, &used, &schema_name(txn));
    }
    rescue.kept.follow_publications(&base);
    format::difference(&base, &rescue.kept)
}

struct Rescue<'a> {
    txn: TxnId,
    base: &'a Catalog,
    next: &'a Catalog,
    kept: Catalog,
    /// The replacement of each schema. Separate schemas keep equal names apart.
    schemas: BTreeMap<Oid, Schema>,
    /// The copy for each OID and encoded definition of a type.
    copies: BTreeMap<(Oid, Vec<u8>), TypeMod>,
}

struct TableTypes<'a> {
    written: &'a ValueTypes,
    /// The results of `copy_of`. Nested types can repeat a field's type exponentially often.
    copies: BTreeMap<Oid, Option<TypeMod>>,
}

impl Rescue<'_> {
    /// Replaces a role that the transaction has created.
    fn owner(&self, role: Oid) -> Oid {
        if self.kept.roles.contains_key(&role) { role } else { SUPERUSER }
    }

    fn schema(&mut self, original: Oid, owner: Oid) -> Result<Schema, PgError> {
        if let Some(schema) = self.schemas.get(&original) {
            return Ok(schema.clone());
        }
        let old = self.next.schemas.get(&original).or(self.base.schemas.get(&original));
        let old = old.ok_or_else(|| PgError::internal("a pending commit lacks a schema"))?;
        let mut name = schema_name(self.txn);
        while self.kept.schemas.values().any(|it| it.name == name) {
            name.push('_');
        }
        let (oid, grants) = (self.kept.ids.oid()?, Default::default());
        let schema = Schema { oid, name, owner, grants, ..Schema::clone(old) };
        self.kept.put_schema(schema.clone());
        self.schemas.insert(original, schema.clone());
        Ok(schema)
    }

    fn keep_table(&mut self, table: &Table) -> Result<(), PgError> {
        let (old, owner, ids) = (&table.descriptor, self.owner(table.owner), self.kept.ids.clone());
        // A truncated or rewritten table also continues with its old storage.
        let oid = if self.kept.tables.contains_key(&old.oid) { ids.oid()? } else { old.oid };
        let mut kept =
            empty_table(oid, &self.schema(table.schema, owner)?, &old.name, old.storage, owner);
        let mut placement = old.placement.clone();
        if let Placement::Range { map, .. } = &mut placement {
            Arc::make_mut(map).group = oid;
        }
        kept.descriptor = Arc::new(TableDescriptor {
            oid,
            schema: kept.descriptor.schema.clone(),
            placement,
            indexes: Vec::new(),
            checks: Vec::new(),
            foreign_keys: Vec::new(),
            referenced_by: Vec::new(),
            ttl: None,
            generated: Vec::new(),
            published: None,
            ..TableDescriptor::clone(old)
        });
        let written = &value_types::of_table(self.next, old);
        let mut types = TableTypes { written, copies: BTreeMap::new() };
        for column in &mut Arc::make_mut(&mut kept.descriptor).columns {
            column.ty = self.type_of_values(column.ty, table, &mut types)?;
        }
        kept.columns.resize(table.columns.len(), Default::default());
        if table.primary_key_oids.is_some() {
            kept.primary_key_oids = Some((ids.oid()?, ids.oid()?));
        }
        if let Some(id) = old.group().filter(|id| !self.kept.groups.contains_key(id))
            && let Some(group) = self.next.groups.get(&id)
        {
            self.kept.groups.insert(id, Arc::new(Group { default: false, ..Group::clone(group) }));
        }
        self.kept.put_table(kept);
        Ok(())
    }

    /// Returns the type for values of `table` that were written with `types`. It is a copy if the
    /// migration has created or changed the type.
    fn type_of_values(
        &mut self,
        ty: TypeMod,
        table: &Table,
        types: &mut TableTypes<'_>,
    ) -> Result<TypeMod, PgError> {
        let Some(written) = value_types::object_of(ty).and_then(|it| types.written.get(&it)) else {
            return Ok(ty);
        };
        let copy = match types.copies.get(&written.oid) {
            Some(known) => *known,
            None => self.copy_of(ty, written.clone(), table, types)?,
        };
        types.copies.insert(written.oid, copy);
        Ok(copy.map_or(ty, |copy| TypeMod {
            ty: ty.ty.element().and(copy.ty.array()).unwrap_or(copy.ty),
            ..copy
        }))
    }

    /// Returns `None` if the published type describes the values.
    fn copy_of(
        &mut self,
        ty: TypeMod,
        mut written: UserType,
        table: &Table,
        types: &mut TableTypes<'_>,
    ) -> Result<Option<TypeMod>, PgError> {
        if let TypeDefinition::Composite(row) = &mut written.definition {
            for field in &mut row.attributes {
                field.ty = self.type_of_values(field.ty, table, types)?;
            }
        }
        if value_types::definition(self.base, ty).is_some_and(|it| value_types::fits(&written, &it))
        {
            return Ok(None);
        }
        let version = (written.oid, format::encode(&written.definition)?);
        let copy = match self.copies.get(&version) {
            Some(copy) => *copy,
            None => self.keep_type(written, table)?,
        };
        self.copies.insert(version, copy);
        Ok(Some(copy))
    }

    /// Stores a type beside the first table that needs it. Its own schema may no longer exist.
    fn keep_type(&mut self, mut ty: UserType, table: &Table) -> Result<TypeMod, PgError> {
        (ty.owner, ty.grants) = (self.owner(ty.owner), Default::default());
        ty.schema = self.schema(table.schema, self.owner(table.owner))?.oid;
        // Records name the enum types of their fields, so those keep a free OID.
        if ty.composite().is_some() || self.kept.types.contains_key(&ty.oid) {
            ty.oid = self.kept.ids.type_oid()?;
        }
        if let TypeDefinition::Composite(row) = &mut ty.definition {
            row.relation = self.kept.ids.oid()?;
            row.attributes.iter_mut().for_each(|it| it.domain = None);
        }
        let is_table = |it: &Arc<Table>| it.schema == table.schema && it.descriptor.name == ty.name;
        if self.kept.type_by_name(ty.schema, &ty.name).is_some()
            || self.next.tables.values().any(is_table)
        {
            ty.name = format!("type_{}", ty.oid.0);
        }
        let kept = ty.sql_type();
        self.kept.put_type(ty);
        Ok(kept)
    }
}
