//! Scalar implementations (kernels) of all functions and operators, grouped by family.
//!
//! A kernel receives exactly the argument types of its signature. The kernel of a strict function
//! never receives NULL. `registry::facts` lists the signatures, each family's table assigns
//! kernels to them, and `lower` evaluates them over columns.

use std::sync::LazyLock;

use cortex_shard_api::{SqlType, revision};

use self::{
    call::{Comparison, Implementation},
    table::{Entry, Index, Signature},
};
use crate::session::SESSION_FUNCTIONS;

pub(crate) mod arithmetic;
pub(crate) mod array;
mod assign;
pub mod bits;
pub(crate) mod calendar;
pub mod call;
mod catalogs;
mod collation;
pub mod compare;
mod cortexql;
pub(crate) mod counter;
mod crypto;
pub(crate) mod cube;
pub mod cursor;
pub mod datetime;
mod degrees;
mod domain;
mod earth;
mod first_revision;
pub(crate) mod formatting;
mod hashes;
pub(crate) mod hstore;
pub(crate) mod inet;
pub mod json;
mod json_fields;
mod ltree;

pub(crate) mod macaddr;
pub(crate) mod math;
pub mod money;
pub(crate) mod object_names;
pub mod output;
pub(crate) mod partition_hash;
mod point;
pub(crate) mod range;

mod recent;
mod records;
pub(crate) mod regex;
pub mod series;
mod sets;
pub(crate) mod strings;
pub(crate) mod system;
pub mod table;
// Full-text search, trigrams and `unaccent`.
mod text_search;
mod uuids;
pub mod values;
mod variadic;
pub mod vector;

type IsType = fn(SqlType) -> bool;

/// The tables for signatures with an argument of a certain type. Other types have functions of the
/// same names, so these signatures are looked up nowhere else.
const OF_TYPES: &[(IsType, &[&[Entry]])] = &[
    (SqlType::is_vector, &[vector::FUNCTIONS]),
    (SqlType::is_bits, &[bits::FUNCTIONS]),
    (SqlType::is_text_search, &[text_search::FUNCTIONS, compare::FUNCTIONS]),
    (SqlType::is_network, &[inet::FUNCTIONS, compare::FUNCTIONS]),
    (SqlType::is_macaddr, &[macaddr::FUNCTIONS, compare::FUNCTIONS]),
    (SqlType::is_counter, &[counter::FUNCTIONS]),
    (|ty| ty.element().unwrap_or(ty).is_of_ltree(), &[ltree::FUNCTIONS]),
    (|ty| ty == SqlType::Point, &[point::FUNCTIONS, earth::FUNCTIONS]),
    (|ty| ty == SqlType::Hstore, &[hstore::FUNCTIONS, compare::FUNCTIONS]),
];

/// The tables for all other scalar functions. The first entry that applies is used.
const GENERAL: &[&[Entry]] = &[
    range::FUNCTIONS,
    ltree::CONSTRUCTORS,
    cube::FUNCTIONS,
    earth::FUNCTIONS,
    catalogs::FUNCTIONS,
    money::FUNCTIONS,
    arithmetic::FUNCTIONS,
    math::FUNCTIONS,
    degrees::FUNCTIONS,
    strings::citext::FUNCTIONS,
    strings::FUNCTIONS,
    regex::FUNCTIONS,
    regex::like::FUNCTIONS,
    datetime::FUNCTIONS,
    formatting::FUNCTIONS,
    json::ACCESSORS,
    json::FUNCTIONS,
    json_fields::FUNCTIONS,
    records::FUNCTIONS,
    array::FUNCTIONS,
    assign::FUNCTIONS,
    hashes::FUNCTIONS,
    partition_hash::FUNCTIONS,
    compare::FUNCTIONS,
    cortexql::FUNCTIONS,
    cursor::FUNCTIONS,
    collation::FUNCTIONS,
    domain::FUNCTIONS,
    uuids::FUNCTIONS,
    point::CONSTRUCTORS,
    crypto::FUNCTIONS,
    system::FUNCTIONS,
    counter::FUNCTIONS,
    hstore::FUNCTIONS,
    variadic::FUNCTIONS,
    json::path::FUNCTIONS,
    json::standard::FUNCTIONS,
    json::path::standard::FUNCTIONS,
    recent::FUNCTIONS,
    text_search::FUNCTIONS,
    text_search::TRIGRAM_FUNCTIONS,
    text_search::FUZZY_FUNCTIONS,
];

const SETS: &[&[Entry]] = &[
    text_search::SET_FUNCTIONS,
    json::path::SET_FUNCTIONS,
    sets::SET_FUNCTIONS,
    catalogs::SET_FUNCTIONS,
    hstore::SET_FUNCTIONS,
];

/// The kernels that stored expressions of an earlier release keep, although the function changed.
const FIRST_REVISIONS: &[&[Entry]] = &[
    strings::FIRST_REVISIONS,
    regex::FIRST_REVISIONS,
    regex::like::FIRST_REVISIONS,
    json::FIRST_REVISIONS,
    first_revision::FIRST_REVISIONS,
];

/// The kernels for the ctype C. The first revisions of case conversion handled only ASCII, too.
const ASCII_VARIANTS: &[&[Entry]] = &[
    strings::FIRST_REVISIONS,
    regex::like::FIRST_REVISIONS,
    regex::ASCII_VARIANTS,
    regex::ASCII_SET_VARIANTS,
];

const ICU_VARIANTS: &[&[Entry]] = &[strings::ICU_VARIANTS];

/// Returns the entry that implements a signature.
pub(crate) fn find(signature: &Signature<'_>) -> Option<Entry> {
    static BY_NAME: LazyLock<Index> = LazyLock::new(|| Index::new(GENERAL));
    let search = |tables: &[&[Entry]]| {
        tables.iter().copied().flatten().find(|entry| entry.implements(signature)).copied()
    };
    if signature.returns_set {
        return search(SETS);
    }
    // The comparisons of points and cubes are not part of an order.
    if let Some(comparison) = signature.operator.and_then(|(symbol, _)| comparison(symbol))
        && !signature.args.iter().any(|it| matches!(it, Some(SqlType::Point | SqlType::Cube)))
    {
        return Some(Entry::of(Implementation::Compare(comparison)));
    }
    if SESSION_FUNCTIONS.contains(&signature.name)
        || crate::registry::large_objects::is_large_object_function(signature.name)
    {
        return Some(Entry::of(Implementation::Session));
    }
    let has = |is_type: IsType| signature.args.iter().flatten().any(|ty| is_type(*ty));
    if let Some((_, tables)) = OF_TYPES.iter().find(|(is_type, _)| has(*is_type)) {
        return search(tables);
    }
    let is_arithmetic = arithmetic::is_of_numbers(signature.name);
    BY_NAME.find(signature).or_else(|| is_arithmetic.then(|| search(&[arithmetic::OPERATORS]))?)
}

/// Returns the revision or variant of a function that the suffix of its name selects.
pub(crate) fn variant(name: &str, suffix: &str) -> Option<Implementation> {
    let tables = match suffix {
        revision::FIRST => FIRST_REVISIONS,
        revision::ASCII => ASCII_VARIANTS,
        revision::ICU => ICU_VARIANTS,
        _ => return None,
    };
    let mut entries = tables.iter().copied().flatten();
    entries.find(|entry| entry.names.contains(&name)).map(|entry| entry.implementation)
}

/// Returns all entries of scalar functions.
pub fn entries() -> impl Iterator<Item = &'static Entry> {
    let of_types = OF_TYPES.iter().flat_map(|(_, tables)| tables.iter());
    of_types.chain(GENERAL).copied().flatten()
}

fn comparison(symbol: &str) -> Option<Comparison> {
    Some(match symbol {
        "=" => Comparison::Eq,
        "<>" => Comparison::NotEq,
        "<" => Comparison::Lt,
        "<=" => Comparison::LtEq,
        ">" => Comparison::Gt,
        ">=" => Comparison::GtEq,
        _ => return None,
    })
}
