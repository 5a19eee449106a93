//! Finds and binds the administration call in `SELECT f(...) [FROM ...]`, or in `SELECT ... FROM
//! f(...)` with nothing else in FROM.

use std::sync::Arc;

use cortex_functions::registry::CastContext;
use cortex_planner::{
    PlanError, PlanErrorKind,
    bind::{Binder, Clause, Scope, names::fold_ident},
    catalog::{Namespace, SystemRelation, SystemRelations},
};
use cortex_shard_api::{Datum, ScalarExpr, TypeMod, value::text};
use cortex_sql_parser::marks::variadic_array;
use cortex_system_catalog::{
    administration,
    administration::{DefaultValue, Function},
};
use sqlparser::ast::{
    Array, CastKind, DataType, Expr, FunctionArg, FunctionArgExpr, FunctionArguments, GroupByExpr,
    Ident, ObjectName, ObjectNamePart, Query, Select, SelectItem, SetExpr, TableAlias, TableFactor,
    TableWithJoins, WildcardAdditionalOptions,
};

use super::result::ResultTable;
use crate::plans::plan::QueryPlan;

/// A bound call: its arguments, and the statement as a query over its result.
#[derive(Debug)]
pub(crate) struct AdministrationPlan {
    pub function: &'static Function,
    /// One expression for each declared argument of the function.
    pub arguments: Vec<ScalarExpr>,
    /// The query over whose rows the arguments are evaluated, if the call has a FROM clause.
    pub source: Option<QueryPlan>,
    pub query: QueryPlan,
    pub result: Arc<ResultTable>,
}

/// A call that is the only source of rows in its statement.
pub(crate) struct Call<'q> {
    function: &'static Function,
    arguments: &'q [FunctionArg],
    query: &'q Query,
    /// True if the call is in the select list, false if it is in FROM.
    in_select: bool,
}

impl<'q> Call<'q> {
    /// Returns the call if the statement has one of the supported forms. The binder rejects these
    /// functions by name in any other position.
    pub fn find(query: &'q Query) -> Option<Call<'q>> {
        let SetExpr::Select(select) = &*query.body else { return None };
        match (&select.from[..], &select.projection[..]) {
            (
                _,
                [
                    SelectItem::UnnamedExpr(Expr::Function(call))
                    | SelectItem::ExprWithAlias { expr: Expr::Function(call), .. },
                ],
            ) if let Some(function) = function_of(&call.name) => {
                let FunctionArguments::List(list) = &call.args else { return None };
                let plain = list.duplicate_treatment.is_none()
                    && list.clauses.is_empty()
                    && call.over.is_none()
                    && call.filter.is_none()
                    && call.within_group.is_empty();
                let bare = select.selection.is_none()
                    && select.having.is_none()
                    && matches!(&select.group_by, GroupByExpr::Expressions(keys, _) if keys.is_empty())
                    || has_source(function, select) && select.distinct.is_none();
                (plain && bare).then_some(Call {
                    function,
                    arguments: &list.args,
                    query,
                    in_select: true,
                })
            }
            ([TableWithJoins { relation, joins }], _) if joins.is_empty() => {
                let (name, arguments) = match relation {
                    TableFactor::Table {
                        name, args: Some(args), with_ordinality: false, ..
                    } => (name, &args.args[..]),
                    TableFactor::Function { name, args, with_ordinality: false, .. } => {
                        (name, &args[..])
                    }
                    _ => return None,
                };
                let function = function_of(name)?;
                Some(Call { function, arguments, query, in_select: false })
            }
            _ => None,
        }
    }

    /// Returns the statement with the arguments in place of the call, if it has a FROM clause.
    fn over_source(&self, arguments: &[Option<&Expr>]) -> Option<Query> {
        let mut query = self.query.clone();
        let SetExpr::Select(select) = &mut *query.body else { return None };
        if !self.in_select || !has_source(self.function, select) {
            return None;
        }
        let null = Expr::value(sqlparser::ast::Value::Null);
        let items = arguments.iter().zip(self.function.arguments).map(|(given, argument)| {
            let ty = Ident::new(argument.ty.catalog_name());
            Expr::Cast {
                kind: CastKind::Cast,
                expr: Box::new(given.unwrap_or(&null).clone()),
                data_type: DataType::Custom(
                    ObjectName(vec![ObjectNamePart::Identifier(ty)]),
                    Vec::new(),
                ),
                format: None,
            }
        });
        select.projection = items.map(SelectItem::UnnamedExpr).collect();
        Some(query)
    }

    /// The statement with the call's result in place of the call.
    fn over_result(&self) -> Result<Query, PlanError> {
        let name = self.function.name;
        let mut query = self.query.clone();
        let SetExpr::Select(select) = &mut *query.body else {
            return Err(PlanError::new(PlanErrorKind::Internal, "a call without its SELECT"));
        };
        if self.in_select {
            if has_source(self.function, select) {
                // These clauses belong to `over_source`.
                (select.selection, select.having) = (None, None);
                select.group_by = GroupByExpr::Expressions(Vec::new(), Vec::new());
                (query.with, query.order_by, query.limit_clause, query.fetch) =
                    (None, None, None, None);
            }
            if self.function.returns_table {
                // PostgreSQL would return one composite value, which is hard to read. Expand the
                // columns instead.
                let wildcard = SelectItem::Wildcard(WildcardAdditionalOptions::default());
                select.projection = vec![wildcard];
            } else {
                select_column(select, name);
            }
            select.from =
                vec![TableWithJoins { relation: result_relation(name, None), joins: vec![] }];
            return Ok(query);
        }
        if let [from] = &mut select.from[..] {
            let alias = match &from.relation {
                TableFactor::Table { alias, .. } | TableFactor::Function { alias, .. } => {
                    alias.clone()
                }
                _ => None,
            };
            from.relation = result_relation(name, alias);
        }
        Ok(query)
    }
}

/// Returns true if a call in the select list is made for each row of the rest of the statement.
fn has_source(function: &Function, select: &Select) -> bool {
    // Scripts drop a slot `WHERE EXISTS (...)`.
    !select.from.is_empty() || function.id.uses_slot() && select.selection.is_some()
}

fn function_of(name: &ObjectName) -> Option<&'static Function> {
    let mut parts = [const { String::new() }; 2];
    let (schema, name) = match &name.0[..] {
        [name] => {
            parts[1] = fold_ident(name.as_ident()?);
            // An unqualified name resolves only in pg_catalog, because `cortex` is not in the
            // search path.
            ("pg_catalog", &parts[1])
        }
        [schema, name] => {
            parts = [fold_ident(schema.as_ident()?), fold_ident(name.as_ident()?)];
            (parts[0].as_str(), &parts[1])
        }
        _ => return None,
    };
    administration::by_name(schema, name)
}

/// Replaces the call with the result column, and keeps its alias.
fn select_column(select: &mut Select, name: &str) {
    for item in &mut select.projection {
        match item {
            SelectItem::UnnamedExpr(expr) | SelectItem::ExprWithAlias { expr, .. } => {
                *expr = Expr::Identifier(Ident::with_quote('"', name));
            }
            _ => {}
        }
    }
}

fn result_relation(name: &str, alias: Option<TableAlias>) -> TableFactor {
    let part = |name: &str| ObjectNamePart::Identifier(Ident::with_quote('"', name));
    TableFactor::Table {
        name: ObjectName(vec![part("cortex"), part(name)]),
        alias,
        args: None,
        with_hints: Vec::new(),
        version: None,
        with_ordinality: false,
        partitions: Vec::new(),
        json_path: None,
        sample: None,
        index_directives: Vec::new(),
        inheritance: None,
    }
}

impl AdministrationPlan {
    pub fn bind(call: Call<'_>, binder: &mut Binder<'_>) -> Result<AdministrationPlan, PlanError> {
        let function = call.function;
        let packed = pack_variadic(function, call.arguments);
        let given = place_arguments(function, packed.as_deref().unwrap_or(call.arguments))?;
        let source = call
            .over_source(&given)
            .map(|it| binder.bind_query(&it).map(QueryPlan::new))
            .transpose()?;
        let arguments = bind_arguments(function, given, source.is_some(), binder)?;
        let query = call.over_result()?;
        let result = Arc::new(ResultTable::new(function)?);
        let system = Arc::new(WithResult {
            inner: binder.namespace.system.clone(),
            function,
            result: result.clone(),
        });
        let namespace = Namespace { system, ..binder.namespace.clone() };
        let mut over = binder.with_namespace(&namespace);
        let bound = over.bind_query(&query);
        binder.require(over.take_requirements());
        binder.parameters = over.parameters;
        Ok(AdministrationPlan {
            function,
            arguments,
            source,
            query: QueryPlan::new(bound?),
            result,
        })
    }
}

/// The system relations, and the result of one call under the function's name.
#[derive(Debug)]
struct WithResult {
    inner: Arc<dyn SystemRelations>,
    function: &'static Function,
    result: Arc<ResultTable>,
}

impl SystemRelations for WithResult {
    fn relation(&self, schema: &str, name: &str) -> Option<Arc<SystemRelation>> {
        if (schema, name) != ("cortex", self.function.name) {
            return self.inner.relation(schema, name);
        }
        Some(Arc::new(SystemRelation {
            oid: cortex_shard_api::Oid(self.function.oid),
            schema: "cortex",
            name: self.function.name,
            columns: self
                .function
                .columns
                .iter()
                .map(|(n, ty)| (*n, TypeMod::plain(*ty)))
                .collect(),
            always_empty: false,
            provider: self.result.clone(),
        }))
    }

    fn keys(&self, relation: &SystemRelation) -> Vec<Vec<&'static str>> {
        self.inner.keys(relation)
    }

    fn is_administration(&self, schema: &str, name: &str) -> bool {
        self.inner.is_administration(schema, name)
    }
}

/// Returns the arguments of a variadic function with the trailing ones in an array.
fn pack_variadic(function: &Function, given: &[FunctionArg]) -> Option<Vec<FunctionArg>> {
    let n_fixed = function.arguments.len().checked_sub(1).filter(|_| function.id.is_variadic())?;
    let (fixed, trailing) = given.split_at_checked(n_fixed)?;
    let positional = |argument: &FunctionArg| match argument {
        FunctionArg::Unnamed(FunctionArgExpr::Expr(expr)) => Some(expr.clone()),
        _ => None,
    };
    let elem: Vec<Expr> = trailing.iter().map(positional).collect::<Option<_>>()?;
    let array = match variadic_array(elem.first()?) {
        Some(array) => array.clone(),
        None => Expr::Array(Array { elem, named: true }),
    };
    Some(
        fixed.iter().cloned().chain([FunctionArg::Unnamed(FunctionArgExpr::Expr(array))]).collect(),
    )
}

/// Returns the expression that a call gives for each argument, by position or by name.
fn place_arguments<'q>(
    function: &Function,
    given: &'q [FunctionArg],
) -> Result<Vec<Option<&'q Expr>>, PlanError> {
    let mut places: Vec<Option<&Expr>> = vec![None; function.arguments.len()];
    for (position, argument) in given.iter().enumerate() {
        let (place, expr) = match argument {
            FunctionArg::Unnamed(FunctionArgExpr::Expr(expr)) => (Some(position), expr),
            FunctionArg::Named { name, arg: FunctionArgExpr::Expr(expr), .. } => {
                (place_of(function, &fold_ident(name)), expr)
            }
            FunctionArg::ExprNamed {
                name: Expr::Identifier(name),
                arg: FunctionArgExpr::Expr(expr),
                ..
            } => (place_of(function, &fold_ident(name)), expr),
            _ => return Err(undefined(function)),
        };
        match place.and_then(|place| places.get_mut(place)) {
            Some(place) if place.is_none() => *place = Some(expr),
            _ => return Err(undefined(function)),
        }
    }
    Ok(places)
}

/// Returns an expression for each argument. With a source query, its columns have the given values.
fn bind_arguments(
    function: &Function,
    places: Vec<Option<&Expr>>,
    has_source: bool,
    binder: &mut Binder<'_>,
) -> Result<Vec<ScalarExpr>, PlanError> {
    let mut arguments = Vec::with_capacity(places.len());
    for (position, (argument, place)) in function.arguments.iter().zip(places).enumerate() {
        let ty = TypeMod::plain(argument.ty);
        let literal = |value| ScalarExpr::Literal { value, ty };
        arguments.push(match (place, argument.default) {
            (Some(_), _) if has_source => ScalarExpr::Column { position, ty },
            (Some(expr), _) => {
                let bound = binder.bind_expr(expr, &Scope::empty(), Clause::Values)?;
                let bound = binder.coerce(bound, ty, CastContext::Assignment)?;
                bound.to_scalar().ok_or_else(|| {
                    PlanError::unsupported(
                        format!("{} takes constants and parameters", function.qualified_name()),
                        "Compute the argument first and pass it as a literal.",
                    )
                    .at(bound.position)
                })?
            }
            (None, DefaultValue::Required) => return Err(undefined(function)),
            (None, DefaultValue::Null) => literal(Datum::Null),
            (None, DefaultValue::Value(value)) => {
                literal(text::parse(argument.ty, value, binder.settings)?)
            }
        });
    }
    Ok(arguments)
}

fn place_of(function: &Function, name: &str) -> Option<usize> {
    function.arguments.iter().position(|argument| argument.name == name)
}

/// Returns the 42883 error, with the function's signature.
fn undefined(function: &Function) -> PlanError {
    let name = function.qualified_name();
    PlanError::new(
        PlanErrorKind::UndefinedFunction,
        format!("function {name} does not take these arguments"),
    )
    .with_hint(format!("It is {name}({}).", function.arguments_text(true)))
}
