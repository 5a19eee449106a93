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
        cast::{as_binary_array, as_uint64_array},
        not_impl_err,
        tree_node::{Transformed, TransformedResult, TreeNodeRecursion},
    },
    error::{DataFusionError, Result},
    logical_expr::{
        ColumnarValue, Expr, LogicalPlan, ScalarFunctionArgs, ScalarUDF, ScalarUDFImpl, Signature,
        Volatility,
    },
};
use parking_lot::Mutex;

use super::{
    LockWait, Locking, Relational,
    locked_marks::{Mark, Marks},
    project,
};
use crate::{PlanError, bind::Binder};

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

/// All that one execution records for one locked table.
#[doc(hidden)]
#[derive(Debug)]
pub struct Recorded {
    pub rows: Arc<RowsToLock>,
    /// The rows that may have counted for a LIMIT or OFFSET. They must be free, but get no lock.
    pub counted: Mutex<HashSet<Key>>,
    /// Rows that may replace skipped ones. They are collected only after the session sets `Some`.
    pub candidates: Mutex<Option<HashSet<Key>>>,
}

/// Further candidates only cost more runs of the query.
const CANDIDATES_MAX: usize = 1 << 18;

/// Bounds the memory of `Recorded::counted`.
const COUNTED_MAX: usize = 1 << 21;

/// With a key, returns whether the row is not skipped. With a version too, records the row.
#[derive(Clone, Debug)]
struct Marker {
    locking: Arc<Locking>,
    /// True if the rows to lock are those that an outer query returns.
    is_for_outer: bool,
    /// `None` until the statement is about to run.
    recorded: Option<Arc<Recorded>>,
}

impl Binder<'_> {
    pub(super) fn locked_per_row(
        &mut self,
        rows: Relational,
        locking: Vec<Locking>,
    ) -> Result<Relational, PlanError> {
        let own = rows.plan.schema().columns().into_iter().take(rows.columns.len());
        let marks = self.marks(&rows.plan, locking, false);
        Ok(Relational::new(project(marks.in_own(rows.plan)?, own.map(Expr::Column))?, rows.columns))
    }

    /// Makes a subquery with counts leave out the rows that the locks of an outer query skip.
    pub(super) fn skipping_for_outer(
        &mut self,
        plan: LogicalPlan,
        locking: Vec<Locking>,
    ) -> Result<LogicalPlan, PlanError> {
        self.marks(&plan, locking, true).below_counts(plan)
    }

    fn marks(&mut self, plan: &LogicalPlan, locking: Vec<Locking>, is_for_outer: bool) -> Marks {
        let columns = plan.schema().columns();
        let mark = |it: Locking| Mark {
            identity: [it.key_column, it.version_column].map(|at| columns[at].clone()),
            probe: Marker { locking: it.clone().into(), is_for_outer: true, recorded: None }.into(),
            function: Marker { locking: Arc::new(it), is_for_outer, recorded: None }.into(),
            name: self.fresh("locked"),
        };
        Marks(locking.into_iter().map(mark).collect())
    }
}

/// True if the plan contains a result of `skipping_for_outer`.
pub fn skips_inside(plan: &LogicalPlan) -> bool {
    markers_in(plan).iter().any(|it| it.is_for_outer)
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
    let (plan, all) = recording_all(plan)?;
    Ok((plan, all.iter().map(|it| it.rows.clone()).collect()))
}

/// Like `recording`, with the rows that are tested but not locked.
#[doc(hidden)]
pub fn recording_all(plan: LogicalPlan) -> Result<(LogicalPlan, Vec<Arc<Recorded>>)> {
    let mut all: Vec<Arc<Recorded>> = Vec::new();
    let mut attach = |expr: Expr| {
        let Some((marker @ Marker { locking, .. }, args)) = Marker::of(&expr) else {
            return Ok(Transformed::no(expr));
        };
        let known = all.iter().position(|it| it.rows.is_for(locking));
        let place = known.unwrap_or_else(|| {
            let rows = Arc::new(RowsToLock {
                locking: locking.clone(),
                returned: Mutex::default(),
                skipped: Mutex::default(),
            });
            let (counted, candidates) = Default::default();
            all.push(Arc::new(Recorded { rows, counted, candidates }));
            all.len() - 1
        });
        let marker = Marker { recorded: Some(all[place].clone()), ..marker.clone() };
        Ok(Transformed::yes(ScalarUDF::from(marker).call(args.to_vec())))
    };
    let plan = plan.rewrite_up_with_subqueries(|node| {
        node.rewrite_expressions(|expr| expr.transform(&mut attach))
    });
    Ok((plan.data()?, all))
}

impl Marker {
    fn of(expr: &Expr) -> Option<(&Marker, &[Expr])> {
        let Expr::ScalarFunction(call) = expr else { return None };
        Some((call.func.inner().downcast_ref()?, &call.args))
    }

    fn identity(&self) -> (*const Locking, Option<*const Recorded>) {
        (Arc::as_ptr(&self.locking), self.recorded.as_ref().map(Arc::as_ptr))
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
        let Some(Recorded { rows, counted, candidates }) = self.recorded.as_deref() else {
            return not_impl_err!("FOR UPDATE and FOR SHARE in a subquery of this statement");
        };
        let columns = ColumnarValue::values_to_arrays(&args.args)?;
        let keys = as_binary_array(&columns[0])?;
        let owned = keys.iter().flatten().map(Key::copy_from_slice);
        match columns.get(1) {
            Some(_) if self.is_for_outer => {
                let mut all = counted.lock();
                all.extend(owned.filter(|_| self.locking.wait == LockWait::SkipLocked));
                if all.len() > COUNTED_MAX {
                    let error = PlanError::unsupported(
                        format!(
                            "SKIP LOCKED in this subquery would test more than {COUNTED_MAX} rows"
                        ),
                        "Use a smaller LIMIT and OFFSET, without volatile functions.",
                    );
                    return Err(DataFusionError::External(Box::new(error)));
                }
            }
            Some(versions) => {
                let pairs = keys.iter().zip(as_uint64_array(versions)?);
                rows.returned.lock().extend(pairs.filter_map(|(key, version)| {
                    Some((Key::copy_from_slice(key?), LogIndex(version?)))
                }));
            }
            None => {
                if let Some(all) = &mut *candidates.lock() {
                    all.extend(owned.take(CANDIDATES_MAX - all.len()));
                }
            }
        }
        let skipped = rows.skipped.lock();
        let kept = keys.iter().map(|key| Some(key.is_none_or(|key| !skipped.contains(key))));
        Ok(ColumnarValue::Array(Arc::new(kept.collect::<BooleanArray>())))
    }
}
