//! Runs PREPARE and DEALLOCATE, and resolves the statement and arguments of EXECUTE.
//!
//! `session::run` runs the statement, and `cortex_session_api::names` stores the names.

use std::{convert::Infallible, ops::ControlFlow, sync::Arc};

use cortex_errors::{PgError, SqlState};
use cortex_functions::registry::CastContext;
use cortex_planner::bind::{Binder, Clause, Scope, ddl::DdlCommand, types::Target};
use cortex_planner::catalog::{Catalog, UserType, dependencies::type_object};
use cortex_session_api::{
    names::{Names, Statement, no_statement},
    parse::{Ast, Parsed, ParsedText, parse_type},
    statement::{Execution, Prepared},
};
use cortex_shard_api::{
    Datum, Oid, ScalarExpr, SqlType, TypeMod,
    value::{row_type::RowTypeId, text},
};
use cortex_sql_parser::{in_quotes, marks, parse_expr, quote_literal, walk};
use sqlparser::ast::{self, Expr, Value};

use super::{
    access::DeclaredParameters,
    plan::PreparedPlan,
    prepare::{prepare_now, with_declared},
};
use crate::{
    routines::evaluate_all,
    session::{Session, environment::Environment},
};

pub(crate) fn run_prepare(
    env: &Environment<'_>,
    name: &str,
    types: &[String],
    statement: &ParsedText,
    prepare: &Parsed,
) -> Result<Execution, PgError> {
    env.functions.names.check_new_statement(name)?;
    let (namespace, settings) = (env.namespace(), env.eval_context().settings);
    let binder = Binder::for_principal(
        env.settings.principal(),
        &namespace,
        &settings,
        prepare.sql.clone(),
        Vec::new(),
    );
    let (mut parameters, mut domains) = (Vec::new(), Vec::new());
    let mut declared = DeclaredParameters::default();
    for (index, text) in types.iter().enumerate() {
        let (ty, domain) = binder.named_type(&parse_type(text)?)?;
        let is_row = RowTypeId::of(ty).is_some();
        declared.rows.extend(is_row.then_some((index, ty)));
        declared.domains.extend(domain.map(|it| (index, it)));
        parameters.push(Some(if is_row { SqlType::Text } else { ty.ty }));
        domains.push(domain);
    }
    let parsed =
        Parsed { sql: statement.sql.clone(), offset: 0, ast: Arc::new(statement.ast.clone()) };
    let prepared =
        with_declared(env.routines, &declared, || prepare_now(env, &parsed, parameters))?;
    let statement = Statement::new(Some(Arc::new(prepared)), prepare.sql.clone(), true);
    env.functions.names.keep_statement(name, Statement { domains, ..statement })?;
    Ok(Execution::command("PREPARE"))
}

/// Returns the statement that EXECUTE runs, with its arguments.
pub(crate) async fn executed(
    session: &mut Session,
    name: &str,
    arguments: &[Expr],
) -> Result<(Arc<Prepared>, Vec<Datum>), PgError> {
    let statement = session.names().statement_to_run(name)?;
    let prepared = statement.prepared.ok_or_else(|| {
        PgError::unsupported(
            format!("prepared statement \"{name}\" is empty"),
            "EXECUTE needs a statement; the protocol runs an empty one.",
        )
    })?;
    // It could recurse without end.
    if matches!(*PreparedPlan::of(&prepared)?.parsed.ast, Ast::Execute { .. }) {
        return Err(PgError::unsupported(
            "a prepared EXECUTE cannot be executed by EXECUTE",
            "Prepare the statement itself.",
        ));
    }
    if arguments.len() != prepared.parameters.len() {
        return Err(PgError::new(
            SqlState::SYNTAX_ERROR,
            format!("wrong number of parameters for prepared statement \"{name}\""),
        )
        .with_detail(format!(
            "Expected {} parameters but got {}.",
            prepared.parameters.len(),
            arguments.len()
        )));
    }
    let arguments = bind_arguments(&session.environment(), &prepared, arguments)?;
    let eval = session.eval_context();
    let values = evaluate_all(session, &arguments, &[], &[], &eval).await?;
    Ok((prepared, values))
}

/// Returns `CREATE TABLE ... AS EXECUTE` with the prepared query in the place of EXECUTE, or
/// `None` for other commands. The arguments become constants in the query.
pub(crate) async fn with_prepared_query(
    session: &mut Session,
    command: &DdlCommand,
) -> Result<Option<DdlCommand>, PgError> {
    let DdlCommand::CreateTable(table) = command else { return Ok(None) };
    let execute = table.as_query.as_ref().and_then(|source| marks::executed(&source.query));
    let Some((name, arguments)) = execute else { return Ok(None) };
    let (prepared, values) = executed(session, &name, &arguments).await?;
    let plan = PreparedPlan::of(&prepared)?;
    let values = in_domains(session, plan, &values).await?;
    let query = match &*plan.parsed.ast {
        Ast::Sql(statement) => match &**statement {
            ast::Statement::Query(query) => Some(query.clone()),
            _ => None,
        },
        _ => None,
    };
    let mut query = query.ok_or_else(|| {
        PgError::new(SqlState::WRONG_OBJECT_TYPE, "prepared statement is not a SELECT")
    })?;
    let eval = session.eval_context();
    let mut constants = Vec::with_capacity(values.len());
    let catalog = session.catalog();
    for (index, (value, ty)) in values.iter().zip(&prepared.parameters).enumerate() {
        let mut written = String::new();
        text::format(value, *ty, &eval.settings, &mut written);
        let is_null = matches!(value, Datum::Null);
        let literal = if is_null { "NULL".to_owned() } else { quote_literal(&written) };
        let ty = prepared.rows.get(&index).copied().unwrap_or(TypeMod::plain(*ty));
        let name = cast_name(&catalog, ty, plan.access.declared.domains.get(&index).copied());
        constants.push(parse_expr(&format!("{literal}::{name}"))?);
    }
    let ControlFlow::Continue(()) = walk::expressions_mut(&mut query, |expr| {
        if let Expr::Value(value) = expr
            && let Value::Placeholder(name) = &value.value
            && let Some(Ok(number)) = name.strip_prefix('$').map(str::parse::<usize>)
            && let Some(constant) = constants.get(number.wrapping_sub(1))
        {
            *expr = constant.clone();
        }
        ControlFlow::<Infallible>::Continue(())
    });
    let mut table = table.clone();
    if let Some(source) = &mut table.as_query {
        source.query = query;
    }
    Ok(Some(DdlCommand::CreateTable(table)))
}

/// Returns the name of a type in a cast.
fn cast_name(catalog: &Catalog, ty: TypeMod, domain: Option<Oid>) -> String {
    let defined = || {
        let object = catalog.securable(type_object(ty, domain)?.owner())?;
        let schema = in_quotes(&catalog.schemas.get(&object.schema?)?.name);
        let is_array = domain.map_or(ty.ty.element().is_some(), |it| it == UserType::array_oid(it));
        let brackets = if is_array { "[]" } else { "" };
        Some(format!("{schema}.{}{brackets}", in_quotes(object.name)))
    };
    defined().unwrap_or_else(|| in_quotes(ty.ty.catalog_name()))
}

/// Binds the arguments of EXECUTE, cast to the parameters' types. `in_domains` checks their domains.
fn bind_arguments(
    env: &Environment<'_>,
    prepared: &Prepared,
    arguments: &[Expr],
) -> Result<Vec<ScalarExpr>, PgError> {
    let namespace = env.namespace();
    let eval = env.eval_context();
    let plan = PreparedPlan::of(prepared)?;
    let mut binder = Binder::for_principal(
        env.settings.principal(),
        &namespace,
        &eval.settings,
        plan.parsed.sql.clone(),
        Vec::new(),
    );
    let mut values = Vec::with_capacity(arguments.len());
    for (index, (argument, ty)) in arguments.iter().zip(&prepared.parameters).enumerate() {
        let (ty, row) = (TypeMod::plain(*ty), prepared.rows.get(&index).copied());
        let domain = plan.access.declared.domains.get(&index).copied();
        let base = domain.and_then(|it| namespace.catalog.types.get(&it)).map(|it| it.sql_type());
        let target = Target { column: "parameter", ty: row.or(base).unwrap_or(ty) };
        let bound = binder.bind_assignment(argument, &Scope::empty(), Clause::Values, target)?;
        // A statement receives a value of a named row type as text, which no later check can read.
        let bound = binder.as_domain(bound, row.and(domain), Clause::Values)?;
        let bound = binder.coerce(bound, ty, CastContext::Explicit)?;
        binder.check_requirements()?;
        let Some(scalar) = bound.to_row_scalar() else {
            return Err(PgError::unsupported(
                "EXECUTE takes constant arguments",
                "Compute the value first and pass it as a literal.",
            ));
        };
        values.push(scalar);
    }
    Ok(values)
}

/// Converts the values of the parameters that are declared with a domain, and checks them.
pub(crate) async fn in_domains(
    session: &mut Session,
    plan: &PreparedPlan,
    values: &[Datum],
) -> Result<Arc<[Datum]>, PgError> {
    let (namespace, eval) = (session.namespace(), session.eval_context());
    let (declared, mut values) = (&plan.access.declared, values.to_vec());
    // A value of a named row type is still text.
    for (&at, &domain) in declared.domains.iter().filter(|it| !declared.rows.contains_key(it.0)) {
        let (Some(ty), Some(value)) = (plan.parameters.get(at), values.get_mut(at)) else {
            continue;
        };
        let principal = session.settings.principal();
        let input = Binder::for_principal(principal, &namespace, &eval.settings, "".into(), vec![])
            .bind_domain_input(*ty, domain)?;
        let given = std::slice::from_ref(&*value);
        *value = evaluate_all(session, &[input], &[], given, &eval).await?.remove(0);
    }
    Ok(values.into())
}

pub(crate) fn run_deallocate(names: &Names, name: Option<&str>) -> Result<Execution, PgError> {
    match name {
        None => {
            names.drop_statements();
            Ok(Execution::command("DEALLOCATE ALL"))
        }
        Some(name) if names.drop_statement(name) => Ok(Execution::command("DEALLOCATE")),
        Some(name) => Err(no_statement(name)),
    }
}
