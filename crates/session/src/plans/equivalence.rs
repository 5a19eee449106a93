//! Proves that a plan with parameters is equivalent to the statement with literals.
//!
//! The plan cache (`query_cache`) binds a statement twice: as written, and with parameters in place
//! of its literals. The two plans must be equal, except that a parameter stands where the binder
//! put the value of the literal. A literal that is more than a value (a column position, a type
//! modifier) makes the plans differ, so they are not cached.

use std::borrow::Cow;

use cortex_functions::{
    lower,
    registry::compared_with_any,
    scalar,
    session::EvalContext,
    walk::{Walk, WalkPlan},
};
use cortex_planner::{
    bind::{
        OutputColumn,
        fast::{FastRow, FastSelect},
        fast_search::{FastSearch, FurtherKey},
        write::{
            BoundConflict, BoundDeleteByKey, BoundInsert, BoundUpdateByKey, BoundWrite,
            InsertSource,
        },
    },
    explain::{Detail, Observed, explain_rows},
};
use cortex_session_api::{parse::Constant, statement::Prepared};
use cortex_shard_api::{
    Datum, ScalarExpr, SqlType, TypeMod,
    value::{ArrayValue, text},
};
use datafusion::{
    common::tree_node::{Transformed, TreeNodeRecursion},
    logical_expr::{Expr, LogicalPlan},
};

use super::plan::{Plan, PreparedPlan, QueryPlan};

/// The conversion of literals into the parameter values of one cached plan.
#[derive(Debug)]
pub(crate) struct Conversion {
    /// One for each parameter.
    inputs: Vec<Input>,
    /// Casts that the binder computes for a literal. Their errors occur even if no row matches.
    casts: Vec<ScalarExpr>,
}

/// The type as which the binder reads the text of a literal.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Input {
    ty: TypeMod,
    /// An explicit cast truncates a long string; an assignment rejects it.
    is_explicit: bool,
}

impl Input {
    fn plain(ty: SqlType) -> Input {
        Input { ty: TypeMod::plain(ty), is_explicit: false }
    }

    fn read(self, written: String, eval: &EvalContext) -> Option<Datum> {
        let value = match self.ty.ty {
            SqlType::Text | SqlType::Varchar | SqlType::Unknown => Datum::Text(written.into()),
            ty if ty.is_named_by_session() => return None,
            _ => text::parse_for(self.ty, &written, &eval.settings).ok()?,
        };
        match self.ty.typmod {
            -1 => Some(value),
            _ => text::apply_typmod(value, self.ty, self.is_explicit).ok(),
        }
    }
}

impl Conversion {
    /// Returns the conversion if `generic` is equivalent to `exact`, the plan of `sql`.
    /// `constants` are the literals of `sql` that are parameters in `generic`.
    pub fn prove(
        generic: &Prepared,
        exact: &Prepared,
        constants: &[&Constant],
        sql: &str,
        eval: &EvalContext,
    ) -> Option<Conversion> {
        require(generic.parameters.len() == constants.len())?;
        require(described(generic) == described(exact))?;
        let plans = (&*PreparedPlan::of(generic).ok()?.plan, &*PreparedPlan::of(exact).ok()?.plan);
        if let (Plan::Query(left), Plan::Query(right)) = plans
            && !plans.0.is_fast()
        {
            let inputs = generic.parameters.iter().copied().map(Input::plain).collect();
            let conversion = Conversion { inputs, casts: Vec::new() };
            let values = conversion.values(constants.iter().copied(), sql, eval)?;
            let values = values.iter().zip(&generic.parameters);
            let values = values.map(|(value, ty)| lower::literal(value, *ty).ok());
            let values: Vec<Expr> = values.collect::<Option<_>>()?;
            require(outline(&left.bound.plan, &values)? == outline(&right.bound.plan, &[])?)?;
            return Some(conversion);
        }
        let mut matcher = Matcher::default();
        matcher.plans(plans.0, plans.1)?;
        let conversion = matcher.conversion(constants)?;
        let values = conversion.values(constants.iter().copied(), sql, eval)?;
        for site in &matcher.sites {
            let value = scalar::evaluate(site.generic, &[], &values, eval).ok()?;
            require(ScalarExpr::Literal { value, ty: site.generic.ty() }.is_same(&site.literal))?;
        }
        Some(conversion)
    }

    /// Returns the parameter values, or `None` if a literal is invalid. The caller then binds the
    /// statement as written, which reports the error with its position.
    pub fn values<'c>(
        &self,
        constants: impl Iterator<Item = &'c Constant>,
        sql: &str,
        eval: &EvalContext,
    ) -> Option<Vec<Datum>> {
        let values = constants.zip(&self.inputs);
        let values = values.map(|(constant, input)| input.read(constant.value(sql)?, eval));
        let values: Vec<Datum> = values.collect::<Option<_>>()?;
        let is_valid = |cast: &ScalarExpr| scalar::evaluate(cast, &[], &values, eval).is_ok();
        self.casts.iter().all(is_valid).then_some(values)
    }
}

fn require(condition: bool) -> Option<()> {
    condition.then_some(())
}

/// Returns the name and type of each result column.
fn described(prepared: &Prepared) -> Vec<(&str, TypeMod)> {
    let columns: &[OutputColumn] = prepared.columns.as_deref().unwrap_or_default();
    columns.iter().map(|column| (column.name.as_str(), column.ty)).collect()
}

/// Returns the text of every node and expression of an analytic plan, with `values` in place of
/// its parameters.
fn outline(plan: &LogicalPlan, values: &[Expr]) -> Option<Vec<String>> {
    let replacement = |expr: &Expr| match expr {
        Expr::Placeholder(parameter) => {
            let number: usize = parameter.id.strip_prefix('$')?.parse().ok()?;
            values.get(number.checked_sub(1)?).cloned()
        }
        // A native cast widens a number and cannot fail. The binder computes it for a literal.
        Expr::Cast(cast) => match &*cast.expr {
            Expr::Literal(value, _) => {
                Some(Expr::Literal(value.cast_to(cast.field.data_type()).ok()?, None))
            }
            _ => None,
        },
        _ => None,
    };
    let replace = |expr: Expr| {
        Ok(match replacement(&expr) {
            Some(replaced) => Transformed::yes(replaced),
            None => Transformed::no(expr),
        })
    };
    let replaced = plan
        .clone()
        .rewrite_up_with_subqueries(|node| node.rewrite_expressions(|it| it.transform_up(replace)));
    let mut lines = Vec::new();
    let visited = replaced.ok()?.data.walk_with_subqueries(|node| {
        lines.push(node.display().to_string());
        lines.extend(node.expressions().iter().map(Expr::to_string));
        Ok(TreeNodeRecursion::Continue)
    });
    visited.ok().map(|_| lines)
}

/// A parameter, with the casts around it, whose counterpart in the exact plan is a literal.
struct Site<'p> {
    parameter: usize,
    generic: &'p ScalarExpr,
    literal: Cow<'p, ScalarExpr>,
}

/// Compares two fast plans. The generic plan is always the left one.
///
/// The left plan is destructured without `..`, so that a new field cannot escape the comparison.
#[derive(Default)]
struct Matcher<'p> {
    sites: Vec<Site<'p>>,
    /// Inside a search's filter, a parameter refers to one of these expressions instead.
    slots: Option<(&'p [ScalarExpr], &'p [ScalarExpr])>,
}

impl<'p> Matcher<'p> {
    /// Derives how each literal is read from the sites of its parameter, which must all agree.
    fn conversion(&self, constants: &[&Constant]) -> Option<Conversion> {
        let (mut inputs, mut casts) = (vec![None; constants.len()], Vec::new());
        for site in &self.sites {
            let input = match (constants.get(site.parameter)?.ty, site.generic) {
                (_, ScalarExpr::Parameter { ty, .. }) => Input::plain(*ty),
                (Some(number_type), cast) => {
                    casts.push(cast.clone());
                    Input::plain(number_type)
                }
                // A string is read directly as the type with its modifier.
                (None, ScalarExpr::Cast { arg, to, explicit }) => {
                    require(matches!(**arg, ScalarExpr::Parameter { ty, .. } if ty == to.ty))?;
                    Input { ty: *to, is_explicit: *explicit }
                }
                (None, _) => return None,
            };
            require(*inputs[site.parameter].get_or_insert(input) == input)?;
        }
        Some(Conversion { inputs: inputs.into_iter().collect::<Option<_>>()?, casts })
    }

    fn plans(&mut self, left: &'p Plan, right: &'p Plan) -> Option<()> {
        match (left.query(), right.query()) {
            (Some(left), Some(right)) => self.queries(left, right)?,
            (left, right) => require(left.is_none() && right.is_none())?,
        }
        match (left, right) {
            (Plan::FastRow(FastRow { projection, columns: _ }), Plan::FastRow(right)) => {
                self.all(projection, &right.projection)
            }
            (Plan::FastSelect(left), Plan::FastSelect(right)) => self.selects(left, right),
            (Plan::Query(_), Plan::Query(_)) => Some(()),
            (Plan::FastSearch(left), Plan::FastSearch(right)) => {
                self.searches(&left.fast, &right.fast)
            }
            (Plan::Write(left), Plan::Write(right)) => self.writes(&left.bound, &right.bound),
            _ => None,
        }
    }

    fn selects(&mut self, left: &'p FastSelect, right: &'p FastSelect) -> Option<()> {
        let FastSelect {
            table,
            key,
            predicate,
            projection,
            plain_columns: _,
            columns: _,
            asks_existence,
        } = left;
        require(table.descriptor.oid == right.table.descriptor.oid)?;
        require(*asks_existence == right.asks_existence)?;
        self.all(key, &right.key)?;
        self.all(predicate, &right.predicate)?;
        self.all(projection, &right.projection)
    }

    /// Compares the plans of the row executor. Their expressions cover every clause of the query.
    fn queries(&mut self, left: &'p QueryPlan, right: &'p QueryPlan) -> Option<()> {
        let (left, right) = (&left.rows.as_ref()?.plan, &right.rows.as_ref()?.plan);
        // A literal can make a partial index or an expression index usable, and a parameter cannot.
        let outline = |block| explain_rows(block, &Observed::default()).text(Detail::default());
        require(left.variants.iter().map(outline).eq(right.variants.iter().map(outline)))?;
        self.all(&left.expressions, &right.expressions)
    }

    fn searches(&mut self, left: &'p FastSearch, right: &'p FastSearch) -> Option<()> {
        let FastSearch {
            table,
            index,
            vector,
            filter,
            parameters,
            distance_max,
            radius,
            may_lack_vector,
            limit,
            offset,
            read,
            further_keys,
            projection,
            columns: _,
        } = left;
        require(table.descriptor.oid == right.table.descriptor.oid)?;
        require((index, read) == (&right.index, &right.read))?;
        require(*may_lack_vector == right.may_lack_vector)?;
        let order = |key: &FurtherKey| (key.ty, key.ascending, key.nulls_first);
        require(further_keys.iter().map(order).eq(right.further_keys.iter().map(order)))?;
        let keys = |keys: &'p [FurtherKey]| keys.iter().map(|key| &key.expr);
        self.all(keys(further_keys), keys(&right.further_keys))?;
        self.all([vector, limit], [&right.vector, &right.limit])?;
        self.all(offset, &right.offset)?;
        self.all(projection, &right.projection)?;
        self.slots = Some((parameters, &right.parameters));
        self.all(filter, &right.filter)?;
        self.all(distance_max, &right.distance_max)?;
        self.all(radius, &right.radius)
    }

    fn writes(&mut self, left: &'p BoundWrite, right: &'p BoundWrite) -> Option<()> {
        require(left.table().descriptor.oid == right.table().descriptor.oid)?;
        let returned =
            |write: &'p BoundWrite| write.returning().into_iter().flat_map(|it| &it.exprs);
        self.all(returned(left), returned(right))?;
        match (left, right) {
            (BoundWrite::Insert(left), BoundWrite::Insert(right)) => self.inserts(left, right),
            (BoundWrite::UpdateByKey(left), BoundWrite::UpdateByKey(right)) => {
                let BoundUpdateByKey { table: _, key, predicate, assignments, returning: _ } = left;
                self.all(key, &right.key)?;
                self.all(predicate, &right.predicate)?;
                self.assignments(assignments, &right.assignments)
            }
            (BoundWrite::DeleteByKey(left), BoundWrite::DeleteByKey(right)) => {
                let BoundDeleteByKey { table: _, key, predicate, returning: _ } = left;
                self.all(key, &right.key)?;
                self.all(predicate, &right.predicate)
            }
            // The query computes the new rows.
            (BoundWrite::Update(left), BoundWrite::Update(right)) => {
                require(left.assigned == right.assigned)
            }
            (BoundWrite::Delete(_), BoundWrite::Delete(_)) => Some(()),
            _ => None,
        }
    }

    fn inserts(&mut self, left: &'p BoundInsert, right: &'p BoundInsert) -> Option<()> {
        // Policies have no constants of the statement.
        let BoundInsert {
            table: _,
            source,
            on_conflict,
            conflict_values: _,
            conflict_checks: _,
            policy_check: _,
            returning: _,
        } = left;
        match (source, &right.source) {
            (InsertSource::Values(rows), InsertSource::Values(others)) => {
                self.all(rows.iter().flatten(), others.iter().flatten())?;
            }
            (InsertSource::Query { row, .. }, InsertSource::Query { row: other, .. }) => {
                self.all(row, other)?;
            }
            _ => return None,
        }
        match (on_conflict, &right.on_conflict) {
            (BoundConflict::Fail, BoundConflict::Fail) => Some(()),
            (BoundConflict::DoNothing { arbiter }, BoundConflict::DoNothing { arbiter: other }) => {
                require(arbiter == other)
            }
            (
                BoundConflict::DoUpdate { arbiter, assignments, predicate },
                BoundConflict::DoUpdate { arbiter: other, assignments: others, predicate: filter },
            ) => {
                require(arbiter == other)?;
                self.assignments(assignments, others)?;
                self.all(predicate, filter)
            }
            _ => None,
        }
    }

    fn assignments(
        &mut self,
        left: &'p [(usize, ScalarExpr)],
        right: &'p [(usize, ScalarExpr)],
    ) -> Option<()> {
        require(left.iter().map(|it| it.0).eq(right.iter().map(|it| it.0)))?;
        self.all(left.iter().map(|it| &it.1), right.iter().map(|it| &it.1))
    }

    fn all(
        &mut self,
        left: impl IntoIterator<Item = &'p ScalarExpr>,
        right: impl IntoIterator<Item = &'p ScalarExpr>,
    ) -> Option<()> {
        let mut right = right.into_iter();
        for left in left {
            self.exprs(left, right.next()?)?;
        }
        require(right.next().is_none())
    }

    fn exprs(&mut self, left: &'p ScalarExpr, right: &'p ScalarExpr) -> Option<()> {
        if let (Some(slots), ScalarExpr::Parameter { index, .. }) = (self.slots, left) {
            let right = match right {
                ScalarExpr::Parameter { index, .. } => slots.1.get(*index)?,
                literal => literal,
            };
            self.slots = None;
            let matched = self.exprs(slots.0.get(*index)?, right);
            self.slots = Some(slots);
            return matched;
        }
        require(left.ty() == right.ty())?;
        if let (Some(parameter), ScalarExpr::Literal { .. }) = (cast_parameter(left), right) {
            self.sites.push(Site { parameter, generic: left, literal: Cow::Borrowed(right) });
            return require(self.slots.is_none());
        }
        self.nodes(left, right)
    }

    /// Compares `value = ANY($1)` with the comparisons into which the binder expands a literal
    /// array.
    fn any(
        &mut self,
        function: &str,
        args: &'p [ScalarExpr],
        terms: &'p [ScalarExpr],
    ) -> Option<()> {
        let ([value, array], comparison) = (args, compared_with_any(function)?) else {
            return None;
        };
        let (parameter, ty) = (cast_parameter(array)?, array.ty());
        let mut elements = Vec::with_capacity(terms.len());
        for term in terms {
            let ScalarExpr::Call { function, args, .. } = term else { return None };
            let [left, ScalarExpr::Literal { value: element, .. }] = &args[..] else { return None };
            require(**function == *comparison)?;
            self.exprs(value, left)?;
            elements.push(element.clone());
        }
        let value = Datum::Array(Box::new(ArrayValue::flat(ty.ty.element()?, elements)));
        let literal = Cow::Owned(ScalarExpr::Literal { value, ty });
        self.sites.push(Site { parameter, generic: array, literal });
        require(self.slots.is_none())
    }

    fn nodes(&mut self, left: &'p ScalarExpr, right: &'p ScalarExpr) -> Option<()> {
        use ScalarExpr::{
            And, Array, Call, Case, Cast, Coalesce, Column, IsDistinct, IsNull, Literal, Not, Or,
        };
        match (left, right) {
            (Literal { .. } | Column { .. }, _) => require(left.is_same(right)),
            (Call { function, args, .. }, Call { function: other, args: others, .. }) => {
                require(function == other)?;
                self.all(args, others)
            }
            (Call { function, args, .. }, Or(terms)) => self.any(function, args, terms),
            (Cast { arg, explicit, .. }, Cast { arg: other, explicit: is_explicit, .. }) => {
                require(explicit == is_explicit)?;
                self.exprs(arg, other)
            }
            (And(left), And(right))
            | (Or(left), Or(right))
            | (Coalesce { args: left, .. }, Coalesce { args: right, .. })
            | (Array { elements: left, .. }, Array { elements: right, .. }) => {
                self.all(left, right)
            }
            (Not(left), Not(right)) | (IsNull(left), IsNull(right)) => self.exprs(left, right),
            (Case { branches, otherwise, .. }, Case { branches: others, otherwise: other, .. }) => {
                let flat = |branches: &'p [(ScalarExpr, ScalarExpr)]| {
                    branches.iter().flat_map(|(condition, value)| [condition, value])
                };
                self.all(flat(branches), flat(others))?;
                self.all(otherwise.as_deref(), other.as_deref())
            }
            (
                IsDistinct { left: a, right: b, negated, equality },
                IsDistinct { left: c, right: d, negated: is_negated, equality: other },
            ) => {
                require(negated == is_negated && equality == other)?;
                self.all([&**a, &**b], [&**c, &**d])
            }
            _ => None,
        }
    }
}

/// Returns the index of the parameter if the expression is a parameter under any number of casts.
fn cast_parameter(expr: &ScalarExpr) -> Option<usize> {
    match expr {
        ScalarExpr::Parameter { index, .. } => Some(*index),
        ScalarExpr::Cast { arg, .. } => cast_parameter(arg),
        _ => None,
    }
}
