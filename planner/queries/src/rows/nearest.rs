//! Recognizes `ORDER BY distance LIMIT k` over any joins and conditions, for `plan::Search`.

use std::ops::Range;

use cortex_functions::{
    registry::resolve_operator,
    scalar::{calls_routine, children, children_mut, replace_columns},
};
use cortex_shard_api::{ScalarExpr, descriptor::IndexState, key::KeyOrder};

use super::{
    is_keyed,
    resolve::{Rows, Select, Subqueries},
};

/// The index that provides the first sort key of a query.
#[derive(Clone, Debug)]
pub(super) struct Nearest {
    pub relation: usize,
    pub index: usize,
    pub vector: ScalarExpr,
    /// The number of the filter's term that limits the distance, and that limit.
    pub radius: Option<(usize, ScalarExpr)>,
    /// The primary key, which orders rows at the same distance.
    pub ties: Vec<ScalarExpr>,
}

pub(super) fn find(select: &Select, subqueries: &Subqueries) -> Option<Nearest> {
    let (distance @ ScalarExpr::Call { function, args, .. }, order) = select.order_by.first()?
    else {
        return None;
    };
    let is_plain = *order == KeyOrder { descending: false, nulls_first: false }
        && select.limit.is_some()
        && select.groups.is_none()
        && !select.is_distinct;
    is_plain.then_some(())?;
    let [left, right] = &args[..] else { return None };
    let terms = || select.filter.iter().chain(&select.guards.late);
    let mut radii = terms().enumerate().filter(|it| contains(it.1, distance));
    let radius = match (radii.next(), radii.next()) {
        (None, _) => None,
        (Some((number, term)), None) => {
            Some((number, limit_of(term, distance).filter(|it| subqueries.inputs(it).is_empty())?))
        }
        _ => return None,
    };
    [(left, right), (right, left)].into_iter().find_map(|(indexed, vector)| {
        let register = *subqueries.inputs(indexed).first()?;
        let (position, relation) =
            select.relations.iter().enumerate().find(|it| it.1.registers.contains(&register))?;
        let (Rows::Table(table), None) = (&relation.rows, &relation.outer_on) else { return None };
        let column = |at: usize| ScalarExpr::Column {
            position: relation.registers.start + at,
            ty: table.columns[at].ty,
        };
        let is_term =
            |term: &ScalarExpr| terms().any(|it| it.is_same(&replace_columns(term, &column)));
        let usable = table.indexes.iter().enumerate().filter_map(|(at, index)| {
            let spec = index.vector().filter(|_| index.state == IndexState::Public)?;
            let ty = spec.vector.ty().ty;
            let fits = resolve_operator(spec.metric.operator(), Some(ty), ty).ok()?.signature
                == *function
                && replace_columns(&spec.vector, &column).is_same(indexed)
                && spec.predicate.as_ref().is_none_or(|it| match it {
                    ScalarExpr::And(terms) => terms.iter().all(is_term),
                    term => is_term(term),
                });
            // A partial index has fewer rows.
            fits.then_some((spec.predicate.is_none(), at))
        });
        let (index, ties) =
            (usable.min()?.1, Vec::from_iter(table.primary_key.iter().copied().map(column)));
        let is_ordered = !ties.is_empty()
            && ties.iter().all(|it| is_keyed(it.ty().ty))
            && relation.family.as_ref().is_none_or(|it| {
                !it.unique_key().is_empty() && it.has_index_in_all_partitions(index)
            });
        let is_known = subqueries.inputs(vector).range(relation.registers.clone()).next().is_none();
        // A function could see a row of another table before a policy has rejected it.
        let is_known = is_known && (!calls_routine(vector) || subqueries.inputs(vector).is_empty());
        (is_ordered && is_known && !select.materialized.contains(&position)).then(|| Nearest {
            relation: position,
            index,
            vector: vector.clone(),
            radius: radius.clone(),
            ties,
        })
    })
}

fn contains(expr: &ScalarExpr, part: &ScalarExpr) -> bool {
    expr.is_same(part) || children(expr).into_iter().any(|it| contains(it, part))
}

/// Recognizes `distance < limit`, and a threshold of similarity such as `1 - distance > least`.
fn limit_of(term: &ScalarExpr, distance: &ScalarExpr) -> Option<ScalarExpr> {
    let ScalarExpr::Call { function, args, .. } = term else { return None };
    let (less, greater) = match (function.split_once('(')?.0, &args[..]) {
        ("float8lt" | "float8le", [less, greater]) | ("float8gt" | "float8ge", [greater, less]) => {
            (less, greater)
        }
        _ => return None,
    };
    match greater {
        _ if less.is_same(distance) => Some(greater.clone()),
        ScalarExpr::Call { function, args, ty }
            if function.starts_with("float8mi(") && args[1].is_same(distance) =>
        {
            Some(ScalarExpr::Call {
                function: function.clone(),
                args: vec![args[0].clone(), less.clone()],
                ty: *ty,
            })
        }
        _ => None,
    }
}

/// Rewrites a term for the table's row. Its other values are appended to `parameters`. Returns
/// `None` if a subquery reads the row, or the row decides whether a user's function is called.
pub(super) fn over_row(
    term: &mut ScalarExpr,
    (registers, subqueries): (&Range<usize>, &Subqueries),
    parameters: &mut Vec<ScalarExpr>,
) -> Option<()> {
    let reads_row = subqueries.inputs(term).range(registers.clone()).next().is_some();
    let has_call = calls_routine(term) || subqueries.have_call(term);
    match term {
        ScalarExpr::Literal { .. } => {}
        _ if !reads_row => {
            let parameter = ScalarExpr::Parameter { index: parameters.len(), ty: term.ty().ty };
            parameters.push(std::mem::replace(term, parameter));
        }
        // A parameter is computed even if no row takes its branch.
        ScalarExpr::Case { .. } | ScalarExpr::Coalesce { .. } if has_call => return None,
        ScalarExpr::Column { position, .. } => {
            *position = registers.contains(position).then(|| *position - registers.start)?
        }
        _ => {
            return children_mut(term)
                .into_iter()
                .try_for_each(|it| over_row(it, (registers, subqueries), parameters));
        }
    }
    Some(())
}
