//! Binds the call of a user's aggregate (docs/adr/0058).
//!
//! The executors collect the arguments with `array_agg`, and the session folds that array:
//!
//! ```text
//!   total(a, b ORDER BY c)  becomes  total(array_agg(ROW(a, b) ORDER BY c), state, step, finish)
//! ```
//!
//! `step` and `finish` are the signatures of the aggregate's functions for these argument types.

use std::sync::Arc;

use cortex_functions::registry::{self, ArgType, CastContext, ResolvedCall, RoutineCall};
use cortex_shard_api::{Datum, SqlType, TypeMod};
use sqlparser::ast::{
    DuplicateTreatment, Function, FunctionArg, FunctionArgExpr, FunctionArgumentClause,
    FunctionArgumentList, FunctionArguments,
};

use super::{
    call::{Chosen, input_collation},
    signature::{actual_type, arg_type, unmodified},
};
use crate::{
    PlanError, PlanErrorKind,
    bind::{
        Binder, Clause, Scope, TypedExpr,
        calls::{
            check_aggregate_argument, check_aggregate_call, sort_distinct, take_distinct_order,
        },
        collation::{Collated, extreme_operators, in_collation, sort_keys},
        resolution::name_parts,
        typed::{AggregateCall, Kind},
    },
    catalog::{
        aggregates::{Fold, Support},
        routines::Routine,
    },
};

const COLLECTOR: &str = "array_agg";

fn wrong_call(message: String) -> PlanError {
    PlanError::new(PlanErrorKind::WrongObjectType, message)
}

impl Binder<'_> {
    /// Returns `None` if the call means any other function.
    pub(crate) fn bind_user_aggregate(
        &mut self,
        function: &Function,
        scope: &Scope,
        clause: Clause,
    ) -> Result<Option<TypedExpr>, PlanError> {
        let (catalog, FunctionArguments::List(list)) = (&self.namespace.catalog, &function.args)
        else {
            return Ok(None);
        };
        if catalog.routines.is_empty() {
            return Ok(None);
        }
        let name = name_parts(&function.name).pop().unwrap_or_default();
        if catalog.routines_named(&name).all(|it| it.aggregate.is_none()) {
            return Ok(None);
        }
        // The arguments are bound again, perhaps in an outer query.
        let outer_used = self.outer_used.clone();
        let chosen = self.choose_aggregate(function, list, scope, Clause::Select);
        self.outer_used = outer_used;
        if chosen?.is_none() {
            return Ok(None);
        }
        let first = function.name.0.first().and_then(|it| it.as_ident());
        let position = first.and_then(|it| self.position(it.span));
        let bind = |binder: &mut Self, scope: &Scope, clause| {
            check_aggregate_call(COLLECTOR, function, position, clause)?;
            binder.fold_of_rows(function, list, scope, clause).map_err(|it| it.at(position))
        };
        let value = match function.over {
            Some(_) => bind(self, scope, clause),
            None => self.bind_in_owning_query(scope, clause, bind),
        };
        Ok(Some(value?.at(position)))
    }

    fn choose_aggregate(
        &mut self,
        function: &Function,
        list: &FunctionArgumentList,
        scope: &Scope,
        clause: Clause,
    ) -> Result<Option<Chosen>, PlanError> {
        let args = match &list.args[..] {
            [FunctionArg::Unnamed(FunctionArgExpr::Wildcard)] => &[],
            args => args,
        };
        let clause = if function.over.is_some() { Clause::Window } else { clause };
        let chosen = self.choose_routine(&function.name, args, scope, clause)?;
        Ok(chosen.filter(|it| it.routine.aggregate.is_some()))
    }

    fn fold_of_rows(
        &mut self,
        function: &Function,
        list: &FunctionArgumentList,
        scope: &Scope,
        clause: Clause,
    ) -> Result<TypedExpr, PlanError> {
        let lost = || PlanError::new(PlanErrorKind::Internal, "the call lost its aggregate");
        let Chosen { routine, args, .. } =
            self.choose_aggregate(function, list, scope, clause)?.ok_or_else(lost)?;
        let name = &routine.name;
        if list.args.is_empty() {
            let message =
                format!("{name}(*) must be used to call a parameterless aggregate function");
            return Err(wrong_call(message));
        } else if !function.within_group.is_empty() {
            return Err(wrong_call(format!(
                "{name} is not an ordered-set aggregate, so it cannot have WITHIN GROUP"
            )));
        }
        args.iter()
            .try_for_each(|it| check_aggregate_argument(it, function.over.is_some(), None))?;
        let rows = self.collect_rows(function, list, args.clone(), scope)?;
        self.fold(&routine, &routine.aggregate.as_ref().ok_or_else(lost)?.plain, rows, &args)
    }

    /// Returns an array of the arguments. Each element is a record, unless there is one argument
    /// and it is no array. `routines::aggregate` of the session unpacks it by the same rule.
    fn collect_rows(
        &mut self,
        function: &Function,
        list: &FunctionArgumentList,
        mut args: Vec<TypedExpr>,
        scope: &Scope,
    ) -> Result<TypedExpr, PlanError> {
        let inner = if function.over.is_some() { Clause::Window } else { Clause::Filter };
        let mut order_by = Vec::new();
        for clause in &list.clauses {
            let FunctionArgumentClause::OrderBy(keys) = clause else {
                let message = format!("syntax error at or near \"{clause}\"");
                return Err(PlanError::new(PlanErrorKind::Syntax, message));
            };
            for key in keys {
                order_by.push(self.sort_key(key, scope, inner)?);
            }
        }
        let filter =
            function.filter.as_ref().map(|it| self.bind_predicate(it, scope, Clause::Filter));
        let distinct = list.duplicate_treatment == Some(DuplicateTreatment::Distinct);
        if distinct {
            take_distinct_order(&args, &mut order_by, None)?;
        }
        let row = match &args[..] {
            [only] if only.ty.ty.element().is_none() => args.remove(0),
            _ if distinct && !order_by.is_empty() => {
                return Err(PlanError::unsupported(
                    "DISTINCT with ORDER BY is not supported for these arguments of a user-defined aggregate",
                    "Remove the duplicates in a subquery.",
                ));
            }
            _ => TypedExpr::new(Kind::Row(args), SqlType::Record).into_record()?,
        };
        let (call, args) =
            (Arc::new(registry::resolve_aggregate(COLLECTOR, &[row.ty.ty])?), vec![row]);
        if distinct {
            sort_distinct(COLLECTOR, &args, &mut order_by)?;
        }
        let (order_by, filter) = (sort_keys(order_by)?, filter.transpose()?);
        let aggregate =
            AggregateCall { call, args, direct: Vec::new(), distinct, filter, order_by };
        self.finish_aggregate(aggregate, function, None, scope)
    }

    fn fold(
        &mut self,
        routine: &Routine,
        fold: &Fold,
        rows: TypedExpr,
        args: &[TypedExpr],
    ) -> Result<TypedExpr, PlanError> {
        let declared: Vec<ArgType> = routine.inputs().map(|it| arg_type(it.ty)).collect();
        let given: Vec<TypeMod> = args.iter().map(|it| unmodified(it.ty)).collect();
        let ty = actual_type(fold.state, &declared, &given)?;
        let text = |text: Option<&str>, ty| {
            TypedExpr::literal(text.map_or(Datum::Null, |it| Datum::Text(it.into())), ty)
        };
        let state = match fold.initial.as_deref() {
            None => TypedExpr::new(Kind::Literal(Datum::Null), ty),
            initial => self.coerce(text(initial, SqlType::Unknown), ty, CastContext::Assignment)?,
        };
        let inputs = [std::slice::from_ref(&state), args].concat();
        let step = self.support_call(&fold.transition, &inputs, args)?;
        let inputs = if fold.has_extra { &inputs[..] } else { &inputs[..1] };
        let finish =
            fold.finish.as_ref().map(|it| self.support_call(it, inputs, args)).transpose()?;
        let returns = actual_type(routine.returns, &declared, &given)?;
        let checked =
            [(step.returns, ty), (finish.as_ref().map_or(ty.ty, |it| it.returns), returns)];
        if let Some((found, wanted)) =
            checked.iter().find(|it| it.0 != it.1.ty && !it.1.ty.is_string())
        {
            let (name, found, wanted) = (&routine.name, found.sql_name(), wanted.ty.sql_name());
            let message =
                format!("a function of aggregate {name} returns {found} instead of {wanted}");
            return Err(PlanError::new(PlanErrorKind::DatatypeMismatch, message));
        }
        let signatures = [Some(&step), finish.as_ref()];
        let signatures = signatures.map(|it| text(it.map(|it| &*it.signature), SqlType::Text));
        let operands = Vec::from_iter([rows, state].into_iter().chain(signatures));
        let call = RoutineCall {
            routine: routine.oid,
            args: operands.iter().map(|it| unmodified(it.ty)).collect(),
            returns,
            returns_set: false,
            is_volatile: false,
            collation: None,
        };
        (self.routines.has_calls, self.routines.has_stable_calls) = (true, true);
        let value =
            TypedExpr::new(Kind::Call { call: Arc::new(call.resolved()), args: operands }, returns);
        Ok(value.with_collation(Collated::of_type(returns.ty).and(input_collation(args))))
    }

    /// Each function gets the collation of the aggregate's own arguments, which are `given`.
    fn support_call(
        &mut self,
        function: &Support,
        args: &[TypedExpr],
        given: &[TypedExpr],
    ) -> Result<ResolvedCall, PlanError> {
        if let Some(name) = &function.built_in {
            let types: Vec<SqlType> = args.iter().map(|it| it.ty.ty).collect();
            let call = registry::resolve_function(name, &types)?;
            if extreme_operators(&call, given)?.is_some() {
                return Err(PlanError::unsupported(
                    format!(
                        "{name} is not supported in an aggregate over strings with this collation"
                    ),
                    "Use min or max, or an SQL function that calls LEAST or GREATEST.",
                ));
            }
            return Ok(in_collation(call, input_collation(given)));
        }
        let routine =
            self.namespace.catalog.routines.get(&function.oid).cloned().ok_or_else(|| {
                let message = format!("function with OID {} does not exist", function.oid);
                PlanError::new(PlanErrorKind::UndefinedFunction, message)
            })?;
        let collation = input_collation(given).declared(SqlType::Text);
        Ok(RoutineCall { collation, ..self.describe_call(&routine, args)?.0 }.resolved())
    }
}
