//! `generate_series` below a LIMIT: only the rows that the LIMIT reads are computed.

use std::sync::Arc;

use arrow::{array::AsArray, datatypes::DataType, datatypes::Int64Type};
use cortex_shard_api::Datum;
use datafusion::{
    common::{Result, ScalarValue},
    logical_expr::{
        ColumnarValue, Expr, ScalarFunctionArgs, ScalarUDF, ScalarUDFImpl, Signature, Volatility,
        lit,
    },
};

use super::udf::{Columns, KernelUdf, external, list_array};
use crate::{
    kernels::{Call, sets::series_prefix},
    session,
};

/// Returns a call of `generate_series` cut after `limit` + `offset` rows, or `None` for any other
/// expression. Both counts are int8 values.
pub fn limited_series(expr: &Expr, limit: &Expr, offset: Option<&Expr>) -> Option<Expr> {
    let Expr::ScalarFunction(call) = expr else { return None };
    let inner: &dyn std::any::Any = call.func.inner().as_ref();
    let kernel =
        inner.downcast_ref::<KernelUdf>().filter(|it| it.call.name == "generate_series")?;
    let mut args = call.args.clone();
    args.extend([limit.clone(), offset.cloned().unwrap_or(lit(ScalarValue::Int64(None)))]);
    let function = LimitedSeries {
        series: KernelUdf::new(Arc::clone(&kernel.call)),
        // Volatile functions stay in the gateway, so this function needs no wire form.
        signature: Signature::any(args.len(), Volatility::Volatile),
    };
    Some(ScalarUDF::from(function).call(args))
}

#[derive(Debug, PartialEq, Eq, Hash)]
struct LimitedSeries {
    series: KernelUdf,
    signature: Signature,
}

impl ScalarUDFImpl for LimitedSeries {
    fn name(&self) -> &str {
        "limited_series"
    }

    fn signature(&self) -> &Signature {
        &self.signature
    }

    fn return_type(&self, arg_types: &[DataType]) -> Result<DataType> {
        self.series.return_type(arg_types)
    }

    fn invoke_with_args(&self, args: ScalarFunctionArgs) -> Result<ColumnarValue> {
        let context = session::installed(&args.config_options);
        let bound = &self.series.call;
        let call = Call { context: &context, args: &bound.args, returns: bound.returns };
        let (series, counts) = args.args.split_at(bound.args.len());
        let count = |index: usize| -> Result<Option<usize>> {
            let count = counts[index].to_array(1)?;
            let count = count.as_primitive::<Int64Type>().iter().next().flatten();
            Ok(count.and_then(|count| usize::try_from(count).ok()))
        };
        let rows_max = count(0)?.unwrap_or(usize::MAX).saturating_add(count(1)?.unwrap_or(0));
        let columns = Columns::new(series, &bound.args)?;
        let mut values = columns.buffer();
        let mut lists = Vec::with_capacity(args.number_rows);
        for row in 0..args.number_rows {
            columns.read(row, &mut values)?;
            let rows = match values.iter().any(Datum::is_null) {
                true => Vec::new(),
                false => series_prefix(&call, &values, rows_max).map_err(external)?,
            };
            lists.push(rows.into_iter().flatten().collect());
        }
        Ok(ColumnarValue::Array(list_array(bound.returns, lists)?))
    }
}
