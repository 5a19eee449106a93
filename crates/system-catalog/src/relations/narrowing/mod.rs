//! Limits the scans of system relations to the tables that a query is about (docs/adr/0048).
//!
//! `lineage` finds the conditions that restrict a column of a scan: constants, or the values of
//! another scan. `keys` turns such values into a set of relations. The scan with the smallest set
//! builds its rows, whose values then restrict the next scans.

mod keys;
mod lineage;
mod values;

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Arc, OnceLock},
};

use arrow::{compute::filter_record_batch, record_batch::RecordBatch};
use cortex_functions::walk::WalkPlan;
use cortex_planner::catalog::edit::TEMPORARY_SCHEMA;
use cortex_shard_api::ValueError;
use datafusion::{
    common::tree_node::{Transformed, TransformedResult, TreeNodeRecursion},
    datasource::{DefaultTableSource, provider_as_source},
    error::{DataFusionError, Result},
    execution::SessionState,
    logical_expr::{LogicalPlan, TableScan},
};

use self::{
    keys::Selection,
    lineage::{Analysis, Origin, Scan},
    values::{Value, Values},
};
use super::{SystemTable, class_sizes};

/// Returns the relation of a scan, if it can restrict other scans or be restricted.
fn system_table(scan: &TableScan) -> Option<&SystemTable> {
    let source = (&*scan.source as &dyn std::any::Any).downcast_ref::<DefaultTableSource>()?;
    let table = (&*source.table_provider as &dyn std::any::Any).downcast_ref::<SystemTable>()?;
    // Narrowed rows lack the columns of version 18.
    let n_columns = table.facts.columns.len();
    let has_all = match &scan.projection {
        Some(read) => read.iter().all(|at| *at < n_columns),
        None => table.shown.fields().len() == n_columns,
    };
    keys::of(table.facts).filter(|_| has_all).map(|_| table)
}

/// Returns a plan with the same result whose scans of system relations have fewer rows. The plan
/// must have no parameters.
#[doc(hidden)]
pub fn narrow_scans(plan: LogicalPlan, state: &SessionState) -> Result<LogicalPlan> {
    let mut has_scans = false;
    plan.walk_with_subqueries(|plan| {
        has_scans = matches!(plan, LogicalPlan::TableScan(scan) if system_table(scan).is_some());
        Ok(if has_scans { TreeNodeRecursion::Stop } else { TreeNodeRecursion::Continue })
    })?;
    if !has_scans {
        return Ok(plan);
    }
    // Other executions and other parts of the plan share the providers.
    let plan = plan.rewrite_down_with_subqueries(|plan| {
        let LogicalPlan::TableScan(mut scan) = plan else { return Ok(Transformed::no(plan)) };
        let Some(table) = system_table(&scan) else {
            return Ok(Transformed::no(LogicalPlan::TableScan(scan)));
        };
        scan.source = provider_as_source(Arc::new(SystemTable {
            narrowed: OnceLock::new(),
            ..table.clone()
        }));
        Ok(Transformed::yes(LogicalPlan::TableScan(scan)))
    });
    let plan = plan.data()?;
    solve(Analysis::of(&plan), state)
        .map_err(|error| DataFusionError::External(Box::new(error)))?;
    Ok(plan)
}

/// The values to which the columns of a scan are restricted, by position.
type Restrictions = BTreeMap<usize, Values>;

fn restrict(restrictions: &mut Restrictions, column: usize, mut values: Values) {
    if let Some(earlier) = restrictions.get(&column) {
        values.retain(|it| earlier.contains(it));
    }
    restrictions.insert(column, values);
}

fn solve(
    Analysis { scans, mut rules, .. }: Analysis<'_>,
    state: &SessionState,
) -> Result<(), ValueError> {
    let mut restrictions = Vec::from_iter(scans.iter().map(visibility));
    let mut selections: Vec<Option<Selection>> = Vec::from_iter(scans.iter().map(|_| None));
    let mut changed = BTreeSet::from_iter(0..scans.len());
    loop {
        let is_built = |at: usize| scans[at].table.narrowed.get().is_some();
        let is_known =
            |origin: &Origin<'_>| !matches!(origin, Origin::Scan(at, _) if !is_built(*at));
        rules.retain(|rule| !is_built(rule.target.0));
        for rule in Vec::from_iter(rules.extract_if(.., |it| it.origins.iter().all(is_known))) {
            let values = rule.origins.iter().map(|origin| match origin {
                Origin::Constant(expr) => values::of_constant(expr, state),
                Origin::Name(name) => Some([Value::Text((*name).to_owned())].into()),
                Origin::Scan(at, column) => {
                    values::of_array(scans[*at].table.narrowed.get()?.column(*column))
                }
            });
            if let Some(values) = values.collect::<Option<Vec<_>>>() {
                restrict(
                    &mut restrictions[rule.target.0],
                    rule.target.1,
                    values.into_iter().flatten().collect(),
                );
                changed.insert(rule.target.0);
            }
        }
        for at in std::mem::take(&mut changed) {
            selections[at] = keys::select(scans[at].table, &restrictions[at]);
        }
        let supplies = |at: usize| {
            rules
                .iter()
                .flat_map(|it| &it.origins)
                .any(|it| matches!(it, Origin::Scan(of, _) if *of == at))
        };
        // A scan without a key must read all rows, but its conditions can still restrict others.
        let cost = |at: usize| match &selections[at] {
            Some(selection) => Some(selection.relations.len()),
            None if scans[at].conditions.is_empty() && restrictions[at].is_empty()
                || !supplies(at) =>
            {
                None
            }
            None if keys::is_small(scans[at].table.facts) => Some(0),
            None => Some(usize::MAX),
        };
        let open = (0..scans.len()).filter(|at| !is_built(*at));
        let Some((_, at)) = open.filter_map(|at| Some((cost(at)?, at))).min() else {
            return Ok(());
        };
        let rows = build(&scans[at], selections[at].as_ref(), &restrictions[at], state)?;
        scans[at].table.narrowed.get_or_init(|| rows);
    }
}

/// Returns the restriction that `pg_table_is_visible` implies.
fn visibility(scan: &Scan<'_>) -> Restrictions {
    let (table, mut restrictions) = (scan.table, Restrictions::new());
    if let Some(column) = table.facts.position("relnamespace").filter(|_| scan.is_in_search_path) {
        let path = table.session.search_path();
        let names = path.iter().map(String::as_str).chain(["pg_catalog", TEMPORARY_SCHEMA]);
        let schemas = names.filter_map(|name| table.catalog.schema_by_name(name));
        restrictions.insert(column, schemas.map(|it| Value::Number(it.oid.0.into())).collect());
    }
    restrictions
}

/// Returns the rows of a scan that can contribute to the result.
fn build(
    scan: &Scan<'_>,
    selection: Option<&Selection>,
    restrictions: &Restrictions,
    state: &SessionState,
) -> Result<RecordBatch, ValueError> {
    let (table, mut parts) = (scan.table, Vec::new());
    let all = match selection {
        Some(selection) => table.parts(&selection.relations, selection.has_shared)?,
        None => vec![table.all_rows()?],
    };
    for mut rows in all {
        for (column, values) in restrictions {
            if let Some(passes) = values::contained(rows.column(*column), values) {
                rows = filter_record_batch(&rows, &passes).map_err(super::internal)?;
            }
        }
        parts.push(rows);
    }
    let mut rows = table
        .visible(arrow::compute::concat_batches(&table.schema, &parts).map_err(super::internal)?)?;
    for condition in &scan.conditions {
        // The sizes are added later. A condition that fails is left to the plan.
        if !condition.column_refs().iter().any(|it| class_sizes::COLUMNS.contains(&it.name()))
            && let Some(passes) = values::passing(condition, (&rows, scan.plan), state)
        {
            rows = filter_record_batch(&rows, &passes).map_err(super::internal)?;
        }
    }
    Ok(rows)
}
