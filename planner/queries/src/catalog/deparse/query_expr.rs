//! Lowers the expressions of a query for the printer: with typed constants and implicit casts,
//! and with operators in the place of LIKE, BETWEEN and IN.

use std::ops::ControlFlow;

use cortex_functions::registry::{self, CastContext};
use cortex_shard_api::{
    SqlType, TypeMod,
    value::{ValueSettings, text},
};
use cortex_sql_parser::{array_types::element_type, print_expr, walk};
use sqlparser::ast::{
    AccessExpr, BinaryOperator, CaseWhen, DataType, Expr, Ident, InTarget, Query, SelectItem,
    SetExpr, Subscript, UnaryOperator, Value, ValueWithSpan,
};

use super::{
    layout::{Text, deeper},
    names,
    node::{Node, Operator},
    operator_of,
    query::{QueryPrinter, name_of, without_parentheses},
};
use crate::{
    bind::{
        operators::operator_name,
        resolution::{FromRelation, name_parts, untyped_string},
        spelled_out::reads_clock,
        types::{data_type, has_interval_fields, number_literal},
    },
    catalog::{UserType, naming::split_qualified},
};

impl<'a> QueryPrinter<'a> {
    pub fn node(&self, expr: &Expr) -> Option<Node<'a>> {
        deeper(|| self.form(without_parentheses(expr)))
    }

    pub fn sql_type(&self, expr: &Expr) -> Option<SqlType> {
        self.resolution.type_of(without_parentheses(expr)).map(|ty| ty.ty)
    }

    /// Lowers an expression with the implicit cast to the type that its context needs.
    pub fn node_as(&self, expr: &Expr, wanted: Option<SqlType>) -> Option<Node<'a>> {
        let wanted = wanted.filter(|ty| !matches!(ty, SqlType::Unknown | SqlType::Record));
        if let (Expr::Value(value), Some(ty)) = (without_parentheses(expr), wanted)
            && value.value == Value::Null
        {
            return Some(Node::Constant(None, TypeMod::plain(ty)));
        }
        let node = self.node(expr)?;
        Some(match (self.sql_type(expr), wanted) {
            (Some(from), Some(to))
                if from != to
                    && from != SqlType::Unknown
                    && registry::can_cast(from, to, CastContext::Implicit) =>
            {
                node.cast(from, TypeMod::plain(to))
            }
            _ => node,
        })
    }

    pub fn nodes_as<'e>(
        &self,
        exprs: impl IntoIterator<Item = &'e Expr>,
        wanted: Option<SqlType>,
    ) -> Option<Vec<Node<'a>>> {
        exprs.into_iter().map(|expr| self.node_as(expr, wanted)).collect()
    }

    /// Returns the name and the FROM item of a whole row, which may be cast to `record`.
    pub fn whole_row<'e>(&self, expr: &'e Expr) -> Option<(&'e Ident, &FromRelation)> {
        match without_parentheses(expr) {
            cast @ Expr::Cast { expr: row, .. } if self.sql_type(cast) == Some(SqlType::Record) => {
                self.whole_row(row)
            }
            other => self.resolution.whole_row(other),
        }
    }

    /// Lowers an item of a row constructor or of VALUES.
    fn row_field(&self, expr: &Expr) -> Option<Node<'a>> {
        self.typed_row(expr).map(Node::Atom).or_else(|| self.node(expr))
    }

    pub fn row_fields<'e>(
        &self,
        exprs: impl IntoIterator<Item = &'e Expr>,
    ) -> Option<Vec<Node<'a>>> {
        exprs.into_iter().map(|expr| self.row_field(expr)).collect()
    }

    fn form(&self, expr: &Expr) -> Option<Node<'a>> {
        let test =
            |arg: &Expr, words: &'static str| Some(Node::Test(self.node(arg)?.into(), words));
        if let Some((name, _)) = self.whole_row(expr) {
            return Some(Node::atom(format!("{}.*", name_of(name))));
        }
        match expr {
            _ if let Some(parameter) = self.parameter(expr) => Some(Node::Atom(parameter)),
            Expr::Identifier(name) if self.resolution.references.contains_key(&name.span) => {
                Some(Node::Column(name_of(name)))
            }
            Expr::CompoundIdentifier(parts) => {
                Some(Node::Column(Vec::from_iter(parts.iter().map(name_of)).join(".")))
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
                Some(
                    Node::Distinct(Box::new([self.node_as(left, a)?, self.node_as(right, b)?]))
                        .negated_if(is_negated),
                )
            }
            Expr::Between { expr: arg, negated, low, high } => {
                let (above, below) = if *negated { ("<", ">") } else { (">=", "<=") };
                let terms = vec![self.binary(arg, above, low)?, self.binary(arg, below, high)?];
                Some(if *negated { Node::Or(terms) } else { Node::And(terms) })
            }
            Expr::Like { negated, expr: arg, pattern, escape_char: None, any: false } => {
                self.binary(arg, if *negated { "!~~" } else { "~~" }, pattern)
            }
            Expr::ILike { negated, expr: arg, pattern, escape_char: None, any: false } => {
                self.binary(arg, if *negated { "!~~*" } else { "~~*" }, pattern)
            }
            Expr::In { expr: arg, target: InTarget::List(list), negated, global: false } => {
                self.in_list(arg, list, *negated)
            }
            Expr::AnyOp { left, compare_op, right, .. } => {
                self.quantified(left, &operator_name(compare_op), right, false)
            }
            Expr::AllOp { left, compare_op, right } => {
                self.quantified(left, &operator_name(compare_op), right, true)
            }
            Expr::In {
                expr: left,
                target: InTarget::Subquery(subquery),
                negated,
                global: false,
            } => Some(self.sublink(left, "=", subquery, false)?.negated_if(*negated)),
            Expr::Exists { subquery, negated } => {
                Some(Node::Exists(self.subquery(subquery)?).negated_if(*negated))
            }
            Expr::Subquery(query) => Some(Node::Subquery(self.subquery(query)?)),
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
                Some(Node::Array(self.nodes_as(&array.elem, element)?))
            }
            Expr::Tuple(items) => Some(Node::Row(self.row_fields(items)?, None)),
            Expr::Collate { expr: arg, collation } => {
                let name = cortex_sql_parser::collation::qualified(collation);
                let collation =
                    self.namespace.collation(name.schema.as_deref(), &name.name).ok()?;
                let name = super::collation_name(&self.namespace.catalog, collation);
                Some(Node::Collate(self.node(arg)?.into(), name))
            }
            Expr::CompoundFieldAccess { root, access_chain } => self.access(root, access_chain),
            other => self.call(other).or_else(|| Some(self.as_written(other))),
        }
    }

    /// Keeps syntax that has no rule here.
    fn as_written(&self, expr: &Expr) -> Node<'a> {
        let text = Text::from(print_expr(expr));
        match expr {
            Expr::Function(_) | Expr::Identifier(_) | Expr::QualifiedWildcard(..) => {
                Node::Atom(text)
            }
            _ => Node::Atom(text.in_parentheses()),
        }
    }

    fn value(&self, value: &ValueWithSpan) -> Option<Node<'a>> {
        if let Some(text) = untyped_string(&value.value) {
            return Some(match self.resolution.constant_type(value) {
                Some(ty) => self.constant(text, ty),
                None => untyped(text),
            });
        }
        match &value.value {
            Value::Number(digits, _) => self.number(digits),
            Value::Boolean(value) => {
                Some(self.constant(&value.to_string(), TypeMod::plain(SqlType::Bool)))
            }
            _ => Some(Node::atom(print_expr(&Expr::Value(value.clone())))),
        }
    }

    fn number(&self, digits: &str) -> Option<Node<'a>> {
        Some(self.constant(digits, TypeMod::plain(number_literal(digits).ok()?.ty.ty)))
    }

    pub fn constant(&self, text: &str, ty: TypeMod) -> Node<'a> {
        Node::Constant(Some(self.constant_text(text, ty)), ty)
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

    /// Returns the domain that `ty` names, and whether `ty` is an array of it.
    fn domain_of(&self, ty: &DataType) -> Option<(&'a UserType, bool)> {
        match ty {
            _ if let Some(element) = element_type(ty) => Some((self.domain_of(element)?.0, true)),
            DataType::Custom(name, _) if data_type(ty).is_err() => {
                let mut parts = name_parts(name);
                let name = parts.pop()?;
                let found = self.namespace.user_type(parts.pop().as_deref(), &name)?;
                found.domain()?;
                Some((&**self.namespace.catalog.types.get(&found.oid)?, false))
            }
            _ => None,
        }
    }

    fn typed_constant(
        &self,
        value: &ValueWithSpan,
        ty: &DataType,
        whole: &Expr,
    ) -> Option<Node<'a>> {
        let to = self.resolution.type_of(whole).or_else(|| data_type(ty).ok())?;
        let domain = self.domain_of(ty);
        let constant = match untyped_string(&value.value) {
            Some(text) if domain.is_some() && has_interval_fields(to) => untyped(text),
            Some(text) => self.constant(text, to),
            None => Node::Constant(None, to),
        };
        Some(match domain {
            Some((domain, is_array)) => Node::DomainCast { arg: constant.into(), domain, is_array },
            None => constant,
        })
    }

    fn explicit_cast(&self, arg: &Expr, ty: &DataType, whole: &Expr) -> Option<Node<'a>> {
        let arg = without_parentheses(arg);
        if let Expr::Value(value) = arg
            && (value.value == Value::Null || untyped_string(&value.value).is_some())
        {
            return self.typed_constant(value, ty, whole);
        }
        if let Some((domain, is_array)) = self.domain_of(ty) {
            return Some(Node::DomainCast { arg: self.node(arg)?.into(), domain, is_array });
        }
        self.converted(arg, self.resolution.type_of(whole).or_else(|| data_type(ty).ok())?)
    }

    /// Lowers an explicit cast. The cast of an array constructor applies to its elements.
    fn converted(&self, arg: &Expr, to: TypeMod) -> Option<Node<'a>> {
        match (without_parentheses(arg), to.ty.element()) {
            (Expr::Array(array), Some(_)) if array.elem.is_empty() => Some(Node::EmptyArray(to)),
            (Expr::Array(array), Some(element)) => {
                let elements = array.elem.iter().map(|item| {
                    let is_array = matches!(item, Expr::Array(_))
                        || self.sql_type(item).is_some_and(|ty| ty.element().is_some());
                    self.converted(item, if is_array { to } else { TypeMod { ty: element, ..to } })
                });
                Some(Node::Array(elements.collect::<Option<Vec<_>>>()?))
            }
            (Expr::Value(value), _) if let Some(text) = untyped_string(&value.value) => {
                Some(self.constant(text, to))
            }
            (Expr::Value(value), _) if value.value == Value::Null => Some(Node::Constant(None, to)),
            (arg, _) => match self.resolution.type_of(arg) {
                Some(from) if from == to && !self.resolution.has_domain(arg) => self.node(arg),
                from => Some(self.node(arg)?.cast(from.unwrap_or(to).ty, to)),
            },
        }
    }

    fn chain(&self, mut expr: &Expr, operator: &BinaryOperator) -> Option<Node<'a>> {
        let mut terms = Vec::new();
        while let Expr::BinaryOp { left, op, right } = without_parentheses(expr)
            && op == operator
        {
            terms.push(self.node_as(right, Some(SqlType::Bool))?);
            expr = left;
        }
        terms.push(self.node_as(expr, Some(SqlType::Bool))?);
        terms.reverse();
        Some(if *operator == BinaryOperator::And { Node::And(terms) } else { Node::Or(terms) })
    }

    /// Returns an operator and the types of its operands.
    pub fn operator(
        &self,
        name: &str,
        left: Option<SqlType>,
        right: Option<SqlType>,
    ) -> (Operator, [Option<SqlType>; 2]) {
        let types = left.zip(right);
        let call = types.and_then(|(a, b)| registry::resolve_operator(name, Some(a), b).ok());
        let is_of_extension = call
            .as_ref()
            .and_then(|it| operator_of(&it.signature))
            .is_some_and(|it| it.is_of_extension);
        let types = [0, 1].map(|index: usize| call.as_ref()?.arg_types.get(index).copied());
        (Operator { name: name.to_owned(), is_of_extension }, types)
    }

    fn binary(&self, left: &Expr, name: &str, right: &Expr) -> Option<Node<'a>> {
        let (operator, [a, b]) = self.operator(name, self.sql_type(left), self.sql_type(right));
        Some(Node::Binary(operator, Box::new([self.node_as(left, a)?, self.node_as(right, b)?])))
    }

    fn unary(&self, operator: &UnaryOperator, arg: &Expr) -> Option<Node<'a>> {
        match (operator, arg) {
            (UnaryOperator::Not, _) => Some(Node::Not(self.node(arg)?.into())),
            (UnaryOperator::Minus, Expr::Value(value))
                if let Value::Number(digits, _) = &value.value =>
            {
                self.number(&format!("-{digits}"))
            }
            _ => {
                let operator = Operator { name: operator.to_string(), is_of_extension: false };
                Some(Node::Prefix(operator, self.node(arg)?.into()))
            }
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

    /// Lowers the constants of an IN list to one array, and compares other items one by one.
    fn in_list(&self, left: &Expr, list: &[Expr], is_negated: bool) -> Option<Node<'a>> {
        let name = if is_negated { "<>" } else { "=" };
        let (mut single, constants): (Vec<&Expr>, Vec<&Expr>) =
            list.iter().partition(|item| self.reads_own_column(item));
        let types = std::iter::once(left).chain(constants.iter().copied());
        let types: Option<Vec<SqlType>> = types.map(|expr| self.sql_type(expr)).collect();
        let common = types.and_then(|types| registry::common_type(&types, "IN").ok());
        let mut terms = Vec::new();
        match common.filter(|ty| constants.len() > 1 && ty.element().is_none()) {
            Some(common) if common != SqlType::Record => {
                let (operator, [a, b]) = self.operator(name, self.sql_type(left), Some(common));
                let mut array = Node::Array(self.nodes_as(constants, Some(common))?);
                if let Some(to) = b.filter(|ty| *ty != common).and_then(SqlType::array) {
                    array = array.cast(common, TypeMod::plain(to));
                }
                let args = Box::new([self.node_as(left, a)?, array]);
                terms.push(Node::Quantified { operator, is_all: is_negated, args });
            }
            _ => single = list.iter().collect(),
        }
        for item in single {
            terms.push(self.binary(left, name, item)?);
        }
        Some(if is_negated { Node::And(terms) } else { Node::Or(terms) })
    }

    fn quantified(&self, left: &Expr, name: &str, right: &Expr, is_all: bool) -> Option<Node<'a>> {
        if let Expr::Subquery(query) = without_parentheses(right) {
            return self.sublink(left, name, query, is_all);
        }
        let element = self.sql_type(right).map(|ty| ty.element().unwrap_or(ty));
        let (operator, [a, b]) = self.operator(name, self.sql_type(left), element);
        let array = match without_parentheses(right) {
            // Without its cast, the subquery would provide the elements.
            Expr::Cast { expr, .. } if matches!(without_parentheses(expr), Expr::Subquery(_)) => {
                let to = self.resolution.type_of(without_parentheses(right))?;
                self.node(expr)?.cast(to.ty, to)
            }
            _ => self.node_as(right, b.and_then(SqlType::array))?,
        };
        Some(Node::Quantified { operator, is_all, args: Box::new([self.node_as(left, a)?, array]) })
    }

    fn sublink(&self, left: &Expr, name: &str, query: &Query, is_all: bool) -> Option<Node<'a>> {
        let first = super::view::first_select(&query.body).and_then(|it| it.projection.first());
        let right = first.and_then(|item| match item {
            SelectItem::UnnamedExpr(expr) | SelectItem::ExprWithAlias { expr, .. } => {
                self.sql_type(expr)
            }
            _ => None,
        });
        let (operator, [wanted, _]) = self.operator(name, self.sql_type(left), right);
        // The first operand of a set operation does not determine the type.
        let wanted = wanted.filter(|_| matches!(*query.body, SetExpr::Select(_)));
        let value = Box::new(self.node_as(left, wanted)?);
        Some(Node::Sublink { operator, is_all, value, query: self.subquery(query)? })
    }

    fn case(
        &self,
        whole: &Expr,
        operand: Option<&Expr>,
        conditions: &[CaseWhen],
        otherwise: Option<&Expr>,
    ) -> Option<Node<'a>> {
        let ty = self.sql_type(whole);
        let operand = match operand {
            Some(operand) => Some(Box::new(self.node(operand)?)),
            None => None,
        };
        let branches = conditions
            .iter()
            .map(|when| Some([self.node(&when.condition)?, self.node_as(&when.result, ty)?]));
        let otherwise = match otherwise {
            Some(otherwise) => self.node_as(otherwise, ty)?,
            None => {
                ty.map_or_else(|| Node::atom("NULL"), |ty| Node::Constant(None, TypeMod::plain(ty)))
            }
        };
        Some(Node::Case {
            operand,
            branches: branches.collect::<Option<_>>()?,
            otherwise: otherwise.into(),
        })
    }

    /// Lowers subscripts and field selections.
    fn access(&self, root: &Expr, mut chain: &[AccessExpr]) -> Option<Node<'a>> {
        let mut node = match root {
            _ if let (Some(parameter), [AccessExpr::Subscript(_), ..]) =
                (self.parameter(root), chain) =>
            {
                Node::Atom(parameter)
            }
            Expr::Identifier(name) => Node::Column(name_of(name)),
            _ => self.node(root)?,
        };
        // The parser reads `t.a[1]` as a field of `t`.
        while let (Node::Column(name), [AccessExpr::Dot(Expr::Identifier(part)), rest @ ..]) =
            (&mut node, chain)
            && !matches!(root, Expr::Nested(_))
        {
            *name = format!("{name}.{}", name_of(part));
            chain = rest;
        }
        let limit = |limit: &Option<Expr>| match limit {
            Some(limit) => self.node(limit).map(Some),
            None => Some(None),
        };
        let dimension = |access: &AccessExpr| match access {
            AccessExpr::Dot(_) => None,
            AccessExpr::Subscript(Subscript::Index { index }) => {
                Some(vec![Some(self.node(index)?)])
            }
            AccessExpr::Subscript(Subscript::Slice { lower_bound, upper_bound, .. }) => {
                Some(vec![limit(lower_bound)?, limit(upper_bound)?])
            }
        };
        for step in chain
            .chunk_by(|a, b| matches!((a, b), (AccessExpr::Subscript(_), AccessExpr::Subscript(_))))
        {
            node = match step {
                [AccessExpr::Dot(Expr::Identifier(field))] => {
                    Node::Field(node.into(), name_of(field))
                }
                _ => Node::Subscripts(
                    node.into(),
                    step.iter().map(dimension).collect::<Option<_>>()?,
                ),
            };
        }
        Some(node)
    }
}

fn untyped(text: &str) -> Node<'static> {
    Node::Constant(Some(text.to_owned()), TypeMod::plain(SqlType::Unknown))
}
