//! Prints indexes as `pg_get_indexdef` does, and names their columns.

use cortex_shard_api::{
    Oid, ScalarExpr, TypeMod,
    descriptor::{IndexDescriptor, IndexKey},
    key::KeyOrder,
    vector::VectorIndexSpec,
};

use super::{
    Catalog, Deparser, Table, column_names, names::extension_prefix, operator_of, quote,
    quote_literal,
};
use crate::{
    catalog::vector_classes::{VectorMethod, class_of},
    query::expr::function_name,
};

/// Selects the part of an index to print.
#[derive(Clone, Copy, Debug, Default)]
pub struct IndexPart {
    /// The 1-based column to print, or 0 for the whole definition.
    pub column: usize,
    /// Fewer parentheses, as psql asks for.
    pub pretty: bool,
}

/// Returns the text of `pg_get_indexdef`. `index` is a position, or `None` for the primary key.
pub fn index_definition(
    catalog: &Catalog,
    table: &Table,
    index: Option<usize>,
    part: IndexPart,
) -> String {
    definition(catalog, table, index, part, false)
}

/// Returns the EXCLUDE constraint of an index, without its deferrability.
pub(super) fn exclusion_definition(
    catalog: &Catalog,
    table: &Table,
    index: usize,
    pretty: bool,
) -> String {
    definition(catalog, table, Some(index), IndexPart { column: 0, pretty }, true)
}

fn definition(
    catalog: &Catalog,
    table: &Table,
    index: Option<usize>,
    part: IndexPart,
    is_constraint: bool,
) -> String {
    let descriptor = &table.descriptor;
    let index = index.and_then(|index| descriptor.indexes.get(index));
    if let Some((index, spec)) = index.and_then(|index| Some((index, index.vector()?))) {
        return vector_index(catalog, table, index, spec, part);
    }
    let name = |column: usize| quote(&descriptor.columns[column].name);
    let keys: Vec<(String, &str)> = match index {
        Some(index) => {
            let mut written = table.written_keys(index).into_iter();
            let of = |(key, order): (IndexKey<'_>, KeyOrder)| {
                let text = match key {
                    IndexKey::Column(position) => name(position),
                    IndexKey::Expression(it) => {
                        index_key(catalog, table, written.next().unwrap_or(&it.expr), part)
                    }
                };
                let order = match (order.descending, order.nulls_first) {
                    (true, true) => " DESC",
                    (true, false) => " DESC NULLS LAST",
                    (false, true) => " NULLS FIRST",
                    (false, false) => "",
                };
                (text, order)
            };
            index.keys().map(of).collect()
        }
        None => descriptor.primary_key.iter().map(|column| (name(*column), "")).collect(),
    };
    let primary_key_index = table.primary_key_oids.map(|(_, index)| index);
    let oid = index.map(|index| index.oid).or(primary_key_index);
    let included = oid.map(|index| table.included_in(index)).unwrap_or_default();
    if part.column > 0 {
        let keys = keys.into_iter().map(|(text, _)| text);
        let mut all = keys.chain(included.iter().map(|column| name(*column)));
        return all.nth(part.column - 1).unwrap_or_default();
    }
    let class = |place: usize| {
        let class = index.and_then(|index| table.operator_class(index.oid, place));
        let is_of_extension = class.is_some_and(|it| it.ends_with("_trgm_ops"));
        let schema = if is_of_extension { extension_prefix() } else { "" };
        class.map_or(String::new(), |name| format!(" {schema}{name}"))
    };
    let collation = |place: usize| {
        let own = index.and_then(|index| table.index_collation(index.oid, place));
        let written = own.filter(|own| own.is_written);
        written.map_or(String::new(), |it| {
            format!(" COLLATE {}", super::collation_name(catalog, it.collation))
        })
    };
    let keys = keys.iter().enumerate();
    let keys = keys
        .map(|(place, (text, order))| format!("{text}{}{}{order}", collation(place), class(place)));
    let mut keys: Vec<String> = keys.collect();
    let operators = index.iter().filter(|_| is_constraint).flat_map(|it| &it.excludes);
    let types = index.iter().flat_map(|it| it.keys()).map(|(key, _)| key.ty(descriptor));
    for ((key, operator), ty) in keys.iter_mut().zip(operators).zip(types) {
        *key += &match extension_prefix() {
            schema if !schema.is_empty() && ty.is_some_and(|it| it.is_of_extension()) => {
                format!(" WITH OPERATOR({schema}{operator})")
            }
            _ => format!(" WITH {operator}"),
        };
    }
    let primary_key = descriptor.primary_key_name.as_deref().unwrap_or_default();
    let head = match is_constraint {
        true => "EXCLUDE".to_owned(),
        false => format!(
            "CREATE {}INDEX {} ON {}",
            if index.is_none_or(|index| index.is_distinct()) { "UNIQUE " } else { "" },
            quote(index.map_or(primary_key, |index| &index.name)),
            on_table(catalog, table)
        ),
    };
    let mut definition = format!(
        "{head} USING {} ({})",
        index.map_or("btree", |it| table.declared_method(it.oid).unwrap_or(it.stored_method())),
        keys.join(", ")
    );
    definition += &include_clause(table, included);
    if index.is_some_and(|index| index.nulls_not_distinct) {
        definition += " NULLS NOT DISTINCT";
    }
    if let Some(spec) = index.and_then(IndexDescriptor::bm25) {
        let options = cortex_functions::terms::bm25::options(spec).into_iter();
        let options = Vec::from_iter(options.map(|(name, value)| format!("{name}='{value}'")));
        definition += &format!(" WITH ({})", options.join(", "));
    }
    let parameters = oid.into_iter().flat_map(|it| table.storage_parameters(it));
    let parameters = Vec::from_iter(parameters.map(|(name, value)| match quote(&value) == value {
        true => format!("{name}={value}"),
        false => format!("{name}={}", quote_literal(&value)),
    }));
    if !parameters.is_empty() {
        definition += &format!(" WITH ({})", parameters.join(", "));
    }
    if let Some(predicate) = index.and_then(|index| table.written_predicate(index)) {
        let columns = column_names(table);
        let deparser = Deparser { catalog, columns: &columns, pretty: part.pretty };
        let [open, close] = if is_constraint { ["(", ")"] } else { ["", ""] };
        definition += &format!(" WHERE {open}{}{close}", deparser.top(predicate));
    }
    definition
}

/// Returns ` INCLUDE (b, c)`, or an empty string if there are no included columns.
pub fn include_clause(table: &Table, columns: &[usize]) -> String {
    if columns.is_empty() {
        return String::new();
    }
    let names = columns.iter().map(|column| quote(&table.descriptor.columns[*column].name));
    format!(" INCLUDE ({})", names.collect::<Vec<_>>().join(", "))
}

/// Prints an index key, in parentheses unless it is a column or a call.
pub fn index_key(catalog: &Catalog, table: &Table, key: &ScalarExpr, part: IndexPart) -> String {
    let columns = column_names(table);
    Deparser { catalog, columns: &columns, pretty: part.pretty }.index_key(key)
}

fn on_table(catalog: &Catalog, table: &Table) -> String {
    let schema = catalog.schemas.get(&table.schema).map_or("", |schema| schema.name.as_str());
    let only = if table.is_partitioned() { "ONLY " } else { "" };
    format!("{only}{}.{}", quote(schema), quote(&table.descriptor.name))
}

fn vector_index(
    catalog: &Catalog,
    table: &Table,
    index: &IndexDescriptor,
    spec: &VectorIndexSpec,
    part: IndexPart,
) -> String {
    let vector =
        index_key(catalog, table, table.written_keys(index).pop().unwrap_or(&spec.vector), part);
    match part.column {
        0 => {}
        1 => return vector,
        _ => return String::new(),
    }
    let method = VectorMethod::of(spec);
    let class = match class_of(spec) {
        class if method.default_class(spec.vector.ty().ty) == Some(class) => String::new(),
        class => format!(" {}{class}", extension_prefix()),
    };
    let mut definition = format!(
        "CREATE INDEX {} ON {} USING {} ({vector}{class})",
        quote(&index.name),
        on_table(catalog, table),
        method.name()
    );
    if let Some(options) = table.index_options.get(&index.oid) {
        let options: Vec<String> = options
            .iter()
            .map(|(name, value)| format!("{}={}", quote(name), quote_literal(value)))
            .collect();
        definition += &format!(" WITH ({})", options.join(", "));
    }
    if let Some(predicate) = table.written_predicate(index) {
        let columns = column_names(table);
        let deparser = Deparser { catalog, columns: &columns, pretty: part.pretty };
        definition += &format!(" WHERE {}", deparser.top(predicate));
    }
    definition
}

/// Returns the name and type of each index column as in `pg_attribute`: keys, then INCLUDE columns.
pub fn index_columns(table: &Table, index: Oid) -> Vec<(String, TypeMod)> {
    let column = |position: &usize| {
        let column = &table.descriptor.columns[*position];
        (column.name.clone(), column.ty)
    };
    let key = |(key, _): (IndexKey<'_>, KeyOrder)| match key {
        IndexKey::Column(position) => column(&position),
        IndexKey::Expression(expression) => (expression.name.clone(), expression.expr.ty()),
    };
    let found = table.descriptor.indexes.iter().find(|other| other.oid == index);
    let mut columns: Vec<_> = match found.map(|index| (index, index.vector())) {
        None => table.descriptor.primary_key.iter().map(column).collect(),
        Some((_, Some(spec))) => {
            vec![(index_column_name(&spec.vector, table), spec.vector.ty())]
        }
        Some((index, None)) => index.keys().map(key).collect(),
    };
    columns.extend(table.included_in(index).iter().map(column));
    columns
}

/// Names an indexed expression after its column or function, like an output column of a query.
pub fn index_column_name(expr: &ScalarExpr, table: &Table) -> String {
    match expr {
        ScalarExpr::Column { position, .. } => table.descriptor.columns[*position].name.clone(),
        ScalarExpr::Cast { arg, .. } => index_column_name(arg, table),
        ScalarExpr::Call { function, .. } if operator_of(function).is_none() => {
            function_name(function).to_owned()
        }
        _ => "expr".to_owned(),
    }
}

/// Returns the part of the definition after the access method. `index` is as in `index_definition`.
pub fn index_key_list(catalog: &Catalog, table: &Table, index: Option<usize>) -> String {
    let part = IndexPart { column: 0, pretty: true };
    let definition = index_definition(catalog, table, index, part);
    let head = format!(" ON {} USING ", on_table(catalog, table));
    let method_and_keys = definition.split_once(&head).map_or("", |(_, rest)| rest);
    method_and_keys.split_once(' ').map_or("", |(_, keys)| keys).to_owned()
}
