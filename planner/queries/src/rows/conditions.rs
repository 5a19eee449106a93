//! Selects the terms of a filter that a lookup can answer at one place of a join order.

use cortex_shard_api::{Datum, ScalarExpr, SqlType};

use super::{is_exactly_keyed, is_keyed};
use crate::route::{
    self,
    condition::{self, Term, either_side, is_comparable, is_text},
    domain::Comparison,
};

/// Branches of an OR at most that are looked up one by one.
const BRANCHES_MAX: usize = 8;

/// A test of a column, or of an expression that an index may contain.
#[derive(Clone, Debug)]
pub(super) struct Condition {
    pub target: ScalarExpr,
    pub test: Test,
    /// The term that holds exactly for the rows that a lookup by this condition finds.
    pub exact_term: Option<usize>,
}

pub(super) type Test = condition::Test<ScalarExpr>;

/// Finds conditions on one relation.
pub(super) struct Finder<'a> {
    /// True for an expression over the relation's columns alone.
    pub is_target: &'a dyn Fn(&ScalarExpr) -> bool,
    /// True for an expression that can be evaluated before the relation is read.
    pub is_value: &'a dyn Fn(&ScalarExpr) -> bool,
}

impl Finder<'_> {
    /// Returns the conditions that every matching row fulfills.
    pub fn common(&self, terms: &[(usize, &ScalarExpr)]) -> Vec<Condition> {
        let numbered = |(number, term): &(usize, &ScalarExpr)| {
            let condition = self.condition(term)?;
            let is_exact = is_exactly_keyed(condition.target.ty().ty);
            Some(Condition { exact_term: is_exact.then_some(*number), ..condition })
        };
        terms.iter().filter_map(numbered).collect()
    }

    /// Returns the conditions of each branch of an OR that is no single condition.
    pub fn branches(&self, term: &ScalarExpr) -> Option<Vec<Vec<Condition>>> {
        let is_union = matches!(term, ScalarExpr::Or(_)) && self.condition(term).is_none();
        is_union.then(|| self.alternatives(term)).filter(|branches| branches.len() > 1)
    }

    /// Returns a disjunctive normal form that holds at least where `term` holds.
    fn alternatives(&self, term: &ScalarExpr) -> Vec<Vec<Condition>> {
        let anything = || vec![Vec::new()];
        match (self.condition(term), term) {
            (Some(condition), _) => vec![vec![condition]],
            (None, ScalarExpr::Or(parts)) if parts.len() <= BRANCHES_MAX => {
                let all: Vec<_> = parts.iter().flat_map(|part| self.alternatives(part)).collect();
                if all.len() > BRANCHES_MAX { anything() } else { all }
            }
            (None, ScalarExpr::And(parts)) => parts.iter().fold(anything(), |known, part| {
                let more = self.alternatives(part);
                if known.len() * more.len() > BRANCHES_MAX {
                    return known;
                }
                let pairs = known.iter().flat_map(|left| more.iter().map(move |it| (left, it)));
                pairs.map(|(left, right)| [&left[..], &right[..]].concat()).collect()
            }),
            (None, _) => anything(),
        }
    }

    /// Returns the condition that a term is, if it is one.
    pub fn condition(&self, term: &ScalarExpr) -> Option<Condition> {
        match route::term(term)? {
            Term::Is(column @ ScalarExpr::Column { .. }, value) => {
                let value = ScalarExpr::literal(Datum::Bool(value), SqlType::Bool);
                self.on(column, Test::Equal(vec![value]))
            }
            Term::Or(parts) => self.list(&parts),
            Term::Test(target, test) => either_side(target, test, |it, test| self.tested(it, test)),
            Term::And(_) | Term::Constant | Term::Is(..) | Term::Between(..) => None,
        }
    }

    fn on(&self, target: &ScalarExpr, test: Test) -> Option<Condition> {
        let target = unconverted(target);
        let is_fit = is_keyed(target.ty().ty) && (self.is_target)(target);
        is_fit.then(|| Condition { target: target.clone(), test, exact_term: None })
    }

    /// Recognizes `a = x OR a = y`, which is also the form of `a IN (x, y)`.
    fn list(&self, parts: &[&ScalarExpr]) -> Option<Condition> {
        let (first, rest) = parts.split_first()?;
        let mut list = self.condition(first)?;
        let Test::Equal(values) = &mut list.test else { return None };
        for part in rest {
            match self.condition(part)? {
                Condition { target, test: Test::Equal(more), .. }
                    if target.is_same(&list.target) =>
                {
                    values.extend(more);
                }
                _ => return None,
            }
        }
        Some(list)
    }

    fn tested(&self, target: &ScalarExpr, test: condition::Test<&ScalarExpr>) -> Option<Condition> {
        let is_array = matches!(test, condition::Test::Element(_));
        for value in test.operands() {
            let ty = if is_array { value.ty().ty.element()? } else { value.ty().ty };
            (is_comparable(target.ty().ty, ty) && (self.is_value)(value)).then_some(())?;
        }
        match test.cloned() {
            Test::Compare(Comparison::NotEqual, _) => None,
            Test::Like(pattern) if begins_with_wildcard(&pattern) => None,
            Test::Compare(Comparison::Equal, value) => self.on(target, Test::Equal(vec![value])),
            test => self.on(target, test),
        }
    }
}

fn begins_with_wildcard(pattern: &ScalarExpr) -> bool {
    matches!(pattern, ScalarExpr::Literal { value: Datum::Text(text), .. } if text.starts_with(['%', '_']))
}

/// Removes the casts that change neither a value nor its order.
pub(super) fn unconverted(expr: &ScalarExpr) -> &ScalarExpr {
    use SqlType::{Int2, Int4, Int8};
    let ScalarExpr::Cast { arg, to, .. } = expr else { return expr };
    let widens = matches!((arg.ty().ty, to.ty), (Int2, Int4 | Int8) | (Int4, Int8));
    let is_same_text = is_text(arg.ty().ty) && is_text(to.ty) && to.typmod < 0;
    if widens || is_same_text { unconverted(arg) } else { expr }
}
