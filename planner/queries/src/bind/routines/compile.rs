//! Compiles a function that reads no table into a call that shards can evaluate (docs/adr/0057).
//!
//! Variables and the columns of queries become registers, which the binder sees as columns. A
//! `PlanError` in these modules is the reason why shards cannot run the function.

use std::{collections::BTreeSet, sync::Arc};

use cortex_functions::{
    compiled::{self, FixedSettings, Program, Step},
    registry::{CompiledCall, Volatility, bound_call, casts::is_immutable_cast},
    scalar::{children, children_mut},
};
use cortex_shard_api::{
    Datum, Oid, ScalarExpr, SqlType, TypeMod, value::record, version::is_spoken_by_all,
};

use super::signature::{parameter_types, unmodified};
use crate::{
    PlanError, PlanErrorKind,
    bind::{
        Binder, TypedExpr, enum_calls::EnumCall, names::stand_in, syntax_marks::mark_call,
        typed::Kind, types::holds_enum,
    },
    catalog::routines::{Routine, RoutineVolatility},
};

/// The first protocol version whose processes run compiled functions.
const SINCE: u32 = 14;

/// Stable functions that read the clock, not only settings.
const CLOCKS: [&str; 10] = [
    "now(",
    "transaction_timestamp(",
    "statement_timestamp(",
    "current_timestamp(",
    "current_date(",
    "current_time(",
    "localtimestamp(",
    "localtime(",
    "age(timestamp)",
    "age(timestamptz)",
];

pub(super) type Compiled<T> = Result<T, PlanError>;

pub(super) fn refuse<T>(reason: impl Into<String>) -> Compiled<T> {
    Err(PlanError::new(PlanErrorKind::Unsupported, reason))
}

/// The state that a function's program shares with the programs of its subqueries.
#[derive(Debug, Default)]
pub(super) struct Compiling {
    n_registers: usize,
    /// The functions that the body calls, at any depth. `Oid::INVALID` stands for a missing one.
    pub routines: BTreeSet<Oid>,
}

/// The inputs on which a program's result depends, besides its arguments.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
enum Needs {
    #[default]
    Nothing,
    Settings,
    /// The clock, or random numbers.
    Time,
}

/// One program: that of a function, or of a subquery in an expression.
#[derive(Default)]
pub(super) struct Unit {
    /// Registers before this one belong to the enclosing program.
    first: usize,
    /// Registers with the arguments that fill them.
    inputs: Vec<(usize, TypedExpr)>,
    needs: Needs,
}

/// `names_object` is true if an argument or the result has a type such as `regclass`.
fn needs_of_call(signature: &str, names_object: bool) -> Compiled<Needs> {
    let Some(call) = bound_call(signature) else { return Ok(Needs::Nothing) };
    match call.volatility {
        _ if call.needs_session() => {
            refuse(format!("it calls {}(), which needs the session", call.name))
        }
        Volatility::Immutable => Ok(Needs::Nothing),
        _ if names_object => refuse(format!("it calls {}(), which reads the catalog", call.name)),
        Volatility::Stable if !CLOCKS.iter().any(|it| signature.starts_with(it)) => {
            Ok(Needs::Settings)
        }
        _ => Ok(Needs::Time),
    }
}

/// Returns what an operation needs, without its operands.
fn needs_of(expr: &ScalarExpr) -> Compiled<Needs> {
    let element = |ty: SqlType| ty.element().unwrap_or(ty);
    let names_object =
        children(expr).into_iter().chain([expr]).any(|it| it.ty().ty.is_named_by_session());
    match expr {
        _ if record::is_in(expr.ty().ty) => refuse("it computes a value of a composite type"),
        ScalarExpr::Call { function, .. } => needs_of_call(function, names_object),
        ScalarExpr::Cast { arg, to, .. } if !is_immutable_cast(arg.ty().ty, to.ty) => {
            if holds_enum(to.ty) || names_object {
                let (from, to) = (arg.ty().ty.sql_name(), to.ty.sql_name());
                return refuse(format!("its cast from {from} to {to} reads the catalog"));
            }
            // The offset of a time without a date is today's.
            let is_dated = element(to.ty) != SqlType::Timetz || arg.ty().ty == SqlType::Timestamptz;
            Ok(if is_dated { Needs::Settings } else { Needs::Time })
        }
        ScalarExpr::IsDistinct { equality, .. } => needs_of_call(equality, false),
        _ => Ok(Needs::Nothing),
    }
}

fn constant(bytes: Box<[u8]>) -> TypedExpr {
    TypedExpr::literal(Datum::Bytea(bytes), SqlType::Bytea)
}

impl Unit {
    /// Returns the call of the program. `call` lacks its arguments.
    fn into_call(
        self,
        program: &Program,
        mut call: CompiledCall,
        settings: Box<[u8]>,
    ) -> Compiled<TypedExpr> {
        let Some(program) = compiled::encode(program) else {
            return refuse("its expressions are nested too deeply");
        };
        let args = self.inputs.into_iter().map(|it| it.1);
        let args = Vec::from_iter(args.chain([constant(settings), constant(program)]));
        call.args = args.iter().map(|it| unmodified(it.ty)).collect();
        Ok(TypedExpr::new(Kind::Call { call: Arc::new(call.resolved()), args }, call.returns))
    }

    /// Records what an operation needs, without its operands.
    pub fn add_needs(&mut self, expr: &ScalarExpr) -> Compiled<()> {
        needs_of(expr).map(|needs| self.needs = self.needs.max(needs))
    }

    fn volatility(&self) -> Volatility {
        match self.needs {
            Needs::Nothing => Volatility::Immutable,
            Needs::Settings => Volatility::Stable,
            Needs::Time => Volatility::Volatile,
        }
    }
}

impl Binder<'_> {
    /// Allocates consecutive registers, and returns the first.
    pub(super) fn registers(&mut self, n: usize) -> usize {
        let compiling = self.routines.compiling.get_or_insert_default();
        compiling.n_registers += n;
        compiling.n_registers - n
    }

    /// Converts an expression for a program.
    pub(super) fn operand(&mut self, unit: &mut Unit, value: &TypedExpr) -> Compiled<ScalarExpr> {
        let Some(mut expr) = value.to_row_scalar() else {
            return refuse("it has an expression that needs the query planner");
        };
        self.take_in(unit, &mut expr).map(|()| expr)
    }

    /// Passes a value to a program, and returns its register.
    fn input(&mut self, unit: &mut Unit, value: TypedExpr) -> ScalarExpr {
        let (position, ty) = (self.registers(1), value.ty);
        unit.inputs.push((position, value));
        ScalarExpr::Column { position, ty }
    }

    /// Records the inputs and needs of an expression in its program.
    fn take_in(&mut self, unit: &mut Unit, expr: &mut ScalarExpr) -> Compiled<()> {
        // ADD VALUE replaces the result, but cannot look into a program.
        if let Some((call, result)) = EnumCall::of(expr) {
            *expr = self.input(unit, call.marked(result.clone()));
            return Ok(());
        }
        children_mut(expr).into_iter().try_for_each(|it| self.take_in(unit, it))?;
        unit.add_needs(expr)?;
        match expr {
            ScalarExpr::Column { position, ty }
                if *position < unit.first && unit.inputs.iter().all(|it| it.0 != *position) =>
            {
                unit.inputs.push((*position, stand_in(*position, *ty)));
            }
            // RENAME VALUE replaces constants, but cannot look into a program.
            ScalarExpr::Literal { value, ty } if holds_enum(ty.ty) && !value.is_null() => {
                *expr = self.input(unit, TypedExpr::new(Kind::Literal(value.clone()), *ty));
            }
            _ => {}
        }
        Ok(())
    }

    fn program(&mut self, unit: &Unit, found: usize, steps: Vec<Step>) -> Program {
        let inputs = unit.inputs.iter().map(|it| it.0).collect();
        Program { n_registers: self.registers(0), inputs, found, steps }
    }

    /// Compiles a subquery as a program of its own, so that it runs only when its value is needed.
    /// `select` gets the register of FOUND, and returns its step and the result.
    pub(super) fn subprogram(
        &mut self,
        select: impl FnOnce(&mut Self, &mut Unit, usize) -> Compiled<(Step, TypedExpr)>,
    ) -> Compiled<TypedExpr> {
        let found = self.registers(1);
        let mut unit = Unit { first: found, ..Unit::default() };
        let (step, result) = select(self, &mut unit, found)?;
        let steps = vec![step, Step::Return(self.operand(&mut unit, &result)?)];
        let call = CompiledCall {
            routine: Oid::INVALID,
            args: Vec::new(),
            returns: result.ty,
            volatility: unit.volatility(),
            is_strict: false,
        };
        let program = self.program(&unit, found, steps);
        Ok(unit.into_call(&program, call, Box::default())?.with_collation(result.collation()))
    }

    /// Returns the call of a compiled function. Otherwise records the reason in `refusal`.
    pub(super) fn compile_call(
        &mut self,
        routine: &Routine,
        args: &[TypedExpr],
        ty: TypeMod,
    ) -> Option<TypedExpr> {
        let outer = self.routines.compiling.replace(Compiling::default());
        // The program is never printed, and must equal that of a query.
        let marks_syntax = std::mem::take(&mut self.marks_syntax);
        let call = self.compile_routine(routine, args, ty, outer.is_some());
        self.marks_syntax = marks_syntax;
        let own = std::mem::replace(&mut self.routines.compiling, outer).unwrap_or_default();
        let call = call
            .map_err(|it| self.routines.refusal.get_or_insert((routine.name.clone(), it.message)));
        let call = call.ok()?;
        Some(match &mut self.routines.compiling {
            Some(outer) => {
                outer.routines.extend(own.routines);
                call
            }
            // The marks show the catalog which bodies the program contains.
            None if marks_syntax => {
                own.routines.into_iter().fold(call, |call, it| mark_call(Some(it), &[], call))
            }
            None => call,
        })
    }

    fn compile_routine(
        &mut self,
        routine: &Routine,
        args: &[TypedExpr],
        ty: TypeMod,
        is_nested: bool,
    ) -> Compiled<TypedExpr> {
        if !is_spoken_by_all(SINCE) {
            return refuse("a process of the cluster has not been upgraded");
        }
        let types =
            parameter_types(routine, &Vec::from_iter(args.iter().map(|it| unmodified(it.ty))))?;
        let slots = routine.parameters.iter().enumerate().filter(|it| it.1.mode.is_input());
        let inputs = Vec::from_iter(slots.map(|it| it.0).zip(args.iter().cloned()));
        let parameters = inputs
            .iter()
            .map(|(slot, arg)| stand_in(*slot, types[*slot]).with_collation(arg.collation()));
        let parameters = Vec::from_iter(parameters);
        let mut unit = Unit { inputs, ..Unit::default() };
        let body = self.inside(routine, &parameters, |binder, source| {
            Some(binder.compile_steps(&mut unit, (routine, source), &types, ty))
        });
        let Some((found, steps)) = body.transpose()? else {
            return refuse("it is recursive, has a SET clause or returns a domain");
        };
        let is_immutable = routine.options.volatility == RoutineVolatility::Immutable;
        let mut settings = Box::default();
        let volatility = match unit.needs {
            // As in PostgreSQL, only the declaration of the outermost function counts.
            _ if is_nested => unit.volatility(),
            Needs::Time if is_immutable && !self.routines.is_in_check => {
                return refuse("its result depends on the clock or on random numbers");
            }
            Needs::Settings if is_immutable && !self.routines.is_in_check => {
                settings = compiled::encode(&FixedSettings::of(self.settings)).unwrap_or_default();
                self.routines.fixed_settings = Some(settings.clone());
                Volatility::Immutable
            }
            Needs::Nothing if !is_immutable => Volatility::Stable,
            _ => unit.volatility(),
        };
        let (program, is_strict) = (self.program(&unit, found, steps), routine.options.is_strict);
        let call = CompiledCall {
            routine: routine.oid,
            args: Vec::new(),
            returns: ty,
            volatility,
            is_strict,
        };
        unit.into_call(&program, call, settings)
    }
}
