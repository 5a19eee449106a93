//! Prints the function calls, aggregates and windows of a view as PostgreSQL 15 does.

use cortex_functions::registry;
use cortex_shard_api::{SqlType, TypeMod};
use cortex_sql_parser::marks::{Exclusion, exclusion_of, variadic_array};
use sqlparser::ast::{
    DuplicateTreatment, Expr, Function, FunctionArg, FunctionArgExpr, FunctionArgumentClause,
    FunctionArguments, ObjectName, Spanned, TrimWhereField, WindowFrame, WindowFrameBound,
    WindowSpec, WindowType,
};

use super::{
    layout::Text,
    names,
    query::{QueryPrinter, name_of, positional, without_parentheses},
    quote,
};
use crate::bind::resolution::{name_parts, untyped_string};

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

impl QueryPrinter<'_> {
    /// Prints a call. In SQL's keyword syntax, arguments are printed without implicit casts.
    pub fn call(&self, expr: &Expr) -> Option<Text> {
        match expr {
            Expr::Function(function) => self.function(function, expr),
            Expr::Identifier(name) if name.quote_style.is_none() => {
                let is_keyword = VALUE_KEYWORDS.contains(&name.value.to_lowercase().as_str());
                is_keyword.then(|| name.value.to_uppercase().into())
            }
            Expr::AtTimeZone { timestamp, time_zone } => {
                let mut args = self.all_as([&**time_zone, &**timestamp], None)?;
                let [value, zone] = [args.pop()?, args.pop()?].map(|it| self.style.operand(it));
                Some(value.then(" AT TIME ZONE ").then(zone).in_parentheses())
            }
            Expr::Extract { field, expr: arg, .. } => {
                let field = field.to_string().to_lowercase();
                let field = field.trim_matches(['"', '\'']);
                let text = Text::from(format!("EXTRACT({field} FROM ")).then(self.expr(arg)?);
                field
                    .bytes()
                    .all(|it| it.is_ascii_lowercase() || it == b'_')
                    .then(|| text.then(")"))
            }
            Expr::IsNormalized { expr: arg, form, negated } => {
                let form = form.as_ref().map_or(String::new(), |form| format!("{form} "));
                let arg = self.style.operand(self.expr(arg)?);
                let text = arg.then(format!(" IS {form}NORMALIZED")).in_parentheses();
                Some(if *negated { self.style.not(text) } else { text })
            }
            Expr::Ceil { expr: arg, .. } => self.plain_call("ceil", &[arg]),
            Expr::Floor { expr: arg, .. } => self.plain_call("floor", &[arg]),
            Expr::Position { expr: needle, r#in } => {
                let args = self.all_as([&**r#in, &**needle], None)?;
                let args = args.into_iter().rev().map(Text::in_parentheses);
                Some(keyword_call("POSITION(", args, &[" IN "]))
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
                let keywords =
                    if is_similar { [" SIMILAR ", " ESCAPE "] } else { [" FROM ", " FOR "] };
                Some(keyword_call("SUBSTRING(", self.all_as(args, None)?, &keywords))
            }
            Expr::Overlay { expr: arg, overlay_what, overlay_from, overlay_for } => {
                let mut args: Vec<&Expr> = vec![&**arg, overlay_what, overlay_from];
                args.extend(overlay_for.as_deref());
                let args = self.all_as(args, None)?;
                Some(keyword_call("OVERLAY(", args, &[" PLACING ", " FROM ", " FOR "]))
            }
            Expr::Trim { trim_where, trim_what, expr: arg, trim_characters } => {
                let start = match trim_where {
                    None | Some(TrimWhereField::Both) => "TRIM(BOTH",
                    Some(TrimWhereField::Leading) => "TRIM(LEADING",
                    Some(TrimWhereField::Trailing) => "TRIM(TRAILING",
                };
                let mut args: Vec<&Expr> = vec![&**arg];
                args.extend(trim_what.as_deref());
                args.extend(trim_characters.iter().flatten());
                let mut args = self.all_as(args, None)?.into_iter();
                let (value, characters) = (args.next()?, args.next());
                Some(
                    Text::from(start)
                        .then_some(" ", characters)
                        .then(" FROM ")
                        .then(value)
                        .then(")"),
                )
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

    /// Prints arguments with the casts to their parameter types.
    fn arguments(&self, args: &[&Expr], wanted: &[SqlType]) -> Option<Vec<Text>> {
        let args = args.iter().enumerate().map(|(index, arg)| match without_parentheses(arg) {
            arg if let Some(array) = variadic_array(arg) => {
                Some(Text::from("VARIADIC ").then(self.expr(array)?))
            }
            arg => self.expr_as(arg, wanted.get(index).copied()),
        });
        args.collect()
    }

    /// True if these arguments select a function of an extension that the search path lacks.
    pub fn is_hidden_function(&self, name: &str, args: &[&Expr]) -> bool {
        self.function_prefix(name, args) == "public."
    }

    fn function_prefix(&self, name: &str, args: &[&Expr]) -> &'static str {
        names::function_prefix(&self.namespace.catalog, name, &self.parameter_types(name, args))
    }

    /// Prints the call of a user's routine. Returns `None` for a built-in function.
    pub fn routine_call(&self, name: &ObjectName, args: &[FunctionArg]) -> Option<Text> {
        let (called, catalog) =
            (self.resolution.routines.get(&name.span())?, &self.namespace.catalog);
        let printed = args.iter().zip(&called.wanted).map(|(arg, wanted)| {
            let (label, value) = match arg {
                FunctionArg::Unnamed(value) => (String::new(), value),
                FunctionArg::Named { name, arg, .. }
                | FunctionArg::ExprNamed { name: Expr::Identifier(name), arg, .. } => {
                    (name_of(name) + " => ", arg)
                }
                FunctionArg::ExprNamed { .. } => return None,
            };
            Some(Text::from(label).then(match value {
                FunctionArgExpr::Expr(value) => self.arguments(&[value], &[*wanted])?.pop()?,
                row => Text::from(row.to_string()),
            }))
        });
        let name = names::routine(catalog, catalog.routines.get(&called.oid)?, &called.wanted);
        Some(Text::call(&name, printed.collect::<Option<Vec<_>>>()?))
    }

    fn function_name(&self, name: &str, args: &[&Expr]) -> Option<String> {
        // The parser's marks for other syntax have names that no function has.
        if !name.chars().all(|c| c.is_alphanumeric() || c == '_') {
            return None;
        }
        Some(match name {
            "_pg_expandarray" => format!("information_schema.{name}"),
            _ => format!("{}{}", self.function_prefix(name, args), quote(name)),
        })
    }

    pub fn plain_call(&self, name: &str, args: &[&Expr]) -> Option<Text> {
        let printed = self.arguments(args, &self.parameter_types(name, args))?;
        Some(Text::call(&self.function_name(name, args)?, printed))
    }

    fn function(&self, function: &Function, whole: &Expr) -> Option<Text> {
        if self.resolution.routines.contains_key(&function.name.span()) {
            let FunctionArguments::List(list) = &function.args else { return None };
            return self.routine_call(&function.name, &list.args);
        }
        let name = name_parts(&function.name).pop()?;
        let list = match &function.args {
            _ if !matches!(function.parameters, FunctionArguments::None) => return None,
            FunctionArguments::None => return Some(name.to_uppercase().into()),
            FunctionArguments::Subquery(query) if name == "array" => {
                return Some(Text::from("ARRAY").then(self.subquery(query)?));
            }
            FunctionArguments::Subquery(_) => return None,
            FunctionArguments::List(list) => list,
        };
        // The sort keys of an ordered-set aggregate take part in choosing the function.
        let mut inputs = positional(&list.args).unwrap_or_default();
        inputs.extend(function.within_group.iter().map(|key| &key.expr));
        let args = match list.args.as_slice() {
            [FunctionArg::Unnamed(FunctionArgExpr::Wildcard)] => vec!["*".into()],
            args => {
                let args = positional(args)?;
                match (name.as_str(), args.as_slice()) {
                    ("normalize", [arg]) => {
                        return Some(Text::call("NORMALIZE", [self.expr(arg)?]));
                    }
                    ("normalize", [arg, Expr::Identifier(form)]) => {
                        let form = Text::from(form.value.to_uppercase());
                        return Some(Text::call("NORMALIZE", [self.expr(arg)?, form]));
                    }
                    ("overlaps", [a, b, c, d]) => {
                        let first = Text::call("", self.all_as([*a, *b], None)?);
                        let second = Text::call("", self.all_as([*c, *d], None)?);
                        return Some(first.then(" OVERLAPS ").then(second).in_parentheses());
                    }
                    ("row", _) => return Some(Text::call("ROW", self.list_items(args)?)),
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
                    return Some(Text::call(&name.to_uppercase(), self.all_as(args, wanted)?));
                }
                self.arguments(&args, &self.parameter_types(&name, &inputs))?
            }
        };
        let mut text = Text::from(self.function_name(&name, &inputs)?).then("(");
        if list.duplicate_treatment == Some(DuplicateTreatment::Distinct) {
            text = text.then("DISTINCT ");
        }
        text = text.then(Text::join(args, ", "));
        for clause in &list.clauses {
            let FunctionArgumentClause::OrderBy(keys) = clause else { return None };
            text = text.then(" ORDER BY ").then(self.sort_keys(keys, &|it| self.sort_expr(it))?);
        }
        self.aggregate_clauses(text.then(")"), function)
    }

    fn aggregate_clauses(&self, mut text: Text, function: &Function) -> Option<Text> {
        if !function.within_group.is_empty() {
            let keys = self.sort_keys(&function.within_group, &|key| self.sort_expr(key))?;
            text = text.then(" WITHIN GROUP (ORDER BY ").then(keys).then(")");
        }
        if let Some(filter) = &function.filter {
            text = text.then(" FILTER (WHERE ").then(self.expr(filter)?).then(")");
        }
        let window = match &function.over {
            None => None,
            Some(WindowType::NamedWindow(name)) => Some(name_of(name).into()),
            Some(WindowType::WindowSpec(spec)) => Some(self.window(spec)?),
        };
        Some(text.then_some(" OVER ", window))
    }

    pub fn window(&self, spec: &WindowSpec) -> Option<Text> {
        let exclusion = exclusion_of(spec);
        let partition_by = &spec.partition_by[usize::from(exclusion.is_some())..];
        let mut parts: Vec<Text> = spec.window_name.iter().map(|it| name_of(it).into()).collect();
        if !partition_by.is_empty() {
            let keys = partition_by.iter().map(|key| self.sort_expr(key));
            let keys = Text::join(keys.collect::<Option<Vec<_>>>()?, ", ");
            parts.push(Text::from("PARTITION BY ").then(keys));
        }
        if !spec.order_by.is_empty() {
            let keys = self.sort_keys(&spec.order_by, &|key| self.sort_expr(key))?;
            parts.push(Text::from("ORDER BY ").then(keys));
        }
        if let Some(frame) = &spec.window_frame {
            parts.push(self.frame(frame)?);
        }
        let exclusion = exclusion.map(|exclusion| match exclusion {
            Exclusion::CurrentRow => "EXCLUDE CURRENT ROW",
            Exclusion::Group => "EXCLUDE GROUP",
            Exclusion::Ties => "EXCLUDE TIES",
        });
        parts.extend(exclusion.map(Text::from));
        Some(Text::join(parts, " ").in_parentheses())
    }

    fn frame(&self, frame: &WindowFrame) -> Option<Text> {
        let bound = |bound: &WindowFrameBound| {
            let (offset, word) = match bound {
                WindowFrameBound::CurrentRow => return Some(Text::from("CURRENT ROW")),
                WindowFrameBound::Preceding(offset) => (offset, " PRECEDING"),
                WindowFrameBound::Following(offset) => (offset, " FOLLOWING"),
            };
            Some(match offset.as_deref() {
                // The parser reads a string without a type as this node.
                Some(Expr::Interval(interval))
                    if let (Expr::Value(value), None) =
                        (&*interval.value, &interval.leading_field)
                        && let Some(text) = untyped_string(&value.value) =>
                {
                    self.constant(text, TypeMod::plain(SqlType::Interval)).then(word)
                }
                Some(offset) => self.expr(offset)?.then(word),
                None => Text::from("UNBOUNDED").then(word),
            })
        };
        let (units, start) = (Text::from(format!("{} ", frame.units)), bound(&frame.start_bound)?);
        Some(match &frame.end_bound {
            Some(end) => units.then("BETWEEN ").then(start).then(" AND ").then(bound(end)?),
            None => units.then(start),
        })
    }
}

/// Returns a call whose arguments are separated by keywords.
pub(super) fn keyword_call(
    start: &str,
    args: impl IntoIterator<Item = Text>,
    keywords: &[&str],
) -> Text {
    let prefixes = std::iter::once(&start).chain(keywords);
    let parts = prefixes.zip(args).map(|(prefix, arg)| Text::from(*prefix).then(arg));
    Text::join(parts, "").then(")")
}
