//! Lists the built-in types, functions, operators and other fixed objects, with PostgreSQL's OIDs.

use std::collections::{HashMap, HashSet};

use cortex_functions::{
    collation::PG_COLLATION,
    registry::{self, Volatility},
};
use cortex_planner::catalog::edit::{PG_CATALOG, PUBLIC, SUPERUSER};
use cortex_shard_api::{Datum, Oid, SqlType, ValueError};

use super::{
    Source,
    rows::{Rows, array, letter, oid, oid_array, parse, text, text_array},
    source::Fill,
};
use crate::administration::FUNCTIONS;

pub const RELATIONS: &[(&str, Fill)] = &[
    ("pg_language", |_, rows| rows.push_text(include_str!("facts/pg_language.tsv"), |_| true)),
    ("pg_conversion", |_, rows| rows.push_text(include_str!("facts/pg_conversion.tsv"), |_| true)),
    ("pg_collation", |source, rows| {
        rows.push_text(PG_COLLATION, |_| true)?;
        super::definitions::push_collations(source.catalog, rows);
        Ok(())
    }),
    ("pg_amop", |_, rows| rows.push_text(include_str!("facts/pg_amop.tsv"), |_| true)),
    ("pg_amproc", |_, rows| rows.push_text(include_str!("facts/pg_amproc.tsv"), |_| true)),
    ("pg_aggregate", pg_aggregate),
    ("pg_proc", pg_proc),
    ("pg_operator", pg_operator),
    ("pg_cast", pg_cast),
];

pub(super) const INTERNAL_LANGUAGE: Oid = Oid(12);

/// Returns the schema of a built-in function or operator. Extensions use public, as in PostgreSQL.
fn schema_of(object: u32) -> Oid {
    if Oid::EXTENSIONS.contains(&object) { PUBLIC } else { PG_CATALOG }
}

fn pg_aggregate(source: &Source<'_>, rows: &mut Rows) -> Result<(), ValueError> {
    super::definitions::push_aggregates(source.catalog, rows);
    let ours: HashSet<String> = registry::functions()
        .into_iter()
        .filter(|function| function.kind == 'a')
        .map(|function| function.oid.to_string())
        .collect();
    rows.push_text(include_str!("facts/pg_aggregate.tsv"), |fields| {
        fields.first().is_some_and(|oid| ours.contains(*oid))
    })
}

fn pg_proc(source: &Source<'_>, rows: &mut Rows) -> Result<(), ValueError> {
    source
        .catalog
        .routines
        .values()
        .for_each(|it| super::routines::push_routine(source.catalog, it, rows));
    let named = named_arguments().map(|row| (row[0], row));
    let named: HashMap<&str, [&str; 6]> = named.collect();
    for function in registry::functions() {
        let [_, all_types, modes, names, ..] =
            named.get(&*function.oid.to_string()).copied().unwrap_or(["\\N"; 6]);
        let volatility = match function.volatility {
            Volatility::Immutable => 'i',
            Volatility::Stable => 's',
            Volatility::Volatile => 'v',
        };
        rows.push([
            ("oid", Datum::Oid(function.oid)),
            ("proname", text(function.name)),
            ("pronamespace", oid(schema_of(function.oid))),
            ("proowner", oid(SUPERUSER)),
            ("prolang", oid(INTERNAL_LANGUAGE)),
            ("procost", Datum::Float4(1.0)),
            ("prorows", Datum::Float4(if function.returns_set { 1000.0 } else { 0.0 })),
            ("provariadic", Datum::Oid(function.variadic)),
            ("prokind", letter(function.kind)),
            ("proisstrict", Datum::Bool(function.strict)),
            ("proretset", Datum::Bool(function.returns_set)),
            ("provolatile", letter(volatility)),
            ("proparallel", letter('s')),
            ("pronargs", Datum::Int2(function.args.len() as i16)),
            ("pronargdefaults", Datum::Int2(function.defaults as i16)),
            ("prorettype", Datum::Oid(function.returns)),
            ("proargtypes", oid_array(function.args)),
            ("proallargtypes", parse(SqlType::Array(&SqlType::Oid), all_types)?),
            ("proargmodes", parse(SqlType::Array(&SqlType::Char), modes)?),
            ("proargnames", parse(SqlType::Array(&SqlType::Text), names)?),
            ("prosrc", text(function.source)),
        ]);
    }
    administration(rows);
    for line in include_str!("facts/pg_proc_support.tsv").lines() {
        let fields: Vec<&str> = line.split('\t').collect();
        let [id, name, _, _, _, returns, args, strict, volatility, set, count, source] = fields[..]
        else {
            continue;
        };
        let number = |text: &str| text.parse().unwrap_or(0);
        rows.push([
            ("oid", Datum::Oid(number(id))),
            ("proname", text(name)),
            ("pronamespace", oid(schema_of(number(id)))),
            ("proowner", oid(SUPERUSER)),
            ("prolang", oid(INTERNAL_LANGUAGE)),
            ("procost", Datum::Float4(1.0)),
            ("prokind", letter('f')),
            ("proisstrict", Datum::Bool(strict == "t")),
            ("proretset", Datum::Bool(set == "t")),
            ("provolatile", text(volatility)),
            ("proparallel", letter('s')),
            ("pronargs", Datum::Int2(count.parse().unwrap_or(0))),
            ("prorettype", Datum::Oid(number(returns))),
            ("proargtypes", oid_array(args.split_whitespace().map(number))),
            ("prosrc", text(source)),
        ]);
    }
    Ok(())
}

/// Adds the administration functions.
fn administration(rows: &mut Rows) {
    for function in FUNCTIONS {
        let types = || function.arguments.iter().map(|argument| argument.ty.oid());
        let columns = || function.columns.iter().filter(|_| function.returns_table);
        let all = types().chain(columns().map(|(_, ty)| ty.oid()));
        let names = function.arguments.iter().map(|argument| argument.name);
        let names = names.chain(columns().map(|(name, _)| *name)).map(str::to_owned);
        let modes = function.arguments.iter().map(|_| 'i').chain(columns().map(|_| 't'));
        let modes = modes.map(letter).collect();
        rows.push([
            ("oid", Datum::Oid(function.oid)),
            ("proname", text(function.name)),
            ("pronamespace", oid(function.namespace())),
            ("proowner", oid(SUPERUSER)),
            ("prolang", oid(INTERNAL_LANGUAGE)),
            ("procost", Datum::Float4(1.0)),
            ("prorows", Datum::Float4(if function.returns_table { 1000.0 } else { 0.0 })),
            ("prokind", letter('f')),
            ("proretset", Datum::Bool(function.returns_table)),
            ("provolatile", letter('v')),
            ("proparallel", letter('u')),
            ("pronargs", Datum::Int2(function.arguments.len() as i16)),
            ("pronargdefaults", Datum::Int2(function.defaults() as i16)),
            ("prorettype", Datum::Oid(function.result_type().oid())),
            ("proargtypes", oid_array(types())),
            ("proallargtypes", if function.returns_table { oid_array(all) } else { Datum::Null }),
            (
                "proargmodes",
                if function.returns_table { array(SqlType::Char, modes) } else { Datum::Null },
            ),
            ("proargnames", text_array(names)),
            ("prosrc", text(function.name)),
        ]);
    }
}

/// Returns OID, name and argument types of the non-callable support functions of types and
/// aggregates.
pub fn support_functions() -> impl Iterator<Item = (u32, &'static str, Vec<u32>)> {
    include_str!("facts/pg_proc_support.tsv").lines().filter_map(|line| {
        let fields: Vec<&str> = line.split('\t').collect();
        let args = fields.get(6)?.split_whitespace().filter_map(|oid| oid.parse().ok());
        Some((fields.first()?.parse().ok()?, *fields.get(1)?, args.collect()))
    })
}

/// Returns the argument names of built-in functions: OID, all types, modes, names, and the output
/// of `pg_get_function_arguments` and `pg_get_function_identity_arguments`.
pub fn named_arguments() -> impl Iterator<Item = [&'static str; 6]> {
    let lines = include_str!("facts/pg_proc_arguments.tsv").lines();
    lines.filter_map(|line| line.split('\t').collect::<Vec<_>>().try_into().ok())
}

fn pg_operator(source: &Source<'_>, rows: &mut Rows) -> Result<(), ValueError> {
    super::definitions::push_operators(source.catalog, rows);
    for operator in registry::operators() {
        rows.push([
            ("oid", Datum::Oid(operator.oid)),
            ("oprname", text(operator.name)),
            ("oprnamespace", oid(schema_of(operator.oid))),
            ("oprowner", oid(SUPERUSER)),
            ("oprkind", letter(if operator.left == 0 { 'l' } else { 'b' })),
            ("oprcanmerge", Datum::Bool(operator.can_merge)),
            ("oprcanhash", Datum::Bool(operator.can_hash)),
            ("oprleft", Datum::Oid(operator.left)),
            ("oprright", Datum::Oid(operator.right)),
            ("oprresult", Datum::Oid(operator.result)),
            ("oprcom", Datum::Oid(operator.commutator)),
            ("oprnegate", Datum::Oid(operator.negator)),
            ("oprcode", Datum::Oid(operator.function)),
        ]);
    }
    Ok(())
}

fn pg_cast(_: &Source<'_>, rows: &mut Rows) -> Result<(), ValueError> {
    for cast in registry::casts() {
        rows.push([
            ("oid", Datum::Oid(cast.oid)),
            ("castsource", Datum::Oid(cast.source)),
            ("casttarget", Datum::Oid(cast.target)),
            ("castfunc", Datum::Oid(cast.function)),
            ("castcontext", letter(cast.context)),
            ("castmethod", letter(cast.method)),
        ]);
    }
    Ok(())
}
