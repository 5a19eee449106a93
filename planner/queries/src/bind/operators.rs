//! Operators, comparisons, LIKE, IN, BETWEEN.
//!
//! Everything ends in a call that the registry resolved; rows are compared column by column.

use std::sync::Arc;

use cortex_functions::{
    lower::comparison_operator,
    registry::{self, CastContext, ResolvedCall},
};
use cortex_shard_api::{Datum, SqlType, TypeMod};
use datafusion::logical_expr::Operator;
use sqlparser::ast::{BinaryOperator, Expr};

use super::{
    Binder,
    collation::{in_collation, key, quantified_order},
    names::{Clause, Scope, fold_ident},
    repeated::Repeated,
    typed::{Kind, TypedExpr},
};
use crate::{PlanError, PlanErrorKind};

impl Binder<'_> {
    pub(super) fn bind_binary(
        &mut self,
        left: &Expr,
        op: &BinaryOperator,
        right: &Expr,
        scope: &Scope,
        clause: Clause,
    ) -> Result<TypedExpr, PlanError> {
        // `x = ANY (...)` arrives as a comparison with a call of ANY in some positions.
        let name = operator_name(op);
        let left_bound = self.bind_operand(left, right, scope, clause)?;
        let right_bound = self.bind_operand(right, left, scope, clause)?;
        let given = [left_bound.ty.ty, right_bound.ty.ty];
        if let Some(function) = self.choose_operator(op, [&left_bound, &right_bound])? {
            self.note_operator(left, &function, [&left_bound, &right_bound]);
            return self.call_support(&function, [left_bound, right_bound], clause);
        }
        let domain = self.result_domain(&name, &[&left_bound, &right_bound]);
        let result = match name.as_str() {
            // Between points, it is the distance of earthdistance.
            super::bm25::OPERATOR if !given.contains(&SqlType::Point) => {
                self.bind_bm25(left_bound, right_bound, scope, clause)
            }
            _ => self.binary(&name, left_bound, right_bound, None),
        };
        // The operator's position is computed only on error.
        Ok(result.map_err(|error| error.at(self.operator_position(left)))?.with_domain(domain))
    }

    /// Binds an operand. A subquery compared with a row is a row: `(a, b) = (SELECT ...)`.
    fn bind_operand(
        &mut self,
        operand: &Expr,
        other: &Expr,
        scope: &Scope,
        clause: Clause,
    ) -> Result<TypedExpr, PlanError> {
        let is_row = match other {
            Expr::Tuple(_) => true,
            Expr::Function(call) => {
                let name = call.name.0.last().and_then(|part| part.as_ident());
                name.is_some_and(|name| fold_ident(name) == "row")
            }
            _ => false,
        };
        match operand {
            Expr::Subquery(query) if is_row => {
                let start = self.expression_start();
                let mut fields = self.bind_row_subquery(query, scope, clause)?;
                fields.iter_mut().for_each(|it| self.number_subquery(it, operand, scope, start));
                Ok(TypedExpr::new(Kind::Row(fields), SqlType::Record))
            }
            _ => self.bind_expr(operand, scope, clause),
        }
    }

    /// A binary operator over bound operands.
    pub(crate) fn binary(
        &mut self,
        op: &str,
        left: TypedExpr,
        right: TypedExpr,
        position: Option<usize>,
    ) -> Result<TypedExpr, PlanError> {
        let is_named = |it: &TypedExpr| {
            it.ty.ty == SqlType::Record
                && cortex_shard_api::value::row_type::RowTypeId::of(it.ty).is_some()
        };
        if op == "#=" && is_named(&left) {
            return self.call("populate_record", vec![left, right], position, Clause::Select);
        }
        if is_named(&left)
            && right.ty.ty == SqlType::Unknown
            && ["=", "<>", "<", "<=", ">", ">="].contains(&op)
        {
            let right =
                self.coerce(right, left.ty, cortex_functions::registry::CastContext::Implicit)?;
            return self.binary(op, left, right, position);
        }
        if let (Kind::Row(left), Kind::Row(right)) = (&left.kind, &right.kind)
            && !op.starts_with('*')
        {
            return self.compare_rows(op, left.clone(), right.clone(), position);
        }
        let start = left.position;
        let (call, left, right) = self.resolve_binary(op, left, right, position)?;
        let args = vec![left, right];
        if let Some(call) = self.with_search_setting(&call, &args)? {
            return Ok(call.at(start));
        }
        let ordered = self.compare_in_order(call, args, false);
        let (call, args) = ordered.map_err(|error| error.at(position))?;
        Ok(self.finish_call(call, args).at(start))
    }

    /// A comparison: an operator that yields a boolean.
    pub(crate) fn compare(
        &mut self,
        op: &str,
        left: TypedExpr,
        right: TypedExpr,
        position: Option<usize>,
    ) -> Result<TypedExpr, PlanError> {
        let bound = self.binary(op, left, right, position)?;
        self.condition(bound, op)
    }

    fn resolve_binary(
        &mut self,
        op: &str,
        left: TypedExpr,
        right: TypedExpr,
        position: Option<usize>,
    ) -> Result<(ResolvedCall, TypedExpr, TypedExpr), PlanError> {
        // A string is read as an LSN. The implicit cast to text would order `0/9` after `0/10`.
        // That cast also makes `||` ambiguous.
        let (lsn, text) = (TypeMod::plain(SqlType::PgLsn), TypeMod::plain(SqlType::Text));
        let (left, right) = match (left.ty.ty, right.ty.ty) {
            (SqlType::PgLsn, other) if op == "||" && other.element().is_none() => {
                (self.coerce(left, text, CastContext::Explicit)?, right)
            }
            (other, SqlType::PgLsn) if op == "||" && other.element().is_none() => {
                (left, self.coerce(right, text, CastContext::Explicit)?)
            }
            _ if !matches!(op, "=" | "<>" | "<" | "<=" | ">" | ">=") => (left, right),
            (SqlType::PgLsn, other) if other.is_string() => {
                (left, self.coerce(right, lsn, CastContext::Explicit)?)
            }
            (other, SqlType::PgLsn) if other.is_string() => {
                (self.coerce(left, lsn, CastContext::Explicit)?, right)
            }
            _ => (left, right),
        };
        let call = registry::resolve_operator(op, Some(left.ty.ty), right.ty.ty)
            .map_err(|error| PlanError::from(error).at(position))?;
        let [to_left, to_right] = call.arg_types.as_slice() else {
            return Err(PlanError::new(
                PlanErrorKind::Internal,
                format!("operator {op} resolved to {}", call.signature),
            ));
        };
        let (left, right) = match comparison_operator(&call.signature) {
            Some(_) if *to_left == SqlType::Record => self.align_records(left, right)?,
            _ => (left, right),
        };
        let left = self.coerce_arg(left, *to_left)?;
        let right = self.coerce_arg(right, *to_right)?;
        Ok((call, left, right))
    }

    /// `(a, b) op (c, d)`: equality of all, or the order of the first that differ.
    fn compare_rows(
        &mut self,
        op: &str,
        left: Vec<TypedExpr>,
        right: Vec<TypedExpr>,
        position: Option<usize>,
    ) -> Result<TypedExpr, PlanError> {
        if left.len() != right.len() {
            return Err(PlanError::new(
                PlanErrorKind::Syntax,
                "unequal number of entries in row expressions",
            )
            .at(position));
        }
        if left.is_empty() {
            return Err(PlanError::new(
                PlanErrorKind::Unsupported,
                "cannot compare rows of zero length",
            )
            .at(position));
        }
        let pairs: Vec<_> = left.into_iter().zip(right).collect();
        match op {
            "=" | "<>" => {
                let terms = pairs
                    .into_iter()
                    .map(|(left, right)| self.compare(op, left, right, position))
                    .collect::<Result<Vec<_>, _>>()?;
                Ok(if op == "=" { TypedExpr::and(terms) } else { TypedExpr::or(terms) })
            }
            "<" | "<=" | ">" | ">=" | "~<~" | "~<=~" | "~>~" | "~>=~" => {
                self.order_rows(op, pairs, position)
            }
            _ => {
                for (left, right) in pairs {
                    self.compare(op, left, right, position)?;
                }
                Err(PlanError::unsupported(
                    format!("could not determine interpretation of row comparison operator {op}"),
                    "Row comparison operators must be associated with btree operator families.",
                )
                .at(position))
            }
        }
    }

    /// `(a, b) < (c, d)` is `a < c OR (a = c AND b < d)`, from the last pair to the first.
    fn order_rows(
        &mut self,
        op: &str,
        pairs: Vec<(TypedExpr, TypedExpr)>,
        position: Option<usize>,
    ) -> Result<TypedExpr, PlanError> {
        let strict = &op.replace('=', "");
        let mut result: Option<TypedExpr> = None;
        for (left, right) in pairs.into_iter().rev() {
            result = Some(match result {
                None => self.compare(op, left, right, position)?,
                Some(rest) => {
                    let mut repeated = Repeated::default();
                    let (left, right) = (repeated.argument(left), repeated.argument(right));
                    let before = self.compare(strict, left.clone(), right.clone(), position)?;
                    let equal = self.compare("=", left, right, position)?;
                    let ordered = vec![before, TypedExpr::and(vec![equal, rest])];
                    repeated.around(TypedExpr::or(ordered))
                }
            });
        }
        result.ok_or_else(|| PlanError::new(PlanErrorKind::Internal, "row without columns"))
    }

    pub(super) fn bind_is_distinct(
        &mut self,
        left: &Expr,
        right: &Expr,
        negated: bool,
        scope: &Scope,
        clause: Clause,
    ) -> Result<TypedExpr, PlanError> {
        let position = self.operator_position(left);
        let left = self.bind_expr(left, scope, clause)?;
        let right = self.bind_expr(right, scope, clause)?;
        self.is_distinct(left, right, negated, position)
    }

    /// `left IS DISTINCT FROM right`; `negated`: IS NOT DISTINCT FROM.
    pub(crate) fn is_distinct(
        &mut self,
        left: TypedExpr,
        right: TypedExpr,
        negated: bool,
        position: Option<usize>,
    ) -> Result<TypedExpr, PlanError> {
        let (left, right) = match (left.kind, right.kind) {
            (Kind::Row(left), Kind::Row(right)) => {
                if left.len() != right.len() {
                    return Err(PlanError::new(
                        PlanErrorKind::Syntax,
                        "unequal number of entries in row expressions",
                    )
                    .at(position));
                }
                let terms = left
                    .into_iter()
                    .zip(right)
                    .map(|(left, right)| self.is_distinct(left, right, negated, position))
                    .collect::<Result<Vec<_>, _>>()?;
                return Ok(if negated { TypedExpr::and(terms) } else { TypedExpr::or(terms) });
            }
            (a, b) => (TypedExpr { kind: a, ..left }, TypedExpr { kind: b, ..right }),
        };
        let (equality, left, right) = self.resolve_binary("=", left, right, position)?;
        Ok(TypedExpr::boolean(Kind::IsDistinct {
            left: Box::new(left),
            right: Box::new(right),
            negated,
            equality: Arc::new(equality),
        }))
    }

    pub(super) fn bind_in_list(
        &mut self,
        left: &Expr,
        list: &[Expr],
        negated: bool,
        scope: &Scope,
        clause: Clause,
    ) -> Result<TypedExpr, PlanError> {
        let position = self.operator_position(left);
        let left = self.bind_expr(left, scope, clause)?;
        let items = list
            .iter()
            .map(|item| self.bind_expr(item, scope, clause))
            .collect::<Result<Vec<_>, _>>()?;
        let is_row = left.ty.ty == SqlType::Record;
        // As in PostgreSQL, items without columns share a common type with the left side. Items
        // with columns are compared individually.
        let (single, together): (Vec<_>, Vec<_>) =
            items.into_iter().partition(|item| is_row || item.has_column());
        let types: Vec<SqlType> =
            std::iter::once(left.ty.ty).chain(together.iter().map(|item| item.ty.ty)).collect();
        let mut terms = Vec::new();
        match registry::common_type(&types, "IN") {
            Ok(common) if together.len() > 1 => {
                terms.push(self.in_list(left.clone(), together, common, position)?);
            }
            _ => {
                for item in together {
                    terms.push(self.compare("=", left.clone(), item, position)?);
                }
            }
        }
        for item in single {
            terms.push(self.compare("=", left.clone(), item, position)?);
        }
        let bound = TypedExpr::or(terms);
        Ok(if negated { bound.negate() } else { bound })
    }

    fn in_list(
        &mut self,
        left: TypedExpr,
        items: Vec<TypedExpr>,
        common: SqlType,
        position: Option<usize>,
    ) -> Result<TypedExpr, PlanError> {
        let call = registry::resolve_operator("=", Some(left.ty.ty), common)
            .map_err(|error| PlanError::from(error).at(position))?;
        let to_left = TypeMod::plain(call.arg_types.first().copied().unwrap_or(common));
        let to_item = TypeMod::plain(call.arg_types.get(1).copied().unwrap_or(common));
        let left = self.coerce(left, to_left, CastContext::Implicit)?;
        let list = items
            .into_iter()
            .map(|item| {
                let item = self.coerce(item, TypeMod::plain(common), CastContext::Implicit)?;
                self.coerce(item, to_item, CastContext::Implicit)
            })
            .collect::<Result<Vec<_>, _>>()?;
        let start = left.position;
        let (left, call) = (Box::new(left), Arc::new(call));
        let has_effects =
            list.iter().any(|it| it.has(cortex_functions::effects::Calls::WithEffects));
        let kind =
            match to_item.ty.array().filter(|_| has_effects && to_item.ty.element().is_none()) {
                // As in PostgreSQL, all items are computed, even after a match.
                Some(ty) => {
                    let array = Box::new(TypedExpr::new(Kind::Array(list), ty));
                    Kind::Quantified { left, array, call, all: false }
                }
                None => Kind::InList { expr: left, list, equality: call },
            };
        Ok(TypedExpr::boolean(kind).at(start))
    }

    pub(super) fn bind_between(
        &mut self,
        arg: &Expr,
        low: &Expr,
        high: &Expr,
        negated: bool,
        scope: &Scope,
        clause: Clause,
    ) -> Result<TypedExpr, PlanError> {
        let position = self.operator_position(arg);
        let arg = self.bind_expr(arg, scope, clause)?;
        let low = self.bind_expr(low, scope, clause)?;
        let high = self.bind_expr(high, scope, clause)?;
        let (above, below) = if negated { ("<", ">") } else { (">=", "<=") };
        let above = self.compare(above, arg.clone(), low, position)?;
        let below = self.compare(below, arg, high, position)?;
        let terms = vec![above, below];
        Ok(if negated { TypedExpr::or(terms) } else { TypedExpr::and(terms) })
    }

    pub(super) fn bind_like(
        &mut self,
        op: &str,
        left: &Expr,
        pattern: &Expr,
        escape: Option<&Expr>,
        scope: &Scope,
        clause: Clause,
    ) -> Result<TypedExpr, PlanError> {
        let position = self.operator_position(left);
        let left = self.bind_expr(left, scope, clause)?;
        let mut pattern = self.bind_expr(pattern, scope, clause)?;
        if let Some(escape) = escape {
            let escape = self.bind_expr(escape, scope, clause)?;
            pattern = self.call("like_escape", vec![pattern, escape], position, clause)?;
        }
        self.binary(op, left, pattern, position)
    }

    pub(super) fn bind_similar(
        &mut self,
        negated: bool,
        left: &Expr,
        pattern: &Expr,
        escape: Option<&Expr>,
        scope: &Scope,
        clause: Clause,
    ) -> Result<TypedExpr, PlanError> {
        let position = self.operator_position(left);
        let left = self.bind_expr(left, scope, clause)?;
        let mut args = vec![self.bind_expr(pattern, scope, clause)?];
        if let Some(escape) = escape {
            args.push(self.bind_expr(escape, scope, clause)?);
        }
        let pattern = self.call("similar_to_escape", args, position, clause)?;
        self.binary(if negated { "!~" } else { "~" }, left, pattern, position)
    }

    /// `left op ANY (array or subquery)`, and ALL.
    pub(super) fn bind_quantified(
        &mut self,
        left: &Expr,
        op: &BinaryOperator,
        right: &Expr,
        all: bool,
        scope: &Scope,
        clause: Clause,
    ) -> Result<TypedExpr, PlanError> {
        let name = operator_name(op);
        let mut inner = right;
        while let Expr::Nested(next) = inner {
            inner = next;
        }
        if let Expr::Subquery(query) = inner {
            return self.bind_quantified_subquery(left, &name, query, all, scope, clause);
        }
        let position = self.operator_position(left);
        let left = self.bind_expr(left, scope, clause)?;
        let array = self.bind_expr(inner, scope, clause)?;
        self.quantified(left, &name, array, all, position)
    }

    /// Compares a value with the elements of an array, by the operator of this name.
    pub(crate) fn quantified(
        &mut self,
        left: TypedExpr,
        name: &str,
        array: TypedExpr,
        all: bool,
        position: Option<usize>,
    ) -> Result<TypedExpr, PlanError> {
        // An untyped array takes its type from the left side.
        let array = if array.ty.ty == SqlType::Unknown {
            let element = if left.ty.ty == SqlType::Unknown { SqlType::Text } else { left.ty.ty };
            let Some(ty) = element.array() else {
                return Err(not_an_array(position));
            };
            self.coerce(array, TypeMod::plain(ty), CastContext::Implicit)?
        } else {
            array
        };
        let Some(element) = array.ty.ty.element() else { return Err(not_an_array(position)) };
        let call = registry::resolve_operator(name, Some(left.ty.ty), element)
            .map_err(|error| self.explain_quantified_operator(name, error.into()).at(position))?;
        if call.returns != SqlType::Bool {
            return Err(PlanError::new(
                PlanErrorKind::WrongObjectType,
                "op ANY/ALL (array) requires operator to yield boolean",
            )
            .at(position));
        }
        let collation = quantified_order(&call, &left, &array).map_err(|it| it.at(position))?;
        let to_left = TypeMod::plain(call.arg_types.first().copied().unwrap_or(element));
        let to_element = call.arg_types.get(1).copied().unwrap_or(element);
        let left = self.coerce(left, to_left, CastContext::Implicit)?;
        let array = match to_element.array() {
            Some(ty) => self.coerce(array, TypeMod::plain(ty), CastContext::Implicit)?,
            None => array,
        };
        if let Some(collation) = collation {
            let call = registry::resolve_operator(name, Some(SqlType::Bytea), SqlType::Bytea)?;
            let (left, array) = (key(left, collation)?, key(array, collation)?);
            return Ok(expand_quantified(left, array, Arc::new(call), all));
        }
        // Definitions print NOT IN as `<> ALL`, so both must match the same partial indexes.
        if all
            && name == "<>"
            && matches!(&array.kind, Kind::Array(items) if items.len() > 1)
            && let Ok(equality) = registry::resolve_operator("=", Some(to_left.ty), to_element)
            && equality.arg_types == call.arg_types
            && comparison_operator(&equality.signature) == Some(Operator::Eq)
        {
            return Ok(expand_quantified(left, array, Arc::new(equality), false).negate());
        }
        let call = in_collation(call, left.collation().and(array.collation()));
        Ok(expand_quantified(left, array, Arc::new(call), all))
    }
}

/// A constant array is a list of comparisons, which pruning and pushdown understand.
fn expand_quantified(
    left: TypedExpr,
    array: TypedExpr,
    call: Arc<ResolvedCall>,
    all: bool,
) -> TypedExpr {
    let element = TypeMod::plain(array.ty.ty.element().unwrap_or(SqlType::Text));
    let items = match &array.kind {
        Kind::Array(items) if items.iter().all(|item| item.ty.ty.element().is_none()) => {
            Some(items.clone())
        }
        Kind::Literal(Datum::Array(value)) => Some(
            value
                .elements
                .iter()
                .map(|item| TypedExpr::new(Kind::Literal(item.clone()), element))
                .collect(),
        ),
        _ => None,
    };
    let is_equality = comparison_operator(&call.signature) == Some(Operator::Eq);
    match items {
        Some(list) if !list.is_empty() && is_equality && !all => {
            TypedExpr::boolean(Kind::InList { expr: Box::new(left), list, equality: call })
        }
        Some(list) if !list.is_empty() => {
            let mut repeated = Repeated::default();
            let left = repeated.argument(left);
            let terms = list
                .into_iter()
                .map(|item| {
                    let args = vec![left.clone(), item];
                    TypedExpr::boolean(Kind::Call { call: call.clone(), args })
                })
                .collect();
            repeated.around(if all { TypedExpr::and(terms) } else { TypedExpr::or(terms) })
        }
        _ => TypedExpr::boolean(Kind::Quantified {
            left: Box::new(left),
            array: Box::new(array),
            call,
            all,
        }),
    }
}

fn not_an_array(position: Option<usize>) -> PlanError {
    PlanError::new(
        PlanErrorKind::WrongObjectType,
        "op ANY/ALL (array) requires array on right side",
    )
    .at(position)
}

/// The operator as `pg_operator` names it.
pub(crate) fn operator_name(op: &BinaryOperator) -> String {
    match op {
        BinaryOperator::PGBitwiseXor => "#".to_owned(),
        BinaryOperator::NotEq => "<>".to_owned(),
        BinaryOperator::PGCustomBinaryOperator(parts) => parts.last().cloned().unwrap_or_default(),
        other => other.to_string(),
    }
}
