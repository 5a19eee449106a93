//! Prints the expressions of a view as PostgreSQL 15 does: with typed constants and implicit casts,
//! and with operators in the place of LIKE, BETWEEN and IN.

use std::ops::ControlFlow;

use cortex_functions::registry::{self, CastContext};
use cortex_shard_api::{
    SqlType, TypeMod,
    value::{ValueSettings, text},
};
use cortex_sql_parser::{print_expr, walk};
use sqlparser::ast::{
    AccessExpr, ArrayElemTypeDef, BinaryOperator, CaseWhen, DataType, Expr, Ident, Query,
    SelectItem, SetExpr, Subscript, UnaryOperator, Value, ValueWithSpan,
};

use super::{
    layout::{Shape, Text, deeper},
    names, operator_of,
    query::{Labels, QueryPrinter, name_of, quoted, without_parentheses},
    relation_parts,
};
use crate::{
    bind::{
        operators::operator_name,
        resolution::{FromRelation, name_parts, untyped_string},
        spelled_out::reads_clock,
        types::{data_type, has_interval_fields, number_literal},
    },
    catalog::naming::split_qualified,
};

impl QueryPrinter<'_> {
    pub fn expr(&self, expr: &Expr) -> Option<Text> {
        deeper(|| self.form(without_parentheses(expr)))
    }

    pub fn sql_type(&self, expr: &Expr) -> Option<SqlType> {
        self.resolution.type_of(without_parentheses(expr)).map(|ty| ty.ty)
    }

    /// Prints an expression with the implicit cast to the type that its context needs.
    pub fn expr_as(&self, expr: &Expr, wanted: Option<SqlType>) -> Option<Text> {
        let wanted = wanted.filter(|ty| !matches!(ty, SqlType::Unknown | SqlType::Record));
        if let (Expr::Value(value), Some(ty)) = (without_parentheses(expr), wanted)
            && value.value == Value::Null
        {
            return Some(self.null(TypeMod::plain(ty)));
        }
        let text = self.expr(expr)?;
        Some(match (self.sql_type(expr), wanted) {
            (Some(from), Some(to))
                if from != to
                    && from != SqlType::Unknown
                    && registry::can_cast(from, to, CastContext::Implicit) =>
            {
                self.cast_to(text, from, TypeMod::plain(to))
            }
            _ => text,
        })
    }

    pub fn all_as<'e>(
        &self,
        exprs: impl IntoIterator<Item = &'e Expr>,
        wanted: Option<SqlType>,
    ) -> Option<Vec<Text>> {
        exprs.into_iter().map(|expr| self.expr_as(expr, wanted)).collect()
    }

    /// Returns the name and the FROM item of a whole row, which may be cast to `record`.
    fn whole_row<'e>(&self, expr: &'e Expr) -> Option<(&'e Ident, &FromRelation)> {
        match without_parentheses(expr) {
            cast @ Expr::Cast { expr: row, .. } if self.sql_type(cast) == Some(SqlType::Record) => {
                self.whole_row(row)
            }
            other => self.resolution.whole_row(other),
        }
    }

    /// Prints a whole row with the cast that keeps a list from expanding it into columns.
    pub fn typed_row(&self, expr: &Expr) -> Option<Text> {
        let (name, relation) = self.whole_row(expr)?;
        let catalog = &self.namespace.catalog;
        let row_type = relation.source.and_then(|source| {
            let (schema, name) = relation_parts(catalog, source)?;
            let schema = &catalog.schemas.get(&schema)?.name;
            Some(match registry::type_by_name(&name) {
                Some(_) => format!("{}.{}", quoted(schema), quoted(&name)),
                None => self.visible_relation(schema, &name),
            })
        });
        Some(format!("{}.*::{}", name_of(name), row_type.as_deref().unwrap_or("record")).into())
    }

    /// Prints an item of a row constructor or of VALUES.
    pub fn list_item(&self, expr: &Expr) -> Option<Text> {
        self.typed_row(expr).or_else(|| self.expr(expr))
    }

    pub fn list_items<'e>(&self, exprs: impl IntoIterator<Item = &'e Expr>) -> Option<Vec<Text>> {
        exprs.into_iter().map(|expr| self.list_item(expr)).collect()
    }

    /// Prints a key of ORDER BY, GROUP BY or PARTITION BY.
    pub fn sort_expr(&self, expr: &Expr) -> Option<Text> {
        let text = self.expr(expr)?;
        Some(match without_parentheses(expr) {
            Expr::Identifier(_) | Expr::CompoundIdentifier(_) => text,
            row if self.whole_row(row).is_some() => text,
            // A bare number would be an ordinal.
            Expr::Value(value) if matches!(value.value, Value::Number(..) | Value::Boolean(_)) => {
                text.then("::").then(self.type_name(TypeMod::plain(self.sql_type(expr)?)))
            }
            Expr::Value(_) => self.expr_as(expr, Some(SqlType::Text))?,
            Expr::Function(_) | Expr::Extract { .. } => text.in_parentheses(),
            _ if self.style.pretty => text.in_parentheses(),
            _ => text,
        })
    }

    fn form(&self, expr: &Expr) -> Option<Text> {
        let style = self.style;
        let test = |arg: &Expr, words: &str| Some(style.test(self.expr(arg)?, words));
        if let Some((name, _)) = self.whole_row(expr) {
            return Some(format!("{}.*", name_of(name)).into());
        }
        match expr {
            _ if let Some(parameter) = self.parameter(expr) => Some(parameter),
            Expr::Identifier(name) if self.resolution.references.contains_key(&name.span) => {
                Some(name_of(name).into())
            }
            Expr::CompoundIdentifier(parts) => {
                Some(Text::join(parts.iter().map(|part| name_of(part).into()), "."))
            }
            Expr::Value(value) => self.value(value),
            Expr::TypedString(literal) => {
                self.typed_constant(&literal.value, &literal.data_type, expr)
            }
            Expr::Interval(interval)
                if let (Expr::Value(value), None) = (&*interval.value, &interval.leading_field) =>
            {
                Some(self.constant(untyped_string(&value.value)?, self.resolution.type_of(expr)?))
            }
            Expr::Cast { expr: arg, data_type, .. } => self.explicit_cast(arg, data_type, expr),
            Expr::BinaryOp { op: op @ (BinaryOperator::And | BinaryOperator::Or), .. } => {
                self.chain(expr, op)
            }
            Expr::BinaryOp { left, op, right } => self.binary(left, &operator_name(op), right),
            Expr::UnaryOp { op, expr: arg } => self.unary(op, arg),
            Expr::IsNull(arg) => test(arg, "IS NULL"),
            Expr::IsNotNull(arg) => test(arg, "IS NOT NULL"),
            Expr::IsTrue(arg) => test(arg, "IS TRUE"),
            Expr::IsNotTrue(arg) => test(arg, "IS NOT TRUE"),
            Expr::IsFalse(arg) => test(arg, "IS FALSE"),
            Expr::IsNotFalse(arg) => test(arg, "IS NOT FALSE"),
            Expr::IsUnknown(arg) => test(arg, "IS UNKNOWN"),
            Expr::IsNotUnknown(arg) => test(arg, "IS NOT UNKNOWN"),
            Expr::IsDistinctFrom(left, right) | Expr::IsNotDistinctFrom(left, right) => {
                let (_, [a, b]) = self.operator("=", self.sql_type(left), self.sql_type(right));
                let is_negated = matches!(expr, Expr::IsNotDistinctFrom(..));
                Some(style.distinct(self.expr_as(left, a)?, self.expr_as(right, b)?, is_negated))
            }
            Expr::Between { expr: arg, negated, low, high } => {
                let (above, below, shape) =
                    if *negated { ("<", ">", Shape::Or) } else { (">=", "<=", Shape::And) };
                let terms = vec![self.binary(arg, above, low)?, self.binary(arg, below, high)?];
                Some(style.junction(terms, shape))
            }
            Expr::Like { negated, expr: arg, pattern, escape_char: None, any: false } => {
                self.binary(arg, if *negated { "!~~" } else { "~~" }, pattern)
            }
            Expr::ILike { negated, expr: arg, pattern, escape_char: None, any: false } => {
                self.binary(arg, if *negated { "!~~*" } else { "~~*" }, pattern)
            }
            Expr::InList { expr: arg, list, negated } => self.in_list(arg, list, *negated),
            Expr::AnyOp { left, compare_op, right, .. } => {
                self.quantified(left, &operator_name(compare_op), right, false)
            }
            Expr::AllOp { left, compare_op, right } => {
                self.quantified(left, &operator_name(compare_op), right, true)
            }
            Expr::InSubquery { expr: left, subquery, negated } => {
                let text = self.sublink(left, "=", subquery, false)?;
                Some(if *negated { style.not(text) } else { text })
            }
            Expr::Exists { subquery, negated } => {
                let text = Text::from("EXISTS ").then(self.subquery(subquery)?);
                let text = text.in_parentheses().shaped(Shape::Operator);
                Some(if *negated { style.not(text) } else { text })
            }
            Expr::Subquery(query) => Some(self.subquery(query)?.shaped(Shape::Operator)),
            Expr::Case { operand, conditions, else_result, .. } => {
                self.case(expr, operand.as_deref(), conditions, else_result.as_deref())
            }
            Expr::Array(array) => {
                let is_nested =
                    |it: &Expr| self.sql_type(it).is_some_and(|it| it.element().is_some());
                let element = match array.elem.iter().any(is_nested) {
                    true => self.sql_type(expr),
                    false => self.sql_type(expr).and_then(SqlType::element),
                };
                Some(Text::array(self.all_as(&array.elem, element)?))
            }
            Expr::Tuple(items) => Some(Text::call("ROW", self.list_items(items)?)),
            Expr::Collate { expr: arg, collation } => {
                Some(style.collate(self.expr(arg)?, &quoted(&name_parts(collation).pop()?)))
            }
            Expr::CompoundFieldAccess { root, access_chain } => self.access(root, access_chain),
            other => self.call(other).or_else(|| Some(self.as_written(other))),
        }
    }

    /// Prints syntax that has no rule here.
    fn as_written(&self, expr: &Expr) -> Text {
        let text = Text::from(print_expr(expr));
        match expr {
            Expr::Function(_) | Expr::Identifier(_) | Expr::QualifiedWildcard(..) => text,
            _ => text.in_parentheses(),
        }
    }

    fn value(&self, value: &ValueWithSpan) -> Option<Text> {
        if let Some(text) = untyped_string(&value.value) {
            return Some(match self.resolution.constant_type(value) {
                Some(ty) => self.constant(text, ty),
                None => string(text).into(),
            });
        }
        match &value.value {
            Value::Number(digits, _) => self.number(digits),
            Value::Boolean(value) => Some(value.to_string().into()),
            _ => Some(print_expr(&Expr::Value(value.clone())).into()),
        }
    }

    fn number(&self, digits: &str) -> Option<Text> {
        let ty = number_literal(digits).ok()?.ty;
        let printed = self.constant_text(digits, ty);
        let is_bare = ty.ty == SqlType::Int4 || printed.contains('.');
        Some(match is_bare && !printed.starts_with('-') {
            true => printed.into(),
            false => self.constant(digits, ty),
        })
    }

    fn null(&self, ty: TypeMod) -> Text {
        format!("NULL::{}", self.type_name(ty)).into()
    }

    pub fn constant(&self, text: &str, ty: TypeMod) -> Text {
        let printed = self.constant_text(text, ty);
        let is_unsigned = printed.starts_with(|c: char| c.is_ascii_digit());
        match ty.ty {
            SqlType::Bool => (printed == "t").to_string().into(),
            SqlType::Int4 if is_unsigned => printed.into(),
            SqlType::Numeric if is_unsigned && printed.contains('.') && ty.typmod < 0 => {
                printed.into()
            }
            _ => format!("{}::{}", string(&printed), self.type_name(ty)).into(),
        }
    }

    /// Returns the output form of a constant.
    fn constant_text(&self, text: &str, ty: TypeMod) -> String {
        if ty.ty == SqlType::Regclass
            && let Some([schema, name]) = split_qualified(text).as_deref()
        {
            return self.visible_relation(schema, name);
        }
        let is_name = ty.ty.element().unwrap_or(ty.ty).names_object();
        // Fewer digits would change a floating-point constant.
        let settings = ValueSettings { extra_float_digits: 1, ..self.settings.clone() };
        match text::parse_for(ty, text, &settings) {
            Ok(value) if !is_name && !reads_clock(text, ty.ty) => {
                let mut printed = String::new();
                text::format(&value, ty.ty, &settings, &mut printed);
                printed
            }
            _ => text.to_owned(),
        }
    }

    pub fn sees_extensions(&self) -> bool {
        names::extension_prefix().is_empty()
    }

    pub fn type_name(&self, ty: TypeMod) -> String {
        names::value_type(&self.namespace.catalog, ty)
    }

    /// Returns the printed name if `ty` names a domain or an array of a domain.
    fn domain_name(&self, ty: &DataType) -> Option<String> {
        match ty {
            DataType::Array(ArrayElemTypeDef::SquareBracket(element, _)) => {
                Some(self.domain_name(element)? + "[]")
            }
            DataType::Custom(name, _) if data_type(ty).is_err() => {
                let mut parts = name_parts(name);
                let name = parts.pop()?;
                let found = self.namespace.user_type(parts.pop().as_deref(), &name)?;
                found.domain().map(|_| super::user_type_name(&self.namespace.catalog, &found))
            }
            _ => None,
        }
    }

    fn cast_to(&self, arg: Text, from: SqlType, to: TypeMod) -> Text {
        let is_function = to.typmod >= 0 || !(from.is_string() || to.ty.is_string());
        self.style.cast(arg, &self.type_name(to), is_function)
    }

    fn typed_constant(&self, value: &ValueWithSpan, ty: &DataType, whole: &Expr) -> Option<Text> {
        let to = self.resolution.type_of(whole).or_else(|| data_type(ty).ok())?;
        let text = match untyped_string(&value.value) {
            Some(text) if self.domain_name(ty).is_some() && has_interval_fields(to) => {
                return Some(format!("{}::{}", string(text), self.domain_name(ty)?).into());
            }
            Some(text) => self.constant(text, to),
            None => self.null(to),
        };
        Some(match self.domain_name(ty) {
            Some(domain) => self.style.cast(text, &domain, true),
            None => text,
        })
    }

    fn explicit_cast(&self, arg: &Expr, ty: &DataType, whole: &Expr) -> Option<Text> {
        let arg = without_parentheses(arg);
        if let Expr::Value(value) = arg
            && (value.value == Value::Null || untyped_string(&value.value).is_some())
        {
            return self.typed_constant(value, ty, whole);
        }
        if let Some(domain) = self.domain_name(ty) {
            return Some(self.style.cast(self.expr(arg)?, &domain, true));
        }
        self.converted(arg, self.resolution.type_of(whole).or_else(|| data_type(ty).ok())?)
    }

    /// Prints an explicit cast. The cast of an array constructor applies to its elements.
    fn converted(&self, arg: &Expr, to: TypeMod) -> Option<Text> {
        match (without_parentheses(arg), to.ty.element()) {
            (Expr::Array(array), Some(_)) if array.elem.is_empty() => {
                Some(Text::from("ARRAY[]::").then(self.type_name(to)))
            }
            (Expr::Array(array), Some(element)) => {
                let elements = array.elem.iter().map(|item| {
                    let is_array = matches!(item, Expr::Array(_))
                        || self.sql_type(item).is_some_and(|ty| ty.element().is_some());
                    self.converted(item, if is_array { to } else { TypeMod { ty: element, ..to } })
                });
                Some(Text::array(elements.collect::<Option<Vec<_>>>()?))
            }
            (Expr::Value(value), _) if let Some(text) = untyped_string(&value.value) => {
                Some(self.constant(text, to))
            }
            (Expr::Value(value), _) if value.value == Value::Null => Some(self.null(to)),
            (arg, _) => match self.resolution.type_of(arg) {
                Some(from) if from == to => self.expr(arg),
                from => Some(self.cast_to(self.expr(arg)?, from.unwrap_or(to).ty, to)),
            },
        }
    }

    fn chain(&self, mut expr: &Expr, operator: &BinaryOperator) -> Option<Text> {
        let mut terms = Vec::new();
        while let Expr::BinaryOp { left, op, right } = without_parentheses(expr)
            && op == operator
        {
            terms.push(self.expr_as(right, Some(SqlType::Bool))?);
            expr = left;
        }
        terms.push(self.expr_as(expr, Some(SqlType::Bool))?);
        terms.reverse();
        let shape = if *operator == BinaryOperator::And { Shape::And } else { Shape::Or };
        Some(self.style.junction(terms, shape))
    }

    /// Returns the printed name of an operator and the types of its operands.
    pub fn operator(
        &self,
        name: &str,
        left: Option<SqlType>,
        right: Option<SqlType>,
    ) -> (String, [Option<SqlType>; 2]) {
        let types = left.zip(right);
        let call = types.and_then(|(a, b)| registry::resolve_operator(name, Some(a), b).ok());
        let Some(call) = call else { return (name.to_owned(), [None, None]) };
        let is_hidden = operator_of(&call.signature).is_some_and(|it| it.is_of_extension)
            && !self.sees_extensions();
        let name = if is_hidden { format!("OPERATOR(public.{name})") } else { name.to_owned() };
        (name, [0, 1].map(|index| call.arg_types.get(index).copied()))
    }

    fn binary(&self, left: &Expr, name: &str, right: &Expr) -> Option<Text> {
        let (name, [a, b]) = self.operator(name, self.sql_type(left), self.sql_type(right));
        Some(self.style.binary(self.expr_as(left, a)?, &name, self.expr_as(right, b)?))
    }

    fn unary(&self, operator: &UnaryOperator, arg: &Expr) -> Option<Text> {
        match (operator, arg) {
            (UnaryOperator::Not, _) => Some(self.style.not(self.expr(arg)?)),
            (UnaryOperator::Minus, Expr::Value(value))
                if let Value::Number(digits, _) = &value.value =>
            {
                self.number(&format!("-{digits}"))
            }
            _ => Some(self.style.prefix(&operator.to_string(), self.expr(arg)?)),
        }
    }

    /// True if an expression reads a column of its own query.
    pub fn reads_own_column(&self, expr: &Expr) -> bool {
        let found = walk::expressions(expr, |inner| {
            let first = match inner {
                Expr::Identifier(name) => Some(name),
                Expr::CompoundIdentifier(parts) => parts.first(),
                _ => None,
            };
            match first.and_then(|name| self.resolution.references.get(&name.span)) {
                Some(reference) if !reference.is_outer => ControlFlow::Break(()),
                _ => ControlFlow::Continue(()),
            }
        });
        found.is_break()
    }

    /// Prints the constants of an IN list as one array, and compares other items one by one.
    fn in_list(&self, left: &Expr, list: &[Expr], is_negated: bool) -> Option<Text> {
        let (name, shape) = if is_negated { ("<>", Shape::And) } else { ("=", Shape::Or) };
        let (mut single, constants): (Vec<&Expr>, Vec<&Expr>) =
            list.iter().partition(|item| self.reads_own_column(item));
        let types = std::iter::once(left).chain(constants.iter().copied());
        let types: Option<Vec<SqlType>> = types.map(|expr| self.sql_type(expr)).collect();
        let common = types.and_then(|types| registry::common_type(&types, "IN").ok());
        let mut terms = Vec::new();
        match common.filter(|ty| constants.len() > 1 && ty.element().is_none()) {
            Some(common) if common != SqlType::Record => {
                let (name, [a, b]) = self.operator(name, self.sql_type(left), Some(common));
                let mut array = Text::array(self.all_as(constants, Some(common))?);
                if let Some(to) = b.filter(|ty| *ty != common).and_then(SqlType::array) {
                    array = self.cast_to(array, common, TypeMod::plain(to));
                }
                terms.push(self.style.quantified(self.expr_as(left, a)?, &name, is_negated, array));
            }
            _ => single = list.iter().collect(),
        }
        for item in single {
            terms.push(self.binary(left, name, item)?);
        }
        Some(self.style.junction(terms, shape))
    }

    fn quantified(&self, left: &Expr, name: &str, right: &Expr, is_all: bool) -> Option<Text> {
        if let Expr::Subquery(query) = without_parentheses(right) {
            return self.sublink(left, name, query, is_all);
        }
        let element = self.sql_type(right).map(|ty| ty.element().unwrap_or(ty));
        let (name, [a, b]) = self.operator(name, self.sql_type(left), element);
        let array = match without_parentheses(right) {
            // Without its cast, the subquery would provide the elements.
            Expr::Cast { expr, .. } if matches!(without_parentheses(expr), Expr::Subquery(_)) => {
                let to = self.resolution.type_of(without_parentheses(right))?;
                let subquery = self.expr(expr)?;
                self.style.cast(subquery, &self.type_name(to), true)
            }
            _ => self.expr_as(right, b.and_then(SqlType::array))?,
        };
        Some(self.style.quantified(self.expr_as(left, a)?, &name, is_all, array))
    }

    pub fn subquery(&self, query: &Query) -> Option<Text> {
        Some(Text::from("(").query(self.query(query, Labels::HIDDEN)?).then(")"))
    }

    fn sublink(&self, left: &Expr, name: &str, query: &Query, is_all: bool) -> Option<Text> {
        let first = super::view::first_select(&query.body).and_then(|it| it.projection.first());
        let right = first.and_then(|item| match item {
            SelectItem::UnnamedExpr(expr) | SelectItem::ExprWithAlias { expr, .. } => {
                self.sql_type(expr)
            }
            _ => None,
        });
        let (name, [wanted, _]) = self.operator(name, self.sql_type(left), right);
        // The first operand of a set operation does not determine the type.
        let wanted = wanted.filter(|_| matches!(*query.body, SetExpr::Select(_)));
        let left = match without_parentheses(left) {
            Expr::Tuple(items) => Text::call("", self.list_items(items)?),
            left => self.style.operand(self.expr_as(left, wanted)?),
        };
        let words = match (name.as_str(), is_all) {
            ("=", false) => " IN ".to_owned(),
            (_, false) => format!(" {name} ANY "),
            (_, true) => format!(" {name} ALL "),
        };
        Some(left.then(words).then(self.subquery(query)?).in_parentheses().shaped(Shape::Operator))
    }

    fn case(
        &self,
        whole: &Expr,
        operand: Option<&Expr>,
        conditions: &[CaseWhen],
        otherwise: Option<&Expr>,
    ) -> Option<Text> {
        let ty = self.sql_type(whole);
        let operand = match operand {
            Some(operand) => Some(self.expr(operand)?),
            None => None,
        };
        let branches = conditions
            .iter()
            .map(|when| Some((self.expr(&when.condition)?, self.expr_as(&when.result, ty)?)));
        let otherwise = match otherwise {
            Some(otherwise) => self.expr_as(otherwise, ty)?,
            None => ty.map_or_else(|| "NULL".into(), |ty| self.null(TypeMod::plain(ty))),
        };
        Some(Text::case(operand, branches.collect::<Option<_>>()?, otherwise))
    }

    /// Prints subscripts and field selections.
    fn access(&self, root: &Expr, chain: &[AccessExpr]) -> Option<Text> {
        let mut text = match root {
            _ if let (Some(parameter), [AccessExpr::Subscript(_), ..]) =
                (self.parameter(root), chain) =>
            {
                parameter.in_parentheses()
            }
            Expr::Identifier(name) => name_of(name).into(),
            Expr::CompoundIdentifier(_) => self.expr(root)?,
            _ => self.expr(root)?.in_parentheses(),
        };
        let bound = |bound: &Option<Expr>| match bound {
            Some(bound) => self.expr(bound),
            None => Some(Text::default()),
        };
        for access in chain {
            text = match access {
                AccessExpr::Dot(Expr::Identifier(field)) => text.then(".").then(name_of(field)),
                AccessExpr::Dot(_) => return None,
                AccessExpr::Subscript(Subscript::Index { index }) => {
                    text.then("[").then(self.expr(index)?).then("]")
                }
                AccessExpr::Subscript(Subscript::Slice { lower_bound, upper_bound, .. }) => {
                    let bounds = bound(lower_bound)?.then(":").then(bound(upper_bound)?);
                    text.then("[").then(bounds).then("]")
                }
            };
        }
        Some(text)
    }
}

/// Quotes a string for `standard_conforming_strings = on`.
pub(super) fn string(text: &str) -> String {
    format!("'{}'", text.replace('\'', "''"))
}
