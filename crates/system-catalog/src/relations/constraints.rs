//! Builds the rows of pg_constraint.

use cortex_planner::catalog::{Catalog, Deferral, Table, deparse};
use cortex_shard_api::{
    Datum, Oid, SqlType, ValueError,
    descriptor::{ForeignKeyDescriptor, ReferentialAction},
};

use super::{
    Source,
    rows::{Rows, int2_array, letter, oid, oid_array, text},
    source::Fill,
};

pub const RELATIONS: &[(&str, Fill)] = &[("pg_constraint", pg_constraint)];

/// A constraint of a table.
pub struct Constraint<'a> {
    pub oid: Oid,
    pub name: &'a str,
    /// The value of `contype`: p, u, x, c or f.
    pub kind: char,
    pub columns: Vec<usize>,
    /// The backing index. For a foreign key, the index of the referenced table.
    pub index: Oid,
    pub foreign_key: Option<&'a ForeignKeyDescriptor>,
    /// Position in `descriptor.checks`.
    pub check: Option<usize>,
    /// `None`: NOT DEFERRABLE.
    pub deferral: Option<Deferral>,
}

/// All constraints of a table.
pub fn constraints<'a>(catalog: &Catalog, table: &'a Table) -> Vec<Constraint<'a>> {
    let descriptor = &table.descriptor;
    let mut constraints = Vec::new();
    if let (Some((constraint, index)), Some(name)) =
        (table.primary_key_oids, &descriptor.primary_key_name)
    {
        constraints.push(Constraint {
            oid: constraint,
            name,
            kind: 'p',
            columns: descriptor.primary_key.clone(),
            index,
            foreign_key: None,
            check: None,
            deferral: None,
        });
    }
    for (constraint, name, index) in &table.unique_constraints {
        let Some(index) = descriptor.indexes.get(*index) else { continue };
        constraints.push(Constraint {
            oid: *constraint,
            name,
            kind: if index.is_exclusion() { 'x' } else { 'u' },
            columns: index.columns.iter().filter_map(|it| it.column).collect(),
            index: index.oid,
            foreign_key: None,
            check: None,
            deferral: table.deferrable.get(&index.oid).copied(),
        });
    }
    for (position, check) in descriptor.checks.iter().enumerate() {
        // The checks of a domain are listed with the domain.
        if check.oid == Oid::INVALID {
            continue;
        }
        constraints.push(Constraint {
            oid: check.oid,
            name: &check.name,
            kind: 'c',
            columns: check_columns(&check.expr),
            index: Oid::INVALID,
            foreign_key: None,
            check: Some(position),
            deferral: None,
        });
    }
    for key in table.own_foreign_keys() {
        constraints.push(Constraint {
            oid: key.oid,
            name: &key.name,
            kind: 'f',
            columns: key.columns.clone(),
            index: parent_index(catalog, key).unwrap_or(Oid::INVALID),
            foreign_key: Some(key),
            check: None,
            deferral: table.deferrable.get(&key.oid).copied(),
        });
    }
    constraints
}

fn check_columns(expr: &cortex_shard_api::ScalarExpr) -> Vec<usize> {
    let mut used = std::collections::BTreeSet::new();
    cortex_planner::bind::ddl::plan::columns_of(expr, &mut used);
    used.into_iter().collect()
}

/// Returns the unique index that a foreign key references.
pub fn parent_index(catalog: &Catalog, key: &ForeignKeyDescriptor) -> Option<Oid> {
    let parent = catalog.tables.get(&key.parent)?;
    let sorted = |mut columns: Vec<usize>| {
        columns.sort_unstable();
        columns
    };
    let wanted = sorted(key.parent_columns.clone());
    if let Some((_, index)) = parent.primary_key_oids
        && sorted(parent.descriptor.primary_key.clone()) == wanted
    {
        return Some(index);
    }
    let index = parent.descriptor.indexes.iter().find(|index| {
        index.unique && index.plain_columns().is_some_and(|columns| sorted(columns) == wanted)
    })?;
    Some(index.oid)
}

fn pg_constraint(source: &Source<'_>, rows: &mut Rows) -> Result<(), ValueError> {
    let lists_not_null = super::version_18::is_reported(source.session);
    for table in source.tables() {
        for constraint in constraints(source.catalog, table) {
            push(source.catalog, table, &constraint, rows);
        }
        if lists_not_null {
            push_not_null(source.catalog, table, rows);
        }
    }
    for ty in source.types() {
        for check in ty.domain().into_iter().flat_map(|domain| &domain.checks) {
            let columns = &[String::new()];
            let deparser = deparse::Deparser { catalog: source.catalog, columns, pretty: false };
            rows.push([
                ("oid", oid(check.oid)),
                ("conname", text(&check.name)),
                ("connamespace", oid(ty.schema)),
                ("contype", letter('c')),
                ("convalidated", Datum::Bool(!check.not_valid)),
                ("contypid", oid(ty.oid)),
                ("confupdtype", letter(' ')),
                ("confdeltype", letter(' ')),
                ("confmatchtype", letter(' ')),
                ("conislocal", Datum::Bool(true)),
                ("conkey", Datum::Null),
                ("conbin", text(deparser.top(&check.expr))),
            ]);
        }
    }
    Ok(())
}

/// Adds the rows of NOT NULL, from which pg_dump 18 takes it. Their OIDs and names are not stored.
fn push_not_null(catalog: &Catalog, table: &Table, rows: &mut Rows) {
    let descriptor = &table.descriptor;
    for (position, column) in descriptor.live_columns().filter(|it| it.1.not_null) {
        let hash =
            xxhash_rust::xxh3::xxh3_64_with_seed(&position.to_le_bytes(), descriptor.oid.0.into());
        let name = cortex_planner::catalog::naming::choose(
            &descriptor.name,
            Some(&column.name),
            "not_null",
            |_| false,
        );
        let has_it = |parent: &Table| {
            parent
                .descriptor
                .column(&column.name)
                .is_some_and(|at| parent.descriptor.columns[at].not_null)
        };
        let n_parents = catalog.parents(table).filter(|it| has_it(it)).count();
        rows.push([
            ("oid", Datum::Oid(hash as u32 | 0xf000_0000)),
            ("conname", text(name)),
            ("connamespace", oid(table.schema)),
            ("contype", letter('n')),
            ("convalidated", Datum::Bool(true)),
            ("conrelid", oid(descriptor.oid)),
            ("confupdtype", letter(' ')),
            ("confdeltype", letter(' ')),
            ("confmatchtype", letter(' ')),
            ("conislocal", Datum::Bool(n_parents == 0 || !table.is_partition())),
            ("coninhcount", Datum::Int4(n_parents as i32)),
            ("conkey", int2_array([position as i16 + 1])),
        ]);
    }
}

/// Returns the constraint of a partition's parent that this one implements.
fn origin(catalog: &Catalog, table: &Table, constraint: &Constraint<'_>) -> Option<Oid> {
    if constraint.foreign_key.is_some() {
        return table.lineage.origins.get(&constraint.oid).copied();
    }
    let index = *table.lineage.origins.get(&constraint.index)?;
    let mut of_parent = constraints(catalog, catalog.index(index)?.0).into_iter();
    of_parent.find(|it| it.index == index && it.foreign_key.is_none()).map(|it| it.oid)
}

fn push(catalog: &Catalog, table: &Table, constraint: &Constraint<'_>, rows: &mut Rows) {
    let numbers = |columns: &[usize]| int2_array(columns.iter().map(|column| *column as i16 + 1));
    let key = constraint.foreign_key;
    let delete_sets = key.map(|key| &key.delete_sets).filter(|columns| !columns.is_empty());
    let letter_of = |action: Option<ReferentialAction>| letter(action.map_or(' ', action_letter));
    let names = deparse::column_names(table);
    let check = constraint.check.and_then(|position| table.descriptor.checks.get(position));
    let exclusion =
        table.descriptor.indexes.iter().find(|it| it.oid == constraint.index && it.is_exclusion());
    let origin = origin(catalog, table, constraint);
    let is_local = origin.is_none() && !table.lineage.inherited_checks.contains(&constraint.oid);
    let n_parents = match check {
        Some(check) => catalog.n_check_parents(table, &check.name),
        None => usize::from(origin.is_some()),
    };
    let is_inherited = match constraint.kind {
        'c' => !table.no_inherit.contains(&constraint.oid),
        _ => origin.is_some() || key.is_some() && table.is_partitioned(),
    };
    let equality = |columns: &[usize]| {
        oid_array(
            columns.iter().map(|column| operator_of("=", table.descriptor.columns[*column].ty.ty)),
        )
    };
    rows.push([
        ("oid", oid(constraint.oid)),
        ("conname", text(constraint.name)),
        ("connamespace", oid(table.schema)),
        ("contype", letter(constraint.kind)),
        ("condeferrable", Datum::Bool(constraint.deferral.is_some())),
        ("condeferred", Datum::Bool(constraint.deferral == Some(Deferral::InitiallyDeferred))),
        ("convalidated", Datum::Bool(!table.not_valid.contains(&constraint.oid))),
        ("conrelid", oid(table.descriptor.oid)),
        ("conindid", oid(constraint.index)),
        ("confrelid", oid(key.map_or(Oid::INVALID, |key| key.parent))),
        ("confupdtype", letter_of(key.map(|key| key.on_update))),
        ("confdeltype", letter_of(key.map(|key| key.on_delete))),
        ("confmatchtype", letter(key.map_or(' ', |key| if key.match_full { 'f' } else { 's' }))),
        ("confdelsetcols", delete_sets.map_or(Datum::Null, |columns| numbers(columns))),
        ("conparentid", oid(origin.unwrap_or(Oid::INVALID))),
        ("conislocal", Datum::Bool(is_local)),
        ("coninhcount", Datum::Int4(n_parents as i32)),
        ("connoinherit", Datum::Bool(!is_inherited)),
        (
            "conkey",
            exclusion.map_or_else(
                || numbers(&constraint.columns),
                |index| {
                    int2_array(
                        index.columns.iter().map(|it| it.column.map_or(0, |at| at as i16 + 1)),
                    )
                },
            ),
        ),
        (
            "conexclop",
            exclusion.map_or(Datum::Null, |index| {
                let keys = index.keys().zip(&index.excludes);
                oid_array(keys.filter_map(|((key, _), name)| {
                    Some(operator_of(name, key.ty(&table.descriptor)?))
                }))
            }),
        ),
        ("confkey", key.map_or(Datum::Null, |key| numbers(&key.parent_columns))),
        ("conpfeqop", key.map_or(Datum::Null, |key| equality(&key.columns))),
        ("conppeqop", key.map_or(Datum::Null, |key| equality(&key.columns))),
        ("conffeqop", key.map_or(Datum::Null, |key| equality(&key.columns))),
        (
            "conbin",
            check.map_or(Datum::Null, |check| {
                let deparser = deparse::Deparser { catalog, columns: &names, pretty: false };
                text(deparser.top(&check.expr))
            }),
        ),
    ]);
}

/// Returns the OID of an operator between two values of a type, or 0.
fn operator_of(name: &str, ty: SqlType) -> u32 {
    let ty = match ty {
        SqlType::Varchar => SqlType::Text,
        SqlType::Cidr => SqlType::Inet,
        ty if ty.is_oid_like() => SqlType::Oid,
        ty => ty,
    };
    let operand = match ty {
        SqlType::Range(ty) if ty.is_multirange() => 4537,
        SqlType::Range(_) => 3831,
        ty => ty.oid(),
    };
    cortex_functions::registry::operators()
        .into_iter()
        .find(|op| op.name == name && op.left == operand && op.right == operand)
        .map_or(0, |operator| operator.oid)
}

fn action_letter(action: ReferentialAction) -> char {
    match action {
        ReferentialAction::NoAction => 'a',
        ReferentialAction::Restrict => 'r',
        ReferentialAction::Cascade => 'c',
        ReferentialAction::SetNull => 'n',
        ReferentialAction::SetDefault => 'd',
    }
}
