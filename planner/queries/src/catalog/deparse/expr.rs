//! Prints the bound expressions of checks, defaults, generated columns and indexes.
//!
//! The binder expands IN, NULLIF, GREATEST and LEAST into comparisons. They are recognized here by
//! their structure, because tools compare the printed text with the SQL that they generated.

use cortex_functions::{registry, scalar::repeated::spelled_out};
use cortex_shard_api::{
    Datum, Oid, ScalarExpr, SqlType, TypeMod,
    revision::as_written,
    value::{ValueSettings, text},
};

use super::{
    Deparser, OperatorName, clock_word, is_subscript, key_of_string,
    layout::{Shape, Style, Text, deeper},
    names, operator_of,
    query_call::keyword_call,
    query_expr::string,
    quote, quote_function, relation_name, spelled, user_type_name, with_schemas,
};
use crate::{
    bind::syntax_marks::marked_collation,
    catalog::{domain_casts::DomainCast, routines::ParameterMode, written_calls::WrittenCall},
};

impl Deparser<'_> {
    /// Prints a whole expression. An implicit cast at the top is not shown.
    pub fn top(&self, expr: &ScalarExpr) -> String {
        self.expr(uncast(&spelled_out(expr))).render(0)
    }

    /// Prints an expression for the binder. The text has the same meaning in every search path.
    pub fn rebindable(&self, expr: &ScalarExpr) -> String {
        with_schemas(true, || self.top(expr))
    }

    fn style(&self) -> Style {
        Style { pretty: self.pretty }
    }

    fn all(&self, exprs: &[ScalarExpr]) -> Vec<Text> {
        exprs.iter().map(|expr| self.expr(expr)).collect()
    }

    fn expr(&self, expr: &ScalarExpr) -> Text {
        deeper(|| self.form(expr))
    }

    fn form(&self, expr: &ScalarExpr) -> Text {
        let style = self.style();
        match expr {
            ScalarExpr::Literal { value, ty } => self.literal(value, *ty).into(),
            ScalarExpr::Column { position, .. } => match self.columns.get(*position) {
                Some(name) if name.is_empty() => "VALUE".into(),
                Some(name) if let Some(text) = name.strip_prefix(super::VERBATIM) => {
                    text.to_owned().into()
                }
                name => name.map(|name| quote(name)).unwrap_or_default().into(),
            },
            ScalarExpr::Parameter { index, .. } => format!("${}", index + 1).into(),
            ScalarExpr::Call { function, args, ty }
                if let Some(text) = self.routine_or_row(function, args, *ty) =>
            {
                text
            }
            // EXPLAIN must not show the weights of the words.
            ScalarExpr::Call { function, args, .. }
                if &**function == cortex_functions::terms::bm25::DISTANCE_SIGNATURE =>
            {
                Text::call("bm25", self.all(&args[..1]))
            }
            ScalarExpr::Call { function, args, .. } => match key_of_string(function, args) {
                Some((value, None)) => self.expr(value),
                Some((value, Some(collation))) => style.collate(self.expr(value), collation),
                None => self.call(&as_written(function), args),
            },
            ScalarExpr::Cast { arg, to, explicit: true }
                if let Some(word) = clock_word(arg, *to) =>
            {
                word.into()
            }
            ScalarExpr::Cast { arg, to, .. } => self.cast(arg, *to),
            ScalarExpr::And(terms) => style.junction(self.all(terms), Shape::And),
            ScalarExpr::Or(terms) => self
                .in_list(terms, false)
                .unwrap_or_else(|| style.junction(self.all(terms), Shape::Or)),
            ScalarExpr::Not(arg) => match &**arg {
                ScalarExpr::IsNull(arg) => style.test(self.expr(arg), "IS NOT NULL"),
                ScalarExpr::Or(terms) if let Some(text) = self.in_list(terms, true) => text,
                arg => self.truth_test(arg, "IS NOT").unwrap_or_else(|| style.not(self.expr(arg))),
            },
            ScalarExpr::IsNull(arg) => style.test(self.expr(arg), "IS NULL"),
            ScalarExpr::Case { .. }
                if let Some(WrittenCall { routine, args, body }) = WrittenCall::of(expr) =>
            {
                let call = match routine {
                    Some(routine) => {
                        self.routine_call(routine, &Vec::from_iter(args.into_iter().cloned()))
                    }
                    None => self.in_keyword_syntax(body),
                };
                call.unwrap_or_else(|| self.expr(body))
            }
            ScalarExpr::Case { .. } if let Some((value, collation)) = marked_collation(expr) => {
                style.collate(self.expr(value), collation)
            }
            ScalarExpr::Case { branches, otherwise, ty } => self
                .domain_cast(expr)
                .unwrap_or_else(|| self.case(branches, otherwise.as_deref(), *ty)),
            ScalarExpr::Coalesce { args, .. } => self
                .truth_test(expr, "IS")
                .unwrap_or_else(|| Text::call("COALESCE", self.all(args))),
            ScalarExpr::IsDistinct { left, right, negated, .. } => {
                style.distinct(self.expr(left), self.expr(right), *negated)
            }
            ScalarExpr::Array { elements, ty } if elements.is_empty() => {
                format!("ARRAY[]::{}", self.type_name(*ty)).into()
            }
            ScalarExpr::Array { elements, .. } => Text::array(self.all(elements)),
        }
    }

    /// Prints IS TRUE and IS FALSE of a check, which the binder stores as a marked COALESCE.
    fn truth_test(&self, expr: &ScalarExpr, words: &str) -> Option<Text> {
        let ScalarExpr::Coalesce { args, .. } = expr else { return None };
        let (arg, value) = match args.as_slice() {
            [ScalarExpr::Not(arg), ScalarExpr::And(mark)] if mark.len() == 1 => (&**arg, "FALSE"),
            [arg, ScalarExpr::And(mark)] if mark.len() == 1 => (arg, "TRUE"),
            _ => return None,
        };
        Some(self.style().test(self.expr(arg), &format!("{words} {value}")))
    }

    /// Prints equalities of one value with several constants as `= ANY`, or negated as `<> ALL`.
    fn in_list(&self, terms: &[ScalarExpr], is_negated: bool) -> Option<Text> {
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
                Some(Text::from(self.literal(value, TypeMod::plain(SqlType::Varchar))))
            }
            _ => None,
        });
        let array = match as_varchar.collect::<Option<Vec<Text>>>() {
            Some(items) => self.style().cast(Text::array(items), "text[]", true),
            None => Text::array(items.iter().map(|item| self.expr(item))),
        };
        let name = if is_negated { "<>" } else { "=" };
        let operator = spelled(OperatorName { name, ..operator });
        Some(self.style().quantified(self.expr(left), &operator, is_negated, array))
    }

    fn case(
        &self,
        branches: &[(ScalarExpr, ScalarExpr)],
        otherwise: Option<&ScalarExpr>,
        ty: TypeMod,
    ) -> Text {
        if let ([(test, ScalarExpr::Literal { value: Datum::Null, .. })], Some(value)) =
            (branches, otherwise)
            && let Some((OperatorName { name: "=", .. }, left, right)) = comparison(test)
            && uncast(left).is_same(value)
        {
            return Text::call("NULLIF", [self.expr(value), self.expr(right)]);
        }
        if let Some(name) = extreme(branches).filter(|_| otherwise.is_none()) {
            return Text::call(name, branches.iter().map(|(_, value)| self.expr(value)));
        }
        let branches = branches.iter().map(|(test, value)| (self.expr(test), self.expr(value)));
        let otherwise = match otherwise {
            Some(otherwise) => self.expr(otherwise),
            None => self.literal(&Datum::Null, TypeMod::plain(ty.ty)).into(),
        };
        Text::case(None, branches.collect(), otherwise)
    }

    fn call(&self, function: &str, args: &[ScalarExpr]) -> Text {
        let style = self.style();
        if let Some((word @ ("any" | "all"), inner)) = function.split_once(':')
            && let (Some(operator), [left, array]) = (operator_of(inner), args)
        {
            let (left, array) = (self.expr(left), self.expr(array));
            return style.quantified(left, &spelled(operator), word == "all", array);
        }
        if let (true, [array, subscripts @ ..]) = (is_subscript(function), args) {
            return self.subscripted(array, subscripts, function.starts_with("array_slice("));
        }
        let name = function.split_once('(').map_or(function, |(name, _)| name);
        match (operator_of(function), args) {
            (Some(operator), [left, right]) => {
                style.binary(self.expr(left), &spelled(operator), self.expr(right))
            }
            (Some(operator), [arg]) => style.prefix(&spelled(operator), self.expr(arg)),
            (_, [_, _, fields @ ..]) if name == "cortex_record" => {
                Text::call("ROW", self.all(fields))
            }
            (_, []) if name == "current_user" => "CURRENT_USER".into(),
            (_, [ScalarExpr::Literal { value: Datum::Text(field), .. }, arg])
                if name == "extract" && field.bytes().all(|it| it.is_ascii_lowercase()) =>
            {
                Text::from(format!("EXTRACT({field} FROM ")).then(self.expr(arg)).then(")")
            }
            _ => {
                let prefix = names::function_prefix(self.catalog, name, &types_of(args));
                Text::call(&format!("{prefix}{}", quote_function(name)), self.all(args))
            }
        }
    }

    /// `a[1][2]`, `a[1:2]`, `(a || b)[1]`
    fn subscripted(&self, array: &ScalarExpr, subscripts: &[ScalarExpr], is_slice: bool) -> Text {
        let mut text = match array {
            ScalarExpr::Column { .. } => self.expr(array),
            _ => self.expr(array).in_parentheses(),
        };
        let bound = |bound: &ScalarExpr| match bound {
            ScalarExpr::Literal { value: Datum::Null, .. } if is_slice => Text::default(),
            bound => self.expr(bound),
        };
        for subscript in subscripts.chunks(if is_slice { 2 } else { 1 }) {
            text = text.then("[").then(Text::join(subscript.iter().map(bound), ":")).then("]");
        }
        text
    }

    fn cast(&self, arg: &ScalarExpr, to: TypeMod) -> Text {
        let name = self.type_name(to);
        if matches!(arg, ScalarExpr::Literal { value: Datum::Text(_), .. }) {
            return self.expr(arg).then("::").then(name);
        }
        let is_function = to.typmod >= 0 || !(arg.ty().ty.is_string() || to.ty.is_string());
        self.style().cast(self.expr(arg), &name, is_function)
    }

    fn domain_cast(&self, expr: &ScalarExpr) -> Option<Text> {
        let DomainCast { domain, value } = DomainCast::of(expr)?;
        // A domain without constraints can be dropped while the predicate of an index names it.
        let Some(ty) = self.catalog.type_by_oid(domain) else { return Some(self.expr(value)) };
        let name = user_type_name(self.catalog, ty) + if ty.oid == domain { "" } else { "[]" };
        // The cast to the domain implies the cast to its base type.
        let operand = match value {
            ScalarExpr::Cast { arg, to, .. }
                if *to == ty.sql_type() && clock_word(arg, *to).is_none() =>
            {
                &**arg
            }
            value => value,
        };
        Some(self.style().cast(self.expr(operand), &name, true))
    }

    fn type_name(&self, ty: TypeMod) -> String {
        names::value_type(self.catalog, ty)
    }

    fn literal(&self, value: &Datum, ty: TypeMod) -> String {
        let name = self.type_name(ty);
        let mut printed = String::new();
        match value {
            Datum::Null => return format!("NULL::{name}"),
            Datum::Bool(value) => return value.to_string(),
            Datum::Oid(oid)
                if let Some(name) =
                    cortex_shard_api::value::text_search::object_name(ty.ty, *oid) =>
            {
                printed += name
            }
            Datum::Oid(oid) if ty.ty == SqlType::Regclass => {
                printed = relation_name(self.catalog, Oid(*oid));
            }
            _ => text::format(value, ty.ty, &ValueSettings::default(), &mut printed),
        }
        let is_number = printed.chars().all(|c| c.is_ascii_digit() || c == '.');
        match ty.ty {
            SqlType::Int4 if is_number => printed,
            SqlType::Numeric if is_number && ty.typmod < 0 && printed.contains('.') => printed,
            SqlType::Unknown => string(&printed),
            // The binder has folded the cast of a number of another type.
            SqlType::Numeric | SqlType::Float4 | SqlType::Float8 if is_number => {
                self.style().cast(printed.into(), &name, true).render(0)
            }
            _ => format!("{}::{name}", string(&printed)),
        }
    }
}

fn types_of(args: &[ScalarExpr]) -> Vec<SqlType> {
    args.iter().map(|arg| arg.ty().ty).collect()
}

/// Removes implicit casts.
fn uncast(mut expr: &ScalarExpr) -> &ScalarExpr {
    while let ScalarExpr::Cast { arg, explicit: false, .. } = expr {
        expr = arg;
    }
    expr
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

impl Deparser<'_> {
    /// Prints a call that was written with keywords. Its arguments show no implicit casts.
    fn in_keyword_syntax(&self, call: &ScalarExpr) -> Option<Text> {
        let ScalarExpr::Call { function, args, .. } = call else { return None };
        let printed = args.iter().map(|arg| self.expr(uncast(arg)));
        let trim = |side: &str| {
            let start = format!("TRIM({side} {}", if args.len() == 1 { "FROM " } else { "" });
            keyword_call(&start, printed.clone().rev(), &[" FROM "])
        };
        Some(match function.split(['(', '@']).next()? {
            "btrim" => trim("BOTH"),
            "ltrim" => trim("LEADING"),
            "rtrim" => trim("TRAILING"),
            "timezone" => keyword_call(
                "(",
                printed.rev().map(|it| self.style().operand(it)),
                &[" AT TIME ZONE "],
            ),
            "position" => {
                keyword_call("POSITION(", printed.rev().map(Text::in_parentheses), &[" IN "])
            }
            "overlay" => keyword_call("OVERLAY(", printed, &[" PLACING ", " FROM ", " FOR "]),
            "substring" if args.get(1)?.ty().ty == SqlType::Int4 => {
                keyword_call("SUBSTRING(", printed, &[" FROM ", " FOR "])
            }
            _ => return None,
        })
    }

    fn routine_call(&self, routine: Oid, args: &[ScalarExpr]) -> Option<Text> {
        let routine = self.catalog.routines.get(&routine)?;
        let printed = routine.inputs().zip(args).map(|(parameter, arg)| match parameter.mode {
            ParameterMode::Variadic => Text::from("VARIADIC ").then(self.expr(arg)),
            _ => self.expr(arg),
        });
        Some(Text::call(&names::routine(self.catalog, routine, &types_of(args)), printed))
    }

    /// Prints the call of a user's function, the constructor of a named row, or a field of one.
    fn routine_or_row(&self, function: &str, args: &[ScalarExpr], ty: TypeMod) -> Option<Text> {
        use cortex_shard_api::value::row_type::{RowTypeId, RowTypes};
        if let Some(call) = registry::RoutineCall::of(function) {
            return self.routine_call(call.routine, args);
        }
        match args {
            [row, ScalarExpr::Literal { value: Datum::Int4(at), .. }, _]
                if function.starts_with("cortex_field(") =>
            {
                let fields = self.catalog.row_fields(RowTypeId::of(row.ty())?)?;
                Some(
                    self.expr(row)
                        .in_parentheses()
                        .then(".")
                        .then(quote(&fields.get(usize::try_from(*at).ok()?)?.name)),
                )
            }
            _ => self
                .catalog
                .row_type_name(ty)
                .filter(|_| function.starts_with("cortex_record("))
                .map(|_| self.call(function, args).then("::").then(self.type_name(ty))),
        }
    }
}
