//! Row types of tables and views, as `pg_class.reltype`, `pg_type` and `regtype` show them.
//!
//! Row types are not stored. Their OIDs are computed from the relation's OID, so every gateway and
//! every release that reads a catalog reports the same ones.

use cortex_planner::catalog::Catalog;
use cortex_shard_api::Oid;

use super::relations::facts;

/// Start of the computed OIDs: far above the OID counter, and still positive as a signed integer.
const FIRST: u32 = 1 << 30;

/// Returns the OID of a relation's row type.
pub fn of(relation: Oid) -> Oid {
    // Clients take OIDs from `FIRST_USER` on for user objects. Built-in OIDs are unique across
    // catalogs, so a system relation can share its OID with its row type.
    if relation < Oid::FIRST_USER {
        return relation;
    }
    Oid(FIRST.wrapping_add(relation.0.wrapping_mul(2)))
}

/// Returns the OID of the array type of a relation's row type. System relations have none.
pub fn array_of(relation: Oid) -> Option<Oid> {
    (relation >= Oid::FIRST_USER).then(|| Oid(of(relation).0 + 1))
}

/// True for tables and views. Indexes and sequences have no row type.
pub fn exists(catalog: &Catalog, relation: Oid) -> bool {
    catalog.tables.contains_key(&relation)
        || catalog.views.contains_key(&relation)
        || facts::relation_by_oid(relation).is_some_and(|facts| facts.is_listed())
}

/// Returns the relation of a row type or of its array type.
pub fn relation(catalog: &Catalog, ty: Oid) -> Option<Oid> {
    let relation = ty.0.checked_sub(FIRST).map_or(ty, |offset| Oid(offset / 2));
    let is_its_type = ty == of(relation) || Some(ty) == array_of(relation);
    (is_its_type && exists(catalog, relation)).then_some(relation)
}
