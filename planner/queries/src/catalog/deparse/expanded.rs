//! Recovers the SQL that the binder has replaced by an internal function.
//!
//! A dump must not name such a function: its arguments can hold OIDs, and its result type can
//! depend on the original call.

use cortex_shard_api::{Datum, ScalarExpr, SqlType};

use super::{
    Deparser,
    expr::{types_of, uncast},
    node::{Callee, Node},
};
use crate::{
    bind::{populate::POPULATING, variadic::SPREAD_PREFIX},
    query::expr::function_name,
};

impl<'a> Deparser<'a> {
    /// Returns `None` if the function does not stand for other SQL.
    pub(super) fn expanded_call(&self, name: &str, args: &[ScalarExpr]) -> Option<Node<'a>> {
        Some(match (name, args) {
            ("cortex_populate", [row, document, ..]) => {
                let (name, source) = populating_call(document)?;
                self.built_in(name, &[row.clone(), source.clone()])
            }
            ("cortex_record_hstore", _) => self.built_in("hstore", args),
            ("cortex_array_between", [_, bounds @ ..]) => self.built_in("enum_range", bounds),
            ("cortex_fields_are_null", [row, ScalarExpr::Literal { value, .. }]) => {
                let is_null = matches!(value, Datum::Bool(true));
                Node::Test(self.node(row).into(), if is_null { "IS NULL" } else { "IS NOT NULL" })
            }
            ("cortex_json_row", [_, fields @ ..]) => {
                let row = Node::Row(self.all(unnamed_fields(fields)?), None);
                Node::Call(Callee::BuiltIn("row_to_json".into(), vec![SqlType::Record]), vec![row])
            }
            (_, [listed @ .., array]) => {
                let name = name.strip_prefix(SPREAD_PREFIX)?;
                let mut nodes = self.all(listed);
                nodes.push(Node::VariadicArgument(self.node(array).into()));
                Node::Call(Callee::BuiltIn(name.into(), types_of(args)), nodes)
            }
            _ => return None,
        })
    }
}

/// Returns the function that fills a row from this document, and its second argument.
fn populating_call(document: &ScalarExpr) -> Option<(&'static str, &ScalarExpr)> {
    let conversion = match document {
        ScalarExpr::Cast { arg, .. } => uncast(arg),
        document => document,
    };
    let ScalarExpr::Call { function, args, .. } = conversion else { return None };
    let (name, ..) = POPULATING.iter().find(|it| it.2 == function_name(function))?;
    Some((name, args.first()?))
}

/// Returns the values from a list of names and values, if `ROW()` would give them these names.
fn unnamed_fields(fields: &[ScalarExpr]) -> Option<Vec<&ScalarExpr>> {
    let values = fields.chunks(2).zip(1..).map(|(field, number): (_, usize)| match field {
        [ScalarExpr::Literal { value: Datum::Text(name), .. }, value] => {
            (**name == format!("f{number}")).then_some(value)
        }
        _ => None,
    });
    values.collect()
}
