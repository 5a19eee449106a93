//! Builds the information_schema views that can have rows.

use std::sync::Arc;

use cortex_functions::collation::Collation;
use cortex_planner::{
    bind::{collation::Collated, write::updatable_columns},
    catalog::{Catalog, Deferral, Identity, Table, View, deparse, triggers::TriggerEvent},
};
use cortex_shard_api::{Datum, Oid, ShardId, TypeMod, ValueError, descriptor::ReferentialAction};

use super::{
    Source,
    constraints::{Constraint, constraints, parent_index},
    rows::{Rows, maybe_text, text, yes_no},
    source::Fill,
    standard_types::{described, domain_name, domain_of},
    views::{describing_namespace, schema_name},
};

pub const RELATIONS: &[(&str, Fill)] = &[
    ("information_schema_catalog_name", |_, rows| {
        rows.push([("catalog_name", rows.database())]);
        Ok(())
    }),
    ("schemata", schemata),
    ("tables", tables),
    ("columns", columns),
    ("views", views),
    ("sequences", sequences),
    ("table_constraints", table_constraints),
    ("key_column_usage", key_column_usage),
    ("constraint_column_usage", constraint_column_usage),
    ("constraint_table_usage", constraint_table_usage),
    ("referential_constraints", referential_constraints),
    ("check_constraints", check_constraints),
    ("character_sets", character_sets),
    ("collations", collations),
    ("collation_character_set_applicability", collation_character_sets),
    ("view_table_usage", view_table_usage),
];

fn schemata(source: &Source<'_>, rows: &mut Rows) -> Result<(), ValueError> {
    for schema in source.catalog.schemas.values() {
        let owner = source.catalog.role(super::globals::shown_owner(source.catalog, schema));
        rows.push([
            ("catalog_name", rows.database()),
            ("schema_name", text(&schema.name)),
            ("schema_owner", maybe_text(owner.map(|role| &role.name))),
        ]);
    }
    Ok(())
}

/// Returns the views, each with a flag per column that is true if the column can be assigned.
fn views_with_updatable<'a>(source: &Source<'a>) -> Vec<(&'a View, Vec<bool>)> {
    let namespace =
        describing_namespace(Arc::new(source.catalog.clone()), vec!["public".to_owned()]);
    let updatable = |view: &View| updatable_columns(&namespace, view.oid).unwrap_or_default();
    source.plain_views().map(|view| (&**view, updatable(view))).collect()
}

fn tables(source: &Source<'_>, rows: &mut Rows) -> Result<(), ValueError> {
    let mut push = |schema: Datum, name: &str, kind: &str, insertable: bool| {
        rows.push([
            ("table_catalog", rows.database()),
            ("table_schema", schema),
            ("table_name", text(name)),
            ("table_type", text(kind)),
            ("is_insertable_into", yes_no(insertable)),
            ("is_typed", yes_no(false)),
        ]);
    };
    for table in source.tables() {
        if source.catalog.materialized(table.descriptor.oid).is_some() {
            continue;
        }
        let schema = schema_name(source.catalog, table.schema);
        let is_temporary = table.descriptor.shards() == [ShardId::TEMPORARY];
        let kind = if is_temporary { "LOCAL TEMPORARY" } else { "BASE TABLE" };
        push(schema, &table.descriptor.name, kind, true);
    }
    for (view, updatable) in views_with_updatable(source) {
        let schema = schema_name(source.catalog, view.schema);
        push(schema, &view.name, "VIEW", updatable.contains(&true));
    }
    for facts in source.listed_relations() {
        let kind = if facts.kind == 'r' { "BASE TABLE" } else { "VIEW" };
        push(text(facts.schema), facts.name, kind, false);
    }
    Ok(())
}

fn columns(source: &Source<'_>, rows: &mut Rows) -> Result<(), ValueError> {
    for (table, position) in source.live_columns() {
        table_column(source.catalog, table, position, rows);
    }
    for (view, updatable) in views_with_updatable(source) {
        let schema = schema_name(source.catalog, view.schema);
        for (position, (name, ty)) in view.columns.iter().enumerate() {
            let collation = view.collations.get(position).copied().flatten();
            let is_updatable = updatable.get(position) == Some(&true);
            let column =
                ShownColumn { position, name, ty: *ty, not_null: false, collation, is_updatable };
            plain_column(source.catalog, rows, schema.clone(), &view.name, column);
        }
    }
    for facts in source.listed_relations() {
        for (position, column) in facts.columns.iter().enumerate() {
            let (name, ty, not_null) = (column.name, column.ty, column.not_null);
            let column =
                ShownColumn { position, name, ty, not_null, collation: None, is_updatable: false };
            plain_column(source.catalog, rows, text(facts.schema), facts.name, column);
        }
    }
    Ok(())
}

/// A column of a view or a system relation.
struct ShownColumn<'a> {
    position: usize,
    name: &'a str,
    ty: TypeMod,
    not_null: bool,
    collation: Option<Collation>,
    is_updatable: bool,
}

/// Returns a column's collation for information_schema, which omits the database default.
fn shown_collation(ty: TypeMod, declared: Option<Collation>) -> Option<Collation> {
    let collation = Collated::of_column(ty.ty, declared).known();
    collation.filter(|it| *it != Collation::DEFAULT)
}

/// Returns the catalog, schema and name of a collation, or NULLs if there is none.
fn collation_columns(
    catalog: &Catalog,
    rows: &Rows,
    collation: Option<Collation>,
) -> [(&'static str, Datum); 3] {
    let own = collation.and_then(|it| catalog.schema_objects.get(&cortex_shard_api::Oid(it.oid())));
    let schema =
        own.and_then(|it| catalog.schemas.get(&it.schema)).map_or("pg_catalog", |it| &it.name);
    let when_there = |value: Datum| if collation.is_some() { value } else { Datum::Null };
    [
        ("collation_catalog", when_there(rows.database())),
        ("collation_schema", when_there(text(schema))),
        (
            "collation_name",
            maybe_text(own.map(|it| it.name.as_str()).or(collation.map(Collation::name))),
        ),
    ]
}

fn plain_column(
    catalog: &Catalog,
    rows: &mut Rows,
    schema: Datum,
    table: &str,
    column: ShownColumn<'_>,
) {
    let ShownColumn { position, name, ty, not_null, collation, is_updatable } = column;
    let types = described(catalog, rows, ty);
    let [collation_catalog, collation_schema, collation] =
        collation_columns(catalog, rows, shown_collation(ty, collation));
    rows.push(types.into_iter().chain([
        ("table_catalog", rows.database()),
        ("table_schema", schema),
        ("table_name", text(table)),
        ("column_name", text(name)),
        ("ordinal_position", Datum::Int4(position as i32 + 1)),
        ("is_nullable", yes_no(!not_null)),
        collation_catalog,
        collation_schema,
        collation,
        ("dtd_identifier", text((position + 1).to_string())),
        ("is_self_referencing", yes_no(false)),
        ("is_identity", yes_no(false)),
        ("identity_cycle", yes_no(false)),
        ("is_generated", text("NEVER")),
        ("is_updatable", yes_no(is_updatable)),
    ]));
}

fn table_column(catalog: &Catalog, table: &Table, position: usize, rows: &mut Rows) {
    let descriptor = &table.descriptor;
    let column = &descriptor.columns[position];
    let identity = table.columns.get(position).and_then(|extra| extra.identity);
    let sequence = identity.and_then(|_| {
        let owner = Some((descriptor.oid, position));
        catalog.sequences_of(descriptor.oid).find(|sequence| sequence.owned_by == owner)
    });
    let number = |value: Option<i64>| maybe_text(value.map(|value| value.to_string()));
    let spec = sequence.map(|sequence| &sequence.spec);
    let generation = descriptor.generation(position);
    let default = match identity {
        Some(_) => None,
        None => deparse::column_default(catalog, table, position),
    };
    let mut types = described(catalog, rows, column.ty);
    types.extend(
        domain_of(catalog, table, position)
            .into_iter()
            .flat_map(|it| domain_name(catalog, rows, it)),
    );
    let declared = table.columns.get(position).and_then(|extra| extra.collation);
    let [collation_catalog, collation_schema, collation] =
        collation_columns(catalog, rows, shown_collation(column.ty, declared));
    rows.push(types.into_iter().chain([
        ("table_catalog", rows.database()),
        ("table_schema", schema_name(catalog, table.schema)),
        ("table_name", text(&descriptor.name)),
        ("column_name", text(&column.name)),
        ("ordinal_position", Datum::Int4(position as i32 + 1)),
        ("column_default", maybe_text(default.clone().filter(|_| generation.is_none()))),
        ("generation_expression", maybe_text(default.filter(|_| generation.is_some()))),
        ("is_nullable", yes_no(!column.not_null)),
        collation_catalog,
        collation_schema,
        collation,
        ("dtd_identifier", text((position + 1).to_string())),
        ("is_self_referencing", yes_no(false)),
        ("is_identity", yes_no(identity.is_some())),
        (
            "identity_generation",
            maybe_text(identity.map(|identity| match identity {
                Identity::Always => "ALWAYS",
                Identity::ByDefault => "BY DEFAULT",
            })),
        ),
        ("identity_start", number(sequence.map(|sequence| sequence.start()))),
        ("identity_increment", number(spec.map(|spec| spec.increment))),
        ("identity_maximum", number(spec.map(|spec| spec.max))),
        ("identity_minimum", number(spec.map(|spec| spec.min))),
        ("identity_cycle", yes_no(spec.is_some_and(|spec| spec.cycle))),
        ("is_generated", text(if generation.is_some() { "ALWAYS" } else { "NEVER" })),
        ("is_updatable", yes_no(true)),
    ]));
}

fn views(source: &Source<'_>, rows: &mut Rows) -> Result<(), ValueError> {
    let definition = super::views::view_printer(source);
    for (view, updatable) in views_with_updatable(source) {
        let has_trigger = |event| {
            yes_no(view.triggers.iter().any(|it| it.is_for_each_row && it.events.contains(&event)))
        };
        rows.push([
            ("table_catalog", rows.database()),
            ("table_schema", schema_name(source.catalog, view.schema)),
            ("table_name", text(&view.name)),
            ("view_definition", definition(view)),
            ("check_option", text(view.check_option.map_or("none", |it| it.name()).to_uppercase())),
            ("is_updatable", yes_no(updatable.contains(&true))),
            ("is_insertable_into", yes_no(updatable.contains(&true))),
            ("is_trigger_updatable", has_trigger(TriggerEvent::Update)),
            ("is_trigger_deletable", has_trigger(TriggerEvent::Delete)),
            ("is_trigger_insertable_into", has_trigger(TriggerEvent::Insert)),
        ]);
    }
    Ok(())
}

fn sequences(source: &Source<'_>, rows: &mut Rows) -> Result<(), ValueError> {
    for sequence in source.sequences() {
        let identity = sequence.owned_by.is_some_and(|(table, column)| {
            let table = source.catalog.tables.get(&table);
            table.is_some_and(|table| {
                table.columns.get(column).is_some_and(|c| c.identity.is_some())
            })
        });
        // The SQL standard treats the sequence of an identity column as part of the column.
        if identity {
            continue;
        }
        rows.push([
            ("sequence_catalog", rows.database()),
            ("sequence_schema", schema_name(source.catalog, sequence.schema)),
            ("sequence_name", text(&sequence.name)),
            ("data_type", text(sequence.ty.sql_name())),
            ("numeric_precision", Datum::Int4(i32::from(sequence.ty.wire_len()) * 8)),
            ("numeric_precision_radix", Datum::Int4(2)),
            ("numeric_scale", Datum::Int4(0)),
            ("start_value", text(sequence.start().to_string())),
            ("minimum_value", text(sequence.spec.min.to_string())),
            ("maximum_value", text(sequence.spec.max.to_string())),
            ("increment", text(sequence.spec.increment.to_string())),
            ("cycle_option", yes_no(sequence.spec.cycle)),
        ]);
    }
    Ok(())
}

fn each_constraint(source: &Source<'_>, mut visit: impl FnMut(&Table, &Constraint<'_>)) {
    for table in source.tables() {
        // The standard has no EXCLUDE constraints.
        for constraint in constraints(source.catalog, table).into_iter().filter(|it| it.kind != 'x')
        {
            visit(table, &constraint);
        }
    }
}

/// Returns PostgreSQL's name for a NOT NULL constraint, which the standard lists as a check.
fn not_null_name(table: &Table, position: usize) -> String {
    format!("{}_{}_{}_not_null", table.schema, table.descriptor.oid, position + 1)
}

fn table_constraints(source: &Source<'_>, rows: &mut Rows) -> Result<(), ValueError> {
    let mut push = |table: &Table, name: &str, kind: &str, deferral: Option<Deferral>| {
        let mut indexes = table.descriptor.indexes.iter();
        let nulls_distinct = !indexes.any(|index| index.name == name && index.nulls_not_distinct);
        rows.push([
            ("constraint_catalog", rows.database()),
            ("constraint_schema", schema_name(source.catalog, table.schema)),
            ("constraint_name", text(name)),
            ("table_catalog", rows.database()),
            ("table_schema", schema_name(source.catalog, table.schema)),
            ("table_name", text(&table.descriptor.name)),
            ("constraint_type", text(kind)),
            ("is_deferrable", yes_no(deferral.is_some())),
            ("initially_deferred", yes_no(deferral == Some(Deferral::InitiallyDeferred))),
            ("enforced", yes_no(true)),
            ("nulls_distinct", if kind == "UNIQUE" { yes_no(nulls_distinct) } else { Datum::Null }),
        ]);
    };
    each_constraint(source, |table, constraint| {
        let kind = match constraint.kind {
            'p' => "PRIMARY KEY",
            'u' => "UNIQUE",
            'f' => "FOREIGN KEY",
            _ => "CHECK",
        };
        push(table, constraint.name, kind, constraint.deferral);
    });
    for (table, position) in source.live_columns() {
        if table.descriptor.columns[position].not_null {
            push(table, &not_null_name(table, position), "CHECK", None);
        }
    }
    Ok(())
}

fn key_column_usage(source: &Source<'_>, rows: &mut Rows) -> Result<(), ValueError> {
    each_constraint(source, |table, constraint| {
        if constraint.kind == 'c' {
            return;
        }
        let referenced = constraint.foreign_key.and_then(|key| {
            let parent = source.catalog.tables.get(&key.parent)?;
            Some((key, key_columns_of(parent, parent_index(source.catalog, key)?)))
        });
        for (place, column) in constraint.columns.iter().enumerate() {
            let in_unique = referenced.as_ref().and_then(|(key, unique)| {
                unique.iter().position(|other| Some(other) == key.parent_columns.get(place))
            });
            rows.push([
                ("constraint_catalog", rows.database()),
                ("constraint_schema", schema_name(source.catalog, table.schema)),
                ("constraint_name", text(constraint.name)),
                ("table_catalog", rows.database()),
                ("table_schema", schema_name(source.catalog, table.schema)),
                ("table_name", text(&table.descriptor.name)),
                ("column_name", text(&table.descriptor.columns[*column].name)),
                ("ordinal_position", Datum::Int4(place as i32 + 1)),
                (
                    "position_in_unique_constraint",
                    in_unique.map_or(Datum::Null, |place| Datum::Int4(place as i32 + 1)),
                ),
            ]);
        }
    });
    Ok(())
}

/// Columns of a key's index in order.
fn key_columns_of(table: &Table, index: Oid) -> Vec<usize> {
    match table.descriptor.indexes.iter().find(|other| other.oid == index) {
        Some(index) => index.plain_columns().unwrap_or_default(),
        None => table.descriptor.primary_key.clone(),
    }
}

/// The columns a constraint uses: those of the parent for a foreign key.
fn constraint_column_usage(source: &Source<'_>, rows: &mut Rows) -> Result<(), ValueError> {
    each_constraint(source, |table, constraint| {
        let parent = constraint
            .foreign_key
            .and_then(|key| Some((source.catalog.tables.get(&key.parent)?, &key.parent_columns)));
        let (used, columns): (&Table, &Vec<usize>) = match parent {
            Some((parent, columns)) => (parent, columns),
            None => (table, &constraint.columns),
        };
        for column in columns {
            rows.push([
                ("table_catalog", rows.database()),
                ("table_schema", schema_name(source.catalog, used.schema)),
                ("table_name", text(&used.descriptor.name)),
                ("column_name", text(&used.descriptor.columns[*column].name)),
                ("constraint_catalog", rows.database()),
                ("constraint_schema", schema_name(source.catalog, table.schema)),
                ("constraint_name", text(constraint.name)),
            ]);
        }
    });
    Ok(())
}

fn constraint_table_usage(source: &Source<'_>, rows: &mut Rows) -> Result<(), ValueError> {
    each_constraint(source, |table, constraint| {
        if constraint.kind == 'c' {
            return;
        }
        let parent = constraint.foreign_key.and_then(|key| source.catalog.tables.get(&key.parent));
        let used = parent.map_or(table, |parent| &**parent);
        rows.push([
            ("table_catalog", rows.database()),
            ("table_schema", schema_name(source.catalog, used.schema)),
            ("table_name", text(&used.descriptor.name)),
            ("constraint_catalog", rows.database()),
            ("constraint_schema", schema_name(source.catalog, table.schema)),
            ("constraint_name", text(constraint.name)),
        ]);
    });
    Ok(())
}

fn referential_constraints(source: &Source<'_>, rows: &mut Rows) -> Result<(), ValueError> {
    let rule =
        |action: ReferentialAction| text(deparse::action_words(action).unwrap_or("NO ACTION"));
    each_constraint(source, |table, constraint| {
        let Some(key) = constraint.foreign_key else { return };
        let Some(parent) = source.catalog.tables.get(&key.parent) else { return };
        let unique = constraints(source.catalog, parent)
            .into_iter()
            .find(|other| other.kind != 'f' && other.index == constraint.index)
            .map(|other| other.name.to_owned());
        rows.push([
            ("constraint_catalog", rows.database()),
            ("constraint_schema", schema_name(source.catalog, table.schema)),
            ("constraint_name", text(constraint.name)),
            ("unique_constraint_catalog", rows.database()),
            ("unique_constraint_schema", schema_name(source.catalog, parent.schema)),
            ("unique_constraint_name", maybe_text(unique)),
            ("match_option", text(if key.match_full { "FULL" } else { "NONE" })),
            ("update_rule", rule(key.on_update)),
            ("delete_rule", rule(key.on_delete)),
        ]);
    });
    Ok(())
}

fn check_constraints(source: &Source<'_>, rows: &mut Rows) -> Result<(), ValueError> {
    let mut push = |table: &Table, name: &str, clause: String| {
        rows.push([
            ("constraint_catalog", rows.database()),
            ("constraint_schema", schema_name(source.catalog, table.schema)),
            ("constraint_name", text(name)),
            ("check_clause", text(clause)),
        ]);
    };
    each_constraint(source, |table, constraint| {
        let check = constraint.check.and_then(|position| table.descriptor.checks.get(position));
        if let Some(check) = check {
            let columns = deparse::column_names(table);
            let deparser =
                deparse::Deparser { catalog: source.catalog, columns: &columns, pretty: false };
            push(table, &check.name, format!("({})", deparser.top(&check.expr)));
        }
    });
    for (table, position) in source.live_columns() {
        let column = &table.descriptor.columns[position];
        if column.not_null {
            push(table, &not_null_name(table, position), format!("{} IS NOT NULL", column.name));
        }
    }
    Ok(())
}

fn character_sets(_: &Source<'_>, rows: &mut Rows) -> Result<(), ValueError> {
    rows.push([
        ("character_set_name", text("UTF8")),
        ("character_repertoire", text("UCS")),
        ("form_of_use", text("UTF8")),
        ("default_collate_catalog", rows.database()),
    ]);
    Ok(())
}

fn all_collations(catalog: &Catalog) -> impl Iterator<Item = Collation> {
    Collation::all().chain(catalog.schema_objects.values().filter_map(|it| it.collation()))
}

fn collations(source: &Source<'_>, rows: &mut Rows) -> Result<(), ValueError> {
    for collation in all_collations(source.catalog) {
        let [catalog, schema, name] = collation_columns(source.catalog, rows, Some(collation));
        rows.push([catalog, schema, name, ("pad_attribute", text("NO PAD"))]);
    }
    Ok(())
}

fn collation_character_sets(source: &Source<'_>, rows: &mut Rows) -> Result<(), ValueError> {
    for collation in all_collations(source.catalog) {
        let [catalog, schema, name] = collation_columns(source.catalog, rows, Some(collation));
        rows.push([catalog, schema, name, ("character_set_name", text("UTF8"))]);
    }
    Ok(())
}

fn view_table_usage(source: &Source<'_>, rows: &mut Rows) -> Result<(), ValueError> {
    for view in source.catalog.plain_views() {
        for oid in &view.depends_on {
            let Some((schema, name)) = deparse::relation_parts(source.catalog, *oid) else {
                continue;
            };
            rows.push([
                ("view_catalog", rows.database()),
                ("view_schema", schema_name(source.catalog, view.schema)),
                ("view_name", text(&view.name)),
                ("table_catalog", rows.database()),
                ("table_schema", schema_name(source.catalog, schema)),
                ("table_name", text(name)),
            ]);
        }
    }
    Ok(())
}
