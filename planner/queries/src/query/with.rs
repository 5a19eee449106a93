//! Plans WITH queries.
//!
//! A WITH query is planned once and inserted at each reference. All references return the same
//! rows. A recursive query becomes DataFusion's `RecursiveQuery` over a work table.

use std::sync::Arc;

use cortex_shard_api::{SqlType, collation::Collation, value::text::type_name};
use datafusion::{
    catalog::cte_worktable::CteWorkTable,
    datasource::provider_as_source,
    logical_expr::{LogicalPlan, LogicalPlanBuilder},
};
use sqlparser::ast::{CteAsMaterialized, Ident, Query, SetExpr, With};

use super::{
    Identity, PlanColumn, Relational,
    arrival_order::rows_vary,
    engine_error,
    finish::check_groupable,
    from::plan_alias,
    project,
    recursion::{Recursion, count_reads},
    volatile::{is_open, is_volatile_plan, is_work_table, reads_recursion},
};
use crate::{
    PlanError, PlanErrorKind,
    bind::{
        Binder,
        names::{fold_ident, stand_in},
    },
    operators::{
        distinct_recursion::DistinctRecursion,
        once::{OF_OUTER_ROW, Once},
    },
};

pub use super::Cte;

impl Binder<'_> {
    /// Plans the WITH queries and adds them to the scope. The caller removes them.
    pub(crate) fn bind_with(&mut self, query: &Query) -> Result<(), PlanError> {
        let Some(with) = &query.with else { return Ok(()) };
        self.bind_ctes(with, &|index| count_reads(query, index))
    }

    pub(super) fn bind_ctes(
        &mut self,
        with: &With,
        n_reads: &dyn Fn(usize) -> usize,
    ) -> Result<(), PlanError> {
        let first = self.ctes.len();
        for index in self.binding_order(with)? {
            let cte = &with.cte_tables[index];
            let name = self.new_cte_name(cte, first)?;
            let relational = self.bind_cte(cte, with.recursive, &|| n_reads(index))?;
            self.add_cte(name, relational);
        }
        Ok(())
    }

    /// Returns the name of a WITH query. Fails if one of the queries from `first` on has it.
    pub(super) fn new_cte_name(
        &self,
        cte: &sqlparser::ast::Cte,
        first: usize,
    ) -> Result<String, PlanError> {
        let name = fold_ident(&cte.alias.name);
        if self.ctes[first..].iter().any(|other| other.name == name) {
            return Err(PlanError::new(
                PlanErrorKind::DuplicateAlias,
                format!("WITH query name \"{name}\" specified more than once"),
            )
            .at(self.position(cte.alias.name.span)));
        }
        Ok(name)
    }

    pub(super) fn bind_cte(
        &mut self,
        cte: &sqlparser::ast::Cte,
        is_recursive: bool,
        n_reads: &dyn Fn() -> usize,
    ) -> Result<Relational, PlanError> {
        let name = fold_ident(&cte.alias.name);
        let names: Vec<&Ident> = cte.alias.columns.iter().map(|column| &column.name).collect();
        let recursion = if is_recursive { self.recursion(&name, &cte.query)? } else { None };
        let n_searches = self.n_searches;
        let mut relational = match recursion {
            Some(recursion) => {
                let in_sight = self.ctes.len();
                let bound = self.deeper(|it| it.bind_recursive(&name, &recursion, &names));
                self.ctes.truncate(in_sight);
                bound?
            }
            None => {
                let bound = self.bind_subselect(&cte.query)?;
                self.rename(bound, &names, &name)?
            }
        };
        if cte.materialized == Some(CteAsMaterialized::Materialized) {
            // Users of pgvector write this for an exact search.
            (relational.rows, relational.sources) = (None, Default::default());
            relational.shape.iter_mut().for_each(|it| Arc::make_mut(it).is_materialized = true);
        }
        relational.sources.has_search = self.n_searches > n_searches;
        let plan = &relational.plan;
        let varies = match cte.materialized {
            Some(CteAsMaterialized::NotMaterialized) => false,
            Some(CteAsMaterialized::Materialized) => rows_vary(plan)?,
            None => rows_vary(plan)? && n_reads() > 1,
        };
        if is_open(plan) && !reads_recursion(plan) && (varies || is_volatile_plan(plan)?) {
            if n_reads() > 1 {
                self.routines.subplans.has_correlated_with = true;
                let (name, input) = (Some(self.fresh(OF_OUTER_ROW)), relational.plan);
                let plan = Once { kept: Vec::new(), name, input }.into_plan();
                return Ok(Relational { plan, ..relational });
            }
            self.share_later(plan);
        }
        Ok(Relational { plan: self.steady_as(relational.plan, "rows", varies)?, ..relational })
    }

    pub(super) fn add_cte(&mut self, name: String, relational: Relational) {
        let (relational, level) = (Arc::new(relational), self.outer.len());
        self.ctes.push(Cte { name, relational, level, is_out_of_reach: false, has_no_rows: false });
    }

    /// Adds a write without RETURNING, whose name hides a table but cannot be read.
    pub(super) fn add_cte_without_rows(&mut self, name: String) -> Result<(), PlanError> {
        let (plan, columns) =
            (LogicalPlanBuilder::empty(false).build().map_err(engine_error)?, Vec::new());
        self.add_cte(name, Relational::new(plan, columns));
        self.ctes.last_mut().into_iter().for_each(|cte| cte.has_no_rows = true);
        Ok(())
    }

    pub(super) fn rename(
        &self,
        mut relational: Relational,
        names: &[&Ident],
        relation: &str,
    ) -> Result<Relational, PlanError> {
        if names.len() > relational.columns.len() {
            return Err(PlanError::new(
                PlanErrorKind::InvalidColumnReference,
                format!(
                    "WITH query \"{relation}\" has {} columns available but {} columns specified",
                    relational.columns.len(),
                    names.len()
                ),
            )
            .at(names.first().and_then(|ident| self.position(ident.span))));
        }
        for (column, name) in relational.columns.iter_mut().zip(names) {
            column.name = fold_ident(name);
        }
        Ok(relational)
    }

    fn bind_recursive(
        &mut self,
        name: &str,
        recursion: &Recursion<'_>,
        names: &[&Ident],
    ) -> Result<Relational, PlanError> {
        self.bind_with(recursion.query)?;
        let start = self.bind_body_finished(recursion.start)?;
        let mut start = self.rename(start, names, name)?;
        start.plan = under_names(start.plan, None)?;
        for (column, plan) in start.columns.iter_mut().zip(start.plan.schema().columns()) {
            column.column = plan;
        }
        let table_name = self.qualifier(name);
        // A row of a later step may hold NULL where the first rows do not.
        let fields: Vec<_> = start
            .plan
            .schema()
            .fields()
            .iter()
            .map(|field| field.as_ref().clone().with_nullable(true))
            .collect();
        let schema = Arc::new(arrow::datatypes::Schema::new(fields));
        let work_table = CteWorkTable::new(&table_name, schema);
        let scan = LogicalPlanBuilder::scan(
            datafusion::common::TableReference::bare(table_name.clone()),
            provider_as_source(Arc::new(work_table)),
            None,
        )
        .and_then(|builder| builder.build())
        .map_err(engine_error)?;
        let columns: Vec<PlanColumn> = start
            .columns
            .iter()
            .zip(scan.schema().columns())
            .map(|(column, plan)| PlanColumn { column: plan, source: (0, 0), ..column.clone() })
            .collect();
        let id = self.next_instance();
        let shape = Some(Arc::new(Self::shape_of_last_rows(id, columns.iter().map(|it| it.ty))));
        let own = Relational { shape, ..Relational::new(scan, columns) };
        self.add_cte(name.to_owned(), own);
        let step = self.bind_step(name, recursion.step, &start.columns)?;
        let all = recursion.all;
        if !all && !self.is_in_view() {
            start.columns.iter().try_for_each(|it| check_groupable(&stand_in(0, it.ty)))?;
            if start.columns.iter().any(|it| it.ty.ty == cortex_shard_api::SqlType::Money) {
                return Err(PlanError::unsupported(
                    "could not implement recursive UNION",
                    "Cast money to numeric, or use UNION ALL.",
                ));
            }
        }
        let sides = [start.shape, step.shape].map(|it| it.map(Arc::unwrap_or_clone));
        let shape = match sides {
            [Some(start), Some(step)] => {
                self.shape_of_recursion((start, step), id, all).map(Arc::new)
            }
            _ => None,
        };
        let step_plan = under_names(step.plan, Some(&start.plan))?;
        let start_columns = start.columns;
        let plan = LogicalPlanBuilder::from(start.plan)
            .to_recursive_query(table_name, step_plan, !all)
            .and_then(|builder| builder.build())
            .map_err(engine_error)?;
        let types = start_columns.iter().filter(|_| !all).map(|column| column.ty.ty).collect();
        let plan = DistinctRecursion { types, input: plan }.into_plan();
        let columns = start_columns
            .into_iter()
            .zip(plan.schema().columns())
            .map(|(column, plan)| PlanColumn { column: plan, source: (0, 0), ..column })
            .collect();
        Ok(Relational { shape, ..Relational::new(plan, columns) })
    }

    /// Binds the recursive term, whose columns must fit into those of the non-recursive term.
    fn bind_step(
        &mut self,
        name: &str,
        step: &SetExpr,
        columns: &[PlanColumn],
    ) -> Result<Relational, PlanError> {
        let mut step = self.bind_body(step, None, Identity::Without)?;
        if step.items.len() != columns.len() {
            return Err(PlanError::new(
                PlanErrorKind::Syntax,
                "each UNION query must have the same number of columns",
            ));
        }
        for (index, (column, item)) in columns.iter().zip(&mut step.items).enumerate() {
            let pair = vec![stand_in(0, column.ty), item.expr.clone()];
            let (mut pair, ty) = self.unify(pair, "UNION")?;
            let loses_precision = ty.ty == SqlType::Numeric
                && column.ty.typmod >= 0
                && column.ty != item.expr.ty
                && !self.is_in_view();
            if ty.ty != column.ty.ty || loses_precision {
                return Err(PlanError::new(
                    PlanErrorKind::DatatypeMismatch,
                    format!(
                        "recursive query \"{name}\" column {} has type {} in non-recursive term \
                         but type {} overall",
                        index + 1,
                        type_name(column.ty),
                        ty.ty.sql_name()
                    ),
                )
                .with_hint("Cast the output of the non-recursive term to the correct type."));
            }
            let overall = column.collated.and(item.expr.collation());
            if let (Some(first), Some(overall)) = (column.collated.known(), overall.known())
                && first != overall
                && first != Collation::DEFAULT
                && !self.is_in_view()
            {
                return Err(PlanError::new(
                    PlanErrorKind::CollationMismatch,
                    format!(
                        "recursive query \"{name}\" column {} has collation \"{}\" in \
                         non-recursive term but collation \"{}\" overall",
                        index + 1,
                        first.name(),
                        overall.name()
                    ),
                )
                .with_hint(
                    "Use the COLLATE clause to set the collation of the non-recursive term.",
                ));
            }
            item.expr = pair.swap_remove(1);
        }
        self.finish_side(step)
    }

    /// Finds a WITH query in scope by name.
    pub(super) fn find_cte(&self, name: &str) -> Option<Cte> {
        self.ctes.iter().rev().find(|cte| cte.name == name).cloned()
    }

    /// A relation over a WITH query, under a new qualifier.
    pub(super) fn cte_plan(&mut self, cte: &Cte, alias: &str) -> Result<Relational, PlanError> {
        if cte.has_no_rows {
            return Err(PlanError::unsupported(
                format!("WITH query \"{}\" does not have a RETURNING clause", cte.name),
                "Add RETURNING to it.",
            ));
        }
        if cte.is_out_of_reach {
            return Err(PlanError::new(
                PlanErrorKind::Unsupported,
                "outer-level aggregate cannot use a nested CTE",
            )
            .with_detail(format!(
                "CTE \"{}\" is below the aggregate's semantic level.",
                cte.name
            )));
        }
        self.n_searches += usize::from(cte.relational.sources.has_search);
        plan_alias(self, cte.relational.as_ref().clone(), alias)
    }
}

/// Renames a term's columns to those of the non-recursive term. DataFusion requires equal fields.
fn under_names(term: LogicalPlan, start: Option<&LogicalPlan>) -> Result<LogicalPlan, PlanError> {
    let names = start.unwrap_or(&term).schema().columns();
    let exprs: Vec<_> = term
        .schema()
        .columns()
        .into_iter()
        .zip(names)
        .zip(term.schema().fields().iter())
        .map(|((from, to), field)| {
            let value = datafusion::logical_expr::Expr::Column(from);
            // The optimizer turns a Boolean CASE without NULLs into an expression that counts as
            // nullable, which the recursive operator rejects. `kept` is nullable from the start.
            let may_become_nullable = start.is_some()
                && !field.is_nullable()
                && *field.data_type() == arrow::datatypes::DataType::Boolean;
            let value =
                if may_become_nullable { cortex_functions::lower::kept(value) } else { value };
            value.alias(to.name)
        })
        .collect();
    project(term, exprs)
}

/// Returns true if a FROM clause contains the recursive reference outside of its subqueries.
pub(super) fn has_recursive_reference(from: &LogicalPlan) -> bool {
    match from {
        LogicalPlan::SubqueryAlias(alias) => {
            matches!(&*alias.input, LogicalPlan::TableScan(scan) if is_work_table(scan))
        }
        LogicalPlan::Filter(_) | LogicalPlan::Join(_) => {
            from.inputs().into_iter().any(has_recursive_reference)
        }
        _ => false,
    }
}
