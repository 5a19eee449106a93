//! Binds calls of functions, aggregates and window functions.
//!
//! Also binds the few names that are syntax rather than functions: COALESCE, NULLIF, GREATEST,
//! CURRENT_DATE and GROUPING.

use std::{borrow::Cow, sync::Arc};

use cortex_functions::registry::{self, CastContext, ResolvedCall};
use cortex_shard_api::{Datum, SqlType, TypeMod};
use sqlparser::ast::{
    DuplicateTreatment, Expr, Function, FunctionArg, FunctionArgExpr, FunctionArgumentClause,
    FunctionArguments, NullTreatment, OrderByExpr, OrderBySort, WindowType,
};

use super::{
    Binder,
    collation::{Collated, by_keys, collation_for, of_key, sort_keys},
    named_arguments::in_place,
    names::{Clause, Scope, fold_ident},
    records::{Constructor, passed_modifier},
    repeated::Repeated,
    routines::call::{BoundArguments, Callee},
    typed::{AggregateCall, Frame, Kind, SortKey, TypedExpr, WindowCall},
    types::holds_enum,
    within_group::{check_direct_level, is_hypothetical},
    write::change::MERGE_ACTION,
};
use crate::{PlanError, PlanErrorKind, query::frame_exclusion::take_exclusion};

/// A call's parts as they are written.
struct Arguments<'a> {
    args: Vec<Cow<'a, Expr>>,
    star: bool,
    distinct: bool,
    order_by: &'a [OrderByExpr],
}

/// The arguments, the sort keys and the filter of an aggregate call.
type AggregateInputs = (Vec<TypedExpr>, Vec<SortKey>, Option<TypedExpr>);

impl Binder<'_> {
    pub(super) fn bind_function(
        &mut self,
        function: &Function,
        scope: &Scope,
        clause: Clause,
    ) -> Result<TypedExpr, PlanError> {
        let mut known = BoundArguments::default();
        if let FunctionArguments::List(list) = &function.args {
            if let Some(assigned) = self.bind_assigned_part(function, scope, clause)? {
                return Ok(assigned);
            }
            if let Some(value) = self.bind_user_aggregate(function, scope, clause)? {
                return Ok(value);
            }
            if function.over.is_none()
                && function.filter.is_none()
                && list.clauses.is_empty()
                && list.duplicate_treatment.is_none()
            {
                known = match self.choose_callee(&function.name, &list.args, scope, clause)? {
                    Callee::Routine(chosen) => return self.call_routine(chosen, clause),
                    Callee::Cast(value) => return Ok(value),
                    Callee::BuiltIn(known) => known,
                };
            }
        }
        let name = self.function_name(function)?;
        if let Some(call) = self.bind_variadic(&name, function, scope, clause)? {
            return Ok(call);
        }
        let position = function
            .name
            .0
            .first()
            .and_then(|part| part.as_ident())
            .and_then(|ident| self.position(ident.span));
        if let FunctionArguments::Subquery(query) = &function.args {
            return match name.as_str() {
                "array" => self.bind_array_subquery(query, scope, clause),
                _ => {
                    let arg = self.bind_scalar_subquery(query, scope, clause)?;
                    self.call(&name, vec![arg], position, clause)
                }
            };
        }
        if name == "row" {
            return Ok(self.bind_row_call(function, scope, clause)?.at(position));
        }
        let mut arguments = self.arguments(function, &name, position)?;
        if name == MERGE_ACTION
            && arguments.args.is_empty()
            && let Some(command) = scope.relations.iter().find_map(|it| it.hidden_column(&name))
        {
            return Ok(command.at(position));
        }
        let (name, result) = match name.strip_prefix("cortex_") {
            Some(form @ ("json_arrayagg" | "json_objectagg")) if arguments.args.len() > 2 => {
                let args = Vec::from_iter(arguments.args.iter().map(|it| &**it));
                let (name, ty) = self.json_aggregate(form, &args, scope, clause)?;
                arguments.args.drain(..2);
                (name, Some(ty))
            }
            _ => (name, None),
        };
        if registry::is_aggregate(&name) || registry::is_window_function(&name) {
            let bind = |binder: &mut Self, scope: &Scope, clause| {
                let call =
                    binder.bind_aggregate(&name, function, &arguments, position, scope, clause)?;
                Ok(binder.with_aggregate_domain(&name, call))
            };
            let value = match function.over {
                Some(_) => bind(self, scope, clause)?,
                None => self.bind_in_owning_query(scope, clause, bind)?,
            };
            return match result {
                Some(ty) => self.coerce(value, ty, CastContext::Assignment),
                None => Ok(value),
            };
        }
        check_plain_call(&name, function, &arguments, position)?;
        if name == "grouping" {
            return self.bind_in_owning_query(scope, clause, |binder, scope, clause| {
                binder.bind_grouping(&arguments.args, position, scope, clause)
            });
        }
        let args = arguments
            .args
            .iter()
            .enumerate()
            .map(|(index, arg)| {
                if let Some(form) = normal_form(&name, index, arg) {
                    return Ok(form);
                }
                let bound =
                    known.take(arg).map_or_else(|| self.bind_expr(arg, scope, clause), Ok)?;
                self.json_argument(&name, bound)
            })
            .collect::<Result<Vec<_>, _>>()?;
        let domain = self.result_domain(&name, &args);
        let call = match self.special_form(&name, args, position)? {
            // This cast distinguishes it from `now()` in a printed definition.
            Ok(now @ TypedExpr { kind: Kind::Call { .. }, .. })
                if name == "current_timestamp" && clause == Clause::Default =>
            {
                Ok(TypedExpr::new(
                    Kind::Cast { arg: Box::new(now), explicit: true },
                    SqlType::Timestamptz,
                )
                .at(position))
            }
            Ok(form) => Ok(form),
            Err(args) => self.call(&name, args, position, clause),
        };
        Ok(call?.with_domain(domain))
    }

    fn function_name(&self, function: &Function) -> Result<String, PlanError> {
        let parts: Vec<String> =
            function.name.0.iter().filter_map(|part| part.as_ident()).map(fold_ident).collect();
        match parts.as_slice() {
            [name] => Ok(name.clone()),
            [schema, name] if schema == "pg_catalog" => Ok(name.clone()),
            [schema, name] if schema == "public" && registry::is_in_extension(name) => {
                Ok(name.clone())
            }
            // The one function of that schema that clients call.
            [schema, name] if schema == "information_schema" && name == "_pg_expandarray" => {
                Ok(name.clone())
            }
            [schema, name] if self.namespace.system.is_administration(schema, name) => {
                Err(stands_alone(&parts.join(".")))
            }
            _ => Err(PlanError::new(
                PlanErrorKind::UndefinedFunction,
                format!("function {} does not exist", parts.join(".")),
            )),
        }
    }

    fn arguments<'e>(
        &self,
        function: &'e Function,
        name: &str,
        position: Option<usize>,
    ) -> Result<Arguments<'e>, PlanError> {
        let mut found = Arguments { args: Vec::new(), star: false, distinct: false, order_by: &[] };
        let mut named: Vec<(String, &Expr)> = Vec::new();
        let FunctionArguments::List(list) = &function.args else { return Ok(found) };
        found.distinct = list.duplicate_treatment == Some(DuplicateTreatment::Distinct);
        for arg in &list.args {
            match arg {
                FunctionArg::Unnamed(_) if !named.is_empty() => {
                    return Err(PlanError::new(
                        PlanErrorKind::Syntax,
                        "positional argument cannot follow named argument",
                    )
                    .at(position));
                }
                FunctionArg::Unnamed(FunctionArgExpr::Expr(expr)) => {
                    found.args.push(Cow::Borrowed(expr));
                }
                // `t.*` is the row `t`.
                FunctionArg::Unnamed(FunctionArgExpr::QualifiedWildcard(name)) => {
                    let star = sqlparser::ast::helpers::attached_token::AttachedToken::empty();
                    found.args.push(Cow::Owned(Expr::QualifiedWildcard(name.clone(), star)));
                }
                FunctionArg::Unnamed(FunctionArgExpr::Wildcard) => found.star = true,
                FunctionArg::Unnamed(_) => {
                    return Err(PlanError::unsupported(
                        "this form of function argument is not supported",
                        "Name the columns.",
                    )
                    .at(position));
                }
                FunctionArg::Named { name, arg: FunctionArgExpr::Expr(expr), .. }
                | FunctionArg::ExprNamed {
                    name: Expr::Identifier(name),
                    arg: FunctionArgExpr::Expr(expr),
                    ..
                } => named.push((fold_ident(name), expr)),
                FunctionArg::Named { .. } | FunctionArg::ExprNamed { .. } => {
                    return Err(PlanError::new(
                        PlanErrorKind::Syntax,
                        "the value of a named argument must be an expression",
                    )
                    .at(position));
                }
            }
        }
        found.args = in_place(name, found.args, &named).map_err(|error| error.at(position))?;
        for clause in &list.clauses {
            match clause {
                FunctionArgumentClause::OrderBy(keys) => found.order_by = keys,
                other => {
                    return Err(PlanError::unsupported(
                        format!("{other} in a function call is not supported"),
                        "Remove the clause. PostgreSQL 15 does not support it either.",
                    )
                    .at(position));
                }
            }
        }
        Ok(found)
    }

    /// Binds a call by name over bound arguments, including casts in function syntax: `int4('5')`.
    pub(crate) fn call(
        &mut self,
        name: &str,
        args: Vec<TypedExpr>,
        position: Option<usize>,
        clause: Clause,
    ) -> Result<TypedExpr, PlanError> {
        if let Some(call) = self.call_with_row(name, &args, clause)? {
            return Ok(call.at(position));
        }
        let args = match self.call_from_zero(name, args, position, clause)? {
            Ok(call) => return Ok(call),
            Err(args) => args,
        };
        if let [arg] = args.as_slice()
            && let Some(to) = registry::cast_by_name(name, arg.ty.ty)
        {
            return self.cast(arg.clone(), TypeMod::plain(to));
        }
        let types: Vec<SqlType> = args.iter().map(|arg| arg.ty.ty).collect();
        let call = match registry::resolve_function(name, &types) {
            Ok(call) => call,
            Err(error) => {
                if let [arg] = args.as_slice()
                    && let Some(to) = registry::type_by_name(name)
                    // Views of earlier releases may contain `text(row)`.
                    && (arg.ty.ty != SqlType::Record || self.is_in_view())
                    && (arg.ty.ty == SqlType::Unknown
                        || registry::can_cast(arg.ty.ty, to, CastContext::Explicit))
                {
                    return self.cast(arg.clone(), TypeMod::plain(to));
                }
                if self.namespace.system.is_administration("pg_catalog", name) {
                    return Err(stands_alone(name).at(position));
                }
                return Err(PlanError::from(error).at(position));
            }
        };
        if call.returns_set && !clause.allows_sets() {
            return Err(PlanError::new(
                PlanErrorKind::Unsupported,
                format!("set-returning functions are not allowed in {}", clause.name()),
            )
            .at(position));
        }
        super::bm25::refuse_direct_call(name)?;
        let args = self.coerce_args(args, &call.arg_types)?;
        if let Some(call) = self.with_search_setting(&call, &args)? {
            return Ok(call.at(position));
        }
        if let Some(value) = self.extreme_in_order(&call, &args)? {
            return Ok(value.at(position));
        }
        let ordered = self.compare_in_order(call, args, clause == Clause::Default);
        let (call, args) = ordered.map_err(|error| error.at(position))?;
        let call = self.with_search_definitions(call, &args);
        self.routines.has_calls |= registry::is_routine(&call.signature);
        Ok(self.finish_call(call, args).at(position))
    }

    /// The node of a resolved call.
    pub(crate) fn finish_call(&self, call: ResolvedCall, args: Vec<TypedExpr>) -> TypedExpr {
        let types: Vec<TypeMod> = args.iter().map(|arg| arg.ty).collect();
        let passed = passed_modifier(call.returns, &args);
        let typmod = passed.unwrap_or_else(|| registry::result_typmod(&call, &types));
        let ty = TypeMod { ty: call.returns, typmod };
        TypedExpr::new(Kind::Call { call: Arc::new(call), args }, ty)
    }

    /// Binds names that are syntax. Returns the arguments for all other names.
    pub(crate) fn special_form(
        &mut self,
        name: &str,
        mut args: Vec<TypedExpr>,
        position: Option<usize>,
    ) -> Result<Result<TypedExpr, Vec<TypedExpr>>, PlanError> {
        if let Some(answer) = self.enum_call(name, &args)? {
            return Ok(Ok(answer.at(position)));
        }
        let form = match (name, args.len()) {
            ("coalesce", 1..) => {
                args.iter().try_for_each(|arg| self.refuse_sets_in("COALESCE", arg))?;
                let (args, ty) = self.unify(args, "COALESCE")?;
                TypedExpr::new(Kind::Coalesce(args), ty)
            }
            ("nullif", 2) => {
                let right = args.remove(1);
                let mut repeated = Repeated::default();
                let left = repeated.argument(args.remove(0));
                let left_type = left.ty.ty;
                let test = self.compare("=", left, right, position)?;
                // The result is the left side as the comparison sees it.
                let value = match &test.kind {
                    Kind::Call { args, .. } if left_type == SqlType::Unknown => args[0].clone(),
                    Kind::Call { args, .. } => match &args[0].kind {
                        Kind::Cast { arg, explicit: false } => (**arg).clone(),
                        _ => args[0].clone(),
                    },
                    _ => return Ok(Err(vec![])),
                };
                let null = TypedExpr::new(Kind::Literal(Datum::Null), value.ty);
                let ty = value.ty;
                let branches = vec![(test, null)];
                let otherwise = Some(Box::new(value));
                repeated.around(TypedExpr::new(Kind::Case { branches, otherwise }, ty))
            }
            ("greatest", 1..) => self.extreme(args, "GREATEST", ">=", position)?,
            ("least", 1..) => self.extreme(args, "LEAST", "<=", position)?,
            ("pg_collation_for", 1) => {
                let name = collation_for(self.namespace, &args[0])?;
                fact_about(args.remove(0), name)
            }
            ("pg_typeof", 1) if let Some(oid) = self.user_type_of(&args[0]) => {
                fact_about(args.remove(0), TypedExpr::literal(Datum::Oid(oid), SqlType::Regtype))
            }
            ("row_to_json", 1) if Constructor::of(&args[0]).is_some() => {
                self.json_argument("to_json", args.remove(0))?
            }
            ("current_timestamp", _) => self.now_as(SqlType::Timestamptz, &args)?,
            ("localtimestamp", _) => self.now_as(SqlType::Timestamp, &args)?,
            ("localtime", _) => self.now_as(SqlType::Time, &args)?,
            ("current_date", 0) => self.now_as(SqlType::Date, &args)?,
            ("current_time", _) => self.now_as(SqlType::Timetz, &args)?,
            ("user" | "current_role", 0) => {
                self.call("current_user", args, position, Clause::Select)?
            }
            ("current_catalog", 0) => {
                self.call("current_database", args, position, Clause::Select)?
            }
            ("array_sort", 1..) if args[0].order()?.is_some() => {
                let hint =
                    "Use ARRAY(SELECT x FROM unnest(a) AS x ORDER BY x), or add COLLATE \"C\".";
                return Err(PlanError::unsupported(
                    "array_sort does not support this collation",
                    hint,
                ));
            }
            _ => {
                return Ok(self
                    .sql_json(name, args)
                    .map_err(|it| it.at(position))?
                    .map(|it| it.at(position)));
            }
        };
        Ok(Ok(form.at(position)))
    }

    fn now_as(&mut self, ty: SqlType, precision: &[TypedExpr]) -> Result<TypedExpr, PlanError> {
        let typmod = match precision.first().map(|arg| &arg.kind) {
            Some(Kind::Literal(Datum::Int4(digits))) => (*digits).clamp(0, 6),
            _ => -1,
        };
        let now = self.call("now", Vec::new(), None, Clause::Select)?;
        self.cast(now, TypeMod { ty, typmod })
    }

    /// GREATEST and LEAST ignore NULLs: the first argument that no other one beats.
    fn extreme(
        &mut self,
        args: Vec<TypedExpr>,
        name: &str,
        op: &str,
        position: Option<usize>,
    ) -> Result<TypedExpr, PlanError> {
        let (args, ty) = self.unify(args, name)?;
        // All arguments are compared by their common collation.
        let collated = args.iter().map(TypedExpr::collation).fold(Collated::Not, Collated::and);
        let mut repeated = Repeated::default();
        let args = args.into_iter().map(|arg| repeated.argument(arg).with_collation(collated));
        let args: Vec<TypedExpr> = args.collect();
        let mut branches = Vec::new();
        for (index, arg) in args.iter().enumerate() {
            let is_null = |arg: &TypedExpr| TypedExpr::boolean(Kind::IsNull(Box::new(arg.clone())));
            let mut terms = vec![is_null(arg).negate()];
            // The earlier arguments have already been ruled out.
            for other in &args[index + 1..] {
                let beats = self.compare(op, arg.clone(), other.clone(), position)?;
                terms.push(TypedExpr::or(vec![is_null(other), beats]));
            }
            branches.push((TypedExpr::and(terms), arg.clone()));
        }
        Ok(repeated.around(TypedExpr::new(Kind::Case { branches, otherwise: None }, ty)))
    }

    fn bind_grouping(
        &mut self,
        args: &[Cow<'_, Expr>],
        position: Option<usize>,
        scope: &Scope,
        clause: Clause,
    ) -> Result<TypedExpr, PlanError> {
        if !clause.allows_aggregates() {
            return Err(PlanError::new(
                PlanErrorKind::Grouping,
                format!("grouping operations are not allowed in {}", clause.name()),
            )
            .at(position));
        }
        let args = args
            .iter()
            .map(|arg| self.bind_expr(arg, scope, Clause::GroupBy))
            .collect::<Result<Vec<_>, _>>()?;
        Ok(TypedExpr::new(Kind::Grouping(args), SqlType::Int4).at(position))
    }

    fn bind_aggregate(
        &mut self,
        name: &str,
        function: &Function,
        arguments: &Arguments<'_>,
        position: Option<usize>,
        scope: &Scope,
        clause: Clause,
    ) -> Result<TypedExpr, PlanError> {
        check_aggregate_call(name, function, position, clause)?;
        let check_within_group = |binder: &Self| {
            let has_order_by = !arguments.order_by.is_empty();
            let checked =
                binder.check_within_group(name, function, arguments.distinct, has_order_by);
            checked.map_err(|error| error.at(position))
        };
        let ordered_set = !function.within_group.is_empty();
        let (mut args, mut order_by, filter) =
            self.aggregate_inputs(name, function, arguments, position, scope, clause)?;
        if ordered_set && is_hypothetical(name) {
            check_within_group(self)?;
            let value = self.hypothetical(name, args, order_by, filter);
            return Ok(value.map_err(|error| error.at(position))?.at(position));
        }
        let direct = if ordered_set && !self.is_in_view() { args.clone() } else { Vec::new() };
        if ordered_set {
            args.extend(order_by.iter().map(|key| key.expr.clone()));
        }
        check_star(name, arguments.star, &args, position)?;
        let types: Vec<SqlType> = args.iter().map(|arg| arg.ty.ty).collect();
        let mut call = registry::resolve_aggregate(name, &types)
            .map_err(|error| PlanError::from(error).at(position))?;
        check_within_group(self)?;
        let mut args = self.coerce_args(args, &call.arg_types)?;
        let collated = args.last().map_or(Collated::Not, TypedExpr::collation);
        let mut key_of = None;
        if (ordered_set || matches!(name, "min" | "max"))
            && let Some(over_keys) = by_keys(&call, &args).map_err(|error| error.at(position))?
        {
            key_of = Some(call.returns);
            (call, args) = over_keys;
        }
        if ordered_set {
            // The ordered values are the last arguments, with their final types.
            let direct = args.len() - order_by.len();
            for (key, arg) in order_by.iter_mut().zip(&args[direct..]) {
                key.expr = arg.clone();
            }
        }
        if arguments.distinct && !ordered_set {
            take_distinct_order(&args, &mut order_by, position)?;
            sort_distinct(name, &args, &mut order_by)?;
        }
        let order_by = sort_keys(order_by)?;
        let aggregate = AggregateCall {
            call: Arc::new(call),
            args,
            direct,
            distinct: arguments.distinct,
            filter,
            order_by,
        };
        let value = self.finish_aggregate(aggregate, function, position, scope)?;
        match key_of {
            Some(ty) => Ok(of_key(value, ty)?.with_collation(collated)),
            None => Ok(value),
        }
    }

    /// Binds the arguments, the sort keys and the filter of an aggregate call.
    fn aggregate_inputs(
        &mut self,
        name: &str,
        function: &Function,
        arguments: &Arguments<'_>,
        position: Option<usize>,
        scope: &Scope,
        clause: Clause,
    ) -> Result<AggregateInputs, PlanError> {
        let (windowed, ordered_set) = (function.over.is_some(), !function.within_group.is_empty());
        // Aggregates of aggregates are for windows only: sum(sum(x)) OVER ().
        let inner = if windowed { Clause::Window } else { Clause::Filter };
        let mut args = Vec::new();
        for arg in &arguments.args {
            let bound =
                self.bind_expr(arg, scope, if windowed { Clause::Window } else { clause })?;
            check_aggregate_argument(&bound, windowed, position)?;
            if args.is_empty() && name.contains("object_agg") && !self.is_in_view() {
                check_json_key(&bound)?;
            }
            args.push(self.json_argument(name, bound)?);
        }
        let keys = if ordered_set { &function.within_group[..] } else { arguments.order_by };
        let mut order_by = Vec::new();
        for key in keys {
            order_by.push(self.sort_key(key, scope, inner)?);
        }
        let filter = match &function.filter {
            Some(filter) => Some(self.bind_predicate(filter, scope, Clause::Filter)?),
            None => None,
        };
        if ordered_set && !self.is_in_view() {
            check_direct_level(&args, &order_by, filter.as_ref())?;
        }
        Ok((args, order_by, filter))
    }

    /// Returns the expression of an aggregate, which is a window function if it has OVER.
    pub(super) fn finish_aggregate(
        &mut self,
        aggregate: AggregateCall,
        function: &Function,
        position: Option<usize>,
        scope: &Scope,
    ) -> Result<TypedExpr, PlanError> {
        let ty = aggregate.call.returns;
        let typmod = passed_modifier(ty, &aggregate.args).unwrap_or(-1);
        let kind = match &function.over {
            None => Kind::Aggregate(Box::new(aggregate)),
            Some(_) if aggregate.distinct || !aggregate.order_by.is_empty() => {
                let what = if aggregate.distinct { "DISTINCT" } else { "aggregate ORDER BY" };
                let message = format!("{what} is not implemented for window functions");
                return Err(PlanError::new(PlanErrorKind::Unsupported, message).at(position));
            }
            Some(over) => {
                let AggregateCall { call, args, filter, .. } = aggregate;
                Kind::Window(Box::new(self.bind_over(over, call, args, filter, scope)?))
            }
        };
        Ok(TypedExpr::new(kind, TypeMod { ty, typmod }).at(position))
    }

    fn bind_over(
        &mut self,
        over: &WindowType,
        call: Arc<registry::ResolvedAggregate>,
        args: Vec<TypedExpr>,
        filter: Option<TypedExpr>,
        scope: &Scope,
    ) -> Result<WindowCall, PlanError> {
        let mut spec = self.window_spec(over, scope)?;
        let exclusion = take_exclusion(&mut spec);
        let partition_by = spec
            .partition_by
            .iter()
            .map(|key| self.bind_typed(key, scope, Clause::Window))
            .collect::<Result<Vec<_>, _>>()?;
        let order_by = spec
            .order_by
            .iter()
            .map(|key| self.sort_key(key, scope, Clause::Window))
            .collect::<Result<Vec<_>, _>>()?;
        let frame = self.bind_frame(spec.window_frame.as_ref(), &order_by, scope)?;
        let frame = Frame { exclusion, ..frame };
        let order_by = sort_keys(order_by)?;
        Ok(WindowCall { call, args, filter, partition_by, order_by, frame })
    }

    /// One ORDER BY key over a scope; literals are values here, not ordinals.
    pub(crate) fn sort_key(
        &mut self,
        key: &OrderByExpr,
        scope: &Scope,
        clause: Clause,
    ) -> Result<SortKey, PlanError> {
        let expr = self.bind_typed(&key.expr, scope, clause)?;
        let (ascending, nulls_first) = sort_direction(key);
        check_orderable(&expr)?;
        Ok(SortKey { expr, ascending, nulls_first })
    }
}

/// Returns a constant that describes `arg`. An aggregate or a set stays in the expression, because
/// it decides how many rows the query has.
fn fact_about(arg: TypedExpr, constant: TypedExpr) -> TypedExpr {
    if !arg.has_aggregate() && !arg.has_set() {
        return constant;
    }
    let is_null = TypedExpr::boolean(Kind::IsNull(Box::new(arg)));
    let (ty, branches) = (constant.ty, vec![(is_null, constant.clone())]);
    TypedExpr::new(Kind::Case { branches, otherwise: Some(Box::new(constant)) }, ty)
}

/// Returns whether a sort key is ascending, and whether its NULLs come first.
pub(crate) fn sort_direction(key: &OrderByExpr) -> (bool, bool) {
    let ascending = key.options.sort != Some(OrderBySort::Desc);
    (ascending, key.options.nulls_first.unwrap_or(!ascending))
}

/// Window arguments may hold aggregates; no argument may hold a window function.
pub(super) fn check_aggregate_argument(
    bound: &TypedExpr,
    windowed: bool,
    position: Option<usize>,
) -> Result<(), PlanError> {
    let at = bound.position.or(position);
    if bound.has_window() {
        let message = if windowed {
            "window function calls cannot be nested"
        } else {
            "aggregate function calls cannot contain window function calls"
        };
        let kind = if windowed { PlanErrorKind::Windowing } else { PlanErrorKind::Grouping };
        return Err(PlanError::new(kind, message).at(at));
    }
    if !windowed && bound.has_aggregate() {
        return Err(PlanError::new(
            PlanErrorKind::Grouping,
            "aggregate function calls cannot be nested",
        )
        .at(at));
    }
    if bound.has_set() {
        return Err(PlanError::new(
            PlanErrorKind::Unsupported,
            "aggregate function calls cannot contain set-returning function calls",
        )
        .at(at));
    }
    Ok(())
}

/// Rejects an object key that is not a JSON scalar.
fn check_json_key(key: &TypedExpr) -> Result<(), PlanError> {
    use SqlType::{Array, Hstore, Json, Jsonb, Record};
    if !matches!(key.ty.ty, Array(_) | Hstore | Json | Jsonb | Record) {
        return Ok(());
    }
    let message = "key value must be scalar, not array, composite, or json";
    Err(PlanError::new(PlanErrorKind::InvalidParameterValue, message).at(key.position))
}

/// Returns the keyword in `normalize(text, NFC)` as a string.
fn normal_form(function: &str, index: usize, arg: &Expr) -> Option<TypedExpr> {
    let ("normalize", 1, Expr::Identifier(ident)) = (function, index, arg) else { return None };
    let form = ident.value.to_ascii_uppercase();
    let is_keyword =
        ident.quote_style.is_none() && matches!(&*form, "NFC" | "NFD" | "NFKC" | "NFKD");
    is_keyword.then(|| TypedExpr::literal(Datum::Text(form.into()), SqlType::Text))
}

/// Returns the error for an administration function that is called inside another statement.
pub(crate) fn stands_alone(name: &str) -> PlanError {
    PlanError::unsupported(
        format!("function {name} can only be called as its own statement"),
        format!(
            "Use SELECT {name}(...) without FROM, or SELECT ... FROM {name}(...) without other relations, with constants and \
             parameters as arguments."
        ),
    )
}

/// Rejects types without ordering and equality, such as json.
pub(crate) fn check_orderable(expr: &TypedExpr) -> Result<(), PlanError> {
    if !expr.ty.ty.is_comparable() || expr.ty.ty == SqlType::Void {
        return Err(PlanError::new(
            PlanErrorKind::UndefinedFunction,
            format!("could not identify an ordering operator for type {}", expr.ty.ty.sql_name()),
        )
        .with_hint("Use an explicit ordering operator or modify the query.")
        .at(expr.position));
    }
    Ok(())
}

/// With DISTINCT, the sort keys are the argument values as the aggregate receives them, regardless
/// of their written type.
pub(super) fn take_distinct_order(
    args: &[TypedExpr],
    order_by: &mut [SortKey],
    position: Option<usize>,
) -> Result<(), PlanError> {
    for key in order_by {
        let is_key = |arg: &&TypedExpr| arg.same(&key.expr) || uncast(arg).same(&key.expr);
        let Some(arg) = args.iter().find(is_key) else {
            return Err(PlanError::new(
                PlanErrorKind::InvalidColumnReference,
                "in an aggregate with DISTINCT, ORDER BY expressions must appear in argument list",
            )
            .at(position));
        };
        key.expr = value_of_labels(arg).unwrap_or(arg).clone();
    }
    Ok(())
}

/// Returns the enum value or array whose labels an argument holds. It gives their order.
fn value_of_labels(arg: &TypedExpr) -> Option<&TypedExpr> {
    Some(uncast(arg)).filter(|it| holds_enum(it.ty.ty) && !holds_enum(arg.ty.ty))
}

/// Strips implicit casts.
pub(crate) fn uncast(expr: &TypedExpr) -> &TypedExpr {
    match &expr.kind {
        Kind::Cast { arg, explicit: false } => uncast(arg),
        _ => expr,
    }
}

/// Rejects the syntax of aggregates and window functions on another function.
fn check_plain_call(
    name: &str,
    function: &Function,
    arguments: &Arguments<'_>,
    position: Option<usize>,
) -> Result<(), PlanError> {
    if function.over.is_some() {
        return Err(PlanError::new(
            PlanErrorKind::WrongObjectType,
            format!(
                "OVER specified, but {name} is not a window function nor an aggregate function"
            ),
        )
        .at(position));
    }
    for (given, what) in [
        (arguments.distinct, "DISTINCT"),
        (!arguments.order_by.is_empty(), "ORDER BY"),
        (function.filter.is_some(), "FILTER"),
        (!function.within_group.is_empty(), "WITHIN GROUP"),
    ] {
        if given {
            return Err(PlanError::new(
                PlanErrorKind::WrongObjectType,
                format!("{what} specified, but {name} is not an aggregate function"),
            )
            .at(position));
        }
    }
    if arguments.star {
        return Err(PlanError::new(
            PlanErrorKind::UndefinedFunction,
            format!("{name}(*) specified, but {name} is not an aggregate function"),
        )
        .at(position));
    }
    Ok(())
}

/// Rejects an aggregate or window function in the wrong clause, or without its required syntax.
pub(super) fn check_aggregate_call(
    name: &str,
    function: &Function,
    position: Option<usize>,
    clause: Clause,
) -> Result<(), PlanError> {
    let (windowed, ordered_set) = (function.over.is_some(), !function.within_group.is_empty());
    let allowed = if windowed { clause.allows_windows() } else { clause.allows_aggregates() };
    if !allowed {
        let (kind, what) = if windowed {
            (PlanErrorKind::Windowing, "window functions")
        } else {
            (PlanErrorKind::Grouping, "aggregate functions")
        };
        return Err(PlanError::new(kind, format!("{what} are not allowed in {}", clause.name()))
            .at(position));
    }
    if !registry::is_aggregate(name) && !windowed && !ordered_set {
        return Err(PlanError::new(
            PlanErrorKind::WrongObjectType,
            format!("window function {name} requires an OVER clause"),
        )
        .at(position));
    }
    if function.null_treatment == Some(NullTreatment::IgnoreNulls) {
        return Err(PlanError::new(PlanErrorKind::Syntax, "syntax error at or near \"IGNORE\"")
            .at(position));
    }
    Ok(())
}

/// Only `count` takes `*`, and it needs that or an argument.
fn check_star(
    name: &str,
    is_star: bool,
    args: &[TypedExpr],
    position: Option<usize>,
) -> Result<(), PlanError> {
    if is_star && name != "count" {
        return Err(PlanError::new(
            PlanErrorKind::UndefinedFunction,
            format!("function {name}() does not exist"),
        )
        .at(position));
    }
    if !is_star && args.is_empty() && name == "count" {
        return Err(PlanError::new(
            PlanErrorKind::WrongObjectType,
            "count(*) must be used to call a parameterless aggregate function",
        )
        .at(position));
    }
    Ok(())
}

/// DISTINCT strings and labels are aggregated in sorted order, even without ORDER BY.
pub(super) fn sort_distinct(
    name: &str,
    args: &[TypedExpr],
    order_by: &mut Vec<SortKey>,
) -> Result<(), PlanError> {
    if order_by.is_empty() && name.ends_with("agg") {
        let keys = args.iter().map(|arg| {
            let collated = arg.order()?.map(|_| arg);
            Ok(value_of_labels(arg).or(collated).cloned())
        });
        let keys = keys.collect::<Result<Vec<_>, PlanError>>()?.into_iter().flatten();
        order_by.extend(keys.map(|expr| SortKey { expr, ascending: true, nulls_first: false }));
    }
    Ok(())
}
