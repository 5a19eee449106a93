//! Rows of `pg_type` for the row types of tables and views.

use std::collections::HashSet;

use cortex_planner::catalog::{
    Catalog,
    edit::{PG_CATALOG, SUPERUSER},
    naming::NAME_BYTES_MAX,
};
use cortex_shard_api::{Datum, Oid};

use super::{
    facts,
    rows::{Rows, letter, oid, text},
};
use crate::row_types;

/// OIDs of the input, output, receive and send functions.
const RECORD_FUNCTIONS: [u32; 4] = [2290, 2291, 2402, 2403];
const ARRAY_FUNCTIONS: [u32; 4] = [750, 751, 2400, 2401];
const ARRAY_SUBSCRIPT_HANDLER: u32 = 6179;

#[derive(Clone, Copy)]
struct Relation<'a> {
    oid: Oid,
    schema: Oid,
    owner: Oid,
    name: &'a str,
}

pub(super) fn push_all(catalog: &Catalog, rows: &mut Rows) {
    let relations = relations(catalog);
    let types = catalog.types.values().map(|ty| (ty.schema, ty.name.clone()));
    let mut taken: HashSet<(Oid, String)> =
        relations.iter().map(|it| (it.schema, it.name.to_owned())).chain(types).collect();
    for relation in relations {
        let (ty, array) = (row_types::of(relation.oid), row_types::array_of(relation.oid));
        rows.push(shared(relation, RECORD_FUNCTIONS).into_iter().chain([
            ("oid", oid(ty)),
            ("typname", text(relation.name)),
            ("typtype", letter('c')),
            ("typcategory", letter('C')),
            ("typrelid", oid(relation.oid)),
            ("typarray", oid(array.unwrap_or(Oid::INVALID))),
        ]));
        let Some(array) = array else { continue };
        rows.push(shared(relation, ARRAY_FUNCTIONS).into_iter().chain([
            ("oid", oid(array)),
            ("typname", text(array_name(relation, &mut taken))),
            ("typtype", letter('b')),
            ("typcategory", letter('A')),
            ("typelem", oid(ty)),
            ("typsubscript", Datum::Oid(ARRAY_SUBSCRIPT_HANDLER)),
        ]));
    }
}

fn relations(catalog: &Catalog) -> Vec<Relation<'_>> {
    let tables = catalog.tables.values().map(|table| Relation {
        oid: table.descriptor.oid,
        schema: table.schema,
        owner: table.owner,
        name: &table.descriptor.name,
    });
    let views = catalog.plain_views().map(|view| Relation {
        oid: view.oid,
        schema: view.schema,
        owner: view.owner,
        name: &view.name,
    });
    let system = facts::listed().map(|facts| Relation {
        oid: facts.oid,
        schema: catalog.schema_by_name(facts.schema).map_or(PG_CATALOG, |schema| schema.oid),
        owner: SUPERUSER,
        name: facts.name,
    });
    tables.chain(views).chain(system).collect()
}

/// Columns that a row type and its array type fill in the same way.
fn shared(relation: Relation<'_>, functions: [u32; 4]) -> [(&'static str, Datum); 12] {
    let [input, output, receive, send] = functions.map(Datum::Oid);
    [
        ("typnamespace", oid(relation.schema)),
        ("typowner", oid(relation.owner)),
        ("typlen", Datum::Int2(-1)),
        ("typisdefined", Datum::Bool(true)),
        ("typdelim", letter(',')),
        ("typinput", input),
        ("typoutput", output),
        ("typreceive", receive),
        ("typsend", send),
        ("typalign", letter('d')),
        ("typstorage", letter('x')),
        ("typtypmod", Datum::Int4(-1)),
    ]
}

/// Puts underscores before the relation's name until the name is free, as PostgreSQL does.
fn array_name(relation: Relation<'_>, taken: &mut HashSet<(Oid, String)>) -> String {
    let mut name = relation.name.to_owned();
    for _ in 0..NAME_BYTES_MAX {
        name.insert(0, '_');
        name.truncate(name.floor_char_boundary(NAME_BYTES_MAX));
        if taken.insert((relation.schema, name.clone())) {
            break;
        }
    }
    name
}
