//! The user-defined types that stored values need. Values contain their labels and field names, so
//! a partial commit must keep the definitions with which they were written.

use std::collections::BTreeMap;

use cortex_catalog::{
    Catalog, TypeDefinition, UserType,
    row_types::{Attribute, Composite},
};
use cortex_shard_api::{
    Oid, TableDescriptor, TypeMod,
    value::row_type::{RowTypeId, RowTypes},
};

pub(super) type ValueTypes = BTreeMap<Oid, UserType>;

/// Returns the types of a table's columns and of their fields.
pub(super) fn of_table(catalog: &Catalog, table: &TableDescriptor) -> ValueTypes {
    let mut types = ValueTypes::new();
    let mut unvisited = Vec::from_iter(table.live_columns().map(|it| it.1.ty));
    while let Some(ty) = unvisited.pop() {
        if let Some(found) = definition(catalog, ty).filter(|it| !types.contains_key(&it.oid)) {
            unvisited.extend(found.composite().iter().flat_map(|it| it.live()).map(|it| it.1.ty));
            types.insert(found.oid, found);
        }
    }
    types
}

/// Returns the object that defines a type or its elements.
pub(super) fn object_of(ty: TypeMod) -> Option<Oid> {
    ty.ty.element().unwrap_or(ty.ty).user_oid().or_else(|| RowTypeId::of(ty).map(RowTypeId::owner))
}

/// Returns an enum type, or any named row type as a composite type.
pub(super) fn definition(catalog: &Catalog, ty: TypeMod) -> Option<UserType> {
    let oid = object_of(ty)?;
    let Some(row) = RowTypeId::of(ty) else {
        return catalog.types.get(&oid).map(|it| UserType::clone(it));
    };
    let fields = catalog.row_fields(row)?.into_iter();
    let attributes = fields
        .map(|it| Attribute { name: it.name, ty: it.ty, domain: it.domain, is_dropped: false })
        .collect();
    let object = catalog.securable(oid)?;
    Some(UserType {
        oid,
        schema: object.schema?,
        owner: object.owner,
        name: object.name.to_owned(),
        definition: TypeDefinition::Composite(Composite { relation: oid, attributes }),
        sort_orders: Vec::new(),
        grants: Default::default(),
    })
}

/// True if `other` describes the committed values of `written`. An enum value cannot be used in the
/// transaction that adds it to an older type, so added values do not matter.
pub(super) fn fits(written: &UserType, other: &UserType) -> bool {
    match (&written.definition, &other.definition) {
        (TypeDefinition::Enum(written), TypeDefinition::Enum(other)) => {
            other.iter().all(|it| written.binary_search(it).is_ok())
        }
        (TypeDefinition::Composite(written), TypeDefinition::Composite(other)) => {
            written.attributes == other.attributes
        }
        (TypeDefinition::Range { .. }, TypeDefinition::Range { .. }) => true,
        _ => false,
    }
}
