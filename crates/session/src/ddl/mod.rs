//! Runs schema changes through the session's `CatalogTransaction`.

pub(crate) mod databases;

pub(crate) mod index_build;

pub(crate) mod reindex;

pub(crate) mod convert_indexes;

pub(crate) mod analyze;

pub(crate) mod vacuum;

pub(crate) mod keyspaces;

pub(crate) mod online_index;

pub(crate) mod online_placement;

mod publications;

pub(crate) mod table_locks;

mod environment;

pub(crate) mod outdated_tables;

// ALTER TABLE with values that only the gateway can compute.
mod computed_columns;

use std::{collections::BTreeSet, sync::Arc};

use cortex_async_impl::async_impl;
use cortex_cluster::catalog::objects;
use cortex_errors::PgError;
use cortex_functions::session::EvalContext;
use cortex_planner::{
    bind::{
        Binder,
        ddl::{
            AlterAction, ColumnDefinition, ConstraintDefinition, ConstraintKind, DdlCommand,
            IndexDefinition, Triggers,
            plan::{DdlBinder, derived_collations, table_for_query},
        },
        ddl_binder::PrincipalBinder,
        security::Principal,
        write::{BoundConflict, BoundInsert, BoundWrite, InsertSource},
    },
    catalog::{Catalog, Namespace, edit::TEMPORARY_SCHEMA},
    cortexql::verb,
    operators::CopyUse,
    query::streamed_search::StreamedSearches,
};
use cortex_session_api::{
    parse,
    parse::{Ast, Parsed},
    statement::{Execution, Notice},
};
use cortex_shard_api::{
    Datum, Oid, ScalarExpr, SqlType, advisory::AdvisoryLock, client::RequestContext, value::text,
};
use cortex_system_catalog::session_info::SessionInfo;
use futures::StreamExt;
use sqlparser::ast::{Query, Statement};

use self::{databases::change_databases, environment::EnvironmentValues};
use super::{
    command::run_command,
    plans::{
        plan::{Plan, QueryPlan, WritePlan},
        prepare::{bound_by, new_binder},
        prepared::with_prepared_query,
    },
    read::{
        query::{QueryRun, physical_plan},
        rows::BatchRows,
    },
    routines::{
        Lent,
        triggers::{Event, pending_tables, with_triggers},
    },
    session::{Session, functions::SessionHandle, shared::Gateway},
    settings::{Settings, statements::with_good_default},
    transaction::constraints::check_deferred,
    write::run_write,
};
use crate::{
    catalog::{CatalogTransaction, DdlContext, DdlHost, DdlOutcome},
    large_objects::commands as large_objects,
    session::environment::Environment,
};

/// The shard protocol version that introduced user-defined types, extension types other than
/// vectors, generated columns, materialized views, INCLUDE and databases.
const TYPES_SINCE: u32 = 10;

/// Rows per batch while the expression of a vector index is verified. A vector has up to 64 kB.
const VECTOR_BATCH_ROWS: &str = "64";

/// Runs the commands of one statement in order.
pub(crate) async fn run_schema_changes(
    session: &mut Session,
    commands: &[DdlCommand],
    parsed: &Parsed,
) -> Result<Execution, PgError> {
    let mut done = Execution::Empty;
    for command in commands {
        done = run_ddl(session, command, &parsed.sql, commands.len() == 1).await?;
    }
    Ok(match &*parsed.ast {
        Ast::CortexQl(statement) => Execution::Command(verb(&statement.statement.node).to_owned()),
        _ => done,
    })
}

async fn run_ddl(
    session: &mut Session,
    command: &DdlCommand,
    sql: &Arc<str>,
    is_alone: bool,
) -> Result<Execution, PgError> {
    let is_table = matches!(command, DdlCommand::CreateTable(table) if !table.materialized);
    let lent = session.routines.lent.take().filter(|_| is_table);
    session.refuse_in_read_only(command.tag())?;
    let command = match command {
        DdlCommand::InDatabase { names, command } => {
            session.shared_catalog().check_database_names(names)?;
            &**command
        }
        command => command,
    };
    let executed = Box::pin(with_prepared_query(session, command)).await?;
    let command = executed.as_ref().unwrap_or(command);
    refuse_before_upgrade(&session.gateway, command)?;
    if let DdlCommand::Database(change) = command {
        let change = &databases::with_named_owner(&session.catalog(), &session.settings, change);
        if databases::is_transactional(&session.environment(), change) {
            cortex_cluster::catalog::databases::authorize(
                &session.catalog(),
                change,
                session.settings.current_role(),
            )?;
            change_schema(session, command).await?;
        } else {
            change_databases(session, change, command.tag()).await?;
        }
        databases::report_options(&mut session.notices, change)?;
        return Ok(Execution::command(command.tag()));
    }
    if let DdlCommand::LargeObject(change) = command {
        Box::pin(large_objects::run_command(session, change)).await?;
        return Ok(Execution::command(command.tag()));
    }
    if let DdlCommand::CreateIndex(index) = command
        && online_index::is_online(session, index)
        && let Some(done) = Box::pin(online_index::create_online(session, index)).await?
    {
        return Ok(done);
    }
    if let DdlCommand::AlterTable(alter) = command
        && is_alone
        && let Some(request) = online_placement::request_of(session, alter)
        && Box::pin(online_placement::change_online(session, vec![request])).await?
    {
        return Ok(Execution::command(command.tag()));
    }
    if matches!(command, DdlCommand::Publication(_)) {
        Box::pin(publications::lock_tables(session, command)).await?;
    }
    crate::catalog::temporary::refuse_type(command)?;
    let completed = match with_query_columns(&session.environment(), command, sql, lent.as_ref())? {
        Some(completed) => Some(completed),
        None => with_good_default(&session.environment(), command)?,
    };
    let completed = as_temporary(session, completed.as_ref().unwrap_or(command))?.or(completed);
    if let Some(completed) = &completed {
        refuse_before_upgrade(&session.gateway, completed)?;
    }
    let changing = completed.as_ref().unwrap_or(command);
    if let DdlCommand::AlterTable(alter) = changing
        && let Some(outcome) = Box::pin(computed_columns::alter_with_calls(session, alter)).await?
    {
        session.notices.extend(outcome.notices);
        return Ok(Execution::command(command.tag()));
    }
    let roles = large_objects::concerned_roles(session, command);
    let outcome = match truncate_events(&session.environment(), command) {
        events if events.is_empty() => change_schema(session, changing).await?,
        events => {
            with_triggers(session, events, |session, _| Box::pin(change_schema(session, changing)))
                .await?
        }
    };
    session.notices.extend(outcome.notices);
    Box::pin(large_objects::follow_roles(session, command, roles)).await?;
    if let (DdlCommand::CreateTable(table), Some(created)) = (command, outcome.created)
        && let Some(query) = &table.as_query
        && query.with_data
    {
        return fill_table(session, created, &query.query, sql, Origin::Statement(lent)).await;
    }
    if let (DdlCommand::Refresh { with_data: true, .. }, Some(view)) = (command, outcome.created) {
        let Some(view) = session.catalog().materialized(view).cloned() else {
            return Err(PgError::internal("the materialized view is not in the catalog"));
        };
        let query = parse::parse_stored_query(&view.sql)?;
        let outer = session.act_as_owner(view.owner);
        let filled =
            fill_table(session, view.oid, &query, &Arc::from(view.sql.as_str()), Origin::Catalog)
                .await;
        session.stop_acting(outer);
        filled?;
    }
    if matches!(command, DdlCommand::CreateIndex(_)) {
        session.ensure_transaction().created_index = outcome.created;
    }
    Ok(Execution::Command(outcome.tag.to_owned()))
}

/// Moves a new relation to `pg_temp` if that schema is first in `search_path`, or if it is a
/// view over a temporary relation. Returns `None` for other commands.
fn as_temporary(
    session: &mut Session,
    command: &DdlCommand,
) -> Result<Option<DdlCommand>, PgError> {
    let mut is_temporary = session.settings.temporary_schema_position() == Some(0);
    if let DdlCommand::CreateView(view) = command
        && !is_temporary
        && view.name.schema.is_none()
        && session.catalog().schema_by_name(TEMPORARY_SCHEMA).is_some()
    {
        let settings = session.eval_context().settings;
        let binder =
            PrincipalBinder { settings: &settings, principal: session.settings.principal() };
        let bound = binder.query(&session.namespace(), &view.query)?;
        is_temporary = bound.relations.iter().any(|oid| session.temporary.contains(*oid));
        if is_temporary {
            let message = format!("view \"{}\" will be a temporary view", view.name.name);
            let (severity, code) = ("NOTICE", "00000");
            session.notices.extend(vec![Notice {
                severity,
                code,
                message,
                detail: None,
                hint: None,
            }]);
        }
    }
    if !is_temporary {
        return Ok(None);
    }
    let mut command = command.clone();
    let name = match &mut command {
        DdlCommand::CreateTable(table) if !table.materialized => &mut table.name,
        DdlCommand::CreateView(view) => &mut view.name,
        DdlCommand::CreateSequence { name, .. } => name,
        _ => return Ok(None),
    };
    name.schema.get_or_insert_with(|| TEMPORARY_SCHEMA.to_owned());
    Ok(Some(command))
}

/// Rejects the command while processes of the previous release run. They would drop the unknown
/// fields of a catalog record.
fn refuse_before_upgrade(gateway: &Arc<Gateway>, command: &DdlCommand) -> Result<(), PgError> {
    if gateway.supports(TYPES_SINCE) || !needs_new_records(command) {
        return Ok(());
    }
    Err(super::session::shared::needs_upgrade(command.tag()).into())
}

/// Returns CREATE TABLE AS with the columns of its query, or `None` for other commands.
fn with_query_columns(
    env: &Environment<'_>,
    command: &DdlCommand,
    sql: &Arc<str>,
    lent: Option<&Lent>,
) -> Result<Option<DdlCommand>, PgError> {
    let DdlCommand::CreateTable(table) = command else { return Ok(None) };
    let Some(query) = &table.as_query else { return Ok(None) };
    let namespace = env.namespace();
    let settings = env.eval_context().settings;
    let mut binder = Binder::for_principal(
        env.settings.principal(),
        &namespace,
        &settings,
        sql.clone(),
        Vec::new(),
    );
    binder.describes_only = true;
    binder.routines.variables = lent.map(|it| it.variables.clone());
    let (bound, domains) = binder.bind_query_with_domains(&query.query)?;
    if query.with_data {
        binder.check_requirements()?;
    }
    let columns = bound.columns.into_iter().map(|column| (column.name, column.ty));
    let columns: Vec<_> = columns.collect();
    let collations = derived_collations(&columns, &bound.collated, |name, ty| {
        let ty = ty.sql_name();
        format!("no collation was derived for column \"{name}\" with collatable type {ty}")
    })?;
    let columns = columns.into_iter().enumerate().map(|(position, (name, ty))| {
        let collation = collations.get(position).copied().flatten();
        ColumnDefinition {
            collation,
            // The table of a materialized view must not block changes of the domain.
            domain: domains[position].oid().filter(|_| !table.materialized),
            ..ColumnDefinition::plain(name, ty)
        }
    });
    let table = table_for_query(table, columns.collect())?;
    Ok(Some(DdlCommand::CreateTable(Box::new(table))))
}

/// Gives the transaction its own catalog version, based on the newest one. No shard move runs
/// until the transaction ends.
pub(crate) async fn begin_schema_change(session: &mut Session) -> Result<(), PgError> {
    if session.ddl.is_none() {
        // This also fails immediately if the meta process is unreachable.
        session.ddl =
            Some(CatalogTransaction::begin(session.gateway.store.clone(), session.database).await?);
    }
    let (advisory, limit) = (session.advisory(), session.settings.lock_timeout());
    advisory.lock_object(objects::catalog(true), limit).await?;
    match &mut session.ddl {
        Some(ddl) => ddl.catch_up().await.map(drop),
        None => Ok(()),
    }
}

/// Runs one command inside the session's transaction.
pub(crate) async fn change_schema(
    session: &mut Session,
    command: &DdlCommand,
) -> Result<DdlOutcome, PgError> {
    apply(session, Change::Command(command)).await
}

#[derive(Clone, Copy)]
enum Change<'a> {
    Command(&'a DdlCommand),
    /// The rewrite of a temporary table after the schema change of another session.
    Outdated(Oid),
}

async fn apply(session: &mut Session, change: Change<'_>) -> Result<DdlOutcome, PgError> {
    let mut waiting = check_deferred(session, Some(&[])).await?;
    waiting.extend(pending_tables(&session.ensure_transaction().triggers));
    let is_temporary = matches!(change, Change::Command(it) if session.temporary.owns(it));
    if is_temporary {
        session.routines.refuse_if_restricted("create or change temporary objects")?;
    }
    let transaction = session.ensure_transaction();
    transaction.next_mark();
    let (txn, mark) = (transaction.id, transaction.mark);
    if !is_temporary && matches!(change, Change::Command(_)) {
        begin_schema_change(session).await?;
    }
    let request = RequestContext { txn: Some(txn), mark, ..session.request_base() };
    let values = EnvironmentValues::of(session);
    let mut settings = session.settings.clone();
    if matches!(change, Change::Command(DdlCommand::CreateIndex(it)) if matches!(it.definition, IndexDefinition::Vector(_)))
    {
        settings.set("cortex.batch_rows", Some(VECTOR_BATCH_ROWS), false)?;
    }
    let host = Host {
        active_tables: session
            .routines
            .commands
            .iter()
            .flat_map(|it| &it.tables)
            .copied()
            .collect(),
        gateway: session.gateway.clone(),
        functions: session.functions.clone(),
        settings,
        eval: Arc::new(values.eval.clone()),
        request: request.clone(),
    };
    let binder = values.binder();
    let environment = values.environment(&binder);
    let process_id = session.functions.process_id();
    let context = DdlContext { request, process_id, environment, host: &host, waiting: &waiting };
    let below = session.shared_catalog();
    let outcome = match (change, &mut session.ddl) {
        (Change::Outdated(table), _) => session.temporary.rewrite(table, below, context).await,
        (Change::Command(command), _) if is_temporary => {
            session.temporary.execute(command, below, context).await
        }
        (Change::Command(command), Some(ddl)) => {
            ddl.execute_with_temporary(command, &mut session.temporary, context).await
        }
        (_, None) => Err(PgError::internal("a schema change without its transaction")),
    };
    session.note_changed_shards();
    session.temporary.announce_uses().await;
    // The rest of the statement must see the new version, for example the defaults of a table
    // that CREATE TABLE AS fills.
    session.look_at_catalog();
    outcome
}

/// Where the query that fills a table comes from.
enum Origin {
    Statement(Option<Lent>),
    Catalog,
}

/// Inserts the rows of the query into the table of CREATE TABLE AS or of a materialized view.
async fn fill_table(
    session: &mut Session,
    created: Oid,
    query: &Query,
    sql: &Arc<str>,
    origin: Origin,
) -> Result<Execution, PgError> {
    let mut catalog = Catalog::clone(&session.catalog());
    let Some(mut table) = catalog.tables.get(&created).cloned() else {
        return Err(PgError::internal("the new table is not in the catalog"));
    };
    // Values that have a domain already are not checked again: an outer join may add NULLs.
    Arc::make_mut(&mut Arc::make_mut(&mut table).descriptor).checks.clear();
    // The new table must not hide a source of the same name later in the search path.
    catalog.forget_table_names(created);
    let namespace = session.environment().namespace_of(&Arc::new(catalog));
    let settings = session.eval_context().settings;
    let view = namespace.catalog.views.get(&created).filter(|_| matches!(origin, Origin::Catalog));
    let (variables, values) = match origin {
        Origin::Statement(Some(lent)) => (Some(lent.variables), lent.values),
        _ => (None, Vec::new()),
    };
    let bind = |searches| {
        let names = (&namespace, &settings);
        let mut binder = new_binder(
            &session.settings,
            &session.routines,
            names,
            sql,
            Vec::new(),
            variables.as_ref(),
        );
        view.inspect(|view| binder.enter_view(view));
        binder.enable_subplans();
        binder.streamed_searches = searches;
        binder.bind_query(query).map(|bound| (binder, bound))
    };
    let (binder, mut bound) =
        bind(StreamedSearches::Apart).or_else(|_| bind(StreamedSearches::None))?;
    // The row executor runs only the vector searches, which DataFusion would sort.
    bound.shape.take_if(|it| !it.has_search());
    let parameters: Arc<[_]> =
        binder.routines.read.iter().map(|slot| values[*slot].clone()).collect();
    // An earlier release may have created a materialized view when its query had other types.
    let row = bound.columns.iter().zip(&table.descriptor.columns).enumerate();
    let row = Vec::from_iter(row.map(|(position, (column, stored))| {
        let value = ScalarExpr::Column { position, ty: column.ty };
        match column.ty.ty == stored.ty.ty {
            true => value,
            false => ScalarExpr::Cast { arg: Box::new(value), to: stored.ty, explicit: false },
        }
    }));
    let insert = BoundInsert {
        table,
        source: InsertSource::Query { row, query: Box::new(bound) },
        on_conflict: BoundConflict::Fail,
        conflict_values: None,
        conflict_checks: None,
        policy_check: None,
        returning: None,
    };
    let (plan, types, access) =
        &bound_by(binder, Plan::Write(WritePlan::new(BoundWrite::Insert(insert))), None)?;
    access.check(&session.environment())?;
    let Plan::Write(write) = plan else {
        return Err(PgError::internal("a table is filled without a write"));
    };
    let written = run_command(
        session,
        (plan, access),
        (parameters.clone(), Default::default()),
        Box::new(move |session, _| {
            Box::pin(run_write(session, write, types, parameters.clone(), false))
        }),
    )
    .await?;
    match written {
        Execution::Command(tag) => {
            let rows = tag.rsplit(' ').next().unwrap_or("0").to_owned();
            Ok(Execution::Command(format!("SELECT {rows}")))
        }
        other => Ok(other),
    }
}

/// Whether a command creates something that the previous release's catalog cannot store.
fn needs_new_records(command: &DdlCommand) -> bool {
    let is_new_type = |ty: SqlType| {
        let scalar = ty.element().unwrap_or(ty);
        scalar.is_of_extension() && !scalar.is_vector()
    };
    let is_new = |column: &ColumnDefinition| {
        column.generated.is_some() || column.named_type.is_some() || is_new_type(column.ty.ty)
    };
    let includes = |constraint: &ConstraintDefinition| match &constraint.kind {
        ConstraintKind::PrimaryKey(key) | ConstraintKind::Unique { key, .. } => {
            !key.included.is_empty()
        }
        _ => false,
    };
    match command {
        DdlCommand::CreateEnum { .. } | DdlCommand::CreateDomain(_) | DdlCommand::Database(_) => {
            true
        }
        DdlCommand::CreateTable(table) => {
            table.materialized
                || table.columns.iter().any(is_new)
                || table.constraints.iter().any(includes)
        }
        DdlCommand::CreateIndex(index) => match &index.definition {
            IndexDefinition::Ordered(definition) => !definition.included.is_empty(),
            IndexDefinition::Vector(_) => false,
        },
        DdlCommand::AlterTable(alter) => alter.actions.iter().any(|action| match action {
            AlterAction::AddColumn { column, .. } => is_new(column),
            AlterAction::SetType { ty, named_type, .. } => {
                named_type.is_some() || is_new_type(ty.ty)
            }
            AlterAction::AddConstraint { constraint } => includes(constraint),
            AlterAction::AddNotValid { .. } => true,
            AlterAction::SetTriggers { which, enabled } => {
                matches!(which, Triggers::All) && !enabled
            }
            _ => false,
        }),
        _ => false,
    }
}

/// Runs the queries that check existing rows, inside the session's transaction.
struct Host {
    active_tables: BTreeSet<Oid>,
    gateway: Arc<Gateway>,
    functions: Arc<SessionHandle>,
    settings: Settings,
    eval: Arc<EvalContext>,
    request: RequestContext,
}

#[async_impl]
impl DdlHost for Host {
    fn active_tables(&self) -> BTreeSet<Oid> {
        self.active_tables.clone()
    }

    fn undrop_retention(&self) -> std::time::Duration {
        self.settings.undrop_retention()
    }

    async fn lock_object(&self, lock: AdvisoryLock, waits: bool) -> Result<(), PgError> {
        let locks = self.functions.advisory();
        match waits {
            true => locks.lock_object(lock, self.settings.lock_timeout()).await,
            false => locks.try_object(lock).await,
        }
    }

    async fn first_row(
        &self,
        catalog: &Arc<Catalog>,
        sql: &str,
    ) -> Result<Option<Vec<Option<String>>>, PgError> {
        // Its functions, too, look names up in the version that is not published yet.
        self.functions.set_catalog(catalog.clone());
        let query = self.bind(catalog, sql)?;
        let run = QueryRun::new(
            &self.gateway,
            &self.settings,
            self.eval.clone(),
            self.request.clone(),
            CopyUse::PrimaryOnly,
            (self.gateway.shards.clone(), BTreeSet::new()),
        )?;
        let physical = physical_plan(&run, &query, &[], &[]).await?;
        let mut batches = run.stream(physical);
        let types: Vec<_> = query.bound.columns.iter().map(|column| column.ty.ty).collect();
        while let Some(batch) = batches.next().await {
            let batch = batch?;
            if batch.num_rows() == 0 {
                continue;
            }
            let row = BatchRows::new(&batch, &types).row(0)?;
            let printed = row.iter().zip(&types).map(|(value, ty)| {
                let mut shown = String::new();
                text::format(value, *ty, &self.eval.settings, &mut shown);
                (!matches!(value, Datum::Null)).then_some(shown)
            });
            return Ok(Some(printed.collect()));
        }
        Ok(None)
    }
}

impl Host {
    /// Binds the query against an unpublished catalog version.
    fn bind(&self, catalog: &Arc<Catalog>, sql: &str) -> Result<QueryPlan, PgError> {
        let query = parsed_query(sql)?;
        let namespace = Namespace {
            catalog: catalog.clone(),
            search_path: self.settings.search_path().to_vec(),
            keyspace: self.settings.keyspace().to_owned(),
            system: self.functions.system_relations(catalog),
        };
        let settings = self.eval.settings.clone();
        let mut binder =
            Binder::for_principal(Principal::SERVER, &namespace, &settings, sql.into(), Vec::new());
        binder.routines.bind_as_check();
        Ok(QueryPlan::new(binder.bind_query(&query)?))
    }
}

/// Parses an internally generated query.
pub(crate) fn parsed_query(sql: &str) -> Result<Query, PgError> {
    let parsed = parse::parse_sql_text(sql)?;
    if let Some(Ast::Sql(statement)) = parsed.first().map(|parsed| &*parsed.ast)
        && let Statement::Query(query) = &**statement
    {
        return Ok(Query::clone(query));
    }
    Err(PgError::internal(format!("not a query: {sql}")))
}

/// Returns the events of the tables that a TRUNCATE empties and that have triggers.
fn truncate_events(env: &Environment<'_>, command: &DdlCommand) -> Vec<Event> {
    use cortex_planner::catalog::triggers::TriggerEvent;
    let DdlCommand::Truncate { tables, only, cascade, .. } = command else { return Vec::new() };
    let namespace = env.namespace();
    let mut oids = Vec::new();
    for (at, name) in tables.iter().enumerate() {
        let Some(oid) = namespace.relation_oid(name.schema.as_deref(), &name.name) else {
            continue;
        };
        let below =
            if only.contains(&at) { Vec::new() } else { namespace.catalog.descendants(oid) };
        for oid in [oid].into_iter().chain(below.iter().map(|it| it.descriptor.oid)) {
            oids.extend((!oids.contains(&oid)).then_some(oid));
        }
    }
    let mut events = Vec::new();
    for place in 0.. {
        let Some(table) = oids.get(place).and_then(|it| namespace.catalog.tables.get(it)) else {
            break;
        };
        let children: Vec<Oid> = table
            .descriptor
            .referenced_by
            .iter()
            .copied()
            .filter(|it| *cascade && !oids.contains(it))
            .collect();
        oids.extend(children);
        events.extend(
            (!table.triggers.is_empty())
                .then(|| Event::of_statement(table, TriggerEvent::Truncate, &[])),
        );
    }
    events
}
