//! Checks the body of a new routine.

use cortex_functions::registry::{CastContext, can_cast};
use cortex_shard_api::{
    Oid, SqlType, TypeMod,
    value::{ValueSettings, row_type::RowTypeId},
};
use cortex_sql_parser::{
    Ast,
    plpgsql::{Conflict, Declared, Sql},
};
use sqlparser::ast::Statement;

use super::{
    VariableType, Variables,
    signature::{parameter_types, resolve_type_for},
};
pub use crate::deprecated::default_uses;
use crate::{
    PlanError, PlanErrorKind,
    bind::{Binder, resolution::Resolution, security::Principal, write::is_write},
    catalog::{
        Namespace,
        dependencies::Object,
        edit::SUPERUSER,
        routines::{BodyForm, DeclaredType, Routine},
    },
    query::parts::has_writes_in_with,
};

/// Compiles a body, and binds it if it is in SQL. Returns the objects that the statements use.
pub fn check_body(
    namespace: &Namespace,
    settings: &ValueSettings,
    routine: &Routine,
) -> Result<Vec<Object>, PlanError> {
    check_body_for(SUPERUSER, namespace, settings, routine)
}

/// Like `check_body`. Fails with 42501 if the body names a schema that the creator may not use.
pub fn check_body_for(
    creator: Oid,
    namespace: &Namespace,
    settings: &ValueSettings,
    routine: &Routine,
) -> Result<Vec<Object>, PlanError> {
    let program = routine.program()?;
    for variable in &program.variables {
        if let Declared::Type(name) = &variable.ty {
            resolve_type_for(creator, namespace, name)?;
        }
    }
    let mut uses = Vec::new();
    if !program.is_sql || routine.inputs().any(|it| it.ty.is_polymorphic()) {
        return Ok(uses);
    }
    let mut result = None;
    for (sql, _) in program.sql_statements() {
        let mut columns = None;
        let resolution = resolve(namespace, settings, routine, sql, |binder| {
            binder.enforce(Principal::of_role(creator));
            columns = columns_of(binder, &*sql.ast.clone()?, routine.form)?;
            uses.extend(binder.take_requirements().objects(&namespace.catalog));
            Ok(())
        });
        uses.extend(
            resolution
                .map_err(|error| PlanError { position: None, ..error })?
                .named_objects(namespace),
        );
        match columns {
            // The statement may create what the later ones use.
            None => return Ok(uses),
            Some(columns) => result = columns,
        }
    }
    check_result(namespace, routine, result.as_deref()).map(|()| uses)
}

/// Runs `bind` with the parameters of a routine in scope, and records what the names resolve to.
pub(crate) fn resolve(
    namespace: &Namespace,
    settings: &ValueSettings,
    routine: &Routine,
    sql: &Sql,
    bind: impl FnOnce(&mut Binder<'_>) -> Result<(), PlanError>,
) -> Result<Resolution, PlanError> {
    Resolution::record(namespace, settings, &sql.text, |binder| {
        let types = parameter_types(routine, &[])?.into_iter().zip(&routine.parameters);
        let types = types.map(|(ty, it)| VariableType { domain: it.ty.domain(), ..ty.into() });
        binder.routines.variables = Some(Variables {
            program: routine.program()?.clone(),
            scope: Some(sql.scope),
            types: types.collect(),
            conflict: Conflict::UseColumn,
            tables: Vec::new(),
            collation: None,
        });
        bind(binder)
    })
}

/// Returns the types of a statement's result, or `None` for a statement that is not bound.
pub(super) fn columns_of(
    binder: &mut Binder<'_>,
    ast: &Ast,
    form: BodyForm,
) -> Result<Option<Option<Vec<TypeMod>>>, PlanError> {
    let write = match ast {
        Ast::Sql(statement) => match &**statement {
            Statement::Query(query) if has_writes_in_with(query) => {
                return binder.bind_writes_in_with(query).map(|_| None);
            }
            Statement::Query(query) if is_write(query) => binder.bind_with_write(query, false)?,
            Statement::Query(query) => {
                return Ok(Some(Some(
                    binder.bind_query(query)?.columns.iter().map(|it| it.ty).collect(),
                )));
            }
            write => binder.bind_write(write, false)?,
        },
        _ if form == BodyForm::Quoted => return Ok(None),
        _ => {
            return Err(PlanError::unsupported(
                "only queries and writes are supported in an unquoted SQL function body",
                "Write the body in quotes.",
            ));
        }
    };
    Ok(Some(write.result_columns().map(|columns| columns.iter().map(|it| it.ty).collect())))
}

fn check_result(
    namespace: &Namespace,
    routine: &Routine,
    columns: Option<&[TypeMod]>,
) -> Result<(), PlanError> {
    use cortex_shard_api::value::row_type::RowTypes;
    let DeclaredType::Value(returns, _) = routine.returns else { return Ok(()) };
    let wanted: Vec<TypeMod> =
        match RowTypeId::of(returns).filter(|_| returns.ty == SqlType::Record) {
            _ if returns.ty == SqlType::Void => return Ok(()),
            Some(id) => {
                namespace.catalog.row_fields(id).into_iter().flatten().map(|it| it.ty).collect()
            }
            None if routine.returns_outputs() => {
                super::signature::output_fields(routine, &parameter_types(routine, &[])?)
                    .iter()
                    .map(|it| it.ty)
                    .collect()
            }
            None => vec![returns],
        };
    let detail = match columns {
        None => "Function's final statement must be SELECT or INSERT/UPDATE/DELETE RETURNING."
            .to_owned(),
        Some([only]) if only.ty == SqlType::Record && returns.ty == SqlType::Record => {
            return Ok(());
        }
        Some(_) if wanted == [SqlType::Record.into()] => return Ok(()),
        Some(columns) if columns.len() != wanted.len() => format!(
            "Final statement returns too {} columns.",
            if columns.len() < wanted.len() { "few" } else { "many" }
        ),
        Some(columns) => match columns.iter().zip(&wanted).find(|(from, to)| {
            from.ty != to.ty && !can_cast(from.ty, to.ty, CastContext::Assignment)
        }) {
            Some((from, _)) => format!("Actual return type is {}.", from.ty.sql_name()),
            None => return Ok(()),
        },
    };
    let name = crate::catalog::deparse::routine::type_name(&namespace.catalog, routine.returns);
    Err(PlanError::new(
        PlanErrorKind::State("42P13"),
        format!("return type mismatch in function declared to return {name}"),
    )
    .with_detail(detail))
}
