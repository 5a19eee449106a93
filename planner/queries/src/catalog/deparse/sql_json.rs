//! Prints the calls that the parser makes of SQL/JSON in their standard syntax.

use cortex_shard_api::{SqlType, TypeMod};

use super::{layout::Text, names, node::Node, printer::Printer, quote};

const FORMS: [&str; 10] = [
    "is_json",
    "json",
    "json_array",
    "json_arrayagg",
    "json_exists",
    "json_object",
    "json_objectagg",
    "json_query",
    "json_serialize",
    "json_value",
];

/// A user can call the functions with any text, which must not become SQL in a dump.
const WORDS: [&str; 22] = [
    "ABSENT",
    "ARRAY",
    "CONDITIONAL",
    "DEFAULT",
    "EMPTY",
    "ERROR",
    "FALSE",
    "KEEP",
    "KEYS",
    "NULL",
    "OBJECT",
    "OMIT",
    "ON",
    "QUOTES",
    "SCALAR",
    "TRUE",
    "UNCONDITIONAL",
    "UNIQUE",
    "UNKNOWN",
    "WITH",
    "WRAPPER",
    "",
];

pub(super) struct JsonForm {
    name: &'static str,
    clauses: String,
}

fn constant<'n>(node: &'n Node<'_>) -> Option<&'n str> {
    match node {
        Node::Constant(text, _) => text.as_deref(),
        Node::Cast { arg, .. } => constant(arg),
        _ => None,
    }
}

fn type_of(node: &Node<'_>) -> Option<TypeMod> {
    match node {
        Node::Constant(_, ty) | Node::Cast { to: ty, .. } if ty.ty != SqlType::Unknown => Some(*ty),
        _ => None,
    }
}

impl JsonForm {
    pub fn of(function: &str, args: &[Node<'_>]) -> Option<JsonForm> {
        let name = function.strip_prefix("cortex_")?.trim_end_matches("_tz");
        let (name, clauses) = (FORMS.into_iter().find(|it| *it == name)?, constant(args.first()?)?);
        let is_known = args.len() >= 2 && clauses.split(' ').all(|it| WORDS.contains(&it));
        is_known.then(|| JsonForm { name, clauses: clauses.to_owned() })
    }

    /// `order` is the ORDER BY clause of an aggregate.
    pub fn print(self, printer: Printer<'_>, mut args: Vec<Node<'_>>, order: Text) -> Text {
        // The binder has added the modifier of the type as a variable without a name.
        if let ("json_exists" | "json_query" | "json_value", [_, _, _, _, _, _, .., name, _]) =
            (self.name, &args[..])
            && constant(name) == Some("")
        {
            args.truncate(args.len() - 2);
        }
        let clauses = (!self.clauses.is_empty()).then(|| Text::from(self.clauses.clone()));
        // JSON() has no RETURNING.
        let ty = type_of(&args[1]).filter(|_| self.name != "json");
        let returning = ty.map(|it| Text::from(names::value_type(printer.catalog, it)));
        let variables = Vec::from_iter(
            args.iter().skip(6).step_by(2).map(|it| quote(constant(it).unwrap_or_default())),
        );
        let mut args = args.into_iter().skip(1).map(|it| printer.print(it));
        let second = args.next().unwrap_or_default();
        let inside = match self.name {
            "is_json" => {
                return printer
                    .operand(second)
                    .then(" IS JSON")
                    .then_some(" ", clauses)
                    .in_parentheses();
            }
            "json_exists" | "json_query" | "json_value" => {
                let start = Text::join(args.by_ref().take(2), ", ");
                let defaults = [args.next(), args.next()];
                let values = args.skip(1).step_by(2).zip(variables);
                let passing =
                    Vec::from_iter(values.map(|(value, name)| value.then(" AS ").then(name)));
                let passing = (!passing.is_empty()).then(|| Text::join(passing, ", "));
                start
                    .then_some(" PASSING ", passing)
                    .then_some(
                        " RETURNING ",
                        returning.filter(|_| {
                            self.name != "json_exists" || ty != Some(SqlType::Bool.into())
                        }),
                    )
                    .then(self.with_defaults(defaults))
            }
            name => {
                let separators =
                    if name.starts_with("json_object") { [", ", " : "] } else { [", "; 2] };
                let list = args.enumerate().map(|(at, it)| {
                    Text::from(if at == 0 { "" } else { separators[at % 2] }).then(it)
                });
                Text::join(list, "")
                    .then(order)
                    .then_some(" ", clauses)
                    .then_some(" RETURNING ", returning)
            }
        };
        Text::call(&self.name.to_uppercase(), [inside])
    }

    /// Returns the clauses with the values of DEFAULT ... ON EMPTY and DEFAULT ... ON ERROR.
    fn with_defaults(&self, mut defaults: [Option<Text>; 2]) -> Text {
        let words = Vec::from_iter(self.clauses.split_whitespace());
        let printed = words.iter().enumerate().map(|(at, word)| {
            let default = &mut defaults[usize::from(words.get(at + 2) == Some(&"ERROR"))];
            Text::from(format!(" {word}")).then_some(" ", default.take_if(|_| *word == "DEFAULT"))
        });
        Text::join(printed, "")
    }
}
