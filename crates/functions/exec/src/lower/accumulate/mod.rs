//! Runs the aggregates of `cortex_kernels::aggregates` in DataFusion.

use std::sync::Arc;

use cortex_kernels::registry::{aggregates::ORDERED_SET, resolve_function};
use cortex_shard_api::{SqlType, TypeMod};
use datafusion::logical_expr::{AggregateUDF, Expr};

mod float_sum;
mod numeric_sum;
mod udaf;

pub(crate) use cortex_kernels::aggregates::{OrderedBy, Spec, add_floats, overflow};
pub(crate) use udaf::StateUdaf;

/// Converts the arguments for the state. JSON aggregates convert values to JSON first, while the
/// session's settings are available.
pub(super) fn prepare(name: &str, args: Vec<Expr>, types: &[SqlType]) -> (Vec<Expr>, Vec<SqlType>) {
    let Some(kind) = cortex_kernels::aggregates::JsonAggregate::of(name) else {
        return (args, types.to_vec());
    };
    let convert = if kind.is_binary { "to_jsonb" } else { "to_json" };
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
    spec.state()?;
    Some(Arc::new(AggregateUDF::from(udaf::StateUdaf::new(spec))))
}
