//! Adds the collations, operators and aggregates of users to their catalogs.

use cortex_planner::catalog::{Catalog, aggregates::Support, schema_objects::ObjectDefinition};
use cortex_shard_api::Datum;

use super::rows::{Rows, letter, maybe_text, oid, text};

/// The number of UTF8 in `pg_collation.collencoding`.
const UTF8: i32 = 6;

pub(super) fn push_collations(catalog: &Catalog, rows: &mut Rows) {
    for object in catalog.schema_objects.values() {
        let ObjectDefinition::Collation { collation, locale } = &object.definition else {
            continue;
        };
        let is_icu = !collation.is_by_code_point();
        let of_system = || maybe_text((!is_icu).then_some(locale));
        rows.push([
            ("oid", oid(object.oid)),
            ("collname", text(&object.name)),
            ("collnamespace", oid(object.schema)),
            ("collowner", oid(object.owner)),
            ("collprovider", letter(if is_icu { 'i' } else { 'c' })),
            ("collisdeterministic", Datum::Bool(true)),
            ("collencoding", Datum::Int4(if is_icu { -1 } else { UTF8 })),
            ("collcollate", of_system()),
            ("collctype", of_system()),
            ("colliculocale", maybe_text(is_icu.then_some(locale))),
        ]);
    }
}

pub(super) fn push_operators(catalog: &Catalog, rows: &mut Rows) {
    for object in catalog.schema_objects.values() {
        let Some(operator) = object.operator() else { continue };
        rows.push([
            ("oid", oid(object.oid)),
            ("oprname", text(&operator.symbol)),
            ("oprnamespace", oid(object.schema)),
            ("oprowner", oid(object.owner)),
            ("oprkind", letter('b')),
            ("oprleft", Datum::Oid(operator.operands[0].oid())),
            ("oprright", Datum::Oid(operator.operands[1].oid())),
            ("oprresult", Datum::Oid(operator.returns.oid())),
            ("oprcode", oid(operator.function.oid)),
        ]);
    }
}

pub(super) fn push_aggregates(catalog: &Catalog, rows: &mut Rows) {
    let function = |it: Option<&Support>| Datum::Oid(it.map_or(0, |it| it.oid.0));
    for routine in catalog.routines.values() {
        let Some(aggregate) = &routine.aggregate else { continue };
        let (plain, moving) = (&aggregate.plain, aggregate.moving.as_ref().map(|it| &it.0));
        rows.push([
            ("aggfnoid", oid(routine.oid)),
            ("aggkind", letter('n')),
            ("aggtransfn", function(Some(&plain.transition))),
            ("aggfinalfn", function(plain.finish.as_ref())),
            ("aggcombinefn", function(aggregate.combine.as_ref())),
            ("aggmtransfn", function(moving.map(|it| &it.transition))),
            ("aggminvtransfn", function(aggregate.moving.as_ref().map(|it| &it.1))),
            ("aggmfinalfn", function(moving.and_then(|it| it.finish.as_ref()))),
            ("aggfinalextra", Datum::Bool(plain.has_extra)),
            ("aggmfinalextra", Datum::Bool(moving.is_some_and(|it| it.has_extra))),
            ("aggfinalmodify", letter(plain.modify)),
            ("aggmfinalmodify", letter(moving.map_or('r', |it| it.modify))),
            ("aggsortop", Datum::Oid(aggregate.sort_operator.map_or(0, |it| it.0))),
            ("aggtranstype", Datum::Oid(plain.state.oid())),
            ("aggtransspace", Datum::Int4(plain.space)),
            ("aggmtranstype", Datum::Oid(moving.map_or(0, |it| it.state.oid()))),
            ("aggmtransspace", Datum::Int4(moving.map_or(0, |it| it.space))),
            ("agginitval", maybe_text(plain.initial.as_ref())),
            ("aggminitval", maybe_text(moving.and_then(|it| it.initial.as_ref()))),
        ]);
    }
}
