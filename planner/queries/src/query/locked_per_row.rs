//! Plans correlated subqueries that lock rows, such as the next jobs of each queue.
//!
//! ```sql
//! SELECT j.* FROM queues q, LATERAL (SELECT * FROM jobs WHERE queue = q.id
//!                                    ORDER BY id LIMIT q.slots FOR UPDATE SKIP LOCKED) j
//! ```
//!
//! Such a subquery cannot run before its statement, as those of `locked` do. It records the rows
//! that it returns instead. The session locks them afterwards, and runs the statement again if a
//! row has changed or must be skipped. Skipped rows are then removed below the LIMIT.
//!
//! SKIP LOCKED works in the same way over a subquery whose LIMIT the session cannot apply.

use std::{
    collections::{BTreeMap, HashSet},
    hash::{Hash, Hasher},
    sync::{Arc, LazyLock},
};

use cortex_functions::walk::{Walk, WalkPlan};
use cortex_shard_api::{LogIndex, client::Key};
use datafusion::{
    arrow::{array::BooleanArray, datatypes::DataType},
    common::{
        Column,
        cast::{as_binary_array, as_uint64_array},
        internal_err, not_impl_err,
        tree_node::{Transformed, TransformedResult, TreeNodeRecursion},
    },
    error::Result,
    logical_expr::{
        ColumnarValue, Expr, LogicalPlan, LogicalPlanBuilder, ScalarFunctionArgs, ScalarUDF,
        ScalarUDFImpl, Signature, Volatility,
    },
};
use parking_lot::Mutex;

use super::{Locking, Relational, engine_error, project};
use crate::{PlanError, bind::Binder, operators::once::Once};

/// The rows of one locked table in one execution of a statement.
#[derive(Debug)]
pub struct RowsToLock {
    pub locking: Arc<Locking>,
    /// The rows that the subquery has returned, with their versions.
    pub returned: Mutex<BTreeMap<Key, LogIndex>>,
    /// The rows that the subquery must leave out.
    pub skipped: Mutex<HashSet<Key>>,
}

impl RowsToLock {
    /// True for the same lock on the same table, whichever relation of the query takes it.
    pub fn is_for(&self, locking: &Locking) -> bool {
        let lock = |it: &Locking| (it.table.descriptor.oid, it.strength, it.wait);
        lock(&self.locking) == lock(locking)
    }
}

/// With a key, returns whether the row is not skipped. With a version too, records the row.
#[derive(Clone, Debug)]
struct Marker {
    locking: Arc<Locking>,
    /// True if the rows to lock are those that an outer query returns.
    is_for_outer: bool,
    /// `None` until the statement is about to run.
    rows: Option<Arc<RowsToLock>>,
}

impl Binder<'_> {
    pub(super) fn locked_per_row(
        &mut self,
        rows: Relational,
        locking: Vec<Locking>,
    ) -> Result<Relational, PlanError> {
        let (columns, mut plan) = (rows.plan.schema().columns(), rows.plan);
        let own: Vec<Expr> =
            columns.iter().take(rows.columns.len()).cloned().map(Expr::Column).collect();
        let (mut exprs, mut kept) = (own.clone(), Vec::new());
        for locking in locking {
            let [key, version] =
                [locking.key_column, locking.version_column].map(|it| columns[it].clone());
            let marker = Marker::function(locking, false);
            // Without SKIP LOCKED, these are the rows that a later statement has written.
            plan = without_skipped(plan, key.clone(), &marker).map_err(engine_error)?;
            let name = self.fresh("locked");
            exprs.push(marker.call(vec![Expr::Column(key), Expr::Column(version)]).alias(&name));
            kept.push(name);
        }
        let recorded = Once { kept, name: None, input: project(plan, exprs)? }.into_plan();
        Ok(Relational {
            plan: project(recorded, own)?,
            columns: rows.columns,
            rows: None,
            constants: None,
            shape: None,
        })
    }
}

/// Makes a subquery leave out the rows that the locks of an outer query skip.
pub(super) fn skipping_for_outer(plan: LogicalPlan, locking: Vec<Locking>) -> Result<LogicalPlan> {
    let columns = plan.schema().columns();
    locking.into_iter().try_fold(plan, |plan, it| {
        without_skipped(plan, columns[it.key_column].clone(), &Marker::function(it, true))
    })
}

/// True if the plan contains a result of `skipping_for_outer`.
pub fn skips_inside(plan: &LogicalPlan) -> bool {
    markers_in(plan).iter().any(|it| it.is_for_outer)
}

/// True if rows with this key are numbered, as WITH TIES and a subquery in LIMIT do it.
fn is_numbered(plan: &LogicalPlan, key: &Column) -> bool {
    let mut inputs = plan.inputs().into_iter().filter(|it| it.schema().has_column(key));
    matches!(plan, LogicalPlan::Window(_)) || inputs.any(|it| is_numbered(it, key))
}

/// Filters out the skipped rows below ORDER BY and LIMIT.
fn without_skipped(plan: LogicalPlan, mut key: Column, marker: &ScalarUDF) -> Result<LogicalPlan> {
    match &plan {
        LogicalPlan::Projection(it) => {
            match it.expr[it.schema.index_of_column(&key)?].clone().unalias() {
                Expr::Column(below) => key = below,
                _ => return internal_err!("the key of a locked row is not a column"),
            }
        }
        LogicalPlan::Limit(_) | LogicalPlan::Sort(_) => {}
        _ if is_numbered(&plan, &key) => {}
        _ if Once::of(&plan).is_some_and(|once| once.name.is_none()) => {}
        _ => {
            return LogicalPlanBuilder::from(plan)
                .filter(marker.call(vec![Expr::Column(key)]))?
                .build();
        }
    }
    plan.map_children(|input| match input.schema().has_column(&key) {
        true => without_skipped(input, key.clone(), marker).map(Transformed::yes),
        false => Ok(Transformed::no(input)),
    })
    .data()
}

/// Returns the locks that the correlated subqueries of a plan take.
pub fn locks_in(plan: &LogicalPlan) -> Vec<Arc<Locking>> {
    markers_in(plan).into_iter().map(|it| it.locking).collect()
}

fn markers_in(plan: &LogicalPlan) -> Vec<Marker> {
    let mut all = Vec::new();
    let walked = plan.walk_with_subqueries(|node| {
        node.walk_expressions(|expr| {
            expr.apply(|expr| {
                all.extend(Marker::of(expr).map(|(marker, _)| marker.clone()));
                Ok(TreeNodeRecursion::Continue)
            })
        })
    });
    debug_assert!(walked.is_ok(), "looking at a plan cannot fail");
    all
}

/// Returns the plan for one execution, and the places where it records its rows.
pub fn recording(plan: LogicalPlan) -> Result<(LogicalPlan, Vec<Arc<RowsToLock>>)> {
    let mut all: Vec<Arc<RowsToLock>> = Vec::new();
    let mut attach = |expr: Expr| {
        let Some((marker @ Marker { locking, .. }, args)) = Marker::of(&expr) else {
            return Ok(Transformed::no(expr));
        };
        let known = all.iter().position(|it| it.is_for(locking));
        let place = known.unwrap_or_else(|| {
            all.push(Arc::new(RowsToLock {
                locking: locking.clone(),
                returned: Mutex::default(),
                skipped: Mutex::default(),
            }));
            all.len() - 1
        });
        let marker = Marker { rows: Some(all[place].clone()), ..marker.clone() };
        Ok(Transformed::yes(ScalarUDF::from(marker).call(args.to_vec())))
    };
    let plan = plan.rewrite_up_with_subqueries(|node| {
        node.rewrite_expressions(|expr| expr.transform(&mut attach))
    });
    Ok((plan.data()?, all))
}

impl Marker {
    fn function(locking: Locking, is_for_outer: bool) -> ScalarUDF {
        Marker { locking: Arc::new(locking), is_for_outer, rows: None }.into()
    }

    fn of(expr: &Expr) -> Option<(&Marker, &[Expr])> {
        let Expr::ScalarFunction(call) = expr else { return None };
        Some((call.func.inner().downcast_ref()?, &call.args))
    }

    fn identity(&self) -> (*const Locking, Option<*const RowsToLock>) {
        (Arc::as_ptr(&self.locking), self.rows.as_ref().map(Arc::as_ptr))
    }
}

impl PartialEq for Marker {
    fn eq(&self, other: &Self) -> bool {
        self.identity() == other.identity()
    }
}

impl Eq for Marker {}

impl Hash for Marker {
    fn hash<H: Hasher>(&self, state: &mut H) {
        self.identity().hash(state);
    }
}

impl ScalarUDFImpl for Marker {
    fn name(&self) -> &'static str {
        "lockable"
    }

    fn signature(&self) -> &Signature {
        // A row may be recorded twice, so the subquery may still become a join.
        static ANY: LazyLock<Signature> =
            LazyLock::new(|| Signature::variadic_any(Volatility::Stable));
        &ANY
    }

    fn return_type(&self, _arg_types: &[DataType]) -> Result<DataType> {
        Ok(DataType::Boolean)
    }

    fn invoke_with_args(&self, args: ScalarFunctionArgs) -> Result<ColumnarValue> {
        let Some(rows) = &self.rows else {
            return not_impl_err!("FOR UPDATE and FOR SHARE in a subquery of this statement");
        };
        let columns = ColumnarValue::values_to_arrays(&args.args)?;
        let keys = as_binary_array(&columns[0])?;
        if let Some(versions) = columns.get(1) {
            let pairs = keys.iter().zip(as_uint64_array(versions)?);
            rows.returned.lock().extend(pairs.filter_map(|(key, version)| {
                Some((Key::copy_from_slice(key?), LogIndex(version?)))
            }));
        }
        let skipped = rows.skipped.lock();
        let kept = keys.iter().map(|key| Some(key.is_none_or(|key| !skipped.contains(key))));
        Ok(ColumnarValue::Array(Arc::new(kept.collect::<BooleanArray>())))
    }
}
