//! Routes a scan whose filters compare `ctid`, which is the row key, with constants.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use cortex_shard_api::{
    TableDescriptor,
    client::Access,
    key::{prefix_end, shard_of_key, storage_prefix},
};
use datafusion::{arrow::array::AsArray, common::ScalarValue, logical_expr::Expr};

use super::{
    Path, Route, ShardScan,
    condition::{Form, Term, Test, either_side},
    domain::Comparison,
    predicate::Filters,
};
use crate::operators::IDENTITY_KEY;

type Keys<'e> = BTreeSet<&'e [u8]>;

fn constant(expr: &Expr) -> Option<&[u8]> {
    let Expr::Literal(ScalarValue::Binary(value), _) = expr else { return None };
    Some(value.as_deref().unwrap_or_default())
}

/// Returns the keys of all rows that can pass a filter, and perhaps other values.
pub(super) fn listed<'e>(table: &TableDescriptor, filter: &'e Expr) -> Option<Keys<'e>> {
    let (operand, test) = match Filters::term(filter)? {
        Term::Or(parts) => {
            let is_plain =
                |it: &&Expr| !matches!(Filters::term(it), Some(Term::Or(_) | Term::And(_)));
            let lists = parts.into_iter().map(|it| listed(table, Some(it).filter(is_plain)?));
            return Some(lists.collect::<Option<Vec<_>>>()?.into_iter().flatten().collect());
        }
        Term::Between(operand, low, _) => (operand, Test::Compare(Comparison::GreaterOrEqual, low)),
        Term::Test(operand, test) => (operand, test),
        Term::And(_) | Term::Constant | Term::Is(..) => return None,
    };
    either_side(operand, test, |operand, test| match test {
        _ if !matches!(operand, Expr::Column(it) if it.name == IDENTITY_KEY) => None,
        Test::Compare(Comparison::Equal, value) => Some(Keys::from([constant(value)?])),
        // Tools scan by ranges of blocks. All but the first one lie beyond the rows.
        Test::Compare(Comparison::Greater | Comparison::GreaterOrEqual, low) => {
            (constant(low)? >= &prefix_end(&storage_prefix(table.storage))?[..]).then(Keys::new)
        }
        Test::Equal(values) => values.into_iter().map(constant).collect(),
        Test::Element(Expr::Literal(ScalarValue::List(list), _)) => {
            Some(list.values().as_binary_opt::<i32>()?.iter().flatten().collect())
        }
        _ => None,
    })
}

/// Narrows a route to the rows with these keys.
pub(super) fn narrowed(table: &TableDescriptor, route: Route, mut keys: Keys<'_>) -> Route {
    keys.retain(|key| key.starts_with(&storage_prefix(table.storage)));
    let mut shards: BTreeMap<_, Vec<_>> = BTreeMap::new();
    for key in &keys {
        let range = prefix_end(key).map(|end| (Bytes::copy_from_slice(key), end));
        shards.entry(shard_of_key(table, key)).or_default().extend(range);
    }
    let scans =
        shards.into_iter().map(|(shard, it)| ShardScan { shard, access: Access::KeyRanges(it) });
    let path = if keys.is_empty() { Path::Empty } else { Path::KeyPoints(keys.len()) };
    Route { scans: scans.collect(), path, ..route }
}
