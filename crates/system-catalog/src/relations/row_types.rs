//! Rows of `pg_type` for the row types of tables and views.

use std::{
    cell::LazyCell,
    collections::{HashMap, HashSet},
};

use cortex_planner::catalog::{
    Catalog,
    edit::{PG_CATALOG, SUPERUSER},
    naming::NAME_BYTES_MAX,
};
use cortex_shard_api::{Datum, Oid};

use super::{
    Source,
    rows::{Rows, letter, oid, text},
    source::Part,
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

pub(super) fn push_all(source: &Source<'_>, rows: &mut Rows) {
    let all = LazyCell::new(|| array_names(source));
    let types = HashSet::from_iter(
        source
            .catalog
            .types
            .values()
            .filter(|it| it.name.starts_with('_'))
            .map(|it| (it.schema, it.name.clone())),
    );
    for relation in relations(source) {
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
        rows.push(
            shared(relation, ARRAY_FUNCTIONS).into_iter().chain([
                ("oid", oid(array)),
                (
                    "typname",
                    text(
                        usual_array_name(source.catalog, &types, relation)
                            .as_ref()
                            .unwrap_or_else(|| &all[&relation.oid]),
                    ),
                ),
                ("typtype", letter('b')),
                ("typcategory", letter('A')),
                ("typelem", oid(ty)),
                ("typsubscript", Datum::Oid(ARRAY_SUBSCRIPT_HANDLER)),
            ]),
        );
    }
}

fn relations<'a>(source: &Source<'a>) -> Vec<Relation<'a>> {
    let catalog = source.catalog;
    let tables = source.tables().map(|table| Relation {
        oid: table.descriptor.oid,
        schema: table.schema,
        owner: table.owner,
        name: &table.descriptor.name,
    });
    let views = source.plain_views().map(|view| Relation {
        oid: view.oid,
        schema: view.schema,
        owner: view.owner,
        name: &view.name,
    });
    let system = source.listed_relations().map(|facts| Relation {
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

/// Returns the name of an array type, unless it depends on the other relations.
fn usual_array_name(
    catalog: &Catalog,
    types: &HashSet<(Oid, String)>,
    relation: Relation<'_>,
) -> Option<String> {
    let key = (relation.schema, format!("_{}", relation.name));
    let is_usual = !relation.name.starts_with('_')
        && key.1.len() + 4 <= NAME_BYTES_MAX
        && !catalog.names.contains_key(&key)
        && !types.contains(&key);
    is_usual.then_some(key.1)
}

/// Returns the name of the array type of each relation.
fn array_names(source: &Source<'_>) -> HashMap<Oid, String> {
    let relations = relations(&Source { part: Part::All, ..*source });
    let types = source.catalog.types.values().map(|ty| (ty.schema, ty.name.clone()));
    let mut taken =
        relations.iter().map(|it| (it.schema, it.name.to_owned())).chain(types).collect();
    let with_array = relations.into_iter().filter(|it| row_types::array_of(it.oid).is_some());
    with_array.map(|it| (it.oid, array_name(it, &mut taken))).collect()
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
