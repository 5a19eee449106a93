//! Aggregates that DataFusion lacks or computes differently. Each group has a state that can be
//! serialized and merged, so shards compute partial states and the gateway merges them.
//!
//! DISTINCT and ORDER BY inside an aggregate are also implemented here (`collect`). The state holds
//! the rows with their sort keys, so the result does not depend on the arrival order of partial
//! states.

use std::sync::Arc;

use cortex_kernels::registry::{aggregates::ORDERED_SET, resolve_function};
use cortex_shard_api::{SqlType, TypeMod};
use datafusion::logical_expr::{AggregateUDF, Expr};

mod collect;
mod float_sum;
mod lists;
mod moments;
mod numeric_sum;
mod ordered_set;
mod saved;
mod simple;
mod udaf;
mod vectors;

pub(super) use float_sum::{add_floats, overflow};
pub(crate) use udaf::StateUdaf;

/// One key of ORDER BY inside an aggregate.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) struct OrderedBy {
    pub ascending: bool,
    pub nulls_first: bool,
}

/// What an accumulator computes; also the identity of its function in plans.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) struct Spec {
    pub name: String,
    pub args: Vec<SqlType>,
    pub returns: SqlType,
    pub distinct: bool,
    /// Sort keys, which follow the arguments; for ordered-set aggregates the one order of the last argument.
    pub order: Vec<OrderedBy>,
    pub ordered_set: bool,
}

/// Converts the arguments for the state. JSON aggregates convert values to JSON first, while the
/// session's settings are available.
pub(super) fn prepare(name: &str, args: Vec<Expr>, types: &[SqlType]) -> (Vec<Expr>, Vec<SqlType>) {
    let convert = match name {
        "json_agg" | "json_object_agg" => "to_json",
        "jsonb_agg" | "jsonb_object_agg" => "to_jsonb",
        _ => return (args, types.to_vec()),
    };
    let last = args.len() - 1;
    args.into_iter()
        .zip(types)
        .enumerate()
        .map(|(position, (arg, ty))| {
            if position < last {
                // A key is the value's output text. Casting inet to text would add the prefix
                // length, but casting to name does not.
                let to = if *ty == SqlType::Inet { SqlType::Name } else { SqlType::Text };
                let key = super::cast(arg, TypeMod::plain(*ty), TypeMod::plain(to), true);
                return (key, SqlType::Text);
            }
            let ty = if *ty == SqlType::Unknown { SqlType::Text } else { *ty };
            match resolve_function(convert, &[ty]) {
                Ok(call) => (super::call(&call, vec![(arg, TypeMod::plain(ty))]), call.returns),
                Err(_) => (arg, ty),
            }
        })
        .unzip()
}

/// The aggregate function for a specification, if there is one.
pub(crate) fn function(
    name: &str,
    args: &[SqlType],
    returns: SqlType,
    distinct: bool,
    order: Vec<OrderedBy>,
) -> Option<Arc<AggregateUDF>> {
    let spec = Spec {
        name: name.to_owned(),
        args: args.to_vec(),
        returns,
        distinct,
        order,
        ordered_set: ORDERED_SET.contains(&name),
    };
    // If the state cannot be created now, it cannot be created later either.
    collect::state(&spec)?;
    Some(Arc::new(AggregateUDF::from(udaf::StateUdaf::new(spec))))
}
