//! The system relations that describe the user's routines and triggers.

use cortex_planner::catalog::{
    Catalog, Deferral,
    deparse::routine as text_of,
    dependencies::Object,
    routines::{BodyForm, DeclaredType, ParameterMode, Routine},
    triggers::{Trigger, TriggerEvent, TriggerMode, TriggerTiming},
};
use cortex_shard_api::{Datum, Oid, SqlType, ValueError};

use super::{
    Source,
    privileges::acl_of,
    rows::{Rows, array, int2_array, letter, maybe_text, oid, oid_array, text, text_array},
    source::Fill,
};

pub const RELATIONS: &[(&str, Fill)] = &[("pg_trigger", pg_trigger)];
pub const STANDARD_RELATIONS: &[(&str, Fill)] = &[
    ("routines", routines),
    ("parameters", parameters),
    ("triggers", triggers),
    ("routine_column_usage", |source, rows| usage(source, rows, "column")),
    ("routine_routine_usage", |source, rows| usage(source, rows, "routine")),
    ("routine_sequence_usage", |source, rows| usage(source, rows, "sequence")),
    ("routine_table_usage", |source, rows| usage(source, rows, "table")),
];

fn mode_letter(mode: ParameterMode) -> char {
    match mode {
        ParameterMode::In => 'i',
        ParameterMode::Out => 'o',
        ParameterMode::InOut => 'b',
        ParameterMode::Variadic => 'v',
        ParameterMode::Table => 't',
    }
}

/// Adds a routine to `pg_proc`.
pub(super) fn push_routine(catalog: &Catalog, routine: &Routine, rows: &mut Rows) {
    let (options, all) = (&routine.options, &routine.parameters);
    let only_if = |is_needed: bool, value: Datum| if is_needed { value } else { Datum::Null };
    let has_modes = all.iter().any(|it| it.mode != ParameterMode::In);
    let defaults: Vec<&str> = all.iter().filter_map(|it| it.default.as_deref()).collect();
    let variadic = all.iter().find(|it| it.mode == ParameterMode::Variadic).map(|it| match it.ty {
        DeclaredType::Value(ty, _) => ty.ty.element().map_or(0, SqlType::oid),
        DeclaredType::Pseudo(_) => 2283,
    });
    let (kind, language, source) = match routine.form {
        _ if routine.aggregate.is_some() => {
            ('a', super::builtins::INTERNAL_LANGUAGE, "aggregate_dummy")
        }
        form => (
            if routine.is_procedure { 'p' } else { 'f' },
            routine.language.oid(),
            if form == BodyForm::Quoted { routine.body.as_str() } else { "" },
        ),
    };
    rows.push([
        ("oid", oid(routine.oid)),
        ("proname", text(&routine.name)),
        ("pronamespace", oid(routine.schema)),
        ("proowner", oid(routine.owner)),
        ("prolang", oid(language)),
        ("procost", Datum::Float4(options.cost)),
        ("prorows", Datum::Float4(if routine.returns_set { options.rows } else { 0.0 })),
        ("provariadic", Datum::Oid(variadic.unwrap_or(0))),
        ("prokind", letter(kind)),
        ("prosecdef", Datum::Bool(options.is_security_definer)),
        ("proleakproof", Datum::Bool(options.is_leakproof)),
        ("proisstrict", Datum::Bool(options.is_strict)),
        ("proretset", Datum::Bool(routine.returns_set)),
        ("provolatile", text(options.volatility.keyword()[..1].to_lowercase())),
        ("proparallel", letter(options.parallel)),
        ("pronargs", Datum::Int2(routine.inputs().count() as i16)),
        ("pronargdefaults", Datum::Int2(defaults.len() as i16)),
        ("prorettype", Datum::Oid(routine.returns.oid())),
        ("proargtypes", oid_array(routine.inputs().map(|it| it.ty.oid()))),
        ("proallargtypes", only_if(has_modes, oid_array(all.iter().map(|it| it.ty.oid())))),
        (
            "proargmodes",
            only_if(
                has_modes,
                array(SqlType::Char, all.iter().map(|it| letter(mode_letter(it.mode))).collect()),
            ),
        ),
        (
            "proargnames",
            only_if(
                all.iter().any(|it| it.name.is_some()),
                text_array(all.iter().map(|it| it.name.clone().unwrap_or_default())),
            ),
        ),
        ("proargdefaults", only_if(!defaults.is_empty(), text(defaults.join(", ")))),
        ("prosrc", text(source)),
        ("prosqlbody", maybe_text(text_of::sql_body(routine))),
        (
            "proconfig",
            only_if(
                !options.settings.is_empty(),
                text_array(options.settings.iter().map(|(name, value)| format!("{name}={value}"))),
            ),
        ),
        ("proacl", acl_of(catalog, routine.oid)),
    ]);
}

/// Returns the bits of `pg_trigger.tgtype`.
fn trigger_type(trigger: &Trigger) -> i16 {
    let timing = match trigger.timing {
        TriggerTiming::After => 0,
        TriggerTiming::Before => 2,
        TriggerTiming::InsteadOf => 64,
    };
    let events = trigger.events.iter().map(|it| match it {
        TriggerEvent::Insert => 4,
        TriggerEvent::Delete => 8,
        TriggerEvent::Update => 16,
        TriggerEvent::Truncate => 32,
    });
    i16::from(trigger.is_for_each_row) + timing + events.sum::<i16>()
}

fn pg_trigger(source: &Source<'_>, rows: &mut Rows) -> Result<(), ValueError> {
    for (relation, trigger) in source.triggers() {
        let arguments: Vec<u8> =
            trigger.arguments.iter().flat_map(|it| it.bytes().chain([0])).collect();
        rows.push([
            ("oid", oid(trigger.oid)),
            ("tgrelid", oid(relation)),
            ("tgparentid", {
                let table = source.catalog.tables.get(&relation);
                oid(table
                    .and_then(|it| it.lineage.origins.get(&trigger.oid).copied())
                    .unwrap_or_default())
            }),
            ("tgname", text(&trigger.name)),
            ("tgfoid", oid(trigger.function)),
            ("tgtype", Datum::Int2(trigger_type(trigger))),
            (
                "tgenabled",
                letter(match trigger.mode {
                    TriggerMode::Origin => 'O',
                    TriggerMode::Replica => 'R',
                    TriggerMode::Always => 'A',
                    TriggerMode::Disabled => 'D',
                }),
            ),
            ("tgconstrrelid", oid(trigger.referenced.unwrap_or(Oid::INVALID))),
            ("tgconstraint", oid(trigger.constraint.unwrap_or(Oid::INVALID))),
            ("tgdeferrable", Datum::Bool(trigger.deferral.is_some())),
            ("tginitdeferred", Datum::Bool(trigger.deferral == Some(Deferral::InitiallyDeferred))),
            ("tgnargs", Datum::Int2(trigger.arguments.len() as i16)),
            ("tgattr", int2_array(trigger.columns.iter().map(|it| *it as i16 + 1))),
            ("tgargs", Datum::Bytea(arguments.into())),
            (
                "tgqual",
                maybe_text(text_of::trigger_condition(source.catalog, relation, trigger, false)),
            ),
            ("tgoldtable", maybe_text(trigger.old_table.as_ref())),
            ("tgnewtable", maybe_text(trigger.new_table.as_ref())),
        ]);
    }
    Ok(())
}

fn schema_name(catalog: &Catalog, schema: Oid) -> Datum {
    maybe_text(catalog.schemas.get(&schema).map(|it| &it.name))
}

/// Returns the routines that the role may run, with their specific names.
fn usable<'s>(source: &'s Source<'_>) -> impl Iterator<Item = (&'s Routine, Datum)> {
    let authority = source.authority();
    let routines = source.catalog.routines.values().filter(move |it| {
        authority.require(it.oid, cortex_planner::catalog::security::Privileges::EXECUTE).is_ok()
    });
    routines.map(|it| (&**it, text(format!("{}_{}", it.name, it.oid))))
}

fn data_type(catalog: &Catalog, ty: DeclaredType) -> Datum {
    text(match ty {
        DeclaredType::Value(ty, _) if ty.ty.element().is_some() => "ARRAY".to_owned(),
        _ if ty.oid() >= Oid::FIRST_USER.0 => "USER-DEFINED".to_owned(),
        _ => text_of::type_name(catalog, ty),
    })
}

fn routines(source: &Source<'_>, rows: &mut Rows) -> Result<(), ValueError> {
    for (routine, specific) in usable(source) {
        let (schema, database, is_sql) = (
            schema_name(source.catalog, routine.schema),
            rows.database(),
            routine.language.name() == "sql",
        );
        rows.push([
            ("specific_catalog", database.clone()),
            ("specific_schema", schema.clone()),
            ("specific_name", specific),
            ("routine_catalog", database),
            ("routine_schema", schema),
            ("routine_name", text(&routine.name)),
            ("routine_type", text(routine.word().to_uppercase())),
            (
                "data_type",
                if routine.is_procedure {
                    Datum::Null
                } else {
                    data_type(source.catalog, routine.returns)
                },
            ),
            ("routine_body", text(if is_sql { "SQL" } else { "EXTERNAL" })),
            (
                "routine_definition",
                maybe_text(source.authority().acts_as(routine.owner).then_some(&routine.body)),
            ),
            ("external_language", text(routine.language.name().to_uppercase())),
            (
                "security_type",
                text(if routine.options.is_security_definer { "DEFINER" } else { "INVOKER" }),
            ),
        ]);
    }
    Ok(())
}

/// Lists the objects of one kind that routines use, and that the current role owns.
fn usage(source: &Source<'_>, rows: &mut Rows, kind: &str) -> Result<(), ValueError> {
    let catalog = source.catalog;
    for (routine, specific) in usable(source) {
        // Every routine lists itself, whether or not its body calls it.
        for object in routine.uses.iter().filter(|it| **it != Object::Routine(routine.oid)) {
            let Some(used) =
                catalog.securable(object.owner()).filter(|it| source.authority().acts_as(it.owner))
            else {
                continue;
            };
            let place = |[database, schema, name]: [&'static str; 3], within, value| {
                [(database, rows.database()), (schema, schema_name(catalog, within)), (name, value)]
            };
            let (within, is_sequence) = (
                used.schema.unwrap_or(Oid::INVALID),
                catalog.sequences.contains_key(&object.owner()),
            );
            let of_routine = ["routine_catalog", "routine_schema", "routine_name"];
            let mut row = Vec::from(place(
                ["specific_catalog", "specific_schema", "specific_name"],
                routine.schema,
                specific.clone(),
            ));
            row.extend(match object {
                Object::Routine(oid) => {
                    place(of_routine, within, text(format!("{}_{oid}", used.name)))
                }
                _ => place(of_routine, routine.schema, text(&routine.name)),
            });
            let table =
                || place(["table_catalog", "table_schema", "table_name"], within, text(used.name));
            match (kind, *object) {
                ("routine", Object::Routine(_)) => {}
                ("sequence", Object::Relation(_)) if is_sequence => row.extend(place(
                    ["sequence_catalog", "sequence_schema", "sequence_name"],
                    within,
                    text(used.name),
                )),
                ("table", Object::Relation(_)) if !is_sequence => row.extend(table()),
                ("column", Object::Column(relation, position)) => {
                    let column = catalog
                        .relation_columns(relation)
                        .into_iter()
                        .flatten()
                        .find(|it| it.0 == position);
                    row.extend(
                        table()
                            .into_iter()
                            .chain([("column_name", maybe_text(column.map(|it| it.1)))]),
                    );
                }
                _ => continue,
            }
            rows.push(row);
        }
    }
    Ok(())
}

fn parameters(source: &Source<'_>, rows: &mut Rows) -> Result<(), ValueError> {
    for (routine, specific) in usable(source) {
        for (parameter, number) in routine.parameters.iter().zip(1..) {
            let mode = if parameter.mode == ParameterMode::Variadic {
                ParameterMode::In
            } else {
                parameter.mode
            };
            rows.push([
                ("specific_catalog", rows.database()),
                ("specific_schema", schema_name(source.catalog, routine.schema)),
                ("specific_name", specific.clone()),
                ("ordinal_position", Datum::Int4(number)),
                ("parameter_mode", text(mode.keyword())),
                ("parameter_name", maybe_text(parameter.name.as_ref())),
                ("data_type", data_type(source.catalog, parameter.ty)),
                ("parameter_default", maybe_text(parameter.default.as_ref())),
            ]);
        }
    }
    Ok(())
}

fn triggers(source: &Source<'_>, rows: &mut Rows) -> Result<(), ValueError> {
    let (catalog, authority) = (source.catalog, source.authority());
    for (relation, trigger) in catalog.all_triggers() {
        let Some(object) = catalog
            .securable(relation)
            .filter(|it| !authority.any_column_privileges(it).is_empty())
        else {
            continue;
        };
        let schema = schema_name(catalog, object.schema.unwrap_or(Oid::INVALID));
        for event in trigger.events.iter().filter(|it| **it != TriggerEvent::Truncate) {
            let is_alike = |it: &&Trigger| {
                (it.timing, it.is_for_each_row) == (trigger.timing, trigger.is_for_each_row)
                    && it.events.contains(event)
                    && it.name <= trigger.name
            };
            rows.push([
                ("trigger_catalog", rows.database()),
                ("trigger_schema", schema.clone()),
                ("trigger_name", text(&trigger.name)),
                ("event_manipulation", text(event.keyword())),
                ("event_object_catalog", rows.database()),
                ("event_object_schema", schema.clone()),
                ("event_object_table", text(object.name)),
                (
                    "action_order",
                    Datum::Int4(
                        catalog.triggers_of(relation).iter().filter(is_alike).count() as i32
                    ),
                ),
                (
                    "action_condition",
                    maybe_text(text_of::trigger_condition(catalog, relation, trigger, false)),
                ),
                ("action_statement", text(text_of::trigger_action(catalog, trigger))),
                (
                    "action_orientation",
                    text(if trigger.is_for_each_row { "ROW" } else { "STATEMENT" }),
                ),
                ("action_timing", text(trigger.timing.keyword())),
                ("action_reference_old_table", maybe_text(trigger.old_table.as_ref())),
                ("action_reference_new_table", maybe_text(trigger.new_table.as_ref())),
            ]);
        }
    }
    Ok(())
}
