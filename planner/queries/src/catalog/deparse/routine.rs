//! Prints the definitions of routines and triggers.

use cortex_shard_api::{Oid, quoting::quote_literal};

use super::{Deparser, names, quote, relation_parts};
use crate::catalog::{
    Catalog, Deferral,
    routines::{
        BodyForm, DeclaredType, PSEUDO_TYPES, Parameter, ParameterMode, Routine, RoutineVolatility,
    },
    triggers::{Trigger, TriggerEvent},
};

/// Returns the name of a relation for the reader's search path.
pub fn in_schema(catalog: &Catalog, schema: Oid, name: &str) -> String {
    names::relation(catalog, schema, name)
}

pub fn type_name(catalog: &Catalog, ty: DeclaredType) -> String {
    let (value, domain) = match ty {
        DeclaredType::Pseudo(oid) => {
            return PSEUDO_TYPES.iter().find(|it| it.1 == oid).map_or("", |it| it.0).to_owned();
        }
        DeclaredType::Value(value, domain) => (value, domain),
    };
    match domain.and_then(|it| catalog.type_by_oid(it)) {
        Some(domain) => names::type_or_array(catalog, domain, ty.oid() % 2 == 1),
        None => names::value_type(catalog, value),
    }
}

pub fn signature(
    catalog: &Catalog,
    name: &str,
    types: impl Iterator<Item = DeclaredType>,
) -> String {
    format!("{name}({})", types.map(|it| type_name(catalog, it)).collect::<Vec<_>>().join(","))
}

/// Returns the name and the input types, as `regprocedure` prints them.
pub fn identity(catalog: &Catalog, routine: &Routine) -> String {
    signature(catalog, &names::declared_routine(catalog, routine), routine.inputs().map(|it| it.ty))
}

fn named(catalog: &Catalog, parameter: &Parameter) -> String {
    parameter.name.as_deref().map_or(String::new(), |it| quote(it) + " ")
        + &type_name(catalog, parameter.ty)
}

pub fn arguments(catalog: &Catalog, routine: &Routine, with_defaults: bool) -> String {
    let each = routine.parameters.iter().filter(|it| it.mode != ParameterMode::Table).map(|it| {
        let mode = if it.mode == ParameterMode::In && !routine.is_procedure {
            String::new()
        } else {
            format!("{} ", it.mode.keyword())
        };
        let default = it
            .default
            .as_ref()
            .filter(|_| with_defaults)
            .map_or(String::new(), |it| format!(" DEFAULT {it}"));
        mode + &named(catalog, it) + &default
    });
    each.collect::<Vec<_>>().join(", ")
}

/// Returns the text of the RETURNS clause. A procedure has none.
pub fn result(catalog: &Catalog, routine: &Routine) -> Option<String> {
    let columns: Vec<String> = routine
        .parameters
        .iter()
        .filter(|it| it.mode == ParameterMode::Table)
        .map(|it| named(catalog, it))
        .collect();
    (!routine.is_procedure).then(|| match columns.is_empty() {
        true => format!(
            "{}{}",
            if routine.returns_set { "SETOF " } else { "" },
            type_name(catalog, routine.returns)
        ),
        false => format!("TABLE({})", columns.join(", ")),
    })
}

/// Returns a body that is not in quotes.
pub fn sql_body(routine: &Routine) -> Option<String> {
    match routine.form {
        BodyForm::Quoted => None,
        BodyForm::Return => Some(routine.body.clone()),
        BodyForm::Atomic if routine.body.is_empty() => Some("BEGIN ATOMIC\nEND".to_owned()),
        BodyForm::Atomic => Some(format!("BEGIN ATOMIC\n {};\nEND", routine.body)),
    }
}

pub fn definition(catalog: &Catalog, routine: &Routine) -> String {
    let (options, schema) =
        (&routine.options, catalog.schemas.get(&routine.schema).map_or("", |it| &it.name));
    let mut text = format!(
        "CREATE OR REPLACE {} {}.{}({})\n",
        routine.word().to_uppercase(),
        quote(schema),
        quote(&routine.name),
        arguments(catalog, routine, true)
    );
    text.extend(result(catalog, routine).map(|it| format!(" RETURNS {it}\n")));
    text += &format!(" LANGUAGE {}\n", routine.language.name());
    let clauses = [
        (
            options.volatility != RoutineVolatility::Volatile,
            options.volatility.keyword().to_owned(),
        ),
        (
            options.parallel != 'u',
            format!("PARALLEL {}", if options.parallel == 's' { "SAFE" } else { "RESTRICTED" }),
        ),
        (options.is_strict, "STRICT".to_owned()),
        (options.is_security_definer, "SECURITY DEFINER".to_owned()),
        (options.is_leakproof, "LEAKPROOF".to_owned()),
        (options.cost != 100.0, format!("COST {}", options.cost)),
        (options.rows != 1000.0, format!("ROWS {}", options.rows)),
    ];
    let clauses: Vec<String> = clauses.into_iter().filter(|it| it.0).map(|it| it.1).collect();
    text.extend((!clauses.is_empty()).then(|| format!(" {}\n", clauses.join(" "))));
    for (name, value) in &options.settings {
        let items = if name == "search_path" {
            value.split(',').map(|it| it.trim().trim_matches('"')).collect()
        } else {
            vec![value.as_str()]
        };
        text += &format!(
            " SET {} TO {}\n",
            quote(name),
            items.into_iter().map(quote_literal).collect::<Vec<_>>().join(", ")
        );
    }
    let mut tag = format!("${}", routine.word());
    while routine.body.contains(&tag) {
        tag.push('x');
    }
    text + &sql_body(routine).unwrap_or_else(|| format!("AS {tag}${}{tag}$", routine.body)) + "\n"
}

pub fn trigger_definition(
    catalog: &Catalog,
    relation: Oid,
    trigger: &Trigger,
    pretty: bool,
) -> String {
    let relation_name = |oid| {
        relation_parts(catalog, oid).map_or(String::new(), |(schema, name)| {
            if pretty {
                names::relation(catalog, schema, &name)
            } else {
                names::qualified(catalog, schema, &name)
            }
        })
    };
    let known = catalog.relation_columns(relation).unwrap_or_default();
    let column = |position: usize| {
        known.iter().find(|it| it.0 == position).map_or(String::new(), |it| quote(it.1))
    };
    let events = trigger.events.iter().map(|event| match event {
        TriggerEvent::Update if !trigger.columns.is_empty() => format!(
            "UPDATE OF {}",
            trigger.columns.iter().copied().map(column).collect::<Vec<_>>().join(", ")
        ),
        event => event.keyword().to_owned(),
    });
    let kind = if trigger.constraint.is_some() { "CONSTRAINT TRIGGER" } else { "TRIGGER" };
    let mut text = format!(
        "CREATE {kind} {} {} {} ON {} ",
        quote(&trigger.name),
        trigger.timing.keyword(),
        events.collect::<Vec<_>>().join(" OR "),
        relation_name(relation)
    );
    text.extend(trigger.referenced.map(|it| format!("FROM {} ", relation_name(it))));
    text.extend(trigger.constraint.map(|_| match trigger.deferral {
        None => "NOT DEFERRABLE INITIALLY IMMEDIATE ",
        Some(Deferral::InitiallyImmediate) => "DEFERRABLE INITIALLY IMMEDIATE ",
        Some(Deferral::InitiallyDeferred) => "DEFERRABLE INITIALLY DEFERRED ",
    }));
    text.extend(trigger.old_table.as_ref().or(trigger.new_table.as_ref()).map(|_| "REFERENCING "));
    text.extend(trigger.old_table.as_deref().map(|it| format!("OLD TABLE AS {} ", quote(it))));
    text.extend(trigger.new_table.as_deref().map(|it| format!("NEW TABLE AS {} ", quote(it))));
    text += if trigger.is_for_each_row { "FOR EACH ROW " } else { "FOR EACH STATEMENT " };
    text.extend(
        trigger_condition(catalog, relation, trigger, pretty).map(|it| format!("WHEN ({it}) ")),
    );
    text + &trigger_action(catalog, trigger)
}

pub fn trigger_condition(
    catalog: &Catalog,
    relation: Oid,
    trigger: &Trigger,
    pretty: bool,
) -> Option<String> {
    let (condition, known) = (trigger.condition.as_ref()?, catalog.relation_columns(relation)?);
    let name = |at: usize| {
        let column = known
            .iter()
            .find(|it| it.0 == at % condition.width)
            .map_or(String::new(), |it| quote(it.1));
        format!("{}{}.{column}", super::VERBATIM, if at < condition.width { "old" } else { "new" })
    };
    let whole = ["old", "new"].map(|row| format!("{}{row}.*", super::VERBATIM));
    let columns: Vec<String> = (0..2 * condition.width).map(name).chain(whole).collect();
    Some(Deparser { catalog, columns: &columns, pretty }.top(&condition.expr))
}

pub fn trigger_action(catalog: &Catalog, trigger: &Trigger) -> String {
    let function = catalog
        .routines
        .get(&trigger.function)
        .map_or(String::new(), |it| names::routine(catalog, it, &[]));
    format!(
        "EXECUTE FUNCTION {function}({})",
        trigger.arguments.iter().map(|it| quote_literal(it)).collect::<Vec<_>>().join(", ")
    )
}
