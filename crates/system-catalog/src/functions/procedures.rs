//! Parses and prints functions and operators for `regproc`, `regprocedure`, `regoper` and
//! `regoperator`.
//!
//! All functions and operators are built in; users cannot create any. `definitions` implements the
//! SQL functions that print their arguments and results.

use std::{collections::BTreeMap, sync::LazyLock};

use cortex_functions::registry;
use cortex_planner::catalog::deparse::quote;
use cortex_shard_api::{Oid, ValueError, ValueErrorKind};

use super::{Result, names::split_name};
use crate::{administration, relations, session_info::SessionInfo};

const PG_CATALOG: &str = "pg_catalog";

/// A function or operator. A missing left operand has type 0.
struct Procedure {
    schema: &'static str,
    name: &'static str,
    args: Vec<u32>,
}

/// Functions by OID; several may have one name.
static FUNCTIONS: LazyLock<BTreeMap<u32, Procedure>> = LazyLock::new(|| {
    let ours = registry::functions().into_iter().map(|function| {
        let schema = schema_of(function.oid);
        (function.oid, Procedure { schema, name: function.name, args: function.args })
    });
    let support = relations::support_functions()
        .map(|(oid, name, args)| (oid, Procedure { schema: schema_of(oid), name, args }));
    let administration = administration::FUNCTIONS.iter().map(|function| {
        let args = function.arguments.iter().map(|argument| argument.ty.oid()).collect();
        (function.oid, Procedure { schema: function.schema, name: function.name, args })
    });
    ours.chain(support).chain(administration).collect()
});

static OPERATORS: LazyLock<BTreeMap<u32, Procedure>> = LazyLock::new(|| {
    let operators = registry::operators().into_iter();
    let procedure = |operator: registry::OperatorInfo| {
        let args = vec![operator.left, operator.right];
        (operator.oid, Procedure { schema: schema_of(operator.oid), name: operator.name, args })
    };
    operators.map(procedure).collect()
});

/// Objects of extensions are in `public`, as in PostgreSQL.
fn schema_of(oid: u32) -> &'static str {
    if Oid::EXTENSIONS.contains(&oid) { "public" } else { PG_CATALOG }
}

/// One of `regproc`, `regprocedure`, `regoper` and `regoperator`.
#[derive(Clone, Copy)]
pub(super) struct Kind {
    is_operator: bool,
    /// True if the text form includes the argument types.
    has_args: bool,
}

impl Kind {
    pub fn of(ty: &str) -> Option<Kind> {
        let (is_operator, has_args) = match ty {
            "regproc" => (false, false),
            "regprocedure" => (false, true),
            "regoper" => (true, false),
            "regoperator" => (true, true),
            _ => return None,
        };
        Some(Kind { is_operator, has_args })
    }

    fn procedures(self) -> &'static BTreeMap<u32, Procedure> {
        if self.is_operator { &OPERATORS } else { &FUNCTIONS }
    }

    /// Returns the text form of an object, or `None` if the OID is unknown.
    pub fn shown(self, session: &dyn SessionInfo, oid: Oid) -> Option<String> {
        let procedure = self.procedures().get(&oid.0)?;
        let name = match self.is_operator {
            true => procedure.name.to_owned(),
            false => quote(procedure.name),
        };
        let is_visible = |schema: &str| {
            schema == PG_CATALOG || session.search_path().iter().any(|it| it == schema)
        };
        let is_plain = is_visible(procedure.schema)
            && (self.has_args || {
                let all = self.procedures().values();
                all.filter(|it| it.name == procedure.name && is_visible(it.schema)).count() == 1
            });
        let name = match is_plain {
            true => name,
            false => format!("{}.{name}", quote(procedure.schema)),
        };
        if !self.has_args {
            return Some(name);
        }
        let arg = |oid: &u32| match oid {
            0 => "NONE".to_owned(),
            oid => registry::type_name_by_oid(*oid, None),
        };
        let args: Vec<String> = procedure.args.iter().map(arg).collect();
        Some(format!("{name}({})", args.join(",")))
    }

    /// Returns the OID of the single object that the string names.
    pub fn find(self, text: &str) -> Result<Oid> {
        let (name, args) = match self.has_args {
            true => {
                let (name, args) = signature(text)?;
                (name, Some(args))
            }
            false => (text, None),
        };
        let (schema, name) = match self.is_operator {
            true => operator_name(name.trim()),
            false => {
                let mut parts = split_name(name)?;
                let name = parts.pop().unwrap_or_default();
                (parts.pop(), name)
            }
        };
        let mut found = self.procedures().iter().filter(|(_, it)| {
            it.name == name
                && schema.as_ref().is_none_or(|schema| it.schema == schema)
                && args.as_ref().is_none_or(|args| it.args == *args)
        });
        match (found.next(), found.next()) {
            (Some((oid, _)), None) => Ok(Oid(*oid)),
            (Some(_), Some(_)) => Err(ValueError::new(
                ValueErrorKind::AmbiguousFunction,
                match self.is_operator {
                    true => format!("more than one operator named {text}"),
                    false => format!("more than one function named \"{text}\""),
                },
            )),
            (None, _) => Err(ValueError::new(
                ValueErrorKind::UndefinedFunction,
                match self.is_operator {
                    true => format!("operator does not exist: {text}"),
                    false => format!("function \"{text}\" does not exist"),
                },
            )),
        }
    }
}

/// Splits `pg_catalog.+` or `+` into schema and name. An operator name contains no dot.
fn operator_name(text: &str) -> (Option<String>, String) {
    match text.split_once('.') {
        Some((schema, name)) => (Some(schema.trim_matches('"').to_owned()), name.to_owned()),
        None => (None, text.to_owned()),
    }
}

/// `substr(text, int4)`: the name, and the OIDs of the types.
fn signature(text: &str) -> Result<(&str, Vec<u32>)> {
    let expected = |what: &str| {
        Err(ValueError::new(ValueErrorKind::InvalidText, format!("expected a {what} parenthesis")))
    };
    let Some((name, args)) = text.split_once('(') else { return expected("left") };
    let Some(args) = args.trim_end().strip_suffix(')') else { return expected("right") };
    if args.trim().is_empty() {
        return Ok((name, Vec::new()));
    }
    let arg = |name: &str| match name.trim() {
        none if none.eq_ignore_ascii_case("none") => Ok(0),
        name => registry::type_oid_by_name(name).ok_or_else(|| {
            ValueError::new(
                ValueErrorKind::UndefinedObject,
                format!("type \"{name}\" does not exist"),
            )
        }),
    };
    Ok((name, args.split(',').map(arg).collect::<Result<_>>()?))
}

/// Output of `pg_get_function_*` for a function with named arguments.
struct NamedArguments {
    shown: &'static str,
    identity: &'static str,
}

static NAMED_ARGUMENTS: LazyLock<BTreeMap<u32, NamedArguments>> = LazyLock::new(|| {
    relations::named_arguments()
        .filter_map(|[oid, _, _, _, shown, identity]| {
            Some((oid.parse().ok()?, NamedArguments { shown, identity }))
        })
        .collect()
});

/// `pg_get_function_arguments`, or `pg_get_function_identity_arguments`.
pub(super) fn arguments(oid: Oid, is_identity: bool) -> Option<String> {
    if let Some(function) = administration::by_oid(oid) {
        return Some(function.arguments_text(!is_identity));
    }
    if let Some(named) = NAMED_ARGUMENTS.get(&oid.0) {
        return Some(if is_identity { named.identity } else { named.shown }.to_owned());
    }
    let args = &FUNCTIONS.get(&oid.0)?.args;
    let variadic = registry::functions().into_iter().any(|it| it.oid == oid.0 && it.variadic != 0);
    let arg = |(place, oid): (usize, &u32)| {
        let is_variadic = variadic && place + 1 == args.len();
        let word = if is_variadic { "VARIADIC " } else { "" };
        format!("{word}{}", registry::type_name_by_oid(*oid, None))
    };
    Some(args.iter().enumerate().map(arg).collect::<Vec<_>>().join(", "))
}

/// `pg_get_function_result`
pub(super) fn result(oid: Oid) -> Option<String> {
    if let Some(function) = administration::by_oid(oid) {
        return Some(function.result_text());
    }
    let function = registry::functions().into_iter().find(|function| function.oid == oid.0)?;
    let set = if function.returns_set { "SETOF " } else { "" };
    Some(format!("{set}{}", registry::type_name_by_oid(function.returns, None)))
}

/// Implements `pg_get_functiondef`. Returns NULL for functions that no statement could create.
pub(super) fn definition(oid: Oid) -> Result<Option<String>> {
    let Some(function) = registry::functions().into_iter().find(|it| it.oid == oid.0) else {
        return Ok(None);
    };
    if function.kind == 'a' {
        return Err(ValueError::new(
            ValueErrorKind::WrongObjectType,
            format!("\"{}\" is an aggregate function", function.name),
        ));
    }
    let traits = include_str!("../relations/facts/pg_proc_traits.tsv").lines().find_map(|line| {
        let (traits, oids) = line.split_once('\t')?;
        oids.split(' ').any(|it| it.parse() == Ok(oid.0)).then_some(traits)
    });
    let (Some(traits), Some(arguments), Some(result)) =
        (traits, arguments(oid, false), result(oid))
    else {
        return Ok(None);
    };
    let traits = if traits.is_empty() { String::new() } else { format!("\n {traits}") };
    Ok(Some(format!(
        "CREATE OR REPLACE FUNCTION pg_catalog.{}({arguments})\n RETURNS {result}\n LANGUAGE \
         internal{traits}\nAS $function${}$function$\n",
        quote(function.name),
        function.source
    )))
}

#[cfg(test)]
mod tests {
    use cortex_shard_api::SqlType;

    use super::*;

    #[test]
    fn signatures_are_taken_apart() {
        let int = SqlType::Int4.oid();
        assert_eq!(signature("abs(integer)").expect("a signature"), ("abs", vec![int]));
        assert_eq!(signature("-(NONE,int4)").expect("a signature"), ("-", vec![0, int]));
        assert!(signature("abs").is_err() && signature("abs(nothing)").is_err());
    }
}
