//! Encodes functions as names that the receiver can resolve.
//!
//! A kernel is identified by its signature in the registry. Casts, keys and aggregates are
//! identified by their parameters. The DataFusion functions that plans use keep their DataFusion
//! names. An unknown name is an error, and so is a function that a shard must not run
//! (`lower::runs_in_shard`).

use std::sync::Arc;

use cortex_kernels::registry::{Volatility, bound_call};
use cortex_shard_api::{SqlType, TypeMod, value::record};
use datafusion::{
    functions::core,
    functions_aggregate::{
        array_agg::array_agg_udaf,
        average::avg_udaf,
        bit_and_or_xor::{bit_and_udaf, bit_or_udaf, bit_xor_udaf},
        bool_and_or::{bool_and_udaf, bool_or_udaf},
        count::count_udaf,
        first_last::{first_value_udaf, last_value_udaf},
        min_max::{max_udaf, min_udaf},
        sum::sum_udaf,
    },
    functions_window::{
        cume_dist::cume_dist_udwf,
        nth_value::{first_value_udwf, last_value_udwf},
        rank::{dense_rank_udwf, percent_rank_udwf, rank_udwf},
        row_number::row_number_udwf,
    },
    logical_expr::{AggregateUDF, ScalarUDF, WindowUDF},
};
use serde::{Deserialize, Serialize, de::DeserializeOwned};

use super::{CodecError, frame::malformed};
use crate::lower::{
    parts::{
        ArithmeticUdf, ArrayOfList, CastUdf, CheckedSum, FinishUdf, KernelUdf, KeyUdf, MakeList,
        OrderedBy, Ordinality, Quantified, RealSum, Record, RecordSet, SingleValue, StateUdaf,
        Step, arithmetic, kept, lag, lead, nth_value, ntile, state_function,
    },
    runs_in_shard,
};

#[derive(Debug, Serialize, Deserialize)]
enum Scalar {
    Kernel(String),
    Arithmetic(String),
    Cast { from: TypeMod, to: TypeMod, explicit: bool },
    Key(SqlType),
    SumAsNumeric,
    Average(SqlType),
    Quantified { operator: String, all: bool, left: SqlType, array: SqlType },
    Ordinality,
    RecordSet { function: String, args: Vec<SqlType>, columns: Vec<(String, SqlType)> },
    Record { types: Vec<SqlType>, is_key: bool },
    Native(String),
}

#[derive(Debug, Serialize, Deserialize)]
enum Aggregate {
    State {
        name: String,
        args: Vec<SqlType>,
        returns: SqlType,
        distinct: bool,
        /// Ascending, NULLs first.
        order: Vec<(bool, bool)>,
    },
    SingleValue,
    Native(String),
    /// A native aggregate that fails on overflow. Since protocol version 11.
    Checked(String),
    /// Since protocol version 14.
    RealSum,
}

/// Whether the function is one of this crate's.
pub(super) fn is_ours(function: &ScalarUDF) -> bool {
    !matches!(scalar(function), Scalar::Native(_))
}

/// True if a fragment can contain the function.
#[doc(hidden)]
pub fn is_encodable(function: &ScalarUDF) -> bool {
    runs_in_shard(function)
        && !may_print_record(function)
        && (is_ours(function) || native_scalar(function.name()).is_ok())
}

/// A record can have a field such as a `regclass`, whose text only the session has. Shards still
/// accept these functions, because gateways of version 0.3 send them.
fn may_print_record(function: &ScalarUDF) -> bool {
    let inner: &dyn std::any::Any = function.inner().as_ref();
    match inner.downcast_ref::<KernelUdf>().map(|it| &it.call) {
        Some(call) => {
            call.volatility != Volatility::Immutable
                && call.args.iter().any(|it| record::is_in(*it))
        }
        None => inner.downcast_ref::<CastUdf>().is_some_and(|it| record::is_in(it.from.ty)),
    }
}

fn scalar(function: &ScalarUDF) -> Scalar {
    let inner: &dyn std::any::Any = function.inner().as_ref();
    if let Some(udf) = inner.downcast_ref::<KernelUdf>() {
        Scalar::Kernel(udf.call.signature.clone())
    } else if let Some(udf) = inner.downcast_ref::<ArithmeticUdf>() {
        Scalar::Arithmetic(udf.call.signature.clone())
    } else if let Some(udf) = inner.downcast_ref::<CastUdf>() {
        Scalar::Cast { from: udf.from, to: udf.to, explicit: udf.explicit }
    } else if let Some(udf) = inner.downcast_ref::<KeyUdf>() {
        Scalar::Key(udf.ty)
    } else if let Some(udf) = inner.downcast_ref::<FinishUdf>() {
        match udf.step {
            Step::Numeric => Scalar::SumAsNumeric,
            Step::Average(ty) => Scalar::Average(ty),
        }
    } else if let Some(udf) = inner.downcast_ref::<Quantified>() {
        Scalar::Quantified {
            operator: udf.operator.clone(),
            all: udf.all,
            left: udf.left,
            array: udf.array,
        }
    } else if inner.is::<Ordinality>() {
        Scalar::Ordinality
    } else if let Some(udf) = inner.downcast_ref::<RecordSet>() {
        Scalar::RecordSet {
            function: udf.function.clone(),
            args: udf.args.clone(),
            columns: udf.columns.clone(),
        }
    } else if let Some(udf) = inner.downcast_ref::<Record>() {
        Scalar::Record { types: udf.types.clone(), is_key: udf.is_key }
    } else {
        Scalar::Native(function.name().to_owned())
    }
}

pub(super) fn encode_scalar(function: &ScalarUDF, out: &mut Vec<u8>) -> Result<(), CodecError> {
    let name = scalar(function);
    if let Scalar::Native(name) = &name {
        native_scalar(name)?;
    }
    allowed(function)?;
    put(&name, out)
}

pub(super) fn decode_scalar(name: &str, bytes: &[u8]) -> Result<Arc<ScalarUDF>, CodecError> {
    let unknown = || CodecError::Function(name.to_owned());
    let kernel = |signature: &str| {
        bound_call(signature).ok_or_else(|| CodecError::Function(signature.to_owned()))
    };
    let function = match get(bytes)? {
        Scalar::Kernel(signature) => ScalarUDF::from(KernelUdf::new(kernel(&signature)?)),
        Scalar::Arithmetic(signature) => {
            arithmetic(&kernel(&signature)?).ok_or(CodecError::Function(signature))?
        }
        Scalar::Cast { from, to, explicit } => ScalarUDF::from(CastUdf::new(from, to, explicit)),
        Scalar::Key(ty) => ScalarUDF::from(KeyUdf::new(ty)),
        Scalar::SumAsNumeric => ScalarUDF::from(FinishUdf::new(Step::Numeric)),
        Scalar::Average(ty) => ScalarUDF::from(FinishUdf::new(Step::Average(ty))),
        Scalar::Quantified { operator, all, left, array } => {
            kernel(&operator)?;
            array.element().ok_or_else(unknown)?;
            ScalarUDF::from(Quantified::new(operator, all, left, array))
        }
        Scalar::Ordinality => ScalarUDF::from(Ordinality::new()),
        Scalar::RecordSet { function, args, columns } => {
            let call = kernel(&function)?;
            if !call.returns_set || call.args.len() != args.len() {
                return Err(unknown());
            }
            ScalarUDF::from(RecordSet::new(function, args, columns))
        }
        Scalar::Record { types, is_key } => ScalarUDF::from(Record::new(types, is_key)),
        Scalar::Native(name) => return native_scalar(&name),
    };
    allowed(&function)?;
    Ok(Arc::new(function))
}

fn allowed(function: &ScalarUDF) -> Result<(), CodecError> {
    match runs_in_shard(function) {
        true => Ok(()),
        false => Err(CodecError::Function(function.name().to_owned())),
    }
}

fn native_scalar(name: &str) -> Result<Arc<ScalarUDF>, CodecError> {
    Ok(match name {
        "coalesce" => core::coalesce(),
        "get_field" => core::get_field(),
        MakeList::NAME => Arc::new(ScalarUDF::from(MakeList::new())),
        ArrayOfList::NAME => Arc::new(ScalarUDF::from(ArrayOfList::new())),
        "kept" => Arc::new(kept()),
        _ => return Err(CodecError::Function(name.to_owned())),
    })
}

pub(super) fn encode_aggregate(
    function: &AggregateUDF,
    out: &mut Vec<u8>,
) -> Result<(), CodecError> {
    let inner: &dyn std::any::Any = function.inner().as_ref();
    let name = if let Some(udaf) = inner.downcast_ref::<StateUdaf>() {
        let order = udaf.spec.order.iter().map(|order| (order.ascending, order.nulls_first));
        Aggregate::State {
            name: udaf.spec.name.clone(),
            args: udaf.spec.args.clone(),
            returns: udaf.spec.returns,
            distinct: udaf.spec.distinct,
            order: order.collect(),
        }
    } else if inner.is::<SingleValue>() {
        Aggregate::SingleValue
    } else if inner.is::<RealSum>() {
        Aggregate::RealSum
    } else if inner.is::<CheckedSum>() {
        Aggregate::Checked(function.name().to_owned())
    } else {
        native_aggregate(function.name())?;
        Aggregate::Native(function.name().to_owned())
    };
    put(&name, out)
}

pub(super) fn decode_aggregate(name: &str, bytes: &[u8]) -> Result<Arc<AggregateUDF>, CodecError> {
    match get(bytes)? {
        Aggregate::State { name, args, returns, distinct, order } => {
            let order = order.into_iter();
            let order = order
                .map(|(ascending, nulls_first)| OrderedBy { ascending, nulls_first })
                .collect();
            let function = state_function(&name, &args, returns, distinct, order);
            function.ok_or(CodecError::Function(name))
        }
        Aggregate::SingleValue => Ok(Arc::new(AggregateUDF::from(SingleValue::new()))),
        Aggregate::RealSum => Ok(RealSum::function()),
        Aggregate::Native(native) if native == name => native_aggregate(&native),
        Aggregate::Checked(native) if native == name => {
            Ok(Arc::new(CheckedSum(native_aggregate(&native)?).into()))
        }
        Aggregate::Native(_) | Aggregate::Checked(_) => Err(CodecError::Function(name.to_owned())),
    }
}

fn native_aggregate(name: &str) -> Result<Arc<AggregateUDF>, CodecError> {
    Ok(match name {
        "count" => count_udaf(),
        "sum" => sum_udaf(),
        "avg" => avg_udaf(),
        "min" => min_udaf(),
        "max" => max_udaf(),
        "bool_and" => bool_and_udaf(),
        "bool_or" => bool_or_udaf(),
        "bit_and" => bit_and_udaf(),
        "bit_or" => bit_or_udaf(),
        "bit_xor" => bit_xor_udaf(),
        "array_agg" => array_agg_udaf(),
        "first_value" => first_value_udaf(),
        "last_value" => last_value_udaf(),
        _ => return Err(CodecError::Function(name.to_owned())),
    })
}

pub(super) fn encode_window(function: &WindowUDF, out: &mut Vec<u8>) -> Result<(), CodecError> {
    native_window(function.name())?;
    put(&function.name(), out)
}

pub(super) fn decode_window(name: &str, bytes: &[u8]) -> Result<Arc<WindowUDF>, CodecError> {
    match get::<String>(bytes)? == name {
        true => native_window(name),
        false => Err(CodecError::Function(name.to_owned())),
    }
}

fn native_window(name: &str) -> Result<Arc<WindowUDF>, CodecError> {
    Ok(match name {
        "row_number" => row_number_udwf(),
        "rank" => rank_udwf(),
        "dense_rank" => dense_rank_udwf(),
        "percent_rank" => percent_rank_udwf(),
        "cume_dist" => cume_dist_udwf(),
        "ntile" => ntile(),
        "lag" => lag(),
        "lead" => lead(),
        "first_value" => first_value_udwf(),
        "last_value" => last_value_udwf(),
        "nth_value" => nth_value(),
        _ => return Err(CodecError::Function(name.to_owned())),
    })
}

fn put(name: &impl Serialize, out: &mut Vec<u8>) -> Result<(), CodecError> {
    let bytes = postcard::to_vec(name).map_err(|error| malformed(error.to_string()))?;
    out.extend_from_slice(&bytes);
    Ok(())
}

fn get<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, CodecError> {
    postcard::from_bytes(bytes).map_err(|error| malformed(format!("a function's name: {error}")))
}
