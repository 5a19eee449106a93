//! Prints partition keys, bounds and the conditions that bounds stand for.

use cortex_shard_api::{
    Datum, ScalarExpr, SqlType,
    value::{ValueSettings, text},
};

use super::{Deparser, IndexPart, collation_name, column_names, index_key, quote_literal};
use crate::catalog::{
    Catalog, Table,
    lineage::{BoundClause, Limit, WrittenPart, value_of},
    written_calls::unmarked,
};

type Bound = BoundClause<ScalarExpr>;

/// Returns the text of `pg_get_partkeydef`.
pub fn key_definition(catalog: &Catalog, table: &Table) -> Option<String> {
    let key = table.lineage.key.as_ref()?;
    let parts = key.parts.iter().map(|part| {
        index_key(catalog, table, &part.expr, IndexPart::default()) + &collate(catalog, part)
    });
    Some(format!("{} ({})", key.strategy.word().to_uppercase(), Vec::from_iter(parts).join(", ")))
}

fn collate(catalog: &Catalog, part: &WrittenPart) -> String {
    let written = part.collation.filter(|_| part.has_collate);
    written.map_or_else(String::new, |it| format!(" COLLATE {}", collation_name(catalog, it)))
}

/// Returns DEFAULT or the clause FOR VALUES.
pub fn bound_definition(bound: &Bound) -> String {
    match bound {
        BoundClause::Default => "DEFAULT".to_owned(),
        BoundClause::Hash { modulus, remainder } => {
            format!("FOR VALUES WITH (modulus {modulus}, remainder {remainder})")
        }
        BoundClause::List(values) => {
            format!("FOR VALUES IN ({})", Vec::from_iter(values.iter().map(constant)).join(", "))
        }
        BoundClause::Range { from, to } => {
            format!("FOR VALUES FROM {} TO {}", range_end(from), range_end(to))
        }
    }
}

/// Returns one end of a range, in parentheses.
pub fn range_end(limits: &[Limit<ScalarExpr>]) -> String {
    let limits = limits.iter().map(|limit| match limit {
        Limit::Min => "MINVALUE".to_owned(),
        Limit::Value(value) => constant(value),
        Limit::Max => "MAXVALUE".to_owned(),
    });
    format!("({})", Vec::from_iter(limits).join(", "))
}

/// Prints a value without its type, which the key determines.
fn constant(literal: &ScalarExpr) -> String {
    let (value, ty, mut shown) = (value_of(literal), literal.ty().ty, String::new());
    match value {
        Datum::Null => return "NULL".to_owned(),
        Datum::Bool(value) => return value.to_string(),
        _ => text::format(value, ty, &ValueSettings::default(), &mut shown),
    }
    let is_number = ty == SqlType::Int4 || ty == SqlType::Numeric && shown.contains('.');
    match is_number && shown.starts_with(|it: char| it.is_ascii_digit()) {
        true => shown,
        false => quote_literal(&shown).to_string(),
    }
}

/// Prints the conditions of bounds. Their columns have the same names in all partitions.
#[derive(Clone, Copy, Debug)]
pub struct Conditions<'c> {
    pub catalog: &'c Catalog,
    /// True for text that is bound again, and not shown.
    pub is_rebound: bool,
}

impl Conditions<'_> {
    /// Returns the condition on the rows of a partition, with those of its ancestors.
    pub fn of_partition(self, table: &Table) -> Option<String> {
        self.under(self.catalog.parents(table).next()?, table.lineage.bound.as_ref()?)
    }

    /// Returns the condition on the rows of a partition of `parent`. `None` accepts all rows.
    pub fn under(self, parent: &Table, bound: &Bound) -> Option<String> {
        let mut terms = self.terms(parent, bound);
        let mut below = parent;
        while let (Some(bound), Some(above)) =
            (&below.lineage.bound, self.catalog.parents(below).next())
        {
            terms.splice(0..0, self.terms(above, bound));
            below = above;
        }
        joined(terms, "AND")
    }

    fn print(self, parent: &Table, expr: &ScalarExpr) -> String {
        let deparser =
            Deparser { catalog: self.catalog, columns: &column_names(parent), pretty: false };
        if self.is_rebound { deparser.rebindable(&unmarked(expr)) } else { deparser.top(expr) }
    }

    /// Returns the terms of one level. None of them is ever NULL while the others hold.
    fn terms(self, parent: &Table, bound: &Bound) -> Vec<String> {
        let keys = parent.lineage.key.iter().flat_map(|it| &it.parts).map(|part| {
            let key = self.print(parent, &part.expr);
            if self.is_rebound { format!("({key}{})", collate(self.catalog, part)) } else { key }
        });
        let keys = Vec::from_iter(keys);
        let mut terms = Vec::from_iter(keys.iter().map(|key| format!("({key} IS NOT NULL)")));
        match bound {
            BoundClause::Hash { modulus, remainder } => {
                let (oid, keys) = (parent.descriptor.oid, keys.join(", "));
                return vec![format!(
                    "satisfies_hash_partition('{oid}'::oid, {modulus}, {remainder}, {keys})"
                )];
            }
            BoundClause::Default => {
                let siblings = self.catalog.children(parent.descriptor.oid);
                let bounds = siblings.filter_map(|it| it.lineage.bound.as_ref());
                let others = bounds.filter(|it| !it.is_default());
                let taken = others.filter_map(|it| joined(self.terms(parent, it), "AND"));
                return Vec::from_iter(
                    joined(taken.collect(), "OR").map(|it| format!("(NOT {it})")),
                );
            }
            BoundClause::List(values) => {
                let (nulls, values): (Vec<_>, Vec<_>) =
                    values.iter().partition(|it| value_of(it).is_null());
                let equal = self.equal_to_any(parent, &keys[0], &values);
                if !nulls.is_empty() {
                    let alternatives = [format!("({} IS NULL)", keys[0])].into_iter().chain(equal);
                    return Vec::from_iter(joined(alternatives.collect(), "OR"));
                }
                terms.extend(equal);
            }
            BoundClause::Range { from, to } => {
                let is_fixed = |at: &usize| {
                    let pair = (&from[*at], &to[*at]);
                    matches!(pair, (Limit::Value(low), Limit::Value(high)) if low.is_same(high))
                };
                let n_fixed = (0..keys.len() - 1).take_while(is_fixed).count();
                for (key, limit) in keys.iter().zip(from).take(n_fixed) {
                    terms.extend(self.compared(parent, key, "=", limit));
                }
                terms.extend(self.beyond(parent, &keys[n_fixed..], &from[n_fixed..], true));
                terms.extend(self.beyond(parent, &keys[n_fixed..], &to[n_fixed..], false));
            }
        }
        terms
    }

    fn equal_to_any(self, parent: &Table, key: &str, values: &[&ScalarExpr]) -> Option<String> {
        let printed = Vec::from_iter(values.iter().map(|it| self.print(parent, it)));
        if values.len() > 1 && values[0].ty().ty.element().is_none() {
            return Some(format!("({key} = ANY (ARRAY[{}]))", printed.join(", ")));
        }
        joined(printed.iter().map(|value| format!("({key} = {value})")).collect(), "OR")
    }

    fn compared(
        self,
        parent: &Table,
        key: &str,
        operator: &str,
        limit: &Limit<ScalarExpr>,
    ) -> Option<String> {
        let Limit::Value(value) = limit else { return None };
        Some(format!("({key} {operator} {})", self.print(parent, value)))
    }

    /// Compares the keys with the lower or the upper end of a range, column by column.
    fn beyond(
        self,
        parent: &Table,
        keys: &[String],
        end: &[Limit<ScalarExpr>],
        is_lower: bool,
    ) -> Option<String> {
        let n_values = end.iter().take_while(|it| matches!(it, Limit::Value(_))).count();
        let alternatives = (0..n_values).filter_map(|last| {
            let operator = match (is_lower, end.get(last + 1)) {
                (true, None | Some(Limit::Min)) => ">=",
                (true, _) => ">",
                (false, Some(Limit::Max)) => "<=",
                (false, _) => "<",
            };
            let term = |at: usize| {
                self.compared(parent, &keys[at], if at == last { operator } else { "=" }, &end[at])
            };
            joined((0..=last).filter_map(term).collect(), "AND")
        });
        joined(alternatives.collect(), "OR")
    }
}

fn joined(mut terms: Vec<String>, operator: &str) -> Option<String> {
    if terms.len() > 1 {
        Some(format!("({})", terms.join(&format!(" {operator} "))))
    } else {
        terms.pop()
    }
}
