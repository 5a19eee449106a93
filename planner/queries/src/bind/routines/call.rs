//! Chooses the routine of a call and binds its arguments.

use std::sync::Arc;

use cortex_functions::registry::{self, ArgType, CastContext, Form, ResolveError, RoutineCall};
use cortex_shard_api::{
    Datum, ScalarExpr, SqlType, TypeMod,
    value::row_type::{RowField, RowTypeId},
};
use cortex_sql_parser::marks::variadic_array;
use sqlparser::ast::{
    Expr, FunctionArg, FunctionArgExpr, FunctionArguments, ObjectName,
    helpers::attached_token::AttachedToken,
};

use super::{
    DoubtfulCall,
    signature::{
        actual_type, arg_type, comparable, form_of, knows_domains, output_fields, parameter_types,
        precedes_built_ins,
    },
};
use crate::{
    PlanError, PlanErrorKind,
    bind::{
        Binder, Clause, Scope, TypedExpr,
        collation::Collated,
        definition::Definition,
        domains::ValueDomain,
        names::fold_ident,
        resolution::{address, name_parts},
        spelled_out::SYNTAX,
        syntax_marks::{mark_call, unmark_calls},
        typed::Kind,
        user_types::parsed,
    },
    catalog::{
        UserType,
        routines::{DeclaredType, ParameterMode, Routine, TRIGGER},
    },
};

/// An argument as it is written.
struct Argument {
    name: Option<String>,
    value: TypedExpr,
    is_variadic: bool,
    /// The address of the expression in the statement.
    written: Option<usize>,
}

/// The arguments that were bound to choose the callee. Binding them again would double the work at
/// each level of nested calls.
#[derive(Default)]
pub(crate) struct BoundArguments(Vec<Argument>);

impl BoundArguments {
    /// Returns the value of the argument that is written as `expr`, if it is bound.
    pub fn take(&mut self, expr: &Expr) -> Option<TypedExpr> {
        let at = self.0.iter().position(|it| it.written == Some(address(expr)))?;
        Some(self.0.swap_remove(at).value)
    }
}

/// A routine that can take the arguments of a call.
struct Candidate {
    routine: Arc<Routine>,
    /// For each argument, its place among the passed parameters.
    places: Vec<usize>,
    form: Form,
    /// True if the last arguments are the elements of the variadic parameter.
    is_spread: bool,
    /// True if an argument has the named row type of its parameter.
    has_exact_row: bool,
}

/// A routine with a value for each passed parameter.
pub(crate) struct Chosen {
    pub routine: Arc<Routine>,
    pub args: Vec<TypedExpr>,
    places: Vec<usize>,
    /// The domain of the result.
    domain: ValueDomain,
}

/// The meaning of a call.
pub(crate) enum Callee {
    BuiltIn(BoundArguments),
    Routine(Chosen),
    /// The name is that of a user's type, and this is the argument after the cast.
    Cast(TypedExpr),
}

/// A CALL statement.
#[derive(Clone, Debug)]
pub struct BoundProcedure {
    pub call: RoutineCall,
    pub args: Vec<ScalarExpr>,
    pub outputs: Vec<RowField>,
    /// For each output, the argument that is written in its place.
    pub receivers: Vec<Option<Expr>>,
}

fn candidate(routine: &Arc<Routine>, args: &[Argument]) -> Option<Candidate> {
    let passed: Vec<_> = routine.passed().collect();
    let is_listed = args.iter().all(|it| it.name.is_none() && !it.is_variadic);
    let variadic = passed.iter().position(|it| it.mode == ParameterMode::Variadic);
    let spread = variadic.filter(|at| is_listed && args.len() > *at);
    let (mut places, mut form) = (Vec::new(), Form::default());
    let mut has_exact_row = false;
    for (index, arg) in args.iter().enumerate() {
        let place = match &arg.name {
            Some(name) => passed
                .iter()
                .position(|it| it.name.as_ref() == Some(name))
                .filter(|it| !places.contains(it))?,
            None => spread.map_or(index, |at| at.min(index)),
        };
        let ty = arg_type(passed.get(place)?.ty);
        // Overload resolution does not tell row types apart.
        if let (DeclaredType::Value(wanted, _), Some(given)) =
            (passed[place].ty, RowTypeId::of(arg.value.ty))
            && let Some(wanted) = RowTypeId::of(wanted)
        {
            if wanted != given {
                return None;
            }
            has_exact_row = true;
        }
        let (is_element, domain) = (spread == Some(place), passed[place].ty.domain());
        form.types.push(if is_element { ty.variadic_element() } else { ty });
        form.domains.push(domain.map(|it| if is_element { UserType::element_oid(it) } else { it }));
        places.push(place);
    }
    let is_complete =
        passed.iter().enumerate().all(|(at, it)| it.default.is_some() || places.contains(&at));
    is_complete.then(|| Candidate {
        routine: routine.clone(),
        places,
        form,
        is_spread: spread.is_some(),
        has_exact_row,
    })
}

/// Removes each candidate that needs more defaults than another with the same argument types. A
/// stored call was unique, so such a candidate got its defaults later.
fn drop_later_defaults(candidates: &mut Vec<Candidate>) {
    let width = |it: &Candidate| it.routine.passed().count();
    let all: Vec<_> = candidates.iter().map(|it| (it.form.clone(), width(it))).collect();
    candidates.retain(|it| !all.iter().any(|(form, other)| *form == it.form && *other < width(it)));
}

/// True if a call by the name of a user's type casts its argument. As in PostgreSQL, the cast must
/// need no function. Unlike there, a built-in function wins whenever it accepts the argument.
fn is_cast_to(ty: &UserType, arg: &TypedExpr, has_built_ins: bool, has_routines: bool) -> bool {
    let (from, to) = (arg.ty.ty, ty.sql_type().ty);
    let is_built_in = || has_built_ins && registry::accepts_call(&ty.name, &[from]);
    let is_parameter = from == SqlType::Unknown && !matches!(arg.kind, Kind::Literal(_));
    to != SqlType::Record
        && registry::casts_without_function(from, to)
        && (arg.domain == ValueDomain::Of(ty.oid)
            || !is_built_in() && !(is_parameter && has_routines))
}

/// True if the arguments would match exactly, given the right domains where none is recorded.
fn may_match(form: &Form, args: &[Argument]) -> bool {
    let pairs = || form.types.iter().zip(&form.domains).zip(args.iter().map(|it| &it.value));
    let is_open =
        |it: &TypedExpr| it.domain == ValueDomain::Unknown && it.ty.ty != SqlType::Unknown;
    pairs().any(|((_, domain), arg)| domain.is_some() && is_open(arg))
        && pairs()
            .all(|((ty, _), arg)| *ty == ArgType::Type(arg.ty.ty) || arg.ty.ty == SqlType::Unknown)
}

/// Returns the collation that all string parameters of a call have.
pub(super) fn input_collation(args: &[TypedExpr]) -> Collated {
    args.iter().fold(Collated::Not, |all, it| all.and(it.collation()))
}

fn written(arg: &FunctionArg) -> Option<(Option<String>, Expr)> {
    let (name, value) = match arg {
        FunctionArg::Unnamed(value) => (None, value),
        FunctionArg::Named { name, arg, .. }
        | FunctionArg::ExprNamed { name: Expr::Identifier(name), arg, .. } => {
            (Some(fold_ident(name)), arg)
        }
        FunctionArg::ExprNamed { .. } => return None,
    };
    Some((
        name,
        match value {
            FunctionArgExpr::Expr(expr) => expr.clone(),
            FunctionArgExpr::QualifiedWildcard(name) => {
                Expr::QualifiedWildcard(name.clone(), AttachedToken::empty())
            }
            _ => return None,
        },
    ))
}

/// True if a call is SQL syntax, which never means a user's function.
fn is_syntax(name: &ObjectName) -> bool {
    let [part] = &name.0[..] else { return false };
    let word = part.as_ident().filter(|it| it.quote_style.is_none());
    word.is_some_and(|it| SYNTAX.iter().any(|known| it.value.eq_ignore_ascii_case(known)))
}

impl Binder<'_> {
    fn bind_arguments(
        &mut self,
        args: &[FunctionArg],
        scope: &Scope,
        clause: Clause,
    ) -> Result<Vec<Argument>, PlanError> {
        let mut bound: Vec<Argument> = Vec::new();
        for arg in args {
            let syntax = |message: String| PlanError::new(PlanErrorKind::Syntax, message);
            let (name, copy) =
                written(arg).ok_or_else(|| syntax(format!("syntax error at or near \"{arg}\"")))?;
            match &name {
                None if bound.iter().any(|it| it.name.is_some()) => {
                    return Err(syntax(
                        "positional argument cannot follow named argument".to_owned(),
                    ));
                }
                Some(name) if bound.iter().any(|it| it.name.as_ref() == Some(name)) => {
                    return Err(syntax(format!("argument name \"{name}\" used more than once")));
                }
                _ => {}
            }
            // The resolution of a view knows expressions by their addresses.
            let expr = match arg {
                FunctionArg::Unnamed(FunctionArgExpr::Expr(expr))
                | FunctionArg::Named { arg: FunctionArgExpr::Expr(expr), .. }
                | FunctionArg::ExprNamed { arg: FunctionArgExpr::Expr(expr), .. } => expr,
                _ => &copy,
            };
            let array = variadic_array(expr);
            bound.push(Argument {
                name,
                value: self.bind_expr(array.unwrap_or(expr), scope, clause)?,
                is_variadic: array.is_some(),
                written: (array.is_none() && !std::ptr::eq(expr, &copy)).then(|| address(expr)),
            });
        }
        Ok(bound)
    }

    /// Returns the user's routine that a call means, or `None` for a built-in function.
    pub(crate) fn choose_routine(
        &mut self,
        name: &ObjectName,
        args: &[FunctionArg],
        scope: &Scope,
        clause: Clause,
    ) -> Result<Option<Chosen>, PlanError> {
        Ok(match self.choose_callee(name, args, scope, clause)? {
            Callee::Routine(chosen) => Some(chosen),
            Callee::Cast(_) | Callee::BuiltIn(_) => None,
        })
    }

    /// Like `choose_routine`, but the name may also be that of a user's type: `email('a@b')`.
    pub(crate) fn choose_callee(
        &mut self,
        name: &ObjectName,
        args: &[FunctionArg],
        scope: &Scope,
        clause: Clause,
    ) -> Result<Callee, PlanError> {
        let catalog = &self.namespace.catalog;
        if catalog.routines.is_empty() && catalog.types.is_empty() || is_syntax(name) {
            return Ok(Callee::BuiltIn(BoundArguments::default()));
        }
        let mut parts = name_parts(name);
        let (last, schema) = (parts.pop().unwrap_or_default(), parts.pop());
        let (routines, named_type) = self.objects_named(schema.as_deref(), &last, args);
        if routines.is_empty() && named_type.is_none()
            || args.iter().any(|it| written(it).is_none())
        {
            return Ok(Callee::BuiltIn(BoundArguments::default()));
        }
        self.check_schema(schema.as_deref())?;
        let expected_row = self.routines.expected_row.take();
        let args = self.bind_arguments(args, scope, clause)?;
        self.routines.expected_row = expected_row;
        let mut candidates: Vec<Candidate> =
            routines.iter().filter_map(|it| candidate(it, &args)).collect();
        let fixed: Vec<Form> =
            candidates.iter().filter(|it| !it.is_spread).map(|it| it.form.clone()).collect();
        candidates.retain(|it| !it.is_spread || !fixed.contains(&it.form));
        let exact = form_of(args.iter().map(|it| &it.value));
        let has_exact = candidates.iter().any(|it| it.form == exact);
        let mut is_doubtful = candidates.iter().any(|it| may_match(&it.form, &args));
        if let (Some(ty), [arg @ Argument { is_variadic: false, .. }]) = (&named_type, &args[..]) {
            if !has_exact && is_cast_to(ty, &arg.value, schema.is_none(), !candidates.is_empty()) {
                self.note_cast_call(name);
                let (to, domain) = ty.declared(false)?;
                let value = self.cast(arg.value.clone(), to)?;
                return self.as_domain(value, domain, clause).map(Callee::Cast);
            }
            let cast = Form::from_iter([(ArgType::Type(ty.sql_type().ty), Some(ty.oid))]);
            is_doubtful |= ty.domain().is_some() && may_match(&cast, &args);
        }
        let position =
            name.0.first().and_then(|it| it.as_ident()).and_then(|it| self.position(it.span));
        let chosen = match routines.is_empty() && schema.is_none() {
            true => None,
            false => self
                .best_candidate((schema.as_deref(), &last), candidates, &args, &exact)
                .map_err(|it| it.at(position))?,
        };
        if is_doubtful && !chosen.as_ref().is_some_and(|it| may_match(&it.form, &args)) {
            self.note_doubt(DoubtfulCall { name: last });
        }
        let Some(chosen) = chosen else { return Ok(Callee::BuiltIn(BoundArguments(args))) };
        self.note_routine(name, chosen.routine.oid, args.iter().map(|it| &it.value), &chosen.form);
        self.require_execute(chosen.routine.oid);
        let chosen = self.complete_arguments(chosen, args, clause).map_err(|it| it.at(position))?;
        Ok(Callee::Routine(chosen))
    }

    fn note_doubt(&mut self, call: DoubtfulCall) {
        // The meaning of a stored call was fixed when it was created.
        if self.definition().is_none() && !self.routines.doubtful_calls.contains(&call) {
            self.routines.doubtful_calls.push(call);
        }
    }

    /// Returns the user's routines that the name of a call can mean, and the type that it can mean.
    fn objects_named(
        &self,
        schema: Option<&str>,
        name: &str,
        args: &[FunctionArg],
    ) -> (Vec<Arc<Routine>>, Option<Arc<UserType>>) {
        match self.definition() {
            // Stored SQL writes each cast with CAST.
            Some(it) => (it.routines(self.namespace, schema, name), None),
            // SQL that the server generates calls only built-in functions.
            None if self.view_depth > 0 && self.routines.values.is_none() && schema.is_none() => {
                (Vec::new(), None)
            }
            None => {
                let namespace = self.body_namespace();
                let is_cast = matches!(args, [FunctionArg::Unnamed(_)]);
                let ty = is_cast.then(|| namespace.user_type(schema, name)).flatten();
                (namespace.routines(schema, name), ty)
            }
        }
    }

    /// Resolves the overloads of a name. `exact` is the form of `args`. Returns `None` if a built-in
    /// function must take the call.
    fn best_candidate(
        &self,
        (schema, name): (Option<&str>, &str),
        mut candidates: Vec<Candidate>,
        args: &[Argument],
        exact: &Form,
    ) -> Result<Option<Candidate>, PlanError> {
        let (values, is_stored) = (|| args.iter().map(|it| &it.value), self.definition().is_some());
        // No built-in function has a parameter of a domain.
        let has_exact_domains = exact.has_domains()
            && knows_domains(values())
            && candidates.iter().any(|it| it.form == *exact);
        if has_exact_domains {
            candidates.retain(|it| it.form == *exact);
        }
        if is_stored {
            // The arguments of a stored call may be cast only to the base types of its parameters.
            if candidates.iter().any(|it| it.form.types == exact.types) {
                candidates.retain(|it| it.form.types == exact.types);
            }
            drop_later_defaults(&mut candidates);
        }
        let forms = comparable(candidates.iter().map(|it| it.form.clone()).collect(), values());
        let given: Vec<SqlType> = values().map(|it| it.ty.ty).collect();
        // Until the extension is created, its functions serve only the calls that no routine accepts.
        let awaits_extension = registry::yielding_extension(name)
            .is_some_and(|it| !self.namespace.catalog.has_extension_named(it));
        // Of the built-in functions `max`, only those for the types of extensions are in `public`.
        let is_of_core = schema.is_some()
            && !registry::is_of_extension(name)
            && given.iter().all(|it| !it.element().unwrap_or(*it).is_of_extension());
        let is_replaced = (awaits_extension
            || is_of_core
            || registry::selects_recent(name, &given))
            && matches!(registry::choose_overload_in_path(name, &forms, None, &given), Ok(Some(_)));
        let has_built_ins = !is_replaced
            && !has_exact_domains
            && (schema.is_none() || schema == Some("public") && registry::is_in_extension(name));
        let path = if is_stored { &[][..] } else { &self.namespace.search_path[..] };
        let is_leading =
            |it: &&Candidate| precedes_built_ins(&self.namespace.catalog, path, &it.routine);
        // A named row type matches better than the `record` of a built-in function.
        let n_closer = candidates.iter().rposition(|it| it.has_exact_row).map_or(0, |at| at + 1);
        let n_leading =
            has_built_ins.then(|| candidates.iter().take_while(is_leading).count().max(n_closer));
        let is_positional = args.iter().all(|it| it.name.is_none() && !it.is_variadic);
        match registry::choose_overload_in_path(name, &forms, n_leading, &given) {
            Ok(Some(at)) => Ok(Some(candidates.swap_remove(at))),
            // The binder expands some functions of extensions, which the registry does not list.
            Err(ResolveError::Undefined(_)) if has_built_ins && is_positional => Ok(None),
            Err(error) if !has_built_ins || !forms.is_empty() && !registry::is_aggregate(name) => {
                Err(error.into())
            }
            Ok(None) | Err(_) => Ok(None),
        }
    }

    /// Binds the call of an operator's function.
    pub(in crate::bind) fn call_support(
        &mut self,
        function: &crate::catalog::aggregates::Support,
        args: [TypedExpr; 2],
        clause: Clause,
    ) -> Result<TypedExpr, PlanError> {
        if let Some(name) = &function.built_in {
            return self.call(name, args.into(), None, clause);
        }
        let operand = |value| Argument { name: None, value, is_variadic: false, written: None };
        let args = Vec::from(args.map(operand));
        let chosen =
            self.namespace.catalog.routines.get(&function.oid).and_then(|it| candidate(it, &args));
        let chosen = chosen.ok_or_else(|| {
            PlanError::new(
                PlanErrorKind::UndefinedFunction,
                "operator does not exist for these row types",
            )
        })?;
        self.require_execute(function.oid);
        let chosen = self.complete_arguments(chosen, args, clause)?;
        self.call_routine(chosen, clause)
    }

    /// Converts the arguments, collects the variadic ones and adds the defaults.
    fn complete_arguments(
        &mut self,
        chosen: Candidate,
        args: Vec<Argument>,
        clause: Clause,
    ) -> Result<Chosen, PlanError> {
        let Candidate { routine, places, form: Form { mut types, .. }, is_spread, .. } = chosen;
        let domain = self.domain_of_result(&routine, &types, &args);
        let mut given: Vec<(usize, TypedExpr)> =
            places.iter().copied().zip(args.into_iter().map(|it| it.value)).collect();
        for (place, parameter) in routine.passed().enumerate().filter(|it| !places.contains(&it.0))
        {
            let default = parsed(parameter.default.as_deref().unwrap_or("NULL"))?;
            let expected_row = self.routines.expected_row.take();
            let value = self.in_definition(Definition::of_routine(&routine), |it| {
                it.apart(|it| it.bind_expr(&default, &Scope::empty(), Clause::Values))
            });
            self.routines.expected_row = expected_row;
            given.push((place, value?));
            types.push(arg_type(parameter.ty));
        }
        let actual: Vec<TypeMod> = given.iter().map(|it| it.1.ty).collect();
        let mut args = Vec::new();
        for (place, parameter) in routine.passed().enumerate() {
            let ty = actual_type(parameter.ty, &types, &actual)?;
            let is_list = is_spread && parameter.mode == ParameterMode::Variadic;
            let each = TypeMod { ty: ty.ty.element().filter(|_| is_list).unwrap_or(ty.ty), ..ty };
            let values = given
                .extract_if(.., |it| it.0 == place)
                .map(|it| self.coerce(it.1, each, CastContext::Assignment));
            let mut values = values.collect::<Result<Vec<_>, _>>()?;
            let value =
                if is_list { TypedExpr::new(Kind::Array(values), ty) } else { values.remove(0) };
            args.push(match parameter.mode.is_input() {
                true => self.as_domain(value.into_record()?, parameter.ty.domain(), clause)?,
                false => TypedExpr::new(Kind::Literal(Datum::Null), ty),
            });
        }
        Ok(Chosen { routine, args, places, domain })
    }

    /// Returns the declared domain of a routine's result, or the one that `anyelement` stands for.
    fn domain_of_result(
        &self,
        routine: &Routine,
        declared: &[ArgType],
        args: &[Argument],
    ) -> ValueDomain {
        let is_any = |ty| matches!(ty, ArgType::AnyElement | ArgType::AnyNonArray);
        let typed = declared.iter().zip(args).filter(|it| it.1.value.ty.ty != SqlType::Unknown);
        let element = ValueDomain::common(typed.filter_map(|(ty, arg)| match ty {
            ArgType::AnyArray => Some(self.element_domain(arg.value.domain)),
            _ => is_any(*ty).then_some(arg.value.domain),
        }));
        match arg_type(routine.returns) {
            ArgType::Type(_) => routine.returns.domain().into(),
            ArgType::AnyArray => element.array(false),
            ty if is_any(ty) => element,
            _ => ValueDomain::Unknown,
        }
    }

    /// Returns the call's description, and the type of its result in this statement.
    pub(super) fn describe_call(
        &mut self,
        routine: &Routine,
        args: &[TypedExpr],
    ) -> Result<(RoutineCall, TypeMod), PlanError> {
        let given: Vec<TypeMod> =
            args.iter().map(|it| super::signature::unmodified(it.ty)).collect();
        let declared: Vec<ArgType> = routine.passed().map(|it| arg_type(it.ty)).collect();
        let returns = actual_type(routine.returns, &declared, &given)?;
        let ty = match routine.returns_outputs() {
            true => self.anonymous_row(
                output_fields(routine, &parameter_types(routine, &given)?)
                    .into_iter()
                    .map(|it| (it.name, it.ty))
                    .collect(),
            ),
            false => returns,
        };
        let (returns_set, is_volatile) = (routine.returns_set, routine.is_volatile());
        let collation = input_collation(args).declared(SqlType::Text);
        Ok((
            RoutineCall {
                routine: routine.oid,
                args: given,
                returns,
                returns_set,
                is_volatile,
                collation,
            },
            ty,
        ))
    }

    /// Binds the call of a function, as its body if that can be inlined.
    pub(crate) fn call_routine(
        &mut self,
        chosen: Chosen,
        clause: Clause,
    ) -> Result<TypedExpr, PlanError> {
        let domain = chosen.domain;
        Ok(self.inline_or_call(chosen, clause)?.with_domain(domain))
    }

    fn inline_or_call(&mut self, chosen: Chosen, clause: Clause) -> Result<TypedExpr, PlanError> {
        let Chosen { routine, mut args, places, .. } = chosen;
        let expected_row = self.routines.expected_row.take();
        if routine.is_procedure {
            return Err(PlanError::new(
                PlanErrorKind::WrongObjectType,
                format!("{} is a procedure", routine.name),
            )
            .with_hint("To call a procedure, use CALL."));
        } else if routine.aggregate.is_some() {
            let message = format!("aggregate functions are not allowed in {}", clause.name());
            return Err(PlanError::new(PlanErrorKind::Grouping, message));
        } else if routine.returns == TRIGGER {
            return Err(PlanError::unsupported(
                "trigger functions can only be called as triggers",
                "Use CREATE TRIGGER.",
            ));
        } else if routine.returns_set && !clause.allows_sets() {
            return Err(PlanError::new(
                PlanErrorKind::Unsupported,
                format!("set-returning functions are not allowed in {}", clause.name()),
            ));
        }
        let (mut call, mut ty) = self.describe_call(&routine, &args)?;
        // The result has the collation of the call, whatever the body uses.
        let collated = Collated::of_type(ty.ty).and(input_collation(&args));
        if self.marks_syntax {
            // The mark has each argument with its own marks. Copies would multiply them.
            let mut plain = args.clone();
            plain.iter_mut().for_each(unmark_calls);
            if let Some(body) = self.inline_value(&routine, &plain, ty, clause) {
                let n_written = places.iter().max().map_or(0, |last| last + 1);
                return Ok(
                    mark_call(Some(routine.oid), &args[..n_written], body).with_collation(collated)
                );
            }
        } else if let Some(body) = self.inline_value(&routine, &args, ty, clause) {
            return Ok(body.with_collation(collated));
        }
        if let Some(row) = expected_row.filter(|_| ty == SqlType::Record.into()) {
            ty = row.ty;
            call.args.push(SqlType::Record.into());
            args.push(row);
        }
        self.routines.has_calls = true;
        self.routines.has_stable_calls |=
            routine.options.volatility == crate::catalog::routines::RoutineVolatility::Stable;
        Ok(TypedExpr::new(Kind::Call { call: Arc::new(call.resolved()), args }, ty))
    }

    /// Binds the call in a CALL statement.
    pub fn bind_procedure(&mut self, call: &Expr) -> Result<BoundProcedure, PlanError> {
        let Expr::Function(function) = call else {
            return Err(PlanError::new(PlanErrorKind::Internal, "CALL without a call"));
        };
        let args = match &function.args {
            FunctionArguments::List(list) => &list.args[..],
            _ => &[],
        };
        let chosen =
            match self.choose_routine(&function.name, args, &Scope::empty(), Clause::Values) {
                Ok(None) => self.bind_expr(call, &Scope::empty(), Clause::Select).map(|_| None),
                chosen => chosen,
            };
        let chosen = chosen.map_err(|error| match error.message.strip_prefix("function ") {
            Some(rest) => PlanError { message: format!("procedure {rest}"), ..error.clone() },
            None => error,
        })?;
        let Some(chosen) = chosen.filter(|it| it.routine.is_procedure) else {
            return Err(PlanError::new(
                PlanErrorKind::WrongObjectType,
                format!("{} is not a procedure", function.name),
            )
            .with_hint("To call a function, use SELECT."));
        };
        let routine = &chosen.routine;
        let (call, _) = self.describe_call(routine, &chosen.args)?;
        let outputs = routine.passed().enumerate().filter(|it| it.1.mode.is_output());
        let receivers = outputs
            .map(|(place, _)| {
                Some(written(&args[chosen.places.iter().position(|it| *it == place)?])?.1)
            })
            .collect();
        let args = chosen.args.iter().map(TypedExpr::to_row_scalar).collect::<Option<_>>();
        let args = args.ok_or_else(|| {
            PlanError::unsupported(
                "cannot use subquery in CALL argument",
                "Compute the value first.",
            )
        })?;
        Ok(BoundProcedure {
            outputs: output_fields(routine, &parameter_types(routine, &call.args)?),
            call,
            args,
            receivers,
        })
    }
}
