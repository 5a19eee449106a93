//! `lag(x, n)`, `lead(x, n)` and `nth_value(x, n)` with an `n` that varies by row.
//!
//! DataFusion's functions read `n` once per window. These implementations read it for each row.

use std::{fmt, ops::Range, sync::Arc};

use arrow::{
    array::{Array, ArrayRef, AsArray, Int64Array, new_null_array},
    compute::interleave,
    datatypes::{FieldRef, Int64Type},
};
use cortex_shard_api::{ValueError, ValueErrorKind};
use datafusion::{
    error::{DataFusionError, Result},
    functions_window::lead_lag::{lag_udwf, lead_udwf},
    logical_expr::{
        LimitEffect, PartitionEvaluator, ReversedUDWF, Signature, WindowUDF, WindowUDFImpl,
        function::{ExpressionArgs, PartitionEvaluatorArgs, WindowUDFFieldArgs},
    },
    physical_expr::{PhysicalExpr, expressions::Literal},
    scalar::ScalarValue,
};

use crate::failure::external;

/// `lag` or `lead`. Uses DataFusion's implementation if the other arguments are the same for every
/// row.
#[derive(Debug, PartialEq, Eq, Hash)]
struct Shifted {
    function: Arc<WindowUDF>,
    /// Offset of the returned row if `n` is 1.
    step: i64,
}

pub(crate) fn lag() -> Arc<WindowUDF> {
    Arc::new(WindowUDF::from(Shifted { function: lag_udwf(), step: -1 }))
}

pub(crate) fn lead() -> Arc<WindowUDF> {
    Arc::new(WindowUDF::from(Shifted { function: lead_udwf(), step: 1 }))
}

/// Returns true if an argument after the value varies by row.
pub(super) fn varies(args: &[Arc<dyn PhysicalExpr>]) -> bool {
    args.iter().skip(1).any(|arg| !arg.is::<Literal>())
}

impl WindowUDFImpl for Shifted {
    fn name(&self) -> &str {
        self.function.name()
    }

    fn signature(&self) -> &Signature {
        self.function.signature()
    }

    fn expressions(&self, args: ExpressionArgs<'_>) -> Vec<Arc<dyn PhysicalExpr>> {
        match varies(args.input_exprs()) {
            true => args.input_exprs().to_vec(),
            false => self.function.expressions(args),
        }
    }

    fn partition_evaluator(
        &self,
        args: PartitionEvaluatorArgs<'_>,
    ) -> Result<Box<dyn PartitionEvaluator>> {
        match varies(args.input_exprs()) {
            true => Ok(Box::new(Shift(self.step))),
            // `reverse_expr` has swapped the function, so the offset must keep its sign.
            false => self.function.partition_evaluator_factory(PartitionEvaluatorArgs::new(
                args.input_exprs(),
                args.input_fields(),
                false,
                args.ignore_nulls(),
            )),
        }
    }

    fn field(&self, args: WindowUDFFieldArgs<'_>) -> Result<FieldRef> {
        let field = self.function.field(args)?;
        Ok(Arc::new(field.as_ref().clone().with_nullable(true)))
    }

    fn reverse_expr(&self) -> ReversedUDWF {
        ReversedUDWF::Reversed(if self.step < 0 { lead() } else { lag() })
    }

    fn limit_effect(&self, args: &[Arc<dyn PhysicalExpr>]) -> LimitEffect {
        match varies(args) {
            true => LimitEffect::Unknown,
            false => self.function.inner().limit_effect(args),
        }
    }
}

#[derive(Debug)]
struct Shift(i64);

impl PartitionEvaluator for Shift {
    fn evaluate_all(&mut self, args: &[ArrayRef], num_rows: usize) -> Result<ArrayRef> {
        let Some(values) = args.first() else { return Err(missing()) };
        let nothing = new_null_array(values.data_type(), 1);
        let offsets = args.get(1).map(|offsets| offsets.as_primitive::<Int64Type>());
        let default = args.get(2).unwrap_or(&nothing);
        let place = |row: usize| {
            let offset = match offsets {
                Some(offsets) if offsets.is_null(row) => return (2, 0),
                Some(offsets) => offsets.value(row),
                None => 1,
            };
            let shown = offset.checked_mul(self.0).and_then(|step| step.checked_add(row as i64));
            match shown.and_then(|shown| usize::try_from(shown).ok()) {
                Some(shown) if shown < num_rows => (0, shown),
                _ if args.len() > 2 => (1, row),
                _ => (2, 0),
            }
        };
        let places: Vec<(usize, usize)> = (0..num_rows).map(place).collect();
        Ok(interleave(&[values.as_ref(), default.as_ref(), nothing.as_ref()], &places)?)
    }
}

/// `nth_value(x, n)` by the `n` of each row.
#[derive(Debug, Default)]
pub(super) struct NthOfRow {
    /// The next row. Rows are evaluated in order, once each.
    row: usize,
}

impl PartitionEvaluator for NthOfRow {
    fn evaluate(&mut self, args: &[ArrayRef], frame: &Range<usize>) -> Result<ScalarValue> {
        // The window's sort keys follow.
        let [values, counts, ..] = args else { return Err(missing()) };
        let counts: &Int64Array = counts.as_primitive();
        let row = self.row;
        self.row += 1;
        if counts.is_null(row) {
            return ScalarValue::try_from(values.data_type());
        }
        let Some(place) = usize::try_from(counts.value(row)).ok().filter(|count| *count > 0) else {
            return Err(not_positive("nth_value", ValueErrorKind::InvalidNthValue));
        };
        match frame.start.checked_add(place - 1).filter(|place| *place < frame.end) {
            Some(place) => ScalarValue::try_from_array(values, place),
            None => ScalarValue::try_from(values.data_type()),
        }
    }

    fn uses_window_frame(&self) -> bool {
        true
    }
}

pub(super) fn not_positive(function: impl fmt::Display, kind: ValueErrorKind) -> DataFusionError {
    external(ValueError::new(kind, format!("argument of {function} must be greater than zero")))
}

fn missing() -> DataFusionError {
    DataFusionError::Internal("window function is missing its arguments".to_owned())
}
