//! Typed expressions and definitions as SQL text, the way PostgreSQL prints them.

use std::{collections::HashMap, sync::LazyLock};

use cortex_functions::registry;
use cortex_shard_api::{
    Datum, Oid, ScalarExpr, SqlType, TypeMod,
    descriptor::{ForeignKeyDescriptor, ReferentialAction},
    revision::as_written,
    value::{ValueSettings, text},
};

pub use cortex_functions::quoting::{quote_identifier as quote, quote_literal};

pub use self::index::{
    IndexPart, include_clause, index_column_name, index_columns, index_definition, index_key,
    index_key_list,
};
#[doc(hidden)]
pub use self::names::{collation_name, schema_object_name};
pub use self::names::{with_schemas, with_search_path};
pub use self::view::{
    ViewFormat, identifier, parse_view, print_scalar_condition, print_view, view_definition,
};
use super::{Catalog, ColumnDefault, Deferral, Table, UserType};

/// Internal functions in bound expressions.
mod expanded;
/// Bound expressions.
mod expr;
#[doc(hidden)]
pub mod partition;

/// Line breaks and indentation.
mod layout;

mod node;

mod printer;

/// The clauses of a view's query.
mod query;

/// Its function calls.
mod query_call;

/// Its other expressions.
mod query_expr;

mod query_parts;

/// Its SEARCH and CYCLE clauses.
mod search_cycle;
pub mod sql_body;
mod sql_json;

#[doc(hidden)]
pub mod statistics;

/// Routines and triggers.
pub mod routine;

/// Indexes.
mod index;

/// Views.
mod view;

pub(crate) mod names;

/// Begins a column name that is printed as it is. No identifier contains the character.
const VERBATIM: char = '\0';

/// An operator, and whether an extension has it.
#[derive(Clone, Copy)]
struct OperatorName {
    name: &'static str,
    is_of_extension: bool,
}

/// Maps the signature of an operator's function to the operator's name.
static OPERATORS: LazyLock<HashMap<String, OperatorName>> = LazyLock::new(|| {
    let functions: HashMap<u32, String> = registry::functions()
        .into_iter()
        .map(|function| {
            let name = |oid: &u32| SqlType::from_oid(*oid).map(SqlType::catalog_name);
            let args: Option<Vec<&str>> = function.args.iter().map(name).collect();
            let args = args.unwrap_or_default();
            (function.oid, format!("{}({})", function.name, args.join(",")))
        })
        .collect();
    registry::operators()
        .into_iter()
        .filter_map(|operator| {
            let is_of_extension = Oid::EXTENSIONS.contains(&operator.oid);
            let name = OperatorName { name: operator.name, is_of_extension };
            Some((functions.get(&operator.function)?.clone(), name))
        })
        .collect()
});

/// Prints expressions over one table's columns.
pub struct Deparser<'a> {
    pub catalog: &'a Catalog,
    /// Column names by position. The value of a domain is a column without a name.
    pub columns: &'a [String],
    /// Fewer parentheses, as `pg_get_constraintdef(oid, true)` prints.
    pub pretty: bool,
}

/// Returns keywords such as CURRENT_DATE, which are bound as casts of `now()`.
fn clock_word(arg: &ScalarExpr, to: TypeMod) -> Option<String> {
    let word = match to.ty {
        _ if !matches!(arg, ScalarExpr::Call { function, .. } if &**function == "now()") => {
            return None;
        }
        SqlType::Timestamptz => "CURRENT_TIMESTAMP",
        SqlType::Timestamp => "LOCALTIMESTAMP",
        SqlType::Date => "CURRENT_DATE",
        SqlType::Time => "LOCALTIME",
        SqlType::Timetz => "CURRENT_TIME",
        _ => return None,
    };
    Some(if to.typmod < 0 { word.to_owned() } else { format!("{word}({})", to.typmod) })
}

/// Returns the string of a collation key, and the quoted collation if the statement specifies it
/// there.
fn key_of_string<'e>(
    function: &str,
    args: &'e [ScalarExpr],
) -> Option<(&'e ScalarExpr, Option<&'e str>)> {
    let is_key = function.starts_with("cortex_collation_key(");
    let [value, ScalarExpr::Literal { value: Datum::Text(collation), .. }] = args else {
        return None;
    };
    is_key.then(|| (value, Some(&**collation).filter(|name| name.starts_with('"'))))
}

/// True if the function implements subscript syntax.
fn is_subscript(function: &str) -> bool {
    ["array_subscript(", "array_slice(", "cortex_coordinate("]
        .iter()
        .any(|it| function.starts_with(it))
}

fn operator_of(function: &str) -> Option<OperatorName> {
    let written = as_written(function);
    // Polymorphic functions are listed without argument types.
    let any = || OPERATORS.get(&*format!("{}()", written.split('(').next().unwrap_or_default()));
    OPERATORS.get(&*written).or_else(any).copied()
}

impl From<OperatorName> for node::Operator {
    fn from(OperatorName { name, is_of_extension }: OperatorName) -> node::Operator {
        node::Operator { name: name.to_owned(), is_of_extension }
    }
}

/// Returns a user relation's name for the reader's search path. Returns the OID as text if
/// the relation does not exist.
pub fn relation_name(catalog: &Catalog, oid: Oid) -> String {
    match relation_parts(catalog, oid) {
        Some((schema, name)) => names::relation(catalog, schema, &name),
        None => oid.to_string(),
    }
}

/// Returns a user-defined type's name for the reader's search path.
pub fn user_type_name(catalog: &Catalog, ty: &UserType) -> String {
    names::user_type(catalog, ty.schema, &ty.name)
}

/// Schema and name of a user's relation or index.
pub fn relation_parts(catalog: &Catalog, oid: Oid) -> Option<(Oid, String)> {
    if let Some(table) = catalog.tables.get(&oid) {
        return Some((table.schema, table.descriptor.name.clone()));
    }
    if let Some(view) = catalog.views.get(&oid) {
        return Some((view.schema, view.name.clone()));
    }
    if let Some(sequence) = catalog.sequences.get(&oid) {
        return Some((sequence.schema, sequence.name.clone()));
    }
    let (table, _) = catalog.index(oid)?;
    let name = table.relation_names().into_iter().find(|(index, _)| *index == oid)?.1;
    Some((table.schema, name))
}

/// Column names by position.
pub fn column_names(table: &Table) -> Vec<String> {
    table.descriptor.columns.iter().map(|column| column.name.clone()).collect()
}

/// A column's default, or how it is generated, as `pg_get_expr` prints it.
pub fn column_default(catalog: &Catalog, table: &Table, position: usize) -> Option<String> {
    if let Some(expr) = table.descriptor.generation(position) {
        let columns = &column_names(table);
        return Some(Deparser { catalog, columns, pretty: false }.top(expr));
    }
    Some(default_text(catalog, table.columns.get(position)?.own_default()?))
}

/// Returns the default of a column or domain as `pg_get_expr` prints it.
pub fn default_text(catalog: &Catalog, default: &ColumnDefault) -> String {
    let mut written = &default.expr;
    while let ScalarExpr::Cast { arg, explicit: false, .. } = written {
        written = arg;
    }
    // Without quotes it would be a number of another type, with a cast.
    let quoted = match written {
        ScalarExpr::Literal { value: Datum::Numeric(value), .. } if value.scale() == 0 => {
            Some(("numeric", value.to_string()))
        }
        ScalarExpr::Literal { value: value @ (Datum::Float4(_) | Datum::Float8(_)), ty } => {
            let mut printed = String::new();
            text::format(value, ty.ty, &ValueSettings::default(), &mut printed);
            Some((ty.ty.sql_name(), printed))
        }
        _ => None,
    };
    if let Some((name, value)) = quoted {
        return format!("'{value}'::{name}");
    }
    // A constant that has been made to fit the column is shown without the column's modifier.
    let expr = match &default.expr {
        ScalarExpr::Literal { value, ty } => {
            &ScalarExpr::Literal { value: value.clone(), ty: TypeMod::plain(ty.ty) }
        }
        other => other,
    };
    Deparser { catalog, columns: &[], pretty: false }.top(expr)
}

/// Returns the text of `pg_get_constraintdef`. `name_of` returns a relation's name, qualified if
/// necessary.
pub fn constraint_definition(
    catalog: &Catalog,
    oid: Oid,
    pretty: bool,
    name_of: &dyn Fn(Oid) -> String,
) -> Option<String> {
    let mut domains = catalog.types.values().filter_map(|ty| ty.domain());
    if let Some(check) = domains.find_map(|it| it.checks.iter().find(|check| check.oid == oid)) {
        let expr = Deparser { catalog, columns: &[String::new()], pretty }.top(&check.expr);
        let validity = if check.not_valid { " NOT VALID" } else { "" };
        return Some(format!("CHECK ({expr}){validity}"));
    }
    let table =
        catalog.table_of_part(oid).filter(|table| table.constraint_oids().contains(&oid))?;
    let names = column_names(table);
    let list = |columns: &mut dyn Iterator<Item = usize>| -> String {
        columns.map(|column| quote(&names[column])).collect::<Vec<_>>().join(", ")
    };
    let descriptor = &table.descriptor;
    let included = |index: Oid| include_clause(table, table.included_in(index));
    if let Some((constraint, index)) = table.primary_key_oids
        && constraint == oid
    {
        let columns = list(&mut descriptor.primary_key.iter().copied());
        return Some(format!("PRIMARY KEY ({columns}){}", included(index)));
    }
    if let Some((_, _, position)) = table.unique_constraints.iter().find(|(c, _, _)| *c == oid) {
        let index = descriptor.indexes.get(*position)?;
        if index.is_exclusion() {
            return Some(
                index::exclusion_definition(catalog, table, *position, pretty)
                    + deferral_words(table, index.oid),
            );
        }
        let columns = list(&mut index.columns.iter().filter_map(|column| column.column));
        let deferral = deferral_words(table, index.oid);
        let nulls = if index.nulls_not_distinct { " NULLS NOT DISTINCT" } else { "" };
        return Some(format!("UNIQUE{nulls} ({columns}){}{deferral}", included(index.oid)));
    }
    let validity = if table.not_valid.contains(&oid) { " NOT VALID" } else { "" };
    if let Some(check) = descriptor.checks.iter().find(|check| check.oid == oid) {
        let (condition, validity) = match &check.expr {
            // The parser's form of NOT ENFORCED.
            ScalarExpr::Coalesce { args, .. }
                if let [
                    ScalarExpr::Literal { value: cortex_shard_api::Datum::Bool(true), .. },
                    condition,
                ] = &args[..] =>
            {
                (condition, " NOT ENFORCED")
            }
            condition => (condition, validity),
        };
        let expr = Deparser { catalog, columns: &names, pretty }.top(condition);
        let inheritance = if table.no_inherit.contains(&oid) { " NO INHERIT" } else { "" };
        return Some(format!("CHECK ({expr}){inheritance}{validity}"));
    }
    let key = descriptor.foreign_keys.iter().find(|key| key.oid == oid)?;
    let columns = list(&mut key.columns.iter().copied());
    let mut out = foreign_key_definition(catalog, key, columns, name_of);
    if !key.delete_sets.is_empty() {
        out += &format!(" ({})", list(&mut key.delete_sets.iter().copied()));
    }
    out += deferral_words(table, oid);
    Some(out + validity)
}

/// Returns the deferrability clause of a constraint (`Table::deferrable`).
fn deferral_words(table: &Table, constraint: Oid) -> &'static str {
    match table.deferrable.get(&constraint) {
        None => "",
        Some(Deferral::InitiallyImmediate) => " DEFERRABLE",
        Some(Deferral::InitiallyDeferred) => " DEFERRABLE INITIALLY DEFERRED",
    }
}

fn foreign_key_definition(
    catalog: &Catalog,
    key: &ForeignKeyDescriptor,
    columns: String,
    name_of: &dyn Fn(Oid) -> String,
) -> String {
    let parent_columns: Vec<String> = catalog
        .tables
        .get(&key.parent)
        .map(|parent| {
            let name = |column: &usize| quote(&parent.descriptor.columns[*column].name);
            key.parent_columns.iter().map(name).collect()
        })
        .unwrap_or_default();
    let mut out = format!(
        "FOREIGN KEY ({columns}) REFERENCES {}({})",
        name_of(key.parent),
        parent_columns.join(", ")
    );
    if key.match_full {
        out += " MATCH FULL";
    }
    for (event, action) in [("UPDATE", key.on_update), ("DELETE", key.on_delete)] {
        if let Some(action) = action_words(action) {
            out += &format!(" ON {event} {action}");
        }
    }
    out
}

/// Returns the SQL keywords of an action, or `None` for the default, NO ACTION.
pub fn action_words(action: ReferentialAction) -> Option<&'static str> {
    match action {
        ReferentialAction::NoAction => None,
        ReferentialAction::Restrict => Some("RESTRICT"),
        ReferentialAction::Cascade => Some("CASCADE"),
        ReferentialAction::SetNull => Some("SET NULL"),
        ReferentialAction::SetDefault => Some("SET DEFAULT"),
    }
}
