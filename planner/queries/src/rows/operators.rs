//! Shapes for set operations, DISTINCT ON, windows and recursion.
//!
//! Each becomes a subquery with an `Operator` over its rows, inside a query that has the remaining
//! clauses. The planning of joins therefore needs to know none of them.

use std::sync::Arc;

use cortex_row_executor::{
    operators::{Column, Operator},
    plan::General,
    windows::{Edge, Window, WindowFunction},
};
use cortex_shard_api::{Datum, SqlType, TypeMod, key::KeyOrder};
use sqlparser::ast::SetOperator;

use super::{
    Function, aggregates, is_keyed,
    resolve::column_of,
    shape::{Shape, ShapeRelation, ShapeSource},
};
use crate::bind::{
    Binder,
    typed::{
        AggregateCall, Exclusion, FrameBound, FrameUnits, Kind, SortKey, TypedExpr, WindowCall,
    },
};

/// Moves expressions into the select list of a subquery.
struct Lifted {
    instance: usize,
    items: Vec<TypedExpr>,
    windows: Vec<Window>,
}

/// The results of windows have positions from this one on, until the number of items is known.
const FIRST_WINDOW: usize = usize::MAX / 2;

impl Lifted {
    fn add(&mut self, expr: TypedExpr) -> Option<Column> {
        let ty = expr.ty.ty;
        self.items.push(expr);
        (!matches!(ty, SqlType::Unknown | SqlType::Record)).then_some((self.items.len() - 1, ty))
    }

    fn add_key(&mut self, expr: &TypedExpr) -> Option<Column> {
        let known = self.items.iter().position(|it| it.same(expr)).map(|at| (at, expr.ty.ty));
        known.or_else(|| self.add(expr.clone())).filter(|it| is_keyed(it.1))
    }

    /// Makes windows with one ordering adjacent, so that they see peers in the same order. Returns
    /// the new place of each.
    fn group_windows(&mut self) -> Vec<usize> {
        let old = std::mem::take(&mut self.windows);
        let mut sorted = Vec::from_iter(old.iter().enumerate());
        sorted.sort_by_cached_key(|(_, own)| {
            old.iter().position(|it| it.partition == own.partition && it.order == own.order)
        });
        let mut places = vec![0; old.len()];
        for (from, window) in sorted {
            places[from] = self.windows.len();
            self.windows.push(window.clone());
        }
        places
    }

    /// Makes an expression read the subquery's columns.
    fn lift(&mut self, expr: &mut TypedExpr) -> Option<()> {
        let position = match &expr.kind {
            // Its type may still be open.
            Kind::Literal(_) | Kind::Parameter(_) => return Some(()),
            Kind::Window(call) => {
                let window = self.window(call)?;
                self.windows.push(window);
                FIRST_WINDOW + self.windows.len() - 1
            }
            _ if !expr.has_window() => self.add(expr.clone())?.0,
            Kind::Subquery(_) | Kind::Once { .. } => return None,
            _ => return expr.children_mut().into_iter().try_for_each(|it| self.lift(it)),
        };
        expr.kind = column_of(self.instance, position);
        Some(())
    }

    /// Gives the results of windows their positions after the items.
    fn settle(&self, expr: &mut TypedExpr, places: &[usize]) {
        match &expr.kind {
            Kind::Column { column, .. } if column.position >= FIRST_WINDOW => {
                let position = self.items.len() + places[column.position - FIRST_WINDOW];
                expr.kind = column_of(self.instance, position);
            }
            _ => expr.children_mut().into_iter().for_each(|it| self.settle(it, places)),
        }
    }

    fn window(&mut self, window: &WindowCall) -> Option<Window> {
        let WindowCall { call, args, filter, partition_by, order_by, frame } = window;
        let mut args = args.clone();
        let function = match call.signature.split_once('(')?.0 {
            "row_number" => WindowFunction::RowNumber,
            "rank" => WindowFunction::Rank,
            "dense_rank" => WindowFunction::DenseRank,
            "percent_rank" => WindowFunction::PercentRank,
            "cume_dist" => WindowFunction::CumeDist,
            "ntile" if matches!(args.first()?.kind, Kind::Literal(_) | Kind::Parameter(_)) => {
                WindowFunction::Ntile
            }
            "nth_value" => WindowFunction::NthValue,
            "lag" => WindowFunction::Lag,
            "lead" => WindowFunction::Lead,
            "first_value" => WindowFunction::FirstValue,
            "last_value" => WindowFunction::LastValue,
            _ => {
                let (direct, order_by) = (Vec::new(), Vec::new());
                let call = AggregateCall {
                    call: call.clone(),
                    args: args.clone(),
                    direct,
                    distinct: false,
                    filter: None,
                    order_by,
                };
                WindowFunction::Aggregate(aggregates::function(&call).or_else(|| {
                    let (spec, converted) = aggregates::general(&call)?;
                    args = converted;
                    Some(Function::General(Box::new(General {
                        spec,
                        second: None,
                        order: Vec::new(),
                    })))
                })?)
            }
        };
        if let (WindowFunction::Aggregate(Function::Sum { .. }), [arg]) = (&function, &mut args[..])
        {
            *arg = arg.clone().converted(call.returns);
        }
        let filter = match filter {
            // The arguments are computed for all rows, so they must not fail in a skipped one.
            Some(_) if !window.args.iter().all(|it| matches!(it.kind, Kind::Column { .. })) => {
                return None;
            }
            Some(filter) => Some(self.add(TypedExpr::clone(filter))?.0),
            None => None,
        };
        let order = order_by.iter().map(|key| {
            let order = KeyOrder { descending: !key.ascending, nulls_first: key.nulls_first };
            Some((self.add_key(&key.expr)?, order))
        });
        Some(Window {
            function,
            filter,
            order: order.collect::<Option<_>>()?,
            partition: partition_by.iter().map(|it| self.add_key(it)).collect::<Option<_>>()?,
            args: args.into_iter().map(|it| self.add(it)).collect::<Option<_>>()?,
            frame: [self.edge(window, &frame.start)?, self.edge(window, &frame.end)?],
            excludes_row: matches!(frame.exclusion, Some(Exclusion::CurrentRow | Exclusion::Group)),
            excludes_ties: matches!(frame.exclusion, Some(Exclusion::Ties | Exclusion::Group)),
        })
    }

    fn edge(&mut self, window: &WindowCall, bound: &FrameBound) -> Option<Edge> {
        let (offset, sign) = match (bound, window.frame.units) {
            (FrameBound::UnboundedPreceding | FrameBound::UnboundedFollowing, _) => {
                return Some(Edge::Partition);
            }
            (FrameBound::CurrentRow, FrameUnits::Rows) => return Some(Edge::Rows(0)),
            (FrameBound::CurrentRow, _) => return Some(Edge::Groups(0)),
            (FrameBound::Preceding(offset), _) => (offset, -1),
            (FrameBound::Following(offset), _) => (offset, 1),
        };
        match (window.frame.units, offset, &window.order_by[..]) {
            (FrameUnits::Rows, Datum::Int8(n @ 0..), _) => Some(Edge::Rows(sign * n)),
            (FrameUnits::Groups, Datum::Int8(n @ 0..), _) => Some(Edge::Groups(sign * n)),
            (FrameUnits::Range, _, [key]) => {
                let operator = if key.ascending == (sign > 0) { "+" } else { "-" };
                self.range_edge(&key.expr, operator, offset)
            }
            _ => None,
        }
    }

    /// If the bound overflows in a row, DataFusion runs the statement.
    fn range_edge(&mut self, key: &TypedExpr, operator: &str, offset: &Datum) -> Option<Edge> {
        let (ty, step) = match (offset, key.ty.ty) {
            (Datum::Int8(_), _) => (SqlType::Int8, SqlType::Int8),
            (Datum::Float8(_), _) => (SqlType::Float8, SqlType::Float8),
            (Datum::Numeric(_), _) => (SqlType::Numeric, SqlType::Numeric),
            (_, SqlType::Date | SqlType::Timestamp) => (SqlType::Timestamp, SqlType::Interval),
            (_, ty @ (SqlType::Timestamptz | SqlType::Interval)) => (ty, SqlType::Interval),
            // The operators of times wrap around at midnight, and a frame does not.
            _ => return None,
        };
        let (key, offset) = (key.clone().converted(ty), TypedExpr::literal(offset.clone(), step));
        let bound = self.add(key.clone().moved_by(operator, offset).ok()?)?;
        Some(Edge::Range { key: self.add(key)?, bound })
    }
}

impl Shape {
    /// Returns a query without items over the rows of this one.
    pub(super) fn inside(self, instance: usize) -> Option<Shape> {
        let source = ShapeSource::Query(Arc::new(self.checked()?));
        Some(Shape { from: vec![ShapeRelation::new(instance, source)], ..Shape::default() })
    }

    /// Repeats ORDER BY and LIMIT below window functions that only rank the rows in that order.
    pub(crate) fn limited_below_ranks(&self) -> Option<Shape> {
        let [relation @ ShapeRelation { source: ShapeSource::Query(ranked), .. }] = &self.from[..]
        else {
            return None;
        };
        let (Some((Operator::Windows(windows), _)), None, false) =
            (&ranked.then, &self.offset, self.is_distinct)
        else {
            return None;
        };
        let limit = self.limit.clone()?;
        let order_of = |window: &Window| {
            Vec::from_iter(window.order.iter().map(|((at, _), order)| SortKey {
                expr: ranked.items[*at].clone(),
                ascending: !order.descending,
                nulls_first: order.nulls_first,
            }))
        };
        let mut keys = Vec::new();
        for key in &self.order_by {
            let Kind::Column { column, .. } = &key.expr.kind else { return None };
            match column.position.checked_sub(ranked.items.len()) {
                None => keys
                    .push(SortKey { expr: ranked.items[column.position].clone(), ..key.clone() }),
                Some(at) if key.ascending => keys.extend(order_of(windows.get(at)?)),
                Some(_) => return None,
            }
        }
        let is_same = |(one, other): (&SortKey, &SortKey)| {
            one.expr.same(&other.expr)
                && (one.ascending, one.nulls_first) == (other.ascending, other.nulls_first)
        };
        let follows_keys = |window: &Window| {
            use WindowFunction::{DenseRank, Rank, RowNumber};
            matches!(window.function, RowNumber | Rank | DenseRank)
                && window.partition.is_empty()
                && window.order.len() <= keys.len()
                && order_of(window).iter().zip(&keys).all(is_same)
        };
        windows.iter().all(follows_keys).then_some(())?;
        let limited = Shape { order_by: keys, limit: Some(limit), ..Shape::clone(ranked) };
        let source = ShapeSource::Query(Arc::new(limited));
        Some(Shape { from: vec![ShapeRelation { source, ..relation.clone() }], ..self.clone() })
    }

    /// Returns all columns, unless one has no key.
    fn whole_key(&self) -> Option<Vec<Column>> {
        let columns = Vec::from_iter(self.items.iter().map(|it| it.ty.ty).enumerate());
        columns.iter().all(|it| is_keyed(it.1)).then_some(columns)
    }
}

impl Binder<'_> {
    fn lifted(&mut self) -> Lifted {
        Lifted { instance: self.next_instance(), items: Vec::new(), windows: Vec::new() }
    }

    /// Returns `SELECT * FROM (shape)`, to which other clauses can be added.
    pub(crate) fn shape_around(&mut self, shape: Shape) -> Option<Shape> {
        let instance = self.next_instance();
        let items = shape.items.iter().enumerate().map(|(position, item)| TypedExpr {
            kind: column_of(instance, position),
            ..item.clone()
        });
        Some(Shape { items: items.collect(), ..shape.inside(instance)? })
    }

    /// Moves the sets, window functions and DISTINCT ON of a SELECT into subqueries.
    pub(crate) fn shape_with_operators(
        &mut self,
        mut shape: Shape,
        mut distinct_on: Vec<TypedExpr>,
    ) -> Option<Shape> {
        if distinct_on.is_empty()
            && let Some(moved) = self.sets_in_from(&shape)
        {
            shape = moved;
        }
        let keys = shape.order_by.iter().map(|it| &it.expr);
        if shape.items.iter().chain(keys).chain(&distinct_on).any(TypedExpr::has_window) {
            let mut lifted = self.lifted();
            let (mut items, mut order_by) =
                (std::mem::take(&mut shape.items), std::mem::take(&mut shape.order_by));
            let keys = order_by.iter_mut().map(|it| &mut it.expr);
            let mut exprs = Vec::from_iter(items.iter_mut().chain(keys).chain(&mut distinct_on));
            exprs.iter_mut().try_for_each(|it| lifted.lift(it))?;
            let places = lifted.group_windows();
            exprs.into_iter().for_each(|it| lifted.settle(it, &places));
            let is_distinct = std::mem::take(&mut shape.is_distinct);
            shape.then = Some((Operator::Windows(lifted.windows), None));
            shape.items = lifted.items;
            shape = Shape { items, order_by, is_distinct, ..shape.inside(lifted.instance)? };
        }
        if !distinct_on.is_empty() {
            let (mut lifted, mut items) = (self.lifted(), std::mem::take(&mut shape.items));
            items.iter_mut().try_for_each(|it| lifted.lift(it))?;
            let key = distinct_on.iter().map(|it| lifted.add_key(it)).collect::<Option<_>>()?;
            shape.then = Some((Operator::FirstOfEach(key), None));
            shape.items = lifted.items;
            shape = Shape { items, ..shape.inside(lifted.instance)? };
        }
        shape.checked()
    }

    /// Converts the items of a set operation's side to the common types.
    pub(crate) fn shape_of_side(
        &mut self,
        shape: Option<Shape>,
        types: impl Iterator<Item = TypeMod>,
    ) -> Option<Shape> {
        let mut shape = shape?;
        for (item, ty) in shape.items.iter_mut().zip(types) {
            if item.ty.ty != ty.ty {
                let other = TypedExpr::new(column_of(0, 0), ty);
                *item = self.unify(vec![item.clone(), other], "UNION").ok()?.0.swap_remove(0);
            }
            (item.ty.ty == ty.ty && ty.ty != SqlType::Record).then_some(())?;
        }
        shape.checked()
    }

    pub(crate) fn shape_of_set_operation(
        &mut self,
        (left, right): (Shape, Shape),
        operator: SetOperator,
        all: bool,
    ) -> Option<Shape> {
        let keeps_matches = operator == SetOperator::Intersect;
        let operator = match operator {
            SetOperator::Union => Operator::Append,
            _ => Operator::Match { key: left.whole_key()?, keeps_matches, pairs: all },
        };
        let shape = Shape { then: Some((operator, Some(Arc::new(right)))), ..left };
        Some(Shape { is_distinct: !all, ..self.shape_around(shape)? })
    }

    /// Returns the rows that a recursive term reads. `id` names the recursion.
    pub(crate) fn shape_of_last_rows(id: usize, types: impl Iterator<Item = TypeMod>) -> Shape {
        let items = types.map(|ty| TypedExpr::new(Kind::Literal(Datum::Null), ty)).collect();
        Shape { items, then: Some((Operator::LastRows(id), None)), ..Shape::default() }
    }

    pub(crate) fn shape_of_recursion(
        &mut self,
        (start, step): (Shape, Shape),
        id: usize,
        all: bool,
    ) -> Option<Shape> {
        let key = if all { None } else { Some(start.whole_key()?) };
        let then = Some((Operator::Recursion { register: id, key }, Some(Arc::new(step))));
        self.shape_around(Shape { then, ..start })
    }
}
