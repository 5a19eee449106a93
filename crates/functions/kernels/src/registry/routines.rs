//! Calls of user-defined routines.
//!
//! The registry has no catalog, so the signature carries all that an executor must know. The
//! session runs the routine, unless it is compiled. The catalog stores such signatures, so their
//! format must not change.

use cortex_shard_api::{Oid, SqlType, TypeMod, collation::Collation};

use super::{BoundCall, ResolvedCall, Volatility};
use crate::kernels::{call::Implementation, table::Totality};

const PREFIX: &str = "routine:";
const COMPILED_PREFIX: &str = "compiled:";

const VOLATILITIES: [(char, Volatility); 3] =
    [('i', Volatility::Immutable), ('s', Volatility::Stable), ('v', Volatility::Volatile)];

/// A call of a user's function or procedure, with the actual types of polymorphic parameters.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct RoutineCall {
    pub routine: Oid,
    /// One for each input parameter. A function that returns `record` may get a further
    /// argument: a record that has the expected fields.
    pub args: Vec<TypeMod>,
    pub returns: TypeMod,
    pub returns_set: bool,
    pub is_volatile: bool,
    /// The collation of the arguments, unless it is the default.
    pub collation: Option<Collation>,
}

/// True for the signature of a call of a user's routine, or of another function that runs statements.
pub fn is_routine(signature: &str) -> bool {
    signature.starts_with(PREFIX) || super::large_objects::call_of(signature).is_some()
}

impl RoutineCall {
    /// Stands for a subquery of the running statement. The first argument is its number.
    pub const SUBPLAN: Oid = Oid::INVALID;

    /// Reads a signature of the form `routine:oid:flags:result[:collation](arguments)`.
    pub fn of(signature: &str) -> Option<RoutineCall> {
        let Some(rest) = signature.strip_prefix(PREFIX) else {
            return super::large_objects::call_of(signature);
        };
        RoutineCall::read(rest).map(|it| it.0)
    }

    /// Reads a signature after its prefix. Also returns its flags.
    fn read(rest: &str) -> Option<(RoutineCall, &str)> {
        let (head, args) = rest.strip_suffix(')')?.split_once('(')?;
        let mut parts = head.split(':');
        let (routine, flags, returns) = (parts.next()?, parts.next()?, parts.next()?);
        let call = RoutineCall {
            routine: Oid(routine.parse().ok()?),
            args: args.split_terminator(',').map(read_type).collect::<Option<_>>()?,
            returns: read_type(returns)?,
            returns_set: flags.contains('s'),
            is_volatile: flags.contains('v'),
            collation: parts.next().and_then(Collation::from_id),
        };
        Some((call, flags))
    }

    pub fn resolved(&self) -> ResolvedCall {
        let flags = [(self.returns_set, 's'), (self.is_volatile, 'v')];
        let flags: String = flags.into_iter().filter(|it| it.0).map(|it| it.1).collect();
        let args: Vec<String> = self.args.iter().copied().map(write_type).collect();
        let (routine, returns) = (self.routine, write_type(self.returns));
        let collation = self.collation.map(|it| format!(":{}", it.id())).unwrap_or_default();
        ResolvedCall {
            signature: format!(
                "{PREFIX}{routine}:{flags}:{returns}{collation}({})",
                args.join(",")
            ),
            arg_types: self.args.iter().map(|it| it.ty).collect(),
            returns: self.returns.ty,
            volatility: self.volatility(),
            returns_set: self.returns_set,
        }
    }

    pub(super) fn bound(&self, signature: &str) -> BoundCall {
        BoundCall {
            signature: signature.to_owned(),
            name: match self.routine {
                RoutineCall::SUBPLAN => "subplan",
                _ => self.large_object_function().unwrap_or("user_function"),
            },
            args: self.args.iter().map(|it| it.ty).collect(),
            returns: self.returns.ty,
            strict: false,
            volatility: self.volatility(),
            returns_set: self.returns_set,
            implementation: Implementation::Session,
            totality: Totality::MayFail,
            inner: None,
        }
    }

    /// No call counts as immutable, because a cached plan would keep its result.
    fn volatility(&self) -> Volatility {
        if self.is_volatile { Volatility::Volatile } else { Volatility::Stable }
    }
}

/// A call that has its function's program as an argument; see `crate::compiled`.
#[derive(Clone, Debug)]
pub struct CompiledCall {
    /// `Oid::INVALID` for a subquery in the function.
    pub routine: Oid,
    pub args: Vec<TypeMod>,
    pub returns: TypeMod,
    pub volatility: Volatility,
    pub is_strict: bool,
}

impl CompiledCall {
    /// Reads a signature of the form `compiled:oid:flags:result(arguments)`.
    pub fn of(signature: &str) -> Option<CompiledCall> {
        let (RoutineCall { routine, args, returns, .. }, flags) =
            RoutineCall::read(signature.strip_prefix(COMPILED_PREFIX)?)?;
        Some(CompiledCall {
            routine,
            args,
            returns,
            volatility: VOLATILITIES.iter().find(|it| flags.contains(it.0))?.1,
            is_strict: flags.contains('n'),
        })
    }

    pub fn resolved(&self) -> ResolvedCall {
        let flags = VOLATILITIES.iter().filter(|it| it.1 == self.volatility).map(|it| it.0);
        let flags = String::from_iter(flags.chain(self.is_strict.then_some('n')));
        let args = Vec::from_iter(self.args.iter().copied().map(write_type)).join(",");
        let (routine, returns) = (self.routine, write_type(self.returns));
        ResolvedCall {
            signature: format!("{COMPILED_PREFIX}{routine}:{flags}:{returns}({args})"),
            arg_types: self.args.iter().map(|it| it.ty).collect(),
            returns: self.returns.ty,
            volatility: self.volatility,
            returns_set: false,
        }
    }

    pub(super) fn bound(&self, signature: &str) -> BoundCall {
        BoundCall {
            signature: signature.to_owned(),
            name: crate::compiled::NAME,
            args: self.args.iter().map(|it| it.ty).collect(),
            returns: self.returns.ty,
            strict: self.is_strict,
            volatility: self.volatility,
            returns_set: false,
            implementation: Implementation::Scalar(crate::compiled::call),
            totality: Totality::MayFail,
            inner: None,
        }
    }
}

fn write_type(ty: TypeMod) -> String {
    format!("{}/{}", ty.ty.oid(), ty.typmod)
}

fn read_type(text: &str) -> Option<TypeMod> {
    let (oid, typmod) = text.split_once('/')?;
    Some(TypeMod { ty: SqlType::from_stored_oid(oid.parse().ok()?)?, typmod: typmod.parse().ok()? })
}
