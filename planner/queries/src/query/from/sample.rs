//! TABLESAMPLE.
//!
//! Tables have no pages, so SYSTEM selects single rows, as BERNOULLI does. With REPEATABLE, a hash
//! of the seed and the row key decides, so the sample does not depend on the order of the scan.

use std::{
    hash::{BuildHasher, RandomState},
    sync::Arc,
};

use cortex_functions::registry::CastContext;
use cortex_shard_api::{Datum, SqlType, TypeMod};
use datafusion::{
    arrow::{
        array::{Array, AsArray, BooleanArray},
        datatypes::{DataType, Float64Type},
    },
    error::{DataFusionError, Result as EngineResult},
    logical_expr::{ColumnarValue, Expr, Volatility, create_udf},
};
use sqlparser::ast::{
    Expr as AstExpr, TableSample, TableSampleKind, TableSampleMethod, TableSampleModifier,
    TableSampleQuantity, TableSampleSeedModifier,
};

use super::FromItem;
use crate::{
    PlanError, PlanErrorKind,
    bind::{
        Binder, Clause, Scope,
        typed::{Kind, TypedExpr},
    },
    query::{Identity, expr::lower, filtered},
};

impl Binder<'_> {
    /// Returns a sample of a table that was scanned with its identity columns. `identity` says
    /// whether the query needs these columns, too.
    pub(super) fn sampled(
        &mut self,
        mut table: FromItem,
        sample: &TableSampleKind,
        identity: Identity,
    ) -> Result<FromItem, PlanError> {
        let (percent, seed) = arguments(sample)?;
        let relation = table.scope.relations.first_mut();
        let key = relation.and_then(|relation| {
            let (key, _) = relation.identity.clone()?;
            relation.identity.take_if(|_| identity == Identity::Without);
            // A vector index would return rows that are not in the sample.
            relation.rows = None;
            Some(key)
        });
        let Some(key) = key else {
            return Err(PlanError::new(
                PlanErrorKind::Unsupported,
                "TABLESAMPLE clause can only be applied to tables and materialized views",
            ));
        };
        let mut args = vec![self.sample_argument(percent, SqlType::Float4)?];
        if let Kind::Literal(value) = &args[0].kind {
            fraction(if let Datum::Float4(value) = value {
                Some(f64::from(*value))
            } else {
                None
            })?;
        }
        args[0] = self.cast(args[0].clone(), TypeMod::plain(SqlType::Float8))?;
        if let Some(seed) = &seed {
            args.push(self.sample_argument(seed, SqlType::Float8)?);
        }
        let plan = self.project_subqueries(table.plan, &mut args.iter_mut().collect::<Vec<_>>())?;
        let (mut types, mut exprs) = (vec![DataType::Binary], vec![Expr::Column(key)]);
        for arg in &args {
            types.push(DataType::Float64);
            exprs.push(lower(arg)?);
        }
        let function = Arc::new(is_in_sample);
        let function =
            create_udf("tablesample", types, DataType::Boolean, Volatility::Volatile, function);
        Ok(FromItem { plan: filtered(plan, vec![function.call(exprs)])?, scope: table.scope })
    }

    fn sample_argument(&mut self, arg: &AstExpr, ty: SqlType) -> Result<TypedExpr, PlanError> {
        let bound = self.bind_expr(arg, &Scope::empty(), Clause::FromFunction)?;
        self.coerce(bound, TypeMod::plain(ty), CastContext::Assignment)
    }
}

/// Returns the percentage and the seed.
fn arguments(sample: &TableSampleKind) -> Result<(&AstExpr, Option<AstExpr>), PlanError> {
    let (TableSampleKind::BeforeTableAlias(sample) | TableSampleKind::AfterTableAlias(sample)) =
        sample;
    match &**sample {
        TableSample {
            modifier: TableSampleModifier::TableSample,
            name: Some(TableSampleMethod::System | TableSampleMethod::Bernoulli),
            quantity: Some(TableSampleQuantity { parenthesized: true, value, unit: None }),
            seed,
            bucket: None,
            offset: _,
        } if seed.iter().all(|seed| seed.modifier == TableSampleSeedModifier::Repeatable) => {
            Ok((value, cortex_sql_parser::marks::sample_seed(sample).map(|seed| seed.into_owned())))
        }
        _ => Err(PlanError::new(PlanErrorKind::Syntax, "syntax error in TABLESAMPLE clause")
            .with_hint("Write TABLESAMPLE SYSTEM (percent) or TABLESAMPLE BERNOULLI (percent).")),
    }
}

fn fraction(percent: Option<f64>) -> Result<f64, PlanError> {
    let message = match percent {
        Some(percent) if (0.0..=100.0).contains(&percent) => return Ok(percent / 100.0),
        Some(_) => "sample percentage must be between 0 and 100",
        None => "TABLESAMPLE parameter cannot be null",
    };
    Err(PlanError::new(PlanErrorKind::InvalidSampleArgument, message))
}

/// The arguments are the row key, the percentage and, with REPEATABLE, the seed.
fn is_in_sample(args: &[ColumnarValue]) -> EngineResult<ColumnarValue> {
    let args = ColumnarValue::values_to_arrays(args)?;
    let random = RandomState::new().hash_one(());
    let percents = args[1].as_primitive::<Float64Type>();
    let seeds = args.get(2).map(|seeds| seeds.as_primitive::<Float64Type>());
    let rows = args[0].as_binary::<i32>().iter().zip(percents).enumerate();
    let chosen = rows.map(|(row, (key, percent))| {
        let seed = match seeds {
            None => random,
            // Adding 0 turns -0 into 0.
            Some(seeds) if seeds.is_valid(row) => (seeds.value(row) + 0.0).to_bits(),
            Some(_) => {
                let message = "TABLESAMPLE REPEATABLE parameter cannot be null";
                return Err(PlanError::new(PlanErrorKind::InvalidSampleRepeat, message));
            }
        };
        Ok(uniform(seed, key.unwrap_or_default()) < fraction(percent)?)
    });
    let chosen = chosen.collect::<Result<Vec<bool>, PlanError>>();
    let chosen = chosen.map_err(|error| DataFusionError::External(Box::new(error)))?;
    Ok(ColumnarValue::Array(Arc::new(BooleanArray::from(chosen))))
}

/// Hashes a key to a number in [0, 1). Each step is the finalizer of SplitMix64.
fn uniform(seed: u64, key: &[u8]) -> f64 {
    let mix = |state: u64| {
        let state = state.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let state = (state ^ (state >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        let state = (state ^ (state >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        state ^ (state >> 31)
    };
    let hash = key.iter().fold(mix(seed), |state, byte| mix(state ^ u64::from(*byte)));
    (hash >> 11) as f64 / (1_u64 << 53) as f64
}
