//! Spells out the calls of functions, and the parameters of the routine that contains the text.

use cortex_shard_api::{Oid, SqlType, value::record};
use cortex_sql_parser::{marks::variadic_array, parse_type};
use sqlparser::ast::{
    AccessExpr, CastKind, DataType, Expr, Function, FunctionArg, FunctionArgExpr,
    FunctionArguments, Ident, ObjectName, Spanned, TableAlias, TableFactor, Value,
};

use super::{Speller, in_front};
use crate::{
    bind::resolution::{CalledRoutine, address, name_parts},
    catalog::{
        deparse::{identifier, names, with_schemas},
        dependencies::Object,
    },
};

/// Names that look like functions but take no schema.
pub(crate) const SYNTAX: [&str; 6] = ["coalesce", "greatest", "grouping", "least", "nullif", "row"];

pub(super) fn numbered(number: usize) -> Expr {
    Expr::value(Value::Placeholder(format!("${number}")))
}

impl Speller<'_> {
    /// Gives the call of a user's routine its schema and its current name.
    pub(super) fn call(&mut self, name: &mut ObjectName, args: &mut [FunctionArg]) {
        let after = self.after;
        let Some(called) = self.resolution.routines.get(&name.span()) else {
            if let [only] = &name_parts(name)[..]
                && after.routines_named(only).next().is_some()
                && !SYNTAX.contains(&only.as_str())
            {
                *name = vec![Ident::new("pg_catalog"), identifier(only)].into();
            }
            return;
        };
        self.name_routine(called, name, args);
    }

    /// Returns the call of the function that a user's operator stands for.
    pub(super) fn call_of_operator(&mut self, expr: &Expr) -> Option<Expr> {
        let Expr::BinaryOp { left, right, .. } = expr else { return None };
        let (function, called) = self.resolution.operators.get(&address(&**left))?;
        self.n_operators += 1;
        let mut call = cortex_sql_parser::parse_expr("f()").ok()?;
        let Expr::Function(Function { name, args: FunctionArguments::List(list), .. }) = &mut call
        else {
            return None;
        };
        list.args = [left, right].map(|it| FunctionArg::Unnamed(Expr::clone(it).into())).into();
        match &function.built_in {
            Some(own) => *name = vec![Ident::new("pg_catalog"), identifier(own)].into(),
            None => self.name_routine(called, name, &mut list.args),
        }
        Some(call)
    }

    fn name_routine(
        &mut self,
        called: &CalledRoutine,
        name: &mut ObjectName,
        args: &mut [FunctionArg],
    ) {
        let after = self.after;
        let Some(routine) = after.routines.get(&called.oid) else { return };
        let Some(schema) = after.schemas.get(&routine.schema) else { return };
        self.constants.uses.insert(Object::Routine(routine.oid));
        self.calls.push(routine.oid);
        *name = vec![in_front(&schema.name), identifier(&routine.name)].into();
        if after
            .routines_named(&routine.name)
            .any(|it| it.oid != routine.oid && it.schema == routine.schema)
            || after.type_by_name(routine.schema, &routine.name).is_some()
        {
            self.cast_arguments(called, args);
        }
    }

    /// Writes out the implicit casts, so that the call matches one overload exactly.
    fn cast_arguments(&mut self, called: &CalledRoutine, args: &mut [FunctionArg]) {
        for (arg, cast) in args.iter_mut().zip(&called.casts) {
            let (FunctionArg::Unnamed(arg)
            | FunctionArg::Named { arg, .. }
            | FunctionArg::ExprNamed { arg, .. }) = arg;
            if let (FunctionArgExpr::Expr(value), Some((ty, domain))) = (arg, *cast)
                && !record::is_in(ty)
                && variadic_array(value).is_none()
                && let Ok(mut data_type) = parse_type(&self.parameter_type(ty, domain))
            {
                self.constants.type_name(&mut data_type);
                let expr = Box::new(value.clone());
                *value = Expr::Cast { kind: CastKind::Cast, expr, data_type, format: None };
            }
        }
    }

    /// Returns the name of a parameter's type. A domain with a length is left out, because an
    /// explicit cast would truncate a value that the call rejects.
    fn parameter_type(&self, ty: SqlType, domain: Option<Oid>) -> String {
        let catalog = self.before();
        let found = domain.and_then(|it| catalog.type_by_oid(it));
        with_schemas(true, || match found.filter(|it| it.sql_type().typmod < 0) {
            Some(found) => {
                let brackets = if domain == Some(found.oid) { "" } else { "[]" };
                names::user_type(catalog, found.schema, &found.name) + brackets
            }
            None => names::value_type(catalog, ty.into()),
        })
    }

    /// Returns `CAST(x AS email)` for `email(x)`, which a later function could take over.
    pub(super) fn cast_of_call(&mut self, expr: &Expr) -> Option<Expr> {
        let Expr::Function(Function { name, args: FunctionArguments::List(list), .. }) = expr
        else {
            return None;
        };
        let [FunctionArg::Unnamed(FunctionArgExpr::Expr(arg))] = &list.args[..] else {
            return None;
        };
        self.resolution.cast_calls.get(&name.span())?;
        self.n_cast_calls += 1;
        let (expr, data_type) = (Box::new(arg.clone()), DataType::Custom(name.clone(), Vec::new()));
        Some(Expr::Cast { kind: CastKind::Cast, expr, data_type, format: None })
    }

    /// Spells out a function in FROM. The relation keeps its name if the function is renamed.
    pub(super) fn table_call(&mut self, factor: &mut TableFactor) {
        let (name, args, alias) = match factor {
            TableFactor::Table { name, args: Some(args), alias, .. } => {
                (name, &mut args.args, alias)
            }
            TableFactor::Function { name, args, alias, .. } => (name, args, alias),
            _ => return,
        };
        let written = name_parts(name).pop().unwrap_or_default();
        self.call(name, args);
        if alias.is_none() && name_parts(name).last() != Some(&written) {
            *alias = Some(TableAlias {
                explicit: true,
                name: in_front(&written),
                columns: Vec::new(),
                at: None,
            });
        }
    }

    /// Returns `$n` for the name of a parameter, which a new column would hide.
    pub(super) fn parameter(&self, parts: &[Ident]) -> Option<Expr> {
        let &(number, n_parts) = self.resolution.parameters.get(&parts.first()?.span)?;
        let fields = parts.get(n_parts..)?.iter().cloned();
        let access_chain: Vec<_> = fields.map(|it| AccessExpr::Dot(Expr::Identifier(it))).collect();
        if access_chain.is_empty() {
            return Some(numbered(number));
        }
        let root = Box::new(Expr::Nested(Box::new(numbered(number))));
        Some(Expr::CompoundFieldAccess { root, access_chain })
    }

    /// Rewrites the parameter of `p[1]` or `f.p[1]`.
    pub(super) fn parameter_in_front(&self, root: &mut Expr, chain: &mut Vec<AccessExpr>) {
        if let Expr::Identifier(first) = root
            && let Some(&(number, n_parts)) = self.resolution.parameters.get(&first.span)
        {
            chain.drain(..chain.len().min(n_parts - 1));
            *root = Expr::Nested(Box::new(numbered(number)));
        }
    }
}
