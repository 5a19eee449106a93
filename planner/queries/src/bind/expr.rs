//! Binds expressions: turns the AST into typed expressions.
//!
//! Contains the `match` over all AST forms, and the forms that need only a few lines. Operators are
//! in `operators`, calls in `calls` and subqueries in `query::subquery`. AND and OR chains are
//! flattened: 20,000 terms become one node.

use cortex_functions::registry::{self, CastContext};
use cortex_shard_api::{Datum, SqlType, TypeMod};
use sqlparser::ast::{
    BinaryOperator, CaseWhen, CeilFloorKind, Expr, Ident, InTarget, Spanned, TrimWhereField,
    UnaryOperator, Value,
};

use super::{
    Binder,
    collation::{Collated, contradictory},
    domains::{ValueDomain, has_base_type},
    names::{Clause, Scope},
    repeated::Repeated,
    syntax_marks::unfolded,
    typed::{Kind, TypedExpr},
    types::Target,
};
use crate::{PlanError, PlanErrorKind};

impl Binder<'_> {
    /// Binds an expression over a scope. Untyped literals stay `Unknown`.
    pub fn bind_expr(
        &mut self,
        expr: &Expr,
        scope: &Scope,
        clause: Clause,
    ) -> Result<TypedExpr, PlanError> {
        let start = self.expression_start();
        let mut bound = self.deeper(|binder| binder.bind_form(expr, scope, clause))?;
        if (self.marks_syntax || clause == Clause::Default)
            && self.view_depth == 0
            && super::syntax_marks::is_keyword_call(expr)
        {
            bound = super::syntax_marks::mark_call(None, &[], bound);
        }
        if has_base_type(expr) {
            bound.domain = ValueDomain::Base;
        }
        self.note_type(expr, &bound);
        self.number_subquery(&mut bound, expr, scope, start);
        match bound.collated {
            Collated::Contradictory(left, right) => {
                Err(contradictory(left, right).at(bound.position))
            }
            _ => Ok(self.with_row_type(bound)),
        }
    }

    /// Binds an expression whose context requires no type. Untyped literals become text.
    pub fn bind_typed(
        &mut self,
        expr: &Expr,
        scope: &Scope,
        clause: Clause,
    ) -> Result<TypedExpr, PlanError> {
        let bound = self.bind_expr(expr, scope, clause)?;
        self.default_to_text(bound)
    }

    /// Binds a condition.
    pub fn bind_predicate(
        &mut self,
        expr: &Expr,
        scope: &Scope,
        clause: Clause,
    ) -> Result<TypedExpr, PlanError> {
        let bound = self.bind_expr(expr, scope, clause)?;
        let name = match clause {
            Clause::JoinOn => "JOIN/ON",
            Clause::Check => "CHECK",
            Clause::IndexPredicate => "WHERE",
            other => other.name(),
        };
        self.condition(bound, name)
    }

    /// Binds a column value (DEFAULT, SET, or VALUES of an INSERT) with an assignment cast. Fails
    /// with 42804 if there is no such cast.
    pub fn bind_assignment(
        &mut self,
        expr: &Expr,
        scope: &Scope,
        clause: Clause,
        target: Target<'_>,
    ) -> Result<TypedExpr, PlanError> {
        let bound = self.bind_expr(expr, scope, clause)?;
        if clause == Clause::Default && bound.has_set() {
            return Err(PlanError::new(
                PlanErrorKind::Unsupported,
                "set-returning functions are not allowed in DEFAULT expressions",
            ));
        }
        // Postgres words the mismatch of a default differently.
        let (position, from) = (bound.position, bound.ty.ty);
        let written = (clause == Clause::Default).then(|| bound.clone());
        match self.assign(bound, target) {
            Ok(value) => match written {
                Some(written) => self.as_written(written, value),
                None => Ok(value),
            },
            Err(error)
                if clause == Clause::Default && error.kind == PlanErrorKind::DatatypeMismatch =>
            {
                Err(PlanError::new(
                    PlanErrorKind::DatatypeMismatch,
                    format!(
                        "column \"{}\" is of type {} but default expression is of type {}",
                        target.column,
                        target.ty.ty.sql_name(),
                        from.sql_name()
                    ),
                )
                .with_hint("You will need to rewrite or cast the expression.")
                .at(position))
            }
            Err(error) => Err(error),
        }
    }

    /// Returns a constant default as written, for display: 1.5, although numeric(10,2) stores 1.50.
    fn as_written(&mut self, written: TypedExpr, value: TypedExpr) -> Result<TypedExpr, PlanError> {
        let is_constant = |expr: &TypedExpr| matches!(&expr.kind, Kind::Literal(value) if !matches!(value, Datum::Null));
        if !is_constant(&written) || !is_constant(&value) {
            return Ok(value);
        }
        let constant = match written.ty.ty {
            // The fields of the type decide how the string is read: '5' can be 5 minutes.
            SqlType::Unknown if value.ty.ty == SqlType::Interval => return Ok(value),
            SqlType::Unknown => {
                self.coerce(written, TypeMod::plain(value.ty.ty), CastContext::Implicit)?
            }
            _ => written,
        };
        if constant.ty == value.ty || !is_constant(&constant) {
            return Ok(value);
        }
        let (ty, position) = (value.ty, value.position);
        let kind = Kind::Cast { arg: Box::new(constant), explicit: false };
        Ok(TypedExpr::new(kind, ty).at(position))
    }

    fn bind_form(
        &mut self,
        expr: &Expr,
        scope: &Scope,
        clause: Clause,
    ) -> Result<TypedExpr, PlanError> {
        match expr {
            Expr::Identifier(ident) => match keyword_function(ident) {
                Some(name) => self.call(name, Vec::new(), self.position(ident.span), clause),
                None => self.bind_column(std::slice::from_ref(ident), scope, clause),
            },
            Expr::CompoundIdentifier(parts) => self.bind_column(parts, scope, clause),
            Expr::Nested(inner) => self.bind_expr(inner, scope, clause),
            Expr::Value(value) => {
                let position = self.position(value.span);
                self.bind_value(&value.value, position)
            }
            Expr::TypedString(literal) => {
                let position = self.position(literal.value.span);
                let (to, domain) = self.named_type(&literal.data_type)?;
                let value = self.bind_value(&literal.value.value, position)?;
                let value = self.coerce(value, to, CastContext::Explicit)?;
                self.as_domain(value, domain, clause)
            }
            Expr::Interval(interval) => self.bind_interval(interval),
            Expr::Cast { expr: arg, data_type: ty, .. } => {
                let named = self.named_type(ty).map_err(|error| error.at(self.after(arg)));
                if named.as_ref().is_ok_and(|it| it.0.ty == SqlType::Record)
                    && let Some(row) = self.bind_cast_row(arg, ty, scope, clause)?
                {
                    return Ok(row);
                }
                let (to, domain) = match named {
                    Ok(named) => named,
                    Err(error) => return self.bind_cast_row(arg, ty, scope, clause)?.ok_or(error),
                };
                let mut arg = self.bind_cast_arg(arg, to, scope, clause)?;
                if domain.is_some() {
                    arg = self.read_domain_elements(arg, to)?;
                }
                let value = match self.marks_syntax {
                    true => unfolded(arg.clone(), self.cast(arg, to)?),
                    false => self.cast(arg, to)?,
                };
                self.as_domain(value, domain, clause)
            }
            Expr::BinaryOp { left, op: op @ (BinaryOperator::And | BinaryOperator::Or), right } => {
                self.bind_chain(left, op, right, scope, clause)
            }
            Expr::BinaryOp { left, op, right } => self.bind_binary(left, op, right, scope, clause),
            Expr::UnaryOp { op, expr: arg } => self.bind_unary(op, arg, scope, clause),
            Expr::IsNull(arg) => self.bind_is_null(arg, false, scope, clause),
            Expr::IsNotNull(arg) => self.bind_is_null(arg, true, scope, clause),
            Expr::IsTrue(arg) => self.bind_is_bool(arg, true, false, scope, clause),
            Expr::IsNotTrue(arg) => self.bind_is_bool(arg, true, true, scope, clause),
            Expr::IsFalse(arg) => self.bind_is_bool(arg, false, false, scope, clause),
            Expr::IsNotFalse(arg) => self.bind_is_bool(arg, false, true, scope, clause),
            Expr::IsUnknown(arg) => self.bind_is_unknown(arg, false, scope, clause),
            Expr::IsNotUnknown(arg) => self.bind_is_unknown(arg, true, scope, clause),
            Expr::IsDistinctFrom(left, right) => {
                self.bind_is_distinct(left, right, false, scope, clause)
            }
            Expr::IsNotDistinctFrom(left, right) => {
                self.bind_is_distinct(left, right, true, scope, clause)
            }
            Expr::In { expr: left, target: InTarget::List(list), negated, global: false } => {
                self.bind_in_list(left, list, *negated, scope, clause)
            }
            Expr::Between { expr: arg, negated, low, high } => {
                self.bind_between(arg, low, high, *negated, scope, clause)
            }
            Expr::Like { negated, any: false, expr: left, pattern, escape_char } => {
                let op = if *negated { "!~~" } else { "~~" };
                self.bind_like(op, left, pattern, escape_char.as_deref(), scope, clause)
            }
            Expr::ILike { negated, any: false, expr: left, pattern, escape_char } => {
                let op = if *negated { "!~~*" } else { "~~*" };
                self.bind_like(op, left, pattern, escape_char.as_deref(), scope, clause)
            }
            Expr::SimilarTo { negated, expr: left, pattern, escape_char } => {
                self.bind_similar(*negated, left, pattern, escape_char.as_deref(), scope, clause)
            }
            Expr::AnyOp { left, compare_op, right, .. } => {
                self.bind_quantified(left, compare_op, right, false, scope, clause)
            }
            Expr::AllOp { left, compare_op, right } => {
                self.bind_quantified(left, compare_op, right, true, scope, clause)
            }
            Expr::Case { operand, conditions, else_result, .. } => self.bind_case(
                operand.as_deref(),
                conditions,
                else_result.as_deref(),
                scope,
                clause,
            ),
            Expr::Function(function) => self.bind_function(function, scope, clause),
            Expr::Exists { subquery, negated } => {
                let bound = self.bind_exists(subquery, scope, clause)?;
                Ok(if *negated { bound.negate() } else { bound })
            }
            Expr::Subquery(query) => self.bind_scalar_subquery(query, scope, clause),
            Expr::In {
                expr: left,
                target: InTarget::Subquery(subquery),
                negated,
                global: false,
            } => {
                let bound =
                    self.bind_quantified_subquery(left, "=", subquery, false, scope, clause)?;
                Ok(if *negated { bound.negate() } else { bound })
            }
            Expr::Array(array) => self.bind_array(&array.elem, expr, scope, clause),
            Expr::Tuple(items) => Ok(self.bind_tuple(items, scope, clause)?.at(self.start(expr))),
            Expr::CompoundFieldAccess { root, access_chain } => {
                self.bind_subscripts(root, access_chain, scope, clause)
            }
            Expr::AtTimeZone { timestamp, time_zone } => {
                self.named_call("timezone", &[time_zone, timestamp], expr, scope, clause)
            }
            Expr::Extract { field, expr: arg, .. } => {
                let field = field.to_string().to_lowercase();
                let field = field.trim_matches(['"', '\'']);
                let field = TypedExpr::literal(Datum::Text(field.into()), SqlType::Unknown);
                let arg = self.bind_expr(arg, scope, clause)?;
                self.call("extract", vec![field, arg], self.start(expr), clause)
            }
            Expr::Ceil { expr: arg, field: CeilFloorKind::DateTimeField(_) } => {
                self.named_call("ceil", &[arg], expr, scope, clause)
            }
            Expr::Floor { expr: arg, field: CeilFloorKind::DateTimeField(_) } => {
                self.named_call("floor", &[arg], expr, scope, clause)
            }
            Expr::Position { expr: what, r#in } => {
                self.named_call("position", &[r#in, what], expr, scope, clause)
            }
            Expr::Substring { expr: arg, substring_from, substring_for, .. } => {
                let mut args: Vec<&Expr> = vec![arg];
                let one = Expr::value(Value::Number("1".to_owned(), false));
                match (substring_from, substring_for) {
                    (Some(from), Some(length)) => args.extend([&**from, &**length]),
                    (Some(from), None) => args.push(from),
                    (None, Some(length)) => args.extend([&one, &**length]),
                    (None, None) => {}
                }
                self.named_call("substring", &args, expr, scope, clause)
            }
            Expr::Trim { trim_where, trim_what, expr: arg, trim_characters } => {
                let name = match trim_where {
                    None | Some(TrimWhereField::Both) => "btrim",
                    Some(TrimWhereField::Leading) => "ltrim",
                    Some(TrimWhereField::Trailing) => "rtrim",
                };
                let mut args: Vec<&Expr> = vec![arg];
                args.extend(trim_what.as_deref());
                args.extend(trim_characters.iter().flatten());
                self.named_call(name, &args, expr, scope, clause)
            }
            Expr::Overlay { expr: arg, overlay_what, overlay_from, overlay_for } => {
                let mut args: Vec<&Expr> = vec![arg, overlay_what, overlay_from];
                args.extend(overlay_for.as_deref());
                self.named_call("overlay", &args, expr, scope, clause)
            }
            Expr::Collate { expr: arg, collation } => {
                let position = self.operator_position(arg);
                let arg = self.bind_expr(arg, scope, clause)?;
                self.collate(arg, collation, position, clause)
            }
            Expr::IsNormalized { expr: arg, form, negated } => {
                let mut args = vec![self.bind_expr(arg, scope, clause)?];
                let form = form.as_ref().map(|form| Datum::Text(form.to_string().into()));
                args.extend(form.map(|form| TypedExpr::literal(form, SqlType::Text)));
                let test = self.call("is_normalized", args, self.start(expr), clause)?;
                Ok(if *negated { test.negate() } else { test })
            }
            Expr::QualifiedWildcard(name, _) => self.bind_whole_row(name, scope),
            Expr::Prefixed { .. } | Expr::Wildcard(_) => Err(PlanError::new(
                PlanErrorKind::Syntax,
                format!("syntax error at or near \"{expr}\""),
            )
            .at(self.start(expr))),
            other => Err(PlanError::unsupported(
                format!("expression {other} is not supported"),
                "Write it with functions and operators, or compute it in the application.",
            )
            .at(self.start(other))),
        }
    }

    /// Where an expression begins.
    pub(crate) fn start(&self, expr: &Expr) -> Option<usize> {
        self.position(expr.span())
    }

    fn after(&self, expr: &Expr) -> Option<usize> {
        self.operator_position(expr).map(|position| position + 2)
    }

    /// `ARRAY[]::int[]` and `ARRAY['1']::int[]` take their element type from the cast.
    fn bind_cast_arg(
        &mut self,
        arg: &Expr,
        to: TypeMod,
        scope: &Scope,
        clause: Clause,
    ) -> Result<TypedExpr, PlanError> {
        let mut inner = arg;
        while let Expr::Nested(next) = inner {
            inner = next;
        }
        let (Expr::Array(array), Some(element)) = (inner, to.ty.element()) else {
            return self.bind_expr(arg, scope, clause);
        };
        self.check_brackets(&array.elem)?;
        let elements = array
            .elem
            .iter()
            .map(|item| match item {
                Expr::Array(_) => self.bind_cast_arg(item, to, scope, clause),
                item => self.bind_expr(item, scope, clause),
            })
            .collect::<Result<Vec<_>, _>>()?;
        // Arrays in it have the type of the whole.
        let element = match elements.iter().any(|item| item.ty.ty.element().is_some()) {
            true => to,
            false => TypeMod { ty: element, typmod: to.typmod },
        };
        let elements = elements
            .into_iter()
            .map(|item| self.cast(item, element))
            .collect::<Result<Vec<_>, _>>()?;
        Ok(TypedExpr::new(Kind::Array(elements), to).at(self.start(arg)))
    }

    /// An explicit cast.
    pub(crate) fn cast(&mut self, arg: TypedExpr, to: TypeMod) -> Result<TypedExpr, PlanError> {
        let arg = match self.cast_from_zero(arg, to)? {
            Ok(cast) => return Ok(cast),
            Err(arg) => arg,
        };
        let position = arg.position;
        // The modifier of a record identifies its fields, which a cast to `record` keeps.
        if arg.ty.ty == to.ty && to.typmod == -1 && arg.ty.typmod != -1 && to.ty != SqlType::Record
        {
            // Keep the value and drop its modifier.
            let kind = Kind::Cast { arg: Box::new(arg), explicit: true };
            return Ok(TypedExpr::new(kind, to).at(position));
        }
        self.coerce(arg, to, CastContext::Explicit)
    }

    fn bind_chain(
        &mut self,
        left: &Expr,
        op: &BinaryOperator,
        right: &Expr,
        scope: &Scope,
        clause: Clause,
    ) -> Result<TypedExpr, PlanError> {
        let mut terms = Vec::new();
        let mut pending = vec![right, left];
        while let Some(next) = pending.pop() {
            match next {
                Expr::BinaryOp { left, op: same, right } if same == op => {
                    pending.push(right);
                    pending.push(left);
                }
                Expr::Nested(inner) => match &**inner {
                    Expr::BinaryOp { left, op: same, right } if same == op => {
                        pending.push(right);
                        pending.push(left);
                    }
                    other => pending.push(other),
                },
                term => {
                    let bound = self.bind_expr(term, scope, clause)?;
                    let name = if *op == BinaryOperator::And { "AND" } else { "OR" };
                    terms.push(self.condition(bound, name)?);
                }
            }
        }
        Ok(if *op == BinaryOperator::And { TypedExpr::and(terms) } else { TypedExpr::or(terms) })
    }

    fn bind_unary(
        &mut self,
        op: &UnaryOperator,
        arg: &Expr,
        scope: &Scope,
        clause: Clause,
    ) -> Result<TypedExpr, PlanError> {
        let start = self.start(arg);
        if *op == UnaryOperator::Not {
            let bound = self.bind_expr(arg, scope, clause)?;
            return Ok(self.condition(bound, "NOT")?.negate());
        }
        // A sign belongs to the literal: -2147483648 is int4.
        if *op == UnaryOperator::Minus
            && let Expr::Value(value) = arg
            && let Value::Number(digits, _) = &value.value
        {
            return super::types::number_literal(&format!("-{digits}"))
                .map(|expr| expr.at(start))
                .map_err(|error| error.at(start));
        }
        let name = match op {
            UnaryOperator::Minus => "-",
            UnaryOperator::Plus => "+",
            UnaryOperator::BitwiseNot => "~",
            UnaryOperator::PGAbs => "@",
            UnaryOperator::PGSquareRoot => "|/",
            UnaryOperator::PGCubeRoot => "||/",
            UnaryOperator::PGPrefixFactorial => "!!",
            other => {
                return Err(PlanError::new(
                    PlanErrorKind::UndefinedFunction,
                    format!("operator does not exist: {other}"),
                )
                .at(start));
            }
        };
        let bound = self.bind_expr(arg, scope, clause)?;
        let call = registry::resolve_operator(name, None, bound.ty.ty).map_err(|error| {
            PlanError::from(error).at(start.map(|start| start.saturating_sub(1)))
        })?;
        let args = self.coerce_args(vec![bound], &call.arg_types)?;
        Ok(self.finish_call(call, args).at(start))
    }

    fn bind_is_null(
        &mut self,
        arg: &Expr,
        negated: bool,
        scope: &Scope,
        clause: Clause,
    ) -> Result<TypedExpr, PlanError> {
        let bound = self.bind_typed(arg, scope, clause)?;
        let position = bound.position;
        if bound.ty.ty == SqlType::Record {
            return self.row_is_null(bound, negated);
        }
        let test = TypedExpr::boolean(Kind::IsNull(Box::new(bound)));
        Ok(if negated { test.negate() } else { test }.at(position))
    }

    /// `IS [NOT] TRUE`, `IS [NOT] FALSE`: never NULL.
    fn bind_is_bool(
        &mut self,
        arg: &Expr,
        value: bool,
        negated: bool,
        scope: &Scope,
        clause: Clause,
    ) -> Result<TypedExpr, PlanError> {
        let bound = self.bind_expr(arg, scope, clause)?;
        let name = match (value, negated) {
            (true, false) => "IS TRUE",
            (true, true) => "IS NOT TRUE",
            (false, false) => "IS FALSE",
            (false, true) => "IS NOT FALSE",
        };
        let condition = self.condition(bound, name)?;
        let position = condition.position;
        let condition = if value { condition } else { condition.negate() };
        let known = TypedExpr::new(
            Kind::Coalesce(vec![condition, TypedExpr::literal(Datum::Bool(false), SqlType::Bool)]),
            SqlType::Bool,
        );
        Ok(if negated { known.negate() } else { known }.at(position))
    }

    fn bind_is_unknown(
        &mut self,
        arg: &Expr,
        negated: bool,
        scope: &Scope,
        clause: Clause,
    ) -> Result<TypedExpr, PlanError> {
        let bound = self.bind_expr(arg, scope, clause)?;
        let condition =
            self.condition(bound, if negated { "IS NOT UNKNOWN" } else { "IS UNKNOWN" })?;
        let test = TypedExpr::boolean(Kind::IsNull(Box::new(condition)));
        Ok(if negated { test.negate() } else { test })
    }

    fn bind_case(
        &mut self,
        operand: Option<&Expr>,
        conditions: &[CaseWhen],
        otherwise: Option<&Expr>,
        scope: &Scope,
        clause: Clause,
    ) -> Result<TypedExpr, PlanError> {
        let mut repeated = Repeated::default();
        let operand = match operand {
            Some(operand) => Some(repeated.argument(self.bind_typed(operand, scope, clause)?)),
            None => None,
        };
        let mut tests = Vec::new();
        let mut values = Vec::new();
        for when in conditions {
            let position = self.start(&when.condition);
            let condition = self.bind_expr(&when.condition, scope, clause)?;
            tests.push(match &operand {
                Some(operand) => self.compare("=", operand.clone(), condition, position)?,
                None => self.condition(condition, "CASE/WHEN")?,
            });
            values.push(self.bind_expr(&when.result, scope, clause)?);
        }
        let has_else = otherwise.is_some();
        if let Some(otherwise) = otherwise {
            // ELSE comes first when Postgres chooses the common type.
            values.insert(0, self.bind_expr(otherwise, scope, clause)?);
        }
        let (mut values, ty) = self.unify(values, "CASE")?;
        let otherwise = has_else.then(|| Box::new(values.remove(0)));
        let domain = otherwise.as_ref().map_or(ValueDomain::Base, |it| it.domain);
        let branches = tests.into_iter().zip(values).collect();
        let case = repeated.around(TypedExpr::new(Kind::Case { branches, otherwise }, ty));
        self.refuse_sets_in("CASE", &case)?;
        Ok(case.with_domain(domain))
    }

    fn bind_array(
        &mut self,
        elements: &[Expr],
        whole: &Expr,
        scope: &Scope,
        clause: Clause,
    ) -> Result<TypedExpr, PlanError> {
        let position = self.start(whole);
        if elements.is_empty() {
            return Err(PlanError::new(
                PlanErrorKind::IndeterminateDatatype,
                "cannot determine type of empty array",
            )
            .with_hint("Explicitly cast to the desired type, for example ARRAY[]::integer[].")
            .at(position));
        }
        self.check_brackets(elements)?;
        let elements = elements
            .iter()
            .map(|item| self.bind_expr(item, scope, clause))
            .collect::<Result<Vec<_>, _>>()?;
        let (elements, element) = self.unify(elements, "ARRAY")?;
        // An array of arrays has the same type, with one more dimension.
        let ty = match element.ty.element() {
            Some(_) => element.ty,
            None => element.ty.array().ok_or_else(|| no_array_type(element.ty).at(position))?,
        };
        let to = TypeMod { ty, typmod: element.typmod };
        let domain = elements[0].array_domain();
        Ok(TypedExpr::new(Kind::Array(elements), to).at(position).with_domain(domain))
    }

    /// In `ARRAY[[1, 2], [3, 4]]`, checks that bare brackets are not mixed with other elements.
    fn check_brackets(&self, elements: &[Expr]) -> Result<(), PlanError> {
        let is_bare = |item: &Expr| matches!(item, Expr::Array(array) if !array.named);
        let first = elements.first().is_some_and(is_bare);
        let Some(odd) = elements.iter().find(|item| is_bare(item) != first) else { return Ok(()) };
        let text = odd.to_string();
        let word = text.split(|c: char| !c.is_alphanumeric()).next().unwrap_or_default();
        let near = if word.is_empty() { text.chars().take(1).collect() } else { word.to_owned() };
        let message = format!("syntax error at or near \"{near}\"");
        Err(PlanError::new(PlanErrorKind::Syntax, message).at(self.start(odd)))
    }

    /// A construct with a syntax of its own that is a call of a function.
    fn named_call(
        &mut self,
        name: &str,
        args: &[&Expr],
        whole: &Expr,
        scope: &Scope,
        clause: Clause,
    ) -> Result<TypedExpr, PlanError> {
        let args = args
            .iter()
            .map(|arg| self.bind_expr(arg, scope, clause))
            .collect::<Result<Vec<_>, _>>()?;
        self.call(name, args, self.start(whole), clause)
    }
}

pub(crate) fn no_array_type(ty: SqlType) -> PlanError {
    PlanError::new(
        PlanErrorKind::UndefinedObject,
        format!("could not find array type for data type {}", ty.sql_name()),
    )
}

/// Keywords that are calls without parentheses and that the parser takes for names.
fn keyword_function(ident: &Ident) -> Option<&'static str> {
    if ident.quote_style.is_some() {
        return None;
    }
    match ident.value.to_ascii_lowercase().as_str() {
        "current_schema" => Some("current_schema"),
        "current_role" => Some("current_user"),
        _ => None,
    }
}
