//! Functions in FROM.

use std::sync::Arc;

use cortex_functions::registry::is_routine;
use cortex_shard_api::{SqlType, TypeMod};
use cortex_sql_parser::marks;
use datafusion::logical_expr::{LogicalPlan, LogicalPlanBuilder};
use sqlparser::ast::{
    DataType, Expr, Function, FunctionArg, FunctionArgExpr, FunctionArguments, Ident, ObjectName,
    Spanned, TableAlias, TableFactor,
};

use super::FromItem;
use crate::{
    PlanError, PlanErrorKind,
    bind::{
        Binder, Clause, Scope,
        names::fold_ident,
        routines::call::{BoundArguments, Callee, Chosen},
        stands_alone,
        typed::{Kind, TypedExpr},
    },
    catalog::routines::DeclaredType,
    query::{
        PlanColumn, Relational, engine_error, expr::function_name as function_of, set_returning,
    },
};

/// A function in FROM as it is written.
pub(crate) struct TableFunction<'f> {
    pub name: String,
    call: Option<(&'f ObjectName, &'f [FunctionArg])>,
    /// The arguments of a built-in function, which takes them only by position.
    args: Result<Vec<&'f Expr>, PlanError>,
    /// The functions of `ROWS FROM (f(), g())`; empty for one function.
    rows_from: Vec<TableFunction<'f>>,
    /// A call with a syntax of its own, such as CAST or CURRENT_DATE.
    keyword_call: Option<&'f Expr>,
    pub alias: Option<&'f TableAlias>,
    pub ordinality: bool,
    position: Option<usize>,
}

/// Functions on which PostgreSQL defines system views. Here a call reads the view instead.
const BEHIND_VIEWS: [(&str, &str); 5] = [
    ("pg_show_all_settings", "pg_settings"),
    ("pg_prepared_statement", "pg_prepared_statements"),
    ("pg_cursor", "pg_cursors"),
    ("pg_available_extensions", "pg_available_extensions"),
    ("pg_available_extension_versions", "pg_available_extension_versions"),
];

/// The view that a call is read as, and the call's alias, which is its name if it has no other.
pub(super) fn view_of_call(factor: &TableFactor) -> Option<(ObjectName, TableAlias)> {
    let TableFactor::Table { name, alias, args: Some(args), with_ordinality: false, .. } = factor
    else {
        return None;
    };
    let function = function_name(name);
    let (_, view) = BEHIND_VIEWS.iter().find(|(known, _)| *known == function)?;
    let is_plain = match &name.0[..] {
        [_] => true,
        [schema, _] => schema.as_ident().is_some_and(|it| fold_ident(it) == "pg_catalog"),
        _ => false,
    };
    if !is_plain || !args.args.is_empty() {
        return None;
    }
    let alias = alias.clone().unwrap_or_else(|| TableAlias {
        explicit: false,
        name: Ident::new(function),
        columns: Vec::new(),
        at: None,
    });
    Some((ObjectName::from(vec![Ident::new("pg_catalog"), Ident::new(*view)]), alias))
}

fn function_name(name: &ObjectName) -> String {
    name.0.last().and_then(|part| part.as_ident()).map(fold_ident).unwrap_or_default()
}

fn unnamed(args: &[FunctionArg], position: Option<usize>) -> Result<Vec<&Expr>, PlanError> {
    args.iter()
        .map(|arg| match arg {
            FunctionArg::Unnamed(FunctionArgExpr::Expr(expr))
                if marks::variadic_array(expr).is_some() =>
            {
                Err(PlanError::unsupported(
                    "VARIADIC is not supported for functions in FROM",
                    "Call the function in a subquery: FROM (SELECT f(VARIADIC ...)) AS name.",
                )
                .at(position))
            }
            FunctionArg::Unnamed(FunctionArgExpr::Expr(expr)) => Ok(expr),
            _ => Err(PlanError::unsupported(
                "named and whole-row arguments are not supported",
                "Give the arguments by position.",
            )
            .at(position)),
        })
        .collect()
}

fn refuse_nested_sets(args: &[TypedExpr]) -> Result<(), PlanError> {
    let Some(nested) = args.iter().find(|arg| arg.has_set()) else { return Ok(()) };
    Err(PlanError::new(
        PlanErrorKind::Unsupported,
        "set-returning functions must appear at top level of FROM",
    )
    .at(nested.position))
}

/// Returns the names and types of a column definition list. A stored view also names the column of
/// WITH ORDINALITY there, without a type.
pub(super) fn definitions(alias: Option<&TableAlias>) -> impl Iterator<Item = (String, &DataType)> {
    let columns = alias.into_iter().flat_map(|it| &it.columns);
    columns.map_while(|it| Some((fold_ident(&it.name), it.data_type.as_ref()?)))
}

fn calls_routine(call: &TypedExpr) -> bool {
    matches!(&call.kind, Kind::Call { call, .. } if is_routine(&call.signature))
}

/// Returns one function of `ROWS FROM`.
fn listed_function(expr: &Expr, position: Option<usize>) -> TableFunction<'_> {
    let call = match expr {
        Expr::Function(Function { name, args: FunctionArguments::List(list), .. }) => {
            Some((name, &list.args[..]))
        }
        _ => None,
    };
    TableFunction {
        name: crate::query::output::column_name(expr),
        call,
        args: unnamed(call.map_or(&[], |it| it.1), position),
        rows_from: Vec::new(),
        keyword_call: call.is_none().then_some(expr),
        alias: None,
        ordinality: false,
        position,
    }
}

impl Binder<'_> {
    /// The call and alias of a function in FROM.
    pub(crate) fn table_function<'f>(
        &self,
        factor: &'f TableFactor,
    ) -> Result<TableFunction<'f>, PlanError> {
        let position = self.position(factor.span());
        if let TableFactor::Table { name, .. } | TableFactor::Function { name, .. } = factor
            && let [schema, name] = &name.0[..]
            && let (Some(schema), Some(name)) = (schema.as_ident(), name.as_ident())
            && let (schema, name) = (fold_ident(schema), fold_ident(name))
            && self.namespace.system.is_administration(&schema, &name)
        {
            return Err(stands_alone(&format!("{schema}.{name}")).at(position));
        }
        match factor {
            TableFactor::Table { name, alias, args: Some(args), with_ordinality, .. } => {
                Ok(TableFunction {
                    name: function_name(name),
                    call: Some((name, &args.args)),
                    args: unnamed(&args.args, position),
                    alias: alias.as_ref(),
                    ordinality: *with_ordinality,
                    rows_from: Vec::new(),
                    keyword_call: None,
                    position,
                })
            }
            TableFactor::Function { name, args, alias, with_ordinality, .. }
                if marks::is_rows_from(name) =>
            {
                let calls = unnamed(args, position)?.into_iter();
                let rows_from: Vec<_> = calls.map(|call| listed_function(call, position)).collect();
                Ok(TableFunction {
                    name: rows_from.first().map(|first| first.name.clone()).unwrap_or_default(),
                    call: None,
                    args: Ok(Vec::new()),
                    alias: alias.as_ref(),
                    ordinality: *with_ordinality,
                    rows_from,
                    keyword_call: None,
                    position,
                })
            }
            TableFactor::Function { name, args, alias, with_ordinality, .. } => Ok(TableFunction {
                name: function_name(name),
                call: Some((name, args)),
                args: unnamed(args, position),
                alias: alias.as_ref(),
                ordinality: *with_ordinality,
                rows_from: Vec::new(),
                keyword_call: None,
                position,
            }),
            TableFactor::UNNEST {
                alias, array_exprs, with_offset: false, with_ordinality, ..
            } => Ok(TableFunction {
                name: "unnest".to_owned(),
                call: None,
                args: Ok(array_exprs.iter().collect()),
                alias: alias.as_ref(),
                ordinality: *with_ordinality,
                rows_from: Vec::new(),
                keyword_call: None,
                position,
            }),
            other => Err(PlanError::unsupported(
                format!("{other} in FROM is not supported"),
                "FROM takes tables, views, subqueries, joins and calls of functions.",
            )
            .at(position)),
        }
    }

    /// Binds a function that reads no other item of FROM.
    pub(super) fn function_item(&mut self, factor: &TableFactor) -> Result<FromItem, PlanError> {
        let (function, scope) = (self.table_function(factor)?, Scope::empty());
        let callee = self.table_callee(&function, &scope)?;
        if let Callee::Routine(chosen) = &callee
            && let Some(item) = self.inlined_function(&function, chosen)?
        {
            return Ok(item);
        }
        let calls = self.calls_of(&function, callee, &scope)?;
        self.unnest_calls(None, calls, &function, false)
    }

    /// The function's calls: one, or one for each array of `unnest(a, b)`.
    pub(crate) fn bind_table_calls(
        &mut self,
        function: &TableFunction<'_>,
        scope: &Scope,
    ) -> Result<Vec<TypedExpr>, PlanError> {
        let callee = self.table_callee(function, scope)?;
        self.calls_of(function, callee, scope)
    }

    fn table_callee(
        &mut self,
        function: &TableFunction<'_>,
        scope: &Scope,
    ) -> Result<Callee, PlanError> {
        match function.call {
            Some((name, args)) => self.choose_callee(name, args, scope, Clause::FromFunction),
            None => Ok(Callee::BuiltIn(BoundArguments::default())),
        }
    }

    fn calls_of(
        &mut self,
        function: &TableFunction<'_>,
        callee: Callee,
        scope: &Scope,
    ) -> Result<Vec<TypedExpr>, PlanError> {
        if let Some(call) = function.keyword_call {
            let value = self.bind_expr(call, scope, Clause::FromFunction)?;
            refuse_nested_sets(std::slice::from_ref(&value))?;
            return Ok(vec![self.default_to_text(value)?.into_record()?]);
        }
        if !function.rows_from.is_empty() {
            let mut calls = Vec::new();
            for listed in &function.rows_from {
                calls.extend(self.bind_table_calls(listed, scope)?);
            }
            return Ok(calls);
        }
        let mut known = match callee {
            Callee::BuiltIn(known) => known,
            Callee::Routine(chosen) => return Ok(vec![self.table_routine(function, chosen)?]),
            Callee::Cast(value) => {
                refuse_nested_sets(std::slice::from_ref(&value))?;
                return Ok(vec![value]);
            }
        };
        let written = function.args.as_ref().map_err(PlanError::clone)?;
        if let Some(records) = self.json_records(&function.name, written, function.alias)? {
            return Ok(vec![self.bind_json_objects(&records, scope)?]);
        }
        let args = written
            .iter()
            .map(|arg| match known.take(arg) {
                Some(bound) => Ok(bound),
                None => self.bind_expr(arg, scope, Clause::FromFunction),
            })
            .collect::<Result<Vec<_>, _>>()?;
        refuse_nested_sets(&args)?;
        // Each array of `unnest(a, b)` is a call of its own.
        if function.name == "unnest" && args.len() > 1 {
            return args
                .into_iter()
                .map(|arg| {
                    let domain = self.element_domain(arg.domain);
                    let call = self.call(
                        &function.name,
                        vec![arg],
                        function.position,
                        Clause::FromFunction,
                    )?;
                    Ok(call.with_domain(domain))
                })
                .collect();
        }
        let domain = self.result_domain(&function.name, &args);
        let call = match self.special_form(&function.name, args, function.position)? {
            Ok(form) => form,
            Err(args) => {
                self.call(&function.name, args, function.position, Clause::FromFunction)?
            }
        };
        Ok(vec![call.with_domain(domain)])
    }

    /// Binds the call of a user's function.
    fn table_routine(
        &mut self,
        function: &TableFunction<'_>,
        chosen: Chosen,
    ) -> Result<TypedExpr, PlanError> {
        self.routines.expected_row = self.defined_row(function.alias)?;
        let is_named =
            matches!(chosen.routine.returns, DeclaredType::Value(ty, _) if ty.typmod >= 0);
        if self.routines.expected_row.is_some() && (is_named || chosen.routine.returns_outputs()) {
            return Err(PlanError::new(
                PlanErrorKind::Syntax,
                "a column definition list is redundant for a function that declares its columns",
            ));
        }
        let call = self.call_routine(chosen, Clause::FromFunction)?;
        if call.ty == SqlType::Record.into() {
            return Err(PlanError::new(
                PlanErrorKind::Syntax,
                "a column definition list is required for functions returning \"record\"",
            ));
        }
        Ok(call)
    }

    /// A relation of the calls' rows; with `left`, for each of its rows.
    pub(super) fn unnest_calls(
        &mut self,
        left: Option<FromItem>,
        calls: Vec<TypedExpr>,
        function: &TableFunction<'_>,
        outer: bool,
    ) -> Result<FromItem, PlanError> {
        let alias_name = function.alias.map(|alias| fold_ident(&alias.name));
        let shown = alias_name.clone().unwrap_or_else(|| function.name.clone());
        let (input, scope) = match left {
            Some(left) => (left.plan, left.scope),
            None => {
                (LogicalPlanBuilder::empty(true).build().map_err(engine_error)?, Scope::empty())
            }
        };
        let single = calls.len() == 1;
        // The records of `unnest` and other plain functions are converted, as in earlier releases.
        if single && !matches!(calls[0].kind, Kind::Call { .. }) {
            self.check_defined_types(&calls[0], function.alias)?;
        }
        // Use the resolved function, which differs from the written name for 0-based arrays.
        let called = match calls.first().map(|call| &call.kind) {
            Some(Kind::Call { call, .. }) => function_of(&call.signature).to_owned(),
            _ => function.name.clone(),
        };
        let (mut plan, mut columns) =
            set_returning::expand(self, input, &calls, function.ordinality, outer, &shown, true)?;
        // A function that returns one column names it after the alias.
        let scalar_columns = columns.len() - usize::from(function.ordinality);
        let args = function.args.as_deref().unwrap_or_default();
        let records = match single && calls_routine(&calls[0]) {
            true => None,
            false => self.json_records(&function.name, args, function.alias)?,
        };
        let fields = match single && scalar_columns == 1 {
            true => self.result_fields(&columns[0], function.alias)?,
            false => None,
        };
        let types = Vec::from_iter(columns.iter().map(|it| it.ty));
        let has_fields = |it: &TypeMod| it.ty == SqlType::Record;
        let shape = (records.is_none() && (single || !types.iter().any(has_fields)))
            .then(|| self.shape_of_calls((&calls, function.ordinality), &types, fields.as_deref()));
        let mut row_types = Vec::new();
        if let Some(records) = &records {
            plan = self.json_members(plan, &mut columns, records)?;
        } else if let Some(fields) = &fields {
            row_types.push((columns[0].ty, columns.len() - 1));
            plan = self.project_fields(plan, &mut columns, fields)?;
        } else if single
            && scalar_columns == 1
            && (columns[0].name == called
                || columns[0].name == "value" && !matches!(calls[0].kind, Kind::Call { .. }))
        {
            columns[0].name =
                self.output_name(&calls[0]).or(alias_name).unwrap_or_else(|| function.name.clone());
        } else if !single {
            plan = self.listed_columns(plan, &mut columns, &calls, function, &mut row_types)?;
        }
        let is_defined =
            function.alias.is_some_and(|it| it.columns.iter().any(|it| it.data_type.is_some()));
        if is_defined && records.is_none() && fields.is_none() {
            return Err(PlanError::new(
                PlanErrorKind::Syntax,
                "a column definition list is only allowed for functions returning \"record\"",
            )
            .at(function.position));
        }
        let shape = shape.flatten().map(Arc::new);
        let rows = Relational { shape, ..Relational::new(plan.clone(), columns) };
        let mut right = self.derived_item(rows, &shown, function.alias, None)?;
        for relation in &mut right.scope.relations {
            relation.scalar = relation.columns.len() == 1 && records.is_none() && fields.is_none();
        }
        if !is_defined {
            self.note_function_rows(&right.scope, &row_types);
        }
        if !scope.relations.is_empty() {
            self.check_aliases(&scope, &right.scope)?;
        }
        Ok(FromItem { plan, scope: scope.join(right.scope) })
    }
}

impl Binder<'_> {
    /// Replaces each row value of `ROWS FROM` or `unnest(a, b)` by its fields, and names the others.
    /// Adds the type of each value to `row_types`, with the number of columns after it.
    fn listed_columns(
        &mut self,
        mut plan: LogicalPlan,
        columns: &mut Vec<PlanColumn>,
        calls: &[TypedExpr],
        function: &TableFunction<'_>,
        row_types: &mut Vec<(TypeMod, usize)>,
    ) -> Result<LogicalPlan, PlanError> {
        let listed = match &function.rows_from[..] {
            [] => std::slice::from_ref(function),
            listed => listed,
        };
        let callers = listed.iter().flat_map(|it| {
            let n_arrays = it.args.as_ref().ok().filter(|_| it.name == "unnest").map(Vec::len);
            std::iter::repeat_n(it, n_arrays.unwrap_or(1))
        });
        let mut rest = std::mem::take(columns).into_iter();
        for (call, listed) in calls.iter().zip(callers) {
            let width = match &call.kind {
                Kind::Call { call, .. } if call.returns_set => {
                    cortex_functions::registry::set_columns(call).len()
                }
                _ => 1,
            };
            let mut own: Vec<PlanColumn> = rest.by_ref().take(width).collect();
            let ty = own.first().map(|it| it.ty).filter(|_| width == 1);
            let args = listed.args.as_deref().unwrap_or_default();
            if !calls_routine(call)
                && let Some(records) = self.json_records(&listed.name, args, None)?
            {
                plan = self.json_members(plan, &mut own, &records)?;
            } else if let [only] = &mut own[..] {
                match self.result_fields(only, None)? {
                    Some(fields) => plan = self.project_fields(plan, &mut own, &fields)?,
                    None if only.name.contains(':') || !call.has_set() => {
                        only.name = self.output_name(call).unwrap_or_else(|| listed.name.clone())
                    }
                    None => {}
                }
            }
            columns.append(&mut own);
            row_types.extend(ty.map(|ty| (ty, columns.len())));
        }
        columns.extend(rest);
        row_types.iter_mut().for_each(|(_, end)| *end = columns.len() - *end);
        Ok(plan)
    }

    /// Returns the name of the only output parameter of a user's function.
    fn output_name(&self, call: &TypedExpr) -> Option<String> {
        let Kind::Call { call, .. } = &call.kind else { return None };
        let routine = cortex_functions::registry::RoutineCall::of(&call.signature)?.routine;
        self.namespace.catalog.routines.get(&routine)?.outputs().next()?.name.clone()
    }

    /// Binds a user's function as its query, if it can be inlined.
    fn inlined_function(
        &mut self,
        function: &TableFunction<'_>,
        chosen: &Chosen,
    ) -> Result<Option<FromItem>, PlanError> {
        let is_plain = !function.ordinality
            && function.alias.is_none_or(|it| it.columns.iter().all(|it| it.data_type.is_none()));
        if !is_plain {
            return Ok(None);
        }
        let Some(mut rows) = self.inline_set(chosen)? else { return Ok(None) };
        let shown =
            function.alias.map_or_else(|| function.name.clone(), |alias| fold_ident(&alias.name));
        let is_scalar = !matches!(chosen.routine.returns, DeclaredType::Value(ty, _) if ty.ty == SqlType::Record)
            && rows.columns.len() == 1;
        if is_scalar && chosen.routine.outputs().all(|it| it.name.is_none()) {
            rows.columns[0].name.clone_from(&shown);
        }
        rows.shape.iter_mut().for_each(|it| Arc::make_mut(it).is_function = true);
        let rows = super::plan_alias(self, rows, &shown)?;
        let mut item = self.derived_item(rows, &shown, function.alias, None)?;
        item.scope.relations.iter_mut().for_each(|relation| relation.scalar = is_scalar);
        Ok(Some(item))
    }

    /// Returns a row of NULLs with the fields of a column definition list.
    fn defined_row(&mut self, alias: Option<&TableAlias>) -> Result<Option<TypedExpr>, PlanError> {
        let mut fields = Vec::new();
        for (name, ty) in definitions(alias) {
            // The modifier is applied when the fields are read.
            fields
                .push((name, crate::bind::routines::signature::unmodified(self.named_type(ty)?.0)));
        }
        let template = cortex_shard_api::value::record::build(
            fields.iter().map(|(name, ty)| (name.as_str(), ty.ty, &cortex_shard_api::Datum::Null)),
        )?;
        Ok((!fields.is_empty())
            .then(|| TypedExpr::new(Kind::Literal(template), self.anonymous_row(fields))))
    }
}
