//! The variables of a running routine, and the assignments to them.

use std::{collections::HashMap, sync::Arc};

use cortex_errors::{PgError, SqlState};
use cortex_functions::session::EvalContext;
use cortex_planner::{
    bind::{
        Binder, OutputColumn,
        collation::Collated,
        routines::{
            TransitionTable, VariableType,
            signature::{column_collation, resolve_type_for},
        },
        security::Principal,
    },
    catalog::{
        Catalog,
        routines::{DeclaredType, Routine},
    },
};
use cortex_shard_api::{
    Datum, Oid, ScalarExpr, SqlType, TypeMod,
    client::Row,
    collation::Collation,
    value::{ValueSettings, row_type},
};
use cortex_sql_parser::plpgsql::{Declared, Program, Slot, Target};

use super::{
    control::Control,
    evaluate,
    statements::Statement,
    values::{self, Fields, convert, mismatch},
};
use crate::{
    delegation::{elsewhere, names_time},
    routines::Routines,
    session::{Session, environment::Environment, functions::SessionHandle},
    settings::Settings,
};

/// A session keeps the bound statements of this many routines.
const INSTANCES_MAX: usize = 1_000;

/// A routine, the types of its arguments, the relation of a trigger, and the collation of the call.
pub(super) type InstanceKey = (Oid, Vec<TypeMod>, Oid, Option<Collation>);

/// What the binding of a statement depends on.
#[derive(Clone, Debug)]
pub(super) struct BindContext {
    catalog: Arc<Catalog>,
    search_path: Arc<[String]>,
    principal: Principal,
}

impl BindContext {
    fn of(env: &Environment<'_>) -> BindContext {
        BindContext {
            catalog: env.catalog(),
            search_path: env.settings.search_path().clone(),
            principal: env.settings.principal(),
        }
    }

    fn is_same(&self, other: &BindContext) -> bool {
        Arc::ptr_eq(&self.catalog, &other.catalog)
            && self.principal == other.principal
            && self.search_path == other.search_path
    }
}

/// The settings with which the constants of a body in SQL were read. PL/pgSQL keeps its constants
/// for the session, as in PostgreSQL.
#[derive(Clone, Debug)]
struct Constants {
    settings: ValueSettings,
    has_relative_time: bool,
}

impl Constants {
    fn are_valid_in(&self, now: &ValueSettings) -> bool {
        let styles =
            |it: &ValueSettings| (it.zone(), it.day_first, it.year_first, it.interval_style);
        styles(&self.settings) == styles(now)
            && (!self.has_relative_time || self.settings.now_micros == now.now_micros)
    }
}

/// What the calls of a routine share.
#[derive(Clone, Debug)]
pub(super) struct Instance {
    bound_in: BindContext,
    constants: Option<Arc<Constants>>,
    /// The declared type of each variable.
    declared: Arc<[VariableType]>,
    pub statements: Vec<Option<Arc<Statement>>>,
    domains: HashMap<Oid, Arc<ScalarExpr>>,
}

/// A place in a routine, for the CONTEXT of an error.
#[derive(Clone, Debug)]
pub(super) struct Caller {
    pub routine: Arc<Routine>,
    pub line: u32,
    pub place: &'static str,
    pub statement: Option<Arc<str>>,
}

pub(super) struct Frame {
    pub routine: Arc<Routine>,
    pub program: Arc<Program>,
    pub instance: Instance,
    pub values: Vec<Datum>,
    /// The present type of each variable.
    pub types: Vec<VariableType>,
    pub result: VariableType,
    /// The rows that a set-returning function has returned.
    pub set: Vec<Datum>,
    set_bytes: usize,
    pub tables: Vec<TransitionTable>,
    /// The loops and exception blocks that are open, outermost first.
    pub controls: Vec<Control>,
    pub row_count: u64,
    /// The collations of the columns that the latest statement or FETCH has returned.
    pub row_collations: Arc<[Collated]>,
    pub eval: EvalContext,
    /// The position of the next instruction.
    pub next: usize,
    settings_version: u64,
    key: InstanceKey,
}

fn declared_types(
    env: &Environment<'_>,
    routine: &Routine,
    program: &Program,
    args: &[TypeMod],
    result: TypeMod,
) -> Result<Arc<[VariableType]>, PgError> {
    let (namespace, parameters) = (
        env.namespace(),
        cortex_planner::bind::routines::signature::parameter_types(routine, args)?,
    );
    let role = env.settings.current_role();
    let mut types: Vec<VariableType> = Vec::new();
    for (slot, variable) in program.variables.iter().enumerate() {
        types.push(match &variable.ty {
            Declared::Parameter => VariableType {
                domain: routine.parameters[slot].ty.domain(),
                ..parameters[slot].into()
            },
            Declared::Result => result.into(),
            Declared::LikeVariable(other) => types[*other].clone(),
            Declared::Assigned => TypeMod::plain(SqlType::Unknown).into(),
            Declared::Type(name) => match resolve_type_for(role, &namespace, name)? {
                DeclaredType::Value(ty, domain) => VariableType {
                    domain,
                    collations: Vec::from_iter(column_collation(&namespace, name).map(Some)),
                    ..ty.into()
                },
                DeclaredType::Pseudo(_) => {
                    return Err(PgError::unsupported(
                        format!("variable \"{}\" has a pseudo-type", variable.name),
                        "Declare it with parameter%TYPE.",
                    ));
                }
            },
        });
    }
    Ok(types.into())
}

impl Frame {
    pub fn new(
        session: &mut Session,
        routine: Arc<Routine>,
        key: InstanceKey,
        result: VariableType,
    ) -> Result<Frame, PgError> {
        let (program, bound_in) =
            (routine.program()?.clone(), BindContext::of(&session.environment()));
        let eval = session.eval_context();
        let instance = match session
            .routines
            .instances
            .get(&key)
            .filter(|it| it.bound_in.is_same(&bound_in))
            .filter(|it| it.constants.as_ref().is_none_or(|it| it.are_valid_in(&eval.settings)))
        {
            Some(known) => known.clone(),
            None if session.gateway.is_delegate && names_time(&routine.body) => {
                return session.require_gateway().and(Err(elsewhere()));
            }
            None => Instance {
                declared: declared_types(
                    &session.environment(),
                    &routine,
                    &program,
                    &key.1,
                    result.ty,
                )?,
                bound_in,
                constants: routine.is_parsed_per_call().then(|| {
                    Arc::new(Constants {
                        settings: eval.settings.clone(),
                        has_relative_time: routine.has_relative_time(),
                    })
                }),
                statements: vec![None; program.n_statements],
                domains: HashMap::new(),
            },
        };
        Ok(Frame {
            values: vec![Datum::Null; program.variables.len()],
            types: instance.declared.to_vec(),
            routine,
            program,
            instance,
            result,
            set: Vec::new(),
            set_bytes: 0,
            tables: Vec::new(),
            controls: Vec::new(),
            row_count: 0,
            row_collations: Arc::default(),
            eval,
            next: 0,
            settings_version: session.settings.version(),
            key,
        })
    }

    /// Keeps the bound statements for later calls, unless they read transition tables.
    pub fn share_statements(&self, routines: &mut Routines) {
        let is_current = self
            .instance
            .bound_in
            .catalog
            .routines
            .get(&self.routine.oid)
            .is_some_and(|it| Arc::ptr_eq(it, &self.routine));
        if is_current && self.tables.is_empty() {
            let instances = &mut routines.instances;
            if instances.len() >= INSTANCES_MAX {
                instances.clear();
            }
            instances.insert(self.key.clone(), self.instance.clone());
        }
    }

    /// Follows what a nested statement may have changed: the catalog, the role and the settings.
    pub fn follow_session(&mut self, session: &mut Session) -> Result<(), PgError> {
        session.take_setting_changes()?;
        session.see_published()?;
        if let Some(writing) = session.transaction.as_ref().filter(|it| !it.touched().is_empty()) {
            session.functions.running().transaction(|| writing.id);
        }
        let bound_in = BindContext::of(&session.environment());
        let is_same = self.instance.bound_in.is_same(&bound_in);
        if !is_same {
            self.instance.statements.fill(None);
            self.instance.domains.clear();
            self.instance.bound_in = bound_in;
            session.look_at_catalog();
        }
        if !is_same
            || self.settings_version != session.settings.version()
            || self.eval.transaction_micros != session.transaction_micros()
        {
            (self.eval, self.settings_version) =
                (session.eval_context(), session.settings.version());
        }
        Ok(())
    }

    pub fn collation(&self) -> Option<Collation> {
        self.key.3
    }

    pub fn catalog(&self) -> &Catalog {
        &self.instance.bound_in.catalog
    }

    /// True if the variable takes the type of each value.
    pub fn is_dynamic(&self, slot: Slot) -> bool {
        let declared = self.instance.declared[slot].ty;
        declared.typmod < 0 && matches!(declared.ty, SqlType::Record | SqlType::Unknown)
    }

    pub fn reset(&mut self, slot: Slot) {
        (self.values[slot], self.types[slot]) = (Datum::Null, self.instance.declared[slot].clone());
    }

    pub fn add_to_set(&mut self, value: Datum) -> Result<(), PgError> {
        self.set_bytes += cortex_shard_api::row::estimated_size(std::slice::from_ref(&value));
        if cortex_limits::Monitor::current().is_some_and(|it| self.set_bytes > it.budget()) {
            let message =
                format!("the result of function {} exceeds the memory limit", self.routine.name);
            return Err(PgError::new(SqlState::OUT_OF_MEMORY, message).with_hint(
                "Raise cortex.query_memory, or return the rows of one query, which the planner \
                 inlines.",
            ));
        }
        self.set.push(value);
        Ok(())
    }

    pub fn set_found(&mut self, is_found: bool) {
        if !self.program.is_sql {
            self.values[self.program.found] = Datum::Bool(is_found);
        }
    }

    /// Returns the type to which a value for the target is converted, if that is fixed.
    pub fn type_of(&self, target: &Target) -> Option<TypeMod> {
        let ty = &self.types[target.variable];
        match &target.field {
            Some(name) => values::row_fields(ty, &self.eval)?
                .iter()
                .find(|it| it.name == *name)
                .map(|it| it.ty),
            None => (!self.is_dynamic(target.variable)).then_some(ty.ty),
        }
    }

    pub async fn check_domain(
        &mut self,
        session: &mut Session,
        value: &Datum,
        ty: TypeMod,
        domain: Option<Oid>,
    ) -> Result<(), PgError> {
        let Some(domain) = domain else { return Ok(()) };
        if !self.instance.domains.contains_key(&domain) {
            let namespace = session.namespace();
            let check = Binder::for_principal(
                session.settings.principal(),
                &namespace,
                &self.eval.settings,
                "".into(),
                Vec::new(),
            )
            .bind_domain_check(ty, domain)?;
            self.instance.domains.insert(domain, Arc::new(check));
        }
        let check = self.instance.domains[&domain].clone();
        evaluate(session, &check, &[], std::slice::from_ref(value), &self.eval).await.map(drop)
    }

    /// True for a scalar variable of a fixed type without constraints.
    #[inline]
    pub fn is_plain(&self, target: &Target) -> bool {
        let declared = &self.instance.declared[target.variable];
        target.field.is_none()
            && declared.domain.is_none()
            && !matches!(declared.ty.ty, SqlType::Record | SqlType::Unknown)
            && !self.program.variables[target.variable].is_not_null
    }

    pub async fn assign(
        &mut self,
        session: &mut Session,
        target: &Target,
        value: Datum,
        from: &VariableType,
    ) -> Result<(), PgError> {
        let slot = target.variable;
        if let Some(field) = &target.field {
            return self.assign_field(session, slot, field, value, from.ty).await;
        }
        let (variable, to) = (&self.program.variables[slot], self.instance.declared[slot].clone());
        if variable.is_not_null && value.is_null() {
            return Err(PgError::new(
                SqlState("22004"),
                format!(
                    "null value cannot be assigned to variable \"{}\" declared NOT NULL",
                    variable.name
                ),
            ));
        }
        if !self.is_dynamic(slot) {
            let value = convert(value, from.ty, to.ty, &self.eval)?;
            self.check_converted(session, &value, from, &to).await?;
            self.values[slot] = value;
            return Ok(());
        }
        if to.ty.ty == SqlType::Record && from.ty.ty != SqlType::Record {
            if !value.is_null() {
                return Err(mismatch("cannot assign non-composite value to a record variable"));
            }
        } else {
            let is_described = from.ty != SqlType::Record.into() || from.fields.is_some();
            self.types[slot] = if is_described {
                from.clone()
            } else {
                VariableType { fields: values::own_fields(&value), ..from.clone() }
            };
        }
        self.values[slot] = value;
        Ok(())
    }

    async fn assign_field(
        &mut self,
        session: &mut Session,
        slot: Slot,
        name: &str,
        value: Datum,
        from: TypeMod,
    ) -> Result<(), PgError> {
        let record = &self.program.variables[slot].name;
        let fields = values::row_fields(&self.types[slot], &self.eval).ok_or_else(|| {
            PgError::new(
                SqlState::OBJECT_NOT_IN_PREREQUISITE_STATE,
                format!("record \"{record}\" is not assigned yet"),
            )
        })?;
        let place = fields.iter().position(|it| it.name == name).ok_or_else(|| {
            PgError::new(
                SqlState::UNDEFINED_COLUMN,
                format!("record \"{record}\" has no field \"{name}\""),
            )
        })?;
        let mut row: Row =
            values::fields_of(&self.values[slot]).into_iter().map(|it| it.1).collect();
        row.resize(fields.len(), Datum::Null);
        row[place] = convert(value, from, fields[place].ty, &self.eval)?;
        let to = VariableType { domain: fields[place].domain, ..fields[place].ty.into() };
        self.check_converted(session, &row[place], &from.into(), &to).await?;
        let (row, whole) = (row_type::build(&fields, &row)?, self.instance.declared[slot].clone());
        self.check_domain(session, &row, whole.ty, whole.domain).await?;
        self.values[slot] = row;
        Ok(())
    }

    /// Assigns the row of a query, or NULLs if there is none.
    pub async fn assign_row(
        &mut self,
        session: &mut Session,
        targets: &[Target],
        columns: &[OutputColumn],
        row: Option<Row>,
    ) -> Result<(), PgError> {
        let is_empty = row.is_none();
        let row = row.unwrap_or_else(|| vec![Datum::Null; columns.len()]);
        if let [target @ Target { variable, field: None }] = targets
            && self.types[*variable].ty.ty == SqlType::Record
        {
            let wanted = values::row_fields(&self.instance.declared[*variable], &self.eval);
            check_width(
                &session.settings,
                &session.functions,
                columns.len(),
                wanted.as_ref().map_or(columns.len(), |it| it.len()),
            )?;
            let fields = values::column_fields(columns);
            // The columns of views and subqueries have lost their domains, so the NULLs of an empty
            // result would be rejected.
            if is_empty && let Some(wanted) = wanted {
                self.values[*variable] = values::fit(Vec::new(), &wanted, &self.eval)?;
                return Ok(());
            }
            return self
                .assign(
                    session,
                    target,
                    row_type::build(&fields, &row)?,
                    &super::domains::query_row_type(self.catalog(), columns, &self.row_collations),
                )
                .await;
        }
        self.assign_each(session, targets, values::typed(columns, row)).await
    }

    pub async fn assign_each(
        &mut self,
        session: &mut Session,
        targets: &[Target],
        given: Fields,
    ) -> Result<(), PgError> {
        check_width(&session.settings, &session.functions, given.len(), targets.len())?;
        let mut given = given.into_iter();
        for target in targets {
            let (ty, value) = given.next().unwrap_or((SqlType::Text.into(), Datum::Null));
            self.assign(session, target, value, &ty.into()).await?;
        }
        Ok(())
    }

    /// Returns the result that the output parameters form.
    pub fn outputs(&self) -> Result<Datum, PgError> {
        let outputs =
            self.routine.parameters.iter().zip(&self.values).filter(|it| it.0.mode.is_output());
        let mut values: Row = outputs.map(|it| it.1.clone()).collect();
        match self.result.fields.as_ref().filter(|_| self.routine.returns_outputs()) {
            Some(fields) => Ok(row_type::build(fields, &values)?),
            None => Ok(values.pop().unwrap_or_else(values::void)),
        }
    }
}

fn check_width(
    settings: &Settings,
    functions: &SessionHandle,
    n_values: usize,
    n_targets: usize,
) -> Result<(), PgError> {
    if n_values == n_targets {
        return Ok(());
    }
    let error = mismatch("number of source and target fields in assignment does not match");
    extra_check(settings, functions, "strict_multi_assignment", error)
}

/// Reports a finding if `plpgsql.extra_errors` or `plpgsql.extra_warnings` lists its check.
pub(super) fn extra_check(
    settings: &Settings,
    functions: &SessionHandle,
    check: &str,
    error: PgError,
) -> Result<(), PgError> {
    let is_in = |setting| lists_check(settings, setting, check);
    if is_in("plpgsql.extra_errors") {
        return Err(error);
    }
    if is_in("plpgsql.extra_warnings") {
        let (code, message) = (error.code.0, error.message.clone());
        functions.keep_notice(cortex_session_api::statement::Notice {
            severity: "WARNING",
            code,
            message,
            detail: None,
            hint: None,
        });
    }
    Ok(())
}

fn lists_check(settings: &Settings, setting: &str, check: &str) -> bool {
    let list = settings.get(setting).unwrap_or_default().to_lowercase();
    list.split(',').any(|it| ["all", check].contains(&it.trim()))
}

/// Returns true if SELECT INTO must report a second row, even without STRICT.
pub(super) fn reports_second_row(settings: &Settings) -> bool {
    let names = ["plpgsql.extra_errors", "plpgsql.extra_warnings"];
    names.into_iter().any(|it| lists_check(settings, it, "too_many_rows"))
}
