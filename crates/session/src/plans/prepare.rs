//! Binds a parsed statement to a plan and describes its result columns.
//!
//! `cortex_planner` resolves the names and types.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use cortex_errors::{PgError, SqlState};
use cortex_functions::compiled::{FixedSettings, encode};
use cortex_limits::guard;
use cortex_planner::{
    PlanError, PlanErrorKind,
    bind::{
        Binder, OutputColumn,
        routines::Variables,
        security::Principal,
        write::{BoundWrite, is_write},
    },
    catalog::{Catalog, Namespace},
    cortexql::{self, Context, Lowered},
    query::LockStrength,
    query::locked_stream::OverLockedRows,
    query::parts::{BoundPart, BoundParts, has_writes_in_with},
    query::streamed_search::{SetSubqueries, StreamedSearches},
};
use cortex_session_api::{
    encode::rows::check_row_width,
    names::Names,
    parse::{Ast, Parsed},
    statement::Prepared,
};
use cortex_shard_api::{SqlType, TypeMod};
use cortex_sql_parser::database_names::{may_name_database, remove_databases};
use sqlparser::ast::{LockClause, LockType, Query, Statement};

use super::{
    access::{Access, DeclaredParameters},
    explain,
    plan::{Plan, PreparedPlan, QueryPlan, SearchPlan, SpareQuery, WritePlan},
};
use crate::{
    administration::{AdministrationPlan, Call},
    command::{CommandPlan, subplans::SubplanQuery},
    read::cursor::{check_declared, missing},
    routines::{Routines, UserCode},
    session::environment::Environment,
    settings::{RowExecutor, Settings},
    write::parts::PartsPlan,
};

/// A plan, the types of its parameters, and the result of its privilege check.
type Bound = (Plan, Vec<SqlType>, Access);

/// Binds a statement against the current catalog.
pub(crate) fn prepare_now(
    env: &Environment<'_>,
    parsed: &Parsed,
    parameters: Vec<Option<SqlType>>,
) -> Result<Prepared, PgError> {
    env.look_at_catalog();
    guard(|| bind(env, parsed, parameters))?.map_err(|error| error.shifted(parsed.offset))
}

/// Resolves the parameter types that the client specified. `None` is inferred from context.
pub(crate) fn parameter_types(
    oids: &[u32],
    catalog: &Catalog,
) -> Result<Vec<Option<SqlType>>, PgError> {
    let known = |oid: &u32| match *oid {
        // Unspecified, or `unknown`.
        0 | 705 => Ok(None),
        // The statement converts the text of a row.
        oid if catalog.row_type_by_oid(oid).is_some() => Ok(None),
        oid => catalog.sql_type(oid).map(Some).ok_or_else(|| {
            PgError::new(SqlState::UNDEFINED_OBJECT, format!("type with OID {oid} does not exist"))
        }),
    };
    oids.iter().map(known).collect()
}

/// Rebinds a statement if its plan is for an older catalog or another search path.
pub(crate) fn refreshed(
    env: &Environment<'_>,
    prepared: &Arc<Prepared>,
) -> Result<Arc<Prepared>, PgError> {
    let plan = PreparedPlan::of(prepared)?;
    if is_current(env, plan) {
        return Ok(prepared.clone());
    }
    let successor = plan.successor.0.lock().clone();
    if let Some(successor) = successor
        && is_current(env, PreparedPlan::of(&successor)?)
    {
        env.gateway.counters.count_reused_plan();
        return Ok(successor);
    }
    let types = prepared.parameters.iter().map(|ty| Some(*ty)).collect();
    let bind = || prepare_in(env, &plan.parsed, types, plan.access.variables.clone());
    let fresh = with_declared(env.routines, &plan.access.declared, bind)?;
    if PreparedPlan::of(&fresh)?.access.read != plan.access.read {
        return Err(PgError::schema_changed("A name in a routine has another meaning now."));
    }
    let shape = |prepared: &Prepared| -> Vec<SqlType> {
        prepared.columns.iter().flat_map(|it| it.iter()).map(|column| column.ty.ty).collect()
    };
    if shape(&fresh) != shape(prepared) {
        return Err(PgError::new(
            SqlState::FEATURE_NOT_SUPPORTED,
            "cached plan must not change result type",
        )
        // Drivers recognize this routine name and prepare the statement again.
        .with_routine("RevalidateCachedQuery"));
    }
    let fresh = Arc::new(fresh);
    *plan.successor.0.lock() = Some(fresh.clone());
    Ok(fresh)
}

/// Whether catalog and search path are still those that a plan was bound against.
pub(crate) fn is_current(env: &Environment<'_>, plan: &PreparedPlan) -> bool {
    if matches!(*plan.plan, Plan::Utility) || matches!(*plan.parsed.ast, Ast::Ddl(_)) {
        return true;
    }
    let catalog = env.shared_catalog();
    // A transaction's own catalog changes without a new version number.
    !plan.in_ddl
        && env.reads.ddl.is_none()
        && plan.catalog_version == catalog.version
        && plan.authority_version == catalog.authoritative().version
        && plan.temporary == env.temporary.generation()
        && plan.search_path == *env.settings.search_path()
        && plan.keyspace == env.settings.keyspace()
        && plan.principal == env.settings.principal()
        && plan.access.fixed_settings.as_ref().is_none_or(|fixed| {
            encode(&FixedSettings::of(env.settings.value_settings())).unwrap_or_default() == *fixed
        })
}

fn bind(
    env: &Environment<'_>,
    parsed: &Parsed,
    parameters: Vec<Option<SqlType>>,
) -> Result<Prepared, PgError> {
    let bound = bind_plan(env, parsed, &parsed.ast, parameters)?;
    let columns = columns(&env.functions.names, &bound)?;
    check_row_width(columns.as_ref().map_or(0, |columns| columns.len()))?;
    Ok(Prepared {
        parameters: bound.parameters.clone(),
        rows: bound.access.declared.rows.clone(),
        columns,
        plan: Arc::new(bound),
    })
}

fn bind_plan(
    env: &Environment<'_>,
    parsed: &Parsed,
    ast: &Ast,
    parameters: Vec<Option<SqlType>>,
) -> Result<PreparedPlan, PgError> {
    let catalog = env.statement_catalog();
    let (plan, parameters, access) = match ast {
        Ast::Sql(statement) => {
            let namespace = env.namespace_of(&catalog);
            bind_sql(env, &namespace, &parsed.sql, statement, parameters)?
        }
        Ast::CortexQl(statement) => bind_cortexql(env, &parsed.sql, statement, parameters)?,
        Ast::Ddl(command) => (Plan::Ddl(vec![(**command).clone()]), Vec::new(), Access::default()),
        Ast::Call(call) => {
            let (namespace, settings, variables) = (
                env.namespace_of(&catalog),
                env.eval_context().settings,
                env.routines.binding.lock().clone(),
            );
            let mut binder = new_binder(
                env.settings,
                env.routines,
                (&namespace, &settings),
                &parsed.sql,
                parameters,
                variables.as_deref(),
            );
            let plan = Plan::Call(Box::new(binder.bind_procedure(call)?));
            bound_by(binder, plan, variables)?
        }
        Ast::Explain { statement, .. } => {
            let inner = bind_plan(env, parsed, statement, parameters)?;
            let (parameters, access) = (inner.parameters.clone(), inner.access.clone());
            (Plan::Explain(Box::new(inner)), parameters, access)
        }
        Ast::DeclareCursor { .. } => {
            let query = bind_declared(env, ast, parameters)?;
            let (parameters, mut access) = (query.parameters.clone(), Access::default());
            access.read = PreparedPlan::of(&query)?.access.read.clone();
            // The query is checked when it runs.
            (Plan::Declare(query), parameters, access)
        }
        _ => (Plan::Utility, Vec::new(), Access::default()),
    };
    Ok(PreparedPlan {
        parsed: parsed.clone(),
        bound_sql: parsed.sql.clone(),
        plan: Arc::new(plan),
        parameters,
        catalog_version: catalog.version,
        authority_version: catalog.authoritative().version,
        temporary: env.temporary.generation(),
        in_ddl: env.reads.ddl.is_some(),
        statistics: Arc::default(),
        successor: Default::default(),
        search_path: env.settings.search_path().clone(),
        keyspace: env.settings.keyspace().to_owned(),
        principal: env.settings.principal(),
        access,
    })
}

/// Binds a query or a write, trying the fast paths first.
fn bind_sql(
    env: &Environment<'_>,
    namespace: &Namespace,
    sql: &Arc<str>,
    statement: &Statement,
    parameters: Vec<Option<SqlType>>,
) -> Result<Bound, PgError> {
    let variables = env.routines.binding.lock().clone();
    let bind = |fast_path| {
        bind_statement(
            env,
            namespace,
            (sql, statement),
            parameters.clone(),
            variables.clone(),
            fast_path,
        )
    };
    let bound = bind(env.settings.fast_path() && !env.routines.moves_rows)?;
    // The fast paths cannot stop for a call, except to compute a single row.
    // A cursor computes even that only when it is fetched.
    let is_one_row =
        matches!(bound.0, Plan::FastRow(_)) && !env.routines.binds_cursor.load(Ordering::Relaxed);
    if bound.2.code.calls && !is_one_row && !matches!(bound.0, Plan::Query(_) | Plan::Parts(_)) {
        bind(false)
    } else {
        Ok(bound)
    }
}

/// Returns a binder for a statement of the session, or of a routine with these variables.
pub(crate) fn new_binder<'a>(
    settings: &Settings,
    routines: &Routines,
    (namespace, value_settings): (&'a Namespace, &'a cortex_shard_api::value::ValueSettings),
    sql: &Arc<str>,
    parameters: Vec<Option<SqlType>>,
    variables: Option<&Variables>,
) -> Binder<'a> {
    let mut binder = Binder::for_principal(
        settings.principal(),
        namespace,
        value_settings,
        sql.clone(),
        if variables.is_some() { Vec::new() } else { parameters },
    );
    binder.allows_views = settings.allows_views();
    binder.records_shapes = settings.row_executor() != RowExecutor::Off;
    binder.routines.variables = variables.cloned();
    binder.routines.is_row_wise = routines.moves_rows;
    binder.routines.is_maintenance = routines.is_cascade || routines.is_rewriting();
    let DeclaredParameters { rows, domains } = routines.declared.lock().clone();
    (binder.routines.row_parameters, binder.routines.parameter_domains) = (rows, domains);
    binder
}

/// Completes a plan with what its binder has found.
pub(crate) fn bound_by(
    mut binder: Binder<'_>,
    plan: Plan,
    variables: Option<Arc<Variables>>,
) -> Result<Bound, PgError> {
    let mut access = Access::new(&mut binder);
    let state = &binder.routines;
    let (rows, domains) = (state.row_parameters.clone(), state.parameter_domains.clone());
    access.declared = DeclaredParameters { rows, domains };
    access.fixed_settings.clone_from(&state.fixed_settings);
    access.collations = match &plan {
        Plan::Query(query) => query.bound.collated.as_slice().into(),
        _ => state.result_collations.as_slice().into(),
    };
    let types = variables.as_ref().map_or_else(
        || binder.parameter_types(),
        |it| state.read.iter().map(|slot| it.types[*slot].ty.ty).collect(),
    );
    (access.code, access.read, access.variables) = (
        UserCode {
            calls: state.has_calls,
            fires: state.fires_triggers,
            is_row_wise: state.is_row_wise
                || plan.query().is_some_and(|it| it.locks_rows() && it.has_effects())
                || matches!(&plan, Plan::Parts(it) if it.routes_each_row()),
            moves_rows: false,
            ranks_text: binder.ranks_text,
        },
        state.read.as_slice().into(),
        variables,
    );
    let has_parts = matches!(plan, Plan::Parts(_));
    // A procedure may end its transaction.
    if (access.code.is_any() || has_parts) && !matches!(plan, Plan::Call(_)) {
        let subplans: Vec<SubplanQuery> =
            binder.take_subplans(types.len())?.into_iter().map(Into::into).collect();
        let in_subplans: Vec<_> =
            subplans.iter().flat_map(|it| it.query.tables_read()).copied().collect();
        // FOR KEY SHARE compares a changed row with its version in the snapshot.
        let mut locks = plan.query().into_iter().flat_map(|it| &it.bound.locking);
        let is_pinned = has_parts
            || locks.any(|it| it.strength == LockStrength::KeyShare)
            || binder.routines.has_stable_calls
            || !in_subplans.is_empty();
        let tables = plan.tables_used().into_iter().chain(in_subplans).collect();
        access.command =
            Some(Arc::new(CommandPlan { subplans, types: types.clone(), tables, is_pinned }));
    }
    Ok((plan, types, access))
}

fn bind_statement(
    env: &Environment<'_>,
    namespace: &Namespace,
    (sql, statement): (&Arc<str>, &Statement),
    parameters: Vec<Option<SqlType>>,
    variables: Option<Arc<Variables>>,
    fast_path: bool,
) -> Result<Bound, PgError> {
    let mut local = may_name_database(sql).then(|| statement.clone());
    if let Some(local) = &mut local {
        namespace.catalog.check_database_names(&remove_databases(local))?;
    }
    let statement = local.as_ref().unwrap_or(statement);
    let settings = env.eval_context().settings;
    let fresh_binder = || {
        let names = (namespace, &settings);
        let mut binder = new_binder(
            env.settings,
            env.routines,
            names,
            sql,
            parameters.clone(),
            variables.as_deref(),
        );
        binder.enable_subplans();
        binder
    };
    let mut binder = fresh_binder();
    let mut plan = bind_by_kind(env, &mut binder, (sql, statement), fast_path)?;
    let is_searched = |plan: &Plan| {
        let rows = plan.query().and_then(|it| it.rows.as_ref());
        rows.is_some_and(|it| it.plan.is_promising && it.plan.has_search)
    };
    if binder.set_subqueries == SetSubqueries::Found
        && binder.search_warning().is_some()
        && !is_searched(&plan)
    {
        let mut other = fresh_binder();
        other.set_subqueries = SetSubqueries::Apart;
        if let Ok(apart) = bind_by_kind(env, &mut other, (sql, statement), fast_path)
            && (is_searched(&apart)
                || other.search_warning().is_none()
                || other.streamed_searches == StreamedSearches::Found)
        {
            (binder, plan) = (other, apart);
        }
    }
    if binder.streamed_searches == StreamedSearches::Found
        && !is_searched(&plan)
        && !plan.query().is_some_and(QueryPlan::locks_rows)
    {
        let mut other = fresh_binder();
        other.streamed_searches = StreamedSearches::Apart;
        other.set_subqueries = binder.set_subqueries;
        // The first plan is correct too.
        if let Ok(apart) = bind_by_kind(env, &mut other, (sql, statement), fast_path) {
            (binder, plan) = (other, apart);
        }
    }
    if let Some(warning) = binder.search_warning() {
        plan.mark_sorted_search(&warning);
    }
    if let (Plan::Query(plan), Statement::Query(query)) = (&mut plan, statement)
        && binder.routines.over_locked_rows == OverLockedRows::Joined
    {
        plan.without_joins = bind_without_joins(fresh_binder(), query, variables.clone()).ok();
    }
    bound_by(binder, plan, variables.clone())
}

fn bind_by_kind(
    env: &Environment<'_>,
    binder: &mut Binder<'_>,
    (sql, statement): (&Arc<str>, &Statement),
    fast_path: bool,
) -> Result<Plan, PgError> {
    Ok(match statement {
        Statement::Query(query) if has_writes_in_with(query) => {
            let parts = binder.bind_writes_in_with(query)?;
            if binder.take_cursor().is_some() {
                return Err(PgError::unsupported(
                    "WHERE CURRENT OF is not supported together with writes in WITH",
                    "Run the writes as separate statements.",
                ));
            }
            Plan::Parts(PartsPlan::new(parts))
        }
        Statement::Query(query) if let Some(call) = Call::find(query) => {
            Plan::Administration(Box::new(AdministrationPlan::bind(call, binder)?))
        }
        Statement::Query(query) if is_write(query) => {
            write_plan(binder.bind_with_write(query, fast_path)?, binder)
        }
        Statement::Query(query) => {
            let fast = if fast_path {
                bind_fast(binder, sql, query, env.settings.principal())
            } else {
                None
            };
            match fast {
                Some(fast) => fast,
                None => Plan::Query(Box::new(QueryPlan::new(binder.bind_query(query)?))),
            }
        }
        Statement::Insert(_)
        | Statement::Update(_)
        | Statement::Delete(_)
        | Statement::Merge(_) => write_plan(binder.bind_write(statement, fast_path)?, binder),
        other => {
            let words: Vec<String> =
                other.to_string().split_whitespace().take(2).map(str::to_uppercase).collect();
            return Err(PlanError::unsupported(
                format!("{} is not supported", words.join(" ")),
                "Rows are read and written by SELECT, INSERT, UPDATE, DELETE, MERGE and COPY.",
            )
            .into());
        }
    })
}

/// Binds `QueryPlan::without_joins`.
fn bind_without_joins(
    mut binder: Binder<'_>,
    query: &Query,
    variables: Option<Arc<Variables>>,
) -> Result<Box<(Plan, Access)>, PgError> {
    binder.routines.over_locked_rows = OverLockedRows::OnDemand;
    let plan = Plan::Query(Box::new(QueryPlan::new(binder.bind_query(query)?)));
    let (plan, _, access) = bound_by(binder, plan, variables)?;
    Ok(Box::new((plan, access)))
}

fn write_plan(write: BoundWrite, binder: &mut Binder<'_>) -> Plan {
    if let BoundWrite::Merge(_) = write {
        let parts = vec![BoundPart::Write(Box::new(write))];
        return Plan::Parts(PartsPlan::new(BoundParts { parts, main: 0 }));
    }
    let mut plan = WritePlan::new(write);
    plan.cursor = binder.take_cursor();
    Plan::Write(plan)
}

/// Lowers a CortexQL statement to SQL and binds the result.
fn bind_cortexql(
    env: &Environment<'_>,
    source: &Arc<str>,
    parsed: &::cortexql::Parsed,
    parameters: Vec<Option<SqlType>>,
) -> Result<Bound, PgError> {
    let namespace = env.namespace_of(&env.statement_catalog());
    let keyspace = env.settings.keyspace();
    let context = Context { namespace: &namespace, keyspace, parameters: &parameters, source };
    Ok(match cortexql::lower(parsed, &context)? {
        Lowered::Sql(statement) => {
            let (mut plan, types, access) =
                bind_sql(env, &namespace, source, &statement, parameters)?;
            if let Plan::Write(write) = &mut plan {
                write.verb = cortexql::verb(&parsed.statement.node);
            }
            (plan, types, access)
        }
        Lowered::Ddl(commands) => (Plan::Ddl(commands), Vec::new(), Access::default()),
        Lowered::Use(keyspace) => (Plan::Use(keyspace), Vec::new(), Access::default()),
    })
}

/// Binds the query of DECLARE, with the statement's parameters.
fn bind_declared(
    env: &Environment<'_>,
    declare: &Ast,
    parameters: Vec<Option<SqlType>>,
) -> Result<Arc<Prepared>, PgError> {
    let Ast::DeclareCursor { options, query, .. } = declare else {
        return Err(PgError::internal("DECLARE of another statement"));
    };
    let parsed = Parsed { sql: query.sql.clone(), offset: 0, ast: Arc::new(query.ast.clone()) };
    env.routines.binds_cursor.store(true, Ordering::Relaxed);
    let prepared = bind(env, &parsed, parameters);
    env.routines.binds_cursor.store(false, Ordering::Relaxed);
    let prepared = prepared?;
    check_declared(*options, PreparedPlan::of(&prepared)?)?;
    Ok(Arc::new(prepared))
}

/// Makes a scan of one table return the keys of its rows without locking them. Returns `None` for
/// any other query, and if the role could not update all of its rows.
pub(crate) fn with_unlocked_identities(
    env: &Environment<'_>,
    prepared: &Prepared,
) -> Option<Arc<Prepared>> {
    let plan = PreparedPlan::of(prepared).ok()?;
    let mut ast = Ast::clone(&plan.parsed.ast);
    let Ast::Sql(statement) = &mut ast else { return None };
    let Statement::Query(query) = &mut **statement else { return None };
    query.locks.is_empty().then_some(())?;
    // Only a locking query is bound with the keys.
    query.locks.push(LockClause { lock_type: LockType::Share, of: None, nonblock: None });
    let parsed = Parsed { ast: Arc::new(ast), ..plan.parsed.clone() };
    let locking = prepare_in(env, &parsed, Vec::new(), plan.access.variables.clone()).ok()?;
    let PreparedPlan { plan: bound, access, .. } = PreparedPlan::of(&locking).ok()?;
    let is_same = access.read == plan.access.read
        && !access.has_subplans()
        && access.authorize(env).is_ok()
        && !access.hides_rows(&env.catalog());
    let locking = bound.query().filter(|it| is_same && it.bound.locking.len() == 1)?;
    let mut query = locking.with_identities(locking.bound.clone());
    query.bound.locking.clear();
    with_plan(prepared, Arc::new(Plan::Query(Box::new(query)))).ok()
}

/// Returns the statement with another plan.
pub(crate) fn with_plan(prepared: &Prepared, plan: Arc<Plan>) -> Result<Arc<Prepared>, PgError> {
    let plan = PreparedPlan { plan, ..PreparedPlan::of(prepared)?.clone() };
    Ok(Arc::new(Prepared { plan: Arc::new(plan), ..prepared.clone() }))
}

/// Binds the query of COPY (query) TO.
pub(crate) fn bind_copied(
    env: &Environment<'_>,
    sql: &Arc<str>,
    query: &Ast,
) -> Result<(Plan, Access), PgError> {
    env.look_at_catalog();
    let (plan, parameters, access) = match query {
        Ast::Sql(statement) => {
            let namespace = env.namespace_of(&env.statement_catalog());
            guard(|| bind_sql(env, &namespace, sql, statement, Vec::new()))??
        }
        Ast::CortexQl(statement) => bind_cortexql(env, sql, statement, Vec::new())?,
        _ => return Err(PgError::internal("the COPY source is not a query")),
    };
    if !parameters.is_empty() {
        return Err(
            PlanError::new(PlanErrorKind::UndefinedParameter, "there is no parameter $1").into()
        );
    }
    access.check(env)?;
    Ok((plan, access))
}

/// Returns the bound fallback query of a fast-path statement. `types` are the parameter types.
pub(crate) fn spare_query<'p>(
    env: &Environment<'_>,
    spare: &'p SpareQuery,
    types: &[SqlType],
) -> Result<&'p QueryPlan, PgError> {
    if let Some(plan) = spare.get() {
        return Ok(plan);
    }
    let (namespace, context) = (env.namespace_of(&spare.catalog), env.eval_context());
    guard(|| spare.bind(&namespace, &context.settings, types))?
}

/// Returns the result columns, or `None` for a statement without rows.
fn columns(names: &Names, plan: &PreparedPlan) -> Result<Option<Arc<[OutputColumn]>>, PgError> {
    Ok(match &*plan.plan {
        Plan::FastRow(fast) => Some(fast.columns.clone()),
        Plan::FastSelect(fast) => Some(fast.columns.clone()),
        Plan::FastSearch(search) => Some(search.fast.columns.clone()),
        Plan::Query(query) => Some(query.columns.clone()),
        Plan::Write(write) => write.bound.result_columns().cloned(),
        Plan::Parts(plan) => plan.columns(),
        Plan::Call(call) => Some(crate::routines::call_columns(call)).filter(|it| !it.is_empty()),
        Plan::Administration(plan) => Some(plan.query.columns.clone()),
        Plan::Ddl(_) | Plan::Use(_) | Plan::Declare(_) => None,
        Plan::Explain(_) => match &*plan.parsed.ast {
            Ast::Explain { options, .. } => Some(explain::columns(options.format)),
            _ => return Err(PgError::internal("EXPLAIN of another statement")),
        },
        Plan::Utility => utility_columns(names, &plan.parsed.ast)?,
    })
}

/// Returns the result columns of a utility statement.
fn utility_columns(names: &Names, ast: &Ast) -> Result<Option<Arc<[OutputColumn]>>, PgError> {
    Ok(match ast {
        Ast::Show { name: None } => Some(text_columns(&["name", "setting", "description"])),
        Ast::Show { name: Some(name) } => {
            let shown = Settings::definition(name).map_or(name.as_str(), |it| it.name);
            Some(text_columns(&[shown]))
        }
        Ast::Fetch { cursor, discard: false, .. } => {
            names.describe_portal(cursor).ok_or_else(|| missing(cursor))?.0
        }
        Ast::Execute { name, .. } => {
            names.statement(name)?.prepared.and_then(|prepared| prepared.columns.clone())
        }
        _ => None,
    })
}

/// Returns text columns with these names, for SHOW.
pub(crate) fn text_columns(names: &[&str]) -> Arc<[OutputColumn]> {
    names
        .iter()
        .map(|name| OutputColumn {
            name: (*name).to_owned(),
            ty: TypeMod::plain(SqlType::Text),
            source: (0, 0),
        })
        .collect()
}

fn bind_fast(
    binder: &mut Binder<'_>,
    sql: &Arc<str>,
    query: &Query,
    principal: Principal,
) -> Option<Plan> {
    if let Some(row) = binder.bind_fast_row(query) {
        return Some(Plan::FastRow(row));
    }
    if let Some(select) = binder.bind_fast_select(query) {
        return Some(Plan::FastSelect(select));
    }
    // The spare query is bound without variables.
    let fast = binder
        .routines
        .variables
        .is_none()
        .then(|| binder.bind_fast_search(query).or_else(|| binder.bind_search_call(query)))??;
    let sorted = SpareQuery::new(sql.clone(), query, binder.namespace.catalog.clone(), principal);
    Some(Plan::FastSearch(Box::new(SearchPlan { fast, sorted })))
}

/// Binds a statement that may read the variables of a routine.
pub(crate) fn prepare_in(
    env: &Environment<'_>,
    parsed: &Parsed,
    parameters: Vec<Option<SqlType>>,
    variables: Option<Arc<Variables>>,
) -> Result<Prepared, PgError> {
    *env.routines.binding.lock() = variables;
    let prepared = prepare_now(env, parsed, parameters);
    *env.routines.binding.lock() = None;
    prepared
}

/// Binds a statement whose parameters of a named row type or a domain are known.
pub(crate) fn with_declared<T>(
    routines: &Routines,
    declared: &DeclaredParameters,
    bind: impl FnOnce() -> T,
) -> T {
    routines.declared.lock().clone_from(declared);
    let bound = bind();
    *routines.declared.lock() = DeclaredParameters::default();
    bound
}
