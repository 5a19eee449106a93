//! CREATE AGGREGATE. The other commands treat an aggregate like any routine.

use cortex_functions::registry::{self, ArgType};
use cortex_query_planner::{
    PlanError, PlanErrorKind,
    bind::routines::signature::{actual_type, arg_type},
    catalog::{
        aggregates::{Aggregate, Fold, Support},
        deparse::routine::{signature, type_name},
        dependencies::Object,
        routines::{DeclaredType, Language, PSEUDO_TYPES, Routine, RoutineVolatility},
        schema_objects::SINCE,
        security::Privileges,
    },
};
use cortex_shard_api::{Oid, SqlType, TypeMod, value::text};
use cortex_sql_parser::ddl::{
    QualifiedName,
    routine::{CreateAggregate, RoutineOption},
    schema_object::OptionValue,
};

use crate::{
    Ddl,
    routine::{check_signature, invalid},
    schema_objects::options::{Options, syntax},
};

/// A function that an aggregate or an operator can call.
pub(crate) struct Candidate {
    pub function: Support,
    parameters: Vec<DeclaredType>,
    pub returns: DeclaredType,
    is_strict: bool,
}

impl Candidate {
    fn of_routine(routine: &Routine) -> Option<Candidate> {
        (!routine.is_procedure && !routine.returns_set && routine.aggregate.is_none()).then(|| {
            Candidate {
                function: Support { oid: routine.oid, built_in: None },
                parameters: routine.inputs().map(|it| it.ty).collect(),
                returns: routine.returns,
                is_strict: routine.options.is_strict,
            }
        })
    }

    fn of_built_in(function: &registry::FunctionInfo) -> Option<Candidate> {
        let declared = |oid: &u32| match PSEUDO_TYPES.iter().any(|it| it.1 == *oid) {
            true => Some(DeclaredType::Pseudo(*oid)),
            false => SqlType::from_oid(*oid).map(DeclaredType::plain),
        };
        let found = Candidate {
            function: Support { oid: Oid(function.oid), built_in: Some(function.name.to_owned()) },
            parameters: function.args.iter().map(declared).collect::<Option<_>>()?,
            returns: declared(&function.returns)?,
            is_strict: function.strict,
        };
        (function.kind == 'f' && !function.returns_set).then_some(found)
    }

    /// Returns this function with its result for these arguments. As in PostgreSQL, no argument may
    /// need a conversion.
    fn called_with(self, given: &[DeclaredType]) -> Option<Candidate> {
        let fits = |(wanted, given): (&DeclaredType, &DeclaredType)| {
            wanted.is_polymorphic() || is_stored_alike(*given, *wanted)
        };
        if self.parameters.len() != given.len() || !self.parameters.iter().zip(given).all(fits) {
            return None;
        }
        let value = |ty: &DeclaredType| match ty {
            DeclaredType::Value(ty, _) => Some(*ty),
            DeclaredType::Pseudo(_) => None,
        };
        // With polymorphic arguments, each call checks the types.
        let Some(actual) = given.iter().map(value).collect::<Option<Vec<TypeMod>>>() else {
            return Some(self);
        };
        let declared: Vec<ArgType> = self.parameters.iter().map(|it| arg_type(*it)).collect();
        self.parameters
            .iter()
            .try_for_each(|it| actual_type(*it, &declared, &actual).map(drop))
            .ok()?;
        let returns = actual_type(self.returns, &declared, &actual).ok()?;
        Some(Candidate { returns: DeclaredType::Value(returns, self.returns.domain()), ..self })
    }
}

/// True if a value of the first type needs no conversion to be one of the second.
fn is_stored_alike(given: DeclaredType, wanted: DeclaredType) -> bool {
    match (given, wanted) {
        (DeclaredType::Value(given, _), DeclaredType::Value(wanted, None)) => {
            given == wanted || (given.ty, wanted.ty) == (SqlType::Varchar, SqlType::Text)
        }
        _ => given == wanted,
    }
}

impl Ddl<'_> {
    pub(crate) fn create_aggregate(&mut self, command: &CreateAggregate) -> Result<(), PlanError> {
        self.require_version(SINCE, "a user's aggregate")?;
        let mut routine = Routine {
            schema: self.creation_schema(&command.name)?.oid,
            owner: self.env.current_role,
            name: command.name.name.clone(),
            language: Language::Sql,
            ..Routine::anonymous("")
        };
        (routine.options.volatility, routine.options.cost) = (RoutineVolatility::Immutable, 1.0);
        self.add_parameters(&mut routine, &command.parameters)?;
        if routine.parameters.iter().any(|it| it.mode.is_output() || it.default.is_some()) {
            let message = "aggregates cannot have output arguments or defaults";
            return Err(PlanError::unsupported(message, "Declare only input arguments."));
        }
        let mut options = Options::new("aggregate", &command.options)?;
        let parallel = Vec::from_iter(options.text("parallel")?.map(RoutineOption::Parallel));
        self.set_routine_options(&mut routine, &parallel)?;
        let inputs: Vec<DeclaredType> = routine.inputs().map(|it| it.ty).collect();
        let plain = self.fold(&mut options, "", &inputs)?;
        let (plain, returns) = plain.ok_or_else(|| invalid("aggregate stype must be specified"))?;
        check_signature(&Routine { returns: plain.state, ..routine.clone() })?;
        routine.returns = returns;
        check_signature(&routine)?;
        routine.aggregate = Some(Box::new(self.with_shortcuts(plain, &inputs, options)?));
        self.assign_routine_oid(&mut routine, command.or_replace)?;
        routine.uses = vec![Object::Routine(routine.oid)];
        self.catalog.put_routine(routine);
        Ok(())
    }

    /// Reads the options of the plain fold, or with the prefix `m` those for moving frames. Returns
    /// the fold with the type of its result.
    fn fold(
        &self,
        options: &mut Options<'_>,
        prefix: &str,
        inputs: &[DeclaredType],
    ) -> Result<Option<(Fold, DeclaredType)>, PlanError> {
        let named = |name: &str| format!("{prefix}{name}");
        let Some(state) = options.take(&named("stype")) else { return Ok(None) };
        let Some(OptionValue::Type(state)) = &state.value else {
            return Err(syntax(format!("argument of {prefix}stype must be a type name")));
        };
        let (state, initial) = (self.declared_type(state)?, options.text(&named("initcond"))?);
        if let (DeclaredType::Value(ty, _), Some(initial)) = (state, &initial) {
            text::parse_for(ty, initial, &self.env.eval.settings)?;
        }
        let all = [&[state], inputs].concat();
        let name = options.name(&named("sfunc"))?;
        let name =
            name.ok_or_else(|| invalid(format!("aggregate {prefix}sfunc must be specified")))?;
        let step = self.step(&name, &all)?;
        let starts_with_input = inputs.first().is_some_and(|it| is_stored_alike(*it, state));
        if step.is_strict && initial.is_none() && !starts_with_input {
            return Err(invalid(
                "must not omit initial value when transition function is strict and transition type is not compatible with input type",
            ));
        }
        let has_extra = options.boolean(&named("finalfunc_extra"))?.unwrap_or(false);
        let given = if has_extra { &all[..] } else { &all[..1] };
        let finish =
            options.name(&named("finalfunc"))?.map(|it| self.support(&it, given)).transpose()?;
        if has_extra && finish.as_ref().is_some_and(|it| it.is_strict) {
            return Err(invalid("final function with extra arguments must not be declared STRICT"));
        }
        let modify = match options.text(&named("finalfunc_modify"))?.as_deref() {
            None | Some("read_only") => 'r',
            Some("shareable") => 's',
            Some("read_write") => 'w',
            Some(_) => {
                return Err(syntax(format!(
                    "parameter \"{prefix}finalfunc_modify\" must be READ_ONLY, SHAREABLE, or READ_WRITE"
                )));
            }
        };
        let space = options.text(&named("sspace"))?.map_or(Ok(0), |it| it.parse());
        let space =
            space.map_err(|_| syntax(format!("{prefix}sspace requires an integer value")))?;
        let returns = finish.as_ref().map_or(state, |it| it.returns);
        let (transition, finish) = (step.function, finish.map(|it| it.function));
        Ok(Some((Fold { transition, state, initial, finish, has_extra, modify, space }, returns)))
    }

    /// Reads the remaining options, which only affect the speed of PostgreSQL.
    fn with_shortcuts(
        &mut self,
        plain: Fold,
        inputs: &[DeclaredType],
        mut options: Options<'_>,
    ) -> Result<Aggregate, PlanError> {
        let moving = match (self.fold(&mut options, "m", inputs)?, options.name("minvfunc")?) {
            (Some((fold, _)), Some(name)) => {
                let inverse = self.step(&name, &[&[fold.state], inputs].concat())?.function;
                Some((fold, inverse))
            }
            (None, None) => None,
            _ => return Err(invalid("aggregate mstype and minvfunc must be specified together")),
        };
        let combine = options.name("combinefunc")?.map(|it| self.step(&it, &[plain.state; 2]));
        let combine = combine.transpose()?.map(|it| it.function);
        let sort_operator = options.text("sortop")?.map(|name| {
            let types = inputs.iter().map(|it| it.oid());
            let mut all = registry::operators().into_iter();
            let found = all
                .find(|it| it.name == name && it.left == it.right && types.clone().eq([it.left]));
            found.map(|it| Oid(it.oid)).ok_or_else(|| {
                let message =
                    format!("sort operator {name} does not exist for the aggregate's argument");
                PlanError::new(PlanErrorKind::UndefinedFunction, message)
            })
        });
        let sort_operator = sort_operator.transpose()?;
        options.end()?;
        if moving.is_some() || combine.is_some() || sort_operator.is_some() {
            self.notice(
                "00000",
                "COMBINEFUNC, SORTOP and the moving-aggregate options have no effect",
            );
        }
        Ok(Aggregate { plain, moving, combine, sort_operator })
    }

    /// Finds a function that returns the state, which is its first argument.
    fn step(&self, name: &QualifiedName, given: &[DeclaredType]) -> Result<Candidate, PlanError> {
        let (found, state) = (self.support(name, given)?, given[0]);
        if found.returns.is_polymorphic() || is_stored_alike(found.returns, state) {
            return Ok(found);
        }
        let state = type_name(&self.catalog, state);
        let message = format!("return type of transition function {name} is not {state}");
        Err(PlanError::new(PlanErrorKind::DatatypeMismatch, message))
    }

    pub(crate) fn support(
        &self,
        name: &QualifiedName,
        given: &[DeclaredType],
    ) -> Result<Candidate, PlanError> {
        let schema = name.schema.as_deref();
        schema.map_or(Ok(()), |it| self.authority().require_usage(it))?;
        let is_built_in = schema.is_none_or(|it| {
            it == "pg_catalog" || it == "public" && registry::is_in_extension(&name.name)
        });
        let (functions, routines) =
            (registry::functions(), self.namespace().routines(schema, &name.name));
        let built_in = functions.iter().filter(|it| is_built_in && it.name == name.name);
        let all = built_in.filter_map(Candidate::of_built_in);
        let all = all.chain(routines.iter().filter_map(|it| Candidate::of_routine(it)));
        let n_inexact =
            |it: &Candidate| it.parameters.iter().zip(given).filter(|it| it.0 != it.1).count();
        let found =
            all.filter_map(|it| it.called_with(given)).min_by_key(n_inexact).ok_or_else(|| {
                let shown = signature(&self.catalog, &name.to_string(), given.iter().copied());
                PlanError::new(
                    PlanErrorKind::UndefinedFunction,
                    format!("function {shown} does not exist"),
                )
            })?;
        if found.function.built_in.is_none() {
            self.authority().require(found.function.oid, Privileges::EXECUTE)?;
        }
        Ok(found)
    }
}
