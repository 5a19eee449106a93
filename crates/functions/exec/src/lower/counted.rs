//! `ntile(n)` and `nth_value(x, n)`: DataFusion's functions with PostgreSQL's validation of `n`.

use std::sync::Arc;

use arrow::{
    array::{ArrayRef, new_null_array},
    datatypes::{DataType, FieldRef},
};
use cortex_shard_api::{ValueError, ValueErrorKind};
use datafusion::{
    error::Result,
    functions_window::{nth_value::nth_value_udwf, ntile::ntile_udwf},
    logical_expr::{
        LimitEffect, PartitionEvaluator, Signature, WindowUDF, WindowUDFImpl,
        function::{ExpressionArgs, PartitionEvaluatorArgs, WindowUDFFieldArgs},
    },
    physical_expr::{PhysicalExpr, expressions::Literal},
    scalar::ScalarValue,
};

use super::shifted::{NthOfRow, not_positive};
use crate::failure::external;

/// A count of zero or less is an error if there are rows. A NULL count gives NULL.
#[derive(Debug, PartialEq, Eq, Hash)]
struct Counted {
    function: Arc<WindowUDF>,
    /// Which argument is the count.
    place: usize,
}

pub(crate) fn ntile() -> Arc<WindowUDF> {
    Arc::new(WindowUDF::from(Counted { function: ntile_udwf(), place: 0 }))
}

pub(crate) fn nth_value() -> Arc<WindowUDF> {
    Arc::new(WindowUDF::from(Counted { function: nth_value_udwf(), place: 1 }))
}

impl WindowUDFImpl for Counted {
    fn name(&self) -> &str {
        self.function.name()
    }

    fn signature(&self) -> &Signature {
        self.function.signature()
    }

    fn expressions(&self, args: ExpressionArgs<'_>) -> Vec<Arc<dyn PhysicalExpr>> {
        self.function.expressions(args)
    }

    fn partition_evaluator(
        &self,
        args: PartitionEvaluatorArgs<'_>,
    ) -> Result<Box<dyn PartitionEvaluator>> {
        let count = args.input_exprs().get(self.place).and_then(|it| it.downcast_ref::<Literal>());
        let count = count.map(|literal| literal.value().cast_to(&DataType::Int64)).transpose()?;
        match count {
            None if self.name() == "nth_value" => Ok(Box::new(NthOfRow::default())),
            None => Err(external(
                ValueError::new(
                    ValueErrorKind::Unsupported,
                    "an argument of ntile that varies by row is not supported",
                )
                .with_hint("Pass a constant or a parameter."),
            )),
            Some(ScalarValue::Int64(None)) if self.name() == "ntile" => Ok(Box::new(Nothing)),
            Some(ScalarValue::Int64(Some(..=0))) => {
                let kind = match self.name() {
                    "ntile" => ValueErrorKind::InvalidNtile,
                    _ => ValueErrorKind::InvalidNthValue,
                };
                Err(not_positive(self.name(), kind))
            }
            _ => self.function.partition_evaluator_factory(args),
        }
    }

    fn field(&self, args: WindowUDFFieldArgs<'_>) -> Result<FieldRef> {
        let field = self.function.field(args)?;
        Ok(Arc::new(field.as_ref().clone().with_nullable(true)))
    }

    fn limit_effect(&self, args: &[Arc<dyn PhysicalExpr>]) -> LimitEffect {
        self.function.inner().limit_effect(args)
    }
}

/// `ntile(NULL)`.
#[derive(Debug)]
struct Nothing;

impl PartitionEvaluator for Nothing {
    fn evaluate_all(&mut self, _values: &[ArrayRef], num_rows: usize) -> Result<ArrayRef> {
        Ok(new_null_array(&DataType::UInt64, num_rows))
    }
}
