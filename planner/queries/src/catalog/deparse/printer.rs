//! Prints expressions as PostgreSQL 15 does. Only this module decides their parentheses, the forms
//! of constants and casts, keyword syntax, and the qualifiers of functions, operators and types.

use cortex_shard_api::{SqlType, TypeMod};

use super::{
    layout::{Shape, Text, deeper},
    names,
    node::{Callee, Node, Operator, Syntax},
    quote,
    sql_json::JsonForm,
};
use crate::catalog::Catalog;

#[derive(Clone, Copy)]
pub(super) struct Printer<'a> {
    pub catalog: &'a Catalog,
    /// Only necessary parentheses; otherwise each operator has its own.
    pub pretty: bool,
}

impl Printer<'_> {
    pub fn print(self, node: Node<'_>) -> Text {
        deeper(|| self.form(node))
    }

    /// Prints an index key, in parentheses unless it is a column or a call.
    pub fn index_key(self, key: Node<'_>) -> Text {
        match key {
            Node::Column(_) | Node::Call(..) => self.print(key),
            _ => self.print(key).in_parentheses(),
        }
    }

    fn all(self, nodes: Vec<Node<'_>>) -> Vec<Text> {
        nodes.into_iter().map(|it| self.print(it)).collect()
    }

    fn pair(self, [left, right]: [Node<'_>; 2]) -> (Text, Text) {
        (self.print(left), self.print(right))
    }

    fn form(self, node: Node<'_>) -> Text {
        let type_name = |ty| names::value_type(self.catalog, ty);
        match node {
            Node::Column(name) => name.into(),
            Node::Atom(text) => text,
            Node::Constant(None, ty) => format!("NULL::{}", type_name(ty)).into(),
            Node::Constant(Some(value), ty) => self.constant(value, ty).into(),
            Node::Cast { arg, from, to } => {
                let is_function = to.typmod >= 0 || !(from.is_string() || to.ty.is_string());
                self.cast(*arg, &type_name(to), is_function)
            }
            Node::DomainCast { arg, domain, is_array } => {
                let name = names::type_or_array(self.catalog, domain, is_array);
                self.cast(*arg, &name, true)
            }
            Node::Prefix(operator, arg) => self.prefix(&spelled(operator), self.print(*arg)),
            Node::Binary(operator, args) => self.binary(&spelled(operator), *args),
            Node::Quantified { operator, is_all, args } => {
                let (value, array) = self.pair(*args);
                self.quantified(value, &spelled(operator), is_all, array)
            }
            Node::Sublink { operator, is_all, value, query } => {
                self.sublink(*value, &spelled(operator), is_all, query)
            }
            Node::Exists(query) => {
                Text::from("EXISTS ").then(query).in_parentheses().shaped(Shape::Operator)
            }
            Node::Subquery(query) => query.shaped(Shape::Operator),
            Node::And(terms) => self.junction(self.all(terms), Shape::And),
            Node::Or(terms) => self.junction(self.all(terms), Shape::Or),
            Node::Not(arg) => self.not(self.print(*arg)),
            Node::Test(arg, words) => self.test(self.print(*arg), words),
            Node::Distinct(args) => self.binary("IS DISTINCT FROM", *args),
            Node::Collate(arg, collation) => self.collate(self.print(*arg), &collation),
            Node::Case { operand, branches, otherwise } => {
                let branches = branches.into_iter().map(|it| self.pair(it)).collect();
                Text::case(operand.map(|it| self.print(*it)), branches, self.print(*otherwise))
            }
            Node::Array(elements) => Text::array(self.all(elements)),
            Node::EmptyArray(ty) => format!("ARRAY[]::{}", type_name(ty)).into(),
            Node::Row(fields, ty) => Text::call("ROW", self.all(fields))
                .then_some("::", ty.map(|it| type_name(it).into())),
            Node::Subscripts(array, dimensions) => self.subscripts(*array, dimensions),
            Node::Field(row, name) => {
                let is_bare = matches!(*row, Node::Field(..) | Node::Subscripts(..));
                self.container(*row, is_bare).then(".").then(name)
            }
            Node::Call(Callee::BuiltIn(name, _), args)
                if let Some(form) = JsonForm::of(&name, &args) =>
            {
                form.print(self, args, Text::default())
            }
            Node::Aggregate { callee: Callee::BuiltIn(name, _), args, inside, after, .. }
                if let Some(form) = JsonForm::of(&name, &args) =>
            {
                form.print(self, args, inside).then(after)
            }
            Node::Call(callee, args) => self.call(callee, self.all(args)),
            Node::Aggregate { callee, is_distinct, args, inside, after } => {
                let list = Text::from(if is_distinct { "DISTINCT " } else { "" })
                    .then(Text::join(self.all(args), ", "));
                self.call(callee, vec![list.then(inside)]).then(after)
            }
            Node::NamedArgument(name, arg) => Text::from(name).then(" => ").then(self.print(*arg)),
            Node::VariadicArgument(arg) => Text::from("VARIADIC ").then(self.print(*arg)),
        }
    }

    /// Prints a constant with its type, unless the parser gives the bare text that type.
    fn constant(self, value: String, ty: TypeMod) -> String {
        let is_unsigned = value.starts_with(|c: char| c.is_ascii_digit());
        match ty.ty {
            SqlType::Bool => (value == "t").to_string(),
            SqlType::Int4 if is_unsigned => value,
            SqlType::Numeric if is_unsigned && value.contains('.') && ty.typmod < 0 => value,
            SqlType::Unknown => string(&value),
            _ => format!("{}::{}", string(&value), names::value_type(self.catalog, ty)),
        }
    }

    fn call(self, callee: Callee<'_>, args: Vec<Text>) -> Text {
        let name = match callee {
            Callee::BuiltIn(name, _) if name == "_pg_expandarray" => {
                format!("information_schema.{name}")
            }
            Callee::BuiltIn(name, types) => {
                format!("{}{}", names::function_prefix(self.catalog, &name, &types), quote(&name))
            }
            Callee::Routine(routine, types) => names::routine(self.catalog, routine, &types),
            Callee::Keyword(name) => name.to_uppercase(),
            Callee::Syntax(syntax) => return self.syntax(syntax, args),
        };
        Text::call(&name, args)
    }

    fn syntax(self, syntax: Syntax, args: Vec<Text>) -> Text {
        let (args, operand) = (args.into_iter(), |it| self.operand(it));
        match syntax {
            Syntax::AtTimeZone => keyword_call("(", args.rev().map(operand), &[" AT TIME ZONE "]),
            Syntax::Extract(field) => keyword_call(&format!("EXTRACT({field} FROM "), args, &[]),
            Syntax::IsNormalized(form) => {
                let test = Text::join(args.map(operand), "")
                    .then(" IS")
                    .then_some(" ", form.map(Text::from));
                test.then(" NORMALIZED").in_parentheses()
            }
            Syntax::Overlaps => {
                keyword_call("(", args, &[", ", ") OVERLAPS (", ", "]).in_parentheses()
            }
            Syntax::Overlay => keyword_call("OVERLAY(", args, &[" PLACING ", " FROM ", " FOR "]),
            Syntax::Position => {
                keyword_call("POSITION(", args.rev().map(Text::in_parentheses), &[" IN "])
            }
            Syntax::Similar => keyword_call("SUBSTRING(", args, &[" SIMILAR ", " ESCAPE "]),
            Syntax::Substring => keyword_call("SUBSTRING(", args, &[" FROM ", " FOR "]),
            Syntax::Trim(side) => {
                let start = format!("TRIM({side} {}", if args.len() == 1 { "FROM " } else { "" });
                keyword_call(&start, args.rev(), &[" FROM "])
            }
        }
    }

    fn sublink(self, value: Node<'_>, operator: &str, is_all: bool, query: Text) -> Text {
        let value = match value {
            Node::Row(fields, None) if fields.len() > 1 => Text::call("", self.all(fields)),
            value => self.operand(self.print(value)),
        };
        let words = match (operator, is_all) {
            ("=", false) => " IN ".to_owned(),
            (_, false) => format!(" {operator} ANY "),
            (_, true) => format!(" {operator} ALL "),
        };
        value.then(words).then(query).in_parentheses().shaped(Shape::Operator)
    }

    /// Prints the array before a subscript, or the row before a field.
    fn container(self, node: Node<'_>, is_bare: bool) -> Text {
        if is_bare { self.print(node) } else { self.print(node).in_parentheses() }
    }

    fn subscripts(self, array: Node<'_>, dimensions: Vec<Vec<Option<Node<'_>>>>) -> Text {
        let is_bare = matches!(array, Node::Column(_) | Node::Field(..));
        dimensions.into_iter().fold(self.container(array, is_bare), |text, limits| {
            let limits =
                limits.into_iter().map(|it| it.map(|it| self.print(it)).unwrap_or_default());
            text.then("[").then(Text::join(limits, ":")).then("]")
        })
    }

    fn enclose(self, text: Text, shape: Shape) -> Text {
        let text = if self.pretty { text } else { text.in_parentheses() };
        text.shaped(shape)
    }

    fn operand_if(self, text: Text, is_simple: bool) -> Text {
        if self.pretty && !is_simple { text.in_parentheses() } else { text }
    }

    /// Returns an operand that needs parentheses unless it is an atom.
    pub fn operand(self, text: Text) -> Text {
        let is_simple = text.shape == Shape::Atom;
        self.operand_if(text, is_simple)
    }

    fn binary(self, operator: &str, args: [Node<'_>; 2]) -> Text {
        let (left, right) = self.pair(args);
        let shape = match operator {
            "+" | "-" => Shape::Sum,
            "*" | "/" | "%" => Shape::Product,
            _ => Shape::Operator,
        };
        let binds = |inner: Shape, is_left: bool| match (inner, shape) {
            (Shape::Atom, _) | (Shape::Product, Shape::Sum) => true,
            (Shape::Sum, Shape::Sum) | (Shape::Product, Shape::Product) => is_left,
            _ => false,
        };
        let simple = (binds(left.shape, true), binds(right.shape, false));
        let text = self.operand_if(left, simple.0).then(format!(" {operator} "));
        self.enclose(text.then(self.operand_if(right, simple.1)), shape)
    }

    fn prefix(self, operator: &str, arg: Text) -> Text {
        self.enclose(Text::from(format!("{operator} ")).then(self.operand(arg)), Shape::Operator)
    }

    /// Returns `arg IS NULL` or a similar test.
    fn test(self, arg: Text, words: &str) -> Text {
        self.enclose(self.operand(arg).then(" ").then(words), Shape::Operator)
    }

    /// Returns `left operator ANY (array)`, or the same with ALL.
    fn quantified(self, left: Text, operator: &str, is_all: bool, array: Text) -> Text {
        let words = format!(" {operator} {} ", if is_all { "ALL" } else { "ANY" });
        let text = self.operand(left).then(words).then(self.operand(array).in_parentheses());
        self.enclose(text, Shape::Other)
    }

    fn not(self, arg: Text) -> Text {
        let is_simple = !matches!(arg.shape, Shape::Not | Shape::And | Shape::Or | Shape::Other);
        self.enclose(Text::from("NOT ").then(self.operand_if(arg, is_simple)), Shape::Not)
    }

    /// Joins terms with AND or OR. A single term is returned as it is.
    fn junction(self, mut terms: Vec<Text>, shape: Shape) -> Text {
        if terms.len() == 1 {
            return terms.remove(0);
        }
        let terms = terms.into_iter().map(|term| {
            let is_simple =
                term.shape != Shape::Other && (term.shape != Shape::Or || shape == Shape::Or);
            self.operand_if(term, is_simple)
        });
        self.enclose(Text::join(terms, if shape == Shape::And { " AND " } else { " OR " }), shape)
    }

    fn collate(self, arg: Text, collation: &str) -> Text {
        self.enclose(self.operand(arg).then(" COLLATE ").then(collation), Shape::Other)
    }

    /// `is_function`: PostgreSQL implements the cast by a function, not by relabeling or by text.
    fn cast(self, arg: Node<'_>, type_name: &str, is_function: bool) -> Text {
        if let Node::Constant(Some(value), TypeMod { ty: SqlType::Unknown, .. }) = &arg {
            return format!("{}::{type_name}", string(value)).into();
        }
        let arg = self.print(arg);
        let shape =
            if is_function || arg.shape == Shape::Atom { Shape::Atom } else { Shape::Other };
        let arg = if self.pretty { self.operand(arg) } else { arg.in_parentheses() };
        arg.then("::").then(type_name).shaped(shape)
    }
}

fn spelled(operator: Operator) -> String {
    match operator.is_of_extension && !names::extension_prefix().is_empty() {
        true => format!("OPERATOR(public.{})", operator.name),
        false => operator.name,
    }
}

/// Returns a call whose arguments are separated by keywords.
fn keyword_call(start: &str, args: impl IntoIterator<Item = Text>, keywords: &[&str]) -> Text {
    let prefixes = std::iter::once(&start).chain(keywords);
    let parts = prefixes.zip(args).map(|(prefix, arg)| Text::from(*prefix).then(arg));
    Text::join(parts, "").then(")")
}

/// Quotes a string for `standard_conforming_strings = on`.
fn string(text: &str) -> String {
    format!("'{}'", text.replace('\'', "''"))
}
