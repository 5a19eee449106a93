//! CREATE, ALTER and DROP of functions and procedures.

use std::sync::Arc;

use cortex_functions::registry::ArgType;
use cortex_query_planner::{
    PlanError, PlanErrorKind,
    bind::{
        routines::signature::{arg_type, resolve_type_for, unmodified},
        spelled_out::Change,
    },
    catalog::{
        deparse::{Deparser, routine::signature},
        dependencies::Object,
        routines::{BodyForm, DeclaredType, Language, Parameter, ParameterMode, Routine, TRIGGER},
        security::denied,
    },
};
use cortex_shard_api::{Oid, SqlType};
use cortex_sql_parser::{
    ddl::{
        DefaultsChange,
        routine::{
            CreateRoutine, ParameterDefinition, RoutineChange, RoutineClass, RoutineCommand,
            RoutineName, RoutineOption,
        },
    },
    print_expr,
};

use super::Ddl;

const PARAMETERS_MAX: usize = 100;

pub(crate) fn invalid(message: impl Into<String>) -> PlanError {
    PlanError::new(PlanErrorKind::State("42P13"), message)
}

fn is_aggregate(routine: &Routine) -> PlanError {
    let message = format!("\"{}\" is an aggregate function", routine.name);
    PlanError::new(PlanErrorKind::WrongObjectType, message)
}

fn is_array(ty: DeclaredType) -> bool {
    match arg_type(ty) {
        ArgType::Type(ty) => ty.element().is_some(),
        other => matches!(other, ArgType::AnyArray | ArgType::AnyCompatibleArray),
    }
}

/// Checks a parameter against those before it.
fn check_parameter(
    new: &Parameter,
    earlier: &[Parameter],
    is_procedure: bool,
) -> Result<(), PlanError> {
    let follows_variadic = earlier.iter().any(|it| it.mode == ParameterMode::Variadic);
    let follows_default = earlier.iter().any(|it| it.default.is_some());
    let clashes = |it: &Parameter| {
        it.name == new.name
            && (it.mode.is_input() && new.mode.is_input()
                || it.mode.is_output() && new.mode.is_output())
    };
    Err(invalid(match new.mode.is_input() {
        true if follows_variadic => {
            "VARIADIC parameter must be the last input parameter".to_owned()
        }
        false if follows_variadic && is_procedure => {
            "VARIADIC parameter must be the last parameter".to_owned()
        }
        true if new.mode == ParameterMode::Variadic && !is_array(new.ty) => {
            "VARIADIC parameter must be an array".to_owned()
        }
        true if follows_default && new.default.is_none() => {
            "input parameters after one with a default value must also have defaults".to_owned()
        }
        false if new.default.is_some() => {
            "only input parameters can have default values".to_owned()
        }
        false if follows_default && is_procedure => {
            "procedure OUT parameters cannot appear after one with a default value".to_owned()
        }
        _ if let Some(name) = &new.name
            && earlier.iter().any(clashes) =>
        {
            format!("parameter name \"{name}\" used more than once")
        }
        _ => return Ok(()),
    }))
}

/// Checks the combination of the parameters, the result and the language.
pub(crate) fn check_signature(routine: &Routine) -> Result<(), PlanError> {
    // The `anycompatible` types are a family of their own.
    let family = |ty: DeclaredType| ty.is_polymorphic().then(|| ty.oid() >= 4538);
    // Several range types can have one subtype.
    let is_range = |ty: DeclaredType| matches!(ty.oid(), 3831 | 4537 | 4538 | 5080);
    let determines = |input: DeclaredType, result| {
        family(input) == family(result) && (is_range(input) || !is_range(result))
    };
    let mut results =
        routine.outputs().map(|it| it.ty).chain([routine.returns]).filter(|it| it.is_polymorphic());
    if results.any(|result| !routine.inputs().any(|it| determines(it.ty, result))) {
        return Err(invalid("cannot determine result data type").with_detail(
            "A polymorphic result requires at least one polymorphic input of its family.",
        ));
    }
    let is_sql = routine.language == Language::Sql;
    Err(match routine.returns {
        TRIGGER if is_sql => invalid("SQL functions cannot return type trigger"),
        TRIGGER if !routine.parameters.is_empty() => invalid(
            "trigger functions cannot have declared arguments",
        )
        .with_hint(
            "The arguments of the trigger can be accessed through TG_NARGS and TG_ARGV instead.",
        ),
        _ if routine.form != BodyForm::Quoted && !is_sql => {
            invalid("inline SQL function body only valid for language SQL")
        }
        _ if routine.form != BodyForm::Quoted
            && routine.inputs().any(|it| it.ty.is_polymorphic()) =>
        {
            invalid("SQL function with unquoted function body cannot have polymorphic arguments")
        }
        _ if is_sql && routine.inputs().any(|it| it.ty == DeclaredType::plain(SqlType::Record)) => {
            invalid("SQL functions cannot have arguments of type record")
        }
        _ => return Ok(()),
    })
}

fn check_replacement(old: &Routine, new: &Routine) -> Result<(), PlanError> {
    if (old.is_procedure, old.aggregate.is_some()) != (new.is_procedure, new.aggregate.is_some()) {
        return Err(PlanError::new(PlanErrorKind::WrongObjectType, "cannot change routine kind")
            .with_detail(format!("\"{}\" is a {}.", old.name, old.word())));
    }
    let fields = |routine: &Routine| {
        routine
            .outputs()
            .filter(|_| routine.returns_outputs())
            .map(|it| (it.name.clone(), it.ty))
            .collect::<Vec<_>>()
    };
    let renamed = old
        .inputs()
        .zip(new.inputs())
        .find_map(|(old, new)| old.name.as_ref().filter(|_| old.name != new.name));
    let n_defaults = |routine: &Routine| routine.inputs().filter(|it| it.default.is_some()).count();
    let message = match renamed {
        _ if (old.returns, old.returns_set, fields(old))
            != (new.returns, new.returns_set, fields(new)) =>
        {
            "cannot change return type of existing function".to_owned()
        }
        Some(name) => format!("cannot change name of input parameter \"{name}\""),
        None if n_defaults(new) < n_defaults(old) => {
            "cannot remove parameter defaults from existing function".to_owned()
        }
        None => return Ok(()),
    };
    Err(invalid(message).with_hint(format!("Use DROP {} first.", old.word().to_uppercase())))
}

impl Ddl<'_> {
    pub(crate) fn routine_command(&mut self, command: &RoutineCommand) -> Result<(), PlanError> {
        match command {
            RoutineCommand::Create(routine) => {
                self.change_routines(&[&routine.name.name], |it| it.create_routine(routine))
            }
            RoutineCommand::CreateAggregate(aggregate) => self.create_aggregate(aggregate),
            RoutineCommand::Alter { target, change } => {
                self.change_routines(&[&target.name.name], |it| it.alter_routine(target, change))
            }
            RoutineCommand::Drop { targets, if_exists, cascade } => {
                let names = Vec::from_iter(targets.iter().map(|it| it.name.name.as_str()));
                self.change_routines(&names, |it| it.drop_routines(targets, *if_exists, *cascade))
            }
            RoutineCommand::CreateTrigger(trigger) => self.create_trigger(trigger),
            RoutineCommand::RenameTrigger { name, table, to } => {
                self.rename_trigger(name, table, to)
            }
            RoutineCommand::DropTrigger { name, table, if_exists } => {
                self.drop_trigger(name, table, *if_exists)
            }
        }
    }

    pub(crate) fn declared_type(
        &self,
        name: &cortex_sql_parser::ddl::routine::TypeName,
    ) -> Result<DeclaredType, PlanError> {
        Ok(match resolve_type_for(self.env.current_role, &self.namespace(), name)? {
            DeclaredType::Value(ty, None) => DeclaredType::Value(unmodified(ty), None),
            other => other,
        })
    }

    fn parameter(&self, written: &ParameterDefinition) -> Result<Parameter, PlanError> {
        let ty = self.declared_type(&written.ty)?;
        let default = written.default.as_ref().map(|default| match ty {
            DeclaredType::Value(ty, _) => {
                let bound = self.env.binder.default(
                    &self.namespace(),
                    written.name.as_deref().unwrap_or("argument"),
                    ty,
                    &default.expr,
                )?;
                Ok::<_, PlanError>(cortex_query_planner::catalog::deparse::with_schemas(
                    true,
                    || Deparser { catalog: &self.catalog, columns: &[], pretty: false }.top(&bound),
                ))
            }
            DeclaredType::Pseudo(_) => Ok(print_expr(&default.expr)),
        });
        Ok(Parameter {
            name: written.name.clone(),
            mode: written.mode.unwrap_or(ParameterMode::In),
            ty,
            default: default.transpose()?,
        })
    }

    fn result_type(
        &self,
        command: &CreateRoutine,
        routine: &Routine,
    ) -> Result<DeclaredType, PlanError> {
        let implied = match routine.outputs().next() {
            Some(_) if routine.returns_outputs() => Some(DeclaredType::plain(SqlType::Record)),
            only => only.map(|it| it.ty),
        };
        match (command.returns.as_ref().map(|it| self.declared_type(it)).transpose()?, implied) {
            (Some(written), Some(implied)) if written != implied => {
                Err(invalid("function result type must be that of the OUT parameters"))
            }
            (Some(ty), _) | (None, Some(ty)) => Ok(ty),
            (None, None) if command.is_procedure => Ok(DeclaredType::plain(SqlType::Void)),
            (None, None) => Err(invalid("function result type must be specified")),
        }
    }

    fn create_routine(&mut self, command: &CreateRoutine) -> Result<(), PlanError> {
        self.require_enforcement("a function or procedure")?;
        let schema = self.creation_schema(&command.name)?;
        let (form, body) =
            command.body.clone().ok_or_else(|| invalid("no function body specified"))?;
        let language = command.language.as_deref().or((form != BodyForm::Quoted).then_some("sql"));
        let mut routine = Routine {
            schema: schema.oid,
            owner: self.env.current_role,
            name: command.name.name.clone(),
            is_procedure: command.is_procedure,
            returns_set: command.returns_set,
            language: Language::named(language.ok_or_else(|| invalid("no language specified"))?)?,
            form,
            ..Routine::anonymous(&body)
        };
        self.add_parameters(&mut routine, &command.parameters)?;
        routine.returns = self.result_type(command, &routine)?;
        self.set_routine_options(&mut routine, &command.options)?;
        check_signature(&routine)?;
        self.assign_routine_oid(&mut routine, command.or_replace)?;
        let routine = self.with_resolved_names(routine)?;
        // The body may call the routine itself.
        self.catalog.put_routine(routine.clone());
        let setting = self.env.eval.session.as_ref().and_then(|it| {
            it.call(
                "current_setting(text)",
                &[cortex_shard_api::Datum::Text("check_function_bodies".into())],
            )
            .ok()
        });
        if form != BodyForm::Quoted
            || !matches!(setting, Some(cortex_shard_api::Datum::Text(value)) if &*value == "off")
        {
            cortex_query_planner::bind::routines::check::check_body_for(
                self.env.current_role,
                &self.namespace(),
                &self.env.eval.settings,
                &routine,
            )?;
        }
        Ok(())
    }

    pub(crate) fn add_parameters(
        &self,
        routine: &mut Routine,
        parameters: &[ParameterDefinition],
    ) -> Result<(), PlanError> {
        if parameters.len() > PARAMETERS_MAX {
            return Err(PlanError::new(
                PlanErrorKind::State("54023"),
                format!("functions cannot have more than {PARAMETERS_MAX} arguments"),
            ));
        }
        for written in parameters {
            let parameter = self.parameter(written)?;
            check_parameter(&parameter, &routine.parameters, routine.is_procedure)?;
            routine.parameters.push(parameter);
        }
        Ok(())
    }

    /// Gives a routine a new OID, or the identity of the routine that it replaces.
    pub(crate) fn assign_routine_oid(
        &self,
        routine: &mut Routine,
        or_replace: bool,
    ) -> Result<(), PlanError> {
        if (routine.name.as_str(), routine.schema)
            == ("earth", cortex_query_planner::catalog::edit::PUBLIC)
            && routine.parameters.is_empty()
            && self.catalog.has_extension_named("earthdistance")
        {
            return Err(PlanError::unsupported(
                "cannot replace function earth() of extension \"earthdistance\"",
                "Distances are in meters. Multiply them to get another unit.",
            ));
        }
        match self.same_routine(routine) {
            Some(old) if or_replace => {
                self.authority().require_owner(old.oid)?;
                check_replacement(&old, routine)?;
                (routine.oid, routine.owner, routine.grants) =
                    (old.oid, old.owner, old.grants.clone());
            }
            Some(_) => {
                return Err(PlanError::new(
                    PlanErrorKind::State("42723"),
                    format!(
                        "function \"{}\" already exists with same argument types",
                        routine.name
                    ),
                ));
            }
            None => routine.oid = self.catalog.ids.oid()?,
        }
        Ok(())
    }

    /// Resolves the names in the defaults and in a body without quotes, as the creator sees them.
    fn with_resolved_names(&mut self, routine: Routine) -> Result<Routine, PlanError> {
        let resolve = |ddl: &Self| {
            Change::creating(&ddl.namespace(), &ddl.env.eval.settings).routine(&routine)
        };
        // A call means the new routine only if no existing function fits.
        let (resolved, spelled) = resolve(self).or_else(|_| {
            self.catalog.put_routine(routine.clone());
            resolve(self)
        })?;
        self.warn_about(&spelled.doubtful_calls);
        let is_named =
            |it: &&Object| !matches!(it, Object::Type(_)) || spelled.named_types.contains(it);
        self.authorize_uses(spelled.uses.iter().filter(is_named), &[])?;
        let this = Object::Routine(routine.oid);
        let uses = spelled.uses.into_iter().filter(|it| *it != this).chain([this]).collect();
        Ok(Routine { uses, ..resolved })
    }

    /// Returns another routine with this one's schema, name and inputs.
    fn same_routine(&self, routine: &Routine) -> Option<Arc<Routine>> {
        self.catalog
            .routines_named(&routine.name)
            .find(|it| {
                it.schema == routine.schema && it.oid != routine.oid && it.has_same_inputs(routine)
            })
            .cloned()
    }

    pub(crate) fn set_routine_options(
        &self,
        routine: &mut Routine,
        changes: &[RoutineOption],
    ) -> Result<(), PlanError> {
        let wrong_value =
            |message: String| PlanError::new(PlanErrorKind::InvalidParameterValue, message);
        let positive = |name: &str, text: &str| {
            text.parse::<f32>()
                .ok()
                .filter(|it| *it > 0.0)
                .ok_or_else(|| wrong_value(format!("{name} must be positive")))
        };
        let options = &mut routine.options;
        for change in changes {
            match change {
                RoutineOption::SecurityDefiner(is_on) => options.is_security_definer = *is_on,
                RoutineOption::Setting(DefaultsChange::ResetAll) => options.settings.clear(),
                RoutineOption::Setting(DefaultsChange::Reset(name)) => {
                    options.settings.retain(|it| it.0 != *name)
                }
                RoutineOption::Setting(DefaultsChange::Set { name, values }) => {
                    options.settings.retain(|it| it.0 != *name);
                    options
                        .settings
                        .push((name.clone(), values.iter().flatten().cloned().collect()));
                }
                _ if routine.is_procedure => {
                    return Err(invalid("invalid attribute in procedure definition"));
                }
                RoutineOption::Volatility(volatility) => options.volatility = *volatility,
                RoutineOption::Strict(is_on) => options.is_strict = *is_on,
                RoutineOption::Leakproof(true) if !self.authority().is_superuser => {
                    return Err(denied("only superuser can define a leakproof function"));
                }
                RoutineOption::Leakproof(is_on) => options.is_leakproof = *is_on,
                RoutineOption::Parallel(level) => {
                    options.parallel = match level.as_str() {
                        "safe" => 's',
                        "restricted" => 'r',
                        "unsafe" => 'u',
                        _ => {
                            return Err(PlanError::new(
                                PlanErrorKind::Syntax,
                                "parameter \"parallel\" must be SAFE, RESTRICTED, or UNSAFE",
                            ));
                        }
                    }
                }
                RoutineOption::Cost(cost) => options.cost = positive("COST", cost)?,
                RoutineOption::Rows(_) if !routine.returns_set => {
                    return Err(wrong_value(
                        "ROWS is not applicable when function does not return a set".to_owned(),
                    ));
                }
                RoutineOption::Rows(rows) => options.rows = positive("ROWS", rows)?,
            }
        }
        Ok(())
    }

    /// Finds the routine that a command names.
    pub(crate) fn routine(&self, target: &RoutineName) -> Result<Arc<Routine>, PlanError> {
        let RoutineName { class, name, parameters } = target;
        name.schema.iter().try_for_each(|schema| self.authority().require_usage(schema))?;
        let mut found = self.namespace().routines(name.schema.as_deref(), &name.name);
        let fits = |it: &Routine| match class {
            RoutineClass::Routine => true,
            RoutineClass::Function => !it.is_procedure,
            RoutineClass::Procedure => it.is_procedure,
            RoutineClass::Aggregate => it.aggregate.is_some(),
        };
        let mut shown = format!("\"{name}\"");
        match parameters {
            None => found.retain(|it| fits(it)),
            Some(parameters) => {
                let inputs =
                    parameters.iter().filter(|it| it.mode.is_none_or(ParameterMode::is_input));
                let types =
                    inputs.map(|it| self.declared_type(&it.ty)).collect::<Result<Vec<_>, _>>()?;
                let lists_all = parameters.iter().all(|it| it.mode.is_none());
                let oids = || types.iter().map(|it| it.oid());
                found.retain(|it| {
                    it.inputs().map(|it| it.ty.oid()).eq(oids())
                        || lists_all && it.passed().map(|it| it.ty.oid()).eq(oids())
                });
                shown = signature(&self.catalog, &name.to_string(), types.into_iter());
            }
        }
        let word = if *class == RoutineClass::Routine { "function" } else { class.word() };
        let article = if *class == RoutineClass::Aggregate { "an" } else { "a" };
        match &found[..] {
            [only] if fits(only) => Ok(only.clone()),
            [_] => Err(PlanError::new(
                PlanErrorKind::WrongObjectType,
                format!("{shown} is not {article} {word}"),
            )),
            [] => Err(PlanError::new(
                PlanErrorKind::UndefinedFunction,
                format!("{word} {shown} does not exist"),
            )),
            _ => Err(PlanError::new(
                PlanErrorKind::State("42725"),
                format!("{word} name \"{name}\" is not unique"),
            )
            .with_hint(format!("Specify the argument list to select the {word} unambiguously."))),
        }
    }

    fn alter_routine(
        &mut self,
        target: &RoutineName,
        change: &RoutineChange,
    ) -> Result<(), PlanError> {
        let mut routine = Routine::clone(&*self.routine(target)?);
        self.authority().require_owner(routine.oid)?;
        match change {
            RoutineChange::Options(_) if routine.aggregate.is_some() => {
                return Err(is_aggregate(&routine));
            }
            RoutineChange::Options(options) => self.set_routine_options(&mut routine, options)?,
            RoutineChange::RenameTo(name) => {
                self.require_creation_beside(Some(routine.oid))?;
                routine.name.clone_from(name);
            }
            RoutineChange::SetSchema(name) => {
                let schema = self.schema(name)?;
                self.require_creation(&schema)?;
                if self.is_temporary(schema.oid) || self.is_temporary(routine.schema) {
                    return Err(PlanError::new(
                        PlanErrorKind::Unsupported,
                        "cannot move objects into or out of temporary schemas",
                    ));
                }
                routine.schema = schema.oid;
            }
            RoutineChange::OwnerTo(role) => {
                if !self.authority().is_superuser {
                    self.require_transfer(Some(routine.oid), role)?;
                }
                self.catalog.set_owner(routine.oid, self.role(role)?);
                return Ok(());
            }
        }
        if self.same_routine(&routine).is_some() {
            return Err(PlanError::new(
                PlanErrorKind::State("42723"),
                format!("{} {} already exists in the schema", routine.word(), routine.name),
            ));
        }
        self.catalog.put_routine(routine);
        Ok(())
    }

    fn drop_routines(
        &mut self,
        targets: &[RoutineName],
        if_exists: bool,
        cascade: bool,
    ) -> Result<(), PlanError> {
        let mut objects = Vec::new();
        for target in targets {
            match self.routine(target) {
                Ok(routine)
                    if routine.aggregate.is_some() && target.class == RoutineClass::Function =>
                {
                    return Err(is_aggregate(&routine)
                        .with_hint("Use DROP AGGREGATE to drop aggregate functions."));
                }
                Ok(routine) => {
                    let owns_schema = self
                        .catalog
                        .schemas
                        .get(&routine.schema)
                        .is_some_and(|it| self.authority().acts_as(it.owner));
                    if !owns_schema {
                        self.authority().require_owner(routine.oid)?;
                    }
                    objects.push(Object::Routine(routine.oid));
                }
                Err(error) if if_exists && error.message.ends_with("does not exist") => {
                    self.notice("00000", format!("{}, skipping", error.message))
                }
                Err(error) => return Err(error),
            }
        }
        self.drop_with_dependents(&objects, cascade)
    }

    /// Returns the routines of a class in a schema.
    pub(crate) fn routines_in(
        &self,
        schema: Oid,
        is_wanted: impl Fn(&Routine) -> bool,
    ) -> Vec<Oid> {
        self.catalog
            .routines
            .values()
            .filter(|it| it.schema == schema && is_wanted(it))
            .map(|it| it.oid)
            .collect()
    }
}
