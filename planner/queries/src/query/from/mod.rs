//! Plans FROM: relations, joins and table functions.
//!
//! Each relation gets a unique qualifier in the plan, so DataFusion never sees two columns with the
//! same name. LATERAL subqueries become joins that DataFusion decorrelates. Functions over columns
//! of earlier relations are unnested in place.

mod before;
mod functions;

mod joins;
/// JSON objects as rows.
mod json_records;
pub(crate) mod mentioned;
mod record_columns;
mod sample;
mod sequences;
mod written_view;

use std::sync::Arc;

use cortex_shard_api::Oid;
use cortex_sql_parser::marks;
use datafusion::{
    arrow::datatypes::Schema,
    common::{Column, DFSchema, JoinType, TableReference},
    datasource::provider_as_source,
    logical_expr::{EmptyRelation, Expr as PlanExpr, LogicalPlan, LogicalPlanBuilder},
};
use sqlparser::ast::{
    JoinConstraint, ObjectName, Spanned, TableAlias, TableFactor, TableWithJoins,
};

use self::{before::Before, functions::view_of_call};
use super::{
    Identity, PlanColumn, Relational, engine_error,
    expr::lower,
    locked_inside::{LockMode, inner_tables},
    project,
    select::source_of,
    ties::needs_key_of_ties,
    volatile::computed_once,
};
use crate::{
    PlanError, PlanErrorKind,
    bind::{
        Binder, Scope,
        collation::Collated,
        domains::ValueDomain,
        names::{ScopeColumn, ScopeRelation, fold_ident, plan_column, table_relation},
        search::TableRows,
        system_columns::{self, Named},
        typed::{ColumnRef, Kind, TypedExpr},
    },
    catalog::{Relation, SystemRelation, Table, View},
    cortexql::{Context, in_from::Call},
    operators::table::{IDENTITY_KEY, IDENTITY_VERSION, provider_with},
};

/// Maximum nesting of views.
const VIEW_DEPTH_MAX: usize = 32;

/// A plan and its scope.
#[derive(Clone, Debug)]
pub(crate) struct FromItem {
    pub plan: LogicalPlan,
    pub scope: Scope,
}

/// A plan under a new qualifier.
pub(super) fn plan_alias(
    binder: &mut Binder<'_>,
    relational: Relational,
    alias: &str,
) -> Result<Relational, PlanError> {
    let qualifier = binder.qualifier(alias);
    let reference = TableReference::bare(qualifier.clone());
    let builder = LogicalPlanBuilder::from(computed_once(relational.plan));
    // Decorrelation loses columns behind an alias node, but not behind a projection.
    let plan = match builder.plan().all_out_ref_exprs().is_empty() {
        true => builder.alias(reference),
        false => {
            let columns = builder.schema().columns().into_iter().map(|column| {
                let name = column.name.clone();
                PlanExpr::Column(column).alias_qualified(Some(reference.clone()), name)
            });
            let columns: Vec<PlanExpr> = columns.collect();
            builder.project(columns)
        }
    }
    .and_then(|builder| builder.build())
    .map_err(engine_error)?;
    let renamed = |column: PlanColumn| PlanColumn {
        column: plan_column(&qualifier, &column.column.name),
        ..column
    };
    let columns = relational.columns.into_iter().map(renamed).collect();
    Ok(Relational { plan, columns, ..relational })
}

impl Binder<'_> {
    /// Returns true while the stored query of a view is bound. Earlier releases accepted some
    /// queries that are rejected now, and their views must stay readable.
    pub(crate) fn is_in_view(&self) -> bool {
        self.view_depth > 0 || self.is_stored_query
    }

    /// The whole FROM clause. Without one: a single row without columns.
    pub(crate) fn bind_from(
        &mut self,
        from: &[TableWithJoins],
        identity: Identity,
    ) -> Result<FromItem, PlanError> {
        let mut whole: Option<FromItem> = None;
        for item in from {
            whole = Some(self.bind_joins(whole, item, identity)?);
        }
        match whole {
            Some(item) => Ok(item),
            None => Ok(FromItem {
                plan: LogicalPlanBuilder::empty(true).build().map_err(engine_error)?,
                scope: Scope::empty(),
            }),
        }
    }

    /// Binds one item of the FROM list and joins it with the earlier items.
    pub(crate) fn bind_joins(
        &mut self,
        before: Option<FromItem>,
        item: &TableWithJoins,
        identity: Identity,
    ) -> Result<FromItem, PlanError> {
        let joined = self.bind_join_chain(before, item, identity)?;
        self.note_from(item, &joined.scope);
        Ok(joined)
    }

    fn bind_join_chain(
        &mut self,
        before: Option<FromItem>,
        item: &TableWithJoins,
        identity: Identity,
    ) -> Result<FromItem, PlanError> {
        // Columns of earlier items are visible only to LATERAL items.
        let simple = item.joins.is_empty();
        if simple && let Some(before) = before {
            return self.bind_lateral_join(
                before,
                &item.relation,
                JoinType::Inner,
                &JoinConstraint::None,
                identity,
            );
        }
        let mut before = Before::new(before);
        let mut joined = self.bind_first(&mut before, &item.relation, identity)?;
        for join in &item.joins {
            joined = self.bind_join(joined, join, &mut before, identity)?;
        }
        self.check_aliases(before.scope(), &joined.scope)?;
        before.joined_with(joined)
    }

    fn bind_factor(
        &mut self,
        factor: &TableFactor,
        identity: Identity,
    ) -> Result<FromItem, PlanError> {
        self.deeper(|binder| binder.bind_factor_form(factor, identity))
    }

    fn bind_factor_form(
        &mut self,
        factor: &TableFactor,
        identity: Identity,
    ) -> Result<FromItem, PlanError> {
        if let Some(call) = Call::find(factor) {
            return self.bind_cortexql(&call, identity);
        }
        if let Some((view, alias)) = view_of_call(factor) {
            return self.bind_relation((&view, false), Some(&alias), identity);
        }
        match factor {
            TableFactor::Table {
                name, alias, args: None, sample, with_ordinality: false, ..
            } => {
                let named = (name, marks::is_only(factor));
                if let Some(sample) = sample {
                    let table = self.bind_relation(named, alias.as_ref(), Identity::With)?;
                    let position = self.position(name.span());
                    return self.sampled(table, sample, identity).map_err(|it| it.at(position));
                }
                self.bind_relation(named, alias.as_ref(), identity)
            }
            TableFactor::Derived { subquery, alias, sample: None, .. } => {
                let lock = alias
                    .as_ref()
                    .and_then(|it| self.lock_on_relation(&fold_ident(&it.name), identity));
                let (relational, tables) = self.bind_lockable(subquery, lock)?;
                let Some(alias) = alias else {
                    return Err(PlanError::new(
                        PlanErrorKind::Syntax,
                        "subquery in FROM must have an alias",
                    )
                    .with_hint("For example, FROM (SELECT ...) [AS] foo.")
                    .at(self.position(subquery.span())));
                };
                let name = fold_ident(&alias.name);
                let aliased = plan_alias(self, relational, &name)?;
                self.inner_tables.extend(inner_tables(&aliased, &name, tables));
                self.derived_item(aliased, &name, Some(alias), None)
            }
            TableFactor::NestedJoin { table_with_joins, alias: None } => {
                self.bind_joins(None, table_with_joins, identity)
            }
            TableFactor::NestedJoin { table_with_joins, alias: Some(alias) } => {
                let lock = self.lock_on_relation(&fold_ident(&alias.name), identity);
                if let Some(lock) = lock.filter(|it| it.is_named) {
                    return Err(PlanError::unsupported(
                        format!("{} cannot be applied to a join", lock.strength.clause()),
                        "Omit OF to lock the rows of all tables.",
                    ));
                }
                let joined = self.bind_joins(None, table_with_joins, identity)?;
                let mut named = self
                    .security
                    .locked
                    .iter()
                    .filter(|_| identity == Identity::With)
                    .filter_map(|it| it.name.as_ref());
                if let Some(name) =
                    named.find(|name| joined.scope.relations.iter().any(|it| it.name == **name))
                {
                    let message =
                        format!("relation \"{name}\" cannot be locked inside a join with an alias");
                    let hint = "Remove the alias of the join, or omit OF to lock all tables.";
                    return Err(
                        PlanError::new(PlanErrorKind::UndefinedTable, message).with_hint(hint)
                    );
                }
                self.aliased_join(joined, alias, lock.is_some())
            }
            TableFactor::Table { args: Some(_), .. }
            | TableFactor::Function { .. }
            | TableFactor::UNNEST { .. } => self.function_item(factor),
            other => Err(PlanError::unsupported(
                format!("{other} in FROM is not supported"),
                "FROM takes tables, views, subqueries, joins and calls of functions.",
            )
            .at(self.position(other.span()))),
        }
    }

    /// `(a JOIN b ON ...) AS j`: one relation with the columns that `*` has.
    fn aliased_join(
        &mut self,
        joined: FromItem,
        alias: &TableAlias,
        is_locked: bool,
    ) -> Result<FromItem, PlanError> {
        let locked =
            if is_locked { self.identities(&joined.scope, &joined.plan) } else { Vec::new() };
        let (mut exprs, mut columns) = (Vec::new(), Vec::new());
        let origins: Vec<_> = joined.scope.visible.iter().map(|it| it.expr.origin).collect();
        let sources = self.sources_of_columns(joined.scope.visible.iter().map(|it| &it.expr), None);
        for ScopeColumn { name, expr } in joined.scope.visible {
            let own = self.fresh(&name);
            exprs.push(lower(&expr)?.alias(&own));
            let (source, collated) = (source_of(&expr), expr.collation().as_column());
            columns.push(PlanColumn {
                name,
                ty: expr.ty,
                column: Column::from_name(own),
                source,
                collated,
                domain: expr.domain,
            });
        }
        for (_, table, key, version) in locked {
            exprs.extend([&key, &version].map(|it| it.clone().into()));
            self.inner_tables.push((fold_ident(&alias.name), table, key, version));
        }
        let rows = Relational { sources, ..Relational::new(project(joined.plan, exprs)?, columns) };
        let mut item = self.derived_item(rows, &fold_ident(&alias.name), Some(alias), None)?;
        let relations = item.scope.relations.iter_mut().map(|it| &mut it.columns);
        for columns in relations.chain([&mut item.scope.visible]) {
            columns.iter_mut().zip(&origins).for_each(|(it, origin)| it.expr.origin = *origin);
        }
        Ok(item)
    }

    /// `cortexql('...')`, as the subquery that it is.
    fn bind_cortexql(
        &mut self,
        call: &Call<'_>,
        identity: Identity,
    ) -> Result<FromItem, PlanError> {
        let context = Context {
            namespace: self.namespace,
            keyspace: &self.namespace.keyspace,
            parameters: &self.parameters,
            source: &self.sql,
        };
        let subquery = call.subquery(&context, |span| self.position(span))?;
        // As in a view's query, its source positions are then meaningless.
        let hides_places = usize::from(!subquery.has_places);
        self.view_depth += hides_places;
        let bound = self.bind_factor(&subquery.factor, identity);
        self.view_depth -= hides_places;
        bound.map_err(|error| error.at(subquery.position))
    }

    /// A table, view, system relation or WITH query by name.
    fn bind_relation(
        &mut self,
        (name, is_only): (&ObjectName, bool),
        alias: Option<&TableAlias>,
        identity: Identity,
    ) -> Result<FromItem, PlanError> {
        let position = self.position(name.span());
        let parts: Vec<String> =
            name.0.iter().filter_map(|part| part.as_ident()).map(fold_ident).collect();
        let (schema, relation) = match parts.as_slice() {
            [relation] => (None, relation),
            [.., schema, relation] => (Some(schema.as_str()), relation),
            [] => {
                return Err(
                    PlanError::new(PlanErrorKind::Syntax, "relation without a name").at(position)
                );
            }
        };
        let alias_name = alias.map(|alias| fold_ident(&alias.name));
        let shown = alias_name.as_deref().unwrap_or(relation);
        if schema.is_none()
            && let Some(cte) = self.find_cte(relation)
        {
            let relational = self.cte_plan(&cte, shown)?;
            return self.derived_item(relational, shown, alias, None);
        }
        if schema.is_none()
            && let Some(rows) = self.transition_table(relation)?
        {
            return self.derived_item(rows, shown, alias, None);
        }
        self.check_schema(schema).map_err(|error| error.at(position))?;
        self.note_source(name);
        match self.namespace.relation(schema, relation) {
            Some(Relation::Table(table)) => {
                let definition = self.namespace.catalog.materialized(table.descriptor.oid);
                if definition.is_some_and(|view| !view.is_populated) && !self.describes_only {
                    return Err(PlanError::new(
                        PlanErrorKind::WrongState,
                        format!("materialized view \"{relation}\" has not been populated"),
                    )
                    .with_hint("Use the REFRESH MATERIALIZED VIEW command."));
                }
                let table =
                    if is_only { table } else { self.namespace.catalog.with_family(table)? };
                let item = self.scan_table(&table, alias_name.as_deref(), alias, identity)?;
                self.secure_scan(item, &table)
            }
            Some(Relation::View(view)) => {
                let lock = self.lock_on_relation(shown, identity);
                let (relational, tables) =
                    self.bind_view(&view, lock).map_err(|error| error.at(position))?;
                let aliased = plan_alias(self, relational, shown)?;
                self.inner_tables.extend(inner_tables(&aliased, shown, tables));
                let mut item = self.derived_item(aliased, shown, alias, None)?;
                self.note_relation(view.oid, &mut item.scope);
                for relation in &mut item.scope.relations {
                    relation.oid = None;
                    relation.table_name = alias.map(|_| view.name.clone());
                    if alias.is_none() {
                        relation.schema = self
                            .namespace
                            .catalog
                            .schemas
                            .get(&view.schema)
                            .map(|schema| schema.name.clone());
                    }
                }
                Ok(item)
            }
            Some(Relation::System(system)) => {
                self.note_system_relation(&system);
                let qualifier = self.qualifier(shown);
                let keys = self.namespace.system.keys(&system).into_iter();
                let keys = keys.map(|key| key.into_iter().map(str::to_owned).collect()).collect();
                self.keys.insert(qualifier.clone(), keys);
                let kept = self.mentioned_columns(&system, shown, alias);
                let plan = if system.always_empty {
                    let schema = system.provider.schema();
                    let kept = schema.project(&kept).map_err(|error| engine_error(error.into()))?;
                    no_rows(&qualifier, &kept)?
                } else {
                    LogicalPlanBuilder::scan(
                        TableReference::bare(qualifier.clone()),
                        provider_as_source(system.provider.clone()),
                        Some(kept.clone()),
                    )
                    .and_then(|builder| builder.build())
                    .map_err(engine_error)?
                };
                let columns = kept
                    .iter()
                    .filter_map(|position| system.columns.get(*position))
                    .map(|(name, ty)| PlanColumn {
                        name: (*name).to_owned(),
                        ty: *ty,
                        column: plan_column(&qualifier, name),
                        source: (0, 0),
                        collated: Collated::of_type(ty.ty),
                        domain: ValueDomain::Base,
                    })
                    .collect();
                let mut item = self.derived_item(
                    Relational::new(plan, columns),
                    shown,
                    alias,
                    Some(system.oid),
                )?;
                for relation in &mut item.scope.relations {
                    match alias {
                        None => relation.schema = Some(system.schema.to_owned()),
                        Some(_) => relation.table_name = Some(system.name.to_owned()),
                    }
                }
                Ok(item)
            }
            Some(Relation::Sequence(sequence)) => {
                let mut item = self
                    .bind_sequence(&sequence, shown, alias)
                    .map_err(|error| error.at(position))?;
                self.note_relation(sequence.oid, &mut item.scope);
                Ok(item)
            }
            None => {
                let name = match schema {
                    Some(schema) => format!("{schema}.{relation}"),
                    None => relation.clone(),
                };
                Err(PlanError::new(
                    PlanErrorKind::UndefinedTable,
                    format!("relation \"{name}\" does not exist"),
                )
                .at(position))
            }
        }
    }

    /// Returns the positions of the columns that the query may reference.
    fn mentioned_columns(
        &self,
        system: &SystemRelation,
        shown: &str,
        alias: Option<&TableAlias>,
    ) -> Vec<usize> {
        let all = || (0..system.columns.len()).collect();
        // A view's query has its own names, and an alias may rename columns by position.
        let is_renamed = alias.is_some_and(|alias| !alias.columns.is_empty());
        let Some(names) = self.mentioned.as_ref().filter(|_| self.view_depth == 0 && !is_renamed)
        else {
            return all();
        };
        let columns = system.columns.iter().enumerate();
        let kept: Vec<usize> = columns
            .filter(|(_, (name, _))| names.can_mean(shown, name))
            .map(|(position, _)| position)
            .collect();
        // Rows that are only counted.
        if kept.is_empty() { vec![0] } else { kept }
    }

    /// A scan of a table.
    pub(crate) fn scan_table(
        &mut self,
        table: &Arc<Table>,
        alias_name: Option<&str>,
        alias: Option<&TableAlias>,
        identity: Identity,
    ) -> Result<FromItem, PlanError> {
        let qualifier = self.qualifier(alias_name.unwrap_or(&table.descriptor.name));
        let key = table.unique_key().iter();
        let key: Vec<String> = key
            .filter_map(|position| table.descriptor.columns.get(*position))
            .map(|column| column.name.clone())
            .collect();
        if !key.is_empty() {
            self.keys.insert(qualifier.clone(), vec![key]);
        }
        let named = self.named_system_columns();
        let with_identity =
            identity == Identity::With || needs_key_of_ties(table) || named != Named::None;
        let source =
            provider_as_source(provider_with(table, with_identity, named == Named::WithXmin));
        let plan = LogicalPlanBuilder::scan(TableReference::bare(qualifier.clone()), source, None)
            .and_then(|builder| builder.build())
            .map_err(engine_error)?;
        let instance = self.next_instance();
        let mut relation = table_relation(table, alias_name, instance, 0, Some(&qualifier));
        self.add_view_domains(&mut relation);
        relation.hidden = system_columns::of_scan(named, &relation.name, instance, &qualifier);
        if identity == Identity::With {
            relation.identity = Some((
                plan_column(&qualifier, IDENTITY_KEY),
                plan_column(&qualifier, IDENTITY_VERSION),
            ));
        }
        self.rename_columns(&mut relation, alias)?;
        let visible = relation.columns.clone();
        Ok(FromItem {
            plan,
            scope: Scope { relations: vec![relation], visible, ..Scope::default() },
        })
    }

    /// Fails if the session may not use views, or if views nest too deeply.
    pub(crate) fn check_view_access(&self, view: &View) -> Result<(), PlanError> {
        if !self.allows_views && !self.namespace.catalog.is_of_large_objects(view.schema) {
            return Err(PlanError::new(
                PlanErrorKind::WrongState,
                format!("access to non-system view \"{}\" is restricted", view.name),
            )
            .with_hint("Run RESET restrict_nonsystem_relation_kind to allow access."));
        }
        if self.view_depth >= VIEW_DEPTH_MAX {
            return Err(PlanError::new(
                PlanErrorKind::TooComplex,
                format!("views nest more than {VIEW_DEPTH_MAX} levels deep"),
            ));
        }
        Ok(())
    }

    /// A view is its query.
    fn bind_view(
        &mut self,
        view: &View,
        lock: Option<LockMode>,
    ) -> Result<(Relational, Vec<Arc<Table>>), PlanError> {
        self.check_view_access(view)?;
        let query = stored_query(&view.sql, &view.name)?;
        let (mut relational, tables) =
            self.inside_view(view, |it| it.apart(|it| it.bind_lockable(&query, lock)))?;
        if view.is_barrier == Some(true) {
            relational.plan = self.barrier(computed_once(relational.plan));
            relational.rows =
                relational.rows.map(|rows| TableRows::clone(&rows).behind_barrier().into());
            relational.shape.iter_mut().for_each(|it| Arc::make_mut(it).is_barrier = true);
        }
        for (column, (name, _)) in relational.columns.iter_mut().zip(&view.columns) {
            column.name.clone_from(name);
            column.source = (0, 0);
        }
        Ok((relational, tables))
    }

    /// Binds the query of a relation, with no name of this statement in scope.
    fn bind_apart(&mut self, sql: &str, relation: &str) -> Result<Relational, PlanError> {
        let query = stored_query(sql, relation)?;
        self.apart(|binder| binder.bind_subselect(&query))
    }

    /// Runs `work` on the text of a view, which sees no name of the statement.
    pub(crate) fn apart<T>(&mut self, work: impl FnOnce(&mut Self) -> T) -> T {
        let outer = std::mem::take(&mut self.outer);
        let outer_used = std::mem::take(&mut self.outer_used);
        let ctes = std::mem::take(&mut self.ctes);
        self.view_depth += 1;
        let bound = work(self);
        self.view_depth -= 1;
        self.outer = outer;
        self.outer_used = outer_used;
        self.ctes = ctes;
        bound
    }

    /// A relation over the columns of a plan.
    pub(super) fn derived_item(
        &mut self,
        relational: Relational,
        name: &str,
        alias: Option<&TableAlias>,
        oid: Option<Oid>,
    ) -> Result<FromItem, PlanError> {
        let instance = self.next_instance();
        self.sources.insert(instance, relational.sources);
        self.shapes.extend(relational.shape.map(|shape| (instance, shape)));
        let columns = relational
            .columns
            .iter()
            .enumerate()
            .map(|(position, column)| derived_column(instance, position, name, column, oid))
            .collect();
        let mut relation = ScopeRelation {
            name: name.to_owned(),
            schema: None,
            table_name: None,
            oid,
            columns,
            identity: None,
            table: None,
            blocked: false,
            scalar: false,
            rows: relational.rows,
            constants: relational.constants,
            hidden: Vec::new(),
        };
        self.rename_columns(&mut relation, alias)?;
        let visible = relation.columns.clone();
        Ok(FromItem {
            plan: relational.plan,
            scope: Scope { relations: vec![relation], visible, ..Scope::default() },
        })
    }

    /// `AS t (a, b)`
    pub(crate) fn rename_columns(
        &self,
        relation: &mut ScopeRelation,
        alias: Option<&TableAlias>,
    ) -> Result<(), PlanError> {
        let names: &[_] = alias.map_or(&[], |alias| &alias.columns);
        if names.len() > relation.columns.len() {
            return Err(PlanError::new(
                PlanErrorKind::InvalidColumnReference,
                format!(
                    "table \"{}\" has {} columns available but {} columns specified",
                    relation.name,
                    relation.columns.len(),
                    names.len()
                ),
            ));
        }
        for (column, name) in relation.columns.iter_mut().zip(names) {
            column.name = fold_ident(&name.name);
        }
        Ok(())
    }
}

fn stored_query(sql: &str, relation: &str) -> Result<Box<sqlparser::ast::Query>, PlanError> {
    cortex_sql_parser::parse_stored_query(sql).map_err(|error| {
        PlanError::new(
            PlanErrorKind::Internal,
            format!("the query of relation \"{relation}\" cannot be read: {error}"),
        )
    })
}

/// True for LATERAL items. Functions are lateral even without the keyword; `cortexql(...)` never
/// is.
fn is_lateral(factor: &TableFactor) -> bool {
    match factor {
        _ if Call::find(factor).is_some() || view_of_call(factor).is_some() => false,
        TableFactor::Derived { lateral, .. } => *lateral,
        TableFactor::Function { .. } | TableFactor::UNNEST { .. } => true,
        TableFactor::Table { args, .. } => args.is_some(),
        _ => false,
    }
}

/// A column of a relation that is not a table.
pub(super) fn derived_column(
    instance: usize,
    position: usize,
    relation: &str,
    column: &PlanColumn,
    system: Option<Oid>,
) -> ScopeColumn {
    let reference = ColumnRef {
        instance,
        position,
        relation: relation.to_owned(),
        name: column.name.clone(),
        column: column.column.clone(),
        table: None,
        system,
    };
    let kind = Kind::Column { column: Arc::new(reference), level: 0 };
    let expr =
        TypedExpr::new(kind, column.ty).with_collation(column.collated).with_domain(column.domain);
    ScopeColumn { name: column.name.clone(), expr }
}

/// A relation without rows, so that the optimizer can leave out what depends on it.
fn no_rows(qualifier: &str, schema: &Schema) -> Result<LogicalPlan, PlanError> {
    let schema = DFSchema::try_from_qualified_schema(TableReference::bare(qualifier), schema)
        .map_err(engine_error)?;
    Ok(LogicalPlan::EmptyRelation(EmptyRelation {
        produce_one_row: false,
        schema: Arc::new(schema),
    }))
}
