//! Lowers the bound expressions of checks, defaults, generated columns and indexes for the printer.
//!
//! The binder expands IN, NULLIF, GREATEST and LEAST into comparisons. They are recognized here by
//! their structure, because tools compare the printed text with the SQL that they generated.

use cortex_functions::{registry, scalar::repeated::spelled_out};
use cortex_shard_api::{
    Datum, Oid, ScalarExpr, SqlType, TypeMod,
    revision::as_written,
    value::{
        ValueSettings, record,
        row_type::{RowTypeId, RowTypes},
        text,
        text_search::object_name,
    },
};

use super::{
    Deparser, OperatorName, clock_word, is_subscript, key_of_string,
    layout::deeper,
    node::{Callee, Node, Syntax},
    operator_of,
    printer::Printer,
    quote, relation_name, with_schemas,
};
use crate::{
    bind::{enum_calls::EnumCall, routines::signature::unmodified, types::holds_enum},
    catalog::{
        domain_casts::DomainCast,
        routines::{DeclaredType, ParameterMode, Routine},
        schema_objects::class_named_by,
        written_calls::{WrittenCall, marked_collation},
    },
    query::expr::function_name,
};

impl<'a> Deparser<'a> {
    /// Prints a whole expression. An implicit cast at the top is not shown.
    pub fn top(&self, expr: &ScalarExpr) -> String {
        self.printer().print(self.node(uncast(&spelled_out(expr)))).render(0)
    }

    /// Prints an expression for the binder. The text has the same meaning in every search path.
    pub fn rebindable(&self, expr: &ScalarExpr) -> String {
        with_schemas(true, || self.top(expr))
    }

    pub(super) fn index_key(&self, key: &ScalarExpr) -> String {
        self.printer().index_key(self.node(uncast(&spelled_out(key)))).render(0)
    }

    fn printer(&self) -> Printer<'a> {
        Printer { catalog: self.catalog, pretty: self.pretty }
    }

    pub(super) fn all<'e>(&self, exprs: impl IntoIterator<Item = &'e ScalarExpr>) -> Vec<Node<'a>> {
        exprs.into_iter().map(|expr| self.node(expr)).collect()
    }

    fn pair(&self, left: &ScalarExpr, right: &ScalarExpr) -> Box<[Node<'a>; 2]> {
        Box::new([self.node(left), self.node(right)])
    }

    pub(super) fn node(&self, expr: &ScalarExpr) -> Node<'a> {
        deeper(|| self.form(expr))
    }

    fn form(&self, expr: &ScalarExpr) -> Node<'a> {
        match expr {
            ScalarExpr::Literal { value, ty } => self.literal(value, *ty),
            ScalarExpr::Column { position, .. } => {
                Node::Column(match self.columns.get(*position) {
                    Some(name) if name.is_empty() => "VALUE".to_owned(),
                    Some(name) if let Some(text) = name.strip_prefix(super::VERBATIM) => {
                        text.to_owned()
                    }
                    name => name.map(|name| quote(name)).unwrap_or_default(),
                })
            }
            ScalarExpr::Parameter { index, .. } => Node::atom(format!("${}", index + 1)),
            ScalarExpr::Call { function, args, .. }
                if let Some(node) = self.routine_or_field(function, args) =>
            {
                node
            }
            // EXPLAIN must not show the weights of the words.
            ScalarExpr::Call { function, args, .. }
                if &**function == cortex_functions::terms::bm25::DISTANCE_SIGNATURE =>
            {
                self.built_in("bm25", &args[..1])
            }
            ScalarExpr::Call { function, args, ty } => match key_of_string(function, args) {
                Some((value, None)) => self.node(value),
                Some((value, Some(id))) => self.collate(value, id),
                None => self.call(&as_written(function), args, *ty),
            },
            ScalarExpr::Cast { arg, to, explicit: true }
                if let Some(word) = clock_word(arg, *to) =>
            {
                Node::atom(word)
            }
            ScalarExpr::Cast { arg, to, .. } => self.node(arg).cast(arg.ty().ty, *to),
            ScalarExpr::And(terms) => Node::And(self.all(terms)),
            ScalarExpr::Or(terms) => {
                self.in_list(terms, false).unwrap_or_else(|| Node::Or(self.all(terms)))
            }
            ScalarExpr::Not(arg) => match &**arg {
                ScalarExpr::IsNull(arg) => Node::Test(self.node(arg).into(), "IS NOT NULL"),
                ScalarExpr::Or(terms) if let Some(node) = self.in_list(terms, true) => node,
                arg => self
                    .truth_test(arg, ["IS NOT FALSE", "IS NOT TRUE"])
                    .unwrap_or_else(|| Node::Not(self.node(arg).into())),
            },
            ScalarExpr::IsNull(arg) => Node::Test(self.node(arg).into(), "IS NULL"),
            ScalarExpr::Case { .. } if let Some((call, _)) = EnumCall::of(expr) => {
                self.built_in(call.name(), &[ScalarExpr::literal(Datum::Null, call.ty)])
            }
            ScalarExpr::Case { .. }
                if let Some(WrittenCall { routine, args, body }) = WrittenCall::of(expr) =>
            {
                let call = match routine {
                    Some(routine) => {
                        self.routine_call(routine, &Vec::from_iter(args.into_iter().cloned()))
                    }
                    None => self.in_keyword_syntax(body),
                };
                call.unwrap_or_else(|| self.node(body))
            }
            ScalarExpr::Case { .. } if let Some((value, collation)) = marked_collation(expr) => {
                self.collate(value, collation)
            }
            ScalarExpr::Case { branches, otherwise, ty } => self
                .domain_cast(expr)
                .unwrap_or_else(|| self.case(branches, otherwise.as_deref(), *ty)),
            ScalarExpr::Coalesce { args, .. } => self
                .truth_test(expr, ["IS FALSE", "IS TRUE"])
                .unwrap_or_else(|| Node::keyword("COALESCE", self.all(args))),
            ScalarExpr::IsDistinct { left, right, negated, .. } => {
                Node::Distinct(self.pair(left, right)).negated_if(*negated)
            }
            ScalarExpr::Array { elements, ty } if elements.is_empty() => Node::EmptyArray(*ty),
            ScalarExpr::Array { elements, .. } => Node::Array(self.all(elements)),
        }
    }

    /// Recognizes IS FALSE and IS TRUE of a check, which the binder stores as a marked COALESCE.
    fn truth_test(&self, expr: &ScalarExpr, words: [&'static str; 2]) -> Option<Node<'a>> {
        let ScalarExpr::Coalesce { args, .. } = expr else { return None };
        let (arg, words) = match args.as_slice() {
            [ScalarExpr::Not(arg), ScalarExpr::And(mark)] if mark.len() == 1 => (&**arg, words[0]),
            [arg, ScalarExpr::And(mark)] if mark.len() == 1 => (arg, words[1]),
            _ => return None,
        };
        Some(Node::Test(self.node(arg).into(), words))
    }

    /// Lowers equalities of one value with several constants to `= ANY`, or negated to `<> ALL`.
    fn in_list(&self, terms: &[ScalarExpr], is_negated: bool) -> Option<Node<'a>> {
        let (operator, left, _) = comparison(terms.first()?).filter(|it| it.0.name == "=")?;
        let items = terms.iter().map(|term| {
            let (other, value, item) = comparison(term)?;
            let is_constant = cortex_functions::scalar::columns_of(item).is_empty();
            (other.name == "=" && value.is_same(left) && is_constant).then_some(item)
        });
        let items: Vec<&ScalarExpr> = items.collect::<Option<_>>()?;
        let ty = items[0].ty().ty;
        if items.len() < 2 || ty.element().is_some() || items.iter().any(|it| it.ty().ty != ty) {
            return None;
        }
        // The list of a varchar column has that type, and is cast to text as a whole.
        let as_varchar = items.iter().map(|item| match item {
            ScalarExpr::Literal { value, .. }
                if ty == SqlType::Text && uncast(left).ty().ty == SqlType::Varchar =>
            {
                Some(self.literal(value, TypeMod::plain(SqlType::Varchar)))
            }
            _ => None,
        });
        let array = match as_varchar.collect::<Option<Vec<_>>>() {
            Some(items) => {
                Node::Array(items).cast(SqlType::Varchar.array()?, TypeMod::plain(ty.array()?))
            }
            None => Node::Array(self.all(items.iter().copied())),
        };
        let name = if is_negated { "<>" } else { "=" };
        let operator = OperatorName { name, ..operator }.into();
        Some(Node::Quantified {
            operator,
            is_all: is_negated,
            args: Box::new([self.node(left), array]),
        })
    }

    fn case(
        &self,
        branches: &[(ScalarExpr, ScalarExpr)],
        otherwise: Option<&ScalarExpr>,
        ty: TypeMod,
    ) -> Node<'a> {
        if let ([(test, ScalarExpr::Literal { value: Datum::Null, .. })], Some(value)) =
            (branches, otherwise)
            && let Some((OperatorName { name: "=", .. }, left, right)) = comparison(test)
            && uncast(left).is_same(value)
        {
            return Node::keyword("NULLIF", self.all([value, right]));
        }
        if let Some(name) = extreme(branches).filter(|_| otherwise.is_none()) {
            return Node::keyword(name, self.all(branches.iter().map(|it| &it.1)));
        }
        let branches = branches.iter().map(|(test, value)| [self.node(test), self.node(value)]);
        let otherwise = otherwise.map_or(Node::Constant(None, unmodified(ty)), |it| self.node(it));
        Node::Case { operand: None, branches: branches.collect(), otherwise: otherwise.into() }
    }

    fn call(&self, function: &str, args: &[ScalarExpr], ty: TypeMod) -> Node<'a> {
        let written = without_label_casts(function, args);
        let args = written.as_deref().unwrap_or(args);
        if let Some((word @ ("any" | "all"), inner)) = function.split_once(':')
            && let (Some(operator), [left, array]) = (operator_of(inner), args)
        {
            let (operator, args) = (operator.into(), self.pair(left, array));
            return Node::Quantified { operator, is_all: word == "all", args };
        }
        if let (true, [array, subscripts @ ..]) = (is_subscript(function), args) {
            return self.subscripted(array, subscripts, function.starts_with("array_slice("));
        }
        let name = function.split_once('(').map_or(function, |(name, _)| name);
        match (operator_of(function), args) {
            (Some(operator), [left, right]) => {
                Node::Binary(operator.into(), self.pair(left, right))
            }
            (Some(operator), [arg]) => Node::Prefix(operator.into(), self.node(arg).into()),
            (_, [_, _, fields @ ..]) if name == "cortex_record" => {
                Node::Row(self.all(fields), self.catalog.row_type_name(ty).map(|_| ty))
            }
            (_, []) if name == "current_user" => Node::atom("CURRENT_USER"),
            (_, [ScalarExpr::Literal { value: Datum::Text(field), .. }, arg])
                if name == "extract" && field.bytes().all(|it| it.is_ascii_lowercase()) =>
            {
                Node::Call(Callee::Syntax(Syntax::Extract(field.to_string())), self.all([arg]))
            }
            _ if matches!(name, "greatest" | "least") => Node::keyword(name, self.all(args)),
            _ => self.expanded_call(name, args).unwrap_or_else(|| self.built_in(name, args)),
        }
    }

    pub(super) fn built_in(&self, name: &str, args: &[ScalarExpr]) -> Node<'a> {
        Node::Call(Callee::BuiltIn(name.to_owned(), types_of(args)), self.all(args))
    }

    /// Lowers a call that was written with keywords. Its arguments show no implicit casts.
    fn in_keyword_syntax(&self, call: &ScalarExpr) -> Option<Node<'a>> {
        let ScalarExpr::Call { function, args, .. } = call else { return None };
        let syntax = match function_name(function) {
            "btrim" => Syntax::Trim("BOTH"),
            "ltrim" => Syntax::Trim("LEADING"),
            "rtrim" => Syntax::Trim("TRAILING"),
            "timezone" => Syntax::AtTimeZone,
            "position" => Syntax::Position,
            "overlay" => Syntax::Overlay,
            "substring" if args.get(1)?.ty().ty == SqlType::Int4 => Syntax::Substring,
            "substring" if args.len() == 3 => Syntax::Similar,
            _ => return None,
        };
        Some(Node::Call(Callee::Syntax(syntax), self.all(args.iter().map(uncast))))
    }

    fn collate(&self, value: &ScalarExpr, id: &str) -> Node<'a> {
        let collation = cortex_shard_api::collation::Collation::from_id(id);
        let name =
            collation.map_or_else(|| id.to_owned(), |it| super::collation_name(self.catalog, it));
        Node::Collate(self.node(value).into(), name)
    }

    fn routine_call(&self, routine: Oid, args: &[ScalarExpr]) -> Option<Node<'a>> {
        let routine = self.catalog.routines.get(&routine)?;
        // A stored expression has no domains, so only casts keep a restore from choosing another
        // overload, or a cast to the type of this name.
        let has_domain = |it: &Routine| it.inputs().any(|it| it.ty.domain().is_some());
        let overloads = || self.catalog.routines_named(&routine.name);
        let needs_casts = overloads().nth(1).is_some() && overloads().any(|it| has_domain(it))
            || self.catalog.type_by_name(routine.schema, &routine.name).is_some();
        let nodes = routine.inputs().zip(args).map(|(parameter, arg)| match parameter.mode {
            ParameterMode::Variadic => Node::VariadicArgument(self.node(arg).into()),
            _ if needs_casts => self.cast_argument(arg, parameter.ty),
            _ => self.node(arg),
        });
        Some(Node::Call(Callee::Routine(routine, types_of(args)), nodes.collect()))
    }

    /// Returns an argument with a cast to the type of its parameter.
    fn cast_argument(&self, arg: &ScalarExpr, declared: DeclaredType) -> Node<'a> {
        let (node, ty) = (self.node(arg), arg.ty().ty);
        match (node, declared.domain()) {
            (node, Some(domain)) => node.cast_to_domain(self.catalog, domain),
            (node @ (Node::Cast { .. } | Node::Constant(..)), None) => node,
            (node, None) if declared.is_polymorphic() || record::is_in(ty) => node,
            (node, None) => node.cast(ty, ty.into()),
        }
    }

    /// Recognizes the call of a user's function, and a field of a named row.
    fn routine_or_field(&self, function: &str, args: &[ScalarExpr]) -> Option<Node<'a>> {
        match args {
            [row, ScalarExpr::Literal { value: Datum::Int4(at), .. }, _]
                if function.starts_with("cortex_field(") =>
            {
                let fields = self.catalog.row_fields(RowTypeId::of(row.ty())?)?;
                let name = quote(&fields.get(usize::try_from(*at).ok()?)?.name);
                Some(Node::Field(self.node(row).into(), name))
            }
            _ if let Some(call) = registry::CompiledCall::of(function) => {
                self.routine_call(call.routine, args)
            }
            _ => self.routine_call(registry::RoutineCall::of(function)?.routine, args),
        }
    }

    fn subscripted(
        &self,
        array: &ScalarExpr,
        subscripts: &[ScalarExpr],
        is_slice: bool,
    ) -> Node<'a> {
        let limit = |limit: &ScalarExpr| match limit {
            ScalarExpr::Literal { value: Datum::Null, .. } if is_slice => None,
            limit => Some(self.node(limit)),
        };
        let dimensions = subscripts
            .chunks(if is_slice { 2 } else { 1 })
            .map(|it| it.iter().map(limit).collect());
        Node::Subscripts(self.node(array).into(), dimensions.collect())
    }

    fn domain_cast(&self, expr: &ScalarExpr) -> Option<Node<'a>> {
        let DomainCast { domain, value } = DomainCast::of(expr)?;
        // A domain without constraints can be dropped while the predicate of an index names it.
        let Some(ty) = self.catalog.type_by_oid(domain) else { return Some(self.node(value)) };
        // The cast to the domain implies the cast to its base type.
        let operand = match value {
            ScalarExpr::Cast { arg, to, .. }
                if *to == ty.sql_type() && clock_word(arg, *to).is_none() =>
            {
                &**arg
            }
            value => value,
        };
        Some(self.node(operand).cast_to_domain(self.catalog, domain))
    }

    fn literal(&self, value: &Datum, ty: TypeMod) -> Node<'a> {
        let mut output = String::new();
        match value {
            Datum::Null => return Node::Constant(None, ty),
            Datum::Oid(oid) if let Some(name) = object_name(ty.ty, *oid) => output += name,
            Datum::Oid(oid)
                if class_named_by(ty.ty).is_some()
                    && let Some(name) = super::schema_object_name(self.catalog, Oid(*oid)) =>
            {
                output = name
            }
            Datum::Oid(oid) if ty.ty == SqlType::Regclass => {
                output = relation_name(self.catalog, Oid(*oid))
            }
            Datum::Oid(oid)
                if ty.ty == SqlType::Regtype
                    && let Some(name) = super::names::type_with_oid(self.catalog, Oid(*oid)) =>
            {
                output = name
            }
            _ => text::format(value, ty.ty, &ValueSettings::default(), &mut output),
        }
        // The binder has folded the cast of a number of another type.
        let is_folded = match ty.ty {
            SqlType::Numeric => ty.typmod >= 0 || !output.contains('.'),
            other => matches!(other, SqlType::Float4 | SqlType::Float8),
        };
        match is_folded && output.chars().all(|c| c.is_ascii_digit() || c == '.') {
            true => Node::atom(output).cast(SqlType::Numeric, ty),
            false => Node::Constant(Some(output), ty),
        }
    }
}

pub(super) fn types_of(args: &[ScalarExpr]) -> Vec<SqlType> {
    args.iter().map(|arg| arg.ty().ty).collect()
}

/// Removes implicit casts.
pub(super) fn uncast(mut expr: &ScalarExpr) -> &ScalarExpr {
    while let ScalarExpr::Cast { arg, explicit: false, .. } = expr {
        expr = arg;
    }
    expr
}

/// Removes the implicit casts that give the labels of enum values to a call that takes any type.
/// Returns `None` if there is no such cast, or if the call needs it.
fn without_label_casts(signature: &str, args: &[ScalarExpr]) -> Option<Vec<ScalarExpr>> {
    let is_label = |arg: &ScalarExpr| holds_enum(uncast(arg).ty().ty) && !holds_enum(arg.ty().ty);
    if !args.iter().any(is_label) {
        return None;
    }
    let args =
        Vec::from_iter(args.iter().map(|it| if is_label(it) { uncast(it) } else { it }.clone()));
    let call = match (operator_of(signature), &types_of(&args)[..]) {
        (Some(operator), [left, right]) => {
            registry::resolve_operator(operator.name, Some(*left), *right)
        }
        (_, types) => registry::resolve_function(function_name(signature), types),
    };
    call.is_ok_and(|it| it.signature == signature).then_some(args)
}

/// Returns the operator and the operands of a binary operation.
fn comparison(expr: &ScalarExpr) -> Option<(OperatorName, &ScalarExpr, &ScalarExpr)> {
    let ScalarExpr::Call { function, args, .. } = expr else { return None };
    let [left, right] = args.as_slice() else { return None };
    Some((operator_of(function)?, left, right))
}

/// Returns GREATEST or LEAST if each branch tests that its value beats all later values.
fn extreme(branches: &[(ScalarExpr, ScalarExpr)]) -> Option<&'static str> {
    let is_null = |test: &ScalarExpr, value: &ScalarExpr| matches!(test, ScalarExpr::IsNull(arg) if arg.is_same(value));
    let mut operator = None;
    for (index, (test, value)) in branches.iter().enumerate() {
        let terms = match test {
            ScalarExpr::And(terms) => terms.as_slice(),
            test => std::slice::from_ref(test),
        };
        let (ScalarExpr::Not(first), rest) = terms.split_first()? else { return None };
        let later = &branches[index + 1..];
        if !is_null(first, value) || rest.len() != later.len() {
            return None;
        }
        for (term, (_, other)) in rest.iter().zip(later) {
            let ScalarExpr::Or(alternatives) = term else { return None };
            let [absent, beats] = alternatives.as_slice() else { return None };
            let (found, left, right) = comparison(beats)?;
            let is_same =
                uncast(left).is_same(uncast(value)) && uncast(right).is_same(uncast(other));
            if !is_null(absent, other)
                || !is_same
                || *operator.get_or_insert(found.name) != found.name
            {
                return None;
            }
        }
    }
    match operator? {
        ">=" => Some("GREATEST"),
        "<=" => Some("LEAST"),
        _ => None,
    }
}
