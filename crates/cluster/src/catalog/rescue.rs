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
    Oid, SqlType, TableDescriptor, TxnId, TypeMod, client::MetaWrite, descriptor::Placement,
    value::row_type::RowTypeId,
};

use super::{CatalogStore, mixed_rows, pending::Remains};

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
        // A change of a type after the write would have given the table a new storage.
        if let Some((old, last)) = base.tables.get(&used.oid).zip(next.tables.get(&used.oid))
            && last.descriptor.storage == used.storage
        {
            for added in used.columns.iter_mut().skip(old.columns.len()) {
                added.ty = rescue.type_of_values(added.ty)?;
            }
        }
        mixed_rows::adapt(&mut rescue.kept, &next, &used, &schema_name(txn));
    }
    for ty in next.types.values().filter(|it| !base.types.contains_key(&it.oid)) {
        rescue.keep_type(ty)?;
    }
    format::difference(&base, &rescue.kept)
}

struct Rescue<'a> {
    txn: TxnId,
    base: &'a Catalog,
    next: &'a Catalog,
    kept: Catalog,
    /// The replacement of each schema. Separate schemas keep equal names apart.
    schemas: BTreeMap<Oid, Schema>,
    /// For each visited type: its copy, if the migration has changed its values.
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
        let old = self.next.schemas.get(&original);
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
            ..TableDescriptor::clone(old)
        });
        for column in &mut Arc::make_mut(&mut kept.descriptor).columns {
            column.ty = self.type_of_values(column.ty)?;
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

    /// Returns the type for the migration's values. They contain its labels and fields, so they
    /// need a copy of a type that it has changed.
    fn type_of_values(&mut self, ty: TypeMod) -> Result<TypeMod, PgError> {
        let oid = match (ty.ty.element().unwrap_or(ty.ty), RowTypeId::of(ty)) {
            (SqlType::Enum(it), _) => Oid(it.oid),
            (_, Some(RowTypeId::Composite(oid))) => oid,
            _ => return Ok(ty),
        };
        if !self.copies.contains_key(&oid) {
            let copy = self.copy_if_changed(oid)?;
            self.copies.extend([(oid, copy)]);
        }
        let Some(copy) = self.copies[&oid] else { return Ok(ty) };
        Ok(TypeMod { ty: ty.ty.element().and(copy.ty.array()).unwrap_or(copy.ty), ..copy })
    }

    fn copy_if_changed(&mut self, oid: Oid) -> Result<Option<TypeMod>, PgError> {
        let Some((old, new)) = self.base.types.get(&oid).zip(self.next.types.get(&oid)) else {
            return Ok(None);
        };
        let mut is_changed = match (&old.definition, &new.definition) {
            (TypeDefinition::Enum(old), TypeDefinition::Enum(new)) => {
                old.iter().any(|it| new.binary_search(it).is_err())
            }
            (old, new) => format::encode(old)? != format::encode(new)?,
        };
        for field in new.composite().into_iter().flat_map(|it| it.live()) {
            is_changed |= self.type_of_values(field.1.ty)? != field.1.ty;
        }
        if !is_changed {
            return Ok(None);
        }
        let copy = UserType { oid: self.kept.ids.type_oid()?, ..UserType::clone(new) };
        self.keep_type(&copy)?;
        Ok(Some(copy.sql_type()))
    }

    /// Keeps a type that stored values may need. Columns of a domain keep only its base type.
    fn keep_type(&mut self, ty: &UserType) -> Result<(), PgError> {
        let mut ty =
            UserType { owner: self.owner(ty.owner), grants: Default::default(), ..ty.clone() };
        match &mut ty.definition {
            TypeDefinition::Domain(_) => return Ok(()),
            TypeDefinition::Composite(row) => {
                for field in &mut row.attributes {
                    field.domain = None;
                    if !field.is_dropped {
                        field.ty = self.type_of_values(field.ty)?;
                    }
                }
            }
            TypeDefinition::Enum(_) => {}
        }
        ty.schema = self.schema(ty.schema, ty.owner)?.oid;
        self.kept.put_type(ty);
        Ok(())
    }
}
