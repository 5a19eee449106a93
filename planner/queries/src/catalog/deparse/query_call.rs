//! Lowers the function calls and aggregates of a query for the printer.

use cortex_functions::registry;
use cortex_shard_api::SqlType;
use cortex_sql_parser::marks::variadic_array;
use sqlparser::ast::{
    DuplicateTreatment, Expr, Function, FunctionArg, FunctionArgExpr, FunctionArgumentClause,
    FunctionArguments, ObjectName, Spanned, TrimWhereField,
};

use super::{
    layout::Text,
    names,
    node::{Callee, Node, Syntax},
    query::{QueryPrinter, name_of, positional, without_parentheses},
};
use crate::bind::resolution::name_parts;

/// Functions that are written as a keyword, with an optional precision.
const VALUE_KEYWORDS: [&str; 11] = [
    "current_catalog",
    "current_date",
    "current_role",
    "current_schema",
    "current_time",
    "current_timestamp",
    "current_user",
    "localtime",
    "localtimestamp",
    "session_user",
    "user",
];

impl<'a> QueryPrinter<'a> {
    /// Lowers a call. In SQL's keyword syntax, arguments have no implicit casts.
    pub fn call(&self, expr: &Expr) -> Option<Node<'a>> {
        match expr {
            Expr::Function(function) => self.function(function, expr),
            Expr::Identifier(name) if name.quote_style.is_none() => {
                let is_keyword = VALUE_KEYWORDS.contains(&name.value.to_lowercase().as_str());
                is_keyword.then(|| Node::atom(name.value.to_uppercase()))
            }
            Expr::AtTimeZone { timestamp, time_zone } => {
                self.in_syntax(Syntax::AtTimeZone, &[time_zone, timestamp])
            }
            Expr::Extract { field, expr: arg, .. } => {
                let field = field.to_string().to_lowercase();
                let field = field.trim_matches(['"', '\'']);
                let is_word = field.bytes().all(|it| it.is_ascii_lowercase() || it == b'_');
                self.in_syntax(Syntax::Extract(field.to_owned()), &[arg]).filter(|_| is_word)
            }
            Expr::IsNormalized { expr: arg, form, negated } => {
                let syntax = Syntax::IsNormalized(form.as_ref().map(ToString::to_string));
                Some(self.in_syntax(syntax, &[arg])?.negated_if(*negated))
            }
            Expr::Ceil { expr: arg, .. } => self.plain_call("ceil", &[arg]),
            Expr::Floor { expr: arg, .. } => self.plain_call("floor", &[arg]),
            Expr::Position { expr: needle, r#in } => {
                self.in_syntax(Syntax::Position, &[r#in, needle])
            }
            Expr::Substring { expr: arg, substring_from, substring_for, special, shorthand } => {
                let mut args: Vec<&Expr> = vec![&**arg, substring_from.as_deref()?];
                args.extend(substring_for.as_deref());
                // A string after FROM is a pattern, and a further argument its escape character.
                let types = self.parameter_types("substring", &args);
                if *special || *shorthand || matches!(types[..], [_, SqlType::Text]) {
                    return self.plain_call(if *shorthand { "substr" } else { "substring" }, &args);
                }
                let is_similar = matches!(types[..], [_, SqlType::Text, _]);
                self.in_syntax(if is_similar { Syntax::Similar } else { Syntax::Substring }, &args)
            }
            Expr::Overlay { expr: arg, overlay_what, overlay_from, overlay_for } => {
                let mut args: Vec<&Expr> = vec![&**arg, overlay_what, overlay_from];
                args.extend(overlay_for.as_deref());
                self.in_syntax(Syntax::Overlay, &args)
            }
            Expr::Trim { trim_where, trim_what, expr: arg, trim_characters } => {
                let side = match trim_where {
                    None | Some(TrimWhereField::Both) => "BOTH",
                    Some(TrimWhereField::Leading) => "LEADING",
                    Some(TrimWhereField::Trailing) => "TRAILING",
                };
                let mut args: Vec<&Expr> = vec![&**arg];
                args.extend(trim_what.as_deref());
                args.extend(trim_characters.iter().flatten());
                self.in_syntax(Syntax::Trim(side), &args)
            }
            _ => None,
        }
    }

    /// Returns the parameter types of the function that these arguments select, if it is known.
    fn parameter_types(&self, name: &str, args: &[&Expr]) -> Vec<SqlType> {
        let types: Option<Vec<SqlType>> = args.iter().map(|arg| self.sql_type(arg)).collect();
        let wanted = types.and_then(|types| {
            match registry::is_aggregate(name) || registry::is_window_function(name) {
                true => registry::resolve_aggregate(name, &types).ok().map(|it| it.arg_types),
                false => registry::resolve_function(name, &types).ok().map(|it| it.arg_types),
            }
        });
        wanted.unwrap_or_default()
    }

    /// Returns the types by which a reader chooses among the functions of this name. A function that
    /// the binder expands has no parameter types in the registry.
    fn selecting_types(&self, name: &str, args: &[&Expr]) -> Vec<SqlType> {
        match self.parameter_types(name, args) {
            types if types.len() == args.len() => types,
            _ => args.iter().map(|arg| self.sql_type(arg).unwrap_or(SqlType::Unknown)).collect(),
        }
    }

    /// Lowers arguments with the casts to their parameter types.
    fn arguments(&self, args: &[&Expr], wanted: &[SqlType]) -> Option<Vec<Node<'a>>> {
        let args = args.iter().enumerate().map(|(index, arg)| match without_parentheses(arg) {
            arg if let Some(array) = variadic_array(arg) => {
                Some(Node::VariadicArgument(self.node(array)?.into()))
            }
            arg => self.node_as(arg, wanted.get(index).copied()),
        });
        args.collect()
    }

    /// True if these arguments select a function of an extension that the search path lacks.
    pub fn is_hidden_function(&self, name: &str, args: &[&Expr]) -> bool {
        self.function_prefix(name, args) == "public."
    }

    fn function_prefix(&self, name: &str, args: &[&Expr]) -> &'static str {
        names::function_prefix(&self.namespace.catalog, name, &self.selecting_types(name, args))
    }

    /// Lowers the call of a user's routine. Returns `None` for a built-in function.
    pub fn routine_call(&self, name: &ObjectName, args: &[FunctionArg]) -> Option<Node<'a>> {
        let (called, catalog) =
            (self.resolution.routines.get(&name.span())?, &self.namespace.catalog);
        let declared = called.wanted.iter().zip(&called.casts);
        let nodes = args.iter().zip(declared).map(|(arg, (wanted, cast))| {
            let (label, value) = match arg {
                FunctionArg::Unnamed(value) => (None, value),
                FunctionArg::Named { name, arg, .. }
                | FunctionArg::ExprNamed { name: Expr::Identifier(name), arg, .. } => {
                    (Some(name_of(name)), arg)
                }
                FunctionArg::ExprNamed { .. } => return None,
            };
            let value = match value {
                FunctionArgExpr::Expr(value) => self.arguments(&[value], &[*wanted])?.pop()?,
                row => Node::atom(row.to_string()),
            };
            let value = match cast.and_then(|it| it.1) {
                Some(domain) => value.cast_to_domain(catalog, domain),
                None => value,
            };
            Some(match label {
                Some(name) => Node::NamedArgument(name, value.into()),
                None => value,
            })
        });
        let callee = Callee::Routine(catalog.routines.get(&called.oid)?, called.wanted.to_vec());
        Some(Node::Call(callee, nodes.collect::<Option<_>>()?))
    }

    fn built_in(&self, name: &str, args: &[&Expr]) -> Option<Callee<'a>> {
        // The parser's marks for other syntax have names that no function has.
        let is_function = name.chars().all(|c| c.is_alphanumeric() || c == '_');
        is_function.then(|| Callee::BuiltIn(name.to_owned(), self.selecting_types(name, args)))
    }

    pub fn plain_call(&self, name: &str, args: &[&Expr]) -> Option<Node<'a>> {
        let nodes = self.arguments(args, &self.parameter_types(name, args))?;
        Some(Node::Call(self.built_in(name, args)?, nodes))
    }

    fn in_syntax(&self, syntax: Syntax, args: &[&Expr]) -> Option<Node<'a>> {
        Some(Node::Call(Callee::Syntax(syntax), self.nodes_as(args.iter().copied(), None)?))
    }

    fn function(&self, function: &Function, whole: &Expr) -> Option<Node<'a>> {
        if self.resolution.routines.contains_key(&function.name.span()) {
            let FunctionArguments::List(list) = &function.args else { return None };
            return match self.routine_call(&function.name, &list.args)? {
                Node::Call(callee @ Callee::Routine(routine, _), args)
                    if routine.aggregate.is_some() =>
                {
                    let args = if args.is_empty() { vec![Node::atom("*")] } else { args };
                    self.aggregate(function, list, callee, args)
                }
                call => Some(call),
            };
        }
        let name = name_parts(&function.name).pop()?;
        let list = match &function.args {
            _ if !matches!(function.parameters, FunctionArguments::None) => return None,
            FunctionArguments::None => return Some(Node::atom(name.to_uppercase())),
            FunctionArguments::Subquery(query) if name == "array" => {
                return Some(Node::Atom(Text::from("ARRAY").then(self.subquery(query)?)));
            }
            FunctionArguments::Subquery(_) => return None,
            FunctionArguments::List(list) => list,
        };
        // The sort keys of an ordered-set aggregate take part in choosing the function.
        let mut inputs = positional(&list.args).unwrap_or_default();
        inputs.extend(function.within_group.iter().map(|key| &key.expr));
        let args = match list.args.as_slice() {
            [FunctionArg::Unnamed(FunctionArgExpr::Wildcard)] => vec![Node::atom("*")],
            args => {
                let args = positional(args)?;
                match (name.as_str(), args.as_slice()) {
                    ("normalize", [arg]) => {
                        return Some(Node::keyword("NORMALIZE", vec![self.node(arg)?]));
                    }
                    ("normalize", [arg, Expr::Identifier(form)]) => {
                        let form = Node::atom(form.value.to_uppercase());
                        return Some(Node::keyword("NORMALIZE", vec![self.node(arg)?, form]));
                    }
                    ("overlaps", [_, _, _, _]) => return self.in_syntax(Syntax::Overlaps, &args),
                    ("row", _) => return Some(Node::Row(self.row_fields(args)?, None)),
                    _ => {}
                }
                let wanted = match name.as_str() {
                    "coalesce" | "greatest" | "least" => Some(self.sql_type(whole)),
                    "nullif" | "grouping" => Some(None),
                    "current_time" | "current_timestamp" | "localtime" | "localtimestamp" => {
                        Some(None)
                    }
                    _ => None,
                };
                if let Some(wanted) = wanted {
                    return Some(Node::keyword(&name, self.nodes_as(args, wanted)?));
                }
                self.arguments(&args, &self.parameter_types(&name, &inputs))?
            }
        };
        self.aggregate(function, list, self.built_in(&name, &inputs)?, args)
    }

    /// Adds the clauses that only an aggregate or a window function can have.
    fn aggregate(
        &self,
        function: &Function,
        list: &sqlparser::ast::FunctionArgumentList,
        callee: Callee<'a>,
        args: Vec<Node<'a>>,
    ) -> Option<Node<'a>> {
        let is_distinct = list.duplicate_treatment == Some(DuplicateTreatment::Distinct);
        let mut inside = Text::default();
        for clause in &list.clauses {
            let FunctionArgumentClause::OrderBy(keys) = clause else { return None };
            inside =
                inside.then(" ORDER BY ").then(self.sort_keys(keys, &|it| self.sort_expr(it))?);
        }
        let after = self.aggregate_clauses(function)?;
        Some(Node::Aggregate { callee, is_distinct, args, inside, after })
    }
}
