//! Finds ranges of btree indexes that contain all rows of a filter, by the first key of each index.

use bytes::Bytes;
use cortex_functions::{lower::comparison_operator, scalar, session::EvalContext};
use cortex_row_executor::{Fitted, fit};
use cortex_shard_api::{
    Datum, ScalarExpr, SqlType, TableDescriptor,
    descriptor::{IndexMethod, IndexState},
    key::{KeyOrder, encode_datum, entry_header, is_exactly_keyed, prefix_end, storage_prefix},
};
use datafusion::logical_expr::Operator;

use super::rows::listed;

pub(super) type Ranges = Vec<(Bytes, Bytes)>;

/// Returns the position and the ranges of each index that restricts the rows.
pub(super) fn index_ranges(
    table: &TableDescriptor,
    (filter, parameters): (&ScalarExpr, &[Datum]),
    eval: &EvalContext,
) -> Vec<(usize, Ranges)> {
    let filter = scalar::settle(filter, parameters, eval);
    let usable = table.indexes.iter().enumerate().filter_map(|(position, index)| {
        let (prefix, (key, order)) = (storage_prefix(index.storage), index.keys().next()?);
        let key = FirstKey { prefix, expr: key.expr(table), order };
        let is_usable = matches!(index.method, IndexMethod::Ordered)
            && index.state == IndexState::Public
            && index.predicate.is_none()
            && entry_header(table, index) == prefix.len()
            && is_exactly_keyed(key.expr.ty().ty);
        Some((position, is_usable.then(|| key.ranges(&filter))??))
    });
    usable.collect()
}

struct FirstKey {
    prefix: [u8; 4],
    expr: ScalarExpr,
    order: KeyOrder,
}

impl FirstKey {
    fn ranges(&self, term: &ScalarExpr) -> Option<Ranges> {
        match listed(term).as_ref().unwrap_or(term) {
            ScalarExpr::Or(terms) => {
                Some(terms.iter().map(|it| self.ranges(it)).collect::<Option<Vec<_>>>()?.concat())
            }
            ScalarExpr::And(terms) => {
                terms.iter().filter_map(|it| self.ranges(it)).reduce(|known, more| {
                    let [(start, end)] = &more[..] else { return more };
                    let cut = known
                        .into_iter()
                        .map(|it| (it.0.max(start.clone()), it.1.min(end.clone())));
                    cut.filter(|it| it.0 < it.1).collect()
                })
            }
            ScalarExpr::Call { function, args, .. } => {
                let ([left, right], operator) = (&args[..], comparison_operator(function)?) else {
                    return None;
                };
                let range = self
                    .compared(left, operator, right)
                    .or_else(|| self.compared(right, operator.swap()?, left));
                Some(vec![range?])
            }
            _ => None,
        }
    }

    fn compared(
        &self,
        key: &ScalarExpr,
        operator: Operator,
        value: &ScalarExpr,
    ) -> Option<(Bytes, Bytes)> {
        let (ScalarExpr::Literal { value, ty: given }, ty) = (value, self.expr.ty().ty) else {
            return None;
        };
        let key = match key {
            ScalarExpr::Cast { arg, to, .. }
                if (ty, to.ty) == (SqlType::Varchar, SqlType::Text) =>
            {
                (&**arg, to.ty)
            }
            key => (key, ty),
        };
        (key.0.is_same(&self.expr)
            && (key.1 == given.ty || ty.is_integer() && given.ty.is_integer()))
        .then_some(())?;
        let (Fitted::Value(value), mut start) = (fit(value.clone(), ty), self.prefix.to_vec())
        else {
            return None;
        };
        encode_datum(&mut start, &value, ty, self.order);
        let end = prefix_end(&start)?;
        match if self.order.descending { operator.swap()? } else { operator } {
            Operator::Eq => Some((start.into(), end)),
            Operator::Lt | Operator::LtEq => Some((self.prefix.to_vec().into(), end)),
            Operator::Gt | Operator::GtEq => Some((start.into(), prefix_end(&self.prefix)?)),
            _ => None,
        }
    }
}
